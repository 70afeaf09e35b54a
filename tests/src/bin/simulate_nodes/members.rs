//! Fixed cases in which a node is suspended, replaced, added or removed.

use std::time::Duration;

use vltava::start::StartError;
use vltava_client::admin::NewTopic;
use vltava_storage::disk::sim::{self, FaultPlan, SimDisk};

use crate::case::Case;
use crate::checks::{self, RECOVERY_MAX};
use crate::disks::{self, COPY_AGE};
use crate::faults::Fault;
use crate::history::Random;
use crate::operator;
use crate::workload::{PARTITIONS, TOPIC};
use crate::world::{World, broker, node_id};

pub(crate) const CASES: &[Case] = &[
    Case::new("suspended leader is replaced", suspended_leader),
    Case::new("wiped node is refilled and votes again", wiped_node),
    Case::new("older copy of a disk is rejected", copy_of_stopped_node),
    Case::new("copy of a running node is rejected", copy_of_running_node),
    Case::new("new node joins and leads partitions", new_node),
    Case::new("drained node can be removed", drained_node),
    Case::new("any node may stop once all replicas are in sync", operator::stop_when_in_sync),
    Case::new("leaders whose writes fail are replaced", failing_writes),
    Case::new("node that was removed while it was down serves no client", removed_while_down),
    Case::new("new node may crash while it fetches the metadata", crashing_new_node),
    Case::new("node that was removed while it was suspended exits", removed_while_suspended),
    Case::new("node that resumes from an older snapshot exits", resumed_snapshot),
];

fn suspended_leader(world: &mut World, _: &mut Random) -> Result<(), String> {
    let leader = operator::leader(world, PARTITIONS[0])?;
    Fault::Suspension.begin(world, leader);
    checks::all_commit(world)?;
    Fault::Suspension.end(world, leader);
    Ok(())
}

/// No sync fails, so the disk stays online. Whether a leader steps down by itself depends on its first
/// failed write, so the node must also consider its disk slow.
fn failing_writes(world: &mut World, _: &mut Random) -> Result<(), String> {
    let leader = operator::leader(world, PARTITIONS[0])?;
    let disk = world.machines[leader].disk.clone();
    disk.fail(FaultPlan::from(disk.op_count(), sim::Fault::Io));
    world.run_for(Duration::from_secs(10))?;
    let partitions = &world.node(leader).ok_or("the node is down")?.partitions;
    if !partitions.log_dir().is_impaired() && !partitions.is_disk_failed() {
        return Err("a node whose writes fail may keep its leaderships".to_owned());
    }
    checks::all_commit(world)?;
    world.kill(leader);
    Ok(())
}

fn wiped_node(world: &mut World, _: &mut Random) -> Result<(), String> {
    world.replace_disk(1);
    checks::all_commit(world)?;
    world.start(1);
    // A consumer resets its position if a node denies that its topic exists.
    let mut client = world.workload();
    client.brokers = vec![broker(1)];
    let first_response = async move {
        client.retry(async |_, client| client.cluster(None, false).await).await.topics
    };
    let topics = world.complete("reach the new node", RECOVERY_MAX, first_response)?;
    if topics.iter().all(|topic| topic.name != TOPIC) {
        return Err("the new node serves clients before it has the metadata".to_owned());
    }
    checks::becomes_healthy(world, RECOVERY_MAX)?;
    // Its vote counts: the others are no majority now.
    world.kill(0);
    checks::all_commit(world)
}

/// The others remember the newer starts of the node across their own restarts.
fn copy_of_stopped_node(world: &mut World, _: &mut Random) -> Result<(), String> {
    disks::stop(world, 2)?;
    let copy = world.machines[2].disk.fork();
    for machine in [2, 2, 2, 0, 1] {
        disks::restart(world, machine)?;
        checks::becomes_healthy(world, RECOVERY_MAX)?;
    }
    is_rejected(world, copy)
}

/// The node has not been started since the copy was made, as with a snapshot of its machine.
fn copy_of_running_node(world: &mut World, _: &mut Random) -> Result<(), String> {
    let copy = world.machines[2].disk.fork();
    world.run_for(COPY_AGE)?;
    is_rejected(world, copy)
}

/// The third node is rejected with this copy, however often it starts. It then gets an empty disk.
fn is_rejected(world: &mut World, copy: SimDisk) -> Result<(), String> {
    world.kill(2);
    world.machines[2].disk = copy;
    // While a node is down, the copy stays usable. Its starts must not make up for the epochs that it lacks.
    disks::stop(world, 1)?;
    for _ in 0..20 {
        fails_to_start(world, 2, "an outdated copy of its data")?;
    }
    world.start(1);
    for _ in 0..4 {
        fails_to_start(world, 2, "an outdated copy of its data")?;
    }
    checks::all_commit(world)?;
    world.replace_disk(2);
    Ok(())
}

fn fails_to_start(world: &mut World, machine: usize, reason: &str) -> Result<(), String> {
    fails_with(world, machine, reason, checks::exits_without_serving)
}

fn fails_with(
    world: &mut World,
    machine: usize,
    reason: &str,
    exits: fn(&mut World, usize) -> Result<StartError, String>,
) -> Result<(), String> {
    world.machines[machine].may_fail = true;
    let failure = exits(world, machine)?.to_string();
    world.machines[machine].may_fail = false;
    // No advice may lose data.
    let keeps_data = failure.contains("keep it") || failure.contains("keep the data");
    if !failure.contains(reason) || !keeps_data {
        return Err(format!("node {} has exited with {failure:?}", node_id(machine)));
    }
    Ok(())
}

fn new_node(world: &mut World, _: &mut Random) -> Result<(), String> {
    let machine = world.add_machine();
    checks::all_serve(world)?;
    let mut client = world.workload();
    client.brokers = vec![broker(machine)];
    let topics =
        [NewTopic { name: "later".to_owned(), partitions: Some(8), ..NewTopic::default() }];
    let creating = async move {
        client.retry(async |_, client| client.create_topics(&topics, false).await?.remove(0)).await
    };
    world.complete("create a topic", RECOVERY_MAX, creating)?;
    world.run_until(Duration::from_secs(10), |world| {
        let replicas = world.node(machine).map_or_default(|it| it.partitions.all());
        let leads =
            replicas.iter().any(|it| &*it.tp().topic == "later" && it.leadership().is_leader);
        leads.then_some(()).ok_or_else(|| "the new node leads no partition".to_owned())
    })
}

fn crashing_new_node(world: &mut World, _: &mut Random) -> Result<(), String> {
    let machine = world.add_machine();
    let slow = Fault::Slow(Duration::from_millis(200));
    slow.begin(world, machine);
    for lifetime_ms in (100..3_000).step_by(100) {
        world.start(machine);
        world.run_for(Duration::from_millis(lifetime_ms))?;
        world.kill(machine);
    }
    slow.end(world, machine);
    checks::all_serve(world)
}

fn drained_node(world: &mut World, _: &mut Random) -> Result<(), String> {
    world.add_machine();
    checks::all_serve(world)?;
    let removal = operator::begin_removal(world, 0);
    operator::end_removal(world, 0, &removal)?;
    checks::all_commit(world)?;
    world.machines[0].is_removed = false;
    world.machines[0].failure.take();
    fails_to_start(world, 0, "node 1 was removed from the cluster")?;
    world.machines[0].is_removed = true;
    let image = world.node(1).ok_or("node 2 is down")?.metadata.image();
    let mut partitions = image.topics().flat_map(|topic| topic.partitions.iter());
    match partitions.find(|it| it.replicas.len() != 3 || it.replica_on(node_id(0)).is_some()) {
        Some(partition) => Err(format!("after the removal of node 1, there is {partition:?}")),
        None => Ok(()),
    }
}

/// The node knows all remaining members, so their list has no replica id that proves it to be newer.
fn removed_while_down(world: &mut World, _: &mut Random) -> Result<(), String> {
    world.add_machine();
    checks::all_serve(world)?;
    checks::becomes_healthy(world, RECOVERY_MAX)?;
    disks::stop(world, 0)?;
    // Otherwise, the operator would start it during the removal.
    world.machines[0].is_removed = true;
    let removal = operator::begin_removal(world, 0);
    operator::end_removal(world, 0, &removal)?;
    world.machines[0].is_removed = false;
    fails_to_start(world, 0, "node 1 was removed from the cluster")?;
    world.machines[0].is_removed = true;
    checks::all_commit(world)
}

fn removed_while_suspended(world: &mut World, _: &mut Random) -> Result<(), String> {
    world.add_machine();
    checks::all_serve(world)?;
    checks::becomes_healthy(world, RECOVERY_MAX)?;
    Fault::Suspension.begin(world, 0);
    let removal = operator::begin_removal(world, 0);
    operator::finish(world, "remove a node", &removal)?;
    Fault::Suspension.end(world, 0);
    fails_with(world, 0, "node 1 was removed from the cluster", checks::exits)?;
    world.machines[0].is_removed = true;
    checks::all_commit(world)
}

/// The snapshot includes the memory, so the node does not start again. Another node remembers the epoch that
/// the original reached after the snapshot.
fn resumed_snapshot(world: &mut World, _: &mut Random) -> Result<(), String> {
    let snapshot = world.node(2).ok_or("the node is down")?.partitions.log_dir().node();
    Fault::Suspension.begin(world, 2);
    world.run_for(COPY_AGE)?;
    let peer = world.node(0).ok_or("the node is down")?;
    let epoch = snapshot.directory_epoch + 10;
    peer.partitions.log_dir().admit_epoch(&snapshot.directory_id, epoch, peer.peers.now());
    Fault::Suspension.end(world, 2);
    fails_with(world, 2, "an outdated copy of its data", checks::exits)?;
    world.replace_disk(2);
    Ok(())
}
