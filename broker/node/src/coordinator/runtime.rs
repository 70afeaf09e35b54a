//! Runs a coordinator's shards on the partitions of its internal topic that have a replica on this node.
//!
//! ```text
//! image ──▶ CoordinatorRuntime
//!               └─ one per local partition ──▶ CoordinatorContext (lock, task)
//!                                                └─▶ CoordinatorState ──▶ CoordinatorShard
//! ```
//!
//! Keys are partitioned by Kafka's hash, so that external tools find the records. A context opens and closes
//! with the topic's replica on this node, and responds to requests only while this node leads the partition.
//! All state is in the partition; a context is a cache of it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use vltava_base::clock::Clock;
use vltava_base::tasks;
use vltava_base::telemetry::metrics::Histogram;
use vltava_coordinator::per_replica::PerReplica;
use vltava_coordinator::shard::CoordinatorShard;
use vltava_coordinator::snapshot::Snapshots;
use vltava_metadata::MetadataImage;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, TopicId, TopicName};

use super::context::{CoordinatorContext, MakeShard, SharedImage, Worker};
use crate::controller::loader::MetadataLoader;
use crate::partition::Partition;
use crate::partitions::Partitions;

/// Metrics of a coordinator runtime.
#[derive(Clone, Debug, Default)]
pub struct CoordinatorMetrics {
    /// The time from becoming the partition's leader to being ready for requests.
    pub load_duration: Histogram,
}

/// The coordinators of one internal topic on this node, one for each local replica.
pub struct CoordinatorRuntime<S: CoordinatorShard> {
    topic: &'static str,
    partitions: Arc<Partitions>,
    clock: Arc<Clock>,
    image: SharedImage,
    metrics: CoordinatorMetrics,
    make: MakeShard<S>,
    worker: Worker<S>,
    /// The tokio runtime that the tasks run on.
    runtime: Handle,
    contexts: RwLock<Contexts<S>>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

struct Contexts<S: CoordinatorShard> {
    all: PerReplica<Arc<CoordinatorContext<S>>>,
    is_closed: bool,
}

impl<S: CoordinatorShard> CoordinatorRuntime<S> {
    /// Runs one shard per local partition of `topic`; `make` builds a shard from a random seed, and `worker`
    /// starts the work that it asks for. Must be called on a tokio runtime, which then runs the tasks.
    /// Nothing happens before [`observe`](Self::observe).
    pub fn new(
        topic: &'static str,
        partitions: Arc<Partitions>,
        clock: Arc<Clock>,
        make: impl Fn(u64) -> S + Send + Sync + 'static,
        worker: Worker<S>,
    ) -> Arc<Self> {
        Arc::new(Self {
            topic,
            partitions,
            clock,
            image: Arc::default(),
            metrics: CoordinatorMetrics::default(),
            make: Arc::new(move || make(uuid::Uuid::new_v4().as_u64_pair().0)),
            worker,
            runtime: Handle::current(),
            contexts: RwLock::new(Contexts { all: PerReplica::default(), is_closed: false }),
            tasks: Mutex::default(),
        })
    }

    /// Subscribes to the cluster's metadata.
    pub fn observe(self: &Arc<Self>, loader: &MetadataLoader) {
        let runtime = Arc::downgrade(self);
        loader.subscribe(move |before, image| {
            if let Some(runtime) = runtime.upgrade() {
                runtime.apply_image(before, image);
            }
        });
    }

    /// The partitions must have applied the image already.
    fn apply_image(&self, before: &MetadataImage, image: &MetadataImage) {
        *self.image.lock() = Arc::new(image.clone());
        self.open_contexts(image);
        if before.is_restoring() || image.is_restoring() {
            self.contexts().iter().for_each(|context| context.set_restoring(image.is_restoring()));
        }
        let gone = before.topics_gone_in(image).map(|topic| (topic.name.clone(), topic.id));
        let gone: BTreeMap<TopicName, TopicId> = gone.collect();
        if !gone.is_empty() {
            self.contexts().iter().for_each(|context| context.on_topics_deleted(&gone));
        }
    }

    /// Opens contexts for the topic's replicas on this node, and closes those whose replicas have moved away.
    fn open_contexts(&self, image: &MetadataImage) {
        let topic = image.topic(self.topic);
        let (id, count) = topic.map_or((TopicId::ZERO, 0), |t| (t.id, t.partitions.len()));
        let mut contexts = self.contexts.write();
        if contexts.is_closed {
            return;
        }
        let mut left = contexts.all.resize(count);
        for index in (0..count).map(|index| PartitionIndex(index as i32)) {
            let here = self.partitions.get_by_id(id, index);
            let replica = here.as_ref().map(|partition| partition.replica_id());
            let open = || self.open(here.expect("it has a replica"));
            left.extend(contexts.all.assign(index, replica, open));
        }
        for context in left {
            context.close();
        }
    }

    fn open(&self, partition: Arc<Partition>) -> Arc<CoordinatorContext<S>> {
        let log_dir = self.partitions.log_dir();
        let replica = partition.replica_id();
        let snapshots = Snapshots::new(log_dir.disk.clone(), log_dir.queue.clone(), replica);
        let context = CoordinatorContext::new(
            partition,
            self.make.clone(),
            self.worker.clone(),
            self.clock.clone(),
            self.image.clone(),
            self.metrics.clone(),
            snapshots,
        );
        let mut tasks = self.tasks.lock();
        tasks.retain(|task| !task.is_finished());
        tasks.push(tasks::spawn_on(&self.runtime, context.clone().run()));
        context
    }

    /// The partition that a key belongs to; `None` while the topic does not exist.
    pub fn partition_of(&self, key: &str) -> Option<PartitionIndex> {
        partition_for(key, self.contexts.read().all.partitions())
    }

    /// The context that a key belongs to. Errors: `NOT_COORDINATOR` if this node has no replica of the key's
    /// partition.
    pub fn context_of(&self, key: &str) -> Result<Arc<CoordinatorContext<S>>, ErrorCode> {
        let contexts = self.contexts.read();
        let index = partition_for(key, contexts.all.partitions());
        let context = index.and_then(|index| contexts.all.get(index));
        context.cloned().ok_or(ErrorCode::NotCoordinator)
    }

    /// The context of a partition. Errors: `NOT_COORDINATOR` if this node has no replica of it.
    pub fn context_at(
        &self,
        index: PartitionIndex,
    ) -> Result<Arc<CoordinatorContext<S>>, ErrorCode> {
        self.contexts.read().all.get(index).cloned().ok_or(ErrorCode::NotCoordinator)
    }

    /// All contexts on this node.
    pub fn contexts(&self) -> Vec<Arc<CoordinatorContext<S>>> {
        self.contexts.read().all.iter().cloned().collect()
    }

    pub fn metrics(&self) -> &CoordinatorMetrics {
        &self.metrics
    }

    /// Writes the snapshots that are due, and returns how many have failed. Does file I/O: call it on a
    /// thread that may block.
    pub fn housekeep(&self) -> usize {
        self.contexts().iter().filter(|context| !context.housekeep()).count()
    }

    /// Stops all tasks. Parked requests get a response, and new ones are rejected.
    pub async fn shutdown(&self) {
        {
            let mut contexts = self.contexts.write();
            contexts.is_closed = true;
            contexts.all.iter().for_each(|context| context.close());
        }
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            if let Err(failure) = task.await {
                tracing::error!(%failure, "coordinator task failed");
            }
        }
    }
}

impl<S: CoordinatorShard> Drop for CoordinatorRuntime<S> {
    /// Aborts the tasks, so that a start that fails halfway leaves none behind.
    fn drop(&mut self) {
        for task in self.tasks.get_mut() {
            task.abort();
        }
    }
}

impl<S: CoordinatorShard> std::fmt::Debug for CoordinatorRuntime<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CoordinatorRuntime").field("topic", &self.topic).finish_non_exhaustive()
    }
}

/// The partition of a key, as in Kafka: the absolute value of Java's `String.hashCode`, modulo the number of
/// partitions (`GroupCoordinatorService.partitionFor`).
pub fn partition_for(key: &str, partitions: usize) -> Option<PartitionIndex> {
    let hash = key
        .encode_utf16()
        .fold(0_i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)));
    // Like `Utils.abs`: `i32::MIN` has no absolute value and becomes 0.
    let hash = hash.checked_abs().unwrap_or(0);
    let partitions = i32::try_from(partitions).ok().filter(|&count| count > 0)?;
    Some(PartitionIndex(hash % partitions))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_map_to_same_partitions_as_in_kafka() {
        for (key, partitions, expected) in [
            ("", 50, Some(0)),
            ("a", 50, Some(97 % 50)),
            ("my-group", 50, Some(12)),
            // The hash is i32::MIN.
            ("polygenelubricants", 50, Some(0)),
            ("a", 0, None),
        ] {
            let expected = expected.map(PartitionIndex);
            assert_eq!(partition_for(key, partitions), expected, "{key} of {partitions}");
        }
    }

    #[test]
    fn partitions_of_keys_match_their_samples() {
        let mut samples = vltava_samples::Samples::new("coordinator-partitions");
        for key in ["orders", "objednávky", "\u{1f680}"] {
            samples.text(key, partition_for(key, 1_000_003).unwrap());
        }
        samples.check();
    }
}
