//! The read-only file of a downloaded object. It is removed when it is closed, or its last slice is dropped.

use std::fmt::Display;
use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::disk::{Disk, DiskFile, check_slice, send_slice};
use crate::paths::CACHE_DIR;

/// An object is written only if this many would fit, so that concurrent downloads do not fill the disk.
const FREE_OBJECTS_MIN: u64 = 16;
/// How much of an object in memory is copied for one write to a socket.
const SEND_BYTES_MAX: u64 = 256 << 10;
/// How much of an object is in the disk's queue at once. The syncs of producers wait behind it.
const PART_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct CacheFile {
    /// It is `None` once the file is closed.
    content: Mutex<Option<Arc<Content>>>,
    bytes: u64,
    /// The first error of a read or of the write-back.
    pub(super) failure: OnceLock<String>,
}

#[derive(Debug)]
enum Content {
    File(Arc<dyn DiskFile>, Arc<dyn Disk>, PathBuf),
    Memory(Bytes),
}

impl CacheFile {
    fn new(content: Content, bytes: u64) -> Self {
        Self { content: Mutex::new(Some(Arc::new(content))), bytes, failure: OnceLock::new() }
    }

    pub(super) fn in_memory(data: &Bytes) -> Self {
        Self::new(Content::Memory(data.clone()), data.len() as u64)
    }

    /// Keeps the data in memory if the disk is nearly full, or the write fails.
    pub(super) fn write(disk: &Arc<dyn Disk>, path: &Path, data: &Bytes) -> Self {
        let bytes = data.len() as u64;
        if disk.is_short() || disk.free_bytes() < FREE_OBJECTS_MIN * bytes {
            return Self::in_memory(data);
        }
        let written = disk.create_dir(Path::new(CACHE_DIR)).and_then(|()| {
            let file = disk.create(path, bytes)?;
            let content = Content::File(file.clone(), disk.clone(), path.to_owned());
            let created = Self::new(content, bytes);
            // A larger write would get larger folios, and the kernel writes a folio back as a whole.
            for (number, part) in data.chunks(PART_BYTES).enumerate() {
                file.write_at((number * PART_BYTES) as u64, &[IoSlice::new(part)])?;
            }
            Ok(created)
        });
        written.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot write a cache file, so its object stays in memory");
            Self::in_memory(data)
        })
    }

    /// Writes the dirty pages to the disk part by part, until the file is closed.
    pub(super) fn write_back(&self) {
        for start in (0..self.bytes).step_by(PART_BYTES) {
            let Ok(content) = self.content() else { return };
            let Content::File(file, ..) = &*content else { return };
            let part = start..self.bytes.min(start + PART_BYTES as u64);
            file.start_write_back(part.clone());
            if let Err(error) = file.finish_write_back(part) {
                self.failure.get_or_init(|| format!("cannot write a cache file: {error}"));
                return;
            }
        }
    }

    pub(super) fn is_in_memory(&self) -> bool {
        matches!(self.content.lock().as_deref(), Some(Content::Memory(_)))
    }

    pub(super) fn close(&self) {
        let content = self.content.lock().take();
        drop(content);
    }

    fn content(&self) -> io::Result<Arc<Content>> {
        let closed =
            || io::Error::other("remote records were evicted before the client had read them");
        self.content.lock().clone().ok_or_else(closed)
    }

    /// Notes an error. The result has another kind, so that it means neither damage nor a deleted segment.
    pub(super) fn fail(&self, error: &dyn Display) -> io::Error {
        let describe = || format!("cannot read the cache file of a remote segment: {error}");
        io::Error::other(self.failure.get_or_init(describe).clone())
    }
}

impl DiskFile for CacheFile {
    fn write_at(&self, _: u64, _: &[IoSlice<'_>]) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn sync(&self) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn start_write_back(&self, _: Range<u64>) {}

    fn len(&self) -> io::Result<u64> {
        Ok(self.bytes)
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        match &*self.content()? {
            Content::File(file, ..) => file.read_at(position, buffer).map_err(|it| self.fail(&it)),
            Content::Memory(data) => {
                io::Read::read(&mut data.get(position as usize..).unwrap_or_default(), buffer)
            }
        }
    }

    fn slice(&self, range: Range<u64>) -> io::Result<Bytes> {
        check_slice(&range, self.bytes, self.bytes)?;
        match &*self.content()? {
            Content::File(file, ..) => file.slice(range).map_err(|it| self.fail(&it)),
            // A copy, because a task that keeps these records may wait for a download that needs the memory.
            Content::Memory(data) => {
                Ok(Bytes::copy_from_slice(&data[range.start as usize..range.end as usize]))
            }
        }
    }

    /// The errors are unchanged, because they may be those of the socket.
    fn send(&self, range: Range<u64>, socket: BorrowedFd<'_>) -> io::Result<usize> {
        match &*self.content()? {
            Content::File(file, ..) => file.send(range, socket),
            Content::Memory(_) => {
                send_slice(self, range.start..range.end.min(range.start + SEND_BYTES_MAX), socket)
            }
        }
    }

    fn is_cached(&self, range: Range<u64>) -> bool {
        let Ok(content) = self.content() else { return false };
        let Content::File(file, ..) = &*content else { return true };
        file.is_cached(range)
    }

    fn populate(&self, range: Range<u64>) -> io::Result<()> {
        let content = self.content()?;
        let Content::File(file, ..) = &*content else { return Ok(()) };
        file.populate(range).map_err(|it| self.fail(&it))
    }
}

impl Drop for Content {
    fn drop(&mut self) {
        if let Self::File(_, disk, path) = &*self
            && let Err(error) = disk.remove(path)
        {
            tracing::warn!(%error, path = %path.display(), "cannot remove a cache file");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;

    #[test]
    fn file_of_several_parts_is_intact_and_may_be_closed_before_its_write_back() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let data: Bytes = (0..251_u8).cycle().take(2 * PART_BYTES + 1).collect();
        let file = CacheFile::write(&disk, &Path::new(CACHE_DIR).join("1"), &data);
        assert!(!file.is_in_memory());
        assert_eq!(file.slice(0..file.bytes).unwrap(), data);
        file.close();
        file.write_back();
        assert_eq!(file.failure.get(), None);
    }
}
