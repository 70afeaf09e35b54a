//! Opens the log of a replica after any kind of stop.
//!
//! Recovery follows the truncation rule: among the segments of the row's generation, *a segment ends where a
//! newer one starts*. The content of each is known from its index file as far as that extends, and scanned
//! from there: only headers below the durable position, checksums too above it. A bad batch above that
//! position is a torn write and ends the log. Below it, it is damage, and the replica must be fenced. If
//! there is anything but zeros after the end, a new segment is started, so that it is never overwritten.
//! Everything found is synced before the log is returned, because raft treats a recovered tail as persisted.
//!
//! **Latent damage.** A flipped bit in durable data is never treated as a torn write, and never used where
//! raft or a consumer would act on it:
//!
//! - A segment's header has a checksum, and must match the end of the previous segment. An index file has a
//!   checksum, and must contain the same epochs as the row; a bad one is rebuilt.
//! - The prefix of a batch (offset, length, epoch, magic) is not covered by the batch's checksum, but all
//!   of it is known from elsewhere: offsets have no gaps, the row contains the epochs, and the next batch
//!   starts where this one ends. This is verified where no index covers the batch, and whenever a batch is
//!   read (see `segments::BatchCursor`). At the end of the log and of every scanned segment, where no next
//!   batch confirms the length, the checksum of the whole batch does.
//! - Checksums of whole batches are verified above the durable position, for internal batches that no index
//!   covers, and when a batch is sent from the disk to a follower, or received.
//!
//! Payloads below the durable position are not read at a start, because that would be the whole disk.
//! Consumers get them unchanged, with the checksum that they verify. Of the batches in a run that is sent to
//! a consumer, only the prefixes of the first and the last one are verified here. Batches that this process
//! has recently written are still in memory, and are not verified either.
//!
//! **Segment ids only ascend.** The next id is one more than the highest in the directory. This is safe
//! without storing ids: a file that the write-ahead files may refer to is removed only after a segment with a
//! higher id is durable (a log always has a segment that is being written, and it is the newest), and no
//! record refers to files of a generation that never took effect.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::iter::once;
use std::path::Path;
use std::sync::Arc;

use vltava_protocol::format::Newer;
use vltava_protocol::ids::Offset;

use crate::bugs::{Bug, planted};
use crate::compaction::LoadedSet;
use crate::config::{Durability, LogConfig};
use crate::disk::{Disk, write_again};
use crate::error::ReadError;
use crate::flush::FlushItem;
use crate::ids::{FileId, Generation, LogIndex, Place, ReplicaId, SegmentId};
use crate::index::{BatchStart, SegmentIndex};
use crate::log::{
    Ids, PartitionLog, Parts, create_segment, log_start_forgotten, open_remote, producers_as_of,
    producers_in, read_snapshot,
};
use crate::noted_end;
use crate::paths::{
    index_file_name, list_file_name, parse_producers_file_name, parse_segment_file_name,
    remote_file_name, replica_dir, segment_path,
};
use crate::remote_index::RemoteIndex;
use crate::segment::Segment;
use crate::segment_file::SegmentFile;
use crate::segment_header::{HeaderError, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::segments::epochs_of;
use crate::side_file;
use crate::state::ReplicaState;
use crate::walk::read_at;

mod cut;
mod ends;
mod intact;
pub mod repair;
mod tail;

pub use cut::{DamagedLog, IntactPart};
use ends::{UncommittedEnd, check_last_batch, ends_after};
use tail::has_content;
pub(crate) use tail::scan_batches;

/// How many bytes are checked at a time for anything but zeros.
const TAIL_CHUNK_BYTES: usize = 64 * 1024;

/// The result of a recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RecoveryReport {
    /// The last batch.
    pub end_index: LogIndex,
    /// The offset after the last record.
    pub end_offset: Offset,
    /// The number of bytes after the end of the log that are not a whole batch.
    pub torn_bytes: u64,
    /// The number of later segments that were dropped because the log ends before their start.
    pub dropped_segments: usize,
    /// The log was committed up to here according to the row, but ends earlier: a page-cache topic has lost
    /// its tail.
    pub lost_commit: Option<LogIndex>,
    /// The log was recorded to have this batch when its newest ones became uncertain, but ends earlier.
    pub lost_end: Option<LogIndex>,
    /// Some batches were only in memory. If the operating system was restarted since, a tail that this
    /// replica had acknowledged may be missing, and it must abstain.
    pub was_unsynced: bool,
    /// The producers of deleted batches are unknown, because side files are damaged or missing. The log must
    /// not continue as if they had never existed, because another replica may know them. If there is none,
    /// see [`PartitionLog::accept_lost_producers`].
    pub lost_producers: bool,
    /// The number of bytes that were scanned because no index covered them.
    pub scanned_bytes: u64,
}

/// Why a log could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The disk has failed, or is full.
    #[error("disk: {0}")]
    Io(io::Error),
    /// Durable data is missing. The replica must be fenced and replaced.
    #[error("{} is damaged at position {position}: {reason}", .segment.describe())]
    Damaged {
        segment: SegmentId,
        /// The position in the file.
        position: u64,
        /// What is wrong.
        reason: String,
    },
    /// The producers of deleted batches are unknown on this node. The replica must be replaced.
    #[error("the producer state of deleted records is damaged or missing")]
    ProducersLost,
    /// A newer version wrote it. The replica stays offline, and must not be repaired or replaced.
    #[error(transparent)]
    Newer(Newer),
}

impl From<io::Error> for RecoverError {
    fn from(error: io::Error) -> Self {
        error.downcast().map_or_else(Self::Io, Self::Newer)
    }
}

impl From<ReadError> for RecoverError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Io(error) => error.into(),
            ReadError::Damaged { segment, position, reason } => {
                Self::Damaged { segment, position, reason }
            }
            other => Self::Io(io::Error::new(io::ErrorKind::InvalidData, other)),
        }
    }
}

/// A segment file found in the directory.
struct Found {
    header: SegmentHeader,
    length: u64,
}

/// The content of the directory.
#[derive(Default)]
struct Directory {
    /// Segments of the row's generation, by id.
    segments: Vec<Found>,
    /// Segments of other generations, or without a complete header.
    leftovers: Vec<SegmentId>,
    last_id: SegmentId,
    last_generation: Generation,
}

/// The known segments of the log, oldest first. Only the file of the last one is open.
#[derive(Default)]
struct Chain {
    segments: Vec<Arc<Segment>>,
    active: Option<Arc<SegmentFile>>,
}

impl Chain {
    fn push(&mut self, segment: Arc<Segment>, file: Arc<SegmentFile>) {
        self.segments.push(segment);
        self.active = Some(file);
    }

    /// Removes the segments at or after `end`, except for the last one. A newer segment starts where they do,
    /// so they contain nothing of the log.
    fn remove_empty(&mut self, end: LogIndex) -> Vec<FileId> {
        let Some(active) = self.segments.pop() else { return Vec::new() };
        let whole = self.segments.partition_point(|segment| segment.header.base_index < end);
        let gone = self.segments.drain(whole..).map(|segment| segment.header.id).collect();
        self.segments.push(active);
        gone
    }

    /// The end of the log.
    fn end(&self) -> Option<BatchStart> {
        self.segments.last().map(|segment| segment.index.read().end())
    }
}

/// The result of scanning a segment.
struct Scanned {
    index: SegmentIndex,
    /// Why the scan ended before the limit.
    bad: Option<String>,
    bytes: u64,
}

struct Recovery<'a> {
    disk: Arc<dyn Disk>,
    replica: ReplicaId,
    config: LogConfig,
    state: ReplicaState,
    durable: &'a BTreeMap<SegmentId, u64>,
    report: RecoveryReport,
    flush_items: Vec<FlushItem>,
    compacted: LoadedSet,
}

impl PartitionLog {
    /// Opens the log of a replica with the row `state`, after the write-ahead files were replayed. `durable`
    /// is what they contain about this replica's files: below that position, a segment's bytes are on the
    /// disk.
    pub fn recover(
        disk: Arc<dyn Disk>,
        replica: ReplicaId,
        config: LogConfig,
        state: ReplicaState,
        durable: &BTreeMap<SegmentId, u64>,
    ) -> Result<(Self, RecoveryReport), RecoverError> {
        let report = RecoveryReport::default();
        let flush_items = Vec::new();
        let compacted = LoadedSet::default();
        Recovery { disk, replica, config, state, durable, report, flush_items, compacted }.run()
    }
}

impl Recovery<'_> {
    fn run(mut self) -> Result<(PartitionLog, RecoveryReport), RecoverError> {
        if log_start_forgotten() {
            self.state.log_start.offset = Offset(0);
        }
        self.open_compacted()?;
        let remote = open_remote(&*self.disk, &self.dir(), &self.state)?;
        let mut directory = self.read_directory()?;
        let lists =
            self.state.compacted.max(self.state.remote.map(|it| it.number)).unwrap_or_default();
        let last_generation = directory.last_generation.max(self.state.generation).max(lists);
        let ids = Ids::new(directory.last_id.next(), last_generation.next());
        let found = std::mem::take(&mut directory.segments);
        let (kept, superseded) = self.effective(found);
        if kept.is_empty() {
            return self.start_again(&directory, ids);
        }
        let (mut log, torn, mut dropped) = self.scan_all(kept)?;
        if log.segments.iter().any(|segment| self.durable(segment.header.id.segment) == 0) {
            // Its creation may not be recorded anywhere else.
            self.disk.sync_dir(&self.dir())?;
        }
        if torn || !dropped.is_empty() {
            let end = log.end().expect("the first segment is kept");
            self.create(&mut log, ids.next_segment(), end)?;
            dropped.extend(log.remove_empty(end.index));
        }
        let gone = superseded.into_iter().chain(dropped);
        self.flush_items.extend(gone.map(|id| FlushItem::Delete { id, path: segment_path(id) }));
        self.remove_leftovers(&directory, &log)?;
        self.finish(log, ids, remote)
    }

    fn dir(&self) -> std::path::PathBuf {
        replica_dir(self.replica)
    }

    /// The position below which a segment's bytes are known to be on the disk.
    fn durable(&self, segment: SegmentId) -> u64 {
        let by_row = match self.state.durable {
            Some(place) if segment < place.segment => u64::MAX,
            Some(place) if segment == place.segment => place.position,
            _ => 0,
        };
        self.known_to_set(segment).max(by_row)
    }

    fn known_to_set(&self, segment: SegmentId) -> u64 {
        self.durable.get(&segment).copied().unwrap_or(0)
    }

    /// The newest segment whose header is known to be on the disk.
    fn newest_durable(&self) -> Option<SegmentId> {
        let mut known = self.durable.iter().rev();
        let known = known.find(|(_, position)| **position >= SEGMENT_HEADER_BYTES);
        known.map(|(segment, _)| *segment).max(self.state.durable.map(|place| place.segment))
    }

    fn read_directory(&self) -> Result<Directory, RecoverError> {
        let mut directory = Directory::default();
        let dir = self.dir();
        let mut names = self.disk.list(&dir)?;
        names.sort();
        // They are used last, when recovery has already changed the directory.
        for name in names.iter().filter(|name| parse_producers_file_name(name).is_some()) {
            read_snapshot(&*self.disk, &dir.join(name))?;
        }
        let segments: Vec<_> =
            names.iter().filter_map(|name| parse_segment_file_name(name)).collect();
        // A segment is removed only when a newer one is durable.
        if let Some(newest) = self.newest_durable().filter(|newest| !segments.contains(newest)) {
            return Err(damaged(newest, 0, "its file is missing"));
        }
        for segment in segments {
            directory.last_id = directory.last_id.max(segment);
            let id = FileId { replica: self.replica, segment };
            let (header, length) = self.header(id)?;
            match header {
                Ok(header) if header.id == id => {
                    directory.last_generation = directory.last_generation.max(header.generation);
                    if header.generation == self.state.generation {
                        directory.segments.push(Found { header, length });
                    } else {
                        directory.leftovers.push(segment);
                    }
                }
                Err(HeaderError::Newer(newer)) => {
                    return Err(RecoverError::Newer(newer.at(segment_path(id).display())));
                }
                _ => {
                    // Its creation was not completed, or durable data is missing.
                    let is_named = self.state.durable.is_some_and(|at| at.segment == segment);
                    if is_named || self.known_to_set(segment) >= SEGMENT_HEADER_BYTES {
                        return Err(damaged(segment, 0, "its header is missing"));
                    }
                    directory.leftovers.push(segment);
                }
            }
        }
        Ok(directory)
    }

    /// The header of a segment's file, and the length of the file.
    fn header(&self, id: FileId) -> io::Result<(Result<SegmentHeader, HeaderError>, u64)> {
        let file = self.open(id)?;
        let bytes = read_at(&file, 0, SEGMENT_HEADER_BYTES as usize)?;
        Ok((SegmentHeader::decode(&bytes), file.file.len()?))
    }

    fn open(&self, id: FileId) -> io::Result<Arc<SegmentFile>> {
        let path = segment_path(id);
        let file = self.disk.open(&path, self.config.segment_bytes)?;
        Ok(Arc::new(SegmentFile { id, path, file }))
    }

    /// Pairs each segment of the log with the index at which it ends: where any newer one starts. Returns the
    /// empty ones separately.
    fn effective(&self, found: Vec<Found>) -> (Vec<(Found, Option<LogIndex>)>, Vec<FileId>) {
        let mut limit = None;
        let (mut kept, mut gone) = (Vec::new(), Vec::new());
        for found in found.into_iter().rev() {
            let base = found.header.base_index;
            if limit.is_some_and(|limit| base >= limit) {
                gone.push(found.header.id);
                continue;
            }
            kept.push((found, limit));
            limit = Some(base);
        }
        kept.reverse();
        // Segments that are completely before the first index were just not removed yet.
        let first_index = self.state.log_start.first_index;
        let start = kept.partition_point(|(_, limit)| limit.is_some_and(|end| end <= first_index));
        gone.extend(kept.drain(..start).map(|(found, _)| found.header.id));
        (kept, gone)
    }

    /// Scans the segments in order, up to the end of the log. Returns them, whether there is anything but
    /// zeros after the end, and the segments that start after it.
    fn scan_all(
        &mut self,
        kept: Vec<(Found, Option<LogIndex>)>,
    ) -> Result<(Chain, bool, Vec<FileId>), RecoverError> {
        let first = kept[0].0.header;
        if first.base_index > self.state.log_start.first_index {
            return Err(damaged(first.id.segment, 0, "the log's first segment is missing"));
        }
        let mut log = Chain::default();
        let mut torn = false;
        let mut rest = kept.into_iter();
        let mut dropped: Vec<FileId> = Vec::new();
        for (found, limit) in rest.by_ref() {
            let id = found.header.id.segment;
            if let Some(end) = log.end()
                && !self.joins(&found.header, end)?
            {
                dropped.push(found.header.id);
                break;
            }
            let durable = self.durable(id);
            let file = self.open(found.header.id)?;
            let is_planted = planted(Bug::CutRecoveredFromOlderSegment);
            let scan_limit = limit.filter(|_| !is_planted);
            let scanned = self.scan(&found, &file, scan_limit, durable)?;
            let end = scanned.index.end();
            self.report.scanned_bytes += scanned.bytes;
            let ends_here = limit.is_none_or(|limit| end.index != limit);
            if ends_here && end.position < durable {
                let reason = scanned.bad.as_deref().unwrap_or("it ends before its synced position");
                return Err(damaged(id, end.position, reason));
            }
            if ends_here {
                torn = has_content(&file, end.position, found.length)?;
                self.report.torn_bytes = if torn { found.length - end.position } else { 0 };
            }
            if scanned.bytes > 0 && !ends_here {
                self.write_index(&found.header, &scanned.index);
            }
            if end.position > durable && !planted(Bug::RecoveredTailNotSynced) {
                if self.state.unsynced {
                    noted_end::note(&*self.disk, &self.dir(), end.index.prev())?;
                }
                write_again(&*file.file, durable, once(durable..end.position))?;
                file.file.sync()?;
            }
            let capacity = self.config.segment_bytes.max(found.length);
            let disk = self.disk.clone();
            let segment = Segment::new(disk, &file, found.header, capacity, scanned.index);
            log.push(Arc::new(segment), file);
            if ends_here {
                break;
            }
        }
        dropped.extend(rest.map(|(found, _)| found.header.id));
        // Its creation was durable, and everything before it too; only page-cache data may be lost.
        let created = dropped.iter().find(|id| self.durable(id.segment) > 0);
        if let Some(id) = created.filter(|_| self.must_have_all()) {
            return Err(damaged(id.segment, 0, "the previous segment is missing"));
        }
        self.report.dropped_segments = dropped.len();
        Ok((log, torn, dropped))
    }

    /// Whether a durable creation of a segment implies that everything before it is durable.
    fn must_have_all(&self) -> bool {
        !self.state.unsynced && !planted(Bug::CutRecoveredFromOlderSegment)
    }

    /// Whether a segment starts where the previous one ends, by all measures. Index and epoch identify a
    /// batch and everything before it, so if they match, the segment belongs to the same log. If not, a
    /// segment between them was lost, with writes that were never acknowledged, or durable data is missing.
    fn joins(&self, next: &SegmentHeader, end: BatchStart) -> Result<bool, RecoverError> {
        let joins = next.base_index == end.index
            && next.base_offset == end.offset
            && next.epoch_before == end.epoch_before;
        if !joins && self.durable(next.id.segment) > 0 {
            let reason = "it does not start where the previous segment ends";
            return Err(damaged(next.id.segment, 0, reason));
        }
        Ok(joins)
    }

    /// Reads a segment up to `limit`, starting at the end of its index file.
    fn scan(
        &self,
        found: &Found,
        file: &Arc<SegmentFile>,
        limit: Option<LogIndex>,
        durable: u64,
    ) -> Result<Scanned, RecoverError> {
        let interval = self.config.index_interval_bytes;
        let path = self.dir().join(index_file_name(found.header.id.segment));
        let stored = SegmentIndex::load(&*self.disk, &path, &found.header, interval)?;
        let mut index = stored.unwrap_or_else(|| SegmentIndex::new(&found.header, interval));
        let stored_end = index.end().position;
        // The index may include bytes that were lost, so it is used only up to the durable position.
        index.rewind_to_position(found.length.min(durable));
        index.rewind(limit.unwrap_or(LogIndex(u64::MAX)));
        let from = index.end().position;
        let known = &self.state.epochs;
        let bad = scan_batches(&mut index, file, found.length, limit, durable, known)?;
        let end = index.end().position;
        if stored_end > end {
            // The index describes bytes that were lost, and others may be written in their place.
            self.disk.remove(&path)?;
            self.disk.sync_dir(&self.dir())?;
        }
        Ok(Scanned { index, bad, bytes: end - from })
    }

    /// Writes the index of a scanned segment, so that the next start need not scan it.
    fn write_index(&mut self, header: &SegmentHeader, index: &SegmentIndex) {
        let dir = self.dir();
        let path = dir.join(index_file_name(header.id.segment));
        match side_file::write(&*self.disk, &path, &index.encode(header)) {
            Ok(file) => self.flush_items.push(FlushItem::Sync { file, dir }),
            Err(error) => tracing::warn!(path = %path.display(), %error, "cannot write an index"),
        }
    }

    /// Starts a segment at `end`, and makes it durable before anything after it is written or removed.
    fn create(
        &mut self,
        log: &mut Chain,
        id: SegmentId,
        end: BatchStart,
    ) -> Result<(), RecoverError> {
        let generation = self.state.generation;
        let disk = self.disk.clone();
        let replica = self.replica;
        let made = create_segment(&disk, replica, id, generation, end, 0, &self.config)?;
        made.file.file.sync()?;
        disk.sync_dir(&self.dir())?;
        self.flush_items.push(made.item);
        log.push(made.segment, made.file);
        Ok(())
    }

    /// Removes segments that no log of this replica needs, and stray side files.
    fn remove_leftovers(&self, directory: &Directory, log: &Chain) -> Result<(), RecoverError> {
        let dir = self.dir();
        for &segment in &directory.leftovers {
            self.disk.remove(&segment_path(FileId { replica: self.replica, segment }))?;
        }
        let mut kept = BTreeSet::new();
        for segment in log.segments.iter().chain(&self.compacted.segments) {
            kept.insert(index_file_name(segment.header.id.segment));
            kept.extend(segment.path().file_name().map(|name| name.to_string_lossy().into_owned()));
        }
        kept.extend(self.state.compacted.map(list_file_name));
        kept.extend(self.state.remote.map(|file| remote_file_name(file.number)));
        // Segments of the replicated log are not among them: their deletion is recorded.
        let is_rebuilt = |name: &str| {
            let extension = Path::new(name).extension().and_then(|extension| extension.to_str());
            matches!(extension, Some("index" | "compacted" | "list" | "remote"))
        };
        for name in self.disk.list(&dir)? {
            if is_rebuilt(&name) && !kept.contains(&name) {
                self.disk.remove(&dir.join(&name))?;
            }
        }
        if !directory.leftovers.is_empty() {
            self.disk.sync_dir(&dir)?;
        }
        Ok(())
    }

    /// Opens the compacted part of the log.
    fn open_compacted(&mut self) -> Result<(), RecoverError> {
        if let Some(list) = self.state.compacted {
            let start = self.state.log_start;
            let interval = self.config.index_interval_bytes;
            self.compacted =
                LoadedSet::open(&self.disk, self.replica, list, start.offset, interval)?;
        }
        Ok(())
    }

    /// Removes producer snapshots that include lost batches. If an epoch's vote was lost too, the epoch can
    /// occur again, and then index and epoch would identify another batch.
    fn remove_producers_past(&self, last: LogIndex) -> Result<(), RecoverError> {
        let dir = self.dir();
        let mut is_changed = false;
        for name in self.disk.list(&dir)? {
            if parse_producers_file_name(&name).is_some_and(|index| index > last) {
                self.disk.remove(&dir.join(&name))?;
                is_changed = true;
            }
        }
        if is_changed {
            self.disk.sync_dir(&dir)?;
        }
        Ok(())
    }

    /// Handles a row without segments: a new replica whose directory entries were lost before anything was
    /// acknowledged. Anything else is damage.
    fn start_again(
        mut self,
        directory: &Directory,
        ids: Ids,
    ) -> Result<(PartitionLog, RecoveryReport), RecoverError> {
        let last = directory.last_id;
        if self.state.durable.is_some()
            || self.state.vote.commit >= self.state.log_start.first_index
        {
            return Err(damaged(last, 0, "all segments are missing"));
        }
        let start = self.state.log_start;
        let at = BatchStart {
            position: SEGMENT_HEADER_BYTES,
            index: start.first_index,
            offset: start.offset,
            epoch_before: start.epoch_before,
        };
        self.disk.create_dir(&self.dir())?;
        let mut log = Chain::default();
        self.create(&mut log, ids.next_segment(), at)?;
        for dir in self.dir().ancestors().skip(1) {
            self.disk.sync_dir(dir)?;
        }
        self.remove_leftovers(directory, &log)?;
        self.finish(log, ids, RemoteIndex::default())
    }

    /// Assembles the log from its segments.
    fn finish(
        mut self,
        log: Chain,
        ids: Ids,
        remote: RemoteIndex,
    ) -> Result<(PartitionLog, RecoveryReport), RecoverError> {
        let end = log.end().expect("a log has a segment");
        let Chain { segments, active } = log;
        let active = active.expect("a log has a segment to write to");
        let last = end.index.prev();
        let first_index = self.state.log_start.first_index;
        if last < first_index.prev() {
            return Err(damaged(segments[0].header.id.segment, 0, "the log ends before it starts"));
        }
        check_last_batch(&segments)?;
        let epochs = epochs_of(&segments, first_index);
        if !epochs.agrees_with(&self.state.epochs, end.index) {
            let reason = "the epochs in its indexes do not match the replica's state";
            return Err(damaged(segments[0].header.id.segment, 0, reason));
        }
        let committed = self.state.vote.commit.min(last).max(first_index.prev());
        if self.state.vote.commit > last {
            let reason = "committed batches are missing";
            if !self.state.unsynced {
                return Err(damaged(active.id.segment, end.position, reason));
            }
            self.report.lost_commit = Some(self.state.vote.commit);
            self.state.vote.commit = committed;
        }
        let dir = self.dir();
        let noted = noted_end::noted(&*self.disk, &dir)?;
        self.report.lost_end = noted.filter(|noted| self.state.unsynced && *noted > last);
        if noted.is_some() && self.report.lost_end.is_none() {
            noted_end::forget(&*self.disk, &dir)?;
        }
        self.remove_producers_past(last)?;
        let producers = match producers_as_of(&self.disk, &dir, &segments, &epochs, last) {
            Err(ReadError::ProducersLost(_)) => {
                self.report.lost_producers = true;
                producers_in(&segments, last)?
            }
            known => known?,
        };
        let UncommittedEnd { high_watermark, batches, ending } =
            ends_after(&segments, committed, end)?;
        let compacted = self.compacted;
        let joint = compacted.set.end.max(remote.first_missing(self.state.log_start.offset));
        if compacted.set.end > high_watermark || segments[0].header.base_offset > joint {
            let reason = "the compacted or remote part does not join the replicated log";
            return Err(damaged(segments[0].header.id.segment, 0, reason));
        }
        let durable = Some(Place { segment: active.id.segment, position: end.position });
        let unsynced = self.config.durability == Durability::PageCache;
        self.report.was_unsynced = self.state.unsynced;
        let known = epochs.for_row();
        if self.state.durable < durable
            || self.state.unsynced != unsynced
            || self.state.epochs != known
        {
            // This is now true, because everything was synced above.
            self.state.durable = self.state.durable.max(durable);
            self.state.unsynced = unsynced;
            self.state.epochs = known;
            let replica = self.replica;
            let state = self.state.clone();
            self.flush_items.insert(0, FlushItem::State { replica, state });
        }
        self.report.end_index = last;
        self.report.end_offset = end.offset;
        let report = self.report;
        let mut log = PartitionLog::assemble(Parts {
            disk: self.disk,
            replica: self.replica,
            config: self.config,
            state: self.state,
            segments,
            compacted,
            remote,
            active,
            ids,
            epochs,
            producers,
            committed,
            high_watermark,
            uncommitted: batches,
            ending,
            flush_items: self.flush_items,
        });
        log.replay_remote()?;
        Ok((log, report))
    }
}

fn damaged(segment: SegmentId, position: u64, reason: &str) -> RecoverError {
    RecoverError::Damaged { segment, position, reason: reason.into() }
}

#[cfg(test)]
mod tests;
