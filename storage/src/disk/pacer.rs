//! Spreads the write-back of a disk's files over time.
//!
//! Files that grow at the same rate would reach any fixed threshold together, and their write-back would then
//! delay all other writes. A fixed pause between parts would limit the throughput instead. So the bytes that
//! are written to all files together trigger the next part.

use std::sync::atomic::{AtomicU64, Ordering};

/// The smallest part that is worth a write of its own.
pub const PART_BYTES_MIN: u64 = 256 << 10;
/// The most bytes that accumulate in one file while it is the turn of others.
pub(crate) const DIRTY_BYTES_MAX: u64 = 4 << 20;

/// Decides when the write-back of a file starts. Races between threads only move a part a little.
#[derive(Debug, Default)]
pub struct Pacer {
    bytes_since_part: AtomicU64,
}

impl Pacer {
    /// Counts `written` new bytes of a file, of which `waiting` bytes now await write-back. Returns whether
    /// it must start. That is the case once both this file and all files together have gained `part_bytes`.
    pub(crate) fn is_due(&self, written: u64, waiting: u64, part_bytes: u64) -> bool {
        let since_part = self.bytes_since_part.fetch_add(written, Ordering::Relaxed) + written;
        let is_due = since_part.min(waiting) >= part_bytes || waiting >= DIRTY_BYTES_MAX;
        if is_due {
            self.bytes_since_part.store(0, Ordering::Relaxed);
        }
        is_due
    }
}
