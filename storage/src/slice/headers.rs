//! Checks the batch headers in the slices of a read, without reading the records.
//!
//! The checksum of a batch does not cover its base offset, so a consumer cannot detect damage there, and
//! skips all records up to a wrong offset. A read verifies its first batch in each segment with the index.
//! Offsets have no gaps, so every later batch must begin where the previous one ends.

use std::io;

use vltava_protocol::ids::Offset;
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader, verify_crc};

use super::LogSlice;
use crate::error::{ReadError, damaged};
use crate::scan::read_at;

/// How much is read at a time among small batches.
const WINDOW_BYTES: usize = 8 << 10;
/// After a batch of this size, only the next header is read, because a window would contain few others.
const LARGE_BATCH_BYTES: usize = WINDOW_BYTES / 2;
/// A recent slice below this size is read through the map, which saves a system call. Other slices are read
/// with `pread`, which maps no pages, and for which an unreadable page is an error instead of a signal.
const MAPPED_BYTES_MAX: usize = 128 << 10;

/// Verifies the headers in the slices of one read, which should be in memory.
///
/// With [`ReadError::Damaged`], the slices were truncated before the damaged batch, and none may be left.
pub fn verify_headers(slices: &mut Vec<LogSlice>) -> Result<(), ReadError> {
    let (mut segment, mut expected) = (None, None);
    for (at, slice) in slices.iter_mut().enumerate() {
        if segment.replace(slice.segment()) != Some(slice.segment()) {
            expected = None;
        }
        let Some(intact) = slice.find_damaged_header(&mut expected)? else { continue };
        slice.range.end = slice.range.start + intact as u64;
        let reason = "the header of a batch does not match the previous one";
        let error = damaged(slice.segment().segment, slice.range.end, &reason);
        slices.truncate(at + usize::from(intact > 0));
        return Err(error);
    }
    Ok(())
}

impl LogSlice {
    /// The number of bytes before the first damaged header, if there is one. `expected` is the base offset of
    /// the next batch, if it is known.
    fn find_damaged_header(&self, expected: &mut Option<Offset>) -> io::Result<Option<usize>> {
        let is_mapped = self.recent && self.len() < MAPPED_BYTES_MAX;
        let mapped = is_mapped.then(|| self.bytes()).transpose()?;
        if self.recent && !is_mapped {
            self.reload_if_evicted()?;
        }
        let mut buffer = [0; WINDOW_BYTES];
        // The starts of the previous and the current batch in the slice.
        let (mut previous, mut at) = (0, 0);
        while at < self.len() {
            let mut window = if let Some(mapped) = &mapped {
                &mapped[at..]
            } else {
                let is_small = (1..LARGE_BATCH_BYTES).contains(&(at - previous));
                let wanted = if is_small { WINDOW_BYTES } else { BATCH_HEADER_BYTES };
                let position = self.range.start + at as u64;
                let wanted = wanted.min(self.len() - at);
                let read = self.file.file.read_at(position, &mut buffer[..wanted])?;
                &buffer[..read]
            };
            loop {
                let header = BatchHeader::parse(window).ok().filter(|header| {
                    expected.is_none_or(|offset| offset == header.base_offset)
                        && header.size() <= self.len() - at
                });
                let Some(header) = header else {
                    return self.intact_before(previous, at).map(Some);
                };
                *expected = Some(header.end_offset());
                (previous, at) = (at, at + header.size());
                window = window.get(header.size()..).unwrap_or_default();
                if window.len() < BATCH_HEADER_BYTES {
                    break;
                }
            }
        }
        Ok(None)
    }

    /// Recent data of a quiet partition may have left the page cache, and the caller does not check that.
    /// Each header would then wait for the disk, whereas sending the slice reads it sequentially. One page is
    /// probed, in the middle, because the read has already loaded the first one.
    fn reload_if_evicted(&self) -> io::Result<()> {
        let middle = self.range.start.midpoint(self.range.end);
        if self.file.file.is_cached(middle..middle + 1) { Ok(()) } else { self.prefault() }
    }

    /// Where the intact batches end, if the header at `at` is wrong. The damage may instead be in the length
    /// or the last offset of the batch at `previous`, and then its checksum is wrong.
    fn intact_before(&self, previous: usize, at: usize) -> io::Result<usize> {
        let batch = read_at(&self.file, self.range.start + previous as u64, at - previous)?;
        Ok(if verify_crc(&batch) { at } else { previous })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LogConfig;
    use crate::log::model::{Harness, client_batch};

    #[test]
    fn read_ends_before_any_damaged_offset_or_length() {
        const BATCHES: usize = 4;
        // Batches that share a window, that cross its end, and that are read one header at a time.
        for (value_bytes, recent) in [(10, true), (10, false), (3000, false), (30_000, true)] {
            let mut log = Harness::new(1, LogConfig::default());
            let batch = client_batch(1, value_bytes, 1);
            for _ in 0..=BATCHES {
                log.produce(&batch).unwrap();
            }
            log.commit(log.last_index());
            log.flush();
            let view = log.log.view().read();
            let mut whole = view.read(Offset(0), view.high_watermark, usize::MAX, true).unwrap();
            whole[0].recent = recent;
            verify_headers(&mut whole).unwrap();
            assert_eq!((whole.len(), whole[0].len()), (1, (BATCHES + 1) * batch.len()));
            // The base offset, the length, the magic and the last offset delta of each inner batch.
            for intact in (1..BATCHES).map(|count| count * batch.len()) {
                for field in (0..12).chain([16]).chain(23..27) {
                    let position = whole[0].position() + (intact + field) as u64;
                    assert!(log.disk.corrupt(whole[0].path(), position));
                    let mut slices = whole.clone();
                    let found = verify_headers(&mut slices);
                    assert!(matches!(found, Err(ReadError::Damaged { .. })), "{intact} + {field}");
                    assert_eq!((slices.len(), slices[0].len()), (1, intact), "{field}");
                    assert!(log.disk.corrupt(whole[0].path(), position), "it is flipped back");
                }
            }
        }
    }
}
