//! The logs of all nodes, and the interface through which each node's pipelines access them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{
    CHANGELOG_PREFIX, LeaderEpoch, NodeId, Offset, PartitionIndex, Timestamp, TopicId, TopicName,
    TopicPartition,
};
use vltava_protocol::record::batch::BatchHeader;

use super::changes::Changes;
use super::checker::Checker;
use super::quotas::{self, Quotas};
use super::reads::Read;
use super::replica::{Partition, Response, Run};
use super::service::Service;
use crate::log_access::calls::{CallRequest, CallTicket};
use crate::log_access::capacity::TaskCapacity;
use crate::log_access::quota::TaskQuota;
use crate::log_access::remote::RemoteRead;
use crate::log_access::{
    AppendError, Committed, DOWNLOADING, LogAccess, PartitionAccess, Pending, Position, Role,
    Ticket, Topic, TopicIdPartition, View, Watch,
};

/// The wall clock at the start of a history.
pub(super) const BEGUN_MS: i64 = 1_700_000_000_000;
/// How long a follower counts as in contact, and how long a leader without contact continues to lead.
pub(super) const IN_TOUCH_MS: u64 = 1000;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The state of the nodes, and what they share.
pub(super) struct Cluster(pub(super) Mutex<State>);

pub(super) struct State {
    pub(super) random: ChaCha8Rng,
    /// Leaders also change in the middle of a task's turn.
    pub(super) has_mid_turn_faults: bool,
    /// The time since the start of the history.
    pub(super) now: u64,
    pub(super) nodes: Vec<Machine>,
    pub(super) topics: BTreeMap<TopicName, (TopicId, Vec<usize>)>,
    pub(super) partitions: Vec<Partition>,
    pub(super) committed: BTreeMap<TopicPartition, Position>,
    pub(super) changes: Changes,
    /// Frames in transit between nodes, in the order of each connection.
    pub(super) frames: BTreeMap<(usize, usize), VecDeque<Frame>>,
    /// Frames whose sender has timed out, but which still arrive.
    pub(super) late: VecDeque<Frame>,
    /// Appends whose responses are in transit.
    asked: Vec<(usize, usize, Response)>,
    pub(super) reads: Vec<Read>,
    /// Replicas were added or removed, and the pipelines do not know it yet.
    pub(super) is_reassigned: bool,
    pub(super) checker: Checker,
    pub(super) service: Service,
    pub(super) quotas: Quotas,
}

#[derive(Clone, Default)]
pub(super) struct Machine {
    pub(super) is_up: bool,
    /// The node is suspended until this time.
    pub(super) frozen: u64,
    /// The node is isolated until this time.
    pub(super) cut: u64,
    /// The disk is full until this time.
    pub(super) full: u64,
    /// Reads from the disk fail until this time.
    pub(super) unreadable: u64,
    /// Whether its reads of the topic `in` wait for the object store.
    pub(super) is_downloading: bool,
    /// Its reads from other nodes get no response until this time.
    pub(super) reads_cut: u64,
    /// Its reads from other nodes get no records until this time.
    pub(super) reads_slow: u64,
    /// The error of its wall clock.
    pub(super) skew_ms: i64,
}

pub(super) struct Frame {
    pub(super) to: usize,
    partition: usize,
    run: Run,
    batch: Bytes,
    response: Response,
}

impl Cluster {
    pub(super) fn new(seed: u64, nodes: usize, topics: &[TopicName], partitions: i32) -> Arc<Self> {
        let mut state = State {
            random: ChaCha8Rng::seed_from_u64(seed + 1),
            has_mid_turn_faults: true,
            now: 0,
            nodes: vec![Machine { is_up: true, ..Machine::default() }; nodes],
            topics: BTreeMap::new(),
            partitions: Vec::new(),
            committed: BTreeMap::new(),
            changes: Changes::default(),
            frames: BTreeMap::new(),
            late: VecDeque::new(),
            asked: Vec::new(),
            reads: Vec::new(),
            is_reassigned: false,
            checker: Checker::default(),
            service: Service::new(seed),
            quotas: Quotas::default(),
        };
        for topic in topics {
            state.create(topic, partitions);
        }
        Arc::new(Self(Mutex::new(state)))
    }
}

impl State {
    pub(super) fn create(&mut self, topic: &TopicName, partitions: i32) {
        let number = self.topics.len() + 1;
        let id: TopicId = format!("{number:A>21}A").parse().expect("it has 22 digits");
        let first = self.partitions.len();
        for partition in (0..partitions).map(PartitionIndex) {
            let tp = TopicPartition::new(topic.clone(), partition);
            self.partitions.push(Partition::new(tp, id, self.nodes.len()));
        }
        self.topics.insert(topic.clone(), (id, (first..self.partitions.len()).collect()));
    }

    pub(super) fn partition_of(&self, tp: &TopicPartition) -> Option<usize> {
        self.topics.get(&tp.topic)?.1.get(usize::try_from(tp.partition.0).ok()?).copied()
    }

    /// Changes whenever the results of a history may have, while no log loses its end.
    pub(super) fn version(&self) -> (usize, Option<u64>) {
        (self.partitions.iter().map(|it| it.truth().committed).sum(), self.changes.switched_after)
    }

    /// Whether its process is running.
    pub(super) fn works(&self, node: usize) -> bool {
        self.nodes[node].is_up && self.nodes[node].frozen <= self.now
    }

    pub(super) fn can_talk(&self, one: usize, other: usize) -> bool {
        let is_there = |node| self.works(node) && self.nodes[node].cut <= self.now;
        one == other && self.works(one) || is_there(one) && is_there(other)
    }

    /// Appends a batch on a node, from a local writer or from another node.
    fn append(
        &mut self,
        node: usize,
        at: usize,
        epoch: Option<LeaderEpoch>,
        batch: &Bytes,
        response: &Response,
    ) -> Result<(), AppendError> {
        if self.nodes[node].full > self.now {
            return Err(AppendError::Full);
        }
        self.partitions[at].replicas[node].append(epoch, batch, response)?;
        self.partitions[at].commit_if_alone(node);
        Ok(())
    }

    /// Appends a client's batch on the leader, if there is one.
    pub(super) fn produce(&mut self, tp: &TopicPartition, batch: &Bytes) -> Option<Response> {
        let at = self.partition_of(tp)?;
        let leader = self.partitions[at].leader().filter(|leader| self.works(*leader))?;
        let response = Response::default();
        self.append(leader, at, None, batch, &response).ok()?;
        Some(response)
    }

    /// Handles a frame that has arrived.
    pub(super) fn receive(&mut self, frame: &Frame) {
        let Frame { to, partition, run, batch, response } = frame;
        let result = if run.is_ended.load(Ordering::Relaxed) {
            Err(AppendError::Elsewhere(None))
        } else {
            self.append(*to, *partition, None, batch, response)
        };
        if let Err(error) = result {
            response.give(Err(error));
        }
    }

    /// Closes a connection: waiting senders get an error. The first `arriving` frames in transit still arrive
    /// later.
    pub(super) fn disconnect(&mut self, from: usize, to: usize, arriving: usize) {
        let frames = self.frames.remove(&(from, to)).unwrap_or_default();
        self.late.extend(frames.into_iter().take(arriving));
        for (one, other, response) in &self.asked {
            if (*one, *other) == (from, to) {
                response.report(Err(AppendError::Elsewhere(None)));
            }
        }
        self.asked.retain(|(_, _, response)| !response.is_given());
    }

    /// Ends the process on a node.
    pub(super) fn crash(&mut self, node: usize) {
        self.nodes[node].is_up = false;
        self.partitions.iter_mut().for_each(|partition| partition.replicas[node].crash());
        for other in 0..self.nodes.len() {
            self.disconnect(other, node, 0);
        }
    }
}

/// The logs as seen by one node.
pub(super) struct NodeLogs {
    pub(super) node: usize,
    pub(super) cluster: Arc<Cluster>,
}

/// A result that is known immediately.
struct Known<T>(Option<T>);

impl<T: Send> Ticket<T> for Known<T> {
    fn poll(&mut self, _: &Waker) -> Poll<T> {
        Poll::Ready(self.0.take().expect("polled until it was ready, and not again"))
    }
}

fn known<T: Send + 'static>(result: T) -> Box<dyn Ticket<T>> {
    Box::new(Known(Some(result)))
}

impl LogAccess for NodeLogs {
    fn ask(
        &self,
        _: &str,
        _: &TopicPartition,
        _: &str,
    ) -> Box<dyn Ticket<Result<String, ErrorCode>>> {
        known(Err(ErrorCode::NotLeaderOrFollower))
    }

    fn call(
        &self,
        worker: &str,
        waker: &Waker,
        request: &mut dyn FnMut() -> Option<CallRequest>,
    ) -> Option<CallTicket> {
        let State { service, now, checker, .. } = &mut *self.cluster.0.lock();
        let ticket = service.call((self.node, worker), *now, waker, request);
        service.violation.take().into_iter().for_each(|wrong| checker.fail(wrong));
        ticket
    }

    fn capacity(&self) -> Option<Box<dyn TaskCapacity>> {
        quotas::capacity_of_task(&self.cluster)
    }

    fn quota(&self) -> Option<Box<dyn TaskQuota>> {
        quotas::of_task(&self.cluster)
    }

    fn outage(&self, _: &str) -> Option<String> {
        None
    }

    fn find_offset(
        &self,
        _: &TopicPartition,
        _: Option<Timestamp>,
    ) -> Box<dyn Ticket<Result<Offset, ErrorCode>>> {
        known(Err(ErrorCode::NotLeaderOrFollower))
    }

    fn now(&self) -> Timestamp {
        let state = self.cluster.0.lock();
        Timestamp(BEGUN_MS + state.now as i64 + state.nodes[self.node].skew_ms)
    }

    fn topic(&self, name: &TopicName) -> Option<Topic> {
        let state = self.cluster.0.lock();
        let (id, partitions) = state.topics.get(name)?;
        let partitions = state.changes.partitions(self.node, name, partitions.len() as i32)?;
        Some(Topic { id: *id, partitions, batch_bytes_max: BATCH_BYTES_MAX, is_compacted: false })
    }

    fn catch_up(&self) -> Pending<ErrorCode> {
        let state = self.cluster.0.lock();
        let is_cut = state.nodes[self.node].cut > state.now;
        known(if is_cut { Err(ErrorCode::NotController) } else { Ok(()) })
    }

    fn topics(&self, prefix: &str) -> Vec<TopicName> {
        let state = self.cluster.0.lock();
        state.topics.keys().filter(|name| name.as_str().starts_with(prefix)).cloned().collect()
    }

    fn create_topic(
        &self,
        _: &TopicName,
        _: Option<i32>,
        _: Option<&TopicName>,
    ) -> Pending<ErrorCode> {
        known(Err(ErrorCode::UnknownTopicOrPartition))
    }

    fn create_changelog(&self, _: &TopicName, _: i32, _: &TopicName) -> Pending<ErrorCode> {
        known(self.cluster.0.lock().create_changelog(self.node))
    }

    fn delete_topics(&self, _: &[TopicName]) -> Pending<ErrorCode> {
        known(Err(ErrorCode::TopicDeletionDisabled))
    }

    fn open(&self, tp: &TopicPartition) -> Option<Arc<dyn PartitionAccess>> {
        self.topic(&tp.topic).filter(|topic| tp.partition.0 < topic.partitions)?;
        let at = self.cluster.0.lock().partition_of(tp)?;
        Some(Arc::new(Handle::open(&self.cluster, (at, self.node))))
    }

    fn leader(&self, tp: &TopicPartition) -> Option<NodeId> {
        let state = self.cluster.0.lock();
        Some(NodeId(state.partitions[state.partition_of(tp)?].leader()? as i32))
    }

    fn committed(&self, _: &str, partitions: &[TopicIdPartition]) -> Committed {
        known(self.cluster.0.lock().offsets(self.node, partitions, false))
    }

    fn operator_offsets(&self, _: &str, partitions: &[TopicIdPartition]) -> Committed {
        known(self.cluster.0.lock().offsets(self.node, partitions, true))
    }

    fn commit(&self, _: &str, positions: &[(TopicIdPartition, Position)]) -> Pending<ErrorCode> {
        known(self.cluster.0.lock().commit(self.node, positions))
    }

    fn has_replica(&self, topic: TopicId, partition: PartitionIndex) -> bool {
        let state = self.cluster.0.lock();
        let mut all = state.partitions.iter();
        all.any(|it| (it.id, it.tp.partition) == (topic, partition) && it.is_on(self.node))
    }

    fn has_space(&self) -> bool {
        let state = self.cluster.0.lock();
        state.nodes[self.node].full <= state.now
    }

    fn offset_retention(&self) -> Duration {
        Duration::from_hours(24 * 7)
    }
}

/// A partition as seen by one node. It keeps writing to the node that led when it first wrote.
pub(super) struct Handle {
    node: usize,
    cluster: Arc<Cluster>,
    at: usize,
    id: TopicId,
    way: OnceLock<Option<(usize, Run)>>,
}

impl Handle {
    pub(super) fn open(cluster: &Arc<Cluster>, (at, node): (usize, usize)) -> Self {
        let id = cluster.0.lock().partitions[at].id;
        Self { node, cluster: cluster.clone(), at, id, way: OnceLock::new() }
    }
}

impl PartitionAccess for Handle {
    fn topic_id(&self) -> TopicId {
        self.id
    }

    fn view(&self) -> View {
        let mut state = self.cluster.0.lock();
        state.meanwhile((self.at, self.node));
        let partition = &state.partitions[self.at];
        if !partition.is_on(self.node) {
            return View::NONE;
        }
        let replica = &partition.replicas[self.node];
        let is_voter = partition.voters.contains(&self.node);
        let is_in_touch = is_voter && replica.current + IN_TOUCH_MS > state.now;
        let end = replica.high_watermark();
        let high_watermark = partition.undecided.map_or(end, |undecided| undecided.min(end));
        View {
            log_start_offset: replica.start,
            tombstones_dropped: partition.dropped,
            high_watermark,
            withheld: end.0 - high_watermark.0,
            leader_epoch: LeaderEpoch(replica.epoch),
            role: if replica.is_confirmed() { Role::Leader } else { Role::Follower },
            is_in_sync: replica.is_confirmed() || !replica.is_leader && is_in_touch,
        }
    }

    fn read(&self, from: Offset, bytes_max: usize) -> Result<Vec<Bytes>, ErrorCode> {
        let mut state = self.cluster.0.lock();
        state.meanwhile((self.at, self.node));
        if state.nodes[self.node].unreadable > state.now {
            return Err(ErrorCode::KafkaStorageError);
        }
        let partition = &state.partitions[self.at];
        if !partition.is_on(self.node) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let replica = &partition.replicas[self.node];
        if from < replica.start {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        if state.nodes[self.node].is_downloading && partition.tp.topic.as_str() == "in" {
            return Err(DOWNLOADING);
        }
        let mut batches = Vec::new();
        let mut bytes = 0;
        let is_decided = |batch: &&Bytes| {
            let end = || BatchHeader::parse(batch).expect("a builder has built it").end_offset();
            partition.undecided.is_none_or(|undecided| end() <= undecided)
        };
        for batch in replica.batches_from(from).take_while(is_decided) {
            if bytes > 0 && bytes + batch.len() > bytes_max {
                break;
            }
            bytes += batch.len();
            batches.push(batch.clone());
        }
        Ok(batches)
    }

    fn read_remote(&self, from: Position, bytes_max: usize) -> Box<dyn RemoteRead> {
        self.cluster.0.lock().begin_read((self.at, self.node), from, bytes_max)
    }

    fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<Offset> {
        self.cluster.0.lock().partitions[self.at].replicas[self.node].begin_behind(epoch)
    }

    fn waits_since(&self, _: Offset) -> Option<Timestamp> {
        None
    }

    fn append(
        &self,
        epoch: Option<LeaderEpoch>,
        batch: &Bytes,
    ) -> Result<Pending<AppendError>, AppendError> {
        let state = &mut *self.cluster.0.lock();
        state.meanwhile((self.at, self.node));
        let tp = &state.partitions[self.at].tp;
        if batch.len() > BATCH_BYTES_MAX && !tp.topic.as_str().starts_with(CHANGELOG_PREFIX) {
            return Err(AppendError::Invalid("MessageTooLarge".to_owned()));
        }
        state.checker.on_append(&state.partitions, self.at, batch);
        let partition = &state.partitions[self.at];
        if epoch.is_none() && self.way.get().is_none() {
            let replica = &partition.replicas[self.node];
            let leader = match () {
                () if replica.is_leader => Some(self.node),
                () if partition.voters.contains(&self.node) => replica.leader,
                () => partition.leader(),
            };
            let leader = leader.ok_or(AppendError::Elsewhere(None))?;
            let way = (leader != self.node).then(|| (leader, Run::default()));
            self.way.get_or_init(|| way);
        }
        let Some(Some((to, run))) = self.way.get().filter(|_| epoch.is_none()) else {
            let response = Response::default();
            state.append(self.node, self.at, epoch, batch, &response)?;
            return Ok(Box::new(response));
        };
        let response = Response::in_run(run);
        if run.is_broken.load(Ordering::Relaxed) {
            response.report(Err(AppendError::Elsewhere(None)));
            return Ok(Box::new(response));
        }
        let batch = batch.clone();
        let run = run.clone();
        let frame = Frame { to: *to, partition: self.at, run, batch, response: response.clone() };
        state.frames.entry((self.node, *to)).or_default().push_back(frame);
        state.asked.push((self.node, *to, response.clone()));
        Ok(Box::new(response))
    }

    fn delete_records(&self, before: Offset) {
        let state = &mut *self.cluster.0.lock();
        if state.partitions[self.at].replicas[self.node].is_leader {
            state.checker.on_delete(&state.partitions, self.at, before);
            let replica = &mut state.partitions[self.at].replicas[self.node];
            replica.start = replica.start.max(before);
        }
    }

    /// Each record counts as 1 MiB, so that weighted topics are purged often.
    fn retained_bytes(&self) -> u64 {
        let state = self.cluster.0.lock();
        let replica = &state.partitions[self.at].replicas[self.node];
        ((replica.high_watermark().0 - replica.start.0).max(0) as u64) << 20
    }

    fn watch(&self, waker: Waker) -> Watch {
        let state = &mut *self.cluster.0.lock();
        Box::new(state.partitions[self.at].replicas[self.node].watch(waker))
    }
}
