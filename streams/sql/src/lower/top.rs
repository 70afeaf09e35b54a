//! Rankings: the first rows of each key, as a table with a row for each place.
//!
//! An item is a pair of a row and the bytes by which it sorts. Over a stream, a row that has lost its place
//! never returns, so only the list of the first ones is kept. Over a table, all rows are.

use std::sync::Arc;

use vltava_streams::{Buffer, Emitter, expiring, raw};

use super::bytes::{PAIR, damaged, read_list, read_pair, write_pair, write_part, write_part_with};
use super::keyed::{Encode, NullKeys};
use super::reader::Layout;
use super::{Branch, Lowering, Records, checked};
use crate::error::Span;
use crate::plan::tree::{Slots, SortKey, Top};
use crate::value::{self, Arena, Failure, Value, read_key, write_sort_key};

/// The header that says which item a record sets or removes.
const ITEM_HEADER: &str = "vltava.item";

/// How the places of a key become rows.
#[derive(Clone, Copy)]
struct Places {
    count: usize,
    /// The number of values in the key.
    key_values: usize,
}

impl Lowering<'_> {
    pub(super) fn top(&mut self, top: &Top, mut needed: Slots, span: Span) -> Branch {
        needed.remove(&top.place);
        let format = self.format(&needed);
        needed.extend(top.order.iter().map(|key| key.slot).chain(top.input.key.slots.clone()));
        let branches = self.node(&top.input.node, needed);
        let is_over_table = top.input.rows.is_some();
        let row_format = format.clone();
        let order = top.order.clone();
        let encode: Encode = Arc::new(move |slots, row, out| {
            out.push(PAIR);
            write_part_with(out, |columns| row_format.write(slots, columns));
            write_part_with(out, |rank| {
                write_order(&order, slots, rank);
                if is_over_table {
                    rank.extend_from_slice(row.record.key.unwrap_or_default());
                }
            });
            Ok(())
        });
        let items = self.keyed_branches(
            &top.input,
            branches,
            (&format, &[]),
            NullKeys::Group,
            (&encode, None),
        );
        self.at(span);
        let count = self.tree.columns[top.place].places.expect("the binder has checked it");
        let places = Places { count, key_values: top.input.key.slots.len() };
        let mut store = top.store.clone();
        store.shape = format!("{count} of {}", store.shape);
        let version = self.keep(&store, format.slots());
        let records = if is_over_table {
            let shown = self.own_store(&format!("{}.places", store.name), store.shape.clone());
            self.keep(&shown, &[]);
            over_table(items, (&store.name, &shown.name), &version, places)
        } else {
            let keep = self.tree.options.keep;
            let store =
                keep.map_or_else(|| (&store.name).into(), |keep| expiring(&store.name, keep));
            let always_writes = !self.tree.rules.skips_unchanged_rankings;
            let lists = items.aggregate(store.ignoring_nulls(), raw(), move |state, item, out| {
                checked(|_| insert(state.flatten(), item.value, count, always_writes, out));
            });
            let changed = lists.version(version).flat_map((raw(), raw()), move |record, out| {
                checked(|arena| {
                    let (from, list) = split_state(record.value)?;
                    let mut changed = read_list(list).enumerate().skip(from);
                    changed.try_for_each(|(at, item)| {
                        places.emit(record.key, at, Some(item), arena, out)
                    })
                });
            });
            changed.boxed()
        };
        let layout = Layout::Ranked(format, top.place);
        Branch { is_table: true, is_settled: true, ..self.branch(records, layout) }
    }
}

pub(super) fn write_order(order: &[SortKey], slots: &[Value<'_>], out: &mut Vec<u8>) {
    for key in order {
        write_sort_key(slots[key.slot], key.is_descending, key.nulls_first, out);
    }
}

/// The state of a key over a stream: the index of the first place that has just changed, and the list.
fn split_state(state: Option<&[u8]>) -> Result<(usize, &[u8]), Failure> {
    let Some(state) = state else { return Ok((0, &[])) };
    let (from, list) = state.split_first_chunk().ok_or_else(damaged)?;
    Ok((u16::from_be_bytes(*from).into(), list))
}

/// Adds an item to a list, after those that are equal. If it gets no place, only dialect 1 writes the list.
fn insert(
    state: Option<&[u8]>,
    item: Option<&[u8]>,
    count: usize,
    always_writes: bool,
    out: &mut Buffer,
) -> Result<(), Failure> {
    let ([_, rank], (_, list)) = (read_pair(item)?, split_state(state)?);
    let is_before = |other: &&[u8]| read_pair(Some(other)).is_ok_and(|[_, other]| other <= rank);
    let at = read_list(list).take_while(is_before).count();
    if at >= count && !always_writes {
        return Ok(());
    }
    out.bytes(&(at as u16).to_be_bytes());
    let all = read_list(list).take(at).chain(item).chain(read_list(list).skip(at));
    all.take(count).for_each(|item| write_part(Some(item), out));
    Ok(())
}

fn over_table(
    changes: Records,
    (all, shown): (&str, &str),
    version: &str,
    places: Places,
) -> Records {
    let items = changes.flat_map((raw(), raw()), |record, out| {
        checked(|_| {
            let [old, new] = read_pair(record.value)?;
            let rank =
                |item: Option<_>| item.map_or(Ok(None), |_| read_pair(item).map(|[_, rank]| rank));
            let (old_rank, new_rank) = (rank(old)?, rank(new)?);
            for (rank, item) in [(old_rank.filter(|_| old_rank != new_rank), None), (new_rank, new)]
            {
                if rank.is_some() {
                    out.emit(record.key, item);
                    out.clear_headers();
                    out.set_header(ITEM_HEADER, rank);
                }
            }
            Ok(())
        });
    });
    let lists = items.top(
        all,
        places.count,
        |record, id| {
            // The operator wants the greatest first. The last byte keeps the order if one id starts another.
            let rank = record.headers().iter().find_map(|header| header.value).unwrap_or_default();
            rank.iter().chain(&[0]).for_each(|byte| id.bytes(&[!byte]));
            0
        },
        raw(),
        |items, out| items.iter().for_each(|(_, item)| write_part(*item, out)),
    );
    let changed = lists.version(version).changes(shown, (raw(), raw()), move |change, out| {
        checked(|arena| {
            let [mut before, mut after] = [change.before, change.after]
                .map(|list| read_list(list.flatten().unwrap_or_default()));
            for at in 0..places.count {
                match (before.next(), after.next()) {
                    (None, None) => break,
                    (old, new) if old == new => {}
                    (_, new) => {
                        places.emit(change.key, at, new, arena, out)?;
                        out.clear_headers();
                    }
                }
            }
            Ok(())
        });
    });
    changed.version(version).boxed()
}

impl Places {
    /// Emits the row of the place with this index, or deletes it.
    fn emit(
        self,
        key: Option<&[u8]>,
        at: usize,
        item: Option<&[u8]>,
        arena: &Arena,
        out: &mut Emitter,
    ) -> Result<(), Failure> {
        let mut key = key.unwrap_or_default();
        let place = at as u16 + 1;
        if self.count > 1 {
            let values = arena.slots(self.key_values + 1);
            read_key(key, &mut values[..self.key_values])?;
            values[self.key_values] = Value::integer(place.into());
            key = value::key(values, arena)?;
        }
        let row = item.map(|item| read_pair(Some(item))).transpose()?;
        out.emit_with(|own, value| {
            own.bytes(key);
            if let Some([row, _]) = row {
                write_pair(row, Some(&place.to_be_bytes()), value);
            }
        });
        Ok(())
    }
}
