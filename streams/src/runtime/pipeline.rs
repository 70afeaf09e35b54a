//! A running topology: its tasks, what they have done, and how to stop them.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId, TopicName, TopicPartition};
use vltava_protocol::version::ClusterVersion;

use crate::log_access::{Committed, LogAccess, Position};
use crate::runtime::Runtime;
use crate::runtime::backfill::commit_start;
use crate::runtime::blocking::retry;
use crate::runtime::committer::Committer;
use crate::runtime::purger::Purger;
use crate::runtime::schemas;
use crate::runtime::shared::Shared;
use crate::runtime::sink::SinkThreads;
use crate::runtime::status::{PipelineStatus, describe_starts};
use crate::runtime::store_request::{PendingRequest, StoreReply};
use crate::runtime::task_manager::TaskManager;
use crate::runtime::task_status::TaskStatus;
use crate::task::processor::Site;
use crate::topology::explain::Explanation;
use crate::topology::order::TaskGroup;
use crate::topology::plan::BuildError;
use crate::topology::view::OnError;
use crate::topology::{Program, Topology};

mod topics;

use topics::{create_changelogs, source_partitions, would_lose_state};

/// How long a start waits for each response of the node.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Where a topology can run: a broker, or a replacement for one in tests.
pub trait Host {
    /// The node's logs.
    fn log_access(&self) -> Arc<dyn LogAccess>;

    /// The node's stream threads.
    fn runtime(&self) -> io::Result<Arc<Runtime>>;

    /// Registers the pipeline for the node's metrics and tools. Returns whether it may run: not if a pipeline
    /// with the same name is running, nor if the node is stopping.
    fn register(&self, pipeline: &Pipeline) -> bool;
}

/// Why a topology does not run.
#[derive(thiserror::Error)]
pub enum RunError {
    /// The topology has a mistake.
    #[error(transparent)]
    Build(#[from] BuildError),
    /// A source topic does not exist, and the node does not create it.
    #[error("topic {topic} of node {node:?}, defined at {site}, does not exist")]
    MissingSource {
        /// The topic.
        topic: TopicName,
        /// The node that reads it.
        node: String,
        /// Where the node was made.
        site: Site,
    },
    /// The changelog topic cannot be created.
    #[error("cannot create the changelog topic {topic}: {code:?}")]
    TaskLog {
        /// The topic.
        topic: TopicName,
        /// The last response.
        code: ErrorCode,
    },
    /// The state of its tasks cannot be deleted.
    #[error("cannot delete the state of its tasks, in {topics:?}: {code:?}")]
    Deletion {
        /// The topics with the state.
        topics: Vec<TopicName>,
        /// The response.
        code: ErrorCode,
    },
    /// A topic was deleted or replaced while the pipeline was starting.
    #[error("partition {0} was deleted while the pipeline was starting")]
    NotHere(TopicPartition),
    /// Another pipeline with this name is running, or the node is stopping.
    #[error("a pipeline called {0:?} is already running, or the node is stopping")]
    NotNow(String),
    /// The node cannot start its stream threads.
    #[error("cannot start the stream threads: {0}")]
    Threads(#[from] io::Error),
    /// The offsets for [`Topology::start_at`] cannot be found or committed.
    #[error("cannot find and commit the offsets at which {application:?} starts: {code:?}")]
    Start {
        /// The topology's name.
        application: String,
        /// The last response of a partition's leader, or of the group's coordinator.
        code: ErrorCode,
    },
    /// The schema of an output is missing, invalid or incompatible, or the registry does not respond.
    #[error("cannot write with a schema of the subject {subject}: {reason}")]
    Schema {
        /// The subject.
        subject: String,
        /// What the registry has said.
        reason: String,
    },
    /// The committed offsets cannot be read.
    #[error("cannot read the committed offsets of {application:?}: {code:?}")]
    CommittedOffsets {
        /// The topology's name.
        application: String,
        /// The last response of the group's coordinator.
        code: ErrorCode,
    },
}

impl Topology {
    /// Runs the topology inside a broker, with one task per partition of its source topics. A task starts at
    /// the offset committed under the topology's name, or else at the start of the log. Blocks until the node
    /// has responded, so do not call it on an async worker.
    /// While the cluster is being restored from a backup, it blocks until `vltava restore finish`.
    ///
    /// If the topology does not fit the topics or the state in the cluster, that is not an error here,
    /// because only a running broker can change them. The pipeline is then `stopped`, and
    /// [`Pipeline::status`] says why.
    pub fn run_in(self, host: &impl Host) -> Result<Pipeline, RunError> {
        let program = self.build()?;
        let runtime = host.runtime()?;
        let pipeline = Pipeline::new(program, host.log_access())?;
        if !host.register(&pipeline) {
            return Err(RunError::NotNow(pipeline.name().to_owned()));
        }
        pipeline.begin(&runtime);
        Ok(pipeline)
    }
}

/// A running topology. Dropping the last clone stops it: tasks finish what they have started, and their
/// offsets are committed.
#[derive(Clone)]
pub struct Pipeline {
    shared: Arc<Shared>,
    owner: Arc<Owner>,
}

/// Stops the pipeline when the last clone is dropped.
struct Owner(Arc<Shared>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.end();
    }
}

impl Pipeline {
    /// Starts the tasks of a program.
    pub fn start(
        program: Program,
        access: Arc<dyn LogAccess>,
        runtime: &Runtime,
    ) -> Result<Self, RunError> {
        let pipeline = Self::new(program, access)?;
        pipeline.begin(runtime);
        Ok(pipeline)
    }

    /// A pipeline whose tasks do not run yet.
    fn new(mut program: Program, access: Arc<dyn LogAccess>) -> Result<Self, RunError> {
        program.adopt_changelogs(|log| access.topic(log).is_some());
        let name = program.name();
        let partitions = source_partitions(&program, access.as_ref())?;
        for output in &program.output_schemas {
            let deadline = Instant::now() + RESPONSE_TIMEOUT;
            let found = schemas::request(access.as_ref(), &output.request, deadline);
            let set = found.map_err(|error| error.to_string()).and_then(|it| output.set(it));
            set.map_err(|reason| RunError::Schema { subject: output.subject.clone(), reason })?;
        }
        let mut committed = offsets(name, || access.committed(name, &partitions))?;
        let resets = offsets(name, || access.operator_offsets(name, &partitions))?;
        let read = partitions.iter().zip(&committed);
        let read = read.filter(|(_, at)| at.is_some_and(|at| at.offset > Offset::ZERO));
        if !would_lose_state(&program, access.as_ref(), read.map(|(it, _)| &it.tp.topic)) {
            create_changelogs(&program, access.as_ref())?;
        }
        // After the changelogs, so that these offsets are never taken for those of lost state.
        commit_start(&program, access.as_ref(), &partitions, &mut committed)?;
        let mut tasks = Vec::with_capacity(partitions.len());
        for ((partition, committed), reset) in partitions.into_iter().zip(committed).zip(resets) {
            let task = TaskStatus::open(access.as_ref(), &partition, committed);
            let task = task.ok_or(RunError::NotHere(partition.tp))?;
            task.set_standby(true);
            if reset.is_some() {
                task.expect_reset();
            }
            tasks.push(task);
        }
        let shared = Arc::new(Shared::new(program, access, tasks));
        Ok(Self { owner: Arc::new(Owner(shared.clone())), shared })
    }

    fn begin(&self, runtime: &Runtime) {
        let shared = &self.shared;
        let threads = runtime.spawner();
        // Counts as a job, so that a concurrent stop waits until all tasks were started.
        shared.running.fetch_add(1, Ordering::AcqRel);
        let manager = TaskManager::start(shared.clone(), threads.clone());
        shared.spawn(Box::new(Committer::new(shared.clone(), threads.started)), threads);
        if shared.program().topics().iter().any(|topic| shared.program().is_purged(topic)) {
            shared.spawn(Box::new(Purger::new(shared.clone())), threads);
        }
        if !shared.program().sinks.is_empty() {
            shared.spawn(Box::new(SinkThreads::new(shared.clone(), threads.clone())), threads);
        }
        shared.spawn(Box::new(manager), threads);
        shared.running.fetch_sub(1, Ordering::AcqRel);
        shared.ended();
    }

    /// The topology's name.
    pub fn name(&self) -> &str {
        self.shared.name()
    }

    /// The topics whose leaders run its tasks: the changelogs, or its source topics if it has none.
    pub fn led_topics(&self) -> Vec<TopicName> {
        let program = self.program();
        let led = |topic| {
            if self.shared.has_changelog(&topic) { program.changelog_of(&topic) } else { topic }
        };
        let sinks = program.sinks.iter().map(|sink| sink.topic.clone());
        program.first_topics().into_iter().map(led).chain(sinks).collect()
    }

    /// The changelogs of the tasks whose state this node is still restoring: it is more than 4 MiB behind
    /// their end. Their leadership should not be transferred to it yet.
    pub fn restoring(&self) -> Vec<(TopicId, PartitionIndex)> {
        let tasks = self.shared.tasks();
        let restoring = tasks.iter().filter(|task| task.restoring().is_some());
        restoring.filter_map(|task| Some((task.log()?.1, task.tp.partition))).collect()
    }

    /// Pauses the tasks after they have finished what they have started. Their offsets are committed.
    pub fn pause(&self) {
        self.shared.pause();
    }

    /// Ends a pause, and restarts tasks that have stopped. They continue at the committed offsets, which an
    /// operator may have changed meanwhile. Does not wait for it.
    pub fn resume(&self) {
        self.shared.resume();
    }

    /// Whether all its tasks have started and none has stopped.
    pub fn is_whole(&self) -> bool {
        let program = self.program();
        let access = self.access();
        let partitions = |topic| access.topic(topic).map_or(0, |topic| topic.partitions);
        let is_started = |task: &Arc<TaskStatus>| {
            task.has_executor() && !task.is_stopped() && self.shared.is_present(task)
        };
        self.shared.tasks().iter().all(is_started)
            && program.topics().iter().all(|topic| self.partitions(topic) == partitions(topic))
    }

    /// Whether a `resume` is still in progress: some tasks have no new position, or have not moved there.
    pub fn is_resuming(&self) -> bool {
        self.shared.resuming().is_some()
            || self.shared.tasks().iter().any(|task| task.is_resuming())
    }

    /// Whether the pipeline still owns its committed offsets. It does if it is not paused and no task has
    /// stopped, or if the paused or stopped tasks have not yet committed their last position.
    pub fn is_running(&self) -> bool {
        let tasks = self.shared.tasks();
        let is_paused = self.shared.is_paused();
        // Other nodes report on the tasks that they run.
        let mut halted = tasks
            .iter()
            .filter(|task| !task.is_standby() && (is_paused || task.is_stopped()))
            .peekable();
        let is_held = is_paused || tasks.iter().any(|task| task.has_obstacle());
        !is_held && halted.peek().is_none()
            || halted.any(|task| task.is_working() || !task.is_fully_committed())
    }

    /// Whether the task of a partition may be running, here or on another node. It would apply an operator's
    /// offset only at its next restart, and then process records twice.
    pub fn may_be_reading(&self, topic: &str, partition: PartitionIndex) -> bool {
        let is_active = |task: &Arc<TaskStatus>| {
            let is_halted =
                task.has_obstacle() || task.is_retired() || task.is_stopped() && !task.is_standby();
            task.tp.topic.as_str() == topic && task.tp.partition == partition && !is_halted
        };
        !self.shared.is_paused() && self.shared.tasks().iter().any(is_active)
    }

    /// Whether this node should lead the partitions of its tasks. Paused tasks need a leader with the program
    /// too, because they respond to queries and apply resets.
    pub fn can_lead(&self) -> bool {
        self.shared.is_paused() || self.is_running()
    }

    /// The number of input partitions whose tasks have started on this node.
    pub fn active_inputs(&self) -> usize {
        let tasks = self.shared.tasks();
        tasks.iter().filter(|task| !task.is_standby() && self.shared.is_present(task)).count()
    }

    /// The sum of [`Self::active_inputs`] on all nodes, once every task that can start has done so.
    pub fn expected_inputs(&self) -> usize {
        let topics = self.program().topics();
        let tasks = self.shared.tasks();
        let known = topics.iter().filter_map(|topic| self.access().topic(topic));
        let all: usize = known.map(|topic| topic.partitions.unsigned_abs() as usize).sum();
        let blocked = tasks.iter().filter(|task| task.is_standby() && task.is_stopped());
        all.saturating_sub(blocked.filter(|task| self.shared.is_present(task)).count())
    }

    /// Its groups of tasks, in levels. Records pass from each level only to later ones.
    #[doc(hidden)]
    pub fn levels(&self) -> &[Vec<TaskGroup>] {
        self.shared.levels()
    }

    /// See [`Program::has_cycle`].
    #[doc(hidden)]
    pub fn has_cycle(&self) -> bool {
        self.program().has_cycle()
    }

    /// `None` unless it is the pipeline of a materialized view.
    #[doc(hidden)]
    pub fn on_error(&self) -> Option<OnError> {
        self.program().view
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(crate) fn program(&self) -> &Program {
        self.shared.program()
    }

    pub(crate) fn access(&self) -> &dyn LogAccess {
        self.shared.access().as_ref()
    }

    /// How many partitions of a topic have a task.
    pub(crate) fn partitions(&self, topic: &TopicName) -> i32 {
        self.shared.tasks().iter().filter(|task| task.tp.topic == *topic).count() as i32
    }

    /// Forwards a request to the task of a partition. Returns whether that task runs here.
    pub(crate) fn ask(&self, tp: &TopicPartition, request: PendingRequest) -> bool {
        let tasks = self.shared.tasks();
        let task = tasks.iter().find(|task| task.tp == *tp && !task.is_retired());
        let Some(task) = task.filter(|task| !task.is_standby()) else { return false };
        task.ask(request);
        self.shared.wake();
        true
    }

    /// Replies whether a sink has written a partition up to `end`. `None` if another node writes it.
    pub(crate) fn ask_sink(
        &self,
        sink: &str,
        tp: &TopicPartition,
        end: Offset,
    ) -> Option<StoreReply> {
        let all = self.shared.sinks.all();
        let task = &all.iter().find(|it| it.sink == sink && it.task.tp == *tp)?.task;
        let is_finished = task.committable_offset() >= end;
        let rejection = self.shared.why_unfinished(task.is_stopped());
        (!task.is_standby()).then(|| StoreReply { rejection, is_finished, ..StoreReply::default() })
    }

    /// Why it cannot finish a backfill, as far as this node knows. Tasks with an obstacle may have no
    /// executor that could reply.
    pub(crate) fn why_unfinished(&self) -> Option<String> {
        self.shared.why_unfinished(self.shared.tasks().iter().any(|task| task.has_obstacle()))
    }

    /// Restarts stopped tasks, unless the pipeline is paused.
    pub(crate) fn try_again(&self) {
        if !self.shared.is_paused() {
            self.shared.resume();
        }
    }

    /// A reference that does not keep the pipeline running.
    pub fn watch(&self) -> PipelineWatch {
        PipelineWatch { shared: self.shared.clone(), owner: Arc::downgrade(&self.owner) }
    }

    /// Describes the topology, as text or JSON.
    pub fn explain(&self) -> Explanation {
        self.shared.program().explain()
    }

    /// Each input topic, with the name of the changelog whose leaders read it. That topic may not exist.
    pub fn changelogs_by_input(&self) -> Vec<(TopicName, TopicName)> {
        let program = self.program();
        let inputs = program.topics().into_iter();
        inputs.map(|input| (input.clone(), program.changelog_of(&input))).collect()
    }

    /// What the pipeline has done so far.
    pub fn status(&self) -> PipelineStatus {
        self.status_at(Instant::now())
    }

    /// Says in a report on this pipeline where each source starts. Before cluster version 7, the statuses of
    /// nodes lack that, so the result must not be sent to another node.
    pub fn describe_starts(&self, status: &mut PipelineStatus) {
        describe_starts(&mut status.nodes, self.program(), ClusterVersion::newest());
    }

    /// The distribution of [`PipelineStatus::turnaround_us`] since the start on this node: microseconds, each
    /// with its number of records.
    pub fn turnarounds(&self) -> Vec<(u64, u64)> {
        let state = self.shared.state.lock();
        let recorded = state.turnaround.iter_recorded();
        recorded.map(|it| (it.value_iterated_to(), it.count_at_value())).collect()
    }

    /// Why a checkpoint on this node cannot advance without an operator, such as `cannot write its
    /// checkpoint: …`. Of several, the first. It does not wait for the disk.
    #[doc(hidden)]
    pub fn blocked_checkpoint(&self) -> Option<Arc<str>> {
        let tasks = self.shared.tasks().into_iter().filter(|task| !task.is_retired());
        tasks.map(|task| task.checkpoint()).find(|checkpoint| checkpoint.is_blocked)?.error
    }

    /// The status at a time of the runtime's clock.
    pub(crate) fn status_at(&self, now: Instant) -> PipelineStatus {
        PipelineStatus::of(&self.shared, now)
    }
}

/// A weak reference to a pipeline, held by its node.
#[derive(Clone)]
pub struct PipelineWatch {
    shared: Arc<Shared>,
    owner: Weak<Owner>,
}

impl PipelineWatch {
    /// Stops the pipeline, even if there are other references to it: tasks finish what they have started, and
    /// their offsets are committed.
    pub fn stop(&self) {
        self.shared.end();
    }

    /// Like [`PipelineWatch::stop`], but does not wait.
    pub fn begin_stop(&self) {
        self.shared.begin_end();
    }

    /// Whether a stop has begun.
    pub fn is_stopping(&self) -> bool {
        self.shared.is_ending()
    }

    /// See [`Pipeline::pause`].
    pub fn pause(&self) {
        self.shared.pause();
    }

    /// See [`Pipeline::resume`].
    pub fn resume(&self) {
        self.shared.resume();
    }

    /// Call this when the node's topics have changed, so that the tasks can adapt. Does not wait.
    pub fn refresh(&self) {
        self.shared.on_topics_changed();
    }

    /// The pipeline's name.
    pub fn name(&self) -> &str {
        self.shared.name()
    }

    /// Whether the last clone of the pipeline has been dropped.
    pub fn is_dropped(&self) -> bool {
        self.owner.strong_count() == 0
    }

    /// The pipeline, unless it has been dropped.
    pub fn upgrade(&self) -> Option<Pipeline> {
        Some(Pipeline { owner: self.owner.upgrade()?, shared: self.shared.clone() })
    }
}

/// Asks for offsets until the group's coordinator, which may still be loading, responds.
fn offsets(
    application: &str,
    ask: impl Fn() -> Committed,
) -> Result<Vec<Option<Position>>, RunError> {
    retry(Instant::now() + RESPONSE_TIMEOUT, ask)
        .map_err(|code| RunError::CommittedOffsets { application: application.to_owned(), code })
}

impl std::fmt::Debug for Pipeline {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pipeline").field("name", &self.name()).finish_non_exhaustive()
    }
}
