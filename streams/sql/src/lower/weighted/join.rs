//! Joins two tables. Each side is a store from a key and a row to a weight.
//!
//! A change is stored, and multiplied with the rows of the other side that have its key. A side is
//! *preserved* if its rows are in the result without a match. With equalities alone, they have a match if the
//! other side has any row. With further conditions, a third store counts the matches of each preserved row.
//!
//! ```text
//! stored key            key | row
//! with an inequality    key | sort key of the operand | row | length of the row u32
//! ```
//!
//! **Invariant:** the rows of a key do not change while a pass over them is paused. The host ensures that.

use std::ops::{Bound, Range};
use std::sync::Arc;

use vltava_streams::weighted::{
    Call, Halt, Out, Progress, State, Weight, Weighted, WeightedOperator, planted, push_key,
};
use vltava_streams::{OperatorKind, free_if_large};

use super::{Table, WriteRow, pack, unpack};
use crate::error::Span;
use crate::expr::Program;
use crate::lower::Lowering;
use crate::lower::bytes::{DROPPED_ROWS, NULL_GROUP, key_of, limit_key};
use crate::plan::tree::weighted::{Inequality, TableJoin, TableJoinKind};
use crate::plan::tree::{KeyForm, Slot, Slots};
use crate::value::encoding::{read_integer, write_integer};
use crate::value::{Failure, Value, read_value, with_arena, write_sort_key};

/// The inputs, and their stores.
const LEFT: usize = 0;
const RIGHT: usize = 1;
/// Added to a side, the store with the counts of its matches.
const MATCHES: usize = 2;
/// Packed values.
const NULL: u8 = 0;
const FALSE: u8 = 1;
const TRUE: u8 = 2;

#[derive(Clone)]
struct Join {
    rules: Arc<JoinRules>,
    pass: Pass,
    /// The start of the stored keys of the current call, and one such key.
    prefix: Vec<u8>,
    key: Vec<u8>,
    /// The rows of this page whose counts of matches change, and their stored keys.
    recounts: Vec<Recount>,
    recounted_keys: Vec<u8>,
    /// Whether this task has seen a key on both sides. Only reports depend on it.
    has_matched: bool,
}

/// The part of a join that does not change.
struct JoinRules {
    kind: TableJoinKind,
    form: KeyForm,
    matches_null: Vec<bool>,
    conditions: Vec<Program>,
    /// Its operands are the first columns of their sides.
    inequality: Option<Inequality>,
    columns: [Vec<Slot>; 2],
    /// A row of NULLs for each side.
    nulls: [Vec<u8>; 2],
    slot_count: usize,
    letter_header: Vec<u8>,
}

/// A pass over the rows of the other side, which meets each of them with all changes. So the two halves of
/// an update are usually in one page.
#[derive(Clone, Default)]
struct Pass {
    /// The stored key and the index of the change with which it continues.
    from: Vec<u8>,
    change: usize,
    /// With equalities alone: whether the changes have given their side its first row, or removed its last.
    has_flipped: bool,
    /// For each change, the weight of its matches so far.
    matches: Vec<Weight>,
}

#[derive(Clone)]
struct Recount {
    key: Range<usize>,
    weight: Weight,
    added: Weight,
}

impl Lowering<'_> {
    pub(super) fn weighted_join(&mut self, join: &TableJoin, needed: &Slots, span: Span) -> Table {
        let read = join.conditions.iter().flat_map(Program::slots);
        let read: Slots = read.collect();
        let is_mark = join.kind.mark().is_some();
        let columns = [LEFT, RIGHT].map(|side| {
            let operand = join.inequality.map(|it| it.operands[side]);
            let wanted = if is_mark && side == RIGHT { read.clone() } else { &read | needed };
            let own = &wanted & &join.inputs[side].slots(&self.tree.columns);
            let others = own.into_iter().filter(|slot| Some(*slot) != operand);
            operand.into_iter().chain(others).collect::<Vec<_>>()
        });
        let inputs = [LEFT, RIGHT].map(|side| self.join_input(join, side, &columns[side]));
        let emitted = match join.kind.mark() {
            Some(mark) => [&columns[LEFT][..], &[mark]].concat(),
            None => columns.concat(),
        };
        let is_used = |side: usize| join.keys[side].slots.iter().all(|slot| needed.contains(slot));
        let placed = match join.kind {
            TableJoinKind::Full => None,
            TableJoinKind::Inner if !is_used(LEFT) => Some(join.keys[RIGHT].slots.clone()),
            _ => Some(join.keys[LEFT].slots.clone()),
        };
        let rules = Arc::new(JoinRules {
            kind: join.kind,
            form: join.keys[LEFT].form,
            matches_null: join.matches_null.clone(),
            conditions: join.conditions.clone(),
            inequality: join.inequality,
            nulls: columns.each_ref().map(|columns| vec![NULL; columns.len()]),
            slot_count: self.tree.columns.len(),
            letter_header: self.letter_header(&columns.concat()),
            columns,
        });
        let (pass, prefix, key, recounts, recounted_keys) = Default::default();
        let operator =
            Join { rules, pass, prefix, key, recounts, recounted_keys, has_matched: false };
        self.at(span);
        self.operate(inputs.into(), &join.store, operator, emitted, placed)
    }

    /// The rows of a side. Unless it is preserved, those whose key matches nothing become equal, so
    /// that a step sends them as one change.
    fn join_input(&mut self, join: &TableJoin, side: usize, columns: &[Slot]) -> Weighted {
        let key = join.keys[side].clone();
        let columns = columns.to_vec();
        let needed = columns.iter().chain(&key.slots).copied().collect();
        let table = self.table(&join.inputs[side], needed);
        self.note_growth(&join.store.name, &join.inputs[side]);
        let not_null: Vec<_> = std::iter::zip(&key.slots, &join.matches_null)
            .filter(|(_, matches_null)| !**matches_null && !join.kind.preserves(side))
            .map(|(slot, _)| *slot)
            .collect();
        let write: WriteRow = Arc::new(move |slots, arena, out| {
            if not_null.iter().all(|slot| !slots[*slot].is_null()) {
                let mut row = arena.buffer();
                pack(&columns, slots, &mut row);
                out.emit(limit_key(key_of(&key, slots, arena)?.unwrap_or(NULL_GROUP))?, &row);
            } else {
                out.emit(DROPPED_ROWS, &[]);
            }
            Ok(())
        });
        let name = format!("{}{}", join.store.name, Join::STORES[side]);
        self.arrange_with(table, &join.keys[side], &name, &write)
    }
}

impl TableJoinKind {
    fn mark(self) -> Option<Slot> {
        if let Self::Mark(slot) = self { Some(slot) } else { None }
    }

    fn preserves(self, side: usize) -> bool {
        self == Self::Full || self != Self::Inner && side == LEFT
    }
}

impl WeightedOperator for Join {
    const KIND: OperatorKind = OperatorKind::JoinRows;
    const STORES: &'static [&'static str] = &[".left", ".right", ".left-matches", ".right-matches"];

    fn apply(
        &mut self,
        call: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt> {
        let is_preserved = self.rules.kind.preserves(call.input);
        if call.key == DROPPED_ROWS || is_preserved && self.rules.matches_nothing(call.key) {
            out.count_join(call, self.has_matched);
            for (row, weight) in call.changes.iter().filter(|_| is_preserved) {
                self.rules.emit_alone(call.input, row, weight, false, out);
            }
            return Ok(Progress::Done);
        }
        self.prefix.clear();
        push_key(call.key, &mut self.prefix);
        if !self.has_matched {
            self.has_matched = self.has_rows(1 - call.input, state);
            out.count_join(call, self.has_matched);
        }
        match call.cursor {
            Some(cursor) => self.pass = Pass::read(cursor, call).ok_or_else(Halt::damaged)?,
            None => self.store_changes(call, state)?,
        }
        if self.rules.kind.mark().is_none() || self.rules.counts() || self.pass.has_flipped {
            let is_done = self.meet_page(call, state, out)?;
            self.recount(1 - call.input, state, out)?;
            if !is_done {
                return Ok(Progress::Paused(self.pass.to_bytes()));
            }
        } else if is_preserved && self.has_rows(RIGHT, state) {
            self.pass.matches.fill(1);
        }
        if is_preserved {
            self.preserve_changes(call, state, out)?;
        }
        Ok(Progress::Done)
    }

    fn free_buffers(&mut self) {
        free_if_large(&mut self.prefix);
        free_if_large(&mut self.key);
        free_if_large(&mut self.pass.from);
        // A call that has failed leaves ranges of these keys.
        self.recounts.clear();
        free_if_large(&mut self.recounted_keys);
    }
}

impl Join {
    fn has_rows(&self, side: usize, state: &State<'_>) -> bool {
        state.scan(side, &self.prefix, Bound::Unbounded).next().is_some()
    }

    /// Stores the changes, and starts their pass.
    fn store_changes(&mut self, call: Call<'_>, state: &mut State<'_>) -> Result<(), Halt> {
        let can_flip = self.rules.kind.preserves(1 - call.input) && !self.rules.counts();
        let had_rows = can_flip && self.has_rows(call.input, state);
        for (row, weight) in call.changes.iter() {
            self.rules.write_key(&self.prefix, row, &mut self.key);
            state.add(call.input, &self.key, weight)?;
        }
        self.pass.has_flipped = can_flip && had_rows != self.has_rows(call.input, state);
        self.pass.from.clear();
        self.pass.change = 0;
        self.pass.matches.clear();
        self.pass.matches.resize(call.changes.iter().len(), 0);
        Ok(())
    }

    /// Continues the pass until the page is full. Returns whether it has ended.
    fn meet_page(
        &mut self,
        call: Call<'_>,
        state: &State<'_>,
        out: &mut Out,
    ) -> Result<bool, Halt> {
        let other = 1 - call.input;
        let unaffected = self.rules.unaffected(&self.prefix, call);
        let mut rows = state.scan(other, &self.prefix, Bound::Included(&self.pass.from));
        let mut is_first = true;
        while let Some((key, weight)) = rows.next() {
            if let Some(range) = unaffected.iter().find(|it| *it.start <= *key && *key < *it.end) {
                rows = state.scan(other, &self.prefix, Bound::Included(&range.end));
                continue;
            }
            let has_room = std::mem::take(&mut is_first) || !out.is_full();
            if !has_room || !self.meet_row(call, key, State::weight(weight), out)? {
                key.clone_into(&mut self.pass.from);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Meets a stored row with the changes, and with at least two of them. Returns whether none is left.
    fn meet_row(
        &mut self,
        call: Call<'_>,
        key: &[u8],
        weight: Weight,
        out: &mut Out,
    ) -> Result<bool, Halt> {
        let Self { rules, pass, .. } = self;
        let other = 1 - call.input;
        let row = rules.row_in(&self.prefix, key)?;
        let first = std::mem::take(&mut pass.change);
        if pass.has_flipped && first == 0 {
            let is_matched = call.changes.iter().any(|(_, weight)| weight > 0);
            rules.emit_flip(other, row, weight, is_matched, out);
            if rules.kind.mark().is_some() {
                return Ok(true);
            }
        }
        let mut added: Weight = 0;
        for (at, (changed, by)) in call.changes.iter().enumerate().skip(first) {
            if at >= first + 2 && out.is_full() {
                pass.change = at;
                break;
            }
            let pair = if other == RIGHT { [changed, row] } else { [row, changed] };
            if rules.meet(pair, by.checked_mul(weight).ok_or_else(Halt::overflow)?, out) {
                let by = if planted("a match count ignores the weight") { by.signum() } else { by };
                added = added.checked_add(by).ok_or_else(Halt::overflow)?;
                pass.matches[at] =
                    pass.matches[at].checked_add(weight).ok_or_else(Halt::overflow)?;
            }
        }
        if added != 0 && rules.counts() && rules.kind.preserves(other) {
            let start = self.recounted_keys.len();
            self.recounted_keys.extend_from_slice(key);
            self.recounts.push(Recount { key: start..start + key.len(), weight, added });
        }
        Ok(pass.change == 0)
    }

    /// Updates the counts of the stored rows that this page has matched.
    fn recount(&mut self, side: usize, state: &mut State<'_>, out: &mut Out) -> Result<(), Halt> {
        for Recount { key, weight, added } in self.recounts.drain(..) {
            let key = &self.recounted_keys[key];
            let count = state.add(MATCHES + side, key, added)?;
            if count == 0 || count == added {
                let row = self.rules.row_in(&self.prefix, key)?;
                self.rules.emit_flip(side, row, weight, count > 0, out);
            }
        }
        self.recounted_keys.clear();
        Ok(())
    }

    /// Ends the pass of a preserved side, when the matches of its changes are known.
    fn preserve_changes(
        &mut self,
        call: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<(), Halt> {
        for ((row, weight), &matches) in call.changes.iter().zip(&self.pass.matches) {
            self.rules.emit_alone(call.input, row, weight, matches > 0, out);
            if matches == 0 || !self.rules.counts() {
                continue;
            }
            self.rules.write_key(&self.prefix, row, &mut self.key);
            let added = match state.get(call.input, &self.key).map(State::weight) {
                None => -matches,
                Some(stored) if stored == weight => matches,
                Some(_) => continue,
            };
            state.add(MATCHES + call.input, &self.key, added)?;
        }
        Ok(())
    }
}

impl JoinRules {
    /// Whether rows with equal keys can differ in their matches.
    fn counts(&self) -> bool {
        !self.conditions.is_empty() || self.inequality.is_some()
    }

    /// Whether a key has a NULL in an ordinary equality.
    fn matches_nothing(&self, key: &[u8]) -> bool {
        let is_packed = self.form == KeyForm::Typed || key == NULL_GROUP;
        let mut packed =
            key.strip_prefix(&NULL_GROUP[..1]).filter(|_| is_packed).unwrap_or_default();
        let values = std::iter::from_fn(|| read_value(&mut packed));
        values.zip(&self.matches_null).any(|(value, matches)| value.is_null() && !matches)
    }

    fn write_key(&self, prefix: &[u8], row: &[u8], key: &mut Vec<u8>) {
        prefix.clone_into(key);
        if self.inequality.is_none() {
            return key.extend_from_slice(row);
        }
        write_operand(row, key);
        key.extend_from_slice(row);
        key.extend((row.len() as u32).to_be_bytes());
    }

    fn row_in<'k>(&self, prefix: &[u8], key: &'k [u8]) -> Result<&'k [u8], Halt> {
        if self.inequality.is_none() {
            return Ok(&key[prefix.len()..]);
        }
        let (rest, length) = key.split_last_chunk().ok_or_else(Halt::damaged)?;
        let start = rest.len().checked_sub(u32::from_be_bytes(*length) as usize);
        Ok(&rest[start.ok_or_else(Halt::damaged)?..])
    }

    /// The ranges of left keys whose counts stay, if right operands are replaced by others of their type: the
    /// NULLs, and the values of that type below or above all of them. This is known as a dynamic filter.
    fn unaffected(&self, prefix: &[u8], call: Call<'_>) -> Vec<Range<Vec<u8>>> {
        let weights = call.changes.iter().map(|(_, weight)| i128::from(weight));
        if self.inequality.is_none() || call.input == LEFT || weights.sum::<i128>() != 0 {
            return Vec::new();
        }
        let operands = call.changes.iter().map(|(row, _)| {
            let mut operand = Vec::new();
            write_operand(row, &mut operand);
            operand
        });
        // A sort key starts with its type. The row after it starts with the tag of a value.
        let bounds = operands.clone().min().zip(operands.max());
        let Some((least, mut most)) = bounds.filter(|(least, most)| least[0] == most[0]) else {
            return Vec::new();
        };
        if !planted("the dynamic filter omits its boundary") {
            most.push(u8::MAX);
        }
        let (ty, key) = (least[0], |rest: &[u8]| [prefix, rest].concat());
        vec![key(&[NULL])..key(&[NULL + 1]), key(&[ty])..key(&least), key(&most)..key(&[ty + 1])]
    }

    /// Tests two rows with equal keys, and emits them if the result has pairs. A pair that fails is no match.
    fn meet(&self, pair: [&[u8]; 2], weight: Weight, out: &mut Out) -> bool {
        let tested = if self.counts() { self.test(pair) } else { Ok(true) };
        match &tested {
            Ok(true) if self.kind.mark().is_none() => out.emit(&pair, weight),
            Ok(_) => out.visit(pair[LEFT].len() + pair[RIGHT].len()),
            Err(failure) => {
                out.fail(&[&self.letter_header, pair[LEFT], pair[RIGHT]].concat(), weight, failure);
            }
        }
        tested == Ok(true)
    }

    fn test(&self, pair: [&[u8]; 2]) -> Result<bool, Failure> {
        if let Some(Inequality { is_greater, includes_equal, .. }) = self.inequality {
            return Ok(match first_value(pair[LEFT]).compare(first_value(pair[RIGHT]))? {
                None => false,
                Some(order) if order.is_eq() => includes_equal,
                Some(order) => order.is_gt() == is_greater,
            });
        }
        with_arena(|arena| {
            let slots = arena.slots(self.slot_count);
            for side in [LEFT, RIGHT] {
                unpack(&self.columns[side], pair[side], slots)?;
            }
            self.conditions.iter().try_fold(true, |all, it| Ok(all && it.is_true(slots, arena)?))
        })
    }

    /// Emits what a preserved row adds to the result besides its pairs.
    fn emit_alone(&self, side: usize, row: &[u8], weight: Weight, is_matched: bool, out: &mut Out) {
        match (self.kind.mark(), is_matched, side) {
            (Some(_), true, _) => out.emit(&[row, &[TRUE]], weight),
            (Some(_), false, _) => out.emit(&[row, &[FALSE]], weight),
            (None, true, _) => {}
            (None, false, LEFT) => out.emit(&[row, &self.nulls[RIGHT]], weight),
            (None, false, _) => out.emit(&[&self.nulls[LEFT], row], weight),
        }
    }

    /// Emits the change of a preserved row that has found its first match, or lost its last one.
    fn emit_flip(&self, side: usize, row: &[u8], weight: Weight, is_matched: bool, out: &mut Out) {
        self.emit_alone(side, row, -weight, !is_matched, out);
        self.emit_alone(side, row, weight, is_matched, out);
    }
}

impl Pass {
    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![u8::from(self.has_flipped)];
        write_integer(self.change as i128, &mut bytes);
        for matches in &self.matches {
            write_integer((*matches).into(), &mut bytes);
        }
        bytes.extend_from_slice(&self.from);
        bytes
    }

    fn read(mut bytes: &[u8], call: Call<'_>) -> Option<Self> {
        let has_flipped = *bytes.split_off_first()? != 0;
        let change = read_integer(&mut bytes)?;
        let matches =
            call.changes.iter().map(|_| read_integer(&mut bytes)).collect::<Option<_>>()?;
        Some(Self { from: bytes.to_vec(), change, has_flipped, matches })
    }
}

fn first_value(mut row: &[u8]) -> Value<'_> {
    read_value(&mut row).unwrap_or(Value::Null)
}

/// Appends the sort key of the operand of an inequality. NULL comes first.
fn write_operand(row: &[u8], out: &mut Vec<u8>) {
    write_sort_key(first_value(row), false, true, out);
}
