//! Transactions: which producer a transactional id has, what its transaction contains, and how it ends.
//!
//! [`TransactionShard`] is the coordinator of the ids that hash to one partition of `__transaction_state`.
//! Like the one of groups, it is a plain deterministic state machine, and every replica of the partition has
//! one.
//!
//! ```text
//! first records in a partition ─▶ its leader asks: Verify ─▶ Ongoing
//! EndTxn ─▶ Prepare is appended ─▶ committed: the client gets its response, the markers are sent
//!        ─▶ all partitions have their marker ─▶ Complete is appended ─▶ the next transaction may start
//! ```
//!
//! **Invariants.** Markers are sent only once the decision is committed, so no failover can reverse it.
//! Responses depend only on committed state. Each transaction of an id has a higher `started` than the one
//! before, and its markers contain it. So a marker that arrives late or twice ends no other transaction.
//!
//! The semantics are those of Kafka's `TransactionCoordinator`, including KIP-890.

mod connections;
mod decide;
mod limits;
pub mod records;
pub mod request;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use vltava_metadata::image::OFFSETS_TOPIC;
use vltava_metadata::limits::UserLimits;
use vltava_protocol::ErrorCode;
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{Timestamp, TopicId, TopicName};
use vltava_storage::bugs::{Bug, planted};

use self::connections::Connections;
use self::decide::Decision;
use self::limits::TransactionUsages;
use self::records::{TransactionMetadata, TransactionRecord, TransactionState, TransactionalId};
use self::request::{MarkersToWrite, TransactionRequest, TransactionResponse};
use super::shard::{CoordinatorShard, EffectOf, Sender, Token};
use super::timeline_map::{Seq, TimelineMap};
use super::timers::Timers;
use crate::group::ids::Text;
use crate::replay::Replayed;

/// An action that the shard asks for. Actions are executed in order.
pub type Effect = EffectOf<TransactionShard>;

/// The delay before a change that the log has rejected is retried.
const RETRY_MS: i64 = 1_000;
/// After a failover, a producer has at least this long to find the new coordinator and end its transaction.
const FAILOVER_GRACE_MS: i64 = 2_000;

/// When unused transactional ids are removed.
#[derive(Clone, Copy, Debug)]
pub struct IdExpiry {
    /// How long an unused id is kept (`transactional.id.expiration.ms`).
    pub after_ms: i64,
    /// How often to check (`transaction.remove.expired.transaction.cleanup.interval.ms`).
    pub interval_ms: i64,
}

/// The purpose of a timer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// A transaction times out, or a change that the log has rejected is due again.
    Transaction(TransactionalId),
    Expiry,
    /// The log has rejected the records of retired producer ids.
    Retired,
}

/// What follows the commit of an append.
#[derive(Debug)]
enum AfterCommit {
    Reply(Token, TransactionResponse),
    /// The end of a transaction is decided.
    WriteMarkers(TransactionalId),
}

/// The coordinator of the transactional ids of one partition.
#[derive(Debug)]
pub struct TransactionShard {
    expiry: IdExpiry,
    leading: bool,
    ids: TimelineMap<TransactionalId, Arc<TransactionMetadata>>,
    last: Seq,
    awaiting: VecDeque<(Seq, AfterCommit)>,
    /// Requests that wait for a commit.
    parked: BTreeSet<Token>,
    /// Requests that wait for the markers of an earlier transaction, each with its user if that has limits.
    waiting: BTreeMap<TransactionalId, Vec<(Token, TransactionRequest, Option<Text>)>>,
    usages: TransactionUsages,
    connections: Connections,
    timers: Timers<Timer>,
    /// When this shard last began to lead.
    elected_at: Timestamp,
    is_clock_doubted: bool,
}

impl TransactionShard {
    /// An empty shard on a follower.
    pub fn new(expiry: IdExpiry) -> Self {
        Self {
            expiry,
            leading: false,
            ids: TimelineMap::default(),
            last: Seq::default(),
            awaiting: VecDeque::new(),
            parked: BTreeSet::new(),
            waiting: BTreeMap::new(),
            usages: TransactionUsages::default(),
            connections: Connections::default(),
            timers: Timers::default(),
            elected_at: Timestamp::NONE,
            is_clock_doubted: false,
        }
    }

    /// The same shard with limits, which it shares with the other shards of its node.
    #[must_use]
    pub fn with_limits(mut self, limits: Arc<UserLimits>) -> Self {
        self.usages.limits = limits;
        self
    }

    /// The committed state of an id.
    pub fn get(&self, id: &str) -> Option<&TransactionMetadata> {
        self.ids.get_committed(&id.into()).map(|metadata| &**metadata)
    }

    /// The committed state of all ids.
    pub fn iter_committed(
        &self,
    ) -> impl Iterator<Item = (&TransactionalId, &Arc<TransactionMetadata>)> {
        self.ids.iter_committed()
    }

    /// The ids that still need [`TransactionRequest::Settle`] after a restore. If there are none, all markers
    /// of this shard are committed.
    pub fn unsettled(&self) -> impl Iterator<Item = &TransactionalId> {
        self.iter_committed().filter(|(_, metadata)| !metadata.is_settled()).map(|(id, _)| id)
    }

    /// Decides on a request. `user` is its sender, if limits apply to that.
    fn decide(
        &mut self,
        user: Option<&str>,
        token: Token,
        id: TransactionalId,
        request: TransactionRequest,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) {
        let current = self.ids.get(&id).map(|metadata| &**metadata);
        let mut decision = match &request {
            TransactionRequest::Init(request) => decide::init(current, request, now),
            TransactionRequest::Abort { started } => decide::abort(current, *started, now),
            TransactionRequest::Settle => decide::settle(current, now),
            TransactionRequest::AddPartitions { producer, partitions, connection } => {
                let decision = decide::add_partitions(current, *producer, partitions.clone(), now);
                if let Decision::Change(..) | Decision::Reply(TransactionResponse::Done) = decision
                {
                    self.connections.insert(&id, *connection);
                }
                decision
            }
            TransactionRequest::Verify { producer, partitions, may_add } => {
                decide::verify(current, *producer, partitions, *may_add, now)
            }
            TransactionRequest::End(request) => {
                let decision = decide::end(current, request, now);
                let may_be_late = matches!(decision, Decision::Change(..))
                    && !request.starts_epoch
                    && self.connections.insert(&id, request.connection);
                if may_be_late && !planted(Bug::LateEndObeyed) {
                    Decision::Reply(TransactionResponse::Failed(ErrorCode::ConcurrentTransactions))
                } else {
                    decision
                }
            }
            TransactionRequest::Complete { started } => match current {
                Some(current) if current.state.is_prepared() && current.started == *started => {
                    Decision::Change(current.completed(now), TransactionResponse::Done)
                }
                _ => Decision::Reply(TransactionResponse::Done),
            },
        };
        if let (Some(user), Decision::Change(next, _)) = (user, &mut decision)
            && self.usages.admit(user, &id, current, next).is_err()
        {
            decision = Decision::Reply(TransactionResponse::Failed(ErrorCode::PolicyViolation));
        }
        if let (Some(current), Decision::Reply(response)) = (current, &decision)
            && needs_commit(&request, response)
        {
            decision = Decision::Change(current.clone(), response.clone());
        }
        match decision {
            Decision::Reply(response) => self.reply(token, &id, response, out),
            Decision::Change(metadata, response) => {
                let is_complete = matches!(request, TransactionRequest::Complete { .. });
                self.append(id.clone(), Some(metadata), now, out);
                self.parked.insert(token);
                self.awaiting.push_back((self.last, AfterCommit::Reply(token, response)));
                if is_complete {
                    self.connections.remove(&id);
                    // The next transaction is decided on what is appended now, and gets its response after
                    // it.
                    for (token, request, user) in self.waiting.remove(&id).unwrap_or_default() {
                        self.decide(user.as_deref(), token, id.clone(), request, now, out);
                    }
                }
            }
            Decision::Abort(metadata) => {
                self.append(id.clone(), Some(metadata), now, out);
                self.waiting.entry(id).or_default().push((token, request, user.map(Text::from)));
            }
            Decision::Wait => {
                self.waiting.entry(id).or_default().push((token, request, user.map(Text::from)));
            }
        }
    }

    /// Replies once everything is committed that the response depends on.
    fn reply(
        &mut self,
        token: Token,
        id: &TransactionalId,
        response: TransactionResponse,
        out: &mut Vec<Effect>,
    ) {
        let is_committed = match (self.ids.get(id), self.ids.get_committed(id)) {
            (Some(current), Some(committed)) => Arc::ptr_eq(current, committed),
            (current, committed) => current.is_none() && committed.is_none(),
        };
        match self.ids.last_pending().filter(|_| !is_committed) {
            Some(seq) => {
                self.parked.insert(token);
                self.awaiting.push_back((seq, AfterCommit::Reply(token, response)));
            }
            None => out.push(Effect::Reply { token, response }),
        }
    }

    /// Appends the new state of an id.
    fn append(
        &mut self,
        id: TransactionalId,
        metadata: Option<TransactionMetadata>,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) {
        let old = self.ids.get(&id).map(|it| &**it);
        let was_open = old.is_some_and(|it| it.state == TransactionState::Ongoing);
        self.usages.replace(old, metadata.as_ref());
        let value = metadata.map(Arc::new);
        self.last = self.last.next();
        self.ids.append(id.clone(), value.clone(), self.last);
        let records = vec![TransactionRecord { id: id.clone(), value: value.clone() }];
        out.push(Effect::Append { seq: self.last, records });
        let Some(metadata) = value else { return };
        match metadata.state {
            TransactionState::Ongoing if !was_open => self.start_timeout(&id, &metadata, now),
            TransactionState::Ongoing => {}
            _ => self.timers.cancel(&Timer::Transaction(id.clone())),
        }
        if metadata.state.is_prepared() {
            if planted(Bug::MarkerBeforeDecisionCommits) {
                out.extend(markers_of(&id, &metadata));
            }
            self.awaiting.push_back((self.last, AfterCommit::WriteMarkers(id)));
        }
    }

    /// Sets the timer of an open transaction. Its start may be by the clock of another node.
    fn start_timeout(&mut self, id: &TransactionalId, of: &TransactionMetadata, now: Timestamp) {
        let timeout_ms = i64::from(of.timeout_ms);
        let left_ms = timeout_ms.saturating_sub(now.0.saturating_sub(of.started.0));
        let left_ms = left_ms.max(FAILOVER_GRACE_MS).min(timeout_ms);
        self.timers.set(Timer::Transaction(id.clone()), Timestamp(now.0.saturating_add(left_ms)));
    }

    /// Starts to write the markers of a transaction whose end is committed.
    fn write_markers(&self, id: &TransactionalId, out: &mut Vec<Effect>) {
        out.extend(self.ids.get_committed(id).and_then(|metadata| markers_of(id, metadata)));
    }

    /// Does what is due for an id: aborts its transaction, or continues to end it.
    fn on_timer(&mut self, id: TransactionalId, now: Timestamp, out: &mut Vec<Effect>) {
        let Some(current) = self.ids.get(&id).cloned() else { return };
        match current.state {
            TransactionState::Ongoing => {
                tracing::info!(%id, producer = %current.producer_id, "transaction timed out; aborting it");
                self.append(id, Some(current.fenced(now)), now, out);
            }
            state if state.is_prepared() => self.write_markers(&id, out),
            _ => {}
        }
    }

    /// Removes ids that were not used for long. If that was already true when this coordinator took over, its
    /// clock or an earlier one may be wrong, so the id is stored again with the current time instead.
    fn expire(&mut self, now: Timestamp, out: &mut Vec<Effect>) {
        let after_ms = self.expiry.after_ms;
        let is_expired = |metadata: &TransactionMetadata, at: Timestamp| {
            let is_idle =
                metadata.state != TransactionState::Ongoing && !metadata.state.is_prepared();
            is_idle && at.0.saturating_sub(metadata.updated.0) >= after_ms
        };
        let ids = self.ids.range(&TransactionalId::default());
        let expired = ids.filter(|(_, metadata)| is_expired(metadata, now));
        let expired: Vec<_> = expired.map(|(id, it)| (id.clone(), Arc::clone(it))).collect();
        for (id, metadata) in expired {
            let renewed = is_expired(&metadata, self.elected_at)
                .then(|| TransactionMetadata { updated: now, ..(*metadata).clone() });
            self.append(id, renewed, now, out);
        }
    }

    /// Retires all producer ids, at the place of a loss in the log.
    fn retire_all(&mut self) {
        let in_use = self.iter_committed().filter(|(_, metadata)| !metadata.is_settled());
        let retired: Vec<_> = in_use.map(|(id, it)| (id.clone(), Arc::new(it.retired()))).collect();
        for (id, metadata) in retired {
            self.ids.apply_committed(id, Some(metadata));
        }
    }

    /// Appends the states with retired producer ids, because the next sweep removes the place of the loss.
    fn store_retired(&mut self, now: Timestamp, out: &mut Vec<Effect>) {
        let ids = self.ids.range(&TransactionalId::default());
        let retired = ids.filter(|(_, metadata)| metadata.is_retired() && !metadata.is_settled());
        let retired: Vec<_> = retired.map(|(id, it)| (id.clone(), (**it).clone())).collect();
        for (id, metadata) in retired {
            self.append(id, Some(metadata), now, out);
        }
    }

    /// Counts the usage of all owners from the appended state.
    fn recount(&mut self) {
        self.usages.recount(self.ids.range(&TransactionalId::default()).map(|(_, it)| &**it));
    }

    fn schedule_expiry(&mut self, now: Timestamp) {
        self.timers.set(Timer::Expiry, Timestamp(now.0.saturating_add(self.expiry.interval_ms)));
    }
}

impl CoordinatorShard for TransactionShard {
    type Request = (TransactionalId, TransactionRequest);
    type Response = TransactionResponse;
    type Record = TransactionRecord;
    type Work = MarkersToWrite;

    fn encode(record: &TransactionRecord) -> (Bytes, Option<Bytes>) {
        record.encode()
    }

    fn replay(&mut self, replayed: Replayed<'_>) -> Result<(), Newer> {
        if replayed == Replayed::Loss && !planted(Bug::ProducerEpochsGivenTwice) {
            self.retire_all();
        }
        let Replayed::Record { key: Some(key), value, .. } = replayed else { return Ok(()) };
        let TransactionRecord { id, value } = TransactionRecord::decode(key, value)?;
        self.ids.apply_committed(id, value);
        Ok(())
    }

    /// Open transactions get the rest of their timeout, and decided ones their markers.
    fn on_elected(&mut self, now: Timestamp, out: &mut Vec<Effect>) {
        self.leading = true;
        self.elected_at = now;
        self.recount();
        self.schedule_expiry(now);
        let ids: Vec<_> = self
            .ids
            .iter_committed()
            .map(|(id, metadata)| (id.clone(), metadata.clone()))
            .collect();
        for (id, metadata) in ids {
            if metadata.state == TransactionState::Ongoing {
                self.start_timeout(&id, &metadata, now);
            } else {
                self.write_markers(&id, out);
            }
        }
        self.store_retired(now, out);
    }

    fn on_lost(&mut self, out: &mut Vec<Effect>) {
        self.leading = false;
        self.ids.forget_pending();
        self.usages.recount(std::iter::empty());
        self.awaiting.clear();
        self.connections = Connections::default();
        self.timers.clear();
        let waiting = std::mem::take(&mut self.waiting).into_values().flatten();
        let parked = std::mem::take(&mut self.parked).into_iter();
        let response = TransactionResponse::Failed(ErrorCode::NotCoordinator);
        let tokens = waiting.map(|(token, ..)| token).chain(parked);
        out.extend(tokens.map(|token| Effect::Reply { token, response: response.clone() }));
    }

    fn handle(
        &mut self,
        token: Token,
        request: (TransactionalId, TransactionRequest),
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) {
        self.handle_for(Sender::NODE, token, request, now, out);
    }

    fn handle_for(
        &mut self,
        sender: Sender<'_>,
        token: Token,
        (id, request): (TransactionalId, TransactionRequest),
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) {
        if self.leading {
            self.decide(sender.is_limited.then_some(sender.user), token, id, request, now, out);
        } else {
            let response = TransactionResponse::Failed(ErrorCode::NotCoordinator);
            out.push(Effect::Reply { token, response });
        }
    }

    fn on_committed(&mut self, seq: Seq, _now: Timestamp, out: &mut Vec<Effect>) {
        self.ids.commit(seq);
        while let Some((_, after)) = self.awaiting.pop_front_if(|(awaited, _)| *awaited <= seq) {
            match after {
                AfterCommit::Reply(token, response) => {
                    if self.parked.remove(&token) {
                        out.push(Effect::Reply { token, response });
                    }
                }
                AfterCommit::WriteMarkers(id) => self.write_markers(&id, out),
            }
        }
    }

    fn on_rejected(&mut self, seq: Seq, code: ErrorCode, now: Timestamp, out: &mut Vec<Effect>) {
        for id in self.ids.reject(seq) {
            if self.ids.get(&id).is_some_and(|current| current.is_retired()) {
                self.timers.set(Timer::Retired, Timestamp(now.0.saturating_add(RETRY_MS)));
            }
            match self.ids.get(&id).cloned() {
                // Unless a request waits for its end, the transaction continues.
                Some(current)
                    if current.state == TransactionState::Ongoing
                        && !self.waiting.contains_key(&id) =>
                {
                    self.start_timeout(&id, &current, now);
                }
                _ => {
                    let retry = Timestamp(now.0.saturating_add(RETRY_MS));
                    self.timers.set(Timer::Transaction(id), retry);
                }
            }
        }
        self.recount();
        let kept = self.awaiting.partition_point(|(awaited, _)| *awaited < seq);
        for (_, after) in self.awaiting.split_off(kept) {
            if let AfterCommit::Reply(token, _) = after
                && self.parked.remove(&token)
            {
                let response = TransactionResponse::Failed(response_error(code));
                out.push(Effect::Reply { token, response });
            }
        }
    }

    /// The markers of deleted topics count as written.
    fn on_topics_deleted(
        &mut self,
        _topics: &BTreeMap<TopicName, TopicId>,
        _out: &mut Vec<Effect>,
    ) {
    }

    fn doubt_clock(&mut self, is_doubted: bool) {
        self.is_clock_doubted = is_doubted;
    }

    fn on_time(&mut self, now: Timestamp, out: &mut Vec<Effect>) {
        while let Some(timer) = self.timers.take_due(now) {
            match timer {
                Timer::Transaction(id) => self.on_timer(id, now, out),
                Timer::Retired => self.store_retired(now, out),
                Timer::Expiry => {
                    self.schedule_expiry(now);
                    if !self.is_clock_doubted {
                        self.expire(now, out);
                    }
                }
            }
        }
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        self.timers.next()
    }

    fn cancel(&mut self, token: Token) {
        self.parked.remove(&token);
        self.waiting.retain(|_, requests| {
            requests.retain(|(waiting, ..)| *waiting != token);
            !requests.is_empty()
        });
    }
}

/// Whether a response needs a commit, although the request changes nothing. In the old protocol, a deposed
/// coordinator would mistake a request of a later transaction for a retry. Only a commit rules that out.
fn needs_commit(request: &TransactionRequest, response: &TransactionResponse) -> bool {
    match (request, response) {
        (TransactionRequest::AddPartitions { .. }, TransactionResponse::Done) => true,
        (TransactionRequest::End(end), TransactionResponse::Producer(_)) => !end.starts_epoch,
        // A partition recognizes an ended transaction by its marker, but a new group coordinator has none.
        (
            TransactionRequest::Verify { partitions, may_add: false, .. },
            TransactionResponse::Verified { .. },
        ) => partitions.iter().any(|it| it.topic.as_str() == OFFSETS_TOPIC),
        _ => false,
    }
}

/// Asks for the markers of a transaction. `None` unless it is decided and not yet complete.
fn markers_of(id: &TransactionalId, metadata: &TransactionMetadata) -> Option<Effect> {
    Some(Effect::Start(MarkersToWrite {
        id: id.clone(),
        producer: metadata.producer(),
        started: metadata.started,
        result: metadata.result()?,
        partitions: metadata.partitions.iter().cloned().collect(),
    }))
}

/// Maps a Produce error to that of a transaction's request
/// (`TransactionStateManager.appendTransactionToLog`).
fn response_error(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::NotEnoughReplicas
        | ErrorCode::NotEnoughReplicasAfterAppend
        | ErrorCode::RequestTimedOut => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError => ErrorCode::NotCoordinator,
        _ => ErrorCode::UnknownServerError,
    }
}

#[cfg(test)]
mod tests;
