//! The unsynced data of a page-cache log is passed on exactly once.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::Disk;
use crate::disk::sim::{Fault, FaultPlan, SimDisk};
use crate::flush::{FlushItem, Unwritten};
use crate::flusher::{FlushError, FlushQueue, Flusher};
use crate::ids::{FileId, ReplicaId};
use crate::paths::replica_dir;
use crate::segment_file::SegmentFile;
use crate::state::ReplicaState;
use crate::wal::{WalConfig, recover};

#[test]
fn write_back_is_requested_once_despite_failed_rounds() {
    let sim = SimDisk::new(1);
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let queue = Arc::new(FlushQueue::default());
    let recovered = recover(disk.clone(), WalConfig::default()).unwrap();
    let mut flusher = Flusher::new(recovered, disk.clone(), queue.clone());
    let file = disk.create(Path::new("segment"), 100).unwrap();
    let file = Arc::new(SegmentFile { id: FileId::default(), path: PathBuf::new(), file });
    let replica = ReplicaId(1);
    let state = ReplicaState::default();
    let part = FlushItem::WriteBack { file, range: 10..90 };
    queue.push([part, FlushItem::State { replica, state }]);
    assert_eq!((queue.unwritten_bytes(), queue.queued_bytes()), (80, 0));
    sim.fail(FaultPlan::from(sim.op_count(), Fault::Full));
    for _ in 0..3 {
        assert!(matches!(flusher.round(), Err(FlushError::Write(_))));
    }
    sim.heal();
    flusher.round().unwrap();
    let parts = flusher.take_unwritten();
    assert!(matches!(&parts[..], [Unwritten::Part(_, range)] if *range == (10..90)));
    queue.written_back(80);
    assert_eq!(queue.unwritten_bytes(), 0);
}

/// If no directory can be opened, nothing was synced, but nothing is lost either.
#[test]
fn a_round_without_descriptors_is_tried_again() {
    let sim = SimDisk::new(1);
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let queue = Arc::new(FlushQueue::default());
    let recovered = recover(disk.clone(), WalConfig::default()).unwrap();
    let mut flusher = Flusher::new(recovered, disk.clone(), queue.clone());
    let replica = ReplicaId(1);
    let dir = replica_dir(ReplicaId(1));
    disk.create_dir(&dir).unwrap();
    let file = disk.create(&dir.join("beside"), 100).unwrap();
    queue.push([FlushItem::Sync { file, dir }, FlushItem::Ticket { replica, ticket: 1 }]);
    sim.take_descriptors(true);
    for _ in 0..3 {
        assert!(matches!(flusher.round(), Err(FlushError::Write(_))));
    }
    sim.take_descriptors(false);
    assert_eq!(flusher.round().unwrap().completed, [(replica, 1)]);
}
