//! Combines what the nodes of a cluster report about their parts of a pipeline.

use serde::{Deserialize, Serialize};

use crate::runtime::jumps::Jump;
use crate::runtime::status::{Missing, NodeStatus, PipelineStatus, Quantiles, TaskInfo};

/// What a pipeline has done so far, on all nodes that have responded.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct PipelineReport {
    /// Counters are sums, and quantiles are the greatest of any node. Each task is listed once, as its node
    /// reports it. One that is still on [standby](TaskInfo::standby) runs on none of these nodes, so its
    /// lag is unknown.
    #[serde(flatten)]
    pub status: PipelineStatus,
    /// The ids of the nodes that have the pipeline.
    pub runs_on: Vec<i32>,
    /// The ids of the nodes that did not respond. They may have it, too.
    pub unanswered: Vec<i32>,
}

impl PipelineReport {
    /// One report per pipeline, sorted by name, from the statuses of nodes, each with the id of its node.
    pub fn combine(
        parts: impl IntoIterator<Item = (i32, PipelineStatus)>,
        unanswered: &[i32],
    ) -> Vec<Self> {
        let mut reports: Vec<Self> = Vec::new();
        for (node, mut status) in parts {
            for task in status.tasks.iter_mut().filter(|task| task.sink.is_none()) {
                task.restoring.iter_mut().for_each(|restoring| restoring.node = Some(node));
                task.error = task.error.take().map(|error| format!("broker {node} {error}"));
            }
            match reports.binary_search_by(|report| report.status.name.cmp(&status.name)) {
                Ok(at) => {
                    add(&mut reports[at].status, status);
                    reports[at].runs_on.push(node);
                    reports[at].runs_on.sort_unstable();
                }
                Err(at) => {
                    let unanswered = unanswered.to_vec();
                    reports.insert(at, Self { status, runs_on: vec![node], unanswered });
                }
            }
        }
        for task in reports.iter_mut().flat_map(|report| &mut report.status.tasks) {
            task.is_lag_unknown |= task.standby;
        }
        reports
    }
}

fn add(whole: &mut PipelineStatus, part: PipelineStatus) {
    if urgency(&part.state) > urgency(&whole.state) {
        whole.state = part.state;
    }
    whole.reason = whole.reason.take().or(part.reason);
    // During an upgrade, nodes have different topologies.
    for node in part.nodes {
        let is_same = |it: &&mut NodeStatus| it.name == node.name && it.operator == node.operator;
        match whole.nodes.iter_mut().find(is_same) {
            Some(known) => add_node(known, &node),
            None => whole.nodes.push(node),
        }
    }
    // All nodes list the tasks in the same order, unless topics have changed.
    for (at, task) in part.tasks.into_iter().enumerate() {
        let is_same = |it: &TaskInfo| {
            (it.partition, &it.topic, &it.sink) == (task.partition, &task.topic, &task.sink)
        };
        let at = whole.tasks.get(at).is_some_and(is_same).then_some(at);
        match at.or_else(|| whole.tasks.iter().position(is_same)) {
            Some(at) => add_task(&mut whole.tasks[at], task),
            None => whole.tasks.push(task),
        }
    }
    for (topics, more) in
        [(&mut whole.outputs, part.outputs), (&mut whole.named_outputs, part.named_outputs)]
    {
        topics.extend(more);
        topics.sort_unstable();
        topics.dedup();
    }
    add_quantiles(&mut whole.latency_us, part.latency_us);
    add_quantiles(&mut whole.turnaround_us, part.turnaround_us);
    whole.busy_seconds += part.busy_seconds;
    whole.group_taken |= part.group_taken;
}

/// The most urgent state of any node is that of the pipeline.
fn urgency(state: &str) -> u8 {
    match state {
        "running" => 0,
        "paused" => 1,
        "stuck" => 3,
        "stopped" => 4,
        _ => 2,
    }
}

fn add_node(whole: &mut NodeStatus, part: &NodeStatus) {
    let spent = whole.micros * whole.records as f64 + part.micros * part.records as f64;
    whole.records += part.records;
    whole.micros = (100.0 * spent / whole.records.max(1) as f64).round() / 100.0;
    whole.bytes += part.bytes;
    whole.rejects += part.rejects;
    whole.late += part.late;
    whole.faults += part.faults;
    whole.dropped += part.dropped;
    whole.dropped_jump = whole.dropped_jump.into_iter().chain(part.dropped_jump).reduce(Jump::plus);
    for field in &part.fields {
        match whole.fields.iter_mut().find(|it| it.field == field.field) {
            Some(known) => known.add(field),
            None => whole.fields.push(field.clone()),
        }
    }
    match (whole.join.get_mut(), part.join.get()) {
        (Some((_, known)), Some((_, counts))) => known.add(*counts),
        (Some(_), None) => {}
        (None, _) => whole.join.clone_from(&part.join),
    }
    if whole.from_beginning.is_absent() {
        whole.from_beginning = part.from_beginning;
    }
    whole.scattered += part.scattered;
    whole.out_of_order += part.out_of_order;
}

/// Keeps the report of the node that runs the task, and the problems that it had on other nodes.
fn add_task(whole: &mut TaskInfo, mut other: TaskInfo) {
    // While the task moves, two nodes may claim it. The one that is further has it now.
    if (!other.standby, other.committable_offset) > (!whole.standby, whole.committable_offset) {
        std::mem::swap(whole, &mut other);
    }
    if whole.standby {
        whole.waits = whole.waits.take().or(other.waits);
    }
    if whole.stopped.is_none() {
        whole.stopped = other.stopped;
        whole.needs_decision = other.needs_decision;
        whole.failed_offset = other.failed_offset;
    }
    // Followers restore the state and write checkpoints, too.
    whole.restoring.append(&mut other.restoring);
    if whole.sink.is_none() {
        whole.error = whole.error.take().or(other.error);
    }
    whole.recreated_ago_ms = whole.recreated_ago_ms.into_iter().chain(other.recreated_ago_ms).min();
    add_missing(&mut whole.deleted_unread, other.deleted_unread);
    add_missing(&mut whole.lost_after_reading, other.lost_after_reading);
}

fn add_missing(whole: &mut Option<Missing>, part: Option<Missing>) {
    *whole = whole.iter().copied().chain(part).reduce(|one, other| Missing {
        records: one.records + other.records,
        ago_ms: one.ago_ms.min(other.ago_ms),
    });
}

fn add_quantiles(whole: &mut Quantiles, part: Quantiles) {
    *whole = Quantiles {
        count: whole.count + part.count,
        p50: whole.p50.max(part.p50),
        p99: whole.p99.max(part.p99),
        p999: whole.p999.max(part.p999),
        max: whole.max.max(part.max),
    };
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn field(nulls: u64, jump: &serde_json::Value) -> serde_json::Value {
        json!({ "topic": "in", "name": "id", "types": { "null": nulls }, "jumps": { "null": jump } })
    }

    /// A node's status of a pipeline with three tasks, of which it runs one.
    fn status(name: &str, state: &str, active: i32) -> PipelineStatus {
        let quantiles = json!({ "count": 2, "p50": active, "p99": 0, "p999": 0, "max": 0 });
        let task = |partition| {
            json!({
                "topic": "in", "partition": partition, "position": 0, "committable_offset": 0,
                "lag": if partition == active { 10 + active } else { 0 }, "lag_ms": 0, "working_ms": 0,
                "kept_bytes": 0, "standby": partition != active,
            })
        };
        let share = json!({ "part": 1, "whole": 2 });
        let jump = json!({ "before": share, "since": share, "ago_ms": active });
        let status = json!({
            "name": name, "state": state, "outputs": [], "named_outputs": ["out"], "busy_seconds": 1,
            "latency_us": quantiles, "turnaround_us": quantiles, "tasks": [task(0), task(1), task(2)],
            "nodes": [{
                "name": "stream-0", "operator": "stream", "records": 5, "bytes": 0, "rejects": 0,
                "faults": 0, "micros": active, "dropped_jump": jump,
                "fields": [field(5, &jump)],
            }],
        });
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn each_task_is_reported_once_by_its_node_in_any_order() {
        let mut parts = vec![
            (1, status("shop", "running", 0)),
            (2, status("shop", "stuck", 1)),
            (2, status("bank", "paused", 1)),
        ];
        for _ in 0..2 {
            let reports = PipelineReport::combine(parts.clone(), &[3]);
            let reports: Vec<PipelineReport> = serde_json::from_value(json!(reports)).unwrap();
            let [bank, shop] = &reports[..] else { panic!("{reports:?}") };
            assert_eq!((&bank.runs_on, &shop.runs_on), (&vec![2], &vec![1, 2]));
            assert_eq!((shop.status.state.as_str(), &shop.unanswered), ("stuck", &vec![3]));
            let tasks: Vec<_> =
                shop.status.tasks.iter().map(|it| (it.lag, it.is_lag_unknown)).collect();
            assert_eq!(tasks, [(10, false), (11, false), (0, true)]);
            let node = &shop.status.nodes[0];
            assert_eq!((node.records, node.micros.to_string().as_str()), (10, "0.5"));
            let jump = node.dropped_jump.unwrap();
            assert_eq!((jump.since.whole, jump.ago_ms), (4, 1));
            assert_eq!(json!(node.fields), json!([field(10, &json!(jump))]));
            assert_eq!((shop.status.latency_us.count, shop.status.latency_us.p50), (4, 1));
            parts.reverse();
        }
    }
}
