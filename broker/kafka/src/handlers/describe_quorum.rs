//! `DescribeQuorum` (key 55), versions 0-2: the state of the metadata quorum (KIP-836).
//!
//! Kafka's partition 0 of `__cluster_metadata` corresponds to group 0 here. A request for any other
//! partition, or for more than this one, is `UNKNOWN_TOPIC_OR_PARTITION` for each partition
//! (`KafkaRaftClient.handleDescribeQuorumRequest`). Voters are identified by their nodes. Version 2 includes
//! the voters' addresses. These are the ones that clients connect to, since nodes have only one listener. If
//! there is no error, the error message names the nodes whose clocks are wrong, for the commands of release
//! 1.0. A secured cluster adds a tagged field with the ids of its secrets and CAs.
//!
//! From cluster version 6 on, any node responds with the leader's state.

use vltava_access::quorum::{QuorumMember, QuorumState};
use vltava_access::{Cluster, Endpoint};
use vltava_metadata::security::Operation;
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::{METADATA_TOPIC, NodeId};
use vltava_protocol::messages::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use vltava_protocol::messages::extensions::KEYS_TAG;
use vltava_protocol::messages::{
    BrokerId, DescribeQuorumRequest, DescribeQuorumResponse, StrBytes, describe_quorum_request,
};

use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DescribeQuorum, 0..=2);

/// Kafka's message for a partition that is not on the node.
const NOT_HERE: &str = "This server does not host this topic-partition.";
/// Kafka's name for a listener without encryption or authentication.
const LISTENER: &str = "PLAINTEXT";

pub async fn handle(cx: &RequestContext, request: DescribeQuorumRequest) -> DescribeQuorumResponse {
    let is_group_zero = match request.topics.as_slice() {
        [topic] => match topic.partitions.as_slice() {
            [partition] => *topic.topic_name == *METADATA_TOPIC && partition.partition_index == 0,
            _ => false,
        },
        _ => false,
    };
    if !is_group_zero {
        return elsewhere(cx, &request);
    }
    let cluster = match cx.cluster(Operation::Describe) {
        Ok(cluster) => cluster,
        Err(code) => {
            cx.count(code);
            return DescribeQuorumResponse::default().with_error_code(code.code());
        }
    };
    let (partition, keys) = match cx.describe_quorum().await {
        Ok(quorum) => (group_zero(cx, &quorum), quorum.keys),
        Err(code) => (failure(cx, cluster, code), None),
    };
    let nodes = match cx.api_version {
        2 => nodes(cx, &partition),
        _ => Vec::new(),
    };
    let topic = TopicData::default()
        .with_topic_name(request.topics[0].topic_name.clone())
        .with_partitions(vec![partition]);
    let mut response = DescribeQuorumResponse::default().with_topics(vec![topic]).with_nodes(nodes);
    response.unknown_tagged_fields.extend(keys.map(|keys| (KEYS_TAG, keys.into())));
    if cx.api_version >= 2 {
        let without_secret = cluster.without_secret();
        let remarks = [wrong_clocks(&cluster.wrong_clocks()), open_links(&without_secret)];
        let remarks: Vec<_> = remarks.into_iter().flatten().collect();
        response.with_error_message(Some(remarks.join("\n").into()))
    } else {
        response
    }
}

/// A message for the operator about wrong clocks.
fn wrong_clocks(nodes: &[NodeId]) -> Option<String> {
    let named = node_list(nodes);
    (!nodes.is_empty()).then(|| {
        format!(
            "The clock differs from the majority's by minutes or more on {named}: \
             time-based deletion is suspended there until the clock is corrected."
        )
    })
}

/// A message for the operator if only some of the nodes have the cluster's secret.
fn open_links(nodes: &[NodeId]) -> Option<String> {
    let named = node_list(nodes);
    (!nodes.is_empty()).then(|| {
        format!(
            "Without TLS to other nodes: {named}. Restart with \
             cluster.secret.file before you remove cluster.tls.optional."
        )
    })
}

/// Formats `nodes` as "node 1" or "nodes 1, 2".
fn node_list(nodes: &[NodeId]) -> String {
    let ids = nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    format!("{} {ids}", if nodes.len() == 1 { "node" } else { "nodes" })
}

/// An error, with the leader that this node knows.
fn failure(cx: &RequestContext, cluster: Cluster<'_>, code: ErrorCode) -> PartitionData {
    cx.count(code);
    let leadership = cluster.group_zero().leadership();
    PartitionData::default()
        .with_error_code(code.code())
        .with_leader_id(BrokerId(leadership.leader.map_or(-1, |leader| leader.0)))
        .with_leader_epoch(leadership.epoch.0)
}

fn group_zero(cx: &RequestContext, quorum: &QuorumState) -> PartitionData {
    let now = if cx.api_version >= 1 { cx.clock().now().0 } else { -1 };
    let state = |member: &QuorumMember| {
        let time = if member.is_alive && member.log_end_offset.is_some() { now } else { -1 };
        ReplicaState::default()
            .with_replica_id(BrokerId(member.node.0))
            .with_log_end_offset(member.log_end_offset.map_or(-1, |end| end.0))
            .with_last_fetch_timestamp(time)
            .with_last_caught_up_timestamp(time)
    };
    let partition = PartitionData::default()
        .with_leader_id(BrokerId(quorum.leader.0))
        .with_leader_epoch(quorum.leader_epoch.0)
        .with_high_watermark(quorum.high_watermark.0)
        .with_current_voters(quorum.members.iter().filter(|it| it.is_voter).map(state).collect())
        .with_observers(quorum.members.iter().filter(|it| !it.is_voter).map(state).collect());
    if cx.api_version >= 2 {
        partition.with_error_message(Some(StrBytes::default()))
    } else {
        partition
    }
}

/// The addresses of the voters.
fn nodes(cx: &RequestContext, partition: &PartitionData) -> Vec<Node> {
    let node = |voter: &ReplicaState| {
        let Endpoint { host, port, .. } = cx.endpoint(NodeId(voter.replica_id.0))?;
        let listener = Listener::default()
            .with_name(StrBytes::from_static_str(LISTENER))
            .with_host(StrBytes::from_string(host))
            .with_port(port);
        Some(Node::default().with_node_id(voter.replica_id).with_listeners(vec![listener]))
    };
    partition.current_voters.iter().filter_map(node).collect()
}

fn elsewhere(cx: &RequestContext, request: &DescribeQuorumRequest) -> DescribeQuorumResponse {
    let partition = |asked: &describe_quorum_request::PartitionData| {
        cx.count(ErrorCode::UnknownTopicOrPartition);
        let result = PartitionData::default()
            .with_partition_index(asked.partition_index)
            .with_error_code(ErrorCode::UnknownTopicOrPartition.code());
        if cx.api_version >= 2 {
            result.with_error_message(Some(StrBytes::from_static_str(NOT_HERE)))
        } else {
            result
        }
    };
    let topic = |asked: &describe_quorum_request::TopicData| {
        TopicData::default()
            .with_topic_name(asked.topic_name.clone())
            .with_partitions(asked.partitions.iter().map(partition).collect())
    };
    let response =
        DescribeQuorumResponse::default().with_topics(request.topics.iter().map(topic).collect());
    if cx.api_version >= 2 {
        response.with_error_message(Some(StrBytes::default()))
    } else {
        response
    }
}
