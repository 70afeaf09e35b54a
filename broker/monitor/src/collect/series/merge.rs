//! Combines the readings of all nodes into a point, and decides which values are known.
//!
//! - Traffic is known if each node has reported it. A node that was missing at both ends of the interval is
//!   not needed if the others then led all partitions of the topic, or ran all tasks of the pipeline.
//! - A group needs its coordinator. The lag in a topic or in the cluster needs all coordinators.
//! - The lag of a pipeline needs the node of each task.

use std::collections::{HashMap, HashSet};

use super::point::{Key, Kind, Metric, Point, Values};
use super::reading::{Counts, Reading, Traffic};

#[cfg(test)]
mod tests;

/// What a recorder knows at the end of an interval.
#[derive(Default)]
pub(super) struct Round {
    pub(super) readings: Vec<Reading>,
    /// The nodes that have not responded.
    pub(super) missing: Vec<i32>,
    /// If there are any: the topics with a partition that no other node leads, and then also the cluster.
    pub(super) unled: HashSet<Key>,
    /// The number of partitions of `__consumer_offsets`.
    pub(super) shards: usize,
}

/// What is needed from the previous round.
#[derive(Default)]
pub(super) struct Merger {
    marks: Vec<(i32, i64)>,
    missing: Vec<i32>,
    /// The series that a missing node may have had a part of.
    incomplete: HashSet<Key>,
}

/// The traffic of one series on some nodes.
#[derive(Default)]
struct Sum {
    per_s: [f64; 3],
    counts: Counts,
}

impl Merger {
    /// The marks for the next request.
    pub(super) fn marks(&self) -> Vec<(i32, i64)> {
        self.marks.clone()
    }

    /// The point of the interval since the previous round.
    pub(super) fn merge(&mut self, round: &Round) -> Point {
        let pipelines = pipeline_lags(&round.readings);
        let mut incomplete = round.unled.clone();
        if !round.missing.is_empty() {
            incomplete
                .extend(pipelines.iter().filter(|(_, lag)| lag.is_none()).map(|(key, _)| key));
        }
        let marks = round.readings.iter().map(|it| (it.node, it.mark_ms)).collect();
        let before =
            std::mem::replace(self, Self { marks, missing: round.missing.clone(), incomplete });
        let has_traffic = round.readings.iter().all(|it| it.traffic.is_some())
            && round.missing.iter().all(|node| before.missing.contains(node));
        let shards: HashSet<_> = round.readings.iter().flat_map(|it| &it.groups.shards).collect();
        let has_lags = shards.len() >= round.shards;

        let mut idle = if has_traffic { Sum::default().values() } else { Values::UNKNOWN };
        idle.set(Metric::LagRecords, has_lags.then_some(0.0));
        let sums = sums(&round.readings);
        let lags = greatest_lags(&round.readings);
        let incomplete = || self.incomplete.iter().chain(&before.incomplete);
        let keys = sums.keys().chain(lags.keys()).chain(pipelines.keys()).chain(incomplete());
        let keys: HashSet<Key> = keys.copied().chain([Key::cluster()]).collect();
        let row = |key: Key| {
            let is_known =
                has_traffic && !self.incomplete.contains(&key) && !before.incomplete.contains(&key);
            let mut values = match sums.get(&key) {
                _ if !is_known => Values::UNKNOWN,
                Some(sum) => sum.values(),
                None => Sum::default().values(),
            };
            if key.is(Kind::Pipeline) {
                let lag = pipelines.get(&key).copied().flatten();
                values.set(Metric::LagRecords, lag.map(|(records, _)| records as f64));
                values.set(Metric::LagMs, lag.map(|(_, ms)| ms as f64));
            } else {
                let lag = lags.get(&key).copied().unwrap_or(Some(0)).filter(|_| has_lags);
                values.set(Metric::LagRecords, lag.map(|records| records as f64));
            }
            (key, values)
        };
        let mut rows: HashMap<Key, Values> = keys.into_iter().map(row).collect();
        for reading in &round.readings {
            // While a group moves, two nodes may report it. One of them replaces the other.
            rows.extend(reading.groups.groups.iter().copied());
            rows.extend(reading.traffic.as_ref().map(|it| (Key::node(reading.node), of_node(it))));
        }
        Point::new(rows.into_iter().collect(), idle)
    }
}

impl Sum {
    fn add(&mut self, counts: &Counts, ms: i64) {
        for (per_s, count) in self.per_s.iter_mut().zip(counts.0) {
            *per_s += count as f64 * 1e3 / ms.max(1) as f64;
        }
        self.counts.add(counts);
    }

    fn values(&self) -> Values {
        let mut values = Values::UNKNOWN;
        let rates = [Metric::RecordsInPerS, Metric::BytesInPerS, Metric::BytesOutPerS];
        for (metric, per_s) in rates.into_iter().zip(self.per_s) {
            values.set(metric, Some(per_s));
        }
        values.set(Metric::P50Us, self.counts.quantile_us(0.5));
        values.set(Metric::P99Us, self.counts.quantile_us(0.99));
        values
    }
}

fn sums(readings: &[Reading]) -> HashMap<Key, Sum> {
    let mut sums: HashMap<Key, Sum> = HashMap::new();
    for traffic in readings.iter().filter_map(|it| it.traffic.as_ref()) {
        for (key, counts) in &traffic.counts {
            sums.entry(*key).or_default().add(counts, traffic.ms);
        }
    }
    sums
}

/// A node's part of the cluster's traffic.
fn of_node(traffic: &Traffic) -> Values {
    let mut sum = Sum::default();
    if let Some((_, counts)) = traffic.counts.iter().find(|(key, _)| key.is(Kind::Cluster)) {
        sum.add(counts, traffic.ms);
    }
    sum.values()
}

fn greatest_lags(readings: &[Reading]) -> HashMap<Key, Option<i64>> {
    let mut lags = HashMap::new();
    for (key, lag) in readings.iter().flat_map(|it| &it.groups.lags) {
        let greatest = lags.entry(*key).or_insert(Some(0));
        *greatest = greatest.zip(*lag).map(|(a, b)| i64::max(a, b));
    }
    lags
}

/// The lag of each pipeline in records and in milliseconds.
fn pipeline_lags(readings: &[Reading]) -> HashMap<Key, Option<(i64, i64)>> {
    let mut pipelines: HashMap<Key, HashMap<u64, Option<(i64, i64)>>> = HashMap::new();
    for (key, tasks) in readings.iter().flat_map(|it| &it.pipelines) {
        let known = pipelines.entry(*key).or_default();
        for (id, lag) in tasks {
            // While a task moves, two nodes may claim it. The one that is further has it now.
            let least = known.entry(*id).or_default();
            *least = least.iter().copied().chain(*lag).min();
        }
    }
    let whole = |(key, tasks): (Key, HashMap<u64, Option<(i64, i64)>>)| {
        let add = |a: Option<(i64, i64)>, b: Option<(i64, i64)>| {
            a.zip(b).map(|(a, b)| (a.0.saturating_add(b.0), a.1.max(b.1)))
        };
        (key, tasks.into_values().reduce(add).flatten())
    };
    pipelines.into_iter().map(whole).collect()
}
