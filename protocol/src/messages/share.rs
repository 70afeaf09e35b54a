//! The versions of share groups' messages that `kafka-protocol` does not have yet.
//!
//! In version 2 of `ShareFetch` and `ShareAcknowledge`, a request has a few more bytes, all in one place: how
//! exactly the number of records is meant (KIP-1206), and whether it only renews locks (KIP-1222). A response
//! to `ShareAcknowledge` also says how long records stay locked.
//!
//! Version 1 of `DescribeShareGroupOffsets` responds with the lag of each partition (KIP-1226).

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::protocol::buf::ByteBuf;

use super::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponsePartition;
use super::extensions::LAG_TAG;
use super::flexible::{
    Read, array, byte, generated, int, nullable_text, put_list, put_text, response_frame, tags,
};
use super::{
    ApiKey, DescribeShareGroupOffsetsResponse, EncodeError, RequestBody, ResponseFrame,
    ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, encode_response,
};
use crate::frame::FRAME_LENGTH_BYTES;
use crate::record::varint::unsigned_bytes;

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
    const NEWEST_VERSION: i16 = RENEWALS_FROM;

    fn read(body: &mut impl ByteBuf, version: i16) -> Read<Self> {
        if version != RENEWALS_FROM {
            let request = ShareFetchRequest::read(body, version)?;
            return Ok(Self { request, is_renewal: false });
        }
        let request = ShareFetchRequest::default()
            .with_group_id(nullable_text(body)?.map(Into::into))
            .with_member_id(nullable_text(body)?)
            .with_share_session_epoch(int(body)?)
            .with_max_wait_ms(int(body)?)
            .with_min_bytes(int(body)?)
            .with_max_bytes(int(body)?)
            .with_max_records(int(body)?)
            .with_batch_size(int(body)?);
        let (_acquire_mode, is_renewal) = (byte(body)?, byte(body)? != 0);
        let request = request
            .with_topics(array(body, |body| generated(body, RENEWALS_FROM - 1))?)
            .with_forgotten_topics_data(array(body, |body| generated(body, RENEWALS_FROM - 1))?);
        tags(body)?;
        Ok(Self { request, is_renewal })
    }
}

impl RequestBody for AnyShareAcknowledge {
    const NEWEST_VERSION: i16 = RENEWALS_FROM;

    fn read(body: &mut impl ByteBuf, version: i16) -> Read<Self> {
        if version != RENEWALS_FROM {
            return ShareAcknowledgeRequest::read(body, version).map(Self);
        }
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(nullable_text(body)?.map(Into::into))
            .with_member_id(nullable_text(body)?)
            .with_share_session_epoch(int(body)?);
        let _is_renewal = byte(body)?;
        let request = request.with_topics(array(body, |body| generated(body, RENEWALS_FROM - 1))?);
        tags(body)?;
        Ok(Self(request))
    }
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
    Ok(response_frame(correlation_id, |frame| {
        frame.put_i32(response.throttle_time_ms);
        put_list(frame, &response.groups, |frame, group| {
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
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{StrBytes, decode_request};

    #[test]
    fn a_fetch_may_renew_locks() {
        let mut body = b"\x02g\x02m".to_vec();
        for number in 1..=6_i32 {
            body.extend(number.to_be_bytes());
        }
        let old = decode_request::<ShareFetchRequest>(
            Bytes::from([&body[..], b"\x01\x01\0"].concat()),
            1,
        );
        let old = old.unwrap();
        assert_eq!((old.share_session_epoch, old.max_records, old.batch_size), (1, 5, 6));
        for (new, is_renewal) in [(b"\x01\0", false), (b"\0\x01", true)] {
            let body = Bytes::from([&body[..], new, b"\x01\x01\0"].concat());
            let expected = AnyShareFetch { request: old.clone(), is_renewal };
            assert_eq!(decode_request::<AnyShareFetch>(body.clone(), 2).unwrap(), expected);
            for length in 0..body.len() {
                assert!(
                    decode_request::<AnyShareFetch>(body.slice(..length), 2).is_err(),
                    "{length}"
                );
            }
        }
    }

    #[test]
    fn acknowledge_response_carries_the_lock_timeout() {
        let body = Bytes::from_static(b"\x02g\x02m\0\0\0\x07\x01\x01\0");
        let AnyShareAcknowledge(request) = decode_request(body, 2).unwrap();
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
