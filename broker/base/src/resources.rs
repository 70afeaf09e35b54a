//! The owner of a node's memory and cores. It divides `memory.bytes` among the [uses](Use) of memory.
//! All other pools are rows of [`FixedPool`], or parts of a pool or of a listener's connections.
//!
//! **Invariant:** the pools are separate, and none lends to another. A request that holds memory of one pool
//! may wait for that of another, if no request takes the two in the opposite order. A core is taken last:
//! work that holds one never waits for memory. `docs/operate/sizing.md` lists the memory that is in no pool.

use std::sync::atomic::AtomicUsize;

use tokio::runtime::Handle;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::limits::FULL_MEMORY_BYTES;
use vltava_protocol::record::memory::BatchMemory;

pub use self::cpu::{CpuPool, cores, pause, run_holding};
pub use self::fixed::FixedPool;
pub use self::machine::anonymous_bytes;
pub use self::pool::{Exhausted, Pool, PoolLimits, Reservation};

mod cpu;
mod fixed;
mod machine;
mod pool;
mod shortage;
mod task_capacity;

const MIB: usize = 1 << 20;
/// A smaller `memory.bytes` counts as this.
const BYTES_MIN: usize = 256 * MIB;
/// With this much, no pool is smaller than its fixed size in release 1.0.
const BYTES_AMPLE: usize = 8192 * MIB;
/// The memory is divided into this many parts. Those that no use gets are for the memory outside the pools.
const PARTS: usize = 64;
/// With less than [`FULL_MEMORY_BYTES`], the SQL pipelines of one owner get a thread for each this many
/// bytes. One record can take over 64 MiB.
const MEMORY_PER_OWNER_THREAD: usize = 256 * MIB;

/// What memory is used for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Use {
    /// Large requests of Kafka clients.
    KafkaRequests,
    /// Large frames from other nodes.
    PeerRequests,
    /// Batches on their way to a leader on another node. Each node counts as a user.
    PeerAppends,
    /// Batches from the disk on their way to a follower that is far behind. Each node counts as a user.
    CatchUp,
    /// The bodies of HTTP requests.
    HttpBodies,
    /// The responses of the REST API and the schema registry.
    HttpResponses,
    /// Batches that must be decompressed as a whole, to be appended or read.
    Decompression,
    /// The responses of workers. Each worker counts as a user.
    WorkerResponses,
    /// SQL queries.
    Queries,
    /// Idle queries, and the prepared statements, portals and savepoints of sessions. Nothing waits for it.
    SqlSessions,
    /// The state stores of pipelines. The stream runtime takes only the size, and counts for itself.
    PipelineState,
    /// The decompressed inputs and the outputs that the tasks of SQL pipelines keep between their turns.
    PipelineRecords,
    /// The comparison of a table with its rebuild.
    Rebuilds,
    /// The keys of the log that is being compacted.
    Compaction,
    /// Parsed schemas. The cache takes only the size, and counts for itself.
    SchemaCache,
    /// Remote segments on their way to or from the object store.
    Tiering,
}

/// Each use in the order of the enum, with its name, its parts of the memory, and its maximum in bytes.
const USES: [(Use, &str, usize, usize); 16] = [
    (Use::KafkaRequests, "kafka_requests", 4, 256 * MIB),
    (Use::PeerRequests, "peer_requests", 2, 128 * MIB),
    (Use::PeerAppends, "peer_appends", 4, usize::MAX),
    (Use::CatchUp, "catch_up", 2, 64 * MIB),
    (Use::HttpBodies, "http_bodies", 4, 256 * MIB),
    (Use::HttpResponses, "http_responses", 4, 256 * MIB),
    (Use::Decompression, "decompression", 4, usize::MAX),
    (Use::WorkerResponses, "worker_responses", 2, 256 * MIB),
    (Use::Queries, "queries", 12, 1024 * MIB),
    (Use::SqlSessions, "sql_sessions", 2, 256 * MIB),
    (Use::PipelineState, "pipeline_state", 10, 1024 * MIB),
    (Use::PipelineRecords, "pipeline_records", 2, 256 * MIB),
    (Use::Rebuilds, "rebuilds", 2, 128 * MIB),
    (Use::Compaction, "compaction", 2, 128 * MIB),
    (Use::SchemaCache, "schema_cache", 1, 64 * MIB),
    (Use::Tiering, "tiering", 4, 256 * MIB),
];

/// The memory and the cores of a node.
#[derive(Debug)]
pub struct Resources {
    pub cpu: CpuPool,
    bytes: usize,
    used_bytes: AtomicUsize,
    pools: [Pool; USES.len()],
    task_threads: Pool,
    readers: Pool,
}

impl Default for Resources {
    /// Those of a large machine.
    fn default() -> Self {
        Self::divide(BYTES_AMPLE, |_| None)
    }
}

impl Resources {
    /// The effective `memory.bytes`. Its default leaves a quarter of the available memory to the page cache.
    pub fn memory_bytes(config: &BrokerConfig) -> usize {
        let set = config.memory_bytes.map(|bytes| bytes as usize);
        let bytes = set.or_else(|| machine::memory_bytes().map(|bytes| bytes / 4 * 3));
        bytes.unwrap_or(BYTES_AMPLE).max(BYTES_MIN)
    }

    /// Divides `memory.bytes`.
    pub fn new(config: &BrokerConfig) -> Self {
        let bytes = Self::memory_bytes(config);
        let resources = Self::divide(bytes, |of| of.own_setting(config));
        let pools = resources.pools.iter().map(Pool::total).fold(0, usize::saturating_add);
        if pools > bytes {
            tracing::warn!(pools, bytes, "the settings of single pools exceed memory.bytes");
        }
        resources
    }

    fn divide(bytes: usize, own_setting: impl Fn(Use) -> Option<usize>) -> Self {
        let pools = USES.map(|(of, _, parts, bytes_max)| {
            let total = own_setting(of).unwrap_or((bytes / PARTS * parts).min(bytes_max));
            Pool::with_limits(of.limits(total))
        });
        let by_memory = (bytes / MEMORY_PER_OWNER_THREAD).max(2);
        let threads_max = if bytes < FULL_MEMORY_BYTES { by_memory } else { usize::MAX };
        let task_threads = FixedPool::TaskThreads.create_with_user_max(threads_max);
        Self {
            cpu: CpuPool::new(cores()),
            bytes,
            used_bytes: AtomicUsize::new(0),
            pools,
            task_threads,
            readers: FixedPool::Readers.create(),
        }
    }

    /// The effective value of `memory.bytes`.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The memory for one use, in bytes.
    pub fn pool(&self, of: Use) -> &Pool {
        &self.pools[of as usize]
    }

    /// The memory for the batches that `user` reads. Users take turns.
    pub fn batch_memory(&self, user: &str, runtime: Handle) -> BatchMemory {
        let pool = self.pool(Use::Decompression).of(Some(user));
        BatchMemory::new(move |bytes| runtime.block_on(pool.acquire(bytes)))
    }

    /// Waits until `user` may start another reader. It counts until its memory is dropped.
    pub async fn admit_reader(&self, user: &str) -> BatchMemory {
        let place = self.readers.of(Some(user)).acquire(1).await;
        let pool = self.pool(Use::Decompression).of(Some(user));
        let runtime = Handle::current();
        BatchMemory::new(move |bytes| {
            // This moves the place into the closure.
            let _ = &place;
            runtime.block_on(pool.acquire(bytes))
        })
    }

    /// The memory of one SQL query, in bytes.
    pub fn query_bytes(&self) -> usize {
        query_bytes(self.pool(Use::Queries).total())
    }
}

/// The memory of one query in a pool of `total` bytes. A small node runs fewer queries instead of tiny ones,
/// but three of them leave room for a sample and for small writes.
fn query_bytes(total: usize) -> usize {
    (total / 8).max(28 * MIB).min(total / 24 * 7)
}

impl Use {
    /// All uses, each with its name in the metrics.
    pub fn all() -> impl Iterator<Item = (Self, &'static str)> {
        USES.into_iter().map(|(of, name, ..)| (of, name))
    }

    /// The limits of its pool, if that has `total` bytes.
    pub fn limits(self, total: usize) -> PoolLimits {
        let whole = PoolLimits { total, per_user: total, reserve: 0 };
        match self {
            // One user always leaves a query to another. So do two, if a query is an eighth of the pool.
            Self::Queries => {
                // The largest transaction must fit beside the search for its keys.
                let per_user = (total / 8 * 3).max(20 * MIB);
                PoolLimits { total, per_user, reserve: query_bytes(total) }
            }
            Self::HttpBodies | Self::HttpResponses | Self::SqlSessions => {
                PoolLimits { total, per_user: total / 2, reserve: total / 8 }
            }
            // Small requests get one half, and large requests the other.
            Self::KafkaRequests | Self::PeerRequests => {
                PoolLimits { total: total.max(2), per_user: total / 2, reserve: 0 }
            }
            Self::PeerAppends | Self::PipelineRecords => {
                PoolLimits { per_user: (total / 2).min(256 * MIB), ..whole }
            }
            // A cluster of five nodes must keep working while two of them have stalled.
            Self::CatchUp => PoolLimits { per_user: (total / 3).min(16 * MIB), ..whole },
            // All downloads count as one user, so that readers leave memory to the uploads.
            Self::Tiering => PoolLimits { per_user: total / 2, ..whole },
            // The largest response must count in full.
            Self::WorkerResponses => PoolLimits { per_user: (total / 4).max(16 * MIB), ..whole },
            _ => whole,
        }
    }

    /// The size of its pool, if that has a setting of its own which the operator has set.
    fn own_setting(self, config: &BrokerConfig) -> Option<usize> {
        let (key, bytes) = match self {
            Self::KafkaRequests if config.queued_max_request_bytes > 0 => {
                ("queued.max.request.bytes", config.queued_max_request_bytes)
            }
            Self::PipelineState => {
                ("streams.state.memory.bytes", config.streams_state_memory_bytes)
            }
            Self::Compaction => {
                ("log.cleaner.dedupe.buffer.size", config.log_cleaner_dedupe_buffer_size)
            }
            _ => return None,
        };
        config.settings.get(key).map(|_| bytes as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizing_page_has_the_size_of_each_pool() {
        let page = include_str!("../../../docs/operate/sizing.md");
        for (of, name, parts, _) in USES {
            let [small, medium, large] = [512, 2048, 8192]
                .map(|mib| Resources::divide(mib * MIB, |_| None).pool(of).total() / MIB);
            let row = format!("| `{name}` | {parts}/{PARTS} | {small} | {medium} | {large} |");
            assert!(page.contains(&row), "{row}");
        }
    }

    #[test]
    fn smallest_node_runs_queries_of_two_users_and_a_super_user() {
        let resources = Resources::divide(BYTES_MIN, |_| None);
        let start = |user: Option<&str>| {
            resources.pool(Use::Queries).of(user).try_reserve(resources.query_bytes())
        };
        let queries = [Some("ada"), Some("ada"), Some("bob"), Some("eve"), None].map(start);
        assert_eq!(queries.each_ref().map(Result::is_ok), [true, false, true, false, true]);
        assert_eq!(Resources::default().query_bytes(), 128 * MIB);
    }

    #[test]
    fn users_at_their_limits_leave_a_query_to_others() {
        for mib in [256_usize, 512, 600, 1024, 1200, 2048, 8192] {
            let resources = Resources::divide(mib * MIB, |_| None);
            let pool = resources.pool(Use::Queries);
            let query = resources.query_bytes();
            let sample_and_write = query / 4 + MIB / 4;
            assert!(3 * query + sample_and_write <= pool.total(), "{mib}");
            let fill = |user: &str| -> Vec<Reservation> {
                std::iter::from_fn(|| pool.of(Some(user)).try_reserve(MIB / 4).ok()).collect()
            };
            let _ada = fill("ada");
            assert!(pool.used() >= query + sample_and_write, "{mib}");
            assert!(pool.used() >= 16 * MIB + sample_and_write, "the largest transaction: {mib}");
            assert!(pool.of(Some("bob")).has(query), "{mib}");
            let _bob = fill("bob");
            assert_eq!(pool.of(Some("eve")).has(query), mib >= 1200, "{mib}");
            let _eve = fill("eve");
            assert!(pool.has(query), "{mib}");
        }
    }

    #[test]
    fn two_stalled_nodes_leave_a_full_part_of_the_catch_up_to_a_third() {
        for mib in [256_usize, 512, 1024, 8192] {
            let resources = Resources::divide(mib * MIB, |_| None);
            let fill = |node| resources.pool(Use::CatchUp).of(Some(node)).try_reserve(usize::MAX);
            let held = ["2", "3", "4"].map(fill);
            assert!(
                held.iter().all(|it| it.as_ref().is_ok_and(|it| it.amount() > 2 * MIB)),
                "{mib}"
            );
        }
    }

    #[test]
    fn small_node_gives_an_owner_fewer_threads() {
        for (mib, expected) in [(256_usize, 2_usize), (512, 2), (1024, 4), (2048, 8)] {
            let threads = Resources::divide(mib * MIB, |_| None).task_threads.of(Some("ada"));
            let held = [(); 8].map(|()| threads.try_reserve(1));
            assert_eq!(held.iter().flatten().count(), expected);
        }
    }
}
