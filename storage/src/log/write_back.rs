//! Early write-back for page-cache logs: asks the kernel to write data long before it would do so itself.
//!
//! Nothing waits for it or depends on it. Without it, the kernel collects dirty pages for half a minute, or
//! up to a tenth of the memory, and then writes them all at once, which delays every other write and sync of
//! the disk.

use std::ops::Range;

use crate::disk::pacer::{DIRTY_BYTES_MAX, PART_BYTES_MIN, Pacer};
use crate::ids::FileId;

/// A part costs about as much CPU time as a batch, so large batches are written back in larger parts.
const PART_BATCHES: u64 = 16;
/// Leaves the other half of the limit for the wait until it is a log's turn.
const PART_BYTES_MAX: u64 = DIRTY_BYTES_MAX / 2;
/// Parts end at a multiple of this, which is the largest page size. Otherwise the next batch would change the
/// last page while the kernel writes it.
const ALIGNMENT: u64 = 64 << 10;

/// The part of a log's last file whose write-back was not requested yet.
#[derive(Debug, Default)]
pub(super) struct WriteBack {
    file: Option<FileId>,
    start: u64,
}

impl WriteBack {
    /// Records a batch, which follows the previous one or starts another file. Returns the range to write
    /// back now, if any. The rest of a finished file is left to the kernel.
    pub(super) fn wrote(
        &mut self,
        pacer: &Pacer,
        file: FileId,
        batch: Range<u64>,
    ) -> Option<Range<u64>> {
        if self.file.replace(file) != Some(file) {
            self.start = batch.start;
        }
        let written = batch.end - batch.start;
        let part_bytes = (PART_BATCHES * written).clamp(PART_BYTES_MIN, PART_BYTES_MAX);
        let end = batch.end - batch.end % ALIGNMENT;
        let is_due = pacer.is_due(written, end.saturating_sub(self.start), part_bytes);
        is_due.then(|| std::mem::replace(&mut self.start, end)..end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ReplicaId, SegmentId};

    const HEADER_BYTES: u64 = 100;

    /// Appends `total` bytes to `logs` logs in turn. Returns the size of each part, and how many bytes all
    /// logs had when it started. Checks that the parts of a log have no gaps, and that little is left.
    fn parts(logs: u64, batch_bytes: u64, total: u64) -> Vec<(u64, u64)> {
        let pacer = Pacer::default();
        let mut states: Vec<_> = (0..logs).map(|_| (WriteBack::default(), HEADER_BYTES)).collect();
        let mut parts = Vec::new();
        for batch in 0..total / batch_bytes {
            let log = batch % logs;
            let start = HEADER_BYTES + batch / logs * batch_bytes;
            let (write_back, written_back) = &mut states[log as usize];
            let file = FileId { replica: ReplicaId(log), segment: SegmentId(1) };
            if let Some(part) = write_back.wrote(&pacer, file, start..start + batch_bytes) {
                assert_eq!((part.start, part.end % ALIGNMENT), (*written_back, 0));
                *written_back = part.end;
                parts.push((part.end - part.start, batch * batch_bytes));
            }
            assert!(start + batch_bytes - *written_back < DIRTY_BYTES_MAX + ALIGNMENT);
        }
        parts
    }

    #[test]
    fn logs_that_grow_equally_are_not_written_back_together() {
        for (logs, batch_bytes) in [(1, 5000), (16, 5000), (16, 16 << 10), (500, 1000)] {
            let parts = parts(logs, batch_bytes, 400 << 20);
            assert!(parts.len() > 500);
            for (first, (_, since)) in parts.iter().enumerate() {
                let together = parts[first..].iter().take_while(|(_, at)| at - since < 512 << 10);
                let bytes: u64 = together.map(|(bytes, _)| bytes).sum();
                assert!(bytes <= 2 << 20, "{logs} logs, batches of {batch_bytes}: {bytes} bytes");
            }
        }
    }

    #[test]
    fn large_batches_are_written_back_in_large_parts() {
        for logs in [1, 16] {
            let parts = parts(logs, 1 << 20, 400 << 20);
            assert!(parts.len() > 50 && parts.iter().all(|(bytes, _)| *bytes >= PART_BYTES_MAX));
        }
    }

    #[test]
    fn another_file_starts_at_its_first_batch() {
        let id = |segment| FileId { replica: ReplicaId(1), segment: SegmentId(segment) };
        let pacer = Pacer::default();
        let mut write_back = WriteBack::default();
        assert_eq!(write_back.wrote(&pacer, id(1), 100..200), None);
        assert_eq!(write_back.wrote(&pacer, id(2), 64..65), None);
        assert_eq!(write_back.wrote(&pacer, id(2), 65..(3 << 20) + 1), Some(64..3 << 20));
    }
}
