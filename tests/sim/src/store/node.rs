//! Runs the real agent in each process, and the real coordinator in each epoch of the metadata's group.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, select};
use futures_util::lock::Mutex as AsyncMutex;
use parking_lot::Mutex;
use vltava_metadata::MetadataImage;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ids::{self, LeaderEpoch, Timestamp};
use vltava_remote::agent::{Agent, Host, Request, Response};
use vltava_remote::cluster::{Bound, Cluster, Settings, Turn};
use vltava_remote::coordinator::{self, Handle};
use vltava_remote::lineage::Opened;
use vltava_remote::pack::PartitionKey;
use vltava_remote::runtime::Runtime;
use vltava_remote::store::{Store, StoreError};
use vltava_replication::replica::Replica;
use vltava_storage::ids::ReplicaId;

use super::bucket::SLOW;
use super::metadata::key_of;
use super::site::{Site, State};
use super::tiers;
use crate::checker::Violation;
use crate::coordinators::boot_of;
use crate::coordinators::faults::NODES;
use crate::network::{NodeId, Time};
use crate::world::{TICK, Waiter, World};

/// Virtual microseconds between two rounds of the workload.
const SLICE: Time = TICK / 4;
/// How long a coordinator waits for a response.
const DEADLINE: Time = 8 * TICK;

/// The agents, by their nodes and the numbers of their starts.
type Agents = Arc<Mutex<BTreeMap<(NodeId, u64), Arc<Agent<Process>>>>>;

/// Runs the workload and the coordinators of a site, until it is stopped.
pub(super) async fn serve(site: Arc<Site>) {
    if site.config.tiering.is_some() {
        site.executor.spawn(Box::pin(tiers::serve(site.clone())));
    }
    let agents = Agents::default();
    let mut newest = LeaderEpoch::NONE;
    while !site.with(|it| it.is_stopped) {
        site.executor.pass(SLICE).await;
        site.executor.check(site.with(|it| if it.is_idle { Ok(()) } else { it.workload.act() }));
        let leader = site.with(|it| it.workload.world().leader(it.metadata.group));
        let Some((node, replica, epoch)) = leader.filter(|it| it.2 > newest) else { continue };
        let Some(process) = Process::on(&site, node) else { continue };
        newest = epoch;
        let leader = Leader {
            site: site.clone(),
            agents: agents.clone(),
            node,
            replica,
            epoch,
            appending: Arc::default(),
            image: Mutex::default(),
            thawed: Mutex::default(),
        };
        process.spawn(Box::pin(leader.lead()));
    }
}

/// One start of a node's broker.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) site: Arc<Site>,
    pub(super) node: NodeId,
    pub(super) boot: u64,
}

impl Process {
    fn on(site: &Arc<Site>, node: NodeId) -> Option<Self> {
        Some(Self { site: site.clone(), node, boot: site.world(|it| boot_of(it, node))? })
    }

    /// Runs a task, and drops it if the process ends.
    async fn run<T>(self, mut task: BoxFuture<'static, T>) -> Option<T> {
        let guarded = poll_fn(|cx| {
            let is_running = self.site.with(|state| {
                !state.is_stopped && boot_of(state.workload.world(), self.node) == Some(self.boot)
            });
            if is_running { task.poll_unpin(cx).map(Some) } else { Poll::Ready(None) }
        });
        guarded.await
    }
}

#[async_trait]
impl Runtime for Process {
    async fn sleep(&self, duration: Duration) {
        self.site.executor.sleep(duration).await;
    }

    async fn unblock(&self, work: Box<dyn FnOnce() + Send>) {
        self.site.executor.unblock(work).await;
    }
}

impl Host for Process {
    type Handle = ReplicaId;
    type Waiter = Waiter;

    fn replicas(&self) -> Vec<(PartitionKey, ReplicaId)> {
        self.site.with(|State { workload, metadata, .. }| {
            let key = |group| {
                if group == metadata.group { PartitionKey::METADATA } else { key_of(group) }
            };
            workload.world().lives_on(self.node).map(|(id, live)| (key(live.group), id)).collect()
        })
    }

    fn lock<R>(
        &self,
        id: &ReplicaId,
        call: impl FnOnce(&mut Replica<Waiter>) -> Option<R>,
    ) -> Option<R> {
        self.site.world(|world| world.drive(self.node, *id, |replica, _| call(replica)))?
    }

    fn is_busy(&self, _: &ReplicaId) -> bool {
        self.site.executor.one_in(8)
    }

    fn thaw(&self, id: &ReplicaId) {
        self.site.executor.hit("commit deferred by a freeze");
        self.site.world(|world| world.drive(self.node, *id, Replica::thaw));
    }

    fn on_damage(&self, id: &ReplicaId, damage: &str) {
        if self.site.with(|it| it.damaged.insert(*id, true)).is_none() {
            let violation = Violation(format!("the intact replica {id} is reported: {damage}"));
            self.site.executor.check(Err(violation));
        }
    }

    fn store(&self) -> Result<Arc<dyn Store>, StoreError> {
        Ok(Arc::new(self.site.bucket.clone()))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.site.executor.spawn(Box::pin(self.clone().run(task).map(drop)));
    }
}

/// The leader of the metadata in one epoch.
struct Leader {
    site: Arc<Site>,
    agents: Agents,
    node: NodeId,
    replica: ReplicaId,
    epoch: LeaderEpoch,
    appending: Arc<AsyncMutex<()>>,
    image: Mutex<Arc<MetadataImage>>,
    /// The attempts for which a `Thaw` was sent.
    thawed: Mutex<BTreeSet<u64>>,
}

impl Leader {
    async fn lead(self) {
        if self.apply_log().await.is_ok() {
            let handle = Arc::new(Handle::new(self.random()));
            self.site.with(|it| it.handle = handle.clone());
            let backups = coordinator::run(&self, &self.site.bucket, &handle).boxed();
            select(backups, self.control(&handle).boxed()).await;
        }
    }

    /// Keeps the metadata current, and returns some time after the end of the epoch.
    async fn control(&self, handle: &Handle) {
        let site = &self.site;
        let executor = &self.site.executor;
        while let Ok(turn) = self.turn().await {
            let change = site.with(|it| it.metadata.next_change(it.workload.world(), &turn.image));
            if let Some(record) = change
                && self.commit(&turn.image, record).await.is_ok()
            {
                executor.hit("metadata changed");
            }
            drop(turn);
            executor.pass(2 * TICK).await;
            self.check_alarm(handle);
        }
        executor.hit("coordinator of backups deposed");
        executor.pass(executor.within(0..SLOW)).await;
        self.check_alarm(handle);
    }

    fn check_alarm(&self, handle: &Handle) {
        if handle.status().has_foreign_owner && !self.site.bucket.with(|it| it.checker.is_cloned) {
            self.site
                .executor
                .check(Err(Violation("a cluster without a copy reports one".to_owned())));
        }
    }

    /// Waits until the whole log is committed and in the image.
    async fn apply_log(&self) -> Result<(), String> {
        while !self.site.with(|it| self.try_apply_log(it)).ok_or("the epoch has ended")? {
            self.site.executor.pass(SLICE).await;
        }
        Ok(())
    }

    /// Returns whether the whole log is committed, or `None` after the epoch.
    fn try_apply_log(&self, state: &mut State) -> Option<bool> {
        let world = &*state.workload.world();
        let replica = &world.live(self.replica)?.replica;
        let log = replica.log().filter(|_| replica.leading() == Some(self.epoch))?;
        *self.image.lock() = state.metadata.image(world, log.high_watermark());
        Some(replica.group()?.is_confirmed() && log.committed() == log.last_index())
    }

    /// Commits a change. The caller holds the turn.
    async fn commit(&self, image: &MetadataImage, record: MetadataRecord) -> Result<(), String> {
        let proposed = self.site.with(|State { workload, metadata, .. }| {
            metadata.propose(workload.world(), (self.node, self.replica), image, record)
        });
        proposed.ok_or("the change was rejected")?;
        self.apply_log().await
    }
}

#[async_trait]
impl Cluster for Leader {
    fn now(&self) -> Timestamp {
        self.site.wall_clock(self.node)
    }

    fn steady_ms(&self) -> i64 {
        self.site.steady_ms()
    }

    async fn sleep(&self, duration: Duration) {
        self.site.executor.sleep(duration).await;
    }

    fn random(&self) -> u64 {
        self.site.executor.random()
    }

    fn settings(&self) -> Settings {
        self.site.settings()
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.image.lock().clone()
    }

    fn nodes(&self) -> Vec<ids::NodeId> {
        let heard = (0..NODES).filter(|node| is_linked(&self.site, *node, self.node));
        heard.map(|node| ids::NodeId(node as i32)).collect()
    }

    fn bound(&self, key: PartitionKey) -> Option<Bound> {
        self.site.with(|it| it.tiers.bounds.get(&key).copied())
    }

    fn open_source(&self, url: &str) -> Opened {
        unreachable!("a restored cluster takes no points here, so none has the source {url}")
    }

    fn report_bad_object(&self, _: PartitionKey, _: ids::Offset) {}

    async fn turn(&self) -> Result<Turn, String> {
        let guard = Box::new(self.appending.clone().lock_owned().await);
        self.apply_log().await?;
        Ok(Turn { image: self.image(), epoch: self.epoch, guard })
    }

    async fn commit_record(&self, record: MetadataRecord) -> Result<(), String> {
        let turn = self.turn().await?;
        self.commit(&turn.image, record).await
    }

    async fn ask(&self, node: ids::NodeId, request: Request) -> Result<Response, String> {
        if let Request::Thaw { attempt } = &request
            && self.thawed.lock().insert(*attempt)
        {
            self.site.record_step(self.node);
        }
        // The request arrives even if the coordinator no longer waits.
        let link = (self.node, node.0 as NodeId);
        let response =
            exchange(self.site.clone(), self.agents.clone(), link, request).boxed().shared();
        self.site.executor.spawn(Box::pin(response.clone().map(drop)));
        match select(response, self.site.executor.pass(DEADLINE).boxed()).await {
            Either::Left((Some(response), _)) => Ok(response),
            _ => Err("no response".to_owned()),
        }
    }
}

async fn exchange(
    site: Arc<Site>,
    agents: Agents,
    (from, to): (NodeId, NodeId),
    request: Request,
) -> Option<Response> {
    travel(&site, from, to).await?;
    let process = Process::on(&site, to)?;
    let start = || Agent::new(Arc::new(process.clone()), site.config.pack_bytes);
    let agent = agents.lock().entry((to, process.boot)).or_insert_with(start).clone();
    let response = process.run(async move { agent.handle(request).await }.boxed()).await?;
    travel(&site, to, from).await?;
    Some(response)
}

/// Waits for the arrival of a message. `None` if it is lost.
async fn travel(site: &Site, from: NodeId, to: NodeId) -> Option<()> {
    let arrives = is_linked(site, from, to) && !site.bucket.has_fault("backup message lost");
    let delay = if site.bucket.has_fault("backup message delayed") { TICK..SLOW } else { 50..300 };
    site.executor.pass(site.executor.within(delay)).await;
    arrives.then_some(())
}

fn is_linked(site: &Site, from: NodeId, to: NodeId) -> bool {
    let is_open = |world: &World| site.config.has_separate_links || !world.network.is_cut(from, to);
    site.world(|world| boot_of(world, from).is_some() && is_open(world))
}
