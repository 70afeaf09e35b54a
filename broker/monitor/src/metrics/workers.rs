//! Metrics of this node's calls to workers, and of the events that wait for them, gathered at each scrape.

use std::collections::BTreeMap;
use std::fmt;

use vltava_access::Node;
use vltava_base::telemetry::metrics::{Metric, Page};
use vltava_pipelines::workers::WorkerStats;
use vltava_streams::{InboxStatus, PipelineStatus};

const WORKER_METRICS: &[Metric<WorkerStats, usize>] = &[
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

pub(super) fn write(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let workers = node.workers.stats();
    let calls = workers.iter().flat_map(|worker| {
        let label = ("worker", worker.name.as_str());
        [
            ([label, ("result", "success")], worker.successes),
            ([label, ("result", "failure")], worker.failures),
            ([label, ("result", "unavailable")], worker.unavailable),
        ]
    });
    let help = "Calls to a worker, by result: success, failure or unavailable";
    page.counters("worker_calls", help, calls)?;
    let invalid = workers.iter().map(|it| ([("worker", it.name.as_str())], it.invalid_responses));
    let help = "Successful calls whose responses break the contract";
    page.counters("worker_invalid_answers", help, invalid)?;
    for (name, help, value) in WORKER_METRICS {
        let samples = workers.iter().map(|it| ([("worker", it.name.as_str())], value(it)));
        page.gauges(name, help, samples)?;
    }
    let latencies = node.workers.latencies().into_iter();
    let latencies = latencies.map(|(worker, histogram)| ([("worker", worker)], histogram));
    let help = "Duration of the successful calls to a worker";
    page.histograms("worker_call_duration_seconds", help, latencies)
}

/// The backlogs of the tasks that run on this node.
pub(super) fn write_backlogs(pipelines: &[PipelineStatus], page: &mut Page<'_>) -> fmt::Result {
    let mut backlogs: BTreeMap<(&str, &str), (Vec<&InboxStatus>, u64)> = BTreeMap::new();
    for pipeline in pipelines {
        for (worker, unread) in &pipeline.unread {
            let tasks = pipeline.tasks.iter().filter(|task| !task.standby);
            let inboxes = tasks.flat_map(|task| &task.inboxes).filter(|it| it.worker == *worker);
            backlogs.insert((&pipeline.name, worker), (inboxes.collect(), *unread));
        }
    }
    for (name, help, value) in INBOX_METRICS {
        let samples = backlogs.iter().map(|((pipeline, worker), (inboxes, unread))| {
            ([("pipeline", *pipeline), ("worker", *worker)], value(inboxes, *unread))
        });
        page.gauges(name, help, samples)?;
    }
    Ok(())
}
