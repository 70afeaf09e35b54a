//! Keeps this node's copy of the schema registry current, so that a new leader has little to load.

use std::sync::Arc;
use std::time::Duration;

use crate::Node;
use crate::tasks::{self, Task};

const INTERVAL: Duration = Duration::from_secs(1);

/// The background task of the registry. It sleeps while this node has no replica of `_schemas`. Dropping
/// this stops it.
#[derive(Debug)]
pub struct RegistryKeeper {
    _task: Task,
}

impl RegistryKeeper {
    pub fn start(node: &Arc<Node>) -> Self {
        let node = Arc::clone(node);
        let task = tasks::spawn(async move {
            let registry = &node.registry;
            loop {
                node.follower.until(|| registry.copy.partition().is_some()).await;
                registry.housekeep().await;
                tokio::time::sleep(INTERVAL).await;
                registry.copy.clear().await;
            }
        });
        Self { _task: Task(task) }
    }
}
