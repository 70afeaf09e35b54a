//! Decides which task may call a worker next. Pure: the time is an argument.
//!
//! Tasks wait in a queue. A free call is *offered* to the first one, which is woken and has [`OFFER_MAX`] to
//! take it; it may have stopped in the meantime. During an outage there is one call, the *probe*, and only
//! after a pause. The events of a task may be the cause, so a task that has not sent a probe yet goes first.

use std::collections::{BTreeSet, VecDeque};
use std::task::Waker;
use std::time::{Duration, Instant};

use super::stats::Problem;

/// How long a free call is kept for the task whose turn it is.
const OFFER_MAX: Duration = Duration::from_millis(100);
/// The pause before a probe doubles from the first to the second.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// An outage is no longer reported if a probe has been due for so long, and no task has sent one.
const UNPROBED_MAX: Duration = Duration::from_secs(10);

/// The calls of one node to one worker.
#[derive(Debug)]
pub(super) struct Gate {
    concurrency: usize,
    open: usize,
    queue: VecDeque<Waker>,
    /// Each with the time at which it expires, the oldest first.
    offers: Vec<(Waker, Instant)>,
    outage: Option<Outage>,
}

#[derive(Debug)]
struct Outage {
    since: Instant,
    reason: String,
    pause: Duration,
    /// `None` while the probe is open.
    next_probe: Option<Instant>,
    /// The tasks that have sent a probe.
    probers: BTreeSet<usize>,
}

/// A permit for one call. It must be returned with [`Gate::leave`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Pass {
    Regular,
    Probe,
}

/// What a call has shown about the worker.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome<'a> {
    /// The call was canceled, or never sent.
    Unknown,
    /// Also if the call has failed.
    Available,
    Unavailable(&'a str),
}

/// Identifies the task of a waker. `Waker::will_wake` may say that two clones differ.
pub(super) fn id_of(waker: &Waker) -> usize {
    waker.data().addr()
}

impl Gate {
    pub(super) fn new(concurrency: usize) -> Self {
        Self { concurrency, open: 0, queue: VecDeque::new(), offers: Vec::new(), outage: None }
    }

    /// Takes a call if it is the task's turn, and otherwise queues the task. Follow it with [`Gate::offer`].
    pub(super) fn enter(&mut self, waker: &Waker, now: Instant) -> Option<Pass> {
        let is_task = |other: &Waker| id_of(other) == id_of(waker);
        if let Some(place) = self.offers.iter().position(|(other, _)| is_task(other)) {
            self.offers.remove(place);
        } else if !self.queue.is_empty() || self.free(now) == 0 {
            if self.queue.iter().any(is_task) {
                return None;
            }
            if self.outage.as_ref().is_some_and(|it| !it.probers.contains(&id_of(waker))) {
                self.queue.push_front(waker.clone());
            } else {
                self.queue.push_back(waker.clone());
            }
            return None;
        }
        self.open += 1;
        let Some(outage) = &mut self.outage else { return Some(Pass::Regular) };
        outage.next_probe = None;
        outage.probers.insert(id_of(waker));
        Some(Pass::Probe)
    }

    /// Ends a call. Follow it with [`Gate::offer`].
    ///
    /// Only a probe ends an outage or prolongs its pause: other calls were sent before it began.
    pub(super) fn leave(&mut self, pass: Pass, outcome: Outcome<'_>, now: Instant) {
        self.open -= 1;
        match (&mut self.outage, pass, outcome) {
            (None, _, Outcome::Unavailable(reason)) => {
                let reason = reason.to_owned();
                let next_probe = Some(now + PAUSE_MIN);
                self.outage = Some(Outage {
                    since: now,
                    reason,
                    pause: PAUSE_MIN,
                    next_probe,
                    probers: BTreeSet::new(),
                });
                for (waker, _) in self.offers.drain(..).rev() {
                    self.queue.push_front(waker);
                }
            }
            (Some(outage), Pass::Probe, Outcome::Unavailable(reason)) => {
                reason.clone_into(&mut outage.reason);
                outage.pause = (outage.pause * 2).min(PAUSE_MAX);
                outage.next_probe = Some(now + outage.pause);
            }
            (Some(outage), Pass::Probe, Outcome::Unknown) => outage.next_probe = Some(now),
            (Some(_), Pass::Probe, Outcome::Available) => self.outage = None,
            (None, ..) | (Some(_), Pass::Regular, _) => {}
        }
    }

    /// Offers the free calls, and returns the tasks to wake. To be called again at [`Gate::deadline`].
    pub(super) fn offer(&mut self, now: Instant) -> Vec<Waker> {
        self.offers.retain(|(_, expires)| *expires > now);
        let count = self.free(now).min(self.queue.len());
        let woken: Vec<_> = self.queue.drain(..count).collect();
        self.offers.extend(woken.iter().map(|waker| (waker.clone(), now + OFFER_MAX)));
        woken
    }

    /// When a task in the queue can get its turn although no call ends.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let expires = self.offers.first().map(|(_, expires)| *expires);
        expires.or_else(|| self.outage.as_ref()?.next_probe).filter(|_| !self.queue.is_empty())
    }

    fn free(&self, now: Instant) -> usize {
        let unused = self.concurrency - self.open;
        let limit = match &self.outage {
            None => unused,
            Some(outage) => unused.min(outage.next_probe.is_some_and(|at| at <= now).into()),
        };
        limit.saturating_sub(self.offers.len())
    }

    /// Empties the queue, and returns its tasks.
    pub(super) fn take_queue(&mut self) -> VecDeque<Waker> {
        std::mem::take(&mut self.queue)
    }

    pub(super) fn open(&self) -> usize {
        self.open
    }

    pub(super) fn waiting(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn is_in_outage(&self) -> bool {
        self.outage.is_some()
    }

    /// The outage, unless nothing has asked for the worker for a while.
    pub(super) fn outage(&self, now: Instant) -> Option<Problem> {
        let is_known = |it: &&Outage| it.next_probe.is_none_or(|at| now < at + UNPROBED_MAX);
        let outage = self.outage.as_ref().filter(is_known)?;
        Some(Problem::new(now - outage.since, &outage.reason))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Wake;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    struct Idle;

    #[allow(clippy::manual_noop_waker, reason = "the gate must tell these wakers apart")]
    impl Wake for Idle {
        fn wake(self: Arc<Self>) {}
    }

    fn tasks<const N: usize>() -> [Waker; N] {
        std::array::from_fn(|_| Waker::from(Arc::new(Idle)))
    }

    fn offered(gate: &mut Gate, now: Instant) -> Vec<usize> {
        gate.offer(now).iter().map(id_of).collect()
    }

    #[test]
    fn free_calls_go_to_tasks_in_turn_and_pass_one_that_has_stopped() {
        let [greedy, stopped, patient] = tasks();
        let mut gate = Gate::new(1);
        let now = Instant::now();
        assert_eq!(gate.enter(&greedy, now), Some(Pass::Regular));
        for task in [&stopped, &patient, &stopped] {
            assert_eq!(gate.enter(task, now), None);
        }
        gate.leave(Pass::Regular, Outcome::Available, now);
        assert_eq!(offered(&mut gate, now), [id_of(&stopped)]);
        assert_eq!(gate.enter(&greedy, now), None);
        let later = gate.deadline().unwrap();
        assert_eq!(offered(&mut gate, later), [id_of(&patient)]);
        assert_eq!(gate.enter(&patient, later), Some(Pass::Regular));
        assert_eq!(gate.waiting(), 1);
    }

    #[test]
    fn outage_has_one_probe_after_growing_pauses() {
        let [task] = tasks();
        let mut gate = Gate::new(3);
        let mut now = Instant::now();
        let (first, late) = (gate.enter(&task, now).unwrap(), gate.enter(&task, now).unwrap());
        gate.leave(first, Outcome::Unavailable("down"), now);
        gate.leave(late, Outcome::Available, now);
        for pause_ms in [100, 200, 400, 800, 1600, 3200, 6400, 12_800, 25_600, 30_000, 30_000] {
            assert_eq!(gate.enter(&task, now), None);
            now += Duration::from_millis(pause_ms);
            assert_eq!(gate.deadline(), Some(now));
            assert_eq!(offered(&mut gate, now), [id_of(&task)]);
            assert_eq!(gate.enter(&task, now), Some(Pass::Probe));
            assert_eq!(gate.enter(&task, now), None);
            gate.leave(Pass::Probe, Outcome::Unavailable("still down"), now);
        }
        assert_eq!(gate.outage(now).unwrap().reason, "still down");
        now += PAUSE_MAX + UNPROBED_MAX;
        assert_eq!(gate.outage(now), None);
        gate.offer(now);
        let probe = gate.enter(&task, now).unwrap();
        gate.leave(probe, Outcome::Available, now);
        assert_eq!([(); 4].map(|()| gate.enter(&task, now).is_some()), [true, true, true, false]);
    }

    #[test]
    fn task_that_has_not_probed_goes_first() {
        let [jammed, healthy] = tasks();
        let mut gate = Gate::new(1);
        let now = Instant::now();
        for now in [now, now + PAUSE_MAX] {
            let pass = gate.enter(&jammed, now).unwrap();
            gate.leave(pass, Outcome::Unavailable("status 502"), now);
        }
        for task in [&jammed, &healthy] {
            assert_eq!(gate.enter(task, now + PAUSE_MAX), None);
        }
        assert_eq!(offered(&mut gate, now + 2 * PAUSE_MAX), [id_of(&healthy)]);
    }

    /// Whatever happens, the limits hold, and a task in the queue always has something to wait for.
    #[test]
    fn random_histories_keep_the_limits_and_forget_no_task() {
        for seed in 0..200 {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let tasks = tasks::<5>();
            let concurrency = random.random_range(1..4);
            let mut gate = Gate::new(concurrency);
            let mut now = Instant::now();
            let mut open = Vec::new();
            for _ in 0..200 {
                match random.random_range(0..5) {
                    0 => now += Duration::from_millis(random.random_range(0..300)),
                    1 | 2 if !open.is_empty() => {
                        let outcomes =
                            [Outcome::Unknown, Outcome::Available, Outcome::Unavailable("")];
                        let pass = open.swap_remove(random.random_range(0..open.len()));
                        gate.leave(pass, outcomes[random.random_range(0..3)], now);
                    }
                    _ => open.extend(gate.enter(&tasks[random.random_range(0..5)], now)),
                }
                gate.offer(now);
                assert!(open.len() <= concurrency && gate.waiting() <= tasks.len(), "{seed}");
                assert!(open.iter().filter(|it| **it == Pass::Probe).count() <= 1, "{seed}");
                let has_event = gate.deadline().map_or(!open.is_empty(), |at| at > now);
                assert!(gate.waiting() == 0 || has_event, "{seed}: {gate:?}");
            }
        }
    }
}
