//! A record, and what happened to it: which groups have read it, and what pipelines made of it.

use std::time::Instant;

use serde::{Deserialize, Serialize};
use vltava_findings::stats::PipelineStats;
use vltava_metadata::security::{Operation, Resource};
use vltava_node::peer_request;
use vltava_protocol::format::Since;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicName, TopicPartition};
use vltava_streams::{InputRecord, ORIGIN_HEADER, Outcome};

pub use self::effects::OutputQuery;
use self::effects::{PipelineTrace, WORK_MAX, follow};
use crate::collect::{Cancellation, ClusterQuery, Collector, QUERY_TIMEOUT, queries};
use crate::search::{Decoding, NoRecord, RecordView, Search, SearchResult};

mod effects;

/// The most bytes of the value that are shown.
const VALUE_BYTES_MAX: usize = 128 << 10;
/// The same for values that pipelines made from it.
const OUTPUT_BYTES_MAX: usize = 400;
/// Limits of the search for dead letters.
const DEAD_LETTERS_MAX: usize = 10;
const DEAD_LETTERS_BUDGET_MS: u64 = 1_000;

/// The position of a record, and the query that each node runs for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecordQuery {
    topic: String,
    partition: i32,
    offset: i64,
}

peer_request!(22, RecordQuery -> RecordPart, QUERY_TIMEOUT);

/// The data of one node about a record.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordPart {
    /// Whether this node leads its partition.
    is_leader: bool,
    /// From the leader.
    record: Option<RecordView>,
    /// Whether this node is the leader, and has failed to read the record.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    is_unreadable: Since<6, bool>,
    /// The next offset of each group that reads the partition.
    readers: Vec<(String, i64)>,
    /// Pipelines that read the partition here, and what they have done with the record.
    pipelines: Vec<(String, Outcome)>,
}

/// A record, and what happened to it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct RecordTrace {
    record: RecordView,
    readers: Vec<GroupTrace>,
    pipelines: Vec<PipelineTrace>,
    /// Only searched for if a pipeline does not know the record.
    dead_letters: Vec<RecordView>,
    /// The nodes whose groups and pipelines are missing.
    unanswered: Vec<i32>,
}

/// Why a record cannot be traced. Each variant has a sentence for the user.
#[derive(Clone, Copy, Debug)]
pub enum TraceError {
    /// The record does not exist, or the caller may not read it.
    NotFound(&'static str),
    /// Its partition has no leader, or its log is unreadable.
    Unavailable(&'static str),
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

impl ClusterQuery for RecordQuery {
    fn run(&self, collector: &Collector, _: &Cancellation) -> RecordPart {
        let (partition, offset) = (PartitionIndex(self.partition), Offset(self.offset));
        let local = collector.access().topic(Operation::Read, self.topic.as_str());
        let local = local.and_then(|topic| topic.partition(partition)).ok();
        let led = local.filter(|local| local.leadership().is_leader);
        let readers = collector.readers(&self.topic).0.into_iter().filter_map(|reader| {
            let next = *reader.offsets.get(&partition.0)?;
            Some((reader.group, next))
        });
        let source = TopicPartition::new(TopicName::new(&self.topic), partition);
        let deadline = Instant::now() + WORK_MAX;
        let outcome = |(name, processed): (String, Offset)| {
            let ask = || collector.why(&name, &source, InputRecord::At(self.offset));
            let response = (Instant::now() < deadline).then(ask).flatten();
            // A sink, or a task that does not respond.
            let otherwise = if processed > offset { Outcome::Unknown } else { Outcome::NotRead };
            (name, response.unwrap_or(otherwise))
        };
        let may_read = collector
            .access()
            .metadata()
            .may(Operation::Read, Resource::Topic(self.topic.as_str().into()));
        let pipelines = collector.pipeline_offsets(&self.topic, partition).into_iter();
        let mut decoding = Decoding::new(collector.access());
        let read = led.map(|partition| {
            decoding.record_at(collector.access(), &partition, offset, VALUE_BYTES_MAX, deadline)
        });
        let is_unreadable = matches!(read, Some(Err(NoRecord::Unreadable)));
        let version = collector.access().metadata().version();
        RecordPart {
            is_leader: read.is_some(),
            record: read.and_then(Result::ok),
            is_unreadable: version
                .map_or_else(Since::default, |(version, _)| Since::new(version, is_unreadable)),
            readers: readers.collect(),
            pipelines: pipelines.filter(|_| may_read).map(outcome).collect(),
        }
    }
}

/// Combines the data of all nodes about a record.
pub async fn trace(collector: &Collector, query: RecordQuery) -> Result<RecordTrace, TraceError> {
    let topic =
        collector.access().topic(Operation::Read, query.topic.as_str()).and_then(|it| it.image());
    if !topic.is_ok_and(|topic| topic.partition(PartitionIndex(query.partition)).is_some()) {
        return Err(not_found());
    }
    let responses = collector.query_all(query).await;
    let unanswered = responses.missing();
    let parts = responses.parts;
    if !parts.iter().any(|part| part.is_leader) {
        let error = "This record cannot be read now, because its partition has no leader.";
        return Err(TraceError::Unavailable(error));
    }
    let record = parts.iter().find_map(|part| part.record.clone());
    let record = record.ok_or_else(|| why_missing(&parts))?;
    let nodes = collector.query_all(queries::Stats).await.parts;
    let stats: Vec<_> = nodes.iter().flat_map(|node| &node.pipelines).collect();
    let is_reader = |it: &&&PipelineStats| {
        it.reads.contains(&record.topic) && collector.may_describe_group(&it.name)
    };
    let reading: Vec<_> = stats.iter().filter(is_reader).copied().collect();
    let mut outcomes: Vec<_> = parts.iter().flat_map(|part| part.pipelines.clone()).collect();
    // The node with the task may not have responded.
    outcomes.extend(reading.iter().map(|it| (it.name.clone(), Outcome::Unknown)));
    // While leadership moves, two nodes may report the same pipeline.
    outcomes.sort_unstable_by_key(|(name, outcome)| {
        (name.clone(), !matches!(outcome, Outcome::Processed(_)), *outcome == Outcome::Unknown)
    });
    outcomes.dedup_by(|a, b| a.0 == b.0);
    let is_unknown = outcomes.iter().any(|(_, outcome)| *outcome == Outcome::Unknown);
    let mut dead_letters =
        if is_unknown { dead_letters(collector, &record, &reading).await } else { Vec::new() };
    let pipelines = follow(collector, outcomes, &stats).await;
    // The queries have waited for others, and permissions may have been revoked meanwhile.
    collector.access().topic(Operation::Read, record.topic.as_str()).map_err(|_| not_found())?;
    let metadata = collector.access().metadata();
    dead_letters
        .retain(|it| metadata.may(Operation::Read, Resource::Topic(it.topic.as_str().into())));
    let groups = || nodes.iter().flat_map(|node| &node.groups);
    let readers = parts.iter().flat_map(|part| &part.readers);
    let readers = readers.filter(|(group, _)| pipelines.iter().all(|it| it.pipeline != *group));
    let readers = readers.map(|(group, next)| GroupTrace {
        group: group.clone(),
        has_read: *next > record.offset,
        unread_before: (record.offset - next.max(&0)).max(0),
        has_members: groups().any(|it| it.name == *group && it.members > 0),
    });
    let readers = readers.collect();
    Ok(RecordTrace { record, readers, pipelines, dead_letters, unanswered })
}

fn not_found() -> TraceError {
    TraceError::NotFound("This record does not exist: it was deleted or never written.")
}

/// The error for a record that the leader has not returned.
fn why_missing(parts: &[RecordPart]) -> TraceError {
    if parts.iter().any(|part| part.is_unreadable.get() == Some(&true)) {
        let error = "This record cannot be read, because its log is damaged or unreadable. \
                     If it is in the object store, try again.";
        TraceError::Unavailable(error)
    } else if parts.iter().any(|part| part.is_unreadable.is_absent()) {
        // Before cluster version 6, the leader does not send the reason.
        TraceError::NotFound("This record is damaged, or it does not exist.")
    } else {
        not_found()
    }
}

/// The copies of a record that pipelines have set aside. They name their original, and outlast what a task
/// remembers. They do not name their pipeline.
async fn dead_letters(
    collector: &Collector,
    record: &RecordView,
    pipelines: &[&PipelineStats],
) -> Vec<RecordView> {
    let topics: Vec<_> = pipelines.iter().flat_map(|it| it.writes.iter().cloned()).collect();
    if topics.is_empty() {
        return Vec::new();
    }
    let RecordView { topic, partition, offset, time_ms, .. } = record;
    let search = Search {
        key: None,
        text: None,
        header: Some(format!("{ORIGIN_HEADER}={topic}/{partition}/{offset}")),
        topics,
        from_ms: Some(*time_ms),
        to_ms: Some(*time_ms),
        limit: DEAD_LETTERS_MAX,
        budget_ms: DEAD_LETTERS_BUDGET_MS,
        value_bytes: OUTPUT_BYTES_MAX,
        includes_remote: Since::default(),
    };
    let parts = collector.query_all(search).await.parts;
    let mut found = SearchResult::merge(parts, DEAD_LETTERS_MAX).matches;
    // What fails in a timer names the next record of its task.
    found.retain(|it| (&it.key, it.value_bytes) == (&record.key, record.value_bytes));
    found
}
