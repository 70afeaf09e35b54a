//! One disk of this node: its write-ahead files, the state found by recovery, and the quota for appends. All
//! access to open or delete the files of a replica goes through this module.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex, Timestamp, TopicId};
use vltava_replication::replica::unclean_recovery::continue_after_lost_tail;
use vltava_storage::disk::{self, Disk};
use vltava_storage::flush::FlushItem;
use vltava_storage::flusher::{FlushQueue, Flusher};
use vltava_storage::ids::{FileId, LogIndex, Place, ReplicaId, SegmentId};
use vltava_storage::log::{AppendError, LogConfig, LogError, PartitionLog};
use vltava_storage::node::{MetadataReplica, NodeState};
use vltava_storage::paths::replica_dir;
use vltava_storage::read_view::ReadView;
use vltava_storage::recovery::repair::LogFiles;
use vltava_storage::recovery::{RecoverError, RecoveryReport};
use vltava_storage::state::{LostTail, ReplicaState};
use vltava_storage::wal::{self, WalConfig, WalError};

pub mod abandoned;
pub mod append_quota;
mod damaged;
pub mod health;
pub mod observed;
pub(crate) mod scans;
pub(crate) mod small_file;
pub mod version_file;

use vltava_base::telemetry::failures::Failures;
pub use vltava_coordinator::snapshot::Snapshots;
use vltava_metadata::MetadataImage;
use vltava_metadata::image::PartitionImage;

use self::append_quota::AppendQuota;
use self::health::{DiskHealth, DiskWatch};
use self::observed::{ObservedDisk, PendingReads};
use self::scans::Scans;
use self::version_file::VersionFile;

/// The minimum interval at which the epoch of a directory rises, by restarts and while a broker runs.
const EPOCH_MS_MIN: u64 = 250;

/// The reason why this node cannot use a directory. Nothing was written.
#[derive(Debug, thiserror::Error)]
pub enum LogDirError {
    #[error("cannot recover the write-ahead files: {0}{remedy}", remedy = wal_remedy(.0))]
    Wal(#[from] WalError),
    #[error("the data directory belongs to node {found}, not to node {configured}")]
    OtherNode { found: i32, configured: i32 },
}

/// What an operator can do about write-ahead files that a later start cannot recover either.
fn wal_remedy(error: &WalError) -> &'static str {
    match error {
        WalError::Io { .. } | WalError::Newer { .. } => "",
        WalError::Damaged { .. } | WalError::Missing(_) | WalError::Lost => {
            "; keep the data directory: `vltava log dump --records DIR/logs/*/*.log` prints its records. If \
             each of its partitions has a majority of its replicas on other nodes that are running, move the \
             directory aside, and start the node with an empty one and --join"
        }
    }
}

/// The reason why the log of a replica could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Create(#[from] LogError),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// The metadata assigns the replica's id to another partition than the one on disk.
    #[error(
        "the data directory has a log of partition {1} of topic {0}, which is not in the \
         cluster's metadata"
    )]
    OtherPartition(TopicId, PartitionIndex),
    /// See [`LogDir::check_not_deleted`].
    #[error(
        "its log is missing, and may have been moved or deleted by metadata that was lost; another \
         node may keep it as an abandoned replica. A leader refills it, so start all nodes with \
         their disks. Only if the partition still has no leader, run `vltava cluster recover`"
    )]
    Deleted,
    #[error(
        "the records that were restored are missing from the data directory: restore into a new cluster"
    )]
    NotLoaded,
}

impl OpenError {
    /// Whether the replica must be repaired or replaced.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Recover(RecoverError::Damaged { .. } | RecoverError::ProducersLost)
                | Self::OtherPartition(..)
                | Self::Deleted
        )
    }
}

/// The parameters for opening a node's directory.
#[derive(Clone, Debug)]
pub struct LogDirConfig {
    pub node_id: NodeId,
    /// Changes when the operating system reboots, which loses the page cache.
    pub boot_id: String,
    /// The id for a new directory.
    pub directory_id: String,
    pub wal: WalConfig,
    pub version: Arc<VersionFile>,
}

impl LogDirConfig {
    pub fn new(node_id: NodeId) -> Self {
        let (salt, _) = uuid::Uuid::new_v4().as_u64_pair();
        Self {
            node_id,
            boot_id: boot_id(),
            directory_id: TopicId(uuid::Uuid::new_v4()).to_string(),
            wal: WalConfig { salt, ..WalConfig::default() },
            version: Arc::default(),
        }
    }
}

/// One disk of this node: opens and deletes the files of its replicas, and limits appends.
#[derive(Debug)]
pub struct LogDir {
    pub disk: Arc<dyn Disk>,
    /// The queue to the disk's flusher.
    pub queue: Arc<FlushQueue>,
    pub append_quota: Arc<AppendQuota>,
    pub version: Arc<VersionFile>,
    /// The error that currently keeps data from becoming durable, if any.
    pub flush_failure: Mutex<Option<String>>,
    /// The checks of whether the disk is slow or stalled.
    pub(crate) watch: Mutex<DiskWatch>,
    pub(crate) reads: Arc<PendingReads>,
    /// The failures of the node's background work.
    pub failures: Arc<Failures>,
    /// Single replicas that had lost the state of their producers when they were opened.
    pub lost_producers: Mutex<BTreeSet<ReplicaId>>,
    /// Replicas that had damaged records before the start, or were out of service and have opened without
    /// verification, and that the scrubber has not scanned since.
    pub suspects: Mutex<BTreeSet<ReplicaId>>,
    /// The replica of the metadata that this start has found damaged. Not stored, because an operator may
    /// repair its files.
    pub damaged_controller: Mutex<Option<ReplicaId>>,
    /// Replicas that were out of service at the last stop, and the batch at which their verification
    /// continues.
    fenced: Mutex<BTreeMap<ReplicaId, LogIndex>>,
    pub(crate) scans: Arc<Scans>,
    boot_id: String,
    /// The durable value of [`NodeState::directory_epoch`].
    saved_epoch: AtomicU64,
    /// The damaged replica whose row must become durable before its log is truncated.
    awaited: Mutex<Option<ReplicaId>>,
    /// The state that was last passed to the flusher.
    node: Mutex<NodeState>,
    recovered: Mutex<Recovered>,
    /// The directories of the abandoned replicas, and their sizes if those are known.
    abandoned: Mutex<BTreeMap<PathBuf, Option<u64>>>,
}

/// The replicas that recovery found on the disk and that are not open yet.
#[derive(Debug, Default)]
struct Recovered {
    replicas: BTreeMap<ReplicaId, ReplicaState>,
    /// The durable length of each segment.
    durable: BTreeMap<FileId, u64>,
    /// The operating system has crashed since the last run, and the logs had not been closed.
    lost_memory: bool,
    /// The current boot id was passed to the flusher.
    is_boot_saved: bool,
}

/// A directory after the recovery of its write-ahead files.
#[derive(Debug)]
pub struct OpenedLogDir {
    pub log_dir: Arc<LogDir>,
    pub flusher: Flusher,
}

impl LogDir {
    /// Recovers the write-ahead files of `disk`.
    pub fn open(disk: Arc<dyn Disk>, config: LogDirConfig) -> Result<OpenedLogDir, LogDirError> {
        let LogDirConfig { node_id, boot_id, directory_id, wal, version } = config;
        let reads = Arc::new(PendingReads::default());
        let disk = ObservedDisk::wrap(disk, reads.clone());
        let recovered = wal::recover(disk.clone(), wal)?;
        let former = recovered.node.clone().unwrap_or_default();
        let is_new = former.cluster_id.is_empty() && recovered.replicas.is_empty();
        if !is_new && former.node_id != node_id.0 && !former.cluster_id.is_empty() {
            let found = former.node_id;
            let configured = node_id.0;
            return Err(LogDirError::OtherNode { found, configured });
        }
        let lost_memory = !is_new && !former.clean && former.boot_id != boot_id;
        if lost_memory {
            tracing::warn!(
                "unclean shutdown: the operating system stopped while the broker was running"
            );
        }
        // The old boot id stays until every page-cache replica that may have lost its tail is durably marked.
        // Otherwise, a second crash would hide the first.
        let mut node = NodeState {
            node_id: node_id.0,
            boot_id: if lost_memory { former.boot_id.clone() } else { boot_id.clone() },
            clean: false,
            directory_epoch: former.directory_epoch + 1,
            ..former
        };
        if node.directory_id.is_empty() {
            node.directory_id = directory_id;
        }
        let queue = Arc::new(FlushQueue::default());
        let failures = Arc::new(Failures::default());
        let log_dir = Arc::new(Self {
            disk: disk.clone(),
            queue: queue.clone(),
            append_quota: AppendQuota::new(disk.clone(), queue.clone()),
            version,
            flush_failure: Mutex::default(),
            watch: Mutex::default(),
            reads,
            lost_producers: Mutex::default(),
            suspects: Mutex::default(),
            damaged_controller: Mutex::default(),
            fenced: Mutex::default(),
            scans: Arc::default(),
            boot_id,
            saved_epoch: AtomicU64::new(0),
            awaited: Mutex::default(),
            node: Mutex::new(node),
            recovered: Mutex::new(Recovered {
                replicas: recovered.replicas.clone(),
                durable: recovered.durable.clone(),
                lost_memory,
                is_boot_saved: false,
            }),
            abandoned: Mutex::new(abandoned::find(&*disk, &failures)),
            failures,
        });
        log_dir.change_node(|_| {});
        let flusher = Flusher::new(recovered, disk, queue);
        Ok(OpenedLogDir { log_dir, flusher })
    }

    /// Whether the disk was slow or stalled at the last tick.
    pub fn health(&self) -> DiskHealth {
        self.watch.lock().health()
    }

    /// Whether the disk is full or slow, so that other nodes should lead the partitions and get new replicas.
    pub fn is_impaired(&self) -> bool {
        self.disk.is_short() || self.health().is_slow()
    }

    /// See [`Failures::note`]. Does nothing while the disk is full, which is reported as such.
    pub fn note_failure(&self, work: &'static str, interval: Duration) {
        if !self.disk.is_short() {
            self.failures.note(work, interval, Instant::now());
        }
    }

    /// The state of the node as saved in this directory.
    pub fn node(&self) -> NodeState {
        self.node.lock().clone()
    }

    /// Saves the cluster that the directory belongs to, and the replicas of its metadata.
    pub fn save_cluster(
        &self,
        cluster_id: &str,
        controllers: Vec<MetadataReplica>,
        is_founder: bool,
    ) {
        self.change_node(|node| {
            cluster_id.clone_into(&mut node.cluster_id);
            node.controllers = controllers;
            node.is_founder = is_founder;
        });
    }

    /// Saves the replicas of the metadata if they have changed.
    pub fn save_controllers(&self, controllers: Vec<MetadataReplica>) {
        if self.node.lock().controllers != controllers {
            self.change_node(|node| {
                let is_member = |it: &String| controllers.iter().any(|one| one.directory_id == *it);
                node.peer_epochs.retain(|directory_id, _| is_member(directory_id));
                node.peer_epochs_at.retain(|directory_id, _| is_member(directory_id));
                node.controllers = controllers;
            });
        }
    }

    /// Marks the local replica of the metadata as lost. When this node next looks for the cluster, it asks
    /// the other nodes for a new one.
    pub fn lose_controller(&self) {
        self.change_node(|node| {
            let is_own = |it: &&mut MetadataReplica| it.directory_id == node.directory_id;
            if let Some(own) = node.controllers.iter_mut().find(is_own) {
                own.replica = MetadataReplica::LOST;
            }
        });
    }

    /// Checks and saves the epoch of a peer's directory. Returns `false` if the directory has reported a
    /// higher epoch before, to this process or an earlier one, which means that it is an older copy. An epoch
    /// that is too high to have been reached since the last report is not saved, because a single wrong
    /// number would exclude the node permanently.
    pub fn admit_epoch(&self, directory_id: &str, epoch: u64, now: Timestamp) -> bool {
        let (newest, since) = {
            let node = self.node.lock();
            let newest = node.peer_epochs.get(directory_id).copied().unwrap_or_default();
            (newest, node.peer_epochs_at.get(directory_id).copied())
        };
        if epoch <= newest {
            return epoch == newest;
        }
        // If the clock was ahead at the last report, the elapsed time is unknown.
        let since = since.filter(|since| *since <= now);
        let elapsed_ms = since.map_or(i64::MAX, |since| now.0.saturating_sub(since.0));
        if (epoch - newest - 1).saturating_mul(EPOCH_MS_MIN) > elapsed_ms.unsigned_abs() {
            tracing::warn!(directory_id, epoch, newest, "ignoring an epoch that is too high");
            return true;
        }
        // Persisted together with this node's own epoch, every few seconds, in a single row for all peers.
        let mut node = self.node.lock();
        node.peer_epochs.insert(directory_id.to_owned(), epoch);
        node.peer_epochs_at.insert(directory_id.to_owned(), now);
        true
    }

    /// Raises the epoch of this directory.
    pub fn raise_epoch(&self) {
        self.change_node(|node| node.directory_epoch += 1);
    }

    /// Returns to the `epoch` from before this start, which the other nodes have rejected.
    pub fn lower_epoch(&self, epoch: u64) {
        self.change_node(|node| node.directory_epoch = epoch);
    }

    /// The durable epoch of this directory. The next start begins above it.
    pub fn saved_epoch(&self) -> u64 {
        self.saved_epoch.load(Ordering::Relaxed)
    }

    /// Notes that this state is durable.
    pub fn on_saved(&self, node: &NodeState) {
        self.saved_epoch.store(node.directory_epoch, Ordering::Relaxed);
    }

    /// Marks this directory as an older copy of the node's data, so that it can never join the cluster again.
    pub fn forfeit(&self) {
        if !self.node.lock().directory_id.is_empty() {
            self.change_node(|node| node.directory_id.clear());
        }
    }

    /// Saves the metadata offset on which the deletion of replicas is based. No later start acts on older
    /// metadata.
    pub fn save_followed(&self, followed: Offset) {
        self.change_node(|node| node.followed = followed.max(node.followed));
    }

    fn change_node(&self, change: impl FnOnce(&mut NodeState)) {
        let mut node = self.node.lock();
        change(&mut node);
        // Under the lock, so that the newest state is pushed last.
        self.queue.push(vec![FlushItem::Node(node.clone())]);
    }

    /// Saves the current boot id, once every replica that recovery found is open or deleted. A replica that
    /// could not be opened could not be marked either, so the next start must know that it may have lost its
    /// tail.
    pub fn save_boot(&self) {
        let is_due = {
            let recovered = &mut *self.recovered.lock();
            let is_due = recovered.replicas.is_empty() && !recovered.is_boot_saved;
            recovered.is_boot_saved |= is_due;
            is_due
        };
        if is_due {
            self.change_node(|node| node.boot_id.clone_from(&self.boot_id));
        }
    }

    /// Fails if this node may have deleted a replica that is not open, because of records that `image` has
    /// lost. A new log with that id would assign its offsets again, and would have forgotten its votes.
    pub fn check_not_deleted(
        &self,
        image: &MetadataImage,
        replica: ReplicaId,
    ) -> Result<(), OpenError> {
        let has_deleted_any = self.node.lock().followed > Offset::ZERO;
        let is_missing = !self.recovered.lock().replicas.contains_key(&replica);
        if has_deleted_any && is_missing && image.predates_loss(replica) {
            return Err(OpenError::Deleted);
        }
        Ok(())
    }

    /// Opens the log of a replica of `partition`, or creates it according to `image`. Can be retried after an
    /// error.
    pub fn open_log(
        &self,
        replica: ReplicaId,
        partition: (TopicId, PartitionIndex),
        image: &PartitionImage,
        config: LogConfig,
    ) -> Result<(PartitionLog, RecoveryReport), OpenError> {
        // The recovered state is kept until the log is open, so that an existing replica is never created
        // again.
        let found = self.recovered.lock().replicas.get(&replica).cloned();
        let Some(state) = found else {
            let partition = Some(partition);
            let first = ReplicaState { partition, ..image.first_state(replica) };
            let mut log = PartitionLog::create(self.disk.clone(), replica, config, first)?;
            log.skip_offsets_to(image.first_offset(replica)).map_err(skip_error)?;
            return Ok((log, RecoveryReport::default()));
        };
        if let Some((topic, index)) = state.partition.filter(|known| *known != partition) {
            return Err(OpenError::OtherPartition(topic, index));
        }
        let has_others = image.replicas.len() > 1;
        let offset_bound = image.offset_bound().max(self.bound_of_discarded(replica, config));
        let (mut log, report) = self.recover_log(replica, config, state, has_others)?;
        // A move that only removes replicas needs a leader to end. It may be the cancellation that removes a
        // new replica that could not be filled, and then the log can stay in service with its damage.
        let only_removes = image.is_moving() && image.adding.is_empty();
        if has_others && !only_removes {
            self.verify_fenced(&log)?;
        } else if self.fenced.lock().contains_key(&replica) {
            self.suspects.lock().insert(replica);
        }
        // The log's own membership decides: the metadata also names replicas that have not joined the group
        // yet, or have left it.
        if continue_after_lost_tail(&mut log, offset_bound).map_err(skip_error)? {
            tracing::warn!(
                %replica, from = %report.end_offset, to = %log.end_offset(),
                "the only replica may have lost its newest records; skipping their offsets"
            );
        }
        let mut recovered = self.recovered.lock();
        recovered.replicas.remove(&replica);
        if recovered.replicas.is_empty() {
            // It has an entry per segment, and is no longer needed.
            recovered.durable = BTreeMap::new();
        }
        drop(recovered);
        Ok((log, report))
    }

    fn recover_log(
        &self,
        replica: ReplicaId,
        config: LogConfig,
        state: ReplicaState,
        has_others: bool,
    ) -> Result<(PartitionLog, RecoveryReport), OpenError> {
        let durable = self.durable(replica);
        let known = LostTail::of(&state);
        let (mut log, report) =
            PartitionLog::recover(self.disk.clone(), replica, config, state, &durable)?;
        if report.lost_producers {
            if has_others {
                return Err(RecoverError::ProducersLost.into());
            }
            log.accept_lost_producers().map_err(RecoverError::Io)?;
            self.lost_producers.lock().insert(replica);
        }
        if report.torn_bytes > 0 || report.lost_commit.is_some() || report.lost_end.is_some() {
            tracing::warn!(
                %replica, end_offset = %report.end_offset, torn_bytes = report.torn_bytes,
                dropped_segments = report.dropped_segments, lost_committed = report.lost_commit.is_some(),
                "the log was truncated after a crash"
            );
        }
        // The page cache is also lost if the kernel could not write it. The log then ends before its last
        // known end.
        let has_lost = self.recovered.lock().lost_memory
            || report.lost_commit.is_some()
            || report.lost_end.is_some();
        if report.was_unsynced && has_lost {
            log.suspend_vote(Some(known));
        }
        Ok((log, report))
    }

    /// The readable part of a log that is damaged at this place.
    pub fn view_damaged(
        &self,
        replica: ReplicaId,
        config: LogConfig,
        damage: Place,
    ) -> Result<ReadView, RecoverError> {
        let state = self.recovered.lock().replicas.get(&replica).cloned().unwrap_or_default();
        let durable = self.durable(replica);
        ReadView::before_damage(self.disk.clone(), replica, config, state, &durable, damage)
    }

    /// The files of a replica of `partition` that is not open, if they exist. Blocks on the disk.
    pub fn unopened_files(
        &self,
        replica: ReplicaId,
        partition: (TopicId, PartitionIndex),
    ) -> Result<Option<LogFiles>, RecoverError> {
        let state = self.recovered.lock().replicas.get(&replica).cloned();
        let state = state.filter(|state| state.partition.is_none_or(|known| known == partition));
        let durable = self.durable(replica);
        state
            .map(|state| LogFiles::unopened(self.disk.clone(), replica, state, &durable))
            .transpose()
    }

    /// The durable length of each segment of a replica, according to recovery.
    fn durable(&self, replica: ReplicaId) -> BTreeMap<SegmentId, u64> {
        wal::durable_of(&self.recovered.lock().durable, replica)
    }

    /// Whether a replica that could not be opened has diverged from the group of `partition`, or belongs to
    /// another one.
    pub fn has_diverged(&self, replica: ReplicaId, partition: (TopicId, PartitionIndex)) -> bool {
        self.recovered.lock().replicas.get(&replica).is_some_and(|state| {
            state.has_parted || state.partition.is_some_and(|known| known != partition)
        })
    }

    /// Whether recovery has found a replica that knows its group, and it is not open yet.
    pub fn has_members(&self, replica: ReplicaId) -> bool {
        self.recovered.lock().replicas.get(&replica).is_some_and(|it| !it.memberships.is_empty())
    }

    /// Takes the replicas that recovery found and that will never be opened. Their files stay.
    pub fn take_found(
        &self,
        is_gone: impl Fn(ReplicaId) -> bool,
    ) -> Vec<(ReplicaId, ReplicaState)> {
        let recovered = &mut *self.recovered.lock();
        recovered.replicas.extract_if(.., |replica, _| is_gone(*replica)).collect()
    }

    /// Deletes a replica with all its files.
    pub fn delete(&self, replica: ReplicaId) {
        self.recovered.lock().replicas.remove(&replica);
        self.queue.push(vec![FlushItem::Forget { replica, dir: replica_dir(replica) }]);
    }
}

fn skip_error(error: AppendError) -> LogError {
    LogError::Io(std::io::Error::other(error))
}

/// The kernel's boot id. It changes at each reboot, which also empties the page cache.
fn boot_id() -> String {
    // A system without a boot id may have rebooted, so the id is assumed to be new.
    disk::boot_id().unwrap_or_else(|| uuid::Uuid::new_v4().to_string()).trim().to_owned()
}

#[cfg(test)]
mod tests {
    use vltava_storage::disk::mapped::MappedDisk;

    use super::*;

    #[test]
    fn outdated_copy_is_detected_after_the_clock_was_set_back() {
        const DAY: i64 = 86_400_000;
        let dir = tempfile::tempdir().unwrap();
        let disk = MappedDisk::open(dir.path()).unwrap();
        let log_dir = LogDir::open(disk, LogDirConfig::new(NodeId(1))).unwrap().log_dir;
        assert!(log_dir.admit_epoch("other", 100, Timestamp(9 * DAY)));
        assert!(log_dir.admit_epoch("other", 200, Timestamp(DAY)));
        assert!(!log_dir.admit_epoch("other", 150, Timestamp(DAY)));
        assert!(log_dir.admit_epoch("other", 900, Timestamp(DAY + 1)), "it cannot be so high");
        assert!(log_dir.admit_epoch("other", 201, Timestamp(DAY + 1)), "that was forgotten");
    }

    #[test]
    fn fenced_log_is_verified_unless_a_move_only_removes_replicas() {
        let (old, new) = (ReplicaId(1000), ReplicaId(1001));
        let both = PartitionImage::new(vec![(old, NodeId(1)), (new, NodeId(2))]);
        let draining = PartitionImage { target: vec![new], adding: vec![new], ..both.clone() };
        let canceled = PartitionImage { target: vec![old], ..both.clone() };
        for (image, is_verified) in [(both, true), (draining, true), (canceled, false)] {
            let dir = tempfile::tempdir().unwrap();
            let disk = MappedDisk::open(dir.path()).unwrap();
            let log_dir = LogDir::open(disk, LogDirConfig::new(NodeId(1))).unwrap().log_dir;
            let key = (TopicId::ZERO, PartitionIndex(0));
            let open = || log_dir.open_log(old, key, &image, LogConfig::default()).unwrap().0;
            let state = open().state().clone();
            log_dir.recovered.lock().replicas.insert(old, state);
            log_dir.note_fenced([old]);
            drop(open());
            assert_eq!(log_dir.fenced.lock().is_empty(), is_verified, "{image:?}");
            assert_eq!(log_dir.suspects.lock().contains(&old), !is_verified, "{image:?}");
        }
    }

    #[test]
    fn only_member_skips_its_lost_offsets_and_epochs_during_a_move() {
        let (own, other) = (ReplicaId(1000), ReplicaId(1001));
        let both = PartitionImage::new(vec![(own, NodeId(1)), (other, NodeId(2))]);
        let moving = PartitionImage { founders: vec![own], adding: vec![other], ..both.clone() };
        for (image, end, term) in [(moving, 1_000_000_000, 1001), (both, 0, 1)] {
            let dir = tempfile::tempdir().unwrap();
            let disk = MappedDisk::open(dir.path()).unwrap();
            let log_dir = LogDir::open(disk, LogDirConfig::new(NodeId(1))).unwrap().log_dir;
            let key = (TopicId::ZERO, PartitionIndex(0));
            let open = || log_dir.open_log(own, key, &image, LogConfig::default()).unwrap().0;
            let mut state = open().state().clone();
            state.vote_suspended = Some(Box::default());
            state.memberships[0].0 = LogIndex(9);
            log_dir.recovered.lock().replicas.insert(own, state);
            let log = open();
            assert_eq!(log.end_offset(), Offset(end), "{image:?}");
            assert_eq!(log.state().vote.term, term, "{image:?}");
            assert_eq!(log.membership_at(log.last_index()).is_some(), end > 0, "{image:?}");
        }
    }
}
