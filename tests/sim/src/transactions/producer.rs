//! A producer of transactions, with the part of the partitions' leaders that verifies its records.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use vltava_coordinator::shard::Token;
use vltava_coordinator::transaction::records::TransactionPartition;
use vltava_coordinator::transaction::request::{
    EndRequest, InitRequest, Producer as Identity, TransactionRequest, TransactionResponse,
};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, ProducerId, Sequence, Timestamp, TopicId, TopicName};
use vltava_protocol::record::TransactionResult;
use vltava_protocol::record::batch::{Attributes, BatchHeader};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_replication::replica::{AppendInfo, AppendRejection, Conditions};
use vltava_storage::ids::ReplicaId;

use super::history::{History, value};
use super::{TARGETS, is_committed};
use crate::checker::{Violation, violated};
use crate::cluster::GroupId;
use crate::coordinators::now;
use crate::coverage::Coverage;
use crate::world::World;

/// How long a producer waits for a response, in milliseconds.
const REQUEST_MS: i64 = 400;
/// One of so many producers dies in a transaction.
const DIES: u32 = 20;
/// One of so many verified batches is held up on its way into the log.
const HELD_UP: u32 = 30;

/// A simulated transactional producer.
#[derive(Debug)]
pub(super) struct Producer {
    number: usize,
    /// Whether it gets a new epoch with each transaction (KIP-890).
    has_epochs: bool,
    timeout_ms: i32,
    identity: Option<Identity>,
    /// Producer ids that it was given, to make new ones.
    ids: i64,
    /// The number of the transaction.
    transaction: u64,
    result: TransactionResult,
    /// The next sequence in each partition, of this epoch.
    sequences: BTreeMap<GroupId, i32>,
    /// The partitions that a client of the old protocol has added.
    added: Vec<GroupId>,
    step: Step,
    /// Records until the end of the transaction.
    left: u64,
    waiting: Option<(Token, Timestamp)>,
    /// The number of its connection, and the coordinator at the other end while it is open.
    connection: (u64, Option<ReplicaId>),
    /// A batch that it has abandoned. Its transaction is aborted.
    pub(super) held_up: Option<Writing>,
    /// Whether it needs a new epoch after this transaction, because the fate of a batch is unknown.
    is_in_doubt: bool,
    is_closing: bool,
}

#[derive(Debug)]
enum Step {
    /// Needs an epoch.
    Start,
    Write(Option<Writing>),
    End,
    Finished,
}

/// A batch with one record that is not acknowledged yet.
#[derive(Debug)]
pub(super) struct Writing {
    group: GroupId,
    header: BatchHeader,
    batch: Bytes,
    /// The start of the transaction, if the coordinator has confirmed it.
    verified: Option<Timestamp>,
    has_epochs: bool,
    sent: Option<AppendInfo>,
}

impl Writing {
    /// Offers the batch to the leader of its partition, if there is one. That uses up its verification.
    pub(super) fn append(
        &mut self,
        world: &mut World,
    ) -> Option<Result<AppendInfo, AppendRejection>> {
        let (node, id, _) = world.leader(self.group)?;
        let conditions = Conditions {
            transaction: self.verified.take(),
            has_epoch_per_transaction: self.has_epochs,
            ..Conditions::default()
        };
        let now = now(world);
        world.drive(node, id, |replica, output| {
            replica.append(conditions, &self.batch, &self.header, now, output)
        })
    }
}

impl Producer {
    pub(super) fn new(number: usize, rng: &mut ChaCha8Rng) -> Self {
        Self {
            number,
            has_epochs: rng.random(),
            timeout_ms: rng.random_range(200..4_000),
            identity: None,
            ids: 0,
            transaction: 0,
            result: TransactionResult::Commit,
            sequences: BTreeMap::new(),
            added: Vec::new(),
            step: Step::Start,
            left: 0,
            waiting: None,
            connection: (0, None),
            held_up: None,
            is_in_doubt: false,
            is_closing: false,
        }
    }

    pub(super) fn name(&self) -> String {
        name(self.number)
    }

    /// Skips the transactions and the producer ids that it may have had before a restore.
    pub(super) fn skip_numbers(&mut self) {
        (self.transaction, self.ids) = (500_000, 500_000);
    }

    /// From now on it starts no transaction.
    pub(super) fn finish(&mut self) {
        self.is_closing = true;
    }

    pub(super) fn is_finished(&self) -> bool {
        matches!(self.step, Step::Finished)
    }

    pub(super) fn wait(&mut self, token: Token, now: Timestamp) {
        self.waiting = Some((token, Timestamp(now.0 + REQUEST_MS)));
    }

    /// The token of a request that took too long.
    pub(super) fn give_up(&mut self, now: Timestamp) -> Option<Token> {
        let (token, _) = self.waiting.take_if(|(_, due)| *due <= now)?;
        self.connection.1 = None;
        Some(token)
    }

    /// Opens a new connection, unless it has one to this coordinator.
    pub(super) fn connect(&mut self, coordinator: Option<ReplicaId>) {
        if self.waiting.is_none() && self.connection.1 != coordinator {
            self.connection = (self.connection.0 + 1, coordinator);
        }
    }

    /// Drops the verification of its batch, which does not last for a day.
    pub(super) fn forget_verification(&mut self) {
        if let Step::Write(Some(writing)) = &mut self.step {
            writing.verified = None;
        }
    }

    /// Does the next step. Returns a request to the coordinator.
    pub(super) fn act(
        &mut self,
        world: &mut World,
        rng: &mut ChaCha8Rng,
        history: &mut History,
        coverage: &mut Coverage,
    ) -> Option<TransactionRequest> {
        if self.waiting.is_some() || !rng.random_ratio(1, 3) {
            return None;
        }
        match &mut self.step {
            Step::Finished => None,
            Step::Start => {
                history.replaced.remove(&self.name());
                Some(TransactionRequest::Init(InitRequest {
                    timeout_ms: self.timeout_ms,
                    expected: None,
                    fresh: Some(self.fresh()),
                }))
            }
            Step::End => Some(TransactionRequest::End(EndRequest {
                producer: self.identity?,
                result: self.result,
                starts_epoch: self.has_epochs,
                fresh: Some(self.fresh()),
                connection: self.connection.0,
            })),
            Step::Write(None) if self.left == 0 => {
                if self.result == TransactionResult::Commit {
                    history.complete((self.number, self.transaction));
                }
                self.step = Step::End;
                None
            }
            Step::Write(None) => {
                self.step = Step::Write(Some(self.next_batch(rng, now(world))?));
                None
            }
            Step::Write(Some(_)) => self.write(world, history, coverage),
        }
    }

    /// A producer id that nobody else has.
    fn fresh(&mut self) -> ProducerId {
        self.ids += 1;
        ProducerId(1_000_000 * (self.number as i64 + 1) + self.ids)
    }

    fn next_batch(&self, rng: &mut ChaCha8Rng, now: Timestamp) -> Option<Writing> {
        let group = rng.random_range(TARGETS);
        let identity = self.identity?;
        let mut builder = BatchBuilder::new(Codec::None, None);
        let value = value((self.number, self.transaction), self.left);
        builder.append(now, None, Some(value.as_bytes()), &[]);
        let fields = BatchFields {
            attributes: Attributes::default().with_transactional(),
            producer_id: identity.id,
            producer_epoch: identity.epoch,
            base_sequence: Sequence(self.sequences.get(&group).copied().unwrap_or(0)),
            ..BatchFields::default()
        };
        let batch = builder.build(&fields).expect("nothing is compressed");
        let header = BatchHeader::parse(&batch).expect("the builder makes whole batches");
        Some(Writing {
            group,
            header,
            batch,
            verified: None,
            has_epochs: self.has_epochs,
            sent: None,
        })
    }

    /// Continues with the current batch.
    fn write(
        &mut self,
        world: &mut World,
        history: &mut History,
        coverage: &mut Coverage,
    ) -> Option<TransactionRequest> {
        let Step::Write(Some(writing)) = &mut self.step else { return None };
        let group = writing.group;
        if let Some(sent) = &writing.sent {
            match is_committed(world, group, sent) {
                None => {}
                Some(false) => writing.sent = None,
                Some(true) => {
                    history.written((group, (self.number, self.transaction)), self.left, *sent);
                    coverage.hit("transactional record acknowledged");
                    *self.sequences.entry(group).or_default() += 1;
                    self.left -= 1;
                    self.step = Step::Write(None);
                }
            }
            return None;
        }
        let (_, id, _) = world.leader(group)?;
        let producer = self.identity?;
        let open = world.live(id)?.replica.log()?.open_transaction(producer.id);
        let is_open = open.is_some_and(|(epoch, _)| epoch == producer.epoch);
        if !self.has_epochs && !self.added.contains(&group) {
            let partitions = [partition(group)].into();
            let connection = self.connection.0;
            return Some(TransactionRequest::AddPartitions { producer, partitions, connection });
        }
        if !is_open && writing.verified.is_none() {
            let (partitions, may_add) = (vec![partition(group)], self.has_epochs);
            return Some(TransactionRequest::Verify { producer, partitions, may_add });
        }
        match writing.append(world)? {
            Ok(info) => writing.sent = Some(info),
            Err(AppendRejection::Producer(error)) if is_fatal(&error) => {
                coverage.hit("transactional producer rejected");
                self.start_again();
            }
            // It is tried again, and verified again.
            Err(_) => coverage.hit("transactional batch rejected"),
        }
        None
    }

    /// Gives the transaction up. What becomes of it is up to the coordinator.
    fn start_again(&mut self) {
        self.identity = None;
        self.is_in_doubt = false;
        self.step = Step::Start;
    }

    /// Aborts the transaction, because its batch takes too long.
    fn give_up_batch(&mut self) {
        if let Step::Write(writing) = std::mem::replace(&mut self.step, Step::End) {
            self.held_up = writing;
            self.is_in_doubt = true;
            self.result = TransactionResult::Abort;
        }
    }

    fn next_transaction(&mut self, identity: Identity, rng: &mut ChaCha8Rng) {
        if self.identity != Some(identity) {
            self.sequences.clear();
        }
        self.identity = Some(identity);
        self.transaction += 1;
        self.added.clear();
        self.left = rng.random_range(1..6);
        self.result = if rng.random_ratio(1, 3) {
            TransactionResult::Abort
        } else {
            TransactionResult::Commit
        };
        self.step = if self.is_closing { Step::Finished } else { Step::Write(None) };
    }

    /// Whether a fatal error has a cause: another producer has the transactional id, or the transaction has
    /// timed out. After a timeout, a producer of the new protocol can still abort.
    fn deserves(&self, code: ErrorCode, history: &History) -> bool {
        let Some(identity) = self.identity else { return false };
        let aborts = matches!(self.step, Step::End) && self.result == TransactionResult::Abort;
        let is_late = history.is_epoch_aborted(identity) && !(aborts && self.has_epochs);
        let is_replaced = history.replaced.contains(&self.name());
        match code {
            ErrorCode::ProducerFenced => is_replaced || is_late,
            ErrorCode::InvalidProducerIdMapping => is_replaced,
            _ => false,
        }
    }

    /// Handles the response of a coordinator.
    pub(super) fn hear(
        &mut self,
        response: TransactionResponse,
        rng: &mut ChaCha8Rng,
        history: &mut History,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        self.waiting = None;
        let key = (self.number, self.transaction);
        match (&mut self.step, response) {
            (Step::Start, TransactionResponse::Producer(identity)) => {
                coverage.hit("transactional producer initialized");
                self.next_transaction(identity, rng);
            }
            (Step::End, TransactionResponse::Producer(identity)) => {
                coverage.hit(match self.result {
                    TransactionResult::Commit => "transaction committed",
                    TransactionResult::Abort => "transaction aborted",
                });
                history.reported(key, self.result);
                if self.identity.is_some_and(|before| before.id != identity.id) {
                    coverage.hit("epochs ran out");
                }
                if self.is_in_doubt || rng.random_ratio(1, DIES) {
                    self.start_again();
                } else {
                    self.next_transaction(identity, rng);
                }
            }
            (Step::Write(Some(writing)), TransactionResponse::Done) => {
                self.added.push(writing.group);
            }
            (
                Step::Write(Some(writing)),
                TransactionResponse::Verified { started, are_members },
            ) => {
                if are_members != [true] {
                    violated!("{} writes outside of its transaction", name(self.number));
                }
                writing.verified = Some(started);
                history.verified(key, &(self.name(), started))?;
                if rng.random_ratio(1, 10 * DIES) {
                    coverage.hit("producer died in a transaction");
                    self.start_again();
                } else if rng.random_ratio(1, HELD_UP) {
                    self.give_up_batch();
                }
            }
            (_, TransactionResponse::Failed(code)) if is_transient(code) => {}
            (_, TransactionResponse::Failed(code)) => {
                if !self.deserves(code, history) {
                    violated!("a producer gets {code:?} without a cause: {self:?}");
                }
                coverage.hit("transactional producer fenced");
                self.start_again();
            }
            (step, response) => violated!("{response:?} at {step:?}"),
        }
        Ok(())
    }
}

/// The transactional id of a producer.
pub(super) fn name(number: usize) -> String {
    format!("producer {number}")
}

fn partition(group: GroupId) -> TransactionPartition {
    TransactionPartition {
        topic: TopicName::new("t"),
        id: TopicId::ZERO,
        partition: PartitionIndex(group as i32),
    }
}

/// Whether a request may succeed later.
fn is_transient(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::ConcurrentTransactions
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::KafkaStorageError
    )
}

/// Whether a producer must start again. A batch that comes before the marker of the previous transaction is
/// only too early.
fn is_fatal(error: &vltava_storage::producers::ProducerError) -> bool {
    !matches!(error, vltava_storage::producers::ProducerError::EarlierTransaction(_))
}
