//! The services with which a node does its part in the cluster. They are separate, so that one that waits for
//! a slow node delays no other, and above all no heartbeat.

use std::sync::Arc;
use std::time::Duration;

use vltava_metadata::MetadataImage;
use vltava_metadata::image::PartitionImage;
use vltava_metadata::restore::Phase;
use vltava_streams::weighted::planted;

use super::housekeeping::{DISK_POLL_INTERVAL, RETRY_EVERY, retries};
use super::leader_balance;
use crate::Node;
use crate::coordinator::hanging::HangingTransactions;
use crate::peers::Peers;
use crate::supervisor::Watchdog;

/// The pause between two passes while partitions are moving.
const MOVING_PAUSE: Duration = Duration::from_millis(500);

/// Starts the services.
pub fn start(node: &Arc<Node>) {
    let supervisor = &node.supervisor;
    reconcile(node, "send heartbeats", |node, _| send_heartbeats(node));
    reconcile(
        node,
        "balance leaders",
        |node, _| async move { leader_balance::balance(&node).await },
    );
    reconcile(node, "move and repair replicas", |node, watchdog| async move {
        let pass = node.controller.reconcile(&watchdog);
        if planted("a pass is canceled") {
            let _ = tokio::time::timeout(Duration::from_secs(10), pass).await;
        } else {
            pass.await;
        }
    });
    supervisor.every(
        "store offset bounds",
        RETRY_EVERY,
        &node.controller,
        |controller| async move {
            controller.raise_offset_bounds().await;
        },
    );
    supervisor.every(
        "trim the metadata log",
        RETRY_EVERY,
        &node.controller,
        |controller| async move {
            controller.trim_log().await;
        },
    );
    supervisor.run("report the key for the store", node, report_store_key);
    supervisor.run("follow unreachable nodes", &node.peers, Peers::follow_unreachable);
    supervisor.run("abort hanging transactions", node, |node, watchdog| {
        let config = &node.config;
        let every_ms = config.transaction_abort_timed_out_transaction_cleanup_interval_ms;
        let hanging = HangingTransactions::new(node.transactions.clone(), node.markers.clone());
        hanging.run(Duration::from_millis(every_ms.unsigned_abs().into()), watchdog)
    });
}

/// Starts a service that makes a pass every few seconds, more often while partitions are moving, and as soon
/// as the disk is full or slow.
fn reconcile<F>(node: &Arc<Node>, work: &'static str, pass: fn(Arc<Node>, Watchdog) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    node.supervisor.run(work, node, move |node, watchdog| async move {
        let mut passes = retries();
        let mut was_moving = false;
        let mut was_impaired = false;
        loop {
            tokio::select! {
                _ = passes.tick() => {}
                () = impaired(&node), if !was_impaired => {}
            }
            let _pass = watchdog.pass();
            was_impaired = node.partitions.log_dir().is_impaired();
            node.peers.note_space(node.node_id, was_impaired);
            pass(node.clone(), watchdog.clone()).await;
            // Start the next moves as soon as the current ones are complete.
            let is_moving = is_moving(&node.controller.image());
            if is_moving || was_moving {
                passes.reset_after(MOVING_PAUSE);
            }
            was_moving = is_moving;
        }
    });
}

/// Returns when the disk is full or slow.
async fn impaired(node: &Node) {
    while !node.partitions.log_dir().is_impaired() {
        tokio::time::sleep(DISK_POLL_INTERVAL).await;
    }
}

fn is_moving(image: &MetadataImage) -> bool {
    image.topics().flat_map(|topic| &topic.partitions).any(PartitionImage::is_moving)
        || image.is_restoring_before(Phase::Ready)
        || image.controllers.members.iter().any(|member| member.leaves)
}

/// The first report is made at once, because nothing is written to a new store before it.
async fn report_store_key(node: Arc<Node>, watchdog: Watchdog) {
    let mut passes = retries();
    loop {
        let pass = watchdog.pass();
        node.controller.report_store_key(&node.stores.keys).await;
        drop(pass);
        passes.tick().await;
    }
}

/// Reports this node's epoch to its peers, then raises it. An older copy of the node's data therefore has a
/// lower epoch than its peers remember.
async fn send_heartbeats(node: Arc<Node>) {
    let log_dir = node.partitions.log_dir();
    if node.controller.image().controllers.members.len() > 1 && !node.partitions.is_disk_failed() {
        let replica = node.controller.group_zero().replica_id();
        let keys = node.peers.own_keys(node.issued.as_deref());
        let version = node.controller.image().version;
        if node.peers.send_heartbeats(log_dir.saved_epoch(), replica, keys, version).await {
            node.controller.lose_metadata();
        }
        log_dir.raise_epoch();
    }
}
