//! Histories in which a quota throttles the tasks at random. All other histories have no quotas.

use std::sync::Arc;
use std::task::Waker;

use rand::RngExt;

use super::cluster::Cluster;
use super::{World, number_in, programs, seeds_from};
use crate::log_access::quota::{Admission, TaskQuota, Usage};

/// Every test run tries the seeds below this.
const SEEDS: u64 = 15;
const WAIT_MS_MAX: u64 = 300;

/// The waits of all tasks.
#[derive(Default)]
pub(super) struct Quotas {
    is_on: bool,
    /// The end of each current wait, and the waker of its task.
    waits: Vec<(u64, Waker)>,
    completed_waits: usize,
}

struct RandomQuota {
    cluster: Arc<Cluster>,
    waits_until: Option<u64>,
}

/// The quota for a new task, if this history has quotas.
pub(super) fn of_task(cluster: &Arc<Cluster>) -> Option<Box<dyn TaskQuota>> {
    if !cluster.0.lock().quotas.is_on {
        return None;
    }
    Some(Box::new(RandomQuota { cluster: cluster.clone(), waits_until: None }))
}

/// Wakes the tasks whose wait is over.
pub(super) fn wake_due(cluster: &Cluster) {
    let mut state = cluster.0.lock();
    let now = state.now;
    let due: Vec<_> = state.quotas.waits.extract_if(.., |(until, _)| *until <= now).collect();
    drop(state);
    for (_, waker) in due {
        waker.wake();
    }
}

impl TaskQuota for RandomQuota {
    fn admit(&mut self, waker: &Waker) -> Admission {
        let mut state = self.cluster.0.lock();
        let now = state.now;
        if self.waits_until.take_if(|until| *until <= now).is_some() {
            state.quotas.completed_waits += 1;
            return Admission::GrantedAfterWait;
        }
        let may_start = self.waits_until.is_none() && state.has_mid_turn_faults;
        if may_start && state.random.random_ratio(1, 4) {
            let until = now + state.random.random_range(1..=WAIT_MS_MAX);
            state.quotas.waits.push((until, waker.clone()));
            self.waits_until = Some(until);
        }
        if self.waits_until.is_some() { Admission::Waiting } else { Admission::Granted }
    }

    fn charge(&mut self, _: Usage) {}
}

#[test]
fn throttled_tasks_process_each_record_exactly_once() {
    let seeds = match (number_in("VLTAVA_SIM_SEED"), number_in("VLTAVA_SIM_SEEDS")) {
        // A long run spends most of its time on the histories without quotas.
        (first, Some(count)) => seeds_from(first, count.div_ceil(4)),
        (Some(seed), None) => vec![seed],
        (None, None) => (0..SEEDS).collect(),
    };
    let mut waits = 0;
    for seed in seeds {
        println!("VLTAVA_SIM_SEED={seed}");
        programs::begin();
        let mut world = World::new(seed);
        world.cluster.0.lock().quotas.is_on = true;
        let result = world.run();
        assert_eq!(result, Ok(()), "seed {seed}: {:?}", world.program);
        waits += world.cluster.0.lock().quotas.completed_waits;
    }
    assert!(waits > 0, "no task was throttled");
}
