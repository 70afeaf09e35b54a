//! When a task writes how far it has come, and when that may be committed as its offsets.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use vltava_protocol::ids::Offset;

use super::StatefulExecutor;
use crate::log_access::Position;

/// An entry with neither outputs nor rows of stores follows the one before after this time at the earliest.
/// Otherwise a filter that drops all records would sync the disk for each read.
const ENTRY_INTERVAL: Duration = Duration::from_millis(500);

/// The progress of a task within one leadership.
#[derive(Default)]
pub(super) struct Progress {
    last_entry: Option<Instant>,
    /// When to write the positions and deliveries that are in no entry yet.
    due: Option<Instant>,
    /// The committed steps whose positions are not committable yet, each with the end of its entry.
    committed: VecDeque<(Offset, Vec<Position>)>,
}

impl Progress {
    /// Records that a position or a delivered sequence has advanced.
    pub(super) fn on_unwritten(&mut self, now: Instant) {
        self.due = Some(self.last_entry.map_or(now, |last| last + ENTRY_INTERVAL));
    }

    pub(super) fn on_entry(&mut self, now: Instant) {
        (self.last_entry, self.due) = (Some(now), None);
    }

    pub(super) fn on_committed(&mut self, end: Offset, positions: Vec<Position>) {
        self.committed.push_back((end, positions));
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
        let committed = &mut self.progress.committed;
        while let Some((_, positions)) = committed.pop_front_if(|(end, _)| *end <= undelivered) {
            for (status, position) in self.inputs.statuses().zip(positions) {
                status.set_committable(position);
            }
        }
    }

    /// Whether the topic of the oldest undelivered output was deleted, or created again with fewer
    /// partitions.
    fn is_output_missing(&self) -> bool {
        self.delivery.oldest().is_some_and(|output| {
            let topic = self.pipeline.access().topic(&output.tp.topic);
            topic.is_none_or(|topic| topic.partitions <= output.tp.partition.0)
        })
    }
}
