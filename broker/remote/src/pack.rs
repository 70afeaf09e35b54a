//! Packs: the objects that contain the logs. The partitions of a node share them.
//!
//! ```text
//! a pack        piece | piece | ...                  no header: a manifest describes the pieces
//! a partition   Base, Segment ..., Entries ...       in this order, across the packs of many points
//! ```
//!
//! A *base* is a Raft snapshot. The entries after it are equal on all replicas, so any leader can add more.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use vltava_storage::ids::LogIndex;

/// The size at which a pack is complete. Its last batch or base may extend beyond that.
pub const PACK_BYTES: usize = 16 << 20;

/// A partition, by the id of its topic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct PartitionKey {
    pub topic: TopicId,
    pub partition: PartitionIndex,
}

impl PartitionKey {
    /// Group 0.
    pub const METADATA: Self = Self { topic: TopicId::ZERO, partition: PartitionIndex(0) };
}

impl fmt::Display for PartitionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "partition {} of topic {}", self.partition, self.topic)
    }
}

/// The last committed entry of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Position {
    pub index: LogIndex,
    pub epoch: LeaderEpoch,
    /// The offset after the entry.
    pub end_offset: Offset,
    /// The log start that the leader had applied. A committed entry may move it further.
    pub log_start: Offset,
    /// The random number of the newest remote segment. The next point references those after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_segment: Option<u64>,
}

/// The description of a pack.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pack {
    /// The full name in the store.
    pub name: String,
    pub bytes: u64,
    /// The pieces in their order. Those that nothing needs may be left out.
    pub pieces: Vec<Piece>,
}

/// A part of one partition's log in a pack.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Piece {
    pub key: PartitionKey,
    /// The position in the pack.
    pub start: u64,
    pub bytes: u64,
    /// The CRC-32 of the content.
    pub crc: u32,
    pub kind: PieceKind,
}

/// What a piece contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PieceKind {
    /// The manifest of a snapshot. It replaces all earlier pieces of the partition.
    Base,
    /// A part of a segment of that snapshot.
    Segment { base_index: LogIndex, position: u64 },
    /// Whole batches after the snapshot.
    Entries { first: LogIndex },
    /// A JSON list of references to the remote segments that are new in the generation, or lost. No base
    /// replaces it. The log has the same information, but a check of a point must not read all logs.
    References,
}

/// A remote segment that a point needs unless it is lost, or ends at or below the point's log start.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reference {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) is_lost: bool,
}

impl Piece {
    /// The content of this piece in `data`, which has the bytes of its pack from `data_start` on. `None` if
    /// it is incomplete or fails its checksum.
    pub fn content(&self, data: &Bytes, data_start: u64) -> Option<Bytes> {
        let start = usize::try_from(self.start.checked_sub(data_start)?).ok()?;
        let end = start.checked_add(usize::try_from(self.bytes).ok()?)?;
        (crc32fast::hash(data.get(start..end)?) == self.crc).then(|| data.slice(start..end))
    }
}
