//! Runs futures in one thread and in virtual time. It also has the random source and the results of a
//! history, because all tasks need them.

use std::collections::BTreeMap;
use std::future::{poll_fn, ready};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_remote::runtime::Runtime;

use crate::checker::{Violation, violated};
use crate::coverage::Coverage;
use crate::network::Time;
use crate::world::TICK;

/// How long a cluster without faults may take to do what is expected of it.
const PROGRESS_TIMEOUT: Time = 1_500 * TICK;
/// No history is this long.
const TIME_MAX: Time = 10 * PROGRESS_TIMEOUT;
/// The product's timers expire at multiples of this, so that its idle loops wake together.
const TIMER_RESOLUTION: Time = TICK / 2;

pub(super) struct Executor {
    rng: Mutex<ChaCha8Rng>,
    state: Mutex<State>,
    pub(super) coverage: Mutex<Coverage>,
}

#[derive(Default)]
struct State {
    now: Time,
    steps: u64,
    timers: BTreeMap<Time, Vec<Waker>>,
    spawned: Vec<BoxFuture<'static, ()>>,
    violation: Option<Violation>,
}

/// Whether a future must be polled before the time advances.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Executor {
    pub(super) fn new(seed: u64) -> Arc<Self> {
        let rng = Mutex::new(ChaCha8Rng::seed_from_u64(seed));
        Arc::new(Self { rng, state: Mutex::default(), coverage: Mutex::default() })
    }

    pub(super) fn now(&self) -> Time {
        self.state.lock().now
    }

    /// How often the time has advanced.
    pub(super) fn steps(&self) -> u64 {
        self.state.lock().steps
    }

    pub(super) fn random(&self) -> u64 {
        self.rng.lock().random()
    }

    pub(super) fn within(&self, range: Range<u64>) -> u64 {
        self.rng.lock().random_range(range)
    }

    pub(super) fn below(&self, end: usize) -> usize {
        self.rng.lock().random_range(0..end)
    }

    pub(super) fn one_in(&self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(super) fn one_of<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    pub(super) fn hit(&self, what: &'static str) {
        self.coverage.lock().hit(what);
    }

    /// Ends the history if `result` is a violation.
    pub(super) fn check(&self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.state.lock().violation.get_or_insert(violation);
        }
    }

    pub(super) fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.state.lock().spawned.push(task);
    }

    /// Lets `time` pass.
    pub(super) async fn pass(&self, time: Time) {
        let due = self.now() + time;
        let timer = poll_fn(|cx| {
            let mut state = self.state.lock();
            if state.now >= due {
                return Poll::Ready(());
            }
            state.timers.entry(due).or_default().push(cx.waker().clone());
            Poll::Pending
        });
        timer.await;
    }

    /// Waits until `probe` succeeds. If it never does, its last error is the violation.
    pub(super) async fn until<T>(
        &self,
        mut probe: impl FnMut() -> Result<T, String>,
    ) -> Result<T, Violation> {
        self.retry(|| ready(probe())).await
    }

    /// Like [`Self::until`], for an attempt that takes time.
    pub(super) async fn retry<T, F: Future<Output = Result<T, String>>>(
        &self,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, Violation> {
        let deadline = self.now() + PROGRESS_TIMEOUT;
        loop {
            match attempt().await {
                Ok(found) => return Ok(found),
                Err(problem) if self.now() > deadline => {
                    violated!("long after the last fault, {problem}");
                }
                Err(_) => self.pass(TICK).await,
            }
        }
    }

    /// Runs `main` and all spawned tasks until `main` ends or a check fails. Then it drops the tasks.
    pub(super) fn block_on<T>(
        &self,
        main: impl Future<Output = Result<T, Violation>>,
    ) -> Result<T, Violation> {
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let waker = Waker::from(woken.clone());
        let mut cx = Context::from_waker(&waker);
        let mut main = pin!(main);
        let mut tasks = FuturesUnordered::<BoxFuture<'static, ()>>::new();
        loop {
            woken.0.store(false, Ordering::Relaxed);
            while tasks.poll_next_unpin(&mut cx) == Poll::Ready(Some(())) {}
            let polled = main.as_mut().poll(&mut cx);
            let mut state = self.state.lock();
            let is_idle = state.spawned.is_empty() && !woken.0.load(Ordering::Relaxed);
            tasks.extend(std::mem::take(&mut state.spawned));
            if let Some(violation) = state.violation.take() {
                return Err(violation);
            }
            if let Poll::Ready(result) = polled {
                return result;
            }
            if is_idle {
                let next = state.timers.pop_first().filter(|(due, _)| *due < TIME_MAX);
                let Some((due, wakers)) = next else { violated!("the history does not end") };
                state.now = due;
                state.steps += 1;
                wakers.into_iter().for_each(Waker::wake);
            }
        }
    }
}

#[async_trait]
impl Runtime for Executor {
    /// A millisecond of the backups is a virtual microsecond, so a second is a tick of the replicas.
    async fn sleep(&self, duration: Duration) {
        let now = self.now();
        let due = (now + duration.as_millis() as Time).next_multiple_of(TIMER_RESOLUTION);
        self.pass(due - now).await;
    }

    async fn unblock(&self, work: Box<dyn FnOnce() + Send>) {
        work();
        self.pass(self.within(1..100)).await;
    }
}
