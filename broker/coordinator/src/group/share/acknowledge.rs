//! Applies acknowledgements, and tracks the records that were set aside.

use vltava_protocol::ids::{Offset, Timestamp};

use super::partition::{Reason, Run, RunState, SharePartition};
use super::request::{
    AcknowledgeType, Acknowledgement, PartitionRequest, PartitionResponse, SetAside, ShareResponse,
};
use super::settings::ShareSettings;
use super::{Requester, ShareState};
use crate::group::ids::{MemberId, TopicIdPartition};

/// The maximum number of set-aside runs that a partition remembers.
const SET_ASIDE_MAX: usize = 10_000;
/// The maximum number of records that are copied to the dead letter topic at a time.
const COPIED_MAX: usize = 100;

impl ShareState {
    /// Applies the acknowledgements for one partition, all or none. Returns whether they were applied.
    pub(super) fn apply_acknowledgements(
        &mut self,
        request: &PartitionRequest,
        is_retry: bool,
        by: Requester<'_>,
    ) -> bool {
        if let Some(offset) = request.initial_offset {
            self.partitions
                .entry(request.id)
                .or_insert_with(|| SharePartition::starting_at(offset));
        }
        let Some(partition) = self.partitions.get_mut(&request.id) else {
            return request.acknowledgements.is_empty();
        };
        // Deleted records are done, so acknowledgements for them are ignored instead of rejected.
        let log_start = request.log_start.unwrap_or(Offset::ZERO);
        partition.drop_before(log_start);
        let acks = request.acknowledgements.iter().filter_map(|ack| ack.starting_at(log_start));
        let acks: Vec<_> = acks.collect();

        let member_id = &by.holder.member_id;
        let is_valid = |ack| {
            partition.is_held_by(ack, member_id)
                || is_retry && partition.may_be_applied_already(ack, member_id)
        };
        if !acks.iter().all(is_valid) {
            return false;
        }
        for ack in &acks {
            partition.acknowledge(ack, by);
        }
        true
    }

    /// Records that the leader has copied records to the dead letter topic. Responds with the next ones.
    pub(in crate::group) fn mark_copied(
        &mut self,
        partition: TopicIdPartition,
        copied: &[SetAside],
        settings: &ShareSettings,
    ) -> ShareResponse {
        let mut response = PartitionResponse::default();
        if let Some(partition) = self.partitions.get_mut(&partition) {
            partition.mark_copied(copied);
            response.to_copy = partition.to_copy(settings);
        }
        ShareResponse { partitions: vec![response], ..ShareResponse::default() }
    }
}

impl SharePartition {
    /// The runs that overlap the range of an acknowledgement, with the first and last offset of each overlap.
    fn overlaps(&self, ack: &Acknowledgement) -> impl Iterator<Item = (Offset, Offset, &Run)> {
        let Acknowledgement { first, last, .. } = *ack;
        let from = self.open.range(..=first).next_back().map_or(first, |(from, _)| *from);
        let runs = self.open.range(from..=last).filter(move |(_, run)| run.last >= first);
        runs.map(move |(from, run)| (first.max(*from), last.min(run.last), run))
    }

    /// Whether a member holds all records of an acknowledgement.
    fn is_held_by(&self, ack: &Acknowledgement, member_id: &MemberId) -> bool {
        let mut next = ack.first;
        for (first, last, run) in self.overlaps(ack) {
            if first != next || !run.is_held_by(member_id) {
                return false;
            }
            next = last.next();
        }
        next > ack.last
    }

    /// Whether an earlier attempt may have applied this acknowledgement. If so, no record that it completes
    /// is open, unless the member still holds it.
    fn may_be_applied_already(&self, ack: &Acknowledgement, member_id: &MemberId) -> bool {
        self.overlaps(ack).all(|(first, last, run)| {
            run.is_held_by(member_id) || !ack.types_of(first, last).iter().any(|it| it.completes())
        })
    }

    fn acknowledge(&mut self, ack: &Acknowledgement, by: Requester<'_>) {
        if let [kind] = ack.types[..] {
            return self.acknowledge_range(ack.first, ack.last.next(), kind, by);
        }
        let mut first = ack.first;
        for same in ack.types.chunk_by(|a, b| a == b) {
            let end = first + same.len() as i64;
            self.acknowledge_range(first, end, same[0], by);
            first = end;
        }
    }

    /// `end` is exclusive.
    fn acknowledge_range(
        &mut self,
        first: Offset,
        end: Offset,
        kind: AcknowledgeType,
        by: Requester<'_>,
    ) {
        self.split_at(first);
        self.split_at(end);
        // In a retry, the member may no longer hold some of the records.
        let held =
            self.open.range(first..end).filter(|(_, run)| run.is_held_by(&by.holder.member_id));
        let held: Vec<Offset> = held.map(|(first, _)| *first).collect();
        for first in held {
            self.mark_changed(first);
            let run = self.open.get_mut(&first).expect("the run was just found");
            match kind {
                AcknowledgeType::Gap | AcknowledgeType::Accept => _ = self.open.remove(&first),
                AcknowledgeType::Release => run.release(by.settings, by.now),
                AcknowledgeType::Reject => {
                    run.state = RunState::set_aside(Reason::Rejected, by.now);
                }
                AcknowledgeType::Renew => {
                    if let RunState::Held { until, .. } = &mut run.state {
                        *until = by.lock_deadline();
                    }
                }
                AcknowledgeType::Unsent => {
                    run.deliveries = run.deliveries.saturating_sub(1);
                    // A suspect remains a suspect.
                    let is_lost = run.is_held_alone();
                    run.state =
                        RunState::Ready { not_before: Timestamp(0), is_lost, expired: None };
                }
            }
        }
    }

    /// The next set-aside records that are not in the dead letter topic yet.
    pub(super) fn to_copy(&self, settings: &ShareSettings) -> Vec<SetAside> {
        if settings.dead_letter_topic.is_none() {
            return Vec::new();
        }
        let uncopied = self.set_aside().filter(|(_, is_copied)| !is_copied);
        uncopied.map(|(record, _)| record).take(COPIED_MAX).collect()
    }

    fn mark_copied(&mut self, copied: &[SetAside]) {
        for record in copied {
            self.split_at(record.offset);
            self.split_at(record.offset.next());
            if let Some(Run { state: RunState::SetAside { at, is_copied, .. }, .. }) =
                self.open.get_mut(&record.offset)
                && *at == record.at
            {
                *is_copied = true;
                self.mark_changed(record.offset);
            }
        }
    }

    /// Drops the oldest set-aside records if there are too many, except those that must still be copied.
    pub(super) fn limit_set_aside(&mut self, settings: &ShareSettings) {
        if self.open.len() <= SET_ASIDE_MAX {
            return;
        }
        let is_needed = |is_copied: bool| !is_copied && settings.dead_letter_topic.is_some();
        let droppable = self.open.iter().filter(|(_, run)| {
            matches!(run.state, RunState::SetAside { is_copied, .. } if !is_needed(is_copied))
        });
        let droppable: Vec<Offset> = droppable.map(|(first, _)| *first).collect();
        for first in &droppable[..droppable.len().saturating_sub(SET_ASIDE_MAX)] {
            self.open.remove(first);
            self.mark_changed(*first);
        }
    }
}

impl Run {
    /// Schedules the next delivery after a failed one, or sets the records aside after the last attempt.
    pub(super) fn release(&mut self, settings: &ShareSettings, now: Timestamp) {
        let attempts = self.deliveries.saturating_sub(self.uncounted_deliveries);
        self.state = if attempts >= settings.deliveries_max {
            RunState::set_aside(Reason::Undeliverable, now)
        } else {
            RunState::ready_at(Timestamp(now.0.saturating_add(settings.delay_after(attempts))))
        };
    }
}
