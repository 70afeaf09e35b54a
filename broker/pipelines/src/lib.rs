//! The pipelines that run on this node, with their threads and their calls to workers, and the indexes.
//!
//! A pipeline belongs to the program that embeds the broker, or to a SQL statement. The node keeps them by
//! name, so that operators and other nodes can reach them, and stops them before it closes its logs.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::{fmt, io};

use parking_lot::Mutex;
use tokio::sync::Notify;
use vltava_base::resources::{Resources, Use};
use vltava_base::supervisor::{Supervisor, Watchdog};
use vltava_coordinator::group::GroupRequest;
use vltava_metadata::config::broker::BrokerConfig;
use vltava_metadata::image::{MetadataImage, TopicKind};
use vltava_node::controller::loader::MetadataLoader;
use vltava_protocol::ids::{PartitionIndex, ProducerId};
use vltava_storage::disk::Disk;
use vltava_streams::in_memory::{QueryDisk, Spill};
use vltava_streams::log_access::LogAccess;
use vltava_streams::{Pipeline, PipelineWatch, Runtime, RuntimeConfig, TaskBudget, producer_of};

use self::statements::StatementStates;

pub mod crash_file;
pub mod indexes;
mod statements;
pub mod workers;

/// The pipelines that run on this node, by name, and their threads.
pub struct Pipelines {
    config: RuntimeConfig,
    state: Mutex<State>,
    /// Wakes the task that starts and stops the pipelines of statements.
    changed: Notify,
    query_disk: Arc<QueryDisk>,
    watchdog: Watchdog,
}

#[derive(Default)]
struct State {
    /// Started with the first pipeline, or the first query that needs it.
    runtime: Option<Arc<Runtime>>,
    known: BTreeMap<String, PipelineWatch>,
    /// The names of the pipelines that are paused in the cluster's metadata.
    paused: BTreeSet<String>,
    statements: StatementStates,
    /// No pipeline runs during a restore.
    is_restoring: bool,
    is_closed: bool,
}

impl State {
    fn add(&mut self, pipeline: &Pipeline) -> bool {
        self.known.retain(|_, known| !known.is_dropped());
        if self.is_closed || self.is_restoring || self.known.contains_key(pipeline.name()) {
            return false;
        }
        self.known.insert(pipeline.name().to_owned(), pipeline.watch());
        if self.paused.contains(pipeline.name()) {
            pipeline.pause();
        }
        true
    }

    /// A pipeline from before a restore cannot continue after it: it has the ids of replaced schemas.
    fn set_restoring(&mut self, is_restoring: bool) {
        self.is_restoring = is_restoring;
        for (pipeline, known) in &self.known {
            if is_restoring && !known.is_stopping() {
                tracing::error!(pipeline, "a restore stops the pipeline; restart its program");
                known.begin_stop();
            }
        }
    }
}

impl Pipelines {
    /// Creates an empty registry, and removes the files of earlier queries. The threads start when they are
    /// first needed.
    pub fn new(config: &BrokerConfig, resources: &Resources, supervisor: &Supervisor) -> Self {
        let queries = config.flags.data_dir.join(QUERY_DIR);
        Self {
            config: runtime_config(config, resources),
            state: Mutex::default(),
            changed: Notify::new(),
            query_disk: QueryDisk::new(queries, config.sql_query_disk_bytes.unsigned_abs()),
            watchdog: supervisor.watch("run pipelines"),
        }
    }

    /// The runtime of all pipelines and queries. The first call starts it.
    pub fn runtime(&self) -> io::Result<Arc<Runtime>> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(io::Error::other("the node is shutting down"));
        }
        if let Some(runtime) = &state.runtime {
            return Ok(runtime.clone());
        }
        let runtime = Arc::new(Runtime::start(self.config.clone())?);
        let watchdog = self.watchdog.clone();
        runtime.on_panic(move |panic| watchdog.note_panic(panic));
        state.runtime = Some(runtime.clone());
        Ok(runtime)
    }

    /// The space of a new query on `disk`, which has the data directory, if this node grants any.
    pub fn query_spill(&self, disk: Arc<dyn Disk>) -> Option<Spill> {
        let is_full = move || disk.is_short() || disk.free_bytes() < FREE_BYTES_MIN;
        self.query_disk.open(Box::new(is_full))
    }

    /// The memory that the rows of all state stores use now.
    pub fn state_memory_bytes(&self) -> usize {
        self.state.lock().runtime.as_deref().map_or(0, Runtime::state_memory_bytes)
    }

    /// Deletes the checkpoints of the changelogs of which this node has no replica, even if their pipelines
    /// no longer run here. It blocks on the disk.
    pub fn remove_unused_checkpoints(&self, logs: &dyn LogAccess) {
        let entries = self.config.state_directory.as_ref().and_then(|it| it.read_dir().ok());
        // A node that has no checkpoints needs no runtime for this.
        if entries.is_some_and(|mut entries| entries.next().is_some())
            && let Ok(runtime) = self.runtime()
        {
            runtime.remove_unused_checkpoints(logs);
        }
    }

    /// Registers a pipeline of the program by its name. Returns `false` if the name is taken, also by a
    /// statement, or the node is shutting down.
    pub fn register(&self, pipeline: &Pipeline) -> bool {
        let mut state = self.state.lock();
        !state.statements.all.contains_key(pipeline.name()) && state.add(pipeline)
    }

    /// All registered pipelines that are not being stopped, by name.
    pub fn all(&self) -> Vec<Pipeline> {
        let state = self.state.lock();
        state
            .known
            .values()
            .filter(|it| !it.is_stopping())
            .filter_map(PipelineWatch::upgrade)
            .collect()
    }

    /// The one of them with this name.
    pub fn get(&self, name: &str) -> Option<Pipeline> {
        self.state.lock().known.get(name).filter(|it| !it.is_stopping())?.upgrade()
    }

    /// Restarts the stopped tasks of a pipeline, unless it is paused. Does not wait.
    pub fn resume(&self, name: &str) {
        let mut state = self.state.lock();
        if let Some(pipeline) = state.known.get(name).filter(|_| !state.paused.contains(name)) {
            pipeline.resume();
        }
        if state.statements.failures.remove(name).is_some() {
            self.changed.notify_one();
        }
    }

    /// Follows the cluster's metadata from now on: pauses and resumes pipelines, and notifies them of
    /// changed topics.
    pub fn observe(self: &Arc<Self>, loader: &MetadataLoader) {
        let pipelines = Arc::downgrade(self);
        loader.subscribe(move |before, image| {
            let Some(pipelines) = pipelines.upgrade() else { return };
            if !Arc::ptr_eq(&before.resource_configs, &image.resource_configs) {
                pipelines.apply_paused(image.paused_pipelines());
            }
            let mut state = pipelines.state.lock();
            state.set_restoring(image.is_restoring());
            if !Arc::ptr_eq(&state.statements.all, &image.statements) {
                state.statements.update(image.statements.clone());
                // The runner may wake only after their changelogs are deleted, which tasks report as a fault.
                let dropped = state.statements.dropped().filter_map(|name| state.known.get(name));
                dropped.for_each(PipelineWatch::begin_stop);
            }
            state.known.values().for_each(PipelineWatch::refresh);
            pipelines.changed.notify_one();
        });
    }

    /// Pauses and resumes pipelines according to the metadata. Nothing else does, so that all nodes agree.
    fn apply_paused(&self, paused: BTreeSet<String>) {
        let mut state = self.state.lock();
        for (name, pipeline) in &state.known {
            match (state.paused.contains(name), paused.contains(name)) {
                (false, true) => pipeline.pause(),
                (true, false) => pipeline.resume(),
                _ => {}
            }
        }
        state.paused = paused;
    }

    /// Stops all pipelines: tasks finish what they have started, and their offsets are committed. Returns
    /// the runtime; dropping it waits for closures that have not returned yet. Both block.
    pub fn close(&self) -> Option<Arc<Runtime>> {
        let (known, runtime) = {
            let mut state = self.state.lock();
            state.is_closed = true;
            (std::mem::take(&mut state.known), state.runtime.take())
        };
        let known: Vec<_> = known.into_values().collect();
        known.iter().for_each(PipelineWatch::begin_stop);
        std::thread::scope(|scope| {
            for some in known.chunks(known.len().div_ceil(STOP_THREADS_MAX).max(1)) {
                scope.spawn(|| some.iter().for_each(PipelineWatch::stop));
            }
        });
        runtime
    }
}

/// Whether a request sets the offset of a task that may still run while another one has stopped.
pub fn moves_running_task(request: &GroupRequest, pipeline: &Pipeline) -> bool {
    let commit = match request {
        GroupRequest::OffsetCommit(commit) => commit,
        GroupRequest::CommitInTransaction(transaction) => &transaction.commit,
        _ => return false,
    };
    commit.topics.iter().any(|topic| {
        topic
            .partitions
            .iter()
            .any(|(partition, _)| pipeline.may_be_reading(topic.name.as_str(), *partition))
    })
}

/// The producers of all tasks in the cluster, running or not: one for each partition of a changelog.
pub fn task_producers(image: &MetadataImage) -> HashSet<ProducerId> {
    let logs = image.topics().filter(|topic| topic.kind() == TopicKind::Changelog);
    let tasks = logs.flat_map(|log| (0..log.partitions.len() as i32).map(|index| (log.id, index)));
    tasks.map(|(log, index)| producer_of(log, PartitionIndex(index))).collect()
}

/// The most threads that wait for pipelines to stop.
const STOP_THREADS_MAX: usize = 64;
/// The subdirectory of the data directory for the checkpoints of the pipelines' state.
const STATE_DIR: &str = "streams";
/// The one for the state of queries that exceed their memory.
const QUERY_DIR: &str = "query-state";
/// Queries write nothing to a disk with less free space, so that they do not stop producers.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// The runtime's configuration, from the keys `streams.*`.
fn runtime_config(config: &BrokerConfig, resources: &Resources) -> RuntimeConfig {
    // The bounds of these keys exclude negative numbers.
    let size = |value: i32| usize::try_from(value).unwrap_or(1);
    RuntimeConfig {
        threads: config.streams_threads.map_or_else(|| RuntimeConfig::default().threads, size),
        niceness: config.streams_niceness,
        cpu_share: f64::from(config.streams_cpu_percent) / 100.0,
        budget: TaskBudget {
            pinned_bytes: size(config.streams_task_pinned_bytes),
            uncommitted_bytes: size(config.streams_task_uncommitted_bytes),
        },
        state_memory_bytes: resources.pool(Use::PipelineState).total(),
        state_directory: Some(config.flags.data_dir.join(STATE_DIR)),
    }
}

impl fmt::Debug for Pipelines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.state.lock().known.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use vltava_metadata::config::broker::{ClusterFlags, Flags};
    use vltava_metadata::config::settings::Settings;

    use super::*;

    fn config(sets: &[&str]) -> RuntimeConfig {
        let sets: Vec<String> = sets.iter().map(ToString::to_string).collect();
        let flags = Flags {
            node_id: vltava_protocol::ids::NodeId(1),
            data_dir: "data".into(),
            listen: ([127, 0, 0, 1], 0).into(),
            advertise: None,
            advertise_external: None,
            admin: None,
            http: None,
            registry: None,
            postgres: None,
            cluster: ClusterFlags::default(),
        };
        let settings = Settings::collect(None, [], &sets).unwrap().settings;
        let config = BrokerConfig::new(flags, settings).unwrap();
        runtime_config(&config, &Resources::new(&config))
    }

    #[test]
    fn threads_and_budgets_are_configured() {
        let state_directory = Some("data/streams".into());
        let default = RuntimeConfig { state_directory, ..RuntimeConfig::default() };
        assert_eq!(config(&["memory.bytes=8589934592"]), default, "the runtime's own defaults");
        assert_eq!(config(&["memory.bytes=536870912"]).state_memory_bytes, 80 << 20);
        let set = config(&[
            "memory.bytes=536870912",
            "streams.threads=3",
            "streams.niceness=0",
            "streams.cpu.percent=25",
            "streams.task.pinned.bytes=4096",
            "streams.task.uncommitted.bytes=8192",
            "streams.state.memory.bytes=4294967296",
        ]);
        let budget = TaskBudget { pinned_bytes: 4096, uncommitted_bytes: 8192 };
        let state_memory_bytes = 4 << 30;
        let expected = RuntimeConfig {
            threads: 3,
            niceness: 0,
            cpu_share: 0.25,
            budget,
            state_memory_bytes,
            ..default
        };
        assert_eq!(set, expected);
    }
}
