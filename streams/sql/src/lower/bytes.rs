//! The bytes of rows and keys between operators, and how they are shown when a record fails.
//!
//! ```text
//! row     0xF8 | count u16 | for each column: hash of its text u32 | the values
//! pair    0xF9 | part | part
//! state   0xFA | see `aggregate`
//! result  0xFB | part with the typed key | part with the JSON of a row
//! partial 0xFC | the state of some rows of a group
//! spelled 0xFD | see `spelling`
//! list    part | part | …
//! part    length u32, or 0xFFFFFFFF if it is missing | bytes
//! ```
//!
//! A row names its columns, because a statement can be replaced while rows are in its repartition topics.
//! None of these starts like UTF-8.

use std::collections::BTreeMap;

use vltava_streams::{Buffer, RawRecord};

use super::spelling::Spelling;
use crate::plan::hash;
use crate::plan::tree::{Column, Key, KeyForm, Slot};
use crate::value::topic_key::{NULL_TEXT, binary_json, plain_key};
use crate::value::{self, Arena, Failure, RowWriter, Value, read_value, with_arena, write_value};

/// The most bytes of a key with state. Each task keeps several buffers for its largest key.
const KEY_BYTES_MAX: usize = 512 << 10;

const ROW: u8 = 0xf8;
pub(super) const PAIR: u8 = 0xf9;
pub(super) const STATE: u8 = 0xfa;
const RESULT: u8 = 0xfb;
pub(super) const PARTIAL: u8 = 0xfc;
pub(super) const SPELLING: u8 = 0xfd;
/// The [typed key](value::key) of NULL.
pub(super) const NULL_GROUP: &[u8] = &[0xff, 0];
/// The key of the rows that a join of tables only counts, because their own key has a NULL.
pub(crate) const DROPPED_ROWS: &[u8] = b"\xff\xffdropped rows";
const MISSING: u32 = u32::MAX;

/// The columns of a row.
#[derive(Clone)]
pub(super) struct RowFormat {
    /// All that comes before the values.
    header: Vec<u8>,
    slots: Vec<Slot>,
    /// Those that are NULL if a row lacks them: see [`Column::is_optional`].
    optional: Vec<Slot>,
}

impl RowFormat {
    /// `texts` gets the text of each hash.
    pub(super) fn new(
        slots: Vec<Slot>,
        columns: &[Column],
        texts: &mut BTreeMap<u32, String>,
    ) -> Self {
        let mut ids = Vec::new();
        for slot in &slots {
            // A topic that is joined with itself has each column twice.
            let mut text = columns[*slot].text.clone();
            while ids.contains(&hash(&text)) {
                text.push('\'');
            }
            ids.push(hash(&text));
            texts.insert(hash(&text), text);
        }
        let mut header = vec![ROW];
        header.extend((ids.len() as u16).to_be_bytes());
        header.extend(ids.into_iter().flat_map(u32::to_be_bytes));
        let optional = slots.iter().copied().filter(|slot| columns[*slot].is_optional).collect();
        Self { header, slots, optional }
    }

    /// The same bytes, with the columns in the first slots.
    pub(super) fn positional(&self) -> Self {
        Self {
            header: self.header.clone(),
            slots: (0..self.slots.len()).collect(),
            optional: Vec::new(),
        }
    }

    pub(super) fn into_header(self) -> Vec<u8> {
        self.header
    }

    pub(super) fn slots(&self) -> &[Slot] {
        &self.slots
    }

    pub(super) fn write(&self, slots: &[Value<'_>], out: &mut Vec<u8>) {
        out.extend_from_slice(&self.header);
        for slot in &self.slots {
            write_value(slots[*slot], out);
        }
    }

    /// Sets the slots of its columns. Fails if the row lacks one.
    pub(super) fn read<'a>(&self, row: &'a [u8], slots: &mut [Value<'a>]) -> Result<(), Failure> {
        if self.read_some(row, slots)? == self.slots.len() {
            return Ok(());
        }
        Err(Failure::new(
            "an earlier version of the statement has stored this row with other columns",
        ))
    }

    /// The packed values of a row that was written in this format.
    pub(super) fn packed<'a>(&self, row: &'a [u8]) -> &'a [u8] {
        row.get(self.header.len()..).unwrap_or_default()
    }

    /// The value of one slot, in a row that was written in this format.
    pub(super) fn read_one<'a>(&self, row: &'a [u8], slot: Slot) -> Result<Value<'a>, Failure> {
        let mut rest = row.strip_prefix(&self.header[..]).ok_or_else(damaged)?;
        let mut values = self.slots.iter().zip(std::iter::from_fn(|| read_value(&mut rest)));
        values.find_map(|(own, value)| (*own == slot).then_some(value)).ok_or_else(damaged)
    }

    /// Sets the slots of the columns that the row has, and returns their number. Optional ones always count.
    pub(super) fn read_some<'a>(
        &self,
        row: &'a [u8],
        slots: &mut [Value<'a>],
    ) -> Result<usize, Failure> {
        if let Some(mut values) = row.strip_prefix(&self.header[..]) {
            for slot in &self.slots {
                slots[*slot] = read_value(&mut values).ok_or_else(damaged)?;
            }
            return Ok(self.slots.len());
        }
        let own = self.header[3..].as_chunks::<4>().0;
        let mut found = self.optional.len();
        for slot in &self.optional {
            slots[*slot] = Value::Null;
        }
        for (id, value) in columns_of(row).ok_or_else(damaged)? {
            if let Some(at) = own.iter().position(|own| *own == id.to_be_bytes()) {
                slots[self.slots[at]] = value;
                found += usize::from(!self.optional.contains(&self.slots[at]));
            }
        }
        Ok(found)
    }
}

fn columns_of(row: &[u8]) -> Option<Vec<(u32, Value<'_>)>> {
    let (count, rest) = row.strip_prefix(&[ROW])?.split_first_chunk()?;
    let (ids, mut values) = rest.split_at_checked(4 * usize::from(u16::from_be_bytes(*count)))?;
    let ids = ids.as_chunks::<4>().0.iter();
    ids.map(|id| Some((u32::from_be_bytes(*id), read_value(&mut values)?))).collect()
}

#[cold]
pub(super) fn damaged() -> Failure {
    Failure::new("an internal row of the pipeline is damaged")
}

/// What stands before the bytes of a part.
pub(super) fn length_of(part: Option<&[u8]>) -> [u8; 4] {
    part.map_or(MISSING, |part| part.len() as u32).to_be_bytes()
}

#[inline]
pub(super) fn write_part(part: Option<&[u8]>, out: &mut Buffer) {
    out.bytes(&length_of(part));
    out.bytes(part.unwrap_or_default());
}

/// Appends a part whose bytes `write` appends.
pub(super) fn write_part_with(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.extend(length_of(None));
    let start = out.len();
    write(out);
    let length = length_of(Some(&out[start..]));
    out[start - length.len()..start].copy_from_slice(&length);
}

/// Takes a part from the start of `bytes`.
#[inline]
pub(super) fn read_part<'a>(bytes: &mut &'a [u8]) -> Result<Option<&'a [u8]>, Failure> {
    let (length, rest) = bytes.split_first_chunk().ok_or_else(damaged)?;
    *bytes = rest;
    match u32::from_be_bytes(*length) {
        MISSING => Ok(None),
        length => bytes.split_off(..length as usize).map(Some).ok_or_else(damaged),
    }
}

pub(super) fn read_list(mut list: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || (!list.is_empty()).then(|| read_part(&mut list).ok()?)?)
}

#[inline]
pub(super) fn write_pair(first: Option<&[u8]>, second: Option<&[u8]>, out: &mut Buffer) {
    out.bytes(&[PAIR]);
    write_part(first, out);
    write_part(second, out);
}

/// Like [`write_pair`], in an arena.
pub(super) fn pair<'a>(first: &[u8], second: &[u8], arena: &'a Arena) -> &'a [u8] {
    let mut out = arena.buffer();
    out.push(PAIR);
    for part in [first, second] {
        out.extend(length_of(Some(part)));
        out.extend_from_slice(part);
    }
    out.finish()
}

#[inline]
pub(super) fn read_pair(pair: Option<&[u8]>) -> Result<[Option<&[u8]>; 2], Failure> {
    let mut parts = pair.and_then(|pair| pair.strip_prefix(&[PAIR])).ok_or_else(damaged)?;
    Ok([read_part(&mut parts)?, read_part(&mut parts)?])
}

pub(super) fn write_result(key: &[u8], row: Option<&[u8]>, out: &mut Buffer) {
    out.bytes(&[RESULT]);
    write_part(Some(key), out);
    write_part(row, out);
}

/// The typed key of a result, and its row unless that is deleted.
pub(super) fn read_result(result: Option<&[u8]>) -> Result<(&[u8], Option<&[u8]>), Failure> {
    let mut parts = result.and_then(|it| it.strip_prefix(&[RESULT])).ok_or_else(damaged)?;
    Ok((read_part(&mut parts)?.ok_or_else(damaged)?, read_part(&mut parts)?))
}

/// The values in some slots.
#[inline]
pub(super) fn gather<'a>(
    wanted: &[Slot],
    slots: &[Value<'a>],
    arena: &'a Arena,
) -> &'a [Value<'a>] {
    let values = arena.slots(wanted.len());
    for (value, slot) in values.iter_mut().zip(wanted) {
        *value = slots[*slot];
    }
    values
}

/// The key of a record whose row has these slots.
pub(super) fn key_of<'a>(
    key: &Key,
    slots: &[Value<'a>],
    arena: &'a Arena,
) -> Result<Option<&'a [u8]>, Failure> {
    let values = gather(&key.slots, slots, arena);
    match key.form {
        KeyForm::Typed => value::key(values, arena).map(Some),
        KeyForm::Topic => topic_key(values, arena),
        KeyForm::Written => Ok(topic_key(values, arena)?.or(Some(NULL_GROUP))),
    }
}

/// Fails if a key exceeds [`KEY_BYTES_MAX`]. So does its retraction or tombstone, which has the same key.
#[inline]
pub(crate) fn limit_key(key: &[u8]) -> Result<&[u8], Failure> {
    if key.len() <= KEY_BYTES_MAX {
        return Ok(key);
    }
    Err(Failure::new(format_args!(
        "its key or group has {} bytes, and the limit is {KEY_BYTES_MAX}; use a hash of it",
        key.len()
    )))
}

/// The key that values have in a user's topic.
pub(crate) fn topic_key<'a>(
    values: &[Value<'a>],
    arena: &'a Arena,
) -> Result<Option<&'a [u8]>, Failure> {
    match values {
        [] => Ok(Some(b"all")),
        [value] => plain_key(*value, arena),
        _ => value::record_key(values, arena),
    }
}

/// The key of a row of a query's table as it would be in a topic, or `{"base64": …}` if that is not a text.
pub(crate) fn readable_key(key: &[u8]) -> String {
    with_arena(|arena| {
        let written = key.strip_prefix(&[0xff]).and_then(|mut typed| {
            let values: Vec<_> = std::iter::from_fn(|| read_value(&mut typed)).collect();
            value::key(&values, arena).ok().filter(|packed| *packed == key)?;
            Some(topic_key(&values, arena).ok()?.unwrap_or(NULL_TEXT))
        });
        let bytes = written.unwrap_or(key);
        match str::from_utf8(bytes) {
            Ok(text) if !text.contains('\0') => text.to_owned(),
            _ => binary_json(bytes),
        }
    })
}

/// Writes the key and the value of an internal record as JSON. It writes nothing for a user's record.
pub(super) fn show(
    record: &RawRecord<'_>,
    texts: &BTreeMap<u32, String>,
    key: &mut Buffer,
    value: &mut Buffer,
) {
    let is_internal = record.source.topic.as_str().starts_with("__");
    if is_internal && let Ok((_, Some(row))) = read_result(record.value) {
        return value.bytes(row);
    }
    let Some(bytes @ [ROW | PAIR | STATE | PARTIAL | SPELLING, ..]) = record.value else { return };
    let mut columns = BTreeMap::new();
    if let Some(state) = bytes.strip_prefix(&[PARTIAL, STATE])
        && let Some(rows) = Spelling::split(state).1.first_chunk()
        && is_internal
    {
        columns.insert("combined_rows", Value::integer(i64::from_be_bytes(*rows)));
    }
    let mut next = vec![bytes];
    while let Some(part) = next.pop() {
        // Of a row before and after a change, the second replaces the first.
        next.extend(read_pair(Some(part)).into_iter().flatten().flatten().rev());
        let known = columns_of(Spelling::split(part).1).into_iter().flatten();
        columns.extend(known.filter_map(|(id, value)| Some((texts.get(&id)?.as_str(), value))));
    }
    if columns.is_empty() && !is_internal && bytes[0] != STATE {
        return;
    }
    with_arena(|arena| {
        let values: Vec<_> = columns.values().copied().collect();
        if let Ok(row) = RowWriter::new(columns.keys().copied().map(Some)).write(&values, arena) {
            value.text(row);
        }
        if let Some(mut typed) = record.key.and_then(|key| key.strip_prefix(&[0xff])) {
            let values: Vec<_> = std::iter::from_fn(|| read_value(&mut typed)).collect();
            key.bytes(topic_key(&values, arena).ok().flatten().unwrap_or(b"null"));
        }
    });
}

/// The number of rows in a partial state, from what [`show`] has written for it.
pub(crate) fn combined_rows(shown: &str) -> Option<u64> {
    shown.strip_prefix("{\"combined_rows\":")?.strip_suffix('}')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_read_whether_or_not_they_have_an_optional_column() {
        let column = |text: &str, is_optional| Column {
            text: text.to_owned(),
            is_optional,
            ..Column::default()
        };
        let columns = [column("a", false), column("a.branches()", true)];
        let [old, new] = [vec![0], vec![0, 1]]
            .map(|slots| RowFormat::new(slots, &columns, &mut BTreeMap::new()));
        for (writer, reader) in [(&old, &new), (&new, &old)] {
            let mut row = Vec::new();
            writer.write(&[Value::Bool(true), Value::Json("{}")], &mut row);
            let mut slots = [Value::Null; 2];
            assert!(reader.read(&row, &mut slots).is_ok());
            assert_eq!(slots, [Value::Bool(true), Value::Null]);
        }
    }
}
