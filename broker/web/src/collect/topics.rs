//! Topics: their traffic, what retention deletes next, and which groups have not read it.
//!
//! Each node reports the partitions that it leads and the groups that it coordinates. Only topics that are
//! shown are requested.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};
use vltava_findings::mirror::MirrorReport;
use vltava_findings::stats::rounded;
use vltava_metadata::config::TopicConfig;
use vltava_metadata::image::{TopicImage, TopicKind};
use vltava_node::Node;
use vltava_protocol::ids::PartitionIndex;

use super::cleanup::CleanupState;
use super::progress::{GroupProgress, PartitionProgress, groups, measure};
use super::samples::Window;
use super::{cleanup, mirror};

/// Topics in one response.
pub(crate) const TOPICS_MAX: usize = 200;
/// Partitions that are listed.
const PARTITIONS_MAX: usize = 200;
/// Deletions that are listed, and segments per partition that are considered for them.
const DELETIONS_MAX: usize = 8;
/// Groups that are listed.
const READERS_MAX: usize = 50;
/// Deletions within this time are combined.
const MERGE_MS: i64 = 10_000;

/// A topic in a list, with the data of one node or of all.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicRow {
    pub(crate) name: String,
    pub(crate) partitions: u64,
    pub(crate) records: i64,
    pub(crate) bytes: u64,
    pub(crate) records_per_s: f64,
    /// No limit if negative. These and `next` are only for those who may see the topic's settings.
    pub(crate) retention_ms: Option<i64>,
    pub(crate) retention_bytes: Option<i64>,
    /// When retention deletes next, and how much.
    pub(crate) next: Option<Deletion>,
}

/// Records that are deleted together.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Deletion {
    pub(crate) at_ms: i64,
    pub(crate) records: i64,
    pub(crate) bytes: u64,
    /// The number of them that each group has not read.
    pub(crate) unread: BTreeMap<String, i64>,
}

/// The data of one node about a topic.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicPart {
    pub(crate) parts: Vec<PartitionRow>,
    pub(crate) readers: Vec<Reader>,
    pub(crate) mirror: Option<MirrorReport>,
}

/// A partition, as reported by its leader.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PartitionRow {
    pub(crate) partition: i32,
    pub(crate) leader: i32,
    pub(crate) records: i64,
    pub(crate) bytes: u64,
    pub(crate) oldest_ms: Option<i64>,
    pub(crate) newest_ms: Option<i64>,
    /// Next deletions: time, first offset, end offset, and bytes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) expiring: Vec<(i64, i64, i64, u64)>,
    /// Only on the page of the topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cleanup: Option<CleanupState>,
}

/// A group that reads the topic, as reported by its coordinator.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Reader {
    pub(crate) group: String,
    pub(crate) lag_ms: i64,
    pub(crate) lag_records: i64,
    /// The next offset by partition.
    #[serde(skip_serializing_if = "HashMap::is_empty")]
    pub(crate) offsets: HashMap<i32, i64>,
}

/// The busiest topics with `filter` in their names, as far as this node leads them.
pub(super) fn busiest(
    node: &Node,
    window: &Window,
    filter: &str,
    limit: usize,
    may_see: impl Fn(&str) -> bool,
) -> Vec<TopicRow> {
    let image = node.follower.image();
    let filter = filter.to_lowercase();
    let matches = |topic: &&std::sync::Arc<TopicImage>| {
        topic.kind() == TopicKind::Data
            && topic.name.to_lowercase().contains(&filter)
            && may_see(&topic.name)
    };
    let mut found: Vec<_> = image
        .topics()
        .filter(matches)
        .map(|topic| (traffic_rank(window.records_in(&topic.name)), topic))
        .collect();
    found
        .sort_unstable_by(|(a, a_topic), (b, b_topic)| (b, &a_topic.name).cmp(&(a, &b_topic.name)));
    let chosen = found.into_iter().take(limit.min(TOPICS_MAX));
    chosen.map(|(_, topic)| row(node, window, topic)).collect()
}

/// The rows of these topics, as far as this node leads them.
pub(super) fn named(node: &Node, window: &Window, names: &[String]) -> Vec<TopicRow> {
    let image = node.follower.image();
    let topics = names.iter().take(TOPICS_MAX).filter_map(|name| image.topic(name));
    topics.map(|topic| row(node, window, topic)).collect()
}

/// A coarse key to sort by traffic, so that rows do not swap on small changes.
fn traffic_rank(records_per_s: f64) -> u64 {
    (1.0 + records_per_s).log2().round() as u64
}

/// The limits of time and size that are in effect; negative for none.
fn retention(config: &TopicConfig) -> (i64, i64) {
    if config.cleanup_policy.delete {
        (config.retention_ms, config.retention_bytes)
    } else {
        (-1, -1)
    }
}

fn row(node: &Node, window: &Window, topic: &TopicImage) -> TopicRow {
    let limits = retention(&node.partitions.effective(&node.follower.image(), topic));
    let mut row = TopicRow {
        name: topic.name.to_string(),
        records_per_s: window.records_in(&topic.name),
        partitions: topic.partitions.len() as u64,
        retention_ms: Some(limits.0),
        retention_bytes: Some(limits.1),
        ..TopicRow::default()
    };
    let mut expiring = Vec::new();
    for part in partitions(node, topic, limits, 1) {
        row.records += part.records;
        row.bytes += part.bytes;
        expiring.push(part);
    }
    row.next = deletions(&expiring, &[]).into_iter().next();
    row
}

/// The partitions of a topic that this node leads, with their next deletions.
fn partitions(
    node: &Node,
    topic: &TopicImage,
    (retention_ms, retention_bytes): (i64, i64),
    deletions: usize,
) -> Vec<PartitionRow> {
    let indexes = (0..topic.partitions.len() as i32).map(PartitionIndex);
    let led = indexes.filter_map(|index| node.partitions.get_by_id(topic.id, index));
    led.filter(|partition| partition.leadership().is_leader)
        .map(|partition| {
            let view = partition.view();
            let pieces: Vec<_> = view.pieces().collect();
            let time = |ms: i64| Some(ms).filter(|ms| *ms >= 0);
            // The last segment is still open. It is only deleted when all of its records are too old.
            let now_ms = node.clock.now().0;
            let is_old = |newest_ms: i64| newest_ms.saturating_add(retention_ms) <= now_ms;
            let is_last_old = pieces.last().is_some_and(|last| is_old(last.max_timestamp.0));
            let listed = pieces.len().saturating_sub(usize::from(!is_last_old));
            let closed = pieces.iter().take(listed).take(deletions);
            let mut left = view.size_bytes();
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
                records: view.high_watermark - view.log_start_offset,
                bytes: view.size_bytes(),
                oldest_ms: pieces.first().and_then(|piece| time(piece.first_timestamp.0)),
                newest_ms: pieces.iter().map(|it| it.max_timestamp.0).max().and_then(time),
                expiring: expiring.collect(),
                cleanup: None,
            }
        })
        .collect()
}

/// The partitions of a topic that this node leads, without its readers.
pub(super) fn part(node: &Node, name: &str) -> TopicPart {
    let image = node.follower.image();
    let Some(topic) = image.topic(name) else { return TopicPart::default() };
    let config = node.partitions.effective(&image, topic);
    let mut parts = partitions(node, topic, retention(&config), DELETIONS_MAX);
    parts.truncate(PARTITIONS_MAX);
    for part in &mut parts {
        let partition = node.partitions.get_by_id(topic.id, PartitionIndex(part.partition));
        part.cleanup = partition.map(|it| cleanup::inspect(&it, &config, node.clock.now()));
    }
    TopicPart { parts, readers: Vec::new(), mirror: mirror::report(node, name) }
}

/// The groups coordinated here that have committed offsets for a topic. Reads records for their times.
pub(super) fn readers(node: &Node, topic: &str) -> Vec<Reader> {
    let mut groups = groups(node, |tp| *tp.topic == *topic);
    groups.retain(|group| !group.partitions.is_empty());
    groups.sort_unstable_by(|a, b| a.id.cmp(&b.id));
    groups.truncate(READERS_MAX);
    measure(node, groups.iter_mut().flat_map(|group| &mut group.partitions), true);
    let next = |it: &PartitionProgress| (it.tp.partition.0, it.committed.offset.0);
    let reader = |group: &GroupProgress| Reader {
        group: group.id.to_string(),
        lag_ms: group.lag_ms().unwrap_or(0),
        lag_records: group.lag_records(),
        offsets: group.partitions.iter().map(next).collect(),
    };
    groups.iter().map(reader).collect()
}

/// The next deletions of all partitions, and which groups have not read them.
pub(crate) fn deletions(parts: &[PartitionRow], readers: &[Reader]) -> Vec<Deletion> {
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
        self.records += end - base;
        self.bytes += bytes;
        for reader in readers {
            let read = reader.offsets.get(&partition).copied().unwrap_or(end);
            if read < end {
                *self.unread.entry(reader.group.clone()).or_default() += end - read.max(base);
            }
        }
    }
}

/// The rows of several nodes as one list, the busiest first.
pub(crate) fn merge(parts: Vec<Vec<TopicRow>>) -> Vec<TopicRow> {
    let mut rows: Vec<TopicRow> = Vec::new();
    for part in parts.into_iter().flatten() {
        let Some(row) = rows.iter_mut().find(|row| row.name == part.name) else {
            rows.push(part);
            continue;
        };
        row.records += part.records;
        row.bytes += part.bytes;
        row.records_per_s = rounded(row.records_per_s + part.records_per_s);
        let earlier = |next: &Deletion| part.next.as_ref().is_none_or(|it| next.at_ms < it.at_ms);
        if !row.next.as_ref().is_some_and(earlier) {
            row.next = part.next;
        }
    }
    let rank = |row: &TopicRow| traffic_rank(row.records_per_s);
    rows.sort_unstable_by(|a, b| (rank(b), &a.name).cmp(&(rank(a), &b.name)));
    rows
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
    fn merge_sums_the_rows_of_all_nodes() {
        let row = |name: &str, records, records_per_s, at_ms: Option<i64>| TopicRow {
            name: name.to_owned(),
            records,
            records_per_s,
            next: at_ms.map(|at_ms| Deletion { at_ms, ..Deletion::default() }),
            ..TopicRow::default()
        };
        let merged = merge(vec![
            vec![row("a", 1, 1.0, Some(7)), row("b", 5, 0.0, None)],
            vec![row("b", 6, 9.0, Some(3)), row("a", 2, 0.0, Some(9))],
        ]);
        assert_eq!(merged, [row("b", 11, 9.0, Some(3)), row("a", 3, 1.0, Some(7))]);
    }
}
