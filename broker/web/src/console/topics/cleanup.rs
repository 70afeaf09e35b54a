//! Explains what retention and compaction will do to a topic next, what delays them, and what another
//! `cleanup.policy` would remove.

use vltava_findings::text::{bytes, count, duration, excerpt, plural};
use vltava_metadata::config::TopicConfig;
use vltava_monitor::collect::cleanup::CleanupState;
use vltava_monitor::collect::tiering::RemoteTier;
use vltava_monitor::collect::topics::{Deletion, PartitionRow};

/// One sentence for each thing that an operator should know before changing the policy, or waiting for it.
pub(super) fn explain(
    config: &TopicConfig,
    partitions: &[PartitionRow],
    deletions: &[Deletion],
    now_ms: i64,
) -> Vec<String> {
    let mut sentences = Vec::new();
    if config.cleanup_policy.delete {
        retention(config, partitions, deletions.first(), now_ms, &mut sentences);
    }
    if config.cleanup_policy.compact {
        compaction(config, partitions, now_ms, &mut sentences);
    }
    // A topic that was ever tiered cannot change its policy.
    if partitions.iter().all(|it| it.remote.is_absent()) {
        other_policies(config, partitions, &mut sentences);
    } else {
        tiers(config, partitions, &mut sentences);
    }
    sentences
}

fn tiers(config: &TopicConfig, partitions: &[PartitionRow], sentences: &mut Vec<String>) {
    let known = || partitions.iter().filter_map(|it| Some((it.partition, it.remote.get()?)));
    let sum = |of: fn(&RemoteTier) -> u64| known().map(|(_, it)| of(it)).sum::<u64>();
    sentences.push(format!(
        "{} are in the object store. {} are on the leaders' disks, of which {} are not uploaded.",
        bytes(sum(|it| it.bytes)),
        bytes(partitions.iter().map(|it| it.bytes).sum()),
        bytes(sum(|it| it.waiting_bytes))
    ));
    sentences.push(if config.uploads_records() {
        let (ms, size) = config.local_retention();
        let age = (ms >= 0).then(|| format!("after {}, or ", duration(ms)));
        let size =
            u64::try_from(size).map(|it| format!("beyond {} of each partition, or ", bytes(it)));
        format!(
            "Uploaded records are deleted from a disk {}{}when it is nearly full.",
            age.unwrap_or_default(),
            size.unwrap_or_default()
        )
    } else {
        "Uploads are disabled.".to_owned()
    });
    if let Some((ms, partition)) = known().filter_map(|(at, it)| Some((it.stalled_ms?, at))).max() {
        sentences.push(format!(
            "The uploads of partition {partition} have been stalled for {}. To see why: vltava doctor --all",
            duration(ms)
        ));
    }
    if let lost @ 1.. = sum(|it| it.lost_bytes) {
        sentences.push(format!("Readers skip {} whose loss was accepted.", bytes(lost)));
    }
}

fn retention(
    config: &TopicConfig,
    partitions: &[PartitionRow],
    next: Option<&Deletion>,
    now_ms: i64,
    sentences: &mut Vec<String>,
) {
    let size = |limit: i64| bytes(limit.unsigned_abs());
    let keeps = match (config.retention_ms, config.retention_bytes) {
        (..0, ..0) => {
            sentences.push("Retention deletes nothing, because it has no limit.".to_owned());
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
    sentences.push(keeps);
    let Some(next) = next else {
        if partitions.iter().any(|it| it.records > 0) {
            let text = "Retention deletes whole segments, and the newest one when all of its records are old.";
            sentences.push(text.to_owned());
        }
        return;
    };
    let when = match next.at_ms - now_ms {
        ..=0 => "Now".to_owned(),
        ms => format!("In {}", duration(ms)),
    };
    let unread = next.unread.iter().max_by_key(|(_, records)| **records);
    let unread = unread.map(|(group, records)| {
        format!(" The group {} has not read {} of them.", excerpt(group), count(*records))
    });
    // Compacted segments lack some offsets, and expire with the newest record that was merged into them.
    let (at_most, unless) = if config.cleanup_policy.compact {
        ("up to ", ", unless a compaction first merges them with newer records")
    } else {
        ("", "")
    };
    sentences.push(format!(
        "{when}, retention deletes {at_most}{} ({}){unless}.{}",
        plural(next.records, "record"),
        bytes(next.bytes),
        unread.unwrap_or_default()
    ));
}

/// When the newest segment is complete.
fn when_segment_completes(config: &TopicConfig) -> String {
    let log = config.log_config(0);
    let when = if config.max_compaction_lag_ms < i64::MAX {
        format!("after {} at the latest", duration(config.max_compaction_lag_ms))
    } else {
        format!("with the first write after {}", duration(log.segment_ms))
    };
    format!("The newest one ends {when}, or at {}.", bytes(log.segment_bytes))
}

fn compaction(
    config: &TopicConfig,
    partitions: &[PartitionRow],
    now_ms: i64,
    sentences: &mut Vec<String>,
) {
    let known = || partitions.iter().filter_map(|it| Some((it.partition, it.cleanup.as_ref()?)));
    let sum = |of: fn(&CleanupState) -> u64| known().map(|(_, it)| of(it)).sum::<u64>();
    let (clean, dirty) = (sum(|it| it.clean_bytes), sum(|it| it.dirty_bytes));
    let waiting = sum(|it| it.waiting_bytes);
    sentences.push(format!(
        "Compaction keeps the newest record of each key. {} are compacted, {} can be compacted, and {} \
         cannot yet.",
        bytes(clean),
        bytes(dirty),
        bytes(waiting)
    ));
    let dirty_ratio =
        |it: &CleanupState| it.dirty_bytes as f64 / (it.clean_bytes + it.dirty_bytes) as f64;
    let dirtiest = known().filter(|(_, it)| it.dirty_bytes > 0);
    let dirtiest = dirtiest.max_by(|(_, a), (_, b)| dirty_ratio(a).total_cmp(&dirty_ratio(b)));
    let blocked = partitions.iter().filter_map(|it| Some((it.cleanup.as_ref()?.needed_bytes?, it)));
    if let Some((needed, PartitionRow { partition, leader, .. })) = blocked.max_by_key(|it| it.0) {
        sentences.push(format!(
            "Compaction of partition {partition} waits until {} of the disk of node {leader} are free.",
            bytes(needed)
        ));
    } else if let Some((partition, it)) = dirtiest {
        let percent = |ratio: f64| (100.0 * ratio).floor();
        sentences.push(format!(
            "Compaction starts when more than {} % of a partition are new. In partition {partition}, {} % are.",
            percent(config.min_cleanable_dirty_ratio),
            percent(dirty_ratio(it))
        ));
        let oldest = known().filter_map(|(_, it)| it.dirty_since_ms).min();
        if let Some(oldest) = oldest.filter(|_| config.max_compaction_lag_ms < i64::MAX) {
            let left = oldest.saturating_add(config.max_compaction_lag_ms) - now_ms;
            sentences.push(format!(
                "With max.compaction.lag.ms, it starts in {} at the latest.",
                duration(left)
            ));
        }
    }
    if let Some((partition, _)) = known().find(|(_, it)| it.has_open_transaction) {
        sentences.push(format!(
            "Compaction waits for the end of an open transaction in partition {partition}. To see it: vltava txn \
             list --open"
        ));
    } else if waiting > 0 {
        sentences.push(format!(
            "Compaction reads only complete segments. {}",
            when_segment_completes(config)
        ));
    }
    if config.min_compaction_lag_ms > 0 {
        sentences.push(format!(
            "Compaction skips records of the last {}.",
            duration(config.min_compaction_lag_ms)
        ));
    }
    sentences.push(format!(
        "A tombstone stays for {} after all replicas have compacted it. A later compaction removes it.",
        duration(config.delete_retention_ms)
    ));
}

fn other_policies(config: &TopicConfig, partitions: &[PartitionRow], sentences: &mut Vec<String>) {
    let sum = |of: fn(&CleanupState) -> i64| {
        partitions.iter().filter_map(|it| it.cleanup.as_ref()).map(of).sum::<i64>()
    };
    if !config.cleanup_policy.compact {
        let text = "With cleanup.policy=compact, only the newest record of each key would stay.";
        sentences.push(text.to_owned());
        let (sampled, without_key) = (sum(|it| it.sampled), sum(|it| it.without_key));
        if without_key > 0 {
            sentences.push(format!(
                "Records without a key would be removed. Of the newest {}, {} {} none.",
                count(sampled),
                count(without_key),
                if without_key == 1 { "has" } else { "have" }
            ));
        }
    }
    if !config.cleanup_policy.delete {
        let deleted = match sum(|it| it.expired_records) {
            0 => "nothing".to_owned(),
            records => plural(records, "record"),
        };
        sentences
            .push(format!("With cleanup.policy=delete, retention would delete {deleted} at once."));
    }
}

#[cfg(test)]
mod tests {
    use vltava_metadata::ClusterVersion;
    use vltava_metadata::config::value::CleanupPolicy;
    use vltava_protocol::format::Since;

    use super::*;

    fn part(records: i64, cleanup: CleanupState) -> PartitionRow {
        PartitionRow { records, cleanup: Some(cleanup), ..PartitionRow::default() }
    }

    #[test]
    fn tiered_topic_explains_both_tiers_and_no_other_policy() {
        let config = TopicConfig {
            remote_storage_enable: true,
            local_retention_ms: 60_000,
            local_retention_bytes: -1,
            cleanup_policy: CleanupPolicy { compact: false, delete: true },
            ..TopicConfig::of_metadata()
        };
        let tier =
            RemoteTier { bytes: 400, waiting_bytes: 5, lost_bytes: 1, ..RemoteTier::default() };
        let remote = Since::new(ClusterVersion::V6, tier);
        let row = PartitionRow { bytes: 30, remote, ..PartitionRow::default() };
        assert_eq!(
            explain(&config, &[row.clone(), row], &[], 0)[1..],
            [
                "800 B are in the object store. 60 B are on the leaders' disks, of which 10 B are not uploaded.",
                "Uploaded records are deleted from a disk after 1 min, or when it is nearly full.",
                "Readers skip 2 B whose loss was accepted.",
            ]
        );
    }

    #[test]
    fn delete_policy_explains_next_deletion_and_effect_of_compaction() {
        let cleanup_policy = CleanupPolicy { compact: false, delete: true };
        let plain = TopicConfig::of_metadata();
        let config = TopicConfig { cleanup_policy, retention_ms: 86_400_000, ..plain };
        let cleanup = CleanupState { sampled: 800, without_key: 3, ..CleanupState::default() };
        let unread = [("billing".to_owned(), 40), ("audit".to_owned(), 2)].into();
        let next = Deletion { at_ms: 10_800_000, records: 1_200, bytes: 3_000_000, unread };
        let sentences = explain(&config, &[part(5_000, cleanup)], &[next], 0);
        assert_eq!(
            sentences,
            [
                "Retention keeps records for 1 day.",
                "In 3 h, retention deletes 1,200 records (3.0 MB). The group billing has not read 40 of them.",
                "With cleanup.policy=compact, only the newest record of each key would stay.",
                "Records without a key would be removed. Of the newest 800, 3 have none.",
            ]
        );
    }

    #[test]
    fn compacted_topic_gets_no_promise_that_compaction_can_break() {
        let config = TopicConfig {
            cleanup_policy: CleanupPolicy { compact: true, delete: true },
            retention_ms: 4_000,
            max_compaction_lag_ms: 60_000,
            ..TopicConfig::of_metadata()
        };
        let cleanup = CleanupState {
            dirty_bytes: 113_000_000,
            dirty_since_ms: Some(0),
            waiting_bytes: 1,
            needed_bytes: Some(15_000_000),
            ..CleanupState::default()
        };
        let next = Deletion { at_ms: 3_000, records: 71, bytes: 500, ..Deletion::default() };
        let text = explain(&config, &[part(99, cleanup)], &[next], 0).join("\n");
        for expected in [
            "deletes up to 71 records (500 B), unless a compaction first merges them with newer",
            "Compaction of partition 0 waits until 15 MB of the disk of node 0 are free.",
            "The newest one ends after 1 min at the latest",
        ] {
            assert!(text.contains(expected), "{text}");
        }
        assert!(!text.contains("starts"), "{text}");
    }

    #[test]
    fn compact_policy_explains_progress_and_effect_of_retention() {
        let cleanup_policy = CleanupPolicy { compact: true, delete: false };
        let config = TopicConfig { cleanup_policy, ..TopicConfig::of_metadata() };
        let cleanup = CleanupState {
            clean_bytes: 3_000_000,
            dirty_bytes: 1_000_000,
            dirty_since_ms: Some(0),
            waiting_bytes: 500_000,
            expired_records: 1,
            ..CleanupState::default()
        };
        let sentences = explain(&config, &[part(9, cleanup)], &[], 0);
        assert_eq!(
            sentences,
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
