//! One definition of a worker on this node: its gate, its client and its statistics.

use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use vltava_base::tasks::{self, Task};
use vltava_base::telemetry::metrics::Histogram;
use vltava_metadata::workers::Worker;
use vltava_streams::log_access::calls::CallRequest;

use super::client::{CallResponse, Client, Error};
use super::gate::{Gate, Outcome, Pass};
use super::stats::{Problem, RecentLatencies, WorkerStats};

/// Failures are no longer reported after so long without a call.
const FAILING_MAX: Duration = Duration::from_mins(2);

/// Calls one worker.
pub(super) struct Caller {
    pub(super) name: String,
    pub(super) worker: Arc<Worker>,
    pub(super) latency: Histogram,
    /// An error if another version has stored a URL that this one rejects.
    client: Result<Client, &'static str>,
    runtime: Handle,
    state: Mutex<State>,
}

struct State {
    gate: Gate,
    /// Offers calls at this time.
    timer: Option<(Instant, Task)>,
    /// Only the counters are kept up to date.
    stats: WorkerStats,
    recent: RecentLatencies,
    failing: Option<Failing>,
}

/// Failures in a row.
struct Failing {
    first: Instant,
    last: Instant,
    reason: String,
}

/// A permit for one call. Dropping it frees the call.
pub(super) struct Turn {
    caller: Arc<Caller>,
    /// `None` once it is returned.
    pass: Option<Pass>,
}

impl Caller {
    pub(super) fn new(
        name: &str,
        worker: Arc<Worker>,
        client: Result<Client, &'static str>,
        runtime: Handle,
    ) -> Self {
        let state = Mutex::new(State {
            gate: Gate::new(worker.concurrency.into()),
            timer: None,
            stats: WorkerStats::default(),
            recent: RecentLatencies::default(),
            failing: None,
        });
        Self {
            name: name.to_owned(),
            worker,
            latency: Histogram::default(),
            client,
            runtime,
            state,
        }
    }

    /// A call, if it is the task's turn. Otherwise `waker` is called when it is.
    pub(super) fn enter(self: &Arc<Self>, waker: &Waker) -> Option<Turn> {
        let mut state = self.state.lock();
        let pass = state.gate.enter(waker, Instant::now());
        self.offer(state);
        pass.map(|pass| Turn { caller: self.clone(), pass: Some(pass) })
    }

    /// Wakes the tasks whose turn it is, and sets the timer for the next ones.
    fn offer(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        let woken = state.gate.offer(Instant::now());
        if let Some(deadline) = state.gate.deadline()
            && state.timer.as_ref().is_none_or(|(set, _)| deadline < *set)
        {
            let caller = Arc::downgrade(self);
            let timer = tasks::spawn_on(&self.runtime, async move {
                tokio::time::sleep_until(deadline.into()).await;
                let Some(caller) = caller.upgrade() else { return };
                let mut state = caller.state.lock();
                state.timer = None;
                caller.offer(state);
            });
            state.timer = Some((deadline, Task::new(timer)));
        }
        drop(state);
        woken.into_iter().for_each(Waker::wake);
    }

    /// Wakes all tasks that wait, so that they find what has replaced this.
    pub(super) fn wake_all(&self) {
        let queue = self.state.lock().gate.take_queue();
        queue.into_iter().for_each(Waker::wake);
    }

    pub(super) fn outage(&self) -> Option<String> {
        Some(self.state.lock().gate.outage(Instant::now())?.reason)
    }

    pub(super) fn count_invalid_response(&self) {
        self.state.lock().stats.invalid_responses += 1;
    }

    pub(super) fn stats(&self) -> WorkerStats {
        let state = self.state.lock();
        let now = Instant::now();
        let failing = state.failing.as_ref().filter(|it| now - it.last < FAILING_MAX);
        WorkerStats {
            name: self.name.clone(),
            in_flight: state.gate.open(),
            waiting_tasks: state.gate.waiting(),
            latency_p50_us: state.recent.percentile(50),
            latency_p99_us: state.recent.percentile(99),
            outage: state.gate.outage(now),
            failing: failing.map(|it| Problem::new(now - it.first, &it.reason)),
            ..state.stats
        }
    }

    fn finish(self: &Arc<Self>, pass: Pass, result: Result<Duration, &Error>) {
        let mut state = self.state.lock();
        let now = Instant::now();
        let was_in_outage = state.gate.is_in_outage();
        let failing = state.failing.take().filter(|it| now - it.last < FAILING_MAX);
        let outcome = match result {
            Ok(latency) => {
                self.latency.observe(latency);
                state.recent.push(latency);
                state.stats.successes += 1;
                Outcome::Available
            }
            Err(Error { is_outage: false, reason, .. }) => {
                let first = failing.map_or(now, |it| it.first);
                state.failing = Some(Failing { first, last: now, reason: reason.clone() });
                state.stats.failures += 1;
                Outcome::Available
            }
            Err(Error { is_outage: true, reason, .. }) => {
                state.stats.unavailable += 1;
                Outcome::Unavailable(reason)
            }
        };
        state.gate.leave(pass, outcome, now);
        let has_changed = state.gate.is_in_outage() != was_in_outage;
        self.offer(state);
        let worker = &self.name;
        match result {
            _ if !has_changed => {}
            Err(Error { is_outage: true, reason, quote, .. }) => {
                tracing::warn!(%worker, reason = format!("{reason}{quote}"), "cannot call a worker");
            }
            _ => tracing::info!(%worker, "a worker is available again"),
        }
    }
}

impl Turn {
    /// Dropping the future cancels the call.
    pub(super) async fn call(mut self, request: CallRequest) -> Result<CallResponse, Error> {
        let started = Instant::now();
        let mut result = match &self.caller.client {
            Ok(client) => client.call(&request).await,
            Err(error) => Err(Error::outage(&format!("invalid URL: {error}"))),
        };
        let pass = self.pass.take().expect("a turn has one call");
        // A regular pass shows that the outage which these events have met is over. If they began another
        // one, a single event could delay all tasks that call the worker.
        if let Err(error) = &mut result
            && error.has_outage_status
            && request.is_repeated
            && pass == Pass::Regular
            && self.caller.state.lock().stats.successes > 0
        {
            error.is_outage = false;
        }
        self.caller.finish(pass, result.as_ref().map(|_| started.elapsed()));
        result
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(pass) = self.pass {
            let mut state = self.caller.state.lock();
            state.gate.leave(pass, Outcome::Unknown, Instant::now());
            self.caller.offer(state);
        }
    }
}
