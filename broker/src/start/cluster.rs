//! How a node takes part in its cluster: its address for other nodes, its registration, and
//! its replica of group 0.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use vltava_base::clock::Clock;
use vltava_base::resources::Resources;
use vltava_base::supervisor::Supervisor;
use vltava_base::tasks::{self, Task};
use vltava_client::net::TcpListener;
use vltava_metadata::MetadataImage;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::broker::{Flags, HostPort, host_and_port};
use vltava_metadata::config::topic::TopicConfig;
use vltava_metadata::decide::ControlError;
use vltava_metadata::image::{BrokerInfo, PartitionImage};
use vltava_metadata::security::Policy;
use vltava_node::controller::Controller;
use vltava_node::controller::loader::MetadataLoader;
use vltava_node::log_dir::{LogDir, OpenError};
use vltava_node::partition::{Identity, Partition};
use vltava_node::partitions::Partitions;
use vltava_node::peers::Peers;
use vltava_node::peers::directory_key::DirectoryKey;
use vltava_node::peers::identity::NodeIdentity;
use vltava_node::peers::listener;
use vltava_node::peers::tls::NodeTls;
use vltava_pipelines::crash_file;
use vltava_protocol::ids::{METADATA_TOPIC, NodeId, PartitionIndex, TopicId, TopicPartition};
use vltava_storage::ids::ReplicaId;
use vltava_storage::node::MetadataReplica;
use vltava_storage::recovery::RecoverError;

use super::founding::{self, Cluster, Exclusion};
use super::obstacles::Obstacle;
use super::stage::Stage;
use super::{StartError, listeners};
use crate::peer_handlers::PeerHandlers;

/// The pause between two attempts to listen at this node's host name.
const RESOLVE_PAUSE: Duration = Duration::from_millis(500);
/// The pause between two attempts to register.
const REGISTER_PAUSE: Duration = Duration::from_millis(500);
/// How long the links of a starting node may need to try all addresses of the other nodes.
const LINKS_WAIT: Duration = Duration::from_millis(500);
const LINKS_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Binds the listener for other nodes, if there is one. Also returns the [address](own_address) at which they
/// reach it.
///
/// If that is a host name in `--peers`, waits until it resolves to an address of this machine: the name of a
/// new container may be published late, or still have the address of the previous one.
pub(super) async fn bind(
    config: &BrokerConfig,
    policy: &Policy,
    stage: &Stage,
) -> Result<(Option<TcpListener>, String), StartError> {
    let Flags { cluster, node_id, .. } = &config.flags;
    let own = cluster.peers.get(node_id).filter(|_| cluster.listen_peers.is_none());
    let is_name = own.is_some_and(|own| own.parse::<SocketAddr>().is_err());
    let is_pending = |error: &StartError| match error {
        StartError::PeerAddress { .. } => true,
        StartError::Listen { source, .. } => source.kind() == io::ErrorKind::AddrNotAvailable,
        _ => false,
    };
    let mut last_failure = String::new();
    loop {
        let failure = match bind_now(config, policy) {
            Err(error) if is_name && is_pending(&error) => error.to_string(),
            bound => return bound,
        };
        if failure != last_failure {
            let text = "waiting until this node's name in --peers resolves to this machine";
            tracing::warn!(failure, "{text}");
            stage.set(text);
            last_failure = failure;
        }
        tokio::time::sleep(RESOLVE_PAUSE).await;
    }
}

fn bind_now(
    config: &BrokerConfig,
    policy: &Policy,
) -> Result<(Option<TcpListener>, String), StartError> {
    let address = address(&config.flags)?;
    check_links(config, policy, address)?;
    let option =
        if config.flags.cluster.listen_peers.is_some() { "--listen-peers" } else { "--peers" };
    let listener =
        address.map(|address| listeners::listen_or_simulate(option, address)).transpose()?;
    let own_address = own_address(&config.flags, listener.as_ref())?;
    Ok((listener, own_address))
}

/// The address at which this node listens for other nodes, if it does.
pub(super) fn address(flags: &Flags) -> Result<Option<SocketAddr>, StartError> {
    let cluster = &flags.cluster;
    if cluster.listen_peers.is_some() || cluster.peers.is_empty() {
        return Ok(cluster.listen_peers);
    }
    let own = cluster.peers.get(&flags.node_id).ok_or(StartError::NotAmongPeers(flags.node_id))?;
    let unknown = |source| StartError::PeerAddress { address: own.clone(), source };
    let mut found = own.to_socket_addrs().map_err(unknown)?;
    found.next().map(Some).ok_or_else(|| unknown(io::ErrorKind::NotFound.into()))
}

/// The address at which other nodes reach this one; empty if it does not listen for them.
fn own_address(flags: &Flags, listener: Option<&TcpListener>) -> Result<String, StartError> {
    if let Some(own) = flags.cluster.peers.get(&flags.node_id) {
        return Ok(own.clone());
    }
    let local = listener.and_then(|listener| listener.local_addr().ok());
    match (local, &flags.advertise) {
        (None, _) => Ok(String::new()),
        (Some(local), _) if !local.ip().is_unspecified() => Ok(local.to_string()),
        (Some(local), Some((host, _))) => Ok(host_and_port(host, local.port())),
        (Some(local), None) => Err(StartError::Anywhere(local)),
    }
}

/// The address of this node for clients. If it is a wildcard address such as `0.0.0.0`, uses the host at
/// which other nodes reach this one.
pub(super) fn advertised(flags: &Flags, listened: SocketAddr, own_address: &str) -> HostPort {
    let listened = || (listened.ip().to_string(), listened.port());
    let (host, port) = flags.advertise.clone().unwrap_or_else(listened);
    let is_anywhere = host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_unspecified());
    match own_address.rsplit_once(':') {
        Some((known, _)) if is_anywhere => (known.trim_matches(['[', ']']).to_owned(), port),
        _ => (host, port),
    }
}

/// Prepares the connections to other nodes, with the identity of this one. None are open yet.
pub(super) fn peers(
    log_dir: &LogDir,
    config: &BrokerConfig,
    clock: &Arc<Clock>,
    resources: &Arc<Resources>,
    supervisor: &Arc<Supervisor>,
) -> Result<Arc<Peers>, StartError> {
    let tls = node_tls(config)?;
    let node = log_dir.node();
    let crashes = crash_file::open(&config.flags.data_dir);
    let own = NodeIdentity {
        cluster_id: node.cluster_id.clone(),
        node: node.node_id,
        directory_id: node.directory_id.clone(),
        broker_epoch: node.directory_epoch,
        directory_epoch: node.directory_epoch,
        address: String::new(),
        crashes: crashes.own(),
        key: tls.as_ref().map(NodeTls::public_key),
    };
    let peers = Peers::new(own, clock.clone(), crashes, tls);
    peers.set_resources(resources.clone());
    peers.set_supervisor(supervisor.clone());
    peers.set_timeout_ms(config.cluster_node_timeout_ms.unsigned_abs());
    peers.learn_keys(&node.controllers);
    peers.configure_addresses(config.flags.cluster.peers.clone());
    Ok(peers)
}

/// Fails the start if ACL rules are enforced, but any machine could bypass them by connecting as a node.
fn check_links(
    config: &BrokerConfig,
    policy: &Policy,
    address: Option<SocketAddr>,
) -> Result<(), StartError> {
    let is_open = address.is_some_and(|address| !address.ip().is_loopback());
    if !is_open || !policy.is_enforced || policy.is_dry_run {
        return Ok(());
    }
    if config.cluster_secret_file.is_none() {
        return Err(StartError::OpenLinks);
    }
    if config.cluster_tls_optional {
        tracing::warn!("nodes without the secret are accepted: remove cluster.tls.optional");
    }
    Ok(())
}

/// The settings for TLS between nodes, if there is a secret.
fn node_tls(config: &BrokerConfig) -> Result<Option<NodeTls>, StartError> {
    let Some(path) = config.cluster_secret_file.clone() else { return Ok(None) };
    let key = DirectoryKey::open(&config.flags.data_dir).map_err(StartError::DirectoryKey)?;
    let tls = NodeTls::open((&path).into(), config.cluster_tls_optional, key);
    tls.map(Some).map_err(|source| StartError::NodeTls { path, source })
}

/// Finds the cluster, and opens this node's replica of group 0. If the replica is damaged, the node gets a
/// new one from the others.
///
/// **Invariant:** the node gives up a damaged replica only once the others have a leader, because it may be
/// the last one. Until then, the replica takes no part in Raft, as if the node were down, and the next start
/// tries it again.
pub(super) async fn take_part(
    partitions: &Arc<Partitions>,
    peers: &Arc<Peers>,
    flags: &Flags,
    address: &str,
    stage: &Stage,
) -> Result<(Cluster, Arc<Partition>), StartError> {
    let log_dir = partitions.log_dir();
    let mut lost = None;
    loop {
        let cluster =
            founding::find(peers, &log_dir.node(), &flags.cluster, address, stage).await?;
        stage.set("loading the metadata and opening the partitions");
        let Some(replica) = own_replica(peers, &cluster) else {
            let is_there = cluster.controllers.iter().any(|it| it.node == peers.own_id().0);
            return Err(if is_there {
                StartError::old_copy(peers, log_dir).await
            } else {
                StartError::exclusion(Exclusion::Removed, peers, log_dir).await
            });
        };
        log_dir.version.raise(cluster.version).map_err(Obstacle::from)?;
        let has_others = cluster.controllers.len() > 1;
        let damage = match open_group_zero(partitions, peers, &cluster, replica) {
            Err(OpenError::Recover(damage @ RecoverError::Damaged { .. })) if has_others => {
                damage.to_string()
            }
            opened => {
                let partition = opened?;
                let Some(damage) = has_others.then(|| partition.find_damage()).flatten() else {
                    if let Some(lost) = lost {
                        log_dir.remove_lost_controller(lost, replica);
                    }
                    partitions.insert_group(partition.clone());
                    start_group_zero(&partition, peers, &cluster);
                    return Ok((cluster, partition));
                };
                damage.to_string()
            }
        };
        tracing::error!(
            damage,
            "this node's metadata is damaged; fetching it from other nodes. If none has it intact, follow \
             \"Damaged metadata\" in docs/operate/troubleshooting.md"
        );
        *log_dir.damaged_controller.lock() = Some(replica);
        founding::await_controller(peers, &log_dir.node(), &flags.cluster, address, stage).await?;
        log_dir.lose_controller();
        lost = Some(replica);
    }
}

/// Starts this node's replica of group 0, which is the only one that may have to elect a leader before the
/// links are up.
fn start_group_zero(group_zero: &Arc<Partition>, peers: &Peers, cluster: &Cluster) {
    if cluster.is_founder && cluster.controllers.len() > 1 {
        // Not the first one that is alive: at this point each node only sees itself, and votes would split.
        group_zero.set_first_candidate(cluster.controllers[0].replica);
    }
    let mut links = peers.opened_links();
    group_zero.start();
    let group_zero = Arc::downgrade(group_zero);
    let watchdog = peers.watchdog("elect a controller");
    tasks::spawn(async move {
        while links.changed().await.is_ok()
            && let Some(group_zero) = group_zero.upgrade()
        {
            watchdog.survive(|| group_zero.on_link_opened());
        }
    });
}

/// This node's replica of group 0.
fn own_replica(peers: &Peers, cluster: &Cluster) -> Option<ReplicaId> {
    let own = peers.own();
    let is_own =
        |it: &&MetadataReplica| (it.node, &it.directory_id) == (own.node, &own.directory_id);
    let found = cluster.controllers.iter().find(is_own);
    found.map(|it| it.replica)
}

/// Opens this node's replica of group 0, and connects to the other nodes.
fn open_group_zero(
    partitions: &Arc<Partitions>,
    peers: &Arc<Peers>,
    cluster: &Cluster,
    replica: ReplicaId,
) -> Result<Arc<Partition>, OpenError> {
    let log_dir = partitions.log_dir();
    peers.join_cluster(&cluster.id);
    log_dir.save_cluster(&cluster.id, cluster.controllers.clone(), cluster.is_founder);
    let homes = cluster.controllers.iter().map(|it| (it.replica, NodeId(it.node))).collect();
    let mut image = PartitionImage::new(homes);
    // Once the metadata is known, it determines which replicas take part.
    image.target = Vec::new();
    if !cluster.is_founder {
        image.founders = Vec::new();
    }
    let tp = TopicPartition { topic: METADATA_TOPIC.into(), partition: PartitionIndex(0) };
    let identity = Identity { tp, topic_id: TopicId::ZERO, replica };
    log_dir.remove_lost_controllers(replica);
    let partition = partitions.open(identity, &image, &Arc::new(TopicConfig::of_metadata()))?;
    peers.learn_keys(&cluster.controllers);
    peers.set_addresses(&addresses(&cluster.controllers));
    Ok(partition)
}

fn addresses(members: &[MetadataReplica]) -> BTreeMap<NodeId, String> {
    members.iter().map(|member| (NodeId(member.node), member.address.clone())).collect()
}

fn is_listed(replica: ReplicaId, image: &MetadataImage) -> bool {
    image.controllers.members.iter().any(|it| it.replica == replica)
}

/// Applies changes of the controllers to the links between nodes, the data directory, and group 0.
pub(super) fn observe_controllers(
    loader: &MetadataLoader,
    controller: &Arc<Controller>,
    partitions: &Arc<Partitions>,
    peers: &Arc<Peers>,
) {
    let group_zero = controller.group_zero().clone();
    let partitions = partitions.clone();
    let peers = peers.clone();
    loader.subscribe(move |before, image| {
        if before.controllers == image.controllers || image.controllers.members.is_empty() {
            return;
        }
        let members = &image.controllers.members;
        peers.learn_keys(members);
        peers.set_addresses(&addresses(members));
        // A record that cannot be applied may end the replay before this node's admission. With that list, it
        // would consider itself removed at its next start.
        if is_listed(group_zero.replica_id(), before) || is_listed(group_zero.replica_id(), image) {
            partitions.log_dir().save_controllers(members.clone());
        }
        let config = Arc::new(TopicConfig::of_metadata());
        partitions.apply_group_image(&group_zero, &image.controllers.partition(), config);
    });
}

/// Reconciles the replicas on this node with the metadata, starting where the metadata contains the id of
/// this node's directory. Earlier replicas were on the disk of another node with the same id.
pub(super) fn observe_topics(
    loader: &MetadataLoader,
    partitions: &Arc<Partitions>,
    own: &NodeIdentity,
) {
    let partitions = partitions.clone();
    let own = own.clone();
    let is_known = AtomicBool::new(false);
    loader.subscribe(move |before, image| {
        let known = image.controllers.directory_id(own.node_id());
        if is_known.load(Ordering::Relaxed) {
            partitions.reconcile(before, image);
        } else if known.is_none_or(|known| known == own.directory_id) {
            is_known.store(true, Ordering::Relaxed);
            partitions.reconcile(&MetadataImage::default(), image);
        }
    });
}

/// Starts the listener for other nodes, if there is one.
pub(super) fn listen(
    listener: Option<TcpListener>,
    peers: &Arc<Peers>,
    partitions: &Arc<Partitions>,
    flags: &Flags,
    address: &str,
) -> (Option<Task>, Arc<PeerHandlers>) {
    peers.listens_at(address);
    let founders = flags.cluster.peers.keys().copied().collect();
    let handlers = PeerHandlers::new(partitions, peers, address, founders);
    let failures = partitions.log_dir().failures.clone();
    let start = |listener| listener::start(listener, peers.clone(), handlers.clone(), failures);
    (listener.map(start), handlers)
}

/// Runs a step of the start that may wait for other nodes. Fails as soon as one of them rejects this node as
/// an older copy, because its links then stay closed.
pub(super) async fn unless_old_copy<T>(
    peers: &Peers,
    log_dir: &LogDir,
    step: impl Future<Output = Result<T, StartError>>,
) -> Result<T, StartError> {
    tokio::select! {
        biased;
        true = peers.is_old_copy() => Err(StartError::old_copy(peers, log_dir).await),
        result = step => result,
    }
}

/// Whether this build supports all records of the metadata so far. If not, a newer build is needed. Until
/// then, the node runs without serving partitions, so that operators and clients can find out why.
pub(super) async fn can_follow(
    loader: &MetadataLoader,
    group_zero: &Partition,
    peers: &Arc<Peers>,
    log_dir: &LogDir,
) -> Result<bool, StartError> {
    let committed = group_zero.view().high_watermark.max(log_dir.node().followed);
    let loading = async {
        tokio::select! {
            reached = loader.reached(committed) => Ok(reached),
            exclusion = founding::exclusion(peers, log_dir, group_zero.replica_id()) => {
                Err(StartError::exclusion(exclusion, peers, log_dir).await)
            }
        }
    };
    match unless_old_copy(peers, log_dir, loading).await? {
        Ok(()) => Ok(true),
        Err(failure) if failure.is_final() => Ok(false),
        Err(failure) => Err(failure.into()),
    }
}

/// Registers this node with its cluster as soon as there is a controller. Canceled on drop.
#[derive(Debug, Default)]
pub(super) struct Registering {
    _task: Option<Task>,
    /// `None` if the node was registered before the task was needed.
    end: Option<watch::Receiver<Option<End>>>,
}

/// How a registration ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum End {
    Registered,
    /// The metadata needs a newer build. The node reports this on `/health`, and serves no partitions.
    TooOld,
    /// The cluster has removed or replaced this node, or its replica of the metadata.
    Excluded(Exclusion),
}

impl Registering {
    /// Starts the registration. A single-node cluster is registered when this returns.
    pub(super) async fn start(
        controller: &Arc<Controller>,
        (loader, partitions, peers): (&Arc<MetadataLoader>, &Arc<Partitions>, &Arc<Peers>),
        cluster: &Cluster,
        info: BrokerInfo,
    ) -> Result<Self, ControlError> {
        let members = cluster.controllers.clone();
        if members.len() == 1 {
            controller.register(&cluster.id, &members, &info).await?;
            return Ok(Self::default());
        }
        let (sender, end) = watch::channel(None);
        let replica = controller.group_zero().replica_id();
        let controller = controller.clone();
        let cluster_id = cluster.id.clone();
        let loader = loader.clone();
        let log_dir = partitions.log_dir().clone();
        let peers = peers.clone();
        let watchdog = peers.watchdog("register with its cluster");
        let registering = async move {
            let mut last_failure = String::new();
            loop {
                let error =
                    match watchdog.catch(controller.register(&cluster_id, &members, &info)).await {
                        Some(Ok(())) => return End::Registered,
                        Some(Err(error)) => error,
                        None => {
                            watchdog.pause().await;
                            continue;
                        }
                    };
                if loader.failure().is_some_and(|failure| failure.is_final()) {
                    return End::TooOld;
                }
                let failure = error.to_string();
                if failure != last_failure {
                    tracing::warn!(
                        failure,
                        "cannot register yet: waiting for a majority of the cluster"
                    );
                    last_failure = failure;
                }
                tokio::time::sleep(REGISTER_PAUSE).await;
            }
        };
        let task = tasks::spawn(async move {
            let end = tokio::select! {
                end = registering => end,
                exclusion = founding::exclusion(&peers, &log_dir, replica) => End::Excluded(exclusion),
            };
            sender.send_replace(Some(end));
        });
        Ok(Self { _task: Some(Task::new(task)), end: Some(end) })
    }

    /// Waits until the metadata names this node's `replica` of group 0, unless the registration fails. With
    /// older metadata, the node would deny that topics exist, and accept users and permissions that were
    /// removed.
    pub(super) async fn await_admission(&self, loader: &MetadataLoader, replica: ReplicaId) {
        let is_admitted = || is_listed(replica, &loader.image());
        if is_admitted() {
            return;
        }
        tracing::info!("waiting for the cluster's metadata before serving clients");
        tokio::select! {
            () = loader.until(is_admitted) => {}
            End::TooOld | End::Excluded(_) = self.ended() => {}
        }
    }

    /// Fails if the other nodes know that the cluster has continued without this node's replica `group_zero`,
    /// and waits while they know another process as this node. This node would acknowledge records in
    /// replicas that the cluster does not use.
    ///
    /// It returns early if the other nodes accept the registration.
    pub(super) async fn check_membership(
        &self,
        peers: &Arc<Peers>,
        log_dir: &LogDir,
        group_zero: &Partition,
        stage: &Stage,
    ) -> Result<(), StartError> {
        let replica = group_zero.replica_id();
        let votes_alone = || group_zero.voters() == [replica];
        let registration = async {
            let end = self.ended().await;
            // The only voter registers without the other nodes, so that proves nothing.
            (end != End::Registered || !votes_alone()).then_some(end)
        };
        let asking = async {
            // Any other node gives its links enough time, because it waits for a leader.
            let deadline = Instant::now() + LINKS_WAIT;
            while votes_alone() && !peers.are_all_alive() && Instant::now() < deadline {
                tokio::time::sleep(LINKS_POLL_INTERVAL).await;
            }
            while peers.is_duplicate() {
                stage.set("waiting until no other process runs with this node's id");
                tokio::time::sleep(REGISTER_PAUSE).await;
            }
            founding::check_exclusion(peers, log_dir, replica).await
        };
        let exclusion = tokio::select! {
            biased;
            Some(end) = registration => match end {
                End::Excluded(exclusion) => Some(exclusion),
                End::Registered | End::TooOld => None,
            },
            exclusion = asking => exclusion,
        };
        match exclusion {
            Some(exclusion) => Err(StartError::exclusion(exclusion, peers, log_dir).await),
            None => Ok(()),
        }
    }

    /// Waits for the end of the registration.
    pub(super) async fn ended(&self) -> End {
        let Some(mut end) = self.end.clone() else { return End::Registered };
        // The task only ends without a result if the node stops.
        let end = end.wait_for(Option::is_some).await.map(|end| end.clone());
        end.ok().flatten().unwrap_or(End::Registered)
    }
}
