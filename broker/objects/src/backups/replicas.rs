//! Gives the agent of backups the replicas of this node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use vltava_base::tasks;
use vltava_base::telemetry::metrics::Histogram;
use vltava_node::partition::{Partition, Sender};
use vltava_node::partitions::Partitions;
use vltava_remote::agent::Host;
use vltava_remote::pack::PartitionKey;
use vltava_remote::runtime::Runtime;
use vltava_remote::store::{Store, StoreError};
use vltava_replication::replica::Replica;

use crate::object_store::ObjectStores;

/// The agent runs only on its own runtime, which therefore owns all tasks and timers that start here.
pub(super) struct Replicas {
    pub(super) partitions: Arc<Partitions>,
    pub(super) stores: Arc<ObjectStores>,
    pub(super) store: Result<Arc<dyn Store>, StoreError>,
    pub(super) freezes: Histogram,
}

#[async_trait]
impl Runtime for Replicas {
    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    async fn unblock(&self, work: Box<dyn FnOnce() + Send>) {
        // The agent reports work that has no result.
        let _ = tasks::spawn_blocking(work).await;
    }
}

impl Host for Replicas {
    type Handle = Arc<Partition>;
    type Waiter = Sender;

    fn replicas(&self) -> Vec<(PartitionKey, Self::Handle)> {
        let key =
            |it: &Partition| PartitionKey { topic: it.topic_id(), partition: it.tp().partition };
        self.partitions.all().into_iter().map(|partition| (key(&partition), partition)).collect()
    }

    fn lock<R>(
        &self,
        handle: &Self::Handle,
        call: impl FnOnce(&mut Replica<Sender>) -> Option<R>,
    ) -> Option<R> {
        handle.with_replica(call)
    }

    fn is_busy(&self, handle: &Self::Handle) -> bool {
        handle.stays_locked(Duration::from_millis(1))
    }

    fn thaw(&self, handle: &Self::Handle) {
        handle.thaw();
    }

    fn on_damage(&self, handle: &Self::Handle, damage: &str) {
        handle.on_damaged_records(damage);
    }

    fn store(&self) -> Result<Arc<dyn Store>, StoreError> {
        self.store.clone()
    }

    fn background(&self) -> &dyn Runtime {
        &self.stores.threads
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        drop(tasks::spawn(task));
    }

    fn measure_freeze(&self) -> Box<dyn FnOnce() + Send> {
        let freezes = self.freezes.clone();
        let started = Instant::now();
        Box::new(move || freezes.observe(started.elapsed()))
    }
}
