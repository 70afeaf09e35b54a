//! The store of a round, with a prefix for each of its clusters: a directory, or with tiering an S3 bucket
//! whose objects are encrypted.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use tempfile::TempDir;

use crate::harness::s3::{CREDENTIALS, Fault, Proxy, Server};
use crate::harness::{BrokerOptions, Tested, paths};

const SETTINGS: [(&str, &str); 3] = [
    // All nodes and clients share one machine, which may be busy.
    ("backup.freeze.max.ms", "2000"),
    ("backup.interval.ms", "5000"),
    // The first generation expires after twice this time, which must be less than that between two restores.
    ("backup.retention.ms", "60000"),
];

pub(super) struct Store {
    place: Place,
    /// The URL under which all clusters are.
    root: String,
    /// The number of the current cluster, from 1.
    cluster: AtomicUsize,
}

enum Place {
    Directory(TempDir),
    /// Only the nodes use the proxy. The directory has the key.
    Bucket(Server, Proxy, TempDir),
}

impl Store {
    pub(super) fn new(is_bucket: bool) -> Tested<Self> {
        let (root, place) = if is_bucket {
            let server = Server::start()?;
            let proxy = Proxy::start(&server)?;
            let keys = paths::fresh("keys")?;
            fs::write(key_file(&keys), "the key of the chaos test, which is no secret")?;
            (server.create_store()?, Place::Bucket(server, proxy, keys))
        } else {
            let dir = paths::fresh("store")?;
            (dir.path().display().to_string(), Place::Directory(dir))
        };
        let store = Self { place, root, cluster: AtomicUsize::new(0) };
        store.add_cluster()?;
        Ok(store)
    }

    pub(super) fn is_bucket(&self) -> bool {
        matches!(self.place, Place::Bucket(..))
    }

    /// Prepares the prefix of the next cluster.
    pub(super) fn add_cluster(&self) -> Tested {
        self.cluster.fetch_add(1, Ordering::Relaxed);
        if !self.is_bucket() {
            fs::create_dir(self.url())?;
        }
        Ok(())
    }

    /// The `store.url` of the current cluster.
    pub(super) fn url(&self) -> String {
        format!("{}/{}", self.root, self.cluster.load(Ordering::Relaxed))
    }

    /// The environment with which a command can read the store.
    pub(super) fn variables(&self) -> Vec<(&'static str, String)> {
        let Place::Bucket(server, _, keys) = &self.place else { return Vec::new() };
        let credentials = CREDENTIALS.map(|(name, value)| (name, value.to_owned()));
        credentials
            .into_iter()
            .chain([("AWS_ENDPOINT", server.endpoint()), ("VLTAVA_STORE_KEY_FILE", key_file(keys))])
            .collect()
    }

    /// Makes a node of the current cluster use this store.
    pub(super) fn configure(&self, options: BrokerOptions) -> BrokerOptions {
        let mut options =
            options.set("store.url", &self.url()).set("store.restore.urls", &self.root);
        if let Place::Bucket(_, proxy, _) = &self.place {
            options = options.set("store.endpoint", &proxy.endpoint);
            options =
                CREDENTIALS.iter().fold(options, |it, (name, value)| it.environment(name, value));
        }
        SETTINGS.iter().fold(options, |options, (key, value)| options.set(key, value))
    }

    /// Gives a node the key of a bucket.
    pub(super) fn encrypt(&self, options: BrokerOptions) -> BrokerOptions {
        let Place::Bucket(_, _, keys) = &self.place else { return options };
        options.set("store.key.file", &key_file(keys))
    }

    /// Makes a bucket accept writes without a response, until the next outage. That leaves unused objects.
    pub(super) fn lose_responses(&self) {
        if let Place::Bucket(_, proxy, _) = &self.place {
            proxy.set(Some(Fault::PutResponsesLost));
        }
    }

    /// Makes the store unreachable for a while. A directory disappears, like a lost mount.
    pub(super) fn fail_during(&self, meanwhile: impl FnOnce() -> Tested) -> Tested {
        match &self.place {
            Place::Directory(root) => {
                let hidden = root.path().join("hidden");
                fs::rename(self.url(), &hidden)?;
                meanwhile()?;
                Ok(fs::rename(hidden, self.url())?)
            }
            Place::Bucket(_, proxy, _) => {
                proxy.set(Some(Fault::Down));
                meanwhile().map(|()| proxy.set(None))
            }
        }
    }

    /// Checks that the nodes of a round with tiering have downloaded remote segments.
    pub(super) fn check_downloads(&self) -> Tested {
        let Place::Bucket(_, proxy, _) = &self.place else { return Ok(()) };
        let requests = proxy.segment_requests();
        println!("        requests for remote segments: {requests:?}");
        if requests.contains_key("GET") {
            Ok(())
        } else {
            Err("no record was read from the store".into())
        }
    }

    /// Moves all files to a path that outlasts the run.
    pub(super) fn save(&self, path: &Path) -> Tested {
        if path.exists() {
            fs::remove_dir_all(path)?;
        }
        let files = match &self.place {
            Place::Directory(root) => Some(root.path()),
            Place::Bucket(server, ..) => server.directory(),
        };
        Ok(files.map_or(Ok(()), |files| fs::rename(files, path))?)
    }
}

fn key_file(dir: &TempDir) -> String {
    dir.path().join("store.key").display().to_string()
}
