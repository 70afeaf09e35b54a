//! Chooses the job that gets the next turn. It has no clock and no threads.
//!
//! A pipeline is *busy* while it uses over a tenth of a core, or one of its tasks is behind. Otherwise it is
//! *light*. A query is always busy, and a pipeline that is paused or ending is light. In each class, the turn
//! goes to the owner that has used the least time, then to its pipeline that has, and then to that pipeline's
//! job that has.
//!
//! **Invariants:**
//! - A busy turn starts only while fewer than `threads` run, not counting overdue ones. The runtime has one
//!   more thread, and one for each overdue turn.
//! - Light jobs go first, except that a waiting busy job gets every other turn while no busy one runs. So
//!   neither class starves.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use self::fair::Fair;
use crate::task::slice::{ELAPSED_MAX, Halted};

mod fair;

/// The CPU time of a turn.
const TURN: Duration = Duration::from_millis(20);
/// The same on the spare thread, for which other light pipelines may be waiting.
const SPARE_TURN: Duration = Duration::from_millis(1);
/// A pipeline is busy if it has used more than one of `BUSY_PARTS` parts of `BUSY_PERIOD`.
const BUSY_PARTS: u32 = 10;
const BUSY_PERIOD: Duration = Duration::from_millis(100);
/// A single long turn keeps its pipeline busy until it is paid off, but at most for this time.
const BUSY_MAX: Duration = Duration::from_secs(5);
/// A task with more than this to read is behind.
const BACKLOG_BYTES_MAX: usize = 256 << 10;
/// A turn of a program's pipeline is overdue after this time, because its closures may block.
const BLOCKED_AFTER: Duration = Duration::from_millis(100);
/// The same for SQL, which only computes. Replacing its thread early would only take cores from others.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);
/// The same for a job of a program whose last long turn has blocked.
const BLOCKED_AGAIN_AFTER: Duration = Duration::from_millis(5);
/// A long turn has blocked if it has computed for less than one of this many parts of its time.
const BLOCKED_PARTS: u32 = 25;
/// The most overdue turns. Further ones keep counting, because no thread would replace them.
pub(super) const OVERDUE_MAX: usize = 64;

/// A user, or `None` for the program that embeds the broker.
type OwnerName = Option<Arc<str>>;

/// The jobs of one pipeline or of one query.
#[derive(Clone, Default, Debug)]
pub(crate) struct Group {
    id: usize,
    owner: OwnerName,
    is_query: bool,
    pub(super) halted: Halted,
}

impl Group {
    pub(crate) fn pipeline(owner: Option<&str>) -> Self {
        static NEXT_ID: AtomicUsize = AtomicUsize::new(1);
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        Self { id, owner: owner.map(Arc::from), is_query: false, halted: Halted::default() }
    }

    pub(crate) fn query(owner: &str) -> Self {
        Self { is_query: true, ..Self::pipeline(Some(owner)) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Class {
    Light,
    Busy,
}

/// A turn that starts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Choice {
    pub(super) job: usize,
    #[cfg(test)]
    class: Class,
    /// The CPU time after which it should end.
    pub(super) length: Duration,
    /// Its part of a thread's limit of CPU time. It is below 1 while the spare thread is in use.
    pub(super) part: f64,
}

/// What a turn has used, and what it has left.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Used {
    pub(super) cpu_time: Duration,
    pub(super) elapsed: Duration,
    pub(super) backlog_bytes: usize,
    /// The job wants its next turn at once.
    pub(super) has_more: bool,
}

/// The jobs of a runtime, and their turns.
pub(super) struct Schedule {
    threads: usize,
    /// The owners, by class.
    queues: [Fair<OwnerName>; 2],
    owners: BTreeMap<OwnerName, Owner>,
    groups: BTreeMap<usize, GroupState>,
    jobs: BTreeMap<usize, JobState>,
    running: Vec<Running>,
    /// The class of the last turn that has started.
    last: Class,
}

#[derive(Default)]
struct Owner {
    /// Its groups, by class.
    queues: [Fair<usize>; 2],
    groups: usize,
}

struct GroupState {
    group: Group,
    queue: Fair<usize>,
    jobs: usize,
    jobs_behind: usize,
    /// When its CPU time so far will have been paid off, at a tenth of a core.
    paid_at: Option<Instant>,
    /// The class in which it waits.
    waits_in: Option<Class>,
}

struct JobState {
    group: usize,
    is_behind: bool,
    /// Its last long turn has blocked.
    blocks: bool,
}

struct Running {
    job: usize,
    group: usize,
    /// The class in which it was chosen, and is charged.
    class: Class,
    since: Instant,
    may_block: bool,
    overdue_after: Duration,
    /// It was chosen as light, but has computed for longer than a turn should. It counts as busy.
    is_heavy: bool,
    is_overdue: bool,
}

impl Schedule {
    pub(super) fn new(threads: usize) -> Self {
        Self {
            threads,
            queues: Default::default(),
            owners: BTreeMap::new(),
            groups: BTreeMap::new(),
            jobs: BTreeMap::new(),
            running: Vec::new(),
            last: Class::Busy,
        }
    }

    pub(super) fn add(&mut self, job: usize, group: &Group) {
        let state = self.groups.entry(group.id).or_insert_with(|| {
            self.owners.entry(group.owner.clone()).or_default().groups += 1;
            let (group, queue) = (group.clone(), Fair::default());
            GroupState { group, queue, jobs: 0, jobs_behind: 0, paid_at: None, waits_in: None }
        });
        state.jobs += 1;
        self.jobs.insert(job, JobState { group: group.id, is_behind: false, blocks: false });
    }

    /// Removes a job that neither waits nor runs.
    pub(super) fn remove(&mut self, job: usize) {
        let JobState { group: id, is_behind, .. } = self.jobs.remove(&job).expect("it was added");
        let group = self.groups.get_mut(&id).expect("a job has a group");
        group.queue.forget(&job);
        group.jobs -= 1;
        group.jobs_behind -= usize::from(is_behind);
        if group.jobs > 0 {
            return;
        }
        let name = group.group.owner.clone();
        self.groups.remove(&id);
        let owner = self.owners.get_mut(&name).expect("a group has an owner");
        owner.queues.iter_mut().for_each(|queue| queue.forget(&id));
        owner.groups -= 1;
        if owner.groups == 0 {
            self.owners.remove(&name);
            self.queues.iter_mut().for_each(|queue| queue.forget(&name));
        }
    }

    /// Lets a job that does not run wait for a turn.
    pub(super) fn push(&mut self, job: usize, now: Instant) {
        let id = self.jobs[&job].group;
        self.groups.get_mut(&id).expect("a job has a group").queue.push(&job);
        self.classify(id, now);
    }

    /// Whether a free thread would get a job.
    pub(super) fn can_start(&self) -> bool {
        self.next_class().is_some()
    }

    /// Whether busy jobs wait until a busy turn ends.
    pub(super) fn is_saturated(&self) -> bool {
        !self.queues[Class::Busy as usize].is_empty() && self.busy_turns() >= self.threads
    }

    fn busy_turns(&self) -> usize {
        let busy = self.running.iter().filter(|turn| turn.class == Class::Busy || turn.is_heavy);
        busy.filter(|turn| !turn.is_overdue).count()
    }

    fn next_class(&self) -> Option<Class> {
        let [has_light, has_busy] = self.queues.each_ref().map(|queue| !queue.is_empty());
        let busy_turns = self.busy_turns();
        let is_starved = busy_turns == 0 && self.last == Class::Light;
        if has_busy && busy_turns < self.threads && (is_starved || !has_light) {
            Some(Class::Busy)
        } else {
            has_light.then_some(Class::Light)
        }
    }

    /// Starts a turn for a free thread, if a job may have one.
    pub(super) fn start(&mut self, now: Instant) -> Option<Choice> {
        let class = self.next_class()?;
        let name = self.queues[class as usize].choose()?;
        let id = self.owners.get_mut(&name)?.queues[class as usize].choose()?;
        let queue = &mut self.groups.get_mut(&id)?.queue;
        let job = queue.choose()?;
        queue.remove(&job);
        self.classify(id, now);
        let turns = self.running.len() - self.overdue() + 1;
        let is_spare = class == Class::Light && turns > self.threads;
        let may_block = name.is_none();
        let overdue_after = match (may_block, self.jobs[&job].blocks) {
            (false, _) => OVERDUE_AFTER,
            (true, false) => BLOCKED_AFTER,
            (true, true) => BLOCKED_AGAIN_AFTER,
        };
        self.running.push(Running {
            job,
            group: id,
            class,
            since: now,
            may_block,
            overdue_after,
            is_heavy: false,
            is_overdue: false,
        });
        self.last = class;
        Some(Choice {
            job,
            #[cfg(test)]
            class,
            length: if is_spare { SPARE_TURN } else { TURN },
            part: (self.threads as f64 / turns as f64).min(1.0),
        })
    }

    /// Ends the turn of a job, and charges it.
    pub(super) fn end(&mut self, job: usize, used: Used, now: Instant) {
        let at = self.running.iter().position(|turn| turn.job == job).expect("it has a turn");
        let turn = self.running.swap_remove(at);
        let class = turn.class as usize;
        let state = self.jobs.get_mut(&job).expect("it was added");
        let id = state.group;
        let group = self.groups.get_mut(&id).expect("a job has a group");
        // Few bytes can be much work. A pipeline must not become light because it waits long for its turns.
        let is_behind =
            used.backlog_bytes > BACKLOG_BYTES_MAX || used.has_more && used.cpu_time >= TURN;
        group.jobs_behind += usize::from(is_behind);
        group.jobs_behind -= usize::from(std::mem::replace(&mut state.is_behind, is_behind));
        let (before, cost) =
            (group.paid_at.map_or(now, |at| at.max(now)), used.cpu_time * BUSY_PARTS);
        // Many short turns are soon forgotten, so that a pipeline is light right after its backfill.
        let latest = before.max(now + cost.clamp(2 * BUSY_PERIOD, BUSY_MAX));
        group.paid_at = Some(latest.min(before + cost));
        if used.elapsed >= BLOCKED_AFTER || used.cpu_time >= TURN {
            state.blocks = used.cpu_time * BLOCKED_PARTS < used.elapsed;
        }
        // A turn that blocks uses no CPU time, but keeps others from its thread until it is overdue.
        let held = turn.overdue_after.min(BLOCKED_AFTER);
        let blocked = held.mul_f64(used.elapsed.div_duration_f64(ELAPSED_MAX).min(1.0));
        let time = used.cpu_time.max(blocked);
        let name = &group.group.owner;
        group.queue.charge(&job, time);
        self.owners.get_mut(name).expect("a group has an owner").queues[class].charge(&id, time);
        self.queues[class].charge(name, time);
        self.classify(id, now);
    }

    /// Notices the turns that take too long, and the pipelines that have halted. Call it often while jobs
    /// wait. A thread that may only use `cpu_share` of a core takes longer.
    pub(super) fn review(&mut self, now: Instant, cpu_share: f64) {
        let mut overdue = self.overdue();
        for turn in &mut self.running {
            let age = (now - turn.since).mul_f64(cpu_share);
            turn.is_heavy |= turn.class == Class::Light && !turn.may_block && age >= TURN;
            if !turn.is_overdue && age >= turn.overdue_after && overdue < OVERDUE_MAX {
                turn.is_overdue = true;
                overdue += 1;
            }
        }
        let heavy = self.running.iter().filter(|turn| turn.is_heavy).map(|turn| turn.group);
        let busy = self.groups.values().filter(|it| it.waits_in == Some(Class::Busy));
        let halted = busy.filter(|it| it.group.halted.get()).map(|it| it.group.id);
        for id in heavy.chain(halted).collect::<Vec<_>>() {
            self.classify(id, now);
        }
    }

    /// The number of overdue turns. The runtime should have another thread for each.
    pub(super) fn overdue(&self) -> usize {
        self.running.iter().filter(|turn| turn.is_overdue).count()
    }

    /// Moves a group to the queue of its class, or out of the queues if none of its jobs waits.
    fn classify(&mut self, id: usize, now: Instant) {
        let group = self.groups.get_mut(&id).expect("a job has a group");
        let has_load =
            group.jobs_behind > 0 || group.paid_at.is_some_and(|at| at > now + BUSY_PERIOD);
        // Tasks need turns to stop. Those must not wait until the owner's earlier turns are made up for.
        let is_busy = group.group.is_query
            || has_load && !group.group.halted.get()
            || self.running.iter().any(|turn| turn.is_heavy && turn.group == id);
        let class = if is_busy { Class::Busy } else { Class::Light };
        let class = (!group.queue.is_empty()).then_some(class);
        let before = std::mem::replace(&mut group.waits_in, class);
        if before == class {
            return;
        }
        let name = &group.group.owner;
        let queues = &mut self.owners.get_mut(name).expect("a group has an owner").queues;
        if let Some(before) = before.map(|class| class as usize) {
            queues[before].remove(&id);
            if queues[before].is_empty() {
                self.queues[before].remove(name);
            }
        }
        if let Some(class) = class {
            queues[class as usize].push(&id);
            self.queues[class as usize].push(name);
        }
    }
}

#[cfg(test)]
mod tests;
