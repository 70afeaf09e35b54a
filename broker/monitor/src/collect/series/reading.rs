//! What a node reports to a recorder, and the recent counts from which it computes its traffic.

use std::collections::{HashMap, VecDeque};

use serde::{Deserialize, Serialize};
use vltava_base::telemetry::metrics::{BUCKETS, FIRST_BUCKET_US};

use super::point::{Key, Values};

/// How long a mark stays valid. A recorder that comes later has missed a step.
const MARK_MS_MAX: i64 = 15_000;

/// The response of a node to `Measure`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Reading {
    pub(super) node: i32,
    /// When the counters were read, by the steady clock of the node.
    pub(super) mark_ms: i64,
    /// None if the request had no mark that the node knows, as after its restart.
    pub(super) traffic: Option<Traffic>,
    pub(super) groups: GroupReading,
    pub(super) pipelines: Vec<(Key, Vec<TaskLag>)>,
}

/// What has happened on a node between two marks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Traffic {
    pub(super) ms: i64,
    /// Of each active topic and pipeline, and of the cluster.
    pub(super) counts: Vec<(Key, Counts)>,
}

/// Records in, bytes in and bytes out, and a histogram of latencies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Counts(pub(super) [u64; 3], pub(super) [u64; BUCKETS]);

/// The groups that a node coordinates.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct GroupReading {
    /// The partitions of `__consumer_offsets` whose groups are all included.
    pub(super) shards: Vec<i32>,
    pub(super) groups: Vec<(Key, Values)>,
    /// The greatest lag of a group in each topic and in the cluster, unless it is 0; none if it is unknown.
    pub(super) lags: Vec<(Key, Option<i64>)>,
}

/// A task of a pipeline: a hash of its input, and its lag in records and milliseconds if it runs on this
/// node and knows them.
pub(super) type TaskLag = (u64, Option<(i64, i64)>);

/// The counts of the last seconds, in one slice for each time that the counters were read.
#[derive(Default)]
pub(super) struct Slices {
    /// Each has its start. It ends where the next one starts.
    slices: VecDeque<(i64, HashMap<Key, Counts>)>,
    end_ms: Option<i64>,
}

impl Counts {
    pub(super) fn add(&mut self, other: &Self) {
        for (sum, part) in self.0.iter_mut().chain(&mut self.1).zip(other.all()) {
            *sum = sum.saturating_add(part);
        }
    }

    /// The increase of counters. If one has decreased, they were started again from zero.
    pub(super) fn since(mut self, before: &Self) -> Self {
        if self.all().zip(before.all()).all(|(now, before)| now >= before) {
            for (now, before) in self.0.iter_mut().chain(&mut self.1).zip(before.all()) {
                *now -= before;
            }
        }
        self
    }

    fn all(&self) -> impl Iterator<Item = u64> {
        self.0.iter().chain(&self.1).copied()
    }

    /// A quantile of the latencies in microseconds, interpolated within its bucket; none without any.
    pub(super) fn quantile_us(&self, share: f64) -> Option<f64> {
        let mut rank = share * self.1.iter().map(|count| *count as f64).sum::<f64>();
        for (at, count) in self.1.iter().enumerate().filter(|(_, count)| **count > 0) {
            let count = *count as f64;
            if rank <= count {
                let upper = (FIRST_BUCKET_US << at) as f64;
                let lower = if at == 0 { 0.0 } else { upper / 2.0 };
                // The last bucket has no upper bound.
                let width = if at == BUCKETS - 1 { 0.0 } else { upper - lower };
                return Some(lower + width * rank / count);
            }
            rank -= count;
        }
        None
    }
}

impl Slices {
    /// The end of the newest slice.
    pub(super) fn end_ms(&self) -> Option<i64> {
        self.end_ms
    }

    /// Adds the counts since the last call. The first call only sets the start.
    pub(super) fn push(&mut self, now_ms: i64, counts: HashMap<Key, Counts>) {
        self.slices.extend(self.end_ms.replace(now_ms).map(|start_ms| (start_ms, counts)));
        self.slices.retain(|(start_ms, _)| now_ms - start_ms <= MARK_MS_MAX);
    }

    /// The traffic since an earlier [`end_ms`](Self::end_ms).
    pub(super) fn since(&self, mark_ms: i64) -> Option<Traffic> {
        let first = self.slices.iter().position(|(start_ms, _)| *start_ms == mark_ms)?;
        let mut sums: HashMap<Key, Counts> = HashMap::new();
        for (key, counts) in self.slices.range(first..).flat_map(|(_, counts)| counts) {
            sums.entry(*key).or_default().add(counts);
        }
        Some(Traffic { ms: self.end_ms? - mark_ms, counts: sums.into_iter().collect() })
    }
}

#[cfg(test)]
mod tests {
    use vltava_base::telemetry::metrics::bucket_of;

    use super::*;

    #[test]
    fn quantile_is_within_a_factor_of_two() {
        assert_eq!(Counts::default().quantile_us(0.5), None);
        for (fast_us, slow_us) in [(100, 5_000), (1_024, 1_025), (3_000, 30_000_000)] {
            let mut counts = Counts::default();
            counts.1[bucket_of(fast_us)] += 98;
            counts.1[bucket_of(slow_us)] += 2;
            for (share, exact_us) in [(0.5, fast_us), (0.99, slow_us)] {
                let ratio = counts.quantile_us(share).unwrap() / exact_us as f64;
                assert!((0.5..=2.0).contains(&ratio), "{share} of {exact_us}: {ratio}");
            }
        }
    }

    #[test]
    fn counters_that_start_again_count_from_zero() {
        let counts = |records, bytes| Counts([records, bytes, 0], [0; BUCKETS]);
        assert_eq!(counts(7, 70).since(&counts(5, 50)), counts(2, 20));
        assert_eq!(counts(1, 70).since(&counts(5, 50)), counts(1, 70));
    }
}
