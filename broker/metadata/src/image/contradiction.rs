//! The error of a record that does not fit the image.

use vltava_protocol::ids::TopicId;

use crate::ClusterVersion;

/// The reason why a record cannot be applied: the log contradicts itself. The node must stop.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Contradiction {
    /// The name or id of a new topic is already in use.
    #[error("topic {name} ({id}) is created twice")]
    TopicExists { name: String, id: TopicId },
    /// Another plain view has this name.
    #[error("view {0} is created twice")]
    ViewExists(String),
    /// The topic to change or delete does not exist.
    #[error("cannot change topic {0}: it does not exist")]
    NoTopic(TopicId),
    /// The partition to change does not exist.
    #[error("cannot change partition {1} of topic {0}: it does not exist")]
    NoPartition(TopicId, i32),
    /// The cluster's id changes.
    #[error("cannot change the cluster id from {had} to {got}")]
    ClusterId {
        /// The current id.
        had: String,
        /// The id in the record.
        got: String,
    },
    /// The cluster's version is lowered.
    #[error("cannot lower the cluster version from {had} to {got}")]
    Version { had: ClusterVersion, got: ClusterVersion },
    /// Producer ids are allocated again.
    #[error("cannot allocate producer ids from {got}: ids up to {had} are already allocated")]
    ProducerIds {
        /// The first free id.
        had: i64,
        /// The first free id according to the record.
        got: i64,
    },
}
