//! The model of a partition: Kafka's rules for transactions, compaction, retention and leader epochs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use vltava_client::FetchedBatches;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, ProducerId, Sequence, Timestamp};
use vltava_protocol::record::batch::Attributes;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::record;

#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub offset: i64,
    /// Unique in both clusters, and ascending. It is the timestamp, so a copy has it, too.
    pub id: i64,
    pub key: u8,
    pub is_tombstone: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Plain,
    Open,
    Committed,
    Aborted,
    Marker,
}

#[derive(Clone, Debug)]
pub(super) struct Batch {
    pub base: i64,
    pub end: i64,
    pub kind: Kind,
    pub producer: ProducerId,
    pub records: Vec<Record>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    pub start: i64,
    pub end: i64,
    pub batches: Vec<Batch>,
    /// The first offset of each leader epoch after epoch 0.
    epochs: Vec<i64>,
    compacted_until: i64,
    pub was_truncated: bool,
    /// When each tombstone that was compacted once may be removed.
    horizons: BTreeMap<i64, i64>,
    /// The last batch of each idempotent producer: its first sequence, its first offset and its records.
    pub producers: BTreeMap<ProducerId, (Sequence, i64, i32)>,
    /// The tombstones that were removed while the topic was compacted.
    pub removed_tombstones: Vec<Record>,
    /// The ids that the mirror has appended, even if retention or compaction has removed them since.
    pub received: BTreeSet<i64>,
    /// Up to where the mirror's checkpoint announces appends, and the most that it did at an interruption.
    pub announced: i64,
    pub doubtful_until: i64,
    pub has_lost_checkpoint: bool,
    /// Whether the mirror has reported that the original has lost records of this copy.
    pub is_reported: bool,
    /// The first offset that another client than the mirror has written, and when.
    pub foreign: Option<(i64, i64)>,
}

impl Log {
    pub(super) fn epoch(&self) -> i32 {
        self.epochs.len() as i32
    }

    pub(super) fn epoch_end(&self, epoch: LeaderEpoch) -> i64 {
        self.epochs.get(epoch.0 as usize).map_or(self.end, |end| self.start.max(*end))
    }

    pub(super) fn elect(&mut self) {
        self.epochs.push(self.end);
    }

    pub(super) fn stable(&self) -> i64 {
        self.batches.iter().find(|batch| batch.kind == Kind::Open).map_or(self.end, |it| it.base)
    }

    /// What a consumer reads.
    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        let stable = self.batches.iter().take_while(|batch| batch.kind != Kind::Open);
        stable.filter(|batch| batch.kind != Kind::Aborted).flat_map(|batch| &batch.records)
    }

    /// Appends records at the next offsets. A marker has none.
    pub(super) fn append(&mut self, kind: Kind, producer: ProducerId, mut records: Vec<Record>) {
        let base = self.end;
        records.iter_mut().zip(base..).for_each(|(record, offset)| record.offset = offset);
        self.end += records.len().max(1) as i64;
        self.batches.push(Batch { base, end: self.end, kind, producer, records });
    }

    pub(super) fn end_transactions(&mut self, outcome: Kind) {
        while let Some(open) = self.batches.iter_mut().find(|batch| batch.kind == Kind::Open) {
            open.kind = outcome;
            let producer = open.producer;
            self.append(Kind::Marker, producer, Vec::new());
        }
    }

    /// Compacts all stable batches except the last one.
    pub(super) fn compact(&mut self, now_ms: i64, kept_ms: i64) {
        let until = self.stable().min(self.batches.last().map_or(0, |batch| batch.base));
        let records = self.records().filter(|record| record.offset < until);
        let latest: BTreeMap<u8, i64> = records.map(|record| (record.key, record.id)).collect();
        for batch in self.batches.iter_mut().filter(|batch| batch.base < until) {
            batch.records.retain(|record| {
                let is_latest = latest.get(&record.key) == Some(&record.id);
                if !is_latest || !record.is_tombstone {
                    return is_latest;
                }
                let is_expired = self.horizons.get(&record.id).is_some_and(|at| *at <= now_ms);
                self.horizons.entry(record.id).or_insert(now_ms + kept_ms);
                self.removed_tombstones.extend(is_expired.then_some(*record));
                !is_expired
            });
        }
        self.batches.retain(|batch| batch.base >= until || !batch.records.is_empty());
        self.compacted_until = self.compacted_until.max(until);
    }

    /// Moves the start to the beginning of a batch, or to the end.
    pub(super) fn delete_before(&mut self, offset: i64, is_compacted: bool) {
        let offset = offset.min(self.stable());
        let deleted =
            self.records().filter(|it| is_compacted && it.is_tombstone && it.offset < offset);
        self.removed_tombstones.extend(deleted.copied().collect::<Vec<_>>());
        self.batches.retain(|batch| batch.end > offset);
        self.start = self.start.max(offset);
    }

    /// Elects a leader that lacks the last batches. Returns the ids of their records.
    pub(super) fn truncate(&mut self, batches: usize) -> Vec<i64> {
        let mut lost = Vec::new();
        for _ in 0..batches {
            let is_recent = |batch: &mut Batch| {
                batch.kind != Kind::Marker
                    && (self.compacted_until == 0 || batch.base > self.compacted_until)
            };
            let Some(batch) = self.batches.pop_if(is_recent) else { break };
            self.end = batch.base;
            self.producers.remove(&batch.producer);
            lost.extend(batch.records.iter().map(|record| record.id));
        }
        self.epochs.iter_mut().for_each(|start| *start = self.end.min(*start));
        self.received.retain(|id| !lost.contains(id));
        self.foreign = self.foreign.filter(|(offset, _)| *offset < self.end);
        self.was_truncated = true;
        self.elect();
        lost
    }

    /// Reads some committed batches.
    pub(super) fn fetch(&self, partition: PartitionIndex, at: i64, count: usize) -> FetchedBatches {
        let (end, stable) = (Offset(self.end), Offset(self.stable()));
        let batches = Bytes::new();
        let aborted = Vec::new();
        let mut fetched = FetchedBatches { partition, error: 0, batches, aborted, end, stable };
        if !(self.start..=self.end).contains(&at) {
            let error = ErrorCode::OffsetOutOfRange.code();
            let none = Offset::NONE;
            return FetchedBatches { error, end: none, stable: none, ..fetched };
        }
        let mut bytes = Vec::new();
        for batch in self.batches.iter().filter(|it| it.end > at && it.base < stable.0).take(count)
        {
            if batch.kind == Kind::Aborted {
                fetched.aborted.push((batch.producer, Offset(batch.base)));
            }
            let epoch = self.epochs.iter().filter(|start| **start <= batch.base).count();
            bytes.extend_from_slice(&batch.encode(LeaderEpoch(epoch as i32)));
        }
        FetchedBatches { batches: bytes.into(), ..fetched }
    }
}

impl Batch {
    fn encode(&self, leader_epoch: LeaderEpoch) -> Bytes {
        let mut builder = BatchBuilder::new(Codec::None, None);
        for record in &self.records {
            let encoded = record::Record {
                attributes: 0,
                timestamp_delta: 0,
                offset_delta: 0,
                key: Some(&[record.key]),
                value: (!record.is_tombstone).then_some(b"v"),
                headers: record::Headers::default(),
            };
            builder.append_record(
                (record.offset - self.base) as i32,
                Timestamp(record.id),
                &encoded,
            );
        }
        let attributes = match self.kind {
            Kind::Plain => Attributes::default(),
            Kind::Marker => {
                builder.append(Timestamp(0), Some(&[0; 4]), Some(&[0; 6]), &[]);
                Attributes::default().with_transactional().with_control()
            }
            _ => Attributes::default().with_transactional(),
        };
        let fields = BatchFields {
            base_offset: Offset(self.base),
            leader_epoch,
            attributes,
            producer_id: self.producer,
            ..BatchFields::default()
        };
        builder.build_spanning(&fields, (self.end - self.base - 1) as i32).unwrap()
    }
}
