//! A replica's copy of a partition: its segments, their indexes, and the row with the replica's persistent
//! state.
//!
//! **Invariants.** Indexes count batches, offsets count records; internal batches have an index and span no
//! offset. Leader epochs only ascend along the log. A position of a file is written once: truncation
//! ([`PartitionLog::truncate`]) only starts a new segment, and *a segment ends where a newer one of its
//! generation starts*. Recovery after a truncation needs no other rule. Committed batches are never
//! truncated. Segment ids only ascend (see [`crate::recovery`]).
//!
//! The log is protected by its partition's lock; readers use the [`ViewCell`] that it publishes. It never
//! syncs: it collects flush items in the order of events ([`PartitionLog::take_flush_items`]) for the disk's
//! flusher.
//!
//! A leader first writes a batch ([`PartitionLog::write_ahead`]), then proposes the same bytes to raft, as
//! they are in the memory map, and only then makes it part of the log ([`PartitionLog::publish`]):
//!
//! ```text
//! write_ahead ─► bytes after the end, not part of the log ─► raft accepts them ─► publish
//!      │ failed: the position is lost, raft never saw it ─► seal_failed_write, wait, continue
//! ```

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use vltava_protocol::ids::{Offset, Sequence, Timestamp};
use vltava_protocol::record::batch::BatchHeader;

use crate::bugs::{Bug, planted};
use crate::compaction::LoadedSet;
use crate::disk::Disk;
use crate::epochs::Epochs;
use crate::flush::FlushItem;
use crate::ids::{Generation, LogIndex, Place, ReplicaId, SegmentId};
use crate::index::BatchStart;
use crate::noted_end;
use crate::paths::replica_dir;
use crate::producers::{Admission, ProducerError, ProducerState, ProducerTable};
use crate::read_view::{ReadView, ViewCell};
use crate::remote_index::RemoteIndex;
use crate::segment::Segment;
use crate::segment_file::SegmentFile;
use crate::segment_header::SEGMENT_HEADER_BYTES;
use crate::spare_file::SpareFile;
use crate::state::{LostTail, Membership, ReplicaState, VoteState};

mod append;
mod apply;
mod batch_range;
mod compacted;
mod failed_segments;
mod files;
mod holds;
mod local_retention;
mod log_start;
mod producer_expiry;
mod queries;
mod remote;
mod replace;
mod ring;
mod side_files;
mod skip_offsets;
mod spare;
mod transactions;
mod truncate;
mod write_back;

pub use crate::ids::OFFSETS_SKIPPED;
pub use batch_range::BatchRange;
pub use compacted::{CompactionState, Followed};
pub use files::{RequiredFile, verify_files};
pub use holds::Holder;
pub use skip_offsets::{before_skipped, next_after_loss};

pub use crate::config::{Durability, LogConfig};
pub use crate::error::{AppendError, LogError, ReadError};

pub(crate) use append::{Created, create_segment};
pub(crate) use remote::{open_remote, write_remote};
pub(crate) use replace::VerifiedSnapshot;
pub(crate) use side_files::{
    check_covers, newest_snapshot, producers_as_of, producers_in, read_snapshot, replay_producers,
};

use append::{FailedWrite, Written};
use compacted::CompactedPart;
use failed_segments::FailedSegments;
use holds::Hold;
use producer_expiry::UnsavedExpiry;
use remote::RemotePart;
use ring::{Ring, RingEntry};
pub(crate) use transactions::EndingTransactions;
use write_back::WriteBack;

/// How many bytes before the end count as certainly in memory, if this process wrote them.
const RECENT_BYTES: u64 = 16 << 20;

/// One replica's log: appends, truncates and commits batches, and collects what must be flushed.
#[derive(Debug)]
pub struct PartitionLog {
    disk: Arc<dyn Disk>,
    replica: ReplicaId,
    dir: PathBuf,
    config: LogConfig,
    state: ReplicaState,
    /// The replicated log. Oldest first, never empty. The last one is being written.
    segments: Arc<Vec<Arc<Segment>>>,
    compacted: CompactedPart,
    remote: RemotePart,
    /// The open file of the last segment.
    active: Arc<SegmentFile>,
    ids: Ids,
    /// Where the next batch is written, after the unpublished ones.
    tail: BatchStart,
    /// Batches that were written ahead, but are not part of the log yet.
    unpublished: VecDeque<Written>,
    /// Earlier segments were synced in place when the log was opened.
    first_written: SegmentId,
    /// No earlier segment has batches that are only in memory.
    unsynced_from: SegmentId,
    /// Finished segments whose side files are not written yet.
    rolled: Vec<Arc<Segment>>,
    /// The last batch when the log was opened.
    inherited: LogIndex,
    /// Producer snapshots that may not be durable yet, each with the last index when it was written.
    fresh_snapshots: Vec<(LogIndex, LogIndex)>,
    ring: Ring,
    epochs: Epochs,
    producers: ProducerTable,
    unsaved_expiry: UnsavedExpiry,
    /// Transactions whose marker is not committed yet.
    ending: EndingTransactions,
    committed: LogIndex,
    /// The commit in the last row that was passed to the flusher.
    saved_commit: LogIndex,
    failed_write: Option<FailedWrite>,
    failed_segments: FailedSegments,
    /// The file for the next segment, if it was requested.
    spare: Option<SpareFile>,
    /// The start of the last segment's age: the timestamp of its first record, or the clock.
    active_since: Option<Timestamp>,
    /// The snapshot transfers and backups that keep old segments.
    holds: Vec<Hold>,
    /// The last applied log start entry. The first index may not move past the batch after it.
    floor_limit: LogIndex,
    is_deletion_blocked: bool,
    flush_items: Vec<FlushItem>,
    write_back: WriteBack,
    view: Arc<ViewCell>,
    recent: Place,
}

/// The next segment id and generation. The installation of a snapshot uses them too, and only borrows the
/// log. Both numbers are used up by an attempt, whether it succeeds or not.
#[derive(Debug)]
pub(crate) struct Ids {
    segment: AtomicU64,
    generation: AtomicU32,
}

impl Ids {
    pub(crate) fn new(segment: SegmentId, generation: Generation) -> Self {
        let (segment, generation) = (segment.0.into(), generation.0.into());
        Self { segment, generation }
    }

    pub(crate) fn next_segment(&self) -> SegmentId {
        SegmentId(self.segment.fetch_add(1, Ordering::Relaxed))
    }

    /// Whether no later id was assigned.
    fn is_newest(&self, segment: SegmentId) -> bool {
        self.segment.load(Ordering::Relaxed) == segment.next().0
    }

    pub(crate) fn next_generation(&self) -> Generation {
        Generation(self.generation.fetch_add(1, Ordering::Relaxed))
    }
}

/// The parameters of [`PartitionLog::assemble`], from recovery, creation or installation.
pub(crate) struct Parts {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) replica: ReplicaId,
    pub(crate) config: LogConfig,
    pub(crate) state: ReplicaState,
    pub(crate) segments: Vec<Arc<Segment>>,
    pub(crate) compacted: LoadedSet,
    pub(crate) remote: RemoteIndex,
    pub(crate) active: Arc<SegmentFile>,
    pub(crate) ids: Ids,
    pub(crate) epochs: Epochs,
    pub(crate) producers: ProducerTable,
    pub(crate) committed: LogIndex,
    /// The end of the batch at `committed`.
    pub(crate) high_watermark: Offset,
    /// The batches after `committed`: the position and the end offset of each.
    pub(crate) uncommitted: Vec<(Place, Offset)>,
    /// The transactions that are ended by these batches.
    pub(crate) ending: EndingTransactions,
    pub(crate) flush_items: Vec<FlushItem>,
}

impl PartitionLog {
    /// Creates the log of a new replica: empty, and starting at `state.log_start`. (The first replicas of a
    /// group start at index 2 after epoch 1. All later ones start at index 1 after epoch 0, so that they are
    /// filled by a snapshot.)
    ///
    /// Removes everything that an unfinished creation has left in the replica's directory, so call this only
    /// for a replica without a row. Nothing of the replica may be acknowledged before a ticket after the
    /// creation's items has completed.
    pub fn create(
        disk: Arc<dyn Disk>,
        replica: ReplicaId,
        config: LogConfig,
        mut state: ReplicaState,
    ) -> Result<Self, LogError> {
        state.unsynced = config.durability == Durability::PageCache;
        let start = state.log_start;
        state.epochs = Epochs::new(start.epoch_before, start.first_index);
        assert!(start.first_index > LogIndex(0), "index 0 is before every log");
        let dir = replica_dir(replica);
        // An existing directory is kept, because its name may count as durable.
        disk.create_dir(&dir)?;
        for name in disk.list(&dir)? {
            disk.remove(&dir.join(name))?;
        }
        let at = BatchStart {
            position: SEGMENT_HEADER_BYTES,
            index: start.first_index,
            offset: start.offset,
            epoch_before: start.epoch_before,
        };
        let id = SegmentId(1);
        let made = create_segment(&disk, replica, id, state.generation, at, 0, &config)?;
        let flush_items = vec![made.item, FlushItem::State { replica, state: state.clone() }];
        Ok(Self::assemble(Parts {
            disk,
            replica,
            config,
            segments: vec![made.segment],
            compacted: LoadedSet::default(),
            remote: RemoteIndex::default(),
            active: made.file,
            ids: Ids::new(id.next(), state.generation.next()),
            epochs: Epochs::new(start.epoch_before, start.first_index),
            producers: ProducerTable::default(),
            committed: start.first_index.prev(),
            high_watermark: start.offset,
            uncommitted: Vec::new(),
            ending: EndingTransactions::default(),
            flush_items,
            state,
        }))
    }

    pub(crate) fn assemble(parts: Parts) -> Self {
        let Parts { disk, replica, config, state, segments, active, epochs, committed, .. } = parts;
        let last = segments.last().expect("a log has a segment");
        let tail = last.index.read().end();
        let first_timestamp = last.index.read().first_timestamp();
        let place = Place { segment: last.header.id.segment, position: tail.position };
        let mut ring = Ring::new(committed, parts.high_watermark);
        for (place, end_offset) in parts.uncommitted {
            ring.push(RingEntry { end_offset, place });
        }
        assert_eq!(ring.last_index().next(), tail.index, "the ring covers all up to the end");
        let segments = Arc::new(segments);
        let compacted = CompactedPart::new(parts.compacted);
        let view = ReadView {
            segments: segments.clone(),
            compacted: compacted.segments.clone(),
            compacted_end: compacted.loaded.set.end,
            tombstones_from: compacted.loaded.set.tombstones_from(),
            tombstones_dropped: state.tombstones_dropped,
            remote: parts.remote.clone(),
            log_start_offset: state.log_start.offset,
            high_watermark: parts.high_watermark,
            last_stable_offset: parts.ending.stable_offset(
                &parts.producers,
                state.log_start.offset,
                parts.high_watermark,
            ),
            log_end_offset: tail.offset,
            leader_epoch: epochs.last(),
            first_index: state.log_start.first_index,
            committed,
            recent: place,
            kept_from: Offset(i64::MAX),
            is_damaged: false,
        };
        Self {
            disk,
            replica,
            dir: replica_dir(replica),
            config,
            floor_limit: state.log_start.first_index.prev(),
            is_deletion_blocked: false,
            saved_commit: state.vote.commit,
            state,
            segments,
            compacted,
            remote: RemotePart::new(parts.remote),
            active,
            ids: parts.ids,
            tail,
            unpublished: VecDeque::new(),
            rolled: Vec::new(),
            inherited: tail.index.prev(),
            fresh_snapshots: Vec::new(),
            first_written: place.segment,
            unsynced_from: place.segment,
            ring,
            epochs,
            producers: parts.producers,
            unsaved_expiry: UnsavedExpiry::default(),
            ending: parts.ending,
            committed,
            failed_write: None,
            failed_segments: FailedSegments::default(),
            spare: None,
            active_since: Some(first_timestamp).filter(|first| first.0 >= 0),
            holds: Vec::new(),
            flush_items: parts.flush_items,
            write_back: WriteBack::default(),
            view: Arc::new(ViewCell::new(view)),
            recent: place,
        }
    }

    /// The flush items since the last call, in order.
    pub fn take_flush_items(&mut self) -> Vec<FlushItem> {
        std::mem::take(&mut self.flush_items)
    }

    /// The replica's id.
    pub fn replica(&self) -> ReplicaId {
        self.replica
    }

    /// The current settings.
    pub fn config(&self) -> &LogConfig {
        &self.config
    }

    /// Changes the settings, from the next append on.
    pub fn set_config(&mut self, config: LogConfig) {
        let durability = self.config.durability;
        self.config = LogConfig { durability, ..config };
        self.set_durability(config.durability);
    }

    /// The view for readers, which need no lock.
    pub fn view(&self) -> Arc<ViewCell> {
        self.view.clone()
    }

    /// The replica's row.
    pub fn state(&self) -> &ReplicaState {
        &self.state
    }

    /// Records that the group has committed everything up to `index`, which this log has.
    pub fn commit_to(&mut self, index: LogIndex) {
        assert!(index >= self.committed, "the commit never goes back");
        assert!(index <= self.last_index(), "only what is here can be committed here");
        if index == self.committed {
            return;
        }
        let high_watermark = self.end_offset_of(index);
        self.committed = index;
        self.ring.commit(index);
        self.ending.commit(index);
        let last_stable_offset = self.stable_offset(high_watermark);
        self.view.update(|view| {
            assert!(high_watermark >= view.high_watermark, "a consumer has seen it");
            view.high_watermark = high_watermark;
            view.last_stable_offset = last_stable_offset;
            view.committed = index;
        });
    }

    /// Records that everything up to `index` was applied. The next saved row contains this commit index.
    pub fn set_applied(&mut self, index: LogIndex) {
        assert!(index >= self.state.vote.commit, "what was applied stays applied");
        self.state.vote.commit = index;
    }

    /// Saves the applied index, if the saved row has an older one.
    pub fn save_applied(&mut self) {
        if self.state.vote.commit > self.saved_commit {
            self.prune_memberships();
            self.save_state();
        }
    }

    /// Changes when batches count as durable, from the next append on.
    ///
    /// Before the first batch that may stay in memory, the row is updated to say so. Before the first batch
    /// that must be synced, everything that may be only in memory is synced, because a batch is no safer than
    /// the ones before it.
    pub fn set_durability(&mut self, durability: Durability) {
        if self.config.durability == durability {
            return;
        }
        match durability {
            Durability::PageCache if self.state.unsynced => {}
            Durability::PageCache => {
                self.state.unsynced = true;
                self.unsynced_from = self.active.id.segment;
                self.save_state();
            }
            Durability::Fsync => {
                self.sync_what_is_in_memory();
                self.state.unsynced = false;
                self.save_state();
            }
        }
        self.config.durability = durability;
    }

    /// Makes the flusher sync every segment that may have unsynced batches.
    fn sync_what_is_in_memory(&mut self) {
        if self.state.unsynced {
            self.sync_segments(self.unsynced_from);
            self.unsynced_from = self.active.id.segment;
        }
    }

    /// Makes the flusher sync the segments from `from` on, in place.
    fn sync_segments(&mut self, from: SegmentId) {
        let segments = self.segments.iter().filter(|segment| segment.header.id.segment >= from);
        self.flush_items.extend(segments.cloned().map(FlushItem::SyncSegment));
    }

    /// Saves the term, the vote and the commit index.
    pub fn save_vote(&mut self, vote: VoteState) {
        assert!(vote.term >= self.state.vote.term, "terms only grow");
        self.state.vote = vote;
        self.prune_memberships();
        self.save_state();
    }

    /// Resets the term for the last voter of a group, because no other replica knows a later one.
    pub fn forget_terms(&mut self) {
        self.state.vote.term = 0;
    }

    /// Saves that this log has diverged from its group's.
    pub fn part(&mut self) {
        self.state.has_parted = true;
        self.save_state();
    }

    /// Saves a committed change of the membership, which is in effect from `index` on.
    pub fn set_membership(&mut self, index: LogIndex, membership: Membership) {
        match self.state.memberships.last_mut() {
            Some((last, current)) if *last == index => *current = membership,
            Some((last, _)) => {
                // After a restart, raft applies changes again that are already in the row.
                if *last > index {
                    return;
                }
                self.state.memberships.push((index, membership));
            }
            None => self.state.memberships.push((index, membership)),
        }
        self.prune_memberships();
        self.save_state();
    }

    /// Records the end of the log after a disk failure, because the disk may lose what is only in memory. The
    /// next start can then detect that. This is independent of the current durability, because the row on the
    /// disk may be older.
    pub fn note_end(&self) -> io::Result<()> {
        noted_end::note(&*self.disk, &self.dir, self.last_index()).map(|_| ())
    }

    /// Saves that this replica may have lost an acknowledged tail, or that it was refilled.
    pub fn suspend_vote(&mut self, vote_suspended: Option<LostTail>) {
        if vote_suspended.is_none() {
            best_effort(
                noted_end::forget(&*self.disk, &self.dir),
                "remove the recorded log end",
                &self.dir,
            );
        }
        self.state.vote_suspended = vote_suspended.map(Box::new);
        self.save_state();
    }

    /// Checks a producer's batch, taking into account the batches written ahead.
    pub fn check_producer(
        &self,
        header: &BatchHeader,
        now: Timestamp,
    ) -> Result<Admission, ProducerError> {
        let ahead = self.unpublished.iter().map(|written| &written.header);
        let admission =
            self.producers.check(header, ahead, now, self.config.producer_expiration_ms)?;
        // A log that never had a record cannot have lost a client's earlier batches: they are still on their
        // way, and would be rejected after this one (KAFKA-15591).
        let (producer, got) = (header.producer_id, header.base_sequence);
        let is_of_client = header.has_producer() && !producer.is_task() && !producer.is_request();
        if self.tail.offset == Offset::ZERO && is_of_client && got != Sequence(0) {
            return Err(ProducerError::OutOfOrderSequence { producer, got, last: Sequence::NONE });
        }
        Ok(admission)
    }

    /// The state of each producer.
    pub fn producers(&self) -> impl Iterator<Item = ProducerState> {
        self.producers.states()
    }

    /// Drops memberships older than the one at the saved commit, because they are never requested again.
    fn prune_memberships(&mut self) {
        let known = self.state.vote.commit.min(self.committed);
        let needed = self.state.memberships.iter().rposition(|(index, _)| *index <= known);
        self.state.memberships.drain(..needed.unwrap_or(0));
    }

    /// Saves the epochs of the log if they have changed, before any batch that depends on it.
    fn save_epochs(&mut self) {
        let epochs = self.epochs.for_row();
        if self.state.epochs != epochs {
            self.state.epochs = epochs;
            self.save_state();
        }
    }

    fn save_state(&mut self) {
        self.saved_commit = self.state.vote.commit;
        self.flush_items
            .push(FlushItem::State { replica: self.replica, state: self.state.clone() });
    }

    /// Every segment of the replicated log, oldest first.
    pub(crate) fn all_segments(&self) -> impl Iterator<Item = &Arc<Segment>> {
        self.segments.iter()
    }

    fn last_segment(&self) -> &Arc<Segment> {
        self.segments.last().expect("a log has a segment")
    }

    /// Publishes the current state to readers.
    fn publish_view(&mut self) {
        let end_offset = self.end_offset();
        let epoch = self.epochs.last();
        let recent = self.recent;
        let segments = &self.segments;
        self.view.update(|view| {
            if !Arc::ptr_eq(&view.segments, segments) {
                view.segments = segments.clone();
            }
            view.log_end_offset = end_offset;
            view.leader_epoch = epoch;
            view.recent = recent;
        });
    }

    /// Advances the position after which everything was written recently.
    fn advance_recent(&mut self) {
        let position = self.tail.position;
        let segment = self.active.id.segment;
        let behind = match position.checked_sub(RECENT_BYTES) {
            Some(position) => Place { segment, position },
            None => match self.segments.len().checked_sub(2).map(|at| &self.segments[at]) {
                Some(previous) => {
                    let end = previous.index.read().end().position;
                    let back = (RECENT_BYTES - position).min(end);
                    Place { segment: previous.header.id.segment, position: end - back }
                }
                None => Place { segment, position: 0 },
            },
        };
        self.recent = self.recent.max(behind);
    }
}

/// Whether a planted bug drops the log start.
pub(crate) fn log_start_forgotten() -> bool {
    planted(Bug::LogStartForgotten)
}

/// Logs a failure of an operation that can be repeated at any time.
fn best_effort(result: io::Result<()>, what: &str, dir: &std::path::Path) {
    if let Err(error) = result {
        tracing::warn!(dir = %dir.display(), %error, "cannot {what}");
    }
}

#[cfg(test)]
pub(crate) mod model;
#[cfg(test)]
mod tests;
