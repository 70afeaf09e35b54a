//! The problems of a node, for `/health` and the console.

use vltava_findings::health::{HealthProblem, ProblemKind};
use vltava_node::Node;
use vltava_node::partition::{Leadership, Partition, PartitionStatus};
use vltava_node::partitions::Unopened;
use vltava_protocol::ids::NodeId;

/// All problems of the node.
pub fn health_problems(node: &Node) -> Vec<HealthProblem> {
    let mut problems = Vec::new();
    let mut add = |kind, line| problems.push(HealthProblem { kind, line });
    if let Some(failure) = node.follower.failure() {
        add(
            ProblemKind::Metadata,
            format!("this node cannot apply the cluster's metadata: {failure}"),
        );
    }
    for line in node.peers.refusals() {
        add(ProblemKind::RejectedByPeers, line);
    }
    for line in missing_leaders(node) {
        add(ProblemKind::NodesMissing, line);
    }
    let log_dir = node.partitions.log_dir();
    if log_dir.disk.is_short() {
        let line = "the disk is full: no records are accepted until space is freed";
        add(ProblemKind::DiskFull, line.to_owned());
    }
    if let Some(failure) = &*log_dir.flush_failure.lock() {
        let line = format!("writes cannot be synced to disk: {failure}; retrying");
        add(ProblemKind::DiskFailed, line);
    }
    let (damaged, others): (Vec<_>, Vec<_>) =
        node.partitions.all().into_iter().partition(|it| it.damaged_from().is_some());
    if let Some((first, from)) = damaged.first().and_then(|it| Some((it, it.damaged_from()?))) {
        let more = match damaged.len() - 1 {
            0 => String::new(),
            more => format!(" (and {more} more partitions)"),
        };
        let line = format!(
            "{} is damaged from offset {from} on{more}: earlier records can be read, but nothing can be \
             written; `vltava log repair` truncates it",
            first.tp()
        );
        add(ProblemKind::Damage, line);
    }
    let statuses: Vec<_> = others.iter().map(|partition| partition.status()).collect();
    let count = |is: fn(&PartitionStatus) -> bool| statuses.iter().filter(|it| is(it)).count();
    let (fenced, failed) = (count(|it| it.is_fenced), count(|it| it.has_failed_write));
    if fenced > 0 {
        let line = format!("{fenced} partitions are out of service until this node is restarted");
        add(ProblemKind::OutOfService, line);
    }
    if failed > 0 {
        let line =
            format!("{failed} partitions accept no records, because a file cannot be written");
        add(ProblemKind::DiskFailed, line);
    }
    let broken: Vec<_> = node.groups.contexts().iter().filter_map(|it| it.failure()).collect();
    if let Some(failure) = broken.first() {
        let count = broken.len();
        let line = format!(
            "the consumer groups of {count} coordinator partitions are unavailable: {failure}"
        );
        add(ProblemKind::Coordinators, line);
    }
    let broken: Vec<_> =
        node.transactions.contexts().iter().filter_map(|it| it.failure()).collect();
    if let Some(failure) = broken.first() {
        let count = broken.len();
        let line = format!(
            "the transactions of {count} coordinator partitions are unavailable: {failure}"
        );
        add(ProblemKind::Coordinators, line);
    }
    let without_secret = node.follower.image().controllers.without_secret();
    if !without_secret.is_empty() {
        let named = without_secret.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        add(
            ProblemKind::LinksWithoutTls,
            format!("links without TLS: node {named} has no cluster.secret.file"),
        );
    }
    let unopened = node.partitions.unopened();
    if let Some(Unopened { tp, error, .. }) = unopened.first() {
        let count = unopened.len();
        let line = format!("{count} partitions cannot be opened, such as {tp}: {error}");
        add(ProblemKind::DiskFailed, line);
    }
    problems.extend(lost_producers(node));
    if let Some(line) = node.partitions.limit_warning() {
        problems.push(HealthProblem { kind: ProblemKind::NearPartitionLimit, line });
    }
    problems
}

/// Partitions that have lost the state of producers whose records were deleted.
fn lost_producers(node: &Node) -> Option<HealthProblem> {
    let lost = node.partitions.log_dir().lost_producers.lock();
    let lost: Vec<_> = lost.iter().filter_map(|it| node.partitions.by_replica(*it)).collect();
    let first = lost.first()?.tp();
    let more = match lost.len() - 1 {
        0 => String::new(),
        more => format!(" (and {more} more partitions)"),
    };
    let line = format!(
        "{first}{more} lost the state of some producers with a damaged file: batches that they sent before \
         this restart, and retry now, may be duplicated"
    );
    Some(HealthProblem { kind: ProblemKind::ProducersLost, line })
}

/// Partitions without a leader, because other nodes are down or no election succeeds.
fn missing_leaders(node: &Node) -> Vec<String> {
    let image = node.follower.image();
    let down = image.controllers.members.iter().map(|member| NodeId(member.node));
    let down: Vec<_> = down.filter(|other| !node.peers.is_alive(*other)).collect();
    let names = down.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    // While all nodes are up, an election is a problem only if it does not end.
    let is_leaderless = |partition: &Partition| {
        let Leadership { leader, is_offline, .. } = partition.leadership();
        partition.is_leaderless() || !down.is_empty() && leader.is_none() && !is_offline
    };
    let mut problems = Vec::new();
    if is_leaderless(node.controller.group_zero()) {
        problems.push(if down.is_empty() {
            "the metadata has no leader, although all nodes are up: nothing can be created or configured"
                .to_owned()
        } else {
            format!(
                "the metadata has no leader while nodes {names} are down: nothing can be created or configured"
            )
        });
    }
    let count = node.partitions.all().iter().filter(|it| is_leaderless(it)).count();
    if count > 0 {
        problems.push(if down.is_empty() {
            format!("{count} partitions have no leader, although all nodes are up")
        } else {
            format!("{count} partitions have no leader while nodes {names} are down")
        });
    }
    problems
}
