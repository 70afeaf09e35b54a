//! The interface of a partition to the rest of the broker: a log to append to and to read, its leader, and
//! changes to wait for. It hides Raft, files and locks.
//!
//! Appends, ticks and completions take the partition's single lock, which is held only briefly and never
//! across an await. Readers use the published view, and monitors a [`PartitionReader`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;
use vltava_base::telemetry::failures::Failures;
use vltava_base::telemetry::metrics::{RaftMetrics, Traffic};
use vltava_metadata::config::topic::TopicConfig;
use vltava_metadata::image::{PartitionImage, TopicKind};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{
    LeaderEpoch, NodeId, Offset, ProducerId, Timestamp, TopicId, TopicPartition,
};
use vltava_replication::in_sync::{InSync, PATIENCE_TICKS, RaftProgress};
use vltava_replication::replica::compaction::CompactedReplicas;
use vltava_replication::replica::message::PeerMessage;
use vltava_replication::replica::raft_node::{MessageRejection, Role};
use vltava_replication::replica::{AppendInfo, AppendOutcome, Replica};
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::{Durability, PartitionLog};
use vltava_storage::producers::ProducerState;
use vltava_storage::read_view::{ReadView, ViewCell};

use crate::log_dir::LogDir;
use crate::log_dir::append_quota::AppendQuota;
use crate::log_dir::scans::Scans;
use crate::peers::Peers;
use crate::peers::outbox::CommitStreak;

pub mod admission;
mod arrivals;
mod catch_up;
pub mod committed;
pub mod compaction;
pub mod damage;
mod leadership;
mod lock;
mod peers;
pub mod producers;
pub mod progress;
mod reader;
pub mod successors;
mod tiering;
mod transactions;
mod waiting;

pub use arrivals::Residence;
pub use leadership::Leadership;
pub use lock::Status;
pub use peers::ReplicaEnd;
pub use reader::PartitionReader;
pub use waiting::{AckFuture, Waiter};

use self::arrivals::Arrivals;
use self::lock::ReplicaLock;
pub(crate) use self::peers::election_ticks;

/// The waiter for a commit.
pub type Sender = oneshot::Sender<AppendOutcome>;

/// The names of a partition and of its local replica.
#[derive(Clone, Debug)]
pub struct Identity {
    pub tp: TopicPartition,
    pub topic_id: TopicId,
    /// The local replica.
    pub replica: ReplicaId,
}

/// An election that takes more election timeouts than this is a problem.
const ELECTION_TIMEOUTS_MAX: u32 = 5;
/// Dropped watchers are removed once this many are registered.
const WATCHERS_SWEEP_LEN: usize = 16;

/// One local replica of one partition.
pub struct Partition {
    identity: Identity,
    /// For background work that outlives a call.
    own: Weak<Self>,
    peers: Arc<Peers>,
    /// All replicas and their nodes, the preferred leader first.
    assignment: RwLock<Box<[(ReplicaId, NodeId)]>>,
    /// A replica that sent a message before the metadata here names it.
    newcomer: Mutex<Option<(ReplicaId, NodeId)>>,
    view: Arc<ViewCell>,
    append_quota: Arc<AppendQuota>,
    replica: ReplicaLock,
    producer_charges: Mutex<BTreeMap<ProducerId, producers::ProducerCharge>>,
    leadership: RwLock<Leadership>,
    config: RwLock<Arc<TopicConfig>>,
    watchers: Mutex<Vec<Weak<Waiter>>>,
    traffic: Traffic,
    arrivals: Arrivals,
    metrics: RaftMetrics,
    /// Whether the replica needs ticks. The ticker checks thousands of partitions, ten times a second.
    needs_ticks: AtomicBool,
    /// Ticks that were missed because the lock was taken.
    owed_ticks: AtomicU32,
    /// How many ticks the replica may skip.
    skippable_ticks: AtomicU32,
    /// Ticks since there was a leader.
    leaderless_ticks: AtomicU32,
    is_retired: AtomicBool,
    /// Records are rejected, because they could fill the disk of a replica before they are uploaded.
    awaits_uploads: AtomicBool,
    /// Set while this node leads and there are other replicas.
    in_sync: Mutex<Option<Box<InSync>>>,
    /// When this node was last elected.
    leads_since: Mutex<Instant>,
    /// The commits of which this node has notified its followers.
    commits: Mutex<CommitStreak>,
    succession: Mutex<successors::Succession>,
    compacted_replicas: Mutex<CompactedReplicas>,
    /// The bytes that a compaction needs and does not find on the disk, or 0.
    compaction_needs: AtomicU64,
    /// The compactions that have failed in a row, other than for space or damage.
    compaction_failures: AtomicU64,
    catch_up_failures: Failures,
    /// The followers whose last read has failed.
    failed_reads: Mutex<BTreeSet<ReplicaId>>,
    integrity: Mutex<damage::Integrity>,
    scans: Arc<Scans>,
}

impl Partition {
    /// Creates a partition for a replica. It joins its group with [`Partition::start`].
    pub fn new(
        identity: Identity,
        image: &PartitionImage,
        peers: Arc<Peers>,
        config: Arc<TopicConfig>,
        replica: Replica<Sender>,
        log_dir: &LogDir,
        metrics: RaftMetrics,
    ) -> Arc<Self> {
        let view = replica.view().clone();
        let leadership = Leadership { epoch: view.read().leader_epoch, ..Leadership::UNKNOWN };
        let mut integrity = damage::Integrity::default();
        integrity.follow(image);
        Arc::new_cyclic(|own| Self {
            identity,
            own: own.clone(),
            peers,
            assignment: RwLock::new(image.replicas.clone().into()),
            newcomer: Mutex::default(),
            view,
            append_quota: log_dir.append_quota.clone(),
            replica: ReplicaLock::new(replica),
            producer_charges: Mutex::default(),
            leadership: RwLock::new(leadership),
            config: RwLock::new(config),
            watchers: Mutex::default(),
            traffic: Traffic::default(),
            arrivals: Arrivals::default(),
            metrics,
            needs_ticks: AtomicBool::new(true),
            owed_ticks: AtomicU32::new(0),
            skippable_ticks: AtomicU32::new(0),
            leaderless_ticks: AtomicU32::new(0),
            is_retired: AtomicBool::new(false),
            awaits_uploads: AtomicBool::new(false),
            in_sync: Mutex::default(),
            leads_since: Mutex::new(Instant::now()),
            commits: Mutex::default(),
            succession: Mutex::default(),
            compacted_replicas: Mutex::default(),
            compaction_needs: AtomicU64::new(0),
            compaction_failures: AtomicU64::new(0),
            catch_up_failures: Failures::default(),
            failed_reads: Mutex::default(),
            integrity: Mutex::new(integrity),
            scans: log_dir.scans.clone(),
        })
    }

    /// Joins the group. The flusher must already be able to find the partition, because a replica first waits
    /// for a completion.
    pub fn start(&self) {
        self.drive(|replica, _| replica.start());
    }

    pub fn tp(&self) -> &TopicPartition {
        &self.identity.tp
    }

    pub fn topic_id(&self) -> TopicId {
        self.identity.topic_id
    }

    /// Whether this is group 0 or a partition of an internal topic.
    fn is_internal(&self) -> bool {
        self.topic_id() == TopicId::ZERO || TopicKind::of(&self.identity.tp.topic).is_internal()
    }

    /// The local replica.
    pub fn replica_id(&self) -> ReplicaId {
        self.identity.replica
    }

    /// The nodes of the replicas, the preferred leader first.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.assignment.read().iter().map(|(_, node)| *node).collect()
    }

    /// Traffic counters for the metrics.
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// Notes the end of the log, if this node leads. The more often, the more exact [`Partition::stay`] is.
    pub fn note_end(&self) {
        if self.leadership().confirmed {
            self.arrivals.note(self.view().high_watermark, Instant::now());
        }
    }

    /// How long the committed record at `offset` has been in the log. Only known on the leader.
    pub fn stay(&self, offset: Offset) -> Option<Residence> {
        let is_known = self.leadership().confirmed;
        is_known.then(|| self.arrivals.stay(offset, Instant::now()))
    }

    /// The effective configuration of the topic.
    pub fn config(&self) -> Arc<TopicConfig> {
        self.config.read().clone()
    }

    pub fn leadership(&self) -> Leadership {
        *self.leadership.read()
    }

    /// Backpressure: waits until the disk has caught up enough to take `bytes` more. It also ends when this
    /// node no longer leads, so that the append fails with `NOT_LEADER_OR_FOLLOWER`. Cancel-safe.
    pub async fn wait_for_capacity(&self, bytes: usize) {
        if self.has_capacity(bytes) {
            return;
        }
        let waiter = Waiter::new();
        self.watch(&waiter);
        while self.leadership().is_leader {
            tokio::select! {
                biased;
                () = self.append_quota.available(bytes, self.config().durability) => return,
                () = waiter.notified() => {}
            }
        }
    }

    /// Whether `bytes` more can be appended now without waiting for the disk.
    pub fn has_capacity(&self, bytes: usize) -> bool {
        self.append_quota.has(bytes, self.config().durability)
    }

    /// Whether records are rejected because the disk is full, or would be before they are uploaded.
    fn lacks_space(&self) -> bool {
        self.append_quota.is_exhausted() && !self.is_internal()
            || self.awaits_uploads.load(Ordering::Relaxed)
    }

    /// The readable state of the log. Does not take the partition's lock.
    pub fn view(&self) -> ReadView {
        self.view.read()
    }

    /// The end offset of `epoch` (KIP-101, `LeaderEpochFileCache.endOffsetFor`).
    pub fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        let replica = self.replica.lock();
        match replica.log() {
            Some(log) => log.end_offset_for_epoch(epoch),
            None => self.view().end_offset_for_epoch(epoch),
        }
    }

    /// The offset from which on the log is damaged, if it is.
    pub fn damaged_from(&self) -> Option<Offset> {
        let view = self.view();
        view.is_damaged.then_some(view.log_end_offset)
    }

    /// Wakes `waiter` at every change of the high watermark, the log start or the leadership, until it is
    /// dropped.
    pub fn watch(&self, waiter: &Arc<Waiter>) {
        let mut watchers = self.watchers.lock();
        if watchers.len() >= WATCHERS_SWEEP_LEN {
            watchers.retain(|watcher| watcher.strong_count() > 0);
        }
        watchers.push(Arc::downgrade(waiter));
    }

    /// Moves the log start to `offset`, or to the high watermark for [`Offset::NONE`]. The future resolves
    /// when that is committed. The offset must not be above the high watermark.
    pub fn delete_records(&self, offset: Offset) -> Result<(Offset, AckFuture), ErrorCode> {
        let view = self.view();
        let offset = if offset == Offset::NONE { view.high_watermark } else { offset };
        if offset < Offset::ZERO || offset > view.high_watermark {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        if offset <= view.log_start_offset {
            return Ok((view.log_start_offset, AckFuture(None)));
        }
        self.drive(|replica, output| match replica.propose_log_start(offset, output) {
            Ok(info) => Ok((offset, wait(replica, &info, 1))),
            Err(rejected) => Err(rejected.code()),
        })
    }

    /// Waits until the log start is at least `offset`. A leader may apply it later than it is committed.
    pub async fn started_at(&self, offset: Offset) {
        let waiter = Waiter::new();
        self.watch(&waiter);
        while self.view().log_start_offset < offset {
            waiter.notified().await;
        }
    }

    /// Moves the log start according to the topic's retention. Returns the new start, if it has changed.
    pub fn apply_retention(&self, now: Timestamp) -> Option<Offset> {
        let config = self.config();
        if !config.cleanup_policy.delete {
            return None;
        }
        let start = {
            let replica = self.replica.lock();
            replica.leading()?;
            let log = replica.log()?;
            log.retention_start(now, config.retention_ms, config.retention_bytes)?
        };
        self.delete_records(start).ok().map(|(offset, _)| offset)
    }

    /// The state of the producers in the log.
    pub fn producers(&self) -> Vec<ProducerState> {
        let replica = self.replica.lock();
        replica.log().map_or_else(Vec::new, |log| log.producers().collect())
    }

    /// Applies the assignment and the topic's configuration from the metadata.
    pub fn apply_image(
        &self,
        image: &PartitionImage,
        config: Arc<TopicConfig>,
        producer_expiration_ms: i64,
    ) {
        let log_config = config.log_config(producer_expiration_ms);
        if **self.assignment.read() != *image.replicas {
            *self.assignment.write() = image.replicas.clone().into();
        }
        self.drive(|replica, _| {
            self.integrity.lock().follow(image);
            replica.set_target(&image.target, &image.observers, log_config);
        });
        *self.config.write() = config;
    }

    /// Handles a message from a replica on another node. The replica must be assigned to that node, or be
    /// newer than all known ones: then this node has not received the assignment yet. Replica ids only grow.
    pub fn step(&self, node: NodeId, message: PeerMessage) {
        let from = message.from;
        let counts = {
            let assignment = self.assignment.read();
            let host = assignment.iter().find(|(known, _)| *known == from).map(|(_, host)| *host);
            let is_newer = assignment.iter().all(|(known, _)| *known < from);
            if is_newer {
                *self.newcomer.lock() = Some((from, node));
            }
            is_newer || host == Some(node)
        };
        if !counts {
            tracing::debug!(
                partition = %self.identity.tp, %from, %node,
                "ignoring a message: that node has no replica"
            );
            return;
        }
        match self.drive(|replica, output| replica.step(message, output)) {
            Err(rejected @ MessageRejection::Impossible { .. }) => {
                tracing::warn!(
                    partition = %self.identity.tp, %node, refused = %rejected, "rejected a Raft message"
                );
            }
            Err(rejected) => {
                tracing::debug!(
                    partition = %self.identity.tp, %node, refused = %rejected, "rejected a Raft message"
                );
            }
            Ok(()) => {}
        }
    }

    /// Handles the completion of everything that this replica passed to the flusher up to `ticket`.
    pub fn on_durable(&self, ticket: u64) {
        self.drive(|replica, output| replica.on_durable(ticket, output));
    }

    /// Fences the replica, because the disk has returned corrupt data. Other replicas have the data.
    pub fn on_damage(&self, damage: &str) {
        self.drive(|replica, output| replica.fence(damage, output));
    }

    /// Fences the replica, because the disk has failed.
    pub fn on_disk_failed(&self) {
        self.drive(|replica, output| {
            if let Some(Err(error)) = replica.with_log(|log| log.note_end()) {
                tracing::warn!(replica = %replica.id(), %error, "cannot record the end of the log; a lost tail would not be detected");
            }
            replica.fence("the disk failed", output);
        });
    }

    /// Advances the replica's time by a tick. If the lock is taken, the next tick makes up for it, so that
    /// the ticker never waits for one of its thousands of replicas.
    pub fn tick(&self) {
        let Some(replica) = self.replica.try_lock() else {
            self.owed_ticks.fetch_add(1, Ordering::Relaxed);
            return;
        };
        let ticks = 1 + self.owed_ticks.swap(0, Ordering::Relaxed);
        let is_away = |peer: ReplicaId| {
            let assignment = self.assignment.read();
            let host = assignment.iter().find(|(replica, _)| *replica == peer);
            host.is_some_and(|(_, node)| !self.peers.is_alive(*node))
        };
        let (role, progress) = self.drive_locked(replica, |replica, output| {
            replica.end_quiescence();
            let is_moving = !replica.is_as_targeted();
            let awaits_repair = is_moving && self.would_keep_only_damage(replica);
            let must_wait =
                awaits_repair || is_moving && self.awaits_verification(replica, is_away);
            if replica.pause_move(must_wait) && awaits_repair {
                tracing::warn!(
                    partition = %self.tp(),
                    "cannot continue the move until a damaged replica that it keeps is repaired"
                );
            }
            (0..ticks).for_each(|_| replica.tick(is_away, output));
            let leading = replica.group().filter(|group| group.role() == Role::Leader);
            (replica.role(), leading.map(RaftProgress::of))
        });
        if self.leadership().leader.is_some() {
            self.leaderless_ticks.store(0, Ordering::Relaxed);
        } else {
            self.leaderless_ticks.fetch_add(ticks, Ordering::Relaxed);
        }
        if role == Role::Candidate {
            self.peers.resign(self.topic_id(), self.identity.tp.partition);
        }
        if let Some(progress) = progress
            && let Some(in_sync) = &mut *self.in_sync.lock()
        {
            let is_alive = |node| self.peers.is_alive(node);
            if in_sync.tick(&self.assignment.read(), &progress, is_alive) {
                self.announce(in_sync);
            }
        }
    }

    /// Whether this replica needs the current tick. A single voter that leads does not, nor does a quiescent
    /// replica.
    pub fn is_tick_due(&self) -> bool {
        let skip = || {
            self.skippable_ticks
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1))
        };
        self.needs_ticks.load(Ordering::Relaxed) && skip().is_err()
    }

    /// Whether there has been no leader for longer than an election takes.
    pub fn is_leaderless(&self) -> bool {
        let Leadership { leader, is_offline, .. } = self.leadership();
        let ticks = self.leaderless_ticks.load(Ordering::Relaxed);
        leader.is_none()
            && !is_offline
            && ticks > ELECTION_TIMEOUTS_MAX * u32::from(election_ticks(&self.peers))
    }

    /// Saves the applied position, so that the next start need not read the log again.
    pub fn save_applied(&self) {
        self.with_log(PartitionLog::save_applied);
    }

    /// Takes the replica out of service and closes its log. Returns whether the next start will find the log
    /// complete.
    pub fn close(&self) -> bool {
        let closed = self.drive(|replica, output| {
            let closed = replica.with_log(|log| {
                log.save_applied();
                log.close();
            });
            replica.retire(output);
            closed
        });
        closed.is_some() || self.config().durability == Durability::Fsync
    }

    /// Takes the replica of a deleted partition out of service, and resolves all waiters.
    pub fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
        self.drive(Replica::retire);
    }

    /// Whether the local replica was deleted. There may be another partition of the same name now.
    pub fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }

    /// Waits for the lock, and returns whether that has timed out.
    pub fn stays_locked(&self, timeout: Duration) -> bool {
        self.replica.try_lock_for(timeout).is_none()
    }

    /// Whether one holder has kept the lock for over a second. The first call that detects it takes as long.
    pub(crate) fn is_stuck(&self) -> bool {
        self.replica.lock_unless_stuck().is_none()
    }

    /// If the lock is taken, a number that changes at its next release.
    pub(crate) fn lock_holder(&self) -> Option<u64> {
        self.replica.holder()
    }

    /// Ends the freeze of a backup.
    pub fn thaw(&self) {
        self.drive(Replica::thaw);
    }

    /// Publishes the leadership and whether the replica needs ticks. Returns whether the leadership has
    /// changed.
    fn publish(&self, replica: &Replica<Sender>) -> bool {
        // After a move to a single voter, only a tick removes the former ones from the ISR.
        let needs_ticks = replica.needs_ticks() || self.in_sync_count() > 1;
        self.needs_ticks.store(needs_ticks, Ordering::Relaxed);
        self.skippable_ticks.store(replica.skippable_ticks(), Ordering::Relaxed);
        let (before, now) = (self.leadership(), self.leadership_of(replica));
        if before == now {
            return false;
        }
        self.count(before, now);
        *self.leadership.write() = now;
        let mut in_sync = self.in_sync.lock();
        if !now.is_leader {
            *in_sync = None;
        } else if now.confirmed && in_sync.as_ref().is_none_or(|it| it.epoch != now.epoch) {
            let is_alive = |node| self.peers.is_alive(node);
            let voters = replica.membership().voters;
            let mut new =
                InSync::new(now.epoch, PATIENCE_TICKS, &self.assignment.read(), &voters, is_alive);
            new.set_log_start(position(replica).1);
            self.announce(&new);
            *self.leads_since.lock() = Instant::now();
            self.arrivals.start(self.view().log_end_offset, Instant::now());
            *in_sync = Some(Box::new(new));
        }
        drop(in_sync);
        self.peers.on_leadership_changed();
        tracing::debug!(partition = %self.identity.tp, leadership = ?now, "leadership");
        true
    }

    fn leadership_of(&self, replica: &Replica<Sender>) -> Leadership {
        let Some(group) = replica.group() else {
            let epoch = self.leadership.read().epoch;
            let is_offline = replica.fenced().is_some();
            let is_leader = is_offline && self.is_still_read();
            let leader = is_leader.then(|| self.assignment.read()[0].1);
            return Leadership { leader, epoch, is_leader, confirmed: is_leader, is_offline };
        };
        let assignment = self.assignment.read();
        let node_of = |id: ReplicaId| {
            let found = assignment.iter().find(|(replica, _)| *replica == id);
            found.map(|(_, node)| *node)
        };
        let epoch = match group.leader() {
            Some(_) => LeaderEpoch(group.term() as i32),
            None => self.leadership.read().epoch,
        };
        Leadership {
            leader: group.leader().and_then(node_of),
            epoch,
            is_leader: group.role() == Role::Leader,
            confirmed: group.is_confirmed(),
            is_offline: false,
        }
    }

    /// Whether consumers may read the intact part of a replica that is out of service. It must be the only
    /// replica, and the disk must work. Internal topics are excluded, because their state would be wrong.
    fn is_still_read(&self) -> bool {
        let is_only =
            matches!(&self.assignment.read()[..], [(id, _)] if *id == self.identity.replica);
        is_only && !self.is_internal() && !self.append_quota.is_disk_failed()
    }

    fn count(&self, before: Leadership, now: Leadership) {
        if now.is_leader && !now.is_offline && (!before.is_leader || now.epoch != before.epoch) {
            self.metrics.elections_won.inc();
        }
        if now.is_offline && !before.is_offline {
            self.metrics.groups_fenced.inc();
        }
    }

    fn wake(&self) {
        self.watchers.lock().retain(|watcher| match watcher.upgrade() {
            Some(waiter) => {
                waiter.notify();
                true
            }
            None => false,
        });
    }
}

impl std::fmt::Debug for Partition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Partition").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// The committed index and the log start: a change of either wakes the watchers.
fn position(replica: &Replica<Sender>) -> (LogIndex, Offset) {
    let log = replica.log();
    log.map_or((LogIndex(0), Offset::ZERO), |log| (log.committed(), log.state().log_start.offset))
}

/// Resolves when the append is committed and `min_insync_replicas` have it.
fn wait(
    replica: &mut Replica<Sender>,
    appended: &AppendInfo,
    min_insync_replicas: usize,
) -> AckFuture {
    let mut ack = AckFuture(None);
    replica.wait(appended, min_insync_replicas, || {
        let (sender, receiver) = oneshot::channel();
        ack = AckFuture(Some(receiver));
        sender
    });
    ack
}

#[cfg(test)]
mod tests;
