//! Groups that have members, but have never committed an offset.
//!
//! Their positions are unknown. But if they hang, then at least the records that have arrived since the
//! partitions were assigned are unread.

use std::collections::HashMap;

use vltava_coordinator::group::ids::GroupId;
use vltava_findings::stats::HungMember;
use vltava_node::Node;
use vltava_node::access::lag::{Lag, lags};
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName, TopicPartition};

use super::group_report::members;
use super::progress::GroupProgress;

/// Groups that are tracked at a time.
const GROUPS_MAX: usize = 100;
/// Most clients commit every five seconds, but some work for longer on what they have read.
const SILENT_MS_MIN: i64 = 60_000;

/// For each such group, how many records have arrived since its partitions were assigned.
#[derive(Default)]
pub(super) struct FirstCommits(HashMap<GroupId, Start>);

/// When the members got their partitions.
struct Start {
    /// The last change of the group. The next one may assign other partitions.
    changed_at: Timestamp,
    at_ms: i64,
    /// The sum of the end offsets of all partitions.
    end: i64,
    stats: HungMember,
}

/// What a group reads.
struct Assigned<'a> {
    group: &'a GroupProgress,
    client_id: String,
    partitions: Vec<(TopicPartition, Offset)>,
}

impl FirstCommits {
    /// May send requests to other nodes.
    pub(super) fn update(&mut self, node: &Node, groups: &[GroupProgress], now_ms: i64) {
        let is_new = |group: &&GroupProgress| group.members > 0 && group.partitions.is_empty();
        let waiting: Vec<_> = groups
            .iter()
            .filter(is_new)
            .take(GROUPS_MAX)
            .filter_map(|group| assigned(node, group))
            .collect();
        let positions: Vec<_> =
            waiting.iter().flat_map(|it| it.partitions.iter().cloned()).collect();
        let mut lags = lags(node, &positions, false).into_iter();
        let mut before = std::mem::take(&mut self.0);
        for Assigned { group, client_id, partitions } in waiting {
            let ends: Vec<_> = lags.by_ref().take(partitions.len()).collect();
            // Nobody can read records after an open transaction.
            let stable = |lag: &Lag| lag.end_offset.0 - lag.records + lag.readable;
            let end = ends.iter().map(|lag| lag.as_ref().map(stable)).sum::<Option<i64>>();
            let known = before.remove(&group.id).filter(|it| it.changed_at == group.last_active);
            let start = match (known, end) {
                (Some(mut start), Some(end)) => {
                    start.stats.lag_records = (end - start.end).max(0);
                    start.stats.idle_ms = now_ms - start.at_ms;
                    start
                }
                // A partition is unavailable.
                (Some(start), None) => start,
                (None, None) => continue,
                (None, Some(end)) => {
                    let partitions = partitions.len() as u64;
                    let stats = HungMember { client_id, partitions, ..HungMember::default() };
                    Start { changed_at: group.last_active, at_ms: now_ms, end, stats }
                }
            };
            self.0.insert(group.id.clone(), start);
        }
    }

    /// One client of the group, and all that the group has not committed for too long.
    pub(super) fn missing(&self, group: &GroupId) -> Option<HungMember> {
        let stats = &self.0.get(group)?.stats;
        let is_missing = stats.lag_records > 0 && stats.idle_ms > SILENT_MS_MIN;
        is_missing.then(|| stats.clone())
    }
}

fn assigned<'a>(node: &Node, group: &'a GroupProgress) -> Option<Assigned<'a>> {
    let metadata = node.follower.image();
    let context = node.groups.context_of(&group.id).ok()?;
    let members =
        context.read(|shard| Some(members(shard.group(&group.id)?, &metadata))).ok()??;
    let client_id = members.iter().find(|it| !it.assignment.is_empty())?.client_id.clone();
    let topics = members.iter().flat_map(|member| &member.assignment);
    let partitions = topics.flat_map(|it| {
        let topic = TopicName::new(&it.topic);
        it.partitions.iter().map(move |partition| {
            let (topic, partition) = (topic.clone(), PartitionIndex(*partition));
            (TopicPartition { topic, partition }, Offset(0))
        })
    });
    Some(Assigned { group, client_id, partitions: partitions.collect() })
}
