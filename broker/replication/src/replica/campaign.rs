//! When a replica asks for votes before its election timeout.
//!
//! The replicas of a new group start at slightly different times, and those of a new cluster before their
//! links are up. Messages are lost until then. So the others notify the first candidate when they are
//! [reachable](PeerBody::Reachable), and a new group needs no tick to get a leader.

use vltava_storage::ids::ReplicaId;

use super::message::PeerBody;
use super::raft_node::{RaftNode, Role};
use super::{Output, Replica};

/// Ticks between two attempts to take over from a leader whose node is gone.
const CAMPAIGN_PAUSE_TICKS: u32 = 2;
/// Maximum number of attempts.
const CAMPAIGNS_MAX: u32 = 10;

impl<W> Replica<W> {
    /// Names the replica that campaigns as soon as it has started, without waiting for an election timeout.
    /// All replicas should name the same one, or their votes split. To be called before [`Replica::start`].
    /// No effect if the log is not empty.
    pub fn set_first_candidate(&mut self, first: ReplicaId) {
        if !self.has_empty_log() {
            return;
        }
        self.first_candidate = Some(first);
        if first == self.id {
            self.campaign_in = Some(1);
            self.campaigns_left = CAMPAIGNS_MAX;
        }
    }

    /// Handles a new link from this node to another one. Messages on it were dropped until now.
    pub fn on_link_opened(&mut self, output: &mut Output<W>) {
        self.wake();
        self.guarded(output, |replica, _| replica.repeat_lost_messages());
        self.report_reachable(output);
    }

    /// Asks the leader, or else the first candidate, to repeat its messages.
    pub(super) fn report_reachable(&self, output: &mut Output<W>) {
        let to = self.group().and_then(|group| group.leader().or(self.first_candidate));
        if let Some(to) = to.filter(|to| *to != self.id) {
            self.send(to, PeerBody::Reachable, output);
        }
    }

    /// A leader sends heartbeats, whose responses show what is missing. A first candidate repeats its
    /// pre-vote, which changes no state. The group must be active.
    pub(super) fn repeat_lost_messages(&mut self) {
        let is_first = self.first_candidate == Some(self.id)
            && self.has_empty_log()
            && self.suspension.is_none();
        let group = self.active();
        // Another campaign would start a new term, in which the pending votes do not count.
        let needs_votes =
            group.leader().is_none() && !group.awaits_votes() && !group.is_lone_voter();
        if group.role() == Role::Leader {
            group.ping();
        } else if is_first && needs_votes {
            group.campaign();
        }
    }

    fn has_empty_log(&self) -> bool {
        self.log().is_some_and(|log| log.last_index() < log.first_index())
    }

    pub(super) fn on_leader_gone(&mut self, rank: u32, output: &mut Output<W>) {
        self.guarded(output, |replica, _| replica.active().forget_leader());
        self.campaign_in = Some(1 + rank * CAMPAIGN_PAUSE_TICKS);
        self.campaigns_left = CAMPAIGNS_MAX;
        if rank == 0 {
            self.campaign(output);
        }
    }

    /// Campaigns now, unless this replica abstains.
    pub fn campaign(&mut self, output: &mut Output<W>) {
        self.wake();
        // A lone voter becomes leader by itself, once its whole log is durable.
        let is_alone = self.group().is_some_and(RaftNode::is_lone_voter);
        if self.suspension.is_none() && !is_alone {
            self.guarded(output, |replica, _| replica.active().campaign());
        }
    }

    /// Repeats a campaign for a while, because others may have withheld their votes before they noticed
    /// that the leader is gone. The number of attempts is limited: two replicas that campaign in lockstep
    /// would split the votes each time, until Raft's random timeouts separate them.
    pub(super) fn campaign_if_due(&mut self, output: &mut Output<W>) {
        let Some(ticks) = self.campaign_in else { return };
        let is_led = self.group().is_none_or(|group| group.leader().is_some());
        self.campaign_in = match ticks {
            _ if is_led || self.campaigns_left == 0 => None,
            // The votes may be waiting for a slow disk. Another campaign would start a new term, in
            // which they do not count.
            _ if self.group().is_some_and(RaftNode::awaits_votes) => Some(ticks),
            0 | 1 => {
                self.campaigns_left -= 1;
                self.campaign(output);
                Some(CAMPAIGN_PAUSE_TICKS)
            }
            more => Some(more - 1),
        };
    }
}

#[cfg(test)]
mod tests;
