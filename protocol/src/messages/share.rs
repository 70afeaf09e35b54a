//! The versions of share groups' messages that `kafka-protocol` does not have yet.
//!
//! In version 2 of `ShareFetch` and `ShareAcknowledge`, a request has a few more bytes, all in one place: how
//! exactly the number of records is meant (KIP-1206), and whether it only renews locks (KIP-1222). A response
//! to `ShareAcknowledge` also says how long records stay locked.
//!
//! Version 1 of `DescribeShareGroupOffsets` answers with the lag of each partition (KIP-1226).

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::by_topic_id::{Read, SHORT, nullable_text};
use super::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponsePartition;
use super::extensions::LAG_TAG;
use super::{
    ApiKey, DecodeError, DescribeShareGroupOffsetsResponse, EncodeError, RequestBody,
    ResponseFrame, ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, StrBytes,
    encode_response, put_response_head,
};
use crate::frame::FRAME_LENGTH_BYTES;
use crate::record::varint::{put_unsigned, unsigned_bytes};

/// The first version of both that can renew locks.
pub const RENEWALS_FROM: i16 = 2;

/// A `ShareFetch` of any version.
#[derive(Clone, Debug, PartialEq)]
pub struct AnyShareFetch {
    /// What it has in version 1.
    pub request: ShareFetchRequest,
    /// Whether it renews locks, and wants no records.
    pub is_renewal: bool,
}

/// A `ShareAcknowledge` of any version.
#[derive(Clone, Debug, PartialEq)]
pub struct AnyShareAcknowledge(pub ShareAcknowledgeRequest);

impl RequestBody for AnyShareFetch {
    fn read(frame: Bytes, version: i16) -> Result<Self, DecodeError> {
        if version < RENEWALS_FROM {
            let request = ShareFetchRequest::read(frame, version)?;
            return Ok(Self { request, is_renewal: false });
        }
        // Epoch, wait, smallest and largest size, number of records, and batch size. Then the new fields.
        let (frame, new) = without::<2>(&frame, 6 * 4).map_err(|error| error.at(version))?;
        let request = ShareFetchRequest::read(frame, RENEWALS_FROM - 1)?;
        Ok(Self { request, is_renewal: new[1] != 0 })
    }
}

impl RequestBody for AnyShareAcknowledge {
    fn read(frame: Bytes, version: i16) -> Result<Self, DecodeError> {
        if version < RENEWALS_FROM {
            return ShareAcknowledgeRequest::read(frame, version).map(Self);
        }
        let (frame, _) = without::<1>(&frame, 4).map_err(|error| error.at(version))?;
        ShareAcknowledgeRequest::read(frame, RENEWALS_FROM - 1).map(Self)
    }
}

/// Cuts out the `N` bytes that follow the group, the member and `skipped` bytes.
fn without<const N: usize>(frame: &Bytes, skipped: usize) -> Read<(Bytes, [u8; N])> {
    let mut rest = frame.clone();
    nullable_text(&mut rest)?;
    nullable_text(&mut rest)?;
    if rest.len() < skipped + N {
        return Err(SHORT);
    }
    rest.advance(skipped);
    let new = *rest.first_chunk().expect("long enough");
    let before = &frame[..frame.len() - rest.len()];
    Ok((Bytes::from([before, &rest[N..]].concat()), new))
}

/// Encodes the response to a `ShareAcknowledge` of any version.
pub fn encode_share_acknowledge(
    correlation_id: i32,
    version: i16,
    response: &ShareAcknowledgeResponse,
    lock_ms: i32,
) -> Result<ResponseFrame, EncodeError> {
    let api = ApiKey::ShareAcknowledge;
    let old = encode_response(correlation_id, api, version.min(RENEWALS_FROM - 1), response)?;
    if version < RENEWALS_FROM {
        return Ok(old);
    }
    let old: Vec<u8> = old.parts().concat();
    // Length, correlation id and tags; throttle time and error; then the message, whose length is one
    // greater on the wire.
    let message = response
        .error_message
        .as_ref()
        .map_or(1, |message| unsigned_bytes(message.len() as u32 + 1) + message.len());
    let place = FRAME_LENGTH_BYTES + 5 + 6 + message;
    let mut frame = BytesMut::with_capacity(old.len() + 4);
    frame.put_u32((old.len() + 4 - FRAME_LENGTH_BYTES) as u32);
    frame.put_slice(&old[FRAME_LENGTH_BYTES..place]);
    frame.put_i32(lock_ms);
    frame.put_slice(&old[place..]);
    Ok(ResponseFrame::new(vec![frame.freeze()]))
}

/// Adds the lag to a partition; -1 if it is unknown.
pub fn with_lag(
    partition: DescribeShareGroupOffsetsResponsePartition,
    lag: i64,
) -> DescribeShareGroupOffsetsResponsePartition {
    partition.with_unknown_tagged_field(LAG_TAG, Bytes::copy_from_slice(&lag.to_be_bytes()))
}

/// The lag of a partition, if it is known.
pub fn lag_of(partition: &DescribeShareGroupOffsetsResponsePartition) -> Option<i64> {
    let lag = i64::from_be_bytes(*partition.unknown_tagged_fields.get(&LAG_TAG)?.first_chunk()?);
    (lag >= 0).then_some(lag)
}

/// Encodes the response to a `DescribeShareGroupOffsets` of any version.
pub fn encode_share_offsets(
    correlation_id: i32,
    version: i16,
    response: &DescribeShareGroupOffsetsResponse,
) -> Result<ResponseFrame, EncodeError> {
    if version == 0 {
        let api = ApiKey::DescribeShareGroupOffsets;
        return encode_response(correlation_id, api, version, response);
    }
    let mut frame = BytesMut::new();
    put_response_head(&mut frame, correlation_id, 1);
    frame.put_i32(response.throttle_time_ms);
    put_list(&mut frame, &response.groups, |frame, group| {
        put_text(frame, Some(&group.group_id));
        put_list(frame, &group.topics, |frame, topic| {
            put_text(frame, Some(&topic.topic_name));
            frame.put_slice(topic.topic_id.as_bytes());
            put_list(frame, &topic.partitions, |frame, partition| {
                frame.put_i32(partition.partition_index);
                frame.put_i64(partition.start_offset);
                frame.put_i32(partition.leader_epoch);
                frame.put_i64(lag_of(partition).unwrap_or(-1));
                frame.put_i16(partition.error_code);
                put_text(frame, partition.error_message.as_ref());
            });
        });
        frame.put_i16(group.error_code);
        put_text(frame, group.error_message.as_ref());
    });
    frame.put_u8(0);
    let length = (frame.len() - FRAME_LENGTH_BYTES) as u32;
    frame[..FRAME_LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(ResponseFrame::new(vec![frame.freeze()]))
}

/// A compact array of structures without tagged fields.
fn put_list<T>(frame: &mut BytesMut, items: &[T], put: impl Fn(&mut BytesMut, &T)) {
    put_unsigned(frame, items.len() as u32 + 1);
    for item in items {
        put(frame, item);
        frame.put_u8(0);
    }
}

/// A compact nullable string.
fn put_text(frame: &mut BytesMut, text: Option<&StrBytes>) {
    put_unsigned(frame, text.map_or(0, |text| text.len() as u32 + 1));
    frame.put_slice(text.map_or(&[], |text| text.as_bytes()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fetch_may_renew_locks() {
        let mut body = b"\x02g\x02m".to_vec();
        for number in 1..=6_i32 {
            body.extend(number.to_be_bytes());
        }
        let old = ShareFetchRequest::read(Bytes::from([&body[..], b"\x01\x01\0"].concat()), 1);
        let old = old.unwrap();
        assert_eq!((old.share_session_epoch, old.max_records, old.batch_size), (1, 5, 6));
        for (new, is_renewal) in [(b"\x01\0", false), (b"\0\x01", true)] {
            let body = Bytes::from([&body[..], new, b"\x01\x01\0"].concat());
            let expected = AnyShareFetch { request: old.clone(), is_renewal };
            assert_eq!(AnyShareFetch::read(body.clone(), 2).unwrap(), expected);
            for length in 0..body.len() {
                assert!(AnyShareFetch::read(body.slice(..length), 2).is_err(), "{length}");
            }
        }
    }

    #[test]
    fn acknowledge_response_carries_the_lock_timeout() {
        let body = Bytes::from_static(b"\x02g\x02m\0\0\0\x07\x01\x01\0");
        let AnyShareAcknowledge(request) = AnyShareAcknowledge::read(body, 2).unwrap();
        assert_eq!(request.share_session_epoch, 7);
        let response = ShareAcknowledgeResponse::default();
        let encode = |response, version| {
            encode_share_acknowledge(9, version, response, 0x0102_0304).unwrap().parts().concat()
        };
        let old = encode(&response, 1);
        assert_eq!(old, b"\0\0\0\x0f\0\0\0\x09\0\0\0\0\0\0\0\0\x01\x01\0");
        let new = encode(&response, 2);
        assert_eq!(new, b"\0\0\0\x13\0\0\0\x09\0\0\0\0\0\0\0\0\x01\x02\x03\x04\x01\x01\0");
        let said = response.clone().with_error_message(Some(StrBytes::from_static_str("no")));
        assert_eq!(encode(&said, 2)[15..], *b"\x03no\x01\x02\x03\x04\x01\x01\0");
    }
}
