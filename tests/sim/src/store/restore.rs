//! Loads a point into a new cluster whose nodes crash meanwhile, and continues the workload there.

use futures_util::future::{Either, select};
use vltava_node::log_dir::OpenedLogDir;
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_remote::load::{LoadError, Loader, Target};
use vltava_remote::pack::PartitionKey;
use vltava_remote::store::StoreError;
use vltava_storage::disk::sim::{Fault, FaultPlan};
use vltava_storage::log::PartitionLog;

use super::bucket::Bucket;
use super::faults::empty_world;
use super::ids::{self, EPOCHS_AHEAD, OFFSETS_AHEAD};
use super::metadata::{group_of, key_of};
use super::selection::Selected;
use crate::checker::{Model, Violation, violated};
use crate::cluster::GroupId;
use crate::coordinators::Workload;
use crate::coordinators::faults::REPLICAS;
use crate::network::NodeId;
use crate::world::World;

pub(super) async fn run(bucket: &Bucket, selected: &Selected) -> Result<(), Violation> {
    let executor = &bucket.executor;
    let known = &selected.known;
    ids::check(bucket, selected)?;
    let nodes: usize = executor.one_of(&[1, 2, 3, 5]);
    let Some(world) = load_cluster(bucket, selected, nodes).await? else { return Ok(()) };
    let is_older = bucket.with(|state| state.checker.listed().any(|it| it.id > known.id));
    executor.hit(if is_older { "older point restored" } else { "newest point restored" });
    let continuation = if known.id.is_complete {
        known.step.continuation.clone()
    } else {
        executor.hit("incomplete point restored");
        world.continuation()
    };
    executor.hit(continuation(world)?);
    Ok(())
}

/// Returns a world with the point's logs that has not started yet, or `None` if a pack is damaged.
pub(super) async fn load_cluster(
    bucket: &Bucket,
    selected: &Selected,
    nodes: usize,
) -> Result<Option<World>, Violation> {
    let executor = &bucket.executor;
    let known = &selected.known;
    let mut world = empty_world(executor, nodes);
    world.continue_from(known.step.at);
    let mut founded = vec![Vec::<GroupId>::new(); nodes];
    // The groups keep their numbers, so those of the metadata and of deleted topics exist too, and are empty.
    for (durability, _) in &known.step.groups {
        let founder = executor.below(nodes);
        let group = world.add_group(&[founder], *durability);
        if known.step.image.topic_by_id(key_of(group).topic).is_some() {
            founded[founder].push(group);
        }
        if let Some((_, model)) = known.logs.get(&key_of(group)) {
            world.models[group] = Model::clone(model);
        }
    }
    bucket.with(|it| it.fault_permille = executor.one_of(&[0, 50]));
    for (node, groups) in founded.iter().enumerate() {
        for _ in 0..executor.below(3) {
            load(bucket, selected, &mut world, node, groups, Some(executor.within(0..80))).await?;
        }
        if !load(bucket, selected, &mut world, node, groups, None).await? {
            executor.hit("damaged pack rejected");
            return Ok(None);
        }
        let replicas: Vec<_> = (node..node + REPLICAS.min(nodes)).map(|it| it % nodes).collect();
        for group in groups {
            world.cluster.retarget(*group, &replicas);
        }
    }
    Ok(Some(world))
}

/// Starts a node, loads and checks its logs, and ends with a crash. That comes early if the disk executes
/// more than `ops_max` operations. Returns whether the logs are loaded.
async fn load(
    bucket: &Bucket,
    selected: &Selected,
    world: &mut World,
    node: NodeId,
    groups: &[GroupId],
    ops_max: Option<u64>,
) -> Result<bool, Violation> {
    let executor = &*bucket.executor;
    let point = &selected.point;
    let OpenedLogDir { log_dir, mut flusher } = world.open_log_dir(node)?;
    let mut targets = Vec::new();
    for group in groups {
        let key = key_of(*group);
        let log = world.open_unfounded(&log_dir, *group)?;
        let highest = selected.highest.partitions.get(&key).copied();
        let (highest_offset, highest_epoch) = highest.unwrap_or((Offset::ZERO, LeaderEpoch(0)));
        let position = point.state.positions.get(&key).copied();
        targets.push(Target { key, log, position, highest_offset, highest_epoch });
    }
    let disk = world.machines[node].disk.clone();
    let loses_power = executor.one_in(2);
    let last_op = ops_max.map_or(u64::MAX, |ops| disk.op_count() + ops);
    if loses_power && ops_max.is_some() {
        disk.fail(FaultPlan::from(last_op, Fault::Io));
    }
    let loader = Loader::new(log_dir.queue.clone(), targets);
    let loading = async {
        loop {
            match loader.run(executor, bucket, &point.packs, point.key).await {
                Err(LoadError::Store(StoreError::Failed(_))) => executor.hit("loading continued"),
                result => return result,
            }
        }
    };
    let pause_max = executor.one_of(&[800, 10_000]);
    let flushing = async {
        while disk.op_count() <= last_op {
            flusher.round()?;
            executor.pass(executor.within(50..pause_max)).await;
        }
        Ok::<(), Violation>(())
    };
    let logs = match select(Box::pin(loading), Box::pin(flushing)).await {
        _ if disk.op_count() > last_op => {
            executor.hit("crash while loading");
            None
        }
        Either::Left((Err(LoadError::Damaged(name)), _))
            if !bucket.with(|it| it.checker.has_intact(&name)) =>
        {
            None
        }
        Either::Left((result, _)) => Some(result?),
        Either::Right((result, _)) => violated!("node {node} cannot flush: {result:?}"),
    };
    if ops_max.is_none() {
        while !log_dir.queue.is_empty() {
            flusher.round()?;
        }
        for (key, log) in logs.iter().flatten() {
            let group = group_of(key.topic);
            let result = check_log(bucket, selected, *key, log, &world.models[group]);
            result.map_err(|it| Violation(format!("group {group}: {it}")))?;
        }
    }
    let machine = &mut world.machines[node];
    machine.disk = if loses_power { disk.power_cut(executor.random()) } else { disk.crash() };
    machine.kernel += u64::from(loses_power);
    Ok(logs.is_some())
}

/// Checks that a log has the records of its model, and will assign no offset or epoch that any point has.
fn check_log(
    bucket: &Bucket,
    selected: &Selected,
    key: PartitionKey,
    log: &PartitionLog,
    model: &Model,
) -> Result<(), Violation> {
    let view = log.view().read();
    let term = log.state().vote.term;
    let saved_start = selected.known.logs.get(&key).map(|(position, _)| position.log_start);
    let (start, end) = (model.log_start().max(saved_start.unwrap_or_default()), model.end_offset());
    if view.log_start_offset != start {
        violated!("the log starts at {} instead of {start}", view.log_start_offset);
    }
    // Remote records are read once the cluster runs.
    let (local_start, mut batches) = (view.local_start(), Vec::new());
    for slice in view.read(local_start, end, usize::MAX, true)? {
        batches.extend_from_slice(&slice.bytes()?);
    }
    model.on_whole_log(local_start, &batches.into())?;
    if view.compacted_end > start {
        bucket.executor.hit("compacted log restored");
    }
    if saved_start.is_none() {
        bucket.executor.hit("partition restored empty");
    }
    bucket.with(|state| {
        let readable =
            state.checker.listed().filter(|it| state.checker.has_intact(&it.id.object()));
        for (used, _) in readable.filter_map(|point| point.logs.get(&key)) {
            if view.log_end_offset < used.end_offset + OFFSETS_AHEAD
                || term < used.epoch.0 as u64 + EPOCHS_AHEAD
            {
                violated!(
                    "offset {} or epoch {term} is too close to {used:?}",
                    view.log_end_offset
                );
            }
        }
        Ok(())
    })
}
