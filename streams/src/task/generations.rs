//! The readers of weighted tables, and how they repair what they have missed.
//!
//! A reader has no rows. It sends each record to the task of its key, marked with a *generation*. After
//! missed tombstones, a loss, a reset or the recreation of the topic, it starts a new generation and reads
//! the partition again. It then tells all tasks that the generation is complete, and they retract older rows.
//!
//! **Invariant:** a generation is complete only at the current end of the partition. Compaction can remove
//! a record before it is read again, and only a later record then has its key.

use std::iter::successors;
use std::panic::{AssertUnwindSafe, catch_unwind};

use vltava_protocol::format::Since;
use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp, TopicId};
use vltava_protocol::record::record::Headers;

use super::{Input, StreamTask};
use crate::bugs::{Bug, planted};
use crate::log_access::Position;
use crate::operator_kind::OperatorKind;
use crate::record::RawRecord;
use crate::state::changelog::MetadataRow;
use crate::state::store::StoreId;
use crate::state::timers::Timer;
use crate::task::processor::{InputBatch, ProcessorId, Run, Stage, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::failures::take_failure;
use crate::task::resources::sending::{Generation, Notice, Removed, Sending};

/// The short form of a topic's id that each entry has.
pub(crate) fn topic_hash(id: TopicId) -> u32 {
    let words = id.0.as_bytes().as_chunks().0.iter();
    words.fold(u32::MAX, |hash, word| hash ^ u32::from_be_bytes(*word))
}

impl StreamTask {
    /// How many chains read an input as a weighted table.
    pub(crate) fn table_count(&self, input: usize) -> usize {
        self.inputs[input].tables
    }

    /// Whether generations repair all effects of an input's records.
    pub(crate) fn has_only_tables(&self, input: usize) -> bool {
        self.table_count(input) == self.inputs[input].stages.len()
    }

    /// `None` unless the input is read as a weighted table.
    fn generation(&self, input: usize) -> Option<Generation> {
        let Input { source, tables: 1.., .. } = &self.inputs[input] else { return None };
        let row = self.resources.state.get(StoreId::TASK, &MetadataRow::Generation.key(source));
        Some(row.and_then(|row| serde_json::from_slice(row).ok()).unwrap_or_default())
    }

    /// Call this before the records of an input are processed.
    pub(super) fn load_generation(&mut self, input: usize) {
        let generation = self.generation(input).unwrap_or_default();
        self.resources.sending = Sending { generation, ..Sending::default() };
    }

    fn update_generation(&mut self, input: usize, update: impl FnOnce(&mut Generation)) -> bool {
        let Some(before) = self.generation(input) else { return false };
        let mut after = before.clone();
        update(&mut after);
        if after != before {
            let key = MetadataRow::Generation.key(&self.inputs[input].source);
            let row = serde_json::to_vec(&after).expect("it has only numbers and flags");
            self.resources.state.put(StoreId::TASK, &key, Some(&row));
            self.resources.begin_record();
        }
        after != before
    }

    /// Call this when an input has got its start position. `known` is its position in the changelog, which
    /// differs after a reset. Returns whether the state has changed.
    pub(crate) fn open_table(
        &mut self,
        input: usize,
        id: TopicId,
        known: Option<Position>,
    ) -> bool {
        let Some(stored) = self.generation(input) else { return false };
        let topic = topic_hash(id);
        let start = self.read_up_to(input);
        let reached = stored.reached.get().filter(|_| !planted(Bug::ReachedNotRestored));
        self.inputs[input].reached =
            reached.copied().unwrap_or(Position::at(Offset(stored.streams_from)));
        // The rows are from the records before the known position, whatever an operator has set.
        self.go_to(input, known.filter(|_| !planted(Bug::ResetHidesLoss)).unwrap_or(start));
        let is_reset = known.is_some_and(|known| known.offset != start.offset);
        // The first generation of a running pipeline is 1.
        let is_new = stored.number == 0;
        let is_other_log = if is_new { start.offset > Offset::ZERO } else { stored.topic != topic };
        if is_reset || is_other_log {
            let reached = if is_other_log { self.read_up_to(input) } else { self.furthest(input) };
            // During a generation, the committed offset is behind the streams. Moving it forward repeats
            // nothing.
            let is_forward = !is_other_log && start.offset > self.position(input);
            let streams =
                if is_forward { start.offset.max(self.first_unread(input)) } else { start.offset };
            self.go_to(input, Position::at(start.offset));
            self.set_reached(input, reached, streams);
        }
        self.update_generation(input, |it| {
            if is_reset || is_other_log {
                (it.is_outdated, it.is_incomplete) = (true, false);
            }
            it.number = it.number.max(1);
            it.topic = topic;
        })
    }

    /// Records how far the tables and the streams of an input have read, before it goes back.
    fn set_reached(&mut self, input: usize, tables: Position, streams: Offset) {
        self.inputs[input].reached = tables;
        let reached = Since::new(self.resources.version, tables);
        self.update_generation(input, |it| (it.reached, it.streams_from) = (reached, streams.0));
    }

    /// Asks for a new generation. A running one is completed first, so that frequent compaction cannot keep
    /// the reader from reaching the end. Returns whether that is new.
    pub(crate) fn on_missed_tombstones(&mut self, input: usize) -> bool {
        self.update_generation(input, |it| it.is_outdated |= !planted(Bug::MissedTombstonesIgnored))
    }

    /// Moves an input back, because its log has lost the records from `end` on. Its tables get a new
    /// generation.
    pub(crate) fn on_truncated(&mut self, input: usize, end: Position) {
        let streams = self.first_unread(input).min(end.offset);
        self.go_to(input, end);
        self.repeat_tables(input, end, streams);
    }

    /// Asks for a generation whose entries replace all earlier ones, because the log may have lost the
    /// records from `end` on. The streams of the input continue at `streams`.
    pub(crate) fn repeat_tables(&mut self, input: usize, end: Position, streams: Offset) {
        if self.table_count(input) == 0 {
            return;
        }
        self.go_to(input, Position::at(end.offset.min(streams)));
        self.set_reached(input, end, streams);
        self.update_generation(input, |it| {
            (it.is_outdated, it.is_incomplete) = (true, false);
            if !planted(Bug::TruncationNotCounted) {
                it.truncations = it.truncations.wrapping_add(1);
            }
        });
    }

    /// How far the tables of an input have read in any generation. If the log loses records before that, the
    /// entries of those records would win against all that replace them.
    pub(crate) fn furthest(&self, input: usize) -> Position {
        let position = self.read_up_to(input);
        let reached = self.inputs[input].reached;
        let has_read = position.leader_epoch != LeaderEpoch::NONE;
        // Records of an earlier epoch that end at the same offset are not those that were read.
        let order = |it: Position| (it.offset, it.leader_epoch);
        if has_read && order(position) >= order(reached) { position } else { reached }
    }

    /// The position of an input, or the one from which it has gone back for a generation.
    pub(crate) fn first_unread(&self, input: usize) -> Offset {
        self.position(input).max(Offset(self.generation(input).map_or(0, |it| it.streams_from)))
    }

    pub(crate) fn needs_generation(&self, input: usize) -> bool {
        self.generation(input).is_some_and(|it| it.is_outdated && !it.is_incomplete)
    }

    /// Whether the tables of an input need a generation, or have not completed one.
    pub(crate) fn is_repairing(&self, input: usize) -> bool {
        self.generation(input).is_some_and(|it| it.is_outdated || it.is_incomplete)
    }

    /// Goes back to the start of the log.
    pub(crate) fn begin_generation(&mut self, input: usize) {
        self.set_reached(input, self.furthest(input), self.first_unread(input));
        self.update_generation(input, |it| {
            it.number = it.number.saturating_add(1);
            (it.is_outdated, it.is_incomplete) = (false, true);
            it.removed = Removed::default();
        });
        self.go_to(input, Position::at(Offset::ZERO));
    }

    /// Completes the generation of an input that has been read to its `end`. Returns whether it has.
    pub(crate) fn complete_generation(&mut self, input: usize, end: Offset) -> bool {
        if self.position(input) < end && !vltava_port::bugs::planted("generation is ended early") {
            return false;
        }
        let Some(generation) = self.generation(input).filter(|it| it.is_incomplete) else {
            return false;
        };
        self.notify(input, Notice::Complete(generation.number))
            && self.update_generation(input, |it| it.is_incomplete = false)
    }

    /// Reports the offsets before which an input has no records and no tombstones any more, so that those
    /// deletions are forgotten. The notice waits until it follows all their entries.
    pub(crate) fn report_removed(&mut self, input: usize, records: Offset, tombstones: Offset) {
        let end = records.max(tombstones);
        if end <= Offset::ZERO || self.position(input) < end {
            return;
        }
        let Some(known) = self.generation(input).filter(|it| !it.is_outdated) else { return };
        let removed = Removed {
            generation: known.number,
            records: records.0.max(known.removed.records),
            tombstones: tombstones.0.max(known.removed.tombstones),
        };
        if removed != known.removed && self.notify(input, Notice::Removed(removed)) {
            self.update_generation(input, |it| it.removed = removed);
        }
    }

    /// Sends a notice to all tasks that store the rows of an input. Returns whether it has.
    fn notify(&mut self, input: usize, notice: Notice) -> bool {
        let offset = self.position(input);
        let Self { inputs, resources, .. } = self;
        let Input { source, stages, tables, .. } = &mut inputs[input];
        let payload = &serde_json::to_vec(&(source.partition.0, notice)).unwrap_or_default();
        let timestamp = resources.time.now.max(Timestamp(0));
        let headers = Headers::default();
        let origin = RawRecord { source, offset, timestamp, key: None, value: None, headers };
        let timer = Timer { due: timestamp, store: StoreId::TASK, payload };
        resources.begin_record();
        let mut cx = TaskContext { origin, task: resources };
        if stages[..*tables].iter_mut().any(|stage| stage.on_timer(timer, &mut cx).is_err()) {
            resources.roll_back();
            return false;
        }
        true
    }
}

impl Run<'_> {
    /// Ends the run of a table's chain. What it has sent stays, even if a record fails in another chain.
    pub(super) fn settle_table(&mut self, stage: &mut dyn Stage, batch: &InputBatch<'_>) {
        let mut records = batch.records().map_while(Result::ok);
        for offset in self.failed.drain(..) {
            let Some(record) = records.find(|record| record.offset == offset) else { break };
            self.task.begin_withdrawal();
            let deleted = catch_unwind(AssertUnwindSafe(|| stage.delete(record, self.task)));
            self.task.end_withdrawal(deleted.unwrap_or(false));
        }
        self.task.begin_record();
    }
}

impl Resources {
    /// Whether the records of a source or a worker become the entries of a table.
    pub(crate) fn sends_rows_of(&self, node: ProcessorId) -> bool {
        let mut senders = self.nodes.iter().filter(|it| it.operator == OperatorKind::SendRows);
        let before =
            |id: &ProcessorId| Some(&self.nodes[id.0]).filter(|it| it.worker.is_none())?.input;
        senders.any(|it| successors(it.input, before).last() == Some(node))
    }

    /// A record that has failed now passes through its chain again, without its value. So the previous row of
    /// its key is removed.
    pub(super) fn begin_withdrawal(&mut self) {
        self.begin_record();
        self.sending.has_failed = true;
    }

    /// If that has failed too, the key is invalid, and has never had a row.
    pub(super) fn end_withdrawal(&mut self, has_succeeded: bool) {
        self.sending.has_failed = false;
        if has_succeeded {
            // The task of its key counts it, until a later record replaces it.
            self.count_failed_record(-1);
        } else {
            take_failure();
            self.roll_back();
        }
    }
}
