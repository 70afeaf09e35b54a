//! The state that a pipeline shares with its jobs.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use parking_lot::{Condvar, Mutex, RwLock};
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicId, TopicName, TopicPartition};

use crate::log_access::LogAccess;
use crate::runtime::jumps::Jumps;
use crate::runtime::schedule::Group;
use crate::runtime::sink_status::SinkTasks;
use crate::runtime::task_status::TaskStatus;
use crate::runtime::throttle::CpuShare;
use crate::runtime::{Job, Spawner};
use crate::task::StreamTask;
use crate::task::joins::JoinCounts;
use crate::task::placement::warn_of_scattered;
use crate::task::processor::Meter;
use crate::task::slice::Halted;
use crate::topology::Program;
use crate::topology::order::TaskGroup;

/// How long a stop waits for the tasks to finish.
const STOP_WAIT: Duration = Duration::from_secs(10);
/// How long it then waits for its sinks, which may be blocked by another system.
const SINK_WAIT: Duration = Duration::from_secs(2);
/// The longest latency recorded, in microseconds: a century, because a pipeline may read old records.
const LATENCY_US_MAX: u64 = 100 * 365 * 24 * 3_600_000_000;

/// What a pipeline shares with its jobs: the tasks, the committer and the task manager.
pub(crate) struct Shared {
    program: Program,
    levels: OnceLock<Vec<Vec<TaskGroup>>>,
    access: Arc<dyn LogAccess>,
    tasks: RwLock<Vec<Arc<TaskStatus>>>,
    pub(crate) sinks: SinkTasks,
    pub(crate) cpu: CpuShare,
    group: Group,
    /// The calls that the worker of each node has responded to within the contract. They show that it works
    /// for this step's events, which the calls of another step would not.
    pub(crate) successful_calls: Vec<AtomicU64>,
    pub(crate) state: Mutex<State>,
    stopped: Condvar,
    pub(crate) wakers: Mutex<Vec<Waker>>,
    /// How often the node's topics have changed.
    changes: AtomicU64,
    activity: Mutex<Activity>,
    /// When it was asked to stop.
    ending_since: OnceLock<Instant>,
    is_killed: AtomicBool,
    /// The number of jobs that have not ended.
    pub(crate) running: AtomicUsize,
}

/// Requests by operators.
#[derive(Default)]
struct Activity {
    is_paused: bool,
    /// The task manager must look up the committed offsets and end the pause.
    is_resuming: bool,
    /// How often `resume` was called.
    resumes: u64,
}

/// The totals of all tasks.
pub(crate) struct State {
    /// Indexed by node.
    pub(crate) meters: Vec<Meter>,
    pub(crate) jumps: Vec<Jumps>,
    pub(crate) latency: Histogram<u64>,
    pub(crate) turnaround: Histogram<u64>,
    pub(crate) busy: Duration,
    /// The topics that tasks have written to.
    pub(crate) outputs: BTreeSet<TopicName>,
    /// The output topics that operators name.
    pub(crate) named_outputs: Vec<TopicName>,
    /// Consumers are members of its group, so it cannot commit offsets.
    pub(crate) is_group_taken: bool,
    /// The warning about keys in several partitions has been logged.
    has_scattered: bool,
}

impl Shared {
    pub(crate) fn new(
        program: Program,
        access: Arc<dyn LogAccess>,
        tasks: Vec<Arc<TaskStatus>>,
    ) -> Self {
        let latency = Histogram::new_with_max(LATENCY_US_MAX, 2).expect("the bounds are in order");
        let turnaround = latency.clone();
        let meters = vec![Meter::default(); program.nodes().len()];
        let busy = Duration::ZERO;
        let outputs = BTreeSet::new();
        let named_outputs = program.outputs();
        let (is_group_taken, has_scattered) = (false, false);
        let state = State {
            meters,
            jumps: program.nodes().iter().map(Jumps::new).collect(),
            latency,
            turnaround,
            busy,
            outputs,
            named_outputs,
            is_group_taken,
            has_scattered,
        };
        Self {
            cpu: CpuShare::new(program.limits.cpu_share),
            group: Group::pipeline(access.owner().as_deref()),
            successful_calls: program.nodes().iter().map(|_| AtomicU64::new(0)).collect(),
            program,
            levels: OnceLock::new(),
            access,
            running: AtomicUsize::new(0),
            tasks: RwLock::new(tasks),
            sinks: SinkTasks::default(),
            state: Mutex::new(state),
            stopped: Condvar::new(),
            wakers: Mutex::default(),
            changes: AtomicU64::new(0),
            activity: Mutex::default(),
            ending_since: OnceLock::new(),
            is_killed: AtomicBool::new(false),
        }
    }

    pub(crate) fn name(&self) -> &str {
        self.program.name()
    }

    pub(crate) fn program(&self) -> &Program {
        &self.program
    }

    pub(crate) fn access(&self) -> &Arc<dyn LogAccess> {
        &self.access
    }

    pub(crate) fn tasks(&self) -> Vec<Arc<TaskStatus>> {
        self.tasks.read().clone()
    }

    /// The status of an input partition, unless its task has ended.
    pub(crate) fn task(&self, topic: TopicId, index: PartitionIndex) -> Option<Arc<TaskStatus>> {
        let is_it = |it: &&Arc<TaskStatus>| {
            it.tp.partition == index && it.access().topic_id() == topic && !it.is_retired()
        };
        self.tasks.read().iter().find(is_it).cloned()
    }

    /// See [`Program::levels`].
    pub(crate) fn levels(&self) -> &[Vec<TaskGroup>] {
        self.levels.get_or_init(|| self.program.levels())
    }

    /// Whether the tasks that read a topic have a changelog. This, and not the program, decides how they
    /// run, so that nodes with different versions agree.
    pub(crate) fn has_changelog(&self, topic: &TopicName) -> bool {
        self.access.topic(&self.program.changelog_of(topic)).is_some()
    }

    /// Whether a task's topic and changelog still exist. Later topics with the same names do not count.
    pub(crate) fn is_present(&self, task: &TaskStatus) -> bool {
        let is_there = |name, id| self.access.topic(name).is_some_and(|topic| topic.id == id);
        is_there(&task.tp.topic, task.access().topic_id())
            && task.log().is_none_or(|(name, id)| is_there(name, *id))
    }

    /// Adds the task of a new partition. If a topic was deleted and created again, removes the tasks of the
    /// old one.
    pub(crate) fn add_task(&self, status: Arc<TaskStatus>) {
        let mut tasks = self.tasks.write();
        tasks.retain(|task| !task.is_retired() || task.tp.topic != status.tp.topic);
        let is_later = |task: &Arc<TaskStatus>| {
            task.tp.topic == status.tp.topic && task.tp.partition > status.tp.partition
        };
        let at = tasks.iter().position(is_later).unwrap_or(tasks.len());
        tasks.insert(at, status);
    }

    /// The partitions that are read by the same task as this one, in the order of their topics. `None` if one
    /// of them is not known yet.
    pub(crate) fn read_with(&self, status: &TaskStatus) -> Option<Vec<Arc<TaskStatus>>> {
        let tasks = self.tasks.read();
        let partition = status.tp.partition;
        let topics = self.program.read_with(&status.tp.topic).iter();
        let of = |topic: &TopicName| {
            let tp = TopicPartition::new(topic.clone(), partition);
            tasks.iter().find(|task| task.tp == tp && !task.is_retired()).cloned()
        };
        topics.map(of).collect()
    }

    pub(crate) fn spawn(&self, job: Box<dyn Job>, threads: &Spawner) {
        self.running.fetch_add(1, Ordering::AcqRel);
        let waker = threads.spawn(job, &self.group);
        self.wakers.lock().push(waker.clone());
        // The job may have missed an earlier wake-up.
        waker.wake();
    }

    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Notifies the jobs that the node's topics have changed.
    pub(crate) fn on_topics_changed(&self) {
        self.changes.fetch_add(1, Ordering::AcqRel);
        self.wake();
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.activity.lock().is_paused
    }

    /// Why a task cannot finish a backfill. It names no topic, because the caller may lack the permission to
    /// describe it.
    pub(crate) fn why_unfinished(&self, is_stopped: bool) -> Option<String> {
        let name = self.name();
        match () {
            () if is_stopped => {
                Some(format!("a task has stopped: `vltava pipeline describe {name}` says why"))
            }
            () if self.is_paused() => Some("the pipeline is paused".to_owned()),
            () => None,
        }
    }

    /// The last call of `resume` that the task manager has not handled yet.
    pub(crate) fn resuming(&self) -> Option<u64> {
        let activity = self.activity.lock();
        activity.is_resuming.then_some(activity.resumes)
    }

    /// Records that a task starts to process records, unless the pipeline is paused. So a pause either
    /// prevents the work, or waits for it.
    pub(crate) fn begin_work(&self, task: &TaskStatus, since: Instant) -> bool {
        let activity = self.activity.lock();
        task.set_works_since((!activity.is_paused).then_some(since));
        !activity.is_paused
    }

    pub(crate) fn pause(&self) {
        let mut activity = self.activity.lock();
        (activity.is_paused, activity.is_resuming) = (true, false);
        drop(activity);
        self.update_halted();
        // A task that waits for a thread must write its step.
        self.wake();
    }

    /// Whether it is paused or ending.
    pub(crate) fn halted(&self) -> &Halted {
        &self.group.halted
    }

    fn update_halted(&self) {
        let activity = self.activity.lock();
        self.halted().set(activity.is_paused || self.is_ending());
    }

    pub(crate) fn resume(&self) {
        let mut activity = self.activity.lock();
        activity.is_resuming = true;
        activity.resumes += 1;
        drop(activity);
        self.wake();
    }

    /// Ends the pause, because all tasks have a position as of this call of `resume`. Does nothing if there
    /// was another call since.
    pub(crate) fn resumed(&self, call: u64) {
        let mut activity = self.activity.lock();
        if activity.is_resuming && activity.resumes == call {
            (activity.is_paused, activity.is_resuming) = (false, false);
        }
        drop(activity);
        self.update_halted();
        self.sinks.try_again();
        self.wake();
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.ending_since.get().is_some()
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Acquire)
    }

    /// Whether only one job is left.
    pub(crate) fn is_last(&self) -> bool {
        self.running.load(Ordering::Acquire) <= 1
    }

    /// Signals that a job has ended.
    pub(crate) fn ended(&self) {
        let _state = self.state.lock();
        self.stopped.notify_all();
        self.wake();
    }

    pub(crate) fn wake(&self) {
        self.wakers.lock().iter().for_each(Waker::wake_by_ref);
    }

    /// Adds what a task has counted. The counts of its joins go to its own state instead.
    pub(crate) fn collect(&self, task: &mut StreamTask, busy: Duration) {
        let mut state = self.state.lock();
        let (State { meters, jumps, .. }, now) = (&mut *state, Instant::now());
        task.report(meters);
        jumps.iter_mut().zip(meters).for_each(|(jumps, meter)| jumps.observe(meter, now));
        state.busy += busy;
        state.has_scattered = state.has_scattered
            || warn_of_scattered(self.name(), self.program.nodes(), &state.meters);
        let joins = state.meters.iter_mut().map(|it| std::mem::take(&mut it.join)).enumerate();
        let joins: Vec<_> = joins.filter(|it| it.1 != JoinCounts::default()).collect();
        // The task may have to read the disk.
        drop(state);
        for (node, counts) in joins {
            task.resources_mut().count_join(node, counts);
        }
    }

    /// Records the latency of a committed batch. `first_timestamp` is that of its first record; none of its
    /// records took longer than `turnaround`.
    pub(crate) fn observe(&self, first_timestamp: Timestamp, turnaround: Duration, records: u32) {
        if first_timestamp == Timestamp::NONE {
            // A watermark without a time.
            return;
        }
        let age_ms = self.access.now().0.saturating_sub(first_timestamp.0);
        let age_us = u64::try_from(age_ms).unwrap_or(0).saturating_mul(1000);
        let turnaround_us = u64::try_from(turnaround.as_micros()).unwrap_or(u64::MAX);
        let mut state = self.state.lock();
        let State { latency, turnaround, .. } = &mut *state;
        for (histogram, micros) in [(latency, age_us), (turnaround, turnaround_us)] {
            histogram.saturating_record_n(micros.clamp(1, LATENCY_US_MAX), records.into());
        }
    }

    /// Makes the tasks read nothing more, and end when they have finished what they have started.
    /// Returns when that was first asked for.
    pub(crate) fn begin_end(&self) -> Instant {
        let since = *self.ending_since.get_or_init(Instant::now);
        self.update_halted();
        self.wake();
        since
    }

    pub(crate) fn end(&self) {
        let deadline = self.begin_end() + STOP_WAIT;
        let mut state = self.state.lock();
        while self.running.load(Ordering::Acquire) > 0 {
            if self.stopped.wait_until(&mut state, deadline).timed_out() {
                tracing::warn!(pipeline = self.name(), "the pipeline did not stop in time");
                self.is_killed.store(true, Ordering::Release);
                self.wake();
                return;
            }
        }
        // It is safe to stop a sink at any point. But after a stop, users expect that nothing more is
        // written.
        let deadline = Instant::now() + SINK_WAIT;
        while self.sinks.are_running() && !self.stopped.wait_until(&mut state, deadline).timed_out()
        {
        }
    }
}
