//! Asks the leaders of the partitions for their parts of a page, and combines these.

use std::collections::{BTreeMap, VecDeque};

use serde::Serialize;
use vltava_base::tasks::Tasks;
use vltava_metadata::image::TopicImage;
use vltava_protocol::ids::{NodeId, PartitionIndex};

use super::cursor::{Cursor, Position};
use super::merge::merge;
use super::scan::{
    Browse, BrowsePart, Gap, GapReason, PartitionPart, Reading, Unread, UnreadReason,
};
use super::shown::ShownRecord;
use crate::collect::Collector;

/// The records between two cursors.
#[derive(Debug, Default, Serialize)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts of a response")]
pub struct Page {
    /// The newest first.
    pub records: Vec<ShownRecord>,
    /// The cursors before and after the records.
    older: String,
    newer: String,
    /// Whether a partition that was read has offsets beyond that cursor.
    has_older: bool,
    has_newer: bool,
    pub unread: Vec<Unread>,
    /// The partitions that were read, but whose logs end at a damaged batch.
    damaged: Vec<i32>,
    gaps: Vec<Gap>,
    scanned_records: u64,
    /// Whether the page is not full because the time was over. The next one continues the search.
    is_out_of_time: bool,
    /// Whether records were only matched and shown as bytes, because the registry did not respond.
    lacks_schemas: bool,
    unanswered: Vec<i32>,
}

/// The responses of the leaders.
pub struct Parts {
    pub parts: Vec<BrowsePart>,
    /// The nodes that did not respond, each with the partitions that it leads.
    unanswered: Vec<(NodeId, Vec<i32>)>,
}

/// Sends each leader the positions of its partitions, concurrently. No partition goes to two nodes.
pub async fn ask_leaders(collector: &Collector, topic: &TopicImage, query: &Browse) -> Parts {
    let mut by_leader: BTreeMap<NodeId, Vec<(i32, Position)>> = BTreeMap::new();
    for &(index, position) in &query.positions {
        if let Some(leader) = collector.access().leadership(topic, PartitionIndex(index)).leader {
            by_leader.entry(leader).or_default().push((index, position));
        }
    }
    let mut tasks = Tasks::default();
    let mut pending = Vec::new();
    for (node, positions) in by_leader {
        let partitions: Vec<_> = positions.iter().map(|(index, _)| *index).collect();
        let collector = collector.clone();
        let query = Browse { positions, ..query.clone() };
        let response = tasks.spawn(async move {
            if node == collector.access().node_id() {
                collector.query_local(query).await.ok()
            } else {
                collector.query_node(node, &query).await
            }
        });
        pending.push((node, partitions, response));
    }
    let mut all = Parts { parts: Vec::new(), unanswered: Vec::new() };
    for (node, partitions, response) in pending {
        match response.await {
            Ok(Some(part)) => all.parts.push(part),
            _ => all.unanswered.push((node, partitions)),
        }
    }
    all
}

impl Page {
    /// `query` has the positions of consecutive partitions.
    pub fn new(query: &Browse, Parts { parts, unanswered }: Parts) -> Self {
        let mut page = Self::default();
        let mut partitions = Vec::new();
        let mut reasons = BTreeMap::new();
        for (node, led) in unanswered {
            page.unanswered.push(node.0);
            reasons.extend(led.into_iter().map(|index| (index, UnreadReason::Unanswered)));
        }
        for part in parts {
            page.scanned_records += part.scanned_records;
            page.is_out_of_time |= part.is_out_of_time;
            page.lacks_schemas |= part.lacks_schemas;
            reasons.extend(part.unread.iter().map(|it| (it.partition, it.reason)));
            partitions.extend(part.partitions);
        }
        partitions.sort_unstable_by_key(|it| it.lane.partition);
        page.take_records(query, &mut partitions);
        let (mut older, mut newer) = (Vec::new(), Vec::new());
        for &(partition, position) in &query.positions {
            let found = partitions.binary_search_by_key(&partition, |it| it.lane.partition);
            let [low, high] = if let Ok(found) = found {
                page.damaged.extend(reasons.contains_key(&partition).then_some(partition));
                page.add_cuts(query.reading, &partitions[found]).map(Position::Before)
            } else {
                let reason = reasons.get(&partition).copied().unwrap_or(UnreadReason::NoLeader);
                page.unread.push(Unread { partition, reason });
                [position; 2]
            };
            older.push(low);
            newer.push(high);
        }
        let first = query.positions.first().map_or(0, |(first, _)| *first);
        let cursor = |positions| Cursor { topic: query.topic, first, positions }.to_string();
        Self { older: cursor(older), newer: cursor(newer), ..page }
    }

    /// Merges the lanes, and so moves their cuts.
    fn take_records(&mut self, query: &Browse, partitions: &mut [PartitionPart]) {
        let mut lanes: Vec<_> = partitions.iter().map(|it| it.lane.clone()).collect();
        let taken = merge(&mut lanes, query.limit, &mut |_, _| false);
        let mut records = Vec::new();
        for (partition, lane) in partitions.iter_mut().zip(lanes) {
            partition.lane = lane;
            records.push(VecDeque::from(std::mem::take(&mut partition.records)));
        }
        self.records = taken.iter().filter_map(|(index, _)| records[*index].pop_front()).collect();
        self.is_out_of_time &= self.records.len() < query.limit;
        if query.reading == Reading::Newer {
            self.records.reverse();
        }
    }

    /// Notes what lies beyond the page in a partition, and returns the cuts before and after the page.
    fn add_cuts(&mut self, reading: Reading, part: &PartitionPart) -> [i64; 2] {
        let PartitionPart { lane, start, end, gap, .. } = part;
        let (low, high) = (lane.from.min(lane.cut()), lane.from.max(lane.cut()));
        self.has_older |= low > *start;
        self.has_newer |= high < *end;
        self.gaps.extend(*gap);
        if reading == Reading::Follow && low > lane.until {
            let partition = lane.partition;
            let reason = GapReason::TooFast;
            self.gaps.push(Gap { partition, reason, from: Some(lane.until), to: low });
        }
        [low, high]
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::TopicId;

    use super::super::merge::{Direction, Lane};
    use super::*;

    #[test]
    fn page_names_a_partition_whose_log_ends_at_damage() {
        let query = Browse {
            topic: TopicId::ZERO,
            positions: (0..3).map(|partition| (partition, Position::End)).collect(),
            reading: Reading::Older,
            text: None,
            key: None,
            header: None,
            is_committed: false,
            limit: 1,
            value_bytes: 1,
        };
        let read = |partition| {
            let lane = Lane::new(partition, Direction::Older, 0, 0);
            PartitionPart { lane, records: Vec::new(), start: 0, end: 0, gap: None }
        };
        let unread = |partition| Unread { partition, reason: UnreadReason::Unreadable };
        let part = BrowsePart {
            partitions: vec![read(0), read(1)],
            unread: vec![unread(1), unread(2)],
            ..BrowsePart::default()
        };
        let page = Page::new(&query, Parts { parts: vec![part], unanswered: Vec::new() });
        assert_eq!((page.damaged, page.unread), (vec![1], vec![unread(2)]));
    }
}
