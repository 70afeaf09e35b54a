//! Starts the work that a node does without a request.

use std::sync::Arc;

use vltava_monitor::alerts::Alerts;
use vltava_monitor::collect::Collector;
use vltava_monitor::collect::series::Recorder;
use vltava_node::background::audit::AuditWriter;
use vltava_node::background::cleaner::Cleaner;
use vltava_node::background::indexer::Indexer;
use vltava_node::background::registry::RegistryKeeper;
use vltava_node::background::rollout::ReadinessCheck;
use vltava_node::background::scrubber::Scrubber;
use vltava_node::background::threads::Housekeeper;
use vltava_node::statements::StatementTasks;
use vltava_node::tasks::Task;
use vltava_node::{Node, backups, restores, tiering};

/// The background tasks of a node. Dropping this stops them.
pub(super) type BackgroundTasks = (
    Housekeeper,
    Scrubber,
    Cleaner,
    Alerts,
    Recorder,
    StatementTasks,
    RegistryKeeper,
    AuditWriter,
    ReadinessCheck,
    Indexer,
    [Task; 4],
);

pub(super) fn start(node: &Arc<Node>, collector: &Collector) -> BackgroundTasks {
    throttle(node);
    (
        Housekeeper::start(node),
        Scrubber::start(node),
        Cleaner::start(node),
        Alerts::start(collector),
        Recorder::start(collector),
        StatementTasks::start(node),
        RegistryKeeper::start(node),
        AuditWriter::start(node),
        ReadinessCheck::start(node),
        Indexer::start(node),
        [
            backups::spawn(node),
            restores::spawn(node),
            tiering::spawn(node),
            tiering::spawn_cache(node),
        ],
    )
}

/// Applies the configured rate limit for copying logs to new replicas, also after changes.
fn throttle(node: &Node) {
    let peers = node.peers.clone();
    node.live_config.subscribe(move |config| {
        peers.throttle_chunks(config.leader_replication_throttled_rate.unsigned_abs());
    });
}
