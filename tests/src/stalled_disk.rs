//! Delays or blocks the calls of a node to its real disk.
//!
//! A test and the node share a directory. While it has a file with the name of a kind of call, such as
//! `Sync`, each of these calls waits for the milliseconds in that file, or until the file is gone. Files that
//! the node does not reach through its [`Disk`], such as checkpoints, are not affected.
#![allow(clippy::disallowed_methods, reason = "tests of real processes use real files and clocks")]

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tempfile::TempDir;
pub use vltava_node::log_dir::observed::DiskCall;
use vltava_node::log_dir::observed::{ObservedDisk, Observer};
use vltava_storage::disk::Disk;

use crate::harness::{BrokerOptions, Tested, paths};

/// The environment variable that names the directory.
pub(crate) const STALLS_DIR: &str = "VLTAVA_STALLS_DIR";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What happens to each call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    Delay {
        ms: u64,
    },
    /// It waits until the stall ends.
    Block,
}

/// The test's control over the disk of one node.
#[derive(Debug)]
pub struct DiskControl(TempDir);

/// A stall, which ends when this is dropped.
#[derive(Debug)]
pub struct Stall(PathBuf);

impl DiskControl {
    pub fn new() -> Tested<Self> {
        Ok(Self(paths::fresh("stalls")?))
    }

    /// Lets this control the disk of a node, which must run one of the tests' own programs.
    pub fn attach(&self, options: BrokerOptions) -> BrokerOptions {
        options.environment(STALLS_DIR, &self.0.path().to_string_lossy())
    }

    /// Makes all calls of a kind wait that begin from now on.
    pub fn stall(&self, calls: DiskCall, wait: Wait) -> Tested<Stall> {
        let path = self.0.path().join(format!("{calls:?}"));
        let ms = match wait {
            Wait::Delay { ms } => ms,
            Wait::Block => u64::MAX,
        };
        std::fs::write(&path, ms.to_string())?;
        Ok(Stall(path))
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        // If the directory is gone, so is the stall.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// The disk of this process, with the stalls of the test if its environment names a directory.
pub(crate) fn wrap(disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
    match std::env::var_os(STALLS_DIR) {
        Some(directory) => ObservedDisk::wrap(disk, Arc::new(Stalls(directory.into()))),
        None => disk,
    }
}

/// The node's side of a [`DiskControl`].
#[derive(Debug)]
struct Stalls(PathBuf);

impl Observer for Stalls {
    fn observe<T>(&self, kind: DiskCall, call: impl FnOnce() -> T) -> T {
        let path = self.0.join(format!("{kind:?}"));
        let begun = Instant::now();
        let wait_ms = || std::fs::read_to_string(&path).ok()?.parse::<u128>().ok();
        while wait_ms().is_some_and(|ms| begun.elapsed().as_millis() < ms) {
            std::thread::sleep(POLL_INTERVAL);
        }
        call()
    }
}
