//! Reports on a group: its state on the coordinator, its offsets and its lag.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use vltava_access::Node;
use vltava_coordinator::group::Group;
use vltava_coordinator::group::assignment::by_topic;
use vltava_coordinator::group::classic::member::Member;
use vltava_coordinator::group::classic::state::State;
use vltava_coordinator::group::classic::{ClassicGroup, assignment};
use vltava_coordinator::group::client::Client;
use vltava_coordinator::group::history::{Cause, Rebalance};
use vltava_coordinator::group::ids::{MemberId, TopicIdPartition};
use vltava_coordinator::group::kind::Kind;
use vltava_coordinator::group::modern::ModernGroup;
use vltava_coordinator::group::records::modern::Subscription;
use vltava_coordinator::group::share::partition::SharePartition;
use vltava_coordinator::group::streams::task::{Role, Tasks, to_lists};
use vltava_coordinator::group::streams::topology::Topology;
use vltava_coordinator::group::streams_group::{ASSIGNOR, StreamsGroup};
use vltava_findings::group_report::{
    BacklogReport, CoordinatorReport, GroupReport, HeldReport, MemberReport, OffsetReport,
    ProcessReport, RebalanceReport, SetAsideReport, SharedReport, StreamsReport, TopicReport,
};
use vltava_metadata::MetadataImage;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::format::Since;
use vltava_protocol::ids::{PartitionIndex, Timestamp};

use super::progress::{GroupProgress, PartitionProgress, measure};

/// Reports on a group. Also returns the topology of a streams group, which decides who may see its status.
/// Reads files, so it must run on a thread that may block. Errors: `GROUP_ID_NOT_FOUND`, and those of
/// [`CoordinatorContext::ask`](vltava_node::coordinator::context::CoordinatorContext::ask).
pub(super) fn report(
    node: &Node,
    group: &str,
    set_aside: SetAsideList,
) -> Result<(GroupReport, Option<Arc<Topology>>), ErrorCode> {
    let context = node.groups.context_of(group)?;
    let now = node.clock.agreed();
    let metadata = node.metadata.image();
    let known = context.read(|shard| {
        let group = shard.group(group)?;
        let report = match group {
            Group::Classic(group) => describe(group, &metadata),
            Group::Streams(group) => GroupReport {
                streams: Since::new(metadata.version, streams_of(group, &metadata)),
                ..describe_streams(group, &metadata)
            },
            Group::Modern(group) => GroupReport {
                protocol: shard.assignor_of(group).to_owned(),
                shared: shared(group, set_aside, &metadata, now),
                ..describe_modern(group, &metadata)
            },
        };
        let report = GroupReport {
            group: group.id().to_string(),
            state: group.state_name().to_owned(),
            kind: group.type_name().to_owned(),
            protocol_type: group.protocol_type().to_string(),
            rebalances: group.rebalances().map(rebalance_of).collect(),
            ..report
        };
        let topology = group.streams().and_then(|group| group.topology.clone());
        Some((report, topology, GroupProgress::of(shard, group.id(), &metadata, |_| true)?))
    })?;
    let (mut report, topology, mut progress) = known.ok_or(ErrorCode::GroupIdNotFound)?;
    measure(node, &mut progress.partitions, true);
    let last = report.rebalances.last().filter(|last| last.took_ms.is_none());
    report.rebalancing_ms = last.map(|last| (node.clock.agreed().0 - last.at_ms).max(0));
    report.coordinator =
        CoordinatorReport { node: node.node_id.0, partition: context.partition().tp().partition.0 };
    report.is_pipeline = is_pipeline(node, group);
    report.lag_records = progress.lag_records();
    report.undecided_records = progress.undecided_records();
    report.missed_records = progress.missed_records(now);
    report.lag_ms = progress.lag_ms().unwrap_or(0);
    let owners = owners(&report.members);
    // Both lists were made from the same state, in the same order.
    for (shared, partition) in report.shared.iter_mut().zip(&progress.partitions) {
        shared.is_lag_unknown = partition.lag.is_none();
        shared.lag_records = partition.lag.map(|lag| (lag.records - partition.done_ahead).max(0));
        shared.lag_ms = partition.lag.and_then(|lag| lag.ms);
    }
    if report.shared.is_empty() {
        report.offsets = progress.partitions.iter().map(|it| offset_of(it, &owners)).collect();
    }
    Ok((report, topology))
}

/// Whether a group has the offsets of a pipeline, as far as this node knows.
pub(super) fn is_pipeline(node: &Node, group: &str) -> bool {
    node.pipelines.get(group).is_some() || node.metadata.image().statements.contains_key(group)
}

/// The members of a group with their partitions. None for a share group, whose report costs much more.
pub(super) fn members(group: &Group, metadata: &MetadataImage) -> Vec<MemberReport> {
    match group {
        Group::Classic(group) => describe(group, metadata).members,
        Group::Modern(group) if group.roster.kind == Kind::Share => Vec::new(),
        Group::Modern(group) => describe_modern(group, metadata).members,
        Group::Streams(group) => describe_streams(group, metadata).members,
    }
}

fn describe(group: &ClassicGroup, metadata: &MetadataImage) -> GroupReport {
    GroupReport {
        protocol: group.protocol.as_deref().unwrap_or("").to_owned(),
        generation: group.generation,
        leader: group.leader.as_deref().map(str::to_owned),
        members: group.members().iter().map(|member| member_of(group, member, metadata)).collect(),
        ..GroupReport::default()
    }
}

/// How many records a report lists that a share group has set aside. They are the newest of each partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum SetAsideList {
    /// `SET_ASIDE_SHORT` of each partition.
    #[default]
    Short,
    /// `SET_ASIDE_LONG`, divided among the partitions that have any.
    Long,
}

const SET_ASIDE_SHORT: usize = 20;
const SET_ASIDE_LONG: usize = 10_000;

/// The partitions of a share group; none for another group.
fn shared(
    group: &ModernGroup,
    list: SetAsideList,
    metadata: &MetadataImage,
    now: Timestamp,
) -> Vec<SharedReport> {
    let Some(share) = group.share() else { return Vec::new() };
    let full: Vec<_> = share.full_partitions().collect();
    let listed = match list {
        SetAsideList::Short => SET_ASIDE_SHORT,
        SetAsideList::Long => {
            let partitions = share.partitions().values().filter(|it| it.summary(now).set_aside > 0);
            (SET_ASIDE_LONG / partitions.count().max(1)).max(SET_ASIDE_SHORT)
        }
    };
    let partitions = share.partitions_in(metadata).into_iter();
    partitions.filter_map(|it| shared_of(it, full.contains(&it.0), listed, metadata, now)).collect()
}

fn shared_of(
    ((topic, partition), shared): (TopicIdPartition, &SharePartition),
    is_full: bool,
    set_aside_max: usize,
    metadata: &MetadataImage,
    now: Timestamp,
) -> Option<SharedReport> {
    let summary = shared.summary(now);
    let newest = shared.set_aside().rev().take(set_aside_max).map(|aside| SetAsideReport {
        offset: aside.offset.0,
        reason: aside.reason.name().to_owned(),
        deliveries: aside.deliveries,
        at_ms: aside.at.0,
    });
    let mut newest: Vec<_> = newest.collect();
    newest.reverse();
    let backlog = summary
        .longest_backlog
        .map(|(offset, records)| BacklogReport { offset: offset.0, records });
    Some(SharedReport {
        topic: metadata.topic_by_id(topic)?.name.to_string(),
        partition: partition.0,
        start: shared.start().0,
        end: shared.end().0,
        is_lag_unknown: false,
        lag_records: None,
        lag_ms: None,
        held: summary.held,
        first_held: shared.first_held().map(|(offset, member_id, until)| HeldReport {
            offset: offset.0,
            member_id: member_id.to_string(),
            locked_ms: (until.0 - now.0).max(0),
        }),
        ready: summary.ready,
        delayed: summary.delayed,
        next_due_in_ms: summary.next_due.map(|due| due.0.saturating_sub(now.0)),
        behind_key: summary.behind_key,
        longest_backlog: backlog,
        is_full,
        set_aside: summary.set_aside,
        newest_set_aside: newest,
        deleted: shared.losses().deleted.recent_records(now),
        dropped: shared.losses().dropped.recent_records(now),
    })
}

fn describe_modern(group: &ModernGroup, metadata: &MetadataImage) -> GroupReport {
    let member = |(member_id, member): (&MemberId, &Arc<Subscription>)| {
        let current = group.roster.current(member_id);
        let assigned = by_topic(&current.assigned.keys().copied().collect());
        let topic = |(topic, partitions)| {
            let topic = metadata.topic_by_id(topic)?.name.to_string();
            Some(TopicReport { topic, partitions })
        };
        MemberReport {
            session_timeout_ms: member.classic.as_ref().map_or(0, |it| it.session_timeout_ms),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            is_awaited: !current.is_reconciled(group.roster.epoch),
            assignment: assigned.into_iter().filter_map(topic).collect(),
            ..identity(member_id, member.instance_id.as_deref(), &member.client)
        }
    };
    GroupReport {
        generation: group.roster.epoch,
        members: group.roster.members().iter().map(member).collect(),
        ..GroupReport::default()
    }
}

/// A member of a streams group has the partitions of its active tasks.
fn describe_streams(group: &StreamsGroup, metadata: &MetadataImage) -> GroupReport {
    let mut task_inputs = group.inputs(metadata);
    let members = group.roster.members().iter().map(|(member_id, member)| {
        let current = group.roster.current(member_id);
        let inputs = task_inputs.of(&to_lists(current.assigned.keys()).active_tasks);
        let topics =
            inputs.into_iter().map(|it| TopicReport { topic: it.topic, partitions: it.partitions });
        MemberReport {
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            is_awaited: !current.is_reconciled(group.roster.epoch),
            assignment: topics.collect(),
            ..identity(member_id, member.instance_id.as_deref(), &member.client)
        }
    });
    GroupReport {
        protocol: ASSIGNOR.to_owned(),
        generation: group.roster.epoch,
        members: members.collect(),
        ..GroupReport::default()
    }
}

fn streams_of(group: &StreamsGroup, metadata: &MetadataImage) -> StreamsReport {
    let mut processes: BTreeMap<&str, (Vec<&str>, Tasks)> = BTreeMap::new();
    for (member_id, member) in group.roster.members() {
        let (hosts, tasks) = processes.entry(&member.process_id).or_default();
        hosts.push(&member.client.host);
        tasks.extend(group.roster.current(member_id).assigned.keys().cloned());
    }
    let processes = processes.into_iter().map(|(process_id, (hosts, tasks))| {
        let names = |wanted: Role| -> Vec<String> {
            let tasks = tasks.iter().filter(|(_, role)| *role == wanted);
            tasks.map(|(task, _)| task.to_string()).collect()
        };
        ProcessReport {
            process_id: process_id.to_owned(),
            client_host: hosts[0].to_owned(),
            threads: hosts.len(),
            active_tasks: names(Role::Active),
            standby_tasks: names(Role::Standby),
        }
    });
    StreamsReport {
        not_ready: group.readiness().not_ready(metadata).map(|reason| reason.detail),
        shutdown_by: group.shutdown_by().map(ToString::to_string),
        processes: processes.collect(),
    }
}

/// The partitions in the assignment of a classic member. A client has written it, so only those that exist
/// count, each once. The format is only known for consumers.
fn assigned(assignment: &[u8], metadata: &MetadataImage) -> Vec<TopicReport> {
    let mut topics: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
    for (name, partitions) in assignment::read(assignment).unwrap_or_default() {
        let Some(topic) = metadata.topic(name) else { continue };
        let exists = |index: &i32| topic.partition(PartitionIndex(*index)).is_some();
        topics.entry(name).or_default().extend(partitions.into_iter().filter(exists));
    }
    let topic = |(topic, partitions): (&str, BTreeSet<i32>)| TopicReport {
        topic: topic.to_owned(),
        partitions: partitions.into_iter().collect(),
    };
    topics.into_iter().map(topic).collect()
}

fn member_of(
    group: &ClassicGroup,
    (member_id, member): (&MemberId, &Member),
    metadata: &MetadataImage,
) -> MemberReport {
    MemberReport {
        session_timeout_ms: member.session_timeout_ms,
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        is_awaited: match group.state() {
            State::PreparingRebalance => member.join.is_none(),
            State::CompletingRebalance => group.unsynced.contains(member_id),
            _ => false,
        },
        assignment: assigned(&member.assignment, metadata),
        ..identity(member_id, member.instance_id.as_deref(), &member.client)
    }
}

/// The part of a member's report that is the same in all protocols.
fn identity(member_id: &MemberId, instance_id: Option<&str>, client: &Client) -> MemberReport {
    MemberReport {
        member_id: member_id.to_string(),
        instance_id: instance_id.map(str::to_owned),
        client_id: client.id.to_string(),
        client_host: client.host.to_string(),
        ..MemberReport::default()
    }
}

fn rebalance_of(rebalance: &Rebalance) -> RebalanceReport {
    let reason = match &rebalance.cause {
        Cause::MemberLeft(reason) => reason.clone(),
        _ => None,
    };
    let cause = match &rebalance.cause {
        Cause::MemberLeft(_) => Cause::MemberLeft(None).describe(),
        cause => cause.describe(),
    };
    let member = rebalance.member.clone().unwrap_or_default();
    RebalanceReport {
        at_ms: rebalance.started.0,
        generation: rebalance.generation,
        cause,
        reason,
        member_id: member.member_id.to_string(),
        client_id: member.client.id.to_string(),
        client_host: member.client.host.to_string(),
        took_ms: rebalance.total_ms,
        slowest_member: rebalance.slowest.as_ref().map(|(slow, _)| slow.member_id.to_string()),
    }
}

/// The member that each partition is assigned to.
fn owners(members: &[MemberReport]) -> HashMap<(&str, i32), &str> {
    let mut owners = HashMap::new();
    for member in members {
        for topic in &member.assignment {
            for &partition in &topic.partitions {
                owners.insert((&*topic.topic, partition), &*member.member_id);
            }
        }
    }
    owners
}

fn offset_of(progress: &PartitionProgress, owners: &HashMap<(&str, i32), &str>) -> OffsetReport {
    let PartitionProgress { tp, committed, lag, .. } = progress;
    OffsetReport {
        topic: tp.topic.to_string(),
        partition: tp.partition.0,
        offset: committed.offset.0,
        leader_epoch: committed.leader_epoch.0,
        metadata: committed.metadata.to_string(),
        committed_at_ms: committed.commit_timestamp.0,
        end_offset: lag.map(|lag| lag.end_offset.0),
        lag_records: lag.map(|lag| lag.records),
        lag_ms: lag.and_then(|lag| lag.ms),
        member_id: owners.get(&(tp.topic.as_str(), tp.partition.0)).map(|it| (*it).to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use vltava_metadata::records::MetadataRecord;
    use vltava_protocol::ids::{Offset, TopicId};

    use super::*;

    #[test]
    fn assignment_has_only_existing_partitions_once_each() {
        let mut metadata = MetadataImage::default();
        let id = TopicId::from_bits(7);
        let (partitions, config) = (vec![vec![(1, 1)], vec![(2, 1)]], BTreeMap::new());
        let topic = MetadataRecord::Topic { name: "a".into(), id, partitions, config };
        metadata.apply(Offset(1), topic).unwrap();
        let assignment = [
            &b"\0\0\0\0\0\x03"[..],
            b"\0\x01a\0\0\0\x03\0\0\0\x01\0\0\0\x01\0\0\0\x09",
            b"\0\x01x\0\0\0\x01\0\0\0\0",
            b"\0\x01a\0\0\0\x01\0\0\0\0",
        ];
        let expected = TopicReport { topic: "a".into(), partitions: vec![0, 1] };
        assert_eq!(assigned(&assignment.concat(), &metadata), [expected]);
    }
}
