//! The buffers to which operators write keys and values. Their memory is reused for the next record.

use std::fmt;
use std::io;
use std::ops::Range;

use serde::Serialize;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::record::{Header, Headers};

use crate::record::RawRecord;

/// The largest buffer that [`free_if_large`] keeps.
const BUFFER_BYTES_KEPT_MAX: usize = 64 << 10;

/// Frees a buffer that one record has made large. Each task has its own, and may get no further record.
#[doc(hidden)]
#[inline]
pub fn free_if_large(bytes: &mut Vec<u8>) {
    if bytes.capacity() > BUFFER_BYTES_KEPT_MAX {
        *bytes = Vec::new();
    }
}

/// A key or value that is being written. It is null until something is written to it.
///
/// The methods return nothing, so that a closure can end with one: `|order, key| key.text(order.value)`. To
/// write several parts, use `write!(key, "{}/{}", order.key, order.value)`.
#[derive(Clone, Debug, Default)]
pub struct Buffer {
    bytes: Vec<u8>,
    is_present: bool,
}

impl Buffer {
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.is_present = false;
    }

    /// See [`free_if_large`]. Clear the buffer before its next use.
    #[inline]
    pub(crate) fn free_if_large(&mut self) {
        free_if_large(&mut self.bytes);
    }

    /// The bytes that were written; `None` is a null.
    pub fn get(&self) -> Option<&[u8]> {
        self.is_present.then_some(&self.bytes)
    }

    /// Adds bytes. An empty slice turns a null into an empty key or value.
    #[inline]
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.is_present = true;
        self.bytes.extend_from_slice(bytes);
    }

    /// Adds text.
    pub fn text(&mut self, text: &str) {
        self.bytes(text.as_bytes());
    }

    /// Adds formatted text. `write!(buffer, "{count}")` calls this; it needs no import and returns no error.
    ///
    /// # Panics
    /// If a value's own `Display` fails.
    pub fn write_fmt(&mut self, text: fmt::Arguments<'_>) {
        self.is_present = true;
        fmt::Write::write_fmt(self, text).expect("a value can be shown");
    }

    /// Adds a big-endian 32-bit number.
    pub fn int32(&mut self, number: i32) {
        self.bytes(&number.to_be_bytes());
    }

    /// Adds a big-endian 64-bit number.
    #[inline]
    pub fn int64(&mut self, number: i64) {
        self.bytes(&number.to_be_bytes());
    }

    /// Adds `value`, encoded as JSON.
    ///
    /// # Panics
    /// If the value cannot be encoded as JSON, such as a map whose keys are not strings.
    pub fn json(&mut self, value: &impl Serialize) {
        self.is_present = true;
        serde_json::to_writer(&mut self.bytes, value).expect("the type can be JSON");
    }

    /// Adds a Protobuf message, for the format [`protobuf`](crate::protobuf()).
    pub fn protobuf(&mut self, message: &impl prost::Message) {
        self.is_present = true;
        message.encode(&mut self.bytes).expect("a vector grows");
    }

    /// Resets it to null.
    pub fn null(&mut self) {
        self.clear();
    }
}

impl fmt::Write for Buffer {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.text(text);
        Ok(())
    }
}

impl io::Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The records that an operator emits for one record, in order.
#[derive(Clone, Debug, Default)]
pub struct Emitter {
    key: Buffer,
    value: Buffer,
    bytes: Vec<u8>,
    records: Vec<Emitted>,
    /// The names and values of the headers that were set.
    headers: Vec<(Range<usize>, Part)>,
    /// The headers of the record that was last returned, if they differ from the original's.
    encoded: Vec<u8>,
    /// In a query, the bytes of memory at which it is full.
    pub(crate) memory_max: Option<usize>,
}

/// An emitter that one record has made larger returns its memory.
const EMITTER_BYTES_KEPT_MAX: usize = 4 << 20;

/// A range of the emitter's bytes; `None` is a null.
type Part = Option<Range<usize>>;

#[derive(Clone, Debug)]
struct Emitted {
    key: Part,
    value: Part,
    timestamp: Option<Timestamp>,
    /// A range of the emitter's headers.
    headers: Range<usize>,
    inherits_headers: bool,
}

impl Emitter {
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(EMITTER_BYTES_KEPT_MAX);
        self.records.clear();
        self.headers.clear();
    }

    /// See [`free_if_large`]. Clear the emitter before its next use.
    pub(crate) fn free_if_large(&mut self) {
        self.key.free_if_large();
        self.value.free_if_large();
        free_if_large(&mut self.bytes);
        free_if_large(&mut self.encoded);
    }

    /// Adds a record, with the timestamp and the headers of the original.
    #[inline]
    pub fn emit(&mut self, key: Option<&[u8]>, value: Option<&[u8]>) {
        let (key, value) = (key.map(|key| self.add(key)), value.map(|value| self.add(value)));
        self.push(key, value);
    }

    /// For SQL: adds a record without a copy, unless `append` fails. It must only append the value.
    #[doc(hidden)]
    #[inline]
    pub fn try_emit<E>(
        &mut self,
        key: Option<&[u8]>,
        append: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        let key = key.map(|key| self.add(key));
        let start = self.bytes.len();
        append(&mut self.bytes).map(|()| self.push(key, Some(start..self.bytes.len())))
    }

    #[inline]
    fn push(&mut self, key: Part, value: Part) {
        let headers = self.headers.len()..self.headers.len();
        self.records.push(Emitted { key, value, timestamp: None, headers, inherits_headers: true });
    }

    /// Adds a record whose key and value are written by `write`.
    pub fn emit_with(&mut self, write: impl FnOnce(&mut Buffer, &mut Buffer)) {
        let (mut key, mut value) = (std::mem::take(&mut self.key), std::mem::take(&mut self.value));
        key.clear();
        value.clear();
        write(&mut key, &mut value);
        self.emit(key.get(), value.get());
        (self.key, self.value) = (key, value);
    }

    /// Sets the timestamp of the record that was added last. If it is before 1970, the original fails. The
    /// task's time does not follow it: for that, see [`timed`](crate::Stream::timed).
    ///
    /// # Panics
    /// If no record was added.
    pub fn set_timestamp(&mut self, timestamp: Timestamp) {
        self.last().timestamp = Some(timestamp);
    }

    /// Adds a header to the record that was added last. It replaces those of the original with this name.
    ///
    /// # Panics
    /// If no record was added.
    pub fn set_header(&mut self, name: &str, value: Option<&[u8]>) {
        self.last().headers.end += 1;
        let header = (self.add(name.as_bytes()), value.map(|value| self.add(value)));
        self.headers.push(header);
    }

    /// Removes the headers of the original from the record that was added last.
    ///
    /// # Panics
    /// If no record was added.
    pub fn clear_headers(&mut self) {
        self.last().inherits_headers = false;
    }

    fn last(&mut self) -> &mut Emitted {
        self.records.last_mut().expect("a record is added before it is changed")
    }

    #[inline]
    fn add(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        start..self.bytes.len()
    }

    /// The bytes of the keys, values and headers that were added.
    pub fn added_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The memory that the added records use, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&self.records[..]) + size_of_val(&self.headers[..])
    }

    /// For SQL: whether the added records exceed the memory that a query has for them.
    #[doc(hidden)]
    #[inline]
    pub fn is_full(&self) -> bool {
        self.memory_max.is_some_and(|max| self.memory_bytes() > max)
    }

    /// The number of records.
    pub(crate) fn count(&self) -> usize {
        self.records.len()
    }

    #[inline]
    pub(crate) fn has_negative_timestamp(&self) -> bool {
        self.records.iter().any(|record| record.timestamp.is_some_and(|time| time.0 < 0))
    }

    /// The record with this index, made from `original`.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "the record is then built in place, and not copied")]
    pub(crate) fn record<'a>(&'a mut self, at: usize, original: RawRecord<'a>) -> RawRecord<'a> {
        let Self { bytes, records, headers, encoded, .. } = self;
        let bytes = &bytes[..];
        let record = &records[at];
        let inherited = if record.inherits_headers { original.headers } else { Headers::default() };
        let headers = if record.headers.is_empty() {
            inherited
        } else {
            let own = headers[record.headers.clone()].iter();
            let own = own.map(|(name, value)| Header {
                key: &bytes[name.clone()],
                value: part(bytes, value.as_ref()),
            });
            let kept = inherited.iter().filter(|old| own.clone().all(|new| new.key != old.key));
            Headers::write_all(kept.chain(own.clone()), encoded)
        };
        let (key, value) = (part(bytes, record.key.as_ref()), part(bytes, record.value.as_ref()));
        let timestamp = record.timestamp.unwrap_or(original.timestamp);
        RawRecord { timestamp, key, value, headers, ..original }
    }

    /// The keys and values.
    pub(crate) fn records(&self) -> impl Iterator<Item = (Option<&[u8]>, Option<&[u8]>)> {
        let bytes = &self.bytes[..];
        self.records
            .iter()
            .map(move |it| (part(bytes, it.key.as_ref()), part(bytes, it.value.as_ref())))
    }
}

#[inline]
fn part<'a>(bytes: &'a [u8], range: Option<&Range<usize>>) -> Option<&'a [u8]> {
    range.map(|range| &bytes[range.clone()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_written_is_a_null() {
        let mut buffer = Buffer::default();
        assert_eq!(buffer.get(), None);
        write!(buffer, "{}-{}", 1, 2);
        assert_eq!(buffer.get(), Some(&b"1-2"[..]));
        buffer.null();
        assert_eq!(buffer.get(), None);
        write!(buffer, "");
        assert_eq!(buffer.get(), Some(&b""[..]));
        buffer.int32(1);
        buffer.int64(-1);
        buffer.json(&[1, 2]);
        assert_eq!(buffer.get().unwrap().len(), 4 + 8 + 5);
    }

    #[test]
    fn records_come_out_as_they_went_in() {
        let mut emitter = Emitter::default();
        emitter.emit(None, Some(b"v"));
        emitter.emit_with(|key, _| key.text("k"));
        emitter.emit(Some(b""), None);
        let records: Vec<_> = emitter.records().collect();
        assert_eq!(
            records,
            [(None, Some(&b"v"[..])), (Some(&b"k"[..]), None), (Some(&b""[..]), None)]
        );
        emitter.clear();
        assert_eq!(emitter.records().count(), 0);
    }

    #[test]
    fn only_a_large_buffer_is_freed() {
        for (length, is_kept) in [(100_usize, true), (1 << 20, false)] {
            let mut buffer = Buffer::default();
            buffer.text(&"x".repeat(length));
            buffer.free_if_large();
            assert_eq!(buffer.bytes.capacity() > 0, is_kept);
        }
    }
}
