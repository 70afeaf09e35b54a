//! Reports the use of a node's memory, and the defaults that depend on it.

use serde::{Deserialize, Serialize};
use vltava_base::resources::Use;
use vltava_metadata::config::describe::Entry;
use vltava_metadata::config::key::Unit;
use vltava_metadata::config::layers::{ConfigSource, Given};
use vltava_metadata::limits::Limit;

use super::Access;
use crate::Node;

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

    /// If the key of `entry` is not set and its default depends on memory, fills in this node's value.
    pub fn resolve_default(&self, entry: &mut Entry) {
        if entry.source != ConfigSource::Default {
            return;
        }
        let name = entry.key.name;
        let resources = &self.node.resources;
        let default = match name {
            "memory.bytes" => Some(resources.bytes()),
            "streams.state.memory.bytes" => Some(resources.pool(Use::PipelineState).total()),
            "log.cleaner.dedupe.buffer.size" => Some(resources.pool(Use::Compaction).total()),
            _ if entry.value.is_some() => None,
            _ => {
                let limit = Limit::ALL.iter().find(|limit| limit.setting() == name);
                // No override has an empty user name.
                limit.map(|limit| self.node.limits.max(*limit, ""))
            }
        };
        if let Some(default) = default {
            let value = default.to_string();
            entry.value = Some(value.clone());
            entry.given = vec![Given { name, value, source: entry.source, unit: Unit::Same }];
        }
    }
}
