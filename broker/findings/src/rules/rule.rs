//! The rules behind findings.

use serde::{Deserialize, Serialize};

/// The rule that made a finding, for alerts. In the order of their urgency within a level: losses come
/// first, and causes before their effects.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Rule {
    /// Records were deleted before a group or a pipeline read them, or lost after that.
    RecordsMissed,
    /// Retention is about to delete unread records.
    RecordsAtRisk,
    /// A producer sends records that the broker refuses, again and again.
    RecordsRefused,
    /// A producer writes something else than JSON to a topic of JSON.
    RecordsForeign,
    DataDamaged,
    DiskFailing,
    DiskFull,
    DiskFilling,
    NodesMissing,
    NodeDown,
    PartitionsLeaderless,
    /// A node cannot do a part of its work.
    NodeProblem,
    NodeCatchingUp,
    TransactionStuck,
    TransactionOpen,
    PipelineStopped,
    PipelineHangs,
    PipelineOffsetsBlocked,
    PipelineScattered,
    PipelineRejects,
    /// A consumer ends again and again at the same record.
    ConsumerFailsAtRecord,
    ConsumerHangs,
    /// A group has members, but has never committed an offset.
    NothingCommitted,
    GroupStuck,
    GroupBehind,
    GroupStopped,
    GroupRestless,
    /// The timestamps of a producer are wrong, all in the same way.
    TimestampsWrong,
    /// A client opens a new connection again and again.
    ClientReconnects,
    /// Members of different services get each other's records.
    GroupShared,
    /// A share group has given up on records.
    RecordsSetAside,
    PartitionsUneven,
    /// A rule of a newer version.
    #[default]
    #[serde(other)]
    Other,
}

impl Rule {
    /// The name in alerts, such as `GroupStuck`.
    pub fn name(self) -> String {
        format!("{self:?}")
    }
}
