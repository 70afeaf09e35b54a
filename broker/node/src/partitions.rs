//! The partitions with a replica on this node, as assigned by the cluster's metadata.
//!
//! **Invariant:** only committed metadata creates or deletes a replica.
//!
//! Any other replica in the directory is deleted or moved aside (see `removal`).
//! A replica that cannot be opened because of a lack of file descriptors or space is retried. If it is
//! damaged and the only one, its intact part can be read.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use vltava_base::clock::JumpWatch;
use vltava_base::telemetry::metrics::RaftMetrics;
use vltava_metadata::MetadataImage;
use vltava_metadata::config::broker::BrokerConfig;
use vltava_metadata::config::layers::Overrides;
use vltava_metadata::config::topic::TopicConfig;
use vltava_metadata::image::{PartitionImage, TopicImage, TopicKind};
use vltava_protocol::ids::{NodeId, PartitionIndex, Timestamp, TopicId, TopicName, TopicPartition};
use vltava_replication::replica::Replica;
use vltava_storage::disk::LogsMax;
use vltava_storage::ids::{Place, ReplicaId};
use vltava_storage::recovery::RecoverError;

use self::removal::Evidence;
use crate::log_dir::{LogDir, OpenError};
use crate::partition::{Identity, Partition, Sender, Waiter};
use crate::peers::Peers;

mod disk_checks;
pub mod intact;
mod opening;
mod producers;
mod readers;
pub mod removal;
pub mod restoring;

/// How many partitions transfer their leadership at the same time.
const TRANSFER_AT_ONCE: usize = 50;
/// The time limits for one such batch, and for all partitions together.
const TRANSFER_BATCH_TIMEOUT: Duration = Duration::from_millis(500);
const TRANSFER_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
struct PartitionTable {
    topics: HashMap<TopicName, LocalReplicas>,
    names: HashMap<TopicId, TopicName>,
    replicas: HashMap<ReplicaId, Arc<Partition>>,
}

/// The partitions of a topic, by index; `None` if this node has no replica.
type LocalReplicas = Vec<Option<Arc<Partition>>>;

/// The partitions of this node.
pub struct Partitions {
    node: NodeId,
    config: Arc<BrokerConfig>,
    log_dir: Arc<LogDir>,
    peers: Arc<Peers>,
    table: RwLock<PartitionTable>,
    metrics: RaftMetrics,
    /// The settings from which the topics' configurations were last computed, to detect changes.
    layers: Mutex<Option<Layers>>,
    /// How long idle producers are kept.
    producer_expiration_ms: AtomicI64,
    jumps: Mutex<JumpWatch>,
    /// Replicas that could not be opened.
    unopened: Mutex<BTreeMap<ReplicaId, Unopened>>,
    intact_parts: intact::IntactParts,
    evidence: Mutex<Evidence>,
    /// Whether the warning about too many partitions was logged.
    is_near_limit: AtomicBool,
}

/// A replica that could not be opened, and the error.
#[derive(Clone, PartialEq, Debug)]
pub struct Unopened {
    pub topic_id: TopicId,
    pub tp: TopicPartition,
    pub error: String,
    pub is_damaged: bool,
    /// A newer version has written it.
    pub is_newer: bool,
}

/// The run-time configuration that all topics inherit.
#[derive(PartialEq)]
struct Layers {
    cluster: Arc<Overrides>,
    brokers: Arc<BTreeMap<NodeId, Overrides>>,
}

impl Partitions {
    pub fn new(
        node: NodeId,
        config: Arc<BrokerConfig>,
        log_dir: Arc<LogDir>,
        peers: Arc<Peers>,
        metrics: RaftMetrics,
    ) -> Self {
        let table = RwLock::default();
        let layers = Mutex::new(None);
        let producer_expiration_ms = AtomicI64::new(config.producer_id_expiration_ms.into());
        Self {
            node,
            config,
            log_dir,
            peers,
            table,
            metrics,
            layers,
            producer_expiration_ms,
            jumps: Mutex::default(),
            unopened: Mutex::default(),
            intact_parts: Mutex::default(),
            evidence: Mutex::default(),
            is_near_limit: AtomicBool::new(false),
        }
    }

    /// A partition by its topic's name.
    pub fn get(&self, topic: &str, partition: PartitionIndex) -> Option<Arc<Partition>> {
        let table = self.table.read();
        nth(table.topics.get(topic)?, partition)
    }

    /// A partition by its topic's id.
    pub fn get_by_id(&self, id: TopicId, partition: PartitionIndex) -> Option<Arc<Partition>> {
        let table = self.table.read();
        nth(table.topics.get(table.names.get(&id)?)?, partition)
    }

    /// The local replica that `assigned` names. An older one of the same partition is still open while the
    /// disk keeps this node from deleting it.
    pub fn get_assigned(&self, assigned: &PartitionImage) -> Option<Arc<Partition>> {
        self.by_replica(assigned.replica_on(self.node)?)
    }

    pub fn metrics(&self) -> &RaftMetrics {
        &self.metrics
    }

    /// The disk of these partitions.
    pub fn log_dir(&self) -> &Arc<LogDir> {
        &self.log_dir
    }

    pub fn all(&self) -> Vec<Arc<Partition>> {
        self.table.read().replicas.values().cloned().collect()
    }

    /// Waits until the leaders of a topic's local replicas have announced themselves, so that its creator
    /// can use it at once; at most for `timeout`. Between its election and then, a leader rejects requests.
    pub async fn await_leaders(&self, topic: TopicId, timeout: Duration) {
        let partitions: Vec<_> = {
            let table = self.table.read();
            let replicas = table.names.get(&topic).and_then(|name| table.topics.get(name));
            replicas.into_iter().flatten().flatten().cloned().collect()
        };
        let are_settled = || {
            partitions.iter().all(|partition| {
                self.peers.leaders.get(topic, partition.tp().partition).is_some()
                    || partition.leadership().is_offline
                    || partition.is_retired()
            })
        };
        // After a timeout, clients retry by themselves.
        self.peers.await_leadership(timeout, are_settled).await;
    }

    /// Waits until all local replicas know their leader, at most for `timeout`.
    pub async fn await_all_leaders(&self, timeout: Duration) {
        let partitions = self.all();
        let are_settled = || {
            partitions.iter().all(|partition| {
                let leadership = partition.leadership();
                let is_led_elsewhere = leadership.leader.is_some() && !leadership.is_leader;
                leadership.is_offline || leadership.confirmed || is_led_elsewhere
            })
        };
        // After a timeout, clients retry by themselves.
        self.peers.await_leadership(timeout, are_settled).await;
    }

    /// The partitions whose replicas need the current tick.
    pub fn due_for_tick(&self) -> Vec<Arc<Partition>> {
        let table = self.table.read();
        let partitions = table.replicas.values();
        partitions.filter(|partition| partition.is_tick_due()).cloned().collect()
    }

    /// The partition of a local replica, including group 0.
    pub fn by_replica(&self, replica: ReplicaId) -> Option<Arc<Partition>> {
        self.table.read().replicas.get(&replica).cloned()
    }

    /// Registers a partition that does not belong to a topic: group 0.
    pub fn insert_group(&self, partition: Arc<Partition>) {
        self.table.write().replicas.insert(partition.replica_id(), partition);
    }

    /// Handles the failure of another node: the partitions that it led need a new leader.
    pub fn on_node_gone(&self, node: NodeId) {
        tracing::warn!(%node, "the node is unreachable");
        for partition in self.all() {
            partition.on_node_gone(node);
        }
    }

    /// Handles the first appearance or the return of another node.
    pub fn on_node_back(&self, node: NodeId) {
        for partition in self.all() {
            partition.on_node_back(node);
        }
    }

    /// Treats nodes that have been silent for some time as gone.
    pub fn detect_silent_nodes(&self) {
        self.peers.check_clock();
        for node in self.peers.take_silent() {
            self.on_node_gone(node);
        }
    }

    /// Records whether another node's disk is full or slow.
    ///
    /// Such a node cannot give up a partition whose lock is held by a write that hangs. Its links still work,
    /// so quiescent followers would trust it. They wake, and elect another leader unless they hear from it.
    pub fn note_space(&self, node: NodeId, is_full: bool) {
        let is_new = is_full && self.peers.has_space(node);
        self.peers.note_space(node, is_full);
        if is_new && !self.log_dir.is_impaired() {
            let partitions = self.all();
            let followers = partitions.iter().filter(|it| it.leadership().leader == Some(node));
            followers.for_each(|follower| follower.end_quiescence());
        }
    }

    /// Transfers the leadership of all local partitions to in-sync replicas on nodes that may lead. Used when
    /// this node shuts down or its disk is full.
    pub async fn transfer_leadership(&self, may_lead: impl Fn(NodeId) -> bool) {
        let led: Vec<_> = self.all().into_iter().filter(|it| it.leadership().is_leader).collect();
        Self::transfer_each(&led, |partition| partition.transfer_leadership(&may_lead)).await;
    }

    /// Transfers the leadership of these partitions, some at a time. `begin` returns whether a replica can
    /// take over.
    pub async fn transfer_each(led: &[Arc<Partition>], begin: impl Fn(&Partition) -> bool) {
        let deadline = Instant::now() + TRANSFER_MAX;
        for some in led.chunks(TRANSFER_AT_ONCE) {
            let handed: Vec<_> = some.iter().filter(|it| begin(it)).collect();
            let waiter = Waiter::new();
            for partition in &handed {
                partition.watch(&waiter);
            }
            let all_led_elsewhere = async {
                for partition in &handed {
                    while partition.leadership().is_leader {
                        waiter.notified().await;
                    }
                }
            };
            // Raft rejects records during a transfer, so an unsuccessful one is aborted soon.
            let _ = tokio::time::timeout(TRANSFER_BATCH_TIMEOUT, all_led_elsewhere).await;
            if Instant::now() >= deadline {
                return;
            }
        }
    }

    /// Applies the assignment of a group that belongs to no topic.
    pub fn apply_group_image(
        &self,
        group: &Partition,
        image: &PartitionImage,
        config: Arc<TopicConfig>,
    ) {
        group.apply_image(image, config, self.producer_expiration_ms());
    }

    /// Creates and deletes local replicas so that they match `image`, and applies changed configurations.
    /// `before` is the image that they currently match. A replica that cannot be opened is skipped and
    /// retried with the next call, while the node serves the others.
    pub fn reconcile(&self, before: &MetadataImage, image: &MetadataImage) {
        self.remove_absent(before, image);
        let layers =
            Layers { cluster: image.cluster_config.clone(), brokers: image.broker_configs.clone() };
        let inherited_changed = {
            let mut seen = self.layers.lock();
            let changed = seen.as_ref() != Some(&layers);
            let is_first = seen.replace(layers).is_none();
            if changed {
                self.reconfigure(image);
            }
            changed && !is_first
        };
        let mut changed: Vec<_> = if inherited_changed || before.restore != image.restore {
            image.topics().cloned().collect()
        } else {
            image.topics_unlike(before).cloned().collect()
        };
        let mut unopened: BTreeSet<_> =
            self.unopened.lock().values().map(|it| it.topic_id).collect();
        if !unopened.is_empty() {
            for topic in &changed {
                unopened.remove(&topic.id);
            }
            changed.extend(unopened.into_iter().filter_map(|id| image.topic_by_id(id)).cloned());
        }
        for topic in self.open_missing(image, &changed) {
            let was = before.topic_by_id(topic.topic.id).filter(|_| !inherited_changed);
            self.adopt(topic, was);
        }
        let warning = self.limit_warning();
        if let (Some(line), false) = (&warning, self.is_near_limit.load(Ordering::Relaxed)) {
            tracing::warn!("{line}");
        }
        self.is_near_limit.store(warning.is_some(), Ordering::Relaxed);
        if !image.cluster_id.is_empty() {
            self.remove_found(image);
            self.log_dir.save_boot();
        }
    }

    /// A warning if this node has almost as many partitions as the limit on open files allows. Above that,
    /// files are constantly closed and reopened, and elections are slow.
    pub fn limit_warning(&self) -> Option<String> {
        let LogsMax { logs, limit } = self.log_dir.disk.room()?;
        let partitions = self.table.read().replicas.len();
        (partitions >= logs / 10 * 9).then(|| {
            format!(
                "this node has {partitions} of at most {logs} partitions: raise the limit that \
                 `{limit}` shows before adding more"
            )
        })
    }

    /// The replicas that are assigned to this node but could not be opened.
    pub fn unopened(&self) -> Vec<Unopened> {
        self.unopened.lock().values().cloned().collect()
    }

    /// Local replicas that are damaged, in service or not, or have diverged from their group.
    pub fn damaged(&self) -> Vec<(TopicId, PartitionIndex, ReplicaId)> {
        let unopened = self.unopened.lock();
        let closed = unopened.iter().filter(|(_, it)| it.is_damaged);
        let mut damaged: Vec<_> =
            closed.map(|(replica, it)| (it.topic_id, it.tp.partition, *replica)).collect();
        drop(unopened);
        if !self.is_disk_failed() {
            let open = self.all().into_iter();
            let open =
                open.filter(|it| it.leadership().is_offline || it.damaged_records().is_some());
            damaged.extend(open.map(|it| (it.topic_id(), it.tp().partition, it.replica_id())));
        }
        damaged
    }

    /// Opens the local replicas of changed topics that are not open yet. Uses all cores, because there may be
    /// thousands after a crash.
    fn open_missing(&self, image: &MetadataImage, changed: &[Arc<TopicImage>]) -> Vec<Opened> {
        let next = AtomicUsize::new(0);
        let opened = Mutex::new(Vec::with_capacity(changed.len()));
        let work = || {
            while let Some(topic) = changed.get(next.fetch_add(1, Ordering::Relaxed)) {
                let topic = self.open_topic(image, topic);
                opened.lock().push(topic);
            }
        };
        let cores = vltava_base::resources::cores();
        if cores == 1 || changed.len() < 2 * cores {
            work();
        } else {
            std::thread::scope(|scope| {
                for _ in 0..cores {
                    scope.spawn(work);
                }
            });
        }
        opened.into_inner()
    }

    fn open_topic(&self, image: &MetadataImage, topic: &Arc<TopicImage>) -> Opened {
        let config = Arc::new(topic.config_in_force(self.effective(image, topic)));
        let mut partitions = Vec::new();
        for (index, partition) in topic.partitions.iter().enumerate() {
            let Some(replica) = partition.replica_on(self.node) else { continue };
            if self.by_replica(replica).is_some() || self.awaits_restore(image, replica) {
                continue;
            }
            let identity = Identity {
                tp: TopicPartition {
                    topic: topic.name.clone(),
                    partition: PartitionIndex(index as i32),
                },
                topic_id: topic.id,
                replica,
            };
            let tp = identity.tp.clone();
            let checked = self.log_dir.check_not_deleted(image, replica);
            let checked = checked.and_then(|()| self.check_loaded(image, partition, replica));
            let opened = checked.and_then(|()| self.open(identity.clone(), partition, &config));
            let opened = match opened {
                Err(OpenError::Recover(damage @ RecoverError::Damaged { .. })) => {
                    self.open_damaged(identity, partition, &config, damage)
                }
                opened => opened,
            };
            self.note_opened(replica, topic.id, tp, opened.as_ref().err());
            partitions.extend(opened.ok());
        }
        Opened { topic: topic.clone(), config, partitions }
    }

    /// Records a replica that cannot be opened, and logs the error once.
    fn note_opened(
        &self,
        replica: ReplicaId,
        topic_id: TopicId,
        tp: TopicPartition,
        error: Option<&OpenError>,
    ) {
        let mut unopened = self.unopened.lock();
        let known = unopened.remove(&replica);
        let Some(error) = error else {
            if known.is_some() {
                tracing::info!(partition = %tp, %replica, "opened the replica");
            }
            return;
        };
        let is_damaged = error.is_damage();
        let is_newer = matches!(error, OpenError::Recover(RecoverError::Newer(_)));
        let missing = Unopened { topic_id, tp, error: error.to_string(), is_damaged, is_newer };
        if known.as_ref() != Some(&missing) {
            tracing::error!(
                partition = %missing.tp, %replica, %error,
                "cannot open the replica; it is offline"
            );
            self.metrics.groups_fenced.inc();
        }
        unopened.insert(replica, missing);
    }

    /// Opens the intact part of a damaged replica, if there is no other replica to repair it from.
    fn open_damaged(
        &self,
        identity: Identity,
        image: &PartitionImage,
        config: &Arc<TopicConfig>,
        damage: RecoverError,
    ) -> Result<Arc<Partition>, OpenError> {
        let RecoverError::Damaged { segment, position, .. } = damage else {
            return Err(damage.into());
        };
        if image.replicas.len() > 1 || TopicKind::of(&identity.tp.topic) != TopicKind::Data {
            return Err(damage.into());
        }
        let id = identity.replica;
        let place = Place { segment, position };
        let log_config = config.log_config(self.producer_expiration_ms());
        let intact = self.log_dir.view_damaged(id, log_config, place)?;
        // If it can be neither read nor truncated, it must not count as a leader, or no recovery has a plan.
        if intact.log_end_offset <= intact.log_start_offset
            && let Some(log) = self.log_dir.damaged_log(id, log_config)
            && matches!(log.intact_part(), Ok(None))
        {
            return Err(damage.into());
        }
        tracing::error!(
            partition = %identity.tp, replica = %id, %damage, from = %intact.log_end_offset,
            "the log is damaged; it is read-only and ends at this offset"
        );
        let queue = self.log_dir.queue.clone();
        let replica = Replica::damaged(id, damage.to_string(), intact, queue);
        Ok(self.partition(identity, image, config, replica))
    }

    /// Opens a local replica. It joins its group with [`Partition::start`].
    pub fn open(
        &self,
        identity: Identity,
        image: &PartitionImage,
        config: &Arc<TopicConfig>,
    ) -> Result<Arc<Partition>, OpenError> {
        let log_config = config.log_config(self.producer_expiration_ms());
        let partition = (identity.topic_id, identity.tp.partition);
        let (log, _) = self.log_dir.open_log(identity.replica, partition, image, log_config)?;
        Ok(self.with_log(identity, image, config, log))
    }

    fn partition(
        &self,
        identity: Identity,
        image: &PartitionImage,
        config: &Arc<TopicConfig>,
        replica: Replica<Sender>,
    ) -> Arc<Partition> {
        Partition::new(
            identity,
            image,
            self.peers.clone(),
            config.clone(),
            replica,
            &self.log_dir,
            self.metrics.clone(),
        )
    }

    /// Registers newly opened replicas, and applies what has changed since `was` to the existing ones.
    fn adopt(&self, opened: Opened, was: Option<&Arc<TopicImage>>) {
        let Opened { topic, config, partitions } = opened;
        let was = was.filter(|was| {
            was.config == topic.config
                && was.is_unconfirmed == topic.is_unconfirmed
                && was.was_tiered == topic.was_tiered
        });
        let was = |index: usize| was.and_then(|was| was.partitions.get(index));
        // Every request needs the table, so it is not locked during the wait for a replica's lock.
        let existing = self.table.read().topics.get(&topic.name).cloned().unwrap_or_default();
        for (index, (partition, image)) in existing.iter().zip(&topic.partitions).enumerate() {
            if let Some(partition) = partition
                && was(index) != Some(image)
            {
                partition.apply_image(image, config.clone(), self.producer_expiration_ms());
            }
        }
        let mut table = self.table.write();
        let replicas = table.topics.entry(topic.name.clone()).or_default();
        replicas.resize(topic.partitions.len(), None);
        for partition in &partitions {
            let index = partition.tp().partition.0 as usize;
            replicas[index] = Some(partition.clone());
        }
        table.names.insert(topic.id, topic.name.clone());
        for partition in &partitions {
            table.replicas.insert(partition.replica_id(), partition.clone());
        }
        drop(table);
        for partition in partitions {
            partition.start();
        }
    }

    /// Takes the replicas of all topics out of service, because this node's metadata may be wrong.
    pub fn stop_serving(&self) {
        for partition in self.all() {
            if partition.topic_id() != TopicId::ZERO {
                partition.retire();
            }
        }
    }

    /// The effective configuration of a topic.
    pub fn effective(&self, image: &MetadataImage, topic: &TopicImage) -> TopicConfig {
        TopicConfig::effective(&topic.config, &image.layers(self.node, &self.config.settings))
    }

    fn producer_expiration_ms(&self) -> i64 {
        self.producer_expiration_ms.load(Ordering::Relaxed)
    }

    /// Applies the broker's settings that no topic inherits.
    fn reconfigure(&self, image: &MetadataImage) {
        let config = self.config.in_force(&image.layers(self.node, &self.config.settings));
        self.producer_expiration_ms
            .store(config.producer_id_expiration_ms.into(), Ordering::Relaxed);
    }

    /// Applies retention, based on the wall clock `now`, on all local partitions.
    pub fn housekeep(&self, now: Timestamp, steady: Timestamp) {
        self.peers.check_clock();
        let is_clock_settled = self.jumps.lock().is_settled(now, steady);
        // At time 0, no record is old enough to be deleted. Retention by size still applies.
        let is_right = is_clock_settled && !self.peers.is_clock_doubted();
        let now = if is_right { now } else { Timestamp(0) };
        for partition in self.all() {
            partition.save_applied();
            if let Some(offset) =
                partition.apply_retention(now).or_else(|| partition.follow_log_start())
            {
                tracing::info!(partition = %partition.tp(), %offset, "retention advances the log start offset");
            }
        }
    }

    /// Whether the disk has failed and is out of service.
    pub fn is_disk_failed(&self) -> bool {
        self.log_dir.queue.is_poisoned()
    }

    /// Takes all partitions out of service, because their disk has failed.
    pub fn on_disk_failed(&self) {
        for partition in self.all() {
            partition.on_disk_failed();
        }
    }

    /// Closes all logs. Returns whether the next start will find them complete: a log that could not be
    /// closed, or was out of service, may have lost what was only in memory.
    pub fn close(&self) -> bool {
        let closed: Vec<_> = self.all().iter().map(|partition| partition.close()).collect();
        closed.into_iter().all(|is_whole| is_whole)
    }
}

/// A topic whose missing replicas are open.
struct Opened {
    topic: Arc<TopicImage>,
    config: Arc<TopicConfig>,
    partitions: Vec<Arc<Partition>>,
}

fn nth(replicas: &LocalReplicas, partition: PartitionIndex) -> Option<Arc<Partition>> {
    replicas.get(usize::try_from(partition.0).ok()?)?.clone()
}

impl std::fmt::Debug for Partitions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let table = self.table.read();
        f.debug_struct("Partitions")
            .field("node", &self.node)
            .field("topics", &table.topics.len())
            .field("replicas", &table.replicas.len())
            .finish_non_exhaustive()
    }
}
