//! Windows: groups the records of each key.

use smallvec::SmallVec;
use vltava_protocol::ids::Timestamp;

use super::distinct::Distinct;
use super::{Function, Next};
use crate::buffer::{Buffer, free_if_large};
use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::state::changelog::store_prefix;
use crate::state::store::{Key, StateStore, StoreId};
use crate::state::timers::{from_ordered, ordered};
use crate::task::chain::Chain;
use crate::task::outcome::EffectKind;
use crate::task::processor::{Fault, FaultCause, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::outputs::OutputId;
use crate::topology::stream::{End, IsStream, Stream};
use crate::windows::Window;

impl<C: Chain> Stream<C> {
    /// Groups the records of each key into windows: [`tumbling`](crate::tumbling),
    /// [`hopping`](crate::hopping), [`sliding`](crate::sliding), [`sessions`](crate::sessions) or
    /// [`records`](crate::records). Call `count`, `aggregate` or another operator next.
    ///
    /// A window is emitted once, when it closes: when its end and the grace period have passed. Time is the
    /// timestamp of the newest record that the task has read, whatever its key; it advances if no records
    /// arrive. After [`timed`](Stream::timed) it is event time instead. The result has the plain key, the
    /// timestamp of the window's last millisecond, and the window itself:
    /// [`Record::window`](crate::Record::window). In topics, the window is a header.
    pub fn window<W>(self, windows: W) -> Windowed<C, W> {
        Windowed { stream: self, windows, late: None, emits_updates: false, distinct: None }
    }
}

/// A stream in windows. See [`Stream::window`].
#[must_use = "reduce the windows with `aggregate` or `count`"]
#[derive(Debug)]
pub struct Windowed<C: Chain, W> {
    pub(super) stream: Stream<C>,
    pub(super) windows: W,
    late: Option<String>,
    emits_updates: bool,
    pub(super) distinct: Option<Distinct>,
}

impl<C: Chain, W> Windowed<C, W> {
    /// Writes each input record that is too late for all its windows to `topic`, with headers that say so.
    /// Without this, such records are only counted as rejects.
    pub fn late_to(self, topic: &str) -> Self {
        Self { late: Some(topic.to_owned()), ..self }
    }

    /// Emits a window after each change instead of once when it closes.
    pub fn emit_updates(self) -> Self {
        Self { emits_updates: true, ..self }
    }

    /// For SQL: the `aggregate` of hopping windows or of sessions also keeps these values.
    #[doc(hidden)]
    pub fn distinct(self, distinct: Option<Distinct>) -> Self {
        Self { distinct, ..self }
    }

    #[doc(hidden)]
    pub fn to(self, _: &str) -> End
    where
        Self: IsStream,
    {
        unreachable!("nothing implements `IsStream`")
    }

    pub(super) fn late(&self) -> Option<String> {
        self.late.clone()
    }

    pub(super) fn store<V: Format>(&self, store: &str, value: V) -> WindowStore<C::Key, V> {
        WindowStore {
            formats: (self.stream.chain.formats().0, value),
            delay_ms: self.stream.chain.delay_ms(),
            gap_ms: 0,
            name: store.to_owned(),
            late_topic: self.late.clone(),
            late: None,
            emits_updates: self.emits_updates,
            store_id: StoreId::UNOPENED,
            row: Vec::new(),
            headers: Vec::new(),
            after: Buffer::default(),
        }
    }
}

impl<C: Chain> Stream<C> {
    /// Sets the shape of the operator's store, and where late records go.
    #[track_caller]
    pub(super) fn keeps_windows(self, store: &str, shape: &str, late: Option<String>) -> Self {
        let values = self.chain.formats().1.shape();
        let stream = self.keeping_values(store, &format!("{values} {shape}"));
        if let Some(topic) = late {
            stream.node.leaf(OperatorKind::Late, Some(&topic));
        }
        stream
    }
}

/// What operators with windows share: how they store windows and emit them.
///
/// ```text
/// row    key: prefix | length of the key u32 | key | start i64      value: time i64 | 0 or 1 | value
/// ```
#[derive(Clone, Debug)]
pub(super) struct WindowStore<K, V> {
    formats: (K, V),
    /// How far the operator's records lag behind the task's time.
    pub(super) delay_ms: i64,
    /// A record this long before the start of a window could have extended it.
    pub(super) gap_ms: i64,
    name: String,
    pub(super) late_topic: Option<String>,
    late: Option<OutputId>,
    pub(super) emits_updates: bool,
    pub(super) store_id: StoreId,
    /// The key of the row that was last accessed.
    row: Vec<u8>,
    headers: Vec<u8>,
    after: Buffer,
}

/// The range of the rows that a key's windows can have.
pub(crate) fn window_rows(prefix: &[u8], key: &[u8]) -> (Vec<u8>, Vec<u8>) {
    windows_between(prefix, key, Timestamp(i64::MIN), Timestamp(i64::MAX))
}

/// The same for windows that start between two times, both inclusive.
pub(crate) fn windows_between(
    prefix: &[u8],
    key: &[u8],
    from: Timestamp,
    to: Timestamp,
) -> (Vec<u8>, Vec<u8>) {
    let length = (key.len() as u32).to_be_bytes();
    let row = |start: Timestamp| [prefix, &length, key, &ordered(start.0)].concat();
    (row(from), row(to))
}

/// The value of a window. Most aggregates need no allocation.
type Value = SmallVec<u8, 64>;

/// The content of a window.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Held {
    /// The timestamp of its newest record.
    pub(super) at: i64,
    /// `None` is a null.
    pub(crate) value: Option<Value>,
}

impl Held {
    #[inline]
    pub(crate) fn decode(row: &[u8]) -> Option<Self> {
        let (at, rest) = row.split_first_chunk()?;
        let (is_present, value) = rest.split_first()?;
        Some(Self {
            at: i64::from_be_bytes(*at),
            value: (*is_present > 0).then(|| Value::from(value)),
        })
    }

    #[inline]
    pub(super) fn encode(&self) -> SmallVec<u8, 128> {
        let mut row = SmallVec::from(&self.at.to_be_bytes());
        row.push(u8::from(self.value.is_some()));
        row.extend_from_slice_copy(self.value.as_deref().unwrap_or_default());
        row
    }
}

impl<K: Format, V: Format> WindowStore<K, V> {
    pub(super) fn formats(&self) -> (K, V) {
        self.formats
    }

    pub(super) fn init(&mut self, task: &mut Resources) {
        self.store_id = task.state.open(&store_prefix(&self.name));
        self.late = self.late_topic.as_deref().map(|topic| task.outputs.open(topic));
    }

    /// The time of the operator's records, which can lag behind the task's time.
    pub(super) fn now(&self, task: &Resources) -> Timestamp {
        Timestamp(task.time.now.0.saturating_sub(self.delay_ms))
    }

    /// Sets a timer for the selected key's window that starts at `start`.
    pub(super) fn set_timer(
        &mut self,
        rows: &mut StateStore,
        due: Timestamp,
        kind: u8,
        start: i64,
    ) {
        let place = Key::concat(&[&[kind], self.row(start)]);
        let due = Timestamp(due.0.saturating_add(self.delay_ms));
        rows.set_timer(due, self.store_id, &place);
    }

    /// Selects the windows of a record's key.
    pub(super) fn select<N>(
        &mut self,
        key: Option<&[u8]>,
        next: &Next<'_, N>,
    ) -> Result<(), Fault> {
        let key = key.ok_or_else(|| next.fault(FaultCause::NoKey))?;
        self.row.clear();
        self.row.extend((key.len() as u32).to_be_bytes());
        self.row.extend_from_slice(key);
        self.row.extend(ordered(0));
        Ok(())
    }

    /// Selects the window of a timer, and returns its start.
    pub(super) fn select_timer(&mut self, place: &[u8]) -> Option<i64> {
        self.row.clear();
        self.row.extend_from_slice(place);
        place.last_chunk().map(|start| from_ordered(*start))
    }

    /// The selected key.
    pub(super) fn key(&self) -> &[u8] {
        &self.row[size_of::<u32>()..self.row.len() - size_of::<i64>()]
    }

    /// The row of the selected key's window that starts at `start`.
    pub(super) fn row(&mut self, start: i64) -> &[u8] {
        let end = self.row.len() - size_of::<i64>();
        self.row[end..].copy_from_slice(&ordered(start));
        &self.row
    }

    pub(super) fn get(&mut self, rows: &StateStore, start: i64) -> Option<Held> {
        Held::decode(rows.get(self.store_id, self.row(start))?)
    }

    pub(super) fn put(&mut self, rows: &mut StateStore, start: i64, held: Option<&Held>) {
        rows.put(self.store_id, self.row(start), held.map(Held::encode).as_deref());
    }

    /// The selected key's windows that start between two times, both inclusive.
    pub(super) fn between<'r>(
        &mut self,
        rows: &'r StateStore,
        first: i64,
        last: i64,
    ) -> impl DoubleEndedIterator<Item = (i64, Held)> + use<'r, K, V> {
        let (first, last) = (Key::from_slice(self.row(first)), Key::from_slice(self.row(last)));
        rows.between(self.store_id, &first, &last).filter_map(|(row, value)| {
            Some((from_ordered(*row.last_chunk()?), Held::decode(value)?))
        })
    }

    /// Adds a record to a window.
    pub(super) fn fold<V0: Format, F, N>(
        &mut self,
        before: Option<&Held>,
        record: Record<'_, K, V0>,
        update: &mut F,
        next: &Next<'_, N>,
    ) -> Result<Held, Fault>
    where
        F: for<'a> FnMut(Option<V::View<'a>>, Record<'a, K, V0>, &mut Buffer) + Function,
    {
        let at = record.timestamp().0;
        let newest = before.map_or(at, |before| before.at.max(at));
        let value = before.and_then(|before| before.value.as_deref());
        let value = value.map(|value| self.formats.1.view(Some(value))).transpose();
        self.after.clear();
        update(value.map_err(|it| next.fault(it))?, record.shorten(), &mut self.after);
        Ok(Held { at: newest, value: self.after.get().map(Value::from) })
    }

    /// Merges two windows.
    pub(super) fn merge<F, N>(
        &mut self,
        one: Held,
        other: Held,
        merge: &mut F,
        next: &Next<'_, N>,
    ) -> Result<Held, Fault>
    where
        F: for<'a> FnMut(V::View<'a>, V::View<'a>, &mut Buffer) + Function,
    {
        let at = one.at.max(other.at);
        let value = match (one.value, other.value) {
            (Some(one), Some(other)) => {
                let view = |value| self.formats.1.view(Some(value)).map_err(|it| next.fault(it));
                self.after.clear();
                merge(view(&one)?, view(&other)?, &mut self.after);
                self.after.get().map(Value::from)
            }
            (one, other) => one.or(other),
        };
        Ok(Held { at, value })
    }

    /// Handles a record that is too late for all its windows.
    pub(super) fn reject_late<N>(&self, next: &mut Next<'_, N>, cx: &mut TaskContext<'_>) {
        next.meter.rejects += 1;
        next.meter.late += 1;
        cx.task.trace.note(EffectKind::Late);
        if let Some(output) = self.late {
            let outlet = (next.node, OperatorKind::Late);
            cx.task.write_dead_letter(output, &cx.origin, outlet, "too late for its window");
        }
    }

    /// Emits a changed window of the selected key.
    pub(super) fn pass_on<N: Processor<K, V>>(
        &mut self,
        window: Window,
        held: &Held,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let Some(record) = self.record(window, held, cx, next)? else { return Ok(()) };
        next.process(record, cx)
    }

    /// Emits a window of the selected key that has closed, with the timestamp of its last millisecond.
    pub(super) fn pass_on_due<N: Processor<K, V>>(
        &mut self,
        window: Window,
        held: Held,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        cx.task.savepoint();
        let held = Held { at: window.end.0.saturating_sub(1), ..held };
        let Some(record) = self.record(window, &held, cx, next)? else { return Ok(()) };
        next.process_due(record, cx)
    }

    /// A window as a record. `None` if it has no value and the format has no null.
    fn record<'a, N>(
        &'a mut self,
        window: Window,
        held: &'a Held,
        cx: &TaskContext<'a>,
        next: &Next<'_, N>,
    ) -> Result<Option<Record<'a, K, V>>, Fault> {
        let (key, value) = self.formats;
        let value_bytes = held.value.as_deref();
        if value_bytes.is_none() && value.view(None).is_err() {
            return Ok(None);
        }
        let start = self.row.len() - size_of::<i64>();
        let is_partial = window.start.0.saturating_sub(self.gap_ms) < cx.task.time.clocks.start.0;
        let raw = RawRecord {
            source: cx.origin.source,
            offset: cx.origin.offset,
            timestamp: held.at.into(),
            key: Some(&self.row[size_of::<u32>()..start]),
            value: value_bytes,
            headers: window.write_result(is_partial, &mut self.headers),
        };
        next.record((key, value), raw).map(Some)
    }

    pub(super) fn free_buffers(&mut self) {
        free_if_large(&mut self.row);
        self.after.free_if_large();
    }
}
