//! The effects of a step, in the only order that is safe.

use smallvec::SmallVec;
use vltava_storage::ids::LogIndex;
use vltava_storage::state::VoteState;

use super::message::{Messages, PeerEntry};

/// The entries of a step. Most steps have at most one.
pub type Entries = SmallVec<PeerEntry, 2>;

/// One step of a group. [`Replica`](super::Replica) executes the steps in order, and the
/// effects of each step in the order of these fields.
#[derive(Debug)]
pub struct Ready {
    /// The number of the step, which increases by one.
    pub number: u64,
    /// Whether raft itself requires a sync for this step. This must not decide when promises leave: a
    /// step without writes can carry the acknowledgement of an earlier one.
    pub must_sync: bool,
    /// The term and the vote to save, if they have changed. No message of this step *or any later one* may
    /// leave before this step is durable. Messages of earlier steps are not affected.
    pub vote: Option<VoteState>,
    /// Whether the snapshot whose segments have arrived replaces the whole log.
    pub installs: bool,
    /// The first of the entries to remove, because another leader's entries replace them.
    pub truncate_from: Option<LogIndex>,
    /// The entries to append. Those that this replica wrote ahead as a leader are already
    /// there and are only published.
    pub entries: Entries,
    /// The new commit index.
    pub commit: Option<LogIndex>,
    /// A leader's messages, which need not wait for its own disk.
    pub messages: Messages,
    /// Promises (votes, acknowledgements), which are sent once this step and all earlier ones are durable,
    /// including both state and entries.
    pub promises: Messages,
}
