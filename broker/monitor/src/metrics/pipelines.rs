//! Metrics of the pipelines in this process, gathered at each scrape.

use std::fmt;

use vltava_access::Node;
use vltava_base::telemetry::metrics::{Metric, Page};
use vltava_streams::{NodeStatus, PipelineStatus, WaitReason};

const NODE_METRICS: &[Metric<NodeStatus>] = &[
    ("pipeline_node_records", "Records that an operator received", |node| node.records),
    ("pipeline_node_bytes", "Key and value bytes that an operator received", |node| node.bytes),
    ("pipeline_node_out_of_order", "Records that arrived too late to be sorted", |node| {
        node.out_of_order
    }),
    ("pipeline_node_rejects", "Records that an operator rejected", |node| node.rejects),
    ("pipeline_node_faults", "Records that failed in an operator", |node| node.faults),
    (
        "pipeline_node_dropped",
        "Records without a match in a join, or beyond the capacity of a pattern or a rate limit",
        |node| node.dropped,
    ),
];

const PIPELINE_METRICS: &[Metric<PipelineStatus, f64>] = &[
    ("pipeline_lag_records", "Records whose outputs are not committed yet; NaN if unknown", |p| {
        known_lag(p, p.tasks.iter().map(|task| task.lag as f64).sum())
    }),
    (
        "pipeline_lag_seconds",
        "Age of the oldest record whose outputs are not committed yet; NaN if unknown",
        |p| known_lag(p, p.tasks.iter().map(|task| task.lag_ms).max().unwrap_or(0) as f64 / 1e3),
    ),
    ("pipeline_remote_inputs", "Partitions that tasks read from other nodes", |p| {
        p.tasks.iter().filter(|task| task.remote).count() as f64
    }),
    (
        "pipeline_tasks_stopped",
        "Tasks that have stopped; at least 1 if a SQL pipeline cannot run",
        |p| {
            let tasks = p.tasks.iter().filter(|task| task.stopped.is_some()).count();
            tasks.max(usize::from(p.state == "stopped")) as f64
        },
    ),
    (
        "pipeline_latency_p50_seconds",
        "Median latency from the record's timestamp to its readable output",
        |p| seconds(p.latency_us.p50, p.latency_us.count),
    ),
    (
        "pipeline_latency_p99_seconds",
        "99th percentile of the latency from the record's timestamp to its readable output",
        |p| seconds(p.latency_us.p99, p.latency_us.count),
    ),
    ("pipeline_turnaround_p50_seconds", "Median time that a record takes in the pipeline", |p| {
        seconds(p.turnaround_us.p50, p.turnaround_us.count)
    }),
    (
        "pipeline_turnaround_p99_seconds",
        "99th percentile of the time that a record takes in the pipeline",
        |p| seconds(p.turnaround_us.p99, p.turnaround_us.count),
    ),
    ("pipeline_busy_seconds", "Time spent in operators", |p| p.busy_seconds),
];

/// A quantile of `count` times. As in a summary of Prometheus, it is NaN if there are none.
fn seconds(micros: u64, count: u64) -> f64 {
    if count == 0 { f64::NAN } else { micros as f64 / 1e6 }
}

/// An unknown lag is never 0. A lower bound is kept, so that an alert on it stays open.
fn known_lag(pipeline: &PipelineStatus, lag: f64) -> f64 {
    if lag > 0.0 || !pipeline.is_lag_unknown() { lag } else { f64::NAN }
}

pub(super) fn write(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let pipelines = node.pipelines.statuses(None);
    let mut nodes = Vec::new();
    let mut waiting = Vec::new();
    for pipeline in &pipelines {
        let label = ("pipeline", pipeline.name.as_str());
        for node in &pipeline.nodes {
            nodes.push(([label, ("node", node.name.as_str())], node));
        }
        for reason in WaitReason::ALL {
            let waits = pipeline.tasks.iter().filter_map(|task| task.waits.as_ref());
            let count = waits.filter(|wait| wait.is_long() && wait.reason == reason).count();
            waiting.push(([label, ("reason", reason.name())], count as f64));
        }
    }
    for (name, help, value) in NODE_METRICS {
        page.counters(name, help, nodes.iter().map(|(labels, node)| (*labels, value(node))))?;
    }
    for (name, help, value) in PIPELINE_METRICS {
        let samples = pipelines.iter().map(|it| ([("pipeline", it.name.as_str())], value(it)));
        page.gauges(name, help, samples)?;
    }
    super::workers::write_backlogs(&pipelines, page)?;
    let help = "Tasks that have been unable to continue for more than 10 seconds, by reason";
    page.gauges("pipeline_tasks_waiting", help, waiting)
}
