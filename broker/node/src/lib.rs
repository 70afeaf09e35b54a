//! A running node: its partitions, its links to other nodes, its controller and its coordinators. This crate
//! gives the pure crates (`replication`, `metadata`, `coordinator`, `streams`) their disks, sockets, clocks
//! and threads. `ARCHITECTURE.md` lists its modules from the ground up.
//!
//! **Invariant:** requests reach a [`Node`] only through [`access`], which checks every right.

use std::sync::Arc;

use vltava_coordinator::group::GroupShard;
use vltava_coordinator::transaction::TransactionShard;
use vltava_metadata::config::broker::BrokerConfig;
use vltava_metadata::limits::UserLimits;
use vltava_metadata::live_config::LiveConfig;
use vltava_metadata::security::Policy;
use vltava_protocol::ids::NodeId;

use crate::access::commit::Commits;
use crate::access::validation::Validator;
use crate::access::verdict::VerdictSource;
use crate::audit::Audit;
use crate::background::rollout::Rollout;
use crate::backups::Backups;
use crate::clock::Clock;
use crate::controller::Controller;
use crate::controller::follower::Follower;
use crate::coordinator::markers::MarkerWriter;
use crate::coordinator::runtime::CoordinatorRuntime;
use crate::indexes::Indexes;
use crate::limits::producers::ProducerLimit;
use crate::limits::quotas::ClientQuotas;
use crate::partitions::Partitions;
use crate::peers::Peers;
use crate::pipelines::Pipelines;
use crate::registry::RegistryRuntime;
use crate::resources::Resources;
use crate::restores::Restores;
use crate::router::Router;
use crate::security::guesses::Guesses;
use crate::security::issued::IssuedCertificate;
use crate::security::oauth::IdentityProvider;
use crate::store::Stores;
use crate::supervisor::Supervisor;
use crate::telemetry::metrics::Metrics;
use crate::tiering::Tiering;
use crate::workers::Workers;

pub mod access;
pub mod audit;
pub mod background;
pub mod backups;
pub mod clock;
pub mod controller;
pub mod coordinator;
pub mod host;
pub mod indexes;
pub mod limits;
pub mod listener;
pub mod log_dir;
pub mod partition;
pub mod partitions;
pub mod peers;
pub mod pipelines;
pub mod registry;
pub mod resources;
pub mod restores;
pub mod router;
pub mod security;
pub mod statements;
pub mod store;
pub mod stream_port;
pub mod supervisor;
pub mod tasks;
pub mod telemetry;
pub mod tiering;
pub mod wakeups;
pub mod workers;

/// The parts of a running node in one value. It has no logic of its own: `vltava` creates it at the start,
/// and [`access`] controls the use of it.
#[derive(Debug)]
pub struct Node {
    /// The configuration at the start.
    pub config: Arc<BrokerConfig>,
    /// The configuration with the changes made at run time.
    pub live_config: Arc<LiveConfig>,
    pub clock: Arc<Clock>,
    pub metrics: Arc<Metrics>,
    pub supervisor: Arc<Supervisor>,
    pub partitions: Arc<Partitions>,
    pub peers: Arc<Peers>,
    pub router: Router,
    pub follower: Arc<Follower>,
    pub controller: Arc<Controller>,
    pub groups: Arc<CoordinatorRuntime<GroupShard>>,
    pub transactions: Arc<CoordinatorRuntime<TransactionShard>>,
    pub markers: Arc<MarkerWriter>,
    pub registry: RegistryRuntime,
    pub pipelines: Arc<Pipelines>,
    pub indexes: Indexes,
    pub workers: Arc<Workers>,
    pub stores: Arc<Stores>,
    pub backups: Backups,
    pub tiering: Tiering,
    pub resources: Arc<Resources>,
    pub validator: Validator,
    pub commits: Commits,
    pub quotas: Arc<ClientQuotas>,
    pub audit: Audit,
    pub guesses: Guesses,
    pub restores: Restores,
    pub rollout: Rollout,
    pub verdict: VerdictSource,
    /// The certificates, if a listener uses TLS.
    pub tls: Option<Arc<security::tls::TlsFiles>>,
    /// How this node authorizes callers.
    pub policy: Policy,
    /// Verifies tokens, if clients may log in with them.
    pub identity_provider: Option<IdentityProvider>,
    /// The certificate of the listeners, if this node issues it.
    pub issued: Option<Arc<IssuedCertificate>>,
    /// The names of the listeners with TLS, each with a host that it gives to clients.
    pub tls_hosts: Vec<(String, String)>,
    /// What each user holds, and may hold.
    pub limits: Arc<UserLimits>,
    pub producer_limit: ProducerLimit,
    pub cluster_id: String,
    pub node_id: NodeId,
    #[cfg(feature = "otlp")]
    pub otlp: crate::telemetry::otlp::Otlp,
}
