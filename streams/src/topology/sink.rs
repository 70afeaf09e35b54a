//! Sinks: other systems, such as databases, that follow a topic.
//!
//! A sink has one task per partition of its topic. The log defines the content. The sink stores its position
//! next to the data, and moves both in one transaction.
//!
//! ```text
//! begin    lock the position and continue there, whatever position the task had in memory
//! commit   the last change of each key and the new position, or nothing
//! ```
//!
//! So crashes, lost responses, concurrent writers and restored backups need no special case: the next
//! transaction starts from what was committed. After any error, the task closes its connection and starts
//! over.

use std::sync::Arc;
use std::time::Duration;

use vltava_protocol::ids::{Offset, PartitionIndex, TopicId, TopicName};

use crate::log_access::Position;
use crate::operator_kind::OperatorKind;
use crate::record::RawRecord;
use crate::task::processor::{ProcessorId, ProcessorNode, Site};
use crate::topology::Topology;

/// The default of [`Sink::conflict_wait`].
const CONFLICT_WAIT: Duration = Duration::from_mins(2);

/// Another system that follows a topic. See [`Topology::sink`].
pub trait Sink: Send + Sync + 'static {
    /// Opens a connection for a task: at the start, after every error, and from time to time. If the sink has
    /// no position yet, it starts at [`SinkSource::first`].
    fn connect(&self, source: &SinkSource<'_>) -> Result<Box<dyn SinkConnection>, SinkError>;

    /// How long to retry a record after [`SinkError::Conflict`].
    fn conflict_wait(&self) -> Duration {
        CONFLICT_WAIT
    }
}

/// A sink that is chosen at run time.
impl Sink for Arc<dyn Sink> {
    fn connect(&self, source: &SinkSource<'_>) -> Result<Box<dyn SinkConnection>, SinkError> {
        self.as_ref().connect(source)
    }

    fn conflict_wait(&self) -> Duration {
        self.as_ref().conflict_wait()
    }
}

/// The key under which a sink stores a position.
#[derive(Clone, Copy, Debug)]
pub struct SinkSource<'a> {
    /// The names of the pipeline and the sink, such as `shop/customers`.
    pub sink: &'a str,
    /// The topic's id. If the topic is replaced by another one with the same name, that one is read from its
    /// start.
    pub topic_id: TopicId,
    /// The partition.
    pub partition: PartitionIndex,
    /// The first offset in the log.
    pub first: Offset,
}

/// A connection to a sink, used by one task. It is dropped after any error, which must roll back the open
/// transaction, on the other system too.
///
/// Every call must time out: a task cannot stop while a call blocks.
pub trait SinkConnection: Send {
    /// Begins a transaction and locks the position against other writers until it ends. Returns the position:
    /// the offset of the first missing record, with the epoch that was stored next to it.
    fn begin(&mut self) -> Result<Position, SinkError>;

    /// Applies these changes, moves the position to `next`, and commits. There are at most 1,000 changes, one
    /// per key, sorted by key. Each has a key; a null value deletes the row.
    fn commit(&mut self, changes: &[RawRecord<'_>], next: Position) -> Result<(), SinkError>;
}

/// Why a sink has not accepted records.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SinkError {
    /// A temporary error: the task retries, with growing delays.
    #[error("{0}")]
    Transient(String),
    /// An operator has to act. The task stops, and retries from time to time.
    #[error("{0}")]
    Stop(String),
    /// The sink will never accept one of the records. The task finds out which, and handles it as a failed
    /// record: see [`OnFault`](crate::OnFault).
    #[error("{reason}")]
    Record {
        /// The record, if that is known.
        offset: Option<Offset>,
        /// What is wrong with it.
        reason: String,
    },
    /// Like [`SinkError::Record`], but a record of another partition may resolve it: for example the row that
    /// a foreign key refers to, or the deletion of a row with the same unique value.
    #[error("{0}")]
    Conflict(String),
}

/// A sink in a plan.
pub(crate) struct SinkNode {
    pub(crate) node: ProcessorId,
    pub(crate) topic: TopicName,
    pub(crate) sink: Arc<dyn Sink>,
}

impl Topology {
    /// Keeps another system in step with a topic: for each key, it has the newest record's value, and a null
    /// deletes it. The position is stored there under this name, which must be unique within the topology.
    ///
    /// A sink reads a topic, not a stream, so it can restart at any offset. Records that belong together
    /// should have equal keys.
    #[track_caller]
    pub fn sink(&self, name: &str, topic: &str, sink: impl Sink) {
        let node = ProcessorNode::new(OperatorKind::Sink, Some(topic), None, Site::caller());
        let mut plan = self.plan.lock();
        let node = plan.add(ProcessorNode { name: name.to_owned(), ..node });
        plan.sinks.push(SinkNode { node, topic: TopicName::new(topic), sink: Arc::new(sink) });
    }
}
