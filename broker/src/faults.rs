//! The faults with which a test starts a node.
//!
//! **Invariant:** no option, key or environment variable of `vltava serve` or of an embedded broker leads
//! here. Only `dev_node` and the programs of the tests create anything but the default.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use vltava_base::clock::Clock;
use vltava_kafka::handlers::faults::RequestFaults;
use vltava_node::log_dir::observed::{DiskCall, ObservedDisk, Observer};
use vltava_storage::disk::Disk;

type WrapDisk = fn(Arc<dyn Disk>) -> Arc<dyn Disk>;

/// What a test makes a node believe about its machine, and does to its requests.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    /// The node's clock, which may be ahead.
    pub clock: Arc<Clock>,
    /// Replaces the kernel's boot id, as after a power failure.
    pub boot_id: Option<String>,
    /// While this is true, the disk is full.
    pub is_disk_full: Option<Arc<AtomicBool>>,
    /// Has the logs instead of the data directory, which must exist for the other files.
    pub simulated_disk: Option<Arc<dyn Disk>>,
    /// Returns the disk that the node gets instead of its own.
    pub wrap_disk: Option<WrapDisk>,
    /// Intercepts the requests of Kafka clients.
    pub requests: Option<Arc<RequestFaults>>,
}

impl Faults {
    /// The disk that the node gets instead of `disk`.
    pub(crate) fn disk(&self, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        let disk = match self.wrap_disk {
            Some(wrap) => wrap(disk),
            None => disk,
        };
        match self.is_disk_full.clone() {
            None => disk,
            Some(is_full) => ObservedDisk::wrap(disk, Arc::new(Fullness(is_full))),
        }
    }
}

/// Makes a disk full while it is true. The reserve never runs out.
#[derive(Debug)]
struct Fullness(Arc<AtomicBool>);

impl Observer for Fullness {
    fn observe<T>(&self, _: DiskCall, call: impl FnOnce() -> T) -> T {
        call()
    }

    fn is_full(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
