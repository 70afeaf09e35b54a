//! Fixed cases of changed bytes in the replicas of one partition, or of the metadata, on three nodes.

use std::time::Duration;

use vltava_client::EARLIEST;
use vltava_metadata::ClusterVersion;
use vltava_metadata::image::OFFSETS_TOPIC;
use vltava_protocol::ids::PartitionIndex;
use vltava_protocol::record::batch::MAGIC_AT;
use vltava_storage::disk::Disk;
use vltava_storage::paths::replica_dir;

use crate::case::Case;
use crate::checks::{self, RECOVERY_MAX};
use crate::disks::{self, Batch, CONSUMER_LAG, await_intact};
use crate::groups;
use crate::history::Random;
use crate::operator::{self, reassign};
use crate::workload::{PARTITIONS, TOPIC};
use crate::world::{World, node_id};

/// At the first cluster version, only whole replicas are replaced.
pub(crate) const CASES: &[Case] = &[
    Case::new("two damaged replicas are refilled from the third", two_damaged)
        .scrubbed()
        .at(ClusterVersion::FIRST),
    Case::new("replicas stay in service if all are damaged", all_damaged).scrubbed(),
    Case::new("damaged replicas fill a new disk after their repair", damaged_sources),
    Case::new("empty directory does not replace the partner of a damaged replica", damaged_partner),
    Case::new("move to a damaged replica waits for its repair", damaged_target)
        .scrubbed()
        .at(ClusterVersion::FIRST),
    Case::new("move that only removes replicas first repairs unknown damage", unknown_damage),
    Case::new("move that only removes replicas first replaces a deleted segment", deleted_segment),
    Case::new("move that damage blocks can be canceled", blocked_move).scrubbed(),
    Case::new("damage that hides the first offset is repaired", hidden_first_offset),
    Case::new(
        "leader with damaged metadata lets another voter fill a new node",
        damaged_controller,
    )
    .scrubbed(),
    Case::new("follower reports no coordinator problem after its repair", damaged_group_offsets),
];

const PARTITION: PartitionIndex = PARTITIONS[0];
const ALL: [usize; 3] = [0, 1, 2];
/// Long enough for several passes over moves and repairs.
const REPAIR_TIME: Duration = Duration::from_secs(10);

/// Waits until all replicas have some batches that the consumer has read. Returns the leader and the others.
fn filled(world: &mut World) -> Result<[usize; 3], String> {
    world.run_until(RECOVERY_MAX, |world| {
        ALL.into_iter().try_for_each(|it| batch(world, it, 2).map(drop))
    })?;
    world.run_for(CONSUMER_LAG)?;
    let leader = operator::leader(world, PARTITION)?;
    Ok(ALL.map(|step| (leader + step) % ALL.len()))
}

/// The intact batch of the partition with this number.
fn batch(world: &World, machine: usize, number: usize) -> Result<Batch, String> {
    let batches = disks::batches_in_use(world, machine).into_iter();
    let found = batches.filter(|batch| batch.place.0 == PARTITION).nth(number);
    found.ok_or_else(|| format!("node {} has no batch {number}", node_id(machine)))
}

fn damage(world: &World, machine: usize, number: usize) -> Result<Batch, String> {
    batch(world, machine, number).inspect(|batch| batch.flip_value(world, machine))
}

fn await_found(world: &mut World, machine: usize) -> Result<(), String> {
    world.run_until(RECOVERY_MAX, |world| {
        let found =
            operator::replica(world, machine, PARTITION).and_then(|it| it.damaged_records());
        found.map(drop).ok_or_else(|| format!("node {} has not found the damage", node_id(machine)))
    })
}

fn two_damaged(world: &mut World, _: &mut Random) -> Result<(), String> {
    let [leader, second, _] = filled(world)?;
    for damaged in [damage(world, leader, 0)?, damage(world, second, 1)?] {
        await_intact(world, &ALL, damaged.place)?;
    }
    Ok(())
}

/// No replica has the first batch intact, so none can be repaired, and none may be deleted.
fn all_damaged(world: &mut World, _: &mut Random) -> Result<(), String> {
    filled(world)?;
    let damaged = [damage(world, 0, 0)?, damage(world, 1, 0)?, damage(world, 2, 0)?];
    ALL.into_iter().try_for_each(|machine| await_found(world, machine))?;
    world.run_for(REPAIR_TIME)?;
    checks::all_commit(world)?;
    for machine in ALL {
        let replica = operator::replica(world, machine, PARTITION);
        let is_kept = world.machines[machine].disk.tree().contains_key(&damaged[machine].path);
        if !is_kept || replica.is_none_or(|it| it.leadership().is_offline) {
            return Err(format!("the replica of node {} is out of service", node_id(machine)));
        }
    }
    let problem = checks::problem_now(world)?.unwrap_or_default();
    if problem.matches("events-0 are damaged").count() < ALL.len() {
        return Err(format!("the verdict does not name all damaged replicas: {problem}"));
    }
    // One intact copy is enough for all.
    damaged[0].flip_value(world, 0);
    disks::restart(world, 0)?;
    await_intact(world, &ALL, damaged[0].place)
}

/// Nothing reads the damaged batches, except the transfer to the new disk. Neither of the others is intact.
fn damaged_sources(world: &mut World, _: &mut Random) -> Result<(), String> {
    let [leader, wiped, third] = filled(world)?;
    let damaged = [damage(world, leader, 0)?, damage(world, third, 1)?];
    world.replace_disk(wiped);
    world.start(wiped);
    damaged.iter().try_for_each(|it| await_intact(world, &ALL, it.place))
}

/// The node that starts without its volume has the only intact one of two replicas.
fn damaged_partner(world: &mut World, _: &mut Random) -> Result<(), String> {
    let [leader, partner, _] = filled(world)?;
    reassign(world, PARTITION, &[leader, partner])?;
    // The move has verified the leader's log. A verdict is valid for a minute, or until a restart.
    disks::restart(world, leader)?;
    checks::all_commit(world)?;
    disks::stop(world, partner)?;
    let volume = world.replace_disk(partner);
    let damaged = damage(world, leader, 0)?;
    world.start(partner);
    await_found(world, leader)?;
    world.run_for(REPAIR_TIME)?;
    if world.node(partner).is_some() {
        return Err("the empty directory was admitted".to_owned());
    }
    world.replace_disk(partner);
    world.machines[partner].disk = volume;
    world.start(partner);
    await_intact(world, &[leader], damaged.place)?;
    reassign(world, PARTITION, &ALL)
}

fn damaged_target(world: &mut World, _: &mut Random) -> Result<(), String> {
    let [leader, ..] = filled(world)?;
    let damaged = damage(world, leader, 0)?;
    await_found(world, leader)?;
    keep_only(world, leader, &damaged)
}

/// Nothing has read the damaged batch of the follower that remains.
fn unknown_damage(world: &mut World, _: &mut Random) -> Result<(), String> {
    let [_, remaining, _] = filled(world)?;
    let damaged = damage(world, remaining, 0)?;
    keep_only(world, remaining, &damaged)
}

/// The follower that remains can read all batches for as long as it keeps the file open.
fn deleted_segment(world: &mut World, _: &mut Random) -> Result<(), String> {
    let [_, remaining, _] = filled(world)?;
    let deleted = batch(world, remaining, 0)?;
    world.machines[remaining].disk.remove(&deleted.path).map_err(|error| error.to_string())?;
    keep_only(world, remaining, &deleted)
}

/// Reduces the partition to one replica, which must have a batch by then, and gives it three again.
fn keep_only(world: &mut World, machine: usize, batch: &Batch) -> Result<(), String> {
    reassign(world, PARTITION, &[machine])?;
    await_intact(world, &[machine], batch.place)?;
    reassign(world, PARTITION, &ALL)
}

/// The new replica is running, but will never have the batch that could repair the only other one.
fn blocked_move(world: &mut World, _: &mut Random) -> Result<(), String> {
    let [leader, added, _] = filled(world)?;
    reassign(world, PARTITION, &[leader])?;
    let damaged = damage(world, leader, 0)?;
    await_found(world, leader)?;
    let mut client = world.workload();
    let request = async move { operator::request_move(&mut client, PARTITION, &[added]).await };
    world.complete("begin the move", RECOVERY_MAX, request)?;
    world.run_for(REPAIR_TIME)?;
    reassign(world, PARTITION, &[leader])?;
    checks::all_commit(world)?;
    damaged.flip_value(world, leader);
    disks::restart(world, leader)?;
    reassign(world, PARTITION, &ALL)
}

/// A consumer that asks for the first offset does not fetch before it has one.
fn hidden_first_offset(world: &mut World, _: &mut Random) -> Result<(), String> {
    let [leader, ..] = filled(world)?;
    let first = batch(world, leader, 0)?;
    disks::flip(world, leader, &first.path, first.bytes.start + MAGIC_AT as u64);
    let mut consumer = world.workload();
    let asking = async move {
        consumer
            .retry(async |_, client| {
                let topic = client.topic(TOPIC, false).await?;
                client.list_offsets(&topic, &[PARTITION], EARLIEST).await
            })
            .await
    };
    world.complete("get the first offset", RECOVERY_MAX, asking)?;
    await_intact(world, &ALL, first.place)
}

/// The new node becomes ready only if the damaged voter stays until the intact one has filled it.
fn damaged_controller(world: &mut World, _: &mut Random) -> Result<(), String> {
    let metadata =
        |world: &World, it| world.node(it).map(|node| node.controller.group_zero().clone());
    let leads = |it: &usize| metadata(world, *it).is_some_and(|it| it.leadership().is_leader);
    let leader = ALL.into_iter().find(leads).ok_or("the metadata has no leader")?;
    let wiped = (leader + 1) % ALL.len();
    world.replace_disk(wiped);
    world.run_for(Duration::from_secs(3))?;
    disks::damage_metadata(world, leader)?;
    world.run_until(RECOVERY_MAX, |world| {
        let found = metadata(world, leader).and_then(|it| it.damaged_records());
        found.map(drop).ok_or_else(|| "the damage is not found".to_owned())
    })?;
    world.machines[leader].may_fail = true;
    checks::all_serve(world)?;
    disks::restart(world, leader)?;
    operator::become_healthy(world)
}

/// A follower replays the offsets of the groups at its start, and so finds the damage. It never leads.
fn damaged_group_offsets(world: &mut World, _: &mut Random) -> Result<(), String> {
    let member = groups::commit_offsets(world.workload());
    world.clients.spawn(member);
    world.run_for(REPAIR_TIME)?;
    let follower = |machine| {
        let replicas = world.node(machine)?.partitions.all().into_iter();
        let offsets = replicas.filter(|it| &*it.tp().topic == OFFSETS_TOPIC);
        let used = offsets.max_by_key(|it| it.view().high_watermark)?;
        (!used.leadership().is_leader).then(|| (machine, replica_dir(used.replica_id())))
    };
    let (machine, dir) = ALL.into_iter().find_map(follower).ok_or("no node follows the offsets")?;
    disks::stop(world, machine)?;
    let mut files = world.machines[machine].disk.tree().into_iter();
    let segment = files
        .find(|(path, _)| path.starts_with(&dir) && path.extension().is_some_and(|it| it == "log"));
    let (path, content) = segment.ok_or("the replica has no segment")?;
    let name = content.windows(TOPIC.len()).position(|it| it == TOPIC.as_bytes());
    disks::flip(world, machine, &path, name.ok_or("no record names the topic")? as u64);
    world.start(machine);
    world.run_until(RECOVERY_MAX, |world| {
        let is_repaired = world.machines[machine].disk.tree().get(&path).is_some_and(|now| {
            now.windows(TOPIC.len()).position(|it| it == TOPIC.as_bytes()) == name
        });
        is_repaired.then_some(()).ok_or_else(|| "the batch is not repaired".to_owned())
    })
}
