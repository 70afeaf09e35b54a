//! Keeps the [indexes](vltava_pipelines::indexes) of this node up to date, with one task for each replica.
//!
//! The files of an index that is no longer needed are deleted with the unused checkpoints of tasks.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use vltava_access::Node;
use vltava_access::tiers::download;
use vltava_base::limits::quotas::{ClientQuota, PIPELINES_CLIENT_ID};
use vltava_base::resources::{FixedPool, Pool};
use vltava_base::supervisor::Watchdog;
use vltava_base::tasks::{self, Task};
use vltava_metadata::quotas::QuotaKey;
use vltava_metadata::security::Principal;
use vltava_pipelines::indexes::index::{Index, IndexError};
use vltava_pipelines::indexes::{IndexedReplica, Status, is_indexed};
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::ReadError;
use vltava_storage::scan::PageCache;

/// How many bytes of the log one step reads.
const READ_BYTES: usize = 1 << 20;
/// No lookup waits for a follower, so it collects records for this long.
const FOLLOWER_PAUSE: Duration = Duration::from_millis(100);
/// How often an index without new records checks whether the node needs its memory.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after a failure doubles within these bounds.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_mins(1);
/// How many times larger than its log an index may be, and how many on a disk that is almost full. It is
/// not compressed, so a few batches could otherwise fill the disk.
const EXPANSION_MAX: u64 = 100;
const TIGHT_EXPANSION_MAX: u64 = 4;
/// An index may have this size with any log.
const SMALL_BYTES_MAX: u64 = 1 << 20;
/// The pause before an index that was too large is built again.
const TOO_LARGE_PAUSE: Duration = Duration::from_mins(10);

/// Starts the service that starts and stops indexes as the metadata changes.
pub(crate) fn start(node: &Arc<Node>) {
    let changed = Arc::new(Notify::new());
    let notify = changed.clone();
    node.metadata.subscribe(move |_, _| notify.notify_one());
    node.supervisor.run("start and stop indexes", node, move |node, watchdog| {
        // After a panic, no index runs.
        changed.notify_one();
        reconcile(node, changed.clone(), watchdog)
    });
}

async fn reconcile(node: Arc<Node>, changed: Arc<Notify>, watchdog: Watchdog) {
    let [turns, steps, merges] =
        [FixedPool::IndexTurns, FixedPool::IndexSteps, FixedPool::IndexMerges]
            .map(FixedPool::create);
    let mut running: BTreeMap<ReplicaId, (Arc<IndexedReplica>, Task)> = BTreeMap::new();
    loop {
        changed.notified().await;
        let _pass = watchdog.pass();
        let image = node.metadata.image();
        let mut before = std::mem::take(&mut running);
        for partition in node.partitions.all() {
            let topic = image.topic_by_id(partition.topic_id());
            let Some(topic) = topic.filter(|topic| is_indexed(topic)) else { continue };
            let id = partition.replica_id();
            let known = before.remove(&id).filter(|it| Arc::ptr_eq(&it.0.partition, &partition));
            let start = || {
                let owner = image.topic_owner(topic.id);
                let quota = owner
                    .map(|user| ClientQuota::new(node.quotas.clone(), user, PIPELINES_CLIENT_ID));
                // Without owners, topics take turns.
                let owner = owner.map_or_else(|| topic.name.to_string(), ToString::to_string);
                let job = Arc::new(Job {
                    node: node.clone(),
                    replica: IndexedReplica::new(partition),
                    partitions: topic.partitions.len() as i32,
                    quota,
                    turns: turns.of(Some(owner.as_str())),
                    steps: steps.of(Some(owner.as_str())),
                    merges: merges.of(Some(owner.as_str())),
                    owner,
                    needs_merge: Notify::new(),
                    log_bytes_peak: AtomicU64::new(0),
                });
                (job.replica.clone(), Task::new(tasks::spawn(job.run())))
            };
            running.insert(id, known.unwrap_or_else(start));
        }
        *node.indexes.0.write() = running.iter().map(|(id, it)| (*id, it.0.clone())).collect();
    }
}

/// The work for the index of one replica.
struct Job {
    node: Arc<Node>,
    replica: Arc<IndexedReplica>,
    partitions: i32,
    owner: String,
    quota: Option<ClientQuota>,
    turns: Pool,
    steps: Pool,
    merges: Pool,
    needs_merge: Notify,
    /// The largest size of the log at a write of these files.
    log_bytes_peak: AtomicU64,
}

impl Job {
    async fn run(self: Arc<Self>) {
        let watchdog = self.node.supervisor.watch("update an index");
        while watchdog.catch(self.keep_updated()).await.is_none() {
            // This also closes the files.
            self.replica.status.send_replace(Status::Failed);
            watchdog.pause().await;
        }
    }

    async fn keep_updated(self: &Arc<Self>) {
        let partition = self.replica.partition.tp();
        let status = &self.replica.status;
        let mut discard = false;
        let mut pause = RETRY_MIN;
        loop {
            let started = Instant::now();
            let error = match self.on_thread(&self.steps, move |job| job.open(discard)).await {
                Ok(index) => {
                    discard = false;
                    status.send_replace(Status::Open(index.clone()));
                    let Err(error) = tokio::select! {
                        failed = self.fill(&index) => failed,
                        failed = self.merge(&index) => failed,
                    };
                    error
                }
                Err(error) => error,
            };
            if self.replica.partition.is_retired() {
                return;
            }
            match &error {
                _ if is_busy(&error) => {}
                IndexError::TooLarge(_) => {
                    tracing::warn!(%partition, %error, "deleting an index; lookups scan meanwhile");
                    status.send_replace(Status::TooLarge);
                    self.delete_files().await;
                    sleep(TOO_LARGE_PAUSE).await;
                }
                IndexError::Stale(reason) => {
                    tracing::info!(%partition, reason, "rebuilding an index; lookups scan meanwhile");
                    status.send_replace(Status::Opening);
                    discard = true;
                }
                _ => {
                    tracing::warn!(%partition, %error, "cannot update an index; lookups scan meanwhile");
                    status.send_replace(Status::Failed);
                    discard |= may_be_damaged(&error);
                    self.node.partitions.log_dir().note_failure("update an index", RETRY_MAX);
                    let is_repeated = started.elapsed() < RETRY_MAX;
                    pause = if is_repeated { RETRY_MAX.min(pause * 2) } else { RETRY_MIN };
                    sleep(pause).await;
                }
            }
            sleep(RETRY_MIN).await;
        }
    }

    /// If this fails, the next attempt to use the files reports the error, or deletes them again.
    async fn delete_files(self: &Arc<Self>) {
        while self.on_thread(&self.steps, |job| job.open(true)).await.is_err_and(|it| is_busy(&it))
        {
            sleep(RETRY_MIN).await;
        }
    }

    fn open(&self, discard: bool) -> Result<Arc<Index>, IndexError> {
        let partition = &self.replica.partition;
        let number = partition.tp().partition;
        let store =
            self.node.pipelines.runtime()?.open_index(partition.topic_id(), number, discard)?;
        // Existing files may be from a log that was larger.
        self.log_bytes_peak.store(store.disk_bytes(), Relaxed);
        let (log, _) = self.replica.log();
        Index::open(store, partition.replica_id(), (number, self.partitions), &log).map(Arc::new)
    }

    async fn fill(self: &Arc<Self>, index: &Arc<Index>) -> Result<Infallible, IndexError> {
        loop {
            while index.is_congested() {
                self.needs_merge.notify_one();
                sleep(RETRY_MIN).await;
            }
            let step = self.step_within_quota(index.clone()).await;
            if let Err(IndexError::Log(ReadError::Remote { offset })) = step {
                let partition = &self.replica.partition;
                let owner = match self.quota {
                    Some(_) => Principal::User(self.owner.as_str().into()),
                    None => Principal::System("indexes"),
                };
                let pending = download(&self.node, partition, &partition.view(), offset, &owner);
                pending.await.map_err(|error| ReadError::Io(io::Error::other(error)))?;
            } else if !step? {
                let _ = timeout(IDLE_INTERVAL, self.replica.waiter.notified()).await;
                if !self.replica.partition.leadership().is_leader {
                    sleep(FOLLOWER_PAUSE).await;
                }
            }
        }
    }

    async fn step_within_quota(self: &Arc<Self>, index: Arc<Index>) -> Result<bool, IndexError> {
        let step = self.on_thread(&self.steps, move |job| job.step(&index));
        let Some(quota) = &self.quota else { return step.await };
        let _turn = self.turns.acquire(1).await;
        quota.throttle(QuotaKey::RequestPercentage);
        quota.wait().await;
        quota.metered(step).await
    }

    /// Returns whether there are more records to read.
    fn step(&self, index: &Index) -> Result<bool, IndexError> {
        let partition = &self.replica.partition;
        let (log, view) = self.replica.log();
        let end_of = |epoch: LeaderEpoch| partition.end_offset_for_epoch(epoch).1;
        let read = |from: Offset| {
            let chunk = view.chunk(from..log.last_stable_offset, READ_BYTES, PageCache::Fill);
            chunk.map(|chunk| chunk.batches()).inspect_err(|error| partition.on_read_error(error))
        };
        let memory = self.node.resources.batch_memory(&self.owner, Handle::current());
        let has_more = index.advance(&log, &end_of, &read, &memory)?;
        self.replica.status.send_modify(|_| {});
        if index.needs_save(&log) {
            self.check_space()?;
            let saved = index.save(&log);
            // An index that is too large must be deleted even if this write has not fit.
            self.check_size(index.disk_bytes(), view.size_bytes() + view.remote.bytes())?;
            saved?;
            self.needs_merge.notify_one();
        }
        Ok(has_more)
    }

    async fn merge(self: &Arc<Self>, index: &Arc<Index>) -> Result<Infallible, IndexError> {
        loop {
            self.needs_merge.notified().await;
            self.check_space()?;
            let index = index.clone();
            if self.on_thread(&self.merges, move |_| Ok(index.merge()?)).await? {
                self.needs_merge.notify_one();
            }
        }
    }

    fn check_size(&self, bytes: u64, log_bytes: u64) -> Result<(), IndexError> {
        let is_tight = self.node.partitions.log_dir().disk.is_tight();
        let factor = if is_tight { TIGHT_EXPANSION_MAX } else { EXPANSION_MAX };
        let peak = self.log_bytes_peak.fetch_max(log_bytes, Relaxed);
        if bytes <= SMALL_BYTES_MAX.max(log_bytes * factor) {
            Ok(())
        } else if log_bytes < peak {
            Err(IndexError::Stale("most of its records have left the log"))
        } else {
            Err(IndexError::TooLarge(factor))
        }
    }

    fn check_space(&self) -> Result<(), IndexError> {
        if self.node.partitions.log_dir().disk.is_short() {
            Err(IndexError::DiskFull)
        } else {
            Ok(())
        }
    }

    /// Runs `work` on the blocking pool. A panic counts as damage, for which the tree's library may panic.
    async fn on_thread<T: Send + 'static>(
        self: &Arc<Self>,
        threads: &Pool,
        work: impl FnOnce(&Self) -> Result<T, IndexError> + Send + 'static,
    ) -> Result<T, IndexError> {
        let permit = threads.acquire(1).await;
        let job = self.clone();
        let done = tasks::spawn_blocking(move || {
            let _permit = permit;
            work(&job)
        });
        done.await.map_err(io::Error::from)?
    }
}

/// Whether a merge or a lookup still uses the previous files.
fn is_busy(error: &IndexError) -> bool {
    matches!(error, IndexError::Files(error) if error.kind() == io::ErrorKind::ResourceBusy)
}

/// Whether the files must be built again. A write that does not fit is not started, and leaves them intact.
fn may_be_damaged(error: &IndexError) -> bool {
    matches!(error, IndexError::Files(error) if error.kind() != io::ErrorKind::StorageFull)
}

/// Closes the files, even if the node outlives its background tasks.
impl Drop for Job {
    fn drop(&mut self) {
        self.replica.status.send_replace(Status::Opening);
    }
}
