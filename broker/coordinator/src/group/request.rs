//! Requests to a shard, independent of the wire format. Everything is copied out of the frame. Of the API
//! version, only the flags remain that change the meaning of a request.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use vltava_metadata::MetadataImage;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{
    LeaderEpoch, Offset, PartitionIndex, ProducerId, Timestamp, TopicId, TopicName,
};
use vltava_protocol::record::TransactionResult;

use super::assignment::Assignment;
use super::client::{Client, Protocol};
use super::ids::{InstanceId, MemberId, TEXT_BYTES_MAX, Text};
use super::kind::Kind;
use super::share::administer::ShareChange;
use super::share::request::ShareRequest;
use super::share::settings::ShareSettings;
use super::streams::member::StreamsHeartbeat;

/// A request to the coordinator of a group. The group id is passed separately, because authorization needs
/// it.
///
/// An API that names several groups (DescribeGroups, DeleteGroups, OffsetFetch from version 8) becomes one
/// request per group, since they may live in different shards.
#[derive(Clone, Debug)]
pub enum GroupRequest {
    /// JoinGroup.
    Join(JoinRequest),
    /// SyncGroup.
    Sync(SyncRequest),
    Heartbeat(HeartbeatRequest),
    /// ConsumerGroupHeartbeat or ShareGroupHeartbeat.
    ModernHeartbeat(Box<ModernHeartbeat>),
    /// StreamsGroupHeartbeat.
    StreamsHeartbeat(Box<StreamsHeartbeat>),
    /// The reason why the internal topics of a streams group could not be created. The response is
    /// [`Heartbeat`](super::GroupResponse::Heartbeat).
    StreamsTopicsFailed(String),
    /// LeaveGroup. Versions before 3 name one member.
    Leave(Vec<LeavingMember>),
    OffsetCommit(OffsetCommitRequest),
    OffsetFetch(OffsetFetchRequest),
    /// TxnOffsetCommit.
    CommitInTransaction(TransactionalCommit),
    /// The decision on a transaction. Concerns all groups of the partition, so the group id is empty.
    EndTransaction(EndedTransaction),
    /// DescribeGroups.
    Describe {
        /// Whether the result for a group that does not exist is `GROUP_ID_NOT_FOUND` (version 6 and later)
        /// or a group in state `Dead`.
        knows_group_id_not_found: bool,
    },
    /// ShareFetch or ShareAcknowledge, from the leader of the partitions, and the settings of the group.
    Share(Box<(ShareRequest, ShareSettings)>),
    /// AlterShareGroupOffsets or DeleteShareGroupOffsets.
    AlterShareGroup(ShareChange),
    /// DescribeShareGroupOffsets.
    DescribeShareOffsets,
    /// ConsumerGroupDescribe, ShareGroupDescribe or StreamsGroupDescribe.
    DescribeModern(Kind),
    /// DeleteGroups.
    Delete,
    OffsetDelete(Vec<ByTopic<()>>),
}

/// JoinGroup.
#[derive(Clone, Debug)]
pub struct JoinRequest {
    /// Empty if the member has no id yet.
    pub member_id: MemberId,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<InstanceId>,
    pub client: Client,
    /// How long the member may go without a heartbeat.
    pub session_timeout_ms: i32,
    /// How long a rebalance waits for the member. Version 0 has no such field and uses the session timeout.
    pub rebalance_timeout_ms: i32,
    /// `consumer`, `connect` or another type of protocols.
    pub protocol_type: Text,
    /// In order of preference.
    pub protocols: Vec<Protocol>,
    /// The client's reason for joining (version 8).
    pub reason: Option<String>,
    /// Whether a member without an id must first get one and join again with it (version 4 and later,
    /// KIP-394).
    pub requires_member_id: bool,
    /// Whether the client understands a leader's instruction to skip the assignment (version 9 and later,
    /// KIP-814).
    pub can_skip_assignment: bool,
    /// For a consumer group, whose assignment the coordinator computes.
    pub metadata: Arc<MetadataImage>,
}

/// SyncGroup.
#[derive(Clone, Debug)]
pub struct SyncRequest {
    pub member_id: MemberId,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<InstanceId>,
    pub generation: i32,
    /// The protocol type that the member expects the group to have (version 5, KIP-559).
    pub protocol_type: Option<Text>,
    /// The protocol that the member expects to be chosen.
    pub protocol: Option<Text>,
    /// The assignment of each member; only sent by the leader.
    pub assignments: Vec<(MemberId, Bytes)>,
}

#[derive(Clone, Debug)]
pub struct HeartbeatRequest {
    pub member_id: MemberId,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<InstanceId>,
    pub generation: i32,
}

/// The epoch with which a member leaves.
pub const LEAVE: i32 = -1;
/// The epoch with which a static member leaves for a short time. It keeps its partitions.
pub const LEAVE_STATIC: i32 = -2;

/// ConsumerGroupHeartbeat or ShareGroupHeartbeat. A field that is `None` has not changed.
#[derive(Clone, Debug)]
pub struct ModernHeartbeat {
    pub kind: Kind,
    /// Chosen by the client. Empty only in version 0 of ConsumerGroupHeartbeat.
    pub member_id: MemberId,
    /// 0 to join, [`LEAVE`] or [`LEAVE_STATIC`] to leave.
    pub epoch: i32,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<InstanceId>,
    pub rack: Option<Text>,
    pub client: Client,
    pub rebalance_timeout_ms: Option<i32>,
    pub topics: Option<BTreeSet<TopicName>>,
    /// A regular expression for more topics; empty for none.
    pub pattern: Option<Text>,
    pub assignor: Option<Text>,
    /// The partitions that the member reads now.
    pub owned: Option<Assignment>,
    /// The topics of all patterns that the coordinator has
    /// [requested](super::GroupResponse::ResolvePatterns).
    pub resolved: Vec<(Text, BTreeSet<TopicName>)>,
    pub metadata: Arc<MetadataImage>,
}

/// A member that leaves or is removed.
#[derive(Clone, Debug)]
pub struct LeavingMember {
    /// Empty if a static member is named by its instance id alone.
    pub member_id: MemberId,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<InstanceId>,
    /// The client's reason for leaving (version 5, KIP-800).
    pub reason: Option<String>,
}

#[derive(Clone, Debug)]
pub struct OffsetCommitRequest {
    /// Empty if the client is not a member of the group.
    pub member_id: MemberId,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<InstanceId>,
    /// Negative if the client is not a member of the group.
    pub generation: i32,
    /// How long the offsets are kept (versions 2 to 4); `None` for the broker's retention.
    pub retention_ms: Option<i64>,
    /// Whether the error for a generation of a group that does not exist is `GROUP_ID_NOT_FOUND` or
    /// `ILLEGAL_GENERATION`. Clients know the former, and `STALE_MEMBER_EPOCH`, from OffsetCommit 9 and
    /// TxnOffsetCommit 6 on.
    pub knows_group_id_not_found: bool,
    /// The offsets, only for topics that exist. They include the topic ids: Kafka 4.3 stores those in any
    /// version of the request.
    pub topics: Vec<ByTopic<OffsetToCommit>>,
    /// Whether members must join again, so that they continue from these offsets. Only from outside.
    pub restarts_members: bool,
}

/// TxnOffsetCommit.
#[derive(Clone, Debug)]
pub struct TransactionalCommit {
    pub producer: ProducerId,
    /// The start of the transaction, according to its coordinator.
    pub started: Timestamp,
    pub commit: OffsetCommitRequest,
}

/// A transaction that may include offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndedTransaction {
    pub producer: ProducerId,
    /// The start of the transaction. `None` if an operator ends whatever is open.
    pub started: Option<Timestamp>,
    pub result: TransactionResult,
}

/// One offset of an [`OffsetCommitRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetToCommit {
    /// The offset of the next record to read.
    pub offset: Offset,
    /// The leader epoch of the last record read, or [`LeaderEpoch::NONE`].
    pub leader_epoch: LeaderEpoch,
    /// Metadata that the client stores with the offset; empty if null.
    pub metadata: Text,
    /// Where the partition's log starts now; 0 if that is unknown.
    pub log_start_offset: Offset,
}

/// A value for each of several partitions of a topic, in the order of the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ByTopic<T> {
    pub name: TopicName,
    /// [`TopicId::ZERO`] if the id is unknown or irrelevant.
    pub topic_id: TopicId,
    pub partitions: Vec<(PartitionIndex, T)>,
}

#[derive(Clone, Debug)]
pub struct OffsetFetchRequest {
    /// The partitions to return, or `None` for all that have an offset. If a topic id is given, offsets that
    /// were committed for an earlier topic of the same name are not returned.
    pub topics: Option<Vec<ByTopic<()>>>,
    /// Whether to wait until uncommitted offsets are committed (KIP-447).
    pub require_stable: bool,
    /// The member that asks, and its epoch, if it belongs to a consumer group (version 9 and later).
    pub member: Option<(MemberId, i32)>,
}

/// The filter of a ListGroups request.
#[derive(Clone, Debug, Default)]
pub struct ListFilter {
    /// Only groups in these states (version 4).
    pub states: NameFilter,
    /// Only groups of these types (version 5).
    pub types: NameFilter,
}

/// A set of names in which case does not matter. An empty one allows all names.
#[derive(Clone, Debug, Default)]
pub struct NameFilter(BTreeSet<String>);

impl NameFilter {
    pub fn new(names: &[impl Deref<Target = str>]) -> Self {
        Self(names.iter().map(|name| name.trim().to_ascii_lowercase()).collect())
    }

    pub(crate) fn allows(&self, name: &str) -> bool {
        self.0.is_empty() || self.0.contains(&name.to_ascii_lowercase())
    }
}

impl GroupRequest {
    /// Rejects invalid ids: an empty group id if the API forbids it
    /// (`GroupCoordinatorService.isGroupIdNotEmpty`), and strings too long for a record, which Kafka already
    /// rejects when it parses the request.
    pub(crate) fn check(&self, group_id: &str) -> Result<(), ErrorCode> {
        // Clients from before group ids were required store their offsets under the empty id.
        let may_be_empty = matches!(
            self,
            Self::OffsetCommit(_)
                | Self::OffsetFetch(_)
                | Self::EndTransaction(_)
                | Self::Describe { .. }
                | Self::DescribeModern(_)
                | Self::Delete
                // It has an error of its own.
                | Self::ModernHeartbeat(_)
        );
        if group_id.is_empty() && !may_be_empty || group_id.len() > TEXT_BYTES_MAX {
            return Err(ErrorCode::InvalidGroupId);
        }
        let fits = match self {
            Self::Join(join) => join.texts().all(|text| text.len() <= TEXT_BYTES_MAX),
            _ => true,
        };
        if fits { Ok(()) } else { Err(ErrorCode::InvalidRequest) }
    }
}

impl JoinRequest {
    /// The strings of the request that may end up in a record.
    fn texts(&self) -> impl Iterator<Item = &str> {
        let fixed = [&*self.protocol_type, &*self.client.id, &*self.client.host, &*self.member_id];
        let protocols = self.protocols.iter().map(|protocol| &*protocol.name);
        fixed.into_iter().chain(self.instance_id.as_deref()).chain(protocols)
    }
}
