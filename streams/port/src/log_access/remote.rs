//! Reads of a partition that has no replica in sync on this node.
//!
//! ```text
//! task    read at a position ──>
//! leader                     <── Waiting: nothing there yet; again whenever its view changes
//!                            <── Done: the batches, or why there are none
//! ```
//!
//! **Invariant:** a read is [`ReadState::Waiting`] only while the leader would report new records at once.
//! Otherwise a task could take a cut link for silence, and close its windows.

use std::task::Waker;

use bytes::Bytes;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::Timestamp;

pub use super::truncation::Continuity;
use super::truncation::epoch_of;
use super::{DOWNLOADING, PartitionAccess, Position, Role, View};

/// A read at the leader on another node. Dropping it cancels the read.
pub trait RemoteRead: Send {
    /// The latest state. `waker` is called when it changes. Do not call it again after [`ReadState::Done`].
    fn poll(&mut self, waker: &Waker) -> ReadState;
}

/// A read that has failed before it began.
impl RemoteRead for ReadError {
    fn poll(&mut self, _: &Waker) -> ReadState {
        ReadState::Done(Err(*self))
    }
}

/// How far a [`RemoteRead`] is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadState {
    /// Nothing is known: there may be records.
    Pending,
    /// The leader has no records at the position, and will respond when there are some.
    Waiting(View),
    /// The read has ended.
    Done(Result<Fetched, ReadError>),
}

/// Why a partition cannot be read from its leader. Retry later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadError {
    /// No leader is known, or the node no longer leads.
    NoLeader,
    /// The leader's node does not respond.
    Unreachable,
    /// The leader cannot read its log.
    Unreadable,
    /// The read is on behalf of a client that lacks the permission.
    Denied,
    /// See [`DOWNLOADING`].
    Downloading,
}

impl ReadError {
    /// Classifies the error of [`PartitionAccess::read`].
    #[doc(hidden)]
    pub fn of(code: ErrorCode) -> Self {
        if code == DOWNLOADING { Self::Downloading } else { Self::Unreadable }
    }
}

/// What one replica has at a position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fetched {
    /// The replica's state before the read.
    pub view: View,
    /// Whole batches, from the one that contains the position. Empty if the position is outside of the log.
    pub batches: Vec<Bytes>,
    /// Whether the records before the position are still in the log.
    pub continuity: Continuity,
    /// Only for a read of zero bytes: see [`PartitionAccess::waits_since`].
    pub waits_since: Option<Timestamp>,
}

impl Fetched {
    /// No records, and none are lost.
    #[doc(hidden)]
    pub fn empty(view: View) -> Self {
        Self { view, batches: Vec::new(), continuity: Continuity::Whole, waits_since: None }
    }

    /// Reads the local replica, whose view was just taken. It may block on the disk.
    #[doc(hidden)]
    pub fn read(
        log: &dyn PartitionAccess,
        view: View,
        from: Position,
        bytes_max: usize,
    ) -> Result<Self, ErrorCode> {
        let mut batches = Vec::new();
        if from.offset < view.log_start_offset {
            return Ok(Self::empty(view));
        }
        if from.offset < view.high_watermark {
            batches = log.read(from.offset, bytes_max)?;
            // If a compaction has just ended, the view does not say which tombstones the batches lack.
            let tombstones_dropped = log.view().tombstones_dropped;
            if tombstones_dropped != view.tombstones_dropped {
                return Self::read(log, View { tombstones_dropped, ..view }, from, bytes_max);
            }
        }
        let continuity = from.continuity(log, epoch_of(&batches));
        Ok(Self { view, batches, continuity, waits_since: None })
    }
}

impl ReadState {
    /// The response of this node to a read by another one. A read of zero bytes only waits until the log ends
    /// after the offset. It may block on the disk.
    pub fn of(log: &dyn PartitionAccess, from: Position, bytes_max: usize) -> Self {
        Self::of_view(log, log.view(), from, bytes_max)
    }

    /// Like [`Self::of`] if there are no records at the position. It never blocks on the disk.
    pub fn without_records(
        log: &dyn PartitionAccess,
        from: Position,
        bytes_max: usize,
    ) -> Option<Self> {
        let view = log.view();
        (from.offset >= view.high_watermark).then(|| Self::of_view(log, view, from, bytes_max))
    }

    fn of_view(log: &dyn PartitionAccess, view: View, from: Position, bytes_max: usize) -> Self {
        let is_at_end = from.offset >= view.high_watermark;
        let fetched = match view.role {
            Role::Follower => Err(ReadError::NoLeader),
            Role::Offline => Err(ReadError::Unreadable),
            Role::Leader if bytes_max == 0 => {
                let waits_since = if is_at_end { None } else { log.waits_since(from.offset) };
                Ok(Fetched { waits_since, ..Fetched::empty(view) })
            }
            Role::Leader => Fetched::read(log, view, from, bytes_max).map_err(ReadError::of),
        };
        match fetched {
            Ok(fetched) if is_at_end && fetched.continuity == Continuity::Whole => {
                Self::Waiting(view)
            }
            fetched => Self::Done(fetched),
        }
    }
}
