//! The stream threads: a few threads that run the tasks of all pipelines of a node.
//!
//! A job gets a turn when it is woken, or at a time that it has requested. A turn should not block. Its
//! length is bounded by how much a task reads at once.
//!
//! **A closure that blocks delays only its own task.** Users' closures may call a slow service. If no thread
//! has picked up a ready job for a while, another thread starts, and ends when it has nothing to do.
//!
//! **Checkpoints are written by other threads**, because a write or a merge blocks for up to seconds.
//!
//! **The broker has priority.** These threads have a lower priority than those that serve clients. If
//! `cpu_share` is below 1, each thread sleeps in proportion to the time that it has used.

use std::any::Any;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Wake, Waker};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use rustix::time::{ClockId, clock_gettime};
use vltava_port::set_niceness;

use crate::state::store::budget::StateBudget;

pub(crate) mod backfill;
mod blocking;
mod checkpointer;
mod committer;
mod delivery;
mod executor;
mod inputs;
pub(crate) mod jobs;
pub(crate) mod jumps;
#[cfg(test)]
mod manual;
mod output_topics;
pub(crate) mod pipeline;
mod purger;
pub(crate) mod query;
mod reader;
pub(crate) mod report;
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
/// If ready jobs wait this long without any of them getting a turn, another thread starts.
const STARVED_AFTER: Duration = Duration::from_millis(100);
/// The pause of a job after a panic, before it [recovers](Job::recover) or is dropped.
const PANIC_PAUSE: Duration = Duration::from_secs(1);
/// The most threads, however many are blocked.
const THREADS_MAX: usize = 64;
/// The fewest and the most threads for checkpoints. With two, a write need not wait for a merge.
const DISK_THREADS: (usize, usize) = (2, 4);

/// How a node runs its pipelines.
#[derive(Clone, PartialEq, Debug)]
pub struct RuntimeConfig {
    /// The number of threads, at least 1.
    pub threads: usize,
    /// The niceness of the threads, 0 to 19.
    pub niceness: i32,
    /// The fraction of a core that each thread may use, from 0.01 to 1.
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
    /// About how many bytes it reads in one turn, but at least one batch. It keeps their segments mapped
    /// during that turn.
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
    /// After the other ready jobs.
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
    kept: Arc<StateBudget>,
    state: Mutex<QueueState>,
    /// Signals that a job is ready or the threads should end.
    changed: Condvar,
    /// The same for the thread that watches for starved jobs.
    starved: Condvar,
    on_panic: OnceLock<PanicHandler>,
}

#[derive(Default)]
struct QueueState {
    /// The jobs that are not running now.
    jobs: HashMap<usize, Slot>,
    next_id: usize,
    /// The jobs that are ready, each once.
    ready: VecDeque<usize>,
    timers: BinaryHeap<Reverse<(Instant, usize)>>,
    threads: usize,
    /// Threads that wait for a job.
    idle: usize,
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
        let disk_queue = Queue::new(disk_config, kept.clone());
        let queue = Queue::new(RuntimeConfig { threads: count, ..config }, kept);
        let started = Some(Instant::now());
        let spawner = Spawner { queue: queue.clone(), disk_queue: disk_queue.clone(), started };
        let mut runtime = Self { spawner, threads: Vec::with_capacity(count + 1) };
        for _ in 0..count {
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
    pub(crate) fn spawn(&self, job: Box<dyn Job>) -> Waker {
        Self::spawn_in(&self.queue, job)
    }

    /// Like [`Self::spawn`], for a job whose turns block on the disk. The runtime must have a directory.
    pub(crate) fn spawn_on_disk(&self, job: Box<dyn Job>) -> Waker {
        Self::spawn_in(&self.disk_queue, job)
    }

    fn spawn_in(queue: &Arc<Queue>, job: Box<dyn Job>) -> Waker {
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
            self.enqueue(id);
            queue.changed.notify_one();
            self.call_watch(queue);
        }
    }

    /// Queues a job for its turn. A job that is running now is queued when its turn ends.
    fn enqueue(&mut self, id: usize) {
        if let Some(slot) = self.jobs.get_mut(&id).filter(|slot| !slot.is_queued) {
            slot.is_queued = true;
            self.ready.push_back(id);
        }
    }

    /// Wakes the thread that watches for starved jobs, if all others are busy.
    fn call_watch(&self, queue: &Queue) {
        if self.idle == 0 && !self.ready.is_empty() && !self.is_watched {
            queue.starved.notify_one();
        }
    }

    /// Queues the jobs whose timers are due.
    fn call_due(&mut self, now: Instant) {
        while let Some(&Reverse((at, id))) = self.timers.peek().filter(|next| next.0.0 <= now) {
            self.timers.pop();
            if let Some(slot) = self.jobs.get_mut(&id).filter(|slot| slot.timer == Some(at)) {
                slot.timer = None;
                self.enqueue(id);
            }
        }
    }

    /// The next ready job, or the time of the first timer.
    fn take_ready(&mut self, now: Instant) -> Result<(usize, Slot), Option<Instant>> {
        self.call_due(now);
        let Some(id) = self.ready.pop_front() else {
            return Err(self.timers.peek().map(|next| next.0.0));
        };
        self.turns += 1;
        let mut slot = self.jobs.remove(&id).expect("a job in the queue has no turn");
        slot.is_queued = false;
        Ok((id, slot))
    }
}

impl Queue {
    fn new(config: RuntimeConfig, kept: Arc<StateBudget>) -> Arc<Self> {
        let state = Mutex::new(QueueState { threads: config.threads, ..QueueState::default() });
        Arc::new(Self {
            config,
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
            match state.take_ready(Instant::now()) {
                Ok((id, slot)) => {
                    if !state.ready.is_empty() {
                        // A timer may have queued a job, and idle threads need not know that timer.
                        self.changed.notify_one();
                    }
                    state.call_watch(&self);
                    drop(state);
                    let before = thread_time();
                    self.turn(id, slot, Instant::now);
                    self.throttle(thread_time().saturating_sub(before), &mut due);
                    state = self.state.lock();
                }
                Err(_) if state.threads > self.config.threads.max(1) => break,
                Err(timer) => {
                    state.idle += 1;
                    match timer {
                        Some(at) => _ = self.changed.wait_until(&mut state, at),
                        None => self.changed.wait(&mut state),
                    }
                    state.idle -= 1;
                }
            }
        }
        state.threads -= 1;
    }

    fn turn(&self, id: usize, mut slot: Slot, now: impl Fn() -> Instant) {
        // Unlike a store, a swap lets this turn see everything that was written before the job was woken.
        slot.waker.is_ready.swap(false, Ordering::AcqRel);
        let turn = self.run_job(&mut slot, &now);
        if turn == Turn::Done {
            // Not under the lock: dropping the job can wake others.
            return drop(slot);
        }
        let mut state = self.state.lock();
        // A timer that was due during the turn did not find the job.
        slot.timer = slot.timer.filter(|set| *set > now());
        if let Turn::WaitUntil(at) = turn
            && slot.timer.is_none_or(|set| at < set)
        {
            // One timer is enough, the earlier one: the job will request the later one again.
            slot.timer = Some(at);
            state.timers.push(Reverse((at, id)));
        }
        let again = turn == Turn::Again;
        let is_ready = slot.waker.is_ready.fetch_or(again, Ordering::AcqRel) || again;
        state.jobs.insert(id, slot);
        if is_ready && state.ready.is_empty() && self.config.cpu_share >= 1.0 {
            // This thread takes the job at once, so another one would wake up for nothing.
            state.enqueue(id);
        } else if is_ready {
            state.push_ready(self, id);
        }
    }

    /// Runs one turn of a job, unless it pauses after a panic.
    fn run_job(&self, slot: &mut Slot, now: impl Fn() -> Instant) -> Turn {
        let start = now();
        let waker = Waker::from(slot.waker.clone());
        if let Some(at) = slot.recovers_at.filter(|at| start < *at) {
            return Turn::WaitUntil(at);
        }
        let turn = AssertUnwindSafe(|| {
            if slot.recovers_at.take().is_some() && !slot.job.recover(start) {
                return Turn::Done;
            }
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
    fn throttle(&self, used: Duration, due: &mut Duration) {
        let share = self.config.cpu_share.clamp(0.01, 1.0);
        *due += used.mul_f64(1.0 / share - 1.0);
        if *due >= THROTTLE_MIN {
            thread::sleep(std::mem::take(due));
        }
    }

    /// Starts another thread whenever jobs are ready but none gets a turn.
    fn watch(self: Arc<Self>) {
        let mut others: Vec<JoinHandle<()>> = Vec::new();
        let mut state = self.state.lock();
        while !state.is_ending {
            if state.ready.is_empty() {
                self.starved.wait(&mut state);
                continue;
            }
            let turns = state.turns;
            let deadline = Instant::now() + STARVED_AFTER;
            state.is_watched = true;
            while !state.is_ending && !self.starved.wait_until(&mut state, deadline).timed_out() {}
            state.is_watched = false;
            let is_stuck = state.turns == turns && !state.ready.is_empty();
            if is_stuck && !state.is_ending && state.threads < THREADS_MAX {
                match self.start_thread("streams") {
                    Ok(thread) => {
                        state.threads += 1;
                        others.retain(|thread| !thread.is_finished());
                        others.push(thread);
                    }
                    Err(error) => tracing::warn!(%error, "cannot start another stream thread"),
                }
            }
        }
        drop(state);
        for thread in others {
            let _ = thread.join();
        }
    }
}

/// The CPU time that this thread has used.
fn thread_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queue").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
