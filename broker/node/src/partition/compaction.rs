//! Compaction of a partition's log on this node, and when tombstones may be removed.

use std::sync::atomic::Ordering;

use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_storage::compaction::{CompactionError, Pace};
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::{CompactionState, PartitionLog};

use super::{AckFuture, Partition, wait};

/// After this many failed compactions in a row, the failure counts as lasting.
const FAILURES_MAX: u64 = 5;

/// The result of a compaction.
#[derive(Clone, Copy, Debug)]
pub struct CompactionResult {
    pub read_bytes: u64,
    pub written_bytes: u64,
}

impl Partition {
    /// Whether the log is compacted. Internal topics are not: their owners keep them short.
    pub fn is_compacted(&self) -> bool {
        !self.is_internal() && self.config.read().cleanup_policy.compact
    }

    /// What a compaction would find. `None` if the replica is out of service.
    pub fn compaction_state(&self, now: Timestamp) -> Option<CompactionState> {
        let lag_ms = self.config.read().min_compaction_lag_ms;
        let replica = self.replica.lock();
        replica.log().map(|log| log.compaction_state(now, lag_ms))
    }

    /// Completes the newest segment if `max.compaction.lag.ms` has passed since its first record.
    pub fn roll_if_overdue(&self, now: Timestamp) {
        let lag_ms = self.config.read().max_compaction_lag_ms;
        self.with_log(|log| log.roll_if_overdue(now, lag_ms));
    }

    /// Completes the newest segment if it has at least `bytes_min`, and more than the rest of the log. A
    /// compaction is then due, and rewrites less than twice what is new.
    pub fn roll_if_dominant(&self, now: Timestamp, bytes_min: u64) {
        let view = self.view();
        // A segment that could not be compacted would count again in each pass.
        if self.config.read().min_compaction_lag_ms > 0
            || view.last_stable_offset < view.high_watermark
        {
            return;
        }
        self.with_log(|log| {
            let state = log.compaction_state(now, 0);
            if state.waiting_bytes > bytes_min.max(state.clean_bytes + state.dirty_bytes) {
                log.roll_if_overdue(now, i64::MIN);
            }
        });
    }

    /// The disk space in bytes that a compaction waits for, if one does.
    pub fn compaction_needs(&self) -> Option<u64> {
        Some(self.compaction_needs.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Sets [`Partition::compaction_needs`].
    pub(crate) fn set_compaction_needs(&self, bytes: Option<u64>) {
        self.compaction_needs.store(bytes.unwrap_or(0), Ordering::Relaxed);
    }

    /// Whether the compaction keeps failing, other than for space or damage.
    pub fn keeps_failing_compaction(&self) -> bool {
        self.compaction_failures.load(Ordering::Relaxed) >= FAILURES_MAX
    }

    /// Counts a failed compaction, or ends a series of them.
    pub(crate) fn note_compaction(&self, has_failed: bool) {
        if has_failed {
            self.compaction_failures.fetch_add(1, Ordering::Relaxed);
        } else {
            self.compaction_failures.store(0, Ordering::Relaxed);
        }
    }

    /// See [`PartitionLog::is_deletion_blocked`].
    pub(crate) fn is_deletion_blocked(&self) -> bool {
        self.replica.lock().log().is_some_and(PartitionLog::is_deletion_blocked)
    }

    /// Compacts the log, by the wall clock `now`. Blocks for long, but takes the partition's lock only at the
    /// start and at the end. `None` if nothing could be compacted.
    pub fn compact(
        &self,
        now: Timestamp,
        steady: Timestamp,
        keys_max: usize,
        pace: &mut dyn Pace,
    ) -> Result<Option<CompactionResult>, CompactionError> {
        let lag_ms = self.config.read().min_compaction_lag_ms;
        let begun = {
            let replica = self.replica.lock();
            replica.log().and_then(|log| log.begin_compaction(now, lag_ms))
        };
        let Some(compaction) = begun else { return Ok(None) };
        let compacted = compaction.run(keys_max, pace)?;
        let (read_bytes, written_bytes) = (compacted.read_bytes, compacted.written_bytes);
        let is_done = self.with_log(|log| log.finish_compaction(compacted, steady));
        Ok((is_done == Some(true)).then_some(CompactionResult { read_bytes, written_bytes }))
    }

    /// Deletes what earlier compactions have replaced.
    pub fn release_compacted(&self, steady: Timestamp) {
        let is_away = |replica: ReplicaId| {
            let assignment = self.assignment.read();
            let host = assignment.iter().find(|(known, _)| *known == replica);
            host.is_some_and(|(_, node)| !self.peers.is_alive(*node))
        };
        self.with_replica(|replica| replica.release_compacted(steady, is_away));
    }

    /// Records how far another replica has compacted its log. Returns whether this node leads.
    pub fn note_compacted(&self, replica: ReplicaId, end: Offset) -> bool {
        let leadership = self.leadership();
        if leadership.is_leader {
            self.compacted_replicas.lock().note(leadership.epoch, replica, end);
        }
        leadership.is_leader
    }

    /// On a leader: allows the removal of tombstones that all replicas have compacted, and that consumers had
    /// `delete.retention.ms` to read since. Returns their offset.
    pub fn drop_tombstones(&self, state: &CompactionState, steady: Timestamp) -> Option<Offset> {
        let leadership = self.leadership();
        if !leadership.is_leader || !leadership.confirmed {
            return None;
        }
        let retention_ms = self.config.read().delete_retention_ms;
        let dropped = self.view().tombstones_dropped;
        let all: Vec<_> = self.assignment.read().iter().map(|(replica, _)| *replica).collect();
        let mut replicas = self.compacted_replicas.lock();
        replicas.note(leadership.epoch, self.replica_id(), state.end);
        let offset =
            replicas.removable(leadership.epoch, all, state, dropped, retention_ms, steady)?;
        drop(replicas);
        self.propose_drop_tombstones(offset).is_ok().then_some(offset)
    }

    fn propose_drop_tombstones(&self, offset: Offset) -> Result<AckFuture, ErrorCode> {
        self.drive(|replica, output| match replica.propose_drop_tombstones(offset, output) {
            Ok(info) => Ok(wait(replica, &info, 1)),
            Err(rejected) => Err(rejected.code()),
        })
    }
}
