//! `OffsetCommit` 10, `OffsetFetch` 10 (KAFKA-14690) and `TxnOffsetCommit` 6 (KIP-1319). They name topics by
//! id, and otherwise equal the version before.
//!
//! They are decoded by hand. Unlike `kafka-protocol`, this rejects strings of more than 32,767 bytes, as
//! Kafka does, and drops tagged fields.

use kafka_protocol::protocol::buf::ByteBuf;

use super::flexible::{
    Read, array, byte, int, long, nullable_array, nullable_text, short, tags, text, uuid,
};
use super::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use super::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use super::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use super::{OffsetCommitRequest, OffsetFetchRequest, RequestBody, TxnOffsetCommitRequest};

/// The first version of `OffsetCommit` and `OffsetFetch` that names topics by id.
pub const TOPIC_IDS_FROM: i16 = 10;
/// The first version of `TxnOffsetCommit` that does.
pub const TXN_TOPIC_IDS_FROM: i16 = 6;

/// An `OffsetCommit` of any version. From [`TOPIC_IDS_FROM`] on, topic names are empty.
#[derive(Clone, Debug, PartialEq)]
pub struct AnyOffsetCommit(pub OffsetCommitRequest);

/// An `OffsetFetch` of any version. From [`TOPIC_IDS_FROM`] on, topic names are empty.
#[derive(Clone, Debug, PartialEq)]
pub struct AnyOffsetFetch(pub OffsetFetchRequest);

/// A `TxnOffsetCommit` of any version.
#[derive(Clone, Debug, PartialEq)]
pub struct AnyTxnOffsetCommit {
    /// The request without its topics.
    pub request: TxnOffsetCommitRequest,
    /// Its topics, as in the [matching version](offset_commit_version) of `OffsetCommit`.
    pub topics: Vec<OffsetCommitRequestTopic>,
}

/// The version of `OffsetCommit` that names topics like this version of `TxnOffsetCommit`, and whose response
/// has the same bytes.
pub fn offset_commit_version(txn_version: i16) -> i16 {
    match txn_version {
        // Not flexible.
        ..3 => 7,
        3..TXN_TOPIC_IDS_FROM => 8,
        TXN_TOPIC_IDS_FROM.. => TOPIC_IDS_FROM,
    }
}

impl RequestBody for AnyOffsetCommit {
    const NEWEST_VERSION: i16 = TOPIC_IDS_FROM;

    fn read(body: &mut impl ByteBuf, version: i16) -> Read<Self> {
        if version != TOPIC_IDS_FROM {
            return OffsetCommitRequest::read(body, version).map(Self);
        }
        let request = OffsetCommitRequest::default()
            .with_group_id(text(body)?.into())
            .with_generation_id_or_member_epoch(int(body)?)
            .with_member_id(text(body)?)
            .with_group_instance_id(nullable_text(body)?)
            .with_topics(array(body, topic_to_commit)?);
        tags(body)?;
        Ok(Self(request))
    }
}

impl RequestBody for AnyOffsetFetch {
    const NEWEST_VERSION: i16 = TOPIC_IDS_FROM;

    fn read(body: &mut impl ByteBuf, version: i16) -> Read<Self> {
        if version != TOPIC_IDS_FROM {
            return OffsetFetchRequest::read(body, version).map(Self);
        }
        offset_fetch(body).map(Self)
    }
}

impl RequestBody for AnyTxnOffsetCommit {
    const NEWEST_VERSION: i16 = TXN_TOPIC_IDS_FROM;

    fn read(body: &mut impl ByteBuf, version: i16) -> Read<Self> {
        if version != TXN_TOPIC_IDS_FROM {
            let mut request = TxnOffsetCommitRequest::read(body, version)?;
            let topics = std::mem::take(&mut request.topics);
            return Ok(Self {
                request,
                topics: topics.into_iter().map(as_offset_commit).collect(),
            });
        }
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(text(body)?.into())
            .with_group_id(text(body)?.into())
            .with_producer_id(long(body)?.into())
            .with_producer_epoch(short(body)?)
            .with_generation_id_or_member_epoch(int(body)?)
            .with_member_id(text(body)?)
            .with_group_instance_id(nullable_text(body)?);
        let topics = array(body, topic_to_commit)?;
        tags(body)?;
        Ok(Self { request, topics })
    }
}

fn topic_to_commit(body: &mut impl ByteBuf) -> Read<OffsetCommitRequestTopic> {
    let topic = OffsetCommitRequestTopic::default().with_topic_id(uuid(body)?).with_partitions(
        array(body, |body| {
            let partition = OffsetCommitRequestPartition::default()
                .with_partition_index(int(body)?)
                .with_committed_offset(long(body)?)
                .with_committed_leader_epoch(int(body)?)
                .with_committed_metadata(nullable_text(body)?);
            tags(body)?;
            Ok(partition)
        })?,
    );
    tags(body)?;
    Ok(topic)
}

fn as_offset_commit(topic: TxnOffsetCommitRequestTopic) -> OffsetCommitRequestTopic {
    let partitions = topic.partitions.into_iter().map(|partition| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(partition.partition_index)
            .with_committed_offset(partition.committed_offset)
            .with_committed_leader_epoch(partition.committed_leader_epoch)
            .with_committed_metadata(partition.committed_metadata)
    });
    OffsetCommitRequestTopic::default().with_name(topic.name).with_partitions(partitions.collect())
}

fn offset_fetch(body: &mut impl ByteBuf) -> Read<OffsetFetchRequest> {
    let groups = array(body, |body| {
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(text(body)?.into())
            .with_member_id(nullable_text(body)?)
            .with_member_epoch(int(body)?)
            .with_topics(nullable_array(body, |body| {
                let topic = OffsetFetchRequestTopics::default()
                    .with_topic_id(uuid(body)?)
                    .with_partition_indexes(array(body, int)?);
                tags(body)?;
                Ok(topic)
            })?);
        tags(body)?;
        Ok(group)
    })?;
    let require_stable = byte(body)? != 0;
    tags(body)?;
    Ok(OffsetFetchRequest::default().with_groups(groups).with_require_stable(require_stable))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use uuid::Uuid;

    use super::*;
    use crate::messages::offset_commit_response::{
        OffsetCommitResponsePartition, OffsetCommitResponseTopic,
    };
    use crate::messages::txn_offset_commit_response::{
        TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
    };
    use crate::messages::{
        ApiKey, OffsetCommitResponse, StrBytes, TxnOffsetCommitResponse, decode_request,
        encode_response,
    };

    const ID: u128 = 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10;

    /// Reads the body, and no body that ends before.
    fn check<R: RequestBody + PartialEq + std::fmt::Debug>(body: &[u8], expected: &R) {
        let body = Bytes::copy_from_slice(body);
        assert_eq!(&decode_request::<R>(body.clone(), R::NEWEST_VERSION).unwrap(), expected);
        for length in 0..body.len() {
            let error = decode_request::<R>(body.slice(..length), R::NEWEST_VERSION).unwrap_err();
            assert_eq!(error.version, R::NEWEST_VERSION);
        }
    }

    #[test]
    fn offset_commits_name_topics_by_id() {
        let mut body = b"\x02g\0\0\0\x05\x02m\0\x02".to_vec();
        body.extend_from_slice(&ID.to_be_bytes());
        // One partition, with a tagged field that nobody knows.
        body.extend_from_slice(b"\x02\0\0\0\x03\0\0\0\0\0\0\0\x09\0\0\0\x01\x03ab\x01\x07\x02xy");
        body.extend_from_slice(b"\0\0");
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(3)
            .with_committed_offset(9)
            .with_committed_leader_epoch(1)
            .with_committed_metadata(Some(StrBytes::from_static_str("ab")));
        let topic = OffsetCommitRequestTopic::default()
            .with_topic_id(Uuid::from_u128(ID))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(StrBytes::from_static_str("g").into())
            .with_generation_id_or_member_epoch(5)
            .with_member_id(StrBytes::from_static_str("m"))
            .with_topics(vec![topic]);
        let topics = request.topics.clone();
        check(&body, &AnyOffsetCommit(request));

        let body = [b"\x02t\x02g\0\0\0\0\0\0\0\x08\0\x04", &body[2..]].concat();
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(StrBytes::from_static_str("t").into())
            .with_group_id(StrBytes::from_static_str("g").into())
            .with_producer_id(8.into())
            .with_producer_epoch(4)
            .with_generation_id_or_member_epoch(5)
            .with_member_id(StrBytes::from_static_str("m"));
        check(&body, &AnyTxnOffsetCommit { request, topics });
    }

    #[test]
    fn responses_to_both_kinds_of_commit_have_the_same_bytes() {
        let name = || StrBytes::from_static_str("t").into();
        let partition = OffsetCommitResponsePartition::default().with_error_code(3);
        let topic =
            OffsetCommitResponseTopic::default().with_name(name()).with_partitions(vec![partition]);
        let plain = OffsetCommitResponse::default().with_topics(vec![topic]);
        let partition = TxnOffsetCommitResponsePartition::default().with_error_code(3);
        let topic = TxnOffsetCommitResponseTopic::default()
            .with_name(name())
            .with_partitions(vec![partition]);
        let transactional = TxnOffsetCommitResponse::default().with_topics(vec![topic]);
        for version in 0..TXN_TOPIC_IDS_FROM {
            let api = ApiKey::TxnOffsetCommit;
            assert_eq!(
                encode_response(7, api, offset_commit_version(version), &plain).unwrap(),
                encode_response(7, api, version, &transactional).unwrap(),
            );
        }
    }

    #[test]
    fn offset_fetches_name_topics_by_id() {
        let mut body = b"\x03\x02g\0\xff\xff\xff\xff\x02".to_vec();
        body.extend_from_slice(&ID.to_be_bytes());
        body.extend_from_slice(b"\x03\0\0\0\0\0\0\0\x01\0\0");
        body.extend_from_slice(b"\x02h\x01\0\0\0\x02\0\0\x01\0");
        let topic = OffsetFetchRequestTopics::default()
            .with_topic_id(Uuid::from_u128(ID))
            .with_partition_indexes(vec![0, 1]);
        let group = |name| {
            OffsetFetchRequestGroup::default()
                .with_group_id(StrBytes::from_static_str(name).into())
                .with_member_epoch(-1)
        };
        let all = group("h").with_member_id(Some(StrBytes::default())).with_member_epoch(2);
        let request = OffsetFetchRequest::default()
            .with_groups(vec![group("g").with_topics(Some(vec![topic])), all.with_topics(None)])
            .with_require_stable(true);
        check(&body, &AnyOffsetFetch(request));
    }

    #[test]
    fn false_lengths_are_errors_and_allocate_nothing() {
        for body in [
            &b"\x02g\0\0\0\x05\x02m\0\xff\xff\xff\xff\x0f"[..],
            b"\xff\xff\xff\xff\x0fg",
            b"\xff\xff\xff\xff\xff\xff",
            b"\0",
            b"\x02\xff\0\0\0\x05\x02m\0\x01\0",
        ] {
            assert!(AnyOffsetCommit::read(&mut &body[..], 10).is_err(), "{body:?}");
        }
    }
}
