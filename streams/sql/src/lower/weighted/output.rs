//! Turns weighted rows into upserts: for the result, for a worker, or for a stream that looks them up.
//!
//! A step makes the finished record of each row, so that only that step can fail. The operator then writes
//! the least record of each key. Further ones count as failing. If keys get
//! [marks](crate::value::topic_key), those of the operator end with the number of their kind.
//!
//! ```text
//! record    value | time i64, or -1 | for each header: part with its name, part with its value
//!           | length of the value u32
//! least     number of further records i64 | whether it is written u8 | record
//! check     when its timer is due i64 | the time that the writers must pass i64
//! ```

use std::borrow::Cow;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use vltava_streams::free_if_large;
use vltava_streams::weighted::{
    Call, Halt, Out, Progress, Route, State, Weight, Weighted, WeightedOperator, planted, push_key,
};
use vltava_streams::{OperatorKind, RawRecord, Timestamp};

use super::{WriteRow, route_text};
use crate::declaration::Declaration;
use crate::lower::bytes::{
    NULL_GROUP, damaged, gather, key_of, length_of, limit_key, read_part, topic_key,
};
use crate::lower::keys::encode_key;
use crate::lower::output::{SORT_HEADER, Writer, check_ahead, headers, timestamp};
use crate::lower::reader::Layout;
use crate::lower::top::write_order;
use crate::lower::{Branch, Lowering, Records, Row, Write};
use crate::plan::tree::weighted::{TableSource, Upserts, Weighted as Operator};
use crate::plan::tree::{Key, KeyForm, Node, Slots, Source, Store};
use crate::value::topic_key::KeyKind;
use crate::value::{Arena, Failure, Value};

const LEAST: usize = 0;
/// The further records of each key, and before them its [`Check`].
const FURTHER: usize = 1;
const CHECK_INTERVAL_MS: i64 = 10_000;
const SAME_KEY: &str = "another row has the same key, and only one of them is in the result: choose a \
    unique _key, or cast values such as 1 and '1' to one type, as in id::text";

impl Lowering<'_> {
    /// The records of a result whose rows have weights, and this key.
    pub(in crate::lower) fn weighted_results(
        &mut self,
        key: &Key,
        writer: Arc<Writer>,
        target: &str,
    ) -> Records {
        let root = &self.tree.root;
        let output = &self.tree.output;
        let mut shape =
            format!("{} by ({})", output.origin, self.shaped_texts(&key.slots).join(", "));
        shape.extend(output.marks_keys.then_some(" and its kind"));
        let store = Store { name: "result".to_owned(), shape, filters: Vec::new() };
        let rows = match &*root.source {
            Source::Weighted(Operator::Source(it)) if output.is_copy => self.copies(it, writer),
            _ => self.computed(key, writer, &store.name),
        };
        let marks_keys = output.marks_keys;
        let least = Least { target: target.to_owned(), marks_keys, ..self.least(root) };
        self.operator_rows(vec![rows], &store, least, &[]).into_records()
    }

    fn computed(&mut self, key: &Key, writer: Arc<Writer>, name: &str) -> Weighted {
        let tree = self.tree;
        let own = key.clone();
        let table =
            self.table(&tree.root, key.slots.iter().copied().chain(writer.needed()).collect());
        self.note_growth(name, &tree.root);
        let write: WriteRow = Arc::new(move |slots, arena, out| {
            // A query keeps the typed key, which tells 1 from '1'.
            let key = if writer.output.is_query {
                key_of(&own, slots, arena)?
            } else {
                let text = writer.key_text(topic_key(gather(&own.slots, slots, arena), arena)?)?;
                encode_key(&writer.output, Some(text), None, arena)?
            };
            let mut record = arena.buffer();
            write_record(&writer, slots, None, arena, &mut record)?;
            let key = limit_key(key.unwrap_or(NULL_GROUP))?;
            if writer.output.marks_keys {
                let mut with_kind = arena.buffer();
                with_kind.extend_from_slice(key);
                with_kind.push(KeyKind::of(slots[own.slots[0]], arena) as u8);
                out.emit(&with_kind, &record);
            } else {
                out.emit(key, &record);
            }
            Ok(())
        });
        if tree.output.marks_keys {
            // All kinds of one text reach the same task.
            let route: Route = |key, out| key.split_last().is_some_and(|it| route_text(it.1, out));
            return self.arrange_by(table, (Some(&key.slots), route), name, (&write, None));
        }
        if tree.output.key_encoder.is_some() {
            // A schema can give different texts the same bytes.
            return self.arrange_by(table, (None, route_text), name, (&write, None));
        }
        let form = if tree.output.is_query { key.form } else { KeyForm::Topic };
        self.arrange_with(table, &Key { form, ..key.clone() }, name, &write)
    }

    /// Makes the records where their topic is read, because only the original record has its headers, its
    /// bytes and the types of its key.
    fn copies(&mut self, source: &TableSource, writer: Arc<Writer>) -> Weighted {
        let columns: Vec<_> = writer.needed().into_iter().collect();
        let write: Write = Arc::new(move |Row { slots, record, exact_key, arena }, out| {
            let key = encode_key(&writer.output, record.key, exact_key, arena);
            let Some(slots) = slots else {
                // A row whose key cannot be written has never been there.
                if let Ok(key) = key {
                    out.emit(key, None);
                }
                return Ok(());
            };
            let (key, mut row) = (key?, arena.buffer());
            push_part(key, &mut row);
            write_record(&writer, slots, Some(record), arena, &mut row)?;
            out.emit(key, Some(&row));
            Ok(())
        });
        let rows = self.source_rows(source, &columns, write, self.tree.root.span);
        rows.map(b"", |_, mut row, out| {
            let key = read_part(&mut row).ok().flatten().ok_or_else(|| damaged().to_string())?;
            out.emit(key, row);
            Ok(())
        })
    }

    pub(in crate::lower) fn upserts(&mut self, upserts: &Upserts, needed: &Slots) -> Branch {
        let Upserts { input, key, store } = upserts;
        let table = self.table(input, needed.iter().chain(&key.slots).copied().collect());
        let format = self.format(needed);
        let own = key.clone();
        let written = format.clone();
        let write: WriteRow = Arc::new(move |slots, arena, out| {
            let mut record = arena.buffer();
            written.write(slots, &mut record);
            let length = length_of(Some(&record));
            record.extend(Timestamp::NONE.0.to_be_bytes().into_iter().chain(length));
            out.emit(limit_key(key_of(&own, slots, arena)?.unwrap_or(NULL_GROUP))?, &record);
            Ok(())
        });
        let rows = self.arrange_with(table, key, &store.name, &write);
        let rows = self.operator_rows(vec![rows], store, self.least(input), format.slots());
        Branch { is_table: true, ..self.branch(rows.into_records(), Layout::Row(format)) }
    }

    fn least(&self, input: &Node) -> Least {
        use Operator::{Changes, Group, Source as Scan};
        let is_in_order = match *input.source {
            // A row of an earlier result may get its plain key before it loses its marked one.
            Source::Weighted(Scan(_)) if self.tree.output.marks_keys => {
                !self.tree.uses.tables.values().any(Declaration::is_derived)
            }
            Source::Weighted(Scan(_) | Changes(_) | Group(_)) => true,
            _ => false,
        };
        let delays_letters = !is_in_order && !self.tree.output.is_query && !self.tree.output.is_dry;
        Least { ahead: self.tree.options.ahead, delays_letters, ..Least::default() }
    }
}

fn push_part(part: Option<&[u8]>, out: &mut Vec<u8>) {
    out.extend(length_of(part));
    out.extend_from_slice(part.unwrap_or_default());
}

fn write_record<'a>(
    writer: &Writer,
    slots: &[Value<'a>],
    from: Option<&RawRecord<'a>>,
    arena: &'a Arena,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let output = &writer.output;
    let value = writer.value(slots, from.and_then(|it| it.value), arena)?;
    let time = output.time.map_or(Ok(Timestamp::NONE), |slot| timestamp(slots[slot]))?;
    out.extend_from_slice(value);
    out.extend(time.0.to_be_bytes());
    let mut add_header = |name: &[u8], value: Option<&[u8]>| {
        push_part(Some(name), out);
        push_part(value, out);
    };
    if let Some(slot) = output.headers {
        for (name, value) in headers(slots[slot], arena)? {
            add_header(name.as_bytes(), value);
        }
    } else if let Some(from) = from.filter(|_| !output.is_query) {
        from.headers.iter().for_each(|header| add_header(header.key, header.value));
    }
    if !output.order.is_empty() {
        let mut rank = arena.buffer();
        write_order(&output.order, slots, &mut rank);
        add_header(SORT_HEADER.as_bytes(), Some(&rank));
    }
    out.extend(length_of(Some(value)));
    Ok(())
}

/// The value, the time and the headers of a record.
fn read_record(record: &[u8]) -> Result<(&[u8], Timestamp, &[u8]), Halt> {
    let parts = record.split_last_chunk().and_then(|(rest, length)| {
        let (value, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        let (time, headers) = rest.split_first_chunk()?;
        Some((value, Timestamp(i64::from_be_bytes(*time)), headers))
    });
    parts.ok_or_else(Halt::damaged)
}

#[derive(Clone, Default)]
struct Least {
    /// The topic that gets its records, if one does.
    target: String,
    /// How far `_time` may be after the timestamp of its change.
    ahead: Duration,
    /// See [`Check`].
    delays_letters: bool,
    /// Whether each key ends with the number of its [`KeyKind`].
    marks_keys: bool,
    stored: Vec<u8>,
    buffer: Vec<u8>,
}

/// A dead letter that waits, because the new version of a row can overtake the retraction of the old one. A
/// timer checks the watermarks until no such retraction can be on its way.
struct Check {
    due: Timestamp,
    /// The time that the tasks before this one must pass, unless they are idle.
    awaited: Timestamp,
}

impl Check {
    fn schedule(key: &[u8], awaited: Timestamp, state: &mut State<'_>) {
        let due = Timestamp(state.now().0.saturating_add(CHECK_INTERVAL_MS));
        let row = [due.0.to_be_bytes(), awaited.0.to_be_bytes()];
        state.put(FURTHER, &prefix_of(key), Some(row.as_flattened()));
        state.set_timer(due, key);
    }

    fn exists(key: &[u8], state: &State<'_>) -> bool {
        state.get(FURTHER, &prefix_of(key)).is_some()
    }

    /// Removes the check of a key, and its timer.
    fn take(key: &[u8], state: &mut State<'_>) -> Option<Self> {
        let prefix = prefix_of(key);
        let row = state.get(FURTHER, &prefix)?;
        let time = |bytes: &[u8; 8]| Timestamp(i64::from_be_bytes(*bytes));
        let check = Self { due: time(row.first_chunk()?), awaited: time(row.last_chunk()?) };
        state.put(FURTHER, &prefix, None);
        state.drop_timer(check.due, key);
        Some(check)
    }
}

fn prefix_of(key: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    push_key(key, &mut prefix);
    prefix
}

/// Adds to the weight of a further record of a key. Returns `weight`.
fn add_further(
    key: &[u8],
    record: &[u8],
    weight: Weight,
    state: &mut State<'_>,
) -> Result<Weight, Halt> {
    if weight != 0 {
        let mut row = prefix_of(key);
        row.extend_from_slice(record);
        state.add(FURTHER, &row, weight)?;
    }
    Ok(weight)
}

fn first_further(key: &[u8], state: &State<'_>) -> Option<Vec<u8>> {
    let prefix = prefix_of(key);
    let (row, _) = state.scan(FURTHER, &prefix, Bound::Excluded(&prefix[..])).next()?;
    Some(row[prefix.len()..].to_vec())
}

/// Writes a dead letter, if a key has further records. They are counted already.
fn report_further(key: &[u8], state: &State<'_>, out: &mut Out) -> Result<(), Halt> {
    if let Some(record) = first_further(key, state) {
        out.fail(read_record(&record)?.0, 1, SAME_KEY);
        out.count_failing(-1);
    }
    Ok(())
}

/// The plain text and the kind of a key that ends with the number of that kind.
fn split_kind(key: &[u8]) -> Result<(&[u8], KeyKind), Halt> {
    let (number, plain) = key.split_last().ok_or_else(Halt::damaged)?;
    Ok((plain, *KeyKind::ALL.get(usize::from(*number)).ok_or_else(Halt::damaged)?))
}

/// The first of these kinds that has written a record for a plain key, with that record.
fn first_written<'s>(
    plain: &[u8],
    kinds: &[KeyKind],
    state: &'s State<'_>,
) -> Option<(KeyKind, &'s [u8])> {
    kinds.iter().filter(|kind| kind.may_have(plain)).find_map(|&kind| {
        let stored = state.get(LEAST, &[plain, &[kind as u8]].concat())?;
        Some((kind, stored.get(size_of::<i64>()..)?.strip_prefix(&[1])?))
    })
}

/// After a key has got or lost its record, lets the next kind give up the plain key or take it. So the keys
/// in the topic depend only on the current rows.
fn move_next_kind(
    key: &[u8],
    is_written: bool,
    state: &State<'_>,
    out: &mut Out,
) -> Result<(), Halt> {
    let (plain, kind) = split_kind(key)?;
    let (earlier, rest) = KeyKind::ALL.split_at(kind as usize);
    if let Some((next, record)) = first_written(plain, &rest[1..], state)
        && first_written(plain, earlier, state).is_none()
    {
        if !is_written {
            out.upsert(&next.key(plain, false), None);
        }
        upsert(&next.key(plain, !is_written), record, out)?;
    }
    Ok(())
}

fn upsert(key: &[u8], record: &[u8], out: &mut Out) -> Result<(), Halt> {
    let (value, time, mut headers) = read_record(record)?;
    let upsert = out.upsert(key, Some(value));
    if time != Timestamp::NONE {
        upsert.set_timestamp(time);
    }
    while !headers.is_empty() {
        let mut part = || read_part(&mut headers).map_err(|_| Halt::damaged());
        upsert.set_header(&String::from_utf8_lossy(part()?.unwrap_or_default()), part()?);
    }
    Ok(())
}

impl Least {
    /// The key of the records that it writes for one of its own keys.
    fn written_key<'k>(&self, key: &'k [u8], state: &State<'_>) -> Result<Cow<'k, [u8]>, Halt> {
        if !self.marks_keys {
            return Ok(key.into());
        }
        let (plain, kind) = split_kind(key)?;
        let is_first = first_written(plain, &KeyKind::ALL[..kind as usize], state).is_none();
        Ok(kind.key(plain, is_first))
    }

    /// Writes a record, or counts it as failing. Returns whether it has written it. That does not depend on
    /// the record alone, so the caller stores it.
    fn write(
        &self,
        key: &[u8],
        record: &[u8],
        state: &State<'_>,
        out: &mut Out,
    ) -> Result<bool, Halt> {
        let (value, time, _) = read_record(record)?;
        let checked = if state.fits(&self.target, key.len() + record.len()) {
            check_ahead(time, out.timestamp().max(state.now()), self.ahead)
        } else {
            Err(Failure::new("it is too large for its output topic"))
        };
        if let Err(failure) = checked {
            out.fail(value, 1, failure);
            return Ok(false);
        }
        upsert(&self.written_key(key, state)?, record, out)?;
        Ok(true)
    }
}

impl WeightedOperator for Least {
    const KIND: OperatorKind = OperatorKind::TableOutput;
    const STORES: &'static [&'static str] = &["", ".further"];

    fn apply(
        &mut self,
        Call { key, changes, .. }: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt> {
        state.get(LEAST, key).unwrap_or_default().clone_into(&mut self.stored);
        let (counted, was_written, before) = match self.stored.split_first_chunk() {
            Some((count, [flag, record @ ..])) => {
                (i64::from_be_bytes(*count), *flag == 1, Some(record))
            }
            _ => (0, false, None),
        };
        let mut least = before;
        let mut further = counted;
        for (record, mut weight) in changes.iter() {
            if weight < 0 && least == Some(record) {
                (least, weight) = (None, weight + 1);
            } else if weight > 0 && least.is_none() {
                least = Some(record);
                weight -= 1;
            }
            let added = add_further(key, record, weight, state)?;
            further = further.checked_add(added).ok_or_else(Halt::overflow)?;
        }
        let is_skipped =
            further == 0 || least.is_none() && planted("output deletes at a retraction");
        let first = if is_skipped { None } else { first_further(key, state) };
        if let Some(first) = first.as_deref().filter(|first| least.is_none_or(|it| *first < it)) {
            further += add_further(key, first, -1, state)?;
            further += least.replace(first).map_or(Ok(0), |it| add_further(key, it, 1, state))?;
        }
        out.count_failing(further - counted);
        if self.delays_letters {
            // After a retraction, the remaining conflict may be a newer one, so the wait starts again.
            let has_retraction = counted > 0 && changes.iter().any(|(_, weight)| weight < 0);
            let restarts = has_retraction && Check::take(key, state).is_some() && further > 0;
            if restarts || further > counted && !Check::exists(key, state) {
                // A source may have read records that are newer than its change, up to the present.
                let awaited = out.timestamp().max(state.newest_watermark()).max(state.now());
                Check::schedule(key, awaited, state);
            }
        } else if further > counted {
            report_further(key, state, out)?;
        }
        let mut is_written = was_written;
        if least != before {
            out.count_failing(-Weight::from(before.is_some() && !was_written));
            is_written = least.map_or(Ok(false), |it| self.write(key, it, state, out))?;
            if was_written && !is_written {
                out.upsert(&self.written_key(key, state)?, None);
            }
            if self.marks_keys && was_written != is_written {
                move_next_kind(key, is_written, state, out)?;
            }
        }
        self.buffer.clear();
        self.buffer.extend(further.to_be_bytes().into_iter().chain([is_written.into()]));
        self.buffer.extend_from_slice(least.unwrap_or_default());
        state.put(LEAST, key, least.map(|_| &self.buffer[..]));
        Ok(Progress::Done)
    }

    fn on_timer(&mut self, key: &[u8], state: &mut State<'_>, out: &mut Out) -> Result<(), Halt> {
        match Check::take(key, state) {
            Some(Check { awaited, .. }) if !state.is_complete_through(awaited) => {
                Check::schedule(key, awaited, state);
                Ok(())
            }
            _ => report_further(key, state, out),
        }
    }

    fn free_buffers(&mut self) {
        free_if_large(&mut self.stored);
        free_if_large(&mut self.buffer);
    }
}
