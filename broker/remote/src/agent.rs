//! The part of a node in a backup: it freezes its leaders for a [cut](crate::cut), and uploads their logs.
//!
//! ```text
//! Prepare ──> Freeze ──> Thaw ──> Upload ──> Poll ... ──> End
//! ```
//!
//! **Invariant:** a coordinator that fails leaves nothing behind. A freeze ends at its limit, and an attempt
//! without requests releases its logs. Nothing here survives a restart.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select};
use parking_lot::Mutex;
use vltava_replication::replica::Replica;
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::ReadError;
use vltava_storage::snapshot::ManifestError;

use self::attempt::Attempt;
use crate::cut::Thawed;
use crate::pack::PartitionKey;
use crate::runtime::{Interrupted, Runtime, unblock};
use crate::store::{Store, StoreError};

mod attempt;
mod messages;
mod packer;

pub use messages::{Request, Response, Uploaded};

/// How long a request waits for the end of an upload.
pub const POLL_WAIT: Duration = Duration::from_secs(5);
/// An attempt ends after a whole period of this length without a request.
const EXPIRY: Duration = Duration::from_mins(2);
/// The most open attempts. A coordinator has two; the others are those whose `End` was lost.
const ATTEMPTS_MAX: usize = 32;

/// The node of an [`Agent`].
pub trait Host: Runtime + Sized + 'static {
    /// A local replica.
    type Handle: Send + Sync + 'static;
    /// The parameter of its [`Replica`].
    type Waiter;

    /// All local replicas, including that of group 0.
    fn replicas(&self) -> Vec<(PartitionKey, Self::Handle)>;

    /// Runs a call under the replica's lock; `None` if the replica is gone. The call has no output, and must
    /// not count as activity of the group.
    fn lock<R>(
        &self,
        handle: &Self::Handle,
        call: impl FnOnce(&mut Replica<Self::Waiter>) -> Option<R>,
    ) -> Option<R>;

    /// Waits about a millisecond for the replica's lock, and returns whether another thread still has it.
    fn is_busy(&self, _handle: &Self::Handle) -> bool {
        false
    }

    /// Calls [`Replica::thaw`], and handles its output.
    fn thaw(&self, handle: &Self::Handle);

    /// Reports damaged batches in the replica's log.
    fn on_damage(&self, handle: &Self::Handle, damage: &str);

    /// The store of this cluster.
    fn store(&self) -> Result<Arc<dyn Store>, StoreError>;

    /// Threads of a lower priority, for work that takes no replica's lock.
    fn background(&self) -> &dyn Runtime {
        self
    }

    /// Runs a task until it ends or the node stops.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Starts to measure a freeze. The agent calls the result when the last replica has thawed.
    fn measure_freeze(&self) -> Box<dyn FnOnce() + Send> {
        Box::new(|| {})
    }
}

/// Why a request, or the upload of a partition, has failed.
#[derive(Debug, thiserror::Error)]
enum AgentError {
    #[error("the backup has expired on the node, or the node has restarted")]
    Unknown,
    #[error("the node has too many unfinished backups")]
    TooMany,
    #[error("the leader or the settings of the partition have changed")]
    Changed,
    #[error(
        "a part of the log was deleted during the upload: the topic was deleted, the disk is nearly full, \
         or the replica was replaced or removed"
    )]
    Deleted,
    #[error("cannot read the log: {0}")]
    Read(ReadError),
    #[error("cannot describe the log: {0}")]
    Manifest(#[from] ManifestError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Interrupted(#[from] Interrupted),
}

impl From<ReadError> for AgentError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::IndexOutOfRange { .. } => Self::Deleted,
            ReadError::Io(error) if error.kind() == std::io::ErrorKind::NotFound => Self::Deleted,
            error => Self::Read(error),
        }
    }
}

/// Handles the requests of coordinators on one node.
pub struct Agent<H: Host> {
    host: Arc<H>,
    pack_bytes: usize,
    attempts: Mutex<HashMap<u64, Arc<Attempt<H>>>>,
}

impl<H: Host> Agent<H> {
    /// Only tests use other `pack_bytes` than [`PACK_BYTES`](crate::pack::PACK_BYTES).
    pub fn new(host: Arc<H>, pack_bytes: usize) -> Arc<Self> {
        Arc::new(Self { host, pack_bytes, attempts: Mutex::default() })
    }

    /// Executes a request. Cancel-safe.
    pub async fn handle(self: &Arc<Self>, request: Request) -> Response {
        self.try_handle(request).await.unwrap_or_else(|error| Response::Failed(error.to_string()))
    }

    async fn try_handle(self: &Arc<Self>, request: Request) -> Result<Response, AgentError> {
        match request {
            Request::Prepare { attempt, saved, excluded } => {
                let attempt = self.open(attempt)?;
                unblock(&*self.host, move || attempt.prepare(saved, excluded)).await?;
                Ok(Response::Done)
            }
            Request::Freeze { attempt, max_ms } => {
                let attempt = self.find(attempt)?;
                // The limit also applies while the freeze waits for the lock of a busy replica.
                self.host.spawn(attempt.clone().thaw_after(Duration::from_millis(max_ms)).boxed());
                unblock(&*self.host, move || attempt.freeze()).await?;
                Ok(Response::Done)
            }
            Request::Thaw { attempt } => {
                let reports = self.find(attempt).map_or_default(|it| it.thaw());
                let agent = self.clone();
                let terms = unblock(&*self.host, move || agent.terms()).await?;
                Ok(Response::Thawed(Thawed { reports, terms }))
            }
            Request::Upload { attempt: id, prefix, cut, key } => {
                let attempt = self.find(id)?;
                attempt.uploading.get_or_init(|| {
                    let upload = attempt.clone().upload(prefix, cut, key, self.pack_bytes);
                    let upload = upload.boxed().shared();
                    let weak = upload.downgrade().expect("the upload has not been polled");
                    self.host.spawn(upload.boxed());
                    weak
                });
                self.poll(id, 0).await
            }
            Request::Poll { attempt, known_packs } => self.poll(attempt, known_packs).await,
            Request::End { attempt } => {
                self.end(attempt).await;
                Ok(Response::Done)
            }
        }
    }

    fn open(self: &Arc<Self>, id: u64) -> Result<Arc<Attempt<H>>, AgentError> {
        let mut attempts = self.attempts.lock();
        if attempts.len() >= ATTEMPTS_MAX {
            return Err(AgentError::TooMany);
        }
        let attempt = attempts.entry(id).or_insert_with(|| {
            self.host.spawn(self.clone().expire(id).boxed());
            Arc::new(Attempt::new(self.host.clone(), id))
        });
        Ok(attempt.clone())
    }

    fn find(&self, id: u64) -> Result<Arc<Attempt<H>>, AgentError> {
        let attempt = self.attempts.lock().get(&id).cloned().ok_or(AgentError::Unknown)?;
        attempt.was_requested.store(true, Ordering::Relaxed);
        Ok(attempt)
    }

    fn terms(&self) -> Vec<(ReplicaId, u64)> {
        let terms = self.host.replicas().into_iter().filter_map(|(_, handle)| {
            self.host.lock(&handle, |replica| Some((replica.id(), replica.group()?.term())))
        });
        terms.collect()
    }

    async fn poll(&self, id: u64, known_packs: usize) -> Result<Response, AgentError> {
        let attempt = self.find(id)?;
        let running = attempt.uploading.get().ok_or(AgentError::Unknown)?.upgrade();
        if let Some(upload) = running {
            select(upload, self.host.sleep(POLL_WAIT)).await;
        } else if !attempt.progress(known_packs).is_done {
            return Err(Interrupted.into());
        }
        Ok(Response::Uploaded(attempt.progress(known_packs)))
    }

    async fn expire(self: Arc<Self>, id: u64) {
        loop {
            self.host.sleep(EXPIRY).await;
            let Some(attempt) = self.attempts.lock().get(&id).cloned() else { return };
            if !attempt.was_requested.swap(false, Ordering::Relaxed) {
                tracing::warn!(
                    "abandoning a backup, because its coordinator sends no more requests"
                );
                return self.end(id).await;
            }
        }
    }

    async fn end(&self, id: u64) {
        let Some(attempt) = self.attempts.lock().remove(&id) else { return };
        self.host.unblock(Box::new(move || attempt.end())).await;
    }
}
