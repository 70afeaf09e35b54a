//! An ordered map that can be copied in constant time: its entries are in chunks that copies share, and a
//! change copies at most one of them. So a partition's lock is not held while a table is saved.

use std::sync::Arc;

/// The most entries per chunk.
const CHUNK_ENTRIES_MAX: usize = 128;

/// An ordered copy-on-write map whose clones share their chunks.
#[derive(Clone, Debug)]
pub(super) struct Chunks<K, V> {
    /// In order; no chunk is empty.
    chunks: Vec<Arc<Vec<(K, V)>>>,
    len: usize,
}

impl<K, V> Default for Chunks<K, V> {
    fn default() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for Chunks<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for Chunks<K, V> {}

impl<K, V> Chunks<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(|(key, value)| (key, value))
    }
}

impl<K: Clone + Ord, V: Clone> Chunks<K, V> {
    /// The chunk that contains the key, or should contain it, and the position in it.
    fn find(&self, key: &K) -> Option<(usize, Result<usize, usize>)> {
        let after = self.chunks.partition_point(|chunk| chunk[0].0 <= *key);
        let at = after.saturating_sub(1);
        let place = self.chunks.get(at)?.binary_search_by(|(known, _)| known.cmp(key));
        Some((at, place))
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        match self.find(key)? {
            (at, Ok(place)) => Some(&self.chunks[at][place].1),
            _ => None,
        }
    }

    /// The value of a key, inserted if it is missing.
    pub(super) fn get_or_insert(&mut self, key: K, value: impl FnOnce() -> V) -> &mut V {
        let (mut at, mut place) = match self.find(&key) {
            Some((at, Ok(place))) => return &mut Arc::make_mut(&mut self.chunks[at])[place].1,
            Some((at, Err(place))) => (at, place),
            None => {
                self.chunks.push(Arc::default());
                (0, 0)
            }
        };
        if self.chunks[at].len() == CHUNK_ENTRIES_MAX {
            // When appending at the end, keep all earlier chunks as full as possible.
            let middle = if place == CHUNK_ENTRIES_MAX { place } else { CHUNK_ENTRIES_MAX / 2 };
            let upper = Arc::make_mut(&mut self.chunks[at]).split_off(middle);
            self.chunks.insert(at + 1, Arc::new(upper));
            if place >= middle {
                (at, place) = (at + 1, place - middle);
            }
        }
        self.len += 1;
        let chunk = Arc::make_mut(&mut self.chunks[at]);
        chunk.insert(place, (key, value()));
        &mut chunk[place].1
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let (at, Ok(place)) = self.find(key)? else { return None };
        let chunk = Arc::make_mut(&mut self.chunks[at]);
        let (_, value) = chunk.remove(place);
        if chunk.is_empty() {
            self.chunks.remove(at);
        }
        self.len -= 1;
        Some(value)
    }

    /// Changes all values for which `is_due` is true, and copies only their chunks.
    pub(super) fn change(&mut self, is_due: impl Fn(&V) -> bool, mut change: impl FnMut(&mut V)) {
        for chunk in &mut self.chunks {
            if chunk.iter().any(|(_, value)| is_due(value)) {
                let due = Arc::make_mut(chunk).iter_mut().map(|(_, value)| value);
                due.filter(|value| is_due(value)).for_each(&mut change);
            }
        }
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&K, &V) -> bool) {
        self.chunks.retain_mut(|chunk| {
            if !chunk.iter().all(|(key, value)| is_kept(key, value)) {
                Arc::make_mut(chunk).retain(|(key, value)| is_kept(key, value));
            }
            !chunk.is_empty()
        });
        self.len = self.chunks.iter().map(|chunk| chunk.len()).sum();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::log::model::Rng;

    #[test]
    fn is_an_ordered_map_and_copies_stay_as_they_were() {
        let mut rng = Rng::new(1);
        let mut chunks = Chunks::default();
        let mut model = BTreeMap::new();
        let mut copies = Vec::new();
        for step in 0..20_000_u64 {
            let key = if rng.below(2) == 0 { step } else { rng.below(2000) };
            match rng.below(8) {
                0..5 => {
                    *chunks.get_or_insert(key, || 0) += step;
                    *model.entry(key).or_default() += step;
                }
                5..7 => assert_eq!(chunks.remove(&key), model.remove(&key)),
                _ if step % 500 == 0 => {
                    chunks.retain(|key, value| key % 3 != value % 3);
                    model.retain(|key, value| *key % 3 != *value % 3);
                }
                _ => assert_eq!(chunks.get(&key), model.get(&key)),
            }
            assert_eq!(chunks.len(), model.len());
            if step % 2000 == 0 {
                copies.push((chunks.clone(), model.clone()));
            }
        }
        copies.push((chunks, model));
        for (chunks, model) in copies {
            assert!(chunks.iter().eq(model.iter()));
        }
    }

    #[test]
    fn a_change_copies_one_chunk() {
        let mut chunks = Chunks::default();
        for key in 0..100_000 {
            chunks.get_or_insert(key, || key);
        }
        assert_eq!(chunks.chunks.len(), 100_000_usize.div_ceil(CHUNK_ENTRIES_MAX));
        let copy = chunks.clone();
        *chunks.get_or_insert(50_000, || 0) = 1;
        chunks.get_or_insert(100_000, || 0);
        chunks.remove(&0);
        let both = chunks.chunks.iter().zip(&copy.chunks);
        assert_eq!(both.filter(|(one, other)| !Arc::ptr_eq(one, other)).count(), 3);
    }
}
