//! Spawns the tasks of this crate.
//!
//! Tokio compiles its task machinery once for each type of closure or future. So the work is boxed before it
//! is spawned, and its result returns through a channel.

use std::pin::Pin;

use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// The work panicked, or the runtime shut down before it ran. The panic hook has reported a panic already.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("an internal task has failed")]
pub(crate) struct TaskFailed;

/// Runs `work` on a thread that may block. If the future is dropped, the work still runs to its end.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, TaskFailed> {
    let (sender, result) = oneshot::channel();
    spawn_blocking(Box::new(move || drop(sender.send(work()))));
    result.await.map_err(|_| TaskFailed)
}

/// Starts `work` on a thread that may block, without waiting for it.
pub(crate) fn spawn_blocking(work: Box<dyn FnOnce() + Send>) {
    tokio::task::spawn_blocking(work);
}

/// Tasks that run concurrently. Dropping the set aborts them.
#[derive(Debug, Default)]
pub(crate) struct Tasks(JoinSet<()>);

impl Tasks {
    /// Starts a task. The receiver gets its output, or an error if the task panics or is aborted.
    pub(crate) fn spawn<T: Send + 'static>(
        &mut self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, output) = oneshot::channel();
        self.spawn_boxed(Box::pin(async move { drop(sender.send(task.await)) }));
        output
    }

    /// Starts a task without an output.
    pub(crate) fn spawn_boxed(&mut self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.0.spawn(task);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_result_or_reports_its_panic() {
        assert_eq!(run_blocking(|| 7).await, Ok(7));
        let panics = || -> u8 { std::panic::resume_unwind(Box::new(())) };
        assert_eq!(run_blocking(panics).await, Err(TaskFailed));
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
