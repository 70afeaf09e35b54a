//! The statistics of a node. Findings are computed from them, and nodes exchange them, so that every node can
//! show the whole cluster.
//!
//! Nodes of different versions exchange them as JSON: fields are only added, and each may be missing. `_ms`
//! are milliseconds, for points in time since the Unix epoch. `_per_s` are means over
//! [`NodeStats::measured_ms`].

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use vltava_metadata::config::mute::Mute;
use vltava_protocol::format::Since;

use self::backups::BackupStats;
pub use self::diagnosis::{
    Diagnosis, FailingKey, GrowingBacklog, NotReady, NotReadyCause, Stall, StallCause, Undecided,
};
pub use self::statement::{JoinStats, StatementStats};
use self::tiering::TieringStats;
use crate::alerting::AlertingStats;
use crate::audit::AuditStats;
use crate::health::HealthProblem;
use crate::limits::LimitStats;
use crate::quotas::ThrottledClient;
use crate::schemas::SchemaStats;
use crate::workers::{PipelineWorker, WorkerCalls};

pub mod backups;
mod diagnosis;
mod statement;
pub mod tiering;

/// The statistics of one node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStats {
    pub node: i32,
    pub now_ms: i64,
    /// The time over which rates were measured; 0 for the first sample, which has none.
    pub measured_ms: i64,
    pub problems: Vec<HealthProblem>,
    pub records_in_per_s: f64,
    pub bytes_in_per_s: f64,
    pub bytes_out_per_s: f64,
    pub connections: i64,
    pub disk: DiskStats,
    /// Compactions here that wait for disk space.
    pub blocked_compactions: Option<SpaceNeeded>,
    /// Replicas here that have no space for the records that they lack.
    pub blocked_replicas: Option<SpaceNeeded>,
    /// Node ids in ascending order, each with the number of its replicas that are not in sync, for partitions
    /// led here.
    pub behind: Vec<(i32, u64)>,
    /// Partitions of the cluster without a leader, as far as this node knows.
    pub leaderless: u64,
    /// The nodes that this one does not reach.
    pub unreachable: Vec<i32>,
    /// Partitions led here, and replicas stored here.
    pub leads: u64,
    pub replicas: u64,
    /// Partitions led here that are moving to other nodes.
    pub moving: u64,
    /// Groups that are coordinated here; of many, those with the greatest lag.
    pub groups: Vec<GroupStats>,
    /// The number of the others. No rule checks them.
    pub groups_omitted: usize,
    /// The partitions of `__consumer_offsets` whose groups those are, and how many that topic has.
    pub group_shards: Vec<i32>,
    pub group_shards_total: u64,
    pub pipelines: Vec<PipelineStats>,
    /// The clients whose records are rejected, and those with the most traffic.
    pub clients: Vec<ClientStats>,
    /// The clients that quotas have delayed most.
    pub throttled: Vec<ThrottledClient>,
    /// The users that are at or near a limit.
    pub limits: Vec<LimitStats>,
    /// Topics in which one partition has far more than its share.
    pub uneven: Vec<UnevenTopic>,
    /// Transactions that this node coordinates and that have been open for a long time, the oldest first.
    pub transactions: Vec<TransactionStats>,
    /// The ids of the producers that have added records to an open transaction here within
    /// [`TransactionStats::SILENT_MS`], in ascending order.
    pub writing_producers: Vec<i64>,
    /// Inputs of the pipelines here that some tasks, on any node, must read from other nodes.
    pub apart_inputs: Vec<ApartInput>,
    /// Its calls to workers, by name.
    pub workers: Vec<WorkerCalls>,
    pub schemas: SchemaStats,
    pub audit: AuditStats,
    pub alerting: AlertingStats,
    pub provider_outage: Option<ProviderOutage>,
    pub upgrade: Option<PendingUpgrade>,
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub backup: Since<6, BackupStats>,
    /// Absent unless the cluster uses tiering.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub tiering: Since<6, TieringStats>,
    /// It is never sent: the node that collects the statistics adds it.
    #[serde(skip)]
    pub observed: Observed,
}

/// What every node knows about another node, and about the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Observed {
    /// The node's clock differs from most others.
    pub is_clock_wrong: bool,
    /// The partitions of the cluster with one replica and with two, if it has more nodes than that.
    pub single_replicas: usize,
    pub two_replicas: usize,
    /// The nodes that run with an empty data directory, and wait for admission.
    pub waiting_nodes: Vec<i32>,
    /// The nodes that are blocked completely by their disks, each with the line that describes the stall.
    pub stalled_disks: Vec<(i32, String)>,
    pub outage: Outage,
    /// It is set only for a caller, so its findings open no alert, and no other node gets them.
    pub exposure: Exposure,
    /// The cluster could have dialect 3 of SQL, but has 2. Like `exposure`, it is set only for a caller.
    pub has_old_dialect: bool,
}

/// What decides whether the finding about missing leaders explains another one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Outage {
    /// The topics that have a partition without a leader.
    pub topics: BTreeSet<String>,
    /// The nodes that have a replica of such a partition.
    pub nodes: BTreeSet<i32>,
    /// The mutes that have not ended.
    pub mutes: Vec<Mute>,
}

/// The data that the cluster's settings leave unprotected.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Exposure {
    /// The tiered topics that backups would include, if periodic backups are off.
    pub tiered_without_backups: Vec<String>,
    /// The topics with `backup.enable=false`.
    pub excluded_from_backups: Vec<String>,
    pub has_unenforced_acls: bool,
}

/// A node supports a newer version than its cluster has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingUpgrade {
    pub cluster_version: u16,
    pub supported_version: u16,
    /// The whole days since the node was upgraded.
    pub days: u32,
    /// Whether the node's directory already requires a newer version than the cluster has.
    pub is_stored: bool,
}

/// A node cannot fetch the identity provider's keys.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProviderOutage {
    pub url: String,
    /// Why the last attempt has failed.
    pub reason: String,
    /// The time since the first one has.
    pub for_ms: i64,
    /// The keys that the node has from before.
    pub keys: u64,
}

/// The disk of a node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskStats {
    /// The data directory.
    pub path: String,
    pub free_bytes: u64,
    pub total_bytes: u64,
    /// The size of all logs on it.
    pub topic_bytes: u64,
    /// When it will be full at the mean growth of its logs; none if retention prevents that.
    pub full_in_ms: Option<i64>,
    /// The largest topics, and how they could shrink.
    pub savings: Vec<SpaceSaving>,
}

/// How a topic could shrink.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SpaceSaving {
    pub topic: String,
    /// Its size on this disk.
    pub bytes: u64,
    /// A shorter `retention.ms`, and how much it would free here; none if that is little.
    pub shorter_retention: Option<(i64, u64)>,
}

/// Partitions for which a disk has too little space.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SpaceNeeded {
    pub partitions: u64,
    /// The one that needs the most, as `topic-index`.
    pub largest: String,
    /// The free space with which all of them could continue.
    pub bytes: u64,
}

/// One consumer group, or the offsets of a pipeline.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupStats {
    pub name: String,
    pub kind: GroupKind,
    /// Kafka's name of the state, such as `Stable`.
    pub state: String,
    pub members: u64,
    /// Partitions for which it has committed offsets.
    pub partitions: u64,
    /// Some of their topics.
    pub topics: Vec<String>,
    pub lag_records: i64,
    /// The age of the oldest record that it has not read.
    pub lag_ms: i64,
    /// Whether it has no offsets, or a partition is unavailable. The two lags are then lower bounds.
    pub is_lag_unknown: bool,
    /// The time over which the two rates were measured; 0 if they are unknown.
    pub measured_ms: i64,
    pub records_per_s: f64,
    pub produced_per_s: f64,
    /// The time since its last commit.
    pub idle_ms: i64,
    /// Records that were deleted before it committed them. They count for a day after the last one.
    pub missed: Option<RecordLoss>,
    /// The time since it last missed one; 0 while a committed offset is before the log start.
    pub missed_ago_ms: i64,
    /// Unread records that retention deletes next.
    pub at_risk: Option<RecordLoss>,
    /// What was observed over time.
    pub diagnosis: Diagnosis,
    /// One client id of each service, if the names of its members look like several.
    pub services: Vec<String>,
    /// Records that a share group has set aside within the last day.
    pub set_aside: i64,
    /// What a share group has lost, or cannot deliver.
    pub queue: QueueStats,
}

/// The problems of a share group. Losses are counted until there has been none for a day.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueStats {
    /// Records that were deleted before a consumer accepted them.
    pub deleted: u64,
    /// Set-aside records that can no longer be redriven, and have no dead letter.
    pub dropped: u64,
    /// Some partitions in which so many records wait that no new ones are delivered.
    pub full_partitions: Vec<String>,
    /// The number of set-aside records that wait for their copy to the dead letter topic, and why.
    pub blocked_dead_letters: Option<(u64, CopyObstacle)>,
}

/// Why records are not copied to the dead letter topic of a share group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyObstacle {
    /// The user who has set the topic no longer exists.
    NoOwner,
    /// That user may not read the source, or write to the topic.
    Unauthorized,
    /// The topic does not exist.
    NoTopic,
    /// The topic lacks the prefix or the setting of a dead letter topic.
    NotEnabled,
    /// The topic is unavailable, or no consumer fetches. Also stands for an obstacle of a newer node.
    #[serde(other)]
    Other,
}

/// Who commits the offsets of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GroupKind {
    /// A pipeline with the name of the group.
    Pipeline,
    /// Consumers that choose their partitions themselves: the group never had members.
    Unmanaged,
    /// Members of the group. Also stands for a kind that only newer nodes know.
    #[default]
    #[serde(other)]
    Managed,
}

/// The position of a record.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordPosition {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
}

/// Records that a group misses.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordLoss {
    pub topic: String,
    pub records: i64,
    /// When the first of them are deleted.
    pub in_ms: i64,
    /// The current `retention.ms` of the topic. Only for those who may see it.
    pub retention_ms: Option<i64>,
    /// Likewise whether it has `retention.bytes`. Only for records that are deleted already.
    pub is_size_limited: bool,
    pub kind: LossKind,
}

/// Whether a group needs the records of a [`RecordLoss`]; the most certain first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LossKind {
    #[default]
    Needed,
    /// The group has offsets in these partitions, but its members no longer read them.
    Unassigned,
    /// One offset of each partition, which may have been a transaction marker.
    SingleOffsets,
}

/// One pipeline on one node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[allow(clippy::struct_excessive_bools)] // Independent facts, each a field of the JSON.
pub struct PipelineStats {
    pub name: String,
    pub state: PipelineState,
    /// Why it has stopped, if it has.
    pub stopped: Option<String>,
    /// `resume` would not help: the reason names what would.
    pub needs_decision: bool,
    /// It is a SQL pipeline that has stopped as a whole. The reason quotes no record, and the pipeline starts
    /// by itself when the cause is gone.
    pub cannot_start: bool,
    /// The input record at which it has stopped.
    pub fails_at: Option<RecordPosition>,
    /// Consumers are members of its group, so it cannot commit offsets.
    pub group_taken: bool,
    pub lag_records: i64,
    pub lag_ms: i64,
    /// The lag of some task is unknown, so these are lower bounds.
    pub is_lag_unknown: bool,
    /// What its tasks have long been waiting for: see [`PipelineWait::merge`].
    pub waits: Vec<PipelineWait>,
    /// What it has for the workers that it calls, by name.
    pub workers: Vec<PipelineWorker>,
    /// The other nodes that should run its tasks, because they lead their partitions.
    pub other_leaders: Vec<i32>,
    /// Input records, without those that its tasks pass to each other.
    pub records_per_s: f64,
    /// Records that were rejected or failed, without late ones.
    pub rejects_per_s: f64,
    /// Whether a topic keeps them, even if the caller may not see its name.
    pub keeps_rejects: bool,
    /// That topic. Of several, the one that gets the most.
    pub dead_letter_topic: Option<String>,
    /// The reasons of the newest ones, with their counts, the most frequent first.
    pub reasons: Vec<(String, u64)>,
    /// Latency from input to committed output.
    pub p50_us: u64,
    pub p99_us: u64,
    /// The share of a core that its operators use.
    pub busy_share: f64,
    /// The size of its changelogs.
    pub state_bytes: u64,
    /// Records that were deleted before it read them, and records that a log lost afterwards, if found
    /// within the last day.
    pub deleted_unread: u64,
    pub lost_after_reading: u64,
    /// The input partitions whose topic was deleted and created again, if found within the last day.
    pub recreated: u64,
    /// Operators that need equal keys in one partition, and find them in several.
    pub scattered: Vec<String>,
    /// Records that arrived too late to be sorted for a pattern or by `in_order`, since the start.
    pub out_of_order: u64,
    /// The shares of its records that have jumped.
    pub jumps: Vec<PipelineJump>,
    /// Absent for a pipeline in Rust.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub statement: Since<6, StatementStats>,
    /// Its topology, in the order in which the operators were added.
    pub nodes: Vec<PipelineNode>,
    /// Its inputs, including internal topics other than its own.
    pub reads: Vec<String>,
    pub writes: Vec<String>,
}

/// A share of the records of an operator that has risen sharply, and has not returned.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PipelineJump {
    /// The name of the operator.
    pub node: String,
    /// The records that count. `None` for those that a join drops.
    pub field: Option<FieldType>,
    /// Those records and all records, before the jump and since.
    pub before: (u64, u64),
    pub since: (u64, u64),
    pub ago_ms: i64,
}

/// A field of a topic's records, with one of its types.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FieldType {
    pub topic: String,
    pub name: String,
    /// A JSON type, such as `text`. `null` includes a missing field.
    pub kind: String,
}

/// What tasks of a pipeline wait for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PipelineWait {
    pub kind: WaitKind,
    /// The topic that the cause names.
    pub topic: String,
    /// A clause, such as `orders-3 has no leader`.
    pub cause: String,
    /// The longest time that a task has waited for it.
    pub ms: i64,
}

impl PipelineWait {
    /// The most waits in the statistics of a pipeline.
    const MAX: usize = 10;
    /// How the cause ends if a task waits for another task. Only this distinguishes it from the other waits
    /// of the kind [`WaitKind::Other`], also in the statistics of older releases.
    pub const FOR_TASK_END: &str = " holds back event time";

    /// Whether no other wait of the pipeline can have caused it, and no other rule reports it.
    pub(crate) fn is_own_problem(&self) -> bool {
        match self.kind {
            WaitKind::Partition => true,
            WaitKind::Other => !self.cause.ends_with(Self::FOR_TASK_END),
            WaitKind::Transaction | WaitKind::Worker | WaitKind::Restore => false,
        }
    }

    /// Keeps each cause once, and only the first ones: causes come before their possible effects.
    pub fn merge(waits: &mut Vec<Self>) {
        waits.sort_unstable();
        waits.dedup_by(|longer, kept| {
            let is_same = longer.cause == kept.cause;
            kept.ms = if is_same { longer.ms } else { kept.ms };
            is_same
        });
        waits.truncate(Self::MAX);
    }
}

/// What helps a task that waits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WaitKind {
    /// A partition must become available again.
    Partition,
    /// A transaction must end.
    Transaction,
    /// A worker must respond. The wait has its name instead of a topic.
    Worker,
    /// State is being restored, which only takes time.
    Restore,
    /// Something else, such as another task.
    #[default]
    #[serde(other)]
    Other,
}

/// What a pipeline is doing, the least urgent first. The most urgent state of any node is that of the
/// pipeline.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PipelineState {
    #[default]
    Running,
    /// An operator has paused it.
    Paused,
    /// A task has been unable to continue for too long.
    Waiting,
    /// A SQL pipeline has no tasks yet.
    Starting,
    /// A SQL pipeline has stopped to take over its rebuild.
    Switching,
    /// A SQL pipeline has stopped for good.
    Dropping,
    /// A task has been processing the same records for too long.
    Stuck,
    /// A task has stopped because of an error.
    Stopped,
    /// A state of a newer node.
    #[serde(other)]
    Other,
}

/// One node of a pipeline's topology.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PipelineNode {
    pub name: String,
    pub operator: String,
    pub input: Option<String>,
    pub topic: Option<String>,
    pub records_per_s: f64,
    pub rejects_per_s: f64,
    /// Records that came too late. They do not count as rejects.
    pub late_per_s: f64,
}

// This crate does not depend on the stream runtime. A test in `monitor` compares these names with its kinds.
impl PipelineNode {
    /// Whether it writes to a database.
    pub fn is_sink(&self) -> bool {
        self.operator == "sink"
    }

    /// Whether it stands for the late records of the previous node.
    pub fn is_late_outlet(&self) -> bool {
        self.operator == "late"
    }
}

/// One client id on one node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientStats {
    pub client_id: String,
    /// The user of its latest connection; `ANONYMOUS` without a login.
    pub user: String,
    /// The software and address of its latest connection.
    pub software: String,
    pub address: String,
    pub connections: u64,
    /// New connections.
    pub connects_per_s: f64,
    pub bytes_in_per_s: f64,
    pub bytes_out_per_s: f64,
    /// Topics that it wrote to in the last minutes.
    pub writes: Vec<String>,
    /// Records that were rejected in the last minutes.
    #[serde(rename = "refused")]
    pub rejected: Option<RejectedWrites>,
    /// The same for records whose user may not write them.
    pub denied: Option<RejectedWrites>,
    /// Records that are not JSON, in a topic where the others are.
    pub non_json: Option<NonJsonRecords>,
    pub wrong_timestamps: Option<WrongTimestamps>,
}

/// Records of a client that are not JSON, in a topic whose other records are.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NonJsonRecords {
    /// The share of the client's records in this topic.
    pub share: f64,
    /// The time since the first one.
    pub since_ms: i64,
    /// The last one.
    pub example: RecordPosition,
}

/// A topic to which a client writes records whose timestamps are wrong, all in the same way.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WrongTimestamps {
    pub topic: String,
    /// How old records are when they arrive; negative if they are from the future.
    pub age_ms: i64,
    /// They are in seconds instead of milliseconds.
    pub are_seconds: bool,
}

/// Records of a producer that were rejected, and would be again.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RejectedWrites {
    /// The user who sent them. Unlike the client id, a client cannot choose it.
    pub user: String,
    pub topic: String,
    /// Kafka's code of the error.
    pub code: i16,
    /// What was wrong with the last record, for `INVALID_RECORD`. Only for those who may read the topic.
    pub reason: Option<String>,
    pub batches: u64,
    /// How far their timestamps were ahead.
    pub ahead_ms: i64,
}

/// A transaction that has been open for a long time. Readers of committed records wait for it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TransactionStats {
    pub transactional_id: String,
    pub producer_id: i64,
    /// Whether its end has long been decided, but is not yet written to all partitions.
    pub is_ending: bool,
    pub open_ms: i64,
    /// Time until its timeout aborts it.
    pub left_ms: i64,
    pub topics: Vec<String>,
}

impl TransactionStats {
    /// A producer that writes nothing to its open transaction for this long counts as silent. It is longer
    /// than the usual timeout and the usual time between checkpoints, which are a minute.
    pub const SILENT_MS: i64 = 80_000;
}

/// An input of a pipeline that is placed apart from its tasks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ApartInput {
    pub pipeline: String,
    pub input: String,
    /// Its partitions without a replica on the preferred node of their task.
    pub partitions: u64,
    pub changes: Vec<PlacementChange>,
}

/// What it would move to set `placement.follows` of a topic.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacementChange {
    pub topic: String,
    pub follows: String,
    /// The partitions that would move, also of the topics that follow this one.
    pub partitions: u64,
    /// Those of them that this node leads, and the size of all their new replicas.
    pub led_partitions: u64,
    pub led_bytes: u64,
}

/// A topic whose records are unevenly spread.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UnevenTopic {
    pub topic: String,
    /// The largest partition, and its share of all records.
    pub partition: i32,
    pub share: f64,
    pub partitions: u64,
    /// The most frequent key in its newest records, and its share of them. Only for those who may read them.
    pub key: Option<(String, f64)>,
}

/// Rounds to two digits after the point.
pub fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

/// The clients of all nodes, the busiest first. One may be connected to several.
pub fn all_clients(nodes: &[NodeStats]) -> Vec<ClientStats> {
    let mut all: Vec<ClientStats> = Vec::new();
    for part in nodes.iter().flat_map(|node| &node.clients) {
        let Some(whole) = all.iter_mut().find(|it| it.client_id == part.client_id) else {
            all.push(part.clone());
            continue;
        };
        whole.connections += part.connections;
        whole.connects_per_s = rounded(whole.connects_per_s + part.connects_per_s);
        whole.bytes_in_per_s = rounded(whole.bytes_in_per_s + part.bytes_in_per_s);
        whole.bytes_out_per_s = rounded(whole.bytes_out_per_s + part.bytes_out_per_s);
        whole.writes.extend(part.writes.iter().cloned());
        whole.writes.sort_unstable();
        whole.writes.dedup();
        whole.rejected = whole.rejected.take().or_else(|| part.rejected.clone());
        whole.denied = whole.denied.take().or_else(|| part.denied.clone());
        whole.non_json = whole.non_json.take().or_else(|| part.non_json.clone());
        whole.wrong_timestamps =
            whole.wrong_timestamps.take().or_else(|| part.wrong_timestamps.clone());
    }
    // Coarse, so that rows do not swap on small changes.
    let rank =
        |it: &ClientStats| Reverse((it.bytes_in_per_s + it.bytes_out_per_s + 1.0).log10() as u32);
    all.sort_unstable_by(|a, b| (rank(a), &a.client_id).cmp(&(rank(b), &b.client_id)));
    all
}
