//! The topic that the share group reads, and the checks of what happens to its records.
//!
//! Records are written, some of them with a delivery time. Compaction removes records, and partitions are
//! added.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use vltava_coordinator::group::GroupShard;
use vltava_coordinator::group::share::partition::SharePartition;
use vltava_coordinator::group::share::request::{
    AcknowledgeType, Candidates, DeliveryTime, NewRecords,
};
use vltava_coordinator::group::share::run::Reason;
use vltava_metadata::MetadataImage;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId};

use crate::checker::{Violation, violated};
use crate::coverage::Coverage;

pub(super) const GROUP: &str = "queue";
/// It has one partition at first.
pub(super) const TOPIC: (&str, TopicId) = ("jobs", TopicId(uuid::Uuid::from_u128(2)));
const PARTITIONS_MAX: usize = 3;

/// A partition, and an offset in it.
pub(super) type Position = (i32, i64);

/// The records of the topic, and what the workers know about them.
#[derive(Clone, Debug)]
pub(super) struct Queue {
    pub(super) metadata: Arc<MetadataImage>,
    /// Whether a worker has joined. Partitions are added only then, so the group must read all of them.
    pub(super) has_subscriber: bool,
    partitions: Vec<Vec<Job>>,
    /// Who works on what, and how long it may.
    at_work: BTreeMap<Position, (usize, Timestamp)>,
}

#[derive(Clone, Debug, Default)]
struct Job {
    key: u64,
    not_before: Timestamp,
    always_fails: bool,
    /// Whether the offset has no record, or no longer has one.
    is_gap: bool,
    acceptance: Option<Acceptance>,
    /// The number of its last delivery that arrived with other records.
    last_in_batch: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Acceptance {
    Sent,
    Confirmed,
}

impl Queue {
    pub(super) fn new(metadata: Arc<MetadataImage>) -> Self {
        Self {
            metadata,
            has_subscriber: false,
            partitions: vec![Vec::new()],
            at_work: BTreeMap::new(),
        }
    }

    /// Lets producers, compaction and an operator act.
    pub(super) fn change(&mut self, now: Timestamp, rng: &mut ChaCha8Rng, coverage: &mut Coverage) {
        if self.has_subscriber && self.partitions.len() < PARTITIONS_MAX && rng.random_ratio(1, 500)
        {
            let mut image = (*self.metadata).clone();
            let added = MetadataRecord::Partitions { id: TOPIC.1, added: vec![vec![(1, 1)]] };
            image.apply(image.applied.next(), added).expect("the topic exists");
            self.metadata = Arc::new(image);
            self.partitions.push(Vec::new());
            coverage.hit("partition added to the queue");
        }
        let index = rng.random_range(0..self.partitions.len());
        let jobs = &mut self.partitions[index];
        if rng.random_ratio(1, 3) {
            let delay_ms = if rng.random_ratio(1, 30) { rng.random_range(0..500) } else { -now.0 };
            jobs.push(Job {
                key: rng.random_range(0..5),
                not_before: Timestamp(now.0 + delay_ms),
                always_fails: rng.random_ratio(1, 30),
                is_gap: rng.random_ratio(1, 7),
                ..Job::default()
            });
        }
        if rng.random_ratio(1, 300) {
            let mut keys = Vec::new();
            for job in jobs.iter_mut().rev().filter(|job| !job.is_gap) {
                job.is_gap = keys.contains(&job.key);
                keys.extend((!job.is_gap).then_some(job.key));
            }
        }
    }

    /// What `share.auto.offset.reset=latest` means. The first partition was empty at the subscription.
    pub(super) fn latest(&self, index: i32) -> Offset {
        if index == 0 { Offset::ZERO } else { Offset(self.partitions[index as usize].len() as i64) }
    }

    pub(super) fn candidates(&self, index: i32, from: i64) -> Candidates {
        let until = (self.partitions[index as usize].len() as i64).min(from + 30);
        let records = (from..until).filter(|offset| self.exists((index, *offset))).map(|offset| {
            let job = self.job((index, offset));
            let key = Some(job.key);
            let delivery_time = DeliveryTime::At(job.not_before);
            NewRecords { first: Offset(offset), last: Offset(offset), key, delivery_time }
        });
        Candidates { from: Offset(from), until: Offset(until), records: records.collect() }
    }

    /// The first and last offset of the gap that begins at a position.
    pub(super) fn gap_from(&self, (index, first): Position) -> (Offset, Offset) {
        let later = self.partitions[index as usize][first as usize + 1..].iter();
        (Offset(first), Offset(first + later.take_while(|job| job.is_gap).count() as i64))
    }

    pub(super) fn exists(&self, record: Position) -> bool {
        !self.job(record).is_gap
    }

    pub(super) fn always_fails(&self, record: Position) -> bool {
        self.job(record).always_fails
    }

    pub(super) fn work_of(&self, worker: usize) -> Vec<Position> {
        self.at_work.iter().filter(|(_, it)| it.0 == worker).map(|(record, _)| *record).collect()
    }

    /// A record arrives for the `count`th time, in a response with `batch_size` records.
    pub(super) fn check_delivery(
        &mut self,
        record: Position,
        count: u16,
        batch_size: usize,
        now: Timestamp,
    ) -> Result<(), Violation> {
        let job = self.job_mut(record);
        if job.acceptance == Some(Acceptance::Confirmed) {
            violated!("record {record:?} was accepted, and is delivered again");
        }
        if job.not_before > now {
            violated!("record {record:?} is delivered before its time");
        }
        if batch_size > 1 {
            job.last_in_batch = count;
        }
        Ok(())
    }

    pub(super) fn start_work(
        &mut self,
        record: Position,
        worker: usize,
        until: Timestamp,
    ) -> Result<(), Violation> {
        for (held, (other, _)) in &self.at_work {
            if held.0 == record.0 && self.job(*held).key == self.job(record).key {
                violated!("worker {worker} gets {record:?} while worker {other} has {held:?}");
            }
        }
        self.at_work.insert(record, (worker, until));
        Ok(())
    }

    /// From now on, the worker does not work on the record, whether its acknowledgement arrives or not.
    pub(super) fn finish_work(&mut self, record: Position, worker: usize, kind: AcknowledgeType) {
        self.at_work.retain(|held, it| (*held, it.0) != (record, worker));
        if kind == AcknowledgeType::Accept {
            self.job_mut(record).acceptance.get_or_insert(Acceptance::Sent);
        }
    }

    /// Ends work, by its worker and its deadline.
    pub(super) fn stop_work(&mut self, is_stopped: impl Fn(usize, Timestamp) -> bool) {
        self.at_work.retain(|_, (worker, until)| !is_stopped(*worker, *until));
    }

    /// The coordinator has applied the acceptance of a record.
    pub(super) fn confirm(&mut self, record: Position) {
        self.job_mut(record).acceptance = Some(Acceptance::Confirmed);
    }

    /// Whether no record of any partition is new, or open without being set aside.
    pub(super) fn is_done(&self, shard: &GroupShard) -> bool {
        self.partitions.iter().zip(0..).all(|(jobs, index)| {
            partition(shard, index).is_some_and(|it| it.start().0 == jobs.len() as i64)
        })
    }

    /// Checks that every record was processed, compacted, or set aside for a failure of its own.
    pub(super) fn check(&self, shard: &GroupShard) -> Result<(), Violation> {
        for (jobs, index) in self.partitions.iter().zip(0..) {
            let Some(partition) = partition(shard, index) else { violated!("the queue is gone") };
            let set_aside: BTreeMap<_, _> =
                partition.set_aside().map(|it| (it.offset.0, it)).collect();
            for (job, offset) in jobs.iter().zip(0..) {
                let is_open =
                    partition.open().overlapping(Offset(offset)..=Offset(offset)).count() > 0;
                if job.acceptance == Some(Acceptance::Confirmed) && is_open {
                    violated!("record {offset} of {index} was accepted, and is open at the end");
                }
                if !is_open && job.acceptance.is_none() && !job.is_gap {
                    violated!("record {offset} of {index} is lost");
                }
                let failed = set_aside.get(&offset).filter(|it| it.reason == Reason::Undeliverable);
                if failed.is_some_and(|it| it.deliveries == job.last_in_batch) {
                    violated!("record {offset} of {index} was set aside because its batch failed");
                }
            }
        }
        Ok(())
    }

    fn job(&self, (index, offset): Position) -> &Job {
        &self.partitions[index as usize][offset as usize]
    }

    fn job_mut(&mut self, (index, offset): Position) -> &mut Job {
        &mut self.partitions[index as usize][offset as usize]
    }
}

fn partition(shard: &GroupShard, index: i32) -> Option<&SharePartition> {
    shard.group(GROUP)?.share()?.partitions().get(&(TOPIC.1, PartitionIndex(index)))
}
