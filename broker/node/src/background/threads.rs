//! The node's background threads and housekeeping tasks: loops that run the logic of other modules.
//!
//! ```text
//! ticker      ticks the replicas that need it          touches no files, never waits for a replica
//! flusher     makes appends durable, in rounds         syncs for all replicas
//! write-back  makes the kernel write the data of       blocks while the disk is busy
//!             page-cache topics
//! ```

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::time::MissedTickBehavior;
use vltava_metadata::ClusterVersion;
use vltava_metadata::image::PartitionImage;
use vltava_metadata::restore::Phase;
use vltava_storage::disk::pacer::PART_BYTES_MIN;
use vltava_storage::flush::Unwritten;
use vltava_storage::flusher::{FlushError, FlushQueue, Flusher};

use super::leader_balance;
use crate::coordinator::hanging::HangingTransactions;
use crate::log_dir::LogDir;
use crate::log_dir::append_quota::{AppendQuota, UNWRITTEN_BYTES_MAX};
use crate::partitions::Partitions;
use crate::pipelines::task_producers;
use crate::resources::anonymous_bytes;
use crate::stream_port::NodeLogs;
use crate::telemetry::failures::ON_DEMAND;
use crate::telemetry::metrics::Metrics;
use crate::{Node, tasks, wakeups};

/// The tick interval of the Raft groups.
const TICK: Duration = Duration::from_millis(100);
/// The pause before a failed flush round is retried.
const FLUSH_RETRY: Duration = Duration::from_millis(200);
/// The assumed time between two attempts to remove a file. Each flush round makes one, so it depends on the
/// load.
const REMOVAL_RETRY: Duration = Duration::from_mins(1);
/// How often to reconcile the cluster, and to retry failed work, such as opening a replica.
const RETRY_EVERY: Duration = Duration::from_secs(5);
/// The same while partitions are moving.
const MOVING_EVERY: Duration = Duration::from_millis(500);
/// How long reconciliation and leader balancing may each delay the node's heartbeat.
const RECONCILE_MAX: Duration = Duration::from_secs(10);
/// How often to check whether the disk has filled up, because other nodes should then lead immediately.
const DISK_FULL_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often to measure the memory of the process.
const MEASURE_EVERY: Duration = Duration::from_millis(50);
/// The maximum number of file parts queued for write-back. Appends wait before they fill half of this queue.
const WRITE_BACK_PARTS_MAX: usize = (2 * UNWRITTEN_BYTES_MAX / PART_BYTES_MIN) as usize;

/// The node's threads. Dropping this ends and joins them, so that nothing writes to the directory once its
/// lock is released, even if a start fails halfway.
#[derive(Debug)]
pub struct Threads {
    stop: Arc<AtomicBool>,
    /// Whether all logs were closed, so that the disk may be marked clean.
    is_whole: Arc<AtomicBool>,
    queue: Arc<FlushQueue>,
    flusher: Option<JoinHandle<()>>,
    /// Ends after the flusher, which holds the other end of its channel.
    write_back: Option<JoinHandle<()>>,
    ticker: Option<JoinHandle<()>>,
}

impl Threads {
    /// Starts all threads.
    pub fn start(
        flusher: Flusher,
        log_dir: &LogDir,
        partitions: &Arc<Partitions>,
        metrics: Arc<Metrics>,
    ) -> io::Result<Self> {
        let (stop, is_whole) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        let (write_back, parts) = mpsc::sync_channel(WRITE_BACK_PARTS_MAX);
        let flushing = Flushing {
            flusher,
            write_back,
            queue: log_dir.queue.clone(),
            append_quota: log_dir.append_quota.clone(),
            partitions: partitions.clone(),
            metrics,
            stop: stop.clone(),
            is_whole: is_whole.clone(),
            has_failed: false,
        };
        let flusher = thread("flusher", move || flushing.run())?;
        let queue = log_dir.queue.clone();
        let flusher = Some(flusher);
        let mut threads = Self { stop, is_whole, queue, flusher, write_back: None, ticker: None };
        let on_failure = {
            let partitions = partitions.clone();
            move || partitions.on_disk_failed()
        };
        let (queue, append_quota) = (log_dir.queue.clone(), log_dir.append_quota.clone());
        let writing = WriteBack { parts, queue, append_quota, on_failure };
        threads.write_back = Some(thread("write-back", move || writing.run())?);
        let (partitions, stop) = (partitions.clone(), threads.stop.clone());
        threads.ticker = Some(thread("ticker", move || tick(&partitions, &stop))?);
        Ok(threads)
    }

    /// Stops the ticker, closes the logs, then stops the other threads. So no closed log is ticked, and the
    /// flusher outlives all open logs.
    pub fn close(mut self, partitions: &Partitions) {
        self.end_ticker();
        self.is_whole.store(partitions.close(), Ordering::Relaxed);
    }

    fn end_ticker(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(ticker) = self.ticker.take() {
            let _ = ticker.join();
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.end_ticker();
        self.queue.close();
        for thread in [self.flusher.take(), self.write_back.take()].into_iter().flatten() {
            let _ = thread.join();
        }
    }
}

fn thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name(name.to_owned()).spawn(work)
}

/// The state of the flusher thread.
struct Flushing {
    flusher: Flusher,
    /// Sends file parts to the write-back thread, because starting a write-back blocks while the disk is
    /// busy. The queue is bounded; the kernel writes parts that do not fit at its own pace.
    write_back: mpsc::SyncSender<Unwritten>,
    queue: Arc<FlushQueue>,
    append_quota: Arc<AppendQuota>,
    partitions: Arc<Partitions>,
    metrics: Arc<Metrics>,
    stop: Arc<AtomicBool>,
    is_whole: Arc<AtomicBool>,
    /// Whether the last round failed to write.
    has_failed: bool,
}

impl Flushing {
    fn run(mut self) {
        while self.queue.wait() {
            let should_continue = self.round();
            for part in self.flusher.take_unwritten() {
                let bytes = part.bytes();
                if self.write_back.try_send(part).is_err() {
                    self.queue.written_back(bytes);
                }
            }
            self.append_quota.freed();
            if !should_continue {
                return;
            }
        }
        if !self.is_whole.load(Ordering::Relaxed) {
            tracing::warn!("cannot close all logs; the disk is not marked clean");
        } else if let Err(error) = self.flusher.shutdown() {
            tracing::error!(%error, "cannot mark the disk clean");
        }
    }

    /// Runs one round. Returns whether there may be another.
    fn round(&mut self) -> bool {
        let begun = Instant::now();
        match self.flusher.round() {
            Ok(round) => {
                let log_dir = self.partitions.log_dir();
                if std::mem::take(&mut self.has_failed) {
                    *log_dir.flush_failure.lock() = None;
                }
                if round.stats.has_failed_removal {
                    log_dir.note_failure("remove deleted files", REMOVAL_RETRY);
                }
                if round.stats.has_failed_side_file {
                    log_dir.note_failure("write indexes or producer snapshots", ON_DEMAND);
                }
                self.flusher.node().inspect(|node| log_dir.on_saved(node));
                log_dir.on_completed(&round.completed);
                wakeups::coalesce(|| {
                    for (replica, ticket) in &round.completed {
                        if let Some(partition) = self.partitions.by_replica(*replica) {
                            partition.on_durable(*ticket);
                        }
                    }
                });
                let metrics = &self.metrics.flush;
                metrics.rounds.inc();
                metrics.items.inc_by(round.stats.items);
                metrics.bytes.inc_by(round.stats.wal_bytes);
                metrics.duration.observe(begun.elapsed());
                true
            }
            Err(error @ FlushError::Write { .. }) if self.stop.load(Ordering::Relaxed) => {
                tracing::error!(%error, "cannot write the final flush round");
                false
            }
            Err(error @ FlushError::Write { .. }) => {
                tracing::error!(%error, "cannot write a flush round; retrying");
                self.has_failed = true;
                *self.partitions.log_dir().flush_failure.lock() = Some(error.to_string());
                std::thread::sleep(FLUSH_RETRY);
                true
            }
            Err(error) => {
                tracing::error!(%error, "the disk is offline until the next start");
                self.partitions.on_disk_failed();
                false
            }
        }
    }
}

fn tick(partitions: &Partitions, stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        std::thread::sleep(TICK);
        partitions.detect_silent_nodes();
        for partition in partitions.due_for_tick() {
            partition.tick();
        }
    }
}

/// Makes the kernel write the data of page-cache topics to disk. All queued parts are started before the
/// oldest one is waited for, so that the disk is always busy. A complete segment is synced after its parts.
struct WriteBack<F> {
    parts: mpsc::Receiver<Unwritten>,
    queue: Arc<FlushQueue>,
    append_quota: Arc<AppendQuota>,
    /// Called when the disk is taken out of service.
    on_failure: F,
}

impl<F: Fn()> WriteBack<F> {
    /// Runs until the sender is dropped or the disk fails.
    fn run(self) {
        let mut begun = VecDeque::new();
        while let Ok(first) = self.parts.recv() {
            let mut next = Some(first);
            loop {
                for part in next.take().into_iter().chain(self.parts.try_iter()) {
                    if let Unwritten::Part(segment, range) = &part {
                        segment.file.start_write_back(range.clone());
                    }
                    begun.push_back(part);
                }
                let Some(oldest) = begun.pop_front() else { break };
                if !self.finish(&oldest) {
                    return;
                }
            }
        }
    }

    /// Waits until a part is written, and returns whether the disk still works. An error counts as a failed
    /// sync, because no later sync would report it again.
    fn finish(&self, part: &Unwritten) -> bool {
        let finished = match part {
            Unwritten::Part(segment, range) => segment.file.finish_write_back(range.clone()),
            Unwritten::Whole(segment) => {
                Unwritten::sync(segment).map(|synced| self.queue.push(synced))
            }
        };
        if let Err(error) = finished {
            tracing::error!(%error, "write-back failed; taking the disk offline");
            self.queue.poison();
            (self.on_failure)();
        }
        self.queue.written_back(part.bytes());
        self.append_quota.freed();
        !self.queue.is_poisoned()
    }
}

/// The tasks for retention, memory, producers, the cluster and transactions. Dropping this stops them.
/// Retention has its own task, because it must not wait for other nodes: two full disks would otherwise wait
/// for each other.
#[derive(Debug)]
pub struct Housekeeper([tokio::task::JoinHandle<()>; 8]);

impl Housekeeper {
    pub fn start(node: &Arc<Node>) -> Self {
        let hanging = HangingTransactions::new(node.transactions.clone(), node.markers.clone());
        let every_ms =
            node.config.transaction_abort_timed_out_transaction_cleanup_interval_ms.unsigned_abs();
        Self([
            tasks::spawn(run_housekeeping(node.clone())),
            tasks::spawn(measure_memory(node.clone())),
            tasks::spawn(warn_of_ignored_limits(node.clone())),
            tasks::spawn(expire_producers(node.clone())),
            tasks::spawn(remove_unused_checkpoints(node.clone())),
            tasks::spawn(reconcile_cluster(node.clone())),
            tasks::spawn(node.peers.clone().follow_unreachable()),
            tasks::spawn(hanging.run(Duration::from_millis(every_ms.into()))),
        ])
    }
}

/// Applies retention every `log.retention.check.interval.ms`, and more often while the disk is full. Also
/// retries what has failed, such as opening replicas.
async fn run_housekeeping(node: Arc<Node>) {
    let every = Duration::from_millis(node.config.log_retention_check_interval_ms.unsigned_abs());
    let log_dir = node.partitions.log_dir();
    let mut housekeeping = tokio::time::interval(every);
    let mut retrying = retries();
    let mut was_full = false;
    loop {
        let is_due = tokio::select! {
            _ = housekeeping.tick() => true,
            _ = retrying.tick() => false,
            () = filled(&node), if !was_full => false,
        };
        was_full = log_dir.disk.is_short();
        let node = Arc::clone(&node);
        let work = tasks::spawn_blocking(move || {
            let log_dir = node.partitions.log_dir();
            let disk = &log_dir.disk;
            if is_due || disk.is_short() {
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
            if !is_due {
                if let Err(error) = disk.keep_reserve() {
                    tracing::warn!(%error, "cannot reserve space for when the disk is full");
                    log_dir.note_failure("reserve disk space", RETRY_EVERY);
                }
                if !node.partitions.unopened().is_empty() {
                    node.follower.repeat();
                }
            }
        });
        if let Err(failure) = work.await {
            tracing::error!(%failure, "housekeeping failed");
            log_dir.note_failure("complete its housekeeping", every);
        }
    }
}

/// Begins and ends shortages of memory. Like all new limits, they apply from cluster version 6 on.
async fn measure_memory(node: Arc<Node>) {
    loop {
        if let Some(bytes) = anonymous_bytes() {
            let is_enforced = node.follower.image().version >= ClusterVersion::V6;
            node.resources.note_used(bytes, &node.limits, is_enforced, || node.usage());
        }
        tokio::time::sleep(MEASURE_EVERY).await;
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

/// Removes expired producers every `producer.id.expiration.check.interval.ms`.
async fn expire_producers(node: Arc<Node>) {
    let every_ms = node.config.producer_id_expiration_check_interval_ms.unsigned_abs();
    let (every, log_dir) = (Duration::from_millis(every_ms.into()), node.partitions.log_dir());
    let mut checks = tokio::time::interval(every);
    checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        checks.tick().await;
        if node.follower.is_restoring() {
            continue;
        }
        let node = Arc::clone(&node);
        let work = tasks::spawn_blocking(move || {
            let tasks = task_producers(&node.follower.image());
            node.partitions.expire_producers(node.clock.steady(), &tasks);
        });
        if let Err(failure) = work.await {
            tracing::error!(%failure, "cannot remove expired producers");
            log_dir.note_failure("remove expired producers", every);
        }
    }
}

/// Deletes the checkpoints of changelogs that were deleted or have left this node.
async fn remove_unused_checkpoints(node: Arc<Node>) {
    let mut checks = retries();
    loop {
        checks.tick().await;
        let logs = NodeLogs::new(&node, tokio::runtime::Handle::current());
        let pipelines = node.pipelines.clone();
        let work = tasks::spawn_blocking(move || pipelines.remove_unused_checkpoints(&logs));
        if let Err(failure) = work.await {
            tracing::error!(%failure, "cannot delete unused checkpoints");
            node.partitions.log_dir().note_failure("delete unused checkpoints", RETRY_EVERY);
        }
    }
}

/// Does this node's part in reconciling the cluster, and sends heartbeats to the other nodes.
async fn reconcile_cluster(node: Arc<Node>) {
    let mut tending = retries();
    let (mut was_moving, mut was_full) = (false, false);
    loop {
        let report = node.controller.report_store_key(&node.stores.keys);
        // The next pass repeats it.
        let _ = tokio::time::timeout(RECONCILE_MAX, report).await;
        tokio::select! {
            _ = tending.tick() => {}
            () = filled(&node), if !was_full => {}
        }
        was_full = node.partitions.log_dir().disk.is_short();
        node.peers.note_space(node.node_id, was_full);
        if tokio::time::timeout(RECONCILE_MAX, node.controller.reconcile()).await.is_err() {
            tracing::warn!("cluster reconciliation timed out; retrying");
            node.controller.note_failure("reconcile the cluster in time");
        }
        // Start the next moves as soon as the current ones are complete.
        let image = node.controller.image();
        let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
        let is_moving = partitions.any(PartitionImage::is_moving)
            || image.is_restoring_before(Phase::Ready)
            || image.controllers.members.iter().any(|member| member.leaves);
        if is_moving || was_moving {
            tending.reset_after(MOVING_EVERY);
        }
        was_moving = is_moving;
        // Leaders that are not transferred in time follow in the next pass.
        let _ = tokio::time::timeout(RECONCILE_MAX, leader_balance::balance(&node)).await;
        send_heartbeats(&node).await;
    }
}

fn retries() -> tokio::time::Interval {
    let first = tokio::time::Instant::now() + RETRY_EVERY;
    let mut retries = tokio::time::interval_at(first, RETRY_EVERY);
    retries.set_missed_tick_behavior(MissedTickBehavior::Delay);
    retries
}

/// Returns when the disk is full.
async fn filled(node: &Node) {
    while !node.partitions.log_dir().disk.is_short() {
        tokio::time::sleep(DISK_FULL_POLL_INTERVAL).await;
    }
}

/// Reports this node's epoch to its peers, then raises it. An older copy of the node's data therefore has a
/// lower epoch than its peers remember.
async fn send_heartbeats(node: &Node) {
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

impl Drop for Housekeeper {
    fn drop(&mut self) {
        self.0.iter().for_each(tokio::task::JoinHandle::abort);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use vltava_storage::disk::Disk;
    use vltava_storage::disk::mapped::MappedDisk;
    use vltava_storage::flush::FlushItem;
    use vltava_storage::ids::FileId;
    use vltava_storage::log::Durability;
    use vltava_storage::segment_file::SegmentFile;

    use super::*;

    const PART_BYTES: u64 = 4 << 20;

    #[tokio::test]
    async fn appends_wait_until_something_is_written_back() {
        let dir = tempfile::tempdir().unwrap();
        let disk = MappedDisk::open(dir.path()).unwrap();
        let file = disk.create(Path::new("segment"), PART_BYTES).unwrap();
        let path = "segment".into();
        let segment = Arc::new(SegmentFile { id: FileId::default(), path, file });
        let queue = Arc::new(FlushQueue::default());
        let quota = AppendQuota::new(disk.clone(), queue.clone());
        let (sender, parts) = mpsc::channel();
        let count = UNWRITTEN_BYTES_MAX / PART_BYTES;
        for _ in 0..count {
            assert!(quota.has(1, Durability::PageCache));
            let (file, range) = (segment.clone(), 0..PART_BYTES);
            queue.push([FlushItem::WriteBack { file: file.clone(), range: range.clone() }]);
            sender.send(Unwritten::Part(file, range)).unwrap();
        }
        assert!(!quota.has(1, Durability::PageCache));
        assert!(quota.has(1, Durability::Fsync), "a topic that syncs does not wait for others");
        let waiting = tokio::spawn({
            let quota = quota.clone();
            async move { quota.available(1, Durability::PageCache).await }
        });
        drop(sender);
        let writing =
            WriteBack { parts, queue: queue.clone(), append_quota: quota, on_failure: || {} };
        tokio::task::spawn_blocking(move || writing.run()).await.unwrap();
        waiting.await.unwrap();
        assert_eq!((queue.unwritten_bytes(), queue.is_poisoned()), (0, false));
    }
}
