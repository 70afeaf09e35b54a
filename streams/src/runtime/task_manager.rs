//! Adapts the tasks of a pipeline to changes of its topics.
//!
//! - A new partition gets a task while the others run. If the tasks have state by key, keys have moved away
//!   from it, also between the old partitions. Then all of them stop, unless none has read a record yet.
//! - A task runs exactly once if it has a changelog, whatever this node's version of the program says. When
//!   one is created, the task changes its executor.
//! - The tasks of a deleted topic end, and their status says so until a topic with that name exists again.
//!   The same applies to a deleted changelog: after a reset, tasks start without state at the committed
//!   offsets.
//! - A topic that was deleted and created again is a new topic. It gets new tasks, which read it from the
//!   start, because offsets of the old topic do not apply to it.
//!
//! The node calls [`PipelineWatch::refresh`] when topics have changed.
//!
//! [`PipelineWatch::refresh`]: crate::PipelineWatch::refresh

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::TopicName;

use crate::log_access::{Committed, Pending, Position, TopicIdPartition};
use crate::repartition::is_repartition;
use crate::runtime::executor::TaskExecutor;
use crate::runtime::shared::Shared;
use crate::runtime::stateful::StatefulExecutor;
use crate::runtime::task_status::TaskStatus;
use crate::runtime::{Job, Spawner, Turn};

mod growth;
pub(crate) mod obstacles;

use growth::Growth;

/// The pause before a retry.
const RETRY: Duration = Duration::from_millis(100);

/// The job that starts, retires and resumes a pipeline's tasks.
pub(crate) struct TaskManager {
    pipeline: Arc<Shared>,
    threads: Spawner,
    /// New partitions, while the request for their committed offsets is pending.
    new: Option<NewPartitions>,
    /// The changelog topic that is getting more partitions.
    growing: Option<Pending<ErrorCode>>,
    /// The tasks with state by key whose topics have grown, by their first topic.
    grown: BTreeMap<TopicName, Growth>,
    resuming: Option<Resuming>,
}

/// Tasks that will continue at the committed offsets, while the request for these is pending.
struct Resuming {
    /// The [call](Shared::resuming) that it handles.
    call: u64,
    tasks: Vec<Arc<TaskStatus>>,
    committed: Committed,
}

struct NewPartitions {
    partitions: Vec<TopicIdPartition>,
    committed: Committed,
}

impl TaskManager {
    /// Starts the tasks that are known, or reports why they cannot run.
    pub(crate) fn start(pipeline: Arc<Shared>, threads: Spawner) -> Self {
        let grown = BTreeMap::new();
        let manager = Self { pipeline, threads, new: None, growing: None, grown, resuming: None };
        manager.start_executors();
        manager
    }

    /// Starts the executors of the tasks that have none, and sets or clears their obstacles.
    fn start_executors(&self) {
        let pipeline = &self.pipeline;
        let tasks = self.pipeline.tasks();
        let program = pipeline.program();
        let access = pipeline.access().as_ref();
        for first in &program.first_topics() {
            let of_changelog = obstacles::of_changelog(program, access, first);
            let may_start = of_changelog.is_none();
            let has_moved_keys = self.grown.get(first).is_some_and(Growth::is_harmful);
            let obstacle = of_changelog
                .or_else(|| obstacles::of_partitions(program, access, first, has_moved_keys));
            let own = || tasks.iter().filter(|it| program.read_with(first).contains(&it.tp.topic));
            // Without state by key, only the partitions that have no task are affected.
            let are_all_affected =
                obstacle.is_some() && (!may_start || program.keeps_by_key(first));
            let set = |task: &&Arc<TaskStatus>| {
                let is_affected = are_all_affected || !task.has_executor();
                task.set_obstacle(obstacle.as_deref().filter(|_| is_affected))
            };
            for task in own().filter(|it| may_start && it.tp.topic == *first && !it.has_executor())
            {
                self.start_executor(task);
            }
            if own().filter(set).count() > 0 {
                // A reset deletes the changelog of a paused pipeline, and a drop that of an ending one.
                let is_expected = pipeline.is_paused() || pipeline.is_ending();
                if let Some(reason) = obstacle.as_deref().filter(|_| !is_expected) {
                    tracing::error!(pipeline = program.name(), topic = %first, reason, "the tasks stop");
                }
                pipeline.wake();
            }
        }
    }

    /// Starts the executor of a task, once all its partitions exist and its last executor has ended.
    fn start_executor(&self, status: &TaskStatus) {
        let pipeline = &self.pipeline;
        let budget = self.threads.budget();
        let Some(inputs) = pipeline.read_with(status) else { return };
        if inputs.iter().any(|input| input.has_executor() || !pipeline.is_present(input)) {
            return;
        }
        // Checked last, because a stop may have ended the executor during this turn. A new one would make the
        // task a standby, whose offsets are not committed.
        if pipeline.is_ending() {
            return;
        }
        let job: Box<dyn Job> = if pipeline.has_changelog(&status.tp.topic) {
            match StatefulExecutor::new(pipeline.clone(), inputs.clone(), &self.threads) {
                Some(executor) => Box::new(executor),
                None => return,
            }
        } else if pipeline.program().is_at_least_once() {
            Box::new(TaskExecutor::new(pipeline.clone(), inputs[0].clone(), budget))
        } else {
            return;
        };
        for input in &inputs {
            input.set_has_executor(true);
        }
        pipeline.spawn(job, &self.threads);
    }

    /// Ends the tasks whose topic was deleted.
    fn retire_tasks(&self) {
        for task in self.pipeline.tasks() {
            if !self.pipeline.is_present(&task) && task.retire() {
                let pipeline = self.pipeline.name();
                let source = &task.tp;
                let topic = self.pipeline.access().topic(&source.topic);
                let has_input = topic.is_some_and(|topic| topic.id == task.access().topic_id());
                // A reset deletes the changelogs and the repartition topics of a paused pipeline.
                if self.pipeline.is_paused() && (has_input || is_repartition(&source.topic)) {
                    tracing::debug!(pipeline, %source, "the task's state was deleted: the task ends");
                } else {
                    tracing::warn!(pipeline, %source, "the topic or the task's changelog was deleted: the task ends");
                }
                self.pipeline.wake();
            }
        }
    }

    /// Adds partitions to the changelog topics when the input topics have grown, unless that would separate
    /// keys from their state. Returns whether to call it again soon.
    fn grow_logs(&mut self, now: Instant, waker: &Waker) -> bool {
        let program = self.pipeline.program();
        let access = self.pipeline.access();
        if let Some(growing) = &mut self.growing {
            let Poll::Ready(grown) = growing.poll(waker) else { return false };
            self.growing = None;
            self.pipeline.wake();
            if let Err(code) = grown {
                tracing::warn!(
                    pipeline = program.name(),
                    ?code,
                    "cannot add a changelog partition for a new input partition"
                );
                return true;
            }
        }
        let mut before = std::mem::take(&mut self.grown);
        let mut must_retry = false;
        for first in program.first_topics() {
            let name = program.changelog_of(&first);
            let topics = program.read_with(&first).iter();
            let partitions = topics.map(|topic| access.topic(topic).map_or(0, |it| it.partitions));
            let partitions = partitions.min().unwrap_or(0);
            let Some(log) = access.topic(&name).filter(|log| log.partitions < partitions) else {
                continue;
            };
            if program.keeps_by_key(&first) {
                let growth = before.remove(&first).filter(|growth| growth.is_of(log));
                let growth = growth.unwrap_or_else(|| Growth::new(log, now));
                let growth = self.grown.entry(first.clone()).or_insert(growth);
                let has_read = growth.has_read(&self.pipeline, &first, now, waker);
                must_retry |= has_read.is_none();
                if has_read != Some(false) {
                    continue;
                }
            }
            self.growing.get_or_insert_with(|| access.create_changelog(&name, partitions, &first));
            must_retry = true;
        }
        must_retry
    }

    /// The partitions without a task.
    fn missing(&self) -> Vec<TopicIdPartition> {
        let tasks = self.pipeline.tasks();
        let access = self.pipeline.access();
        let program = self.pipeline.program();
        let mut missing = Vec::new();
        for name in program.topics() {
            let Some(topic) = access.topic(&name) else { continue };
            if !program.is_at_least_once() && !self.pipeline.has_changelog(&name) {
                continue;
            }
            let (retired, known): (Vec<_>, Vec<_>) = tasks
                .iter()
                .filter(|task| task.tp.topic == name)
                .partition(|task| task.is_retired());
            // The next tasks may have the same changelog, which must have only one writer.
            if retired.iter().any(|task| task.has_executor()) {
                continue;
            }
            let known: HashSet<_> = known.iter().map(|task| task.tp.partition).collect();
            let all = topic.partitions_from(&name, 0);
            missing.extend(all.filter(|partition| !known.contains(&partition.tp.partition)));
        }
        missing
    }

    /// Makes the tasks continue at the committed offsets, if these were changed or the task has stopped.
    /// Returns when to call it again if it is not done.
    fn resume(&mut self, call: u64, now: Instant, waker: &Waker) -> Option<Turn> {
        // The response to an earlier call may be out of date.
        self.resuming.take_if(|resuming| resuming.call != call);
        let pipeline = &self.pipeline;
        // Offsets that the pipeline itself is about to commit are not an operator's reset.
        let is_committing = |task: &Arc<TaskStatus>| match () {
            () if task.is_standby() || task.is_retired() => false,
            () if task.is_stopped() => task.committed() != task.committable(),
            () if !pipeline.is_paused() => false,
            () => task.committed() != Position::NONE && !task.is_fully_committed(),
        };
        if self.resuming.is_none() && pipeline.tasks().iter().any(is_committing) {
            return Some(Turn::WaitUntil(now + RETRY));
        }
        let Resuming { tasks, committed, .. } = self.resuming.get_or_insert_with(|| {
            let mut tasks = pipeline.tasks();
            // The leader's node looks up for itself where to continue.
            for task in tasks.iter().filter(|task| task.is_standby()) {
                task.begin_again();
                task.expect_reset();
            }
            let is_halted = |task: &TaskStatus| pipeline.is_paused() || task.is_stopped();
            tasks.retain(|task| !task.is_retired() && !task.is_standby() && is_halted(task));
            let partitions: Vec<_> = tasks.iter().map(|task| task.partition()).collect();
            // Nor is a late commit by a former leader.
            let committed = pipeline.access().operator_offsets(pipeline.name(), &partitions);
            Resuming { call, tasks, committed }
        });
        let Poll::Ready(committed) = committed.poll(waker) else { return Some(Turn::Wait) };
        match committed {
            Ok(committed) => {
                for (task, moved) in tasks.iter().zip(committed) {
                    if moved.is_some() || task.is_stopped() {
                        task.move_to(moved.unwrap_or_else(|| task.committable()));
                    }
                }
                self.resuming = None;
                pipeline.resumed(call);
                None
            }
            Err(code) => {
                tracing::warn!(
                    pipeline = pipeline.name(),
                    ?code,
                    "cannot read the committed offsets"
                );
                self.resuming = None;
                Some(Turn::WaitUntil(now + RETRY))
            }
        }
    }

    /// Adds the tasks of new partitions.
    fn add_tasks(&mut self, now: Instant, waker: &Waker) -> Turn {
        let Some(new) = &mut self.new else {
            let partitions = self.missing();
            if partitions.is_empty() {
                return Turn::Wait;
            }
            let committed = self.pipeline.access().committed(self.pipeline.name(), &partitions);
            self.new = Some(NewPartitions { partitions, committed });
            return Turn::Again;
        };
        let committed = match new.committed.poll(waker) {
            Poll::Pending => return Turn::Wait,
            Poll::Ready(committed) => committed,
        };
        let partitions = std::mem::take(&mut new.partitions);
        self.new = None;
        let committed = match committed {
            Ok(committed) => committed,
            Err(code) => {
                let pipeline = self.pipeline.name();
                tracing::warn!(
                    pipeline,
                    ?code,
                    "cannot read the committed offsets of new partitions"
                );
                return Turn::WaitUntil(now + RETRY);
            }
        };
        for (partition, committed) in partitions.iter().zip(committed) {
            let access = self.pipeline.access().as_ref();
            let Some(task) = TaskStatus::open(access, partition, committed) else {
                return Turn::WaitUntil(now + RETRY);
            };
            let pipeline = self.pipeline.name();
            let source = &partition.tp;
            let from = task.committable_offset();
            tracing::info!(pipeline, %source, %from, "starting a task for a new partition");
            task.set_standby(true);
            task.expect_reset();
            self.pipeline.add_task(task);
        }
        Turn::Again
    }
}

impl Job for TaskManager {
    fn recover(&mut self, _: Instant) -> bool {
        self.new = None;
        self.growing = None;
        self.grown.clear();
        self.resuming = None;
        true
    }

    fn turn(&mut self, now: Instant, waker: &Waker) -> Turn {
        if self.pipeline.is_killed() || self.pipeline.is_ending() {
            return Turn::Done;
        }
        self.retire_tasks();
        let must_retry = self.grow_logs(now, waker);
        self.start_executors();
        if let Some(call) = self.pipeline.resuming()
            && let Some(turn) = self.resume(call, now, waker)
        {
            return turn;
        }
        match self.add_tasks(now, waker) {
            Turn::Wait if must_retry => Turn::WaitUntil(now + RETRY),
            turn => turn,
        }
    }
}

impl Drop for TaskManager {
    fn drop(&mut self) {
        self.pipeline.running.fetch_sub(1, Ordering::AcqRel);
        self.pipeline.ended();
    }
}
