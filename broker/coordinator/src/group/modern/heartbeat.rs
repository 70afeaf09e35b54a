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

use super::ModernGroup;
use crate::group::assignment::{Assignment, MemberAssignment, Target};
use crate::group::config::GroupConfig;
use crate::group::context::GroupContext;
use crate::group::history::Cause;
use crate::group::ids::{GroupId, MemberId, TEXT_BYTES_MAX, Text, TopicIdPartition};
use crate::group::kind::Kind;
use crate::group::records::GroupRecord;
use crate::group::records::modern::{ModernValue, Part, ResolvedPattern, Subscription};
use crate::group::rejection::{Rejection, reject};
use crate::group::request::{LEAVE, LEAVE_STATIC, ModernHeartbeat};
use crate::group::response::{GroupResponse, HeartbeatResponse};
use crate::group::roster::Membership;
use crate::group::usage::{subscription_weight, topics_weight};
use crate::group::{CoordinatorShard, Effect, Group, GroupShard, Token};

/// A changed member, and how it relates to the group.
pub(super) struct Update {
    pub(super) member_id: MemberId,
    pub(super) subscription: Subscription,
    pub(super) membership: Membership,
    pub(super) owned: Option<Assignment>,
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
        let kind = request.kind;
        let joins = request.epoch == 0;
        let unknown = |message| Err(reject(ErrorCode::GroupIdNotFound, message));
        match self.groups.get(group_id) {
            Some(group) if joins && group.is_idle() && self.is_of_pipeline(group_id) => {
                return unknown(format!("Group {group_id} belongs to a pipeline."));
            }
            Some(Group::Modern(group)) if group.roster.kind == kind => return Ok(Vec::new()),
            None if !joins => return unknown(format!("Group {group_id} not found.")),
            None => {}
            Some(Group::Classic(group)) if joins && kind == Kind::Consumer && group.is_idle() => {}
            Some(Group::Classic(_)) if joins && kind == Kind::Consumer => {
                return self.upgrade(group_id, now, out);
            }
            Some(_) => return unknown(format!("Group {group_id} is not a {} group.", kind.name())),
        }
        Ok(self.replace_idle(Group::Modern(ModernGroup::new(group_id.clone(), kind, now))))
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
        let member_id = group.roster.find(&request.member_id, request.instance_id.as_ref())?;
        let response = GroupResponse::ModernHeartbeat(HeartbeatResponse {
            member_id: member_id.clone(),
            epoch: request.epoch,
            interval_ms: 0,
            assignment: None,
        });
        if request.epoch == LEAVE_STATIC {
            self.with_modern(group_id, now, out, |group, cx| {
                let mut records = Vec::new();
                group.roster.pause(&member_id, &mut records, cx);
                cx.reply_after(records, token, response);
            });
            return Ok(None);
        }
        self.fence(group_id, &member_id, Cause::MemberLeft(None), now, out);
        self.store.reply_after_last(token, response, out);
        Ok(None)
    }
}

impl ModernGroup {
    /// The memory of the members' subscriptions, in bytes.
    pub(crate) fn members_weight(&self) -> usize {
        self.roster.members().values().map(|member| subscription_weight(member)).sum()
    }

    fn heartbeat(
        &mut self,
        request: ModernHeartbeat,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) -> Result<HeartbeatResponse, Rejection> {
        let instance_id = request.instance_id.as_ref();
        let owned = request.owned.as_ref();
        let membership = self.roster.membership(
            &request.member_id,
            instance_id,
            request.epoch,
            owned,
            cx.config,
        )?;
        let before = match &membership {
            Membership::Replaces(old) => self.roster.member(old),
            _ => self.roster.member(&request.member_id),
        };
        let had: Vec<_> =
            self.roster.current(&request.member_id).assigned.keys().copied().collect();
        let update = Update {
            member_id: request.member_id.clone(),
            subscription: request.apply_to(before.map(|member| &**member)),
            membership,
            owned: request.owned.clone(),
        };
        let current = self.update(update, &request.resolved, &request.metadata, records, cx);
        let settings = cx.config.of_group(&request.metadata, &self.roster.id, self.roster.kind);
        self.roster.extend_session(&request.member_id, settings.session_timeout_ms, cx);
        let has_changed = !had.iter().eq(current.assigned.keys());
        Ok(HeartbeatResponse {
            epoch: current.epoch,
            interval_ms: self.roster.heartbeat_interval_ms(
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
        metadata: &MetadataImage,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) -> Arc<MemberAssignment> {
        let Update { member_id, subscription, membership, owned } = update;
        let before = self.roster.enroll(&member_id, subscription, &membership, records, cx);
        let member = &self.roster.members()[&member_id];
        // Only the heartbeats of the modern protocol resolve patterns.
        let skips_patterns = member.classic.is_some() && !self.patterns.is_empty();
        let mut cause = match before {
            None => Some(Cause::MemberJoined),
            Some(before) if before.topics != member.topics || before.pattern != member.pattern => {
                Some(Cause::MetadataChanged)
            }
            Some(_) => None,
        };
        let has_subscribed = cause == Some(Cause::MetadataChanged);
        let has_room =
            cx.store.usages.may_follow_topics(&self.roster.id, self.pattern_growth(resolved));
        let resolved = if has_room { resolved } else { &[] };
        if has_room && self.roster.session.checked < Some(metadata.applied) {
            let has_other_topics = self.resolve(resolved, cx.now, records);
            let is_current = cause.is_none() && self.roster.epoch == self.roster.target_epoch;
            if has_other_topics || is_current && !self.is_target_complete(metadata) {
                cause = cause.or(Some(Cause::TopicsChanged));
            }
            if !skips_patterns {
                self.roster.session.checked = Some(metadata.applied);
            }
        } else {
            if self.resolve(resolved, cx.now, records) {
                cause = cause.or(Some(Cause::TopicsChanged));
            }
            // A delayed request may resolve or assign with older metadata, so the next one checks again.
            self.roster.session.checked = self.roster.session.checked.min(Some(metadata.applied));
        }
        if let Some(cause) = cause {
            self.roster.next_epoch(cause, Some(&member_id), records, cx);
        }
        if self.roster.epoch > self.roster.target_epoch {
            self.record_subscriptions(metadata, records);
        }
        let settings = cx.config.of_group(metadata, &self.roster.id, self.roster.kind);
        if has_subscribed || self.roster.is_target_due(settings.assignment_interval_ms, cx.now) {
            let targets = self.assign(metadata, cx.config.assignors[0]);
            self.roster.retarget(targets, records, cx);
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
        records.push(self.roster.record(part, value));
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
            self.roster.members().values().filter_map(|member| member.pattern.clone()).collect();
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

    /// Takes a member's next step towards the target.
    fn reconcile(
        &mut self,
        member_id: &MemberId,
        owned: Option<&Assignment>,
        is_rejoining: bool,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) -> Arc<MemberAssignment> {
        let before = self.roster.current(member_id);
        let partitions = self.roster.target(member_id);
        let target = Target { epoch: self.roster.target_epoch, partitions: &partitions };
        let is_free = |partition: &TopicIdPartition| {
            self.roster.other_owners(*partition, member_id).next().is_none()
        };
        let next = match self.roster.kind {
            Kind::Share if before.is_reconciled(target.epoch) && !is_rejoining => (*before).clone(),
            Kind::Share => self.share_step(member_id, &before, &target),
            // What it had is free, and nobody else can have taken it yet.
            _ if is_rejoining => MemberAssignment::default().step(&target, owned, is_free),
            _ => before.step(&target, owned, is_free),
        };
        self.roster.advance(member_id, next, records, cx)
    }
}
