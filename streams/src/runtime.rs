//! The stream threads: a few threads that run the tasks of all pipelines of a node.
//!
//! A job gets a turn when it is woken, or at a time that it has requested. A turn should not block, and a
//! task ends it after some milliseconds. The module `schedule` chooses among the jobs that are ready.
//!
//! **There is one spare thread**, which busy pipelines and queries never get. So they do not delay a light
//! pipeline.
//!
//! **A closure that blocks delays only its own task.** Users' closures may call a slow service. Another
//! thread starts for each turn that is overdue, and if no thread is free for a job that may start.
//!
//! **Checkpoints are written by other threads**, because a write or a merge blocks for up to seconds.
//!
//! **The broker has priority.** These threads have a lower priority than those that serve clients. If
//! `cpu_share` is below 1, each thread sleeps in proportion to the time that it has used.

use std::any::Any;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Wake, Waker};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use vltava_port::set_niceness;

use self::schedule::{Choice, Group, OVERDUE_MAX, Schedule, Used};
use crate::state::store::budget::StateBudget;
use crate::task::slice::{ELAPSED_MAX, TurnLimit, thread_time};

pub(crate) mod backfill;
mod blocking;
mod checkpointer;
mod committer;
mod delivery;
mod executor;
mod inputs;
pub(crate) mod jobs;
pub(crate) mod jumps;
mod mailbox;
#[cfg(test)]
mod manual;
mod output_topics;
pub(crate) mod pipeline;
mod purger;
pub(crate) mod query;
mod reader;
pub(crate) mod report;
mod schedule;
mod schemas;
mod shared;
mod silence;
mod sink;
mod sink_status;
mod stamp;
pub(crate) mod stateful;
pub(crate) mod status;
pub(crate) mod store_request;
mod table_repair;
pub(crate) mod targets;
mod task_manager;
pub(crate) mod task_status;
mod throttle;
pub(crate) mod waits;
mod why;
pub(crate) mod worker_status;

/// The pause before a task retries: see [`Pause::Retry`].
const RETRY: Duration = Duration::from_millis(100);
/// A thread sleeps once it has to be throttled for this long. Shorter sleeps cost more than they save.
const THROTTLE_MIN: Duration = Duration::from_millis(1);
/// If a job may start, but no turn starts for this long, another thread starts.
const STARVED_AFTER: Duration = Duration::from_millis(10);
/// How long such threads are kept. Whatever has occupied the others is likely to do so again.
const THREADS_KEPT: Duration = Duration::from_secs(10);
/// The pause of a job after a panic, before it [recovers](Job::recover) or is dropped.
const PANIC_PAUSE: Duration = Duration::from_secs(1);
/// The fewest and the most threads for checkpoints. With two, a write need not wait for a merge.
const DISK_THREADS: (usize, usize) = (2, 4);

/// How a node runs its pipelines.
#[derive(Clone, PartialEq, Debug)]
pub struct RuntimeConfig {
    /// The number of threads for busy pipelines and queries, at least 1. Light pipelines have one more.
    pub threads: usize,
    /// The niceness of the threads, 0 to 19.
    pub niceness: i32,
    /// The fraction of a core that each thread may use, from 0.01 to 1. The spare thread does not add to
    /// their total.
    pub cpu_share: f64,
    /// The limits of each task.
    pub budget: TaskBudget,
    /// How many bytes of state all tasks together keep in memory. Beyond this, the largest stores spill to
    /// the disk. Rows that are read from the disk are cached in another eighth of this.
    pub state_memory_bytes: usize,
    /// The directory for the checkpoints of the tasks, which speed up a restart and hold spilled state. No
    /// other runtime may use it. `None`: all state stays in memory, however large it is.
    pub state_directory: Option<PathBuf>,
}

/// The limits of a task, however far it is behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TaskBudget {
    /// About how many bytes it reads at once, but at least one batch. It keeps their segments mapped until it
    /// has processed them.
    pub pinned_bytes: usize,
    /// How many bytes of outputs may be uncommitted before the task stops reading.
    pub uncommitted_bytes: usize,
}

impl Default for TaskBudget {
    /// 1 MiB to read, 8 MiB uncommitted.
    fn default() -> Self {
        Self { pinned_bytes: 1 << 20, uncommitted_bytes: 8 << 20 }
    }
}

impl Default for RuntimeConfig {
    /// One thread per core, with niceness 5 and no CPU limit. Tasks may use 1 GiB of memory, and
    /// have no directory to spill to.
    fn default() -> Self {
        let threads = thread::available_parallelism().map_or(1, std::num::NonZero::get);
        Self {
            threads,
            niceness: 5,
            cpu_share: 1.0,
            budget: TaskBudget::default(),
            state_memory_bytes: 1 << 30,
            state_directory: None,
        }
    }
}

/// When a job wants its next turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Turn {
    /// As soon as possible.
    Again,
    /// When it is woken.
    Wait,
    /// When it is woken, or at this time.
    WaitUntil(Instant),
    /// Never: the job is dropped.
    Done,
}

/// Why a turn ends early.
#[derive(Clone, Copy)]
pub(crate) enum Pause {
    /// A waker will call the task.
    Woken,
    /// No waker will call the task: retry soon.
    Retry,
    /// A timer is due at this time.
    Until(Instant),
}

impl Turn {
    /// The next turn of a task, which may have more to do, and needs one at `due` in any case.
    fn after(advanced: Result<bool, Pause>, now: Instant, due: Option<Instant>) -> Self {
        let until = match advanced {
            Ok(true) => return Self::Again,
            Ok(false) | Err(Pause::Woken) => None,
            Err(Pause::Until(until)) => Some(until),
            Err(Pause::Retry) => Some(now + RETRY),
        };
        until.into_iter().chain(due).min().map_or(Self::Wait, Self::WaitUntil)
    }
}

pub(crate) trait Job: Send {
    /// Does what is possible at `now` without blocking. `waker` requests the next turn.
    fn turn(&mut self, now: Instant, waker: &Waker) -> Turn;

    /// Sets the length of the next turn. Only a job whose turns can be long needs this.
    fn limit_turn(&mut self, _: TurnLimit) {}

    /// How many bytes it had to process when it last read its inputs.
    fn backlog_bytes(&self) -> usize {
        0
    }

    /// Discards what a turn that has panicked may have left incomplete. Returns whether the job continues.
    /// Otherwise it is dropped, which suits a job that another one starts again.
    fn recover(&mut self, _now: Instant) -> bool {
        false
    }

    /// Lets the simulator inspect the tasks.
    #[cfg(test)]
    fn task(&self) -> Option<&crate::runtime::stateful::StatefulExecutor> {
        None
    }
}

/// The threads that run the tasks of a node's pipelines.
/// When it is dropped, the threads end after their current turns.
#[derive(Debug)]
pub struct Runtime {
    spawner: Spawner,
    threads: Vec<JoinHandle<()>>,
}

/// Submits jobs to the threads of a runtime. Once the threads have ended, new jobs are dropped.
#[derive(Clone, Debug)]
pub(crate) struct Spawner {
    queue: Arc<Queue>,
    /// The jobs that block on the disk.
    disk_queue: Arc<Queue>,
    /// When the threads were started; `None` without threads.
    started: Option<Instant>,
}

/// Gets the payload of a panic.
type PanicHandler = Arc<dyn Fn(&(dyn Any + Send)) + Send + Sync>;

/// State shared by the threads.
struct Queue {
    config: RuntimeConfig,
    /// The number of threads while no turn is stuck.
    threads_min: usize,
    kept: Arc<StateBudget>,
    state: Mutex<QueueState>,
    /// Signals that a job is ready or the threads should end.
    changed: Condvar,
    /// The same for the thread that watches for starved jobs.
    starved: Condvar,
    on_panic: OnceLock<PanicHandler>,
}

struct QueueState {
    /// The jobs that are not running now.
    jobs: HashMap<usize, Slot>,
    next_id: usize,
    schedule: Schedule,
    /// The ready jobs of a runtime without threads, whose caller chooses instead of the schedule.
    #[cfg(test)]
    manual: Option<std::collections::VecDeque<usize>>,
    timers: BinaryHeap<Reverse<(Instant, usize)>>,
    threads: usize,
    /// For each thread that waits for a job, when it wakes by itself.
    idle: Vec<Option<Instant>>,
    /// Until then, no thread ends for lack of work.
    keeps_threads_until: Instant,
    /// The number of turns started.
    turns: u64,
    /// A thread is watching for starved jobs.
    is_watched: bool,
    is_ending: bool,
}

struct Slot {
    job: Box<dyn Job>,
    waker: Arc<JobWaker>,
    is_queued: bool,
    /// The time of its timer, if one is set.
    timer: Option<Instant>,
    /// The end of its pause, if its last turn has panicked.
    recovers_at: Option<Instant>,
}

/// Requests a job's next turn. Repeated calls have no further effect.
struct JobWaker {
    id: usize,
    queue: Weak<Queue>,
    is_ready: AtomicBool,
}

impl Wake for JobWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_ready.swap(true, Ordering::AcqRel)
            && let Some(queue) = self.queue.upgrade()
        {
            queue.state.lock().push_ready(&queue, self.id);
        }
    }
}

impl Runtime {
    /// Starts the threads.
    pub fn start(config: RuntimeConfig) -> io::Result<Self> {
        let count = config.threads.max(1);
        let disk_count = count.clamp(DISK_THREADS.0, DISK_THREADS.1);
        let disk_count = if config.state_directory.is_some() { disk_count } else { 0 };
        let kept = StateBudget::new(config.state_memory_bytes, config.state_directory.as_deref());
        let disk_config = RuntimeConfig { threads: disk_count, ..config.clone() };
        let disk_queue = Queue::new(disk_config, disk_count, kept.clone());
        let queue = Queue::new(RuntimeConfig { threads: count, ..config }, count + 1, kept);
        let started = Some(Instant::now());
        let spawner = Spawner { queue: queue.clone(), disk_queue: disk_queue.clone(), started };
        let mut runtime = Self { spawner, threads: Vec::new() };
        for _ in 0..queue.threads_min {
            runtime.threads.push(queue.start_thread("streams")?);
        }
        for _ in 0..disk_count {
            runtime.threads.push(disk_queue.start_thread("streams-disk")?);
        }
        let watch = thread::Builder::new().name("streams-watch".into());
        runtime.threads.push(watch.spawn(move || queue.watch())?);
        Ok(runtime)
    }

    /// Calls `handler` with each panic of the runtime's own code. A panic of a user's closure is an error
    /// of its task instead. Only the first call has an effect.
    pub fn on_panic(&self, handler: impl Fn(&(dyn Any + Send)) + Send + Sync + 'static) {
        let handler: PanicHandler = Arc::new(handler);
        for queue in [&self.spawner.queue, &self.spawner.disk_queue] {
            queue.on_panic.get_or_init(|| handler.clone());
        }
    }

    pub(crate) fn spawner(&self) -> &Spawner {
        &self.spawner
    }

    /// The bytes of memory that the rows of all state stores use now, without the cache and the buffers of
    /// their checkpoints.
    pub fn state_memory_bytes(&self) -> usize {
        self.spawner.state().used()
    }
}

impl Spawner {
    pub(crate) fn budget(&self) -> TaskBudget {
        self.queue.config.budget
    }

    /// How many turns of busy pipelines can run at once.
    fn count(&self) -> usize {
        self.queue.config.threads.max(1)
    }

    /// The memory budget of the tasks.
    pub(crate) fn state(&self) -> &Arc<StateBudget> {
        &self.queue.kept
    }

    /// Submits a job. It gets its first turn at once, and another one whenever the returned waker is called.
    pub(crate) fn spawn(&self, job: Box<dyn Job>, group: &Group) -> Waker {
        Self::spawn_in(&self.queue, job, group)
    }

    /// Like [`Self::spawn`], for a job whose turns block on the disk. The runtime must have a directory.
    pub(crate) fn spawn_on_disk(&self, job: Box<dyn Job>) -> Waker {
        Self::spawn_in(&self.disk_queue, job, &Group::default())
    }

    fn spawn_in(queue: &Arc<Queue>, job: Box<dyn Job>, group: &Group) -> Waker {
        let mut state = queue.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        let is_ready = AtomicBool::new(true);
        let waker = Arc::new(JobWaker { id, queue: Arc::downgrade(queue), is_ready });
        if state.is_ending {
            // Dropping a job can wake others, which takes the lock again.
            drop(state);
            drop(job);
        } else {
            let waker = waker.clone();
            state
                .jobs
                .insert(id, Slot { job, waker, is_queued: false, timer: None, recovers_at: None });
            state.schedule.add(id, group);
            state.push_ready(queue, id);
        }
        waker.into()
    }

    /// Starts a separate thread for work that blocks on other systems, so that it does not delay the jobs.
    pub(crate) fn spawn_thread(&self, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let niceness = self.queue.config.niceness;
        let thread = thread::Builder::new().name("streams-sink".into()).spawn(move || {
            if let Err(error) = set_niceness(niceness) {
                tracing::warn!(%error, "cannot set the priority of a stream thread");
            }
            work();
        });
        thread.map(drop)
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        let queues = [&self.spawner.queue, &self.spawner.disk_queue];
        for queue in queues {
            queue.state.lock().is_ending = true;
            queue.changed.notify_all();
            queue.starved.notify_all();
        }
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a stream thread ended with a panic");
            }
        }
        let left = queues.map(|queue| std::mem::take(&mut queue.state.lock().jobs));
        drop(left);
    }
}

impl QueueState {
    fn push_ready(&mut self, queue: &Queue, id: usize) {
        if self.jobs.contains_key(&id) {
            self.enqueue(id, Instant::now());
            self.notify(queue);
        }
    }

    /// Queues a job for its turn. A job that is running now is queued when its turn ends.
    fn enqueue(&mut self, id: usize, now: Instant) {
        if let Some(slot) = self.jobs.get_mut(&id).filter(|slot| !slot.is_queued) {
            slot.is_queued = true;
            #[cfg(test)]
            if let Some(ready) = &mut self.manual {
                return ready.push_back(id);
            }
            self.schedule.push(id, now);
        }
    }

    /// Wakes a thread if a job may start, and the watching thread if jobs depend on the end of a turn.
    fn notify(&self, queue: &Queue) {
        if self.schedule.can_start() {
            queue.changed.notify_one();
        }
        if !self.is_watched && self.may_starve() {
            queue.starved.notify_one();
        }
    }

    fn may_starve(&self) -> bool {
        self.idle.is_empty() || self.schedule.is_saturated()
    }

    /// Queues the jobs whose timers are due.
    fn call_due(&mut self, now: Instant) {
        while let Some(&Reverse((at, id))) = self.timers.peek().filter(|next| next.0.0 <= now) {
            self.timers.pop();
            if let Some(slot) = self.jobs.get_mut(&id).filter(|slot| slot.timer == Some(at)) {
                slot.timer = None;
                self.enqueue(id, now);
            }
        }
    }

    fn first_timer(&self) -> Option<Instant> {
        self.timers.peek().map(|next| next.0.0)
    }

    /// Whether an idle thread wakes in time for the first timer.
    fn is_timer_awaited(&self) -> bool {
        self.first_timer().is_none_or(|due| self.idle.iter().flatten().any(|at| *at <= due))
    }

    /// Takes a queued job for its turn.
    fn take(&mut self, id: usize) -> Slot {
        self.turns += 1;
        let mut slot = self.jobs.remove(&id).expect("a job in the queue has no turn");
        slot.is_queued = false;
        slot
    }

    /// Returns a job after its turn. It wakes no thread, because the caller looks for its next job at once.
    fn put_back(&mut self, id: usize, mut slot: Slot, turn: Turn, now: Instant) {
        // A timer that was due during the turn did not find the job.
        slot.timer = slot.timer.filter(|set| *set > now);
        if let Turn::WaitUntil(at) = turn
            && slot.timer.is_none_or(|set| at < set)
        {
            // One timer is enough, the earlier one: the job will request the later one again.
            slot.timer = Some(at);
            self.timers.push(Reverse((at, id)));
        }
        let again = turn == Turn::Again;
        let is_ready = slot.waker.is_ready.fetch_or(again, Ordering::AcqRel) || again;
        self.jobs.insert(id, slot);
        if is_ready {
            self.enqueue(id, now);
        }
    }
}

impl Queue {
    fn new(config: RuntimeConfig, threads_min: usize, kept: Arc<StateBudget>) -> Arc<Self> {
        let state = Mutex::new(QueueState {
            jobs: HashMap::new(),
            next_id: 0,
            schedule: Schedule::new(config.threads),
            #[cfg(test)]
            manual: None,
            timers: BinaryHeap::new(),
            threads: threads_min,
            idle: Vec::new(),
            keeps_threads_until: Instant::now(),
            turns: 0,
            is_watched: false,
            is_ending: false,
        });
        Arc::new(Self {
            config: RuntimeConfig { cpu_share: config.cpu_share.clamp(0.01, 1.0), ..config },
            threads_min,
            kept,
            state,
            changed: Condvar::new(),
            starved: Condvar::new(),
            on_panic: OnceLock::new(),
        })
    }

    fn start_thread(self: &Arc<Self>, name: &str) -> io::Result<JoinHandle<()>> {
        let queue = self.clone();
        thread::Builder::new().name(name.into()).spawn(move || queue.run())
    }

    /// Runs one thread: gives turns until the runtime ends, or until enough other threads are free.
    fn run(self: Arc<Self>) {
        if let Err(error) = set_niceness(self.config.niceness) {
            tracing::warn!(%error, "cannot set the priority of a stream thread");
        }
        let mut due = Duration::ZERO;
        let mut state = self.state.lock();
        while !state.is_ending {
            let now = Instant::now();
            state.call_due(now);
            if let Some(choice) = state.schedule.start(now) {
                self.turn(&mut state, choice, &mut due);
                continue;
            }
            let is_surplus = state.threads > self.threads_min + state.schedule.overdue();
            if is_surplus && now >= state.keeps_threads_until {
                // The other threads may not know the first timer.
                self.changed.notify_one();
                break;
            }
            let ends_at = is_surplus.then_some(state.keeps_threads_until);
            let until = state.first_timer().into_iter().chain(ends_at).min();
            state.idle.push(until);
            match until {
                Some(at) => _ = self.changed.wait_until(&mut state, at),
                None => self.changed.wait(&mut state),
            }
            let at = state.idle.iter().position(|it| *it == until).expect("it was added");
            state.idle.swap_remove(at);
        }
        state.threads -= 1;
        state.notify(&self);
    }

    /// Gives a job its turn, without the lock. `due` is the time that this thread has yet to sleep.
    fn turn(&self, state: &mut MutexGuard<'_, QueueState>, choice: Choice, due: &mut Duration) {
        let mut slot = state.take(choice.job);
        state.notify(self);
        if !state.is_timer_awaited() {
            // The timer of a light pipeline must not wait for this turn, which may be long or block.
            self.changed.notify_one();
        }
        let share = self.config.cpu_share;
        let share = if share < 1.0 { share * choice.part } else { share };
        // The sleep after a turn must not delay a stop for long either.
        let length = choice.length.min(ELAPSED_MAX.mul_f64(share));
        let (left, used) = MutexGuard::unlocked(state, || {
            let (begun, before) = (Instant::now(), thread_time());
            let turn = self.run_job(&mut slot, TurnLimit::Time(length), Instant::now);
            let used = Used {
                cpu_time: thread_time().saturating_sub(before),
                elapsed: begun.elapsed(),
                backlog_bytes: slot.job.backlog_bytes(),
                has_more: turn == Turn::Again,
            };
            // Not under the lock: dropping the job can wake others.
            let left = (turn != Turn::Done).then_some((slot, turn));
            // The sleep is part of the turn. Otherwise the spare thread would continue a busy pipeline.
            Self::throttle(used.cpu_time, share, due);
            (left, used)
        });
        let now = Instant::now();
        state.schedule.end(choice.job, used, now);
        match left {
            Some((slot, turn)) => state.put_back(choice.job, slot, turn, now),
            None => state.schedule.remove(choice.job),
        }
    }

    /// Runs one turn of a job, unless it pauses after a panic.
    fn run_job(&self, slot: &mut Slot, limit: TurnLimit, now: impl Fn() -> Instant) -> Turn {
        // Unlike a store, a swap lets this turn see everything that was written before the job was woken.
        slot.waker.is_ready.swap(false, Ordering::AcqRel);
        let start = now();
        let waker = Waker::from(slot.waker.clone());
        if let Some(at) = slot.recovers_at.filter(|at| start < *at) {
            return Turn::WaitUntil(at);
        }
        let turn = AssertUnwindSafe(|| {
            if slot.recovers_at.take().is_some() && !slot.job.recover(start) {
                return Turn::Done;
            }
            slot.job.limit_turn(limit);
            slot.job.turn(start, &waker)
        });
        catch_unwind(turn).unwrap_or_else(|panic| {
            // In the simulator, a violated assertion must fail the test, and not restart the task.
            if cfg!(test) && self.config.threads == 0 {
                std::panic::resume_unwind(panic);
            }
            self.report(&*panic);
            Turn::WaitUntil(*slot.recovers_at.insert(now() + PANIC_PAUSE))
        })
    }

    fn report(&self, panic: &(dyn Any + Send)) {
        if let Some(handler) = self.on_panic.get() {
            handler(panic);
        } else {
            tracing::error!("a job of the stream runtime has panicked");
        }
    }

    /// Sleeps in proportion to the time that a turn has used.
    fn throttle(used: Duration, share: f64, due: &mut Duration) {
        *due += used.mul_f64(1.0 / share - 1.0);
        if *due >= THROTTLE_MIN {
            thread::sleep(std::mem::take(due));
        }
    }

    /// Starts another thread for each overdue turn, and whenever a job may start but no turn does.
    fn watch(self: Arc<Self>) {
        let mut others: Vec<JoinHandle<()>> = Vec::new();
        let mut state = self.state.lock();
        while !state.is_ending {
            if !state.may_starve() {
                self.starved.wait(&mut state);
                continue;
            }
            let turns = state.turns;
            let deadline = Instant::now() + STARVED_AFTER.div_f64(self.config.cpu_share);
            state.is_watched = true;
            while !state.is_ending && !self.starved.wait_until(&mut state, deadline).timed_out() {}
            let now = Instant::now();
            state.call_due(now);
            state.schedule.review(now, self.config.cpu_share);
            state.notify(&self);
            state.is_watched = false;
            let is_stuck =
                state.turns == turns && state.idle.is_empty() && state.schedule.can_start();
            let needed = self.threads_min + state.schedule.overdue();
            let wanted = needed.max(state.threads + usize::from(is_stuck));
            while !state.is_ending && state.threads < wanted.min(self.threads_min + OVERDUE_MAX) {
                match self.start_thread("streams") {
                    Ok(thread) => {
                        state.threads += 1;
                        state.keeps_threads_until = now + THREADS_KEPT;
                        others.retain(|thread| !thread.is_finished());
                        others.push(thread);
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot start another stream thread");
                        break;
                    }
                }
            }
        }
        drop(state);
        for thread in others {
            let _ = thread.join();
        }
    }
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queue").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
