//! The changes that tiered storage makes to a partition.

use std::sync::atomic::Ordering;
use std::time::Duration;

use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_remote::keeper::Keeper;
use vltava_remote::pack::PartitionKey;
use vltava_remote::upload::settled_epoch;
use vltava_storage::remote_index::RemoteSegment;

use super::{Partition, wait};

/// How often a committed entry is checked until it is applied, which wakes no watcher.
const APPLY_INTERVAL: Duration = Duration::from_millis(5);

impl Partition {
    /// What identifies this partition in the object store.
    pub fn remote_key(&self) -> PartitionKey {
        PartitionKey { topic: self.topic_id(), partition: self.tp().partition }
    }

    /// Starts or stops rejecting records as if the disk were full.
    pub fn set_awaits_uploads(&self, awaits: bool) {
        self.awaits_uploads.store(awaits, Ordering::Relaxed);
    }

    /// Commits the upload of a segment, or its loss, and waits until this replica has applied that.
    pub async fn commit_remote(&self, segment: RemoteSegment) -> Result<(), ErrorCode> {
        let (index, committed) = self.drive(|replica, output| {
            let proposed = if segment.is_lost {
                replica.propose_loss(segment, output)
            } else {
                replica.propose_uploaded(segment, output)
            };
            proposed.map(|info| (info.index, wait(replica, &info, 1))).map_err(|it| it.code())
        })?;
        committed.await?;
        let applied = || self.replica.lock().log().map(|log| log.state().vote.commit);
        while applied().ok_or(ErrorCode::NotLeaderOrFollower)? < index {
            tokio::time::sleep(APPLY_INTERVAL).await;
        }
        Ok(())
    }

    /// Deletes the records that this leader has only in the store, and returns the proposed log start.
    pub fn close_remote(&self) -> Option<Offset> {
        self.drive(|replica, output| {
            settled_epoch(replica)?;
            replica.propose_closing(output).ok()?
        })
    }

    /// Deletes the uploaded local segments that `keeper` allows, and returns the end of all that are due.
    /// Blocks on the disk, and wakes no quiescent group.
    pub fn apply_local_retention(
        &self,
        keeper: &Keeper,
        may_lack_store: bool,
        now: Timestamp,
    ) -> Offset {
        let kept_from = keeper.kept_from();
        let has_bad_object = may_lack_store || keeper.suspects_objects();
        let (ms, bytes) = self.config().local_retention();
        let due = self.with_log(|log| {
            log.set_has_bad_object(has_bad_object);
            log.apply_local_retention_before(kept_from, now, ms, bytes)
        });
        due.unwrap_or_default()
    }

    /// Whether local retention would delete records that are not uploaded.
    pub fn is_upload_due(&self, now: Timestamp) -> bool {
        let (ms, bytes) = self.config().local_retention();
        self.replica.lock().log().is_some_and(|log| log.is_upload_due(now, ms, bytes))
    }
}
