//! The object store: a bucket of S3, GCS or Azure, or a directory. Commands also use it without a node.
//!
//! All requests run on the store's own threads, and have deadlines. So a store that is slow or hangs takes no
//! thread from the clients, and does not prevent a stop. No error or log line contains credentials.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;
use vltava_base::resources::FixedPool;
use vltava_base::telemetry::metrics::StoreMetrics;
use vltava_client::http::outbound;
pub use vltava_metadata::config::store::{StoreConfig, StoreUrl, parse_endpoint};
use vltava_protocol::ids::StoreKeyId;
use vltava_remote::encryption::Keyring;
pub use vltava_remote::encryption::Keys;
pub use vltava_remote::key_choice;
use vltava_remote::names::{BACKUP, Serial};
use vltava_remote::store::{CLUSTER, NAME_BYTES_MAX, OBJECT_BYTES_MAX, Page, Store, StoreError};
use vltava_security::secrets::{self, SecretError};

use self::bucket::Bucket;
use self::directory::Directory;
use self::http::Http;
pub use self::threads::Threads;

mod bucket;
mod directory;
mod http;
mod threads;

/// The number of threads for requests.
const THREADS: usize = 2;
/// The maximum number of entries in a listing.
const LISTED_MAX: usize = 2_000_000;
/// The maximum number of prefixes that are searched for a cluster.
const CANDIDATES_MAX: usize = 100;
/// The maximum number of keys. An old key is needed for as long as its objects exist.
const KEYS_MAX: usize = 1_000;
/// The time limit of a request without data.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The slowest transfer that does not time out.
const BYTES_PER_SECOND_MIN: u64 = 128 << 10;

/// Opens stores, and has the resources that they use together.
pub struct ObjectStores {
    /// Uploads and loads also run on these.
    pub threads: Threads,
    /// Those of `store.key.file`.
    pub keys: Keys,
    config: StoreConfig,
    /// The environment, which includes the credentials.
    variables: Vec<(String, String)>,
    metrics: StoreMetrics,
    file_operations: Arc<Semaphore>,
}

impl ObjectStores {
    /// Takes the credentials from the environment. It does no I/O, and starts no thread.
    pub fn new(config: StoreConfig, keys: Keys, metrics: StoreMetrics) -> Arc<Self> {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self::with_variables(config, keys, metrics, variables.collect())
    }

    /// Takes the credentials from `variables` instead of the environment.
    pub fn with_variables(
        config: StoreConfig,
        keys: Keys,
        metrics: StoreMetrics,
        variables: Vec<(String, String)>,
    ) -> Arc<Self> {
        let file_operations =
            Arc::new(Semaphore::new(FixedPool::StoreFileOperations.limits(1).total));
        Arc::new(Self {
            threads: Threads::background("store", THREADS),
            keys,
            config,
            variables,
            metrics,
            file_operations,
        })
    }

    /// Returns the prefix of a cluster in `store.url`.
    pub fn own_url(&self, cluster_id: &str) -> Result<StoreUrl, StoreError> {
        let url = self.config.url.as_ref().ok_or_else(|| failed("store.url is not set"))?;
        url.join(cluster_id).map_err(failed)
    }

    /// Parses the source of a restore, and rejects it unless it is under one of `store.restore.urls`.
    pub fn restore_url(&self, text: &str) -> Result<StoreUrl, StoreError> {
        let url = text.parse::<StoreUrl>().map_err(failed)?;
        if !self.config.restore_urls.iter().any(|allowed| url.is_under(allowed)) {
            return Err(failed(format!(
                "{url} is not under any URL in store.restore.urls; add it on each node of the new \
                 cluster, and restart them"
            )));
        }
        Ok(url)
    }

    /// Returns the store at the prefix of one cluster, without any I/O. Keep it: it caches credentials.
    pub fn open(self: &Arc<Self>, url: &StoreUrl) -> Arc<dyn Store> {
        Arc::new(Prefix::new(self, url))
    }

    /// Like [`Self::open`], for a URL that must be under one of `store.restore.urls`.
    pub fn open_source(self: &Arc<Self>, url: &str) -> Result<Arc<dyn Store>, StoreError> {
        Ok(self.open(&self.restore_url(url)?))
    }

    /// Returns `url` if it is the prefix of a cluster, and otherwise the prefix of the only cluster in it.
    pub async fn resolve(self: &Arc<Self>, url: &StoreUrl) -> Result<StoreUrl, StoreError> {
        let prefix = Prefix::new(self, url);
        if prefix.has_cluster("").await? {
            return Ok(url.clone());
        }
        let children = prefix.children("").await?;
        if children.len() > CANDIDATES_MAX {
            return Err(failed(format!(
                "{url} has too many entries; append the id of a cluster to it"
            )));
        }
        let mut clusters = Vec::new();
        for child in children {
            if prefix.has_cluster(&format!("{child}/")).await? {
                clusters.push(child);
            }
        }
        match clusters.as_slice() {
            [] => Err(failed(format!(
                "{url} has no backup; use the store.url of the original cluster"
            ))),
            [id] => url.join(id).map_err(failed),
            ids => Err(failed(format!(
                "{url} has the backups of several clusters; append one of these ids to it: {}",
                ids.join(", ")
            ))),
        }
    }

    /// Returns the prefixes in `store.url` that may have the backup of a cluster.
    pub async fn neighbors(self: &Arc<Self>) -> Result<Vec<StoreUrl>, StoreError> {
        let Some(url) = &self.config.url else { return Ok(Vec::new()) };
        let children = Prefix::new(self, url).children("").await?;
        if children.len() > CANDIDATES_MAX {
            return Err(failed(format!(
                "{url} has too many entries to search it for other clusters"
            )));
        }
        children.iter().map(|child| url.join(child).map_err(failed)).collect()
    }

    fn backend(&self, url: &StoreUrl) -> Result<Arc<dyn Store>, StoreError> {
        let Some((provider, name)) = url.bucket() else {
            return Ok(Arc::new(Directory::new(url, self.file_operations.clone())));
        };
        // The server of `store.url` must not receive the credentials for another provider.
        let own = self.config.url.as_ref().and_then(StoreUrl::bucket);
        let endpoint =
            self.config.endpoint.as_deref().filter(|_| own.is_none_or(|it| it.0 == provider));
        let tls = outbound::tls(self.config.ca_file.as_deref());
        let http =
            Http::new(tls.map_err(|error| failed(format!("cannot use the CA file {error}")))?);
        Ok(Arc::new(Bucket::new(provider, name, url.prefix(), endpoint, &self.variables, http)?))
    }
}

/// Reads the keys of a configuration, which need not name a file. It blocks on the disk. A line `lost ID`
/// declares that a key will not return.
pub fn read_keys(config: &StoreConfig) -> Result<Keys, SecretError> {
    let Some(path) = &config.key_file else { return Ok(Keys::default()) };
    let content = std::fs::read(path)?;
    let mut lost = Vec::new();
    let mut lines: Vec<&[u8]> = content.split(|byte| *byte == b'\n').collect();
    for line in &mut lines {
        let id = str::from_utf8(line).ok().and_then(|line| line.trim().strip_prefix("lost "));
        if let Some(id) = id.and_then(|id| u32::from_str_radix(id, 16).ok()) {
            lost.push(StoreKeyId(id));
            *line = b"";
        }
    }
    let secrets = secrets::parse_up_to(&lines.join(&b'\n'), KEYS_MAX)?;
    Ok(Keys::new(secrets.iter().map(|secret| secret.derive(b"vltava store key 1")))
        .with_lost(&lost))
}

impl fmt::Debug for ObjectStores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectStores").field("config", &self.config).finish_non_exhaustive()
    }
}

/// The objects under one URL. It checks the arguments and the results of a bucket or a directory.
#[derive(Clone, Debug)]
struct Prefix {
    stores: Arc<ObjectStores>,
    url: StoreUrl,
    backend: Arc<OnceLock<Arc<dyn Store>>>,
}

impl Prefix {
    fn new(stores: &Arc<ObjectStores>, url: &StoreUrl) -> Self {
        Self { stores: stores.clone(), url: url.clone(), backend: Arc::default() }
    }

    /// Whether `path`, which is empty or ends in a slash, is the prefix of a cluster. A generation suffices,
    /// so a backup stays usable if the object `cluster` is lost or archived.
    async fn has_cluster(&self, path: &str) -> Result<bool, StoreError> {
        let generations = self.children(&format!("{path}{BACKUP}")).await;
        if generations.as_ref().is_ok_and(|all| all.iter().any(|it| Serial::parse(it).is_some())) {
            return Ok(true);
        }
        // The response to a HEAD request does not say why it has failed.
        let marker = format!("{path}{CLUSTER}");
        match self.get(&marker, Some(0..1)).await {
            Err(StoreError::NotFound(_)) => generations.map(|_| false),
            // An empty object has no such range, and an archived one cannot be read.
            Err(_) if generations.is_ok() && self.head(&marker).await.is_ok() => Ok(true),
            result => result.map(|_| true),
        }
    }

    /// Runs a request on the store's threads, and counts it.
    fn request<'a, T, F>(
        &'a self,
        verb: &'a str,
        name: &'a str,
        work: impl FnOnce(Arc<dyn Store>, String) -> F + Send + 'static,
    ) -> BoxFuture<'a, Result<T, StoreError>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        let prefix = self.clone();
        let owned = name.to_owned();
        let task: BoxFuture<'static, Result<T, StoreError>> = Box::pin(async move {
            let request = work(prefix.backend()?, owned);
            request.await
        });
        Box::pin(async move {
            let result = self.stores.threads.run(task).await.flatten();
            let metrics = &self.stores.metrics;
            match &result {
                Ok(_) => metrics.succeeded.inc(),
                Err(StoreError::NotFound(_)) => metrics.not_found.inc(),
                Err(StoreError::Failed(cause)) => {
                    metrics.failed.inc();
                    let url = self.url.to_string();
                    return Err(failed(format!(
                        "cannot {verb} {}/{name}: {cause}",
                        url.trim_end_matches('/')
                    )));
                }
            };
            result
        })
    }

    /// A failure is not cached, since a file with credentials may appear later.
    fn backend(&self) -> Result<Arc<dyn Store>, StoreError> {
        if let Some(backend) = self.backend.get() {
            return Ok(backend.clone());
        }
        let backend = self.stores.backend(&self.url)?;
        Ok(self.backend.get_or_init(|| backend).clone())
    }
}

#[async_trait]
impl Store for Prefix {
    async fn put(&self, name: &str, data: Bytes) -> Result<(), StoreError> {
        check_name(name)?;
        check_size(data.len() as u64)?;
        self.request("write", name, |it, name| async move { it.put(&name, data).await }).await
    }

    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        check_name(name)?;
        if range.as_ref().is_some_and(Range::is_empty) {
            return Err(failed(format!("cannot read an empty range of {name}")));
        }
        let request = self.request("read", name, |backend, name| async move {
            let data = backend.get(&name, range.clone()).await?;
            if range.is_some_and(|range| range.end - range.start != data.len() as u64) {
                return Err(failed("the object is shorter than expected"));
            }
            Ok(data)
        });
        request.await
    }

    async fn head(&self, name: &str) -> Result<u64, StoreError> {
        check_name(name)?;
        self.request("read", name, |it, name| async move { it.head(&name).await }).await
    }

    async fn list(&self, prefix: &str) -> Result<BTreeMap<String, u64>, StoreError> {
        prefix.split_terminator('/').try_for_each(check_name)?;
        let request = self.request("list", prefix, |backend, prefix| async move {
            let mut objects = backend.list(&prefix).await?;
            // Other programs leave markers of folders, and files such as `.DS_Store`.
            objects.retain(|name, _| name.starts_with(&prefix) && is_name(name));
            Ok(objects)
        });
        request.await
    }

    async fn list_page(&self, prefix: &str, token: Option<String>) -> Result<Page, StoreError> {
        prefix.split_terminator('/').try_for_each(check_name)?;
        let request =
            self.request(
                "list",
                prefix,
                |it, prefix| async move { it.list_page(&prefix, token).await },
            );
        let mut page = request.await?;
        page.objects.retain(|name, _| name.starts_with(prefix) && is_name(name));
        Ok(page)
    }

    async fn children(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
        prefix.split_terminator('/').try_for_each(check_name)?;
        let request =
            self.request("list", prefix, |it, prefix| async move { it.children(&prefix).await });
        let mut children = request.await?;
        children.retain(|child| is_name(child));
        children.sort_unstable();
        Ok(children)
    }

    async fn delete(&self, name: &str) -> Result<(), StoreError> {
        check_name(name)?;
        match self.request("delete", name, |it, name| async move { it.delete(&name).await }).await {
            Err(StoreError::NotFound(_)) => Ok(()),
            result => result,
        }
    }

    fn keyring(&self) -> Keyring {
        Keyring { keys: self.stores.keys.clone(), cluster_id: self.url.last().into() }
    }
}

/// A random number for the name of an object.
pub(crate) fn random() -> u64 {
    // Each half has a few fixed bits, at different positions.
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    high ^ low
}

fn is_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"/-_.=+:".contains(&it))
        && name.split('/').all(|it| !it.is_empty() && !it.starts_with('.'))
}

/// Names also come from manifests, and must not lead out of the prefix.
fn check_name(name: &str) -> Result<(), StoreError> {
    if is_name(name) {
        return Ok(());
    }
    let start: String = name.chars().take(NAME_BYTES_MAX).collect();
    Err(failed(format!("invalid object name {start:?}")))
}

fn check_size(bytes: u64) -> Result<(), StoreError> {
    if bytes > OBJECT_BYTES_MAX {
        return Err(failed(format!(
            "an object has {bytes} bytes, and the limit is {OBJECT_BYTES_MAX}"
        )));
    }
    Ok(())
}

fn transfer_timeout(bytes: u64) -> Duration {
    REQUEST_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)
}

fn failed(cause: impl Into<String>) -> StoreError {
    StoreError::Failed(cause.into())
}

#[cfg(test)]
mod tests;
