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
//! The [`ChangelogCompactor`] keeps the changelog short, and a checkpoint keeps the replay short.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;
use std::task::Waker;
use std::time::{Duration, Instant};

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{ProducerId, Timestamp, TopicPartition};

use crate::bugs::{Bug, planted};
use crate::crash_notes::TaskNotes;
use crate::log_access::{AppendError, PartitionAccess, Pending, Position, Role, Watch};
use crate::repartition::{WatermarkSchedule, is_repartition};
use crate::runtime::delivery::{Delivery, DeliveryError};
use crate::runtime::inputs::{Inputs, Unreadable};
use crate::runtime::output_topics::OutputTopics;
use crate::runtime::schemas::SchemaFetcher;
use crate::runtime::shared::Shared;
use crate::runtime::silence::{Silence, TICK};
use crate::runtime::stamp::Stamp;
use crate::runtime::store_request::StoreReply;
use crate::runtime::task_status::{Restoring, TaskStatus};
use crate::runtime::waits::WaitSchedule;
use crate::runtime::{Job, Pause, Spawner, TaskBudget, Turn};
use crate::state::changelog;
use crate::state::compactor::ChangelogCompactor;
use crate::state::output::{self, Output, OutputBatch};
use crate::state::store::StoreId;
use crate::task::StreamTask;

mod calls;
mod checkpoints;
mod event_time;
mod leadership;
mod partitions;
mod progress;
mod report;
mod restore;
mod start;
mod steps;
mod stores;
mod time;
mod writers;

use checkpoints::Checkpoints;
use leadership::Leadership;
use progress::Progress;
use restore::Replay;
use start::{Start, StartPosition};
use steps::{Reached, Step, Steps};

/// How many bytes of keys are removed per entry when stores are cleared.
const CLEARED_BYTES: usize = 1 << 20;
/// A leader that was deposed while its node was suspended notices it within this time.
const DEPOSED_MAX: Duration = Duration::from_secs(5);

/// The job that runs a task with a changelog, or follows that changelog.
pub(crate) struct StatefulExecutor {
    pipeline: Arc<Shared>,
    inputs: Inputs,
    budget: TaskBudget,
    task: StreamTask,
    /// Crash notes, by input.
    notes: Vec<TaskNotes>,
    topics: OutputTopics,
    schemas: SchemaFetcher,
    log: Arc<dyn PartitionAccess>,
    producer: ProducerId,
    watch: Option<(Arc<Stamp>, Vec<Watch>)>,
    watched: u64,
    leadership: Leadership,
    /// `None` while it is active.
    replaying: Option<Replay>,
    start: Start,
    progress: Progress,
    /// It has state by key, so it may read only while its topics have as many partitions as its changelog.
    is_keyed: bool,
    /// The request for the newest metadata that the current step waits for.
    catching_up: Option<Pending<ErrorCode>>,
    /// What a follower has found out about the stores in the changelog.
    standby_check: stores::StandbyCheck,
    /// Stores are being cleared, or parked timers restored.
    is_clearing: bool,
    /// Something has changed since the last entry.
    has_changes: bool,
    steps: Steps,
    delivery: Delivery,
    calls: calls::Calls,
    /// Replies to queries, each with the step that must be committed before it is sent.
    replies: VecDeque<(u64, SyncSender<StoreReply>, StoreReply)>,
    /// When a leader first and last reported that records are lost.
    reported_loss: Option<(Instant, Instant)>,
    /// Set while its inputs are silent and a timer waits for time to pass.
    silence: Option<Silence>,
    watermarks: WatermarkSchedule,
    /// The source partitions of the tasks that write to its inputs.
    writers: writers::Writers,
    wait_schedule: WaitSchedule,
    /// Set while it rests, because the pipeline has used its share of the processor.
    rests_until: Option<Instant>,
    /// The task time in the last entry.
    written_time: Timestamp,
    compactor: ChangelogCompactor,
    checkpoints: Checkpoints,
    /// All timers before this time have run, and that is committed.
    fired_before: Timestamp,
    /// The start of this turn.
    now: Instant,
    /// When it read its last records.
    since: Instant,
    /// When it was activated.
    began: Timestamp,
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
        let log = pipeline.access().open(&tp)?;
        let task = inputs.task(&pipeline);
        let is_keyed = pipeline.program().keeps_by_key(&source.topic);
        for status in inputs.statuses() {
            status.set_log(&tp.topic, log.topic_id());
            status.set_standby(true);
            status.set_restoring(Some(Restoring::default()));
        }
        let note = |status: &Arc<TaskStatus>| {
            pipeline.access().crash_notes().open(pipeline.name(), status.notes_key())
        };
        Some(Self {
            notes: inputs.statuses().map(note).collect(),
            producer: output::producer_of(log.topic_id(), tp.partition),
            checkpoints: Checkpoints::new(&pipeline, &tp, &log, threads),
            pipeline,
            inputs,
            budget: threads.budget(),
            task,
            topics: OutputTopics::default(),
            schemas: SchemaFetcher::default(),
            log,
            watch: None,
            watched: 0,
            leadership: Leadership::default(),
            replaying: Some(Replay::default()),
            start: Start::default(),
            progress: Progress::default(),
            is_keyed,
            catching_up: None,
            standby_check: stores::StandbyCheck::default(),
            is_clearing: false,
            has_changes: false,
            steps: Steps::default(),
            delivery: Delivery::default(),
            calls: calls::Calls::default(),
            replies: VecDeque::new(),
            reported_loss: None,
            silence: None,
            watermarks: WatermarkSchedule::new(),
            writers: writers::Writers::default(),
            wait_schedule: WaitSchedule::default(),
            rests_until: None,
            written_time: Timestamp::NONE,
            compactor: ChangelogCompactor::default(),
            fired_before: Timestamp::NONE,
            now: Instant::now(),
            since: Instant::now(),
            began: Timestamp::NONE,
        })
    }

    /// Does what is possible now. Returns whether there may be more.
    fn advance(&mut self, waker: &Waker) -> Result<bool, Pause> {
        self.take_moves();
        self.check_leadership(waker)?;
        if self.replaying.is_some() {
            if !self.replay(waker)? {
                let positions = self.start_positions(waker)?;
                self.activate(&positions);
            }
            return Ok(true);
        }
        self.drain_committed(waker)?;
        self.handle_store_requests();
        let failure = self.deliver(waker);
        self.end_compaction();
        self.write_progress_if_due();
        self.write(waker)?;
        match &failure {
            Some(DeliveryError::Permanent(reason)) => self.stop(reason),
            Some(DeliveryError::Lost(reason)) if self.confirm_loss() => self.stop(reason),
            Some(DeliveryError::Truncated(reason)) if !self.is_stopped() && self.confirm_loss() => {
                self.stop_for_decision(&format!(
                    "{reason}; process the input again with `vltava pipeline reset {} --to-earliest`, \
                     which repeats all outputs, or, for a table in SQL, with `REBUILD`",
                    self.pipeline.name()
                ));
            }
            _ => {}
        }
        self.update_committable(failure.is_some());
        self.confirm_reset(waker)?;
        let is_held = self.pipeline.is_paused()
            || self.rests_until.is_some()
            || self.pipeline.is_ending()
            || self.is_stopped()
            || self.steps.is_full()
            || self.progress.is_full()
            || failure.is_some() && self.is_output_removed()
            || self.checkpoints.must_wait()
            || self.delivery.bytes() > self.budget.uncommitted_bytes;
        if self.is_clearing && !is_held {
            self.is_clearing = !changelog::prepare_some(self.task.state(), CLEARED_BYTES);
            self.has_changes = true;
            if self.calls.awaits_clearing && !self.is_clearing {
                self.restore_inboxes();
            }
            self.write(waker)?;
            return Ok(true);
        }
        if !is_held {
            self.find_topics(waker)?;
        }
        if self.call_workers(is_held, waker) {
            // Results do not wait for an input that cannot be read.
            self.write(waker)?;
            waker.wake_by_ref();
        }
        let is_held = is_held || self.task.inboxes().is_full || self.is_stopped();
        let is_held =
            is_held || !self.schemas.fetch(&self.pipeline, &mut self.task, self.now, waker);
        let mut more = !is_held && self.read()?;
        let mut due = None;
        if !is_held && !more {
            (more, due) = self.pass_time();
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

    /// Pauses the task unless this node leads the changelog. A new leader replays the changelog first; a
    /// follower replays new entries continuously.
    fn check_leadership(&mut self, waker: &Waker) -> Result<(), Pause> {
        let view = self.log.view();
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
                self.progress = Progress::default();
                // The replay continues where the follower was.
                Ok(())
            }
            Role::Follower => {
                self.resign();
                drop(self.inputs.first().take_requests());
                self.inputs.statuses().for_each(|status| status.set_restarting(false));
                // A follower that is up to date can take over at once.
                let has_more = self.replay(waker)?;
                if !has_more {
                    self.check_stores_as_standby();
                }
                Err(if has_more { Pause::Until(self.now) } else { Pause::Woken })
            }
            Role::Offline => Err(Pause::Retry),
        }
    }

    /// Starts the task with the replayed state.
    fn activate(&mut self, positions: &[StartPosition]) {
        self.delivery = Delivery::new(self.leadership.producer_epoch());
        let replayed = self.replaying.as_ref().map_or(0, Replay::records);
        for output in self.replaying.take().into_iter().flat_map(|replay| replay.outputs) {
            self.delivery.add(output);
        }
        self.has_changes = self.start.is_reset();
        let (mut is_back, mut has_read) = (false, false);
        for (at, status) in self.inputs.statuses().enumerate() {
            // The stores are cleared only if it moves back. When it skips records, they are kept.
            is_back |= positions[at].is_back;
            let position = positions[at].position;
            has_read |= position.offset > status.access().view().log_start_offset;
            let (tp, id) = (&status.tp, status.access().topic_id());
            if !is_repartition(&tp.topic) && changelog::is_recreated(self.task.state(), tp, id) {
                status.on_recreated(self.pipeline.name());
            }
            self.task.go_to(at, position);
            status.set_committable(position);
            status.set_position(position.offset);
        }
        if is_back {
            changelog::begin_clearing(self.task.state());
        }
        self.reconcile_stores(has_read);
        let rows = self.task.state();
        let has = |key| rows.get(StoreId::TASK, key).is_some();
        self.is_clearing = has(changelog::CLEARING) || has(changelog::RETURNING);
        self.restore_partitioner();
        self.restore_inboxes();
        let time = self.restore_time();
        self.fired_before = self.task.fired_before();
        self.update_writers();
        (self.written_time, self.silence, self.watermarks) = (time, None, WatermarkSchedule::new());
        self.began = self.pipeline.access().now();
        let are_all_here = self.pipeline.access().are_all_here();
        self.notes.iter_mut().for_each(|notes| notes.on_activation(are_all_here));
        if !self.start.is_reset() {
            self.end_start();
        }
        let (pipeline, source) = (self.pipeline.name(), &self.inputs.first().tp);
        let inputs = self.inputs.statuses().zip(self.positions());
        let positions = inputs.map(|(status, next)| format!("{}@{}", status.tp, next.offset));
        let positions = positions.collect::<Vec<_>>().join(",");
        let rows_bytes = self.task.state().bytes();
        tracing::info!(pipeline, %source, %positions, rows_bytes, replayed, "the task is active");
    }

    /// Queues the outputs of committed entries for delivery.
    fn drain_committed(&mut self, waker: &Waker) -> Result<(), Pause> {
        loop {
            match self.steps.next_committed(waker) {
                Ok(None) => return Ok(()),
                Ok(Some(step)) => {
                    self.checkpoints.on_committed(step.end, step.entry.len());
                    self.fired_before = step.reached.fired_before;
                    self.task.inboxes_mut().0.on_committed();
                    step.outputs.into_iter().for_each(|output| self.delivery.add(output));
                    self.progress.on_committed(step.end.offset, step.reached);
                }
                Err(error) => {
                    tracing::info!(
                        pipeline = self.pipeline.name(), %error, "a changelog entry may be lost"
                    );
                    self.resign();
                    return Err(Pause::Retry);
                }
            }
        }
    }

    fn deliver(&mut self, waker: &Waker) -> Option<DeliveryError> {
        let access = self.pipeline.access().as_ref();
        let (delivered, failure) = self.delivery.advance(access, waker);
        // Otherwise they are sent again after a restart, even to a topic that was created again meanwhile.
        if delivered.iter().any(|output| !is_repartition(&output.tp.topic)) {
            self.progress.on_unwritten(self.now);
        }
        for output in delivered {
            let end = output.end().to_be_bytes();
            self.task.state().put(StoreId::TASK, &output.delivered(), Some(&end));
            // An earlier run has written a replayed output, and has usually delivered it, too.
            if !output.is_replayed {
                self.pipeline.observe(output.first_timestamp, self.since.elapsed(), output.records);
            }
        }
        failure
    }

    /// Reads and processes what is available. Returns whether there may be more.
    fn read(&mut self) -> Result<bool, Pause> {
        let before = self.positions();
        if self.must_wait(&before) {
            return Err(Pause::Retry);
        }
        if self.inputs.repair_tables(&mut self.task).map_err(|_| Pause::Retry)? {
            self.has_changes = true;
            return Ok(true);
        }
        let are_tables_read = self.are_tables_read();
        let (pipeline, bytes_max) = (self.pipeline.name(), self.budget.pinned_bytes);
        let read = self.inputs.read(&mut self.task, pipeline, bytes_max, are_tables_read);
        // The position also moves past deleted records, or back after a loss, without any new record.
        self.has_changes |= self.publish_positions() != before;
        // After the read: these records may have been placed by a number of partitions that is new.
        self.check_partitions()?;
        self.topics.refresh(&self.pipeline, &mut self.task);
        match read {
            Ok(true) => {}
            Ok(false) => return Ok(false),
            Err(Unreadable::Now) => return Err(Pause::Retry),
            Err(Unreadable::Lost(reason)) => {
                if self.confirm_loss() {
                    self.stop(&reason);
                }
                return Err(Pause::Retry);
            }
        }
        self.since = Instant::now();
        if !self.pipeline.begin_work(self.inputs.first(), self.since) {
            return Ok(true);
        }
        self.update_clocks();
        self.update_writers();
        let (records, step_bytes) = (self.task.records(), self.task.step_bytes());
        self.task.noted(&mut self.notes, |task| self.inputs.feed(task));
        if self.has_read_streams(&before) {
            self.silence = None;
            // If all writers are idle, watermarks alone do not count: this task may have caused them.
            if self.task.records() > records || !self.task.are_writers_idle() {
                self.watermarks.on_read();
            }
        }
        let positions = self.publish_positions();
        self.inputs.first().set_works_since(None);
        self.pipeline.collect(&mut self.task, self.since.elapsed());
        self.has_changes |= self.task.step_bytes() != step_bytes;
        if positions != before {
            self.progress.on_unwritten(self.now);
        }
        if let Some(stop) = self.task.stopped() {
            self.stop(&stop.to_string());
            self.inputs.statuses().for_each(|status| status.note_failed_record(stop));
        }
        Ok(true)
    }

    fn positions(&self) -> Vec<Position> {
        (0..self.inputs.statuses().count()).map(|at| self.task.read_up_to(at)).collect()
    }

    /// Returns the positions, and shares them with the pipeline: a pause waits until they are committed.
    fn publish_positions(&self) -> Vec<Position> {
        let positions = self.positions();
        for (status, position) in self.inputs.statuses().zip(&positions) {
            status.set_position(position.offset);
        }
        positions
    }

    /// Looks up the output topics that are not known yet, and creates missing ones.
    fn find_topics(&mut self, waker: &Waker) -> Result<(), Pause> {
        if self.topics.find(&self.pipeline, &mut self.task, waker)? {
            return Ok(());
        }
        // A topic was just looked up, and does not accept a record. Next time only that record fails.
        self.resign();
        Err(Pause::Retry)
    }

    /// Appends an entry if something has changed.
    fn write(&mut self, waker: &Waker) -> Result<(), Pause> {
        self.task.index_events();
        if let Some(step) = self.steps.take_refused() {
            self.append(step)?;
        }
        if !self.has_changes {
            return Ok(());
        }
        self.confirm_partitions(waker)?;
        self.note_scattered();
        self.find_topics(waker)?;
        self.has_changes = false;
        self.progress.on_entry(self.now);
        let step = self.steps.begin();
        self.task.inboxes_mut().0.on_entry();
        self.write_watermarks();
        let positions = self.positions();
        let mut batches = Vec::new();
        self.task.outputs_mut().close(&mut batches);
        let fired_before = self.task.fired_before();
        self.written_time = self.task.time();
        self.task.save_time();
        let rows = self.task.state();
        let producer = (self.producer, self.leadership.producer_epoch());
        let number = |batch: OutputBatch| Output::number(batch, rows, producer);
        let outputs: Vec<_> = batches.into_iter().map(number).collect();
        for (status, position) in self.inputs.statuses().zip(&positions) {
            changelog::set_position(rows, &status.tp, status.access().topic_id(), *position);
        }
        rows.put_size();
        let output_bytes: usize = outputs.iter().map(|output| output.bytes.len()).sum();
        let new_bytes = rows.changed_bytes() + output_bytes;
        let mut changes = rows.take_changes();
        let log_end = self.log.view().high_watermark;
        self.compactor.rewrite(rows, &mut changes, new_bytes, step, log_end);
        let end = rows.entry() + (changes.rows().count() + outputs.len()) as i64;
        rows.set_entry(end);
        let end =
            Position { offset: end, leader_epoch: self.leadership.epoch().unwrap_or_default() };
        let entry = changelog::encode(changes.rows(), &outputs, self.pipeline.access().now());
        self.check_rows()?;
        let (unanswered, events) = (self.task.first_unanswered(), self.task.inboxes().events());
        let reached = Reached { positions, fired_before, events, unanswered };
        self.append(Step { entry, end, outputs, reached })
    }

    fn append(&mut self, mut step: Step) -> Result<(), Pause> {
        let is_late = planted(Bug::EntryInLaterEpoch);
        let epoch =
            if is_late { Some(self.log.view().leader_epoch) } else { self.leadership.epoch() };
        match self.log.append(epoch, &step.entry) {
            Ok(ticket) => {
                if planted(Bug::OutputBeforeCommit) {
                    step.outputs.drain(..).for_each(|output| self.delivery.add(output));
                }
                if planted(Bug::CommittableWhenAppended) {
                    self.inputs.first().set_committable(step.reached.positions[0]);
                }
                self.compactor.on_entry(step.entry.len());
                self.steps.on_appended(step, ticket);
                Ok(())
            }
            Err(AppendError::Full) => {
                self.steps.on_refused(step);
                Err(Pause::Retry)
            }
            Err(AppendError::Elsewhere(_) | AppendError::Fenced) => {
                self.resign();
                Err(Pause::Retry)
            }
            Err(error) => {
                self.stop(&format!("its changelog rejects an entry: {error}"));
                self.resign();
                Err(Pause::Woken)
            }
        }
    }

    /// Notes a report that records are lost, and returns whether leaders keep reporting it. A leader that
    /// does not know yet that it was deposed reports the same for a while.
    fn confirm_loss(&mut self) -> bool {
        let (first, last) = self.reported_loss.unwrap_or((self.now, self.now));
        let first = if self.now - last > TICK { self.now } else { first };
        self.reported_loss = Some((first, self.now));
        self.now - first >= DEPOSED_MAX || planted(Bug::OldLeaderBelieved)
    }

    /// Its state, for the simulator: as of an offset of the changelog if it follows, or as of its epoch if it
    /// is active. `None` while something is uncommitted.
    #[cfg(test)]
    pub(crate) fn known(
        &self,
    ) -> Option<(
        Result<Position, vltava_protocol::ids::LeaderEpoch>,
        &crate::state::store::StateStore,
    )> {
        let is_settled = !self.has_changes && self.steps.are_committed();
        let at = match (&self.replaying, self.leadership.epoch()) {
            (Some(replay), _) => Ok(replay.at?),
            (None, Some(epoch)) if is_settled => Err(epoch),
            (None, _) => return None,
        };
        Some((at, self.task.known()))
    }

    #[cfg(test)]
    pub(crate) fn log(&self) -> TopicPartition {
        let source = &self.inputs.first().tp;
        TopicPartition::new(
            changelog::name_of(&self.pipeline.program().namespace, &source.topic),
            source.partition,
        )
    }

    fn stop(&self, reason: &str) {
        if self.task.lost_rows().is_some() {
            // The lost rows may be the cause, and they will be restored.
            return;
        }
        let news = self.inputs.statuses().filter(|status| status.stop(reason)).count();
        if news > 0 {
            let (pipeline, source) = (self.pipeline.name(), &self.inputs.first().tp);
            tracing::error!(pipeline, %source, reason, "the task stops");
        }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.inputs.statuses().any(|status| status.is_stopped())
    }

    /// Whether it should end and has finished what it started. Undelivered outputs are in the changelog.
    fn is_over(&mut self, waker: &Waker) -> bool {
        let is_retired = self.inputs.statuses().any(|status| status.is_retired());
        let is_ending = is_retired || self.pipeline.is_ending();
        if is_ending && self.is_stopped() && !self.steps.are_committed() {
            // The next executor on this node must not replay the changelog before these are decided.
            self.resign();
        }
        let is_written =
            !self.has_changes && self.progress.due().is_none() && self.steps.are_committed();
        is_ending
            && self.leadership.is_decided(waker)
            && (is_written && self.delivery.bytes() == 0
                || self.leadership.epoch().is_none()
                || self.is_stopped())
    }
}

impl Job for StatefulExecutor {
    fn turn(&mut self, now: Instant, waker: &Waker) -> Turn {
        self.now = now;
        self.inputs.begin_turn(now, waker);
        if self.watched != self.pipeline.changes() {
            self.watched = self.pipeline.changes();
            self.watch = None;
            self.writers.invalidate();
            self.check_replica();
            self.inputs.count_writers(&self.pipeline, &mut self.task);
        }
        self.watch.get_or_insert_with(|| {
            let stamp = Stamp::new(waker.clone());
            let mut watches = self.inputs.watch(&stamp);
            watches.push(self.log.watch(stamp.clone().into()));
            (stamp, watches)
        });
        if self.pipeline.is_killed() {
            return Turn::Done;
        }
        self.rests_until.take_if(|until| *until <= now);
        // A restore is not limited.
        let is_limited = self.replaying.is_none() && self.rests_until.is_none();
        let begun = self.pipeline.cpu.begin().filter(|_| is_limited);
        let advanced = self.advance(waker);
        self.rests_until = self.rests_until.or(self.pipeline.cpu.end(begun, now));
        let advanced = self.check_rows().and(advanced);
        self.maintain_checkpoint(waker);
        self.inputs.first().set_kept_bytes(self.task.state().bytes());
        if self.is_over(waker) {
            return Turn::Done;
        }
        let entry_due = self.progress.due().filter(|_| self.leadership.epoch().is_some());
        let dues =
            [self.report(), entry_due, self.rests_until, self.calls_due(), self.schemas.due(now)];
        Turn::after(advanced, now, dues.into_iter().flatten().min())
    }

    #[cfg(test)]
    fn task(&self) -> Option<&Self> {
        Some(self)
    }
}

impl Drop for StatefulExecutor {
    fn drop(&mut self) {
        for status in self.inputs.statuses() {
            status.set_restarting(false);
            status.set_restoring(None);
            status.set_has_executor(false);
        }
        self.pipeline.running.fetch_sub(1, Ordering::AcqRel);
        self.pipeline.ended();
    }
}
