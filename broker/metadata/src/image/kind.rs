//! The kinds of topics. The name of a topic determines its kind.

use vltava_protocol::ids::{CHANGELOG_PREFIX, REPARTITION_PREFIX, RESULTS_PREFIX};

use super::{AUDIT_TOPIC, OFFSETS_TOPIC, SCHEMAS_TOPIC, TRANSACTIONS_TOPIC};

/// The purpose of a topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TopicKind {
    /// Data of clients.
    Data,
    /// [`OFFSETS_TOPIC`].
    Offsets,
    /// [`TRANSACTIONS_TOPIC`].
    Transactions,
    /// [`SCHEMAS_TOPIC`]. It is guarded, but not internal: mirrors and backups copy it, and it is compacted
    /// like any other topic.
    Schemas,
    /// Records that the tasks of a pipeline exchange. The name starts with [`REPARTITION_PREFIX`] or
    /// [`RESULTS_PREFIX`].
    Repartition,
    /// The state of a pipeline's tasks. The name starts with [`CHANGELOG_PREFIX`].
    Changelog,
    /// [`AUDIT_TOPIC`].
    Audit,
}

impl TopicKind {
    /// The kind of a topic with this name.
    pub fn of(name: &str) -> Self {
        match name {
            OFFSETS_TOPIC => Self::Offsets,
            TRANSACTIONS_TOPIC => Self::Transactions,
            SCHEMAS_TOPIC => Self::Schemas,
            AUDIT_TOPIC => Self::Audit,
            _ if name.starts_with(CHANGELOG_PREFIX) => Self::Changelog,
            _ if name.starts_with(REPARTITION_PREFIX) => Self::Repartition,
            _ if name.starts_with(RESULTS_PREFIX) => Self::Repartition,
            _ => Self::Data,
        }
    }

    /// Whether such a topic is internal to the broker (`Topic.isInternal`).
    pub fn is_internal(self) -> bool {
        !matches!(self, Self::Data | Self::Schemas)
    }

    /// Whether such a topic gets more replicas when nodes are added, up to
    /// `offsets.topic.replication.factor`.
    pub(crate) fn grows_with_cluster(self) -> bool {
        matches!(self, Self::Offsets | Self::Schemas | Self::Audit)
    }

    /// Whether such a topic belongs to a pipeline. Clients cannot create one.
    pub fn belongs_to_pipeline(self) -> bool {
        matches!(self, Self::Changelog | Self::Repartition)
    }
}
