//! After the random faults, backups must recover by themselves. Then one incident may follow whose exact
//! outcome can only be checked without other faults.

use std::sync::Arc;

use vltava_remote::coordinator::Command;
use vltava_remote::names::{PointId, generation_of};

use super::bucket::SLOW;
use super::expiry::{change_settings, expire_in_full_store};
use super::node::serve;
use super::site::Site;
use crate::checker::{Violation, violated};
use crate::network::{NodeId, Time};
use crate::world::TICK;

pub(super) async fn run(site: &Arc<Site>) -> Result<(), Violation> {
    end_faults(site).await?;
    match site.executor.below(8) {
        0 | 1 => elect_unclean(site).await,
        2 => run_copy(site).await.map(drop),
        3 => {
            remove_object(site).await?;
            expire_all(site).await
        }
        4 => expire_all(site).await,
        5 => change_settings(site).await,
        6 => expire_in_full_store(site).await,
        _ => Ok(()),
    }
}

/// Ends the faults and the workload, and waits for the recovery.
pub(super) async fn end_faults(site: &Site) -> Result<(), Violation> {
    site.bucket.with(|it| (it.fault_permille, it.down_until) = (0, 0));
    site.with(|state| {
        state.workload.world().heal();
        state.clock_errors_ms.fill(0);
        (state.is_idle, state.metadata.saves_scratch) = (true, true);
    });
    recover(site).await
}

/// Waits until all groups are healthy, and then for a scheduled point if backups are enabled.
pub(super) async fn recover(site: &Site) -> Result<(), Violation> {
    let unwell = || site.world(|world| (0..world.models.len()).find_map(|it| world.unwell(it)));
    site.executor.until(|| unwell().map_or(Ok(()), Err)).await?;
    if !site.config.has_backups() {
        return Ok(());
    }
    let since = site.executor.now();
    let status = || format!("no complete point arrives: {:?}", site.with(|it| it.handle.status()));
    site.executor.until(|| good_points(site, since).pop().ok_or_else(status)).await.map(drop)
}

/// The intact and complete points whose cuts are not before `since`.
fn good_points(site: &Site, since: Time) -> Vec<PointId> {
    site.bucket.with(|state| {
        let recent = state.checker.listed().filter(|it| it.step.at >= since && it.id.is_complete);
        recent.filter(|it| state.checker.is_intact(it)).map(|it| it.id).collect()
    })
}

/// Repeats a command until it succeeds. Its point must be from after the command.
pub(super) async fn execute(site: &Site, command: Command) -> Result<Option<PointId>, Violation> {
    let submit = || (site.executor.now(), site.with(|it| it.handle.submit(command)));
    let (mut since, mut ticket) = submit();
    let mut problem = format!("{command:?} does not end");
    let outcome = site.executor.until(|| {
        match site.with(|it| it.handle.outcome(ticket)) {
            Some(Ok(point)) => return Ok(point),
            Some(Err(error)) => {
                problem = format!("{command:?} fails: {error}");
                (since, ticket) = submit();
            }
            None => {}
        }
        Err(problem.clone())
    });
    let point = outcome.await?;
    if point.is_some_and(|id| !good_points(site, since).contains(&id)) {
        violated!("{command:?} returns {point:?}, which is old, incomplete or damaged");
    }
    Ok(point)
}

/// Begins a generation, and waits until all objects of older ones are gone.
pub(super) async fn expire_all(site: &Site) -> Result<(), Violation> {
    let Some(first) = execute(site, Command::Full).await? else { violated!("Full has no point") };
    let is_old = |name: &str| generation_of(name).is_some_and(|it| it < first.generation);
    let old =
        || site.bucket.with(|it| it.checker.objects.keys().find(|name| is_old(name)).cloned());
    site.executor.until(|| old().map_or(Ok(()), |it| Err(format!("{it} has not expired")))).await?;
    site.executor.hit("all old generations expired");
    Ok(())
}

/// A lifecycle rule removes an object of the newest point.
async fn remove_object(site: &Site) -> Result<(), Violation> {
    let executor = &site.executor;
    site.bucket.with(|state| {
        let newest =
            state.checker.listed().max_by_key(|it| it.id).expect("a point has just arrived");
        let name = executor.one_of(&newest.needs);
        state.set(executor.now(), &name, None);
        state.checker.removed.insert(name);
        // An expiry pass that has already seen the object cannot know better. The outage ends it.
        state.down_until = executor.now() + 2 * SLOW;
    });
    executor.hit("object removed from the current chain");
    executor.pass(2 * SLOW).await;
    if executor.one_in(2) {
        execute(site, Command::Point).await.map(drop)
    } else {
        recover(site).await
    }
}

/// The topic `scratch` continues from a replica that lacks saved entries.
pub(super) async fn elect_unclean(site: &Site) -> Result<(), Violation> {
    let executor = &site.executor;
    let (group, producer) = site.world(|it| (it.models.len() - 1, it.producers.len() - 1));
    let mut others = site.world(|it| it.cluster.groups[group].assignment.clone());
    let (survivor, left) = others.pop_last().expect("a group has replicas");
    let others: Vec<NodeId> = others.into_values().collect();
    site.world(|world| {
        for node in &others {
            world.network.cut(left, *node);
            world.network.cut(*node, left);
        }
    });
    executor.pass(20 * TICK).await;
    site.world(|it| it.produce(producer, 2, 10));
    executor.pass(2 * site.config.interval).await;
    // Without points in the meantime, the new log grows past the saved index.
    site.bucket.with(|it| it.down_until = executor.now() + executor.one_of(&[0, 20 * TICK]));
    for node in others {
        site.world(|it| it.cluster.replace(group, node));
    }
    let continues = || {
        site.world(|world| {
            let is_alone =
                world.cluster.groups[group].dead.iter().all(|it| world.live(*it).is_none());
            is_alone && world.continue_unclean(left, group, survivor)
        })
    };
    executor
        .until(|| if continues() { Ok(()) } else { Err("no replica continues".to_owned()) })
        .await?;
    executor.hit("unclean election");
    site.world(|world| {
        world.network.heal();
        world.produce(producer, 1, 10);
    });
    recover(site).await
}

/// A second cluster starts from copies of all disks. Both must stop their backups and deletions until an
/// adoption. Returns the one that continues.
pub(super) async fn run_copy(site: &Arc<Site>) -> Result<Arc<Site>, Violation> {
    let executor = &site.executor;
    let (world, metadata) =
        site.with(|it| (Box::new(it.workload.world().fork()), it.metadata.clone()));
    let copy = Site::new(site.bucket.clone(), site.config, world, metadata);
    site.bucket.with(|it| it.checker.is_cloned = true);
    executor.spawn(Box::pin(serve(copy.clone())));
    for one in [site, &copy] {
        let is_stopped = || one.with(|it| it.handle.status().has_foreign_owner);
        executor
            .until(|| if is_stopped() { Ok(()) } else { Err("a copy is not noticed".to_owned()) })
            .await?;
    }
    // What has already passed its check of the owner may still end.
    executor.pass(SLOW).await;
    let requests = site.bucket.with(|it| it.checker.owner_requests);
    if site.config.tiering.is_some() {
        // The original still needs the objects of these records.
        copy.world(|world| world.delete_records(world.models.len() - 1, 900));
    }
    executor.pass(2 * site.config.interval).await;
    if site.bucket.with(|it| it.checker.owner_requests) != requests {
        violated!("points are written or objects are deleted although the cluster has a copy");
    }
    executor.hit("both copies stopped");
    let (kept, stopped) = executor.one_of(&[(site, &copy), (&copy, site)]);
    stopped.with(|it| it.is_stopped = true);
    execute(kept, Command::Adopt).await?;
    recover(kept).await?;
    Ok(kept.clone())
}
