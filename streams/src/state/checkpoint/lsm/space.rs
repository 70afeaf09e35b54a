//! Keeps the trees of a directory out of the last free space of their file system, which the logs may share.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::state::checkpoint::NoSpace;

/// One part in this many of the file system stays free, but at most [`MARGIN_BYTES_MAX`].
const MARGIN_PART: u64 = 16;
const MARGIN_BYTES_MAX: u64 = 1 << 30;
/// What each write needs besides its rows: a manifest, and partly used blocks.
const OVERHEAD_BYTES: u64 = 64 << 10;

/// Returns the free bytes and the size of a file system, if they are known.
type Measure = Box<dyn Fn() -> Option<(u64, u64)> + Send + Sync>;

/// The free space of one file system.
pub(crate) struct Space {
    measure: Measure,
    /// The size of the writes and merges in progress.
    reserved_bytes: Mutex<u64>,
}

/// The space of a write or a merge in progress. Dropping it releases the space.
pub(super) struct ReservedSpace<'a> {
    space: &'a Space,
    bytes: u64,
}

impl Space {
    pub(crate) fn new(measure: Measure) -> Arc<Self> {
        Arc::new(Self { measure, reserved_bytes: Mutex::new(0) })
    }

    /// The space of the file system that has this directory.
    pub(super) fn of(directory: &Path) -> Arc<Self> {
        let directory = directory.to_owned();
        Self::new(Box::new(move || {
            let disk = rustix::fs::statvfs(&directory).ok()?;
            // Some file systems, such as ramfs, report no size.
            let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
            (disk.f_blocks > 0).then(|| (bytes(disk.f_bavail), bytes(disk.f_blocks)))
        }))
    }

    /// Reserves the space for new files of this size. If the free space is unknown, the write is attempted.
    pub(super) fn reserve(&self, bytes: u64) -> Result<ReservedSpace<'_>, NoSpace> {
        let mut reserved_bytes = self.reserved_bytes.lock();
        if let Some((free_bytes, total_bytes)) = (self.measure)() {
            let margin_bytes = MARGIN_BYTES_MAX.min(total_bytes / MARGIN_PART);
            let needed_bytes = *reserved_bytes + bytes + OVERHEAD_BYTES + margin_bytes;
            if needed_bytes > free_bytes {
                return Err(NoSpace { bytes, missing_bytes: needed_bytes - free_bytes });
            }
        }
        *reserved_bytes += bytes;
        Ok(ReservedSpace { space: self, bytes })
    }
}

impl Drop for ReservedSpace<'_> {
    fn drop(&mut self) {
        *self.space.reserved_bytes.lock() -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_sixteenth_or_a_gibibyte_stays_free() {
        for (total_mib, free_mib, usable_mib) in [(160, 30, 20), (1 << 20, 1030, 6)] {
            let space = Space::new(Box::new(move || Some((free_mib * MIB, total_mib * MIB))));
            let usable = usable_mib * MIB - OVERHEAD_BYTES;
            assert_eq!(space.reserve(usable + 7).err().map(|it| it.missing_bytes), Some(7));
            let first = space.reserve(usable - 5).unwrap();
            assert!(space.reserve(6).is_err(), "concurrent writes share the space");
            drop(first);
            assert!(space.reserve(usable).is_ok());
        }
    }
}
