//! How much the sessions of a node may do at a time: all together, and those of one user.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// What a session needs a permit for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Activity {
    /// To have a query, and so its memory.
    Query,
    /// The same with `EMIT CHANGES`.
    Stream,
    /// To process records.
    Process,
    /// To parse and bind. It has its own permits, so that no query delays a `DROP PIPELINE`.
    Prepare,
}

/// The permits of each [`Activity`]. Queries and streams together are fewer than the connections of one
/// address, so that they cannot block other requests. One user never has all permits.
const NODE_PERMITS: [usize; 4] = [4, 3, 2, 2];
const USER_PERMITS: [usize; 4] = [2, 2, 1, 1];

/// The permits of a node. Clones share them.
#[derive(Clone, Debug)]
pub struct Capacity {
    node: Arc<Pool>,
    users: Arc<Mutex<HashMap<String, Weak<Pool>>>>,
}

#[derive(Debug)]
struct Pool([Arc<Semaphore>; 4]);

/// The permits that one session can get.
#[derive(Debug)]
pub(super) struct Share {
    user: Option<Arc<Pool>>,
    node: Arc<Pool>,
}

/// Allows an activity until it is dropped.
#[derive(Debug)]
pub(super) struct Permit {
    _user: Option<OwnedSemaphorePermit>,
    _node: OwnedSemaphorePermit,
}

impl Default for Capacity {
    fn default() -> Self {
        Self { node: Pool::new(NODE_PERMITS), users: Arc::default() }
    }
}

impl Capacity {
    /// Without a user, as on a node without logins, only the limits of the node apply.
    pub(super) fn share(&self, user: Option<String>) -> Share {
        let user = user.map(|user| {
            let mut users = self.users.lock();
            users.retain(|_, pool| pool.strong_count() > 0);
            let pool = users.get(&user).and_then(Weak::upgrade);
            let pool = pool.unwrap_or_else(|| Pool::new(USER_PERMITS));
            users.insert(user, Arc::downgrade(&pool));
            pool
        });
        Share { user, node: self.node.clone() }
    }
}

impl Share {
    /// Waits for a permit. Cancel-safe.
    pub(super) async fn acquire(&self, activity: Activity) -> Permit {
        let user = match &self.user {
            Some(pool) => Some(pool.acquire(activity).await),
            None => None,
        };
        Permit { _user: user, _node: self.node.acquire(activity).await }
    }

    /// Who has all permits of an activity, and how many those are.
    pub(super) fn limit(&self, activity: Activity) -> (&'static str, usize) {
        let at = activity as usize;
        match &self.user {
            Some(pool) if pool.0[at].available_permits() == 0 => ("this user", USER_PERMITS[at]),
            _ => ("this node", NODE_PERMITS[at]),
        }
    }
}

impl Pool {
    fn new(permits: [usize; 4]) -> Arc<Self> {
        Arc::new(Self(permits.map(|permits| Arc::new(Semaphore::new(permits)))))
    }

    async fn acquire(&self, activity: Activity) -> OwnedSemaphorePermit {
        self.0[activity as usize].clone().acquire_owned().await.expect("it is never closed")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn user_with_all_own_permits_blocks_no_other_user_or_activity() {
        let capacity = Capacity::default();
        let [ada, ada_again, bob] =
            ["ada", "ada", "bob"].map(|user| capacity.share(Some(user.to_owned())));
        let mut held = Vec::new();
        for activity in [Activity::Query, Activity::Stream, Activity::Process, Activity::Prepare] {
            let permit = async |share: &Share| {
                tokio::time::timeout(Duration::from_secs(1), share.acquire(activity)).await.ok()
            };
            for _ in 0..USER_PERMITS[activity as usize] {
                held.push(permit(&ada).await.unwrap());
            }
            assert!(permit(&ada_again).await.is_none(), "{activity:?}");
            assert_eq!(ada_again.limit(activity).0, "this user");
            held.push(permit(&bob).await.unwrap());
        }
    }
}
