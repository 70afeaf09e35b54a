//! A token bucket that can go into debt. Its balance is a single atomic: the time at which it is zero, as in
//! the generic cell rate algorithm. `now` is the time since any fixed start.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

/// Throttling is reported until this long after its end.
const REPORTED: Duration = Duration::from_mins(1);
/// Longer times are cut to this, about 36 years, so that sums of them cannot overflow.
const NANOS_MAX: i64 = 1 << 60;

/// The limits of a bucket, each as the time in which its rate yields that amount.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) initial: Duration,
    pub(super) capacity: Duration,
    pub(super) debt_max: Duration,
}

#[derive(Debug)]
pub(super) struct Bucket {
    /// The amount per second, as the bits of an `f64`.
    rate: AtomicU64,
    /// In nanoseconds. Before that time, the bucket is in debt.
    zero_at: AtomicI64,
    shape: Shape,
    /// Only locked while the bucket throttles, and for statistics.
    period: Mutex<Option<Period>>,
}

/// Delays with less than [`REPORTED`] between them.
#[derive(Debug)]
struct Period {
    name: ThrottledName,
    start: Duration,
    /// The end of the last delay, which may be in the future.
    end: Duration,
    times: u64,
    /// The time between `start` and `end` without any delay.
    pauses: Duration,
}

/// Who was throttled last.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ThrottledName {
    Client {
        user: Arc<str>,
        client_id: Arc<str>,
    },
    Address(String),
    /// All new connections.
    Node,
}

/// The recent delays of a bucket.
#[derive(Clone, PartialEq, Debug)]
pub struct Throttled {
    pub name: ThrottledName,
    pub rate: f64,
    pub times: u64,
    /// The time since the first delay, and how much of it at least one client has had to wait.
    pub since: Duration,
    pub delayed: Duration,
}

fn nanos(time: Duration) -> i64 {
    time.as_nanos().min(NANOS_MAX as u128) as i64
}

impl Bucket {
    pub(super) fn new(rate: f64, shape: Shape, now: Duration) -> Self {
        Self {
            rate: AtomicU64::new(rate.to_bits()),
            zero_at: AtomicI64::new(nanos(now) - nanos(shape.initial)),
            shape,
            period: Mutex::default(),
        }
    }

    pub(super) fn rate(&self) -> f64 {
        f64::from_bits(self.rate.load(Ordering::Relaxed))
    }

    /// A higher rate pays a debt sooner. A lower one does not prolong it: it was made under the old quota.
    pub(super) fn set_rate(&self, rate: f64, now: Duration) {
        let before = f64::from_bits(self.rate.swap(rate.to_bits(), Ordering::Relaxed));
        if rate > before {
            let now = nanos(now);
            let shorter = |zero_at: i64| now + ((zero_at - now) as f64 * (before / rate)) as i64;
            self.update(|zero_at| if zero_at > now { shorter(zero_at) } else { zero_at });
            *self.period.lock() = None;
        }
    }

    /// Takes an amount, whatever the balance is. A negative amount is a refund.
    pub(super) fn charge(&self, amount: f64, now: Duration) {
        let cost = ((amount / self.rate() * 1e9) as i64).clamp(-NANOS_MAX, NANOS_MAX);
        let full = nanos(now) - nanos(self.shape.capacity);
        let latest = nanos(now) + nanos(self.shape.debt_max);
        self.update(|zero_at| (zero_at.max(full) + cost).min(latest));
    }

    fn update(&self, next: impl Fn(i64) -> i64) {
        let mut seen = self.zero_at.load(Ordering::Relaxed);
        while let Err(newer) = self.zero_at.compare_exchange_weak(
            seen,
            next(seen),
            Ordering::Relaxed,
            Ordering::Relaxed,
        ) {
            seen = newer;
        }
    }

    /// How long it takes until the balance is no longer negative.
    pub(super) fn debt(&self, now: Duration) -> Duration {
        Duration::from_nanos((self.zero_at.load(Ordering::Relaxed) - nanos(now)).max(0) as u64)
    }

    /// Whether a new bucket in its place would give more, or lose statistics.
    pub(super) fn is_needed(&self, now: Duration) -> bool {
        self.zero_at.load(Ordering::Relaxed) > nanos(now) - nanos(self.shape.initial)
            || self.period.lock().as_ref().is_some_and(|period| now < period.end + REPORTED)
    }

    /// Notes that a client has to wait. Returns its name if nobody has had to for a while.
    pub(super) fn note(
        &self,
        delay: Duration,
        now: Duration,
        name: impl FnOnce() -> ThrottledName,
    ) -> Option<ThrottledName> {
        let name = name();
        let end = now + delay;
        match &mut *self.period.lock() {
            Some(period) if now < period.end + REPORTED => {
                period.pauses += now.saturating_sub(period.end);
                period.name = name;
                period.end = period.end.max(end);
                period.times += 1;
                None
            }
            ended => {
                let start = now;
                let pauses = Duration::ZERO;
                *ended = Some(Period { name: name.clone(), start, end, times: 1, pauses });
                Some(name)
            }
        }
    }

    pub(super) fn throttled(&self, now: Duration) -> Option<Throttled> {
        let period = self.period.lock();
        let period = period.as_ref().filter(|period| now < period.end + REPORTED)?;
        Some(Throttled {
            name: period.name.clone(),
            rate: self.rate(),
            times: period.times,
            since: now.saturating_sub(period.start),
            delayed: period.end.min(now).saturating_sub(period.start + period.pauses),
        })
    }
}
