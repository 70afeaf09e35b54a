//! A valid request of every API, for a topic and a group of the same name.

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData};
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterConfigsRequest, AlterPartitionReassignmentsRequest,
    AlterUserScramCredentialsRequest, CreateAclsRequest, CreatePartitionsRequest,
    DeleteAclsRequest, DeleteGroupsRequest, DeleteTopicsRequest, DescribeAclsRequest,
    DescribeClientQuotasRequest, DescribeConfigsRequest, DescribeGroupsRequest,
    DescribeLogDirsRequest, DescribeProducersRequest, DescribeQuorumRequest,
    DescribeTopicPartitionsRequest, DescribeUserScramCredentialsRequest, ElectLeadersRequest,
    FindCoordinatorRequest, GroupId, HeartbeatRequest, IncrementalAlterConfigsRequest,
    InitProducerIdRequest, JoinGroupRequest, LeaveGroupRequest, ListConfigResourcesRequest,
    ListGroupsRequest, ListPartitionReassignmentsRequest, OffsetCommitRequest, OffsetDeleteRequest,
    OffsetFetchRequest, OffsetForLeaderEpochRequest, SyncGroupRequest, UnregisterBrokerRequest,
    UpdateFeaturesRequest, alter_configs_request, alter_partition_reassignments_request,
    describe_producers_request, describe_topic_partitions_request,
    incremental_alter_configs_request,
};
use vltava_protocol::messages::extensions::RECOVERY_TAG;
use vltava_tests::harness::{RawBatch, RawClient, Tested, now_ms, requests};

use super::super::text;
use super::{
    ALLOW, ALTER, ALTER_CONFIGS, ANY, CLUSTER, CLUSTER_ACTION, CREATE, DELETE, DESCRIBE,
    DESCRIBE_CONFIGS, GROUP, IDEMPOTENT_WRITE, LITERAL, Permission, READ, Row, TOPIC,
    TRANSACTIONAL_ID, WRITE, modern, streams, transactions,
};
use crate::suite::admin::log_dirs;

const READ_TOPIC: Permission = (TOPIC, READ, 29);
const WRITE_TOPIC: Permission = (TOPIC, WRITE, 29);
const DESCRIBE_TOPIC: Permission = (TOPIC, DESCRIBE, 29);
const READ_GROUP: Permission = (GROUP, READ, 30);
const DESCRIBE_GROUP: Permission = (GROUP, DESCRIBE, 30);
const DELETE_GROUP: Permission = (GROUP, DELETE, 30);
const WRITE_ID: Permission = (TRANSACTIONAL_ID, WRITE, 53);
const DESCRIBE_ID: Permission = (TRANSACTIONAL_ID, DESCRIBE, 53);
const DESCRIBE_CLUSTER: Permission = (CLUSTER, DESCRIBE, 31);
const ALTER_CLUSTER: Permission = (CLUSTER, ALTER, 31);

/// By key. A key may come again with another permission that is enough, too.
pub(super) const ROWS: &[Row] = &[
    Row { key: 0, needs: &[WRITE_TOPIC], call: produce },
    Row { key: 1, needs: &[READ_TOPIC], call: fetch },
    Row { key: 2, needs: &[DESCRIBE_TOPIC], call: list_offsets },
    Row { key: 3, needs: &[DESCRIBE_TOPIC], call: metadata },
    Row { key: 8, needs: &[READ_GROUP, READ_TOPIC], call: offset_commit },
    Row { key: 9, needs: &[DESCRIBE_GROUP, DESCRIBE_TOPIC], call: offset_fetch },
    Row { key: 10, needs: &[DESCRIBE_GROUP], call: find_coordinator },
    Row { key: 10, needs: &[DESCRIBE_ID], call: transactions::find_coordinator },
    Row { key: 11, needs: &[READ_GROUP], call: join_group },
    Row { key: 12, needs: &[READ_GROUP], call: heartbeat },
    Row { key: 13, needs: &[READ_GROUP], call: leave_group },
    Row { key: 14, needs: &[READ_GROUP], call: sync_group },
    Row { key: 15, needs: &[DESCRIBE_GROUP], call: describe_groups },
    Row { key: 16, needs: &[DESCRIBE_GROUP], call: list_groups },
    Row { key: 19, needs: &[(CLUSTER, CREATE, 29)], call: create_topics },
    Row { key: 19, needs: &[(TOPIC, CREATE, 29)], call: create_topics },
    Row { key: 20, needs: &[(TOPIC, DELETE, 29), (TOPIC, DESCRIBE, 29)], call: delete_topics },
    Row { key: 21, needs: &[(TOPIC, DELETE, 29)], call: delete_records },
    Row { key: 22, needs: &[(CLUSTER, IDEMPOTENT_WRITE, 31)], call: init_producer_id },
    Row { key: 22, needs: &[(TOPIC, WRITE, 31)], call: init_producer_id },
    Row { key: 22, needs: &[WRITE_ID], call: transactions::init },
    Row { key: 23, needs: &[DESCRIBE_TOPIC], call: offset_for_leader_epoch },
    Row { key: 24, needs: &[WRITE_ID, WRITE_TOPIC], call: transactions::add_partitions },
    Row { key: 25, needs: &[WRITE_ID, READ_GROUP], call: transactions::add_offsets },
    Row { key: 26, needs: &[WRITE_ID], call: transactions::end },
    Row { key: 27, needs: &[ALTER_CLUSTER], call: transactions::write_markers },
    Row { key: 27, needs: &[(CLUSTER, CLUSTER_ACTION, 31)], call: transactions::write_markers },
    Row { key: 28, needs: &[WRITE_ID, READ_GROUP, READ_TOPIC], call: transactions::commit_offsets },
    Row { key: 29, needs: &[DESCRIBE_CLUSTER], call: describe_acls },
    Row { key: 30, needs: &[ALTER_CLUSTER], call: create_acls },
    Row { key: 31, needs: &[ALTER_CLUSTER], call: delete_acls },
    Row { key: 32, needs: &[(TOPIC, DESCRIBE_CONFIGS, 29)], call: describe_configs },
    Row { key: 33, needs: &[(TOPIC, ALTER_CONFIGS, 29)], call: alter_configs },
    Row { key: 34, needs: &[ALTER_CLUSTER], call: alter_replica_log_dirs },
    Row { key: 35, needs: &[DESCRIBE_CLUSTER], call: describe_log_dirs },
    Row { key: 37, needs: &[(TOPIC, ALTER, 29)], call: create_partitions },
    Row { key: 42, needs: &[DELETE_GROUP], call: delete_groups },
    Row { key: 43, needs: &[ALTER_CLUSTER], call: elect_leaders },
    Row { key: 43, needs: &[ALTER_CLUSTER], call: plan_recovery },
    Row { key: 43, needs: &[ALTER_CLUSTER], call: list_paused_topics },
    Row { key: 44, needs: &[(TOPIC, ALTER_CONFIGS, 29)], call: incremental_alter_configs },
    Row { key: 45, needs: &[ALTER_CLUSTER], call: alter_partition_reassignments },
    Row { key: 46, needs: &[DESCRIBE_CLUSTER], call: list_partition_reassignments },
    Row { key: 47, needs: &[DELETE_GROUP, READ_TOPIC], call: offset_delete },
    Row { key: 48, needs: &[(CLUSTER, DESCRIBE_CONFIGS, 31)], call: describe_client_quotas },
    Row { key: 49, needs: &[(CLUSTER, ALTER_CONFIGS, 31)], call: alter_client_quotas },
    Row { key: 50, needs: &[DESCRIBE_CLUSTER], call: describe_user_scram_credentials },
    Row { key: 51, needs: &[ALTER_CLUSTER], call: alter_user_scram_credentials },
    Row { key: 55, needs: &[DESCRIBE_CLUSTER], call: describe_quorum },
    Row { key: 57, needs: &[ALTER_CLUSTER], call: update_features },
    Row { key: 61, needs: &[READ_TOPIC], call: describe_producers },
    Row { key: 64, needs: &[ALTER_CLUSTER], call: unregister_broker },
    Row { key: 65, needs: &[DESCRIBE_ID], call: transactions::describe },
    Row { key: 66, needs: &[DESCRIBE_ID], call: transactions::list },
    Row { key: 68, needs: &[READ_GROUP, DESCRIBE_TOPIC], call: modern::consumer_heartbeat },
    Row { key: 69, needs: &[DESCRIBE_GROUP], call: modern::consumer_describe },
    Row { key: 74, needs: &[(CLUSTER, DESCRIBE_CONFIGS, 31)], call: list_config_resources },
    Row { key: 75, needs: &[DESCRIBE_TOPIC], call: describe_topic_partitions },
    Row { key: 76, needs: &[READ_GROUP, DESCRIBE_TOPIC], call: modern::share_heartbeat },
    Row { key: 77, needs: &[DESCRIBE_GROUP], call: modern::share_describe },
    Row { key: 78, needs: &[READ_GROUP, READ_TOPIC], call: modern::share_fetch },
    Row { key: 79, needs: &[READ_GROUP, READ_TOPIC], call: modern::share_acknowledge },
    Row { key: 88, needs: &[READ_GROUP, DESCRIBE_TOPIC], call: streams::heartbeat },
    Row { key: 89, needs: &[DESCRIBE_GROUP, DESCRIBE_TOPIC], call: streams::describe },
    Row { key: 90, needs: &[DESCRIBE_GROUP], call: modern::describe_offsets },
    Row { key: 91, needs: &[READ_GROUP, READ_TOPIC], call: modern::alter_offsets },
    Row { key: 92, needs: &[DELETE_GROUP, READ_TOPIC], call: modern::delete_offsets },
];

fn group_id(name: &str) -> GroupId {
    GroupId(text(name))
}

fn produce(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let records = RawBatch::of(1, now_ms()).encode();
    Ok(vec![requests::produce(client, name, records)?.error_code])
}

fn fetch(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    Ok(vec![requests::fetch(client, name, 0)?.error_code])
}

fn list_offsets(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    Ok(vec![requests::list_offsets(client, 10, name, -1)?.error_code])
}

fn metadata(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let response = client.call(12, &requests::metadata_request(&[name]))?;
    Ok(response.topics.iter().map(|topic| topic.error_code).collect())
}

/// Also creates the group.
pub(super) fn offset_commit(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(0);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(requests::topic_name(name))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(group_id(name))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    let response = client.call(8, &request)?;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    Ok(partitions.map(|partition| partition.error_code).collect())
}

fn offset_fetch(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let topic = OffsetFetchRequestTopics::default()
        .with_name(requests::topic_name(name))
        .with_partition_indexes(vec![0]);
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(group_id(name))
        .with_topics(Some(vec![topic]));
    let request = OffsetFetchRequest::default().with_groups(vec![group]);
    let response = client.call(8, &request)?;
    let group = response.groups.first().ok_or("no group in the response")?;
    let partitions = group.topics.iter().flat_map(|topic| &topic.partitions);
    let codes = partitions.map(|partition| partition.error_code);
    Ok([group.error_code].into_iter().chain(codes).collect())
}

fn find_coordinator(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let request = FindCoordinatorRequest::default().with_coordinator_keys(vec![text(name)]);
    let response = client.call(4, &request)?;
    Ok(response.coordinators.iter().map(|found| found.error_code).collect())
}

fn join_group(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let protocol = JoinGroupRequestProtocol::default().with_name(text("range"));
    let request = JoinGroupRequest::default()
        .with_group_id(group_id(name))
        .with_session_timeout_ms(10_000)
        .with_rebalance_timeout_ms(10_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    // The first response only has a member id.
    Ok(vec![client.call(7, &request)?.error_code])
}

fn heartbeat(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let request =
        HeartbeatRequest::default().with_group_id(group_id(name)).with_member_id(text("nobody"));
    Ok(vec![client.call(4, &request)?.error_code])
}

fn leave_group(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let member = MemberIdentity::default().with_member_id(text("nobody"));
    let request =
        LeaveGroupRequest::default().with_group_id(group_id(name)).with_members(vec![member]);
    Ok(vec![client.call(4, &request)?.error_code])
}

fn sync_group(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let request = SyncGroupRequest::default()
        .with_group_id(group_id(name))
        .with_member_id(text("nobody"))
        .with_protocol_type(Some(text("consumer")))
        .with_protocol_name(Some(text("range")));
    Ok(vec![client.call(5, &request)?.error_code])
}

fn describe_groups(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let request = DescribeGroupsRequest::default().with_groups(vec![group_id(name)]);
    let response = client.call(5, &request)?;
    Ok(response.groups.iter().map(|group| group.error_code).collect())
}

/// A group that one may not see is left out, which counts as its rejection here.
fn list_groups(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let response = client.call(4, &ListGroupsRequest::default())?;
    let is_listed = response.groups.iter().any(|group| *group.group_id.0 == *name);
    Ok(vec![response.error_code, if is_listed { 0 } else { 30 }])
}

fn create_topics(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let request = requests::create_topic_request(name, 1, &[]).with_validate_only(true);
    let response = client.call(7, &request)?;
    Ok(response.topics.iter().map(|topic| topic.error_code).collect())
}

/// Of a topic that does not exist, because others need this one.
fn delete_topics(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let missing = requests::topic_name(&format!("{name}-missing"));
    let request =
        DeleteTopicsRequest::default().with_topic_names(vec![missing]).with_timeout_ms(30_000);
    let response = client.call(5, &request)?;
    Ok(response.responses.iter().map(|topic| topic.error_code).collect())
}

fn delete_records(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let response = client.call(2, &requests::delete_records_request(name, 0))?;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    Ok(partitions.map(|partition| partition.error_code).collect())
}

fn init_producer_id(client: &mut RawClient, _: &str) -> Tested<Vec<i16>> {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(None)
        .with_producer_id((-1).into())
        .with_producer_epoch(-1);
    Ok(vec![client.call(4, &request)?.error_code])
}

fn offset_for_leader_epoch(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let partition = OffsetForLeaderPartition::default().with_current_leader_epoch(-1);
    let topic = OffsetForLeaderTopic::default()
        .with_topic(requests::topic_name(name))
        .with_partitions(vec![partition]);
    let request = OffsetForLeaderEpochRequest::default()
        .with_replica_id((-1).into())
        .with_topics(vec![topic]);
    let response = client.call(4, &request)?;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    Ok(partitions.map(|partition| partition.error_code).collect())
}

fn describe_acls(client: &mut RawClient, _: &str) -> Tested<Vec<i16>> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    Ok(vec![client.call(3, &request)?.error_code])
}

/// A rule about somebody else.
fn create_acls(client: &mut RawClient, _: &str) -> Tested<Vec<i16>> {
    let rule = AclCreation::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text("t"))
        .with_resource_pattern_type(LITERAL)
        .with_principal(text("User:nobody"))
        .with_host(text("*"))
        .with_operation(READ)
        .with_permission_type(ALLOW);
    let request = CreateAclsRequest::default().with_creations(vec![rule]);
    Ok(client.call(3, &request)?.results.iter().map(|result| result.error_code).collect())
}

fn delete_acls(client: &mut RawClient, _: &str) -> Tested<Vec<i16>> {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(Some(text("User:nobody")))
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let request = DeleteAclsRequest::default().with_filters(vec![filter]);
    Ok(client.call(3, &request)?.filter_results.iter().map(|it| it.error_code).collect())
}

fn describe_configs(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(name))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    Ok(client.call(4, &request)?.results.iter().map(|result| result.error_code).collect())
}

fn alter_configs(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let resource = alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(name));
    let request =
        AlterConfigsRequest::default().with_resources(vec![resource]).with_validate_only(true);
    Ok(client.call(2, &request)?.responses.iter().map(|result| result.error_code).collect())
}

fn incremental_alter_configs(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let resource = incremental_alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(name));
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(true);
    Ok(client.call(1, &request)?.responses.iter().map(|result| result.error_code).collect())
}

/// Names the node's own directory if the client may learn it.
fn alter_replica_log_dirs(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let path = log_dirs::own_path(client)?.unwrap_or_default();
    log_dirs::alter(client, 2, &[&path], name, 0)
}

fn describe_log_dirs(client: &mut RawClient, _: &str) -> Tested<Vec<i16>> {
    let request = DescribeLogDirsRequest::default().with_topics(None);
    Ok(vec![client.call(4, &request)?.error_code])
}

fn create_partitions(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let topic = CreatePartitionsTopic::default()
        .with_name(requests::topic_name(name))
        .with_count(2)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000)
        .with_validate_only(true);
    Ok(client.call(3, &request)?.results.iter().map(|result| result.error_code).collect())
}

/// Of a group that does not exist, because others need this one.
fn delete_groups(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let missing = group_id(&format!("{name}-missing"));
    let request = DeleteGroupsRequest::default().with_groups_names(vec![missing]);
    Ok(client.call(2, &request)?.results.iter().map(|result| result.error_code).collect())
}

fn elect_leaders(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let topic =
        TopicPartitions::default().with_topic(requests::topic_name(name)).with_partitions(vec![0]);
    let request = ElectLeadersRequest::default()
        .with_topic_partitions(Some(vec![topic]))
        .with_timeout_ms(30_000);
    Ok(vec![client.call(2, &request)?.error_code])
}

fn plan_recovery(client: &mut RawClient, _: &str) -> Tested<Vec<i16>> {
    call_recovery(client, r#"{"metadata":false,"accepted":null}"#)
}

fn list_paused_topics(client: &mut RawClient, _: &str) -> Tested<Vec<i16>> {
    call_recovery(client, r#"{"metadata":false,"paused":true}"#)
}

fn call_recovery(client: &mut RawClient, call: &'static str) -> Tested<Vec<i16>> {
    let request =
        ElectLeadersRequest::default().with_unknown_tagged_field(RECOVERY_TAG, call.into());
    Ok(vec![client.call(2, &request)?.error_code])
}

/// Cancels what is not under way.
fn alter_partition_reassignments(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let partition =
        alter_partition_reassignments_request::ReassignablePartition::default().with_replicas(None);
    let topic = alter_partition_reassignments_request::ReassignableTopic::default()
        .with_name(requests::topic_name(name))
        .with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    Ok(vec![client.call(0, &request)?.error_code])
}

fn list_partition_reassignments(client: &mut RawClient, _: &str) -> Tested<Vec<i16>> {
    let request =
        ListPartitionReassignmentsRequest::default().with_topics(None).with_timeout_ms(30_000);
    Ok(vec![client.call(0, &request)?.error_code])
}

fn offset_delete(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let topic = OffsetDeleteRequestTopic::default()
        .with_name(requests::topic_name(name))
        .with_partitions(vec![OffsetDeleteRequestPartition::default().with_partition_index(7)]);
    let request =
        OffsetDeleteRequest::default().with_group_id(group_id(name)).with_topics(vec![topic]);
    let response = client.call(0, &request)?;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let codes = partitions.map(|partition| partition.error_code);
    Ok([response.error_code].into_iter().chain(codes).collect())
}

fn describe_client_quotas(client: &mut RawClient, _: &str) -> Tested<Vec<i16>> {
    Ok(vec![client.call(1, &DescribeClientQuotasRequest::default())?.error_code])
}

fn alter_client_quotas(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let user = EntityData::default().with_entity_type(text("user"));
    let entry = EntryData::default().with_entity(vec![user.with_entity_name(Some(text(name)))]);
    let response =
        client.call(1, &AlterClientQuotasRequest::default().with_entries(vec![entry]))?;
    Ok(response.entries.iter().map(|entry| entry.error_code).collect())
}

fn describe_user_scram_credentials(client: &mut RawClient, _: &str) -> Tested<Vec<i16>> {
    let request = DescribeUserScramCredentialsRequest::default().with_users(None);
    Ok(vec![client.call(0, &request)?.error_code])
}

fn alter_user_scram_credentials(client: &mut RawClient, _: &str) -> Tested<Vec<i16>> {
    let deletion = ScramCredentialDeletion::default().with_name(text("nobody")).with_mechanism(1);
    let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
    Ok(client.call(0, &request)?.results.iter().map(|result| result.error_code).collect())
}

fn describe_quorum(client: &mut RawClient, _: &str) -> Tested<Vec<i16>> {
    let topic = TopicData::default()
        .with_topic_name(requests::topic_name("__cluster_metadata"))
        .with_partitions(vec![PartitionData::default()]);
    let request = DescribeQuorumRequest::default().with_topics(vec![topic]);
    Ok(vec![client.call(1, &request)?.error_code])
}

fn describe_producers(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let topic = describe_producers_request::TopicRequest::default()
        .with_name(requests::topic_name(name))
        .with_partition_indexes(vec![0]);
    let request = DescribeProducersRequest::default().with_topics(vec![topic]);
    let response = client.call(0, &request)?;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    Ok(partitions.map(|partition| partition.error_code).collect())
}

/// Of a node that does not exist.
fn unregister_broker(client: &mut RawClient, _: &str) -> Tested<Vec<i16>> {
    let request = UnregisterBrokerRequest::default().with_broker_id(999.into());
    Ok(vec![client.call(0, &request)?.error_code])
}

/// To a version that does not exist.
fn update_features(client: &mut RawClient, _: &str) -> Tested<Vec<i16>> {
    let update = FeatureUpdateKey::default().with_feature("vltava.version".into());
    let updates = vec![update.with_max_version_level(999)];
    let request = UpdateFeaturesRequest::default().with_feature_updates(updates);
    Ok(vec![client.call(2, &request)?.error_code])
}

fn list_config_resources(client: &mut RawClient, _: &str) -> Tested<Vec<i16>> {
    Ok(vec![client.call(1, &ListConfigResourcesRequest::default())?.error_code])
}

fn describe_topic_partitions(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let topic = describe_topic_partitions_request::TopicRequest::default()
        .with_name(requests::topic_name(name));
    let request = DescribeTopicPartitionsRequest::default()
        .with_topics(vec![topic])
        .with_response_partition_limit(10);
    Ok(client.call(0, &request)?.topics.iter().map(|topic| topic.error_code).collect())
}
