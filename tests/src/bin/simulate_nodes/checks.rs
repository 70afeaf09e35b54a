//! The checks of a whole cluster. Those of single records are in the [ledger](crate::ledger).

use std::collections::BTreeSet;
use std::time::Duration;

use vltava::start::StartError;
use vltava_client::{Aborted, Client, ClientError, ConsumedRecord};
use vltava_node::partition::Partition;

use crate::ledger::Writer;
use crate::workload::{PARTITIONS, TOPIC, Workload};
use crate::world::{World, broker, node_id};
use crate::{honesty, ledger, system};

/// How long a partition with a healthy majority may accept no write.
pub(crate) const FAILOVER_MAX: Duration = Duration::from_secs(30);
/// How long a cluster may take to become healthy after the last fault.
pub(crate) const RECOVERY_MAX: Duration = Duration::from_mins(2);
const HEALTH_INTERVAL: Duration = Duration::from_secs(2);
const CONNECT_PAUSE: Duration = Duration::from_millis(10);

/// Starts the nodes that are down, and waits until all are registered.
pub(crate) fn all_serve(world: &mut World) -> Result<(), String> {
    world.run_until(RECOVERY_MAX, |world| {
        let mut machines = world.members().into_iter();
        machines.clone().for_each(|index| world.start(index));
        match machines.find(|index| world.node(*index).is_none()) {
            Some(index) => Err(format!("node {} is not registered", node_id(index))),
            None => Ok(()),
        }
    })
}

/// Starts a node that the cluster has removed or replaced, while a client waits for it. Returns its error.
pub(crate) fn exits_without_serving(
    world: &mut World,
    machine: usize,
) -> Result<StartError, String> {
    world.start(machine);
    let connecting = world.clients.spawn(async move {
        while Client::connect(&broker(machine), RECOVERY_MAX).await.is_err() {
            tokio::time::sleep(CONNECT_PAUSE).await;
        }
    });
    let failure = exits(world, machine)?;
    if connecting.is_finished() {
        return Err(format!(
            "node {} has served a client with outdated metadata",
            node_id(machine)
        ));
    }
    connecting.abort();
    Ok(failure)
}

/// Waits until a node exits by itself. Returns its error.
pub(crate) fn exits(world: &mut World, machine: usize) -> Result<StartError, String> {
    let id = node_id(machine);
    world.run_until(RECOVERY_MAX, |world| match world.machines[machine].running {
        Some(_) => Err(format!("node {id} has not exited")),
        None => Ok(()),
    })?;
    world.machines[machine]
        .failure
        .take()
        .ok_or_else(|| format!("node {id} has exited without an error"))
}

/// Waits until no node considers its disk slow.
pub(crate) fn no_disk_is_slow(world: &mut World) -> Result<(), String> {
    world.run_until(RECOVERY_MAX, |world| {
        let mut nodes = (0..world.machines.len()).filter_map(|index| world.node(index));
        match nodes.find(|node| node.partitions.log_dir().health().is_slow()) {
            Some(node) => Err(format!("the disk of node {} is still slow", node.node_id)),
            None => Ok(()),
        }
    })
}

/// Each partition must commit a write of each kind of writer that begins after now.
pub(crate) fn all_commit(world: &mut World) -> Result<(), String> {
    all_commit_through(world, Writer::Kafka)?;
    all_commit_through(world, Writer::Access)
}

/// Each partition must commit a write of `writer` that begins after now.
fn all_commit_through(world: &mut World, writer: Writer) -> Result<(), String> {
    let since = system::now();
    world.run_until(FAILOVER_MAX, |world| {
        let ledger = world.ledger.borrow();
        let has_committed = |partition| ledger.has_committed_since(writer, partition, since);
        match PARTITIONS.into_iter().find(|partition| !has_committed(*partition)) {
            Some(partition) => {
                Err(format!("partition {partition} has committed no write through {writer:?}"))
            }
            None => Ok(()),
        }
    })
}

/// Within `limit`, all replicas must be in sync, no partition may move, and the verdict may have no problem.
pub(crate) fn becomes_healthy(world: &mut World, limit: Duration) -> Result<(), String> {
    let end = system::now() + limit;
    loop {
        let Some(problem) = problem_now(world)? else { return Ok(()) };
        if system::now() >= end {
            return Err(format!("after {limit:?}, the cluster is not healthy: {problem}"));
        }
        tracing::info!(problem, "the cluster is not healthy yet");
        world.run_for(HEALTH_INTERVAL)?;
    }
}

/// Why the cluster is not healthy, according to a random node.
pub(crate) fn problem_now(world: &mut World) -> Result<Option<String>, String> {
    let asking = problem(world.workload());
    let problem = world.complete("ask for the cluster's health", RECOVERY_MAX, asking)?;
    Ok(problem.unwrap_or_else(|error| Some(error.to_string())))
}

async fn problem(mut workload: Workload) -> Result<Option<String>, ClientError> {
    let mut client = workload.connect().await?;
    let partitions = client.topic(TOPIC, false).await?.partitions;
    if let Some(partition) = partitions.iter().find(|it| it.isr.len() < it.replicas.len()) {
        return Ok(Some(format!("{partition:?} is not in sync")));
    }
    if let Some(moving) = client.moves().await?.first() {
        return Ok(Some(format!("{moving:?} has not ended")));
    }
    let overview = honesty::without_panics(honesty::overview(&mut client).await?);
    let has_problems = overview.problems > 0;
    Ok(has_problems.then(|| format!("the verdict has problems: {:?}", overview.findings)))
}

/// Ends the writers. Then all nodes must have the same metadata, and each replica and each consumer every
/// record that was acknowledged or read.
pub(crate) fn all_agree(world: &mut World) -> Result<(), String> {
    world.ledger.borrow_mut().is_closed = true;
    world.run_until(FAILOVER_MAX, |world| {
        let nodes = world.members().into_iter().map(|index| world.node(index));
        let nodes: Vec<_> = nodes.collect::<Option<_>>().ok_or("a node is down")?;
        let image = nodes[0].metadata.image();
        if let Some(node) = nodes.iter().find(|node| node.metadata.image() != image) {
            return Err(format!(
                "nodes {} and {} have different metadata",
                nodes[0].node_id, node.node_id
            ));
        }
        let topic = image.topic(TOPIC).ok_or("the topic is lost")?;
        let mut ledger = world.ledger.borrow_mut();
        let mut logs = Vec::new();
        for (partition, assigned) in PARTITIONS.into_iter().zip(&topic.partitions) {
            for node in nodes.iter().filter(|node| assigned.replica_on(node.node_id).is_some()) {
                let name = format!("partition {partition} on node {}", node.node_id);
                let replica = node.partitions.get(TOPIC, partition);
                let replica = replica.ok_or_else(|| format!("{name} is not open"))?;
                let records = committed(&replica).map_err(|error| format!("{name}: {error}"))?;
                let found: BTreeSet<_> =
                    records.iter().filter_map(|it| ledger.observe(it)).collect();
                logs.push((partition, name, found));
            }
        }
        for (partition, name, found) in logs {
            if let Some((id, offset)) = ledger.missing(partition, &found) {
                return Err(format!("{name} lacks record {id} at offset {offset}"));
            }
            if let Some((id, offset)) = ledger.unconsumed(partition) {
                return Err(format!(
                    "no consumer has read record {id} at offset {offset} of {name}"
                ));
            }
        }
        Ok(())
    })?;
    ledger::check()
}

/// The committed records of a replica, from its disk.
fn committed(replica: &Partition) -> Result<Vec<ConsumedRecord>, Box<dyn std::error::Error>> {
    let view = replica.view();
    let partition = replica.tp().partition;
    let mut position = view.log_start_offset;
    let mut records = Vec::new();
    while position < view.high_watermark {
        let before = position;
        for slice in view.read(position, view.high_watermark, 1 << 20, true)? {
            let bytes = slice.bytes()?;
            vltava_client::read(
                partition,
                &bytes,
                Aborted::default(),
                &mut position,
                &mut records,
            )?;
        }
        if position == before {
            return Err(format!("cannot read beyond offset {position}").into());
        }
    }
    Ok(records)
}
