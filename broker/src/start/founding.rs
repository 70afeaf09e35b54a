//! How a node without a cluster gets one.
//!
//! - Without further options, or if `--peers` names only itself, it founds its own.
//! - With `--peers`, it founds one together with these nodes, once it knows the directory id of each. The
//!   cluster's id is computed from all these ids, so that the founders agree on it without a leader. If one
//!   of them is replaced in the meantime, they compute different ids, and the two clusters never mix.
//! - With `--join`, or if one of `--peers` already has a cluster, it asks to join that. So a node whose
//!   disk was replaced returns with the same command line as before, if that names another running node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use uuid::Uuid;
use vltava_metadata::ClusterVersion;
use vltava_metadata::config::broker::ClusterFlags;
use vltava_node::log_dir::LogDir;
use vltava_node::peers::Peers;
use vltava_node::peers::membership::{ask_for_members, members_known_to, own_replica};
use vltava_node::peers::messages::{DescribeNode, JoinCluster, NodeDescription};
use vltava_node::peers::request::PeerError;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{NodeId, TopicId};
use vltava_storage::ids::ReplicaId;
use vltava_storage::node::{MetadataReplica, NodeState};

use super::StartError;
use super::stage::Stage;

/// Bounds of the pause between two rounds of requests to the other founders. It doubles with each round.
const ROUND_PAUSE_MIN: Duration = Duration::from_millis(5);
const ROUND_PAUSE_MAX: Duration = Duration::from_millis(200);
/// The pause between two rounds of requests to join.
const JOIN_PAUSE: Duration = Duration::from_secs(1);
/// How often a node that waits for the metadata, or that others reject, checks that it is still a member.
pub(super) const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long another node may be alive with this node's id before the start fails.
const TAKEN_MAX: Duration = Duration::from_secs(5);
/// The number of rounds between two log lines about missing nodes.
const REMIND_EVERY: u32 = 25;

/// The cluster of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Cluster {
    pub(super) id: String,
    /// The replicas of its metadata.
    pub(super) controllers: Vec<MetadataReplica>,
    /// Whether this node creates the metadata log together with the other founders, or
    /// gets it from the cluster.
    pub(super) is_founder: bool,
    /// The version that the data directory must have at least. A new cluster gets the newest one that all its
    /// founders support.
    pub(super) version: ClusterVersion,
}

/// The next step towards a cluster.
#[derive(PartialEq, Eq, Debug)]
enum Step {
    Begin(Cluster),
    /// Ask this node for admission to its cluster.
    Join(NodeId),
    /// Wait for these nodes, which have not responded or have other `--peers`.
    Wait(Vec<NodeId>),
    /// Wait, because the nodes belong to several clusters: an address is outdated.
    Ambiguous,
}

/// Finds the cluster that a node belongs to, and waits as long as necessary. `address` is where
/// others reach this node.
///
/// Fails if there is another node with the same id.
pub(super) async fn find(
    peers: &Peers,
    node: &NodeState,
    flags: &ClusterFlags,
    address: &str,
    stage: &Stage,
) -> Result<Cluster, StartError> {
    stage.set("looking for the other nodes");
    if !node.cluster_id.is_empty() {
        if has_lost_replica(node) {
            return join(peers, node, &other_addresses(node, flags), address, stage).await;
        }
        let controllers = known_controllers(node, address);
        let is_founder = node.is_founder;
        let version = ClusterVersion::FIRST;
        return Ok(Cluster { id: node.cluster_id.clone(), controllers, is_founder, version });
    }
    if let Some(members) = &flags.join {
        let members: Vec<_> = members.split(',').map(str::trim).collect();
        return join(peers, node, &members, address, stage).await;
    }
    if flags.peers.len() < 2 {
        if !address.is_empty() {
            tracing::warn!(
                "creating a new cluster with only this node: if it belongs to an existing one, stop it, \
                 move its data directory aside and keep it, and start it with an empty one and --join"
            );
        }
        let (controllers, version) = (vec![own(node, address)], ClusterVersion::newest());
        return Ok(Cluster {
            id: node.directory_id.clone(),
            controllers,
            is_founder: true,
            version,
        });
    }
    let mut described = BTreeMap::new();
    let mut pause = ROUND_PAUSE_MIN;
    for round in 0_u32.. {
        for (other, address) in &flags.peers {
            if other.0 == node.node_id {
                continue;
            }
            // Ask in every round, because the node may have been replaced in the meantime.
            match peers.ask_at(address, &DescribeNode).await {
                Ok(it) => _ = described.insert(*other, it),
                Err(_) => _ = described.remove(other),
            }
        }
        match next_step(node, &flags.peers, &described) {
            Step::Begin(cluster) => return Ok(cluster),
            Step::Join(member) => {
                let others =
                    flags.peers.iter().filter(|(it, _)| **it != member && it.0 != node.node_id);
                let first = std::iter::once(&flags.peers[&member]);
                let members: Vec<_> =
                    first.chain(others.map(|(_, it)| it)).map(String::as_str).collect();
                return join(peers, node, &members, address, stage).await;
            }
            Step::Wait(missing) => {
                let text = "waiting for nodes that are unreachable, or have different --peers";
                let ids: Vec<_> = missing.iter().map(NodeId::to_string).collect();
                stage.set(&format!("{text}: {}", ids.join(", ")));
                if round % REMIND_EVERY == 0 {
                    tracing::info!(?missing, "{text}");
                }
            }
            Step::Ambiguous => {
                let text = "cannot choose a cluster: the nodes in --peers belong to different ones";
                stage.set(text);
                if round % REMIND_EVERY == 0 {
                    let clusters: BTreeMap<_, _> =
                        described.iter().map(|(id, it)| (id.0, &it.cluster_id)).collect();
                    tracing::warn!(?clusters, "{text}");
                }
            }
        }
        // The founder that starts last finds all others at once, and connects to them.
        let _ = tokio::time::timeout(pause, peers.cluster_seen()).await;
        pause = (pause * 2).min(ROUND_PAUSE_MAX);
    }
    unreachable!("the rounds do not end")
}

/// Waits until the other nodes have a leader of the metadata. This changes nothing for a member that has not
/// given up its replica: its request to join only returns the members.
pub(super) async fn await_controller(
    peers: &Peers,
    node: &NodeState,
    flags: &ClusterFlags,
    address: &str,
    stage: &Stage,
) -> Result<(), StartError> {
    join(peers, node, &other_addresses(node, flags), address, stage).await.map(drop)
}

/// The highest replica id among the members of this node's cluster, as known to the nodes that `flags` name.
/// It asks all of them at once.
pub(super) async fn highest_replica_at(
    peers: &Arc<Peers>,
    flags: &ClusterFlags,
) -> Option<ReplicaId> {
    let to_join = flags.join.iter().flat_map(|members| members.split(',').map(str::trim));
    let founders = flags.peers.iter().filter(|(node, _)| **node != peers.own_id());
    let ask = |address: &str| {
        let (peers, address) = (peers.clone(), address.to_owned());
        async move { peers.ask_at(&address, &DescribeNode).await.ok() }
    };
    let asking: JoinSet<_> = to_join.chain(founders.map(|(_, it)| it.as_str())).map(ask).collect();
    let cluster_id = peers.own().cluster_id;
    // A list with one member shows no growth, and may be this node's own.
    let has_grown = |it: &NodeDescription| it.cluster_id == cluster_id && it.controllers.len() > 1;
    let described = asking.join_all().await.into_iter().flatten();
    described.filter(has_grown).flat_map(|it| it.controllers).map(|it| it.replica).max()
}

/// Whether this node has given up its replica of the metadata.
fn has_lost_replica(node: &NodeState) -> bool {
    own_replica(node, &node.controllers) == Some(MetadataReplica::LOST)
}

/// The stored addresses of the other members, and those in `--peers`, because they may have moved.
fn other_addresses<'a>(node: &'a NodeState, flags: &'a ClusterFlags) -> Vec<&'a str> {
    let others = node.controllers.iter().filter(|it| it.directory_id != node.directory_id);
    let mut addresses: Vec<&str> = others.map(|it| it.address.as_str()).collect();
    for (other, configured) in &flags.peers {
        if other.0 != node.node_id && !addresses.contains(&configured.as_str()) {
            addresses.push(configured);
        }
    }
    addresses
}

/// How the cluster has excluded a node while it was down or unreachable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Exclusion {
    /// The node is no longer a member of the cluster.
    Removed,
    /// Another node has its id. Contains the address of that node.
    Taken(String),
    /// Its replica of the metadata was replaced, so it needs a new one.
    Replaced,
}

/// What the responses of the other nodes say about an exclusion.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Evidence {
    /// A node has newer metadata that excludes this one.
    Proof(Exclusion),
    /// Most members exclude this node, but they may not have applied its admission yet.
    Majority(Exclusion),
}

/// Completes if the cluster has removed or replaced this node, which would otherwise wait
/// for the metadata forever. `replica` is its replica of group 0.
pub(super) async fn exclusion(
    peers: &Arc<Peers>,
    log_dir: &LogDir,
    replica: ReplicaId,
) -> Exclusion {
    loop {
        tokio::time::sleep(MEMBERSHIP_CHECK_INTERVAL).await;
        if let Some(exclusion) = check_exclusion(peers, log_dir, replica).await {
            return exclusion;
        }
    }
}

/// Asks the other nodes whether the cluster has continued without this node's `replica` of group 0. If
/// a majority says so without proof, it asks again after a pause, because those nodes may lag.
pub(super) async fn check_exclusion(
    peers: &Arc<Peers>,
    log_dir: &LogDir,
    replica: ReplicaId,
) -> Option<Exclusion> {
    if let Evidence::Proof(exclusion) = ask_for_evidence(peers, log_dir.node(), replica).await? {
        return Some(exclusion);
    }
    tokio::time::sleep(MEMBERSHIP_CHECK_INTERVAL).await;
    let (Evidence::Proof(exclusion) | Evidence::Majority(exclusion)) =
        ask_for_evidence(peers, log_dir.node(), replica).await?;
    Some(exclusion)
}

/// Asks all other nodes at once, so that an unreachable one does not delay a proof.
pub(super) async fn ask_for_evidence(
    peers: &Arc<Peers>,
    node: NodeState,
    replica: ReplicaId,
) -> Option<Evidence> {
    let mut asking = ask_for_members(peers, &node);
    let mut lists = BTreeMap::new();
    while let Some(response) = asking.join_next().await {
        let Some((other, members)) = response.ok().flatten() else { continue };
        if let Some(exclusion) = proven_by(&members, &node, replica) {
            return Some(Evidence::Proof(exclusion));
        }
        lists.insert(other, members);
    }
    agreed_in(&lists, &node, replica).map(Evidence::Majority)
}

/// Only a newer list proves anything. The ids of replicas only grow, also in a recovery of the metadata, so
/// that is one with a higher id than this node knows.
fn proven_by(
    members: &[MetadataReplica],
    node: &NodeState,
    replica: ReplicaId,
) -> Option<Exclusion> {
    let highest_known = node.controllers.iter().map(|it| it.replica).fold(replica, Ord::max);
    let is_newer = members.iter().any(|it| it.replica > highest_known);
    exclusion_in(members, node, replica).filter(|_| is_newer)
}

/// A removal adds no id. So a list also counts if most of its members have responded, and all of those
/// exclude this node. Nodes outside the list are ignored, because they may have been removed too.
fn agreed_in(
    lists: &BTreeMap<NodeId, Vec<MetadataReplica>>,
    node: &NodeState,
    replica: ReplicaId,
) -> Option<Exclusion> {
    let is_outdated = |member: &MetadataReplica| {
        node.controllers
            .iter()
            .any(|known| known.node == member.node && known.replica > member.replica)
    };
    lists.values().filter(|members| !members.iter().any(is_outdated)).find_map(|members| {
        let responses: Vec<_> =
            members.iter().filter_map(|it| lists.get(&NodeId(it.node))).collect();
        let is_unanimous = responses.iter().all(|list| exclusion_in(list, node, replica).is_some());
        let is_agreed = is_unanimous && responses.len() * 2 > members.len();
        exclusion_in(members, node, replica).filter(|_| is_agreed)
    })
}

fn exclusion_in(
    members: &[MetadataReplica],
    node: &NodeState,
    replica: ReplicaId,
) -> Option<Exclusion> {
    if let Some(known) = own_replica(node, members) {
        return (known > replica).then_some(Exclusion::Replaced);
    }
    let another = members.iter().find(|it| it.node == node.node_id);
    Some(another.map_or(Exclusion::Removed, |it| Exclusion::Taken(it.address.clone())))
}

/// Whether most other nodes are up, so that this node's directory can be deleted without losing data.
pub(super) async fn can_be_filled(peers: &Peers, node: &NodeState) -> bool {
    let others: Vec<_> = node.controllers.iter().filter(|it| it.node != node.node_id).collect();
    let mut there = 0;
    for other in &others {
        there += usize::from(members_known_to(peers, node, other).await.is_some());
    }
    there * 2 > others.len()
}

/// The members that a node knows, with its own current address. The address may be new: the node may have
/// moved, or may have had none while it was the only one. The others learn it when the node registers.
fn known_controllers(node: &NodeState, address: &str) -> Vec<MetadataReplica> {
    let mut controllers = node.controllers.clone();
    let known = controllers.iter_mut().find(|it| it.directory_id == node.directory_id);
    if let Some(own) = known.filter(|_| !address.is_empty()) {
        address.clone_into(&mut own.address);
    }
    controllers
}

fn own(node: &NodeState, address: &str) -> MetadataReplica {
    MetadataReplica {
        replica: ReplicaId(1),
        node: node.node_id,
        directory_id: node.directory_id.clone(),
        address: address.to_owned(),
        key: String::new(),
        leaves: false,
    }
}

/// Decides on the next step, based on the responses of the other nodes.
fn next_step(
    node: &NodeState,
    peers: &BTreeMap<NodeId, String>,
    described: &BTreeMap<NodeId, NodeDescription>,
) -> Step {
    let is_own =
        |it: &MetadataReplica| (it.node, &it.directory_id) == (node.node_id, &node.directory_id);
    let directory_id = |other: &NodeId| {
        let own = (other.0 == node.node_id).then_some(&node.directory_id);
        own.or_else(|| described.get(other).map(|it| &it.directory_id))
    };
    // A node with other `--peers` would found another cluster.
    let agrees = |other: &NodeId| {
        let founding = described.get(other).filter(|it| it.cluster_id.is_empty());
        founding.is_none_or(|it| peers.keys().eq(&it.founders))
    };
    let missing = peers.keys().filter(|it| directory_id(it).is_none() || !agrees(it));
    let missing: Vec<_> = missing.copied().collect();
    let founded = missing.is_empty().then(|| {
        let founders = (1..).zip(peers).map(|(rank, (other, address))| MetadataReplica {
            replica: ReplicaId(rank),
            node: other.0,
            directory_id: directory_id(other).expect("no node is missing").clone(),
            address: address.clone(),
            key: String::new(),
            leaves: false,
        });
        let controllers: Vec<_> = founders.collect();
        let version =
            described.values().map(|it| it.version).fold(ClusterVersion::newest(), Ord::min);
        Cluster { id: id_of(&controllers), controllers, is_founder: true, version }
    });
    let mut members = described.iter().filter(|(_, it)| !it.cluster_id.is_empty());
    let older = members.next();
    if older.is_some_and(|(_, first)| members.any(|(_, it)| it.cluster_id != first.cluster_id)) {
        return Step::Ambiguous;
    }
    match (older, founded) {
        (None, Some(founded)) => Step::Begin(founded),
        (None, None) => Step::Wait(missing),
        (Some((_, older)), Some(founded)) if founded.id == older.cluster_id => {
            Step::Begin(Cluster { version: older.version, ..founded })
        }
        // This node is a founder, but the others have started without it.
        (Some((_, older)), _) if older.controllers.iter().any(is_own) => Step::Begin(Cluster {
            id: older.cluster_id.clone(),
            controllers: older.controllers.clone(),
            is_founder: false,
            version: older.version,
        }),
        (Some((member, _)), _) => Step::Join(*member),
    }
}

/// The id of the cluster with these founders: the XOR of their directory ids.
fn id_of(founders: &[MetadataReplica]) -> String {
    let number =
        |it: &MetadataReplica| it.directory_id.parse::<TopicId>().map_or(0, |id| id.0.as_u128());
    let all = founders.iter().map(number).fold(0, |all, one| all ^ one);
    TopicId(Uuid::from_u128(all)).to_string()
}

/// The advice for a node that cannot be admitted, because the metadata cannot be changed.
const NO_LEADER: &str = "If this persists, the cluster's metadata has no leader: start the other nodes with \
                         their disks, and check the network between them. Only if most of them have lost \
                         their disks permanently, or have damaged metadata, run `vltava cluster recover \
                         --metadata` on an intact node for a plan. If \
                         no node is intact, follow \"Damaged metadata\" in docs/operate/troubleshooting.md";

/// Asks these members in turn for admission, until one of them agrees. They may include this node, which
/// rejects connections like any other that has no cluster yet.
///
/// Fails if another node with this id stays alive, or if this build is too old for the cluster.
async fn join(
    peers: &Peers,
    node: &NodeState,
    members: &[&str],
    address: &str,
    stage: &Stage,
) -> Result<Cluster, StartError> {
    stage.set("waiting for admission to the cluster; the log has the reason");
    let request = JoinCluster {
        node: NodeId(node.node_id),
        directory_id: node.directory_id.clone(),
        address: address.to_owned(),
        has_lost: has_lost_replica(node),
        newest: ClusterVersion::newest(),
    };
    // The last failure of each member, and when it first occurred.
    let mut failures = vec![(String::new(), Instant::now()); members.len()];
    loop {
        for (member, (last_failure, since)) in members.iter().zip(&mut failures) {
            let (failure, is_taken) = match peers.ask_at(member, &request).await {
                Ok(NodeDescription { cluster_id, controllers, version, .. }) => {
                    tracing::info!(cluster = cluster_id, "joined");
                    return Ok(Cluster { id: cluster_id, controllers, is_founder: false, version });
                }
                Err(PeerError::Rejected(it)) if it.code() == ErrorCode::UnsupportedVersion => {
                    return Err(StartError::NotAdmitted(it.reason));
                }
                Err(PeerError::Rejected(it)) if it.code() == ErrorCode::NotController => {
                    (format!("{}. {NO_LEADER}", it.reason), false)
                }
                Err(PeerError::Rejected(rejection)) => {
                    let is_taken = rejection.code() == ErrorCode::DuplicateBrokerRegistration;
                    (rejection.reason, is_taken)
                }
                Err(PeerError::NoResponse(error)) => (error.to_string(), false),
            };
            if failure != *last_failure {
                tracing::warn!(member, failure, "cannot join the cluster yet");
                *last_failure = failure;
                *since = Instant::now();
            } else if is_taken && since.elapsed() >= TAKEN_MAX {
                // Not earlier: the other node may have just died, and this one may be its replacement.
                return Err(StartError::NotAdmitted(failure));
            }
        }
        tokio::time::sleep(JOIN_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory_id(n: u128) -> String {
        TopicId(Uuid::from_u128(n)).to_string()
    }

    fn node(id: i32, n: u128) -> NodeState {
        NodeState { node_id: id, directory_id: directory_id(n), ..NodeState::default() }
    }

    fn described(n: u128, cluster: Option<&Cluster>) -> NodeDescription {
        NodeDescription {
            founders: [1, 2, 3].map(NodeId).into(),
            cluster_id: cluster.map_or_default(|it| it.id.clone()),
            directory_id: directory_id(n),
            controllers: cluster.map_or_default(|it| it.controllers.clone()),
            version: cluster.map_or(ClusterVersion::NEXT, |it| it.version),
        }
    }

    fn peers() -> BTreeMap<NodeId, String> {
        (1..=3).map(|id| (NodeId(id), format!("h{id}:1"))).collect()
    }

    #[test]
    fn all_founders_derive_the_same_cluster() {
        let mut others: BTreeMap<_, _> = [(NodeId(2), described(20, None))].into();
        assert_eq!(next_step(&node(1, 10), &peers(), &others), Step::Wait(vec![NodeId(3)]));
        others.insert(NodeId(3), described(30, None));
        let Step::Begin(first) = next_step(&node(1, 10), &peers(), &others) else { panic!() };
        let replicas: Vec<_> = first.controllers.iter().map(|it| it.replica.0).collect();
        assert_eq!((replicas, first.is_founder), (vec![1, 2, 3], true));
        let others = [(NodeId(1), described(10, Some(&first))), (NodeId(3), described(30, None))];
        let second = next_step(&node(2, 20), &peers(), &others.into());
        assert_eq!(second, Step::Begin(first.clone()), "it does not matter who was first");

        let other = NodeDescription { founders: [2, 3].map(NodeId).into(), ..described(30, None) };
        let others = [(NodeId(2), described(20, None)), (NodeId(3), other)];
        assert_eq!(next_step(&node(1, 10), &peers(), &others.into()), Step::Wait(vec![NodeId(3)]));

        let alone = [(NodeId(1), described(10, Some(&first)))];
        let late = Cluster { is_founder: false, ..first.clone() };
        assert_eq!(next_step(&node(2, 20), &peers(), &alone.clone().into()), Step::Begin(late));
        assert_eq!(
            next_step(&node(2, 21), &peers(), &alone.into()),
            Step::Join(NodeId(1)),
            "a new disk"
        );
    }

    #[test]
    fn new_node_joins_no_cluster_if_its_peers_belong_to_several() {
        let of = |n, id: &str| NodeDescription { cluster_id: id.to_owned(), ..described(n, None) };
        let step = |first| {
            let others = [(NodeId(1), of(10, first)), (NodeId(2), of(20, "ours"))];
            next_step(&node(3, 30), &peers(), &others.into())
        };
        assert_eq!(step("foreign"), Step::Ambiguous);
        assert_eq!(step("ours"), Step::Join(NodeId(1)));
    }

    /// A node, its directory, and its replica.
    type Member = (i32, u128, u64);

    const KNOWN: &[Member] = &[(1, 10, 1), (2, 20, 5), (3, 30, 7)];

    fn members(list: &[Member]) -> Vec<MetadataReplica> {
        let member = |&(id, directory, replica): &Member| MetadataReplica {
            replica: ReplicaId(replica),
            ..own(&node(id, directory), "there")
        };
        list.iter().map(member).collect()
    }

    fn second_node() -> NodeState {
        NodeState { controllers: members(KNOWN), ..node(2, 20) }
    }

    #[test]
    fn only_a_newer_list_proves_an_exclusion() {
        let proven = |list: &[Member]| proven_by(&members(list), &second_node(), ReplicaId(5));
        assert_eq!(proven(&[(1, 10, 8), (2, 20, 5)]), None);
        for older in [(1, 10, 1), (2, 21, 2), (2, 20, 2), (2, 21, 6)] {
            assert_eq!(proven(&[older]), None, "{older:?}");
        }
        assert_eq!(proven(&[(1, 10, 1), (2, 20, 8)]), Some(Exclusion::Replaced));
        assert_eq!(proven(&[(2, 21, 8)]), Some(Exclusion::Taken("there".to_owned())));
        assert_eq!(proven(&[(1, 10, 1), (4, 40, 8)]), Some(Exclusion::Removed));
    }

    #[test]
    fn a_removal_needs_the_agreement_of_the_remaining_members() {
        let is_removed = |lists: &[(i32, &[Member])]| {
            let lists = lists.iter().map(|(id, list)| (NodeId(*id), members(list))).collect();
            agreed_in(&lists, &second_node(), ReplicaId(5)) == Some(Exclusion::Removed)
        };
        let without: &[Member] = &[(1, 10, 1), (3, 30, 7)];
        assert!(is_removed(&[(1, without), (3, without)]));
        assert!(!is_removed(&[(1, without)]), "no majority has responded");
        assert!(!is_removed(&[(1, without), (3, KNOWN)]), "node 1 may lag");
        assert!(is_removed(&[(1, &[(1, 10, 1)]), (3, KNOWN)]), "node 3 was removed too");
        assert!(!is_removed(&[(1, KNOWN), (3, &[(1, 10, 1)])]), "node 3 lags");
        assert!(!is_removed(&[(1, KNOWN), (3, &[(3, 30, 3)])]), "node 3 has an outdated list");
    }

    #[test]
    fn a_node_that_was_alone_gets_an_address() {
        let addresses = |node: &NodeState, address| {
            let known = known_controllers(node, address);
            known.into_iter().map(|it| it.address).collect::<Vec<_>>()
        };
        let mut node = node(1, 10);
        node.controllers = vec![own(&node, "")];
        assert_eq!(addresses(&node, "one:9093"), ["one:9093"]);
        node.controllers = vec![own(&node, "one:9093"), own(&self::node(2, 20), "two:9093")];
        assert_eq!(addresses(&node, "new:9093"), ["new:9093", "two:9093"]);
        assert_eq!(addresses(&node, ""), ["one:9093", "two:9093"], "it was not named again");
    }

    #[test]
    fn founders_that_were_replaced_found_another_cluster() {
        let id = |numbers: [u128; 3]| {
            let others = [
                (NodeId(2), described(numbers[1], None)),
                (NodeId(3), described(numbers[2], None)),
            ];
            match next_step(&node(1, numbers[0]), &peers(), &others.into()) {
                Step::Begin(cluster) => cluster.id,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(id([1, 2, 4]), directory_id(7));
        assert_ne!(id([1, 2, 4]), id([1, 8, 4]));
    }
}
