//! `Produce` (key 0), versions 3-13. It is advertised from version 0, because librdkafka expects 0 to be in
//! the range (KAFKA-18659), but a request below version 3 closes the connection.
//!
//! ```text
//! records of a transaction:      verify                               one question for all partitions
//! for each partition, in order:  admit → validate → room → append     order fixed: next request
//! then:                          wait for all commits, or the timeout                 response
//! ```
//!
//! **Validation.** Each partition gets one batch. All records are validated, without holding a lock, and
//! against the schema registry if the topic asks for it: see [`vltava_access::validation`].
//!
//! **Acks.** With acks 0 there is no response, so an error can only be reported by closing the connection.
//! The commits are awaited nevertheless, and later requests of the connection get their responses after them.
//! With acks 1, the batch must be on the leader's disk, as far as the topic's durability requires; for a
//! single replica, that is the commit.
//!
//! **Versions.** `NOT_LEADER_OR_FOLLOWER` includes the current leader from version 10 (KIP-951). Topic ids
//! replace names from version 13.

use std::borrow::Cow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tracing::debug;
use vltava_access::restoring::READ_ONLY;
use vltava_base::telemetry::metrics::written::WrittenBatch;
use vltava_metadata::security::{Operation, TopicKey};
use vltava_node::partition::Partition;
use vltava_node::partition::admission::{Acks, Appended, Writer};
use vltava_node::wakeups;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicId};
use vltava_protocol::messages::ProduceRequest;
use vltava_protocol::messages::produce::count_entries;
use vltava_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use vltava_protocol::record::BatchHeader;
use vltava_protocol::record::validate::Rejected;

use super::{decode_partitions, run_on_blocking_pool, unshared};
use crate::connection::{Alarm, CloseCause, Reply, Stage};
use crate::context::RequestContext;

mod respond;
mod verify;

use self::verify::TransactionCheck;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::Produce, 3..=13).advertised_from(0);

/// The maximum number of topics and partitions in a request, and the number above which it is not processed
/// on a worker thread.
const ENTRIES_MAX: usize = 100_000;
const INLINE_ENTRIES_MAX: usize = 1000;
/// Up to this size, the batches of a request are replicated and flushed together. In a larger request, the
/// first ones are under way while the next are validated.
const COALESCED_BYTES_MAX: usize = 256 << 10;
/// The most errors of single records in a response. Each is far larger than a compressed record.
const RECORD_ERRORS_MAX: usize = 10_000;
/// First version that names topics by id.
const TOPIC_IDS_FROM: i16 = 13;

/// One partition of the request, and its result.
struct Entry {
    index: i32,
    /// `None` if this node has no replica.
    partition: Option<Arc<Partition>>,
    outcome: Result<Appended, ProduceRejection>,
}

/// The reason why nothing was appended, or why the commit is uncertain.
#[derive(Debug, PartialEq, Eq)]
struct ProduceRejection {
    code: ErrorCode,
    message: Option<Cow<'static, str>>,
    record_errors: Vec<(i32, Option<Cow<'static, str>>)>,
}

impl From<ErrorCode> for ProduceRejection {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None, record_errors: Vec::new() }
    }
}

impl From<Rejected> for ProduceRejection {
    fn from(rejected: Rejected) -> Self {
        let Rejected { code, message, record_errors } = rejected;
        Self { code, message: Some(message), record_errors }
    }
}

/// Appends the batches. Returns once their order is fixed.
pub async fn start(cx: RequestContext, body: Bytes) -> Stage {
    let entries = count_entries(&body, cx.api_version, ENTRIES_MAX + 1);
    if entries > ENTRIES_MAX {
        let cause = format!("Produce of more than {ENTRIES_MAX} topics and partitions");
        return Stage::Done(Reply::Close(CloseCause::Malformed(cause)));
    }
    let is_long = entries > INLINE_ENTRIES_MAX;
    let permits = is_long.then(|| cx.long_permits());
    let cx = if is_long { cx.into_long() } else { cx };
    let is_small = body.len() <= COALESCED_BYTES_MAX;
    let work = async move {
        match decode_partitions(&cx, body) {
            Ok(request) => append_all(cx, request).await,
            Err(close) => Stage::Done(close),
        }
    };
    if let Some(permits) = permits {
        return run_on_blocking_pool(permits, Box::pin(work)).await;
    }
    let work = pin!(work);
    if is_small { wakeups::coalesce_polls(work).await } else { work.await }
}

async fn append_all(cx: RequestContext, request: ProduceRequest) -> Stage {
    let wait = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let deadline = cx.begun + wait;
    let acks = Acks::try_from(request.acks).map_err(|_| ErrorCode::InvalidRequiredAcks);
    let verification = TransactionCheck::of(&cx, &request).await;
    let mut topics: Topics = Vec::with_capacity(request.topic_data.len());
    let mut record_errors_left = RECORD_ERRORS_MAX;
    for topic in request.topic_data {
        let mut entries = Vec::with_capacity(topic.partition_data.len());
        for data in &topic.partition_data {
            let index = data.index;
            let (partition, mut outcome) =
                append_to_partition(&cx, &topic, data, (acks, &verification), deadline).await;
            if let Err(ProduceRejection { record_errors, .. }) = &mut outcome {
                // Without them, clients fail all records of the batch with the error of the partition.
                if record_errors.len() > record_errors_left {
                    *record_errors = Vec::new();
                }
                record_errors_left -= record_errors.len();
            }
            entries.push(Entry { index, partition, outcome });
        }
        // The name is copied, so that the frame can be freed while the commits are awaited.
        topics.push((unshared(&topic.name).into(), topic.topic_id, entries));
    }
    let kept: usize = topics.iter().map(|(_, _, entries)| 1 + entries.len()).sum();
    let charged = cx.charge_entries(kept + RECORD_ERRORS_MAX - record_errors_left);
    match acks {
        Ok(Acks::None) => match rejection_of(&cx, &topics) {
            Some(close) => Stage::Done(close),
            None => Stage::Ordered(Box::pin(async move {
                await_commits(&mut topics, &cx.alarm, cx.begun, deadline).await;
                drop(charged);
                cx.silence()
            })),
        },
        Ok(Acks::Leader | Acks::All) => Stage::Ordered(Box::pin(async move {
            await_commits(&mut topics, &cx.alarm, cx.begun, deadline).await;
            drop(charged);
            respond::reply(&cx, topics)
        })),
        Err(_) => Stage::Done(respond::reply(&cx, topics)),
    }
}

/// Responds with an error for every partition, and appends nothing.
pub(super) fn fail(cx: &RequestContext, request: ProduceRequest, code: ErrorCode) -> Reply {
    let rejected = |data: &PartitionProduceData| Entry {
        index: data.index,
        partition: None,
        outcome: Err(code.into()),
    };
    let topics = request.topic_data.into_iter().map(|topic| {
        (topic.name, topic.topic_id, topic.partition_data.iter().map(rejected).collect())
    });
    let topics: Topics = topics.collect();
    match Acks::try_from(request.acks) {
        Ok(Acks::None) => rejection_of(cx, &topics).unwrap_or(Reply::Silent),
        _ => respond::reply(cx, topics),
    }
}

type Topics = Vec<(vltava_protocol::messages::TopicName, uuid::Uuid, Vec<Entry>)>;

/// With acks 0, closes the connection if any partition failed, since there is no response.
fn rejection_of(cx: &RequestContext, topics: &Topics) -> Option<Reply> {
    for (name, _, entries) in topics {
        for entry in entries {
            if let Err(rejection) = &entry.outcome {
                cx.count(rejection.code);
                let index = entry.index;
                let code = rejection.code.name();
                let cause = format!("{}-{index}: {code}", **name);
                return Some(Reply::Close(CloseCause::Unacknowledged(cause)));
            }
        }
    }
    None
}

/// Finds the partition and appends to it.
async fn append_to_partition(
    cx: &RequestContext,
    topic: &TopicProduceData,
    data: &PartitionProduceData,
    (acks, verification): (Result<Acks, ErrorCode>, &TransactionCheck),
    deadline: Instant,
) -> (Option<Arc<Partition>>, Result<Appended, ProduceRejection>) {
    let index = PartitionIndex(data.index);
    let key = topic_key(topic, cx.api_version);
    let topic = cx.topic(Operation::Write, key);
    if topic.is_ok() && cx.is_restoring() {
        let message = Some(READ_ONLY.into());
        return (
            None,
            Err(ProduceRejection { message, ..ProduceRejection::from(ErrorCode::PolicyViolation) }),
        );
    }
    let found = topic.and_then(|topic| acks.and_then(|acks| Ok((topic.partition(index)?, acks))));
    match found {
        Ok((partition, acks)) => {
            let records = data.records.clone().unwrap_or_default();
            let outcome = append(cx, &partition, records, (acks, verification), deadline).await;
            if let Err(rejection) = &outcome {
                note_rejection(cx, key, data, rejection);
            }
            (Some(partition), outcome)
        }
        Err(code) => {
            let rejection = ProduceRejection::from(code);
            note_rejection(cx, key, data, &rejection);
            (None, Err(rejection))
        }
    }
}

/// Records a permanent rejection, for the console.
fn note_rejection(
    cx: &RequestContext,
    topic: TopicKey<'_>,
    data: &PartitionProduceData,
    rejection: &ProduceRejection,
) {
    let code = rejection.code;
    let is_permanent = matches!(
        code,
        ErrorCode::InvalidTimestamp
            | ErrorCode::CorruptMessage
            | ErrorCode::InvalidRecord
            | ErrorCode::MessageTooLarge
            | ErrorCode::TopicAuthorizationFailed
    );
    if is_permanent {
        let header = data.records.as_ref().and_then(|records| BatchHeader::parse(records).ok());
        let now = cx.clock().now().0;
        let ahead_ms = header.map_or(0, |header| header.max_timestamp.0.saturating_sub(now));
        let first = rejection.record_errors.first().and_then(|(_, message)| message.as_deref());
        let reason = first.or(rejection.message.as_deref());
        let reason = reason.filter(|_| code == ErrorCode::InvalidRecord);
        cx.note_rejection(&cx.traffic, topic, (code, reason), ahead_ms);
    }
}

fn topic_key(topic: &TopicProduceData, version: i16) -> TopicKey<'_> {
    if version >= TOPIC_IDS_FROM {
        TopicKey::Id(TopicId(topic.topic_id))
    } else {
        TopicKey::Name(&topic.name)
    }
}

async fn append(
    cx: &RequestContext,
    partition: &Partition,
    records: Bytes,
    (acks, verification): (Acks, &TransactionCheck),
    deadline: Instant,
) -> Result<Appended, ProduceRejection> {
    if let TransactionCheck::Mirror(allowed) = verification {
        (*allowed)?;
        return append_mirrored(cx, partition, records, deadline).await;
    }
    let writer = Writer::Client { produce_version: cx.api_version, acks };
    let mut admission = partition.admit(writer)?;
    let now = cx.clock().now();
    let validated = cx.validate(partition, &admission, &records, now, deadline).await?;
    admission.transaction = verification.check(partition, &validated.header)?;
    // Nothing is appended yet, so a client that times out can retry safely.
    let ready = cx.alarm.before(deadline, partition.wait_for_capacity(validated.batch.len())).await;
    ready.ok_or(ErrorCode::RequestTimedOut)?;
    cx.charge_producer(partition, &validated.header).map_err(|exceeded| ProduceRejection {
        message: Some(exceeded.to_string().into()),
        ..ProduceRejection::from(ErrorCode::PolicyViolation)
    })?;
    let appended = partition.append(&admission, &validated, cx.clock().steady());
    let appended = appended.map_err(|rejected| {
        debug!(partition = %partition.tp(), code = rejected.code().name(), "append rejected");
        ProduceRejection::from(rejected.code())
    })?;
    let by_producer =
        appended.log_append_time == Timestamp::NONE && validated.header.max_timestamp.0 >= 0;
    let is_comparable = by_producer && !cx.clock().is_doubted();
    let written = WrittenBatch {
        tp: partition.tp(),
        offset: appended.base_offset,
        records: validated.header.record_count,
        timestamp: is_comparable.then_some(validated.header.max_timestamp),
        now,
    };
    cx.traffic.wrote(written, cx.clock().steady());
    #[cfg(feature = "otlp")]
    cx.trace(partition.tp(), &validated);
    Ok(appended)
}

/// Appends batches of a mirror, each at its own offset. The response is for the last one.
async fn append_mirrored(
    cx: &RequestContext,
    partition: &Partition,
    records: Bytes,
    deadline: Instant,
) -> Result<Appended, ProduceRejection> {
    let admission = partition.admit(Writer::Mirror)?;
    let ready = cx.alarm.before(deadline, partition.wait_for_capacity(records.len())).await;
    ready.ok_or(ErrorCode::RequestTimedOut)?;
    let validated = move || admission.validate_mirrored(&records);
    let batches = cx.compute(validated).await?;
    let mut last = Err(ErrorCode::InvalidRecord.into());
    for batch in &batches {
        let appended = partition.append(&admission, batch, cx.clock().steady());
        last = Ok(appended.map_err(|rejected| ProduceRejection::from(rejected.code()))?);
    }
    last
}

/// Waits for the commits of all entries, up to the client's timeout.
async fn await_commits(topics: &mut Topics, alarm: &Alarm, begun: Instant, deadline: Instant) {
    for entry in topics.iter_mut().flat_map(|(_, _, entries)| entries) {
        let Ok(appended) = &mut entry.outcome else { continue };
        let committed = alarm.before(deadline, &mut appended.ack).await;
        if let Some(partition) = &entry.partition {
            partition.traffic().write_latency.observe(begun.elapsed());
        }
        let code = match committed {
            Some(Ok(())) => continue,
            Some(Err(code)) => code,
            None => ErrorCode::RequestTimedOut,
        };
        entry.outcome = Err(code.into());
    }
}
