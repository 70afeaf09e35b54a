//! The description of a remote segment, as the body of a log entry and in the remote index.
//!
//! ```text
//! segment = base_offset i64, end_offset i64, epoch i32, random u64, bytes u32, crc u32,
//!           max_timestamp i64, uploaded_at i64, is_lost u8
//! ```

use bytes::{Buf, BufMut};
use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use vltava_protocol::record::control::InternalKind;

/// The description of one object in the store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct RemoteSegment {
    pub base_offset: Offset,
    /// The offset after its last batch.
    pub end_offset: Offset,
    /// The epoch of the leader that has uploaded it.
    pub epoch: LeaderEpoch,
    /// Makes the name of the object unique.
    pub random: u64,
    /// The size of the object.
    pub bytes: u32,
    /// The CRC-32 of the object.
    pub crc: u32,
    /// Negative if no record has a timestamp.
    pub max_timestamp: Timestamp,
    pub uploaded_at: Timestamp,
    /// Whether an operator has accepted the loss of the object.
    pub is_lost: bool,
}

impl RemoteSegment {
    /// The size of an encoded description.
    pub const ENCODED_BYTES: usize = 53;

    /// Appends the description to a buffer.
    pub fn encode(&self, to: &mut Vec<u8>) {
        to.put_i64(self.base_offset.0);
        to.put_i64(self.end_offset.0);
        to.put_i32(self.epoch.0);
        to.put_u64(self.random);
        to.put_u32(self.bytes);
        to.put_u32(self.crc);
        to.put_i64(self.max_timestamp.0);
        to.put_i64(self.uploaded_at.0);
        to.put_u8(self.is_lost.into());
    }

    /// Decodes exactly one description; `None` if it is invalid.
    pub fn decode(mut from: &[u8]) -> Option<Self> {
        let segment = Self {
            base_offset: Offset(from.try_get_i64().ok()?),
            end_offset: Offset(from.try_get_i64().ok()?),
            epoch: LeaderEpoch(from.try_get_i32().ok()?),
            random: from.try_get_u64().ok()?,
            bytes: from.try_get_u32().ok()?,
            crc: from.try_get_u32().ok()?,
            max_timestamp: Timestamp(from.try_get_i64().ok()?),
            uploaded_at: Timestamp(from.try_get_i64().ok()?),
            is_lost: from.try_get_u8().ok().filter(|flag| *flag <= 1)? == 1,
        };
        let has_offsets = (Offset::ZERO..segment.end_offset).contains(&segment.base_offset);
        (has_offsets && from.is_empty()).then_some(segment)
    }

    /// The kind and the body of the entry that adds this segment to the index, or marks it as lost.
    pub fn entry(&self) -> (InternalKind, Vec<u8>) {
        let mut body = Vec::with_capacity(Self::ENCODED_BYTES);
        self.encode(&mut body);
        (if self.is_lost { InternalKind::RemoteLost } else { InternalKind::Uploaded }, body)
    }
}
