//! Time windows: records of a key with close timestamps.
//!
//! Tumbling and hopping windows are aligned to the clock, sliding ones to the records. One sliding window
//! ends with each record, and one starts right after each record, if there are records in it. So a new
//! sliding window starts with what the window before it contained: between the two starts, no record enters
//! or leaves.

use vltava_protocol::ids::Timestamp;

use super::distinct::{Distinct, Lifetime, Span};
use super::windowed::{Held, WindowStore, Windowed};
use super::{Function, Next, Operator};
use crate::buffer::Buffer;
use crate::format::{Format, Int64, int64};
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::state::store::StateStore;
use crate::state::timers::Timer;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;
use crate::windows::{TimeWindows, Window};

/// Kinds of timers: a window closes, or its row is no longer needed.
const CLOSE: u8 = b'c';
const REMOVE: u8 = b'r';

impl<C: Chain> Windowed<C, TimeWindows> {
    /// Keeps one value per key and window. `update` is as in [`Stream::aggregate`].
    #[track_caller]
    pub fn aggregate<V, F>(
        self,
        store: &str,
        value: V,
        update: F,
    ) -> Stream<impl Chain<Key = C::Key, Value = V> + use<C, V, F>>
    where
        V: Format,
        F: for<'a> FnMut(Option<V::View<'a>>, Record<'a, C::Key, C::Value>, &mut Buffer) + Function,
    {
        let kept = self.store(store, value);
        let late = self.late();
        let shape = self.windows.shape();
        let zone_error = self.windows.zone_error();
        let operator =
            TimeAggregate { windows: self.windows, kept, update, distinct: self.distinct.clone() };
        let stream =
            self.stream.then(OperatorKind::Window, operator).keeps_windows(store, &shape, late);
        stream.node.check_zone(zone_error);
        if let Some(distinct) = self.distinct {
            distinct.declare(&stream.node);
        }
        stream
    }

    /// Counts the records per key and window.
    #[track_caller]
    pub fn count(self, store: &str) -> Stream<impl Chain<Key = C::Key, Value = Int64> + use<C>> {
        self.aggregate(store, int64(), |count, _, out| out.int64(count.unwrap_or(0) + 1))
    }
}

#[derive(Clone, Debug)]
struct TimeAggregate<K, V, F> {
    windows: TimeWindows,
    kept: WindowStore<K, V>,
    update: F,
    distinct: Option<Distinct>,
}

/// The times that a window has.
fn span(window: Window) -> Span {
    window.start.0..=window.end.0.saturating_sub(1)
}

impl<K: Format, V: Format, F> TimeAggregate<K, V, F> {
    /// Adds a record to the window that starts at `start`. A new window starts with `base`. Returns false if
    /// the window is closed.
    fn add<V0: Format, N: Processor<K, V>>(
        &mut self,
        (start, base): (i64, Option<Held>),
        record: Record<'_, K, V0>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault>
    where
        F: for<'a> FnMut(Option<V::View<'a>>, Record<'a, K, V0>, &mut Buffer) + Function,
    {
        if self.windows.closes(self.windows.at(start)) <= self.kept.now(cx.task) {
            return Ok(false);
        }
        let row = cx.task.state.row_mut(self.kept.store_id, self.kept.row(start));
        let known = row.get().and_then(Held::decode);
        let is_new = known.is_none();
        let mut held = self.kept.fold(known.or(base).as_ref(), record, &mut self.update, next)?;
        if let Some(distinct) = &self.distinct
            && let Some(state) =
                distinct.add_to(held.value.as_deref(), &span(self.windows.at(start)))
        {
            held.value = Some(state.into());
        }
        row.set(Some(&held.encode()));
        self.on_stored(start, &held, is_new, next, cx)?;
        Ok(true)
    }

    /// Notes the distinct values of a record, until its last window closes.
    fn note_values(&mut self, record: &RawRecord<'_>, task: &mut Resources) {
        let Some(distinct) = &mut self.distinct else { return };
        let windows = self.windows.windows_at(record.timestamp);
        let open: Vec<_> =
            windows.filter(|window| self.windows.closes(*window) > self.kept.now(task)).collect();
        let Some(last) = open.last() else { return };
        let due = Timestamp(self.windows.closes(*last).0.saturating_add(self.kept.delay_ms));
        let spans: Vec<_> = open.into_iter().map(span).collect();
        distinct.note(&mut task.state, (record, record.timestamp.0), &spans, Lifetime::Until(due));
    }

    /// Sets the timer of a new window, and emits the update if that is wanted.
    fn on_stored<N: Processor<K, V>>(
        &mut self,
        start: i64,
        held: &Held,
        is_new: bool,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let window = self.windows.at(start);
        let rows = &mut cx.task.state;
        if is_new {
            self.kept.set_timer(rows, self.windows.closes(window), CLOSE, start);
        }
        // The key is stored once for each window, so a record may exceed a limit long before the last one.
        cx.task.checked(next.node, Ok(()))?;
        if self.kept.emits_updates { self.kept.pass_on(window, held, next, cx) } else { Ok(()) }
    }

    fn slide<V0: Format, N: Processor<K, V>>(
        &mut self,
        record: Record<'_, K, V0>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault>
    where
        F: for<'a> FnMut(Option<V::View<'a>>, Record<'a, K, V0>, &mut Buffer) + Function,
    {
        let at = record.timestamp().0;
        let first = at.saturating_sub(self.windows.size - 1);
        let behind = at.saturating_add(1);
        let rows = &cx.task.state;
        let mut starts: Vec<_> = self.kept.between(rows, first, at).map(|(it, _)| it).collect();
        let base = self.held_at(first, rows);
        // This record is the first one after the previous record, so a window starts right after that one.
        let behind_last =
            base.as_ref().map(|base| base.at.saturating_add(1)).filter(|start| *start <= at);
        let next_window = self.held_at(behind, rows);
        let has_next = self.kept.get(rows, behind).is_some();
        starts.extend([first].into_iter().chain(behind_last));
        starts.sort_unstable();
        starts.dedup();
        let mut is_taken = false;
        for start in starts {
            let base = base.clone().filter(|_| start == first);
            is_taken |= self.add((start, base), record, next, cx)?;
        }
        // A record that is too late for all windows changes nothing.
        let is_late = self.windows.closes(self.windows.at(at)) <= self.kept.now(cx.task);
        if let Some(held) = next_window.filter(|_| !has_next && !is_late) {
            self.kept.put(&mut cx.task.state, behind, Some(&held));
            self.on_stored(behind, &held, true, next, cx)?;
        }
        Ok(is_taken)
    }

    /// The content of a sliding window that starts at `start`.
    fn held_at(&mut self, start: i64, rows: &StateStore) -> Option<Held> {
        let first = start.saturating_sub(self.windows.size);
        let (_, before) = self.kept.between(rows, first, start).next_back()?;
        (before.at >= start).then_some(before)
    }

    /// How long a closed window is kept: later sliding windows may start with its content.
    fn lingers_ms(&self) -> i64 {
        if self.windows.advance.is_some() { 0 } else { self.windows.size }
    }
}

impl<K: Format, V: Format, V2: Format, F> Operator<K, V> for TimeAggregate<K, V2, F>
where
    F: for<'a> FnMut(Option<V2::View<'a>>, Record<'a, K, V>, &mut Buffer) + Function,
{
    type Key = K;
    type Value = V2;

    fn formats(&self, _: (K, V)) -> (K, V2) {
        self.kept.formats()
    }

    fn delay_ms(&self) -> i64 {
        if self.kept.emits_updates { 0 } else { self.windows.grace.saturating_add(1) }
    }

    fn init(&mut self, task: &mut Resources) {
        self.kept.init(task);
        self.distinct.iter_mut().for_each(|distinct| distinct.init(task));
    }

    fn process<N: Processor<K, V2>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        self.kept.select(record.raw().key, next)?;
        let mut is_taken = false;
        if self.windows.advance.is_some() {
            self.note_values(&record.raw(), cx.task);
            for start in self.windows.starts(record.timestamp().0) {
                is_taken |= self.add((start, None), record, next, cx)?;
            }
        } else {
            is_taken = self.slide(record, next, cx)?;
        }
        if !is_taken {
            self.kept.reject_late(next, cx);
        }
        Ok(())
    }

    fn on_timer<N: Processor<K, V2>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        if self.distinct.as_ref().is_some_and(|it| it.on_timer(&mut cx.task.state, timer)) {
            return Ok(true);
        }
        let what = timer.of(self.kept.store_id).and_then(<[u8]>::split_first);
        let Some((kind, place)) = what else { return Ok(false) };
        let Some(start) = self.kept.select_timer(place) else { return Ok(true) };
        let rows = &mut cx.task.state;
        let window: Window = self.windows.at(start);
        let row = rows.row_mut(self.kept.store_id, self.kept.row(start));
        let Some(held) = row.get().and_then(Held::decode) else { return Ok(true) };
        if *kind == CLOSE && self.lingers_ms() > 0 {
            drop(row);
            let gone = self.windows.closes(window).0.saturating_add(self.lingers_ms());
            self.kept.set_timer(rows, gone.into(), REMOVE, start);
        } else {
            row.set(None);
        }
        if *kind == CLOSE && !self.kept.emits_updates {
            self.kept.pass_on_due(window, held, next, cx)?;
        }
        Ok(true)
    }

    fn free_buffers(&mut self) {
        self.kept.free_buffers();
        self.distinct.iter_mut().for_each(Distinct::free_buffers);
    }
}
