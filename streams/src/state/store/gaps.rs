//! Ranges of keys in which a checkpoint has no row that the store needs.
//!
//! A search on the disk steps over each removed row and each tombstone. After many deletions, operators such
//! as `min` and `OVER` would repeat that for every change. A gap stays valid until the next spill, because a
//! key that is set in the meantime is in memory.

use std::ops::{Bound, Range};

use super::key::Key;

const GAPS_MAX: usize = 32;
/// The memory budget does not count the gaps, so fewer are kept if their keys exceed this size together.
const BYTES_MAX: usize = 1 << 20;
/// This many are kept whatever their size, because one change can search several ranges.
const GAPS_MIN: usize = 4;

/// The gaps that were used last, oldest first. They do not touch each other.
#[derive(Default)]
pub(super) struct Gaps(Vec<Range<Key>>);

impl Gaps {
    /// A range without the gaps at its ends.
    pub(super) fn trim<'k>(&'k self, keys: &'k Range<Key>) -> Range<&'k [u8]> {
        let first = self.0.iter().find(|gap| gap.contains(&keys.start));
        let last = self.0.iter().find(|gap| keys.end > gap.start && keys.end <= gap.end);
        let start = first.map_or(&keys.start, |gap| &gap.end);
        let end = last.map_or(&keys.end, |gap| &gap.start);
        Range { start: &start[..], end: &end[..] }
    }

    pub(super) fn add(&mut self, Range { mut start, mut end }: Range<Key>) {
        if start >= end {
            return;
        }
        while let Some(at) = self.0.iter().position(|gap| gap.start <= end && start <= gap.end) {
            let gap = self.0.remove(at);
            (start, end) = (start.min(gap.start), end.max(gap.end));
        }
        self.0.push(start..end);
        while self.0.len() > GAPS_MAX || (self.0.len() > GAPS_MIN && self.bytes() > BYTES_MAX) {
            self.0.remove(0);
        }
    }

    fn bytes(&self) -> usize {
        self.0.iter().map(|gap| gap.start.len() + gap.end.len()).sum()
    }
}

/// The keys between two bounds, unless one is missing.
pub(super) fn half_open(first: Bound<&[u8]>, last: Bound<&[u8]>) -> Option<Range<Key>> {
    let place = |bound: Bound<&[u8]>, is_end: bool| match (bound, is_end) {
        (Bound::Included(key), false) | (Bound::Excluded(key), true) => Some(Key::from_slice(key)),
        (Bound::Included(key) | Bound::Excluded(key), _) => Some(successor(key)),
        (Bound::Unbounded, _) => None,
    };
    Some(place(first, false)?..place(last, true)?)
}

pub(super) fn successor(key: &[u8]) -> Key {
    Key::concat(&[key, &[0]])
}
