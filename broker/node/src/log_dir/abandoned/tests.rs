//! Moves a replica aside on a simulated disk that fails at every operation in turn.

use std::sync::Arc;

use bytes::Bytes;
use vltava_metadata::MetadataImage;
use vltava_metadata::image::PartitionImage;
use vltava_protocol::ids::{NodeId, Offset, TopicId};
use vltava_storage::disk::sim::{Fault, FaultPlan, SimDisk};
use vltava_storage::log::{LogConfig, next_after_loss};
use vltava_storage::wal::WalConfig;

use super::*;
use crate::log_dir::{LogDirConfig, OpenedLogDir};

const REPLICA: ReplicaId = ReplicaId(1000);
const INDEX: PartitionIndex = PartitionIndex(0);
const DIR: &str = "abandoned/t-0-1000";

fn open(disk: &SimDisk) -> OpenedLogDir {
    let wal =
        WalConfig { first_file_bytes: 16 << 10, file_bytes: 64 << 10, ..WalConfig::default() };
    let config = LogDirConfig { wal, ..LogDirConfig::new(NodeId(1)) };
    LogDir::open(Arc::new(disk.clone()), config).unwrap()
}

/// A directory with a replica whose batches are durable only in the write-ahead files.
fn with_replica(disk: &SimDisk, replica: ReplicaId, batches: usize) -> OpenedLogDir {
    let mut opened = open(disk);
    let image = PartitionImage::new(vec![(replica, NodeId(1))]);
    let log =
        opened.log_dir.open_log(replica, (TopicId::ZERO, INDEX), &image, LogConfig::default());
    let (mut log, _) = log.unwrap();
    for _ in 0..batches {
        log.skip_offsets().unwrap();
    }
    opened.log_dir.queue.push(log.take_flush_items());
    opened.flusher.round().unwrap();
    opened
}

/// The contents of the segments below a directory.
fn segments(disk: &SimDisk, dir: &str) -> Vec<Bytes> {
    let is_segment = |path: &Path| path.extension().is_some_and(|it| it == "log");
    let files = disk.tree().into_iter();
    let files = files.filter(|(path, _)| path.starts_with(dir) && is_segment(path));
    files.map(|(_, bytes)| bytes).collect()
}

#[test]
fn abandoned_replica_survives_a_failure_and_a_power_cut_at_every_operation() {
    for plan in [FaultPlan::once, FaultPlan::from] {
        for op in 0.. {
            let mut has_failed = false;
            for seed in 0..8 {
                let disk = SimDisk::new(seed);
                let mut opened = with_replica(&disk, REPLICA, 2);
                let written = segments(&disk, "logs");
                disk.fail(plan(disk.op_count() + op, Fault::Io));
                opened.log_dir.move_aside(REPLICA, "t", INDEX);
                let _ = opened.flusher.round();
                has_failed = !disk.failed().is_empty();

                let disk = disk.power_cut(seed);
                let mut opened = open(&disk);
                for (replica, _) in opened.log_dir.take_found(|_| true) {
                    opened.log_dir.move_aside(replica, "t", INDEX);
                }
                opened.flusher.round().unwrap();
                let disk = disk.power_cut(seed);
                let listed = open(&disk).log_dir.abandoned();
                assert_eq!(segments(&disk, DIR), written, "operation {op}, seed {seed}");
                assert!(segments(&disk, "logs").is_empty(), "operation {op}, seed {seed}");
                let size = Some(written[0].len() as u64);
                assert_eq!(listed, BTreeMap::from([(PathBuf::from(DIR), size)]));
            }
            if !has_failed {
                break;
            }
        }
    }
}

#[test]
fn abandoned_replica_is_listed_until_it_is_deleted_unless_it_is_empty() {
    for batches in [0, 1] {
        let disk = SimDisk::new(0);
        let log_dir = with_replica(&disk, REPLICA, batches).log_dir;
        log_dir.move_aside(REPLICA, "t", INDEX);
        assert_eq!(log_dir.abandoned().len(), batches);
        disk.remove_dir(Path::new(DIR)).unwrap();
        assert!(log_dir.abandoned().is_empty());
    }
}

#[test]
fn unreadable_abandoned_replica_has_no_size() {
    let disk = SimDisk::new(0);
    let log_dir = open(&disk).log_dir;
    drop(disk.crash());
    log_dir.note_abandoned(PathBuf::from(DIR));
    assert_eq!(log_dir.abandoned(), BTreeMap::from([(PathBuf::from(DIR), None)]));
}

#[test]
fn lost_metadata_is_kept_only_after_a_recovery() {
    for (present, kept) in [(4, 0), ((1 << 52) + 1_000_000, 1)] {
        let disk = SimDisk::new(0);
        drop(with_replica(&disk, ReplicaId(2), 1));
        let log_dir = open(&disk.crash()).log_dir;
        log_dir.remove_lost_controllers(ReplicaId(present));
        assert_eq!(log_dir.abandoned().len(), kept);
    }
}

#[test]
fn deleted_replica_is_not_created_again_after_a_loss_of_metadata() {
    let disk = SimDisk::new(0);
    drop(with_replica(&disk, REPLICA, 1));
    let log_dir = open(&disk).log_dir;
    let mut image = MetadataImage::default();
    image.next_replica_id = REPLICA.0 + 2;
    let before_loss = image.clone();
    image.reach(next_after_loss(Offset(5)));
    let may_open = |image: &MetadataImage, id| log_dir.check_not_deleted(image, id).is_ok();
    assert!(may_open(&image, ReplicaId(REPLICA.0 + 1)), "this node has never deleted a replica");

    log_dir.save_followed(Offset(9));
    assert!(may_open(&image, REPLICA), "its log exists");
    log_dir.delete(REPLICA);
    assert!(!may_open(&image, REPLICA));
    assert!(may_open(&before_loss, REPLICA));
    assert!(may_open(&image, ReplicaId(image.next_replica_id)), "it is created after the loss");
}
