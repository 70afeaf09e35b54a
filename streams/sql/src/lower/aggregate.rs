//! Groups and their aggregates.
//!
//! ```text
//! state   0xFA | the spelling of the key, if it has one | rows i64
//!         | for each aggregate: hash of its text u32 | part
//!         | with a written key: 0 u32 | part with the typed key
//! set     for each value: part with its key | how often it is there i64
//! ```
//!
//! Each aggregate finds its part by its hash. So one that is added to a statement starts empty, and the
//! others continue.
//!
//! `DISTINCT` needs the values that a group has had. Where a record is in one group, and none leaves it, each
//! value is a [mark](super::distinct), which lets only the first one through. Otherwise the group's operator
//! stores the [`values`]. Before dialect 3, they are a set in the state of the group instead, which is
//! rewritten for each record, and so has a limit.

mod partial;
mod values;

use std::sync::Arc;
use std::time::Duration;

use vltava_streams::{
    Buffer, Chain, Distinct, RawRecord, Stream, Timestamp, Windowed, expiring, raw, sessions,
};

use super::bytes::{
    PAIR, PARTIAL, RowFormat, STATE, damaged, length_of, read_pair, read_part, write_part,
};
use super::keyed::{Encode, NullKeys};
use super::reader::Layout;
use super::spelling::Spelling;
use super::{Branch, Lowering, Records, checked};
use crate::error::Span;
use crate::expr::{Accumulator, Aggregate};
use crate::plan::hash;
use crate::plan::tree::{AggregateCall, Aggregation, KeyForm, Slot, Slots, Window, WindowKind};
use crate::value::encoding::{read_integer, write_integer};
use crate::value::{self, Arena, Failure, Value, read_key};

/// The most values in a set.
const SET_VALUES_MAX: usize = 10_000;
/// The most bytes of a row and its key in all its hopping windows together.
const HOP_BYTES_MAX: usize = 4 << 20;
/// In a state, what stands before the typed key.
const KEY_ID: [u8; 4] = [0; 4];

/// The aggregates of a group, and how rows change them.
struct Aggregates {
    calls: Vec<Call>,
    /// Its slots are the indexes of the calls.
    input: RowFormat,
    /// Whether each record is a pair: a row that leaves the group, and one that enters it.
    is_over_table: bool,
    /// Whether the key is [`KeyForm::Written`]. Then its value follows the inputs of the calls.
    stores_key: bool,
    /// See [`Accumulator::rounding`].
    rounds: bool,
}

struct Call {
    id: [u8; 4],
    function: Aggregate,
    is_distinct: bool,
    has_set: bool,
    /// Whether its [`values`] are rows of their own. They are added to its part separately.
    has_rows: bool,
    result: Slot,
}

/// Reads the results of groups.
#[derive(Clone)]
pub(super) struct Groups {
    aggregates: Arc<Aggregates>,
    /// The bounds of its windows that fail a result if they are not valid times. Others are then NULL.
    checked_bounds: Vec<Slot>,
    pub(super) keys: Vec<Slot>,
    pub(super) window: Option<Window>,
}

/// The state of a group.
#[derive(Default)]
struct State<'a> {
    spelling: Spelling<'a>,
    rows: i64,
    all: &'a [u8],
    /// What follows the part that was last found.
    rest: &'a [u8],
}

impl Lowering<'_> {
    pub(super) fn aggregation(&mut self, plan: &Aggregation, needed: &Slots, span: Span) -> Branch {
        let Aggregation { input, window, store, .. } = plan;
        let tree = self.tree;
        let is_over_table = input.rows.is_some();
        let keep = tree.options.keep.filter(|_| window.is_none() && !is_over_table);
        let mut used: Vec<_> =
            plan.aggregates.iter().filter(|it| needed.contains(&it.result)).collect();
        used.sort_by_key(|call| &tree.columns[call.input].text);
        let (has_marks, windows) = match window.as_ref().map(|window| &window.kind) {
            None => (keep.is_none() && !is_over_table, None),
            Some(WindowKind::Tumble(windows)) => (true, Some(windows)),
            Some(_) => (false, None),
        };
        let stores_values = tree.rules.stores_distinct_values && !has_marks && !is_over_table;
        let mut calls = Vec::<Call>::new();
        let mut texts = Vec::new();
        for call in &used {
            let has_rows = call.is_distinct && stores_values;
            let has_set = call.is_distinct && !has_marks && !has_rows;
            let mut text =
                tree.columns[call.input].text.clone() + if has_set { " in a set" } else { "" };
            while calls.iter().any(|other| other.id == hash(&text).to_be_bytes()) {
                text.push('\'');
            }
            let id = hash(&text).to_be_bytes();
            let AggregateCall { function, is_distinct, result, .. } = **call;
            calls.push(Call { id, function, is_distinct, has_set, has_rows, result });
            texts.push(text);
        }
        let stores_key = input.key.form == KeyForm::Written;
        let key = input.key.slots.iter().copied().filter(|_| stores_key);
        let inputs = used.iter().map(|call| call.input).chain(key).collect();
        let format = RowFormat::new(inputs, &tree.columns, &mut self.texts);
        let partials = partial::Partials::of(tree, (plan, self.reads_time), &format, &calls);
        self.needs_order |= partials.is_none();
        self.has_partials |= partials.is_some();
        let nulls = if plan.needs_key { NullKeys::Fail } else { NullKeys::Group };
        let branches = self.input_branches(input, &format);
        let encode =
            checked_inputs(plan, &format, &calls, self.spelled_key(&input.key.slots, needed));
        let combine = |records: Records| match &partials {
            Some(partials) => records.combine(partials.clone()).boxed(),
            None => records,
        };
        let records =
            self.keyed_branches(input, branches, (&format, &[]), nulls, (&encode, Some(&combine)));
        self.at(span);
        let format = format.positional();
        let marked = if has_marks { self.mark_stores(store, &used, &texts) } else { Vec::new() };
        let records = self.distinct(records, format.clone(), marked, windows.cloned());
        let rounds = tree.rules.rounds_aggregates && !is_over_table;
        let aggregates =
            Arc::new(Aggregates { calls, input: format, is_over_table, stores_key, rounds });
        let distinct = self.distinct_values(store, &aggregates, &texts);
        let version = self.keep(store, &[]);
        let added = self.stores.last_mut().expect("it was just added");
        added.aggregates = texts;
        added.exact_texts =
            used.iter().map(|call| tree.columns[call.input].exact_text.clone()).collect();
        let records = if partials.is_some() && window.is_none() {
            accumulate_with_time(records, &store.name, aggregates.clone(), &version)
        } else {
            self.accumulate(records, plan, (&aggregates, keep), distinct).version(&version)
        };
        let groups = self.groups(aggregates, plan, needed);
        if let Some(window) = window.as_ref().filter(|_| tree.options.emits_updates()) {
            return self.early_results(records, groups, window.clone());
        }
        let is_table = window.is_none();
        Branch { is_table, is_settled: is_table, ..self.branch(records, Layout::Groups(groups)) }
    }

    fn groups(&self, aggregates: Arc<Aggregates>, plan: &Aggregation, needed: &Slots) -> Groups {
        let bounds = plan.window.iter().flat_map(|window| [window.start, window.end]);
        let is_checked = |slot: &Slot| self.tree.rules.has_typed_values && needed.contains(slot);
        let checked_bounds = bounds.filter(is_checked).collect();
        let (keys, window) = (plan.input.key.slots.clone(), plan.window.clone());
        Groups { aggregates, checked_bounds, keys, window }
    }

    /// The columns whose [spelling](super::spelling) the rows of a group carry: its whole key, or none.
    pub(super) fn spelled_key(&self, key: &[Slot], needed: &Slots) -> Vec<Slot> {
        let is_read = key.iter().any(|slot| needed.contains(slot));
        if self.tree.rules.keeps_spellings && is_read { key.to_vec() } else { Vec::new() }
    }

    /// The updates of windows as a table, whose key ends with the window.
    fn early_results(&self, records: Records, mut groups: Groups, window: Window) -> Branch {
        let count = groups.keys.len();
        groups.keys.extend(window.key());
        let keyed = records.flat_map((raw(), raw()), move |record, out| {
            checked(|arena| {
                let values = arena.slots(count + 2);
                read_key(record.key.unwrap_or_default(), &mut values[..count])?;
                values[count..].copy_from_slice(&bounds(&window, &record.raw())?);
                let key = value::key(&values[..count + window.key().count()], arena)?;
                out.emit(Some(key), record.value);
                Ok(())
            });
        });
        let branch = self.branch(keyed.boxed(), Layout::Groups(groups));
        Branch { is_table: true, is_settled: true, ..branch }
    }

    fn windowed<C: Chain, W>(&self, records: Stream<C>, windows: W) -> Windowed<C, W> {
        let windowed = records.window(windows).late_to(self.late());
        if self.tree.options.emits_updates() { windowed.emit_updates() } else { windowed }
    }

    fn accumulate(
        &self,
        records: Records,
        plan: &Aggregation,
        (aggregates, keep): (&Arc<Aggregates>, Option<Duration>),
        distinct: Option<Distinct>,
    ) -> Records {
        let name = &plan.store.name;
        let own = aggregates.clone();
        match plan.window.as_ref().map(|window| &window.kind) {
            None => {
                let store = keep.map_or_else(|| name.into(), |keep| expiring(name, keep));
                records
                    .aggregate_distinct(store, distinct, raw(), move |state, row, out| {
                        own.update(state.flatten(), row.value, out);
                    })
                    .boxed()
            }
            Some(WindowKind::Tumble(windows) | WindowKind::Hop(windows)) => self
                .windowed(records, windows.clone().grace(self.grace()))
                .distinct(distinct)
                .aggregate(name, raw(), move |state, row, out| {
                    own.update(state.flatten(), row.value, out);
                })
                .boxed(),
            Some(WindowKind::Session(gap)) => {
                let merging = aggregates.clone();
                self.windowed(records, sessions(*gap).grace(self.grace()))
                    .distinct(distinct)
                    .aggregate(
                        name,
                        raw(),
                        move |state, row, out| own.update(state.flatten(), row.value, out),
                        move |one, other, out| {
                            checked(|arena| merging.merge(one, other, arena, out));
                        },
                    )
                    .boxed()
            }
        }
    }
}

/// The groups of a query whose partial states arrive in any order. Each result has the latest timestamp of
/// its rows, which the store keeps before the state.
fn accumulate_with_time(
    records: Records,
    store: &str,
    aggregates: Arc<Aggregates>,
    version: &str,
) -> Records {
    fn split(stored: Option<&[u8]>) -> Option<(i64, &[u8])> {
        stored?.split_first_chunk().map(|(time, state)| (i64::from_be_bytes(*time), state))
    }
    let groups = records.aggregate(store, raw(), move |stored, row, out| {
        let (time, state) = split(stored.flatten()).unzip();
        out.int64(row.timestamp().0.max(time.unwrap_or(i64::MIN)));
        aggregates.update(state, row.value, out);
    });
    let results = groups.version(version).flat_map((raw(), raw()), |record, out| {
        if let Some((time, state)) = split(record.value) {
            out.emit(record.key, Some(state));
            out.set_timestamp(Timestamp(time));
        }
    });
    results.boxed()
}

/// Writes the inputs of the aggregates. One of the wrong type fails here, where its record is still whole.
fn checked_inputs(
    plan: &Aggregation,
    format: &RowFormat,
    calls: &[Call],
    spelled: Vec<Slot>,
) -> Encode {
    let functions = calls.iter().map(|call| call.function).zip(format.slots().iter().copied());
    let functions: Vec<_> = functions.filter(|it| it.0 != Aggregate::Count).collect();
    let format = format.clone();
    let keys = plan.input.key.slots.clone();
    let overlap = match plan.window.as_ref().map(|window| &window.kind) {
        Some(WindowKind::Hop(windows)) => windows.windows_at(Timestamp(1 << 42)).count(),
        _ => 1,
    };
    Arc::new(move |slots, _, out| {
        for (function, slot) in &functions {
            function.check(slots[*slot])?;
        }
        let start = out.len();
        Spelling::write(&spelled, slots, out);
        format.write(slots, out);
        // The operator checks its limits only when it has stored the row in all its windows.
        let bytes = || out.len() - start + keys.iter().map(|key| slots[*key].size()).sum::<usize>();
        if overlap > 1 && bytes() > HOP_BYTES_MAX / overlap {
            return Err(Failure::new(format!(
                "it is in {overlap} windows, so its group and its values can have only {} bytes",
                HOP_BYTES_MAX / overlap
            )));
        }
        Ok(())
    })
}

impl Aggregates {
    fn update(&self, state: Option<&[u8]>, record: Option<&[u8]>, out: &mut Buffer) {
        checked(|arena| {
            // Even if this statement writes no partial states, it may have replaced one that did.
            if let Some([PARTIAL, partial @ ..]) = record {
                return self.merge(state, Some(partial), arena, out);
            }
            let [old, new] = if self.is_over_table { read_pair(record)? } else { [None, record] };
            let mut state = State::new(state)?;
            let rows = state.rows + i64::from(new.is_some()) - i64::from(old.is_some());
            if rows <= 0 {
                return Ok(());
            }
            let has_others = rows > i64::from(new.is_some());
            let ((_, old), (spelling, new)) = (self.inputs(old, arena)?, self.inputs(new, arena)?);
            // Successive parts that do not change are copied together.
            let (mut parts, mut uncopied) = (arena.buffer(), state.rest);
            for (at, call) in self.calls.iter().enumerate() {
                let old = old.get(at).unwrap_or(&Value::Null);
                let new = new.get(at).filter(|_| !call.has_rows).unwrap_or(&Value::Null);
                let rest = state.rest;
                let before = match state.next_part(call.id) {
                    Some([_, ..]) if old.is_null() && new.is_null() => continue,
                    Some(before) => before,
                    None => state.part(call.id)?,
                };
                parts.extend_from_slice(&uncopied[..uncopied.len() - rest.len()]);
                uncopied = state.rest;
                parts.extend_from_slice([call.id, length_of(None)].as_flattened());
                let start = parts.len();
                if call.has_set {
                    let mut set = arena.buffer();
                    set.extend_from_slice(before);
                    for (value, times) in
                        [(*old, -1), (*new, 1)].into_iter().filter(|it| !it.0.is_null())
                    {
                        add_to_set(&mut set, value::key(&[value], arena)?, times)?;
                    }
                    parts.extend_from_slice(&set);
                } else {
                    call.function.update(before, *old, *new, self.rounds, &mut parts)?;
                }
                let length = length_of(Some(&parts[start..]));
                parts[start - length.len()..start].copy_from_slice(&length);
            }
            State::begin(state.spelling.unite(spelling), rows, out);
            out.bytes(&parts);
            out.bytes(&uncopied[..uncopied.len() - state.rest.len()]);
            if self.stores_key {
                let known = if has_others { Some(state.part(KEY_ID)?) } else { None };
                out.bytes(&KEY_ID);
                write_part(typed_key(known, new.last(), arena)?, out);
            }
            Ok(())
        });
    }

    /// The spelling and the inputs of a row. An input that it lacks is NULL: the row is older than its
    /// aggregate. So is one that the [marks](super::distinct) list as repeated.
    fn inputs<'a>(
        &self,
        row: Option<&'a [u8]>,
        arena: &'a Arena,
    ) -> Result<(Spelling<'a>, &'a [Value<'a>]), Failure> {
        let Some(row) = row else { return Ok(Default::default()) };
        let inputs = arena.slots(self.input.slots().len());
        let [row, repeated] =
            if row.starts_with(&[PAIR]) { read_pair(Some(row))? } else { [Some(row), None] };
        let (spelling, row) = Spelling::split(row.unwrap_or_default());
        self.input.read_some(row, inputs)?;
        for at in repeated.unwrap_or_default().as_chunks().0 {
            *inputs.get_mut(usize::from(u16::from_be_bytes(*at))).ok_or_else(damaged)? =
                Value::Null;
        }
        Ok((spelling, inputs))
    }

    fn merge(
        &self,
        one: Option<&[u8]>,
        other: Option<&[u8]>,
        arena: &Arena,
        out: &mut Buffer,
    ) -> Result<(), Failure> {
        let (mut one, mut other) = (State::new(one)?, State::new(other)?);
        State::begin(one.spelling.unite(other.spelling), one.rows + other.rows, out);
        for call in &self.calls {
            let mut first = one.part(call.id)?;
            let mut second = other.part(call.id)?;
            let mut part = arena.buffer();
            if call.has_rows {
                part.extend_from_slice(if values::keeps_later(&one, &other) {
                    second
                } else {
                    first
                });
            } else if call.has_set {
                part.extend_from_slice(first);
                while !second.is_empty() {
                    let (key, times) = next_in_set(&mut second)?;
                    add_to_set(&mut part, key, times)?;
                }
            } else if call.function == Aggregate::Count {
                let sum = read_count(first)?.checked_add(read_count(second)?);
                write_integer(sum.ok_or_else(Failure::overflow)?.into(), &mut part);
            } else {
                let mut accumulator =
                    Accumulator::read(call.function, &mut first)?.rounding(self.rounds);
                accumulator.merge(&Accumulator::read(call.function, &mut second)?)?;
                accumulator.write(&mut part);
            }
            out.bytes(&call.id);
            write_part(Some(&part), out);
        }
        Ok(())
    }
}

/// The typed key of a group, from that of its other rows and the value of a new one. They must be equal.
fn typed_key<'a>(
    known: Option<&'a [u8]>,
    new: Option<&Value<'a>>,
    arena: &'a Arena,
) -> Result<Option<&'a [u8]>, Failure> {
    let Some(&new) = new else { return Ok(known) };
    let key = value::key(&[new], arena)?;
    let Some(known) = known.filter(|known| *known != key) else { return Ok(Some(key)) };
    let mut other = [Value::Null];
    read_key(known, &mut other)?;
    Err(Failure::new(format!(
        "its group is {}, and one that is {} has the same key in the topic: cast the value in GROUP BY, \
         as in id::text",
        new.type_name(),
        other[0].type_name()
    )))
}

/// The start and the end of the window whose result a record is.
fn bounds<'a>(window: &Window, record: &RawRecord<'_>) -> Result<[Value<'a>; 2], Failure> {
    let bounds = vltava_streams::Window::read(record.headers).ok_or_else(damaged)?;
    let (start, mut end) = (bounds.start.0, bounds.end.0);
    if let WindowKind::Session(gap) = window.kind {
        // The operator ends a session right after its last record.
        end = end.saturating_add(gap.as_millis() as i64 - 1);
    }
    Ok([start, end].map(Value::from_millis))
}

impl Groups {
    /// Sets the slots of keys, bounds and aggregates. A record without a value is a group without rows.
    pub(super) fn read<'a>(
        &self,
        record: &RawRecord<'a>,
        slots: &mut [Value<'a>],
        arena: &'a Arena,
    ) -> Result<(), Failure> {
        let mut state = State::new(record.value)?;
        if let Some(window) = &self.window {
            [slots[window.start], slots[window.end]] = bounds(window, record)?;
            if self.checked_bounds.iter().any(|slot| slots[*slot].is_null()) {
                return Err(value::time::out_of_range());
            }
        }
        for call in &self.aggregates.calls {
            let mut part = state.part(call.id)?;
            if call.has_set {
                let mut accumulator =
                    Accumulator::new(call.function).rounding(self.aggregates.rounds);
                while !part.is_empty() {
                    let mut value = [Value::Null];
                    read_key(next_in_set(&mut part)?.0, &mut value)?;
                    accumulator.add(value[0])?;
                }
                slots[call.result] = accumulator.result(arena)?;
            } else if call.function == Aggregate::Count {
                // The value is built in its slot, and not copied out of a `Result`.
                slots[call.result] = Value::integer(read_count(part)?);
            } else {
                slots[call.result] = call.function.result(part, self.aggregates.rounds, arena)?;
            }
        }
        if !self.keys.is_empty() {
            let keys = arena.slots(self.keys.len());
            let stored = self.aggregates.stores_key.then(|| state.part(KEY_ID)).transpose()?;
            state.spelling.read_key(stored.or(record.key).unwrap_or_default(), keys)?;
            self.keys.iter().zip(keys).for_each(|(slot, key)| slots[*slot] = *key);
        }
        Ok(())
    }
}

impl<'a> State<'a> {
    fn new(state: Option<&'a [u8]>) -> Result<Self, Failure> {
        let Some(state) = state else { return Ok(Self::default()) };
        let (spelling, rest) = Spelling::split(state.strip_prefix(&[STATE]).ok_or_else(damaged)?);
        let (rows, all) = rest.split_first_chunk().ok_or_else(damaged)?;
        Ok(Self { spelling, rows: i64::from_be_bytes(*rows), all, rest: all })
    }

    fn begin(spelling: Spelling<'_>, rows: i64, out: &mut Buffer) {
        out.bytes(&[STATE]);
        out.bytes(spelling.0);
        out.int64(rows);
    }

    /// The part of an aggregate; empty if it has none yet. Usually it is the next one.
    #[inline]
    fn part(&mut self, id: [u8; 4]) -> Result<&'a [u8], Failure> {
        if let Some(part) = self.next_part(id) {
            return Ok(part);
        }
        let Some([part, rest]) = find_part(self.all, id)? else { return Ok(&[]) };
        self.rest = rest;
        Ok(part)
    }

    /// Takes the next part if it has this id.
    #[inline]
    fn next_part(&mut self, id: [u8; 4]) -> Option<&'a [u8]> {
        let (length, rest) = self.rest.strip_prefix(&id)?.split_first_chunk()?;
        let (part, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        self.rest = rest;
        Some(part)
    }
}

/// The part with an id, and the parts after it.
#[cold]
fn find_part(mut parts: &[u8], id: [u8; 4]) -> Result<Option<[&[u8]; 2]>, Failure> {
    while let Some(own) = parts.split_off(..id.len()) {
        let part = read_part(&mut parts)?;
        if own == id {
            return Ok(Some([part.unwrap_or_default(), parts]));
        }
    }
    Ok(None)
}

/// The number in the part of a `count`.
#[inline]
fn read_count(mut part: &[u8]) -> Result<i64, Failure> {
    if part.is_empty() { Ok(0) } else { read_integer(&mut part).ok_or_else(Failure::damaged) }
}

/// Takes a value's key from the start of a set, and how often it is there.
fn next_in_set<'a>(set: &mut &'a [u8]) -> Result<(&'a [u8], i64), Failure> {
    let key = read_part(set)?.unwrap_or_default();
    let (times, rest) = set.split_first_chunk().ok_or_else(damaged)?;
    *set = rest;
    Ok((key, i64::from_be_bytes(*times)))
}

fn add_to_set(set: &mut Vec<u8>, key: &[u8], times: i64) -> Result<(), Failure> {
    let mut rest = &set[..];
    let mut count = 0;
    while !rest.is_empty() {
        let start = set.len() - rest.len();
        let (own, before) = next_in_set(&mut rest)?;
        if own == key {
            let end = set.len() - rest.len();
            if before + times > 0 {
                set[end - size_of::<i64>()..end].copy_from_slice(&(before + times).to_be_bytes());
            } else {
                set.drain(start..end);
            }
            return Ok(());
        }
        count += 1;
    }
    if times > 0 && count >= SET_VALUES_MAX {
        return Err(Failure::new(format!(
            "its group has {SET_VALUES_MAX} distinct values already: group by them in a subquery, and \
             count its rows"
        )));
    }
    if times > 0 {
        set.extend([&length_of(Some(key))[..], key, &times.to_be_bytes()].concat());
    }
    Ok(())
}
