//! Responses of a shard.

use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::messages::streams::{self as wire, StreamsGroupHeartbeatResponse, TopicInfo};

use super::assignment::Assignment;
use super::client::Client;
use super::ids::{GroupId, InstanceId, MemberId, Text};
use super::records::modern::Subscription;
pub use super::rejection::Rejection;
use super::request::ByTopic;
use super::share::administer::ShareOffset;
use super::share::request::ShareResponse;
use super::streams::topology::Topology;

/// The response to a [`GroupRequest`](super::request::GroupRequest).
#[derive(Clone, Debug, PartialEq)]
pub enum GroupResponse {
    /// The whole request failed. The handler puts the error code where the API has one: at the top level, or
    /// at each partition of the request.
    Failed(ErrorCode),
    Join(JoinResponse),
    Sync(SyncResponse),
    Heartbeat,
    ModernHeartbeat(HeartbeatResponse),
    /// The response to a StreamsGroupHeartbeat, and the internal topics that the caller must now create.
    StreamsHeartbeat(Box<StreamsGroupHeartbeatResponse>, Vec<TopicInfo>),
    /// The same request must be sent again with the topics that these patterns match.
    ResolvePatterns(Vec<Text>),
    /// Like [`Failed`](Self::Failed), with a message for the client.
    Rejected(Rejection),
    /// The result for each member, in the order of the request.
    Leave(Vec<LeftMember>),
    /// The result for each partition, in the order of the request.
    OffsetCommit(Vec<ByTopic<ErrorCode>>),
    /// The partitions in the order of the request, or all of them by name.
    OffsetFetch(Vec<ByTopic<FetchedOffset>>),
    /// The offsets of a transaction are committed or dropped.
    TransactionEnded,
    Describe(DescribedGroup),
    DescribeModern(DescribedModern),
    /// The caller completes the description with
    /// [`describe_topology`](super::streams_group::describe_topology).
    DescribeStreams(Box<wire::DescribedGroup>, Option<Arc<Topology>>),
    /// How many records were redriven.
    ShareGroupAltered(u64),
    /// The progress of a share group in each partition.
    ShareOffsets(Vec<ShareOffset>),
    /// The records that a member of a share group has acquired.
    Share(ShareResponse),
    /// The response to DeleteGroups.
    Delete,
    /// The result for each partition, in the order of the request.
    OffsetDelete(Vec<ByTopic<ErrorCode>>),
}

/// The result of a request: a response now, none yet, or an error for the whole request.
pub(crate) type Outcome = Result<Option<GroupResponse>, ErrorCode>;

/// The response to a ConsumerGroupHeartbeat or ShareGroupHeartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatResponse {
    pub member_id: MemberId,
    pub epoch: i32,
    /// When the next heartbeat is due.
    pub interval_ms: i32,
    /// The member's partitions. `None` if they have not changed.
    pub assignment: Option<Assignment>,
}

/// The response to a JoinGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinResponse {
    pub error: ErrorCode,
    /// -1 if the member could not join.
    pub generation: i32,
    /// The type of protocols of the group.
    pub protocol_type: Option<Text>,
    /// The chosen protocol.
    pub protocol: Option<Text>,
    /// The leader of the group; empty for none.
    pub leader: MemberId,
    /// Whether the leader must keep the existing assignment (KIP-814).
    pub skip_assignment: bool,
    pub member_id: MemberId,
    /// The members, sorted by id; only sent to the leader.
    pub members: Vec<JoinedMember>,
}

impl JoinResponse {
    /// An error response, which repeats the member id.
    pub fn rejected(member_id: MemberId, error: ErrorCode) -> Self {
        Self {
            error,
            generation: -1,
            protocol_type: None,
            protocol: None,
            leader: MemberId::default(),
            skip_assignment: false,
            member_id,
            members: Vec::new(),
        }
    }
}

/// A member, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    pub member_id: MemberId,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<InstanceId>,
    /// The member's metadata for the chosen protocol.
    pub metadata: Bytes,
}

/// The response to a SyncGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncResponse {
    /// The type of protocols of the group.
    pub protocol_type: Option<Text>,
    /// The chosen protocol.
    pub protocol: Option<Text>,
    /// The member's assignment; empty if the leader left the member out.
    pub assignment: Bytes,
}

/// The result for one member of a LeaveGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftMember {
    /// As in the request.
    pub member_id: MemberId,
    /// As in the request.
    pub instance_id: Option<InstanceId>,
    /// The reason if the member could not leave.
    pub error: ErrorCode,
}

/// One offset of an OffsetFetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedOffset {
    /// The committed offset, or [`Offset::NONE`].
    pub offset: Offset,
    /// The leader epoch that was committed with it, or [`LeaderEpoch::NONE`].
    pub leader_epoch: LeaderEpoch,
    /// The metadata that was committed with it.
    pub metadata: Text,
    /// `UNSTABLE_OFFSET_COMMIT` if an open transaction includes an offset of the partition, and the request
    /// wants to know (KIP-447).
    pub error: ErrorCode,
}

impl FetchedOffset {
    /// The result for a partition without a committed offset. That is not an error.
    pub fn none() -> Self {
        Self {
            offset: Offset::NONE,
            leader_epoch: LeaderEpoch::NONE,
            metadata: Text::default(),
            error: ErrorCode::None,
        }
    }

    /// The result for a partition whose offset is not decided.
    pub fn unstable() -> Self {
        Self { error: ErrorCode::UnstableOffsetCommit, ..Self::none() }
    }
}

/// The response to DescribeGroups for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedGroup {
    /// `GROUP_ID_NOT_FOUND` or none.
    pub error: ErrorCode,
    /// Only set if there is an error.
    pub error_message: Option<String>,
    pub group_id: GroupId,
    /// Kafka's name; `Dead` if the group does not exist.
    pub state: &'static str,
    /// Empty if the group has none yet.
    pub protocol_type: Text,
    /// The chosen protocol if the group is stable, otherwise empty.
    pub protocol: Text,
    /// Sorted by id.
    pub members: Vec<DescribedMember>,
}

/// A member of a [`DescribedGroup`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedMember {
    pub member_id: MemberId,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<InstanceId>,
    pub client: Client,
    /// The member's metadata for the chosen protocol if the group is stable, otherwise empty.
    pub metadata: Bytes,
    pub assignment: Bytes,
}

/// The response to ConsumerGroupDescribe or ShareGroupDescribe for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedModern {
    /// Kafka's name.
    pub state: &'static str,
    pub epoch: i32,
    pub target_epoch: i32,
    pub assignor: &'static str,
    /// Sorted by id.
    pub members: Vec<ModernMember>,
}

/// A member of a [`DescribedModern`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModernMember {
    pub member_id: MemberId,
    pub epoch: i32,
    pub subscription: Arc<Subscription>,
    pub assignment: Assignment,
    pub target: Arc<Assignment>,
}

/// One group of a ListGroups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedGroup {
    pub group_id: GroupId,
    /// Empty if the group has none yet.
    pub protocol_type: Text,
    /// Kafka's name.
    pub state: &'static str,
    /// `classic`, `consumer`, `share` or `streams`.
    pub group_type: &'static str,
}
