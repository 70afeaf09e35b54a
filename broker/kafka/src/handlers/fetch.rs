//! `Fetch` (key 1), versions 4-18: whole batches, as map slices, in one vectored write.
//!
//! ```text
//! session → read every partition, in order, within the budget
//!         → enough, an error, or no wait wanted?  respond
//!         → else wait until any of them advances, up to max_wait_ms; read again; …
//! ```
//!
//! **Order.** The place of a request is fixed when its session is opened, so the next request may start while
//! this one waits. The exception is another request of a session on the same connection: it starts once this
//! one has its response, as all requests do in Kafka. Otherwise, its epoch would be ahead of the one that
//! this response belongs to.
//!
//! **Reads.** Consumers read up to the high watermark or the last stable offset. Records are not parsed.
//! Slices that are neither recent nor in the page cache are loaded on the blocking pool before they are
//! written to a socket. An error of any partition ends the wait.
//!
//! **Remote records.** A request starts a download for each partition that needs one, and responds with what
//! is ready, whatever `min_bytes` is. A failed download is `KAFKA_STORAGE_ERROR`. That error only shortens
//! the wait, because clients repeat their request at once, and an outage of the store can take hours.
//!
//! **Replicas.** The leader serves all consumers, and followers serve those that support it. A consumer that
//! sends its rack is directed to a replica there (KIP-392). Replication does not use this API, so a request
//! that claims to come from a replica is rejected like one without authorization in Kafka.
//!
//! **Quotas** can make a response smaller, or leave it without records: see [`crate::throttle`].
//!
//! **Empty batches.** kafka-go returns to offset 1 if a response has only batches without records, and panics
//! at consecutive ones. Every restored partition has them, so its requests do not get those that skip
//! offsets. Other clients need them, because their position must reach the end of the log.
//!
//! `KafkaJS` moves its position only past records, so it fetches skipped offsets repeatedly. Its requests
//! look like those of clients that need these batches. So they get them, but wait as if there were none, and
//! also get the next batch whatever its size.
//!
//! **Versions.** Sessions ([`crate::sessions::fetch`]) exist from version 7, topic ids replace names from
//! version 13.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use vltava_metadata::security::Operation;
use vltava_node::partition::committed::Isolation;
use vltava_node::partition::{Partition, Waiter};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicName};
use vltava_protocol::messages::FetchRequest;
use vltava_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};

use self::read::{Budget, EmptyBatches, PartitionRead, Reader, Tier};
use super::downloads::Downloads;
use super::{INLINE_BYTES_MAX, blocking, decode_partitions};
use crate::backlog::Charged;
use crate::connection::{Reply, Stage};
use crate::context::{ENTRY_BYTES, RequestContext};
use crate::sessions::fetch::{
    EPOCH_FINAL, EPOCH_INITIAL, FetchContext, PartitionFetch, PartitionKey, SESSION_NONE, TopicKey,
};

mod read;
mod respond;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::Fetch, 4..=18);

/// First version with sessions.
const SESSIONS_FROM: i16 = 7;
/// First version that names topics by id.
const TOPIC_IDS_FROM: i16 = 13;
/// First version that supports reading from followers and sends the client's rack.
const RACK_FROM: i16 = 11;
/// First version with the replica id in a tagged field.
const REPLICA_STATE_FROM: i16 = 15;
/// kafka-go sends this version without a session. So may Sarama, which does not expose its position.
const KAFKA_GO_VERSION: i16 = 10;
/// `KafkaJS` sends this version without a session.
const KAFKA_JS_VERSION: i16 = 11;
/// How long a request without records waits for a download at least, and after a failed one at most. It is
/// Kafka's default for `remote.fetch.max.wait.ms`.
const REMOTE_WAIT: Duration = Duration::from_millis(500);

/// Opens the session and reads. Returns once the request's place in the order is fixed.
pub async fn start(cx: RequestContext, body: Bytes) -> Stage {
    match begin(cx, body).await {
        Err(reply) => Stage::Done(reply),
        Ok(Begun { fetch, reads, is_enough, charged }) => Stage::Ordered(Box::pin(async move {
            let reads = if is_enough {
                reads
            } else {
                fetch.permitted(fetch.wait_within_session(reads).await)
            };
            let reads = warmed(&fetch.targets, reads).await;
            drop(charged);
            fetch.respond(reads)
        })),
    }
}

/// Responds with an error, and reads nothing. Unless the error is about the session, it is that of every
/// partition, including those that only the session names.
pub(super) async fn fail(cx: RequestContext, request: FetchRequest, code: ErrorCode) -> Reply {
    if matches!(
        code,
        ErrorCode::FetchSessionIdNotFound
            | ErrorCode::InvalidFetchSessionEpoch
            | ErrorCode::FetchSessionTopicIdError
    ) {
        return respond::reject(&cx, code);
    }
    let turn = turn_of(&cx, &request).await;
    match Fetch::open(cx, &request, turn) {
        Ok(fetch) => {
            let reads = fetch.targets.iter().map(|_| PartitionRead::failed(code)).collect();
            fetch.respond(reads)
        }
        Err(reply) => reply,
    }
}

/// A request that could not get its response at once.
struct Begun {
    fetch: Fetch,
    reads: Vec<PartitionRead>,
    is_enough: bool,
    charged: Option<Charged>,
}

/// Decodes the request and reads its partitions. Returns the reply as `Err` if the request can get its
/// response at once.
async fn begin(cx: RequestContext, body: Bytes) -> Result<Begun, Reply> {
    if body.len() <= INLINE_BYTES_MAX {
        let request = decode_partitions(&cx, body)?;
        let turn = turn_of(&cx, &request).await;
        return read_once(cx, &request, turn);
    }
    let access = cx.access.clone();
    let decoding = move || decode_partitions(&cx, body).map(|request: FetchRequest| (cx, request));
    let (cx, request) = access.compute(decoding).await?;
    let turn = turn_of(&cx, &request).await;
    access.compute(move || read_once(cx, &request, turn)).await
}

/// Waits until earlier session requests of the connection have their responses. `None` for a request without
/// a session.
async fn turn_of(cx: &RequestContext, request: &FetchRequest) -> Option<OwnedSemaphorePermit> {
    let has_session = cx.api_version >= SESSIONS_FROM
        && request.session_id != SESSION_NONE
        && request.session_epoch > EPOCH_INITIAL;
    if !has_session {
        return None;
    }
    let turn = Arc::clone(&cx.session_turn);
    Some(turn.acquire_owned().await.expect("it is never closed"))
}

fn read_once(
    cx: RequestContext,
    request: &FetchRequest,
    turn: Option<OwnedSemaphorePermit>,
) -> Result<Begun, Reply> {
    let fetch = Fetch::open(cx, request, turn)?;
    let reads = fetch.read();
    let is_enough = fetch.is_enough(&reads);
    if is_enough && reads.iter().all(PartitionRead::is_in_memory) {
        return Err(fetch.respond(reads));
    }
    let charged = fetch.cx.charge_entries(reads.len() + request.rack_id.len() / ENTRY_BYTES);
    Ok(Begun { fetch, reads, is_enough, charged })
}

/// A request in progress.
struct Fetch {
    cx: RequestContext,
    context: FetchContext,
    /// The partitions of the context, in order, or the error if one cannot be served.
    targets: Vec<Result<Arc<Partition>, ErrorCode>>,
    isolation: Isolation,
    rack: Option<String>,
    empty_batches: EmptyBatches,
    budget: Budget,
    min_bytes: usize,
    deadline: Option<Instant>,
    downloads: Downloads,
    /// Held by a session request until it has its response.
    _turn: Option<OwnedSemaphorePermit>,
}

impl Fetch {
    /// Opens the session. Returns the reply as `Err` if the whole request fails.
    fn open(
        cx: RequestContext,
        request: &FetchRequest,
        turn: Option<OwnedSemaphorePermit>,
    ) -> Result<Self, Reply> {
        if is_from_replica(request, cx.api_version) {
            return Err(respond::reject_partitions(
                &cx,
                request,
                ErrorCode::TopicAuthorizationFailed,
            ));
        }
        let by_id = cx.api_version >= TOPIC_IDS_FROM;
        let session = if cx.api_version >= SESSIONS_FROM {
            (request.session_id, request.session_epoch)
        } else {
            (0, -1)
        };
        let named = request.topics.iter().flat_map(|topic| wants(topic, by_id)).collect();
        let forgotten: Vec<_> =
            request.forgotten_topics_data.iter().flat_map(|topic| keys(topic, by_id)).collect();
        let now = cx.clock().now();
        let sessions = &cx.shared.fetch_sessions;
        let context = sessions
            .open(now, &cx.caller().principal, session, by_id, named, &forgotten)
            .map_err(|code| respond::reject(&cx, code))?;
        let targets = context.partitions().iter().map(|fetch| find(&cx, &fetch.key)).collect();
        let size = |bytes: i32| usize::try_from(bytes).unwrap_or(0);
        let max_bytes = size(request.max_bytes.min(cx.config().fetch_max_bytes));
        let max_bytes = cx.throttle.limit_records(max_bytes);
        let (budget, wait) = if cx.throttle.denies_records() {
            (Budget::NONE, 0)
        } else {
            (Budget::new(max_bytes), u64::try_from(request.max_wait_ms).unwrap_or(0))
        };
        Ok(Self {
            context,
            targets,
            isolation: Isolation::from_wire(request.isolation_level),
            rack: Some(request.rack_id.to_string())
                .filter(|rack| cx.api_version >= RACK_FROM && !rack.is_empty()),
            empty_batches: match (cx.api_version, request.session_epoch) {
                (KAFKA_GO_VERSION, EPOCH_FINAL) => EmptyBatches::Fails,
                (KAFKA_JS_VERSION, EPOCH_FINAL) => EmptyBatches::Repeats,
                _ => EmptyBatches::Passes,
            },
            budget,
            min_bytes: size(request.min_bytes).min(max_bytes),
            deadline: (wait > 0).then(|| cx.begun + cx.wait_max(Duration::from_millis(wait))),
            downloads: Downloads::default(),
            _turn: turn,
            cx,
        })
    }

    /// Reads all partitions, within the size limit of the response.
    fn read(&self) -> Vec<PartitionRead> {
        let mut budget = self.budget;
        let reader = Reader {
            access: &self.cx,
            knows_followers: self.cx.api_version >= RACK_FROM,
            rack: self.rack.as_deref(),
            empty_batches: self.empty_batches,
            downloads: (self.budget != Budget::NONE).then_some(&self.downloads),
        };
        let pairs = self.context.partitions().iter().zip(&self.targets);
        pairs
            .map(|(fetch, target)| match target {
                Ok(partition) => read::read(partition, fetch, &reader, self.isolation, &mut budget),
                Err(code) => PartitionRead::failed(*code),
            })
            .collect()
    }

    /// Whether to respond now (`ReplicaManager.fetchMessages`).
    fn is_enough(&self, reads: &[PartitionRead]) -> bool {
        if reads.is_empty() || reads.iter().any(PartitionRead::is_urgent) {
            return true;
        }
        let bytes: usize =
            reads.iter().filter(|read| !read.is_only_skipped).map(|read| read.bytes).sum();
        if bytes == 0 && reads.iter().any(|read| read.tier == Tier::Downloading) {
            return false;
        }
        if self.deadline.is_none() || bytes >= self.min_bytes {
            return true;
        }
        // A consumer of remote records is far behind, and the cache may evict them during a wait.
        let is_remote = || reads.iter().any(|read| read.tier != Tier::Local);
        // All available bytes count, even if only some whole batches fit into the response.
        bytes > 0 && (is_remote() || self.available(reads) >= self.min_bytes)
    }

    /// When to respond although these reads are not enough.
    fn wait_end(&self, reads: &[PartitionRead]) -> Instant {
        let requested = self.deadline.unwrap_or(self.cx.begun);
        let remote = self.cx.begun + self.cx.wait_max(REMOTE_WAIT);
        let has = |tier: Tier| reads.iter().any(|read| read.tier == tier);
        let end = if has(Tier::Downloading) { requested.max(remote) } else { requested };
        if has(Tier::Failed) { end.min(remote) } else { end }
    }

    fn available(&self, reads: &[PartitionRead]) -> usize {
        let pairs = self.context.partitions().iter().zip(&self.targets).zip(reads);
        pairs
            .map(|((fetch, target), read)| match target {
                // Counts even if the budget was used up: the client gets it with its next request.
                Ok(partition) if !read.is_urgent() => {
                    read::available(partition, fetch, self.isolation)
                }
                _ => 0,
            })
            .sum()
    }

    /// Like [`Fetch::wait`], but falls back to the `first` reads if the login has expired. A client that
    /// reads no responses can delay the wait at will.
    async fn wait_within_session(&self, first: Vec<PartitionRead>) -> Vec<PartitionRead> {
        let reads = self.wait().await;
        if self.cx.session_end.is_some_and(|end| end <= Instant::now()) { first } else { reads }
    }

    /// Waits until there is enough data, the client's timeout expires or the server shuts down.
    async fn wait(&self) -> Vec<PartitionRead> {
        let waiter = Waiter::new();
        for partition in self.targets.iter().flatten() {
            partition.watch(&waiter);
        }
        let mut ending = std::pin::pin!(self.cx.shutdown.requested());
        loop {
            // The waiter was registered before this read, so a later change is not missed.
            let reads = self.read();
            if self.is_enough(&reads) {
                return reads;
            }
            let deadline = self.wait_end(&reads);
            tokio::select! {
                () = waiter.notified() => {}
                () = self.downloads.any_ended() => {}
                () = self.cx.alarm.at(deadline) => return self.read(),
                () = &mut ending => return reads,
            }
        }
    }

    /// Permissions may have been revoked while the client waited.
    fn permitted(&self, mut reads: Vec<PartitionRead>) -> Vec<PartitionRead> {
        if self.cx.has_authorizer() {
            for (read, fetch) in reads.iter_mut().zip(self.context.partitions()) {
                if let Err(code) = find(&self.cx, &fetch.key) {
                    *read = PartitionRead::failed(code);
                }
            }
        }
        reads
    }

    fn respond(self, mut reads: Vec<PartitionRead>) -> Reply {
        for read in reads.iter_mut().filter(|read| read.is_behind) {
            // The consumer then asks the leader. `OFFSET_OUT_OF_RANGE` would make some consumers reset their
            // offset.
            *read = PartitionRead::failed(ErrorCode::OffsetNotAvailable);
        }
        // `_turn` is released when this function returns, after the reply is built.
        let Self { cx, context, targets, _turn, .. } = self;
        respond::reply(&cx, context, &targets, reads)
    }
}

/// Loads slices that are not in memory, on the blocking pool.
async fn warmed(
    targets: &[Result<Arc<Partition>, ErrorCode>],
    mut reads: Vec<PartitionRead>,
) -> Vec<PartitionRead> {
    if reads.iter().all(PartitionRead::is_in_memory) {
        return reads;
    }
    let targets = targets.to_vec();
    blocking(move || {
        for (read, target) in reads.iter_mut().zip(&targets) {
            if let Ok(partition) = target {
                read.warm(partition);
            }
        }
        reads
    })
    .await
}

fn is_from_replica(request: &FetchRequest, version: i16) -> bool {
    let replica = if version >= REPLICA_STATE_FROM {
        request.replica_state.replica_id
    } else {
        request.replica_id
    };
    replica.0 >= 0
}

fn find(cx: &RequestContext, key: &PartitionKey) -> Result<Arc<Partition>, ErrorCode> {
    let topic = match &key.topic {
        TopicKey::Name(name) => cx.topic(Operation::Read, &**name),
        TopicKey::Id(id) => cx.topic(Operation::Read, *id),
    };
    topic?.partition(key.partition)
}

fn topic_key(name: &vltava_protocol::messages::TopicName, id: uuid::Uuid, by_id: bool) -> TopicKey {
    if by_id { TopicKey::Id(TopicId(id)) } else { TopicKey::Name(TopicName::new(name)) }
}

fn wants(topic: &FetchTopic, by_id: bool) -> impl Iterator<Item = PartitionFetch> {
    let key = topic_key(&topic.topic, topic.topic_id, by_id);
    topic.partitions.iter().map(move |partition: &FetchPartition| PartitionFetch {
        key: PartitionKey { topic: key.clone(), partition: PartitionIndex(partition.partition) },
        fetch_offset: Offset(partition.fetch_offset),
        current_leader_epoch: LeaderEpoch(partition.current_leader_epoch),
        last_fetched_epoch: LeaderEpoch(partition.last_fetched_epoch),
        max_bytes: partition.partition_max_bytes,
    })
}

fn keys(topic: &ForgottenTopic, by_id: bool) -> impl Iterator<Item = PartitionKey> {
    let key = topic_key(&topic.topic, topic.topic_id, by_id);
    topic.partitions.iter().map(move |partition| PartitionKey {
        topic: key.clone(),
        partition: PartitionIndex(*partition),
    })
}
