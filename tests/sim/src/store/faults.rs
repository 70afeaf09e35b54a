//! The partitions of a history, and what producers, the operator and faults do to them.

use std::ops::Range;

use vltava_remote::coordinator::Command;
use vltava_storage::log::Durability;

use super::executor::Executor;
use super::metadata::Metadata;
use super::site::{Site, State};
use crate::cluster::GroupId;
use crate::coordinators::faults::{NODES, REPLICAS};
use crate::network::{LinkFaults, NodeId, Time};
use crate::plan::Action;
use crate::workload::Acks;
use crate::world::{Setup, TICK, World};

/// How long faults occur.
pub(super) const LENGTH: Time = 200 * TICK;
/// The node of the partition that has one replica.
pub(super) const LONE_NODE: NodeId = NODES - 1;

/// A world without groups.
pub(super) fn empty_world(executor: &Executor, nodes: usize) -> World {
    World::new(Setup {
        nodes,
        groups: Vec::new(),
        segment_bytes: executor.one_of(&[1_000, 2_000, 8_000]),
        wal_bytes: executor.within(16_000..32_000),
        append_bytes_max: executor.within(2_000..8_000),
        write_bytes_max: executor.within(200..4_000),
        seed: executor.random(),
    })
}

/// A world with the groups of a workload, and then these:
///
/// - a table, whose records are compacted and deleted;
/// - a single replica in the page cache, which loses its tail in a power cut;
/// - the metadata;
/// - the topic `scratch`, which is recreated, excluded from backups, and has an unclean election.
pub(super) fn source_world(executor: &Executor, workload_groups: usize) -> (World, Metadata) {
    let mut world = empty_world(executor, NODES);
    for _ in 0..workload_groups {
        world.add_group(&some_nodes(executor), Durability::Fsync);
    }
    let durability = executor.one_of(&[Durability::Fsync, Durability::PageCache]);
    let table = world.add_group(&some_nodes(executor), durability);
    world.add_producer(table, Acks::All);
    let lone = world.add_group(&[LONE_NODE], Durability::PageCache);
    world.add_producer(lone, Acks::Leader);
    let group = world.add_group(&some_nodes(executor), Durability::Fsync);
    create_scratch(executor, &mut world);
    let metadata = Metadata::new(&world, group, false);
    (world, metadata)
}

/// Its group and its producer are the last ones of the world.
pub(super) fn create_scratch(executor: &Executor, world: &mut World) {
    let group = world.add_group(&some_nodes(executor), Durability::Fsync);
    world.add_producer(group, Acks::Leader);
}

pub(super) fn some_nodes(executor: &Executor) -> Vec<NodeId> {
    let first = executor.below(NODES);
    (first..first + REPLICAS).map(|node| node % NODES).collect()
}

/// Produces records and injects faults for [`LENGTH`]. Adds the faults of the world to `scenario`.
pub(super) async fn inject(site: &Site, scenario: &mut Vec<(Time, Action)>) {
    let executor = &*site.executor;
    site.bucket.with(|it| it.fault_permille = executor.one_of(&[0, 4, 15]));
    let ticks_per_fault = executor.one_of(&[12, 25, 60]);
    let is_compacted = executor.one_in(3);
    while executor.now() < LENGTH {
        executor.pass(executor.within(1..2 * TICK)).await;
        site.with(|state| {
            if executor.one_in(40) {
                disturb_backups(site, state);
            }
            let world = state.workload.world();
            let table = state.metadata.group - 2;
            let mut actions = Vec::new();
            actions.extend(work(executor, world, table, is_compacted));
            if executor.one_in(ticks_per_fault) {
                actions.extend(fault(executor, world, 0..table + 1));
            }
            for action in actions {
                scenario.extend(action.is_fault().then(|| (world.now(), action.clone())));
                world.plan(world.now(), action);
            }
        });
    }
}

fn work(executor: &Executor, world: &World, table: GroupId, is_compacted: bool) -> Option<Action> {
    Some(match executor.below(50) {
        0 => Action::DeleteRecords { group: table, permille: executor.one_of(&[200, 600, 1000]) },
        1..7 if is_compacted => {
            let pick = executor.below(REPLICAS);
            let age_ms = executor.one_of(&[0, 600_000]);
            Action::Compact { group: table, pick, keys_max: 20, age_ms }
        }
        30.. => Action::Produce {
            producer: executor.one_of(&[0, 0, 1, world.producers.len() - 1]),
            records: executor.one_of(&[1, 2, 4]),
            value_bytes: executor.one_of(&[0, 20, 100]),
        },
        _ => return None,
    })
}

/// Only the groups in `moving` get other replicas.
pub(super) fn fault(executor: &Executor, world: &World, moving: Range<GroupId>) -> Vec<Action> {
    let (group, pick) = (executor.below(world.cluster.groups.len()), executor.below(NODES));
    let node = world.leader(group).map_or(pick, |(node, ..)| node);
    let seed = executor.random();
    let down = executor.within(1..20) * TICK;
    let lasts = executor.within(10..50) * TICK;
    let action = match executor.below(16) {
        0 => Action::Crash { node, down },
        1 => Action::PowerCut { node, seed, down },
        2 | 3 => Action::PowerCut { node: LONE_NODE, seed, down },
        4 => Action::PowerCutAll { seed, down },
        5 => Action::PowerCutAt { node, ops: executor.within(0..20), seed, down },
        // With a slow clock, a leader notices late that it is deposed.
        6..9 => {
            return vec![
                Action::Isolate { node, lasts },
                Action::Skew { node, tick: 3 * TICK, lasts },
            ];
        }
        9 => {
            let to = (node + 1 + executor.below(NODES - 1)) % NODES;
            Action::Cut { from: node, to, both: executor.one_in(2), lasts }
        }
        10 => {
            let link_faults = LinkFaults {
                delay_min: 100,
                delay_max: 3 * TICK,
                loss_permille: 80,
                double_permille: 50,
            };
            Action::LinkFaults { link_faults, lasts }
        }
        11 => Action::SlowDisk { node, delay: executor.within(500..8 * TICK), lasts },
        12 | 13 => {
            let group = moving.start + executor.below(moving.len());
            Action::Retarget { group, nodes: some_nodes(executor) }
        }
        _ => Action::Transfer { group, pick },
    };
    vec![action]
}

pub(super) fn disturb_backups(site: &Site, state: &mut State) {
    let executor = &*site.executor;
    match executor.below(8) {
        0 => site.bucket.with(|it| it.down_until = executor.now() + executor.within(1..40) * TICK),
        1 => {
            executor.hit("wrong wall clock");
            site.bucket.with(|it| it.checker.has_wrong_clocks = true);
            let retention_ms = site.config.settings.retention_ms;
            state
                .clock_errors_ms
                .fill_with(|| executor.one_of(&[-100_i64, -1, 0, 1, 100]) * retention_ms);
        }
        2 => {
            executor.hit("topic recreated");
            create_scratch(executor, state.workload.world());
        }
        3 => state.metadata.saves_scratch = !state.metadata.saves_scratch,
        4 | 5 => {
            let transfer =
                Action::Transfer { group: state.metadata.group, pick: executor.below(NODES) };
            state.workload.world().plan(executor.now(), transfer);
        }
        _ if !site.config.has_backups() => {}
        _ => _ = state.handle.submit(executor.one_of(&[Command::Point, Command::Full])),
    }
}
