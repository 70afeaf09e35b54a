//! Executes the vote suspension of a replica that may have lost entries that it had acknowledged. The
//! decisions are made in [`vote_suspension`](crate::replica::vote_suspension).

use vltava_protocol::ids::Offset;
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::state::Membership;

use super::{Output, Replica, State, TailLoss, epoch};
use crate::replica::log_store::term_of;
use crate::replica::message::{PeerBody, VoterSet};
use crate::replica::vote_suspension::{LogEnd, SuspensionAction};

impl<W> Replica<W> {
    pub(super) fn tick_suspension(&mut self, output: &mut Output<W>) {
        if self.suspension.is_none() {
            return;
        }
        let own = self.id;
        let end = self.log_end();
        let leader = self.active().leader();
        if self.suspension.as_mut().is_some_and(|it| it.is_leader_silent(leader)) {
            self.active().forget_leader();
        }
        let group = self.active();
        let leader = group.leader();
        let term = group.term();
        let voter_set = self.voter_set();
        let suspension = self.suspension.as_mut().expect("it was just seen");
        suspension.on_new_term(term);
        match suspension.tick(own, end, &voter_set, leader) {
            SuspensionAction::Wait => {}
            SuspensionAction::AskLeader => {
                let drawn = self.active().draw_nonce();
                let suspension = self.suspension.as_mut().expect("it was just seen");
                let nonce = suspension.name_refill(drawn);
                let (last_index, last_term) = (end.index, end.term);
                let body = PeerBody::TailLost { nonce, last_index, last_term };
                self.send(leader.expect("it asks the leader"), body, output);
            }
            SuspensionAction::LogEndRequest => {
                let asked = suspension.asked(own, &voter_set);
                let nonce = self.active().draw_nonce();
                let known = self.active().known_committed();
                if let Some(suspension) = &mut self.suspension {
                    suspension.begin_asking(nonce);
                }
                for voter in asked {
                    self.send(voter, PeerBody::LogEndRequest { nonce, known }, output);
                }
            }
            SuspensionAction::Campaign => self.lead_with_what_is_left(output),
        }
    }

    /// Campaigns with what is left: this replica has the greatest log of all
    /// voters, and too few are intact.
    pub(super) fn lead_with_what_is_left(&mut self, output: &mut Output<W>) {
        let end_offset = self.log_mut().end_offset();
        self.announce_loss(self.id, self.log_end(), Some(end_offset), output);
        self.end_suspension();
        self.active().campaign();
    }

    pub(super) fn end_suspension_if_refilled(&mut self) {
        let term = match &self.state {
            State::Active(group) => group.term(),
            _ => return,
        };
        if self.unpersisted.has_steps() {
            return;
        }
        let durable = self.log_end().index;
        if self.suspension.as_ref().is_some_and(|it| it.is_refilled(term, durable)) {
            tracing::info!(
                replica = %self.id,
                "the replica has restored its log from the leader, and can vote again"
            );
            self.end_suspension();
        }
    }

    pub(super) fn end_suspension(&mut self) {
        self.suspension = None;
        self.log_mut().suspend_vote(None);
        self.push_flush_items();
    }

    pub(super) fn may_vote_for(&self, candidate: ReplicaId) -> bool {
        let Some(suspension) = &self.suspension else { return true };
        suspension.may_vote_for(candidate, self.id, self.log_end(), &self.voter_set())
    }

    /// Reports the loss before this replica votes although it abstains: the
    /// candidate has the greatest log.
    pub(super) fn note_vote_for(&self, candidate: ReplicaId, output: &mut Output<W>) {
        let end = self.suspension.as_ref().and_then(|suspension| suspension.end_of(candidate));
        if let Some(end) = end {
            self.announce_loss(candidate, end, None, output);
        }
    }

    /// Reports a loss: the group continues with the log of `leader`, which ends at `end`. Everything that
    /// this replica had acknowledged in a newer epoch is missing there. Each epoch in which anything was
    /// committed is known to at least one of the voters that elect the leader, because a row contains an
    /// epoch before anything in it is acknowledged. So the lowest end that is reported is the right one.
    fn announce_loss(
        &self,
        leader: ReplicaId,
        end: LogEnd,
        end_offset: Option<Offset>,
        output: &mut Output<W>,
    ) {
        let Some(known) = self.log().and_then(|log| log.state().vote_suspended.as_ref()) else {
            return;
        };
        let missing = known.epochs.first_missing(epoch(end.term), end.index);
        let (end_index, end_offset) = match missing {
            Some(start) => (start.first_index.prev(), Some(start.first_offset)),
            None => (end.index, end_offset),
        };
        let loss = TailLoss { known_committed: known.committed, end_index, end_offset };
        tracing::error!(
            replica = %self.id, %leader, end_offset = end_offset.map(|it| it.0), end_index = end_index.0,
            known_committed = known.committed.0,
            "no replica has the complete log: any acknowledged records from this offset on are lost"
        );
        output.losses.push(loss);
    }

    /// The newest voters that this replica knows.
    pub(super) fn voter_set(&self) -> VoterSet {
        let since = self.log().and_then(|log| log.state().memberships.last());
        let Membership { voters, outgoing, .. } = self.membership();
        VoterSet { since: since.map_or(LogIndex(0), |(since, _)| *since), voters, outgoing }
    }

    /// The end of this replica's log, by which logs are compared.
    pub fn log_end(&self) -> LogEnd {
        let Some(log) = self.log() else { return LogEnd { term: 0, index: LogIndex(0) } };
        let index = log.last_index();
        let term = log.epoch_at(index).map_or(0, term_of);
        LogEnd { term, index }
    }
}
