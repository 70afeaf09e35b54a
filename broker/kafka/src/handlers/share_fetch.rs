//! `ShareFetch` (key 78), versions 1-2: a member of a share group acknowledges records and gets others
//! (KIP-932).
//!
//! ```text
//! look ahead in the log ──▶ ask the group's coordinator ──▶ read what it gives ──▶ answer
//!        ▲                            │ nothing yet
//!        └── a new record, or a while ◀
//! ```
//!
//! The coordinator may be another node. If it is changing, this waits for it, so that clients do not notice.
//!
//! A member has one request at a time with each node, and its acknowledgements wait behind it. So a member
//! that holds records is answered soon, even if there are no new ones.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use vltava_coordinator::group::share::request::{Acknowledgement, Acquired, SharedAnswer};
use vltava_metadata::security::Operation;
use vltava_node::access::Endpoint;
use vltava_node::partition::{Partition, Waiter};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, TopicId};
use vltava_protocol::messages::share::AnyShareFetch;
use vltava_protocol::messages::share_fetch_response::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchableTopicResponse,
};
use vltava_protocol::messages::{
    ResponseFrame, ShareFetchRequest, ShareFetchResponse, encode_response,
};

use self::share::{Acknowledgements, Asked, Share};
use super::blocking;
use super::groups::text;
use crate::connection::Reply;
use crate::context::RequestContext;
use crate::sessions::share::{EPOCH_FINAL, EPOCH_INITIAL, ReadPartition, ShareSession};

mod dead_letters;
mod look_ahead;
pub(crate) mod share;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::ShareFetch, 1..=2);

/// How long a member that holds records waits for more: at first, and at most. The wait doubles with each
/// response without records, so that a fast consumer of one key is not slowed down, and a slow one does not
/// ask all the time.
const HOLDERS_WAIT: Duration = Duration::from_millis(1);
const HOLDERS_WAIT_MAX: Duration = Duration::from_millis(64);
/// How long a member waits that is kept free for a record of another node. librdkafka asks one node
/// at a time.
const DRAINING_WAIT: Duration = Duration::from_millis(5);
/// How often to ask again, because others may have given back records.
const PAUSE: Duration = Duration::from_millis(250);

/// What a partition contributes to the response.
pub(super) struct Served {
    topic: TopicId,
    index: PartitionIndex,
    partition: Result<Arc<Partition>, ErrorCode>,
    /// Why the acknowledgements do not count.
    pub(super) refused: Option<ErrorCode>,
    acquired: Vec<Acquired>,
    records: Option<Bytes>,
}

impl Served {
    /// Keeps only records before this offset. Returns the others as unsent.
    fn keep_before(&mut self, end: i64) -> Vec<Acknowledgement> {
        let left = self.acquired.iter().filter(|acquired| acquired.last >= end);
        let left = left.map(|acquired| Acknowledgement {
            first: acquired.first.max(end),
            last: acquired.last,
            types: vec![Acknowledgement::UNSENT],
        });
        let left = left.collect();
        self.acquired.retain(|acquired| acquired.first < end);
        for acquired in &mut self.acquired {
            acquired.last = acquired.last.min(end - 1);
        }
        left
    }

    pub(super) fn is(&self, topic: uuid::Uuid, index: i32) -> bool {
        self.topic.0 == topic && self.index.0 == index
    }
}

pub async fn handle(cx: &RequestContext, request: AnyShareFetch) -> Reply {
    let response = match serve(cx, &request).await {
        Ok((served, lock_ms)) => encode(cx, served, lock_ms),
        Err(code) => {
            cx.count(code);
            ShareFetchResponse::default()
                .with_error_code(code.code())
                .with_error_message(Some(text(code.name())))
        }
    };
    // All versions have the same response.
    let frame = encode_response(cx.correlation_id, cx.api, API.min, &response);
    cx.reply_encoded(frame.map(ResponseFrame::into_frame_of))
}

async fn serve(
    cx: &RequestContext,
    asked: &AnyShareFetch,
) -> Result<(Vec<Served>, i32), ErrorCode> {
    let request = &asked.request;
    let share = Share::open(cx, request.group_id.as_ref(), request.member_id.as_ref())?;
    let epoch = request.share_session_epoch;
    let acknowledgements = acknowledgements(request);
    if epoch == EPOCH_INITIAL && !acknowledgements.is_empty() {
        return Err(ErrorCode::InvalidRequest);
    }
    let mut session = share.take_session(epoch)?;
    if epoch != EPOCH_FINAL {
        name_partitions(&mut session, request);
    }
    let served = fetch(cx, &share, &mut session, asked, acknowledgements).await?;
    if epoch != EPOCH_FINAL {
        // The next request begins with another partition.
        let step = usize::from(session.partitions.len() > 1);
        session.partitions.rotate_left(step);
        share.keep_session(session);
    }
    Ok(served)
}

/// Applies the partitions that a request adds to the session and removes from it.
fn name_partitions(session: &mut ShareSession, request: &ShareFetchRequest) {
    for topic in &request.forgotten_topics_data {
        let is_forgotten = |it: &ReadPartition| {
            it.topic.0 == topic.topic_id && topic.partitions.contains(&it.index.0)
        };
        session.partitions.retain(|partition| !is_forgotten(partition));
    }
    for topic in &request.topics {
        for partition in &topic.partitions {
            let (topic, index) =
                (TopicId(topic.topic_id), PartitionIndex(partition.partition_index));
            let is_there = |it: &ReadPartition| (it.topic, it.index) == (topic, index);
            // One that is only named for its acknowledgements was forgotten.
            if !session.partitions.iter().any(is_there)
                && partition.acknowledgement_batches.is_empty()
            {
                session.partitions.push(ReadPartition { topic, index, end: None });
            }
        }
    }
}

fn acknowledgements(request: &ShareFetchRequest) -> Acknowledgements {
    let mut all = HashMap::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let batches = partition.acknowledgement_batches.iter().map(|batch| Acknowledgement {
                first: batch.first_offset,
                last: batch.last_offset,
                types: batch.acknowledge_types.clone(),
            });
            let batches: Vec<_> = batches.collect();
            if !batches.is_empty() {
                let key = (TopicId(topic.topic_id), PartitionIndex(partition.partition_index));
                all.insert(key, batches);
            }
        }
    }
    all
}

/// Asks until there are records, or the client has waited long enough.
async fn fetch(
    cx: &RequestContext,
    share: &Share<'_>,
    session: &mut ShareSession,
    AnyShareFetch { request, is_renewal }: &AnyShareFetch,
    mut acknowledgements: Acknowledgements,
) -> Result<(Vec<Served>, i32), ErrorCode> {
    let is_final = request.share_session_epoch == EPOCH_FINAL;
    let wants_none = is_final || *is_renewal;
    let wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let mut deadline = cx.begun + wait;
    let (waiter, had_words) = (Waiter::new(), !acknowledgements.is_empty());
    let mut served: Vec<Served> = share.targets(session, &mut acknowledgements);
    served.iter().filter_map(|it| it.partition.as_ref().ok()).for_each(|it| it.watch(&waiter));
    let mut lock_ms = 0;
    loop {
        let asked = Asked {
            records_max: if wants_none { 0 } else { request.max_records.max(1) as u64 },
            gives_back: is_final,
            acknowledgements: std::mem::take(&mut acknowledgements),
            unsent: HashMap::new(),
        };
        let ends = session.partitions.clone();
        let answer = share.ask(session, &served, asked).await?;
        lock_ms = answer.lock_ms.max(lock_ms);
        let mut has_any = false;
        for (served, answer) in served.iter_mut().zip(answer.partitions) {
            let SharedAnswer { is_acknowledged, acquired, end, .. } = answer;
            if !is_acknowledged {
                served.refused = Some(ErrorCode::InvalidRecordState);
            }
            has_any |= !acquired.is_empty();
            served.acquired = acquired;
            let read = session.partitions.iter_mut();
            let mut read = read.filter(|it| (it.topic, it.index) == (served.topic, served.index));
            read.next().into_iter().for_each(|it| it.end = (end >= 0).then_some(end));
        }
        if has_any {
            let unsent = read_records(cx, &mut served).await;
            if !unsent.is_empty() {
                let acknowledgements = HashMap::new();
                let asked = Asked { records_max: 0, gives_back: false, acknowledgements, unsent };
                share.ask(session, &served, asked).await?;
            }
            session.empty = 0;
            return Ok((served, lock_ms));
        }
        let has_error = served.iter().any(|it| it.partition.is_err());
        if wants_none || has_error {
            return Ok((served, lock_ms));
        }
        if ends != session.partitions {
            // Now it is known where new records begin.
            continue;
        }
        if had_words || answer.holds {
            let wait = HOLDERS_WAIT.saturating_mul(1 << session.empty.min(8));
            deadline = deadline.min(cx.begun + wait.min(HOLDERS_WAIT_MAX));
        }
        if answer.is_draining {
            deadline = deadline.min(cx.begun + DRAINING_WAIT);
        }
        let pause = deadline.min(Instant::now() + PAUSE);
        tokio::select! {
            biased;
            // Records for a client that is gone would count as delivered.
            () = cx.client.ended() => return Ok((served, lock_ms)),
            () = cx.shutdown.requested() => return Ok((served, lock_ms)),
            () = waiter.notified() => {}
            () = tokio::time::sleep_until(pause) => {}
        }
        if Instant::now() >= deadline {
            session.empty += 1;
            return Ok((served, lock_ms));
        }
    }
}

/// Reads the batches with the records that the member got. Returns those that have no room in the response,
/// or all if the client has gone meanwhile.
async fn read_records(cx: &RequestContext, served: &mut [Served]) -> Acknowledgements {
    let (mut unsent, mut room) = (Acknowledgements::new(), look_ahead::RECORD_BYTES_MAX);
    for served in served.iter_mut().filter(|served| !served.acquired.is_empty()) {
        let Ok(partition) = served.partition.clone() else { continue };
        let acquired = served.acquired.clone();
        let read = blocking(move || look_ahead::read(&partition.view(), &acquired, room)).await;
        let end = match read {
            Ok(_) if cx.client.has_ended() => i64::MIN,
            Ok((records, end)) => {
                room = room.saturating_sub(records.len());
                served.records = Some(records);
                end
            }
            Err(error) => {
                tracing::warn!(%error, "records of a share group cannot be read");
                served.partition = Err(ErrorCode::KafkaStorageError);
                i64::MIN
            }
        };
        let left = served.keep_before(end);
        if !left.is_empty() {
            unsent.insert((served.topic, served.index), left);
        }
    }
    unsent
}

fn encode(cx: &RequestContext, served: Vec<Served>, lock_ms: i32) -> ShareFetchResponse {
    let mut topics: Vec<ShareFetchableTopicResponse> = Vec::new();
    let mut endpoints: Vec<NodeEndpoint> = Vec::new();
    for served in served {
        let code = served.partition.as_ref().err().copied().unwrap_or(ErrorCode::None);
        let word = served.refused.unwrap_or(ErrorCode::None);
        cx.count(code);
        cx.count(word);
        let leader = leader(cx, &served, code, &mut endpoints);
        let acquired = served.acquired.iter().map(|acquired| {
            AcquiredRecords::default()
                .with_first_offset(acquired.first)
                .with_last_offset(acquired.last)
                .with_delivery_count(acquired.deliveries as i16)
        });
        let data = PartitionData::default()
            .with_partition_index(served.index.0)
            .with_error_code(code.code())
            .with_acknowledge_error_code(word.code())
            .with_current_leader(leader)
            .with_acquired_records(acquired.collect())
            .with_records(Some(served.records.unwrap_or_default()));
        match topics.iter_mut().find(|topic| topic.topic_id == served.topic.0) {
            Some(topic) => topic.partitions.push(data),
            None => topics.push(
                ShareFetchableTopicResponse::default()
                    .with_topic_id(served.topic.0)
                    .with_partitions(vec![data]),
            ),
        }
    }
    ShareFetchResponse::default()
        .with_acquisition_lock_timeout_ms(lock_ms)
        .with_responses(topics)
        .with_node_endpoints(endpoints)
}

/// The leader of a partition that another node leads.
fn leader(
    cx: &RequestContext,
    served: &Served,
    code: ErrorCode,
    endpoints: &mut Vec<NodeEndpoint>,
) -> LeaderIdAndEpoch {
    let none = LeaderIdAndEpoch::default().with_leader_id(-1).with_leader_epoch(-1);
    if code != ErrorCode::NotLeaderOrFollower {
        return none;
    }
    let topic = cx.topic(Operation::Read, served.topic).and_then(|topic| topic.image());
    let Ok(topic) = topic else { return none };
    let leadership = cx.leadership(&topic, served.index);
    let Some(leader) = leadership.leader else { return none };
    if let Some(Endpoint { host, port, rack }) = cx.endpoint(leader)
        && endpoints.iter().all(|known| known.node_id.0 != leader.0)
    {
        let endpoint = NodeEndpoint::default()
            .with_node_id(leader.0.into())
            .with_host(text(&host))
            .with_port(port.into())
            .with_rack(rack.as_deref().map(text));
        endpoints.push(endpoint);
    }
    LeaderIdAndEpoch::default().with_leader_id(leader.0).with_leader_epoch(leadership.epoch.0)
}
