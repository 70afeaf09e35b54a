//! From the metadata to a target assignment, and from there to a member's next step.

use std::collections::BTreeMap;

use vltava_protocol::ids::PartitionIndex;
use vltava_protocol::messages::streams::TaskOffset;
use vltava_storage::bugs::{Bug, planted};

use super::{StreamsGroup, layout_of, report_weight};
use crate::group::assignment::{MemberAssignment, Target};
use crate::group::context::GroupContext;
use crate::group::history::Cause;
use crate::group::ids::MemberId;
use crate::group::records::GroupRecord;
use crate::group::records::streams::StreamsStatus;
use crate::group::streams::assignor::{self, Candidate};
use crate::group::streams::member::StreamsHeartbeat;
use crate::group::streams::task::{Role, Task, TaskOffsets, Tasks};

/// The most bytes of reported offsets that a group keeps, even if its owner has no limits.
const REPORTS_WEIGHT_MAX: usize = 8 << 20;

impl StreamsGroup {
    /// Derives the tasks from new metadata, and starts an epoch if the target assignment no longer fits.
    pub(super) fn follow_metadata(
        &mut self,
        standby_replicas: usize,
        records: &mut Vec<GroupRecord>,
        cx: &mut GroupContext<'_>,
    ) {
        if self.local.is_checked && self.roster.session.checked == Some(cx.metadata.applied) {
            return;
        }
        self.roster.session.checked = Some(cx.metadata.applied);
        let layout = self.topology.as_ref().map_or_default(|it| layout_of(it, cx.metadata));
        let local = &mut *self.local;
        let cause = if !local.is_checked || local.layout != layout {
            Cause::TopicsChanged
        } else if local.standby_replicas == standby_replicas {
            return;
        } else {
            Cause::StandbysChanged
        };
        if layout.missing.is_empty() {
            local.creation_due = cx.now;
            local.creation_failure = None;
        }
        let is_ready = layout.not_ready.is_none();
        let metadata_offset = cx.metadata.applied;
        local.layout = layout;
        local.standby_replicas = standby_replicas;
        local.is_checked = true;
        local.endpoints = None;

        if self.roster.epoch == self.roster.target_epoch && !self.is_target_valid() {
            self.roster.next_epoch(cause, None, records, cx);
        }
        if self.roster.epoch > self.roster.target_epoch
            || is_ready != self.status.is_ready
            || metadata_offset < self.status.metadata_offset
        {
            let status = StreamsStatus { is_ready, metadata_offset, ..self.status.clone() };
            self.write_status(status, records);
        }
    }

    /// The assignor does not change a valid target. So this also finds changes of which a failover has kept
    /// only the first batches.
    fn is_target_valid(&self) -> bool {
        let stored = self.roster.targets().iter().map(|(member_id, tasks)| (member_id, &**tasks));
        self.assign().iter().eq(stored)
    }

    /// Computes the target assignment.
    pub(super) fn assign(&self) -> BTreeMap<MemberId, Tasks> {
        let no_tasks = Tasks::new();
        let no_offsets = TaskOffsets::new();
        let local = &self.local;
        let candidates = self.roster.members().iter().map(|(member_id, member)| Candidate {
            process_id: &member.process_id,
            had: self.roster.targets().get(member_id).map_or(&no_tasks, |had| &**had),
            offsets: local.reports.get(member_id).map_or(&no_offsets, |[offsets, _]| offsets),
        });
        let candidates: Vec<_> = candidates.collect();
        let targets = assignor::assign(&candidates, &local.layout.tasks, local.standby_replicas);
        self.roster.members().keys().cloned().zip(targets).collect()
    }

    /// Keeps the offsets that a member reports for existing tasks. They are only hints for the assignor, so a
    /// report that exceeds a limit is dropped: a rejection would stop the application.
    pub(super) fn keep_report(&mut self, heartbeat: &StreamsHeartbeat, cx: &GroupContext<'_>) {
        let local = &mut *self.local;
        let request = &heartbeat.request;
        let group = &self.roster.id;
        let counts = &local.layout.tasks;
        let topology = self.topology.as_deref();
        let existing = |reported: &TaskOffset| {
            let id = reported.subtopology_id.as_str();
            let topology = topology?;
            let input = topology.inputs_of(id).next()?;
            let task = topology.task_of(input, PartitionIndex(reported.partition))?;
            // There are no counts until the group is ready, and a client does not repeat its report.
            let count = counts.get(id).map_or(i32::MAX, |tasks| tasks.count);
            (0..count).contains(&reported.partition).then_some((task, reported.offset))
        };
        let kept = local.reports.entry(heartbeat.member_id.clone()).or_default();
        for (kept, list) in kept.iter_mut().zip([&request.task_offsets, &request.task_end_offsets])
        {
            let Some(list) = list else { continue };
            let offsets: TaskOffsets = list.iter().filter_map(existing).collect();
            let bytes = local.reports_weight + report_weight(&offsets) - report_weight(kept);
            let growth = bytes.saturating_sub(local.reports_weight);
            if bytes <= REPORTS_WEIGHT_MAX && cx.store.usages.may_follow_topics(group, growth) {
                *kept = offsets;
                local.reports_weight = bytes;
            } else {
                tracing::debug!(%group, bytes, "dropping reported task offsets that exceed a limit");
            }
        }
    }

    /// The tasks that a heartbeat lists. A standby counts as active if it has been promoted: the member may
    /// have missed that response, but it has not released the task.
    ///
    /// The work depends only on the member's assignment. Of the tasks outside it, one is enough to fence a
    /// member that repeats its previous epoch.
    pub(super) fn owned_by(&self, heartbeat: &StreamsHeartbeat) -> Option<Tasks> {
        let all = heartbeat.owned.as_ref()?;
        let current = self.roster.current(&heartbeat.member_id);
        let target = self.roster.target(&heartbeat.member_id);
        let holds = |it: &(Task, Role)| {
            current.assigned.contains_key(it) || current.revoking.contains_key(it)
        };
        let promote = |listed: &(Task, Role)| {
            let active = (listed.0.clone(), Role::Active);
            let is_promoted = holds(&active) && !holds(listed) && !target.contains(listed);
            if is_promoted { active } else { listed.clone() }
        };
        let known = current.owned().flat_map(|(task, _)| {
            all.range((task.clone(), Role::Active)..=(task.clone(), Role::Standby))
        });
        let unknown = all.iter().map(promote).find(|it| !holds(it));
        Some(known.map(promote).chain(unknown).collect())
    }

    /// A member's next step towards the target. A task changes its role within one response, because a client
    /// that closes it in between loses its in-memory stores.
    pub(super) fn step(&self, heartbeat: &StreamsHeartbeat) -> MemberAssignment<(Task, Role)> {
        let member_id = &heartbeat.member_id;
        let tasks = self.roster.target(member_id);
        // A joining member has nothing. It may be in a new process, in which its former tasks are not free.
        let is_joining = heartbeat.request.member_epoch == 0;
        let mut before = if is_joining {
            MemberAssignment::default()
        } else {
            (*self.roster.current(member_id)).clone()
        };
        let (mut promoted, others): (BTreeMap<_, _>, BTreeMap<_, _>) =
            before.assigned.into_iter().partition(|((task, role), _)| {
                *role == Role::Standby && tasks.contains(&(task.clone(), Role::Active))
            });
        before.assigned = others;

        let target = Target { epoch: self.roster.target_epoch, partitions: &*tasks };
        let owned = self.owned_by(heartbeat);
        let mut next = before.step(&target, owned.as_ref(), |task| self.is_free(task, member_id));

        promoted.retain(|(task, _), _| !next.assigned.contains_key(&(task.clone(), Role::Active)));
        next.assigned.extend(promoted);
        // A member that has missed a promotion releases the active task, but still runs the standby.
        for (task, role) in before.revoking.keys().chain(next.revoking.keys()) {
            let standby = (task.clone(), Role::Standby);
            if *role == Role::Active && tasks.contains(&standby) {
                next.assigned.entry(standby).or_insert(target.epoch);
            }
        }
        next
    }

    fn is_free(&self, (task, role): &(Task, Role), member_id: &MemberId) -> bool {
        let owners = |role: Role| self.roster.other_owners((task.clone(), role), member_id);
        let process = |id: &MemberId| self.roster.member(id).map(|member| &member.process_id);
        let is_active = *role == Role::Active && owners(Role::Active).next().is_some();
        let mut all = owners(Role::Active).chain(owners(Role::Standby));
        let is_in_process = all.any(|owner| process(owner) == process(member_id));
        (!is_active || planted(Bug::TaskAssignedBeforeRelease))
            && (!is_in_process || planted(Bug::TaskTwiceInProcess))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use vltava_protocol::ids::Timestamp;
    use vltava_protocol::messages::streams::StreamsGroupHeartbeatRequest;

    use super::*;
    use crate::group::assignment::MemberState;
    use crate::group::client::Client;

    fn task(index: i32, role: Role) -> (Task, Role) {
        (Task { subtopology: "0".into(), partition: PartitionIndex(index) }, role)
    }

    /// A group whose member must revoke task 0 and may keep task 1, and that member's heartbeat.
    fn revoking(listed: Tasks) -> (StreamsGroup, StreamsHeartbeat) {
        let request = StreamsGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: "a".into(),
            member_epoch: 2,
            ..StreamsGroupHeartbeatRequest::default()
        };
        let mut heartbeat =
            StreamsHeartbeat::new(request, Client::default(), Arc::default()).unwrap();
        heartbeat.owned = Some(listed);
        let current = MemberAssignment {
            epoch: 2,
            previous_epoch: 1,
            state: MemberState::UnrevokedPartitions,
            assigned: [(task(1, Role::Active), 2)].into(),
            revoking: [(task(0, Role::Active), 2)].into(),
        };
        let mut group = StreamsGroup::new("g".into(), Timestamp(0));
        group.roster.set_current(&heartbeat.member_id, &Arc::new(current));
        (group, heartbeat)
    }

    #[test]
    fn standby_whose_promotion_was_missed_stays_assigned_during_the_next_revocation() {
        let (standby, other) = (task(0, Role::Standby), task(1, Role::Active));
        let (mut group, heartbeat) = revoking([standby.clone(), other.clone()].into());
        group.roster.target_epoch = 4;
        group.roster.set_target(&heartbeat.member_id, &Arc::new(Tasks::from([standby.clone()])));
        let next = group.step(&heartbeat);
        assert_eq!(next.assigned, BTreeMap::from([(standby, 4)]));
        assert_eq!(next.revoking, BTreeMap::from([(other, 2)]));
    }

    #[test]
    fn only_one_task_outside_the_assignment_is_copied() {
        let active = |index| task(index, Role::Active);
        let (group, heartbeat) = revoking((-100..100).map(active).collect());
        assert_eq!(group.owned_by(&heartbeat), Some(Tasks::from([-100, 0, 1].map(active))));
    }
}
