//! Statistics of the groups that this node coordinates: how far they are behind, whether they catch up, and
//! which records they miss through retention.

use std::collections::BTreeMap;
use std::sync::Arc;

use vltava_access::Node;
use vltava_access::lag::Lag;
use vltava_coordinator::group::Group;
use vltava_coordinator::group::client::Client;
use vltava_findings::stats::{GroupKind, GroupStats, LossKind, RecordLoss};
use vltava_protocol::ids::Timestamp;

use super::progress;
use super::progress::{GroupProgress, measure};
use super::samples::{GroupCounts, Window};
use super::trackers::{Trackers, short_client_id};

/// Groups in the statistics of a node: those with the greatest lag.
const GROUPS_MAX: usize = 1_000;
/// Longer names of groups cannot be cut, because permissions and commands depend on them.
const NAME_BYTES_MAX: usize = 255;
/// The total size of such long names in the statistics of a node.
const LONG_NAMES_BYTES_MAX: usize = 64 << 10;
/// Records that were set aside are a finding for so long: they may never be wanted again.
const SET_ASIDE_MS: i64 = 86_400_000;
/// Topics that are listed for a group.
const TOPICS_MAX: usize = 20;

/// The partitions of `__consumer_offsets` whose groups this node coordinates now.
pub(super) fn shards(node: &Node) -> Vec<i32> {
    let leading = node.groups.contexts().into_iter().filter(|it| it.read(|_| ()).is_ok());
    leading.map(|context| context.partition().tp().partition.0).collect()
}

/// The groups that have a problem or have missed records, and those with the greatest lag in records; and the
/// number of the others.
pub(super) fn most_behind(node: &Node, trackers: &Trackers) -> (Vec<GroupProgress>, usize) {
    let mut groups = progress::groups(node, |_| true);
    measure(node, groups.iter_mut().flat_map(|group| &mut group.partitions), false);
    let now = node.clock.agreed();
    let rank = |group: &GroupProgress| {
        (trackers.has_problem(&group.id) || group.missed_records(now) > 0, group.lag_records())
    };
    let mut groups: Vec<_> = groups.into_iter().map(|group| (rank(&group), group)).collect();
    groups.sort_unstable_by(|(a_lag, a), (b_lag, b)| (b_lag, &a.id).cmp(&(a_lag, &b.id)));
    let all = groups.len();
    let mut fits = name_budget();
    let groups = groups.into_iter().map(|(_, group)| group);
    let kept: Vec<_> = groups.filter(|group| fits(&group.id)).take(GROUPS_MAX).collect();
    let omitted = all - kept.len();
    (kept, omitted)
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

/// The statistics of one group, which is `lag_ms` behind.
pub(super) fn stats(
    node: &Arc<Node>,
    group: &GroupProgress,
    lag_ms: i64,
    trackers: &Trackers,
    window: &Window,
) -> GroupStats {
    let now = node.clock.agreed();
    let counts = GroupCounts::of(group);
    let mut stats = GroupStats {
        name: group.id.to_string(),
        state: group.state.to_owned(),
        members: group.members as u64,
        kind: if group.is_unmanaged { GroupKind::Unmanaged } else { GroupKind::Managed },
        partitions: counts.partitions,
        lag_records: group.lag_records(),
        lag_ms,
        is_lag_unknown: !group.is_lag_known(),
        idle_ms: (now.0 - group.last_active.0).max(0),
        diagnosis: trackers.diagnosis(&group.id),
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
    stats.is_lag_unknown |= stats.diagnosis.uncommitted_ms.is_some();
    add_losses(group, trackers, now, &mut stats);
    if let Some(missed) = &mut stats.missed {
        missed.is_size_limited = is_size_limited(node, &missed.topic);
    }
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
        clients.iter().map(|client| short_client_id(&client.id)).collect::<Vec<_>>()
    });
    services_of(&ids.unwrap_or_default())
}

/// The clients that may belong to different services.
fn clients_of(group: &Group) -> Vec<&Client> {
    match group {
        Group::Classic(group) => group.members().values().map(|member| &member.client).collect(),
        Group::Modern(group) => {
            group.roster.members().values().map(|member| &member.client).collect()
        }
        // Its members have the same topology, so they are one application.
        Group::Streams(_) => Vec::new(),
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

/// What was deleted before the group had read it, and what retention deletes next. A finding names one
/// topic: that with the latest loss, or the next one.
fn add_losses(group: &GroupProgress, trackers: &Trackers, now: Timestamp, stats: &mut GroupStats) {
    // Sums, with the least time since or until a deletion.
    type Losses<'a> = BTreeMap<(&'a str, LossKind), (RecordLoss, i64)>;
    let mut missed = Losses::new();
    let mut at_risk = Losses::new();
    for partition in &group.partitions {
        let topic = partition.tp.topic.as_str();
        let is_unassigned = trackers.is_unassigned(&group.id, &partition.tp);
        let new = |kind| {
            let retention_ms = Some(partition.lag.map_or(-1, |lag| lag.retention_ms));
            let topic = topic.to_owned();
            (RecordLoss { topic, retention_ms, kind, ..RecordLoss::default() }, i64::MAX)
        };
        if let Some((records, ago_ms)) = partition.missed(now) {
            let kind = match records {
                1 if partition.done_ahead == 0 => LossKind::SingleOffsets,
                _ if is_unassigned => LossKind::Unassigned,
                _ => LossKind::Needed,
            };
            let (sum, least_ms) = missed.entry((topic, kind)).or_insert_with(|| new(kind));
            sum.records += records;
            *least_ms = ago_ms.min(*least_ms);
        }
        // A topic in which the group is on time must not hide one in which it is late.
        let is_late = |lag: &Lag| lag.ms.is_none_or(|ms| ms > lag.retention_ms / 4);
        let lag = partition.lag.filter(|lag| lag.records > 0 && !is_unassigned).filter(is_late);
        if let Some((records, in_ms)) = lag.and_then(|lag| lag.expiring) {
            let kind = LossKind::Needed;
            let (sum, least_ms) = at_risk.entry((topic, kind)).or_insert_with(|| new(kind));
            sum.records += partition.unfinished_among(records);
            *least_ms = in_ms.min(*least_ms);
        }
    }
    let rank = |(loss, ms): &(RecordLoss, i64)| (loss.kind, *ms);
    if let Some((loss, ago_ms)) = missed.into_values().min_by_key(rank) {
        stats.missed = Some(loss);
        stats.missed_ago_ms = ago_ms;
    }
    let next = at_risk.into_values().min_by_key(rank);
    stats.at_risk = next.map(|(loss, in_ms)| RecordLoss { in_ms, ..loss });
}

fn is_size_limited(node: &Node, topic: &str) -> bool {
    let image = node.metadata.image();
    image.topic(topic).is_some_and(|it| node.partitions.effective(&image, it).retention_bytes >= 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_are_bounded_and_displace_no_ordinary_group() {
        let long = "ř".repeat(16_000);
        let mut fits = name_budget();
        assert_eq!((0..GROUPS_MAX).filter(|_| fits(&long)).count(), 2);
        assert!(fits("billing"));
        assert!(short_client_id(&long).len() <= NAME_BYTES_MAX);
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
