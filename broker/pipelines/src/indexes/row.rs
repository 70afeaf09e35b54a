//! A row of an index, as it is stored and sent to other nodes.
//!
//! ```text
//! offset i64 | timestamp i64 | the record as in its batch; nothing if it is too large for an index
//! ```

use std::cmp::Reverse;

use bytes::{Buf, Bytes};
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};
use vltava_protocol::record::{Record, Records};

const PREFIX_BYTES: usize = 16;

/// The last record of a key in one partition.
#[derive(Clone, Debug)]
pub struct FoundRecord {
    pub partition: PartitionIndex,
    pub offset: Offset,
    pub timestamp: Timestamp,
    key: Bytes,
    has_value: bool,
    pub row: Bytes,
}

impl FoundRecord {
    /// Returns `None` if the row has no valid record with a key.
    pub fn new(partition: PartitionIndex, row: Bytes) -> Option<Self> {
        let record = record_of(&row)?;
        let key = row.slice_ref(record.key?);
        let has_value = record.value.is_some();
        let mut prefix = &row[..PREFIX_BYTES];
        let offset = Offset(prefix.get_i64());
        let timestamp = Timestamp(prefix.get_i64());
        Some(Self { partition, offset, timestamp, key, has_value, row })
    }

    /// The key, the value and the headers. The deltas in the result have no meaning.
    pub fn record(&self) -> Record<'_> {
        record_of(&self.row).expect("the constructor has parsed it")
    }
}

/// Keeps the record that decides each key, by the rule of a scan, unless it is a tombstone. The result is
/// ordered by partition and offset.
pub fn keep_newest(records: &mut Vec<FoundRecord>) {
    let rank = |it: &FoundRecord| Reverse((it.timestamp, it.has_value, it.partition));
    records.sort_unstable_by(|a, b| (&a.key, rank(a)).cmp(&(&b.key, rank(b))));
    records.dedup_by(|a, b| a.key == b.key);
    records.retain(|record| record.has_value);
    records.sort_unstable_by_key(|record| (record.partition, record.offset));
}

pub(super) fn encode(offset: Offset, timestamp: Timestamp, record: &[u8]) -> Bytes {
    [&offset.0.to_be_bytes()[..], &timestamp.0.to_be_bytes()[..], record].concat().into()
}

pub(super) fn offset_of(mut row: &[u8]) -> Option<Offset> {
    row.try_get_i64().ok().map(Offset)
}

pub(super) fn record_of(row: &[u8]) -> Option<Record<'_>> {
    Records::new(row.get(PREFIX_BYTES..)?, 1).next()?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_matches_its_sample() {
        let mut samples = vltava_samples::Samples::new("index-rows");
        samples.bytes("row", &encode(Offset(1), Timestamp(2), b"record"));
        samples.check();
    }
}
