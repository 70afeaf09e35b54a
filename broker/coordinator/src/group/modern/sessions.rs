//! The sessions of members, and their removal from the group.

use std::sync::Arc;

use vltava_metadata::MetadataImage;
use vltava_protocol::ids::Timestamp;

use super::ModernGroup;
use crate::group::assignment::{MemberAssignment, MemberState};
use crate::group::context::GroupContext;
use crate::group::history::Cause;
use crate::group::ids::MemberId;
use crate::group::records::GroupRecord;
use crate::group::records::modern::Part;
use crate::group::timers::Timer;

/// The heartbeat interval while a group changes. Without it, each step of a rebalance would take a whole
/// interval.
const CHANGING_INTERVAL_MS: i32 = 500;
/// For how long after a change the next one is expected.
const CHANGING_MS: i64 = 30_000;

impl ModernGroup {
    /// Removes a member, which makes a new assignment necessary. Records of a share group stay with it until
    /// its share sessions end or its locks expire: it may still process them, or acknowledge them.
    pub(super) fn remove(
        &mut self,
        member_id: &MemberId,
        cause: Cause,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) {
        if !self.members.contains_key(member_id) {
            return;
        }
        self.next_epoch(cause, Some(member_id), records, cx);
        self.forget(member_id, records, cx);
        if self.members.is_empty() {
            self.finish_rebalance(None, cx.now);
        }
    }

    /// Removes all members.
    pub(in crate::group) fn remove_all(
        &mut self,
        cause: Cause,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) {
        let members: Vec<MemberId> = self.members.keys().cloned().collect();
        if members.is_empty() {
            return;
        }
        self.next_epoch(cause, None, records, cx);
        for member_id in &members {
            self.forget(member_id, records, cx);
        }
        self.finish_rebalance(None, cx.now);
    }

    /// Records in the history that all members have their partitions. `last` got them last.
    pub(super) fn finish_rebalance(&mut self, last: Option<&MemberId>, now: Timestamp) {
        let slowest = last.map(|member_id| (self.participant(member_id), now));
        self.session.history.joined(now, self.epoch, slowest, Vec::new());
        self.session.history.finished(now);
    }

    /// When a member should send its next heartbeat, in milliseconds.
    ///
    /// A member learns of a change only with a heartbeat, and changes come in series: instances are added or
    /// restarted one after the other. So a group that has just changed gets a shorter heartbeat interval.
    pub(super) fn heartbeat_interval_ms(
        &self,
        current: &MemberAssignment,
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
        if let Some(share) = &mut self.share {
            share.forget_member(member_id);
        }
        let id = || member_id.clone();
        for part in [Part::Current(id()), Part::Target(id()), Part::Member(id())] {
            self.write(part, None, records);
        }
    }

    /// Restarts a member's session.
    pub(super) fn extend_session(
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
        self.resume_locks(cx);
        let members: Vec<_> =
            self.members.iter().map(|(id, it)| (id.clone(), Arc::clone(it))).collect();
        for (member_id, member) in members {
            let settings = cx.config.of_group(&MetadataImage::default(), &self.id, self.kind);
            let classic = member.classic.as_ref().map(|classic| classic.session_timeout_ms);
            let timeout_ms = classic.unwrap_or(settings.session_timeout_ms);
            self.extend_session(&member_id, timeout_ms, cx);
            if self.current(&member_id).state == MemberState::UnrevokedPartitions {
                let timer = Timer::Rebalance(self.id.clone(), member_id.clone());
                cx.timers.set(timer, cx.after(member.rebalance_timeout_ms));
            }
        }
    }
}
