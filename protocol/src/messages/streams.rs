//! The messages of streams groups (KIP-1071): `StreamsGroupHeartbeat` and `StreamsGroupDescribe`, in versions
//! 0 and 1.
//!
//! The fields have the names, the order and the defaults of Kafka's schemas. Unlike in the types of
//! `kafka-protocol`, strings are copied out of the frame, so the parts of a request can be kept.

use std::sync::Arc;

use kafka_protocol::protocol::buf::ByteBuf;

use super::flexible::Read;
use super::structures::{Output, Structure, Wire, api, structures};
use super::{ApiKey, Malformed};

api!(ApiKey::StreamsGroupHeartbeat, StreamsGroupHeartbeatRequest => StreamsGroupHeartbeatResponse);
api!(ApiKey::StreamsGroupDescribe, StreamsGroupDescribeRequest => StreamsGroupDescribeResponse);

structures! {
    /// A member joins, reports its tasks or leaves. A field that is `None` has not changed.
    pub struct StreamsGroupHeartbeatRequest {
        /// The `application.id`.
        pub group_id: String,
        /// The id that the client has chosen. Each stream thread is a member.
        pub member_id: String,
        /// 0 joins, -1 leaves, and -2 pauses a static member.
        pub member_epoch: i32,
        /// The last value that the member has received in a response.
        pub endpoint_information_epoch: i32,
        /// The id of a static member.
        pub instance_id: Option<String>,
        /// The member's rack.
        pub rack_id: Option<String>,
        /// How long the member may take to revoke tasks, or -1 if that has not changed.
        pub rebalance_timeout_ms: i32 = -1,
        /// Only a join has a topology.
        pub topology: Option<Topology>,
        /// The active tasks that the member owns.
        pub active_tasks: Option<Vec<TaskIds>>,
        /// The standby tasks that it owns.
        pub standby_tasks: Option<Vec<TaskIds>>,
        /// The warm-up tasks that it owns.
        pub warmup_tasks: Option<Vec<TaskIds>>,
        /// Members with the same process id share a state directory.
        pub process_id: Option<String>,
        /// The `application.server`.
        pub user_endpoint: Option<Endpoint>,
        /// The `client.tag.*` settings.
        pub client_tags: Option<Vec<KeyValue>>,
        /// The positions of the local state in the changelogs.
        pub task_offsets: Option<Vec<TaskOffset>>,
        /// The ends of those changelogs.
        pub task_end_offsets: Option<Vec<TaskOffset>>,
        /// Whether the member asks all members to stop.
        pub shutdown_application: bool,
    }

    /// The topics that an application reads and writes.
    pub struct Topology {
        /// The application's version of the topology.
        pub epoch: i32,
        /// Its parts, in any order.
        pub subtopologies: Vec<Subtopology>,
    }

    /// A part of a topology that has one task for each input partition.
    pub struct Subtopology {
        /// The name by which tasks refer to it.
        pub subtopology_id: String,
        /// The user's topics that it reads.
        pub source_topics: Vec<String>,
        /// The patterns of further source topics.
        pub source_topic_regex: Vec<String>,
        /// The changelogs of its stores.
        pub state_changelog_topics: Vec<TopicInfo>,
        /// The repartition topics that it writes.
        pub repartition_sink_topics: Vec<String>,
        /// The repartition topics that it reads.
        pub repartition_source_topics: Vec<TopicInfo>,
        /// The inputs of its joins.
        pub copartition_groups: Vec<CopartitionGroup>,
    }

    /// Inputs that need the same number of partitions. Decoding does not check the indexes.
    pub struct CopartitionGroup {
        /// Indexes into [`Subtopology::source_topics`].
        pub source_topics: Vec<i16>,
        /// Indexes into [`Subtopology::source_topic_regex`].
        pub source_topic_regex: Vec<i16>,
        /// Indexes into [`Subtopology::repartition_source_topics`].
        pub repartition_source_topics: Vec<i16>,
    }

    /// An internal topic, which the broker creates.
    pub struct TopicInfo {
        /// Its name.
        pub name: String,
        /// The number of partitions, or 0 if it follows from the inputs.
        pub partitions: i32,
        /// The number of replicas, or 0 for the default.
        pub replication_factor: i16,
        /// Its settings.
        pub topic_configs: Vec<KeyValue>,
    }

    /// A setting of a topic, or a tag of a client.
    pub struct KeyValue {
        /// Its name.
        pub key: String,
        /// Its value.
        pub value: String,
    }

    /// The address at which a process serves interactive queries.
    pub struct Endpoint {
        /// A name or an IP address.
        pub host: String,
        /// The port.
        pub port: u16,
    }

    /// Some tasks of one subtopology.
    pub struct TaskIds {
        /// The subtopology.
        pub subtopology_id: String,
        /// The input partition of each task.
        pub partitions: Vec<i32>,
    }

    /// A position in the changelogs of a task.
    pub struct TaskOffset {
        /// The task's subtopology.
        pub subtopology_id: String,
        /// Its input partition.
        pub partition: i32,
        /// The sum of the offsets in all its changelogs.
        pub offset: i64,
    }

    /// The response to a heartbeat. A list that is `None` has not changed. Clients require the three lists
    /// of tasks to be all present or all absent.
    pub struct StreamsGroupHeartbeatResponse {
        /// How long the client must wait because of a quota.
        pub throttle_time_ms: i32,
        /// The error, or 0.
        pub error_code: i16,
        /// The reason for the error.
        pub error_message: Option<String>,
        /// The id from the request.
        pub member_id: String,
        /// The epoch for the next heartbeat.
        pub member_epoch: i32,
        /// The time until the next heartbeat.
        pub heartbeat_interval_ms: i32,
        /// The predecessor of `acceptable_recovery_lag`.
        pub acceptable_recovery_lag_legacy: i32 [0..=0],
        /// How often the member reports its task offsets.
        pub task_offset_interval_ms: i32,
        /// The lag at which a warm-up task has caught up, or -1 if the broker has no such setting.
        pub acceptable_recovery_lag: i64 [1..] = -1,
        /// All statuses that apply. The schema allows null, but a client would then keep the previous ones.
        pub status: Vec<Status>,
        /// The active tasks that the member may own.
        pub active_tasks: Option<Vec<TaskIds>>,
        /// The standby tasks that it may own.
        pub standby_tasks: Option<Vec<TaskIds>>,
        /// The warm-up tasks that it may own.
        pub warmup_tasks: Option<Vec<TaskIds>>,
        /// Whether the member must send a [`TopologyDescription`].
        pub topology_description_required: bool [1..],
        /// The version of `partitions_by_user_endpoint`.
        pub endpoint_information_epoch: i32,
        /// The routes for interactive queries. They can be large, so waiting responses refer to one copy.
        pub partitions_by_user_endpoint: Option<Arc<Vec<EndpointToPartitions>>>,
    }

    /// A condition of a group or a member that does not fail the heartbeat.
    pub struct Status {
        /// One of the constants of this type.
        pub status_code: i8,
        /// The text that the client logs. Clients cannot decode more than 32,767 bytes.
        pub status_detail: String,
    }

    /// The input partitions of the tasks at an endpoint.
    pub struct EndpointToPartitions {
        /// The endpoint.
        pub user_endpoint: Endpoint,
        /// The inputs of its active tasks.
        pub active_partitions: Vec<TopicPartitions>,
        /// The inputs of its other tasks.
        pub standby_partitions: Vec<TopicPartitions>,
    }

    /// Some partitions of one topic.
    pub struct TopicPartitions {
        /// The topic's name.
        pub topic: String,
        /// The indexes of the partitions.
        pub partitions: Vec<i32>,
    }

    /// A request for the topologies and members of groups.
    pub struct StreamsGroupDescribeRequest {
        /// The groups.
        pub group_ids: Vec<String>,
        /// Whether to return the caller's permissions.
        pub include_authorized_operations: bool,
        /// Whether to return each [`TopologyDescription`].
        pub include_topology_description: bool [1..],
    }

    /// The topologies and members of groups.
    pub struct StreamsGroupDescribeResponse {
        /// How long the client must wait because of a quota.
        pub throttle_time_ms: i32,
        /// The requested groups.
        pub groups: Vec<DescribedGroup>,
    }

    /// A group, or the reason why it cannot be described.
    pub struct DescribedGroup {
        /// The error, or 0.
        pub error_code: i16,
        /// The reason for the error.
        pub error_message: Option<String>,
        /// The id from the request.
        pub group_id: String,
        /// The state, such as `NotReady`.
        pub group_state: String,
        /// The group's epoch.
        pub group_epoch: i32,
        /// The epoch of the target assignment.
        pub assignment_epoch: i32,
        /// The group's topology.
        pub topology: Option<DescribedTopology>,
        /// Its members.
        pub members: Vec<DescribedMember>,
        /// A bit for each permission of the caller, if they were requested.
        pub authorized_operations: i32 = i32::MIN,
        /// This is always `None`.
        pub topology_description: Option<TopologyDescription> [1..],
        /// 0 if no description was requested, and otherwise [`TopologyDescription::NOT_STORED`].
        pub topology_description_status: i8 [1..],
        /// The assignor of the next target assignment (KIP-1357).
        pub assignor_name: Option<String> [1..],
    }

    /// A [`Topology`] with the partition counts that the broker has derived.
    pub struct DescribedTopology {
        /// The application's version of the topology.
        pub epoch: i32,
        /// Its parts.
        pub subtopologies: Option<Vec<DescribedSubtopology>>,
    }

    /// The topics of a [`Subtopology`].
    pub struct DescribedSubtopology {
        /// The name by which tasks refer to it.
        pub subtopology_id: String,
        /// The user's topics that it reads.
        pub source_topics: Vec<String>,
        /// The repartition topics that it writes.
        pub repartition_sink_topics: Vec<String>,
        /// The changelogs of its stores.
        pub state_changelog_topics: Vec<TopicInfo>,
        /// The repartition topics that it reads.
        pub repartition_source_topics: Vec<TopicInfo>,
    }

    /// A member, with the latest values from its heartbeats.
    pub struct DescribedMember {
        /// Its id.
        pub member_id: String,
        /// Its epoch.
        pub member_epoch: i32,
        /// The id of a static member.
        pub instance_id: Option<String>,
        /// Its rack.
        pub rack_id: Option<String>,
        /// The client id of its requests.
        pub client_id: String,
        /// The address of its connection.
        pub client_host: String,
        /// The epoch of the topology with which it has joined.
        pub topology_epoch: i32,
        /// Its process.
        pub process_id: String,
        /// The `application.server`.
        pub user_endpoint: Option<Endpoint>,
        /// The `client.tag.*` settings.
        pub client_tags: Vec<KeyValue>,
        /// The positions of the local state in the changelogs.
        pub task_offsets: Vec<TaskOffset>,
        /// The ends of those changelogs.
        pub task_end_offsets: Vec<TaskOffset>,
        /// The tasks that it has now.
        pub assignment: Assignment,
        /// The tasks that it will have after the rebalance.
        pub target_assignment: Assignment,
        /// Whether it uses the classic protocol.
        pub is_classic: bool,
    }

    /// The tasks of a member.
    pub struct Assignment {
        /// The tasks that process records.
        pub active_tasks: Vec<TaskIds>,
        /// The tasks that keep a copy of the state.
        pub standby_tasks: Vec<TaskIds>,
        /// The tasks that restore the state before they become active.
        pub warmup_tasks: Vec<TaskIds>,
    }
}

impl Status {
    /// The member's topology is older than the group's.
    pub const STALE_TOPOLOGY: i8 = 0;
    /// A source topic does not exist.
    pub const MISSING_SOURCE_TOPICS: i8 = 1;
    /// A topic has the wrong number of partitions.
    pub const INCORRECTLY_PARTITIONED_TOPICS: i8 = 2;
    /// A changelog or a repartition topic does not exist yet.
    pub const MISSING_INTERNAL_TOPICS: i8 = 3;
    /// A member has asked all members to stop.
    pub const SHUTDOWN_APPLICATION: i8 = 4;
    /// The group waits before it computes the next target assignment.
    pub const ASSIGNMENT_DELAYED: i8 = 5;
}

/// The processors of a topology (KIP-1331). The type has no values: our broker stores no descriptions, and
/// our client requests none.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TopologyDescription {}

impl TopologyDescription {
    /// The status of a description that was requested, but that the broker does not have.
    pub const NOT_STORED: i8 = 1;
}

impl Structure for TopologyDescription {}

impl Wire for TopologyDescription {
    fn read_from(_: &mut impl ByteBuf, _: i16) -> Read<Self> {
        Err(Malformed::of("topology descriptions are not supported"))
    }

    fn write_to(&self, _: &mut Output<'_>, _: i16) {
        match *self {}
    }
}

#[cfg(test)]
mod tests;
