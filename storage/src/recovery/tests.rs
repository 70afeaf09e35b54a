//! What recovery keeps, drops and rejects.

use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader};
use vltava_protocol::record::control::InternalKind;

use super::repair::{LogFiles, Offered};
use super::{DamagedLog, RecoverError};
use crate::config::{Durability, LogConfig};
use crate::disk::Disk;
use crate::disk::sim::SimDisk;
use crate::error::{AppendError, ReadError};
use crate::flush::FlushItem;
use crate::ids::{FileId, LogIndex, Place, ReplicaId, SegmentId};
use crate::log::model::{Harness, REPLICA, client_batch, idempotent_batch, open_wal, small};
use crate::paths::{index_file_name, replica_dir, segment_path};
use crate::read_view::ReadView;
use crate::segment_header::SEGMENT_HEADER_BYTES;
use crate::side_file;
use crate::slice::LogSlice;
use crate::state::{ReplicaState, VoteState};

fn path(segment: u64) -> PathBuf {
    segment_path(FileId { replica: REPLICA, segment: SegmentId(segment) })
}

/// Three segments of four batches each, all flushed. Returns the start of the log's last batch, too.
fn three_segments(config: LogConfig) -> (Harness, u64) {
    let mut log = Harness::new(1, config);
    let batch = client_batch(1, 200, 1);
    for _ in 0..12 {
        log.produce(&batch).unwrap();
    }
    assert_eq!(log.log.all_segments().count(), 3);
    (log, 64 + 3 * batch.len() as u64)
}

fn config() -> LogConfig {
    LogConfig { segment_bytes: 1200, ..small() }
}

#[test]
fn damage_below_the_synced_position_fails_recovery() {
    // Headers are always verified, payloads only where they may be torn.
    for segment in 1..=3 {
        for (position, is_seen) in [(3, true), (64 + 16, true), (64 + 150, false)] {
            let (mut log, _) = three_segments(config());
            log.flush();
            // Without their index files, the segments are scanned.
            for id in 1..=3 {
                let _gone =
                    log.disk.remove(&replica_dir(REPLICA).join(index_file_name(SegmentId(id))));
            }
            assert!(log.disk.corrupt(&path(segment), position));
            let disk = log.disk.crash();
            let result = log.try_reopen(&disk);
            match result {
                Err(RecoverError::Damaged { .. }) => assert!(is_seen, "{segment} {position}"),
                Err(error) => panic!("{error}"),
                Ok(_) => assert!(!is_seen, "{segment} at {position} was not noticed"),
            }
        }
    }
}

#[test]
fn batches_before_the_damage_are_readable() {
    // Each segment has four records. In the last case, its file is missing.
    for (segment, position, intact) in [
        (1, Some(3), 0),
        (1, Some(64 + 16), 0),
        (2, Some(3), 4),
        (3, Some(64 + 16), 8),
        (3, None, 8),
    ] {
        let (mut log, _) = three_segments(config());
        log.flush();
        if let Some(position) = position {
            let index = replica_dir(REPLICA).join(index_file_name(SegmentId(segment)));
            let _gone = log.disk.remove(&index);
            assert!(log.disk.corrupt(&path(segment), position));
        } else {
            log.disk.remove(&path(segment)).unwrap();
            log.disk.sync_dir(&replica_dir(REPLICA)).unwrap();
        }
        let disk = log.disk.crash();
        let damage = match log.try_reopen(&disk) {
            Err(RecoverError::Damaged { segment, position, .. }) => Place { segment, position },
            Err(error) => panic!("{error}"),
            Ok(_) => panic!("segment {segment} at {position:?} was not noticed"),
        };
        let shared = Arc::new(disk.clone());
        let (row, durable) = (log.row.clone(), &log.durable);
        let view =
            ReadView::before_damage(shared, REPLICA, config(), row, durable, damage).unwrap();
        assert_eq!((view.log_start_offset, view.high_watermark), (Offset(0), Offset(intact)));
        let all = view.read(Offset(0), Offset(99), usize::MAX, true);
        let bytes: Option<usize> = all.ok().map(|all| all.iter().map(LogSlice::len).sum());
        let expected = (0..intact).map(|at| log.model[at as usize].bytes.len()).sum();
        assert_eq!(bytes, (intact > 0).then_some(expected), "{segment} {position:?}");
        for offset in [intact, intact + 1, 99] {
            let result = view.read(Offset(offset), Offset(99), usize::MAX, true);
            assert!(matches!(result, Err(ReadError::Damaged { .. })), "{offset}: {result:?}");
        }
        let (epoch, end) = view.end_offset_for_epoch(LeaderEpoch(1));
        assert_eq!((epoch, end), (LeaderEpoch(1), Offset(i64::MAX)), "nobody knows the end");
    }
}

#[test]
fn damaged_log_continues_from_its_intact_part() {
    let (_, last_batch) = three_segments(config());
    // Each segment has four records. Without a position, its file is missing.
    for (segment, position, intact) in [
        (1, Some(3), None),
        (1, Some(last_batch + 150), Some(3)),
        (2, Some(3), Some(4)),
        (2, None, Some(4)),
        (3, Some(64 + 16), Some(8)),
        (3, Some(last_batch + 150), Some(11)),
        (3, None, Some(8)),
    ] {
        let (mut log, _) = three_segments(config());
        log.commit(log.last_index());
        log.flush();
        // The commit index is saved lazily, so it may not reveal the loss.
        log.row.vote.commit = LogIndex(0);
        if let Some(position) = position {
            assert!(log.disk.corrupt(&path(segment), position));
        } else {
            log.disk.remove(&path(segment)).unwrap();
            log.disk.sync_dir(&replica_dir(REPLICA)).unwrap();
        }
        let disk = log.disk.crash();
        let mut damaged = DamagedLog {
            disk: Arc::new(disk.clone()),
            replica: REPLICA,
            config: config(),
            state: log.row.clone(),
            durable: log.durable.clone(),
        };
        let part = damaged.intact_part().unwrap();
        assert_eq!(part.map(|it| it.end_offset.0), intact, "{segment} {position:?}");
        let Some(part) = part else { continue };
        let end = if (segment, position) == (3, None) { 8 } else { 12 };
        assert_eq!(part.estimated_end, Offset(end), "{segment} {position:?}");
        damaged.begin_cut().unwrap();
        let cut = damaged.cut(part).unwrap();
        let disk = disk.crash();
        log.row = damaged.state.clone();
        let interrupted = log.try_reopen(&disk).map(drop);
        assert!(matches!(interrupted, Err(RecoverError::Damaged { .. })), "{segment} {position:?}");
        log.row = cut.state().clone();
        log.durable.clear();
        let (reopened, _) = log.try_reopen(&disk).unwrap();
        assert_eq!(reopened.end_offset(), part.end_offset, "{segment} {position:?}");
        let all = reopened.batches(reopened.first_index()..part.last_index.next(), 1 << 20);
        assert_eq!(all.unwrap().len() as i64, part.end_offset.0, "{segment} {position:?}");
    }
}

/// Three segments with two epochs, and the position of each batch.
fn two_epochs() -> (Harness, Vec<(u64, u64)>) {
    let mut log = Harness::new(1, config());
    log.epoch = LeaderEpoch(2);
    log.internal(InternalKind::Noop, &[]).unwrap();
    for _ in 0..4 {
        log.produce(&client_batch(1, 200, 1)).unwrap();
    }
    log.epoch = LeaderEpoch(3);
    log.internal(InternalKind::Noop, &[]).unwrap();
    for _ in 0..4 {
        log.produce(&client_batch(1, 200, 1)).unwrap();
    }
    log.commit(log.last_index());
    log.flush();
    let mut places = Vec::new();
    for segment in log.log.all_segments() {
        let (mut position, index) = (64, segment.index.read());
        for at in segment.header.base_index.0..index.end().index.0 {
            places.push((segment.header.id.segment.0, position));
            position += log.batch_at(LogIndex(at)).bytes.len() as u64;
        }
    }
    (log, places)
}

#[test]
fn damaged_batch_prefix_is_always_detected() {
    let (whole, places) = two_epochs();
    assert_eq!(whole.log.all_segments().count(), 3);
    for (segment, at) in places {
        for position in at..at + 17 {
            for has_indexes in [false, true] {
                let (mut log, _) = two_epochs();
                for id in 1..=3 {
                    if !has_indexes {
                        let index_file = replica_dir(REPLICA).join(index_file_name(SegmentId(id)));
                        let _gone = log.disk.remove(&index_file);
                    }
                }
                assert!(log.disk.corrupt(&path(segment), position));
                let disk = log.disk.crash();
                match log.try_reopen(&disk) {
                    Err(RecoverError::Damaged { .. }) => continue,
                    Err(error) => panic!("{error}"),
                    Ok((recovered, _)) => (log.log, log.disk) = (recovered, disk),
                }
                // The index knows the segment's content, so a reader gets an error.
                assert!(has_indexes, "segment {segment} position {position} was not noticed");
                assert_eq!(log.log.epochs(), whole.log.epochs());
                log.log.commit_to(log.last_index());
                let (first, end) = (log.log.first_index(), log.last_index().next());
                let mut read = Ok(Vec::new());
                for index in first.0..end.0 {
                    let one = log.log.batches(LogIndex(index)..LogIndex(index + 1), 1);
                    read = read.and(one);
                }
                assert!(read.is_err(), "segment {segment} position {position} was replicated");
            }
        }
    }
}

/// The content of the three segments of [`two_epochs`].
fn segment_bytes(disk: &SimDisk) -> [Bytes; 3] {
    let tree = disk.tree();
    [1, 2, 3].map(|segment| tree[&path(segment)].clone())
}

/// Fills all gaps for which `copy_of` has the batches. Returns the number of restored batches.
fn repair(files: LogFiles, copy_of: impl Fn(LogIndex) -> Option<Bytes>) -> usize {
    let (mut search, mut restored) = (files.search(), 0);
    while !search.is_complete() {
        let Some(mut gap) = search.step().unwrap() else { continue };
        while let Some(copy) = copy_of(gap.wanted()) {
            match gap.offer(copy).unwrap() {
                Offered::Incomplete => continue,
                Offered::Restored(batches) => restored += batches,
                Offered::Rejected => {}
            }
            break;
        }
    }
    restored
}

#[test]
fn flipped_byte_is_repaired_unless_producer_state_may_depend_on_it() {
    let ((source, places), (running, _)) = (two_epochs(), two_epochs());
    let (intact, copies) = (segment_bytes(&source.disk), LogFiles::of(&source.log.view().read()));
    let copy_of = |index| copies.batch(index).unwrap();
    for (segment, bytes) in (1..).zip(&intact) {
        for position in SEGMENT_HEADER_BYTES..bytes.len() as u64 {
            let case = format!("segment {segment} at {position}");
            assert!(running.disk.corrupt(&path(segment), position));
            let is_replayed = |&(id, at): &(u64, u64)| {
                id == segment && (at + 21..at + BATCH_HEADER_BYTES as u64).contains(&position)
            };
            if places.iter().any(is_replayed) {
                assert_eq!(repair(LogFiles::of(&running.log.view().read()), copy_of), 0, "{case}");
                assert!(running.disk.corrupt(&path(segment), position), "it is flipped back");
                continue;
            }
            let stopped = running.disk.fork();
            assert_eq!(repair(LogFiles::of(&running.log.view().read()), copy_of), 1, "{case}");
            assert_eq!(segment_bytes(&running.disk), intact, "{case}");

            // The same without an open log, and for every other byte without an index.
            if position % 2 == 0 {
                let _gone =
                    stopped.remove(&replica_dir(REPLICA).join(index_file_name(SegmentId(segment))));
            }
            let (disk, row) = (Arc::new(stopped.clone()), running.row.clone());
            let files = LogFiles::unopened(disk, REPLICA, row, &running.durable).unwrap();
            let provided = (2..=running.last_index().0).map(LogIndex).filter(|index| {
                let batch = files.batch(*index).unwrap();
                assert!(batch.is_none() || batch == copy_of(*index), "{case}: a damaged copy");
                batch.is_some()
            });
            assert!(provided.count() >= 5, "{case}: other segments are still provided");
            assert_eq!(repair(files, copy_of), 1, "{case}");
            let restarted = stopped.power_cut(position);
            assert_eq!(segment_bytes(&restarted), intact, "{case}");
            assert_eq!(running.try_reopen(&restarted).unwrap().1.end_index, running.last_index());
        }
    }
}

#[test]
fn damaged_control_batch_is_not_replayed() {
    let (mut log, places) = two_epochs();
    // The index files cover it, and without snapshots, all headers are replayed.
    log.log.close();
    log.flush();
    let mut snapshots = log.disk.tree();
    snapshots.retain(|path, _| path.extension().is_some_and(|it| it == "producers"));
    for snapshot in snapshots.keys() {
        log.disk.remove(snapshot).unwrap();
    }
    // A byte of the producer id.
    assert!(log.disk.corrupt(&path(1), places[0].1 + 50));
    assert!(matches!(log.try_reopen(&log.disk.crash()), Err(RecoverError::Damaged { .. })));
}

#[test]
fn repair_writes_only_copies_that_fill_the_gap() {
    let (log, places) = two_epochs();
    let intact = segment_bytes(&log.disk);
    let files = || LogFiles::of(&log.log.view().read());
    let original = |index: LogIndex| log.batch_at(index).bytes.clone();
    // Zeros cover the first batch of records, which has index 3, and the header of the next one.
    let (first, second) = (places[1].1, places[2].1);
    let zeros = vec![0; (second - first) as usize + BATCH_HEADER_BYTES];
    let file = log.disk.open(&path(1), 1 << 20).unwrap();
    file.write_at(first, &[IoSlice::new(&zeros)]).unwrap();
    let damaged = segment_bytes(&log.disk);

    // Another offset, another epoch, a wrong checksum, another length, and another number of records.
    let edits: [fn(&mut BatchHeader, &mut Vec<u8>); 5] = [
        |header, batch| BatchHeader { base_offset: Offset(9), ..*header }.write(batch),
        |header, batch| BatchHeader { leader_epoch: LeaderEpoch(3), ..*header }.write(batch),
        |_, batch| batch[100] ^= 1,
        |header, batch| {
            batch.push(0);
            header.seal(batch);
        },
        |header, batch| BatchHeader { last_offset_delta: 1, ..*header }.seal(batch),
    ];
    for (case, edit) in edits.into_iter().enumerate() {
        let mut batch = original(LogIndex(3)).to_vec();
        edit(&mut BatchHeader::parse(&batch).unwrap(), &mut batch);
        let wrong = Bytes::from(batch);
        assert_eq!(repair(files(), |index| (index == LogIndex(3)).then(|| wrong.clone())), 0);
        assert_eq!(segment_bytes(&log.disk), damaged, "case {case}");
    }
    // A batch that no replica has does not prevent the repair of a later one.
    assert_eq!(repair(files(), |index| (index != LogIndex(3)).then(|| original(index))), 1);
    assert_eq!(repair(files(), |index| Some(original(index))), 1);
    assert_eq!(segment_bytes(&log.disk), intact);

    // Without an index, only the third batch confirms the position of the first two.
    file.write_at(first, &[IoSlice::new(&zeros)]).unwrap();
    let _gone = log.disk.remove(&replica_dir(REPLICA).join(index_file_name(SegmentId(1))));
    let unopened = || {
        let disk = Arc::new(log.disk.clone());
        LogFiles::unopened(disk, REPLICA, log.row.clone(), &log.durable).unwrap()
    };
    assert_eq!(repair(unopened(), |index| (index == LogIndex(3)).then(|| original(index))), 0);
    assert_eq!(segment_bytes(&log.disk), damaged);
    assert_eq!(repair(unopened(), |index| Some(original(index))), 2);
    assert_eq!(segment_bytes(&log.disk), intact);
}

#[test]
fn repair_never_overwrites_another_batch() {
    // In the epoch, the damage leaves an intact batch of another leader, as in a truncated tail.
    for position in [15, 100] {
        let (log, places) = two_epochs();
        assert!(log.disk.corrupt(&path(1), places[1].1 + position));
        let before = segment_bytes(&log.disk);
        // It has the right offset, epoch and length, and a valid checksum.
        let mut other = log.batch_at(LogIndex(3)).bytes.to_vec();
        other[101] ^= 1;
        BatchHeader::parse(&other).unwrap().seal(&mut other);
        let files = LogFiles::of(&log.log.view().read());
        assert_eq!(repair(files, |_| Some(Bytes::from(other.clone()))), 0, "{position}");
        assert_eq!(segment_bytes(&log.disk), before, "{position}");
    }
}

#[test]
fn a_damaged_epoch_above_the_durable_place_ends_the_log() {
    for position in 12..16 {
        let (mut log, places) = two_epochs();
        let (segment, last) = places[places.len() - 1];
        log.durable.insert(SegmentId(segment), last);
        assert!(log.disk.corrupt(&path(segment), last + position));
        let disk = log.disk.crash();
        let report = log.reopen(disk);
        assert_eq!(report.end_index, LogIndex(places.len() as u64));
        assert_eq!(log.log.epochs().last(), LeaderEpoch(3));
    }
}

#[test]
fn epochs_past_a_lost_tail_are_forgotten() {
    let config = LogConfig { durability: Durability::PageCache, ..config() };
    let mut log = Harness::new(1, config);
    log.produce(&client_batch(1, 200, 1)).unwrap();
    log.flush();
    let end = 64 + log.batch_at(LogIndex(2)).bytes.len() as u64;
    log.produce(&client_batch(1, 200, 1)).unwrap();
    log.epoch = LeaderEpoch(2);
    log.internal(InternalKind::Noop, &[]).unwrap();
    log.flush();
    // The batch in memory is lost, with everything after it.
    assert!(log.disk.corrupt(&path(1), end + 100));
    log.durable.insert(SegmentId(1), end);
    let disk = log.disk.crash();
    assert_eq!(log.reopen(disk).end_index, LogIndex(2));
    log.model.truncate(1);
    log.epoch = LeaderEpoch(1);
    // The same indexes in an older epoch, which was not in the row when they were written.
    log.append(&[client_batch(1, 10, 1), client_batch(1, 10, 1)]).unwrap();
    log.flush();
    let disk = log.disk.crash();
    assert_eq!(log.reopen(disk).end_index, LogIndex(4));
    log.check();
}

#[test]
fn a_bad_batch_above_the_durable_place_ends_the_log() {
    let (mut log, last) = three_segments(config());
    log.flush();
    log.durable.insert(SegmentId(3), last); // the last batch was not synced
    assert!(log.disk.corrupt(&path(3), last + 100));
    let disk = log.disk.crash();
    let report = log.reopen(disk);
    assert_eq!(report.end_index, LogIndex(12));
    assert!(report.torn_bytes > 0);
    // Segment 4 was a prepared file without a header, and was removed.
    assert_eq!(log.log.all_segments().last().unwrap().header.id.segment, SegmentId(5));
    assert!(!log.disk.tree().contains_key(&path(4)));
    // The torn bytes are never overwritten.
    let torn = log.disk.tree()[&path(3)].clone();
    log.model.pop();
    log.append(&[client_batch(2, 10, 1)]).unwrap();
    log.check();
    assert_eq!(log.disk.tree()[&path(3)], torn);
    log.flush();
    let disk = log.disk.crash();
    assert_eq!(log.reopen(disk).end_index, LogIndex(13));
    log.check();
}

#[test]
fn page_cache_topic_drops_batches_after_a_lost_range() {
    let config = LogConfig { durability: Durability::PageCache, ..config() };
    let (mut log, _) = three_segments(config);
    log.flush(); // only creations and rows: data is not passed on
    log.commit(LogIndex(10));
    log.log.save_vote(VoteState { term: 1, vote: 0, commit: LogIndex(10) });
    log.flush();
    for segment in 2..=3 {
        log.durable.insert(SegmentId(segment), 64);
    }
    assert!(log.disk.corrupt(&path(2), 64 + 100));
    let disk = log.disk.crash();
    let report = log.reopen(disk);
    assert_eq!(report.end_index, LogIndex(5), "the first segment is whole");
    assert_eq!((report.dropped_segments, report.lost_commit), (1, Some(LogIndex(10))));
    assert_eq!(log.log.committed(), LogIndex(5));
    log.model.truncate(4);
    log.committed = LogIndex(5);
    log.check();
    log.append(&[client_batch(1, 10, 1)]).unwrap();
    log.flush();
    log.check();
    let names = log.disk.list(&replica_dir(REPLICA)).unwrap();
    assert!(!names.contains(&"0000000000000003.log".to_string()), "{names:?}");
}

/// A log cannot be opened at the start, for example because the disk is full, and is opened later. Until
/// then, its disk is in use, but must not report the unchecked log as complete.
#[test]
fn unopened_log_is_not_marked_clean() {
    for seed in 0..10 {
        let mut log =
            Harness::with_wal(seed, LogConfig { durability: Durability::PageCache, ..config() });
        for _ in 0..12 {
            log.produce(&client_batch(1, 200, 1)).unwrap();
        }
        log.flush();
        let disk = log.disk.power_cut(seed);
        let (_, (queue, mut flusher)) = open_wal(&disk);
        // Another replica is busy until the write-ahead files about this one are retired.
        let (replica, state) = (ReplicaId(8), ReplicaState::default());
        for _ in 0..400 {
            queue.push([FlushItem::State { replica, state: state.clone() }]);
            flusher.round().unwrap();
        }
        log.reopen(disk.power_cut(seed));
    }
}

#[test]
fn page_cache_topics_flush_no_data_writes() {
    let config = LogConfig { durability: Durability::PageCache, ..config() };
    let mut log = Harness::new(1, config);
    log.produce(&client_batch(1, 10, 1)).unwrap();
    assert!(log.log.take_flush_items().is_empty());
    log.epoch = LeaderEpoch(2);
    log.internal(InternalKind::Noop, &[]).unwrap();
    // The batch, and before it the row with its epoch.
    let items = log.log.take_flush_items();
    assert!(matches!(items[..], [FlushItem::State { .. }, FlushItem::Write { .. }]));
}

#[test]
fn a_clean_close_leaves_nothing_to_scan() {
    let (mut log, _) = three_segments(config());
    log.log.close();
    log.flush();
    let disk = log.disk.power_cut(5);
    assert_eq!(log.reopen(disk).scanned_bytes, 0);
    log.check();
    // A bad index is treated like a missing one.
    assert!(log.disk.corrupt(&replica_dir(REPLICA).join(index_file_name(SegmentId(2))), 40));
    let disk = log.disk.crash();
    assert!(log.reopen(disk).scanned_bytes > 0);
    log.check();
}

#[test]
fn finished_segments_are_known_to_be_committed_after_a_crash() {
    let mut log = Harness::new(1, config());
    for _ in 0..12 {
        log.produce(&client_batch(1, 200, 1)).unwrap();
        let last = log.last_index();
        log.commit(last);
        log.log.set_applied(last);
    }
    log.flush();
    let disk = log.disk.crash();
    log.reopen(disk);
    assert_eq!(log.log.high_watermark(), Offset(8), "two segments of four records");
}

#[test]
fn a_missing_first_segment_is_damage() {
    let (mut log, _) = three_segments(config());
    log.flush();
    log.disk.remove(&path(1)).unwrap();
    let disk = log.disk.crash();
    assert!(matches!(log.try_reopen(&disk), Err(RecoverError::Damaged { .. })));
}

/// A log whose first segments are deleted, and its producer snapshots.
fn deleted_producers() -> (Harness, Vec<PathBuf>) {
    let mut log = Harness::new(1, config());
    for sequence in 0..4 {
        log.produce(&idempotent_batch(77, 0, sequence, 1)).unwrap();
    }
    for _ in 0..8 {
        log.produce(&client_batch(1, 200, 1)).unwrap();
    }
    log.move_start(Offset(9)).unwrap();
    log.flush();
    assert!(log.log.first_index() > LogIndex(5), "the batches of the producer are deleted");
    let names = log.disk.list(&replica_dir(REPLICA)).unwrap();
    let snapshots = names.iter().filter(|name| name.ends_with(".producers"));
    let snapshots = snapshots.map(|name| replica_dir(REPLICA).join(name)).collect();
    (log, snapshots)
}

#[test]
fn lost_producer_state_of_deleted_batches_is_reported() {
    let (_, snapshots) = deleted_producers();
    assert!(snapshots.len() > 1, "one alone is no test");
    let damage: [fn(&Harness, &PathBuf); 2] = [
        |log, path| assert!(log.disk.corrupt(path, 40)),
        |log, path| log.disk.remove(path).unwrap(),
    ];
    for damage in damage {
        // Any single snapshot that is left is enough, with the later batches.
        for left in 0..snapshots.len() {
            let (mut log, snapshots) = deleted_producers();
            for path in snapshots.iter().enumerate().filter(|(at, _)| *at != left) {
                damage(&log, path.1);
            }
            assert!(!log.reopen(log.disk.crash()).lost_producers);
            log.log.commit_to(log.committed);
            log.check();
        }
        let (mut log, snapshots) = deleted_producers();
        for path in &snapshots {
            damage(&log, path);
        }
        assert!(log.reopen(log.disk.crash()).lost_producers);
        assert!(log.reopen(log.disk.crash()).lost_producers, "it is reported until somebody acts");
        assert!(log.log.manifest(log.log.last_index().prev()).is_err(), "no follower believes it");
        log.log.accept_lost_producers().unwrap();
        assert!(!log.reopen(log.disk.power_cut(1)).lost_producers);
    }
}

/// A truncation restores the table from a snapshot. A replica that cannot do that would retry forever.
#[test]
fn truncation_with_lost_producer_state_is_damage() {
    let (mut log, snapshots) = deleted_producers();
    log.produce(&client_batch(1, 10, 1)).unwrap();
    for path in &snapshots {
        log.disk.remove(path).unwrap();
    }
    let cut = log.truncate(log.last_index());
    assert!(matches!(cut, Err(AppendError::Damaged(ReadError::ProducersLost(_)))), "{cut:?}");
    log.commit(log.last_index());
    log.check();
}

/// Asserts that recovery reports a newer version, and changes no file.
fn assert_newer(log: &Harness, case: &str) {
    let disk = log.disk.crash();
    let before = disk.tree();
    let opened = log.try_reopen(&disk).map(|(_, report)| report);
    assert!(matches!(opened, Err(RecoverError::Newer(_))), "{case}: {opened:?}");
    assert!(disk.tree() == before, "{case}: a file has changed");
}

#[test]
fn side_file_of_a_newer_version_is_rejected_and_kept() {
    // Another magic, another version, a flag, and a longer body.
    let edits: [fn(&mut Vec<u8>); 4] =
        [|file| file[0] = b'X', |file| file[5] += 1, |file| file[7] = 1, |file| file.push(0)];
    for (case, edit) in edits.into_iter().enumerate() {
        for extension in ["producers", "index"] {
            let (log, _) = deleted_producers();
            let mut files = log.disk.tree();
            files.retain(|path, _| path.extension().is_some_and(|it| it == extension));
            assert!(!files.is_empty(), "no {extension}");
            for (path, file) in files {
                let mut file = file.to_vec();
                edit(&mut file);
                let length = file.len() as u32 - 16;
                file[8..12].copy_from_slice(&length.to_be_bytes());
                let crc = crc32fast::hash(&[&file[..12], &file[16..]].concat());
                file[12..16].copy_from_slice(&crc.to_be_bytes());
                side_file::write(&log.disk, &path, &file.into()).unwrap();
            }
            assert_newer(&log, &format!("{extension} {case}"));
        }
    }
}

#[test]
fn internal_batch_of_a_newer_version_is_neither_damage_nor_a_torn_tail() {
    let known = InternalKind::DropTombstones as u8;
    // Another kind, another version, and a body that does not fit the kind.
    for payload in [[InternalKind::Next as u8, 0], [known, 1], [InternalKind::Fence as u8, 0]] {
        for is_durable in [false, true] {
            let mut log = Harness::new(1, small());
            log.flush();
            log.internal(InternalKind::DropTombstones, &[0; 8]).unwrap();
            if is_durable {
                log.flush();
            }
            let at = SEGMENT_HEADER_BYTES;
            let mut batch = log.disk.tree()[&path(1)][at as usize..].to_vec();
            let mut header = BatchHeader::parse(&batch).unwrap();
            batch.truncate(header.size());
            batch[BATCH_HEADER_BYTES..][..2].copy_from_slice(&payload);
            header.seal(&mut batch);
            let file = log.disk.open(&path(1), 1 << 20).unwrap();
            file.write_at(at, &[IoSlice::new(&batch)]).unwrap();
            assert_newer(&log, &format!("{payload:?} {is_durable}"));
        }
    }
}

#[test]
fn an_idle_sealed_segment_costs_no_descriptor() {
    let (log, _) = three_segments(config());
    let mut log = log;
    log.flush();
    let open = |log: &Harness| log.log.all_segments().filter(|segment| segment.is_open()).count();
    assert_eq!(open(&log), 1, "the one written to");
    log.commit(log.last_index());
    let view = log.log.view().read();
    let slices =
        view.read(vltava_protocol::ids::Offset(0), view.high_watermark, 10_000, true).unwrap();
    assert_eq!(open(&log), 3);
    drop(slices);
    assert_eq!(open(&log), 1);
}

#[test]
fn damaged_offset_or_epoch_does_not_hide_later_batches() {
    for position in (0..8).chain(12..16) {
        let (mut log, _) = three_segments(LogConfig { index_interval_bytes: 4096, ..config() });
        log.commit(log.last_index());
        log.flush();
        assert!(log.disk.corrupt(&path(1), 64 + position));
        let view = log.log.view().read().clone();
        let read = |offset| view.read(Offset(offset), Offset(99), usize::MAX, true);
        assert!(matches!(read(0), Err(ReadError::Damaged { .. })), "{position}");
        let bytes: usize = read(1).unwrap().iter().map(LogSlice::len).sum();
        assert_eq!(bytes, 11 * client_batch(1, 200, 1).len(), "{position}");
    }
}
