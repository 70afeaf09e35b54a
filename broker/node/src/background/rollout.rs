//! What a rolling restart needs of a node: it reports when it is ready, and delays its stop while the
//! cluster needs it.
//!
//! Both work in rounds. In each, the node asks every node for its [`Intent`] and its replicas. A replica has
//! *caught up* if its own node says that it takes part in its group, and its leader says that it has the
//! log. Neither is enough alone: the leader of an idle partition does not notice a replica that is not open.
//!
//! Nothing here is stored, or needs the metadata's leader.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use vltava_base::supervisor::Watchdog;
use vltava_base::tasks;
use vltava_metadata::image::PartitionImage;
use vltava_metadata::restore::Phase;
use vltava_protocol::ids::{NodeId, TopicId};
use vltava_storage::ids::ReplicaId;

pub use self::decide::Intent;
use self::decide::{Quorum, connected, decide};
use crate::partition::Partition;
use crate::partition::progress::LeaderProgress;
use crate::{Kernel, peer_request};

mod decide;

/// Bounds of the pause between two rounds. It doubles with each round.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// For how many node timeouts a failed node still counts as living. Otherwise a short pause of the last
/// serving node would let all others stop.
const LIVING_TIMEOUTS: u32 = 5;

peer_request!(50, ReportReplicas -> ReplicaReport, Duration::from_secs(3));

/// Asks a node for its intent, and for the state of the partitions that it shares with the sender.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ReportReplicas;

/// The response to [`ReportReplicas`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ReplicaReport {
    intent: Intent,
    /// The node's replicas that [take part](Partition::takes_part) in their groups.
    active: Vec<ReplicaId>,
    /// Those of them that lead.
    led: Vec<(ReplicaId, LeaderProgress)>,
    /// The nodes from which it receives messages, including itself.
    heard: Vec<NodeId>,
}

/// How far a node is between its start and its stop.
#[derive(Debug, Default)]
pub struct Rollout {
    readiness: watch::Sender<Readiness>,
    intent: Mutex<Intent>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Readiness {
    #[default]
    Unregistered,
    Registered,
    /// With the number of replicas that have not caught up.
    Behind(usize),
    /// Final.
    CaughtUp,
}

impl Rollout {
    /// Notes that the node is registered, and so has the current metadata.
    pub fn on_registered(&self) {
        if *self.readiness.borrow() == Readiness::Unregistered {
            self.readiness.send_replace(Readiness::Registered);
        }
    }

    /// Notes that the node stops now, whether or not it has waited.
    pub fn on_stop(&self) {
        *self.intent.lock() = Intent::Leaving;
    }
}

/// Why a node is not ready, if it is not. The text names no topic, because it needs no login.
pub fn unready_reason(kernel: &Kernel) -> Option<String> {
    let readiness = *kernel.rollout.readiness.borrow();
    let is_leaving = *kernel.rollout.intent.lock() == Intent::Leaving;
    let is_registered = || kernel.metadata.image().brokers.contains_key(&kernel.node_id);
    let reason = match readiness {
        _ if is_leaving => "this node is stopping",
        _ if kernel.partitions.is_disk_failed() => "the disk has failed",
        _ if kernel.partitions.log_dir().health().is_stalled() => "the disk has stalled",
        _ if kernel.metadata.failure().is_some() => "this node cannot apply the cluster's metadata",
        _ if kernel.peers.has_left() => "this node runs on an outdated copy of its data",
        Readiness::Unregistered => "waiting for a majority of the cluster",
        Readiness::Registered => "checking the replicas",
        Readiness::Behind(1) => "1 replica is catching up",
        Readiness::Behind(count) => return Some(format!("{count} replicas are catching up")),
        // Its metadata no longer changes, so a load balancer must not send it clients.
        Readiness::CaughtUp if !is_registered() => "this node was removed from the cluster",
        Readiness::CaughtUp => return None,
    };
    Some(reason.to_owned())
}

/// Starts the service that checks a registered node until its replicas have caught up.
pub fn start(kernel: &Arc<Kernel>) {
    kernel.supervisor.run("check its readiness", kernel, check_readiness);
}

async fn check_readiness(kernel: Arc<Kernel>, watchdog: Watchdog) {
    let readiness = &kernel.rollout.readiness;
    // Cannot fail, because `kernel` owns the sender.
    let _ = readiness.subscribe().wait_for(|it| *it != Readiness::Unregistered).await;
    let mut pause = PAUSE_MIN;
    loop {
        let _pass = watchdog.pass();
        let behind = Round::ask(&kernel).await.count_behind(&kernel);
        if behind == 0 {
            break;
        }
        readiness.send_replace(Readiness::Behind(behind));
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
    readiness.send_replace(Readiness::CaughtUp);
    tracing::info!("the replicas of this node have caught up");
}

/// Returns when the node may stop, and logs what it waits for. It may wait forever.
///
/// Other nodes count on the stop from the first poll on, so the caller must stop the node even if it drops
/// this future.
pub async fn await_safe_stop(kernel: &Arc<Kernel>) {
    *kernel.rollout.intent.lock() = Intent::Claiming;
    let mut pause = PAUSE_MIN;
    let mut logged = None;
    loop {
        let round = Round::ask(kernel).await;
        let (partitions, quorums) = round.quorums(kernel);
        let decision = decide(kernel.node_id, &round.intents, &quorums);
        *kernel.rollout.intent.lock() = decision.intent;
        if decision.intent == Intent::Leaving {
            return;
        }
        if let Some(first) = decision.blocked.first()
            && logged.as_ref() != Some(&decision.awaited)
        {
            let nodes: Vec<_> = decision.awaited.iter().map(NodeId::to_string).collect();
            tracing::info!(
                nodes = nodes.join(","),
                partitions = decision.blocked.len(),
                first = %partitions[*first].tp(),
                "waiting to stop: partitions need this node while others are down, behind or stopping"
            );
            logged = Some(decision.awaited);
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// This node's report for the node `to`.
pub async fn report(kernel: &Arc<Kernel>, to: NodeId) -> ReplicaReport {
    let kernel = Arc::clone(kernel);
    // It takes the lock of every partition.
    let reporting = tasks::spawn_blocking(move || {
        let mut report = ReplicaReport::default();
        for partition in kernel.partitions.all() {
            if partition.nodes().contains(&to) && partition.takes_part() {
                let replica = partition.replica_id();
                report.active.push(replica);
                report.led.extend(partition.leader_progress().map(|it| (replica, it)));
            }
        }
        let image = kernel.metadata.image();
        let members = image.controllers.members.iter().map(|member| NodeId(member.node));
        report.heard = members.filter(|other| kernel.peers.is_alive(*other)).collect();
        report.intent = *kernel.rollout.intent.lock();
        report
    });
    reporting.await.unwrap_or_default()
}

/// The reports of all living nodes, including this one.
#[derive(Debug, Default)]
struct Round {
    intents: BTreeMap<NodeId, Intent>,
    active: HashSet<ReplicaId>,
    led: HashMap<ReplicaId, LeaderProgress>,
    /// Pairs of a node and one from which it receives messages.
    heard: HashSet<(NodeId, NodeId)>,
}

impl Round {
    /// A node that lives but does not respond counts as serving, without any replica.
    async fn ask(kernel: &Arc<Kernel>) -> Self {
        let peers = &kernel.peers;
        let image = kernel.metadata.image();
        let mut round = Self::default();
        let members = image.controllers.members.iter().map(|member| NodeId(member.node));
        let others: Vec<_> = members.filter(|other| *other != kernel.node_id).collect();
        for other in others {
            let is_alive = peers.is_alive(other);
            if is_alive && let Ok(report) = peers.ask(other, &ReportReplicas).await {
                round.add(other, report);
            } else if is_alive || peers.gone_for(other) < LIVING_TIMEOUTS * peers.timeout() {
                round.add(other, ReplicaReport::default());
            }
        }
        round.add(kernel.node_id, report(kernel, kernel.node_id).await);
        round
    }

    fn add(&mut self, node: NodeId, report: ReplicaReport) {
        self.intents.insert(node, report.intent);
        self.active.extend(report.active);
        self.led.extend(report.led);
        self.heard.extend(report.heard.into_iter().map(|other| (node, other)));
    }

    /// The report of a partition's newest leader.
    fn leader_of(&self, partition: &PartitionImage) -> Option<&LeaderProgress> {
        let reports = partition.replicas.iter().filter_map(|(replica, _)| self.led.get(replica));
        reports.max_by_key(|report| report.epoch)
    }

    fn has_caught_up(&self, replica: ReplicaId, leader: &LeaderProgress) -> bool {
        self.active.contains(&replica) && leader.caught_up.contains(&replica)
    }

    /// The number of local replicas that keep the node from being ready. Those of a move do not, since moves
    /// may follow each other for hours. A partition without a leader does while an election may still end, or
    /// its leader may be behind a cut link.
    fn count_behind(&self, kernel: &Kernel) -> usize {
        let may_elect = |local: Arc<Partition>| {
            !local.is_leaderless() && !local.leadership().is_offline && !local.is_retired()
        };
        let is_cut_off = |other: NodeId| {
            !kernel.peers.is_alive(other) && self.heard.iter().any(|(_, heard)| *heard == other)
        };
        let mut behind = 0;
        for_each_replica(kernel, |replica, partition| {
            let counts =
                partition.target.contains(&replica) && !partition.adding.contains(&replica);
            let is_behind = match self.leader_of(partition) {
                Some(leader) => !self.has_caught_up(replica, leader),
                None => {
                    kernel.partitions.by_replica(replica).is_some_and(may_elect)
                        || partition.replicas.iter().any(|(_, host)| is_cut_off(*host))
                }
            };
            behind += usize::from(counts && is_behind);
        });
        behind
    }

    /// The quorums in which a replica of this node votes, and the partition of each. A partition has two of
    /// them during joint consensus.
    fn quorums(&self, kernel: &Kernel) -> (Vec<Arc<Partition>>, Vec<Quorum>) {
        let mut partitions = Vec::new();
        let mut quorums = Vec::new();
        // No client is served yet, and filling the replicas of a restore can take hours.
        let is_restoring = kernel.metadata.image().is_restoring_before(Phase::Ready);
        for_each_replica(kernel, |replica, partition| {
            let local = kernel.partitions.by_replica(replica);
            let local = local.filter(|it| !is_restoring || it.topic_id() == TopicId::ZERO);
            let Some(local) = local.filter(|it| !it.leadership().is_offline && !it.is_retired())
            else {
                return;
            };
            let leader = self.leader_of(partition);
            let sets = leader
                .map_or([&partition.target[..], &[]], |it| [&it.voters[..], &it.outgoing[..]]);
            for voters in sets.into_iter().filter(|voters| voters.contains(&replica)) {
                let caught_up = voters.iter().copied();
                let caught_up =
                    caught_up.filter(|id| leader.is_some_and(|it| self.has_caught_up(*id, it)));
                let caught_up: Vec<_> = caught_up.filter_map(|id| partition.node_of(id)).collect();
                let hears = |one, other| self.heard.contains(&(one, other));
                quorums.push(Quorum {
                    voters: voters.len(),
                    replicas: partition.target.len(),
                    min_insync_replicas: local.config().min_insync_replicas.unsigned_abs() as usize,
                    nodes: partition.replicas.iter().map(|(_, host)| *host).collect(),
                    caught_up: connected(&caught_up, &self.intents, hears),
                });
                partitions.push(local.clone());
            }
        });
        (partitions, quorums)
    }
}

/// Visits the replicas that the metadata assigns to this node, including that of group 0.
fn for_each_replica(kernel: &Kernel, mut visit: impl FnMut(ReplicaId, &PartitionImage)) {
    let image = kernel.metadata.image();
    let group_zero = image.controllers.partition();
    let of_topics = image.topics().flat_map(|topic| &topic.partitions);
    for partition in of_topics.chain([&group_zero]) {
        if let Some(replica) = partition.replica_on(kernel.node_id) {
            visit(replica, partition);
        }
    }
}
