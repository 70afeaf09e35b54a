//! The faults with which a test starts a node.
//!
//! **Invariant:** no option, key or environment variable of `vltava serve` or of an embedded broker leads
//! here. Only `dev_node` and the programs of the tests create anything but the default.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use vltava_base::clock::Clock;
use vltava_kafka::handlers::faults::RequestFaults;
use vltava_storage::disk::pacer::Pacer;
use vltava_storage::disk::{Disk, DiskFile, LogsMax};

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
            Some(is_full) => Arc::new(FillableDisk { disk, is_full }),
        }
    }
}

/// A disk that can report that only its reserve is left. The reserve never runs out.
#[derive(Debug)]
struct FillableDisk {
    disk: Arc<dyn Disk>,
    is_full: Arc<AtomicBool>,
}

impl FillableDisk {
    fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default would bypass the wrapped disk")]
impl Disk for FillableDisk {
    fn is_short(&self) -> bool {
        self.is_full() || self.disk.is_short()
    }

    fn is_tight(&self) -> bool {
        self.is_full() || self.disk.is_tight()
    }

    fn free_bytes(&self) -> u64 {
        if self.is_full() { 0 } else { self.disk.free_bytes() }
    }

    fn create(&self, path: &Path, capacity: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.create(path, capacity)
    }

    fn open(&self, path: &Path, capacity: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path, capacity)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.hard_link(from, to)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn keep_reserve(&self) -> io::Result<()> {
        self.disk.keep_reserve()
    }

    fn room(&self) -> Option<LogsMax> {
        self.disk.room()
    }

    fn keep_room(&self) -> io::Result<()> {
        self.disk.keep_room()
    }

    fn pacer(&self) -> Option<&Pacer> {
        self.disk.pacer()
    }

    fn sync_many(&self, files: &[Arc<dyn DiskFile>], dirs: &[PathBuf]) -> io::Result<()> {
        self.disk.sync_many(files, dirs)
    }
}
