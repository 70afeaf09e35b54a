//! `DescribeTopicPartitions` (key 75), version 0: topics with their partitions, in pages (KIP-966).
//!
//! Topics are sorted by name; a request without names means all. A page has at least one partition, and no
//! more than the request and `max.request.partition.size.limit` allow. If there is more, `next_cursor` is the
//! start of the next page. A request with names and a cursor must include the cursor's topic, and the
//! cursor's partition must not be negative; otherwise each topic is `INVALID_REQUEST`. The list of eligible
//! leader replicas is always empty, because here a leader is elected among the voters of the partition's
//! group.
//!
//! Unlike in Kafka 4.3, an empty name is `INVALID_TOPIC_EXCEPTION` for that topic, not an error of the whole
//! request.

use std::collections::BTreeSet;

use vltava_access::Metadata;
use vltava_metadata::image::{TopicImage, TopicKind};
use vltava_metadata::security::{Operation, Resource};
use vltava_node::partition::Leadership;
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::{NodeId, PartitionIndex, TopicName};
use vltava_protocol::messages::describe_topic_partitions_request::TopicRequest;
use vltava_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use vltava_protocol::messages::{
    BrokerId, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, StrBytes,
    TopicName as WireName,
};

use super::metadata::{Replication, in_sync_of};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DescribeTopicPartitions, 0..=0);

pub async fn handle(
    cx: &RequestContext,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let most = cx.config().max_request_partition_size_limit;
    let replication = |topic: &TopicImage, index| cx.replication(topic, index);
    let response = describe(&cx.live_metadata(), &request, most, &replication);
    for topic in &response.topics {
        cx.count(ErrorCode::from_code(topic.error_code).unwrap_or_default());
    }
    response
}

/// Builds the response.
fn describe(
    metadata: &Metadata<'_>,
    request: &DescribeTopicPartitionsRequest,
    most: i32,
    replication: &Replication<'_>,
) -> DescribeTopicPartitionsResponse {
    let Some(names) = names(metadata, request) else {
        return rejected(&request.topics);
    };
    let mut remaining = request.response_partition_limit.min(most).max(1).unsigned_abs() as usize;
    let mut response = DescribeTopicPartitionsResponse::default().with_next_cursor(None);
    for name in names {
        let topic = match metadata.topic(Operation::Describe, name) {
            Ok(topic) => topic,
            Err(code) => {
                response.topics.push(absent(metadata, name, code));
                continue;
            }
        };
        let cursor = request.cursor.as_ref().filter(|cursor| **cursor.topic_name == *name);
        let first = cursor.map_or(0, |cursor| cursor.partition_index.unsigned_abs() as usize);
        if remaining == 0 {
            response.next_cursor = Some(cursor_at(topic, first));
            return response;
        }
        let left = topic.partitions.len().saturating_sub(first);
        let taken = left.min(remaining);
        response.topics.push(page(metadata, topic, first..first + taken, replication));
        remaining -= taken;
        if taken < left {
            response.next_cursor = Some(cursor_at(topic, first + taken));
            return response;
        }
    }
    response
}

/// The topics from the cursor on, in order. `None` if the request contradicts itself.
fn names<'a>(
    metadata: &'a Metadata<'_>,
    request: &'a DescribeTopicPartitionsRequest,
) -> Option<BTreeSet<&'a str>> {
    let begin = request.cursor.as_ref().map_or("", |cursor| &**cursor.topic_name);
    let names: BTreeSet<&str> = if request.topics.is_empty() {
        let all = metadata.topics(Operation::Describe).map(|topic| &*topic.name);
        all.filter(|name| *name >= begin).collect()
    } else {
        let asked = request.topics.iter().map(|topic| &**topic.name);
        asked.filter(|name| *name >= begin).collect()
    };
    if let Some(cursor) = &request.cursor {
        let is_named = request.topics.is_empty() || names.contains(begin);
        if !is_named || cursor.partition_index < 0 {
            return None;
        }
    }
    Some(names)
}

fn rejected(topics: &[TopicRequest]) -> DescribeTopicPartitionsResponse {
    let reject = |topic: &TopicRequest| {
        DescribeTopicPartitionsResponseTopic::default()
            .with_error_code(ErrorCode::InvalidRequest.code())
            .with_name(Some(topic.name.clone()))
    };
    DescribeTopicPartitionsResponse::default()
        .with_topics(topics.iter().map(reject).collect())
        .with_next_cursor(None)
}

fn absent(
    metadata: &Metadata<'_>,
    name: &str,
    code: ErrorCode,
) -> DescribeTopicPartitionsResponseTopic {
    let operations = match code {
        ErrorCode::TopicAuthorizationFailed => i32::MIN,
        _ => metadata.operations(Resource::Topic(name.into())),
    };
    let code = match code {
        ErrorCode::UnknownTopicOrPartition
            if TopicName::validate(name).is_err() || metadata.is_plain_view(name) =>
        {
            ErrorCode::InvalidTopicException
        }
        code => code,
    };
    DescribeTopicPartitionsResponseTopic::default()
        .with_error_code(code.code())
        .with_name(Some(WireName(StrBytes::from_string(name.to_owned()))))
        .with_is_internal(TopicKind::of(name).is_internal())
        .with_topic_authorized_operations(operations)
}

fn page(
    metadata: &Metadata<'_>,
    topic: &TopicImage,
    partitions: std::ops::Range<usize>,
    replication: &Replication<'_>,
) -> DescribeTopicPartitionsResponseTopic {
    let brokers = metadata.brokers();
    let partition = |index: usize| {
        let replicas = topic.partitions[index].replicas.iter().map(|&(_, node)| node);
        let index = index as i32;
        let (Leadership { leader, epoch, .. }, in_sync) = replication(topic, PartitionIndex(index));
        let leader = leader.filter(|leader| brokers.contains_key(leader));
        let code = if leader.is_some() { ErrorCode::None } else { ErrorCode::LeaderNotAvailable };
        let (live, gone): (Vec<NodeId>, Vec<NodeId>) =
            replicas.clone().partition(|node| brokers.contains_key(node));
        let on_the_wire = |nodes: Vec<NodeId>| nodes.into_iter().map(BrokerId::from).collect();
        DescribeTopicPartitionsResponsePartition::default()
            .with_error_code(code.code())
            .with_partition_index(index)
            .with_leader_id(BrokerId(leader.map_or(-1, |leader| leader.0)))
            .with_leader_epoch(epoch.0)
            .with_replica_nodes(on_the_wire(replicas.collect()))
            .with_isr_nodes(on_the_wire(in_sync_of(live, in_sync)))
            .with_eligible_leader_replicas(Some(Vec::new()))
            .with_last_known_elr(Some(Vec::new()))
            .with_offline_replicas(on_the_wire(gone))
    };
    DescribeTopicPartitionsResponseTopic::default()
        .with_name(Some(WireName::from(&topic.name)))
        .with_topic_id(topic.id.0)
        .with_is_internal(topic.kind().is_internal())
        .with_partitions(partitions.map(partition).collect())
        .with_topic_authorized_operations(
            metadata.operations(Resource::Topic(topic.name.as_str().into())),
        )
}

fn cursor_at(topic: &TopicImage, partition: usize) -> Cursor {
    Cursor::default()
        .with_topic_name(WireName::from(&topic.name))
        .with_partition_index(partition as i32)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use vltava_metadata::records::MetadataRecord;
    use vltava_metadata::security::{Caller, Policy};
    use vltava_metadata::{ClusterVersion, MetadataImage};
    use vltava_protocol::ids::TopicId;
    use vltava_protocol::messages::{describe_topic_partitions_request, encode_response};

    use super::*;

    static CALLER: Caller = Caller::system("test");
    static POLICY: Policy = Policy::open();

    fn metadata() -> Metadata<'static> {
        let mut image = MetadataImage::default();
        let topic = |name: &str, n, partitions| MetadataRecord::Topic {
            name: name.into(),
            id: TopicId(uuid::Uuid::from_u128(n)),
            partitions: (0..partitions).map(|p| vec![(1000 * n as u64 + p, 1)]).collect(),
            config: std::collections::BTreeMap::default(),
        };
        for record in [
            MetadataRecord::Broker {
                node: 1,
                host: "h".into(),
                port: 9,
                rack: None,
                version: ClusterVersion::FIRST,
                listeners: std::collections::BTreeMap::default(),
                external: None,
            },
            topic("a", 1, 1),
            topic("b", 2, 3),
            topic("c", 3, 2),
        ] {
            image.apply(image.applied, record).unwrap();
        }
        Metadata::new(Arc::new(image), &CALLER, &POLICY)
    }

    fn request(
        names: &[&str],
        limit: i32,
        cursor: Option<(&str, i32)>,
    ) -> DescribeTopicPartitionsRequest {
        let wire = |name: &str| WireName(StrBytes::from_string(name.to_owned()));
        let cursor = cursor.map(|(name, partition)| {
            describe_topic_partitions_request::Cursor::default()
                .with_topic_name(wire(name))
                .with_partition_index(partition)
        });
        DescribeTopicPartitionsRequest::default()
            .with_topics(names.iter().map(|n| TopicRequest::default().with_name(wire(n))).collect())
            .with_response_partition_limit(limit)
            .with_cursor(cursor)
    }

    type Expected<'a> = (&'a [(&'a str, i16, &'a [i32])], Option<(&'a str, i32)>);

    fn check(request: &DescribeTopicPartitionsRequest, most: i32, expected: Expected<'_>) {
        let led = |_: &TopicImage, _| {
            (Leadership { leader: Some(NodeId(1)), ..Leadership::UNKNOWN }, None)
        };
        let response = describe(&metadata(), request, most, &led);
        let reported: Vec<_> = response
            .topics
            .iter()
            .map(|topic| {
                let indexes = topic.partitions.iter().map(|p| p.partition_index);
                let name = topic.name.as_ref().unwrap().to_string();
                (name, topic.error_code, indexes.collect::<Vec<_>>())
            })
            .collect();
        let expected_topics: Vec<_> = expected
            .0
            .iter()
            .map(|&(name, code, indexes)| (name.to_owned(), code, indexes.to_vec()))
            .collect();
        assert_eq!(reported, expected_topics, "{request:?}");
        let next = response.next_cursor.as_ref();
        let next = next.map(|next| (next.topic_name.to_string(), next.partition_index));
        assert_eq!(next, expected.1.map(|(name, index)| (name.to_owned(), index)), "{request:?}");
        encode_response(1, ApiKey::DescribeTopicPartitions, 0, &response).unwrap();
    }

    #[test]
    fn pagination_matches_kafka() {
        let all: Expected<'_> = (&[("a", 0, &[0]), ("b", 0, &[0, 1, 2]), ("c", 0, &[0, 1])], None);
        check(&request(&[], 2000, None), 2000, all);
        check(&request(&[], 6, None), 2000, all);
        check(&request(&[], 1, None), 2000, (&[("a", 0, &[0])], Some(("b", 0))));
        check(&request(&[], 0, None), 2000, (&[("a", 0, &[0])], Some(("b", 0))));
        check(&request(&[], -1, None), 2000, (&[("a", 0, &[0])], Some(("b", 0))));
        let two: Expected<'_> = (&[("a", 0, &[0]), ("b", 0, &[0, 1])], Some(("b", 2)));
        check(&request(&[], 3, None), 2000, two);
        check(&request(&[], 2000, None), 3, two);
        let rest: Expected<'_> = (&[("b", 0, &[2]), ("c", 0, &[0, 1])], None);
        check(&request(&[], 3, Some(("b", 2))), 2000, rest);
        check(&request(&["b"], 9, Some(("b", 7))), 2000, (&[("b", 0, &[])], None));
        check(&request(&[], 9, Some(("bb", 7))), 2000, (&[("c", 0, &[0, 1])], None));
        check(&request(&[], 9, Some(("z", 0))), 2000, (&[], None));
    }

    #[test]
    fn names_are_sorted_and_deduplicated() {
        let reported: Expected<'_> =
            (&[("a", 0, &[0]), ("c", 0, &[0, 1]), ("nobody", 3, &[])], None);
        check(&request(&["nobody", "c", "a", "c"], 9, None), 2000, reported);
        check(&request(&["a b", ""], 9, None), 2000, (&[("", 17, &[]), ("a b", 17, &[])], None));
        check(&request(&["x"], 9, Some(("x", 0))), 2000, (&[("x", 3, &[])], None));
    }

    #[test]
    fn invalid_cursor_is_rejected() {
        for cursor in [("a", -1), ("b", 0), ("zz", 0)] {
            check(&request(&["a"], 9, Some(cursor)), 2000, (&[("a", 42, &[])], None));
        }
    }
}
