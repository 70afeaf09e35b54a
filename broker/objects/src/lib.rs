//! What a node keeps in an object store: backups and tiered topics, and the restores from them. This crate
//! runs the procedures of `vltava-remote`. Nothing here checks a permission.

use std::ops::Deref;
use std::sync::Arc;

use vltava_base::supervisor::Watchdog;
use vltava_node::Kernel;
use vltava_node::background::housekeeping::retries;

use crate::backups::Backups;
use crate::object_store::ObjectStores;
use crate::restores::Restores;
use crate::tiering::Tiering;

pub mod backups;
pub mod object_store;
pub mod restores;
pub mod tiering;

/// The features that use the object store. It dereferences to the node's [`Kernel`].
#[derive(Debug)]
pub struct Objects {
    kernel: Arc<Kernel>,
    pub stores: Arc<ObjectStores>,
    pub backups: Backups,
    pub tiering: Tiering,
    pub restores: Restores,
}

impl Objects {
    /// It empties the cache of downloads on the disk, and starts no thread.
    pub fn new(kernel: Arc<Kernel>, stores: Arc<ObjectStores>) -> Self {
        let Kernel { partitions, metadata, cluster_id, .. } = &*kernel;
        let backups = Backups::new(partitions.clone(), &stores, cluster_id);
        let tiering = Tiering::new(&stores, metadata, partitions.log_dir(), cluster_id);
        Self { kernel, stores, backups, tiering, restores: Restores::default() }
    }

    /// Starts the services.
    pub fn start(self: &Arc<Self>) {
        self.supervisor.run("report the key for the store", self, report_store_key);
        backups::start(self);
        restores::start_services(self);
        tiering::start(self);
    }
}

impl Deref for Objects {
    type Target = Kernel;

    fn deref(&self) -> &Kernel {
        &self.kernel
    }
}

/// The first report is made at once, because nothing is written to a new store before it.
async fn report_store_key(objects: Arc<Objects>, watchdog: Watchdog) {
    let mut passes = retries();
    loop {
        let pass = watchdog.pass();
        objects.controller.report_store_key(&objects.stores.keys).await;
        drop(pass);
        passes.tick().await;
    }
}
