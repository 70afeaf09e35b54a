//! The values of a group as one of its rows has them.
//!
//! Equal values have one key, in which `19.90` is `19.9` and `'1 year'` is 360 days. A row whose values
//! differ from those of its key starts with their *spelling*. A group shows the least spelling of its rows.
//! If none has one, they all have the values of the key. So texts and integers add no bytes and no state.
//!
//! ```text
//! spelling   0xFD | part with the packed values
//! ```
//!
//! **Invariant:** no row, key, state or total starts with that byte, unless it starts with a spelling.

use super::bytes::{SPELLING, damaged, read_part, write_part_with};
use crate::plan::tree::Slot;
use crate::value::{Failure, Value, read_key, read_value, write_value};

const HEADER_BYTES: usize = 1 + size_of::<u32>();

/// The bytes of a spelling, which are empty if there is none.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Spelling<'a>(pub(super) &'a [u8]);

impl<'a> Spelling<'a> {
    /// Appends the spelling of the values in some slots, if they have one.
    #[inline]
    pub(super) fn write(key: &[Slot], slots: &[Value<'_>], out: &mut Vec<u8>) {
        if key.iter().any(|slot| !slots[*slot].is_normalized()) {
            out.push(SPELLING);
            write_part_with(out, |out| key.iter().for_each(|slot| write_value(slots[*slot], out)));
        }
    }

    /// The spelling at the start of some bytes, and the rest of them.
    #[inline]
    pub(super) fn split(bytes: &'a [u8]) -> (Self, &'a [u8]) {
        let Some(mut rest) = bytes.strip_prefix(&[SPELLING]) else {
            return (Self::default(), bytes);
        };
        // Whatever reads the rest of a damaged spelling reports it.
        let length = read_part(&mut rest).map_or(0, |_| bytes.len() - rest.len());
        (Self(&bytes[..length]), &bytes[length..])
    }

    /// The packed values, or `None` if they are those of the key.
    #[inline]
    pub(super) fn packed(self) -> Option<&'a [u8]> {
        self.0.get(HEADER_BYTES..)
    }

    /// The values of a key, of which the first ones have this spelling.
    #[inline]
    pub(super) fn read_key(self, key: &'a [u8], values: &mut [Value<'a>]) -> Result<(), Failure> {
        read_key(key, values)?;
        let (mut packed, mut values) = (self.packed().unwrap_or_default(), values.iter_mut());
        while !packed.is_empty() {
            *values.next().ok_or_else(damaged)? = read_value(&mut packed).ok_or_else(damaged)?;
        }
        Ok(())
    }

    /// The spelling of a group that has the rows of both.
    #[inline]
    pub(super) fn unite(self, other: Self) -> Self {
        if self.0.is_empty() || !other.0.is_empty() && other < self { other } else { self }
    }
}
