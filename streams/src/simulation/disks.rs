//! The disks with the nodes' checkpoints, and their faults. Memory budgets and the sizes at which checkpoints
//! are written are tiny, so that stores spill and load all the time.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::cluster::{Cluster, State};
use crate::runtime::Runtime;
use crate::state::changelog;
use crate::state::checkpoint::memory::MemoryTree;
use crate::state::checkpoint::{
    Change, Checkpoint, CheckpointError, Disk, LogId, MARK, Tree, TreeRange,
};
use crate::state::store::budget::{Sizes, StateBudget};

/// The disks of all nodes.
pub(super) struct Disks {
    random: ChaCha8Rng,
    /// Empty if the nodes keep all state in memory.
    nodes: Vec<Arc<NodeDisk>>,
    sizes: Sizes,
    /// The rate of each kind of fault: one in this many steps; 0 for never.
    faults: [u32; 4],
    /// Whether each task was active after the last turn of its node, by node and by the order of the tasks.
    active: BTreeMap<(usize, usize), bool>,
}

#[derive(Default)]
struct NodeDisk {
    trees: Mutex<BTreeMap<LogId, Stored>>,
    health: Arc<Mutex<Health>>,
}

/// The files of a tree, and the tree while it is open.
type Stored = (Arc<Files>, Weak<OpenTree>);

#[derive(Default)]
struct Health {
    /// This many of the next writes fail.
    failing_writes: u32,
    /// The power fails after this many writes.
    writes_left: Option<u32>,
    /// The power has failed: nothing changes on the disk, and the process ends.
    is_off: bool,
}

/// What survives a crash.
#[derive(Default)]
struct Files {
    rows: Arc<MemoryTree>,
    /// Only the mark can be read.
    is_damaged: AtomicBool,
}

struct OpenTree {
    files: Arc<Files>,
    health: Arc<Mutex<Health>>,
}

impl Disks {
    pub(super) fn new(seed: u64, nodes: usize) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed + 2);
        let nodes = if random.random_ratio(1, 4) { 0 } else { nodes };
        let state_min: usize = [128, 512, 4096][random.random_range(0..3)];
        let sizes = Sizes { state_min, write_max: state_min * 4 };
        let faults =
            std::array::from_fn(|_| if random.random() { random.random_range(50..500) } else { 0 });
        let nodes = (0..nodes).map(|_| Arc::default()).collect();
        Self { random, nodes, sizes, faults, active: BTreeMap::new() }
    }

    /// Nodes that keep all state in memory.
    pub(super) fn none() -> Self {
        Self::new(0, 0)
    }

    /// The budget of a new process on a node.
    pub(super) fn start(&mut self, node: usize) -> Arc<StateBudget> {
        let disk = self.nodes.get(node).map(|disk| {
            *disk.health.lock() = Health::default();
            disk.clone() as Arc<dyn Disk>
        });
        let bytes = [0, 1500, 5000, 30_000, usize::MAX, usize::MAX][self.random.random_range(0..6)];
        StateBudget::with_disk(bytes, disk, self.sizes)
    }

    /// Draws the faults of a node's disk in one step. Returns whether its power has failed.
    pub(super) fn draw_faults(&mut self, node: usize, is_up: bool) -> bool {
        let Some(disk) = self.nodes.get(node) else { return false };
        let random = &mut self.random;
        let [damage, failure, power_cut, divergence] =
            self.faults.map(|rate| rate > 0 && random.random_ratio(1, rate));
        let mut health = disk.health.lock();
        if failure {
            health.failing_writes = random.random_range(1..4);
        }
        if power_cut {
            health.writes_left = Some(random.random_range(0..4));
        }
        for (files, _) in disk.trees.lock().values() {
            if damage && random.random() {
                files.is_damaged.store(true, Ordering::Relaxed);
            }
            if !is_up && (divergence || self.faults[3] > 0 && random.random_ratio(1, 100)) {
                files.diverge();
            }
        }
        is_up && health.is_off
    }

    /// Gives all nodes empty disks.
    pub(super) fn replace(&mut self) {
        self.nodes.fill_with(Arc::default);
    }

    /// Ends the faults that would last without further steps.
    pub(super) fn end_faults(&self) {
        self.nodes.iter().for_each(|disk| *disk.health.lock() = Health::default());
    }

    /// Checks the tasks of a node after a turn. One that has just become active must have the rows of its
    /// changelog, and no active one may have deleted entries that its checkpoint lacks.
    pub(super) fn check_turn(&mut self, node: usize, runtime: &Runtime, cluster: &Cluster) {
        let mut number = 0;
        runtime.visit_jobs(|job| {
            let Some(task) = job.task() else { return };
            number += 1;
            let epoch = task.active_epoch();
            let was_active = self.active.insert((node, number), epoch.is_some()) == Some(true);
            if epoch.is_none() {
                return;
            }
            let (log, state) = (task.log(), &mut *cluster.0.lock());
            let at = state.partition_of(&log).expect("the task has opened it");
            let State { checker, partitions, .. } = state;
            let replica = &partitions[at].replicas[node];
            // The first entry of a leader has no batch, and only this task appends others.
            if replica.is_leader
                && epoch.is_some_and(|epoch| epoch.0 < replica.epoch)
                && replica.log.last().is_some_and(|entry| entry.batch.is_some())
            {
                checker.fail(format!("{log}: its task writes in a later epoch than its own"));
            }
            if was_active
                && replica.is_leader
                && epoch.is_some_and(|epoch| epoch.0 == replica.epoch)
                && task.checkpoint_end().is_some_and(|end| end < replica.start)
            {
                checker.fail(format!("{log}: its start passes the checkpoint of its leader"));
            }
            if let Some((at, rows)) = task.known().filter(|_| !was_active) {
                checker.compare(&log, at.map(|at| at.offset), partitions, rows);
            }
        });
    }
}

impl Files {
    /// Makes this the checkpoint of a changelog that has lost its end since: it has a row and an epoch that
    /// the changelog does not have.
    fn diverge(&self) {
        let Ok(Checkpoint { tree, mut mark }) = Checkpoint::open(self.rows.clone()) else { return };
        mark.end.leader_epoch.0 = 0;
        let key = changelog::store_prefix("lost");
        Checkpoint::write(tree, vec![(&key, Some(b""))], mark).expect("it never fails");
    }

    fn check(&self) -> Result<(), CheckpointError> {
        let is_damaged = self.is_damaged.load(Ordering::Relaxed);
        if is_damaged { Err(CheckpointError::Damaged("simulated".into())) } else { Ok(()) }
    }
}

impl NodeDisk {
    fn check_closed(&self, log: LogId) -> Result<(), CheckpointError> {
        let is_open = self.trees.lock().get(&log).is_some_and(|it| it.1.strong_count() > 0);
        if is_open { Err(CheckpointError::InUse) } else { Ok(()) }
    }

    fn open_files(&self, log: LogId, files: Arc<Files>) -> Arc<dyn Tree> {
        let tree = Arc::new(OpenTree { files: files.clone(), health: self.health.clone() });
        self.trees.lock().insert(log, (files, Arc::downgrade(&tree)));
        tree
    }
}

impl Disk for NodeDisk {
    fn open(&self, log: LogId) -> Result<Option<Arc<dyn Tree>>, CheckpointError> {
        self.check_closed(log)?;
        let files = self.trees.lock().get(&log).map(|(files, _)| files.clone());
        Ok(files.map(|files| self.open_files(log, files)))
    }

    fn create(&self, log: LogId) -> Result<Arc<dyn Tree>, CheckpointError> {
        self.remove(log)?;
        Ok(self.open_files(log, Arc::default()))
    }

    fn remove(&self, log: LogId) -> Result<(), CheckpointError> {
        self.check_closed(log)?;
        if self.health.lock().is_off {
            return Err(io::Error::other("simulated").into());
        }
        self.trees.lock().remove(&log);
        Ok(())
    }

    fn list(&self) -> Result<Vec<LogId>, CheckpointError> {
        Ok(self.trees.lock().keys().copied().collect())
    }
}

impl Tree for OpenTree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, CheckpointError> {
        if key != MARK {
            self.files.check()?;
        }
        self.files.rows.get(key)
    }

    fn range(&self, first: Bound<&[u8]>, last: Bound<&[u8]>) -> TreeRange {
        let files = self.files.clone();
        Box::new(self.files.rows.range(first, last).map(move |row| files.check().and(row)))
    }

    fn ingest(&self, changes: &[Change<'_>]) -> Result<(), CheckpointError> {
        let health = &mut *self.health.lock();
        health.is_off |= health.writes_left == Some(0);
        health.writes_left = health.writes_left.map(|left| left.saturating_sub(1));
        if health.is_off || health.failing_writes > 0 {
            health.failing_writes = health.failing_writes.saturating_sub(1);
            return Err(io::Error::other("simulated").into());
        }
        self.files.rows.ingest(changes)
    }
}
