//! The free memory that a query borrows from its pool, in addition to its own.
//!
//! **Invariant:** a loan never waits, and is held until its query ends. So none is given unless half of the
//! pool stays free, and the same user can still start another query.

use std::sync::Arc;

use parking_lot::Mutex;
use vltava_base::resources::{Pool, Reservation, Use};

/// A query borrows its own size divided by this at a time.
const STEPS_PER_QUERY: usize = 4;

/// What one query has borrowed. It is returned when the last clone is dropped.
#[derive(Clone)]
pub(super) struct Loan {
    /// As the query's user may use it.
    pool: Pool,
    query_bytes: usize,
    held: Arc<Mutex<Vec<Reservation>>>,
}

impl Loan {
    pub(super) fn new(pool: Pool, query_bytes: usize) -> Self {
        Self { pool, query_bytes, held: Arc::default() }
    }

    /// Borrows more, and returns how many bytes.
    pub(super) fn grow(&self) -> Option<usize> {
        let Self { pool, query_bytes, .. } = self;
        let mut held = self.held.lock();
        let step = query_bytes / STEPS_PER_QUERY;
        // The pool does not limit a super user, or anybody in a cluster without logins.
        let per_user = Use::Queries.limits(pool.total()).per_user;
        let is_free = query_bytes + (held.len() + 1) * step <= per_user
            && pool.used() + step <= pool.total() / 2
            && pool.has(step + query_bytes);
        held.push(is_free.then(|| pool.try_reserve(step).ok())??);
        Some(step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const QUERY: usize = 128 * MIB;

    /// Starts a query that borrows all that it can. Returns its memory in MiB, and what holds that.
    fn start(pool: &Pool, user: Option<&str>) -> (usize, (Reservation, Loan)) {
        let own = pool.of(user).try_reserve(QUERY).unwrap();
        let loan = Loan::new(pool.of(user), QUERY);
        let borrowed: usize = std::iter::from_fn(|| loan.grow()).sum();
        ((QUERY + borrowed) / MIB, (own, loan))
    }

    #[test]
    fn loans_leave_half_of_the_pool_and_another_query_of_their_user() {
        let (ada, bob, eve) = (Some("ada"), Some("bob"), Some("eve"));
        for (users, expected) in [
            ([None; 6], [384, 128, 128, 128, 128, 128]),
            ([ada, bob, ada, bob, eve, None], [256, 256, 128, 128, 128, 128]),
            ([ada, ada, bob, bob, eve, None], [256, 128, 128, 128, 128, 128]),
        ] {
            let pool = Pool::with_limits(Use::Queries.limits(1024 * MIB));
            let queries = users.map(|user| start(&pool, user));
            assert_eq!(queries.each_ref().map(|(mib, _)| *mib), expected);
            drop(queries);
            assert_eq!(pool.used(), 0);
        }
    }
}
