//! The services that keep the memory and the producers of this node within their limits.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};
use vltava_base::resources::anonymous_bytes;
use vltava_base::supervisor::{Watchdog, blocking};
use vltava_metadata::ClusterVersion;
use vltava_node::background::housekeeping::retries;
use vltava_pipelines::task_producers;

use crate::Node;

/// How often to measure the memory of the process.
const MEASURE_EVERY: Duration = Duration::from_millis(50);

/// Starts the services.
pub fn start(node: &Arc<Node>) {
    node.supervisor.every("measure its memory", MEASURE_EVERY, node, |node| async move {
        measure_memory(&node);
    });
    node.supervisor.run("remove expired producers", node, expire_producers);
}

/// Begins and ends shortages of memory. Like all new limits, they apply from cluster version 6 on.
fn measure_memory(node: &Node) {
    if let Some(bytes) = anonymous_bytes() {
        let is_enforced = node.metadata.image().version >= ClusterVersion::V6;
        node.resources.note_used(bytes, &node.limits, is_enforced, || node.usage());
    }
}

/// Removes expired producers now, and then every `producer.id.expiration.check.interval.ms`. Applies the
/// node's limit on producers every few seconds.
async fn expire_producers(node: Arc<Node>, watchdog: Watchdog) {
    let every_ms = node.config.producer_id_expiration_check_interval_ms.unsigned_abs();
    let mut checks = interval(Duration::from_millis(every_ms.into()));
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut counts = retries();
    loop {
        let is_due = tokio::select! {
            _ = checks.tick() => true,
            _ = counts.tick() => false,
        };
        if node.metadata.is_restoring() {
            continue;
        }
        let _pass = watchdog.pass();
        let node = Arc::clone(&node);
        blocking(move || {
            if is_due {
                let tasks = task_producers(&node.metadata.image());
                node.partitions.expire_producers(node.clock.steady(), &tasks);
            }
            limit_producers(&node);
        })
        .await;
    }
}

/// Applies the node's limit on producers once. Like all new limits, it waits for finalizing.
pub fn limit_producers(node: &Node) {
    let image = node.metadata.image();
    node.producer_limit.forget_idle_users();
    if image.version >= ClusterVersion::V7 {
        let tasks = || task_producers(&image);
        node.partitions.limit_producers(&node.producer_limit, node.clock.steady(), tasks);
    }
    node.partitions.save_expiry();
}
