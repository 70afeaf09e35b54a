//! Decompresses payloads in parts, with a fixed window of memory, and reads the heads of their records.
//! For batches that are too large to decompress as a whole just to inspect them.

use std::io::{self, Read, Write};

use super::compression::{Codec, CompressionError, SnappyBlocks, snappy_block};
use super::record::{Record, RecordError};
use super::varint::{VARLONG_BYTES_MAX, read_varint, read_varlong};

/// Decompressed bytes in memory at a time. Codecs buffer some more: a block,
/// or what later blocks refer to.
const WINDOW_BYTES: usize = 64 << 10;

/// A payload that is decompressed as it is read.
pub struct Inflating<'a> {
    codec: Codec,
    reader: Box<dyn Read + 'a>,
    limit: usize,
    left: usize,
}

impl<'a> Inflating<'a> {
    /// Starts decompressing. More than `limit` bytes are an error.
    pub fn new(codec: Codec, payload: &'a [u8], limit: usize) -> Result<Self, CompressionError> {
        let reader: Box<dyn Read + 'a> = match codec {
            Codec::None => Box::new(payload),
            Codec::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(payload)),
            Codec::Snappy => Box::new(SnappyReader::new(payload, limit)),
            Codec::Lz4 => Box::new(lz4_flex::frame::FrameDecoder::new(payload)),
            Codec::Zstd => {
                let decoder = zstd::stream::read::Decoder::with_buffer(payload);
                Box::new(decoder.map_err(|error| CompressionError::Codec(codec, error))?)
            }
        };
        Ok(Self { codec, reader, limit, left: limit })
    }

    /// Reads the next bytes and returns their number, 0 at the end.
    pub fn read(&mut self, buffer: &mut [u8]) -> Result<usize, CompressionError> {
        // Reading one more byte than allowed distinguishes "exactly the limit" from "too large".
        let wanted = buffer.len().min(self.left.saturating_add(1));
        let read = self.reader.read(&mut buffer[..wanted]);
        let read = read.map_err(|error| match error.downcast() {
            Ok(own) => own,
            Err(error) => CompressionError::Codec(self.codec, error),
        })?;
        self.left = self.left.checked_sub(read).ok_or(CompressionError::TooLarge(self.limit))?;
        Ok(read)
    }

    /// Writes all remaining bytes.
    pub(super) fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        let mut window = vec![0; WINDOW_BYTES];
        loop {
            match self.read(&mut window).map_err(io::Error::other)? {
                0 => return Ok(()),
                read => to.write_all(&window[..read])?,
            }
        }
    }

    /// Number of bytes read so far.
    pub fn length(&self) -> usize {
        self.limit - self.left
    }
}

impl std::fmt::Debug for Inflating<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inflating").field("codec", &self.codec).finish_non_exhaustive()
    }
}

/// Decompresses one block after the other. A raw payload is a single block, so only
/// `limit` bounds its memory.
struct SnappyReader<'a> {
    blocks: SnappyBlocks<'a>,
    limit: usize,
    block: Vec<u8>,
    at: usize,
}

impl<'a> SnappyReader<'a> {
    fn new(payload: &'a [u8], limit: usize) -> Self {
        Self { blocks: SnappyBlocks::new(payload), limit, block: Vec::new(), at: 0 }
    }
}

impl Read for SnappyReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.at == self.block.len() {
            let Some(next) = self.blocks.next() else { return Ok(0) };
            self.block.clear();
            self.at = 0;
            next.and_then(|next| snappy_block(next, self.limit, &mut self.block))
                .map_err(io::Error::other)?;
        }
        let read = (&self.block[self.at..]).read(buffer)?;
        self.at += read;
        Ok(read)
    }
}

/// Why a payload does not hold the expected records.
#[derive(Debug, thiserror::Error)]
pub enum HeadError {
    /// The records are malformed.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The payload cannot be decompressed, or is too long.
    #[error(transparent)]
    Compression(#[from] CompressionError),
}

/// A record without its key, value and headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHead {
    /// Relative to the batch's base timestamp: see `BatchHeader::timestamp_of`.
    pub timestamp_delta: i64,
    /// Relative to the batch's base offset.
    pub offset_delta: i32,
    /// Whether there is a key, which may be empty.
    pub has_key: bool,
}

impl From<Record<'_>> for RecordHead {
    fn from(record: Record<'_>) -> Self {
        let Record { timestamp_delta, offset_delta, key, .. } = record;
        Self { timestamp_delta, offset_delta, has_key: key.is_some() }
    }
}

/// Iterates over the heads of a payload's records. It makes the same checks as
/// [`Records`](super::Records) but holds only the window in memory. Ends after the first error.
#[derive(Debug)]
pub struct RecordHeads<'a> {
    inflating: Inflating<'a>,
    window: Vec<u8>,
    at: usize,
    /// Remaining records.
    left: i32,
    /// Remaining bytes of the current record.
    body: usize,
    longest_body: usize,
}

impl<'a> RecordHeads<'a> {
    /// Iterates over a payload, which must hold exactly `record_count` records.
    pub fn new(inflating: Inflating<'a>, record_count: i32) -> Self {
        Self { inflating, window: Vec::new(), at: 0, left: record_count, body: 0, longest_body: 0 }
    }

    /// The size of the longest record so far, without its length field.
    pub fn longest_record_bytes(&self) -> usize {
        self.longest_body
    }

    /// The payload that is being read.
    pub fn inflating(&self) -> &Inflating<'a> {
        &self.inflating
    }

    /// Refills the window if it is used up. Returns false at the end of the payload.
    fn fill(&mut self) -> Result<bool, CompressionError> {
        if self.at == self.window.len() {
            self.window.resize(WINDOW_BYTES, 0);
            let read = self.inflating.read(&mut self.window);
            self.window.truncate(*read.as_ref().unwrap_or(&0));
            self.at = 0;
            read?;
        }
        Ok(!self.window.is_empty())
    }

    fn skip(&mut self, count: usize) -> Result<(), HeadError> {
        self.body = self.body.checked_sub(count).ok_or(RecordError::Truncated)?;
        let mut left = count;
        while left > 0 {
            if !self.fill()? {
                return Err(RecordError::Truncated.into());
            }
            let some = left.min(self.window.len() - self.at);
            self.at += some;
            left -= some;
        }
        Ok(())
    }

    /// Reads a variable-length number, which `read` decodes.
    fn number<T>(&mut self, read: impl Fn(&mut &[u8]) -> Option<T>) -> Result<T, HeadError> {
        let mut bytes = [0; VARLONG_BYTES_MAX];
        let mut length = 0;
        while length < bytes.len() {
            if !self.fill()? {
                break;
            }
            bytes[length] = self.window[self.at];
            self.skip(1)?;
            length += 1;
            if bytes[length - 1] < 0x80 {
                break;
            }
        }
        Ok(read(&mut &bytes[..length]).ok_or(RecordError::Truncated)?)
    }

    /// Skips length-prefixed bytes. Returns false if they are null.
    fn nullable(&mut self) -> Result<bool, HeadError> {
        let Ok(length) = usize::try_from(self.number(read_varint)?) else { return Ok(false) };
        self.skip(length)?;
        Ok(true)
    }

    fn head(&mut self) -> Result<RecordHead, HeadError> {
        self.body = usize::MAX;
        let length = self.number(read_varint)?;
        self.body = usize::try_from(length).map_err(|_| RecordError::Truncated)?;
        self.longest_body = self.longest_body.max(self.body);
        self.skip(1)?; // attributes
        let timestamp_delta = self.number(read_varlong)?;
        let offset_delta = self.number(read_varint)?;
        let has_key = self.nullable()?;
        self.nullable()?;
        let headers = usize::try_from(self.number(read_varint)?).ok();
        // A header has at least two bytes, so an absurd count is rejected without a loop.
        let headers =
            headers.filter(|count| *count <= self.body / 2).ok_or(RecordError::Headers)?;
        for _ in 0..headers {
            if !self.nullable()? {
                return Err(RecordError::Headers.into());
            }
            self.nullable()?;
        }
        match self.body {
            0 => Ok(RecordHead { timestamp_delta, offset_delta, has_key }),
            more => Err(RecordError::Length(more).into()),
        }
    }

    fn end(&mut self) -> Result<(), HeadError> {
        let mut trailing = 0;
        while self.fill()? {
            trailing += self.window.len() - self.at;
            self.at = self.window.len();
        }
        if trailing == 0 { Ok(()) } else { Err(RecordError::Trailing(trailing).into()) }
    }
}

impl Iterator for RecordHeads<'_> {
    type Item = Result<RecordHead, HeadError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = match self.left {
            ..0 => Some(Err(RecordError::Count(self.left).into())),
            0 => self.end().err().map(Err),
            _ => Some(self.head()),
        };
        self.left = if matches!(next, Some(Ok(_))) { self.left - 1 } else { 0 };
        next
    }
}

#[cfg(test)]
mod tests {
    use super::super::Records;
    use super::super::batch::{BATCH_HEADER_BYTES, BatchHeader};
    use super::super::builder::{BatchBuilder, BatchFields};
    use super::super::compression::compress;
    use super::super::record::Header;
    use super::*;
    use crate::ids::Timestamp;

    fn payload() -> (Vec<u8>, i32) {
        let mut builder = BatchBuilder::new(Codec::None, None);
        let long = vec![7; 3 * WINDOW_BYTES / 2];
        let headers = [Header { key: b"h", value: None }, Header { key: b"", value: Some(b"v") }];
        for at in 0..50 {
            let key = (at % 3 != 0).then_some(&b"key"[..]);
            let value = if at % 20 == 7 { &long[..] } else { b"value" };
            builder.append(Timestamp(at * 1000), key, Some(value), &headers[..at as usize % 3]);
        }
        let batch = builder.build(&BatchFields::default()).unwrap();
        let count = BatchHeader::parse(&batch).unwrap().record_count;
        (batch[BATCH_HEADER_BYTES..].to_vec(), count)
    }

    fn heads(codec: Codec, packed: &[u8], count: i32) -> Result<Vec<RecordHead>, HeadError> {
        RecordHeads::new(Inflating::new(codec, packed, 1 << 20)?, count).collect()
    }

    fn read_whole(payload: &[u8], count: i32) -> Result<Vec<RecordHead>, RecordError> {
        Records::new(payload, count).map(|record| record.map(RecordHead::from)).collect()
    }

    #[test]
    fn streaming_yields_the_same_heads_as_the_whole_payload() {
        let (payload, count) = payload();
        let expected = read_whole(&payload, count).unwrap();
        for codec in Codec::ALL {
            let mut packed = Vec::new();
            compress(codec, None, &payload, &mut packed).unwrap();
            assert_eq!(heads(codec, &packed, count).unwrap(), expected, "{codec:?}");
            for count in [-1, 0, count - 1, count + 1] {
                assert!(heads(codec, &packed, count).is_err(), "{codec:?} {count}");
            }
            let short = Inflating::new(codec, &packed, payload.len() - 1).unwrap();
            let error = RecordHeads::new(short, count).find_map(Result::err).unwrap();
            assert!(matches!(error, HeadError::Compression(CompressionError::TooLarge(_))));
        }
        let raw = snap::raw::Encoder::new().compress_vec(&payload).unwrap();
        assert_eq!(heads(Codec::Snappy, &raw, count).unwrap(), expected);
        let mut short = Inflating::new(Codec::Snappy, &raw, payload.len() - 1).unwrap();
        let rejected = short.read(&mut [0]).expect_err("before it takes memory");
        assert!(matches!(rejected, CompressionError::TooLarge(_)));
    }

    #[test]
    fn streaming_rejects_what_the_whole_payload_rejects() {
        let (payload, count) = payload();
        for at in (0..200).chain(payload.len() - 200..payload.len()) {
            for flip in [0x01, 0x02, 0x10, 0x80] {
                let mut bad = payload.clone();
                bad[at] ^= flip;
                let parts = heads(Codec::None, &bad, count);
                let whole = read_whole(&bad, count);
                assert_eq!(parts.ok(), whole.ok(), "{flip:x} at {at}");
            }
            let cut = &payload[..at];
            assert!(heads(Codec::None, cut, count).is_err() && read_whole(cut, count).is_err());
        }
    }
}
