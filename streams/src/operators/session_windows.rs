//! Session windows: records of a key that follow each other without a long gap.

use smallvec::SmallVec;

use super::distinct::{Distinct, Lifetime};
use super::windowed::{Held, WindowStore, Windowed};
use super::{Function, Next, Operator};
use crate::buffer::Buffer;
use crate::format::{Format, Int64, int64};
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::state::store::StateStore;
use crate::state::timers::Timer;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;
use crate::windows::{SessionWindows, Window};

const CLOSE: u8 = b'c';

impl<C: Chain> Windowed<C, SessionWindows> {
    /// Keeps one value per key and session. `update` is as in [`Stream::aggregate`]. When a record arrives
    /// between two sessions and connects them, `merge` gets both values, the earlier one first, and writes
    /// the new one.
    ///
    /// With [`Windowed::emit_updates`], a session that was merged into another one is emitted as a null, if
    /// `value` has a view for it, as [`nullable`](crate::nullable) formats do.
    #[track_caller]
    pub fn aggregate<V, F, M>(
        self,
        store: &str,
        value: V,
        update: F,
        merge: M,
    ) -> Stream<impl Chain<Key = C::Key, Value = V> + use<C, V, F, M>>
    where
        V: Format,
        F: for<'a> FnMut(Option<V::View<'a>>, Record<'a, C::Key, C::Value>, &mut Buffer) + Function,
        M: for<'a> FnMut(V::View<'a>, V::View<'a>, &mut Buffer) + Function,
    {
        let mut kept = self.store(store, value);
        let late = self.late();
        kept.gap_ms = self.windows.gap_ms;
        let shape = format!("{} ms", self.windows.gap_ms);
        let distinct = self.distinct.clone();
        let operator = SessionAggregate { windows: self.windows, kept, update, merge, distinct };
        let stream =
            self.stream.then(OperatorKind::Sessions, operator).keeps_windows(store, &shape, late);
        if let Some(distinct) = self.distinct {
            distinct.declare(&stream.node);
        }
        stream
    }

    /// Counts the records per key and session.
    #[track_caller]
    pub fn count(self, store: &str) -> Stream<impl Chain<Key = C::Key, Value = Int64> + use<C>> {
        self.aggregate(
            store,
            int64(),
            |count, _, out| out.int64(count.unwrap_or(0) + 1),
            |one, other, out| out.int64(one + other),
        )
    }
}

#[derive(Clone, Debug)]
struct SessionAggregate<K, V, F, M> {
    windows: SessionWindows,
    kept: WindowStore<K, V>,
    update: F,
    merge: M,
    distinct: Option<Distinct>,
}

impl<K: Format, V: Format, F, M> SessionAggregate<K, V, F, M>
where
    M: for<'a> FnMut(V::View<'a>, V::View<'a>, &mut Buffer) + Function,
{
    /// Merges two sessions of the selected key. Each has its start.
    fn merge<N>(
        &mut self,
        [(first, earlier), (second, later)]: [(i64, &Held); 2],
        next: &Next<'_, N>,
        rows: &mut StateStore,
    ) -> Result<Held, Fault> {
        let mut merged = self.kept.merge(earlier.clone(), later.clone(), &mut self.merge, next)?;
        if let Some(distinct) = &self.distinct
            && let (Some(one), Some(other), Some(both)) =
                (&earlier.value, &later.value, &merged.value)
        {
            let mut both = both.to_vec();
            let sessions = [(first..=earlier.at, &one[..]), (second..=later.at, &other[..])];
            distinct.merge(rows, self.kept.key(), sessions, &mut both);
            merged.value = Some(both.into());
        }
        Ok(merged)
    }
}

impl<K: Format, V: Format, V2: Format, F, M> Operator<K, V> for SessionAggregate<K, V2, F, M>
where
    F: for<'a> FnMut(Option<V2::View<'a>>, Record<'a, K, V>, &mut Buffer) + Function,
    M: for<'a> FnMut(V2::View<'a>, V2::View<'a>, &mut Buffer) + Function,
{
    type Key = K;
    type Value = V2;

    fn formats(&self, _: (K, V)) -> (K, V2) {
        self.kept.formats()
    }

    fn delay_ms(&self) -> i64 {
        if self.kept.emits_updates { 0 } else { self.windows.closes(0).0 }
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
        let at = record.timestamp().0;
        let gap = self.windows.gap_ms;
        let time = self.kept.now(cx.task);
        let earlier = self.kept.between(&cx.task.state, i64::MIN, at.saturating_add(gap)).rev();
        let is_near = |(_, held): &(i64, Held)| held.at.saturating_add(gap) >= at;
        // Sessions of a key do not overlap, so they end in the order in which they start.
        let mut near: SmallVec<_, 2> = earlier.take_while(is_near).collect();
        near.retain(|(_, held)| self.windows.closes(held.at) > time);
        if near.is_empty() && self.windows.closes(at) <= time {
            self.kept.reject_late(next, cx);
            return Ok(());
        }
        let start = near.last().map_or(at, |(start, _)| at.min(*start));
        let mut merged = None;
        for (begun, held) in near.iter().rev() {
            merged = match merged {
                None => Some(held.clone()),
                Some(one) => {
                    Some(self.merge([(start, &one), (*begun, held)], next, &mut cx.task.state)?)
                }
            };
            if *begun != start {
                self.kept.put(&mut cx.task.state, *begun, None);
            }
        }
        let mut held = self.kept.fold(merged.as_ref(), record, &mut self.update, next)?;
        if let Some(distinct) = &mut self.distinct {
            let span = start..=held.at;
            let spans = std::slice::from_ref(&span);
            distinct.note(&mut cx.task.state, (&record.raw(), at), spans, Lifetime::Session);
            if let Some(state) = distinct.add_to(held.value.as_deref(), &span) {
                held.value = Some(state.into());
            }
        }
        self.kept.put(&mut cx.task.state, start, Some(&held));
        if near.last().is_none_or(|(known, _)| *known != start) {
            let closes = self.windows.closes(held.at);
            self.kept.set_timer(&mut cx.task.state, closes, CLOSE, start);
        }
        if !self.kept.emits_updates {
            return Ok(());
        }
        for (begun, gone) in near.iter().rev() {
            if (*begun, gone.at) != (start, held.at) {
                let none = Held { value: None, ..gone.clone() };
                self.kept.pass_on(Window::of(*begun, gone.at), &none, next, cx)?;
            }
        }
        self.kept.pass_on(Window::of(start, held.at), &held, next, cx)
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
        let Some((_, place)) = what else { return Ok(false) };
        let Some(start) = self.kept.select_timer(place) else { return Ok(true) };
        let now = self.kept.now(cx.task);
        let rows = &mut cx.task.state;
        // The session may have been merged or extended since.
        let Some(held) = self.kept.get(rows, start) else { return Ok(true) };
        let closes = self.windows.closes(held.at);
        if closes > now {
            self.kept.set_timer(rows, closes, CLOSE, start);
            return Ok(true);
        }
        self.kept.put(rows, start, None);
        if let Some(distinct) = &self.distinct {
            distinct.end_session(rows, self.kept.key(), &(start..=held.at), timer.due);
        }
        if !self.kept.emits_updates {
            self.kept.pass_on_due(Window::of(start, held.at), held, next, cx)?;
        }
        Ok(true)
    }

    fn free_buffers(&mut self) {
        self.kept.free_buffers();
        self.distinct.iter_mut().for_each(Distinct::free_buffers);
    }
}
