//! A record, and what happened to it: which groups have read it, and what pipelines made of it.

use serde::{Deserialize, Serialize};
use vltava_findings::stats::PipelineStats;
use vltava_metadata::security::Operation;
use vltava_node::peer_request;
use vltava_protocol::ids::{Offset, PartitionIndex};
use vltava_streams::{NODE_HEADER, ORIGIN_HEADER, REASON_HEADER};

use super::error::ApiError;
use super::search::{RecordView, Search, SearchResult, record_at};
use crate::collect::{Cancellation, ClusterQuery, Collector, QUERY_TIMEOUT, queries};

/// The most bytes of the value that are shown.
const VALUE_BYTES_MAX: usize = 128 << 10;
/// The same for values that pipelines made from it.
const OUTPUT_BYTES_MAX: usize = 400;
/// Limits of the search for outputs of pipelines.
const OUTPUTS_MAX: usize = 50;
const OUTPUTS_BUDGET_MS: u64 = 1_000;

/// The position of a record: `record?topic=&partition=&offset=`, and the query that each node runs for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecordQuery {
    topic: String,
    partition: i32,
    offset: i64,
}

peer_request!(RecordQuery -> RecordPart, QUERY_TIMEOUT, ConsoleRecord);

/// The data of one node about a record.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordPart {
    /// Whether this node leads its partition.
    is_leader: bool,
    /// From the leader.
    record: Option<RecordView>,
    /// The next offset of each group that reads the partition.
    readers: Vec<(String, i64)>,
    /// Pipelines that read the partition here, and whether they have processed the record.
    pipelines: Vec<(String, bool)>,
}

/// A record, and what happened to it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(super) struct RecordTrace {
    record: RecordView,
    readers: Vec<GroupTrace>,
    pipelines: Vec<PipelineTrace>,
}

/// Whether a group has read a record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
struct GroupTrace {
    group: String,
    has_read: bool,
    /// The number of unread records before it.
    unread_before: i64,
    has_members: bool,
}

/// What a pipeline made of a record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
struct PipelineTrace {
    pipeline: String,
    is_done: bool,
    /// Why it rejected the record, if it did, and in which operator.
    reason: Option<String>,
    node: Option<String>,
    /// Records with the same key and time in topics that it writes to.
    outputs: Vec<RecordView>,
}

impl ClusterQuery for RecordQuery {
    fn run(&self, collector: &Collector, _: &Cancellation) -> RecordPart {
        let (partition, offset) = (PartitionIndex(self.partition), Offset(self.offset));
        let local = collector.access().topic(Operation::Read, self.topic.as_str());
        let local = local.and_then(|topic| topic.partition(partition)).ok();
        let led = local.filter(|local| local.leadership().is_leader);
        let readers = collector.readers(&self.topic).into_iter().filter_map(|reader| {
            let next = *reader.offsets.get(&partition.0)?;
            Some((reader.group, next))
        });
        let pipelines = collector.pipeline_offsets(&self.topic, partition).into_iter();
        RecordPart {
            is_leader: led.is_some(),
            record: led.and_then(|partition| record_at(&partition, offset, VALUE_BYTES_MAX)),
            readers: readers.collect(),
            pipelines: pipelines.map(|(name, processed)| (name, processed > offset)).collect(),
        }
    }
}

/// Combines the data of all nodes about a record.
pub(super) async fn trace(
    collector: &Collector,
    query: RecordQuery,
) -> Result<RecordTrace, ApiError> {
    let not_found = || {
        ApiError::NotFound(
            "This record does not exist: it was deleted or never written.".to_owned(),
        )
    };
    let topic =
        collector.access().topic(Operation::Read, query.topic.as_str()).and_then(|it| it.image());
    if !topic.is_ok_and(|topic| topic.partition(PartitionIndex(query.partition)).is_some()) {
        return Err(not_found());
    }
    let parts = collector.query_all(query).await.parts;
    if !parts.iter().any(|part| part.is_leader) {
        let error = "This record cannot be read now, because its partition has no leader.";
        return Err(ApiError::Unavailable(error.to_owned()));
    }
    let record = parts.iter().find_map(|part| part.record.clone()).ok_or_else(not_found)?;
    let nodes = collector.query_all(queries::Stats).await.parts;
    let mut processed: Vec<_> = parts.iter().flat_map(|part| &part.pipelines).collect();
    // While leadership moves, two nodes may report the same pipeline.
    processed.sort_unstable();
    processed.dedup_by(|a, b| a.0 == b.0);
    let stats: Vec<_> = nodes.iter().flat_map(|node| &node.pipelines).collect();
    let outputs =
        if processed.is_empty() { Vec::new() } else { outputs(collector, &record, &stats).await };
    // The search may have waited for others, and the right may have been revoked meanwhile.
    collector.access().topic(Operation::Read, record.topic.as_str()).map_err(|_| not_found())?;
    let pipelines = processed
        .iter()
        .map(|(name, is_done)| trace_pipeline(name, *is_done, &record, &stats, &outputs));
    let groups = || nodes.iter().flat_map(|node| &node.groups);
    let readers = parts.iter().flat_map(|part| &part.readers);
    let readers = readers.filter(|(group, _)| processed.iter().all(|(name, _)| name != group));
    let readers = readers.map(|(group, next)| GroupTrace {
        group: group.clone(),
        has_read: *next > record.offset,
        unread_before: (record.offset - next.max(&0)).max(0),
        has_members: groups().any(|it| it.name == *group && it.members > 0),
    });
    Ok(RecordTrace { readers: readers.collect(), pipelines: pipelines.collect(), record })
}

/// Records that pipelines may have made from this one: they have the same key and time.
async fn outputs(
    collector: &Collector,
    record: &RecordView,
    pipelines: &[&PipelineStats],
) -> Vec<RecordView> {
    let pipelines = pipelines.iter().filter(|it| it.reads.contains(&record.topic));
    let topics: Vec<_> = pipelines.flat_map(|it| it.writes.iter().cloned()).collect();
    if topics.is_empty() {
        return Vec::new();
    }
    let search = Search {
        key: record.key.clone(),
        text: record.key.is_none().then(|| origin(record)),
        header: None,
        topics,
        from_ms: Some(record.time_ms),
        to_ms: Some(record.time_ms),
        limit: OUTPUTS_MAX,
        budget_ms: OUTPUTS_BUDGET_MS,
        value_bytes: OUTPUT_BYTES_MAX,
    };
    let parts = collector.query_all(search).await.parts;
    let mut found = SearchResult::merge(parts, OUTPUTS_MAX).matches;
    found.retain(|it| it.topic != record.topic);
    found
}

/// The form in which dead letters name their original record.
fn origin(record: &RecordView) -> String {
    format!("{}/{}/{}", record.topic, record.partition, record.offset)
}

fn trace_pipeline(
    name: &str,
    is_done: bool,
    record: &RecordView,
    stats: &[&PipelineStats],
    outputs: &[RecordView],
) -> PipelineTrace {
    let writes =
        |topic: &String| stats.iter().any(|it| it.name == name && it.writes.contains(topic));
    let header_value = |of: &RecordView, name: &str| {
        of.headers.iter().find(|(header, _)| header == name).map(|(_, value)| value.clone())
    };
    let own = origin(record);
    // Dead letters name their record. Others are only recognized by key and time.
    let is_its_output =
        |it: &&RecordView| header_value(it, ORIGIN_HEADER).is_none_or(|origin| origin == own);
    let outputs: Vec<_> =
        outputs.iter().filter(|it| writes(&it.topic)).filter(is_its_output).cloned().collect();
    let dead_letter = outputs.iter().find(|it| header_value(it, REASON_HEADER).is_some());
    PipelineTrace {
        pipeline: name.to_owned(),
        is_done,
        reason: dead_letter.and_then(|it| header_value(it, REASON_HEADER)),
        node: dead_letter.and_then(|it| header_value(it, NODE_HEADER)),
        outputs,
    }
}
