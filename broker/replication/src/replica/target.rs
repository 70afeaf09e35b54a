//! The target of a replica: the members of its group, and the topic's settings.

use vltava_protocol::ids::Offset;
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::LogConfig;

use super::membership::{MemberRole, MembershipChange, next_change};
use super::unclean_recovery::is_before_loss;
use super::{Output, Replica, State};

impl<W> Replica<W> {
    /// Sets the voters `target` (if empty, the group keeps its own) and the learners `observers`, which
    /// never vote. The leader moves the membership there in its ticks, one safe change at a time.
    /// `config` applies from the next append on.
    pub fn set_target(&mut self, target: &[ReplicaId], observers: &[ReplicaId], config: LogConfig) {
        if *self.target != *target {
            self.target = target.into();
            self.wake();
        }
        if *self.observers != *observers {
            self.observers = observers.into();
            self.wake();
        }
        // Applied only if it changed: a follower gets its durability from the leader,
        // whose metadata may be newer.
        if self.durability != config.durability {
            self.durability = config.durability;
            self.wake();
            if let State::Active(group) = &mut self.state {
                group.set_durability(config.durability);
            }
        }
        self.with_log(|log| {
            log.set_config(LogConfig { durability: log.config().durability, ..config });
        });
    }

    /// Sets the replicas to which a leader that is not in the target may transfer its leadership. It stays
    /// until one of them has caught up. `None`: any.
    pub fn set_transferees(&mut self, transferees: Option<&[ReplicaId]>) {
        if self.transferees.as_deref() != transferees {
            self.transferees = transferees.map(Box::from);
            self.wake();
        }
    }

    /// While `is_paused`, this leader takes no step towards the target. Returns whether a pause begins.
    pub fn pause_move(&mut self, is_paused: bool) -> bool {
        !std::mem::replace(&mut self.is_move_paused, is_paused) && is_paused
    }

    /// Whether a move is incomplete and [paused](Self::pause_move).
    pub fn is_move_paused(&self) -> bool {
        self.is_move_paused && !self.is_as_targeted()
    }

    /// The voters that the group should have. Empty if it keeps its own.
    pub fn target(&self) -> &[ReplicaId] {
        &self.target
    }

    /// Whether the membership equals the target.
    pub fn is_as_targeted(&self) -> bool {
        let Some(group) = self.group() else { return true };
        let current = group.membership();
        self.target.is_empty()
            || current.learners.len() == self.observers.len()
                && self.observers.iter().all(|replica| current.learners.contains(replica))
                && current.outgoing.is_empty()
                && current.voters.len() == self.target.len()
                && self.target.iter().all(|replica| current.voters.contains(replica))
    }

    pub(super) fn move_membership(&mut self, output: &mut Output<W>) {
        let Some(group) = self.group().filter(|group| group.is_confirmed()) else { return };
        if self.is_as_targeted() || self.is_move_paused {
            return;
        }
        let matched = group.matched();
        let committed = group.log().committed();
        let target = &self.target;
        let observers = &self.observers;
        let members = group.membership();
        let transferees = self.transferees.as_deref().unwrap_or(target);
        let change =
            next_change(self.id, members, target, observers, transferees, &matched, committed);
        let Some(change) = change else { return };
        tracing::debug!(replica = %self.id, ?change, "changing the membership");
        // A former member may have a lost batch with the index and the term of the one that skips offsets.
        // Only a later batch reveals that, because Raft's own entries carry no offset. So if no record
        // follows the skip, a learner must append a batch without effect before it can catch up.
        if let MembershipChange::Roles(roles) = &change
            && roles.iter().any(|(_, role)| *role == MemberRole::Learner)
            && is_before_loss(group.log(), Offset(group.log().end_offset().0 - 1))
        {
            // While an earlier change is pending, each tick would otherwise append another batch.
            let is_all_applied = group.log().state().vote.commit >= group.log().last_index();
            if !is_all_applied || self.propose_log_start(Offset::ZERO, output).is_err() {
                return;
            }
        }
        // A rejected change is tried again at the next tick.
        match change {
            MembershipChange::Transfer(transferee) => self.transfer_to(transferee, output),
            change if self.check_append().is_ok() => {
                self.guarded(output, |replica, _| {
                    replica.active().propose_membership(&change).ok();
                });
            }
            _ => {}
        }
    }
}
