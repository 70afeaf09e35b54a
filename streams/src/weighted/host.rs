//! Runs a [`WeightedOperator`] at the end of each step.
//!
//! It runs due timers, then applies the changes of the step, and then continues with its backlog. Each of
//! these has its own budget, so none starves another. What exceeds a budget goes to the backlog.

use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::partitioner::partition_of_key;

use super::backlog::{Backlog, EMITTED, Page, STARTED, timer_payload};
use super::changes::{Change, Changes, Halt, latest, read_number, sum, take_page, write_number};
use super::operator::{Call, Out, Progress, State, Watermarks, WeightedOperator};
use super::planted;
use super::stateless::{Route, take_record};
use crate::format::Raw;
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::state::changelog::store_prefix;
use crate::state::store::{Key, StoreId};
use crate::state::timers::due_of;
use crate::task::StreamTask;
use crate::task::outcome::EffectKind;
use crate::task::processor::{Fault, Processor, ProcessorId, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::paged::{PAGE_BYTES, Unfinished};
use crate::topology::operator::{Next, Operator};

/// The size of a step at which no operator is called any more.
const ENTRY_BYTES_MAX: usize = 20 << 20;
/// A budget has this much [work](crate::count_work) for each of its bytes.
const WORK_PER_BYTE: usize = 128;

pub(super) fn store_names<O: WeightedOperator>(name: &str) -> impl Iterator<Item = String> {
    O::STORES.iter().map(move |suffix| format!("{name}{suffix}"))
}

/// The failing rows of a task, without the second rows of keys whose dead letters are not due yet. The new
/// version of a row can overtake the retraction of the old one, and the output has a timer for each such key.
pub(crate) fn lasting_failures(task: &StreamTask) -> u64 {
    let failing = task.failing_rows();
    let Resources { paged, nodes, state, .. } = task.resources();
    let is_output = |it: &&Unfinished| {
        nodes.get(it.node).is_some_and(|node| node.operator == OperatorKind::TableOutput)
    };
    let outputs = paged.operators.iter().filter(is_output);
    let timers = outputs.flat_map(|it| Backlog::new(it.store).timers(state, it.due));
    failing - timers.take(failing as usize).count() as u64
}

/// Defers the changes of one input until the end of the step.
#[derive(Clone)]
pub(super) struct Input {
    operator: String,
    number: [u8; 1],
    queue: usize,
}

impl Input {
    pub(super) fn new(operator: &str, number: u8) -> Self {
        Self { operator: operator.to_owned(), number: [number], queue: 0 }
    }
}

impl Operator<Raw, Raw> for Input {
    type Key = Raw;
    type Value = Raw;

    fn formats(&self, input: (Raw, Raw)) -> (Raw, Raw) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        let at = task.open_paged(&self.operator);
        self.queue = task.paged.operators[at].queue;
    }

    fn process<N: Processor<Raw, Raw>>(
        &mut self,
        record: Record<'_, Raw, Raw>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        cx.task.trace.note(EffectKind::Stored);
        let record = record.raw().with(Some(&self.number), record.value);
        cx.task.defer(self.queue, &record).map_err(|cause| next.fault(cause))
    }
}

/// The methods of a [`WeightedOperator`] without its type, so that the host is compiled once.
trait Hosted {
    fn apply(&mut self, _: Call<'_>, _: &mut State<'_>, _: &mut Out) -> Result<Progress, Halt>;
    fn on_timer(&mut self, _: &[u8], _: &mut State<'_>, _: &mut Out) -> Result<(), Halt>;
    fn end_step(&mut self, _: &mut State<'_>);
}

impl<O: WeightedOperator> Hosted for O {
    fn apply(
        &mut self,
        call: Call<'_>,
        state: &mut State<'_>,
        out: &mut Out,
    ) -> Result<Progress, Halt> {
        WeightedOperator::apply(self, call, state, out)
    }

    fn on_timer(&mut self, what: &[u8], state: &mut State<'_>, out: &mut Out) -> Result<(), Halt> {
        WeightedOperator::on_timer(self, what, state, out)
    }

    fn end_step(&mut self, state: &mut State<'_>) {
        WeightedOperator::end_step(self, state);
    }
}

#[derive(Clone)]
pub(super) struct Host<O> {
    name: String,
    operator: O,
    initial: Option<Initial>,
    /// Its index among the task's weighted operators.
    at: usize,
    stores: Vec<StoreId>,
    backlog: Backlog,
}

/// The initial key of an operator.
#[derive(Clone)]
struct Initial {
    key: Vec<u8>,
    /// `None` if each task calls the operator for it.
    route: Option<Vec<u8>>,
}

impl<O: WeightedOperator> Host<O> {
    pub(super) fn new(name: &str, operator: O, route: Option<Route>) -> Self {
        let initial = operator.initial_key().map(|key| {
            let route = (!operator.starts_in_each_task()).then(|| {
                let mut bytes = Vec::new();
                route.expect("a shuffle has placed the keys")(key, &mut bytes);
                bytes
            });
            Initial { key: key.to_vec(), route }
        });
        let backlog = Backlog::new(StoreId::UNOPENED);
        Self { name: name.to_owned(), operator, initial, at: 0, stores: Vec::new(), backlog }
    }
}

impl<O: WeightedOperator> Operator<Raw, Raw> for Host<O> {
    type Key = Raw;
    type Value = Raw;

    fn formats(&self, input: (Raw, Raw)) -> (Raw, Raw) {
        input
    }

    fn init(&mut self, task: &mut Resources) {
        let names = store_names::<O>(&self.name);
        self.stores = names.map(|name| task.state.open(&store_prefix(&name))).collect();
        self.at = task.open_paged(&self.name);
        task.open_failing();
        let unfinished = &mut task.paged.operators[self.at];
        unfinished.copies += 1;
        self.backlog.store = unfinished.store;
    }

    fn process<N: Processor<Raw, Raw>>(
        &mut self,
        _: Record<'_, Raw, Raw>,
        _: &mut Next<'_, N>,
        _: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        unreachable!("its inputs defer all records")
    }

    fn flush<N: Processor<Raw, Raw>>(
        &mut self,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        let node = next.node;
        let unfinished = &mut cx.task.paged.operators[self.at];
        unfinished.node = node.0;
        unfinished.flushed_copies = (unfinished.flushed_copies + 1) % unfinished.copies;
        if unfinished.flushed_copies > 0 {
            return Ok(());
        }
        let mut flush = Flush {
            operator: &mut self.operator,
            node,
            at: self.at,
            stores: &self.stores,
            backlog: &mut self.backlog,
            next: &mut *next.processor,
            out: Out { rows_max: cx.task.paged.page_rows, ..Out::default() },
            watermarks: Watermarks { newest: cx.task.time.upstream.0, complete_before: None },
            cx: TaskContext { origin: cx.origin, task: cx.task },
            budget: Budget::default(),
            has_emitted_left: false,
            initial: None,
        };
        let applied = flush.run(self.initial.as_ref());
        next.meter.join.add(flush.out.join);
        next.meter.records += applied.map_err(|halt| cx.halt(node, halt))? as u64;
        Ok(())
    }

    fn free_buffers(&mut self) {
        self.operator.free_buffers();
        self.backlog.free_buffers();
    }
}

/// The rows that are left, and the size and the work of the step at which the budget is used up.
#[derive(Default)]
struct Budget {
    rows: usize,
    bytes: usize,
    work: usize,
}

/// The work of one operator in one step.
struct Flush<'a> {
    operator: &'a mut dyn Hosted,
    node: ProcessorId,
    at: usize,
    stores: &'a [StoreId],
    backlog: &'a mut Backlog,
    next: &'a mut dyn Processor<Raw, Raw>,
    watermarks: Watermarks,
    cx: TaskContext<'a>,
    out: Out,
    budget: Budget,
    /// Emitted rows wait in the backlog. No call may overtake them.
    has_emitted_left: bool,
    /// The initial key, until it has had its call in this task.
    initial: Option<&'a [u8]>,
}

impl<'a> Flush<'a> {
    /// Returns the number of the step's changes.
    fn run(&mut self, initial: Option<&'a Initial>) -> Result<usize, Halt> {
        let Unfinished { queue, has_backlog, store, needs_start, .. } = *self.unfinished();
        self.initial = initial.filter(|it| needs_start && self.awaits(it)).map(|it| &it.key[..]);
        let queue = self.cx.task.deferred.take(queue);
        let state_bytes = self.cx.task.state.bytes();
        let mut later = self.cx.task.paged.operators.iter().filter(|it| it.node > self.node.0);
        let must_wait = later.any(|it| it.is_congested);
        self.has_emitted_left = has_backlog && self.cx.task.state.get(store, EMITTED).is_some();
        let changes = sum(&queue)?;
        if !must_wait && self.has_emitted_left {
            let row = self.cx.task.state.take(store, EMITTED).unwrap_or_default();
            let mut records = &row[..];
            self.out.timestamp = Timestamp(read_number(&mut records)?);
            self.pass_on(records)?;
        } else if !must_wait && !has_backlog {
            self.run_timers(!changes.is_empty())?;
        }
        self.renew_budget();
        for changes in changes.chunk_by(|one, next| one.key == next.key) {
            self.apply_new(changes, has_backlog)?;
        }
        if !must_wait && self.unfinished().has_backlog {
            self.resume()?;
        }
        if self.unfinished().has_backlog {
            let Resources { state, paged, .. } = &mut *self.cx.task;
            let own = &mut paged.operators[self.at];
            (own.has_backlog, own.is_congested) = self.backlog.measure(state, paged.page_rows);
        }
        self.start()?;
        self.with_state(|operator, state, _| operator.end_step(state));
        self.write_upserts()?;
        match self.cx.task.failures.state_bytes_max {
            Some(limit) if self.cx.task.state.bytes() > limit.max(state_bytes) => {
                Err(Halt::new(format_args!(
                    "its state has reached the limit of {limit} bytes; raise `state_limit`"
                )))
            }
            _ => Ok(changes.len()),
        }
    }

    fn unfinished(&mut self) -> &mut Unfinished {
        &mut self.cx.task.paged.operators[self.at]
    }

    fn step_bytes(&self) -> usize {
        self.cx.task.step_bytes() + self.out.upserts.added_bytes()
    }

    fn renew_budget(&mut self) {
        let task = &*self.cx.task;
        let bytes = 3 * task.paged.step_bytes;
        self.budget = Budget {
            // With the small pages of tests, a step has few of them.
            rows: task.paged.page_rows.saturating_pow(2),
            bytes: (self.step_bytes() + bytes).min(ENTRY_BYTES_MAX),
            work: task.step_work().saturating_add(bytes * WORK_PER_BYTE),
        };
    }

    fn can_call(&self) -> bool {
        let Resources { paged, slice, .. } = &*self.cx.task;
        // A whole budget can take seconds. A pause or a stop waits for only one page of it.
        let page = paged.page_rows;
        let unusable_rows = if slice.is_halted() { page.saturating_pow(2) - page } else { 0 };
        !self.has_emitted_left
            && self.budget.rows > unusable_rows
            && self.step_bytes() <= self.budget.bytes
            && self.cx.task.step_work() < self.budget.work
    }

    /// Applies the changes that one key has in this step, until a call pauses.
    fn apply_new(&mut self, mut rest: &[Change<'_>], had_backlog: bool) -> Result<(), Halt> {
        let key = rest[0].key;
        let mut must_wait = had_backlog && self.backlog.has_key(&self.cx.task.state, key);
        while !rest.is_empty() && !must_wait && self.can_call() {
            let changes = take_page(&mut rest, self.out.rows_max, PAGE_BYTES);
            let input = changes[0].input;
            let timestamp = latest(changes).unwrap_or_default();
            must_wait = !self.apply(Page { key, input, timestamp, changes, cursor: None })?;
        }
        self.unfinished().has_backlog |= !rest.is_empty();
        rest.iter().try_for_each(|change| self.backlog.add(&mut self.cx.task.state, change))
    }

    fn resume(&mut self) -> Result<(), Halt> {
        self.renew_budget();
        let mut rows = Vec::new();
        while self.can_call()
            && self.backlog.take(&mut self.cx.task.state, self.out.rows_max, &mut rows)?
        {
            let mut changes = Vec::new();
            self.apply(Page::read(&rows, &mut changes)?)?;
        }
        Ok(())
    }

    /// Whether this task has yet to call the operator for its initial key.
    fn awaits(&self, Initial { route, .. }: &Initial) -> bool {
        let Resources { state, placement, .. } = &*self.cx.task;
        let partition_of = |route: &[u8]| partition_of_key(route, placement.partitions.max(1)).0;
        route.as_deref().is_none_or(|route| partition_of(route) == placement.partition)
            && state.get(self.backlog.store, STARTED).is_none()
    }

    /// Calls the operator for its initial key, once all before it have finished.
    fn start(&mut self) -> Result<(), Halt> {
        if let Some(key) = self.initial {
            let Resources { state, paged, .. } = &mut *self.cx.task;
            let is_busy = |it: &Unfinished| {
                it.node <= self.node.0 && it.has_work(paged.now, it.node < self.node.0)
            };
            if !paged.are_inputs_read || paged.operators.iter().any(is_busy) {
                return Ok(());
            }
            state.put(self.backlog.store, STARTED, Some(b""));
            self.initial = None;
            let timestamp = paged.now;
            self.apply(Page { key, input: 0, timestamp, changes: &[], cursor: None })?;
        }
        self.unfinished().needs_start = false;
        Ok(())
    }

    /// Runs the timers that are due now, but not those that they set.
    fn run_timers(&mut self, has_changes: bool) -> Result<(), Halt> {
        let Unfinished { due: first, store, .. } = *self.unfinished();
        let now = self.cx.task.paged.now;
        if first > now {
            return Ok(());
        }
        self.renew_budget();
        self.watermarks.complete_before = Some(self.cx.task.complete_before(has_changes));
        let mut bytes = 0;
        let timers = self.backlog.timers(&self.cx.task.state, first).take_while(|(key, _)| {
            let has_room = bytes < PAGE_BYTES;
            bytes += key.len();
            has_room && due_of(key) <= now
        });
        for key in timers.map(|(key, _)| Key::from_slice(key)).collect::<Vec<_>>() {
            if self.can_call() && self.cx.task.state.take(store, &key).is_some() {
                self.call(now, |it, state, out| it.on_timer(timer_payload(&key), state, out))?;
            }
        }
        let first = self.unfinished().due;
        let next = self.backlog.timers(&self.cx.task.state, first).next().map(|it| due_of(it.0));
        self.unfinished().due = next.unwrap_or(Timestamp(i64::MAX));
        Ok(())
    }

    /// Returns whether the call is done. Otherwise it is in the backlog.
    fn apply(&mut self, page: Page<'_>) -> Result<bool, Halt> {
        let Page { key, input, timestamp, changes, cursor } = page;
        let call = Call { input: input.into(), key, changes: Changes(changes), cursor };
        match self.call(timestamp, |operator, state, out| operator.apply(call, state, out))? {
            Progress::Paused(cursor) if !planted("a cursor is not stored") => {
                self.backlog.pause(&mut self.cx.task.state, &page, &cursor);
                self.unfinished().has_backlog = true;
                Ok(false)
            }
            _ => Ok(true),
        }
    }

    fn with_state<T>(
        &mut self,
        work: impl FnOnce(&mut dyn Hosted, &mut State<'_>, &mut Out) -> T,
    ) -> T {
        let Resources { state: rows, paged, outputs, .. } = &mut *self.cx.task;
        let now = paged.now;
        let topics = &mut paged.topics;
        let unfinished = &mut paged.operators[self.at];
        let timers = (unfinished.store, &mut unfinished.due);
        let stores = self.stores;
        let watermarks = self.watermarks;
        let has_started = self.initial.is_none();
        let mut state =
            State { rows, stores, outputs, timers, now, watermarks, topics, has_started };
        work(&mut *self.operator, &mut state, &mut self.out)
    }

    /// Calls the operator with an empty page, and passes its results on.
    fn call<T>(
        &mut self,
        timestamp: Timestamp,
        work: impl FnOnce(&mut dyn Hosted, &mut State<'_>, &mut Out) -> Result<T, Halt>,
    ) -> Result<T, Halt> {
        self.out.rows = 0;
        self.out.bytes = 0;
        self.out.timestamp = timestamp;
        let result = self.with_state(work)?;
        self.budget.rows = self.budget.rows.saturating_sub(self.out.rows.max(1));
        self.budget.work = self.budget.work.saturating_sub(self.out.bytes);
        self.cx.task.begin_record();
        for (row, weight, reason) in std::mem::take(&mut self.out.failed) {
            let letter = RawRecord { timestamp, ..self.cx.origin.with(None, Some(&row)) };
            let done = self.cx.fail_row(self.node, &letter, weight, reason);
            self.end_record(done)?;
        }
        let emitted = std::mem::take(&mut self.out.emitted);
        self.pass_on(&emitted)?;
        self.out.emitted = emitted;
        self.out.emitted.clear();
        Ok(result)
    }

    /// Passes emitted rows to the next step. That can make much of each, so the last ones may have to wait.
    fn pass_on(&mut self, mut records: &[u8]) -> Result<(), Halt> {
        let timestamp = self.out.timestamp;
        let origin = self.cx.origin;
        // An ordinary page is passed on as a whole, so that the halves of an update stay together.
        let bytes_max = self.step_bytes() + 4 * PAGE_BYTES;
        let work_max = self.cx.task.step_work().saturating_add(WORK_PER_BYTE * PAGE_BYTES);
        while !records.is_empty()
            && self.step_bytes() <= bytes_max
            && self.cx.task.step_work() <= work_max
        {
            let value = take_record(&mut records)?;
            self.process(RawRecord { timestamp, ..origin.with(None, Some(value)) })?;
        }
        self.has_emitted_left = !records.is_empty();
        if self.has_emitted_left {
            let mut row = Vec::new();
            write_number(timestamp.0, &mut row);
            row.extend_from_slice(records);
            self.cx.task.state.put(self.backlog.store, EMITTED, Some(&row));
            self.unfinished().has_backlog = true;
        }
        Ok(())
    }

    /// Passes on the last upsert of each key.
    fn write_upserts(&mut self) -> Result<(), Halt> {
        self.cx.task.begin_record();
        let mut upserts = std::mem::take(&mut self.out.upserts);
        let mut keys: Vec<_> = upserts.records().map(|(key, _)| key).zip(0..).collect();
        keys.sort_unstable();
        let same = keys.chunk_by(|one, next| one.0 == next.0);
        let lasts: Vec<usize> = same.filter_map(|same| Some(same.last()?.1)).collect();
        lasts.into_iter().try_for_each(|at| self.process(upserts.record(at, self.cx.origin)))
    }

    fn process(&mut self, raw: RawRecord<'_>) -> Result<(), Halt> {
        let record = Record::new(Raw, Raw, raw).map_err(Halt::new)?;
        let done = self.next.process(record, &mut TaskContext { origin: raw, task: self.cx.task });
        self.end_record(done)
    }

    fn end_record(&mut self, done: Result<(), Fault>) -> Result<(), Halt> {
        self.cx.task.begin_record();
        done.map_err(|fault| {
            let reason = self.cx.task.failures.reason_of(fault.cause, &self.cx.origin);
            Halt::new(format_args!("a change has failed: {reason}"))
        })
    }
}
