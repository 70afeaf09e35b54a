//! StreamsGroupHeartbeat (`GroupMetadataManager.streamsGroupHeartbeat`). The response waits until all
//! changes are committed.

use std::sync::Arc;

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::messages::streams::{Status, StreamsGroupHeartbeatResponse, TopicInfo};
use vltava_protocol::version::ClusterVersion;
use vltava_storage::bugs::{Bug, planted};

use super::{Local, StreamsGroup};
use crate::group::context::GroupContext;
use crate::group::history::Cause;
use crate::group::ids::{GroupId, MemberId};
use crate::group::kind::Kind;
use crate::group::records::GroupRecord;
use crate::group::records::modern::{ModernValue, Part};
use crate::group::records::streams::{StreamsStatus, StreamsValue};
use crate::group::rejection::{Rejection, reject};
use crate::group::request::LEAVE_STATIC;
use crate::group::response::GroupResponse;
use crate::group::roster::Membership;
use crate::group::streams::member::StreamsHeartbeat;
use crate::group::streams::task::to_lists;
use crate::group::streams::topology::Topology;
use crate::group::{CoordinatorShard, Effect, Group, GroupShard, Token};

/// The time between two attempts to create the internal topics of a group.
const CREATION_RETRY_MS: i32 = 10_000;
/// How long a new coordinator waits for newer metadata, however long the sessions are.
const METADATA_WAIT_MS_MAX: i32 = 30_000;
/// How much of the reason for a failed attempt is kept.
const FAILURE_CHARS_MAX: usize = 1_000;
/// The time between two warnings that the cluster version is too old.
const WARNING_INTERVAL_MS: i64 = 60_000;
const NOT_FINALIZED: &str = "streams groups require cluster version 6: upgrade all nodes, then run `vltava cluster finalize`";

impl GroupShard {
    /// StreamsGroupHeartbeat.
    pub(crate) fn streams_heartbeat(
        &mut self,
        token: Token,
        group_id: &GroupId,
        heartbeat: &StreamsHeartbeat,
        new_owner: &mut Option<&str>,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Option<GroupResponse> {
        self.update_metadata(&heartbeat.metadata);
        let epoch = heartbeat.request.member_epoch;
        let mut records = match self.make_streams(group_id, epoch == 0, now) {
            Ok(records) => records,
            Err(rejection) => return Some(GroupResponse::Rejected(rejection)),
        };
        // The owner comes first, because a large topology may commit without the batches after it.
        if let Some(user) = new_owner.take() {
            self.set_owner(group_id, user, out);
        }
        self.with_streams(group_id, now, out, |group, cx| {
            let result = if epoch < 0 {
                group.leave(heartbeat, cx)
            } else {
                group.heartbeat(heartbeat, &mut records, cx)
            };
            cx.reply_after(records, token, result.unwrap_or_else(GroupResponse::Rejected));
        });
        None
    }

    /// Ensures that there is a streams group. Returns the records that must be written before all others.
    /// A new group accepts every join.
    fn make_streams(
        &mut self,
        group_id: &GroupId,
        joins: bool,
        now: Timestamp,
    ) -> Result<Vec<GroupRecord>, Rejection> {
        let unknown = |message| Err(reject(ErrorCode::GroupIdNotFound, message));
        match self.groups.get(group_id) {
            Some(group) if joins && group.is_idle() && self.is_of_pipeline(group_id) => {
                return unknown(format!("Group {group_id} belongs to a pipeline."));
            }
            // Its records prove that the cluster has version 6, even if the metadata here lags.
            Some(Group::Streams(_)) => return Ok(Vec::new()),
            _ if self.metadata.version < ClusterVersion::V6 => {
                // The client replaces our message with its own.
                if now >= self.version_warning_due {
                    self.version_warning_due = Timestamp(now.0 + WARNING_INTERVAL_MS);
                    tracing::warn!(group = %group_id, "{NOT_FINALIZED}");
                }
                return Err(reject(ErrorCode::UnsupportedVersion, NOT_FINALIZED));
            }
            None if !joins => return unknown(format!("Streams group {group_id} not found.")),
            None => {}
            Some(Group::Classic(group)) if joins && group.is_idle() => {}
            Some(_) => return unknown(format!("Group {group_id} is not a streams group.")),
        }
        let records = self.replace_idle(Group::Streams(StreamsGroup::new(group_id.clone(), now)));
        Ok(if planted(Bug::MigrationWithoutTombstone) { Vec::new() } else { records })
    }
}

impl StreamsGroup {
    fn heartbeat(
        &mut self,
        heartbeat: &StreamsHeartbeat,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) -> Result<GroupResponse, Rejection> {
        let StreamsHeartbeat { member_id, request, .. } = heartbeat;
        let settings = cx.config.of_group(cx.metadata, &self.roster.id, Kind::Streams);
        let task_settings = cx.config.tasks_of(cx.metadata, &self.roster.id);
        let membership = self.check(heartbeat, settings.session_timeout_ms, cx)?;

        if let Some(topology) = &heartbeat.topology
            && (self.roster.members().is_empty() || self.topology.is_none())
        {
            self.begin(topology, cx.after(task_settings.initial_rebalance_delay_ms), records);
        }
        self.update_shutdown(heartbeat, records);
        self.enroll(heartbeat, &membership, records, cx);
        self.follow_metadata(task_settings.standby_replicas.unsigned_abs() as usize, records, cx);
        self.keep_report(heartbeat, cx);
        if cx.now >= self.local.delayed_until
            && self.roster.is_target_due(settings.assignment_interval_ms, cx.now)
        {
            let targets = self.assign();
            self.roster.retarget(targets, records, cx);
        }
        let before = self.roster.current(member_id);
        let next = self.step(heartbeat);
        let current = self.roster.advance(member_id, next, records, cx);
        self.roster.extend_session(member_id, settings.session_timeout_ms, cx);
        let has_other_tasks = before.assigned.keys().ne(current.assigned.keys());
        if has_other_tasks {
            self.local.endpoints = None;
        }

        let status = self.statuses(member_id, cx);
        let mut interval_ms = settings.heartbeat_interval_ms;
        // A client waits only two intervals for its source topics (KAFKA-19521).
        if status.iter().all(|status| status.status_code != Status::MISSING_SOURCE_TOPICS) {
            interval_ms = self.roster.heartbeat_interval_ms(&current, interval_ms, cx.now);
        }
        // A member may create and see only the topics of its own topology.
        let is_stale = status.iter().any(|status| status.status_code == Status::STALE_TOPOLOGY);
        let missing = if is_stale { Vec::new() } else { self.topics_to_create(cx) };
        let endpoints = self.endpoints(cx.metadata);
        let known_epoch = request.endpoint_information_epoch;
        let sends_endpoints = !is_stale && known_epoch != endpoints.epoch;
        let mut response = StreamsGroupHeartbeatResponse {
            member_id: member_id.to_string(),
            member_epoch: current.epoch,
            heartbeat_interval_ms: interval_ms,
            task_offset_interval_ms: task_settings.offset_interval_ms,
            status,
            endpoint_information_epoch: if is_stale { known_epoch } else { endpoints.epoch },
            partitions_by_user_endpoint: sends_endpoints.then(|| Arc::clone(&endpoints.table)),
            ..StreamsGroupHeartbeatResponse::default()
        };
        // A member also lists its tasks when it joins, and after it has missed a response.
        if heartbeat.owned.is_some() || has_other_tasks {
            let lists = to_lists(current.assigned.keys());
            response.active_tasks = Some(lists.active_tasks);
            response.standby_tasks = Some(lists.standby_tasks);
            response.warmup_tasks = Some(lists.warmup_tasks);
        }
        Ok(GroupResponse::StreamsHeartbeat(Box::new(response), missing))
    }

    fn check(
        &self,
        heartbeat: &StreamsHeartbeat,
        session_timeout_ms: i32,
        cx: &GroupContext<'_>,
    ) -> Result<Membership, Rejection> {
        let has_members = !self.roster.members().is_empty();
        // Older metadata could revoke all tasks. The wait is limited: a restore renumbers the metadata.
        let wait_ms = METADATA_WAIT_MS_MAX.min(session_timeout_ms / 2);
        let may_wait = cx.now.0 - self.local.loaded_at.0 < i64::from(wait_ms);
        if has_members && may_wait && cx.metadata.applied < self.status.metadata_offset {
            let message = "the coordinator is waiting for newer metadata";
            return Err(reject(ErrorCode::CoordinatorLoadInProgress, message));
        }
        match (&self.topology, &heartbeat.topology) {
            (None, None) => {
                return Err(reject(ErrorCode::UnknownMemberId, "the group has no topology"));
            }
            (Some(own), Some(new)) if has_members && new.epoch() >= own.epoch() && new != own => {
                let message = "Topology updates are not supported yet. Stop all instances, and wait \
                               until the group has no members.";
                return Err(reject(ErrorCode::InvalidRequest, message));
            }
            _ => {}
        }
        let StreamsHeartbeat { member_id, instance_id, request, .. } = heartbeat;
        let epoch = request.member_epoch;
        let owned = self.owned_by(heartbeat);
        self.roster.membership(member_id, instance_id.as_ref(), epoch, owned.as_ref(), cx.config)
    }

    /// Prepares the group for its first member. Unlike in Kafka, that member may bring a new topology.
    fn begin(
        &mut self,
        topology: &Arc<Topology>,
        delayed_until: Timestamp,
        records: &mut Vec<GroupRecord>,
    ) {
        *self.local = Local { delayed_until, ..Local::default() };
        if self.topology.as_ref() != Some(topology) {
            let value = ModernValue::Streams(StreamsValue::Topology(Arc::clone(topology)));
            self.write(Part::Topology, value, records);
        }
        // The member needs a positive epoch while it waits for the first target assignment.
        if self.roster.target_epoch == 0 {
            self.write(Part::Epoch, ModernValue::Epoch(self.roster.epoch.max(1)), records);
            self.write(Part::TargetEpoch, ModernValue::Epoch(1), records);
        }
    }

    /// Stores a new request to shut down, or removes one that has ended.
    fn update_shutdown(&mut self, heartbeat: &StreamsHeartbeat, records: &mut Vec<GroupRecord>) {
        let requested = heartbeat.request.shutdown_application.then_some(&heartbeat.member_id);
        let shutdown_by = self.shutdown_by().or(requested).cloned();
        self.write_status(StreamsStatus { shutdown_by, ..self.status.clone() }, records);
    }

    fn enroll(
        &mut self,
        heartbeat: &StreamsHeartbeat,
        membership: &Membership,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) {
        let member_id = &heartbeat.member_id;
        let member = heartbeat.apply_to(self.roster.member(member_id).map(|member| &**member));
        let before = self.roster.enroll(member_id, member, membership, records, cx);
        if matches!(membership, Membership::Replaces(_)) {
            self.forget_removed();
        }
        let member = &self.roster.members()[member_id];
        if before.as_ref() != Some(member) {
            self.local.endpoints = None;
        }
        let cause = match before {
            None => Cause::MemberJoined,
            Some(before) if before.process_id != member.process_id => Cause::MetadataChanged,
            Some(_) => return,
        };
        self.roster.next_epoch(cause, Some(member_id), records, cx);
    }

    /// A member leaves or pauses. Its request to shut down counts even if its session has expired.
    fn leave(
        &mut self,
        heartbeat: &StreamsHeartbeat,
        cx: &mut GroupContext<'_>,
    ) -> Result<GroupResponse, Rejection> {
        let member_epoch = heartbeat.request.member_epoch;
        let mut records = Vec::new();
        self.update_shutdown(heartbeat, &mut records);
        cx.store.append_in_batches(std::mem::take(&mut records), cx.out);
        let member_id = self.roster.find(&heartbeat.member_id, heartbeat.instance_id.as_ref())?;
        if member_epoch == LEAVE_STATIC {
            self.roster.pause(&member_id, &mut records, cx);
            cx.store.append_in_batches(records, cx.out);
        } else {
            self.roster.remove(&member_id, Cause::MemberLeft(None), cx);
            self.forget_removed();
        }
        let response = StreamsGroupHeartbeatResponse {
            member_id: member_id.to_string(),
            member_epoch,
            ..StreamsGroupHeartbeatResponse::default()
        };
        Ok(GroupResponse::StreamsHeartbeat(Box::new(response), Vec::new()))
    }

    fn statuses(&self, member_id: &MemberId, cx: &GroupContext<'_>) -> Vec<Status> {
        let mut statuses = Vec::new();
        let mut add =
            |status_code, status_detail| statuses.push(Status { status_code, status_detail });
        let own = self.roster.members()[member_id].topology_epoch;
        let newest = self.topology.as_ref().map_or(own, |topology| topology.epoch());
        if own < newest {
            let detail = format!(
                "The member's topology epoch {own} is behind the group's topology epoch {newest}."
            );
            add(Status::STALE_TOPOLOGY, detail);
        }
        // This status stops a client's processing, so members with tasks do not get it.
        if self.roster.epoch > self.roster.target_epoch && self.roster.target(member_id).is_empty()
        {
            let reason = if cx.now < self.local.delayed_until {
                "initial rebalance delay"
            } else {
                "assignment interval, or to user.max.group.bytes"
            };
            let detail = format!("Assignment delayed due to the configured {reason}.");
            add(Status::ASSIGNMENT_DELAYED, detail);
        }
        if let Some(reason) = self.readiness().not_ready(cx.metadata) {
            // A stale member may lack the Describe permission for the topics that the detail names.
            let detail = if own < newest {
                "The topics of the group's topology are not ready.".to_owned()
            } else {
                reason.detail
            };
            add(reason.cause as i8, detail);
        }
        if let Some(by) = self.shutdown_by() {
            let detail = format!(
                "Streams group member {by:.255} encountered a fatal error and requested a shutdown for \
                 the entire application."
            );
            add(Status::SHUTDOWN_APPLICATION, detail);
        }
        statuses
    }

    /// The missing internal topics, if the next attempt to create them is due.
    fn topics_to_create(&mut self, cx: &GroupContext<'_>) -> Vec<TopicInfo> {
        if self.local.layout.missing.is_empty() || cx.now < self.local.creation_due {
            return Vec::new();
        }
        self.local.creation_due = cx.after(CREATION_RETRY_MS);
        self.local.layout.missing.clone()
    }

    /// Adds the reason for a failed attempt to the status, for as long as internal topics are missing.
    pub(crate) fn creation_failed(&mut self, reason: &str) {
        if !self.local.layout.missing.is_empty() {
            self.local.creation_failure = Some(reason.chars().take(FAILURE_CHARS_MAX).collect());
        }
    }
}
