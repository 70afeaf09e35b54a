//! One newtype for each quantity in storage, so that an index cannot be confused with an offset.

use std::fmt;

use serde::{Deserialize, Serialize};
pub use vltava_protocol::ids::OFFSETS_SKIPPED;

/// The position of a batch in its replicated log: the n-th batch ever appended. Internal batches, which
/// contain no records, have an index too. So indexes and offsets differ.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct LogIndex(pub u64);

impl LogIndex {
    /// The index after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The index before this one. The first index returns itself.
    #[must_use]
    pub fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl fmt::Display for LogIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A replica of a partition. The cluster's metadata assigns each id only once: a replica that has lost its
/// data gets a new id.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct ReplicaId(pub u64);

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A segment of a replica's log. Ids only ascend and are never reused, so a file's name shows the order of
/// its content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct SegmentId(pub u64);

impl SegmentId {
    /// The ids of compacted segments start here. Those of a replicated log never get so high.
    const COMPACTED: u64 = 1 << 63;
    /// The most compacted segments in one list.
    const IN_LIST_MAX: u64 = 1 << 24;
    /// The id of all remote segments. They count as compacted.
    pub(crate) const REMOTE: Self = Self(u64::MAX);
    /// Stands for the remote index in errors. Neither a segment nor a list of compacted segments has this id,
    /// or the 2^32 before it.
    pub(crate) const REMOTE_INDEX: Self = Self(u64::MAX - (1 << u32::BITS));

    /// The name of the file in an error.
    pub(crate) fn describe(self) -> String {
        if self == Self::REMOTE_INDEX {
            "the remote index".to_owned()
        } else {
            format!("segment {self}")
        }
    }

    /// The id after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The id of the n-th compacted segment in a list.
    pub(crate) fn compacted(list: Generation, number: usize) -> Self {
        assert!((number as u64) < Self::IN_LIST_MAX, "a list has fewer segments");
        Self(Self::COMPACTED + u64::from(list.0) * Self::IN_LIST_MAX + number as u64)
    }

    /// Whether the segment belongs to the compacted part of a log.
    pub fn is_compacted(self) -> bool {
        self.0 >= Self::COMPACTED
    }
}

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The set of segments that form a log. Installing a snapshot switches a replica to a new generation
/// atomically. Segments of all other generations are leftovers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Generation(pub u32);

impl Generation {
    /// The generation after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// A segment file of this disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct FileId {
    /// The replica.
    pub replica: ReplicaId,
    /// The segment within the replica's log.
    pub segment: SegmentId,
}

/// A byte position in a segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Place {
    pub segment: SegmentId,
    /// Bytes from the start of its file.
    pub position: u64,
}
