//! A program that calls the [workers](super::service), and its expected results:
//!
//! ```text
//! in ─> count ─┬─> out
//!              ├─> group_by ─> window ─> news
//!              └─> some are pushed to log
//! ```
//!
//! It has its own seeds. `VLTAVA_SIM_SEED` and `VLTAVA_SIM_SEEDS` select others, as for the other programs.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::catch_unwind;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use rand::RngExt;
use vltava_protocol::ids::{PartitionIndex, TopicPartition};

use super::checker::Plain;
use super::disks::Disks;
use super::programs::{self, Found, GRACE, Program};
use super::service::{is_jam, is_poison, is_rejected, number_of};
use super::{World, number_in};
use crate::bugs::{Bug, plant};
use crate::runtime::status::TaskInfo;
use crate::runtime::store_request::{PendingRequest, StoreRequest};
use crate::runtime::waits::WaitReason;
use crate::task::chain::Root;
use crate::task::inbox::InboxLimits;
use crate::{Stream, Utf8, tumbling, utf8, worker};

pub(super) const INBOX: InboxLimits = InboxLimits { events: 60, bytes: 1 << 20 };
const WINDOW_MS: i64 = 5000;
/// Every test run tries the seeds below this.
const SEEDS: u64 = 12;

/// Builds the program after its source.
pub(super) fn call(records: Stream<Root<Utf8, Utf8>>) {
    let formats = (utf8(), utf8());
    let counted = records.call_keyed("count", worker("count"), formats);
    let copies = counted.flat_map(formats, |record, out| {
        let targets = ["out ", "window ", "push "];
        for target in &targets[..2 + usize::from(is_pushed(record.value))] {
            out.emit(Some(record.key.as_bytes()), Some([target, record.value].concat().as_bytes()));
        }
    });
    let (outputs, others) = copies.branch(|record| record.value.starts_with("out "));
    let (windowed, pushed) = others.branch(|record| record.value.starts_with("window "));
    outputs.map_values(utf8(), |record, out| out.text(&record.value[4..])).to("out");
    pushed.push("log", worker("log"));
    windowed
        .group_by("all", utf8(), |_, key| key.text("all"))
        .window(tumbling(Duration::from_millis(WINDOW_MS as u64)).grace(GRACE))
        .count("windows")
        .map_values(utf8(), |it, out| out.text(&it.value.to_string()))
        .to("news");
}

fn is_pushed(value: &str) -> bool {
    number_of(value) % 4 == 1
}

/// The first two words of a value: the number and the random number of a record.
fn record_in(value: &str) -> &str {
    value.match_indices(' ').nth(1).map_or(value, |(at, _)| &value[..at])
}

/// Checks that the outputs of each key continue each other's state, and returns the states.
fn check_states(outputs: &[Plain]) -> Result<BTreeSet<u64>, String> {
    let mut last = BTreeMap::new();
    let mut states = BTreeSet::from([0]);
    for output in outputs {
        let words: Vec<u64> = output.value.split(' ').skip(2).flat_map(str::parse).collect();
        let (state, wake_at) = last.insert(&output.key, (words[1], words[2])).unwrap_or((0, 0));
        let is_timer = output.value.starts_with("timer");
        if words[0] != state || is_timer && output.time.0.unsigned_abs() != wake_at {
            return Err(format!("{output:?} follows the state {state} and the timer {wake_at}"));
        }
        states.insert(words[1]);
    }
    let waits = last.iter().find(|(_, (_, wake_at))| *wake_at != 0);
    waits.map_or(Ok(states), |(key, _)| Err(format!("the timer of {key} has not fired")))
}

/// The values of records by key, in order.
fn by_key<'p>(
    records: impl Iterator<Item = &'p Plain>,
    part: fn(&'p str) -> &'p str,
) -> BTreeMap<&'p str, Vec<&'p str>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    records.for_each(|it| all.entry(it.key.as_str()).or_default().push(part(&it.value)));
    all
}

fn ensure(is_so: bool, wrong: &str) -> Result<(), String> {
    is_so.then_some(()).ok_or_else(|| wrong.to_owned())
}

impl World {
    /// Lets the workers fail for a while.
    pub(super) fn draw_worker_faults(&mut self) {
        let lasting = [300, 5000, 20_000][self.random.random_range(0..3)];
        let state = &mut *self.cluster.0.lock();
        let until = state.now + self.random.random_range(1..=lasting);
        state.service.is_slow = true;
        match self.random.random_range(0..1000) {
            0 => state.service.down = until,
            1 => state.service.broken = until,
            2 | 3 => state.service.jammed = until,
            _ => {}
        }
    }

    /// Like an operator, skips the events that `describe` shows and that are known to kill their worker.
    pub(super) fn skip_poison(&self) {
        for (node, task) in self.worker_tasks() {
            for event in task.inboxes.iter().filter_map(|inbox| inbox.failing.as_ref()) {
                let value = self.cluster.0.lock().service.events.get(&event.id).cloned();
                if value.is_some_and(|value| is_poison(&value)) {
                    let tp = TopicPartition::new("in", PartitionIndex(task.partition));
                    let request = StoreRequest::Skip(event.id.clone());
                    let reply = sync_channel(1).0;
                    let process = self.processes[node].as_ref().unwrap();
                    process.pipeline.ask(&tp, PendingRequest { request, reply });
                }
            }
        }
    }

    /// The active tasks that call the workers, with their nodes.
    fn worker_tasks(&self) -> Vec<(usize, TaskInfo)> {
        let mut tasks = Vec::new();
        for (node, process) in self.processes.iter().enumerate() {
            let all = process.iter().flat_map(|it| it.pipeline.status_at(self.now()).tasks);
            tasks.extend(all.filter(|task| !task.inboxes.is_empty()).map(|task| (node, task)));
        }
        tasks
    }

    pub(super) fn check_inboxes(&self) {
        let inboxes = self.worker_tasks().into_iter().flat_map(|(_, task)| task.inboxes);
        // The next inbox also gets the results of the calls in progress.
        let most = |step: &str| INBOX.events as u64 * if step == "count" { 1 } else { 2 };
        if let Some(inbox) = inboxes.into_iter().find(|inbox| inbox.events > most(&inbox.step)) {
            self.cluster.0.lock().checker.fail(format!("an inbox is too large: {inbox:?}"));
        }
    }

    /// Checks that each record has its result, unless it is a jam or follows one with the same key. Returns
    /// the number of the first jam of each key.
    fn check_progress(&self) -> Result<BTreeSet<u64>, String> {
        let Found { traces, outputs, .. } = self.found();
        let mut jams = BTreeMap::new();
        let mut free = Vec::new();
        for record in &traces {
            if is_jam(&record.value) {
                jams.entry(&record.key).or_insert(number_of(&record.value));
            } else if !jams.contains_key(&record.key) && !is_rejected(&record.value) {
                free.push(record);
            }
        }
        let results = outputs.iter().filter(|it| !it.value.starts_with("timer"));
        let expected = by_key(free.into_iter(), record_in);
        ensure(by_key(results, record_in) == expected, "a jam delays other keys")?;
        Ok(jams.into_values().collect())
    }

    /// Returns what is wrong or missing, if anything.
    pub(super) fn check_calls(&self) -> Result<(), String> {
        let Found { inputs, traces, outputs, news, .. } = self.found();
        let errors = self.committed("errors");
        let service = &self.cluster.0.lock().service;
        ensure(traces.len() == inputs[0].len(), "not all records are read")?;
        let fails = |it: &&Plain| is_poison(&it.value) || is_rejected(&it.value);
        if let Some(healthy) = errors.iter().find(|it| !fails(it)) {
            return Err(format!("{healthy:?} has failed"));
        }
        let failed = by_key(errors.iter(), record_in);
        let records = traces.iter();
        ensure(failed == by_key(records.clone().filter(fails), record_in), "dead letters differ")?;
        let results = outputs.iter().filter(|it| !it.value.starts_with("timer"));
        let expected = by_key(records.clone().filter(|it| !fails(it)), record_in);
        ensure(by_key(results, record_in) == expected, "the results differ from the records")?;
        let states = check_states(&outputs)?;
        ensure(service.states.is_subset(&states), "a worker has seen a state that was undone")?;
        let mut known: BTreeSet<_> = records.map(|it| record_in(&it.value)).collect();
        known.insert("timer 0");
        let is_known = |value: &String| known.contains(value.as_str());
        ensure(
            service.events.values().all(is_known),
            "a worker has seen an event that was undone",
        )?;
        let pushed = service.pushed.iter().map(|(key, (_, values))| {
            (key.as_str(), values.iter().map(|value| &value["push ".len()..]).collect())
        });
        let expected = by_key(outputs.iter().filter(|it| is_pushed(&it.value)), |value| value);
        ensure(pushed.collect::<BTreeMap<_, _>>() == expected, "the pushes differ")?;
        let mut windows = BTreeMap::new();
        for output in &outputs {
            *windows.entry((output.time.0 / WINDOW_MS + 1) * WINDOW_MS - 1).or_insert(0) += 1;
        }
        let counted = news.iter().map(|it| (it.time.0, it.value.parse().unwrap()));
        ensure(counted.eq(windows), "the windows differ")
    }
}

/// Runs one history. Returns what went wrong, if anything.
fn run(seed: u64) -> Result<(), String> {
    let result = catch_unwind(|| {
        programs::begin();
        World::with(seed, Some(Program::Workers)).run()
    });
    result.unwrap_or_else(|_| Err("panic".to_owned()))
}

#[test]
fn results_of_workers_count_once_under_faults() {
    let (first, count) = (number_in("VLTAVA_SIM_SEED"), number_in("VLTAVA_SIM_SEEDS"));
    let count = count.unwrap_or(if first.is_some() { 1 } else { SEEDS });
    let seeds = (first.unwrap_or(0)..).take(count as usize);
    let failed: Vec<_> = seeds.filter_map(|seed| Some((seed, run(seed).err()?))).collect();
    assert!(failed.is_empty(), "these seeds fail: {failed:#?}");
}

#[test]
fn planted_bugs_of_workers_are_caught() {
    for bug in [
        Bug::UncommittedEventSent,
        Bug::NextCallBeforeCommit,
        Bug::LateResponseApplied,
        Bug::CancelledTimerSent,
        Bug::WatermarkPassesInbox,
        Bug::InboxUnbounded,
        Bug::OutageFailsEvents,
        Bug::CallNotHalved,
    ] {
        plant(Some(bug));
        let caught = (0..100).find_map(|seed| Some((seed, run(seed).err()?)));
        plant(None);
        println!("{bug:?}: {caught:?}");
        assert!(caught.is_some(), "{bug:?} is not caught");
    }
}

/// One node with one partition, without faults.
fn calm() -> World {
    programs::begin();
    let mut worlds = (0..1000).map(|seed| World::with(seed, Some(Program::Workers)));
    let mut world = worlds.find(|it| (it.processes.len(), it.partitions) == (1, 1)).unwrap();
    world.batch_max = 1;
    world.disks = Disks::none();
    {
        let state = &mut *world.cluster.0.lock();
        state.has_mid_turn_faults = false;
        (0..state.partitions.len()).for_each(|at| state.elect(at, 0));
    }
    world.start_all();
    pass(&mut world, 3, 0);
    world
}

/// Lets seconds pass, with one record in each of the first ones.
fn pass(world: &mut World, seconds: usize, records: usize) {
    for step in 0..4 * seconds {
        if step % 4 == 0 && step / 4 < records {
            world.produce();
        }
        world.cluster.0.lock().now += 250;
        world.cluster.0.lock().exchange();
        world.turns(100).unwrap();
    }
}

fn task(world: &World) -> TaskInfo {
    world.worker_tasks().remove(0).1
}

/// The task's inbox for `count`.
fn inbox(task: &TaskInfo) -> &crate::InboxStatus {
    task.inboxes.iter().find(|inbox| inbox.worker == "count").unwrap()
}

#[test]
fn outage_is_reported_with_its_backlog() {
    let mut world = calm();
    world.cluster.0.lock().service.down = u64::MAX;
    pass(&mut world, 30, 20);
    let waiting = task(&world);
    assert!(waiting.is_waiting() && waiting.lag == 20 && waiting.lag_ms > 29_000, "{waiting:?}");
    assert_eq!(waiting.waits.as_ref().unwrap().to_string(), "worker count does not respond");
    assert_eq!(inbox(&waiting).outage.as_deref(), Some("connection refused"));
    world.cluster.0.lock().service.down = 0;
    pass(&mut world, 40, 0);
    assert_eq!((world.check_calls(), world.check_status(), task(&world).lag), (Ok(()), Ok(()), 0));
}

#[test]
fn backlog_includes_the_records_before_a_full_inbox() {
    let mut world = calm();
    world.cluster.0.lock().service.down = u64::MAX;
    pass(&mut world, 110, 100);
    let status = world.processes[0].as_ref().unwrap().pipeline.status_at(world.now());
    let events = inbox(&task(&world)).events;
    assert_eq!((events, status.unread["count"]), (INBOX.events as u64, 100 - events));
}

/// Returns what is wrong after the workers have failed all calls for an hour.
fn broken_for_an_hour() -> Result<(), String> {
    let mut world = calm();
    world.cluster.0.lock().service.broken = u64::MAX;
    pass(&mut world, 3600, 30);
    let calls = world.cluster.0.lock().service.calls;
    let error = inbox(&task(&world)).error.clone();
    world.cluster.0.lock().service.broken = 0;
    pass(&mut world, 60, 0);
    world.check_calls()?;
    ensure(calls < 3600 && error.is_some(), "it retries too often, or does not say why")
}

#[test]
fn bad_deploy_fails_no_event() {
    assert_eq!(broken_for_an_hour(), Ok(()));
    plant(Some(Bug::BlamedWithoutSuccess));
    let planted = broken_for_an_hour();
    plant(None);
    assert!(planted.is_err_and(|wrong| wrong.contains("has failed")));
}

#[test]
fn event_that_kills_its_worker_fails_only_while_others_succeed() {
    let mut world = calm();
    pass(&mut world, 300, 41);
    let waiting = task(&world);
    let failing = inbox(&waiting).failing.as_ref().unwrap();
    assert_eq!((failing.origin.as_deref(), &*failing.error), (Some("in/0/40"), "connection reset"));
    assert_eq!(waiting.waits.map(|wait| wait.reason), Some(WaitReason::Event));
    let has_failed =
        |world: &World| world.committed("errors").iter().any(|it| is_poison(&it.value));
    pass(&mut world, 55, 55);
    assert!(!has_failed(&world));
    pass(&mut world, 70, 40);
    assert!(has_failed(&world));
    assert_eq!(world.check_calls(), Ok(()));
}

#[test]
fn events_that_get_status_502_delay_only_their_keys_and_never_fail() {
    let mut world = calm();
    // After an outage, all keys are in the same call.
    world.cluster.0.lock().service.down = u64::MAX;
    world.cluster.0.lock().service.jammed = u64::MAX;
    pass(&mut world, 40, 40);
    world.cluster.0.lock().service.down = 0;
    pass(&mut world, 60, 0);
    world.check_progress().unwrap();
    // The record 40 would kill the worker. With other traffic, an event with status 500 would now fail.
    world.sent += 1;
    for _ in 0..10 {
        pass(&mut world, 15, 2);
    }
    let jams = world.check_progress().unwrap();
    let waiting = task(&world);
    let shown = inbox(&waiting).failing_events();
    let origins: BTreeSet<_> = shown.filter_map(|event| event.origin.clone()).collect();
    assert_eq!(origins, jams.iter().map(|number| format!("in/0/{number}")).collect());
    assert_eq!(inbox(&waiting).outage, None);
    world.cluster.0.lock().service.jammed = 0;
    pass(&mut world, 60, 0);
    assert_eq!(world.check_calls(), Ok(()));
}

#[test]
fn all_events_that_fail_alone_are_shown() {
    let mut world = calm();
    // Each of these records kills the worker, so each key has one failing event.
    for number in 0..10 {
        world.sent = 40 + 150 * number;
        pass(&mut world, 1, 1);
    }
    pass(&mut world, 30, 0);
    let keys: BTreeSet<_> = world.committed("in").into_iter().map(|it| it.key).collect();
    assert!(keys.len() > 1);
    assert_eq!(inbox(&task(&world)).failing_events().count(), keys.len());
}
