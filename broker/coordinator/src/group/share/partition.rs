//! The delivery state of one partition.
//!
//! A partition stores only its *open* records, as runs of equal state, and the offset at which new records
//! begin. So one slow record costs one run, however far the others have advanced.

use std::ops::RangeInclusive;

use vltava_protocol::ids::{Offset, Timestamp};

use super::losses::Losses;
use super::open::OpenRuns;
use super::run::{Run, RunState};

/// One partition, as a share group sees it.
#[derive(Clone, Debug, Default)]
pub struct SharePartition {
    pub(super) progress: Progress,
    pub(super) open: OpenRuns,
    /// The progress that the log has, if any.
    written: Option<Progress>,
    /// The log start offset in the last request of a leader. Records before it are open only while they
    /// are held.
    pub(super) log_start: Offset,
    /// The losses in the last log line, and its time.
    pub(super) logged: Option<(Losses, Timestamp)>,
    /// When its leader last sent a request of a member that it is assigned to. Not in the log.
    pub(in crate::group) fetched_at: Timestamp,
}

/// The state of a partition, apart from its open records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// New records begin here. An earlier record is either open or done.
    pub end: Offset,
    /// Whether the group has read records, or an operator has set its offset.
    pub has_moved: bool,
    pub losses: Losses,
}

/// The part of a [`SharePartition`] that one record in the log describes.
///
/// The changes of a request are written in this order, and may need several batches. So the end never passes
/// records whose state is not in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Block {
    /// The runs in the block of offsets with this number.
    Runs(i64),
    Progress,
}

impl SharePartition {
    /// A partition without open records, whose state is not in the log yet.
    pub(super) fn starting_at(end: Offset) -> Self {
        Self { progress: Progress { end, ..Progress::default() }, ..Self::default() }
    }

    /// New records begin here. An earlier record is either open or done.
    pub fn end(&self) -> Offset {
        self.progress.end
    }

    pub fn open(&self) -> &OpenRuns {
        &self.open
    }

    pub fn losses(&self) -> Losses {
        self.progress.losses
    }

    pub(super) fn set_end(&mut self, end: Offset) {
        (self.progress.end, self.progress.has_moved) = (end, true);
    }

    /// Applies the progress from the log.
    pub(super) fn load_progress(&mut self, progress: Progress) {
        (self.progress, self.written) = (progress, Some(progress));
        self.logged.get_or_insert((progress.losses, Timestamp(0)));
    }

    /// The blocks that have changed since the last call, in order.
    pub(super) fn take_changed(&mut self) -> impl Iterator<Item = Block> + use<> {
        let has_progress = self.written.replace(self.progress) != Some(self.progress);
        let runs = self.open.take_changed().into_iter().map(Block::Runs);
        runs.chain(has_progress.then_some(Block::Progress))
    }

    /// The blocks that have a record in the log, in order.
    pub(super) fn blocks(&self) -> impl Iterator<Item = Block> {
        self.open.blocks().into_iter().map(Block::Runs).chain([Block::Progress])
    }

    /// Drops the runs of a request whose last batch the log does not have. Their records are new again.
    pub(super) fn drop_after_end(&mut self) {
        for first in self.open.select(self.end()..=Offset(i64::MAX), |_| true) {
            self.open.remove(first);
        }
    }

    /// Drops the records that compaction has removed. They count as done.
    pub(super) fn drop_gap(&mut self, offsets: RangeInclusive<Offset>) {
        for first in self.open.select(offsets, Run::is_ready) {
            self.open.remove(first);
        }
    }

    /// Drops the records that were deleted from the log, and counts them as losses. A held record is not lost
    /// unless its delivery fails.
    pub(super) fn drop_before(&mut self, log_start: Offset, now: Timestamp) {
        self.log_start = log_start;
        let deleted = Offset(i64::MIN)..=self.log_start.previous();
        for first in self.open.select(deleted, |run| !run.is_held()) {
            self.drop_run(first, now);
        }
        if self.end() < self.log_start {
            self.progress.losses.deleted.add((self.log_start - self.end()) as u64, now);
            self.set_end(self.log_start);
        }
    }

    /// Drops records that are not done. They are a loss, unless the dead letter topic has them.
    pub(super) fn drop_run(&mut self, first: Offset, now: Timestamp) {
        let (run, losses) = (self.open.remove(first), &mut self.progress.losses);
        match run.state {
            RunState::SetAside { is_copied: true, .. } => {}
            RunState::SetAside { .. } => losses.dropped.add(run.count(first), now),
            _ => losses.deleted.add(run.count(first), now),
        }
    }
}
