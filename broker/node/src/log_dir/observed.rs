//! A disk whose calls pass through an [`Observer`]. A node uses it to find reads that hang, and the tests use
//! it to delay calls or to make the disk full.
//!
//! **Invariant:** every method of both traits is forwarded, including those that have a default.

use std::fmt;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use vltava_storage::disk::pacer::Pacer;
use vltava_storage::disk::{Disk, DiskFile, LogsMax};

/// The kinds of calls that may wait for the device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskCall {
    /// A read of data that was not written recently.
    Read,
    /// The creation of a directory, with which each new replica begins.
    CreateDirectory,
    /// Any other change of a file or of a directory.
    Write,
    /// A sync, or the wait for a write-back.
    Sync,
}

/// Sees the calls of an [`ObservedDisk`], on the threads that make them.
pub trait Observer: Send + Sync + fmt::Debug + 'static {
    /// Runs `call`, and returns its result.
    fn observe<T>(&self, kind: DiskCall, call: impl FnOnce() -> T) -> T;

    /// Whether the disk reports that only its reserve is left, whatever space it has.
    fn is_full(&self) -> bool {
        false
    }
}

/// The reads of a disk that have not returned. Writes and syncs pass without any work.
#[derive(Debug, Default)]
pub(crate) struct PendingReads(Mutex<Numbers>);

#[derive(Debug, Default)]
struct Numbers {
    last: u64,
    /// In ascending order, and at most one for each thread.
    pending: Vec<u64>,
}

impl PendingReads {
    /// A number that identifies the oldest read.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.0.lock().pending.first().copied()
    }

    fn begin(&self) -> PendingRead<'_> {
        let mut numbers = self.0.lock();
        let number = numbers.last + 1;
        numbers.last = number;
        numbers.pending.push(number);
        PendingRead { reads: self, number }
    }
}

impl Observer for PendingReads {
    fn observe<T>(&self, kind: DiskCall, call: impl FnOnce() -> T) -> T {
        let _read = (kind == DiskCall::Read).then(|| self.begin());
        call()
    }
}

/// Ends a read when it is dropped, so also after a panic.
struct PendingRead<'a> {
    reads: &'a PendingReads,
    number: u64,
}

impl Drop for PendingRead<'_> {
    fn drop(&mut self) {
        self.reads.0.lock().pending.retain(|number| *number != self.number);
    }
}

/// Another disk, and the observer of its calls and of those of its files.
#[derive(Debug)]
pub struct ObservedDisk<O> {
    disk: Arc<dyn Disk>,
    observer: Arc<O>,
}

impl<O: Observer> ObservedDisk<O> {
    /// Returns the disk to use instead of `disk`.
    pub fn wrap(disk: Arc<dyn Disk>, observer: Arc<O>) -> Arc<dyn Disk> {
        Arc::new(Self { disk, observer })
    }

    fn file(&self, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(ObservedFile { file, observer: Arc::clone(&self.observer) })
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default would bypass the wrapped disk")]
impl<O: Observer> Disk for ObservedDisk<O> {
    fn create(&self, path: &Path, capacity: u64) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.observer.observe(DiskCall::Write, || self.disk.create(path, capacity))?;
        Ok(self.file(file))
    }

    fn open(&self, path: &Path, capacity: u64) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.file(self.disk.open(path, capacity)?))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.observer.observe(DiskCall::Write, || self.disk.remove(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.observer.observe(DiskCall::Write, || self.disk.rename(from, to))
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.observer.observe(DiskCall::Write, || self.disk.hard_link(from, to))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.observer.observe(DiskCall::CreateDirectory, || self.disk.create_dir(path))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.observer.observe(DiskCall::Write, || self.disk.remove_dir(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.observer.observe(DiskCall::Sync, || self.disk.sync_dir(dir))
    }

    fn is_short(&self) -> bool {
        self.observer.is_full() || self.disk.is_short()
    }

    fn is_tight(&self) -> bool {
        self.observer.is_full() || self.disk.is_tight()
    }

    fn free_bytes(&self) -> u64 {
        if self.observer.is_full() { 0 } else { self.disk.free_bytes() }
    }

    fn keep_reserve(&self) -> io::Result<()> {
        self.disk.keep_reserve()
    }

    fn room(&self) -> Option<LogsMax> {
        self.disk.room()
    }

    fn keep_room(&self) -> io::Result<()> {
        self.disk.keep_room()
    }

    fn pacer(&self) -> Option<&Pacer> {
        self.disk.pacer()
    }

    /// The observer sees the sync of each file, through that file.
    fn sync_many(&self, files: &[Arc<dyn DiskFile>], dirs: &[PathBuf]) -> io::Result<()> {
        self.disk.sync_many(files, dirs)
    }
}

#[derive(Debug)]
struct ObservedFile<O> {
    file: Arc<dyn DiskFile>,
    observer: Arc<O>,
}

impl<O: Observer> DiskFile for ObservedFile<O> {
    fn write_at(&self, position: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        self.observer.observe(DiskCall::Write, || self.file.write_at(position, parts))
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.observer.observe(DiskCall::Read, || self.file.read_at(position, buffer))
    }

    fn sync(&self) -> io::Result<()> {
        self.observer.observe(DiskCall::Sync, || self.file.sync())
    }

    fn start_write_back(&self, range: Range<u64>) {
        self.file.start_write_back(range);
    }

    fn finish_write_back(&self, range: Range<u64>) -> io::Result<()> {
        self.observer.observe(DiskCall::Sync, || self.file.finish_write_back(range))
    }

    fn forget_cached(&self, range: Range<u64>) {
        self.file.forget_cached(range);
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn is_empty(&self) -> io::Result<bool> {
        self.file.is_empty()
    }

    fn slice(&self, range: Range<u64>) -> io::Result<Bytes> {
        self.file.slice(range)
    }

    fn send(&self, range: Range<u64>, socket: BorrowedFd<'_>) -> io::Result<usize> {
        self.file.send(range, socket)
    }

    fn is_cached(&self, range: Range<u64>) -> bool {
        self.file.is_cached(range)
    }

    fn read_once(&self, range: Range<u64>) -> io::Result<Bytes> {
        self.observer.observe(DiskCall::Read, || self.file.read_once(range))
    }

    fn populate(&self, range: Range<u64>) -> io::Result<()> {
        self.observer.observe(DiskCall::Read, || self.file.populate(range))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_read_is_known_until_it_returns() {
        let reads = PendingReads::default();
        let (first, second) = (reads.begin(), reads.begin());
        assert_eq!(reads.observe(DiskCall::Read, || reads.oldest()), Some(1));
        drop(first);
        assert_eq!(reads.oldest(), Some(2));
        drop(second);
        assert_eq!(reads.observe(DiskCall::Write, || reads.oldest()), None);
        assert_eq!(reads.observe(DiskCall::Read, || reads.oldest()), Some(4));
    }
}
