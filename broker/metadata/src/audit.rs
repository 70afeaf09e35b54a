//! The events of the audit log, and those that wait in the metadata.
//!
//! The event of a metadata change is in the same batch of group 0 as the change, so either both are committed
//! or neither is. It stays in the [`Outbox`] of the image until the audit topic has it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// From this size on, the outbox takes no more events. The last change before that may exceed it.
pub const OUTBOX_BYTES_MAX: usize = 16 << 20;

/// One record of the audit topic. `docs/operate/audit.md` describes the fields.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Event {
    /// Unique in the cluster.
    pub id: String,
    /// Milliseconds since 1970 on the clock of `node`. With a count above 1, the time of the first.
    pub timestamp: i64,
    /// The node that has handled the request.
    pub node: i32,
    pub kind: Kind,
    /// The principal, such as `User:alice`. `None` for a failed login with an unknown name.
    pub user: Option<String>,
    pub address: Option<IpAddr>,
    /// Such as `topic.create`, `login` or `read`.
    pub action: String,
    /// Such as `topic:orders` or `cluster`.
    pub resource: String,
    pub result: Outcome,
    /// Kafka's name of the error, or why a login has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// What has allowed the action, or the one rule that has denied it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<String>,
    /// How many occurrences the event stands for.
    pub count: u64,
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub details: Map<String, Value>,
}

/// What an event is about.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// An attempt to change something.
    #[default]
    Change,
    Login,
    /// Checks of the permission to read or write, and all denied checks that are not part of a change.
    Access,
    /// Events that are missing from the audit log.
    Dropped,
}

/// How an attempt has ended.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    #[default]
    Ok,
    /// A permission was missing.
    Denied,
    /// Any other error.
    Failed,
    /// The request has timed out or was abandoned. The change may have been made.
    Unknown,
}

impl Event {
    /// The value of its record.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings, numbers and lists are JSON")
    }
}

/// The events of committed changes that the audit topic may not have yet, by their numbers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Outbox {
    /// With their encoded sizes.
    events: BTreeMap<u64, (Arc<Event>, usize)>,
    bytes: usize,
}

impl Outbox {
    pub fn len(&self) -> usize {
        self.events.len()
    }

    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// The encoded size of all events.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= OUTBOX_BYTES_MAX
    }

    /// The events with their encoded sizes, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (&Event, usize)> {
        self.events.values().map(|(event, bytes)| (&**event, *bytes))
    }

    /// The number for the next event. Numbers start again whenever the outbox is empty.
    pub fn next_number(&self) -> u64 {
        self.events.last_key_value().map_or(0, |(last, _)| last.saturating_add(1))
    }

    /// The number of the event with this id, if it is still here.
    pub fn number_of(&self, id: &str) -> Option<u64> {
        self.numbered().find(|(_, event)| event.id == id).map(|(number, _)| number)
    }

    pub(crate) fn numbered(&self) -> impl Iterator<Item = (u64, &Event)> {
        self.events.iter().map(|(number, (event, _))| (*number, &**event))
    }

    pub(crate) fn insert(&mut self, number: u64, event: Event) {
        let bytes = event.encode().len();
        let replaced = self.events.insert(number, (Arc::new(event), bytes));
        self.bytes = self.bytes + bytes - replaced.map_or(0, |(_, bytes)| bytes);
    }

    pub(crate) fn remove_through(&mut self, through: u64) {
        while let Some(first) = self.events.first_entry().filter(|it| *it.key() <= through) {
            self.bytes -= first.remove().1;
        }
    }
}

#[cfg(test)]
mod tests;
