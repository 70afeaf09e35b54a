//! The key of a row.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Deref;

/// With its length and its variant, an inline key has 48 bytes.
const INLINE_BYTES: usize = 46;

/// Bytes that sort like a slice. Most of a store's time is spent comparing keys, so short ones are inline and
/// compared as integers, without a pointer to follow or a call of `memcmp`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Key {
    /// The bytes after `length` are zero.
    Inline { bytes: [u8; INLINE_BYTES], length: u8 },
    /// More than [`INLINE_BYTES`].
    Heap(Box<[u8]>),
}

impl Key {
    #[inline]
    pub(crate) fn from_slice(key: &[u8]) -> Self {
        Self::concat(&[key])
    }

    /// The key, unless it would need an allocation.
    #[inline]
    pub(super) fn inline(key: &[u8]) -> Option<Self> {
        (key.len() <= INLINE_BYTES).then(|| Self::from_slice(key))
    }

    #[inline(always)]
    #[expect(clippy::inline_always, reason = "parts of a fixed size are copied without a call")]
    pub(crate) fn concat(parts: &[&[u8]]) -> Self {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        if length > INLINE_BYTES {
            return Self::Heap(parts.concat().into());
        }
        // The key is filled in place, because a move of bytes that were just written is slow.
        let mut key = Self::Inline { bytes: [0; INLINE_BYTES], length: length as u8 };
        if let Self::Inline { bytes, .. } = &mut key {
            let mut at = 0;
            for part in parts {
                bytes[at..][..part.len()].copy_from_slice(part);
                at += part.len();
            }
        }
        key
    }

    #[inline(never)]
    fn cmp_bytes(&self, other: &Self) -> Ordering {
        self[..].cmp(other)
    }

    /// The first key after all keys that start with `prefix`, if there is one.
    pub(crate) fn after_prefix(prefix: &[u8]) -> Option<Self> {
        let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
        Some(Self::concat(&[&prefix[..last], &[prefix[last] + 1]]))
    }
}

impl Ord for Key {
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "a call costs more than most comparisons")]
    fn cmp(&self, other: &Self) -> Ordering {
        let (Self::Inline { bytes: left, length }, Self::Inline { bytes: right, length: theirs }) =
            (self, other)
        else {
            return self.cmp_bytes(other);
        };
        // The last word overlaps the one before it.
        for index in 0..INLINE_BYTES.div_ceil(8) {
            let at = (index * 8).min(INLINE_BYTES - 8);
            let word = |bytes: &[u8]| bytes[at..].first_chunk().copied().map(u64::from_be_bytes);
            if word(left) != word(right) {
                return word(left).cmp(&word(right));
            }
        }
        length.cmp(theirs)
    }
}

impl PartialOrd for Key {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Deref for Key {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Inline { bytes, length } => &bytes[..usize::from(*length)],
            Self::Heap(bytes) => bytes,
        }
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_any_length_sort_like_their_bytes() {
        let mut all = Vec::new();
        for length in 0..INLINE_BYTES + 3 {
            all.push(vec![0; length]);
            for (at, byte) in (0..length).flat_map(|at| [(at, 1), (at, 255)]) {
                let mut bytes = vec![0; length];
                bytes[at] = byte;
                all.push(bytes);
            }
        }
        let halves =
            |bytes: &Vec<u8>| Key::concat(&<[_; 2]>::from(bytes.split_at(bytes.len() / 2)));
        let mut keys: Vec<_> = all.iter().map(halves).collect();
        all.sort_unstable();
        keys.sort_unstable();
        assert!(keys.iter().map(|key| &key[..]).eq(all.iter().map(Vec::as_slice)));
        assert!(keys.is_sorted_by(|left, right| left < right));
    }
}
