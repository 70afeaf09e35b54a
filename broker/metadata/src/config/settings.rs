//! The broker's keys that were set at its start.

use std::collections::BTreeMap;

/// The keys that can also be set for one listener, as `listener.name.NAME.KEY` (KIP-103).
pub(super) const LISTENER_KEYS: &[&str] = &[
    "connections.max.reauth.ms",
    "sasl.enabled.mechanisms",
    "ssl.client.auth",
    "ssl.principal.mapping.rules",
    "ssl.truststore.location",
];

/// The keys that are set, each with its normalized value.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Settings {
    values: BTreeMap<&'static str, String>,
    /// By the name of the listener in lowercase, and the key.
    of_listeners: BTreeMap<(String, &'static str), String>,
}

impl Settings {
    pub(super) fn insert(&mut self, name: &'static str, value: String) {
        self.values.insert(name, value);
    }

    pub(super) fn insert_for(&mut self, listener: &str, name: &'static str, value: String) {
        self.of_listeners.insert((listener.to_lowercase(), name), value);
    }

    /// The value of a key, if it was set for this listener.
    pub fn of_listener(&self, listener: &str, name: &'static str) -> Option<&str> {
        self.of_listeners.get(&(listener.to_lowercase(), name)).map(String::as_str)
    }

    /// The keys that are set for a listener, each after its name in lowercase.
    pub(super) fn listener_keys(&self) -> impl Iterator<Item = &(String, &'static str)> {
        self.of_listeners.keys()
    }

    /// The value of a key, if it was set.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// The keys that are set, with their values.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.values.iter().map(|(name, value)| (*name, value.as_str()))
    }
}
