//! The statistics with which alerts distinguish a failure from a restart, and those of the webhook.

use serde::{Deserialize, Serialize};

/// What one node knows about restarts and the webhook.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertingStats {
    /// Identifies the node's process.
    pub broker_epoch: u64,
    pub uptime_ms: i64,
    /// Partitions without a leader, of topics that have had such partitions for longer than an election or
    /// the creation of a topic takes.
    pub lasting_leaderless: u64,
    /// Other nodes that have announced their stop, and have not started since.
    pub stopped: Vec<StoppedNode>,
    /// Only on the node that sends the alerts.
    pub webhook_failure: Option<WebhookFailure>,
}

/// A node that was stopped in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoppedNode {
    pub node: i32,
    pub ago_ms: i64,
    /// How long it may stay down.
    pub grace_ms: i64,
}

/// The last attempt to deliver alerts has failed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WebhookFailure {
    /// The time since the first failure in a row.
    pub for_ms: i64,
    /// Messages that are not delivered yet.
    pub waiting: u64,
    /// Never contains the URL, which is a secret.
    pub reason: String,
}
