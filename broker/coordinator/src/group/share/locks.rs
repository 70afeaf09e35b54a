//! Records that a member loses without a word: its lock runs out, or its session ends.
//!
//! Nobody knows how far the member came, because acknowledgements travel with the next request. One of the
//! records may even have killed it. So a loss counts as an attempt only for a record that was alone with
//! its member ([`super::suspects`]). For others it is excused.

use std::collections::BTreeSet;

use vltava_protocol::ids::Timestamp;
use vltava_storage::bugs::{Bug, planted};

use super::deliver::Taker;
use super::request::ShareRequest;
use super::settings::ShareSettings;
use super::{Changed, Holder, Run, RunState, block_of};
use crate::group::context::GroupContext;
use crate::group::ids::GroupId;
use crate::group::modern::ModernGroup;
use crate::group::modern::assignment::TopicIdPartition;
use crate::group::timers::Timer;
use crate::group::{Effect, GroupShard};

/// Of how many former members the ended terms are remembered.
const FORMER_MEMBERS_MAX: usize = 1_000;

/// By how much a response of one node may overtake that of another on its way to a member.
const OVERTAKING_MS: i64 = 1_000;

/// Which records are lost.
#[derive(Clone, Copy)]
pub(super) enum Lost<'a> {
    /// Those whose locks have run out.
    Late,
    /// All of this holder's session.
    OfSession(&'a Holder),
    /// All that this holder's member has of these partitions.
    OfMember(&'a Holder, &'a [TopicIdPartition]),
}

impl Lost<'_> {
    /// The holder of a run, if it loses the run.
    fn holder<'r>(self, id: &TopicIdPartition, run: &'r Run, now: Timestamp) -> Option<&'r Holder> {
        let RunState::Held { by, until, .. } = &run.state else { return None };
        let is_lost = match self {
            Self::Late => *until <= now,
            Self::OfSession(holder) => by.is_of_session(holder),
            Self::OfMember(holder, ids) => by.member_id == holder.member_id && ids.contains(id),
        };
        is_lost.then_some(by)
    }
}

impl GroupShard {
    /// Takes records from members whose locks have run out.
    pub(crate) fn lock_timer(&mut self, group_id: &GroupId, now: Timestamp, out: &mut Vec<Effect>) {
        self.with_modern(group_id, now, out, |group, cx| {
            let (mut changed, mut records) = (Changed::new(), Vec::new());
            // If a member is only slow, its late words must not be taken for the next delivery.
            for holder in group.lose(Lost::Late, now, &mut changed) {
                let Holder { member_id, term, .. } = &holder;
                tracing::debug!(group = %group_id, %member_id, term, "a member has held records for too long");
                group.end_term(&holder);
            }
            if let Some(next) = group.locks().map(|(_, until)| *until).min() {
                cx.timers.set(Timer::Lock(group_id.clone()), next);
            }
            group.write_shared(changed, &mut records);
            cx.store.append_in_batches(records, cx.out);
        });
    }
}

impl ModernGroup {
    /// Takes records from their holders. Returns the holders.
    pub(super) fn lose(
        &mut self,
        lost: Lost<'_>,
        now: Timestamp,
        changed: &mut Changed,
    ) -> BTreeSet<Holder> {
        let mut holders = BTreeSet::new();
        for (id, partition) in &mut self.shared {
            for (first, run) in &mut partition.open {
                let Some(holder) = lost.holder(id, run, now).cloned() else { continue };
                run.lose(lost, &self.share_settings, now);
                holders.insert(holder);
                changed.insert((*id, block_of(*first)));
            }
        }
        holders
    }

    /// Makes a holder begin a new session, also if it has to join the group again first.
    fn end_term(&mut self, holder: &Holder) {
        if self.session.sharing.terms.len() > self.members().len() + FORMER_MEMBERS_MAX {
            let mut terms = std::mem::take(&mut self.session.sharing.terms);
            terms.retain(|member_id, _| self.member(member_id).is_some());
            self.session.sharing.terms = terms;
        }
        self.terms_of(&holder.member_id).end(holder.term);
    }

    /// Gives a member more time for everything that it has from a node: when one of its locks runs out, its
    /// session ends, and with it the others.
    pub(super) fn renew_term(&mut self, taker: &Taker<'_>) {
        for (_, until) in self.locks().filter(|(by, _)| by.is_of_session(taker.holder)) {
            *until = taker.locked_until();
        }
    }

    /// Gives a member more time for the records that wait behind those that it acknowledges or renews.
    ///
    /// Java fetches from all nodes at once, and hands out one response after the other. The application
    /// cannot renew what it has not seen yet, and would work on it when its key has long moved on. Earlier
    /// records get no time: the member has skipped them, or has never received them.
    pub(super) fn renew_prefetched(&mut self, request: &ShareRequest, taker: &Taker<'_>) {
        let member_id = &taker.holder.member_id;
        let named = request.partitions.iter().flat_map(|asked| {
            let partition = self.shared.get(&asked.id());
            asked.acknowledgements.iter().filter_map(move |it| partition?.run_at(it.first))
        });
        let delivered = named.filter_map(|run| match &run.state {
            RunState::Held { by, since, .. } if by.member_id == *member_id => Some(*since),
            _ => None,
        });
        let Some(oldest) = delivered.min() else { return };
        for run in self.shared.values_mut().flat_map(|partition| partition.open.values_mut()) {
            if let RunState::Held { by, since, until, .. } = &mut run.state
                && by.member_id == *member_id
                && since.0 >= oldest.0 - OVERTAKING_MS
            {
                *until = taker.locked_until().max(*until);
            }
        }
    }

    /// Gives every lock its full time again, after another coordinator has taken over. Otherwise two
    /// consumers might have the same record.
    pub(in crate::group) fn renew_locks(&mut self, cx: &mut GroupContext<'_>) {
        if planted(Bug::LocksForgotten) {
            return;
        }
        let renewed = cx.after(self.share_settings.lock_ms);
        self.locks().for_each(|(_, until)| *until = renewed);
        if self.locks().next().is_some() {
            cx.timers.no_later_than(Timer::Lock(self.id.clone()), renewed);
        }
    }

    /// The holder of each held run, and the end of its lock.
    fn locks(&mut self) -> impl Iterator<Item = (&Holder, &mut Timestamp)> {
        let runs = self.shared.values_mut().flat_map(|partition| partition.open.values_mut());
        runs.filter_map(|run| match &mut run.state {
            RunState::Held { by, until, .. } => Some((&*by, until)),
            _ => None,
        })
    }
}

impl Holder {
    fn is_of_session(&self, other: &Self) -> bool {
        (&self.member_id, self.term) == (&other.member_id, other.term)
    }
}

impl Run {
    fn lose(&mut self, lost: Lost<'_>, settings: &ShareSettings, now: Timestamp) {
        let RunState::Held { by, is_alone, .. } = self.state.clone() else { return };
        if is_alone {
            // If it has killed this consumer, it has killed the earlier ones, too. A member that speaks again
            // proves less.
            if !matches!(lost, Lost::OfMember(..)) {
                self.excused = 0;
            }
            self.release(settings, now);
        } else {
            self.excused = self.excused.saturating_add(1);
            self.state = RunState::ready(Timestamp(0));
        }
        if let RunState::Ready { is_lost, ended, .. } = &mut self.state {
            (*is_lost, *ended) = (true, matches!(lost, Lost::Late).then_some(by));
        }
    }
}
