//! A runtime apart from that of the clients, for the store or for backups.

use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;
use vltava_base::tasks::{self, Task};
use vltava_remote::store::StoreError;

use super::failed;

/// How long a stop waits for a thread that is blocked, for example by a mount.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// On a busy core, such a thread gets a tenth of the time of a normal one. So it still makes progress.
const BACKGROUND_NICENESS: i32 = 10;

/// Threads that start when they are first used. Dropping this does not wait for them.
#[derive(Debug)]
pub struct Threads {
    name: &'static str,
    count: usize,
    on_start: fn(),
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    runtime: Option<Runtime>,
    is_stopped: bool,
}

impl Threads {
    pub(crate) fn new(name: &'static str, count: usize) -> Self {
        Self { name, count, on_start: || (), state: Mutex::default() }
    }

    /// Threads with a lower priority than those of the clients.
    pub(super) fn background(name: &'static str, count: usize) -> Self {
        Self { name, count, on_start: lower_priority, state: Mutex::default() }
    }

    /// Returns the runtime, for [`tasks::spawn_on`].
    pub fn handle(&self) -> Result<Handle, StoreError> {
        let mut state = self.state.lock();
        if state.is_stopped {
            return Err(failed("the node is stopping"));
        }
        if let Some(runtime) = &state.runtime {
            return Ok(runtime.handle().clone());
        }
        let built = Builder::new_multi_thread()
            .worker_threads(self.count)
            .thread_name(self.name)
            .on_thread_start(self.on_start)
            .enable_all()
            .build();
        let runtime = built.map_err(|error| failed(format!("cannot start threads: {error}")))?;
        Ok(state.runtime.insert(runtime).handle().clone())
    }

    /// Runs `work` on these threads. Dropping the future aborts the work.
    pub async fn run<T: Send + 'static>(
        &self,
        work: BoxFuture<'static, T>,
    ) -> Result<T, StoreError> {
        let runtime = self.handle()?;
        let (sender, output) = oneshot::channel();
        let _task =
            Task::new(tasks::spawn_on(&runtime, async move { drop(sender.send(work.await)) }));
        output.await.map_err(|_| failed("the task was stopped, or has panicked"))
    }

    /// Aborts all tasks, and rejects new ones.
    pub async fn stop(&self) {
        let state =
            std::mem::replace(&mut *self.state.lock(), State { runtime: None, is_stopped: true });
        if let Some(runtime) = state.runtime {
            drop(tasks::spawn_blocking(move || runtime.shutdown_timeout(STOP_TIMEOUT)).await);
        }
    }
}

#[async_trait]
impl vltava_remote::runtime::Runtime for Threads {
    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    async fn unblock(&self, work: Box<dyn FnOnce() + Send>) {
        // The caller reports work that has no result.
        let Ok(runtime) = self.handle() else { return };
        let blocking = async move { drop(tasks::spawn_blocking(work).await) };
        drop(tasks::spawn_on(&runtime, blocking).await);
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.state.get_mut().runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn lower_priority() {
    // This fails if the whole process has a still lower priority.
    if let Err(error) = vltava_port::set_niceness(BACKGROUND_NICENESS) {
        tracing::debug!(%error, "cannot set the priority of a thread");
    }
}
