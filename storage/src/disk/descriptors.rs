//! Limits the number of open files of a disk. Unused files are closed when others are opened, and opened
//! again on the next use. So an idle partition needs no descriptor, and there are always some left for
//! sockets.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{MappedRwLockReadGuard, Mutex, RwLock, RwLockReadGuard};
use rustix::process::{Resource, getrlimit};

use super::at_once::at_once;

/// The most open files if the system reports no limit.
const OPEN_MAX: usize = 1 << 20;
/// The most files that are checked to find one to close, so that the cost of opening a file does not depend
/// on their number.
const CHECKS_MAX: usize = 16;
/// How many files are synced at a time so that they can be closed. Together they take little longer than one.
const SYNCED_AT_ONCE: usize = 256;
/// One file in this many can be opened before a sync is needed for it.
const CLEAN_SHARE: usize = 8;

/// The open files of a disk.
#[derive(Debug)]
pub(super) struct Descriptors {
    /// Half of the process's limit. The rest is for connections, directories and the embedding program.
    most: usize,
    open: Mutex<Open>,
    /// Held while files are synced to make room, so that all waiting threads share the sync.
    closing: Mutex<()>,
    /// Such a sync has failed.
    has_failed: AtomicBool,
}

/// All open files by ascending numbers. The oldest ones come first, unless they were given a second chance.
#[derive(Debug, Default)]
struct Open {
    /// Files that can be closed immediately.
    clean: BTreeMap<u64, Weak<OpenFile>>,
    /// Files that need a sync first.
    dirty: BTreeMap<u64, Weak<OpenFile>>,
    last: u64,
}

impl Open {
    fn len(&self) -> usize {
        self.clean.len() + self.dirty.len()
    }

    fn remove(&mut self, file: &OpenFile) {
        let place = file.place.load(Ordering::Relaxed);
        if self.clean.remove(&place).is_none() {
            self.dirty.remove(&place);
        }
    }

    /// Moves an open file to the end of the right list.
    fn put(&mut self, file: &Arc<OpenFile>) {
        self.remove(file);
        self.last += 1;
        file.place.store(self.last, Ordering::Relaxed);
        let is_dirty = file.is_dirty.load(Ordering::Acquire);
        let list = if is_dirty { &mut self.dirty } else { &mut self.clean };
        list.insert(self.last, Arc::downgrade(file));
    }
}

/// A file that is opened whenever it is used.
#[derive(Debug)]
pub(super) struct OpenFile {
    path: PathBuf,
    file: RwLock<Option<File>>,
    /// Its number among the open files. Changes only under the lock of `Open`.
    place: AtomicU64,
    /// Used since it was last checked.
    is_used: AtomicBool,
    /// Written since the last sync. The kernel reports a failed write-back only to open descriptors.
    is_dirty: AtomicBool,
    /// The sync before it was closed has failed.
    is_lost: AtomicBool,
    all: Arc<Descriptors>,
}

impl Descriptors {
    pub(super) fn new() -> Arc<Self> {
        let limit = getrlimit(Resource::Nofile).current;
        let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(OPEN_MAX);
        Self::with(limit / 2)
    }

    fn with(most: usize) -> Arc<Self> {
        let open = Mutex::default();
        let closing = Mutex::default();
        Arc::new(Self { most, open, closing, has_failed: false.into() })
    }

    /// The most open files.
    pub(super) fn most(&self) -> usize {
        self.most
    }

    /// Opens a file, after making room for it.
    pub(super) fn open(
        self: &Arc<Self>,
        path: PathBuf,
        options: &OpenOptions,
    ) -> io::Result<Arc<OpenFile>> {
        self.close_idle_files();
        let file = RwLock::new(Some(options.open(&path)?));
        let is_used = true.into();
        let is_dirty = false.into();
        let is_lost = false.into();
        let place = AtomicU64::new(0);
        let all = Arc::clone(self);
        let open = Arc::new(OpenFile { path, file, place, is_used, is_dirty, is_lost, all });
        self.open.lock().put(&open);
        Ok(open)
    }

    /// Closes files until one more may be open. Returns how many were checked.
    fn close_idle_files(&self) -> usize {
        let mut looks = 0;
        while looks < CHECKS_MAX {
            let open = self.open.lock();
            if open.len() < self.most {
                break;
            }
            let first = open.clean.values().next().map(Weak::upgrade);
            drop(open);
            match first {
                Some(Some(file)) => {
                    looks += 1;
                    // A recently used file gets a second chance, while enough other files can still be
                    // checked.
                    let has_chance = looks <= CHECKS_MAX / 2;
                    if has_chance && file.is_used.swap(false, Ordering::Relaxed) || !file.close() {
                        self.open.lock().put(&file);
                    }
                }
                // The thread that drops it is waiting for the lock.
                Some(None) => std::thread::yield_now(),
                None => {
                    looks += 1;
                    let _one = self.closing.lock();
                    let needs_sync = self.open.lock().clean.is_empty();
                    // The next `keep_room` reports an error.
                    if needs_sync && !self.sync_oldest().is_ok_and(|synced| synced > 0) {
                        break;
                    }
                }
            }
        }
        // If all are in use at the moment, the system decides.
        looks
    }

    /// Syncs the files with the oldest writes if only few could be closed without a sync. Fails if a sync has
    /// failed, now or earlier in `close_idle_files`.
    pub(super) fn keep_room(&self) -> io::Result<()> {
        let is_short = || {
            let open = self.open.lock();
            self.most.saturating_sub(open.dirty.len()) < self.most / CLEAN_SHARE
        };
        if is_short() {
            let _one = self.closing.lock();
            if is_short() {
                self.sync_oldest()?;
            }
        }
        if self.has_failed.load(Ordering::Relaxed) {
            return Err(io::Error::other("cannot sync a file before closing it"));
        }
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn close_all(&self) {
        while self.sync_oldest().unwrap() > 0 {}
        let open: Vec<_> = self.open.lock().clean.values().map(Weak::upgrade).collect();
        assert!(open.into_iter().flatten().all(|file| file.close()));
    }

    /// Syncs the files with the oldest writes. Returns how many there were.
    fn sync_oldest(&self) -> io::Result<usize> {
        let oldest: Vec<_> = {
            let open = self.open.lock();
            open.dirty.values().take(SYNCED_AT_ONCE).map(Weak::upgrade).collect()
        };
        let oldest: Vec<_> = oldest.into_iter().flatten().collect();
        let synced = at_once(oldest.len(), |at| oldest[at].sync());
        self.has_failed.fetch_or(synced.is_err(), Ordering::Relaxed);
        synced.map(|()| oldest.len())
    }
}

impl OpenFile {
    /// The file, opened again if it was closed. Fails with `NotFound` if it was deleted.
    pub(super) fn get(self: &Arc<Self>) -> io::Result<MappedRwLockReadGuard<'_, File>> {
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
        loop {
            if let Some(file) = self.if_open() {
                return Ok(file);
            }
            self.all.close_idle_files();
            let mut file = self.file.write();
            if file.is_none() {
                *file = Some(OpenOptions::new().read(true).write(true).open(&self.path)?);
                self.all.open.lock().put(self);
            }
        }
    }

    /// The file, unless it was closed. In that case it was synced before, and may have been deleted.
    pub(super) fn if_open(&self) -> Option<MappedRwLockReadGuard<'_, File>> {
        RwLockReadGuard::try_map(self.file.read(), Option::as_ref).ok()
    }

    /// Marks the file as written. Call this after the write and while the file is still held, because a sync
    /// that started before the write does not cover it.
    pub(super) fn wrote(self: &Arc<Self>) {
        if !self.is_dirty.swap(true, Ordering::AcqRel) {
            self.all.open.lock().put(self);
        }
    }

    /// Syncs the file.
    pub(super) fn sync(self: &Arc<Self>) -> io::Result<()> {
        if self.is_lost.load(Ordering::Relaxed) {
            return Err(io::Error::other("an earlier sync failed"));
        }
        let Some(file) = self.if_open() else { return Ok(()) };
        // Before the sync, because writes during the sync need another one.
        let was_dirty = self.is_dirty.swap(false, Ordering::AcqRel);
        let synced = file.sync_data();
        if synced.is_err() {
            self.is_lost.store(true, Ordering::Relaxed);
        }
        if was_dirty {
            self.all.open.lock().put(self);
        }
        synced
    }

    /// Closes the file, unless it is in use or needs a sync. Returns whether it is closed.
    fn close(&self) -> bool {
        let Some(mut file) = self.file.try_write() else { return false };
        if self.is_dirty.load(Ordering::Acquire) {
            return false;
        }
        *file = None;
        self.all.open.lock().remove(self);
        true
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.all.open.lock().remove(self);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn idle_files_are_closed_and_opened_again() {
        let dir = tempfile::tempdir().unwrap();
        let all = Descriptors::with(4);
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true);
        let files: Vec<_> = (0..20)
            .map(|at| all.open(dir.path().join(at.to_string()), &options).unwrap())
            .collect();
        let open = || files.iter().filter(|file| file.file.read().is_some()).count();
        for _ in 0..3 {
            for (at, file) in (0_u8..).zip(&files) {
                let held = file.get().unwrap();
                held.write_all_at(&[at; 3], 0).unwrap();
                file.wrote();
                drop(held);
                assert!(open() <= 4);
            }
        }
        for (at, file) in (0_u8..).zip(&files) {
            let mut read = [0; 3];
            file.get().unwrap().read_exact_at(&mut read, 0).unwrap();
            assert_eq!(read, [at; 3]);
            file.sync().unwrap();
        }
        // A file that is held stays open.
        let held = files[7].get().unwrap();
        for file in &files {
            drop(file.get().unwrap());
        }
        assert!(files[7].file.read().is_some());
        drop(held);
        std::fs::remove_file(dir.path().join("0")).unwrap();
        assert_eq!(files[0].get().map(drop).unwrap_err().kind(), io::ErrorKind::NotFound);
        drop(files);
        assert_eq!(all.open.lock().len(), 0);
    }

    #[test]
    fn one_more_file_costs_the_same_however_many_are_open() {
        const MOST: usize = 400;
        let dir = tempfile::tempdir().unwrap();
        let all = Descriptors::with(MOST);
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true);
        let open = |at: usize| {
            let file = all.open(dir.path().join(at.to_string()), &options).unwrap();
            let held = file.get().unwrap();
            held.write_all_at(b"dirty", 0).unwrap();
            file.wrote();
            drop(held);
            file
        };
        let counts = || {
            let open = all.open.lock();
            (open.len(), open.dirty.len())
        };
        let mut files: Vec<_> = (0..MOST).map(open).collect();
        assert_eq!(counts(), (MOST, MOST));
        // Without preparation, some are synced together, and still only few files are checked.
        assert!(all.close_idle_files() <= CHECKS_MAX);
        assert_eq!(counts(), (MOST - 1, MOST - SYNCED_AT_ONCE));
        for at in MOST..3 * MOST {
            all.keep_room().unwrap();
            let (_, dirty) = counts();
            assert!(MOST - dirty >= MOST / CLEAN_SHARE, "{dirty} of {MOST} need a sync");
            assert!(all.close_idle_files() <= CHECKS_MAX);
            assert_eq!(counts().1, dirty, "it needed no sync");
            files.push(open(at));
            assert!(counts().0 <= MOST);
        }
    }
}
