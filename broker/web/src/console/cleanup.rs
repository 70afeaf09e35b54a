//! What retention and compaction will do to a topic next, what keeps them from it, and what another
//! `cleanup.policy` would remove.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use vltava_findings::overview::GroupRow;
use vltava_findings::text::{bytes, count, duration, name, plural};
use vltava_metadata::config::TopicConfig;
use vltava_node::partition::Partition;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::record::Records;
use vltava_protocol::record::batch::split_batches;

use super::topics::{Deletion, PartitionRow};

/// How much of the newest records of a partition is searched for those without a key.
const SAMPLE_BYTES: u64 = 64 << 10;

/// What a partition's leader knows about it for [`explain`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Cleanup {
    /// Compacted already.
    clean_bytes: u64,
    /// What the next compaction reads.
    dirty_bytes: u64,
    /// When the oldest record of that was written.
    dirty_since_ms: Option<i64>,
    /// Records that are too young, or in a segment that is not complete.
    waiting_bytes: u64,
    /// Whether an open transaction began in a segment that is complete.
    is_undecided: bool,
    /// The number of records that retention would delete at once, if the policy had `delete`.
    aged_records: i64,
    /// Of the newest records: how many were looked at, and how many of them have no key.
    sampled: i64,
    without_key: i64,
}

/// Looks at a partition that is led here. Reads a few records, unless the topic is compacted already.
pub(super) fn look(partition: &Partition, config: &TopicConfig, now: Timestamp) -> Cleanup {
    let mut found = Cleanup::default();
    if config.cleanup_policy.compact {
        let state = partition.compaction_state(now).unwrap_or_default();
        found.clean_bytes = state.clean_bytes;
        found.dirty_bytes = state.dirty_bytes;
        found.dirty_since_ms =
            Some(state.dirty_since.0).filter(|ms| state.dirty_bytes > 0 && *ms >= 0);
        found.waiting_bytes = state.waiting_bytes;
        let view = partition.view();
        let newest = view.pieces().last().map_or(Offset::ZERO, |newest| newest.base_offset);
        found.is_undecided = view.last_stable_offset < newest;
    } else {
        (found.sampled, found.without_key) = sample(partition);
    }
    if !config.cleanup_policy.delete {
        found.aged_records = aged(partition, config, now);
    }
    found
}

/// The number of records in segments that retention by time and size would delete.
fn aged(partition: &Partition, config: &TopicConfig, now: Timestamp) -> i64 {
    let view = partition.view();
    let mut left = view.size_bytes();
    let mut pieces: Vec<_> = view.pieces().collect();
    // The last segment is still open.
    pieces.pop();
    let is_deleted = |piece: &&vltava_storage::pieces::SegmentPiece| {
        left = left.saturating_sub(piece.bytes);
        let age = now.0.saturating_sub(piece.max_timestamp.0);
        config.retention_ms >= 0 && piece.max_timestamp.0 >= 0 && age > config.retention_ms
            || config.retention_bytes >= 0 && left >= config.retention_bytes.unsigned_abs()
    };
    let deleted = pieces.iter().take_while(is_deleted);
    deleted.map(|piece| piece.end_offset - piece.base_offset).sum()
}

/// How many of the newest records were read, and how many of them have no key.
fn sample(partition: &Partition) -> (i64, i64) {
    let (mut sampled, mut without_key) = (0, 0);
    visit_newest(partition, |key| {
        sampled += 1;
        without_key += i64::from(key.is_none());
    });
    (sampled, without_key)
}

/// The most frequent key of the newest records, and its share, if it is most of them.
pub(super) fn most_frequent_key(partition: &Partition) -> Option<(String, f64)> {
    let (mut counts, mut sampled) = (HashMap::<Vec<u8>, u64>::new(), 0);
    visit_newest(partition, |key| {
        sampled += 1;
        if let Some(key) = key {
            *counts.entry(key.to_vec()).or_default() += 1;
        }
    });
    let (key, count) = counts.into_iter().max_by(|a, b| (a.1, &a.0).cmp(&(b.1, &b.0)))?;
    let is_most = 2 * count > sampled;
    is_most.then(|| (String::from_utf8_lossy(&key).into_owned(), count as f64 / sampled as f64))
}

/// Calls `visit` with the key of each of the newest records.
fn visit_newest(partition: &Partition, mut visit: impl FnMut(Option<&[u8]>)) {
    let view = partition.view();
    let end = view.high_watermark;
    let Some(step) = view.step_back(end, SAMPLE_BYTES) else { return };
    let (mut at, mut inflated) = (step.from, Vec::new());
    // The first batch may be larger than the sample, and the newest records come after it.
    while at < end {
        let slices = view.read(at, end, SAMPLE_BYTES as usize, true).unwrap_or_default();
        let from = at;
        for bytes in slices.iter().filter_map(|slice| slice.read_once().ok()) {
            for (header, batch) in split_batches(&bytes).flatten() {
                at = at.max(header.end_offset());
                if header.attributes.is_control() {
                    continue;
                }
                inflated.clear();
                let Ok(payload) =
                    vltava_coordinator::replay::payload(&header, &batch, &mut inflated)
                else {
                    continue;
                };
                for record in Records::new(payload, header.record_count).flatten() {
                    visit(record.key);
                }
            }
        }
        if at == from {
            break;
        }
    }
}

/// One sentence for each thing that one should know before changing the policy, or waiting for it.
pub(super) fn explain(
    config: &TopicConfig,
    partitions: &[PartitionRow],
    deletions: &[Deletion],
    now_ms: i64,
) -> Vec<String> {
    let mut said = Vec::new();
    if config.cleanup_policy.delete {
        retention(config, partitions, deletions.first(), now_ms, &mut said);
    }
    if config.cleanup_policy.compact {
        compaction(config, partitions, now_ms, &mut said);
    }
    other_policies(config, partitions, &mut said);
    said
}

fn retention(
    config: &TopicConfig,
    partitions: &[PartitionRow],
    next: Option<&Deletion>,
    now_ms: i64,
    said: &mut Vec<String>,
) {
    let size = |limit: i64| bytes(limit.unsigned_abs());
    let keeps = match (config.retention_ms, config.retention_bytes) {
        (..0, ..0) => {
            said.push("Retention deletes nothing, because it has no limit.".to_owned());
            return;
        }
        (ms, ..0) => format!("Retention keeps records for {}.", duration(ms)),
        (..0, limit) => format!("Retention keeps {} of each partition.", size(limit)),
        (ms, limit) => {
            format!(
                "Retention keeps records for {}, and {} of each partition.",
                duration(ms),
                size(limit)
            )
        }
    };
    said.push(keeps);
    let Some(next) = next else {
        if partitions.iter().any(|it| it.records > 0) {
            let text = "Retention deletes whole segments, and the newest one when all of its records are old.";
            said.push(text.to_owned());
        }
        return;
    };
    let when = match next.at_ms - now_ms {
        ..=0 => "Now".to_owned(),
        ms => format!("In {}", duration(ms)),
    };
    let unread = next.unread.iter().max_by_key(|(_, records)| **records);
    let unread = unread.map(|(group, records)| {
        format!(" The group {} has not read {} of them.", name(group), count(*records))
    });
    said.push(format!(
        "{when}, retention deletes {} ({}).{}",
        plural(next.records, "record"),
        bytes(next.bytes),
        unread.unwrap_or_default()
    ));
}

/// When the newest segment is complete.
fn completed(config: &TopicConfig) -> String {
    let log = config.log_config(0);
    format!(
        "The newest one ends with the first write after {}, or at {}.",
        duration(log.segment_ms),
        bytes(log.segment_bytes)
    )
}

fn compaction(
    config: &TopicConfig,
    partitions: &[PartitionRow],
    now_ms: i64,
    said: &mut Vec<String>,
) {
    let known = || partitions.iter().filter_map(|it| Some((it.partition, it.cleanup.as_ref()?)));
    let sum = |of: fn(&Cleanup) -> u64| known().map(|(_, it)| of(it)).sum::<u64>();
    let (clean, dirty) = (sum(|it| it.clean_bytes), sum(|it| it.dirty_bytes));
    let waiting = sum(|it| it.waiting_bytes);
    said.push(format!(
        "Compaction keeps the newest record of each key. {} are compacted, {} can be compacted, and {} \
         cannot yet.",
        bytes(clean),
        bytes(dirty),
        bytes(waiting)
    ));
    let share = |it: &Cleanup| it.dirty_bytes as f64 / (it.clean_bytes + it.dirty_bytes) as f64;
    let dirtiest = known().filter(|(_, it)| it.dirty_bytes > 0);
    let dirtiest = dirtiest.max_by(|(_, a), (_, b)| share(a).total_cmp(&share(b)));
    if let Some((partition, it)) = dirtiest {
        let percent = |share: f64| (100.0 * share).floor();
        said.push(format!(
            "Compaction starts when more than {} % of a partition are new. In partition {partition}, {} % are.",
            percent(config.min_cleanable_dirty_ratio),
            percent(share(it))
        ));
        let oldest = known().filter_map(|(_, it)| it.dirty_since_ms).min();
        if let Some(oldest) = oldest.filter(|_| config.max_compaction_lag_ms < i64::MAX) {
            let left = oldest.saturating_add(config.max_compaction_lag_ms) - now_ms;
            said.push(format!(
                "With max.compaction.lag.ms, it starts in {} at the latest.",
                duration(left)
            ));
        }
    }
    if let Some((partition, _)) = known().find(|(_, it)| it.is_undecided) {
        said.push(format!(
            "Compaction waits for the end of an open transaction in partition {partition}. To see it: vltava txn \
             list --open"
        ));
    } else if waiting > 0 {
        said.push(format!("Compaction reads only complete segments. {}", completed(config)));
    }
    if config.min_compaction_lag_ms > 0 {
        said.push(format!(
            "Compaction skips records of the last {}.",
            duration(config.min_compaction_lag_ms)
        ));
    }
    said.push(format!(
        "A tombstone stays for {} after all replicas have compacted it. A later compaction removes it.",
        duration(config.delete_retention_ms)
    ));
}

fn other_policies(config: &TopicConfig, partitions: &[PartitionRow], said: &mut Vec<String>) {
    let sum = |of: fn(&Cleanup) -> i64| {
        partitions.iter().filter_map(|it| it.cleanup.as_ref()).map(of).sum::<i64>()
    };
    if !config.cleanup_policy.compact {
        let text = "With cleanup.policy=compact, only the newest record of each key would stay.";
        said.push(text.to_owned());
        let (sampled, without_key) = (sum(|it| it.sampled), sum(|it| it.without_key));
        if without_key > 0 {
            said.push(format!(
                "Records without a key would be removed. Of the newest {}, {} have none.",
                count(sampled),
                count(without_key)
            ));
        }
    }
    if !config.cleanup_policy.delete {
        let deleted = match sum(|it| it.aged_records) {
            0 => "nothing".to_owned(),
            records => plural(records, "record"),
        };
        said.push(format!("With cleanup.policy=delete, retention would delete {deleted} at once."));
    }
}

/// What the deletion of a topic would free, and who reads it.
pub(super) fn without_it(partitions: &[PartitionRow], groups: &[GroupRow]) -> String {
    let size = bytes(partitions.iter().map(|it| it.bytes).sum());
    let readers: Vec<_> = groups.iter().filter(|it| it.stats.members > 0).collect();
    let unread = groups.iter().max_by_key(|it| it.stats.lag_records);
    let unread = unread.filter(|it| it.stats.lag_records > 0).map(|it| {
        let records = plural(it.stats.lag_records, "record");
        format!(" {} would miss {records}.", name(&it.stats.name))
    });
    let readers = match &readers[..] {
        [] => "No group with members reads it.".to_owned(),
        [one] => format!("{} reads it.", name(&one.stats.name)),
        [first, others @ ..] => {
            let others = plural(others.len() as i64, "other group");
            format!("{} and {others} read it.", name(&first.stats.name))
        }
    };
    format!(
        "Deleting the topic would free {size} on each replica. {readers}{}",
        unread.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use vltava_metadata::config::value::CleanupPolicy;

    use super::*;

    fn part(records: i64, cleanup: Cleanup) -> PartitionRow {
        PartitionRow { records, cleanup: Some(cleanup), ..PartitionRow::default() }
    }

    #[test]
    fn a_topic_that_deletes_is_explained() {
        let cleanup_policy = CleanupPolicy { compact: false, delete: true };
        let plain = TopicConfig::of_metadata();
        let config = TopicConfig { cleanup_policy, retention_ms: 86_400_000, ..plain };
        let cleanup = Cleanup { sampled: 800, without_key: 3, ..Cleanup::default() };
        let unread = [("billing".to_owned(), 40), ("audit".to_owned(), 2)].into();
        let next = Deletion { at_ms: 10_800_000, records: 1_200, bytes: 3_000_000, unread };
        let said = explain(&config, &[part(5_000, cleanup)], &[next], 0);
        assert_eq!(
            said,
            [
                "Retention keeps records for 1 day.",
                "In 3 h, retention deletes 1,200 records (3.0 MB). The group billing has not read 40 of them.",
                "With cleanup.policy=compact, only the newest record of each key would stay.",
                "Records without a key would be removed. Of the newest 800, 3 have none.",
            ]
        );
    }

    #[test]
    fn a_topic_that_compacts_is_explained() {
        let cleanup_policy = CleanupPolicy { compact: true, delete: false };
        let config = TopicConfig { cleanup_policy, ..TopicConfig::of_metadata() };
        let cleanup = Cleanup {
            clean_bytes: 3_000_000,
            dirty_bytes: 1_000_000,
            dirty_since_ms: Some(0),
            waiting_bytes: 500_000,
            aged_records: 1,
            ..Cleanup::default()
        };
        let said = explain(&config, &[part(9, cleanup)], &[], 0);
        assert_eq!(
            said,
            [
                "Compaction keeps the newest record of each key. 3.0 MB are compacted, 1.0 MB can be \
                 compacted, and 500 kB cannot yet.",
                "Compaction starts when more than 50 % of a partition are new. In partition 0, 25 % are.",
                "Compaction reads only complete segments. The newest one ends with the first write after 7 days, or at \
                 1.1 GB.",
                "A tombstone stays for 1 day after all replicas have compacted it. A later compaction removes it.",
                "With cleanup.policy=delete, retention would delete 1 record at once.",
            ]
        );
    }
}
