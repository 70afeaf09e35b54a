//! An aggregate of values that can be retracted, for groups and for the frames of window functions.
//!
//! ```text
//! key of a value   the group or partition | number of the aggregate u16 | sortable value
//! its spellings    the same, but with the high bit of the number, and a packed value | the packed spelling
//! group spellings  the group | 0xFFFF | a spelling of its key
//! sortable value   the type and the bytes of a text or of JSON, or: sort key | packed value | its length u8
//! results          1, or 2 if one has failed | for each function: a packed value, or 0xFF and a reason
//! state            a text with one character for each byte of: the totals | the packed extreme, if any
//! ```

use std::ops::Bound::{Excluded, Included, Unbounded};

use smallvec::SmallVec;
use vltava_streams::weighted::{Halt, Out, State, Weight, planted};

use crate::expr::{Accumulator, Aggregate, Totals};
use crate::lower::spelling::Spelling;
use crate::value::encoding::{read_integer, write_integer};
use crate::value::{
    self, Arena, Failure, Value, read_key, read_value, with_arena, write_sort_key, write_value,
};

/// The index of the store with the weight of each value.
const VALUES: usize = 1;
/// The first byte of results.
pub(super) const COMPUTED: u8 = 1;
const FAILED: u8 = 2;
const REASON: u8 = 0xff;
/// The bit of an aggregate's number under which its spellings are stored, and the number for those of a key.
const SPELLED: u8 = 0x80;
const KEY_SPELLINGS: &[u8] = &[0xff, 0xff];

/// A key of a store, or a position before one.
pub(super) type Place = SmallVec<u8, 128>;

/// What a [`Bag`] computes.
#[derive(Clone, Copy)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Aggregator {
    pub(super) number: u16,
    pub(super) function: Aggregate,
    pub(super) is_distinct: bool,
    /// Whether its inputs are the [states](Self::write_state) of subtotals.
    pub(super) takes_states: bool,
    /// Whether no value is ever retracted.
    pub(super) only_grows: bool,
    /// See [`Rules::keeps_spellings`](crate::rules::Rules::keeps_spellings).
    pub(super) keeps_spelling: bool,
    /// See [`Rules::exempts_sort_keys`](crate::rules::Rules::exempts_sort_keys).
    pub(super) exempts_sort_keys: bool,
}

/// The state of an aggregate, without its stored values.
#[derive(Clone, Default)]
pub(super) struct Bag {
    totals: Totals,
    /// Of a percentile: the key of its last result, and the number of values before that key.
    mark: Vec<u8>,
    before: i64,
}

impl Bag {
    /// No bytes are no values.
    pub(super) fn read(&mut self, bytes: &mut &[u8]) -> Result<(), Halt> {
        self.mark.clear();
        if bytes.is_empty() {
            (self.totals, self.before) = Default::default();
            return Ok(());
        }
        (self.totals, self.before) = (intact(Totals::read(bytes))?, intact(read_integer(bytes))?);
        self.mark.extend_from_slice(read_place(bytes)?);
        Ok(())
    }

    /// See [`Totals::add_sum`].
    pub(super) fn add_sum(&mut self, count: i64, sum: (i32, i128), times: i64) -> Result<(), Halt> {
        self.totals.add_sum(count, sum, times).ok_or_else(|| invalid_sum(count))
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        self.totals.write(out);
        write_integer(self.before.into(), out);
        write_place(&self.mark, out);
    }
}

impl Aggregator {
    /// Gives equal values of a `DISTINCT` aggregate the same bytes, unless it stores their spellings.
    pub(super) fn input<'a>(
        self,
        value: Value<'a>,
        arena: &'a Arena,
    ) -> Result<Value<'a>, Failure> {
        let normal = if self.is_distinct { normalized(value, arena)? } else { value };
        Ok(if self.stores_spellings() { value } else { normal })
    }

    /// Whether its result has the least spelling of each value, in the place of the normalized one.
    fn stores_spellings(self) -> bool {
        self.is_distinct && self.keeps_spelling && self.function != Aggregate::Count
    }

    fn reads_values(self) -> bool {
        self.function != Aggregate::Count && !self.function.has_sum()
    }

    /// Whether its values are in the store.
    pub(super) fn stores_values(self) -> bool {
        self.is_distinct || self.reads_values()
    }

    /// Whether the store has each different value.
    pub(super) fn keeps_all_values(self) -> bool {
        self.stores_values() && !(self.only_grows && self.function.is_extreme())
    }

    fn prefix(self, owner: &[u8]) -> Place {
        joined(owner, &self.number.to_be_bytes())
    }

    fn weight(self, stored: &[u8]) -> Weight {
        if self.is_distinct { 1 } else { State::weight(stored) }
    }

    /// `owner` is the prefix of the group or the partition.
    #[inline]
    pub(super) fn add(
        self,
        (owner, bag): (&[u8], &mut Bag),
        value: Value<'_>,
        mut weight: Weight,
        state: &mut State<'_>,
    ) -> Result<(), Halt> {
        if self.takes_states {
            return self.add_state((owner, bag), value, weight, state);
        }
        if value.is_null() {
            return Ok(());
        }
        if self.stores_spellings() && !value.is_normalized() {
            return with_arena(|arena| self.add_spelled((owner, bag), value, weight, state, arena));
        }
        if self.stores_values() {
            let prefix = self.prefix(owner);
            let key = key_of(&prefix, value);
            let total = state.add(VALUES, &key, weight)?;
            if self.is_distinct {
                weight = i64::from(total > 0) - i64::from(total > weight);
            }
            if key[..] < bag.mark[..] {
                bag.before = bag.before.checked_add(weight).ok_or_else(Halt::overflow)?;
            }
            if self.only_grows
                && self.function.is_extreme()
                && let Some(second) = self.best(&prefix, 1, state).map(Place::from)
            {
                state.put(VALUES, &second, None);
            }
        }
        bag.totals.add(self.function, value, weight).ok_or_else(|| invalid_sum(weight))
    }

    /// Adds a value that is not normalized. The totals have each distinct value in its least spelling.
    #[cold]
    fn add_spelled<'a>(
        self,
        (owner, bag): (&[u8], &mut Bag),
        value: Value<'a>,
        weight: Weight,
        state: &mut State<'_>,
        arena: &'a Arena,
    ) -> Result<(), Halt> {
        let normal = intact(normalized(value, arena).ok())?;
        let prefix = spellings_of(&self.prefix(owner), Some(normal));
        let replace = |bag: &mut Bag, state: &State<'_>, sign: Weight| {
            let Some(least) = least_value(&prefix, state) else { return Ok(()) };
            intact(bag.totals.add(self.function, least, sign))?;
            intact(bag.totals.add(self.function, normal, -sign))
        };
        replace(bag, state, -1)?;
        self.add((owner, bag), normal, weight, state)?;
        let mut packed = arena.buffer();
        write_value(value, &mut packed);
        state.add(VALUES, &joined(&prefix, &packed), weight)?;
        replace(bag, state, 1)
    }

    /// The key of the value that has this many better ones.
    fn best<'s>(self, prefix: &[u8], place: usize, state: &'s State<'_>) -> Option<&'s [u8]> {
        let found = if self.function.is_least() {
            state.scan(VALUES, prefix, Unbounded).nth(place)
        } else {
            state.scan_back(VALUES, prefix, Unbounded).nth(place)
        };
        Some(found?.0)
    }

    /// Appends all that a later group needs of the values, as a packed text. Unlike a result, it cannot fail.
    pub(super) fn write_state(
        self,
        (owner, bag): (&[u8], &Bag),
        out: &mut Vec<u8>,
        state: &State<'_>,
    ) {
        let mut bytes = Vec::new();
        bag.totals.write(&mut bytes);
        let prefix = self.prefix(owner);
        if self.function.is_extreme()
            && let Some(key) = self.best(&prefix, 0, state)
            && let Some(best) = value_of(&key[prefix.len()..])
        {
            write_value(best, &mut bytes);
        }
        write_value(Value::Text(&bytes.into_iter().map(char::from).collect::<String>()), out);
    }

    fn add_state(
        self,
        (owner, bag): (&[u8], &mut Bag),
        written: Value<'_>,
        weight: Weight,
        state: &mut State<'_>,
    ) -> Result<(), Halt> {
        let Value::Text(text) = written else { return Err(Halt::damaged()) };
        let bytes: Place = intact(text.chars().map(|it| u8::try_from(it).ok()).collect())?;
        let mut rest = &bytes[..];
        let totals = intact(Totals::read(&mut rest))?;
        let weight =
            if planted("a subtotal has only one match") { weight.signum() } else { weight };
        if let Some(best) = read_value(&mut rest) {
            state.add(VALUES, &key_of(&self.prefix(owner), best), weight)?;
        }
        bag.totals.merge(&totals, weight).ok_or_else(|| invalid_sum(weight))
    }

    /// Appends the result. Returns false if the page is used up first; the next call continues.
    pub(super) fn write_result(
        self,
        (owner, bag): (&[u8], &mut Bag),
        results: &mut Vec<u8>,
        state: &State<'_>,
        out: &mut Out,
    ) -> bool {
        if bag.totals.count == 0 || !self.reads_values() {
            bag.mark.clear();
            push_result(bag.totals.result(self.function), results);
            return true;
        }
        let prefix = self.prefix(owner);
        if let Aggregate::Percentile(it) = self.function
            && !self.move_mark((&prefix, bag), |count| it.position(count).0, state, out)
        {
            return false;
        }
        with_arena(|arena| push_result(self.result((&prefix, bag), state, out, arena), results));
        true
    }

    /// Moves the mark toward the value with some index. Returns whether it has arrived.
    fn move_mark(
        self,
        (prefix, bag): (&[u8], &mut Bag),
        index_among: impl Fn(i64) -> i64,
        state: &State<'_>,
        out: &mut Out,
    ) -> bool {
        let index = index_among(bag.totals.count);
        loop {
            let next = if bag.before > index {
                let previous = state.scan_back(VALUES, prefix, Excluded(&bag.mark)).next();
                previous.map(|(key, weight)| (key, -self.weight(weight)))
            } else {
                let mut later = state.scan(VALUES, prefix, Included(&bag.mark));
                let passed = later.next().map(|it| self.weight(it.1));
                later.next().map(|it| it.0).zip(passed.filter(|it| *it <= index - bag.before))
            };
            let Some((key, passed)) = next else { return true };
            key.clone_into(&mut bag.mark);
            bag.before += passed;
            out.visit(key.len());
            if out.is_full() {
                return false;
            }
        }
    }

    fn result<'a>(
        self,
        (prefix, bag): (&[u8], &Bag),
        state: &'a State<'_>,
        out: &mut Out,
        arena: &'a Arena,
    ) -> Result<Value<'a>, Failure> {
        bag.totals.check_types()?;
        let has_spellings = self.stores_spellings()
            && state.scan(VALUES, &spellings_of(prefix, None), Unbounded).next().is_some();
        let value = |key: &'a [u8]| {
            let value = value_of(&key[prefix.len()..]);
            let spelled = has_spellings.then(|| least_value(&spellings_of(prefix, value), state));
            spelled.flatten().or(value)
        };
        let mut all = Accumulator::new(self.function);
        if self.function.is_extreme() {
            all.add(self.best(prefix, 0, state).and_then(value).ok_or_else(Failure::damaged)?)?;
            return all.result(arena);
        }
        let values = state.scan(VALUES, prefix, Included(&bag.mark));
        let values = values.map(|(key, weight)| Some((value(key)?, self.weight(weight))));
        if let Aggregate::Percentile(it) = self.function {
            return it.result((bag.totals.count, bag.before), values.map_while(|it| it));
        }
        // The limit of a list ends these loops.
        for entry in values {
            let (value, weight) = entry.ok_or_else(Failure::damaged)?;
            for _ in 0..weight {
                out.visit(value.size());
                if self.exempts_sort_keys {
                    all.add_unstored(value, arena)?;
                } else {
                    all.add(value)?;
                }
            }
        }
        all.result(arena)
    }
}

fn normalized<'a>(value: Value<'a>, arena: &'a Arena) -> Result<Value<'a>, Failure> {
    let mut values = [value];
    read_key(value::key(&values, arena)?, &mut values)?;
    Ok(values[0])
}

/// The prefix of the spellings of a normalized value, or of all values, from that of their aggregate.
fn spellings_of(aggregate: &[u8], normal: Option<Value<'_>>) -> Place {
    let mut packed = Vec::new();
    if let Some(normal) = normal {
        write_value(normal, &mut packed);
    }
    let mut prefix = joined(aggregate, &packed);
    prefix[aggregate.len() - size_of::<u16>()] |= SPELLED;
    prefix
}

fn least_value<'s>(prefix: &[u8], state: &'s State<'_>) -> Option<Value<'s>> {
    let (key, _) = state.scan(VALUES, prefix, Unbounded).next()?;
    read_value(&mut &key[prefix.len()..])
}

/// Counts the rows of a group that have a spelling. If they only grow, only the least one is kept.
pub(super) fn add_spelling(
    (owner, only_grows): (&[u8], bool),
    spelling: Spelling<'_>,
    rows: Weight,
    state: &mut State<'_>,
) -> Result<(), Halt> {
    let prefix = joined(owner, KEY_SPELLINGS);
    state.add(VALUES, &joined(&prefix, spelling.0), rows)?;
    let second = state.scan(VALUES, &prefix, Unbounded).nth(1).map(|it| Place::from(it.0));
    if let Some(second) = second.filter(|_| only_grows) {
        state.put(VALUES, &second, None);
    }
    Ok(())
}

/// The spelling that a group shows.
pub(super) fn least_spelling<'s>(owner: &[u8], state: &'s State<'_>) -> Spelling<'s> {
    let prefix = joined(owner, KEY_SPELLINGS);
    let least = state.scan(VALUES, &prefix, Unbounded).next();
    least.map_or_default(|(key, _)| Spelling(&key[prefix.len()..]))
}

fn key_of(prefix: &[u8], value: Value<'_>) -> Place {
    with_arena(|arena| {
        let mut bytes = arena.buffer();
        if let Value::Text(text) | Value::Json(text) = value {
            bytes.push(value.rank());
            bytes.extend_from_slice(text.as_bytes());
        } else {
            write_sort_key(value, false, false, &mut bytes);
            let start = bytes.len();
            write_value(value, &mut bytes);
            let length = bytes.len() - start;
            bytes.push(length as u8);
        }
        joined(prefix, &bytes)
    })
}

fn value_of(sortable: &[u8]) -> Option<Value<'_>> {
    let (rank, rest) = sortable.split_first()?;
    if let Some(kind) = [Value::Text, Value::Json].into_iter().find(|it| it("").rank() == *rank) {
        return str::from_utf8(rest).ok().map(kind);
    }
    let (length, rest) = rest.split_last()?;
    read_value(&mut &rest[rest.len().checked_sub((*length).into())?..])
}

fn push_result(result: Result<Value<'_>, Failure>, results: &mut Vec<u8>) {
    match result {
        Ok(value) => write_value(value, results),
        Err(failure) => {
            results[0] = FAILED;
            results.push(REASON);
            write_value(Value::Text(&failure.to_string()), results);
        }
    }
}

/// The packed values of some results, or the reason of the first one that has failed.
pub(super) fn read_results(results: &[u8]) -> Result<&[u8], &str> {
    let mut rest = results.get(1..).unwrap_or_default();
    if results.first() == Some(&COMPUTED) {
        return Ok(rest);
    }
    // The last attempt takes the `REASON`, which is the tag of no value.
    while read_value(&mut rest).is_some() {}
    Err(if let Some(Value::Text(reason)) = read_value(&mut rest) {
        reason
    } else {
        "it is damaged"
    })
}

/// Emits a row with its results, or counts it as failing. Without results, there is no row.
pub(super) fn emit((header, row): (&[u8], &[u8]), results: &[u8], weight: Weight, out: &mut Out) {
    match read_results(results) {
        Ok(values) => out.emit(&[row, values], weight),
        Err(_) if results.is_empty() => {}
        Err(reason) => out.fail(&[header, row].concat(), weight, reason),
    }
}

pub(super) fn joined(first: &[u8], second: &[u8]) -> Place {
    let mut place = Place::from(first);
    place.extend_from_slice_copy(second);
    place
}

pub(super) fn write_place(place: &[u8], out: &mut Vec<u8>) {
    write_integer(place.len() as i128, out);
    out.extend_from_slice(place);
}

pub(super) fn read_place<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], Halt> {
    intact(read_integer::<usize>(bytes).and_then(|length| bytes.split_off(..length)))
}

pub(super) fn intact<T>(read: Option<T>) -> Result<T, Halt> {
    read.ok_or_else(Halt::damaged)
}

/// Why this weight could not be added to a count.
pub(super) fn invalid_sum(weight: Weight) -> Halt {
    if weight < 0 { Halt::negative_weight() } else { Halt::overflow() }
}
