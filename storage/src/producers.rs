//! The state of each idempotent producer of a partition, to detect duplicate and out-of-order batches.
//!
//! The rules are Kafka's (`ProducerAppendInfo`, `ProducerStateEntry`, `UnifiedLog`). The table depends only
//! on the batches of the log, so every replica has the same one. It is regularly saved next to the log
//! (`{index}.producers`), or rebuilt from batch headers. A snapshot contains the index and the epoch of its
//! last batch. Two logs with the same index and epoch are equal up to there, so a snapshot that became
//! invalid through a truncation is detected.
//!
//! Requests with an idempotency key are producers of a single batch, and are stored separately
//! ([`requests`]).
//!
//! **Transactions.** The first transactional batch of a producer opens a transaction in this partition, and a
//! marker ends it. Each marker names its transaction by the time at which it was started, which ascends for
//! each transactional id. So a marker that arrives again, however late, never ends the next transaction,
//! which may have the same producer epoch.
//!
//! A producer expires `expiration_ms` after this process last saw it, unless it has an open transaction.
//! Kafka uses the timestamp of its last record instead, which would disable idempotence while old records are
//! loaded.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes};
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use vltava_protocol::record::batch::BatchHeader;

use crate::bugs::{Bug, planted};
use crate::ids::LogIndex;
use crate::side_file::{self, Magic};

mod chunks;
mod early_expiry;
pub mod requests;

use chunks::Chunks;
use requests::{Request, Requests};

/// How many batches of a producer can be recognized (`ProducerStateEntry.NUM_BATCHES_TO_RETAIN`), because a
/// client has at most five requests in flight.
pub const PRODUCER_BATCHES_MAX: usize = 5;
/// Flags in the byte that counts a producer's batches: what follows them.
const HAS_TRANSACTION: u8 = 0x80;
const HAS_ENDED: u8 = 0x40;

/// What to do with a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    Append,
    /// The batch is the first one of its transaction in this partition. Append it only if the transaction's
    /// coordinator confirms that the partition is part of it.
    BeginTransaction,
    /// The batch is in the log already: respond as to the original, and append nothing.
    Duplicate {
        /// The offset of the original's first record.
        base_offset: Offset,
        /// The offset of its last record.
        last_offset: Offset,
        /// Its maximum timestamp.
        timestamp: Timestamp,
    },
}

/// Why a producer's batch is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProducerError {
    /// `INVALID_PRODUCER_EPOCH` (47).
    #[error("epoch {got} of producer {producer} is older than {current}")]
    InvalidEpoch {
        producer: ProducerId,
        /// The batch's epoch.
        got: ProducerEpoch,
        /// The current epoch.
        current: ProducerEpoch,
    },
    /// `OUT_OF_ORDER_SEQUENCE_NUMBER` (45).
    #[error("sequence {got} of producer {producer} does not follow {last}")]
    OutOfOrderSequence {
        producer: ProducerId,
        /// The batch's first sequence.
        got: Sequence,
        /// The last sequence in the log; `NONE` if the epoch is new and must start at 0.
        last: Sequence,
    },
    /// `INVALID_TXN_STATE` (48).
    #[error("producer {0} has an open transaction, so its batches must be transactional")]
    NotTransactional(ProducerId),
    /// `CONCURRENT_TRANSACTIONS` (51), or an error of Produce that clients retry.
    #[error("the transaction of an earlier epoch of producer {0} is still open")]
    EarlierTransaction(ProducerId),
}

/// The last transaction of a producer that has ended in this partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EndedTransaction {
    /// When it was started, according to its coordinator.
    pub start: Timestamp,
    /// The leader epoch of the coordinator that ended it.
    pub coordinator_epoch: i32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Batch {
    base_sequence: Sequence,
    last_sequence: Sequence,
    base_offset: Offset,
    last_offset: Offset,
    timestamp: Timestamp,
}

impl Batch {
    fn of(header: &BatchHeader) -> Self {
        Self {
            base_sequence: header.base_sequence,
            last_sequence: header.last_sequence(),
            base_offset: header.base_offset,
            last_offset: header.last_offset(),
            timestamp: header.max_timestamp,
        }
    }

    /// Whether the batch of `header` is this one.
    fn is_twin_of(&self, header: &BatchHeader) -> bool {
        (self.base_sequence, self.last_sequence) == (header.base_sequence, header.last_sequence())
    }

    fn duplicate(&self) -> Admission {
        let Self { base_offset, last_offset, timestamp, .. } = *self;
        Admission::Duplicate { base_offset, last_offset, timestamp }
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.put_i32(self.base_sequence.0);
        out.put_i32(self.last_sequence.0);
        out.put_i64(self.base_offset.0);
        out.put_i64(self.last_offset.0);
        out.put_i64(self.timestamp.0);
    }

    fn take(body: &mut Bytes) -> Option<Self> {
        Some(Self {
            base_sequence: Sequence(body.try_get_i32().ok()?),
            last_sequence: Sequence(body.try_get_i32().ok()?),
            base_offset: Offset(body.try_get_i64().ok()?),
            last_offset: Offset(body.try_get_i64().ok()?),
            timestamp: Timestamp(body.try_get_i64().ok()?),
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Entry {
    epoch: ProducerEpoch,
    /// Oldest first, at most [`PRODUCER_BATCHES_MAX`].
    batches: Vec<Batch>,
    /// The first offset of the open transaction.
    transaction: Option<Offset>,
    ended: Option<EndedTransaction>,
    /// When this process appended it, or first noticed it.
    seen: Option<Timestamp>,
}

impl Entry {
    fn new(epoch: ProducerEpoch) -> Self {
        Self { epoch, batches: Vec::new(), transaction: None, ended: None, seen: None }
    }

    fn last_sequence(&self) -> Sequence {
        self.batches.last().map_or(Sequence::NONE, |batch| batch.last_sequence)
    }

    fn apply(&mut self, header: &BatchHeader) {
        if self.epoch != header.producer_epoch {
            self.epoch = header.producer_epoch;
            self.batches.clear();
        }
        if header.attributes.is_control() {
            // The end of a transaction: its epoch counts, but it has no sequence.
            self.transaction = None;
            return;
        }
        if header.attributes.is_transactional() {
            self.transaction.get_or_insert(header.base_offset);
        }
        if self.batches.len() == PRODUCER_BATCHES_MAX {
            self.batches.remove(0);
        }
        // Most leaked producers have one batch, and `push` would allocate four.
        self.batches.reserve_exact(1);
        self.batches.push(Batch::of(header));
    }
}

/// The state of a producer, for display.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProducerState {
    pub producer: ProducerId,
    /// The current epoch.
    pub epoch: ProducerEpoch,
    /// The last sequence of that epoch in the log, or `NONE`.
    pub last_sequence: Sequence,
    /// The maximum timestamp of its last batch, or `NONE`.
    pub last_timestamp: Timestamp,
    /// The first offset of its open transaction.
    pub transaction: Option<Offset>,
    pub ended: Option<EndedTransaction>,
}

/// The producers of a partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ProducerTable {
    entries: Chunks<ProducerId, Entry>,
    /// The open transactions by their first offset.
    open: BTreeSet<(Offset, ProducerId)>,
    requests: Requests,
}

/// A table up to a certain batch, to be saved. Creating it is fast even for a large table.
#[derive(Clone)]
pub struct TableSnapshot {
    /// The last batch that it includes.
    pub index: LogIndex,
    /// The epoch of that batch.
    pub epoch: LeaderEpoch,
    entries: Chunks<ProducerId, Entry>,
    requests: Chunks<Offset, Request>,
}

impl std::fmt::Debug for TableSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TableSnapshot").field("index", &self.index).finish_non_exhaustive()
    }
}

impl ProducerTable {
    /// Adds a batch of the log, in order. `now` is set if this process has appended it.
    pub fn apply(&mut self, header: &BatchHeader, now: Option<Timestamp>) {
        if !header.has_producer() || header.is_internal() {
            return;
        }
        if header.producer_id.is_request() {
            return self.requests.apply(header.producer_id, Batch::of(header), now);
        }
        let new = || Entry::new(header.producer_epoch);
        let entry = self.entries.get_or_insert(header.producer_id, new);
        let before = entry.transaction;
        entry.apply(header);
        entry.seen = now;
        if entry.transaction != before {
            if let Some(first) = before {
                self.open.remove(&(first, header.producer_id));
            }
            self.open.extend(entry.transaction.map(|first| (first, header.producer_id)));
        }
    }

    /// Adds a marker, which ends the open transaction of its producer.
    pub fn apply_marker(
        &mut self,
        header: &BatchHeader,
        ended: EndedTransaction,
        now: Option<Timestamp>,
    ) {
        self.apply(header, now);
        let new = || Entry::new(header.producer_epoch);
        self.entries.get_or_insert(header.producer_id, new).ended = Some(ended);
    }

    /// Applies a `Fence`: older epochs are rejected from now on. The sequence continues under the new epoch.
    pub fn fence(&mut self, producer: ProducerId, epoch: ProducerEpoch) {
        let entry = self.entries.get_or_insert(producer, || Entry::new(epoch));
        entry.epoch = entry.epoch.max(epoch);
    }

    /// Checks a batch as if `ahead` were already in the log, in order. Duplicates are detected first.
    pub fn check<'a>(
        &self,
        header: &BatchHeader,
        ahead: impl Iterator<Item = &'a BatchHeader>,
        now: Timestamp,
        expiration_ms: i64,
    ) -> Result<Admission, ProducerError> {
        if !header.has_producer() {
            return Ok(Admission::Append);
        }
        let producer = header.producer_id;
        if producer.is_request() {
            let ahead = ahead.filter(|earlier| earlier.producer_id == producer).last();
            return self.requests.check(header, ahead, now);
        }
        let kept = self.entries.get(&producer);
        let mut entry = kept.filter(|entry| !expired(producer, entry, now, expiration_ms)).cloned();
        for earlier in ahead.filter(|earlier| earlier.producer_id == producer) {
            entry.get_or_insert_with(|| Entry::new(earlier.producer_epoch)).apply(earlier);
        }
        // Without any state, every sequence is accepted, because the producer's records may have been
        // deleted.
        match entry {
            Some(entry) => judge(header, &entry),
            None if header.attributes.is_transactional() => Ok(Admission::BeginTransaction),
            None => Ok(Admission::Append),
        }
    }

    /// Removes producers that were not seen for `expiration_ms`. Call this every few minutes. For producers
    /// that this process has not seen at all, the time starts at the first call.
    pub fn expire(&mut self, now: Timestamp, expiration_ms: i64) {
        self.entries.change(|entry| entry.seen.is_none(), |entry| entry.seen = Some(now));
        self.entries.retain(|producer, entry| !expired(*producer, entry, now, expiration_ms));
        self.requests.expire(now);
    }

    /// Removes the tasks of pipelines that have ended for good, once they were not seen for `expiration_ms`.
    /// That delay covers a caller whose metadata does not have a new task yet.
    pub fn expire_tasks(
        &mut self,
        now: Timestamp,
        expiration_ms: i64,
        exists: &dyn Fn(ProducerId) -> bool,
    ) {
        self.entries.retain(|producer, entry| {
            !producer.is_task() || !is_idle(entry, now, expiration_ms) || exists(*producer)
        });
    }

    /// The first offset of the oldest open transaction.
    pub fn first_open(&self) -> Option<Offset> {
        self.open.first().map(|(first, _)| *first)
    }

    /// The first offset of a producer's open transaction, its epoch, and the last transaction that has ended.
    pub fn transaction_of(
        &self,
        producer: ProducerId,
    ) -> Option<(ProducerEpoch, Option<Offset>, Option<EndedTransaction>)> {
        self.entries.get(&producer).map(|entry| (entry.epoch, entry.transaction, entry.ended))
    }

    /// The epoch and the last sequence of a producer. The sequence is `NONE` if there is none.
    pub fn last_of(&self, producer: ProducerId) -> Option<(ProducerEpoch, Sequence)> {
        let entry = self.entries.get(&producer).map(|entry| (entry.epoch, entry.last_sequence()));
        entry.or_else(|| Some((ProducerEpoch(0), self.requests.get(producer)?.last_sequence)))
    }

    /// The state of each producer, by id, without requests with an idempotency key.
    pub fn states(&self) -> impl Iterator<Item = ProducerState> {
        self.entries.iter().map(|(producer, entry)| ProducerState {
            producer: *producer,
            epoch: entry.epoch,
            last_sequence: entry.last_sequence(),
            last_timestamp: entry.batches.last().map_or(Timestamp::NONE, |last| last.timestamp),
            transaction: entry.transaction,
            ended: entry.ended,
        })
    }

    pub fn producers(&self) -> impl Iterator<Item = ProducerId> {
        let entries = self.entries.iter().map(|(producer, _)| *producer);
        entries.chain(self.requests.producers())
    }

    /// The number of producers.
    pub fn len(&self) -> usize {
        self.entries.len() + self.requests.len()
    }

    /// Whether no producer is known.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A snapshot up to the batch at `index`, appended in `epoch`.
    pub fn snapshot(&self, index: LogIndex, epoch: LeaderEpoch) -> TableSnapshot {
        let entries = self.entries.clone();
        let requests = self.requests.in_order().clone();
        TableSnapshot { index, epoch, entries, requests }
    }

    /// Like [`Self::snapshot`], encoded as a file.
    pub fn encode(&self, index: LogIndex, epoch: LeaderEpoch) -> Bytes {
        self.snapshot(index, epoch).encode()
    }

    /// Decodes a snapshot: the last index that it includes, the epoch of that batch, and the table. `None` if
    /// the file is damaged.
    pub fn decode(file: &Bytes) -> Result<Option<(LogIndex, LeaderEpoch, Self)>, Newer> {
        side_file::decode(Magic::Producers, file)?.map(Self::decode_body).transpose()
    }

    /// The last index that a snapshot includes, and the epoch of that batch.
    pub(crate) fn as_of(mut body: &[u8]) -> Option<(LogIndex, LeaderEpoch)> {
        Some((LogIndex(body.try_get_u64().ok()?), LeaderEpoch(body.try_get_i32().ok()?)))
    }

    pub(crate) fn decode_body(body: Bytes) -> Result<(LogIndex, LeaderEpoch, Self), Newer> {
        Self::take(body).ok_or_else(|| Newer::new("a producer snapshot"))
    }

    fn take(mut body: Bytes) -> Option<(LogIndex, LeaderEpoch, Self)> {
        let (index, epoch) = Self::as_of(&body)?;
        body.advance(12);
        let mut table = Self::default();
        for _ in 0..body.try_get_u32().ok()? {
            let producer = ProducerId(body.try_get_i64().ok()?);
            let mut entry = Entry::new(ProducerEpoch(body.try_get_i16().ok()?));
            let flags = body.try_get_u8().ok()?;
            let batches = usize::from(flags & !(HAS_TRANSACTION | HAS_ENDED));
            if batches > PRODUCER_BATCHES_MAX {
                return None;
            }
            entry.batches.reserve_exact(batches);
            for _ in 0..batches {
                entry.batches.push(Batch::take(&mut body)?);
            }
            if flags & HAS_TRANSACTION != 0 {
                let first = Offset(body.try_get_i64().ok()?);
                entry.transaction = Some(first);
                table.open.insert((first, producer));
            }
            if flags & HAS_ENDED != 0 {
                let start = Timestamp(body.try_get_i64().ok()?);
                let coordinator_epoch = body.try_get_i32().ok()?;
                entry.ended = Some(EndedTransaction { start, coordinator_epoch });
            }
            if producer.is_request() {
                table.requests.apply(producer, entry.batches.pop()?, None);
            } else {
                table.entries.get_or_insert(producer, || entry);
            }
        }
        body.is_empty().then_some((index, epoch, table))
    }
}

impl TableSnapshot {
    /// Encodes the file. This takes time if there are many producers.
    pub fn encode(&self) -> Bytes {
        let count = self.entries.len() + self.requests.len();
        let mut body = Vec::with_capacity(16 + count * 64);
        body.put_u64(self.index.0);
        body.put_i32(self.epoch.0);
        body.put_u32(u32::try_from(count).expect("one entry a producer in memory"));
        for (producer, entry) in self.entries.iter() {
            body.put_i64(producer.0);
            body.put_i16(entry.epoch.0);
            let has_transaction = if entry.transaction.is_some() { HAS_TRANSACTION } else { 0 };
            let has_ended = if entry.ended.is_some() { HAS_ENDED } else { 0 };
            body.put_u8(entry.batches.len() as u8 | has_transaction | has_ended);
            entry.batches.iter().for_each(|batch| batch.put(&mut body));
            if let Some(first) = entry.transaction {
                body.put_i64(first.0);
            }
            if let Some(EndedTransaction { start, coordinator_epoch }) = entry.ended {
                body.put_i64(start.0);
                body.put_i32(coordinator_epoch);
            }
        }
        for (_, request) in self.requests.iter() {
            body.put_i64(request.producer.0);
            body.put_i16(0);
            body.put_u8(1);
            request.batch.put(&mut body);
        }
        side_file::encode(Magic::Producers, &body)
    }
}

/// Tasks of pipelines do not expire by time alone, because they may resend very old batches. Neither do open
/// transactions, because readers would then see records that may still be aborted.
fn expired(producer: ProducerId, entry: &Entry, now: Timestamp, expiration_ms: i64) -> bool {
    !producer.is_task()
        && (entry.transaction.is_none() || planted(Bug::OpenTransactionExpired))
        && is_idle(entry, now, expiration_ms)
}

fn is_idle(entry: &Entry, now: Timestamp, expiration_ms: i64) -> bool {
    entry.seen.is_some_and(|seen| now.0.saturating_sub(seen.0) >= expiration_ms)
}

fn judge(header: &BatchHeader, entry: &Entry) -> Result<Admission, ProducerError> {
    let producer = header.producer_id;
    let got = header.base_sequence;
    if header.producer_epoch == entry.epoch
        && let Some(twin) = entry.batches.iter().find(|batch| batch.is_twin_of(header))
    {
        return Ok(twin.duplicate());
    }
    if header.producer_epoch < entry.epoch {
        let current = entry.epoch;
        return Err(ProducerError::InvalidEpoch { producer, got: header.producer_epoch, current });
    }
    let last =
        if header.producer_epoch == entry.epoch { entry.last_sequence() } else { Sequence::NONE };
    if got != last.plus(1) {
        return Err(ProducerError::OutOfOrderSequence { producer, got, last });
    }
    match (header.attributes.is_transactional(), entry.transaction) {
        (false, None) => Ok(Admission::Append),
        (false, Some(_)) => Err(ProducerError::NotTransactional(producer)),
        (true, None) => Ok(Admission::BeginTransaction),
        (true, Some(_)) if header.producer_epoch == entry.epoch => Ok(Admission::Append),
        (true, Some(_)) => Err(ProducerError::EarlierTransaction(producer)),
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::record::batch::Attributes;

    use super::*;

    const EXPIRATION_MS: i64 = 1000;

    fn batch(epoch: i16, sequence: i32, records: i32, offset: i64) -> BatchHeader {
        BatchHeader {
            base_offset: Offset(offset),
            batch_length: 49,
            leader_epoch: LeaderEpoch(1),
            magic: 2,
            crc: 0,
            attributes: Attributes(0),
            last_offset_delta: records - 1,
            base_timestamp: Timestamp(offset),
            max_timestamp: Timestamp(offset),
            producer_id: ProducerId(7),
            producer_epoch: ProducerEpoch(epoch),
            base_sequence: Sequence(sequence),
            record_count: records,
        }
    }

    fn table(batches: &[(i16, i32, i32)]) -> ProducerTable {
        let mut table = ProducerTable::default();
        let mut offset = 0;
        for &(epoch, sequence, records) in batches {
            table.apply(&batch(epoch, sequence, records, offset), Some(Timestamp(0)));
            offset += i64::from(records);
        }
        table
    }

    /// `Ok(None)` for an append, `Ok(Some(offset))` for a duplicate, otherwise Kafka's error code.
    fn verdict(table: &ProducerTable, header: &BatchHeader, now: i64) -> Result<Option<i64>, i16> {
        match table.check(header, std::iter::empty(), Timestamp(now), EXPIRATION_MS) {
            Ok(Admission::Append) => Ok(None),
            Ok(Admission::Duplicate { base_offset, .. }) => Ok(Some(base_offset.0)),
            Ok(Admission::BeginTransaction) => Ok(Some(i64::MIN)),
            Err(ProducerError::InvalidEpoch { .. }) => Err(47),
            Err(ProducerError::OutOfOrderSequence { .. }) => Err(45),
            Err(ProducerError::NotTransactional(_)) => Err(48),
            Err(ProducerError::EarlierTransaction(_)) => Err(51),
        }
    }

    #[test]
    fn sequence_rules_match_kafka() {
        const MAX: i32 = i32::MAX;
        let five: &[(i16, i32, i32)] =
            &[(0, 0, 2), (0, 2, 1), (0, 3, 1), (0, 4, 1), (0, 5, 1), (0, 6, 3)];
        let check = |before: &[(i16, i32, i32)], next: (i16, i32, i32), expected| {
            let (epoch, sequence, records) = next;
            let header = batch(epoch, sequence, records, 0);
            assert_eq!(verdict(&table(before), &header, 0), expected, "{before:?} {next:?}");
        };
        check(&[], (0, 0, 1), Ok(None));
        check(&[], (3, 41, 1), Ok(None)); // no state: any sequence
        check(&[(0, 0, 3)], (0, 3, 1), Ok(None));
        check(&[(0, 0, 3)], (0, 4, 1), Err(45));
        check(&[(0, 0, 3)], (0, 2, 1), Err(45)); // overlaps, but is not equal
        check(&[(0, 0, 3)], (0, 0, 3), Ok(Some(0))); // an exact duplicate
        check(&[(0, 0, 3)], (0, 0, 2), Err(45)); // only the same start
        check(&[(0, 0, 3), (0, 3, 2)], (0, 0, 3), Ok(Some(0)));
        check(&[(0, 0, 3), (0, 3, 2)], (0, 3, 2), Ok(Some(3)));
        check(five, (0, 2, 1), Ok(Some(2))); // the fifth from the end
        check(five, (0, 0, 2), Err(45)); // the sixth from the end is forgotten
        check(five, (0, 9, 1), Ok(None));
        check(&[(0, MAX - 1, 2)], (0, 0, 1), Ok(None)); // the sequence wraps around
        check(&[(0, MAX - 1, 1)], (0, MAX, 3), Ok(None));
        check(&[(0, MAX, 3)], (0, 2, 1), Ok(None)); // MAX, 0, 1
        check(&[(0, MAX, 3)], (0, 0, 1), Err(45));
        check(&[(1, 0, 3)], (2, 0, 1), Ok(None)); // a new epoch starts at 0
        check(&[(1, 0, 3)], (2, 3, 1), Err(45));
        check(&[(1, 0, 3)], (0, 0, 3), Err(47)); // an old epoch, even for a duplicate
        check(&[(0, 0, 3), (1, 0, 1)], (1, 1, 1), Ok(None));
        check(&[(0, 0, 3), (1, 0, 1)], (1, 3, 1), Err(45)); // the old epoch's sequence is gone
    }

    #[test]
    fn batches_written_ahead_count() {
        let table = table(&[(0, 0, 3)]);
        let ahead = [batch(0, 3, 2, 3), batch(0, 5, 1, 5)];
        let check = |sequence, records| {
            let header = batch(0, sequence, records, 0);
            table.check(&header, ahead.iter(), Timestamp(0), EXPIRATION_MS)
        };
        assert_eq!(check(6, 1), Ok(Admission::Append));
        assert!(matches!(check(3, 2), Ok(Admission::Duplicate { base_offset: Offset(3), .. })));
        assert!(matches!(check(3, 1), Err(ProducerError::OutOfOrderSequence { .. })));
    }

    #[test]
    fn idle_producers_are_forgotten() {
        let mut table = table(&[(0, 0, 3)]);
        let gap = batch(0, 41, 1, 0);
        assert_eq!(verdict(&table, &gap, EXPIRATION_MS - 1), Err(45));
        assert_eq!(verdict(&table, &gap, EXPIRATION_MS), Ok(None));
        table.expire(Timestamp(EXPIRATION_MS - 1), EXPIRATION_MS);
        assert_eq!(table.len(), 1);
        table.expire(Timestamp(EXPIRATION_MS), EXPIRATION_MS);
        assert!(table.is_empty());
        // Found in the log: the time starts at the first call of `expire`.
        table.apply(&batch(0, 0, 1, 0), None);
        table.expire(Timestamp(9000), EXPIRATION_MS);
        assert_eq!(verdict(&table, &gap, 9999), Err(45));
        assert_eq!(verdict(&table, &gap, 10_000), Ok(None));
    }

    #[test]
    fn a_fence_rejects_older_epochs_and_keeps_the_sequence() {
        let mut table = table(&[(1, 0, 3)]);
        table.fence(ProducerId(7), ProducerEpoch(4));
        assert_eq!(table.last_of(ProducerId(7)), Some((ProducerEpoch(4), Sequence(2))));
        assert_eq!(verdict(&table, &batch(1, 3, 1, 0), 0), Err(47));
        assert_eq!(verdict(&table, &batch(4, 3, 1, 0), 0), Ok(None));
        assert_eq!(verdict(&table, &batch(4, 0, 3, 0), 0), Ok(Some(0)), "it is there already");
        table.fence(ProducerId(8), ProducerEpoch(0));
        assert_eq!(table.last_of(ProducerId(8)), Some((ProducerEpoch(0), Sequence::NONE)));
    }

    #[test]
    fn task_expires_only_when_it_is_idle_and_gone() {
        let task = ProducerId::FIRST_OF_TASKS;
        for (now, exists, is_kept) in [(9, false, true), (10, true, true), (10, false, false)] {
            let mut table = ProducerTable::default();
            table
                .apply(&BatchHeader { producer_id: task, ..batch(0, 0, 1, 0) }, Some(Timestamp(0)));
            table.expire(Timestamp(now), 10);
            table.expire_tasks(Timestamp(now), 10, &|_| exists);
            assert_eq!(table.last_of(task).is_some(), is_kept, "at {now}, exists: {exists}");
        }
    }

    fn transactional(epoch: i16, sequence: i32, offset: i64) -> BatchHeader {
        let attributes = Attributes(0).with_transactional();
        BatchHeader { attributes, ..batch(epoch, sequence, 1, offset) }
    }

    fn marker(epoch: i16, offset: i64) -> BatchHeader {
        let attributes = Attributes(0).with_transactional().with_control();
        let base_sequence = Sequence::NONE;
        BatchHeader { attributes, base_sequence, ..batch(epoch, 0, 1, offset) }
    }

    #[test]
    fn a_transaction_is_open_until_its_marker() {
        const BEGINS: Result<Option<i64>, i16> = Ok(Some(i64::MIN));
        let ended = EndedTransaction { start: Timestamp(5), coordinator_epoch: 1 };
        let mut table = ProducerTable::default();
        assert_eq!(verdict(&table, &transactional(0, 0, 0), 0), BEGINS);
        table.apply(&transactional(0, 0, 10), Some(Timestamp(0)));
        assert_eq!(table.first_open(), Some(Offset(10)));
        assert_eq!(verdict(&table, &transactional(0, 1, 0), 0), Ok(None));
        assert_eq!(verdict(&table, &batch(0, 1, 1, 0), 0), Err(48), "not transactional");
        assert_eq!(verdict(&table, &transactional(1, 0, 0), 0), Err(51), "the next epoch");
        table.expire(Timestamp(i64::MAX), EXPIRATION_MS);
        assert_eq!(verdict(&table, &transactional(0, 1, 0), i64::MAX), Ok(None), "never expires");
        table.apply_marker(&marker(0, 11), ended, Some(Timestamp(0)));
        assert_eq!(table.first_open(), None);
        assert_eq!(
            table.transaction_of(ProducerId(7)),
            Some((ProducerEpoch(0), None, Some(ended)))
        );
        // The old protocol keeps the epoch and its sequence, the new one starts another epoch.
        assert_eq!(verdict(&table, &transactional(0, 1, 0), 0), BEGINS);
        assert_eq!(verdict(&table, &transactional(0, 0, 0), 0), Ok(Some(10)), "a duplicate");
        table.apply_marker(&marker(1, 12), ended, Some(Timestamp(0)));
        assert_eq!(verdict(&table, &transactional(1, 0, 0), 0), BEGINS);
        assert_eq!(verdict(&table, &transactional(0, 1, 0), 0), Err(47));
    }

    #[test]
    fn snapshots_read_back() {
        let mut table = table(&[(0, 0, 2), (0, 2, 1), (1, 0, 4)]);
        table.fence(ProducerId(9), ProducerEpoch(2));
        table.apply(&BatchHeader { producer_id: ProducerId(8), ..transactional(3, 0, 20) }, None);
        let ended = EndedTransaction { start: Timestamp(1 << 40), coordinator_epoch: 9 };
        table.apply_marker(&marker(1, 21), ended, None);
        let file = table.encode(LogIndex(40), LeaderEpoch(3));
        let (index, epoch, read) = ProducerTable::decode(&file).unwrap().unwrap();
        assert_eq!((index, epoch), (LogIndex(40), LeaderEpoch(3)));
        assert_eq!((read.encode(index, epoch), &read), (file.clone(), &table));
        for position in 0..file.len() {
            let mut bad = file.to_vec();
            bad[position] ^= 1;
            assert_eq!(ProducerTable::decode(&Bytes::from(bad)), Ok(None), "flipped {position}");
        }
    }
}
