//! The life of SQL statements: each is a record in the metadata, and every node runs it as a pipeline.
//!
//! ```text
//! commands ──> metadata ──> runner, on every node: starts and stops pipelines
//!                  ▲    └─> keeper, on the leader of group 0: completes drops and rebuilds
//!                  └────────────┘
//! ```
//!
//! A command only changes the record. All that follows is derived from the metadata and can be repeated, so
//! after a crash it continues on whichever node is there.
//!
//! **Invariant:** a statement that cannot run is a stopped pipeline with a reason. It never keeps a node from
//! starting.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use vltava_access::{Access, Node};
use vltava_base::supervisor::blocking;
use vltava_node::background::housekeeping::RETRY_EVERY;
use vltava_node::peers::request::THIS_NODE;

pub use self::catalog::{Samples, SqlCatalog};
pub use self::commands::Created;
pub use self::drops::Dropped;
pub use self::history::{Loss, Lost};
pub use self::preview::{Effect, Preview};
pub use self::rejections::StatementError;
pub use self::requests::respond;
use self::stream_port::NodeLogs;

mod binding;
mod catalog;
mod commands;
mod compare;
mod dialects;
mod differences;
mod drops;
mod history;
mod index;
mod indexer;
mod keeper;
mod outputs;
mod preview;
mod rejections;
mod relations;
mod requests;
mod results;
mod runner;
mod secrets;
mod sizes;
pub mod stream_port;
mod tables;
mod views;

/// How long a command waits for its effect, or for a coordinator.
const WAIT: Duration = Duration::from_secs(15);

/// The commands of SQL that define pipelines, tables, views and indexes, with the permissions of the
/// [`Access`] to which this dereferences.
#[derive(Clone, Copy, Debug)]
pub struct SqlAccess<'a>(pub &'a Access);

impl<'a> SqlAccess<'a> {
    fn node(self) -> &'a Arc<Node> {
        self.0.unchecked_node()
    }
}

impl Deref for SqlAccess<'_> {
    type Target = Access;

    fn deref(&self) -> &Access {
        self.0
    }
}

/// Starts the services that run the statements of the cluster on this node, and that fill its indexes.
pub fn start(node: &Arc<Node>) {
    runner::start(node);
    node.supervisor.run("complete drops and rebuilds", node, keeper::run);
    node.supervisor.every(
        "delete unused checkpoints",
        RETRY_EVERY,
        node,
        remove_unused_checkpoints,
    );
    indexer::start(node);
}

/// Deletes the checkpoints of changelogs that were deleted or have left this node.
async fn remove_unused_checkpoints(node: Arc<Node>) {
    let logs = NodeLogs::new(&node, Handle::current());
    let pipelines = node.pipelines.clone();
    blocking(move || pipelines.remove_unused_checkpoints(&logs)).await;
}

/// Access with the node's own permissions.
fn system(node: &Arc<Node>) -> Access {
    Access::new(node.clone(), THIS_NODE)
}
