//! `vltava mirror`: copies topics from a running Kafka cluster with their offsets, and the positions of its
//! consumer groups. Clients can then switch to this cluster and continue where they were. The other direction
//! works too, but then the offsets may differ (`renumber`).
//!
//! Three rules hold in both directions:
//!
//! - It changes nothing that it has not created. It appends only to its own copies, and to topics that have
//!   never had a record (`resume`).
//! - It never changes a setting, so it cannot shorten a retention (`settings`).
//! - It says "in sync" only of what it has verified.
//!
//! The mirror has no local state: its checkpoints are in the target, so it can be restarted at any time.
//! Workers copy the records (`work`), one task copies the positions (`groups`) and reports to the target
//! (`report`), one copies ACLs and quotas if asked (`access`), and the main task polls the source and prints
//! the progress (`monitor`).

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use vltava_client::ClientError;

pub use access::acls::{decode_acl, encode_acl};
use access::{Access, AccessStatus};
use environment::Client;
use groups::GroupStatus;
use monitor::Monitor;
use renumber::Tables;
pub use selection::Selection;
#[cfg(test)]
use tests::environment;
use work::Work;

mod access;
mod checkpoint;
mod compare;
mod copy;
#[cfg(not(test))]
mod environment;
mod groups;
mod monitor;
mod progress;
mod purge;
mod rejection;
mod renumber;
mod report;
mod resume;
mod selection;
mod settings;
#[cfg(test)]
mod tests;
mod topics;
mod work;

/// How often the end offsets of the source are read, and the positions of groups are copied.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the last copy of the positions may take when the mirror exits.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// What a mirror copies, and between which clusters. The flags are those of `vltava mirror`.
#[allow(clippy::struct_excessive_bools, reason = "they are independent flags")]
pub struct Options {
    pub source: Endpoint,
    pub target: Endpoint,
    /// Whether the target may be any Kafka cluster, and so assigns its own offsets.
    pub is_outbound: bool,
    pub topics: Selection,
    /// The groups to copy, if not all.
    pub groups: Option<Selection>,
    pub acls: bool,
    pub quotas: bool,
    pub until_in_sync: bool,
    pub json: bool,
}

/// The name of a cluster in messages, and the function that connects to it.
pub struct Endpoint {
    name: String,
    connect: Box<dyn Fn() -> Connecting + Send + Sync>,
}

type Connecting = Pin<Box<dyn Future<Output = Result<Client, ClientError>> + Send>>;

impl Endpoint {
    pub fn new<F>(name: String, connect: impl FnOnce() -> F + Clone + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Client, ClientError>> + Send + 'static,
    {
        Self { name, connect: Box::new(move || -> Connecting { Box::pin(connect.clone()()) }) }
    }
}

/// Why the mirror, or the copy of one topic, has failed.
#[derive(Debug, thiserror::Error)]
pub enum MirrorError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{0}")]
    Failed(String),
    #[error("standard output: {0}")]
    Output(std::io::Error),
}

/// A client of the source, and one of the target.
type Clients = (Client, Client);

/// The source and the target. One is this cluster, the other one may be any Kafka cluster.
struct Clusters {
    source: Endpoint,
    target: Endpoint,
    /// The offset translation, if the other cluster is the target.
    tables: Option<Tables>,
    /// The groups to copy, if not all.
    groups: Option<Selection>,
}

impl Clusters {
    /// Whether the other cluster is the target.
    fn is_outbound(&self) -> bool {
        self.tables.is_some()
    }

    async fn source(&self) -> Result<Client, ClientError> {
        (self.source.connect)().await
    }

    async fn target(&self) -> Result<Client, ClientError> {
        (self.target.connect)().await
    }

    async fn connect(&self) -> Result<Clients, ClientError> {
        let (mut source, mut target) = (self.source().await?, self.target().await?);
        // Loads the addresses of the nodes.
        source.cluster(Some(&[]), false).await?;
        target.cluster(Some(&[]), false).await?;
        Ok((source, target))
    }
}

/// Runs the mirror, and prints its progress. It ends only if it fails, or with [`Options::until_in_sync`].
pub async fn run(options: Options) -> Result<(), MirrorError> {
    let Options { source, target, topics: selection, groups, .. } = options;
    let tables = options.is_outbound.then(Tables::default);
    let clusters = Clusters { source, target, tables, groups };
    let id = async |mut client: Client| {
        Ok::<_, ClientError>(client.cluster(Some(&[]), false).await?.cluster_id)
    };
    let mut source = clusters.source().await?;
    let (from, to) = (id(clusters.source().await?).await?, id(clusters.target().await?).await?);
    if from.is_some() && from == to {
        let reason = "--from, --to and --bootstrap are addresses of the same cluster";
        return Err(MirrorError::Failed(reason.to_owned()));
    }
    let topics = selection.topics(&mut source).await?;
    if let Some(reason) = selection.missing(&topics, &clusters.source.name) {
        return Err(MirrorError::Failed(reason));
    }
    let work = Work::new(clusters);
    work.update_topics(topics);
    let mut workers = work.start();
    let group_status = Arc::new(Mutex::new(GroupStatus::default()));
    let mut groups = JoinSet::new();
    groups.spawn(report::run(work.clone(), group_status.clone()));
    let source_id = from.as_deref().unwrap_or("unknown");
    if let Some(access) = Access::new(options.acls, options.quotas, &selection, source_id) {
        *work.access.lock() = Some(AccessStatus::default());
        groups.spawn(access.run(work.clone()));
    }
    let source = Some(source);
    let monitor = Monitor { selection, work: &work, source, group_status, missing: None };
    let done = tokio::select! {
        biased;
        Some(Err(panic)) = workers.join_next() => Err(MirrorError::Failed(panic.to_string())),
        Some(Err(panic)) = groups.join_next() => Err(MirrorError::Failed(panic.to_string())),
        done = monitor.run(options.until_in_sync, options.json) => done,
    };
    work.end();
    while workers.join_next().await.is_some() {}
    tokio::time::timeout(SHUTDOWN_TIMEOUT, groups.join_next()).await.ok();
    done
}
