//! When a replica asks for votes before its election timeout.

use super::raft_node::RaftNode;
use super::{Output, Replica};

/// Ticks between two attempts to take over from a leader whose node is gone.
const CAMPAIGN_PAUSE_TICKS: u32 = 2;
/// Maximum number of attempts.
const CAMPAIGNS_MAX: u32 = 10;

impl<W> Replica<W> {
    /// Makes this replica campaign as the first leader of its group, without waiting for an
    /// election timeout. It repeats this for a while, because the others may not be running yet. No
    /// effect if the log is not empty.
    pub fn lead_first(&mut self) {
        if self.has_empty_log() {
            self.campaign_in = Some(1);
            self.campaigns_left = CAMPAIGNS_MAX;
        }
    }

    /// Campaigns now if the group has never had a leader. Returns whether it still has none.
    pub fn campaign_if_new(&mut self, output: &mut Output<W>) -> bool {
        // It takes part once its initial state is durable.
        let Some(group) = self.group() else { return self.has_empty_log() };
        let is_new = self.has_empty_log() && group.leader().is_none();
        // Another campaign would start a new term, in which the pending votes do not count.
        if is_new && !group.awaits_votes() {
            self.campaign(output);
        }
        is_new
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

    /// Repeats a campaign for a while, because others may have refused their votes before they noticed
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
