//! The rows in memory. Each store has one ordered map for its rows and one for its timers.
//!
//! The changelog and the checkpoint identify a row by its *full key*, which contains the prefix of its store.
//! The keys of a map omit that prefix, so most of them are inline, and a search does not compare names.
//!
//! ```text
//! full key                             map                      key in the map
//! prefix | key                         the rows of a store      key
//! 3 | due i64 | prefix | payload       the timers of a store    due i64 | payload
//! any other                            the rows of the task     the full key
//! ```
//!
//! **Invariant:** each full key belongs to exactly one map, and a map sorts its keys like their full keys.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

use smallvec::SmallVec;
use vltava_protocol::ids::Offset;

use super::journal::WriteId;
use super::merged::Part;
use super::{Key, Size};

/// The first byte of the prefix of a store, and of a global table. The name's length and the name follow.
pub(crate) const STORE: u8 = 1;
pub(crate) const GLOBAL: u8 = 4;
/// The first byte of a timer's full key.
pub(crate) const TIMER: u8 = 3;
const DUE_BYTES: usize = size_of::<i64>();

/// A value is overwritten in place if at most this many bytes of its allocation stay unused.
const UNUSED_BYTES_MAX: usize = 16;
/// A value that grows within a step gets room for this multiple of its length.
const GROWTH_FACTOR: usize = 4;

/// The key of a row in the changelog and in the checkpoint.
pub(crate) type FullKey = SmallVec<u8, 128>;

/// Identifies a store within its task. It is the index of the map with the store's rows, and is never stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct StoreId(usize);

impl StoreId {
    /// The task's own metadata and its parked timers. Their keys are full keys.
    pub(crate) const TASK: Self = Self(0);
    /// The id in an operator before its `init`. An access with this id panics.
    pub(crate) const UNOPENED: Self = Self(usize::MAX);

    /// Asserts that a full key of a store is not used as a key of the task.
    #[inline]
    pub(super) fn assert_owns(self, key: &[u8]) {
        assert!(self != Self::TASK || KeyParts::of(key).rest == key, "the key belongs to a store");
    }

    /// The map with the store's timers, which follows the map with its rows.
    pub(super) fn timers(self) -> Self {
        Self(self.0 | 1)
    }
}

/// The maps of all stores of a task.
pub(super) struct Maps {
    all: Vec<Map>,
    /// The size of all rows in the maps, with their full keys.
    size: Size,
}

struct Map {
    layout: Layout,
    rows: BTreeMap<Key, Row>,
    /// The bytes of their full keys and values.
    bytes: usize,
}

/// Converts between the keys of a map and full keys.
struct Layout {
    prefix: Vec<u8>,
    has_timers: bool,
}

/// A row in a map.
pub(crate) struct Row {
    pub(super) value: SmallVec<u8, 16>,
    pub(super) last_write: WriteId,
    /// A checkpoint that contains the entry at this offset has the value.
    changed_in: Offset,
}

/// The place of a key in its map, with or without a row.
pub(super) struct Slot<'m> {
    entry: Entry<'m, Key, Row>,
    layout: &'m Layout,
    size: &'m mut Size,
    map_bytes: &'m mut usize,
}

/// The parts of a full key. Only a timer has a `due`, and the task's own rows have no `prefix`.
pub(super) struct KeyParts<'k> {
    pub(super) due: Option<&'k [u8; DUE_BYTES]>,
    pub(super) prefix: &'k [u8],
    pub(super) rest: &'k [u8],
}

impl Default for Maps {
    fn default() -> Self {
        let mut maps = Self { all: Vec::new(), size: Size::default() };
        maps.open(b"");
        maps
    }
}

impl Maps {
    pub(super) fn open(&mut self, prefix: &[u8]) -> StoreId {
        if let Some(at) = self.all.iter().step_by(2).position(|map| map.layout.prefix == prefix) {
            return StoreId(2 * at);
        }
        assert_eq!(KeyParts::of(prefix).prefix, prefix, "a replay could not find this store");
        let store = StoreId(self.all.len());
        self.all.extend([false, true].map(|has_timers| Map {
            layout: Layout { prefix: prefix.to_vec(), has_timers },
            rows: BTreeMap::new(),
            bytes: 0,
        }));
        store
    }

    /// The map of a full key, and the key in it. The store may belong to another version of the program.
    pub(super) fn locate(&mut self, full_key: &[u8]) -> (StoreId, Key) {
        let KeyParts { due, prefix, rest } = KeyParts::of(full_key);
        let store = self.open(prefix);
        match due {
            Some(due) => (store.timers(), Key::concat(&[due, rest])),
            None => (store, Key::from_slice(rest)),
        }
    }

    /// The name of each store, the number of its rows, and the bytes of its rows and timers.
    pub(super) fn sizes(&self) -> impl Iterator<Item = (&[u8], usize, usize)> {
        self.all.as_chunks::<2>().0.iter().filter_map(|[own, timers]| {
            Some((own.layout.prefix.get(2..)?, own.rows.len(), own.bytes + timers.bytes))
        })
    }

    pub(super) fn size(&self) -> Size {
        self.size
    }

    #[inline]
    pub(super) fn rows(&self, store: StoreId) -> &BTreeMap<Key, Row> {
        &self.all[store.0].rows
    }

    pub(super) fn full_key(&self, store: StoreId, key: &[u8]) -> FullKey {
        self.all[store.0].layout.full_key(key)
    }

    #[inline]
    pub(super) fn slot(&mut self, store: StoreId, key: Key) -> Slot<'_> {
        let Map { layout, rows, bytes } = &mut self.all[store.0];
        Slot { entry: rows.entry(key), layout, size: &mut self.size, map_bytes: bytes }
    }

    pub(super) fn slot_by_full_key(&mut self, full_key: &[u8]) -> Slot<'_> {
        let (store, key) = self.locate(full_key);
        self.slot(store, key)
    }

    /// Drops all rows. The ids of the stores stay valid.
    pub(super) fn clear(&mut self) {
        self.drop_before(Offset(i64::MAX));
    }

    /// Drops the rows whose last change is in an entry before this offset.
    pub(super) fn drop_before(&mut self, end: Offset) {
        self.size = Size::default();
        for Map { layout, rows, bytes } in &mut self.all {
            let before = self.size.bytes;
            let all = std::mem::take(rows).into_iter();
            for (key, row) in all.filter(|(_, row)| row.changed_in >= end) {
                self.size.replace(layout.full_key_bytes(&key), None, Some(&row.value));
                rows.insert(key, row);
            }
            *bytes = self.size.bytes - before;
        }
    }

    /// Appends the full key of the first timer in any map, if there is one.
    pub(super) fn append_first_timer(&self, out: &mut Vec<u8>) {
        let timers = self.all.iter().filter(|map| map.layout.has_timers);
        let firsts = timers.filter_map(|map| Some((map.rows.first_key_value()?.0, &map.layout)));
        let first = firsts.min_by_key(|&(key, it)| (&key[..DUE_BYTES], &it.prefix));
        let Some((key, layout)) = first else { return };
        layout.write_full_key(key, |part| out.extend_from_slice(part));
    }

    /// The rows of each map between two full keys.
    pub(super) fn scan(&self, first: Bound<&[u8]>, last: Bound<&[u8]>) -> Vec<Part<'_, FullKey>> {
        // The range becomes half-open. The successor of a key is that key with a zero appended.
        let start = match first {
            Bound::Included(key) => key.to_vec(),
            Bound::Excluded(key) => [key, &[0]].concat(),
            Bound::Unbounded => Vec::new(),
        };
        let end = match last {
            Bound::Included(key) => Some([key, &[0]].concat()),
            Bound::Excluded(key) => Some(key.to_vec()),
            Bound::Unbounded => None,
        };
        let parts = self.all.iter().filter_map(|Map { layout, rows, .. }| {
            let start = Bound::Included(layout.lower_bound(&start)?);
            let end = end.as_ref().and_then(|end| layout.lower_bound(end));
            let rows = rows.range((start, end.map_or(Bound::Unbounded, Bound::Excluded)));
            // An empty range needs no part.
            rows.clone().next()?;
            Some(Part::new(rows.map(|(key, row)| (layout.full_key(key), &row.value[..]))))
        });
        parts.collect()
    }
}

impl Layout {
    fn full_key_bytes(&self, key: &[u8]) -> usize {
        usize::from(self.has_timers) + self.prefix.len() + key.len()
    }

    #[inline]
    fn full_key(&self, key: &[u8]) -> FullKey {
        let mut full_key = FullKey::new();
        self.write_full_key(key, |part| full_key.extend_from_slice_copy(part));
        full_key
    }

    #[inline]
    fn write_full_key(&self, mut key: &[u8], mut write: impl FnMut(&[u8])) {
        if self.has_timers {
            write(&[TIMER]);
            write(&key[..DUE_BYTES]);
            key = &key[DUE_BYTES..];
        }
        write(&self.prefix);
        write(key);
    }

    /// The key from which on the map's rows are at or after `full_key`. `None` if all are before it.
    fn lower_bound(&self, full_key: &[u8]) -> Option<Key> {
        fn after<'k>(prefix: &[u8], key: &'k [u8]) -> Option<&'k [u8]> {
            key.strip_prefix(prefix).or_else(|| (key < prefix).then_some(&[][..]))
        }
        if !self.has_timers {
            return after(&self.prefix, full_key).map(Key::from_slice);
        }
        let timer = after(&[TIMER], full_key)?;
        let Some((due, rest)) = timer.split_first_chunk::<DUE_BYTES>() else {
            return Some(Key::from_slice(timer));
        };
        match after(&self.prefix, rest) {
            Some(payload) => Some(Key::concat(&[due, payload])),
            None => Key::after_prefix(due),
        }
    }
}

impl Slot<'_> {
    #[inline]
    pub(super) fn row(&self) -> Option<&Row> {
        match &self.entry {
            Entry::Occupied(entry) => Some(entry.get()),
            Entry::Vacant(_) => None,
        }
    }

    pub(super) fn row_mut(&mut self) -> Option<&mut Row> {
        match &mut self.entry {
            Entry::Occupied(entry) => Some(entry.get_mut()),
            Entry::Vacant(_) => None,
        }
    }

    #[inline]
    pub(super) fn full_key(&self) -> FullKey {
        self.layout.full_key(self.entry.key())
    }

    #[inline]
    pub(super) fn full_key_bytes(&self) -> usize {
        self.layout.full_key_bytes(self.entry.key())
    }

    #[inline]
    pub(super) fn append_full_key(&self, out: &mut Vec<u8>) {
        self.layout.write_full_key(self.entry.key(), |part| out.extend_from_slice(part));
    }

    /// Whether the row belongs to a store, and not to the task itself.
    pub(super) fn is_in_store(&self) -> bool {
        !self.layout.prefix.is_empty()
    }

    /// Appends to the value of its row, with room for more until [`Row::shrink`].
    pub(super) fn append(mut self, bytes: &[u8]) {
        self.size.bytes += bytes.len();
        *self.map_bytes += bytes.len();
        let value = &mut self.row_mut().expect("only a row in memory grows in place").value;
        if value.len() + bytes.len() > value.capacity() {
            value.grow(GROWTH_FACTOR * (value.len() + bytes.len()));
        }
        value.extend_from_slice_copy(bytes);
    }

    #[inline]
    pub(super) fn set(self, value: Option<&[u8]>, last_write: WriteId, changed_in: Offset) {
        let key_bytes = self.full_key_bytes();
        let Self { entry, size, map_bytes, .. } = self;
        let other_bytes = size.bytes - *map_bytes;
        match entry {
            Entry::Vacant(entry) => {
                size.replace(key_bytes, None, value);
                if let Some(value) = value {
                    // The value is filled in place, because a move of bytes that were just written is slow.
                    let empty = SmallVec::with_capacity(value.len());
                    let row = entry.insert(Row { value: empty, last_write, changed_in });
                    row.value.extend_from_slice_copy(value);
                }
            }
            Entry::Occupied(entry) => {
                size.replace(key_bytes, Some(&entry.get().value), value);
                match value {
                    Some(value) => entry.into_mut().overwrite(value, last_write, changed_in),
                    None => drop(entry.remove()),
                }
            }
        }
        *map_bytes = size.bytes - other_bytes;
    }
}

impl Row {
    /// Frees the unused room of its value, which the memory budget does not count.
    pub(super) fn shrink(&mut self) {
        if self.value.capacity() > self.value.len() + UNUSED_BYTES_MAX {
            self.value = SmallVec::from(&self.value[..]);
        }
    }

    fn overwrite(&mut self, value: &[u8], write: WriteId, entry: Offset) {
        self.last_write = write;
        self.changed_in = entry;
        if (value.len()..=value.len() + UNUSED_BYTES_MAX).contains(&self.value.capacity()) {
            self.value.clear();
        } else {
            // A value whose length has changed often grows further.
            self.value = SmallVec::with_capacity(value.len().next_multiple_of(UNUSED_BYTES_MAX));
        }
        self.value.extend_from_slice_copy(value);
    }
}

impl<'k> KeyParts<'k> {
    pub(super) fn of(full_key: &'k [u8]) -> Self {
        let timer = full_key.strip_prefix(&[TIMER]).and_then(<[u8]>::split_first_chunk);
        let (due, key) = timer.map_or((None, full_key), |(due, key)| (Some(due), key));
        let in_store = match key {
            [STORE | GLOBAL, length, ..] => key.split_at_checked(2 + usize::from(*length)),
            _ => None,
        };
        let (prefix, rest) = in_store.unwrap_or((&[], key));
        Self { due, prefix, rest }
    }
}
