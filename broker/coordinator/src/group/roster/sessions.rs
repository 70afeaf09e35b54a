//! The sessions of members, and their removal from the group.

use std::sync::Arc;

use vltava_protocol::ids::Timestamp;

use super::{Roster, RosterMember};
use crate::group::assignment::{MemberAssignment, MemberState};
use crate::group::context::GroupContext;
use crate::group::history::Cause;
use crate::group::ids::MemberId;
use crate::group::records::GroupRecord;
use crate::group::records::modern::Part;
use crate::group::request::LEAVE_STATIC;
use crate::group::timers::Timer;

/// The heartbeat interval while a group changes. Without it, each step of a rebalance would take a whole
/// interval.
const CHANGING_INTERVAL_MS: i32 = 500;
/// For how long after a change the next one is expected.
const CHANGING_MS: i64 = 30_000;

impl<M: RosterMember> Roster<M> {
    /// Removes a member, which makes a new assignment necessary.
    pub(crate) fn remove(&mut self, member_id: &MemberId, cause: Cause, cx: &mut GroupContext<'_>) {
        if !self.members.contains_key(member_id) {
            return;
        }
        let mut records = Vec::new();
        self.next_epoch(cause, Some(member_id), &mut records, cx);
        self.forget(member_id, &mut records, cx);
        cx.store.append_in_batches(records, cx.out);
        if self.members.is_empty() {
            self.finish_rebalance(None, cx.now);
        }
    }

    /// Removes all members.
    pub(crate) fn remove_all(&mut self, cause: Cause, cx: &mut GroupContext<'_>) {
        let members: Vec<MemberId> = self.members.keys().cloned().collect();
        if members.is_empty() {
            return;
        }
        let mut records = Vec::new();
        self.next_epoch(cause, None, &mut records, cx);
        for member_id in &members {
            self.forget(member_id, &mut records, cx);
        }
        cx.store.append_in_batches(records, cx.out);
        self.finish_rebalance(None, cx.now);
    }

    /// When a member should send its next heartbeat, in milliseconds.
    ///
    /// A member learns of a change only with a heartbeat, and changes come in series: instances are added or
    /// restarted one after the other. So a group that has just changed gets a shorter heartbeat interval.
    pub(crate) fn heartbeat_interval_ms(
        &self,
        current: &MemberAssignment<M::Item>,
        configured_ms: i32,
        now: Timestamp,
    ) -> i32 {
        let last_change = self.session.history.rebalances().last();
        let shortest_ms = if !current.is_reconciled(self.epoch) {
            CHANGING_INTERVAL_MS
        } else if last_change.is_some_and(|change| now.0 - change.started.0 < CHANGING_MS) {
            // At most a thousand heartbeats a second.
            CHANGING_INTERVAL_MS.max(self.members.len().try_into().unwrap_or(i32::MAX))
        } else {
            configured_ms
        };
        configured_ms.min(shortest_ms)
    }

    /// Removes the records and timers of a member.
    pub(super) fn forget(
        &mut self,
        member_id: &MemberId,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) {
        cx.timers.cancel(&Timer::Session(self.id.clone(), member_id.clone()));
        cx.timers.cancel(&Timer::Rebalance(self.id.clone(), member_id.clone()));
        self.session.deadlines.remove(member_id);
        self.unset_current(member_id);
        self.targets.remove(member_id);
        self.unset_member(member_id);
        let id = || member_id.clone();
        for part in [Part::Current(id()), Part::Target(id()), Part::Member(id())] {
            records.push(self.record(part, None));
        }
    }

    /// Restarts a member's session.
    pub(crate) fn extend_session(
        &mut self,
        member_id: &MemberId,
        timeout_ms: i32,
        cx: &mut GroupContext<'_>,
    ) {
        let deadline = cx.after(timeout_ms);
        self.session.deadlines.insert(member_id.clone(), deadline);
        cx.timers.no_later_than(Timer::Session(self.id.clone(), member_id.clone()), deadline);
    }

    /// Starts new sessions for the members of a group that was just loaded.
    pub(crate) fn resume(&mut self, cx: &mut GroupContext<'_>) {
        let members: Vec<_> =
            self.members.iter().map(|(id, it)| (id.clone(), Arc::clone(it))).collect();
        let settings = cx.config.of_group(cx.metadata, &self.id, self.kind);
        for (member_id, member) in members {
            let timeout_ms = member.classic_timeout_ms().unwrap_or(settings.session_timeout_ms);
            self.extend_session(&member_id, timeout_ms, cx);
            let current = self.current(&member_id);
            if current.state == MemberState::UnrevokedPartitions && current.epoch != LEAVE_STATIC {
                let timer = Timer::Rebalance(self.id.clone(), member_id.clone());
                cx.timers.set(timer, cx.after(member.rebalance_timeout_ms()));
            }
        }
    }
}
