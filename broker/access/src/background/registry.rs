//! Keeps this node's copy of the schema registry current, so that a new leader has little to load, and
//! renews the cached schemas that are in use.

use std::sync::Arc;
use std::time::Duration;

use vltava_base::supervisor::Watchdog;
use vltava_node::peers::request::THIS_NODE;

use crate::{Access, Node};

const INTERVAL: Duration = Duration::from_secs(1);

/// Starts the services of the registry. They sleep while it is not used.
pub fn start(node: &Arc<Node>) {
    node.supervisor.run("renew cached schemas", node, |node, watchdog| async move {
        Access::new(node, THIS_NODE).schemas().renew_cache(&watchdog).await;
    });
    node.supervisor.run("load schemas", node, load);
}

async fn load(node: Arc<Node>, watchdog: Watchdog) {
    let registry = &node.registry;
    loop {
        node.metadata.until(|| registry.copy.partition().is_some()).await;
        let _pass = watchdog.pass();
        registry.housekeep().await;
        tokio::time::sleep(INTERVAL).await;
        registry.copy.clear().await;
    }
}
