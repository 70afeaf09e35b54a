//! An operator's changes to a share group: resetting and deleting offsets, and redriving records.

use std::collections::BTreeSet;

use vltava_protocol::ids::{Offset, Timestamp, TopicId};

use super::partition::SharePartition;
use super::records::ShareKey;
use super::request::{MemberRequest, SessionEnd};
use super::run::{Run, RunState};
use super::{Requester, ShareState};
use crate::group::ids::{MemberId, TopicIdPartition};

/// The progress of a share group in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareOffset {
    pub partition: TopicIdPartition,
    /// The first offset that is not done.
    pub start: Offset,
    /// How many later offsets are done.
    pub done_ahead: i64,
    /// Whether the group has read records, or an operator has set its offset.
    pub has_moved: bool,
}

/// An operator's change to a share group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareChange {
    /// AlterShareGroupOffsets: each partition starts again at this offset. The group must have no members,
    /// and is created if it does not exist.
    Reset(Vec<(TopicIdPartition, Offset)>),
    /// Like `Reset`, but the group may have members. Acknowledgements for the records that they hold are
    /// rejected.
    Restart(Vec<(TopicIdPartition, Offset)>),
    /// DeleteShareGroupOffsets. The group must have no members.
    Delete(Vec<TopicId>),
    /// Delivers set-aside records again: the one at each offset, or all of the partition for `None`. An empty
    /// list stands for all partitions.
    Redrive(Vec<(TopicIdPartition, Option<Offset>)>),
}

/// Deliveries that a reset has voided. Their member may still be processing the records.
#[derive(Clone, Debug)]
pub(super) struct Voided {
    partition: TopicIdPartition,
    member_id: MemberId,
    offsets: Vec<Offset>,
    /// When their lock would have expired.
    until: Timestamp,
}

impl ShareState {
    /// DescribeShareGroupOffsets.
    pub(in crate::group) fn offsets(&self) -> Vec<ShareOffset> {
        let offsets = self.partitions.iter().map(|(&partition, state)| ShareOffset {
            partition,
            start: state.start(),
            done_ahead: state.done_ahead(),
            has_moved: state.progress.has_moved,
        });
        offsets.collect()
    }

    /// Restarts each partition at an offset, and voids the deliveries in progress.
    pub(in crate::group) fn reset(&mut self, offsets: &[(TopicIdPartition, Offset)]) {
        for &(partition, offset) in offsets {
            let state = self.partitions.entry(partition).or_default();
            for (first, run) in state.open.held() {
                if let RunState::Held { by, until, .. } = &run.state {
                    let member_id = by.member_id.clone();
                    let until = *until;
                    let offsets = (first.0..=run.last.0).map(Offset).collect();
                    self.voided.push(Voided { partition, member_id, offsets, until });
                }
            }
            state.open.clear();
            state.set_end(offset.max(Offset::ZERO));
        }
    }

    /// Removes the partitions of these topics. Returns the keys that need a tombstone.
    pub(in crate::group) fn delete_topics(&mut self, topics: &[TopicId]) -> Vec<ShareKey> {
        let keys = self.keys().filter(|key| topics.contains(&key.partition.0)).collect();
        self.partitions.retain(|(topic, _), _| !topics.contains(topic));
        keys
    }

    /// Executes [`ShareChange::Redrive`]. Returns the number of records.
    pub(in crate::group) fn redrive(
        &mut self,
        selection: &[(TopicIdPartition, Option<Offset>)],
    ) -> u64 {
        let all: Vec<_> = self.partitions.keys().map(|id| (*id, None)).collect();
        let selection: BTreeSet<_> =
            if selection.is_empty() { &all } else { selection }.iter().collect();
        let mut count = 0;
        for (id, offset) in selection {
            let Some(SharePartition { open, .. }) = self.partitions.get_mut(id) else { continue };
            let redriven = match offset {
                Some(offset) => open.select(*offset..=*offset, Run::is_set_aside),
                None => open.copied().chain(open.uncopied()).map(|(first, _)| first).collect(),
            };
            for first in redriven {
                count += open.get(first).count(first);
                open.update(first, |run| *run = Run::new(run.last, run.key, RunState::READY));
            }
        }
        count
    }

    /// Drops the voided deliveries that a request ends, and those whose locks have expired.
    pub(super) fn settle_voided(&mut self, request: &MemberRequest, now: Timestamp) {
        let is_closed = request.session_end == Some(SessionEnd::Closed);
        self.voided.retain_mut(|voided| {
            if voided.member_id == request.member_id
                && let Some(partition) =
                    request.partitions.iter().find(|it| it.id == voided.partition)
            {
                let is_ended = |offset| {
                    partition.acknowledgements.iter().any(|ack| ack.ends_delivery_of(offset))
                };
                voided.offsets.retain(|offset| !is_closed && !is_ended(*offset));
            }
            !voided.offsets.is_empty() && voided.until > now
        });
    }

    /// Whether a member may still be processing voided deliveries.
    pub(super) fn has_voided(&self, member_id: &MemberId) -> bool {
        self.voided.iter().any(|it| it.member_id == *member_id)
    }

    /// Whether a member must wait for voided deliveries before it acquires records of a partition. It waits
    /// for its own, whose acknowledgements would be applied to the new deliveries, and with
    /// `share.order=key` for those of all members.
    pub(super) fn waits_for_voided(&self, partition: TopicIdPartition, by: Requester<'_>) -> bool {
        let mut voided = self.voided.iter().filter(|it| it.partition == partition);
        voided.any(|it| by.settings.is_ordered || it.member_id == by.holder.member_id)
    }
}
