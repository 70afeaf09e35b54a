//! Turns that end at random records. That must change neither the results nor the number of entries.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::Offset;

use super::disks::Disks;
use super::programs::{self, Program};
use super::{World, replay_command, run};
use crate::bugs::{Bug, plant};
use crate::runtime::TaskBudget;
use crate::task::slice::TurnLimit;

/// From this seed on, three of four histories have short turns. Those of the fixed seeds stay as they are.
const FIRST_SEED: u64 = 1_000_000_000;
/// Every test run tries this many of them.
const SEEDS: u64 = 30;

/// The lengths of the turns in one history.
pub(super) struct Turns {
    random: ChaCha8Rng,
    /// The most records and timers in a turn, if there is a limit.
    records_max: Option<u32>,
}

impl Turns {
    pub(super) fn new(seed: u64) -> Self {
        let records_max = [Some(3), Some(30), None, Some(300)][(seed % 4) as usize];
        let random = ChaCha8Rng::seed_from_u64(!seed);
        Self { random, records_max: records_max.filter(|_| seed >= FIRST_SEED) }
    }

    pub(super) fn draw(&mut self) -> TurnLimit {
        let Some(most) = self.records_max else { return TurnLimit::None };
        // The backlog must not grow without end.
        let most = if self.random.random_ratio(1, 10) { 1000 } else { most };
        TurnLimit::Records(self.random.random_range(1..=most))
    }
}

#[test]
fn short_turns_do_not_change_the_results() {
    for seed in (FIRST_SEED..FIRST_SEED + SEEDS).filter(|seed| seed % 4 != 2) {
        assert_eq!(run(seed), Ok(()), "{}", replay_command(seed));
    }
}

/// The number of changelog entries for a backlog, on one node without faults. If it `is_crowded`, each turn
/// waits 300 ms for its thread.
fn entries(records_max: Option<u32>, is_crowded: bool) -> usize {
    programs::begin();
    let mut worlds = (0..1000).map(|seed| World::with(seed, Some(Program::Counts)));
    let mut world = worlds.find(|it| it.processes.len() == 1).expect("a seed has it");
    (world.budget, world.batch_max, world.disks) = (TaskBudget::default(), 300, Disks::none());
    world.lengths.records_max = records_max;
    {
        let state = &mut *world.cluster.0.lock();
        state.has_mid_turn_faults = false;
        state.quotas.is_crowded = is_crowded;
        (0..state.partitions.len()).for_each(|at| state.elect(at, 0));
    }
    world.start_all();
    for step in 0..if is_crowded { 1000 } else { 100 } {
        if step == 50 {
            (0..10).for_each(|_| world.produce());
        }
        world.cluster.0.lock().now += 50;
        world.cluster.0.lock().exchange();
        assert!(world.turns(10_000).unwrap(), "a task that waits keeps taking turns");
    }
    assert_eq!(world.committed("out").len() as u64, world.sent);
    assert_eq!(world.check_results(), Ok(()));
    let state = world.cluster.0.lock();
    let logs = state.partitions.iter().filter(|it| it.tp.topic.as_str().starts_with("__streams."));
    logs.map(|log| log.truth().batches_from(Offset::ZERO).count()).sum()
}

#[test]
fn end_of_a_turn_writes_no_entry() {
    let expected = entries(None, false);
    assert_eq!(entries(Some(3), false), expected);
    plant(Some(Bug::TurnEndsStep));
    let planted = entries(Some(3), false);
    plant(None);
    assert!(planted > 2 * expected, "the planted bug is not caught: {planted} and {expected}");
}

#[test]
fn step_stays_open_while_its_task_waits_for_a_thread() {
    let found = entries(Some(3), true);
    plant(Some(Bug::TurnEndsStep));
    let planted = entries(Some(3), true);
    plant(None);
    assert!(planted > 2 * found, "{found} entries, and {planted} with one for each turn");
}
