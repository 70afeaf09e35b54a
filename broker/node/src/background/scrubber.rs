//! Periodically reads all logs and verifies their checksums. Disks lose bits silently, and in data that is
//! rarely read, the damage would only be noticed when the last intact replica is gone.

use std::sync::Arc;
use std::time::Duration;

use vltava_storage::ids::LogIndex;
use vltava_storage::log::ReadError;

use crate::partition::Partition;
use crate::{Node, tasks};

/// How much to read at a time, and the pause after it: at most 10 MiB per second.
const READ_BYTES: u64 = 1 << 20;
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
                    scrub(partition).await;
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

async fn scrub(partition: Arc<Partition>) {
    // Later records are left to the next round. Otherwise, a busy partition would never be finished.
    let (mut next, end) = (LogIndex(0), partition.view().committed);
    while next <= end {
        let read = partition.clone();
        let read = tasks::spawn_blocking(move || check(&read, next));
        match read.await {
            Ok(Ok(Some(checked))) => next = checked.next(),
            Ok(Err(damage @ ReadError::Damaged { .. })) => {
                return partition.on_damaged_records(&damage.to_string());
            }
            // The partition is complete, or was deleted meanwhile. A failed disk is detected elsewhere.
            _ => return,
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Reads a whole log, and returns the first error, if any.
pub fn damage_of(partition: &Partition) -> Option<ReadError> {
    let mut next = LogIndex(0);
    loop {
        match check(partition, next) {
            Ok(Some(checked)) => next = checked.next(),
            Ok(None) => return None,
            Err(damage) => return Some(damage),
        }
    }
}

/// Reads some batches, which verifies their checksums. Returns the index of the last one, if there are any.
fn check(partition: &Partition, from: LogIndex) -> Result<Option<LogIndex>, ReadError> {
    let view = partition.view();
    let range = from.max(view.first_index)..view.committed.next();
    if range.is_empty() {
        return Ok(None);
    }
    let batches = view.batches(range, READ_BYTES)?;
    Ok(batches.last().map(|(index, ..)| *index))
}
