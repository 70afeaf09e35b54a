//! Merges ordered ranges of rows.

use std::cmp::Reverse;

/// The rows of several ranges in order, from both ends. If several of them have a key, only the row of the
/// first one is returned.
pub(crate) struct Merged<'r, K>(pub(super) Vec<Part<'r, K>>);

/// An ordered range of rows whose next row at each end can be inspected.
pub(super) struct Part<'r, K> {
    rest: Box<dyn DoubleEndedIterator<Item = (K, &'r [u8])> + 'r>,
    /// The rows that were taken from `rest` but not returned yet, at [`FRONT`] and [`BACK`].
    ends: [Option<(K, &'r [u8])>; 2],
}

const FRONT: usize = 0;
const BACK: usize = 1;

impl<'r, K> Part<'r, K> {
    pub(super) fn new(rows: impl DoubleEndedIterator<Item = (K, &'r [u8])> + 'r) -> Self {
        Self { rest: Box::new(rows.fuse()), ends: [None, None] }
    }

    fn peek(&mut self, end: usize) -> Option<&K> {
        if self.ends[end].is_none() {
            let row = if end == FRONT { self.rest.next() } else { self.rest.next_back() };
            self.ends[end] = row.or_else(|| self.ends[1 - end].take());
        }
        self.ends[end].as_ref().map(|(key, _)| key)
    }
}

impl<'r, K: Ord> Merged<'r, K> {
    fn take_at(&mut self, end: usize) -> Option<(K, &'r [u8])> {
        let keys = self.0.iter_mut().enumerate().filter_map(|(at, it)| Some((it.peek(end)?, at)));
        let (_, at) = if end == FRONT {
            keys.min()
        } else {
            keys.max_by_key(|&(key, at)| (key, Reverse(at)))
        }?;
        let row = self.0[at].ends[end].take()?;
        // A row that was loaded or changed is both in a map and in the checkpoint.
        for part in &mut self.0 {
            part.ends[end].take_if(|(key, _)| *key == row.0);
        }
        Some(row)
    }
}

impl<'r, K: Ord> Iterator for Merged<'r, K> {
    type Item = (K, &'r [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        self.take_at(FRONT)
    }
}

impl<K: Ord> DoubleEndedIterator for Merged<'_, K> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.take_at(BACK)
    }
}
