//! The disasters of a round.

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

pub(super) const NODES: usize = 3;
/// Longer than records and committed offsets are retained.
pub const MONTH_MS: i64 = 30 * 86_400_000;

/// One round.
#[derive(Clone, Debug)]
pub struct Schedule {
    pub seed: u64,
    /// There is a topic for each number of replicas from this one to three. `vltava cluster status` can only
    /// say "No problems" if it is three.
    pub replicas_min: usize,
    /// The node that keeps its volume, its metadata, its write-ahead files and its file `version`. Without
    /// such a node, no remedy leads back to the same cluster.
    pub survivor: usize,
    /// The operator begins after the last fault of each.
    pub disasters: Vec<Vec<Fault>>,
}

/// A fault lasts until the operator ends it. After each, the clients write what they can.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// SIGTERM.
    Stop { node: usize },
    /// SIGKILL.
    Kill { node: usize },
    /// The node restarts with whatever its disk has by now.
    Restart { node: usize },
    /// One bit changes. `choice` selects the file, the byte and the bit.
    Flip { node: usize, target: Target, choice: u64 },
    /// The node restarts with an empty directory, and its volume returns later.
    Unmount { node: usize },
    /// The node restarts with an empty directory, and its volume never returns.
    LoseDisk { node: usize },
    /// The node restarts with a wrong clock. With `jumps`, the clock changes without a restart.
    Clock { node: usize, ahead_ms: i64, jumps: bool },
    /// The node restarts with other addresses for its peers and its clients.
    Move { node: usize },
}

/// Where a bit changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// The value of a client's record.
    Value,
    /// Any byte of a segment of a topic, including the internal topics.
    Segment,
    Index,
    /// Any other file of a replica.
    SideFile,
    ScrubFile,
    /// A segment of the cluster's metadata.
    Metadata,
    WriteAhead,
    Version,
    /// Any file outside the replicas and the write-ahead files, such as a cache.
    NodeFile,
}

impl Schedule {
    /// Disasters with at least `faults` faults in all.
    pub fn new(seed: u64, faults: usize) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let survivor = random.random_range(1..=NODES);
        let replicas_min = if random.random_bool(0.3) { NODES } else { 1 };
        let mut disasters: Vec<Vec<Fault>> = Vec::new();
        while disasters.iter().map(Vec::len).sum::<usize>() < faults {
            // The time of a majority counts as correct, so only one clock is wrong at once.
            let wrong_clock = random.random_range(1..=NODES);
            let count: usize = random.random_range(2..=6);
            disasters.push((0..count).map(|_| fault(&mut random, survivor, wrong_clock)).collect());
        }
        Self { seed, replicas_min, survivor, disasters }
    }
}

fn fault(random: &mut ChaCha8Rng, survivor: usize, wrong_clock: usize) -> Fault {
    let node = random.random_range(1..=NODES);
    let victim = (survivor + random.random_range(0..NODES - 1)) % NODES + 1;
    let ahead_ms = if random.random_bool(0.5) { MONTH_MS } else { -MONTH_MS };
    let (choice, jumps): (u64, bool) = (random.random(), random.random());
    let flip = |node, target| Fault::Flip { node, target, choice };
    let faults = [
        Fault::Stop { node },
        Fault::Kill { node },
        Fault::Restart { node },
        Fault::Unmount { node: victim },
        Fault::LoseDisk { node: victim },
        Fault::Clock { node: wrong_clock, ahead_ms, jumps },
        Fault::Move { node },
        flip(node, Target::Value),
        flip(node, Target::Segment),
        flip(node, Target::Index),
        flip(node, Target::SideFile),
        flip(node, Target::ScrubFile),
        flip(victim, Target::Metadata),
        flip(victim, Target::WriteAhead),
        flip(victim, Target::Version),
        flip(victim, Target::NodeFile),
    ];
    *faults.choose(random).expect("there are faults")
}
