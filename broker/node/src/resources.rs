//! The owner of a node's memory and cores.

pub use self::cpu::{CpuPool, cores, pause, run_holding};
pub use self::pool::{Exhausted, Held, Pool, PoolLimits};

mod cpu;
mod pool;

/// What memory is used for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Use {
    /// The bodies of HTTP requests.
    HttpBodies,
    /// HTTP responses, and what is read and decoded for them.
    HttpResponses,
}

/// The memory and the cores of a node.
#[derive(Debug)]
pub struct Resources {
    pub cpu: CpuPool,
    pools: [Pool; 2],
}

impl Default for Resources {
    fn default() -> Self {
        let pools = [256 << 20, 256 << 20].map(|total: usize| {
            Pool::with_limits(PoolLimits { total, per_user: total / 2, reserve: total / 8 })
        });
        Self { cpu: CpuPool::new(cores()), pools }
    }
}

impl Resources {
    /// The memory for one use, in bytes.
    pub fn pool(&self, of: Use) -> &Pool {
        &self.pools[of as usize]
    }
}
