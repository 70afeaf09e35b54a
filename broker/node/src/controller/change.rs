//! Takes a change of the metadata to the leader of group 0, and repeats it while that leader changes.
//!
//! Each attempt decides again on the newest image, so no change is made twice. But an attempt with an unknown
//! outcome may have created the topic that its retry finds. So the errors of such a retry are not rejections.

use std::io::ErrorKind;
use std::time::Duration;

use tokio::time::Instant;
use vltava_metadata::decide::{ControlError, Decision, check};
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, NodeId};

use super::{Controller, audit, rejection};
use crate::partition::Leadership;
use crate::peers::messages::{AppendMetadata, MetadataAppend};
use crate::peers::request::PeerError;
use crate::router::{FailedAttempt, Retry};

/// How long a change waits for a leader of group 0.
const CONTROLLER_WAIT: Duration = Duration::from_secs(5);

/// A leader is about to be elected, or cannot be reached yet.
const NO_LEADER: ControlError = ControlError::Log(ErrorCode::NotController);

/// The response of a node that has appended nothing, because it does not lead or is transferring its
/// leadership. `NOT_CONTROLLER` does not say that: release 1.1 also returns it after an append.
const NOT_APPENDED: ErrorCode = ErrorCode::NotLeaderOrFollower;

/// The result of each item of a change.
type Results<T> = Vec<Result<T, ControlError>>;

impl Controller {
    /// Makes one change: decides on the newest image, appends the records, and waits until they are committed
    /// and applied here.
    pub(super) async fn change<T>(
        &self,
        decide: impl Fn(&MetadataImage) -> Vec<Decision<T>>,
    ) -> Result<Results<T>, ControlError> {
        self.within_deadline(self.change_in_turn(decide)).await
    }

    async fn change_in_turn<T>(
        &self,
        decide: impl Fn(&MetadataImage) -> Vec<Decision<T>>,
    ) -> Result<Results<T>, ControlError> {
        let _deciding = self.deciding.lock().await;
        let deadline = Instant::now() + CONTROLLER_WAIT;
        let mut attempts = self.router.write_attempts(Retry::Idempotent, deadline);
        loop {
            let tried = match self.group_zero.leadership() {
                leadership if leadership.is_leader => self.change_here(&decide).await.map(Some),
                Leadership { leader: Some(leader), .. } => self.change_on(leader, &decide).await,
                _ => Err(rejected(NO_LEADER)),
            };
            match tried {
                Ok(Some(mut results)) => {
                    for result in &mut results {
                        if let Err(error) = result {
                            *error = attempts.unknown_or(error.clone());
                        }
                    }
                    return Ok(results);
                }
                Ok(None) => {}
                Err(failed) => attempts.retry_write(failed).await?,
            }
        }
    }

    /// Makes a change on this node, which leads group 0.
    pub(super) async fn change_here<T>(
        &self,
        decide: impl Fn(&MetadataImage) -> Vec<Decision<T>>,
    ) -> Result<Results<T>, FailedAttempt<ControlError>> {
        let _appending = self.appending.lock().await;
        let epoch = self.wait_until_applied().await.map_err(rejected)?;
        let (records, results) = self.decided(&self.image(), decide).map_err(rejected)?;
        let failed = if records.is_empty() { rejected } else { unknown };
        self.attempt_append(epoch, &records).await?;
        self.wait_for_image().await.map_err(failed)?;
        Ok(results)
    }

    /// Appends records, and waits until they are committed.
    pub(super) async fn attempt_append(
        &self,
        epoch: LeaderEpoch,
        records: &[MetadataRecord],
    ) -> Result<(), FailedAttempt<ControlError>> {
        if let Err(reason) = check::check(&self.image(), records) {
            tracing::error!(%reason, "rejected a metadata change that no node could apply");
            return Err(rejected(ControlError::InvalidRecord(reason.to_string())));
        }
        let mut acks = Vec::with_capacity(records.len());
        for batch in audit::batches(records) {
            let appended = self.append_batch(epoch, batch).await;
            acks.push(appended.map_err(|error| of_append(error, acks.len()))?);
        }
        for ack in acks {
            ack.await.map_err(|code| unknown(rejection(code)))?;
        }
        Ok(())
    }

    /// Makes a change through the leader of group 0. Returns `None` if other changes came first, after they
    /// are applied on this node.
    async fn change_on<T>(
        &self,
        leader: NodeId,
        decide: impl Fn(&MetadataImage) -> Vec<Decision<T>>,
    ) -> Result<Option<Results<T>>, FailedAttempt<ControlError>> {
        let image = self.image();
        let (records, results) = self.decided(&image, decide).map_err(rejected)?;
        let request = AppendMetadata { at: image.applied, records };
        let is_appended = self.append_on(leader, &request).await?;
        Ok(is_appended.then_some(results))
    }

    /// Returns whether the leader has appended the records, once this node has applied the leader's log.
    async fn append_on(
        &self,
        leader: NodeId,
        request: &AppendMetadata,
    ) -> Result<bool, FailedAttempt<ControlError>> {
        let has_records = !request.records.is_empty();
        let (end, is_appended) = match self.peers.ask(leader, request).await {
            Ok(MetadataAppend::Appended { end }) => (end, true),
            Ok(MetadataAppend::Behind { end }) => (end, false),
            Err(error) => {
                tracing::debug!(%leader, %error, "cannot append at the metadata leader");
                return Err(of_peer(&error, has_records));
            }
        };
        let failed = if is_appended && has_records { unknown } else { rejected };
        let reached = self.loader.reached(end).await;
        reached.map_err(|error| failed(ControlError::Follow(error.to_string())))?;
        Ok(is_appended)
    }
}

/// The attempt has appended nothing.
pub(super) fn rejected(error: ControlError) -> FailedAttempt<ControlError> {
    FailedAttempt { is_unknown: false, is_temporary: error == NO_LEADER, error }
}

/// The records of the attempt may be in the log.
fn unknown(error: ControlError) -> FailedAttempt<ControlError> {
    FailedAttempt { is_unknown: true, ..rejected(error) }
}

/// The append of a batch has failed, after the `earlier` batches of its change were appended.
fn of_append(error: ControlError, earlier: usize) -> FailedAttempt<ControlError> {
    // After an error of the storage, this batch may be in the log too.
    if earlier == 0 && error == NO_LEADER { rejected(error) } else { unknown(error) }
}

/// The error for the node that has sent the records. Release 1.1 would not retry after [`NOT_APPENDED`].
pub(super) fn for_peer(
    failed: FailedAttempt<ControlError>,
    version: ClusterVersion,
) -> ControlError {
    if failed.error == NO_LEADER && !failed.is_unknown && version >= ClusterVersion::V7 {
        ControlError::Log(NOT_APPENDED)
    } else {
        failed.error
    }
}

fn of_peer(error: &PeerError, has_records: bool) -> FailedAttempt<ControlError> {
    let (code, may_be_appended) = match error {
        PeerError::Rejected(rejection) if rejection.code() == NOT_APPENDED => {
            (ErrorCode::NotController, false)
        }
        // Any other error does not say whether the leader has failed before or after its append.
        PeerError::Rejected(rejection) => (rejection.code(), true),
        PeerError::NoResponse(cause) if cause.kind() == ErrorKind::TimedOut => {
            (ErrorCode::RequestTimedOut, true)
        }
        PeerError::NoResponse(_) => (ErrorCode::NotController, error.is_response_lost()),
    };
    let failed = if may_be_appended && has_records { unknown } else { rejected };
    failed(ControlError::Log(code))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::tests::error_after;

    #[tokio::test(start_paused = true)]
    async fn handover_before_the_first_append_does_not_hide_a_rejection() {
        let exists = || ControlError::Exists("orders".into());
        let remote =
            |failed, version| of_peer(&PeerError::Rejected(for_peer(failed, version).into()), true);
        let failed_disk = || ControlError::Log(ErrorCode::KafkaStorageError);
        for (first, expected) in [
            (of_append(NO_LEADER, 0), exists()),
            (of_append(NO_LEADER, 1), NO_LEADER),
            (remote(of_append(NO_LEADER, 0), ClusterVersion::V7), exists()),
            (remote(of_append(NO_LEADER, 1), ClusterVersion::V7), NO_LEADER),
            (remote(of_append(NO_LEADER, 0), ClusterVersion::V6), NO_LEADER),
            (remote(of_append(failed_disk(), 0), ClusterVersion::V7), failed_disk()),
        ] {
            let error = error_after(Retry::Idempotent, [first.clone(), rejected(exists())]).await;
            assert_eq!(error, Some(expected), "{first:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rejection_is_reported_only_if_no_earlier_attempt_may_be_in_the_log() {
        let no_response = |kind: ErrorKind| PeerError::NoResponse(kind.into());
        let deposed = || PeerError::Rejected(ErrorCode::NotController.into());
        let exists = || ControlError::Exists("orders".into());
        for (first, has_records, expected) in [
            (no_response(ErrorKind::ConnectionRefused), true, exists()),
            (no_response(ErrorKind::UnexpectedEof), true, NO_LEADER),
            (no_response(ErrorKind::UnexpectedEof), false, exists()),
            (no_response(ErrorKind::TimedOut), true, ControlError::Log(ErrorCode::RequestTimedOut)),
            (deposed(), true, NO_LEADER),
            (deposed(), false, exists()),
        ] {
            let failures = [of_peer(&first, has_records), rejected(exists())];
            let error = error_after(Retry::Idempotent, failures).await;
            assert_eq!(error, Some(expected), "{first:?}, {has_records}");
        }
    }
}
