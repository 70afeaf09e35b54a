//! System calls on Linux. `unix.rs` has the same functions for other systems.

use std::fs::File;
use std::io;

use rustix::io::{ReadWriteFlags, preadv2};

/// Reads only what is in the page cache.
pub(super) fn read_cached(file: &File, bytes: &mut [u8], at: u64) -> rustix::io::Result<usize> {
    preadv2(file, &mut [io::IoSliceMut::new(bytes)], at, ReadWriteFlags::NOWAIT)
}
