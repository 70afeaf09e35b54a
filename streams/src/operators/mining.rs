//! What the data mining operators share.
//!
//! A task sees only its own partition. So each task counts its own records, and sends what it has in parts to
//! a topic of the pipeline. All parts have the same key. So one task receives them all, combines them, and
//! emits the result when the window closes.
//!
//! ```text
//! records ─> Count ─ parts ─┐
//! records ─> Count ─ parts ─┼─ one partition ─> Combine ─ result ─>
//! records ─> Count ─ parts ─┘
//! ```

use std::collections::BTreeMap;
use std::task::Poll;
use std::thread::JoinHandle;
use std::time::Duration;

use serde::Serialize;
use vltava_protocol::ids::Timestamp;

use super::windowed::{WindowStore, Windowed};
use super::{Function, Next, Operator};
use crate::buffer::Emitter;
use crate::format::{Blob, Format, JsonFormat, Utf8, bytes, json, utf8};
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::state::store::{StateStore, StoreId};
use crate::state::timers::Timer;
use crate::task::chain::Chain;
use crate::task::processor::{Fault, Processor, TaskContext};
use crate::task::resources::Resources;
use crate::topology::stream::Stream;
use crate::windows::{TimeWindows, Window, millis};

/// How long to wait for the parts of a window. A task without new records follows its clock, not the
/// timestamps of other tasks.
const PARTS_WAIT: Duration = Duration::from_secs(2);
/// Late parts count for as long as the window is long, and at least this many milliseconds: a task whose
/// clock restarted after a crash can be that late.
const LATE_MS_MIN: i64 = 60_000;
/// How many rows of a closed window are removed at once, and the pause in milliseconds before the next ones.
const REMOVED_MAX: usize = 2000;
const REMOVED_EVERY_MS: i64 = 100;
/// How often to check whether a search has finished, in milliseconds.
const POLL_INTERVAL_MS: i64 = 10;
/// The longest item, in bytes. Every counted item is kept.
const ITEM_BYTES_MAX: usize = 255;

/// Kinds of timers: emit a window, or remove its rows.
const CLOSE: u8 = b'c';
const REMOVE: u8 = b'r';

/// The items of a record: the products of an order, the words of a text. Empty items are ignored. An item of
/// more than 255 bytes is skipped and counted as a reject.
#[derive(Clone, Debug, Default)]
pub struct Items {
    text: String,
    /// Where each item ends in `text`, and how often it occurs.
    ends: Vec<(usize, u64)>,
    too_long: u64,
}

impl Items {
    /// Adds an item.
    pub fn add(&mut self, item: &str) {
        self.add_many(item, 1);
    }

    /// Adds an item that occurs several times.
    pub fn add_many(&mut self, item: &str, times: u64) {
        if item.len() > ITEM_BYTES_MAX {
            self.too_long += 1;
        } else if times > 0 && !item.is_empty() {
            self.text.push_str(item);
            self.ends.push((self.text.len(), times));
        }
    }

    fn clear(&mut self) {
        self.text.clear();
        self.ends.clear();
        self.too_long = 0;
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        let mut start = 0;
        self.ends
            .iter()
            .map(move |&(end, times)| (&self.text[std::mem::replace(&mut start, end)..end], times))
    }
}

/// The state of one window.
pub(super) struct WindowState<'r> {
    pub(super) rows: &'r mut StateStore,
    pub(super) store_id: StoreId,
    /// The prefix of the keys of the window's rows.
    pub(super) key: &'r [u8],
    /// When the window starts.
    pub(super) start: i64,
    /// The partition of the task that has counted the records.
    pub(super) partition: i32,
}

impl WindowState<'_> {
    fn is_empty(&self) -> bool {
        self.rows.at(self.store_id, self.key).next().is_none()
    }
}

/// What to find, and how. All its state is in the window's rows.
pub(super) trait Finding: Function {
    /// Counts a record. What the combining task needs at once goes to `parts`.
    fn count(&self, state: &mut WindowState<'_>, items: &Items, parts: &mut Vec<Vec<u8>>);

    /// The window is closed: writes the rest to `parts`.
    fn close(&self, state: &mut WindowState<'_>, parts: &mut Vec<Vec<u8>>);

    /// Adds a part of any task.
    fn combine(&self, state: &mut WindowState<'_>, part: &[u8]);

    /// Adds the results once all parts have arrived. If the search may take longer than a step, returns it
    /// instead, with a copy of its data.
    fn find(&self, state: &mut WindowState<'_>, found: &mut Results) -> Option<Search>;
}

/// A search that runs on its own thread.
pub(super) type Search = Box<dyn FnOnce(&mut Results) + Send>;

/// The running searches, by the start of their window. A later step collects their results. After a crash
/// they start again.
#[derive(Debug, Default)]
struct Searches(BTreeMap<i64, JoinHandle<Results>>);

/// A clone starts without searches, because each task has its own.
impl Clone for Searches {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Searches {
    fn begin(&mut self, start: i64, search: Search) {
        let find = || {
            let mut found = Results::default();
            search(&mut found);
            found
        };
        self.0.insert(start, std::thread::spawn(find));
    }

    /// The result of a window's search. Pending while it runs, `None` if there is no search.
    fn take(&mut self, start: i64) -> Option<Poll<Results>> {
        if !self.0.get(&start)?.is_finished() {
            return Some(Poll::Pending);
        }
        let ended = self.0.remove(&start)?.join();
        Some(Poll::Ready(ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))))
    }
}

/// Records to emit, in order: text keys and JSON values.
#[derive(Clone, Debug, Default)]
pub(super) struct Results(Emitter);

impl Results {
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn add(&mut self, key: &str, value: &impl Serialize) {
        self.0.emit_with(|out, json| {
            out.text(key);
            json.json(value);
        });
    }

    /// Emits the records. A savepoint for each: if one fails, the others stay. They could not be computed
    /// again.
    pub(super) fn pass_on<N: Processor<Utf8, JsonFormat>>(
        &self,
        raw: RawRecord<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        for (key, value) in self.0.records() {
            cx.task.savepoint();
            let record = next.record((utf8(), json()), raw.with(key, value));
            let done = record.and_then(|record| next.process_due(record, cx));
            cx.settle(done)?;
        }
        Ok(())
    }
}

/// Rounds to a thousandth, for readability.
pub(super) fn rounded(number: f64) -> f64 {
    (number * 1000.0).round() / 1000.0
}

impl<C: Chain> Windowed<C, TimeWindows> {
    /// Adds both operators. `items` says what each record is about.
    #[track_caller]
    pub(super) fn find<T, F>(
        self,
        kind: OperatorKind,
        store: &str,
        finding: T,
        items: F,
    ) -> Stream<impl Chain<Key = Utf8, Value = JsonFormat> + use<C, T, F>>
    where
        T: Finding,
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut Items) + Function,
    {
        let windows = self.windows.clone();
        let late = self.late();
        let counted = format!("{store}.counted");
        let kept = self.store(&counted, bytes());
        assert!(windows.advance.is_some(), "{kind} takes tumbling or hopping windows");
        assert!(!kept.emits_updates, "{kind} cannot emit results before a window closes");
        let one = store.as_bytes().to_vec();
        let items = (items, Items::default());
        let parts = Vec::new();
        let count =
            Count { windows: windows.clone(), kept, finding: finding.clone(), one, items, parts };
        let parts = self.stream.then(OperatorKind::CountItems, count).keeps_windows(
            &counted,
            &windows.shape(),
            late,
        );
        parts.node.check_zone(windows.zone_error());
        let parts = parts.repartition(&format!("{store}.parts")).window(windows.grace(PARTS_WAIT));
        let windows = parts.windows.clone();
        let kept = parts.store(store, bytes());
        let searches = Searches::default();
        let found = Results::default();
        let combine = Combine { windows: windows.clone(), kept, finding, searches, found };
        parts.stream.then(kind, combine).keeps_windows(store, &windows.shape(), None)
    }
}

/// The work of each task.
#[derive(Clone, Debug)]
struct Count<K, T, F> {
    windows: TimeWindows,
    kept: WindowStore<K, Blob>,
    finding: T,
    /// The key of all parts.
    one: Vec<u8>,
    items: (F, Items),
    parts: Vec<Vec<u8>>,
}

/// The work of the one that gets all parts.
#[derive(Clone, Debug)]
struct Combine<T> {
    windows: TimeWindows,
    kept: WindowStore<Blob, Blob>,
    finding: T,
    searches: Searches,
    found: Results,
}

impl<T> Combine<T> {
    /// When the window that begins at `start` is passed on.
    fn closes(&self, start: i64) -> Timestamp {
        self.windows.closes(self.windows.at(start))
    }

    /// When it is too late for its parts.
    fn forgets(&self, start: i64) -> Timestamp {
        let late_ms = self.windows.size.max(LATE_MS_MIN);
        Timestamp(self.closes(start).0.saturating_add(late_ms))
    }
}

impl<T: Finding> Combine<T> {
    /// Computes the results of a window. Returns false while a search continues.
    fn find(&mut self, start: i64, cx: &mut TaskContext<'_>) -> bool {
        match self.searches.take(start) {
            Some(Poll::Pending) => return false,
            Some(Poll::Ready(found)) => self.found = found,
            None => {
                let partition = cx.origin.source.partition.0;
                let mut state = self.kept.window(&mut cx.task.state, start, partition);
                match self.finding.find(&mut state, &mut self.found) {
                    Some(search) if cx.task.has_search_threads => {
                        self.searches.begin(start, search);
                        return false;
                    }
                    Some(search) => search(&mut self.found),
                    None => {}
                }
            }
        }
        true
    }
}

impl<K: Format, V: Format> WindowStore<K, V> {
    /// Turns to the windows of all keys together.
    fn select_all(&mut self) {
        self.select_timer(&[0; size_of::<u32>() + size_of::<i64>()]);
    }

    /// The state of the window that starts at `start`.
    fn window<'r>(
        &'r mut self,
        rows: &'r mut StateStore,
        start: i64,
        partition: i32,
    ) -> WindowState<'r> {
        WindowState { rows, store_id: self.store_id, key: self.row(start), start, partition }
    }

    /// Removes some of a closed window's rows, and comes back for the others.
    fn remove_some(&mut self, task: &mut Resources, start: i64) {
        let place = self.row(start).to_vec();
        let rows = task.state.at(self.store_id, &place).take(REMOVED_MAX);
        let gone: Vec<Vec<u8>> = rows.map(|(key, _)| [&place, key].concat()).collect();
        for key in &gone {
            task.state.put(self.store_id, key, None);
        }
        if gone.len() == REMOVED_MAX {
            let then = Timestamp(self.now(task).0.saturating_add(REMOVED_EVERY_MS));
            self.set_timer(&mut task.state, then, REMOVE, start);
        }
    }
}

/// The record that stands for a window: at its last millisecond, with the window in a header.
fn record_of<'a>(window: Window, cx: &TaskContext<'a>, headers: &'a mut Vec<u8>) -> RawRecord<'a> {
    let timestamp = Timestamp(window.end.0.saturating_sub(1));
    let headers = window.write_result(window.start < cx.task.time.clocks.start, headers);
    RawRecord { timestamp, headers, ..cx.origin }
}

impl<K: Format, V: Format, T: Finding, F> Operator<K, V> for Count<K, T, F>
where
    F: for<'a> FnMut(Record<'a, K, V>, &mut Items) + Function,
{
    type Key = Blob;
    type Value = Blob;

    fn formats(&self, _: (K, V)) -> (Blob, Blob) {
        (bytes(), bytes())
    }

    fn delay_ms(&self) -> i64 {
        self.windows.grace.saturating_add(1)
    }

    fn init(&mut self, task: &mut Resources) {
        self.kept.init(task);
        self.kept.select_all();
    }

    fn process<N: Processor<Blob, Blob>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let (items_of, items) = &mut self.items;
        items.clear();
        items_of(record.shorten(), items);
        next.meter.rejects += items.too_long;
        if items.ends.is_empty() {
            return Ok(());
        }
        let raw = record.raw();
        let mut is_taken = false;
        for start in self.windows.starts(raw.timestamp.0) {
            let window = self.windows.at(start);
            if self.windows.closes(window) <= self.kept.now(cx.task) {
                continue;
            }
            is_taken = true;
            let partition = raw.source.partition.0;
            let mut state = self.kept.window(&mut cx.task.state, start, partition);
            let is_new = state.is_empty();
            self.parts.clear();
            self.finding.count(&mut state, &self.items.1, &mut self.parts);
            if is_new {
                let closes = self.windows.closes(window);
                self.kept.set_timer(&mut cx.task.state, closes, CLOSE, start);
            }
            let mut headers = Vec::new();
            let raw = RawRecord { headers: window.write(&mut headers), ..raw };
            for part in &self.parts {
                let raw = raw.with(Some(&self.one), Some(part));
                next.process(next.record((bytes(), bytes()), raw)?, cx)?;
            }
        }
        if !is_taken {
            self.kept.reject_late(next, cx);
        }
        Ok(())
    }

    fn on_timer<N: Processor<Blob, Blob>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let what = timer.of(self.kept.store_id).and_then(<[u8]>::split_first);
        let Some((kind, place)) = what else { return Ok(false) };
        let Some(start) = self.kept.select_timer(place) else { return Ok(true) };
        self.parts.clear();
        if *kind == CLOSE {
            let partition = cx.origin.source.partition.0;
            let mut state = self.kept.window(&mut cx.task.state, start, partition);
            self.finding.close(&mut state, &mut self.parts);
        }
        self.kept.remove_some(cx.task, start);
        cx.task.savepoint();
        let mut headers = Vec::new();
        let raw = record_of(self.windows.at(start), cx, &mut headers);
        for part in &self.parts {
            next.process_due(
                next.record((bytes(), bytes()), raw.with(Some(&self.one), Some(part)))?,
                cx,
            )?;
        }
        Ok(true)
    }
}

impl<T: Finding> Operator<Blob, Blob> for Combine<T> {
    type Key = Utf8;
    type Value = JsonFormat;

    fn formats(&self, _: (Blob, Blob)) -> (Utf8, JsonFormat) {
        (utf8(), json())
    }

    fn delay_ms(&self) -> i64 {
        self.windows.grace.saturating_add(1)
    }

    fn init(&mut self, task: &mut Resources) {
        self.kept.init(task);
        self.kept.select_all();
    }

    fn process<N: Processor<Utf8, JsonFormat>>(
        &mut self,
        record: Record<'_, Blob, Blob>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let Some(Window { start, .. }) = record.window() else { return Ok(()) };
        let now = self.kept.now(cx.task);
        let closes = self.closes(start.0);
        if self.forgets(start.0) <= now {
            self.kept.reject_late(next, cx);
            return Ok(());
        }
        let partition = record.source().partition.0;
        let mut state = self.kept.window(&mut cx.task.state, start.0, partition);
        self.finding.combine(&mut state, record.value);
        // What comes late corrects what was passed on, but once for many parts.
        let wait_ms = millis(PARTS_WAIT);
        let next_round = now.0.div_euclid(wait_ms).saturating_add(1).saturating_mul(wait_ms);
        let due = if now < closes { closes } else { Timestamp(next_round) };
        self.kept.set_timer(&mut cx.task.state, due, CLOSE, start.0);
        Ok(())
    }

    fn on_timer<N: Processor<Utf8, JsonFormat>>(
        &mut self,
        timer: Timer<'_>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<bool, Fault> {
        let what = timer.of(self.kept.store_id).and_then(<[u8]>::split_first);
        let Some((kind, place)) = what else { return Ok(false) };
        let Some(start) = self.kept.select_timer(place) else { return Ok(true) };
        self.found.clear();
        if *kind == CLOSE {
            if !self.find(start, cx) {
                let then = Timestamp(self.kept.now(cx.task).0.saturating_add(POLL_INTERVAL_MS));
                self.kept.set_timer(&mut cx.task.state, then, CLOSE, start);
                return Ok(true);
            }
            let forgets = self.forgets(start);
            self.kept.set_timer(&mut cx.task.state, forgets, REMOVE, start);
        } else {
            self.kept.remove_some(cx.task, start);
        }
        let mut headers = Vec::new();
        let raw = record_of(self.windows.at(start), cx, &mut headers);
        self.found.pass_on(raw, next, cx)?;
        Ok(true)
    }
}
