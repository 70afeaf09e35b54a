//! The problems of a node, for `/health` and the console.

use std::sync::Arc;
use std::time::Instant;

use vltava_access::Node;
use vltava_base::resources::Use;
use vltava_findings::health::{
    ABANDONED_LINE_START, DISK_OFFLINE_LINE, HealthProblem, MEMORY_LINE_START, METADATA_LINE_START,
    ProblemKind, REPLICATED_LINE_END,
};
use vltava_findings::text::{bytes, plural};
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_node::partition::{Leadership, PartitionReader, Status};
use vltava_node::partitions::Unopened;
use vltava_node::peers::disk_stall::DiskStall;
use vltava_protocol::ids::{NodeId, PartitionIndex, TopicId};

use super::certificates;

/// A wait for memory is reported once it is as long as the default request timeout of Kafka's clients.
const MEMORY_WAIT_SECONDS: u64 = 30;

/// All problems of the node.
pub fn health_problems(node: &Node) -> Vec<HealthProblem> {
    let mut problems = Vec::new();
    let mut add = |kind, line| problems.push(HealthProblem { kind, line });
    if let Some(failure) = node.metadata.failure() {
        add(
            ProblemKind::Metadata,
            format!("this node cannot apply the cluster's metadata: {failure}"),
        );
    }
    for line in node.peers.rejections() {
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
    if node.partitions.is_disk_failed() {
        add(ProblemKind::DiskFailed, DISK_OFFLINE_LINE.to_owned());
    }
    if let Some(stall) = node.partitions.disk_stall() {
        add(ProblemKind::DiskFailed, stall_line(&stall));
    }
    let (damaged, others): (Vec<_>, Vec<_>) =
        node.partitions.readers().into_iter().partition(|it| it.damaged_from().is_some());
    if let Some((first, from)) = damaged.first().and_then(|it| Some((it, it.damaged_from()?))) {
        let more = and_more(damaged.len() - 1);
        let line = format!(
            "partition {} is damaged from offset {from} on{more}: earlier records can be read, but nothing \
             can be written; `vltava log repair` shows what is intact",
            first.tp()
        );
        add(ProblemKind::Damage, line);
    }
    let statuses: Vec<_> = others.iter().map(PartitionReader::status).collect();
    let count = |is: fn(&Status) -> bool| statuses.iter().filter(|it| is(it)).count();
    let (fenced, failed) = (count(|it| it.is_fenced), count(|it| it.has_failed_write));
    if fenced > 0 {
        let fenced = partitions_that(fenced, "is", "are");
        let line =
            format!("{fenced} out of service until a refill from another node, or a restart");
        add(ProblemKind::OutOfService, line);
    }
    if failed > 0 {
        let failed = partitions_that(failed, "accepts", "accept");
        let line = format!("{failed} no records, because a file cannot be written");
        add(ProblemKind::DiskFailed, line);
    }
    let broken: Vec<_> = node.groups.contexts().iter().filter_map(|it| it.failure()).collect();
    if let Some(failure) = broken.first() {
        let partitions = plural(broken.len() as i64, "coordinator partition");
        let line = format!("the consumer groups of {partitions} are unavailable: {failure}");
        add(ProblemKind::Coordinators, line);
    }
    let broken: Vec<_> =
        node.transactions.contexts().iter().filter_map(|it| it.failure()).collect();
    if let Some(failure) = broken.first() {
        let partitions = plural(broken.len() as i64, "coordinator partition");
        let line = format!("the transactions of {partitions} are unavailable: {failure}");
        add(ProblemKind::Coordinators, line);
    }
    let without_secret = node.metadata.image().without_secret();
    if !without_secret.is_empty() {
        let nodes = nodes_that(&without_secret, "has", "have");
        add(
            ProblemKind::LinksWithoutTls,
            format!("links without TLS: {nodes} no cluster.secret.file"),
        );
    }
    problems.extend(unopened(&node.partitions.unopened(), &node.metadata.image()));
    problems.extend(super::security_files::problems(node));
    // The suspects are read first: one that is removed meanwhile has its damage recorded by then.
    problems.extend(suspects(node));
    problems.extend(damaged_records(&others));
    problems.extend(failing_work(node, &others));
    problems.extend(memory_shortage(node).or_else(|| memory_waits(node)));
    problems.extend(lost_producers(node));
    problems.extend(abandoned_replicas(node));
    problems.extend(paused_cleanup(&node.metadata.image()));
    problems.extend(node.tls.iter().flat_map(|it| certificates::problems(it, node.clock.now())));
    if let Some(line) = node.partitions.limit_warning() {
        problems.push(HealthProblem { kind: ProblemKind::NearPartitionLimit, line });
    }
    problems
}

/// The [`health_problems`], and those that name a pipeline or a user. `/health` needs no login, so it omits
/// these.
pub fn all_problems(node: &Node) -> Vec<HealthProblem> {
    let mut problems = health_problems(node);
    problems.extend(super::space::blocked_checkpoints(node));
    problems.extend(super::producers::problem(node));
    problems
}

/// The line for a disk that has stalled.
pub(super) fn stall_line(stall: &DiskStall) -> String {
    let DiskStall { path, blocked_s } = stall;
    format!(
        "the disk of {path} has stalled: a read, a write or a sync has not completed for {blocked_s} s"
    )
}

/// Replicas that cannot be opened, with one problem for each kind of cause.
fn unopened(all: &[Unopened], image: &MetadataImage) -> Vec<HealthProblem> {
    let kind_of = |it: &Unopened| match (it.is_newer, it.is_damaged) {
        (true, _) => ProblemKind::NewerData,
        (false, true) => ProblemKind::Damage,
        (false, false) => ProblemKind::DiskFailed,
    };
    let problem = |kind: ProblemKind| {
        let mut replicas = all.iter().filter(|it| kind_of(it) == kind);
        let Unopened { topic_id, tp, error, .. } = replicas.next()?;
        let partitions = plural(1 + replicas.count(), "partition");
        let assigned = image.topic_by_id(*topic_id).and_then(|it| it.partition(tp.partition));
        let is_replicated = assigned.is_some_and(|it| it.replicas.len() > 1);
        let (kind, end) = match kind {
            ProblemKind::Damage if is_replicated && image.version >= ClusterVersion::V6 => {
                (ProblemKind::ReplicatedDamage, REPLICATED_LINE_END)
            }
            ProblemKind::Damage if is_replicated => (kind, REPLICATED_LINE_END),
            _ => (kind, ""),
        };
        let line = format!("{partitions} cannot be opened, first {tp}: {error}{end}");
        Some(HealthProblem { kind, line })
    };
    let kinds = [ProblemKind::NewerData, ProblemKind::Damage, ProblemKind::DiskFailed];
    kinds.into_iter().filter_map(problem).collect()
}

/// Open partitions with damaged records, with one problem for each remedy.
fn damaged_records(partitions: &[PartitionReader]) -> Vec<HealthProblem> {
    let problem = |(kind, needs_truncation): (ProblemKind, bool)| {
        let alike = partitions.iter().filter(|it| it.needs_truncation() == needs_truncation);
        let mut damaged = alike.filter_map(|it| Some((it.tp(), it.damaged_records()?)));
        let (first, damage) = damaged.next()?;
        let line = format!("records of {first}{} are damaged: {damage}", and_more(damaged.count()));
        Some(HealthProblem { kind, line })
    };
    let kinds = [(ProblemKind::Damage, true), (ProblemKind::DamagedRecords, false)];
    kinds.into_iter().filter_map(problem).collect()
}

/// Partitions whose damage from before the start is neither confirmed nor ruled out yet.
fn suspects(node: &Node) -> Option<HealthProblem> {
    let suspects = node.partitions.log_dir().suspects.lock().clone();
    let open = suspects.into_iter().filter_map(|it| node.partitions.reader_by_replica(it));
    let mut unconfirmed = open.filter(|it| it.damaged_records().is_none());
    let first = unconfirmed.next()?;
    let line = format!(
        "records of {}{} were damaged before the restart, and are being verified again",
        first.tp(),
        and_more(unconfirmed.count())
    );
    Some(HealthProblem { kind: ProblemKind::DamagedRecords, line })
}

/// Background work that keeps failing. The log has the errors, and the names of the pipelines.
fn failing_work(node: &Node, partitions: &[PartitionReader]) -> Option<HealthProblem> {
    let image = node.metadata.image();
    let log_dir = node.partitions.log_dir();
    // Problems are sent to other nodes, and release 1.0 shows a kind that it does not know as critical.
    if image.version < ClusterVersion::V6 {
        return None;
    }
    let named = |work: &str, is_failing: fn(&PartitionReader) -> bool| {
        let mut failing = partitions.iter().filter(|it| is_failing(it));
        let first = failing.next()?.tp();
        Some(format!("{work} partition {first}{}", and_more(failing.count())))
    };
    let mut failed = Vec::new();
    // A full disk is the cause, and is reported as such.
    if !log_dir.disk.is_short() {
        failed.extend(named("compact", PartitionReader::keeps_failing_compaction));
        failed.extend(named("install a snapshot of", |it| it.status().keeps_rejecting_snapshots));
    }
    let health = log_dir.health();
    if health.stays_slow() && !health.is_stalled() {
        let path = node.config.flags.data_dir.display();
        failed.push(format!("lead partitions reliably, because the disk of {path} has been slow"));
    }
    failed.extend(named("read records for a follower of", PartitionReader::keeps_failing_catch_up));
    let rebuilds = node.pipelines.blocked_rebuilds();
    if rebuilds > 0 {
        failed.push(format!("complete the rebuild of {}", plural(rebuilds, "SQL pipeline")));
    }
    if node.groups.contexts().iter().any(|it| it.keeps_failing_sweeps())
        || node.transactions.contexts().iter().any(|it| it.keeps_failing_sweeps())
    {
        failed.push("compact the log of a coordinator".to_owned());
    }
    if node.config.effective(&image.layers(node.node_id, &node.config.settings)).is_err() {
        failed.push("apply the dynamic configuration".to_owned());
    }
    failed.extend(log_dir.failures.lasting(Instant::now()).into_iter().map(str::to_owned));
    failed.extend(node.supervisor.failing());
    let line = format!("this node cannot {}", failed.join(", and cannot "));
    (!failed.is_empty()).then_some(HealthProblem { kind: ProblemKind::WorkFailing, line })
}

fn memory_shortage(node: &Node) -> Option<HealthProblem> {
    node.limits.is_short().then(|| {
        let [used, limit] =
            [node.resources.used_bytes(), node.resources.bytes()].map(|it| it >> 20);
        let line = format!(
            "{MEMORY_LINE_START}: its process uses {used} MiB, and memory.bytes is {limit} MiB, so \
             the limits of users are lowered"
        );
        HealthProblem { kind: ProblemKind::WorkFailing, line }
    })
}

/// The memory pools with a long wait. Rebuilds, compactions and the reads for followers always take turns, so
/// they are left out.
fn memory_waits(node: &Node) -> Option<HealthProblem> {
    let pools: Vec<&str> = Use::all()
        .filter(|(of, _)| !matches!(of, Use::Rebuilds | Use::Compaction | Use::CatchUp))
        .filter(|(of, _)| node.resources.pool(*of).longest_wait().as_secs() >= MEMORY_WAIT_SECONDS)
        .map(|(_, name)| name)
        .collect();
    if pools.is_empty() || node.metadata.image().version < ClusterVersion::V6 {
        return None;
    }
    let pools = pools.join(", ");
    let line = format!(
        "{MEMORY_LINE_START}: requests or tasks have waited for over {MEMORY_WAIT_SECONDS} s, in \
         these pools: {pools}"
    );
    Some(HealthProblem { kind: ProblemKind::WorkFailing, line })
}

/// Partitions that have lost the state of producers whose records were deleted.
fn lost_producers(node: &Node) -> Option<HealthProblem> {
    let lost = node.partitions.log_dir().lost_producers.lock();
    let lost: Vec<_> =
        lost.iter().filter_map(|it| node.partitions.reader_by_replica(*it)).collect();
    let first = lost.first()?.tp();
    let more = and_more(lost.len() - 1);
    let line = format!(
        "partition {first}{more} lost the state of some producers with a damaged file: batches that they \
         sent before this restart, and retry now, may be duplicated"
    );
    Some(HealthProblem { kind: ProblemKind::ProducersLost, line })
}

/// The abandoned replicas on this node. Of many, the unreadable and the largest ones are named.
fn abandoned_replicas(node: &Node) -> Option<HealthProblem> {
    const NAMED_MAX: usize = 3;
    let mut dirs = Vec::from_iter(node.partitions.log_dir().abandoned());
    if dirs.is_empty() {
        return None;
    }
    dirs.sort_by_key(|(_, size)| std::cmp::Reverse(size.unwrap_or(u64::MAX)));
    let total: Option<u64> = dirs.iter().map(|(_, size)| *size).sum();
    let named = dirs.iter().take(NAMED_MAX).map(|(dir, _)| dir.display().to_string());
    let line = format!(
        "{ABANDONED_LINE_START}{} of {}: {}{}",
        plural(dirs.len(), "abandoned replica"),
        total.map_or_else(|| "unknown size".to_owned(), bytes),
        named.collect::<Vec<_>>().join(", "),
        and_more(dirs.len().saturating_sub(NAMED_MAX))
    );
    // Problems are sent to other nodes, and release 1.0 shows a kind that it does not know as critical. The
    // rule `ReplicasAbandoned` follows only from this kind, so it is not sent before finalizing either.
    let is_known = node.metadata.image().version >= ClusterVersion::V6;
    let kind = if is_known { ProblemKind::ReplicasAbandoned } else { ProblemKind::DamagedRecords };
    Some(HealthProblem { kind, line })
}

/// Topics whose settings nobody has confirmed since a loss of metadata.
fn paused_cleanup(image: &MetadataImage) -> Option<HealthProblem> {
    let mut paused = image.topics().filter(|topic| topic.is_unconfirmed);
    let first = &paused.next()?.name;
    let line = format!(
        "lost metadata may have changed the settings of {}, first {first}: retention and compaction are \
         paused until the settings are confirmed, so the disks may fill up; `vltava cluster \
         resume-retention` lists them",
        plural(1 + paused.count(), "topic")
    );
    Some(HealthProblem { kind: ProblemKind::CleanupPaused, line })
}

/// Partitions without a leader, because other nodes are down or no election succeeds.
fn missing_leaders(node: &Node) -> Vec<String> {
    let image = node.metadata.image();
    let down = image.controllers.members.iter().map(|member| NodeId(member.node));
    let down: Vec<_> = down.filter(|other| !node.peers.is_alive(*other)).collect();
    let nodes = nodes_that(&down, "is", "are");
    // While all nodes are up, an election is a problem only if it does not end.
    let is_leaderless = |partition: &PartitionReader| {
        let Leadership { leader, is_offline, .. } = partition.leadership();
        // A replica that cannot write, as on a full disk, does not follow the leader that the others have.
        let elsewhere = other_leader(node, partition.topic_id(), partition.tp().partition);
        !elsewhere.is_some_and(|leader| node.peers.is_alive(leader))
            && (partition.is_leaderless() || !down.is_empty() && leader.is_none() && !is_offline)
    };
    let mut problems = Vec::new();
    if is_leaderless(&Arc::clone(node.controller.group_zero()).into()) {
        problems.push(if down.is_empty() {
            format!(
                "{METADATA_LINE_START}, although all nodes are up: nothing can be created or configured"
            )
        } else {
            format!(
                "{METADATA_LINE_START} while {nodes} unreachable: nothing can be created or configured"
            )
        });
    }
    let count = node.partitions.readers().iter().filter(|it| is_leaderless(it)).count();
    if count > 0 {
        let partitions = partitions_that(count, "has", "have");
        problems.push(if down.is_empty() {
            format!("{partitions} no leader, although all nodes are up")
        } else {
            format!("{partitions} no leader while {nodes} unreachable")
        });
    }
    problems
}

/// The node that has announced that it leads a partition, unless that is this one.
pub(super) fn other_leader(node: &Node, topic: TopicId, index: PartitionIndex) -> Option<NodeId> {
    let leader = node.peers.leaders.get(topic, index)?.node;
    // An announcement without a leader has a negative id.
    (leader.0 >= 0 && leader != node.node_id).then_some(leader)
}

/// `1 partition is`, `2 partitions are`.
fn partitions_that(count: usize, singular: &str, many: &str) -> String {
    format!("{} {}", plural(count as i64, "partition"), if count == 1 { singular } else { many })
}

/// `node 2 is`, `nodes 2, 3 are`.
fn nodes_that(nodes: &[impl ToString], singular: &str, many: &str) -> String {
    let ids = nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if nodes.len() == 1 { format!("node {ids} {singular}") } else { format!("nodes {ids} {many}") }
}

/// ` (and 2 more partitions)`; empty for 0.
fn and_more(count: usize) -> String {
    match count {
        0 => String::new(),
        _ => format!(" (and {})", plural(count as i64, "more partition")),
    }
}

#[cfg(test)]
mod tests {
    use vltava_findings::health::DELETED_LINE_END;
    use vltava_node::log_dir::OpenError;
    use vltava_protocol::ids::{TopicName, TopicPartition};

    use super::*;

    #[test]
    fn error_of_a_deleted_replica_ends_as_the_findings_expect() {
        assert!(OpenError::Deleted.to_string().ends_with(DELETED_LINE_END));
    }

    #[test]
    fn damaged_file_is_not_reported_as_a_failing_disk() {
        let kinds = |damaged: &[bool]| {
            let replica = |is_damaged: &bool| Unopened {
                topic_id: TopicId::ZERO,
                tp: TopicPartition::new(TopicName::new("t"), PartitionIndex(0)),
                error: String::new(),
                is_damaged: *is_damaged,
                is_newer: false,
            };
            let replicas: Vec<_> = damaged.iter().map(replica).collect();
            let problems = unopened(&replicas, &MetadataImage::default());
            problems.iter().map(|problem| problem.kind).collect::<Vec<_>>()
        };
        assert_eq!(kinds(&[true, true]), [ProblemKind::Damage]);
        assert_eq!(kinds(&[false, true]), [ProblemKind::Damage, ProblemKind::DiskFailed]);
    }

    #[test]
    fn counts_agree_with_their_nouns_and_verbs() {
        assert_eq!(partitions_that(1, "is", "are"), "1 partition is");
        assert_eq!(partitions_that(2, "is", "are"), "2 partitions are");
        assert_eq!(nodes_that(&[2], "is", "are"), "node 2 is");
        assert_eq!(nodes_that(&[2, 3], "is", "are"), "nodes 2, 3 are");
        assert_eq!([0, 1].map(and_more), ["", " (and 1 more partition)"]);
    }
}
