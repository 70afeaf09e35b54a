//! Verified reads of a log, for all code of a node that interprets batches or records.
//!
//! **Invariant:** every batch that is returned matches its checksum and continues the offsets of the previous
//! one. A scan that cannot reach the end of its range ends with an error, so it never omits a batch silently.
//!
//! All reads block on the disk. Fetch does not use this module, because its clients verify the batches.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use vltava_protocol::ids::Offset;
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader, split_batches, verify_crc};
use vltava_protocol::record::compression::{CompressionError, decompress};
use vltava_protocol::record::plain::is_lost;
use vltava_protocol::record::{Codec, Records};

use crate::error::{ReadError, damaged};
use crate::log::{OFFSETS_SKIPPED, before_skipped};
use crate::read_view::{AbortedTransaction, ReadView};

/// The most bytes that are decompressed for one sample.
const SAMPLE_BYTES_MAX: usize = 16 << 20;

/// An iterator over the batches in a range of offsets. It holds one [`Chunk`], and ends after an error.
#[derive(Debug)]
pub struct Scan<'a> {
    view: &'a ReadView,
    unread: Range<Offset>,
    chunk_bytes: usize,
    cache: PageCache,
    batches: std::vec::IntoIter<Batch>,
}

/// How a read treats batches that are not in the page cache.
#[derive(Clone, Copy, Debug)]
pub enum PageCache {
    /// It loads them into the cache.
    Fill,
    /// It displaces no other data from the cache. This is for reads that are not repeated.
    Bypass,
}

/// The consecutive, verified batches of one read.
#[derive(Debug, Default)]
pub struct Chunk {
    runs: Vec<Bytes>,
    end: Option<Offset>,
    has_transactions: bool,
    aborted: Vec<AbortedTransaction>,
}

/// A verified batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    pub header: BatchHeader,
    /// The whole batch, including its header.
    pub bytes: Bytes,
    /// Whether its records belong to an aborted transaction.
    pub is_aborted: bool,
}

impl ReadView {
    /// Scans the batches below the high watermark that have an offset in `range`, in [chunks](Self::chunk)
    /// of `chunk_bytes`.
    pub fn scan(&self, range: Range<Offset>, chunk_bytes: usize, cache: PageCache) -> Scan<'_> {
        let unread = range.start..range.end.min(self.high_watermark);
        Scan { view: self, unread, chunk_bytes, cache, batches: Vec::new().into_iter() }
    }

    /// The first of the last `count` committed offsets that were not [skipped](before_skipped), or the log
    /// start. It stops at a batch that it cannot read, so that a scan from there reports the error.
    pub fn start_of_newest(&self, count: i64) -> Offset {
        let (start, end) = (self.log_start_offset, self.high_watermark);
        let mut from = Offset(end.0 - count);
        while end - start >= OFFSETS_SKIPPED
            && from > start
            && !self.is_remote(from)
            && let Some(Ok(batch)) = self.scan(from..end, 1, PageCache::Fill).next()
            && let Some(earlier) = before_skipped(from, &batch.header)
        {
            from = earlier;
        }
        from.max(start)
    }

    /// Reads the first batches of a scan: at most `bytes_max`, but at least one if there is any. The chunk
    /// ends before a damaged batch. If that is the first one, the error is [`ReadError::Damaged`].
    /// Only the first batch can replace [lost](is_lost) records, so readers need not check the others.
    pub fn chunk(
        &self,
        range: Range<Offset>,
        bytes_max: usize,
        cache: PageCache,
    ) -> Result<Chunk, ReadError> {
        let slices = self.read(range.start, range.end, bytes_max, true)?;
        let mut chunk = Chunk::default();
        for slice in &slices {
            let run = match cache {
                PageCache::Fill if slice.is_recent() => slice.bytes()?,
                PageCache::Fill => slice.prefault().and_then(|()| slice.bytes())?,
                PageCache::Bypass => slice.read_once()?,
            };
            let is_intact = chunk.push_intact(run);
            if chunk.runs.is_empty() {
                let reason = format!("a batch in {} has a wrong checksum", slice.path().display());
                let error = damaged(slice.segment().segment, slice.position(), &reason);
                if self.is_remote(range.start) {
                    return Err(self.object_at(range.start)?.fail(&error));
                }
                return Err(error);
            }
            if !is_intact {
                break;
            }
        }
        if chunk.has_transactions {
            chunk.aborted = self.aborted(range.start, &slices);
        }
        Ok(chunk)
    }
}

impl Scan<'_> {
    fn read_chunk(&mut self) -> Result<(), ReadError> {
        let chunk = self.view.chunk(self.unread.clone(), self.chunk_bytes, self.cache)?;
        let Some(end) = chunk.end else {
            let reason = format!("the log has no batch at offset {}", self.unread.start);
            return Err(io::Error::other(reason).into());
        };
        self.unread.start = end;
        self.batches = chunk.batches().into_iter();
        Ok(())
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Batch, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.batches.as_slice().is_empty()
            && !self.unread.is_empty()
            && let Err(error) = self.read_chunk()
        {
            self.unread.start = self.unread.end;
            return Some(Err(error));
        }
        self.batches.next().map(Ok)
    }
}

impl Chunk {
    /// The offset after the last batch; `None` if the chunk is empty.
    pub fn end(&self) -> Option<Offset> {
        self.end
    }

    /// The batches, including markers and those of aborted transactions.
    pub fn batches(&self) -> Vec<Batch> {
        // All headers were parsed when they were verified, so none of them fails here.
        let batches = self.runs.iter().flat_map(split_batches).flatten();
        batches
            .map(|(header, bytes)| Batch { header, bytes, is_aborted: self.is_aborted(&header) })
            .collect()
    }

    /// The batches as runs of bytes, including those of aborted transactions.
    pub fn with_aborted(self) -> Vec<Bytes> {
        self.runs
    }

    /// The batches as runs of bytes. Each batch of an aborted transaction is replaced with an empty control
    /// batch, so that the reader's position still advances.
    pub fn without_aborted(self) -> Vec<Bytes> {
        if self.aborted.is_empty() {
            return self.runs;
        }
        let replace = |Batch { mut header, bytes, is_aborted }: Batch| {
            if !is_aborted {
                return bytes;
            }
            let mut empty = vec![0; BATCH_HEADER_BYTES];
            header.attributes = header.attributes.with_control();
            header.record_count = 0;
            header.seal(&mut empty);
            Bytes::from(empty)
        };
        self.batches().into_iter().map(replace).collect()
    }

    /// Adds the batches of a run before the first one that may be damaged. Returns whether it has added all.
    ///
    /// The checksum does not cover a batch's offset, so each batch must continue the previous one. The log
    /// checks the first batch of a read against its index, so the next read checks a batch that is left out.
    fn push_intact(&mut self, mut run: Bytes) -> bool {
        let mut intact_bytes = 0;
        for (header, batch) in split_batches(&run).map_while(Result::ok) {
            if self.end.is_some_and(|end| end != header.base_offset || is_lost(&header))
                || !verify_crc(&batch)
            {
                break;
            }
            intact_bytes += batch.len();
            self.end = Some(header.end_offset());
            self.has_transactions |= header.attributes.is_transactional();
        }
        let is_intact = intact_bytes == run.len();
        if intact_bytes > 0 {
            run.truncate(intact_bytes);
            self.runs.push(run);
        }
        is_intact
    }

    fn is_aborted(&self, header: &BatchHeader) -> bool {
        header.attributes.is_transactional()
            && !header.attributes.is_control()
            && self.aborted.iter().any(|transaction| {
                transaction.producer == header.producer_id
                    && (transaction.first_offset..transaction.marker).contains(&header.base_offset)
            })
    }
}

impl Batch {
    /// Whether the batch has records that are neither markers nor aborted.
    pub fn has_data(&self) -> bool {
        self.header.record_count > 0 && !self.header.attributes.is_control() && !self.is_aborted
    }
}

/// Decompresses the batches of one sample, within a budget for all of them. The size of a batch on disk does
/// not bound that work: a few kilobytes can hold a hundred megabytes of zeros.
#[derive(Debug, Default)]
pub struct Inflater {
    buffer: Vec<u8>,
    used_bytes: usize,
}

impl Inflater {
    /// The records of a batch. The error is [`CompressionError::TooLarge`] if they exceed the budget. A
    /// failed decompression uses up the budget.
    pub fn records<'a>(&'a mut self, batch: &'a Batch) -> Result<Records<'a>, CompressionError> {
        let codec = batch.header.attributes.codec().ok_or(CompressionError::UnknownCodec)?;
        let mut payload = &batch.bytes[BATCH_HEADER_BYTES..];
        if codec != Codec::None {
            let used_bytes = std::mem::replace(&mut self.used_bytes, SAMPLE_BYTES_MAX);
            if used_bytes >= SAMPLE_BYTES_MAX {
                return Err(CompressionError::TooLarge(SAMPLE_BYTES_MAX));
            }
            self.buffer.clear();
            decompress(codec, payload, SAMPLE_BYTES_MAX - used_bytes, &mut self.buffer)?;
            self.used_bytes = used_bytes + self.buffer.len();
            payload = &self.buffer;
        }
        Ok(Records::new(payload, batch.header.record_count))
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::Timestamp;
    use vltava_protocol::record::{BatchBuilder, BatchFields};

    use super::*;

    fn batch(offset: i64, codec: Codec, value: &[u8]) -> Bytes {
        let mut builder = BatchBuilder::new(codec, None);
        builder.append(Timestamp(0), None, Some(value), &[]);
        let fields = BatchFields { base_offset: Offset(offset), ..BatchFields::default() };
        builder.build(&fields).unwrap()
    }

    #[test]
    fn chunk_ends_before_the_batch_with_any_flipped_bit() {
        /// The checksum covers neither of these. A wrong epoch changes no record.
        const OFFSET: Range<usize> = 0..8;
        const EPOCH: Range<usize> = 12..16;
        let log = [0, 1, 2, 3].map(|offset| batch(offset, Codec::None, b"value")).concat();
        let size = log.len() / 4;
        // The log checks the offset of the first batch.
        for bit in (8 * OFFSET.end..8 * log.len()).filter(|bit| !EPOCH.contains(&(bit / 8 % size)))
        {
            let mut changed = log.clone();
            let mut chunk = Chunk::default();
            changed[bit / 8] ^= 1 << (bit % 8);
            let mut runs = changed.chunks(2 * size).map(Bytes::copy_from_slice);
            assert!(!runs.all(|run| chunk.push_intact(run)), "bit {bit}");
            assert_eq!(chunk.runs.concat(), log[..bit / 8 / size * size], "bit {bit}");
        }
    }

    #[test]
    fn batches_beyond_the_budget_are_not_decompressed() {
        let bytes = batch(0, Codec::Zstd, &vec![0; SAMPLE_BYTES_MAX / 3]);
        let batch = Batch { header: BatchHeader::parse(&bytes).unwrap(), bytes, is_aborted: false };
        let mut inflater = Inflater::default();
        let counts = [(); 4].map(|()| inflater.records(&batch).map(Iterator::count).ok());
        assert_eq!(counts, [Some(1), Some(1), None, None]);
    }
}
