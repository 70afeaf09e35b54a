//! Transactions through `Access`, as SQL writes them. A consumer with `read_committed` must get all records
//! of a transaction or none, each once, and none of a rejected one.

use std::collections::BTreeSet;

use tokio::time::sleep;
use vltava_access::Access;
use vltava_client::ConsumedRecord;
use vltava_metadata::security::Operation;
use vltava_protocol::ids::PartitionIndex;
use vltava_sql::write::Record;

use crate::checks::{FAILOVER_MAX, RECOVERY_MAX};
use crate::honesty::Activity;
use crate::workload::{PARTITIONS, Workload};
use crate::world::World;
use crate::{groups, ledger, system};

/// An open transaction holds back the consumers, so the other workloads do not use this topic.
const TOPIC: &str = "transfers";
const MESSAGE_BYTES_MAX: usize = 1_000;
/// One of this many transactions has a record that is too large. It is aborted after its other records.
const ABORT_ONE_IN: usize = 4;
const PAUSE_MS: std::ops::Range<u64> = 0..4_000;

/// What the writer of a transaction was told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    Unknown,
    Committed,
    Rejected,
}

/// All transactions, by their numbers. Each has one record for each partition, with its number as the value.
#[derive(Debug, Default)]
pub(crate) struct Transactions(Vec<Transaction>);

#[derive(Debug)]
struct Transaction {
    outcome: Outcome,
    read: BTreeSet<PartitionIndex>,
}

impl Transactions {
    fn begin(&mut self) -> usize {
        self.0.push(Transaction { outcome: Outcome::Unknown, read: BTreeSet::new() });
        self.0.len() - 1
    }

    fn end(&mut self, number: usize, outcome: Outcome) {
        self.0[number].outcome = outcome;
        self.check(number);
    }

    fn consume(&mut self, record: &ConsumedRecord) {
        let (partition, offset) = (record.partition, record.offset);
        let number = record.value.as_deref().and_then(|value| value.try_into().ok());
        let Some(number) = number.map(usize::from_be_bytes).filter(|it| *it < self.0.len()) else {
            return ledger::violate(format!("nobody has written {TOPIC}-{partition} at {offset}"));
        };
        if !self.0[number].read.insert(partition) {
            ledger::violate(format!("transaction {number} is twice in partition {partition}"));
        }
        self.check(number);
    }

    fn check(&self, number: usize) {
        let Transaction { outcome, read } = &self.0[number];
        if *outcome == Outcome::Rejected && !read.is_empty() {
            ledger::violate(format!("transaction {number} was rejected, but is in {read:?}"));
        }
    }

    /// Errors: a transaction that was committed or was read in part, and is not read completely.
    fn are_complete(&self) -> Result<(), String> {
        for (number, Transaction { outcome, read }) in self.0.iter().enumerate() {
            if (*outcome == Outcome::Committed || !read.is_empty()) && read.len() < PARTITIONS.len()
            {
                return Err(format!("transaction {number} ({outcome:?}) is only in {read:?}"));
            }
        }
        Ok(())
    }
}

/// Starts the workloads of the coordinators: the transactions, and a [group](groups).
pub(crate) fn start(world: &mut World) -> Result<(), String> {
    let config = ("max.message.bytes", MESSAGE_BYTES_MAX);
    let creating = world.workload().create(TOPIC, PARTITIONS.len(), config);
    world.complete("create the topic of the transactions", RECOVERY_MAX, creating)?;
    for partition in PARTITIONS {
        let reading = world.workload().read(TOPIC, partition, |ledger, record| {
            ledger.transactions.consume(record);
        });
        world.clients.spawn(reading);
    }
    let committing = groups::commit_offsets(world.workload());
    world.clients.spawn(committing);
    coordinators_work(world)
}

/// A transaction and an offset must be committed.
pub(crate) fn coordinators_work(world: &mut World) -> Result<(), String> {
    let since = system::now();
    world.run_until(FAILOVER_MAX, |world| {
        let progress = &world.ledger.borrow().progress;
        let mut activities = [Activity::Transactions, Activity::OffsetCommits].into_iter();
        match activities.find(|activity| !progress.has_advanced_since(*activity, since)) {
            Some(activity) => Err(format!("{activity:?} have made no progress")),
            None => Ok(()),
        }
    })
}

/// After the writers have ended, the consumers must get each transaction completely or not at all. They may
/// have to wait for the timeout of a transaction whose node has crashed.
pub(crate) fn all_are_atomic(world: &mut World) -> Result<(), String> {
    world.run_until(RECOVERY_MAX, |world| world.ledger.borrow().transactions.are_complete())
}

/// Writes transactions through a node, from the creation of their topic until the ledger is closed.
pub(crate) async fn write(mut workload: Workload, access: Access) {
    while !workload.ledger.borrow().is_closed {
        sleep(workload.random.millis(PAUSE_MS)).await;
        let Ok(topic) = access.topic(Operation::Write, TOPIC).and_then(|it| it.image()) else {
            continue;
        };
        let number = workload.ledger.borrow_mut().transactions.begin();
        let mut records = PARTITIONS.map(|partition| Record {
            key: Some(partition.0.to_be_bytes().into()),
            value: Some(number.to_be_bytes().into()),
            partitions: vec![partition],
            ..Record::default()
        });
        if workload.random.index(ABORT_ONE_IN) == 0 {
            records[PARTITIONS.len() - 1].value = Some(vec![0; 2 * MESSAGE_BYTES_MAX]);
        }
        let records = vec![(topic.id, None, records.into())];
        let outcome = match access.transactional_producer().commit(records).await {
            Ok(()) => Outcome::Committed,
            Err(failure) if failure.is_unknown => Outcome::Unknown,
            Err(_) => Outcome::Rejected,
        };
        let mut ledger = workload.ledger.borrow_mut();
        ledger.transactions.end(number, outcome);
        if outcome == Outcome::Committed {
            ledger.progress.note(Activity::Transactions);
        }
    }
}
