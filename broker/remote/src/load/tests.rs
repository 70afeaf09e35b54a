//! Random logs are uploaded by an agent, and loaded onto a simulated disk.

use std::ops::Range;
use std::sync::atomic::AtomicBool;

use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{
    LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicId,
};
use vltava_protocol::record::Codec;
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_replication::replica::raft_node::GroupConfig;
use vltava_replication::replica::{Conditions, Output, Replica};
use vltava_storage::disk::Disk;
use vltava_storage::disk::sim::{Fault, FaultPlan, SimDisk};
use vltava_storage::flusher::Flusher;
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::{Durability, LogConfig, OFFSETS_SKIPPED};
use vltava_storage::read_view::ReadView;
use vltava_storage::remote_index::RemoteSegment;
use vltava_storage::scan::{Batch, PageCache};
use vltava_storage::snapshot::SnapshotManifest;
use vltava_storage::state::{LogStart, Membership, ReplicaState, VoteState};
use vltava_storage::wal::{self, WalConfig};

use super::*;
use crate::agent::{Agent, Host, Request, Response, Uploaded};
use crate::pack::Position;
use crate::store::CLUSTER;

const NOW: Timestamp = Timestamp(1000);
/// The source has this many partitions. The target has one more, which no point contains.
const PARTITIONS: usize = 2;
const HIGHEST_OFFSET: Offset = Offset(5000);

fn key(at: usize) -> PartitionKey {
    PartitionKey { topic: TopicId::from_bits(1), partition: PartitionIndex(at as i32) }
}

fn scan(view: &ReadView, range: Range<Offset>) -> Vec<Batch> {
    view.scan(range, 4096, PageCache::Fill).map(Result::unwrap).collect()
}

fn producers(log: &PartitionLog) -> BTreeMap<ProducerId, Sequence> {
    log.producers().map(|it| (it.producer, it.last_sequence)).collect()
}

#[derive(Debug, Default)]
struct Objects(Mutex<BTreeMap<String, Bytes>>);

#[async_trait]
impl Store for Objects {
    async fn put(&self, name: &str, data: Bytes) -> Result<(), StoreError> {
        assert!(self.0.lock().insert(name.to_owned(), data).is_none());
        Ok(())
    }

    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let data = self.0.lock().get(name).cloned();
        let data = data.ok_or_else(|| StoreError::NotFound(name.to_owned()))?;
        let range = range.unwrap_or(0..data.len() as u64);
        Ok(data.slice(range.start as usize..range.end as usize))
    }

    async fn head(&self, name: &str) -> Result<u64, StoreError> {
        Ok(self.get(name, None).await?.len() as u64)
    }

    async fn list(&self, _: &str) -> Result<BTreeMap<String, u64>, StoreError> {
        unreachable!("only a coordinator lists")
    }

    async fn delete(&self, _: &str) -> Result<(), StoreError> {
        unreachable!("only a coordinator deletes")
    }
}

struct Node {
    disk: SimDisk,
    queue: Arc<FlushQueue>,
    flusher: Mutex<Flusher>,
    replicas: Mutex<Vec<Replica<()>>>,
    store: Arc<Objects>,
    tasks: Mutex<Vec<BoxFuture<'static, ()>>>,
    has_damage: AtomicBool,
}

impl Node {
    /// Recovers `count` logs, or creates them with the row `first`.
    fn open(
        disk: SimDisk,
        count: usize,
        first: fn(ReplicaId) -> ReplicaState,
    ) -> (Self, Vec<PartitionLog>) {
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let config = WalConfig { first_file_bytes: 4096, file_bytes: 8192, ..WalConfig::default() };
        let found = wal::recover(shared.clone(), config).unwrap();
        let config =
            LogConfig { segment_bytes: 900, index_interval_bytes: 200, ..LogConfig::default() };
        let logs = (1..=count as u64).map(ReplicaId).map(|id| {
            let Some(row) = found.replicas.get(&id).cloned() else {
                return PartitionLog::create(shared.clone(), id, config, first(id)).unwrap();
            };
            let durable = wal::durable_of(&found.durable, id);
            let (log, report) =
                PartitionLog::recover(shared.clone(), id, config, row, &durable).unwrap();
            assert!(!report.lost_producers);
            log
        });
        let logs = logs.collect();
        let queue = Arc::new(FlushQueue::default());
        let node = Self {
            disk,
            flusher: Mutex::new(Flusher::new(found, shared, queue.clone())),
            queue,
            replicas: Mutex::default(),
            store: Arc::default(),
            tasks: Mutex::default(),
            has_damage: AtomicBool::new(false),
        };
        (node, logs)
    }

    fn open_target(disk: SimDisk) -> (Self, Vec<PartitionLog>) {
        Self::open(disk, PARTITIONS + 1, |_| ReplicaState {
            log_start: LogStart { first_index: LogIndex(1), ..LogStart::default() },
            ..ReplicaState::default()
        })
    }

    fn start(&self, logs: Vec<PartitionLog>) {
        for (at, log) in logs.into_iter().enumerate() {
            let durability = [Durability::Fsync, Durability::PageCache][at % 2];
            let replica = Replica::new(log, durability, GroupConfig::default(), self.queue.clone());
            self.replicas.lock().push(replica);
            self.drive(at, |replica, _| replica.start());
        }
    }

    fn drive<R>(&self, at: usize, call: impl FnOnce(&mut Replica<()>, &mut Output<()>) -> R) -> R {
        let result = call(&mut self.replicas.lock()[at], &mut Output::default());
        self.flush();
        result
    }

    fn view(&self, at: usize) -> ReadView {
        self.drive(at, |replica, _| replica.view().read())
    }

    fn flush(&self) {
        while !self.queue.is_empty() {
            let Ok(round) = self.flusher.lock().round() else { return };
            for (id, ticket) in round.completed {
                self.replicas.lock()[id.0 as usize - 1].on_durable(ticket, &mut Output::default());
            }
        }
    }

    /// Runs the spawned tasks to their end, as if much time had passed.
    fn run_tasks(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            task.now_or_never().unwrap();
        }
    }
}

#[async_trait]
impl Runtime for Node {
    async fn sleep(&self, _: Duration) {
        self.flush();
    }

    async fn unblock(&self, work: Box<dyn FnOnce() + Send>) {
        work();
        // Some rounds of the flusher have several steps.
        if self.disk.op_count().is_multiple_of(2) {
            self.flush();
        }
    }
}

impl Host for Node {
    type Handle = usize;
    type Waiter = ();

    fn replicas(&self) -> Vec<(PartitionKey, usize)> {
        (0..PARTITIONS).map(|at| (key(at), at)).collect()
    }

    fn lock<R>(&self, at: &usize, call: impl FnOnce(&mut Replica<()>) -> Option<R>) -> Option<R> {
        self.drive(*at, |replica, _| call(replica))
    }

    fn thaw(&self, at: &usize) {
        self.drive(*at, Replica::thaw);
    }

    fn on_damage(&self, _: &usize, _: &str) {
        self.has_damage.store(true, Ordering::Relaxed);
    }

    fn store(&self) -> Result<Arc<dyn Store>, StoreError> {
        Ok(self.store.clone())
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.tasks.lock().push(task);
    }
}

/// A source, its backup, and what a restore must contain.
struct Backup {
    node: Arc<Node>,
    agent: Arc<Agent<Node>>,
    rng: ChaCha8Rng,
    attempt: u64,
    packs: Vec<Pack>,
    saved: Vec<(PartitionKey, Position)>,
    /// The batches of the last base, and all later ones.
    batches: [Vec<Batch>; PARTITIONS],
    producers: [BTreeMap<ProducerId, Sequence>; PARTITIONS],
}

impl Backup {
    fn new(seed: u64) -> Self {
        let (node, logs) = Node::open(SimDisk::new(seed), PARTITIONS, |id| ReplicaState {
            vote: VoteState { term: 1, vote: 0, commit: LogIndex(1) },
            log_start: SnapshotManifest::empty().log_start,
            memberships: vec![(LogIndex(1), Membership::alone(id))],
            ..ReplicaState::default()
        });
        node.start(logs);
        node.store.0.lock().insert(CLUSTER.to_owned(), Bytes::new());
        let node = Arc::new(node);
        Self {
            agent: Agent::new(node.clone(), 500),
            node,
            rng: ChaCha8Rng::seed_from_u64(seed),
            attempt: 0,
            packs: Vec::new(),
            saved: Vec::new(),
            batches: Default::default(),
            producers: Default::default(),
        }
    }

    /// Takes three points while the logs change.
    fn random(seed: u64) -> Self {
        let mut backup = Self::new(seed);
        for changes in [30, 10, 5] {
            backup.change(changes);
            backup.prepare();
            for at in 0..PARTITIONS {
                let view = backup.node.view(at);
                if backup.saved.get(at).is_none_or(|it| it.1.index.next() < view.first_index) {
                    backup.batches[at] = scan(&view, view.log_start_offset..view.high_watermark);
                }
            }
            backup.change(4);
            backup.freeze();
            backup.saved = backup.thaw();
            backup.producers =
                [0, 1].map(|at| backup.node.drive(at, |it, _| producers(it.log().unwrap())));
            backup.change(4);
            let uploaded = backup.upload(backup.saved.clone());
            assert_eq!(uploaded.saved.len(), PARTITIONS, "seed {seed}: {uploaded:?}");
            backup.packs.extend(uploaded.saved_packs());
        }
        backup
    }

    fn change(&mut self, count: usize) {
        for _ in 0..count {
            let at = self.rng.random_range(0..PARTITIONS);
            match self.rng.random_range(0..12) {
                0 => {
                    let start =
                        Offset(self.rng.random_range(0..=self.node.view(at).high_watermark.0));
                    self.node.drive(at, |it, output| it.propose_log_start(start, output)).unwrap();
                }
                1 => self.node.drive(at, |replica, _| {
                    if let Some(run) = replica.log().unwrap().begin_compaction(NOW, 0) {
                        let compacted = run.run(100, &mut ()).unwrap();
                        replica.with_log(|log| log.finish_compaction(compacted, NOW));
                        replica.release_compacted(Timestamp(1 << 40), |_| false);
                    }
                }),
                _ => self.produce(at),
            }
        }
    }

    /// Appends a random batch. Some are larger than a pack and a segment.
    fn produce(&mut self, at: usize) {
        let bytes = if self.rng.random_bool(0.1) { 1000 } else { 100 };
        let key = self.rng.random_range(0..5_u8);
        self.append(at, key, bytes);
    }

    /// Appends a batch of a new producer.
    fn append(&mut self, at: usize, key: u8, bytes: usize) {
        let end = self.node.view(at).log_end_offset;
        let value = vec![7; bytes];
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(NOW, Some(&[key]), Some(&value), &[]);
        let fields = BatchFields {
            producer_id: ProducerId(end.0),
            producer_epoch: ProducerEpoch(0),
            base_sequence: Sequence(0),
            ..BatchFields::default()
        };
        let batch = builder.build(&fields).unwrap();
        let header = BatchHeader::parse(&batch).unwrap();
        self.node.drive(at, |replica, output| {
            replica.append(Conditions::default(), &batch, &header, NOW, output).unwrap();
        });
        self.batches[at].extend(scan(&self.node.view(at), end..end.next()));
    }

    fn ask(&self, request: Request) -> Response {
        self.agent.handle(request).boxed().now_or_never().unwrap()
    }

    fn prepare(&mut self) {
        self.attempt += 1;
        let attempt = self.attempt;
        let saved = self.saved.clone();
        assert_eq!(self.ask(Request::Prepare { attempt, saved, excluded: vec![] }), Response::Done);
    }

    fn freeze(&self) {
        assert_eq!(self.ask(Request::Freeze { attempt: self.attempt, max_ms: 50 }), Response::Done);
    }

    fn thaw(&self) -> Vec<(PartitionKey, Position)> {
        let response = self.ask(Request::Thaw { attempt: self.attempt });
        let Response::Thawed(thawed) = response else { panic!("{response:?}") };
        thawed.reports.iter().map(|it| (it.key, it.position)).collect()
    }

    fn upload(&self, cut: Vec<(PartitionKey, Position)>) -> Uploaded {
        let attempt = self.attempt;
        let request = Request::Upload { attempt, prefix: format!("{attempt}-"), cut, key: None };
        // A pending upload continues with each repetition.
        loop {
            let response = self.ask(request.clone());
            let Response::Uploaded(uploaded) = response else { panic!("{response:?}") };
            if uploaded.is_done {
                self.ask(Request::End { attempt });
                return uploaded;
            }
        }
    }

    fn point(&mut self) -> Uploaded {
        self.prepare();
        self.freeze();
        self.saved = self.thaw();
        self.upload(self.saved.clone())
    }

    fn loader(&self, disk: SimDisk) -> (Node, Arc<Loader>) {
        let (node, logs) = Node::open_target(disk);
        let targets = logs.into_iter().enumerate().map(|(at, log)| Target {
            key: key(at),
            log,
            position: self.saved.get(at).map(|it| it.1),
            highest_offset: HIGHEST_OFFSET,
            highest_epoch: LeaderEpoch(7),
        });
        let loader = Loader::new(node.queue.clone(), targets.collect());
        (node, loader)
    }

    fn load(&self, node: &Node, loader: &Arc<Loader>) -> Result<(), LoadError> {
        let result = loader.run(node, &*self.node.store, &self.packs, None).boxed().now_or_never();
        node.flush();
        result.unwrap().map(drop)
    }

    /// Checks the logs that a power cut leaves.
    fn check(&self, node: &Node) {
        let (node, logs) = Node::open_target(node.disk.power_cut(0));
        for (at, (_, position)) in self.saved.iter().enumerate() {
            let (view, start, end) =
                (logs[at].view().read(), position.log_start, position.end_offset);
            assert_eq!(view.log_start_offset, start);
            let mut expected = self.batches[at].clone();
            expected.retain(|it| it.header.end_offset() > start && it.header.base_offset < end);
            assert_eq!(scan(&view, start..end), expected);
            assert!(!scan(&view, end..view.high_watermark).iter().any(Batch::has_data));
            assert_eq!(producers(&logs[at]), self.producers[at]);
        }
        node.start(logs);
        for at in 0..=PARTITIONS {
            let end = self.saved.get(at).map_or(Offset::ZERO, |it| it.1.end_offset);
            assert_eq!(node.view(at).high_watermark, end + 11 * OFFSETS_SKIPPED);
            assert_eq!(node.drive(at, |replica, _| replica.leading()), Some(LeaderEpoch(10_008)));
        }
    }
}

#[test]
fn random_logs_are_restored() {
    for seed in 0..40 {
        let backup = Backup::random(seed);
        let (node, loader) = backup.loader(SimDisk::new(seed));
        backup.load(&node, &loader).unwrap();
        assert_eq!(loader.progress().0, loader.progress().1);
        backup.check(&node);
    }
}

#[test]
fn load_continues_after_a_crash_or_a_full_disk_at_any_operation() {
    for seed in 0..3 {
        let backup = Backup::random(seed);
        let (node, loader) = backup.loader(SimDisk::new(seed));
        let first = node.disk.op_count();
        backup.load(&node, &loader).unwrap();
        for op in first..node.disk.op_count() {
            let (mut node, mut loader) = backup.loader(SimDisk::new(seed));
            let is_full = seed == 0;
            node.disk.fail(if is_full {
                FaultPlan::full(op)
            } else {
                FaultPlan::from(op, Fault::Io)
            });
            backup.load(&node, &loader).ok();
            if is_full && !node.queue.is_poisoned() {
                node.disk.heal();
            } else {
                (node, loader) = backup.loader(node.disk.power_cut(op));
            }
            backup.load(&node, &loader).unwrap();
            backup.check(&node);
        }
    }
}

#[test]
fn damaged_pack_is_named_and_load_continues_after_its_repair() {
    let backup = Backup::random(1);
    let name = &backup.packs.last().unwrap().name;
    let replace = |data: Bytes| backup.node.store.0.lock().insert(name.clone(), data).unwrap();
    let intact = replace(vec![0; 10_000].into());
    let (node, loader) = backup.loader(SimDisk::new(0));
    assert!(matches!(backup.load(&node, &loader), Err(LoadError::Damaged(it)) if it == *name));
    replace(intact);
    backup.load(&node, &loader).unwrap();
    backup.check(&node);
}

#[test]
fn base_replaces_uploaded_entries_and_later_entries_extend_its_index() {
    let mut backup = Backup::new(0);
    for (batches, bytes, has_base) in [(1, 10, true), (20, 400, true), (1, 10, false)] {
        for _ in 0..batches {
            backup.append(0, 0, bytes);
        }
        let view = backup.node.view(0);
        let segment = RemoteSegment {
            base_offset: view.upload_start(),
            end_offset: view.high_watermark,
            epoch: view.leader_epoch,
            ..RemoteSegment::default()
        };
        backup.node.drive(0, |it, output| it.propose_uploaded(segment, output)).unwrap();
        let known = backup.packs.len();
        let uploaded = backup.point();
        backup.packs.extend(uploaded.saved_packs());
        let packs = &backup.packs[known..];
        let mut pieces = packs.iter().flat_map(|pack| &pack.pieces);
        assert_eq!(pieces.any(|piece| piece.kind == PieceKind::Base), has_base);
        assert!(packs.iter().map(|pack| pack.bytes).sum::<u64>() < 8000);
    }
    let (node, loader) = backup.loader(SimDisk::new(0));
    backup.load(&node, &loader).unwrap();
    let (_, logs) = Node::open_target(node.disk.power_cut(0));
    let view = logs[0].view().read();
    assert_eq!((view.remote.len(), view.local_start()), (3, Offset(20)));
    assert_eq!(view.remote, backup.node.view(0).remote);
    assert_eq!(producers(&logs[0]).len(), 22);
}

#[test]
fn log_that_ends_before_the_point_is_rejected() {
    let mut backup = Backup::random(1);
    backup.packs.pop();
    let (node, loader) = backup.loader(SimDisk::new(0));
    let result = backup.load(&node, &loader);
    assert!(matches!(result, Err(LoadError::Target(_, TargetError::Inconsistent(_)))));
}

#[test]
fn freeze_defers_commits_with_either_durability() {
    let mut backup = Backup::new(0);
    backup.prepare();
    backup.freeze();
    backup.produce(0);
    backup.produce(1);
    let ends = || [0, 1].map(|at| backup.node.view(at).high_watermark.0);
    assert_eq!(ends(), [0, 0]);
    assert_eq!(backup.thaw().len(), PARTITIONS);
    assert_eq!(ends(), [1, 1]);
    assert_eq!(backup.thaw().len(), 0, "both have moved");
}

#[test]
fn abandoned_attempt_thaws_and_releases_its_logs() {
    let mut backup = Backup::new(0);
    backup.produce(0);
    backup.prepare();
    backup.node.drive(0, |replica, output| replica.propose_log_start(Offset(1), output)).unwrap();
    backup.freeze();
    backup.produce(1);
    assert!(backup.node.view(0).size_bytes() > 0);
    backup.node.run_tasks();
    assert_eq!(backup.node.view(0).size_bytes(), 0);
    assert_eq!(backup.node.view(1).high_watermark, Offset(1));
}

#[test]
fn unchanged_log_is_released_before_the_attempt_ends() {
    let mut backup = Backup::new(0);
    backup.produce(0);
    backup.point();
    backup.prepare();
    backup.freeze();
    let cut = backup.thaw();
    backup.ask(Request::Upload { attempt: backup.attempt, prefix: String::new(), cut, key: None });
    backup.node.drive(0, |replica, output| replica.propose_log_start(Offset(1), output)).unwrap();
    assert_eq!(backup.node.view(0).size_bytes(), 0);
}

#[test]
fn idle_log_uploads_nothing_unless_it_differs_from_the_saved_one() {
    let mut backup = Backup::new(0);
    backup.point();
    let idle = backup.point();
    assert_eq!((idle.packs.len(), idle.saved.len()), (0, PARTITIONS));
    backup.saved[0].1.end_offset = Offset(9);
    backup.saved[1].1.epoch = LeaderEpoch(9);
    let pieces = backup.point().packs.into_iter().flat_map(|pack| pack.pieces);
    assert_eq!(pieces.filter(|piece| piece.kind == PieceKind::Base).count(), PARTITIONS);
}

#[test]
fn compaction_causes_a_new_base_only_if_that_is_smaller_or_the_backup_is_late() {
    let mut backup = Backup::new(0);
    backup.point();
    for (records, delay_ms, has_base) in
        [(40, 0, true), (1, 0, false), (1, 0, false), (1, 600_000, true)]
    {
        for record in 0..records {
            backup.append(0, record % 20, 100);
        }
        backup.node.drive(0, |replica, _| {
            replica.with_log(|log| {
                log.roll_if_overdue(Timestamp(NOW.0 + 1), 0);
                let compacted = log.begin_compaction(NOW, 0).unwrap().run(1000, &mut ()).unwrap();
                assert!(log.finish_compaction(compacted, NOW));
            });
            // Readers, such as earlier attempts, get a minute.
            replica.release_compacted(Timestamp(NOW.0 + 60_000 + delay_ms), |_| false);
        });
        let first = backup.point().packs[0].pieces[0].kind;
        assert_eq!(first == PieceKind::Base, has_base, "{records} records, {delay_ms} ms");
    }
}

#[test]
fn damaged_batch_is_reported_and_fails_only_its_partition() {
    // These bytes belong to the offset, the epoch and the record.
    for position in [7, 15, 100] {
        let mut backup = Backup::new(0);
        backup.produce(0);
        let slice = backup.node.view(0).read(Offset(0), Offset(1), 1, true).unwrap().remove(0);
        assert!(backup.node.disk.corrupt(slice.path(), slice.position() + position));
        let uploaded = backup.point();
        assert_eq!((uploaded.saved[0], uploaded.failed[0].0), (key(1), key(0)));
        assert!(uploaded.saved_packs().iter().flat_map(|it| &it.pieces).all(|it| it.key == key(1)));
        assert!(backup.node.has_damage.load(Ordering::Relaxed));
    }
}

#[test]
fn nothing_is_uploaded_to_a_store_without_the_cluster() {
    let mut backup = Backup::new(0);
    backup.node.store.0.lock().clear();
    assert_eq!(backup.point().failed.len(), PARTITIONS);
    assert!(backup.node.store.0.lock().is_empty());
}
