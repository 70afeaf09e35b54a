//! Recovery of a group that has lost most of its voters for good.

use vltava_protocol::ids::Offset;
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::{AppendError, PartitionLog};
use vltava_storage::state::{Membership, VoteState};

use super::log_store::term_of;
use super::message::Known;
use super::raft_node::{Role, TERMS_AHEAD_MAX};
use super::vote_suspension::LogEnd;
use super::{Output, Replica};

/// How many epochs an unclean recovery skips. The replicas that were abandoned may still run, and may
/// elect a leader of their own before they learn of the recovery. Clients must consider the leader
/// here to be the newer one. Transactions and pipelines recognize a loss by this step.
pub const EPOCHS_AHEAD: u64 = 1000;

/// Whether the log may have lost its end since the record at `offset` was written.
pub(super) fn is_before_loss(log: &PartitionLog, offset: Offset) -> bool {
    let step = log.epoch_step_after(offset);
    u64::try_from(step).is_ok_and(|step| step >= EPOCHS_AHEAD)
}

/// How many losses the offsets must skip, for a replica in `term` whose last entry has `last_term`. A replica
/// that was still being filled after earlier recoveries knows their terms, but lacks the offsets that they
/// skipped.
fn losses_to_skip(last_term: u64, term: u64) -> u64 {
    1 + term.saturating_sub(last_term) / EPOCHS_AHEAD
}

/// Makes a log that is in no group that of the only voter, with all its entries committed. Skips the offsets
/// and the terms that the abandoned replicas may have used, at least the offsets before `offset_bound`. After
/// an error, the term and the membership are unchanged.
pub fn continue_alone(
    log: &mut PartitionLog,
    current_term: u64,
    offset_bound: Offset,
) -> Result<(), AppendError> {
    let replica = log.replica();
    let end_offset = log.end_offset();
    tracing::error!(
        %replica, %end_offset,
        "unclean recovery: a majority of the replicas is lost, and with it any records from this offset on"
    );
    let last_term = log.epoch_at(log.last_index()).map_or(0, term_of);
    // A term that no election can have reached came from a defective node, and could
    // leave no room for later ones.
    let is_wrong = current_term > last_term.saturating_add(TERMS_AHEAD_MAX);
    let current_term = if is_wrong { last_term } else { current_term };
    if !planted(Bug::OffsetsGivenTwice) {
        // After a crash between two of these batches, the recovery is repeated, and skips more.
        (0..losses_to_skip(last_term, current_term)).try_for_each(|_| log.skip_offsets())?;
        log.skip_offsets_to(offset_bound)?;
    }
    // A log that was truncated at damage has entries that raft has not applied, and never will.
    log.apply_all()?;
    if is_wrong {
        log.forget_terms();
    }
    become_only_voter(log, current_term);
    log.advance_floor();
    Ok(())
}

/// Commits all entries of a log that is in no group, skips the terms that lost replicas may have used after
/// `current_term`, and then makes its replica the only voter.
pub fn become_only_voter(log: &mut PartitionLog, current_term: u64) {
    let replica = log.replica();
    let commit = log.last_index();
    log.commit_to(commit);
    log.save_vote(VoteState { term: current_term + EPOCHS_AHEAD, vote: 0, commit });
    log.set_membership(commit, Membership::alone(replica));
    log.suspend_vote(None);
}

/// [Skips the offsets](PartitionLog::skip_lost_tail) of a tail that the only replica may have lost, and as
/// many terms as an unclean recovery. Returns whether it has. The log must be in no group.
pub fn continue_after_lost_tail(
    log: &mut PartitionLog,
    offset_bound: Offset,
) -> Result<bool, AppendError> {
    let has_skipped = log.skip_lost_tail(offset_bound)?;
    if has_skipped {
        let VoteState { term, commit, .. } = log.state().vote;
        log.save_vote(VoteState { term: term + EPOCHS_AHEAD, vote: 0, commit });
    }
    Ok(has_skipped)
}

impl<W> Replica<W> {
    /// Becomes the only voter of a group of two, if the metadata says that the other voter's disk
    /// was replaced. Nothing is lost: the other replica will never vote again, and nothing was
    /// committed without this one.
    pub fn drop_lost_voter(&mut self, is_gone: impl Fn(ReplicaId) -> bool, output: &mut Output<W>) {
        let Some(group) = self.group().filter(|_| self.suspension.is_none()) else { return };
        let Membership { voters, outgoing, learners, .. } = group.membership();
        let others: Vec<_> = voters.iter().filter(|voter| **voter != self.id).collect();
        let is_last_of_two = voters.len() == 2 && outgoing.is_empty() && others.len() == 1;
        if !is_last_of_two || !is_gone(*others[0]) {
            return;
        }
        tracing::warn!(replica = %self.id, gone = %others[0], "the other replica is permanently lost: this one is the only voter now");
        let learners = learners.clone();
        let alone = Membership { voters: vec![self.id], learners, ..Membership::default() };
        self.begin_again(|log| {
            let applied = log.state().vote.commit;
            log.set_membership(applied, alone);
        });
        self.resolve_waiters(output);
    }

    /// Becomes the only voter although other voters may have had more entries. An operator has given them
    /// up, and the metadata no longer contains any of them. From now on, the whole log of this replica
    /// counts as committed. Offsets that the others may have used are skipped, at least those before
    /// `offset_bound`. Returns false if the recovery is not possible yet.
    pub fn recover_unclean(
        &mut self,
        offset_bound: Offset,
        is_gone: impl Fn(ReplicaId) -> bool,
        output: &mut Output<W>,
    ) -> bool {
        let Some(group) = self.group() else { return false };
        let Membership { voters, outgoing, .. } = group.membership();
        let mut others = voters.iter().chain(outgoing).filter(|voter| **voter != self.id);
        let is_left = !voters.is_empty() && others.all(|it| is_gone(*it));
        if group.role() == Role::Leader {
            // A leader that has lost its followers keeps leading until it notices.
            return group.is_lone_voter() || !is_left;
        }
        if group.is_lone_voter() && self.suspension.is_none() {
            // The recovery was already done, and this replica is about to lead.
            return true;
        }
        if !is_left || self.unpersisted.has_steps() {
            return false;
        }
        let LogEnd { index, term } = self.log_end();
        self.guarded(output, |replica, _| {
            replica.active().learn_committed(Known { index, term });
        });
        // A membership change among these entries must not be applied later, on top of the one made here.
        let Some(group) = self.group().filter(|group| !group.has_unapplied()) else { return false };
        let current_term = group.term();
        let mut skipped = Ok(());
        self.begin_again(|log| skipped = continue_alone(log, current_term, offset_bound));
        if let Err(error) = &skipped {
            tracing::warn!(replica = %self.id, %error, "cannot write to the disk; postponing the recovery");
        } else {
            self.suspension = None;
        }
        self.resolve_waiters(output);
        skipped.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_that_lacks_earlier_recoveries_skips_their_offsets_too() {
        for (last_term, term, expected) in [(7, 7, 1), (7, 30, 1), (7, 1008, 2), (7, 2009, 3)] {
            assert_eq!(losses_to_skip(last_term, term), expected, "{last_term} {term}");
        }
    }
}
