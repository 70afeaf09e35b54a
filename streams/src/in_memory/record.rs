//! The records that go into and come out of a topology that runs in memory.

use bytes::Bytes;
use vltava_protocol::ids::{PartitionIndex, Timestamp};
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader};
use vltava_protocol::record::record::{Header, Record, Records};

/// The most headers of a record that a [`Stepper`](super::Stepper) passes to its caller. It takes the last
/// ones, with those that operators have added. Its tasks get all headers.
const HEADERS_MAX: usize = 10_000;

/// A batch that a task has written.
#[derive(Debug)]
pub struct WrittenBatch {
    pub(super) partition: PartitionIndex,
    pub(super) header: BatchHeader,
    pub(super) bytes: Bytes,
}

impl WrittenBatch {
    /// The latest timestamp of its records.
    pub fn max_timestamp(&self) -> Timestamp {
        self.header.max_timestamp
    }

    /// Its records.
    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        let records = Records::new(&self.bytes[BATCH_HEADER_BYTES..], self.header.record_count);
        records.map(|record| record.expect("a builder has built it"))
    }

    /// Copies of its records, each with at most its last 10,000 headers.
    pub fn owned_records(&self) -> impl Iterator<Item = OwnedRecord> {
        self.copies(HEADERS_MAX)
    }

    pub(crate) fn copies(&self, headers_max: usize) -> impl Iterator<Item = OwnedRecord> {
        self.records().map(move |record| {
            let excess = record.headers.len().saturating_sub(headers_max);
            OwnedRecord {
                key: record.key.map(<[u8]>::to_vec),
                value: record.value.map(<[u8]>::to_vec),
                headers: record.headers.iter().skip(excess).map(owned_header).collect(),
                timestamp: Some(self.header.timestamp_of(record.timestamp_delta)),
                partition: Some(self.partition),
            }
        })
    }
}

fn owned_header(header: Header<'_>) -> (String, Option<Vec<u8>>) {
    let name = String::from_utf8_lossy(header.key).into_owned();
    (name, header.value.map(<[u8]>::to_vec))
}

/// A record that owns its bytes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OwnedRecord {
    /// The key; `None` is a null.
    pub key: Option<Vec<u8>>,
    /// The value; `None` is a null.
    pub value: Option<Vec<u8>>,
    /// Names and values, in order.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
    /// The timestamp; by default, the virtual time.
    pub timestamp: Option<Timestamp>,
    /// The partition; by default, that of the key.
    pub partition: Option<PartitionIndex>,
}

impl OwnedRecord {
    /// A record with key and value.
    pub fn new(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        let key = Some(key.as_ref().to_vec());
        Self { key, value: Some(value.as_ref().to_vec()), ..Self::default() }
    }

    /// A record without key.
    pub fn keyless(value: impl AsRef<[u8]>) -> Self {
        Self { value: Some(value.as_ref().to_vec()), ..Self::default() }
    }

    /// The same record with one more header.
    #[must_use]
    pub fn header(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.headers.push((name.to_owned(), Some(value.as_ref().to_vec())));
        self
    }

    /// The same record with another timestamp.
    #[must_use]
    pub fn at(self, timestamp: Timestamp) -> Self {
        Self { timestamp: Some(timestamp), ..self }
    }

    /// The same record in a specific partition.
    #[must_use]
    pub fn to_partition(self, partition: PartitionIndex) -> Self {
        Self { partition: Some(partition), ..self }
    }

    /// The key, if it is text.
    pub fn key_text(&self) -> Option<&str> {
        std::str::from_utf8(self.key.as_deref()?).ok()
    }

    /// The value, if it is text.
    pub fn value_text(&self) -> Option<&str> {
        std::str::from_utf8(self.value.as_deref()?).ok()
    }

    /// The value of a header, if it is there and text. Of several with this name, it is the last.
    pub fn header_text(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().rfind(|(key, _)| key == name)?;
        std::str::from_utf8(value.as_deref()?).ok()
    }
}
