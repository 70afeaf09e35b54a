//! The metrics that are read from the node whenever they are scraped.

use std::sync::Arc;

use vltava_access::Node;

mod certificates;
mod groups;
mod memory;
mod node;
mod pipelines;
mod quotas;
mod tokens;
mod workers;

/// Adds these metrics to those of the node. It must be called at most once for a node.
pub fn register(node: &Arc<Node>) {
    node.metrics.gather(node, node::write);
    node.metrics.gather(node, certificates::write);
    node.metrics.gather(node, groups::write);
    node.metrics.gather(node, memory::write);
    node.metrics.gather(node, pipelines::write);
    node.metrics.gather(node, quotas::write);
    node.metrics.gather(node, tokens::write);
    node.metrics.gather(node, workers::write);
}
