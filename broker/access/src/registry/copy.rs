//! The state that the committed records of this node's replica of `_schemas` add up to. It is only in memory:
//! the compacted log is its snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::RwLock;
use vltava_base::tasks;
use vltava_coordinator::registry::{Registry, RegistryError, Summary};
use vltava_coordinator::replay::{self, ReplayError, Replayed};
use vltava_metadata::image::SCHEMAS_TOPIC;
use vltava_node::partition::Partition;
use vltava_node::partitions::Partitions;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};
use vltava_storage::ids::ReplicaId;

#[derive(Debug)]
pub(crate) struct LocalCopy {
    partitions: Arc<Partitions>,
    state: RwLock<State>,
    /// Locked while the log is read.
    loading: Arc<tokio::sync::Mutex<()>>,
    /// The highest id that this process has seen. A state that is loaded again may have lost it.
    highest_id: AtomicU32,
}

#[derive(Debug, Default)]
struct State {
    /// The replica that it was read from.
    replica: Option<ReplicaId>,
    /// The offset after the last record in `registry`.
    applied: Offset,
    registry: Registry,
    /// Whether no record follows the last loss of records.
    ends_with_loss: bool,
    failure: Option<String>,
}

/// The state of the registry on one node, for the findings and the metrics. It may be a few seconds old.
#[derive(Clone, Debug, Default)]
pub struct RegistryStatus {
    /// Whether this node leads `_schemas`.
    pub is_leader: bool,
    /// Why this node cannot load its replica.
    pub failure: Option<String>,
    /// The number of subjects and versions, without soft deleted ones.
    pub subjects: usize,
    pub versions: usize,
    /// The number of records of `_schemas` that were skipped, because they are invalid or give an id to a
    /// second schema, and the reason for the last one.
    pub skipped: Option<(u64, String)>,
    /// The subjects with at least 10 versions from the last hour, with that number.
    pub busy_subjects: Vec<(String, usize)>,
    /// The subjects whose latest version has changed a unit or a scale: subject, version, sentence.
    pub warnings: Vec<(String, i32, String)>,
}

impl LocalCopy {
    pub(super) fn new(partitions: Arc<Partitions>) -> Self {
        let (state, loading, highest_id) = Default::default();
        Self { partitions, state, loading, highest_id }
    }

    pub(crate) fn partition(&self) -> Option<Arc<Partition>> {
        self.partitions.get(SCHEMAS_TOPIC, PartitionIndex(0))
    }

    /// Calls `read` with the state and the offset at which it ends. Holds a lock meanwhile, so `read` must
    /// not use this copy: with a waiting writer, that would deadlock.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&Registry, Offset) -> T) -> T {
        let state = self.state.read();
        read(&state.registry, state.applied)
    }

    pub(super) fn highest_id(&self) -> u32 {
        // The state comes first, because its id moves to the atomic just before it is replaced.
        let of_state = self.state.read().registry.highest_id();
        of_state.max(self.highest_id.load(Ordering::Relaxed))
    }

    /// Whether the log was recovered or restored, and has got no record since.
    pub(super) fn ends_with_loss(&self) -> bool {
        self.state.read().ends_with_loss
    }

    /// `None` if this node has no replica, or has not tried to load it yet.
    pub(crate) fn status(&self, now: Timestamp) -> Option<RegistryStatus> {
        let partition = self.partition()?;
        let state = self.state.read();
        if state.replica != Some(partition.replica_id()) && state.failure.is_none() {
            return None;
        }
        let Summary { subjects, versions, skipped, busy_subjects, warnings } =
            state.registry.summary(now);
        let is_leader = partition.leadership().is_leader;
        let failure = state.failure.clone();
        Some(RegistryStatus {
            is_leader,
            failure,
            subjects,
            versions,
            skipped,
            busy_subjects,
            warnings,
        })
    }

    /// Applies all that is committed now.
    pub(crate) async fn catch_up(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
    ) -> Result<(), RegistryError> {
        let replica = Some(partition.replica_id());
        let end = partition.view().high_watermark;
        let has_all = || {
            let state = self.state.read();
            state.replica == replica && state.applied >= end && state.failure.is_none()
        };
        if has_all() {
            return Ok(());
        }
        let loading = self.loading.clone().lock_owned().await;
        if has_all() {
            return Ok(());
        }
        let copy = self.clone();
        let partition = partition.clone();
        let loaded = tasks::spawn_blocking(move || (copy.load(&partition), loading).0).await;
        let loaded = loaded.unwrap_or_else(|panic| Err(panic.to_string()));
        loaded
            .map_err(|it| RegistryError::Unavailable(format!("cannot load {SCHEMAS_TOPIC}: {it}")))
    }

    /// Frees the state of a replica that has left this node.
    pub(crate) async fn clear(&self) {
        let _loading = self.loading.lock().await;
        if self.partition().is_none() {
            self.replace(State::default());
        }
    }

    fn replace(&self, state: State) {
        self.highest_id.fetch_max(self.highest_id(), Ordering::Relaxed);
        let old = std::mem::replace(&mut *self.state.write(), state);
        // Outside of the lock.
        drop(old);
    }

    fn load(&self, partition: &Partition) -> Result<(), String> {
        let result = self.replay(partition);
        partition.on_load(&result);
        let loaded = result.map_err(|error| error.to_string());
        let failure = loaded.clone().err();
        let before = std::mem::replace(&mut self.state.write().failure, failure.clone());
        if let Some(failure) = failure.filter(|_| before.is_none()) {
            tracing::error!(failure, "cannot load the schema registry");
        }
        loaded
    }

    fn replay(&self, partition: &Partition) -> Result<(), ReplayError> {
        let view = partition.view();
        let replica = Some(partition.replica_id());
        let (known, from) = {
            let state = self.state.read();
            (state.replica, state.applied)
        };
        let apply = |state: &mut State, offset: Offset, replayed: Replayed<'_>| {
            // The topic accepts no transactions.
            if let Replayed::Record { key, value, .. } = replayed {
                state.registry.apply(key, value);
            }
            state.ends_with_loss = replayed == Replayed::Loss;
            state.applied = offset.next();
            Ok::<_, ReplayError>(())
        };
        if known == replica && from >= view.log_start_offset.max(view.tombstones_dropped) {
            replay::visit(&view, from, |at, record| apply(&mut self.state.write(), at, record))?;
            self.state.write().applied = view.high_watermark.max(from);
        } else {
            let mut state = State { replica, ..State::default() };
            replay::visit(&view, Offset::ZERO, |at, record| apply(&mut state, at, record))?;
            self.replace(State { applied: view.high_watermark, ..state });
        }
        Ok(())
    }
}
