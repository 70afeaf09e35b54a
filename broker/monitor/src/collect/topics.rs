//! Topics: their traffic, what retention deletes next, and which groups have not read it.
//!
//! Each node reports the partitions that it leads and the groups that it coordinates.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use vltava_access::Node;
use vltava_findings::mirror::MirrorReport;
use vltava_findings::stats::rounded;
use vltava_metadata::config::TopicConfig;
use vltava_metadata::image::TopicImage;
use vltava_node::partition::PartitionReader;
use vltava_protocol::format::Since;
use vltava_protocol::ids::PartitionIndex;
use vltava_storage::log::OFFSETS_SKIPPED;

use super::cleanup::CleanupState;
use super::progress::{GroupProgress, PartitionProgress, groups, measure};
use super::samples::Window;
use super::tiering::RemoteTier;
use super::{cleanup, mirror};

/// Partitions of a topic whose retention and compaction a node inspects.
const INSPECTED_MAX: usize = 200;
/// Deletions that are listed, and segments per partition that are considered for them.
const DELETIONS_MAX: usize = 8;
/// Groups that a node lists: those with the greatest lag.
const READERS_MAX: usize = 50;
/// Deletions within this time are combined.
const MERGE_MS: i64 = 10_000;

/// The sums over the partitions of a topic that one node leads, or all nodes.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicTotals {
    pub name: String,
    /// The number of partitions that are included.
    pub led: usize,
    /// Offsets between the log start and the high watermark.
    pub records: i64,
    /// Of one replica.
    pub bytes: u64,
    pub records_per_s: f64,
}

/// Records that are deleted together.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Deletion {
    pub at_ms: i64,
    pub records: i64,
    pub bytes: u64,
    /// The number of them that each group has not read.
    pub unread: BTreeMap<String, i64>,
}

/// The data of one node about a topic.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicPart {
    pub parts: Vec<PartitionRow>,
    pub records_per_s: f64,
    pub readers: Vec<Reader>,
    /// The number of further readers.
    pub more_readers: usize,
    pub mirror: Option<MirrorReport>,
}

/// A partition, as reported by its leader.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionRow {
    pub partition: i32,
    pub leader: i32,
    pub log_start_offset: i64,
    pub high_watermark: i64,
    pub records: i64,
    pub bytes: u64,
    pub oldest_ms: Option<i64>,
    pub newest_ms: Option<i64>,
    /// Next deletions: time, first offset, end offset, and bytes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub expiring: Vec<(i64, i64, i64, u64)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cleanup: Option<CleanupState>,
    /// Absent unless the topic was ever tiered. `bytes` above has only the local tier.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub remote: Since<6, RemoteTier>,
}

/// A group that reads the topic, as reported by its coordinator.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Reader {
    pub group: String,
    pub lag_ms: i64,
    pub lag_records: i64,
    /// Whether a partition is unavailable.
    pub is_lag_unknown: bool,
    /// The next offset by partition.
    #[serde(skip_serializing_if = "HashMap::is_empty")]
    pub offsets: HashMap<i32, i64>,
}

/// The totals of the selected topics, as far as this node leads them or has taken their records.
pub(super) fn totals(
    node: &Node,
    window: &Window,
    is_selected: impl Fn(&TopicImage) -> bool,
) -> Vec<TopicTotals> {
    let image = node.metadata.image();
    let of_topic = |topic: &Arc<TopicImage>| {
        let name = topic.name.to_string();
        let records_per_s = window.records_in(&topic.name);
        let mut totals = TopicTotals { name, records_per_s, ..TopicTotals::default() };
        for view in led(node, topic).map(|partition| partition.view()) {
            totals.led += 1;
            totals.records += view.record_count();
            totals.bytes += view.size_bytes();
        }
        (totals.led > 0 || records_per_s > 0.0).then_some(totals)
    };
    image.topics().filter(|topic| is_selected(topic)).filter_map(of_topic).collect()
}

/// The partitions of a topic that this node leads.
fn led(node: &Node, topic: &TopicImage) -> impl Iterator<Item = PartitionReader> {
    let indexes = (0..topic.partitions.len() as i32).map(PartitionIndex);
    let local = indexes.filter_map(|index| node.partitions.reader_by_id(topic.id, index));
    local.filter(|partition| partition.leadership().is_leader)
}

/// The limits of time and size that are in effect; negative for none.
pub fn retention(config: &TopicConfig) -> (i64, i64) {
    if config.cleanup_policy.delete {
        (config.retention_ms, config.retention_bytes)
    } else {
        (-1, -1)
    }
}

/// The partitions of a topic that this node leads, with their next deletions.
fn partitions(
    node: &Node,
    topic: &TopicImage,
    (retention_ms, retention_bytes): (i64, i64),
) -> Vec<PartitionRow> {
    led(node, topic)
        .map(|partition| {
            let view = partition.view();
            let pieces: Vec<_> = view.pieces_of_both_tiers(view.log_start_offset).collect();
            let time = |ms: i64| Some(ms).filter(|ms| *ms >= 0);
            // The last local segment is still open. It is only deleted when all of its records are too old.
            let now_ms = node.clock.now().0;
            let is_old = |newest_ms: i64| newest_ms.saturating_add(retention_ms) <= now_ms;
            let is_last_listed = pieces.last().is_some_and(|last| {
                last.end_offset <= view.upload_start() || is_old(last.max_timestamp.0)
            });
            let listed = pieces.len().saturating_sub(usize::from(!is_last_listed));
            let closed = pieces.iter().take(listed).take(DELETIONS_MAX);
            let mut left: u64 = pieces.iter().map(|piece| piece.bytes).sum();
            let expiring = closed.filter_map(|it| {
                left = left.saturating_sub(it.bytes);
                let is_too_much = u64::try_from(retention_bytes).is_ok_and(|limit| left >= limit);
                let at_ms = match it.max_timestamp.0 {
                    // At the next check.
                    _ if is_too_much => now_ms,
                    newest_ms if retention_ms >= 0 && newest_ms >= 0 => {
                        newest_ms.saturating_add(retention_ms)
                    }
                    _ => return None,
                };
                Some((at_ms, it.base_offset.0, it.end_offset.0, it.bytes))
            });
            PartitionRow {
                partition: partition.tp().partition.0,
                leader: node.node_id.0,
                log_start_offset: view.log_start_offset.0,
                high_watermark: view.high_watermark.0,
                records: view.record_count(),
                bytes: view.size_bytes(),
                oldest_ms: pieces.first().and_then(|piece| time(piece.first_timestamp.0)),
                newest_ms: pieces.iter().map(|it| it.max_timestamp.0).max().and_then(time),
                expiring: expiring.collect(),
                cleanup: None,
                remote: if topic.was_tiered {
                    Since::new(
                        node.metadata.image().version,
                        RemoteTier::of(node, &partition, &view),
                    )
                } else {
                    Since::default()
                },
            }
        })
        .collect()
}

/// The partitions of a topic that this node leads, without its readers.
pub(super) fn part(node: &Node, window: &Window, name: &str) -> TopicPart {
    let image = node.metadata.image();
    let Some(topic) = image.topic(name) else { return TopicPart::default() };
    let config = node.partitions.effective(&image, topic);
    let mut parts = partitions(node, topic, retention(&config));
    for part in parts.iter_mut().take(INSPECTED_MAX) {
        let partition = node.partitions.reader_by_id(topic.id, PartitionIndex(part.partition));
        part.cleanup = partition.and_then(|it| cleanup::inspect(&it, &config, node.clock.now()));
    }
    let records_per_s = window.records_in(name);
    TopicPart { parts, records_per_s, mirror: mirror::report(node, name), ..TopicPart::default() }
}

/// The visible groups coordinated here that have committed offsets for a topic, and how many of them are left
/// out. Reads records for their times.
pub(super) fn readers(
    node: &Node,
    topic: &str,
    is_visible: impl Fn(&str) -> bool,
) -> (Vec<Reader>, usize) {
    let mut groups = groups(node, |tp| *tp.topic == *topic);
    groups.retain(|group| !group.partitions.is_empty() && is_visible(&group.id));
    groups.sort_unstable_by(|a, b| a.id.cmp(&b.id));
    let more = groups.len().saturating_sub(READERS_MAX);
    if more > 0 {
        measure(node, groups.iter_mut().flat_map(|group| &mut group.partitions), false);
        groups.sort_by_cached_key(|group| -group.lag_records());
        groups.truncate(READERS_MAX);
    }
    measure(node, groups.iter_mut().flat_map(|group| &mut group.partitions), true);
    let next = |it: &PartitionProgress| (it.tp.partition.0, it.committed.offset.0);
    let reader = |group: &GroupProgress| Reader {
        group: group.id.to_string(),
        lag_ms: group.lag_ms().unwrap_or(0),
        lag_records: group.lag_records(),
        is_lag_unknown: !group.is_lag_known(),
        offsets: group.partitions.iter().map(next).collect(),
    };
    (groups.iter().map(reader).collect(), more)
}

/// The next deletions of all partitions, and which groups have not read them.
pub fn deletions(parts: &[PartitionRow], readers: &[Reader]) -> Vec<Deletion> {
    let mut all: Vec<_> = parts
        .iter()
        .flat_map(|part| part.expiring.iter().map(|expiring| (part.partition, *expiring)))
        .collect();
    all.sort_unstable_by_key(|(partition, (at_ms, ..))| (*at_ms, *partition));
    let mut merged: Vec<Deletion> = Vec::new();
    for (partition, (at_ms, base, end, bytes)) in all {
        if merged.last().is_none_or(|last| at_ms - last.at_ms >= MERGE_MS) {
            merged.push(Deletion { at_ms, ..Deletion::default() });
        }
        let Some(deletion) = merged.last_mut() else { continue };
        deletion.add(partition, (base, end, bytes), readers);
    }
    merged.truncate(DELETIONS_MAX);
    merged
}

impl Deletion {
    /// Adds a segment: its first offset, its end, and its size.
    fn add(&mut self, partition: i32, (base, end, bytes): (i64, i64, u64), readers: &[Reader]) {
        self.records += (end - base) % OFFSETS_SKIPPED;
        self.bytes += bytes;
        for reader in readers {
            let read = reader.offsets.get(&partition).copied().unwrap_or(end);
            if read < end {
                *self.unread.entry(reader.group.clone()).or_default() +=
                    (end - read.max(base)) % OFFSETS_SKIPPED;
            }
        }
    }
}

/// The totals of several nodes, by topic.
pub fn merge(parts: Vec<Vec<TopicTotals>>) -> HashMap<String, TopicTotals> {
    let mut merged: HashMap<String, TopicTotals> = HashMap::new();
    for part in parts.into_iter().flatten() {
        let Some(sum) = merged.get_mut(&part.name) else {
            merged.insert(part.name.clone(), part);
            continue;
        };
        sum.led += part.led;
        sum.records += part.records;
        sum.bytes += part.bytes;
        sum.records_per_s = rounded(sum.records_per_s + part.records_per_s);
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_deletions_list_the_groups_that_have_not_read_them() {
        let part = |partition, expiring: &[(i64, i64, i64, u64)]| PartitionRow {
            partition,
            expiring: expiring.to_vec(),
            ..PartitionRow::default()
        };
        let parts =
            [part(0, &[(1_000, 0, 10, 100), (60_000, 10, 30, 200)]), part(1, &[(5_000, 5, 8, 50)])];
        let reader = |group: &str, offsets: &[(i32, i64)]| Reader {
            group: group.to_owned(),
            offsets: offsets.iter().copied().collect(),
            ..Reader::default()
        };
        let readers = [
            reader("late", &[(0, 4), (1, 0)]),
            reader("done", &[(0, 30), (1, 8)]),
            reader("half", &[(0, 20)]),
        ];
        let listed = deletions(&parts, &readers);
        let unread =
            |of: &[(&str, i64)]| of.iter().map(|(name, n)| ((*name).to_owned(), *n)).collect();
        assert_eq!(
            listed,
            [
                Deletion { at_ms: 1_000, records: 13, bytes: 150, unread: unread(&[("late", 9)]) },
                Deletion {
                    at_ms: 60_000,
                    records: 20,
                    bytes: 200,
                    unread: unread(&[("late", 20), ("half", 10)])
                },
            ]
        );
    }

    #[test]
    fn merge_sums_the_totals_of_all_nodes() {
        let totals = |name: &str, led, records, records_per_s| TopicTotals {
            name: name.to_owned(),
            led,
            records,
            bytes: 10 * records.unsigned_abs(),
            records_per_s,
        };
        let merged = merge(vec![
            vec![totals("a", 1, 1, 1.0), totals("b", 2, 5, 0.0)],
            vec![totals("b", 1, 6, 9.0)],
        ]);
        assert_eq!(
            [&merged["a"], &merged["b"]],
            [&totals("a", 1, 1, 1.0), &totals("b", 3, 11, 9.0)]
        );
    }
}
