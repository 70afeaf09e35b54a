//! Ends the waits for work on a disk that hangs, so that the node can still report that and send alerts.
//!
//! A thread that is blocked in the kernel cannot be canceled. So the work continues, and its caller must
//! limit the number of threads.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::timeout;
use vltava_base::tasks::spawn_blocking;
use vltava_node::log_dir::health::BLOCKED_AFTER;

use super::{Collector, QUERY_TIMEOUT};

/// How often the disk is checked, once the work has taken [`BLOCKED_AFTER`].
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

// A node must respond to another one even if its disk hangs.
const _: () =
    assert!(BLOCKED_AFTER.as_millis() + CHECK_INTERVAL.as_millis() < QUERY_TIMEOUT.as_millis());

/// Lets one thread at a time write a file.
pub(super) type Writer = Arc<Mutex<()>>;

impl Collector {
    /// Waits for `work`, however long it takes while the disk makes progress. Returns `None` otherwise.
    pub async fn unless_disk_hangs<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let mut wait = BLOCKED_AFTER;
        loop {
            if let Ok(result) = timeout(wait, work.as_mut()).await {
                return Some(result);
            }
            if self.shared.node.partitions.log_dir().health().is_blocked() {
                return None;
            }
            wait = CHECK_INTERVAL;
        }
    }

    /// Runs `work` on a thread that may block, after the earlier work of `writer`. Errors: it has panicked,
    /// or the disk hangs. In the second case, it may still run to its end.
    pub(super) async fn write<T: Send + 'static>(
        &self,
        writer: &Writer,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let written = self.unless_disk_hangs(async {
            let turn = Arc::clone(writer).lock_owned().await;
            let work = move || {
                let _turn = turn;
                work()
            };
            spawn_blocking(work).await
        });
        let hangs = || io::Error::new(io::ErrorKind::TimedOut, "the disk does not respond");
        Ok(written.await.ok_or_else(hangs)??)
    }
}
