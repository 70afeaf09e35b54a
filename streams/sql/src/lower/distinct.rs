//! The marks of the values that the `DISTINCT` aggregates of a group have had.
//!
//! ```text
//! key, dialect 1   a pair of the group's key, and: expiry i64, or -1 | the value's key
//! key, dialect 2   in a window: its end i64 | the value's packed key | the group's key
//! value            u8, with a bit for each aggregate of the store that has had the value
//! ```
//!
//! In dialect 1, each aggregate has its own store. In dialect 2, those with equal arguments share one, and
//! the key of a number is rearranged: see [`write_mark`].
//!
//! A row with repeated values is passed on as a pair: the row, and the index u16 of each such input.

use smallvec::SmallVec;
use vltava_streams::{TimeWindows, Timestamp};

use super::bytes::{RowFormat, pair, write_pair};
use super::{Lowering, Records, checked};
use crate::plan::hash;
use crate::plan::tree::{AggregateCall, Store};
use crate::value::encoding::write_packed_key;
use crate::value::{self, Arena, Failure, Value, with_arena};

/// The indexes of the aggregates that share a store, and its name and version.
type MarkStore = (Vec<usize>, (String, String));

impl Lowering<'_> {
    /// Adds the stores for the marks of a group. `texts` are those of its aggregates.
    pub(super) fn mark_stores(
        &mut self,
        group: &Store,
        calls: &[&AggregateCall],
        texts: &[String],
    ) -> Vec<MarkStore> {
        let is_shared = !self.tree.has_first_dialect;
        let mut rest: Vec<_> = (0..calls.len()).filter(|at| calls[*at].is_distinct).collect();
        let mut stores = Vec::new();
        while let Some(&first) = rest.first() {
            let equal = rest.extract_if(.., |at| calls[*at].arguments == calls[first].arguments);
            let own: Vec<_> = equal.take(if is_shared { u8::BITS as usize } else { 1 }).collect();
            let text = own.iter().map(|at| &texts[*at][..]).collect::<Vec<_>>().join(", ");
            let mut name = format!("{}.{:08x}", group.name, hash(&text));
            if is_shared {
                // The changelog repeats the name for each mark.
                name = self.own_store(&format!("distinct-{:08x}", hash(&name)), String::new()).name;
            }
            let shape = format!("values of {text} in {}", group.shape);
            let store = Store { name: name.clone(), shape, filters: group.filters.clone() };
            stores.push((own, (name, self.keep(&store, &[]))));
        }
        stores
    }

    /// Lists the inputs of each row whose marks show that their aggregates have had the value before.
    pub(super) fn distinct(
        &self,
        records: Records,
        format: RowFormat,
        stores: Vec<MarkStore>,
        windows: Option<TimeWindows>,
    ) -> Records {
        let (positions, stores): (Vec<_>, Vec<_>) = stores.into_iter().unzip();
        let is_shared = !self.tree.has_first_dialect;
        let grace_ms = self.grace().as_millis() as i64;
        records.mark(&stores, move |record, insert, out| {
            let window = windows.as_ref().and_then(|it| it.windows_at(record.timestamp).next());
            let expiry = window.map_or(-1, |it| it.end.0.saturating_add(grace_ms));
            let due = (expiry >= 0).then_some(Timestamp(expiry));
            let prefix = if is_shared { window.map(|it| it.end.0) } else { Some(expiry) };
            // The next operator rejects a record without a key.
            let Some(group) = record.key else { return };
            checked(|arena| {
                let (inputs, mut bytes) = (arena.slots(format.slots().len()), arena.buffer());
                format.read_some(record.value.unwrap_or_default(), inputs)?;
                let mut repeated = SmallVec::<[[u8; 2]; 16]>::new();
                for (store, positions) in positions.iter().enumerate() {
                    // The inputs of one store are equal, except where `FILTER` has made them NULL.
                    let has_value = |at: &usize| u8::from(!inputs[*at].is_null());
                    let bits = positions.iter().rfold(0, |bits: u8, at| bits << 1 | has_value(at));
                    let Some(&at) = positions.get(bits.trailing_zeros() as usize) else { continue };
                    bytes.clear();
                    if let Some(prefix) = prefix {
                        bytes.extend_from_slice(&prefix.to_be_bytes());
                    }
                    // Each store has its own limit of work, and `insert` checks that of the record.
                    let known = with_arena(|own| {
                        if is_shared {
                            write_mark(inputs[at], group, own, &mut bytes)?;
                            return Ok(insert(store, &bytes, bits, due));
                        }
                        bytes.extend_from_slice(value::key(&inputs[at..=at], own)?);
                        Ok::<_, Failure>(insert(store, pair(group, &bytes, own), bits, due))
                    })?;
                    let Some(mut known) = known.map(|known| known & bits) else { return Ok(()) };
                    while let Some(&at) = positions.get(known.trailing_zeros() as usize) {
                        repeated.push((at as u16).to_be_bytes());
                        known &= known - 1;
                    }
                }
                if !repeated.is_empty() {
                    write_pair(record.value, Some(repeated.as_flattened()), out);
                }
                Ok(())
            });
        })
    }
}

/// Writes what follows the end of the window in dialect 2.
///
/// The first byte of a number's key is replaced by its length, and the others are reversed. So growing ids
/// are inserted near the end of the store.
fn write_mark<'a>(
    value: Value<'a>,
    group: &[u8],
    arena: &'a Arena,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let start = out.len();
    write_packed_key(&[value], arena, out)?;
    if let Value::Number(_) = value {
        let key = &mut out[start..];
        key[0] = key.len() as u8;
        key[1..].reverse();
    }
    out.extend_from_slice(group);
    Ok(())
}
