//! The kernel of a running node: its partitions, its links to other nodes, its controller and its
//! coordinators. This crate gives the pure crates (`replication`, `metadata`, `coordinator`) their disks,
//! sockets, clocks and threads. `ARCHITECTURE.md` lists its modules from the ground up.
//!
//! **Invariant:** nothing here knows SQL, or checks the permissions of a client. `vltava-access` does that.

use std::sync::Arc;

use vltava_base::clock::Clock;
use vltava_base::limits::quotas::ClientQuotas;
use vltava_base::resources::Resources;
use vltava_base::supervisor::Supervisor;
use vltava_base::telemetry::metrics::Metrics;
use vltava_coordinator::group::GroupShard;
use vltava_coordinator::transaction::TransactionShard;
use vltava_metadata::config::broker::BrokerConfig;
use vltava_metadata::live_config::LiveConfig;
use vltava_metadata::security::Policy;
use vltava_protocol::ids::NodeId;
use vltava_security::issued::IssuedCertificate;

use crate::background::rollout::Rollout;
use crate::controller::Controller;
use crate::controller::loader::MetadataLoader;
use crate::coordinator::markers::MarkerWriter;
use crate::coordinator::runtime::CoordinatorRuntime;
use crate::partitions::Partitions;
use crate::peers::Peers;
use crate::router::Router;

pub mod audit;
pub mod background;
pub mod controller;
pub mod coordinator;
pub mod log_dir;
pub mod partition;
pub mod partitions;
pub mod peers;
pub mod router;
pub mod wakeups;

/// The parts of a node on which all features build. It has no logic of its own.
#[derive(Debug)]
pub struct Kernel {
    /// The configuration at the start.
    pub config: Arc<BrokerConfig>,
    /// The configuration with the changes made at run time.
    pub live_config: Arc<LiveConfig>,
    pub clock: Arc<Clock>,
    pub metrics: Arc<Metrics>,
    pub supervisor: Arc<Supervisor>,
    pub resources: Arc<Resources>,
    pub quotas: Arc<ClientQuotas>,
    pub partitions: Arc<Partitions>,
    pub peers: Arc<Peers>,
    pub router: Router,
    pub metadata: Arc<MetadataLoader>,
    pub controller: Arc<Controller>,
    pub groups: Arc<CoordinatorRuntime<GroupShard>>,
    pub transactions: Arc<CoordinatorRuntime<TransactionShard>>,
    pub markers: Arc<MarkerWriter>,
    pub rollout: Rollout,
    /// How this node authorizes callers.
    pub policy: Policy,
    /// The certificate of the listeners, if this node issues it.
    pub issued: Option<Arc<IssuedCertificate>>,
    pub cluster_id: String,
    pub node_id: NodeId,
}
