//! The rows of a partition in their order, and the window functions of one row.
//!
//! Each aggregate has a bag with exactly the rows between two places. It reaches the frame of a row by moving
//! those places one row at a time. So the next row costs little, and the work can pause anywhere.
//!
//! ```text
//! item          sort keys | what breaks ties | inputs | columns | where the last three start, each u32
//! row           key: partition | item | number of the copy u64     value: nothing, or three ranks | results
//! bags          key: partition                                     value: per aggregate: two places | bag
//! ```

use std::cmp::Ordering;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use vltava_streams::weighted::{Halt, Out, State, Weight, push_key};

use crate::expr::{add, multiply};
use crate::lower::top::write_order;
use crate::lower::weighted::bag::{
    Aggregator, Bag, COMPUTED, Place, intact, read_place, write_place,
};
use crate::lower::weighted::pack;
use crate::plan::tree::weighted::{Edge, OverCall, OverFunction};
use crate::plan::tree::{Slot, SortKey};
use crate::rules::Rules;
use crate::value::encoding::{read_integer, write_integer};
use crate::value::{
    Arena, Failure, Interval, Value, read_value, with_arena, write_sort_key, write_value,
};

pub(super) const ROWS: usize = 0;
const BAGS: usize = 2;

/// The results of `row_number`, `rank` and `dense_rank`.
pub(super) type Ranks = [i64; 3];

/// The window functions with one order.
pub(super) struct Functions {
    pub(super) all: Vec<Function>,
    order: Vec<SortKey>,
    /// That of any `RANGE`. The first input of a row is then its sort key, and otherwise NULL.
    distance: Option<Value<'static>>,
}

pub(super) struct Function {
    pub(super) call: OverCall,
    /// The index of its first input.
    input: usize,
    aggregator: Option<Aggregator>,
}

/// The partition on which an operator works.
#[derive(Clone)]
pub(super) struct Partition {
    pub(super) functions: Arc<Functions>,
    pub(super) prefix: Vec<u8>,
    /// For each function: the places between which its bag has the rows, and the bag.
    bags: Vec<([Place; 2], Bag)>,
    /// Those of the last call of [`Self::compute`].
    pub(super) results: Vec<u8>,
}

impl Functions {
    /// With `is_forever`, no row leaves a frame without a start.
    pub(super) fn new(
        calls: Vec<OverCall>,
        order: &[SortKey],
        is_forever: bool,
        rules: Rules,
    ) -> Self {
        let distance = calls.iter().find_map(OverCall::distance);
        let mut inputs = 1;
        let all = calls.into_iter().zip(0..).map(|(call, number)| {
            let input = inputs;
            let only_grows = is_forever && call.frame[0] == Edge::Unbounded;
            inputs += call.inputs.len();
            let aggregator = match call.function {
                OverFunction::Aggregate { function, is_distinct } => Some(Aggregator {
                    number,
                    function,
                    is_distinct,
                    takes_states: false,
                    only_grows,
                    keeps_spelling: rules.keeps_spellings,
                    exempts_sort_keys: rules.exempts_sort_keys,
                }),
                _ => None,
            };
            Function { call, input, aggregator }
        });
        Self { all: all.collect(), order: order.to_vec(), distance }
    }

    /// The slots that they read.
    pub(super) fn slots(&self) -> impl Iterator<Item = Slot> {
        let inputs = self.all.iter().flat_map(|it| it.call.inputs.iter().copied());
        inputs.chain(self.order.iter().map(|key| key.slot))
    }

    pub(super) fn results(&self) -> impl Iterator<Item = Slot> {
        self.all.iter().map(|it| it.call.result)
    }

    /// The item of a row.
    pub(super) fn item<'a>(
        &self,
        slots: &[Value<'a>],
        ties: &[u8],
        columns: &[Slot],
        arena: &'a Arena,
    ) -> Result<&'a [u8], Failure> {
        let mut out = arena.buffer();
        let mut first = Value::Null;
        if let (Some(distance), [key]) = (self.distance, &self.order[..]) {
            first = measurable(slots[key.slot], distance)?;
            write_sort_key(first, key.is_descending, key.nulls_first, &mut out);
        } else {
            write_order(&self.order, slots, &mut out);
        }
        let mut starts = [out.len(), out.len() + ties.len(), 0];
        out.extend_from_slice(ties);
        write_value(first, &mut out);
        for Function { call, aggregator, .. } in &self.all {
            match aggregator {
                Some(it) => write_value(it.input(slots[call.inputs[0]], arena)?, &mut out),
                None => pack(&call.inputs, slots, &mut out),
            }
        }
        starts[2] = out.len();
        pack(columns, slots, &mut out);
        out.extend_from_slice(starts.map(|it| (it as u32).to_be_bytes()).as_flattened());
        Ok(out.finish())
    }
}

impl Partition {
    pub(super) fn new(functions: Arc<Functions>) -> Self {
        let bags = vec![Default::default(); functions.all.len()];
        Self { functions, prefix: Vec::new(), bags, results: Vec::new() }
    }

    pub(super) fn open(&mut self, key: &[u8], state: &State<'_>) -> Result<(), Halt> {
        self.prefix.clear();
        push_key(key, &mut self.prefix);
        let mut stored = state.get(BAGS, &self.prefix).unwrap_or_default();
        let all = self.bags.iter_mut().zip(&self.functions.all);
        for ((places, bag), _) in all.filter(|it| it.1.aggregator.is_some()) {
            for place in places {
                *place =
                    if stored.is_empty() { Place::new() } else { read_place(&mut stored)?.into() };
            }
            bag.read(&mut stored)?;
        }
        Ok(())
    }

    pub(super) fn close(&self, state: &mut State<'_>) {
        with_arena(|arena| {
            let mut bytes = arena.buffer();
            let all = self.bags.iter().zip(&self.functions.all);
            for (([start, end], bag), _) in all.filter(|it| it.1.aggregator.is_some()) {
                write_place(start, &mut bytes);
                write_place(end, &mut bytes);
                bag.write(&mut bytes);
            }
            if !bytes.is_empty() {
                let has_rows = state.scan(ROWS, &self.prefix, Unbounded).next().is_some();
                state.put(BAGS, &self.prefix, has_rows.then_some(&bytes[..]));
            }
        });
    }

    /// Of the key of a row: the start that its peers share, its inputs, and its columns.
    pub(super) fn parts<'k>(&self, key: &'k [u8]) -> Result<[&'k [u8]; 3], Halt> {
        let (key, starts) = intact(key.split_last_chunk::<20>())?;
        let start =
            |at: usize| self.prefix.len() + u32::from_be_bytes(starts.as_chunks().0[at]) as usize;
        Ok([
            intact(key.get(..start(0)))?,
            intact(key.get(start(1)..))?,
            intact(key.get(start(2)..))?,
        ])
    }

    fn input<'k>(&self, key: &'k [u8], index: usize) -> Result<Value<'k>, Halt> {
        let [_, mut inputs, _] = self.parts(key)?;
        intact(std::iter::from_fn(|| read_value(&mut inputs)).nth(index))
    }

    /// The first row after a place.
    pub(super) fn next<'s>(
        &self,
        place: &[u8],
        state: &'s State<'_>,
    ) -> Option<(&'s [u8], &'s [u8])> {
        state.scan(ROWS, &self.prefix, Included(place)).next()
    }

    fn previous<'s>(&self, place: &[u8], state: &'s State<'_>) -> Option<(&'s [u8], &'s [u8])> {
        state.scan_back(ROWS, &self.prefix, Excluded(place)).next()
    }

    /// Inserts a row without results, or with the weight -1 removes one.
    pub(super) fn change(
        &mut self,
        key: &[u8],
        weight: Weight,
        state: &mut State<'_>,
    ) -> Result<(), Halt> {
        state.put(ROWS, key, (weight > 0).then_some(&[][..]));
        for at in 0..self.bags.len() {
            let [start, end] = &self.bags[at].0;
            if (&start[..]..&end[..]).contains(&key) {
                self.add_to_bag(at, key, weight, state)?;
            }
        }
        Ok(())
    }

    fn add_to_bag(
        &mut self,
        at: usize,
        key: &[u8],
        weight: Weight,
        state: &mut State<'_>,
    ) -> Result<(), Halt> {
        let Function { input, aggregator, .. } = self.functions.all[at];
        let value = self.input(key, input)?;
        intact(aggregator)?.add((&self.prefix, &mut self.bags[at].1), value, weight, state)
    }

    /// The place that is this many rows later.
    pub(super) fn shifted(
        &self,
        place: &[u8],
        rows: i64,
        state: &State<'_>,
        out: &mut Out,
    ) -> Place {
        let Some(skipped) = (rows.unsigned_abs() as usize).checked_sub(1) else {
            return place.into();
        };
        if rows < 0 {
            let earlier = state.scan_back(ROWS, &self.prefix, Excluded(place));
            earlier
                .inspect(|_| out.visit(0))
                .nth(skipped)
                .map_or(&self.prefix[..], |it| it.0)
                .into()
        } else {
            let later = state.scan(ROWS, &self.prefix, Included(place));
            after(later.inspect(|_| out.visit(0)).nth(skipped).map_or(&self.prefix[..], |it| it.0))
        }
    }

    /// The place at which the frame of a row starts or ends.
    pub(super) fn edge(
        &self,
        key: &[u8],
        (edge, is_end): (Edge, bool),
        state: &State<'_>,
        out: &mut Out,
    ) -> Result<Place, Halt> {
        let beside = |start: &[u8], is_after| if is_after { after(start) } else { start.into() };
        Ok(match edge {
            Edge::Unbounded => beside(&self.prefix, is_end),
            Edge::Rows(0) => beside(key, is_end),
            Edge::Rows(rows) => self.shifted(key, rows + i64::from(is_end), state, out),
            Edge::Range { distance, is_following } if !self.input(key, 0)?.is_null() => {
                let own = self.input(key, 0)?;
                let order = self.functions.order[0];
                let sign = Value::integer(if is_following == order.is_descending { -1 } else { 1 });
                let moved = multiply(distance, sign).and_then(|it| Ok((it, add(own, it)?)));
                let Ok((step, limit)) = moved else {
                    // The limit is beyond all values of the type, which is the first byte of a sort key.
                    return Ok(beside(&key[..=self.prefix.len()], is_following));
                };
                // No value lies between a rounded limit and the exact one, so only its side matters.
                let side = match [limit, own, step] {
                    [Value::Number(sum), Value::Number(a), Value::Number(b)] => {
                        sum.cmp_exact_sum(a, b)
                    }
                    _ => Ordering::Equal,
                };
                let is_after =
                    if side.is_eq() { is_end } else { side.is_gt() == order.is_descending };
                with_arena(|arena| {
                    let mut start = arena.buffer();
                    start.extend_from_slice(&self.prefix);
                    write_sort_key(limit, order.is_descending, order.nulls_first, &mut start);
                    beside(&start, is_after)
                })
            }
            Edge::Peers | Edge::Range { .. } => beside(self.parts(key)?[0], is_end),
        })
    }

    /// The ranks of a row, or `None` if the row before it has no results. Unused ranks are 0, so that they
    /// never change.
    pub(super) fn ranks(&self, key: &[u8], state: &State<'_>) -> Result<Option<Ranks>, Halt> {
        let has = |rank| self.functions.all.iter().any(|it| it.call.function.rank() == Some(rank));
        let steps = [has(0) || has(1), has(1), has(2)].map(i64::from);
        let previous = (steps != [0; 3]).then(|| self.previous(key, state)).flatten();
        let Some((other, stored)) = previous else { return Ok(Some(steps)) };
        let ([number, rank, dense], [_, ..]) = read_stored(stored) else { return Ok(None) };
        Ok(Some(if other.starts_with(self.parts(key)?[0]) {
            [number + steps[0], rank, dense]
        } else {
            [number + steps[0], (number + 1) * steps[1], dense + steps[2]]
        }))
    }

    /// Computes the results of a row. Returns false if the page is used up first; the next call continues.
    pub(super) fn compute(
        &mut self,
        key: &[u8],
        ranks: Ranks,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<bool, Halt> {
        self.results.clear();
        self.results.push(COMPUTED);
        for (at, Function { call, input, aggregator }) in
            self.functions.clone().all.iter().enumerate()
        {
            if let Some(rank) = call.function.rank() {
                write_value(Value::integer(ranks[rank]), &mut self.results);
                continue;
            }
            let start = self.edge(key, (call.frame[0], false), state, out)?;
            let end = self.edge(key, (call.frame[1], true), state, out)?;
            let frame = [&start[..], (&end[..]).max(&start[..])];
            if let Some(it) = aggregator {
                if !self.move_bag(at, frame, state, out)?
                    || !it.write_result(
                        (&self.prefix, &mut self.bags[at].1),
                        &mut self.results,
                        state,
                        out,
                    )
                {
                    return Ok(false);
                }
                continue;
            }
            let is_first = call.function == OverFunction::FirstValue;
            let row = if is_first { self.next(&start, state) } else { self.previous(&end, state) };
            let value = match row.filter(|it| (frame[0]..frame[1]).contains(&it.0)) {
                Some((row, _)) => self.input(row, *input)?,
                None if call.inputs.len() > 1 => self.input(key, input + 1)?,
                None => Value::Null,
            };
            write_value(value, &mut self.results);
        }
        Ok(true)
    }

    /// Returns whether the bag has reached the frame.
    fn move_bag(
        &mut self,
        at: usize,
        [start, end]: [&[u8]; 2],
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<bool, Halt> {
        let [own_start, own_end] = &self.bags[at].0;
        // It must not visit the rows between two distant frames.
        if start >= &own_end[..] || end <= &own_start[..] {
            let own_end = own_end.clone();
            if !self.move_side((at, 0), &own_end, state, out)? {
                return Ok(false);
            }
            self.bags[at].0 = [start.into(), start.into()];
        }
        Ok(self.move_side((at, 0), start, state, out)?
            && self.move_side((at, 1), end, state, out)?)
    }

    fn move_side(
        &mut self,
        (at, side): (usize, usize),
        target: &[u8],
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<bool, Halt> {
        while self.bags[at].0[side][..] != *target {
            let place = &self.bags[at].0[side][..];
            let is_forward = place < target;
            let row =
                if is_forward { self.next(place, state) } else { self.previous(place, state) };
            let Some((key, _)) = row.filter(|it| (it.0 < target) == is_forward) else { break };
            let key = Place::from(key);
            self.add_to_bag(at, &key, if is_forward == (side == 1) { 1 } else { -1 }, state)?;
            out.visit(key.len());
            self.bags[at].0[side] = if is_forward { after(&key) } else { key };
            if out.is_full() {
                return Ok(false);
            }
        }
        self.bags[at].0[side] = target.into();
        Ok(true)
    }
}

/// The place after all keys with this start. It exists, because the length of a partition's key is in it.
pub(super) fn after(start: &[u8]) -> Place {
    let last =
        start.iter().rposition(|byte| *byte < u8::MAX).expect("a length ends with a small byte");
    let mut place = Place::from(&start[..=last]);
    place[last] += 1;
    place
}

/// The ranks and the results of a row.
pub(super) fn read_stored(mut stored: &[u8]) -> (Ranks, &[u8]) {
    ([(); 3].map(|()| read_integer(&mut stored).unwrap_or(0)), stored)
}

pub(super) fn store(key: &[u8], ranks: Ranks, results: &[u8], state: &mut State<'_>) {
    with_arena(|arena| {
        let mut bytes = arena.buffer();
        for rank in ranks {
            write_integer(rank.into(), &mut bytes);
        }
        bytes.extend_from_slice(results);
        state.put(ROWS, key, Some(&bytes));
    });
}

/// The sort key of a `RANGE`, in a type that stays the same when the distance is added.
fn measurable<'a>(key: Value<'a>, distance: Value<'_>) -> Result<Value<'a>, Failure> {
    match (key, distance) {
        (Value::Null, _) | (Value::Number(_), Value::Number(_)) => Ok(key),
        (_, Value::Interval(_)) => {
            add(key, Value::Interval(Interval { months: 0, days: 0, micros: 0 }))
        }
        _ => Err(Failure::mismatch("add", key, distance)),
    }
    .map_err(|failure| failure.within("the sort key and the distance of RANGE"))
}
