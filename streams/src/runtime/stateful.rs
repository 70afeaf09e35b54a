//! Runs one task with a changelog, exactly once. A task without stores has only its positions and sequences
//! as state.
//!
//! ```text
//! inputs ──read──> task ──entry──> changelog ──committed──> outputs ──append──> their partitions
//!                    ^                 │
//!                    └──── replayed ───┘  by the next leader
//! ```
//!
//! A *step* reads some records and appends one entry with everything that they changed. The task runs on the
//! leader of its changelog. Its outputs are sent when the entry is committed. What is in the changelog is
//! never computed again, so user code need not be deterministic.
//!
//! The executor decides the order of the work, and when the task resigns. The modules `requests`, `report`
//! and `losses` connect it to the rest of the pipeline. The others are its parts, which do not know it, and
//! get the task as an [`Execution`]. A step passes from the [`TaskLog`], which encodes it, through [`Steps`]
//! until it is committed, to the [`Outbox`] until it is delivered.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::{Duration, Instant};

use vltava_protocol::ids::{Offset, TopicPartition};

use crate::bugs::{Bug, planted};
use crate::log_access::{AppendError, Role, Watch};
use crate::repartition::{is_repartition, is_weighted};
use crate::runtime::delivery::DeliveryError;
use crate::runtime::inputs::{Inputs, Unreadable};
use crate::runtime::output_topics::OutputTopics;
use crate::runtime::schemas::SchemaFetcher;
use crate::runtime::shared::Shared;
use crate::runtime::stamp::Stamp;
use crate::runtime::task_status::{Restoring, TaskStatus};
use crate::runtime::throttle::QuotaGate;
use crate::runtime::waits::WaitSchedule;
use crate::runtime::{Job, Pause, Spawner, TaskBudget, Turn};
use crate::state::changelog;
use crate::state::output::producer_epoch;
use crate::task::slice::TurnLimit;

mod calls;
mod caught_up;
mod checkpoints;
mod deleted_topics;
mod execution;
#[cfg(test)]
mod inspection;
mod leadership;
mod losses;
mod outbox;
mod partitions;
mod report;
mod requests;
mod start;
mod steps;
mod stores;
mod targets;
mod task_log;
mod time;
mod writers;

use calls::Calls;
use deleted_topics::DeletedTopics;
use execution::Execution;
use leadership::Leadership;
use outbox::Outbox;
use partitions::PartitionGuard;
use start::{Start, StartPosition};
use steps::{OpenStep, Step, Steps};
use stores::Stores;
use targets::Targets;
use task_log::TaskLog;
use time::Timekeeper;

/// The job that runs a task with a changelog, or follows that changelog.
pub(crate) struct StatefulExecutor {
    cx: Execution,
    leadership: Leadership,
    start: Start,
    log: TaskLog,
    /// The step that the last turn has left to this one.
    open: Option<OpenStep>,
    steps: Steps,
    outbox: Outbox,
    targets: Targets,
    time: Timekeeper,
    calls: Calls,
    stores: Stores,
    partitions: PartitionGuard,
    deleted_topics: DeletedTopics,
    topics: OutputTopics,
    schemas: SchemaFetcher,
    budget: TaskBudget,
    watch: Option<(Arc<Stamp>, Vec<Watch>)>,
    watched: u64,
    wait_schedule: WaitSchedule,
    /// When a leader first and last reported that records are lost.
    reported_loss: Option<(Instant, Instant)>,
    /// Set while the task is throttled, because the pipeline has reached its limit of CPU time.
    throttled_until: Option<Instant>,
    quota: QuotaGate,
    /// When the task read its last records.
    since: Instant,
}

impl StatefulExecutor {
    /// The task that reads these partitions, in the order of their topics. `None` if its changelog is not
    /// known on this node.
    pub(crate) fn new(
        pipeline: Arc<Shared>,
        inputs: Vec<Arc<TaskStatus>>,
        threads: &Spawner,
    ) -> Option<Self> {
        let inputs = Inputs::new(inputs, pipeline.program());
        let source = &inputs.first().tp;
        let topic = changelog::name_of(&pipeline.program().namespace, &source.topic);
        let tp = TopicPartition::new(topic, source.partition);
        let log = TaskLog::open(&pipeline, &tp, threads)?;
        let task = inputs.task(&pipeline);
        let is_keyed = pipeline.program().keeps_by_key(&source.topic);
        for status in inputs.statuses() {
            status.set_log(&tp.topic, log.access().topic_id());
            status.set_standby(true);
            status.set_restoring(Some(Restoring::default()));
        }
        let note = |status: &Arc<TaskStatus>| {
            pipeline.access().crash_notes().open(pipeline.name(), status.notes_key())
        };
        let notes = inputs.statuses().map(note).collect();
        let quota = QuotaGate::new(pipeline.access().quota());
        Some(Self {
            cx: Execution {
                pipeline,
                inputs,
                task,
                notes,
                has_changes: false,
                now: Instant::now(),
            },
            leadership: Leadership::default(),
            start: Start::default(),
            log,
            open: None,
            steps: Steps::default(),
            outbox: Outbox::default(),
            targets: Targets::default(),
            time: Timekeeper::new(),
            calls: Calls::default(),
            stores: Stores::default(),
            deleted_topics: DeletedTopics::default(),
            partitions: PartitionGuard::new(is_keyed),
            topics: OutputTopics::default(),
            schemas: SchemaFetcher::default(),
            budget: threads.budget(),
            watch: None,
            watched: 0,
            wait_schedule: WaitSchedule::default(),
            reported_loss: None,
            throttled_until: None,
            quota,
            since: Instant::now(),
        })
    }

    /// Does what is possible now. Returns whether there may be more.
    fn advance(&mut self, waker: &Waker) -> Result<bool, Pause> {
        let mut open = self.open.take();
        if self.start.take_moves(&mut self.cx) {
            self.resign();
        }
        self.check_leadership(waker)?;
        self.cx.task.resources_mut().version = self.cx.pipeline.access().cluster_version();
        self.cx.update_wall_clock();
        if self.log.is_replaying() {
            if !self.log.replay(&mut self.cx, &self.leadership, waker)? {
                let positions = self.start.positions(&mut self.cx, waker)?;
                self.activate(&positions);
            }
            return Ok(true);
        }
        self.drain_committed(waker)?;
        // A throttled task writes its step at once, so that the next task waits for those bytes.
        let open_bytes_max =
            if self.quota.is_throttled() { 0 } else { self.budget.uncommitted_bytes / 2 };
        if open.take_if(|step| !step.continues(&self.cx, open_bytes_max)).is_some() {
            self.write(waker)?;
        }
        if open.is_none() {
            self.handle_store_requests();
        }
        self.steps.send_replies();
        let failure = self.outbox.deliver(&mut self.cx, self.since, waker);
        self.log.end_compaction(self.steps.committed(), self.outbox.delivery().oldest_entry());
        self.outbox.request_entry_if_due(&mut self.cx);
        if open.is_none() {
            self.write(waker)?;
        }
        self.stop_if_undeliverable(failure.as_ref());
        self.outbox.update_committable(&self.cx, failure.is_some());
        if self.start.is_reset() {
            if !self.steps.are_committed() {
                // The step may have been appended in this turn, after the others were polled.
                return Err(Pause::Retry);
            }
            self.start.commit_reset(&self.cx, waker)?;
            self.end_start();
        }
        let is_blocked = self.cx.is_halted()
            || self.throttled_until.is_some()
            || self.steps.is_full()
            || self.outbox.is_full()
            || failure.is_some() && self.outbox.is_output_removed(&self.cx)
            || self.log.checkpoints().must_wait()
            || self.outbox.delivery().bytes() > self.budget.uncommitted_bytes;
        let is_held = is_blocked || self.is_queued();
        if self.stores.is_clearing() && !is_held {
            self.stores.clear_some(&mut self.cx);
            if self.calls.awaits_clearing && !self.stores.is_clearing() {
                self.restore_inboxes();
            }
            self.write(waker)?;
            return Ok(true);
        }
        if !is_blocked {
            self.find_topics(waker)?;
        }
        if self.calls.advance(&mut self.cx, is_held, waker) {
            // Results do not wait for an input that cannot be read.
            self.write(waker)?;
            waker.wake_by_ref();
        }
        let is_held = is_held || self.cx.task.inboxes().is_full || self.cx.is_stopped();
        let is_held = is_held
            || !self.schemas.fetch(&self.cx.pipeline, &mut self.cx.task, self.cx.now, waker);
        let is_step_open = open.is_some();
        let mut step = open.unwrap_or_else(|| OpenStep::begin(&self.cx));
        let before = self.cx.positions();
        let is_congested = self.is_congested();
        // A task that waits in a queue reads ahead, to be in contact with other nodes when its turn comes.
        let reads_ahead = self.is_queued() && !is_blocked && !self.stores.is_clearing();
        let more = (!is_held || reads_ahead) && !is_congested && self.read(is_step_open, waker)?;
        let step_bytes = self.cx.task.step_bytes();
        let (more, due) = if is_held { (false, None) } else { self.time.pass(&mut self.cx, more) };
        let has_advanced = self.cx.positions() != before || self.cx.task.step_bytes() > step_bytes;
        let waits = is_step_open && !is_blocked && self.cx.task.permits.is_waiting_for_thread();
        if failure.is_none() && (has_advanced || waits) && step.keep_open(&self.cx, open_bytes_max)
        {
            self.open = Some(step);
            return if has_advanced { Ok(true) } else { Err(Pause::Woken) };
        }
        self.write(waker)?;
        match (failure, due) {
            (
                Some(
                    DeliveryError::Transient | DeliveryError::Lost(_) | DeliveryError::Truncated(_),
                ),
                _,
            ) => Err(Pause::Retry),
            _ if is_held => Err(Pause::Woken),
            (_, Some(due)) if !more => Err(Pause::Until(due)),
            _ => Ok(more),
        }
    }

    /// Whether the task must work on its backlogs before it reads on.
    fn is_congested(&self) -> bool {
        self.cx.task.resources().paged.is_congested() || self.targets.must_drain(&self.cx)
    }

    /// Whether the task waits for its owner's quota, for a thread or for memory.
    fn is_queued(&self) -> bool {
        self.quota.is_waiting() || self.cx.task.permits.is_waiting()
    }

    /// Pauses the task unless this node leads the changelog. A new leader replays the changelog first; a
    /// follower replays new entries continuously.
    fn check_leadership(&mut self, waker: &Waker) -> Result<(), Pause> {
        let view = self.log.access().view();
        if self.leadership.holds(&view) {
            return Ok(());
        }
        match view.role {
            Role::Leader => {
                self.resign();
                if !self.leadership.is_decided(waker) {
                    return Err(Pause::Retry);
                }
                self.leadership.begin(view.leader_epoch);
                self.start.begin();
                // The replay continues where the follower was.
                Ok(())
            }
            Role::Follower => {
                self.resign();
                drop(self.cx.inputs.first().take_requests());
                self.cx.inputs.statuses().for_each(|status| status.set_restarting(false));
                // A follower that is up to date can take over at once.
                let has_more = self.log.replay(&mut self.cx, &self.leadership, waker)?;
                if !has_more {
                    self.stores.check_as_standby(&mut self.cx);
                }
                Err(if has_more { Pause::Until(self.cx.now) } else { Pause::Woken })
            }
            Role::Offline => Err(Pause::Retry),
        }
    }

    /// Starts the task with the replayed state.
    fn activate(&mut self, positions: &[StartPosition]) {
        assert!(self.steps.are_committed(), "a step has outlived its leadership");
        let (replayed, outputs) = self.log.end_replay();
        self.outbox = Outbox::new(producer_epoch(self.leadership.active_epoch()));
        self.outbox.add(outputs);
        self.cx.has_changes = self.start.is_reset();
        let (mut is_back, mut has_read) = (false, false);
        for (at, status) in self.cx.inputs.statuses().enumerate() {
            // The stores are cleared only if it moves back. When it skips records, they are kept.
            is_back |= positions[at].is_back;
            let position = positions[at].position;
            has_read |= position.offset > status.access().view().log_start_offset;
            let tp = &status.tp;
            let id = status.access().topic_id();
            let is_repaired = self.cx.task.has_only_tables(at);
            if (!is_repartition(&tp.topic) || is_weighted(tp.topic.as_str()))
                && !is_repaired
                && changelog::is_recreated(self.cx.task.state(), tp, id)
            {
                status.on_recreated(self.cx.pipeline.name());
            }
            self.cx.task.go_to(at, position);
            self.cx.has_changes |= self.cx.task.open_table(at, id, positions[at].known);
            status.set_committable(self.cx.task.read_up_to(at));
            status.set_position(position.offset);
        }
        if is_back {
            stores::begin_reset(&mut self.cx);
        }
        self.stores.reconcile(&mut self.cx, has_read);
        self.partitions.restore(&mut self.cx);
        self.restore_inboxes();
        self.time.restore(&mut self.cx);
        let are_all_here = self.cx.pipeline.access().are_all_here();
        self.cx.notes.iter_mut().for_each(|notes| notes.on_activation(are_all_here));
        if !self.start.is_reset() {
            self.end_start();
        }
        let (pipeline, source) = (self.cx.pipeline.name(), &self.cx.inputs.first().tp);
        let inputs = self.cx.inputs.statuses().zip(self.cx.positions());
        let positions = inputs.map(|(status, next)| format!("{}@{}", status.tp, next.offset));
        let positions = positions.collect::<Vec<_>>().join(",");
        let rows_bytes = self.cx.task.state().bytes();
        tracing::info!(pipeline, %source, %positions, rows_bytes, replayed, "the task is active");
    }

    fn restore_inboxes(&mut self) {
        let log = self.log.access().topic_id();
        let epoch = self.leadership.active_epoch();
        self.calls.restore(&mut self.cx, log, epoch, self.stores.is_clearing());
        self.cx.inputs.first().set_events(self.cx.task.unfinished_count());
    }

    /// Makes this node the one that reports the task and commits its offsets.
    fn end_start(&mut self) {
        self.start.end(&self.cx);
        // Otherwise the task would seem to have no events until its next report.
        self.calls.report(&self.cx, true, &mut Vec::new());
        self.report_joins();
        for status in self.cx.inputs.statuses() {
            status.set_standby(false);
            status.set_restarting(false);
        }
    }

    /// Drops all state that may not be in the changelog.
    fn resign(&mut self) {
        if !self.leadership.resign(self.steps.abandon()) {
            return;
        }
        self.cx.inputs.statuses().for_each(|status| status.set_standby(true));
        self.cx.inputs.forget();
        let task = self.cx.inputs.task(&self.cx.pipeline);
        let mut former = std::mem::replace(&mut self.cx.task, task);
        OutputTopics::copy_known(&self.cx.pipeline, &former, &mut self.cx.task);
        self.outbox = Outbox::default();
        self.targets.clear();
        self.calls.cancel();
        self.cx.has_changes = false;
        self.log.drop_rows(&mut self.cx);
        if planted(Bug::StateKeptAfterLoss) {
            std::mem::swap(self.cx.task.state(), former.state());
        }
    }

    /// Starts over if rows were lost: nothing that was computed without them may be sent.
    fn check_rows(&mut self) -> Result<(), Pause> {
        let Some(error) = self.cx.task.lost_rows() else { return Ok(()) };
        self.log.checkpoints().on_read_error(error, self.cx.now);
        self.start_over();
        Err(Pause::Retry)
    }

    /// Drops all state, also that of a follower, and starts the replay again.
    fn start_over(&mut self) {
        self.resign();
        self.log.drop_rows(&mut self.cx);
    }

    /// Queues the outputs of committed entries for delivery.
    fn drain_committed(&mut self, waker: &Waker) -> Result<(), Pause> {
        loop {
            match self.steps.next_committed(self.log.access(), waker) {
                Ok(None) => return Ok(()),
                Ok(Some(step)) => {
                    self.log.on_committed(&step);
                    self.time.on_committed(step.reached.fired_before);
                    self.cx.task.inboxes_mut().0.on_committed();
                    self.outbox.on_committed(step);
                }
                Err(error) => {
                    tracing::info!(
                        pipeline = self.cx.pipeline.name(), %error, "a changelog entry may be lost"
                    );
                    self.resign();
                    return Err(Pause::Retry);
                }
            }
        }
    }

    /// Reads and processes what is available. Returns whether there may be more.
    fn read(&mut self, is_step_open: bool, waker: &Waker) -> Result<bool, Pause> {
        assert!(!self.start.is_reset(), "the task reads before its reset is committed");
        let before = self.cx.positions();
        if self.cx.awaits_crash_check(&before, self.time.fired_before()) {
            return Err(Pause::Retry);
        }
        if self.cx.inputs.repair_tables(&mut self.cx.task).map_err(|_| Pause::Retry)? {
            self.cx.has_changes = true;
            return Ok(true);
        }
        self.deleted_topics.check(&mut self.cx, waker)?;
        let are_tables_read = self.time.are_tables_read(&mut self.cx);
        let pipeline = self.cx.pipeline.name();
        let bytes_max = self.budget.pinned_bytes;
        let step_bytes = self.cx.task.step_bytes();
        let read = self.cx.inputs.read(
            &mut self.cx.task,
            pipeline,
            bytes_max,
            are_tables_read,
            is_step_open,
        );
        // The position also moves past deleted records, or back after a loss, without any new record.
        self.cx.has_changes |= self.cx.publish_positions() != before;
        self.cx.has_changes |= self.cx.task.step_bytes() != step_bytes;
        // After the read: these records may have been placed by a number of partitions that is new.
        self.partitions.check(&mut self.cx)?;
        self.topics.refresh(&self.cx.pipeline, &mut self.cx.task);
        match read {
            Ok(true) if !self.is_queued() => {}
            Ok(_) => return Ok(false),
            Err(Unreadable::Now) => return Err(Pause::Retry),
            Err(Unreadable::Lost(reason)) => {
                if self.confirm_loss() {
                    self.cx.stop(&reason);
                }
                return Err(Pause::Retry);
            }
        }
        self.since = Instant::now();
        if !self.cx.task.permits.admit()
            || !self.cx.pipeline.begin_work(self.cx.inputs.first(), self.since)
        {
            return Ok(true);
        }
        self.cx.update_clocks();
        self.time.writers.update(&mut self.cx);
        let records = self.cx.task.records();
        self.cx.task.noted(&mut self.cx.notes, |task| self.cx.inputs.feed(task));
        if self.cx.has_read_streams(&before) {
            self.time.on_read(&self.cx, self.cx.task.records() > records);
        }
        let positions = self.cx.publish_positions();
        self.cx.inputs.first().set_works_since(None);
        self.cx.pipeline.collect(&mut self.cx.task, self.since.elapsed());
        self.cx.has_changes |= self.cx.task.step_bytes() != step_bytes;
        if positions != before {
            self.outbox.on_unwritten(self.cx.now);
        }
        if let Some(stop) = self.cx.task.stopped() {
            self.cx.stop(&stop.to_string());
            self.cx.inputs.statuses().for_each(|status| status.note_failed_record(stop));
        }
        Ok(true)
    }

    /// Looks up the output topics that are not known yet, and creates missing ones.
    fn find_topics(&mut self, waker: &Waker) -> Result<(), Pause> {
        if self.topics.find(&self.cx.pipeline, &mut self.cx.task, waker)? {
            return Ok(());
        }
        // A topic was just looked up, and does not accept a record. Next time only that record fails.
        self.resign();
        Err(Pause::Retry)
    }

    /// Appends an entry if something has changed.
    fn write(&mut self, waker: &Waker) -> Result<(), Pause> {
        self.write_changes(waker)?;
        self.targets.on_written(&mut self.cx, self.steps.last(), &self.deleted_topics);
        Ok(())
    }

    fn write_changes(&mut self, waker: &Waker) -> Result<(), Pause> {
        match self.cx.task.flush() {
            Ok(false) => {}
            Ok(true) => self.cx.pipeline.collect(&mut self.cx.task, Duration::ZERO),
            Err(stop) => {
                self.cx.stop(&stop.to_string());
                self.resign();
                return Err(Pause::Woken);
            }
        }
        self.cx.task.index_events();
        if let Some(step) = self.steps.take_rejected() {
            self.append(step)?;
        }
        if !self.cx.has_changes {
            return Ok(());
        }
        if !self.partitions.confirm(&mut self.cx, waker)? {
            self.resign();
            return Err(Pause::Retry);
        }
        partitions::note_scattered(&mut self.cx);
        self.find_topics(waker)?;
        self.cx.has_changes = false;
        self.outbox.on_entry(self.cx.now);
        let number = self.steps.begin();
        self.cx.task.inboxes_mut().0.on_entry();
        self.time.on_entry(&mut self.cx);
        let step = self.log.encode(&mut self.cx, number, self.leadership.active_epoch());
        self.check_rows()?;
        self.append(step)
    }

    fn append(&mut self, mut step: Step) -> Result<(), Pause> {
        let log = self.log.access();
        let is_late = planted(Bug::EntryInLaterEpoch);
        let epoch = if is_late { log.view().leader_epoch } else { self.leadership.active_epoch() };
        match log.append(Some(epoch), &step.entry) {
            Ok(ticket) => {
                if planted(Bug::OutputBeforeCommit) {
                    self.outbox.add(std::mem::take(&mut step.outputs));
                }
                if planted(Bug::CommittableWhenAppended) {
                    self.cx.inputs.first().set_committable(step.reached.positions[0]);
                }
                self.log.on_appended(&step);
                self.steps.on_appended(step, ticket);
                Ok(())
            }
            Err(AppendError::Full) => {
                self.steps.on_rejected(step, &mut self.cx.task.permits);
                Err(Pause::Retry)
            }
            Err(AppendError::Elsewhere(_) | AppendError::Fenced) => {
                self.resign();
                Err(Pause::Retry)
            }
            Err(error) => {
                self.cx.stop(&format!("its changelog rejects an entry: {error}"));
                self.resign();
                Err(Pause::Woken)
            }
        }
    }

    /// Whether it should end and has finished what it started. Undelivered outputs are in the changelog.
    fn is_over(&mut self, waker: &Waker) -> bool {
        let is_retired = self.cx.inputs.statuses().any(|status| status.is_retired());
        let is_ending = is_retired || self.cx.pipeline.is_ending();
        if is_ending && self.cx.is_stopped() && !self.steps.are_committed() {
            // The next executor on this node must not replay the changelog before these are decided.
            self.resign();
        }
        let is_written =
            !self.cx.has_changes && self.outbox.due().is_none() && self.steps.are_committed();
        is_ending
            && self.leadership.is_decided(waker)
            && (is_written && self.outbox.is_drained()
                || self.leadership.epoch().is_none()
                || self.cx.is_stopped())
    }
}

impl Job for StatefulExecutor {
    fn turn(&mut self, now: Instant, waker: &Waker) -> Turn {
        self.cx.now = now;
        self.cx.inputs.begin_turn(now, waker);
        if self.watched != self.cx.pipeline.changes() {
            self.watched = self.cx.pipeline.changes();
            self.watch = None;
            self.time.writers.invalidate();
            if self.log.discard_if_moved(&self.cx) && self.cx.task.known().entry() > Offset::ZERO {
                self.start_over();
            }
            self.cx.inputs.count_writers(&self.cx.pipeline, &mut self.cx.task);
        }
        self.watch.get_or_insert_with(|| {
            let stamp = Stamp::new(waker.clone());
            let mut watches = self.cx.inputs.watch(&stamp);
            watches.push(self.log.access().watch(stamp.clone().into()));
            (stamp, watches)
        });
        if self.cx.pipeline.is_killed() {
            return Turn::Done;
        }
        self.throttled_until.take_if(|until| *until <= now);
        // A restore is not limited.
        let is_limited = !self.log.is_replaying() && self.throttled_until.is_none();
        let begun = self.cx.pipeline.cpu.begin().filter(|_| is_limited);
        self.quota.begin(!self.log.is_replaying(), waker);
        self.cx.task.permits.begin_turn(waker);
        self.cx.task.resources_mut().begin_turn();
        self.targets.hold(self.cx.inputs.first().targets.take(waker));
        let was_open = self.open.is_some();
        let advanced = self.advance(waker);
        if was_open && self.open.is_none() {
            // If this turn has ended early, the next one writes the step.
            waker.wake_by_ref();
        }
        self.cx.task.release_permits();
        if !(self.cx.task.permits.is_waiting_to_start() && self.quota.extend()) {
            let usage = std::mem::take(&mut self.cx.task.resources_mut().usage);
            self.quota.end(usage, matches!(advanced, Ok(true)));
        }
        self.throttled_until = self.throttled_until.or(self.cx.pipeline.cpu.end(begun, now));
        let advanced = self.check_rows().and(advanced);
        self.targets.reply(&self.cx, &self.steps, &self.outbox);
        let undelivered = self.outbox.delivery().oldest_entry();
        if !self.log.maintain_checkpoint(&mut self.cx, undelivered, waker) {
            self.start_over();
            waker.wake_by_ref();
        }
        self.cx.inputs.first().set_kept_bytes(self.cx.task.state().bytes());
        self.cx.inputs.first().set_failing_rows(self.cx.task.failing_rows());
        // An idle task begins no record, and would keep each row that it reads from the disk for its status.
        self.cx.task.state().release_cache();
        if self.is_over(waker) {
            return Turn::Done;
        }
        let entry_due = self.open.as_ref().map(OpenStep::due).or(self.outbox.due());
        let calls_due = calls::due(&self.cx);
        let dues =
            [self.report(), entry_due, self.throttled_until, calls_due, self.schemas.due(now)];
        Turn::after(advanced, now, dues.into_iter().flatten().min())
    }

    fn limit_turn(&mut self, limit: TurnLimit) {
        self.cx.task.limit_turn(limit, self.cx.pipeline.halted());
    }

    fn backlog_bytes(&self) -> usize {
        if self.cx.is_halted() { 0 } else { self.cx.inputs.backlog_bytes() }
    }

    #[cfg(test)]
    fn task(&self) -> Option<&Self> {
        Some(self)
    }
}

impl Drop for StatefulExecutor {
    fn drop(&mut self) {
        drop(self.cx.inputs.first().targets.take(Waker::noop()));
        for status in self.cx.inputs.statuses() {
            status.set_restarting(false);
            status.set_restoring(None);
            status.set_has_executor(false);
        }
        self.cx.pipeline.running.fetch_sub(1, Ordering::AcqRel);
        self.cx.pipeline.ended();
    }
}
