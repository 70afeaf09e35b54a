//! Streams groups (KIP-1071): the coordinator assigns the tasks of Kafka Streams to its threads.
//!
//! A group is a [`Roster`] of tasks and a topology. **A task is active on at most one member, and no two
//! members of a process have it in any role.** Tasks that a member is still revoking count for both rules.
//!
//! The roster, the topology and the status are [records](super::records::streams). A new coordinator derives
//! the layout and the endpoints again, and members report their offsets to it.
//!
//! | file | contains |
//! | --- | --- |
//! | `heartbeat` | members join, leave and request a shutdown; the response and its statuses |
//! | `tasks` | from the metadata to a target assignment, and from there to a member's next step |
//! | `describe` | StreamsGroupDescribe, and the endpoints for interactive queries |

mod describe;
mod heartbeat;
mod tasks;

use std::collections::BTreeMap;
use std::sync::Arc;

use vltava_metadata::MetadataImage;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::Timestamp;
use vltava_storage::bugs::{Bug, planted};

use self::describe::Endpoints;
pub use self::describe::{TaskInputs, describe_topology};
use super::assignment::MemberAssignment;
use super::client::Client;
use super::ids::{GroupId, InstanceId, MemberId};
use super::kind::Kind;
use super::records::GroupRecord;
use super::records::modern::{ModernKey, ModernValue, Part};
use super::records::streams::{StreamsStatus, StreamsValue};
use super::request::{LEAVE_STATIC, OffsetCommitRequest};
use super::roster::{ModernState, Roster, RosterMember};
use super::streams::layout::{Cause, Layout, NotReady};
use super::streams::member::StreamsMember;
use super::streams::task::{Role, Task, TaskOffsets, Tasks};
use super::streams::topology::Topology;
use super::usage::ITEM_BYTES;

/// Kafka's name of the only assignor.
pub const ASSIGNOR: &str = "sticky";

/// A Kafka Streams application: its threads, their tasks and its topology.
#[derive(Clone, Debug)]
pub struct StreamsGroup {
    pub roster: Roster<StreamsMember>,
    /// It is missing only before the first join, and after an incomplete deletion.
    pub topology: Option<Arc<Topology>>,
    status: StreamsStatus,
    local: Box<Local>,
}

/// The state that is not in the log.
#[derive(Clone, Debug, Default)]
struct Local {
    /// Whether `layout` and `standby_replicas` were derived for the present topology.
    is_checked: bool,
    layout: Layout,
    standby_replicas: usize,
    loaded_at: Timestamp,
    /// The end of the initial rebalance delay.
    delayed_until: Timestamp,
    /// When the next attempt to create internal topics may begin, and why the last one has failed.
    creation_due: Timestamp,
    creation_failure: Option<String>,
    /// The offsets and the end offsets that each member has reported, and the weight of all of them.
    reports: BTreeMap<MemberId, [TaskOffsets; 2]>,
    reports_weight: usize,
    /// A cache, which is cleared when a member, its tasks or the layout change.
    endpoints: Option<Endpoints>,
}

impl StreamsGroup {
    fn new(id: GroupId, now: Timestamp) -> Self {
        let roster = Roster::new(id, Kind::Streams, now);
        Self { roster, topology: None, status: StreamsStatus::default(), local: Box::default() }
    }

    /// Restores a group from its records, in any order.
    pub(crate) fn load<'a>(
        id: GroupId,
        records: impl Iterator<Item = (&'a ModernKey, &'a ModernValue)>,
        now: Timestamp,
    ) -> Self {
        let mut group = Self::new(id, now);
        group.local.loaded_at = now;
        for (key, value) in records {
            group.set(&key.part, value);
        }
        if planted(Bug::ShutdownForgotten) {
            group.status.shutdown_by = None;
        }
        group
    }

    fn set(&mut self, part: &Part, value: &ModernValue) {
        let roster = &mut self.roster;
        match (part, value) {
            (Part::Epoch, ModernValue::Epoch(epoch)) => roster.epoch = *epoch,
            (Part::TargetEpoch, ModernValue::Epoch(epoch)) => roster.target_epoch = *epoch,
            (_, ModernValue::Streams(value)) => match (part, value) {
                (Part::Member(id), StreamsValue::Member(member)) => roster.set_member(id, member),
                (Part::Target(id), StreamsValue::Target(target)) => roster.set_target(id, target),
                (Part::Current(id), StreamsValue::Current(it)) => roster.set_current(id, it),
                (_, StreamsValue::Topology(topology)) => self.topology = Some(Arc::clone(topology)),
                (_, StreamsValue::Status(status)) => self.status = status.clone(),
                _ => {}
            },
            _ => {}
        }
    }

    /// Applies a record and adds it to those that will be written.
    fn write(&mut self, part: Part, value: ModernValue, records: &mut Vec<GroupRecord>) {
        self.set(&part, &value);
        records.push(self.roster.record(part, Some(value)));
    }

    fn write_status(&mut self, status: StreamsStatus, records: &mut Vec<GroupRecord>) {
        if status != self.status {
            let value = ModernValue::Streams(StreamsValue::Status(status));
            self.write(Part::StreamsStatus, value, records);
        }
    }

    pub(crate) fn tombstones(&self) -> Vec<GroupRecord> {
        self.roster.tombstones([Part::StreamsStatus, Part::Topology].into_iter())
    }

    /// Drops the reports and the endpoints of members that the roster has removed.
    pub(crate) fn forget_removed(&mut self) {
        let local = &mut *self.local;
        let removed = local.reports.extract_if(.., |id, _| self.roster.member(id).is_none());
        local.reports_weight -=
            removed.flat_map(|(_, it)| it).map(|it| report_weight(&it)).sum::<usize>();
        local.endpoints = None;
    }

    pub fn state(&self) -> ModernState {
        let is_blocked = !self.status.is_ready && !self.roster.members().is_empty();
        if is_blocked { ModernState::NotReady } else { self.roster.state() }
    }

    pub fn readiness(&self) -> Readiness {
        let has_members = !self.roster.members().is_empty();
        let is_known = has_members && self.local.is_checked;
        Readiness {
            known: self.local.layout.not_ready.clone().filter(|_| is_known),
            unchecked: self.topology.clone().filter(|_| !is_known && !self.status.is_ready),
            creation_failure: self.local.creation_failure.clone(),
            has_members,
        }
    }

    /// The member that has asked the application to shut down. The request ends when all members have left
    /// or paused.
    pub fn shutdown_by(&self) -> Option<&MemberId> {
        let is_running = |id: &MemberId| self.roster.current(id).epoch != LEAVE_STATIC;
        self.status.shutdown_by.as_ref().filter(|_| self.roster.members().keys().any(is_running))
    }

    /// Whether members read a topic, as a source or as a repartition topic.
    pub fn reads(&self, topic: &str) -> bool {
        let is_input = self.topology.as_ref().is_some_and(|topology| topology.reads(topic));
        is_input && !self.roster.members().is_empty()
    }

    /// In an older epoch, a member may also commit an active task that it is revoking. Otherwise rebalances
    /// would abort its transactions (KAFKA-19779).
    pub(crate) fn check_commit(
        &self,
        request: &OffsetCommitRequest,
        is_transactional: bool,
    ) -> Result<(), ErrorCode> {
        self.roster.check_commit(request, is_transactional, |current, topic, index| {
            if planted(Bug::StaleTaskCommits) {
                return Some(0);
            }
            let task = (self.topology.as_ref()?.task_of(&topic.name, index)?, Role::Active);
            current.assigned.get(&task).or_else(|| current.revoking.get(&task)).copied()
        })
    }

    /// The memory of what is not in the group's records, in bytes.
    pub(crate) fn weight(&self) -> usize {
        let endpoints = self.local.endpoints.as_ref().map_or(0, |endpoints| endpoints.weight);
        self.roster.session.history.weight() + self.local.reports_weight + endpoints
    }
}

/// What decides whether a group is ready. It is a copy, so that a large topology can be checked without the
/// coordinator's lock.
#[derive(Debug)]
pub struct Readiness {
    known: Option<NotReady>,
    /// The topology, if it was not ready and no heartbeats check it.
    unchecked: Option<Arc<Topology>>,
    creation_failure: Option<String>,
    has_members: bool,
}

impl Readiness {
    /// Why the members get no tasks. Clients exit if topics are missing or incorrectly partitioned, so the
    /// reason outlasts the last member for as long as it applies.
    pub fn not_ready(self, metadata: &MetadataImage) -> Option<NotReady> {
        let mut reason = match &self.unchecked {
            Some(topology) => layout_of(topology, metadata).not_ready?,
            None => self.known?,
        };
        if reason.cause == Cause::MissingInternalTopics {
            match &self.creation_failure {
                Some(failure) => reason.detail.extend(["; Creation failed: ", failure.as_str()]),
                // The next member will create them.
                None if !self.has_members => return None,
                None => {}
            }
        }
        Some(reason)
    }
}

/// The memory of reported offsets, in bytes. It includes the ids, which a description copies for each task.
fn report_weight(offsets: &TaskOffsets) -> usize {
    offsets.keys().map(|task| ITEM_BYTES + task.subtopology.len()).sum()
}

fn layout_of(topology: &Topology, metadata: &MetadataImage) -> Layout {
    let count = |name: &str| metadata.topic(name).map(|topic| topic.partitions.len() as i32);
    Layout::new(topology, &count)
}

impl RosterMember for StreamsMember {
    type Item = (Task, Role);

    fn member_value(member: Arc<Self>) -> ModernValue {
        ModernValue::Streams(StreamsValue::Member(member))
    }

    fn target_value(target: Arc<Tasks>) -> ModernValue {
        ModernValue::Streams(StreamsValue::Target(target))
    }

    fn current_value(current: Arc<MemberAssignment<Self::Item>>) -> ModernValue {
        ModernValue::Streams(StreamsValue::Current(current))
    }

    fn instance_id(&self) -> Option<&InstanceId> {
        self.instance_id.as_ref()
    }

    fn client(&self) -> &Client {
        &self.client
    }

    fn rebalance_timeout_ms(&self) -> i32 {
        self.rebalance_timeout_ms
    }
}
