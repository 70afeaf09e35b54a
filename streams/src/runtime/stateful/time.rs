//! Timers, watermarks, silent inputs, and the wait for global tables.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use vltava_protocol::ids::{Timestamp, TopicPartition};

use super::caught_up::CaughtUp;
use super::execution::Execution;
use super::writers::{Writers, is_unsure_of_writers};
use crate::bugs::{Bug, planted};
use crate::repartition::{Progress, WatermarkSchedule, is_weighted};
use crate::runtime::silence::{Silence, TICK};
use crate::runtime::waits::Cause;
use crate::state::changelog;
use crate::state::store::StoreId;
use crate::task::StreamTask;
use crate::task::clocks::NEVER;
use crate::topology::timing::Start;

/// How much time may pass without an entry, in milliseconds.
const TIME_UNWRITTEN_MS: i64 = 10_000;

/// Advances the time of a task, and sends its watermarks.
pub(super) struct Timekeeper {
    /// The source partitions of the tasks that write to its inputs.
    pub(super) writers: Writers,
    /// Set while the inputs are silent and a timer waits for time to pass.
    silence: Option<Silence>,
    watermarks: WatermarkSchedule,
    caught_up: CaughtUp,
    /// The task time in the last entry.
    written_time: Timestamp,
    /// All timers before this time have run, and that is committed.
    fired_before: Timestamp,
    /// When the task was activated.
    began: Timestamp,
}

impl Timekeeper {
    pub(super) fn new() -> Self {
        Self {
            writers: Writers::default(),
            silence: None,
            watermarks: WatermarkSchedule::new(),
            caught_up: CaughtUp::default(),
            written_time: Timestamp::NONE,
            fired_before: Timestamp::NONE,
            began: Timestamp::NONE,
        }
    }

    /// Continues with the time in the replayed state.
    pub(super) fn restore(&mut self, cx: &mut Execution) {
        cx.task.restore_time(match cx.pipeline.program().start() {
            Start::Beginning => NEVER,
            Start::End => cx.pipeline.access().now(),
            Start::Time(time) => time,
        });
        (self.written_time, self.fired_before) = (cx.task.time(), cx.task.fired_before());
        self.writers.update(cx);
        self.silence = None;
        self.watermarks = WatermarkSchedule::new();
        self.caught_up = CaughtUp::default();
        self.began = cx.pipeline.access().now();
    }

    /// Ends a silence, because the task has read records or watermarks of a stream.
    pub(super) fn on_read(&mut self, cx: &Execution, has_records: bool) {
        self.silence = None;
        // If all writers are idle, watermarks alone do not count: this task may have caused them.
        if has_records || !cx.task.are_writers_idle() {
            self.watermarks.on_read();
        }
    }

    /// Adds watermarks to the outputs of an entry, and notes its time.
    pub(super) fn on_entry(&mut self, cx: &mut Execution) {
        let partitions = cx.task.repartitions();
        let progress = cx.task.progress();
        let time = cx.task.fired_before();
        if cx.task.resources().hold().is_some() {
            // It is not idle while a worker has yet to respond, or pages are left.
            self.watermarks.on_read();
        }
        self.announce_filled_view(cx);
        let (to_all, progress) = self.watermarks.on_write(partitions, time, progress, cx.now);
        if to_all && partitions > 0 {
            self.caught_up.advance(cx);
        }
        let progress = Progress { has_caught_up: self.caught_up.is_reached, ..progress };
        if cx.task.write_watermarks(to_all, &progress) && !to_all {
            self.watermarks.on_some();
        }
        self.written_time = cx.task.time();
    }

    /// Makes watermarks due when the task of a view has just caught up, and returns whether it has. The next
    /// groups wait for that, and no other watermark follows while a transaction is open in a source.
    fn announce_filled_view(&mut self, cx: &mut Execution) -> bool {
        let is_view = cx.pipeline.program().view.is_some();
        if !is_view || self.caught_up.is_reached || cx.task.repartitions() == 0 {
            return false;
        }
        self.caught_up.advance(cx);
        if self.caught_up.is_reached {
            self.watermarks.make_due();
        }
        self.caught_up.is_reached
    }

    pub(super) fn on_committed(&mut self, fired_before: Timestamp) {
        self.fired_before = fired_before;
    }

    /// Runs due timers, and advances time while the inputs are silent. Returns whether there may be more to
    /// do now, and when to call it again. A node without contact to a leader does not know whether an input
    /// is silent.
    pub(super) fn pass(&mut self, cx: &mut Execution, has_read: bool) -> (bool, Option<Instant>) {
        if has_read || cx.task.is_turn_over() {
            self.wake(cx);
            return (true, None);
        }
        let next_idle = cx.update_clocks();
        let (has_more, next) = self.run_timers(cx);
        let has_pages = self.wake(cx);
        cx.has_changes |= self.announce_filled_view(cx);
        let paged = &cx.task.resources().paged;
        // The wall clock can jump.
        let left_ms = paged.next_due().map(|due| due.0.saturating_sub(paged.now.0).clamp(0, 1000));
        let next_timer = left_ms.map(|ms| cx.now + Duration::from_millis(ms.unsigned_abs()));
        (has_more || has_pages, [next, next_idle, next_timer].into_iter().flatten().min())
    }

    /// Requests an entry if a weighted operator has work without new records, and returns whether one has.
    fn wake(&self, cx: &mut Execution) -> bool {
        if cx.task.resources().paged.awaits_end() {
            let mut inputs = cx.inputs.statuses().filter(|it| is_weighted(it.tp.topic.as_str()));
            let are_read = inputs.all(|it| cx.task.have_writers_passed(&it.tp, self.began));
            cx.task.resources_mut().paged.are_inputs_read = are_read;
        }
        let has_work = cx.task.wake();
        cx.has_changes |= has_work;
        has_work
    }

    fn run_timers(&mut self, cx: &mut Execution) -> (bool, Option<Instant>) {
        self.writers.update(cx);
        let has_fired = cx.task.noted(&mut cx.notes, StreamTask::fire);
        cx.has_changes |= has_fired;
        if has_fired {
            cx.pipeline.collect(&mut cx.task, Duration::ZERO);
        }
        if let Some(stop) = cx.task.stopped() {
            cx.stop(&stop.to_string());
            return (false, None);
        }
        if has_fired {
            return (true, None);
        }
        let now = cx.now;
        let is_silent = cx.inputs.are_silent(&cx.task);
        let are_writers_idle = cx.task.are_writers_idle();
        self.silence
            .take_if(|it| !are_writers_idle || it.is_interrupted(is_silent == Some(true), now));
        if is_silent != Some(true) || !are_writers_idle {
            // No waker is called when the contact to the leader returns.
            let is_unsure = is_silent != Some(true) || is_unsure_of_writers(cx);
            return (false, is_unsure.then(|| now + TICK));
        }
        // The entry with the next response has a watermark.
        let readers = if cx.task.resources().hold().is_some() { 0 } else { cx.task.repartitions() };
        let next_watermark = self.watermarks.on_silence(readers, &cx.task.progress(), now);
        if next_watermark.is_some_and(|next| next <= now) {
            cx.has_changes = true;
            return (true, None);
        }
        let Some(due) = cx.task.next_due() else {
            self.silence = None;
            return (false, next_watermark);
        };
        let silence = self.silence.get_or_insert_with(|| Silence::new(cx.task.time(), now));
        let mut clock = silence.time(now);
        if planted(Bug::WallClock) {
            clock = cx.pipeline.access().now();
        }
        // Records that the writers still emit come first, and their clocks may be behind this one.
        let time = clock.min(cx.task.time_max());
        cx.task.pass_time(time);
        if due <= time {
            return (true, None);
        }
        let left_ms = due.0.saturating_sub(clock.0);
        let left_ms = if left_ms > 0 { left_ms } else { TICK.as_millis() as i64 };
        let unwritten = time.0.saturating_sub(self.written_time.0);
        cx.has_changes |= unwritten > TIME_UNWRITTEN_MS && unwritten > left_ms / 4;
        let next = silence.next_check(left_ms.unsigned_abs());
        (false, Some(next_watermark.map_or(next, |watermark| watermark.min(next))))
    }

    /// The writer that holds back a timer, or the table for which the other inputs wait.
    pub(super) fn slowest_writer(&self, cx: &mut Execution) -> Option<Cause> {
        if !cx.inputs.awaits_tables() {
            cx.task.next_due()?;
            return self.writers.slowest(cx, |_| true);
        }
        let unread = cx.inputs.tables().filter(|it| !cx.task.have_writers_passed(it, self.began));
        let unread: Vec<_> = unread.cloned().collect();
        self.writers.slowest(cx, |input| unread.contains(input))
    }

    pub(super) fn fired_before(&self) -> Timestamp {
        self.fired_before
    }

    /// Whether the global tables have been read as far as they were at activation. Records that are joined
    /// with them wait until then. Tables that depend on each other have no writers here, and do not wait.
    pub(super) fn are_tables_read(&self, cx: &mut Execution) -> bool {
        let known = cx.task.state().get(StoreId::TASK, changelog::TABLES_READ);
        let known = known.and_then(|row| serde_json::from_slice::<BTreeSet<String>>(row).ok());
        let mut known = known.unwrap_or_default();
        let missing = |table: &&TopicPartition| !known.contains(table.topic.as_str());
        let missing: Vec<_> = cx.inputs.tables().filter(missing).cloned().collect();
        if missing.is_empty() {
            return true;
        }
        if cx.task.resources().has_unfinished()
            || missing.iter().any(|table| !cx.task.have_writers_passed(table, self.began))
        {
            return false;
        }
        known.extend(missing.iter().map(|table| table.topic.to_string()));
        let row = serde_json::to_vec(&known).expect("they are texts");
        cx.task.state().put(StoreId::TASK, changelog::TABLES_READ, Some(&row));
        // The row needs an entry even if no record follows.
        cx.has_changes |= !planted(Bug::TablesReadNotWritten);
        true
    }
}
