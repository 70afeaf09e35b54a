//! Faults for the nodes of all partitions. None of them may lose anything that is durable on a majority.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::cluster::GroupId;
use crate::network::{LinkFaults, Time};
use crate::plan::Action;
use crate::world::TICK;

/// One more than the replicas of each partition.
pub(crate) const NODES: usize = 4;
pub(crate) const REPLICAS: usize = 3;
/// The most faults per history.
const FAULTS_MAX: usize = 30;

/// The faults of a seed, until `length`, for a cluster with this number of partitions.
pub(crate) fn plan(seed: u64, length: Time, groups: GroupId) -> Vec<(Time, Action)> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let count = rng.random_range(5..=FAULTS_MAX);
    let mut plan: Vec<_> =
        (0..count).map(|_| (rng.random_range(0..length), action(groups, &mut rng))).collect();
    plan.sort_by_key(|(at, _)| *at);
    plan
}

fn action(groups: GroupId, rng: &mut ChaCha8Rng) -> Action {
    let (node, group) = (rng.random_range(0..NODES), rng.random_range(0..groups));
    let down = rng.random_range(1..150) * TICK;
    let lasts = rng.random_range(1..250) * TICK;
    let seed = rng.random();
    match rng.random_range(0..17) {
        0 | 1 => Action::Crash { node, down },
        2 | 3 => Action::PowerCut { node, seed, down },
        4 => Action::PowerCutAll { seed, down },
        5 => Action::PowerCutAt { node, ops: rng.random_range(0..20), seed, down },
        6 => Action::Stop { node, seed, down },
        7 | 8 => Action::Isolate { node, lasts },
        9 => {
            let to = (node + rng.random_range(1..NODES)) % NODES;
            Action::Cut { from: node, to, both: rng.random(), lasts }
        }
        10 => {
            let link_faults = LinkFaults {
                delay_min: 100,
                delay_max: rng.random_range(400..8_000),
                loss_permille: rng.random_range(0..150),
                double_permille: rng.random_range(0..100),
            };
            Action::LinkFaults { link_faults, lasts }
        }
        11 => Action::SlowDisk { node, delay: rng.random_range(500..30_000), lasts },
        12..15 => {
            // All nodes except one, which changes each time.
            let first = rng.random_range(0..NODES);
            let nodes = (first..first + REPLICAS).map(|node| node % NODES);
            Action::Retarget { group, nodes: nodes.collect() }
        }
        15 => Action::Campaign { group, pick: rng.random_range(0..NODES) },
        _ => Action::Transfer { group, pick: rng.random_range(0..NODES) },
    }
}
