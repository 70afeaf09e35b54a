//! The inputs of a task with a changelog: one partition of each of its topics, merged by timestamp.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::task::Waker;
use std::time::Instant;

use bytes::{Buf, Bytes};
use vltava_protocol::ids::{
    LeaderEpoch, OFFSETS_SKIPPED, Offset, Timestamp, TopicName, TopicPartition,
};
use vltava_protocol::record::batch::{BatchHeader, split_batches};
use vltava_protocol::record::plain::lost_offsets;

use crate::bugs::{Bug, planted};
use crate::log_access::remote::{Continuity, Fetched};
use crate::log_access::{DOWNLOADING, Position, Role, View, Watch};
use crate::permits::Permits;
use crate::repartition::{is_repartition, is_weighted};
use crate::runtime::reader::{ReadContext, Reader, Response};
use crate::runtime::shared::Shared;
use crate::runtime::stamp::Stamp;
use crate::runtime::table_repair::TableRepair;
use crate::runtime::task_status::{Location, TaskStatus};
use crate::runtime::waits::{Cause, WaitReason};
use crate::state::changelog::{STEP_BYTES_MAX, name_of};
use crate::task::StreamTask;
use crate::topology::limits::OnDeleted;
use crate::topology::{Program, SourceTable};

/// The input partitions of a task with a changelog, and the batches that were read ahead.
pub(crate) struct Inputs {
    all: Vec<Input>,
    cx: ReadContext,
    /// At the last read, the other inputs had to wait for the global tables.
    awaits_tables: bool,
    /// Weighted inputs take turns. This one was fed last.
    last_fed: usize,
    /// The size of the batches that could be processed after the last read.
    backlog_bytes: usize,
}

struct Input {
    status: Arc<TaskStatus>,
    reader: Reader,
    /// Finds the end of the partition for its lag, also while the task does not read.
    probe: Reader,
    /// The turn of its last read, and whether that has failed.
    read_at: Option<(Instant, bool)>,
    /// It contains a table that other tasks write, and that must be complete before the first join.
    is_table: bool,
    /// Its records come before those of the other inputs, whatever their timestamps.
    is_first: bool,
    /// Of records with equal timestamps, the one with the lowest rank comes first.
    rank: usize,
    /// Batches that were read but not processed, and the timestamp of the next record.
    ahead: VecDeque<Bytes>,
    next: Timestamp,
    /// The tables that are filled from it.
    tables: Vec<SourceTable>,
    /// How many other chains read it. Of these, only weighted tables can repair missed tombstones.
    others: usize,
    /// Its end at the last read, unless that may be out of date.
    end: Option<Offset>,
    /// No tombstone that was removed before this offset matters to the task's state.
    dropped: Offset,
    /// The same for the current generation of its weighted tables.
    dropped_in_generation: Offset,
    repair: Option<TableRepair>,
    on_deleted: Option<OnDeleted>,
}

/// Why nothing can be read.
pub(crate) enum Unreadable {
    /// Temporary: retry soon.
    Now,
    /// Records that the task needs are lost, unless the leader that reports it has been deposed.
    Lost(String),
}

impl Inputs {
    /// The inputs of a task, in the task's order.
    pub(crate) fn new(statuses: Vec<Arc<TaskStatus>>, program: &Program) -> Self {
        let input = |status: Arc<TaskStatus>| {
            let topic = &status.tp.topic;
            let is_first = program.is_read_first(topic);
            let rank = program.rank(topic);
            let is_table = program.is_broadcast(topic) || is_first && is_repartition(topic);
            let ahead = VecDeque::new();
            let next = Timestamp::NONE;
            let tables = program.tables_of(topic);
            let dropped = Offset::ZERO;
            let others = program.source_count(topic) - tables.len();
            let [reader, probe] = [(); 2].map(|()| Reader::new(status.access().clone()));
            let (read_at, repair) = (None, None);
            Input {
                status,
                reader,
                probe,
                read_at,
                is_table,
                is_first,
                rank,
                ahead,
                next,
                tables,
                others,
                end: None,
                dropped,
                dropped_in_generation: dropped,
                repair,
                on_deleted: program.on_deleted.clone(),
            }
        };
        let all = statuses.into_iter().map(input).collect();
        let cx = ReadContext { now: Instant::now(), waker: Waker::noop().clone() };
        Self { all, cx, awaits_tables: false, last_fed: 0, backlog_bytes: 0 }
    }

    /// Call this at the start of each turn.
    pub(crate) fn begin_turn(&mut self, now: Instant, waker: &Waker) {
        self.cx.now = now;
        self.cx.waker.clone_from(waker);
    }

    pub(crate) fn context(&self) -> &ReadContext {
        &self.cx
    }

    /// The inputs with global tables.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &TopicPartition> {
        self.all.iter().filter(|input| input.is_table).map(|input| &input.status.tp)
    }

    /// A new task with these inputs.
    pub(crate) fn task(&self, pipeline: &Shared) -> StreamTask {
        let topics = self.statuses().map(|status| (status.tp.topic.clone(), Offset::ZERO));
        let topics: Vec<_> = topics.collect();
        let first = &self.first().tp;
        let mut task = pipeline.program().task(first.partition, &topics);
        // User topics may have grown since. The records in repartition topics stay where they are.
        let partitions = fewest_partitions(pipeline, topics.iter().map(|(topic, _)| topic));
        task.set_place(first.partition, partitions.unwrap_or(0));
        task.set_step_bytes_max(STEP_BYTES_MAX);
        task.permits = Permits::new(pipeline.access().capacity());
        task.enable_search_threads();
        self.count_writers(pipeline, &mut task);
        task
    }

    /// Counts the tasks that write to each input, which can grow.
    pub(crate) fn count_writers(&self, pipeline: &Shared, task: &mut StreamTask) {
        let topics = self.statuses().map(|status| &status.tp.topic).enumerate();
        for (at, topic) in topics.filter(|(_, topic)| is_repartition(topic)) {
            task.set_writers(at, writer_count(pipeline, topic));
        }
    }

    pub(crate) fn statuses(&self) -> impl Iterator<Item = &Arc<TaskStatus>> {
        self.all.iter().map(|input| &input.status)
    }

    /// The input after which the task is named.
    pub(crate) fn first(&self) -> &Arc<TaskStatus> {
        &self.all[0].status
    }

    pub(crate) fn watch(&self, stamp: &Arc<Stamp>) -> Vec<Watch> {
        self.statuses().map(|status| status.access().watch(stamp.clone().into())).collect()
    }

    /// Drops what was read ahead, and what was known about the task's state.
    pub(crate) fn forget(&mut self) {
        self.backlog_bytes = 0;
        for input in &mut self.all {
            input.ahead.clear();
            input.reader.cancel();
            input.probe.cancel();
            input.dropped_in_generation = Offset::ZERO;
            input.dropped = Offset::ZERO;
            input.repair = None;
            input.end = None;
        }
    }

    /// Continues a [`TableRepair`]. Returns whether there was one; then nothing may be read in this turn.
    pub(crate) fn repair_tables(&mut self, task: &mut StreamTask) -> Result<bool, Unreadable> {
        for Input { status, reader, read_at, repair, .. } in &mut self.all {
            let Some(running) = repair else { continue };
            if task.permits.is_waiting() {
                return Err(Unreadable::Now);
            }
            let is_complete = running.advance(&status.tp, reader, &self.cx, task);
            *read_at = Some((self.cx.now, is_complete.is_none()));
            if is_complete.ok_or(Unreadable::Now)? {
                *repair = None;
            }
            return Ok(true);
        }
        Ok(false)
    }

    /// The end of an input, if this node is in contact with its leader.
    pub(crate) fn current_end(&self, input: usize) -> Option<Offset> {
        let view = self.all[input].reader.view();
        view.is_current().then_some(view.high_watermark)
    }

    /// The offsets that an input has had at some time since the task was activated. A leader on another node
    /// reports them with each response, also while there is more to read.
    pub(crate) fn reported_view(&self, input: usize) -> Option<View> {
        let reader = &self.all[input].reader;
        let reported = reader.response().and_then(Result::ok).map(|response| response.view);
        Some(reader.view()).filter(|view| view.is_in_sync).or(reported)
    }

    /// `None` if there is more to read here; otherwise whether this node is in contact with the leaders.
    pub(crate) fn are_silent(&self, task: &StreamTask) -> Option<bool> {
        let mut is_all = true;
        for (at, input) in self.all.iter().enumerate() {
            let view = input.reader.view();
            if task.position(at) < view.high_watermark {
                return None;
            }
            is_all &= view.is_current() || planted(Bug::SilenceOfFollower);
        }
        Some(is_all)
    }

    /// Reads ahead for the inputs without buffered records; only global tables until these have been read.
    /// Returns whether there is anything to process.
    pub(crate) fn read(
        &mut self,
        task: &mut StreamTask,
        pipeline: &str,
        bytes_max: usize,
        are_tables_read: bool,
        is_step_open: bool,
    ) -> Result<bool, Unreadable> {
        self.awaits_tables = !are_tables_read;
        let count = self.all.len();
        // A table that comes first is read last, so that it is at least as new as the other inputs.
        for (is_first, at) in
            [false, true].into_iter().flat_map(|it| (0..count).map(move |at| (it, at)))
        {
            let input = &mut self.all[at];
            let is_due = input.is_first == is_first
                && (input.is_table || are_tables_read || input.is_weighted());
            if is_due && input.ahead.is_empty() {
                let read = input.read(at, task, pipeline, bytes_max, is_step_open, &self.cx);
                input.read_at = Some((self.cx.now, read.is_err()));
                read?;
            }
        }
        let must_wait = self.lacks_contact();
        let ready = self.all.iter().filter(|it| it.is_weighted() || !must_wait);
        let mut batches = ready.flat_map(|input| &input.ahead);
        self.backlog_bytes = batches.clone().map(Bytes::len).sum();
        Ok(batches.next().is_some())
    }

    pub(crate) fn backlog_bytes(&self) -> usize {
        self.backlog_bytes
    }

    /// Whether the inputs that are merged by timestamp must wait for the leader of another one.
    fn lacks_contact(&self) -> bool {
        self.all.iter().any(|it| (it.is_table || !self.awaits_tables) && it.is_out_of_contact())
    }

    /// Feeds the weighted inputs, whose order does not matter. Returns whether the others may follow.
    fn feed_weighted(&mut self, task: &mut StreamTask) -> bool {
        if !self.all.iter().any(Input::is_weighted) {
            return true;
        }
        let count = self.all.len();
        let first = self.last_fed + 1;
        for at in (first..first + count).map(|at| at % count) {
            let input = &mut self.all[at];
            while input.is_weighted()
                && let Some(batches) = input.ahead.front_mut()
            {
                self.last_fed = at;
                if task.feed_until(at, batches, Timestamp(i64::MAX)).is_some() {
                    drop_processed(batches, task.position(at));
                    return false;
                }
                input.ahead.pop_front();
            }
        }
        !self.lacks_contact()
    }

    /// Whether the other inputs wait until the global tables have been read.
    pub(crate) fn awaits_tables(&self) -> bool {
        self.awaits_tables
    }

    /// Finds the ends of the inputs of an active task, for its lag. Returns when the task must read again,
    /// even if it is not woken.
    pub(crate) fn observe(&mut self) -> Option<Instant> {
        self.all.iter_mut().for_each(|input| input.observe(&self.cx));
        let readers = self.all.iter().flat_map(|input| [&input.reader, &input.probe]);
        readers.filter_map(|reader| reader.due(self.cx.now)).min()
    }

    /// Why the task has got no records from an input in this turn, unless there are none.
    pub(crate) fn cause(&self, at: usize, task: &StreamTask) -> Option<Cause> {
        let Input { status, reader, read_at, ahead, .. } = &self.all[at];
        let (_, has_failed) =
            read_at.filter(|(turn, _)| *turn == self.cx.now && ahead.is_empty())?;
        let reason = reader.error().map(WaitReason::from);
        match reason.or(has_failed.then_some(WaitReason::Unreadable)) {
            Some(reason) => Some(Cause::new(reason, &status.tp, task.position(at).0)),
            None => Cause::transaction(&status.tp, &reader.view(), task.position(at)),
        }
    }

    /// Feeds the task, oldest records first, until its turn is over, an input must be read again, or a
    /// schema fetched.
    pub(crate) fn feed(&mut self, task: &mut StreamTask) {
        if !self.feed_weighted(task) {
            return;
        }
        while task.stopped().is_none()
            && !task.is_full()
            && !task.is_turn_over()
            && !task.permits.is_waiting()
            && task.resources().schemas.wanted().is_none()
        {
            let waiting = self.all.iter().enumerate().filter(|(_, input)| !input.ahead.is_empty());
            let place =
                |(at, input): (usize, &Input)| (!input.is_first, input.next, input.rank, at);
            let waiting = waiting.map(place);
            let Some((is_merged, _, rank, at)) = waiting.clone().min() else { return };
            let other = waiting.filter(|other| other.0 == is_merged && other.3 != at).min();
            // Of two records with equal timestamps, the one with the lower rank comes first.
            let until = other.map_or(i64::MAX, |(_, next, other_rank, other)| {
                next.0.saturating_sub(i64::from((rank, at) > (other_rank, other)))
            });
            let input = &mut self.all[at];
            let Some(batches) = input.ahead.front_mut() else { return };
            if let Some(next) = task.feed_until(at, batches, Timestamp(until)) {
                input.next = next;
                drop_processed(batches, task.position(at));
                continue;
            }
            input.ahead.pop_front();
            input.peek_timestamp();
            let view = input.reader.view();
            let has_more = task.position(at) < view.high_watermark || input.is_out_of_contact();
            if input.ahead.is_empty() && has_more {
                return;
            }
        }
    }
}

/// Removes the batches before `position`, except the last one. Inputs can alternate after each record, and
/// would otherwise skip these batches every time.
fn drop_processed(batches: &mut Bytes, position: Offset) {
    while let Ok(header) = BatchHeader::parse(batches)
        && header.end_offset() <= position
        && header.size() < batches.len()
    {
        batches.advance(header.size());
    }
}

/// Removes the batches of the epochs after `epoch`. Returns whether there were any.
fn drop_newer(batches: &mut Vec<Bytes>, epoch: LeaderEpoch) -> bool {
    for (at, part) in batches.iter_mut().enumerate() {
        let mut bytes = 0;
        while let Some(Ok(header)) = part.get(bytes..).map(BatchHeader::parse) {
            if header.leader_epoch > epoch {
                part.truncate(bytes);
                batches.truncate(at + usize::from(bytes > 0));
                return true;
            }
            bytes += header.size();
        }
    }
    false
}

/// The number of tasks whose watermarks the readers of a repartition topic wait for, which is 0 in a loop. A
/// task without a changelog does not run, so it does not count.
pub(crate) fn writer_count(pipeline: &Shared, topic: &TopicName) -> i32 {
    let program = pipeline.program();
    let from = program.written_from(topic).filter(|_| !program.waits_for_itself(topic));
    let read = from.map_or(&[][..], |from| program.read_with(&from));
    let log = read.first().map(|first| name_of(&program.namespace, first));
    let logs = log.and_then(|log| pipeline.access().topic(&log)).map_or(0, |it| it.partitions);
    // A topic may have been created again with fewer partitions, while the old changelogs still exist.
    fewest_partitions(pipeline, read.iter()).map_or(logs, |partitions| partitions.min(logs))
}

/// The smallest number of partitions among these topics, if any of them exists.
fn fewest_partitions<'t>(
    pipeline: &Shared,
    topics: impl Iterator<Item = &'t TopicName>,
) -> Option<i32> {
    let known = topics.filter_map(|topic| pipeline.access().topic(topic));
    known.map(|topic| topic.partitions).min()
}

impl Input {
    fn is_weighted(&self) -> bool {
        is_weighted(self.status.tp.topic.as_str())
    }

    /// Whether nothing is read ahead, and the leader has not confirmed that there is nothing else. Then
    /// records may still arrive that are older than those of the other inputs.
    fn is_out_of_contact(&self) -> bool {
        let is_ignored = planted(Bug::InputWithoutContactIgnored);
        self.ahead.is_empty() && !self.reader.view().is_current() && !is_ignored
    }

    fn observe(&mut self, cx: &ReadContext) {
        if self.probe.local_view(cx).is_some() {
            return self.status.set_location(Location::Local);
        }
        self.probe.sample(self.status.committable_offset(), cx);
        let probed = self.probe.response();
        let read = self.reader.response().and_then(Result::ok);
        // A probe may be a second old, and the last read much older if the task is paused.
        let is_reading = self.read_at.is_some_and(|(turn, _)| turn == cx.now);
        let response = match (probed.and_then(Result::ok), read) {
            (Some(probed), Some(read)) if read.view.end() > probed.view.end() => {
                Some(Response { view: read.view, ..probed })
            }
            (probed, read) => probed.or(read.filter(|_| is_reading)),
        };
        self.status.set_location(Location::Remote(response));
    }

    fn read(
        &mut self,
        at: usize,
        task: &mut StreamTask,
        pipeline: &str,
        bytes_max: usize,
        is_step_open: bool,
        cx: &ReadContext,
    ) -> Result<(), Unreadable> {
        // The last read may have reached the end, although the partition is never idle.
        if let Some(end) = self.end.take() {
            task.complete_generation(at, end);
        }
        if task.needs_generation(at) {
            if is_step_open {
                return Err(Unreadable::Now);
            }
            tracing::warn!(
                pipeline, source = %self.status.tp,
                "reading the table again; if this repeats, raise its `delete.retention.ms`"
            );
            task.begin_generation(at);
        }
        let (source, position) = (&self.status.tp, task.read_up_to(at));
        let fetched = self.reader.read(position, bytes_max, cx).map_err(|code| {
            if code != DOWNLOADING {
                tracing::warn!(pipeline, %source, ?code, "cannot read the input partition");
            }
            Unreadable::Now
        })?;
        let Some(Fetched { view, mut batches, continuity, .. }) = fetched else { return Ok(()) };
        let View { log_start_offset, tombstones_dropped: dropped, high_watermark, .. } = view;
        let has_gap = position.offset < log_start_offset;
        if self.is_weighted() && (has_gap || matches!(continuity, Continuity::LostFrom(_))) {
            return Err(Unreadable::Lost(format!(
                "{source} has lost changes of a table; replace the pipeline with `REBUILD`, or the \
                 materialized view with `CREATE OR REPLACE`"
            )));
        }
        let unread = task.first_unread(at);
        if unread < log_start_offset {
            self.skip_deleted(pipeline, unread..log_start_offset)?;
        }
        if has_gap {
            task.skip_to(at, log_start_offset);
            return self.read(at, task, pipeline, bytes_max, is_step_open, cx);
        }
        if position.offset == log_start_offset && position.leader_epoch == LeaderEpoch::NONE {
            // The task has read nothing, so it has no rows for those tombstones to delete.
            self.dropped_in_generation = dropped;
            if unread <= log_start_offset {
                self.dropped = dropped;
            }
        }
        // A lost end starts a generation too, so it is handled first.
        let is_whole = continuity == Continuity::Whole;
        if is_whole && self.find_loss(at, task, pipeline, &view, &mut batches, is_step_open)? {
            return self.read(at, task, pipeline, bytes_max, is_step_open, cx);
        }
        if is_whole && position.offset.max(self.dropped_in_generation) < dropped {
            self.dropped_in_generation = dropped;
            if task.on_missed_tombstones(at) {
                return self.read(at, task, pipeline, bytes_max, is_step_open, cx);
            }
        }
        let from = unread.max(self.dropped);
        let has_missed = !batches.is_empty() && from < dropped;
        if has_missed && !planted(Bug::TableKeptOverDropped) {
            tracing::warn!(
                pipeline, %source, %from, to = %dropped,
                "compaction removed tombstones before they were read: tables of this topic drop \
                 those keys, other state does not"
            );
            if self.others > task.table_count(at) {
                // The log does not know how many of these offsets had tombstones, so this is an upper bound.
                self.status.deleted_unread.add(from, dropped);
            }
            self.dropped = dropped;
            if !self.tables.is_empty() {
                self.repair = Some(TableRepair::new(self.tables.clone(), dropped));
                return Err(Unreadable::Now);
            }
        }
        match continuity {
            Continuity::Whole => {
                self.end = view.is_in_sync.then_some(high_watermark.max(task.furthest(at).offset));
                if self.end.is_some_and(|end| task.complete_generation(at, end)) {
                    // Another generation may have to follow.
                    cx.waker.wake_by_ref();
                }
                // Compaction never removes the last record.
                task.report_removed(
                    at,
                    log_start_offset,
                    dropped.min(Offset(high_watermark.0 - 1)),
                );
                if let Some(lost) = lost_offsets(&batches) {
                    self.status.on_deleted_unread(pipeline, lost.start, lost.end);
                }
                self.ahead.extend(batches);
                self.peek_timestamp();
                Ok(())
            }
            // An entry has the results of the records between two positions, so the step is written first.
            Continuity::LostFrom(_) if is_step_open => Err(Unreadable::Now),
            Continuity::LostFrom(offset) => {
                self.status.on_lost_end(pipeline, offset, position.offset);
                task.on_truncated(at, Position { offset, ..position });
                self.read(at, task, pipeline, bytes_max, is_step_open, cx)
            }
            Continuity::Behind => Err(Unreadable::Now),
            Continuity::Beyond => Err(Unreadable::Lost(format!(
                "its position {} is beyond the end {high_watermark} of {source}",
                position.offset
            ))),
        }
    }

    /// Reports that the task skips these offsets, which were deleted, unless its program stops there.
    fn skip_deleted(&self, pipeline: &str, unread: Range<Offset>) -> Result<(), Unreadable> {
        let on_deleted = self.on_deleted.as_ref();
        if let Some(reason) = on_deleted.and_then(|it| it(&self.status.tp, unread.clone())) {
            return Err(Unreadable::Lost(reason));
        }
        self.status.on_deleted_unread(pipeline, unread.start, unread.end);
        Ok(())
    }

    /// Reports a loss that the continuity of the position does not show, and keeps a table from reading past
    /// it. Returns whether it has moved the task.
    ///
    /// During a generation, it drops the batches that are newer than the records that the task has yet to
    /// read again.
    fn find_loss(
        &self,
        at: usize,
        task: &mut StreamTask,
        pipeline: &str,
        view: &View,
        batches: &mut Vec<Bytes>,
        is_step_open: bool,
    ) -> Result<bool, Unreadable> {
        let position = task.position(at);
        let furthest = task.furthest(at);
        let is_table = task.table_count(at) > 0;
        if furthest.leader_epoch == LeaderEpoch::NONE || self.is_weighted() {
            return Ok(false);
        }
        if let Some(batch) = furthest.batch_after_loss(batches, view.log_start_offset) {
            if is_table && is_step_open {
                return Err(Unreadable::Now);
            }
            let offset = batch.base_offset.max(view.log_start_offset);
            // Otherwise compaction has merged it with other batches, and the position may be before the loss.
            let is_skip = batch.end_offset() - batch.base_offset == OFFSETS_SKIPPED;
            if batch.record_count == 0 && is_skip && offset < furthest.offset {
                self.status.on_lost_end(pipeline, offset, furthest.offset);
            }
            if is_table {
                let end = Position { offset, leader_epoch: batch.leader_epoch };
                task.repeat_tables(at, end, task.first_unread(at));
            }
            return Ok(is_table);
        }
        if position >= furthest.offset {
            return Ok(false);
        }
        // A leader of a later epoch has everything that was committed before.
        let is_at_end = view.role == Role::Leader
            && view.leader_epoch > furthest.leader_epoch
            && view.high_watermark <= position;
        let has_newer = drop_newer(batches, furthest.leader_epoch);
        if !(is_at_end || has_newer && batches.is_empty()) {
            return Ok(false);
        }
        if is_step_open {
            return Err(Unreadable::Now);
        }
        // The next read shows whether the records in between were lost, or removed by compaction.
        task.go_to(at, furthest);
        Ok(true)
    }

    /// Sets the approximate timestamp of the next record. The task returns the exact one when it stops there.
    fn peek_timestamp(&mut self) {
        let first = self.ahead.front().and_then(|batches| split_batches(batches).next()?.ok());
        let first: Option<BatchHeader> = first.map(|(header, _)| header);
        self.next = first.map_or(Timestamp::NONE, |header| header.base_timestamp);
    }
}
