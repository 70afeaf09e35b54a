//! Decides which events of an inbox go into the next call, and what follows from a call that fails.
//!
//! A *lane* is the committed events of one key, in order. An event without a key has a lane of its own.
//!
//! ```text
//!              ┌───────────── outage, or a failure with others ──────────────┐
//!              v                                                             │
//! committed ─> ready ─> in a call ─> completed ─> the response is committed ─> ready, or gone
//!              ^            └─> failed alone ─> delayed ─┐
//!              └─────────────────────────────────────────┘
//! ```
//!
//! Ready lanes are in two queues, which take turns and are never in the same call. Otherwise the events that
//! make calls fail would keep making those of healthy keys fail.
//!
//! **Invariant:** a lane is in one of these states. So a key has one call at a time, and a worker sees only
//! committed state. All of this is in memory: a new leader starts with all lanes ready.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use crate::bugs::{Bug, planted};
use crate::contract::CALL_EVENTS_MAX;
use crate::log_access::calls::CallError;
use crate::state::store::Key;

/// An event fails after this many failures alone, each after a successful call, and over this time.
const FAILURES_MAX: u32 = 5;
const FAILING_TIME: Duration = Duration::from_mins(1);
/// The first and the longest delay before an event that has failed alone is sent again.
const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(15);
/// After this many failures without a success, the whole step pauses after each, up to [`PAUSE_MAX`].
const STREAK_FREE: u32 = 10;
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// After this many declined calls without a success, the worker is the more likely cause.
const DECLINED_MAX: u32 = 10;
/// For this time after the worker has shown that it is overloaded, no outage is attributed to events.
const OVERLOAD_TIME: Duration = Duration::from_secs(5);

/// The lanes of an inbox.
#[derive(Debug)]
pub(crate) struct Lanes {
    all: BTreeMap<Key, Lane>,
    /// The ready lanes that are not in `retries`. First in, first out, except for probes and [`Self::sort`].
    fresh: VecDeque<Key>,
    /// The ready lanes whose events may have made their last call fail.
    retries: VecDeque<Key>,
    /// The current call takes its lanes from `fresh`.
    takes_fresh: bool,
    delayed: BTreeSet<(Instant, Key)>,
    /// The events that have failed alone, by sequence. Each is the first of its lane.
    failing: BTreeMap<u64, Failing>,
    /// The most events in a call. It adapts to a worker that is too slow for full calls.
    events_max: usize,
    /// The number of failures since the last success, and the count of successes at that time.
    streak: (u32, u64),
    paused_until: Option<Instant>,
    /// The last call has met an outage. The next ones have a single event, so that no event can make all
    /// of them fail.
    is_probing: bool,
    /// Among lanes with equal strikes, probes and pauses alternate between the oldest and the newest events,
    /// because events that make calls fail often arrive together.
    prefers_newest: bool,
    /// The declined calls since the last success or outage, except those of confirmed events.
    declined: u32,
    /// See [`Self::on_overload`].
    overloaded_until: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct Lane {
    /// Sequences.
    pub(super) events: VecDeque<u64>,
    /// The most events of any call that it is in. Halving it isolates the event that makes calls fail.
    pub(super) events_max: usize,
    /// The number of its first events that were in a call which met an outage, or was declined.
    suspects: usize,
    /// The number of calls of its own that have had no result, since its last result.
    strikes: u32,
}

impl Lane {
    /// A lane with a lower rank is less likely to make a call fail.
    fn rank(&self, prefers_newest: bool) -> (u32, Reverse<Option<&u64>>) {
        (self.strikes, Reverse(self.events.back().filter(|_| prefers_newest)))
    }
}

/// The failures of an event in calls of its own.
#[derive(Debug)]
pub(crate) struct Failing {
    pub(crate) failures: u32,
    pub(crate) since: Instant,
    pub(crate) reason: String,
    /// Those of the failures before which another call had succeeded, and the time of the first.
    blamed: Option<(u32, Instant)>,
    /// The count of successes at the last failure.
    successes: u64,
    /// Since its first failure, a call has succeeded or an outage has begun. So if it fails outside an
    /// outage, the worker has been available in between.
    is_confirmed: bool,
}

impl Default for Lanes {
    fn default() -> Self {
        Self {
            all: BTreeMap::new(),
            fresh: VecDeque::new(),
            retries: VecDeque::new(),
            takes_fresh: false,
            delayed: BTreeSet::new(),
            failing: BTreeMap::new(),
            events_max: CALL_EVENTS_MAX,
            streak: (0, 0),
            paused_until: None,
            is_probing: false,
            prefers_newest: true,
            declined: 0,
            overloaded_until: None,
        }
    }
}

impl Lanes {
    /// Adds a committed event.
    pub(super) fn add(&mut self, key: Key, sequence: u64) {
        let lane = self.all.entry(key).or_insert_with_key(|key| {
            self.fresh.push_back(key.clone());
            Lane { events: VecDeque::new(), events_max: CALL_EVENTS_MAX, suspects: 0, strikes: 0 }
        });
        lane.events.push_back(sequence);
    }

    /// Whether a call can be made now.
    pub(crate) fn is_ready(&mut self, now: Instant) -> bool {
        while self.delayed.first().is_some_and(|(due, _)| *due <= now) {
            self.retries.extend(self.delayed.pop_first().map(|(_, key)| key));
        }
        self.paused_until.take_if(|until| *until <= now);
        self.paused_until.is_none() && !(self.fresh.is_empty() && self.retries.is_empty())
    }

    /// When a pause or a delay ends.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.paused_until.or(self.delayed.first().map(|(due, _)| *due))
    }

    pub(crate) fn is_probing(&self) -> bool {
        self.is_probing
    }

    pub(super) fn events_max(&self) -> usize {
        if self.is_probing { 1 } else { self.events_max }
    }

    /// Call this before each call.
    pub(super) fn choose_next(&mut self) {
        if self.is_probing {
            return self.choose_probe();
        }
        self.takes_fresh = self.retries.is_empty() || !(self.takes_fresh || self.fresh.is_empty());
    }

    /// Each failed probe prolongs the outage, so it takes the lane that is least likely to be the cause. The
    /// others keep their order, because the oldest event holds the watermark.
    fn choose_probe(&mut self) {
        self.prefers_newest = !self.prefers_newest;
        let best = |queue: &VecDeque<Key>, is_retry: bool| {
            let lanes =
                queue.iter().enumerate().filter_map(|(at, key)| Some((at, self.all.get(key)?)));
            lanes
                .map(|(at, it)| (it.rank(self.prefers_newest), is_retry, it.events.front(), at))
                .min()
        };
        let both = [best(&self.fresh, false), best(&self.retries, true)];
        let Some((_, is_retry, _, at)) = both.into_iter().flatten().min() else { return };
        self.takes_fresh = !is_retry;
        let queue = if is_retry { &mut self.retries } else { &mut self.fresh };
        queue.make_contiguous()[..=at].rotate_right(1);
    }

    /// Puts the lanes with the lowest rank first.
    fn sort(&mut self, prefers_newest: bool) {
        self.prefers_newest = prefers_newest;
        for queue in [&mut self.fresh, &mut self.retries] {
            queue.make_contiguous().sort_by_cached_key(|key| {
                self.all.get(key).map(|lane| (lane.rank(self.prefers_newest), lane.events.front()))
            });
        }
    }

    /// The next lane for a call.
    pub(super) fn first(&self) -> Option<(&Key, &Lane)> {
        let queue = if self.takes_fresh { &self.fresh } else { &self.retries };
        self.all.get_key_value(queue.front()?)
    }

    /// Moves that lane into a call.
    pub(super) fn take_first(&mut self) -> Option<Key> {
        if self.takes_fresh { self.fresh.pop_front() } else { self.retries.pop_front() }
    }

    /// Removes the first events of a lane, whose results are applied. Call [`Self::release`] once that is
    /// committed.
    pub(super) fn on_applied(&mut self, key: &Key, events: usize) {
        let suspected = self.all.get(key).filter(|lane| lane.suspects > 0);
        let failing = suspected.and_then(|lane| self.failing.get(lane.events.front()?));
        if let Some(since) = failing.filter(|it| it.failures == 1).map(|it| it.since) {
            self.on_overload(since);
        }
        let Some(lane) = self.all.get_mut(key) else { return };
        for sequence in lane.events.drain(..events.min(lane.events.len())) {
            self.failing.remove(&sequence);
        }
        lane.events_max = CALL_EVENTS_MAX;
        lane.suspects = lane.suspects.saturating_sub(events);
        lane.strikes = 0;
        self.is_probing = false;
    }

    /// An event that was declined alone has succeeded at its next attempt, so the worker rejects calls
    /// whatever their events are. Smaller calls would only be more calls, and keep it overloaded.
    fn on_overload(&mut self, since: Instant) {
        self.overloaded_until = Some(since + OVERLOAD_TIME);
        self.events_max = CALL_EVENTS_MAX;
        for lane in self.all.values_mut() {
            let failing = lane.events.front().and_then(|sequence| self.failing.get(sequence));
            if failing.is_none_or(|failing| failing.failures == 1) {
                lane.events_max = CALL_EVENTS_MAX;
                lane.suspects = 0;
            }
        }
    }

    pub(super) fn is_overloaded(&self, now: Instant) -> bool {
        self.overloaded_until.is_some_and(|until| now < until)
    }

    /// Makes a lane ready that was in a call.
    pub(super) fn release(&mut self, key: Key) {
        match self.all.get(&key).filter(|lane| !lane.events.is_empty()) {
            Some(lane) if lane.suspects > 0 || lane.events_max < CALL_EVENTS_MAX => {
                self.retries.push_back(key);
            }
            Some(_) => self.fresh.push_back(key),
            None => {
                self.all.remove(&key);
            }
        }
    }

    /// Ends the delay of a lane, if it has one, and lets it be one of the next probes.
    pub(super) fn hurry(&mut self, key: &Key) {
        self.all.entry(key.clone()).and_modify(|lane| lane.strikes = 0);
        let delayed = self.delayed.extract_if(.., |(_, delayed)| delayed == key);
        self.fresh.extend(delayed.map(|(_, key)| key));
        let place = self.retries.iter().position(|retry| retry == key);
        self.fresh.extend(place.and_then(|at| self.retries.remove(at)));
    }

    /// Call this when a call with so many events has its response.
    pub(super) fn on_success(&mut self, events: usize) {
        self.events_max = self.events_max.max(events + events / 8 + 1).min(CALL_EVENTS_MAX);
        self.paused_until = None;
        self.declined = 0;
    }

    /// Call this after an outage, before the lanes of its call are released. The node decides when to probe;
    /// the pause only keeps a rejection without any delay from becoming a busy loop.
    pub(super) fn on_outage(&mut self, now: Instant) {
        self.paused_until = Some(now + DELAY_MIN);
        if self.is_overloaded(now) {
            return;
        }
        if !self.is_probing && !self.retries.is_empty() {
            // Earlier failures are not resolved yet, so events are the likely cause. In their order of
            // arrival, the rest of a burst would begin another outage after each successful probe.
            self.sort(true);
        }
        self.is_probing = true;
        self.declined = 0;
        self.failing.values_mut().for_each(|failing| failing.is_confirmed = true);
    }

    /// Whether the status of an outage would be attributed to the events of a lane, and not to the worker.
    pub(super) fn is_suspected(&self, lane: &Lane) -> bool {
        lane.suspects > 0 && (self.declined < DECLINED_MAX || self.is_confirmed(lane))
    }

    fn is_confirmed(&self, lane: &Lane) -> bool {
        let failing = lane.events.front().and_then(|sequence| self.failing.get(sequence));
        failing.is_some_and(|failing| failing.is_confirmed)
    }

    /// Call this for a declined call, with its first lane.
    pub(super) fn on_declined(&mut self, key: &Key) {
        if !self.all.get(key).is_some_and(|lane| self.is_confirmed(lane)) {
            self.declined = self.declined.saturating_add(1);
        }
    }

    /// Notes that one of the first events of a lane may be what makes the worker seem unavailable.
    pub(super) fn suspect(&mut self, key: &Key, events: usize) {
        if let Some(lane) = self.all.get_mut(key) {
            lane.suspects = lane.suspects.max(events);
        }
    }

    /// Notes that a lane's event was alone in a call without a result. A call with others says little.
    pub(super) fn strike(&mut self, key: &Key) {
        if let Some(lane) = self.all.get_mut(key) {
            lane.strikes = lane.strikes.saturating_add(1);
        }
    }

    /// Call this after any other failure. `successes` counts the successful calls of the step on this node.
    pub(super) fn on_failure(&mut self, successes: u64, now: Instant) {
        self.is_probing = false;
        let before = if self.streak.1 == successes { self.streak.0 } else { 0 };
        self.streak = (before.saturating_add(1), successes);
        if let Some(beyond) = before.checked_sub(STREAK_FREE) {
            self.paused_until = Some(now + doubled(PAUSE_MIN, beyond).min(PAUSE_MAX));
            // Healthy lanes must not wait a pause for each that keeps failing. The pauses also limit how
            // often this visits all lanes.
            self.sort(!self.prefers_newest);
        }
    }

    /// Makes the lanes of a failed call with several events ready, for calls of half the size.
    pub(super) fn halve(&mut self, keys: impl DoubleEndedIterator<Item = Key>, events: usize) {
        let half = if planted(Bug::CallNotHalved) { events } else { events / 2 };
        self.events_max = self.events_max.min(half);
        for key in keys.rev() {
            self.all.entry(key.clone()).and_modify(|lane| lane.events_max = half);
            self.retries.push_front(key);
        }
    }

    /// Notes that the first event of a lane has failed alone. Returns how often it has, if it now fails for
    /// good. Otherwise the lane is delayed, except after its first declined call.
    pub(super) fn on_failure_alone(
        &mut self,
        (key, sequence): (&Key, u64),
        error: &CallError,
        successes: u64,
        now: Instant,
    ) -> Option<u32> {
        let first = || Failing {
            failures: 0,
            since: now,
            reason: String::new(),
            blamed: None,
            successes,
            is_confirmed: false,
        };
        let failing = self.failing.entry(sequence).or_insert_with(first);
        failing.reason = error.to_string();
        failing.failures = failing.failures.saturating_add(1);
        // If nothing else has succeeded, the worker may be the cause.
        let is_to_blame = failing.successes != successes || planted(Bug::BlamedWithoutSuccess);
        failing.is_confirmed |= is_to_blame;
        if is_to_blame && matches!(error, CallError::Failure(_)) {
            failing.successes = successes;
            let (times, since) = failing.blamed.get_or_insert((0, now));
            *times += 1;
            if *times >= FAILURES_MAX && now - *since >= FAILING_TIME {
                return Some(failing.failures);
            }
        }
        self.all.entry(key.clone()).and_modify(|lane| lane.events_max = 1);
        if failing.failures == 1 && matches!(error, CallError::Declined(_)) {
            // The next attempt shows whether the worker is only overloaded.
            self.all.entry(key.clone()).and_modify(|lane| lane.strikes = 0);
            self.retries.push_front(key.clone());
        } else {
            let delay = doubled(DELAY_MIN, failing.failures - 1).min(DELAY_MAX);
            self.delayed.insert((now + delay, key.clone()));
            self.strike(key);
        }
        None
    }

    /// The events that have failed alone, by sequence.
    pub(crate) fn failing(&self) -> &BTreeMap<u64, Failing> {
        &self.failing
    }
}

fn doubled(time: Duration, times: u32) -> Duration {
    time * (1 << times.min(16))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u8) -> Key {
        Key::concat(&[&[number]])
    }

    /// The lanes of the next call, which has one event of each.
    fn next_call(lanes: &mut Lanes) -> Vec<Key> {
        lanes.choose_next();
        let mut call = Vec::new();
        let mut events_max = lanes.events_max();
        while let Some((_, lane)) = lanes.first() {
            events_max = events_max.min(lane.events_max);
            if call.len() >= events_max {
                break;
            }
            call.extend(lanes.take_first());
        }
        call
    }

    /// So many lanes with one event each, after a call with all of them has met an outage.
    fn after_outage(count: u8) -> Lanes {
        let mut lanes = Lanes::default();
        for number in 0..count {
            lanes.add(key(number), number.into());
        }
        let call = next_call(&mut lanes);
        lanes.on_outage(Instant::now());
        for key in call {
            lanes.suspect(&key, 1);
            lanes.release(key);
        }
        lanes
    }

    fn failed_probe(lanes: &mut Lanes) -> Key {
        let key = next_call(lanes).remove(0);
        lanes.strike(&key);
        lanes.suspect(&key, 1);
        lanes.on_outage(Instant::now());
        lanes.release(key.clone());
        key
    }

    #[test]
    fn probes_prefer_new_keys_and_reach_all_others() {
        let mut lanes = after_outage(5);
        assert_eq!([(); 2].map(|()| failed_probe(&mut lanes)), [0, 4].map(key));
        lanes.add(key(5), 5);
        assert_eq!([(); 5].map(|()| failed_probe(&mut lanes)), [5, 3, 1, 2, 0].map(key));
    }

    #[test]
    fn backlog_keeps_its_order_after_an_outage() {
        let mut lanes = after_outage(5);
        assert_eq!(failed_probe(&mut lanes), key(0));
        assert_eq!(next_call(&mut lanes), [key(4)]);
        lanes.on_applied(&key(4), 1);
        assert_eq!(next_call(&mut lanes), [1, 2, 3, 0].map(key));
    }

    #[test]
    fn newest_events_go_first_if_an_outage_recurs_before_its_retries() {
        let mut lanes = after_outage(5);
        for number in 0..2 {
            lanes.on_outage(Instant::now());
            assert_eq!(next_call(&mut lanes), [key(number)]);
            lanes.on_applied(&key(number), 1);
        }
        assert_eq!(next_call(&mut lanes), [4, 3, 2].map(key));
    }

    #[test]
    fn skipped_event_is_the_next_probe() {
        let mut lanes = after_outage(5);
        lanes.hurry(&key(2));
        assert_eq!(failed_probe(&mut lanes), key(2));
    }

    #[test]
    fn new_events_and_retries_take_turns_in_separate_calls() {
        let mut lanes = after_outage(200);
        lanes.on_failure(0, Instant::now());
        for number in 200..205 {
            lanes.add(key(number), number.into());
            let retry = next_call(&mut lanes);
            assert!(retry.iter().all(|it| *it < key(200)));
            let events = retry.len();
            lanes.halve(retry.into_iter(), events);
            assert_eq!(next_call(&mut lanes), [key(number)]);
        }
    }

    /// Fails each call that has another key than `healthy`, and returns the number of these calls.
    fn failures_before(lanes: &mut Lanes, healthy: &Key) -> u32 {
        let now = Instant::now();
        let error = CallError::Failure(String::new());
        let mut failures = 0;
        loop {
            let call = next_call(lanes);
            if call.iter().all(|key| key == healthy) {
                return failures;
            }
            failures += 1;
            lanes.on_failure(0, now);
            if let [key] = &call[..] {
                lanes.on_failure_alone((key, lanes.all[key].events[0]), &error, 0, now);
            } else {
                lanes.halve(call.iter().cloned(), call.len());
            }
        }
    }

    #[test]
    fn key_within_a_burst_of_failing_events_is_found_by_its_next_event() {
        // With calls of one event, most of the burst has not been sent yet.
        for events_max in [1, CALL_EVENTS_MAX] {
            let mut lanes = Lanes { events_max, ..Lanes::default() };
            (0..250).for_each(|number| lanes.add(key(number), number.into()));
            lanes.add(key(125), 250);
            assert_eq!(failures_before(&mut lanes, &key(125)), STREAK_FREE + 2);
        }
    }

    #[test]
    fn overloaded_worker_gets_full_calls_again() {
        let mut lanes = after_outage(3);
        let now = Instant::now();
        lanes.choose_next();
        let call = [(); 3].map(|()| lanes.take_first().unwrap());
        lanes.halve(call.into_iter(), 3);
        // The first event is declined twice, and the second one only once.
        let error = CallError::Declined(String::new());
        for number in [0, 0, 1] {
            assert_eq!(lanes.take_first(), Some(key(number)));
            lanes.on_failure_alone((&key(number), number.into()), &error, 1, now);
        }
        assert_eq!(lanes.take_first(), Some(key(1)));
        lanes.on_applied(&key(1), 1);
        assert_eq!([0, 2].map(|it| lanes.all[&key(it)].events_max), [1, CALL_EVENTS_MAX]);
        for (now, events_max) in [(now, CALL_EVENTS_MAX), (now + OVERLOAD_TIME, 1)] {
            lanes.on_outage(now);
            assert_eq!(lanes.events_max(), events_max);
        }
    }

    #[test]
    fn worker_that_declines_all_calls_is_in_an_outage_again() {
        let mut lanes = after_outage(3);
        let now = Instant::now();
        let suspected =
            |lanes: &Lanes| [0, 1, 2].map(|it| lanes.is_suspected(&lanes.all[&key(it)]));
        // Only the first event fails both before and after a success.
        let error = CallError::Declined(String::new());
        for (number, successes) in [(0, 1), (0, 2), (1, 2), (1, 2)] {
            lanes.on_failure_alone((&key(number), number.into()), &error, successes, now);
        }
        for _ in 0..DECLINED_MAX {
            assert_eq!(suspected(&lanes), [true; 3]);
            lanes.on_declined(&key(0));
            lanes.on_declined(&key(1));
        }
        assert_eq!(suspected(&lanes), [true, false, false]);
        // After the end of that outage, the second event cannot begin another one.
        lanes.on_outage(now);
        (0..DECLINED_MAX).for_each(|_| lanes.on_declined(&key(2)));
        assert_eq!(suspected(&lanes), [true, true, false]);
    }
}
