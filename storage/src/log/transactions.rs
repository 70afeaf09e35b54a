//! Transactions in a partition: which of them are open, and how far consumers may read that see only
//! committed ones.
//!
//! **Invariant:** the last stable offset depends on the committed log alone. It is the lowest first offset of
//! the transactions whose marker is not *committed*, and never above the high watermark. So all replicas
//! agree on it, and it never descends.

use std::collections::VecDeque;

use vltava_protocol::ids::{Offset, ProducerEpoch, ProducerId, Timestamp};
use vltava_protocol::record::batch::BatchHeader;

use super::PartitionLog;
use crate::bugs::{Bug, planted};
use crate::control::Control;
use crate::ids::LogIndex;
use crate::producers::{EndedTransaction, ProducerTable};

/// The transactions whose marker is in the log, but not committed yet.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct EndingTransactions {
    /// The index of each marker, ascending, and the first offset of its transaction.
    markers: VecDeque<(LogIndex, Offset)>,
}

impl EndingTransactions {
    /// Adds a batch of the log, in order.
    pub(crate) fn push(&mut self, index: LogIndex, control: Control) {
        if let Some((_, Some(first_offset))) = control.ended()
            && !planted(Bug::StableBeforeCommit)
        {
            self.markers.push_back((index, first_offset));
        }
    }

    /// Removes the markers up to `index`, which are committed.
    pub(super) fn commit(&mut self, index: LogIndex) {
        while self.markers.pop_front_if(|(marker, _)| *marker <= index).is_some() {}
    }

    /// Removes the markers from `index` on.
    fn truncate(&mut self, index: LogIndex) {
        self.markers.retain(|(marker, _)| *marker < index);
    }

    /// The last stable offset of a log.
    pub(crate) fn stable_offset(
        &self,
        producers: &ProducerTable,
        log_start: Offset,
        high_watermark: Offset,
    ) -> Offset {
        let ending = self.markers.iter().map(|(_, first_offset)| *first_offset);
        let undecided = ending.chain(producers.first_open()).min();
        undecided.map_or(high_watermark, |first| first.clamp(log_start, high_watermark))
    }
}

impl PartitionLog {
    /// The last transaction of a producer that has ended here. `None` for a producer without one.
    pub fn ended_transaction(&self, producer: ProducerId) -> Option<EndedTransaction> {
        self.producers.transaction_of(producer)?.2
    }

    /// The epoch of a producer. `None` if the log does not know it.
    pub fn producer_epoch(&self, producer: ProducerId) -> Option<ProducerEpoch> {
        Some(self.producers.transaction_of(producer)?.0)
    }

    /// The epoch of a producer, and the first offset of its open transaction.
    pub fn open_transaction(&self, producer: ProducerId) -> Option<(ProducerEpoch, Offset)> {
        let (epoch, first_offset, _) = self.producers.transaction_of(producer)?;
        Some((epoch, first_offset?))
    }

    /// The largest increase of the leader epoch from one batch to the next, after the record at `offset`.
    pub fn epoch_step_after(&self, offset: Offset) -> i32 {
        let starts = self.epochs.starts();
        let first = starts.partition_point(|start| start.first_offset <= offset);
        let before = first.checked_sub(1).map_or(self.epochs.start().1, |at| starts[at].epoch);
        let later = starts[first..].iter().map(|start| start.epoch);
        let steps = std::iter::once(before).chain(later.clone()).zip(later);
        steps.map(|(before, after)| after.0 - before.0).max().unwrap_or(0)
    }

    /// The last stable offset if everything before `high_watermark` is committed.
    pub(super) fn stable_offset(&self, high_watermark: Offset) -> Offset {
        self.ending.stable_offset(&self.producers, self.state.log_start.offset, high_watermark)
    }

    /// Removes uncommitted markers from `index` on. The producers must have been restored.
    pub(super) fn truncate_transactions(&mut self, index: LogIndex) {
        self.ending.truncate(index);
    }

    /// Updates the producers with a batch that has become part of the log.
    pub(super) fn apply_to_producers(
        &mut self,
        index: LogIndex,
        header: &BatchHeader,
        control: Option<Control>,
        now: Option<Timestamp>,
    ) {
        apply(&mut self.producers, header, control, now);
        if let Some(control) = control {
            self.ending.push(index, control);
        }
    }
}

/// Adds a batch to the state of the producers.
pub(super) fn apply(
    producers: &mut ProducerTable,
    header: &BatchHeader,
    control: Option<Control>,
    now: Option<Timestamp>,
) {
    match control {
        Some(Control::Fence(producer, epoch)) => producers.fence(producer, epoch),
        Some(control) => match control.ended() {
            Some((ended, _)) => producers.apply_marker(header, ended, now),
            None => producers.apply(header, now),
        },
        None => producers.apply(header, now),
    }
}
