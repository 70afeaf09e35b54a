//! A limited amount of something that users compete for: bytes of memory, or requests in progress.
//!
//! ```text
//! a limited user ──> the user's limit ──> the total without the reserve ──> the total
//! a super user, or the node itself ───────────────────────────────────────> the total
//! ```
//!
//! Each limit is first come, first served. A user who is at their own limit waits there, and so does not
//! delay other users. An amount above a limit counts as that limit, so the largest request passes, alone.
//! All waiting is cancel-safe.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout_at};

#[cfg(test)]
mod random_tests;

/// The limits of a [`Pool`], all in the same unit.
#[derive(Clone, Copy, Debug)]
pub struct PoolLimits {
    pub total: usize,
    /// What one limited user may hold.
    pub per_user: usize,
    /// The part of the total that limited users cannot take.
    pub reserve: usize,
}

/// A pool, as one user may use it. Clones refer to the same pool.
#[derive(Clone, Debug)]
pub struct Pool {
    common: Arc<Common>,
    /// What is left of the user's limit; `None` if only the total applies.
    user: Option<Arc<Semaphore>>,
    /// See [`Self::one_at_a_time`].
    is_serial: bool,
}

#[derive(Debug)]
struct Common {
    limits: PoolLimits,
    total: Semaphore,
    unreserved: Semaphore,
    users: Mutex<BTreeMap<String, Weak<Semaphore>>>,
    used: AtomicUsize,
    /// The reservations that wait, in the order in which they began.
    waiting: Mutex<BTreeMap<u64, Waiter>>,
    rejections: AtomicU64,
}

#[derive(Debug)]
struct Waiter {
    since: Instant,
    /// The address of the semaphore that it waits for.
    limit: Option<usize>,
}

/// A part of a pool. Dropping it releases that part.
#[derive(Debug)]
pub struct Reservation {
    pool: Pool,
    amount: usize,
}

/// The limit that a reservation has reached, with its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Exhausted {
    #[error("this user has reached the limit of {0}")]
    User(usize),
    #[error("this node has reached the limit of {0}")]
    Node(usize),
}

impl Pool {
    /// A pool of which one user may take everything.
    pub fn new(total: usize) -> Self {
        Self::with_limits(PoolLimits { total, per_user: total, reserve: 0 })
    }

    /// A pool with limits for users. They are adjusted so that a user can hold at least 1.
    pub fn with_limits(limits: PoolLimits) -> Self {
        let total = limits.total.clamp(1, Semaphore::MAX_PERMITS);
        let reserve = limits.reserve.min(total - 1);
        let per_user = limits.per_user.clamp(1, total - reserve);
        let common = Common {
            limits: PoolLimits { total, per_user, reserve },
            total: Semaphore::new(total),
            unreserved: Semaphore::new(total - reserve),
            users: Mutex::default(),
            used: AtomicUsize::new(0),
            waiting: Mutex::default(),
            rejections: AtomicU64::new(0),
        };
        Self { common: Arc::new(common), user: None, is_serial: false }
    }

    /// The same pool for a limited user. With `None`, only the total applies, including the reserve.
    #[must_use]
    pub fn of(&self, user: Option<&str>) -> Self {
        let user = user.map(|name| {
            let mut users = self.common.users.lock();
            if let Some(known) = users.get(name).and_then(Weak::upgrade) {
                return known;
            }
            users.retain(|_, limit| limit.strong_count() > 0);
            let limit = Arc::new(Semaphore::new(self.common.limits.per_user));
            users.insert(name.to_owned(), Arc::downgrade(&limit));
            limit
        });
        Self { common: Arc::clone(&self.common), user, is_serial: false }
    }

    /// With `is_serial`, a reservation of a limited user takes all of that user's limit, but no more of the
    /// total than usual. So it must not grow, and its holder must not wait for another one of this pool.
    #[must_use]
    pub fn one_at_a_time(self, is_serial: bool) -> Self {
        Self { is_serial, ..self }
    }

    /// The size of the pool.
    pub fn total(&self) -> usize {
        self.common.limits.total
    }

    /// What all users hold together.
    pub fn used(&self) -> usize {
        self.common.used.load(Ordering::Relaxed)
    }

    /// The number of reservations that wait, of all users.
    pub fn waiting(&self) -> usize {
        self.common.waiting.lock().len()
    }

    /// How long the oldest of them has waited.
    pub fn longest_wait(&self) -> Duration {
        self.common.waiting.lock().values().next().map_or_default(|it| it.since.elapsed())
    }

    /// The number of reservations that have missed their deadline, or were not [admitted](Self::admit).
    pub fn rejections(&self) -> u64 {
        self.common.rejections.load(Ordering::Relaxed)
    }

    /// Checks that the pool [has](Self::has) `amount`, and counts a rejection otherwise.
    pub fn admit(&self, amount: usize) -> Result<(), Exhausted> {
        if self.has(amount) { Ok(()) } else { Err(self.reject(amount)) }
    }

    /// Whether `amount` could be reserved without waiting.
    pub fn has(&self, amount: usize) -> bool {
        let amount = self.counted(amount);
        self.claims(amount).into_iter().flatten().all(|(it, count)| it.available_permits() >= count)
    }

    /// A reservation of 0, which can [grow](Reservation::grow_to).
    pub fn nothing(&self) -> Reservation {
        Reservation { pool: self.clone(), amount: 0 }
    }

    /// Reserves `amount` without waiting.
    pub fn try_reserve(&self, amount: usize) -> Result<Reservation, Exhausted> {
        let amount = self.counted(amount);
        let mut permits = [None, None, None];
        for (permit, claim) in permits.iter_mut().zip(self.claims(amount)) {
            let Some((semaphore, count)) = claim else { continue };
            *permit = semaphore.try_acquire_many(count as u32).ok();
            if permit.is_none() {
                break;
            }
        }
        if permits[2].is_some() {
            return Ok(self.hold(amount, permits));
        }
        drop(permits);
        Err(self.exhausted(amount))
    }

    /// Reserves `amount`, and waits for it at most until `deadline`.
    pub async fn reserve(
        &self,
        amount: usize,
        deadline: Instant,
    ) -> Result<Reservation, Exhausted> {
        let held = timeout_at(deadline, self.acquire(amount)).await;
        held.map_err(|_| self.reject(amount))
    }

    /// Reserves `amount`, however long that takes. Callers that already hold a part of this pool could wait
    /// for each other forever: they need a deadline, or another way to make progress.
    pub async fn acquire(&self, amount: usize) -> Reservation {
        if let Ok(held) = self.try_reserve(amount) {
            return held;
        }
        let amount = self.counted(amount);
        let waiting = Waiting::begin(&self.common.waiting);
        let [user, unreserved, total] = self.claims(amount);
        let user = waiting.acquire(user).await;
        let unreserved = waiting.acquire(unreserved).await;
        let total = waiting.acquire(total).await;
        self.hold(amount, [user, unreserved, total])
    }

    /// Like [`Self::acquire`], but it tries at an interval instead of queueing. So it delays no other
    /// reservation, and any other may overtake it.
    pub async fn acquire_last(&self, amount: usize, interval: Duration) -> Reservation {
        let mut waiting = None;
        loop {
            if let Ok(held) = self.try_reserve(amount) {
                return held;
            }
            let mut limits = self.claims(self.counted(amount)).into_iter().flatten();
            if let Some((limit, _)) = limits.find(|(it, count)| it.available_permits() < *count) {
                waiting.get_or_insert_with(|| Waiting::begin(&self.common.waiting)).reach(limit);
            }
            sleep(interval).await;
        }
    }

    /// The limits that apply, in the order in which they are acquired, and what `amount` takes of each.
    fn claims(&self, amount: usize) -> [Option<(&Semaphore, usize)>; 3] {
        let has_reserve = self.common.limits.reserve > 0;
        let unreserved = (has_reserve && self.user.is_some()).then_some(&self.common.unreserved);
        let user = self.user.as_deref().map(|it| (it, self.user_claim(amount)));
        [user, unreserved.map(|it| (it, amount)), Some((&self.common.total, amount))]
    }

    /// What `amount` takes of the user's limit.
    fn user_claim(&self, amount: usize) -> usize {
        if self.is_serial && amount > 0 { self.counted(usize::MAX) } else { amount }
    }

    /// How much of `amount` counts.
    fn counted(&self, amount: usize) -> usize {
        let PoolLimits { total, per_user, .. } = self.common.limits;
        let limit = if self.user.is_some() { per_user } else { total };
        amount.min(limit).min(u32::MAX as usize)
    }

    fn hold(&self, amount: usize, permits: [Option<SemaphorePermit<'_>>; 3]) -> Reservation {
        for permit in permits.into_iter().flatten() {
            permit.forget();
        }
        self.common.used.fetch_add(amount, Ordering::Relaxed);
        Reservation { pool: self.clone(), amount }
    }

    fn reject(&self, amount: usize) -> Exhausted {
        self.common.rejections.fetch_add(1, Ordering::Relaxed);
        self.exhausted(self.counted(amount))
    }

    fn exhausted(&self, amount: usize) -> Exhausted {
        let PoolLimits { total, per_user, reserve } = self.common.limits;
        match &self.user {
            Some(user) if user.available_permits() < self.user_claim(amount) => {
                Exhausted::User(if self.is_serial { amount } else { per_user })
            }
            Some(_) => Exhausted::Node(total - reserve),
            None => Exhausted::Node(total),
        }
    }
}

impl Reservation {
    /// How much is held.
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Whether another reservation waits at a limit against which this one counts.
    pub fn is_awaited(&self) -> bool {
        let waiting = self.pool.common.waiting.lock();
        let mut limits = self.pool.claims(self.amount).into_iter().flatten();
        limits.any(|(limit, count)| {
            count > 0 && waiting.values().any(|it| it.limit == Some(address(limit)))
        })
    }

    /// Grows to at least `amount`, and waits for that at most until `deadline`.
    pub async fn grow_to(&mut self, amount: usize, deadline: Instant) -> Result<(), Exhausted> {
        let missing = self.pool.counted(amount).saturating_sub(self.amount);
        let more = self.pool.reserve(missing, deadline).await?;
        self.merge(more);
        Ok(())
    }

    /// Adds another reservation of the same pool and user.
    pub(crate) fn merge(&mut self, mut other: Self) {
        assert!(Arc::ptr_eq(&self.pool.common, &other.pool.common));
        assert_eq!(
            self.pool.user.as_ref().map(Arc::as_ptr),
            other.pool.user.as_ref().map(Arc::as_ptr)
        );
        self.amount += std::mem::take(&mut other.amount);
    }

    /// Releases all but `amount`.
    pub fn shrink_to(&mut self, amount: usize) {
        let released = self.amount.saturating_sub(amount);
        let before = self.pool.claims(self.amount).into_iter().rev().flatten();
        self.amount -= released;
        let after = self.pool.claims(self.amount).into_iter().rev().flatten();
        self.pool.common.used.fetch_sub(released, Ordering::Relaxed);
        for ((semaphore, taken), (_, kept)) in before.zip(after) {
            semaphore.add_permits(taken - kept);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

/// Counts a reservation while it waits.
struct Waiting<'a> {
    all: &'a Mutex<BTreeMap<u64, Waiter>>,
    number: u64,
}

impl<'a> Waiting<'a> {
    fn begin(all: &'a Mutex<BTreeMap<u64, Waiter>>) -> Self {
        let mut waiting = all.lock();
        let number = waiting.last_key_value().map_or(0, |(last, _)| last + 1);
        waiting.insert(number, Waiter { since: Instant::now(), limit: None });
        Self { all, number }
    }

    /// Records the limit at which it waits.
    fn reach(&self, limit: &Semaphore) {
        self.all.lock().entry(self.number).and_modify(|it| it.limit = Some(address(limit)));
    }

    async fn acquire(&self, claim: Option<(&'a Semaphore, usize)>) -> Option<SemaphorePermit<'a>> {
        let (limit, count) = claim?;
        self.reach(limit);
        Some(limit.acquire_many(count as u32).await.expect("it is never closed"))
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.all.lock().remove(&self.number);
    }
}

fn address(limit: &Semaphore) -> usize {
    std::ptr::from_ref(limit).addr()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool() -> Pool {
        Pool::with_limits(PoolLimits { total: 10, per_user: 5, reserve: 2 })
    }

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(1)
    }

    #[test]
    fn users_are_limited_and_cannot_take_the_reserve() {
        let pool = pool();
        let ada = pool.of(Some("ada")).try_reserve(5).unwrap();
        assert_eq!(pool.of(Some("ada")).try_reserve(1).unwrap_err(), Exhausted::User(5));
        assert_eq!(pool.of(Some("bob")).try_reserve(4).unwrap_err(), Exhausted::Node(8));
        let bob = pool.of(Some("bob")).try_reserve(3).unwrap();
        let admin = pool.try_reserve(2).unwrap();
        assert_eq!((pool.used(), pool.has(1)), (10, false));
        drop((ada, bob, admin));
        assert_eq!((pool.used(), pool.has(10)), (0, true));
    }

    #[tokio::test(start_paused = true)]
    async fn reservation_is_awaited_only_at_the_limits_that_it_counts_against() {
        let pool = pool();
        let held = [(Some("ada"), 5), (Some("bob"), 3), (None, 1)]
            .map(|(user, amount)| pool.of(user).try_reserve(amount).unwrap());
        for (user, expected) in [
            (Some("ada"), [true, false, false]),
            (Some("eve"), [true, true, false]),
            (None, [true, true, true]),
        ] {
            let pool = pool.of(user);
            let mut waiting = Box::pin(pool.acquire(2));
            assert!(timeout_at(soon(), &mut waiting).await.is_err());
            assert_eq!(held.each_ref().map(Reservation::is_awaited), expected, "{user:?}");
            drop(waiting);
            assert!(!held.iter().any(Reservation::is_awaited));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn last_reservation_is_overtaken_but_counts_as_waiting() {
        let ada = pool().of(Some("ada"));
        let held = ada.try_reserve(3).unwrap();
        let mut last = Box::pin(ada.acquire_last(4, Duration::from_millis(50)));
        assert!(timeout_at(soon(), &mut last).await.is_err());
        assert!(held.is_awaited() && ada.try_reserve(2).is_ok());
        drop(held);
        assert_eq!((last.await.amount(), ada.waiting()), (4, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_user_delays_no_other_user() {
        let ada = pool().of(Some("ada"));
        let mut held = ada.acquire(5).await;
        let mut waiting = Box::pin(ada.acquire(2));
        assert!(timeout_at(soon(), &mut waiting).await.is_err());
        assert_eq!((ada.waiting(), ada.longest_wait().as_secs()), (1, 1));
        assert!(ada.of(Some("bob")).try_reserve(3).is_ok());
        held.shrink_to(3);
        assert_eq!(timeout_at(soon(), waiting).await.unwrap().amount(), 2);
        assert_eq!((ada.used(), ada.waiting(), ada.longest_wait()), (3, 0, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn amount_above_the_limit_passes_alone() {
        let ada = pool().of(Some("ada"));
        let (mut large, other) = (ada.acquire(1).await, ada.acquire(1).await);
        assert_eq!(large.grow_to(100, soon()).await, Err(Exhausted::User(5)));
        drop(other);
        assert_eq!(large.grow_to(100, soon()).await, Ok(()));
        assert_eq!(large.grow_to(200, soon()).await, Ok(()));
        assert_eq!((ada.used(), ada.rejections()), (5, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn serial_reservation_excludes_only_those_of_its_user() {
        let pool = pool();
        let serial = |user: Option<&str>| pool.of(user).one_at_a_time(true);
        let earlier = pool.of(Some("ada")).acquire(1).await;
        assert_eq!(serial(Some("ada")).reserve(1, soon()).await.unwrap_err(), Exhausted::User(1));
        drop(earlier);
        let users = [Some("ada"), Some("ada"), Some("bob"), None, None];
        let held = users.map(|user| serial(user).try_reserve(1));
        assert_eq!(held.each_ref().map(Result::is_ok), [true, false, true, true, true]);
        let ada = pool.of(Some("ada"));
        drop(held);
        assert!(ada.has(5) && pool.has(10));
    }
}
