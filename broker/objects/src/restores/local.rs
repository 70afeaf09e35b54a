//! This node's progress in a restore, and its current failure.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use vltava_base::tasks;
use vltava_protocol::ids::PartitionIndex;
use vltava_remote::load::Loader;
use vltava_remote::pack::PartitionKey;
use vltava_remote::runtime::{Interrupted, Runtime};

use super::error::RestoreError;

/// Bounds of the pause before a step is retried. It doubles with each failure without progress.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// This node's part in a restore.
#[derive(Default)]
pub struct Restores {
    pub(super) loader: OnceLock<Arc<Loader>>,
    /// If the service panics after this is set, only a restart of the node can continue the load.
    pub(super) has_opened_logs: AtomicBool,
    pub(super) is_loaded: AtomicBool,
    /// The shards whose transactions have ended, among those that this node leads.
    pub(super) settled: Mutex<Vec<PartitionIndex>>,
    /// The partitions that this node has found to need no source any more.
    pub(super) copied: Mutex<BTreeSet<PartitionKey>>,
    pub(super) copy_error: Mutex<Option<String>>,
    /// The error of the current step, and the bytes that were loaded then.
    failure: Mutex<Option<(String, u64)>>,
    /// Work on the logs holds the read lock.
    is_stopped: Arc<RwLock<bool>>,
}

impl Restores {
    /// Why this node makes no progress. The text may name topics and the URL.
    pub fn error(&self) -> Option<String> {
        let (error, loaded) = self.failure.lock().clone()?;
        // The next attempt may run for hours, so new progress ends the failure. A repeated base is not new.
        (self.progress().0 <= loaded).then_some(error)
    }

    /// Blocks until the current write has ended, and prevents further ones. Call it before the logs close.
    pub fn stop(&self) {
        if self.is_stopped.is_locked() {
            tracing::info!(
                "waiting for a step of the restore; the verification of a large log takes long"
            );
        }
        *self.is_stopped.write() = true;
    }

    /// The bytes that are loaded, and those to load in total, once that is known.
    pub(super) fn bytes(&self) -> Option<(u64, u64)> {
        let (loaded, total) = self.progress();
        (total > 0 || self.is_loaded.load(Ordering::Relaxed)).then_some((loaded, total))
    }

    fn progress(&self) -> (u64, u64) {
        self.loader.get().map_or((0, 0), |loader| loader.progress())
    }

    /// Repeats a step until it succeeds, or its error is [final](RestoreError::is_final).
    pub(super) async fn retry<T, F>(&self, step: impl Fn() -> F) -> Result<T, RestoreError>
    where
        F: Future<Output = Result<T, RestoreError>>,
    {
        let mut pause = PAUSE_MIN;
        loop {
            let (loaded, _) = self.progress();
            match step().await {
                Err(error) if !error.is_final() => self.note_failure(&error),
                result => {
                    *self.failure.lock() = None;
                    return result;
                }
            }
            if self.progress().0 > loaded {
                pause = PAUSE_MIN;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    pub(super) fn note_failure(&self, error: &RestoreError) {
        let will_retry = !error.is_final();
        let error = error.with_remedy();
        tracing::error!(%error, will_retry, "cannot continue the restore");
        *self.failure.lock() = Some((error, self.progress().0));
    }

    /// Runs work on the logs on a thread that may block, unless the node has stopped.
    pub(super) fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Interrupted>> {
        let is_stopped = self.is_stopped.clone();
        let done = tasks::spawn_blocking(move || {
            let is_stopped = is_stopped.read();
            (!*is_stopped).then(work)
        });
        Box::pin(async move { done.await.ok().flatten().ok_or(Interrupted) })
    }
}

#[async_trait]
impl Runtime for Restores {
    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    async fn unblock(&self, work: Box<dyn FnOnce() + Send>) {
        // The caller notices if the work has no result.
        let _ = self.run_blocking(work).await;
    }
}

impl fmt::Debug for Restores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Restores").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}
