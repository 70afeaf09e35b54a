//! The coordinators of a simulated partition: every replica has one, for as long as its broker runs.
//!
//! A coordinator is the broker's `CoordinatorContext` without its lock and its task: the same
//! [`CoordinatorState`] over the same shard, over the replica's log.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use vltava_base::clock::Clock;
use vltava_coordinator::per_replica::PerReplica;
use vltava_coordinator::replay;
use vltava_coordinator::replay::ReplayError;
use vltava_coordinator::shard::{CoordinatorShard, Token};
use vltava_coordinator::snapshot::Snapshot;
use vltava_coordinator::state::{CoordinatorState, Log, Replies};
use vltava_coordinator::sweep::SweepStep;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp};
use vltava_protocol::record::validate::Validated;
use vltava_replication::replica::raft_node::RaftNode;
use vltava_replication::replica::{AppendInfo, Conditions};
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::Durability;
use vltava_storage::read_view::ReadView;

use self::faults::{NODES, REPLICAS};
use crate::checker::Violation;
use crate::cluster::GroupId;
use crate::coverage::Coverage;
use crate::network::{NodeId, Time};
use crate::world::{Setup, World};

pub(crate) mod faults;

/// Virtual microseconds per millisecond of the coordinators. With the real ratio, nothing would ever expire.
const MICROS_PER_MS: Time = 100;
/// Logs of coordinators are swept from this length on.
const LOG_RECORDS_MIN: i64 = 50;

/// The result of a history.
#[derive(Debug)]
pub struct Outcome {
    /// The number of events.
    pub steps: u64,
    /// What happened in it.
    pub coverage: Coverage,
    /// The violated invariant, if any.
    pub violation: Option<Violation>,
    /// The faults, as a scenario.
    pub scenario: Vec<(Time, crate::plan::Action)>,
}

/// A world with its clients, which can continue in a restored cluster.
pub(crate) trait Workload: Send {
    fn world(&mut self) -> &mut World;

    /// Lets the coordinators and the clients act once.
    fn act(&mut self) -> Result<(), Violation>;

    /// Captures the promises that the clients have got so far.
    fn continuation(&self) -> Continuation;
}

/// Runs a workload to its end, in a world that has what was committed when this was captured. Returns a name
/// for the coverage.
pub(crate) type Continuation = Arc<dyn Fn(World) -> Result<&'static str, Violation> + Send + Sync>;

/// Only the world's own producers.
impl Workload for World {
    fn world(&mut self) -> &mut World {
        self
    }

    fn act(&mut self) -> Result<(), Violation> {
        Ok(())
    }

    fn continuation(&self) -> Continuation {
        Arc::new(|mut world: World| world.finish().map(|()| "producers continued"))
    }
}

/// A world with these partitions, each with replicas on the first nodes.
pub(crate) fn world(seed: u64, groups: &[Durability], rng: &mut ChaCha8Rng) -> World {
    let group = |durability: &Durability| ((0..REPLICAS).collect(), *durability);
    World::new(Setup {
        nodes: NODES,
        groups: groups.iter().map(group).collect(),
        segment_bytes: rng.random_range(4_000..40_000),
        wal_bytes: rng.random_range(16_000..64_000),
        append_bytes_max: rng.random_range(500..8_000),
        write_bytes_max: rng.random_range(200..4_000),
        seed,
    })
}

/// The coordinators of one partition, one for each running replica.
pub(crate) struct Coordinators<S: CoordinatorShard> {
    /// The partition.
    group: GroupId,
    make: fn(u64) -> S,
    /// What each node's broker has besides its replicas, and the number of its start.
    kept: BTreeMap<NodeId, (u64, PerReplica<ReplicaId>)>,
    all: BTreeMap<ReplicaId, Coordinator<S>>,
}

/// The coordinator of a replica.
pub(crate) struct Coordinator<S: CoordinatorShard> {
    pub(crate) node: NodeId,
    boot: u64,
    seed: u64,
    make: fn(u64) -> S,
    pub(crate) state: CoordinatorState<S>,
    /// Its uncommitted appends, oldest first.
    info: VecDeque<AppendInfo>,
    /// The clock of its broker. Without one, it uses [`now`].
    clock: Option<Arc<Clock>>,
    /// The correction of that clock which the shard's time includes.
    correction_ms: i64,
}

/// What left a coordinator in one event.
pub(crate) struct Sent<S: CoordinatorShard> {
    /// The epoch in which it leads.
    pub(crate) epoch: Option<LeaderEpoch>,
    pub(crate) replies: Replies<S>,
    pub(crate) work: Vec<S::Work>,
}

impl<S: CoordinatorShard> Coordinators<S> {
    /// `make` builds a shard from a random seed.
    pub(crate) fn new(group: GroupId, make: fn(u64) -> S) -> Self {
        Self { group, make, kept: BTreeMap::new(), all: BTreeMap::new() }
    }

    /// Opens a coordinator for each active replica, and drops those whose replica or broker is gone.
    pub(crate) fn keep(&mut self, world: &World, rng: &mut ChaCha8Rng, coverage: &mut Coverage) {
        for node in 0..world.machines.len() {
            let boot = boot_of(world, node);
            if self.kept.get(&node).map(|(boot, _)| *boot) != boot {
                self.kept.remove(&node);
                self.all.retain(|_, coordinator| coordinator.node != node);
            }
            let Some(boot) = boot else { continue };
            let lives = world.lives(self.group);
            // An older replica may be in the middle of its removal.
            let here = lives.iter().filter(|(home, ..)| *home == node).map(|(_, id, _)| *id).max();
            let (_, companions) = self.kept.entry(node).or_insert_with(|| {
                let mut companions = PerReplica::default();
                companions.resize(1);
                (boot, companions)
            });
            let mut opened = None;
            let open = || *opened.insert(here.expect("it is here"));
            if let Some(left) = companions.assign(PartitionIndex(0), here, open) {
                coverage.hit("coordinator left with its replica");
                self.all.remove(&left);
            }
            if let Some(id) = opened {
                let seed = rng.random();
                let make = self.make;
                let coordinator = Coordinator {
                    node,
                    boot,
                    seed,
                    make,
                    state: CoordinatorState::new(make(seed)),
                    info: VecDeque::new(),
                    clock: None,
                    correction_ms: 0,
                };
                self.all.insert(id, coordinator);
            }
        }
    }

    /// Gives each coordinator the clock of its node's broker.
    pub(crate) fn use_clocks(&mut self, clock_of: impl Fn(NodeId) -> Arc<Clock>) {
        for coordinator in self.all.values_mut() {
            coordinator.clock = Some(clock_of(coordinator.node));
        }
    }

    pub(crate) fn ids(&self) -> Vec<ReplicaId> {
        self.all.keys().copied().collect()
    }

    /// Those that respond to requests.
    pub(crate) fn leading(&self) -> Vec<ReplicaId> {
        let leading = self.all.iter().filter(|(_, it)| it.state.epoch().is_some());
        leading.map(|(id, _)| *id).collect()
    }

    pub(crate) fn get(&self, id: ReplicaId) -> Option<&Coordinator<S>> {
        self.all.get(&id)
    }

    /// Lets a coordinator check everything that may have changed.
    pub(crate) fn turn(
        &mut self,
        id: ReplicaId,
        world: &mut World,
        coverage: &mut Coverage,
    ) -> Result<Sent<S>, Violation> {
        self.event(id, world, |coordinator, world, replies| {
            coordinator.turn(id, world, replies, coverage);
        })
    }

    pub(crate) fn ask(
        &mut self,
        id: ReplicaId,
        token: Token,
        request: S::Request,
        world: &mut World,
    ) -> Result<Sent<S>, Violation> {
        self.event(id, world, |coordinator, world, replies| {
            if coordinator.is_time_outdated() {
                return;
            }
            let now = coordinator.now(world);
            let node = coordinator.node;
            let mut log = SimLog { world, node, id, info: &mut coordinator.info };
            coordinator.state.handle(token, request, now, &mut log, replies);
        })
    }

    /// The connection is closed when a client stops waiting.
    pub(crate) fn cancel(&mut self, token: Token) {
        self.all.values_mut().for_each(|coordinator| coordinator.state.cancel(token));
    }

    /// Runs one event at a coordinator. What it sends leaves at the end of the event, or not at all if the
    /// power failed during it.
    fn event(
        &mut self,
        id: ReplicaId,
        world: &mut World,
        event: impl FnOnce(&mut Coordinator<S>, &mut World, &mut Replies<S>),
    ) -> Result<Sent<S>, Violation> {
        let mut sent = Sent { epoch: None, replies: Vec::new(), work: Vec::new() };
        let Some(mut coordinator) = self.all.remove(&id) else { return Ok(sent) };
        event(&mut coordinator, world, &mut sent.replies);
        world.end_event()?;
        if boot_of(world, coordinator.node) != Some(coordinator.boot) {
            sent.replies.clear();
            return Ok(sent);
        }
        sent.epoch = coordinator.state.epoch();
        sent.work = coordinator.state.take_work();
        self.all.insert(id, coordinator);
        Ok(sent)
    }
}

impl<S: CoordinatorShard> Coordinator<S> {
    fn turn(
        &mut self,
        id: ReplicaId,
        world: &mut World,
        replies: &mut Replies<S>,
        coverage: &mut Coverage,
    ) {
        let mut now = self.now(world);
        while let Some(front) = self.info.front() {
            let log = world.live(id).and_then(|live| live.replica.log());
            let Some(log) = log.filter(|log| log.committed() >= front.index) else { break };
            if log.epoch_at(front.index) != Some(front.epoch) {
                coverage.hit("append of a coordinator lost");
                self.lose(replies);
                break;
            }
            self.info.pop_front();
            let mut log = SimLog { world, node: self.node, id, info: &mut self.info };
            self.state.on_committed(now, &mut log, replies);
        }
        let Some(live) = world.live(id) else { return };
        let leading = live.replica.leading();
        if self.state.epoch().is_some() && self.state.epoch() != leading {
            coverage.hit("coordinator deposed");
            self.lose(replies);
        }
        if self.is_time_outdated() {
            if !self.info.is_empty() {
                return;
            }
            coverage.hit("coordinator adopted another time");
            self.lose(replies);
            self.correction_ms = self.clock_correction_ms();
            now = self.now(world);
        }
        let Some(view) = live.replica.log().map(|log| log.view().read()) else { return };
        let is_confirmed = live.replica.group().is_some_and(RaftNode::is_confirmed);
        if self.state.epoch().is_some() {
            if self.state.next_deadline().is_some_and(|due| due <= now) {
                let mut log = SimLog { world, node: self.node, id, info: &mut self.info };
                self.state.doubt_clock(self.clock.as_deref().is_some_and(Clock::is_doubted));
                self.state.on_time(now, &mut log, replies);
            }
            return self.sweep(id, &view, world, coverage);
        }
        if self.state.applied() < view.log_start_offset {
            coverage.hit("coordinator behind the log start");
            // Otherwise, it would give the same ids again.
            self.seed = self.seed.wrapping_add(1);
            self.state = CoordinatorState::new((self.make)(self.seed));
        }
        let state = &mut self.state;
        let replayed = replay::visit::<ReplayError>(&view, state.applied(), |offset, replayed| {
            state.replay(replayed)?;
            state.advance(offset.next());
            Ok(())
        });
        if replayed.is_err() {
            // The disk has failed; the next turn retries.
            return coverage.hit("replay failed");
        }
        state.advance(view.high_watermark);
        if let Some(epoch) = leading.filter(|_| is_confirmed) {
            coverage.hit("coordinator elected");
            let mut log = SimLog { world, node: self.node, id, info: &mut self.info };
            state.on_elected(epoch, now, &mut log, replies);
        }
    }

    /// Keeps the log short.
    fn sweep(
        &mut self,
        id: ReplicaId,
        view: &ReadView,
        world: &mut World,
        coverage: &mut Coverage,
    ) {
        let node = self.node;
        let now = self.now(world);
        let mut log = SimLog { world, node, id, info: &mut self.info };
        match self.state.sweep(view.log_start_offset, LOG_RECORDS_MIN, now, &mut log) {
            None => {}
            Some(SweepStep::ReadRows(until)) => {
                let compacted = Snapshot::compact(view, None);
                self.state.on_rows(until, compacted.ok().map(|compacted| compacted.entries));
            }
            Some(SweepStep::MoveLogStart(offset)) => {
                coverage.hit("coordinator's log swept");
                world.drive(node, id, |replica, output| {
                    replica.propose_log_start(offset, output).is_ok()
                });
            }
        }
    }

    /// The time of the shard.
    fn now(&self, world: &World) -> Timestamp {
        match &self.clock {
            Some(clock) => Timestamp(clock.steady().0 + self.correction_ms),
            None => now(world),
        }
    }

    fn clock_correction_ms(&self) -> i64 {
        self.clock.as_ref().map_or(0, |clock| clock.agreed().0 - clock.steady().0)
    }

    /// Whether the clock was corrected, and the shard does not have the new time yet.
    fn is_time_outdated(&self) -> bool {
        self.correction_ms != self.clock_correction_ms()
    }

    /// It leads, and all its appends are committed.
    pub(crate) fn is_settled(&self) -> bool {
        self.state.epoch().is_some() && self.info.is_empty()
    }

    fn lose(&mut self, replies: &mut Replies<S>) {
        self.info.clear();
        self.state.on_lost(replies);
    }
}

/// A replica's log, as its coordinator sees it.
struct SimLog<'a> {
    world: &'a mut World,
    node: NodeId,
    id: ReplicaId,
    info: &'a mut VecDeque<AppendInfo>,
}

impl Log for SimLog<'_> {
    fn append(
        &mut self,
        epoch: LeaderEpoch,
        batch: &Validated,
        now: Timestamp,
    ) -> Result<Offset, ErrorCode> {
        let Self { world, node, id, info } = self;
        let appended = world.drive(*node, *id, |replica, output| {
            let conditions = Conditions { only_in: Some(epoch), ..Conditions::default() };
            replica.append(conditions, &batch.batch, &batch.header, now, output)
        });
        match appended {
            Some(Ok(done)) => {
                info.push_back(done);
                Ok(done.base_offset + i64::from(batch.header.record_count))
            }
            Some(Err(rejected)) => Err(rejected.code()),
            None => Err(ErrorCode::NotLeaderOrFollower),
        }
    }
}

/// The number of the start of a node's broker, if that is running.
pub(crate) fn boot_of(world: &World, node: NodeId) -> Option<u64> {
    world.machines[node].broker.as_ref().map(|broker| broker.boot)
}

/// The time of the coordinators that have no clock.
pub(crate) fn now(world: &World) -> Timestamp {
    Timestamp((world.now() / MICROS_PER_MS) as i64)
}
