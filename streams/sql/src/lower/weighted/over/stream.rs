//! Window functions over a stream that is ordered by time. No frame has later rows, so each result is final.

use std::ops::Bound::Unbounded;
use std::sync::Arc;

use vltava_streams::weighted::{Halt, Out, SortedOperator, State, WeightedOperator};

use super::Over;
use super::partition::{Functions, Partition, ROWS, store};
use crate::error::Span;
use crate::lower::bytes::RowFormat;
use crate::lower::keyed::NullKeys;
use crate::lower::reader::Layout;
use crate::lower::weighted::bag::{COMPUTED, Place, intact, read_results};
use crate::lower::weighted::unpack;
use crate::lower::{Branch, Lowering};
use crate::plan::tree::special::StreamOver;
use crate::plan::tree::weighted::{Edge, OverCall, OverFunction};
use crate::plan::tree::{Slot, Slots, Store};
use crate::value::{Value, with_arena};

/// Rows are kept this much longer than their `RANGE`, so a record that is this late still has its frame.
const LATENESS_MS: i64 = 60_000;

#[derive(Clone)]
struct TimeOver {
    partition: Partition,
    input: RowFormat,
    results: Vec<Slot>,
    output: RowFormat,
    slot_count: usize,
    keep_ms: Option<i64>,
    lateness_ms: i64,
}

impl Lowering<'_> {
    pub(in crate::lower) fn stream_over(
        &mut self,
        plan: &StreamOver,
        store: &Store,
        needed: &Slots,
        span: Span,
    ) -> Branch {
        let calls = self.used_calls(&plan.calls, needed);
        let range_ms = calls.iter().try_fold(0, |longest, call| Some(range_ms(call)?.max(longest)));
        let keep_ms = self.tree.options.keep.map(|keep| keep.as_millis() as i64);
        let keep_ms =
            keep_ms.into_iter().chain(range_ms.map(|it| it.saturating_add(LATENESS_MS))).min();
        let functions =
            Arc::new(Functions::new(calls, &plan.order, keep_ms.is_none(), self.tree.rules));
        let results: Vec<_> = functions.results().collect();
        let carried = needed.iter().copied().filter(|slot| !results.contains(slot));
        let (records, input) =
            self.rows(&plan.input, &carried.chain(functions.slots()).collect(), NullKeys::Group);
        self.at(span);
        let shape = format!("{}{}", store.shape, if keep_ms.is_some() { ", expiring" } else { "" });
        let version =
            self.keep(&Store { shape, ..store.clone() }, &[input.slots(), &results].concat());
        let output = self.format(needed);
        let operator = TimeOver {
            partition: Partition::new(functions),
            input,
            results,
            output: output.clone(),
            slot_count: self.tree.columns.len(),
            keep_ms,
            lateness_ms: range_ms.map_or(i64::MAX, |_| LATENESS_MS - 1),
        };
        self.branch(
            records.sorted(&store.name, &version, self.late(), operator),
            Layout::Row(output),
        )
    }
}

/// The greatest age of a row in the frame, if there is one.
fn range_ms(call: &OverCall) -> Option<i64> {
    match call.frame[0] {
        Edge::Peers => Some(0),
        Edge::Range { distance: Value::Interval(it), .. } => {
            (it.length() / 1000 + 1).try_into().ok()
        }
        _ => None,
    }
}

impl SortedOperator for TimeOver {
    const STORES: &'static [&'static str] = Over::STORES;

    fn insert(
        &mut self,
        (key, row): (&[u8], &[u8]),
        behind_ms: i64,
        state: &mut State<'_>,
        place: &mut Vec<u8>,
    ) -> Result<bool, Halt> {
        let partition = &mut self.partition;
        let zero = &0_u64.to_be_bytes()[..];
        partition.open(key, state)?;
        let written = with_arena(|arena| {
            let slots = arena.slots(self.slot_count);
            self.input.read(row, slots)?;
            let item = partition.functions.item(slots, zero, &[], arena);
            item.map(|item| place.extend([&partition.prefix[..], item, zero].into_iter().flatten()))
        });
        written.map_err(Halt::new)?;
        // Equal rows are numbered in the order of their arrival.
        let ties = partition.parts(place)?[0].len();
        if let Some((peer, _)) = state.scan_back(ROWS, &place[..ties], Unbounded).next() {
            let number = u64::from_be_bytes(*intact(peer[ties..].first_chunk())?) + 1;
            place[ties..][..zero.len()].copy_from_slice(&number.to_be_bytes());
        }
        if behind_ms > self.lateness_ms
            || partition.next(place, state).is_some_and(|it| !it.1.is_empty())
        {
            return Ok(false);
        }
        partition.change(place, 1, state)?;
        partition.close(state);
        Ok(true)
    }

    fn compute(
        &mut self,
        (key, row): (&[u8], &[u8]),
        place: &[u8],
        (state, out): (&mut State<'_>, &mut Out),
        value: &mut Vec<u8>,
    ) -> Result<Option<Result<(), String>>, Halt> {
        self.partition.open(key, state)?;
        // A record that has failed here, at the limit of the state for example, has left a row without ranks.
        let Some(ranks) = self.partition.ranks(place, state)? else {
            let failed = self.partition.shifted(place, -1, state, out);
            return self.remove(key, &failed, state).map(|()| None);
        };
        let is_done = self.partition.compute(place, ranks, state, out)?;
        self.partition.close(state);
        if !is_done {
            return Ok(None);
        }
        store(place, ranks, &[COMPUTED], state);
        if self.keep_ms.is_none() {
            self.trim(place, state, out)?;
        }
        Ok(Some(with_arena(|arena| {
            let slots = arena.slots(self.slot_count);
            let results = read_results(&self.partition.results)?;
            let read =
                self.input.read(row, slots).and_then(|()| unpack(&self.results, results, slots));
            read.map(|()| self.output.write(slots, value)).map_err(|failure| failure.to_string())
        })))
    }

    fn keep_ms(&self) -> Option<i64> {
        self.keep_ms
    }

    fn remove(&mut self, key: &[u8], place: &[u8], state: &mut State<'_>) -> Result<(), Halt> {
        if state.get(ROWS, place).is_some() {
            self.partition.open(key, state)?;
            self.partition.change(place, -1, state)?;
            self.partition.close(state);
        }
        Ok(())
    }
}

impl TimeOver {
    /// Deletes up to two rows that no later record reads. They stay in the bags of frames without a start.
    fn trim(&self, place: &[u8], state: &mut State<'_>, out: &mut Out) -> Result<(), Halt> {
        let partition = &self.partition;
        let mut needed = Place::from(place);
        let mut needs_first = false;
        for call in partition.functions.all.iter().map(|it| &it.call) {
            let end = partition.edge(place, (call.frame[1], true), state, out)?;
            needed = needed.min(partition.shifted(&end, -1, state, out));
            if call.frame[0] == Edge::Unbounded {
                needs_first |= call.function == OverFunction::FirstValue;
            } else {
                needed = needed.min(partition.edge(place, (call.frame[0], false), state, out)?);
            }
        }
        for _ in 0..2 {
            let oldest = state.scan(ROWS, &partition.prefix, Unbounded).nth(needs_first.into());
            let Some(key) = oldest.map(|it| Place::from(it.0)).filter(|it| *it < needed) else {
                break;
            };
            state.put(ROWS, &key, None);
        }
        Ok(())
    }
}
