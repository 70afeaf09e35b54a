//! The clocks of the nodes. One machine has a wrong time, which changes now and then.
//!
//! Each broker has the product's [`Clock`], and corrects it with [`compare_clocks`]. It learns the time of
//! each other node after a random delay, whatever the state of their link, and never forgets it.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use vltava_base::clock::Clock;
use vltava_node::peers::clocks::compare_clocks;
use vltava_protocol::ids::{self, Timestamp};

use crate::coordinators::boot_of;
use crate::coordinators::faults::NODES;
use crate::coverage::Coverage;
use crate::network::NodeId;
use crate::world::World;

pub(super) const DAY_MS: i64 = 86_400_000;
/// How many days a clock may be ahead: less than the retention period, and more.
const ERRORS: [i64; 7] = [-30, -5, -3, 0, 3, 5, 30];
/// In one of so many steps, the wrong clock changes.
const JUMP_EVERY: u32 = 600;
/// In one of so many steps, a broker learns the time of a certain other one.
const REPORT_EVERY: u32 = 60;

pub(super) struct Clocks {
    /// The true time.
    pub(super) now: Timestamp,
    /// The node whose clock may be wrong.
    wrong: NodeId,
    /// How far that clock is ahead.
    error_ms: i64,
    /// The brokers that are running.
    brokers: BTreeMap<NodeId, Broker>,
}

struct Broker {
    boot: u64,
    clock: Arc<Clock>,
    /// How far each machine was ahead of the steady clock at its last report.
    reports: BTreeMap<ids::NodeId, i64>,
    /// Whether it has known two correct clocks at once.
    has_heard_majority: bool,
}

impl Clocks {
    pub(super) fn new(rng: &mut ChaCha8Rng) -> Self {
        Self {
            now: Timestamp(20_000 * DAY_MS),
            wrong: rng.random_range(0..NODES),
            error_ms: error_ms(rng),
            brokers: BTreeMap::new(),
        }
    }

    /// The clock of a broker that was running at the last [step](Self::step).
    pub(super) fn of(&self, node: NodeId) -> Arc<Clock> {
        Arc::clone(&self.brokers[&node].clock)
    }

    /// How far a broker is behind without being able to know it.
    pub(super) fn unnoticed_lag_ms(&self, node: NodeId) -> i64 {
        let broker = &self.brokers[&node];
        if broker.has_heard_majority { 0 } else { (self.now.0 - broker.clock.steady().0).max(0) }
    }

    /// Lets time pass, and the brokers compare their clocks.
    pub(super) fn step(
        &mut self,
        ms: i64,
        world: &World,
        rng: &mut ChaCha8Rng,
        coverage: &mut Coverage,
    ) {
        self.now = Timestamp(self.now.0 + ms);
        self.brokers.retain(|node, broker| boot_of(world, *node) == Some(broker.boot));
        for broker in self.brokers.values() {
            broker.clock.advance(ms);
        }
        if rng.random_ratio(1, JUMP_EVERY) {
            let before_ms = std::mem::replace(&mut self.error_ms, error_ms(rng));
            if let Some(broker) = self.brokers.get(&self.wrong) {
                coverage.hit("clock set while its node runs");
                broker.clock.jump(self.error_ms - before_ms);
            }
        }
        self.start_brokers(world, coverage);
        self.compare(rng);
    }

    fn start_brokers(&mut self, world: &World, coverage: &mut Coverage) {
        for node in 0..NODES {
            let Some(boot) = boot_of(world, node) else { continue };
            let ahead_ms = if node == self.wrong { self.error_ms } else { 0 };
            let machine = Timestamp(self.now.0 + ahead_ms);
            self.brokers.entry(node).or_insert_with(|| {
                if ahead_ms != 0 {
                    coverage.hit("node started with a wrong clock");
                }
                let clock = Arc::new(Clock::simulated(machine));
                Broker { boot, clock, reports: BTreeMap::new(), has_heard_majority: false }
            });
        }
    }

    fn compare(&mut self, rng: &mut ChaCha8Rng) {
        let id = |node: NodeId| ids::NodeId(node as i32);
        let machines = self.brokers.iter().map(|(node, broker)| (*node, broker.clock.machine()));
        let machines: Vec<_> = machines.collect();
        for (node, broker) in &mut self.brokers {
            let steady = broker.clock.steady();
            for (other, machine) in &machines {
                if other == node || rng.random_ratio(1, REPORT_EVERY) {
                    broker.reports.insert(id(*other), machine.0 - steady.0);
                }
            }
            compare_clocks(&broker.clock, id(*node), &broker.reports, true);
            let correct_ms = self.now.0 - steady.0;
            let correct = broker.reports.values().filter(|ahead_ms| **ahead_ms == correct_ms);
            broker.has_heard_majority |= correct.count() > 1;
        }
    }
}

fn error_ms(rng: &mut ChaCha8Rng) -> i64 {
    let choice: usize = rng.random_range(0..ERRORS.len());
    ERRORS[choice] * DAY_MS
}
