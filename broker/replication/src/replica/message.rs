//! The messages between replicas of one group, in our own types. They hide the `raft` crate and its wire
//! format, so either can be replaced.

use bytes::Bytes;
use smallvec::SmallVec;
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::Durability;

/// The messages of one step or call. Those of a leader with two followers need no allocation.
pub type Messages = SmallVec<PeerMessage, 2>;

/// A message between two replicas of one group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerMessage {
    pub from: ReplicaId,
    pub to: ReplicaId,
    /// The sender's term; for a pre-vote, the term in which it would campaign.
    pub term: u64,
    pub body: PeerBody,
}

/// The content of a [`PeerMessage`]. The first group elects leaders and replicates (Ongaro's dissertation, §3
/// and §9.6 for pre-votes), the second transfers snapshots, and the third handles lost tails.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerBody {
    /// A candidate asks for a vote.
    RequestVote {
        /// A pre-vote: only asks whether the vote would be granted, and changes no terms.
        pre: bool,
        /// The current leader asked the candidate to campaign, so its lease does not prevent the vote.
        transfer: bool,
        /// The candidate's last index.
        last_index: LogIndex,
        /// The term of that entry.
        last_term: u64,
        /// The last index that the candidate knows to be committed.
        commit: LogIndex,
        /// The term of that entry.
        commit_term: u64,
    },
    /// The response to a [`PeerBody::RequestVote`].
    VoteResponse {
        /// It responds to a pre-vote.
        pre: bool,
        /// The request for a vote was rejected.
        reject: bool,
        /// The last index that the voter knows to be committed (set if it rejects the request).
        commit: LogIndex,
        /// The term of that entry.
        commit_term: u64,
    },
    /// Entries for a follower, or none to probe its log.
    Append {
        /// The index before the first entry.
        prev_index: LogIndex,
        /// The term of that entry.
        prev_term: u64,
        /// The leader's commit index.
        commit: LogIndex,
        /// When these entries count as persisted. The leader decides this for its followers.
        durability: Durability,
        /// The entries, consecutive from `prev_index + 1`.
        entries: Vec<PeerEntry>,
    },
    /// The response to an [`PeerBody::Append`] or an installed snapshot.
    AppendResponse {
        /// The last index that is persisted, or the rejected index.
        index: LogIndex,
        /// The previous entry did not match.
        reject: bool,
        /// Where the logs may agree, if rejected.
        hint_index: LogIndex,
        /// The term of that entry.
        hint_term: u64,
        /// The last committed index that the follower has applied. Membership changes up to
        /// here survive its restart.
        commit: LogIndex,
    },
    /// The leader is alive.
    Heartbeat {
        /// The commit index, never above what the follower has acknowledged.
        commit: LogIndex,
        /// The group is idle: there will be no heartbeats for a while.
        is_quiescent: bool,
    },
    /// The response to a [`PeerBody::Heartbeat`].
    HeartbeatResponse {
        /// The last index that the follower knows to be committed.
        commit: LogIndex,
    },
    /// Asks the follower to campaign at once, because leadership is transferred to it.
    TimeoutNow,
    /// The sender has just joined its group, or got a link. Its leader, or the first candidate of a new
    /// group, repeats now what may have been lost. Only a hint: Raft would repeat it some ticks later.
    Reachable,

    /// The follower is so far behind that it must fetch the segments named in a manifest.
    Snapshot {
        /// The last index that the snapshot covers.
        index: LogIndex,
        /// The term of that entry.
        last_term: u64,
        /// An encoded [`vltava_storage::snapshot::SnapshotManifest`].
        manifest: Bytes,
    },
    /// The follower has no space for the snapshot at `index`, so nothing need be kept for it.
    SnapshotDeclined {
        /// Which snapshot.
        index: LogIndex,
    },
    /// The follower asks for a part of a segment of the snapshot at `index`.
    ChunkRequest {
        /// Which snapshot.
        index: LogIndex,
        /// Which segment, by the index of its first batch.
        base_index: LogIndex,
        /// Bytes from the start of the segment's batches.
        position: u64,
    },
    /// The response to a [`PeerBody::ChunkRequest`]. Without data, the snapshot no longer exists.
    Chunk {
        /// Which snapshot.
        index: LogIndex,
        /// Which segment.
        base_index: LogIndex,
        /// Where the bytes begin.
        position: u64,
        data: Bytes,
    },

    /// The sender may have lost entries that it had acknowledged. It neither votes nor acknowledges until
    /// a leader responds with [`PeerBody::TailRefill`].
    TailLost {
        /// Identifies the refill. One that was requested before a restart is worthless.
        nonce: u64,
        /// The last index that the sender still has.
        last_index: LogIndex,
        /// The term of that entry.
        last_term: u64,
    },
    /// A voter that abstains asks the others for the ends of their logs, because there is no leader.
    LogEndRequest {
        /// Identifies the request: a response to an earlier one may be out of date.
        nonce: u64,
        /// What the sender knows to be committed.
        known: Known,
    },
    /// The response to a [`PeerBody::LogEndRequest`].
    LogEndReport {
        /// Which request it responds to.
        nonce: u64,
        /// Whether the sender abstains, too.
        abstains: bool,
        /// The last index of the sender's log.
        last_index: LogIndex,
        /// The term of that entry.
        last_term: u64,
        /// The newest voters that the sender knows. The receiver may have lost a membership change.
        voter_set: VoterSet,
        /// What the sender knows to be committed.
        known: Known,
    },
    /// The leader has forgotten the acknowledgements of a follower that sent [`PeerBody::TailLost`].
    TailRefill {
        /// Which request it responds to.
        nonce: u64,
        /// The index up to which the follower must be refilled before it votes again.
        until: LogIndex,
    },
}

/// The last entry that a replica knows to be committed. Another replica that holds the same entry can
/// rely on it, because index and term identify an entry and all before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Known {
    /// The last index that is committed.
    pub index: LogIndex,
    /// The term of that entry; 0 if the log no longer has it.
    pub term: u64,
}

/// The voters of a group, and the index since which they are in force.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VoterSet {
    /// The index of the membership change that introduced them.
    pub since: LogIndex,
    /// The voters of the (incoming) configuration.
    pub voters: Vec<ReplicaId>,
    /// The voters of the configuration that is being left, if any.
    pub outgoing: Vec<ReplicaId>,
}

/// One entry of a group's log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerEntry {
    pub index: LogIndex,
    /// The term in which it was proposed.
    pub term: u64,
    pub payload: Payload,
}

/// What an entry holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Payload {
    /// A whole record batch, or an internal batch of ours, byte for byte as it lies in the log.
    Batch(Bytes),
    /// The empty entry with which a leader begins its term.
    Noop,
    /// A membership change, in raft's encoding.
    ConfChange(Bytes),
    /// A joint membership change, in raft's encoding; empty: leave the joint configuration.
    ConfChangeV2(Bytes),
}
