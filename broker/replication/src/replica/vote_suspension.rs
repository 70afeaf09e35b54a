//! Suspends the vote of a replica that may have lost entries that it had acknowledged.
//!
//! A topic with `durability=page-cache` acknowledges entries that are only in memory. After a crash of
//! the operating system, a log may end before the last entry that its replica acknowledged. The vote of
//! this replica could then elect a leader that lacks committed entries, and the acknowledgements that the
//! leader remembers are no longer true. So the replica *abstains*: it neither campaigns, votes nor
//! acknowledges until a leader has forgotten its acknowledgements and has refilled its log.
//!
//! If fewer than a quorum of the voters are intact, such a leader cannot exist. Then all voters compare
//! their logs. The one with the greatest (term, index) campaigns, the others vote only for it, and the
//! loss is logged. If a single voter is missing, nothing is decided.
//!
//! **Which voters are asked?** Those of the newest membership that any replica asked so far has *applied*
//! and finds in its row; of a joint membership, both halves. No newer membership can be overlooked this
//! way, so two majorities that do not overlap can never both decide. This follows from five facts. Let
//! `c` be a membership change at index `i`, from `C` to `D`.
//! 1. *Changes survive.* A replica that acknowledges `c` has synced it and everything before it, whatever
//!    the durability. So if `c` is committed, a quorum of `C` permanently has everything up to `i`.
//! 2. *One change at a time.* A leader proposes a change only after it has applied the previous one. So
//!    a log that holds `c` and a later change proves that `c` is committed. The log of a lone voter
//!    proves it for the first change, because no other replica decides. After a restart, a replica
//!    treats such a change as committed and applies it before it campaigns (`LogStore::proven_commit`).
//!    So at most one change in its log is uncertain. `C` and `D` differ by one voter or are joint, so
//!    every quorum of `C` overlaps every quorum of `D`. A replica votes once per term, so they cannot
//!    elect two leaders in the same term, and the quorum of a later leader includes a voter that has
//!    whatever an earlier leader committed.
//! 3. *Quorums remember their membership.* An entry after `i` is committed under `D` only if a quorum of
//!    `D` had `c` in their rows before they acknowledged it. Two rules ensure this: no step counts as
//!    durable while an applied change is missing in the row, and a leader that applies `c` forgets all
//!    acknowledgements after `i`, including its own (`RaftNode::forget_acks_after`). The leader that
//!    proposed `c` cannot commit such an entry under `C` either (`RaftNode::count_ignorance`), unless it
//!    is the only voter. Otherwise the entry could be on replicas that are not asked under `D`.
//! 4. *All voters are asked.* Suppose that all voters of `C` have responded and none of them has named a
//!    newer membership. If anything had been committed under `D`, a quorum of `D` would remember `D` (3).
//!    Some of these replicas would be voters of `C` (2) and would have named it. By induction, the newest
//!    membership that was named is the last one under which anything was committed. What was committed
//!    under the one before is also on one of its voters. So an entry that is lost although all voters
//!    were compared was lost by a quorum.
//! 5. *Commits in the meantime* need acknowledgements from a quorum without any suspended replica. A
//!    replica that gave one and votes afterwards is either intact, and rejects a smaller log, or has lost
//!    the entry since, and starts to ask again.
//!
//! **The replica with the greatest log may not know that it is a voter.** This happens to a learner
//! that holds `c` but has not learned that `c` is committed. No other replica may lead, and this one
//! would not campaign. So requests and reports also name the last entry that the sender knows to be
//! committed. A receiver that holds the same entry can rely on it, because index and term identify an
//! entry and all before it. A promotion that was only in a lost tail was never committed (1), and
//! neither was anything after it (3).
//!
//! Pure: the replica calls this module and sends the messages.

use std::collections::{BTreeMap, BTreeSet};

use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::{LogIndex, ReplicaId};

use super::message::VoterSet;

/// Ticks between two requests to the leader, or to the other voters.
const ASK_EVERY_TICKS: u32 = 5;

/// The end of a log. The greater one has the higher term or, in the same term, the higher index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LogEnd {
    /// The term of the last entry.
    pub term: u64,
    pub index: LogIndex,
}

/// What a voter reports about its log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogEndReport {
    /// Whether it may have lost entries, too.
    pub abstains: bool,
    /// The end of its log.
    pub end: LogEnd,
    /// The newest voters that it knows.
    pub voter_set: VoterSet,
}

/// What to do after a tick.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SuspensionAction {
    /// Nothing yet.
    Wait,
    /// Report the end of this log to the leader, and ask for a refill.
    AskLeader,
    /// Ask all other voters for the ends of their logs, after [`VoteSuspension::begin_asking`].
    LogEndRequest,
    /// Campaign: all voters have responded, too few are intact, and this one has the greatest log.
    Campaign,
}

/// Ticks without a message from the leader after which it is considered gone.
const LEADER_SILENT_TICKS_MAX: u32 = 20;

/// Maximum number of candidates that are asked although no known membership contains them.
const CANDIDATES_MAX: usize = 16;

/// The state of a replica whose vote is suspended.
#[derive(Debug, Default)]
pub struct VoteSuspension {
    ticks: u32,
    leader_silent_ticks: u32,
    /// The last known term of this replica. Reports from an earlier term are void.
    term: u64,
    /// Identifies the refill that this suspension waits for. A refill from before a restart was for a log
    /// of which entries have been lost since.
    refill_nonce: Option<u64>,
    /// The term of the leader that forgot this replica's acknowledgements, and the
    /// index up to which it refills.
    refill: Option<(u64, LogIndex)>,
    /// Candidates that asked for this replica's vote.
    candidates: BTreeSet<ReplicaId>,
    /// Identifies the current request.
    request: u64,
    reports: BTreeMap<ReplicaId, LogEndReport>,
}

impl VoteSuspension {
    /// Whether this replica may acknowledge entries to the leader of `term`.
    pub fn may_acknowledge(&self, term: u64) -> bool {
        self.refill.is_some_and(|(refill_term, _)| refill_term == term)
    }

    /// Handles a message from the leader, which makes all earlier reports outdated.
    pub fn on_leader_heard(&mut self) {
        self.leader_silent_ticks = 0;
        self.reports.clear();
    }

    /// Whether the leader has been silent for too long. Must be called once per tick.
    pub fn is_leader_silent(&mut self, leader: Option<ReplicaId>) -> bool {
        self.leader_silent_ticks = leader.map_or(0, |_| self.leader_silent_ticks + 1);
        self.leader_silent_ticks > LEADER_SILENT_TICKS_MAX
    }

    /// Returns the nonce of the refill to ask for: `drawn`, if there is none yet.
    pub fn name_refill(&mut self, drawn: u64) -> u64 {
        *self.refill_nonce.get_or_insert(drawn)
    }

    /// The leader of `term` has forgotten this replica's acknowledgements and
    /// refills its log up to `until`.
    pub fn on_refill(&mut self, nonce: u64, term: u64, until: LogIndex) {
        if self.refill_nonce == Some(nonce) || planted(Bug::RefillOfAnotherLife) {
            self.refill = Some((term, until));
        }
    }

    /// Whether the refill by the leader of `term` is complete.
    pub fn is_refilled(&self, term: u64, durable: LogIndex) -> bool {
        self.refill.is_some_and(|(at, until)| at == term && durable >= until)
    }

    /// Notes a candidate that this replica may not know yet, so that it is asked, too.
    pub fn on_candidate(&mut self, candidate: ReplicaId) {
        if self.candidates.len() < CANDIDATES_MAX {
            self.candidates.insert(candidate);
        }
    }

    /// The replicas to ask for the ends of their logs.
    pub fn asked(&self, own: ReplicaId, voter_set: &VoterSet) -> BTreeSet<ReplicaId> {
        let known = [voter_set, self.newest(voter_set)].into_iter();
        let known = known.flat_map(|them| them.voters.iter().chain(&them.outgoing));
        known.chain(&self.candidates).copied().filter(|voter| *voter != own).collect()
    }

    /// Starts a new request. Earlier reports may be outdated.
    pub fn begin_asking(&mut self, nonce: u64) {
        self.request = nonce;
        self.reports.clear();
    }

    /// Handles another voter's response to the request `nonce`.
    pub fn on_log_end_report(&mut self, nonce: u64, from: ReplicaId, report: LogEndReport) {
        if nonce == self.request {
            self.reports.insert(from, report);
        }
    }

    /// Whether this replica may vote for `candidate` although it abstains: all voters have responded, too
    /// few are intact, and the candidate has the greatest log.
    pub fn may_vote_for(
        &self,
        candidate: ReplicaId,
        own: ReplicaId,
        own_end: LogEnd,
        voter_set: &VoterSet,
    ) -> bool {
        let VoterSet { voters, outgoing, .. } = self.newest(voter_set);
        if !voters.contains(&own) && !outgoing.contains(&own) {
            // This replica was removed. Its vote counts only for replicas that do not know that yet.
            return voters.contains(&candidate);
        }
        self.greatest(own, own_end, voter_set) == Some(candidate)
    }

    /// The end of the log of `voter`, as reported in the current request.
    pub fn end_of(&self, voter: ReplicaId) -> Option<LogEnd> {
        self.reports.get(&voter).map(|said| said.end)
    }

    /// The newest voter set among `own` and all reports. The log of this replica may have lost a
    /// membership change with its tail.
    pub fn newest<'a>(&'a self, own: &'a VoterSet) -> &'a VoterSet {
        let others = self.reports.values().map(|said| &said.voter_set);
        others.fold(own, |newest, other| if other.since > newest.since { other } else { newest })
    }

    /// Returns what to do in this tick.
    pub fn tick(
        &mut self,
        own: ReplicaId,
        own_end: LogEnd,
        voter_set: &VoterSet,
        leader: Option<ReplicaId>,
    ) -> SuspensionAction {
        self.ticks += 1;
        if leader.is_some() {
            self.reports.clear();
        }
        if self.greatest(own, own_end, voter_set) == Some(own) && leader.is_none() {
            return SuspensionAction::Campaign;
        }
        if !self.ticks.is_multiple_of(ASK_EVERY_TICKS) {
            return SuspensionAction::Wait;
        }
        match leader {
            Some(_) if self.refill.is_none() => SuspensionAction::AskLeader,
            Some(_) => SuspensionAction::Wait,
            None => SuspensionAction::LogEndRequest,
        }
    }

    /// Handles a possible change of the term, which makes reports and the
    /// promise of an older leader void.
    pub fn on_new_term(&mut self, term: u64) {
        if self.term != term {
            self.term = term;
            self.reports.clear();
        }
        if self.refill.is_some_and(|(at, _)| at != term) {
            self.refill = None;
        }
    }

    /// Returns the voter with the greatest log, if all voters have responded and fewer
    /// than a quorum are intact.
    fn greatest(&self, own: ReplicaId, own_end: LogEnd, voter_set: &VoterSet) -> Option<ReplicaId> {
        let VoterSet { voters, outgoing, .. } = self.newest(voter_set);
        if !voters.contains(&own) && !outgoing.contains(&own) {
            return None;
        }
        // Among equal logs, prefer the replica with the newest membership: the others may
        // not know that they vote.
        let mut best = (own_end, voter_set.since, own);
        for id in voters.iter().chain(outgoing).filter(|id| **id != own) {
            let said = self.reports.get(id)?;
            best = best.max((said.end, said.voter_set.since, *id));
        }
        let is_intact = |id: &&ReplicaId| self.reports.get(id).is_some_and(|said| !said.abstains);
        let has_quorum = |set: &[ReplicaId]| {
            set.is_empty() || set.iter().filter(is_intact).count() > set.len() / 2
        };
        (!has_quorum(voters) || !has_quorum(outgoing)).then_some(best.2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: ReplicaId = ReplicaId(1);

    fn end(term: u64, index: u64) -> LogEnd {
        LogEnd { term, index: LogIndex(index) }
    }

    fn voters(ids: &[u64]) -> VoterSet {
        let voters = ids.iter().copied().map(ReplicaId).collect();
        VoterSet { voters, ..VoterSet::default() }
    }

    fn report(abstains: bool, end: LogEnd) -> LogEndReport {
        LogEndReport { abstains, end, voter_set: VoterSet::default() }
    }

    #[test]
    fn a_lone_voter_decides_alone() {
        let mut suspension = VoteSuspension::default();
        let action = suspension.tick(OWN, end(1, 5), &voters(&[1]), None);
        assert_eq!(action, SuspensionAction::Campaign);
    }

    #[test]
    fn replica_with_the_longest_log_campaigns_and_wins() {
        let mut suspension = VoteSuspension::default();
        let three = voters(&[1, 2, 3]);
        suspension.on_log_end_report(0, ReplicaId(2), report(true, end(2, 4)));
        assert_eq!(suspension.tick(OWN, end(1, 9), &three, None), SuspensionAction::Wait);
        suspension.on_log_end_report(0, ReplicaId(3), report(false, end(1, 9)));
        assert_eq!(suspension.tick(OWN, end(1, 9), &three, None), SuspensionAction::Wait);
        assert!(suspension.may_vote_for(ReplicaId(2), OWN, end(1, 9), &three));
        assert!(!suspension.may_vote_for(ReplicaId(3), OWN, end(1, 9), &three));
        assert_eq!(suspension.tick(OWN, end(2, 9), &three, None), SuspensionAction::Campaign);
    }

    #[test]
    fn an_intact_quorum_needs_no_comparison() {
        let mut suspension = VoteSuspension::default();
        let three = voters(&[1, 2, 3]);
        for id in [2, 3] {
            suspension.on_log_end_report(0, ReplicaId(id), report(false, end(1, 1)));
        }
        assert_eq!(suspension.tick(OWN, end(5, 5), &three, None), SuspensionAction::Wait);
    }

    #[test]
    fn a_refill_counts_only_in_its_term() {
        let mut suspension = VoteSuspension::default();
        assert!(!suspension.may_acknowledge(3));
        let nonce = suspension.name_refill(5);
        assert_eq!(suspension.name_refill(6), nonce, "one for a whole life");
        suspension.on_refill(4, 3, LogIndex(7));
        assert!(!suspension.may_acknowledge(3), "it was for an earlier life");
        suspension.on_refill(nonce, 3, LogIndex(7));
        assert!(suspension.may_acknowledge(3));
        assert!(!suspension.is_refilled(3, LogIndex(6)));
        assert!(suspension.is_refilled(3, LogIndex(7)));
        suspension.on_new_term(4);
        assert!(!suspension.may_acknowledge(4));
    }

    #[test]
    fn a_membership_that_was_lost_with_the_tail_is_learned_from_others() {
        let mut suspension = VoteSuspension::default();
        let voter_set = VoterSet { since: LogIndex(7), ..voters(&[1, 2]) };
        let said = LogEndReport { voter_set, ..report(false, end(1, 9)) };
        suspension.on_log_end_report(0, ReplicaId(2), said);
        assert!(suspension.may_vote_for(ReplicaId(2), OWN, end(1, 5), &voters(&[1, 2, 3])));
    }
}
