//! Small requests that ask for much work or for large responses: costly patterns and repeated names.

use bytes::Bytes;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest,
    DescribeConfigsRequest, DescribeGroupsRequest, DescribeTransactionsRequest,
    FindCoordinatorRequest, GroupId, InitProducerIdRequest, JoinGroupRequest,
    ListTransactionsRequest, OffsetCommitRequest, OffsetFetchRequest, ShareFetchRequest,
    ShareGroupDescribeRequest, ShareGroupHeartbeatRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::StrBytes;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Shared, Suite, Tested, eventually, now_ms,
    requests, until,
};

use crate::suite::BINARY;

pub(super) fn add(suite: &mut Suite, broker: &Shared<Broker>) {
    suite.add_with(broker, costly_patterns_are_rejected);
    suite.add_with(broker, repeated_names_get_one_result);
    suite.add_with(broker, too_large_response_closes_the_connection);
    suite.add_with(broker, long_share_fetch_does_not_wait);
}

const PARTITIONS: i32 = 2;
const INVALID_REGULAR_EXPRESSION: i16 = 128;

pub(super) fn start_broker() -> Tested<Broker> {
    let options = BrokerOptions::new(BINARY).set("group.initial.rebalance.delay.ms", "0");
    Broker::start(options.set("socket.response.max.bytes", "1048576"))
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Creates a topic with records, a group with offsets that have the longest metadata, and an open
/// transaction. Returns the name of all three.
pub(super) fn create_state(client: &mut RawClient) -> Tested<String> {
    let name = requests::create_topic(client, "state", PARTITIONS, &[])?;
    assert_eq!(requests::produce(client, &name, RawBatch::of(2, now_ms()).encode())?.error_code, 0);
    for key_type in [0, 1] {
        let find = FindCoordinatorRequest::default().with_key(text(&name)).with_key_type(key_type);
        eventually("there is a coordinator", || Ok(client.call(1, &find)?.error_code == 0))?;
    }

    let offset = OffsetCommitRequestPartition::default()
        .with_committed_metadata(Some(text(&"x".repeat(4096))));
    let offsets = (0..PARTITIONS).map(|index| offset.clone().with_partition_index(index));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(requests::topic_name(&name))
        .with_partitions(offsets.collect());
    let commit =
        OffsetCommitRequest::default().with_group_id(text(&name).into()).with_topics(vec![topic]);
    eventually("the offsets are committed", || {
        Ok(client.call(8, &commit)?.topics[0].partitions[0].error_code == 0)
    })?;

    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(text(&name).into()))
        .with_transaction_timeout_ms(600_000);
    let producer = until("the producer has an id", || {
        Ok(Some(client.call(4, &init)?).filter(|response| response.error_code == 0))
    })?;
    let topic = AddPartitionsToTxnTopic::default()
        .with_name(requests::topic_name(&name))
        .with_partitions((0..PARTITIONS).collect());
    let add = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(text(&name).into())
        .with_v3_and_below_producer_id(producer.producer_id)
        .with_v3_and_below_producer_epoch(producer.producer_epoch)
        .with_v3_and_below_topics(vec![topic]);
    let added = client.call(3, &add)?.results_by_topic_v3_and_below;
    assert_eq!(added[0].results_by_partition[0].partition_error_code, 0);
    Ok(name)
}

/// Makes a group stable, with one member that has this much metadata.
pub(super) fn add_member(client: &mut RawClient, group: &str, metadata_bytes: usize) -> Tested {
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(text("range"))
        .with_metadata(Bytes::from(vec![0; metadata_bytes]));
    let join = JoinGroupRequest::default()
        .with_group_id(text(group).into())
        .with_session_timeout_ms(600_000)
        .with_rebalance_timeout_ms(600_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    let joined = client.call(3, &join)?;
    let sync = SyncGroupRequest::default()
        .with_group_id(text(group).into())
        .with_member_id(joined.member_id)
        .with_generation_id(joined.generation_id);
    assert_eq!((joined.error_code, client.call(3, &sync)?.error_code), (0, 0));
    Ok(())
}

fn costly_patterns_are_rejected(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let folded = "(?i)".to_owned() + &r"[\s\S]".repeat(100);
    for pattern in [r"\Q\E".repeat(20_000), r"\w".repeat(100_000), folded] {
        let list =
            ListTransactionsRequest::default().with_transactional_id_pattern(Some(text(&pattern)));
        assert_eq!(client.call(2, &list)?.error_code, INVALID_REGULAR_EXPRESSION);
        let heartbeat = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(text("patterns").into())
            .with_member_id(text("member"))
            .with_subscribed_topic_regex(Some(text(&pattern)));
        assert_eq!(client.call(1, &heartbeat)?.error_code, INVALID_REGULAR_EXPRESSION);
    }
    Ok(())
}

fn repeated_names_get_one_result(broker: &Broker) -> Tested {
    const TIMES: usize = 1_000;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let name = create_state(&mut client)?;
    add_member(&mut client, &name, 200_000)?;
    let groups = vec![GroupId(text(&name)); TIMES];

    let described =
        client.call(5, &DescribeGroupsRequest::default().with_groups(groups.clone()))?;
    assert_eq!(described.groups.len(), 1);
    assert_eq!(described.groups[0].members[0].member_metadata.len(), 200_000);
    let request = ConsumerGroupDescribeRequest::default().with_group_ids(groups.clone());
    assert_eq!(client.call(1, &request)?.groups.len(), 1);
    let request = ShareGroupDescribeRequest::default().with_group_ids(groups);
    assert_eq!(client.call(1, &request)?.groups.len(), 1);
    let ids = vec![text(&name).into(); TIMES];
    let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
    assert_eq!(client.call(0, &request)?.transaction_states.len(), 1);

    let topic = OffsetFetchRequestTopic::default()
        .with_name(requests::topic_name(&name))
        .with_partition_indexes(vec![0; TIMES]);
    let request = OffsetFetchRequest::default()
        .with_group_id(text(&name).into())
        .with_topics(Some(vec![topic; 2]));
    let topics = client.call(6, &request)?.topics;
    assert_eq!((topics.len(), topics[0].partitions.len()), (1, 1));

    // The entries of a group may ask for different partitions, or for all of them.
    let group = OffsetFetchRequestGroup::default().with_group_id(text(&name).into());
    let topic = OffsetFetchRequestTopics::default().with_name(requests::topic_name(&name));
    let only = |index| Some(vec![topic.clone().with_partition_indexes(vec![index])]);
    for entries in [[only(0), only(1), only(0)], [only(0), None, None]] {
        let groups = entries.map(|topics| group.clone().with_topics(topics));
        let groups =
            client.call(8, &OffsetFetchRequest::default().with_groups(groups.into()))?.groups;
        let partitions = groups.iter().flat_map(|it| &it.topics).flat_map(|it| &it.partitions);
        assert_eq!(partitions.map(|it| it.partition_index).collect::<Vec<_>>(), [0, 1]);
    }
    Ok(())
}

/// Every name of a group has a configuration, so names that differ can ask for gigabytes, too.
fn too_large_response_closes_the_connection(broker: &Broker) -> Tested {
    let describe = |groups: usize| {
        let resource = |group: usize| {
            DescribeConfigsResource::default()
                .with_resource_type(32)
                .with_resource_name(text(&group.to_string()))
        };
        let request = DescribeConfigsRequest::default().with_include_documentation(true);
        request.with_resources((0..groups).map(resource).collect())
    };
    let mut client = RawClient::connect(broker.bootstrap())?;
    assert_eq!(client.call(4, &describe(10))?.results.len(), 10);
    broker.take_peak_bytes()?;
    let before = broker.resident_bytes()?;
    client.send(4, &describe(100_000))?;
    client.expect_closed()?;
    if let Some((before, peak)) = before.zip(broker.take_peak_bytes()?) {
        let grown = peak.saturating_sub(before);
        assert!(grown < 128 << 20, "the response was built before it was rejected: {grown} bytes");
    }
    let reason = "the response to DescribeConfigs would have more than 1048576 bytes";
    eventually("the reason is logged", || Ok(broker.stderr()?.contains(reason)))
}

/// Only a few long requests run at a time, so those that wait would block all others.
fn long_share_fetch_does_not_wait(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = create_state(&mut client)?;
    let group = GroupId(text(&requests::unique("long")));
    let heartbeat = ShareGroupHeartbeatRequest::default()
        .with_group_id(group.clone())
        .with_member_id(text("member"))
        .with_subscribed_topic_names(Some(vec![requests::topic_name(&topic)]));
    eventually("the member joins", || Ok(client.call(1, &heartbeat)?.error_code == 0))?;
    let fetch = ShareFetchRequest::default()
        .with_group_id(Some(group))
        .with_member_id(Some(text("member")))
        .with_max_wait_ms(i32::MAX)
        .with_unknown_tagged_field(100, Bytes::from(vec![0; 100_000]));
    assert_eq!(client.call(1, &fetch)?.error_code, 0);
    Ok(())
}
