//! Removes the data about workers that a caller is not authorized to see.
//!
//! | data | required permission |
//! | --- | --- |
//! | the name of a pipeline's worker, and its backlog | permission to see the pipeline's operators |
//! | its calls, and why it is unavailable, which may name its host | see [`Metadata::visible_worker`] |
//! | why a call has failed | the same, and permission to read the records that the reason may quote |

use vltava_access::Metadata;
use vltava_access::visible::{ERROR_HIDDEN, TOPIC_HIDDEN, replace, worker_denial};
use vltava_findings::stats::{NodeStats, WaitKind};

const WAIT_HIDDEN: &str = "it waits for a worker";

/// Replaces the errors of the pipelines whose records the caller may not read by the node's own reason for
/// the last failure, which quotes nothing.
pub(super) fn hide_errors(stats: &mut NodeStats, may_read: &dyn Fn(&str) -> bool) {
    for pipeline in &mut stats.pipelines {
        if pipeline.reads.iter().all(|topic| may_read(topic)) {
            continue;
        }
        for backlog in &mut pipeline.workers {
            let calls = stats.workers.iter().find(|it| it.name == backlog.worker);
            let failing = calls.and_then(|it| it.failing.as_ref());
            replace(&mut backlog.error, failing.map_or(ERROR_HIDDEN, |it| &it.reason));
        }
    }
}

/// Removes the workers that the caller may not see, and what may quote a decrypted value.
pub(super) fn hide_in_stats(stats: &mut NodeStats, metadata: &Metadata<'_>) {
    stats.workers.retain(|calls| metadata.visible_worker(&calls.name).is_some());
    for pipeline in &mut stats.pipelines {
        for backlog in &mut pipeline.workers {
            if metadata.missing_secret_of(&pipeline.name).is_some() {
                replace(&mut backlog.error, ERROR_HIDDEN);
            }
            if let Some(denial) = worker_denial(&backlog.worker, metadata) {
                replace(&mut backlog.outage, &denial);
                replace(&mut backlog.error, &denial);
            }
        }
        if metadata.hides_statement(&pipeline.name) {
            for backlog in &mut pipeline.workers {
                TOPIC_HIDDEN.clone_into(&mut backlog.worker);
                replace(&mut backlog.outage, WAIT_HIDDEN);
                replace(&mut backlog.error, ERROR_HIDDEN);
            }
            for wait in pipeline.waits.iter_mut().filter(|wait| wait.kind == WaitKind::Worker) {
                (wait.topic, wait.cause) = (TOPIC_HIDDEN.to_owned(), WAIT_HIDDEN.to_owned());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use vltava_findings::stats::PipelineStats;
    use vltava_findings::workers::{PipelineWorker, WorkerCalls, WorkerProblem};

    use super::super::tests::as_tenant;
    use super::*;

    fn stats() -> NodeStats {
        let backlog = PipelineWorker {
            worker: "score".to_owned(),
            outage: Some("cannot connect to 10.0.0.7".to_owned()),
            error: Some("status 500: card 4111".to_owned()),
            ..PipelineWorker::default()
        };
        let failing = Some(WorkerProblem { ms: 0, reason: "status 500".to_owned() });
        let (reads, workers) = (vec!["orders".to_owned()], vec![backlog]);
        NodeStats {
            workers: vec![WorkerCalls { name: "score".to_owned(), failing, ..Default::default() }],
            pipelines: vec![PipelineStats { reads, workers, ..PipelineStats::default() }],
            ..NodeStats::default()
        }
    }

    #[test]
    fn body_of_a_response_needs_permission_to_read_the_inputs() {
        for (may_read, expected) in [(true, "status 500: card 4111"), (false, "status 500")] {
            let mut stats = stats();
            super::super::hide_records(&mut stats, |_| may_read);
            assert_eq!(stats.pipelines[0].workers[0].error.as_deref(), Some(expected));
        }
    }

    #[test]
    fn visible_pipeline_does_not_reveal_its_worker_or_its_records() {
        let mut stats = stats();
        as_tenant(|metadata| super::super::hide_names(&mut stats, metadata));
        assert_eq!((stats.workers.len(), stats.pipelines[0].workers.len()), (0, 1));
        let shown = format!("{stats:?}");
        assert!(!["10.0.0.7", "4111"].iter().any(|it| shown.contains(it)), "{shown}");
    }
}
