//! A single record, and the iterator over the records of an uncompressed payload.
//!
//! ```text
//! length varint | attributes i8 | timestamp_delta varlong | offset_delta varint
//! | key_length varint, key | value_length varint, value
//! | header_count varint { key_length varint, key | value_length varint, value }
//! ```
//! Keys and values are borrowed from the payload; nothing is allocated. A record is returned only if its
//! length is exactly that of its parts, headers included. So the next record can be found, and headers
//! can be read without another check.

use super::builder::put_nullable;
use super::compression::CompressionError;
use super::varint::{read_varint, read_varlong};

/// Why a payload does not hold the expected records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// A record or a part of it extends past the payload, or a varint has too many bytes.
    #[error("record is cut off")]
    Truncated,
    /// A record is longer than its parts.
    #[error("record has {0} bytes more than its parts")]
    Length(usize),
    /// A header without key, or a negative number of headers.
    #[error("record has malformed headers")]
    Headers,
    /// The record count is negative.
    #[error("batch declares {0} records")]
    Count(i32),
    /// There are bytes after the last record.
    #[error("{0} bytes follow the last record")]
    Trailing(usize),
}

/// Why the records of a batch cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum PayloadError {
    /// The payload cannot be decompressed.
    #[error(transparent)]
    Compression(#[from] CompressionError),
    /// A record is malformed.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// A record header. Keys need not be unique or valid UTF-8.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header<'a> {
    /// Never null, but may be empty.
    pub key: &'a [u8],
    /// `None` is null.
    pub value: Option<&'a [u8]>,
}

/// The headers of a record, in order and including duplicates.
#[derive(Clone, Copy, Debug, Default)]
pub struct Headers<'a> {
    rest: &'a [u8],
    count: u32,
}

/// One record, borrowed from its batch's payload.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// Unused by Kafka so far, 0.
    pub attributes: i8,
    /// Relative to the batch's base timestamp: see `BatchHeader::timestamp_of`.
    pub timestamp_delta: i64,
    /// Relative to the batch's base offset.
    pub offset_delta: i32,
    /// `None` is null.
    pub key: Option<&'a [u8]>,
    /// `None` is null: a tombstone, in a compacted topic.
    pub value: Option<&'a [u8]>,
    /// Parsed lazily.
    pub headers: Headers<'a>,
}

/// Iterator over the records of an uncompressed payload; ends after the first error. For a batch with any
/// codec, use [`BatchHeader::records`](super::BatchHeader::records).
#[derive(Clone, Debug)]
pub struct Records<'a> {
    rest: &'a [u8],
    /// Remaining records.
    left: i32,
}

impl<'a> Records<'a> {
    /// Iterates over `payload`, which must hold exactly `record_count` records.
    pub fn new(payload: &'a [u8], record_count: i32) -> Self {
        Self { rest: payload, left: record_count }
    }

    /// Returns the remaining bytes and the number of remaining records.
    pub fn rest(&self) -> (&'a [u8], i32) {
        (self.rest, self.left)
    }

    fn fail(&mut self, error: RecordError) -> Result<Record<'a>, RecordError> {
        self.rest = &[];
        self.left = 0;
        Err(error)
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, RecordError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match self.left {
            ..0 => Some(self.fail(RecordError::Count(self.left))),
            0 if self.rest.is_empty() => None,
            0 => Some(self.fail(RecordError::Trailing(self.rest.len()))),
            _ => match parse_record(&mut self.rest) {
                Ok(record) => {
                    self.left -= 1;
                    Some(Ok(record))
                }
                Err(error) => Some(self.fail(error)),
            },
        }
    }
}

#[inline]
fn parse_record<'a>(rest: &mut &'a [u8]) -> Result<Record<'a>, RecordError> {
    let length = read_varint(rest).ok_or(RecordError::Truncated)?;
    let length = usize::try_from(length).map_err(|_| RecordError::Truncated)?;
    let (body, after) = rest.split_at_checked(length).ok_or(RecordError::Truncated)?;
    let mut body = body;
    let record = parse_body(&mut body).ok_or(RecordError::Truncated)?;
    check_headers(body, record.headers.count)?;
    *rest = after;
    Ok(record)
}

#[inline]
fn parse_body<'a>(body: &mut &'a [u8]) -> Option<Record<'a>> {
    let (&attributes, after) = body.split_first()?;
    *body = after;
    let timestamp_delta = read_varlong(body)?;
    let offset_delta = read_varint(body)?;
    let key = read_nullable(body)?;
    let value = read_nullable(body)?;
    let count = read_varint(body)?;
    // A negative count becomes `u32::MAX`, which `check_headers` rejects.
    let headers = Headers { rest: body, count: u32::try_from(count).unwrap_or(u32::MAX) };
    let attributes = attributes as i8;
    Some(Record { attributes, timestamp_delta, offset_delta, key, value, headers })
}

#[inline]
fn check_headers(mut rest: &[u8], count: u32) -> Result<(), RecordError> {
    // A header has at least two bytes, so an absurd count is rejected without a loop.
    if count as usize > rest.len() / 2 {
        return Err(RecordError::Headers);
    }
    for _ in 0..count {
        read_header(&mut rest).ok_or(RecordError::Headers)?;
    }
    if rest.is_empty() { Ok(()) } else { Err(RecordError::Length(rest.len())) }
}

/// Reads length-prefixed bytes. Any negative length means null, as in Kafka.
#[inline]
#[allow(clippy::option_option)] // outer: the input ended; inner: the wire's null.
fn read_nullable<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let length = read_varint(rest)?;
    match usize::try_from(length) {
        Ok(length) => {
            let (bytes, after) = rest.split_at_checked(length)?;
            *rest = after;
            Some(Some(bytes))
        }
        Err(_) => Some(None),
    }
}

fn read_header<'a>(rest: &mut &'a [u8]) -> Option<Header<'a>> {
    let key = read_nullable(rest)??;
    let value = read_nullable(rest)?;
    Some(Header { key, value })
}

impl<'a> Headers<'a> {
    /// Encodes headers into `out`, replacing its content.
    pub fn write(headers: &[Header<'_>], out: &'a mut Vec<u8>) -> Self {
        Self::write_all(headers.iter().copied(), out)
    }

    /// Like [`Self::write`], without a list. A header of two bytes takes 32 in a list, and a record can have
    /// millions.
    pub fn write_all<'h>(headers: impl Iterator<Item = Header<'h>>, out: &'a mut Vec<u8>) -> Self {
        out.clear();
        let mut count = 0;
        for Header { key, value } in headers {
            put_nullable(out, Some(key));
            put_nullable(out, value);
            count += 1;
        }
        Self { rest: out, count }
    }

    /// Number of headers.
    pub fn len(self) -> usize {
        self.count as usize
    }

    /// Encoded length in bytes.
    pub fn bytes(self) -> usize {
        self.rest.len()
    }

    /// Whether there are no headers.
    pub fn is_empty(self) -> bool {
        self.count == 0
    }

    /// Returns an iterator over the headers.
    pub fn iter(self) -> HeadersIter<'a> {
        HeadersIter { headers: self }
    }
}

impl<'a> IntoIterator for Headers<'a> {
    type Item = Header<'a>;
    type IntoIter = HeadersIter<'a>;

    fn into_iter(self) -> HeadersIter<'a> {
        self.iter()
    }
}

/// See [`Headers::iter`].
#[derive(Clone, Debug)]
pub struct HeadersIter<'a> {
    headers: Headers<'a>,
}

impl<'a> Iterator for HeadersIter<'a> {
    type Item = Header<'a>;

    #[inline]
    fn next(&mut self) -> Option<Header<'a>> {
        self.headers.count = self.headers.count.checked_sub(1)?;
        read_header(&mut self.headers.rest)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.headers.len(), Some(self.headers.len()))
    }
}

impl ExactSizeIterator for HeadersIter<'_> {}

#[cfg(test)]
mod tests {
    use super::*;

    // length 12: attributes 0, timestamp delta 2, offset delta 1, key "k", value null,
    // headers: "h" = "v", "h" = null
    const RECORD: &[u8] = &[28, 0, 4, 2, 2, b'k', 1, 4, 2, b'h', 2, b'v', 2, b'h', 1];

    fn walk(payload: &[u8], count: i32) -> Result<Vec<i32>, RecordError> {
        Records::new(payload, count).map(|record| record.map(|r| r.offset_delta)).collect()
    }

    #[test]
    fn borrows_every_part() {
        let record = Records::new(RECORD, 1).next().unwrap().unwrap();
        assert_eq!((record.timestamp_delta, record.offset_delta), (2, 1));
        assert_eq!((record.key, record.value), (Some(&b"k"[..]), None));
        assert_eq!(record.headers.len(), 2);
        let headers: Vec<_> = record.headers.iter().map(|h| (h.key, h.value)).collect();
        assert_eq!(headers, [(&b"h"[..], Some(&b"v"[..])), (b"h", None)]);
    }

    #[test]
    fn a_payload_is_exactly_its_records() {
        let two = [RECORD, RECORD].concat();
        assert_eq!(walk(&two, 2), Ok(vec![1, 1]));
        assert_eq!(walk(&[], 0), Ok(vec![]));
        for (payload, count, expected) in [
            (&two[..], 1, RecordError::Trailing(RECORD.len())),
            (&two, 3, RecordError::Truncated),
            (&two, -1, RecordError::Count(-1)),
            (&two[..20], 2, RecordError::Truncated),
            (&[0], 1, RecordError::Truncated),
            (&[1], 1, RecordError::Truncated),
            (&[14, 0, 0, 0, 1, 1, 0, 0], 1, RecordError::Length(1)),
            (&[12, 0, 0, 0, 1, 1, 2], 1, RecordError::Headers),
            (&[12, 0, 0, 0, 1, 1, 1], 1, RecordError::Headers),
            (&[16, 0, 0, 0, 1, 1, 2, 1, 1], 1, RecordError::Headers),
        ] {
            assert_eq!(walk(payload, count), Err(expected), "{payload:?} of {count}");
        }
    }

    #[test]
    fn ends_after_an_error() {
        let mut records = Records::new(RECORD, -5);
        assert!(records.next().unwrap().is_err());
        assert!(records.next().is_none());
    }
}
