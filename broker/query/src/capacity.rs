//! How much the sessions of a node may do at a time: all together, and those of one user.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use vltava_node::access::Access;
use vltava_node::resources::{Exhausted, Held, Pool, PoolLimits};
use vltava_sql::Shape;

use super::session::SAMPLES_PER_QUERY;
use super::shapes::SampleCache;

/// What a session needs a permit for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Activity {
    /// To have a query, and so its memory.
    Query,
    /// The same with `EMIT CHANGES`.
    Stream,
    /// To examine the newest records of a topic, as `DESCRIBE` does. That may wait for memory to decompress
    /// a batch, so it takes none of the permits that running queries need.
    Sample,
    /// To process the records of a query. Its holder never waits for memory.
    Process,
    /// To parse and bind. It has its own permits, so that no query delays a `DROP PIPELINE`.
    Prepare,
    /// To have a thread for a prepared statement, even if it only waits.
    Thread,
}

/// The permits of each [`Activity`]. Streams are fewer than the connections of one
/// address, so that they cannot block other requests. One user never has all permits, and two users never
/// have all those that an idle client can keep.
const NODE_PERMITS: [usize; 6] = [5, 5, 4, 2, 2, 64];
const USER_PERMITS: [usize; 6] = [2, 2, 1, 1, 1, 16];
/// How long a query waits for all of its memory before it accepts a quarter.
const FULL_MEMORY_WAIT: Duration = Duration::from_secs(1);

/// The permits of a node, and its cache. Clones share them.
#[derive(Clone, Debug)]
pub struct Capacity {
    pools: [Pool; 6],
    pub(super) shapes: SampleCache<Shape>,
    /// The tables whose newest records have the keys that `INSERT` would give them.
    pub(super) checked_keys: SampleCache<()>,
}

impl Default for Capacity {
    fn default() -> Self {
        let pools = std::array::from_fn(|activity| {
            let (total, per_user) = (NODE_PERMITS[activity], USER_PERMITS[activity]);
            Pool::with_limits(PoolLimits { total, per_user, reserve: 0 })
        });
        Self { pools, shapes: SampleCache::new(), checked_keys: SampleCache::new() }
    }
}

impl Capacity {
    /// The same permits for one user. Without a user, as on a node without logins, only the limits of the
    /// node apply.
    fn of(&self, user: Option<&str>) -> Self {
        Self { pools: self.pools.each_ref().map(|pool| pool.of(user)), ..self.clone() }
    }

    pub(super) fn of_caller(&self, access: &Access) -> Self {
        self.of(access.refuses().then(|| access.caller().principal.name()))
    }

    pub(super) fn pool(&self, activity: Activity) -> &Pool {
        &self.pools[activity as usize]
    }
}

/// The memory that queries and large transactions leave free: for a small query, a sample and small writes.
pub(super) fn spare_bytes(query_bytes: usize) -> usize {
    2 * (query_bytes / SAMPLES_PER_QUERY) + query_bytes / 16
}

/// Reserves the `bytes` of a query. Others may stay open forever, so a user's only query may get a quarter
/// of that from the [spare memory](spare_bytes). So may any query of a user without limits.
pub(super) async fn reserve_query(
    pool: &Pool,
    bytes: usize,
    deadline: Instant,
) -> Result<Held, Exhausted> {
    let (full, small) = (pool.leaving(spare_bytes(bytes)), bytes / SAMPLES_PER_QUERY);
    if let Ok(held) = timeout(FULL_MEMORY_WAIT, full.acquire(bytes)).await {
        return Ok(held);
    }
    if pool.used_by_user().is_some_and(|used| used >= small) {
        return full.reserve(bytes, deadline).await;
    }
    pool.leaving(spare_bytes(bytes) - small).reserve(small, deadline).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn open_queries_leave_memory_for_a_third_user_a_super_user_and_writes() {
        // The pool of a node with 512 MiB, in MiB.
        let pool = Pool::with_limits(PoolLimits { total: 96, per_user: 48, reserve: 12 });
        for (users, expected, free) in [
            ([Some("ada"), Some("bob"), Some("bob"), Some("eve"), None], [32, 32, 0, 8, 8], 12),
            ([None; 5], [32_usize, 32, 8, 8, 0], 16),
        ] {
            let mut queries = Vec::new();
            for (user, bytes) in users.into_iter().zip(expected) {
                let deadline = Instant::now() + FULL_MEMORY_WAIT * 2;
                let query = reserve_query(&pool.of(user), 32, deadline).await;
                assert_eq!(query.as_ref().map_or(0, Held::amount), bytes);
                queries.push(query);
            }
            assert!(pool.of(users[0]).has(free) && !pool.of(users[0]).has(free + 1));
            drop(queries);
        }
    }

    #[test]
    fn user_with_all_own_permits_blocks_no_other_user_or_activity() {
        let capacity = Capacity::default();
        let mut held = Vec::new();
        for activity in [
            Activity::Query,
            Activity::Stream,
            Activity::Sample,
            Activity::Process,
            Activity::Prepare,
            Activity::Thread,
        ] {
            let permit = |user: &str| capacity.of(Some(user)).pool(activity).try_reserve(1);
            for _ in 0..USER_PERMITS[activity as usize] {
                held.push(permit("ada").unwrap());
            }
            assert!(permit("ada").is_err(), "{activity:?}");
            held.push(permit("bob").unwrap());
        }
    }
}
