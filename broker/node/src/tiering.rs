//! Runs the tiered storage of `vltava_remote`. Nothing here checks a permission.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use vltava_remote::lineage::{Lineage, Opened};

use crate::controller::follower::Follower;
use crate::store::Stores;

/// The part of this node in tiered storage.
#[derive(Debug)]
pub struct Tiering {
    stores: Arc<Stores>,
    follower: Arc<Follower>,
    own: Opened,
    /// The stores of the sources by their URLs. They are kept because they cache credentials.
    sources: Mutex<HashMap<String, Opened>>,
}

impl Tiering {
    /// It does no I/O, and starts no thread.
    pub fn new(stores: &Arc<Stores>, follower: &Arc<Follower>, cluster_id: &str) -> Self {
        Self {
            stores: stores.clone(),
            follower: follower.clone(),
            own: stores.own_url(cluster_id).map(|url| stores.open(&url)),
            sources: Mutex::default(),
        }
    }

    /// The stores from which remote segments are read now.
    pub fn stores(&self) -> Lineage {
        let (image, mut sources) = (self.follower.image(), self.sources.lock());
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
