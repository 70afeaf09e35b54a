//! Appends batches from HTTP requests and SQL statements, on whichever node leads the partition.
//!
//! A batch is retried if it cannot have reached the log. After an unknown outcome, it is retried only if
//! its producer id [belongs to a request](ProducerId::is_request) or a transaction, because the log then
//! drops duplicates. Otherwise the error says that the outcome is unknown.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout_at};
use vltava_metadata::security::Caller;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, ProducerId, Timestamp};
use vltava_protocol::record::BatchHeader;

use super::restoring::READ_ONLY;
use super::{Topic, validation};
use crate::Node;
use crate::partition::Partition;
use crate::partition::admission::Writer;
use crate::peers::appends::{Append, Appending, Refused};

/// The most bytes of a batch that the node builds, unless the topic allows less.
pub const BATCH_BYTES_MAX: usize = 512 << 10;
/// An upper bound for the framing of a record.
pub const RECORD_OVERHEAD_BYTES: usize = 40;
/// A retry needs this much time before the deadline. Otherwise it would time out with an unknown outcome.
const RETRY_TIME_MIN: Duration = Duration::from_millis(100);
/// The time that a leader has for its response even if it is replaced. Only it knows the outcome.
const RESPONSE_TIME_MIN: Duration = Duration::from_millis(100);
/// How long a batch from another node may wait for its commit here. The other node does not wait longer.
const COMMIT_MAX: Duration = Duration::from_mins(1);
/// Codes on the wire: the batch was not appended, or its outcome is unknown.
const UNTOUCHED: u8 = 1;
const UNKNOWN: u8 = 2;

/// Why a batch is not known to be committed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NotCommitted {
    pub code: ErrorCode,
    /// The batch may be in the log nevertheless.
    pub is_unknown: bool,
    /// Why the validation has not accepted the batch. Empty for other errors.
    pub reason: String,
}

impl From<ErrorCode> for NotCommitted {
    fn from(code: ErrorCode) -> Self {
        Self { code, is_unknown: false, reason: String::new() }
    }
}

impl NotCommitted {
    fn unknown(code: ErrorCode) -> Self {
        Self { is_unknown: true, ..code.into() }
    }

    /// The outcome of all attempts. A rejected retry does not undo an attempt that may be committed.
    fn after(self, earlier: Option<Self>) -> Self {
        earlier.filter(|earlier| earlier.is_unknown).unwrap_or(self)
    }
}

impl Topic<'_> {
    /// Appends a batch and waits until it is committed, at most until `deadline`. Returns the offset
    /// of its first record.
    pub async fn append(
        &self,
        index: PartitionIndex,
        batch: &Bytes,
        deadline: Instant,
    ) -> Result<Offset, NotCommitted> {
        self.append_in(None, index, batch, deadline).await
    }

    /// Like [`Self::append`]. `transaction` is the start of the batch's transaction, whose coordinator
    /// already has this partition.
    pub(super) async fn append_in(
        &self,
        transaction: Option<Timestamp>,
        index: PartitionIndex,
        batch: &Bytes,
        deadline: Instant,
    ) -> Result<Offset, NotCommitted> {
        check_writable(self.node)?;
        let producer = BatchHeader::parse(batch).map_or(ProducerId::NONE, |it| it.producer_id);
        let is_idempotent = producer.is_request() || transaction.is_some();
        let mut leaders = self.node.peers.watch_leaders();
        let mut earlier = None;
        loop {
            let failure = match self.append_once(transaction, index, batch, deadline).await {
                Ok(offset) => return Ok(offset),
                Err(failure) => failure,
            };
            let may_retry = failure.code == ErrorCode::NotLeaderOrFollower
                && (!failure.is_unknown || is_idempotent);
            let outcome = failure.after(earlier);
            if !may_retry || !leaders.changed(deadline - RETRY_TIME_MIN).await {
                return Err(outcome);
            }
            earlier = Some(outcome);
        }
    }

    async fn append_once(
        &self,
        transaction: Option<Timestamp>,
        index: PartitionIndex,
        batch: &Bytes,
        deadline: Instant,
    ) -> Result<Offset, NotCommitted> {
        let topic = self.image()?;
        topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let local = self.node.partitions.get_by_id(topic.id, index);
        if let Some(local) = local.filter(|local| local.leadership().is_leader) {
            return append_here(self.node, self.caller, &local, transaction, batch, deadline).await;
        }
        let peers = &self.node.peers;
        let leader = peers.leader_elsewhere(topic.id, index);
        let leader = leader.ok_or(ErrorCode::NotLeaderOrFollower)?;
        let answer = peers.append_alone(leader, (topic.id, index), transaction, batch.clone());
        let failure = async {
            sleep_until(deadline.min(Instant::now() + RESPONSE_TIME_MIN)).await;
            let is_gone = || peers.leader_elsewhere(topic.id, index) != Some(leader);
            let timeout = deadline.saturating_duration_since(Instant::now());
            let is_gone = peers.watch_leaders().until(timeout, is_gone).await;
            if is_gone { ErrorCode::NotLeaderOrFollower } else { ErrorCode::RequestTimedOut }
        };
        tokio::select! {
            answer = answer => match answer {
                Ok(result) => result.map_err(of_the_wire),
                Err(_) => Err(NotCommitted::unknown(ErrorCode::NotLeaderOrFollower)),
            },
            code = failure => Err(NotCommitted::unknown(code)),
        }
    }
}

/// Errors: `POLICY_VIOLATION` during a restore.
pub(super) fn check_writable(node: &Node) -> Result<(), NotCommitted> {
    if node.follower.is_restoring() {
        return Err(NotCommitted {
            reason: READ_ONLY.to_owned(),
            ..ErrorCode::PolicyViolation.into()
        });
    }
    Ok(())
}

/// Appends a batch that another node has sent to this one.
pub fn append_request(node: Arc<Node>, append: Append) -> Appending {
    Box::pin(async move {
        let Append { topic, partition, batch, transaction, .. } = append;
        let local = node.partitions.get_by_id(topic, partition);
        let local = local.ok_or_else(|| on_the_wire(ErrorCode::NotLeaderOrFollower.into()))?;
        let deadline = Instant::now() + COMMIT_MAX;
        append_here(&node, &Caller::system("peer"), &local, transaction, &batch, deadline)
            .await
            .map_err(on_the_wire)
    })
}

async fn append_here(
    node: &Arc<Node>,
    caller: &Caller,
    partition: &Partition,
    transaction: Option<Timestamp>,
    batch: &Bytes,
    deadline: Instant,
) -> Result<Offset, NotCommitted> {
    if !partition.leadership().is_leader {
        // This includes a failed disk: another node is about to become the leader.
        return Err(ErrorCode::NotLeaderOrFollower.into());
    }
    let begun = Instant::now();
    let mut admission = partition.admit(Writer::Http)?;
    admission.transaction = transaction;
    let now = node.clock.now();
    let validated =
        validation::validate(node, caller, partition, &admission, batch, now, deadline).await;
    let validated = validated.map_err(|rejected| NotCommitted {
        reason: rejected.reason().to_owned(),
        ..rejected.code.into()
    })?;
    let ready = timeout_at(deadline, partition.wait_for_capacity(validated.batch.len())).await;
    ready.map_err(|_| ErrorCode::RequestTimedOut)?;
    let appended = partition.append(&admission, &validated, node.clock.steady());
    let appended = appended.map_err(|refused| refused.code())?;
    let committed = timeout_at(deadline, appended.ack).await;
    partition.traffic().write_latency.observe(begun.elapsed());
    match committed {
        Ok(Ok(())) => Ok(appended.base_offset),
        Ok(Err(code)) => Err(NotCommitted::unknown(code)),
        Err(_) => Err(NotCommitted::unknown(ErrorCode::RequestTimedOut)),
    }
}

fn on_the_wire(NotCommitted { code, is_unknown, reason }: NotCommitted) -> Refused {
    let value = code.code().into();
    Refused { code: if is_unknown { UNKNOWN } else { UNTOUCHED }, value, reason }
}

fn of_the_wire(Refused { code, value, reason }: Refused) -> NotCommitted {
    let known = i16::try_from(value).ok().and_then(ErrorCode::from_code);
    let known = known.unwrap_or(ErrorCode::UnknownServerError);
    match code {
        UNTOUCHED => NotCommitted { reason, ..known.into() },
        UNKNOWN => NotCommitted::unknown(known),
        // The node is starting.
        _ => ErrorCode::NotLeaderOrFollower.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_outcome_outlasts_rejected_retries() {
        let unknown = NotCommitted::unknown(ErrorCode::NotLeaderOrFollower);
        let [moved, invalid] =
            [ErrorCode::NotLeaderOrFollower, ErrorCode::InvalidRecord].map(NotCommitted::from);
        for (attempts, expected) in [
            ([&moved, &moved, &invalid], &invalid),
            ([&moved, &unknown, &moved], &unknown),
            ([&unknown, &moved, &invalid], &unknown),
        ] {
            let outcome =
                attempts.into_iter().fold(None, |earlier, it| Some(it.clone().after(earlier)));
            assert_eq!(outcome.as_ref(), Some(expected));
        }
    }

    #[test]
    fn refusals_round_trip_between_nodes() {
        let starting = Refused::new(u8::MAX, 0);
        assert_eq!(of_the_wire(starting), ErrorCode::NotLeaderOrFollower.into());
        for refused in [
            NotCommitted { reason: "no key".to_owned(), ..ErrorCode::InvalidRecord.into() },
            NotCommitted::unknown(ErrorCode::RequestTimedOut),
        ] {
            assert_eq!(of_the_wire(on_the_wire(refused.clone())), refused);
        }
    }
}
