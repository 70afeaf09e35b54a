//! The interface between the stream runtime and the log.
//!
//! No method blocks, except reads from the disk. Slow operations return a [`Ticket`] or call a [`Waker`]
//! later, so tasks run on plain threads and a simulator can drive them. A broker implements this for its own
//! partitions: reads are slices of mapped segments, or come from [another node](remote), and appends go to
//! the partition's leader. It must also report changes of topics: see
//! `PipelineWatch::refresh`.

use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{
    LeaderEpoch, NodeId, Offset, PartitionIndex, Sequence, Timestamp, TopicId, TopicName,
    TopicPartition,
};
use vltava_protocol::record::memory::BatchMemory;
use vltava_protocol::version::ClusterVersion;

use self::calls::{CallRequest, CallTicket};
use self::quota::TaskQuota;
use self::remote::{ReadError, RemoteRead};
use self::schemas::{NoSchema, SchemaRequest, SchemaTicket};
use crate::crash_notes::CrashNotes;

pub mod calls;
pub mod capacity;
pub mod quota;
pub mod remote;
pub mod schemas;
#[doc(hidden)]
pub mod truncation;

/// The error of a [read](PartitionAccess::read) whose records have not arrived from the object store yet.
/// The read has requested them. No waker is called, so repeat it after a short pause.
pub const DOWNLOADING: ErrorCode = ErrorCode::OffsetMovedToTieredStorage;

/// The logs of one node.
pub trait LogAccess: Send + Sync {
    /// The wall clock.
    fn now(&self) -> Timestamp;

    /// The current topic with this name.
    fn topic(&self, name: &TopicName) -> Option<Topic>;

    /// Waits until [`Self::topic`] includes every change that was committed in the cluster before this call.
    fn catch_up(&self) -> Pending<ErrorCode>;

    /// The names of all topics with this prefix.
    fn topics(&self, prefix: &str) -> Vec<TopicName>;

    /// Creates a topic, like the first record of a producer would. `partitions` overrides the default.
    /// With that, `follows` is a topic on whose nodes the partitions are kept. Succeeds if the topic exists.
    fn create_topic(
        &self,
        name: &TopicName,
        partitions: Option<i32>,
        follows: Option<&TopicName>,
    ) -> Pending<ErrorCode>;

    /// Creates a changelog topic, or adds partitions if it has fewer. Only the runtime writes to it and
    /// deletes its records, and batches may be large. Each partition is kept on the nodes of that partition
    /// of `follows`, so that tasks read from their own node. A topic may follow itself, which has no effect.
    fn create_changelog(
        &self,
        topic: &TopicName,
        partitions: i32,
        follows: &TopicName,
    ) -> Pending<ErrorCode>;

    /// Deletes topics and their records.
    fn delete_topics(&self, names: &[TopicName]) -> Pending<ErrorCode>;

    /// A partition of the current topic with this name, if this node can access it.
    fn open(&self, tp: &TopicPartition) -> Option<Arc<dyn PartitionAccess>>;

    /// Calls `appends` once. Its batches may share their syncs and messages, so it must not wait for them.
    fn coalesce(&self, appends: &mut dyn FnMut()) {
        appends();
    }

    /// The committed offsets of an application, in the order of `partitions`; `None` where there is none.
    /// Offsets of an earlier topic with the same name do not count.
    fn committed(&self, application: &str, partitions: &[TopicIdPartition]) -> Committed;

    /// Like [`Self::committed`], but only offsets to which an operator has reset the application.
    fn operator_offsets(&self, application: &str, partitions: &[TopicIdPartition]) -> Committed;

    /// Asks the leader of a partition for the offset of the first committed record at or after `time`. If
    /// there is none, or without a time, the result is the end of the committed records.
    fn find_offset(
        &self,
        tp: &TopicPartition,
        time: Option<Timestamp>,
    ) -> Box<dyn Ticket<Result<Offset, ErrorCode>>>;

    /// Commits the positions of an application.
    fn commit(
        &self,
        application: &str,
        positions: &[(TopicIdPartition, Position)],
    ) -> Pending<ErrorCode>;

    /// Sends a request of an application to the leader of `log`, where `Pipeline::answer` handles it
    /// if the application runs there too.
    fn ask(
        &self,
        application: &str,
        log: &TopicPartition,
        question: &str,
    ) -> Box<dyn Ticket<Result<String, ErrorCode>>>;

    /// Asks the schema registry. By default there is none, so no schema exists.
    fn schema(&self, _: SchemaRequest) -> SchemaTicket {
        Box::new(NoSchema::Missing)
    }

    /// Starts a call to a worker, if one is free. Only then it calls `request`, once. If that returns `None`,
    /// nothing is sent, and the call is free again.
    ///
    /// While all calls are in use, or the worker is in an outage and no probe is due, the result is `None`,
    /// and `waker` is called when it is worth asking again. Those that wait get the free calls in turn.
    fn call(
        &self,
        _worker: &str,
        _waker: &Waker,
        _request: &mut dyn FnMut() -> Option<CallRequest>,
    ) -> Option<CallTicket> {
        None
    }

    /// Why a worker cannot be called at the moment, if it cannot. For display only.
    fn outage(&self, _worker: &str) -> Option<String> {
        Some("this host calls no workers".to_owned())
    }

    /// The user who owns the pipeline. Owners get equal parts of the stream threads. `None` stands for the
    /// program that embeds the host, whose closures may block.
    fn owner(&self) -> Option<String> {
        None
    }

    /// The threads and the memory for a task with a changelog; `None` if they are not limited.
    fn capacity(&self) -> Option<Box<dyn capacity::TaskCapacity>> {
        None
    }

    /// The memory for the large batches that a sink reads. The sink's thread blocks while it waits for that.
    fn batch_memory(&self) -> BatchMemory {
        BatchMemory::default()
    }

    /// The quotas for a new task, or `None` if the pipeline is charged to nobody. Tasks without a changelog
    /// have no quotas, except for those of sinks.
    fn quota(&self) -> Option<Box<dyn TaskQuota>> {
        None
    }

    /// The version of the cluster, which determines the fields of a status.
    fn cluster_version(&self) -> ClusterVersion {
        ClusterVersion::newest()
    }

    /// Reports that a response with a status of 2xx has broken the contract. For display only.
    fn on_invalid_answer(&self, _worker: &str, _reason: &str) {}

    /// The leader of a partition, if known. For display only.
    fn leader(&self, _: &TopicPartition) -> Option<NodeId> {
        None
    }

    /// How long a committed offset is kept.
    fn offset_retention(&self) -> Duration;

    /// Where tasks note what they are processing, for the next process after a crash.
    fn crash_notes(&self) -> Arc<CrashNotes> {
        Arc::default()
    }

    /// Whether this node is assigned a replica of a partition of a changelog, or of a topic with an index. A
    /// deleted topic has none.
    fn has_replica(&self, _: TopicId, _: PartitionIndex) -> bool {
        true
    }

    /// Whether this node's disk has space for more than it needs to keep running.
    fn has_space(&self) -> bool {
        true
    }

    /// Whether all other nodes of the cluster are connected.
    fn are_all_here(&self) -> bool {
        true
    }
}

/// The properties of a topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Topic {
    /// A later topic with the same name has another id.
    pub id: TopicId,
    /// The number of partitions.
    pub partitions: i32,
    /// The largest batch that the topic accepts.
    pub batch_bytes_max: usize,
    /// Whether it is compacted, and so accepts only records with a key.
    pub is_compacted: bool,
}

impl Topic {
    /// Its partitions, starting at `first`.
    #[doc(hidden)]
    pub fn partitions_from(
        self,
        name: &TopicName,
        first: i32,
    ) -> impl Iterator<Item = TopicIdPartition> {
        (first..self.partitions).map(move |partition| TopicIdPartition {
            topic_id: self.id,
            tp: TopicPartition::new(name.clone(), PartitionIndex(partition)),
        })
    }
}

/// A partition of a specific topic, not of another one with the same name.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct TopicIdPartition {
    /// The topic's id.
    pub topic_id: TopicId,
    /// The topic's name, and the partition.
    pub tp: TopicPartition,
}

/// How far a log was read. If the log has lost its end, it may have grown past the offset again, with other
/// records. The epoch tells them apart, as in Kafka's consumers (KIP-320).
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct Position {
    /// The offset of the next record.
    pub offset: Offset,
    /// The leader epoch of the last record before it, or [`LeaderEpoch::NONE`] if unknown.
    pub leader_epoch: LeaderEpoch,
}

impl Position {
    /// No position.
    pub const NONE: Self = Self::at(Offset::NONE);

    /// An offset without an epoch, as an operator may have set it.
    pub const fn at(offset: Offset) -> Self {
        Self { offset, leader_epoch: LeaderEpoch::NONE }
    }
}

/// One partition. All methods but `read_remote` and `append` use the replica on this node.
pub trait PartitionAccess: Send + Sync {
    /// The id of its topic.
    fn topic_id(&self) -> TopicId;

    /// What is readable now. Without a replica, the log looks empty and is not in sync.
    fn view(&self) -> View;

    /// Reads whole batches, from the one that contains `from` up to the high watermark: about `bytes_max`,
    /// but at least one if there is any. It may block on the disk, so do not call it on threads that serve
    /// clients. It never waits for the object store: see [`DOWNLOADING`].
    fn read(&self, from: Offset, bytes_max: usize) -> Result<Vec<Bytes>, ErrorCode>;

    /// Starts a read at the leader on another node, which responds with [`remote::ReadState::of`].
    fn read_remote(&self, _from: Position, _bytes_max: usize) -> Box<dyn RemoteRead> {
        Box::new(ReadError::NoLeader)
    }

    /// The start of the records from leaders after `epoch`, if any of them are committed here. It is never
    /// before the log start: readers would move back and forth between the two.
    fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<Offset>;

    /// When the record at `offset` came, or one shortly before it. For display only.
    /// For a record in the object store, it is the newest timestamp of its segment.
    fn waits_since(&self, offset: Offset) -> Option<Timestamp>;

    /// Appends a batch. With an `epoch`, only if the leader still has this epoch. Batches are in the log in
    /// the order of the calls.
    ///
    /// The ticket is ready when the batch is committed. It can also return an error: a leader on another node
    /// rejects later than a local one, and a leader can be deposed before it commits. After an error, the
    /// batch may still be committed.
    fn append(
        &self,
        epoch: Option<LeaderEpoch>,
        batch: &Bytes,
    ) -> Result<Pending<AppendError>, AppendError>;

    /// The number of offsets in a range, without those that the local replica knows to be skipped.
    fn records_between(&self, from: Offset, to: Offset) -> i64 {
        to.0.saturating_sub(from.0).max(0)
    }

    /// About the size of the local replica after its log start; 0 if that is not known.
    fn retained_bytes(&self) -> u64 {
        0
    }

    /// Deletes the records before an offset in the background, if this node leads.
    fn delete_records(&self, before: Offset);

    /// Advises that the records before an offset are unlikely to be read again, so that they need not stay in
    /// the page cache. They are dropped in the background.
    fn forget_cached(&self, _before: Offset) {}

    /// Calls `waker` whenever the high watermark, the log start or the leadership moves, until the
    /// returned value is dropped.
    fn watch(&self, waker: Waker) -> Watch;
}

/// Keeps a watch alive.
pub type Watch = Box<dyn Send + Sync>;

/// The state of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct View {
    /// The first offset that can be read.
    pub log_start_offset: Offset,
    /// Compaction has removed tombstones before this offset.
    pub tombstones_dropped: Offset,
    /// The offset after the last record that can be read.
    pub high_watermark: Offset,
    /// The number of offsets after that which an open transaction holds back.
    pub withheld: i64,
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The replica's role.
    pub role: Role,
    /// Whether it had all records a moment ago: it leads, or has contact with the leader and keeps up.
    pub is_in_sync: bool,
}

impl View {
    /// There is no replica.
    pub const NONE: Self = Self {
        log_start_offset: Offset::ZERO,
        tombstones_dropped: Offset::ZERO,
        high_watermark: Offset::ZERO,
        withheld: 0,
        leader_epoch: LeaderEpoch::NONE,
        role: Role::Follower,
        is_in_sync: false,
    };

    /// Whether there was nothing more to read a moment ago. Records of an open transaction may still follow,
    /// with older timestamps than those of later ones.
    pub fn is_current(&self) -> bool {
        self.is_in_sync && self.withheld == 0
    }

    /// The offset after the last record, whether it can be read yet or not.
    #[doc(hidden)]
    pub fn end(&self) -> Offset {
        Offset(self.high_watermark.0.saturating_add(self.withheld))
    }
}

/// The role of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// It leads, and its high watermark is that of the partition.
    Leader,
    /// It follows, or has no known role yet.
    Follower,
    /// It is out of service.
    Offline,
}

/// Why a batch was not appended, or will not be committed by the leader that accepted it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AppendError {
    /// The leader epoch or the producer epoch is over.
    #[error("the epoch has ended")]
    Fenced,
    /// The batch does not follow the producer's last one: it is a duplicate, or there is a gap before it.
    #[error("the producer's last sequence is {last}")]
    OutOfOrder {
        /// The last sequence of the producer in the log.
        last: Sequence,
    },
    /// The disk is full. Retry later.
    #[error("the disk is full")]
    Full,
    /// Another node leads the partition, none does, or the leader is not ready for this batch. Retry.
    #[error("this node is not the leader")]
    Elsewhere(Option<NodeId>),
    /// The topic does not accept this batch, for this reason.
    #[error("{0}")]
    Invalid(String),
}

/// The result of a change in progress.
pub type Pending<E> = Box<dyn Ticket<Result<(), E>>>;

/// Committed positions, in the order of the request.
pub type Committed = Box<dyn Ticket<Result<Vec<Option<Position>>, ErrorCode>>>;

/// A result that will be known later.
pub trait Ticket<T>: Send {
    /// Returns the result once it is known. Until then, `waker` is called when that happens. Do not call it
    /// again after that.
    fn poll(&mut self, waker: &Waker) -> Poll<T>;
}
