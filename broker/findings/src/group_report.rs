//! The report on a group: `GET /groups/<name>`, as JSON, on any node.
//!
//! `vltava group explain` uses it, and other programs may, too: fields are only added. Times are in
//! milliseconds, points in time since the Unix epoch. The name in the path is percent-encoded.
//!
//! Responses: 200 with a [`GroupReport`]; 404 if the group does not exist, and 503 if its coordinator is
//! unavailable, both with an [`ErrorReport`]. A report also has `findings`: those about the group, as in
//! `vltava doctor --json`.
//!
//! ```json
//! {
//!   "group": "billing", "state": "Stable", "protocol_type": "consumer", "protocol": "range",
//!   "generation": 7, "leader": "app-1-5f0c…", "coordinator": { "node": 1, "partition": 12 },
//!   "rebalancing_ms": null,
//!   "members": [{
//!     "member_id": "app-1-5f0c…", "instance_id": null, "client_id": "app-1",
//!     "client_host": "/127.0.0.1", "session_timeout_ms": 45000, "rebalance_timeout_ms": 300000,
//!     "is_awaited": false,
//!     "assignment": [{ "topic": "orders", "partitions": [0, 1] }]
//!   }],
//!   "rebalances": [{
//!     "at_ms": 1764000000000, "generation": 7, "cause": "member joined", "reason": null,
//!     "member_id": "app-2-9a…", "client_id": "app-2", "client_host": "/127.0.0.1",
//!     "took_ms": 3012, "slowest_member": "app-1-5f0c…"
//!   }],
//!   "offsets": [{
//!     "topic": "orders", "partition": 0, "offset": 90, "leader_epoch": 2, "metadata": "",
//!     "committed_at_ms": 1764000001000, "end_offset": 100, "lag_records": 10, "lag_ms": 1500,
//!     "member_id": "app-1-5f0c…"
//!   }],
//!   "lag_records": 10, "lag_ms": 1500,
//!   "shared": []
//! }
//! ```

use serde::{Deserialize, Serialize};
use vltava_protocol::format::Since;

/// The body of a response with an error status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorReport {
    /// The message, in one line.
    pub error: String,
    /// Kafka's name of the error, such as `GROUP_ID_NOT_FOUND` or `NOT_COORDINATOR`.
    pub code: String,
}

/// One group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupReport {
    pub group: String,
    /// Kafka's name of its state: `Empty`, `PreparingRebalance`, `CompletingRebalance`, `Stable`,
    /// `Dead`, `Assigning`, `Reconciling`, `NotReady`.
    pub state: String,
    /// Kafka's name of its type: `classic`, `consumer`, `share` or `streams`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether it has the offsets of the pipeline with its name.
    pub is_pipeline: bool,
    /// `consumer` for consumers; empty for a group that only commits offsets.
    pub protocol_type: String,
    /// The assignor; empty if there is none.
    pub protocol: String,
    /// The number of its rebalances.
    pub generation: i32,
    /// The member that assigns partitions.
    pub leader: Option<String>,
    pub coordinator: CoordinatorReport,
    /// How long the current rebalance has lasted, if there is one.
    pub rebalancing_ms: Option<i64>,
    /// Its members, by id.
    pub members: Vec<MemberReport>,
    /// Its last rebalances since the coordinator was elected, the oldest first.
    pub rebalances: Vec<RebalanceReport>,
    /// Its committed offsets, by topic and partition.
    pub offsets: Vec<OffsetReport>,
    /// The sum of the known lags.
    pub lag_records: i64,
    /// How much of it is in or behind open transactions.
    pub undecided_records: i64,
    /// Records that were deleted before it committed them. They count for a day after the last one.
    pub missed_records: i64,
    /// The greatest known lag in time.
    pub lag_ms: i64,
    /// The partitions of a share group.
    pub shared: Vec<SharedReport>,
    #[serde(skip_serializing_if = "Since::is_absent")]
    pub streams: Since<6, StreamsReport>,
}

/// The part of a report that only a streams group has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamsReport {
    /// Why the group cannot assign tasks.
    pub not_ready: Option<String>,
    /// The member that has asked all instances to shut down.
    pub shutdown_by: Option<String>,
    /// The instances of the application, by id.
    pub processes: Vec<ProcessReport>,
}

/// An instance of a Kafka Streams application. Each of its threads is a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessReport {
    pub process_id: String,
    pub client_host: String,
    pub threads: usize,
    /// Tasks have the names that Kafka Streams uses, such as `0_3`.
    pub active_tasks: Vec<String>,
    pub standby_tasks: Vec<String>,
}

/// The records of one partition that a share group works on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedReport {
    pub topic: String,
    pub partition: i32,
    /// The first offset that is not done.
    pub start: i64,
    /// New records begin here.
    pub end: i64,
    /// Whether the end of the log is unknown, because the partition is unavailable.
    pub is_lag_unknown: bool,
    /// The records that are not done, if that is known.
    pub lag_records: Option<i64>,
    /// The age of the first of them, or 0.
    pub lag_ms: Option<i64>,
    /// Records that consumers have acquired.
    pub held: u64,
    /// The first of them.
    pub first_held: Option<HeldReport>,
    /// Records that were released, and are available to the next consumer.
    pub ready: u64,
    /// Records whose delivery is delayed.
    pub delayed: u64,
    /// When the first of them is due.
    pub next_due_in_ms: Option<i64>,
    /// Records that wait for another one with their key.
    pub behind_key: u64,
    /// The key that most of them have.
    pub longest_backlog: Option<BacklogReport>,
    /// Whether so many records are open that no new ones are delivered.
    pub is_full: bool,
    /// Records that were set aside.
    pub set_aside: u64,
    /// The newest of them.
    pub newest_set_aside: Vec<SetAsideReport>,
    /// Records that were recently deleted before a consumer accepted them.
    pub deleted: u64,
    /// Set-aside records that were recently dropped, so that they cannot be redriven.
    pub dropped: u64,
}

/// A record that a consumer has acquired.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeldReport {
    pub offset: i64,
    pub member_id: String,
    /// The time until its lock expires.
    pub locked_ms: i64,
}

/// The records of a key that wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BacklogReport {
    /// The record that they wait for.
    pub offset: i64,
    pub records: u64,
}

/// A record that was set aside.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SetAsideReport {
    pub offset: i64,
    /// `rejected`, `undeliverable` or `invalid-deliver-at`.
    pub reason: String,
    /// How often it was delivered.
    pub deliveries: u16,
    /// When it was set aside.
    pub at_ms: i64,
}

/// The coordinator of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CoordinatorReport {
    /// Its node.
    pub node: i32,
    /// The partition of `__consumer_offsets`.
    pub partition: i32,
}

/// One member of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberReport {
    pub member_id: String,
    /// `group.instance.id` of a static member (KIP-345).
    pub instance_id: Option<String>,
    /// Its `client.id`.
    pub client_id: String,
    /// Its address.
    pub client_host: String,
    pub session_timeout_ms: i32,
    pub rebalance_timeout_ms: i32,
    /// Whether the current rebalance waits for it.
    pub is_awaited: bool,
    /// Its partitions, if it uses the consumer protocol.
    pub assignment: Vec<TopicReport>,
}

/// Partitions of one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicReport {
    pub topic: String,
    /// Its partitions, in order.
    pub partitions: Vec<i32>,
}

/// A rebalance, finished or in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RebalanceReport {
    /// When it began.
    pub at_ms: i64,
    /// The generation that it led to; none while it is in progress.
    pub generation: Option<i32>,
    /// Its cause: `member joined`, `member left`, `session expired`, `metadata changed`,
    /// `leader rejoined`, `static member replaced`, …
    pub cause: String,
    /// The reason that the member gave (KIP-800).
    pub reason: Option<String>,
    /// The member that caused it.
    pub member_id: String,
    /// The `client.id` of that member.
    pub client_id: String,
    /// The address of that member.
    pub client_host: String,
    /// How long it took until the assignment; none while it is in progress.
    pub took_ms: Option<i64>,
    /// The member that joined last.
    pub slowest_member: Option<String>,
}

/// One committed offset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OffsetReport {
    pub topic: String,
    pub partition: i32,
    /// The next offset that the group reads.
    pub offset: i64,
    /// The epoch of the last record read, or -1 if the client did not send it.
    pub leader_epoch: i32,
    /// Metadata of the client.
    pub metadata: String,
    /// When it was committed.
    pub committed_at_ms: i64,
    /// The high watermark; none if it is unknown, as for a deleted partition.
    pub end_offset: Option<i64>,
    /// The number of unread records.
    pub lag_records: Option<i64>,
    /// The age of the oldest unread record, or 0.
    pub lag_ms: Option<i64>,
    /// The member that the partition is assigned to.
    pub member_id: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Versions of the broker and the command may differ.
    #[test]
    fn missing_and_unknown_fields_are_tolerated() {
        let text = r#"{"group":"g","rebalances":[{"cause":"member left","invented":1}]}"#;
        let report: GroupReport = serde_json::from_str(text).unwrap();
        assert_eq!((report.group.as_str(), report.generation), ("g", 0));
        assert_eq!(report.rebalances[0].cause, "member left");
        let again = serde_json::from_str(&serde_json::to_string(&report).unwrap()).unwrap();
        assert_eq!(report, again);
    }
}
