//! What a call of a replica leaves to its caller.

use smallvec::SmallVec;
use vltava_protocol::ids::Offset;
use vltava_storage::ids::LogIndex;

use super::message::Messages;
use super::raft_node::ColdRead;

/// Work that must be done outside the lock after calls. `W` is a waiter for a commit.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent result of a call")]
pub struct Output<W> {
    /// Messages to peers, in order per peer. They may be lost.
    pub messages: Messages,
    /// The outcomes for waiters that need not [wait](super::Replica::wait) any longer.
    pub outcomes: SmallVec<(W, AppendOutcome), 2>,
    /// Reads for followers, to pass to [`Replica::start_read`](super::Replica::start_read).
    pub reads: Vec<ColdRead>,
    /// Losses that this replica has accepted, because too few voters of a page-cache topic kept their log.
    pub losses: Vec<TailLoss>,
    /// Items were added to the [flush queue](super::Replica::flush_queue), and the flusher must be woken.
    pub needs_flush: bool,
    /// The call handled an `Append` without entries, so its response acknowledges no new ones.
    pub responds_to_empty_append: bool,
    /// The entries in `messages` are the batches that were passed to `on_read`.
    pub sends_read: bool,
    /// A follower has fetched a snapshot, or a part of it, and has not installed it.
    pub has_failed_transfer: bool,
}

impl<W> Default for Output<W> {
    fn default() -> Self {
        Self {
            messages: Messages::new(),
            outcomes: SmallVec::new(),
            reads: Vec::new(),
            losses: Vec::new(),
            needs_flush: false,
            responds_to_empty_append: false,
            sends_read: false,
            has_failed_transfer: false,
        }
    }
}

/// The outcome of an append.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendOutcome {
    /// The append is committed.
    Committed,
    /// This replica no longer leads, and may never learn whether the append will be committed.
    LeaderChanged,
    /// This replica is out of service.
    Offline,
}

/// A log continues although committed batches after its end may be lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TailLoss {
    /// The last index that this replica knew to be committed.
    pub known_committed: LogIndex,
    /// The last committed index that certainly still exists. The log that continues may be longer, but with
    /// uncommitted batches where this replica had committed ones.
    pub end_index: LogIndex,
    /// The offset after its last record. Acknowledged records from there on may be lost. `None` if only
    /// another voter knows the offset.
    pub end_offset: Option<Offset>,
}
