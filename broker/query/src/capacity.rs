//! How much the sessions of a node may do at a time: all together, and those of one user.

use vltava_access::Access;
use vltava_base::resources::{FixedPool, Pool};
use vltava_sql::Shape;

use super::sample_cache::SampleCache;

/// What a session needs a permit for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Activity {
    /// To have a query, and so its memory.
    Query,
    /// The same with `EMIT CHANGES`.
    Stream,
    /// To wait for a client with an open query, without the permit of a query.
    Idle,
    /// To examine the newest records of a topic, as `DESCRIBE` does.
    Sample,
    /// To parse and bind. It has its own permits, so that no query delays a `DROP PIPELINE`.
    Prepare,
    /// To have a thread for a prepared statement, even if it only waits.
    Thread,
}

/// The pool of each [`Activity`], in the order of the enum.
const POOLS: [FixedPool; 6] = [
    FixedPool::SqlQueries,
    FixedPool::SqlStreams,
    FixedPool::SqlIdleQueries,
    FixedPool::SqlSamples,
    FixedPool::SqlPreparing,
    FixedPool::SqlThreads,
];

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
        let pools = POOLS.map(FixedPool::create);
        Self { pools, shapes: SampleCache::new(), checked_keys: SampleCache::new() }
    }
}

impl Capacity {
    /// The same permits for a limited user. With `None`, only the limits of the node apply.
    fn of(&self, user: Option<&str>) -> Self {
        Self { pools: self.pools.each_ref().map(|pool| pool.of(user)), ..self.clone() }
    }

    pub(super) fn of_caller(&self, access: &Access) -> Self {
        let sender = access.sender();
        self.of(sender.is_limited.then_some(sender.user))
    }

    pub(super) fn pool(&self, activity: Activity) -> &Pool {
        &self.pools[activity as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_users_leave_a_permit_to_a_third_and_all_leave_one_to_a_super_user() {
        let capacity = Capacity::default();
        for activity in [Activity::Query, Activity::Stream, Activity::Idle, Activity::Thread] {
            let pool = capacity.pool(activity);
            let held = ["ada", "bob", "eve", "joe"].map(|user| {
                std::iter::from_fn(|| pool.of(Some(user)).try_reserve(1).ok()).collect::<Vec<_>>()
            });
            assert!(!held[2].is_empty(), "{activity:?}");
            assert!(!pool.of(Some("kim")).has(1) && pool.has(1), "{activity:?}");
        }
    }

    #[test]
    fn user_with_all_own_permits_blocks_no_other_user_or_activity() {
        let capacity = Capacity::default();
        let mut held = Vec::new();
        for activity in [
            Activity::Query,
            Activity::Stream,
            Activity::Idle,
            Activity::Sample,
            Activity::Prepare,
            Activity::Thread,
        ] {
            let permit = |user: &str| capacity.of(Some(user)).pool(activity).try_reserve(1);
            for _ in 0..POOLS[activity as usize].limits(1).per_user {
                held.push(permit("ada").unwrap());
            }
            assert!(permit("ada").is_err(), "{activity:?}");
            held.push(permit("bob").unwrap());
        }
    }
}
