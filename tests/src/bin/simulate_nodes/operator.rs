//! An operator who moves partitions, and adds and removes nodes, as `docs/operate/cluster.md` describes.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::sleep;
use vltava_client::admin::{ConfigChange, Resource};
use vltava_client::{Client, ClientError, ClusterPartition, Versions};
use vltava_node::partition::Partition;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{NodeId, PartitionIndex};
use vltava_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use vltava_protocol::messages::{AlterPartitionReassignmentsRequest, BrokerId, StrBytes};
use vltava_storage::disk::Disk;
use vltava_storage::paths::ABANDONED_DIR;

use crate::case::Case;
use crate::checks::{self, RECOVERY_MAX};
use crate::faults::{self, Fault};
use crate::history::Random;
use crate::system;
use crate::workload::{PARTITIONS, TOPIC, Workload};
use crate::world::{World, broker, node_id};

pub(crate) const RANDOM: &[Case] = &[Case::new("random changes", with_changes)];

const ROUNDS: usize = 3;
/// The time of the faults during one change.
const FAULTS_TIME: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval of an operator who acts as soon as the metadata allows it.
const EAGER_INTERVAL: Duration = Duration::from_millis(5);
const DRAINED: &str = "cluster.drain.nodes";
const REPLICAS: usize = 3;

fn with_changes(world: &mut World, random: &mut Random) -> Result<(), String> {
    for _ in 0..ROUNDS {
        match random.index(5) {
            0 if world.members().len() > REPLICAS => {
                let machine = some_members(world, random, 1)[0];
                let removal = begin_removal(world, machine);
                faults::inject(world, random, FAULTS_TIME)?;
                end_removal(world, machine, &removal)?;
            }
            0 | 1 => {
                let machine = world.add_machine();
                world.start(machine);
                faults::inject(world, random, FAULTS_TIME)?;
            }
            2 => stop_when_in_sync(world, random)?,
            _ => move_during_faults(world, random)?,
        }
        checks::all_serve(world)?;
    }
    become_healthy(world)
}

/// Each partition gets any number of replicas, twice, and then three. No move waits for the one before.
fn move_during_faults(world: &mut World, random: &mut Random) -> Result<(), String> {
    let mut moves = Vec::new();
    for partition in PARTITIONS {
        let counts = [1 + random.index(4), 1 + random.index(4), REPLICAS];
        let targets = counts.map(|count| some_members(world, random, count));
        let mut operator = world.workload();
        moves.push(world.clients.spawn(async move {
            // An attempt without a response can still take effect after the later requests.
            let mut unknown = Vec::new();
            for target in &targets {
                sleep(operator.random.millis(0..6_000)).await;
                if send_move(&mut operator, partition, target).await > 1 {
                    unknown.push(&target[..]);
                }
            }
            while !await_move(&mut operator, partition, &targets[2], &unknown).await {
                tracing::info!(%partition, "an earlier attempt has replaced the last move");
                request_move(&mut operator, partition, &targets[2]).await;
            }
        }));
    }
    faults::inject(world, random, FAULTS_TIME)?;
    moves.iter().try_for_each(|moving| finish(world, "end a move", moving))
}

/// A partition shrinks to one replica, and grows to three. As soon as any node reports all three in sync,
/// one of them fails. The other two must continue.
pub(crate) fn stop_when_in_sync(world: &mut World, random: &mut Random) -> Result<(), String> {
    let partition = PARTITIONS[random.index(PARTITIONS.len())];
    let target = some_members(world, random, REPLICAS);
    become_healthy(world)?;
    reassign(world, partition, &target[..1])?;
    world.run_for(Duration::from_secs(1))?;
    // A slow link prolongs each step of the change of the membership.
    let (slow, behind) = (Fault::Slow(random.millis(1..200)), target[random.index(REPLICAS)]);
    slow.begin(world, behind);
    let mut operator = world.workload();
    let nodes = target.clone();
    operator.brokers = vec![broker(target[random.index(REPLICAS)])];
    let growing = world.clients.spawn(async move {
        request_move(&mut operator, partition, &nodes).await;
        let watch = async |_: &mut Workload, client: &mut Client| {
            while describe(client, partition).await?.isr.len() < REPLICAS {
                sleep(EAGER_INTERVAL).await;
            }
            Ok(())
        };
        operator.retry(watch).await;
    });
    let end = system::now() + RECOVERY_MAX;
    while !growing.is_finished() {
        if system::now() > end {
            return Err(format!("partition {partition} does not get three replicas in sync"));
        }
        world.run_for(Duration::from_millis(1))?;
    }
    let victim = target[[0, 0, 0, 1, 2][random.index(5)]];
    let fault = [Fault::Crash, Fault::PowerCut, Fault::Stop][random.index(3)];
    fault.begin(world, victim);
    slow.end(world, behind);
    world.run_for(Duration::from_secs(2))?;
    let context =
        |it| format!("all replicas were in sync at {fault:?} of {}: {it}", node_id(victim));
    checks::all_commit(world).map_err(context)?;
    fault.end(world, victim);
    Ok(())
}

/// Waits until the cluster is healthy. Meanwhile, the operator restarts the nodes that exit, and deletes
/// abandoned replicas, which a changed move or a recovery leaves behind.
pub(crate) fn become_healthy(world: &mut World) -> Result<(), String> {
    const ATTEMPTS: u32 = 24;
    let mut result = Ok(());
    for _ in 0..ATTEMPTS {
        checks::all_serve(world)?;
        for machine in &world.machines {
            let disk = &machine.disk;
            if !disk.list(Path::new(ABANDONED_DIR)).unwrap_or_default().is_empty() {
                disk.remove_dir(Path::new(ABANDONED_DIR)).map_err(|error| error.to_string())?;
            }
        }
        result = checks::problem_now(world)?.map_or(Ok(()), Err);
        if result.is_ok() {
            break;
        }
        world.run_for(RECOVERY_MAX / ATTEMPTS)?;
    }
    result
        .map_err(|problem| format!("after {RECOVERY_MAX:?}, the cluster is not healthy: {problem}"))
}

/// Up to `count` different machines, in a random order.
pub(crate) fn some_members(world: &World, random: &mut Random, count: usize) -> Vec<usize> {
    let mut left = world.members();
    (0..count.min(left.len())).map(|_| left.swap_remove(random.index(left.len()))).collect()
}

/// The open replica of a partition on a node that serves clients.
pub(crate) fn replica(
    world: &World,
    machine: usize,
    partition: PartitionIndex,
) -> Option<Arc<Partition>> {
    world.node(machine)?.partitions.get(TOPIC, partition)
}

/// The machine that leads a partition.
pub(crate) fn leader(world: &World, partition: PartitionIndex) -> Result<usize, String> {
    let leads = |machine: &usize| {
        replica(world, *machine, partition).is_some_and(|it| it.leadership().is_leader)
    };
    let leader = world.members().into_iter().find(leads);
    leader.ok_or_else(|| format!("partition {partition} has no leader"))
}

/// Moves a partition to these machines, and waits until it is there.
pub(crate) fn reassign(
    world: &mut World,
    partition: PartitionIndex,
    machines: &[usize],
) -> Result<(), String> {
    let mut operator = world.workload();
    let target = machines.to_vec();
    let moving = world.clients.spawn(async move {
        request_move(&mut operator, partition, &target).await;
        await_move(&mut operator, partition, &target, &[]).await;
    });
    let nodes: Vec<_> = machines.iter().map(|it| node_id(*it).0).collect();
    finish(world, &format!("move partition {partition} to the nodes {nodes:?}"), &moving)
}

/// Returns when the cluster has accepted the new assignment.
pub(crate) async fn request_move(
    operator: &mut Workload,
    partition: PartitionIndex,
    machines: &[usize],
) {
    send_move(operator, partition, machines).await;
}

/// Like [`request_move`]. Returns the number of attempts.
async fn send_move(operator: &mut Workload, partition: PartitionIndex, machines: &[usize]) -> u32 {
    let attempts = Cell::new(0);
    let nodes: Vec<_> = machines.iter().map(|it| BrokerId(node_id(*it).0)).collect();
    tracing::info!(%partition, ?nodes, "the operator moves a partition");
    let moved = ReassignablePartition::default()
        .with_partition_index(partition.0)
        .with_replicas(Some(nodes));
    let topic = ReassignableTopic::default()
        .with_name(StrBytes::from_static_str(TOPIC).into())
        .with_partitions(vec![moved]);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
    let send = async |_: &mut Workload, client: &mut Client| {
        attempts.set(attempts.get() + 1);
        let response = client.ask(Versions::of(0, 0), |_| request.clone()).await?;
        let what = || "the move".to_owned();
        ClientError::check(what, response.error_code, response.error_message.as_ref())?;
        let mut results = response.responses.iter().flat_map(|topic| &topic.partitions);
        results
            .try_for_each(|it| ClientError::check(what, it.error_code, it.error_message.as_ref()))
    };
    operator.retry(send).await;
    attempts.get()
}

/// Returns true when the partition is on these machines, or false if it has settled on one of the `others`.
async fn await_move(
    operator: &mut Workload,
    partition: PartitionIndex,
    machines: &[usize],
    others: &[&[usize]],
) -> bool {
    let has_all = |nodes: &[NodeId], machines: &[usize]| {
        nodes.len() == machines.len() && machines.iter().all(|it| nodes.contains(&node_id(*it)))
    };
    let watch = async |_: &mut Workload, client: &mut Client| loop {
        let moves = client.moves().await?;
        let found = describe(client, partition).await?;
        let is_moving = moves.iter().any(|it| it.topic == TOPIC && it.partition == partition);
        // With further nodes, the cluster may have moved the partition on, to balance them.
        let nodes = client.cluster(None, false).await?.nodes;
        let is_moved_on = nodes.iter().any(|node| node.id.0 > REPLICAS as i32)
            && found.replicas.len() == machines.len();
        let is_in_sync = found.isr.len() == found.replicas.len()
            && found.isr.iter().all(|it| found.replicas.contains(it));
        if is_in_sync && !is_moving {
            if has_all(&found.replicas, machines) || is_moved_on {
                return Ok(true);
            }
            if others.iter().any(|other| has_all(&found.replicas, other)) {
                return Ok(false);
            }
        }
        sleep(POLL_INTERVAL).await;
    };
    operator.retry(watch).await
}

async fn describe(
    client: &mut Client,
    partition: PartitionIndex,
) -> Result<ClusterPartition, ClientError> {
    Ok(client.topic(TOPIC, false).await?.partitions.swap_remove(partition.0 as usize))
}

/// Does what `vltava cluster drain` and `vltava cluster remove` do.
pub(crate) fn begin_removal(world: &mut World, machine: usize) -> JoinHandle<()> {
    let mut operator = world.workload();
    let node = node_id(machine);
    operator.brokers.retain(|it| *it != broker(machine));
    // It may be started again after its removal.
    world.machines[machine].may_fail = true;
    world.clients.spawn(async move {
        tracing::info!(%node, "the operator removes a node");
        operator
            .configure(
                &Resource::Cluster,
                ConfigChange::Append(DRAINED.to_owned(), node.to_string()),
            )
            .await;
        let remove = async |_: &mut Workload, client: &mut Client| loop {
            let topics = client.cluster(None, false).await?.topics;
            if !topics.iter().flat_map(|it| &it.partitions).any(|it| it.replicas.contains(&node)) {
                return match client.unregister_broker(node).await {
                    // The response to an earlier attempt was lost.
                    Err(ClientError::Rejected { code, .. })
                        if code == ErrorCode::BrokerIdNotRegistered.code() =>
                    {
                        Ok(())
                    }
                    result => result,
                };
            }
            sleep(POLL_INTERVAL).await;
        };
        operator.retry(remove).await;
        operator
            .configure(
                &Resource::Cluster,
                ConfigChange::Subtract(DRAINED.to_owned(), node.to_string()),
            )
            .await;
    })
}

/// Waits for a removal, and stops the node for good.
pub(crate) fn end_removal(
    world: &mut World,
    machine: usize,
    removal: &JoinHandle<()>,
) -> Result<(), String> {
    finish(world, "remove a node", removal)?;
    world.kill(machine);
    world.machines[machine].is_removed = true;
    Ok(())
}

/// Waits for a task of the operator, who meanwhile starts the nodes that are down.
pub(crate) fn finish(world: &mut World, what: &str, task: &JoinHandle<()>) -> Result<(), String> {
    world.run_until(RECOVERY_MAX, |world| {
        if task.is_finished() {
            return Ok(());
        }
        world.members().into_iter().for_each(|machine| world.start(machine));
        Err(format!("cannot {what}"))
    })
}
