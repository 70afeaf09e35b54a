//! Abandoned replicas: those that the cluster no longer uses, and that may have the last copy of records.
//!
//! **Invariant:** the node never deletes anything in the directory `abandoned`. Only an operator does.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use vltava_base::telemetry::failures::Failures;
use vltava_metadata::image::{is_loss_between, keeps_metadata};
use vltava_protocol::ids::{METADATA_TOPIC, PartitionIndex};
use vltava_storage::abandoned::{KeepError, keep, size_bytes};
use vltava_storage::disk::Disk;
use vltava_storage::ids::ReplicaId;
use vltava_storage::paths::{ABANDONED_DIR, replica_dir};

use super::LogDir;

/// How many characters of a topic's name are used, so that the name of a directory has at most 255 bytes.
const TOPIC_CHARS_MAX: usize = 200;

impl LogDir {
    /// Moves the segments of a replica that is out of service to `abandoned/TOPIC-PARTITION-REPLICA`, and
    /// deletes the rest of it. After an error, the replica stays where it is, and the next start finds it
    /// again. Blocks on the disk.
    pub fn move_aside(&self, replica: ReplicaId, topic: &str, partition: PartitionIndex) {
        match self.keep_copy(replica, topic, partition) {
            Ok(()) => self.delete(replica),
            Err(error) => {
                let dir = replica_dir(replica);
                tracing::error!(
                    %topic, %partition, dir = %dir.display(), %error,
                    "cannot move an abandoned replica aside; it stays in place until the next start"
                );
                self.recovered.lock().replicas.remove(&replica);
                self.note_abandoned(dir);
            }
        }
    }

    /// Like [`LogDir::move_aside`], but the replica stays. Its log can then be truncated without a loss.
    pub fn keep_copy(
        &self,
        replica: ReplicaId,
        topic: &str,
        partition: PartitionIndex,
    ) -> Result<(), KeepError> {
        let kept = keep(&*self.disk, replica, &dir_name(replica, topic, partition));
        if matches!(kept, Err(KeepError::Sync(_))) {
            self.queue.poison();
        }
        if let Some(dir) = kept? {
            tracing::warn!(
                %topic, %partition, dir = %dir.display(),
                "keeping an abandoned replica, which may have records that no other replica has"
            );
            self.note_abandoned(dir);
        }
        Ok(())
    }

    /// Removes all replicas of the metadata that recovery found, except for the `present` one.
    pub fn remove_lost_controllers(&self, present: ReplicaId) {
        for (lost, _) in self.take_found(|replica| keeps_metadata(replica) && replica != present) {
            self.remove_lost_controller(lost, present);
        }
    }

    /// Removes a replica of the metadata that `present` has replaced. A quorum has assigned `present`, so it
    /// has all committed records of `lost`, unless the metadata was recovered in between.
    pub fn remove_lost_controller(&self, lost: ReplicaId, present: ReplicaId) {
        if is_loss_between(lost, present) {
            self.move_aside(lost, METADATA_TOPIC, PartitionIndex(0));
        } else {
            self.delete(lost);
        }
    }

    /// The directories of the abandoned replicas that no operator has deleted yet, with their sizes in bytes,
    /// or `None` for an unreadable one. The paths are relative to the data directory. Blocks on the disk if
    /// there are any.
    pub fn abandoned(&self) -> BTreeMap<PathBuf, Option<u64>> {
        // The lock is not held while the disk is read. A directory that is noted meanwhile is not judged.
        let known: Vec<_> = self.abandoned.lock().keys().cloned().collect();
        if !known.is_empty()
            && let Ok(names) = self.disk.list(Path::new(ABANDONED_DIR))
        {
            let present: BTreeSet<_> =
                names.iter().map(|name| Path::new(ABANDONED_DIR).join(name)).collect();
            let mut abandoned = self.abandoned.lock();
            for dir in known {
                if dir.starts_with(ABANDONED_DIR) && !present.contains(&dir) {
                    abandoned.remove(&dir);
                }
            }
        }
        self.abandoned.lock().clone()
    }

    fn note_abandoned(&self, dir: PathBuf) {
        let bytes = size_bytes(&*self.disk, &dir).ok();
        self.abandoned.lock().insert(dir, bytes);
    }
}

/// The abandoned replicas of earlier runs, with their sizes. The node also starts if they are unreadable.
pub(super) fn find(disk: &dyn Disk, failures: &Failures) -> BTreeMap<PathBuf, Option<u64>> {
    let names = disk.list(Path::new(ABANDONED_DIR)).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot list the abandoned replicas");
        failures.note_final("list the abandoned replicas");
        Vec::new()
    });
    let with_size = |name: String| {
        let dir = Path::new(ABANDONED_DIR).join(name);
        let bytes = size_bytes(disk, &dir).ok();
        (dir, bytes)
    };
    names.into_iter().map(with_size).collect()
}

/// The name of a replica's directory in `abandoned`.
pub fn dir_name(replica: ReplicaId, topic: &str, partition: PartitionIndex) -> String {
    let is_plain = |letter: &char| letter.is_ascii_alphanumeric() || "._-".contains(*letter);
    // A shell's `*` would skip a name that starts with a dot.
    let letters = topic.chars().filter(is_plain).skip_while(|letter| *letter == '.');
    let topic: String = letters.take(TOPIC_CHARS_MAX).collect();
    format!("{topic}-{partition}-{}", replica.0)
}

#[cfg(test)]
mod tests;
