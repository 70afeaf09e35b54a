//! Gives uploads a partition, and limits the uploads of all partitions together.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use parking_lot::Mutex;
use vltava_base::resources::{FixedPool, Pool, Use};
use vltava_metadata::MetadataImage;
use vltava_node::partition::Partition;
use vltava_protocol::ids::{LeaderEpoch, PartitionIndex, Timestamp};
use vltava_remote::lineage::Opened;
use vltava_remote::pack::PartitionKey;
use vltava_remote::runtime::Runtime;
use vltava_remote::upload::{Leader, UPLOADS_MAX, settled_epoch};
use vltava_storage::read_view::ReadView;
use vltava_storage::remote_index::RemoteSegment;

use crate::{Objects, object_store};

/// A partition counts as idle if fewer bytes wait for their upload.
const IDLE_BYTES: u64 = 1 << 20;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
const _: () = assert!(FixedPool::Uploads.limits(1).total == UPLOADS_MAX);

/// The limits of this node's uploads.
#[derive(Debug)]
pub(super) struct Limits {
    /// The pool is fair, so partitions take turns.
    turns: Pool,
    /// The bytes that the quota had not covered yet at a time.
    debt: Mutex<(f64, Instant)>,
}

impl Default for Limits {
    fn default() -> Self {
        Self { turns: FixedPool::Uploads.create(), debt: Mutex::new((0.0, Instant::now())) }
    }
}

/// A partition that this node has led recently. The checks of local retention also use it for followers.
pub(crate) struct Led {
    pub(crate) objects: Arc<Objects>,
    pub(crate) partition: Arc<Partition>,
}

impl Led {
    /// The partitions that this node leads, of the topics that were ever tiered.
    pub(crate) fn all(objects: &Arc<Objects>) -> Vec<Self> {
        let mut partitions = tiered_replicas(objects);
        partitions.retain(|partition| partition.leadership().confirmed);
        partitions
            .into_iter()
            .map(|partition| Self { objects: objects.clone(), partition })
            .collect()
    }

    /// Adds to the debt, and returns the seconds until the current quota has covered it.
    fn add_debt(&self, bytes: u64) -> f64 {
        let rate =
            self.objects.live_config.get().remote_log_manager_copy_max_bytes_per_second as f64;
        let mut debt = self.objects.tiering.limits.debt.lock();
        let left = (debt.0 - debt.1.elapsed().as_secs_f64() * rate).max(0.0);
        *debt = (left + bytes as f64, Instant::now());
        debt.0 / rate
    }
}

#[async_trait]
impl Runtime for Led {
    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    async fn unblock(&self, work: Box<dyn FnOnce() + Send>) {
        // Building an object takes no replica's lock, so it can have a lower priority than the clients.
        self.objects.stores.threads.unblock(work).await;
    }
}

#[async_trait]
impl Leader for Led {
    fn key(&self) -> PartitionKey {
        self.partition.remote_key()
    }

    fn view(&self) -> ReadView {
        self.partition.view()
    }

    fn epoch(&self) -> Option<LeaderEpoch> {
        self.partition.with_replica(|replica| settled_epoch(replica))
    }

    fn now(&self) -> Timestamp {
        self.objects.clock.now()
    }

    fn steady_ms(&self) -> i64 {
        self.objects.clock.steady().0
    }

    fn random(&self) -> u64 {
        object_store::random()
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.objects.metadata.image()
    }

    fn store(&self) -> Opened {
        self.objects.tiering.own.clone()
    }

    async fn reserve(&self, bytes: u64) -> Box<dyn Send> {
        // On a tight disk, thousands of idle partitions are due at once. They wait as one user, so that they
        // do not delay the partitions that fill the disk.
        let user = (self.view().waiting_bytes() < IDLE_BYTES).then_some("idle");
        let turn = self.objects.tiering.limits.turns.of(user).acquire(1).await;
        // The steps are short, because the quota may be raised meanwhile.
        while self.add_debt(0) > 0.0 {
            tokio::time::sleep(Duration::from_secs_f64(self.add_debt(0).min(1.0))).await;
        }
        let memory = self.objects.resources.pool(Use::Tiering).acquire(bytes as usize).await;
        Box::new((turn, memory))
    }

    fn charge(&self, bytes: u64) {
        self.add_debt(bytes);
    }

    async fn commit(&self, segment: RemoteSegment) -> Result<(), String> {
        let applied = tokio::time::timeout(COMMIT_TIMEOUT, self.partition.commit_remote(segment));
        applied.await.map_err(|_| "timed out".to_owned())?.map_err(|code| code.name().to_owned())
    }

    fn on_damage(&self, damage: &str) {
        self.partition.on_damaged_records(damage);
    }
}

/// This node's replicas of the topics that were ever tiered.
pub(super) fn tiered_replicas(objects: &Objects) -> Vec<Arc<Partition>> {
    let image = objects.metadata.image();
    let mut replicas = Vec::new();
    for topic in image.topics().filter(|topic| topic.was_tiered) {
        let indexes = (0..topic.partitions.len() as i32).map(PartitionIndex);
        replicas.extend(indexes.filter_map(|index| objects.partitions.get_by_id(topic.id, index)));
    }
    replicas
}
