//! Histories in which tasks wait for quotas or permits at random. All other histories have neither.

use super::{World, number_in, programs, seeds_from, weighted};

/// Every test run tries the seeds below this, and one with weighted rows.
const SEEDS: u64 = 15;

#[test]
fn throttled_tasks_process_each_record_exactly_once() {
    run_seeds(|_| true, false);
}

#[test]
fn tasks_that_wait_for_permits_process_each_record_exactly_once() {
    run_seeds(|seed| seed % 2 == 1, true);
}

fn run_seeds(has_quota: fn(u64) -> bool, delays_permits: bool) {
    let seeds = match (number_in("VLTAVA_SIM_SEED"), number_in("VLTAVA_SIM_SEEDS")) {
        // A long run spends most of its time on the histories without quotas.
        (first, Some(count)) => seeds_from(first, count.div_ceil(4)),
        (Some(seed), None) => vec![seed],
        (None, None) => (0..SEEDS).chain([weighted::SEEDS[1]]).collect(),
    };
    let mut waits = 0;
    for seed in seeds {
        println!("VLTAVA_SIM_SEED={seed}");
        programs::begin();
        let mut world = World::new(seed);
        world.cluster.0.lock().quotas.is_on = has_quota(seed);
        world.cluster.0.lock().quotas.delays_permits = delays_permits;
        let result = world.run();
        assert_eq!(result, Ok(()), "seed {seed}: {:?}", world.program);
        waits += world.cluster.0.lock().quotas.completed_waits;
    }
    assert!(waits > 0, "no task has waited");
}
