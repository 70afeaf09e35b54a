//! Runs a broker inside another program: for tests, for tools, and for pipelines that
//! come with their own log.
//!
//! ```text
//! caller ── Broker::start ──> thread "vltava" ── own runtime ── Node: listener, logs, flusher …
//!        <───── ready ──────        │
//!        ── drop, shutdown ──>      └─ closes the logs, ends the runtime, removes a temporary directory
//! ```
//!
//! The broker has its own thread and its own tokio runtime. So it does not matter on which runtime the caller
//! runs, if any: dropping a [`Broker`] joins that thread, and does not depend on the caller's runtime. The
//! thread owns everything, including the temporary directory, so that a canceled start cleans up after
//! itself.
//!
//! This is the complete broker, not a test double, and clients connect over TCP as usual. The binary uses
//! an allocator that reserves memory without committing it. A program that accepts connections from
//! untrusted clients should use one, too.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use tempfile::TempDir;
use tokio::runtime::{self, Runtime};
use tokio::sync::oneshot;
use vltava_access::Node;
use vltava_base::tasks;
use vltava_base::telemetry::logging;
use vltava_base::telemetry::logging::{LogFormat, LogQueue, LoggingError};
use vltava_kafka::connection::DRAIN_MS_MAX;
use vltava_metadata::config::broker;
use vltava_metadata::config::broker::{BrokerConfig, ClusterFlags, Flags, HostPort};
use vltava_metadata::config::key::ConfigError;
use vltava_metadata::config::settings::Settings;
use vltava_metadata::config::sources::SettingsError;
use vltava_protocol::ids::NodeId;
use vltava_security::setup;
use vltava_security::setup::Setup;
use vltava_statements::stream_port::NodeLogs;
use vltava_streams::log_access::LogAccess;
use vltava_streams::{Host, Keys, Pipeline};

use crate::process::{self, StopSignals};
use crate::start::{self, RunningNode, StartError};

/// How long pending responses may take when a [`Broker`] is dropped.
const DROP_GRACE: Duration = Duration::from_millis(200);
/// The name of the data directory within a temporary one.
const DATA: &str = "data";
/// The default id of the node.
const NODE_ID: NodeId = NodeId(1);
/// Where the commands of `vltava` look for a broker by default, and for its admin listener.
const DEFAULT_PORT: u16 = 9092;
const DEFAULT_ADMIN: &str = "127.0.0.1:9644";
/// The log level, or the address of the admin listener, that means none.
const OFF: &str = "off";

/// A broker in this process. Several can run side by side.
///
/// Dropping it closes its connections and logs, stops its threads, and removes its directory if that is
/// temporary. [`Broker::shutdown`] does the same, but first responds to pending requests. Use
/// [`Broker::run_until_stopped`] at the end of a program's `main`.
///
/// # Example
///
/// ```
/// use std::collections::BTreeMap;
/// use std::time::Duration;
///
/// use vltava::Broker;
/// use vltava_client::{Client, Outgoing, Producer, ProducerOptions};
/// use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let broker = Broker::ephemeral()?;
/// let mut client = Client::connect(&broker.bootstrap(), Duration::from_secs(10)).await?;
/// // The topic is created, since it is not there yet.
/// let mut producer = Producer::start(&mut client, "rivers", ProducerOptions::default()).await?;
///
/// let record = Outgoing {
///     partition: PartitionIndex(0),
///     key: Some("prague".into()),
///     value: Some("vltava".into()),
///     headers: Vec::new(),
///     timestamp: Timestamp(1_700_000_000_000),
/// };
/// let sent = producer.send(&[record]).await?;
/// assert_eq!(sent[0].base_offset, Some(Offset(0)));
///
/// let topic = client.topic("rivers", false).await?;
/// let mut positions = BTreeMap::from([(PartitionIndex(0), Offset(0))]);
/// let consumed = client.fetch(&topic, &mut positions, Duration::from_millis(500)).await?;
/// assert_eq!(consumed.records[0].value.as_deref(), Some(&b"vltava"[..]));
/// assert_eq!(positions[&PartitionIndex(0)], Offset(1));
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Broker {
    node: Arc<Node>,
    kafka_addr: SocketAddr,
    admin_addr: Option<SocketAddr>,
    http_addr: Option<SocketAddr>,
    postgres_addr: Option<SocketAddr>,
    runtime: runtime::Handle,
    /// Present until the broker is stopped.
    end: Option<oneshot::Sender<End>>,
    thread: Option<JoinHandle<Result<(), BrokerError>>>,
}

/// When a broker stops.
#[derive(Debug)]
enum End {
    /// Now. Pending responses may take this long.
    Within(Duration),
    /// When the process receives a signal to stop.
    WithProcess,
}

/// The configuration of a [`Broker`]. By default, it has a temporary directory, a free port of the loopback
/// address, no other listeners, and the default value of each key. It writes warnings and errors to standard
/// error.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    data_dir: Option<PathBuf>,
    log_level: String,
    listen: String,
    advertise: Option<HostPort>,
    admin: Option<String>,
    http: Option<String>,
    postgres: Option<String>,
    sealed: BTreeMap<String, Keys>,
    node_id: NodeId,
    cluster: ClusterFlags,
    listen_peers: Option<String>,
    workers: Option<usize>,
    sets: Vec<String>,
    is_secure: bool,
    security_dir: Option<PathBuf>,
}

/// Why a broker did not start, or had to stop.
#[derive(thiserror::Error)]
pub enum BrokerError {
    /// An address cannot be used.
    #[error("invalid listen address {address:?}: {reason}")]
    Address {
        /// The address as given.
        address: String,
        /// Why it cannot be used.
        reason: String,
    },
    /// The log level is invalid.
    #[error(transparent)]
    Logging(#[from] LoggingError),
    /// A key or its value is invalid.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// Keys contradict each other.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The files of [`Config::secure`] cannot be read or created.
    #[error("cannot prepare the security directory {}: {error}", dir.display())]
    Security {
        /// The directory.
        dir: PathBuf,
        /// The system's error.
        error: std::io::Error,
    },
    /// The temporary directory, the thread or the runtime could not be created.
    #[error("cannot set up the broker: {0}")]
    SetUp(#[source] std::io::Error),
    /// The node did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The broker's thread panicked, which is a bug. The panic message has the details.
    #[error("the broker's thread panicked")]
    Panicked,
}

/// Shows the same text as `Display`, because `main` prints errors with `Debug`.
impl fmt::Debug for BrokerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_dir: None,
            log_level: "warn".to_owned(),
            listen: "127.0.0.1:0".to_owned(),
            advertise: None,
            admin: None,
            http: None,
            postgres: None,
            sealed: BTreeMap::new(),
            node_id: NODE_ID,
            cluster: ClusterFlags::default(),
            listen_peers: None,
            workers: None,
            sets: Vec::new(),
            is_secure: false,
            security_dir: None,
        }
    }
}

impl Config {
    /// The default configuration.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Stores the data in `path`. The directory is created if it is missing, and stays
    /// when the broker stops.
    #[must_use]
    pub fn data_dir(self, path: impl Into<PathBuf>) -> Self {
        Self { data_dir: Some(path.into()), ..self }
    }

    /// Writes log lines to standard error, at this level and above: `info`, `warn` (the default) and so on,
    /// like `--log-level` of `vltava serve`.
    ///
    /// A process has only one subscriber of `tracing`. If the program has set up its own, the lines go there
    /// instead. To set one up after the broker's start, choose `off`, which installs none.
    #[must_use]
    pub fn log_level(self, level: &str) -> Self {
        Self { log_level: level.to_owned(), ..self }
    }

    /// Listens for Kafka clients on an address such as `0.0.0.0:9092`; port 0 takes a free one.
    #[must_use]
    pub fn listen(self, address: impl fmt::Display) -> Self {
        Self { listen: address.to_string(), ..self }
    }

    /// Makes clients connect to `host` and `port`, if these differ from where the broker listens.
    #[must_use]
    pub fn advertise(self, host: &str, port: u16) -> Self {
        Self { advertise: Some((host.to_owned(), port)), ..self }
    }

    /// Serves the console, metrics and health over HTTP on this address; port 0 takes a free one, and `off`
    /// serves nothing.
    ///
    /// A broker that [listens](Self::listen) on port 9092 uses `127.0.0.1:9644` by default, like
    /// `vltava serve`, so that all commands of `vltava` find it. On other ports the default is `off`.
    #[must_use]
    pub fn admin(self, address: impl fmt::Display) -> Self {
        Self { admin: Some(address.to_string()), ..self }
    }

    /// Serves records and the schema registry over HTTP on this address; port 0 takes a free one.
    #[must_use]
    pub fn http(self, address: impl fmt::Display) -> Self {
        Self { http: Some(address.to_string()), ..self }
    }

    /// Serves SQL to PostgreSQL clients on this address; port 0 takes a free one.
    #[must_use]
    pub fn postgres(self, address: impl fmt::Display) -> Self {
        Self { postgres: Some(address.to_string()), ..self }
    }

    /// Requires TLS and a login, like `vltava serve --secure`. The first user can connect with
    /// [`Broker::client_settings`]. Keys and certificates are in `security` in the data directory.
    #[must_use]
    pub fn secure(self) -> Self {
        Self { is_secure: true, ..self }
    }

    /// Like [`Config::secure`], with keys and certificates in `dir`, as with `vltava serve --secure DIR`.
    /// Missing files are created. All nodes of a cluster need copies of the same directory.
    #[must_use]
    pub fn secure_with(self, dir: impl Into<PathBuf>) -> Self {
        Self { security_dir: Some(dir.into()), ..self.secure() }
    }

    /// Seals values that arrive for `topic` over HTTP before they are written, so that no disk contains the
    /// plain text. [`Keys::open`] with the purpose [`SEALED_BODY`](crate::SEALED_BODY) opens them.
    /// Only text can be sealed.
    #[must_use]
    pub fn seal(mut self, topic: &str, keys: &Keys) -> Self {
        self.sealed.insert(topic.to_owned(), keys.clone());
        self
    }

    /// The id of the node, 0 or more; 1 by default. A data directory can only be used with the id
    /// that it was created with.
    #[must_use]
    pub fn node_id(self, id: i32) -> Self {
        Self { node_id: NodeId(id), ..self }
    }

    /// Creates a new cluster together with other nodes. `peers` has the id of each node, including this one,
    /// and the address at which the others reach it, `HOST:PORT`. The list must be the same on all nodes.
    /// [`Broker::start`] waits for the others.
    #[must_use]
    pub fn peers(self, peers: impl IntoIterator<Item = (i32, impl fmt::Display)>) -> Self {
        let peers = peers.into_iter().map(|(node, address)| (NodeId(node), address.to_string()));
        let cluster = ClusterFlags { peers: peers.collect(), ..ClusterFlags::default() };
        Self { cluster, ..self }
    }

    /// Joins a running cluster. `members` are the addresses at which its nodes listen for other nodes,
    /// separated by commas; one that is running is enough. `listen` is the address of this node. A node that
    /// already has data stays in its current cluster, even if it is the only node there.
    #[must_use]
    pub fn join(self, members: &str, listen: impl fmt::Display) -> Self {
        let cluster = ClusterFlags { join: Some(members.to_owned()), ..ClusterFlags::default() };
        Self { cluster, listen_peers: Some(listen.to_string()), ..self }
    }

    /// The number of threads that serve connections, at least 1; by default, one per core.
    #[must_use]
    pub fn workers(self, threads: usize) -> Self {
        Self { workers: Some(threads.max(1)), ..self }
    }

    /// The number of threads for busy pipelines and queries, at least 1; by default, one per core. Light
    /// pipelines have one more. Sets the key `streams.threads`.
    #[must_use]
    pub fn stream_threads(self, threads: usize) -> Self {
        self.set("streams.threads", &threads.max(1).to_string())
    }

    /// The percentage of a core that each of these threads may use, from 1 to 100; by default 100. Sets the
    /// key `streams.cpu.percent`. Other keys `streams.*` limit the resources of a task.
    #[must_use]
    pub fn stream_cpu_percent(self, percent: u8) -> Self {
        self.set("streams.cpu.percent", &percent.to_string())
    }

    /// Sets a key of the broker by its name in Kafka, like `--set`. The last value of a key wins. The start
    /// fails if a key or a value is invalid.
    #[must_use]
    pub fn set(mut self, key: &str, value: &str) -> Self {
        self.sets.push(format!("{key}={value}"));
        self
    }

    /// Returns the complete configuration, with the data in `data_dir`.
    fn read(&self, data_dir: &Path) -> Result<BrokerConfig, BrokerError> {
        let address = |address: &str| {
            let rejected = |reason| BrokerError::Address { address: address.to_owned(), reason };
            broker::address(address).map_err(rejected)
        };
        let http = self.http.as_deref().map(address).transpose()?;
        let listen_peers = self.listen_peers.as_deref().map(address).transpose()?;
        let listen = address(&self.listen)?;
        let admin =
            self.admin.as_deref().or((listen.port() == DEFAULT_PORT).then_some(DEFAULT_ADMIN));
        let flags = Flags {
            node_id: self.node_id,
            data_dir: data_dir.to_owned(),
            listen,
            advertise: self.advertise.clone(),
            advertise_external: None,
            admin: admin.filter(|admin| *admin != OFF).map(address).transpose()?,
            http,
            registry: None,
            postgres: self.postgres.as_deref().map(address).transpose()?,
            cluster: ClusterFlags { listen_peers, ..self.cluster.clone() },
        };
        let mut settings = Settings::collect(None, [], &self.sets)?.settings;
        if self.is_secure {
            let dir = self.security_dir.clone().unwrap_or_else(|| data_dir.join(setup::DIR));
            let setup = Setup::prepare(&dir);
            let setup = setup.map_err(|error| BrokerError::Security { dir, error })?;
            let mut defaults = setup.defaults(flags.listen, &[flags.admin, flags.http]);
            if flags.postgres.is_some() {
                defaults.push(("postgres.ssl.enable", "true".to_owned()));
            }
            settings.set_defaults(&defaults, "Config::secure")?;
        }
        Ok(BrokerConfig::new(flags, settings)?)
    }
}

impl Broker {
    /// Starts a broker for a test, with a temporary directory and a free port, in tens of milliseconds. Its
    /// data is deleted in the end, so nothing is synced: `log.durability` is `page-cache`. It sets up no
    /// logging.
    pub fn ephemeral() -> Result<Self, BrokerError> {
        Self::start(Config::new().log_level(OFF).set("log.durability", "page-cache"))
    }

    /// Starts a broker and waits until clients can connect. It can be called from any thread. On an async
    /// runtime, it blocks the worker for tens of milliseconds, which [`Broker::start_async`] does not.
    pub fn start(config: Config) -> Result<Self, BrokerError> {
        Self::start_with_faults(config, start::Faults::default())
    }

    /// Like [`Broker::start`], for the programs of this project's tests.
    #[doc(hidden)]
    pub fn start_with_faults(config: Config, faults: start::Faults) -> Result<Self, BrokerError> {
        let (ready, started) = mpsc::sync_channel(1);
        let thread = spawn(config, faults, move |outcome| drop(ready.try_send(outcome)))?;
        Self::of(thread, started.recv().unwrap_or(Err(BrokerError::Panicked)))
    }

    /// Starts a broker, and completes when clients can connect. Works on any async runtime. If the future
    /// is dropped before that, the broker stops by itself.
    pub async fn start_async(config: Config) -> Result<Self, BrokerError> {
        let (ready, started) = oneshot::channel();
        let thread =
            spawn(config, start::Faults::default(), move |outcome| drop(ready.send(outcome)))?;
        Self::of(thread, started.await.unwrap_or(Err(BrokerError::Panicked)))
    }

    fn of(
        thread: JoinHandle<Result<(), BrokerError>>,
        outcome: Result<Ready, BrokerError>,
    ) -> Result<Self, BrokerError> {
        match outcome {
            Ok(Ready { node, kafka_addr, admin_addr, http_addr, postgres_addr, runtime, end }) => {
                Ok(Self {
                    node,
                    kafka_addr,
                    admin_addr,
                    http_addr,
                    postgres_addr,
                    runtime,
                    end: Some(end),
                    thread: Some(thread),
                })
            }
            Err(error) => {
                let _ = thread.join();
                Err(error)
            }
        }
    }

    /// The address of the Kafka listener, with the real port.
    pub fn kafka_addr(&self) -> SocketAddr {
        self.kafka_addr
    }

    /// `HOST:PORT` of the Kafka listener, for the `bootstrap.servers` of clients.
    pub fn bootstrap(&self) -> String {
        self.kafka_addr.to_string()
    }

    /// The address of the admin listener, if there is one.
    pub fn admin_addr(&self) -> Option<SocketAddr> {
        self.admin_addr
    }

    /// The address of the listener for records over HTTP, if there is one.
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.http_addr
    }

    /// The address for PostgreSQL clients, if there is one.
    pub fn postgres_addr(&self) -> Option<SocketAddr> {
        self.postgres_addr
    }

    /// The client settings of the first user, if there is one. This is a properties file for `vltava`
    /// and for Kafka's tools.
    pub fn client_settings(&self) -> Option<&Path> {
        self.node.config.cluster_first_user_file.as_deref().map(Path::new)
    }

    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        &self.node.config.flags.data_dir
    }

    /// The pipelines that run in this broker.
    pub fn pipelines(&self) -> Vec<Pipeline> {
        self.node.pipelines.all()
    }

    /// The broker's node, for code that runs next to its partitions in this process.
    #[doc(hidden)]
    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// The runtime that the node runs on. It stops with the broker, which must not be dropped on it.
    #[doc(hidden)]
    pub fn runtime(&self) -> &runtime::Handle {
        &self.runtime
    }

    /// Waits for SIGTERM or Ctrl-C, and then shuts down the broker gracefully, like `vltava serve`: pipelines
    /// finish and commit what they have begun, other nodes take over the partitions that this one leads, and
    /// pending requests get their responses. A second Ctrl-C ends the process immediately.
    ///
    /// Use this at the end of `main`. It blocks: in an async program, call it in `spawn_blocking`.
    ///
    /// # Errors
    ///
    /// Returns an error if the broker had to stop because of a failure.
    pub fn run_until_stopped(mut self) -> Result<(), BrokerError> {
        self.finish(End::WithProcess)
    }

    /// Stops the broker like dropping it, but first responds to pending requests.
    pub fn shutdown(mut self) {
        let _ = self.finish(End::Within(Duration::from_millis(DRAIN_MS_MAX)));
    }

    fn finish(&mut self, end: End) -> Result<(), BrokerError> {
        if let Some(ending) = self.end.take() {
            let _ = ending.send(end);
        }
        let Some(thread) = self.thread.take() else { return Ok(()) };
        thread.join().unwrap_or_else(|_| {
            tracing::error!("the broker's thread panicked");
            Err(BrokerError::Panicked)
        })
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.finish(End::Within(DROP_GRACE));
    }
}

impl Host for Broker {
    fn log_access(&self) -> Arc<dyn LogAccess> {
        Arc::new(NodeLogs::new(self.node(), self.runtime().clone()))
    }

    /// Blocks during a restore. An error would end the program, and with it a node that the restore needs.
    fn runtime(&self) -> std::io::Result<Arc<vltava_streams::Runtime>> {
        if self.node.metadata.is_restoring() {
            tracing::warn!("the pipeline does not start until `vltava restore finish`");
            let loader = self.node.metadata.clone();
            let (finished, waiting) = mpsc::sync_channel(1);
            drop(tasks::spawn_on(&self.runtime, async move {
                loader.until(|| !loader.is_restoring()).await;
                let _ = finished.try_send(());
            }));
            waiting.recv().map_err(|_| std::io::Error::other("the node is shutting down"))?;
        }
        self.node.pipelines.runtime()
    }

    fn register(&self, pipeline: &Pipeline) -> bool {
        self.node.pipelines.register(pipeline)
    }
}

/// What the broker's thread returns once the broker is ready.
struct Ready {
    node: Arc<Node>,
    kafka_addr: SocketAddr,
    admin_addr: Option<SocketAddr>,
    http_addr: Option<SocketAddr>,
    postgres_addr: Option<SocketAddr>,
    runtime: runtime::Handle,
    end: oneshot::Sender<End>,
}

/// Starts the broker's thread; `ready` is called once.
fn spawn(
    config: Config,
    faults: start::Faults,
    ready: impl FnOnce(Result<Ready, BrokerError>) + Send + 'static,
) -> Result<JoinHandle<Result<(), BrokerError>>, BrokerError> {
    let work = move || match set_up(&config, faults) {
        Err(error) => {
            ready(Err(error));
            Ok(())
        }
        Ok(Started { runtime, running, scratch, lines }) => {
            let (end, ended) = oneshot::channel();
            ready(Ok(Ready {
                node: running.node().clone(),
                kafka_addr: running.kafka_addr(),
                admin_addr: running.admin_addr(),
                http_addr: running.http_addr(),
                postgres_addr: running.postgres_addr(),
                runtime: runtime.handle().clone(),
                end,
            }));
            let done = runtime.block_on(async {
                // If the caller has canceled the start, there are no responses to wait for.
                match ended.await.unwrap_or(End::Within(DROP_GRACE)) {
                    End::Within(grace) => running.shutdown_within(grace).await,
                    End::WithProcess => {
                        let signals = StopSignals::take().map_err(BrokerError::SetUp)?;
                        process::run(running, signals, Duration::ZERO, std::future::pending())
                            .await?;
                    }
                }
                Ok(())
            });
            drop(runtime);
            if let Some(Err(error)) = scratch.map(TempDir::close) {
                tracing::warn!(%error, "cannot remove the broker's temporary directory");
            }
            drop(lines);
            done
        }
    };
    std::thread::Builder::new().name("vltava".to_owned()).spawn(work).map_err(BrokerError::SetUp)
}

/// A running node, and everything that it needs. The fields are dropped in this order, so that the
/// runtime's threads are joined before the directory is removed.
struct Started {
    running: RunningNode,
    runtime: Runtime,
    scratch: Option<TempDir>,
    /// Writes the last log lines when it is dropped.
    lines: Option<LogQueue>,
}

fn set_up(config: &Config, faults: start::Faults) -> Result<Started, BrokerError> {
    let lines = match config.log_level.as_str() {
        OFF => None,
        level => match logging::init(level, LogFormat::Text) {
            Err(LoggingError::AlreadySet(_)) => None,
            set => Some(set?),
        },
    };
    let scratch = match &config.data_dir {
        Some(_) => None,
        None => Some(TempDir::with_prefix("vltava-").map_err(BrokerError::SetUp)?),
    };
    let of_scratch = scratch.as_ref().map(|scratch| scratch.path().join(DATA));
    let data_dir = config.data_dir.clone().or(of_scratch).expect("one or the other is there");
    let values = config.read(&data_dir)?;
    let mut builder = runtime::Builder::new_multi_thread();
    if let Some(workers) = config.workers {
        builder.worker_threads(workers);
    }
    let runtime =
        builder.thread_name("vltava-worker").enable_all().build().map_err(BrokerError::SetUp)?;
    let running =
        runtime.block_on(start::start_with_faults(values, config.sealed.clone(), faults))?;
    // A node of a cluster can do little until most other nodes are up.
    if let Err(error) = runtime.block_on(running.registered()) {
        runtime.block_on(running.shutdown());
        return Err(error.into());
    }
    Ok(Started { running, runtime, scratch, lines })
}

#[cfg(test)]
mod tests;
