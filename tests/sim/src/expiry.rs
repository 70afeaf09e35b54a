//! Simulates expiry with wrong clocks: for five weeks, clients commit the offsets of new groups and register
//! new transactional ids, and never use them again. One node's clock is days ahead or behind, at its start or
//! after a jump. Meanwhile nodes crash, lose power, are isolated and transfer leadership.
//!
//! Check: by the true time, nothing expires before the end of its retention period. The only exception is the
//! documented one: a node that has not heard a majority, and is behind by less than the period, shortens the
//! period of what it stores by as much.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_coordinator::group::ids::MemberId;
use vltava_coordinator::group::{self, GroupConfig, GroupRequest, GroupShard};
use vltava_coordinator::shard::{CoordinatorShard, Token};
use vltava_coordinator::transaction::request::{InitRequest, TransactionRequest};
use vltava_coordinator::transaction::{IdExpiry, TransactionShard};
use vltava_protocol::ids::{ProducerId, Timestamp};
use vltava_storage::log::Durability;

use self::clocks::{Clocks, DAY_MS};
use crate::checker::{Violation, violated};
use crate::cluster::GroupId;
use crate::coordinators::{Coordinators, Outcome, faults, world};
use crate::coverage::Coverage;
use crate::groups::commits;
use crate::network::Time;
use crate::world::{TICK, World};

mod clocks;

/// Virtual microseconds between two rounds of the coordinators.
const SLICE: Time = TICK / 4;
/// How far the clocks advance in that time.
const SLICE_MS: i64 = 500_000;
const LENGTH: Time = 1_500 * TICK;
const RETENTION_MS: i64 = 7 * DAY_MS;
const CHECK_INTERVAL_MS: i64 = DAY_MS / 4;
/// In one of so many rounds, a partition is checked and gets a new entry.
const VISIT_EVERY: u32 = 30;

/// Runs the history of a seed.
pub fn run(seed: u64) -> Outcome {
    let scenario = faults::plan(seed, LENGTH, 2);
    let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x6578_7079);
    let mut world = world(seed, &[Durability::Fsync; 2], &mut rng);
    for (at, action) in &scenario {
        world.plan(*at, action.clone());
    }
    let mut coverage = Coverage::default();
    let violation = live(&mut world, &mut rng, &mut coverage).err();
    coverage.add(&world.coverage);
    Outcome { steps: world.steps, coverage, violation, scenario }
}

fn live(world: &mut World, rng: &mut ChaCha8Rng, coverage: &mut Coverage) -> Result<(), Violation> {
    let mut clocks = Clocks::new(rng);
    let mut offsets = Partition::<GroupShard>::new(0);
    let mut ids = Partition::<TransactionShard>::new(1);
    while world.now() < LENGTH {
        world.run_until(world.now() + SLICE)?;
        clocks.step(SLICE_MS, world, rng, coverage);
        offsets.step(world, &clocks, rng, coverage)?;
        ids.step(world, &clocks, rng, coverage)?;
    }
    Ok(())
}

/// A coordinator whose entries expire.
trait Expiring: CoordinatorShard {
    /// The event that an entry is gone.
    const EXPIRED: &'static str;

    fn make(seed: u64) -> Self;

    /// The request that stores an entry.
    fn store(name: &str) -> Self::Request;

    /// Whether the committed state has an entry.
    fn has(&self, name: &str) -> bool;
}

impl Expiring for GroupShard {
    const EXPIRED: &'static str = "offset expired";

    fn make(seed: u64) -> Self {
        let config = GroupConfig {
            offsets_retention_ms: RETENTION_MS,
            offsets_retention_check_interval_ms: CHECK_INTERVAL_MS,
            ..GroupConfig::default()
        };
        Self::new(config, seed)
    }

    fn store(name: &str) -> Self::Request {
        let request = commits::request(&BTreeMap::from([(0, 1)]), &MemberId::default(), -1);
        (name.into(), GroupRequest::OffsetCommit(request))
    }

    fn has(&self, name: &str) -> bool {
        self.committed_offsets_of(&group::ids::GroupId::from(name)).next().is_some()
    }
}

impl Expiring for TransactionShard {
    const EXPIRED: &'static str = "transactional id expired";

    fn make(_seed: u64) -> Self {
        Self::new(IdExpiry { after_ms: RETENTION_MS, interval_ms: CHECK_INTERVAL_MS })
    }

    fn store(name: &str) -> Self::Request {
        let init = InitRequest { timeout_ms: 60_000, expected: None, fresh: Some(ProducerId(1)) };
        (name.into(), TransactionRequest::Init(init))
    }

    fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }
}

/// The coordinators of a partition, and what they were asked to store.
struct Partition<S: Expiring> {
    group: GroupId,
    coordinators: Coordinators<S>,
    entries: BTreeMap<String, Entry>,
    requests: u64,
}

struct Entry {
    /// The true time from which it may expire.
    due: Timestamp,
    is_committed: bool,
}

impl<S: Expiring> Partition<S> {
    fn new(group: GroupId) -> Self {
        let coordinators = Coordinators::new(group, S::make);
        Self { group, coordinators, entries: BTreeMap::new(), requests: 0 }
    }

    fn step(
        &mut self,
        world: &mut World,
        clocks: &Clocks,
        rng: &mut ChaCha8Rng,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        self.coordinators.keep(world, rng, coverage);
        self.coordinators.use_clocks(|node| clocks.of(node));
        for id in self.coordinators.ids() {
            self.coordinators.turn(id, world, coverage)?;
        }
        if !rng.random_ratio(1, VISIT_EVERY) {
            return Ok(());
        }
        for id in self.coordinators.leading() {
            let Some(coordinator) = self.coordinators.get(id) else { continue };
            let node = coordinator.node;
            let state = &coordinator.state;
            if state.epoch().is_some_and(|epoch| world.models[self.group].is_newest(epoch)) {
                check(&mut self.entries, state.shard(), clocks.now, coverage)?;
            }
            // The next coordinator renews what a larger error has made overdue.
            let lag_ms = clocks.unnoticed_lag_ms(node);
            let period_ms =
                if lag_ms < RETENTION_MS { RETENTION_MS - lag_ms } else { RETENTION_MS };
            self.requests += 1;
            let name = format!("entry-{}", self.requests);
            self.coordinators.ask(id, Token(self.requests), S::store(&name), world)?;
            let due = Timestamp(clocks.now.0 + period_ms);
            self.entries.insert(name, Entry { due, is_committed: false });
        }
        Ok(())
    }
}

/// Checks that the newest coordinator has every committed entry that is not due.
fn check<S: Expiring>(
    entries: &mut BTreeMap<String, Entry>,
    shard: &S,
    now: Timestamp,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    for (name, entry) in entries {
        let was_committed = std::mem::replace(&mut entry.is_committed, shard.has(name));
        if was_committed && !entry.is_committed {
            let early_ms = entry.due.0 - now.0;
            if early_ms > 0 {
                violated!("{} {early_ms} ms early: {name}", S::EXPIRED);
            }
            coverage.hit(S::EXPIRED);
        }
    }
    Ok(())
}
