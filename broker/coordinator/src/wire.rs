//! Reads and writes the primitive types in the records of coordinators.

use bytes::{BufMut, BytesMut};
use vltava_protocol::format::Newer;
use vltava_protocol::messages::{Decodable, Encodable};
use vltava_protocol::record::varint::{put_unsigned, read_unsigned};

use super::group::ids::TEXT_BYTES_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed record")]
pub struct DecodeError;

impl DecodeError {
    /// The error of a stored record with this key. Only this broker writes to the logs of coordinators, and
    /// the batch had a correct checksum.
    pub(crate) fn newer(key: &[u8]) -> Newer {
        let code = Reader::new(key).i16().unwrap_or(-1);
        Newer::new(format!("a record of type {code}"))
    }
}

/// Reads primitives from the front of a slice.
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    /// Whether lengths are compact and structs end with tagged fields.
    pub(crate) flexible: bool,
}

impl<'a> Reader<'a> {
    /// Starts with fixed-size lengths; see [`flexible`](Self::flexible).
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, flexible: false }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    fn take(&mut self, bytes: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self.rest.split_at_checked(bytes).ok_or(DecodeError)?;
        self.rest = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        self.take(N)?.try_into().map_err(|_| DecodeError)
    }

    pub(crate) fn i8(&mut self) -> Result<i8, DecodeError> {
        self.array().map(i8::from_be_bytes)
    }

    pub(crate) fn i16(&mut self) -> Result<i16, DecodeError> {
        self.array().map(i16::from_be_bytes)
    }

    pub(crate) fn i32(&mut self) -> Result<i32, DecodeError> {
        self.array().map(i32::from_be_bytes)
    }

    pub(crate) fn i64(&mut self) -> Result<i64, DecodeError> {
        self.array().map(i64::from_be_bytes)
    }

    pub(crate) fn uuid(&mut self) -> Result<uuid::Uuid, DecodeError> {
        self.array().map(uuid::Uuid::from_bytes)
    }

    /// Reads the version of a value, which must be `expected`.
    pub(crate) fn version(&mut self, expected: i16) -> Result<(), DecodeError> {
        if self.i16()? == expected { Ok(()) } else { Err(DecodeError) }
    }

    /// Returns `decoded` if nothing is left. More bytes would be fields of a newer version.
    pub(crate) fn end<T>(&self, decoded: T) -> Result<T, DecodeError> {
        if self.is_empty() { Ok(decoded) } else { Err(DecodeError) }
    }

    fn unsigned(&mut self) -> Result<u32, DecodeError> {
        read_unsigned(&mut self.rest).ok_or(DecodeError)
    }

    /// A compact length: stored plus one, with 0 for null.
    fn compact_length(&mut self) -> Result<Option<usize>, DecodeError> {
        Ok((self.unsigned()? as usize).checked_sub(1))
    }

    /// A nullable string.
    pub(crate) fn nullable_text(&mut self) -> Result<Option<&'a str>, DecodeError> {
        let length =
            if self.flexible { self.compact_length()? } else { usize::try_from(self.i16()?).ok() };
        let Some(length) = length else {
            return Ok(None);
        };
        if length > TEXT_BYTES_MAX {
            return Err(DecodeError);
        }
        std::str::from_utf8(self.take(length)?).map(Some).map_err(|_| DecodeError)
    }

    pub(crate) fn text(&mut self) -> Result<&'a str, DecodeError> {
        self.nullable_text()?.ok_or(DecodeError)
    }

    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let length =
            if self.flexible { self.compact_length()? } else { usize::try_from(self.i32()?).ok() };
        self.take(length.ok_or(DecodeError)?)
    }

    /// Bytes, or nothing for null.
    pub(crate) fn nullable_bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let length =
            if self.flexible { self.compact_length()? } else { usize::try_from(self.i32()?).ok() };
        self.take(length.unwrap_or(0))
    }

    /// The number of elements that follow. Each takes at least one byte, so a count greater than the
    /// remaining bytes is an error.
    pub(crate) fn array_length(&mut self) -> Result<usize, DecodeError> {
        let length =
            if self.flexible { self.compact_length()? } else { usize::try_from(self.i32()?).ok() };
        length.filter(|length| *length <= self.rest.len()).ok_or(DecodeError)
    }

    /// The tagged fields at the end of a flexible struct. Does nothing for other structs.
    pub(crate) fn tags(
        &mut self,
        mut field: impl FnMut(u32, &'a [u8]) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        if !self.flexible {
            return Ok(());
        }
        for _ in 0..self.unsigned()? {
            let tag = self.unsigned()?;
            let bytes = self.unsigned()? as usize;
            field(tag, self.take(bytes)?)?;
        }
        Ok(())
    }

    /// A struct that has the format of version 0 in a request, without tagged fields.
    pub(crate) fn structure<T: Decodable + Encodable>(&mut self) -> Result<T, DecodeError> {
        let before = self.rest.len();
        let decoded = T::decode(&mut self.rest, 0).map_err(|_| DecodeError)?;
        // The decoder skips tagged fields, so only the size reveals them.
        let is_complete = decoded.compute_size(0).ok() == Some(before - self.rest.len());
        if is_complete { Ok(decoded) } else { Err(DecodeError) }
    }

    /// The end of a struct for which this version knows no tagged fields.
    pub(crate) fn no_tags(&mut self) -> Result<(), DecodeError> {
        self.tags(|_, _| Err(DecodeError))
    }
}

/// Writes a string with a 16-bit length prefix.
pub(crate) fn put_text(to: &mut BytesMut, text: &str) {
    assert!(text.len() <= TEXT_BYTES_MAX, "texts are measured at the door");
    to.put_i16(text.len() as i16);
    to.put_slice(text.as_bytes());
}

/// Writes a nullable string.
pub(crate) fn put_nullable_text(to: &mut BytesMut, text: Option<&str>) {
    match text {
        Some(text) => put_text(to, text),
        None => to.put_i16(-1),
    }
}

/// Writes a string with a compact length prefix.
pub(crate) fn put_compact_text(to: &mut BytesMut, text: &str) {
    assert!(text.len() <= TEXT_BYTES_MAX, "texts are measured at the door");
    put_unsigned(to, text.len() as u32 + 1);
    to.put_slice(text.as_bytes());
}

/// Writes a nullable string with a compact length prefix.
pub(crate) fn put_nullable_compact_text(to: &mut BytesMut, text: Option<&str>) {
    match text {
        Some(text) => put_compact_text(to, text),
        None => put_unsigned(to, 0),
    }
}

/// Writes the compact length of an array.
pub(crate) fn put_compact_length(to: &mut BytesMut, length: usize) {
    put_unsigned(to, length as u32 + 1);
}

/// Writes bytes with a compact length prefix.
pub(crate) fn put_compact_bytes(to: &mut BytesMut, bytes: &[u8]) {
    put_compact_length(to, bytes.len());
    to.put_slice(bytes);
}

/// Writes a struct in the format of version 0 of its message.
pub(crate) fn put_structure(to: &mut BytesMut, structure: &impl Encodable) {
    structure.encode(to, 0).expect("version 0 has all fields of the struct");
}

/// Writes a tagged field, after the number of such fields.
pub(crate) fn put_tag(to: &mut BytesMut, tag: u32, field: &[u8]) {
    put_unsigned(to, tag);
    put_unsigned(to, field.len() as u32);
    to.put_slice(field);
}

/// Writes bytes with a 32-bit length prefix.
pub(crate) fn put_bytes(to: &mut BytesMut, bytes: &[u8]) {
    to.put_i32(bytes.len() as i32);
    to.put_slice(bytes);
}
