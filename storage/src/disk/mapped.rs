//! The operating system's file system: written with `pwritev`, read through read-only memory maps.
//!
//! **Invariant:** no slice of a map extends beyond what this process has written to the file or found in it,
//! and no file is ever shortened. So no read through a map causes a `SIGBUS`. A full or failing disk causes
//! an [`io::Error`] of the write, never a signal, because nothing is written through a map. The map is longer
//! than the file, so data that is appended later becomes visible in it.
//!
//! This is the only file of the crate with `unsafe` code.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_long, c_uint};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use bytes::Bytes;
use memmap2::MmapOptions;
use rustix::io::{pwritev, retry_on_intr};
use rustix::mm::madvise;

use super::at_once::at_once;
use super::descriptors::{Descriptors, OpenFile};
use super::pacer::Pacer;
use super::reaper::{FILES_MAX, Reaper};
use super::reserve::Reserve;
use super::resident::Resident;
use super::{Disk, DiskFile, LogsMax, ignore_missing, unix, untried};

/// The most parts of one `pwritev` on Linux, macOS and the BSDs (`IOV_MAX`).
const PARTS_MAX: usize = 1024;

/// The name of the lock file in the root of a disk.
const LOCK_FILE: &str = ".lock";

// SAFETY: this is Linux's declaration. The call borrows an open descriptor and accesses none of our memory.
unsafe extern "C" {
    /// No crate provides a safe version of this call.
    #[allow(dead_code, reason = "only Linux has it, and only its file calls it")]
    pub(super) safe fn sync_file_range(
        file: BorrowedFd<'_>,
        offset: i64,
        length: i64,
        flags: c_uint,
    ) -> c_int;
}

// SAFETY: these are the declarations of all Unix systems, except for the signedness of a byte. `sysconf`
// accesses none of our memory.
unsafe extern "C" {
    fn mincore(address: *const u8, length: usize, pages: *mut u8) -> c_int;
    safe fn sysconf(name: c_int) -> c_long;
}

/// The machine's page size: 4 KiB on x86-64, and 4, 16 or 64 KiB on arm64. Nothing stored depends on it.
pub(super) static PAGE_BYTES: LazyLock<usize> = LazyLock::new(|| {
    usize::try_from(sysconf(libc::_SC_PAGESIZE)).expect("POSIX requires this value")
});

/// The size of the machine's memory in bytes, if the system reports it.
pub fn physical_memory_bytes() -> Option<usize> {
    usize::try_from(sysconf(libc::_SC_PHYS_PAGES)).ok()?.checked_mul(*PAGE_BYTES)
}

/// Whether all pages of a part of a map are in memory.
fn is_resident(part: &[u8]) -> bool {
    let (before, count) = pages_of(part.as_ptr().addr(), part.len(), *PAGE_BYTES);
    let (start, length) = (part.as_ptr().wrapping_sub(before), before + part.len());
    let mut pages = vec![0; count];
    // SAFETY: the call reads none of our memory and writes one byte per page, for which there is room.
    let status = unsafe { mincore(start, length, pages.as_mut_ptr()) };
    status == 0 && pages.iter().all(|page| page & 1 == 1)
}

/// How many bytes of its first page lie before a range of memory, and on how many pages the range lies.
fn pages_of(address: usize, length: usize, page_bytes: usize) -> (usize, usize) {
    let before = address % page_bytes;
    (before, (before + length).div_ceil(page_bytes))
}

/// A directory of the operating system's file system.
#[derive(Debug)]
pub struct MappedDisk {
    root: PathBuf,
    reaper: Reaper,
    resident: Arc<Resident>,
    descriptors: Arc<Descriptors>,
    reserve: Arc<Reserve>,
    pacer: Pacer,
}

impl MappedDisk {
    /// Opens the directory. If it does not exist, creates it durably.
    pub fn open(root: impl Into<PathBuf>) -> io::Result<Arc<Self>> {
        let root = root.into();
        if !root.is_dir() {
            fs::create_dir_all(&root)?;
            let root = fs::canonicalize(&root)?;
            if let Some(parent) = root.parent() {
                sync_dir(parent)?;
            }
        }
        let reserve = Arc::new(Reserve::of(&root));
        let reaper = Reaper::start()?;
        let descriptors = Descriptors::new();
        let resident = Arc::default();
        let pacer = Pacer::default();
        Ok(Arc::new(Self { root, reaper, resident, descriptors, reserve, pacer }))
    }

    /// The root directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Whether the process can map a file that grows to `bytes`. Errors of the file itself do not count.
    pub fn can_map(&self, bytes: u64) -> bool {
        let file = OpenOptions::new().read(true).open(self.root.join(LOCK_FILE));
        let rejected = file.and_then(|file| Map::new(&file, bytes)).err();
        rejected.is_none_or(|error| error.kind() != ErrorKind::OutOfMemory)
    }

    fn mapped(&self, file: Arc<OpenFile>, written: u64, capacity: u64) -> MappedFile {
        let resident = Arc::clone(&self.resident);
        let reserve = Arc::clone(&self.reserve);
        let written = AtomicU64::new(written);
        MappedFile { file, written, capacity, map: OnceLock::new(), resident, reserve }
    }

    /// Removes a name, and keeps its file open for [`Reaper::close`].
    fn unlink(path: &Path) -> io::Result<Option<File>> {
        let held = OpenOptions::new().read(true).open(path).ok();
        fs::remove_file(path).map(|()| held)
    }

    /// Accepts only plain relative paths, so that nothing outside of the root can be accessed.
    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let plain = path.components().all(|part| matches!(part, Component::Normal(_)));
        if plain {
            Ok(self.root.join(path))
        } else {
            let message = format!("{} is not a plain relative path", path.display());
            Err(io::Error::new(ErrorKind::InvalidInput, message))
        }
    }
}

impl Disk for MappedDisk {
    fn create(&self, path: &Path, capacity: u64) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.resolve(path)?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true);
        let create = || self.descriptors.open(path.clone(), &options);
        let file = self.reserve.spend_on(create)?;
        Ok(Arc::new(self.mapped(file, 0, capacity)))
    }

    fn open(&self, path: &Path, capacity: u64) -> io::Result<Arc<dyn DiskFile>> {
        let file = self
            .descriptors
            .open(self.resolve(path)?, OpenOptions::new().read(true).write(true))?;
        let written = file.get()?.metadata()?.len();
        Ok(Arc::new(self.mapped(file, written, capacity.max(written))))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        if let Some(file) = Self::unlink(&self.resolve(path)?)? {
            self.reaper.close(file);
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(self.resolve(from)?, self.resolve(to)?)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (from, to) = (self.resolve(from)?, self.resolve(to)?);
        self.reserve.spend_on(|| fs::hard_link(&from, &to))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let path = self.resolve(path)?;
        self.reserve.spend_on(|| fs::create_dir_all(&path))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        let dir = self.resolve(path)?;
        let mut held = Vec::new();
        // Entries that are not files, or cannot be opened or removed here, are left to the call below.
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_file())
                && let Ok(Some(file)) = Self::unlink(&entry.path())
                && held.len() < FILES_MAX
            {
                held.push(file);
            }
        }
        let removed = fs::remove_dir_all(dir);
        // Close the files only now: while the kernel frees their blocks, it would make the removal of the
        // directory wait, and that actively on the CPU.
        for file in held {
            self.reaper.close(file);
        }
        ignore_missing(removed)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(self.resolve(dir)?) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut names = Vec::new();
        for entry in entries {
            // Names that are not UTF-8 do not belong to the broker.
            names.extend(entry?.file_name().into_string().ok());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        sync_dir(&self.resolve(dir)?)
    }

    fn is_short(&self) -> bool {
        self.reserve.is_short()
    }

    fn is_tight(&self) -> bool {
        self.reserve.is_tight()
    }

    fn free_bytes(&self) -> u64 {
        self.reserve.free_bytes()
    }

    fn keep_reserve(&self) -> io::Result<()> {
        self.reserve.keep()
    }

    fn sync_many(&self, files: &[Arc<dyn DiskFile>], dirs: &[PathBuf]) -> io::Result<()> {
        at_once(files.len() + dirs.len(), |at| match files.get(at) {
            Some(file) => file.sync(),
            None => ignore_missing(self.sync_dir(&dirs[at - files.len()])),
        })
    }

    /// Each log that is being written needs an open and mapped file. Above the limit for open files, they are
    /// closed and opened all the time; above the limit for maps, they fail.
    fn room(&self) -> Option<LogsMax> {
        let by_files = LogsMax { logs: self.descriptors.most(), limit: "ulimit -Hn" };
        let by_maps = unix::maps_max();
        let by_maps = by_maps.map(|logs| LogsMax { logs, limit: "sysctl vm.max_map_count" });
        by_maps.into_iter().chain([by_files]).min_by_key(|max| max.logs)
    }

    fn pacer(&self) -> Option<&Pacer> {
        Some(&self.pacer)
    }

    fn keep_room(&self) -> io::Result<()> {
        self.descriptors.keep_room()
    }
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    OpenOptions::new().read(true).open(dir).map_err(untried)?.sync_all()
}

/// An open file and, after the first slice, its map.
struct MappedFile {
    file: Arc<OpenFile>,
    /// Invariant: the file has at least this many bytes. It only grows.
    written: AtomicU64,
    capacity: u64,
    map: OnceLock<Arc<Map>>,
    resident: Arc<Resident>,
    reserve: Arc<Reserve>,
}

impl std::fmt::Debug for MappedFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MappedFile")
            .field("file", &self.file)
            .field("written", &self.written)
            .field("capacity", &self.capacity)
            .finish_non_exhaustive()
    }
}

/// A memory map of a file, up to its capacity.
#[derive(Debug)]
pub(super) struct Map {
    /// The whole map. It lives as long as any slice of it.
    bytes: Bytes,
    /// Whether it is in the list of maps that must release their pages.
    is_listed: AtomicBool,
}

impl Map {
    fn new(file: &File, capacity: u64) -> io::Result<Self> {
        let length = usize::try_from(capacity)
            .map_err(|_| io::Error::new(ErrorKind::InvalidInput, "capacity exceeds the memory"))?;
        // SAFETY: the map is read-only and shared. `slice` returns only bytes below `written`, which are in
        // the file, and our code never shortens a file, nor writes a position twice while a reader may have
        // it (see the invariants of this module and of `disk`). `DirLock` ensures that no other broker does
        // either. The repair of a damaged batch writes its original bytes again, so it changes only bytes
        // that the medium has already changed, and none of a batch that a reader has verified.
        let map = unsafe { MmapOptions::new().len(length).map(file)? };
        Ok(Self { bytes: Bytes::from_owner(map), is_listed: AtomicBool::new(false) })
    }

    /// Whether it must be added to the list now. Returns true once until its pages are released.
    pub(super) fn list(&self) -> bool {
        !self.is_listed.load(Ordering::Relaxed) && !self.is_listed.swap(true, Ordering::Relaxed)
    }

    /// Unmaps its pages. They stay in the page cache, and are mapped again when they are read.
    pub(super) fn release_pages(&self) {
        self.is_listed.store(false, Ordering::Relaxed);
        self.release_before(self.bytes.len());
    }

    fn release_before(&self, end: usize) {
        let start = self.bytes.as_ptr().cast_mut().cast();
        // SAFETY: the range is within a map of ours, read-only and backed by a file, so all readers, now or
        // later, find the same bytes again. If the call fails, the pages stay mapped.
        let _ = unsafe { madvise(start, end.min(self.bytes.len()), unix::LET_GO) };
    }
}

impl MappedFile {
    fn map(&self) -> io::Result<&Arc<Map>> {
        if let Some(map) = self.map.get() {
            return Ok(map);
        }
        let map = Map::new(&*self.file.get()?, self.capacity)?;
        // Two first readers may race here; one of the maps is dropped.
        Ok(self.map.get_or_init(|| Arc::new(map)))
    }

    /// Writes as many parts as one call allows. Returns the number of bytes written.
    fn write_some(&self, parts: &[IoSlice<'_>], at: u64) -> io::Result<u64> {
        if parts.is_empty() {
            return Ok(0); // macOS rejects an empty list
        }
        let some = &parts[..parts.len().min(PARTS_MAX)];
        let file = self.file.get()?;
        let write = || Ok(retry_on_intr(|| pwritev(&*file, some, at))? as u64);
        let written = self.reserve.spend_on(write);
        self.file.wrote();
        written
    }

    /// Continues after the first `written` bytes of `parts`, which start at `position`.
    fn write_rest(&self, parts: &[IoSlice<'_>], position: u64, written: u64) -> io::Result<()> {
        let mut parts = parts.to_vec();
        let mut rest = parts.as_mut_slice();
        let mut at = position + written;
        // This also drops empty parts, so that a write of 0 bytes below means that nothing was accepted.
        IoSlice::advance_slices(&mut rest, written as usize);
        while !rest.is_empty() {
            let written = self.write_some(rest, at)?;
            if written == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
            at += written;
            IoSlice::advance_slices(&mut rest, written as usize);
        }
        Ok(())
    }
}

impl DiskFile for MappedFile {
    fn write_at(&self, position: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        let length: u64 = parts.iter().map(|part| part.len() as u64).sum();
        let end = super::check_write(position, length, self.capacity)?;
        // One call is nearly always enough.
        let written = self.write_some(parts, position)?;
        if written < length {
            self.write_rest(parts, position, written)?;
        }
        self.written.fetch_max(end, Ordering::Release);
        Ok(())
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let file = self.file.get()?;
        let mut filled = 0;
        while filled < buffer.len() {
            match file.read_at(&mut buffer[filled..], position + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn start_write_back(&self, range: Range<u64>) {
        if let Some(file) = self.file.if_open() {
            unix::start_write_back(&file, range);
        }
    }

    fn finish_write_back(&self, range: Range<u64>) -> io::Result<()> {
        self.file.if_open().map_or(Ok(()), |file| unix::finish_write_back(&file, range))
    }

    fn forget_cached(&self, range: Range<u64>) {
        // The kernel keeps pages that are mapped.
        if let Some(map) = self.map.get() {
            map.release_before(range.end as usize);
        }
        if let Ok(file) = self.file.get() {
            unix::forget_cached(&file, range);
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.get()?.metadata()?.len())
    }

    fn slice(&self, range: Range<u64>) -> io::Result<Bytes> {
        super::check_slice(&range, self.written.load(Ordering::Acquire), self.capacity)?;
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let map = self.map()?;
        self.resident.hand_out(map, range.end - range.start);
        // This fits: the end is at most the capacity, which was mapped.
        Ok(map.bytes.slice(range.start as usize..range.end as usize))
    }

    fn send(&self, range: Range<u64>, socket: BorrowedFd<'_>) -> io::Result<usize> {
        super::check_slice(&range, self.written.load(Ordering::Acquire), self.capacity)?;
        let sent = unix::send(&*self.file.get()?, range.clone(), socket)?;
        match sent {
            Some(sent) => Ok(sent),
            None => super::send_slice(self, range, socket),
        }
    }

    fn is_cached(&self, range: Range<u64>) -> bool {
        self.file.get().is_ok_and(|file| unix::is_cached(&file, range))
    }

    fn read_once(&self, range: Range<u64>) -> io::Result<Bytes> {
        let mapped = self.slice(range.clone())?;
        if is_resident(&mapped) {
            return Ok(mapped);
        }
        if let Some(read) = unix::read_past_cache(&*self.file.get()?, range.clone())? {
            return Ok(read);
        }
        self.populate(range)?;
        Ok(mapped)
    }

    fn populate(&self, range: Range<u64>) -> io::Result<()> {
        super::check_slice(&range, self.written.load(Ordering::Acquire), self.capacity)?;
        let done = unix::populate(&*self.file.get()?, range.clone())?;
        super::populate_by_reading(self, done..range.end)
    }
}

/// Why a disk could not be locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process holds it.
    #[error("{} is in use by another broker", .0.display())]
    InUse(PathBuf),
    /// The lock file could not be opened or locked.
    #[error("cannot lock {}: {source}{}", path.display(), whose(source))]
    Io {
        /// The directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

/// The required owner of an inaccessible directory, which is easy to get wrong in a container or a service.
fn whose(error: &io::Error) -> String {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return String::new();
    }
    format!("; it must belong to user {}", rustix::process::geteuid().as_raw())
}

/// The exclusive lock of a broker on a disk, held as long as this value exists. It ends with the process.
#[derive(Debug)]
pub struct DirLock {
    file: File,
}

impl Drop for DirLock {
    fn drop(&mut self) {
        // Closing is not enough: a child process that another thread is starting has a copy of the file.
        let _ = self.file.unlock();
    }
}

impl DirLock {
    /// Locks `root`, which must exist, without waiting.
    pub fn acquire(root: &Path) -> Result<Self, LockError> {
        let path = root.join(LOCK_FILE);
        let io = |source| LockError::Io { path: root.to_path_buf(), source };
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(io)?;
        match file.try_lock() {
            Ok(()) => Ok(Self { file }),
            Err(TryLockError::WouldBlock) => Err(LockError::InUse(root.to_path_buf())),
            Err(TryLockError::Error(source)) => Err(io(source)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::fd::AsFd;

    use super::*;

    fn disk() -> (tempfile::TempDir, Arc<MappedDisk>) {
        let dir = tempfile::tempdir().unwrap();
        let disk = MappedDisk::open(dir.path().join("data")).unwrap();
        (dir, disk)
    }

    #[test]
    fn range_is_rounded_to_pages_of_any_size() {
        for (page_kib, expected) in [(4, (1, 13)), (16, (4097, 4)), (64, (20_481, 2))] {
            assert_eq!(pages_of((20 << 10) + 1, 48 << 10, page_kib << 10), expected);
        }
        // The system rejects an address that is not aligned to its own pages.
        let written = vec![1_u8; 128 << 10];
        assert!((0..64 << 10).step_by(4001).all(|at| is_resident(&written[at..])));
    }

    #[test]
    fn later_appends_show_through_the_map() {
        let (_dir, disk) = disk();
        let file = disk.create(Path::new("a"), 1 << 20).unwrap();
        file.write_at(0, &[IoSlice::new(b"ab"), IoSlice::new(b""), IoSlice::new(b"cd")]).unwrap();
        let first = file.slice(1..3).unwrap();
        file.write_at(4, &[IoSlice::new(b"ef")]).unwrap();
        assert_eq!(&first[..], b"bc");
        assert_eq!(&file.slice(0..6).unwrap()[..], b"abcdef");
        file.populate(1..5).unwrap();
        file.populate(3..3).unwrap();
        disk.remove(Path::new("a")).unwrap();
        drop(file);
        assert_eq!(&first[..], b"bc");
    }

    #[test]
    fn send_resumes_after_partial_writes() {
        let (_dir, disk) = disk();
        let file = disk.create(Path::new("a"), 8 << 20).unwrap();
        let bytes: Vec<u8> = (0..8 << 20).map(|at: u32| (at / 7) as u8).collect();
        file.write_at(0, &[IoSlice::new(&bytes)]).unwrap();
        let (sender, mut receiver) = std::os::unix::net::UnixStream::pair().unwrap();
        sender.set_nonblocking(true).unwrap();
        let (mut sent, mut received) = (5, vec![0; 64 << 10]);
        while sent < bytes.len() {
            match file.send(sent as u64..bytes.len() as u64, sender.as_fd()) {
                Ok(taken) => {
                    for part in bytes[sent..sent + taken].chunks(received.len()) {
                        receiver.read_exact(&mut received[..part.len()]).unwrap();
                        assert_eq!(received[..part.len()], *part);
                    }
                    sent += taken;
                }
                Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
            }
        }
        let beyond = file.send(0..(8 << 20) + 1, sender.as_fd()).unwrap_err();
        assert_eq!(beyond.kind(), ErrorKind::InvalidInput);
        drop(receiver);
        let gone = file.send(0..10, sender.as_fd()).unwrap_err();
        assert_eq!(gone.kind(), ErrorKind::BrokenPipe);
    }

    #[test]
    fn access_beyond_the_written_range_is_rejected() {
        let (_dir, disk) = disk();
        let file = disk.create(Path::new("a"), 8).unwrap();
        file.write_at(0, &[IoSlice::new(b"abcd")]).unwrap();
        for range in [0..5, 5..6, 8..9] {
            assert_eq!(file.slice(range.clone()).unwrap_err().kind(), ErrorKind::InvalidInput);
            assert_eq!(file.populate(range).unwrap_err().kind(), ErrorKind::InvalidInput);
        }
        assert_eq!(
            file.write_at(6, &[IoSlice::new(b"abc")]).unwrap_err().kind(),
            ErrorKind::InvalidInput
        );
        // The data was found in the file, so it may be read, though the requested capacity is smaller.
        let again = disk.open(Path::new("a"), 1).unwrap();
        assert_eq!(&again.slice(0..4).unwrap()[..], b"abcd");
    }

    #[test]
    fn vectored_write_of_many_parts_is_complete() {
        let (_dir, disk) = disk();
        let file = disk.create(Path::new("a"), 1 << 20).unwrap();
        let bytes: Vec<u8> = (0..3000u32).map(|i| i as u8).collect();
        let parts: Vec<IoSlice<'_>> = bytes.chunks(1).map(IoSlice::new).collect();
        file.write_at(10, &parts).unwrap();
        file.sync().unwrap();
        file.start_write_back(0..3010);
        file.finish_write_back(0..3010).unwrap();
        let mut read = vec![0; 4000];
        assert_eq!(file.read_at(10, &mut read).unwrap(), 3000);
        assert_eq!(read[..3000], bytes);
        assert_eq!(&file.slice(10..3010).unwrap()[..], &bytes[..]);
    }

    /// If a file was closed to make room and then deleted, nothing is left to wait for.
    #[test]
    fn sync_of_a_closed_and_deleted_file_succeeds() {
        let (_dir, disk) = disk();
        let file = disk.create(Path::new("a"), 10).unwrap();
        file.write_at(0, &[IoSlice::new(b"written")]).unwrap();
        disk.descriptors.close_all();
        disk.remove(Path::new("a")).unwrap();
        file.start_write_back(0..7);
        file.finish_write_back(0..7).unwrap();
        file.sync().unwrap();
        assert_eq!(file.len().unwrap_err().kind(), ErrorKind::NotFound);
    }

    #[test]
    fn directories() {
        let (_dir, disk) = disk();
        disk.create_dir(Path::new("x/y")).unwrap();
        disk.create_dir(Path::new("x/y")).unwrap();
        disk.create(Path::new("x/y/2"), 0).unwrap();
        disk.create(Path::new("x/y/1"), 0).unwrap();
        let there = disk.create(Path::new("x/y/1"), 0).unwrap_err();
        assert_eq!(there.kind(), ErrorKind::AlreadyExists);
        assert_eq!(disk.list(Path::new("x/y")).unwrap(), ["1", "2"]);
        disk.rename(Path::new("x/y/1"), Path::new("x/y/3")).unwrap();
        disk.sync_dir(Path::new("x/y")).unwrap();
        disk.sync_dir(Path::new("")).unwrap();
        assert_eq!(disk.list(Path::new("x/y")).unwrap(), ["2", "3"]);
        assert_eq!(disk.open(Path::new("x/y/1"), 0).unwrap_err().kind(), ErrorKind::NotFound);
        disk.remove_dir(Path::new("x")).unwrap();
        disk.remove_dir(Path::new("x")).unwrap();
        assert!(disk.list(Path::new("x/y")).unwrap().is_empty());
        for outside in ["/etc", "../a", "x/../../a"] {
            let error = disk.list(Path::new(outside)).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{outside}");
        }
    }

    #[test]
    fn the_second_broker_is_rejected() {
        let (_dir, disk) = disk();
        let lock = DirLock::acquire(disk.root()).unwrap();
        let rejected = DirLock::acquire(disk.root()).unwrap_err();
        assert!(rejected.to_string().ends_with("is in use by another broker"));
        drop(lock);
        DirLock::acquire(disk.root()).unwrap();
    }
}
