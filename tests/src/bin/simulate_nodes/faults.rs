//! The faults, and the schedule of them that a seed determines.

use std::time::Duration;

use crate::history::Random;
use crate::network::LinkFault;
use crate::panics::PanicPlan;
use crate::system;
use crate::world::{CLIENTS, World, ip, node_id};

/// Something that happens to the machine of one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    Crash,
    PowerCut,
    Stop,
    Suspension,
    /// No flush round begins.
    StalledFlusher,
    /// Its background services keep panicking.
    Panics,
    /// All its connections break, once.
    Reset,
    /// The links to other nodes are silent in both directions. Clients still reach it.
    Isolation,
    /// The links from it to other nodes are silent.
    SilentOutward,
    /// The links from other nodes to it are silent.
    SilentInward,
    /// Only the link from it to the next node is silent.
    SilentLink,
    /// The links from it to other nodes have this additional latency.
    Slow(Duration),
}

impl Fault {
    pub(crate) fn random(random: &mut Random) -> Self {
        let faults = [
            Self::Crash,
            Self::PowerCut,
            Self::Stop,
            Self::Suspension,
            Self::StalledFlusher,
            Self::Panics,
            Self::Reset,
            Self::Isolation,
            Self::SilentOutward,
            Self::SilentInward,
            Self::SilentLink,
            Self::Slow(random.millis(10..1_500)),
        ];
        faults[random.index(faults.len())]
    }

    pub(crate) fn begin(self, world: &mut World, machine: usize) {
        tracing::info!(node = %node_id(machine), fault = ?self, "a fault begins");
        match self {
            Self::Crash => world.kill(machine),
            Self::PowerCut => world.cut_power(machine),
            Self::Stop => world.stop(machine),
            Self::Reset => {
                let others = (0..world.machines.len()).filter(|other| *other != machine);
                for other in others.chain([CLIENTS]) {
                    world.network.reset(ip(machine), ip(other));
                }
            }
            _ => self.set(world, machine, true),
        }
    }

    /// Starts the node again, unless it is still stopping, or ends the lasting fault.
    pub(crate) fn end(self, world: &mut World, machine: usize) {
        tracing::info!(node = %node_id(machine), fault = ?self, "a fault ends");
        match self {
            Self::Crash | Self::PowerCut | Self::Stop => world.start(machine),
            _ => self.set(world, machine, false),
        }
    }

    fn set(self, world: &mut World, machine: usize, is_active: bool) {
        let nodes = world.machines.len();
        if let Some(running) = &mut world.machines[machine].running {
            match self {
                Self::Suspension => running.process.is_suspended = is_active,
                Self::StalledFlusher => running.process.stall(is_active.then_some("flusher")),
                Self::Panics => {
                    let plan = if is_active { PanicPlan::OneIn(3) } else { PanicPlan::None };
                    running.process.panics().plan.set(plan);
                }
                _ => {}
            }
        }
        for other in (0..nodes).filter(|other| *other != machine) {
            let silent = Some(LinkFault::Silent);
            let (outward, inward) = match self {
                Self::Isolation => (silent, silent),
                Self::SilentOutward => (silent, None),
                Self::SilentLink if other == (machine + 1) % nodes => (silent, None),
                Self::SilentInward => (None, silent),
                Self::Slow(latency) => (Some(LinkFault::Slow(latency)), None),
                _ => (None, None),
            };
            for (from, to, fault) in [(machine, other, outward), (other, machine, inward)] {
                if fault.is_some() {
                    world.network.set_fault(ip(from), ip(to), fault.filter(|_| is_active));
                }
            }
        }
    }
}

/// Applies random faults for `time`, and ends them all. They overlap, and may affect every node at once.
pub(crate) fn inject(world: &mut World, random: &mut Random, time: Duration) -> Result<(), String> {
    let mut events = Vec::new();
    let mut at = Duration::ZERO;
    while at < time {
        let fault = Fault::random(random);
        let nodes = world.machines.len();
        let is_everywhere = random.index(12) == 0;
        let one = random.index(nodes);
        for machine in if is_everywhere { 0..nodes } else { one..one + 1 } {
            let longest_ms = [300, 3_000, 15_000][random.index(3)];
            let end = time.min(at + random.millis(1..longest_ms));
            events.extend([(at, true, fault, machine), (end, false, fault, machine)]);
        }
        at += random.millis(0..5_000);
    }
    events.sort_by_key(|(at, ..)| *at);
    let start = system::now();
    for (at, is_begin, fault, machine) in events {
        world.run_for((start + at).saturating_sub(system::now()))?;
        if is_begin {
            fault.begin(world, machine);
        } else {
            fault.end(world, machine);
        }
    }
    Ok(())
}
