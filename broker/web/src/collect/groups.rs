//! Statistics of the groups that this node coordinates: how far they are behind, whether they catch up, and
//! which records they miss through retention.

use std::collections::HashMap;
use std::sync::Arc;

use vltava_coordinator::group::Group;
use vltava_coordinator::group::client::Client;
use vltava_coordinator::group::history::Cause;
use vltava_coordinator::group::ids::GroupId;
use vltava_coordinator::group::kind::Kind;
use vltava_findings::stats::{
    GroupKind, GroupStats, HungMember, RebalanceCause, RecordLoss, RecordPosition,
};
use vltava_node::Node;
use vltava_protocol::ids::Timestamp;

use super::group_report::members;
use super::progress;
use super::progress::{GroupProgress, PartitionProgress, measure};
use super::samples::{GroupCounts, Window};

/// Groups in the statistics of a node: those with the greatest lag.
const GROUPS_MAX: usize = 1_000;
/// Longer client ids are cut. Longer names of groups cannot be, because rights and commands depend on them.
const NAME_BYTES_MAX: usize = 255;
/// The total size of such long names in the statistics of a node.
const LONG_NAMES_BYTES_MAX: usize = 64 << 10;
/// Rebalances are counted over this time.
const REBALANCES_MS: i64 = 300_000;
/// Records that were set aside are a finding for so long: they may never be wanted again.
const SET_ASIDE_MS: i64 = 86_400_000;
/// Topics that are listed for a group.
const TOPICS_MAX: usize = 20;
/// A member that makes progress commits more often: clients do so every five seconds.
const HUNG_MS: i64 = 15_000;
/// The same, if it is not known how often the group commits.
const HUNG_UNKNOWN_MS: i64 = 60_000;
/// A member hangs after this many times the group's longest pause between commits.
const HUNG_PAUSES: i64 = 3;
/// A client fails at a record if it joined or left so many times since the last commit: two per attempt.
const FAILING_REBALANCES_MIN: usize = 4;

/// The groups that have missed records, and those with the greatest lag in records.
pub(super) fn most_behind(node: &Node) -> Vec<GroupProgress> {
    let mut groups = progress::groups(node, |_| true);
    measure(node, groups.iter_mut().flat_map(|group| &mut group.partitions), false);
    let now = node.clock.steady();
    let rank = |group: &GroupProgress| (group.missed_records(now) > 0, group.lag_records());
    let mut groups: Vec<_> = groups.into_iter().map(|group| (rank(&group), group)).collect();
    groups.sort_unstable_by(|(a_lag, a), (b_lag, b)| (b_lag, &a.id).cmp(&(a_lag, &b.id)));
    let mut fits = name_budget();
    let groups = groups.into_iter().map(|(_, group)| group);
    groups.filter(|group| fits(&group.id)).take(GROUPS_MAX).collect()
}

/// Accepts all ordinary names, and long ones up to their total size.
fn name_budget() -> impl FnMut(&str) -> bool {
    let mut long_bytes = 0;
    move |name| {
        if name.len() <= NAME_BYTES_MAX {
            return true;
        }
        long_bytes += name.len();
        long_bytes <= LONG_NAMES_BYTES_MAX
    }
}

/// Cuts the client ids in the statistics of a group.
pub(super) fn with_short_client_ids(mut stats: GroupStats) -> GroupStats {
    let members = stats.hung.iter_mut().chain(&mut stats.uncommitted).map(|it| &mut it.client_id);
    let cause = stats.rebalance_cause.iter_mut().map(|it| &mut it.client_id);
    for id in members.chain(cause).chain(&mut stats.services) {
        id.truncate(id.floor_char_boundary(NAME_BYTES_MAX));
    }
    stats
}

/// How often groups commit.
#[derive(Default)]
pub(super) struct CommitIntervals(HashMap<GroupId, CommitInterval>);

struct CommitInterval {
    last: Timestamp,
    /// A long pause counts less with each commit after it.
    pause_ms: Option<i64>,
}

impl CommitIntervals {
    pub(super) fn update(&mut self, groups: &[GroupProgress]) {
        let mut before = std::mem::take(&mut self.0);
        for group in groups {
            let commits = group.partitions.iter().map(|it| it.committed.commit_timestamp);
            let Some(last) = commits.max() else { continue };
            let interval = match before.remove(&group.id) {
                Some(known) if known.last < last => {
                    let pause = last.0 - known.last.0;
                    let longest = known.pause_ms.map_or(pause, |it| pause.max(it * 3 / 4));
                    CommitInterval { last, pause_ms: Some(longest) }
                }
                Some(known) => known,
                None => CommitInterval { last, pause_ms: None },
            };
            self.0.insert(group.id.clone(), interval);
        }
    }

    /// How long a member may commit nothing before it hangs, if the group has committed often enough to
    /// know it.
    fn hang_timeout_ms(&self, group: &GroupId) -> Option<i64> {
        let pause = self.0.get(group).and_then(|interval| interval.pause_ms)?;
        Some(HUNG_MS.max(pause * HUNG_PAUSES))
    }
}

/// The statistics of one group, which is `lag_ms` behind.
pub(super) fn stats(
    node: &Arc<Node>,
    group: &GroupProgress,
    lag_ms: i64,
    intervals: &CommitIntervals,
    window: &Window,
) -> GroupStats {
    let (now, counts) = (node.clock.steady(), GroupCounts::of(group));
    let mut stats = GroupStats {
        name: group.id.to_string(),
        state: group.state.to_owned(),
        members: group.members as u64,
        kind: if group.is_unmanaged { GroupKind::Unmanaged } else { GroupKind::Managed },
        partitions: counts.partitions,
        lag_records: group.lag_records(),
        lag_ms,
        idle_ms: (now.0 - group.last_active.0).max(0),
        rebalance_cause: rebalance_cause(node, group, now),
        hung: hung(node, group, intervals.hang_timeout_ms(&group.id), now),
        stalled: super::stalls::stats(node, group, now),
        services: services(node, group),
        set_aside: set_aside(node, group, now),
        queue: super::queues::stats(node, &group.id, now),
        ..GroupStats::default()
    };
    for partition in &group.partitions {
        let topic = partition.tp.topic.as_str();
        if stats.topics.len() < TOPICS_MAX && stats.topics.last().is_none_or(|it| it != topic) {
            stats.topics.push(topic.to_owned());
        }
    }
    add_losses(group, now, &mut stats);
    let before = window.before.groups.get(&group.id);
    // A changed number of partitions would look like traffic.
    if let Some(before) = before.filter(|before| before.partitions == counts.partitions) {
        stats.measured_ms = window.ms();
        stats.records_per_s = window.per_s(counts.committed.saturating_sub(before.committed));
        stats.produced_per_s = window.per_s(counts.end.saturating_sub(before.end));
    }
    stats
}

/// How many records a share group has set aside lately.
fn set_aside(node: &Node, group: &GroupProgress, now: Timestamp) -> i64 {
    let Ok(context) = node.groups.context_of(&group.id) else { return 0 };
    let count = context.read(|shard| {
        let Some(Group::Modern(group)) = shard.group(&group.id) else { return 0 };
        let since = Timestamp(now.0 - SET_ASIDE_MS);
        group
            .share()
            .into_iter()
            .flat_map(|share| share.partitions().values())
            .map(|partition| partition.set_aside_since(since))
            .sum()
    });
    count.unwrap_or_default()
}

/// One client id of each service, if the ids of the members begin with different words.
fn services(node: &Node, group: &GroupProgress) -> Vec<String> {
    if group.members < 2 {
        return Vec::new();
    }
    let Ok(context) = node.groups.context_of(&group.id) else { return Vec::new() };
    let ids = context.read(|shard| {
        let clients = shard.group(&group.id).map_or_else(Vec::new, clients_of);
        clients.iter().map(|client| client.id.to_string()).collect::<Vec<_>>()
    });
    services_of(&ids.unwrap_or_default())
}

/// The clients of all members.
fn clients_of(group: &Group) -> Vec<&Client> {
    match group {
        Group::Classic(group) => group.members().values().map(|member| &member.client).collect(),
        Group::Modern(group) => group.members().values().map(|member| &member.client).collect(),
    }
}

fn services_of(ids: &[String]) -> Vec<String> {
    let mut services: Vec<(&str, &String)> = Vec::new();
    for id in ids {
        // An id without a word is a container id or a random name, and identifies no service.
        let Some(service) = service_of(id) else { return Vec::new() };
        if let Err(at) = services.binary_search_by_key(&service, |(known, _)| known) {
            services.insert(at, (service, id));
        }
    }
    // If each member has a word of its own, these are probably the names of machines. Only numbers
    // distinguish two services from two machines.
    let is_numbered = |id: &String| id.contains(|c: char| c.is_ascii_digit());
    let are_hosts =
        services.len() == ids.len() && (services.len() > 2 || !ids.iter().all(is_numbered));
    if services.len() < 2 || are_hosts {
        Vec::new()
    } else {
        services.into_iter().map(|(_, id)| id.clone()).collect()
    }
}

/// The first word of a client id. Replicas of a service differ after it.
fn service_of(client_id: &str) -> Option<&str> {
    const LETTERS_MIN: usize = 4;
    let end = client_id.find(|c: char| !c.is_alphabetic()).unwrap_or(client_id.len());
    let word = &client_id[..end];
    let is_number = word.chars().all(|c| c.is_ascii_hexdigit());
    (word.chars().count() >= LETTERS_MIN && !is_number).then_some(word)
}

/// What was deleted before the group had read it, and what retention deletes next.
fn add_losses(group: &GroupProgress, now: Timestamp, stats: &mut GroupStats) {
    for partition in &group.partitions {
        let topic = partition.tp.topic.as_str();
        let retention_ms = partition.lag.map(|lag| lag.retention_ms);
        let add = |sum: &mut Option<RecordLoss>, records, in_ms| {
            let sum = sum.get_or_insert_with(|| RecordLoss {
                topic: topic.to_owned(),
                records: 0,
                in_ms,
                retention_ms: Some(retention_ms.unwrap_or(-1)),
            });
            // Only of one topic, because the finding names one.
            if sum.topic == topic {
                sum.records += records;
                sum.in_ms = sum.in_ms.min(in_ms);
            }
        };
        if let Some((records, ago_ms)) = partition.missed(now) {
            let is_first = stats.missed.is_none();
            stats.missed_ago_ms = if is_first { ago_ms } else { stats.missed_ago_ms.min(ago_ms) };
            add(&mut stats.missed, records, 0);
        }
        let lag = partition.lag.filter(|lag| lag.records > 0);
        if let Some((records, in_ms)) = lag.and_then(|lag| lag.expiring) {
            add(&mut stats.at_risk, partition.unfinished_among(records), in_ms);
        }
    }
}

/// The client that caused the most rebalances recently.
fn rebalance_cause(node: &Node, group: &GroupProgress, now: Timestamp) -> Option<RebalanceCause> {
    let context = node.groups.context_of(&group.id).ok()?;
    context
        .read(|shard| most_frequent_cause(shard.group(&group.id)?, &group.partitions, now))
        .ok()?
}

fn most_frequent_cause(
    group: &Group,
    partitions: &[PartitionProgress],
    now: Timestamp,
) -> Option<RebalanceCause> {
    let mut clients: HashMap<(&str, &str), Vec<Timestamp>> = HashMap::new();
    let mut waited_ms = 0;
    for rebalance in group.rebalances().filter(|it| now.0 - it.started.0 < REBALANCES_MS) {
        waited_ms += rebalance.total_ms.unwrap_or(0);
        let is_own = matches!(
            rebalance.cause,
            Cause::MemberJoined | Cause::MemberLeft(_) | Cause::SessionExpired
        );
        if let Some(member) = rebalance.member.as_ref().filter(|_| is_own) {
            // Many clients share an id, so their hosts distinguish them.
            let client = (&*member.client.id, &*member.client.host);
            clients.entry(client).or_default().push(rebalance.started);
        }
    }
    let ((client, host), times) =
        clients.into_iter().max_by_key(|(client, times)| (times.len(), *client))?;
    let is_same_client = |other: &&Client| &*other.id == client && &*other.host == host;
    // A share group finds such a record itself, and it need not be the oldest.
    let is_shared = matches!(group, Group::Modern(group) if group.kind == Kind::Share);
    let since =
        times.len().checked_sub(FAILING_REBALANCES_MIN).filter(|_| !is_shared).map(|at| times[at]);
    Some(RebalanceCause {
        client_id: client.to_owned(),
        rebalances: times.len() as u64,
        replicas: clients_of(group).into_iter().filter(is_same_client).count() as u64,
        paused_ms: waited_ms,
        fails_at: since.and_then(|since| failing_record(partitions, since, now)),
    })
}

/// The only partition with unread records, if they existed at `since`, and none was committed after it.
fn failing_record(
    partitions: &[PartitionProgress],
    since: Timestamp,
    now: Timestamp,
) -> Option<RecordPosition> {
    let mut unread = partitions.iter().filter(|it| it.lag.is_some_and(|lag| lag.records > 0));
    let (only, None) = (unread.next()?, unread.next()) else { return None };
    let existed = only.lag?.ms? > now.0 - since.0;
    (existed && only.committed.commit_timestamp < since).then(|| RecordPosition {
        topic: only.tp.topic.to_string(),
        partition: only.tp.partition.0,
        offset: only.committed.offset.0,
    })
}

/// Members that have unread records, but have committed no progress for `hang_timeout_ms`.
fn hung(
    node: &Node,
    group: &GroupProgress,
    hang_timeout_ms: Option<i64>,
    now: Timestamp,
) -> Vec<HungMember> {
    let (is_unusual, hang_timeout_ms) =
        (hang_timeout_ms.is_some(), hang_timeout_ms.unwrap_or(HUNG_UNKNOWN_MS));
    // How long records have waited since the last commit. Nobody can read those after an open transaction.
    let waited_ms = |it: &PartitionProgress| {
        let lag = it.lag.filter(|lag| lag.readable > 0)?;
        Some(lag.ms?.min(now.0 - it.committed.commit_timestamp.0))
    };
    if !group.partitions.iter().any(|it| waited_ms(it).is_some_and(|ms| ms > hang_timeout_ms)) {
        return Vec::new();
    }
    let Ok(context) = node.groups.context_of(&group.id) else { return Vec::new() };
    let metadata = node.follower.image();
    let members = context.read(|shard| Some(members(shard.group(&group.id)?, &metadata)));
    let mut hung = Vec::new();
    for member in members.ok().flatten().unwrap_or_default() {
        let is_own = |it: &&PartitionProgress| {
            let mut topics = member.assignment.iter();
            topics.any(|own| {
                *it.tp.topic == *own.topic && own.partitions.contains(&it.tp.partition.0)
            })
        };
        let own: Vec<&PartitionProgress> = group.partitions.iter().filter(is_own).collect();
        let last = own.iter().map(|it| it.committed.commit_timestamp).max();
        let waiting = own.iter().filter_map(|it| waited_ms(it)).min();
        let (Some(last), Some(waiting_ms)) = (last, waiting) else { continue };
        let idle_ms = now.0 - last.0;
        if waiting_ms.min(idle_ms) > hang_timeout_ms {
            hung.push(HungMember {
                client_id: member.client_id,
                partitions: own.len() as u64,
                lag_records: own.iter().filter_map(|it| Some(it.lag?.records)).sum(),
                idle_ms,
                is_unusual,
            });
        }
    }
    hung.sort_unstable_by(|a, b| (b.lag_records, &a.client_id).cmp(&(a.lag_records, &b.client_id)));
    hung
}

#[cfg(test)]
mod tests {
    use vltava_coordinator::group::ids::Text;
    use vltava_coordinator::group::records::CommittedOffset;
    use vltava_node::access::lag::Lag;
    use vltava_protocol::ids::{
        LeaderEpoch, Offset, PartitionIndex, TopicId, TopicName, TopicPartition,
    };

    use super::*;

    /// A periodic job does not fail at a record that arrived after its last run.
    #[test]
    fn failing_record_must_be_older_than_the_restarts() {
        let fails = |waited_ms| {
            let (topic, partition) = (TopicName::new("invoices"), PartitionIndex(0));
            let committed = CommittedOffset {
                offset: Offset(7),
                leader_epoch: LeaderEpoch::NONE,
                metadata: Text::default(),
                commit_timestamp: Timestamp(1_000),
                expire_timestamp: Timestamp::NONE,
                topic_id: TopicId::ZERO,
                missed: None,
            };
            let lag = Lag {
                end_offset: Offset(8),
                records: 1,
                readable: 1,
                ms: Some(waited_ms),
                next_record: None,
                lost: 0,
                expiring: None,
                retention_ms: -1,
            };
            let tp = TopicPartition { topic, partition };
            let partition = PartitionProgress { tp, committed, done_ahead: 0, lag: Some(lag) };
            failing_record(&[partition], Timestamp(5_000), Timestamp(65_000)).is_some()
        };
        assert!(fails(61_000));
        assert!(!fails(2_000));
    }

    #[test]
    fn long_names_are_bounded_and_displace_no_ordinary_group() {
        let (long, mut fits) = ("ř".repeat(16_000), name_budget());
        assert_eq!((0..GROUPS_MAX).filter(|_| fits(&long)).count(), 2);
        assert!(fits("billing"));
        let member = HungMember { client_id: long.clone(), ..HungMember::default() };
        let stats = GroupStats {
            hung: vec![member.clone()],
            uncommitted: Some(member),
            rebalance_cause: Some(RebalanceCause { client_id: long.clone(), ..Default::default() }),
            services: vec![long],
            ..GroupStats::default()
        };
        assert!(format!("{:?}", with_short_client_ids(stats)).len() < 2_000);
    }

    #[test]
    fn services_are_distinguished_from_replicas_and_hosts() {
        for (ids, expected) in [
            (&["billing-1", "billing-2", "shipping-1"][..], 2),
            (&["billing-7d9f-x2", "billing-7d9f-k8"], 0),
            (&["3f1c2a9b77aa", "c01d8e2b11ff"], 0),
            (&["deadbeef", "shipping-1"], 0),
            (&["athena", "hermes", "apollo"], 0),
            (&["athena", "hermes.example"], 0),
            (&["billing-1", "shipping-1"], 2),
        ] {
            let ids: Vec<String> = ids.iter().map(|id| (*id).to_owned()).collect();
            assert_eq!(services_of(&ids).len(), expected, "{ids:?}");
        }
    }
}
