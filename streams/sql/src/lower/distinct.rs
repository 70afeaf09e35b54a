//! The marks of the values that the `DISTINCT` aggregates of a group have had.
//!
//! ```text
//! dialect 1   key     a pair of the group's key, and: expiry i64, or -1 | the value's key
//! dialect 2   key     in a window: its end i64 | the value's packed key | the group's key
//! both        value   u8, with a bit for each aggregate of the store that has had the value
//!
//! container   key     in a window: its end i64 | shift u8 | length u8 | integer >> shift | the group's key
//!             value   for each integer, in order: its low bits u16 | u8, as above
//! ```
//!
//! In dialect 1, each aggregate has its own store. In dialect 2, those with equal arguments share one, and
//! integers with the same high bits share a *container*, as in Roaring bitmaps (Chambi et al., 2016). A
//! change logs the whole row, so containers are small. An integer goes to that of a wide range, or if that
//! is full, to that of a narrow range, which has room for all its integers.
//!
//! **Invariant:** an integer is in at most one container, because a full container stays full.
//!
//! A row with repeated values is passed on as a pair: the row, and the index u16 of each such input.

use smallvec::SmallVec;
use vltava_streams::{Buffer, MarkStores, TimeWindows, Timestamp};

use super::bytes::{PARTIAL, RowFormat, pair, write_pair};
use super::spelling::Spelling;
use super::{Lowering, Records, checked};
use crate::plan::hash;
use crate::plan::tree::{AggregateCall, Store};
use crate::value::encoding::write_packed_key;
use crate::value::{self, Failure, Value, with_arena};

/// How many low bits can differ among the integers of a wide container, and of a narrow one.
const SHIFTS: [u8; 2] = [14, 6];
const CONTAINER_INTEGERS_MAX: usize = 1 << SHIFTS[1];

/// The marks that a record sets for one value.
struct Mark<'a> {
    store: usize,
    group: &'a [u8],
    bits: u8,
    expiry: Option<Timestamp>,
}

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
        let is_shared = self.tree.rules.shares_marks;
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
        let is_shared = self.tree.rules.shares_marks;
        let grace_ms = self.grace().as_millis() as i64;
        records.mark(&stores, move |record, stores, out| {
            let window = windows.as_ref().and_then(|it| it.windows_at(record.timestamp).next());
            let expiry = window.map_or(-1, |it| it.end.0.saturating_add(grace_ms));
            let due = (expiry >= 0).then_some(Timestamp(expiry));
            let prefix = if is_shared { window.map(|it| it.end.0) } else { Some(expiry) };
            // The next operator rejects a record without a key.
            let Some(group) = record.key else { return };
            if matches!(record.value, Some([PARTIAL, ..])) {
                return;
            }
            checked(|arena| {
                let inputs = arena.slots(format.slots().len());
                let mut bytes = arena.buffer();
                format.read_some(Spelling::split(record.value.unwrap_or_default()).1, inputs)?;
                let mut repeated = SmallVec::<[u8; 2], 16>::new();
                for (store, positions) in positions.iter().enumerate() {
                    // The inputs of one store are equal, except where `FILTER` has made them NULL.
                    let has_value = |at: &usize| u8::from(!inputs[*at].is_null());
                    let bits = positions.iter().rfold(0, |bits: u8, at| bits << 1 | has_value(at));
                    let Some(&at) = positions.get(bits.trailing_zeros() as usize) else { continue };
                    bytes.clear();
                    if let Some(prefix) = prefix {
                        bytes.extend_from_slice(&prefix.to_be_bytes());
                    }
                    let mark = Mark { store, group, bits, expiry: due };
                    let known = if is_shared
                        && let Value::Number(number) = inputs[at]
                        && let Some(integer) = number.to_i64()
                    {
                        mark.set_in_container(integer, &mut bytes, stores)
                    } else {
                        // Each store has its own limit of work, and `stores` checks that of the record.
                        with_arena(|own| {
                            if is_shared {
                                write_packed_key(&inputs[at..=at], own, &mut bytes)?;
                                bytes.extend_from_slice(group);
                                return Ok(mark.set_in_row(&bytes, stores));
                            }
                            bytes.extend_from_slice(value::key(&inputs[at..=at], own)?);
                            Ok::<_, Failure>(mark.set_in_row(pair(group, &bytes, own), stores))
                        })?
                    };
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

impl Mark<'_> {
    /// Returns the former bits of the value, or `None` if the record has exceeded a limit.
    fn set_in_row(&self, key: &[u8], stores: &mut MarkStores<'_>) -> Option<u8> {
        stores.update(self.store, key, self.expiry, |row, out| {
            let known = row.first().copied().unwrap_or(0);
            if known & self.bits != self.bits {
                out.bytes(&[known | self.bits]);
            }
            known
        })
    }

    /// Like [`Self::set_in_row`], for an integer. `key` has only the end of the window, if there is one.
    fn set_in_container(
        &self,
        integer: i64,
        key: &mut Vec<u8>,
        stores: &mut MarkStores<'_>,
    ) -> Option<u8> {
        let start = key.len();
        for shift in SHIFTS {
            let high = integer >> shift;
            let high = &high.to_be_bytes()[high.leading_zeros() as usize / 8..];
            key.truncate(start);
            key.extend([shift, high.len() as u8]);
            key.extend_from_slice(high);
            key.extend_from_slice(self.group);
            let add = |row: &[u8], out: &mut Buffer| self.add(integer as u16, row, out);
            if let Some(known) = stores.update(self.store, key, self.expiry, add)? {
                return Some(known);
            }
        }
        unreachable!("a narrow container has room for all its integers")
    }

    /// Writes a container with the marks, unless it has them. Returns the former bits of the integer, or
    /// `None` if it has no room.
    fn add(&self, low: u16, container: &[u8], out: &mut Buffer) -> Option<u8> {
        let [first, second] = low.to_be_bytes();
        let entries = container.as_chunks::<3>().0;
        let at = entries.partition_point(|it| u16::from_be_bytes([it[0], it[1]]) < low);
        let (before, after) = entries.split_at(at);
        let (known, after) = match after {
            [[found @ .., known], after @ ..] if *found == [first, second] => (*known, after),
            _ if entries.len() >= CONTAINER_INTEGERS_MAX => return None,
            _ => (0, after),
        };
        if known & self.bits != self.bits {
            out.bytes(before.as_flattened());
            out.bytes(&[first, second, known | self.bits]);
            out.bytes(after.as_flattened());
        }
        Some(known)
    }
}
