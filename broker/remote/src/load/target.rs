//! Writes the pieces of one partition to its log. Each step can be repeated after an error.

use std::collections::BTreeMap;

use bytes::Bytes;
use vltava_metadata::restore::SKIPS_PER_RESTORE;
use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use vltava_protocol::record::batch::split_batches;
use vltava_replication::replica::unclean_recovery::{EPOCHS_AHEAD, become_only_voter};
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::LogIndex;
use vltava_storage::log::{AppendError, Durability, OFFSETS_SKIPPED, PartitionLog, ReadError};
use vltava_storage::snapshot::{InstallError, ManifestError, SnapshotInstall, SnapshotManifest};

use crate::pack::{INDEX_MAX, PartitionKey, PieceKind, Position};
use crate::store::StoreError;

/// One step appends entries until they have this size.
const STEP_BYTES: usize = 1 << 20;
/// The most offsets that a log skips. Each billion takes a batch.
const SKIPPED_MAX: i64 = 100_000 * OFFSETS_SKIPPED;
/// The most offsets that the logs of a restore skip on average, in addition to [`SKIPPED_MAX`] once. A
/// partition that is not saved skips the offsets of all earlier restores again. This admits 200 of them,
/// which is more than the schema ids last for.
const SKIPPED_AVERAGE_MAX: i64 = 200 * SKIPS_PER_RESTORE as i64 * OFFSETS_SKIPPED;
/// A later epoch would leave too few for the restored partition.
const EPOCH_MAX: i32 = i32::MAX - 1_000_000;

/// A log to load.
#[derive(Debug)]
pub struct Target {
    pub key: PartitionKey,
    /// A new log that starts at index 1 and has no members, or what a crash has left of it.
    pub log: PartitionLog,
    /// The position in the point; `None` if the point has no records of the partition.
    pub position: Option<Position>,
    /// The highest end offset in any point. The log continues [far above](SKIPS_PER_RESTORE) it.
    pub highest_offset: Offset,
    /// The highest epoch in any point. The log continues far above that too.
    pub highest_epoch: LeaderEpoch,
}

/// Why a log cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    #[error("the disk is full")]
    DiskFull,
    #[error("the backup is inconsistent: {0}")]
    Inconsistent(&'static str),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error(transparent)]
    Install(#[from] InstallError),
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Whether the log of a [`Target`] is complete, so that its replica may start.
pub fn is_loaded(log: &PartitionLog) -> bool {
    !log.state().memberships.is_empty()
}

/// Rejects the numbers with which these partitions could not be loaded, or only with far too many batches.
/// A restore cannot be canceled, so its plan must find them.
pub fn check_numbers(
    positions: &BTreeMap<PartitionKey, Position>,
    highest: &BTreeMap<PartitionKey, (Offset, LeaderEpoch)>,
    keys: &[PartitionKey],
) -> Result<(), StoreError> {
    let mut left =
        SKIPPED_AVERAGE_MAX.saturating_mul(keys.len() as i64).saturating_add(SKIPPED_MAX);
    for key in keys {
        let position = positions.get(key).copied().unwrap_or_default();
        let (offset, epoch) = highest.get(key).copied().unwrap_or_default();
        let used = offset.max(position.end_offset);
        let epoch = epoch.max(position.epoch);
        let skipped = used.0.saturating_sub(position.end_offset.0);
        let is_valid = position.index <= INDEX_MAX
            && has_room(position.end_offset, used, epoch)
            && skipped <= left;
        if !is_valid {
            return Err(StoreError::Failed(format!(
                "nothing was restored, because a manifest has numbers for {key} that are out of range: the \
                 point ends at index {} and offset {}, and the highest offset and epoch of all points are \
                 {used} and {epoch}. Check who has written to the store. --topics can restore other topics",
                position.index, position.end_offset
            )));
        }
        left -= skipped;
    }
    Ok(())
}

/// Whether a log that ends at `end` can continue above the offset `used`, and above `epoch`.
fn has_room(end: Offset, used: Offset, epoch: LeaderEpoch) -> bool {
    used.0.saturating_sub(end.0) <= SKIPPED_MAX
        && used.0 <= i64::MAX - SKIPPED_MAX
        && epoch.0 <= EPOCH_MAX
}

pub(super) struct Loading {
    pub(super) target: Target,
    /// The base, while its segments are being written.
    install: Option<Box<SnapshotInstall>>,
}

impl Loading {
    pub(super) fn new(mut target: Target) -> Self {
        if !is_loaded(&target.log) {
            // A complete log must not lose a tail. Its replica sets the topic's durability.
            target.log.set_durability(Durability::Fsync);
            target.log.suspend_vote(None);
        }
        Self { target, install: None }
    }

    fn has_base(&self) -> bool {
        self.target.log.last_index() > LogIndex(0)
    }

    /// Whether the log lacks any part of a piece. A piece with entries ends with the index `end`.
    pub(super) fn lacks(&self, kind: PieceKind, end: LogIndex) -> bool {
        match (kind, &self.install) {
            (PieceKind::Entries { .. }, _) => self.target.log.last_index() < end,
            (PieceKind::References, _) | (PieceKind::Base, Some(_)) => false,
            (_, None) => !self.has_base(),
            (PieceKind::Segment { base_index, position }, Some(install)) => {
                install.missing() <= Some((base_index, position))
            }
        }
    }

    /// Writes a piece, or its first entries. Returns the written bytes, and the kind of the rest.
    pub(super) fn write(
        &mut self,
        kind: PieceKind,
        data: &Bytes,
    ) -> Result<(usize, PieceKind), TargetError> {
        self.prepare_to_write()?;
        match kind {
            PieceKind::Base => self.begin_base(SnapshotManifest::decode(data)?)?,
            PieceKind::Segment { base_index, position } => {
                let install = self.install.take();
                let mut install =
                    install.ok_or(TargetError::Inconsistent("a segment has no base"))?;
                let written = install.write_chunk(base_index, position, data);
                self.continue_base(install, written)?;
            }
            PieceKind::Entries { first } => return self.append(first, data),
            PieceKind::References => {}
        }
        Ok((data.len(), kind))
    }

    fn prepare_to_write(&mut self) -> Result<(), TargetError> {
        let log = &mut self.target.log;
        if log.disk().is_short() {
            return Err(TargetError::DiskFull);
        }
        // The same bytes are written again, so the seal need not be durable first.
        log.seal_failed_write()?;
        log.failed_write_sealed();
        Ok(())
    }

    fn begin_base(&mut self, mut manifest: SnapshotManifest) -> Result<(), TargetError> {
        let is_too_late = self.target.position.is_some_and(|it| manifest.index > it.index);
        require(!is_too_late, "the base ends after the point")?;
        require(manifest.index <= INDEX_MAX, "the index of the base is out of range")?;
        manifest.memberships.clear();
        let install = SnapshotInstall::begin(&self.target.log, manifest)?;
        self.continue_base(Box::new(install), Ok(()))
    }

    /// Installs the base if it is complete. Removes its files after an error.
    fn continue_base(
        &mut self,
        mut install: Box<SnapshotInstall>,
        written: Result<(), InstallError>,
    ) -> Result<(), TargetError> {
        if written.is_ok() && install.missing().is_some() {
            self.install = Some(install);
            return Ok(());
        }
        if let Err(error) = written.and_then(|()| install.finish()) {
            install.abandon();
            return Err(error.into());
        }
        Ok(self.target.log.install(*install)?)
    }

    fn append(&mut self, first: LogIndex, data: &Bytes) -> Result<(usize, PieceKind), TargetError> {
        let last = self.target.log.last_index();
        require(self.has_base() && first <= last.next(), "a part of the log is missing")?;
        let mut index = first;
        let mut bytes = 0;
        let mut batches = Vec::new();
        for batch in split_batches(data) {
            let (header, batch) = batch.map_err(AppendError::from)?;
            bytes += batch.len();
            if index > last {
                batches.push((index, header.leader_epoch, batch));
            }
            index = index.next();
            if bytes >= STEP_BYTES {
                break;
            }
        }
        let is_in_point = self.target.position.is_some_and(|it| index.prev() <= it.index);
        require(is_in_point, "the entries end after the point")?;
        self.target.log.append_all(&batches)?;
        self.target.log.commit_to(self.target.log.last_index());
        Ok((bytes, PieceKind::Entries { first: index }))
    }

    pub(super) fn has_unapplied(&self) -> bool {
        let log = &self.target.log;
        !is_loaded(log) && log.state().vote.commit < log.last_index()
    }

    /// Applies the entries, which must be durable. This can free space, so it also runs on a full disk.
    pub(super) fn apply(&mut self) -> Result<(), TargetError> {
        let log = &mut self.target.log;
        log.seal_failed_write()?;
        log.apply_all()?;
        // The entries may exceed what the source had on its disk. This deletes uploaded ones on a tight disk.
        log.apply_local_retention(Timestamp::NONE, -1, -1);
        Ok(())
    }

    /// Checks the end of the log, skips the numbers that the source may have used, and marks it as loaded.
    /// All entries must be applied.
    pub(super) fn finish(&mut self) -> Result<(), TargetError> {
        if is_loaded(&self.target.log) {
            return Ok(());
        }
        self.prepare_to_write()?;
        if self.target.position.is_none() && !self.has_base() {
            self.begin_base(SnapshotManifest::empty())?;
        }
        require(self.has_base(), "the base is incomplete")?;
        let Target { log, position, highest_offset, highest_epoch, .. } = &mut self.target;
        if let Some(position) = position {
            // After a crash, batches that skip offsets may already follow.
            let is_reached = log.epoch_at(position.index) == Some(position.epoch)
                && log.view().read().end_offset_at(position.index)? == position.end_offset;
            require(is_reached, "the log does not end at the point")?;
            // The repair of a damaged log can keep a log start without its entry.
            require(position.log_start <= log.high_watermark(), "a log start is invalid")?;
            log.apply_log_start(position.index, position.log_start);
        }
        let used = position.unwrap_or_default().end_offset.max(*highest_offset);
        let epoch = log.epochs().last().max(*highest_epoch);
        let is_in_range = epoch.0 >= 0 && has_room(log.end_offset(), used, epoch);
        require(is_in_range, "the highest offset or epoch is out of range")?;
        let skips = if planted(Bug::RestoreSkipsLikeRecovery) { 1 } else { SKIPS_PER_RESTORE };
        log.skip_offsets_to(used + i64::from(skips) * OFFSETS_SKIPPED)?;
        // After a crash, the term may already be saved, and the highest epoch may have expired since.
        log.forget_terms();
        // The last skip of epochs is made by the call.
        become_only_voter(log, epoch.0 as u64 + u64::from(skips - 1) * EPOCHS_AHEAD);
        Ok(())
    }
}

fn require(is_true: bool, otherwise: &'static str) -> Result<(), TargetError> {
    if is_true { Ok(()) } else { Err(TargetError::Inconsistent(otherwise)) }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::PartitionIndex;

    use super::*;

    #[test]
    fn plan_rejects_numbers_that_are_out_of_range() {
        let skips = 190 * i64::from(SKIPS_PER_RESTORE);
        for (case, partitions, index, offset, epoch, is_valid) in [
            ("many restores", 1_000, 7, skips * OFFSETS_SKIPPED, 1_900_000, true),
            ("one long skip", 1, 7, SKIPPED_MAX, 0, true),
            ("many long skips", 100, 7, SKIPPED_MAX, 0, false),
            ("offset", 1, 7, i64::MAX, 0, false),
            ("epoch", 1, 7, 0, i32::MAX, false),
            ("index", 1, u64::MAX, 0, 0, false),
        ] {
            let key = |it| PartitionKey { partition: PartitionIndex(it), ..PartitionKey::METADATA };
            let keys: Vec<_> = (0..partitions).map(key).collect();
            let mut positions = BTreeMap::new();
            let mut highest = BTreeMap::new();
            for key in &keys {
                positions.insert(*key, Position { index: LogIndex(index), ..Position::default() });
                highest.insert(*key, (Offset(offset), LeaderEpoch(epoch)));
            }
            assert_eq!(check_numbers(&positions, &highest, &keys).is_ok(), is_valid, "{case}");
        }
    }
}
