//! The initial state of a world.

use vltava_storage::log::{Durability, LogConfig};
use vltava_storage::wal::WalConfig;

use crate::network::NodeId;

/// The setup of a world.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The number of nodes.
    pub nodes: usize,
    /// The groups: their initial nodes, and their durability.
    pub groups: Vec<(Vec<NodeId>, Durability)>,
    /// The segment size. Small, so that logs roll often.
    pub segment_bytes: u64,
    /// The size of a write-ahead file. Small, so that files are recycled often.
    pub wal_bytes: u64,
    /// The bytes of entries in one message to a follower. Small, so that logs grow in small steps.
    pub append_bytes_max: u64,
    /// Writes up to this size go through the write-ahead files.
    pub write_bytes_max: u64,
    /// The seed of all random decisions while the world runs.
    pub seed: u64,
}

impl Setup {
    pub(super) fn log_config(&self, durability: Durability) -> LogConfig {
        LogConfig {
            segment_bytes: self.segment_bytes,
            index_interval_bytes: 200,
            durability,
            ..LogConfig::default()
        }
    }

    pub(super) fn wal_config(&self) -> WalConfig {
        WalConfig {
            first_file_bytes: self.wal_bytes,
            file_bytes: self.wal_bytes,
            files_max: 3,
            write_bytes_max: self.write_bytes_max,
            salt: self.seed,
            ..WalConfig::default()
        }
    }
}
