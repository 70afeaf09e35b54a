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
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, StoreKeyId, TopicId};
use vltava_storage::ids::LogIndex;

use crate::store::{NAME_BYTES_MAX, OBJECT_BYTES_MAX};

/// The size at which a pack is complete. Its last batch or base may extend beyond that.
pub const PACK_BYTES: usize = 16 << 20;
/// No real log reaches this index, and a restored log can continue after it without an overflow.
pub(crate) const INDEX_MAX: LogIndex = LogIndex(1 << 62);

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
    /// The size without encryption.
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
    /// Since cluster version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<StoreKeyId>,
}

impl Pack {
    /// Whether its pieces are in order, and neither overlap nor exceed it. That bounds the work of reading
    /// it. Its name and its indexes must also be in range.
    pub(crate) fn is_valid(&self) -> bool {
        let end = self.pieces.iter().try_fold(0, |end, piece| {
            piece.start.checked_add(piece.bytes).filter(|_| piece.start >= end)
        });
        let has_valid_index = |piece: &Piece| match piece.kind {
            PieceKind::Entries { first } => (LogIndex(1)..=INDEX_MAX).contains(&first),
            // The index of a compacted segment is only its name, and can have any value.
            PieceKind::Base | PieceKind::Segment { .. } | PieceKind::References => true,
        };
        end.is_some_and(|end| end <= self.bytes)
            && self.bytes <= OBJECT_BYTES_MAX
            && self.name.len() <= NAME_BYTES_MAX
            && self.pieces.iter().all(has_valid_index)
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_that_could_overflow_is_invalid() {
        for (first, is_valid) in [(0, false), (1, true), (u64::MAX, false)] {
            let kind = PieceKind::Entries { first: LogIndex(first) };
            let piece = Piece { key: PartitionKey::METADATA, start: 0, bytes: 1, crc: 0, kind };
            let pack = Pack { name: "pack".to_owned(), bytes: 1, pieces: vec![piece] };
            assert_eq!(pack.is_valid(), is_valid, "{first}");
        }
    }
}
