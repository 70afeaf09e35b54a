//! Appends batches and proposes them to raft. Every reason for which raft could reject a proposal
//! is checked before a byte is written, because an append cannot be undone. The position of a
//! failed write is sealed off.

use bytes::Bytes;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::control::{InternalBatch, InternalKind};
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::{AppendError, PartitionLog};
use vltava_storage::producers::{Admission, ProducerError};

use super::{Output, Replica, State, epoch, transactions};
use crate::replica::raft_node::{ProposalRejection, RaftNode};

/// Why a batch was not appended.
#[derive(Debug, thiserror::Error)]
pub enum AppendRejection {
    /// This replica cannot propose entries now.
    #[error(transparent)]
    Propose(#[from] ProposalRejection),
    /// The batch does not follow the previous one of its producer.
    #[error(transparent)]
    Producer(#[from] ProducerError),
    /// The log does not end where the batch must begin.
    #[error("the batch does not start at the log end offset")]
    OtherOffset,
    /// The log could not be written. Raft is untouched.
    #[error(transparent)]
    Log(#[from] AppendError),
    /// The first batch of a transaction here, but the transaction was not verified, or it has ended since.
    #[error("the batch does not belong to an open transaction")]
    NotInTransaction,
    /// The producer's transaction was open when an operator accepted a loss. It can only be ended.
    #[error("the partition may have lost records or the end of the producer's transaction")]
    OpenAtLoss,
    /// The marker is older than the producer's epoch.
    #[error("the marker is older than the epoch of its producer")]
    StaleMarker,
    /// Another coordinator has ended a later transaction.
    #[error("the marker comes from an earlier coordinator")]
    StaleCoordinator,
    /// An earlier write failed, and its position is not sealed off yet.
    #[error("the log is waiting for a new segment after a failed write")]
    FailedWrite,
    /// The rest of the disk is reserved for operations that free space.
    #[error("the disk is full")]
    DiskFull,
    /// The replica is fenced or starting again.
    #[error("the replica is not in service")]
    NotServing,
}

impl AppendRejection {
    /// The error code for a Produce response.
    pub fn code(&self) -> ErrorCode {
        match self {
            // This includes a leadership transfer: Kafka's clients retry after this error immediately,
            // and find the new leader.
            Self::Propose(_) => ErrorCode::NotLeaderOrFollower,
            // Clients abort their transaction after this error, and get a new epoch (KIP-360).
            Self::OpenAtLoss => ErrorCode::UnknownProducerId,
            Self::Producer(ProducerError::OutOfOrderSequence { .. }) => {
                ErrorCode::OutOfOrderSequenceNumber
            }
            Self::Producer(ProducerError::InvalidEpoch { .. }) | Self::StaleMarker => {
                ErrorCode::InvalidProducerEpoch
            }
            Self::Producer(ProducerError::NotTransactional(_)) => ErrorCode::InvalidTxnState,
            // Clients retry after this error, and the transaction is verified again.
            Self::Producer(ProducerError::EarlierTransaction(_)) | Self::NotInTransaction => {
                ErrorCode::NotEnoughReplicas
            }
            Self::StaleCoordinator => ErrorCode::TransactionCoordinatorFenced,
            Self::OtherOffset => ErrorCode::OffsetOutOfRange,
            Self::Log(_) | Self::FailedWrite | Self::DiskFull | Self::NotServing => {
                ErrorCode::KafkaStorageError
            }
        }
    }
}

/// The conditions under which a batch is appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Conditions {
    /// Only if this replica leads in this epoch: for callers that chose the batch based on earlier committed
    /// records. If the leadership was lost and won again in between, the epoch is another one.
    pub only_in: Option<LeaderEpoch>,
    /// The start of the batch's transaction, according to its coordinator. Needed for the first batch of a
    /// transaction in a partition.
    pub transaction: Option<Timestamp>,
    /// The producer starts each transaction at sequence 0 (KIP-890), so a gap shows even if the log does not
    /// know the producer.
    pub has_epoch_per_transaction: bool,
    /// Only if the log ends at this offset: for batches that keep theirs.
    pub at: Option<Offset>,
}

/// A batch in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AppendInfo {
    /// The index of its entry. It is committed when the group's commit index reaches it.
    pub index: LogIndex,
    /// The epoch that proposed it.
    pub epoch: LeaderEpoch,
    /// The offset of its first record.
    pub base_offset: Offset,
    /// The maximum timestamp of the original, if the batch is a duplicate.
    pub timestamp: Timestamp,
    /// Whether the batch is a retry of one that was already in the log.
    pub is_duplicate: bool,
}

impl AppendInfo {
    /// The next batch of a log.
    pub(super) fn next(log: &PartitionLog, epoch: LeaderEpoch) -> Self {
        Self {
            index: log.last_index().next(),
            epoch,
            base_offset: log.end_offset(),
            timestamp: Timestamp::NONE,
            is_duplicate: false,
        }
    }
}

impl<W> Replica<W> {
    /// Appends a client's batch: checks every reason for a rejection, writes after the published end
    /// of the log, and then proposes the batch to raft. After an error, the batch is not in the log,
    /// and raft is unchanged.
    pub fn append(
        &mut self,
        conditions: Conditions,
        batch: &Bytes,
        header: &BatchHeader,
        now: Timestamp,
        output: &mut Output<W>,
    ) -> Result<AppendInfo, AppendRejection> {
        let epoch = self.check_append()?;
        if conditions.only_in.is_some_and(|wanted| wanted != epoch) {
            return Err(ProposalRejection::NotLeader.into());
        }
        let log = self.log_mut();
        let admission = log.check_producer(header, now);
        let admission = if header.attributes.is_transactional() {
            transactions::check_batch(log, header, conditions, admission)
        } else {
            admission.map_err(AppendRejection::from)
        };
        if admission.is_err()
            && !self.group().is_some_and(RaftNode::is_confirmed)
            && !planted(Bug::GapReportedEarly)
        {
            // The batches that seem to be missing may be in the log of another replica, and may still be
            // committed. If the client learned of a gap, it would renumber its records and send them again,
            // and they would be duplicated.
            return Err(ProposalRejection::Unconfirmed.into());
        }
        let log = self.log_mut();
        if let Admission::Duplicate { base_offset, timestamp, .. } = admission? {
            let index = log.index_at(base_offset).unwrap_or(LogIndex(0));
            let original = log.epoch_at(index).unwrap_or(epoch);
            return Ok(AppendInfo {
                index: if planted(Bug::DuplicateAckedBeforeOriginal) { LogIndex(0) } else { index },
                epoch: original,
                base_offset,
                timestamp,
                is_duplicate: true,
            });
        }
        let info = AppendInfo::next(log, epoch);
        if conditions.at.is_some_and(|at| at != info.base_offset) {
            return Err(AppendRejection::OtherOffset);
        }
        let written = log.write_ahead(epoch, batch, header, now);
        self.propose(written, output)?;
        Ok(info)
    }

    /// Registers a waiter for an append. It is resolved when the append is committed and
    /// `min_insync_replicas` voters have it, or when this replica may never learn the outcome. Does not
    /// call `waiter` if the append is already complete. To be called right after the append.
    pub fn wait(
        &mut self,
        appended: &AppendInfo,
        min_insync_replicas: usize,
        waiter: impl FnOnce() -> W,
    ) {
        let AppendInfo { index, epoch, .. } = *appended;
        let voters = self.group().map_or(0, |group| group.membership().voters.len());
        if min_insync_replicas > voters / 2 + 1 {
            if index > self.replicated_to(min_insync_replicas) {
                self.pending.push_for_min_insync(min_insync_replicas, index, epoch, waiter());
            }
        } else if index > self.log().map_or(LogIndex(0), PartitionLog::committed) {
            self.pending.push(index, epoch, waiter());
        }
    }

    /// The last committed entry that at least `replicas` voters have, as far as this leader knows.
    pub(super) fn replicated_to(&self, replicas: usize) -> LogIndex {
        let Some(group) = self.group() else { return LogIndex(0) };
        let mut matched = group.matched();
        matched.retain(|(replica, _)| group.membership().voters.contains(replica));
        matched.sort_unstable_by_key(|(_, index)| std::cmp::Reverse(*index));
        let replicated = matched.get(replicas - 1).map_or(LogIndex(0), |(_, index)| *index);
        replicated.min(group.log().committed())
    }

    /// Moves the log start to `offset`. This is an entry in the log, so that deleted data stays deleted
    /// after a change of leader.
    pub fn propose_log_start(
        &mut self,
        offset: Offset,
        output: &mut Output<W>,
    ) -> Result<AppendInfo, AppendRejection> {
        self.propose_internal(
            InternalKind::LogStart,
            &InternalBatch::log_start_body(offset),
            output,
        )
    }

    /// Appends an internal batch.
    pub(super) fn propose_internal(
        &mut self,
        kind: InternalKind,
        body: &[u8],
        output: &mut Output<W>,
    ) -> Result<AppendInfo, AppendRejection> {
        let epoch = self.check_append()?;
        let log = self.log_mut();
        let info = AppendInfo::next(log, epoch);
        let written = log.write_ahead_internal(epoch, kind, body);
        self.propose(written, output)?;
        Ok(info)
    }

    /// Appends an [`InternalKind::Next`] if this replica leads, unless its newest segment has one. The
    /// cluster's version must allow it.
    pub fn propose_next_kind(&mut self, output: &mut Output<W>) -> Result<(), AppendRejection> {
        let epoch = self.check_append()?;
        let log = self.log_mut();
        if !log.has_recent(InternalKind::Next) {
            let written = log.write_ahead_internal(epoch, InternalKind::Next, &[]);
            self.propose(written, output)?;
        }
        Ok(())
    }

    /// Starts a leadership transfer.
    pub fn transfer_to(&mut self, target: ReplicaId, output: &mut Output<W>) {
        self.wake();
        self.guarded(output, |replica, _| replica.active().transfer_to(target));
    }

    /// Steps down if a transfer [would wait for the disk](RaftNode::is_blocked_by_change).
    /// The others then elect a leader after their timeout.
    pub fn resign_if_blocked(&mut self, output: &mut Output<W>) {
        if self.group().is_some_and(RaftNode::is_blocked_by_change) {
            self.wake();
            self.guarded(output, |replica, _| replica.active().stand_down());
        }
    }

    pub(super) fn check_append(&self) -> Result<LeaderEpoch, AppendRejection> {
        let group = self.group().ok_or(AppendRejection::NotServing)?;
        group.check_propose()?;
        if self.queue.is_poisoned() {
            return Err(AppendRejection::NotServing);
        }
        if group.log().has_failed_write() && !planted(Bug::AttemptedPositionReused) {
            return Err(AppendRejection::FailedWrite);
        }
        Ok(epoch(group.term()))
    }

    pub(super) fn propose(
        &mut self,
        written: Result<Bytes, AppendError>,
        output: &mut Output<W>,
    ) -> Result<(), AppendRejection> {
        self.wake();
        match written {
            Ok(batch) => {
                self.guarded(output, |replica, _| replica.active().propose_written(batch));
                match self.state {
                    State::Active(_) => Ok(()),
                    _ => Err(AppendRejection::NotServing),
                }
            }
            Err(error) => {
                self.seal_failed_write();
                Err(error.into())
            }
        }
    }

    /// After a failed write, starts a new segment, which makes the failed attempt permanently invalid.
    pub(super) fn seal_failed_write(&mut self) {
        if self.unpersisted.is_sealing() || !self.log().is_some_and(PartitionLog::has_failed_write)
        {
            return;
        }
        match self.log_mut().seal_failed_write() {
            Ok(()) => {
                let items = self.log_mut().take_flush_items();
                let ticket = self.push(items);
                self.unpersisted.seal(ticket);
            }
            Err(error) => {
                tracing::warn!(replica = %self.id, %error, "cannot create a segment yet");
            }
        }
    }
}
