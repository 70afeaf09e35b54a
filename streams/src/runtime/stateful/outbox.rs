//! Delivers the outputs of committed steps. Decides when a task writes how far it has come, and when that may
//! be committed as its offsets.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::{Duration, Instant};

use vltava_protocol::ids::{Offset, ProducerEpoch};

use super::execution::Execution;
use super::steps::{Reached, Step};
use crate::log_access::capacity::Permit;
use crate::repartition::is_repartition;
use crate::runtime::delivery::{Delivery, DeliveryError};
use crate::state::output::Output;
use crate::state::store::StoreId;

/// An entry with neither outputs nor rows of stores follows the one before after this time at the earliest.
/// Otherwise a filter that drops all records would sync the disk for each read.
const ENTRY_INTERVAL: Duration = Duration::from_millis(500);
/// The most steps that wait for the delivery of an earlier one. An output that is small and cannot be
/// delivered would otherwise let them, and the changelog, grow without limit.
const UNDELIVERED_MAX: usize = 10_000;

/// The committed steps of an active task, until their outputs are delivered.
///
/// **Invariant:** steps arrive in the order of their entries, and become committable in that order.
#[derive(Default)]
pub(super) struct Outbox {
    delivery: Delivery,
    /// The memory of the undelivered outputs of each step, with the end of its entry.
    memory: VecDeque<(Offset, Permit)>,
    /// A weighted partition has rejected outputs, and no others wait. It may be full until its reader
    /// continues, so a pause or the end of the pipeline leaves these outputs in the changelog.
    is_held_back: bool,
    last_entry: Option<Instant>,
    /// When to write the positions and deliveries that are in no entry yet.
    due: Option<Instant>,
    /// The committed steps whose positions are not committable yet, each with the end of its entry.
    committed: VecDeque<(Offset, Reached)>,
    /// The last committable step, with the end of its entry.
    committable: Option<(Offset, Reached)>,
}

impl Outbox {
    pub(super) fn new(epoch: ProducerEpoch) -> Self {
        Self { delivery: Delivery::new(epoch), ..Self::default() }
    }

    pub(super) fn delivery(&self) -> &Delivery {
        &self.delivery
    }

    /// Queues outputs whose entries are committed.
    pub(super) fn add(&mut self, outputs: Vec<Output>) {
        for output in outputs {
            self.delivery.add(output);
        }
    }

    /// Sends the outputs, and notes the delivered ones in the state. The task has last read at `read_at`.
    pub(super) fn deliver(
        &mut self,
        cx: &mut Execution,
        read_at: Instant,
        waker: &Waker,
    ) -> Option<DeliveryError> {
        let access = cx.pipeline.access().as_ref();
        let (delivered, failure) = self.delivery.advance(access, waker);
        let oldest = self.delivery.oldest_entry().unwrap_or(Offset(i64::MAX));
        while self.memory.pop_front_if(|(end, _)| *end <= oldest).is_some() {}
        self.is_held_back = failure.is_some() && self.delivery.has_only_weighted();
        // Otherwise they are sent again after a restart, even to a topic that was created again meanwhile.
        if delivered.iter().any(|output| !is_repartition(&output.tp.topic)) {
            self.on_unwritten(cx.now);
        }
        for output in delivered {
            let end = output.end().to_be_bytes();
            cx.task.state().put(StoreId::TASK, &output.delivered(), Some(&end));
            // An earlier run has written a replayed output, and has usually delivered it, too.
            if !output.is_replayed {
                cx.pipeline.observe(output.first_timestamp, read_at.elapsed(), output.records);
            }
        }
        failure
    }

    /// Records that a position or a delivered sequence has advanced.
    pub(super) fn on_unwritten(&mut self, now: Instant) {
        self.due = Some(self.last_entry.map_or(now, |last| last + ENTRY_INTERVAL));
    }

    pub(super) fn on_entry(&mut self, now: Instant) {
        self.last_entry = Some(now);
        self.due = None;
    }

    pub(super) fn on_committed(&mut self, step: Step) {
        let Step { end, outputs, output_memory, reached, .. } = step;
        let previous = self.committed.back().or(self.committable.as_ref());
        assert!(previous.is_none_or(|it| it.0 <= end.offset), "steps are committed out of order");
        // Otherwise the step would be committable before its outputs are delivered.
        assert!(outputs.iter().all(|it| it.entry < end.offset), "an output is not in its entry");
        self.add(outputs);
        self.memory.extend(output_memory.map(|permit| (end.offset, permit)));
        self.committed.push_back((end.offset, reached));
    }

    /// Whether the task should wait because too many steps are not committable.
    pub(super) fn is_full(&self) -> bool {
        self.committed.len() >= UNDELIVERED_MAX
    }

    /// When the next entry is needed, even if nothing else changes.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Requests an entry for the progress if it is due, or if the task will not read on.
    pub(super) fn request_entry_if_due(&mut self, cx: &mut Execution) {
        if self.due.is_some_and(|due| due <= cx.now || cx.is_halted()) {
            cx.has_changes = true;
            self.due = None;
        }
    }

    /// Makes the positions of the steps committable whose outputs are delivered. A task that has stopped and
    /// `cannot_deliver` does not wait for that: its outputs are in the changelog, and it can be reset only
    /// when its offsets are committed. Nor does a paused task wait for a partition that no longer exists.
    pub(super) fn update_committable(&mut self, cx: &Execution, cannot_deliver: bool) {
        let is_stuck = cannot_deliver
            && (cx.is_stopped()
                || cx.is_halted() && self.is_held_back
                || cx.pipeline.is_paused() && self.is_output_missing(cx));
        let undelivered =
            self.delivery.oldest_entry().filter(|_| !is_stuck).unwrap_or(Offset(i64::MAX));
        while let Some((end, reached)) = self.committed.pop_front_if(|it| it.0 <= undelivered) {
            cx.inputs.first().set_events(reached.events);
            for (status, position) in cx.inputs.statuses().zip(&reached.positions) {
                status.set_committable(*position);
            }
            self.committable = Some((end, reached));
        }
    }

    /// The last committable step. `None` unless there is one in this leadership, and all outputs up to it are
    /// delivered.
    pub(super) fn delivered(&self) -> Option<&Reached> {
        let (end, reached) = self.committable.as_ref()?;
        self.delivery.oldest_entry().is_none_or(|oldest| *end <= oldest).then_some(reached)
    }

    /// The end of the last committed entry of this leadership.
    pub(super) fn committed_end(&self) -> Option<Offset> {
        self.committed.back().or(self.committable.as_ref()).map(|(end, _)| *end)
    }

    /// Whether a task that ends need not wait for any output.
    pub(super) fn is_drained(&self) -> bool {
        self.delivery.bytes() == 0 || self.is_held_back
    }

    /// Whether a committed step is not committable yet.
    pub(super) fn has_steps(&self) -> bool {
        !self.committed.is_empty()
    }

    /// Whether the topic of the oldest undelivered output was deleted, or created again with fewer
    /// partitions.
    fn is_output_missing(&self, cx: &Execution) -> bool {
        let is_deleted = |output: &Output| cx.pipeline.access().topic(&output.tp.topic).is_none();
        self.delivery.oldest().is_some_and(is_deleted) || self.is_output_removed(cx)
    }

    /// Whether the topic of the oldest undelivered output has too few partitions. The task then waits: in
    /// another partition, the output could follow newer records of its key. And this node may only be behind.
    pub(super) fn is_output_removed(&self, cx: &Execution) -> bool {
        self.delivery.oldest().is_some_and(|output| {
            let topic = cx.pipeline.access().topic(&output.tp.topic);
            topic.is_some_and(|topic| topic.partitions <= output.tp.partition.0)
        })
    }
}
