//! Progress of replicas, where raft's own rules are not enough: a leader forgets acknowledgements that no
//! longer count, and a replica learns from others what is committed.
//!
//! **Invariant:** an entry is committed under a membership only after a quorum of that
//! membership has acknowledged it with the membership already in their rows. A replica that
//! restarts without its tail finds the membership in its own row, or by asking all voters of the
//! previous one (see [`vote_suspension`]).
//!
//! [`vote_suspension`]: crate::replica::vote_suspension

use vltava_storage::ids::{LogIndex, ReplicaId};

use super::{RaftNode, Role};
use crate::replica::log_store::{membership, term_of};
use crate::replica::message::{Known, PeerBody};

impl RaftNode {
    /// Forgets the acknowledgements of a peer that has lost a part of its log, and probes that log from
    /// `last_index`. Returns the index up to which it must be refilled.
    pub fn forget_progress(&mut self, peer: ReplicaId, last_index: LogIndex) -> Option<LogIndex> {
        if self.role() != Role::Leader || peer == self.id {
            return None;
        }
        let until = LogIndex(self.node.raft.raft_log.last_index());
        let progress = self.node.raft.mut_prs().get_mut(peer.0)?;
        progress.matched = 0;
        progress.become_probe();
        progress.next_idx = last_index.0.min(until.0) + 1;
        Some(until)
    }

    /// Forgets all acknowledgements after `index`, where this leader has just applied a membership
    /// change. They were given without knowledge of the change, including the leader's own, and must not
    /// count for the new quorum.
    pub(super) fn forget_acks_after(&mut self, index: LogIndex) {
        if self.role() == Role::Leader {
            for (_, progress) in self.node.raft.mut_prs().iter_mut() {
                progress.matched = progress.matched.min(index.0);
            }
        }
    }

    /// Lets a leader count itself again, after its row with the current membership became durable.
    pub fn count_itself(&mut self) {
        if self.role() != Role::Leader {
            return;
        }
        let own = self.id.0;
        let raft = &mut self.node.raft;
        let persisted = raft.raft_log.persisted;
        let counts = raft.mut_prs().get_mut(own).is_some_and(|own| own.maybe_update(persisted));
        if counts && raft.maybe_commit() && raft.should_bcast_commit() {
            raft.bcast_append();
        }
    }

    /// Limits what a follower acknowledges. If it has not applied the newest membership change, nothing
    /// after that change counts. If this leader has not applied a change yet, nothing after it counts
    /// from any follower. Otherwise an entry could be committed under the old membership by replicas that
    /// the new one does not ask. The follower acknowledges the rest later, because a leader repeats its
    /// messages while anything is missing.
    pub(super) fn count_ignorance(&self, body: &mut PeerBody) {
        let PeerBody::AppendResponse { reject: false, index, commit, .. } = body else { return };
        if self.role() != Role::Leader {
            return;
        }
        let since = self.log().state().memberships.last().map(|(since, _)| *since);
        if let Some(since) = since.filter(|since| *commit < *since) {
            *index = since.min(*index);
        }
        if let Some(change) = self.change_under_way() {
            *index = change.min(*index);
        }
    }

    /// Whether this leader has entries after a membership change that it has not applied. Until its disk lets
    /// it apply the change, it can neither commit them nor complete a transfer.
    pub fn is_blocked_by_change(&self) -> bool {
        self.role() == Role::Leader
            && self.change_under_way().is_some_and(|change| change < self.log().last_index())
    }

    /// Returns the first membership change that this leader has not applied. A change of an older
    /// term is committed together with the leader's first entry and not before, so the index of that
    /// entry is returned instead.
    fn change_under_way(&self) -> Option<LogIndex> {
        let raft = &self.node.raft;
        let store = self.node.store();
        let unapplied = raft.raft_log.applied + 1..=raft.pending_conf_index;
        let change = store.last_changes(unapplied).last()?;
        let office = self.log().epochs().starts().last()?;
        Some(change.max(office.first_index))
    }

    /// Whether this leader's membership is not joint, and a majority of its voters know that it is
    /// committed. Until then, an election after a failure may need a majority of the former voters.
    pub fn is_membership_settled(&self) -> bool {
        let since = self.log().state().memberships.last().map_or(0, |(since, _)| since.0);
        let knows = |voter: &&ReplicaId| {
            let progress = self.node.raft.prs().get(voter.0);
            **voter == self.id || progress.is_some_and(|it| it.committed_index >= since)
        };
        let voters = &self.membership.voters;
        self.membership.outgoing.is_empty()
            && 2 * voters.iter().filter(knows).count() > voters.len()
    }

    /// The voters, without new ones that do not protect against a failure yet. Elections need a majority of
    /// the former voters during joint consensus, and afterwards until the membership is settled. Only the
    /// leader that has ended joint consensus waits for the latter.
    pub fn established_voters(&self) -> Vec<ReplicaId> {
        let (term, former) = &self.former_voters;
        let is_settling = self.role() == Role::Leader
            && *term == self.term()
            && !former.is_empty()
            && !self.is_membership_settled();
        let needed = if is_settling { former } else { &self.membership.outgoing };
        let counts = |id: &ReplicaId| needed.is_empty() || needed.contains(id);
        self.membership.voters.iter().copied().filter(counts).collect()
    }

    pub(super) fn learn_membership(&mut self) {
        self.former_voters = (self.term(), std::mem::take(&mut self.membership.outgoing));
        self.membership = membership(&self.node.raft.prs().conf().to_conf_state());
    }

    /// Sends a heartbeat to all followers, if this replica leads.
    pub fn ping(&mut self) {
        self.node.ping();
    }

    /// The other replicas that this leader sends its log to.
    pub fn peers(&self) -> impl Iterator<Item = ReplicaId> {
        let all = self.node.raft.prs().iter().map(|(id, _)| ReplicaId(*id));
        all.filter(|peer| *peer != self.id)
    }

    /// Whether `member` may have entries of this log. A leader assumes so until the member has rejected an
    /// append without any entry in common, or has failed to install a snapshot. So `false` is no proof. The
    /// matched index shows less, because it is 0 from an election until the first acknowledgement.
    pub fn may_have_entries(&self, member: ReplicaId) -> bool {
        self.node.raft.prs().get(member.0).is_some_and(|progress| progress.next_idx > 1)
    }

    /// Whether nothing is left to do: there is a leader, and the whole log is committed, applied and, as
    /// far as this replica knows, on all other replicas except those that are `away`.
    pub fn is_quiet_but_for(&self, away: &[ReplicaId]) -> bool {
        let raft = &self.node.raft;
        let last = raft.raft_log.last_index();
        let is_settled = raft.raft_log.committed == last && raft.raft_log.applied == last;
        is_settled
            && self.installing.is_none()
            && match self.role() {
                Role::Leader => {
                    raft.lead_transferee.is_none()
                        && self.is_confirmed()
                        && self.membership.outgoing.is_empty()
                        && raft.prs().iter().all(|(id, progress)| {
                            progress.matched == last || away.contains(&ReplicaId(*id))
                        })
                }
                Role::Follower => self.leader().is_some(),
                Role::Candidate => false,
            }
    }

    /// Whether this leader has recently heard from all replicas except those that are `away`, and the
    /// remaining voters are a majority.
    pub fn has_contact_except(&self, away: &[ReplicaId]) -> bool {
        let voters = &self.membership.voters;
        let there = voters.iter().filter(|voter| !away.contains(voter)).count();
        let others = self.node.raft.prs().iter().filter(|(id, _)| **id != self.id.0);
        let mut there_too = others.filter(|(id, _)| !away.contains(&ReplicaId(**id)));
        2 * there > voters.len() && there_too.all(|(_, progress)| progress.recent_active)
    }

    /// Marks a peer as not recently active, because its node is gone.
    pub fn lose_sight_of(&mut self, peer: ReplicaId) {
        if self.role() == Role::Leader
            && let Some(progress) = self.node.raft.mut_prs().get_mut(peer.0)
        {
            progress.recent_active = false;
        }
    }

    /// The last entry that this replica knows to be committed.
    pub fn known_committed(&self) -> Known {
        let index = LogIndex(self.node.raft.raft_log.committed);
        Known { index, term: self.log().epoch_at(index).map_or(0, term_of) }
    }

    /// Learns from another replica that an entry is committed, if this log holds the same one. That is
    /// how a learner finds out that it has become a voter.
    pub fn learn_committed(&mut self, known: Known) {
        let before = self.node.raft.raft_log.committed;
        if known.term == 0
            || known.index.0 <= before
            || self.role() == Role::Leader
            || self.installing.is_some()
            || !self.node.raft.raft_log.maybe_commit(known.index.0, known.term)
        {
            return;
        }
        let news = before + 1..=known.index.0;
        if self.role() == Role::Candidate && self.node.store().last_changes(news).next().is_some() {
            // The votes were requested under a membership that is no longer in force.
            self.stand_down();
        }
    }
}
