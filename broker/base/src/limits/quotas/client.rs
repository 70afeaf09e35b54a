//! The quotas of one connection, HTTP request or query.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use vltava_metadata::quotas::QuotaKey;

use super::bucket::{Bucket, ThrottledName};
use super::{ClientQuotas, shortened};
use crate::tasks::WorkTime;

/// How often a client that waits checks whether its quota was raised.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The keys that apply to users and client ids, in the order of their numbers.
const KEYS: [QuotaKey; 4] = [
    QuotaKey::ProducerByteRate,
    QuotaKey::ConsumerByteRate,
    QuotaKey::RequestPercentage,
    QuotaKey::ControllerMutationRate,
];

/// Charges the work of one client to its buckets, and knows how long it has to wait. It follows changes of
/// the quotas. Its methods must not get [`QuotaKey::ConnectionCreationRate`].
#[derive(Debug)]
pub struct ClientQuota {
    quotas: Arc<ClientQuotas>,
    user: Arc<str>,
    client_id: Arc<str>,
    work: WorkTime,
    /// Only the requests of one client lock it.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Of the quotas from which the buckets are.
    generation: u64,
    keys: [KeyState; KEYS.len()],
}

#[derive(Debug, Default)]
struct KeyState {
    buckets: Vec<Arc<Bucket>>,
    waits_until: Duration,
    has_joined: bool,
}

impl KeyState {
    /// The bucket with the greatest debt, and that debt.
    fn debt(&self, now: Duration) -> Option<(&Bucket, Duration)> {
        self.buckets.iter().map(|it| (&**it, it.debt(now))).max_by_key(|(_, debt)| *debt)
    }
}

impl ClientQuota {
    pub fn new(quotas: Arc<ClientQuotas>, user: &str, client_id: &str) -> Self {
        let user = user.into();
        let client_id = shortened(client_id).into();
        Self { quotas, user, client_id, work: WorkTime::default(), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let generation = self.quotas.generation.load(Ordering::Relaxed);
        if state.generation != generation {
            state.generation = generation;
            let now = self.quotas.now();
            for (key, state) in KEYS.into_iter().zip(&mut state.keys) {
                state.buckets = self.quotas.buckets(key, &self.user, &self.client_id);
                let debt = state.debt(now).map_or(Duration::ZERO, |(_, debt)| debt);
                state.waits_until = state.waits_until.min(now + debt);
            }
        }
        state
    }

    /// What the quota of this key yields in one `quota.window.size.seconds`; `None` if there is no quota.
    pub fn window(&self, key: QuotaKey) -> Option<f64> {
        let rate = self.state().keys[key as usize].buckets.first()?.rate();
        Some(rate * self.quotas.windows.one.as_secs_f64())
    }

    /// Charges bytes or partitions. A negative amount is a refund.
    pub fn charge(&self, key: QuotaKey, amount: f64) {
        for bucket in &self.state().keys[key as usize].buckets {
            bucket.charge(amount, self.quotas.now());
        }
    }

    /// Charges processing time.
    pub fn charge_time(&self, time: Duration) {
        self.charge(QuotaKey::RequestPercentage, 100.0 * time.as_secs_f64());
    }

    /// Runs `work`, and charges the time for which it uses threads, but not the time for which it waits.
    pub async fn metered<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|cx| {
            let polled = self.work.measure(|| work.as_mut().poll(cx));
            self.charge_time(self.work.take());
            polled
        })
        .await
    }

    /// Whether the quota of this key is used up.
    pub fn is_in_debt(&self, key: QuotaKey) -> bool {
        let now = self.quotas.now();
        self.state().keys[key as usize].debt(now).is_some_and(|(_, debt)| !debt.is_zero())
    }

    /// Makes the client wait until the present debt of this key is paid. Returns that time.
    ///
    /// The wait for processing time is limited to all of `quota.window.*`: it delays every request, also the
    /// heartbeats of a group's members.
    pub fn throttle(&self, key: QuotaKey) -> Duration {
        let mut state = self.state();
        let state = &mut state.keys[key as usize];
        if state.buckets.is_empty() {
            return Duration::ZERO;
        }
        let now = self.quotas.now();
        let delay = self.note(key, state, now);
        state.waits_until = state.waits_until.max(now + delay);
        delay
    }

    /// Reports that the quota of this key has rejected something, without making the client wait.
    pub fn note_rejection(&self, key: QuotaKey) {
        self.note(key, &self.state().keys[key as usize], self.quotas.now());
    }

    /// Reports the present debt of a key, if there is one, and returns the wait for it.
    fn note(&self, key: QuotaKey, state: &KeyState, now: Duration) -> Duration {
        let Some((bucket, mut delay)) = state.debt(now) else { return Duration::ZERO };
        if key == QuotaKey::RequestPercentage {
            delay = delay.min(self.quotas.windows.all);
        }
        self.quotas.note(key, bucket, delay, || ThrottledName::Client {
            user: self.user.clone(),
            client_id: self.client_id.clone(),
        });
        delay
    }

    /// Like [`Self::throttle`], but only before the first use of this key, so that a client cannot end its
    /// wait by connecting again. Returns whether it has to wait.
    pub fn join(&self, key: QuotaKey) -> bool {
        let has_joined = std::mem::replace(&mut self.state().keys[key as usize].has_joined, true);
        !has_joined && !self.throttle(key).is_zero()
    }

    /// How long the client still has to wait, for all keys.
    pub fn remaining(&self) -> Duration {
        let until = self.state().keys.iter().map(|key| key.waits_until).max();
        until.unwrap_or_default().saturating_sub(self.quotas.now())
    }

    /// If the client has to wait: when to ask again.
    pub fn next_check(&self) -> Option<Instant> {
        let remaining = self.remaining();
        (!remaining.is_zero()).then(|| Instant::now() + remaining.min(RECHECK_INTERVAL))
    }

    /// Returns when the client no longer has to wait. Cancel-safe.
    pub async fn wait(&self) {
        while let Some(next) = self.next_check() {
            tokio::time::sleep_until(next).await;
        }
    }
}
