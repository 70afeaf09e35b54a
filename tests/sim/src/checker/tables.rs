//! Compacted logs: they have other batches than were committed, and still the same records.

use std::collections::BTreeMap;

use bytes::Bytes;
use vltava_protocol::ids::Offset;
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader, split_batches};
use vltava_protocol::record::record::Records;

use super::{Entry, Model, Violation, violated};

/// The keys that a consumer knows, each with the offset of its value.
pub type Table = BTreeMap<Bytes, Offset>;

/// One record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    pub offset: Offset,
    pub key: Bytes,
    /// `None` deletes the key.
    pub value: Option<Bytes>,
    pub timestamp: i64,
}

impl Record {
    /// Sets or deletes its key.
    pub fn apply_to(self, table: &mut Table) {
        match self.value {
            Some(_) => _ = table.insert(self.key, self.offset),
            None => _ = table.remove(&self.key),
        }
    }
}

/// The records of an uncompressed batch.
pub fn records_of(batch: &Bytes) -> Vec<Record> {
    let Ok(header) = BatchHeader::parse(batch) else { return Vec::new() };
    let records = Records::new(&batch[BATCH_HEADER_BYTES..], header.record_count);
    let record = |record: vltava_protocol::record::record::Record<'_>| Record {
        offset: header.base_offset + i64::from(record.offset_delta),
        key: Bytes::copy_from_slice(record.key.unwrap_or_default()),
        value: record.value.map(Bytes::copy_from_slice),
        timestamp: header.base_timestamp.0 + record.timestamp_delta,
    };
    records.flatten().map(record).collect()
}

impl Model {
    /// From now on, replicas may lack records that a later one of the same key replaces.
    pub fn allow_compaction(&mut self) {
        self.is_compacted = true;
    }

    /// Whether a table of this group can be checked: all its records are known, and none was lost.
    pub fn has_table(&self) -> bool {
        !self.has_skipped && self.announced.is_none() && self.passed.is_none()
    }

    /// Whether all records of a batch were committed as they are.
    pub(super) fn has_records(&self, batch: &Bytes) -> bool {
        records_of(batch).iter().all(|record| {
            let after = self.entries.partition_point(|entry| entry.end_offset <= record.offset);
            let entry = self.entries.get(after);
            entry.is_some_and(|it| it.bytes.is_empty() || records_of(&it.bytes).contains(record))
        })
    }

    /// Checks that all offsets of a compacted batch were written in its epoch. A consumer at its end would
    /// otherwise find that the log was truncated.
    pub(super) fn check_epoch(&self, what: &str, header: &BatchHeader) -> Result<(), Violation> {
        for offset in [header.base_offset, header.last_offset()] {
            let after = self.entries.partition_point(|entry| entry.end_offset <= offset);
            let entry = self.entries.get(after).filter(|_| self.has_table());
            if let Some(Entry { epoch, .. }) = entry.filter(|it| it.epoch != header.leader_epoch) {
                let handed = header.leader_epoch;
                violated!("{what} was handed offset {offset} of epoch {epoch} in epoch {handed}");
            }
        }
        Ok(())
    }

    /// Checks that `batches` are the whole committed log from `start` on, which may be compacted.
    pub fn on_whole_log(&self, start: Offset, batches: &Bytes) -> Result<(), Violation> {
        let end = self.on_read("a consumer", start, self.end_offset(), batches)?;
        if end != self.end_offset() {
            violated!("the records end at {end} instead of {}", self.end_offset());
        }
        if !self.is_compacted || !self.has_table() || start == end {
            return Ok(());
        }
        let mut table = Table::new();
        for record in split_batches(batches).flatten().flat_map(|(_, batch)| records_of(&batch)) {
            record.apply_to(&mut table);
        }
        self.on_table(&table)
    }

    /// Checks the table of a consumer that has read the whole log, each part from another replica.
    pub fn on_table(&self, table: &Table) -> Result<(), Violation> {
        let mut last = BTreeMap::new();
        let records = self.entries.iter().filter(|entry| !entry.is_internal);
        for record in records.flat_map(|Entry { bytes, .. }| records_of(bytes)) {
            if record.offset >= self.log_start {
                last.insert(record.key, (record.offset, record.value.is_none()));
            }
        }
        for (key, (offset, is_deleted)) in last {
            match (table.get(&key), is_deleted) {
                (None, true) => {}
                (Some(found), false) if *found == offset => {}
                (found, true) => {
                    violated!("{key:?} was deleted at {offset}, a table has {found:?}")
                }
                (found, false) => violated!("{key:?} is at {offset}, a table has {found:?}"),
            }
        }
        Ok(())
    }
}
