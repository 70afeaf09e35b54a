//! Tests the log against its model: appends, truncations, log starts, restarts, and a failure of every
//! operation.

use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::record::control::{InternalBatch, InternalKind};

use super::model::{Harness, REPLICA, Rng, client_batch, idempotent_batch, small};
use crate::config::{Durability, LogConfig};
use crate::disk::Disk;
use crate::disk::sim::{Fault, FaultPlan};
use crate::error::AppendError;
use crate::flush::{FlushItem, SideFileChange, Unwritten};
use crate::flusher::side_files;
use crate::ids::{LogIndex, Place};
use crate::state::VoteState;

/// One random step. Fails only if the disk does.
fn step(log: &mut Harness, rng: &mut Rng) -> Result<(), AppendError> {
    let last = log.last_index();
    match rng.below(20) {
        0..8 => log.produce(&rng.batch())?,
        8..11 => {
            let run: Vec<_> = (0..=rng.below(12)).map(|_| rng.batch()).collect();
            log.append(&run)?;
        }
        11..13 => {
            log.epoch = LeaderEpoch(log.epoch.0 + 1);
            log.internal(InternalKind::Noop, &[])?;
        }
        13..15 => {
            let open = last.0 - log.committed.0;
            log.commit(LogIndex(last.0 - rng.below(open.min(3) + 1)));
        }
        15..17 if last > log.committed => {
            let from = log.committed.0 + 1 + rng.below(last.0 - log.committed.0);
            log.epoch = LeaderEpoch(log.epoch.0 + 1);
            log.truncate(LogIndex(from))?;
        }
        17 if rng.below(3) == 0 => {
            let high = log.end_offset_of(log.committed).0;
            let low = log.log_start.0;
            log.move_start(Offset(low + rng.below((high - low + 1) as u64) as i64))?;
        }
        18 => {
            log.flush();
            let term = log.epoch.0 as u64;
            log.log.save_vote(VoteState { term, vote: 0, commit: log.committed });
            if rng.below(2) == 0 {
                // The start of the leader may be beyond the end of this log.
                let announced = Offset(rng.below(log.log.end_offset().0 as u64 + 10) as i64);
                if let Some(start) = log.log.follow_log_start(announced) {
                    assert!(start <= announced.min(log.end_offset_of(log.committed)));
                    log.log_start = start;
                }
            }
        }
        _ => log.flush(),
    }
    Ok(())
}

#[test]
fn page_cache_keeps_needed_and_recent_batches() {
    let mut rng = Rng::new(1);
    let mut log = Harness::new(1, small());
    while log.log.view().read().segments.len() < 4 {
        log.produce(&rng.batch()).unwrap();
        log.commit(log.last_index());
        log.flush();
    }
    let mut view = log.log.view().read();
    let segments = view.segments.clone();
    let size = |at: usize| segments[at].index.read().end().position;
    let before = segments[2].header.base_offset;
    for (at, ends) in [(0, vec![9]), (1, vec![9, size(0)]), (3, vec![size(1), size(0)])] {
        view.recent = Place { segment: segments[at].header.id.segment, position: 9 };
        assert!(view.cold_parts(before).map(|(_, end)| end).eq(ends));
    }
    assert!(view.cold_parts(Offset(before.0 - 1)).next().unwrap().1 < size(1));
}

#[test]
fn power_cut_loses_only_unflushed_batches() {
    for seed in 0..120 {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let mut log = Harness::new(seed, small());
        for _ in 0..6 {
            for _ in 0..rng.below(20) {
                step(&mut log, &mut rng).unwrap();
            }
            if rng.below(4) == 0 {
                log.log.close();
            }
            let disk = log.disk.power_cut(rng.seed());
            log.reopen_after_loss(disk);
            log.check();
            // Everything recovered is durable: a second power failure loses nothing of it.
            let found = log.model.clone();
            log.flush();
            let disk = log.disk.power_cut(rng.seed());
            log.reopen_after_loss(disk);
            assert_eq!(log.model, found);
            log.epoch = LeaderEpoch(log.epoch.0 + 1);
        }
    }
}

#[test]
fn write_ahead_files_restore_flushed_batches() {
    for seed in 0..60 {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let mut log = Harness::with_wal(seed, small());
        for _ in 0..5 {
            for _ in 0..rng.below(25) {
                step(&mut log, &mut rng).unwrap();
            }
            if rng.below(3) == 0 {
                log.log.close();
                log.flush();
            }
            let disk =
                if rng.below(4) == 0 { log.disk.crash() } else { log.disk.power_cut(rng.seed()) };
            log.reopen_after_loss(disk);
            log.check();
            log.epoch = LeaderEpoch(log.epoch.0 + 1);
        }
    }
}

#[test]
fn batches_found_at_a_restart_become_durable() {
    for seed in 0..60 {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let mut log = Harness::new(seed, small());
        for _ in 0..30 {
            step(&mut log, &mut rng).unwrap();
        }
        let row = log.row.clone();
        let disk = log.disk.crash();
        log.reopen(disk);
        // Raft treats all of it as persisted, although no flush was requested.
        let found = log.log.last_index();
        log.row = row;
        let disk = log.disk.power_cut(rng.seed());
        log.reopen(disk);
        assert_eq!(log.log.last_index(), found);
    }
}

#[test]
fn a_failing_disk_changes_nothing_and_a_retry_works() {
    for seed in 0..150 {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let mut log = Harness::new(seed, small());
        for _ in 0..12 {
            let fault = if rng.below(2) == 0 { Fault::Full } else { Fault::Io };
            let op = log.disk.op_count() + rng.below(20);
            let written = rng.below(257) as u16;
            let lasting = rng.below(2) == 0;
            log.disk.fail(FaultPlan { written, lasting, ..FaultPlan::once(op, fault) });
            for _ in 0..rng.below(12) {
                if step(&mut log, &mut rng).is_err() {
                    log.disk.heal();
                    log.check();
                    if rng.below(3) == 0 {
                        break; // the position is not sealed off
                    }
                    log.recover_from_failure();
                }
            }
            if rng.below(2) == 0 {
                let disk = log.disk.power_cut(rng.seed());
                log.reopen_after_loss(disk);
                log.epoch = LeaderEpoch(log.epoch.0 + 1);
            } else {
                log.recover_from_failure();
            }
            log.check();
        }
    }
}

#[test]
fn failed_write_is_never_recovered() {
    let (attempt, other) = (client_batch(1, 50, 1), client_batch(1, 50, 2));
    for seed in 0..40 {
        let mut log = Harness::new(seed, small());
        let op = log.disk.op_count();
        let fault = Fault::Io;
        // All bytes are written, but the disk reports an error.
        log.disk.fail(FaultPlan { written: 256, ..FaultPlan::once(op, fault) });
        assert!(log.produce(&attempt).is_err());
        log.check();
        log.recover_from_failure();
        log.produce(&other).unwrap();
        let disk = log.disk.power_cut(seed);
        log.reopen_after_loss(disk);
    }
}

#[test]
fn nothing_is_proposed_over_a_failed_write() {
    let mut log = Harness::new(1, small());
    let op = log.disk.op_count();
    let fault = Fault::Full;
    log.disk.fail(FaultPlan { written: 7, ..FaultPlan::once(op, fault) });
    assert!(matches!(log.produce(&client_batch(1, 50, 1)), Err(AppendError::Io(_))));
    assert!(log.log.has_failed_write());
    assert!(matches!(log.produce(&client_batch(1, 50, 1)), Err(AppendError::FailedWrite(_))));
    assert!(matches!(log.append(&[client_batch(1, 50, 1)]), Err(AppendError::FailedWrite(_))));
    log.log.seal_failed_write().unwrap();
    log.log.seal_failed_write().unwrap();
    assert!(log.log.has_failed_write(), "the new segment is not durable yet");
    log.flush();
    log.log.failed_write_sealed();
    log.produce(&client_batch(1, 50, 1)).unwrap();
    log.check();
    // A batch of a later epoch cannot be confused with the failed one.
    log.disk.fail(FaultPlan { written: 7, ..FaultPlan::once(log.disk.op_count(), fault) });
    assert!(log.produce(&client_batch(1, 50, 1)).is_err());
    log.epoch = LeaderEpoch(2);
    log.append(&[client_batch(1, 50, 1)]).unwrap();
    log.check();
}

#[test]
fn every_operation_of_a_recovery_may_fail() {
    for seed in 0..25 {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let mut log = Harness::new(seed, small());
        for _ in 0..40 {
            step(&mut log, &mut rng).unwrap();
        }
        let disk = log.disk.power_cut(rng.seed());
        let row = log.row.clone();
        for op in 0.. {
            log.row = row.clone();
            let attempt = disk.fork();
            attempt.fail(FaultPlan::from(op, Fault::Io));
            let failed = log.try_reopen(&attempt).is_err();
            let after = attempt.power_cut(rng.seed());
            log.reopen_after_loss(after);
            log.check();
            if !failed {
                break;
            }
        }
    }
}

#[test]
fn log_matches_its_model() {
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let mut log = Harness::new(seed, small());
        for _ in 0..60 {
            step(&mut log, &mut rng).unwrap();
        }
        println!("seed {seed}");
        log.check();
    }
}

#[test]
fn a_killed_process_loses_nothing_it_wrote() {
    for seed in 0..40 {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let mut log = Harness::new(seed, small());
        for round in 0..6 {
            for _ in 0..rng.below(25) {
                step(&mut log, &mut rng).unwrap();
            }
            if round % 3 == 0 {
                log.log.close();
            }
            // The rows in the flush items are lost with the process; batches and segments are in files.
            log.flush();
            let disk = log.disk.crash();
            let report = log.reopen(disk);
            assert_eq!(report.torn_bytes, 0);
            // The commit index is saved lazily: raft learns it again.
            assert!(log.log.committed() <= log.committed);
            log.log.commit_to(log.committed);
            log.check();
        }
    }
}

#[test]
fn rolls_by_the_time_of_its_records() {
    let mut config = small();
    config.segment_bytes = 1 << 20;
    config.segment_ms = 100;
    let mut log = Harness::new(1, config);
    for timestamp in [1000, 1050, 1098, 1101, 1300, 900] {
        log.produce(&client_batch(1, 10, timestamp)).unwrap();
    }
    let bases: Vec<u64> =
        log.log.segments.iter().map(|segment| segment.header.base_index.0).collect();
    assert_eq!(bases, [2, 5, 6]);
}

#[test]
fn finds_offsets_by_time() {
    let mut log = Harness::new(1, small());
    // Offsets:                 0..3  3..6  6..9  9..12
    for timestamp in [1000, 3000, 2000, 3001] {
        log.produce(&client_batch(3, 300, timestamp)).unwrap();
        log.internal(InternalKind::Noop, &[]).unwrap();
    }
    log.commit(log.last_index());
    let find = |log: &Harness, timestamp| {
        let view = log.log.view().read();
        let found = view.offset_for_timestamp(vltava_protocol::ids::Timestamp(timestamp)).unwrap();
        found.map(|(offset, at, _)| (offset.0, at.0))
    };
    let greatest = |log: &Harness| {
        let found = log.log.view().read().max_timestamp().unwrap();
        found.map(|(offset, at, _)| (offset.0, at.0))
    };
    assert_eq!(find(&log, 0), Some((0, 1000)));
    assert_eq!(find(&log, 1001), Some((1, 1001)));
    assert_eq!(find(&log, 1003), Some((3, 3000)));
    assert_eq!(find(&log, 3002), Some((5, 3002)));
    assert_eq!(find(&log, 3003), Some((11, 3003)));
    assert_eq!(find(&log, 3004), None);
    assert_eq!(greatest(&log), Some((11, 3003)));
    log.move_start(Offset(4)).unwrap();
    assert_eq!(find(&log, 0), Some((4, 3001)));
    // Uncommitted records are not found.
    log.produce(&client_batch(1, 300, 9000)).unwrap();
    assert_eq!(find(&log, 3004), None);
    assert_eq!(greatest(&log), Some((11, 3003)));
}

#[test]
fn records_without_timestamps_expire_with_later_ones() {
    let mut config = small();
    config.segment_bytes = 700;
    let mut log = Harness::new(1, config);
    for timestamp in [-1, 2000, -1, 4000] {
        log.produce(&client_batch(1, 500, timestamp)).unwrap(); // one per segment
    }
    log.commit(LogIndex(5));
    let now = vltava_protocol::ids::Timestamp(4500);
    assert_eq!(log.log.retention_start(now, 3000, -1), None);
    assert_eq!(log.log.retention_start(now, 1000, -1), Some(Offset(2)));
}

#[test]
fn retention_takes_whole_segments_below_the_high_watermark() {
    let mut config = small();
    config.segment_bytes = 700;
    let mut log = Harness::new(1, config);
    for timestamp in [1000, 2000, 3000, 4000] {
        log.produce(&client_batch(1, 500, timestamp)).unwrap(); // one per segment
    }
    let now = vltava_protocol::ids::Timestamp(4500);
    assert_eq!(log.log.retention_start(now, 0, 0), None, "nothing is committed");
    log.commit(LogIndex(4));
    let start = |ms, bytes| log.log.retention_start(now, ms, bytes).map(|offset| offset.0);
    assert_eq!(start(-1, -1), None);
    assert_eq!(start(3500, -1), None);
    assert_eq!(start(3499, -1), Some(1));
    assert_eq!(start(100, -1), Some(3));
    let size = log.log.view().read().size_bytes() as i64;
    assert_eq!(start(-1, size), None);
    assert_eq!(start(-1, size / 2), Some(2));
    assert_eq!(start(-1, 0), Some(3));
    log.commit(LogIndex(5));
    assert_eq!(log.log.retention_start(now, 100, -1), Some(Offset(4)), "the last one too");
    log.move_start(Offset(4)).unwrap();
    log.flush();
    assert_eq!(log.log.segments.len(), 1, "the last one was left");
    assert_eq!(log.log.first_index(), LogIndex(6));
    log.check();
}

#[test]
fn a_held_first_index_moves_when_it_is_released() {
    let mut config = small();
    config.segment_bytes = 700;
    let mut log = Harness::new(1, config);
    for timestamp in [1000, 2000, 3000] {
        log.produce(&client_batch(1, 500, timestamp)).unwrap();
    }
    log.log.hold_for(super::Holder::Follower(crate::ids::ReplicaId(8)));
    log.move_start(Offset(2)).unwrap();
    assert_eq!(log.log.first_index(), LogIndex(2));
    log.check();
    log.log.release_for(super::Holder::Follower(crate::ids::ReplicaId(8)));
    assert_eq!(log.log.first_index(), LogIndex(4));
    log.check();
}

/// A log that is about to delete the only batch of a producer, with the log start entry and its offset.
fn deletes_a_producers_batch(seed: u64) -> (Harness, LogIndex, Offset) {
    let mut config = small();
    config.segment_bytes = 700;
    let mut log = Harness::new(seed, config);
    log.produce(&idempotent_batch(7, 0, 0, 3)).unwrap();
    for timestamp in [1000, 2000] {
        log.produce(&client_batch(1, 500, timestamp)).unwrap();
    }
    let offset = Offset(4);
    log.internal(InternalKind::LogStart, &InternalBatch::log_start_body(offset)).unwrap();
    let index = log.last_index();
    log.commit(index);
    log.flush();
    (log, index, offset)
}

/// The state of producers outlives their batches: if no snapshot can be written, the batches are kept.
#[test]
fn deleted_segments_are_removed_after_a_producer_snapshot() {
    for fault in [Fault::Io, Fault::Full] {
        let (mut log, index, offset) = deletes_a_producers_batch(1);
        // As if the snapshots had failed too when the segments were finished.
        side_files::apply(&log.disk, &SideFileChange::NoProducersFrom(REPLICA, LogIndex(0)))
            .unwrap();
        log.disk.fail(FaultPlan::from(log.disk.op_count(), fault));
        for _ in 0..2 {
            log.log.apply_log_start(index, offset);
            assert_eq!(log.log.first_index(), LogIndex(2), "{fault:?}");
            assert!(log.log.is_deletion_blocked());
        }
        log.disk.heal();
        log.log_start = offset;
        log.log.advance_floor();
        assert!(!log.log.is_deletion_blocked());
        assert!(log.log.first_index() > LogIndex(2));
        log.flush();
        let disk = log.disk.power_cut(3);
        log.reopen(disk);
        log.log.commit_to(index);
        log.check();
    }
}

/// A follower has saved the announced start, but has not deleted the segments when it crashes.
#[test]
fn follower_deletes_kept_segments_after_a_restart() {
    let (mut log, index, offset) = deletes_a_producers_batch(1);
    assert_eq!(log.log.follow_log_start(offset), None, "nothing is applied");
    log.log.set_applied(index);
    log.log.hold_for(super::Holder::Backup(1));
    assert_eq!(log.log.follow_log_start(offset), Some(offset));
    log.log_start = offset;
    log.flush();
    log.reopen(log.disk.crash());
    assert_eq!(log.log.first_index(), LogIndex(2));
    assert_eq!(log.log.follow_log_start(offset), None, "the start stays");
    assert_eq!(log.log.first_index(), LogIndex(4));
    log.check();
}

/// A producer snapshot was written, but the process ended before the sync. The next process must not rely on
/// it when it deletes segments.
#[test]
fn what_was_never_synced_keeps_no_producers() {
    for seed in 0..20 {
        let (mut log, index, offset) = deletes_a_producers_batch(seed);
        side_files::apply(&log.disk, &SideFileChange::NoProducersFrom(REPLICA, LogIndex(0)))
            .unwrap();
        log.log.close();
        for item in log.log.take_flush_items() {
            if let FlushItem::SideFile(change) = item {
                side_files::apply(&log.disk, &change).unwrap();
            }
        }
        log.reopen(log.disk.crash());
        log.log.commit_to(index);
        log.log.apply_log_start(index, offset);
        log.log_start = offset;
        assert!(log.log.first_index() > LogIndex(2));
        log.flush();
        log.reopen(log.disk.power_cut(seed));
        log.log.commit_to(index);
        log.check();
    }
}

/// The creation of a segment fails, at the end or for a truncation, but its header was written. The log
/// continues as before, and the process crashes.
fn continues_after_a_failed_segment(seed: u64, is_cut: bool, is_removed: bool) {
    let mut log = Harness::new(seed, small());
    log.append(&[client_batch(1, 500, 1), client_batch(1, 500, 1)]).unwrap();
    log.commit(LogIndex(2));
    log.flush();
    // The creation of the file succeeds, and the write of its header fails although all bytes were written.
    let op = log.disk.op_count() + u64::from(!log.log.has_spare());
    let plan = FaultPlan { written: 256, lasting: !is_removed, ..FaultPlan::once(op, Fault::Io) };
    log.disk.fail(plan);
    // If the file cannot be removed, there are several attempts, but at most one file is left.
    for _ in 0..if is_removed { 1 } else { 3 } {
        let failed =
            if is_cut { log.truncate(LogIndex(3)) } else { log.produce(&client_batch(1, 900, 1)) };
        assert!(failed.is_err());
    }
    log.disk.heal();
    log.produce(&client_batch(1, 10, 1)).unwrap();
    log.flush();
    let disk = if seed == 0 { log.disk.crash() } else { log.disk.power_cut(seed) };
    log.reopen(disk);
    log.log.commit_to(log.committed);
    log.check();
}

#[test]
fn a_segment_that_failed_to_start_never_ends_the_log() {
    for seed in 0..30 {
        for (is_cut, is_removed) in [(false, false), (false, true), (true, false), (true, true)] {
            println!("seed {seed} cut {is_cut} removed {is_removed}");
            continues_after_a_failed_segment(seed, is_cut, is_removed);
        }
    }
}

/// A page-cache log has finished a segment. Before the segment is synced, it is deleted, or no descriptor is
/// available. This does not mean that the disk has failed.
#[test]
fn failure_to_open_a_segment_is_not_a_failed_sync() {
    let config = LogConfig { durability: Durability::PageCache, ..small() };
    let mut log = Harness::new(1, config);
    for _ in 0..8 {
        log.produce(&client_batch(1, 400, 1)).unwrap();
    }
    log.flush();
    let left = log.log.all_segments().next().unwrap().clone();
    assert!(!left.is_open());
    log.disk.take_descriptors(true);
    assert!(Unwritten::sync(&left).unwrap().is_none());
    log.disk.take_descriptors(false);
    assert!(Unwritten::sync(&left).unwrap().is_some());
    log.disk.fail(FaultPlan::once(log.disk.op_count(), Fault::Io));
    assert!(Unwritten::sync(&left).is_err());
    log.disk.remove(left.path()).unwrap();
    assert!(Unwritten::sync(&left).unwrap().is_none());
}
