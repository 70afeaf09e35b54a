//! Statistics of workers: this node's calls to them, and what its pipelines have waiting for them.

use vltava_access::visible::is_for_worker;
use vltava_findings::stats::PipelineNode;
use vltava_findings::workers::{PipelineWorker, WorkerCalls, WorkerProblem};
use vltava_pipelines::workers::{Problem, WorkerStats};
use vltava_streams::{InboxStatus, PipelineStatus};

use super::samples::Window;

/// This node's calls to each worker, by name.
pub(super) fn calls(window: &Window) -> Vec<WorkerCalls> {
    let errors = |stats: &WorkerStats| stats.failures + stats.invalid_responses + stats.unavailable;
    let of_one = |now: &WorkerStats| {
        let before = window.before.workers.iter().find(|it| it.name == now.name);
        let per_s = |of: &dyn Fn(&WorkerStats) -> u64| {
            window.per_s(of(now).saturating_sub(before.map_or(0, of)))
        };
        let problem =
            |it: &Problem| WorkerProblem { ms: signed(it.duration_ms), reason: it.reason.clone() };
        WorkerCalls {
            name: now.name.clone(),
            successes: now.successes.saturating_sub(now.invalid_responses),
            failures: now.failures + now.invalid_responses,
            unavailable: now.unavailable,
            calls_per_s: per_s(&|it| it.successes + it.failures + it.unavailable),
            errors_per_s: per_s(&errors),
            open: now.in_flight as u64,
            p50_us: now.latency_p50_us,
            p99_us: now.latency_p99_us,
            outage: now.outage.as_ref().map(problem),
            failing: now.failing.as_ref().map(problem),
        }
    };
    window.now.workers.iter().map(of_one).collect()
}

/// What a pipeline has for each of its workers, by name. `rates` are those of its nodes.
pub(super) fn backlogs(status: &PipelineStatus, rates: &[PipelineNode]) -> Vec<PipelineWorker> {
    let mut all = Vec::new();
    for (node, rates) in status.nodes.iter().zip(rates) {
        if let Some(worker) = &node.worker {
            PipelineWorker { records_per_s: rates.records_per_s, ..of(worker) }.add_to(&mut all);
        }
    }
    for (worker, unread) in &status.unread {
        PipelineWorker { events: *unread, ..of(worker) }.add_to(&mut all);
    }
    for task in status.tasks.iter().filter(|task| !task.standby) {
        task.inboxes.iter().for_each(|inbox| of_inbox(inbox).add_to(&mut all));
        if let Some(wait) = task.waits.as_ref().filter(|it| is_for_worker(it) && it.is_long()) {
            PipelineWorker { stalled_ms: signed(wait.ms), ..of(&wait.topic) }.add_to(&mut all);
        }
    }
    all
}

/// No backlog for a worker.
pub(super) fn of(worker: &str) -> PipelineWorker {
    PipelineWorker { worker: worker.to_owned(), ..PipelineWorker::default() }
}

fn of_inbox(inbox: &InboxStatus) -> PipelineWorker {
    let failing = inbox.failing.as_ref();
    PipelineWorker {
        events: inbox.events,
        oldest_ms: signed(inbox.oldest_ms),
        is_full: inbox.is_full,
        failing_ms: failing.map_or(0, |event| signed(event.ms)),
        outage: inbox.outage.clone(),
        error: failing.map(|event| &event.error).or(inbox.error.as_ref()).cloned(),
        ..of(&inbox.worker)
    }
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}
