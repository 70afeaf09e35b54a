//! Starts and stops a node, in the right order. This module connects all parts of the broker; only the
//! command line and embedding programs use it.
//!
//! Starting first acquires everything that can be rejected, the ports and the lock on the directory, and
//! only then writes. A node of a cluster serves its partitions before most other nodes are up, and
//! [registers](RunningNode::registered) once they are. Stopping closes the logs and marks the directory as
//! clean, so that the next start knows that no page-cache topic has lost its latest records.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use vltava_access::Node;
use vltava_access::background::audit;
use vltava_access::commit::Commits;
use vltava_access::freshness::Freshness;
use vltava_access::listener::Server;
use vltava_access::registry::RegistryRuntime;
use vltava_access::validation::Validator;
use vltava_access::verdict::VerdictSource;
use vltava_base::clock::Clock;
use vltava_base::limits::producers::ProducerLimit;
use vltava_base::limits::quotas::ClientQuotas;
use vltava_base::resources::Resources;
use vltava_base::supervisor::Supervisor;
use vltava_base::tasks::{self, Task};
use vltava_base::telemetry::metrics::Metrics;
#[cfg(feature = "otlp")]
use vltava_base::telemetry::otlp::Otlp;
use vltava_kafka::connection::DRAIN_MS_MAX;
use vltava_kafka::handlers;
use vltava_metadata::config::ConfigError;
use vltava_metadata::config::broker::BrokerConfig;
use vltava_metadata::config::listeners::Listener;
use vltava_metadata::decide::ControlError;
use vltava_metadata::image::BrokerInfo;
use vltava_metadata::limits::UserLimits;
use vltava_metadata::live_config::LiveConfig;
use vltava_metadata::security::Policy;
use vltava_monitor::collect::Collector;
use vltava_node::Kernel;
use vltava_node::audit::Audit;
use vltava_node::background::leader_balance;
use vltava_node::background::rollout::Rollout;
use vltava_node::background::threads::Threads;
use vltava_node::controller::Controller;
use vltava_node::controller::loader::{FollowError, MetadataLoader};
use vltava_node::log_dir::{LogDir, LogDirError, OpenError, OpenedLogDir};
use vltava_node::partition::{Partition, Waiter};
use vltava_node::partitions::Partitions;
use vltava_node::peers::Peers;
use vltava_node::peers::tls::NodeTlsError;
use vltava_node::router::Router;
use vltava_objects::Objects;
use vltava_objects::object_store::{ObjectStores, read_keys};
use vltava_pipelines::Pipelines;
use vltava_pipelines::indexes::Indexes;
use vltava_pipelines::workers::Workers;
use vltava_postgres::PostgresServer;
use vltava_protocol::ids::NodeId;
use vltava_security::guesses::Guesses;
use vltava_security::issued::IssueError;
use vltava_security::oauth::IdentityProvider;
use vltava_security::secrets::SecretError;
use vltava_security::tls::TlsError;
use vltava_storage::disk::mapped::{DirLock, LockError};
use vltava_storage::flusher::Flusher;
use vltava_streams::Runtime;
use vltava_web::http::HttpServer;
pub use vltava_web::rest::SealedTopics;

use self::background::Services;
use self::founding::{Cluster, Exclusion};
use self::obstacles::Obstacle;
pub use self::obstacles::check_directory;
use self::pages::Pages;
use self::stage::Stage;
use self::stall_responder::{Sockets, StallResponder};
use self::tls::Tls;
pub use crate::faults::Faults;

mod background;
mod certificate;
mod cluster;
mod coordinators;
mod directory;
mod failure;
mod first_user;
mod founding;
mod listeners;
mod obstacles;
mod pages;
mod stage;
mod stall_responder;
mod tls;

/// How long the threads of the pipelines may take to stop.
const STREAM_THREADS_MAX: Duration = Duration::from_secs(10);
/// How long the start of a single-node cluster waits for group 0 to elect its leader.
const GROUP_ZERO_WAIT: Duration = Duration::from_secs(30);
/// How long the start waits until the replicas have found their leaders, before clients can connect.
const SETTLE_WAIT: Duration = Duration::from_secs(5);

/// What an operator should do with a data directory that the cluster does not accept any more.
const ADVICE_MOVE: &str = "move the data directory aside and keep it, because it may have the only copy of a \
     partition; `vltava log dump --records DIR/logs/*/*.log` prints its records. With an empty directory and \
     --join, the node copies the partitions that other nodes have";
const ADVICE_KEEP: &str = "keep the data directory for now: most of the other nodes are unreachable, and may lack some \
     of its data. Start them first";

/// Why a node did not start. Each message is one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port is in use, or this process may not use it.
    #[error("cannot listen on {addr}: {source}; {option} sets this address")]
    Listen { option: &'static str, addr: SocketAddr, source: io::Error },
    /// Another broker uses the directory.
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error("cannot use workers.truststore.location: {0}")]
    WorkerTruststore(String),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("cannot use store.key.file: {0}")]
    StoreKeys(SecretError),
    #[error("cannot accept tokens: {0}")]
    Tokens(String),
    #[error("cannot use the data directory {}: {source}", dir.display())]
    Disk { dir: PathBuf, source: io::Error },
    #[error(transparent)]
    LogDir(#[from] LogDirError),
    #[error("cannot open the cluster's metadata log: {0}")]
    GroupZero(#[from] OpenError),
    #[error("cannot read the cluster's metadata: {0}")]
    Metadata(#[from] FollowError),
    #[error("cannot register with the cluster: {0}")]
    Register(#[from] ControlError),
    #[error("the cluster's metadata log has no leader after {0:?}")]
    NoController(Duration),
    /// `--peers` must contain this node, too, because it says where to listen.
    #[error("--peers has no address for this node (node {0})")]
    NotAmongPeers(NodeId),
    #[error("cannot resolve the peer address {address}: {source}")]
    PeerAddress { address: String, source: io::Error },
    #[error(
        "other nodes cannot reach this one at {0}: give --listen-peers an address of this \
         machine, or set --advertise"
    )]
    Anywhere(SocketAddr),
    /// Another node has this node's id, or the cluster has a newer version.
    #[error("{0}")]
    NotAdmitted(String),
    /// The cluster has replaced the data in this node's directory. Contains the reason, and what to do.
    #[error("{0}: {1}")]
    Out(String, &'static str),
    /// This node's replica of group 0 cannot be used any more.
    #[error(
        "this node's metadata is damaged or outdated: restart the node to fetch it from the \
         other nodes"
    )]
    LostMetadata,
    #[error(
        "User:ANONYMOUS cannot be a super user, because listener {0} is open to other machines"
    )]
    AnonymousSuperUser(String),
    #[error(
        "listener {0} uses TLS: set ssl.keystore.location to PEM files with a certificate and its key"
    )]
    NoCertificate(String),
    #[error(transparent)]
    Certificate(#[from] TlsError),
    #[error(
        "authorizer.class.name protects nothing while every machine can join as a node: set cluster.secret.file"
    )]
    OpenLinks,
    #[error("cannot issue this node's certificate: {0}")]
    Issue(#[from] IssueError),
    #[error("cannot use the key of the data directory: {0}")]
    DirectoryKey(#[source] io::Error),
    #[error("cluster.first.user.file: {0}")]
    FirstUser(String),
    #[error("cluster.secret.file: {path}: {source}")]
    NodeTls { path: String, source: NodeTlsError },
    #[error("cannot start a thread: {0}")]
    Thread(#[source] io::Error),
    #[error(transparent)]
    Obstacle(#[from] Obstacle),
}

impl StartError {
    /// The error for a node that the cluster has removed or replaced, or whose metadata
    /// replica it has replaced.
    async fn exclusion(exclusion: Exclusion, peers: &Peers, log_dir: &LogDir) -> Self {
        let node = peers.own_id();
        let reason = match exclusion {
            Exclusion::Removed => format!("node {node} was removed from the cluster"),
            Exclusion::Taken(address) => format!(
                "another node {node}, at {address}, replaced this one while it was down; each \
                 node needs a unique id"
            ),
            Exclusion::Replaced => {
                log_dir.lose_controller();
                return Self::LostMetadata;
            }
        };
        Self::out(reason, peers, log_dir).await
    }

    /// The error for a directory that is an old copy. Makes it unusable, unless too few other nodes
    /// are up to have all data.
    async fn old_copy(peers: &Peers, log_dir: &LogDir) -> Self {
        let out = Self::out(old_copy_reason(peers.own_id()), peers, log_dir).await;
        if matches!(out, Self::Out(_, ADVICE_MOVE)) {
            log_dir.forfeit();
        } else {
            // Otherwise, the copy would reach the epoch of the original after enough restarts.
            log_dir.lower_epoch(peers.own().broker_epoch.saturating_sub(1));
        }
        out
    }

    async fn out(reason: String, peers: &Peers, log_dir: &LogDir) -> Self {
        let is_filled = founding::can_be_filled(peers, &log_dir.node()).await;
        Self::Out(reason, if is_filled { ADVICE_MOVE } else { ADVICE_KEEP })
    }
}

fn old_copy_reason(node: NodeId) -> String {
    format!(
        "node {node} was started from an outdated copy of its data, and has lost the votes and \
         acknowledgements that it has sent since"
    )
}

/// A running node, with everything that must be stopped on shutdown.
#[derive(Debug)]
pub struct RunningNode {
    node: Arc<Node>,
    /// With their listeners, as configured.
    servers: Vec<(Arc<Listener>, Server)>,
    stall_responder: StallResponder,
    pages: Pages,
    services: Services,
    following: Task,
    registering: cluster::Registering,
    peer_listener: Option<Task>,
    threads: Threads,
    lock: Option<DirLock>,
}

/// Starts a node. When this returns, clients can connect.
///
/// The future is boxed so that it is compiled here, with this crate's optimizations, and not again in each
/// crate that awaits it.
pub fn start(
    config: BrokerConfig,
    sealed: SealedTopics,
) -> Pin<Box<dyn Future<Output = Result<RunningNode, StartError>>>> {
    start_with_faults(config, sealed, Faults::default())
}

/// Like [`start`], on a machine with simulated faults.
pub fn start_with_faults(
    config: BrokerConfig,
    sealed: SealedTopics,
    faults: Faults,
) -> Pin<Box<dyn Future<Output = Result<RunningNode, StartError>>>> {
    Box::pin(start_node(config, sealed, faults))
}

async fn start_node(
    mut config: BrokerConfig,
    sealed: SealedTopics,
    faults: Faults,
) -> Result<RunningNode, StartError> {
    obstacles::check_directory(&config.flags.data_dir)?;
    let policy = Policy::of(&config);
    let clock = faults.clock.clone();
    let listeners = listeners::bind(&config, &policy)?;
    let supervisor = Arc::new(Supervisor::default());
    let tls = Tls::open(&config, &listeners, &clock, &supervisor)?;
    let (pages, stage) = Pages::bind(&mut config, tls.http.clone())?;
    let config = Arc::new(config);
    let flags = &config.flags;
    let (peer_listener, own_address) = cluster::bind(&config, &policy, &stage).await?;
    let sockets = Sockets::duplicate(pages[0].as_ref(), peer_listener.as_ref())?;
    let (OpenedLogDir { log_dir, flusher }, lock) = directory::open(flags, &faults, &stage)?;
    let addresses = listeners::addresses(&listeners, &pages, peer_listener.as_ref());
    let resources = Arc::new(Resources::new(&config));
    let workers = workers(&config, addresses, &clock, &resources)?;
    let metrics = Arc::new(Metrics::new(handlers::name_of));
    let peers = cluster::peers(&log_dir, &config, &clock, &resources, &supervisor)?;
    let partitions = partitions(&config, &log_dir, &peers, &metrics);
    let threads = threads(flusher, &partitions, &metrics, &supervisor)?;
    let (peer_listener, peer_handlers) =
        cluster::listen(peer_listener, &peers, &partitions, flags, &own_address);
    let (cluster, group_zero) =
        cluster::take_part(&partitions, &peers, flags, &own_address, &stage).await?;
    wait_for_sole_leader(&cluster, &group_zero).await?;
    let (loader, following) = follow(&group_zero, partitions.clone());
    let can_follow = cluster::can_follow(&loader, &group_zero, &peers, &log_dir).await?;
    let controller = controller(group_zero, &loader, &partitions, &peers, &clock, &config);
    let live_config = Arc::new(LiveConfig::new(config.clone()));
    let limits = user_limits(&live_config, &resources, clock.clone());
    let groups = coordinators::groups(&config, &partitions, &clock, limits.clone());
    let markers = coordinators::markers(&controller, &groups, &partitions, &peers, &clock);
    let kernel = Arc::new(Kernel {
        node_id: flags.node_id,
        cluster_id: cluster.id.clone(),
        config: config.clone(),
        router: Router::new(partitions.clone(), peers.clone()),
        transactions: coordinators::transactions(&config, &markers, limits.clone()),
        quotas: Arc::new(ClientQuotas::new(&config)),
        rollout: Rollout::default(),
        issued: tls.issued.clone(),
        metadata: loader,
        live_config,
        clock,
        metrics,
        supervisor,
        resources,
        partitions,
        peers,
        controller,
        groups,
        markers,
        policy,
    });
    let hosts = certificate::advertised(flags, &listeners, &own_address);
    let node = add_features(kernel, limits, workers, &sealed, &tls, hosts)?;
    let collector = Collector::new(&node);
    peer_handlers.serve(&node, &collector);
    let info = listeners::broker_info(&node.config, &listeners, &own_address);
    let observing = observe_metadata(&node, &cluster, info, can_follow, &stage);
    let registering = cluster::unless_old_copy(&node.peers, &log_dir, observing).await?;
    let services = Services::start(&node, &collector);
    let servers = listeners::serve(listeners, |it, access| tls.of(it, access), &node, &faults)?;
    let pages = Pages::serve(pages, stage, &node, &collector, &tls, sealed).await?;
    Ok(RunningNode {
        stall_responder: StallResponder::start(&node, sockets, &servers, &pages, &tls)?,
        node,
        servers,
        pages,
        services,
        following,
        registering,
        peer_listener,
        threads,
        lock,
    })
}

fn add_features(
    kernel: Arc<Kernel>,
    limits: Arc<UserLimits>,
    workers: Arc<Workers>,
    sealed: &SealedTopics,
    tls: &Tls,
    tls_hosts: Vec<(String, String)>,
) -> Result<Arc<Node>, StartError> {
    let Kernel { config, clock, metrics, supervisor, resources, .. } = &*kernel;
    let stores = open_stores(config, metrics)?;
    #[cfg(feature = "otlp")]
    let failures = &kernel.partitions.log_dir().failures;
    Ok(Arc::new(Node {
        #[cfg(feature = "otlp")]
        otlp: Otlp::start(kernel.node_id, metrics, clock, failures, supervisor),
        registry: RegistryRuntime::new(&kernel),
        pipelines: Arc::new(Pipelines::new(config, resources, supervisor)),
        indexes: Indexes::default(),
        objects: Arc::new(Objects::new(kernel.clone(), stores)),
        producer_limit: ProducerLimit::new(resources.bytes()),
        validator: Validator::default(),
        commits: Commits::new(sealed.keys().cloned().collect()),
        freshness: Freshness::default(),
        audit: Audit::new(config, clock.clone(), metrics.audit.clone()),
        guesses: Guesses::of(config),
        verdict: VerdictSource::default(),
        identity_provider: IdentityProvider::start(config, supervisor)
            .map_err(StartError::Tokens)?,
        tls: tls.files.clone(),
        tls_hosts,
        workers,
        limits,
        kernel,
    }))
}

fn user_limits(config: &LiveConfig, resources: &Resources, clock: Arc<Clock>) -> Arc<UserLimits> {
    UserLimits::following(config, resources.bytes(), move || clock.steady())
}

/// Makes the node follow the metadata from now on, and registers it. Returns when it has the metadata at
/// least up to its own admission, and its replicas know their leaders.
async fn observe_metadata(
    node: &Arc<Node>,
    cluster: &Cluster,
    info: BrokerInfo,
    can_follow: bool,
    stage: &Stage,
) -> Result<cluster::Registering, StartError> {
    let Kernel { metadata: loader, controller, partitions, peers, live_config, .. } = &*node.kernel;
    // Subscribers see a change in this order.
    let live = live_config.clone();
    loader.subscribe(move |before, image| live.follow(before, image));
    if !can_follow {
        return Ok(cluster::Registering::default());
    }
    // A copy from before the cluster grew knows no node that could reject it.
    if cluster.controllers.len() == 1
        && let Some(highest) = founding::highest_replica_at(peers, &node.config.flags.cluster).await
        && highest.0 >= loader.image().next_controller_id
    {
        return Err(StartError::Out(old_copy_reason(node.node_id), ADVICE_MOVE));
    }
    cluster::observe_controllers(loader, controller, partitions, peers);
    cluster::observe_topics(loader, partitions, &peers.own());
    let parts = (loader, partitions, peers);
    let registering = cluster::Registering::start(controller, parts, cluster, info).await?;
    node.groups.observe(loader);
    node.transactions.observe(loader);
    let workers = node.workers.clone();
    loader.subscribe(move |before, image| workers.follow(before, image));
    node.pipelines.observe(loader);
    let group_zero = controller.group_zero();
    if !cluster.is_founder {
        tokio::select! {
            biased;
            () = registering.await_admission(loader, group_zero.replica_id()) => {}
            // A recovery of the metadata abandons the replica that this node is waiting for.
            error = failure::lost_metadata(node, || cluster.controllers.len()) => return Err(error),
        }
    }
    let check_membership =
        || registering.check_membership(peers, partitions.log_dir(), group_zero, stage);
    tokio::try_join!(check_membership(), async {
        partitions.await_all_leaders(SETTLE_WAIT).await;
        Ok(())
    })?;
    // Nodes that did not respond may have started meanwhile.
    check_membership().await?;
    Ok(registering)
}

fn open_stores(config: &BrokerConfig, metrics: &Metrics) -> Result<Arc<ObjectStores>, StartError> {
    let config = config.store()?;
    let keys = read_keys(&config).map_err(StartError::StoreKeys)?;
    Ok(ObjectStores::new(config, keys, metrics.store.clone()))
}

/// What calls workers, for a node that listens at these addresses.
fn workers(
    config: &BrokerConfig,
    listeners: Vec<SocketAddr>,
    clock: &Arc<Clock>,
    resources: &Resources,
) -> Result<Arc<Workers>, StartError> {
    Workers::new(config, listeners, clock.clone(), resources)
        .map(Arc::new)
        .map_err(StartError::WorkerTruststore)
}

fn partitions(
    config: &Arc<BrokerConfig>,
    log_dir: &Arc<LogDir>,
    peers: &Arc<Peers>,
    metrics: &Metrics,
) -> Arc<Partitions> {
    let node = config.flags.node_id;
    let raft = metrics.raft.clone();
    Arc::new(Partitions::new(node, config.clone(), log_dir.clone(), peers.clone(), raft))
}

fn threads(
    flusher: Flusher,
    partitions: &Arc<Partitions>,
    metrics: &Arc<Metrics>,
    supervisor: &Supervisor,
) -> Result<Threads, StartError> {
    Threads::start(flusher, partitions, metrics.clone(), supervisor).map_err(StartError::Thread)
}

/// Starts to apply the metadata log.
fn follow(group_zero: &Arc<Partition>, partitions: Arc<Partitions>) -> (Arc<MetadataLoader>, Task) {
    let loader = Arc::new(MetadataLoader::new(group_zero.clone(), partitions.clone()));
    let following = loader.start(move || partitions.stop_serving());
    (loader, following)
}

fn controller(
    group_zero: Arc<Partition>,
    loader: &Arc<MetadataLoader>,
    partitions: &Arc<Partitions>,
    peers: &Arc<Peers>,
    clock: &Arc<Clock>,
    config: &Arc<BrokerConfig>,
) -> Arc<Controller> {
    let loader = loader.clone();
    let partitions = partitions.clone();
    let peers = peers.clone();
    Arc::new(Controller::new(group_zero, loader, partitions, peers, clock.clone(), config.clone()))
}

impl RunningNode {
    /// The address of the first listener for Kafka clients, with the real port.
    pub fn kafka_addr(&self) -> SocketAddr {
        self.servers[0].1.addr()
    }

    /// The listeners for Kafka clients, with the real ports.
    pub fn kafka_listeners(&self) -> impl Iterator<Item = (&str, SocketAddr)> {
        self.servers.iter().map(|(listener, server)| (&*listener.name, server.addr()))
    }

    /// The address of the admin listener, if there is one.
    pub fn admin_addr(&self) -> Option<SocketAddr> {
        self.pages.admin.as_ref().map(HttpServer::addr)
    }

    /// The address of the listener for records over HTTP, if there is one.
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.pages.rest.as_ref().map(HttpServer::addr)
    }

    /// The address of the listener for the schema registry alone, if there is one.
    pub fn registry_addr(&self) -> Option<SocketAddr> {
        self.pages.registry.as_ref().map(HttpServer::addr)
    }

    /// The address for PostgreSQL clients, if there is one.
    pub fn postgres_addr(&self) -> Option<SocketAddr> {
        self.pages.postgres.as_ref().map(PostgresServer::addr)
    }

    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Completes once the node is registered: most nodes of its cluster are up, and clients learn of this
    /// one. Also completes if this cannot happen because the metadata needs a newer build; then the node
    /// serves no partitions, and `/health` says why. Cancel-safe.
    ///
    /// # Errors
    ///
    /// [`StartError::Out`] if the node is no longer a member of the cluster, or was started from an
    /// older copy of its data.
    pub async fn registered(&self) -> Result<(), StartError> {
        tokio::select! {
            end = self.registering.ended() => match end {
                cluster::End::Excluded(exclusion) => {
                    let log_dir = self.node.partitions.log_dir();
                    Err(StartError::exclusion(exclusion, &self.node.peers, log_dir).await)
                }
                cluster::End::Registered => {
                    first_user::create(&self.node).await?;
                    self.node.rollout.on_registered();
                    Ok(())
                }
                cluster::End::TooOld => Ok(()),
            },
            true = self.node.peers.is_old_copy() => {
                Err(StartError::old_copy(&self.node.peers, self.node.partitions.log_dir()).await)
            }
        }
    }

    /// Completes if this node must stop. Cancel-safe.
    ///
    /// - [`StartError::LostMetadata`]: its metadata is damaged, and its next start gets a new replica.
    /// - [`StartError::Out`]: the cluster has continued without it, or with a newer copy of its data.
    pub async fn failure(&self) -> StartError {
        failure::watch(&self.node).await
    }

    /// Stops the node in order: rejects new requests, responds to the pending ones, closes the logs, and
    /// marks the directory as clean.
    pub async fn shutdown(self) {
        self.shutdown_within(Duration::from_millis(DRAIN_MS_MAX)).await;
    }

    /// Like [`RunningNode::shutdown`], but waits at most `grace` for pending requests.
    pub async fn shutdown_within(self, grace: Duration) {
        let Self { node, servers, pages, services, following, .. } = self;
        let threads = self.threads;
        let registering = self.registering;
        let peer_listener = self.peer_listener;
        let _lock = self.lock;
        node.rollout.on_stop();
        services.announce_stop().await;
        leader_balance::prepare_shutdown(&node, &*node.pipelines).await;
        // Stop the pipelines first, so that the next leaders of their partitions
        // continue from the last commit.
        let pipelines = node.pipelines.clone();
        let stream_threads = tasks::spawn_blocking(move || pipelines.close()).await;
        let stream_threads = stream_threads.unwrap_or_else(|failure| {
            tracing::error!(%failure, "the pipelines did not shut down cleanly");
            None
        });
        node.partitions.transfer_leadership(|_| true).await;
        if let Some(postgres) = pages.postgres {
            postgres.shutdown_within(grace).await;
        }
        for server in [pages.rest, pages.registry].into_iter().flatten() {
            server.shutdown_within(grace).await;
        }
        let ending = servers.into_iter().map(|(_, server)| server.shutdown_within(grace));
        ending.collect::<JoinSet<_>>().join_all().await;
        drop(self.stall_responder);
        if let Some(admin) = pages.admin {
            // Do not wait: a metrics scraper may keep its connection open.
            admin.shutdown_within(Duration::ZERO).await;
        }
        end_threads(stream_threads).await;
        audit::flush(&node).await;
        drop((services, following, registering));
        node.transactions.shutdown().await;
        node.groups.shutdown().await;
        drop(peer_listener);
        node.objects.backups.stop().await;
        node.objects.stores.threads.stop().await;
        node.peers.set_addresses(&BTreeMap::new());
        tracing::info!(partitions = node.partitions.all().len(), "closing the logs");
        let ending = tasks::spawn_blocking(move || {
            node.objects.restores.stop();
            threads.close(&node.partitions);
            #[cfg(feature = "otlp")]
            node.otlp.stop();
        });
        match ending.await {
            Ok(()) => tracing::info!("stopped"),
            Err(failure) => tracing::error!(%failure, "the node did not shut down cleanly"),
        }
    }
}

/// Waits for the threads of the pipelines. A thread whose closure does not return is abandoned, because it
/// must not keep the logs open.
async fn end_threads(threads: Option<Arc<Runtime>>) {
    let Some(threads) = threads else { return };
    let handle = Handle::current();
    let (ended, is_ended) = oneshot::channel();
    let ending = std::thread::Builder::new().name("stream-end".to_owned()).spawn(move || {
        let _context = handle.enter();
        drop(threads);
        let _ = ended.send(());
    });
    let joined = tokio::time::timeout(STREAM_THREADS_MAX, is_ended);
    if ending.is_err() || joined.await.is_err() {
        tracing::error!("a pipeline's closure does not return; abandoning its thread");
    }
}

/// Waits until this node leads the metadata log, if the cluster has no other controller.
async fn wait_for_sole_leader(
    cluster: &Cluster,
    group_zero: &Arc<Partition>,
) -> Result<(), StartError> {
    if cluster.controllers.len() != 1 {
        return Ok(());
    }
    let waiter = Waiter::new();
    group_zero.watch(&waiter);
    let confirmed = async {
        while !group_zero.leadership().confirmed {
            waiter.notified().await;
        }
    };
    tokio::time::timeout(GROUP_ZERO_WAIT, confirmed)
        .await
        .map_err(|_| StartError::NoController(GROUP_ZERO_WAIT))
}
