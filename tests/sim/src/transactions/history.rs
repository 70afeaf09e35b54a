//! What was written and decided, and what readers of committed records may therefore see.

use std::collections::{BTreeMap, BTreeSet};

use vltava_coordinator::transaction::request::{MarkersToWrite, Producer};
use vltava_protocol::ids::{ProducerId, Timestamp};
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader, split_batches};
use vltava_protocol::record::record::Records;
use vltava_protocol::record::{EndTxnMarker, TransactionResult};
use vltava_replication::replica::AppendInfo;
use vltava_storage::ids::ReplicaId;
use vltava_storage::read_view::ReadView;

use super::is_committed;
use crate::checker::{Violation, violated};
use crate::cluster::GroupId;
use crate::coverage::Coverage;
use crate::world::World;

/// A transaction: the producer and its own number for it.
pub(super) type TransactionKey = (usize, u64);

/// A transaction as its coordinator knows it: the transactional id, and its start.
pub(super) type TransactionName = (String, Timestamp);

/// The records and the outcome of each transaction, against which reads are checked.
#[derive(Clone, Default)]
pub(super) struct History {
    names: BTreeMap<TransactionKey, TransactionName>,
    /// The transactions whose producer has asked for a commit.
    complete: BTreeSet<TransactionKey>,
    decided: BTreeMap<TransactionName, TransactionResult>,
    /// The producer id and the epoch in the markers of each abort.
    aborts: BTreeSet<(ProducerId, i16)>,
    /// The transactional ids for which an old InitProducerId has arrived after the current one. That acts
    /// like another producer.
    pub(super) replaced: BTreeSet<String>,
    /// The partitions in which a transaction's marker is committed.
    marked: BTreeSet<(GroupId, TransactionName)>,
    /// The results that producers received.
    reported: BTreeMap<TransactionKey, TransactionResult>,
    /// The acknowledged records of each transaction, by partition.
    written: BTreeMap<(GroupId, TransactionKey), BTreeMap<u64, AppendInfo>>,
}

impl History {
    /// The coordinator has verified a record. All records of a transaction must get the same name.
    pub(super) fn verified(
        &mut self,
        key: TransactionKey,
        name: &TransactionName,
    ) -> Result<(), Violation> {
        let first = self.names.entry(key).or_insert_with(|| name.clone());
        if first != name {
            violated!("{key:?} is torn: it started as {first:?}, and continues as {name:?}");
        }
        Ok(())
    }

    pub(super) fn written(
        &mut self,
        (group, key): (GroupId, TransactionKey),
        record: u64,
        info: AppendInfo,
    ) {
        self.written.entry((group, key)).or_default().insert(record, info);
    }

    /// A producer has written all its records, and asks for a commit.
    pub(super) fn complete(&mut self, key: TransactionKey) {
        self.complete.insert(key);
    }

    /// The marker of a transaction is committed in a partition. Until now, a page-cache log could lose the
    /// transaction's records; from now on it cannot.
    pub(super) fn marked(
        &mut self,
        world: &World,
        group: GroupId,
        name: TransactionName,
        coverage: &mut Coverage,
    ) {
        let key = self.names.iter().find(|(_, known)| **known == name).map(|(key, _)| *key);
        if self.marked.insert((group, name))
            && world.models[group].may_have_lost()
            && let Some(records) = key.and_then(|key| self.written.get_mut(&(group, key)))
        {
            let is_lost = |_: &u64, info: &mut _| is_committed(world, group, info) == Some(false);
            records.extract_if(.., is_lost).for_each(|_| coverage.hit("open transaction lost"));
        }
    }

    pub(super) fn reported(&mut self, key: TransactionKey, result: TransactionResult) {
        self.reported.insert(key, result);
    }

    /// The coordinator has markers written. That may happen again after a failover, but never with another
    /// result.
    pub(super) fn decided(&mut self, work: &MarkersToWrite) -> Result<(), Violation> {
        let key = (work.id.to_string(), work.started);
        let first = *self.decided.entry(key).or_insert(work.result);
        if first != work.result {
            violated!("a transaction is decided twice: {first:?}, then {work:?}");
        }
        if work.result == TransactionResult::Abort {
            self.aborts.insert((work.producer.id, work.producer.epoch.0));
        }
        Ok(())
    }

    pub(super) fn decided_count(&self) -> usize {
        self.decided.len()
    }

    /// Whether an abort has ended the epoch of this producer.
    pub(super) fn is_epoch_aborted(&self, producer: Producer) -> bool {
        self.aborts.contains(&(producer.id, producer.epoch.0 + 1))
    }

    fn result(&self, key: TransactionKey) -> Option<TransactionResult> {
        self.decided.get(self.names.get(&key)?).copied()
    }

    /// Checks that a reader sees committed transactions only.
    pub(super) fn check_read(
        &self,
        id: ReplicaId,
        view: &ReadView,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        self.check_markers(id, view)?;
        for (key, record) in read_committed(id, view)? {
            coverage.hit("committed record read");
            if self.result(key) != Some(TransactionResult::Commit) {
                let result = self.result(key);
                violated!("replica {id} shows record {record} of {key:?}, which is {result:?}");
            }
            if !self.complete.contains(&key) {
                violated!("replica {id} shows record {record} of {key:?}, which nobody committed");
            }
        }
        Ok(())
    }

    /// Checks that a replica shows each record of each committed transaction once, and nothing else.
    pub(super) fn check_end(
        &self,
        id: ReplicaId,
        group: GroupId,
        view: &ReadView,
    ) -> Result<(), Violation> {
        for (key, reported) in &self.reported {
            if self.result(*key) != Some(*reported) {
                violated!("{key:?} was said to be {reported:?}, and is {:?}", self.result(*key));
            }
        }
        let mut seen = BTreeMap::<_, BTreeSet<u64>>::new();
        for (key, record) in read_committed(id, view)? {
            if !seen.entry(key).or_default().insert(record) {
                violated!("replica {id} shows record {record} of {key:?} twice");
            }
        }
        let of_group = self.written.iter().filter(|((written_to, _), _)| *written_to == group);
        let committed =
            of_group.filter(|((_, key), _)| self.result(*key) == Some(TransactionResult::Commit));
        let expected: BTreeMap<_, BTreeSet<u64>> = committed
            .filter(|(_, records)| !records.is_empty())
            .map(|((_, key), records)| (*key, records.keys().copied().collect()))
            .collect();
        if seen != expected {
            let wrong = expected.iter().find(|(key, records)| seen.get(key) != Some(records));
            let more = seen.keys().find(|key| !expected.contains_key(key));
            violated!("replica {id} of {group} lacks some of {wrong:?}, or has more: {more:?}");
        }
        Ok(())
    }

    /// Checks that no record follows the marker of its transaction, and that readers wait for exactly those
    /// transactions that have no committed marker.
    fn check_markers(&self, id: ReplicaId, view: &ReadView) -> Result<(), Violation> {
        let (from, until) = (view.log_start_offset, view.high_watermark);
        let Ok(slices) = view.read(from, until, usize::MAX, true) else { return Ok(()) };
        let mut open = BTreeMap::new();
        let mut ended = BTreeSet::<(ProducerId, Timestamp)>::new();
        for slice in &slices {
            // A failed disk reads nothing.
            let Ok(bytes) = slice.bytes() else { return Ok(()) };
            let batches = split_batches(&bytes).map_while(Result::ok);
            for (header, batch) in batches.take_while(|(header, _)| header.base_offset < until) {
                let producer = header.producer_id;
                if header.attributes.is_control() {
                    open.remove(&producer);
                    let marker = EndTxnMarker::parse(&batch).ok().and_then(|it| it.transaction);
                    ended.extend(marker.map(|marker| (producer, marker.start)));
                } else if header.attributes.is_transactional() && !open.contains_key(&producer) {
                    open.insert(producer, header.base_offset);
                    let records = records_of(&header, &batch);
                    let name = records.first().and_then(|(key, _)| self.names.get(key));
                    if name.is_some_and(|(_, start)| ended.contains(&(producer, *start))) {
                        violated!("replica {id} has {records:?} after their marker");
                    }
                }
            }
        }
        let expected = open.into_values().min().unwrap_or(until);
        if view.last_stable_offset != expected {
            violated!("replica {id} is stable up to {}, not {expected}", view.last_stable_offset);
        }
        Ok(())
    }
}

/// What a consumer with `isolation.level=read_committed` gets, which filters aborted records itself: see
/// Kafka's `CompletedFetch`.
fn read_committed(id: ReplicaId, view: &ReadView) -> Result<Vec<(TransactionKey, u64)>, Violation> {
    let (from, until) = (view.log_start_offset, view.last_stable_offset);
    let mut found = Vec::new();
    let slices = match view.read(from, until, usize::MAX, true) {
        Ok(slices) => slices,
        Err(error) => violated!("replica {id} cannot be read: {error}"),
    };
    let aborted = view.aborted(from, &slices);
    let mut aborted = aborted.iter().peekable();
    let mut aborting = BTreeSet::new();
    for slice in &slices {
        // A failed disk reads nothing.
        let Ok(bytes) = slice.bytes() else { return Ok(found) };
        for batch in split_batches(&bytes) {
            let Ok((header, batch)) = batch else { violated!("replica {id} has a bad batch") };
            if header.base_offset >= until {
                return Ok(found);
            }
            while let Some(first) = aborted.next_if(|it| it.first_offset < header.end_offset()) {
                aborting.insert(first.producer);
            }
            if header.attributes.is_control() {
                let marker = EndTxnMarker::parse(&batch);
                if marker.is_ok_and(|marker| marker.result == TransactionResult::Abort) {
                    aborting.remove(&header.producer_id);
                }
            } else if header.attributes.is_transactional()
                && !aborting.contains(&header.producer_id)
            {
                found.extend(records_of(&header, &batch));
            }
        }
    }
    Ok(found)
}

/// The value of a record: the producer, its transaction, and the number of the record.
pub(super) fn value((producer, transaction): TransactionKey, record: u64) -> String {
    format!("{producer} {transaction} {record}")
}

fn records_of(header: &BatchHeader, batch: &[u8]) -> Vec<(TransactionKey, u64)> {
    let records = Records::new(&batch[BATCH_HEADER_BYTES..], header.record_count);
    let parse = |value: &[u8]| {
        let text = std::str::from_utf8(value).ok()?;
        let mut numbers = text.split(' ').map(|number| number.parse::<u64>().ok());
        let mut next = || numbers.next().flatten();
        Some(((usize::try_from(next()?).ok()?, next()?), next()?))
    };
    records.filter_map(|record| parse(record.ok()?.value?)).collect()
}
