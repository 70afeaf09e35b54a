//! The files of a damaged replica that an operator continues from its intact part.

use vltava_coordinator::snapshot::Snapshots;
use vltava_protocol::ids::TopicPartition;
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::{LogConfig, PartitionLog};
use vltava_storage::recovery::{DamagedLog, IntactPart, RecoverError};
use vltava_storage::state::ReplicaState;

use super::LogDir;

impl LogDir {
    /// The log of a replica that is out of service. `fenced` is its last row, if it has been open.
    pub fn damaged_log(
        &self,
        replica: ReplicaId,
        fenced: Option<ReplicaState>,
        config: LogConfig,
    ) -> Option<DamagedLog> {
        let state = fenced.or_else(|| self.recovered.lock().replicas.get(&replica).cloned())?;
        let (disk, durable) = (self.disk.clone(), self.durable(replica));
        Some(DamagedLog { disk, replica, config, state, durable })
    }

    /// Keeps the segments of the log as an abandoned replica, and opens it so that it ends after `intact`.
    pub fn cut(
        &self,
        log: &DamagedLog,
        tp: &TopicPartition,
        intact: IntactPart,
    ) -> Result<PartitionLog, RecoverError> {
        self.keep_copy(log.replica, &tp.topic, tp.partition).map_err(std::io::Error::other)?;
        // They may include records after the damage, whose offsets are about to count as committed again.
        Snapshots::new(self.disk.clone(), self.queue.clone(), log.replica).remove_all()?;
        log.cut(intact)
    }

    /// Forgets what recovery found about a replica, because its log is open now.
    pub fn forget_found(&self, replica: ReplicaId) {
        self.recovered.lock().replicas.remove(&replica);
    }
}
