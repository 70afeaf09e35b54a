//! What the clients were told and what they have read, and the safety checks of that.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use vltava_client::ConsumedRecord;
use vltava_protocol::ids::{Offset, PartitionIndex};

use crate::honesty::{Activity, Progress};
use crate::system;
use crate::transactions::Transactions;

/// The number of a record, which is also the start of its value.
pub(crate) type RecordId = u64;
type Place = (PartitionIndex, Offset);

/// The way in which a record is written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Writer {
    Kafka,
    Access,
}

thread_local! {
    static VIOLATION: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Fails the run. Only the first violation is kept.
pub(crate) fn violate(violation: String) {
    VIOLATION.with_borrow_mut(|first| _ = first.get_or_insert(violation));
}

/// Errors: the first violation.
pub(crate) fn check() -> Result<(), String> {
    VIOLATION.take().map_or(Ok(()), Err)
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The time at which each record was created, and its size in bytes.
    created: Vec<(Duration, usize)>,
    /// The records that were acknowledged or read, in both directions.
    places: BTreeMap<RecordId, Place>,
    records: BTreeMap<Place, RecordId>,
    rejected: BTreeSet<RecordId>,
    consumed: BTreeSet<RecordId>,
    /// When the newest acknowledged record of each writer and partition was created.
    newest_acknowledged: BTreeMap<(Writer, PartitionIndex), Duration>,
    pub(crate) acknowledged: usize,
    /// The number of writes through `Access` whose outcome is unknown.
    pub(crate) unknown: usize,
    pub(crate) progress: Progress,
    pub(crate) transactions: Transactions,
    /// Whether the writers must end.
    pub(crate) is_closed: bool,
}

impl Ledger {
    /// A new record whose value has `size` bytes, at least those of its id.
    pub(crate) fn create(&mut self, size: usize) -> (RecordId, Bytes) {
        let id = self.created.len() as RecordId;
        self.created.push((system::now(), size));
        (id, value(id, size).into())
    }

    pub(crate) fn acknowledge(
        &mut self,
        writer: Writer,
        id: RecordId,
        partition: PartitionIndex,
        offset: Offset,
    ) {
        self.acknowledged += 1;
        self.progress.note(Activity::Writes(writer, partition));
        let newest = self.newest_acknowledged.entry((writer, partition)).or_default();
        *newest = self.created[id as usize].0.max(*newest);
        self.place(id, (partition, offset));
    }

    /// Notes that a writer was told that the record is not written.
    pub(crate) fn reject(&mut self, id: RecordId) {
        self.rejected.insert(id);
        if let Some(place) = self.places.get(&id) {
            violate(format!("record {id} was rejected, but is at {place:?}"));
        }
    }

    pub(crate) fn rejected(&self) -> usize {
        self.rejected.len()
    }

    /// Notes a record that a consumer has read.
    pub(crate) fn consume(&mut self, record: &ConsumedRecord) {
        let id = self.observe(record);
        self.consumed.extend(id);
        self.progress.note(Activity::Reads(record.partition));
    }

    /// Notes a committed record, and returns its id if it has a valid one.
    pub(crate) fn observe(&mut self, record: &ConsumedRecord) -> Option<RecordId> {
        let place = (record.partition, record.offset);
        let found = record.value.as_deref().unwrap_or_default();
        let is_intact = |id: &RecordId| {
            self.created.get(*id as usize).is_some_and(|(_, size)| value(*id, *size) == found)
        };
        let id = found.first_chunk().copied().map(RecordId::from_be_bytes).filter(is_intact);
        match id {
            Some(id) => self.place(id, place),
            None => violate(format!("nobody has written the record at {place:?}")),
        }
        id
    }

    fn place(&mut self, id: RecordId, place: Place) {
        if self.rejected.contains(&id) {
            violate(format!("record {id} was rejected, but is at {place:?}"));
        }
        if let Some(other) = self.records.insert(place, id).filter(|other| *other != id) {
            violate(format!("{place:?} has two records: {other} and {id}"));
        }
        if let Some(other) = self.places.insert(id, place).filter(|other| *other != place) {
            violate(format!("record {id} is at {other:?} and at {place:?}"));
        }
    }

    /// Whether a record that was created after `time` has been acknowledged.
    pub(crate) fn has_committed_since(
        &self,
        writer: Writer,
        partition: PartitionIndex,
        time: Duration,
    ) -> bool {
        self.newest_acknowledged.get(&(writer, partition)).is_some_and(|newest| *newest > time)
    }

    /// A record of the partition that was acknowledged or read, and is not among `found`.
    pub(crate) fn missing(
        &self,
        partition: PartitionIndex,
        found: &BTreeSet<RecordId>,
    ) -> Option<(RecordId, Offset)> {
        let mut known = self.records.iter().filter(|((of, _), _)| *of == partition);
        known.find(|(_, id)| !found.contains(*id)).map(|((_, offset), id)| (*id, *offset))
    }

    /// A record of the partition that its consumer has not read.
    pub(crate) fn unconsumed(&self, partition: PartitionIndex) -> Option<(RecordId, Offset)> {
        self.missing(partition, &self.consumed)
    }
}

fn value(id: RecordId, size: usize) -> Vec<u8> {
    let mut value = id.to_be_bytes().repeat(size.div_ceil(size_of::<RecordId>()));
    value.truncate(size);
    value
}
