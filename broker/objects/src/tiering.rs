//! Runs the tiered storage of `vltava_remote`. Nothing here checks a permission.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;
use vltava_node::controller::loader::MetadataLoader;
use vltava_node::log_dir::LogDir;
use vltava_remote::cache::Cache;
pub use vltava_remote::cache::{Download, DownloadError};
pub use vltava_remote::keeper::BadObject;
use vltava_remote::lineage::{Lineage, Opened};
pub use vltava_remote::pack::PartitionKey;
pub use vltava_remote::upload::Cause;
use vltava_storage::remote_index::RemoteSegment;

pub use self::backpressure::{IsDiskLow, RejectRecords, is_disk_low, reject_records};
pub use self::checks::offsets_of_replicas;
pub use self::checks::{CanRebuild, LocalOffsets, accept_loss, can_rebuild, local_offsets};
pub(crate) use self::leader::Led;
use self::leader::Limits;
pub use self::losses::bad_objects;
pub use self::losses::{unlisted, unreadable};
pub use self::retention::Retention;
pub(crate) use self::retention::report;
pub use self::uploads::Uploads;
use crate::Objects;
use crate::object_store::ObjectStores;

mod backpressure;
mod cache;
mod checks;
mod leader;
mod losses;
mod retention;
mod uploads;

/// The user of the downloads that the node needs for itself. No quota of a user applies to them.
pub const NO_USER: &str = "";

/// The part of this node in tiered storage.
#[derive(Debug)]
pub struct Tiering {
    pub cache: Cache,
    first_download: Notify,
    stores: Arc<ObjectStores>,
    loader: Arc<MetadataLoader>,
    own: Opened,
    /// The stores of the sources by their URLs. They are kept because they cache credentials.
    sources: Mutex<HashMap<String, Opened>>,
    pub uploads: Uploads,
    pub retention: Retention,
    /// The partitions of which a replica keeps records on a nearly full disk, and when it last said so.
    rejecting: Mutex<HashMap<PartitionKey, Instant>>,
    limits: Limits,
    /// For each partition that this node leads, a bad object that the daily check has found.
    pub failed_checks: Mutex<HashMap<PartitionKey, (RemoteSegment, DownloadError)>>,
}

impl Tiering {
    /// It empties the cache on the disk, and starts no thread.
    pub fn new(
        stores: &Arc<ObjectStores>,
        loader: &Arc<MetadataLoader>,
        log_dir: &LogDir,
        cluster_id: &str,
    ) -> Self {
        Self {
            cache: Cache::new(log_dir.disk.clone()),
            first_download: Notify::new(),
            stores: stores.clone(),
            loader: loader.clone(),
            own: stores.own_url(cluster_id).map(|url| stores.open(&url)),
            sources: Mutex::default(),
            uploads: Uploads::default(),
            retention: Retention::default(),
            rejecting: Mutex::default(),
            limits: Limits::default(),
            failed_checks: Mutex::default(),
        }
    }

    /// The stores from which remote segments are read now.
    pub fn stores(&self) -> Lineage {
        let image = self.loader.image();
        let mut sources = self.sources.lock();
        let mut stores = Vec::new();
        // The cluster of a drill needs no store of its own.
        if self.own.is_ok() || !image.is_restoring() || image.sources.is_empty() {
            stores.push(self.own.clone());
        }
        for url in image.sources.iter() {
            let source = sources.entry(url.clone()).or_insert_with(|| self.stores.open_source(url));
            stores.push(source.clone());
        }
        Lineage(stores)
    }
}

/// Starts the services for tiered partitions. They sleep while there are none.
pub fn start(objects: &Arc<Objects>) {
    let supervisor = &objects.supervisor;
    supervisor.run("check the tiered partitions", objects, uploads::run);
    supervisor.run("probe the store", objects, uploads::probe_store);
    supervisor.run("check remote segments", objects, checks::run);
    supervisor.run("protect full disks from stalled uploads", objects, backpressure::run);
    supervisor.run("report bad objects", objects, retention::commit_reports);
    supervisor.run("read remote records", objects, |objects, _| cache::run(objects));
}

/// Waits until the cluster uses tiering, and no restore is in progress.
async fn until_active(objects: &Objects) {
    let loader = &objects.metadata;
    loader.until(|| loader.image().uses_tiering() && !loader.is_restoring()).await;
}
