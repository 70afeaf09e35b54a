//! Follows a record from the task that has read it to later tasks, and to the outputs in their logs.
//!
//! An output is found by the producer and the sequence that its task has given it, never by its content. So
//! it cannot be that of another record.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use vltava_findings::stats::PipelineStats;
use vltava_metadata::security::{Operation, Resource};
use vltava_node::partition::Partition;
use vltava_node::peer_request;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicName, TopicPartition};
use vltava_streams::{Effect, EffectKind, InputRecord, Outcome, OutputRecord, RecordId};

use super::OUTPUT_BYTES_MAX;
use crate::collect::visible::sees_pipeline_topic;
use crate::collect::{Cancellation, ClusterQuery, Collector, QUERY_TIMEOUT};
use crate::search::{Decoding, RecordView};

/// The most outputs of one record that are followed, in all pipelines.
const FOLLOWED_MAX: usize = 64;
/// A node starts no more work for a query after this time, so that its response is not too late.
pub(super) const WORK_MAX: Duration = Duration::from_millis(1_500);
/// An output is searched for in this many steps from the end of its partition.
const STEPS_MAX: usize = 32;
const STEP_BYTES: u64 = 1 << 20;

/// Asks a node for the outputs that it has, each with the name of its pipeline.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OutputQuery(Vec<(String, Effect)>);

peer_request!(33, OutputQuery -> Vec<Option<Followed>>, QUERY_TIMEOUT);

/// What has become of an output.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Followed {
    /// The record in its topic.
    record: Option<RecordView>,
    /// What the next task has done with it.
    effects: Vec<Effect>,
}

/// What a pipeline has done with a record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(super) struct PipelineTrace {
    pub(super) pipeline: String,
    /// `not_read`, `unknown` or `processed`.
    outcome: &'static str,
    /// The same in words, to follow the name of the pipeline.
    text: &'static str,
    effects: Vec<EffectTrace>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
struct EffectTrace {
    node: String,
    kind: EffectKind,
    /// The effect in words, with its reason or its topic.
    text: String,
    /// The record that was written, if it was found.
    output: Option<RecordView>,
}

/// An effect in the pipeline with an index, and what has become of its output.
type Found = (usize, Effect, Option<Followed>);

impl ClusterQuery for OutputQuery {
    fn run(&self, collector: &Collector, _: &Cancellation) -> Vec<Option<Followed>> {
        let deadline = Instant::now() + WORK_MAX;
        let mut decoding = Decoding::new(collector.access());
        let follow = |(pipeline, effect): &(String, Effect)| {
            let OutputRecord { topic, partition, id } = effect.output.as_ref()?;
            let partition = PartitionIndex(*partition);
            let id = (*id)?;
            if Instant::now() >= deadline {
                return None;
            }
            if effect.kind == EffectKind::Passed {
                let source = TopicPartition::new(TopicName::new(topic), partition);
                let outcome = collector.why(pipeline, &source, InputRecord::Passed(id))?;
                let Outcome::Processed(effects) = outcome else { return None };
                return Some(Followed { record: None, effects });
            }
            // Without the permission, the output is left out, and no rejection is logged.
            let access = collector.access();
            access
                .metadata()
                .may(Operation::Read, Resource::Topic(topic.as_str().into()))
                .then_some(())?;
            let local =
                access.topic(Operation::Read, topic.as_str()).ok()?.partition(partition).ok()?;
            let offset = local.leadership().is_leader.then(|| offset_of(&local, id))??;
            Some(Followed {
                record: decoding.record_at(access, &local, offset, OUTPUT_BYTES_MAX, deadline).ok(),
                effects: Vec::new(),
            })
        };
        self.0.iter().take(FOLLOWED_MAX).map(follow).collect()
    }
}

/// Searches the end of a partition for a record. Remote segments have no producer ids to identify it.
fn offset_of(partition: &Partition, id: RecordId) -> Option<Offset> {
    let view = partition.view().local();
    let mut end = view.high_watermark;
    for _ in 0..STEPS_MAX {
        let from = view.step_back(end, STEP_BYTES)?.from;
        for batch in partition.scan(&view, from..end) {
            if let Some(offset) = id.offset_in(&batch.ok()?.header) {
                return Some(Offset(offset));
            }
        }
        end = from;
    }
    None
}

/// Follows the outputs in these outcomes of pipelines, and describes what the caller may see of them.
pub(super) async fn follow(
    collector: &Collector,
    outcomes: Vec<(String, Outcome)>,
    stats: &[&PipelineStats],
) -> Vec<PipelineTrace> {
    let mut found: Vec<Found> = Vec::new();
    for (pipeline, (_, outcome)) in outcomes.iter().enumerate() {
        if let Outcome::Processed(effects) = outcome {
            found.extend(effects.iter().map(|effect| (pipeline, effect.clone(), None)));
        }
    }
    // Each round follows the record into the next tasks.
    let (mut done, mut left) = (0, FOLLOWED_MAX);
    loop {
        let has_id = |at: &usize| found[*at].1.output.as_ref().is_some_and(|it| it.id.is_some());
        let asked: Vec<_> = (done..found.len()).filter(has_id).take(left).collect();
        if asked.is_empty() {
            break;
        }
        (done, left) = (found.len(), left - asked.len());
        let query = asked.iter().map(|at| (outcomes[found[*at].0].0.clone(), found[*at].1.clone()));
        let parts = collector.query_all(OutputQuery(query.collect())).await.parts;
        for (index, at) in asked.into_iter().enumerate() {
            let followed = parts.iter().find_map(|part| part.get(index)?.clone());
            let pipeline = found[at].0;
            let later = followed.iter().flat_map(|it| &it.effects);
            found.extend(later.map(|effect| (pipeline, effect.clone(), None)));
            found[at].2 = followed;
        }
    }
    let trace = |(index, (pipeline, outcome)): (usize, (String, Outcome))| {
        let stats: Vec<_> = stats.iter().copied().filter(|it| it.name == pipeline).collect();
        let own = found.iter().filter(|it| it.0 == index);
        let effects =
            own.map(|(_, effect, followed)| describe(collector, &stats, effect, followed.as_ref()));
        let (outcome, text) = match outcome {
            Outcome::NotRead => ("not_read", "has not processed it yet"),
            Outcome::Unknown => ("unknown", "does not know what happened to it"),
            Outcome::Processed(_) => ("processed", "has processed it"),
        };
        PipelineTrace { outcome, text, effects: effects.collect(), pipeline }
    };
    outcomes.into_iter().enumerate().map(trace).collect()
}

/// An effect in words, with the permissions that the caller has now. `stats` are the pipeline's on each node.
fn describe(
    collector: &Collector,
    stats: &[&PipelineStats],
    effect: &Effect,
    followed: Option<&Followed>,
) -> EffectTrace {
    let metadata = collector.access().metadata();
    let may_read =
        |topic: &String| metadata.may(Operation::Read, Resource::Topic(topic.as_str().into()));
    let reason = match &effect.reason {
        // It may quote a row of a table, or earlier records.
        _ if stats.iter().any(|it| metadata.missing_secret_of(&it.name).is_some()) => {
            "seeing the reason needs permission to use the secrets of the pipeline"
        }
        _ if stats.is_empty() || !stats.iter().flat_map(|it| &it.reads).all(may_read) => {
            "seeing the reason needs permission to read all inputs of the pipeline"
        }
        Some(reason) => reason,
        None => "the reason is no longer known",
    };
    let topic = effect.output.as_ref().map(|output| output.topic.as_str());
    let topic = topic.filter(|topic| sees_pipeline_topic(topic, &metadata));
    let known = stats.iter().flat_map(|it| &it.nodes).find(|node| node.name == effect.node);
    let is_hidden = stats.iter().any(|it| metadata.hides_statement(&it.name));
    let name = if is_hidden { "an operator" } else { effect.node.as_str() };
    let node = match known.filter(|node| !is_hidden && !node.name.starts_with(&node.operator)) {
        Some(node) => format!("{} ({})", node.name, node.operator),
        None => name.to_owned(),
    };
    let text = match effect.kind {
        EffectKind::Stored => format!("it went into the state of {node}"),
        EffectKind::Dropped => format!("{node} dropped it"),
        EffectKind::NoMatch => format!("{node} found no row for it"),
        EffectKind::Late => format!("it was too late for {node}"),
        EffectKind::Rejected => format!("{node} rejected it: {reason}"),
        EffectKind::Failed => format!("it failed in {node}: {reason}"),
        EffectKind::Written => {
            format!("{node} wrote to {}", topic.unwrap_or("a topic that you may not see"))
        }
        EffectKind::Passed if followed.is_some() => format!("{node} passed it to another task"),
        EffectKind::Passed => {
            format!("{node} passed it to another task; what happened there is not known")
        }
        EffectKind::Combined => {
            format!("{node} combined it with similar records; what happened then is not known")
        }
        EffectKind::More => format!("it had more effects, from {node} on, which are not known"),
    };
    let output = followed.and_then(|it| it.record.clone()).filter(|it| may_read(&it.topic));
    EffectTrace { node: name.to_owned(), kind: effect.kind, text, output }
}
