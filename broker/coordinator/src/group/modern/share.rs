//! Connects the [`ShareState`] of a share group to its members, its timer and the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Timestamp, TopicId, TopicName};
use vltava_storage::bugs::{Bug, planted};

use super::ModernGroup;
use crate::group::context::GroupContext;
use crate::group::ids::{GroupId, MemberId};
use crate::group::kind::Kind;
use crate::group::records::GroupRecord;
use crate::group::records::modern::{ModernValue, Part};
use crate::group::response::{GroupResponse, Outcome};
use crate::group::share::ShareState;
use crate::group::share::administer::ShareChange;
use crate::group::share::request::{MemberRequest, ShareRequest, ShareResponse};
use crate::group::share::settings::ShareSettings;
use crate::group::timers::Timer;
use crate::group::{Effect, Group, GroupShard, Token};

impl GroupShard {
    /// ShareFetch and ShareAcknowledge. The response is sent once the deliveries in it are committed.
    pub(crate) fn share(
        &mut self,
        token: Token,
        group_id: &GroupId,
        (request, settings): &(ShareRequest, ShareSettings),
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Outcome {
        let (groups, mut cx) = self.parts(now, out);
        let group = share_group(groups, group_id)?;
        let mut records = Vec::new();
        let response = GroupResponse::Share(match request {
            ShareRequest::Member(request) => {
                group.handle_share_request(request, settings, &mut records, &mut cx)?
            }
            ShareRequest::Copied { partition, records: copied } => {
                group.share_mut().mark_copied(*partition, copied, settings)
            }
        });
        group.write_share_changes(&mut records);
        if planted(Bug::DeliveredBeforeCommit) {
            cx.out.push(Effect::Reply { token, response });
            cx.store.append_in_batches(records, cx.out);
        } else {
            cx.reply_after(records, token, response);
        }
        Ok(None)
    }

    /// Reclaims the records whose locks have expired.
    pub(crate) fn lock_timer(&mut self, group_id: &GroupId, now: Timestamp, out: &mut Vec<Effect>) {
        self.with_modern(group_id, now, out, |group, cx| {
            let ModernGroup { share: Some(share), members, .. } = group else { return };
            let is_member = |member_id: &MemberId| members.contains_key(member_id);
            for holder in share.expire_locks(members.len(), &is_member, now) {
                let (member_id, session_generation) = (holder.member_id, holder.session_generation);
                tracing::debug!(group = %group_id, %member_id, session_generation, "record locks expired");
            }
            if let Some(next) = share.next_expiry() {
                cx.timers.set(Timer::Lock(group_id.clone()), next);
            }
            let mut records = Vec::new();
            group.write_share_changes(&mut records);
            cx.store.append_in_batches(records, cx.out);
        });
    }

    /// AlterShareGroupOffsets and DeleteShareGroupOffsets. The response has the number of redriven records.
    pub(crate) fn alter_share_group(
        &mut self,
        token: Token,
        group_id: &GroupId,
        change: &ShareChange,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Outcome {
        let (groups, mut cx) = self.parts(now, out);
        let mut records = Vec::new();
        let is_reset = matches!(change, ShareChange::Reset(_) | ShareChange::Restart(_));
        if is_reset && !groups.contains_key(group_id) {
            let mut group = ModernGroup::new(group_id.clone(), Kind::Share, now);
            group.write(Part::Epoch, Some(ModernValue::Epoch(group.epoch)), &mut records);
            groups.insert(group_id.clone(), Group::Modern(group));
        }
        let group = share_group(groups, group_id)?;
        let must_be_empty = matches!(change, ShareChange::Reset(_) | ShareChange::Delete(_));
        if must_be_empty && !group.members.is_empty() {
            return Err(ErrorCode::NonEmptyGroup);
        }
        let mut redriven = 0;
        match change {
            ShareChange::Reset(offsets) | ShareChange::Restart(offsets) => {
                group.share_mut().reset(offsets);
            }
            ShareChange::Delete(topics) => group.delete_share_topics(topics, &mut records),
            ShareChange::Redrive(selection) => redriven = group.share_mut().redrive(selection),
        }
        group.write_share_changes(&mut records);
        cx.reply_after(records, token, GroupResponse::ShareGroupAltered(redriven));
        Ok(None)
    }

    /// Removes the state of deleted topics from all share groups.
    pub(crate) fn delete_share_state_of(
        &mut self,
        topics: &BTreeMap<TopicName, TopicId>,
        out: &mut Vec<Effect>,
    ) {
        let topics: Vec<TopicId> = topics.values().copied().collect();
        let mut records = Vec::new();
        for group in self.groups.values_mut() {
            if let Group::Modern(group) = group {
                group.delete_share_topics(&topics, &mut records);
            }
        }
        self.store.append_in_batches(records, out);
    }

    /// DescribeShareGroupOffsets.
    pub(crate) fn describe_share_offsets(&self, group_id: &GroupId) -> Outcome {
        let share = self.groups.get(group_id).and_then(Group::share);
        let share = share.ok_or(ErrorCode::GroupIdNotFound)?;
        Ok(Some(GroupResponse::ShareOffsets(share.offsets())))
    }
}

impl ModernGroup {
    /// The delivery state of a share group; `None` for a consumer group.
    pub fn share(&self) -> Option<&ShareState> {
        self.share.as_deref()
    }

    /// Renews the locks of a share group that was just loaded, and sets their timer.
    pub(super) fn resume_locks(&mut self, cx: &mut GroupContext<'_>) {
        let Some(share) = &mut self.share else { return };
        if planted(Bug::LocksForgotten) {
            return;
        }
        share.renew_all_locks(cx.now);
        if let Some(next) = share.next_expiry() {
            cx.timers.no_later_than(Timer::Lock(self.id.clone()), next);
        }
    }

    fn share_mut(&mut self) -> &mut ShareState {
        self.share.as_mut().expect("the caller has found a share group")
    }

    fn handle_share_request(
        &mut self,
        request: &MemberRequest,
        settings: &ShareSettings,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) -> Result<ShareResponse, ErrorCode> {
        let is_member = self.members.contains_key(&request.member_id);
        let share = self.share_mut();
        let response = share.handle(request, settings, is_member, cx.now)?;
        if *share.settings != *settings {
            let value = ModernValue::ShareSettings(Arc::new(settings.clone()));
            self.write(Part::ShareSettings, Some(value), records);
        }
        if response.partitions.iter().any(|partition| !partition.acquired.is_empty()) {
            cx.timers.no_later_than(Timer::Lock(self.id.clone()), cx.after(settings.lock_ms));
        }
        Ok(response)
    }

    /// Adds the records for the changed blocks. Applying them also merges equal runs in memory.
    fn write_share_changes(&mut self, records: &mut Vec<GroupRecord>) {
        for (key, value) in self.share_mut().take_changes() {
            self.write(Part::Share(key), value.map(ModernValue::Share), records);
        }
    }

    fn delete_share_topics(&mut self, topics: &[TopicId], records: &mut Vec<GroupRecord>) {
        let Some(share) = &mut self.share else { return };
        for key in share.delete_topics(topics) {
            records.push(GroupRecord::Modern(self.key(Part::Share(key)), None));
        }
    }
}

fn share_group<'a>(
    groups: &'a mut BTreeMap<GroupId, Group>,
    group_id: &GroupId,
) -> Result<&'a mut ModernGroup, ErrorCode> {
    match groups.get_mut(group_id) {
        Some(Group::Modern(group)) if group.share.is_some() => Ok(group),
        _ => Err(ErrorCode::GroupIdNotFound),
    }
}
