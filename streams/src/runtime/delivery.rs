//! Delivers the outputs in a task's changelog to their partitions: in order, and exactly once, however often
//! they are sent. The partition has the task's last sequence, and rejects what does not follow it.
//!
//! **Invariant:** the first batch of a producer epoch is sent only when all earlier ones are committed. So a
//! partition that has seen an epoch has everything from the earlier ones.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Poll, Waker};

use vltava_protocol::ids::{Offset, ProducerEpoch, TopicPartition};

use crate::bugs::{Bug, planted};
use crate::log_access::{AppendError, LogAccess, PartitionAccess, Pending};
use crate::repartition::is_weighted;
use crate::state::output::Output;

/// Why nothing more can be delivered now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum DeliveryError {
    /// Temporary: retry soon.
    Transient,
    /// Permanent: an operator has to act.
    Permanent(String),
    /// Permanent, unless the leader that reports it has been deposed.
    Lost(String),
    /// Like `Lost`, but the partition lacks outputs that the task no longer has, so a restart does not help.
    Truncated(String),
}

/// The undelivered outputs of a task, by partition.
#[derive(Default)]
pub(crate) struct Delivery {
    senders: BTreeMap<TopicPartition, Sender>,
    /// The current producer epoch of the task.
    epoch: ProducerEpoch,
    /// Undelivered bytes.
    bytes: usize,
}

#[derive(Default)]
struct Sender {
    sink: Option<Arc<dyn PartitionAccess>>,
    /// The producer epoch of the last batch that the partition has committed since the sink was opened. A
    /// partition that has not seen the epoch accepts any first batch. So the first batch is sent alone: if it
    /// were lost, a second one could take its place.
    known_epoch: Option<ProducerEpoch>,
    waiting: VecDeque<Output>,
    /// Appended, but not yet committed.
    sent: VecDeque<(Output, Pending<AppendError>)>,
    /// Already in the partition from an earlier attempt, directly before the first waiting output. Committed
    /// when that one is.
    passed: Vec<Output>,
}

impl Delivery {
    pub(crate) fn new(epoch: ProducerEpoch) -> Self {
        Self { epoch, ..Self::default() }
    }

    /// Queues an output whose changelog entry is committed.
    pub(crate) fn add(&mut self, output: Output) {
        self.bytes += output.bytes.len();
        self.senders.entry(output.tp.clone()).or_default().waiting.push_back(output);
    }

    /// Sends waiting outputs. Returns the outputs that were committed in their partitions since the last
    /// call.
    pub(crate) fn advance(
        &mut self,
        access: &dyn LogAccess,
        waker: &Waker,
    ) -> (Vec<Output>, Option<DeliveryError>) {
        let mut delivered = Vec::new();
        let mut failure = None;
        access.coalesce(&mut || {
            for (tp, sender) in &mut self.senders {
                if let Err(error) = sender.advance(access, tp, waker, &mut delivered) {
                    let found = sender.on_rejected(&error, self.epoch, &mut delivered);
                    failure.get_or_insert(found);
                }
            }
        });
        self.bytes -= delivered.iter().map(|output| output.bytes.len()).sum::<usize>();
        (delivered, failure)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether all undelivered outputs are weighted rows.
    pub(crate) fn has_only_weighted(&self) -> bool {
        let is_done = |sender: &Sender| sender.waiting.is_empty() && sender.sent.is_empty();
        self.senders.iter().all(|(tp, sender)| is_done(sender) || is_weighted(tp.topic.as_str()))
    }

    /// The offset of the first changelog entry with undelivered outputs.
    pub(crate) fn oldest_entry(&self) -> Option<Offset> {
        self.oldest().map(|output| output.entry)
    }

    /// The first undelivered output of that entry.
    pub(crate) fn oldest(&self) -> Option<&Output> {
        let outputs = self.senders.values().filter_map(|sender| {
            let sent = sender.sent.iter().map(|(output, _)| output);
            sender.passed.iter().chain(sent).chain(&sender.waiting).next()
        });
        outputs.min_by_key(|output| output.entry)
    }
}

impl Sender {
    /// Sends what may be sent. The waker is called when the result of an append is known.
    fn advance(
        &mut self,
        access: &dyn LogAccess,
        tp: &TopicPartition,
        waker: &Waker,
        delivered: &mut Vec<Output>,
    ) -> Result<(), AppendError> {
        self.drain_committed(waker, delivered)?;
        while self.send(access, tp)? {
            self.drain_committed(waker, delivered)?;
        }
        Ok(())
    }

    fn drain_committed(
        &mut self,
        waker: &Waker,
        delivered: &mut Vec<Output>,
    ) -> Result<(), AppendError> {
        if planted(Bug::UncommittedTailBelieved) {
            delivered.append(&mut self.passed);
        }
        while let Some((_, ticket)) = self.sent.front_mut() {
            match ticket.poll(waker) {
                Poll::Pending if planted(Bug::DeliveredWhenAppended) => {
                    delivered.extend(self.sent.pop_front().map(|(output, _)| output));
                }
                Poll::Pending => return Ok(()),
                Poll::Ready(Ok(())) => {
                    delivered.append(&mut self.passed);
                    let output = self.sent.pop_front().map(|(output, _)| output);
                    self.known_epoch = output.as_ref().map(Output::producer_epoch);
                    delivered.extend(output);
                }
                Poll::Ready(Err(error)) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns whether there was anything to send.
    fn send(&mut self, access: &dyn LogAccess, tp: &TopicPartition) -> Result<bool, AppendError> {
        let before = self.sent.len();
        while let Some(output) = self.waiting.front()
            && (self.known_epoch == Some(output.producer_epoch())
                || self.sent.is_empty()
                || planted(Bug::FirstBatchNotAlone))
        {
            let sink = match &self.sink {
                Some(sink) => sink,
                None => self.sink.insert(access.open(tp).ok_or(AppendError::Elsewhere(None))?),
            };
            let ticket = sink.append(None, &output.bytes)?;
            let output = self.waiting.pop_front().expect("it was just appended");
            self.sent.push_back((output, ticket));
        }
        Ok(self.sent.len() > before)
    }

    /// Sends everything again that may be uncommitted, except for what the partition reports that it has.
    fn on_rejected(
        &mut self,
        error: &AppendError,
        task_epoch: ProducerEpoch,
        delivered: &mut Vec<Output>,
    ) -> DeliveryError {
        (self.sink, self.known_epoch) = (None, None);
        for (output, _) in self.sent.drain(..).rev() {
            self.waiting.push_front(output);
        }
        // Outputs that only the old leader had may be lost with it.
        for output in self.passed.drain(..).rev() {
            self.waiting.push_front(output);
        }
        let Some(first) = self.waiting.front() else { return DeliveryError::Transient };
        let tp = &first.tp;
        let sequence = first.first;
        let epoch = first.producer_epoch();
        match *error {
            AppendError::OutOfOrder { last } => {
                let last = first.near(last);
                if last < sequence - 1 {
                    return DeliveryError::Truncated(format!(
                        "{tp} has lost records that were delivered: it ends with {last} of this task, and \
                         {sequence} comes next"
                    ));
                }
                // Sends the last of them again, to wait for its commit.
                while self.waiting.get(1).is_some_and(|next| next.first <= last) {
                    self.passed.extend(self.waiting.pop_front());
                }
                let first = self.waiting.front().expect("one was left");
                if last >= first.first && last < first.end() - 1 {
                    return DeliveryError::Lost(format!(
                        "{} ends with {last} of this task, in the middle of the batch from {} on: it has records \
                         that this task has lost",
                        first.tp, first.first
                    ));
                }
                if last < first.end() {
                    return DeliveryError::Transient;
                }
                // The partition is ahead of the task's log, so it may no longer recognize this batch.
                if epoch == task_epoch {
                    return DeliveryError::Lost(format!(
                        "{} has records that this task does not know: it ends with {last}, and {} comes next",
                        first.tp, first.first
                    ));
                }
                // The log has lost its end since these were written.
                delivered.append(&mut self.passed);
                delivered.extend(self.waiting.pop_front());
                DeliveryError::Transient
            }
            AppendError::Fenced if epoch < task_epoch => {
                while let Some(earlier) =
                    self.waiting.pop_front_if(|it| it.producer_epoch() == epoch)
                {
                    delivered.push(earlier);
                }
                DeliveryError::Transient
            }
            AppendError::Full | AppendError::Elsewhere(_) => DeliveryError::Transient,
            // Another node may run this task by now, in a later epoch.
            AppendError::Fenced => DeliveryError::Lost(format!(
                "{tp} has records of a later epoch of this task than {epoch}"
            )),
            AppendError::Invalid(_) => {
                DeliveryError::Permanent(format!("{tp} rejects a batch: {error}"))
            }
        }
    }
}
