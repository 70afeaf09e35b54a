//! Periodically reads all logs and verifies their checksums. Disks lose bits silently, and in data that is
//! rarely read, the damage would only be noticed when the last intact replica is gone.

use std::sync::Arc;
use std::time::Duration;

use crate::partition::damage::scan;
use crate::{Node, tasks};

/// The pause after each mebibyte: at most 10 MiB per second.
const PAUSE: Duration = Duration::from_millis(100);

/// The background task that verifies the checksums of this node's logs. Dropping this stops the scrubber.
#[derive(Debug)]
pub struct Scrubber(tokio::task::JoinHandle<()>);

impl Scrubber {
    /// Starts the scrubber. It pauses for `log.scrub.interval.ms` before each round.
    pub fn start(node: &Arc<Node>) -> Self {
        let every = Duration::from_millis(node.config.log_scrub_interval_ms.unsigned_abs());
        let node = Arc::clone(node);
        Self(tasks::spawn(async move {
            loop {
                tokio::time::sleep(every).await;
                for partition in node.partitions.all() {
                    scan(&Arc::downgrade(&partition), PAUSE).await;
                }
            }
        }))
    }
}

impl Drop for Scrubber {
    fn drop(&mut self) {
        self.0.abort();
    }
}
