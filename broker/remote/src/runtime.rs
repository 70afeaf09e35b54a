//! The timer and the threads for uploading and loading logs. The node and the simulator provide them.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;

/// Waits, and runs work that blocks.
#[async_trait]
pub trait Runtime: Send + Sync {
    async fn sleep(&self, duration: Duration);

    /// Runs `work` on a thread that may block. The work continues if the future is dropped.
    async fn unblock(&self, work: Box<dyn FnOnce() + Send>);
}

/// Blocking work has no result, because it has panicked or the node stops.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the work was interrupted")]
pub struct Interrupted;

/// Like [`Runtime::unblock`], for work with a result.
pub(crate) async fn unblock<T: Send + 'static>(
    runtime: &dyn Runtime,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Interrupted> {
    let result = Arc::new(Mutex::new(None));
    let slot = result.clone();
    runtime.unblock(Box::new(move || *slot.lock() = Some(work()))).await;
    result.lock().take().ok_or(Interrupted)
}
