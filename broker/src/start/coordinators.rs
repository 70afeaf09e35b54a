//! Creates the coordinators of groups and transactions.

use std::convert::Infallible;
use std::sync::Arc;

use vltava_base::clock::Clock;
use vltava_coordinator::group::{GroupConfig, GroupShard};
use vltava_coordinator::transaction::{IdExpiry, TransactionShard};
use vltava_metadata::config::broker::BrokerConfig;
use vltava_metadata::image::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use vltava_metadata::limits::UserLimits;
use vltava_node::controller::Controller;
use vltava_node::coordinator::markers::MarkerWriter;
use vltava_node::coordinator::runtime::CoordinatorRuntime;
use vltava_node::partitions::Partitions;
use vltava_node::peers::Peers;
use vltava_node::router::Router;

/// The coordinators of consumer groups.
pub(super) fn groups(
    config: &BrokerConfig,
    partitions: &Arc<Partitions>,
    clock: &Arc<Clock>,
    limits: Arc<UserLimits>,
) -> Arc<CoordinatorRuntime<GroupShard>> {
    let config = GroupConfig::from(config);
    let make = move |seed| GroupShard::new(config.clone(), seed).with_limits(limits.clone());
    let worker = Arc::new(|_, work: Infallible| match work {});
    CoordinatorRuntime::new(OFFSETS_TOPIC, partitions.clone(), clock.clone(), make, worker)
}

pub(super) fn markers(
    controller: &Arc<Controller>,
    groups: &Arc<CoordinatorRuntime<GroupShard>>,
    partitions: &Arc<Partitions>,
    peers: &Arc<Peers>,
    clock: &Arc<Clock>,
) -> Arc<MarkerWriter> {
    Arc::new(MarkerWriter {
        partitions: partitions.clone(),
        peers: peers.clone(),
        router: Router::new(partitions.clone(), peers.clone()),
        controller: controller.clone(),
        groups: groups.clone(),
        clock: clock.clone(),
    })
}

/// The coordinators of transactions.
pub(super) fn transactions(
    config: &BrokerConfig,
    markers: &Arc<MarkerWriter>,
    limits: Arc<UserLimits>,
) -> Arc<CoordinatorRuntime<TransactionShard>> {
    let expiry = IdExpiry {
        after_ms: config.transactional_id_expiration_ms.into(),
        interval_ms: config.transaction_remove_expired_transaction_cleanup_interval_ms.into(),
    };
    let make = move |_| TransactionShard::new(expiry).with_limits(limits.clone());
    let partitions = markers.partitions.clone();
    let clock = markers.clock.clone();
    CoordinatorRuntime::new(TRANSACTIONS_TOPIC, partitions, clock, make, markers.worker())
}
