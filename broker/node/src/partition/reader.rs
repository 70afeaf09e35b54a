//! The access of monitors to a partition.
//!
//! **Invariant:** no method here waits for a stuck replica. A node must be able to report that its disk
//! hangs. Most methods use published state, and the others return `None` if the replica's lock is stuck.

use std::ops::Range;
use std::sync::Arc;

use vltava_base::telemetry::metrics::Traffic;
use vltava_metadata::config::topic::TopicConfig;
use vltava_protocol::ids::{NodeId, Offset, Timestamp, TopicId, TopicPartition};
use vltava_protocol::record::{BatchHeader, Records};
use vltava_remote::pack::PartitionKey;
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::CompactionState;
use vltava_storage::producers::ProducerState;
use vltava_storage::read_view::ReadView;
use vltava_storage::scan::Inflater;

use super::{Leadership, Partition, Status};

/// A partition that can only be observed. A method without documentation is that of [`Partition`].
#[derive(Clone, Debug)]
pub struct PartitionReader(Arc<Partition>);

impl From<Arc<Partition>> for PartitionReader {
    fn from(partition: Arc<Partition>) -> Self {
        Self(partition)
    }
}

impl PartitionReader {
    /// The published status of the replica.
    pub fn status(&self) -> Status {
        self.0.replica.status()
    }

    /// Whether the partition accepts no records, for any reason.
    pub fn rejects_records(&self) -> bool {
        let status = self.status();
        status.is_fenced || status.has_failed_write || self.0.lacks_space()
    }

    /// The state of the producers in the log. `None` if the replica is stuck or out of service.
    pub fn producers(&self) -> Option<Vec<ProducerState>> {
        Some(self.0.replica.lock_unless_stuck()?.log()?.producers().collect())
    }

    /// What a compaction would find. `None` if the replica is stuck or out of service.
    pub fn compaction_state(&self, now: Timestamp) -> Option<CompactionState> {
        let lag_ms = self.0.config.read().min_compaction_lag_ms;
        Some(self.0.replica.lock_unless_stuck()?.log()?.compaction_state(now, lag_ms))
    }

    /// See [`Partition::sample`]. It reads the log, which may block on the disk.
    pub fn sample(
        &self,
        range: Range<Offset>,
        inflater: &mut Inflater,
        visit: &mut dyn FnMut(&BatchHeader, Records<'_>),
    ) {
        self.0.sample(range, inflater, visit);
    }

    /// See [`Partition::sample_newest`]. It reads the log, which may block on the disk.
    pub fn sample_newest(&self, visit: &mut dyn FnMut(&BatchHeader, Records<'_>)) {
        self.0.sample_newest(visit);
    }

    pub fn tp(&self) -> &TopicPartition {
        self.0.tp()
    }

    pub fn topic_id(&self) -> TopicId {
        self.0.topic_id()
    }

    pub fn replica_id(&self) -> ReplicaId {
        self.0.replica_id()
    }

    pub fn remote_key(&self) -> PartitionKey {
        self.0.remote_key()
    }

    pub fn config(&self) -> Arc<TopicConfig> {
        self.0.config()
    }

    pub fn view(&self) -> ReadView {
        self.0.view()
    }

    pub fn traffic(&self) -> &Traffic {
        self.0.traffic()
    }

    pub fn leadership(&self) -> Leadership {
        self.0.leadership()
    }

    pub fn is_leaderless(&self) -> bool {
        self.0.is_leaderless()
    }

    pub fn nodes(&self) -> Vec<NodeId> {
        self.0.nodes()
    }

    pub fn in_sync_nodes(&self) -> Vec<NodeId> {
        self.0.in_sync_nodes()
    }

    pub fn damaged_from(&self) -> Option<Offset> {
        self.0.damaged_from()
    }

    pub fn damaged_records(&self) -> Option<String> {
        self.0.damaged_records()
    }

    pub fn needs_truncation(&self) -> bool {
        self.0.needs_truncation()
    }

    pub fn compaction_needs(&self) -> Option<u64> {
        self.0.compaction_needs()
    }

    pub fn keeps_failing_compaction(&self) -> bool {
        self.0.keeps_failing_compaction()
    }

    pub fn keeps_failing_catch_up(&self) -> bool {
        self.0.keeps_failing_catch_up()
    }

    pub fn note_end(&self) {
        self.0.note_end();
    }
}
