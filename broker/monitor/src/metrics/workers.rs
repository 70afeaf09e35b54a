//! Metrics of this node's calls to workers, and of the events that wait for them, gathered at each scrape.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use vltava_node::Node;
use vltava_node::workers::{WorkerStats, Workers};
use vltava_streams::{InboxStatus, PipelineStatus};

/// Registers the metrics of calls.
pub(super) fn register(node: &Node) {
    node.metrics.gather(WorkerMetrics(node.workers.clone()));
}

#[derive(Debug)]
struct WorkerMetrics(Arc<Workers>);

/// Name, help and value of a gauge of a worker.
type WorkerMetric = (&'static str, &'static str, fn(&WorkerStats) -> usize);

const WORKER_METRICS: &[WorkerMetric] = &[
    ("worker_calls_open", "Calls that wait for the response of a worker", |it| it.in_flight),
    ("worker_tasks_queued", "Tasks that wait for their turn to call a worker", |it| {
        it.waiting_tasks
    }),
    ("worker_unavailable", "1 while this node finds a worker unavailable", |it| {
        usize::from(it.outage.is_some())
    }),
];

/// Name, help and value of a gauge of all inboxes that a pipeline has for a worker, and of the unread records
/// before them.
type InboxMetric = (&'static str, &'static str, fn(&[&InboxStatus], u64) -> f64);

const INBOX_METRICS: &[InboxMetric] = &[
    (
        "pipeline_worker_backlog_events",
        "Events that wait for a worker, including unread records",
        |all, unread| (all.iter().map(|it| it.events).sum::<u64>() + unread) as f64,
    ),
    (
        "pipeline_worker_backlog_seconds",
        "Age of the oldest event that waits for a worker",
        |all, _| all.iter().map(|it| it.oldest_ms).max().unwrap_or(0) as f64 / 1e3,
    ),
];

impl Collector for WorkerMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let workers = self.0.stats();
        let help = "Calls to a worker, by result: success, failure or unavailable";
        let mut family =
            encoder.encode_descriptor("worker_calls", help, None, MetricType::Counter)?;
        for it in &workers {
            for (result, count) in [
                ("success", it.successes),
                ("failure", it.failures),
                ("unavailable", it.unavailable),
            ] {
                let labels = [("worker", it.name.as_str()), ("result", result)];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        let (name, help) =
            ("worker_invalid_answers", "Successful calls whose responses break the contract");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for worker in &workers {
            let labels = [("worker", worker.name.as_str())];
            ConstCounter::new(worker.invalid_answers).encode(family.encode_family(&labels)?)?;
        }
        for (name, help, value) in WORKER_METRICS {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for worker in &workers {
                let labels = [("worker", worker.name.as_str())];
                ConstGauge::new(value(worker) as u64).encode(family.encode_family(&labels)?)?;
            }
        }
        let (name, help) =
            ("worker_call_duration_seconds", "Duration of the successful calls to a worker");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (worker, latencies) in self.0.latencies() {
            latencies.encode(family.encode_family(&[("worker", worker.as_str())])?)?;
        }
        Ok(())
    }
}

/// The backlogs of the tasks that run on this node.
pub(super) fn encode_backlogs(
    encoder: &mut DescriptorEncoder<'_>,
    pipelines: &[PipelineStatus],
) -> fmt::Result {
    let mut backlogs: BTreeMap<(&str, &str), (Vec<&InboxStatus>, u64)> = BTreeMap::new();
    for pipeline in pipelines {
        for (worker, unread) in &pipeline.unread {
            let tasks = pipeline.tasks.iter().filter(|task| !task.standby);
            let inboxes = tasks.flat_map(|task| &task.inboxes).filter(|it| it.worker == *worker);
            backlogs.insert((&pipeline.name, worker), (inboxes.collect(), *unread));
        }
    }
    for (name, help, value) in INBOX_METRICS {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for ((pipeline, worker), (inboxes, unread)) in &backlogs {
            let labels = [("pipeline", *pipeline), ("worker", *worker)];
            ConstGauge::new(value(inboxes, *unread)).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}
