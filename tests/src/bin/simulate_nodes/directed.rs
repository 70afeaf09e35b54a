//! Scenarios that create one situation on purpose. Each detects a [planted bug](crate::bugs) with any seed,
//! because a change of the code changes the history of every seed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use vltava_access::{Access, Node};
use vltava_base::clock::Clock;
use vltava_base::resources::Use;
use vltava_client::admin::{ConfigChange, Resource};
use vltava_client::{Outgoing, Producer, ProducerOptions};
use vltava_metadata::security::Caller;
use vltava_protocol::ids::PartitionIndex;

use crate::checks::{self, FAILOVER_MAX, RECOVERY_MAX};
use crate::faults::Fault;
use crate::liveness::{self, DETECTION};
use crate::network::LinkFault;
use crate::panics::{self, PanicPlan};
use crate::workload::{PARTITIONS, TOPIC};
use crate::world::{World, ip, node_id};
use crate::{honesty, ledger};

const DRAIN_KEY: &str = "cluster.drain.nodes";
const FIRST: PartitionIndex = PARTITIONS[0];

/// A node still reaches a leader, but gets no responses. Its appends are committed, and their retries fail.
pub(crate) fn lost_responses(world: &mut World) -> Result<(), String> {
    const TIMEOUT: Duration = Duration::from_secs(4);
    let machine = (leader(world, TOPIC)? + 1) % world.machines.len();
    let access = Access::new(serving(world, machine)?, Caller::system("simulator"));
    let append = |world: &mut World| {
        let mut workload = world.workload();
        let access = access.clone();
        let running = world.machines[machine].running.as_ref().expect("it serves");
        running.process.spawn(async move {
            workload.append_once(&access, FIRST, true, Instant::now() + TIMEOUT).await;
        });
    };
    // This append opens the connection to the leader.
    append(world);
    world.run_for(TIMEOUT)?;
    Fault::SilentInward.begin(world, machine);
    for _ in 0..2 {
        append(world);
        world.run_for(TIMEOUT + DETECTION)?;
    }
    Fault::SilentInward.end(world, machine);
    // Otherwise, the check that a rejected write never appears would prove nothing.
    let ledger = world.ledger.borrow();
    match (ledger.unknown, ledger.rejected()) {
        (0, _) => Err("no write has had an unknown outcome".to_owned()),
        (_, 0) => Err("no write was rejected".to_owned()),
        _ => Ok(()),
    }
}

/// The flusher of a leader stalls.
pub(crate) fn stalled_leader(world: &mut World) -> Result<(), String> {
    let machine = leader(world, TOPIC)?;
    liveness::survives(world, &[(Fault::StalledFlusher, machine)])
}

/// The clients cannot reach a leader, which no node can know. So the check of honesty must fail.
pub(crate) fn hidden_stall(world: &mut World) -> Result<(), String> {
    let clients = world.clients.machine();
    let leader = ip(leader(world, TOPIC)?);
    world.network.set_fault(clients, leader, Some(LinkFault::Silent));
    world.run_for(2 * RECOVERY_MAX)
}

/// A follower misses more than its leader may hold for it, and catches up over a slow link. The records are
/// also large enough for the Kafka port to handle them as long requests.
pub(crate) fn backlog(world: &mut World) -> Result<(), String> {
    const BACKLOG: &str = "backlog";
    const RECORD_BYTES: usize = 256 << 10;
    const RECORDS: usize = 48;
    let creating = world.workload().create(BACKLOG, 1, ("segment.bytes", 4 << 20));
    world.complete("create the topic of the backlog", RECOVERY_MAX, creating)?;
    let follower = (leader(world, BACKLOG)? + 1) % world.machines.len();
    Fault::Crash.begin(world, follower);
    let mut workload = world.workload();
    let record = [Outgoing {
        partition: FIRST,
        key: None,
        value: Some(vec![0; RECORD_BYTES].into()),
        headers: Vec::new(),
        timestamp: Clock::default().now(),
    }];
    world.complete("write the backlog", RECOVERY_MAX, async move {
        let writing = workload.retry(async |_, client| {
            let mut producer = Producer::start(client, BACKLOG, ProducerOptions::default()).await?;
            for _ in 0..RECORDS {
                producer.send(&record).await?;
            }
            Ok(())
        });
        writing.await;
    })?;
    let machine = leader(world, BACKLOG)?;
    let node = serving(world, machine)?;
    let slow = LinkFault::Slow(Duration::from_millis(20));
    world.network.set_fault(ip(machine), ip(follower), Some(slow));
    Fault::Crash.end(world, follower);
    let end_on = |node: &Node| Some(node.partitions.get(BACKLOG, FIRST)?.view().high_watermark);
    let mut peak = 0;
    world.run_until(RECOVERY_MAX, |world| {
        peak = node.resources.pool(Use::CatchUp).used().max(peak);
        let has_all = end_on(&*serving(world, follower)?) == end_on(&node);
        has_all.then_some(()).ok_or_else(|| "the follower has not caught up".to_owned())
    })?;
    world.network.set_fault(ip(machine), ip(follower), None);
    if peak < 2 << 20 {
        return Err(format!("the leader has needed only {peak} bytes for the backlog"));
    }
    Ok(())
}

/// Many replicas of a node are damaged, and one peer responds too late to the question about each. So a pass
/// over them is long, and replaces them only at its end.
pub(crate) fn slow_repair(world: &mut World) -> Result<(), String> {
    const DAMAGED: &str = "damaged";
    /// A third of them are damaged.
    const COUNT: usize = 36;
    /// The latency grows in steps that are too small for the peer to count as failed.
    const LATENCY_STEP: Duration = Duration::from_millis(250);
    const LATENCY_STEPS: u32 = 14;
    let creating = world.workload().create(DAMAGED, COUNT, ("segment.bytes", 1 << 20));
    world.complete("create the damaged topic", RECOVERY_MAX, creating)?;
    world.run_for(DETECTION)?;
    let source = metadata_leader(world)?;
    let (machine, slow) = ((source + 1) % 3, (source + 2) % 3);
    for step in 1..=LATENCY_STEPS {
        world.network.set_fault(ip(slow), ip(machine), Some(LinkFault::Slow(step * LATENCY_STEP)));
        world.run_for(2 * LATENCY_STEP)?;
    }
    let node = serving(world, machine)?;
    let mut damaged = node.partitions.all();
    damaged.retain(|it| {
        let leader = node.router.leader(it.topic_id(), it.tp().partition);
        it.tp().topic.as_str() == DAMAGED && leader == Some(node_id(source))
    });
    if damaged.is_empty() {
        return Err("the source of the repairs leads no partition".to_owned());
    }
    let running = world.machines[machine].running.as_ref().expect("it serves");
    let fenced = damaged.clone();
    running.process.spawn(async move {
        for replica in fenced {
            replica.on_damage("the simulator reports damage");
        }
    });
    world.run_until(2 * FAILOVER_MAX, |_| {
        let image = node.metadata.image();
        let topic = image.topic(DAMAGED).ok_or("the topic is lost")?;
        let is_assigned = |replica| topic.partitions.iter().any(|it| it.node_of(replica).is_some());
        match damaged.iter().filter(|it| is_assigned(it.replica_id())).count() {
            0 => Ok(()),
            left => Err(format!("{left} damaged replicas are not replaced")),
        }
    })?;
    world.network.set_fault(ip(slow), ip(machine), None);
    Ok(())
}

/// Each busy service of each node panics. The verdict must name them all, and they must work again.
pub(crate) fn services_panic(world: &mut World) -> Result<(), String> {
    let plan = |world: &World, plan| {
        let running = world.machines.iter().filter_map(|machine| machine.running.as_ref());
        running.for_each(|running| running.process.panics().plan.set(plan));
    };
    plan(world, PanicPlan::EachOnce);
    world.run_for(2 * DETECTION)?;
    plan(world, PanicPlan::None);
    panics::all_restart(world, DETECTION)?;
    world.run_for(DETECTION)?;
    let mut workload = world.workload();
    let asking = async move { workload.retry(async |_, it| honesty::overview(it).await).await };
    let findings = world.complete("get the verdict", FAILOVER_MAX, asking)?.findings;
    for (index, machine) in world.machines.iter().enumerate() {
        let node = node_id(index);
        let services =
            machine.running.as_ref().ok_or("a node is down")?.process.panics().services();
        if services.is_empty() {
            return Err(format!("no service of node {node} has panicked"));
        }
        let of_node =
            findings.iter().filter(|it| it.finding.title.contains(&format!("node {node}")));
        for service in services {
            let failure = format!("cannot {service} without a panic");
            if !of_node.clone().any(|it| it.finding.cause.contains(&failure)) {
                return Err(format!("the verdict lacks that node {node} {failure}"));
            }
        }
    }
    // This needs the services that move replicas and leaders.
    drain(world, 0)?;
    configure(world, 0, Resource::Cluster, ConfigChange::Delete(DRAIN_KEY.to_owned()))
}

/// A node is drained. Then a setting for the cluster contradicts one of the node that assigns the replicas.
pub(crate) fn contradiction(world: &mut World) -> Result<(), String> {
    const MIN_KEY: &str = "log.cleaner.min.compaction.lag.ms";
    const MAX_KEY: &str = "log.cleaner.max.compaction.lag.ms";
    let set = |key: &str, value: &str| ConfigChange::Set(key.to_owned(), value.to_owned());
    let drained = 0;
    // With these partitions, an empty node that is not drained would get replicas.
    let creating = world.workload().create("more", 6, ("segment.bytes", 1 << 20));
    world.complete("create more partitions", RECOVERY_MAX, creating)?;
    drain(world, drained)?;
    let controller = metadata_leader(world)?;
    configure(world, controller, Resource::Broker(node_id(controller)), set(MIN_KEY, "2"))?;
    // A change is checked only against the settings of the node that receives it.
    let other = (controller + 1) % world.machines.len();
    configure(world, other, Resource::Cluster, set(MAX_KEY, "1"))?;
    let node = serving(world, controller)?;
    world.clients.spawn(async move {
        for _ in 0..3 * DETECTION.as_secs() {
            if hosts_replica(&node, drained) {
                ledger::violate(format!("the drained node {} has a replica", node_id(drained)));
            }
            sleep(Duration::from_secs(1)).await;
        }
    });
    world.run_for(3 * DETECTION)?;
    for key in [MAX_KEY, DRAIN_KEY] {
        configure(world, other, Resource::Cluster, ConfigChange::Delete(key.to_owned()))?;
    }
    Ok(())
}

/// Drains the node on a machine, and waits until it has no replica.
fn drain(world: &mut World, machine: usize) -> Result<(), String> {
    let change = ConfigChange::Set(DRAIN_KEY.to_owned(), node_id(machine).to_string());
    configure(world, machine, Resource::Cluster, change)?;
    world.run_until(RECOVERY_MAX, |world| {
        if hosts_replica(&*serving(world, machine)?, machine) {
            return Err(format!("node {} is not drained", node_id(machine)));
        }
        Ok(())
    })?;
    checks::becomes_healthy(world, RECOVERY_MAX)
}

/// Whether the metadata of `node` assigns a replica of a topic to a machine.
fn hosts_replica(node: &Node, machine: usize) -> bool {
    let image = node.metadata.image();
    let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
    partitions.any(|partition| partition.replica_on(node_id(machine)).is_some())
}

/// Sends a change of a setting to the node on a machine.
fn configure(
    world: &mut World,
    machine: usize,
    resource: Resource,
    change: ConfigChange,
) -> Result<(), String> {
    let mut workload = world.workload();
    workload.brokers = vec![workload.brokers.swap_remove(machine)];
    let changing = async move { workload.configure(&resource, change).await };
    world.complete("change a setting", FAILOVER_MAX, changing)
}

fn serving(world: &World, machine: usize) -> Result<Arc<Node>, String> {
    world.node(machine).ok_or_else(|| format!("node {} does not serve", node_id(machine)))
}

/// Waits until the first partition of a topic has a leader, and returns its machine.
pub(crate) fn leader(world: &mut World, topic: &str) -> Result<usize, String> {
    find(world, |node| leads_partition(node, topic, FIRST))
}

pub(crate) fn leads_partition(node: &Node, topic: &str, partition: PartitionIndex) -> bool {
    node.partitions.get(topic, partition).is_some_and(|replica| replica.leadership().is_leader)
}

fn metadata_leader(world: &mut World) -> Result<usize, String> {
    find(world, |node| node.controller.group_zero().leadership().is_leader)
}

fn find(world: &mut World, leads: impl Fn(&Node) -> bool) -> Result<usize, String> {
    let find = |world: &World| {
        let mut machines = 0..world.machines.len();
        let found = machines.find(|index| world.node(*index).is_some_and(|node| leads(&node)));
        found.ok_or_else(|| "there is no leader".to_owned())
    };
    world.run_until(FAILOVER_MAX, |world| find(world).map(drop))?;
    find(world)
}
