//! The newest versions of share groups' messages.
//!
//! In version 2 of `ShareFetch` and `ShareAcknowledge`, a request has a few more bytes, all in one place: how
//! exactly the number of records is meant (KIP-1206), and whether it only renews locks (KIP-1222). These
//! requests are decoded by hand. Unlike `kafka-protocol`, this rejects ids of more than 32,767 bytes, as
//! Kafka does.
//!
//! Version 1 of `DescribeShareGroupOffsets` responds with the lag of each partition (KIP-1226). In version 0,
//! the lag is a tagged field of ours.

use bytes::Bytes;
use kafka_protocol::protocol::buf::ByteBuf;

use super::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponsePartition;
use super::extensions::LAG_TAG;
use super::flexible::{Read, array, byte, generated, int, nullable_text, tags};
use super::{RequestBody, ShareAcknowledgeRequest, ShareFetchRequest};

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

/// Adds the lag to a partition of a response in this version; -1 if it is unknown.
pub fn with_lag(
    partition: DescribeShareGroupOffsetsResponsePartition,
    version: i16,
    lag: i64,
) -> DescribeShareGroupOffsetsResponsePartition {
    if version > 0 {
        return partition.with_lag(lag);
    }
    partition.with_unknown_tagged_field(LAG_TAG, Bytes::copy_from_slice(&lag.to_be_bytes()))
}

/// The lag of a partition in version 0, if it is known.
pub fn lag_of(partition: &DescribeShareGroupOffsetsResponsePartition) -> Option<i64> {
    let lag = i64::from_be_bytes(*partition.unknown_tagged_fields.get(&LAG_TAG)?.first_chunk()?);
    (lag >= 0).then_some(lag)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{
        ApiKey, ShareAcknowledgeResponse, StrBytes, decode_request, encode_response,
    };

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
        let response =
            ShareAcknowledgeResponse::default().with_acquisition_lock_timeout_ms(0x0102_0304);
        let encode = |response: &ShareAcknowledgeResponse, version| {
            encode_response(9, ApiKey::ShareAcknowledge, version, response)
                .unwrap()
                .parts()
                .concat()
        };
        let old = encode(&response, 1);
        assert_eq!(old, b"\0\0\0\x0f\0\0\0\x09\0\0\0\0\0\0\0\0\x01\x01\0");
        let new = encode(&response, 2);
        assert_eq!(new, b"\0\0\0\x13\0\0\0\x09\0\0\0\0\0\0\0\0\x01\x02\x03\x04\x01\x01\0");
        let said = response.clone().with_error_message(Some(StrBytes::from_static_str("no")));
        assert_eq!(encode(&said, 2)[15..], *b"\x03no\x01\x02\x03\x04\x01\x01\0");
    }
}
