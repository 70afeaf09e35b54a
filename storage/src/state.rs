//! The persistent state of a replica besides its batches: one small row, which is rewritten completely in the
//! write-ahead files whenever it changes. The row is also the replica's manifest: its [`Generation`]
//! determines which segments form the log, so that switching to others is atomic.

use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};

use crate::epochs::Epochs;
use crate::ids::{Generation, LogIndex, Place, ReplicaId};

/// Raft's hard state: the term, the vote in it, and how far the log was known to be committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VoteState {
    /// The current term.
    pub term: u64,
    /// The replica that got this replica's vote in `term`; 0 for none.
    pub vote: u64,
    /// The commit index, saved lazily, and never above the durable end of the log.
    pub commit: LogIndex,
}

/// The members of a group. While `outgoing` is not empty, the group is in joint consensus.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Membership {
    /// The voters of the new configuration.
    pub voters: Vec<ReplicaId>,
    /// The voters of the old configuration.
    pub outgoing: Vec<ReplicaId>,
    /// Replicas that receive the log but do not vote.
    pub learners: Vec<ReplicaId>,
    /// Voters in `outgoing` that become learners at the end of the joint configuration.
    pub learners_next: Vec<ReplicaId>,
    /// Whether the joint configuration ends as soon as it is committed.
    pub auto_leave: bool,
}

impl Membership {
    /// A group with no other member than this voter.
    pub fn alone(voter: ReplicaId) -> Self {
        Self { voters: vec![voter], ..Self::default() }
    }
}

/// The start of the log: everything before it was deleted, or never existed here.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogStart {
    /// The first index in the replicated log. This is a logical limit: earlier segments may still be on the
    /// disk. It never passes the applied index.
    pub first_index: LogIndex,
    /// The epoch of the batch before `first_index`.
    pub epoch_before: LeaderEpoch,
    /// The first offset that clients may read.
    pub offset: Offset,
}

/// What a replica knew about its log before it may have lost a tail.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LostTail {
    /// The log was committed at least up to here.
    pub committed: LogIndex,
    /// The newest epochs. A log that lacks one of them lacks everything that was acknowledged in it.
    pub epochs: Epochs,
}

impl LostTail {
    /// Combines the current row with what was known at an earlier loss.
    pub fn of(row: &ReplicaState) -> Self {
        let mut known = row.vote_suspended.as_deref().cloned().unwrap_or_default();
        known.committed = known.committed.max(row.vote.commit);
        known.epochs.overwrite(&row.epochs);
        known
    }
}

/// The file with the remote index of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RemoteFile {
    /// The number in its name.
    pub number: Generation,
    /// The length of its valid part.
    pub bytes: u64,
}

/// The row of one replica.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReplicaState {
    /// The partition of the log. The log is never opened for another one, whatever the metadata contains.
    pub partition: Option<(TopicId, PartitionIndex)>,
    /// Determines which segments form the log.
    pub generation: Generation,
    /// Term, vote and commit.
    pub vote: VoteState,
    /// The start of the log.
    pub log_start: LogStart,
    /// The memberships with the indexes at which they took effect, oldest first. The last one is current;
    /// older ones are kept as long as a snapshot may be taken at their index.
    pub memberships: Vec<(LogIndex, Membership)>,
    /// Set while this replica may have lost a tail that it had acknowledged. It neither votes nor
    /// acknowledges until a leader has refilled it.
    pub vote_suspended: Option<Box<LostTail>>,
    /// Some batches may be only in memory, because the log was written with page-cache durability since it
    /// was last synced completely. If the operating system fails while this is set, an acknowledged tail may
    /// be lost. While it is not set, a missing tail is damage.
    pub unsynced: bool,
    /// The log has diverged from its group's. The replica no longer participates, and must be replaced.
    pub has_parted: bool,
    /// The newest epochs of the log. An epoch is saved in the row before its first batch is written, so every
    /// batch can be checked against this list. It may contain epochs after the end of a log that has lost a
    /// tail.
    pub epochs: Epochs,
    /// All bytes of the log before this position are synced in their segment files. Maintained by the
    /// flusher; others must not change it.
    pub durable: Option<Place>,
    /// The list of the compacted segments, if the log has any.
    pub compacted: Option<Generation>,
    /// Tombstones before this offset may be gone on any replica. So state that was computed from earlier
    /// records cannot be continued.
    pub tombstones_dropped: Offset,
    /// The file with the remote index, if that was ever saved.
    pub remote: Option<RemoteFile>,
}
