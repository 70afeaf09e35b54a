//! File operations that are faster on Linux, or available only there. `unix.rs` has the same functions.

use std::fs::{File, OpenOptions, read_to_string};
use std::io::{self, ErrorKind, IoSliceMut};
use std::num::NonZero;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::OnceLock;

use bytes::Bytes;
use libc::{
    SYNC_FILE_RANGE_WAIT_AFTER, SYNC_FILE_RANGE_WAIT_BEFORE, SYNC_FILE_RANGE_WRITE, c_uint,
};
use rustix::fs::{Advice as FileAdvice, FallocateFlags, fadvise, fallocate, sendfile};
use rustix::io::{Errno, ReadWriteFlags, preadv2, retry_on_intr};
use rustix::mm::Advice;

use super::mapped::sync_file_range;

/// The advice with which a map releases its pages.
pub(super) const LET_GO: Advice = Advice::LinuxDontNeed;

/// One page per this many bytes is checked to determine whether a range is in the page cache: the kernel
/// reads and drops cached files in larger units.
const PROBE_BYTES: usize = 64 << 10;

/// Reads that bypass the page cache must be aligned to the disk's blocks, in the file and in memory, whatever
/// the page size is. A disk with larger blocks rejects them, and is read through the cache.
const DIRECT_BYTES: u64 = 4096;

/// The errors of calls that are not supported.
const CALL_REJECTED: [Errno; 5] =
    [Errno::INVAL, Errno::NOSYS, Errno::NOTSUP, Errno::PERM, Errno::SPIPE];

/// Asks the kernel to start writing a range.
pub(super) fn start_write_back(file: &File, range: Range<u64>) {
    // This is only advice: the next sync reports errors.
    let _ = sync_range(file, range, SYNC_FILE_RANGE_WRITE);
}

/// Waits until the kernel has written a range for which write-back was started.
pub(super) fn finish_write_back(file: &File, range: Range<u64>) -> io::Result<()> {
    let flags = SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WRITE | SYNC_FILE_RANGE_WAIT_AFTER;
    match sync_range(file, range, flags).map_err(|error| (error.raw_os_error(), error)) {
        // The sandbox or the file system does not support the call: the kernel writes the range by itself.
        Err((Some(code), _)) if CALL_REJECTED.iter().any(|known| known.raw_os_error() == code) => {
            Ok(())
        }
        done => done.map_err(|(_, error)| error),
    }
}

/// Drops the clean pages of a range from the page cache.
pub(super) fn forget_cached(file: &File, range: Range<u64>) {
    if let Some(length) = NonZero::new(range.end.saturating_sub(range.start)) {
        // Some file systems have no page cache to drop.
        let _ = fadvise(file, range.start, Some(length), FileAdvice::DontNeed);
    }
}

/// The most memory maps of a process.
pub(super) fn maps_max() -> Option<usize> {
    read_to_string("/proc/sys/vm/max_map_count").ok()?.trim().parse().ok()
}

/// Allocates space for a new file without writing it. Returns whether that worked.
pub(super) fn allocate(file: &File, bytes: u64) -> bool {
    fallocate(file, FallocateFlags::empty(), 0, bytes).is_ok()
}

/// Writes a range back, or waits for that, without syncing the file's length or the disk's cache.
fn sync_range(file: &File, range: Range<u64>, flags: c_uint) -> io::Result<()> {
    let length = range.end.saturating_sub(range.start);
    let (Ok(offset), Ok(length)) = (i64::try_from(range.start), i64::try_from(length)) else {
        return Err(ErrorKind::InvalidInput.into());
    };
    if length == 0 {
        return Ok(()); // to the kernel, 0 means "to the end"
    }
    match sync_file_range(file.as_fd(), offset, length, flags) {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Sends bytes of a range from the page cache to a socket; `None` if the file system does not support it.
pub(super) fn send(
    file: &File,
    range: Range<u64>,
    socket: BorrowedFd<'_>,
) -> io::Result<Option<usize>> {
    let mut position = range.start;
    // The range is below the capacity, and the kernel sends less at the end of the file.
    let length = (range.end - range.start) as usize;
    match retry_on_intr(|| sendfile(socket, file, Some(&mut position), length)) {
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        Ok(sent) => Ok(Some(sent)),
        Err(Errno::INVAL | Errno::NOSYS) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Whether a range is in the page cache, judged by a sample of its pages.
pub(super) fn is_cached(file: &File, range: Range<u64>) -> bool {
    let Some(last) = range.end.checked_sub(1) else { return true };
    let probes = range.step_by(PROBE_BYTES).chain([last]);
    let mut byte = [0];
    probes.into_iter().all(|at| {
        let mut parts = [IoSliceMut::new(&mut byte)];
        // Reads only cached data, and fails if it would have to block.
        preadv2(file, &mut parts, at, ReadWriteFlags::NOWAIT).is_ok_and(|read| read == 1)
    })
}

/// Reads a range without loading it into the page cache; `None` if the file system does not support it. Dirty
/// pages of the range are written first.
pub(super) fn read_past_cache(file: &File, range: Range<u64>) -> io::Result<Option<Bytes>> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let direct = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path);
    let Ok(direct) = direct else { return Ok(None) };
    let start = range.start - range.start % DIRECT_BYTES;
    let length = (range.end.next_multiple_of(DIRECT_BYTES) - start) as usize;
    let mut buffer = vec![0; length + DIRECT_BYTES as usize];
    let before = buffer.as_ptr().align_offset(DIRECT_BYTES as usize);
    let mut at = start;
    while at < range.end {
        let from = before + (at - start) as usize;
        match direct.read_at(&mut buffer[from..before + length], at) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(read) => at += read as u64,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::InvalidInput => return Ok(None),
            Err(error) => return Err(error),
        }
    }
    let from = before + (range.start - start) as usize;
    Ok(Some(Bytes::from(buffer).slice(from..from + (range.end - range.start) as usize)))
}

/// Loads a range into the page cache without copying it. Returns how far that worked.
pub(super) fn populate(file: &File, range: Range<u64>) -> io::Result<u64> {
    let Some(nowhere) = nowhere() else { return Ok(range.start) };
    let mut position = range.start;
    while position < range.end {
        // The range is below the capacity, and the kernel sends less at the end of the file.
        let left = (range.end - position) as usize;
        match sendfile(nowhere, file, Some(&mut position), left) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(_) | Err(Errno::INTR) => {}
            // The file system does not support it.
            Err(Errno::INVAL | Errno::NOSYS) => break,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(position)
}

/// The target for sending a file's pages, so that the kernel reads them without copying or mapping them.
///
/// The kernel sees a sequential reader, reads ahead, and keeps the data in large units. With advice
/// (`POSIX_FADV_WILLNEED`) it reads page by page instead, which costs eight times the CPU time.
fn nowhere() -> Option<&'static File> {
    static NOWHERE: OnceLock<Option<File>> = OnceLock::new();
    NOWHERE.get_or_init(|| OpenOptions::new().write(true).open("/dev/null").ok()).as_ref()
}

/// An id that is unique to the current start of the operating system.
pub fn boot_id() -> Option<String> {
    read_to_string("/proc/sys/kernel/random/boot_id").ok()
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::path::{Path, PathBuf};

    use super::super::Disk;
    use super::super::mapped::MappedDisk;
    use super::super::resident::RESIDENT_BYTES_MAX;
    use super::*;

    /// Whether the file system of `dir` has reads that never block. Without them, nothing counts as cached.
    fn supports_nowait(dir: &Path) -> bool {
        let file = tempfile::tempfile_in(dir).unwrap();
        preadv2(&file, &mut [IoSliceMut::new(&mut [0])], 0, ReadWriteFlags::NOWAIT)
            != Err(Errno::OPNOTSUPP)
    }

    #[test]
    fn written_range_is_cached() {
        let dir = tempfile::tempdir().unwrap();
        let disk = MappedDisk::open(dir.path()).unwrap();
        let file = disk.create(Path::new("a"), 1 << 20).unwrap();
        file.write_at(0, &[IoSlice::new(b"abcdef")]).unwrap();
        assert_eq!(file.is_cached(0..6), supports_nowait(dir.path()));
        assert!(file.is_cached(2..2));
        // Nothing can be read there, so the result is unknown.
        assert!(!file.is_cached(0..7));
    }

    #[test]
    fn read_once_bypasses_the_page_cache() {
        let dir = tempfile::tempdir().unwrap();
        let disk = MappedDisk::open(dir.path()).unwrap();
        let file = disk.create(Path::new("a"), 4 << 20).unwrap();
        let bytes: Vec<u8> = (0..3 << 20).map(|at: u32| (at / 7) as u8).collect();
        file.write_at(0, &[IoSlice::new(&bytes)]).unwrap();
        let range = 5000..(3 << 20) - 77;
        let expected = &bytes[range.start as usize..range.end as usize];
        // Data that is not on the disk yet is included.
        assert!(file.read_once(range.clone()).unwrap()[..] == *expected);
        file.sync().unwrap();
        file.forget_cached(0..4 << 20);
        let is_cached = file.is_cached(0..1);
        assert!(file.read_once(1 << 20..2 << 20).unwrap()[..] == bytes[1 << 20..2 << 20]);
        // A probe starts a read, which may be complete before it returns. So one miss is enough. The probes
        // run backwards, against the kernel's read-ahead.
        let mut probes = (16..32).rev().map(|at: u64| at << 16);
        let has_miss = probes.any(|at| !file.is_cached(at..at + 1));
        // Some file systems are in memory.
        assert!(is_cached || has_miss);
    }

    #[test]
    fn resident_memory_of_maps_is_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let disk = MappedDisk::open(dir.path()).unwrap();
        let part: Vec<u8> = (0..1 << 20).map(|at: u32| (at / 7) as u8).collect();
        let mut files = Vec::new();
        let mut parts = Vec::new();
        // One file that is read often, and many that are read once.
        for parts_of_file in [60].into_iter().chain([1; 60]) {
            let path = PathBuf::from(files.len().to_string());
            files.push(disk.create(&path, 64 << 20).unwrap());
            let file = files.last().unwrap();
            for at in (0..parts_of_file).map(|at| at * part.len() as u64) {
                file.write_at(at, &[IoSlice::new(&part)]).unwrap();
                parts.push(file.slice(at..at + part.len() as u64).unwrap());
                assert!(parts.last().unwrap()[..] == part[..]);
                let resident = resident_of_files_in(dir.path());
                assert!(resident <= RESIDENT_BYTES_MAX + part.len() as u64, "{resident} bytes");
            }
        }
        assert!(parts.iter().all(|slice| slice[..] == part[..]), "they can be read again");
    }

    /// How much of this process's memory are pages of these files.
    fn resident_of_files_in(dir: &Path) -> u64 {
        let maps = read_to_string("/proc/self/smaps").unwrap();
        let resident = |of_file: &str| {
            let kib = of_file.lines().find_map(|line| line.strip_prefix("Rss:")).unwrap();
            kib.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
        };
        maps.split(dir.to_str().unwrap()).skip(1).map(resident).sum()
    }
}
