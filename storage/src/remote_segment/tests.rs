use std::path::Path;
use std::sync::Arc;
use std::task::Waker;

use vltava_protocol::ids::{LeaderEpoch, ProducerEpoch, ProducerId};
use vltava_protocol::record::plain::is_lost;
use vltava_protocol::record::{EndTxnMarker, MarkedTransaction, TransactionResult};
use vltava_samples::Samples;

use super::*;
use crate::disk::Disk;
use crate::disk::sim::SimDisk;
use crate::downloaded::Downloaded;
use crate::log::model::{Harness, client_batch, idempotent_batch, small};
use crate::remote_index::RemoteSegment;
use crate::scan::PageCache;

/// Two records of a transaction.
fn transactional(sequence: i32) -> Bytes {
    let mut batch = idempotent_batch(1, 0, sequence, 2).to_vec();
    let mut header = BatchHeader::parse(&batch).unwrap();
    header.attributes = header.attributes.with_transactional();
    header.seal(&mut batch);
    batch.into()
}

fn abort(first: i64) -> Bytes {
    let transaction =
        Some(MarkedTransaction { start: Timestamp(first), first_offset: Offset(first) });
    let marker =
        EndTxnMarker { result: TransactionResult::Abort, coordinator_epoch: 0, transaction };
    marker.build(Offset(0), LeaderEpoch(1), ProducerId(1), ProducerEpoch(0), Timestamp(1))
}

fn append(log: &mut Harness, batches: &[Bytes]) {
    log.append(batches).unwrap();
    log.commit(log.last_index());
}

/// Uploads all that is stable.
fn tier(log: &mut Harness, bytes_max: u64) -> Vec<(RemoteSegment, Bytes)> {
    std::iter::from_fn(|| upload(log, bytes_max)).collect()
}

/// Uploads one object, and deletes the local segments that are no longer needed.
fn upload(log: &mut Harness, bytes_max: u64) -> Option<(RemoteSegment, Bytes)> {
    let object = log.log.view().read().build_remote(bytes_max).unwrap()?;
    let RemoteObject { base_offset, end_offset, max_timestamp, crc, data } = object;
    let segment = RemoteSegment {
        base_offset,
        end_offset,
        epoch: log.epoch,
        random: 0,
        bytes: data.len() as u32,
        crc,
        max_timestamp,
        uploaded_at: Timestamp(0),
        is_lost: false,
        key: None,
    };
    log.upload(segment);
    log.log.apply_local_retention(Timestamp(0), -1, 0);
    Some((segment, data))
}

fn attach(view: &ReadView, disk: &SimDisk, object: &(RemoteSegment, Bytes)) -> Arc<Downloaded> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let (segment, data) = object.clone();
    let number = segment.base_offset.0 as u64;
    let opened =
        Arc::new(Downloaded::open(&segment, data, &disk, number, Waker::noop().clone()).unwrap());
    view.remote.attached().insert(segment, &opened);
    opened
}

/// The base offset, the end offset and the number of records of each batch of one read.
fn read(view: &ReadView, from: i64) -> Result<Vec<(i64, i64, i32)>, ReadError> {
    let chunk = view.chunk(Offset(from)..view.high_watermark, usize::MAX, PageCache::Fill)?;
    let headers = chunk.batches().into_iter().map(|batch| batch.header);
    Ok(headers.map(|it| (it.base_offset.0, it.end_offset().0, it.record_count)).collect())
}

#[test]
fn object_spans_aborted_records_within_each_epoch_and_matches_its_sample() {
    let mut log = Harness::new(1, small());
    append(&mut log, &[client_batch(3, 10, 100), transactional(0)]);
    log.epoch = LeaderEpoch(2);
    append(&mut log, &[abort(3), transactional(2), abort(6)]);
    log.move_start(Offset(1)).unwrap();
    let objects = tier(&mut log, 1000);
    append(&mut log, &[client_batch(1, 10, 200)]);
    let view = log.log.view().read();
    let _object = attach(&view, &SimDisk::new(1), &objects[0]);
    assert_eq!(read(&view, 1).unwrap(), [(0, 5, 3), (5, 8, 0), (8, 9, 1), (9, 10, 1)]);
    assert_eq!(view.after_empty_batches(Offset(1)..Offset(10)).unwrap(), Offset(1)..Offset(5));
    assert_eq!(view.offset_for_timestamp(Timestamp(0)).unwrap().unwrap().0, Offset(1));

    let data = &objects[0].1;
    assert!(
        (0..data.len()).all(|at| Verified::new(data.slice(..at), Offset(1)..Offset(9)).is_err())
    );
    let mut samples = Samples::new("remote-segment");
    samples.bytes("object", data);
    samples.check();
}

#[test]
fn aborted_transaction_is_listed_only_if_the_read_gets_its_marker_from_the_log() {
    for (bytes_max, end, listed) in [(1, 3, 1), (400, 4, 0)] {
        let mut log = Harness::new(1, small());
        let disk = SimDisk::new(1);
        append(&mut log, &[client_batch(1, 10, 100), transactional(0)]);
        assert_eq!(tier(&mut log, 1000).len(), 1);
        append(&mut log, &[abort(1), client_batch(1, 500, 100)]);
        let object = upload(&mut log, bytes_max).unwrap();
        let view = log.log.view().read();
        assert_eq!((view.local_start(), object.0.end_offset), (Offset(3), Offset(end)));
        let _object = attach(&view, &disk, &object);
        assert_eq!(read(&view, 1).unwrap(), [(1, 3, 0), (3, 4, 1), (4, 5, 1)]);
        let slices = view.read(Offset(1), Offset(5), usize::MAX, true).unwrap();
        assert_eq!(view.aborted(Offset(1), &slices).len(), listed);
        assert!(view.aborted(Offset(1), &slices[..1]).is_empty());
    }
}

#[test]
fn reads_and_searches_name_the_object_that_they_need() {
    let skip = empty(Offset(0), LeaderEpoch(1), Offset(OFFSETS_SKIPPED));
    let mut log = Harness::new(1, small());
    let disk = SimDisk::new(1);
    let next = 5 * OFFSETS_SKIPPED + 2;
    append(&mut log, &[client_batch(2, 10, 100)]);
    append(&mut log, &vec![skip; 5]);
    append(&mut log, &[client_batch(1, 1100, 300)]);
    let objects = tier(&mut log, 1000);
    let ends: Vec<_> = objects.iter().map(|it| it.0.end_offset.0).collect();
    assert_eq!(ends, [2, 3 * OFFSETS_SKIPPED + 2, next, next + 1]);
    assert_eq!(log.log.retention_start(Timestamp(200), 10, -1), Some(Offset(2)));
    let view = log.log.view().read();
    assert!(matches!(view.max_timestamp(), Err(ReadError::Remote { offset }) if offset.0 == next));
    assert_eq!(view.offset_for_timestamp(Timestamp(301)).unwrap(), None);
    assert_eq!(view.step_back(Offset(next + 1), 1).unwrap().max_timestamp_before, Timestamp(101));

    disk.set_space(Some(0));
    let mut cached = Vec::new();
    let skipped = || view.end_of_skipped(Offset(2)..Offset(next + 1));
    for object in &objects {
        let expected = object.0.base_offset.max(Offset(2));
        assert!(matches!(skipped(), Err(ReadError::Remote { offset }) if offset == expected));
        cached.push(attach(&view, &disk, object));
        assert_eq!(read(&view, 0).unwrap().last().unwrap().1, object.0.end_offset.0);
    }
    assert!(cached.iter().all(|object| object.is_in_memory()));
    assert_eq!(skipped().unwrap(), Some(Offset(next)));
    assert_eq!(cached[0].take_usage().ahead, [objects[1].0, objects[2].0, objects[3].0]);

    log.accept_loss(objects[3].0);
    assert_eq!(read(&log.log.view().read(), next).unwrap(), [(next, next + 1, 0)]);
}

#[test]
fn damaged_cache_file_is_not_damage_of_the_replica() {
    let mut log = Harness::new(1, small());
    append(&mut log, &[client_batch(2, 10, 100)]);
    let objects = tier(&mut log, 1000);
    let view = log.log.view().read();
    for position in [SEGMENT_HEADER_BYTES, SEGMENT_HEADER_BYTES + 70] {
        let disk = SimDisk::new(1);
        let object = attach(&view, &disk, &objects[0]);
        assert!(disk.corrupt(Path::new("cache/0000000000000000"), position));
        assert!(!read(&view, 0).unwrap_err().is_damage() && object.failure().is_some());
        drop(object);
        assert!(disk.tree().is_empty());
        assert!(matches!(read(&view, 0), Err(ReadError::Remote { .. })));
    }
}

#[test]
fn lost_segment_keeps_its_epochs_and_leads_to_the_next_object() {
    let mut log = Harness::new(1, small());
    append(&mut log, &[client_batch(2, 10, 100)]);
    log.epoch = LeaderEpoch(2);
    append(&mut log, &[client_batch(3, 10, 200), client_batch(1, 1100, 300)]);
    let objects = tier(&mut log, 1000);
    log.accept_loss(objects[0].0);
    let view = log.log.view().read();
    assert_eq!(read(&view, 1).unwrap(), [(1, 2, 0)], "each loss begins a chunk");
    let skipped = || view.end_of_skipped(Offset(1)..Offset(6));
    assert!(matches!(skipped(), Err(ReadError::Remote { offset: Offset(5) })));
    let _object = attach(&view, &SimDisk::new(1), &objects[1]);
    assert_eq!(skipped().unwrap(), Some(Offset(5)));
    let headers =
        view.scan(Offset(0)..Offset(6), usize::MAX, PageCache::Fill).map(|it| it.unwrap().header);
    let found: Vec<_> = headers.map(|it| (it.leader_epoch.0, is_lost(&it))).collect();
    assert_eq!(found, [(1, true), (2, true), (2, false)]);
}

#[test]
fn object_is_not_finished_while_its_reader_needs_it_again() {
    let mut log = Harness::new(1, small());
    append(&mut log, &[transactional(0), abort(0)]);
    let objects = tier(&mut log, 1);
    let view = log.log.view().read();
    let object = attach(&view, &SimDisk::new(1), &objects[0]);
    assert!(view.after_empty_batches(Offset(0)..Offset(3)).is_err());
    assert!(object.take_usage().is_blocked);
    for (kept_from, is_finished) in [(1, false), (2, true)] {
        assert_eq!(read(&view.keeping_from(Offset(kept_from)), 0).unwrap(), [(0, 2, 0)]);
        assert_eq!(object.take_usage().is_finished, is_finished);
    }
}

#[test]
fn slice_holds_its_object_until_that_is_closed() {
    let mut log = Harness::new(1, small());
    let disk = SimDisk::new(1);
    append(&mut log, &[client_batch(2, 10, 100)]);
    let objects = tier(&mut log, 1000);
    let view = log.log.view().read();
    let object = attach(&view, &disk, &objects[0]);
    assert!(!object.is_held());
    let slice = view.read(Offset(0), Offset(2), 1, true).unwrap().remove(0);
    assert!(slice.is_remote() && object.is_held() && !disk.tree().is_empty());
    object.close();
    assert!(disk.tree().is_empty());
    assert!(!ReadError::from(slice.bytes().unwrap_err()).is_damage());
}
