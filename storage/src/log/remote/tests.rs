use vltava_protocol::ids::{LeaderEpoch, ProducerEpoch, ProducerId, Sequence, Timestamp};
use vltava_protocol::record::batch::Attributes;
use vltava_protocol::record::{
    BatchBuilder, BatchFields, Codec, EndTxnMarker, MarkedTransaction, TransactionResult,
};

use super::*;
use crate::disk::sim::{Fault, FaultPlan};
use crate::log::model::{Harness, Rng, client_batch, idempotent_batch, small};
use crate::log::{OFFSETS_SKIPPED, verify_files};
use crate::read_view::ReadView;
use crate::recovery::{DamagedLog, RecoverError};
use crate::snapshot::{SnapshotInstall, SnapshotManifest};

const NOW: Timestamp = Timestamp(10_000);

fn segment(base: i64, end: i64) -> RemoteSegment {
    RemoteSegment {
        base_offset: Offset(base),
        end_offset: Offset(end),
        bytes: 1000,
        max_timestamp: Timestamp(end),
        uploaded_at: NOW,
        ..RemoteSegment::default()
    }
}

fn view(log: &Harness) -> ReadView {
    log.log.view().read()
}

/// Ten records, each in its own segment, and in the epoch of its offset plus two.
fn ten_records(timestamp: i64) -> Harness {
    let mut log = Harness::new(1, small());
    for epoch in 2..12 {
        log.epoch = LeaderEpoch(epoch);
        log.produce(&client_batch(1, 900, timestamp)).unwrap();
    }
    log.apply_all();
    log
}

/// Installs a snapshot in a new log, and opens that after a power cut. Also returns the transferred bytes.
fn replicate(leader: &Harness) -> (Harness, usize) {
    let manifest = leader.log.manifest(leader.log.committed()).unwrap().encode();
    let mut follower = Harness::new(2, small());
    let mut bytes = manifest.len();
    let manifest = SnapshotManifest::decode(&manifest).unwrap();
    let mut install = SnapshotInstall::begin(&follower.log, manifest).unwrap();
    while let Some((base_index, position)) = install.missing() {
        let data = leader.log.read_segment(base_index, position, 4096).unwrap();
        install.write_chunk(base_index, position, &data).unwrap();
        bytes += data.len();
    }
    install.finish().unwrap();
    follower.log.install(install).unwrap();
    follower.flush();
    assert!(!follower.reopen(follower.disk.power_cut(1)).lost_producers);
    assert_eq!(view(&follower).remote, view(leader).remote);
    (follower, bytes)
}

#[test]
fn overlapping_upload_has_no_effect_after_the_log_start_has_passed_the_index() {
    let mut log = ten_records(0);
    log.upload(segment(0, 3));
    log.move_start(Offset(4)).unwrap();
    for (base, end) in [(0, 6), (5, 6), (3, 7)] {
        log.upload(segment(base, end));
    }
    log.log.save_applied();
    log.flush();
    log.reopen(log.disk.crash());
    assert_eq!(view(&log).remote.iter_from(Offset::ZERO).collect::<Vec<_>>(), [segment(3, 7)]);
}

#[test]
fn index_survives_faults_and_power_cuts_and_its_file_stays_small() {
    for seed in 0..4 {
        let mut rng = Rng::new(seed);
        let mut log = Harness::with_wal(seed, small());
        for _ in 0..60 {
            log.epoch = LeaderEpoch(log.epoch.0 + rng.below(2) as i32);
            log.produce(&rng.batch()).unwrap();
            let (start, end) = (log.log_start.0, log.log.end_offset().0);
            if rng.below(5) == 0 {
                let start = start + rng.below((end - start) as u64) as i64;
                log.move_start(Offset(start)).unwrap();
            }
            log.upload(segment(view(&log).upload_start().0, end));
            if rng.below(8) == 0 {
                log.accept_loss(view(&log).remote.find(log.log_start).unwrap());
            }
            log.log.save_applied();
            log.flush();
            let expected = view(&log).remote;
            log.disk.fail(FaultPlan::from(log.disk.op_count() + rng.below(8), Fault::Io));
            log.log.save_remote().ok();
            log.disk.heal();
            log.log.apply_local_retention(NOW, -1, 0);
            if rng.below(2) == 0 {
                log.flush();
            }
            log.reopen(log.disk.power_cut(rng.seed()));
            log.flush();
            assert_eq!(view(&log).remote, expected, "seed {seed}");
        }
        log.move_start(log.log.end_offset().previous()).unwrap();
        log.produce(&rng.batch()).unwrap();
        log.upload(segment(view(&log).upload_start().0, log.log.end_offset().0));
        log.log.save_remote().unwrap();
        assert!(log.log.state.remote.unwrap().bytes < 2 * SLACK_BYTES);
    }
}

#[test]
fn local_retention_keeps_the_log_start_the_epochs_and_what_is_not_uploaded() {
    let mut log = ten_records(i64::MAX / 2);
    log.upload(segment(0, 6));
    for (now, local_ms, local_bytes, expected) in
        [(NOW.0 + 5, 5, -1, 0), (0, -1, 7500, 2), (NOW.0 + 6, 5, -1, 6), (i64::MAX, 0, 0, 6)]
    {
        log.log.apply_local_retention(Timestamp(now), local_ms, local_bytes);
        assert_eq!((view(&log).log_start_offset.0, view(&log).local_start().0), (0, expected));
    }
    assert!(log.log.is_upload_due(NOW, 5, -1) && !log.log.is_upload_due(NOW, -1, 5000));
    let (follower, _) = replicate(&log);
    for offset in (0..10).map(Offset) {
        let epoch = LeaderEpoch(offset.0 as i32 + 2);
        assert_eq!(view(&follower).epoch_of(offset), Some(epoch));
        assert_eq!(follower.log.end_offset_for_epoch(epoch), (epoch, offset.next()));
    }
    log.upload(segment(6, 10));
    log.log.apply_local_retention(NOW, -1, 0);
    assert_eq!((view(&log).local_start(), view(&log).size_bytes()), (Offset(10), 0));
    replicate(&log);
}

#[test]
fn uploaded_segments_stay_local_after_tiering_is_disabled() {
    let mut log = ten_records(0);
    log.upload(segment(0, 6));
    log.log.config.keeps_uploaded = true;
    log.log.apply_local_retention(NOW, 0, 0);
    assert_eq!(view(&replicate(&log).0).local_start(), Offset::ZERO);
}

#[test]
fn snapshot_includes_the_uploaded_segments_while_an_object_is_bad() {
    let mut log = ten_records(0);
    log.upload(segment(0, 6));
    for has_bad_object in [true, false] {
        log.log.set_has_bad_object(has_bad_object);
        assert_eq!(view(&replicate(&log).0).local_start() == Offset::ZERO, has_bad_object);
    }
}

#[test]
fn index_stays_closed_in_restarts_and_snapshots_until_the_next_upload() {
    let mut log = ten_records(0);
    let assert_closed = |log: &mut Harness, expected: bool| {
        log.log.save_applied();
        log.flush();
        log.reopen(log.disk.power_cut(1));
        assert_eq!(view(&replicate(log).0).remote.is_closed(), expected);
        log.log.save_remote().unwrap();
        let saved = open_remote(&*log.log.disk, &log.log.dir, &log.log.state).unwrap();
        assert_eq!(saved.is_closed(), expected);
    };
    log.upload(segment(0, 6));
    assert_closed(&mut log, false);
    log.internal(InternalKind::RemoteClosed, &InternalBatch::log_start_body(Offset(6))).unwrap();
    log.apply_all();
    assert_closed(&mut log, true);
    log.upload(segment(6, 8));
    log.log.save_remote().unwrap();
    assert_closed(&mut log, false);
}

#[test]
fn full_disk_delays_local_deletion() {
    let mut log = ten_records(0);
    log.upload(segment(0, 6));
    log.disk.fail(FaultPlan::full(log.disk.op_count()));
    log.log.apply_local_retention(NOW, 0, 0);
    assert!(log.log.is_deletion_blocked() && view(&log).local_start() == Offset::ZERO);
    log.disk.heal();
    log.log.advance_floor();
    assert_eq!(view(&log).local_start(), Offset(6));
}

#[test]
fn retention_counts_each_offset_once() {
    let mut log = ten_records(100);
    log.upload(segment(0, 3));
    log.upload(segment(3, 6));
    // Four local segments with about 4,100 bytes follow the 2,000 remote bytes.
    for (ms, bytes, expected) in
        [(-1, 6000, None), (-1, 4800, Some(3)), (-1, 2800, Some(7)), (NOW.0 - 4, -1, Some(3))]
    {
        assert_eq!(log.log.retention_start(NOW, ms, bytes), expected.map(Offset));
    }
}

#[test]
fn damaged_file_fails_the_recovery_unless_a_verification_finds_it_first() {
    let mut log = ten_records(0);
    log.upload(segment(0, 6));
    log.log.apply_local_retention(NOW, 0, 0);
    log.flush();
    let path = log.log.dir.join(remote_file_name(log.row.remote.unwrap().number));
    assert!(log.disk.corrupt(&path, 30));
    assert!(matches!(log.try_reopen(&log.disk.fork()), Err(RecoverError::Damaged { .. })));
    verify_files(|| log.log.required_files()).unwrap();
    log.log.apply_local_retention(NOW, 0, 0);
    log.flush();
    log.reopen(log.disk.power_cut(1));
    assert_eq!(view(&log).remote.find(Offset::ZERO), Some(segment(0, 6)));
}

#[test]
fn log_that_is_cut_before_the_end_of_its_index_keeps_the_uploaded_records() {
    let mut log = ten_records(0);
    log.upload(segment(0, 8));
    log.log.apply_local_retention(NOW, -1, 7500);
    log.flush();
    assert!(log.disk.corrupt(log.log.segments[2].path(), 500));
    let disk = log.log.disk.clone();
    let replica = log.log.replica;
    let mut damaged = DamagedLog {
        disk,
        replica,
        config: log.config,
        state: log.row.clone(),
        durable: log.durable.clone(),
    };
    let intact = damaged.intact_part().unwrap().unwrap();
    assert_eq!(intact.end_offset, Offset(4));
    damaged.begin_cut().unwrap();
    log.log = damaged.cut(intact).unwrap();
    log.durable.clear();
    log.flush();
    log.row = log.log.state.clone();
    log.log.skip_offsets().unwrap();
    assert_eq!(view(&log).local_start(), Offset(8));
    let end = (LeaderEpoch(9), Offset(8 + OFFSETS_SKIPPED));
    assert_eq!(log.log.end_offset_for_epoch(LeaderEpoch(9)), end);

    // This crash keeps the empty batches, but not their deletion.
    let start = log.row.log_start;
    log.log.flush_items.retain(|item| match item {
        FlushItem::State { state, .. } => state.log_start == start,
        item => !matches!(item, FlushItem::Delete { .. }),
    });
    log.flush();
    log.reopen(log.disk.crash());
    assert_eq!((view(&log).local_start(), log.log.end_offset()), (Offset(2), end.1));
    log.log.skip_offsets().unwrap();
    let read = view(&log).read(Offset(4), end.1, 1, true);
    assert!(matches!(read, Err(ReadError::Remote { offset: Offset(4) })));
}

#[test]
fn intact_log_keeps_its_uploaded_segments_when_it_skips_offsets() {
    let mut log = ten_records(0);
    log.upload(segment(0, 10));
    log.log.skip_offsets().unwrap();
    assert_eq!(view(&log).local_start(), Offset::ZERO);
}

#[test]
fn compacted_part_is_deleted_when_all_of_it_is_uploaded() {
    let mut log = ten_records(0);
    let compacted = log.log.begin_compaction(NOW, 0).unwrap().run(100, &mut ()).unwrap();
    assert!(log.log.finish_compaction(compacted, NOW));
    for (base, end, local_start) in [(0, 4, 0), (4, 9, 9)] {
        log.upload(segment(base, end));
        assert_eq!(view(&replicate(&log).0).local_start(), Offset(local_start));
        log.log.apply_local_retention(NOW, 0, 0);
        log.log.save_applied();
        log.flush();
        log.reopen(log.disk.power_cut(1));
        assert_eq!(view(&log).local_start(), Offset(local_start));
    }
}

#[test]
fn snapshot_of_a_tebibyte_has_the_index_the_producers_and_only_the_last_segments() {
    const COUNT: i64 = 1 << 16;
    let mut log = Harness::new(1, small());
    log.produce(&idempotent_batch(7, 0, 0, 3)).unwrap();
    let mut builder = BatchBuilder::new(Codec::None, None);
    log.append(&[builder.build_spanning(&BatchFields::default(), COUNT as i32).unwrap()]).unwrap();

    // An aborted transaction begins in an omitted segment, and continues after the index.
    let (producer_id, producer_epoch) = (ProducerId(8), ProducerEpoch(0));
    let first_offset = log.log.end_offset();
    for base_sequence in (0..20).map(Sequence) {
        let attributes = Attributes::default().with_transactional();
        let fields = BatchFields {
            attributes,
            producer_id,
            producer_epoch,
            base_sequence,
            ..BatchFields::default()
        };
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(NOW, None, Some(&[0; 900]), &[]);
        log.produce(&builder.build(&fields).unwrap()).unwrap();
    }
    let uploaded = log.log.end_offset().previous();
    let transaction = Some(MarkedTransaction { start: NOW, first_offset });
    let marker =
        EndTxnMarker { result: TransactionResult::Abort, coordinator_epoch: 0, transaction };
    log.produce(&marker.build(Offset::ZERO, log.epoch, producer_id, producer_epoch, NOW)).unwrap();
    for base in 0..COUNT {
        let large = RemoteSegment { bytes: 16 << 20, ..segment(base, base + 1) };
        assert!(log.log.remote.index.apply(large, Offset::ZERO, &[]));
    }
    log.upload(segment(COUNT, uploaded.0));
    let producers = |log: &Harness| {
        let states = log.log.producers();
        let mut ids: Vec<_> = states.map(|it| (it.producer, it.last_sequence)).collect();
        ids.sort_unstable();
        ids
    };
    // With an uncommitted batch and no producer snapshot, the omitted segments must be replayed.
    log.produce(&client_batch(1, 10, 0)).unwrap();
    for path in log.disk.tree().into_keys() {
        if path.extension().is_some_and(|it| it == "producers") {
            log.disk.remove(&path).unwrap();
        }
    }

    let (follower, bytes) = replicate(&log);
    let view = view(&follower);
    assert!(view.remote.bytes() > 1 << 40 && bytes < 4 << 20, "{bytes}");
    assert_eq!((view.log_start_offset, view.local_start()), (Offset::ZERO, uploaded));
    assert_eq!(producers(&follower), producers(&log));
    let slices = view.read(uploaded, view.last_stable_offset, 4096, true).unwrap();
    assert_eq!(view.aborted(uploaded, &slices)[0].first_offset, first_offset);
}
