//! The statistics of workers. As in [`stats`](crate::stats), fields are only added, and each may be missing.

use serde::{Deserialize, Serialize};

use crate::stats::{NodeStats, rounded};

/// The calls to a worker, of one node or of all. Counters restart with a node, and when the worker is
/// replaced.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkerCalls {
    pub name: String,
    /// Calls with a valid response.
    pub successes: u64,
    /// Calls that have failed, possibly because of their events. An invalid response is one.
    pub failures: u64,
    /// Calls that have found the worker unavailable.
    pub unavailable: u64,
    /// The rate of all three, and of the last two.
    pub calls_per_s: f64,
    pub errors_per_s: f64,
    /// Calls that are open now.
    pub open: u64,
    /// The latency of the last successes; none before the first. Of several nodes, the greatest.
    pub p50_us: Option<u64>,
    pub p99_us: Option<u64>,
    /// Set while the worker is unavailable. Of several nodes, the longest.
    pub outage: Option<WorkerProblem>,
    /// Set if the last call has failed.
    pub failing: Option<WorkerProblem>,
}

/// Why calls do not succeed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkerProblem {
    /// How long it has lasted.
    pub ms: i64,
    /// That of the last call. It quotes no record.
    pub reason: String,
}

/// What a pipeline has for one worker, in all its steps and tasks.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PipelineWorker {
    pub worker: String,
    /// Records that reach these steps.
    pub records_per_s: f64,
    /// Events that wait for their results, including the records that tasks have yet to read on the way.
    pub events: u64,
    /// The age of the oldest event in an inbox.
    pub oldest_ms: i64,
    /// Some task reads nothing until the worker has responded.
    pub is_full: bool,
    /// The longest time for which the oldest event of a task has had no result; 0 unless that is long.
    pub stalled_ms: i64,
    /// The longest time for which an event has been failing in calls of its own.
    pub failing_ms: i64,
    /// Why the worker cannot be called, while events wait for that.
    pub outage: Option<String>,
    /// Why that event has failed, or else the last call. It may quote a record.
    pub error: Option<String>,
}

impl WorkerCalls {
    pub(crate) fn add(&mut self, part: &Self) {
        self.successes += part.successes;
        self.failures += part.failures;
        self.unavailable += part.unavailable;
        self.calls_per_s = rounded(self.calls_per_s + part.calls_per_s);
        self.errors_per_s = rounded(self.errors_per_s + part.errors_per_s);
        self.open += part.open;
        self.p50_us = self.p50_us.max(part.p50_us);
        self.p99_us = self.p99_us.max(part.p99_us);
        self.outage = self.outage.take().max(part.outage.clone());
        self.failing = self.failing.take().max(part.failing.clone());
    }

    /// The sums of all nodes, by name.
    pub fn of_all(nodes: &[NodeStats]) -> Vec<Self> {
        let mut all: Vec<Self> = Vec::new();
        for part in nodes.iter().flat_map(|node| &node.workers) {
            match all.binary_search_by(|it| it.name.cmp(&part.name)) {
                Ok(at) => all[at].add(part),
                Err(at) => all.insert(at, part.clone()),
            }
        }
        all
    }
}

impl PipelineWorker {
    /// Adds the part of another step, task or node to a list that is sorted by worker.
    pub fn add_to(self, all: &mut Vec<Self>) {
        let whole = match all.binary_search_by(|it| it.worker.cmp(&self.worker)) {
            Ok(at) => &mut all[at],
            Err(at) => return all.insert(at, self),
        };
        whole.records_per_s = rounded(whole.records_per_s + self.records_per_s);
        whole.events += self.events;
        whole.oldest_ms = whole.oldest_ms.max(self.oldest_ms);
        whole.is_full |= self.is_full;
        whole.stalled_ms = whole.stalled_ms.max(self.stalled_ms);
        whole.outage = whole.outage.take().or(self.outage);
        if whole.error.is_none() || self.failing_ms > whole.failing_ms {
            whole.failing_ms = self.failing_ms;
            whole.error = self.error;
        }
    }
}
