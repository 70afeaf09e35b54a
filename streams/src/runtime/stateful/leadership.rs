//! Which node runs a task.

use std::task::Waker;

use vltava_protocol::ids::LeaderEpoch;

use crate::log_access::{AppendError, Pending, Role, View};

/// This node's leadership of a task.
///
/// **Invariant:** the task runs only in an epoch in which this node leads the changelog. It starts only when
/// the result of all appends of earlier epochs is known. Otherwise a replay could miss an entry, and the task
/// would repeat its step.
#[derive(Default)]
pub(super) struct Leadership {
    /// The epoch in which this node runs the task.
    epoch: Option<LeaderEpoch>,
    /// Entries that were uncommitted when the node lost its leadership.
    undecided: Vec<Pending<AppendError>>,
}

impl Leadership {
    pub(super) fn epoch(&self) -> Option<LeaderEpoch> {
        self.epoch
    }

    /// The epoch of a task that is active.
    pub(super) fn active_epoch(&self) -> LeaderEpoch {
        self.epoch.expect("a task is active only while this node leads its changelog")
    }

    /// Whether this node still leads in the epoch in which it started the task.
    pub(super) fn holds(&self, view: &View) -> bool {
        view.role == Role::Leader && self.epoch == Some(view.leader_epoch)
    }

    /// Whether the result of all earlier appends is known.
    pub(super) fn is_decided(&mut self, waker: &Waker) -> bool {
        self.undecided.retain_mut(|ticket| ticket.poll(waker).is_pending());
        self.undecided.is_empty()
    }

    pub(super) fn begin(&mut self, epoch: LeaderEpoch) {
        assert!(self.epoch.is_none() && self.undecided.is_empty(), "it has not resigned");
        self.epoch = Some(epoch);
    }

    /// Ends the leadership. Returns whether the node had it.
    pub(super) fn resign(
        &mut self,
        uncommitted: impl Iterator<Item = Pending<AppendError>>,
    ) -> bool {
        self.undecided.extend(uncommitted);
        self.epoch.take().is_some()
    }
}
