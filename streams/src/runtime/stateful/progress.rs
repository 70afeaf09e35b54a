//! When a task writes how far it has come, and when that may be committed as its offsets.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use vltava_protocol::ids::Offset;

use super::StatefulExecutor;
use super::steps::Reached;
use crate::state::output::Output;

/// An entry with neither outputs nor rows of stores follows the one before after this time at the earliest.
/// Otherwise a filter that drops all records would sync the disk for each read.
const ENTRY_INTERVAL: Duration = Duration::from_millis(500);
/// The most steps that wait for the delivery of an earlier one. An output that is small and cannot be
/// delivered would otherwise let them, and the changelog, grow without limit.
const UNDELIVERED_MAX: usize = 10_000;

/// The progress of a task within one leadership.
#[derive(Default)]
pub(super) struct Progress {
    last_entry: Option<Instant>,
    /// When to write the positions and deliveries that are in no entry yet.
    due: Option<Instant>,
    /// The committed steps whose positions are not committable yet, each with the end of its entry.
    committed: VecDeque<(Offset, Reached)>,
    /// The last committable step, with the end of its entry.
    committable: Option<(Offset, Reached)>,
}

impl Progress {
    /// Records that a position or a delivered sequence has advanced.
    pub(super) fn on_unwritten(&mut self, now: Instant) {
        self.due = Some(self.last_entry.map_or(now, |last| last + ENTRY_INTERVAL));
    }

    pub(super) fn on_entry(&mut self, now: Instant) {
        (self.last_entry, self.due) = (Some(now), None);
    }

    pub(super) fn on_committed(&mut self, end: Offset, reached: Reached) {
        self.committed.push_back((end, reached));
    }

    /// Whether the task should wait because too many steps are not committable.
    pub(super) fn is_full(&self) -> bool {
        self.committed.len() >= UNDELIVERED_MAX
    }

    /// When the next entry is needed, even if nothing else changes.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }
}

impl StatefulExecutor {
    /// Requests an entry for the progress if it is due, or if the task will not read on.
    pub(super) fn write_progress_if_due(&mut self) {
        let Some(due) = self.progress.due else { return };
        let pipeline = &self.pipeline;
        if due <= self.now || pipeline.is_paused() || pipeline.is_ending() || self.is_stopped() {
            (self.has_changes, self.progress.due) = (true, None);
        }
    }

    /// Makes the positions of the steps committable whose outputs are delivered. A task that has stopped and
    /// `cannot_deliver` does not wait for that: its outputs are in the changelog, and it can be reset only
    /// when its offsets are committed. Nor does a paused task wait for a partition that no longer exists.
    pub(super) fn update_committable(&mut self, cannot_deliver: bool) {
        let is_stuck = cannot_deliver
            && (self.is_stopped() || self.pipeline.is_paused() && self.is_output_missing());
        let undelivered =
            self.delivery.oldest_entry().filter(|_| !is_stuck).unwrap_or(Offset(i64::MAX));
        let Progress { committed, committable, .. } = &mut self.progress;
        while let Some((end, reached)) = committed.pop_front_if(|it| it.0 <= undelivered) {
            self.inputs.first().set_events(reached.events);
            for (status, position) in self.inputs.statuses().zip(&reached.positions) {
                status.set_committable(*position);
            }
            *committable = Some((end, reached));
        }
    }

    /// The last committable step. `None` unless there is one in this leadership, and all outputs up to it are
    /// delivered.
    pub(super) fn delivered(&self) -> Option<&Reached> {
        let (end, reached) = self.progress.committable.as_ref()?;
        self.delivery.oldest_entry().is_none_or(|oldest| *end <= oldest).then_some(reached)
    }

    /// Requests an entry, unless a step is about to become committable.
    pub(super) fn write_progress_now(&mut self) {
        self.has_changes |= self.steps.are_committed() && self.progress.committed.is_empty();
    }

    /// Whether the topic of the oldest undelivered output was deleted, or created again with fewer
    /// partitions.
    fn is_output_missing(&self) -> bool {
        let is_deleted = |output: &Output| self.pipeline.access().topic(&output.tp.topic).is_none();
        self.delivery.oldest().is_some_and(is_deleted) || self.is_output_removed()
    }

    /// Whether the topic of the oldest undelivered output has too few partitions. The task then waits: in
    /// another partition, the output could follow newer records of its key. And this node may only be behind.
    pub(super) fn is_output_removed(&self) -> bool {
        self.delivery.oldest().is_some_and(|output| {
            let topic = self.pipeline.access().topic(&output.tp.topic);
            topic.is_some_and(|topic| topic.partitions <= output.tp.partition.0)
        })
    }
}
