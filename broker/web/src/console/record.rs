//! A record, and what happened to it: which groups have read it, and what pipelines made of it.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use vltava_findings::stats::PipelineStats;
use vltava_metadata::security::Operation;
use vltava_protocol::ids::{Offset, PartitionIndex};
use vltava_streams::{NODE_HEADER, ORIGIN_HEADER, Pipeline, REASON_HEADER};

use super::search::{RecordView, Search, SearchResult, record_at};
use super::{Console, queries, topics};

/// The most bytes of the value that are shown.
const VALUE_BYTES_MAX: usize = 128 << 10;
/// The same for values that pipelines made from it.
const OUTPUT_BYTES_MAX: usize = 400;
/// Limits of the search for outputs of pipelines.
const OUTPUTS_MAX: usize = 50;
const OUTPUTS_BUDGET_MS: u64 = 1_000;

/// The data of one node about a record.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordPart {
    /// Whether this node leads its partition.
    is_leader: bool,
    /// From the leader.
    record: Option<RecordView>,
    /// The next offset of each group that reads the partition.
    readers: BTreeMap<String, i64>,
    /// Pipelines that read the partition here, and whether they have processed the record.
    pipelines: BTreeMap<String, bool>,
}

/// Why a record cannot be shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Absent {
    /// It was deleted or never written.
    NotFound,
    /// Its partition has no leader.
    NoLeader,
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
    before_it: i64,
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

/// Looks up a record and its readers on this node. Reads files.
pub(super) fn record_part(
    console: &Console,
    topic: &str,
    partition: PartitionIndex,
    offset: Offset,
) -> RecordPart {
    let local = console.access.topic(Operation::Read, topic);
    let local = local.and_then(|topic| topic.partition(partition)).ok();
    let led = local.filter(|local| local.leadership().is_leader);
    let position = |reader: topics::Reader| {
        let next = reader.offsets.get(&partition.0).copied()?;
        Some((reader.group, next))
    };
    let is_past = |pipeline: Pipeline| {
        let status = pipeline.status();
        let is_its = |task: &&vltava_streams::TaskInfo| {
            !task.standby && task.topic == topic && task.partition == partition.0
        };
        let task = status.tasks.iter().find(is_its)?;
        Some((status.name.clone(), task.committable_offset > offset.0))
    };
    RecordPart {
        is_leader: led.is_some(),
        record: led.and_then(|partition| record_at(&partition, offset, VALUE_BYTES_MAX)),
        readers: topics::readers(&console.node, topic).into_iter().filter_map(position).collect(),
        pipelines: console.node.pipelines.all().into_iter().filter_map(is_past).collect(),
    }
}

/// Combines the data of all nodes about a record.
pub(super) async fn fate(
    console: &Arc<Console>,
    topic: String,
    partition: i32,
    offset: i64,
) -> Result<RecordTrace, Absent> {
    let metadata = console.access.metadata();
    let known = metadata.topic(Operation::Read, topic.as_str()).ok();
    known.and_then(|topic| topic.partition(PartitionIndex(partition))).ok_or(Absent::NotFound)?;
    let parts = console.ask(queries::Record { topic, partition, offset }).await.parts;
    let is_led = parts.iter().any(|part| part.is_leader);
    let record = parts.iter().find_map(|part| part.record.clone());
    let record = record.ok_or(if is_led { Absent::NotFound } else { Absent::NoLeader })?;
    let nodes = console.ask(queries::Figures).await.parts;
    let done: BTreeMap<&String, bool> =
        parts.iter().flat_map(|part| &part.pipelines).map(|(name, done)| (name, *done)).collect();
    let all = nodes.iter().flat_map(|node| &node.pipelines);
    let known: BTreeMap<&String, &PipelineStats> = all.map(|it| (&it.name, it)).collect();
    let outputs = if done.is_empty() {
        Vec::new()
    } else {
        outputs(console, &record, known.values().copied()).await
    };
    let pipelines = done.iter().map(|(name, is_done)| {
        let stats = known.get(name).copied();
        pipeline_fate(name, *is_done, &record, stats, &outputs)
    });
    let groups = nodes.iter().flat_map(|node| &node.groups);
    let members: BTreeMap<_, _> = groups.map(|it| (&it.name, it.members)).collect();
    let readers = parts.iter().flat_map(|part| &part.readers);
    let readers =
        readers.filter(|(group, _)| !done.contains_key(group)).map(|(group, next)| GroupTrace {
            group: group.clone(),
            has_read: *next > offset,
            before_it: (offset - next).max(0),
            has_members: members.get(group).is_some_and(|members| *members > 0),
        });
    Ok(RecordTrace { readers: readers.collect(), pipelines: pipelines.collect(), record })
}

/// Records that pipelines may have made from this one: they have the same key and time.
async fn outputs(
    console: &Arc<Console>,
    record: &RecordView,
    pipelines: impl Iterator<Item = &PipelineStats>,
) -> Vec<RecordView> {
    let pipelines = pipelines.filter(|it| it.reads.contains(&record.topic));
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
    let parts = console.ask(search).await.parts;
    let mut found = SearchResult::merge(parts, OUTPUTS_MAX).matches;
    found.retain(|it| it.topic != record.topic);
    found
}

/// The form in which dead letters name their original record.
fn origin(record: &RecordView) -> String {
    format!("{}/{}/{}", record.topic, record.partition, record.offset)
}

fn pipeline_fate(
    name: &str,
    is_done: bool,
    record: &RecordView,
    stats: Option<&PipelineStats>,
    outputs: &[RecordView],
) -> PipelineTrace {
    let writes = |topic: &String| stats.is_some_and(|it| it.writes.contains(topic));
    let said = |of: &RecordView, name: &str| {
        of.headers.iter().find(|(header, _)| header == name).map(|(_, value)| value.clone())
    };
    let own = origin(record);
    // Dead letters name their record. Others are only recognized by key and time.
    let is_of_it = |it: &&RecordView| said(it, ORIGIN_HEADER).is_none_or(|origin| origin == own);
    let outputs: Vec<_> =
        outputs.iter().filter(|it| writes(&it.topic)).filter(is_of_it).cloned().collect();
    let letter = outputs.iter().find(|it| said(it, REASON_HEADER).is_some());
    PipelineTrace {
        pipeline: name.to_owned(),
        is_done,
        reason: letter.and_then(|it| said(it, REASON_HEADER)),
        node: letter.and_then(|it| said(it, NODE_HEADER)),
        outputs,
    }
}
