//! The records of a partial match, as conditions and results see them.

use std::cell::Cell;
use std::fmt;
use std::ops::Deref;

use vltava_protocol::ids::Timestamp;

use super::partial::Chain;
use crate::format::Format;
use crate::record::Record;
use crate::windows::Window;

/// A record that a step has taken, or what was kept of it.
#[derive(Clone, Copy, Debug)]
pub struct Taken<'a, V: Format> {
    /// Its value, or what [`Pattern::keep`](crate::Pattern::keep) has written.
    pub value: V::View<'a>,
    /// Its timestamp.
    pub timestamp: Timestamp,
}

/// The records taken so far, by the names of their steps.
#[derive(Clone, Copy)]
pub struct Seen<'a, V: Format> {
    pub(crate) value: V,
    pub(crate) names: &'a [String],
    pub(crate) chain: Chain<'a>,
    /// Set when a closure reads the records.
    pub(crate) was_used: &'a Cell<bool>,
}

impl<'a, V: Format> Seen<'a, V> {
    /// The first record that a step has taken, if there is one.
    ///
    /// # Panics
    /// If the pattern has no step with this name. The same applies to the other methods.
    pub fn first(self, step: &str) -> Option<Taken<'a, V>> {
        self.newest_first(step).last()
    }

    /// The last record that a step has taken, if there is one.
    pub fn last(self, step: &str) -> Option<Taken<'a, V>> {
        self.newest_first(step).next()
    }

    /// All records that a step has taken, in order.
    pub fn all(self, step: &str) -> impl DoubleEndedIterator<Item = Taken<'a, V>> + use<'a, V> {
        let all: Vec<_> = self.newest_first(step).collect();
        all.into_iter().rev()
    }

    /// The records of all steps, the newest first, each with the name of its step.
    pub fn backwards(self) -> impl Iterator<Item = (&'a str, Taken<'a, V>)> + use<'a, V> {
        self.was_used.set(true);
        self.chain.newest_first().filter_map(move |(_, node)| {
            let taken =
                Taken { value: self.value.view(node.kept).ok()?, timestamp: Timestamp(node.at) };
            Some((self.names.get(usize::from(node.name))?.as_str(), taken))
        })
    }

    fn newest_first(self, step: &str) -> impl Iterator<Item = Taken<'a, V>> + use<'a, V> {
        self.was_used.set(true);
        let name = self.names.iter().position(|name| name == step);
        let name = name.unwrap_or_else(|| panic!("the pattern has no step called {step:?}"));
        let taken =
            self.chain.newest_first().filter(move |(_, node)| usize::from(node.name) == name);
        taken.filter_map(move |(_, node)| {
            let value = self.value.view(node.kept).ok()?;
            Some(Taken { value, timestamp: Timestamp(node.at) })
        })
    }
}

impl<V: Format> fmt::Debug for Seen<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seen").field("steps", &self.names).finish_non_exhaustive()
    }
}

/// A record that a step may take, with the records taken before.
#[derive(Clone, Copy)]
pub struct Candidate<'a, K: Format, V: Format> {
    pub(crate) record: Record<'a, K, V>,
    /// The records taken before.
    pub seen: Seen<'a, V>,
}

impl<'a, K: Format, V: Format> Deref for Candidate<'a, K, V> {
    type Target = Record<'a, K, V>;

    fn deref(&self) -> &Self::Target {
        &self.record
    }
}

impl<K: Format, V: Format> fmt::Debug for Candidate<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let raw = self.record.raw();
        f.debug_struct("Candidate").field("record", &raw).field("seen", &self.seen).finish()
    }
}

/// A match, or an incomplete one whose time has ended: the records that it has [taken](Seen).
#[derive(Clone, Copy, Debug)]
pub struct Found<'a, K: Format, V: Format> {
    /// The key of its records.
    pub key: K::View<'a>,
    /// From the first to the last record, or to the end of the time if the match was waiting for that.
    pub window: Window,
    pub(crate) seen: Seen<'a, V>,
}

impl<'a, K: Format, V: Format> Deref for Found<'a, K, V> {
    type Target = Seen<'a, V>;

    fn deref(&self) -> &Self::Target {
        &self.seen
    }
}
