//! The files of a damaged replica that an operator continues from its intact part.

use std::io;
use std::time::{Duration, Instant};

use vltava_coordinator::snapshot::Snapshots;
use vltava_protocol::ids::{Offset, TopicPartition};
use vltava_replication::replica::unclean_recovery::continue_alone;
use vltava_storage::flush::FlushItem;
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::{LogConfig, OFFSETS_SKIPPED, PartitionLog};
use vltava_storage::recovery::{DamagedLog, IntactPart, RecoverError};
use vltava_storage::state::ReplicaState;

use super::LogDir;

/// How long the flusher may take to write a row.
const FLUSH_MAX: Duration = Duration::from_secs(10);
/// How much a verification reads at a time.
const VERIFY_BYTES: u64 = 1 << 20;

impl LogDir {
    /// Notes the replicas that were out of service at the last stop, before any log is opened.
    pub fn note_fenced(&self, replicas: impl IntoIterator<Item = ReplicaId>) {
        self.fenced.lock().extend(replicas.into_iter().map(|replica| (replica, LogIndex(0))));
    }

    /// Verifies all batches of a log that was out of service at the last stop. Recovery does not read them,
    /// so the replica could lead again, fail at the same batch, and never report its intact part. After an
    /// error, the next call continues there. Blocks on the disk.
    pub(super) fn verify_fenced(&self, log: &PartitionLog) -> Result<(), RecoverError> {
        let replica = log.replica();
        let Some(from) = self.fenced.lock().get(&replica).copied() else { return Ok(()) };
        let mut next = from.max(log.first_index());
        let end = log.last_index().next();
        while next < end {
            let batches = log.batches(next..end, VERIFY_BYTES)?;
            next = batches.last().map_or(end, |(index, ..)| index.next());
            self.fenced.lock().insert(replica, next);
        }
        self.fenced.lock().remove(&replica);
        Ok(())
    }

    /// The log of a replica that recovery found, unless it has been opened.
    pub fn damaged_log(&self, replica: ReplicaId, config: LogConfig) -> Option<DamagedLog> {
        let state = self.recovered.lock().replicas.get(&replica).cloned()?;
        let disk = self.disk.clone();
        let durable = self.durable(replica);
        Some(DamagedLog { disk, replica, config, state, durable })
    }

    /// A bound of the offsets that `vltava log repair` has discarded. Opening the log removes them from its
    /// files, so this must be called first. Blocks on the disk.
    pub(super) fn bound_of_discarded(&self, replica: ReplicaId, config: LogConfig) -> Offset {
        let log = self.damaged_log(replica, config).filter(|it| it.state.vote_suspended.is_some());
        // If the segments cannot be read, opening the log reports that.
        log.and_then(|it| it.estimated_end().ok()).map_or(Offset::ZERO, bound_above)
    }

    /// Keeps the segments of the log as an abandoned replica, and opens it as that of the only voter. It ends
    /// after `intact`, and then skips at least the offsets before `offset_bound`. It counts as damaged until
    /// the flush items of the result are durable, also after an error. Blocks on the disk, and calls
    /// `pause` while it waits for the flusher.
    pub fn continue_from(
        &self,
        mut damaged: DamagedLog,
        tp: &TopicPartition,
        intact: IntactPart,
        offset_bound: Offset,
        pause: impl FnMut(),
    ) -> Result<PartitionLog, RecoverError> {
        let replica = damaged.replica;
        self.keep_copy(replica, &tp.topic, tp.partition).map_err(io::Error::other)?;
        // They may include records after the damage, whose offsets are about to count as committed again.
        Snapshots::new(self.disk.clone(), self.queue.clone(), replica).remove_all()?;
        damaged.begin_cut()?;
        self.save_row(replica, damaged.state.clone(), pause)?;
        let mut log = damaged.cut(intact)?;
        let term = log.state().vote.term;
        let offset_bound = offset_bound.max(bound_above(intact.estimated_end));
        continue_alone(&mut log, term, offset_bound).map_err(io::Error::other)?;
        self.recovered.lock().replicas.remove(&replica);
        Ok(log)
    }

    /// Replaces the row of a log that is not open, and blocks until it is durable.
    fn save_row(
        &self,
        replica: ReplicaId,
        state: ReplicaState,
        mut pause: impl FnMut(),
    ) -> io::Result<()> {
        self.recovered.lock().replicas.insert(replica, state.clone());
        *self.awaited.lock() = Some(replica);
        // The tickets of an open replica are higher.
        let ticket = FlushItem::Ticket { replica, ticket: 0 };
        self.queue.push([FlushItem::State { replica, state }, ticket]);
        let deadline = Instant::now() + FLUSH_MAX;
        while self.awaited.lock().is_some() {
            if Instant::now() >= deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            pause();
        }
        Ok(())
    }

    /// Notes the tickets that a round of the flusher has completed.
    pub fn on_completed(&self, tickets: &[(ReplicaId, u64)]) {
        self.awaited.lock().take_if(|awaited| tickets.contains(&(*awaited, 0)));
    }
}

/// Before cluster version 6, the metadata does not raise its bound of the offsets. This one has the same
/// margin, for the records that the estimate misses.
fn bound_above(estimated_end: Offset) -> Offset {
    estimated_end + OFFSETS_SKIPPED / 2
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use vltava_metadata::image::PartitionImage;
    use vltava_protocol::ids::{NodeId, PartitionIndex, TopicId};
    use vltava_storage::disk::sim::SimDisk;
    use vltava_storage::wal::{WalConfig, recover_cut};

    use super::*;
    use crate::log_dir::LogDirConfig;

    #[test]
    fn repaired_log_skips_the_offsets_after_its_damage() {
        let replica = ReplicaId(1000);
        let key = (TopicId::ZERO, PartitionIndex(0));
        let image = PartitionImage::new(vec![(replica, NodeId(1))]);
        let disk = SimDisk::new(1);
        let config = LogConfig::default();
        let wal =
            WalConfig { first_file_bytes: 16 << 10, file_bytes: 64 << 10, ..WalConfig::default() };
        let start = |disk: &SimDisk| {
            let config = LogDirConfig { wal, ..LogDirConfig::new(NodeId(1)) };
            LogDir::open(Arc::new(disk.clone()), config).unwrap()
        };
        let mut opened = start(&disk);
        let (mut log, _) = opened.log_dir.open_log(replica, key, &image, config).unwrap();
        log.skip_offsets_to(Offset(2 * OFFSETS_SKIPPED)).unwrap();
        opened.log_dir.queue.push(log.take_flush_items());
        opened.flusher.round().unwrap();

        // After this start, the write-ahead files no longer restore the batches.
        let disk = disk.crash();
        let damaged = start(&disk).log_dir.damaged_log(replica, config).unwrap();
        let mut paths = disk.tree().into_keys();
        let segment = paths.find(|path| path.extension().is_some_and(|it| it == "log")).unwrap();
        // This is in a timestamp of the first batch.
        assert!(disk.corrupt(&segment, 64 + 30));
        let intact = damaged.intact_part().unwrap().unwrap();
        assert_eq!(intact.end_offset, Offset::ZERO);
        recover_cut(Arc::new(disk.clone()), wal, &[(replica, intact.place)].into()).unwrap();

        let (log, _) = start(&disk).log_dir.open_log(replica, key, &image, config).unwrap();
        assert_eq!(log.end_offset(), Offset(3 * OFFSETS_SKIPPED));
    }
}
