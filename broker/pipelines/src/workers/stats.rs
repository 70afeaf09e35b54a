//! What a node measures about its calls to a worker.

use std::collections::VecDeque;
use std::time::Duration;

/// The number of calls over which the percentiles of the latency are taken.
const RECENT_CALLS: usize = 256;

/// One node's calls to one worker. The counters restart with the node, and when the worker is replaced.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WorkerStats {
    pub name: String,
    /// Calls whose responses had a status of 2xx.
    pub successes: u64,
    /// Those among them whose responses a pipeline has found to break the contract.
    pub invalid_responses: u64,
    /// Calls that have failed, possibly because of their events.
    pub failures: u64,
    /// Calls and probes that have found the worker unavailable.
    pub unavailable: u64,
    /// Calls that are open now.
    pub in_flight: usize,
    /// Tasks that wait for their turn to call.
    pub waiting_tasks: usize,
    /// The median latency of the last 256 successes; `None` before the first.
    pub latency_p50_us: Option<u64>,
    /// Their 99th percentile.
    pub latency_p99_us: Option<u64>,
    /// Set while the worker is unavailable. It is known only while something calls it.
    pub outage: Option<Problem>,
    /// Set if the last call has failed, with the time since the first such call in a row.
    pub failing: Option<Problem>,
}

/// Why calls do not succeed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// How long it has lasted.
    pub duration_ms: u64,
    /// That of the last call, in printable ASCII. Without the response's body, which may quote records.
    pub reason: String,
}

impl Problem {
    pub(super) fn new(duration: Duration, reason: &str) -> Self {
        Self { duration_ms: duration.as_millis() as u64, reason: reason.to_owned() }
    }
}

/// The latencies of the last calls, in microseconds.
#[derive(Debug, Default)]
pub(super) struct RecentLatencies(VecDeque<u64>);

impl RecentLatencies {
    pub(super) fn push(&mut self, latency: Duration) {
        if self.0.len() == RECENT_CALLS {
            self.0.pop_front();
        }
        self.0.push_back(latency.as_micros() as u64);
    }

    pub(super) fn percentile(&self, percent: usize) -> Option<u64> {
        let mut sorted = Vec::from(self.0.clone());
        sorted.sort_unstable();
        sorted.get((sorted.len() * percent).div_ceil(100).checked_sub(1)?).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_cover_only_the_last_calls() {
        let mut recent = RecentLatencies::default();
        assert_eq!(recent.percentile(50), None);
        (1..=1256).for_each(|us| recent.push(Duration::from_micros(us)));
        assert_eq!((recent.percentile(50), recent.percentile(99)), (Some(1128), Some(1254)));
    }
}
