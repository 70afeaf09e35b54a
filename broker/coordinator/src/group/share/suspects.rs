//! Finds the record that kills its consumers, without blaming others.
//!
//! Fewer lost records travel together each time. In the end each is a *suspect*, and travels *alone*: its
//! member has no other record, from any node. A busy member would never be free for one. So a member that
//! meets a suspect is *drained*: it gets nothing else while that partition has suspects.

use vltava_protocol::ids::Timestamp;

use super::deliver::Taker;
use super::{Run, RunState};
use crate::group::modern::ModernGroup;
use crate::group::modern::assignment::TopicIdPartition;

/// How many lost records are delivered together, by the number of their deliveries so far.
const COMPANY_MAX: [u64; 5] = [512, 128, 32, 8, 2];
/// For how long a member that is free and asks for records is kept waiting for a suspect. It may not
/// reach the suspect's leader at all.
const DRAIN_MS: i64 = 1_000;

/// A member that is kept free for the suspects of a partition.
#[derive(Clone, Debug)]
pub(super) struct Draining {
    partition: TopicIdPartition,
    /// `None` until the member is free, however long its work takes.
    until: Option<Timestamp>,
}

impl ModernGroup {
    /// Limits what a member takes, if it holds a suspect or is kept free for one.
    pub(super) fn isolate(&mut self, taker: &mut Taker<'_>) {
        let (member_id, now) = (&taker.holder.member_id, taker.now);
        taker.holds_others = self.has_voided(member_id);
        let mut runs = self.shared.values().flat_map(|partition| partition.open.values());
        if let Some(run) = runs.find(|run| run.is_held_by(member_id)) {
            taker.holds_others = true;
            if matches!(run.state, RunState::Held { is_alone: true, .. }) {
                taker.left = 0;
            }
        }
        let Some(draining) = self.session.sharing.draining.get_mut(member_id) else { return };
        if !taker.holds_others && taker.left > 0 {
            draining.until.get_or_insert(Timestamp(now.0 + DRAIN_MS));
        }
        let partition = self.shared.get(&draining.partition);
        let mut runs = partition.into_iter().flat_map(|partition| partition.open.values());
        taker.is_draining = draining.until.is_none_or(|until| until > now)
            && runs.any(|run| run.is_due(now) && run.company_max(taker) == 1);
        if !taker.is_draining {
            self.session.sharing.draining.remove(member_id);
        }
    }

    /// Keeps a member free for the suspects of a partition, after it has met one.
    pub(super) fn drain(&mut self, taker: &Taker<'_>, partition: TopicIdPartition) {
        let draining = Draining { partition, until: None };
        self.session.sharing.draining.insert(taker.holder.member_id.clone(), draining);
    }
}

impl Taker<'_> {
    /// Whether it may get records that travel in a company of at most this size.
    pub(super) fn admits(&mut self, company: u64) -> bool {
        if company > 1 {
            return self.taken < company && !self.is_draining;
        }
        self.has_met_suspect = true;
        self.taken == 0 && !self.holds_others
    }
}

impl Run {
    /// With how many records it may be delivered together. A culprit is alone by its last attempt, so it
    /// kills no more consumers than it has attempts.
    pub(super) fn company_max(&self, taker: &Taker<'_>) -> u64 {
        match self.state {
            RunState::Ready { is_lost: true, .. } => {
                let company = COMPANY_MAX.get(usize::from(self.deliveries)).copied();
                company.filter(|_| self.deliveries + 1 < taker.settings.deliveries_max).unwrap_or(1)
            }
            _ => u64::MAX,
        }
    }
}
