//! The metrics that are read from the node whenever they are scraped.

use std::sync::Arc;

use vltava_node::Node;

mod certificates;
mod groups;
mod node;
mod pipelines;
mod quotas;
mod tokens;
mod workers;

/// Adds these metrics to those of the node. It must be called at most once for a node.
pub fn register(node: &Arc<Node>) {
    node::register(node);
    certificates::register(node);
    groups::register(node);
    pipelines::register(node);
    quotas::register(node);
    tokens::register(node);
    workers::register(node);
}
