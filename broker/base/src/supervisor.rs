//! Runs the background loops of a node, its *services*, and reports those that panic or are overdue.
//!
//! A service is named by the words that follow "cannot" in a finding, such as "compact logs".
//! Its loop alternates between a wait, which may last forever, and a *pass*, which must end.
//! A task that belongs to an object, such as a link, is no service, but reports its panics in the same way.
//!
//! **Invariant:** a pass is canceled only when the node stops, so it can rely on running to its end. A panic
//! never ends the process, which may be a user's program: the service starts again after a pause.

use std::fmt;
use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::JoinError;
use tokio::time::{Instant, sleep};
use vltava_port::bugs::planted;

use crate::host;
use crate::tasks::{self, Task};

/// Bounds of the pause before a service starts again. It doubles with each panic that is still reported.
pub const RESTART_PAUSE_MIN: Duration = Duration::from_secs(1);
const RESTART_PAUSE_MAX: Duration = Duration::from_mins(1);
/// How long a panic is reported.
const PANIC_REPORTED: Duration = Duration::from_mins(5);
/// A pass is overdue if it has made no progress for this long.
pub const OVERDUE_AFTER: Duration = Duration::from_mins(5);

// The report of a service that keeps panicking must not end during its pauses.
const _: () = assert!(RESTART_PAUSE_MAX.as_secs() < PANIC_REPORTED.as_secs());

/// The services of one node. They hold the node, so its owner must call [`Supervisor::stop`].
#[derive(Default)]
pub struct Supervisor {
    watchdogs: Mutex<Vec<Watchdog>>,
    running: Mutex<Vec<Task>>,
    on_stop: Mutex<Vec<Box<dyn FnOnce() + Send>>>,
    is_stopped: Arc<AtomicBool>,
}

impl Supervisor {
    /// Starts a service on the current runtime. It ends when `body` returns, and `body` is called again after
    /// a panic. `body` marks its passes with [`Watchdog::pass`].
    pub fn run<C, F>(
        &self,
        work: &'static str,
        context: &C,
        body: impl Fn(C, Watchdog) -> F + Send + 'static,
    ) where
        C: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let context = context.clone();
        self.start(work, Box::new(move |watchdog| Box::pin(body(context.clone(), watchdog))));
    }

    /// Starts a service that alternates between a `pause` and a `pass`. It begins with the pause.
    pub fn every<C, F>(&self, work: &'static str, pause: Duration, context: &C, pass: fn(C) -> F)
    where
        C: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        self.run(work, context, move |context, watchdog| async move {
            loop {
                sleep(pause).await;
                let _pass = watchdog.pass();
                pass(context.clone()).await;
            }
        });
    }

    /// The watchdog for work that has its own threads or tasks, and catches its panics with
    /// [`Watchdog::survive`] or [`Watchdog::catch`]. All callers with the same name share it.
    pub fn watch(&self, work: &'static str) -> Watchdog {
        let mut watchdogs = self.watchdogs.lock();
        if let Some(known) = watchdogs.iter().find(|watchdog| watchdog.0.work == work) {
            return known.clone();
        }
        let is_stopped = self.is_stopped.clone();
        let watchdog = Watchdog(Arc::new(Watched { work, is_stopped, times: Mutex::default() }));
        watchdogs.push(watchdog.clone());
        watchdog
    }

    /// Calls `finish` in [`Self::stop`], after the services have been canceled.
    pub fn on_stop(&self, finish: impl FnOnce() + Send + 'static) {
        self.on_stop.lock().push(Box::new(finish));
    }

    /// The services that have panicked recently or are overdue, each as the words that follow "cannot".
    pub fn failing(&self) -> Vec<String> {
        let now = Instant::now();
        self.watchdogs.lock().iter().filter_map(|watchdog| watchdog.failure(now)).collect()
    }

    /// Cancels all services, except those with their own threads. It does not wait for them.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.running.lock().clear();
        let finishers = std::mem::take(&mut *self.on_stop.lock());
        for finish in finishers {
            finish();
        }
    }

    fn start(
        &self,
        work: &'static str,
        body: Box<dyn Fn(Watchdog) -> BoxFuture<'static, ()> + Send>,
    ) {
        let watchdog = self.watch(work);
        let task = tasks::spawn(async move {
            while watchdog.catch(hosted(work, body(watchdog.clone()))).await.is_none()
                && !planted("a service is not restarted")
            {
                watchdog.pause().await;
            }
        });
        self.running.lock().push(Task::new(task));
    }
}

/// Lets a simulated host make a service panic wherever it has waited.
fn hosted(work: &'static str, mut body: BoxFuture<'static, ()>) -> impl Future<Output = ()> {
    poll_fn(move |cx| {
        if let Some(host) = host::current() {
            host.before_poll(work);
        }
        body.poll_unpin(cx)
    })
}

impl fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Supervisor").finish_non_exhaustive()
    }
}

/// How a service reports to the supervisor. Clones share their state.
#[derive(Clone, Debug)]
pub struct Watchdog(Arc<Watched>);

#[derive(Debug)]
struct Watched {
    work: &'static str,
    is_stopped: Arc<AtomicBool>,
    times: Mutex<Times>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Times {
    /// When the current pass has begun, or has last made progress. `None` between passes.
    progress: Option<Instant>,
    panic: Option<Instant>,
    /// The pause after that panic.
    pause: Duration,
}

impl Watchdog {
    /// Begins a pass, which lasts until the result is dropped. Passes must not overlap.
    #[must_use]
    pub fn pass(&self) -> Pass<'_> {
        self.0.times.lock().progress = Some(Instant::now());
        Pass(self)
    }

    /// Notes that a long pass is not stuck.
    pub fn note_progress(&self) {
        if let Some(progress) = &mut self.0.times.lock().progress {
            *progress = Instant::now();
        }
    }

    /// Whether the node stops. Blocking work cannot be canceled, so it must check this.
    pub fn is_stopped(&self) -> bool {
        self.0.is_stopped.load(Ordering::Relaxed)
    }

    /// Runs `work` on this thread. Returns `None` after a panic, which is logged and reported.
    #[inline]
    pub fn survive<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        catch_unwind(AssertUnwindSafe(work)).map_err(|panic| self.note_panic(&*panic)).ok()
    }

    /// Like [`Self::survive`], for a future.
    pub fn catch<F: Future>(&self, work: F) -> impl Future<Output = Option<F::Output>> {
        // Each poll of a connection passes through here, and combinators would add three calls to it.
        let mut work = Box::pin(work);
        poll_fn(move |cx| match self.survive(|| work.as_mut().poll(cx)) {
            Some(poll) => poll.map(Some),
            None => Poll::Ready(None),
        })
    }

    /// Waits before work that has panicked is repeated: from a second to a minute.
    pub async fn pause(&self) {
        let pause = self.0.times.lock().pause;
        sleep(pause).await;
    }

    /// Starts a task that its service starts again when it has ended. After a panic, which is reported, it
    /// ends only after a [pause](Self::pause).
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> Task {
        let watchdog = self.clone();
        let work = work.boxed();
        Task::new(tasks::spawn(async move {
            if watchdog.catch(work).await.is_none() {
                watchdog.pause().await;
            }
        }))
    }

    /// Logs and reports a panic that the caller has caught.
    pub fn note_panic(&self, panic: &(dyn std::any::Any + Send)) {
        let text = panic.downcast_ref::<&str>().copied();
        let panic = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
        tracing::error!(work = self.0.work, panic, "a background service has panicked");
        let mut times = self.0.times.lock();
        let previous = times.panic.replace(Instant::now());
        times.pause = match previous.map(|at| at.elapsed()) {
            // Tasks that share a watchdog and panic together count once.
            Some(since) if since < times.pause => times.pause,
            Some(since) if since < PANIC_REPORTED => RESTART_PAUSE_MAX.min(2 * times.pause),
            _ => RESTART_PAUSE_MIN,
        };
    }

    fn failure(&self, now: Instant) -> Option<String> {
        let Times { progress, panic, .. } = *self.0.times.lock();
        if progress.is_some_and(|at| now - at >= OVERDUE_AFTER) {
            Some(format!("{} in time", self.0.work))
        } else if panic.is_some_and(|at| now - at < PANIC_REPORTED) {
            Some(format!("{} without a panic", self.0.work))
        } else {
            None
        }
    }
}

/// The current pass of a service.
#[derive(Debug)]
pub struct Pass<'a>(&'a Watchdog);

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        let Watched { work, times, .. } = &*self.0.0;
        let took = times.lock().progress.take().map(|at| at.elapsed());
        if let Some(took) = took.filter(|took| *took >= OVERDUE_AFTER) {
            tracing::warn!(work, ?took, "an overdue pass of a background service has ended");
        }
    }
}

/// Runs a part of a service's pass on a thread that may block. A panic there is a panic of the service.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tasks::spawn_blocking(work).await.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => resume_unwind(panic),
        // The runtime is shutting down, and will drop the service.
        Err(Err(_)) => pending().await,
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn service_restarts_after_growing_pauses_and_is_reported_meanwhile() {
        let supervisor = Supervisor::default();
        let (starts, mut started) = mpsc::unbounded_channel();
        let begun = Instant::now();
        supervisor.run("count", &starts, move |starts, _| async move {
            starts.send(begun.elapsed().as_secs()).unwrap();
            assert!(begun.elapsed().as_secs() > 180, "a planned panic");
        });
        for expected in [0, 1, 3, 7, 15, 31, 63, 123, 183] {
            assert_eq!(started.recv().await, Some(expected));
            assert_eq!(supervisor.failing(), ["count without a panic"]);
        }
        sleep(PANIC_REPORTED).await;
        assert!(supervisor.failing().is_empty());
        assert!(started.is_empty(), "a service that has returned does not start again");
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_pass_without_progress_is_overdue_and_it_is_not_canceled() {
        let supervisor = Supervisor::default();
        let (ends, mut ended) = mpsc::unbounded_channel();
        supervisor.run("wait", &(), |(), _| pending());
        supervisor.run("advance", &(), |(), watchdog| async move {
            let _pass = watchdog.pass();
            loop {
                sleep(OVERDUE_AFTER / 2).await;
                watchdog.note_progress();
            }
        });
        supervisor.every("hang", SECOND, &ends, |ends| async move {
            sleep(2 * OVERDUE_AFTER).await;
            ends.send(()).unwrap();
        });
        sleep(OVERDUE_AFTER).await;
        assert!(supervisor.failing().is_empty());
        sleep(2 * SECOND).await;
        assert_eq!(supervisor.failing(), ["hang in time"]);
        ended.recv().await.unwrap();
        assert!(supervisor.failing().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_of_one_kind_share_one_report_and_one_pause() {
        let supervisor = Supervisor::default();
        let begun = Instant::now();
        let spawn = |_| supervisor.watch("upload").spawn(async { panic!("a planned panic") });
        let tasks: Vec<_> = (0..10).map(spawn).collect();
        for task in tasks {
            task.await.unwrap();
        }
        assert_eq!(begun.elapsed(), RESTART_PAUSE_MIN);
        assert_eq!(supervisor.failing(), ["upload without a panic"]);
    }

    #[tokio::test]
    async fn panic_of_blocking_work_is_a_panic_of_its_service() {
        let supervisor = Supervisor::default();
        let (alive, mut dropped) = mpsc::unbounded_channel::<()>();
        let alive = Mutex::new(Some(alive));
        supervisor.run("block", &(), move |(), _| {
            let alive = alive.lock().take();
            async move {
                let _alive = alive;
                blocking::<()>(|| panic!("a planned panic")).await;
            }
        });
        assert_eq!(dropped.recv().await, None);
        assert_eq!(supervisor.failing(), ["block without a panic"]);
    }

    #[tokio::test]
    async fn stop_cancels_the_services_and_releases_their_context() {
        let supervisor = Supervisor::default();
        let (context, mut events) = mpsc::unbounded_channel();
        supervisor.run("wait", &context, |_, _| pending());
        supervisor.on_stop(move || context.send("finished").unwrap());
        let thread = supervisor.watch("tick");
        supervisor.stop();
        assert!(thread.is_stopped());
        assert_eq!(events.recv().await, Some("finished"));
        assert_eq!(events.recv().await, None);
    }
}
