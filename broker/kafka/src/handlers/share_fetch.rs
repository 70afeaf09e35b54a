//! `ShareFetch` (key 78), versions 1-2: a member of a share group acknowledges records and acquires others
//! (KIP-932).
//!
//! ```text
//! read candidates from the log ──▶ acquire at the coordinator ──▶ read the batches ──▶ respond
//!        ▲                                   │ nothing acquired
//!        └── new records, or POLL_INTERVAL ◀─┘
//! ```
//!
//! The coordinator may be on another node. During a failover the request waits, so that clients do not
//! notice.
//!
//! Acknowledgements and other partitions never wait for the download of a remote segment. Its partition has
//! no candidates until then, and records that were acquired there go back as unsent.
//!
//! Unlike in Kafka, `max_records` is exact in both acquire modes (KIP-1206), so that a slow consumer does not
//! hold the rest of a batch.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;
use vltava_access::Endpoint;
use vltava_coordinator::group::ids::TopicIdPartition;
use vltava_coordinator::group::share::request::{
    AcknowledgeType, Acknowledgement, PartitionResponse, ShareResponse,
};
use vltava_metadata::security::Operation;
use vltava_node::partition::Waiter;
use vltava_node::partition::committed::Isolation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicId};
use vltava_protocol::messages::share::AnyShareFetch;
use vltava_protocol::messages::share_fetch_response::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchableTopicResponse,
};
use vltava_protocol::messages::{
    ResponseFrame, ShareFetchRequest, ShareFetchResponse, encode_response,
};

use self::batches::Batches;
use self::member::{Acknowledgements, Intent, ShareMember, Target};
use super::blocking;
use super::groups::text;
use crate::connection::Reply;
use crate::context::RequestContext;
use crate::sessions::share::{EPOCH_FINAL, EPOCH_INITIAL, SessionPartition, ShareSession};

mod batches;
mod dead_letters;
pub(crate) mod member;
mod read;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::ShareFetch, 1..=2);

/// The maximum size of the records in a response, apart from the last batch.
const RECORD_BYTES_MAX: usize = 8 << 20;
/// How long a busy member waits for records: at first, and at most. See [`wait_max`].
const BUSY_WAIT: Duration = Duration::from_millis(1);
const BUSY_WAIT_MAX: Duration = Duration::from_millis(64);
/// How long a draining member waits for records. See [`wait_max`].
const DRAINING_WAIT: Duration = Duration::from_millis(5);
/// How often a waiting request polls the coordinator, because other members may have released records.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often a request whose time is up may still send new candidates: a few times to catch up with other
/// members, but not until it has passed a long backlog of waiting records.
const LATE_READS_MAX: u32 = 4;

pub async fn handle(cx: &RequestContext, request: AnyShareFetch) -> Reply {
    let response = match serve(cx, &request).await {
        Ok((targets, lock_ms)) => encode(cx, targets, lock_ms),
        Err(code) => {
            cx.count(code);
            ShareFetchResponse::default()
                .with_error_code(code.code())
                .with_error_message(Some(text(code.name())))
        }
    };
    let frame = encode_response(cx.correlation_id, cx.api, cx.api_version, &response);
    cx.reply_encoded(frame.map(ResponseFrame::into_frame_of))
}

/// Returns the partitions of the response, and the duration of the locks in milliseconds.
async fn serve(
    cx: &RequestContext,
    AnyShareFetch { request, is_renewal }: &AnyShareFetch,
) -> Result<(Vec<Target>, i32), ErrorCode> {
    let member = ShareMember::new(cx, request.group_id.as_ref(), request.member_id.as_ref())?;
    let epoch = request.share_session_epoch;
    let acknowledgements = acknowledgements(&member, request);
    let had_acks = !acknowledgements.is_empty();
    if epoch == EPOCH_INITIAL && had_acks {
        return Err(ErrorCode::InvalidRequest);
    }
    let mut session = member.take_session(epoch)?;
    let intent = match epoch {
        EPOCH_FINAL => Intent::Close,
        _ if *is_renewal || cx.throttle.denies_records() => Intent::AcknowledgeOnly,
        _ => Intent::Acquire(request.max_records.max(1) as u64),
    };
    if epoch != EPOCH_FINAL {
        update_partitions(&mut session, request, cx.clock().now());
        session.count_partitions()?;
    }
    let mut targets = member.targets(&session, acknowledgements);
    // A long request does not wait. The next one of its session is short, and does.
    let max_wait_ms = if cx.is_long { 0 } else { request.max_wait_ms };
    let max_wait = cx.wait_max(Duration::from_millis(u64::try_from(max_wait_ms).unwrap_or(0)));
    let fetch = Fetch { cx, member: &member, intent, max_wait, had_acks };
    let lock_ms = fetch.acquire(&mut session, &mut targets).await?;
    if has_records(&targets) {
        session.empty_responses = 0;
        read_records(cx, member.isolation, &mut targets).await;
        let has_gaps = targets.iter().any(|target| !target.gaps.is_empty());
        // The coordinator makes unsent records available again, and does not count their delivery.
        if targets.iter().any(|target| !target.acknowledgements.is_empty()) {
            member.send(&mut session, &mut targets, Intent::AcknowledgeOnly).await?;
        }
        if !has_gaps && !has_records(&targets) {
            // The records wait for a download, or for their transaction after a change to `read_committed`.
            // Without a pause, the member would acquire and return these records in a tight loop.
            let pause = max_wait.min(BUSY_WAIT_MAX);
            let _ = tokio::time::timeout(pause, member.downloads.any_ended()).await;
        }
    }
    for target in targets.iter_mut().filter(|target| target.acquired.is_empty()) {
        if let Some(code) = target.partition.as_ref().ok().and_then(|it| member.downloads.error(it))
        {
            target.partition = Err(code);
        }
    }
    if epoch != EPOCH_FINAL {
        // For fairness, the next request begins with another partition.
        session.partitions.rotate();
        member.keep_session(session);
    }
    Ok((targets, lock_ms))
}

/// Applies the partitions that a request adds to the session and removes from it.
fn update_partitions(session: &mut ShareSession, request: &ShareFetchRequest, now: Timestamp) {
    for topic in &request.forgotten_topics_data {
        for index in &topic.partitions {
            session.partitions.remove((TopicId(topic.topic_id), PartitionIndex(*index)));
        }
    }
    for topic in &request.topics {
        for partition in &topic.partitions {
            let id = (TopicId(topic.topic_id), PartitionIndex(partition.partition_index));
            // A forgotten partition is still listed as long as it has acknowledgements.
            if session.partition(id).is_none() && partition.acknowledgement_batches.is_empty() {
                session.partitions.push(SessionPartition {
                    id,
                    end: None,
                    wants_candidates: false,
                    added_at: now,
                });
            }
        }
    }
}

fn acknowledgements(member: &ShareMember<'_>, request: &ShareFetchRequest) -> Acknowledgements {
    let mut all = Acknowledgements::new();
    for topic in &request.topics {
        for partition in topic.partitions.iter().filter(|it| !it.acknowledgement_batches.is_empty())
        {
            let batches = partition.acknowledgement_batches.iter();
            let batches =
                batches.map(|it| (it.first_offset, it.last_offset, &it.acknowledge_types[..]));
            let id = (TopicId(topic.topic_id), PartitionIndex(partition.partition_index));
            all.insert(id, member.parse_acknowledgements(batches));
        }
    }
    all
}

/// The parameters of one request's long poll.
struct Fetch<'a> {
    cx: &'a RequestContext,
    member: &'a ShareMember<'a>,
    intent: Intent,
    /// `max_wait_ms` of the request.
    max_wait: Duration,
    /// Whether the request has acknowledgements.
    had_acks: bool,
}

impl Fetch<'_> {
    /// Polls the coordinator until the member has acquired records or has waited long enough. Returns the
    /// duration of the locks in milliseconds.
    async fn acquire(
        &self,
        session: &mut ShareSession,
        targets: &mut [Target],
    ) -> Result<i32, ErrorCode> {
        let Self { cx, member, intent, max_wait, had_acks } = *self;
        let waiter = Waiter::new();
        for partition in targets.iter().filter_map(|target| target.partition.as_ref().ok()) {
            partition.watch(&waiter);
        }
        let may_wait = matches!(intent, Intent::Acquire(_))
            && !targets.iter().filter_map(|it| it.partition.as_ref().err()).copied().any(is_urgent);
        let mut deadline = cx.begun + max_wait;
        let mut late_reads = 0;
        loop {
            let mut response = member.send(session, targets, intent).await?;
            let needs_read = apply(&mut response, session, targets);
            if has_records(targets) || !may_wait || response.has_session_ended {
                return Ok(response.lock_ms);
            }
            let limit = wait_max(max_wait, &response, had_acks, session.empty_responses);
            deadline = deadline.min(cx.begun + limit);
            late_reads += u32::from(Instant::now() >= deadline);
            if needs_read && late_reads <= LATE_READS_MAX {
                continue;
            }
            tokio::select! {
                biased;
                // Records for a client that has disconnected would count as delivered.
                () = cx.client.ended() => return Ok(response.lock_ms),
                () = cx.shutdown.requested() => return Ok(response.lock_ms),
                () = waiter.notified() => {}
                () = member.downloads.any_ended() => {}
                () = tokio::time::sleep_until(deadline.min(Instant::now() + POLL_INTERVAL)) => {}
            }
            if Instant::now() >= deadline {
                session.empty_responses += 1;
                return Ok(response.lock_ms);
            }
            if !member.is_still_authorized(targets)? {
                return Ok(response.lock_ms);
            }
        }
    }
}

/// Whether the error of a partition is returned without waiting for records. A client cannot react to a
/// missing permission, and librdkafka repeats its request at once. So that error waits for one
/// [`POLL_INTERVAL`].
fn is_urgent(code: ErrorCode) -> bool {
    code != ErrorCode::TopicAuthorizationFailed
}

/// How long a request may wait for records, from its arrival: the shortest of the limits that apply.
///
/// - The client's `max_wait`.
/// - A busy member has one request at a time with each node, so its next acknowledgements queue behind this
///   one. Its limit doubles with each empty response: a fast consumer of one key is not slowed down, and a
///   slow one does not poll all the time.
/// - A draining member is reserved for a record that another node may have, and librdkafka fetches from one
///   node at a time.
fn wait_max(
    max_wait: Duration,
    response: &ShareResponse,
    had_acks: bool,
    empty_responses: u32,
) -> Duration {
    let is_busy = had_acks || response.holds_records;
    let busy = is_busy.then(|| BUSY_WAIT_MAX.min(BUSY_WAIT * (1 << empty_responses.min(8))));
    let draining = response.is_draining.then_some(DRAINING_WAIT);
    [busy, draining].into_iter().flatten().fold(max_wait, Duration::min)
}

/// Moves the coordinator's results to the targets and the session. Returns whether it wants candidates that
/// the last request did not have.
fn apply(response: &mut ShareResponse, session: &mut ShareSession, targets: &mut [Target]) -> bool {
    let mut needs_read = false;
    for (target, result) in targets.iter_mut().zip(response.partitions.drain(..)) {
        if !result.is_acknowledged {
            target.acknowledge_error = Some(ErrorCode::InvalidRecordState);
        }
        target.acquired = result.acquired;
        if let Some(partition) = session.partitions.get_mut(target.id) {
            let PartitionResponse { end, wants_candidates, .. } = result;
            needs_read |= wants_candidates && !(partition.wants_candidates && partition.end == end);
            partition.end = end;
            partition.wants_candidates = wants_candidates;
        }
    }
    needs_read
}

fn has_records(targets: &[Target]) -> bool {
    targets.iter().any(|target| !target.acquired.is_empty())
}

/// Reads the batches with the acquired records. Marks records as unsent if they do not fit in the response,
/// need a download, cannot be read, are no longer in the log, or the client has disconnected.
async fn read_records(cx: &RequestContext, isolation: Isolation, targets: &mut [Target]) {
    let unsent = |first, last| Acknowledgement::uniform(first, last, AcknowledgeType::Unsent);
    let mut bytes_left = cx.throttle.limit_records(RECORD_BYTES_MAX);
    for target in targets.iter_mut().filter(|target| !target.acquired.is_empty()) {
        let Ok(partition) = target.partition.clone() else { continue };
        let acquired = target.acquired.clone();
        let memory = cx.access.admit_reader().await;
        let read = move || Batches::read(&partition, isolation, acquired, bytes_left, &memory);
        match blocking(read).await {
            Ok(_) if cx.client.has_ended() => {}
            Ok(batches) => {
                bytes_left = bytes_left.saturating_sub(batches.records.len());
                target.acknowledgements =
                    batches.unsent.iter().map(|it| unsent(it.0, it.1)).collect();
                (target.acquired, target.gaps) = (batches.sent, batches.gaps);
                target.remote = batches.remote;
                target.records = batches.records.freeze();
                continue;
            }
            Err(error) => {
                tracing::warn!(%error, "cannot read records for share group");
                target.partition = Err(ErrorCode::KafkaStorageError);
            }
        }
        target.acknowledgements =
            target.acquired.drain(..).map(|it| unsent(it.first, it.last)).collect();
    }
}

fn encode(cx: &RequestContext, targets: Vec<Target>, lock_ms: i32) -> ShareFetchResponse {
    let mut topics: Vec<ShareFetchableTopicResponse> = Vec::new();
    let mut places = HashMap::new();
    let mut endpoints: Vec<NodeEndpoint> = Vec::new();
    for target in targets {
        let (topic_id, index) = target.id;
        let code = target.partition.as_ref().err().copied().unwrap_or(ErrorCode::None);
        let acknowledge_code = target.acknowledge_error.unwrap_or(ErrorCode::None);
        cx.count(code);
        cx.count(acknowledge_code);
        let leader = leader(cx, target.id, code, &mut endpoints);
        let acquired = target.acquired.iter().map(|acquired| {
            AcquiredRecords::default()
                .with_first_offset(acquired.first.0)
                .with_last_offset(acquired.last.0)
                .with_delivery_count(acquired.deliveries as i16)
        });
        let data = PartitionData::default()
            .with_partition_index(index.0)
            .with_error_code(code.code())
            .with_acknowledge_error_code(acknowledge_code.code())
            .with_current_leader(leader)
            .with_acquired_records(acquired.collect())
            .with_records(Some(target.records));
        let place = *places.entry(topic_id).or_insert_with(|| {
            topics.push(ShareFetchableTopicResponse::default().with_topic_id(topic_id.0));
            topics.len() - 1
        });
        topics[place].partitions.push(data);
    }
    ShareFetchResponse::default()
        .with_acquisition_lock_timeout_ms(lock_ms)
        .with_responses(topics)
        .with_node_endpoints(endpoints)
}

/// The leader of a partition that another node leads.
fn leader(
    cx: &RequestContext,
    (topic_id, index): TopicIdPartition,
    code: ErrorCode,
    endpoints: &mut Vec<NodeEndpoint>,
) -> LeaderIdAndEpoch {
    let none = LeaderIdAndEpoch::default().with_leader_id(-1).with_leader_epoch(-1);
    if code != ErrorCode::NotLeaderOrFollower {
        return none;
    }
    let topic = cx.topic(Operation::Read, topic_id).and_then(|topic| topic.image());
    let Ok(topic) = topic else { return none };
    let leadership = cx.leadership(&topic, index);
    let Some(leader) = leadership.redirect(code) else { return none };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_is_the_shortest_limit_that_applies() {
        for (max_wait_ms, holds_records, is_draining, had_acks, empty_responses, expected_ms) in [
            (500, false, false, false, 3, 500),
            (500, true, false, false, 0, 1),
            (500, false, false, true, 3, 8),
            (500, true, false, true, 1_000, 64),
            (500, false, true, false, 0, 5),
            (500, true, true, false, 1, 2),
            (500, true, true, false, 4, 5),
            (3, true, true, true, 4, 3),
        ] {
            let response = ShareResponse { holds_records, is_draining, ..ShareResponse::default() };
            let wait =
                wait_max(Duration::from_millis(max_wait_ms), &response, had_acks, empty_responses);
            assert_eq!(wait, Duration::from_millis(expected_ms), "{response:?}, {empty_responses}");
        }
    }
}
