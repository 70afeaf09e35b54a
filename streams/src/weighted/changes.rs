//! The bytes of changes, and their sums.
//!
//! ```text
//! record    part with the key | change | change | …
//! change    weight | part with the row
//! part      length | bytes
//! ```
//!
//! Weights and lengths are zigzag varints.

use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::varint::{put_varlong, read_varlong};

use crate::task::resources::deferred::Queue;

/// How often a row is inserted or, if it is negative, retracted.
pub type Weight = i64;

/// Stops the task. Nothing of its step is committed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Halt {
    pub(super) reason: String,
    /// The state is wrong, so the task would halt again if it were resumed.
    pub(super) needs_rebuild: bool,
}

impl Halt {
    /// With this reason.
    pub fn new(reason: impl std::fmt::Display) -> Self {
        Self { reason: reason.to_string(), needs_rebuild: false }
    }

    fn rebuild(cause: &str) -> Self {
        let reason = format!(
            "{cause}; run its statement as `CREATE OR REPLACE PIPELINE … REBUILD`, or as `CREATE OR \
             REPLACE MATERIALIZED VIEW`"
        );
        Self { reason, needs_rebuild: true }
    }

    /// A row was retracted more often than it was inserted.
    pub fn negative_weight() -> Self {
        Self::rebuild("a row was removed that its state does not have")
    }

    /// Bytes that the pipeline has written cannot be read.
    pub fn damaged() -> Self {
        Self::rebuild("an internal row is damaged")
    }

    /// A weight does not fit its type.
    pub fn overflow() -> Self {
        Self::new("a row occurs more than 2^63 times; check the conditions of the joins")
    }
}

/// One change, with the key and the input to which it belongs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change<'a> {
    pub(super) key: &'a [u8],
    pub(super) input: u8,
    pub(super) row: &'a [u8],
    pub(super) weight: Weight,
    pub(super) timestamp: Timestamp,
}

/// At most a page of the changes of one key and input. No row occurs twice, and no weight is 0. Retractions
/// come first, and otherwise the rows are in the order of their bytes.
#[derive(Clone, Copy, Default, Debug)]
pub struct Changes<'a>(pub(super) &'a [Change<'a>]);

impl<'a> Changes<'a> {
    /// The rows and their weights.
    pub fn iter(
        &self,
    ) -> impl ExactSizeIterator<Item = (&'a [u8], Weight)> + DoubleEndedIterator + Clone + use<'a>
    {
        self.0.iter().map(|change| (change.row, change.weight))
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The key of the changes in a record of a weighted topic.
pub fn key_in(mut value: &[u8]) -> Option<&[u8]> {
    read_part(&mut value).ok()
}

/// Appends a key so that it is not a prefix of any other.
pub fn push_key(key: &[u8], out: &mut Vec<u8>) {
    write_part(&[key], out);
}

#[inline]
pub(super) fn write_number(number: i64, out: &mut Vec<u8>) {
    put_varlong(out, number);
}

#[inline]
pub(super) fn read_number(bytes: &mut &[u8]) -> Result<i64, Halt> {
    read_varlong(bytes).ok_or_else(Halt::damaged)
}

#[inline]
pub(super) fn write_part(pieces: &[&[u8]], out: &mut Vec<u8>) {
    write_number(pieces.iter().map(|piece| piece.len() as i64).sum(), out);
    for piece in pieces {
        out.extend_from_slice(piece);
    }
}

#[inline]
pub(super) fn read_part<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], Halt> {
    let length = usize::try_from(read_number(bytes)?).ok();
    length.and_then(|length| bytes.split_off(..length)).ok_or_else(Halt::damaged)
}

#[inline]
pub(super) fn write_change(row: &[&[u8]], weight: Weight, out: &mut Vec<u8>) {
    write_number(weight, out);
    write_part(row, out);
}

#[inline]
pub(super) fn read_change<'a>(bytes: &mut &'a [u8]) -> Result<(&'a [u8], Weight), Halt> {
    let weight = read_number(bytes)?;
    Ok((read_part(bytes)?, weight))
}

/// The sums of the changes in deferred records, whose keys are the numbers of their inputs. They are sorted
/// by key and input, and then as in [`Changes`].
pub(super) fn sum(queue: &Queue) -> Result<Vec<Change<'_>>, Halt> {
    let mut all = Vec::with_capacity(queue.count());
    for at in 0..queue.count() {
        let (timestamp, input, mut bytes) = queue.get(at);
        let key = read_part(&mut bytes)?;
        while !bytes.is_empty() {
            let (row, weight) = read_change(&mut bytes)?;
            all.push(Change { key, input: input[0], row, weight, timestamp });
        }
    }
    let mut all = sorted(&all);
    let mut has_overflowed = false;
    all.dedup_by(|next, sum| {
        let is_same = (next.row, next.key, next.input) == (sum.row, sum.key, sum.input);
        if is_same {
            let (weight, overflows) = sum.weight.overflowing_add(next.weight);
            sum.weight = weight;
            sum.timestamp = sum.timestamp.max(next.timestamp);
            has_overflowed |= overflows;
        }
        is_same
    });
    all.retain(|change| change.weight != 0);
    for changes in all.chunk_by_mut(|one, next| (one.key, one.input) == (next.key, next.input)) {
        changes.sort_by_key(|change| change.weight > 0);
    }
    if has_overflowed { Err(Halt::overflow()) } else { Ok(all) }
}

/// The changes in the order of their keys, inputs and rows. Most comparisons need only the first bytes of the
/// keys, which are next to each other in memory.
fn sorted<'a>(all: &[Change<'a>]) -> Vec<Change<'a>> {
    const PREFIX_BYTES: usize = 2 * size_of::<u64>();
    let prefix = |key: &[u8]| {
        let mut bytes = [0; PREFIX_BYTES];
        let length = key.len().min(PREFIX_BYTES);
        bytes[..length].copy_from_slice(&key[..length]);
        let prefix = u128::from_be_bytes(bytes);
        [(prefix >> u64::BITS) as u64, prefix as u64]
    };
    let mut order: Vec<_> = all.iter().map(|change| (prefix(change.key), change)).collect();
    // Shuffles send sorted runs, which the stable sort only merges.
    order.sort_by(|(one_prefix, one), (other_prefix, other)| {
        let by_key = one_prefix.cmp(other_prefix).then_with(|| {
            if one.key.len().min(other.key.len()) <= PREFIX_BYTES {
                one.key.len().cmp(&other.key.len())
            } else {
                one.key[PREFIX_BYTES..].cmp(&other.key[PREFIX_BYTES..])
            }
        });
        by_key.then_with(|| (one.input, one.row).cmp(&(other.input, other.row)))
    });
    order.into_iter().map(|(_, change)| *change).collect()
}

/// Takes the first changes of one input, until they have reached either limit.
pub(super) fn take_page<'c, 'a>(
    changes: &mut &'c [Change<'a>],
    rows_max: usize,
    bytes_max: usize,
) -> &'c [Change<'a>] {
    let all = *changes;
    let mut bytes = 0;
    let fits = |change: &&Change<'_>| {
        let has_room = bytes < bytes_max;
        bytes += change.row.len();
        has_room && change.input == all[0].input
    };
    let (page, rest) = all.split_at(all.iter().take(rows_max).take_while(fits).count());
    *changes = rest;
    page
}

pub(super) fn latest(changes: &[Change<'_>]) -> Option<Timestamp> {
    changes.iter().map(|change| change.timestamp).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_sort_like_the_whole_keys() {
        let mut keys = Vec::new();
        for length in [0, 1, 7, 8, 9, 15, 16, 17, 18] {
            for (filler, last) in [(0, 0), (0, 1), (1, 0), (0xff, 0xff), (0, 0xff)] {
                keys.push([vec![filler; length], vec![last]].concat());
                keys.push(vec![filler; length]);
            }
        }
        let timestamp = Timestamp(0);
        let changes = keys.iter().zip((0..3).cycle()).map(|(key, input)| Change {
            key,
            input,
            row: &key[..key.len().min(1)],
            weight: 1,
            timestamp,
        });
        let mut all: Vec<_> = changes.collect();
        let found = sorted(&all);
        all.sort_by_key(|it| (it.key, it.input, it.row));
        assert_eq!(format!("{found:?}"), format!("{all:?}"));
    }
}
