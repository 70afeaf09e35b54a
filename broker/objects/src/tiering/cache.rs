//! Runs the cache of remote segments on the threads of the store, from the first download on.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use vltava_base::resources::Use;
use vltava_base::tasks;
use vltava_protocol::ids::Offset;
use vltava_remote::cache::{Download, Host, Limits};
use vltava_remote::lineage::Lineage;
use vltava_remote::pack::PartitionKey;
use vltava_remote::runtime::Runtime;
use vltava_storage::read_view::ReadView;

use super::{NO_USER, Tiering};
use crate::Objects;

impl Tiering {
    /// Starts or joins the download that a read of `view` needs. Any thread may call it.
    pub fn download(
        &self,
        key: PartitionKey,
        view: &ReadView,
        offset: Offset,
        user: &str,
    ) -> Download {
        self.first_download.notify_one();
        self.cache.download(key, view, offset, user)
    }
}

/// Runs the downloads of a node. A cache that has stopped cannot start again.
pub(super) async fn run(objects: Arc<Objects>) {
    objects.tiering.first_download.notified().await;
    let host = CacheHost(objects.clone());
    let work = Box::pin(async move { host.0.tiering.cache.run(&host).await });
    if let Err(error) = objects.stores.threads.run(work).await {
        tracing::error!(%error, "this node cannot read remote records until it restarts");
        objects.partitions.log_dir().failures.note_final("read remote records");
        objects.tiering.cache.stop();
    }
}

struct CacheHost(Arc<Objects>);

#[async_trait]
impl Runtime for CacheHost {
    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    async fn unblock(&self, work: Box<dyn FnOnce() + Send>) {
        // The cache reports work that has no result.
        let _ = tasks::spawn_blocking(work).await;
    }
}

#[async_trait]
impl Host for CacheHost {
    fn now(&self) -> Duration {
        self.0.clock.uptime()
    }

    fn limits(&self) -> Limits {
        let config = self.0.live_config.get();
        let pool = self.0.resources.pool(Use::Tiering);
        Limits {
            bytes: config.store_cache_bytes.unsigned_abs(),
            memory_bytes: Use::Tiering.limits(pool.total()).per_user as u64,
            bytes_per_second: config.remote_log_manager_fetch_max_bytes_per_second.unsigned_abs(),
        }
    }

    fn stores(&self) -> Lineage {
        self.0.tiering.stores()
    }

    fn charge(&self, user: &str, bytes: u32) -> bool {
        user == NO_USER || self.0.quotas.charge_download(user, bytes)
    }

    async fn reserve(&self, bytes: usize) -> Box<dyn Send> {
        let pool = self.0.resources.pool(Use::Tiering).of(Some("downloads"));
        Box::new(pool.acquire(bytes).await)
    }
}
