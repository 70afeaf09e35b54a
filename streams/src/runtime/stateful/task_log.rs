//! Writes the task's state to its changelog, and restores it from there and from its checkpoint.
//!
//! ```text
//! log start       outputs_from              checkpoint                 high watermark
//!     │                ├── outputs are read ────┼── rows and outputs are read ──┤
//! ```

use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use vltava_protocol::ids::{LeaderEpoch, Offset, ProducerId, TopicPartition};
use vltava_protocol::record::batch::BatchHeader;

use super::checkpoints::{Checkpoints, LogStatus, NO_REPLICA, PASSED};
use super::execution::Execution;
use super::leadership::Leadership;
use super::steps::{Reached, Step};
use crate::bugs::{Bug, planted};
use crate::log_access::truncation::{Continuity, epoch_of};
use crate::log_access::{PartitionAccess, Position, Role, View};
use crate::runtime::shared::Shared;
use crate::runtime::task_status::Restoring;
use crate::runtime::{Pause, Spawner};
use crate::state::changelog;
use crate::state::compactor::ChangelogCompactor;
use crate::state::output::{Output, next_sequence, producer_epoch, producer_of};
use crate::state::store::StoreId;
use crate::task::outcome::RecordId;

/// How many bytes of the changelog are replayed per turn. A task that is not further behind is up to date.
const REPLAY_BYTES: usize = 4 << 20;

/// The durable state of a task: its changelog, and the checkpoint on this node.
///
/// **Invariant:** the changelog is either replayed or written. Only [`Self::end_replay`] and
/// [`Self::drop_rows`] switch between the two.
pub(super) struct TaskLog {
    log: Arc<dyn PartitionAccess>,
    producer: ProducerId,
    /// `None` while the task is active.
    replaying: Option<Replay>,
    compactor: ChangelogCompactor,
    checkpoints: Checkpoints,
}

/// The progress of a replay.
#[derive(Default)]
struct Replay {
    /// The position of the rows. `None` until it is known whether there is a checkpoint.
    at: Option<Position>,
    /// Where it has started: at the checkpoint, or at the start of the changelog.
    from: Offset,
    /// The next entry before the checkpoint whose outputs must be read.
    outputs_at: Offset,
    /// The undelivered outputs so far.
    outputs: Vec<Output>,
}

impl Replay {
    /// The first entry whose outputs may be undelivered, if that is before the rows' position.
    fn oldest_entry(&self) -> Option<Offset> {
        let unread = Some(self.outputs_at).filter(|at| *at < self.from);
        self.outputs.first().map(|output| output.entry).or(unread)
    }
}

impl TaskLog {
    /// `None` if the changelog is not known on this node.
    pub(super) fn open(
        pipeline: &Arc<Shared>,
        tp: &TopicPartition,
        threads: &Spawner,
    ) -> Option<Self> {
        let log = pipeline.access().open(tp)?;
        Some(Self {
            producer: producer_of(log.topic_id(), tp.partition),
            replaying: Some(Replay::default()),
            compactor: ChangelogCompactor::default(),
            checkpoints: Checkpoints::new(pipeline, tp, &log, threads),
            log,
        })
    }

    pub(super) fn access(&self) -> &dyn PartitionAccess {
        self.log.as_ref()
    }

    pub(super) fn checkpoints(&self) -> &Checkpoints {
        &self.checkpoints
    }

    pub(super) fn is_replaying(&self) -> bool {
        self.replaying.is_some()
    }

    /// The position of the replayed rows, for the simulator.
    #[cfg(test)]
    pub(super) fn replayed_to(&self) -> Option<Position> {
        self.replaying.as_ref()?.at
    }

    /// Returns the number of replayed records, and the undelivered outputs among them.
    pub(super) fn end_replay(&mut self) -> (i64, Vec<Output>) {
        let Replay { at, from, outputs, .. } =
            self.replaying.take().expect("only a replaying task is activated");
        (at.map_or(0, |at| self.log.records_between(from, at.offset)), outputs)
    }

    /// Takes the outputs and the changed rows of the task, and encodes them as the entry of a step.
    pub(super) fn encode(&mut self, cx: &mut Execution, step: u64, epoch: LeaderEpoch) -> Step {
        assert!(!self.is_replaying(), "a step is written before the state is restored");
        let positions = cx.positions();
        assert!(cx.task.unknown_topics().next().is_none(), "an output is missing from its entry");
        let batches: Vec<_> = cx.task.resources_mut().close().collect();
        if cx.task.permits.is_limited() {
            cx.task.resources_mut().outputs.free_buffers();
        }
        let fired_before = cx.task.fired_before();
        cx.task.save_time();
        let rows = cx.task.state();
        let base_offset = rows.entry();
        let producer = (self.producer, producer_epoch(epoch));
        let number = |batch| Output::number(batch, rows, producer);
        let outputs: Vec<_> = batches.into_iter().map(number).collect();
        for (status, position) in cx.inputs.statuses().zip(&positions) {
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
        let end = Position { offset: end, leader_epoch: epoch };
        let entry = changelog::encode(changes.rows(), &outputs, cx.pipeline.access().now());
        // Checkpoints and the compaction rely on these offsets, which are not read back from the changelog.
        let records = BatchHeader::parse(&entry).expect("it was just built").record_count;
        assert!(base_offset + i64::from(records) == end.offset, "an entry has another length");
        assert!(cx.task.known().changed_bytes() == 0, "a change is missing from its entry");
        cx.task.resources_mut().usage.written_bytes += entry.len() + output_bytes;
        let unfinished = cx.task.first_unfinished();
        let events = cx.task.unfinished_count();
        let reached = Reached { positions, fired_before, events, unfinished };
        let output_memory = cx.task.permits.keep(output_bytes);
        let outputs = if output_memory.is_some() { outputs } else { Vec::new() };
        let entry_bytes = entry.len();
        Step { entry, entry_bytes, end, outputs, output_memory, entry_permit: None, reached }
    }

    pub(super) fn on_appended(&mut self, step: &Step) {
        self.compactor.on_entry(step.entry_bytes);
    }

    pub(super) fn on_committed(&mut self, step: &Step) {
        self.checkpoints.on_committed(step.end, step.entry_bytes);
    }

    /// Returns the id of the task's next record for a partition, if the task has written to that partition.
    pub(super) fn next_record_id(&self, cx: &Execution, tp: &TopicPartition) -> Option<RecordId> {
        let (epoch, sequence) = next_sequence(cx.task.known(), tp)?;
        Some(RecordId { producer: self.producer.0, epoch: epoch.0, sequence: sequence.0 })
    }

    /// Starts the replay again. The task must not be active.
    pub(super) fn drop_rows(&mut self, cx: &mut Execution) {
        cx.task.state().reset();
        self.replaying = Some(Replay::default());
        self.compactor = ChangelogCompactor::default();
        self.checkpoints.on_rows_dropped();
        cx.set_restoring(Some(Restoring::default()));
    }

    /// Replays more of the changelog, as a new leader or as a follower. Returns whether there may be more.
    pub(super) fn replay(
        &mut self,
        cx: &mut Execution,
        leadership: &Leadership,
        waker: &Waker,
    ) -> Result<bool, Pause> {
        assert!(self.is_replaying(), "the changelog is replayed into an active task");
        let view = self.log.view();
        let is_leader = leadership.epoch().is_some();
        if is_leader && !leadership.holds(&view) {
            // This high watermark may not be the changelog's. The next turn resigns.
            return Ok(true);
        }
        let Some(Replay { at: Some(at), from, outputs_at, .. }) = self.replaying else {
            return self.begin_replay(cx, &view, waker).map(|()| true);
        };
        if from < view.log_start_offset && at.offset <= view.log_start_offset {
            // Compaction has deleted the next entries. Their rows were rewritten later, if they still exist.
            self.drop_rows(cx);
            return Ok(true);
        }
        // The outputs before the start of the changelog are delivered.
        let outputs_at = outputs_at.max(view.log_start_offset);
        if outputs_at < from {
            return self.replay_outputs(cx, outputs_at, from).map(|()| true);
        }
        let has_more = at.offset < view.high_watermark;
        if has_more && self.checkpoints.must_wait() {
            report_replay(cx, self.access(), from, at, &view);
            return Err(Pause::Woken);
        }
        let found = if has_more { self.log.read(at.offset, REPLAY_BYTES) } else { Ok(Vec::new()) };
        let Ok(found) = found else {
            if planted(Bug::ReplayedTwice) {
                self.replaying = Some(Replay::default());
            }
            report_replay(cx, self.access(), from, at, &view);
            // The log start may have just moved; the next attempt sees it.
            return Err(Pause::Retry);
        };
        match at.continuity(self.log.as_ref(), epoch_of(&found)) {
            Continuity::Whole | Continuity::Beyond => {}
            Continuity::LostFrom(end) => {
                let pipeline = cx.pipeline.name();
                tracing::error!(pipeline, %end, "the changelog has lost its end: it is replayed again");
                self.drop_rows(cx);
                return Ok(true);
            }
            Continuity::Behind => return Err(Pause::Retry),
        }
        let rows = cx.task.state();
        let replay = self.replaying.as_mut().expect("it is replaying");
        for batches in &found {
            let Some(end) = changelog::replay(batches, rows, &mut replay.outputs) else {
                return Err(self.on_unreadable(cx, &found));
            };
            replay.at = Some(end);
            self.compactor.on_entry(batches.len());
            self.checkpoints.on_committed(end, batches.len());
        }
        let at = replay.at.unwrap_or(at);
        report_replay(cx, self.access(), from, at, &view);
        self.drop_delivered(cx)?;
        if is_leader && !has_more {
            // The former leader may have deleted entries since this node last followed it.
            self.checkpoints.discard_if_passed(view.log_start_offset);
        }
        Ok(has_more)
    }

    /// Starts a replay at the checkpoint, if the changelog continues it. Otherwise at the start.
    fn begin_replay(
        &mut self,
        cx: &mut Execution,
        view: &View,
        waker: &Waker,
    ) -> Result<(), Pause> {
        let Poll::Ready(saved) = self.checkpoints.halt(waker) else { return Err(Pause::Retry) };
        let mut at = Position::at(view.log_start_offset);
        let mut outputs_at = at.offset;
        if let Some(saved) = saved {
            let mark = saved.mark;
            if let Some(reason) = self.why_stale(cx, mark.end, view)? {
                self.checkpoints.discard(reason);
                return Ok(());
            }
            at = if mark.end.offset < at.offset { at } else { mark.end };
            outputs_at = if planted(Bug::OutputsBeforeCheckpointLost) {
                at.offset
            } else {
                mark.outputs_from
            };
            cx.task.state().restore(&saved);
            self.compactor.on_entry(mark.log_bytes);
            let (pipeline, source) = (cx.pipeline.name(), &cx.inputs.first().tp);
            let offset = at.offset;
            tracing::info!(pipeline, %source, %offset, "restoring the state from a checkpoint");
        }
        cx.task.state().set_entry(at.offset);
        self.checkpoints.on_committed(at, 0);
        let from = at.offset;
        let outputs = Vec::new();
        self.replaying = Some(Replay { at: Some(at), from, outputs_at, outputs });
        pause_if_rows_are_lost(cx)
    }

    /// Why the changelog does not continue a checkpoint that ends at `end`, if it does not. Pauses while this
    /// replica cannot know.
    fn why_stale(
        &self,
        cx: &Execution,
        end: Position,
        view: &View,
    ) -> Result<Option<&'static str>, Pause> {
        if !self.has_replica(cx) {
            // It has moved while this node was down.
            return Ok(Some(NO_REPLICA));
        }
        if end.offset <= view.log_start_offset {
            // It may have rows whose removal is no longer in the changelog.
            return Ok((!planted(Bug::PassedCheckpointContinued)).then_some(PASSED));
        }
        let is_lost = if end.offset <= view.high_watermark {
            // Logs that agree on the offset and the epoch of an entry agree on all entries before it.
            let found = self.log.read(Offset(end.offset.0 - 1), 1).map_err(|_| Pause::Retry)?;
            let (_, last) = changelog::entries(&found).next().flatten().ok_or(Pause::Retry)?;
            last != end
        } else {
            // A follower that has just started does not know yet how much of its log is committed.
            let is_lost =
                matches!(end.continuity(self.log.as_ref(), None), Continuity::LostFrom(_));
            (is_lost || view.role == Role::Leader).then_some(true).ok_or(Pause::Woken)?
        };
        let is_lost = is_lost && !planted(Bug::DivergedCheckpointUsed);
        Ok(is_lost.then_some("the changelog has lost entries that it contains"))
    }

    /// Collects outputs of the entries between two offsets, whose rows are in the checkpoint.
    fn replay_outputs(
        &mut self,
        cx: &mut Execution,
        from: Offset,
        to: Offset,
    ) -> Result<(), Pause> {
        let found = self.log.read(from, REPLAY_BYTES).map_err(|_| Pause::Retry)?;
        if found.is_empty() {
            // The changelog has lost its end since the checkpoint was checked.
            self.drop_rows(cx);
            return Err(Pause::Retry);
        }
        let replay = self.replaying.as_mut().expect("it is replaying");
        for entry in changelog::entries(&found) {
            let end = entry.and_then(|(entry, end)| {
                let is_before = end.offset <= to;
                if is_before {
                    changelog::outputs(&entry, &mut replay.outputs)?;
                }
                Some(end.offset)
            });
            let Some(end) = end else { return Err(self.on_unreadable(cx, &found)) };
            replay.outputs_at = end;
        }
        self.drop_delivered(cx)
    }

    /// Drops the replayed outputs that are delivered according to the rows.
    fn drop_delivered(&mut self, cx: &mut Execution) -> Result<(), Pause> {
        let rows = cx.task.state();
        let replay = self.replaying.as_mut().expect("it is replaying");
        replay.outputs.retain(|output| {
            output.end() > changelog::number(rows, StoreId::TASK, &output.delivered())
        });
        pause_if_rows_are_lost(cx)
    }

    fn on_unreadable(&mut self, cx: &mut Execution, found: &[Bytes]) -> Pause {
        cx.stop(&changelog::why_unreadable(found));
        self.drop_rows(cx);
        Pause::Woken
    }

    /// Deletes the start of the changelog when a compaction is complete, and the checkpoint has passed it.
    pub(super) fn end_compaction(&mut self, committed: u64, undelivered: Option<Offset>) {
        if let Some(before) = self.compactor.deletable(committed, undelivered)
            && (self.checkpoints.has_passed(before) || planted(Bug::StartPassesCheckpoint))
        {
            self.compactor.end();
            self.log.delete_records(before);
        }
    }

    /// See [`Checkpoints::maintain`]. `undelivered` is the oldest entry in the outbox.
    #[must_use]
    pub(super) fn maintain_checkpoint(
        &mut self,
        cx: &mut Execution,
        undelivered: Option<Offset>,
        waker: &Waker,
    ) -> bool {
        let replay = self.replaying.as_ref();
        let log = LogStatus {
            bytes: self.compactor.log_bytes(),
            undelivered: replay.map_or(undelivered, Replay::oldest_entry),
            replayed: replay.map(|_| self.log.as_ref()),
        };
        self.checkpoints.maintain(cx, log, waker)
    }

    /// Discards the checkpoint if the replica of the changelog has left this node. Returns whether it has.
    pub(super) fn discard_if_moved(&mut self, cx: &Execution) -> bool {
        let has_moved = !self.has_replica(cx);
        if has_moved && self.checkpoints.end_on_disk().is_some() {
            self.checkpoints.discard(NO_REPLICA);
        }
        has_moved
    }

    /// Whether this node is assigned a replica of the changelog.
    fn has_replica(&self, cx: &Execution) -> bool {
        cx.pipeline.access().has_replica(self.log.topic_id(), cx.inputs.first().tp.partition)
    }
}

/// Ends the turn if rows were lost. The executor then starts the replay again.
fn pause_if_rows_are_lost(cx: &Execution) -> Result<(), Pause> {
    if cx.task.lost_rows().is_some() { Err(Pause::Retry) } else { Ok(()) }
}

/// Reports a replay that has not reached the high watermark of `view` as restoring.
fn report_replay(
    cx: &Execution,
    log: &dyn PartitionAccess,
    from: Offset,
    at: Position,
    view: &View,
) {
    let replayed = log.records_between(from, at.offset);
    let left = log.records_between(at.offset, view.high_watermark);
    let total = replayed.saturating_add(left);
    cx.set_restoring((left > 0).then_some(Restoring { node: None, replayed, total: Some(total) }));
}
