//! Statistics of the pipelines in this process: the rates of their operators, and why records are rejected.

use std::collections::HashMap;

use vltava_access::Node;
use vltava_access::visible::is_for_worker;
use vltava_findings::stats::{
    FieldType, PipelineJump, PipelineNode, PipelineState, PipelineStats, PipelineWait,
    RecordPosition, StatementStats, WaitKind, rounded,
};
use vltava_metadata::image::TopicKind;
use vltava_node::partition::PartitionReader;
use vltava_protocol::format::Since;
use vltava_protocol::ids::{CHANGELOG_PREFIX, Offset, PartitionIndex, TopicName};
use vltava_streams::{
    Jump, Missing, NodeStatus, ORIGIN_HEADER, OperatorKind, Pipeline, PipelineStatus,
    REASON_HEADER, TaskInfo, Wait, WaitReason,
};

use super::samples::{PipelineCounts, Window};
use super::visible::sources;
use super::workers;

/// The most partitions of a dead letter topic that are sampled.
const DEAD_LETTER_PARTITIONS_MAX: usize = 8;
/// Reasons that are shown, the most frequent ones.
const REASONS_MAX: usize = 10;
/// Anybody who may write to the topic chooses its headers, so even a reason has a limit.
const REASON_BYTES_MAX: usize = 4 << 10;

/// The most jumps in the statistics of a pipeline.
const JUMPS_MAX: usize = 20;

/// How long missing records are reported.
const MISSING_SHOWN_MS: u64 = 24 * 3_600_000;

/// The statistics of all pipelines. Reads files.
pub(super) fn stats(
    node: &Node,
    statuses: Vec<PipelineStatus>,
    window: &Window,
    sizes: &HashMap<TopicName, u64>,
) -> Vec<PipelineStats> {
    let statements = node.metadata.image().statements.clone();
    let with_state = |status: PipelineStatus| {
        let statement = statements.get(&status.name);
        let namespace = statement.map_or(&status.name, |statement| &statement.namespace);
        // There is one changelog for each source topic.
        let sources = distinct(status.tasks.iter().map(|task| task.topic.clone()).collect());
        let logs = sources.iter().map(|it| format!("{CHANGELOG_PREFIX}{namespace}.{it}"));
        let state_bytes = logs.filter_map(|log| sizes.get(&*log)).sum();
        let reason = status.reason.clone().filter(|_| status.state == "stopped");
        let mut stats = PipelineStats { state_bytes, ..of_one(node, status, window) };
        if let Some(statement) = statement.filter(|_| stats.nodes.is_empty()) {
            stats.reads = statement.uses.reads.keys().cloned().collect();
            stats.writes = statement.uses.writes.iter().cloned().collect();
            stats.workers = statement.uses.workers.iter().map(|it| workers::of(it)).collect();
        }
        if reason.is_some() {
            stats.stopped = reason;
            stats.needs_decision = false;
            stats.cannot_start = true;
            stats.fails_at = None;
        }
        stats
    };
    statuses.into_iter().map(with_state).collect()
}

fn of_one(node: &Node, status: PipelineStatus, window: &Window) -> PipelineStats {
    let per_s = |of: &dyn Fn(&PipelineCounts) -> u64| window.of_pipeline(&status.name, of);
    let of_node =
        |at: usize, of: fn(&NodeStatus) -> u64| per_s(&|it| it.nodes.get(at).map_or(0, of));
    let rates = |(at, node): (usize, &NodeStatus)| PipelineNode {
        name: node.name.clone(),
        operator: node.operator.clone(),
        input: node.input.clone(),
        topic: node.topic.clone(),
        records_per_s: of_node(at, |it| it.records),
        rejects_per_s: of_node(at, |it| it.rejects - it.late + it.faults),
        late_per_s: of_node(at, |it| it.late),
    };
    let mut nodes: Vec<PipelineNode> = status.nodes.iter().enumerate().map(rates).collect();
    let dead_letter_topic = outlets(&mut nodes, &of_node);
    let tasks = &status.tasks;
    let stopped = tasks.iter().filter(|task| task.stopped.is_some());
    let stopped = stopped.min_by_key(|task| task.failed_offset.is_none());
    let (reads, writes) = reads_and_writes(&status);
    let rejects_per_s = rounded(nodes.iter().map(|node| node.rejects_per_s).sum());
    let reasons = match &dead_letter_topic {
        Some(topic) if rejects_per_s > 0.0 => reasons(node, topic, tasks),
        _ => Vec::new(),
    };
    let missing = |of: fn(&TaskInfo) -> Option<Missing>| {
        let missing = tasks.iter().filter_map(of).filter(|it| it.ago_ms < MISSING_SHOWN_MS);
        missing.map(|missing| missing.records).sum()
    };
    let recreated = tasks.iter().filter_map(|task| task.recreated_ago_ms);
    let scattered = status.nodes.iter().filter(|node| node.scattered > 0);
    let out_of_order = status.nodes.iter().map(|node| node.out_of_order).sum();
    let inputs = nodes
        .iter()
        .filter(|node| node.input.is_none() && kind_of(node) != Some(OperatorKind::DeadLetters));
    let inputs =
        inputs.filter(|node| node.topic.as_ref().is_some_and(|topic| reads.contains(topic)));
    let image = node.metadata.image();
    let statement = super::statements::stats(&status, &image).map(|stats| StatementStats {
        saturated_width: super::statements::saturated_width(node, &status),
        ..stats
    });
    PipelineStats {
        is_lag_unknown: status.is_lag_unknown(),
        cannot_start: false,
        statement: statement.map_or_else(Since::default, |it| Since::new(image.version, it)),
        waits: waits(tasks),
        workers: workers::backlogs(&status, &nodes),
        other_leaders: distinct(
            tasks.iter().filter(|it| it.standby).filter_map(|it| it.node).collect(),
        ),
        stopped: stopped.and_then(|task| task.stopped.clone()),
        needs_decision: stopped.is_some_and(|task| task.needs_decision),
        fails_at: stopped.and_then(failed_record),
        lag_records: tasks.iter().map(|task| task.lag).sum(),
        lag_ms: tasks.iter().map(|task: &TaskInfo| task.lag_ms).max().unwrap_or(0),
        records_per_s: rounded(inputs.map(|node| node.records_per_s).sum()),
        rejects_per_s,
        keeps_rejects: dead_letter_topic.is_some(),
        dead_letter_topic,
        reasons,
        p50_us: status.turnaround_us.p50,
        p99_us: status.turnaround_us.p99,
        busy_share: per_s(&|it| it.busy_ms) / 1e3,
        writes,
        reads,
        state_bytes: 0,
        deleted_unread: missing(|task| task.deleted_unread),
        lost_after_reading: missing(|task| task.lost_after_reading),
        recreated: recreated.filter(|ago_ms| *ago_ms < MISSING_SHOWN_MS).count() as u64,
        group_taken: status.group_taken,
        scattered: scattered.map(|node| node.name.clone()).collect(),
        out_of_order,
        jumps: jumps(&status.nodes),
        nodes,
        name: status.name,
        state: match status.state.as_str() {
            "running" => PipelineState::Running,
            "paused" => PipelineState::Paused,
            "stopped" => PipelineState::Stopped,
            "stuck" => PipelineState::Stuck,
            "waiting" => PipelineState::Waiting,
            "starting" => PipelineState::Starting,
            "switching" => PipelineState::Switching,
            "dropping" => PipelineState::Dropping,
            _ => PipelineState::Other,
        },
    }
}

/// The record of a user's topic at which a task has stopped.
fn failed_record(task: &TaskInfo) -> Option<RecordPosition> {
    let offset = task.failed_offset.filter(|_| !TopicKind::of(&task.topic).is_internal())?;
    Some(RecordPosition { topic: task.topic.clone(), partition: task.partition, offset })
}

/// The topics that a pipeline reads, and the other user topics that it writes. The first list decides who may
/// see parts of its records, so it includes internal topics such as `__consumer_offsets`.
fn reads_and_writes(status: &PipelineStatus) -> (Vec<String>, Vec<String>) {
    let reads = distinct(sources(status).map(str::to_owned).collect());
    let named = status.nodes.iter().filter_map(|node| node.topic.as_ref());
    let is_output = |topic: &&String| !TopicKind::of(topic).is_internal() && !reads.contains(topic);
    let writes = distinct(named.chain(&status.outputs).filter(is_output).cloned().collect());
    (reads, writes)
}

/// The shares that have jumped, of all operators.
fn jumps(nodes: &[NodeStatus]) -> Vec<PipelineJump> {
    let mut all = Vec::new();
    for node in nodes {
        let of = |field, Jump { before, since, ago_ms }| PipelineJump {
            node: node.name.clone(),
            field,
            before: (before.part, before.whole),
            since: (since.part, since.whole),
            ago_ms: i64::try_from(ago_ms).unwrap_or(i64::MAX),
        };
        all.extend(node.dropped_jump.map(|jump| of(None, jump)));
        for status in &node.fields {
            for (kind, jump) in &status.jumps {
                let topic = status.field.topic.clone();
                let name = status.field.name.clone();
                all.push(of(Some(FieldType { topic, name, kind: kind.name().to_owned() }), *jump));
            }
        }
    }
    all.truncate(JUMPS_MAX);
    all
}

/// What tasks have long been waiting for.
fn waits(tasks: &[TaskInfo]) -> Vec<PipelineWait> {
    let of_wait = |wait: &Wait| PipelineWait {
        kind: match wait.reason {
            WaitReason::NoLeader
            | WaitReason::Unreachable
            | WaitReason::Unreadable
            | WaitReason::Coordinator
            | WaitReason::Registry
            | WaitReason::Metadata
            | WaitReason::Changelog
            | WaitReason::Output => WaitKind::Partition,
            WaitReason::OpenTransaction => WaitKind::Transaction,
            WaitReason::Restore => WaitKind::Restore,
            _ if is_for_worker(wait) => WaitKind::Worker,
            _ => WaitKind::Other,
        },
        topic: wait.topic.clone(),
        cause: wait.to_string(),
        ms: i64::try_from(wait.ms).unwrap_or(i64::MAX),
    };
    let waits = tasks.iter().filter_map(|task| task.waits.as_ref());
    let mut waits = waits.filter(|wait| wait.is_long()).map(of_wait).collect();
    PipelineWait::merge(&mut waits);
    waits
}

fn kind_of(node: &PipelineNode) -> Option<OperatorKind> {
    OperatorKind::from_name(&node.operator, node.topic.is_some())
}

/// Sets the rates of the nodes that stand for rejected and late records, which are counted where they are
/// rejected. `per_s` is the rate of a counter of the node with an index. Returns the topic that keeps the
/// most frequent kind of rejected records, if one does.
fn outlets(
    nodes: &mut [PipelineNode],
    per_s: &dyn Fn(usize, fn(&NodeStatus) -> u64) -> f64,
) -> Option<String> {
    let rejects = |at| per_s(at, |it| it.rejects - it.late);
    let mut kinds: Vec<_> = (0..nodes.len()).map(|at| (rejects(at), None)).collect();
    let mut faults = ((0..nodes.len()).map(|at| per_s(at, |it| it.faults)).sum(), None);
    for at in 0..nodes.len() {
        let input = nodes.iter().position(|node| Some(&node.name) == nodes[at].input.as_ref());
        match (kind_of(&nodes[at]), input) {
            (Some(OperatorKind::Late), Some(input)) => {
                nodes[at].records_per_s = nodes[input].late_per_s;
            }
            (
                Some(OperatorKind::Rejects | OperatorKind::OverRate | OperatorKind::TimedOut),
                Some(input),
            ) => {
                nodes[at].records_per_s = rejects(input);
                kinds[input].1.clone_from(&nodes[at].topic);
            }
            (Some(OperatorKind::DeadLetters), _) => faults.1.clone_from(&nodes[at].topic),
            _ => {}
        }
    }
    let kinds = kinds.into_iter().chain([faults]);
    kinds.max_by(|a, b| a.0.total_cmp(&b.0).then(a.1.is_some().cmp(&b.1.is_some())))?.1
}

/// The reasons for which the newest records from these tasks were rejected, with their counts.
fn reasons(node: &Node, dead_letter_topic: &str, sources: &[TaskInfo]) -> Vec<(String, u64)> {
    let image = node.metadata.image();
    let Some(topic) = image.topic(dead_letter_topic) else { return Vec::new() };
    let mut counts = HashMap::new();
    let partitions = (0..topic.partitions.len() as i32).take(DEAD_LETTER_PARTITIONS_MAX);
    for partition in
        partitions.filter_map(|at| node.partitions.reader(dead_letter_topic, at.into()))
    {
        count_reasons(&partition, sources, &mut counts);
    }
    let mut reasons: Vec<_> = counts.into_iter().collect();
    reasons.sort_unstable_by(|(a, a_times), (b, b_times)| (b_times, a).cmp(&(a_times, b)));
    reasons.truncate(REASONS_MAX);
    reasons
}

fn count_reasons(
    partition: &PartitionReader,
    sources: &[TaskInfo],
    counts: &mut HashMap<String, u64>,
) {
    partition.sample_newest(&mut |_, records| {
        for record in records.flatten() {
            let header_value = |name: &str| {
                // A record that was rejected before also has the earlier headers.
                let found = record.headers.iter().filter(|it| it.key == name.as_bytes()).last();
                found.and_then(|header| std::str::from_utf8(header.value?).ok())
            };
            let origin = header_value(ORIGIN_HEADER).and_then(|origin| origin.split('/').next());
            if let Some(reason) = header_value(REASON_HEADER)
                && origin.is_some_and(|origin| sources.iter().any(|source| source.topic == origin))
            {
                let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
                *counts.entry(reason.to_owned()).or_default() += 1;
            }
        }
    });
}

/// The pipelines with an active task for a partition, each with the offset before which it has processed
/// all records.
pub(super) fn offsets(
    node: &Node,
    topic: &str,
    partition: PartitionIndex,
) -> Vec<(String, Offset)> {
    let reads_it =
        |task: &&TaskInfo| !task.standby && task.topic == topic && task.partition == partition.0;
    let offset = |pipeline: &Pipeline| {
        let status = pipeline.status();
        let offset = status.tasks.iter().find(reads_it)?.committable_offset;
        Some((status.name, Offset(offset)))
    };
    node.pipelines.all().iter().filter_map(offset).collect()
}

/// Sorts names or ids, and removes duplicates.
fn distinct<T: Ord>(mut names: Vec<T>) -> Vec<T> {
    names.sort_unstable();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_recognize_the_wait_for_another_task() {
        for reason in WaitReason::ALL {
            let cause = Wait { reason, topic: "in".to_owned(), partition: 0, ms: 0 }.to_string();
            assert_eq!(cause.ends_with(PipelineWait::FOR_TASK_END), reason == WaitReason::Writer);
        }
    }

    #[test]
    fn internal_topic_is_read_unless_the_pipeline_itself_writes_it() {
        let node = |topic: &str, input: Option<&str>| {
            json!({
                "name": topic, "operator": "", "topic": topic, "input": input,
                "records": 0, "bytes": 0, "rejects": 0, "faults": 0, "micros": 0,
            })
        };
        let read = ["__consumer_offsets", "__repartition.bank.by-key", "orders"];
        let others = [node("__repartition.shop.by-key", None), node("out", Some("orders"))];
        let nodes = [&read.map(|topic| node(topic, None))[..], &others].concat();
        let quantiles = json!({ "count": 0, "p50": 0, "p99": 0, "p999": 0, "max": 0 });
        let status = json!({
            "name": "shop", "state": "running", "outputs": [], "named_outputs": [], "busy_seconds": 0,
            "latency_us": quantiles, "turnaround_us": quantiles, "tasks": [], "nodes": nodes,
        });
        let (reads, writes) = reads_and_writes(&serde_json::from_value(status).unwrap());
        assert_eq!(reads, read);
        assert_eq!(writes, ["out"]);
    }

    fn node_of(kind: OperatorKind, input: &str, topic: Option<&str>) -> PipelineNode {
        PipelineNode {
            name: kind.to_string(),
            operator: kind.to_string(),
            input: Some(input.to_owned()),
            topic: topic.map(str::to_owned),
            records_per_s: 5.0,
            ..PipelineNode::default()
        }
    }

    #[test]
    fn window_function_is_not_the_outlet_of_a_rate_limit() {
        let mut nodes = [
            node_of(OperatorKind::RateLimit, "", None),
            node_of(OperatorKind::OverRate, "rate_limit", Some("later")),
            node_of(OperatorKind::Collect, "rate_limit", None),
            node_of(OperatorKind::Over, "collect", None),
        ];
        let topic = outlets(&mut nodes, &|at, _| if at == 0 { 2.0 } else { 0.0 });
        assert_eq!(topic.as_deref(), Some("later"));
        assert_eq!(nodes.map(|node| node.records_per_s.to_string()), ["5", "2", "5", "5"]);
    }

    #[test]
    fn findings_know_the_names_of_operators() {
        assert!(node_of(OperatorKind::Sink, "", None).is_sink());
        assert!(node_of(OperatorKind::Late, "", None).is_late_outlet());
    }
}
