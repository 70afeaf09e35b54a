//! The services with which a node does its part in the cluster. They are separate, so that one that waits for
//! a slow node delays no other, and above all no heartbeat.

use std::sync::Arc;
use std::time::Duration;

use vltava_base::supervisor::Watchdog;
use vltava_metadata::MetadataImage;
use vltava_metadata::image::PartitionImage;
use vltava_metadata::restore::Phase;
use vltava_port::bugs::planted;

use super::housekeeping::{DISK_POLL_INTERVAL, RETRY_EVERY, retries};
use super::leader_balance::{self, LocalPipelines};
use crate::Kernel;
use crate::coordinator::hanging::HangingTransactions;
use crate::peers::Peers;

/// The pause between two passes while partitions are moving.
const MOVING_PAUSE: Duration = Duration::from_millis(500);

/// Starts the services.
pub fn start(kernel: &Arc<Kernel>, pipelines: Arc<dyn LocalPipelines>) {
    let supervisor = &kernel.supervisor;
    reconcile(kernel, "send heartbeats", |kernel, _| send_heartbeats(kernel));
    reconcile(kernel, "balance leaders", move |kernel, _| {
        let pipelines = pipelines.clone();
        async move { leader_balance::balance(&kernel, &*pipelines).await }
    });
    reconcile(kernel, "move and repair replicas", |kernel, watchdog| async move {
        let pass = kernel.controller.reconcile(&watchdog);
        if planted("a pass is canceled") {
            let _ = tokio::time::timeout(Duration::from_secs(10), pass).await;
        } else {
            pass.await;
        }
    });
    supervisor.every(
        "store offset bounds",
        RETRY_EVERY,
        &kernel.controller,
        |controller| async move {
            controller.raise_offset_bounds().await;
        },
    );
    supervisor.every(
        "trim the metadata log",
        RETRY_EVERY,
        &kernel.controller,
        |controller| async move {
            controller.trim_log().await;
        },
    );
    supervisor.run("follow unreachable nodes", &kernel.peers, Peers::follow_unreachable);
    supervisor.run("abort hanging transactions", kernel, |kernel, watchdog| {
        let config = &kernel.config;
        let every_ms = config.transaction_abort_timed_out_transaction_cleanup_interval_ms;
        let hanging = HangingTransactions::new(kernel.transactions.clone(), kernel.markers.clone());
        hanging.run(Duration::from_millis(every_ms.unsigned_abs().into()), watchdog)
    });
}

/// Starts a service that makes a pass every few seconds, more often while partitions are moving, and as soon
/// as the disk is full or slow.
fn reconcile<P, F>(kernel: &Arc<Kernel>, work: &'static str, pass: P)
where
    P: Fn(Arc<Kernel>, Watchdog) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    kernel.supervisor.run(work, &(kernel.clone(), pass), |(kernel, pass), watchdog| async move {
        let mut passes = retries();
        let mut was_moving = false;
        let mut was_impaired = false;
        loop {
            tokio::select! {
                _ = passes.tick() => {}
                () = impaired(&kernel), if !was_impaired => {}
            }
            let _pass = watchdog.pass();
            was_impaired = kernel.partitions.log_dir().is_impaired();
            kernel.peers.note_space(kernel.node_id, was_impaired);
            pass(kernel.clone(), watchdog.clone()).await;
            // Start the next moves as soon as the current ones are complete.
            let is_moving = is_moving(&kernel.controller.image());
            if is_moving || was_moving {
                passes.reset_after(MOVING_PAUSE);
            }
            was_moving = is_moving;
        }
    });
}

/// Returns when the disk is full or slow.
async fn impaired(kernel: &Kernel) {
    while !kernel.partitions.log_dir().is_impaired() {
        tokio::time::sleep(DISK_POLL_INTERVAL).await;
    }
}

fn is_moving(image: &MetadataImage) -> bool {
    image.topics().flat_map(|topic| &topic.partitions).any(PartitionImage::is_moving)
        || image.is_restoring_before(Phase::Ready)
        || image.controllers.members.iter().any(|member| member.leaves)
}

/// Reports this node's epoch to its peers, then raises it. An older copy of the node's data therefore has a
/// lower epoch than its peers remember.
async fn send_heartbeats(kernel: Arc<Kernel>) {
    let log_dir = kernel.partitions.log_dir();
    if kernel.controller.image().controllers.members.len() > 1
        && !kernel.partitions.is_disk_failed()
    {
        let replica = kernel.controller.group_zero().replica_id();
        let keys = kernel.peers.own_keys(kernel.issued.as_deref());
        let version = kernel.controller.image().version;
        // No epoch is saved before the first flush round.
        let epoch = log_dir.saved_epoch().max(kernel.peers.own().broker_epoch);
        if kernel.peers.send_heartbeats(epoch, replica, keys, version).await {
            kernel.controller.lose_metadata();
        }
        // A rejected copy must not reach the epoch of the original.
        if !kernel.peers.has_left() {
            log_dir.raise_epoch();
        }
    }
}
