//! The interface for all file access in storage.
//!
//! There are two implementations: [`mapped`] uses the operating system's file system, [`sim`] is an in-memory
//! disk that can crash, tear writes, lose unsynced data, fill up and fail. No other file of the project opens
//! a broker's data files.
//!
//! **Invariant:** files only grow, and a position of a segment is written once. So a [`DiskFile::slice`]
//! never changes, except that a [repair](crate::recovery::repair) restores the bytes of a damaged batch.

use std::fmt;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use rustix::io::{retry_on_intr, write};

mod at_once;
mod descriptors;
pub mod mapped;
pub mod pacer;
mod reaper;
mod reserve;
mod resident;
pub mod sim;
/// File operations of the platform. `linux.rs` has the same functions as `unix.rs`, and is faster.
#[cfg_attr(all(target_os = "linux", not(feature = "portable")), path = "disk/linux.rs")]
mod unix;
mod write_again;

use self::pacer::Pacer;
pub use self::unix::boot_id;
pub(crate) use self::write_again::write_again;

/// A directory tree of one disk. Paths are relative to its root.
///
/// The creation, removal or renaming of a file is durable only after [`Disk::sync_dir`] of its directory.
pub trait Disk: Send + Sync + fmt::Debug {
    /// Creates an empty file that may grow to `capacity` bytes. Fails with `AlreadyExists` if it exists. The
    /// parent directory must exist.
    fn create(&self, path: &Path, capacity: u64) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens a file for reading and writing. It may grow to `capacity` bytes or to its current length,
    /// whichever is greater. Fails with `NotFound`.
    fn open(&self, path: &Path, capacity: u64) -> io::Result<Arc<dyn DiskFile>>;

    /// Removes a file. Open handles and slices stay valid.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Renames a file within its directory, and replaces `to` if it exists.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Gives a file a second name, in any directory. Fails with `AlreadyExists` if `to` exists. Only a disk
    /// with logs needs this.
    fn hard_link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Creates a directory and its parents; succeeds if it exists.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory with its content; succeeds if it does not exist.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;

    /// The names in a directory, sorted; empty if it does not exist.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Makes the entries of a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Whether the disk is full except for a reserve. The reserve is for operations that free space and for
    /// the broker's own state, not for clients' records.
    fn is_short(&self) -> bool {
        false
    }

    /// Whether so little space is left that optional files should be deleted.
    fn is_tight(&self) -> bool {
        false
    }

    /// How many more bytes fit on the disk.
    fn free_bytes(&self) -> u64 {
        u64::MAX
    }

    /// Allocates the reserve, if there is space for it. Call this regularly.
    fn keep_reserve(&self) -> io::Result<()> {
        Ok(())
    }

    /// The most logs on this disk, if the system limits them.
    fn room(&self) -> Option<LogsMax> {
        None
    }

    /// Syncs files in advance if only a few of the open ones could be closed without a sync. Call this with
    /// every flush round. An error has the same meaning as that of a sync.
    fn keep_room(&self) -> io::Result<()> {
        Ok(())
    }

    /// The pacer that all page-cache logs of this disk share. Without one, they leave their write-back to
    /// the kernel, and their appends never wait for it. So a disk with logs needs this.
    fn pacer(&self) -> Option<&Pacer> {
        None
    }

    /// Syncs many files and directories, and ignores those that no longer exist. By default, one after the
    /// other; a disk that can sync several at a time needs only as long as the slowest.
    fn sync_many(&self, files: &[Arc<dyn DiskFile>], dirs: &[PathBuf]) -> io::Result<()> {
        files.iter().try_for_each(|file| file.sync())?;
        dirs.iter().try_for_each(|dir| ignore_missing(self.sync_dir(dir)))
    }
}

/// An error that occurred before anything was written or synced: a file or directory could not be opened.
/// Unlike after a failed sync, the written data is still intact and can be synced later.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Untried(io::Error);

fn untried(error: io::Error) -> io::Error {
    io::Error::new(error.kind(), Untried(error))
}

/// Whether the failed operation was not even started.
pub(crate) fn is_untried(error: &io::Error) -> bool {
    matches!(error.get_ref(), Some(inner) if inner.is::<Untried>())
}

/// New files would not fit on the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{needed_bytes} bytes of disk space are needed, but only {free_bytes} are free")]
pub struct NoSpace {
    pub needed_bytes: u64,
    pub free_bytes: u64,
}

/// Checks that segments with `bytes` of batches fit on a disk. An attempt to write them would otherwise fill
/// it, and make it reject the records of all other logs.
///
/// Those logs grow meanwhile, so a margin must stay free. It is a part of `bytes`, and not of the disk: on a
/// disk that is nearly full, a compaction must still be able to free space, and a small replica to catch up.
pub(crate) fn check_space(disk: &dyn Disk, bytes: u64) -> Result<(), NoSpace> {
    /// Indexes and headers take less than one part in this many.
    const OVERHEAD_SHARE: u64 = 64;
    const MARGIN_SHARE: u64 = 8;
    const MARGIN_BYTES_MAX: u64 = 1 << 30;
    let extra_bytes = bytes / OVERHEAD_SHARE + MARGIN_BYTES_MAX.min(bytes / MARGIN_SHARE);
    let needed_bytes = bytes.saturating_add(extra_bytes);
    let free_bytes = disk.free_bytes();
    if needed_bytes <= free_bytes { Ok(()) } else { Err(NoSpace { needed_bytes, free_bytes }) }
}

/// The most logs that a process can have on a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogsMax {
    pub logs: usize,
    /// The limit that causes it, as a command that shows it.
    pub limit: &'static str,
}

/// Ignores `NotFound`, because what no longer exists need not be durable.
pub(crate) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// An open file.
pub trait DiskFile: Send + Sync + fmt::Debug {
    /// Writes all `parts` consecutively, starting at `position`. After an error, some or all of the bytes may
    /// have been written. Fails with `InvalidInput` beyond the capacity.
    fn write_at(&self, position: u64, parts: &[IoSlice<'_>]) -> io::Result<()>;

    /// Reads up to `buffer.len()` bytes into `buffer`; fewer only at the end of the file. Does not use the
    /// memory map. For cold data, recovery and scans.
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Makes everything written durable, like `fdatasync`.
    fn sync(&self) -> io::Result<()>;

    /// Asks the kernel to start writing a range back, without waiting for it.
    fn start_write_back(&self, range: Range<u64>);

    /// Waits until the kernel has written a range for which write-back was started, so that its pages can be
    /// reclaimed. This does not make it durable. An error has the same meaning as that of a sync: the result
    /// of a later sync of the range cannot be trusted.
    fn finish_write_back(&self, _range: Range<u64>) -> io::Result<()> {
        Ok(())
    }

    /// Drops the clean pages of a range from the page cache, including those that the kernel only believes to
    /// be written. The next read returns what is really on the disk.
    fn forget_cached(&self, _range: Range<u64>) {}

    /// The length of the file.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// The bytes of `range` without a copy, from a read-only memory map. Fails with `InvalidInput` if the
    /// range was not written, or exceeds the file's capacity.
    fn slice(&self, range: Range<u64>) -> io::Result<Bytes>;

    /// Sends bytes of `range`, which must have been written, to a socket, without copying them if the disk
    /// supports it. Returns how many were sent, at least one. Fails with `WouldBlock` if a nonblocking socket
    /// is full.
    fn send(&self, range: Range<u64>, socket: BorrowedFd<'_>) -> io::Result<usize> {
        send_slice(self, range, socket)
    }

    /// Whether a written range is in the page cache, judged by a sample of its pages. Never blocks. `false`
    /// if it cannot be determined.
    fn is_cached(&self, _range: Range<u64>) -> bool {
        false
    }

    /// The bytes of a written range, for large reads that are not repeated. Uncached data does not enter the
    /// page cache, if the disk supports that. Blocks.
    fn read_once(&self, range: Range<u64>) -> io::Result<Bytes> {
        self.populate(range.clone())?;
        self.slice(range)
    }

    /// Loads a written range into the page cache, so that a [slice](DiskFile::slice) of it can be accessed
    /// without waiting for the disk, and without its errors. Blocks.
    fn populate(&self, range: Range<u64>) -> io::Result<()> {
        populate_by_reading(self, range)
    }
}

/// Sends a range from memory.
pub(crate) fn send_slice<F: DiskFile + ?Sized>(
    file: &F,
    range: Range<u64>,
    socket: BorrowedFd<'_>,
) -> io::Result<usize> {
    let bytes = file.slice(range)?;
    Ok(retry_on_intr(|| write(socket, &bytes))?)
}

/// How many bytes are read at once to load a cold range.
const POPULATE_BYTES: u64 = 256 * 1024;

/// Reads a range only to load it into the page cache.
fn populate_by_reading<F: DiskFile + ?Sized>(file: &F, range: Range<u64>) -> io::Result<()> {
    let mut scratch = vec![0; range.end.saturating_sub(range.start).min(POPULATE_BYTES) as usize];
    let mut position = range.start;
    while position < range.end {
        let left = (range.end - position).min(scratch.len() as u64) as usize;
        let read = file.read_at(position, &mut scratch[..left])?;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        position += read as u64;
    }
    Ok(())
}

/// The end of a write, which must lie within the capacity.
fn check_write(position: u64, length: u64, capacity: u64) -> io::Result<u64> {
    position.checked_add(length).filter(|&end| end <= capacity).ok_or_else(|| {
        let message = format!("write of {length} at {position} passes the capacity {capacity}");
        io::Error::new(io::ErrorKind::InvalidInput, message)
    })
}

/// A slice must lie within what was written, and within the capacity.
pub(crate) fn check_slice(range: &Range<u64>, written: u64, capacity: u64) -> io::Result<()> {
    if range.start <= range.end && range.end <= written.min(capacity) {
        return Ok(());
    }
    let message = format!("slice {range:?} passes {written} written of capacity {capacity}");
    Err(io::Error::new(io::ErrorKind::InvalidInput, message))
}
