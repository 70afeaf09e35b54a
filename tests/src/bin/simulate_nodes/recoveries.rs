//! Disasters on three nodes, and an operator who follows `docs/operate/recovery.md` and accepts every plan.
//!
//! 1. A record that was acknowledged or read survives, unless an accepted plan names its offset.
//! 2. A plan gives up no record that a running node has before the first damage of its log.
//! 3. No node deletes the last intact copy of such a record, even if a plan has given it up.
//! 4. No [identifier](crate::identifiers) is assigned twice.

use std::collections::BTreeSet;
use std::time::Duration;

use vltava::start::StartError;
use vltava_base::clock::Clock;
use vltava_client::admin::Resource;
use vltava_client::{Client, ClientError};
use vltava_metadata::ClusterVersion;
use vltava_metadata::recovery::{Condition, PartitionPlan, Plan, RecoveryCall, Remedy};
use vltava_node::partition::admission::Writer;
use vltava_protocol::ids::{Offset, PartitionIndex};
use vltava_protocol::record::validate::Validated;
use vltava_protocol::record::{BatchBuilder, BatchFields, Codec};
use vltava_storage::disk::Disk;
use vltava_storage::log::OFFSETS_SKIPPED;
use vltava_storage::paths::replica_dir;

use crate::case::Case;
use crate::checks::{self, RECOVERY_MAX};
use crate::disks::{self, Batch};
use crate::faults::Fault;
use crate::history::Random;
use crate::identifiers::Identifiers;
use crate::ledger::Place;
use crate::operator::{self, reassign, some_members};
use crate::process::BLOCKING_POOL;
use crate::system;
use crate::workload::{PARTITIONS, TOPIC};
use crate::world::{World, broker, node_id};

pub(crate) const RANDOM: &[Case] = &[
    Case::new("random disaster", random_disaster),
    Case::new("random disaster at version 6", random_disaster).at(ClusterVersion::V6),
    Case::new("random disaster", random_disaster),
    Case::new("random disaster at version 5", random_disaster).at(ClusterVersion::FIRST),
];

pub(crate) const CASES: &[Case] = &[
    Case::new("node that returns late keeps the lost records", late_return),
    Case::new("lost records pass a multiple of a billion", near_a_billion)
        .at(ClusterVersion::FIRST),
    Case::new("single replica waits for its volume, and then restarts empty", single_replica),
    Case::new("damaged log is the longest, and is reported late", damaged_log),
    Case::new("learner of a canceled move has the last intact copy", canceled_move),
    Case::new("lost metadata has moved a partition from two replicas to one", lost_shrink),
    Case::new("only voter returns after a recovery, and serves no client", only_voter_returns),
];

const ALL: [usize; 3] = [0, 1, 2];
/// The time limit of `vltava cluster recover` for a request. A plan waits for elections and for reports.
const CALL_TIMEOUT: Duration = Duration::from_mins(1);
/// How long the replicas of a majority get records that the third one lacks.
const LAG: Duration = Duration::from_secs(6);
const PLAN_INTERVAL: Duration = Duration::from_secs(3);

/// What becomes of a node of the majority that fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fate {
    LostDisk,
    /// Only its metadata is damaged.
    DamagedMetadata,
    /// It returns with its disk after the recovery of the metadata.
    Returns,
    /// It returns with its disk after the recovery of the partitions.
    ReturnsLate,
}

/// Two nodes fail together, after the third one has fallen behind.
#[derive(Debug)]
struct Disaster {
    survivor: usize,
    /// At most one may return with intact metadata: two would form a second cluster.
    fates: [Fate; 2],
    /// Whether the survivor knows the internal topics that assign identifiers.
    has_early_identifiers: bool,
    /// Whether the offsets of the first partition pass a multiple of a billion while the survivor is behind.
    is_near_a_billion: bool,
    /// The machines to which the last partition moves while the survivor is behind.
    lost_move: Option<Vec<usize>>,
}

fn random_disaster(world: &mut World, random: &mut Random) -> Result<(), String> {
    use Fate::{DamagedMetadata, LostDisk, Returns, ReturnsLate};
    for partition in &PARTITIONS[1..] {
        let count = 1 + random.index(ALL.len());
        let machines = some_members(world, random, count);
        reassign(world, *partition, &machines)?;
    }
    let first = [LostDisk, LostDisk, DamagedMetadata][random.index(3)];
    let second = [LostDisk, DamagedMetadata, Returns, ReturnsLate][random.index(4)];
    let count = 1 + random.index(ALL.len());
    let disaster = Disaster {
        survivor: random.index(ALL.len()),
        fates: [first, second],
        has_early_identifiers: random.index(2) == 0,
        is_near_a_billion: random.index(2) == 0,
        lost_move: (random.index(3) == 0).then(|| some_members(world, random, count)),
    };
    disaster.run(world, random).map_err(|error| format!("{error}, in {disaster:?}"))
}

fn late_return(world: &mut World, random: &mut Random) -> Result<(), String> {
    let disaster = Disaster {
        survivor: 2,
        fates: [Fate::LostDisk, Fate::ReturnsLate],
        has_early_identifiers: true,
        is_near_a_billion: false,
        lost_move: None,
    };
    disaster.run(world, random)
}

/// The remaining replica leads, so the node of the other one must be admitted without a plan, also by a
/// third node.
fn lost_shrink(world: &mut World, random: &mut Random) -> Result<(), String> {
    reassign(world, PARTITIONS[2], &[2, 0])?;
    world.unnamed = Some(0);
    let disaster = Disaster {
        survivor: 1,
        fates: [Fate::LostDisk, Fate::DamagedMetadata],
        has_early_identifiers: true,
        is_near_a_billion: false,
        lost_move: Some(vec![0]),
    };
    disaster.run(world, random)
}

/// Of two nodes, only one votes on the metadata. It can register without the other one, and its slow network
/// makes it do so before any response arrives.
fn only_voter_returns(world: &mut World, _: &mut Random) -> Result<(), String> {
    let [first, second, removed] = ALL;
    PARTITIONS.into_iter().try_for_each(|it| reassign(world, it, &[first, second]))?;
    let removal = operator::begin_removal(world, removed);
    operator::end_removal(world, removed, &removal)?;
    world.run_for(LAG)?;
    let leads =
        world.node(first).is_some_and(|it| it.controller.group_zero().leadership().is_leader);
    let (voter, survivor) = if leads { (first, second) } else { (second, first) };
    disks::stop(world, voter)?;
    let mut recovery = Recovery::begin(world, survivor);
    recovery.recover_metadata(world)?;
    let slow = Fault::Slow(Duration::from_millis(200));
    slow.begin(world, voter);
    returns_to_new_metadata(world, voter)?;
    slow.end(world, voter);
    world.add_machine();
    checks::all_serve(world)?;
    recovery.finish(world)
}

/// Starts a node that has missed the recovery of the metadata.
fn returns_to_new_metadata(world: &mut World, machine: usize) -> Result<(), String> {
    world.machines[machine].may_fail = true;
    match checks::exits_without_serving(world, machine)? {
        StartError::LostMetadata => Ok(()),
        failure => Err(format!("node {} has exited with {failure:?}", node_id(machine))),
    }
}

/// At this version, the metadata has no bound of the offsets.
fn near_a_billion(world: &mut World, random: &mut Random) -> Result<(), String> {
    let disaster = Disaster {
        survivor: 0,
        fates: [Fate::LostDisk; 2],
        has_early_identifiers: false,
        is_near_a_billion: true,
        lost_move: None,
    };
    disaster.run(world, random)
}

impl Disaster {
    fn run(&self, world: &mut World, random: &mut Random) -> Result<(), String> {
        tracing::info!(disaster = ?self, "a disaster begins");
        let survivor = self.survivor;
        let failing = [1, 2].map(|step| (survivor + step) % ALL.len());
        let mut identifiers = Identifiers::new(world)?;
        if self.has_early_identifiers {
            identifiers.assign(world, &ALL)?;
        }
        self.fall_behind(world, &mut identifiers, failing)?;
        let with = |fate| {
            failing.into_iter().zip(self.fates).filter(move |it| it.1 == fate).map(|it| it.0)
        };
        // A power cut can bring back a replica that was deleted before the disaster.
        let kept = ALL.into_iter().filter(|it| with(Fate::LostDisk).all(|lost| lost != *it));
        let batches = kept.flat_map(|it| disks::batches_on(world, &world.machines[it].disk));
        let undeleted: BTreeSet<_> = batches.map(|batch| batch.place).collect();
        for (machine, fate) in failing.into_iter().zip(self.fates) {
            if fate == Fate::DamagedMetadata {
                // After a power cut, the write-ahead files would undo the damage.
                disks::stop(world, machine)?;
            }
            world.cut_power(machine);
            world.machines[machine].may_fail = true;
        }
        with(Fate::LostDisk).for_each(|machine| drop(world.replace_disk(machine)));
        with(Fate::DamagedMetadata)
            .try_for_each(|machine| disks::damage_metadata(world, machine))?;
        let mut recovery = Recovery::begin(world, survivor);
        recovery.intact.retain(|place| undeleted.contains(place));
        Fault::Isolation.end(world, survivor);
        if random.index(3) == 0 {
            world.cut_power(survivor);
            world.start(survivor);
        }
        with(Fate::DamagedMetadata).for_each(|machine| world.start(machine));
        with(Fate::LostDisk).filter(|_| random.index(2) == 0).for_each(|it| world.start(it));

        recovery.recover_metadata(world)?;
        let mut image = None;
        world.run_until(RECOVERY_MAX, |world| {
            image = world.node(survivor).map(|node| node.metadata.image());
            image.as_ref().map(drop).ok_or_else(|| "the survivor is not registered".to_owned())
        })?;
        identifiers.check_counters(&image.expect("the survivor is registered"))?;
        let late: Vec<_> = with(Fate::ReturnsLate).collect();
        recovery.recover_partitions(world, &late)?;
        if let [machine] = late[..] {
            returns_to_new_metadata(world, machine)?;
            recovery.recover_partitions(world, &[])?;
        }
        checks::all_commit(world)?;
        recovery.recovered.iter().try_for_each(|it| identifiers.check_epoch(world, *it))?;
        identifiers.assign(world, &ALL)?;
        recovery.finish(world)
    }

    fn fall_behind(
        &self,
        world: &mut World,
        identifiers: &mut Identifiers,
        majority: [usize; 2],
    ) -> Result<(), String> {
        if self.is_near_a_billion {
            // The writers need a few seconds for these offsets.
            jump(world, PARTITIONS[0], Offset(OFFSETS_SKIPPED - 8))?;
        }
        Fault::Isolation.begin(world, self.survivor);
        if let Some(target) = self.lost_move.clone() {
            let mut client = world.workload();
            client.brokers = vec![broker(majority[0])];
            let request =
                async move { operator::request_move(&mut client, PARTITIONS[2], &target).await };
            // A move to the survivor may be rejected. It must not begin after the recovery.
            let requesting = world.clients.spawn(request);
            world.run_for(LAG)?;
            requesting.abort();
        }
        world.run_for(LAG)?;
        identifiers.assign(world, &majority)?;
        identifiers.note_used(world);
        Ok(())
    }
}

/// The offsets are far beyond what a recovery skips without their bound in the metadata.
fn single_replica(world: &mut World, _: &mut Random) -> Result<(), String> {
    let partition = PARTITIONS[0];
    let machine = 1;
    let mut identifiers = Identifiers::new(world)?;
    reassign(world, partition, &[machine])?;
    for billions in [2, 4] {
        jump(world, partition, Offset(billions * OFFSETS_SKIPPED))?;
    }
    let volume = world.replace_disk(machine);
    world.start(machine);
    world.run_for(LAG)?;
    if world.node(machine).is_some() {
        return Err("an empty directory has replaced the only replica".to_owned());
    }
    world.replace_disk(machine);
    world.machines[machine].disk = volume;
    checks::all_serve(world)?;
    checks::all_commit(world)?;
    world.run_for(LAG)?;
    identifiers.note_used(world);

    world.replace_disk(machine);
    let mut recovery = Recovery::begin(world, 0);
    recovery.recover_partitions(world, &[])?;
    checks::all_commit(world)?;
    identifiers.check_epoch(world, partition)?;
    recovery.finish(world)
}

/// One replica is behind, one is lost, and the third is damaged in a batch that only the lost one had too.
fn damaged_log(world: &mut World, _: &mut Random) -> Result<(), String> {
    let [behind, damaged, lost] = ALL;
    disks::stop(world, behind)?;
    world.run_for(LAG)?;
    checks::all_commit(world)?;
    world.replace_disk(lost);
    world.run_for(disks::CONSUMER_LAG)?;
    disks::stop(world, damaged)?;
    let batches = disks::batches_in_use(world, damaged);
    let last =
        batches.into_iter().rfind(|it| it.place.0 == PARTITIONS[0]).ok_or("the log is empty")?;
    disks::flip(world, damaged, &last.path, last.bytes.start);
    // A start reads only the batches that no index covers.
    let index = last.path.with_extension("index");
    world.machines[damaged].disk.remove(&index).map_err(|error| error.to_string())?;
    let mut recovery = Recovery::begin(world, behind);
    recovery.damage = Some((damaged, last));
    world.start(behind);
    world.start(damaged);
    world.run_for(LAG)?;

    let stall = |world: &World, what| {
        world.machines[damaged].running.iter().for_each(|it| it.process.stall(what));
    };
    stall(world, Some(BLOCKING_POOL));
    let plan = recovery.accept_next_plan(world, false)?.ok_or("there is no plan")?;
    if plan.partitions.iter().all(|it| it.action != Remedy::WaitForReport) {
        return Err(format!("the plan does not wait for a running node: {plan:?}"));
    }
    stall(world, None);
    let outdated = RecoveryCall { accepted: Some(plan.id()), ..RecoveryCall::default() };
    if recovery.call(world, outdated)?.is_some() {
        return Err("an outdated plan was executed".to_owned());
    }
    recovery.recover_partitions(world, &[])?;
    recovery.finish(world)
}

/// The node that is down keeps the other new replica a learner, although that has all records.
fn canceled_move(world: &mut World, _: &mut Random) -> Result<(), String> {
    let (partition, [source, learner, down]) = (PARTITIONS[0], ALL);
    reassign(world, partition, &[source])?;
    disks::stop(world, down)?;
    let mut client = world.workload();
    let request = async move { operator::request_move(&mut client, partition, &ALL).await };
    world.complete("begin the move", RECOVERY_MAX, request)?;
    world.run_for(LAG)?;
    let batches = disks::batches_in_use(world, source);
    let first = batches.into_iter().find(|it| it.place.0 == partition).ok_or("the log is empty")?;
    disks::await_intact(world, &[learner], first.place)?;
    first.flip_value(world, source);
    let mut client = world.workload();
    let request = async move { operator::request_move(&mut client, partition, &[source]).await };
    world.complete("cancel the move", RECOVERY_MAX, request)?;
    reassign(world, partition, &[source])?;
    world.run_for(LAG)?;
    if !intact_records(world).contains(&first.place) {
        return Err(format!("the last intact copy of {:?} was deleted", first.place));
    }
    if disks::batches_in_use(world, source).iter().all(|it| it.place != first.place) {
        first.flip_value(world, source);
        disks::restart(world, source)?;
    }
    Recovery::begin(world, source).finish(world)
}

/// Makes a partition continue at `offset`, with a batch without records, as a mirror does.
fn jump(world: &mut World, partition: PartitionIndex, offset: Offset) -> Result<(), String> {
    let leader =
        operator::replica(world, operator::leader(world, partition)?, partition).expect("it leads");
    let delta = (offset.0 - leader.view().log_end_offset.0 - 1) as i32;
    let batch = BatchBuilder::new(Codec::None, None).build_spanning(&BatchFields::default(), delta);
    let batch = Validated::own(batch.expect("it is not compressed"));
    let admission = leader.admit(Writer::Http).map_err(|code| format!("cannot jump: {code:?}"))?;
    let appending = leader.clone();
    let running = world.machines[operator::leader(world, partition)?].running.as_ref();
    running.expect("it leads").process.spawn(async move {
        appending
            .append(&admission, &batch, Clock::default().now())
            .expect("the cluster is healthy");
    });
    world.run_until(RECOVERY_MAX, |world| {
        let mut replicas = ALL.into_iter().filter_map(|it| operator::replica(world, it, partition));
        let is_everywhere = replicas.all(|it| it.view().high_watermark >= offset);
        is_everywhere.then_some(()).ok_or_else(|| "the jump is not committed".to_owned())
    })
}

/// The operator's way back from a disaster.
struct Recovery {
    /// The machine that gets all commands.
    bootstrap: usize,
    /// The records that were intact on some disk after the disaster.
    intact: BTreeSet<Place>,
    /// The first damaged batch of a log, and its machine.
    damage: Option<(usize, Batch)>,
    recovered: BTreeSet<PartitionIndex>,
}

impl Recovery {
    fn begin(world: &World, bootstrap: usize) -> Self {
        Self { bootstrap, intact: intact_records(world), damage: None, recovered: BTreeSet::new() }
    }

    fn recover_metadata(&mut self, world: &mut World) -> Result<(), String> {
        let end = system::now() + RECOVERY_MAX;
        while system::now() < end {
            world.run_for(PLAN_INTERVAL)?;
            if self.accept_next_plan(world, true)?.is_some_and(|it| !it.partitions.is_empty()) {
                return Ok(());
            }
        }
        Err("cannot recover the metadata".to_owned())
    }

    /// Starts all nodes except the `absent` ones, and accepts plans until they serve and nothing more can be
    /// recovered.
    fn recover_partitions(&mut self, world: &mut World, absent: &[usize]) -> Result<(), String> {
        let present = || ALL.into_iter().filter(|it| !absent.contains(it));
        let end = system::now() + RECOVERY_MAX;
        let mut plan = None;
        while system::now() < end {
            present().for_each(|machine| world.start(machine));
            world.run_for(PLAN_INTERVAL)?;
            plan = self.accept_next_plan(world, false)?;
            let Some(Plan { partitions, .. }) = &plan else { continue };
            let all_serve = present().all(|machine| world.node(machine).is_some());
            let needs_absent =
                |it: &PartitionPlan| !absent.is_empty() && it.action == Remedy::WaitForNode;
            if partitions.iter().all(needs_absent) && (all_serve || !absent.is_empty()) {
                return Ok(());
            }
        }
        Err(format!(
            "after {RECOVERY_MAX:?}, the recovery has not ended; the last plan is {plan:?}"
        ))
    }

    /// Gets a plan, and has it executed if it has an effect. Returns `None` if the node rejects either.
    fn accept_next_plan(
        &mut self,
        world: &mut World,
        metadata: bool,
    ) -> Result<Option<Plan>, String> {
        let call = RecoveryCall { metadata, ..RecoveryCall::default() };
        let Some(plan) = self.call(world, call.clone())? else { return Ok(None) };
        tracing::info!(?plan, "the operator reads a plan");
        if !plan.partitions.iter().any(PartitionPlan::is_recovered) {
            return Ok(Some(plan));
        }
        let mut checked = Ok(());
        for planned in plan.partitions.iter().filter(|it| it.topic == TOPIC && it.is_recovered()) {
            checked = checked.and(self.check_plan(world, planned));
            // Before version 6, a plan has offsets only for the replicas of the node that makes it.
            let lost_from = planned.lost_from.unwrap_or(Offset::ZERO);
            let doubtful_from = planned.uncommitted_from().unwrap_or(lost_from);
            let lost =
                world.ledger.borrow_mut().accept_loss(planned.partition, doubtful_from, lost_from);
            tracing::info!(partition = %planned.partition, lost, "the operator gives up records");
        }
        let executed = self.call(world, RecoveryCall { accepted: Some(plan.id()), ..call })?;
        // A partition may have got a leader and new records since the plan, which is then rejected.
        if executed.is_some() {
            checked?;
        }
        let planned = executed.iter().flat_map(|it| &it.partitions);
        let recovered = planned.filter(|it| it.topic == TOPIC && it.is_recovered());
        self.recovered.extend(recovered.map(|it| it.partition));
        Ok(executed)
    }

    /// Invariant 2.
    fn check_plan(&self, world: &World, plan: &PartitionPlan) -> Result<(), String> {
        let Some(lost_from) = plan.lost_from else { return Ok(()) };
        let states = [Condition::InService, Condition::Damaged, Condition::Unreported];
        for facts in plan.replicas.iter().filter(|it| states.contains(&it.state)) {
            let machine =
                ALL.into_iter().find(|it| node_id(*it) == facts.node).expect("it is a member");
            let damage = self.damage.as_ref().filter(|(on, _)| *on == machine);
            let is_needless = |batch: &Batch| {
                batch.path.starts_with(replica_dir(facts.replica))
                    && batch.place.1 >= lost_from
                    && damage.is_none_or(|(_, damaged)| batch.place < damaged.place)
                    && !world.ledger.borrow().is_given_up(batch.place)
            };
            if let Some(batch) = disks::batches_in_use(world, machine).into_iter().find(is_needless)
            {
                return Err(format!(
                    "{plan:?} gives up {:?}, which is intact on a running node",
                    batch.place
                ));
            }
        }
        Ok(())
    }

    fn call(&self, world: &mut World, call: RecoveryCall) -> Result<Option<Plan>, String> {
        let address = broker(self.bootstrap);
        let calling = async move {
            let mut client = Client::connect(&address, CALL_TIMEOUT).await?;
            let plan =
                client.call_recovery(serde_json::to_vec(&call).expect("it is JSON").into()).await?;
            Ok::<Plan, ClientError>(serde_json::from_slice(&plan).expect("it is a plan"))
        };
        let result = world.complete("call the recovery", RECOVERY_MAX, calling)?;
        Ok(result.inspect_err(|error| tracing::info!(%error, "the operator gets no plan")).ok())
    }

    /// Resumes retention, gives each partition three replicas, checks invariant 3, and cleans up.
    fn finish(self, world: &mut World) -> Result<(), String> {
        let call = RecoveryCall { paused: true, ..RecoveryCall::default() };
        let paused = self.call(world, call)?.ok_or("cannot list the paused topics")?.paused;
        let mut client = world.workload();
        let resuming = async move {
            for topic in paused.into_iter().map(Resource::Topic) {
                client.retry(async |_, it| it.alter_config(&topic, &[], false).await).await;
            }
        };
        world.complete("resume retention", RECOVERY_MAX, resuming)?;
        let members = world.members();
        PARTITIONS.into_iter().try_for_each(|partition| reassign(world, partition, &members))?;
        if let Some(place) = self.intact.difference(&intact_records(world)).next() {
            return Err(format!("the last intact copy of {place:?} was deleted"));
        }
        operator::become_healthy(world)
    }
}

/// The records that begin an intact batch on any disk, in use or moved aside.
fn intact_records(world: &World) -> BTreeSet<Place> {
    let all = world.machines.iter().flat_map(|it| it.former_disks.iter().chain([&it.disk]));
    all.flat_map(|disk| disks::batches_on(world, disk)).map(|batch| batch.place).collect()
}
