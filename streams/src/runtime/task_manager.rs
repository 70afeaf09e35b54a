//! Adapts the tasks of a pipeline to changes of its topics.
//!
//! - A new partition gets a task while the others run. If the pipeline has state by key, some keys have
//!   moved to the new partition, away from their state. Then the new task stops with an error, and the others
//!   continue.
//! - The tasks of a deleted topic end, and their status says so until a topic with that name exists again.
//!   The same applies to a deleted changelog: the next task starts without state at the committed offsets.
//! - A topic that was deleted and created again is a new topic. It gets new tasks, which read it from the
//!   start, because offsets of the old topic do not apply to it.
//!
//! The node calls [`PipelineWatch::refresh`] when topics have changed.
//!
//! [`PipelineWatch::refresh`]: crate::PipelineWatch::refresh

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use vltava_protocol::ErrorCode;

use crate::log_access::{Committed, Pending, Position, TopicIdPartition};
use crate::runtime::executor::TaskExecutor;
use crate::runtime::shared::Shared;
use crate::runtime::stateful::StatefulExecutor;
use crate::runtime::task_status::TaskStatus;
use crate::runtime::{Job, Spawner, Turn};
use crate::state::changelog;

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
    pub(crate) fn new(pipeline: Arc<Shared>, threads: Spawner) -> Self {
        Self { pipeline, threads, new: None, growing: None, resuming: None }
    }

    /// Ends the tasks whose topic was deleted.
    fn retire_tasks(&self) {
        for task in self.pipeline.tasks() {
            if !self.pipeline.is_present(&task) && task.retire() {
                let (pipeline, source) = (self.pipeline.name(), &task.tp);
                tracing::warn!(pipeline, %source, "the topic or the task's changelog was deleted: the task ends");
                self.pipeline.wake();
            }
        }
    }

    /// Adds partitions to the changelog topics when the input topics have grown. An error says when to
    /// continue.
    fn grow_logs(&mut self, now: Instant, waker: &Waker) -> Result<(), Turn> {
        let (program, access) = (self.pipeline.program(), self.pipeline.access());
        if let Some(growing) = &mut self.growing {
            let grown = match growing.poll(waker) {
                Poll::Pending => return Err(Turn::Wait),
                Poll::Ready(grown) => grown,
            };
            self.growing = None;
            if let Err(code) = grown {
                tracing::warn!(
                    pipeline = program.name(),
                    ?code,
                    "cannot add a changelog partition for a new input partition"
                );
                return Err(Turn::WaitUntil(now + RETRY));
            }
        }
        for first in program.first_topics().into_iter().filter(|_| program.has_state()) {
            let log = changelog::name_of(program.name(), &first);
            let Some(known) = access.topic(&log) else { continue };
            let topics = program.read_with(&first).iter();
            let partitions = topics.map(|topic| access.topic(topic).map_or(0, |it| it.partitions));
            let partitions = partitions.min().unwrap_or(0);
            if known.partitions < partitions && !program.keeps_by_key(&first) {
                self.growing = Some(access.create_changelog(&log, partitions, &first));
                return Err(Turn::Again);
            }
        }
        Ok(())
    }

    /// The partitions without a task.
    fn missing(&self) -> Vec<TopicIdPartition> {
        let (tasks, access) = (self.pipeline.tasks(), self.pipeline.access());
        let (program, mut missing) = (self.pipeline.program(), Vec::new());
        for name in program.topics() {
            let Some(topic) = access.topic(&name) else { continue };
            let log = changelog::name_of(program.name(), &program.read_with(&name)[0]);
            if program.has_state() && access.topic(&log).is_none() {
                continue;
            }
            let is_of_topic = |task: &&Arc<TaskStatus>| {
                task.access().topic_id() == topic.id && !task.is_retired()
            };
            let known = tasks.iter().filter(is_of_topic).count() as i32;
            missing.extend(topic.partitions_from(&name, known));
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
            tasks.iter().filter(|task| task.is_standby()).for_each(|task| task.begin_again());
            let rests = |task: &TaskStatus| pipeline.is_paused() || task.is_stopped();
            tasks.retain(|task| !task.is_retired() && !task.is_standby() && rests(task));
            let partitions: Vec<_> = tasks.iter().map(|task| task.partition()).collect();
            // Nor is a late commit by a former leader.
            let committed = pipeline.access().operator_offsets(pipeline.name(), &partitions);
            Resuming { call, tasks, committed }
        });
        let Poll::Ready(committed) = committed.poll(waker) else { return Some(Turn::Wait) };
        match committed {
            Ok(committed) => {
                for (task, committed) in tasks.iter().zip(committed) {
                    let moved = committed.filter(|moved| moved.offset != task.committed().offset);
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

    /// Starts the tasks of new partitions.
    fn start_tasks(&mut self, now: Instant, waker: &Waker) -> Turn {
        if let Err(turn) = self.grow_logs(now, waker) {
            return turn;
        }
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
                // Tasks start in the order of their partitions, so this partition and all after it are still
                // missing.
                return Turn::WaitUntil(now + RETRY);
            };
            let (pipeline, source) = (self.pipeline.name(), &partition.tp);
            let from = task.committable_offset();
            tracing::info!(pipeline, %source, %from, "starting a task for a new partition");
            self.pipeline.add_task(task.clone());
            start_task(&self.pipeline, task, &self.threads);
        }
        Turn::Again
    }
}

impl Job for TaskManager {
    fn turn(&mut self, now: Instant, waker: &Waker) -> Turn {
        if self.pipeline.is_killed() || self.pipeline.is_ending() {
            return Turn::Done;
        }
        self.retire_tasks();
        if let Some(call) = self.pipeline.resuming()
            && let Some(turn) = self.resume(call, now, waker)
        {
            return turn;
        }
        self.start_tasks(now, waker)
    }
}

impl Drop for TaskManager {
    fn drop(&mut self) {
        self.pipeline.running.fetch_sub(1, Ordering::AcqRel);
        self.pipeline.ended();
    }
}

/// Starts the executor of a partition's task.
pub(crate) fn start_task(pipeline: &Arc<Shared>, status: Arc<TaskStatus>, threads: &Spawner) {
    let (program, access, budget) = (pipeline.program(), pipeline.access(), threads.budget());
    let job: Box<dyn Job> = if program.has_state() {
        // The last of the partitions that are read together starts the task.
        let Some(inputs) = pipeline.read_with(&status) else {
            let partitions = |topic| access.topic(topic).map_or(0, |it| it.partitions);
            let mut others = program.read_with(&status.tp.topic).iter();
            if let Some(other) = others.find(|it| partitions(it) <= status.tp.partition.0) {
                status.stop(&format!("{other}, with which it is read, has no such partition"));
            }
            return;
        };
        let read = inputs.clone();
        let Some(executor) = StatefulExecutor::new(pipeline.clone(), inputs, threads) else {
            let first = &program.read_with(&status.tp.topic)[0];
            let name = changelog::name_of(pipeline.name(), first);
            let log = access.topic(&name);
            let Some(log) = log.filter(|log| log.partitions <= status.tp.partition.0) else {
                // The changelog is being created again, and will get other tasks.
                for status in &read {
                    status.retire();
                }
                return;
            };
            // A later changelog with this name may have enough partitions.
            for status in &read {
                status.set_log(&name, log.id);
            }
            let (source, name) = (&status.tp, pipeline.name());
            status.stop(&keys_have_moved(name));
            tracing::error!(pipeline = name, %source, "cannot start a task: its partition has no changelog");
            return;
        };
        Box::new(executor)
    } else {
        Box::new(TaskExecutor::new(pipeline.clone(), status, budget))
    };
    pipeline.spawn(job, threads);
}

/// Why a new partition has no task.
fn keys_have_moved(pipeline: &str) -> String {
    format!(
        "its topic has more partitions now, so keys have moved away from their state: put `repartition` after its \
         stream, and start over with `vltava pipeline reset {pipeline} --to-earliest`"
    )
}
