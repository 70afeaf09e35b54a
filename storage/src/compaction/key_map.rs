//! The last offset of each key. Keys are known by a hash of 128 bits with a secret seed, so that nobody can
//! choose two keys that pass for one.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher, RandomState};

use vltava_protocol::ids::Offset;

/// The memory for a key: its hash and its offset, and the free places of the table.
pub const KEY_BYTES: usize = 50;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct KeyHash(u64, u64);

impl Hash for KeyHash {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0);
    }
}

/// Passes on what is a hash already.
#[derive(Default)]
struct Unchanged(u64);

impl Hasher for Unchanged {
    fn write(&mut self, _bytes: &[u8]) {
        unreachable!("a key's hash is written as a number");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The last offset of each key, for the records from `start` on.
pub(super) struct KeyMap {
    seeds: [RandomState; 2],
    last: HashMap<KeyHash, Offset, BuildHasherDefault<Unchanged>>,
    keys_max: usize,
    start: Offset,
    /// One bit for each offset from `start` on: whether a later record has its key. So the second pass over a
    /// record needs no hash, and most batches need no second look.
    replaced: Vec<u64>,
}

impl KeyMap {
    pub(super) fn new(start: Offset, keys_max: usize) -> Self {
        let seeds = [RandomState::new(), RandomState::new()];
        Self { seeds, last: HashMap::default(), keys_max, start, replaced: Vec::new() }
    }

    /// Whether there is room for a batch of this many records that ends at `end`.
    pub(super) fn fits(&self, records: i32, end: Offset) -> bool {
        let words = usize::try_from((end - self.start) / 64).unwrap_or(usize::MAX);
        self.last.len() + records.unsigned_abs() as usize <= self.keys_max && words <= self.keys_max
    }

    /// Adds a record. Records are added in the order of their offsets.
    pub(super) fn insert(&mut self, key: &[u8], offset: Offset) {
        let hash = self.hash(key);
        if let Some(replaced) = self.last.insert(hash, offset) {
            let (word, bit) = self.place(replaced);
            if self.replaced.len() <= word {
                self.replaced.resize(word + 1, 0);
            }
            self.replaced[word] |= bit;
        }
    }

    /// Whether no later record has this key.
    pub(super) fn is_last(&self, key: &[u8], offset: Offset) -> bool {
        if offset < self.start {
            return !self.last.contains_key(&self.hash(key));
        }
        let (word, bit) = self.place(offset);
        self.replaced.get(word).is_none_or(|bits| bits & bit == 0)
    }

    /// The number of records between two offsets whose key has a later record. 0 before `start`.
    pub(super) fn replaced_in(&self, from: Offset, until: Offset) -> u32 {
        if from < self.start || until <= from {
            return 0;
        }
        let ((first, low), (last, high)) = (self.place(from), self.place(Offset(until.0 - 1)));
        let words = self.replaced.iter().enumerate().take(last + 1).skip(first);
        let counted = words.map(|(at, bits)| {
            let from_low = if at == first { !(low - 1) } else { u64::MAX };
            let to_high = if at == last { high | (high - 1) } else { u64::MAX };
            (bits & from_low & to_high).count_ones()
        });
        counted.sum()
    }

    /// The word and the bit for an offset that is not before `start`.
    fn place(&self, offset: Offset) -> (usize, u64) {
        let at = usize::try_from(offset - self.start).expect("not before the start");
        (at / 64, 1 << (at % 64))
    }

    fn hash(&self, key: &[u8]) -> KeyHash {
        let [first, second] = &self.seeds;
        KeyHash(first.hash_one(key), second.hash_one(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_record_of_a_key_stays() {
        let mut keys = KeyMap::new(Offset(100), 200);
        for offset in 100..400_i64 {
            keys.insert(&(offset % 150).to_be_bytes(), Offset(offset));
        }
        for offset in 100..400_i64 {
            let is_last = keys.is_last(&(offset % 150).to_be_bytes(), Offset(offset));
            assert_eq!(is_last, offset >= 250, "{offset}");
        }
        assert!(!keys.is_last(&7_i64.to_be_bytes(), Offset(7)));
        assert!(keys.is_last(b"other", Offset(7)));
        for (from, until, replaced) in [
            (100, 250, 150),
            (100, 400, 150),
            (130, 190, 60),
            (163, 165, 2),
            (249, 251, 1),
            (50, 99, 0),
        ] {
            assert_eq!(keys.replaced_in(Offset(from), Offset(until)), replaced, "{from}..{until}");
        }
        assert!(keys.fits(50, Offset(400)) && !keys.fits(51, Offset(400)));
        assert!(!keys.fits(1, Offset(100 + 64 * 201)));
    }
}
