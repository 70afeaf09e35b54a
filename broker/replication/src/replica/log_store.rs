//! Implements the storage trait of the `raft` crate on a partition's log. All six methods work from memory.
//!
//! **Invariant:** a call under the partition's lock never reads a cold page. Raft needs payloads only to
//! send them, so all other calls return entries without payload. For a follower that is far behind, the
//! batches of each message are read outside the lock ([`LogStore::take_requested`]).

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::sync::Weak;

use bytes::Bytes;
use raft::prelude::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};
use vltava_protocol::ids::LeaderEpoch;
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::control::{InternalBatch, InternalKind};
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::{PartitionLog, ReadError};
use vltava_storage::state::Membership;

/// The maximum number of entries without payload per call. Raft calls again for the rest.
const COMMITTED_ENTRIES_MAX: u64 = 4096;

/// Consecutive batches of a log, each with its index and its epoch.
pub type Batches = Vec<(LogIndex, LeaderEpoch, Bytes)>;

/// A read for a follower that the driver has not completed.
pub(super) struct PendingRead {
    pub(super) to: ReplicaId,
    /// The next index of the follower when the read was requested.
    pub(super) from: LogIndex,
    pub(super) token: Weak<()>,
}

impl PendingRead {
    /// Whether the driver still has the read.
    pub(super) fn is_alive(&self) -> bool {
        self.token.strong_count() > 0
    }
}

/// A [`PartitionLog`] behind raft's [`Storage`] trait.
pub(super) struct LogStore {
    pub(super) log: PartitionLog,
    /// The indexes from which raft wants to send entries that it cannot get under the lock.
    requested: RefCell<Vec<LogIndex>>,
    /// At most one for each follower.
    pub(super) pending: Vec<PendingRead>,
    /// The batches of a completed read, while raft is asked to send them.
    read: RefCell<Batches>,
    /// The first damage that was found: data that differs from what was written.
    damage: RefCell<Option<String>>,
}

impl LogStore {
    pub(super) fn new(log: PartitionLog) -> Self {
        let (requested, read, damage) = Default::default();
        Self { log, requested, pending: Vec::new(), read, damage }
    }

    /// Returns the damage that was found while reading, if any. The replica can then no longer be trusted.
    pub(super) fn take_damage(&self) -> Option<String> {
        self.damage.take()
    }

    /// Converts a failed read to an error after which raft tries again later, when the disk may work.
    fn unavailable(&self, error: &ReadError) -> Error {
        tracing::warn!(%error, "cannot read entries to replicate");
        self.note_damage(error);
        Error::Store(StorageError::LogTemporarilyUnavailable)
    }

    /// Remembers the error of a read if it is the first damage.
    pub(super) fn note_damage(&self, error: &ReadError) {
        if matches!(error, ReadError::Damaged { .. }) {
            self.damage.borrow_mut().get_or_insert_with(|| error.to_string());
        }
    }

    /// Notes that the entries from `index` on must be read outside the lock.
    pub(super) fn request(&self, index: LogIndex) {
        self.requested.borrow_mut().push(index);
    }

    /// Returns the indexes that were [requested](Self::request) since the last call.
    pub(super) fn take_requested(&self) -> Vec<LogIndex> {
        self.requested.take()
    }

    /// Sets the batches that raft gets when it next asks for entries to send.
    pub(super) fn set_read(&self, batches: Batches) {
        self.read.replace(batches);
    }

    /// Returns entries without payload, except for internal ones that take effect when they are committed.
    fn stubs(&self, low: u64, high: u64) -> raft::Result<Vec<Entry>> {
        (low..high)
            .map(|index| {
                let mut entry = Entry { index, term: self.term(index)?, ..Entry::default() };
                match self.log.internal_at(LogIndex(index)) {
                    None | Some(InternalKind::Noop) => {}
                    Some(_) => self.fill_internal(&mut entry)?,
                }
                Ok(entry)
            })
            .collect()
    }

    /// Returns the indexes of the membership changes within `indexes`, the last one first.
    pub(super) fn last_changes(
        &self,
        indexes: RangeInclusive<u64>,
    ) -> impl Iterator<Item = LogIndex> {
        let indexes = indexes.rev().map(LogIndex);
        indexes.filter(|index| {
            let kind = self.log.internal_at(*index);
            matches!(kind, Some(InternalKind::ConfChange | InternalKind::ConfChangeV2))
        })
    }

    /// Returns the index up to which the log itself proves that entries are committed. A leader proposes a
    /// membership change only after it has applied the previous one. So if several changes were not applied
    /// here, all except the last one are committed. The log of a lone voter is committed up to the first
    /// change that adds a voter. A restart may have forgotten both, and the replica must not campaign with
    /// an outdated membership.
    fn proven_commit(&self) -> LogIndex {
        let state = self.log.state();
        let applied = state.vote.commit;
        let mut changes = self.last_changes(applied.0 + 1..=self.log.last_index().0);
        let is_alone = state.memberships.last().is_some_and(|(_, members)| {
            members.voters == [self.log.replica()] && members.outgoing.is_empty()
        });
        let last = changes.next();
        let proven = changes.next().or(last.filter(|_| is_alone));
        proven.unwrap_or(applied).max(applied)
    }

    fn fill_internal(&self, entry: &mut Entry) -> raft::Result<()> {
        let index = LogIndex(entry.index);
        let batches = self.log.batches(index..index.next(), u64::MAX);
        if let Err(damage @ ReadError::Damaged { .. }) = &batches {
            // Raft panics at any error here. Damage is no bug, so this leaves raft without reporting a panic,
            // and the replica is fenced for that damage.
            self.damage.borrow_mut().get_or_insert_with(|| damage.to_string());
            std::panic::resume_unwind(Box::new(damage.to_string()));
        }
        let batches = batches.map_err(|error| self.unavailable(&error))?;
        let (_, _, batch) = batches.into_iter().next().ok_or_else(not_here)?;
        set_payload(entry, &batch);
        Ok(())
    }

    /// Returns the entries of one message. They are those of a completed read, or are in memory.
    fn with_payload(&self, low: u64, high: u64, max_bytes: u64) -> raft::Result<Vec<Entry>> {
        let (low, high) = (LogIndex(low), LogIndex(high));
        let read = self.read.take();
        let is_pending = || self.pending.iter().any(|read| read.from == low && read.is_alive());
        let batches = if read.first().is_some_and(|(first, ..)| *first == low) {
            read
        } else if self.log.is_resident(low) && !is_pending() {
            self.log.batches(low..high, max_bytes).map_err(|error| self.unavailable(&error))?
        } else {
            self.request(low);
            return Err(Error::Store(StorageError::LogTemporarilyUnavailable));
        };
        Ok(batches
            .into_iter()
            .take_while(|(index, ..)| *index < high)
            .map(|(index, epoch, batch)| {
                let mut entry = Entry { index: index.0, term: term_of(epoch), ..Entry::default() };
                set_payload(&mut entry, &batch);
                entry
            })
            .collect())
    }
}

fn not_here() -> Error {
    Error::Store(StorageError::Unavailable)
}

/// Converts a leader epoch to a Raft term. Kafka's type is signed and half as wide.
pub(super) fn term_of(epoch: LeaderEpoch) -> u64 {
    u64::try_from(epoch.0).expect("epochs of a log are never negative")
}

/// Returns the kind and the body of an internal batch. `None` for a batch with records.
pub(super) fn internal(batch: &Bytes) -> Option<(InternalKind, Bytes)> {
    let header = BatchHeader::parse(batch).ok().filter(BatchHeader::is_internal)?;
    assert!(header.size() == batch.len(), "an entry is exactly one batch");
    InternalBatch::parse(batch).ok()
}

/// Sets the type and the data of an entry from its batch in the log. The inverse is [`super::raft_node`]'s
/// conversion of an entry to a payload.
fn set_payload(entry: &mut Entry, batch: &Bytes) {
    let Some((kind, body)) = internal(batch) else {
        entry.data = batch.clone();
        return;
    };
    match kind {
        InternalKind::Noop => {}
        InternalKind::ConfChange => {
            entry.set_entry_type(EntryType::EntryConfChange);
            entry.data = body;
        }
        InternalKind::ConfChangeV2 => {
            entry.set_entry_type(EntryType::EntryConfChangeV2);
            entry.data = body;
        }
        InternalKind::LogStart
        | InternalKind::Fence
        | InternalKind::DropTombstones
        | InternalKind::Uploaded
        | InternalKind::RemoteLost
        | InternalKind::RemoteClosed
        | InternalKind::Next => {
            entry.data = batch.clone();
        }
    }
}

impl Storage for LogStore {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let state = self.log.state();
        let hard_state = HardState {
            term: state.vote.term,
            vote: state.vote.vote,
            commit: self.proven_commit().0,
            ..HardState::default()
        };
        let conf_state = state.memberships.last().map_or_default(|(_, m)| conf_state(m));
        Ok(RaftState { hard_state, conf_state })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let max_size = max_size.into();
        if low < self.log.first_index().0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        assert!(high <= self.log.last_index().0 + 1, "raft asks for entries past the log's end");
        if !context.can_async() {
            // With a limit, raft calls again for the rest. Without one, it needs all entries.
            let high = match max_size {
                Some(limit) if limit != raft::NO_LIMIT => high.min(low + COMMITTED_ENTRIES_MAX),
                _ => high,
            };
            return self.stubs(low, high);
        }
        self.with_payload(low, high, max_size.unwrap_or(u64::MAX))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match self.log.epoch_at(LogIndex(index)) {
            Some(epoch) => Ok(term_of(epoch)),
            None if index < self.log.first_index().0 => Err(Error::Store(StorageError::Compacted)),
            None => Err(not_here()),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.log.first_index().0)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.log.last_index().0)
    }

    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        // Raft may know a higher commit index than the applied one. The row does not contain the effects of
        // the entries in between.
        let applied = self.log.state().vote.commit;
        if applied.0 < request_index || applied.0 == 0 {
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let manifest = self.log.manifest(applied).map_err(|error| {
            tracing::warn!(%error, "cannot describe the log for a snapshot");
            Error::Store(StorageError::SnapshotTemporarilyUnavailable)
        })?;
        let membership = self.log.membership_at(manifest.index).cloned().unwrap_or_default();
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = manifest.index.0;
        metadata.term = term_of(manifest.epoch);
        metadata.set_conf_state(conf_state(&membership));
        snapshot.data = manifest.encode();
        Ok(snapshot)
    }
}

/// Converts our membership to raft's.
pub(super) fn conf_state(membership: &Membership) -> ConfState {
    let ids = |replicas: &[ReplicaId]| replicas.iter().map(|id| id.0).collect();
    ConfState {
        voters: ids(&membership.voters),
        voters_outgoing: ids(&membership.outgoing),
        learners: ids(&membership.learners),
        learners_next: ids(&membership.learners_next),
        auto_leave: membership.auto_leave,
        ..ConfState::default()
    }
}

/// Converts raft's membership to ours. The order of the ids is fixed, so that equal
/// memberships have equal bytes.
pub(super) fn membership(state: &ConfState) -> Membership {
    let ids = |replicas: &[u64]| {
        let mut ids: Vec<_> = replicas.iter().copied().map(ReplicaId).collect();
        ids.sort_unstable();
        ids
    };
    Membership {
        voters: ids(&state.voters),
        outgoing: ids(&state.voters_outgoing),
        learners: ids(&state.learners),
        learners_next: ids(&state.learners_next),
        auto_leave: state.auto_leave,
    }
}
