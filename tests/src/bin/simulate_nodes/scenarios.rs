//! The course of a run: a cluster is founded, suffers faults under load, recovers, and is checked.

use std::time::Duration;

use clap::ValueEnum;
use vltava_protocol::ids::LeaderEpoch;

use crate::case::Case;
use crate::checks::{self, RECOVERY_MAX};
use crate::faults::{self, Fault};
use crate::history::Random;
use crate::liveness::{self, DETECTION};
use crate::workload::{PARTITIONS, TOPIC};
use crate::world::{World, node_id};
use crate::{
    bounds, damage, directed, disks, honesty, members, operator, panics, recoveries, transactions,
};

/// The time of the overlapping faults.
const FAULTS_TIME: Duration = Duration::from_secs(40);
/// A third of the scenarios with a fixed course.
const PHASE: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Scenario {
    /// Three to five nodes with overlapping faults and a drain, and then with lasting faults of a minority.
    Faults,
    /// Three nodes for a minute, in which a leader crashes and returns.
    Failover,
    /// Three nodes for a minute without faults, in which no leader may change and no problem appear.
    Quiet,
    /// All disks return to an earlier state, as if they had lied about their syncs. The run must fail.
    LyingDisks,
    /// Five nodes, of which several minorities get lasting faults, one after the other.
    Liveness,
    /// The clients cannot reach a leader, and the verdict cannot know that. The run must fail.
    HiddenStall,
    /// A node reaches a leader, but gets no responses.
    LostResponses,
    /// The flusher of a leader stalls.
    StalledLeader,
    /// A follower catches up by 12 MiB over a slow link.
    Backlog,
    /// A node replaces many damaged replicas while a peer is slow.
    SlowRepair,
    /// The services of four nodes panic, and then drain one of them.
    Panics,
    /// One of four nodes is drained, and then two settings contradict each other.
    Contradiction,
    /// An operator moves partitions, and adds and removes nodes, during faults.
    Operator,
    /// One disk at a time is lost, outdated, full, failing or damaged, during other faults.
    Disks,
    /// Two of three disks are lost or damaged, and an operator accepts the plans of the recovery.
    Recovery,
    /// One of the fixed cases of damaged records. The seed selects it.
    Damage,
    /// One of the fixed cases of nodes that are suspended, replaced, added or removed. The seed selects it.
    Members,
    /// One of the fixed cases of recoveries. The seed selects it.
    Disasters,
}

impl Scenario {
    /// Returns a summary of the run. Errors: the first violation.
    pub(crate) fn run(self, seed: u64) -> Result<String, String> {
        let mut random = Random::new(seed);
        let nodes = match self {
            Self::Faults | Self::Operator | Self::Disks => 3 + random.index(3),
            Self::Panics | Self::Contradiction => 4,
            Self::Liveness => 5,
            _ => 3,
        };
        let mut world = World::new(nodes, random.fork());
        let case = self.case(seed);
        let name = case.map_or_default(|case| case.prepare(&mut world));
        let result = self.run_in(&mut world, &mut random, case).map_err(|it| format!("{name}{it}"));
        let ledger = world.ledger.clone();
        world.end();
        let (acknowledged, rejected) = (ledger.borrow().acknowledged, ledger.borrow().rejected());
        let unknown = ledger.borrow().unknown;
        let writes = format!("{acknowledged} acknowledged, {rejected} rejected, {unknown} unknown");
        result.map(|()| format!("{name}{nodes} nodes, {writes}"))
    }

    fn case(self, seed: u64) -> Option<&'static Case> {
        let cases = match self {
            Self::Operator => operator::RANDOM,
            Self::Disks => disks::RANDOM,
            Self::Recovery => recoveries::RANDOM,
            Self::Damage => damage::CASES,
            Self::Members => members::CASES,
            Self::Disasters => recoveries::CASES,
            _ => return None,
        };
        Some(&cases[seed as usize % cases.len()])
    }

    fn run_in(
        self,
        world: &mut World,
        random: &mut Random,
        case: Option<&Case>,
    ) -> Result<(), String> {
        checks::all_serve(world)?;
        let creating = world.workload().create_topic();
        world.complete("create the topic", RECOVERY_MAX, creating)?;
        for partition in PARTITIONS {
            let (producer, consumer) = (world.workload(), world.workload());
            world.clients.spawn(producer.produce(partition));
            world.clients.spawn(consumer.consume(partition));
        }
        checks::all_commit(world)?;
        let has_coordinators = matches!(
            self,
            Self::Faults
                | Self::Failover
                | Self::Quiet
                | Self::Liveness
                | Self::Operator
                | Self::Disks
        );
        if has_coordinators {
            transactions::start(world)?;
        }
        let watching = honesty::watch(world.workload());
        world.clients.spawn(watching);
        match self {
            Self::Faults => with_faults(world, random)?,
            Self::Failover => with_failover(world)?,
            Self::Quiet => without_faults(world)?,
            Self::LyingDisks => with_lying_disks(world)?,
            Self::Liveness => liveness::rounds(world, random)?,
            Self::HiddenStall => directed::hidden_stall(world)?,
            Self::LostResponses => directed::lost_responses(world)?,
            Self::StalledLeader => directed::stalled_leader(world)?,
            Self::Backlog => directed::backlog(world)?,
            Self::SlowRepair => directed::slow_repair(world)?,
            Self::Panics => directed::services_panic(world)?,
            Self::Contradiction => directed::contradiction(world)?,
            _ => (case.expect("the other scenarios have cases").course)(world, random)?,
        }
        checks::all_serve(world)?;
        panics::all_restart(world, RECOVERY_MAX)?;
        checks::becomes_healthy(world, RECOVERY_MAX)?;
        checks::all_commit(world)?;
        if has_coordinators {
            transactions::coordinators_work(world)?;
        }
        checks::all_agree(world)?;
        transactions::all_are_atomic(world)?;
        bounds::all_released(world)
    }
}

fn with_faults(world: &mut World, random: &mut Random) -> Result<(), String> {
    let nodes = world.machines.len();
    let drain = (nodes > 3).then(|| {
        let node = node_id(random.index(nodes));
        let delay = random.millis(0..20_000);
        let draining = world.workload().drain(node, random.millis(1_000..20_000));
        world.clients.spawn(async move {
            tokio::time::sleep(delay).await;
            draining.await;
        })
    });
    faults::inject(world, random, FAULTS_TIME)?;
    checks::all_serve(world)?;
    let lasting = liveness::minority(world, random);
    liveness::survives(world, &lasting)?;
    checks::all_serve(world)?;
    world.run_until(RECOVERY_MAX, |_| match &drain {
        Some(drain) if !drain.is_finished() => Err("cannot begin or end the drain".to_owned()),
        _ => Ok(()),
    })
}

fn with_failover(world: &mut World) -> Result<(), String> {
    world.run_for(PHASE)?;
    let leader = directed::leader(world, TOPIC)?;
    Fault::Crash.begin(world, leader);
    checks::all_commit(world)?;
    world.run_for(PHASE)?;
    Fault::Crash.end(world, leader);
    world.run_for(PHASE)
}

fn without_faults(world: &mut World) -> Result<(), String> {
    world.run_for(DETECTION)?;
    let before = epochs(world);
    for _ in 0..3 {
        world.run_for(PHASE)?;
        checks::becomes_healthy(world, Duration::ZERO)?;
    }
    let after = epochs(world);
    if after != before {
        return Err(format!("the leader epochs have changed from {before:?} to {after:?}"));
    }
    Ok(())
}

fn with_lying_disks(world: &mut World) -> Result<(), String> {
    let earlier: Vec<_> = world.machines.iter().map(|machine| machine.disk.fork()).collect();
    checks::all_commit(world)?;
    for (index, disk) in earlier.into_iter().enumerate() {
        world.cut_power(index);
        world.machines[index].disk = disk;
    }
    Ok(())
}

/// The leader epochs of the topic and of the metadata, as each node knows them.
fn epochs(world: &World) -> Vec<LeaderEpoch> {
    let mut epochs = Vec::new();
    for node in (0..world.machines.len()).filter_map(|index| world.node(index)) {
        let replicas = PARTITIONS.into_iter().filter_map(|index| node.partitions.get(TOPIC, index));
        let replicas = replicas.chain([node.controller.group_zero().clone()]);
        epochs.extend(replicas.map(|replica| replica.leadership().epoch));
    }
    epochs
}
