//! Compacts the logs of topics with `cleanup.policy=compact`, like Kafka's `LogCleaner`.
//!
//! Each node compacts its own replicas, one at a time, and the one with the largest share of new records
//! first. Followers report their progress to the leader, because tombstones may only be removed once all
//! replicas have removed the records before them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use vltava_base::resources::Use;
use vltava_base::supervisor::{Watchdog, blocking};
use vltava_base::tasks;
use vltava_metadata::ClusterVersion;
use vltava_metadata::config::topic::{ROWS, ROWS_TABLE};
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset, Timestamp};
use vltava_protocol::record::memory::BatchMemory;
use vltava_storage::compaction::{CompactionError, KEY_BYTES, Pace};
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::{CompactionState, ReadError};

use crate::Kernel;
use crate::partition::Partition;
use crate::peers::messages::ReportCompaction;

/// A smaller segment of a table is read quickly, and is not worth a compaction.
const TABLE_BYTES_MIN: u64 = 1 << 20;

/// Starts the cleaner. It checks for dirty logs every `log.cleaner.backoff.ms`.
pub fn start(kernel: &Arc<Kernel>) {
    kernel.supervisor.run("compact logs", kernel, |kernel, watchdog| {
        Cleaning { kernel, watchdog, reported: HashMap::new() }.run()
    });
}

struct Cleaning {
    kernel: Arc<Kernel>,
    watchdog: Watchdog,
    /// The last report for each local replica: the leader's epoch and the end of the compacted part.
    reported: HashMap<ReplicaId, (LeaderEpoch, Offset)>,
}

impl Cleaning {
    async fn run(mut self) {
        let backoff =
            Duration::from_millis(self.kernel.config.log_cleaner_backoff_ms.unsigned_abs());
        let watchdog = self.watchdog.clone();
        loop {
            tokio::time::sleep(backoff).await;
            if !self.kernel.metadata.is_restoring() {
                let _pass = watchdog.pass();
                self.pass().await;
            }
        }
    }

    async fn pass(&mut self) {
        let all = self.kernel.partitions.all();
        let partitions: Vec<_> = all.iter().filter(|it| it.is_compacted()).cloned().collect();
        self.roll_overdue(&partitions).await;
        self.roll_tables(&partitions).await;
        let mut done = BTreeSet::new();
        while let Some(partition) = self.dirtiest(&partitions, &done) {
            done.insert(partition.replica_id());
            self.compact(partition.clone()).await;
            // Immediately, so that the disk holds two copies of at most one partition.
            partition.release_compacted(self.kernel.clock.steady());
        }
        let not_due = all.iter().filter(|partition| !done.contains(&partition.replica_id()));
        for partition in not_due {
            partition.set_compaction_needs(None);
            partition.note_compaction(false);
        }
        let steady = self.kernel.clock.steady();
        let mut reports: BTreeMap<NodeId, Vec<(Arc<Partition>, Offset)>> = BTreeMap::new();
        for partition in &partitions {
            partition.release_compacted(steady);
            let Some(state) = partition.compaction_state(self.kernel.clock.now()) else { continue };
            if let Some(offset) = partition.drop_tombstones(&state, steady) {
                tracing::debug!(partition = %partition.tp(), %offset, "tombstones can now be removed");
            }
            let leadership = partition.leadership();
            let known = (leadership.epoch, state.end);
            if let Some(leader) = leadership.leader.filter(|_| !leadership.is_leader)
                && (state.end > Offset::ZERO || self.reported.contains_key(&partition.replica_id()))
                && self.reported.get(&partition.replica_id()) != Some(&known)
            {
                reports.entry(leader).or_default().push((partition.clone(), state.end));
            }
        }
        for (leader, reports) in reports {
            self.report(leader, reports).await;
        }
        self.reported.retain(|replica, _| self.kernel.partitions.by_replica(*replica).is_some());
    }

    /// Completes the segments that `max.compaction.lag.ms` makes due, even if nothing more is written.
    async fn roll_overdue(&self, partitions: &[Arc<Partition>]) {
        let limited = partitions.iter().filter(|it| it.config().max_compaction_lag_ms < i64::MAX);
        let limited: Vec<_> = limited.cloned().collect();
        let now = self.kernel.clock.now();
        if limited.is_empty() {
            return;
        }
        blocking(move || limited.iter().for_each(|partition| partition.roll_if_overdue(now))).await;
    }

    /// Completes the segments that have most records of a SQL table, because a query reads all of them.
    async fn roll_tables(&self, partitions: &[Arc<Partition>]) {
        let image = self.kernel.metadata.image();
        // A scan on a node of release 1.1 misses rows if compaction passes it.
        if image.version < ClusterVersion::V7 {
            return;
        }
        let tables = partitions.iter().filter(|partition| {
            let rows = image.topic_by_id(partition.topic_id()).and_then(|it| it.config.get(ROWS));
            rows.is_some_and(|rows| rows == ROWS_TABLE)
        });
        let tables: Vec<_> = tables.cloned().collect();
        let now = self.kernel.clock.now();
        if tables.is_empty() {
            return;
        }
        let roll =
            move |partition: &Arc<Partition>| partition.roll_if_dominant(now, TABLE_BYTES_MIN);
        blocking(move || tables.iter().for_each(roll)).await;
    }

    /// The partition whose log has the largest share of new records, of those that are due.
    fn dirtiest(
        &self,
        partitions: &[Arc<Partition>],
        done: &BTreeSet<ReplicaId>,
    ) -> Option<Arc<Partition>> {
        let now = compaction_time(&self.kernel);
        let others = partitions.iter().filter(|it| !done.contains(&it.replica_id()));
        let dirty = others.filter_map(|partition| {
            let state = partition.compaction_state(now)?;
            Some((dirty_ratio(&state, partition, now)?, partition))
        });
        dirty.max_by(|(a, _), (b, _)| a.total_cmp(b)).map(|(_, partition)| partition.clone())
    }

    async fn compact(&self, partition: Arc<Partition>) {
        let kernel = self.kernel.clone();
        let watchdog = self.watchdog.clone();
        let compacted = partition.clone();
        let pool = self.kernel.resources.pool(Use::Compaction);
        let keys_max = pool.total() / KEY_BYTES;
        let _memory = pool.acquire(pool.total()).await;
        let memory = self.kernel.resources.batch_memory("node", Handle::current());
        let work = tasks::spawn_blocking(move || {
            let now = compaction_time(&kernel);
            let steady = kernel.clock.steady();
            let bytes_per_second = kernel.config.log_cleaner_io_max_bytes_per_second;
            let mut pace =
                Throttle { bytes_per_second, watchdog, begun: Instant::now(), bytes: 0, memory };
            let began = Instant::now();
            let result = partition.compact(now, steady, keys_max, &mut pace);
            partition.set_compaction_needs(match &result {
                Err(CompactionError::NoSpace(space)) => Some(space.needed_bytes),
                _ => None,
            });
            match result {
                Ok(Some(done)) => tracing::info!(
                    partition = %partition.tp(), read = done.read_bytes, written = done.written_bytes,
                    took = ?began.elapsed(), "compacted the log"
                ),
                Ok(None) | Err(CompactionError::Ended) => {}
                Err(CompactionError::Read(damage @ ReadError::Damaged { .. })) => {
                    partition.on_damaged_records(&damage.to_string());
                }
                // Its topic was deleted.
                Err(_) if kernel.partitions.by_replica(partition.replica_id()).is_none() => {}
                // A full disk, for example. The log stays in service, and the next pass retries.
                Err(error) => {
                    tracing::warn!(partition = %partition.tp(), %error, "cannot compact the log yet");
                    // A lack of space has its own finding.
                    return !matches!(error, CompactionError::NoSpace(_));
                }
            }
            false
        });
        // A panic must not end the pass, or one log could keep all others from being compacted.
        let has_failed = work.await.unwrap_or_else(|failure| {
            tracing::error!(partition = %compacted.tp(), %failure, "cannot compact the log");
            true
        });
        compacted.note_compaction(has_failed);
    }

    /// Reports to a leader how far these replicas have compacted their logs.
    async fn report(&mut self, leader: NodeId, reports: Vec<(Arc<Partition>, Offset)>) {
        let id = |partition: &Partition| (partition.topic_id(), partition.tp().partition);
        let of = reports.iter().map(|(it, end)| (id(it), it.replica_id(), *end)).collect();
        let epochs: Vec<_> = reports.iter().map(|(it, _)| it.leadership().epoch).collect();
        // The next pass repeats the reports that were not accepted.
        let report = ReportCompaction { of };
        let Ok(taken) = self.kernel.peers.ask(leader, &report).await else { return };
        for (((partition, end), epoch), is_taken) in reports.iter().zip(epochs).zip(taken) {
            if is_taken {
                self.reported.insert(partition.replica_id(), (epoch, *end));
            }
        }
    }
}

/// The time at which the ages of records are taken. While the clock may be wrong it is 0, at which no record
/// is older than a positive `min.compaction.lag.ms`.
fn compaction_time(kernel: &Kernel) -> Timestamp {
    if kernel.clock.is_doubted() { Timestamp(0) } else { kernel.clock.now() }
}

/// How urgently a log must be compacted; `None` if it need not be (`LogCleanerManager`).
fn dirty_ratio(state: &CompactionState, partition: &Partition, now: Timestamp) -> Option<f64> {
    let config = partition.config();
    let total = (state.clean_bytes + state.dirty_bytes) as f64;
    let share = if state.dirty_bytes == 0 { 0.0 } else { state.dirty_bytes as f64 / total };
    let is_overdue = state.dirty_bytes > 0
        && state.dirty_since.0 >= 0
        && now.0.saturating_sub(state.dirty_since.0) > config.max_compaction_lag_ms;
    let dirty_ratio = share.max(state.removable);
    (is_overdue || dirty_ratio > config.min_cleanable_dirty_ratio).then_some(dirty_ratio)
}

/// Keeps a compaction below `log.cleaner.io.max.bytes.per.second`, and ends it when the node stops.
struct Throttle {
    bytes_per_second: f64,
    watchdog: Watchdog,
    begun: Instant,
    bytes: u64,
    memory: BatchMemory,
}

impl Pace for Throttle {
    fn memory(&self) -> BatchMemory {
        self.memory.clone()
    }

    fn spend(&mut self, bytes: u64) -> bool {
        self.bytes += bytes;
        let due = Duration::try_from_secs_f64(self.bytes as f64 / self.bytes_per_second);
        let ahead = due.unwrap_or_default().saturating_sub(self.begun.elapsed());
        if ahead > Duration::from_millis(10) {
            vltava_base::host::block_for(ahead.min(Duration::from_secs(1)));
        }
        self.watchdog.note_progress();
        !self.watchdog.is_stopped()
    }
}
