//! Keeps this node's copy of the schema registry current, so that a new leader has little to load, and
//! renews the cached schemas that are in use.

use std::sync::Arc;
use std::time::Duration;

use crate::Node;
use crate::access::Access;
use crate::peers::request::THIS_NODE;
use crate::tasks::{self, Task};

const INTERVAL: Duration = Duration::from_secs(1);

/// The background tasks of the registry. They sleep while it is not used. Dropping this stops them.
#[derive(Debug)]
pub struct RegistryKeeper {
    _tasks: [Task; 2],
}

impl RegistryKeeper {
    pub fn start(node: &Arc<Node>) -> Self {
        let schemas = Access::new(node.clone(), THIS_NODE).schemas();
        let renewing = tasks::spawn(async move { schemas.renew_cache().await });
        let node = Arc::clone(node);
        let loading = tasks::spawn(async move {
            let registry = &node.registry;
            loop {
                node.follower.until(|| registry.copy.partition().is_some()).await;
                registry.housekeep().await;
                tokio::time::sleep(INTERVAL).await;
                registry.copy.clear().await;
            }
        });
        Self { _tasks: [renewing, loading].map(Task) }
    }
}
