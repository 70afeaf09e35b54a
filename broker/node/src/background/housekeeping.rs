//! The services that look after this node's own disk. None of them waits for another node: two
//! full disks would otherwise wait for each other.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval, interval_at, sleep};
use vltava_base::supervisor::{Watchdog, blocking};
use vltava_metadata::ClusterVersion;

use crate::Kernel;

/// How often to retry failed work, such as opening a replica.
pub const RETRY_EVERY: Duration = Duration::from_secs(5);
/// How often to check whether the disk is full or slow, because other nodes should then lead immediately.
pub(super) const DISK_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Starts the services.
pub fn start(kernel: &Arc<Kernel>) {
    let supervisor = &kernel.supervisor;
    supervisor.run("apply retention", kernel, run_retention);
    supervisor.run("check its limits", kernel, |kernel, _| warn_of_ignored_limits(kernel));
}

/// Applies retention every `log.retention.check.interval.ms`, and more often while the disk of any node is
/// full: that node gives up its leaderships, and only leaders apply retention. Also retries what has failed,
/// which may need the space that retention has freed.
async fn run_retention(kernel: Arc<Kernel>, watchdog: Watchdog) {
    let every = Duration::from_millis(kernel.config.log_retention_check_interval_ms.unsigned_abs());
    let mut checks = interval(every);
    let mut retrying = retries();
    let mut was_full = false;
    loop {
        let is_due = tokio::select! {
            _ = checks.tick() => true,
            _ = retrying.tick() => false,
            () = filled(&kernel), if !was_full => false,
        };
        let _pass = watchdog.pass();
        was_full = kernel.partitions.log_dir().disk.is_short();
        let kernel = Arc::clone(&kernel);
        let watchdog = watchdog.clone();
        blocking(move || {
            if is_due || was_full || kernel.peers.is_any_other_full() {
                // A new start would begin with retention again, and so never reach the retries.
                watchdog.survive(|| apply_retention(&kernel, every));
            }
            if !is_due {
                retry_failed_work(&kernel);
            }
        })
        .await;
    }
}

fn apply_retention(kernel: &Kernel, every: Duration) {
    let log_dir = kernel.partitions.log_dir();
    if kernel.metadata.is_restoring() {
        // Retention would delete the records of an old restore point at once.
        kernel.partitions.all().iter().for_each(|partition| partition.save_applied());
    } else {
        kernel.partitions.housekeep(kernel.clock.now(), kernel.clock.steady());
    }
    if kernel.groups.housekeep() + kernel.transactions.housekeep() > 0 {
        log_dir.note_failure("write the snapshot of a coordinator", every);
    }
    if kernel.partitions.all().iter().any(|it| it.is_deletion_blocked()) {
        log_dir.note_failure("delete old segments", every);
    }
}

fn retry_failed_work(kernel: &Kernel) {
    let log_dir = kernel.partitions.log_dir();
    if let Err(error) = log_dir.disk.keep_reserve() {
        tracing::warn!(%error, "cannot reserve space for when the disk is full");
        log_dir.note_failure("reserve disk space", RETRY_EVERY);
    }
    if !kernel.partitions.unopened().is_empty() {
        kernel.metadata.repeat();
    }
}

/// Logs the limits that wait for finalizing. Only cluster-wide values are rejected until then.
async fn warn_of_ignored_limits(kernel: Arc<Kernel>) {
    let loader = &kernel.metadata;
    let config = &kernel.config;
    loader.until(|| !loader.image().cluster_id.is_empty()).await;
    for (key, value) in [
        ("user.max.pipeline.bytes", config.user_max_pipeline_bytes),
        ("user.max.pipelines", config.user_max_pipelines),
        ("user.max.producers", config.user_max_producers),
        ("user.max.schema.bytes", config.user_max_schema_bytes),
    ] {
        if value.is_some() && loader.image().version < ClusterVersion::V6 {
            tracing::warn!("{key} has no effect until `vltava cluster finalize`");
        }
    }
}

/// Ticks every few seconds, but not at once.
pub fn retries() -> Interval {
    let mut retries = interval_at(Instant::now() + RETRY_EVERY, RETRY_EVERY);
    retries.set_missed_tick_behavior(MissedTickBehavior::Delay);
    retries
}

/// Returns when the disk is full.
async fn filled(kernel: &Kernel) {
    while !kernel.partitions.log_dir().disk.is_short() {
        sleep(DISK_POLL_INTERVAL).await;
    }
}
