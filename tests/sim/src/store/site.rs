//! A cluster that takes backups: its world, its workload and its metadata, which all its tasks share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_protocol::ids::Timestamp;
use vltava_remote::cluster::Settings;
use vltava_remote::coordinator::Handle;
use vltava_storage::ids::ReplicaId;

use super::bucket::{Bucket, Delays};
use super::checker::Step;
use super::executor::Executor;
use super::metadata::Metadata;
use super::tiers::{Tiering, Tiers};
use crate::coordinators::Workload;
use crate::coordinators::faults::NODES;
use crate::network::{NodeId, Time};
use crate::world::{TICK, World};

/// The time of an exact wall clock at the start of a history.
const START: Timestamp = Timestamp(1_800_000_000_000);

/// What is constant in one history.
#[derive(Clone, Copy)]
pub(super) struct Config {
    pub(super) interval: Time,
    pub(super) retention: Time,
    /// How much faster than their timers the clocks of the nodes run, so that owner tokens are rotated.
    pub(super) pace: i64,
    pub(super) settings: Settings,
    pub(super) pack_bytes: usize,
    /// Whether a cut link blocks only Raft. Then a coordinator reaches deposed leaders.
    pub(super) has_separate_links: bool,
    /// Whether the nodes have a key for the store before they write anything.
    pub(super) has_key_from_start: bool,
    /// It is set if the topic `scratch` is tiered.
    pub(super) tiering: Option<Tiering>,
}

impl Config {
    pub(super) fn random(executor: &Executor, seed: u64, paces: &[i64], delays: Delays) -> Self {
        let interval = executor.within(10..16) * TICK;
        let retention = executor.within(25..50) * TICK;
        let pace = executor.one_of(paces);
        let settings = Settings {
            interval_ms: interval as i64 * pace,
            retention_ms: retention as i64 * pace,
            own_retention_ms: retention as i64 * pace,
            freeze_max_ms: executor.within(TICK..3 * TICK),
            increment_bytes_min: executor.one_of(&[0, u64::MAX]),
            interim_interval: Duration::from_secs(3),
            deletion_interval_ms: interval as i64 * pace / 2,
            settle_ms: (delays.late + 2 * (delays.stale + delays.slow)) as i64 * pace,
        };
        let pack_bytes = executor.one_of(&[2_000, 8_000, 30_000]);
        Self {
            interval,
            retention,
            pace,
            settings,
            pack_bytes,
            has_separate_links: executor.one_in(2),
            has_key_from_start: seed % 3 == 2,
            tiering: None,
        }
    }

    pub(super) fn has_backups(&self) -> bool {
        self.settings.interval_ms > 0
    }
}

pub(super) struct Site {
    pub(super) executor: Arc<Executor>,
    pub(super) bucket: Bucket,
    pub(super) config: Config,
    state: Mutex<State>,
}

pub(super) struct State {
    pub(super) workload: Box<dyn Workload>,
    pub(super) metadata: Metadata,
    /// Those of [`Config`], with the changes that requests have made.
    pub(super) settings: Settings,
    /// How far the wall clock of each node is ahead.
    pub(super) clock_errors_ms: [i64; NODES],
    /// The handle of the newest coordinator.
    pub(super) handle: Arc<Handle>,
    /// Whether the workload is paused.
    pub(super) is_idle: bool,
    pub(super) is_stopped: bool,
    /// The replicas in whose logs a bit was flipped, and whether each has reported that.
    pub(super) damaged: BTreeMap<ReplicaId, bool>,
    pub(super) tiers: Tiers,
}

impl State {
    pub(super) fn committed_image(&mut self) -> Arc<MetadataImage> {
        let world = &*self.workload.world();
        self.metadata.image(world, world.models[self.metadata.group].end_offset())
    }
}

impl Site {
    pub(super) fn new(
        bucket: Bucket,
        config: Config,
        workload: Box<dyn Workload>,
        metadata: Metadata,
    ) -> Arc<Self> {
        let state = Mutex::new(State {
            workload,
            metadata,
            settings: config.settings,
            clock_errors_ms: [0; NODES],
            handle: Arc::new(Handle::new(0)),
            is_idle: false,
            is_stopped: false,
            damaged: BTreeMap::new(),
            tiers: Tiers::default(),
        });
        Arc::new(Self { executor: bucket.executor.clone(), bucket, config, state })
    }

    /// Brings the world to the executor's time, and runs `call` as an event of it.
    pub(super) fn with<R>(&self, call: impl FnOnce(&mut State) -> R) -> R {
        let state = &mut *self.state.lock();
        self.executor.check(state.workload.world().run_until(self.executor.now()));
        let result = call(state);
        self.executor.check(state.workload.world().end_event());
        result
    }

    /// Like [`Self::with`], for the world alone.
    pub(super) fn world<R>(&self, call: impl FnOnce(&mut World) -> R) -> R {
        self.with(|state| call(state.workload.world()))
    }

    pub(super) fn tiering(&self) -> Tiering {
        self.config.tiering.expect("only tiered histories ask")
    }

    pub(super) fn settings(&self) -> Settings {
        self.state.lock().settings
    }

    pub(super) fn steady_ms(&self) -> i64 {
        self.executor.now() as i64 * self.config.pace
    }

    pub(super) fn wall_clock(&self, node: NodeId) -> Timestamp {
        Timestamp(START.0 + self.steady_ms() + self.state.lock().clock_errors_ms[node])
    }

    /// Tells the checker what is committed now, at a cut of the coordinator on `node`.
    pub(super) fn record_step(&self, node: NodeId) {
        let time = self.wall_clock(node);
        let step = self.with(|state| {
            let continuation = state.workload.continuation();
            let image = state.committed_image();
            let clock_error_ms = state.clock_errors_ms[node];
            let retention = if image.version >= ClusterVersion::V7 {
                (state.settings.retention_ms / self.config.pace) as Time
            } else {
                self.config.retention
            };
            let world = state.workload.world();
            let groups = world.cluster.groups.iter().zip(&world.models);
            let groups =
                groups.map(|(group, model)| (group.durability, Arc::new(model.saved()))).collect();
            Step { at: world.now(), time, clock_error_ms, retention, image, groups, continuation }
        });
        self.bucket.with(|it| it.checker.steps.push(Arc::new(step)));
    }
}
