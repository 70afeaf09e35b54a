//! A producer that commits the offset of one partition in transactions, and the markers that end them.

use rand::RngExt;
use vltava_coordinator::group::request::{EndedTransaction, TransactionalCommit};
use vltava_coordinator::group::response::FetchedOffset;
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{ProducerId, Timestamp};
use vltava_protocol::record::TransactionResult;

use super::commits::{self, Offsets};
use super::member::{Client, Turn};
use crate::checker::{Violation, violated};

const GROUP: &str = "transactional";

/// How far the current transaction is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The offset is being sent.
    Commit,
    /// The marker of the previous transaction arrives again.
    Late(TransactionResult),
    /// The offset is pending, and must not be visible.
    Open,
    /// The marker is being sent.
    End(TransactionResult),
    /// The result must be visible.
    Ended,
}

/// A simulated producer that commits offsets in transactions.
#[derive(Clone, Debug)]
pub(super) struct TransactionalProducer {
    /// Also its producer id.
    partition: i32,
    /// The number of the transaction. It is also its start, and the offset that it commits.
    transaction: i64,
    phase: Phase,
    /// The offset of the last committed transaction.
    committed: i64,
    /// How the previous transaction has ended.
    previous: Option<TransactionResult>,
    requires_stable: bool,
}

impl TransactionalProducer {
    pub(super) fn new(partition: i32) -> Self {
        let phase = Phase::Commit;
        let requires_stable = false;
        Self { partition, transaction: 1, phase, committed: -1, previous: None, requires_stable }
    }

    fn offsets(&self) -> Offsets {
        Offsets::from([(self.partition, self.transaction)])
    }

    fn marker(&self, transaction: i64, result: TransactionResult) -> GroupRequest {
        let producer = ProducerId(self.partition.into());
        let started = Some(Timestamp(transaction));
        GroupRequest::EndTransaction(EndedTransaction { producer, started, result })
    }

    /// Checks that a consumer finds the offset of the last committed transaction, or is asked to wait for an
    /// open one (KIP-447).
    fn check(&self, found: &FetchedOffset) -> Result<(), Violation> {
        let expected = match self.phase {
            Phase::Open if self.requires_stable => (ErrorCode::UnstableOffsetCommit, -1),
            _ => (ErrorCode::None, self.committed),
        };
        if (found.error, found.offset.0) != expected {
            violated!("{self:?} expects {expected:?}, and finds {found:?}");
        }
        Ok(())
    }
}

impl Client for TransactionalProducer {
    fn copy(&self) -> Box<dyn Client> {
        Box::new(self.clone())
    }

    fn group(&self) -> &'static str {
        GROUP
    }

    fn speak(&mut self, turn: &mut Turn<'_>) -> Option<GroupRequest> {
        let producer = ProducerId(self.partition.into());
        let started = Timestamp(self.transaction);
        Some(match self.phase {
            Phase::Commit => {
                let commit = commits::request(&self.offsets(), &"".into(), -1);
                GroupRequest::CommitInTransaction(TransactionalCommit { producer, started, commit })
            }
            Phase::End(result) => {
                if result == TransactionResult::Commit {
                    turn.commits(GROUP).attempt(&self.offsets());
                }
                self.marker(self.transaction, result)
            }
            Phase::Late(result) => self.marker(self.transaction - 1, result),
            Phase::Open | Phase::Ended => {
                self.requires_stable = turn.rng.random();
                let mut request = commits::fetch_request([self.partition].into_iter(), None);
                request.require_stable = self.requires_stable;
                GroupRequest::OffsetFetch(request)
            }
        })
    }

    fn hear(&mut self, response: GroupResponse, turn: &mut Turn<'_>) -> Result<bool, Violation> {
        match (self.phase, response) {
            (Phase::Commit, GroupResponse::OffsetCommit(_)) => {
                let late = self.previous.filter(|_| turn.rng.random_ratio(1, 5));
                self.phase = late.map_or(Phase::Open, Phase::Late);
            }
            (Phase::Late(_), GroupResponse::TransactionEnded) => self.phase = Phase::Open,
            (Phase::End(result), GroupResponse::TransactionEnded) => {
                if result == TransactionResult::Commit {
                    turn.coverage.hit("offset committed in a transaction");
                    turn.commits(GROUP).promise(&self.offsets());
                    self.committed = self.transaction;
                } else {
                    turn.coverage.hit("offset aborted");
                }
                self.previous = Some(result);
                self.phase = Phase::Ended;
            }
            (_, GroupResponse::OffsetFetch(_)) if !turn.is_newest => return Ok(false),
            (Phase::Open, GroupResponse::OffsetFetch(topics)) => {
                self.check(&topics[0].partitions[0].1)?;
                self.phase = Phase::End(if turn.rng.random_ratio(1, 3) {
                    TransactionResult::Abort
                } else {
                    TransactionResult::Commit
                });
            }
            (Phase::Ended, GroupResponse::OffsetFetch(topics)) => {
                self.check(&topics[0].partitions[0].1)?;
                self.transaction += 1;
                self.phase = Phase::Commit;
            }
            (_, GroupResponse::Failed(_)) => return Ok(false),
            (phase, response) => violated!("{phase:?} gets the response {response:?}"),
        }
        // The marker comes from the transaction's coordinator, which may take another node for the leader.
        Ok(!matches!(self.phase, Phase::End(_)))
    }

    fn is_working(&self) -> bool {
        true
    }
}
