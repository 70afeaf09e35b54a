//! The release, the uptime and the memory of a node.

use serde::{Deserialize, Serialize};
use vltava_access::memory::MemoryUsage;
use vltava_node::peer_request;
use vltava_protocol::format::Since;

use super::{Cancellation, ClusterQuery, Collector, QUERY_TIMEOUT};

/// Asks a node about its process. The node that started the query checks the permissions of its caller.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ProcessQuery;

/// The process of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Process {
    pub node: i32,
    /// The release of Vltava.
    version: String,
    uptime_ms: u64,
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    memory: Since<6, MemoryUsage>,
}

peer_request!(42, ProcessQuery -> Process, QUERY_TIMEOUT);

impl ClusterQuery for ProcessQuery {
    fn run(&self, collector: &Collector, _: &Cancellation) -> Process {
        let version = collector.access().metadata().version();
        let memory = collector.access().memory_usage();
        Process {
            node: collector.access().node_id().0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_ms: collector.access().clock().uptime().as_millis() as u64,
            memory: version.map_or_else(Since::default, |(version, _)| Since::new(version, memory)),
        }
    }
}
