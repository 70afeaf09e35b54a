//! The state of retention and compaction in a partition, and samples of its newest keys.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use vltava_metadata::config::TopicConfig;
use vltava_node::partition::PartitionReader;
use vltava_protocol::ids::{Offset, Timestamp};

/// The progress of retention and compaction in a partition, as reported by its leader.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CleanupState {
    /// The size of the part that is compacted already.
    pub clean_bytes: u64,
    /// The size of the part that the next compaction reads.
    pub dirty_bytes: u64,
    /// When the oldest record of that part was written.
    pub dirty_since_ms: Option<i64>,
    /// Records that are too young, or in a segment that is not complete.
    pub waiting_bytes: u64,
    /// The disk space that a compaction waits for.
    pub needed_bytes: Option<u64>,
    /// Whether an open transaction began in a segment that is complete.
    pub has_open_transaction: bool,
    /// The number of records that retention would delete at once, if the policy had `delete`.
    pub expired_records: i64,
    /// Of the newest records: how many were sampled, and how many of them have no key.
    pub sampled: i64,
    pub without_key: i64,
}

/// Inspects a partition that is led here. Reads a few records, unless the topic is compacted already.
/// `None` if the state of its compaction is unknown.
pub(super) fn inspect(
    partition: &PartitionReader,
    config: &TopicConfig,
    now: Timestamp,
) -> Option<CleanupState> {
    let mut state = CleanupState::default();
    if config.cleanup_policy.compact {
        let compaction = partition.compaction_state(now)?;
        state.clean_bytes = compaction.clean_bytes;
        state.dirty_bytes = compaction.dirty_bytes;
        state.dirty_since_ms =
            Some(compaction.dirty_since.0).filter(|ms| compaction.dirty_bytes > 0 && *ms >= 0);
        state.waiting_bytes = compaction.waiting_bytes;
        state.needed_bytes = partition.compaction_needs();
        let view = partition.view();
        let newest = view.pieces().last().map_or(Offset::ZERO, |newest| newest.base_offset);
        state.has_open_transaction = view.last_stable_offset < newest;
    } else {
        (state.sampled, state.without_key) = sample(partition);
    }
    if !config.cleanup_policy.delete {
        state.expired_records = count_expired(partition, config, now);
    }
    Some(state)
}

/// The number of records in segments that retention by time and size would delete.
fn count_expired(partition: &PartitionReader, config: &TopicConfig, now: Timestamp) -> i64 {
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
    deleted.map(|piece| piece.records_between(Offset::ZERO, view.high_watermark)).sum()
}

/// How many of the newest records were read, and how many of them have no key.
fn sample(partition: &PartitionReader) -> (i64, i64) {
    let (mut sampled, mut without_key) = (0, 0);
    partition.sample_newest(&mut |_, records| {
        for record in records.flatten() {
            sampled += 1;
            without_key += i64::from(record.key.is_none());
        }
    });
    (sampled, without_key)
}

/// The most frequent key of the newest records, and its share, if it is most of them.
pub(super) fn most_frequent_key(partition: &PartitionReader) -> Option<(String, f64)> {
    let (mut counts, mut sampled) = (HashMap::<Vec<u8>, u64>::new(), 0);
    partition.sample_newest(&mut |_, records| {
        for record in records.flatten() {
            sampled += 1;
            if let Some(key) = record.key {
                *counts.entry(key.to_vec()).or_default() += 1;
            }
        }
    });
    let (key, count) = counts.into_iter().max_by(|a, b| (a.1, &a.0).cmp(&(b.1, &b.0)))?;
    let is_most = 2 * count > sampled;
    is_most.then(|| (String::from_utf8_lossy(&key).into_owned(), count as f64 / sampled as f64))
}
