//! Runs the backups of `vltava_remote`: an agent on every node, and the coordinator on the leader of group 0.
//!
//! Commits wait during a freeze, so its end must not wait for other work. The agent has a thread of its own,
//! which also runs the timer of a freeze. The coordinator, which encodes large manifests, has another one,
//! and its own connections. Uploads use the threads of the store. No thread starts before it is needed.

use std::fmt;
use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use vltava_base::telemetry::metrics::Histogram;
use vltava_metadata::ClusterVersion;
use vltava_node::partition::Waiter;
use vltava_node::partitions::Partitions;
use vltava_protocol::ids::{LeaderEpoch, Timestamp};
use vltava_remote::agent::{Agent, Response};
use vltava_remote::cluster::BackupError;
pub use vltava_remote::coordinator::is_saved;
use vltava_remote::coordinator::{
    self, Command, ExpiryPlan, ExpiryRequest, Handle, Status, Ticket,
};
use vltava_remote::pack::PACK_BYTES;
use vltava_remote::store::{Store, StoreError};

pub use self::leader::BackupStep;
use self::leader::Leader;
use self::replicas::Replicas;
use crate::Objects;
use crate::object_store::{ObjectStores, Threads, random};

mod leader;
mod replicas;

/// The pause before a coordinator that has failed starts again.
const RESTART_PAUSE: Duration = Duration::from_secs(10);
/// The name under which the supervisor reports the coordinator.
const SERVICE: &str = "coordinate backups";

/// The part of this node in the backups. It checks no permissions.
pub struct Backups {
    /// The durations of the freezes on this node.
    pub freezes: Histogram,
    store: Result<Arc<dyn Store>, StoreError>,
    agent: Arc<Agent<Replicas>>,
    agent_thread: Threads,
    coordinator_thread: Threads,
    /// Set while this node leads group 0.
    term: Mutex<Option<Arc<Term>>>,
    /// The last damage that an earlier coordinator on this node has found.
    earlier_damage: Mutex<Option<(Timestamp, String)>>,
}

/// The coordinator in one epoch of group 0.
struct Term {
    epoch: LeaderEpoch,
    handle: Arc<Handle>,
    /// Starts the coordinator although periodic backups are off.
    requested: Notify,
    /// When backups were first enabled or requested. Findings count the time without a point from then.
    started: OnceLock<Instant>,
}

impl Backups {
    /// It does no I/O, and starts no thread.
    pub fn new(partitions: Arc<Partitions>, stores: &Arc<ObjectStores>, cluster_id: &str) -> Self {
        let store = stores.own_url(cluster_id).map(|url| stores.open(&url));
        let freezes = Histogram::default();
        let replicas = Replicas {
            partitions,
            stores: stores.clone(),
            store: store.clone(),
            freezes: freezes.clone(),
        };
        Self {
            freezes,
            store,
            agent: Agent::new(Arc::new(replicas), PACK_BYTES),
            agent_thread: Threads::new("backup-agent", 1),
            coordinator_thread: Threads::new("backup", 1),
            term: Mutex::default(),
            earlier_damage: Mutex::default(),
        }
    }

    /// Returns the coordinator if this node leads group 0, and starts it if necessary.
    pub fn coordinator(&self) -> Option<Arc<Handle>> {
        let term = self.term.lock().clone()?;
        term.requested.notify_one();
        Some(term.handle.clone())
    }

    /// Passes a command to the coordinator. Returns `None` unless this node leads group 0.
    pub fn submit(&self, command: Command) -> Result<Option<Ticket>, BackupError> {
        self.store.as_ref().map_err(StoreError::clone)?;
        Ok(self.coordinator().map(|handle| handle.submit(command)))
    }

    /// Plans or executes an early expiry. Returns `None` unless this node leads group 0.
    pub async fn expire(&self, request: ExpiryRequest) -> Option<Result<ExpiryPlan, BackupError>> {
        if let Err(error) = &self.store {
            return Some(Err(error.clone().into()));
        }
        // The handle is dropped first, so that the wait ends with the coordinator.
        let response = self.coordinator()?.expire(request);
        Some(response.await)
    }

    /// On the leader of group 0: its epoch, for how long backups have run, and the status of the coordinator.
    pub fn status(&self) -> Option<(LeaderEpoch, Duration, Status)> {
        let term = self.term.lock().clone()?;
        let running = term.started.get().map_or(Duration::ZERO, Instant::elapsed);
        Some((term.epoch, running, term.handle.status()))
    }

    /// When this node has last found that a backup is damaged, and how.
    pub fn damage(&self) -> Option<(Timestamp, String)> {
        let current = self.status().and_then(|(_, _, status)| status.damage);
        current.or_else(|| self.earlier_damage.lock().clone())
    }

    /// Executes a request of the coordinator. Cancel-safe.
    pub async fn respond(&self, step: BackupStep) -> Response {
        let agent = self.agent.clone();
        let response = self.agent_thread.run(Box::pin(async move { agent.handle(step.0).await }));
        response.await.unwrap_or_else(|error| Response::Failed(error.to_string()))
    }

    /// Aborts all work, including the timer of a freeze. So nothing may wait for a commit afterwards.
    pub async fn stop(&self) {
        self.coordinator_thread.stop().await;
        self.agent_thread.stop().await;
    }
}

impl fmt::Debug for Backups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backups").finish_non_exhaustive()
    }
}

/// Runs a coordinator whenever this node leads group 0.
pub fn start(objects: &Arc<Objects>) {
    // The status of the coordinator shows whether it is late.
    objects.supervisor.run(SERVICE, objects, |objects, _| follow_leadership(objects));
}

async fn follow_leadership(objects: Arc<Objects>) {
    // A panic may have left a term behind.
    *objects.backups.term.lock() = None;
    let group_zero = objects.controller.group_zero();
    let waiter = Waiter::new();
    group_zero.watch(&waiter);
    let led_epoch = || {
        let leadership = group_zero.leadership();
        (leadership.is_leader && leadership.confirmed).then_some(leadership.epoch)
    };
    loop {
        let Some(epoch) = led_epoch() else {
            waiter.notified().await;
            continue;
        };
        let handle = Arc::new(Handle::new(random()));
        let term =
            Arc::new(Term { epoch, handle, requested: Notify::new(), started: OnceLock::new() });
        *objects.backups.term.lock() = Some(term.clone());
        let deposed = async {
            while led_epoch() == Some(epoch) {
                waiter.notified().await;
            }
        };
        // The points from before a restore have only an empty cluster. A new coordinator takes one at once.
        let was_restoring = objects.metadata.is_restoring();
        tokio::select! {
            () = deposed => {}
            () = objects.metadata.until(|| objects.metadata.is_restoring() != was_restoring) => {}
            () = coordinate(&objects, &term) => {}
        }
        let damage = objects.backups.damage();
        *objects.backups.earlier_damage.lock() = damage;
        *objects.backups.term.lock() = None;
    }
}

/// Runs the coordinator once backups are enabled or requested, or a topic is tiered. It never returns.
async fn coordinate(objects: &Arc<Objects>, term: &Term) {
    let mut backups = pin!(async {
        tokio::select! {
            () = term.requested.notified() => {}
            () = until_enabled(objects) => {}
        }
        if objects.backups.store.is_ok() {
            term.started.get_or_init(Instant::now);
        }
    });
    tokio::select! {
        () = &mut backups => run_coordinator(objects, term).await,
        () = objects.metadata.until(|| objects.metadata.image().uses_tiering()) => {
            tokio::join!(backups, run_coordinator(objects, term));
        }
    }
}

async fn run_coordinator(objects: &Arc<Objects>, term: &Term) {
    // Commands and findings report that `store.url` is missing.
    let Ok(store) = &objects.backups.store else { return pending().await };
    loop {
        let leader = Leader { objects: objects.clone(), epoch: term.epoch };
        let store = store.clone();
        let handle = term.handle.clone();
        let watchdog = objects.supervisor.watch(SERVICE);
        let work =
            Box::pin(
                async move { watchdog.catch(coordinator::run(&leader, &*store, &handle)).await },
            );
        if let Err(error) = objects.backups.coordinator_thread.run(work).await {
            tracing::error!(%error, "the coordinator of backups has failed, and will restart");
        }
        tokio::time::sleep(RESTART_PAUSE).await;
    }
}

async fn until_enabled(objects: &Objects) {
    let loader = &objects.metadata;
    let is_on = || objects.live_config.get().backup_interval_ms > 0 && !loader.is_restoring();
    loader.until(|| is_on() && !loader.image().cluster_id.is_empty()).await;
    // Settings from files and from the environment are not checked against the cluster version.
    let is_supported = || loader.image().version >= ClusterVersion::V6;
    if !is_supported() {
        tracing::error!("backup.interval.ms has no effect yet: {}", BackupError::NotFinalized);
        loader.until(is_supported).await;
    }
}
