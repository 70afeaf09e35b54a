//! The write-ahead files of a disk: one small write and one sync make the changes of a thousand segments
//! durable at once.
//!
//! The files are `wal/{sequence}.wal`. Rounds are appended to the newest one. When it is full, the next one
//! takes over, which is a renamed old file, because syncing blocks that were written before costs half as
//! much as extending a file. A file is *retired* once nothing in it is needed any more: the segments in its
//! records are synced in place, and its rows are written again (see [`crate::flusher`]).
//!
//! **Invariants.** A round is written only when the previous one is durable. So an invalid round followed by
//! a valid one is damage, and one with nothing after it is a torn write that was never acknowledged. A file
//! is renamed or removed only when a durable round records in `oldest` that it is not needed. [`recover`]
//! reads the files, replays them, and starts a new one.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use vltava_protocol::format::Newer;

use self::file::WalFile;
use self::round::{ROUND_ALIGNMENT, RoundHeader};
use crate::disk::{Disk, is_untried};
use crate::paths::{WAL_DIR, wal_path};

mod file;
mod record;
mod recover;
mod round;

pub use self::record::Record;
pub use self::recover::{Recovered, Redone, durable_of, recover, recover_cut};
pub(crate) use self::round::RoundBuilder;
pub use self::round::{Dumped, RoundError, RoundHeader as DumpedHeader, dump};

/// How many times larger than the previous file a file may be. Each file is zero-filled while the previous
/// one is written, so this limits the additional work of a round.
const GROWTH_MAX: u64 = 8;

/// The limits of the write-ahead files and the flusher.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WalConfig {
    /// The size of a new node's first file. It is small, so that the node starts within milliseconds.
    pub first_file_bytes: u64,
    /// The maximum size of the later files. A round that is larger than a file still fits, because the file
    /// grows.
    pub file_bytes: u64,
    /// The most files that may be needed at a time. Before this is exceeded, the oldest one is retired at
    /// once, however long that takes. At least 2.
    pub files_max: usize,
    /// The most bytes of batches in a round (more if a single one is larger).
    pub round_bytes_max: u64,
    /// Writes up to this size are written ahead; a segment with a larger one is synced in place.
    pub write_bytes_max: u64,
    /// If only one segment is dirty and there is nothing else to write, it is synced in place if it has at
    /// least this many new bytes. Below that, writing ahead is faster although the bytes are written twice,
    /// because the sync of a growing file also commits its size (best of 80, in place and ahead: 32 KiB 390
    /// and 361 us, 64 KiB 465 and 282, 256 KiB 517 and 479, 1 MiB 1135 and 999).
    pub alone_bytes_min: u64,
    /// The most bytes that may be synced in place without a record in the write-ahead files. Unrecorded bytes
    /// must be scanned at a restart.
    pub synced_unrecorded_bytes_max: u64,
    /// How many segments are synced per round while a file is being retired. Right after a switch to the
    /// next file, it is one.
    pub retired_segments_per_round: usize,
    /// How many rows are rewritten per round while a file is being retired.
    pub retired_rows_per_round: usize,
    /// A random number for a new set of files; see [`DumpedHeader::salt`].
    pub salt: u64,
}

impl Default for WalConfig {
    fn default() -> Self {
        Self {
            first_file_bytes: 1 << 20,
            file_bytes: 64 << 20,
            files_max: 4,
            round_bytes_max: 8 << 20,
            write_bytes_max: 64 << 10,
            alone_bytes_min: 256 << 10,
            synced_unrecorded_bytes_max: 8 << 20,
            retired_segments_per_round: 8,
            retired_rows_per_round: 256,
            salt: 0,
        }
    }
}

/// Why the write-ahead files cannot be recovered. The disk must not be used then.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// A disk operation has failed; the recovery can be retried.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The disk's error.
        source: io::Error,
    },
    /// A round that was durable cannot be read.
    #[error("{} is damaged at byte {position}: round {number} follows it", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Where a round should start.
        position: u64,
        /// The number of a later round, which can be read.
        number: u64,
    },
    /// A file that is still needed is missing.
    #[error("{} is missing", .0.display())]
    Missing(PathBuf),
    /// There are logs, but no write-ahead file contains a round.
    #[error("the directory {WAL_DIR} is empty, although there are logs")]
    Lost,
    /// A round is intact, but has unknown content.
    #[error("{} at byte {position}: {source}", path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// The start of the round.
        position: u64,
        /// What is unknown.
        source: Newer,
    },
}

impl WalError {
    fn io<'a>(action: &'static str, path: &'a Path) -> impl Fn(io::Error) -> Self + use<'a> {
        move |source| Self::Io { action, path: path.to_path_buf(), source }
    }
}

/// Why something was not made durable.
#[derive(Debug)]
pub(crate) enum Failure {
    /// Nothing was acknowledged and nothing is lost: it can be retried.
    Write(io::Error),
    /// A sync has failed: data in the page cache may never reach the disk, and no later sync reports it.
    Sync(io::Error),
}

impl Failure {
    /// Classifies the error of a sync. Some syncs first open a directory.
    pub(crate) fn sync(error: io::Error) -> Self {
        if is_untried(&error) { Self::Write(error) } else { Self::Sync(error) }
    }
}

/// The open write-ahead files. Appends rounds and switches files, without interpreting the rounds.
#[derive(Debug)]
pub struct Wal {
    disk: Arc<dyn Disk>,
    config: WalConfig,
    /// The files before the current one that are still needed, oldest first.
    live: VecDeque<u64>,
    current: WalFile,
    /// The position of the next round.
    position: u64,
    /// The next file, whose name is durable.
    next: Option<WalFile>,
    /// A retired file that was not renamed yet.
    spare: Option<u64>,
    /// The number of the next round.
    number: u64,
    /// Whether a failed write may have left a round with that number at the position.
    attempted: bool,
    salt: u64,
    /// The highest sequence used so far.
    sequence_max: u64,
}

impl Wal {
    pub(crate) fn config(&self) -> &WalConfig {
        &self.config
    }

    /// The sequence of the file for the next round.
    pub(crate) fn sequence(&self) -> u64 {
        self.current.sequence
    }

    /// The files before the current one that are still needed, oldest first.
    pub(crate) fn live(&self) -> Vec<u64> {
        self.live.iter().copied().collect()
    }

    /// Whether only the previous file is still needed, and less than an eighth of the current one is written.
    pub(crate) fn has_just_rotated(&self) -> bool {
        self.live.len() == 1 && self.position < self.current.size / 8
    }

    /// Whether a round of this size fits into the current file.
    pub(crate) fn fits(&self, framed_bytes: u64) -> bool {
        self.position == 0 || self.position + framed_bytes <= self.current.size
    }

    /// Switches to the next file, without writing a round yet.
    pub(crate) fn rotate(&mut self) -> Result<(), Failure> {
        if self.attempted {
            // The failed round may be complete, and its number will be used again in the next file.
            let zeros = [0; ROUND_ALIGNMENT as usize];
            let parts = [IoSlice::new(&zeros)];
            self.current.file.write_at(self.position, &parts).map_err(Failure::Write)?;
            self.current.file.sync().map_err(Failure::sync)?;
            self.attempted = false;
        }
        let next = match self.next.take() {
            Some(next) => next,
            None => self.acquire()?,
        };
        let full = std::mem::replace(&mut self.current, next);
        self.live.push_back(full.sequence);
        self.position = 0;
        Ok(())
    }

    /// Writes a round and syncs it. Afterwards, files before `oldest` are no longer needed. After a failed
    /// write, the next attempt uses the same round number and position.
    pub(crate) fn append(&mut self, round: &RoundBuilder, oldest: u64) -> Result<(), Failure> {
        assert!(oldest <= self.current.sequence, "the current file is always needed");
        let sequence = self.current.sequence;
        let header = RoundHeader { sequence, number: self.number, oldest, salt: self.salt };
        self.attempted = true;
        round
            .write(&header, |parts| self.current.file.write_at(self.position, parts))
            .map_err(Failure::Write)?;
        self.current.file.sync().map_err(Failure::sync)?;
        self.attempted = false;
        self.number += 1;
        self.position += round.framed_bytes();
        self.current.size = self.current.size.max(self.position);
        while let Some(retired) = self.live.pop_front_if(|live| *live < oldest) {
            self.give_back(retired);
        }
        Ok(())
    }

    /// Prepares the next file step by step while the current one fills up: it is created when that is half
    /// full, and zero-filled by the time that is full. It is no error if the disk has no space for it yet.
    pub(crate) fn prepare(&mut self) -> Result<(), Failure> {
        let late = (self.position * 2).saturating_sub(self.current.size);
        if late == 0 {
            return Ok(());
        }
        if self.next.is_none() {
            match self.acquire() {
                Ok(next) => self.next = Some(next),
                Err(Failure::Write(error)) => {
                    tracing::debug!(%error, "cannot create the next write-ahead file");
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
        let share = late as f64 / self.current.size as f64;
        let grown = (self.current.size * GROWTH_MAX).max(self.config.first_file_bytes);
        let until = (grown.min(self.config.file_bytes) as f64 * share.min(1.0)) as u64;
        if let Some(next) = &mut self.next
            && let Err(error) = next.fill(&*self.disk, until)
        {
            tracing::debug!(%error, "cannot preallocate the next write-ahead file");
        }
        Ok(())
    }

    /// Gets an unused file with a new, durable name.
    fn acquire(&mut self) -> Result<WalFile, Failure> {
        self.sequence_max += 1;
        let sequence = self.sequence_max;
        // If a renamed file cannot be opened, it is left behind.
        let file = match self.spare.take() {
            Some(spare) => WalFile::recycle(&*self.disk, spare, sequence),
            None => WalFile::create(&*self.disk, sequence),
        };
        let file = file.map_err(Failure::Write)?;
        self.disk.sync_dir(Path::new(WAL_DIR)).map_err(Failure::sync)?;
        Ok(file)
    }

    /// Keeps a retired file for reuse, or removes it. If it cannot be removed, or reappears because the
    /// directory was not synced, the next start removes it.
    fn give_back(&mut self, sequence: u64) {
        if self.spare.is_none() {
            self.spare = Some(sequence);
        } else if let Err(error) = self.disk.remove(&wal_path(sequence)) {
            tracing::debug!(%error, sequence, "cannot remove a write-ahead file");
        }
    }
}

#[cfg(test)]
mod tests;
