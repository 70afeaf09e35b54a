//! Applies acknowledgements, and tracks the records that were set aside.

use vltava_protocol::ids::{Offset, Timestamp};

use super::partition::SharePartition;
use super::request::{
    AcknowledgeType, Acknowledgement, PartitionRequest, PartitionResponse, SetAside, ShareResponse,
};
use super::run::{Reason, Run, RunState};
use super::settings::ShareSettings;
use super::{Requester, ShareState};
use crate::group::ids::TopicIdPartition;

/// The maximum number of set-aside runs that a partition remembers.
const SET_ASIDE_MAX: usize = 10_000;
/// The maximum number of records that are copied to the dead letter topic at a time.
const COPIED_MAX: usize = 100;

impl ShareState {
    /// Applies the acknowledgements for one partition, all or none, and then its gaps. Returns whether the
    /// acknowledgements were applied.
    pub(super) fn apply_acknowledgements(
        &mut self,
        request: &PartitionRequest,
        is_retry: bool,
        by: Requester<'_>,
    ) -> bool {
        let Some(partition) = self.partitions.get_mut(&request.id) else {
            return request.acknowledgements.is_empty();
        };
        // As in Kafka, acknowledgements for deleted records are never rejected.
        let log_start = request.log_start.unwrap_or(partition.log_start);
        let acks = &request.acknowledgements;
        let is_valid = acks.iter().filter(|ack| ack.last >= log_start).all(|ack| {
            let from = ack.first.max(log_start);
            partition.is_held_by(from, ack.last, by)
                || is_retry && partition.may_be_applied_already(ack, from, by)
        });
        if is_valid {
            let parts = || acks.iter().flat_map(Acknowledgement::parts);
            let released = parts().filter(|(.., kind)| *kind == AcknowledgeType::Release);
            let released = released.map(|(first, last, _)| last.0.abs_diff(first.0) + 1);
            let released = released.fold(0, u64::saturating_add);
            for (first, last, kind) in parts() {
                // In a retry, the member may no longer hold some of the records.
                for first in partition.open.select(first..=last, |run| by.holds(run)) {
                    partition.acknowledge(first, kind, released, by);
                }
            }
        }
        for &(first, last) in request.gaps.iter().filter(|(first, last)| first <= last) {
            partition.drop_gap(first..=last);
        }
        is_valid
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
    /// The runs that overlap a range, with the first and last offset of each overlap.
    fn overlaps(
        &self,
        first: Offset,
        last: Offset,
    ) -> impl Iterator<Item = (Offset, Offset, &Run)> {
        let runs = self.open.overlapping(first..=last);
        runs.map(move |(from, run)| (first.max(from), last.min(run.last), run))
    }

    /// Whether a member holds all records of a range.
    fn is_held_by(&self, from: Offset, to: Offset, by: Requester<'_>) -> bool {
        let mut next = from;
        for (first, last, run) in self.overlaps(from, to) {
            if first != next || !by.holds(run) {
                return false;
            }
            next = last.next();
        }
        next > to
    }

    /// Whether an earlier attempt may have applied an acknowledgement from this offset on. If so, no record
    /// that it completes is open, unless the member still holds it.
    fn may_be_applied_already(
        &self,
        ack: &Acknowledgement,
        from: Offset,
        by: Requester<'_>,
    ) -> bool {
        self.overlaps(from, ack.last).all(|(first, last, run)| {
            by.holds(run) || !ack.types_of(first, last).iter().any(|it| it.completes())
        })
    }

    /// Ends or extends the delivery of a run. The request releases `released` records of the partition.
    fn acknowledge(
        &mut self,
        first: Offset,
        kind: AcknowledgeType,
        released: u64,
        by: Requester<'_>,
    ) {
        match kind {
            AcknowledgeType::Gap | AcknowledgeType::Accept => _ = self.open.remove(first),
            AcknowledgeType::Release => self.open.update(first, |run| {
                run.fail(by.settings, by.now);
                run.limit_batch_after_release(released, by.settings);
            }),
            AcknowledgeType::Reject => self.open.update(first, |run| {
                run.state = RunState::set_aside(Reason::Rejected, by.now);
            }),
            AcknowledgeType::Renew => self.open.update(first, |run| run.renew(by.lock_deadline())),
            AcknowledgeType::Unsent => self.open.update(first, |run| {
                run.deliveries = run.deliveries.saturating_sub(1);
                run.state = RunState::READY;
            }),
        }
    }

    /// The next set-aside records that are not in the dead letter topic yet.
    pub(super) fn to_copy(&self, settings: &ShareSettings) -> Vec<SetAside> {
        if settings.dead_letter_topic.is_none() {
            return Vec::new();
        }
        let uncopied = self.open.uncopied().flat_map(|(first, run)| run.set_aside_records(first));
        uncopied.take(COPIED_MAX).collect()
    }

    fn mark_copied(&mut self, copied: &[SetAside]) {
        for SetAside { offset, reason, at, .. } in copied.iter().copied() {
            let is_same = |run: &Run| run.state == RunState::set_aside(reason, at);
            for first in self.open.select(offset..=offset, is_same) {
                let state = RunState::SetAside { reason, at, is_copied: true };
                self.open.update(first, |run| run.state = state);
            }
        }
    }

    /// Drops the oldest set-aside records if there are too many: first those that the dead letter topic has,
    /// and never those that must still be copied.
    pub(super) fn limit_set_aside(&mut self, settings: &ShareSettings, now: Timestamp) {
        let copied = self.open.copied();
        let uncopied = self.open.uncopied();
        let droppable = if settings.dead_letter_topic.is_some() { 0 } else { uncopied.len() };
        let excess = (copied.len() + droppable).saturating_sub(SET_ASIDE_MAX);
        let dropped = copied.chain(uncopied).take(excess).map(|(first, _)| first);
        for first in dropped.collect::<Vec<_>>() {
            self.drop_run(first, now);
        }
    }
}

impl Run {
    /// The deliveries that count toward `share.delivery.count.limit`.
    pub(super) fn attempts(&self) -> u16 {
        self.deliveries.saturating_sub(self.uncounted_deliveries)
    }

    /// Schedules the next delivery after a failed one, or sets the records aside after the last attempt.
    pub(super) fn fail(&mut self, settings: &ShareSettings, now: Timestamp) {
        let delay = settings.delay_after(self.attempts());
        self.state = if self.attempts() >= settings.deliveries_max {
            RunState::set_aside(Reason::Undeliverable, now)
        } else {
            RunState::ready_at(Timestamp(now.0.saturating_add(delay)))
        };
    }

    /// The records of the run, if they were set aside.
    pub(super) fn set_aside_records(
        &self,
        first: Offset,
    ) -> impl DoubleEndedIterator<Item = SetAside> {
        (first.0..=self.last.0).map(Offset).filter_map(|offset| {
            let RunState::SetAside { reason, at, .. } = self.state else { return None };
            Some(SetAside { offset, reason, at, deliveries: self.deliveries })
        })
    }
}
