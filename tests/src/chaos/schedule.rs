//! The steps of a round. They depend only on the seed, but their timing differs from run to run.

use std::ops::RangeInclusive;

use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::harness::Release;
use crate::stalled_disk::{DiskCall, Wait};

/// The replicas of a partition, if there are enough nodes.
pub const REPLICAS: usize = 3;
/// The most nodes of a cluster.
pub const NODES_MAX: usize = 5;
const PAUSE_MS: RangeInclusive<u64> = 0..=3_000;
/// The backlog of each partition in a step that is drawn. Together they far exceed a small `memory.bytes`.
const BACKLOG_MEBIBYTES: usize = 128;
/// How long disks stall. The shortest stall makes them count as stalled.
const STALL_SECONDS: RangeInclusive<u64> = 20..=90;
/// The delay of each call to a disk that is slow.
const STALL_DELAY_MS: RangeInclusive<u64> = 4_000..=8_000;
/// The producers that are leaked, counted once per partition. A small node keeps about 260,000.
const LEAK_THOUSANDS: RangeInclusive<usize> = 10..=400;
/// How many steps are drawn to find one that was asked for.
const SEARCH_STEPS_MAX: usize = 1_000_000;
/// The steps that are drawn between two restores.
const STEPS_PER_RESTORE: usize = 4;

/// How the number of nodes changes in a round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Layout {
    /// One node grows to five, and these shrink to one, which need not be the first.
    FromOne,
    /// Three nodes grow to five, and shrink to the first three again, whose links can be cut.
    FromThree,
    /// This many nodes found the cluster, and none joins or leaves.
    Fixed(usize),
}

/// Something that happens to nodes. All of them run again afterwards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// SIGKILL.
    Kill {
        node: usize,
        ms: u64,
    },
    /// SIGKILL for the node that leads the most partitions. The others must continue without it.
    KillLeader,
    KillTwo {
        nodes: [usize; 2],
        ms: u64,
    },
    KillAll,
    /// SIGTERM.
    Terminate {
        node: usize,
        ms: u64,
    },
    /// SIGSTOP.
    Suspend {
        node: usize,
        ms: u64,
    },
    /// The node loses its disk.
    Wipe {
        node: usize,
    },
    /// The connections of other nodes to this one lose everything.
    CutInbound {
        node: usize,
        ms: u64,
    },
    /// All other nodes are down for so long that `vltava doctor` has to name the problem.
    Outage {
        survivor: usize,
    },
}

/// The calls of one kind wait, on one disk or on all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskStall {
    pub disks: Disks,
    pub calls: DiskCall,
    pub wait: Wait,
    pub seconds: u64,
}

/// The disks that stall.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disks {
    /// Every partition has a majority without this node.
    One {
        node: usize,
    },
    All,
}

/// Something that the operator does over the network. `choice` selects among topics, settings or nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Command {
    /// Assigns all partitions to other nodes, with up to three replicas.
    Move {
        choice: u16,
    },
    AddPartitions,
    Configure {
        choice: u16,
    },
    RecreateTopics,
    BalanceLeaders,
    /// Adds a secret, and retires the old one.
    ChangeSecret,
    /// Raises the cluster version.
    Finalize,
    Drain {
        node: usize,
    },
    Undrain {
        node: usize,
    },
}

/// One step of a round. A fault in a step of the operator happens at the same time as the command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    Fault(Fault),
    Command(Command, Option<Fault>),
    RollingRestart,
    /// A byte changes in one replica of a new partition, which must be repaired. Replica 0 usually leads.
    Damage {
        replica: usize,
        fault: Option<Fault>,
    },
    /// The node is stopped while six new partitions get this much each. The fault is during its catch-up.
    Backlog {
        node: usize,
        mebibytes: usize,
        fault: Option<Fault>,
    },
    StallDisk(DiskStall),
    /// A client leaks so many producers, counted once per partition. The fault follows.
    LeakProducers {
        thousands: usize,
        fault: Option<Fault>,
    },
    DrainAndUndrain {
        node: usize,
        fault: Option<Fault>,
    },
    /// The node is stopped with SIGTERM, and starts as the newer release.
    Upgrade {
        node: usize,
    },
    /// The node is killed, and starts as the release with which the round began.
    RollBack {
        node: usize,
    },
    /// The same, but it must reject its directory, and starts as the newer release again.
    RejectedRollBack {
        node: usize,
    },
    /// The cluster gets dialect 3, and the nodes restart with the settings that the older release lacks. The
    /// workloads that need these start, and the others continue.
    UseNewFeatures,
    /// The store is gone for a while.
    StoreOutage {
        fault: Option<Fault>,
    },
    /// All nodes and their directories are destroyed. A new cluster of `nodes` nodes restores the complete
    /// point that `choice` selects, and has the fault meanwhile.
    Restore {
        nodes: usize,
        choice: u16,
        fault: Option<Fault>,
    },
    /// The node with the next id joins.
    Grow,
    /// A node is drained and removed.
    Shrink {
        node: usize,
        fault: Option<Fault>,
    },
}

/// A round.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Schedule {
    pub seed: u64,
    pub layout: Layout,
    /// The release that the nodes run at first.
    pub release: Release,
    pub steps: Vec<Step>,
    /// Whether topics are tiered. The store is then an S3 server.
    pub is_tiered: bool,
}

impl Schedule {
    /// Draws `count` steps, besides those that add and remove nodes. An even seed starts with three nodes.
    pub fn new(seed: u64, count: usize) -> Self {
        let layout = if seed.is_multiple_of(2) { Layout::FromThree } else { Layout::FromOne };
        let mut planner = Planner::new(seed, layout);
        let resizes = 2 * (NODES_MAX - layout.founders());
        for stage in 0..=resizes {
            let until = |stage| count * stage / (resizes + 1);
            (until(stage)..until(stage + 1)).for_each(|_| planner.draw());
            if stage < resizes / 2 {
                planner.grow();
            } else if stage < resizes {
                planner.shrink();
            }
        }
        Self { seed, layout, release: Release::Current, steps: planner.steps, is_tiered: false }
    }

    /// Upgrades three nodes, kills them, rolls them back, upgrades them again, and finalizes. Draws `count`
    /// other steps in between. The nodes begin with a real release if the environment names its binary.
    pub fn upgrade(seed: u64, count: usize) -> Self {
        let release = Release::newest_real().unwrap_or(Release::Current);
        let mut planner = Planner::new(seed, Layout::FromThree);
        let mut fixed = planner.for_each_node(|node| Step::Upgrade { node });
        fixed.push(Step::Fault(Fault::KillAll));
        fixed.extend(planner.for_each_node(|node| Step::RollBack { node }));
        fixed.extend(planner.for_each_node(|node| Step::Upgrade { node }));
        fixed.push(Step::Command(Command::Finalize, planner.fault()));
        fixed.push(Step::RejectedRollBack { node: planner.node() });
        fixed.extend((release != Release::Current).then_some(Step::UseNewFeatures));
        for (stage, step) in fixed.iter().enumerate() {
            planner.steps.push(*step);
            let until = |stage| count * stage / fixed.len();
            (until(stage)..until(stage + 1)).for_each(|_| planner.draw());
        }
        Self { seed, layout: planner.layout, release, steps: planner.steps, is_tiered: false }
    }

    /// Begins with a restore of three nodes, and draws `count` other steps with more restores in between.
    pub fn restores(seed: u64, count: usize) -> Self {
        let layout = Layout::Fixed(REPLICAS);
        let mut planner = Planner::new(seed, layout);
        planner.restore();
        for drawn in 1..=count {
            planner.draw();
            if drawn.is_multiple_of(STEPS_PER_RESTORE) {
                planner.restore();
            } else if !planner.is_redundant && planner.members.len() >= REPLICAS {
                let step = planner.move_partitions();
                planner.steps.push(step);
            }
        }
        Self { seed, layout, release: Release::Current, steps: planner.steps, is_tiered: false }
    }

    /// Has one step on three nodes for each pattern: the first one drawn whose description, as a round prints
    /// it, contains all parts of the pattern. Commas separate the parts.
    ///
    /// Errors: a pattern that no step has.
    pub fn matching(seed: u64, patterns: &[String]) -> Result<Self, String> {
        let layout = Layout::Fixed(REPLICAS);
        let mut planner = Planner::new(seed, layout);
        let find = |pattern: &String| {
            let is_wanted = |step: &Step| {
                let description = format!("{step:?}");
                pattern.split(',').all(|part| description.contains(part))
            };
            let mut drawn = (0..SEARCH_STEPS_MAX).filter_map(|_| {
                planner.draw();
                planner.steps.pop()
            });
            drawn.find(is_wanted).ok_or_else(|| format!("no step matches {pattern:?}"))
        };
        let steps = patterns.iter().map(find).collect::<Result<_, _>>()?;
        Ok(Self { seed, layout, release: Release::Current, steps, is_tiered: false })
    }

    /// Adds tiering, and lets every second fault happen during an outage of the store.
    #[must_use]
    pub fn tiered(mut self) -> Self {
        // The two exceptions check the progress of readers, which may need the store.
        let faults = self.steps.iter_mut().filter_map(|step| match *step {
            Step::Fault(fault) if !matches!(fault, Fault::KillLeader | Fault::Outage { .. }) => {
                Some((step, fault))
            }
            _ => None,
        });
        for (step, fault) in faults.step_by(2) {
            *step = Step::StoreOutage { fault: Some(fault) };
        }
        Self { is_tiered: true, ..self }
    }

    /// The highest node id in the round.
    pub fn node_id_max(&self) -> usize {
        self.steps.iter().fold(self.layout.founders(), |highest, step| match step {
            Step::Grow => highest + 1,
            Step::Restore { nodes, .. } => highest.max(*nodes),
            _ => highest,
        })
    }
}

impl Layout {
    /// The number of nodes that found the cluster.
    pub fn founders(self) -> usize {
        match self {
            Self::FromOne => 1,
            Self::FromThree => REPLICAS,
            Self::Fixed(nodes) => nodes,
        }
    }

    /// The number of the first nodes that are behind a proxy. They are never removed. A node that joins
    /// cannot be behind one: it has no address for the others but the one at which it listens.
    pub fn proxied(self) -> usize {
        if self.founders() > 1 { self.founders() } else { 0 }
    }
}

/// Makes a step, unless the cluster cannot take it now.
type Card = fn(&mut Planner) -> Option<Step>;

/// The faults that may also happen during a command.
const SHORT_FAULTS: [fn(&mut Planner) -> Option<Fault>; 6] = [
    |it| Some(Fault::Kill { node: it.node(), ms: it.pause_ms() }),
    |it| {
        Some(Fault::KillTwo { nodes: it.members.sample_array(&mut it.random)?, ms: it.pause_ms() })
    },
    |_| Some(Fault::KillAll),
    |it| Some(Fault::Terminate { node: it.node(), ms: it.pause_ms() }),
    |it| Some(Fault::Suspend { node: it.node(), ms: 3 * it.pause_ms() }),
    |it| {
        let node = *it.members[..it.layout.proxied()].choose(&mut it.random)?;
        Some(Fault::CutInbound { node, ms: 3 * it.pause_ms() })
    },
];

const CARDS: [Card; 25] = [
    |it| SHORT_FAULTS[0](it).map(Step::Fault),
    |it| SHORT_FAULTS[1](it).map(Step::Fault),
    |it| SHORT_FAULTS[2](it).map(Step::Fault),
    |it| SHORT_FAULTS[3](it).map(Step::Fault),
    |it| SHORT_FAULTS[4](it).map(Step::Fault),
    |it| SHORT_FAULTS[5](it).map(Step::Fault),
    |it| it.is_redundant.then_some(Step::Fault(Fault::KillLeader)),
    |it| it.is_redundant.then(|| Step::Fault(Fault::Wipe { node: it.node() })),
    |it| (it.members.len() > 1).then(|| Step::Fault(Fault::Outage { survivor: it.node() })),
    |it| (it.members.len() > 1).then(|| it.move_partitions()),
    |it| Some(Step::Command(Command::AddPartitions, it.fault())),
    |it| Some(Step::Command(Command::Configure { choice: it.random.random() }, it.fault())),
    |it| Some(Step::Command(Command::RecreateTopics, it.fault())),
    |it| Some(Step::Command(Command::RecreateTopics, it.fault())),
    |it| (it.members.len() > 1).then(|| Step::Command(Command::BalanceLeaders, it.fault())),
    |it| Some(Step::Command(Command::ChangeSecret, it.fault())),
    |_| Some(Step::RollingRestart),
    |it| Some(Step::StoreOutage { fault: it.fault() }),
    Planner::damage,
    Planner::backlog,
    |it| {
        let node = it.node();
        it.is_redundant.then(|| it.stall(Disks::One { node }))
    },
    |it| Some(it.stall(Disks::All)),
    |it| {
        Some(Step::LeakProducers {
            thousands: it.random.random_range(LEAK_THOUSANDS),
            fault: it.fault(),
        })
    },
    Planner::drain,
    Planner::drain,
];

struct Planner {
    random: ChaCha8Rng,
    layout: Layout,
    members: Vec<usize>,
    /// Whether every partition has three replicas, or is getting them.
    is_redundant: bool,
    /// Cards are drawn without replacement, so that a short round has many kinds of steps.
    deck: Vec<Card>,
    steps: Vec<Step>,
}

impl Planner {
    fn new(seed: u64, layout: Layout) -> Self {
        Self {
            random: ChaCha8Rng::seed_from_u64(seed),
            layout,
            members: (1..=layout.founders()).collect(),
            is_redundant: layout.founders() >= REPLICAS,
            deck: Vec::new(),
            steps: Vec::new(),
        }
    }

    /// One step for each node, in a random order.
    fn for_each_node(&mut self, step: fn(usize) -> Step) -> Vec<Step> {
        let mut nodes = self.members.clone();
        nodes.shuffle(&mut self.random);
        nodes.into_iter().map(step).collect()
    }

    fn draw(&mut self) {
        loop {
            for at in 0..self.deck.len() {
                if let Some(step) = self.deck[at](self) {
                    self.deck.remove(at);
                    return self.steps.push(step);
                }
            }
            self.deck = CARDS.to_vec();
            self.deck.shuffle(&mut self.random);
        }
    }

    fn grow(&mut self) {
        self.members.push(self.members.len() + 1);
        self.steps.push(Step::Grow);
        // Topics keep their single replica until the operator moves them.
        if !self.is_redundant && self.members.len() > REPLICAS {
            let step = self.move_partitions();
            self.steps.push(step);
        }
    }

    fn shrink(&mut self) {
        let removable = &self.members[self.layout.proxied()..];
        let node = *removable.choose(&mut self.random).expect("a node has joined");
        let fault = self.fault();
        self.members.retain(|member| *member != node);
        self.is_redundant &= self.members.len() >= REPLICAS;
        self.steps.push(Step::Shrink { node, fault });
    }

    fn restore(&mut self) {
        let nodes =
            (self.members.len() + self.random.random_range(0..NODES_MAX - 1)) % NODES_MAX + 1;
        self.layout = Layout::Fixed(nodes);
        self.members = (1..=nodes).collect();
        // Topics from a small cluster may have fewer replicas, and the point may precede their next move.
        let is_small =
            |step: &Step| matches!(step, Step::Restore { nodes, .. } if *nodes < REPLICAS);
        let fault = if self.steps.is_empty() { None } else { self.fault() };
        self.steps.push(Step::Restore { nodes, choice: self.random.random(), fault });
        self.is_redundant = !self.steps.iter().any(is_small);
    }

    fn move_partitions(&mut self) -> Step {
        self.is_redundant = self.members.len() >= REPLICAS;
        Step::Command(Command::Move { choice: self.random.random() }, self.fault())
    }

    fn damage(&mut self) -> Option<Step> {
        let replica = self.random.random_range(0..REPLICAS);
        self.is_redundant.then(|| Step::Damage { replica, fault: self.fault() })
    }

    fn backlog(&mut self) -> Option<Step> {
        let mebibytes = BACKLOG_MEBIBYTES;
        // Even nodes have little memory, so one of them must be among the leaders.
        let odd: Vec<_> = self.members.iter().copied().filter(|node| node % 2 == 1).collect();
        let node = *odd.choose(&mut self.random).filter(|_| self.is_redundant)?;
        Some(Step::Backlog { node, mebibytes, fault: self.fault() })
    }

    fn stall(&mut self, disks: Disks) -> Step {
        let kinds = [DiskCall::Sync, DiskCall::Write, DiskCall::Read];
        let calls = *kinds.choose(&mut self.random).expect("there are kinds");
        let ms = self.random.random_range(STALL_DELAY_MS);
        let wait = if self.random.random() { Wait::Block } else { Wait::Delay { ms } };
        let seconds = self.random.random_range(STALL_SECONDS);
        Step::StallDisk(DiskStall { disks, calls, wait, seconds })
    }

    fn drain(&mut self) -> Option<Step> {
        let is_possible = self.members.len() > 1;
        is_possible.then(|| Step::DrainAndUndrain { node: self.node(), fault: self.fault() })
    }

    /// The fault during a command; half of them have none.
    fn fault(&mut self) -> Option<Fault> {
        let make = SHORT_FAULTS.get(self.random.random_range(0..2 * SHORT_FAULTS.len()))?;
        make(self)
    }

    fn node(&mut self) -> usize {
        *self.members.choose(&mut self.random).expect("a cluster has a node")
    }

    fn pause_ms(&mut self) -> u64 {
        self.random.random_range(PAUSE_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_gives_the_same_steps() {
        assert_eq!(Schedule::new(7, 20), Schedule::new(7, 20));
        assert_ne!(Schedule::new(7, 20).steps, Schedule::new(9, 20).steps);
    }

    #[test]
    fn cluster_grows_to_five_and_back_and_loses_no_single_copy() {
        for seed in 0..200 {
            let Schedule { layout, steps, .. } = Schedule::new(seed, 30);
            let founders = layout.founders();
            let mut members: Vec<_> = (1..=founders).collect();
            let (mut most, mut replicas) = (founders, founders);
            for step in steps {
                match step {
                    Step::Grow => members.push(members.len() + 1),
                    Step::Shrink { node, .. } => members.retain(|member| *member != node),
                    Step::Command(Command::Move { .. }, _) => replicas = REPLICAS,
                    Step::Fault(Fault::Wipe { node }) => {
                        assert!(replicas == REPLICAS && members.contains(&node), "seed {seed}");
                    }
                    _ => {}
                }
                most = most.max(members.len());
                replicas = replicas.min(members.len());
            }
            assert_eq!((most, members.len()), (NODES_MAX, founders), "seed {seed}");
        }
    }

    #[test]
    fn each_restore_changes_the_number_of_nodes() {
        for seed in 0..200 {
            let mut sizes = vec![REPLICAS];
            for step in Schedule::restores(seed, 18).steps {
                if let Step::Restore { nodes, .. } = step {
                    assert!(nodes <= NODES_MAX && sizes.last() != Some(&nodes), "seed {seed}");
                    sizes.push(nodes);
                }
            }
            assert_eq!(sizes.len(), 6);
        }
    }
}
