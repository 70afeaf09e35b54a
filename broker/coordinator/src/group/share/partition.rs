//! The delivery state of one partition.
//!
//! A partition stores only its *open* records, as runs of equal state, and the offset at which new records
//! begin. So one slow record costs one run, however far the others have advanced.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::BytesMut;
use vltava_protocol::ids::{Offset, Timestamp};

use super::blocks::block_number;
use super::journal::{CHANGES_MAX, Journal};
use super::losses::Losses;
use super::open::{Change, OpenRuns};
use super::records::{SharePart, ShareValue};
use super::run::{Run, RunState};

/// One partition, as a share group sees it.
#[derive(Clone, Debug, Default)]
pub struct SharePartition {
    pub(super) progress: Progress,
    pub(super) open: OpenRuns,
    journal: Journal,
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
        self.progress.end = end;
        self.progress.has_moved = true;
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
        let run = self.open.remove(first);
        let losses = &mut self.progress.losses;
        match run.state {
            RunState::SetAside { is_copied: true, .. } => {}
            RunState::SetAside { .. } => losses.dropped.add(run.count(first), now),
            _ => losses.deleted.add(run.count(first), now),
        }
    }
}

/// The records in the log.
impl SharePartition {
    /// Passes the records for everything that has changed since the last call to `write`, in the order for
    /// the log. `None` is a tombstone. `buffer` is scratch space.
    pub(super) fn write_changes(
        &mut self,
        buffer: &mut BytesMut,
        mut write: impl FnMut(SharePart, Option<ShareValue>),
    ) {
        for changes in self.open.take_changes().chunks(CHANGES_MAX) {
            let number = self.journal.next_number();
            self.journal.push(number, changes);
            let changes = changes.iter().map(|it| (it.first, it.last, it.run.as_ref()));
            write(SharePart::Delta(number), ShareValue::of_changes(changes, buffer));
        }
        // After the deltas, so that the end never passes records whose state is not in the log.
        if self.written.replace(self.progress) != Some(self.progress) {
            write(SharePart::Progress, Some(ShareValue::Progress(self.progress)));
        }
        while let Some((number, blocks)) = self.journal.pop_excess(self.open.len()) {
            for block in blocks {
                let runs =
                    self.open.of_block(block).map(|(first, run)| (first, run.last, Some(run)));
                write(SharePart::Block(block), ShareValue::of_changes(runs, buffer));
            }
            write(SharePart::Delta(number), None);
        }
    }

    /// The parts that may have a record, in order.
    pub(super) fn parts(&self) -> impl Iterator<Item = SharePart> {
        let changed = self.journal.deltas().flat_map(|delta| delta.blocks.iter().copied());
        let blocks: BTreeSet<i64> = self.open.blocks().chain(changed).collect();
        let deltas = self.journal.deltas().map(|delta| SharePart::Delta(delta.number));
        blocks.into_iter().map(SharePart::Block).chain(deltas).chain([SharePart::Progress])
    }

    /// Applies a record to the wanted blocks. Records must come in the order of their keys.
    pub(super) fn load(
        &mut self,
        part: SharePart,
        value: &ShareValue,
        is_wanted: impl Fn(i64) -> bool,
    ) {
        if let ShareValue::Progress(progress) = *value {
            self.progress = progress;
            self.written = Some(progress);
            self.logged.get_or_insert((progress.losses, Timestamp(0)));
        }
        if matches!(part, SharePart::Block(number) if !is_wanted(number)) {
            return;
        }
        let changes = value.changes();
        if let SharePart::Delta(number) = part {
            self.journal.push(number, &changes);
        }
        for change in changes.into_iter().filter(|it| is_wanted(block_number(it.first))) {
            self.open.load(change);
        }
    }

    /// Drops the progress, the journal, and the blocks that may have changes which the log has rejected.
    /// Returns those blocks. They must be [loaded](Self::load) again.
    pub(super) fn unload(&mut self, rejected: &BTreeSet<SharePart>) -> BTreeSet<i64> {
        let unwritten = self.open.take_changes();
        let mut blocks: BTreeSet<i64> = unwritten.iter().map(|it| block_number(it.first)).collect();
        for delta in std::mem::take(&mut self.journal).deltas() {
            if rejected.contains(&SharePart::Delta(delta.number)) {
                blocks.extend(&delta.blocks);
            }
        }
        // These cover the rejected deltas that have left the journal already.
        blocks.extend(rejected.iter().filter_map(|part| match part {
            SharePart::Block(number) => Some(number),
            _ => None,
        }));
        for block in &blocks {
            self.open.load(Change::clearing(*block));
        }
        self.written = None;
        blocks
    }

    /// Whether the log has its progress.
    pub(super) fn is_written(&self) -> bool {
        self.written.is_some()
    }
}
