//! The controller's errors, with the codes and messages of Kafka's controller.
//!
//! The messages are part of the protocol: admin tools print them, and scripts parse them.

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{
    InvalidTopicName, METADATA_TOPIC, NodeId, PartitionIndex, TopicId, TopicName,
};

use crate::config::ConfigError;
use crate::limits::Exceeded;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ControlError {
    /// The topic name is invalid.
    #[error("{}", InvalidName(.0, .1))]
    Name(String, InvalidTopicName),
    /// The name is the same as another topic's in metrics.
    #[error("Topic '{name}' collides with existing topic: {existing}")]
    Collides {
        name: String,
        /// The other topic.
        existing: TopicName,
    },
    /// The topic already exists.
    #[error("Topic '{0}' already exists.")]
    Exists(String),
    /// The name is reserved for the metadata log.
    #[error("Creation of internal topic {METADATA_TOPIC} is prohibited.")]
    Reserved,
    /// The request names one topic more than once.
    #[error("Duplicate topic name.")]
    Duplicate(String),
    /// The request gives one topic's id more than once.
    #[error("Duplicate topic id.")]
    DuplicateId(TopicId),
    /// The request names a topic whose id it gives as well.
    #[error("The provided topic name maps to an ID that was already supplied.")]
    NameAndId(TopicId),
    /// The number of partitions is not positive.
    #[error("Number of partitions was set to an invalid non-positive value.")]
    Partitions(i32),
    /// More partitions than one request may create.
    #[error("Excessively large number of partitions per request.")]
    TooManyPartitions(usize),
    /// More partitions than one request may add.
    #[error("Excessively large number of additional partitions per request.")]
    TooManyAdded,
    /// The topic already has this number of partitions.
    #[error("Topic already has {0} partition(s).")]
    HasPartitions(usize),
    /// The number of partitions would decrease.
    #[error(
        "The topic {name} currently has {has} partition(s); {wanted} would not be an increase."
    )]
    Fewer {
        name: String,
        /// The current number of partitions.
        has: usize,
        /// The requested number of partitions.
        wanted: i32,
    },
    /// The number of partitions of an internal topic is not for clients to change.
    #[error(
        "Partitions cannot be added to the internal topic {0}: its keys would move to other \
         partitions, and their state would be lost."
    )]
    InternalPartitions(String),
    /// The number of manual assignments differs from the number of new partitions.
    #[error(
        "Attempted to add {additional} additional partition(s), but only {given} assignment(s) \
         were specified."
    )]
    AssignmentCount {
        /// The number of partitions to add.
        additional: usize,
        /// The number of assignments in the request.
        given: usize,
    },
    /// The replication factor is not positive.
    #[error("Replication factor must be larger than 0, or -1 to use the default value.")]
    ReplicationFactor(i32),
    /// There are fewer nodes than replicas.
    #[error(
        "Unable to replicate the partition {wanted} time(s): The target replication factor of \
         {wanted} cannot be reached because only {brokers} broker(s) are registered or some \
         brokers have all their log directories cordoned."
    )]
    TooFewBrokers {
        /// The requested replication factor.
        wanted: i32,
        /// The number of nodes.
        brokers: usize,
    },
    /// The request has both a manual assignment and a count.
    #[error("A manual partition assignment was specified, but {0} was not set to -1.")]
    AssignmentAndCount(&'static str),
    /// A manual assignment is invalid.
    #[error("{0}")]
    Assignment(#[from] AssignmentError),
    /// The configuration of a topic or group is invalid.
    #[error("{0}")]
    Config(#[from] ConfigError),
    /// The configuration of a broker is invalid. The error code differs from that for topics (KAFKA-13609).
    #[error("{0}")]
    BrokerConfig(ConfigError),
    /// The operation does not apply to the key's type.
    #[error("{0}")]
    ConfigOperation(String),
    /// The request contradicts itself, or names something that cannot exist.
    #[error("{0}")]
    Request(String),
    /// The configuration of the resource would be too large.
    #[error("the configuration of one resource must not exceed {0} bytes")]
    ConfigTooLarge(usize),
    /// More resources than one request may change.
    #[error("Unable to perform excessively large batch operation.")]
    TooManyResources,
    /// The topic whose configuration should change does not exist.
    #[error("The topic '{0}' does not exist.")]
    NoTopicToConfigure(String),
    /// No topic of this name.
    #[error("This server does not host this topic-partition.")]
    UnknownName(String),
    /// No topic with this id.
    #[error("This server does not host this topic ID.")]
    UnknownId(TopicId),
    /// Topic deletion is disabled on this broker.
    #[error("Topic deletion is disabled.")]
    DeletionDisabled,
    /// The topic of the schema registry is in use.
    #[error(
        "_schemas holds the schemas without which records cannot be read. It can only be deleted \
         with schema.registry=follow."
    )]
    RegistryLeads,
    /// The topic of the schema registry would have several partitions.
    #[error("_schemas must have exactly one partition.")]
    RegistryPartitions,
    /// The topic whose partitions should move does not exist.
    #[error("Unable to find a topic named {0}.")]
    NoTopicToMove(String),
    /// The topic has no such partition.
    #[error("Unable to find partition {0}:{1}.")]
    NoPartitionToMove(String, PartitionIndex),
    /// There is no reassignment to cancel.
    #[error("No partition reassignment is in progress.")]
    NotMoving,
    /// There is no such node.
    #[error("Broker ID {0} is not currently registered")]
    NoNode(NodeId),
    /// A new node uses the id of a live node.
    #[error("node {0} is already running at {1}: choose another id")]
    IdTaken(NodeId, String),
    /// A new node uses the id of a node that was live a moment ago.
    #[error(
        "node {0} was recently running at {1}, and its id stays reserved for a minute: if that \
         node is permanently gone, retry later"
    )]
    IdKept(NodeId, String),
    /// A node with an empty directory would replace one that may have the last copy of `count` partitions.
    #[error(
        "node {node} has an empty data directory, and its previous one may have the last copy of partitions \
         without a leader ({count}, such as {first}): start all nodes with their disks, and check that \
         their volumes are mounted. Only if the disk is lost permanently, leave node {node} running, and \
         run `vltava cluster recover` with the address of node {member}"
    )]
    DiskNeeded { node: NodeId, first: String, count: usize, member: NodeId },
    /// A node with an empty directory waits for the verification of the other replica of `count` partitions.
    #[error(
        "node {node} has an empty data directory, and waits until the other replicas of its partitions \
         ({count}, such as {first}) have verified their records: check that its volume is mounted, and keep \
         all nodes running. If the wait does not end, run `vltava doctor`"
    )]
    PartnersUnverified { node: NodeId, first: String, count: usize },
    /// The node still has replicas.
    #[error("node {node} still has {held} replica{}: move its partitions first", if *held == 1 { "" } else { "s" })]
    HasReplicas { node: NodeId, held: usize },
    /// The removal of the node has begun, but the metadata quorum may still depend on it.
    #[error(
        "node {0} has not left the metadata quorum yet: keep it running, check that the other nodes are up, \
         and repeat the removal. If another node is lost permanently, remove that one too"
    )]
    StillInQuorum(NodeId),
    /// Another node has a longer metadata log and should be used for the recovery.
    #[error("node {0} has a longer metadata log: run the command on that node")]
    MetadataBehind(NodeId),
    /// A live node has not said how long its metadata log is.
    #[error(
        "node {0} is running and may have a longer metadata log, but does not respond: wait until it is \
         ready, or stop it if its metadata is lost"
    )]
    MetadataUnreported(NodeId),
    /// A recovery would abandon a node that other nodes still reach.
    #[error("node {0} is running, and only the link to it is down: repair the network instead")]
    LinkDown(NodeId),
    /// A recovery would abandon a replica that may have the longest log.
    #[error(
        "nothing was recovered, because node {node} is running, and its replica of {partition} is not in \
         service, but may have more records than the others: wait until that node is ready. If the replica \
         is damaged, start all nodes with their disks, so that they repair it. Only if the partition still \
         has no leader, `vltava cluster recover` shows what can be recovered"
    )]
    ReplicaUnreported { node: NodeId, partition: String },
    /// The plan that an operator has accepted is no longer the one that a recovery would execute.
    #[error(
        "the replicas have changed since the plan was made: run the command without --accept-loss to see \
         the current plan"
    )]
    PlanChanged,
    /// The change must wait for a later phase of a restore.
    #[error(
        "the cluster is being restored: try again when `vltava restore status` shows that it is ready"
    )]
    Restoring,
    /// All producer ids are used up.
    #[error("there are no producer ids left")]
    NoProducerIds,
    /// A user or a rule cannot be changed like this.
    #[error("{1}")]
    User(ErrorCode, String),
    /// A statement cannot be created, changed or dropped.
    #[error("{0}")]
    Statement(super::statements::StatementRejection),
    /// A view or a table cannot be created, changed or dropped, or a view prevents the change of a topic.
    #[error("{0}")]
    View(super::views::ViewRejection),
    /// A worker cannot be created, replaced or deleted.
    #[error("{0}")]
    Worker(super::workers::WorkerRejection),
    /// The cluster version cannot be changed, or a node does not support it.
    #[error("{0}")]
    Version(#[from] super::version::VersionRejection),
    /// The change would exceed a limit of its user, or of the cluster.
    #[error("{0}")]
    Limit(#[from] Exceeded),
    /// The caller lacks the permission for this change.
    #[error("not authorized to make this change")]
    Denied(ErrorCode),
    /// Group 0 has no leader, or its leader has failed. The change may take effect nevertheless.
    #[error("the metadata log has not confirmed the change: {0}")]
    Log(ErrorCode),
    /// The change was not complete within the client's timeout.
    #[error("the request timed out before the change was confirmed")]
    TimedOut,
    /// The records of the change contradict the current metadata.
    #[error("the change conflicts with the cluster's metadata: {0}")]
    InvalidRecord(String),
    /// The node can no longer follow the metadata log.
    #[error("this node cannot apply the metadata log: {0}")]
    Follow(String),
}

/// An error in a manual assignment.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AssignmentError {
    /// A partition is assigned more than once.
    #[error("Found multiple manual partition assignments for partition {0}")]
    Twice(PartitionIndex),
    /// The partitions are not 0, 1, 2, ...
    #[error("partitions should be a consecutive 0-based integer sequence")]
    Gap,
    /// A partition has no replica.
    #[error("The manual partition assignment includes an empty replica list.")]
    Empty,
    /// A partition has the same node twice.
    #[error("The manual partition assignment includes the broker {0} more than once.")]
    Repeated(NodeId),
    /// A node does not exist.
    #[error(
        "The manual partition assignment includes broker {0}, but no such broker is registered."
    )]
    NoBroker(NodeId),
    /// A new partition is not on the nodes of its placement group.
    #[error(
        "The manual assignment of partition {0} differs from that of the topics that are placed with \
         it (placement.follows). Omit the assignment, and reassign the partition afterwards."
    )]
    OtherThanGroup(PartitionIndex),
    /// Partitions have different numbers of replicas.
    #[error(
        "The manual partition assignment includes a partition with {got} replica(s), but this is \
         not consistent with previous partitions, which have {expected} replica(s)."
    )]
    Uneven {
        got: usize,
        /// The number of replicas of the partitions before it.
        expected: usize,
    },
}

impl ControlError {
    /// The Kafka error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Name(..) | Self::Collides { .. } | Self::InternalPartitions(_) => {
                ErrorCode::InvalidTopicException
            }
            Self::Exists(_) => ErrorCode::TopicAlreadyExists,
            Self::Reserved
            | Self::Duplicate(_)
            | Self::DuplicateId(_)
            | Self::NameAndId(_)
            | Self::AssignmentAndCount(_)
            | Self::BrokerConfig(_)
            | Self::HasReplicas { .. }
            | Self::MetadataBehind(_)
            | Self::LinkDown(_)
            | Self::Statement(_)
            | Self::Worker(_)
            | Self::Request(_) => ErrorCode::InvalidRequest,
            Self::Partitions(_) | Self::HasPartitions(_) | Self::Fewer { .. } => {
                ErrorCode::InvalidPartitions
            }
            Self::TooManyPartitions(_) | Self::TooManyAdded | Self::TooManyResources => {
                ErrorCode::PolicyViolation
            }
            Self::ReplicationFactor(_) | Self::TooFewBrokers { .. } => {
                ErrorCode::InvalidReplicationFactor
            }
            Self::Assignment(_) | Self::AssignmentCount { .. } => {
                ErrorCode::InvalidReplicaAssignment
            }
            Self::Config(_) | Self::ConfigOperation(_) | Self::ConfigTooLarge(_) => {
                ErrorCode::InvalidConfig
            }
            Self::UnknownName(_)
            | Self::NoTopicToConfigure(_)
            | Self::NoTopicToMove(_)
            | Self::NoPartitionToMove(..) => ErrorCode::UnknownTopicOrPartition,
            Self::UnknownId(_) => ErrorCode::UnknownTopicId,
            Self::NotMoving => ErrorCode::NoReassignmentInProgress,
            Self::NoNode(_) => ErrorCode::BrokerIdNotRegistered,
            Self::RegistryLeads | Self::Limit(_) | Self::View(_) => ErrorCode::PolicyViolation,
            Self::RegistryPartitions => ErrorCode::InvalidPartitions,
            Self::DeletionDisabled => ErrorCode::TopicDeletionDisabled,
            Self::NoProducerIds | Self::Follow(_) => ErrorCode::UnknownServerError,
            Self::Version(rejection) => rejection.code(),
            Self::IdTaken(..) => ErrorCode::DuplicateBrokerRegistration,
            Self::IdKept(..) | Self::DiskNeeded { .. } | Self::PartnersUnverified { .. } => {
                ErrorCode::BrokerNotAvailable
            }
            Self::ReplicaUnreported { .. } | Self::MetadataUnreported(_) | Self::PlanChanged => {
                ErrorCode::ReplicaNotAvailable
            }
            Self::Restoring => ErrorCode::LeaderNotAvailable,
            Self::InvalidRecord(_) => ErrorCode::InvalidRecord,
            Self::TimedOut | Self::StillInQuorum(_) => ErrorCode::RequestTimedOut,
            Self::Denied(code) | Self::Log(code) | Self::User(code, _) => *code,
        }
    }

    /// The error message for the response. Kafka has none for a timeout or for its own faults.
    pub fn message(&self) -> Option<String> {
        match self {
            Self::TimedOut => None,
            other => Some(other.to_string()),
        }
    }

    /// An invalid topic name.
    pub fn name(name: &str, error: InvalidTopicName) -> Self {
        Self::Name(name.to_owned(), error)
    }
}

/// Kafka's message for an invalid topic name (`Topic.validate`).
#[derive(Debug)]
pub struct InvalidName<'a>(pub &'a str, pub &'a InvalidTopicName);

impl std::fmt::Display for InvalidName<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self(name, error) = self;
        f.write_str("Topic name is invalid: ")?;
        match error {
            InvalidTopicName::Empty => f.write_str("the empty string is not allowed"),
            InvalidTopicName::Dots => write!(f, "'{name}' is not allowed"),
            InvalidTopicName::TooLong(_) => {
                let most = vltava_protocol::ids::TOPIC_NAME_BYTES_MAX;
                write!(f, "the length of '{name}' is longer than the max allowed length {most}")
            }
            InvalidTopicName::Character(_) => write!(
                f,
                "'{name}' contains one or more characters other than ASCII alphanumerics, '.', \
                 '_' and '-'"
            ),
        }
    }
}
