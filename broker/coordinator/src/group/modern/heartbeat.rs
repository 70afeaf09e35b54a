//! ConsumerGroupHeartbeat and ShareGroupHeartbeat: members join, report their subscriptions and partitions,
//! and get their next assignment (`GroupMetadataManager.consumerGroupHeartbeat`).
//!
//! One heartbeat may take all steps at once: the member's subscription changes, so the group's epoch
//! increases, so there is a new target assignment, so the member gets partitions. All of that is one
//! append, and the response waits for its commit.

use std::collections::BTreeSet;
use std::sync::Arc;

use vltava_metadata::MetadataImage;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Timestamp, TopicName};

use super::{ModernGroup, ModernState};
use crate::group::accounts::{ITEM_BYTES, subscription_weight, topics_weight};
use crate::group::assignment::{Assigned, Assignment, MemberAssignment, MemberState, Target};
use crate::group::config::GroupConfig;
use crate::group::context::GroupContext;
use crate::group::history::Cause;
use crate::group::ids::{GroupId, InstanceId, MemberId, TEXT_BYTES_MAX, Text};
use crate::group::kind::Kind;
use crate::group::records::GroupRecord;
use crate::group::records::modern::{ModernValue, Part, ResolvedPattern, Subscription};
use crate::group::request::{LEAVE, LEAVE_STATIC, ModernHeartbeat};
use crate::group::response::{GroupResponse, HeartbeatResponse, Rejection};
use crate::group::timers::Timer;
use crate::group::{Effect, Group, GroupShard, Token};

/// A changed member, and how it relates to the group.
pub(super) struct Update {
    pub(super) member_id: MemberId,
    pub(super) subscription: Subscription,
    pub(super) membership: Membership,
    pub(super) owned: Option<Assignment>,
}

/// How a request relates to the members of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Membership {
    New,
    /// The member joins again. It owns nothing any more.
    Rejoining,
    Known,
    /// A new process of this static member.
    Replaces(MemberId),
}

fn reject(error: ErrorCode, message: impl Into<String>) -> Rejection {
    Rejection { error, message: message.into() }
}

impl ModernHeartbeat {
    /// Checks what does not depend on the group (`throwIfConsumerGroupHeartbeatRequestIsInvalid`).
    fn check(&self, group_id: &str, config: &GroupConfig) -> Result<(), Rejection> {
        let invalid = |message: &str| Err(reject(ErrorCode::InvalidRequest, message));
        let texts = [Some(&*self.member_id), self.instance_id.as_deref(), self.rack.as_deref()];
        let more = [Some(&*self.client.id), self.pattern.as_deref(), self.assignor.as_deref()];
        let topics = self.topics.iter().flatten().map(TopicName::as_str);
        let mut texts = texts.into_iter().chain(more).flatten().chain(topics);
        if texts.any(|text| text.len() > TEXT_BYTES_MAX) {
            return invalid("A string is too long.");
        }
        if group_id.is_empty() {
            return invalid("GroupId can't be empty.");
        }
        if self.instance_id.as_deref() == Some("") {
            return invalid("InstanceId can't be empty.");
        }
        if self.rack.as_deref() == Some("") {
            return invalid("RackId can't be empty.");
        }
        if self.member_id.is_empty() && (self.epoch != 0 || self.kind == Kind::Share) {
            return invalid("MemberId can't be empty.");
        }
        match (self.epoch, self.kind) {
            (0, Kind::Share) if self.topics.as_ref().is_none_or(BTreeSet::is_empty) => {
                return invalid("SubscribedTopicNames must be set in first request.");
            }
            (0, Kind::Consumer) if self.rebalance_timeout_ms.is_none() => {
                return invalid("RebalanceTimeoutMs must be provided in first request.");
            }
            (0, Kind::Consumer) if self.owned.as_ref().is_none_or(|owned| !owned.is_empty()) => {
                return invalid("TopicPartitions must be empty when (re-)joining.");
            }
            (0, Kind::Consumer) if self.topics.is_none() && self.pattern.is_none() => {
                return invalid(
                    "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.",
                );
            }
            (LEAVE_STATIC, Kind::Consumer) if self.instance_id.is_none() => {
                return invalid("InstanceId can't be null.");
            }
            (0.. | LEAVE, _) | (LEAVE_STATIC, Kind::Consumer) => {}
            _ => return invalid("MemberEpoch is invalid."),
        }
        match &self.assignor {
            Some(name) if !config.assignors.iter().any(|known| known.name() == &**name) => {
                let known: Vec<_> = config.assignors.iter().map(|known| known.name()).collect();
                let known = known.join(", ");
                Err(reject(
                    ErrorCode::UnsupportedAssignor,
                    format!(
                        "ServerAssignor {name} is not supported. Supported assignors: {known}."
                    ),
                ))
            }
            _ => Ok(()),
        }
    }

    /// Whether the member repeats everything, because it joins or has missed a response. Then the response
    /// has the assignment, too.
    fn is_full(&self) -> bool {
        let has_subscription = self.topics.is_some() || self.pattern.is_some();
        let is_consumer =
            self.rebalance_timeout_ms.is_some() && has_subscription && self.owned.is_some();
        self.epoch == 0 || is_consumer || self.kind == Kind::Share && has_subscription
    }

    /// The member's subscription, changed by this heartbeat.
    pub(crate) fn apply_to(&self, before: Option<&Subscription>) -> Subscription {
        let mut now = before.cloned().unwrap_or_default();
        now.client = self.client.clone();
        now.classic = None;
        now.instance_id = self.instance_id.clone().or(now.instance_id);
        now.rack = self.rack.clone().or(now.rack);
        now.assignor = self.assignor.clone().or(now.assignor);
        now.rebalance_timeout_ms = self.rebalance_timeout_ms.unwrap_or(now.rebalance_timeout_ms);
        if let Some(topics) = &self.topics {
            now.topics.clone_from(topics);
        }
        if let Some(pattern) = &self.pattern {
            now.pattern = Some(pattern.clone()).filter(|pattern| !pattern.is_empty());
        }
        now
    }
}

impl GroupShard {
    /// ConsumerGroupHeartbeat and ShareGroupHeartbeat.
    pub(crate) fn modern_heartbeat(
        &mut self,
        token: Token,
        group_id: &GroupId,
        request: ModernHeartbeat,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Option<GroupResponse> {
        match self.handle_heartbeat(token, group_id, request, now, out) {
            Ok(response) => response,
            Err(rejection) => Some(GroupResponse::Rejected(rejection)),
        }
    }

    fn handle_heartbeat(
        &mut self,
        token: Token,
        group_id: &GroupId,
        mut request: ModernHeartbeat,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Result<Option<GroupResponse>, Rejection> {
        request.check(group_id, &self.config)?;
        if request.member_id.is_empty() {
            request.member_id = self.random_id();
        }
        self.update_metadata(&request.metadata);
        if request.epoch < 0 {
            return self.leave_modern(token, group_id, &request, now, out);
        }
        if let Some(patterns) = self.unresolved(group_id, &request) {
            return Ok(Some(GroupResponse::ResolvePatterns(patterns)));
        }
        let is_new = !matches!(self.groups.get(group_id), Some(Group::Modern(_)));
        let mut records = self.make_modern(group_id, &request, now, out)?;
        let mut result = Ok(());
        self.with_modern(group_id, now, out, |group, cx| {
            result = group.heartbeat(request, &mut records, cx).map(|response| {
                cx.reply_after(records, token, GroupResponse::ModernHeartbeat(response));
            });
        });
        // A rejection changes nothing else. Loading a group again would renew its locks and sessions.
        if result.is_err() && is_new {
            self.restore(group_id, now, out);
        }
        result.map(|()| None)
    }

    /// Ensures that there is a group of the request's kind. Returns the records for that. They must be
    /// written before all others.
    fn make_modern(
        &mut self,
        group_id: &GroupId,
        request: &ModernHeartbeat,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Result<Vec<GroupRecord>, Rejection> {
        let (kind, joins) = (request.kind, request.epoch == 0);
        let unknown = |message| Err(reject(ErrorCode::GroupIdNotFound, message));
        match self.groups.get(group_id) {
            Some(Group::Modern(group)) if group.kind == kind => return Ok(Vec::new()),
            None if !joins => return unknown(format!("Group {group_id} not found.")),
            None => {}
            Some(Group::Classic(group)) if joins && kind == Kind::Consumer => {
                if self.is_of_pipeline(group_id) {
                    return unknown(format!("Group {group_id} belongs to a pipeline."));
                }
                if !group.is_idle() {
                    return self.upgrade(group_id, now, out);
                }
            }
            Some(_) => return unknown(format!("Group {group_id} is not a {} group.", kind.name())),
        }
        let mut records = Vec::new();
        if self.store.metadata.get(group_id).is_some() {
            records.push(GroupRecord::Group(group_id.clone(), None));
        }
        self.forget_group(group_id);
        let group = ModernGroup::new(group_id.clone(), kind, now);
        self.groups.insert(group_id.clone(), Group::Modern(group));
        Ok(records)
    }

    /// The member leaves, or a static member leaves for a short time.
    fn leave_modern(
        &mut self,
        token: Token,
        group_id: &GroupId,
        request: &ModernHeartbeat,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Result<Option<GroupResponse>, Rejection> {
        let Some(Group::Modern(group)) = self.groups.get(group_id) else {
            return Err(reject(ErrorCode::GroupIdNotFound, format!("Group {group_id} not found.")));
        };
        let member_id = group.find(&request.member_id, request.instance_id.as_ref())?;
        let response = GroupResponse::ModernHeartbeat(HeartbeatResponse {
            member_id: member_id.clone(),
            epoch: request.epoch,
            interval_ms: 0,
            assignment: None,
        });
        if request.epoch == LEAVE_STATIC {
            self.with_modern(group_id, now, out, |group, cx| {
                let mut records = Vec::new();
                group.pause(&member_id, &mut records);
                cx.reply_after(records, token, response);
            });
            return Ok(None);
        }
        self.fence(group_id, &member_id, Cause::MemberLeft(None), now, out);
        self.store.reply_after_last(token, response, out);
        Ok(None)
    }

    /// Removes a member. The others get its partitions with their next heartbeats.
    pub(crate) fn fence(
        &mut self,
        group_id: &GroupId,
        member_id: &MemberId,
        cause: Cause,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) {
        if self.downgrades_without(group_id, member_id) {
            return self.downgrade(group_id, member_id, now, out);
        }
        self.with_modern(group_id, now, out, |group, cx| {
            let mut records = Vec::new();
            group.remove(member_id, cause, &mut records, cx);
            cx.store.append_in_batches(records, cx.out);
        });
    }

    /// The session timer of a member. The deadline may have moved since it was set.
    pub(crate) fn modern_session_timer(
        &mut self,
        group_id: &GroupId,
        member_id: &MemberId,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) {
        let Some(Group::Modern(group)) = self.groups.get(group_id) else { return };
        let Some(&deadline) = group.session.deadlines.get(member_id) else { return };
        if deadline > now {
            self.timers.set(Timer::Session(group_id.clone(), member_id.clone()), deadline);
        } else {
            self.fence(group_id, member_id, Cause::SessionExpired, now, out);
        }
    }
}

impl ModernGroup {
    /// The subscription of a member, or of the static member that it would replace.
    pub(crate) fn subscription_of(
        &self,
        member_id: &MemberId,
        instance_id: Option<&InstanceId>,
    ) -> Option<&Subscription> {
        let replaced = instance_id.and_then(|it| self.statics.get(it));
        self.members.get(replaced.unwrap_or(member_id)).map(|member| &**member)
    }

    /// The memory of the members' subscriptions, in bytes.
    pub(crate) fn members_weight(&self) -> usize {
        self.members.values().map(|member| subscription_weight(member)).sum()
    }

    /// A member, by its id and that of its instance.
    pub(super) fn find(
        &self,
        member_id: &MemberId,
        instance_id: Option<&InstanceId>,
    ) -> Result<MemberId, Rejection> {
        let unknown = |message| Err(reject(ErrorCode::UnknownMemberId, message));
        let Some(instance_id) = instance_id else {
            return if self.members.contains_key(member_id) {
                Ok(member_id.clone())
            } else {
                unknown(format!("Member {member_id} is not a member of group {}.", self.id))
            };
        };
        match self.statics.get(instance_id) {
            None => unknown(format!("Instance id {instance_id} is unknown.")),
            Some(present) if present != member_id => {
                let message = format!(
                    "Static member {member_id} with instance id {instance_id} was fenced by member {present}."
                );
                Err(reject(ErrorCode::FencedInstanceId, message))
            }
            Some(present) => Ok(present.clone()),
        }
    }

    /// Determines how a heartbeat relates to the members of the group.
    fn membership(
        &self,
        request: &ModernHeartbeat,
        config: &GroupConfig,
    ) -> Result<Membership, Rejection> {
        let ModernHeartbeat { member_id, instance_id, .. } = request;
        if request.epoch != 0 {
            self.find(member_id, instance_id.as_ref())?;
            self.check_epoch(request)?;
            return Ok(Membership::Known);
        }
        let present = instance_id.as_ref().and_then(|instance_id| self.statics.get(instance_id));
        if let Some(present) = present.filter(|present| *present != member_id) {
            let is_classic =
                self.members.get(present).is_some_and(|member| member.classic.is_some());
            if !is_classic && self.current(present).epoch != LEAVE_STATIC {
                let message = format!(
                    "Static member {member_id} cannot join: its instance id is owned by member {present}."
                );
                return Err(reject(ErrorCode::UnreleasedInstanceId, message));
            }
            return Ok(Membership::Replaces(present.clone()));
        }
        if self.members.contains_key(member_id) {
            return Ok(Membership::Rejoining);
        }
        let members_max = match self.kind {
            Kind::Consumer => config.consumer_max_size,
            Kind::Share => config.share_max_size,
        };
        if self.members.len() >= members_max {
            let message = format!(
                "The {} group has reached its maximum capacity of {members_max} members.",
                self.kind.name()
            );
            return Err(reject(ErrorCode::GroupMaxSizeReached, message));
        }
        Ok(Membership::New)
    }

    /// A member may repeat its previous epoch, if the response with its current one was lost.
    fn check_epoch(&self, request: &ModernHeartbeat) -> Result<(), Rejection> {
        let current = self.current(&request.member_id);
        let is_subset = |owned: &Assignment| {
            owned.iter().all(|partition| current.assigned.contains_key(partition))
        };
        let repeats = request.epoch == current.previous_epoch
            && (self.kind == Kind::Share || request.owned.as_ref().is_some_and(is_subset));
        if request.epoch == current.epoch || request.epoch < current.epoch && repeats {
            return Ok(());
        }
        let relation = if request.epoch > current.epoch { "greater" } else { "smaller" };
        let message = format!(
            "The {} group member has a {relation} member epoch ({}) than the one known by the group coordinator \
             ({}). The member must abandon all its partitions and rejoin.",
            self.kind.name(),
            request.epoch,
            current.epoch
        );
        Err(reject(ErrorCode::FencedMemberEpoch, message))
    }

    fn heartbeat(
        &mut self,
        request: ModernHeartbeat,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) -> Result<HeartbeatResponse, Rejection> {
        let membership = self.membership(&request, cx.config)?;
        let before = match &membership {
            Membership::Replaces(old) => self.members.get(old),
            _ => self.members.get(&request.member_id),
        };
        let had: Vec<_> = self.current(&request.member_id).assigned.keys().copied().collect();
        let update = Update {
            member_id: request.member_id.clone(),
            subscription: request.apply_to(before.map(|member| &**member)),
            membership,
            owned: request.owned.clone(),
        };
        let current = self.update(update, &request.resolved, &request.metadata, records, cx);
        let settings = cx.config.of_group(&request.metadata, &self.id, self.kind);
        self.extend_session(&request.member_id, settings.session_timeout_ms, cx);
        let has_changed = !had.iter().eq(current.assigned.keys());
        Ok(HeartbeatResponse {
            epoch: current.epoch,
            interval_ms: self.heartbeat_interval_ms(
                &current,
                settings.heartbeat_interval_ms,
                cx.now,
            ),
            assignment: (request.is_full() || has_changed)
                .then(|| current.assigned.keys().copied().collect()),
            member_id: request.member_id,
        })
    }

    /// Changes a member, the group's epoch and the target assignment, if necessary, and takes the member's
    /// next step.
    pub(super) fn update(
        &mut self,
        update: Update,
        resolved: &[(Text, BTreeSet<TopicName>)],
        metadata: &Arc<MetadataImage>,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) -> Arc<MemberAssignment> {
        let Update { member_id, subscription, membership, owned } = update;
        let before = match &membership {
            Membership::Replaces(old) => self.members.get(old).cloned(),
            _ => self.members.get(&member_id).cloned(),
        };
        if let Membership::Replaces(old) = &membership {
            self.replace(old, &member_id, records, cx);
        }
        let mut cause = self.subscribe(&member_id, subscription, before.as_deref(), records);
        let has_subscribed = cause == Some(Cause::MetadataChanged);
        let has_room = cx.store.accounts.may_follow_topics(&self.id, self.pattern_growth(resolved));
        let resolved = if has_room { resolved } else { &[] };
        if has_room
            && !Arc::ptr_eq(metadata, &self.session.checked)
            && metadata.applied >= self.session.checked.applied
        {
            let has_other_topics = self.resolve(resolved, cx.now, records);
            let is_current = cause.is_none() && self.epoch == self.target_epoch;
            if has_other_topics || is_current && !self.is_target_complete(metadata) {
                cause = cause.or(Some(Cause::TopicsChanged));
            }
            self.session.checked = Arc::clone(metadata);
        } else if self.resolve(resolved, cx.now, records) {
            cause = cause.or(Some(Cause::TopicsChanged));
        }
        if let Some(cause) = cause {
            self.next_epoch(cause, Some(&member_id), records, cx);
        }
        if self.epoch > self.target_epoch {
            self.record_subscriptions(metadata, records);
        }
        let settings = cx.config.of_group(metadata, &self.id, self.kind);
        let next =
            self.session.assigned_at.0.saturating_add(settings.assignment_interval_ms.into());
        if self.epoch > self.target_epoch && (has_subscribed || cx.now.0 >= next) {
            self.set_target(metadata, records, cx);
        }
        let is_rejoining = matches!(membership, Membership::Rejoining);
        self.reconcile(&member_id, owned.as_ref(), is_rejoining, records, cx)
    }

    /// Applies a record and adds it to those that will be written.
    pub(in crate::group) fn write(
        &mut self,
        part: Part,
        value: Option<ModernValue>,
        records: &mut Vec<GroupRecord>,
    ) {
        self.set(&part, value.as_ref());
        records.push(GroupRecord::Modern(self.key(part), value));
    }

    /// Transfers the assignment of a static member to its new process.
    fn replace(
        &mut self,
        old: &MemberId,
        new: &MemberId,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) {
        let (target, current) = (self.target(old), self.current(old));
        let current =
            MemberAssignment { assigned: current.assigned.clone(), ..MemberAssignment::default() };
        self.forget(old, records, cx);
        self.write(Part::Target(new.clone()), Some(ModernValue::Target(target)), records);
        self.write(
            Part::Current(new.clone()),
            Some(ModernValue::Current(Arc::new(current))),
            records,
        );
    }

    /// Stores a member's subscription. Returns why the group needs a new assignment, if it does.
    fn subscribe(
        &mut self,
        member_id: &MemberId,
        subscription: Subscription,
        before: Option<&Subscription>,
        records: &mut Vec<GroupRecord>,
    ) -> Option<Cause> {
        let cause = match before {
            None => Some(Cause::MemberJoined),
            Some(before)
                if before.topics != subscription.topics
                    || before.pattern != subscription.pattern =>
            {
                Some(Cause::MetadataChanged)
            }
            Some(_) => None,
        };
        if self.members.get(member_id).is_none_or(|known| **known != subscription) {
            let value = ModernValue::Member(Arc::new(subscription));
            self.write(Part::Member(member_id.clone()), Some(value), records);
        }
        cause
    }

    /// By how many bytes the topics of patterns would grow.
    fn pattern_growth(&self, resolved: &[(Text, BTreeSet<TopicName>)]) -> usize {
        let growth = |(pattern, topics): &(Text, BTreeSet<TopicName>)| {
            let had = self.patterns.get(pattern).map_or(0, |known| topics_weight(&known.topics));
            topics_weight(topics).saturating_sub(had)
        };
        resolved.iter().map(growth).sum()
    }

    /// Stores the topics of patterns, and removes patterns that nobody uses. Returns whether topics changed.
    fn resolve(
        &mut self,
        resolved: &[(Text, BTreeSet<TopicName>)],
        now: Timestamp,
        records: &mut Vec<GroupRecord>,
    ) -> bool {
        let used: BTreeSet<Text> =
            self.members.values().filter_map(|member| member.pattern.clone()).collect();
        let mut has_changed = false;
        for (pattern, topics) in resolved.iter().filter(|(pattern, _)| used.contains(pattern)) {
            if self.patterns.get(pattern).is_none_or(|known| known.topics != *topics) {
                let resolved = ResolvedPattern { topics: topics.clone(), timestamp: now };
                let value = ModernValue::Pattern(Arc::new(resolved));
                self.write(Part::Pattern(pattern.clone()), Some(value), records);
                has_changed = true;
            }
        }
        let unused = self.patterns.keys().filter(|pattern| !used.contains(*pattern));
        for pattern in unused.cloned().collect::<Vec<_>>() {
            self.write(Part::Pattern(pattern), None, records);
        }
        has_changed
    }

    pub(super) fn next_epoch(
        &mut self,
        cause: Cause,
        member_id: Option<&MemberId>,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) {
        let participant = member_id.map(|member_id| self.participant(member_id));
        self.write(Part::Epoch, Some(ModernValue::Epoch(self.epoch + 1)), records);
        self.session.since = cx.now;
        self.session.history.begin(cx.now, cause, participant);
        cx.counters.rebalances += 1;
    }

    /// Computes a new target assignment. If the group's owner has no room for it, the old one stays for now.
    fn set_target(
        &mut self,
        metadata: &MetadataImage,
        records: &mut Vec<GroupRecord>,
        cx: &GroupContext<'_>,
    ) {
        self.session.assigned_at = cx.now;
        let targets = self.assign(metadata, cx.config.assignors[0]);
        let had: usize = self.targets.values().map(|target| target.len()).sum();
        let added = targets.values().map(Assignment::len).sum::<usize>().saturating_sub(had);
        // A partition is once in a target, and twice in a current assignment. A first member needs an epoch.
        if self.target_epoch > 0
            && !cx.store.accounts.may_follow_topics(&self.id, 3 * ITEM_BYTES * added)
        {
            return;
        }
        for (member_id, target) in targets {
            if *self.target(&member_id) != target || !self.targets.contains_key(&member_id) {
                let value = ModernValue::Target(Arc::new(target));
                self.write(Part::Target(member_id), Some(value), records);
            }
        }
        self.write(Part::TargetEpoch, Some(ModernValue::Epoch(self.epoch)), records);
    }

    /// Takes a member's next step towards the target.
    fn reconcile(
        &mut self,
        member_id: &MemberId,
        owned: Option<&Assignment>,
        is_rejoining: bool,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) -> Arc<MemberAssignment> {
        let before = self.current(member_id);
        let partitions = self.target(member_id);
        let target = Target { epoch: self.target_epoch, partitions: &partitions };
        let is_free = |partition: &_| self.owners.get(partition).is_none_or(|it| it == member_id);
        let nothing = MemberAssignment::default();
        let now = match self.kind {
            // What it had is free, and nobody else can have taken it yet.
            Kind::Consumer if is_rejoining => nothing.step(&target, owned, is_free),
            Kind::Consumer => before.step(&target, owned, is_free),
            Kind::Share if before.is_reconciled(target.epoch) && !is_rejoining => (*before).clone(),
            Kind::Share => self.share_step(member_id, &before, &target),
        };
        if now == *before && self.current.contains_key(member_id) {
            return before;
        }
        let timer = Timer::Rebalance(self.id.clone(), member_id.clone());
        let member = &self.members[member_id];
        if member.classic.is_none() {
            match now.state {
                MemberState::UnrevokedPartitions if before.state != now.state => {
                    cx.timers.set(timer, cx.after(member.rebalance_timeout_ms));
                }
                MemberState::UnrevokedPartitions => {}
                _ => cx.timers.cancel(&timer),
            }
        }
        let now = Arc::new(now);
        let value = ModernValue::Current(Arc::clone(&now));
        self.write(Part::Current(member_id.clone()), Some(value), records);
        if self.state() == ModernState::Stable {
            self.finish_rebalance(Some(member_id), cx.now);
            cx.counters.rebalances_completed += 1;
        }
        now
    }

    /// A static member leaves for a short time.
    fn pause(&mut self, member_id: &MemberId, records: &mut Vec<GroupRecord>) {
        let current = self.current(member_id);
        let paused = MemberAssignment {
            epoch: LEAVE_STATIC,
            revoking: Assigned::new(),
            ..(*current).clone()
        };
        let value = ModernValue::Current(Arc::new(paused));
        self.write(Part::Current(member_id.clone()), Some(value), records);
    }
}
