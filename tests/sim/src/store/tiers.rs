//! Runs the real uploader, local retention and cache for the replicas of the topic `scratch`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use vltava_metadata::MetadataImage;
use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use vltava_remote::agent::Host;
use vltava_remote::cache::{self, Cache, Limits};
use vltava_remote::cluster::Bound;
use vltava_remote::keeper::Keeper;
use vltava_remote::lineage::{Lineage, Opened};
use vltava_remote::names;
use vltava_remote::pack::PartitionKey;
use vltava_remote::runtime::Runtime;
use vltava_remote::upload::{Cause, Conditions, Leader, Uploader, settled_epoch};
use vltava_replication::replica::{Output, Replica};
use vltava_storage::disk::Disk;
use vltava_storage::ids::ReplicaId;
use vltava_storage::read_view::{ReadView, ViewCell};
use vltava_storage::remote_index::RemoteSegment;

use self::retention::Reports;
pub(super) use self::retention::report;
use super::bucket::Bucket;
use super::metadata::{group_of, key_of};
use super::node::Process;
use super::site::{Site, State};
use crate::checker::{Violation, violated};
use crate::cluster::GroupId;
use crate::coordinators::boot_of;
use crate::network::{NodeId, Time};
use crate::world::{TICK, Waiter, World};

mod retention;

const COMMIT_TIMEOUT: Time = 6 * TICK;

/// The settings of a tiered topic and of the caches.
#[derive(Clone, Copy)]
pub(super) struct Tiering {
    pub(super) object_bytes: u64,
    /// The time between two small objects.
    pub(super) segment_ms: i64,
    pub(super) local_ms: i64,
    pub(super) local_bytes: i64,
    pub(super) cache_bytes: u64,
}

/// What the nodes of a site have for tiering.
#[derive(Default)]
pub(super) struct Tiers {
    /// The last announcements. They remain while a partition has no leader.
    pub(super) bounds: BTreeMap<PartitionKey, Bound>,
    /// The store from which this cluster was restored, until its objects are copied.
    pub(super) source: Option<Bucket>,
    pub(super) reports: Reports,
    /// The caches, by their nodes and the numbers of their starts.
    caches: BTreeMap<(NodeId, u64), Arc<Cache>>,
}

/// Applies local retention and starts uploads, until the site is stopped.
pub(super) async fn serve(site: Arc<Site>) {
    let mut uploaders = BTreeMap::<(ReplicaId, u64), Arc<Uploader>>::new();
    let mut keepers = BTreeMap::<(ReplicaId, u64), Arc<Keeper>>::new();
    while !site.with(|it| it.is_stopped) {
        let replicas = site.with(|state| {
            announce(&site, state).map(|group| Local::all(&site, state.workload.world(), group))
        });
        for local in replicas.unwrap_or_default() {
            if site.executor.one_in(2) {
                let keeper = keepers.entry((local.id, local.process.boot));
                let keeper = keeper.or_insert_with(|| Arc::new(Keeper::new(Arc::default())));
                site.executor.check(retention::apply(local.clone(), keeper));
            }
            site.executor.check(local.check_index());
            let uploader = uploaders.entry((local.id, local.process.boot)).or_default();
            // A running upload has the second reference.
            if Arc::strong_count(uploader) == 1
                && let Some(conditions) = local.conditions()
                && uploader.poll(&local.view(), conditions, site.steady_ms())
            {
                local.process.clone().spawn(Box::pin(local.upload(uploader.clone(), conditions)));
            }
        }
        site.executor.pass(TICK).await;
    }
}

/// Returns the group that the committed metadata has for the topic, and publishes its log start.
fn announce(site: &Site, state: &mut State) -> Option<GroupId> {
    let image = state.committed_image();
    site.bucket.with(|it| it.checker.segments.image = image.clone());
    let group = group_of(image.topic("scratch")?.id);
    let world = state.workload.world();
    if let Some((_, id, epoch)) = world.leader(group)
        && let Some(live) = world.live(id).filter(|it| settled_epoch(&it.replica).is_some())
        && world.models[group].is_newest(epoch)
    {
        let key = key_of(group);
        let log_start = live.replica.view().read().log_start_offset;
        state.tiers.bounds.insert(key, Bound { log_start, epoch });
        site.bucket.with(|it| it.checker.segments.starts.insert((key, epoch), log_start));
    }
    Some(group)
}

/// The cluster's own store, and that of its source.
fn buckets(site: &Site) -> impl Iterator<Item = Bucket> {
    std::iter::once(site.bucket.clone()).chain(site.with(|it| it.tiers.source.clone()))
}

/// Whether any store has an object as it was written.
pub(super) fn is_intact(site: &Site, name: &str) -> bool {
    buckets(site).any(|bucket| bucket.with(|it| it.checker.has_original(name)))
}

pub(super) fn lineage(site: &Site) -> Lineage {
    Lineage(buckets(site).map(|bucket| -> Opened { Ok(Arc::new(bucket)) }).collect())
}

/// A replica of the tiered partition in one process.
#[derive(Clone)]
pub(super) struct Local {
    pub(super) process: Process,
    pub(super) group: GroupId,
    pub(super) id: ReplicaId,
    view: Arc<ViewCell>,
}

impl Local {
    pub(super) fn all(site: &Arc<Site>, world: &World, group: GroupId) -> Vec<Self> {
        let replicas = world.lives(group).into_iter().filter_map(|(node, id, live)| {
            let process = Process { site: site.clone(), node, boot: boot_of(world, node)? };
            Some(Self { process, group, id, view: live.replica.view().clone() })
        });
        replicas.collect()
    }

    /// The leader in the newest epoch.
    pub(super) fn leader(site: &Arc<Site>, group: GroupId) -> Option<Self> {
        site.world(|world| {
            let (_, id, _) = world.leader(group)?;
            Self::all(site, world, group).into_iter().find(|it| it.id == id)
        })
    }

    pub(super) fn drive<R>(
        &self,
        call: impl FnOnce(&mut Replica<Waiter>, &mut Output<Waiter>) -> Option<R>,
    ) -> Option<R> {
        self.process.site.world(|world| world.drive(self.process.node, self.id, call))?
    }

    /// Proposes a log start, unless this replica cannot append.
    pub(super) fn delete_before(&self, start: Offset) {
        self.drive(|replica, output| replica.propose_log_start(start, output).ok());
    }

    /// The cache of this process. It starts with the first reader.
    pub(super) fn cache(&self, state: &mut State) -> Arc<Cache> {
        let process = &self.process;
        let disk = &state.workload.world().machines[process.node].disk;
        let cache = state.tiers.caches.entry((process.node, process.boot)).or_insert_with(|| {
            let cache = Arc::new(Cache::new(Arc::new(disk.clone())));
            let running = cache.clone();
            let host = CacheHost(process.site.clone());
            process.spawn(Box::pin(async move { running.run(&host).await }));
            cache
        });
        cache.clone()
    }

    /// Checks that the remote segments lead from the log start to the local ones, without an overlap.
    fn check_index(&self) -> Result<(), Violation> {
        let id = self.id;
        let view = self.view();
        let mut next = view.log_start_offset;
        for (at, segment) in view.remote.iter_from(Offset::ZERO).enumerate() {
            if segment.base_offset > next || (at > 0 && segment.base_offset < next) {
                violated!("the remote index of replica {id} continues {next} with {segment:?}");
            }
            next = segment.end_offset;
        }
        if next < view.local_start() {
            violated!("replica {id} has the offsets {next}..{} in no tier", view.local_start());
        }
        Ok(())
    }

    /// `None` unless this replica leads.
    fn conditions(&self) -> Option<Conditions> {
        let site = &self.process.site;
        let now = self.now();
        let Tiering { object_bytes, segment_ms, local_ms, local_bytes, .. } = site.tiering();
        site.world(|world| {
            let replica = &world.live(self.id)?.replica;
            settled_epoch(replica)?;
            Some(Conditions {
                segment_bytes: object_bytes,
                segment_bytes_min: object_bytes,
                segment_ms,
                is_retention_due: replica.log()?.is_upload_due(now, local_ms, local_bytes),
                is_disk_tight: world.machines[self.process.node].disk.is_tight(),
            })
        })
    }

    async fn upload(self, uploader: Arc<Uploader>, conditions: Conditions) {
        let site = &self.process.site;
        let Err(cause) = uploader.upload(&self, conditions).await else { return };
        site.executor.hit("upload failed");
        if matches!(cause, Cause::Store(_))
            && !site.with(|it| it.is_idle)
            && site.executor.one_in(5)
        {
            // The next attempt may have the same end and the same epoch, but other bytes.
            let view = self.view();
            self.delete_before(Offset(view.upload_start().0.midpoint(view.last_stable_offset.0)));
            site.executor.pass(TICK).await;
        }
    }
}

#[async_trait]
impl Runtime for Local {
    async fn sleep(&self, duration: Duration) {
        self.process.sleep(duration).await;
    }

    async fn unblock(&self, work: Box<dyn FnOnce() + Send>) {
        self.process.unblock(work).await;
    }
}

#[async_trait]
impl Leader for Local {
    fn key(&self) -> PartitionKey {
        key_of(self.group)
    }

    fn view(&self) -> ReadView {
        self.view.read()
    }

    fn epoch(&self) -> Option<LeaderEpoch> {
        self.process.site.world(|world| settled_epoch(&world.live(self.id)?.replica))
    }

    fn now(&self) -> Timestamp {
        self.process.site.wall_clock(self.process.node)
    }

    fn steady_ms(&self) -> i64 {
        self.process.site.steady_ms()
    }

    fn random(&self) -> u64 {
        self.process.site.executor.random()
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.process.site.with(State::committed_image)
    }

    fn store(&self) -> Opened {
        self.process.store()
    }

    async fn reserve(&self, _bytes: u64) -> Box<dyn Send> {
        Box::new(())
    }

    fn charge(&self, _: u64) {}

    async fn commit(&self, segment: RemoteSegment) -> Result<(), String> {
        let site = &self.process.site;
        let name = names::segment(self.key(), &segment);
        let executor = &site.executor;
        if segment.is_lost {
            executor.check(site.bucket.with(|it| it.checker.segments.check_loss(&name)));
        }
        let propose = || {
            self.drive(|replica, output| {
                if segment.is_lost {
                    replica.propose_loss(segment, output).ok()
                } else {
                    replica.propose_uploaded(segment, output).ok()
                }
            })
        };
        let info = propose().ok_or("the entry was rejected")?;
        site.bucket.with(|it| it.checker.segments.proposed.insert(name));
        // A retry after a timeout has the same effect.
        if executor.one_in(10) && propose().is_some() {
            executor.hit("segment proposed twice");
        }
        let deadline = executor.now() + COMMIT_TIMEOUT;
        while executor.now() < deadline && self.epoch() == Some(info.epoch) {
            if self.drive(|it, _| Some(it.log()?.state().vote.commit)) >= Some(info.index) {
                executor.hit(if segment.is_lost { "loss accepted" } else { "segment uploaded" });
                return Ok(());
            }
            executor.pass(TICK / 2).await;
        }
        Err("the entry was not applied in time".to_owned())
    }

    fn on_damage(&self, damage: &str) {
        self.process.on_damage(&self.id, damage);
    }
}

struct CacheHost(Arc<Site>);

#[async_trait]
impl Runtime for CacheHost {
    /// The timer of a cache is late, because its idle rounds would take most of a history's CPU time.
    async fn sleep(&self, duration: Duration) {
        self.0.executor.sleep(duration * 10).await;
    }

    async fn unblock(&self, work: Box<dyn FnOnce() + Send>) {
        self.0.executor.unblock(work).await;
    }
}

#[async_trait]
impl cache::Host for CacheHost {
    fn now(&self) -> Duration {
        Duration::from_millis(self.0.executor.now())
    }

    fn limits(&self) -> Limits {
        let bytes = self.0.tiering().cache_bytes;
        Limits { bytes, memory_bytes: bytes, bytes_per_second: 1 << 30 }
    }

    fn stores(&self) -> Lineage {
        lineage(&self.0)
    }

    async fn reserve(&self, _bytes: usize) -> Box<dyn Send> {
        Box::new(())
    }
}
