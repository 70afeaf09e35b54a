//! Reports the use of a node's memory, for the metrics and the console.

use serde::{Deserialize, Serialize};

use super::Access;
use crate::Node;
use crate::resources::Use;

/// The memory of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryUsage {
    /// The effective value of `memory.bytes`.
    pub limit_bytes: u64,
    pub pools: Vec<PoolUsage>,
}

/// One pool of that memory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolUsage {
    pub name: String,
    pub used_bytes: u64,
    pub limit_bytes: u64,
    /// The reservations that wait for memory.
    pub waiting: u64,
}

impl MemoryUsage {
    pub fn of(node: &Node) -> Self {
        let pools = Use::all().map(|(of, name)| {
            let pool = node.resources.pool(of);
            let used = match of {
                Use::PipelineState => node.pipelines.state_memory_bytes(),
                Use::SchemaCache => node.registry.cache.bytes(),
                _ => pool.used(),
            };
            PoolUsage {
                name: name.to_owned(),
                used_bytes: used as u64,
                limit_bytes: pool.total() as u64,
                waiting: pool.waiting() as u64,
            }
        });
        Self { limit_bytes: node.resources.bytes() as u64, pools: pools.collect() }
    }
}

impl Access {
    /// The use of this node's memory. It needs no permission, because it names no user and no resource.
    pub fn memory_usage(&self) -> MemoryUsage {
        MemoryUsage::of(&self.node)
    }
}
