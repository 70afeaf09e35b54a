//! System calls on other Unix systems than Linux, which has `linux.rs` with the same functions.

use std::fs::File;

/// Always fails, because any read may wait for the disk here.
pub(super) fn read_cached(_: &File, _: &mut [u8], _: u64) -> rustix::io::Result<usize> {
    Err(rustix::io::Errno::OPNOTSUPP)
}
