//! A log in memory behind the port. It commits at once, unless a test makes it wait, reject or lose.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{
    LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicId,
    TopicName, TopicPartition,
};
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_protocol::record::record::Records;
use vltava_streams::log_access::calls::{CallError, CallRequest, CallTicket};
use vltava_streams::log_access::schemas::{NoSchema, Registered, SchemaRequest, SchemaTicket};
use vltava_streams::log_access::{
    AppendError, Committed, LogAccess, PartitionAccess, Pending, Position, Role, Ticket, Topic,
    TopicIdPartition, View, Watch,
};

// The system tests include this file by its path, which changes where its modules are searched.
#[path = "memory_log/tickets.rs"]
mod tickets;

use tickets::{Commit, known};

/// The largest batch that a topic takes.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The id of a topic, and its partitions.
type MemoryTopic = (TopicId, Vec<Arc<Partition>>);

type Worker = fn(CallRequest) -> Result<Bytes, CallError>;
type Registry = fn(&SchemaRequest) -> Result<Registered, NoSchema>;

#[derive(Default)]
pub(crate) struct MemoryLog {
    topics: Mutex<BTreeMap<String, MemoryTopic>>,
    /// Number of topics that were ever created.
    created: AtomicU64,
    /// Offsets by application and partition, each with the id of its topic.
    committed: Mutex<BTreeMap<(String, TopicPartition), (TopicId, Position)>>,
    /// The partitions whose offset an operator has set, and no pipeline has committed since.
    resets: Mutex<BTreeSet<TopicPartition>>,
    /// The next commits of offsets fail with these, last first.
    pub(crate) commit_errors: Mutex<Vec<ErrorCode>>,
    /// Whether `create_topic` is rejected.
    is_closed: AtomicBool,
    /// Whether committed offsets are forgotten soon.
    is_forgetful: AtomicBool,
    /// The id and the partitions that this node knows of each topic that has changed elsewhere.
    pub(crate) stale: Mutex<BTreeMap<String, (TopicId, i32)>>,
    /// The topics whose replicas have left this node.
    moved: Mutex<BTreeSet<TopicId>>,
    /// That of the faults, if there are any.
    seed: Mutex<Option<u64>>,
    /// Responds to the calls to all workers. Without it, they are down.
    pub(crate) worker: Mutex<Option<Worker>>,
    pub(crate) registry: Mutex<Option<Registry>>,
    /// Runs during the next call that creates or grows a changelog.
    pub(crate) on_changelog: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

struct Partition {
    topic: TopicId,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    batches: Vec<Bytes>,
    /// The first offset that is there.
    start: i64,
    end: i64,
    tombstones_dropped: i64,
    /// The offsets after the end that an open transaction holds back.
    withheld: i64,
    /// Every append is rejected with this.
    rejection: Option<AppendError>,
    /// The tickets of the next appends end in these, last first.
    late_rejections: Vec<AppendError>,
    /// Whether its topic was deleted.
    is_gone: bool,
    /// Whether another node leads.
    is_follower: bool,
    /// While commits are held: who waits for them.
    held: Option<Vec<Waker>>,
    /// The most bytes that were read at once.
    read_bytes_max: usize,
    batch_limit: Option<usize>,
    wakers: Vec<Waker>,
    /// The epoch of each producer, and the first and last sequences of its batches.
    sequences: BTreeMap<ProducerId, (ProducerEpoch, Vec<(Sequence, Sequence)>)>,
    /// How often another leader was elected.
    elections: i32,
    /// Draws what becomes of appends, if they are not to be reliable.
    faults: Option<ChaCha8Rng>,
}

/// What becomes of an append.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Placed,
    Rejected,
    /// The response says that it may be lost, and it is there.
    Doubtful,
    /// The leader is gone, and the batch with it.
    Lost,
}

impl State {
    fn epoch(&self) -> LeaderEpoch {
        LeaderEpoch(1 + self.elections)
    }

    fn fate(&mut self) -> Fate {
        let Some(faults) = &mut self.faults else { return Fate::Placed };
        match faults.random_range(0..15) {
            0 => Fate::Rejected,
            1 => Fate::Doubtful,
            2 => Fate::Lost,
            _ => Fate::Placed,
        }
    }

    /// Whether a producer's batch is new; as a broker judges it, which remembers five.
    fn is_new(&mut self, header: &BatchHeader) -> Result<bool, AppendError> {
        if !header.has_producer() {
            return Ok(true);
        }
        let new = || (header.producer_epoch, Vec::new());
        let (epoch, known) = self.sequences.entry(header.producer_id).or_insert_with(new);
        let batch = (header.base_sequence, header.last_sequence());
        if header.producer_epoch < *epoch {
            return Err(AppendError::Fenced);
        }
        if header.producer_epoch > *epoch {
            if batch.0 != Sequence(0) {
                return Err(AppendError::OutOfOrder { last: Sequence::NONE });
            }
            (*epoch, *known) = (header.producer_epoch, Vec::new());
        }
        if known.iter().rev().take(5).any(|known| *known == batch) {
            return Ok(false);
        }
        if let Some((_, last)) = known.last().filter(|(_, last)| last.plus(1) != batch.0) {
            return Err(AppendError::OutOfOrder { last: *last });
        }
        known.push(batch);
        Ok(true)
    }
}

impl MemoryLog {
    pub(crate) fn new(topics: &[(&str, i32)]) -> Arc<Self> {
        let log = Self::default();
        for (topic, partitions) in topics {
            log.create(topic, *partitions);
        }
        Arc::new(log)
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    /// Forgets all committed offsets, and says that it does so every second.
    pub(crate) fn forget_offsets(&self) {
        self.is_forgetful.store(true, Ordering::Relaxed);
        self.committed.lock().clear();
    }

    fn create(&self, topic: &str, partitions: i32) {
        let mut topics = self.topics.lock();
        let created = || {
            let number = self.created.fetch_add(1, Ordering::Relaxed) + 1;
            (format!("{number:A>21}A").parse().unwrap(), Vec::new())
        };
        let (topic, all) = topics.entry(topic.to_owned()).or_insert_with(created);
        while all.len() < partitions as usize {
            let seed = *self.seed.lock();
            let seed = seed.map(|seed| seed + ((topic.0.as_u128() as u64) << 8) + all.len() as u64);
            let faults = seed.map(ChaCha8Rng::seed_from_u64);
            let state = Mutex::new(State { faults, ..State::default() });
            all.push(Arc::new(Partition { topic: *topic, state }));
        }
    }

    /// Gives a topic so many partitions.
    pub(crate) fn grow(&self, topic: &str, partitions: i32) {
        self.create(topic, partitions);
    }

    /// Like [`Self::grow`], but the node learns of it only when it catches up.
    pub(crate) fn grow_elsewhere(&self, topic: &str, partitions: i32) {
        let known = (self.partition(topic, 0).unwrap().topic, self.partitions(topic) as i32);
        self.stale.lock().insert(topic.to_owned(), known);
        self.grow(topic, partitions);
    }

    /// Moves the replica of a topic's first partition to another node.
    pub(crate) fn move_away(&self, topic: &str) {
        let partition = self.partition(topic, 0).unwrap();
        self.moved.lock().insert(partition.topic);
        *partition.state.lock() = State { is_follower: true, ..State::default() };
    }

    /// Whether a job has a topic's first partition open.
    pub(crate) fn is_open(&self, topic: &str) -> bool {
        Arc::strong_count(&self.topics.lock()[topic].1[0]) > 1
    }

    pub(crate) fn partitions(&self, topic: &str) -> usize {
        self.topics.lock().get(topic).map_or(0, |(_, partitions)| partitions.len())
    }

    /// Loses all but the first `count` batches, of one record each. Another leader continues at `end`.
    pub(crate) fn forget(&self, topic: &str, count: usize, end: i64) {
        let partition = self.partition(topic, 0).unwrap();
        let mut state = partition.state.lock();
        state.batches.truncate(count);
        (state.end, state.elections) = (end, state.elections + 1);
    }

    /// Loses the last batches with most of the replicas, and an operator accepts the loss.
    pub(crate) fn recover_with_loss(&self, topic: &str, lost: usize) {
        let partition = self.partition(topic, 0).unwrap();
        {
            let mut state = partition.state.lock();
            let kept = state.batches.len() - lost;
            state.batches.truncate(kept);
            state.end = BatchHeader::parse(&state.batches[kept - 1]).unwrap().end_offset().0;
            state.elections += 1000;
        }
        partition.wake();
    }

    /// Forgets the sequences of the last `lost` batches of each producer, as a truncation does.
    pub(crate) fn forget_sequences(&self, topic: &str, lost: usize) {
        let partition = self.partition(topic, 0).unwrap();
        let mut state = partition.state.lock();
        for (_, known) in state.sequences.values_mut() {
            known.truncate(known.len() - lost);
        }
    }

    /// Removes all before an offset, as retention does.
    pub(crate) fn expire(&self, topic: &str, before: i64) {
        self.partition(topic, 0).unwrap().state.lock().start = before;
    }

    /// Reports that compaction has removed the tombstones before an offset.
    pub(crate) fn drop_tombstones(&self, topic: &str, before: i64) {
        self.partition(topic, 0).unwrap().state.lock().tombstones_dropped = before;
    }

    /// Removes the batches with these base offsets, as compaction does.
    pub(crate) fn remove(&self, topic: &str, offsets: &[i64]) {
        let is_kept =
            |it: &Bytes| !offsets.contains(&BatchHeader::parse(it).unwrap().base_offset.0);
        self.partition(topic, 0).unwrap().state.lock().batches.retain(is_kept);
    }

    pub(crate) fn withhold(&self, topic: &str, offsets: i64) {
        self.partition(topic, 0).unwrap().state.lock().withheld = offsets;
    }

    pub(crate) fn delete(&self, topic: &str) {
        let removed = self.topics.lock().remove(topic);
        for partition in removed.map_or_default(|(_, partitions)| partitions) {
            partition.state.lock().is_gone = true;
        }
    }

    fn partition(&self, topic: &str, partition: i32) -> Option<Arc<Partition>> {
        self.topics.lock().get(topic)?.1.get(partition as usize).cloned()
    }

    pub(crate) fn append(&self, topic: &str, partition: i32, value: &str) {
        self.append_at(self.now(), topic, partition, value);
    }

    pub(crate) fn append_at(&self, at: Timestamp, topic: &str, partition: i32, value: &str) {
        self.append_batch(at, topic, partition, &[(None, Some(value))]);
    }

    /// Appends a record to the partition of its key.
    pub(crate) fn set(&self, topic: &str, key: &str, value: Option<&str>) {
        let partitions = self.topics.lock()[topic].1.len() as i32;
        let partition = partition_of_key(key.as_bytes(), partitions);
        self.append_all(topic, partition.0, &[(Some(key), value)]);
    }

    /// Appends keys and values as one batch.
    pub(crate) fn append_all(
        &self,
        topic: &str,
        partition: i32,
        records: &[(Option<&str>, Option<&str>)],
    ) {
        self.append_batch(self.now(), topic, partition, records);
    }

    /// The same at a time of their own.
    pub(crate) fn append_batch(
        &self,
        at: Timestamp,
        topic: &str,
        partition: i32,
        records: &[(Option<&str>, Option<&str>)],
    ) {
        let mut builder = BatchBuilder::new(Codec::None, None);
        for (key, value) in records {
            builder.append(at, key.map(str::as_bytes), value.map(str::as_bytes), &[]);
        }
        let batch = builder.build(&BatchFields::default()).unwrap();
        self.partition(topic, partition).unwrap().place(&batch);
    }

    /// The last value of each key.
    pub(crate) fn table(&self, topic: &str) -> BTreeMap<String, String> {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let partitions = self.topics.lock()[topic].1.clone();
        let mut table = BTreeMap::new();
        for batch in partitions.iter().flat_map(|partition| partition.state.lock().batches.clone())
        {
            let header = BatchHeader::parse(&batch).unwrap();
            for record in Records::new(&batch[BATCH_HEADER_BYTES..], header.record_count) {
                let record = record.unwrap();
                match record.value {
                    Some(value) => table.insert(text(record.key.unwrap()), text(value)),
                    None => table.remove(&text(record.key.unwrap())),
                };
            }
        }
        table
    }

    pub(crate) fn values(&self, topic: &str) -> Vec<String> {
        let count = self.topics.lock().get(topic).map_or(0, |(_, partitions)| partitions.len());
        (0..count as i32).flat_map(|partition| self.values_in(topic, partition)).collect()
    }

    pub(crate) fn values_in(&self, topic: &str, partition: i32) -> Vec<String> {
        let partition = self.partition(topic, partition).unwrap();
        let mut values = Vec::new();
        for batch in &partition.state.lock().batches {
            let header = BatchHeader::parse(batch).unwrap();
            for record in Records::new(&batch[BATCH_HEADER_BYTES..], header.record_count) {
                let value = record.unwrap().value.unwrap();
                values.push(String::from_utf8(value.to_vec()).unwrap());
            }
        }
        values
    }

    pub(crate) fn committed(&self, application: &str, topic: &str, partition: i32) -> Option<i64> {
        let tp = TopicPartition::new(TopicName::new(topic), PartitionIndex(partition));
        Some(self.committed.lock().get(&(application.to_owned(), tp))?.1.offset.0)
    }

    /// Sets the offset of a topic's first partition, as an operator does.
    pub(crate) fn reset_offset(&self, application: &str, topic: &str, offset: i64) {
        let tp = TopicPartition::new(TopicName::new(topic), PartitionIndex(0));
        let offset = (self.topics.lock()[topic].0, Position::at(Offset(offset)));
        let mut committed = self.committed.lock();
        self.resets.lock().insert(tp.clone());
        committed.insert((application.to_owned(), tp), offset);
    }

    /// Lets another node lead a topic's first partition, or this one.
    pub(crate) fn follow(&self, topic: &str, is_follower: bool) {
        let partition = self.partition(topic, 0).unwrap();
        partition.state.lock().is_follower = is_follower;
        partition.wake();
    }

    /// The number of batches in a topic's first partition.
    pub(crate) fn batches(&self, topic: &str) -> usize {
        self.partition(topic, 0).unwrap().state.lock().batches.len()
    }

    pub(crate) fn batch_bytes_max(&self, topic: &str) -> usize {
        self.partition(topic, 0).unwrap().state.lock().batches.iter().map(Bytes::len).max().unwrap()
    }

    /// Lets a topic's first partition accept batches as large as a broker's changelogs do.
    pub(crate) fn accept_large_batches(&self, topic: &str) {
        self.partition(topic, 0).unwrap().state.lock().batch_limit = Some(64 << 20);
    }

    /// Rejects all appends to a topic's first partition, or none.
    pub(crate) fn reject(&self, topic: &str, error: Option<AppendError>) {
        self.partition(topic, 0).unwrap().state.lock().rejection = error;
    }

    /// Takes the next batches for a topic's first partition and rejects them later, in this order.
    pub(crate) fn reject_later(&self, topic: &str, errors: &[AppendError]) {
        let errors = errors.iter().rev().cloned().collect();
        self.partition(topic, 0).unwrap().state.lock().late_rejections = errors;
    }

    /// Makes commits to a topic's first partition wait until they are released.
    pub(crate) fn hold_commits(&self, topic: &str) {
        self.partition(topic, 0).unwrap().state.lock().held = Some(Vec::new());
    }

    pub(crate) fn release_commits(&self, topic: &str) {
        let held = self.partition(topic, 0).unwrap().state.lock().held.take();
        held.into_iter().flatten().for_each(Waker::wake);
    }

    /// Whether appends fail now and then, and leaders go: everywhere, also in topics to come.
    pub(crate) fn set_faults(&self, seed: Option<u64>) {
        *self.seed.lock() = seed;
        for partition in self.topics.lock().values().flat_map(|(_, partitions)| partitions) {
            partition.state.lock().faults = seed.map(ChaCha8Rng::seed_from_u64);
            partition.wake();
        }
    }

    /// The most bytes that were read at once from a topic's first partition.
    pub(crate) fn read_bytes_max(&self, topic: &str) -> usize {
        self.partition(topic, 0).unwrap().state.lock().read_bytes_max
    }
}

impl LogAccess for MemoryLog {
    fn call(
        &self,
        _: &str,
        _: &Waker,
        request: &mut dyn FnMut() -> Option<CallRequest>,
    ) -> Option<CallTicket> {
        let down: Worker = |_| Err(CallError::Outage("it is down".to_owned()));
        Some(known(self.worker.lock().unwrap_or(down)(request()?)))
    }

    fn schema(&self, request: SchemaRequest) -> SchemaTicket {
        known(self.registry.lock().map_or(Err(NoSchema::Missing), |registry| registry(&request)))
    }

    fn now(&self) -> Timestamp {
        Timestamp(1_000_000)
    }

    fn topic(&self, name: &TopicName) -> Option<Topic> {
        let topics = self.topics.lock();
        let (id, partitions) = topics.get(name.as_str())?;
        let stale = self.stale.lock().get(name.as_str()).copied();
        let (id, partitions) = stale.unwrap_or((*id, partitions.len() as i32));
        let is_compacted = name.starts_with("keyed-");
        Some(Topic { id, partitions, batch_bytes_max: BATCH_BYTES_MAX, is_compacted })
    }

    fn catch_up(&self) -> Pending<ErrorCode> {
        self.stale.lock().clear();
        known(Ok(()))
    }

    fn has_replica(&self, topic: TopicId, _: PartitionIndex) -> bool {
        !self.moved.lock().contains(&topic)
    }

    fn topics(&self, prefix: &str) -> Vec<TopicName> {
        let topics = self.topics.lock();
        let names = topics.keys().filter(|name| name.starts_with(prefix));
        names.map(|name| TopicName::new(name)).collect()
    }

    fn create_topic(
        &self,
        topic: &TopicName,
        partitions: Option<i32>,
        _: Option<&TopicName>,
    ) -> Pending<ErrorCode> {
        if self.is_closed.load(Ordering::Relaxed) {
            return known(Err(ErrorCode::UnknownTopicOrPartition));
        }
        let other = topic.replace('.', "_");
        if other != topic.as_str() && self.topics.lock().contains_key(other.as_str()) {
            return known(Err(ErrorCode::InvalidTopicException));
        }
        self.create(topic.as_str(), partitions.unwrap_or(1));
        known(Ok(()))
    }

    fn create_changelog(
        &self,
        topic: &TopicName,
        partitions: i32,
        _: &TopicName,
    ) -> Pending<ErrorCode> {
        if let Some(hook) = self.on_changelog.lock().take() {
            hook();
        }
        self.create(topic.as_str(), partitions);
        known(Ok(()))
    }

    fn delete_topics(&self, names: &[TopicName]) -> Pending<ErrorCode> {
        for name in names {
            self.delete(name.as_str());
        }
        known(Ok(()))
    }

    fn open(&self, tp: &TopicPartition) -> Option<Arc<dyn PartitionAccess>> {
        Some(Arc::new(Replica(self.partition(tp.topic.as_str(), tp.partition.0)?)))
    }

    fn committed(&self, application: &str, partitions: &[TopicIdPartition]) -> Committed {
        let committed = self.committed.lock();
        let position = |partition: &TopicIdPartition| {
            let (id, position) = committed.get(&(application.to_owned(), partition.tp.clone()))?;
            (*id == partition.topic_id).then_some(*position)
        };
        known(Ok(partitions.iter().map(position).collect()))
    }

    fn operator_offsets(&self, application: &str, partitions: &[TopicIdPartition]) -> Committed {
        let (committed, resets) = (self.committed.lock(), self.resets.lock());
        let position = |TopicIdPartition { tp, .. }: &TopicIdPartition| {
            let (_, position) = committed.get(&(application.to_owned(), tp.clone()))?;
            resets.contains(tp).then_some(*position)
        };
        known(Ok(partitions.iter().map(position).collect()))
    }

    fn commit(
        &self,
        application: &str,
        positions: &[(TopicIdPartition, Position)],
    ) -> Pending<ErrorCode> {
        if let Some(code) = self.commit_errors.lock().pop() {
            return known(Err(code));
        }
        let mut committed = self.committed.lock();
        for (TopicIdPartition { topic_id, tp }, position) in positions {
            committed.insert((application.to_owned(), tp.clone()), (*topic_id, *position));
            self.resets.lock().remove(tp);
        }
        known(Ok(()))
    }

    fn ask(
        &self,
        _: &str,
        _: &TopicPartition,
        _: &str,
    ) -> Box<dyn Ticket<Result<String, ErrorCode>>> {
        known(Err(ErrorCode::NotLeaderOrFollower))
    }

    fn find_offset(
        &self,
        tp: &TopicPartition,
        time: Option<Timestamp>,
    ) -> Box<dyn Ticket<Result<Offset, ErrorCode>>> {
        let partition = self.partition(tp.topic.as_str(), tp.partition.0).unwrap();
        let state = partition.state.lock();
        let mut headers = state.batches.iter().map(|batch| BatchHeader::parse(batch).unwrap());
        let found = headers.find(|header| time.is_some_and(|time| header.max_timestamp >= time));
        known(Ok(found.map_or(Offset(state.end), |header| header.base_offset)))
    }

    fn offset_retention(&self) -> Duration {
        let is_forgetful = self.is_forgetful.load(Ordering::Relaxed);
        Duration::from_secs(if is_forgetful { 1 } else { 3_600 })
    }
}

impl Partition {
    fn place(&self, batch: &Bytes) {
        let mut state = self.state.lock();
        let mut header = BatchHeader::parse(batch).unwrap();
        (header.base_offset, header.leader_epoch) = (Offset(state.end), state.epoch());
        state.end = header.end_offset().0;
        let mut placed = batch.to_vec();
        header.write(&mut placed);
        state.batches.push(placed.into());
        drop(state);
        self.wake();
    }

    fn wake(&self) {
        let wakers = self.state.lock().wakers.clone();
        wakers.iter().for_each(Waker::wake_by_ref);
    }
}

/// A partition, as a task sees it.
struct Replica(Arc<Partition>);

impl PartitionAccess for Replica {
    fn topic_id(&self) -> TopicId {
        self.0.topic
    }

    fn view(&self) -> View {
        let state = self.0.state.lock();
        View {
            log_start_offset: Offset(state.start),
            tombstones_dropped: Offset(state.tombstones_dropped),
            high_watermark: Offset(state.end),
            leader_epoch: state.epoch(),
            role: match () {
                () if state.is_gone => Role::Offline,
                () if state.is_follower => Role::Follower,
                () => Role::Leader,
            },
            is_in_sync: !state.is_gone,
            withheld: state.withheld,
        }
    }

    fn read(&self, from: Offset, bytes_max: usize) -> Result<Vec<Bytes>, ErrorCode> {
        let mut state = self.0.state.lock();
        let is_wanted = |batch: &&Bytes| BatchHeader::parse(batch).unwrap().end_offset() > from;
        let (mut batches, mut bytes) = (Vec::new(), 0);
        for batch in state.batches.iter().filter(is_wanted) {
            if bytes > 0 && bytes + batch.len() > bytes_max {
                break;
            }
            bytes += batch.len();
            batches.push(batch.clone());
        }
        state.read_bytes_max = state.read_bytes_max.max(bytes);
        Ok(batches)
    }

    fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let state = self.0.state.lock();
        let headers = state.batches.iter().map(|batch| BatchHeader::parse(batch).unwrap());
        let mut later = headers.filter(|header| header.leader_epoch > epoch);
        later.next().map(|header| header.base_offset)
    }

    fn waits_since(&self, _: Offset) -> Option<Timestamp> {
        None
    }

    fn append(
        &self,
        epoch: Option<LeaderEpoch>,
        batch: &Bytes,
    ) -> Result<Pending<AppendError>, AppendError> {
        let (late_rejection, is_new) = {
            let mut state = self.0.state.lock();
            if state.is_gone {
                return Err(AppendError::Elsewhere(None));
            }
            if batch.len() > state.batch_limit.unwrap_or(BATCH_BYTES_MAX) {
                return Err(AppendError::Invalid("MessageTooLarge".to_owned()));
            }
            if let Some(error) = state.rejection.clone() {
                return Err(error);
            }
            if epoch.is_some_and(|epoch| epoch != state.epoch()) {
                return Err(AppendError::Fenced);
            }
            let header = BatchHeader::parse(batch).unwrap();
            match (state.late_rejections.pop(), state.fate()) {
                (Some(error), _) => (Some(error), false),
                (None, Fate::Placed) => (None, state.is_new(&header)?),
                (None, Fate::Rejected) => return Err(AppendError::Elsewhere(None)),
                (None, Fate::Doubtful) => {
                    (Some(AppendError::Elsewhere(None)), state.is_new(&header)?)
                }
                (None, Fate::Lost) => {
                    state.elections += 1;
                    (Some(AppendError::Elsewhere(None)), false)
                }
            }
        };
        if is_new {
            self.0.place(batch);
        }
        let result = late_rejection.map_or(Ok(()), Err);
        Ok(Box::new(Commit { partition: self.0.clone(), result }))
    }

    fn delete_records(&self, before: Offset) {
        self.0.state.lock().start = before.0;
    }

    fn watch(&self, waker: Waker) -> Watch {
        self.0.state.lock().wakers.push(waker);
        Box::new(())
    }
}
