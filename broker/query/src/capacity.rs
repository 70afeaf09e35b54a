//! How much the sessions of a node may do at a time: all together, and those of one user.

use vltava_node::resources::{Pool, PoolLimits};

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
}

/// The permits of each [`Activity`]. Queries and streams together are fewer than the connections of one
/// address, so that they cannot block other requests. One user never has all permits.
const NODE_PERMITS: [usize; 5] = [4, 3, 4, 2, 2];
const USER_PERMITS: [usize; 5] = [2, 2, 1, 1, 1];

/// The permits of a node. Clones share them.
#[derive(Clone, Debug)]
pub struct Capacity([Pool; 5]);

impl Default for Capacity {
    fn default() -> Self {
        Self(std::array::from_fn(|activity| {
            let (total, per_user) = (NODE_PERMITS[activity], USER_PERMITS[activity]);
            Pool::with_limits(PoolLimits { total, per_user, reserve: 0 })
        }))
    }
}

impl Capacity {
    /// The same permits for one user. Without a user, as on a node without logins, only the limits of the
    /// node apply.
    pub(super) fn of(&self, user: Option<&str>) -> Self {
        Self(self.0.each_ref().map(|pool| pool.of(user)))
    }

    pub(super) fn pool(&self, activity: Activity) -> &Pool {
        &self.0[activity as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
