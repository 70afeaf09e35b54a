//! Keeps the commit index of a leader from moving for a moment, so that a backup can read those of all
//! partitions at one instant.
//!
//! A frozen leader still appends, syncs and replicates. It defers only the acknowledgements of its followers
//! and of its own disk, which Raft cannot tell from a slow network and a slow disk. Followers learn commits
//! from the leader, so they need no freeze. An idle group does not wake.
//!
//! A freeze may end early, so the caller must compare the commit index before and after it.

use super::message::{PeerBody, PeerMessage};
use super::raft_node::Role;
use super::{Output, Replica};

/// The freeze ends instead of deferring more responses than this.
const RESPONSES_MAX: usize = 4096;

/// What a frozen leader has not passed to Raft yet.
#[derive(Default)]
pub(super) struct Deferred {
    responses: Vec<PeerMessage>,
    ticket: Option<u64>,
}

impl<W> Replica<W> {
    /// Defers the commits of a leader until [`Replica::thaw`]. The caller limits the time.
    pub fn freeze(&mut self) {
        if self.role() == Role::Leader {
            self.frozen.get_or_insert_default();
        }
    }

    /// Ends a freeze that has deferred nothing. Returns false if [`Replica::thaw`] is still needed.
    pub fn thaw_if_idle(&mut self) -> bool {
        self.frozen.take_if(|it| it.responses.is_empty() && it.ticket.is_none());
        self.frozen.is_none()
    }

    /// Ends a freeze, and handles what it has deferred.
    pub fn thaw(&mut self, output: &mut Output<W>) {
        let Some(deferred) = self.frozen.take() else { return };
        if let Some(ticket) = deferred.ticket {
            self.guarded(output, |replica, output| replica.complete_steps(ticket, output));
        }
        for response in deferred.responses {
            if let Err(rejected) = self.step(response, output) {
                tracing::warn!(replica = %self.id, refused = %rejected, "rejected a Raft message");
            }
        }
    }

    /// Returns the message, unless it is deferred.
    pub(super) fn defer_message(
        &mut self,
        message: PeerMessage,
        output: &mut Output<W>,
    ) -> Option<PeerMessage> {
        let Some(deferred) = &mut self.frozen else { return Some(message) };
        match message.body {
            PeerBody::AppendResponse { .. } if deferred.responses.len() < RESPONSES_MAX => {
                deferred.responses.push(message);
                return None;
            }
            // The report of a lost tail revokes acknowledgements, so it must not overtake them.
            PeerBody::AppendResponse { .. } | PeerBody::TailLost { .. } => self.thaw(output),
            _ => {}
        }
        Some(message)
    }

    /// Returns whether the completion of the steps up to `ticket` is deferred.
    pub(super) fn defer_ticket(&mut self, ticket: u64) -> bool {
        let Some(deferred) = &mut self.frozen else { return false };
        deferred.ticket = deferred.ticket.max(Some(ticket));
        true
    }
}
