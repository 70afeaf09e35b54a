//! The three phases of a rebalance: a new epoch, a new target assignment, and each member's steps towards it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vltava_protocol::ids::Timestamp;

use super::{ModernState, Roster, RosterMember};
use crate::group::assignment::{MemberAssignment, MemberState};
use crate::group::context::GroupContext;
use crate::group::history::Cause;
use crate::group::ids::MemberId;
use crate::group::records::GroupRecord;
use crate::group::records::modern::{ModernValue, Part};
use crate::group::timers::Timer;
use crate::group::usage::ITEM_BYTES;

impl<M: RosterMember> Roster<M> {
    pub(crate) fn next_epoch(
        &mut self,
        cause: Cause,
        member_id: Option<&MemberId>,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) {
        let participant = member_id.map(|member_id| self.participant(member_id));
        self.epoch += 1;
        records.push(self.record(Part::Epoch, Some(ModernValue::Epoch(self.epoch))));
        self.session.since = cx.now;
        self.session.history.begin(cx.now, cause, participant);
        cx.counters.rebalances += 1;
    }

    /// Whether the target assignment is outdated, and at least `interval_ms` old.
    pub(crate) fn is_target_due(&self, interval_ms: i32, now: Timestamp) -> bool {
        self.epoch > self.target_epoch
            && now.0 >= self.session.assigned_at.0.saturating_add(interval_ms.into())
    }

    /// Stores a new target assignment. If the group's owner has no room for it, the old one stays for now.
    pub(crate) fn retarget(
        &mut self,
        targets: BTreeMap<MemberId, BTreeSet<M::Item>>,
        records: &mut Vec<GroupRecord>,
        cx: &GroupContext<'_>,
    ) {
        self.session.assigned_at = cx.now;
        let had: usize = self.targets.values().map(|target| target.len()).sum();
        let added = targets.values().map(BTreeSet::len).sum::<usize>().saturating_sub(had);
        // An item is once in a target, and twice in a current assignment. A first member needs an epoch.
        if self.target_epoch > 0
            && !cx.store.usages.may_follow_topics(&self.id, 3 * ITEM_BYTES * added)
        {
            return;
        }
        for (member_id, target) in targets {
            if *self.target(&member_id) != target || !self.targets.contains_key(&member_id) {
                self.write_target(&member_id, Arc::new(target), records);
            }
        }
        self.target_epoch = self.epoch;
        records.push(self.record(Part::TargetEpoch, Some(ModernValue::Epoch(self.epoch))));
    }

    /// Stores a member's next step, and limits the time for each revocation.
    pub(crate) fn advance(
        &mut self,
        member_id: &MemberId,
        next: MemberAssignment<M::Item>,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) -> Arc<MemberAssignment<M::Item>> {
        let before = self.current(member_id);
        if next == *before && self.current.contains_key(member_id) {
            return before;
        }
        let timer = Timer::Rebalance(self.id.clone(), member_id.clone());
        let member = &self.members[member_id];
        if member.classic_timeout_ms().is_none() {
            match next.state {
                MemberState::UnrevokedPartitions
                    if (before.state, before.epoch) != (next.state, next.epoch) =>
                {
                    cx.timers.set(timer, cx.after(member.rebalance_timeout_ms()));
                }
                MemberState::UnrevokedPartitions => {}
                _ => cx.timers.cancel(&timer),
            }
        }
        self.write_current(member_id, next, records);
        if self.state() == ModernState::Stable {
            self.finish_rebalance(Some(member_id), cx.now);
            cx.counters.rebalances_completed += 1;
        }
        self.current(member_id)
    }

    /// Records in the history that all members have their partitions. `last` got them last.
    pub(super) fn finish_rebalance(&mut self, last: Option<&MemberId>, now: Timestamp) {
        let slowest = last.map(|member_id| (self.participant(member_id), now));
        self.session.history.joined(now, self.epoch, slowest, Vec::new());
        self.session.history.finished(now);
    }
}
