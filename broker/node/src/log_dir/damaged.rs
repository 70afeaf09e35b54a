//! The files of a damaged replica that an operator continues from its intact part.

use std::io;
use std::time::{Duration, Instant};

use vltava_coordinator::snapshot::Snapshots;
use vltava_protocol::ids::{Offset, TopicPartition};
use vltava_replication::replica::unclean_recovery::continue_alone;
use vltava_storage::flush::FlushItem;
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::{LogConfig, PartitionLog};
use vltava_storage::recovery::{DamagedLog, IntactPart, RecoverError};
use vltava_storage::state::ReplicaState;

use super::LogDir;

/// How long the flusher may take to write a row.
const FLUSH_MAX: Duration = Duration::from_secs(10);
const FLUSH_PAUSE: Duration = Duration::from_millis(1);

impl LogDir {
    /// The log of a replica that recovery found, unless it has been opened.
    pub fn damaged_log(&self, replica: ReplicaId, config: LogConfig) -> Option<DamagedLog> {
        let state = self.recovered.lock().replicas.get(&replica).cloned()?;
        let (disk, durable) = (self.disk.clone(), self.durable(replica));
        Some(DamagedLog { disk, replica, config, state, durable })
    }

    /// Keeps the segments of the log as an abandoned replica, and opens it as that of the only voter. It ends
    /// after `intact`, and then skips at least the offsets before `offset_bound`. It counts as damaged until
    /// the flush items of the result are durable, also after an error. Blocks on the disk.
    pub fn continue_from(
        &self,
        mut damaged: DamagedLog,
        tp: &TopicPartition,
        intact: IntactPart,
        offset_bound: Offset,
    ) -> Result<PartitionLog, RecoverError> {
        let replica = damaged.replica;
        self.keep_copy(replica, &tp.topic, tp.partition).map_err(io::Error::other)?;
        // They may include records after the damage, whose offsets are about to count as committed again.
        Snapshots::new(self.disk.clone(), self.queue.clone(), replica).remove_all()?;
        damaged.begin_cut()?;
        self.save_row(replica, damaged.state.clone())?;
        let mut log = damaged.cut(intact)?;
        let term = log.state().vote.term;
        continue_alone(&mut log, term, offset_bound).map_err(io::Error::other)?;
        self.recovered.lock().replicas.remove(&replica);
        Ok(log)
    }

    /// Replaces the row of a log that is not open, and blocks until it is durable.
    fn save_row(&self, replica: ReplicaId, state: ReplicaState) -> io::Result<()> {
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
            std::thread::sleep(FLUSH_PAUSE);
        }
        Ok(())
    }

    /// Notes the tickets that a round of the flusher has completed.
    pub fn on_completed(&self, tickets: &[(ReplicaId, u64)]) {
        self.awaited.lock().take_if(|awaited| tickets.contains(&(*awaited, 0)));
    }
}
