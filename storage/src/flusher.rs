//! Makes the writes of a disk's logs durable, in rounds.
//!
//! ```text
//! take the queue ─ sync large writes in place ─ one write-ahead write ─ one sync ─ complete tickets
//!                                     │
//!                     a few segments, names and rows of the oldest file, to retire it
//! ```
//!
//! **Invariants.** A ticket completes only when everything that its replica pushed before is durable. After a
//! failed write nothing has changed: the items stay in the queue. After a failed sync the disk is taken
//! offline permanently, because the result of a later sync of the same pages could not be trusted.
//!
//! The flusher has no thread of its own: the broker's thread runs a loop around [`FlushQueue::wait`] and
//! [`Flusher::round`], the simulator calls `round` directly. All state that must survive is in the
//! write-ahead files ([`crate::wal`]), and a flusher starts with what recovery found there.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use self::dirty::DirtySegments;
use self::entries::{Entries, Removal};
use self::plan::Plan;
pub use self::queue::{FlushProgress, FlushQueue};
use self::retire::{Retired, Retirement};
use crate::disk::Disk;
use crate::flush::{FlushItem, SideFileChange, Unwritten};
use crate::ids::{FileId, Place, ReplicaId};
use crate::node::NodeState;
use crate::paths::{parse_replica_dir_name, parse_segment_file_name, replica_dir, segment_path};
use crate::segment_header::SEGMENT_HEADER_BYTES;
use crate::state::ReplicaState;
use crate::wal::{Failure, Record, Recovered, RoundBuilder, Wal};

mod dirty;
mod entries;
mod plan;
mod queue;
mod retire;
pub(crate) mod side_files;

/// The result of a round.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Round {
    /// The highest completed ticket of each replica.
    pub completed: Vec<(ReplicaId, u64)>,
    /// The work that was done.
    pub stats: RoundStats,
}

/// The work of a round, for metrics and findings.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RoundStats {
    /// The number of completed items.
    pub items: u64,
    /// The bytes written to the write-ahead files.
    pub wal_bytes: u64,
    /// The number of records in them.
    pub wal_records: u64,
    /// The number of segments and side files that were synced in place.
    pub synced_in_place: u64,
    /// Whether a deleted file could not be removed. The next round tries again.
    pub has_failed_removal: bool,
    /// Whether an index or a producer snapshot could not be written or removed. That is not tried again.
    pub has_failed_side_file: bool,
}

/// Why a round did not complete.
#[derive(Debug, thiserror::Error)]
pub enum FlushError {
    /// A write failed, for example because the disk is full. The items are still in the queue: retry later.
    #[error("cannot write ahead: {0}")]
    Write(#[source] io::Error),
    /// A sync has failed, now or earlier. Nothing will complete any more.
    #[error("the disk is unusable: a sync failed")]
    Poisoned,
}

/// The row of a replica, and which write-ahead files it still needs.
#[derive(Debug)]
struct Row {
    state: ReplicaState,
    /// The write-ahead file with the row.
    sequence: u64,
    /// The write-ahead file with the only record of the row's next value of `durable`.
    synced_in: Option<u64>,
    /// Whether the log was opened since the disk was. Before that, it is not known which of its bytes a power
    /// failure has taken.
    is_open: bool,
}

/// The flusher of one disk.
#[derive(Debug)]
pub struct Flusher {
    disk: Arc<dyn Disk>,
    queue: Arc<FlushQueue>,
    wal: Wal,
    /// Boxed, because there are thousands of them, and half of the tree's slots are empty.
    rows: BTreeMap<ReplicaId, Box<Row>>,
    node: Option<NodeState>,
    /// The write-ahead file with the node's row, if it is up to date.
    node_sequence: Option<u64>,
    dirty: DirtySegments,
    entries: Entries,
    /// What was synced in place, but is not yet recorded in the write-ahead files.
    unrecorded: BTreeMap<FileId, u64>,
    unrecorded_bytes: u64,
    retirement: Option<Retirement>,
    unwritten: Vec<Unwritten>,
}

impl Flusher {
    /// Continues with what recovery found. A log that cannot be opened yet may be opened later.
    pub fn new(recovered: Recovered, disk: Arc<dyn Disk>, queue: Arc<FlushQueue>) -> Self {
        let Recovered { wal, replicas, durable, node, dirs, .. } = recovered;
        let sequence = wal.sequence();
        let mut dirty = DirtySegments::default();
        for (id, end) in durable {
            // The write-ahead files have the only record of how much of it is durable, so it counts as dirty.
            // Segments that are completely durable according to their row need no record.
            if end > 0 && end < u64::MAX {
                dirty.insert(id, end, sequence);
            }
        }
        let row = |state| Box::new(Row { state, sequence, synced_in: None, is_open: false });
        let rows = replicas.into_iter().map(|(replica, state)| (replica, row(state))).collect();
        Self {
            disk,
            queue,
            wal,
            rows,
            node_sequence: node.is_some().then_some(sequence),
            node,
            dirty,
            entries: Entries::new(dirs),
            unrecorded: BTreeMap::new(),
            unrecorded_bytes: 0,
            retirement: None,
            unwritten: Vec::new(),
        }
    }

    /// The unsynced data of page-cache logs from the rounds since the last call. Write it on a separate
    /// thread, because the disk may be busy. Nothing is lost if this is not done.
    pub fn take_unwritten(&mut self) -> Vec<Unwritten> {
        std::mem::take(&mut self.unwritten)
    }

    /// The node's row after the last round.
    pub fn node(&self) -> Option<&NodeState> {
        self.node.as_ref()
    }

    /// Changes the node's row in the next round. Before it allows any writes, a broker must call this with
    /// `clean` unset.
    pub fn set_node(&mut self, node: NodeState) {
        self.node = Some(node);
        self.node_sequence = None;
    }

    /// Makes the queued items durable, up to the maximum size of a round.
    pub fn round(&mut self) -> Result<Round, FlushError> {
        if self.queue.is_poisoned() {
            return Err(FlushError::Poisoned);
        }
        let mut items = self.queue.take(self.wal.config().round_bytes_max);
        for item in &items {
            match item {
                FlushItem::Node(node) => self.set_node(node.clone()),
                FlushItem::WriteBack { file, range } => {
                    self.unwritten.push(Unwritten::Part(file.clone(), range.clone()));
                }
                FlushItem::Left(segment) => self.unwritten.push(Unwritten::Whole(segment.clone())),
                FlushItem::Ticket { replica, .. } => {
                    if let Some(row) = self.rows.get_mut(replica) {
                        row.is_open = true;
                    }
                }
                FlushItem::Spare(spare) => {
                    if let Err(error) = spare.make(&*self.disk) {
                        tracing::debug!(%error, "cannot preallocate the next segment");
                    }
                }
                _ => {}
            }
        }
        if items.is_empty() && !self.node_is_stale() {
            return Ok(Round::default());
        }
        match self.flush(&items, false) {
            Ok(round) => {
                self.queue.complete(&items);
                Ok(round)
            }
            Err(failure) => {
                // The others were passed on, or are barriers.
                items.retain(FlushItem::is_awaited);
                self.queue.put_back(items);
                Err(self.report(failure))
            }
        }
    }

    /// Shuts down in order: flushes the queue, syncs every segment in place, and marks the node as clean.
    /// Nothing may be pushed afterwards. Returns the completed rounds. Page-cache logs must push their
    /// unreported writes as [`FlushItem::Sync`] first. If one of them was not even opened, the node is not
    /// marked.
    pub fn shutdown(&mut self) -> Result<Vec<Round>, FlushError> {
        let mut rounds = Vec::new();
        while !self.queue.is_empty() || self.node_is_stale() {
            rounds.push(self.round()?);
        }
        if self.queue.is_poisoned() {
            return Err(FlushError::Poisoned);
        }
        let was = self.node.clone();
        let is_whole = self.rows.values().all(|row| row.is_open || !row.state.unsynced);
        if !is_whole {
            tracing::info!(
                "stopping before all logs were open: they are checked at the next start"
            );
        }
        if let Some(node) = &mut self.node {
            node.clean = is_whole;
            self.node_sequence = None;
        }
        match self.sync_all().and_then(|()| self.flush(&[], true)) {
            Ok(round) => {
                rounds.push(round);
                Ok(rounds)
            }
            Err(failure) => {
                self.node = was;
                Err(self.report(failure))
            }
        }
    }

    fn report(&mut self, failure: Failure) -> FlushError {
        match failure {
            Failure::Write(error) => FlushError::Write(error),
            Failure::Sync(error) => {
                tracing::error!(%error, "sync failed; taking the disk offline");
                self.queue.poison();
                FlushError::Poisoned
            }
        }
    }

    fn node_is_stale(&self) -> bool {
        self.node.is_some() && self.node_sequence.is_none()
    }

    /// Runs one round for `items`. With `retire_all`, only the current file is needed afterwards.
    fn flush(&mut self, items: &[FlushItem], retire_all: bool) -> Result<Round, Failure> {
        let plan = Plan::of(items, self.wal.config());
        let mut stats = RoundStats { items: items.len() as u64, ..RoundStats::default() };
        self.sync_in_place(&plan, &mut stats)?;
        let unrecorded_max = self.wal.config().synced_unrecorded_bytes_max;
        let overdue = self.unrecorded_bytes >= unrecorded_max;
        if plan.needs_round() || self.node_is_stale() || overdue || retire_all {
            let round = self.write_ahead(&plan, retire_all).inspect_err(|_| {
                // The rows planned for this round were not rewritten.
                self.retirement = None;
            })?;
            stats.wal_bytes = round.framed_bytes();
            stats.wal_records = round.records();
            self.settle(&plan);
        }
        self.disk.keep_room().map_err(Failure::sync)?;
        // Files that cannot be removed now are removed later; the items are durable in any case.
        if let Err(error) = self.entries.remove(&*self.disk) {
            tracing::warn!(%error, "cannot remove a deleted file");
            stats.has_failed_removal = true;
        }
        Ok(Round { completed: plan.tickets.into_iter().collect(), stats })
    }

    /// Writes and syncs side files, and syncs the segments whose writes bypass the write-ahead files.
    fn sync_in_place(&mut self, plan: &Plan<'_>, stats: &mut RoundStats) -> Result<(), Failure> {
        let mut dirs = plan.dirs.clone();
        let replica_dirs: Vec<_> =
            plan.side_files.iter().map(|side_file| replica_dir(side_file.replica())).collect();
        let mut files: Vec<_> = plan.written.iter().map(|file| Arc::clone(file)).collect();
        for (side_file, dir) in plan.side_files.iter().zip(&replica_dirs) {
            match side_files::apply(&*self.disk, side_file) {
                Ok(Some(file)) => {
                    files.push(file);
                    dirs.insert(dir);
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(replica = %side_file.replica(), %error, "cannot write an index or a producer snapshot");
                    stats.has_failed_side_file = true;
                }
            }
        }
        for segment in &plan.segments {
            match segment.file() {
                Ok(segment) => files.push(segment.file.clone()),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(Failure::Write(error)),
            }
        }
        self.disk.sync_many(&files, &[]).map_err(Failure::sync)?;
        stats.synced_in_place += files.len() as u64;
        let mut replicas = Vec::new();
        for dir in dirs {
            let name = dir.file_name().and_then(|name| name.to_str());
            match name.and_then(parse_replica_dir_name) {
                Some(replica) => replicas.push(replica),
                None => entries::sync_dir(&*self.disk, dir).map_err(Failure::sync)?,
            }
        }
        // This also syncs the names of the directories, or everything in them could be lost.
        self.entries.link(&*self.disk, &replicas, true).map_err(Failure::sync)?;
        for side_file in &plan.side_files {
            let SideFileChange::Producers(newest) = side_file else { continue };
            match side_files::remove_needless(&*self.disk, newest) {
                Err(Failure::Write(error)) => {
                    tracing::warn!(replica = %newest.replica, %error, "cannot remove old producer snapshots");
                    stats.has_failed_side_file = true;
                }
                done => done?,
            }
        }
        for (&id, dirty) in plan.dirty.iter().filter(|(_, dirty)| dirty.in_place) {
            let created = plan.created.iter().any(|(file, _)| file.id == id);
            self.entries.link(&*self.disk, &[id.replica], created).map_err(Failure::sync)?;
            dirty.file.file.sync().map_err(Failure::sync)?;
            self.dirty.remove(id);
            self.unrecorded_bytes += dirty.bytes;
            self.synced(id, dirty.end)?;
            stats.synced_in_place += 1;
        }
        for &(id, position) in &plan.synced {
            // It may have been deleted meanwhile.
            let is_there = !self.entries.leaves(id)
                && self.rows.contains_key(&id.replica)
                && self.disk.open(&segment_path(id), 0).is_ok();
            if is_there {
                self.entries.link(&*self.disk, &[id.replica], true).map_err(Failure::sync)?;
                self.dirty.remove(id);
                self.unrecorded_bytes += position;
                self.synced(id, position)?;
            }
        }
        Ok(())
    }

    /// Writes and syncs the round of a plan.
    fn write_ahead(&mut self, plan: &Plan<'_>, retire_all: bool) -> Result<RoundBuilder, Failure> {
        self.wal.prepare()?;
        let mut round = RoundBuilder::default();
        for record in plan.records() {
            round.push(&record);
        }
        for (&replica, &state) in &plan.rows {
            let state = self.with_durable(replica, state);
            round.push(&Record::State { replica, state });
        }
        if !self.wal.fits(round.framed_bytes()) {
            self.wal.rotate()?;
        }
        let Retired { oldest, rewritten } = self.retire(&mut round, plan, retire_all)?;
        for (&file, &position) in &self.unrecorded {
            round.push(&Record::Synced { file, position });
        }
        let holds_node = self.node_sequence.is_none_or(|sequence| sequence < oldest);
        if let Some(node) = self.node.clone().filter(|_| holds_node) {
            round.push(&Record::Node(node));
        }
        self.wal.append(&round, oldest)?;
        self.entries.on_rerecorded(oldest, self.wal.sequence());
        if holds_node && self.node.is_some() {
            self.node_sequence = Some(self.wal.sequence());
        }
        for replica in rewritten {
            let row = self.rows.get_mut(&replica).expect("rewritten from the rows just now");
            row.sequence = self.wal.sequence();
            row.synced_in = None;
        }
        Ok(round)
    }

    /// Updates the state after a round was written.
    fn settle(&mut self, plan: &Plan<'_>) {
        let sequence = self.wal.sequence();
        for (file, _) in &plan.created {
            self.entries.created(file.id.replica, sequence);
            if !plan.dirty.get(&file.id).is_some_and(|dirty| dirty.in_place) {
                self.dirty.wrote(file, SEGMENT_HEADER_BYTES, sequence);
            }
        }
        for dirty in plan.dirty.values().filter(|dirty| !dirty.in_place) {
            self.dirty.wrote(dirty.file, dirty.end, sequence);
        }
        for (&replica, &state) in &plan.rows {
            let state = self.with_durable(replica, state);
            let row = Row { state, sequence, synced_in: None, is_open: true };
            self.rows.insert(replica, Box::new(row));
        }
        for id in std::mem::take(&mut self.unrecorded).into_keys() {
            if let Some(row) = self.rows.get_mut(&id.replica) {
                row.synced_in.get_or_insert(sequence);
            }
        }
        self.unrecorded_bytes = 0;
        for &(id, path) in &plan.deleted {
            self.dirty.remove(id);
            self.entries.gone(Removal::File(id, path.to_path_buf()), sequence);
        }
        for (&replica, &dir) in &plan.forgotten {
            self.rows.remove(&replica);
            self.dirty.remove_replica(replica);
            self.entries.forget(replica);
            self.entries.gone(Removal::Dir(replica, dir.to_path_buf()), sequence);
        }
    }

    /// The row to write. The flusher sets how much of the log is durable.
    fn with_durable(&self, replica: ReplicaId, state: &ReplicaState) -> ReplicaState {
        let known = self.rows.get(&replica).and_then(|row| row.state.durable);
        let place = |durable: Option<Place>| durable.map(|place| (place.segment, place.position));
        let durable = if place(known) > place(state.durable) { known } else { state.durable };
        ReplicaState { durable, ..state.clone() }
    }

    /// Records that a segment is durable up to `end` in its file, and so is its name. If it is the newest
    /// segment of its log, the older ones are synced too, because a page-cache log does not report its
    /// writes.
    fn synced(&mut self, id: FileId, end: u64) -> Result<(), Failure> {
        let recorded = self.unrecorded.entry(id).or_default();
        *recorded = end.max(*recorded);
        let Some(row) = self.rows.get_mut(&id.replica).filter(|row| row.is_open) else {
            // There is no row to store this in, so the record is written again when its file is retired. For
            // a log that is not open yet, a row would mean that the older segments are complete.
            self.dirty.insert(id, end, self.wal.sequence());
            return Ok(());
        };
        let from = match row.state.durable {
            Some(place) if place.segment > id.segment => return Ok(()),
            Some(place) if place.segment == id.segment => {
                let position = end.max(place.position);
                row.state.durable = Some(Place { position, ..place });
                return Ok(());
            }
            Some(place) => Some(place.segment),
            None => None,
        };
        let dir = replica_dir(id.replica);
        for name in self.disk.list(&dir).map_err(Failure::Write)? {
            let Some(segment) = parse_segment_file_name(&name) else { continue };
            if Some(segment) >= from && segment < id.segment {
                match self.disk.open(&dir.join(name), 0) {
                    Ok(file) => file.sync().map_err(Failure::sync)?,
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Err(Failure::Write(error)),
                }
            }
        }
        row.state.durable = Some(Place { segment: id.segment, position: end });
        Ok(())
    }
}

/// The replicas whose row, or whose value of `durable`, is only in the write-ahead file `sequence` or an
/// older one.
fn rows_held_by(rows: &BTreeMap<ReplicaId, Box<Row>>, sequence: u64) -> Vec<ReplicaId> {
    let held = |row: &Row| {
        row.sequence <= sequence || row.synced_in.is_some_and(|synced| synced <= sequence)
    };
    rows.iter().filter(|(_, row)| held(row)).map(|(replica, _)| *replica).collect()
}

#[cfg(test)]
mod tests;
