//! The broker's keys that were set at its start.

use std::collections::BTreeMap;

/// The keys that are set, each with its normalized value.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Settings {
    values: BTreeMap<&'static str, String>,
}

impl Settings {
    pub(super) fn insert(&mut self, name: &'static str, value: String) {
        self.values.insert(name, value);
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
