//! Runs one task without a changelog: reads, processes, appends, and tracks the committable offset. See
//! [`Topology::at_least_once`](crate::Topology::at_least_once).
//!
//! ```text
//! source ──read──> task ──outputs──> unsent ──append──> in flight ──committed──> committable offset
//! ```
//!
//! `unsent` holds the batches that no leader has accepted yet. While there are any, the task reads nothing.
//! `in_flight` holds appended but uncommitted batches, in order, and input positions between them: when a
//! position reaches the front, all outputs of the records before it are committed.
//!
//! A rejected batch stays in `unsent`. If a leader rejects one later, or is deposed before it has committed
//! one, all batches in flight to its partition return to `unsent` and are appended again, in order. So
//! outputs may appear twice, but none is lost: at least once.
//!
//! Every node that runs the pipeline has a task for each partition. Only the one on the partition's leader is
//! active. After a leader change, the new leader's task continues at the committed offsets.
//!
//! When another version of the program creates a changelog, the task runs on the leader of that. So this job
//! stops reading, and ends when its offset is committed.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use vltava_protocol::ids::{LeaderEpoch, Timestamp, TopicPartition};
use vltava_protocol::record::plain::lost_offsets;

use crate::bugs::{Bug, planted};
use crate::crash_notes::TaskNotes;
use crate::log_access::remote::ReadError;
use crate::log_access::truncation::{Continuity, epoch_of};
use crate::log_access::{
    AppendError, Committed, DOWNLOADING, PartitionAccess, Pending, Position, Role, Watch,
};
use crate::runtime::output_topics::OutputTopics;
use crate::runtime::schemas::SchemaFetcher;
use crate::runtime::shared::Shared;
use crate::runtime::stamp::Stamp;
use crate::runtime::store_request::{PendingRequest, StoreReply, StoreRequest};
use crate::runtime::task_status::TaskStatus;
use crate::runtime::waits::{Cause, WaitReason, WaitSchedule};
use crate::runtime::{Job, Pause, RETRY, TaskBudget, Turn};
use crate::state::output::OutputBatch;
use crate::task::StreamTask;
use crate::task::slice::TurnLimit;

/// The only input. Tasks with several inputs have state, and run in [`stateful`](super::stateful).
const INPUT: usize = 0;
/// A stateless task has no timers, so all of them have run.
const NO_TIMERS: Timestamp = Timestamp(i64::MAX);

/// The job that runs a task without a changelog.
pub(crate) struct TaskExecutor {
    pipeline: Arc<Shared>,
    status: Arc<TaskStatus>,
    task: StreamTask,
    /// Crash notes, by input.
    notes: Vec<TaskNotes>,
    budget: TaskBudget,
    source: Arc<dyn PartitionAccess>,
    watch: Option<(Arc<Stamp>, Watch)>,
    /// When it was woken for records that it has not read yet.
    woken: Option<Instant>,
    /// When it was woken for the records that it read last, or when it started to read them.
    since: Instant,
    sinks: HashMap<TopicPartition, Arc<dyn PartitionAccess>>,
    unsent: VecDeque<OutputBatch>,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    /// The last position in `in_flight`.
    queued: Position,
    topics: OutputTopics,
    schemas: SchemaFetcher,
    /// The last change of the node's topics for which it has renewed its watch. After a change, there may be
    /// another replica here.
    watched: u64,
    /// The leader epoch in which this node leads the source and runs the task.
    leader_epoch: Option<LeaderEpoch>,
    /// The request for the committed offset, while the group's coordinator has not responded.
    asked: Option<Committed>,
    /// The task has a changelog now.
    is_replaced: bool,
    /// Why its last read has failed.
    read_error: Option<ReadError>,
    wait_schedule: WaitSchedule,
    /// Set while it is throttled, because the pipeline has reached its limit of CPU time.
    throttled_until: Option<Instant>,
    turn_limit: TurnLimit,
    /// The size of the batches that it has read in its last turn.
    backlog_bytes: usize,
}

enum InFlight {
    Batch(Sent),
    Position(Position),
}

/// An appended batch.
struct Sent {
    batch: OutputBatch,
    ticket: Pending<AppendError>,
    /// See [`TaskExecutor::since`].
    since: Instant,
}

impl TaskExecutor {
    pub(crate) fn new(pipeline: Arc<Shared>, status: Arc<TaskStatus>, budget: TaskBudget) -> Self {
        let from = status.committable();
        let task = new_task(&pipeline, &status);
        let source = status.access().clone();
        let view = source.view();
        let leader_epoch = (view.role == Role::Leader).then_some(view.leader_epoch);
        status.set_standby(leader_epoch.is_none());
        let access = pipeline.access();
        let mut notes = access.crash_notes().open(pipeline.name(), status.notes_key());
        notes.on_activation(access.are_all_here());
        Self {
            pipeline,
            status,
            task,
            notes: vec![notes],
            budget,
            source,
            watch: None,
            woken: None,
            since: Instant::now(),
            sinks: HashMap::new(),
            unsent: VecDeque::new(),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            queued: from,
            topics: OutputTopics::default(),
            schemas: SchemaFetcher::default(),
            watched: 0,
            leader_epoch,
            asked: None,
            is_replaced: false,
            read_error: None,
            wait_schedule: WaitSchedule::default(),
            throttled_until: None,
            turn_limit: TurnLimit::None,
            backlog_bytes: 0,
        }
    }

    /// Does what is possible now. Returns whether there may be more.
    fn advance(&mut self, now: Instant, waker: &Waker) -> Result<bool, Pause> {
        self.check_leadership(waker)?;
        if let Some(position) = self.status.take_move() {
            self.notes.iter_mut().for_each(TaskNotes::allow_retry);
            self.go_to(position);
        }
        self.drain_committed(waker)?;
        while !self.topics.find(&self.pipeline, &mut self.task, waker)? {
            self.begin_again();
        }
        self.topics.refresh(&self.pipeline, &mut self.task);
        self.reply();
        self.send()?;
        let position = self.task.read_up_to(INPUT);
        if self.queued != position {
            self.queued = position;
            self.in_flight.push_back(InFlight::Position(position));
            self.drain_committed(waker)?;
        }
        let is_held = self.pipeline.is_paused() || self.pipeline.is_ending() || self.is_replaced;
        if is_held
            || self.throttled_until.is_some()
            || self.status.is_stopped()
            || self.in_flight_bytes > self.budget.uncommitted_bytes
            || !self.schemas.fetch(&self.pipeline, &mut self.task, now, waker)
        {
            return Err(Pause::Woken);
        }
        self.read()
    }

    /// Pauses the task unless this node leads the source. A new leader continues at the committed offset.
    fn check_leadership(&mut self, waker: &Waker) -> Result<(), Pause> {
        let view = self.source.view();
        match view.role {
            Role::Leader if self.leader_epoch == Some(view.leader_epoch) => return Ok(()),
            Role::Leader => {}
            // This is the last replica, and its log is damaged after this point.
            Role::Offline => return Err(Pause::Retry),
            Role::Follower => {
                if self.leader_epoch.take().is_some() {
                    // The next leader repeats what is not committed.
                    self.status.set_standby(true);
                    self.go_to(self.status.committable());
                }
                self.asked = None;
                return Err(Pause::Woken);
            }
        }
        let access = self.pipeline.access();
        let name = self.pipeline.name();
        let partition = self.status.partition();
        let asked = self.asked.get_or_insert_with(|| access.committed(name, &[partition]));
        let Poll::Ready(committed) = asked.poll(waker) else { return Err(Pause::Woken) };
        self.asked = None;
        match committed {
            Ok(committed) => {
                let committed = committed.first().copied().flatten();
                self.go_to(committed.unwrap_or(Position::at(view.log_start_offset)));
                self.status.set_committed(committed.unwrap_or(Position::NONE));
                self.leader_epoch = Some(view.leader_epoch);
                let are_all_here = self.pipeline.access().are_all_here();
                self.notes.iter_mut().for_each(|notes| notes.on_activation(are_all_here));
                self.status.set_standby(false);
                Ok(())
            }
            Err(code) => {
                tracing::debug!(pipeline = name, ?code, "cannot read the committed offset");
                Err(Pause::Retry)
            }
        }
    }

    /// Explains records. It has no stores, so it drops other requests.
    fn reply(&self) {
        for PendingRequest { request, reply } in self.status.take_requests() {
            if let StoreRequest::Why { input, record } = request {
                let outcome = Some(self.task.outcome(input, record, &|_| None));
                // The caller may have timed out.
                reply.send(StoreReply { outcome, ..StoreReply::default() }).ok();
            }
        }
    }

    /// Continues at a committed position.
    fn go_to(&mut self, position: Position) {
        self.status.set_committable(position);
        self.status.set_committed(position);
        self.status.set_position(position.offset);
        self.begin_again();
    }

    /// Removes committed batches and reached positions from the front of `in_flight`.
    fn drain_committed(&mut self, waker: &Waker) -> Result<(), Pause> {
        while let Some(first) = self.in_flight.front_mut() {
            match first {
                InFlight::Position(position) => self.status.set_committable(*position),
                InFlight::Batch(Sent { batch, ticket, since }) => match ticket.poll(waker) {
                    Poll::Pending => return Ok(()),
                    Poll::Ready(Ok(())) => {
                        self.in_flight_bytes -= batch.bytes.len();
                        let turnaround = since.elapsed();
                        self.pipeline.observe(batch.first_timestamp, turnaround, batch.records);
                    }
                    Poll::Ready(Err(error)) => {
                        let tp = batch.tp.clone();
                        self.take_back(&tp);
                        return Err(self.rejected(&error));
                    }
                },
            }
            self.in_flight.pop_front();
        }
        Ok(())
    }

    /// Moves the batches in flight to a partition back to `unsent`, followed by the last position.
    fn take_back(&mut self, tp: &TopicPartition) {
        let is_its = |it: &InFlight| matches!(it, InFlight::Batch(sent) if sent.batch.tp == *tp);
        let (its, others): (VecDeque<_>, VecDeque<_>) = self.in_flight.drain(..).partition(is_its);
        for in_flight in its.into_iter().rev() {
            if let InFlight::Batch(Sent { batch, since, .. }) = in_flight {
                self.in_flight_bytes -= batch.bytes.len();
                self.unsent.push_front(batch);
                self.since = since;
            }
        }
        self.in_flight = others;
        self.in_flight.retain(|it| matches!(it, InFlight::Batch(_)));
        self.queued = self.status.committable();
    }

    /// Handles the rejection of the first batch in `unsent`.
    fn rejected(&mut self, error: &AppendError) -> Pause {
        let tp = self.unsent[0].tp.clone();
        match error {
            AppendError::Full | AppendError::Elsewhere(_) => {
                // The topic may have been deleted and created again: open it again.
                self.sinks.remove(&tp);
                Pause::Retry
            }
            AppendError::Fenced | AppendError::OutOfOrder { .. } | AppendError::Invalid(_) => {
                self.stop(&format!("{tp} rejects a batch: {error}"));
                Pause::Woken
            }
        }
    }

    /// Repeats everything after the committable offset.
    fn begin_again(&mut self) {
        let source = &self.status.tp;
        let position = self.status.committable();
        let from = position.offset;
        tracing::info!(pipeline = self.pipeline.name(), %source, %from, "restarting the task");
        let task = new_task(&self.pipeline, &self.status);
        let former = std::mem::replace(&mut self.task, task);
        OutputTopics::copy_known(&self.pipeline, &former, &mut self.task);
        self.unsent.clear();
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.queued = position;
        self.status.begin_again();
    }

    /// Appends the task's outputs, in order.
    fn send(&mut self) -> Result<(), Pause> {
        self.task.take_outputs(&mut self.unsent);
        while let Some(batch) = self.unsent.front() {
            let Some(sink) = self.sinks.get(&batch.tp) else {
                self.open_sink(batch.tp.clone())?;
                continue;
            };
            match sink.append(None, &batch.bytes) {
                Ok(ticket) => {
                    let batch = self.unsent.pop_front().expect("it was just appended");
                    self.in_flight_bytes += batch.bytes.len();
                    let sent = Sent { batch, ticket, since: self.since };
                    self.in_flight.push_back(InFlight::Batch(sent));
                }
                Err(error) => return Err(self.rejected(&error)),
            }
        }
        Ok(())
    }

    fn open_sink(&mut self, tp: TopicPartition) -> Result<(), Pause> {
        let access = self.pipeline.access();
        if let Some(sink) = access.open(&tp) {
            self.sinks.insert(tp, sink);
            return Ok(());
        }
        let exists = access.topic(&tp.topic).is_some_and(|topic| tp.partition.0 < topic.partitions);
        if !exists {
            tracing::warn!(pipeline = self.pipeline.name(), %tp, "an output partition no longer exists");
            self.begin_again();
        }
        Err(Pause::Retry)
    }

    /// Reads and processes what is available. Returns whether there may be more.
    fn read(&mut self) -> Result<bool, Pause> {
        let view = self.source.view();
        let position = self.task.position(INPUT);
        let pipeline = self.pipeline.name();
        let source = &self.status.tp;
        if position < view.log_start_offset {
            self.status.on_deleted_unread(pipeline, position, view.log_start_offset);
            self.task.skip_to(INPUT, view.log_start_offset);
            self.status.set_position(view.log_start_offset);
            return Ok(true);
        }
        let woken = self.woken.take();
        let position = self.task.read_up_to(INPUT);
        let mut batches = Vec::new();
        if position.offset < view.high_watermark {
            let read = self.source.read(position.offset, self.budget.pinned_bytes);
            self.read_error = read.as_ref().err().copied().map(ReadError::of);
            batches = read.map_err(|code| {
                if code != DOWNLOADING {
                    tracing::warn!(pipeline, %source, ?code, "cannot read the input partition");
                }
                Pause::Retry
            })?;
        }
        match position.continuity(self.source.as_ref(), epoch_of(&batches)) {
            Continuity::Whole if batches.is_empty() => return Ok(false),
            Continuity::Whole => {}
            Continuity::LostFrom(offset) => {
                self.status.on_lost_end(pipeline, offset, position.offset);
                self.task.go_to(INPUT, Position { offset, ..position });
                self.status.set_position(offset);
                return Ok(true);
            }
            Continuity::Behind => return Err(Pause::Retry),
            Continuity::Beyond => {
                self.stop(&format!(
                    "its position {} is beyond the end {} of the log, which has lost records: \
                     reset the offsets of the pipeline's group",
                    position.offset, view.high_watermark
                ));
                return Ok(false);
            }
        }
        let access = self.pipeline.access().as_ref();
        let committed = self.status.committed().offset;
        let are_all_here = || access.are_all_here();
        let mut notes = self.notes.iter_mut();
        if notes.any(|it| it.must_wait(position.offset, committed, NO_TIMERS, are_all_here)) {
            return Err(Pause::Retry);
        }
        let begun = Instant::now();
        if !self.pipeline.begin_work(&self.status, begun) {
            return Ok(true);
        }
        if let Some(lost) = lost_offsets(&batches) {
            self.status.on_deleted_unread(self.pipeline.name(), lost.start, lost.end);
        }
        self.since = woken.unwrap_or(begun);
        self.backlog_bytes = batches.iter().map(Bytes::len).sum();
        self.task.limit_turn(self.turn_limit, self.pipeline.halted());
        // After a pause, the next turn reads the rest again.
        self.task.noted(&mut self.notes, |task| {
            batches.iter().any(|batch| task.feed_until(INPUT, batch, Timestamp(i64::MAX)).is_some())
        });
        self.status.set_position(self.task.position(INPUT));
        self.status.set_works_since(None);
        self.pipeline.collect(&mut self.task, begun.elapsed());
        if let Some(stop) = self.task.stopped() {
            self.stop(&stop.to_string());
            self.status.note_failed_record(stop);
        }
        Ok(true)
    }

    /// Reports what the task waits for. Returns when it needs another turn for that.
    fn report(&mut self, now: Instant) -> Option<Instant> {
        if let Some(postponed) = self.wait_schedule.postpone(now) {
            return Some(postponed);
        }
        let source = &self.status.tp;
        let view = self.source.view();
        let position = self.status.position();
        let sent = self.in_flight.iter().find_map(|in_flight| match in_flight {
            InFlight::Batch(sent) => Some(&sent.batch),
            InFlight::Position(_) => None,
        });
        let committable = self.status.committable_offset().0;
        let output = self.unsent.front().or(sent);
        let is_reading = position < view.high_watermark && !self.pipeline.is_paused();
        let offline = (view.role == Role::Offline).then_some(ReadError::Unreadable);
        let read_error = offline.or(self.read_error.filter(|_| is_reading));
        let causes = [
            output.map(|batch| Cause::new(WaitReason::Output, &batch.tp, committable)),
            self.task.unknown_topics().next().map(Cause::missing_output),
            read_error.map(|error| Cause::new(error.into(), source, position.0)),
            self.throttled_until.map(|_| Cause::new(WaitReason::CpuLimit, source, 0)),
            Cause::crash(source, &self.notes, self.pipeline.access().as_ref()),
            self.schemas.cause(&self.task).filter(|_| !self.pipeline.is_paused()),
            Cause::transaction(source, &view, position).filter(|_| !self.pipeline.is_paused()),
        ];
        let is_active = !self.status.is_standby();
        self.status.waits.set(causes.into_iter().flatten().filter(|_| is_active), now);
        None
    }

    fn stop(&self, reason: &str) {
        if self.status.stop(reason) {
            let pipeline = self.pipeline.name();
            let source = &self.status.tp;
            tracing::error!(pipeline, %source, reason, "the task stops");
        }
    }

    /// Whether it should end and has finished what it started.
    fn is_over(&self) -> bool {
        let is_sent = self.unsent.is_empty() && self.task.unknown_topics().next().is_none();
        let is_over = match () {
            () if self.status.is_retired() => is_sent,
            // The next start processes again what was not sent.
            () if self.pipeline.is_ending() => self.unsent.is_empty() || self.status.is_stopped(),
            () if self.is_replaced => self.is_handed_over(),
            () => false,
        };
        is_over && self.in_flight.is_empty()
    }

    /// Whether the committed offset has advanced as far as it can.
    fn is_handed_over(&self) -> bool {
        let status = &self.status;
        let is_sent = status.position() == status.committable_offset() || status.is_stopped();
        let is_committed = status.committed() == status.committable();
        status.is_standby()
            || is_sent && (is_committed || self.pipeline.state.lock().is_group_taken)
    }
}

/// A task that continues at the committable offset.
fn new_task(pipeline: &Shared, status: &TaskStatus) -> StreamTask {
    let from = status.committable();
    let input = (status.tp.topic.clone(), from.offset);
    let mut task = pipeline.program().task(status.tp.partition, &[input]);
    task.go_to(INPUT, from);
    task
}

impl Job for TaskExecutor {
    fn limit_turn(&mut self, limit: TurnLimit) {
        self.turn_limit = limit;
    }

    fn backlog_bytes(&self) -> usize {
        self.backlog_bytes
    }

    fn turn(&mut self, now: Instant, waker: &Waker) -> Turn {
        self.backlog_bytes = 0;
        if self.watched != self.pipeline.changes() {
            self.watched = self.pipeline.changes();
            self.watch = None;
            self.is_replaced = self.pipeline.has_changelog(&self.status.tp.topic)
                && !planted(Bug::BothExecutorsRun);
        }
        let (stamp, _) = self.watch.get_or_insert_with(|| {
            let stamp = Stamp::new(waker.clone());
            let watch = self.source.watch(stamp.clone().into());
            (stamp, watch)
        });
        let woken = stamp.take();
        // If the last turns did not get to read, the earliest time counts.
        self.woken = self.woken.or(woken);
        if self.pipeline.is_killed() {
            return Turn::Done;
        }
        self.throttled_until.take_if(|until| *until <= now);
        let begun = self.pipeline.cpu.begin().filter(|_| self.throttled_until.is_none());
        let advanced = self.advance(now, waker);
        self.throttled_until = self.throttled_until.or(self.pipeline.cpu.end(begun, now));
        if self.is_over() {
            return Turn::Done;
        }
        // No waker is called when the offset is committed.
        let handover = self.is_replaced.then(|| now + RETRY);
        let dues = [self.report(now), handover, self.throttled_until, self.schemas.due(now)];
        Turn::after(advanced, now, dues.into_iter().flatten().min())
    }
}

impl Drop for TaskExecutor {
    fn drop(&mut self) {
        self.status.set_has_executor(false);
        self.pipeline.running.fetch_sub(1, Ordering::AcqRel);
        self.pipeline.ended();
    }
}
