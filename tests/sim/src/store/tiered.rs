//! Simulates a tiered topic, with the same cluster, store and faults. Every fourth history has backups.
//!
//! Checks: every replica serves each committed record from its log start on, and no aborted one, or reports
//! an object that is really lost; so does a restored cluster, before and after it has copied the objects; no
//! object is deleted that an index or a point needs; without topics and points, no object remains; no
//! replica deletes the records of an object that is known to be bad, and one that has them uploads it again.
//!
//! **Modeled:** the loops of a node that start uploads and retention, and the coordinator of transactions.
//! The only groups are the metadata and the lives of the topic, so that a history takes little CPU time.

use std::sync::Arc;

use vltava_protocol::ids::Offset;
use vltava_remote::agent::Host;
use vltava_remote::cluster::Settings;
use vltava_remote::upload::Leader;
use vltava_remote::{names, upkeep};
use vltava_storage::log::Durability;
use vltava_storage::remote_index::RemoteSegment;

use super::bucket::{Bucket, Delays};
use super::executor::Executor;
use super::faults::{LONE_NODE, disturb_backups, empty_world, fault, some_nodes};
use super::metadata::Metadata;
use super::site::{Config, Site};
use super::tiers::{Local, Tiering, is_intact, lineage, report};
use super::{adversary, keys, node, outcome_of};
use crate::checker::Violation;
use crate::cluster::GroupId;
use crate::coordinators::Outcome;
use crate::coordinators::faults::NODES;
use crate::network::Time;
use crate::plan::Action;
use crate::workload::Acks;
use crate::world::{TICK, World};

mod clients;
mod ending;

/// How long faults occur.
const LENGTH: Time = 100 * TICK;
/// A new coordinator deletes nothing until all these delays have passed, so they are short.
const DELAYS: Delays = Delays { slow: 2 * TICK, late: 15 * TICK, stale: 3 * TICK };

/// Runs the history of a seed.
pub fn run(seed: u64) -> Outcome {
    let executor = Executor::new(seed);
    let mut world = empty_world(&executor, NODES);
    world.setup.segment_bytes = executor.one_of(&[700, 2_000]);
    let group = world.add_group(&some_nodes(&executor), Durability::Fsync);
    let nodes = if executor.one_in(5) { vec![LONE_NODE] } else { some_nodes(&executor) };
    let durability = if executor.one_in(3) { Durability::PageCache } else { Durability::Fsync };
    let scratch = world.add_group(&nodes, durability);
    world.add_producer(scratch, Acks::Leader);
    let config = config_of(&executor, seed);
    let metadata = Metadata::new(&world, group, true);
    let site = Site::new(Bucket::new(executor, DELAYS), config, Box::new(world), metadata);
    keys::plan(&site, seed, LENGTH / 2);
    outcome_of(&site, run_history)
}

fn config_of(executor: &Executor, seed: u64) -> Config {
    let config = Config::random(executor, seed, &[1, 10], DELAYS);
    let tick_ms = TICK as i64 * config.pace;
    let (local_ms, local_bytes) = executor.one_of(&[(-1, 0), (-1, 2_500), (8 * tick_ms, -1)]);
    let tiering = Tiering {
        object_bytes: executor.one_of(&[700, 1_500]),
        segment_ms: 6 * tick_ms,
        local_ms,
        local_bytes,
        cache_bytes: executor.one_of(&[4_000, 50_000]),
    };
    let interval_ms = if seed.is_multiple_of(4) { config.settings.interval_ms } else { 0 };
    Config {
        settings: Settings { interval_ms, ..config.settings },
        tiering: Some(tiering),
        ..config
    }
}

fn run_history(site: &Arc<Site>, scenario: &mut Vec<(Time, Action)>) -> Result<(), Violation> {
    let executor = &site.executor;
    executor.spawn(Box::pin(node::serve(site.clone())));
    executor.block_on(async {
        inject(site, scenario).await?;
        ending::run(site).await
    })?;
    site.world(|world| executor.coverage.lock().add(&world.coverage));
    executor.block_on(adversary::attack(site))?;
    executor.block_on(ending::restore(site))
}

/// The group of the topic's newest life.
fn scratch(world: &World) -> GroupId {
    world.models.len() - 1
}

/// Writes, reads and injects faults for [`LENGTH`]. Adds the faults of the world to `scenario`.
async fn inject(site: &Arc<Site>, scenario: &mut Vec<(Time, Action)>) -> Result<(), Violation> {
    let executor = &*site.executor;
    site.bucket.with(|it| it.fault_permille = executor.one_of(&[0, 10, 30]));
    let ticks_per_fault = executor.one_of(&[10, 20, 50]);
    let mut pick = 0;
    let mut position = Offset::ZERO;
    while executor.now() < LENGTH {
        executor.pass(executor.within(TICK / 2..3 * TICK / 2)).await;
        let (group, replicas) = site.with(|state| {
            if executor.one_in(50) {
                disturb_backups(site, state);
            }
            let world = state.workload.world();
            if executor.one_in(ticks_per_fault) {
                for action in any_fault(executor, world) {
                    scenario.push((world.now(), action.clone()));
                    world.plan(world.now(), action);
                }
            }
            (scratch(world), Local::all(site, world, scratch(world)))
        });
        if executor.one_in(8) {
            pick = executor.below(NODES);
            position = Offset(executor.within(0..position.0 as u64 + 1) as i64);
        }
        if let Some(replica) = replicas.get(pick % replicas.len().max(1)) {
            position = clients::fetch(replica, position)?;
        }
        if let Some(leader) = Local::leader(site, group) {
            work(site, leader)?;
        }
    }
    Ok(())
}

fn any_fault(executor: &Executor, world: &World) -> Vec<Action> {
    let group = scratch(world);
    if executor.one_in(6) {
        let spare = executor.within(0..3_000);
        let lasts = executor.within(5..30) * TICK;
        return vec![Action::DiskFull { node: executor.below(NODES), spare, lasts }];
    }
    fault(executor, world, group..group + 1)
}

fn work(site: &Site, leader: Local) -> Result<(), Violation> {
    let executor = &site.executor;
    match executor.below(100) {
        0 => site.world(|it| it.delete_records(leader.group, executor.one_of(&[200, 600, 1000]))),
        1..4 => clients::apply_retention(&leader, executor.within(2_000..6_000))?,
        4 | 5 => disturb_object(site, leader),
        75 => {
            let view = leader.view();
            let oldest_local = view.remote.iter_from(view.local_start()).next();
            if let Some(segment) = oldest_local {
                damage_object(site, &leader, segment);
                report(site, leader.key(), segment);
            }
        }
        6..21 => clients::write_in_transaction(&leader),
        21..41 => clients::end_transaction(&leader),
        41..75 => site.world(|world| {
            world.produce(world.producers.len() - 1, executor.one_of(&[1, 2, 4]), 80);
        }),
        _ => {}
    }
    Ok(())
}

/// An object is removed or corrupted, or the operator tries to accept its loss, although it may be intact.
fn disturb_object(site: &Site, leader: Local) {
    let executor = &site.executor;
    let index = leader.view().remote;
    let chosen = index.iter_from(Offset::ZERO).nth(executor.below(index.len().max(1)));
    let Some(segment) = chosen else { return };
    if executor.one_in(2) {
        let stores = lineage(site);
        return leader.process.clone().spawn(Box::pin(async move {
            if upkeep::accept_loss(&leader, &stores, segment.base_offset).await.is_err() {
                leader.process.site.executor.hit("loss not accepted");
            }
        }));
    }
    damage_object(site, &leader, segment);
}

/// Removes or corrupts an object. The cluster does not know that yet.
fn damage_object(site: &Site, replica: &Local, segment: RemoteSegment) {
    let executor = &site.executor;
    let name = names::segment(replica.key(), &segment);
    if is_intact(site, &name) {
        site.with(|it| it.tiers.reports.names.remove(&name));
    }
    site.bucket.with(|state| {
        let Some(mut data) = state.checker.objects.get(&name).map(|it| it.to_vec()) else { return };
        let position = executor.below(data.len());
        data[position] ^= 1;
        state.set(executor.now(), &name, executor.one_in(2).then(|| data.into()));
        state.checker.segments.damaged.insert(name);
    });
}
