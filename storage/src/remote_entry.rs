//! The description of a remote segment, as the body of a log entry and in the remote index.
//!
//! ```text
//! segment = base_offset i64, end_offset i64, epoch i32, random u64, bytes u32, crc u32,
//!           max_timestamp i64, uploaded_at i64, flags u8, [key u32]
//! ```
//!
//! Only a segment that is encrypted has a key, which is possible since cluster version 7.

use bytes::{Buf, BufMut};
use vltava_protocol::ids::{LeaderEpoch, Offset, StoreKeyId, Timestamp};
use vltava_protocol::record::control::InternalKind;

const IS_LOST: u8 = 1;
const HAS_KEY: u8 = 2;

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
    /// The size of the object, without encryption.
    pub bytes: u32,
    /// The CRC-32 of the object, without encryption.
    pub crc: u32,
    /// Negative if no record has a timestamp.
    pub max_timestamp: Timestamp,
    pub uploaded_at: Timestamp,
    /// Whether an operator has accepted the loss of the object.
    pub is_lost: bool,
    /// The key with which the object is encrypted.
    pub key: Option<StoreKeyId>,
}

impl RemoteSegment {
    /// The size of an encoded description with a key.
    pub const ENCODED_BYTES_MAX: usize = 57;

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
        let flag = |flag: u8, is_set: bool| if is_set { flag } else { 0 };
        to.put_u8(flag(IS_LOST, self.is_lost) | flag(HAS_KEY, self.key.is_some()));
        if let Some(key) = self.key {
            to.put_u32(key.0);
        }
    }

    /// Decodes exactly one description; `None` if it is invalid.
    pub fn decode(mut from: &[u8]) -> Option<Self> {
        Self::take(&mut from).filter(|_| from.is_empty())
    }

    /// Removes a description from the start of a buffer; `None` if it is invalid.
    pub(crate) fn take(from: &mut &[u8]) -> Option<Self> {
        let mut segment = Self {
            base_offset: Offset(from.try_get_i64().ok()?),
            end_offset: Offset(from.try_get_i64().ok()?),
            epoch: LeaderEpoch(from.try_get_i32().ok()?),
            random: from.try_get_u64().ok()?,
            bytes: from.try_get_u32().ok()?,
            crc: from.try_get_u32().ok()?,
            max_timestamp: Timestamp(from.try_get_i64().ok()?),
            uploaded_at: Timestamp(from.try_get_i64().ok()?),
            ..Self::default()
        };
        let flags = from.try_get_u8().ok().filter(|flags| flags & !(IS_LOST | HAS_KEY) == 0)?;
        segment.is_lost = flags & IS_LOST != 0;
        if flags & HAS_KEY != 0 {
            segment.key = Some(StoreKeyId(from.try_get_u32().ok()?));
        }
        (Offset::ZERO..segment.end_offset).contains(&segment.base_offset).then_some(segment)
    }

    /// The kind and the body of the entry that adds this segment to the index, or marks it as lost.
    pub fn entry(&self) -> (InternalKind, Vec<u8>) {
        let mut body = Vec::with_capacity(Self::ENCODED_BYTES_MAX);
        self.encode(&mut body);
        (if self.is_lost { InternalKind::RemoteLost } else { InternalKind::Uploaded }, body)
    }
}
