//! Window functions over weighted rows. Each row is stored in its order, with its emitted results.
//!
//! A call first inserts and removes its rows. For each change, it then computes the rows whose frames have
//! that change, and continues until a row keeps its results: ranks follow from those of the previous row. A
//! row beyond a limit has no results, so that also ends the scan.

mod partition;
mod stream;

use std::ops::Bound::Unbounded;
use std::sync::Arc;

use smallvec::SmallVec;
use vltava_streams::OperatorKind;
use vltava_streams::weighted::{Call, Halt, Out, Progress, State, Weight, WeightedOperator};

use super::bag::{Place, emit, intact, joined};
use super::{Table, WriteRow};
use crate::error::Span;
use crate::lower::Lowering;
use crate::lower::bytes::{gather, limit_key};
use crate::plan::tree::weighted::{Edge, OverCall, OverFunction, TableOver};
use crate::plan::tree::{Key, KeyForm, Slots};
use crate::value::encoding::{read_integer, write_integer};
use crate::value::{self, write_sort_key};
use partition::{Functions, Partition, ROWS, Ranks, after, read_stored, store};

#[derive(Clone)]
struct Over {
    partition: Partition,
    limits: Ranks,
    letter_header: Vec<u8>,
}

/// How far a call has come.
#[derive(Default)]
struct Cursor {
    /// The changes that are stored, and the stored part of the weight of the next one.
    stored: usize,
    weight: Weight,
    /// The scans that are complete, and the place before which all rows have their results.
    scans: usize,
    place: Place,
}

/// The rows that must be computed, even if one of them keeps its results.
#[derive(Default)]
struct Reach {
    frames: [Place; 2],
    inserted: [Place; 2],
}

impl Lowering<'_> {
    pub(super) fn weighted_over(&mut self, plan: &TableOver, needed: &Slots, span: Span) -> Table {
        let calls = self.used_calls(&plan.calls, needed);
        if calls.is_empty() {
            return self.table(&plan.input, needed.clone());
        }
        let mut limits = [i64::MAX; 3];
        for call in &calls {
            if let Some((rank, places)) =
                call.function.rank().zip(self.tree.columns[call.result].places)
            {
                limits[rank] = limits[rank].min(places.try_into().unwrap_or(i64::MAX));
            }
        }
        let functions = Arc::new(Functions::new(calls, &plan.order, false, self.tree.rules));
        let carried = self.format(&(needed - &functions.results().collect())).slots().to_vec();
        let columns = carried.iter().copied().chain(functions.results()).collect();
        let slots = plan.partition.clone();
        let ties = plan.ties.clone();
        let read = functions.slots().chain([&carried[..], &slots, &ties].concat()).collect();
        let table = self.table(&plan.input, read);
        self.note_growth(&plan.store.name, &plan.input);
        let letter_header = self.letter_header(&carried);
        let operator = Over { partition: Partition::new(functions.clone()), limits, letter_header };
        let write: WriteRow = Arc::new(move |values, arena, out| {
            let mut bytes = arena.buffer();
            for slot in &ties {
                write_sort_key(values[*slot], false, false, &mut bytes);
            }
            let item = functions.item(values, &bytes, &carried, arena)?;
            out.emit(limit_key(value::key(gather(&slots, values, arena), arena)?)?, item);
            Ok(())
        });
        let key = Key { slots: plan.partition.clone(), form: KeyForm::Typed };
        let rows = self.arrange_with(table, &key, &plan.store.name, &write);
        self.at(span);
        self.operate(vec![rows], &plan.store, operator, columns, Some(key.slots))
    }

    /// The calls that affect the result, in an order that does not depend on the statement.
    fn used_calls(&self, calls: &[OverCall], needed: &Slots) -> Vec<OverCall> {
        let mut calls = calls.to_vec();
        let columns = &self.tree.columns;
        calls.retain(|it| needed.contains(&it.result) || columns[it.result].places.is_some());
        calls.sort_by_key(|it| &columns[it.result].text);
        calls
    }
}

impl WeightedOperator for Over {
    const KIND: OperatorKind = OperatorKind::Over;
    const STORES: &'static [&'static str] = &["", ".values", ".frames"];

    fn apply(
        &mut self,
        call: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt> {
        let mut cursor = intact(call.cursor.map_or(Some(Cursor::default()), Cursor::read))?;
        let mut changes: SmallVec<_, 4> = call.changes.iter().collect();
        changes.sort_unstable();
        self.partition.open(call.key, state)?;
        let is_done = self.store_changes(&changes, &mut cursor, state, out)?
            && self.scan_changes(&changes, &mut cursor, state, out)?;
        self.partition.close(state);
        Ok(if is_done { Progress::Done } else { Progress::Paused(cursor.to_bytes()) })
    }
}

/// Each method with a cursor returns whether it has finished.
impl Over {
    /// The keys of the last copies of an item: that of the first of `count`, and that of one more copy.
    fn copies(&self, item: &[u8], count: Weight, state: &State<'_>) -> Result<[Place; 2], Halt> {
        let start = joined(&self.partition.prefix, item);
        let last = state.scan_back(ROWS, &start, Unbounded).next().and_then(|it| it.0.last_chunk());
        let all = last.map_or(0, |number| i64::from_be_bytes(*number) + 1);
        if count > all {
            return Err(Halt::negative_weight());
        }
        Ok([all - count, all].map(|number| joined(&start, &number.to_be_bytes())))
    }

    fn store_changes(
        &mut self,
        changes: &[(&[u8], Weight)],
        cursor: &mut Cursor,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<bool, Halt> {
        while let Some(&(item, weight)) = changes.get(cursor.stored) {
            let [key, _] = self.copies(item, (weight < 0).into(), state)?;
            if weight < 0 {
                self.emit(&key, read_stored(intact(state.get(ROWS, &key))?).1, -1, out)?;
            }
            self.partition.change(&key, weight.signum(), state)?;
            cursor.weight += weight.signum();
            if cursor.weight == weight {
                cursor.stored += 1;
                cursor.weight = 0;
                continue;
            }
            // The changes are at most a page, so only further copies count.
            out.visit(key.len());
            if out.is_full() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn scan_changes(
        &mut self,
        changes: &[(&[u8], Weight)],
        cursor: &mut Cursor,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<bool, Halt> {
        // A function of the whole partition changes for all rows or for none, which the first row shows.
        let has_whole =
            self.partition.functions.all.iter().any(|it| it.call.frame == [Edge::Unbounded; 2]);
        let scans = has_whole.then_some(None).into_iter().chain(changes.iter().map(Some));
        for (at, change) in scans.skip(cursor.scans).enumerate() {
            if at > 0 && out.is_full() {
                return Ok(false);
            }
            let reach = change.map(|it| self.reach(*it, state, out)).transpose()?;
            if !self.scan(&reach.unwrap_or_default(), &mut cursor.place, state, out)? {
                return Ok(false);
            }
            cursor.scans += 1;
        }
        Ok(true)
    }

    fn reach(
        &self,
        (item, weight): (&[u8], Weight),
        state: &State<'_>,
        out: &mut Out,
    ) -> Result<Reach, Halt> {
        let inserted = self.copies(item, weight.max(0), state)?;
        let partition = &self.partition;
        let mut frames = inserted.clone();
        let mut include = |place: Place| {
            if place < frames[0] {
                frames[0] = place;
            } else if place > frames[1] {
                frames[1] = place;
            }
        };
        for call in partition.functions.all.iter().map(|it| &it.call) {
            let is_aggregate = matches!(call.function, OverFunction::Aggregate { .. });
            match call.frame {
                [Edge::Unbounded, Edge::Unbounded] => {}
                // A new first value changes every later row, so the scan continues anyway.
                [Edge::Unbounded, _] if is_aggregate || call.distance().is_some() => {
                    include(after(&partition.prefix));
                }
                [_, Edge::Unbounded] => include(Place::from(&partition.prefix[..])),
                _ => {}
            }
            for mut edge in call.frame {
                match &mut edge {
                    Edge::Unbounded => continue,
                    Edge::Rows(rows) => {
                        include(partition.shifted(
                            &inserted[usize::from(*rows < 0)],
                            -*rows,
                            state,
                            out,
                        ));
                        continue;
                    }
                    Edge::Range { is_following, .. } => *is_following = !*is_following,
                    Edge::Peers => {}
                }
                for is_end in [false, true] {
                    include(partition.edge(&inserted[0], (edge, is_end), state, out)?);
                }
            }
        }
        Ok(Reach { frames, inserted })
    }

    fn scan(
        &mut self,
        Reach { frames, inserted }: &Reach,
        place: &mut Place,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<bool, Halt> {
        if *place < frames[0] {
            place.clone_from(&frames[0]);
        }
        while let Some((key, stored)) = self.partition.next(place, state) {
            let [key, stored] = [key, stored].map(Place::from);
            let is_kept =
                |ranks: &Ranks| ranks.iter().zip(&self.limits).all(|(own, most)| own <= most);
            let ranks = self.partition.ranks(&key, state)?.filter(is_kept);
            let new = match ranks {
                Some(ranks) => {
                    if !self.partition.compute(&key, ranks, state, out)? {
                        return Ok(false);
                    }
                    (ranks, &self.partition.results[..])
                }
                None => read_stored(&[]),
            };
            let old = read_stored(&stored);
            *place = after(&key);
            out.visit(key.len());
            if old != new {
                store(&key, new.0, new.1, state);
            } else if key >= frames[1]
                || ranks.is_none() && !(&inserted[0]..&inserted[1]).contains(&&key)
            {
                break;
            }
            if old.1 != new.1 {
                self.emit(&key, old.1, -1, out)?;
                self.emit(&key, new.1, 1, out)?;
            }
            if out.is_full() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn emit(&self, key: &[u8], results: &[u8], weight: Weight, out: &mut Out) -> Result<(), Halt> {
        emit((&self.letter_header, self.partition.parts(key)?[2]), results, weight, out);
        Ok(())
    }
}

impl Cursor {
    fn read(mut bytes: &[u8]) -> Option<Self> {
        let (stored, weight) = (read_integer(&mut bytes)?, read_integer(&mut bytes)?);
        Some(Self { stored, weight, scans: read_integer(&mut bytes)?, place: bytes.into() })
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for number in [self.stored as i128, self.weight.into(), self.scans as i128] {
            write_integer(number, &mut bytes);
        }
        bytes.extend_from_slice(&self.place);
        bytes
    }
}
