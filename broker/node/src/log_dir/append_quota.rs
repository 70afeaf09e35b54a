//! Backpressure of a disk: appends wait before they take a partition's lock. This bounds both the flusher's
//! queue and the data that page-cache topics have only in memory.
//!
//! For page-cache topics, only the file parts that are queued for write-back count. Each log has one more
//! incomplete part, which the kernel writes at its own pace.

use std::sync::Arc;

use tokio::sync::Notify;
use vltava_storage::disk::Disk;
use vltava_storage::flusher::FlushQueue;
use vltava_storage::log::Durability;

/// The maximum bytes in the flusher's queue before appends wait.
pub const QUEUED_BYTES_MAX: u64 = 128 << 20;
/// The maximum bytes of page-cache topics that await write-back before appends wait: about a second of a fast
/// disk.
pub const UNWRITTEN_BYTES_MAX: u64 = 1 << 30;

/// The remaining append capacity of one disk.
#[derive(Debug)]
pub struct AppendQuota {
    disk: Arc<dyn Disk>,
    queue: Arc<FlushQueue>,
    freed: Notify,
}

impl AppendQuota {
    /// Creates the quota for `disk` and its flusher's `queue`.
    pub fn new(disk: Arc<dyn Disk>, queue: Arc<FlushQueue>) -> Arc<Self> {
        Arc::new(Self { disk, queue, freed: Notify::new() })
    }

    /// Whether the disk is full, except for the space reserved for the broker's own writes.
    pub fn is_exhausted(&self) -> bool {
        self.disk.is_short()
    }

    /// Whether the disk was taken out of service.
    pub fn is_disk_failed(&self) -> bool {
        self.queue.is_poisoned()
    }

    /// Waits until `bytes` more may be appended. An empty queue always accepts one batch, however large.
    /// Cancel-safe.
    pub async fn available(&self, bytes: usize, durability: Durability) {
        loop {
            let freed = self.freed.notified();
            if self.has(bytes, durability) {
                return;
            }
            freed.await;
        }
    }

    /// Whether `bytes` more may be appended now.
    pub fn has(&self, bytes: usize, durability: Durability) -> bool {
        let (waiting, most) = match durability {
            Durability::Fsync => (self.queue.queued_bytes(), QUEUED_BYTES_MAX),
            Durability::PageCache => (self.queue.unwritten_bytes(), UNWRITTEN_BYTES_MAX),
        };
        waiting == 0 || waiting + bytes as u64 <= most || self.queue.is_poisoned()
    }

    /// A flush round ended, or something was written back.
    pub fn freed(&self) {
        self.freed.notify_waiters();
    }
}
