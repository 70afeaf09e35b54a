//! The inputs of operators with state: rows with a key, in the partition of that key.

use std::sync::Arc;

use vltava_streams::{Emitter, fail_record, raw};

use super::bytes::{RowFormat, key_of, limit_key, pair, read_pair, write_pair};
use super::{Branch, Lowering, Records, Row, StoreShape, Write, checked};
use crate::plan::tree::{Key, Keyed, Slot, Slots, Store};
use crate::value::{Arena, Failure, Value};

/// Appends the value of a record from the slots of its row.
pub(super) type Encode =
    Arc<dyn Fn(&[Value<'_>], Row<'_>, &mut Vec<u8>) -> Result<(), Failure> + Send + Sync>;

/// Adds the operator that combines the records of a branch.
pub(super) type Combine<'a> = dyn Fn(Records) -> Records + 'a;

/// What happens to a row with a NULL in its key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NullKeys {
    /// NULL is a value like the others.
    Group,
    /// The same, but a row whose only key is NULL fails.
    Fail,
    /// It matches nothing, and is dropped.
    Drop,
    /// It matches nothing, and has no key.
    Keep,
}

pub(super) const NULL_KEY: &str = "its group is NULL, which cannot be the key of a table: write \
    coalesce(…, 'unknown') in GROUP BY";

/// Computes the key of a row.
#[derive(Clone)]
struct KeyWriter {
    key: Key,
    nulls: NullKeys,
    placed_by: Option<Slot>,
    is_limited: bool,
}

impl KeyWriter {
    fn key<'a>(&self, slots: &[Value<'a>], arena: &'a Arena) -> Result<Option<&'a [u8]>, Failure> {
        let is_null = |slot: &Slot| slots[*slot].is_null();
        match self.nulls {
            NullKeys::Drop | NullKeys::Keep if self.key.slots.iter().any(is_null) => Ok(None),
            NullKeys::Fail if self.key.slots.len() == 1 && is_null(&self.key.slots[0]) => {
                Err(Failure::new(NULL_KEY))
            }
            _ if self.placed_by.as_ref().is_some_and(is_null) => Err(Failure::new(
                "it has no key, so it could be in any partition: set the option repartition = true",
            )),
            _ if self.is_limited => key_of(&self.key, slots, arena)?.map(limit_key).transpose(),
            _ => key_of(&self.key, slots, arena),
        }
    }
}

impl Lowering<'_> {
    /// The needed columns of each row.
    pub(super) fn rows(
        &mut self,
        input: &Keyed,
        needed: &Slots,
        nulls: NullKeys,
    ) -> (Records, RowFormat) {
        let format = self.format(needed);
        (self.keyed(input, (&format, format.slots()), nulls, &plain(format.clone())), format)
    }

    /// Like [`Self::rows`]. With a `time`, each row is followed by the microseconds that its timestamp lacks.
    pub(super) fn rows_with_micros(
        &mut self,
        input: &Keyed,
        needed: &Slots,
        nulls: NullKeys,
        time: Option<Slot>,
    ) -> (Records, RowFormat) {
        let Some(time) = time else { return self.rows(input, needed, nulls) };
        let format = self.format(needed);
        let written = format.clone();
        let encode: Encode = Arc::new(move |slots, _, out| {
            written.write(slots, out);
            out.extend(slots[time].micros_in_millisecond().to_be_bytes());
            Ok(())
        });
        let read = needed.iter().chain(&input.key.slots).copied().chain([time]);
        let branches = self.node(&input.node, read.collect());
        (
            self.keyed_branches(input, branches, (&format, format.slots()), nulls, (&encode, None)),
            format,
        )
    }

    /// Records whose values `encode` writes. The rows in them have `format`; a statement cannot continue with
    /// those of one whose `columns` differ.
    ///
    /// If the input has a store for its rows, each value is a pair: the row before a change, and after it.
    /// Otherwise a table has nulls for its deleted rows.
    pub(super) fn keyed(
        &mut self,
        input: &Keyed,
        (format, columns): (&RowFormat, &[Slot]),
        nulls: NullKeys,
        encode: &Encode,
    ) -> Records {
        let branches = self.input_branches(input, format);
        self.keyed_branches(input, branches, (format, columns), nulls, (encode, None))
    }

    /// The rows of an input, with their keys and the columns of a format.
    pub(super) fn input_branches(&mut self, input: &Keyed, format: &RowFormat) -> Vec<Branch> {
        self.node(&input.node, format.slots().iter().chain(&input.key.slots).copied().collect())
    }

    /// Like [`Self::keyed`], for branches that have more slots than the format, or whose rows are combined.
    pub(super) fn keyed_branches(
        &mut self,
        input: &Keyed,
        branches: Vec<Branch>,
        (format, columns): (&RowFormat, &[Slot]),
        nulls: NullKeys,
        (encode, combine): (&Encode, Option<&Combine<'_>>),
    ) -> Records {
        let is_limited = self.tree.is_limited();
        let key =
            KeyWriter { key: input.key.clone(), nulls, placed_by: input.placed_by, is_limited };
        let mut all: Option<Records> = None;
        for (at, branch) in branches.into_iter().enumerate() {
            let key = key.clone();
            let encode = encode.clone();
            let mut records = match &input.rows {
                Some(store) => {
                    let rows = self.step(branch, with_reference(key, encode));
                    let is_sent = input.repartition.is_some();
                    let changes = rows.changes(&store.name, (raw(), raw()), move |change, out| {
                        let rows = [change.before.flatten(), change.after.flatten()];
                        if let Err(failure) = regroup(rows, change.key.filter(|_| is_sent), out) {
                            fail_record(failure);
                        }
                    });
                    changes.version(self.keep(store, format.slots())).boxed()
                }
                None if branch.is_table => self.step(branch, with_own_key(encode)),
                None => self.step(branch, with_key(key, encode)),
            };
            if let Some(combine) = combine {
                records = combine(records);
            }
            if let Some(name) = &input.repartition {
                let name = if at == 0 { name.clone() } else { format!("{name}.{}", at + 1) };
                records = self.repartition(records, &name);
                let texts = self.shaped_texts(columns);
                let shape = if texts.is_empty() {
                    "repartition".to_owned()
                } else {
                    format!("repartition with {}", texts.join(", "))
                };
                self.stores.push(StoreShape {
                    name,
                    shape,
                    aggregates: Vec::new(),
                    exact_texts: Vec::new(),
                    filters: Vec::new(),
                });
                if let Some(store) = &input.rows {
                    records = self.members(records, store, format);
                }
            }
            all = Some(match all {
                Some(all) => all.merge(records),
                None => records,
            });
        }
        all.expect("only a query without FROM has no branch, and it has no state")
    }

    /// Turns pairs of a row's own key and the row into pairs of the row that its group has, and the new one.
    ///
    /// Only the task of the group knows the first: if a change fails there, the sender has stored it anyway.
    /// This store is rolled back with the group, so nothing is subtracted that was not added.
    fn members(&mut self, records: Records, rows: &Store, format: &RowFormat) -> Records {
        let store = self.own_store(&format!("{}.members", rows.name), rows.shape.clone());
        let members = records.flat_map((raw(), raw()), |record, out| {
            checked(|arena| {
                let [own, row] = read_pair(record.value)?;
                let key = pair(record.key.unwrap_or_default(), own.unwrap_or_default(), arena);
                out.emit(Some(key), row);
                Ok(())
            });
        });
        let changes = members.changes(&store.name, (raw(), raw()), |change, out| {
            checked(|_| {
                let [group, _] = read_pair(change.key)?;
                emit_pair(group, change.before.flatten(), change.after.flatten(), out);
                Ok(())
            });
        });
        changes.version(self.keep(&store, format.slots())).boxed()
    }

    /// The rows of a table, each as a pair of the key in `reference` and the row.
    pub(super) fn referring(
        &mut self,
        input: &Keyed,
        reference: Key,
        format: &RowFormat,
    ) -> Records {
        let needed = format.slots().iter().chain(&reference.slots).copied().collect();
        let branch = self.node(&input.node, needed).pop().expect("a table has one branch");
        let is_limited = self.tree.is_limited();
        let key = KeyWriter { key: reference, nulls: NullKeys::Keep, placed_by: None, is_limited };
        self.step(branch, with_reference(key, plain(format.clone())))
    }
}

fn plain(format: RowFormat) -> Encode {
    Arc::new(move |slots, _, out| {
        format.write(slots, out);
        Ok(())
    })
}

/// Writes rows with the key that their record has.
pub(super) fn unchanged_key(format: RowFormat) -> Write {
    with_own_key(plain(format))
}

fn with_own_key(encode: Encode) -> Write {
    Arc::new(move |row, out| {
        match row.slots {
            Some(slots) => out.try_emit(row.record.key, |value| encode(slots, row, value))?,
            None => out.emit(row.record.key, None),
        }
        Ok(())
    })
}

fn with_key(key: KeyWriter, encode: Encode) -> Write {
    Arc::new(move |row, out| {
        let Some(slots) = row.slots else { return Ok(()) };
        let bytes = key.key(slots, row.arena)?;
        if bytes.is_some() || key.nulls != NullKeys::Drop {
            out.try_emit(bytes, |value| {
                let start = value.len();
                encode(slots, row, value)?;
                row.arena.charge(value.len() - start)
            })?;
        }
        Ok(())
    })
}

/// Writes the rows of a table with its own key, each as a pair of another key and the row.
fn with_reference(key: KeyWriter, encode: Encode) -> Write {
    Arc::new(move |row, out| {
        let (Some(slots), mut value) = (row.slots, row.arena.buffer()) else {
            out.emit(row.record.key, None);
            return Ok(());
        };
        let reference = key.key(slots, row.arena)?;
        encode(slots, row, &mut value)?;
        out.emit_with(|key, pair| {
            key.bytes(row.record.key.unwrap_or_default());
            write_pair(reference, Some(&value), pair);
        });
        Ok(())
    })
}

/// Takes a row out of its old group, and then puts it into its new one. If they are the same, that is one
/// record, so that the group is never without the row.
///
/// Each value is a pair of the old row and the new one. With `own`, the row's key, that replaces the old row:
/// see [`Lowering::members`].
fn regroup(
    [before, after]: [Option<&[u8]>; 2],
    own: Option<&[u8]>,
    out: &mut Emitter,
) -> Result<(), Failure> {
    if before == after {
        return Ok(());
    }
    let read = |pair: Option<_>| if pair.is_some() { read_pair(pair) } else { Ok([None, None]) };
    let ([old_key, old], [new_key, new]) = (read(before)?, read(after)?);
    if old_key == new_key {
        emit_pair(old_key, own.or(old), new, out);
    } else {
        emit_pair(old_key, own.or(old), None, out);
        emit_pair(new_key, own, new, out);
    }
    Ok(())
}

/// Emits nothing without a key.
fn emit_pair(key: Option<&[u8]>, first: Option<&[u8]>, second: Option<&[u8]>, out: &mut Emitter) {
    if let Some(key) = key {
        out.emit_with(|own, pair| {
            own.bytes(key);
            write_pair(first, second, pair);
        });
    }
}
