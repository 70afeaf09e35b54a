//! Limits the requests of each user on a listener.
//!
//! ```text
//! login ──> in progress, or 429 at once ──> waits without a thread, or 429 ──> has a turn, and works
//! ```
//!
//! The first limit protects the connections, and the second one the threads and the memory that they use.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use vltava_access::Access;
use vltava_base::resources::{Exhausted, FixedPool, Pool, PoolLimits, Reservation};
use vltava_monitor::search::{BUDGET_MS_MAX, OVERRUN_MAX};

use super::quota::OverQuota;

/// How long a request waits for its turn. It is longer than the longest search.
const TURN_WAIT_MAX: Duration = Duration::from_secs(15);
const _: () = assert!(BUDGET_MS_MAX as u128 + OVERRUN_MAX.as_millis() < TURN_WAIT_MAX.as_millis());

/// The requests of limited users that are in progress. They never occupy all connections of the listener, nor
/// all of one address, which may be a proxy. The other connections are the reserve for super users.
#[derive(Debug)]
pub(super) struct InProgress {
    by_user: Pool,
    by_address: Pool,
    /// A part of the reserve, for `/health` and `/metrics`.
    monitoring: Pool,
}

impl InProgress {
    /// The limits for a listener with so many connections, of which one address gets half.
    pub(super) fn new(connections: usize) -> Self {
        let pool = |total, per_user| Pool::with_limits(PoolLimits { total, per_user, reserve: 0 });
        Self {
            by_user: pool(connections * 7 / 8, connections * 3 / 8),
            by_address: pool(connections, connections * 7 / 16),
            monitoring: pool(connections / 32, connections / 64),
        }
    }

    pub(super) fn admit(&self, user: &str, address: IpAddr) -> Result<Vec<Reservation>, OverQuota> {
        let of_user = self.by_user.of(Some(user)).try_reserve(1);
        let of_user =
            of_user.map_err(|limit| OverQuota::limit(user, limit, "requests in progress"))?;
        match self.by_address.of(Some(&address.to_string())).try_reserve(1) {
            Ok(of_address) => Ok(vec![of_user, of_address]),
            Err(Exhausted::User(most) | Exhausted::Node(most)) => {
                Err(OverQuota::limit(user, Exhausted::Node(most), "requests from one address"))
            }
        }
    }

    pub(super) fn admit_monitoring(&self, user: &str) -> Option<Reservation> {
        self.monitoring.of(Some(user)).try_reserve(1).ok()
    }
}

/// What a request needs a turn for. A request with several turns takes them in this order.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Turn {
    /// Any page of the admin listener, or a call of the schema registry.
    Page,
    /// A page of the console that reads records or schemas.
    Read,
    /// The thread of a SQL request.
    Sql,
    /// Converting records to JSON for the REST API, until the size of the response is known and reserved.
    Decode,
    /// Listing all schemas of the registry, until the size of the response is known and reserved.
    List,
}

impl Turn {
    const ALL: [Self; 5] = [Self::Page, Self::Read, Self::Sql, Self::Decode, Self::List];

    fn pool(self) -> FixedPool {
        match self {
            Self::Page => FixedPool::HttpPages,
            Self::Read => FixedPool::HttpReads,
            Self::Sql => FixedPool::HttpSqlRequests,
            Self::Decode => FixedPool::HttpConversions,
            Self::List => FixedPool::HttpSchemaListings,
        }
    }

    fn unit(self) -> &'static str {
        match self {
            Self::Page => "running requests",
            Self::Read | Self::Decode => "running reads",
            Self::Sql => "running SQL requests",
            Self::List => "running listings of schemas",
        }
    }
}

/// The turns of a listener. Clones refer to the same turns.
#[derive(Clone, Debug)]
pub(crate) struct Turns(Arc<[Pool; Turn::ALL.len()]>);

impl Default for Turns {
    fn default() -> Self {
        Self(Arc::new(Turn::ALL.map(|turn| turn.pool().create())))
    }
}

impl Turns {
    pub(super) async fn take(&self, access: &Access, turn: Turn) -> Result<Reservation, OverQuota> {
        let pool = access.portion(&self.0[turn as usize]);
        let held = pool.reserve(1, Instant::now() + TURN_WAIT_MAX).await;
        held.map_err(|limit| {
            OverQuota::limit(access.sender().user, limit, turn.unit()).counted(access)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_fill_neither_an_address_nor_the_listener() {
        let requests = InProgress::new(256);
        let mut held = Vec::new();
        for (user, host, expected) in [
            ("ada", 1, 96),
            ("ada", 2, 0),
            ("bob", 1, 16),
            ("bob", 2, 80),
            ("eve", 3, 32),
            ("joe", 4, 0),
        ] {
            let address = IpAddr::from([10_u8, 0, 0, host]);
            let before = held.len();
            held.extend(std::iter::from_fn(|| requests.admit(user, address).ok()));
            assert_eq!(held.len() - before, expected, "{user} from {address}");
        }
        assert!(requests.admit_monitoring("prometheus").is_some());
    }
}
