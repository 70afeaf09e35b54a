//! The partitions of a [scan](super::scan), with the totals and the orders that it needs for each decision.
//!
//! **Invariant:** they are updated with each change of a partition, so no decision visits all partitions.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Deref;

use vltava_protocol::ids::{Offset, Timestamp, TopicName};

use super::Step;
use super::scanner::{Batches, Output, Scanner};
use super::threads::Polled;

#[derive(Debug, Default)]
pub(super) struct Partitions {
    all: Vec<Partition>,
    /// The most scanners of a divisible partition.
    scanners_max: usize,
    /// Those that have work for a job: whether each waits, its time, and its index.
    runnable: BTreeSet<(bool, Timestamp, usize)>,
    /// Those that need batches, first by the number of their started scanners.
    empty: BTreeSet<(usize, bool, Timestamp, usize)>,
    /// The number of those with unread batches.
    pub(super) unread: usize,
    /// The sums over all slots.
    pub(super) bytes: usize,
    pub(super) step_bytes: usize,
    pub(super) reserved_bytes: usize,
}

#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Partition {
    pub(super) source: usize,
    pub(super) topic: TopicName,
    pub(super) index: i32,
    /// Whether it waits for the partitions that are read first.
    pub(super) waits: bool,
    pub(super) is_table: bool,
    pub(super) is_ordered: bool,
    /// Whether it may have several scanners. That is known once it has one.
    pub(super) is_divisible: bool,
    pub(super) has_ended: bool,
    /// The end of the batches that were pushed.
    pub(super) end: Offset,
    pub(super) unread: VecDeque<Batches>,
    pub(super) slots: Vec<Slot>,
    /// The slots whose scanners have batches or outputs, in the order of their offsets.
    pub(super) started: VecDeque<usize>,
    pub(super) outputs: VecDeque<Output>,
    /// No output that is not in `outputs` yet is earlier.
    pub(super) time: Timestamp,
    /// The room that a job gets for a compressed batch.
    pub(super) inflated_bytes_max: usize,
}

/// The place of a scanner, and what is known of it while a job has it.
#[derive(Debug, Default)]
pub(super) struct Slot {
    pub(super) scanner: Option<Box<Scanner>>,
    /// See [`Scanner::bytes`].
    pub(super) bytes: usize,
    pub(super) step_bytes: usize,
    /// The further bytes that its job may use.
    pub(super) reserved_bytes: usize,
    pub(super) records: u64,
}

impl Partitions {
    pub(super) fn new(all: Vec<Partition>) -> Self {
        let mut partitions = Self { all, scanners_max: 1, ..Self::default() };
        (0..partitions.len()).for_each(|at| partitions.add(at));
        partitions
    }

    pub(super) fn scanners_max(&self) -> usize {
        self.scanners_max
    }

    /// Lets the partitions together have a scanner for each thread.
    pub(super) fn set_threads(&mut self, count: usize) {
        let scanners_max = count.div_ceil(self.len().max(1));
        if scanners_max != self.scanners_max {
            (0..self.len()).for_each(|at| self.remove(at));
            self.scanners_max = scanners_max;
            (0..self.len()).for_each(|at| self.add(at));
        }
    }

    pub(super) fn change<T>(&mut self, at: usize, change: impl FnOnce(&mut Partition) -> T) -> T {
        self.remove(at);
        let result = change(&mut self.all[at]);
        self.add(at);
        result
    }

    /// The indexes of the partitions and the slots that have work for a job, the earliest first.
    pub(super) fn runnable(&self) -> impl Iterator<Item = (usize, usize)> {
        let indexes = self.runnable.iter().map(|(.., at)| *at);
        indexes.filter_map(|at| Some((at, self.all[at].runnable(self.scanners_max)?)))
    }

    /// The partition that needs batches most urgently.
    pub(super) fn empty(&self) -> Option<&Partition> {
        self.empty.first().map(|(.., at)| &self.all[*at])
    }

    fn add(&mut self, at: usize) {
        let partition = &self.all[at];
        if partition.runnable(self.scanners_max).is_some() {
            self.runnable.insert((partition.waits, partition.time, at));
        }
        if partition.needs_batches() {
            self.empty.insert((partition.started.len(), partition.waits, partition.time, at));
        }
        self.unread += usize::from(!partition.unread.is_empty());
        for slot in &partition.slots {
            self.bytes += slot.bytes;
            self.step_bytes += slot.step_bytes;
            self.reserved_bytes += slot.reserved_bytes;
        }
    }

    fn remove(&mut self, at: usize) {
        let partition = &self.all[at];
        self.runnable.remove(&(partition.waits, partition.time, at));
        self.empty.remove(&(partition.started.len(), partition.waits, partition.time, at));
        self.unread -= usize::from(!partition.unread.is_empty());
        for slot in &partition.slots {
            self.bytes -= slot.bytes;
            self.step_bytes -= slot.step_bytes;
            self.reserved_bytes -= slot.reserved_bytes;
        }
    }

    /// Takes the first output of a partition. No total or order depends on those.
    pub(super) fn pop_output(&mut self, at: usize) -> Option<Output> {
        self.all[at].outputs.pop_front()
    }
}

impl Deref for Partitions {
    type Target = [Partition];

    fn deref(&self) -> &[Partition] {
        &self.all
    }
}

impl Partition {
    /// The scanner with its first batches, unless a job has it.
    pub(super) fn front(&self) -> Option<&Scanner> {
        self.slots[*self.started.front()?].scanner.as_deref()
    }

    pub(super) fn needs_batches(&self) -> bool {
        !self.has_ended && self.unread.is_empty()
    }

    pub(super) fn read(&self) -> Polled {
        Polled::Step(Step::Read { source: self.source, partition: self.index })
    }

    /// Whether its scanners will write nothing more.
    pub(super) fn is_done(&self) -> bool {
        self.has_ended
            && self.unread.is_empty()
            && self.started.is_empty()
            && self.slots.iter().all(|slot| slot.step_bytes == 0)
    }

    /// The slot for its next job, which may be a new one.
    pub(super) fn runnable(&self, scanners_max: usize) -> Option<usize> {
        let can_run =
            |slot: &usize| self.slots[*slot].scanner.as_deref().is_some_and(Scanner::can_run);
        let mut idle = (0..self.slots.len()).filter(|slot| !self.started.contains(slot));
        self.started.iter().copied().find(can_run).or_else(|| {
            if self.unread.is_empty() {
                return idle.find(|slot| self.has_ended && self.slots[*slot].step_bytes > 0);
            }
            let may_add = self.slots.len() < if self.is_divisible { scanners_max } else { 1 };
            idle.next().or(may_add.then_some(self.slots.len()))
        })
    }

    /// Takes the outputs that no running job can precede. Returns their bytes.
    pub(super) fn take_outputs(&mut self) -> usize {
        let mut taken = 0;
        while let Some(&front) = self.started.front()
            && let Slot { scanner: Some(scanner), bytes, .. } = &mut self.slots[front]
        {
            let outputs = std::mem::take(&mut scanner.outputs).into_iter();
            let earlier = self.time;
            self.outputs.extend(outputs.map(|it| Output { time: it.time.max(earlier), ..it }));
            self.time = earlier.max(scanner.time);
            *bytes -= scanner.output_bytes;
            taken += std::mem::take(&mut scanner.output_bytes);
            if !scanner.is_done() {
                break;
            }
            self.started.pop_front();
        }
        taken
    }
}
