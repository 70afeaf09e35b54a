//! Pipelines that wait for a worker: it is unavailable, fails, or is slow.

use super::{About, Commands, Finding, LATE_MS, Level, OUTAGE_MS, Rule, step};
use crate::stats::{PipelineState, PipelineStats};
use crate::text::{duration, name, plural, printable};
use crate::workers::PipelineWorker;

/// At most one finding for each worker of a pipeline on all nodes.
pub(super) fn pipeline(pipeline: &PipelineStats, commands: &Commands) -> Vec<Finding> {
    // The events of a paused pipeline grow old, but the worker is not to blame.
    let workers = pipeline.workers.iter().filter(|_| pipeline.state != PipelineState::Paused);
    workers.filter_map(|backlog| finding(pipeline, backlog, commands)).collect()
}

fn finding(
    pipeline: &PipelineStats,
    backlog: &PipelineWorker,
    commands: &Commands,
) -> Option<Finding> {
    let (shown, worker) = (name(&pipeline.name), name(&backlog.worker));
    let waiting = format!(
        "The backlog is {}, the oldest from {} ago.",
        plural(backlog.events, "event"),
        duration(backlog.oldest_ms)
    );
    let quoted = |reason: &str| printable(reason.trim_end_matches('.'));
    let describe = |text| step(text, commands.about("worker describe", &backlog.worker));
    let is_stalled = backlog.stalled_ms > 0;
    let is_failing = is_stalled || backlog.failing_ms > LATE_MS && pipeline.stopped.is_none();
    let is_behind = backlog.is_full && backlog.oldest_ms > LATE_MS && pipeline.stopped.is_none();
    let (rule, title, cause, steps) = match (&backlog.outage, &backlog.error) {
        (Some(outage), _) if is_stalled => (
            Rule::WorkerUnavailable,
            format!("Pipeline {shown} cannot call worker {worker}"),
            format!("The last attempt: {}. {waiting}", quoted(outage)),
            vec![describe(
                "No record fails, and the pipeline continues automatically when the worker \
                 responds. To see the worker's URL and its state on each node:",
            )],
        ),
        (_, Some(error)) if is_failing => (
            Rule::WorkerFailing,
            format!("Worker {worker} fails the calls of pipeline {shown}"),
            format!("The last failure: {}. {waiting}", quoted(error)),
            vec![
                step(
                    "Fix the worker: the calls are repeated. To see which events fail:",
                    commands.about("pipeline describe", &pipeline.name),
                ),
                describe("To see the worker's URL and its state on each node:"),
            ],
        ),
        _ if is_stalled || is_behind => (
            Rule::WorkerSlow,
            format!("Worker {worker} is too slow for pipeline {shown}"),
            if is_stalled {
                format!(
                    "An event has had no response for {}. {waiting}",
                    duration(backlog.stalled_ms)
                )
            } else {
                format!("The pipeline reads only as fast as the worker responds. {waiting}")
            },
            vec![describe(
                "Make the worker faster, or run more instances and raise its concurrency. To see \
                 its latency and its open calls:",
            )],
        ),
        _ => return None,
    };
    let lasted_ms = backlog.stalled_ms.max(if is_failing { backlog.failing_ms } else { 0 });
    let level = if lasted_ms >= OUTAGE_MS { Level::Warning } else { Level::Info };
    let about = About::Pipeline(pipeline.name.clone());
    Some(Finding { level, rule, title, cause, steps, about })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::findings;
    use crate::stats::{NodeStats, PipelineWait, WaitKind};

    fn found(state: PipelineState, backlog: &PipelineWorker) -> Vec<Finding> {
        let wait = PipelineWait { kind: WaitKind::Worker, ms: 20_000, ..PipelineWait::default() };
        let pipeline = PipelineStats {
            name: "shop".to_owned(),
            state,
            waits: Vec::from_iter((backlog.stalled_ms > 0).then_some(wait)),
            workers: vec![backlog.clone()],
            ..PipelineStats::default()
        };
        let node =
            |node| NodeStats { node, pipelines: vec![pipeline.clone()], ..Default::default() };
        let commands = Commands { bootstrap: "b:1".to_owned(), admin: "a:1".to_owned() };
        let mut found = findings(&[node(1), node(2)], &[], &commands);
        found.retain(|finding| matches!(finding.about, About::Pipeline(_)));
        found
    }

    fn backlog() -> PipelineWorker {
        let worker = "score".to_owned();
        PipelineWorker { worker, events: 3, oldest_ms: 20_000, ..PipelineWorker::default() }
    }

    #[test]
    fn each_lasting_problem_is_one_finding_and_a_short_one_is_none() {
        let text = || Some("status 500".to_owned());
        let stalled = || PipelineWorker { stalled_ms: 20_000, ..backlog() };
        for (backlog, expected) in [
            (backlog(), None),
            (PipelineWorker { outage: text(), error: text(), ..backlog() }, None),
            (PipelineWorker { error: text(), failing_ms: 2_000, ..backlog() }, None),
            (PipelineWorker { is_full: true, oldest_ms: 500, ..backlog() }, None),
            (
                PipelineWorker { outage: text(), error: text(), ..stalled() },
                Some(Rule::WorkerUnavailable),
            ),
            (PipelineWorker { error: text(), ..stalled() }, Some(Rule::WorkerFailing)),
            (
                PipelineWorker { error: text(), failing_ms: 20_000, ..backlog() },
                Some(Rule::WorkerFailing),
            ),
            (stalled(), Some(Rule::WorkerSlow)),
            (PipelineWorker { is_full: true, ..backlog() }, Some(Rule::WorkerSlow)),
        ] {
            let rules: Vec<_> =
                found(PipelineState::Running, &backlog).iter().map(|it| it.rule).collect();
            assert_eq!(rules, expected.as_slice(), "{backlog:?}");
            assert_eq!(found(PipelineState::Paused, &backlog), [], "{backlog:?}");
        }
    }

    #[test]
    fn outage_as_short_as_a_deployment_is_a_remark() {
        for (stalled_ms, level) in [(OUTAGE_MS - 1, Level::Info), (OUTAGE_MS, Level::Warning)] {
            let backlog = PipelineWorker { stalled_ms, ..backlog() };
            assert_eq!(found(PipelineState::Waiting, &backlog)[0].level, level);
        }
    }

    #[test]
    fn outage_names_the_worker_and_its_last_response() {
        let outage = Some("status 503".to_owned());
        let backlog = PipelineWorker { outage, stalled_ms: 20_000, ..backlog() };
        let Finding { title, cause, steps, .. } = found(PipelineState::Waiting, &backlog).remove(0);
        assert_eq!(title, "Pipeline `shop` cannot call worker `score`");
        assert_eq!(
            cause,
            "The last attempt: status 503. The backlog is 6 events, the oldest from 20 s ago."
        );
        assert_eq!(steps[0].command, "vltava worker describe --admin a:1 score");
    }
}
