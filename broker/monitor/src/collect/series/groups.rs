//! Measures the groups that this node coordinates: their lags, and how fast their offsets advance.

use std::collections::HashMap;

use vltava_access::Node;
use vltava_protocol::format::stable_hash;

use super::point::{Key, Kind, Metric, Values};
use super::reading::GroupReading;
use crate::collect::groups;
use crate::collect::progress::{self, GroupProgress, PartitionProgress};
use crate::collect::time_lags::TimeLags;

/// Requests within this time get the same reading. Most consumers commit every five seconds, so rates over a
/// shorter time would be noise.
const CACHE_MS: i64 = 5_000;

/// The last reading of the groups, and what is needed for the rates in the next one.
#[derive(Default)]
pub(super) struct GroupMeter {
    at_ms: Option<i64>,
    reading: GroupReading,
    positions: HashMap<Key, Position>,
    time_lags: TimeLags,
}

/// The sums of the offsets of a group.
#[derive(Clone, Copy, Debug)]
struct Position {
    /// A hash of its partitions. Sums over different ones cannot be compared.
    partitions: u64,
    end: i64,
    lag: i64,
    /// Whether it needs members to read, and has none.
    is_empty: bool,
}

impl GroupMeter {
    /// Reads files, and waits for other nodes.
    pub(super) fn read(&mut self, node: &Node, now_ms: i64) -> GroupReading {
        if self.at_ms.is_none_or(|at_ms| now_ms - at_ms >= CACHE_MS) {
            self.measure(node, now_ms);
        }
        self.reading.clone()
    }

    fn measure(&mut self, node: &Node, now_ms: i64) {
        let mut shards = groups::shards(node);
        let mut groups = progress::groups(node, |_| true);
        let still_led = groups::shards(node);
        shards.retain(|shard| still_led.contains(shard));
        progress::measure(node, groups.iter_mut().flat_map(|it| &mut it.partitions), false);
        // Before the times are measured, which takes a while and reads the ends of the logs again.
        let position = |it: &GroupProgress| Some((Key::group(&it.id), Position::of(it)?));
        let positions = groups.iter().filter_map(position).collect();
        let before = std::mem::replace(&mut self.positions, positions);
        let lags = greatest_lags(node, &groups);
        self.time_lags.update(node, &mut groups, now_ms);
        let ms = self.at_ms.replace(now_ms).map_or(0, |at_ms| now_ms - at_ms);
        let row = |group: &GroupProgress| {
            let key = Key::group(&group.id);
            Some((key, self.positions.get(&key)?.values(before.get(&key), ms, group.lag_ms())))
        };
        let mut rows: Vec<_> = groups.iter().filter_map(row).collect();
        rows.sort_unstable_by(|a, b| b.1.weight().total_cmp(&a.1.weight()).then(a.0.cmp(&b.0)));
        // One more than are kept, so that the recorder notices that some are missing.
        rows.truncate(Kind::Group.rows_max() + 1);
        self.reading = GroupReading { shards, groups: rows, lags };
    }
}

impl Position {
    /// None if the group has no offsets, or the end of one of its partitions is unknown.
    fn of(group: &GroupProgress) -> Option<Self> {
        let (mut partitions, mut end) = (0_u64, 0_i64);
        for partition in &group.partitions {
            partitions = stable_hash(&[
                &partitions.to_be_bytes(),
                partition.tp.topic.as_bytes(),
                &partition.tp.partition.0.to_be_bytes(),
                partition.committed.topic_id.0.as_bytes(),
            ]);
            end = end.saturating_add(partition.lag?.end_offset.0);
        }
        let is_empty = group.members == 0 && !group.is_unmanaged;
        let position = Self { partitions, end, lag: group.lag_records(), is_empty };
        (!group.partitions.is_empty()).then_some(position)
    }

    /// `before` is the position of `ms` ago.
    fn values(&self, before: Option<&Self>, ms: i64, lag_ms: Option<i64>) -> Values {
        let mut values = Values::UNKNOWN;
        values.set(Metric::LagRecords, Some(self.lag as f64));
        values
            .set(Metric::LagMs, if self.lag == 0 { Some(0.0) } else { lag_ms.map(|it| it as f64) });
        if let Some(before) = before.filter(|it| it.partitions == self.partitions) {
            // Offsets that were reset to an earlier position have no rate.
            let per_s = |records: i64| (records >= 0).then(|| records as f64 * 1e3 / ms as f64);
            let written = self.end - before.end;
            values.set(Metric::RecordsInPerS, per_s(written));
            let committed = written - (self.lag - before.lag);
            // Nor do those that have moved without members: that may be a reset to a later position.
            let may_be_reset = committed > 0 && self.is_empty && before.is_empty;
            values.set(Metric::RecordsCommittedPerS, per_s(committed).filter(|_| !may_be_reset));
        }
        values
    }
}

/// See [`GroupReading::lags`].
fn greatest_lags(node: &Node, groups: &[GroupProgress]) -> Vec<(Key, Option<i64>)> {
    let sum = |partitions: &[PartitionProgress]| -> Option<i64> {
        partitions.iter().map(|it| Some((it.lag?.records - it.done_ahead).max(0))).sum()
    };
    let greater = |a: Option<i64>, b: Option<i64>| Some(a?.max(b?));
    let mut topics = HashMap::new();
    let mut cluster = Some(0);
    for group in groups {
        cluster = greater(cluster, sum(&group.partitions));
        for partitions in group.partitions.chunk_by(|a, b| a.tp.topic == b.tp.topic) {
            let greatest = topics.entry(&partitions[0].tp.topic).or_insert(Some(0));
            *greatest = greater(*greatest, sum(partitions));
        }
    }
    let image = node.metadata.image();
    let topics = topics.into_iter().filter(|(_, lag)| *lag != Some(0));
    let topics = topics.filter_map(|(name, lag)| Some((Key::topic(image.topic(name)?.id), lag)));
    topics.chain([(Key::cluster(), cluster)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_known_only_between_comparable_positions() {
        let position = |partitions, end, lag| Position { partitions, end, lag, is_empty: false };
        for (case, before, rates) in [
            ("catches up", Some(position(1, 900, 300)), (Some(10.0), Some(20.0))),
            ("stands still", Some(position(1, 900, 100)), (Some(10.0), Some(0.0))),
            ("was reset", Some(position(1, 900, 0)), (Some(10.0), None)),
            ("has a new partition", Some(position(2, 0, 0)), (None, None)),
            ("has a new coordinator", None, (None, None)),
        ] {
            let values = position(1, 1_000, 200).values(before.as_ref(), 10_000, None);
            let get = |metric| values.get(metric);
            assert_eq!(
                (get(Metric::RecordsInPerS), get(Metric::RecordsCommittedPerS)),
                rates,
                "{case}"
            );
            assert_eq!(
                (get(Metric::LagRecords), get(Metric::LagMs)),
                (Some(200.0), None),
                "{case}"
            );
        }
    }

    #[test]
    fn offsets_that_advance_without_members_have_no_rate() {
        let empty = |lag| Position { partitions: 1, end: 1_000, lag, is_empty: true };
        for (lag, rate) in [(0, None), (500, Some(0.0))] {
            let values = empty(lag).values(Some(&empty(500)), 10_000, None);
            assert_eq!(values.get(Metric::RecordsCommittedPerS), rate, "{lag}");
        }
    }
}
