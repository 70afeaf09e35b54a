//! Connects the [`ShareState`] of a share group to its members, its timer and the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vltava_metadata::MetadataImage;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Timestamp, TopicId, TopicName};
use vltava_storage::bugs::{Bug, planted};

use super::ModernGroup;
use crate::group::assignment::{Assigned, MemberAssignment, MemberState, Target};
use crate::group::context::GroupContext;
use crate::group::ids::{GroupId, MemberId, TopicIdPartition};
use crate::group::kind::Kind;
use crate::group::records::GroupRecord;
use crate::group::records::modern::{ModernKey, ModernValue, Part};
use crate::group::response::{GroupResponse, Outcome};
use crate::group::share::ShareState;
use crate::group::share::administer::ShareChange;
use crate::group::share::deliver::Standing;
use crate::group::share::partition::SharePartition;
use crate::group::share::records::{ShareKey, ShareValue};
use crate::group::share::request::{MemberRequest, ShareRequest, ShareResponse};
use crate::group::share::settings::ShareSettings;
use crate::group::store::GroupStore;
use crate::group::timers::Timer;
use crate::group::usage::ENTRY_BYTES;
use crate::group::{Effect, Group, GroupShard, Token};

/// How much of a group's partitions is loaded in one step: at most about 20,000 runs.
const LOAD_STEP_BYTES: usize = 64 << 10;
/// The time between two steps, in which the other groups are served.
const LOAD_PAUSE_MS: i64 = 1;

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
            let ModernGroup { share: Some(share), roster, .. } = group else { return };
            let members = roster.members();
            let is_member = |member_id: &MemberId| members.contains_key(member_id);
            for holder in share.expire_locks(members.len(), &is_member, now) {
                let member_id = &holder.member_id;
                let session_generation = holder.session_generation;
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

    /// Whether a share group is still loading its partitions, and so can handle no request.
    pub(crate) fn is_loading(&self, group_id: &GroupId) -> bool {
        matches!(self.groups.get(group_id), Some(Group::Modern(group)) if group.unloaded().is_some())
    }

    /// Loads more of the partitions of a share group.
    pub(crate) fn load_timer(&mut self, group_id: &GroupId, now: Timestamp, out: &mut Vec<Effect>) {
        self.with_modern(group_id, now, out, |group, cx| {
            group.continue_loading(cx.store, LOAD_STEP_BYTES);
            group.resume_locks(cx);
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
            group.write(Part::Epoch, Some(ModernValue::Epoch(group.roster.epoch)), &mut records);
            groups.insert(group_id.clone(), Group::Modern(group));
        }
        let group = share_group(groups, group_id)?;
        let must_be_empty = matches!(change, ShareChange::Reset(_) | ShareChange::Delete(_));
        if must_be_empty && !group.roster.members().is_empty() {
            return Err(ErrorCode::NonEmptyGroup);
        }
        let mut redriven = 0;
        match change {
            ShareChange::Reset(offsets) | ShareChange::Restart(offsets) => {
                group.share_mut().reset(offsets);
            }
            ShareChange::Delete(topics) => {
                group.delete_share_topics(topics, &mut records);
                group.forget_subscriptions(topics, &mut records);
            }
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
                group.continue_loading(&self.store, usize::MAX);
                group.delete_share_topics(&topics, &mut records);
            }
        }
        self.store.append_in_batches(records, out);
    }

    /// Undoes the changes of these records to the partitions of share groups, after the log rejected them.
    pub(crate) fn roll_back_deliveries(&mut self, keys: &[ModernKey]) {
        let mut rejected: BTreeMap<&GroupId, Vec<&ShareKey>> = BTreeMap::new();
        for key in keys {
            if let Part::Share(share_key) = &key.part {
                rejected.entry(&key.group_id).or_default().push(share_key);
            }
        }
        for (group_id, keys) in rejected {
            if let Ok(group) = share_group(&mut self.groups, group_id) {
                let records = share_records(&self.store, ModernKey::first_of(group_id));
                group.share_mut().roll_back(keys.into_iter(), records);
            }
        }
    }

    /// DescribeShareGroupOffsets.
    pub(crate) fn describe_share_offsets(&self, group_id: &GroupId) -> Outcome {
        let share = self.groups.get(group_id).and_then(Group::share);
        let share = share.ok_or(ErrorCode::GroupIdNotFound)?;
        Ok(Some(GroupResponse::ShareOffsets(share.offsets())))
    }
}

impl ModernGroup {
    /// The delivery state of a share group; `None` for a consumer group, and while it is being loaded.
    pub fn share(&self) -> Option<&ShareState> {
        self.share.as_deref().filter(|share| share.unloaded().is_none())
    }

    /// Takes the delivery state out of a group that is about to be loaded again.
    pub(crate) fn take_deliveries(&mut self) -> Option<Box<ShareState>> {
        self.share.take()
    }

    /// Begins to load the partitions of a share group. `kept` is its state before, already rolled back. It
    /// saves decoding all open records for each append that the log rejects.
    pub(crate) fn load_deliveries(&mut self, kept: Option<Box<ShareState>>, store: &GroupStore) {
        let Some(share) = &mut self.share else { return };
        match kept {
            Some(kept) => share.keep_deliveries_of(*kept),
            None => {
                share.load(
                    share_records(store, ModernKey::first_of(&self.roster.id)),
                    LOAD_STEP_BYTES,
                );
            }
        }
    }

    fn continue_loading(&mut self, store: &GroupStore, bytes_max: usize) {
        if let Some(next) = self.unloaded() {
            let records = share_records(store, self.roster.key(Part::Share(next)));
            self.share_mut().load(records, bytes_max);
        }
    }

    fn unloaded(&self) -> Option<ShareKey> {
        self.share.as_ref()?.unloaded()
    }

    /// Stores which partitions the topics of a share group had when it subscribed to them.
    pub(super) fn record_subscriptions(
        &mut self,
        metadata: &MetadataImage,
        records: &mut Vec<GroupRecord>,
    ) {
        let Some(share) = &self.share else { return };
        let subscribed: BTreeSet<_> =
            self.roster.members().values().flat_map(|it| &it.topics).collect();
        for (name, topic) in share.topic_changes(&subscribed, metadata) {
            self.write(Part::ShareTopic(name), topic.map(ModernValue::ShareTopic), records);
        }
    }

    /// The partitions that nobody has fetched from after `since`, although one of their members is idle.
    ///
    /// The progress of a queue says nothing about its members: records may wait for their time or their key,
    /// and a job may take long. But a member that holds no record has no reason not to fetch.
    pub fn unfetched_partitions(
        &self,
        metadata: &MetadataImage,
        since: Timestamp,
    ) -> Vec<(TopicIdPartition, &SharePartition)> {
        let Some(share) = self.share() else { return Vec::new() };
        let mut partitions = share.partitions_in(metadata);
        partitions.retain(|_, partition| partition.fetched_at <= since);
        let mut unfetched = Vec::new();
        for member_id in self.roster.members().keys() {
            if partitions.is_empty() {
                break;
            }
            if !share.partitions().keys().any(|id| share.holds_records(member_id, id)) {
                let current = self.roster.current(member_id);
                let assigned = current.assigned.keys();
                unfetched.extend(assigned.filter_map(|id| partitions.remove_entry(id)));
            }
        }
        unfetched
    }

    /// The next assignment of a member of a share group: its target, and the partitions of its topics of
    /// which it still holds records. The Java client does not send acknowledgements for a revoked partition.
    pub(super) fn share_step(
        &self,
        member_id: &MemberId,
        before: &MemberAssignment,
        target: &Target<'_>,
    ) -> MemberAssignment {
        let topics: BTreeSet<TopicId> = target.partitions.iter().map(|(topic, _)| *topic).collect();
        let kept = before.assigned.keys().filter(|id| {
            topics.contains(&id.0) && self.share().is_some_and(|it| it.holds_records(member_id, id))
        });
        // The epoch in which a shared partition was assigned is never needed, so it is not stored.
        let assigned: Assigned = target.partitions.iter().chain(kept).map(|id| (*id, 0)).collect();
        let is_stable = assigned.len() == target.partitions.len();
        MemberAssignment {
            epoch: target.epoch,
            previous_epoch: if before.epoch == target.epoch {
                before.previous_epoch
            } else {
                before.epoch
            },
            state: if is_stable { MemberState::Stable } else { MemberState::UnreleasedPartitions },
            assigned,
            revoking: Assigned::new(),
        }
    }

    /// Renews the locks of a share group that was just loaded, and sets their timer. If it is not loaded
    /// completely, schedules the next step instead.
    pub(super) fn resume_locks(&mut self, cx: &mut GroupContext<'_>) {
        let Some(share) = &mut self.share else { return };
        if share.unloaded().is_some() {
            cx.timers.set(Timer::Load(self.roster.id.clone()), cx.after(LOAD_PAUSE_MS));
            return;
        }
        if planted(Bug::LocksForgotten) {
            return;
        }
        share.renew_all_locks(cx.now);
        if let Some(next) = share.next_expiry() {
            cx.timers.no_later_than(Timer::Lock(self.roster.id.clone()), next);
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
        let id = self.roster.id.clone();
        let target = self.roster.targets().get(&request.member_id).cloned();
        let known = self.share_mut().partitions();
        let added = request.partitions.iter().filter(|it| !known.contains_key(&it.id)).count();
        // Only a member adds partitions to the state. One without room for them can still acknowledge.
        let standing = if self.roster.members().contains_key(&request.member_id)
            && cx.store.usages.may_follow_topics(&id, added * (ENTRY_BYTES + id.len()))
        {
            Standing::Member(target.as_deref())
        } else {
            Standing::FormerMember
        };
        let share = self.share_mut();
        let response = share.handle(request, settings, standing, cx.now)?;
        for partition in &request.partitions {
            share.log_losses(&id, partition.id, cx.now);
        }
        if *share.settings != *settings {
            let value = ModernValue::ShareSettings(Arc::new(settings.clone()));
            self.write(Part::ShareSettings, Some(value), records);
        }
        if response.partitions.iter().any(|partition| !partition.acquired.is_empty()) {
            cx.timers
                .no_later_than(Timer::Lock(self.roster.id.clone()), cx.after(settings.lock_ms));
        }
        Ok(response)
    }

    /// Adds the records for the changed partitions. The state in memory already has them.
    fn write_share_changes(&mut self, records: &mut Vec<GroupRecord>) {
        for (key, value) in self.share_mut().take_changes() {
            let value = value.map(ModernValue::Share);
            records.push(GroupRecord::Modern(self.roster.key(Part::Share(key)), value));
        }
    }

    /// Makes `share.auto.offset.reset` apply again to all present partitions of these topics.
    fn forget_subscriptions(&mut self, topics: &[TopicId], records: &mut Vec<GroupRecord>) {
        let known = self.share_mut().topics().filter(|(_, topic)| topics.contains(&topic.id));
        for name in known.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.write(Part::ShareTopic(name), None, records);
        }
    }

    fn delete_share_topics(&mut self, topics: &[TopicId], records: &mut Vec<GroupRecord>) {
        let Some(share) = &mut self.share else { return };
        for key in share.delete_topics(topics) {
            records.push(GroupRecord::Modern(self.roster.key(Part::Share(key)), None));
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

/// The records of the partitions of a group, from this key on.
fn share_records(
    store: &GroupStore,
    from: ModernKey,
) -> impl Iterator<Item = (&ShareKey, &ShareValue)> {
    let records =
        store.modern.range(&from).take_while(move |(key, _)| key.group_id == from.group_id);
    records.filter_map(|(key, value)| match (&key.part, value) {
        (Part::Share(key), ModernValue::Share(value)) => Some((key, value)),
        _ => None,
    })
}
