//! After the random faults, one incident may follow, and then all replicas must serve all records. Last, the
//! topic may be deleted, and a point is restored.

use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_remote::encryption::Keyring;
use vltava_remote::store::{CLUSTER, Store};
use vltava_remote::upload::Leader;
use vltava_remote::{names, upkeep};
use vltava_storage::read_view::ReadView;
use vltava_storage::recovery::repair::{LogFiles, Offered};

use super::{DELAYS, clients, damage_object, scratch};
use crate::checker::{Violation, violated};
use crate::cluster::GroupId;
use crate::coordinators::faults::REPLICAS;
use crate::network::Time;
use crate::plan::Action;
use crate::store::bucket::Bucket;
use crate::store::ending::{elect_unclean, end_faults, expire_all, run_copy};
use crate::store::expiry::fill_store;
use crate::store::faults::create_scratch;
use crate::store::metadata::{Metadata, group_of, key_of};
use crate::store::restore::load_cluster;
use crate::store::selection::{Selected, select};
use crate::store::site::Site;
use crate::store::tiers::{self, Local, is_intact, lineage, report};
use crate::world::{TICK, World};

pub(super) async fn run(original: &Arc<Site>) -> Result<(), Violation> {
    let mut site = original.clone();
    let group = original.world(|world| scratch(world));
    end_faults(&site).await?;
    settle(&site, group).await?;
    let is_replicated = site.world(|it| it.cluster.groups[group].assignment.len() == REPLICAS);
    match original.executor.below(12) {
        0 | 1 if is_replicated => lose_log_start(&site, group).await?,
        2 if is_replicated => repair_leader(&site, group).await?,
        3 => site = run_copy(original).await?,
        4..7 => lose_local_objects(&site, group).await?,
        _ => {}
    }
    check_replicas(&site, group).await?;
    if site.executor.one_in(4) {
        delete_topic(&site, group).await?;
    }
    Ok(())
}

/// Waits until a group is healthy, and returns its leader.
async fn leader_of(site: &Arc<Site>, group: GroupId) -> Result<Local, Violation> {
    site.executor.until(|| healthy_leader(site, group)).await
}

fn healthy_leader(site: &Arc<Site>, group: GroupId) -> Result<Local, String> {
    site.world(|world| world.unwell(group)).map_or(Ok(()), Err)?;
    Local::leader(site, group).ok_or_else(|| format!("group {group} has no leader"))
}

/// The replicas of a group, without removed ones that their nodes have not dropped yet.
fn members(site: &Arc<Site>, world: &World, group: GroupId) -> Vec<Local> {
    let mut replicas = Local::all(site, world, group);
    replicas.retain(|it| world.cluster.groups[group].target.contains(&it.id));
    replicas
}

/// Like [`leader_of`], but also ends all transactions, and waits for the uploads that are due.
async fn settle(site: &Arc<Site>, group: GroupId) -> Result<Local, Violation> {
    let settled = site.executor.until(|| {
        let leader = healthy_leader(site, group)?;
        clients::end_transaction(&leader);
        let view = leader.view();
        if view.last_stable_offset < view.log_end_offset {
            return Err(format!("a transaction is open at {}", view.last_stable_offset));
        }
        if view.waiting_bytes() >= site.tiering().object_bytes {
            return Err(format!("the records from {} on are not uploaded", view.upload_start()));
        }
        Ok(leader)
    });
    settled.await
}

/// Reads all replicas. If faults have lost objects, the operator accepts that, and they are read again.
async fn check_replicas(site: &Arc<Site>, group: GroupId) -> Result<(), Violation> {
    let index = settle(site, group).await?.view().remote;
    read_replicas(site, group).await?;
    for segment in index.iter_from(Offset::ZERO).filter(|it| !it.is_lost) {
        let name = names::segment(key_of(group), &segment);
        let is_intact = || is_intact(site, &name);
        if is_intact() {
            continue;
        }
        if !site.bucket.with(|it| it.checker.segments.may_be_lost(&name)) {
            violated!("the remote index needs {name}, and no store has it");
        }
        report(site, key_of(group), segment);
        let accept = || async move {
            let leader = healthy_leader(site, group)?;
            match upkeep::accept_loss(&leader, &lineage(site), segment.base_offset).await {
                // A replica or a repeated PUT may bring the object back.
                Err(error) if !is_intact() => Err(format!("a loss is not accepted: {error}")),
                _ => Ok(()),
            }
        };
        site.executor.retry(accept).await?;
        read_replicas(site, group).await?;
    }
    Ok(())
}

/// The leader's view, if all replicas have the same remote index.
fn common_view(site: &Arc<Site>, group: GroupId) -> Result<ReadView, String> {
    let view = healthy_leader(site, group)?.view();
    for replica in site.world(|world| members(site, world, group)) {
        let index = replica.view().remote;
        if index != view.remote {
            return Err(format!("replica {} has {index:?}, not {:?}", replica.id, view.remote));
        }
    }
    Ok(view)
}

/// Reads the whole log from each replica, side by side.
async fn read_replicas(site: &Arc<Site>, group: GroupId) -> Result<(), Violation> {
    let start = site.executor.until(|| common_view(site, group)).await?.log_start_offset;
    let (mut consumers, end) = site.world(|world| {
        let members = members(site, world, group).into_iter();
        (members.map(|it| (it, start)).collect::<Vec<_>>(), world.models[group].end_offset())
    });
    let finished = site.executor.until(|| {
        for (replica, position) in &mut consumers {
            loop {
                match clients::fetch(replica, *position) {
                    Ok(next) if next > *position => *position = next,
                    Ok(_) => break,
                    Err(violation) => return Ok(Err(violation)),
                }
            }
        }
        match consumers.iter().find(|(_, position)| *position < end) {
            Some((replica, position)) => {
                Err(format!("replica {} stalls at {position}", replica.id))
            }
            None => Ok(Ok(())),
        }
    });
    finished.await?
}

/// Begins an outage of the store, and commits more records than fit into one object. Returns the leader.
async fn build_backlog(site: &Arc<Site>, group: GroupId) -> Result<Local, Violation> {
    site.bucket.with(|it| it.down_until = Time::MAX);
    for _ in 0..3 {
        site.world(|world| world.produce(world.producers.len() - 1, 4, 200));
    }
    leader_of(site, group).await
}

/// An unclean election chooses a replica that has missed uploads and a deletion of records.
async fn lose_log_start(site: &Arc<Site>, group: GroupId) -> Result<(), Violation> {
    build_backlog(site, group).await?;
    site.bucket.with(|it| (it.down_until, it.checker.segments.has_unclean_election) = (0, true));
    site.world(|it| it.plan(it.now() + 25 * TICK, Action::DeleteRecords { group, permille: 950 }));
    elect_unclean(site).await?;
    let leader = settle(site, group).await?;
    let start =
        site.bucket.with(|it| it.checker.segments.start_since(key_of(group), LeaderEpoch(0)));
    if start > leader.view().log_start_offset {
        site.executor.hit("log start moved back");
        // The controller knows the earlier log start unless it has restarted.
        if site.executor.one_in(2) {
            leader.delete_before(start);
        }
    }
    Ok(())
}

/// The objects are damaged whose records a replica still has. It must upload them again.
async fn lose_local_objects(site: &Arc<Site>, group: GroupId) -> Result<(), Violation> {
    build_backlog(site, group).await?;
    site.bucket.with(|it| it.down_until = 0);
    settle(site, group).await?;
    let replicas = site.world(|world| members(site, world, group));
    let replica = site.executor.one_of(&replicas);
    let view = replica.view();
    let mut lost = Vec::new();
    let local = view.remote.iter_from(view.local_start());
    for segment in local.filter(|it| it.base_offset >= view.local_start() && !it.is_lost) {
        damage_object(site, &replica, segment);
        report(site, replica.key(), segment);
        lost.push(segment);
    }
    for segment in lost {
        let name = names::segment(replica.key(), &segment);
        // A deletion that a backup has delayed may happen before the replica sees the report.
        let is_over =
            || is_intact(site, &name) || replica.view().local_start() > segment.base_offset;
        let problem = || format!("{name} is not uploaded again");
        site.executor.until(|| is_over().then_some(()).ok_or_else(problem)).await?;
        if is_intact(site, &name) {
            site.executor.hit("object uploaded again");
        }
    }
    Ok(())
}

/// A bit flips in a batch that waits for its upload. The leader must report that, and is then repaired.
async fn repair_leader(site: &Arc<Site>, group: GroupId) -> Result<(), Violation> {
    let leader = build_backlog(site, group).await?;
    let view = leader.view();
    // This is the first batch of the backlog, so its upload is due in any case.
    let slice =
        view.read(Offset(view.high_watermark.0 - 12), view.high_watermark, 1, true)?.remove(0);
    let replicas = site.with(|state| {
        state.damaged.insert(leader.id, false);
        let world = state.workload.world();
        let last_byte = slice.position() + slice.len() as u64 - 1;
        assert!(world.machines[leader.process.node].disk.corrupt(slice.path(), last_byte));
        members(site, world, group)
    });
    site.bucket.with(|it| it.down_until = 0);
    let report = || site.with(|it| it.damaged[&leader.id]).then_some(());
    site.executor.until(|| report().ok_or_else(|| "damage is not reported".to_owned())).await?;
    let follower = replicas.iter().find(|it| it.id != leader.id).expect("the group is replicated");
    let copies = LogFiles::of(&follower.view());
    let mut search = LogFiles::of(&leader.view()).search();
    while !search.is_complete() {
        let Some(mut gap) = search.step()? else { continue };
        let offered = copies.batch(gap.wanted())?.map(|copy| gap.offer(copy)).transpose()?;
        if offered != Some(Offered::Restored(1)) {
            violated!("the repair from replica {} ends with {offered:?}", follower.id);
        }
        site.executor.hit("batch repaired before its upload");
    }
    Ok(())
}

/// Expired objects must disappear. So must all others, once the topic and the points that have it are gone.
async fn delete_topic(site: &Arc<Site>, group: GroupId) -> Result<(), Violation> {
    let executor = &site.executor;
    let key = key_of(group);
    if let Some(bound) = site.with(|it| it.tiers.bounds.get(&key).copied())
        && !site.config.has_backups()
    {
        let has_expired = |name: &str| {
            names::parse_segment(name).is_some_and(|(partition, end_offset, epoch)| {
                partition == key && end_offset <= bound.log_start && epoch <= bound.epoch
            })
        };
        executor.until(|| find_none(site, has_expired)).await?;
    }
    site.world(|world| create_scratch(executor, world));
    leader_of(site, group + 1).await?;
    let is_deleted = || site.with(|it| it.committed_image().topic_by_id(key.topic).is_none());
    executor
        .until(|| is_deleted().then_some(()).ok_or_else(|| "the topic remains".to_owned()))
        .await?;
    if site.config.has_backups() {
        expire_all(site).await?;
    }
    if executor.one_in(2) {
        fill_store(site).await?;
    }
    let purged = executor.until(|| {
        find_none(site, |name| name.starts_with(names::DATA))?;
        let purging = site.with(|it| it.committed_image().purging.first().copied());
        purging.map_or(Ok(()), |topic| Err(format!("topic {topic} is still purging")))
    });
    purged.await?;
    executor.hit("all objects deleted");
    site.bucket.with(|it| it.is_full = false);
    Ok(())
}

fn find_none(site: &Site, is_unwanted: impl Fn(&str) -> bool) -> Result<(), String> {
    let found =
        site.bucket.with(|it| it.checker.objects.keys().find(|name| is_unwanted(name)).cloned());
    found.map_or(Ok(()), |name| Err(format!("{name} is not deleted")))
}

/// Restores a random point, if there is one.
pub(super) async fn restore(source: &Site) -> Result<(), Violation> {
    let Some(selected) = select(&source.bucket).await? else { return Ok(()) };
    let result = serve_restored(source, &selected).await;
    result.map_err(|it| Violation(format!("in a restore of {}: {it}", selected.point.id.object())))
}

/// A cluster with another store reads the objects of its source, copies them, and continues without it.
async fn serve_restored(source: &Site, selected: &Selected) -> Result<(), Violation> {
    let executor = &source.executor;
    let known = &selected.known;
    let Some(group) = known.step.image.topic("scratch").map(|it| group_of(it.id)) else {
        return Ok(());
    };
    let loaded = load_cluster(&source.bucket, selected, executor.one_of(&[1, 2, 3])).await?;
    let Some(mut world) = loaded else { return Ok(()) };
    world.now = executor.now();
    let bucket = Bucket::new(executor.clone(), DELAYS);
    let mut damaged = known.segments.clone();
    damaged.retain(|name| !source.bucket.with(|it| it.checker.has_original(name)));
    let keyring = Keyring { cluster_id: "restored".into(), ..source.bucket.keyring() };
    bucket.with(|state| {
        state.checker.keyring = keyring;
        state.checker.requires_key = source.config.has_key_from_start;
        state.set(executor.now(), CLUSTER, Some(Bytes::new()));
        state.checker.segments.damaged.extend(damaged);
        state.fault_permille = executor.one_of(&[0, 20]);
    });
    let metadata = Metadata::fixed(known.step.image.clone());
    let site = &Site::new(bucket, source.config, Box::new(world), metadata);
    site.with(|it| (it.is_idle, it.tiers.source) = (true, Some(source.bucket.clone())));
    executor.spawn(Box::pin(tiers::serve(site.clone())));
    check_replicas(site, group).await?;
    let copy = || async move {
        let leader = healthy_leader(site, group)?;
        upkeep::copy(&leader, &lineage(site))
            .await
            .map_err(|error| format!("the copy fails: {error}"))
    };
    executor.retry(copy).await?;
    if known.segments.iter().any(|name| site.bucket.with(|it| it.checker.has_original(name))) {
        executor.hit("objects copied after a restore");
    }
    site.with(|it| it.tiers.source = None);
    check_replicas(site, group).await
}
