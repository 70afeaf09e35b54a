//! The store of the backups: a directory for each cluster of a round.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use tempfile::TempDir;

use crate::harness::{BrokerOptions, Tested, paths};

const SETTINGS: [(&str, &str); 3] = [
    // All nodes and clients share one machine, which may be busy.
    ("backup.freeze.max.ms", "2000"),
    ("backup.interval.ms", "5000"),
    // The first generation expires after twice this time, which must be less than that between two restores.
    ("backup.retention.ms", "60000"),
];

pub(super) struct Store {
    root: TempDir,
    /// The number of the current cluster, from 1.
    cluster: AtomicUsize,
}

impl Store {
    pub(super) fn new() -> Tested<Self> {
        let store = Self { root: paths::fresh("store")?, cluster: AtomicUsize::new(0) };
        store.add_cluster()?;
        Ok(store)
    }

    /// Creates the directory of the next cluster.
    pub(super) fn add_cluster(&self) -> Tested {
        self.cluster.fetch_add(1, Ordering::Relaxed);
        Ok(fs::create_dir(self.url())?)
    }

    /// The `store.url` of the current cluster.
    pub(super) fn url(&self) -> String {
        format!("{}/{}", self.root.path().display(), self.cluster.load(Ordering::Relaxed))
    }

    /// Makes a node of the current cluster write its backups here.
    pub(super) fn configure(&self, options: BrokerOptions) -> BrokerOptions {
        let root = self.root.path().display().to_string();
        let options = options.set("store.url", &self.url()).set("store.restore.urls", &root);
        SETTINGS.iter().fold(options, |options, (key, value)| options.set(key, value))
    }

    /// Removes the directory for a while, like a lost mount.
    pub(super) fn fail_during(&self, meanwhile: impl FnOnce() -> Tested) -> Tested {
        let hidden = self.root.path().join("hidden");
        fs::rename(self.url(), &hidden)?;
        meanwhile()?;
        Ok(fs::rename(hidden, self.url())?)
    }

    /// Moves all backups to a path that outlasts the run.
    pub(super) fn save(&self, path: &Path) -> Tested {
        if path.exists() {
            fs::remove_dir_all(path)?;
        }
        Ok(fs::rename(self.root.path(), path)?)
    }
}
