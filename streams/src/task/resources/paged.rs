//! The work that the weighted operators of a task have left for later steps, and the count of failing rows.
//!
//! All of it is in stores. These fields only save searches, and a new task assumes that there is work.

use std::collections::BTreeSet;

use vltava_protocol::ids::{Offset, Timestamp};

use crate::bugs::{Bug, planted};
use crate::repartition::is_weighted;
use crate::state::changelog::{self, STEP_BYTES_MAX, store_prefix, times_prefix};
use crate::state::store::StoreId;
use crate::task::StreamTask;
use crate::task::clocks::NEVER;
use crate::task::resources::Resources;

/// The rows and the bytes at which a page is full.
pub(crate) const PAGE_ROWS: usize = 1000;
pub(crate) const PAGE_BYTES: usize = 1 << 20;
/// A task that has had unfinished work for this long empties its backlogs before it reads on. Otherwise
/// steady input could hold back its timers, its watermarks and the end of a rebuild forever.
const UNSETTLED_MS_MAX: i64 = 30_000;
/// The store with the number of failing rows. No operator's store has this name.
const FAILING: &str = "\0failing";

/// What the weighted operators of a task share.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Paged {
    pub(crate) operators: Vec<Unfinished>,
    pub(crate) page_rows: usize,
    /// The size of a step's input.
    pub(crate) step_bytes: usize,
    /// The wall clock, now and at the last flush.
    pub(crate) now: Timestamp,
    pub(super) flushed_at: Timestamp,
    /// The inputs have been read to their end at least once.
    pub(crate) are_inputs_read: bool,
    /// The next flush has work even if no record was deferred.
    pub(super) is_woken: bool,
    /// The task belongs to a finite query, where the retractions of failing rows are dead letters too.
    pub(crate) is_query: bool,
    /// Why the step must not be committed.
    pub(crate) halt: Option<String>,
    /// Whether only a rebuild ends that halt.
    pub(crate) needs_rebuild: bool,
    /// The task's time and its positions when it last had no unfinished work.
    settled_time: Timestamp,
    settled_positions: Vec<Offset>,
    /// The wall clock since which it has had some.
    unsettled_since: Option<Timestamp>,
    failing: Option<StoreId>,
    pub(crate) topics: TableTopics,
}

/// The topics from which the task has got the entries of tables, by the hashes of their ids.
#[derive(Clone, Default, Debug)]
pub(crate) struct TableTopics {
    /// Those that are not known to be deleted.
    pub(crate) stored: BTreeSet<u32>,
    pub(crate) deleted: BTreeSet<u32>,
}

/// What one operator has yet to do.
#[derive(Debug)]
pub(crate) struct Unfinished {
    /// The store with its backlog and its timers, and the queue with the changes of this step.
    pub(crate) store: StoreId,
    pub(crate) queue: usize,
    /// The index of its node, which is greater than those of its inputs.
    pub(crate) node: usize,
    /// It has a copy in the chain of each input. Only the last one works, after all inputs have flushed.
    pub(crate) copies: usize,
    pub(crate) flushed_copies: usize,
    pub(crate) has_backlog: bool,
    /// The backlog is so large that the operators before it wait, and the task does not read.
    pub(crate) is_congested: bool,
    /// Its initial key has not had its call.
    pub(crate) needs_start: bool,
    /// No timer is due before this time.
    pub(crate) due: Timestamp,
}

impl Default for Paged {
    fn default() -> Self {
        Self {
            operators: Vec::new(),
            page_rows: PAGE_ROWS,
            step_bytes: STEP_BYTES_MAX,
            now: Timestamp(0),
            flushed_at: NEVER,
            are_inputs_read: false,
            is_woken: false,
            is_query: false,
            halt: None,
            needs_rebuild: false,
            settled_time: NEVER,
            settled_positions: Vec::new(),
            topics: TableTopics::default(),
            unsettled_since: None,
            failing: None,
        }
    }
}

impl Unfinished {
    pub(crate) fn has_work(&self, now: Timestamp, can_start: bool) -> bool {
        self.has_backlog || self.due <= now || self.needs_start && can_start
    }
}

impl Paged {
    /// Makes the next flush start to remove the entries of a topic.
    pub(crate) fn on_topic_deleted(&mut self, topic: u32) {
        self.topics.stored.remove(&topic);
        self.topics.deleted.insert(topic);
        for operator in &mut self.operators {
            operator.due = NEVER;
        }
    }

    /// Whether an operator can continue without new records.
    pub(crate) fn has_work(&self) -> bool {
        self.operators.iter().any(|it| it.has_work(self.now, self.are_inputs_read))
    }

    /// Whether the task must not read.
    pub(crate) fn is_congested(&self) -> bool {
        let unsettled_ms = self.unsettled_since.map_or(0, |it| self.now.0.saturating_sub(it.0));
        let is_overdue = unsettled_ms > UNSETTLED_MS_MAX;
        self.operators.iter().any(|it| it.is_congested || is_overdue && it.has_backlog)
    }

    /// Whether an operator waits until the inputs have been read to their end.
    pub(crate) fn awaits_end(&self) -> bool {
        !self.are_inputs_read && self.operators.iter().any(|it| it.needs_start)
    }

    /// When the next timer may be due.
    pub(crate) fn next_due(&self) -> Option<Timestamp> {
        self.operators.iter().map(|it| it.due).min().filter(|due| due.0 < i64::MAX)
    }
}

impl Resources {
    /// The index of the operator with this name in [`Paged::operators`].
    pub(crate) fn open_paged(&mut self, name: &str) -> usize {
        let store = self.state.open(&times_prefix(name));
        let all = &mut self.paged.operators;
        all.iter().position(|it| it.store == store).unwrap_or_else(|| {
            all.push(Unfinished {
                store,
                queue: self.deferred.open(),
                node: usize::MAX,
                copies: 0,
                flushed_copies: 0,
                has_backlog: !planted(Bug::BacklogNotRestored),
                is_congested: false,
                needs_start: true,
                due: NEVER,
            });
            all.len() - 1
        })
    }

    /// The store whose only row, with an empty key, counts the failing rows.
    pub(crate) fn open_failing(&mut self) -> StoreId {
        *self.paged.failing.get_or_insert_with(|| self.state.open(&store_prefix(FAILING)))
    }

    /// Whether records that the task has read have not had all their effects on weighted operators.
    pub(crate) fn has_unfinished(&self) -> bool {
        let Paged { operators, flushed_at, .. } = &self.paged;
        operators.iter().any(|it| it.has_work(*flushed_at, true) || self.deferred.has(it.queue))
    }

    /// The greatest watermark that may come before the results of workers and of unfinished pages, if any
    /// of them are missing.
    pub(crate) fn hold(&self) -> Option<Timestamp> {
        let settled = self.has_unfinished().then_some(self.paged.settled_time);
        self.inboxes.hold().into_iter().chain(settled).min()
    }

    /// The time before which all weighted rows from other tasks have been applied. It has no limit if all
    /// writers are idle. `has_changes` says whether the caller has yet to apply changes of this step.
    pub(crate) fn complete_before(&self, has_changes: bool) -> Timestamp {
        let inputs = self.time.repartition_inputs.iter();
        let inputs = inputs.filter(|input| is_weighted(input.source.topic.as_str()));
        let limits = inputs.filter_map(|input| match input.watermark(&self.state) {
            Some(all) => (!all.is_idle).then_some(all.limit),
            None => Some(NEVER),
        });
        // A watermark is stored at once, while the rows before it may still wait.
        let is_behind = has_changes || self.paged.operators.iter().any(|it| it.has_backlog);
        let settled = is_behind.then_some(self.paged.settled_time);
        limits.chain(settled).min().unwrap_or(Timestamp(i64::MAX))
    }

    /// The [work](crate::count_work) of this step, without the current record.
    pub(crate) fn step_work(&self) -> usize {
        self.work
    }
}

impl StreamTask {
    /// Lets the next flush continue the work of earlier steps, and run timers. Returns whether there is any.
    pub(crate) fn wake(&mut self) -> bool {
        self.note_settled();
        let paged = &mut self.resources.paged;
        paged.is_woken = paged.has_work();
        paged.is_woken
    }

    pub(super) fn note_settled(&mut self) {
        let has_unfinished = self.resources.has_unfinished();
        let Resources { paged, time, .. } = &mut self.resources;
        if has_unfinished {
            paged.unsettled_since.get_or_insert(paged.now);
        } else if !paged.operators.is_empty() {
            paged.settled_time = time.now;
            paged.unsettled_since = None;
            paged.settled_positions.clear();
            paged.settled_positions.extend(self.inputs.iter().map(|input| input.position));
        }
    }

    /// For each input, the first offset whose record may wait for a worker or for a page. It may be empty.
    pub(crate) fn first_unfinished(&self) -> Vec<Option<Offset>> {
        let mut first = self.resources.inboxes.first_offsets(self.inputs.len());
        if self.resources.has_unfinished() {
            first.resize(self.inputs.len(), None);
            for (at, first) in first.iter_mut().enumerate() {
                let settled = self.resources.paged.settled_positions.get(at).copied();
                *first = first.iter().copied().chain([settled.unwrap_or(Offset::NONE)]).min();
            }
        }
        first
    }

    /// What counts as lag besides unread records: the events for workers, and 1 for unfinished pages.
    pub(crate) fn unfinished_count(&self) -> usize {
        self.resources.inboxes.events() + usize::from(self.resources.has_unfinished())
    }

    /// The number of rows that are missing from a table because they fail.
    pub(crate) fn failing_rows(&self) -> u64 {
        let Resources { paged, state, .. } = &self.resources;
        paged.failing.map_or(0, |store| changelog::number(state, store, b"").unsigned_abs())
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::{PartitionIndex, ProducerId, TopicPartition};

    use super::*;
    use crate::repartition::{Idle, Progress, RepartitionInput, store_watermark};

    #[test]
    fn rows_are_incomplete_while_a_writer_is_behind_or_changes_wait() {
        let mut task = Resources::new(Vec::new().into());
        let source = TopicPartition::new("__repartition.p.result.__rows", PartitionIndex(0));
        let input = RepartitionInput::new(source.clone(), 2);
        task.time.repartition_inputs.push(input);
        let end = Timestamp(i64::MAX);
        for (writer, read, expected) in
            [(0, 1, NEVER), (1, 1, end), (0, 2, Timestamp(1)), (1, 2, end)]
        {
            let time = Timestamp(read);
            let idle = Some(Idle { due: end, positions: Vec::new() });
            let progress =
                Progress { upstream: (time, read), read, idle, has_caught_up: false }.encode();
            store_watermark(&mut task.state, &source, ProducerId(writer), time, &progress);
            assert_eq!(task.complete_before(false), expected);
        }
        assert_eq!(task.complete_before(true), NEVER);
    }
}
