//! Recovery: reads the write-ahead files and replays their records.
//!
//! This is physical redo: file ids are never reused and positions are written once, so a repeated write can
//! only write the same bytes, and a crash during recovery needs no special handling. At the end, everything
//! is synced, and a new file starts with a *checkpoint*: every row, and how much of every segment is known to
//! be durable. Only then can the old files be reused.
//!
//! Readable data is not assumed to be durable: the previous process may have ended before a sync, or because
//! of a failed one, after which the kernel considers pages clean that never reached the disk. So the last
//! round is written and synced again before anything that depends on it is done. Redo does the same for
//! segments (see `disk/write_again.rs`).

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{ErrorKind, IoSlice};
use std::iter::once;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::file::{self, WalFile};
use super::record::Record;
use super::round::{RoundBuilder, RoundError, RoundFrame, RoundHeader, find_round};
use super::{Failure, Wal, WalConfig, WalError};
use crate::bugs::{Bug, planted};
use crate::disk::{Disk, DiskFile, ignore_missing, write_again};
use crate::ids::{FileId, Place, ReplicaId, SegmentId};
use crate::node::NodeState;
use crate::noted_end;
use crate::paths::{
    LOGS_DIR, WAL_DIR, parse_replica_dir_name, parse_wal_file_name, replica_dir, segment_path,
    wal_path,
};
use crate::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::state::{LostTail, ReplicaState};

/// The most segments that are open during redo.
const OPEN_FILES_MAX: usize = 512;

/// Redo does not map segments, so a large capacity costs nothing.
const CAPACITY: u64 = 1 << 40;

/// The result of the recovery.
#[derive(Debug)]
pub struct Recovered {
    /// The write-ahead files, ready for the next round.
    pub wal: Wal,
    /// The row of every replica.
    pub replicas: BTreeMap<ReplicaId, ReplicaState>,
    /// How much of each recorded segment is durable. See [`Recovered::durable_position`].
    pub durable: BTreeMap<FileId, u64>,
    /// The row of the node; `None` if the disk never had one.
    pub node: Option<NodeState>,
    /// The work that was done.
    pub redone: Redone,
    /// The replicas that have a directory with a durable name.
    pub(crate) dirs: BTreeSet<ReplicaId>,
}

impl Recovered {
    /// How much of each segment of one replica is durable, according to the write-ahead files.
    pub fn durable_of(&self, replica: ReplicaId) -> BTreeMap<SegmentId, u64> {
        durable_of(&self.durable, replica)
    }

    /// The end of the part of a segment that is certainly on the disk: unreadable data before it is damage,
    /// after it a torn write. `u64::MAX` if everything in it that belongs to the log is durable.
    pub fn durable_position(&self, id: FileId) -> u64 {
        let row = self.replicas.get(&id.replica);
        let by_row = row.map_or(0, |row| position_by_row(row, id));
        by_row.max(self.durable.get(&id).copied().unwrap_or(0))
    }
}

/// The amount of work of a recovery, for the broker's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Redone {
    /// The number of rounds read.
    pub rounds: u64,
    /// The number of repeated writes.
    pub writes: u64,
    /// The number of segments that were created again.
    pub segments_created: u64,
    /// The number of segments that were synced.
    pub segments_synced: u64,
}

/// Recovers the write-ahead files of a disk, or creates them on an empty disk.
pub fn recover(disk: Arc<dyn Disk>, config: WalConfig) -> Result<Recovered, WalError> {
    recover_cut(disk, config, &BTreeMap::new())
}

/// Like [`recover`], but treats these logs as not durable after a given position: unreadable data there
/// counts as a torn write, not as damage. Their replicas continue like those that have lost the page cache.
pub fn recover_cut(
    disk: Arc<dyn Disk>,
    config: WalConfig,
    cuts: &BTreeMap<ReplicaId, Place>,
) -> Result<Recovered, WalError> {
    for dir in [WAL_DIR, LOGS_DIR].map(Path::new) {
        disk.create_dir(dir).map_err(WalError::io("create", dir))?;
    }
    let root = Path::new("");
    disk.sync_dir(root).map_err(WalError::io("sync", root))?;

    let set = FileSet::scan(&*disk)?;
    let mut facts = Facts::default();
    for &sequence in &set.needed {
        visit_rounds(&*disk, sequence, |round| {
            facts.redone.rounds += 1;
            facts.learn(&wal_path(sequence), round)
        })?;
    }
    facts.settle();
    set.harden(&*disk)?;
    set.forget_cached(&*disk)?;
    let mut redo = Redo::new(&*disk, &facts);
    redo.write_surroundings()?;
    redo.create_segments()?;
    for &sequence in &set.needed {
        visit_rounds(&*disk, sequence, |round| redo.write(&wal_path(sequence), round))?;
    }
    redo.finish()?;
    let redone = redo.redone;
    let logs = Path::new(LOGS_DIR);
    let names = disk.list(logs).map_err(WalError::io("list", logs))?;
    let dirs = names.iter().filter_map(|name| parse_replica_dir_name(name)).collect();
    facts.cut(cuts);
    let wal = set.begin(disk, config, &facts)?;
    let Facts { rows, node, durable, .. } = facts;
    Ok(Recovered { wal, replicas: rows, durable, node, redone, dirs })
}

/// The entries of one replica.
pub fn durable_of(durable: &BTreeMap<FileId, u64>, replica: ReplicaId) -> BTreeMap<SegmentId, u64> {
    let file = |segment| FileId { replica, segment: SegmentId(segment) };
    let segments = durable.range(file(0)..=file(u64::MAX));
    segments.map(|(file, position)| (file.segment, *position)).collect()
}

/// How much of a segment is durable, according to a row.
fn position_by_row(row: &ReplicaState, id: FileId) -> u64 {
    match row.durable {
        Some(place) if place.segment > id.segment => u64::MAX,
        Some(place) if place.segment == id.segment => place.position,
        _ => 0,
    }
}

/// The write-ahead files, and which of them are needed.
#[derive(Debug, Default)]
struct FileSet {
    /// All files, ascending.
    sequences: Vec<u64>,
    /// The files that the last round needs, ascending, including its own.
    needed: Vec<u64>,
    last: Option<RoundHeader>,
}

impl FileSet {
    fn scan(disk: &dyn Disk) -> Result<Self, WalError> {
        let list = |dir| disk.list(Path::new(dir)).map_err(WalError::io("list", Path::new(dir)));
        let mut sequences: Vec<u64> =
            list(WAL_DIR)?.iter().filter_map(|name| parse_wal_file_name(name)).collect();
        sequences.sort_unstable();
        let mut newest = None;
        for &sequence in sequences.iter().rev() {
            let content = read(disk, sequence)?;
            let rounds = walk(&content, sequence);
            if let Some(last) = rounds.last() {
                newest = Some((sequence, last.0));
                break;
            }
        }
        let Some((newest, last)) = newest else {
            if !list(LOGS_DIR)?.is_empty() {
                return Err(WalError::Lost);
            }
            return Ok(Self { sequences, ..Self::default() });
        };
        if sequences.binary_search(&last.oldest).is_err() {
            return Err(WalError::Missing(wal_path(last.oldest)));
        }
        let needed =
            sequences.iter().copied().filter(|sequence| (last.oldest..=newest).contains(sequence));
        let set = Self { needed: needed.collect(), sequences, last: Some(last) };
        set.check(disk, &last)?;
        Ok(set)
    }

    /// Checks that every round from the first needed one to the last exists, and that nothing follows it.
    fn check(&self, disk: &dyn Disk, last: &RoundHeader) -> Result<(), WalError> {
        let mut expected = None;
        for &sequence in &self.sequences {
            if sequence < last.oldest {
                continue;
            }
            let content = read(disk, sequence)?;
            let rounds = walk(&content, sequence);
            let end = rounds.last().map_or(0, |&(_, end)| end);
            let first = rounds.first().map(|(header, _)| header.number);
            if let (Some(expected), Some(first)) = (expected, first)
                && expected != first
            {
                return Err(WalError::Damaged {
                    path: wal_path(sequence),
                    position: 0,
                    number: first,
                });
            }
            let before = expected.map_or(0, |expected| expected - 1);
            let number = rounds.last().map_or(before, |(header, _)| header.number);
            let later = find_round(&content, end, |round| {
                let RoundHeader { sequence: of, number: later, salt, .. } = round.header;
                of == sequence && salt == last.salt && later > number
            });
            if let Some(later) = later
                && !planted(Bug::StaleRoundResurrected)
            {
                let number = later.header.number;
                return Err(WalError::Damaged { path: wal_path(sequence), position: end, number });
            }
            if sequence >= last.sequence && RoundFrame::read(&content, end) == Err(RoundError::Torn)
            {
                tracing::warn!(
                    path = %wal_path(sequence).display(), position = end,
                    "discarding the last write to the write-ahead files, which is incomplete or damaged"
                );
            }
            expected = Some(number + 1);
        }
        Ok(())
    }

    /// Makes the last round durable before anything that depends on it is done. The previous process may have
    /// ended before the sync, or because of a failed one, after which the kernel considers the pages clean.
    /// So the round is written again first.
    fn harden(&self, disk: &dyn Disk) -> Result<(), WalError> {
        let Some(&sequence) = self.needed.last() else { return Ok(()) };
        let path = wal_path(sequence);
        let file = WalFile::open(disk, sequence).map_err(WalError::io("open", &path))?;
        let content = read(disk, sequence)?;
        let ends: Vec<u64> = walk(&content, sequence).into_iter().map(|(_, end)| end).collect();
        let start = ends.iter().rev().nth(1).copied().unwrap_or(0);
        let end = ends.last().copied().unwrap_or(start);
        write_again(&*file.file, start, once(start..end)).map_err(WalError::io("write", &path))?;
        file.file.sync().map_err(WalError::io("sync", &path))
    }

    /// Everything that counts is durable. From now on, reads return what is really on the disk.
    fn forget_cached(&self, disk: &dyn Disk) -> Result<(), WalError> {
        for &sequence in &self.sequences {
            let path = wal_path(sequence);
            let file = WalFile::open(disk, sequence).map_err(WalError::io("open", &path))?;
            // If this fails, only an old file or zeros are lost.
            let _ = file.file.finish_write_back(0..file.size);
            file.file.forget_cached(0..file.size);
        }
        Ok(())
    }

    /// Starts a new file with a checkpoint, and releases all others.
    fn begin(self, disk: Arc<dyn Disk>, config: WalConfig, facts: &Facts) -> Result<Wal, WalError> {
        let sequence = self.sequences.last().map_or(1, |last| last + 1);
        let path = wal_path(sequence);
        let unneeded = self.sequences.iter().copied().find(|file| !self.needed.contains(file));
        let current = match unneeded {
            Some(file) => WalFile::recycle(&*disk, file, sequence),
            None => WalFile::create(&*disk, sequence),
        };
        let mut current = current.map_err(WalError::io("create", &path))?;
        let dir = Path::new(WAL_DIR);
        disk.sync_dir(dir).map_err(WalError::io("sync", dir))?;
        if let Err(error) = current.fill(&*disk, config.first_file_bytes) {
            tracing::debug!(%error, "cannot preallocate the first write-ahead file");
        }
        let mut wal = Wal {
            disk,
            config,
            live: VecDeque::new(),
            current,
            position: 0,
            next: None,
            spare: None,
            attempted: false,
            number: self.last.map_or(1, |last| last.number + 1),
            salt: self.last.map_or(config.salt, |last| last.salt),
            sequence_max: sequence,
        };
        match wal.append(&facts.checkpoint(), sequence) {
            Ok(()) => {}
            Err(Failure::Write(source)) => return Err(WalError::io("write", &path)(source)),
            Err(Failure::Sync(source)) => return Err(WalError::io("sync", &path)(source)),
        }
        let old = self.sequences.into_iter().filter(|&file| Some(file) != unneeded);
        old.rev().for_each(|file| wal.give_back(file));
        Ok(wal)
    }
}

fn read(disk: &dyn Disk, sequence: u64) -> Result<Bytes, WalError> {
    let path = wal_path(sequence);
    file::read(disk, &path).map_err(WalError::io("read", &path))
}

/// Visits the valid rounds of a file.
fn visit_rounds(
    disk: &dyn Disk,
    sequence: u64,
    mut visit: impl FnMut(&RoundFrame) -> Result<(), WalError>,
) -> Result<(), WalError> {
    let content = read(disk, sequence)?;
    let mut position = 0;
    for (_, end) in walk(&content, sequence) {
        let round = RoundFrame::read(&content, position).expect("walked over just now");
        visit(&round)?;
        position = end;
    }
    Ok(())
}

/// The header and the end of every valid round from the start of a file, in order.
fn walk(content: &Bytes, sequence: u64) -> Vec<(RoundHeader, u64)> {
    let mut rounds: Vec<(RoundHeader, u64)> = Vec::new();
    let mut position = 0;
    loop {
        let Ok(round) = RoundFrame::read(content, position) else { return rounds };
        let header = match rounds.last() {
            None if round.header.sequence == sequence => round.header,
            Some((before, _)) if round.follows(before) => round.header,
            Some((before, _)) if planted(Bug::StaleRoundResurrected) => {
                RoundHeader { number: before.number + 1, ..*before }
            }
            _ => return rounds,
        };
        rounds.push((header, round.end));
        position = round.end;
    }
}

/// The combined content of the rounds.
#[derive(Debug, Default)]
struct Facts {
    rows: BTreeMap<ReplicaId, ReplicaState>,
    node: Option<NodeState>,
    created: BTreeMap<FileId, SegmentHeader>,
    deleted: BTreeSet<FileId>,
    forgotten: BTreeSet<ReplicaId>,
    synced: BTreeMap<FileId, u64>,
    /// The written ranges, in the order of the rounds.
    written: BTreeMap<FileId, Vec<(u64, u64)>>,
    /// Set by [`Facts::settle`]: the end of the durable part without gaps.
    durable: BTreeMap<FileId, u64>,
    redone: Redone,
}

impl Facts {
    fn learn(&mut self, path: &Path, round: &RoundFrame) -> Result<(), WalError> {
        for record in records(path, round)? {
            match record {
                Record::Write { file, position, bytes } => {
                    let range = (position, position + bytes.len() as u64);
                    self.written.entry(file).or_default().push(range);
                }
                Record::Create { header } => _ = self.created.insert(header.id, header),
                Record::Synced { file, position } => {
                    let known = self.synced.entry(file).or_default();
                    *known = position.max(*known);
                }
                Record::Delete { file } => _ = self.deleted.insert(file),
                Record::State { replica, state } => _ = self.rows.insert(replica, state),
                Record::Forget { replica } => {
                    self.rows.remove(&replica);
                    self.forgotten.insert(replica);
                }
                Record::Node(node) => self.node = Some(node),
            }
        }
        Ok(())
    }

    fn is_gone(&self, id: FileId) -> bool {
        self.deleted.contains(&id) || self.forgotten.contains(&id.replica)
    }

    /// How much of a segment was durable in its own file before this recovery.
    fn in_place(&self, id: FileId) -> u64 {
        let by_row = self.rows.get(&id.replica).map_or(0, |row| position_by_row(row, id));
        by_row.max(self.synced.get(&id).copied().unwrap_or(0))
    }

    /// The ranges of each segment that redo writes.
    fn redone(&self) -> BTreeMap<FileId, Vec<Range<u64>>> {
        let headers = self.created.keys().map(|&id| (id, (0, SEGMENT_HEADER_BYTES)));
        let written = self.written.iter();
        let written = written.flat_map(|(&id, ranges)| ranges.iter().map(move |&at| (id, at)));
        let mut redone: BTreeMap<FileId, Vec<Range<u64>>> = BTreeMap::new();
        for (id, (from, to)) in headers.chain(written) {
            if !self.is_gone(id) && to > self.in_place(id) {
                redone.entry(id).or_default().push(from..to);
            }
        }
        redone
    }

    /// Computes how much of each segment will be durable after the redo.
    fn settle(&mut self) {
        let files: BTreeSet<FileId> = self
            .created
            .keys()
            .chain(self.synced.keys())
            .chain(self.written.keys())
            .copied()
            .collect();
        for id in files.into_iter().filter(|&id| !self.is_gone(id)).collect::<Vec<_>>() {
            let mut end = self.in_place(id);
            if self.created.contains_key(&id) {
                end = end.max(SEGMENT_HEADER_BYTES);
            }
            let mut written = self.written.get(&id).cloned().unwrap_or_default();
            written.sort_unstable();
            for (from, to) in written {
                if from <= end {
                    end = end.max(to);
                }
            }
            self.durable.insert(id, end);
        }
    }

    fn cut(&mut self, cuts: &BTreeMap<ReplicaId, Place>) {
        for (&replica, &place) in cuts {
            let Some(row) = self.rows.get_mut(&replica) else { continue };
            // The commit index is saved lazily, so it may not reveal the loss.
            row.vote_suspended = Some(Box::new(LostTail::of(row)));
            row.unsynced = true;
            row.durable = Some(place);
            for (id, position) in self.durable.iter_mut().filter(|(id, _)| id.replica == replica) {
                *position = match id.segment.cmp(&place.segment) {
                    Ordering::Less => *position,
                    Ordering::Equal => place.position.min(*position),
                    Ordering::Greater => 0,
                };
            }
        }
    }

    /// The first round of the new file. It replaces all earlier files.
    fn checkpoint(&self) -> RoundBuilder {
        let mut round = RoundBuilder::default();
        for (&file, &position) in &self.durable {
            if position > 0 && position != u64::MAX {
                round.push(&Record::Synced { file, position });
            }
        }
        for (&replica, state) in &self.rows {
            round.push(&Record::State { replica, state: state.clone() });
        }
        self.node.iter().for_each(|node| round.push(&Record::Node(node.clone())));
        round
    }
}

fn records(path: &Path, round: &RoundFrame) -> Result<Vec<Record>, WalError> {
    let position = round.position;
    round.records().map_err(|source| WalError::Newer { path: path.into(), position, source })
}

/// Applies the facts to the disk.
struct Redo<'a> {
    disk: &'a dyn Disk,
    facts: &'a Facts,
    open: BTreeMap<FileId, Arc<dyn DiskFile>>,
    /// The segments that must be synced.
    touched: BTreeSet<FileId>,
    /// The logs whose newest batches are uncertain until everything is synced.
    in_doubt: BTreeSet<ReplicaId>,
    redone: Redone,
}

impl<'a> Redo<'a> {
    fn new(disk: &'a dyn Disk, facts: &'a Facts) -> Self {
        let redone = facts.redone;
        let touched = BTreeSet::new();
        let in_doubt = BTreeSet::new();
        Self { disk, facts, open: BTreeMap::new(), touched, in_doubt, redone }
    }

    /// Rewrites the data on the same pages as the redo's writes, because the bytes of a page-cache log are
    /// nowhere else.
    fn write_surroundings(&mut self) -> Result<(), WalError> {
        for (id, ranges) in self.facts.redone() {
            if let Some(file) = self.open(id)? {
                if self.facts.rows.get(&id.replica).is_some_and(|row| row.unsynced) {
                    self.doubt(id.replica)?;
                }
                write_again(&*file, self.facts.in_place(id), ranges)
                    .map_err(WalError::io("write", &segment_path(id)))?;
            }
        }
        Ok(())
    }

    /// Records the end of a log. If this recovery is interrupted, data that is only in memory may be lost.
    fn doubt(&mut self, replica: ReplicaId) -> Result<(), WalError> {
        let dir = replica_dir(replica);
        let is_new = noted_end::note(self.disk, &dir, noted_end::UNKNOWN);
        if is_new.map_err(WalError::io("record the end of", &dir))? {
            self.in_doubt.insert(replica);
        }
        Ok(())
    }

    /// Creates missing segments, and writes their headers.
    fn create_segments(&mut self) -> Result<(), WalError> {
        for (&id, header) in &self.facts.created {
            if self.facts.is_gone(id) || self.facts.in_place(id) >= SEGMENT_HEADER_BYTES {
                continue;
            }
            let path = segment_path(id);
            if self.open(id)?.is_none() {
                let dir = replica_dir(id.replica);
                self.disk.create_dir(&dir).map_err(WalError::io("create", &dir))?;
                let file =
                    self.disk.create(&path, CAPACITY).map_err(WalError::io("create", &path))?;
                self.open.insert(id, file);
                self.redone.segments_created += 1;
            }
            let file = self.open(id)?.expect("opened or created above");
            file.write_at(0, &[IoSlice::new(&header.encode())])
                .map_err(WalError::io("write", &path))?;
            self.touched.insert(id);
        }
        Ok(())
    }

    /// Writes the batches of a round that are not certainly in place.
    fn write(&mut self, path: &Path, round: &RoundFrame) -> Result<(), WalError> {
        for record in records(path, round)? {
            let Record::Write { file: id, position, bytes } = record else { continue };
            let end = position + bytes.len() as u64;
            if self.facts.is_gone(id) || end <= self.facts.in_place(id) {
                continue;
            }
            // If a segment is missing without having been deleted, its log will detect it.
            let Some(file) = self.open(id)? else { continue };
            file.write_at(position, &[IoSlice::new(&bytes)])
                .map_err(WalError::io("write", &segment_path(id)))?;
            self.touched.insert(id);
            self.redone.writes += 1;
        }
        Ok(())
    }

    /// Completes deletions, and makes everything durable.
    fn finish(&mut self) -> Result<(), WalError> {
        let logs = Path::new(LOGS_DIR);
        let touched: Vec<_> = std::mem::take(&mut self.touched).into_iter().collect();
        for ids in touched.chunks(OPEN_FILES_MAX / 2) {
            let files = ids.iter().map(|id| self.open(*id)).collect::<Result<Vec<_>, _>>()?;
            let files: Vec<_> = files.into_iter().flatten().collect();
            self.disk.sync_many(&files, &[]).map_err(WalError::io("sync segments in", logs))?;
            self.redone.segments_synced += files.len() as u64;
        }
        self.open.clear();
        for &replica in &self.in_doubt {
            let dir = replica_dir(replica);
            noted_end::settle(self.disk, &dir, noted_end::UNKNOWN)
                .map_err(WalError::io("settle the end of", &dir))?;
        }
        let mut dirs = BTreeSet::new();
        for &id in self.facts.created.keys() {
            dirs.insert(replica_dir(id.replica));
        }
        for &id in &self.facts.deleted {
            let path = segment_path(id);
            ignore_missing(self.disk.remove(&path)).map_err(WalError::io("remove", &path))?;
            dirs.insert(replica_dir(id.replica));
        }
        for &replica in &self.facts.forgotten {
            let dir = replica_dir(replica);
            self.disk.remove_dir(&dir).map_err(WalError::io("remove", &dir))?;
        }
        let dirs: Vec<_> = dirs.into_iter().collect();
        self.disk.sync_many(&[], &dirs).map_err(WalError::io("sync directories in", logs))?;
        // The previous process may have created entries without a sync.
        self.disk.sync_dir(logs).map_err(WalError::io("sync", logs))
    }

    fn open(&mut self, id: FileId) -> Result<Option<Arc<dyn DiskFile>>, WalError> {
        if let Some(file) = self.open.get(&id) {
            return Ok(Some(file.clone()));
        }
        let path = segment_path(id);
        match self.disk.open(&path, CAPACITY) {
            Ok(file) => {
                if self.open.len() >= OPEN_FILES_MAX {
                    self.open.clear();
                }
                self.open.insert(id, file.clone());
                Ok(Some(file))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(WalError::io("open", &path)(error)),
        }
    }
}
