//! Logs on a real disk, like those of a group's only voter.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tempfile::TempDir;
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::record::batch::BatchHeader;
use vltava_storage::disk::Disk;
use vltava_storage::disk::mapped::MappedDisk;
use vltava_storage::flusher::{FlushQueue, Flusher};
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::{Durability, LogConfig, PartitionLog};
use vltava_storage::state::{LogStart, Membership, ReplicaState, VoteState};
use vltava_storage::wal::{self, WalConfig};

use crate::fixtures::{Batch, NOW};

/// The replica of every log here.
pub const REPLICA: ReplicaId = ReplicaId(7);
/// The epoch of every append here that does not go through Raft.
pub const EPOCH: LeaderEpoch = LeaderEpoch(2);

/// An empty disk with its write-ahead set and flusher, in a directory of its own.
#[derive(Debug)]
pub struct Workbench {
    /// The disk on which logs are created.
    pub disk: Arc<dyn Disk>,
    /// The queue for their writes.
    pub queue: Arc<FlushQueue>,
    /// Makes the writes durable on request.
    pub flusher: Flusher,
    /// The last field, so that the directory is removed after everything in it is closed.
    _dir: TempDir,
}

impl Workbench {
    /// Creates a disk in `scratch`, which must be on a real disk. Otherwise the syncs are meaningless.
    ///
    /// # Panics
    /// If the directory cannot be used.
    pub fn new(scratch: &str) -> Self {
        let dir = TempDir::new_in(Path::new(scratch)).expect("a scratch directory");
        let disk: Arc<dyn Disk> = MappedDisk::open(dir.path()).expect("a scratch directory");
        let recovered =
            wal::recover(disk.clone(), WalConfig::default()).expect("an empty directory");
        let queue = Arc::new(FlushQueue::default());
        let flusher = Flusher::new(recovered, disk.clone(), queue.clone());
        Self { disk, queue, flusher, _dir: dir }
    }

    /// Creates an empty, durable log of a group with one voter.
    ///
    /// # Panics
    /// If the disk fails.
    pub fn log(&mut self, durability: Durability) -> PartitionLog {
        self.log_of(REPLICA, lone_voter(), durability)
    }

    /// Like [`Workbench::log`], for any replica.
    pub fn log_of(
        &mut self,
        replica: ReplicaId,
        state: ReplicaState,
        durability: Durability,
    ) -> PartitionLog {
        let config = LogConfig { durability, ..LogConfig::default() };
        let mut log = PartitionLog::create(self.disk.clone(), replica, config, state)
            .expect("an empty directory");
        self.queue.push(log.take_flush_items());
        self.flusher.round().expect("the disk works");
        log
    }
}

/// The state of a group's only voter.
pub fn lone_voter() -> ReplicaState {
    let membership = Membership::alone(REPLICA);
    ReplicaState {
        vote: VoteState { term: 1, vote: 0, commit: LogIndex(1) },
        log_start: LogStart {
            first_index: LogIndex(2),
            epoch_before: LeaderEpoch(1),
            offset: Offset::ZERO,
        },
        memberships: vec![(LogIndex(1), membership)],
        ..ReplicaState::default()
    }
}

/// Does what a leader does to its log for one batch, without the Raft part.
///
/// # Panics
/// If the disk fails.
pub fn append(log: &mut PartitionLog, batch: &Bytes, header: &BatchHeader) -> LogIndex {
    log.write_ahead(EPOCH, batch, header, NOW).expect("the disk works");
    let index = log.last_index().next();
    log.publish(index, EPOCH);
    index
}

/// Appends and commits `batch` until the log has `bytes` of it.
///
/// # Panics
/// If the disk fails.
pub fn fill(log: &mut PartitionLog, batch: &Batch, bytes: u64) {
    let header = BatchHeader::parse(&batch.bytes).expect("a batch");
    for _ in 0..(bytes / batch.bytes.len() as u64).max(1) {
        let index = append(log, &batch.bytes, &header);
        log.commit_to(index);
    }
    // They are never flushed, because the log is only read.
    drop(log.take_flush_items());
}
