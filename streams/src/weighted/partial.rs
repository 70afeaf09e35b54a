//! Adds up the changes of a step before a shuffle, for an operator that needs only their totals.
//!
//! ```text
//! class     part with the key | whether the changes are retractions | the class of their rows
//! state     number of rows i64 | the state of those rows
//! partial   0xFE, or 0xFF for retractions | number of rows | what the combiner writes
//! ```
//!
//! A partial always has the weight 1, so partials never cancel each other. An operator gets the changes of a
//! key in the order of their bytes, which puts insertions first.
//!
//! **Invariant:** no count is ever negative, because all changes become partials, and none is retracted
//! before it is inserted.

use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::varint::put_varlong;

use super::Weighted;
use super::changes::{Weight, read_change, read_number, read_part, write_change};
use crate::buffer::{Buffer, free_if_large};
use crate::operator_kind::OperatorKind;
use crate::operators::{Apart, Combiner, Partial};
use crate::topology::operator::Function;

/// The first byte of a partial of insertions, and of one of retractions.
const TAGS: [u8; 2] = [0xfe, 0xff];
const COUNT_BYTES: usize = size_of::<Weight>();

/// Adds up the rows of one key. No method may panic.
pub trait RowCombiner: Function {
    /// Appends the class of a row. Rows of the same class are added up.
    fn class(&self, row: &[u8], class: &mut Vec<u8>);

    /// Adds some copies of a row to the state of its class, which starts empty. A state gets fewer than 2^63
    /// copies in all.
    fn add(&self, row: &[u8], copies: i64, state: &mut Partial<'_>);

    /// Appends the totals in a state.
    fn write(&self, state: &[u8], out: &mut Vec<u8>);
}

/// The number of rows in a partial, which is negative if they are retracted, and what
/// [`RowCombiner::write`] has written for them. Returns `None` if the row is not a partial.
pub fn read_partial(row: &[u8]) -> Option<(Weight, &[u8])> {
    let (tag, mut rest) = row.split_first().filter(|(tag, _)| TAGS.contains(tag))?;
    let rows = read_number(&mut rest).ok()?;
    Some((if *tag == TAGS[0] { rows } else { -rows }, rest))
}

impl Weighted {
    /// Replaces the changes of each step by partials, which [`read_partial`] reads.
    ///
    /// # Panics
    /// Unless it directly follows [`Self::map`] or [`inserted`](crate::BoxedStream::inserted).
    pub fn combine(self, combiner: impl RowCombiner) -> Self {
        let node = &self.records.node;
        let last = node.plan.lock().nodes[node.id.0].operator;
        let follows_map = matches!(last, OperatorKind::MapRows | OperatorKind::FlatMap);
        assert!(follows_map, "only a map puts each change into a record of its own");
        let partials = Partials { combiner, row: Vec::new(), change: Vec::new() };
        Self::new(self.records.combine(partials).boxed(), self.route)
    }
}

#[derive(Clone)]
struct Partials<C> {
    combiner: C,
    row: Vec<u8>,
    change: Vec<u8>,
}

/// The part with the key, the row and the weight of a record with one change.
#[inline]
fn split(record: &[u8]) -> Option<(&[u8], &[u8], Weight)> {
    let mut rest = record;
    read_part(&mut rest).ok()?;
    let key = &record[..record.len() - rest.len()];
    let (row, weight) = read_change(&mut rest).ok()?;
    Some((key, row, weight))
}

impl<C: RowCombiner> Combiner for Partials<C> {
    #[inline]
    fn class(&self, _: Timestamp, record: &[u8], class: &mut Vec<u8>) -> bool {
        // The next operator halts at a damaged record.
        let Some((key, row, weight)) = split(record) else { return false };
        class.extend_from_slice(key);
        class.push(TAGS[usize::from(weight < 0)]);
        self.combiner.class(row, class);
        true
    }

    #[inline]
    fn add(&self, record: &[u8], state: &mut Partial<'_>) -> bool {
        let Some((_, row, weight)) = split(record) else { return false };
        let Some(copies) = weight.checked_abs() else { return false };
        let before = state.first_chunk().copied().map_or(0, Weight::from_le_bytes);
        let Some(rows) = before.checked_add(copies) else { return false };
        state.replace(0..COUNT_BYTES.min(state.len()), &rows.to_le_bytes());
        self.combiner.add(row, copies, &mut state.after(COUNT_BYTES));
        true
    }

    fn write(&mut self, class: &[u8], state: &[u8], out: &mut Buffer) {
        let mut rest = class;
        read_part(&mut rest).expect("a class starts with its key");
        let (rows, totals) = state.split_first_chunk().expect("a state starts with its count");
        let Self { combiner, row, change } = self;
        row.clear();
        row.push(rest[0]);
        put_varlong(row, Weight::from_le_bytes(*rows));
        combiner.write(totals, row);
        change.clear();
        write_change(&[row], 1, change);
        out.bytes(&class[..class.len() - rest.len()]);
        out.bytes(change);
        free_if_large(row);
        free_if_large(change);
    }

    fn apart(&self) -> Apart {
        Apart::None
    }
}
