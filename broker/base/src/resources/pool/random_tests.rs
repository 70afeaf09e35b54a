//! Random histories of a pool. As in a runtime, a reservation is polled only after it was woken.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::{Pool, PoolLimits, Reservation};

const USERS: [Option<&str>; 4] = [None, Some("ada"), Some("bob"), Some("eve")];
const SUPER_USER: usize = 0;
const REQUESTS_MAX: usize = 8;

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Request {
    step: usize,
    /// An index of `USERS`.
    user: usize,
    amount: usize,
    future: Pin<Box<dyn Future<Output = Reservation>>>,
    woken: Arc<Woken>,
    held: Option<Reservation>,
}

struct Model {
    seed: u64,
    limits: PoolLimits,
    pool: Pool,
    /// In the order of their arrival.
    requests: Vec<Request>,
}

impl Model {
    fn request(&mut self, step: usize, user: usize, wanted: usize) {
        let pool = self.pool.of(USERS[user]);
        let has_room = pool.has(wanted);
        assert_eq!(pool.try_reserve(wanted).is_ok(), has_room, "seed {}", self.seed);
        let limit = if user == SUPER_USER { self.limits.total } else { self.limits.per_user };
        self.requests.push(Request {
            step,
            user,
            amount: wanted.min(limit),
            future: Box::pin(async move { pool.acquire(wanted).await }),
            woken: Arc::new(Woken(AtomicBool::new(true))),
            held: None,
        });
    }

    fn poll_woken(&mut self) {
        let is_due = |it: &Request| it.held.is_none() && it.woken.0.swap(false, Ordering::Relaxed);
        while let Some(at) = self.requests.iter().position(is_due) {
            let request = &mut self.requests[at];
            let waker = Waker::from(Arc::clone(&request.woken));
            let mut cx = Context::from_waker(&waker);
            if let Poll::Ready(held) = request.future.as_mut().poll(&mut cx) {
                assert_eq!(held.amount(), request.amount, "seed {}", self.seed);
                request.held = Some(held);
            }
        }
        self.check();
    }

    /// The limits hold, and a request waits only if the demand exceeds a limit that applies to it.
    fn check(&self) {
        let (PoolLimits { total, per_user, reserve }, seed) = (self.limits, self.seed);
        let (mut held, mut demand) = ([0_usize; USERS.len()], [0_usize; USERS.len()]);
        for request in &self.requests {
            held[request.user] += request.held.as_ref().map_or(0, Reservation::amount);
            demand[request.user] += request.amount;
        }
        let used: usize = held.iter().sum();
        assert_eq!(self.pool.used(), used, "seed {seed}");
        assert!(used <= total && used - held[SUPER_USER] <= total - reserve, "seed {seed}");
        assert!(held[1..].iter().all(|it| *it <= per_user), "seed {seed}");

        // Demand beyond a limit must not delay those to whom that limit does not apply.
        let limited: usize = demand[1..].iter().map(|it| per_user.min(*it)).sum();
        let is_full = limited.min(total - reserve) + demand[SUPER_USER] > total;
        let waiting: Vec<_> = self.requests.iter().filter(|it| it.held.is_none()).collect();
        assert_eq!(self.pool.waiting(), waiting.len(), "seed {seed}");
        for request in waiting {
            let is_at_limit = demand[request.user] > per_user || limited > total - reserve;
            assert!(is_full || (request.user != SUPER_USER && is_at_limit), "seed {seed}");
        }
    }
}

#[test]
fn random_histories_keep_the_limits_and_starve_no_request() {
    const STEPS: usize = 200;
    for seed in 0..200 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let total: usize = random.random_range(1..20);
        let reserve: usize = random.random_range(0..=total / 2);
        let per_user: usize = random.random_range(1..=total - reserve);
        let limits = PoolLimits { total, per_user, reserve };
        let pool = Pool::with_limits(limits);
        let mut model = Model { seed, limits, pool, requests: Vec::new() };
        for step in 0..STEPS {
            let at: usize = random.random_range(0..REQUESTS_MAX);
            if at >= model.requests.len() {
                let most = if random.random_bool(0.5) { 2 } else { total + 2 };
                let user = random.random_range(0..USERS.len());
                model.request(step, user, random.random_range(0..=most));
            } else if random.random_bool(0.7) {
                drop(model.requests.remove(at));
            } else if let Request { held: Some(held), amount, .. } = &mut model.requests[at] {
                *amount /= 2;
                held.shrink_to(*amount);
            }
            // Otherwise, the next step may cancel a request that was woken, but not polled yet.
            if random.random_bool(0.7) {
                model.poll_woken();
            }
        }

        // A steady flow of small requests must not starve the earlier ones, which pass up to three queues.
        let mut step = STEPS;
        while model.requests.first().is_some_and(|it| it.step < STEPS) {
            assert!(step < STEPS + REQUESTS_MAX.pow(3), "seed {seed}: a request starves");
            model.request(step, random.random_range(0..USERS.len()), 1);
            model.poll_woken();
            let oldest = model.requests.iter().position(|it| it.held.is_some());
            drop(model.requests.remove(oldest.expect("an empty pool grants a request")));
            step += 1;
        }
        model.requests.clear();
        model.check();
        assert!(USERS.iter().all(|user| model.pool.of(*user).has(total)), "seed {seed}");
    }
}
