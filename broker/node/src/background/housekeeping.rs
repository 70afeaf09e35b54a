//! The services that look after this node's own disk and memory. None of them waits for another node: two
//! full disks would otherwise wait for each other.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, interval_at, sleep};
use vltava_metadata::ClusterVersion;

use crate::Node;
use crate::pipelines::task_producers;
use crate::resources::anonymous_bytes;
use crate::stream_port::NodeLogs;
use crate::supervisor::{Watchdog, blocking};

/// How often to retry failed work, such as opening a replica.
pub(super) const RETRY_EVERY: Duration = Duration::from_secs(5);
/// How often to check whether the disk is full or slow, because other nodes should then lead immediately.
pub(super) const DISK_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often to measure the memory of the process.
const MEASURE_EVERY: Duration = Duration::from_millis(50);

/// Starts the services.
pub fn start(node: &Arc<Node>) {
    let supervisor = &node.supervisor;
    supervisor.run("apply retention", node, run_retention);
    supervisor.every("measure its memory", MEASURE_EVERY, node, |node| async move {
        measure_memory(&node);
    });
    supervisor.run("check its limits", node, |node, _| warn_of_ignored_limits(node));
    supervisor.run("remove expired producers", node, expire_producers);
    supervisor.every("delete unused checkpoints", RETRY_EVERY, node, remove_unused_checkpoints);
}

/// Applies retention every `log.retention.check.interval.ms`, and more often while the disk is full. Also
/// retries what has failed, which may need the space that retention has freed.
async fn run_retention(node: Arc<Node>, watchdog: Watchdog) {
    let every = Duration::from_millis(node.config.log_retention_check_interval_ms.unsigned_abs());
    let mut checks = interval(every);
    let mut retrying = retries();
    let mut was_full = false;
    loop {
        let is_due = tokio::select! {
            _ = checks.tick() => true,
            _ = retrying.tick() => false,
            () = filled(&node), if !was_full => false,
        };
        let _pass = watchdog.pass();
        was_full = node.partitions.log_dir().disk.is_short();
        let node = Arc::clone(&node);
        let watchdog = watchdog.clone();
        blocking(move || {
            if is_due || was_full {
                // A new start would begin with retention again, and so never reach the retries.
                watchdog.survive(|| apply_retention(&node, every));
            }
            if !is_due {
                retry_failed_work(&node);
            }
        })
        .await;
    }
}

fn apply_retention(node: &Node, every: Duration) {
    let log_dir = node.partitions.log_dir();
    if node.follower.is_restoring() {
        // Retention would delete the records of an old restore point at once.
        node.partitions.all().iter().for_each(|partition| partition.save_applied());
    } else {
        node.partitions.housekeep(node.clock.now(), node.clock.steady());
    }
    if node.groups.housekeep() + node.transactions.housekeep() > 0 {
        log_dir.note_failure("write the snapshot of a coordinator", every);
    }
    if node.partitions.all().iter().any(|it| it.is_deletion_blocked()) {
        log_dir.note_failure("delete old segments", every);
    }
}

fn retry_failed_work(node: &Node) {
    let log_dir = node.partitions.log_dir();
    if let Err(error) = log_dir.disk.keep_reserve() {
        tracing::warn!(%error, "cannot reserve space for when the disk is full");
        log_dir.note_failure("reserve disk space", RETRY_EVERY);
    }
    if !node.partitions.unopened().is_empty() {
        node.follower.repeat();
    }
}

/// Begins and ends shortages of memory. Like all new limits, they apply from cluster version 6 on.
fn measure_memory(node: &Node) {
    if let Some(bytes) = anonymous_bytes() {
        let is_enforced = node.follower.image().version >= ClusterVersion::V6;
        node.resources.note_used(bytes, &node.limits, is_enforced, || node.usage());
    }
}

/// Logs the limits that wait for finalizing. Only cluster-wide values are rejected until then.
async fn warn_of_ignored_limits(node: Arc<Node>) {
    let (follower, config) = (&node.follower, &node.config);
    follower.until(|| !follower.image().cluster_id.is_empty()).await;
    for (key, value) in [
        ("user.max.pipeline.bytes", config.user_max_pipeline_bytes),
        ("user.max.pipelines", config.user_max_pipelines),
        ("user.max.producers", config.user_max_producers),
        ("user.max.schema.bytes", config.user_max_schema_bytes),
    ] {
        if value.is_some() && follower.image().version < ClusterVersion::V6 {
            tracing::warn!("{key} has no effect until `vltava cluster finalize`");
        }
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
        if node.follower.is_restoring() {
            continue;
        }
        let _pass = watchdog.pass();
        let node = Arc::clone(&node);
        blocking(move || {
            if is_due {
                let tasks = task_producers(&node.follower.image());
                node.partitions.expire_producers(node.clock.steady(), &tasks);
            }
            limit_producers(&node);
        })
        .await;
    }
}

/// Applies the node's limit on producers once. Like all new limits, it waits for finalizing.
pub fn limit_producers(node: &Node) {
    let image = node.follower.image();
    node.producer_limit.forget_idle_users();
    if image.version >= ClusterVersion::V7 {
        let tasks = || task_producers(&image);
        node.partitions.limit_producers(&node.producer_limit, node.clock.steady(), tasks);
    }
    node.partitions.save_expiry();
}

/// Deletes the checkpoints of changelogs that were deleted or have left this node.
async fn remove_unused_checkpoints(node: Arc<Node>) {
    let logs = NodeLogs::new(&node, Handle::current());
    let pipelines = node.pipelines.clone();
    blocking(move || pipelines.remove_unused_checkpoints(&logs)).await;
}

/// Ticks every few seconds, but not at once.
pub(super) fn retries() -> Interval {
    let mut retries = interval_at(Instant::now() + RETRY_EVERY, RETRY_EVERY);
    retries.set_missed_tick_behavior(MissedTickBehavior::Delay);
    retries
}

/// Returns when the disk is full.
async fn filled(node: &Node) {
    while !node.partitions.log_dir().disk.is_short() {
        sleep(DISK_POLL_INTERVAL).await;
    }
}
