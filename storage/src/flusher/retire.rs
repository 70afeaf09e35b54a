//! Retires the oldest write-ahead file, a little in every round, so that it can be reused without a stall.
//!
//! The order is: carry out the deletions recorded in it; sync the names that it has created or removed; sync
//! the segments with bytes in it in place, and record that; write the rows again that only it has, and the
//! deletions that failed. The round that completes this records that the file is no longer needed.

use std::io;

use super::plan::Plan;
use super::{Flusher, rows_held_by};
use crate::ids::{FileId, ReplicaId};
use crate::paths::segment_path;
use crate::wal::{Failure, Record, RoundBuilder};

/// The rows that must be rewritten before a file can be retired. Names and segments are determined step by
/// step, because a sync stays valid even if the following round fails. A row is not rewritten in that case,
/// so the list is built again.
#[derive(Debug)]
pub(super) struct Retirement {
    sequence: u64,
    rows: Vec<ReplicaId>,
}

/// The progress that a round makes once it is written.
#[derive(Debug)]
pub(super) struct Retired {
    /// The oldest file that is still needed afterwards.
    pub(super) oldest: u64,
    /// The rows in it that are not part of the plan.
    pub(super) rewritten: Vec<ReplicaId>,
}

impl Flusher {
    /// Continues with the oldest file. With `all`, or while there are too many files, it continues until the
    /// file is retired.
    pub(super) fn retire(
        &mut self,
        round: &mut RoundBuilder,
        plan: &Plan<'_>,
        all: bool,
    ) -> Result<Retired, Failure> {
        let live = self.wal.live();
        let mut retired = Retired { oldest: self.wal.sequence(), rewritten: Vec::new() };
        for (done, &sequence) in live.iter().enumerate() {
            let files = live.len() - done + 1;
            let hurry = all || files > self.wal.config().files_max;
            let mut retirement = match self.retirement.take() {
                Some(begun) if begun.sequence == sequence => begun,
                _ => Retirement { sequence, rows: rows_held_by(&self.rows, sequence) },
            };
            let step = self.step(&mut retirement, round, plan, &mut retired.rewritten, hurry);
            if !matches!(step, Ok(true)) {
                self.retirement = Some(retirement);
                retired.oldest = sequence;
                return step.map(|_| retired);
            }
        }
        Ok(retired)
    }

    /// Returns whether the file can be retired.
    fn step(
        &mut self,
        retirement: &mut Retirement,
        round: &mut RoundBuilder,
        plan: &Plan<'_>,
        rewritten: &mut Vec<ReplicaId>,
        hurry: bool,
    ) -> Result<bool, Failure> {
        let config = self.wal.config();
        // Each sync delays the round. But the file must be free for reuse when the current one is full.
        let paced = if self.wal.has_just_rotated() { 1 } else { config.retired_segments_per_round };
        let mut syncs = if hurry { usize::MAX } else { paced };
        let mut rows = if hurry { usize::MAX } else { config.retired_rows_per_round };
        let sequence = retirement.sequence;
        if self.entries.owed(sequence).next().is_some()
            && let Err(error) = self.entries.remove(&*self.disk)
        {
            // A file that cannot be removed must not delay anything else.
            tracing::debug!(%error, "cannot remove a deleted file; recording its deletion again");
        }
        while syncs > 0
            && self.entries.sync_changed(&*self.disk, sequence).map_err(Failure::sync)?
        {
            syncs -= 1;
        }
        while syncs > 0
            && let Some(id) = self.dirty.held_by(sequence)
        {
            self.sync_dirty(&[id])?;
            syncs -= 1;
        }
        if syncs == 0 {
            return Ok(false);
        }
        while let Some(&replica) = retirement.rows.last() {
            if rows == 0 {
                return Ok(false);
            }
            retirement.rows.pop();
            if plan.rows.contains_key(&replica) || plan.forgotten.contains_key(&replica) {
                continue;
            }
            let Some(row) = self.rows.get(&replica) else { continue };
            round.push(&Record::State { replica, state: row.state.clone() });
            rewritten.push(replica);
            rows -= 1;
        }
        self.entries.owed(sequence).for_each(|record| round.push(&record));
        Ok(true)
    }

    /// Syncs every dirty segment in its own file, and all names, so that every write-ahead file can be
    /// retired.
    pub(super) fn sync_all(&mut self) -> Result<(), Failure> {
        self.sync_dirty(&self.dirty.all())?;
        self.entries.sync_all_changed(&*self.disk).map_err(Failure::sync)
    }

    fn sync_dirty(&mut self, ids: &[FileId]) -> Result<(), Failure> {
        let mut synced = Vec::new();
        let mut files = Vec::new();
        for &id in ids {
            let Some(dirty) = self.dirty.get(id) else { continue };
            let end = dirty.end;
            match &dirty.segment {
                Some(segment) => files.push(segment.file.clone()),
                None => match self.disk.open(&segment_path(id), 0) {
                    Ok(file) => files.push(file),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {
                        self.dirty.remove(id);
                        continue;
                    }
                    Err(error) => return Err(Failure::Write(error)),
                },
            }
            synced.push((id, end));
        }
        let replicas: Vec<_> = synced.iter().map(|(id, _)| id.replica).collect();
        self.entries.link(&*self.disk, &replicas, false).map_err(Failure::sync)?;
        self.disk.sync_many(&files, &[]).map_err(Failure::sync)?;
        for (id, end) in synced {
            self.dirty.remove(id);
            self.synced(id, end)?;
        }
        Ok(())
    }
}
