//! Runs the first stage of a query in jobs, and merges its outputs for the later stages.
//!
//! ```text
//! push ─> unread ─> scanners, in jobs ─> outputs of a partition ─> merged, in groups ─> deliver
//! ```
//!
//! A serial run always continues with the partition whose next timestamp is the least. That is the same as
//! sorting by the latest timestamp of each partition so far, which a job can compute alone.
//!
//! **Invariant:** the merged outputs, their groups, and the first error do not depend on when jobs end. An
//! output is merged only when no partition can have an earlier one. The partition that may have the next
//! output always continues. Nothing is processed ahead of its turn unless there is memory for its outputs.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::Bytes;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName};
use vltava_protocol::record::batch::split_batches;
use vltava_protocol::record::compression::{Codec, INFLATED_BYTES_MAX};
use vltava_schemas::wire::SchemaKey;
use vltava_streams::in_memory::Stepper;
use vltava_streams::log_access::schemas::{NoSchema, Registered};

use super::Step;
use super::error::RunError;
use super::fields::FieldCheck;
use super::inputs::partitions_in_order;
use super::order::Merge;
use super::partitions::{Partition, Partitions, Slot};
use super::scanner::{Batches, EARLIEST, JobLimits, LATEST, MARKED_OFFSETS, Output, Scanner};
use super::threads::{Polled, Threads};
use crate::plan::Input;

/// The most input that a scanner gets at once, unless one push is larger. It takes a few milliseconds.
const INPUT_BYTES_MAX: usize = 1 << 20;
/// The most outputs of a job. With little memory, this and the next three limits are lower.
const OUTPUT_BYTES_MAX: usize = 512 << 10;
/// The room for a compressed batch, until one of the partition needs more.
const INFLATED_BYTES_FIRST: usize = 1 << 20;
/// The size of the outputs that the later stages get at once.
const GROUP_BYTES_MAX: usize = 128 << 10;
/// The size of the first group. It doubles with each one, so `ORDER BY … LIMIT` soon has a cutoff.
const GROUP_BYTES_FIRST: usize = 4 << 10;
/// A group is also complete with this many [marks](MARKED_OFFSETS).
const GROUP_MARKS_MAX: usize = 16;
/// The size at which the open step of a task ends.
const STEP_BYTES_MAX: usize = 48 << 20;
/// The most memory for running ahead. Within that, it is a quarter of what the rest of the run leaves.
const AHEAD_BYTES_MAX: usize = 256 << 20;
/// With more jobs than threads, no thread is idle while the caller starts the next job.
const JOBS_PER_THREAD: usize = 2;

/// The partitions of a query, from their batches to the merged outputs of the first stage.
#[derive(Debug)]
pub(super) struct Scan {
    partitions: Partitions,
    /// For each source, the index of its first partition.
    firsts: Vec<usize>,
    /// For each partition that may have more outputs: whether it waits for those that are read first, a time
    /// that its next output is not before, and its index.
    next: BinaryHeap<Reverse<(bool, Timestamp, usize)>>,
    /// Whether the end of the tables that are read first has yet to be merged.
    reads_tables: bool,
    merged: VecDeque<Merged>,
    /// The number of the complete groups in `merged`.
    groups: usize,
    /// The size of the group after them, and the size at which that is complete, and the limit of that size.
    group_bytes: usize,
    group_bytes_wanted: usize,
    group_bytes_max: usize,
    group_marks: usize,
    /// See [`Self::progress`].
    progress: u64,
    /// The number of batches that the later stages have got.
    pub(super) delivered_batches: u64,
    /// The bytes of the batches that no scanner has got yet.
    unread_bytes: usize,
    /// The bytes of the outputs that have left their scanners.
    output_bytes: usize,
    /// The memory of the run, and what the rest of the run uses.
    bytes_max: usize,
    other_bytes: usize,
    /// The memory of the run before it has borrowed any.
    pub(super) own_bytes: usize,
    /// The size of the open step after the last job.
    last_step_bytes: usize,
    /// The number of unfinished jobs, and of all that have started while the later stages had work.
    jobs: usize,
    recent_jobs: usize,
    /// Each job returns its scanner, with the indexes of its partition and its slot.
    ended: (Sender<Ended>, Receiver<Ended>),
    records: u64,
}

type Ended = (usize, usize, Box<Scanner>);

#[derive(Debug)]
enum Merged {
    Output(Output),
    GroupEnd,
    /// It is a group of its own.
    TablesRead,
}

/// What [`Scan::deliver`] has done.
pub(super) enum Delivered {
    Outputs,
    /// The tables that are read first have ended, and the other topics follow.
    TablesRead,
    /// No group is complete yet.
    Nothing,
    /// All partitions have ended, and all their outputs are delivered.
    End,
}

impl Scan {
    /// The scan of these topics, which have these numbers of partitions.
    pub(super) fn new(
        reads: &[Input],
        counts: impl Iterator<Item = i32>,
        merge: &Merge,
        bytes_max: usize,
    ) -> Self {
        let (order, firsts) = partitions_in_order(reads, counts);
        let partition = |(source, index): (usize, i32)| Partition {
            source,
            topic: TopicName::new(&reads[source].topic),
            index,
            waits: !reads[source].is_read_first,
            is_table: reads[source].is_table,
            is_ordered: merge.are_ordered[source],
            is_divisible: false,
            has_ended: false,
            end: Offset::ZERO,
            unread: VecDeque::new(),
            slots: Vec::new(),
            started: VecDeque::new(),
            outputs: VecDeque::new(),
            time: EARLIEST,
            inflated_bytes_max: INFLATED_BYTES_FIRST.min(bytes_max / 32).max(1),
        };
        let partitions: Vec<_> = order.into_iter().map(partition).collect();
        let next = partitions.iter().enumerate().map(|(at, it)| Reverse((it.waits, EARLIEST, at)));
        Self {
            next: next.collect(),
            partitions: Partitions::new(partitions),
            firsts,
            reads_tables: reads.iter().any(|it| it.is_read_first),
            merged: VecDeque::new(),
            groups: 0,
            group_bytes: 0,
            group_bytes_wanted: GROUP_BYTES_FIRST,
            group_marks: 0,
            progress: 0,
            delivered_batches: 0,
            group_bytes_max: if merge.is_stepwise {
                0
            } else {
                GROUP_BYTES_MAX.min(bytes_max / 64)
            },
            unread_bytes: 0,
            output_bytes: 0,
            bytes_max,
            other_bytes: 0,
            own_bytes: bytes_max,
            last_step_bytes: 0,
            jobs: 0,
            recent_jobs: 0,
            ended: channel(),
            records: 0,
        }
    }

    pub(super) fn push(
        &mut self,
        source: usize,
        index: i32,
        from: Offset,
        bytes: &Bytes,
    ) -> Result<(), RunError> {
        let at = self.firsts[source] + index as usize;
        self.partitions.change(at, |partition| {
            assert_eq!(partition.source, source, "the source has the partition");
            let from = from.max(partition.end);
            let mut has_compressed = false;
            for batch in split_batches(bytes) {
                let (header, _) = batch.map_err(RunError::batch)?;
                has_compressed |= header.attributes.codec() != Some(Codec::None);
                partition.end = partition.end.max(header.end_offset());
            }
            if partition.end > from {
                assert!(!partition.has_ended, "the partitions of an answer end only once");
                self.unread_bytes += bytes.len();
                partition.unread.push_back(Batches { from, bytes: bytes.clone(), has_compressed });
            }
            Ok(())
        })
    }

    pub(super) fn end(&mut self, source: usize, index: i32) {
        self.partitions.change(self.firsts[source] + index as usize, |it| it.has_ended = true);
    }

    /// The number of records that the first stage has processed.
    pub(super) fn records(&self) -> u64 {
        self.records
    }

    /// About how many records the delivered outputs come from. Unlike [`Self::records`], it does not depend
    /// on when jobs end.
    pub(super) fn progress(&self) -> u64 {
        self.progress
    }

    /// The memory that it uses, without what running jobs have added.
    pub(super) fn bytes(&self) -> usize {
        self.unread_bytes + self.output_bytes + self.partitions.bytes + self.partitions.step_bytes
    }

    /// What its running jobs may add to that.
    pub(super) fn reserved_bytes(&self) -> usize {
        self.partitions.reserved_bytes
    }

    /// Sets the memory of the run, and how much of it the rest of the run uses.
    pub(super) fn set_memory(&mut self, bytes_max: usize, other_bytes: usize) {
        self.bytes_max = bytes_max;
        self.other_bytes = other_bytes;
    }

    /// The size at which a step ends. All open steps together take at most a quarter of the run's own memory,
    /// and half of what it has borrowed.
    fn step_bytes_max(&self) -> usize {
        let all = self.own_bytes / 4 + (self.bytes_max - self.own_bytes) / 2;
        STEP_BYTES_MAX.min(all / self.all_scanners_max())
    }

    /// Whether a step will soon end for lack of memory. The later stages then get its groups once more.
    pub(super) fn has_crowded_step(&self) -> bool {
        let bytes_max = self.step_bytes_max();
        bytes_max < STEP_BYTES_MAX && self.last_step_bytes > bytes_max / 4 * 3
    }

    /// The index of the partition that may have the next output.
    fn first(&self) -> Option<usize> {
        self.next.peek().map(|Reverse((.., at))| *at)
    }

    pub(super) fn wanted_subject(&self) -> Option<String> {
        self.partitions[self.first()?].front()?.task.wanted_subject()
    }

    pub(super) fn provide_schema(&mut self, key: SchemaKey, found: &Result<Registered, NoSchema>) {
        let Some(at) = self.first() else { return };
        self.partitions.change(at, |Partition { slots, started, .. }| {
            let scanner = started.front().and_then(|slot| slots[*slot].scanner.as_mut());
            if let Some(scanner) = scanner.filter(|it| it.task.wanted_schema() == Some(key)) {
                scanner.task.provide_schema(found);
            }
        });
    }

    /// Takes the scanners of the jobs that have ended, and merges the outputs as far as possible.
    pub(super) fn collect(&mut self, stepper: &mut Stepper, fields: &mut FieldCheck) {
        while let Ok((at, slot, mut scanner)) = self.ended.1.try_recv() {
            self.partitions.change(at, |partition| {
                if let Some(lent) = scanner.fields.take() {
                    fields.take_back(partition.topic.as_str(), lent);
                }
                if let Some(room) = scanner.too_small {
                    let larger = room.saturating_mul(4).min(INFLATED_BYTES_MAX);
                    partition.inflated_bytes_max = partition.inflated_bytes_max.max(larger);
                }
                let records = scanner.task.records();
                self.last_step_bytes = scanner.task.step_bytes();
                self.records += records - partition.slots[slot].records;
                self.jobs -= 1;
                partition.slots[slot] = Slot {
                    bytes: scanner.bytes(),
                    step_bytes: scanner.task.step_bytes(),
                    reserved_bytes: 0,
                    records,
                    scanner: Some(scanner),
                };
                self.output_bytes += partition.take_outputs();
            });
        }
        self.merge(stepper);
    }

    fn merge(&mut self, stepper: &mut Stepper) {
        loop {
            let is_after_tables = self.next.peek().is_none_or(|it| it.0.0);
            if is_after_tables && std::mem::take(&mut self.reads_tables) {
                self.end_group();
                self.merged.push_back(Merged::TablesRead);
                self.groups += 1;
            }
            let Some(mut first) = self.next.peek_mut() else { break };
            let Reverse((_, known, at)) = *first;
            let partition = &self.partitions[at];
            let time = partition.outputs.front().map_or(partition.time, |it| it.time);
            if time > known {
                first.0.1 = time;
            } else if let Some(output) = self.partitions.pop_output(at) {
                drop(first);
                self.group_bytes += output.bytes();
                self.group_marks += usize::from(output.batch.is_none());
                let is_full = self.group_bytes >= self.group_bytes_wanted.min(self.group_bytes_max)
                    || self.group_marks >= GROUP_MARKS_MAX;
                let ends_group = is_full && output.ends_part;
                self.merged.push_back(Merged::Output(output));
                if ends_group {
                    self.end_group();
                }
            } else if self.partitions[at].is_done() {
                PeekMut::pop(first);
                let slots = self.partitions.change(at, |it| std::mem::take(&mut it.slots));
                for scanner in slots.into_iter().filter_map(|slot| slot.scanner) {
                    stepper.take_back(scanner.task);
                }
            } else {
                return;
            }
        }
        self.end_group();
    }

    fn end_group(&mut self) {
        self.group_marks = 0;
        if std::mem::take(&mut self.group_bytes) > 0 {
            self.group_bytes_wanted = GROUP_BYTES_MAX.min(2 * self.group_bytes_wanted);
            self.merged.push_back(Merged::GroupEnd);
            self.groups += 1;
        }
    }

    /// Gives the next complete group to the later stages.
    pub(super) fn deliver(&mut self, stepper: &mut Stepper) -> Delivered {
        if self.groups == 0 {
            return if self.next.is_empty() { Delivered::End } else { Delivered::Nothing };
        }
        self.groups -= 1;
        loop {
            match self.merged.pop_front().expect("each complete group has an end") {
                Merged::Output(output) => {
                    self.output_bytes -= output.bytes();
                    self.delivered_batches += u64::from(output.batch.is_some());
                    match output.batch {
                        Some(batch) => stepper.deliver(batch),
                        None => self.progress += MARKED_OFFSETS.unsigned_abs(),
                    }
                }
                Merged::GroupEnd => return Delivered::Outputs,
                Merged::TablesRead => return Delivered::TablesRead,
            }
        }
    }

    /// Starts a job, or says what the caller must do. `is_working` says whether the later stages have work.
    pub(super) fn schedule(
        &mut self,
        is_working: bool,
        stepper: &mut Stepper,
        fields: &FieldCheck,
        threads: &mut dyn Threads,
    ) -> Result<Polled, RunError> {
        self.partitions.set_threads(threads.count());
        let jobs_max = JOBS_PER_THREAD * threads.count();
        let used = self.unread_bytes
            + self.output_bytes
            + self.partitions.bytes
            + self.partitions.reserved_bytes;
        let ahead_max = AHEAD_BYTES_MAX.min(self.bytes_max.saturating_sub(self.other_bytes) / 4);
        let room = ahead_max.saturating_sub(used);
        let awaited = self.first().filter(|_| !is_working && self.groups == 0);
        let mut chosen = None;
        if let Some(at) = awaited {
            self.recent_jobs = 0;
            let partition = &self.partitions[at];
            if let Some(step) = partition.front().map_or(Ok(None), |it| self.obstacle(it))? {
                return Ok(Polled::Step(step));
            }
            if partition.started.is_empty() && partition.needs_batches() {
                return Ok(partition.read());
            }
            let slot = partition.runnable(self.partitions.scanners_max());
            let slot = slot.filter(|slot| partition.started.front().is_none_or(|it| it == slot));
            // A job that may exceed the memory for running ahead runs alone.
            let may_run = |slot: &usize| self.jobs == 0 || self.need_of(partition, *slot) <= room;
            match slot {
                Some(slot) if !may_run(&slot) => return Ok(Polled::Wait),
                slot => chosen = slot.map(|slot| (at, slot)),
            }
        }
        if awaited.is_none() && self.recent_jobs >= jobs_max {
            // Fast jobs would otherwise fill all memory for running ahead before any row is sent.
            self.recent_jobs = 0;
            return Ok(Polled::Compute);
        }
        if chosen.is_none() && self.jobs < jobs_max {
            let mut earliest = self.partitions.runnable().take(jobs_max);
            chosen = earliest.find(|(at, slot)| self.need_of(&self.partitions[*at], *slot) <= room);
        }
        if let Some((at, slot)) = chosen {
            // A job can exceed its limit by one part, and each of thousands of partitions could keep that.
            let is_short = awaited == Some(at) && self.output_bytes > ahead_max;
            let until = if is_short { self.end_of_turn() } else { LATEST };
            self.prepare(at, slot, stepper);
            self.spawn(at, slot, until, fields, threads);
            return Ok(Polled::Step(Step::Busy));
        }
        // Batches that are read ahead must leave room for the jobs that process them.
        if room > ahead_max / 4
            && self.partitions.unread < jobs_max
            && let Some(partition) = self.partitions.empty()
        {
            return Ok(partition.read());
        }
        if awaited.is_some() {
            return Ok(Polled::Wait);
        }
        self.recent_jobs = 0;
        Ok(Polled::Compute)
    }

    /// The latest time of an output of the [first](Self::first) partition that can be merged at once.
    fn end_of_turn(&mut self) -> Timestamp {
        let Some(first @ Reverse((waits, _, at))) = self.next.pop() else { return LATEST };
        let second = self.next.peek().filter(|second| second.0.0 == waits);
        let until = second
            .map_or(LATEST, |Reverse((_, time, other))| Timestamp(time.0 - i64::from(*other < at)));
        self.next.push(first);
        until
    }

    /// Why the scanner that may have the next output cannot continue, if it cannot. The others report nothing
    /// until it is their turn.
    fn obstacle(&self, scanner: &Scanner) -> Result<Option<Step>, RunError> {
        if let Some(error) = &scanner.error {
            return Err(error.clone());
        }
        if scanner.too_small.is_some_and(|room| room >= self.inflated_bytes_max()) {
            return Err(RunError::Memory { bytes_max: self.bytes_max, records: self.records });
        }
        Ok(scanner.task.wanted_schema().map(Step::Schema))
    }

    /// The most room that any job gets for a compressed batch. As in a serial run, the state does not count
    /// yet, because it may still move to the disk.
    fn inflated_bytes_max(&self) -> usize {
        self.bytes_max.saturating_sub(self.partitions.bytes).min(INFLATED_BYTES_MAX)
    }

    /// The most scanners of all partitions together.
    fn all_scanners_max(&self) -> usize {
        self.partitions.len() * self.partitions.scanners_max()
    }

    /// The outputs of one job of each scanner take at most an eighth of the memory.
    fn output_bytes_max(&self) -> usize {
        OUTPUT_BYTES_MAX.min(self.bytes_max / 8 / self.all_scanners_max().max(8))
    }

    /// The bytes that a job for this slot may add.
    fn need_of(&self, partition: &Partition, slot: usize) -> usize {
        let scanner = partition.slots.get(slot).and_then(|it| it.scanner.as_ref());
        let input = scanner.filter(|it| !it.is_done()).map_or(&partition.unread, |it| &it.input);
        let has_compressed = input.iter().any(|it| it.has_compressed);
        // Its last part can exceed a small limit on its outputs.
        let outputs = OUTPUT_BYTES_MAX.min(self.bytes_max / 64);
        outputs + if has_compressed { partition.inflated_bytes_max } else { 0 }
    }

    /// Gives the scanner of a [runnable](Partition::runnable) slot its next work, unless it has some left.
    fn prepare(&mut self, at: usize, slot: usize, stepper: &mut Stepper) {
        let scanners_max = self.partitions.scanners_max();
        self.partitions.change(at, |partition| {
            if partition.started.contains(&slot) {
                return;
            }
            if slot == partition.slots.len() {
                let task = stepper.lend(&partition.topic, PartitionIndex(partition.index));
                partition.is_divisible = !partition.is_table && task.is_divisible();
                let scanner = Some(Box::new(Scanner::new(task, partition.is_ordered)));
                partition.slots.push(Slot { scanner, ..Slot::default() });
            }
            let scanner = partition.slots[slot].scanner.as_mut().expect("it has no job");
            let scanners = if partition.is_divisible { scanners_max } else { 1 };
            let count = partition.unread.len().div_ceil(scanners);
            let mut bytes = 0;
            while scanner.input.len() < count
                && bytes < INPUT_BYTES_MAX
                && let Some(batches) = partition.unread.pop_front()
            {
                bytes += batches.bytes.len();
                scanner.input.push_back(batches);
            }
            scanner.must_flush = count == 0;
            self.unread_bytes -= bytes;
            partition.slots[slot].bytes += bytes;
            partition.started.push_back(slot);
        });
    }

    fn spawn(
        &mut self,
        at: usize,
        slot: usize,
        until: Timestamp,
        fields: &FieldCheck,
        threads: &mut dyn Threads,
    ) {
        let partition = &self.partitions[at];
        let limits = JobLimits {
            outputs: self.output_bytes_max(),
            inflated: partition.inflated_bytes_max.min(self.inflated_bytes_max()),
            step: self.step_bytes_max(),
            until,
        };
        let fields = fields.lend(partition.topic.as_str());
        let reserved_bytes = self.need_of(partition, slot);
        let mut scanner = self.partitions.change(at, |partition| {
            partition.slots[slot].reserved_bytes = reserved_bytes;
            partition.slots[slot].scanner.take().expect("it has no job")
        });
        scanner.fields = fields;
        self.jobs += 1;
        self.recent_jobs += 1;
        let ended = self.ended.0.clone();
        threads.spawn(Box::new(move || {
            scanner.run(limits);
            // The run may have been dropped.
            drop(ended.send((at, slot, scanner)));
        }));
    }
}
