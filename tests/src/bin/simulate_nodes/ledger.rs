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
pub(crate) type Place = (PartitionIndex, Offset);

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
    /// The places whose records an accepted plan has given up. They may never have other records.
    given_up: BTreeSet<Place>,
    /// The places for which an accepted plan has warned that its log may have other records.
    doubtful: BTreeSet<Place>,
    /// The first record after the last accepted plan of each partition, and the last offset before it.
    floors: BTreeMap<PartitionIndex, (RecordId, Offset)>,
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
        let id = self.id_of(record);
        match id {
            Some(id) => self.place(id, place),
            None => violate(format!("nobody has written the record at {place:?}")),
        }
        id
    }

    /// The id of a record, if a writer has created its value.
    fn id_of(&self, record: &ConsumedRecord) -> Option<RecordId> {
        let found = record.value.as_deref().unwrap_or_default();
        let is_intact = |id: &RecordId| {
            self.created.get(*id as usize).is_some_and(|(_, size)| value(*id, *size) == found)
        };
        found.first_chunk().copied().map(RecordId::from_be_bytes).filter(is_intact)
    }

    /// The place of a record that was acknowledged or read at its offset, in whichever partition.
    pub(crate) fn place_of(&self, record: &ConsumedRecord) -> Option<Place> {
        let place = self.places.get(&self.id_of(record)?)?;
        (place.1 == record.offset).then_some(*place)
    }

    pub(crate) fn is_given_up(&self, place: Place) -> bool {
        self.given_up.contains(&place)
    }

    /// Notes that the operator accepts the loss of the records from `lost_from` on, and that those from
    /// `doubtful_from` on may be replaced. Returns the number of records that are given up.
    pub(crate) fn accept_loss(
        &mut self,
        partition: PartitionIndex,
        doubtful_from: Offset,
        lost_from: Offset,
    ) -> usize {
        let before = self.given_up.len();
        for place @ (_, offset) in self.records.keys().filter(|(of, _)| *of == partition) {
            self.floors.insert(partition, (self.created.len() as RecordId, *offset));
            if *offset >= lost_from {
                self.given_up.insert(*place);
            } else if *offset >= doubtful_from {
                self.doubtful.insert(*place);
            }
        }
        self.given_up.len() - before
    }

    fn place(&mut self, id: RecordId, place: Place) {
        if self.rejected.contains(&id) {
            violate(format!("record {id} was rejected, but is at {place:?}"));
        }
        if self.floors.get(&place.0).is_some_and(|(first, last)| id >= *first && place.1 <= *last) {
            violate(format!("record {id} is at {place:?}, which was passed before a recovery"));
        }
        if let Some(other) = self.records.insert(place, id).filter(|other| *other != id) {
            if self.doubtful.remove(&place) {
                self.places.retain(|_, of_record| *of_record != place);
                // The consumer has passed this offset.
                self.consumed.insert(id);
            } else {
                violate(format!("{place:?} has two records: {other} and {id}"));
            }
        }
        // A producer may have sent a record to the log that continues, and to one that is lost.
        let may_be_lost =
            |other: &Place| self.given_up.contains(other) || self.doubtful.contains(other);
        let is_duplicate = |other: &Place| *other != place && !may_be_lost(other);
        if let Some(other) = self.places.insert(id, place).filter(is_duplicate) {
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

    /// A record of the partition that was acknowledged or read, is not given up, and is not among `found`.
    pub(crate) fn missing(
        &self,
        partition: PartitionIndex,
        found: &BTreeSet<RecordId>,
    ) -> Option<(RecordId, Offset)> {
        let known = self.records.iter().filter(|((of, _), _)| *of == partition);
        let mut known = known.filter(|(place, _)| !self.given_up.contains(place));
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
