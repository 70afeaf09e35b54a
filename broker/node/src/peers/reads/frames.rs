//! The frames of a connection for reads. All integers are big-endian.
//!
//! ```text
//! read       length u32 | id u64 | topic u128 | partition i32 | offset i64 | epoch i32 | bytes_max u32,
//!            and then the caller, if any
//! cancel     length u32 | id u64
//!
//! response   length u32 | id u64 | kind u8, and then:
//!   pending, or an error    nothing
//!   waiting                 view
//!   records                 view | continuity u8 | lost from i64 | waits since i64 | batches
//! view       log start i64 | tombstones dropped i64 | high watermark i64 | withheld i64 | epoch i32
//! ```
//!
//! A ping is a pending response to no read. The caller is JSON, as in a peer request, and needs cluster
//! version 6. The read of a pipeline has none.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use vltava_metadata::security::Caller;
use vltava_port::log_access::remote::{Continuity, Fetched, ReadError, ReadState};
use vltava_port::log_access::{Position, Role, View};
use vltava_protocol::format::from_json;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};
use vltava_replication::codec::FRAME_BYTES_MAX;

const LENGTH_BYTES: usize = size_of::<u32>();
const CANCEL_BYTES: usize = 8;
/// The size of a read, without the length and the caller.
const READ_BYTES: usize = 8 + 16 + 4 + 8 + 4 + 4;
pub(super) const REQUEST_BYTES_MAX: usize = 1 << 20;
/// A read gets about this much at most, but at least one batch.
pub(super) const RECORDS_BYTES_MAX: usize = 8 << 20;
const RESPONSE_BYTES_MAX: usize = FRAME_BYTES_MAX + RECORDS_BYTES_MAX;
/// The id in a ping.
pub(super) const PING: u64 = u64::MAX;

/// The kinds of responses.
const PENDING: u8 = 0;
const WAITING: u8 = 1;
const RECORDS: u8 = 2;
const NO_LEADER: u8 = 3;
const UNREACHABLE: u8 = 4;
const UNREADABLE: u8 = 5;
const DENIED: u8 = 6;
/// Only for a tiered topic, which needs cluster version 6.
const DOWNLOADING: u8 = 7;

/// A read of a partition that the receiving node leads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Read {
    pub topic: TopicId,
    pub partition: PartitionIndex,
    pub from: Position,
    /// 0 only waits until the log ends after the offset.
    pub bytes_max: usize,
}

/// A frame from the reader's node, with the id of its read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Request {
    Read(u64, Read, Option<Caller>),
    Cancel(u64),
}

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct CallerJson(#[serde(with = "crate::peers::request::caller")] Caller);

impl Request {
    pub(super) fn put(self, buffer: &mut BytesMut) {
        match self {
            Self::Cancel(id) => {
                buffer.put_u32(CANCEL_BYTES as u32);
                buffer.put_u64(id);
            }
            Self::Read(id, Read { topic, partition, from, bytes_max }, by) => {
                let encode = |by| serde_json::to_vec(&CallerJson(by)).expect("it is valid JSON");
                let by = by.map_or_default(encode);
                buffer.put_u32((READ_BYTES + by.len()) as u32);
                buffer.put_u64(id);
                buffer.put_slice(topic.0.as_bytes());
                buffer.put_i32(partition.0);
                buffer.put_i64(from.offset.0);
                buffer.put_i32(from.leader_epoch.0);
                buffer.put_u32(u32::try_from(bytes_max).unwrap_or(u32::MAX));
                buffer.put_slice(&by);
            }
        }
    }

    /// Decodes a frame without its length.
    pub(super) fn decode(mut frame: &[u8]) -> io::Result<Self> {
        match frame.len() {
            CANCEL_BYTES => Ok(Self::Cancel(frame.get_u64())),
            READ_BYTES.. => {
                let id = frame.get_u64();
                let topic = TopicId(Uuid::from_u128(frame.get_u128()));
                let (partition, offset) =
                    (PartitionIndex(frame.get_i32()), Offset(frame.get_i64()));
                let from = Position { offset, leader_epoch: LeaderEpoch(frame.get_i32()) };
                let bytes_max = (frame.get_u32() as usize).min(RECORDS_BYTES_MAX);
                let by =
                    if frame.is_empty() { None } else { Some(from_json::<CallerJson>(frame)?.0) };
                Ok(Self::Read(id, Read { topic, partition, from, bytes_max }, by))
            }
            length => Err(io::Error::other(format!("a read cannot have {length} bytes"))),
        }
    }
}

/// Encodes a response. Its batches are not copied: they follow the first part.
pub(super) fn encode_response(id: u64, response: ReadState) -> (BytesMut, Vec<Bytes>) {
    let mut head = BytesMut::with_capacity(80);
    let mut batches = Vec::new();
    head.put_u32(0);
    head.put_u64(id);
    match response {
        ReadState::Pending => head.put_u8(PENDING),
        ReadState::Done(Err(ReadError::NoLeader)) => head.put_u8(NO_LEADER),
        ReadState::Done(Err(ReadError::Unreachable)) => head.put_u8(UNREACHABLE),
        ReadState::Done(Err(ReadError::Unreadable)) => head.put_u8(UNREADABLE),
        ReadState::Done(Err(ReadError::Denied)) => head.put_u8(DENIED),
        ReadState::Done(Err(ReadError::Downloading)) => head.put_u8(DOWNLOADING),
        ReadState::Waiting(view) => {
            head.put_u8(WAITING);
            put_view(&mut head, &view);
        }
        ReadState::Done(Ok(fetched)) => {
            head.put_u8(RECORDS);
            put_view(&mut head, &fetched.view);
            let (continuity, lost_from) = match fetched.continuity {
                Continuity::Whole => (0, Offset::NONE),
                Continuity::LostFrom(offset) => (1, offset),
                Continuity::Behind => (2, Offset::NONE),
                Continuity::Beyond => (3, Offset::NONE),
            };
            head.put_u8(continuity);
            head.put_i64(lost_from.0);
            head.put_i64(fetched.waits_since.unwrap_or(Timestamp::NONE).0);
            batches = fetched.batches;
        }
    }
    let length = head.len() - LENGTH_BYTES + batches.iter().map(Bytes::len).sum::<usize>();
    head[..LENGTH_BYTES].copy_from_slice(&(length as u32).to_be_bytes());
    (head, batches)
}

fn put_view(head: &mut BytesMut, view: &View) {
    head.put_i64(view.log_start_offset.0);
    head.put_i64(view.tombstones_dropped.0);
    head.put_i64(view.high_watermark.0);
    head.put_i64(view.withheld);
    head.put_i32(view.leader_epoch.0);
}

/// How many bytes of the next response have not arrived, as far as that is known.
pub(super) fn missing_bytes(buffer: &[u8]) -> usize {
    let length = buffer.first_chunk().map_or(0, |length| u32::from_be_bytes(*length) as usize);
    (LENGTH_BYTES + length).saturating_sub(buffer.len())
}

/// Takes the next complete response from `buffer`, with the id of its read.
pub(super) fn take_response(buffer: &mut BytesMut) -> io::Result<Option<(u64, ReadState)>> {
    let Some(length) = buffer.first_chunk().map(|length| u32::from_be_bytes(*length) as usize)
    else {
        return Ok(None);
    };
    let invalid = || {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("a response of {length} bytes is invalid"),
        )
    };
    if length > RESPONSE_BYTES_MAX {
        return Err(invalid());
    }
    if missing_bytes(buffer) > 0 {
        return Ok(None);
    }
    buffer.advance(LENGTH_BYTES);
    decode_response(buffer.split_to(length).freeze()).ok().flatten().map(Some).ok_or_else(invalid)
}

/// `None` if a code is unknown.
fn decode_response(mut frame: Bytes) -> Result<Option<(u64, ReadState)>, TryGetError> {
    let id = frame.try_get_u64()?;
    let response = match frame.try_get_u8()? {
        PENDING => ReadState::Pending,
        NO_LEADER => ReadState::Done(Err(ReadError::NoLeader)),
        UNREACHABLE => ReadState::Done(Err(ReadError::Unreachable)),
        UNREADABLE => ReadState::Done(Err(ReadError::Unreadable)),
        DENIED => ReadState::Done(Err(ReadError::Denied)),
        DOWNLOADING => ReadState::Done(Err(ReadError::Downloading)),
        WAITING => ReadState::Waiting(get_view(&mut frame)?),
        RECORDS => {
            let view = get_view(&mut frame)?;
            let continuity = match (frame.try_get_u8()?, frame.try_get_i64()?) {
                (0, _) => Continuity::Whole,
                (1, offset @ 0..) => Continuity::LostFrom(Offset(offset)),
                (2, _) => Continuity::Behind,
                (3, _) => Continuity::Beyond,
                _ => return Ok(None),
            };
            let waits_since =
                Some(Timestamp(frame.try_get_i64()?)).filter(|it| *it != Timestamp::NONE);
            let batches = if frame.is_empty() { Vec::new() } else { vec![frame] };
            ReadState::Done(Ok(Fetched { view, batches, continuity, waits_since }))
        }
        _ => return Ok(None),
    };
    Ok(Some((id, response)))
}

/// Only a leader sends its view.
fn get_view(frame: &mut Bytes) -> Result<View, TryGetError> {
    Ok(View {
        log_start_offset: Offset(frame.try_get_i64()?),
        tombstones_dropped: Offset(frame.try_get_i64()?),
        high_watermark: Offset(frame.try_get_i64()?),
        withheld: frame.try_get_i64()?,
        leader_epoch: LeaderEpoch(frame.try_get_i32()?),
        role: Role::Leader,
        is_in_sync: true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_match_their_samples() {
        let mut samples = vltava_samples::Samples::new("peer-reads");
        let from = Position { offset: Offset(3), leader_epoch: LeaderEpoch(4) };
        let (topic, partition) = (TopicId::from_bits(1), PartitionIndex(2));
        let read = Read { topic, partition, from, bytes_max: 5 };
        let by = Caller::anonymous("10.0.0.7".parse().unwrap());
        for request in
            [Request::Read(6, read, None), Request::Read(6, read, Some(by)), Request::Cancel(6)]
        {
            let mut bytes = BytesMut::new();
            request.clone().put(&mut bytes);
            samples.bytes("request", &bytes);
            assert_eq!(Request::decode(&bytes[LENGTH_BYTES..]).unwrap(), request);
        }
        // Every response that the decoder knows, with distinct bytes in its fields.
        for (kind, continuity) in
            (0..=u8::MAX).flat_map(|kind| (0..=u8::MAX).map(move |it| (kind, it)))
        {
            if continuity > 0 && kind != RECORDS {
                continue;
            }
            let mut frame: Vec<u8> = (0..70).collect();
            (frame[8], frame[45]) = (kind, continuity);
            let Some((id, response)) = decode_response(frame.into()).unwrap() else { continue };
            let (mut bytes, batches) = encode_response(id, response.clone());
            bytes.extend_from_slice(&batches.concat());
            samples.bytes(format!("response-{kind}"), &bytes);
            assert_eq!(take_response(&mut bytes).unwrap(), Some((id, response)));
        }
        samples.check();
    }
}
