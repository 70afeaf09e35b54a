//! Random histories of a compacted log, with crashes at any operation and replicas that get snapshots.
//!
//! The model has every record ever written. A reader must find the last value of each key, no aborted or
//! undecided record, no other value at any offset, and a way from each position to the end.

use std::collections::BTreeMap;

use bytes::Bytes;
use vltava_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use vltava_protocol::record::batch::{Attributes, BATCH_HEADER_BYTES, BatchHeader, split_batches};
use vltava_protocol::record::compression::{Codec, decompress};
use vltava_protocol::record::control::{
    EndTxnMarker, InternalKind, MarkedTransaction, TransactionResult,
};
use vltava_protocol::record::{BatchBuilder, BatchFields, Records, TimestampType};

use super::{Compacted, CompactionError};
use crate::disk::sim::{Fault, FaultPlan};
use crate::ids::ReplicaId;
use crate::log::model::{Harness, Rng, small};
use crate::log::{Followed, Holder};
use crate::manifest::SnapshotManifest;
use crate::read_view::ReadView;
use crate::snapshot::SnapshotInstall;

mod scans;

const KEYS: u64 = 9;
const SEEDS: u64 = 300;
const STEPS: u64 = 80;
/// Longer than anything is kept for readers or followers.
const LATER: i64 = 1_000_000;
const FOLLOWER: ReplicaId = ReplicaId(8);

type Value = Option<Vec<u8>>;

#[derive(Clone, Debug, PartialEq)]
struct Written {
    key: u8,
    value: Value,
    timestamp: i64,
}

/// A log and what was written to it.
struct History {
    log: Harness,
    rng: Rng,
    now: i64,
    written: BTreeMap<Offset, Written>,
    /// The open transactions: the first offset and the records of each producer.
    open: BTreeMap<i64, (Offset, Vec<Offset>)>,
    aborted: Vec<Offset>,
    transactions: i64,
}

impl History {
    fn new(seed: u64) -> Self {
        Self {
            log: Harness::with_wal(seed, small()),
            rng: Rng::new(seed),
            now: 1000,
            written: BTreeMap::new(),
            open: BTreeMap::new(),
            aborted: Vec::new(),
            transactions: 0,
        }
    }

    fn end(&self) -> Offset {
        self.log.end_offset_of(self.log.last_index())
    }

    fn produce(&mut self) {
        let codec = Codec::ALL[self.rng.below(12).min(4) as usize];
        let producer = if self.rng.below(4) == 0 { 10 + self.rng.below(3) as i64 } else { -1 };
        let append_time = self.rng.below(5) == 0;
        let mut builder = BatchBuilder::new(codec, None);
        let base = self.end();
        let count = self.rng.below(5) + 1;
        for delta in 0..count {
            self.now += if append_time { 0 } else { self.rng.below(20) as i64 };
            let key = self.rng.below(KEYS) as u8;
            let length = self.rng.below(60) as usize;
            let value = (self.rng.below(4) > 0).then(|| vec![self.rng.below(250) as u8; length]);
            builder.append(Timestamp(self.now), Some(&[key]), value.as_deref(), &[]);
            let offset = base + delta as i64;
            self.written.insert(offset, Written { key, value, timestamp: self.now });
            if producer >= 0 {
                self.open.entry(producer).or_insert((base, Vec::new())).1.push(offset);
            }
        }
        let mut attributes = Attributes::default();
        if append_time {
            attributes = attributes.with_timestamp_type(TimestampType::LogAppendTime);
        }
        let mut fields = BatchFields { attributes, ..BatchFields::default() };
        if producer >= 0 {
            fields.attributes = attributes.with_transactional();
            fields.producer_id = ProducerId(producer);
            fields.producer_epoch = ProducerEpoch(0);
            fields.base_sequence = Sequence(0);
        }
        self.log.produce(&builder.build(&fields).unwrap()).unwrap();
    }

    fn end_transaction(&mut self) {
        let Some((producer, (first_offset, records))) = self.open.pop_first() else { return };
        let is_commit = self.rng.below(2) == 0;
        let result = if is_commit { TransactionResult::Commit } else { TransactionResult::Abort };
        if !is_commit {
            self.aborted.extend(records);
        }
        self.transactions += 1;
        let start = Timestamp(self.transactions);
        let transaction = Some(MarkedTransaction { start, first_offset });
        let marker = EndTxnMarker { result, coordinator_epoch: 0, transaction };
        let (id, epoch) = (ProducerId(producer), ProducerEpoch(0));
        let now = Timestamp(self.now);
        self.log.produce(&marker.build(Offset(0), LeaderEpoch(0), id, epoch, now)).unwrap();
    }

    /// Commits everything, and applies it.
    fn commit(&mut self) {
        let last = self.log.last_index();
        self.log.commit(last);
        self.log.log.set_applied(last);
        self.log.log.save_applied();
        self.log.flush();
    }

    fn compact(&mut self) -> Result<bool, CompactionError> {
        compact(&mut self.log, &mut self.rng, self.now)
    }

    fn step(&mut self) {
        match self.rng.below(21) {
            0..8 => self.produce(),
            8..10 => self.end_transaction(),
            10..13 => self.commit(),
            13 => {
                self.log.epoch = LeaderEpoch(self.log.epoch.0 + 1);
                self.log.internal(InternalKind::Noop, &[]).unwrap();
            }
            14 => self.log.log.release_compacted(Timestamp(self.now + LATER), Followed::WHOLLY),
            15 => {
                let end = self.log.log.compaction_state(Timestamp(self.now), 0).end;
                self.log.log.drop_tombstones(end);
            }
            16 => {
                self.log.flush();
                let disk = self.log.disk.crash();
                self.restart(disk);
            }
            17 => self.log.log.roll_if_overdue(Timestamp(self.now), 30),
            _ => {
                self.compact().unwrap();
                self.check_batches();
            }
        }
    }

    fn restart(&mut self, disk: crate::disk::sim::SimDisk) {
        self.log.reopen(disk);
        let committed = self.log.committed;
        self.log.log.commit_to(committed.max(self.log.log.committed()));
    }

    /// The last committed value of each key before `end`.
    fn table(&self, end: Offset) -> BTreeMap<u8, Vec<u8>> {
        let mut table = BTreeMap::new();
        for (offset, written) in self.written.range(..end) {
            if self.aborted.contains(offset) {
                continue;
            }
            match &written.value {
                Some(value) => _ = table.insert(written.key, value.clone()),
                None => _ = table.remove(&written.key),
            }
        }
        table
    }

    fn check(&self) {
        let view = self.log.log.view().read();
        let end = view.last_stable_offset;
        let mut table = BTreeMap::new();
        for (offset, found) in read(&view, view.log_start_offset, end) {
            assert_eq!(self.written.get(&offset), Some(&found), "offset {offset} has one value");
            assert!(!self.aborted.contains(&offset), "{offset} was aborted");
            match found.value {
                Some(value) => _ = table.insert(found.key, value),
                None => _ = table.remove(&found.key),
            }
        }
        assert_eq!(table, self.table(end), "up to {end}");
        for from in (0..end.0).step_by(7) {
            read(&view, Offset(from), end);
        }
        for time in [0, self.now / 2, self.now] {
            if let Some((offset, at, _)) = view.offset_for_timestamp(Timestamp(time)).unwrap() {
                let is_marker = !self.written.contains_key(&offset);
                assert!(is_marker || self.written[&offset].timestamp == at.0 && at.0 >= time);
            }
        }
        for epoch in 0..=self.log.epoch.0 {
            let (_, end) = self.log.log.end_offset_for_epoch(LeaderEpoch(epoch));
            assert!(end == Offset::NONE || end <= view.log_end_offset);
        }
        let sizes: u64 = view.pieces().map(|piece| piece.bytes).sum();
        assert!(sizes <= view.size_bytes());
    }

    /// No consumer finds its position truncated, and each one reads something at the last offset.
    fn check_batches(&self) {
        let view = self.log.log.view().read();
        let end = view.high_watermark;
        for slice in view.read(view.log_start_offset, end, usize::MAX, true).unwrap() {
            for (header, batch) in split_batches(&slice.bytes().unwrap()).flatten() {
                let epoch = header.leader_epoch;
                let (known, epoch_end) = self.log.log.end_offset_for_epoch(epoch);
                assert!(known == epoch && epoch_end >= header.end_offset(), "{header:?}");
                let (_, epoch_end) = view.end_offset_for_epoch(epoch);
                assert!(epoch_end >= header.end_offset(), "{header:?}");
                if header.end_offset() == end && !header.attributes.is_control() {
                    let mut found = Vec::new();
                    records(&header, &batch, &mut found);
                    assert_eq!(found.last().map(|(offset, _)| offset.next()), Some(end));
                }
            }
        }
    }

    /// The size of all segment files, including those that are only kept for others.
    fn disk_bytes(&self) -> u64 {
        let is_segment = |path: &std::path::Path| {
            path.starts_with(self.log.log.dir())
                && path.extension().is_some_and(|it| it == "log" || it == "compacted")
        };
        let files = self.log.disk.tree().into_iter().filter(|(path, _)| is_segment(path));
        files.map(|(_, bytes)| bytes.len() as u64).sum()
    }

    /// Writes some more, compacts, and deletes what may be deleted.
    fn round(&mut self) {
        for _ in 0..20 {
            self.produce();
            self.end_transaction();
        }
        self.commit();
        self.compact_all().unwrap();
    }

    fn compact_all(&mut self) -> Result<(), CompactionError> {
        let log = &mut self.log.log;
        let now = Timestamp(self.now);
        let compacted = log.begin_compaction(now, 0).unwrap().run(1000, &mut ())?;
        assert!(log.finish_compaction(compacted, now));
        log.release_compacted(now, Followed::WHOLLY);
        self.log.flush();
        Ok(())
    }

    /// Limits the disk to what it contains, and `bytes` more.
    fn leave_space(&self, bytes: u64) {
        let used: u64 = self.log.disk.tree().values().map(|file| file.len() as u64).sum();
        self.log.disk.set_space(Some(used + bytes));
    }
}

fn compact(replica: &mut Harness, rng: &mut Rng, now: i64) -> Result<bool, CompactionError> {
    let lag = rng.below(2) as i64 * 30;
    let begun = replica.log.begin_compaction(Timestamp(now), lag);
    let Some(run) = begun else { return Ok(false) };
    let keys_max = rng.below(3) as usize * 10;
    let compacted: Compacted = run.run(keys_max.max(1), &mut ())?;
    Ok(replica.log.finish_compaction(compacted, Timestamp(now)))
}

/// Another replica, from a snapshot of this one.
fn follower_of(history: &mut History, seed: u64) -> (Harness, SnapshotManifest) {
    let manifest = history.log.log.manifest(history.log.log.committed()).unwrap();
    (fetch(history, &manifest, seed), manifest)
}

fn fetch(history: &History, manifest: &SnapshotManifest, seed: u64) -> Harness {
    assert_eq!(SnapshotManifest::decode(&manifest.encode()).as_ref(), Ok(manifest));
    let mut follower = Harness::with_wal(seed + 1000, small());
    let mut install = SnapshotInstall::begin(&follower.log, manifest.clone()).unwrap();
    while let Some((base_index, position)) = install.missing() {
        let data = history.log.log.read_segment(base_index, position, 500).unwrap();
        install.write_chunk(base_index, position, &data).unwrap();
    }
    install.finish().unwrap();
    follower.log.install(install).unwrap();
    follower.flush();
    follower
}

/// What a `read_committed` consumer gets.
fn read(view: &ReadView, from: Offset, end: Offset) -> Vec<(Offset, Written)> {
    let mut at = from;
    let mut found = Vec::new();
    while at < end {
        let slices = view.read(at, end, 600, true).unwrap();
        assert!(!slices.is_empty(), "stuck at {at} of {end}");
        let aborted = view.aborted(at, &slices);
        for slice in &slices {
            for batch in split_batches(&slice.bytes().unwrap()) {
                let (header, batch) = batch.unwrap();
                assert!(header.base_offset <= at && header.end_offset() > at, "a gap at {at}");
                at = header.end_offset();
                let is_aborted = header.attributes.is_transactional()
                    && aborted.iter().any(|it| {
                        it.producer == header.producer_id
                            && it.first_offset <= header.base_offset
                            && header.base_offset < it.marker
                    });
                if !header.attributes.is_control() && !is_aborted {
                    records(&header, &batch, &mut found);
                }
            }
        }
    }
    found.retain(|(offset, _)| *offset >= from);
    found
}

fn records(header: &BatchHeader, batch: &Bytes, found: &mut Vec<(Offset, Written)>) {
    let mut payload = Vec::new();
    let codec = header.attributes.codec().unwrap();
    decompress(codec, &batch[BATCH_HEADER_BYTES..], 1 << 20, &mut payload).unwrap();
    for record in Records::new(&payload, header.record_count) {
        let record = record.unwrap();
        let offset = header.offset_of(record.offset_delta);
        let value = record.value.map(<[u8]>::to_vec);
        let timestamp = header.timestamp_of(record.timestamp_delta).0;
        found.push((offset, Written { key: record.key.unwrap()[0], value, timestamp }));
    }
}

#[test]
fn compaction_preserves_the_table() {
    let mut compactions = 0;
    for seed in 0..SEEDS {
        let mut history = History::new(seed);
        for _ in 0..STEPS {
            history.step();
            history.check();
        }
        compactions += u32::from(history.log.log.state().compacted.is_some());
    }
    assert!(compactions > SEEDS as u32 / 2, "{compactions} histories were compacted");
}

#[test]
fn a_crash_at_any_operation_loses_nothing() {
    for seed in 0..12 {
        for op in 0.. {
            let mut history = History::new(seed);
            for _ in 0..60 {
                history.step();
            }
            history.end_transaction();
            history.commit();
            let plan = FaultPlan::from(history.log.disk.op_count() + op, Fault::Io);
            history.log.disk.fail(plan);
            let done = history.compact().is_ok();
            history.log.disk.heal();
            if op % 2 == 0 {
                history.log.flush();
            }
            let disk = history.log.disk.power_cut(op);
            history.restart(disk);
            history.check();
            history.produce();
            history.commit();
            history.compact().unwrap();
            history.check();
            if done {
                break;
            }
        }
    }
}

#[test]
fn a_follower_gets_the_compacted_part() {
    for seed in 0..40 {
        let mut history = History::new(seed);
        for _ in 0..STEPS {
            history.step();
        }
        history.commit();
        history.compact().unwrap();
        history.log.log.release_compacted(Timestamp(history.now + LATER), Followed::WHOLLY);
        history.log.flush();
        let (mut follower, manifest) = follower_of(&mut history, seed);
        let end = manifest.end_offset;
        let leader = read(&history.log.log.view().read(), manifest.log_start.offset, end);
        for _ in 0..2 {
            let view = follower.log.view().read();
            assert_eq!(read(&view, manifest.log_start.offset, end), leader, "seed {seed}");
            let disk = follower.disk.power_cut(seed);
            follower.reopen(disk);
        }
    }
}

/// An endless load on few keys stays within 1.5 times the size of the live data, but for the newest segment.
#[test]
fn log_size_is_bounded_under_continuous_load() {
    let mut history = History::new(5);
    for round in 0..200 {
        for _ in 0..10 {
            history.produce();
            history.end_transaction();
        }
        history.commit();
        history.compact().unwrap();
        history.log.log.release_compacted(Timestamp(history.now + LATER), Followed::WHOLLY);
        let end = history.log.log.compaction_state(Timestamp(history.now), 0).end;
        history.log.log.drop_tombstones(end);
        let state = history.log.log.compaction_state(Timestamp(history.now), 0);
        assert!(state.clean_bytes < 3000, "{state:?} in round {round}");
        assert!(history.log.log.view().read().size_bytes() < 12_000, "{state:?} in round {round}");
    }
    history.check();
}

#[test]
fn view_has_the_first_tombstone_after_compactions_restarts_and_snapshots() {
    let has_tombstone = |replica: &Harness| {
        let state = replica.log.compaction_state(Timestamp(0), 0);
        let published = replica.log.view().read().tombstones_from;
        assert_eq!(published, state.first_tombstone.unwrap_or(state.end));
        state.first_tombstone.is_some()
    };
    let mut has_seen_one = false;
    for seed in 0..5 {
        let mut history = History::new(seed);
        for _ in 0..150 {
            history.step();
            has_seen_one |= has_tombstone(&history.log);
        }
        history.commit();
        has_seen_one |= has_tombstone(&follower_of(&mut history, seed).0);
    }
    assert!(has_seen_one);
}

/// New runs finish before the leftovers of earlier ones are deleted.
#[test]
fn steady_load_leaves_no_stale_files() {
    let mut history = History::new(6);
    for round in 0..100 {
        for _ in 0..5 {
            history.produce();
            history.end_transaction();
        }
        history.commit();
        history.now += 15_000;
        history.compact().unwrap();
        history.log.log.release_compacted(Timestamp(history.now), Followed::WHOLLY);
        let segments = history.log.log.view().read().segments.len();
        assert!(segments < 40, "{segments} segments in round {round}");
    }
    history.check();
}

/// What a run has replaced stays on the disk exactly as long as a reader has a view of it.
#[test]
fn replaced_files_are_deleted_after_their_last_reader() {
    let mut history = History::new(7);
    let mut files = Vec::new();
    for _ in 0..5 {
        for _ in 0..20 {
            history.produce();
            history.end_transaction();
        }
        history.commit();
        let log = &mut history.log.log;
        let now = Timestamp(history.now);
        let view = log.view().read();
        let compacted = log.begin_compaction(now, 0).unwrap().run(KEYS as usize * 2, &mut ());
        assert!(log.finish_compaction(compacted.unwrap(), now));
        let release = |history: &mut History| {
            history.log.log.release_compacted(now, Followed::WHOLLY);
            history.log.flush();
            let files = history.log.disk.tree().into_keys();
            files.filter(|path| path.extension().is_some_and(|it| it == "log")).count()
        };
        let with_reader = release(&mut history);
        read(&view, view.log_start_offset, view.last_stable_offset);
        drop(view);
        files.push(release(&mut history));
        assert!(files.last() < Some(&with_reader), "{files:?}, {with_reader} with a reader");
    }
    assert!(files.iter().all(|count| *count < 2 * files[0]), "{files:?}");
}

/// A consumer may change replicas in the middle of the log. Tombstones stay until both have compacted them.
#[test]
fn a_table_read_from_two_replicas_is_the_true_one() {
    for seed in 0..100 {
        let mut history = History::new(seed);
        for _ in 0..STEPS {
            history.step();
        }
        history.commit();
        let (mut other, manifest) = follower_of(&mut history, seed);
        let (start, end) = (manifest.log_start.offset, manifest.end_offset);
        let mut rng = Rng::new(seed);
        for _ in 0..20 {
            if rng.below(3) > 0 {
                let replica = if rng.below(2) == 0 { &mut history.log } else { &mut other };
                compact(replica, &mut rng, history.now).unwrap();
            } else {
                let end_of = |it: &Harness| it.log.compaction_state(Timestamp(history.now), 0).end;
                let both = end_of(&history.log).min(end_of(&other));
                history.log.log.drop_tombstones(both);
                other.log.drop_tombstones(both);
            }
            let views = [history.log.log.view().read(), other.log.view().read()];
            let end = views.iter().map(|view| view.last_stable_offset).fold(end, Offset::min);
            let middle = Offset(rng.below(end.0 as u64 + 1) as i64).max(start);
            let first = rng.below(2) as usize;
            let mut found = read(&views[first], start, middle);
            found.retain(|(offset, _)| *offset < middle);
            found.extend(read(&views[1 - first], middle, end));
            let mut table = BTreeMap::new();
            for (_, written) in found {
                match written.value {
                    Some(value) => _ = table.insert(written.key, value),
                    None => _ = table.remove(&written.key),
                }
            }
            assert_eq!(table, history.table(end), "seed {seed}, changed at {middle}");
        }
    }
}

#[test]
fn idle_log_is_compacted_to_its_end_after_the_lag() {
    for seed in 0..40 {
        let mut history = History::new(seed);
        history.round();
        history.produce();
        history.end_transaction();
        history.commit();
        let later = Timestamp(history.now + LATER);
        history.log.log.roll_if_overdue(later, 2 * LATER);
        assert!(history.log.log.compaction_state(later, 0).waiting_bytes > 0);
        history.log.log.roll_if_overdue(later, LATER - 1);
        history.compact_all().unwrap();
        history.log.log.drop_tombstones(history.log.log.end_offset());
        history.compact_all().unwrap();
        for _ in 0..2 {
            history.check();
            history.check_batches();
            let view = history.log.log.view().read();
            let end = history.end();
            let mut found = read(&view, Offset::ZERO, end);
            found.pop_if(|(offset, last)| offset.next() == end && last.value.is_none());
            assert_eq!(found.len(), history.table(end).len(), "seed {seed}");
            let state = history.log.log.compaction_state(later, 0);
            assert_eq!(view.size_bytes(), state.clean_bytes, "the old segments are deleted");
            assert!(state.dirty_bytes == 0 && state.removable <= 0.0, "nothing is due: {state:?}");
            let disk = history.log.disk.power_cut(seed);
            history.restart(disk);
        }
        let (follower, manifest) = follower_of(&mut history, seed);
        assert_eq!(follower.log.view().read().compacted_end, manifest.end_offset);
        history.round();
        history.check();
    }
}

#[test]
fn compaction_continues_while_a_follower_fetches_an_earlier_part() {
    let mut history = History::new(8);
    history.round();
    let manifest = history.log.log.manifest(history.log.log.committed()).unwrap();
    let offered = read(&history.log.log.view().read(), Offset::ZERO, manifest.end_offset);
    history.log.log.hold_for(Holder::Follower(FOLLOWER));
    for _ in 0..10 {
        history.round();
    }
    let files = history.log.disk.tree().into_keys();
    let parts = files.filter(|path| path.extension().is_some_and(|it| it == "compacted")).count();
    assert_eq!(parts, 2, "the offered part and the newest one");
    let follower = fetch(&history, &manifest, 8);
    assert_eq!(read(&follower.log.view().read(), Offset::ZERO, manifest.end_offset), offered);
    assert_eq!(history.log.log.first_index(), manifest.log_start.first_index);
    history.log.log.release_for(Holder::Follower(FOLLOWER));
    history.round();
    assert!(history.disk_bytes() < 5_000, "{} bytes are left", history.disk_bytes());
    history.check();
}

#[test]
fn nothing_is_kept_for_followers_on_a_disk_that_is_nearly_full() {
    for is_held in [true, false] {
        let mut history = History::new(9);
        history.round();
        if is_held {
            history.log.log.hold_for(Holder::Follower(FOLLOWER));
        }
        for _ in 0..40 {
            history.produce();
            history.end_transaction();
        }
        history.commit();
        let log = &mut history.log.log;
        let now = Timestamp(history.now);
        let first = log.first_index();
        let by_all = if is_held { log.last_index() } else { first };
        let followed = Followed { by_all, by_living: by_all };
        let compacted = log.begin_compaction(now, 0).unwrap().run(1000, &mut ()).unwrap();
        log.finish_compaction(compacted, now);
        log.release_compacted(now, followed);
        assert_eq!(log.first_index(), first);
        history.leave_space(1_000);
        history.log.log.release_compacted(now, followed);
        assert!(history.log.log.first_index() > first, "held: {is_held}");
    }
}

#[test]
fn compaction_without_space_writes_nothing_and_reports_what_it_needs() {
    let mut history = History::new(10);
    for _ in 0..100 {
        history.produce();
        history.end_transaction();
    }
    history.commit();
    history.leave_space(100);
    let files = history.log.disk.tree();
    let Err(CompactionError::NoSpace(space)) = history.compact_all() else { panic!("it fits") };
    assert!(history.log.disk.tree() == files);
    assert_eq!(space.free_bytes, 100);
    history.log.disk.set_space(None);
    history.compact_all().unwrap();
    let written = history.log.log.compaction_state(Timestamp(0), 0).clean_bytes;
    let with_margin = written + written / 8;
    assert!(
        (with_margin..with_margin + written / 50).contains(&space.needed_bytes),
        "{space} for {written}"
    );
}

/// Run it alone, because a planted bug is active in the whole process:
/// `cargo test -p vltava-storage --features planted-bugs --lib planted`.
#[cfg(feature = "planted-bugs")]
#[test]
fn planted_bugs_are_caught() {
    use crate::bugs::{Bug, plant};

    let tests = [
        compaction_preserves_the_table,
        a_table_read_from_two_replicas_is_the_true_one,
        a_crash_at_any_operation_loses_nothing,
    ];
    std::panic::set_hook(Box::new(|_| {}));
    for bug in [
        Bug::AbortedKeyCounts,
        Bug::TombstoneRemovedAlone,
        Bug::CompactedPartUnnamed,
        Bug::EndCompactedAway,
    ] {
        plant(Some(bug));
        let is_caught = tests.iter().any(|test| std::panic::catch_unwind(test).is_err());
        plant(None);
        assert!(is_caught, "{bug:?} is not caught");
    }
    drop(std::panic::take_hook());
}
