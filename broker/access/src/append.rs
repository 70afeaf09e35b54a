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
use vltava_node::Kernel;
use vltava_node::partition::Partition;
use vltava_node::partition::admission::Writer;
use vltava_node::peers::appends::{Append, Appending, BatchRejection};
use vltava_node::router::{FailedAttempt, Location, Retry};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, ProducerId, Timestamp};
use vltava_protocol::record::BatchHeader;
use vltava_replication::replica::AppendRejection;

use super::restoring::READ_ONLY;
use super::{Topic, validation};
use crate::Node;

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

    /// Classifies the failure of an append. Only another leader can make its retry succeed.
    fn into_attempt(self) -> FailedAttempt<Self> {
        let is_temporary = self.code == ErrorCode::NotLeaderOrFollower;
        FailedAttempt { is_unknown: self.is_unknown, is_temporary, error: self }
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
        let retry = if is_idempotent { Retry::Idempotent } else { Retry::IfRejected };
        let mut attempts = self.node.router.write_attempts(retry, deadline - RETRY_TIME_MIN);
        loop {
            match self.append_once(transaction, index, batch, deadline).await {
                Ok(offset) => return Ok(offset),
                Err(failure) => attempts.retry_write(failure.into_attempt()).await?,
            }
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
        let Kernel { router, peers, .. } = &*self.node.kernel;
        let leader = match router.locate(topic.id, index) {
            Location::Here(local) => {
                return append_here(self.node, self.caller, &local, transaction, batch, deadline)
                    .await;
            }
            Location::At(leader) => leader,
            Location::Nowhere => return Err(ErrorCode::NotLeaderOrFollower.into()),
        };
        let response = peers.append_alone(leader, (topic.id, index), transaction, batch.clone());
        let failure = async {
            sleep_until(deadline.min(Instant::now() + RESPONSE_TIME_MIN)).await;
            let is_gone = || router.leader(topic.id, index) != Some(leader);
            let timeout = deadline.saturating_duration_since(Instant::now());
            let is_gone = peers.await_leadership(timeout, is_gone).await;
            if is_gone { ErrorCode::NotLeaderOrFollower } else { ErrorCode::RequestTimedOut }
        };
        tokio::select! {
            response = response => match response {
                Ok(result) => result.map_err(of_the_wire),
                Err(_) => Err(NotCommitted::unknown(ErrorCode::NotLeaderOrFollower)),
            },
            code = failure => Err(NotCommitted::unknown(code)),
        }
    }
}

/// Errors: `POLICY_VIOLATION` during a restore.
pub(super) fn check_writable(node: &Node) -> Result<(), NotCommitted> {
    if node.metadata.is_restoring() {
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
    let leadership = partition.leadership();
    if !leadership.is_leader {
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
    let appended = appended.map_err(|rejected| NotCommitted {
        // A replica that is fenced during the append may already have written the batch.
        is_unknown: matches!(rejected, AppendRejection::NotServing) && !leadership.is_offline,
        ..rejected.code().into()
    })?;
    let committed = timeout_at(deadline, appended.ack).await;
    partition.traffic().write_latency.observe(begun.elapsed());
    match committed {
        Ok(Ok(())) => Ok(appended.base_offset),
        Ok(Err(code)) => Err(NotCommitted::unknown(code)),
        Err(_) => Err(NotCommitted::unknown(ErrorCode::RequestTimedOut)),
    }
}

fn on_the_wire(NotCommitted { code, is_unknown, reason }: NotCommitted) -> BatchRejection {
    let value = code.code().into();
    BatchRejection { code: if is_unknown { UNKNOWN } else { UNTOUCHED }, value, reason }
}

fn of_the_wire(BatchRejection { code, value, reason }: BatchRejection) -> NotCommitted {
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
pub(crate) mod tests {
    use std::time::Duration;

    use tokio::sync::watch;
    use vltava_node::peers::events::LeaderWatch;
    use vltava_node::router::Attempts;

    use super::*;

    /// The error of a write whose attempts fail in this way. `None` if it is repeated after the last one.
    pub(crate) async fn error_after<E: Clone>(
        retry: Retry,
        failures: impl IntoIterator<Item = FailedAttempt<E>>,
    ) -> Option<E> {
        let changes = watch::Sender::new(());
        let deadline = Instant::now() + Duration::from_millis(300);
        let mut attempts = Attempts::new(LeaderWatch::new(changes.subscribe()), retry, deadline);
        for failed in failures {
            if let Err(error) = attempts.retry_write(failed).await {
                return Some(error);
            }
        }
        None
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_outcome_outlasts_rejected_retries() {
        let unknown = NotCommitted::unknown(ErrorCode::NotLeaderOrFollower);
        let [moved, invalid] =
            [ErrorCode::NotLeaderOrFollower, ErrorCode::InvalidRecord].map(NotCommitted::from);
        for (retry, attempts, expected) in [
            (Retry::IfRejected, [&moved, &moved, &invalid], Some(&invalid)),
            (Retry::IfRejected, [&moved, &unknown, &moved], Some(&unknown)),
            (Retry::Idempotent, [&moved, &unknown, &moved], None),
            (Retry::Idempotent, [&unknown, &moved, &invalid], Some(&unknown)),
        ] {
            let error = error_after(retry, attempts.map(|it| it.clone().into_attempt())).await;
            assert_eq!(error.as_ref(), expected);
        }
    }

    #[test]
    fn rejections_round_trip_between_nodes() {
        let starting = BatchRejection::new(u8::MAX, 0);
        assert_eq!(of_the_wire(starting), ErrorCode::NotLeaderOrFollower.into());
        for rejected in [
            NotCommitted { reason: "no key".to_owned(), ..ErrorCode::InvalidRecord.into() },
            NotCommitted::unknown(ErrorCode::RequestTimedOut),
        ] {
            assert_eq!(of_the_wire(on_the_wire(rejected.clone())), rejected);
        }
    }
}
