//! Commits the records of SQL statements: all of them, or none.
//!
//! A single batch is atomic by itself. For several, this node acts as a transactional producer:
//!
//! ```text
//! begin, with all partitions ─> append the batches of each partition in order ─> end ─> await the markers
//! ```
//!
//! Records that depend on existing rows always get a transaction. It is aborted if it has [conflicts].
//!
//! **Invariant:** a transaction is open only during a commit, so no client can hold back the readers.

pub mod conflicts;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use std::vec;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use vltava_base::resources::{FixedPool, Pool, Reservation, Use};
use vltava_base::tasks::Tasks;
use vltava_coordinator::transaction::records::TransactionPartition;
use vltava_coordinator::transaction::request::{
    EndRequest, InitRequest, Producer, TransactionRequest, TransactionResponse,
};
use vltava_metadata::ClusterVersion;
use vltava_metadata::image::TRANSACTIONS_TOPIC;
use vltava_metadata::security::Operation;
use vltava_node::peers::hello::Purpose;
use vltava_node::peers::messages::PartitionId;
use vltava_node::peers::request::{PeerRequest, THIS_NODE};
use vltava_node::router::{FailedAttempt, Retry};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, ProducerId, Sequence, Timestamp, TopicId};
use vltava_protocol::record::batch::BATCH_HEADER_BYTES;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_protocol::record::{BatchBuilder, BatchFields, Codec, Header, TransactionResult};
use vltava_sql::write::Record;

use self::conflicts::{ReadKeys, Search};
use super::Access;
use super::append::{BATCH_BYTES_MAX, NotCommitted, RECORD_OVERHEAD_BYTES, check_writable};
use super::transaction::VERIFICATION_MAX;

/// How long the records may take to be appended, and then how long the end of their transaction may take.
const PHASE_MAX: Duration = Duration::from_secs(15);
/// The coordinator aborts the transaction of a failed node after this time.
const TIMEOUT_MS: i32 = 30_000;
// It does not abort a transaction that its node is still completing.
const _: () = assert!(2 * PHASE_MAX.as_millis() <= TIMEOUT_MS as u128);
/// The most partitions of a transaction. They fit in one request, even with the longest names.
const PARTITIONS_MAX: usize = 2_000;

/// The keys of a partition that get tombstones before its other records. A [`Record`] for each of them would
/// take several times the memory.
pub type DeletedKeys = Vec<Box<[u8]>>;

/// The records of a statement. For a table, the number is the partition count with which it located the keys.
pub type StatementRecords = (TopicId, Option<i32>, Vec<Record>);

/// The records for one partition, which are divided into batches as they are appended.
struct Batches {
    deleted: vec::IntoIter<Box<[u8]>>,
    records: vec::IntoIter<Record>,
    /// Only a batch with a single record can be longer.
    bytes_max: usize,
}

impl Batches {
    /// The number of records in the next batch.
    fn next_len(&self) -> usize {
        let deleted = self.deleted.as_slice().iter().map(|key| key.len());
        let sizes = deleted.chain(self.records.as_slice().iter().map(Record::bytes));
        let (mut bytes, mut count) = (BATCH_HEADER_BYTES, 0);
        for size in sizes {
            bytes += size + RECORD_OVERHEAD_BYTES;
            if count > 0 && bytes > self.bytes_max {
                break;
            }
            count += 1;
        }
        count
    }

    fn is_single(&self) -> bool {
        self.next_len() == self.deleted.len() + self.records.len()
    }

    /// The records of the next batch.
    fn take(&mut self) -> Option<Vec<Record>> {
        let count = self.next_len();
        let tombstone = |key: Box<[u8]>| Record { key: Some(key.into_vec()), ..Record::default() };
        let all = self.deleted.by_ref().map(tombstone).chain(&mut self.records);
        (count > 0).then(|| all.take(count).collect())
    }
}

/// The state that the commits of a node have in common.
#[derive(Debug)]
pub struct Commits {
    /// The topics whose values must not reach a disk unencrypted.
    sealed: BTreeSet<String>,
    permits: Pool,
    /// The numbers of the transactional ids that are not in use. Each free permit has one.
    free_ids: Mutex<VecDeque<usize>>,
}

impl Commits {
    pub fn new(sealed: BTreeSet<String>) -> Self {
        let permits = FixedPool::SqlTransactions.create();
        let free_ids = Mutex::new((0..permits.total()).collect());
        Self { sealed, permits, free_ids }
    }
}

/// Returns the number of a transactional id when it is dropped.
struct IdInUse<'a> {
    commits: &'a Commits,
    number: usize,
    /// Whether its markers are written. Otherwise it is used last, because it cannot begin before they are.
    is_complete: bool,
}

impl Drop for IdInUse<'_> {
    fn drop(&mut self) {
        let mut free_ids = self.commits.free_ids.lock();
        if self.is_complete {
            free_ids.push_front(self.number);
        } else {
            free_ids.push_back(self.number);
        }
    }
}

/// Begins or ends a transaction of another node. Sent to the coordinator, from cluster version 6 on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StepTransaction {
    id: String,
    step: TransactionStep,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum TransactionStep {
    /// Also aborts an earlier transaction that is still open.
    Begin(Vec<TransactionPartition>),
    End {
        begun: BegunTransaction,
        is_commit: bool,
    },
}

/// The response to [`StepTransaction`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct BegunTransaction {
    producer: Producer,
    started: Timestamp,
}

impl PeerRequest for StepTransaction {
    const API: u8 = 55;
    /// It waits for markers, so it must not take the connections on which those are sent.
    const PURPOSE: Purpose = Purpose::Reads;
    type Response = BegunTransaction;

    fn timeout(&self) -> Duration {
        2 * VERIFICATION_MAX
    }
}

/// Commits the records of one caller.
#[derive(Debug)]
pub struct TransactionalProducer<'a> {
    access: &'a Access,
}

impl Access {
    /// The producer of this caller's SQL statements.
    pub fn transactional_producer(&self) -> TransactionalProducer<'_> {
        TransactionalProducer { access: self }
    }
}

impl TransactionalProducer<'_> {
    /// Writes the records atomically, with the caller's current permissions. If the future is dropped, a
    /// transaction may stay open until its timeout.
    pub async fn commit(&self, records: Vec<StatementRecords>) -> Result<(), NotCommitted> {
        self.commit_unless_changed(BTreeMap::new(), records, Vec::new()).await
    }

    /// Like [`Self::commit`], but fails with [`conflicts::CONFLICT`] if another writer has been first to
    /// write one of the keys that were read. Each topic of `deleted` must also be among `records`.
    pub async fn commit_unless_changed(
        &self,
        deleted: BTreeMap<TopicId, Vec<DeletedKeys>>,
        records: Vec<StatementRecords>,
        reads: Vec<ReadKeys>,
    ) -> Result<(), NotCommitted> {
        let deadline = Instant::now() + PHASE_MAX;
        let mut copies = Vec::new();
        let mut partitions = self.divide_records(deleted, records, &mut copies)?;
        match &mut partitions[..] {
            [] => Ok(()),
            [(only, batches)] if reads.is_empty() && batches.is_single() => {
                let records = batches.take().expect("each partition has records");
                let batch = build(&records, &BatchFields::default(), self.access.clock().now());
                let topic = self.access.topic(Operation::Write, only.id)?;
                let offset = topic.append(only.partition, &batch, deadline).await?;
                let end = offset + records.len() as i64;
                self.access.note_commit(&[((only.id, only.partition), end)]);
                Ok(())
            }
            _ => self.commit_transaction(partitions, Search::all(reads), deadline).await,
        }
    }

    /// A record goes to all partitions that have its key, or else to that of Kafka's default partitioner.
    /// Records without a key stay together. `copies` gets the memory for keys with several partitions.
    fn divide_records(
        &self,
        mut deleted: BTreeMap<TopicId, Vec<DeletedKeys>>,
        records: Vec<StatementRecords>,
        copies: &mut Vec<Reservation>,
    ) -> Result<Vec<(TransactionPartition, Batches)>, NotCommitted> {
        let mut topics: BTreeMap<TopicId, (Vec<i32>, Vec<Record>)> = BTreeMap::new();
        for (id, count, records) in records {
            let (counts, all) = topics.entry(id).or_default();
            counts.extend(count);
            all.extend(records);
        }
        let mut divided = Vec::new();
        for (id, (counts, mut records)) in topics {
            let topic = self.access.topic(Operation::Write, id)?;
            let image = topic.image()?;
            let config = topic.config()?;
            if self.access.node.commits.sealed.contains(image.name.as_str()) {
                let reason = format!("{} is encrypted, so only the HTTP API writes it", image.name);
                return Err(NotCommitted { reason, ..ErrorCode::InvalidTopicException.into() });
            }
            let count = image.partitions.len() as i32;
            if counts.iter().any(|it| *it != count) {
                let reason = format!("partitions were added to {}", image.name);
                return Err(NotCommitted { reason, ..ErrorCode::InvalidPartitions.into() });
            }
            let without_key =
                PartitionIndex(self.access.clock().now().0.rem_euclid(count.into()) as i32);
            let mut partitions: BTreeMap<PartitionIndex, Vec<Record>> = BTreeMap::new();
            let located = take_partitions(&mut records);
            for record in records {
                let key = record.key.as_deref();
                let mut known = key.and_then(|key| located.get(key)).into_iter().flatten().copied();
                let default = key.map_or(without_key, |key| partition_of_key(key, count));
                let index = known.next().unwrap_or(default);
                for other in known {
                    let memory = self.access.memory(Use::Queries).try_reserve(record.memory());
                    copies.push(memory.map_err(|_| ErrorCode::RecordListTooLarge)?);
                    partitions.entry(other).or_default().push(record.clone());
                }
                partitions.entry(index).or_default().push(record);
            }
            let bytes_max = BATCH_BYTES_MAX.min(config.max_message_bytes as usize);
            let deleted = (0..).map(PartitionIndex).zip(deleted.remove(&id).unwrap_or_default());
            let mut deleted: BTreeMap<_, _> =
                deleted.filter(|(_, keys)| !keys.is_empty()).collect();
            for partition in deleted.keys() {
                partitions.entry(*partition).or_default();
            }
            divided.extend(partitions.into_iter().map(|(partition, records)| {
                let topic = image.name.clone();
                let deleted = deleted.remove(&partition).unwrap_or_default().into_iter();
                let batches = Batches { deleted, records: records.into_iter(), bytes_max };
                (TransactionPartition { topic, id, partition }, batches)
            }));
        }
        Ok(divided)
    }

    async fn commit_transaction(
        &self,
        partitions: Vec<(TransactionPartition, Batches)>,
        mut searches: Vec<Search>,
        deadline: Instant,
    ) -> Result<(), NotCommitted> {
        check_writable(&self.access.node)?;
        if self.access.node.metadata.image().version < ClusterVersion::V6 {
            let reason = "a write of several partitions or batches needs cluster version 6".into();
            return Err(NotCommitted { reason, ..ErrorCode::UnsupportedVersion.into() });
        }
        if partitions.len() > PARTITIONS_MAX {
            let reason = format!("a transaction can write at most {PARTITIONS_MAX} partitions");
            return Err(NotCommitted { reason, ..ErrorCode::RecordListTooLarge.into() });
        }
        self.access
            .ensure_coordinators_topic(TRANSACTIONS_TOPIC)
            .await
            .map_err(|error| NotCommitted { reason: error.to_string(), ..error.code().into() })?;
        self.await_leaders_of_writes(&partitions, deadline).await?;
        // A transaction that must abort would hold back readers, and be a conflict for other writers.
        for search in &mut searches {
            search.advance(self.access, None, deadline).await?;
        }
        let commits = &self.access.node.commits;
        let permit = self.access.portion(&commits.permits).reserve(1, deadline).await;
        let _permit = permit.map_err(|_| ErrorCode::ConcurrentTransactions)?;
        let number = commits.free_ids.lock().pop_front().expect("it has a permit");
        let mut in_use = IdInUse { commits, number, is_complete: false };
        let id = format!("__sql-{}-{number}", self.access.node_id());
        let node = Access::new(self.access.node.clone(), THIS_NODE);

        let begin = TransactionStep::Begin(partitions.iter().map(|it| it.0.clone()).collect());
        let begun = begin.send(&node, &id, deadline).await.map_err(|it| it.code)?;
        let appended = async {
            let ends = self.append_in_transaction(begun, partitions, deadline).await?;
            for search in &mut searches {
                search
                    .advance(self.access, Some((begun.producer, ends.as_slice())), deadline)
                    .await?;
            }
            Ok::<_, NotCommitted>(ends)
        };
        let appended = appended.await;
        let end = TransactionStep::End { begun, is_commit: appended.is_ok() };
        let deadline = Instant::now() + PHASE_MAX;
        let ended = end.send(&node, &id, deadline).await;
        // Even if the abort has failed, this transaction can never be committed.
        let ends = appended.map_err(|failure| NotCommitted { is_unknown: false, ..failure })?;
        ended?;
        self.access.note_commit(&ends);
        // A repeated end waits for the markers, so that the caller can read its records. They are committed
        // even if this fails.
        in_use.is_complete = end.send(&node, &id, deadline).await.is_ok();
        drop(in_use);
        Ok(())
    }

    /// A transaction with an unavailable partition would hold back the readers of its other partitions, and
    /// would block its id until that partition is back.
    async fn await_leaders_of_writes(
        &self,
        partitions: &[(TransactionPartition, Batches)],
        deadline: Instant,
    ) -> Result<(), NotCommitted> {
        let mut attempts = self.access.read_attempts(deadline);
        for (TransactionPartition { topic, id, partition }, _) in partitions {
            while self.access.node.router.leader(*id, *partition).is_none() {
                if !attempts.retry_read().await {
                    let reason = format!("{topic}-{partition} has no leader");
                    return Err(NotCommitted { reason, ..ErrorCode::LeaderNotAvailable.into() });
                }
            }
        }
        Ok(())
    }

    /// Returns the offset after the records in each partition.
    async fn append_in_transaction(
        &self,
        BegunTransaction { producer, started }: BegunTransaction,
        partitions: Vec<(TransactionPartition, Batches)>,
        deadline: Instant,
    ) -> Result<Vec<(PartitionId, Offset)>, NotCommitted> {
        let first = BatchFields {
            attributes: BatchFields::default().attributes.with_transactional(),
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            base_sequence: Sequence(0),
            ..BatchFields::default()
        };
        let now = self.access.clock().now();
        let mut tasks = Tasks::default();
        let mut outcomes = Vec::new();
        for (TransactionPartition { id, partition, .. }, mut batches) in partitions {
            let access = self.access.clone();
            outcomes.push(tasks.spawn(async move {
                let topic = access.topic(Operation::Write, id)?;
                let mut fields = first;
                let mut end = Offset::ZERO;
                while let Some(records) = batches.take() {
                    let batch = build(&records, &fields, now);
                    let count = records.len() as i32;
                    fields.base_sequence.0 += count;
                    drop(records);
                    let offset =
                        topic.append_in(Some(started), partition, &batch, deadline).await?;
                    end = offset + i64::from(count);
                }
                Ok::<_, NotCommitted>(((id, partition), end))
            }));
        }
        let mut ends = Vec::new();
        for outcome in outcomes {
            ends.push(outcome.await.map_err(|_| ErrorCode::UnknownServerError)??);
        }
        Ok(ends)
    }
}

impl StepTransaction {
    /// Handles the request on the coordinator.
    pub async fn respond(self, access: &Access) -> Result<BegunTransaction, ErrorCode> {
        let Self { id, step } = self;
        let transaction = access.transaction(Operation::Write, &id)?;
        // An id lasts for thousands of transactions, so the rest of the block is not kept.
        let allocate = async { transaction.allocate_producer_ids().await.map(|block| block.start) };
        let response = transaction.request(|fresh| step.request(fresh), allocate).await?;
        let TransactionResponse::Producer(producer) = response else {
            return Err(ErrorCode::UnknownServerError);
        };
        match step {
            TransactionStep::Begin(partitions) => {
                let started = transaction.verify(producer, partitions, true).await?.started;
                Ok(BegunTransaction { producer, started })
            }
            TransactionStep::End { begun, .. } => Ok(begun),
        }
    }
}

impl TransactionStep {
    /// Sends the step to the coordinator, on any node, and repeats it while that is unavailable.
    async fn send(
        &self,
        access: &Access,
        id: &str,
        deadline: Instant,
    ) -> Result<BegunTransaction, NotCommitted> {
        let mut attempts = access.write_attempts(Retry::Idempotent, deadline);
        loop {
            let attempt = async {
                let leader = access.transaction(Operation::Write, id)?.coordinator()?.0;
                let request = StepTransaction { id: id.to_owned(), step: self.clone() };
                let handle = |request: StepTransaction| request.respond(access);
                access.node.peers.handle_or_forward(&access.caller, leader, request, handle).await
            };
            let code = match attempt.await {
                Ok(begun) => return Ok(begun),
                Err(code) => code,
            };
            // The other errors do not show whether the coordinator has stored the step.
            let is_unknown = code != ErrorCode::ProducerFenced;
            let error = NotCommitted { is_unknown, ..code.into() };
            let failed = FailedAttempt { error, is_unknown, is_temporary: code.is_retriable() };
            attempts.retry_write(failed).await?;
        }
    }

    fn request(&self, fresh: Option<ProducerId>) -> TransactionRequest {
        let Self::End { begun, is_commit } = self else {
            let init = InitRequest { timeout_ms: TIMEOUT_MS, expected: None, fresh };
            return TransactionRequest::Init(init);
        };
        TransactionRequest::End(EndRequest {
            producer: begun.producer,
            result: if *is_commit { TransactionResult::Commit } else { TransactionResult::Abort },
            starts_epoch: true,
            fresh,
            connection: 0,
        })
    }
}

/// Unites what the statements have found, so that the last record of a key is the last in each partition.
fn take_partitions(records: &mut [Record]) -> BTreeMap<Vec<u8>, BTreeSet<PartitionIndex>> {
    let mut located: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for Record { key, partitions, .. } in records {
        if let Some(key) = key
            && !partitions.is_empty()
        {
            located.entry(key.clone()).or_default().extend(std::mem::take(partitions));
        }
    }
    located
}

fn build(records: &[Record], fields: &BatchFields, now: Timestamp) -> Bytes {
    let mut builder = BatchBuilder::new(Codec::None, None);
    for Record { key, value, time, headers, .. } in records {
        let headers = headers.iter().map(|(key, value)| Header { key, value: value.as_deref() });
        let headers: Vec<_> = headers.collect();
        builder.append(time.unwrap_or(now), key.as_deref(), value.as_deref(), &headers);
    }
    builder.build(fields).expect("nothing is compressed")
}
