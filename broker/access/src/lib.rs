//! The authorization layer: everything that acts on behalf of a principal (a client's request, the console,
//! a pipeline) reaches topics, groups and the cluster through it.
//!
//! Every lookup names its operation, and every change checks the caller's permission itself. Permissions are
//! checked before anything else, so that a forbidden resource looks the same whether it exists or not.
//!
//! **Invariant:** handlers have no other access to the node.

use std::sync::Arc;

use vltava_base::clock::Clock;
use vltava_base::supervisor::Supervisor;
use vltava_base::telemetry::failures::Failures;
use vltava_base::telemetry::metrics::Metrics;
use vltava_base::telemetry::metrics::clients::{ClientTraffic, RejectedRecords};
use vltava_metadata::MetadataImage;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::broker::HostPort;
use vltava_metadata::config::topic::TopicConfig;
use vltava_metadata::image::TopicImage;
use vltava_metadata::security::{Caller, Operation, Resource, TopicKey};
use vltava_node::controller::Controller;
use vltava_node::partition::Partition;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{NodeId, PartitionIndex, TopicId};
use vltava_storage::log::Durability;

pub use self::actions::Action;
pub use self::changes::Change;
use self::changes::Trail;
pub use self::cluster::Cluster;
pub use self::group::Group;
pub use self::leaders::{Endpoint, LeaderHint};
pub use self::logins::PasswordTurn;
pub use self::metadata::Metadata;
pub use self::node::Node;

mod actions;
mod admin;
pub mod append;
pub mod background;
pub mod backups;
mod changes;
mod cluster;
pub mod commit;
pub mod dead_letters;
pub mod expiry;
pub mod find_offset;
pub mod freshness;
mod group;
pub mod group_changes;
pub mod handshakes;
pub mod lag;
mod leaders;
mod limits;
pub mod listener;
mod logins;
pub mod look_up;
pub mod memory;
mod metadata;
mod node;
pub mod pipeline_control;
pub mod quorum;
pub mod read;
pub mod read_uncommitted;
pub mod registry;
pub mod remote_loss;
pub mod restoring;
mod retries;
pub mod schema_calls;
pub mod schema_decoder;
pub mod schemas;
pub mod share;
pub mod statements;
pub mod tiers;
mod tokens;
pub mod transaction;
pub mod validation;
pub mod verdict;
pub mod visible;
mod workers;

/// This node, as one caller may use it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Access {
    node: Arc<Node>,
    caller: Caller,
    /// The address at which this client reaches this node, if it is not the default one.
    advertised: Option<Arc<HostPort>>,
    /// The listener that the client uses, if the nodes have several.
    listener: Option<Arc<str>>,
    /// Where the checks of a [`Change`] are noted.
    trail: Option<Arc<Trail>>,
    /// Whether this request has passed [`Access::admit_changes`].
    is_admitted: bool,
    /// Whether the client uses the PostgreSQL port.
    is_postgres: bool,
}

/// A topic on which the caller may perform the operation that it named. The topic need not exist.
#[derive(Clone, Copy, Debug)]
pub struct Topic<'a> {
    node: &'a Arc<Node>,
    caller: &'a Caller,
    key: TopicKey<'a>,
}

impl Access {
    pub fn new(node: Arc<Node>, caller: Caller) -> Self {
        Self {
            node,
            caller,
            advertised: None,
            listener: None,
            trail: None,
            is_admitted: false,
            is_postgres: false,
        }
    }

    /// The same access, for a client that reaches this node at `address`,
    /// through the listener of this name.
    #[must_use]
    pub fn advertising(&self, address: HostPort, listener: Option<Arc<str>>) -> Self {
        Self { advertised: Some(Arc::new(address)), listener, ..self.clone() }
    }

    /// The same access for another caller, for example after a login.
    #[must_use]
    pub fn acting_as(&self, caller: Caller) -> Self {
        Self { caller, trail: None, ..self.clone() }
    }

    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ErrorCode> {
        if self.node.policy.is_enforced || self.node.audit.is_enabled() {
            self.metadata().check(operation, resource)
        } else {
            Ok(())
        }
    }

    /// Checks a permission on a topic. With `WRITE`, the topics of a materialized view are rejected like
    /// internal ones, with `INVALID_TOPIC_EXCEPTION`.
    pub fn topic<'a>(
        &'a self,
        operation: Operation,
        topic: impl Into<TopicKey<'a>>,
    ) -> Result<Topic<'a>, ErrorCode> {
        let key = topic.into();
        self.check(operation, Resource::Topic(key))?;
        let topic = Topic { node: &self.node, caller: &self.caller, key };
        if operation == Operation::Write && !self.caller.is_system() && topic.belongs_to_view() {
            return Err(ErrorCode::InvalidTopicException);
        }
        Ok(topic)
    }

    /// The newest metadata.
    pub fn metadata(&self) -> Metadata<'_> {
        let metadata = Metadata::new(self.node.metadata.image(), &self.caller, &self.node.policy);
        metadata.audited(&self.node.audit, self.trail.as_deref())
    }

    /// The newest metadata as clients see it: without the nodes that are down.
    pub fn live_metadata(&self) -> Metadata<'_> {
        self.metadata().with_nodes(|node| self.node.peers.is_running(node))
    }

    /// The partitions with a replica on this node, if the principal has the permission on their topics.
    pub fn local(&self, operation: Operation) -> Vec<Arc<Partition>> {
        let mut local = self.node.partitions.all();
        let metadata = self.metadata();
        local.retain(|partition| {
            let topic = Resource::Topic(TopicKey::Name(&partition.tp().topic));
            // Group 0 does not belong to a topic.
            partition.topic_id() != TopicId::ZERO && metadata.may(operation, topic)
        });
        local
    }

    /// Waits until newer metadata makes `is_true` return true.
    pub async fn until(&self, is_true: impl Fn() -> bool) {
        self.node.metadata.until(is_true).await;
    }

    /// Whether the caller may do everything.
    pub fn is_unlimited(&self) -> bool {
        self.node.policy.is_unlimited(&self.caller)
    }

    /// Whether an authorizer is configured.
    pub fn has_authorizer(&self) -> bool {
        self.node.policy.is_enforced
    }

    /// Whether a request without the necessary permission is rejected: not without an
    /// authorizer, and not in a dry run.
    pub fn rejects(&self) -> bool {
        self.node.policy.is_enforced && !self.node.policy.is_dry_run
    }

    /// The metadata for a login. Requires no permission, because the client is not authenticated yet.
    pub fn login_metadata(&self) -> Arc<MetadataImage> {
        self.node.metadata.image()
    }

    /// Waits while the first user of a new cluster is being created. Before that, a login would reject the
    /// right password, and clients do not retry after that error. The caller limits the time.
    pub async fn await_first_user(&self) {
        if self.node.config.cluster_first_user_file.is_some() {
            self.until(|| !self.login_metadata().users.is_empty()).await;
        }
    }

    /// Notes for the findings that records of the caller were rejected. Only for a topic that exists: any
    /// other name is a text of the client's choice, which must not reach an alert.
    pub fn note_rejection(
        &self,
        traffic: &ClientTraffic,
        topic: TopicKey<'_>,
        (code, reason): (ErrorCode, Option<&str>),
        ahead_ms: i64,
    ) {
        if code == ErrorCode::InvalidTimestamp && self.node.clock.is_doubted() {
            return; // The cause may be this node's clock, which is reported instead.
        }
        let topic = Topic { node: &self.node, caller: &self.caller, key: topic };
        let Ok(topic) = topic.image() else { return };
        traffic.rejected(RejectedRecords {
            user: self.caller.principal.name().to_owned(),
            topic: topic.name.to_string(),
            code,
            reason: reason.map(str::to_owned),
            batches: 1,
            last: self.node.clock.steady(),
            ahead_ms,
        });
    }

    /// Checks the permission to get a producer id: `WRITE` on any topic, or `IDEMPOTENT_WRITE` on the
    /// cluster, which older clients need.
    pub fn check_idempotent_write(&self) -> Result<(), ErrorCode> {
        if self.metadata().may(Operation::Write, Resource::AnyTopic) {
            return Ok(());
        }
        self.check(Operation::IdempotentWrite, Resource::Cluster)
    }

    /// Whether the disk can accept `bytes` more of synced data now.
    pub fn has_append_capacity(&self, bytes: usize) -> bool {
        self.node.partitions.log_dir().append_quota.has(bytes, Durability::Fsync)
    }

    /// The node without any check of permissions. Only `vltava-statements` may call this (`tests/tidy`).
    pub fn unchecked_node(&self) -> &Arc<Node> {
        &self.node
    }

    fn controller(&self) -> &Arc<Controller> {
        &self.node.controller
    }

    /// The broker's configuration at its start.
    pub fn config(&self) -> &BrokerConfig {
        &self.node.config
    }

    /// The broker's configuration with the changes that were made at run time.
    pub fn live_config(&self) -> Arc<BrokerConfig> {
        self.node.live_config.get()
    }

    pub fn clock(&self) -> &Clock {
        &self.node.clock
    }

    /// Known from the start, unlike that of the metadata.
    pub fn cluster_id(&self) -> &str {
        &self.node.cluster_id
    }

    pub fn node_id(&self) -> NodeId {
        self.node.node_id
    }

    pub fn failures(&self) -> Arc<Failures> {
        Arc::clone(&self.node.partitions.log_dir().failures)
    }

    /// Where a listener reports its panics.
    pub fn supervisor(&self) -> Arc<Supervisor> {
        Arc::clone(&self.node.supervisor)
    }

    pub fn metrics(&self) -> &Metrics {
        &self.node.metrics
    }
}

impl Topic<'_> {
    /// The topic's metadata. Errors: `UNKNOWN_TOPIC_OR_PARTITION`, `UNKNOWN_TOPIC_ID`.
    pub fn image(&self) -> Result<Arc<TopicImage>, ErrorCode> {
        let image = self.node.metadata.image();
        let (topic, unknown) = match self.key {
            TopicKey::Name(name) => (image.topic(name), ErrorCode::UnknownTopicOrPartition),
            TopicKey::Id(id) => (image.topic_by_id(id), ErrorCode::UnknownTopicId),
        };
        topic.cloned().ok_or(unknown)
    }

    fn belongs_to_view(&self) -> bool {
        let image = self.node.metadata.image();
        let name = match self.key {
            TopicKey::Name(name) => Some(name),
            TopicKey::Id(id) => image.topic_by_id(id).map(|topic| topic.name.as_str()),
        };
        name.is_some_and(|name| image.view_owning(name).is_some())
    }

    /// The effective configuration.
    pub fn config(&self) -> Result<TopicConfig, ErrorCode> {
        Ok(self.node.partitions.effective(&self.node.metadata.image(), &*self.image()?))
    }

    /// The local replica of a partition.
    pub fn partition(&self, index: PartitionIndex) -> Result<Arc<Partition>, ErrorCode> {
        restoring::check_readable(self.node, ErrorCode::NotLeaderOrFollower)?;
        let local = match self.key {
            TopicKey::Name(name) => self.node.partitions.get(name, index),
            TopicKey::Id(id) => self.node.partitions.get_by_id(id, index),
        };
        if let Some(partition) = local
            && (!self.node.metadata.is_ahead() || self.image()?.id == partition.topic_id())
        {
            return Ok(partition);
        }
        // Its replicas are on other nodes, or it does not exist.
        Err(match self.image()?.partition(index) {
            Some(_) => ErrorCode::NotLeaderOrFollower,
            None => ErrorCode::UnknownTopicOrPartition,
        })
    }
}
