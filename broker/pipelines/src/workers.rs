//! Calls to workers. This module only moves bytes; `vltava-streams` makes and reads them.
//!
//! ```text
//! task ──> gate ──> guard ──> secrets ──> client ──> memory ──> task
//!          turns,   URL and   signature,  connec-    for large
//!          outage   address   token       tions      responses
//! ```
//!
//! **Invariants:** a node connects only to an address that it has just checked, and follows no redirect and
//! no proxy. No call blocks a stream thread, and each has a limit on its time and on its memory.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio_rustls::TlsConnector;
use vltava_base::clock::Clock;
use vltava_base::resources::{Pool, Reservation, Resources, Use};
use vltava_base::tasks::{self, Task};
use vltava_base::telemetry::metrics::Histogram;
use vltava_client::http::outbound;
use vltava_metadata::MetadataImage;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::workers::{Worker, WorkerUrl};
use vltava_streams::log_access::Ticket;
use vltava_streams::log_access::calls::{CallError, CallRequest, CallTicket};

use self::caller::{Caller, Turn};
use self::client::{CallResponse, Client, Error};
use self::guard::Guard;
use self::secrets::SecretFile;
pub use self::stats::{Problem, WorkerStats};

mod caller;
mod client;
mod connection;
mod gate;
mod guard;
mod secrets;
mod stats;

/// The header with the cluster's id that every call has. The cluster's own HTTP listeners reject such a
/// request, so that no proxy or unknown port leads a call back to them.
pub const CLUSTER_HEADER: &str = "vltava-cluster";

/// After this time, a task asks again for a worker that is missing, or that it may not call.
const PARKED_MAX: Duration = Duration::from_secs(1);

/// The workers of the cluster, as this node calls them.
pub struct Workers {
    guard: Arc<Guard>,
    tls: TlsConnector,
    secrets_dir: Option<PathBuf>,
    /// One worker gets only a part of it, so that a slow one does not stop the others.
    memory: Pool,
    clock: Arc<Clock>,
    runtime: Handle,
    callers: Mutex<BTreeMap<String, Arc<Caller>>>,
    /// The tasks that wait for the metadata to change, by [`gate::id_of`].
    parked: Arc<Mutex<HashMap<usize, Waker>>>,
}

impl Workers {
    /// `listeners` are all addresses at which this node listens. To be called on the node's runtime. Fails if
    /// the truststore cannot be used.
    pub fn new(
        config: &BrokerConfig,
        listeners: Vec<SocketAddr>,
        clock: Arc<Clock>,
        resources: &Resources,
    ) -> Result<Self, String> {
        let allowed = config.worker_allow_list().expect("it was checked with the other keys");
        let is_proxied = !config.console_url.is_empty();
        Ok(Self {
            guard: Arc::new(Guard::new(config.flags.node_id, allowed, listeners, is_proxied)),
            tls: outbound::tls(config.workers_truststore_location.as_ref().map(Path::new))?,
            secrets_dir: config.workers_secrets_dir.as_ref().map(PathBuf::from),
            memory: resources.pool(Use::WorkerResponses).clone(),
            clock,
            runtime: Handle::current(),
            callers: Mutex::default(),
            parked: Arc::default(),
        })
    }

    /// Takes the workers and the nodes of a new image. A worker that has changed starts without connections
    /// and without an outage; the calls that are open to its old URL may finish.
    pub fn follow(&self, before: &MetadataImage, image: &MetadataImage) {
        self.guard.follow(before, image);
        if Arc::ptr_eq(&before.workers, &image.workers) {
            return;
        }
        let mut callers = self.callers.lock();
        let is_current = |name: &str, caller: &Caller| {
            image.workers.get(name).is_some_and(|worker| *worker == caller.worker)
        };
        let retired: Vec<_> = callers.extract_if(.., |name, it| !is_current(name, it)).collect();
        for (name, worker) in image.workers.iter() {
            if !callers.contains_key(name) {
                callers.insert(name.clone(), Arc::new(self.caller(name, worker)));
            }
        }
        drop(callers);
        for (_, caller) in retired {
            caller.wake_all();
        }
        wake_all(&self.parked);
    }

    fn caller(&self, name: &str, worker: &Arc<Worker>) -> Caller {
        let client = worker.url.parse().map(|url| {
            let secrets = SecretFile::of_worker(self.secrets_dir.as_deref(), name, &url);
            let timeout = Duration::from_millis(worker.timeout_ms.into());
            Client::new(url, timeout, self.tls.clone(), secrets, self.clock.clone())
                .of_node(self.guard.clone(), self.memory.of(Some(name)))
        });
        Caller::new(name, worker.clone(), client, self.runtime.clone())
    }

    /// The statistics of all workers, by name.
    pub fn stats(&self) -> Vec<WorkerStats> {
        self.all().iter().map(|caller| caller.stats()).collect()
    }

    /// The latencies of each worker's successful calls, by name.
    pub fn latencies(&self) -> Vec<(String, Histogram)> {
        self.all().iter().map(|caller| (caller.name.clone(), caller.latency.clone())).collect()
    }

    fn all(&self) -> Vec<Arc<Caller>> {
        self.callers.lock().values().cloned().collect()
    }

    fn get(&self, name: &str) -> Option<Arc<Caller>> {
        self.callers.lock().get(name).cloned()
    }

    /// Checks a URL against this node's allow-list. A name is not resolved: it need not exist yet.
    pub async fn check_url(&self, url: &WorkerUrl) -> Result<(), String> {
        self.guard.check_url(url).await
    }

    /// As `LogAccess::call`. The caller has checked the permission on the worker.
    pub fn call(
        &self,
        name: &str,
        waker: &Waker,
        request: &mut dyn FnMut() -> Option<CallRequest>,
    ) -> Option<CallTicket> {
        let turn = self.enter(name, waker)?;
        let request = request()?;
        let (sender, response) = oneshot::channel();
        let call = async move { drop(sender.send(turn.call(request).await)) };
        Some(Box::new(Call {
            response,
            held: None,
            _task: Task::new(tasks::spawn_on(&self.runtime, call)),
        }))
    }

    /// Waits for a turn unless there is an outage, and calls. The caller has checked the permission on the
    /// worker.
    pub async fn call_once(&self, name: &str, request: CallRequest) -> Result<Bytes, CallError> {
        let turn = poll_fn(|cx| match self.enter(name, cx.waker()) {
            Some(turn) => Poll::Ready(Ok(turn)),
            None => self.outage(name).map_or(Poll::Pending, |reason| Poll::Ready(Err(reason))),
        });
        Ok(turn.await.map_err(CallError::Outage)?.call(request).await?.body)
    }

    fn enter(&self, name: &str, waker: &Waker) -> Option<Turn> {
        let Some(caller) = self.get(name) else {
            self.park(waker);
            return None;
        };
        let turn = caller.enter(waker);
        // If the worker was replaced in between, nobody else would wake the task.
        if turn.is_none() && !self.get(name).is_some_and(|now| Arc::ptr_eq(&now, &caller)) {
            waker.wake_by_ref();
        }
        turn
    }

    /// Calls `waker` when a worker changes, or after `PARKED_MAX`.
    pub fn park(&self, waker: &Waker) {
        let mut parked = self.parked.lock();
        if parked.is_empty() {
            let parked = self.parked.clone();
            tasks::spawn_on(&self.runtime, async move {
                tokio::time::sleep(PARKED_MAX).await;
                wake_all(&parked);
            });
        }
        parked.insert(gate::id_of(waker), waker.clone());
    }

    /// Why a worker is unavailable, if it is.
    pub fn outage(&self, name: &str) -> Option<String> {
        self.get(name)
            .map_or_else(|| Some(format!("worker {name} does not exist")), |it| it.outage())
    }

    pub fn count_invalid_response(&self, name: &str) {
        if let Some(caller) = self.get(name) {
            caller.count_invalid_response();
        }
    }
}

impl fmt::Debug for Workers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.callers.lock().keys()).finish()
    }
}

/// Calls a URL as a node would, but without an allow-list. For a program that runs on its user's own machine.
pub struct DirectWorker(Client);

impl DirectWorker {
    /// `secret_file` is like a file in `workers.secrets.dir`; without one, calls are not signed. `truststore`
    /// is like `workers.truststore.location`.
    pub fn new(
        url: &str,
        secret_file: Option<&Path>,
        truststore: Option<&Path>,
        timeout: Duration,
    ) -> Result<Self, String> {
        let url = url.parse().map_err(|error| format!("invalid URL: {error}"))?;
        let tls = outbound::tls(truststore)?;
        let clock = Arc::default();
        Ok(Self(Client::new(url, timeout, tls, SecretFile::at(secret_file), clock)))
    }

    /// Returns the body of a response with a status of 2xx. Dropping the future cancels the call.
    pub async fn call(&self, request: CallRequest) -> Result<Bytes, CallError> {
        Ok(self.0.call(&request).await?.body)
    }
}

impl fmt::Debug for DirectWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DirectWorker").finish_non_exhaustive()
    }
}

/// A call of a pipeline.
struct Call {
    response: oneshot::Receiver<Result<CallResponse, Error>>,
    /// The response counts until the task has applied it, and drops this.
    held: Option<Reservation>,
    _task: Task,
}

impl Ticket<Result<Bytes, CallError>> for Call {
    fn poll(&mut self, waker: &Waker) -> Poll<Result<Bytes, CallError>> {
        Pin::new(&mut self.response).poll(&mut Context::from_waker(waker)).map(
            |ended| match ended {
                Ok(Ok(CallResponse { body, held })) => {
                    self.held = held;
                    Ok(body)
                }
                // Alerts show why a pipeline waits, and must not quote records.
                Ok(Err(Error { is_outage: true, reason, .. })) => Err(CallError::Outage(reason)),
                Ok(Err(failure)) => Err(failure.into()),
                Err(_) => Err(CallError::Outage("the node is shutting down".to_owned())),
            },
        )
    }
}

fn wake_all(parked: &Mutex<HashMap<usize, Waker>>) {
    let parked = std::mem::take(&mut *parked.lock());
    parked.into_values().for_each(Waker::wake);
}

#[cfg(test)]
mod tests;
