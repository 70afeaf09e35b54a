//! The decisions of the coordinator: what a request does to the state of its transactional id.
//!
//! ```text
//!            Init            Add, Verify            End, timeout, Init
//!   (none) ───────▶ Empty ───────────────▶ Ongoing ────────────────────▶ PrepareCommit, PrepareAbort
//!                     ▲                       ▲                                      │ markers written
//!                     │ Init                  └────────── Add, Verify ──┐            ▼
//!                     └──────────────────────────────────── CompleteCommit, CompleteAbort
//! ```
//!
//! The errors are Kafka's (`TransactionCoordinator`, `TransactionMetadata`). It differs in one point: where
//! Kafka responds `CONCURRENT_TRANSACTIONS`, because the markers of the previous transaction are still being
//! written, the request waits for them. Clients would wait longer before they retry.
//!
//! A producer whose epochs are exhausted gets its next id in the response to EndTxn, but the state has that
//! id only once the markers are written. Until then, every request with that id waits, too.
//!
//! After a loss of records, any later epoch may have been assigned. So the producer id is *retired*: its
//! producer continues in its current epoch, and then gets a new id as if the epochs were exhausted.

use std::collections::BTreeSet;

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{ProducerEpoch, ProducerId, Timestamp};
use vltava_protocol::record::TransactionResult;
use vltava_storage::bugs::{Bug, planted};

use super::records::{TransactionMetadata, TransactionPartition, TransactionState};
use super::request::{EndRequest, InitRequest, Producer, TransactionResponse};

/// The last epoch that a producer gets (`TransactionMetadata.isEpochExhausted`). One more is left to fence
/// it.
const EPOCH_MAX: ProducerEpoch = ProducerEpoch(i16::MAX - 1);

/// What to do with a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Nothing changes.
    Reply(TransactionResponse),
    /// Append this state, then reply.
    Change(TransactionMetadata, TransactionResponse),
    /// Append this state, which ends the open transaction, then wait.
    Abort(TransactionMetadata),
    /// Handle the request again once the previous transaction is complete.
    Wait,
}

fn fail(code: ErrorCode) -> Decision {
    Decision::Reply(TransactionResponse::Failed(code))
}

/// InitProducerId (`TransactionCoordinator.handleInitProducerId`).
pub(super) fn init(
    current: Option<&TransactionMetadata>,
    request: &InitRequest,
    now: Timestamp,
) -> Decision {
    let timeout_ms = request.timeout_ms;
    let Some(current) = current else {
        let Some(id) = request.fresh else {
            return Decision::Reply(TransactionResponse::NeedsProducerId);
        };
        let metadata = TransactionMetadata {
            producer_id: id,
            previous_producer_id: ProducerId::NONE,
            next_producer_id: ProducerId::NONE,
            producer_epoch: ProducerEpoch(0),
            previous_epoch: ProducerEpoch::NONE,
            timeout_ms,
            state: TransactionState::Empty,
            partitions: BTreeSet::new(),
            updated: now,
            started: Timestamp::NONE,
            client_version: 0,
            owner: None,
        };
        return initialized(metadata);
    };
    if request.expected.is_some_and(|expected| current.continues_as(expected.id)) {
        return Decision::Wait;
    }
    if request.expected.is_some_and(|expected| !current.was(expected.id, expected.epoch)) {
        return fail(ErrorCode::ProducerFenced);
    }
    match current.state {
        TransactionState::PrepareCommit | TransactionState::PrepareAbort => Decision::Wait,
        TransactionState::Ongoing => {
            // A producer that was fenced must not end the transaction of the one that has fenced it.
            let is_stale = |it: Producer| it.epoch != current.producer_epoch;
            if request.expected.is_some_and(is_stale) {
                return fail(ErrorCode::ProducerFenced);
            }
            let previous_epoch = request.expected.map_or(ProducerEpoch::NONE, |it| it.epoch);
            Decision::Abort(TransactionMetadata { previous_epoch, ..current.fenced(now) })
        }
        TransactionState::Empty
        | TransactionState::CompleteCommit
        | TransactionState::CompleteAbort => {
            let expected = request.expected.map(|expected| expected.epoch);
            if expected.is_some_and(|epoch| epoch != current.producer_epoch) {
                if expected != Some(current.previous_epoch) {
                    return fail(ErrorCode::ProducerFenced);
                }
                // A retry of a request that succeeded, or the producer of a transaction that timed out.
                if current.may_assign(current.producer_epoch) {
                    return Decision::Reply(TransactionResponse::Producer(current.producer()));
                }
            }
            let mut next = TransactionMetadata {
                state: TransactionState::Empty,
                partitions: BTreeSet::new(),
                previous_epoch: expected.unwrap_or(ProducerEpoch::NONE),
                timeout_ms,
                ..current.at(now)
            };
            if current.may_assign(next_epoch(current.producer_epoch)) {
                next.producer_epoch = next_epoch(current.producer_epoch);
            } else if let Some(fresh) = request.fresh {
                next.previous_producer_id = current.producer_id;
                (next.producer_id, next.producer_epoch) = (fresh, ProducerEpoch(0));
            } else {
                return Decision::Reply(TransactionResponse::NeedsProducerId);
            }
            initialized(next)
        }
    }
}

/// An operator's abort. It is decided again when its markers are written, and then fences the producer.
pub(super) fn abort(
    current: Option<&TransactionMetadata>,
    started: Timestamp,
    now: Timestamp,
) -> Decision {
    use TransactionState::{CompleteAbort, Ongoing, PrepareAbort};
    let named = current.filter(|it| {
        it.started == started && matches!(it.state, Ongoing | PrepareAbort | CompleteAbort)
    });
    let Some(named) = named else { return fail(ErrorCode::InvalidTxnState) };
    let request = InitRequest { timeout_ms: named.timeout_ms, expected: None, fresh: None };
    match init(current, &request, now) {
        // There is no next epoch with which the producer could be fenced.
        Decision::Reply(TransactionResponse::NeedsProducerId) => settle(current, now),
        decision => decision,
    }
}

/// The next step for a restored id. A prepared transaction completes by itself, as after a failover.
///
/// The source cluster may have assigned any later epoch after the restore point. So this exhausts the epochs
/// instead of taking the next one, and the next producer gets a new producer id.
pub(super) fn settle(current: Option<&TransactionMetadata>, now: Timestamp) -> Decision {
    let Some(current) = current.filter(|it| !it.is_settled() && !it.state.is_prepared()) else {
        return Decision::Reply(TransactionResponse::Done);
    };
    let next = if current.state == TransactionState::Ongoing {
        current.fenced(now)
    } else {
        TransactionMetadata {
            state: TransactionState::Empty,
            producer_epoch: next_epoch(EPOCH_MAX),
            previous_epoch: ProducerEpoch::NONE,
            ..current.at(now)
        }
    };
    Decision::Change(next, TransactionResponse::Done)
}

fn initialized(metadata: TransactionMetadata) -> Decision {
    let response = TransactionResponse::Producer(metadata.producer());
    Decision::Change(metadata, response)
}

/// AddPartitionsToTxn (`TransactionCoordinator.handleAddPartitionsToTransaction`).
pub(super) fn add_partitions(
    current: Option<&TransactionMetadata>,
    producer: Producer,
    partitions: BTreeSet<TransactionPartition>,
    now: Timestamp,
) -> Decision {
    match member(current, producer) {
        Err(decision) => decision,
        Ok(current) if current.has(&partitions) => Decision::Reply(TransactionResponse::Done),
        Ok(current) => {
            Decision::Change(current.with_partitions(partitions, 0, now), TransactionResponse::Done)
        }
    }
}

/// A partition's leader asks for the first records of a producer's transaction
/// (`TransactionCoordinator.handleVerifyPartitionsInTransaction`).
pub(super) fn verify(
    current: Option<&TransactionMetadata>,
    producer: Producer,
    partitions: &[TransactionPartition],
    may_add: bool,
    now: Timestamp,
) -> Decision {
    let current = match member(current, producer) {
        Err(decision) => return decision,
        Ok(current) => current,
    };
    let verified = |metadata: &TransactionMetadata| TransactionResponse::Verified {
        started: metadata.started,
        are_members: partitions
            .iter()
            .map(|partition| {
                metadata.state == TransactionState::Ongoing
                    && metadata.partitions.contains(partition)
            })
            .collect(),
    };
    let wanted: BTreeSet<_> = partitions.iter().cloned().collect();
    if !may_add || current.has(&wanted) {
        return Decision::Reply(verified(current));
    }
    let next = current.with_partitions(wanted, 2, now);
    let response = verified(&next);
    Decision::Change(next, response)
}

/// The state of a producer that may continue its transaction, or start one.
#[expect(clippy::result_large_err, reason = "every caller returns the decision at once")]
fn member(
    current: Option<&TransactionMetadata>,
    producer: Producer,
) -> Result<&TransactionMetadata, Decision> {
    match current {
        Some(current) if current.continues_as(producer.id) => Err(Decision::Wait),
        Some(current) if current.producer_id == producer.id => {
            if current.producer_epoch != producer.epoch {
                Err(fail(ErrorCode::ProducerFenced))
            } else if current.state.is_prepared() {
                Err(Decision::Wait)
            } else {
                Ok(current)
            }
        }
        _ => Err(fail(ErrorCode::InvalidProducerIdMapping)),
    }
}

/// EndTxn (`TransactionCoordinator.endTransaction`).
pub(super) fn end(
    current: Option<&TransactionMetadata>,
    request: &EndRequest,
    now: Timestamp,
) -> Decision {
    let Some(current) = current else { return fail(ErrorCode::InvalidProducerIdMapping) };
    let Producer { id, epoch } = request.producer;
    if current.continues_as(id) {
        return Decision::Wait;
    }
    // The first response was lost, and the producer already has its next epoch, or its next id.
    let is_retry = request.starts_epoch
        && (current.producer_id == id && current.producer_epoch == next_epoch(epoch)
            || current.has_replaced(id, epoch)
                && epoch <= EPOCH_MAX
                && current.producer_epoch == ProducerEpoch(0));
    if !is_retry && current.producer_id != id {
        return fail(ErrorCode::InvalidProducerIdMapping);
    }
    if !is_retry && current.producer_epoch != epoch {
        return fail(ErrorCode::ProducerFenced);
    }
    let ended = match current.state {
        TransactionState::PrepareCommit | TransactionState::PrepareAbort => return Decision::Wait,
        TransactionState::Ongoing | TransactionState::Empty if is_retry => {
            return fail(ErrorCode::ProducerFenced);
        }
        TransactionState::Ongoing | TransactionState::Empty => None,
        TransactionState::CompleteCommit => Some(TransactionResult::Commit),
        TransactionState::CompleteAbort => Some(TransactionResult::Abort),
    };
    let is_open = current.state == TransactionState::Ongoing;
    // Without an epoch for each transaction, a retry looks like the end of an empty transaction.
    if (is_retry || !request.starts_epoch) && !is_open {
        let is_commit = request.result == TransactionResult::Commit;
        return if is_retry && is_commit && ended == Some(TransactionResult::Abort) {
            // Not a retry: the coordinator has raised the epoch when it aborted (KAFKA-20785).
            fail(ErrorCode::ProducerFenced)
        } else if ended != Some(request.result) {
            fail(ErrorCode::InvalidTxnState)
        } else if is_retry && !current.may_assign(current.producer_epoch) {
            // The coordinator has aborted the transaction with the last epoch.
            renewed(current, request.fresh, now)
        } else {
            Decision::Reply(TransactionResponse::Producer(current.producer()))
        };
    }
    // A producer may abort without knowing whether its records have started a transaction.
    if !is_open && request.result == TransactionResult::Commit {
        return fail(ErrorCode::InvalidTxnState);
    }
    let mut next = TransactionMetadata {
        state: match request.result {
            TransactionResult::Commit => TransactionState::PrepareCommit,
            TransactionResult::Abort => TransactionState::PrepareAbort,
        },
        ..current.at(now)
    };
    if !is_open {
        next.started = next.updated;
    }
    if !request.starts_epoch {
        let response = TransactionResponse::Producer(next.producer());
        return Decision::Change(next, response);
    }
    next.client_version = 2;
    next.previous_epoch = current.producer_epoch;
    next.producer_epoch = next_epoch(current.producer_epoch);
    if !current.may_assign(next.producer_epoch) {
        let Some(fresh) = request.fresh else {
            return Decision::Reply(TransactionResponse::NeedsProducerId);
        };
        next.next_producer_id = fresh;
        let producer = Producer { id: fresh, epoch: ProducerEpoch(0) };
        return Decision::Change(next, TransactionResponse::Producer(producer));
    }
    let response = TransactionResponse::Producer(next.producer());
    Decision::Change(next, response)
}

/// Gives a producer whose epochs are exhausted a new id. Its last transaction has ended.
fn renewed(current: &TransactionMetadata, fresh: Option<ProducerId>, now: Timestamp) -> Decision {
    let Some(producer_id) = fresh else {
        return Decision::Reply(TransactionResponse::NeedsProducerId);
    };
    initialized(TransactionMetadata {
        producer_id,
        previous_producer_id: current.producer_id,
        producer_epoch: ProducerEpoch(0),
        ..current.at(now)
    })
}

fn next_epoch(epoch: ProducerEpoch) -> ProducerEpoch {
    ProducerEpoch(epoch.0.saturating_add(1))
}

impl TransactionMetadata {
    pub fn producer(&self) -> Producer {
        Producer { id: self.producer_id, epoch: self.producer_epoch }
    }

    /// How a transaction ends whose markers are being written.
    pub fn result(&self) -> Option<TransactionResult> {
        match self.state {
            TransactionState::PrepareCommit => Some(TransactionResult::Commit),
            TransactionState::PrepareAbort => Some(TransactionResult::Abort),
            _ => None,
        }
    }

    /// Whether it has no transaction, and no existing producer can start one.
    pub(super) fn is_settled(&self) -> bool {
        self.state == TransactionState::Empty && self.producer_epoch > EPOCH_MAX
            || self.state == TransactionState::Ongoing && planted(Bug::OpenTransactionRestored)
    }

    /// Whether this producer id is, or was, the id's.
    fn was(&self, id: ProducerId, epoch: ProducerEpoch) -> bool {
        id == self.producer_id || self.has_replaced(id, epoch)
    }

    /// Whether the current producer id was given to this producer, whose id was exhausted or retired.
    fn has_replaced(&self, id: ProducerId, epoch: ProducerEpoch) -> bool {
        let was_retired = epoch == self.previous_epoch
            && epoch != ProducerEpoch::NONE
            && self.producer_epoch == ProducerEpoch(0);
        id == self.previous_producer_id && !self.is_retired() && (epoch >= EPOCH_MAX || was_retired)
    }

    /// Whether a producer may get this epoch of the current producer id.
    fn may_assign(&self, epoch: ProducerEpoch) -> bool {
        epoch <= EPOCH_MAX && !self.is_retired()
    }

    /// The producer id that it has once the markers are written.
    fn newest_id(&self) -> ProducerId {
        if self.next_producer_id == ProducerId::NONE {
            self.producer_id
        } else {
            self.next_producer_id
        }
    }

    /// Whether lost records may have assigned later epochs of its producer id.
    pub(super) fn is_retired(&self) -> bool {
        self.previous_producer_id == self.newest_id()
    }

    /// The state after a loss of records.
    pub(super) fn retired(&self) -> Self {
        Self { previous_producer_id: self.newest_id(), ..self.clone() }
    }

    /// Whether the producer gets this id once the markers are written.
    fn continues_as(&self, id: ProducerId) -> bool {
        id == self.next_producer_id && id != ProducerId::NONE
    }

    fn has(&self, partitions: &BTreeSet<TransactionPartition>) -> bool {
        self.state == TransactionState::Ongoing && partitions.is_subset(&self.partitions)
    }

    /// The same state, changed at this time. The clocks of two coordinators may differ, but the time of the
    /// last change never decreases.
    fn at(&self, now: Timestamp) -> Self {
        Self { updated: now.max(self.updated), ..self.clone() }
    }

    /// The state with more partitions, in which a transaction is open.
    fn with_partitions(
        &self,
        partitions: BTreeSet<TransactionPartition>,
        client_version: i16,
        now: Timestamp,
    ) -> Self {
        let mut next = self.at(now);
        if self.state != TransactionState::Ongoing {
            // Higher than every earlier start, because it identifies the transaction.
            next.started = now.max(Timestamp(self.updated.0 + 1));
            next.updated = next.started;
            next.partitions.clear();
        }
        next.state = TransactionState::Ongoing;
        next.client_version = client_version;
        next.partitions.extend(partitions);
        next
    }

    /// The state after the coordinator itself aborts the open transaction. Its producer cannot continue
    /// without a new epoch.
    pub(super) fn fenced(&self, now: Timestamp) -> Self {
        Self {
            state: TransactionState::PrepareAbort,
            producer_epoch: next_epoch(self.producer_epoch),
            previous_epoch: self.producer_epoch,
            ..self.at(now)
        }
    }

    /// The state after all markers are written.
    pub(super) fn completed(&self, now: Timestamp) -> Self {
        let state = match self.state {
            TransactionState::PrepareCommit => TransactionState::CompleteCommit,
            _ => TransactionState::CompleteAbort,
        };
        let mut next = Self { state, partitions: BTreeSet::new(), ..self.at(now) };
        if self.next_producer_id != ProducerId::NONE {
            if !self.is_retired() {
                next.previous_producer_id = self.producer_id;
            }
            next.producer_id = self.next_producer_id;
            next.next_producer_id = ProducerId::NONE;
            next.producer_epoch = ProducerEpoch(0);
        }
        next
    }
}
