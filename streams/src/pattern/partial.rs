//! Partial matches as rows of the state store.
//!
//! Each record that a partial match takes is one row, which links to the previous record. Partial matches
//! with the same beginning share these rows. One more row per key, the head, lists its partial matches. A key
//! without any has no rows.
//!
//! ```text
//! head    key: prefix                value: fingerprint u64 | next record u64 | timer i64 | releases u32
//!                                    | releases | partial matches
//!         release: node u64 | change of its reference count i64
//!         partial: first record u64 | its time i64 | last node u64 | found u8 | transitions u16 | u16 each
//! node    key: prefix | 0 | id u64   value: node before u64 | name u16 | time i64 | 0, or 1 | kept
//! uses    key: prefix | 1 | id u64   value: reference count u64 of a node, if more than 1
//! prefix  prefix of the store | length of the key u32 | key
//! ```

use std::collections::BTreeMap;

use super::automaton::{NameId, TransitionId};
use crate::state::store::{Key, StateStore, StoreId};

/// No node: the predecessor of the first record.
pub(crate) const NO_NODE: u64 = u64::MAX;
/// The bits of a node's id that distinguish the nodes of one record.
const INDEX_BITS: u32 = 24;
const NODE: u8 = 0;
const USES: u8 = 1;
/// The most nodes that are removed at once. The partial matches of a hot key can have millions, which no
/// entry of the changelog could remove.
const REMOVED_MAX: usize = if cfg!(test) { 2 } else { 10_000 };

/// The id of a record's node.
pub(crate) fn node_id(record: u64, index: usize) -> u64 {
    record << INDEX_BITS | index as u64
}

/// The index of a node among those of its record.
pub(crate) fn index_of(node: u64) -> usize {
    (node & ((1 << INDEX_BITS) - 1)) as usize
}

/// The record number of a node.
pub(crate) fn record_of(node: u64) -> u64 {
    node >> INDEX_BITS
}

/// The store of a key's rows, and their prefix within it.
#[derive(Debug)]
pub(crate) struct KeyPrefix {
    store: StoreId,
    pub(super) bytes: Key,
}

pub(crate) fn key_prefix(store: StoreId, key: &[u8]) -> KeyPrefix {
    KeyPrefix { store, bytes: Key::concat(&[&(key.len() as u32).to_be_bytes(), key]) }
}

fn row(key_prefix: &KeyPrefix, kind: u8, id: u64) -> Key {
    Key::concat(&[&key_prefix.bytes, &[kind], &id.to_be_bytes()])
}

/// A record that was taken.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Node<'a> {
    pub(crate) before: u64,
    pub(crate) name: NameId,
    pub(crate) at: i64,
    pub(crate) kept: Option<&'a [u8]>,
}

impl<'a> Node<'a> {
    fn decode(mut row: &'a [u8]) -> Option<Self> {
        let before = u64::from_be_bytes(take(&mut row)?);
        let name = take(&mut row)?;
        let name = NameId::from_be_bytes(name);
        let at = i64::from_be_bytes(take(&mut row)?);
        let [is_kept] = take(&mut row)?;
        Some(Self { before, name, at, kept: (is_kept > 0).then_some(row) })
    }

    fn encode(&self) -> Vec<u8> {
        let (before, name, at) =
            (self.before.to_be_bytes(), self.name.to_be_bytes(), self.at.to_be_bytes());
        let is_kept = [u8::from(self.kept.is_some())];
        [&before[..], &name, &at, &is_kept, self.kept.unwrap_or_default()].concat()
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

/// The records that a partial match has taken.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Chain<'a> {
    pub(crate) rows: &'a StateStore,
    pub(crate) key_prefix: &'a KeyPrefix,
    /// The last node, and its content if it is not a row yet.
    pub(crate) last: u64,
    pub(crate) newest: Option<Node<'a>>,
}

impl<'a> Chain<'a> {
    /// The nodes with their ids, newest first.
    pub(crate) fn newest_first(self) -> impl Iterator<Item = (u64, Node<'a>)> + use<'a> {
        let node = move |id| {
            let row = (id != NO_NODE)
                .then(|| self.rows.get(self.key_prefix.store, &row(self.key_prefix, NODE, id)));
            Some((id, Node::decode(row.flatten()?)?))
        };
        let first = self.newest.map(|newest| (self.last, newest)).or_else(|| node(self.last));
        std::iter::successors(first, move |(_, after)| node(after.before))
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Partial {
    /// The number of its first record, and that record's timestamp.
    pub(crate) begin: u64,
    pub(crate) began: i64,
    /// The node of its last record.
    pub(crate) last: u64,
    /// The records taken so far were already a match.
    pub(crate) is_found: bool,
    pub(crate) transitions: Vec<TransitionId>,
}

/// The partial matches of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Head {
    /// The number of the next record.
    pub(crate) next: u64,
    /// When its timer is due, if it has one.
    pub(crate) timer: Option<i64>,
    pub(crate) partials: Vec<Partial>,
    /// The references that have ended, and whose nodes are not removed yet.
    pub(crate) releases: Uses,
}

impl Head {
    pub(crate) const EMPTY: Self =
        Self { next: 0, timer: None, partials: Vec::new(), releases: Uses(BTreeMap::new()) };

    /// The state of a key. If it belongs to another pattern, returns the time of its timer as an error.
    pub(crate) fn read(
        rows: &StateStore,
        key_prefix: &KeyPrefix,
        fingerprint: u64,
    ) -> Result<Self, Option<i64>> {
        let Some(mut row) = rows.get(key_prefix.store, &key_prefix.bytes) else {
            return Ok(Self::EMPTY);
        };
        let known = take(&mut row).map(u64::from_be_bytes);
        let next = take(&mut row).map(u64::from_be_bytes);
        let timer = take(&mut row).map(i64::from_be_bytes).filter(|timer| *timer != i64::MAX);
        let count = take(&mut row).map_or(0, u32::from_be_bytes);
        let release =
            |_| Some((u64::from_be_bytes(take(&mut row)?), i64::from_be_bytes(take(&mut row)?)));
        let releases = Uses((0..count).map_while(release).collect());
        let mut partials = Vec::new();
        while let Some(partial) = Partial::decode(&mut row) {
            partials.push(partial);
        }
        let next = next.filter(|_| known == Some(fingerprint)).ok_or(timer)?;
        Ok(Self { next, timer, partials, releases })
    }

    pub(crate) fn write(&self, rows: &mut StateStore, key_prefix: &KeyPrefix, fingerprint: u64) {
        if self.partials.is_empty() && self.releases.is_empty() {
            rows.put(key_prefix.store, &key_prefix.bytes, None);
            return;
        }
        let timer = self.timer.unwrap_or(i64::MAX);
        let mut row = fingerprint.to_be_bytes().to_vec();
        row.extend(self.next.to_be_bytes());
        row.extend(timer.to_be_bytes());
        row.extend((self.releases.0.len() as u32).to_be_bytes());
        for (node, more) in &self.releases.0 {
            row.extend(node.to_be_bytes());
            row.extend(more.to_be_bytes());
        }
        self.partials.iter().for_each(|partial| partial.encode(&mut row));
        rows.put(key_prefix.store, &key_prefix.bytes, Some(&row));
    }
}

impl Partial {
    fn decode(row: &mut &[u8]) -> Option<Self> {
        let begin = u64::from_be_bytes(take(row)?);
        let began = i64::from_be_bytes(take(row)?);
        let last = u64::from_be_bytes(take(row)?);
        let [is_found] = take(row)?;
        let count = u16::from_be_bytes(take(row)?);
        let transitions = (0..count)
            .map(|_| take(row).map(TransitionId::from_be_bytes))
            .collect::<Option<_>>()?;
        Some(Self { begin, began, last, is_found: is_found > 0, transitions })
    }

    fn encode(&self, row: &mut Vec<u8>) {
        row.extend(self.begin.to_be_bytes());
        row.extend(self.began.to_be_bytes());
        row.extend(self.last.to_be_bytes());
        row.push(u8::from(self.is_found));
        row.extend((self.transitions.len() as u16).to_be_bytes());
        row.extend(self.transitions.iter().flat_map(|transition| transition.to_be_bytes()));
    }
}

/// Changes to the nodes' reference counts.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Uses(BTreeMap<u64, i64>);

impl Uses {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn add(&mut self, node: u64, more: i64) {
        if node != NO_NODE {
            *self.0.entry(node).or_default() += more;
        }
    }

    /// Writes a new node with a reference count of one.
    pub(crate) fn put(
        &mut self,
        rows: &mut StateStore,
        key_prefix: &KeyPrefix,
        id: u64,
        node: &Node<'_>,
    ) {
        rows.put(key_prefix.store, &row(key_prefix, NODE, id), Some(&node.encode()));
        self.add(node.before, 1);
    }

    /// Applies the changes, and removes unused nodes up to a limit. Returns the releases that are left.
    pub(crate) fn remove_unused(mut self, rows: &mut StateStore, key_prefix: &KeyPrefix) -> Self {
        let mut left = Self::default();
        let mut removed = 0;
        // A node is newer than its predecessor, so each is visited once.
        while let Some((id, more)) = self.0.pop_last() {
            if more == 0 {
                continue;
            }
            if more < 0 && removed == REMOVED_MAX {
                left.add(id, more);
                continue;
            }
            let (node, uses) = (row(key_prefix, NODE, id), row(key_prefix, USES, id));
            let shared =
                rows.get(key_prefix.store, &uses).and_then(|row| row.first_chunk().copied());
            let before = shared.map_or(1, i64::from_be_bytes);
            let now = before + more;
            if now == 0 {
                let last = rows
                    .get(key_prefix.store, &node)
                    .and_then(Node::decode)
                    .map_or(NO_NODE, |it| it.before);
                self.add(last, -1);
                rows.put(key_prefix.store, &node, None);
                removed += 1;
            }
            if now > 1 {
                rows.put(key_prefix.store, &uses, Some(&now.to_be_bytes()));
            } else if shared.is_some() {
                rows.put(key_prefix.store, &uses, None);
            }
        }
        left
    }
}

/// Removes all state of a key. The number of its partial matches is unknown.
pub(crate) fn clear(rows: &mut StateStore, key_prefix: &KeyPrefix) {
    let last = row(key_prefix, USES, u64::MAX);
    let all: Vec<Vec<u8>> = rows
        .between(key_prefix.store, &key_prefix.bytes, &last)
        .map(|(row, _)| row.to_vec())
        .collect();
    for row in &all {
        rows.put(key_prefix.store, row, None);
    }
}
