//! The liveness mode: a majority of the nodes is healthy, and the faults of the others do not end.
//!
//! Random faults alone would hide a stall, because the next fault often resolves it.

use std::time::Duration;

use vltava_metadata::image::PartitionImage;
use vltava_protocol::ids::NodeId;
use vltava_storage::ids::ReplicaId;

use crate::checks::{self, FAILOVER_MAX};
use crate::directed::leads_partition;
use crate::faults::Fault;
use crate::history::Random;
use crate::ledger::Writer;
use crate::workload::{PARTITIONS, TOPIC};
use crate::world::{World, node_id};
use crate::{system, transactions};

/// The time for the rest of a cluster to notice a fault. A write before that proves nothing.
pub(crate) const DETECTION: Duration = Duration::from_secs(5);
/// How long a partition without a majority stays so, for the check of [honesty](crate::honesty).
const OUTAGE: Duration = Duration::from_secs(45);
const ROUNDS: usize = 4;

/// Several minorities get lasting faults, one after the other. Each time, the coordinators must also work
/// if all partitions have a healthy majority.
pub(crate) fn rounds(world: &mut World, random: &mut Random) -> Result<(), String> {
    for _ in 0..ROUNDS {
        let faults = minority(world, random);
        let has_outage = begin(world, &faults)?;
        if !has_outage {
            transactions::coordinators_work(world).map_err(|error| with(&faults, &error))?;
        }
        end(world, &faults);
        checks::all_serve(world)?;
    }
    Ok(())
}

/// Random faults for a random minority of the machines.
pub(crate) fn minority(world: &World, random: &mut Random) -> Vec<(Fault, usize)> {
    let mut machines: Vec<_> = (0..world.machines.len()).collect();
    let count = 1 + random.index((machines.len() - 1) / 2);
    let choose = |_| (Fault::random(random), machines.swap_remove(random.index(machines.len())));
    (0..count).map(choose).collect()
}

/// The `faults` last until each partition with a healthy majority has committed a write.
pub(crate) fn survives(world: &mut World, faults: &[(Fault, usize)]) -> Result<(), String> {
    begin(world, faults)?;
    end(world, faults);
    Ok(())
}

/// Begins the `faults` in a cluster whose nodes all serve. Each partition with a majority on the other
/// machines must commit a write within 30 seconds. Returns whether a partition of any topic has no majority.
fn begin(world: &mut World, faults: &[(Fault, usize)]) -> Result<bool, String> {
    let stalled = faults.iter().filter(|(fault, _)| *fault == Fault::StalledFlusher);
    let stalled: Vec<_> = stalled.filter_map(|(_, machine)| world.node(*machine)).collect();
    if !stalled.is_empty() {
        // A leader yields only to nodes whose disks have recovered from the earlier faults.
        checks::no_disk_is_slow(world)?;
    }
    let faulty: Vec<_> = faults.iter().map(|(_, machine)| node_id(*machine)).collect();
    let mut healthy = (0..world.machines.len()).filter(|index| !faulty.contains(&node_id(*index)));
    let witness = healthy.find_map(|index| world.node(index));
    let witness = witness.ok_or("no healthy node serves")?;
    for (fault, machine) in faults {
        fault.begin(world, *machine);
    }
    world.run_for(DETECTION)?;
    let since = system::now();
    let mut has_outage = false;
    let committed = world.run_until(FAILOVER_MAX.saturating_sub(DETECTION), |world| {
        let image = witness.metadata.image();
        let ledger = world.ledger.borrow();
        let topic = image.topic(TOPIC).ok_or("the topic is lost")?;
        for (partition, assigned) in PARTITIONS.into_iter().zip(&topic.partitions) {
            let has_committed = |writer| ledger.has_committed_since(writer, partition, since);
            if !has_majority(assigned, &faulty) {
                has_outage = true;
            } else if !has_committed(Writer::Kafka) && !has_committed(Writer::Access) {
                return Err(format!("partition {partition} has committed no write"));
            } else if stalled.iter().any(|node| leads_partition(node, TOPIC, partition)) {
                // Its followers commit without it, but only until the queue of its flusher is full.
                return Err(format!("a node with a stalled flusher leads partition {partition}"));
            }
        }
        Ok(())
    });
    committed.map_err(|error| with(faults, &error))?;
    if has_outage {
        world.run_for(OUTAGE)?;
    }
    let image = witness.metadata.image();
    let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
    Ok(partitions.any(|partition| !has_majority(partition, &faulty)))
}

fn end(world: &mut World, faults: &[(Fault, usize)]) {
    for (fault, machine) in faults {
        fault.end(world, *machine);
    }
}

fn with(faults: &[(Fault, usize)], error: &str) -> String {
    let faults: Vec<_> = faults.iter().map(|(fault, index)| (fault, node_id(*index))).collect();
    format!("with the lasting faults {faults:?}: {error}")
}

/// Whether the healthy nodes have a majority of the replicas, both before and after the current move.
fn has_majority(partition: &PartitionImage, faulty: &[NodeId]) -> bool {
    let all = partition.replicas.iter().map(|(replica, _)| *replica);
    let before: Vec<_> = all.filter(|replica| !partition.adding.contains(replica)).collect();
    let is_healthy =
        |replica: &&ReplicaId| partition.node_of(**replica).is_some_and(|it| !faulty.contains(&it));
    [&before, &partition.target]
        .iter()
        .all(|it| 2 * it.iter().filter(is_healthy).count() > it.len())
}
