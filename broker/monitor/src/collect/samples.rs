//! Counters of this node at a few earlier times, because a rate needs two.
//!
//! A few samples are kept, `BASELINE_MS` apart. If samples are taken every few seconds, rates are means over
//! half a minute to a minute.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use vltava_base::telemetry::metrics::clients::ClientCounts;
use vltava_coordinator::group::ids::GroupId;
use vltava_findings::stats::rounded;
use vltava_node::partition::PartitionReader;
use vltava_pipelines::workers::WorkerStats;
use vltava_protocol::ids::TopicName;
use vltava_streams::{NodeStatus, PipelineStatus};

use super::progress::GroupProgress;

/// Rates are means over at least this time, if there was a sample so early.
const BASELINE_MS: i64 = 30_000;
/// After a pause this long, earlier samples are discarded.
const EXPIRY_MS: i64 = 120_000;

/// The counters at one time.
#[derive(Default)]
pub(super) struct Sample {
    /// By the steady clock.
    pub(super) at_ms: i64,
    pub(super) total: TrafficCounts,
    pub(super) topics: HashMap<TopicName, TrafficCounts>,
    pub(super) groups: HashMap<GroupId, GroupCounts>,
    pub(super) pipelines: HashMap<String, PipelineCounts>,
    pub(super) clients: HashMap<String, ClientCounts>,
    pub(super) workers: Vec<WorkerStats>,
}

/// What went through partitions since the node started.
#[derive(Clone, Copy, Default)]
pub(super) struct TrafficCounts {
    pub(super) records_in: u64,
    pub(super) bytes_in: u64,
    pub(super) bytes_out: u64,
}

/// Sums over the partitions of a group whose ends are known.
#[derive(Clone, Copy, Default)]
pub(super) struct GroupCounts {
    pub(super) partitions: u64,
    pub(super) committed: u64,
    pub(super) end: u64,
}

/// What went through a pipeline.
pub(super) struct PipelineCounts {
    /// The counters of each node of the topology.
    pub(super) nodes: Vec<NodeStatus>,
    pub(super) busy_ms: u64,
}

/// The newest sample and an earlier one, to compute rates between them.
pub(super) struct Window {
    pub(super) now: Arc<Sample>,
    pub(super) before: Arc<Sample>,
}

/// The samples that are kept.
#[derive(Default)]
pub(super) struct Samples {
    /// The newest last.
    kept: VecDeque<Arc<Sample>>,
}

impl TrafficCounts {
    pub(super) fn of(partition: &PartitionReader) -> Self {
        let traffic = partition.traffic();
        Self {
            records_in: traffic.records_in.load(Ordering::Relaxed),
            bytes_in: traffic.bytes_in.load(Ordering::Relaxed),
            bytes_out: traffic.bytes_out.load(Ordering::Relaxed),
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.records_in += other.records_in;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
    }
}

impl GroupCounts {
    pub(super) fn of(group: &GroupProgress) -> Self {
        let mut counts = Self::default();
        for partition in &group.partitions {
            let Some(lag) = partition.lag else { continue };
            counts.partitions += 1;
            // A client can commit any number. The lag is that of the nearest offset in the log.
            counts.committed +=
                (lag.end_offset.0 - lag.records + partition.done_ahead).unsigned_abs();
            counts.end += lag.end_offset.0.unsigned_abs();
        }
        counts
    }
}

impl PipelineCounts {
    pub(super) fn of(status: &PipelineStatus) -> Self {
        Self { nodes: status.nodes.clone(), busy_ms: (status.busy_seconds * 1e3) as u64 }
    }
}

impl Window {
    pub(super) fn ms(&self) -> i64 {
        self.now.at_ms - self.before.at_ms
    }

    /// The rate of a counter that has grown by `delta`; 0 if no time has passed.
    pub(super) fn per_s(&self, delta: u64) -> f64 {
        let ms = self.ms();
        if ms <= 0 { 0.0 } else { rounded(delta as f64 * 1e3 / ms as f64) }
    }

    /// The rate of a counter of a pipeline. If that was started within the window, it has counted from 0.
    pub(super) fn of_pipeline(&self, name: &str, of: &dyn Fn(&PipelineCounts) -> u64) -> f64 {
        let count = |sample: &Sample| sample.pipelines.get(name).map_or(0, of);
        let now = count(&self.now);
        self.per_s(now.checked_sub(count(&self.before)).unwrap_or(now))
    }

    /// Records per second that were written to a topic.
    pub(super) fn records_in(&self, topic: &str) -> f64 {
        let count = |sample: &Sample| sample.topics.get(topic).map_or(0, |it| it.records_in);
        self.per_s(count(&self.now).saturating_sub(count(&self.before)))
    }
}

impl Samples {
    /// When the newest sample was taken.
    pub(super) fn last_at_ms(&self) -> Option<i64> {
        self.kept.back().map(|last| last.at_ms)
    }

    pub(super) fn push(&mut self, sample: Sample) {
        let now = sample.at_ms;
        if self.last_at_ms().is_some_and(|last| now - last > EXPIRY_MS) {
            *self = Self::default();
        }
        // The last one stays only if it is far enough from the one before it.
        if let [.., before, last] = &*self.kept.make_contiguous()
            && last.at_ms - before.at_ms < BASELINE_MS
        {
            self.kept.pop_back();
        }
        self.kept.push_back(Arc::new(sample));
        while self.kept.get(1).is_some_and(|second| now - second.at_ms >= BASELINE_MS) {
            self.kept.pop_front();
        }
    }

    /// The newest sample, and the oldest.
    pub(super) fn window(&self) -> Window {
        let now = self.kept.back().cloned().unwrap_or_default();
        Window { before: self.kept.front().unwrap_or(&now).clone(), now }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(times: impl IntoIterator<Item = i64>) -> Samples {
        let mut samples = Samples::default();
        for at_ms in times {
            samples.push(Sample { at_ms, ..Sample::default() });
        }
        samples
    }

    #[test]
    fn window_spans_half_a_minute_to_a_minute_with_few_samples() {
        for end in 30..300 {
            let samples = samples((0..=end).map(|at| at * 2_000));
            let ms = samples.window().ms();
            assert!((30_000..62_000).contains(&ms), "{ms}");
            assert!(samples.kept.len() <= 4);
        }
        assert_eq!(samples([5_000]).window().ms(), 0);
        assert_eq!(samples([5_000, 7_000]).window().ms(), 2_000);
    }

    #[test]
    fn pipeline_that_starts_within_the_window_counts_from_zero() {
        let sample = |at_ms, count: Option<u64>| {
            let counts =
                |busy_ms| ("shop".to_owned(), PipelineCounts { nodes: Vec::new(), busy_ms });
            Arc::new(Sample {
                at_ms,
                pipelines: count.map(counts).into_iter().collect(),
                ..Sample::default()
            })
        };
        let rates = [None, Some(10), Some(99)].map(|before| {
            let window = Window { before: sample(0, before), now: sample(10_000, Some(30)) };
            window.of_pipeline("shop", &|it| it.busy_ms).to_string()
        });
        assert_eq!(rates, ["3", "2", "3"]);
    }

    #[test]
    fn samples_expire_after_a_long_pause() {
        assert_eq!(samples([0, 2_000, 40_000, 500_000]).window().ms(), 0);
    }
}
