//! Predicts when a disk will be full, and finds what takes its space. The growth and the final size of
//! each log follow from its segments and its retention, so no earlier measurement is needed.

use std::collections::HashMap;

use vltava_access::Node;
use vltava_findings::stats::{DiskStats, SpaceSaving};
use vltava_metadata::config::topic::TopicConfig;
use vltava_metadata::image::TopicKind;
use vltava_node::partition::PartitionReader;
use vltava_protocol::ids::TopicName;
use vltava_storage::read_view::ReadView;

use super::tiering;

/// Younger logs count as this old, because a load of a minute does not fill a disk.
const AGE_MS_MIN: i64 = 3_600_000;
/// The same after local retention has deleted segments, which keeps a log young under a lasting load.
const TIERED_AGE_MS_MIN: i64 = 10_000;
/// Later than this means never.
const FULL_MS_MAX: f64 = 1e11;
/// Steps of the binary search.
const HALVINGS: usize = 50;
/// Topics for which a shorter retention is considered, the largest ones.
const SAVINGS_MAX: usize = 3;
const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// Ages by which the size of a topic is broken down.
const RETENTIONS_MS: [i64; 11] = [
    30 * DAY_MS,
    14 * DAY_MS,
    7 * DAY_MS,
    3 * DAY_MS,
    DAY_MS,
    12 * HOUR_MS,
    6 * HOUR_MS,
    3 * HOUR_MS,
    HOUR_MS,
    HOUR_MS / 2,
    HOUR_MS / 6,
];

/// How the logs of a disk will use its space.
#[derive(Default)]
pub(super) struct Forecast {
    growth: Vec<Growth>,
    /// Local retention deletes these before the disk is full, whatever its limits are.
    uploaded_bytes: u64,
}

impl Forecast {
    pub(super) fn add(
        &mut self,
        node: &Node,
        partition: &PartitionReader,
        view: &ReadView,
        now_ms: i64,
    ) {
        let config = partition.config();
        if config.uploads_records() {
            self.uploaded_bytes += view.size_bytes().saturating_sub(tiering::backlog_bytes(view));
            if !tiering::is_behind(node, partition, view) {
                return;
            }
        }
        self.growth.extend(Growth::of(view, &config, now_ms));
    }
}

/// A log that still grows.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Growth {
    bytes_per_ms: f64,
    /// How much it grows before retention deletes segments.
    bytes_left: f64,
}

impl Growth {
    fn of(view: &ReadView, config: &TopicConfig, now_ms: i64) -> Option<Self> {
        let first = view.pieces().next()?.first_timestamp.0;
        let is_trimmed = view.local_start() > view.log_start_offset;
        let age_ms_min = if is_trimmed { TIERED_AGE_MS_MIN } else { AGE_MS_MIN };
        let age_ms = now_ms.saturating_sub(first).max(age_ms_min);
        let bytes = view.size_bytes() as f64;
        let bytes_per_ms = bytes / age_ms as f64;
        let is_limit = |limit: i64| config.cleanup_policy.delete && limit >= 0;
        let mut bytes_left = f64::INFINITY;
        if is_limit(config.retention_ms) {
            bytes_left = bytes_per_ms * config.retention_ms.saturating_sub(age_ms) as f64;
        }
        if is_limit(config.retention_bytes) {
            bytes_left = bytes_left.min(config.retention_bytes as f64 - bytes);
        }
        (bytes_left > 0.0).then_some(Self { bytes_per_ms, bytes_left })
    }
}

/// Free and total bytes of the node's disk.
pub(super) fn space(node: &Node) -> Option<(u64, u64)> {
    if vltava_base::host::is_simulated() {
        return None;
    }
    let disk = rustix::fs::statvfs(&node.config.flags.data_dir).ok()?;
    Some((disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize))
}

pub(super) fn stats(
    node: &Node,
    forecast: &Forecast,
    sizes: &HashMap<TopicName, u64>,
) -> DiskStats {
    let path = node.config.flags.data_dir.display().to_string();
    let Some((free_bytes, total_bytes)) = space(node) else {
        return DiskStats { path, ..DiskStats::default() };
    };
    DiskStats {
        path,
        free_bytes,
        total_bytes,
        topic_bytes: sizes.values().sum(),
        full_in_ms: full_in_ms(free_bytes + forecast.uploaded_bytes, &forecast.growth),
        savings: savings(node, sizes),
    }
}

/// How the largest topics could shrink, the largest first.
fn savings(node: &Node, sizes: &HashMap<TopicName, u64>) -> Vec<SpaceSaving> {
    let image = node.metadata.image();
    // The log of the metadata is no topic.
    let of_users = |(topic, size): &(&TopicName, &u64)| {
        image.topic(topic).is_some_and(|topic| topic.kind() == TopicKind::Data) && **size > 0
    };
    let mut largest: Vec<_> = sizes.iter().filter(of_users).collect();
    largest.sort_unstable_by_key(|(topic, size)| (std::cmp::Reverse(**size), *topic));
    largest.truncate(SAVINGS_MAX);
    let now_ms = node.clock.now().0;
    let saving = |(topic, bytes): (&TopicName, &u64)| {
        let mut retention_ms = i64::MAX;
        let mut segments = Vec::new();
        let partitions = node.partitions.readers();
        for partition in partitions.iter().filter(|it| it.tp().topic == *topic) {
            let config = partition.config();
            // A shorter retention would also delete all older records in the object store.
            if !config.cleanup_policy.delete || !partition.view().remote.is_empty() {
                continue;
            }
            if config.retention_ms >= 0 {
                retention_ms = config.retention_ms;
            }
            let pieces = partition.view();
            let pieces = pieces.pieces().filter(|piece| piece.max_timestamp.0 >= 0);
            segments.extend(pieces.map(|it| (now_ms - it.max_timestamp.0, it.bytes)));
        }
        let shorter = shorter_retention(&segments, retention_ms);
        SpaceSaving { topic: topic.to_string(), bytes: *bytes, shorter_retention: shorter }
    };
    largest.into_iter().map(saving).collect()
}

/// The longest retention below the current one that deletes at least half of a topic, and how much it
/// frees. None if nearly all records are new. Segments are ages and bytes.
fn shorter_retention(segments: &[(i64, u64)], retention_ms: i64) -> Option<(i64, u64)> {
    let all: u64 = segments.iter().map(|(_, bytes)| bytes).sum();
    let freed = |shorter: i64| -> u64 {
        segments.iter().filter(|(age_ms, _)| *age_ms > shorter).map(|(_, bytes)| bytes).sum()
    };
    let shorter = RETENTIONS_MS.into_iter().filter(|shorter| *shorter < retention_ms);
    shorter
        .map(|shorter| (shorter, freed(shorter)))
        .find(|(_, freed)| *freed > 0 && 2 * freed >= all)
}

/// When logs with this growth have used the free bytes. None if retention prevents it.
fn full_in_ms(free_bytes: u64, growth: &[Growth]) -> Option<i64> {
    let free = free_bytes as f64;
    let taken = |ms: f64| -> f64 {
        growth.iter().map(|log| (log.bytes_per_ms * ms).min(log.bytes_left)).sum()
    };
    if taken(FULL_MS_MAX) < free {
        return None;
    }
    let (mut low, mut high) = (0.0, FULL_MS_MAX);
    for _ in 0..HALVINGS {
        let middle = f64::midpoint(low, high);
        if taken(middle) < free { low = middle } else { high = middle }
    }
    Some(high as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_until_full_follows_from_growth_and_retention() {
        let log = |bytes_per_ms, bytes_left| Growth { bytes_per_ms, bytes_left };
        for (free, growth, full) in [
            (1_000, vec![], None),
            (1_000, vec![log(1.0, f64::INFINITY)], Some(1_000)),
            (1_000, vec![log(1.0, 999.0)], None),
            // One stops at 200, the other continues alone.
            (1_000, vec![log(1.0, 200.0), log(1.0, f64::INFINITY)], Some(800)),
            (0, vec![log(1.0, 5.0)], Some(0)),
        ] {
            assert_eq!(full_in_ms(free, &growth), full, "{free} {growth:?}");
        }
    }

    #[test]
    fn shorter_retention_is_proposed_only_where_it_frees_space() {
        let minutes = |minutes: i64| minutes * 60_000;
        let steady: Vec<_> = (0..48).map(|hour| (hour * HOUR_MS, 10)).collect();
        for (segments, retention_ms, shorter) in [
            (&steady[..], i64::MAX, Some((12 * HOUR_MS, 350))),
            (&steady[..], 12 * HOUR_MS, Some((6 * HOUR_MS, 410))),
            // Filled today, within two hours.
            (
                &[(minutes(100), 60), (minutes(50), 30), (minutes(1), 10)],
                7 * DAY_MS,
                Some((HOUR_MS, 60)),
            ),
            // A retention of a minute must not be raised.
            (&[(minutes(1), 60), (0, 10)], minutes(1), None),
            (&[(0, 10)], 7 * DAY_MS, None),
            (&[], 7 * DAY_MS, None),
        ] {
            assert_eq!(shorter_retention(segments, retention_ms), shorter, "{segments:?}");
        }
    }
}
