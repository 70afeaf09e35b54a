//! Gives the [checks of the disk](crate::log_dir::health) their measurements, and logs their results.

use tokio::time::Instant;
use vltava_storage::flusher::FlushProgress;
use vltava_storage::ids::ReplicaId;

use super::Partitions;
use crate::peers::disk_stall::DiskStall;

impl Partitions {
    /// Checks whether the disk is slow or stalled. Call this at every tick. It touches no file, and waits for
    /// no replica.
    pub fn check_disk(&self) {
        let needs_locks = self.log_dir.watch.lock().needs_locks();
        let locks = if needs_locks { self.lock_holders() } else { Vec::new() };
        let before = self.log_dir.health();
        let progress = self.flush_progress();
        let read = self.log_dir.reads.oldest();
        let health = self.log_dir.watch.lock().check(Instant::now(), progress, &locks, read);

        let path = self.config.flags.data_dir.display();
        if health.is_slow() && !before.is_slow() {
            tracing::warn!(%path, "the disk is slow: other nodes should lead until it has recovered");
        }
        if health.is_stalled() && !before.is_stalled() {
            tracing::error!(%path, blocked_s = health.blocked_for.as_secs(), "the disk has stalled");
        }
        if before.is_stalled() && !health.is_stalled() {
            tracing::warn!(%path, blocked_s = before.blocked_for.as_secs(), "the stall of the disk has ended");
        }
        if before.is_slow() && !health.is_slow() {
            tracing::info!(%path, "the disk is no longer slow");
        }
    }

    /// The stall of the disk, if it had one at the last check.
    pub fn disk_stall(&self) -> Option<DiskStall> {
        let health = self.log_dir.health();
        health.is_stalled().then(|| DiskStall {
            path: self.config.flags.data_dir.display().to_string(),
            blocked_s: health.blocked_for.as_secs(),
        })
    }

    /// The work that waits for the disk. A failed or a full disk is reported as such.
    fn flush_progress(&self) -> FlushProgress {
        let progress = self.log_dir.queue.progress();
        if self.is_disk_failed() {
            FlushProgress::default()
        } else if self.log_dir.disk.is_short() {
            // The queue may wait for space.
            let completed_bytes = progress.completed_bytes + progress.queued_bytes;
            FlushProgress { completed_bytes, queued_bytes: 0, ..progress }
        } else if self.log_dir.flush_failure.lock().is_some() {
            // The retries count as one round, or each of them would begin a new wait.
            FlushProgress { round: Some(u64::MAX), ..progress }
        } else {
            progress
        }
    }

    fn lock_holders(&self) -> Vec<(ReplicaId, u64)> {
        let table = self.table.read();
        let replicas = table.replicas.iter();
        replicas.filter_map(|(id, partition)| Some((*id, partition.lock_holder()?))).collect()
    }
}
