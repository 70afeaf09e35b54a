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

use std::sync::Arc;

pub use self::catalog::{Samples, SqlCatalog};
pub use self::commands::{Created, Effect, Preview, StatementError};
pub use self::requests::respond;
use crate::Node;
use crate::access::Access;
use crate::peers::request::THIS_NODE;

mod binding;
mod catalog;
mod commands;
mod compare;
mod differences;
mod index;
mod keeper;
mod outputs;
mod requests;
mod runner;
mod secrets;
mod tables;

/// Starts the services that run the statements of the cluster on this node.
pub fn start(node: &Arc<Node>) {
    runner::start(node);
    node.supervisor.run("complete drops and rebuilds", node, keeper::run);
}

/// Access with the node's own rights.
fn system(node: &Arc<Node>) -> Access {
    Access::new(node.clone(), THIS_NODE)
}
