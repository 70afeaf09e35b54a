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
        let (mut next, end) = (from.max(log.first_index()), log.last_index().next());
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
        let (disk, durable) = (self.disk.clone(), self.durable(replica));
        Some(DamagedLog { disk, replica, config, state, durable })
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
        // Before cluster version 6, the metadata does not raise its bound. This one has the same margin, for
        // the records that only other replicas had.
        let offset_bound = offset_bound.max(intact.estimated_end + OFFSETS_SKIPPED / 2);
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
