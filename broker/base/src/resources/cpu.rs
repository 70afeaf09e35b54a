//! Runs CPU-bound work whose cost a client controls, for all ports together.
//!
//! One user may use all cores. There is one more permit than there are cores, so a second user does not
//! wait for the first one. Further users take turns, regardless of how much work each of them has queued.
//!
//! The time is charged to the quota of the request that waits for the work: see
//! [`WorkTime`](crate::tasks::WorkTime).

use std::num::NonZero;
use std::time::Instant;

use tokio::runtime::{Handle, RuntimeFlavor};

use super::{FixedPool, Pool, Reservation};
use crate::host;
use crate::tasks::spawn_blocking;

/// The cores of a node.
#[derive(Debug)]
pub struct CpuPool(Pool);

impl CpuPool {
    pub(super) fn new(cores: usize) -> Self {
        Self(Pool::with_limits(FixedPool::Cpu.limits(cores)))
    }

    /// Waits for the turn of `user`, for work that the caller starts itself.
    pub async fn permit(&self, user: &str) -> Reservation {
        self.0.of(Some(user)).acquire(1).await
    }

    /// Runs `work` on the blocking pool when it is the turn of `user`, and propagates its panics. The work
    /// must not wait for other work of this pool.
    pub fn run<T, F>(&self, user: &str, work: F) -> impl Future<Output = T> + Send + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let pool = self.0.of(Some(user));
        async move { run_holding(pool.acquire(1).await, work).await }
    }

    /// Like [`Self::run`], for work that is usually shorter than a switch of threads. It stays on this
    /// thread, and another thread takes over the worker's other tasks if it lasts longer.
    pub async fn run_in_place<T: Send + 'static>(
        &self,
        user: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let permit = self.permit(user).await;
        if Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
            tokio::task::block_in_place(work)
        } else {
            run_holding(permit, work).await
        }
    }
}

/// The number of cores that this process may use.
pub fn cores() -> usize {
    if host::is_simulated() {
        1
    } else {
        std::thread::available_parallelism().map_or(1, NonZero::get)
    }
}

/// Runs `work` on the blocking pool, and propagates its panics. `held` is released when the work ends, which
/// may be after this future was dropped.
pub async fn run_holding<T: Send + 'static>(
    held: Reservation,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let done = spawn_blocking(move || {
        let _held = held;
        work()
    });
    match done.await {
        Ok(done) => done,
        Err(failed) => std::panic::resume_unwind(failed.into_panic()),
    }
}

/// Limits background work to half of a core: blocks this thread for as long as it has worked since `started`,
/// but not beyond `deadline`.
pub fn pause(started: Instant, deadline: Instant) {
    std::thread::sleep(started.elapsed().min(deadline.saturating_duration_since(Instant::now())));
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn abandoned_work_keeps_its_core_and_another_user_still_runs() {
        let cpu = CpuPool::new(1);
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        let mut work = Box::pin(cpu.run("ada", move || finished.recv()));
        assert!(work.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        drop(work);
        assert!(!cpu.0.of(Some("ada")).has(1));
        assert_eq!(cpu.run("bob", || 7).await, 7);
        drop(finish);
        assert_eq!(cpu.run("ada", || 8).await, 8);
    }
}
