//! `DeleteRecords` (key 21), versions 0-2: moves the log start offset of partitions.
//!
//! Offset −1 means the high watermark. The new log start is a committed log entry, so that deleted records do
//! not reappear after a failover. The response is sent after that commit and contains the new log start, on
//! which all replicas agree.
//!
//! An offset below the log start succeeds and changes nothing. One beyond the high watermark is
//! `OFFSET_OUT_OF_RANGE`. A topic that is only compacted is `POLICY_VIOLATION`, an internal topic
//! `INVALID_TOPIC_EXCEPTION` (`UnifiedLog`, `Partition.deleteRecordsOnLeader`,
//! `ReplicaManager.deleteRecordsOnLocalLog`). If a partition is named twice, the last offset counts.
//!
//! Unlike in Kafka 4.3, even a single replica must sync its disk, so timeouts below [`TIMEOUT_MIN`] are
//! raised to it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use vltava_access::{Access, Action, Change};
use vltava_metadata::image::TopicKind;
use vltava_metadata::security::Operation;
use vltava_node::partition::{AckFuture, Partition};
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex};
use vltava_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use vltava_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse, TopicName};

use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DeleteRecords, 0..=2);

/// The minimum timeout for the commit of a new log start.
pub const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The log start in the response if nothing was deleted.
const NO_START: Offset = Offset(-1);

pub async fn handle(cx: &RequestContext, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let mut wanted: BTreeMap<(&TopicName, PartitionIndex), Offset> = BTreeMap::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let index = PartitionIndex(partition.partition_index);
            wanted.insert((&topic.name, index), Offset(partition.offset));
        }
    }
    // Everything is appended before the first commit is awaited.
    let begun: Vec<_> = wanted
        .into_iter()
        .map(|((topic, partition), offset)| {
            ((topic, partition), begin(cx, topic, partition, offset))
        })
        .collect();
    let timeout = u64::try_from(request.timeout_ms).map(Duration::from_millis);
    let deadline = cx.begun + timeout.unwrap_or_default().max(TIMEOUT_MIN);
    let mut topics: Vec<DeleteRecordsTopicResult> = Vec::new();
    for ((topic, partition), begun) in begun {
        let result = match begun {
            Ok(deletion) => deletion.finish(deadline).await,
            Err(code) => Err(code),
        };
        let response = partition_response(cx, partition, result);
        match topics.last_mut() {
            Some(last) if last.name == *topic => last.partitions.push(response),
            _ => topics.push(
                DeleteRecordsTopicResult::default()
                    .with_name(topic.clone())
                    .with_partitions(vec![response]),
            ),
        }
    }
    DeleteRecordsResponse::default().with_topics(topics)
}

/// A new log start that is appended, but not yet committed.
struct Deletion {
    partition: Arc<Partition>,
    start: Offset,
    ack: AckFuture,
    change: Change,
}

impl Deletion {
    /// Waits until the new log start is in effect, and returns it.
    async fn finish(self, deadline: Instant) -> Result<Offset, ErrorCode> {
        let Self { partition, start, ack, change } = self;
        let applied = async {
            ack.await?;
            partition.started_at(start).await;
            Ok(())
        };
        let committed = tokio::time::timeout_at(deadline, applied).await;
        let result = committed.unwrap_or(Err(ErrorCode::RequestTimedOut));
        change.finish(result);
        result.map(|()| start)
    }
}

/// Begins the deletion in one partition. A failure is audited at once, so that a request holds audit events
/// only for partitions that exist.
fn begin(
    access: &Access,
    topic: &str,
    partition: PartitionIndex,
    offset: Offset,
) -> Result<Deletion, ErrorCode> {
    let describe = || Action::new("records.delete", "topic", topic).and("partition", partition.0);
    let mut change = access.begin(describe);
    match append(&change, topic, partition, offset) {
        Ok((partition, start, ack)) => {
            change.note_accepted();
            change.add("before_offset", || start.0);
            Ok(Deletion { partition, start, ack, change })
        }
        Err(code) => {
            change.finish(Err(code));
            Err(code)
        }
    }
}

/// Appends the new log start of one partition.
fn append(
    access: &Access,
    topic: &str,
    partition: PartitionIndex,
    offset: Offset,
) -> Result<(Arc<Partition>, Offset, AckFuture), ErrorCode> {
    let partition = access.topic(Operation::Delete, topic)?.partition(partition)?;
    if TopicKind::of(topic).is_internal() {
        return Err(ErrorCode::InvalidTopicException);
    }
    partition.leadership().check(LeaderEpoch::NONE)?;
    let policy = partition.config().cleanup_policy;
    if policy.compact && !policy.delete || access.is_restoring() {
        return Err(ErrorCode::PolicyViolation);
    }
    let (start, ack) = partition.delete_records(offset)?;
    Ok((partition, start, ack))
}

fn partition_response(
    cx: &RequestContext,
    partition: PartitionIndex,
    result: Result<Offset, ErrorCode>,
) -> DeleteRecordsPartitionResult {
    let code = result.err().unwrap_or_default();
    cx.count(code);
    DeleteRecordsPartitionResult::default()
        .with_partition_index(partition.0)
        .with_low_watermark(result.unwrap_or(NO_START).0)
        .with_error_code(code.code())
}
