//! Directory entries that are not durable yet.
//!
//! A new segment exists only in the write-ahead files until its name is durable. Its data may count as
//! durable *in its own file* only when its name and the name of its directory are durable.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use crate::disk::{Disk, ignore_missing};
use crate::ids::{FileId, ReplicaId};
use crate::paths::{LOGS_DIR, index_file_name, replica_dir};
use crate::wal::Record;

/// A file or directory to remove, once its deletion is durably recorded.
#[derive(Debug)]
pub(super) enum Removal {
    File(FileId, PathBuf),
    Dir(ReplicaId, PathBuf),
}

impl Removal {
    fn path(&self) -> &Path {
        let (Self::File(_, path) | Self::Dir(_, path)) = self;
        path
    }

    /// The record of this removal.
    fn record(&self) -> Record {
        match self {
            Self::File(file, _) => Record::Delete { file: *file },
            Self::Dir(replica, _) => Record::Forget { replica: *replica },
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Entries {
    /// Replicas whose directory has a durable name.
    known: BTreeSet<ReplicaId>,
    /// Replicas with a segment whose name may not be durable.
    unlinked: BTreeSet<ReplicaId>,
    /// By write-ahead file: the directories to sync before it is retired.
    changed: BTreeMap<u64, BTreeSet<PathBuf>>,
    /// By write-ahead file, in order: recorded deletions that are not carried out yet.
    removals: Vec<(u64, Removal)>,
}

impl Entries {
    /// The directories found by recovery have durable names.
    pub(super) fn new(known: BTreeSet<ReplicaId>) -> Self {
        Self { known, ..Self::default() }
    }

    /// Handles the creation of a segment, recorded in the write-ahead file `sequence`.
    pub(super) fn created(&mut self, replica: ReplicaId, sequence: u64) {
        let changed = self.changed.entry(sequence).or_default();
        changed.insert(replica_dir(replica));
        if !self.known.contains(&replica) {
            changed.insert(LOGS_DIR.into());
        }
        self.unlinked.insert(replica);
    }

    /// Handles the deletion of a segment or a replica, recorded in the write-ahead file `sequence`.
    pub(super) fn gone(&mut self, removal: Removal, sequence: u64) {
        self.changes(&removal, sequence);
        self.removals.push((sequence, removal));
    }

    /// Whether a segment is deleted, but its file could not be removed yet.
    pub(super) fn leaves(&self, id: FileId) -> bool {
        self.removals.iter().any(|(_, it)| matches!(it, Removal::File(file, _) if *file == id))
    }

    fn changes(&mut self, removal: &Removal, sequence: u64) {
        let parent = removal.path().parent().unwrap_or(Path::new("")).to_path_buf();
        self.changed.entry(sequence).or_default().insert(parent);
    }

    /// Forgets a replica, whose id will never be used again.
    pub(super) fn forget(&mut self, replica: ReplicaId) {
        self.known.remove(&replica);
        self.unlinked.remove(&replica);
    }

    /// Makes the names of all segments of these replicas durable. `created`: this round may have created
    /// some that were not yet reported to [`Entries::created`].
    pub(super) fn link(
        &mut self,
        disk: &dyn Disk,
        replicas: &[ReplicaId],
        created: bool,
    ) -> io::Result<()> {
        if !replicas.iter().all(|replica| self.known.contains(replica)) {
            sync_dir(disk, Path::new(LOGS_DIR))?;
            self.known.extend(replicas);
        }
        let is_changed = |replica: &ReplicaId| created || self.unlinked.contains(replica);
        let changed: Vec<_> = replicas.iter().copied().filter(is_changed).collect();
        let dirs: Vec<_> = changed.iter().map(|replica| replica_dir(*replica)).collect();
        disk.sync_many(&[], &dirs)?;
        for replica in &changed {
            self.unlinked.remove(replica);
        }
        Ok(())
    }

    /// Carries out the recorded deletions. A failed one is retried later, and does not prevent the others.
    pub(super) fn remove(&mut self, disk: &dyn Disk) -> io::Result<()> {
        let mut failure = None;
        self.removals.retain(|(_, removal)| {
            let removed = match removal {
                Removal::File(id, path) => {
                    // The next start removes an index without a segment.
                    disk.remove(&path.with_file_name(index_file_name(id.segment))).ok();
                    ignore_missing(disk.remove(path))
                }
                Removal::Dir(_, path) => disk.remove_dir(path),
            };
            removed.map_err(|error| failure.get_or_insert(error).kind()).is_err()
        });
        failure.map_or(Ok(()), Err)
    }

    /// The deletions recorded in the write-ahead file `sequence` or older ones that are not carried out yet.
    /// They must be recorded again before that file can be retired.
    pub(super) fn owed(&self, sequence: u64) -> impl Iterator<Item = Record> {
        let owed = self.removals.iter().take_while(move |(of, _)| *of <= sequence);
        owed.map(|(_, removal)| removal.record())
    }

    /// The deletions recorded in files before `oldest` were recorded again in the file `sequence`.
    pub(super) fn on_rerecorded(&mut self, oldest: u64, sequence: u64) {
        let count = self.removals.partition_point(|(of, _)| *of < oldest);
        for (_, removal) in self.removals.drain(..count).collect::<Vec<_>>() {
            self.gone(removal, sequence);
        }
    }

    /// Syncs one of the directories that must be synced before the write-ahead file `sequence` is retired.
    /// Returns whether there was one.
    pub(super) fn sync_changed(&mut self, disk: &dyn Disk, sequence: u64) -> io::Result<bool> {
        while let Some(mut first) = self.changed.first_entry()
            && *first.key() <= sequence
        {
            if let Some(dir) = first.get().first() {
                sync_dir(disk, dir)?;
                first.get_mut().pop_first();
                return Ok(true);
            }
            first.remove();
        }
        Ok(false)
    }

    /// Syncs all directories that [`Entries::sync_changed`] would sync one by one. A deletion that failed
    /// must be retried first, so then this does nothing.
    pub(super) fn sync_all_changed(&mut self, disk: &dyn Disk) -> io::Result<()> {
        if self.removals.is_empty() {
            let dirs: BTreeSet<_> = self.changed.values().flatten().cloned().collect();
            disk.sync_many(&[], &Vec::from_iter(dirs))?;
            self.changed.clear();
        }
        Ok(())
    }
}

/// Syncs a directory, which may have been removed meanwhile.
pub(super) fn sync_dir(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    ignore_missing(disk.sync_dir(dir))
}
