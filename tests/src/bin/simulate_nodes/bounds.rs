//! Checks the memory of each node against its pools.
//!
//! A pool knows only what was reserved. So the allocator counts what blocking work really keeps, such as the
//! batches that it has read for a follower.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use vltava_access::Node;
use vltava_base::resources::Use;

use crate::checks::RECOVERY_MAX;
use crate::world::World;
use crate::{ledger, process, system};

const INTERVAL: Duration = Duration::from_millis(200);
/// What blocking work may keep outside of the pools, such as the files of the simulated disk.
const UNRESERVED_BYTES_MAX: usize = 1 << 20;

/// Fails the run when the node exceeds a bound. It runs in the node's process, and never ends.
pub(crate) async fn watch(node: Arc<Node>) {
    let machine = process::running().expect("a task runs only during a turn");
    // The start has allocated this, and the killed processes of this machine have leaked it.
    let before = system::kept_bytes(machine);
    let id = node.node_id;
    loop {
        sleep(INTERVAL).await;
        let mut reserved = 0;
        for (of, name) in Use::all() {
            let used = node.resources.pool(of).used();
            let total = node.resources.pool(of).total();
            if used > total {
                ledger::violate(format!("node {id} uses {used} of the {total} bytes of {name}"));
            }
            reserved += used;
        }
        let kept = system::kept_bytes(machine).saturating_sub(before);
        if kept > reserved + UNRESERVED_BYTES_MAX {
            ledger::violate(format!("node {id} holds {kept} bytes, but has reserved {reserved}"));
        }
    }
}

/// After the writers have ended, no memory may stay reserved.
pub(crate) fn all_released(world: &mut World) -> Result<(), String> {
    world.run_until(RECOVERY_MAX, |world| {
        for node in (0..world.machines.len()).filter_map(|index| world.node(index)) {
            if let Some((_, name)) = Use::all().find(|(of, _)| node.resources.pool(*of).used() > 0)
            {
                return Err(format!("node {} has not released the pool {name}", node.node_id));
            }
        }
        Ok(())
    })
}
