//! The offsets of pipelines with repartition topics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use vltava_metadata::MetadataImage;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, ProducerId, Timestamp, TopicId, TopicName};

use super::limits;
use crate::group::pipelines::{OF_RESET, PROTECTED_ERROR};
use crate::group::request::{ByTopic, GroupRequest, OffsetCommitRequest, TransactionalCommit};
use crate::group::{
    CoordinatorShard, Effect, GroupConfig, GroupResponse, GroupShard, OF_PIPELINE, Token,
};
use crate::shard::Sender;

const CLIENT: Sender<'static> = Sender { user: "admin", is_limited: false, is_node: false };
const REJECTED: Option<ErrorCode> = Some(PROTECTED_ERROR);

/// A shard with the group `shop`, which has the offset 10 in `orders` and in `topic`.
fn shard(topic: &str, metadata: &str) -> GroupShard {
    let mut shard = GroupShard::new(GroupConfig::default(), 1);
    let (mut image, partitions) = (MetadataImage::default(), vec![vec![(1, 1)]]);
    let name = topic.to_owned();
    let id = TopicId::from_bits(1);
    let config = BTreeMap::new();
    image.apply(image.applied, MetadataRecord::Topic { name, id, partitions, config }).unwrap();
    shard.metadata = Arc::new(image);
    shard.on_elected(Timestamp(0), &mut Vec::new());
    for topic in ["orders", topic] {
        assert_eq!(ask(&mut shard, Sender::NODE, commit(topic, 10, metadata)), None);
    }
    shard
}

fn offset(topic: &str, offset: i64, metadata: &str) -> OffsetCommitRequest {
    let mut request = limits::offset(0, 0);
    request.topics[0].name = TopicName::new(topic);
    request.topics[0].topic_id = TopicId::from_bits(if topic == "orders" { 2 } else { 1 });
    let (_, to_commit) = &mut request.topics[0].partitions[0];
    to_commit.offset = Offset(offset);
    to_commit.metadata = metadata.into();
    request
}

fn commit(topic: &str, at: i64, metadata: &str) -> GroupRequest {
    GroupRequest::OffsetCommit(offset(topic, at, metadata))
}

/// The error of a request that fails at once.
fn ask(shard: &mut GroupShard, sender: Sender<'_>, request: GroupRequest) -> Option<ErrorCode> {
    static TOKENS: AtomicU64 = AtomicU64::new(0);
    let token = Token(TOKENS.fetch_add(1, Ordering::Relaxed));
    let mut out = Vec::new();
    shard.handle_for(sender, token, ("shop".into(), request), Timestamp(1), &mut out);
    out.into_iter().find_map(|effect| match effect {
        Effect::Reply { response: GroupResponse::Failed(code), .. } => Some(code),
        _ => None,
    })
}

/// Each request that moves the offset of `orders` back, or deletes it.
fn harmful_requests() -> [GroupRequest; 6] {
    let in_transaction = TransactionalCommit {
        producer: ProducerId(1),
        started: Timestamp(1),
        commit: offset("orders", 9, OF_RESET),
    };
    let ByTopic { name, topic_id, partitions } = offset("orders", 0, "").topics.remove(0);
    let deleted = ByTopic { name, topic_id, partitions: vec![(partitions[0].0, ())] };
    [
        commit("orders", 9, ""),
        commit("orders", -1, ""),
        commit("orders", 9, OF_PIPELINE),
        GroupRequest::CommitInTransaction(in_transaction),
        GroupRequest::OffsetDelete(vec![deleted]),
        GroupRequest::Delete,
    ]
}

#[test]
fn client_cannot_move_back_or_delete_the_offsets_of_a_pipeline_that_repartitions() {
    for (topic, metadata, expected) in [
        ("__repartition.shop.by-item", "", REJECTED),
        ("__repartition.shop--rebuild-7.by-item", "", REJECTED),
        ("__repartition.former-name.by-item", OF_PIPELINE, REJECTED),
        ("__repartition.shopping.by-item", "", None),
        ("payments", OF_PIPELINE, None),
    ] {
        for request in harmful_requests() {
            let context = format!("{topic}: {request:?}");
            assert_eq!(ask(&mut shard(topic, metadata), CLIENT, request), expected, "{context}");
        }
    }
}

#[test]
fn offsets_of_a_pipeline_move_forward_and_back_with_a_reset_or_by_the_node() {
    let protected = || shard("__repartition.shop.by-item", OF_PIPELINE);
    for (at, metadata) in [(10, ""), (11, ""), (0, OF_RESET)] {
        assert_eq!(ask(&mut protected(), CLIENT, commit("orders", at, metadata)), None);
    }
    for request in harmful_requests() {
        assert_eq!(ask(&mut protected(), Sender::NODE, request), None);
    }
}

#[test]
fn offsets_of_a_pipeline_that_repartitions_do_not_expire() {
    for (topic, left) in [("__repartition.shop.by-item", 2), ("payments", 0)] {
        let mut shard = shard(topic, OF_PIPELINE);
        let later = Timestamp(2 * GroupConfig::default().offsets_retention_ms);
        shard.expire_offsets(later, &mut Vec::new());
        assert_eq!(shard.store.offsets_of(&"shop".into()).count(), left, "{topic}");
    }
}

#[test]
fn remaining_offset_of_a_deleted_repartition_topic_protects_nothing() {
    let mut shard = shard("__repartition.shop.by-item", OF_PIPELINE);
    shard.metadata = Arc::default();
    assert_eq!(ask(&mut shard, CLIENT, GroupRequest::Delete), None);
}
