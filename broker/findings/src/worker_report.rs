//! The report on a worker, for `vltava worker describe`. As in [`stats`](crate::stats), fields are only
//! added, and each may be missing.

use serde::{Deserialize, Serialize};
use vltava_metadata::workers::Worker;

use crate::overview::all_pipelines;
use crate::stats::NodeStats;
use crate::workers::{PipelineWorker, WorkerCalls};

/// A worker with its calls and its pipelines: the response of `/workers/<name>`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkerReport {
    pub name: String,
    pub url: String,
    /// The owners whose SQL pipelines may call it.
    pub users: Vec<String>,
    /// The most open calls of one node.
    pub concurrency: u16,
    pub timeout_ms: u32,
    /// The calls of all nodes that have responded.
    pub calls: WorkerCalls,
    /// Those of each node, by id.
    pub nodes: Vec<NodeCalls>,
    /// The pipelines that name it, as far as the caller may see them.
    pub pipelines: Vec<WorkerUse>,
    /// The ids of the nodes that did not respond.
    pub unanswered: Vec<i32>,
}

/// The calls of one node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeCalls {
    pub node: i32,
    pub calls: WorkerCalls,
}

/// A pipeline that names a worker.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkerUse {
    pub pipeline: String,
    pub backlog: PipelineWorker,
    /// Some task has not reported, so the backlog is a lower bound.
    pub is_backlog_unknown: bool,
}

impl WorkerReport {
    /// The reports on these workers, from the statistics of the nodes that have responded.
    pub fn of_all(
        workers: &mut dyn Iterator<Item = (&String, &Worker)>,
        nodes: &[NodeStats],
        unanswered: &[i32],
    ) -> Vec<Self> {
        let pipelines = all_pipelines(nodes);
        let report = |(name, worker): (&String, &Worker)| {
            let none = WorkerCalls { name: name.clone(), ..WorkerCalls::default() };
            let of_node = |node: &NodeStats| {
                let calls = node.workers.iter().find(|it| it.name == *name);
                NodeCalls { node: node.node, calls: calls.unwrap_or(&none).clone() }
            };
            let mut nodes: Vec<_> = nodes.iter().map(of_node).collect();
            nodes.sort_unstable_by_key(|it| it.node);
            let mut calls = none;
            for node in &nodes {
                calls.add(&node.calls);
            }
            let pipelines = pipelines.iter().filter_map(|pipeline| {
                Some(WorkerUse {
                    backlog: pipeline.workers.iter().find(|it| it.worker == *name)?.clone(),
                    pipeline: pipeline.name.clone(),
                    is_backlog_unknown: pipeline.is_lag_unknown,
                })
            });
            Self {
                name: name.clone(),
                url: worker.url.clone(),
                users: worker.users.iter().cloned().collect(),
                concurrency: worker.concurrency,
                timeout_ms: worker.timeout_ms,
                calls,
                nodes,
                pipelines: pipelines.collect(),
                unanswered: unanswered.to_vec(),
            }
        };
        workers.map(report).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::PipelineStats;

    fn node(node: i32, p50_us: Option<u64>, failing_ms: i64, error: Option<&str>) -> NodeStats {
        let name = || "score".to_owned();
        let calls = WorkerCalls { name: name(), successes: 2, p50_us, ..WorkerCalls::default() };
        let error = error.map(str::to_owned);
        let backlog =
            PipelineWorker { worker: name(), events: 5, failing_ms, error, ..Default::default() };
        let pipelines = vec![PipelineStats { workers: vec![backlog], ..PipelineStats::default() }];
        NodeStats { node, workers: vec![calls], pipelines, ..NodeStats::default() }
    }

    #[test]
    fn report_sums_all_nodes_and_has_the_error_of_the_oldest_failing_event() {
        let mut nodes = [
            node(1, Some(7), 0, Some("a call")),
            node(2, None, 900, Some("an event")),
            node(3, Some(9), 0, None),
        ];
        let names = ["other".to_owned(), "score".to_owned()];
        let worker = Worker::at("http://a");
        for _ in 0..nodes.len() {
            let reports =
                WorkerReport::of_all(&mut names.iter().map(|it| (it, &worker)), &nodes, &[]);
            let [other, score] = &reports[..] else { panic!("{reports:?}") };
            assert_eq!((other.calls.p50_us, other.pipelines.len()), (None, 0));
            assert_eq!((score.calls.successes, score.calls.p50_us), (6, Some(9)));
            assert_eq!(WorkerCalls::of_all(&nodes), std::slice::from_ref(&score.calls));
            assert_eq!(score.nodes.iter().map(|it| it.node).collect::<Vec<_>>(), [1, 2, 3]);
            let backlog = &score.pipelines[0].backlog;
            assert_eq!((backlog.events, backlog.error.as_deref()), (15, Some("an event")));
            nodes.rotate_left(1);
        }
    }
}
