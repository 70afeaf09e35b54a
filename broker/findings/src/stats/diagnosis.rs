//! What [the tracker](crate::tracker) has concluded from observing a group over time.

use serde::{Deserialize, Serialize};
use vltava_protocol::format::Since;

use super::RecordPosition;

/// The problems of a group that a single observation cannot show.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Diagnosis {
    pub stall: Option<Stall>,
    pub backlog: Option<GrowingBacklog>,
    pub failing_key: Option<FailingKey>,
    pub undecided: Undecided,
    /// How long records have waited for a member, if that is long, but not known to be unusual.
    pub waited_ms: Option<i64>,
    /// Whether its backlog shrinks; `None` if that is not known.
    pub is_catching_up: Option<bool>,
    /// How long it has had assigned partitions, if that is long and it has no committed offset: none at all,
    /// or none in `uncommitted_partitions`.
    pub uncommitted_ms: Option<i64>,
    /// The assigned partitions that have records, but no committed offset.
    pub uncommitted_partitions: u64,
    /// The client that has joined and left most often within five minutes while others stayed, and how often.
    pub rejoins: Option<(String, u64)>,
    #[serde(skip_serializing_if = "Since::is_absent")]
    pub not_ready: Since<6, NotReady>,
}

/// A streams group that cannot assign tasks because of its topics.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NotReady {
    pub cause: NotReadyCause,
    /// The status that the members get, which names the topics; `None` if the caller may not see it.
    pub detail: Option<String>,
    /// How long the coordinator has observed that the group is not ready.
    pub waited_ms: i64,
}

/// What is wrong with the topics of a streams group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NotReadyCause {
    #[default]
    MissingSourceTopics,
    IncorrectPartitions,
    MissingInternalTopics,
}

/// The problems that are not reported, but that the observations so far do not rule out. An earlier
/// coordinator may have reported them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[allow(clippy::struct_excessive_bools)] // Independent facts, each a field of the JSON.
pub struct Undecided {
    /// The group was only just loaded, or one of its partitions is unavailable.
    pub all: bool,
    pub stall: bool,
    pub backlog: bool,
    pub failing_key: bool,
}

/// Partitions whose records have waited for much longer than is usual in their group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Stall {
    pub cause: StallCause,
    pub partitions: u64,
    /// Their unread records.
    pub records: i64,
    /// How long the coordinator has seen them wait.
    pub waited_ms: i64,
    /// Where some of them stand, the longest wait first.
    pub positions: Vec<RecordPosition>,
    /// The id of the first client that the cause is about, and the number of members that it is about.
    pub client_id: String,
    pub members: u64,
}

/// What was observed during a [`Stall`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StallCause {
    /// The members that have the partitions commit no progress.
    Members,
    /// Members have joined and left again, one after the other.
    Restarts,
    /// A rebalance waits for members.
    Rebalance,
    NoMembers,
    /// Idle members of a share group do not fetch from the partitions.
    Unfetched,
    /// Also stands for a cause that only newer nodes know.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The backlog of a group that makes progress, but less than is written.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GrowingBacklog {
    /// Records that could be delivered now.
    pub records: i64,
    /// The time over which the rates were measured, when it last grew.
    pub measured_ms: i64,
    pub done_per_s: f64,
    pub written_per_s: f64,
}

/// A key of a share group whose records keep failing, so that its later ones wait.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FailingKey {
    /// The record that they wait for now; `None` if the caller may not see its topic.
    pub position: Option<RecordPosition>,
    /// How often that record was delivered.
    pub deliveries: u16,
    pub waiting_records: u64,
    pub failing_ms: i64,
}
