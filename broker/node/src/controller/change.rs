//! Takes a change of the metadata to the leader of group 0, and repeats it while that leader changes.
//!
//! Each attempt decides again on the newest image, so no change is made twice. But an attempt with an unknown
//! outcome may have created the topic that its retry finds. So the errors of such a retry are not rejections.

use std::io::ErrorKind;
use std::time::Duration;

use tokio::time::Instant;
use vltava_metadata::MetadataImage;
use vltava_metadata::decide::{ControlError, Decision};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::NodeId;

use super::Controller;
use crate::partition::Leadership;
use crate::peers::messages::{AppendMetadata, MetadataAppend};
use crate::peers::request::PeerError;
use crate::router::{FailedAttempt, Retry};

/// How long a change waits for a leader of group 0.
const CONTROLLER_WAIT: Duration = Duration::from_secs(5);

/// A leader is about to be elected, or cannot be reached yet.
const NO_LEADER: ControlError = ControlError::Log(ErrorCode::NotController);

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
        self.append_all(epoch, &records).await.map_err(failed)?;
        self.wait_for_image().await.map_err(failed)?;
        Ok(results)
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
        let reached = self.follower.reached(end).await;
        reached.map_err(|error| failed(ControlError::Follow(error.to_string())))?;
        Ok(is_appended)
    }
}

/// The attempt has appended nothing.
fn rejected(error: ControlError) -> FailedAttempt<ControlError> {
    FailedAttempt { is_unknown: false, is_temporary: error == NO_LEADER, error }
}

/// The records of the attempt may be in the log.
fn unknown(error: ControlError) -> FailedAttempt<ControlError> {
    FailedAttempt { is_unknown: true, ..rejected(error) }
}

fn of_peer(error: &PeerError, has_records: bool) -> FailedAttempt<ControlError> {
    let (code, may_be_appended) = match error {
        // The leader's error does not say whether it has failed before or after its append.
        PeerError::Refused(refusal) => (refusal.code(), true),
        PeerError::Unanswered(cause) if cause.kind() == ErrorKind::TimedOut => {
            (ErrorCode::RequestTimedOut, true)
        }
        PeerError::Unanswered(_) => (ErrorCode::NotController, error.is_response_lost()),
    };
    let failed = if may_be_appended && has_records { unknown } else { rejected };
    failed(ControlError::Log(code))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::tests::error_after;

    #[tokio::test(start_paused = true)]
    async fn rejection_is_reported_only_if_no_earlier_attempt_may_be_in_the_log() {
        let unanswered = |kind: ErrorKind| PeerError::Unanswered(kind.into());
        let deposed = || PeerError::Refused(ErrorCode::NotController.into());
        let exists = || ControlError::Exists("orders".into());
        for (first, has_records, expected) in [
            (unanswered(ErrorKind::ConnectionRefused), true, exists()),
            (unanswered(ErrorKind::UnexpectedEof), true, NO_LEADER),
            (unanswered(ErrorKind::UnexpectedEof), false, exists()),
            (unanswered(ErrorKind::TimedOut), true, ControlError::Log(ErrorCode::RequestTimedOut)),
            (deposed(), true, NO_LEADER),
            (deposed(), false, exists()),
        ] {
            let failures = [of_peer(&first, has_records), rejected(exists())];
            let error = error_after(Retry::Idempotent, failures).await;
            assert_eq!(error, Some(expected), "{first:?}, {has_records}");
        }
    }
}
