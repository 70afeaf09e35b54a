//! Spawns tasks like tokio does, but boxes them first.
//!
//! Tokio compiles its task code four times for each type of future, and twice for each type of closure. A
//! box erases the type, so that code exists once. It costs an allocation or two per task.

use std::cell::RefCell;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle, JoinSet};
use tokio_util::task::AbortOnDropHandle;

use crate::host::{self, Output};

type Callback = Box<dyn FnOnce(Duration) + Send>;

thread_local! {
    /// Set while this thread runs [`WorkTime::measure`].
    static MEASURING: RefCell<Option<WorkTime>> = const { RefCell::new(None) };
}

/// The time for which a request has used threads, in nanoseconds. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct WorkTime(Arc<Measured>);

#[derive(Default)]
struct Measured {
    nanos: AtomicU64,
    on_end: Mutex<Vec<Callback>>,
}

impl fmt::Debug for Measured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Measured").field("nanos", &self.nanos).finish_non_exhaustive()
    }
}

impl Drop for Measured {
    fn drop(&mut self) {
        let time = Duration::from_nanos(*self.nanos.get_mut());
        for callback in self.on_end.get_mut().drain(..) {
            callback(time);
        }
    }
}

impl WorkTime {
    /// Runs `work`, and adds its duration, and that of all work that it passes to [`spawn_blocking`].
    pub fn measure<T>(&self, work: impl FnOnce() -> T) -> T {
        /// Restores the outer measurement, also after a panic.
        struct Outer(Option<WorkTime>);
        impl Drop for Outer {
            fn drop(&mut self) {
                MEASURING.set(self.0.take());
            }
        }
        let (_outer, started) = (Outer(MEASURING.replace(Some(self.clone()))), Instant::now());
        let done = work();
        self.0.nanos.fetch_add(started.elapsed().as_nanos() as u64, Ordering::Relaxed);
        done
    }

    /// The time that was added since the last call.
    pub fn take(&self) -> Duration {
        Duration::from_nanos(self.0.nanos.swap(0, Ordering::Relaxed))
    }

    /// Calls `callback` with the time that was not taken, once all clones are dropped and all measured work
    /// has ended. Blocking work outlasts a request whose client has left.
    pub fn on_end(&self, callback: impl FnOnce(Duration) + Send + 'static) {
        self.0.on_end.lock().push(Box::new(callback));
    }
}

/// Like [`tokio::spawn`].
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_on(&Handle::current(), task)
}

/// Like [`Handle::spawn`].
pub fn spawn_on(
    runtime: &Handle,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    spawn_boxed(runtime, Box::pin(task))
}

/// Like [`tokio::task::spawn_blocking`]: the work starts at once, and continues if the future is dropped.
/// Errors: the work has panicked, or the runtime shut down before it started.
pub fn spawn_blocking<T, F>(
    work: F,
) -> impl Future<Output = Result<T, JoinError>> + Send + use<T, F>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    let task = spawn_blocking_boxed(Box::new(move || Box::new(work())));
    async move { Ok(*task.await?.downcast().expect("the work returns this type")) }
}

/// Dropping this aborts the task.
pub type Task = AbortOnDropHandle<()>;

/// Tasks that run concurrently. Dropping the set aborts them.
#[derive(Debug, Default)]
pub struct Tasks(JoinSet<()>);

impl Tasks {
    /// Starts a task. The receiver gets its output, or an error if the task panics or is aborted.
    pub fn spawn<T: Send + 'static>(
        &mut self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, output) = oneshot::channel();
        self.spawn_boxed(Box::pin(async move { drop(sender.send(task.await)) }));
        output
    }

    /// Starts a task without an output.
    pub fn spawn_boxed(&mut self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.0.spawn(task);
    }
}

fn spawn_boxed(runtime: &Handle, task: Pin<Box<dyn Future<Output = ()> + Send>>) -> JoinHandle<()> {
    runtime.spawn(task)
}

fn spawn_blocking_boxed(work: Box<dyn FnOnce() -> Output + Send>) -> JoinHandle<Output> {
    let measuring = MEASURING.with_borrow(Clone::clone);
    let work = move || match measuring {
        Some(time) => time.measure(work),
        None => work(),
    };
    match host::current() {
        Some(host) => host.spawn_blocking(Box::new(work)),
        None => tokio::task::spawn_blocking(work),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocking_work_runs_although_its_future_is_dropped() {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        drop(spawn_blocking(move || sender.send(7)));
        assert_eq!(receiver.await, Ok(7));
    }

    #[tokio::test]
    async fn measurement_ends_with_its_last_blocking_work() {
        let work = WorkTime::default();
        let (end, mut ended) = oneshot::channel();
        work.on_end(move |time| end.send(time).unwrap());
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        drop(work.measure(|| spawn_blocking(move || finished.recv())));
        drop(work);
        assert!(ended.try_recv().is_err());
        drop(finish);
        assert!(ended.await.is_ok());
    }

    #[tokio::test]
    async fn blocking_work_returns_its_result_or_its_panic() {
        assert_eq!(spawn_blocking(|| "done").await.unwrap(), "done");
        let failure = spawn_blocking::<(), _>(|| panic!("planned")).await.unwrap_err();
        assert!(failure.is_panic());
    }

    #[tokio::test]
    async fn dropping_the_set_aborts_its_tasks() {
        let mut tasks = Tasks::default();
        let endless = tasks.spawn(std::future::pending::<()>());
        assert_eq!(tasks.spawn(async { 7 }).await, Ok(7));
        drop(tasks);
        assert!(endless.await.is_err());
    }
}
