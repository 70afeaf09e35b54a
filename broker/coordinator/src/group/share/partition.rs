//! The delivery state of one partition.
//!
//! A partition stores only its *open* records, as runs of equal state, and the offset at which new records
//! begin. So one slow record costs one run, however far the others have advanced.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::{Offset, Timestamp};

use crate::group::ids::MemberId;

/// Runs are stored in blocks of this many offsets, so that a change rewrites only its own block.
const BLOCK_OFFSETS: i64 = 256;
/// The maximum number of runs in a partition. At this limit, no new records are delivered.
pub(super) const RUNS_MAX: usize = 20_000;

/// One partition, as a share group sees it.
#[derive(Clone, Debug, Default)]
pub struct SharePartition {
    /// New records begin here. An earlier record is either open or done.
    pub end: Offset,
    /// The open records, by their first offset. No run crosses the boundary of a block.
    pub open: BTreeMap<Offset, Run>,
    /// The blocks that must be written to the log. Empty between requests.
    changed: Vec<Block>,
}

/// The part of a [`SharePartition`] that one record in the log describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Block {
    /// [`SharePartition::end`].
    End,
    /// The runs in the block of offsets with this number.
    Runs(i64),
}

/// Consecutive records in the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// The offset of the last record.
    pub last: Offset,
    /// How often the records were delivered.
    pub deliveries: u16,
    /// How many deliveries do not count as attempts, because another record may have made them fail.
    pub uncounted_deliveries: u16,
    /// A hash of the key, with `share.order=key`. A run with a key has one record.
    pub key: Option<u64>,
    pub state: RunState,
}

/// The state of open records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunState {
    /// Available for delivery from `not_before` on.
    Ready {
        not_before: Timestamp,
        /// Whether the last delivery ended without an acknowledgement.
        is_lost: bool,
        /// The last holder, if its lock expired. A new coordinator learns from it which session has ended.
        expired: Option<Holder>,
    },
    /// Delivered at `since`, and locked until `until`.
    Held {
        by: Holder,
        since: Timestamp,
        until: Timestamp,
        /// Whether the member holds no other record, so that a crash can be attributed to this one.
        is_alone: bool,
    },
    /// Not delivered again unless an operator redrives the records.
    SetAside {
        reason: Reason,
        /// Distinguishes this occurrence from one before a redrive or a reset.
        at: Timestamp,
        /// Whether the records were copied to the dead letter topic.
        is_copied: bool,
    },
}

/// The member, session and request that acquired a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    pub member_id: MemberId,
    /// Identifies one session of the member with one node.
    pub session_generation: u32,
    /// The number of the request, so that a retry gets the same records.
    pub request: u32,
}

/// Why a record was set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// A consumer rejected it.
    Rejected,
    /// It has had `share.delivery.count.limit` attempts.
    Undeliverable,
    /// Its header `deliver-at` is not a valid time. Delivering it at once could be too early.
    InvalidDeliverAt,
}

impl SharePartition {
    /// A partition without open records, whose state is not in the log yet.
    pub(super) fn starting_at(end: Offset) -> Self {
        Self { end, open: BTreeMap::new(), changed: vec![Block::End] }
    }

    /// Drops all open records and starts again at `end`. Returns the dropped runs.
    pub(super) fn reset(&mut self, end: Offset) -> BTreeMap<Offset, Run> {
        self.changed.extend(self.blocks());
        self.end = end;
        std::mem::take(&mut self.open)
    }

    pub(super) fn set_end(&mut self, end: Offset) {
        self.end = end;
        self.changed.push(Block::End);
    }

    /// Marks the block that contains this offset as changed.
    pub(super) fn mark_changed(&mut self, offset: Offset) {
        self.changed.push(Block::of(offset));
    }

    /// The blocks that have changed since the last call, in order.
    pub(super) fn take_changed(&mut self) -> Vec<Block> {
        let mut changed = std::mem::take(&mut self.changed);
        changed.sort_unstable();
        changed.dedup();
        changed
    }

    /// Calls `update` with each run and its first offset. It returns whether the run must be written.
    pub(super) fn update_runs(&mut self, mut update: impl FnMut(Offset, &mut Run) -> bool) {
        for (&first, run) in &mut self.open {
            if update(first, run) {
                self.changed.push(Block::of(first));
            }
        }
    }

    /// The blocks that have a record in the log, in order.
    pub(super) fn blocks(&self) -> Vec<Block> {
        let mut blocks = vec![Block::End];
        blocks.extend(self.open.keys().map(|first| Block::of(*first)));
        blocks.dedup();
        blocks
    }

    /// The run that contains this offset, if the record is open.
    pub(super) fn run_at(&self, offset: Offset) -> Option<&Run> {
        let (_, run) = self.open.range(..=offset).next_back()?;
        (run.last >= offset).then_some(run)
    }

    /// Makes a run begin at this offset, if the record is open.
    pub(super) fn split_at(&mut self, at: Offset) {
        let Some((_, run)) = self.open.range_mut(..at).next_back() else { return };
        if run.last >= at {
            let rest = run.clone();
            run.last = at.previous();
            self.open.insert(at, rest);
        }
    }

    /// Adds new open records, split at the boundaries of blocks.
    pub(super) fn insert(&mut self, first: Offset, run: &Run) {
        let mut at = first;
        while at <= run.last {
            let last = run.last.min(offsets_of_block(block_number(at)).end.previous());
            self.open.insert(at, Run { last, ..run.clone() });
            self.mark_changed(at);
            at = last.next();
        }
    }

    /// Drops the records that were deleted from the log. They count as done.
    pub(super) fn drop_before(&mut self, log_start: Offset) {
        if self.open.first_key_value().is_some_and(|(first, _)| *first < log_start) {
            self.split_at(log_start);
            let kept = self.open.split_off(&log_start);
            self.changed.extend(self.open.keys().map(|first| Block::of(*first)));
            self.open = kept;
        }
        if self.end < log_start {
            self.set_end(log_start);
        }
    }

    /// The runs of a block, with equal neighbors merged.
    pub(super) fn runs_of_block(&self, number: i64) -> Vec<(Offset, Run)> {
        let mut runs: Vec<(Offset, Run)> = Vec::new();
        for (first, run) in self.open.range(offsets_of_block(number)) {
            match runs.last_mut() {
                Some((_, before)) if before.last.next() == *first && before.can_merge(run) => {
                    before.last = run.last;
                }
                _ => runs.push((*first, run.clone())),
            }
        }
        runs
    }

    /// Replaces the runs of a block with those from the log.
    pub(super) fn replace_block(&mut self, number: i64, runs: &[(Offset, Run)]) {
        while let Some((&first, _)) = self.open.range(offsets_of_block(number)).next() {
            self.open.remove(&first);
        }
        self.open.extend(runs.iter().cloned());
    }
}

impl Block {
    fn of(offset: Offset) -> Self {
        Self::Runs(block_number(offset))
    }
}

impl Run {
    /// The number of records, given the offset of the first one.
    pub(super) fn count(&self, first: Offset) -> u64 {
        (self.last - first + 1) as u64
    }

    pub(super) fn is_due(&self, now: Timestamp) -> bool {
        matches!(self.state, RunState::Ready { not_before, .. } if not_before <= now)
    }

    pub(super) fn is_held(&self) -> bool {
        matches!(self.state, RunState::Held { .. })
    }

    pub(super) fn is_held_by(&self, member_id: &MemberId) -> bool {
        matches!(&self.state, RunState::Held { by, .. } if by.member_id == *member_id)
    }

    pub(super) fn is_held_alone(&self) -> bool {
        matches!(self.state, RunState::Held { is_alone: true, .. })
    }

    pub fn is_set_aside(&self) -> bool {
        matches!(self.state, RunState::SetAside { .. })
    }

    fn can_merge(&self, other: &Self) -> bool {
        self.key.is_none() && Self { last: other.last, ..self.clone() } == *other
    }
}

impl RunState {
    /// Available for delivery at once.
    pub(super) const READY: Self = Self::ready_at(Timestamp(0));

    pub(super) const fn ready_at(not_before: Timestamp) -> Self {
        Self::Ready { not_before, is_lost: false, expired: None }
    }

    pub(super) fn set_aside(reason: Reason, at: Timestamp) -> Self {
        Self::SetAside { reason, at, is_copied: false }
    }
}

impl Holder {
    pub(super) fn has_same_session(&self, other: &Self) -> bool {
        self.member_id == other.member_id && self.session_generation == other.session_generation
    }
}

impl Reason {
    /// The name in reports and in the header `dead-letter-reason`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Undeliverable => "undeliverable",
            Self::InvalidDeliverAt => "invalid-deliver-at",
        }
    }
}

fn block_number(offset: Offset) -> i64 {
    offset.0.div_euclid(BLOCK_OFFSETS)
}

fn offsets_of_block(number: i64) -> Range<Offset> {
    Offset(number * BLOCK_OFFSETS)..Offset((number + 1) * BLOCK_OFFSETS)
}
