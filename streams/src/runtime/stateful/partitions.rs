//! Keeps a task with state by key from processing keys that have moved, because a topic has got more
//! partitions.
//!
//! A producer may know the new partitions before this node does. But a key that has moved here is not where
//! its partitioner would put it with the old number. So a step with such a key is written only after the node
//! has caught up with the cluster's metadata. All other steps need no request.

use std::task::{Poll, Waker};
use std::time::Duration;

use vltava_protocol::ErrorCode;

use super::execution::Execution;
use crate::log_access::Pending;
use crate::runtime::Pause;
use crate::state::changelog::{PARTITIONER, SCATTERED};
use crate::state::store::StoreId;
use crate::task::placement::Partitioner;

/// Checks the number of partitions before a task reads, and before it writes a step.
pub(super) struct PartitionGuard {
    /// The task has state by key, so its topics must have as many partitions as its changelog.
    is_keyed: bool,
    /// The request for the newest metadata that the current step waits for.
    catching_up: Option<Pending<ErrorCode>>,
}

impl PartitionGuard {
    pub(super) fn new(is_keyed: bool) -> Self {
        Self { is_keyed, catching_up: None }
    }

    /// Pauses a task with state by key while one of its topics has another number of partitions than its
    /// changelog. The task manager reports that, or adapts the changelog.
    pub(super) fn check(&self, cx: &mut Execution) -> Result<(), Pause> {
        assert!(self.catching_up.is_none(), "the task reads while its step waits for metadata");
        if !self.is_keyed {
            return Ok(());
        }
        let access = cx.pipeline.access();
        let first = cx.inputs.first();
        // Also a repartition topic: a start creates it again with more partitions if it is still empty.
        let mut topics = cx.inputs.statuses().map(|status| &status.tp.topic);
        let log = first.log().and_then(|(log, _)| access.topic(log)).ok_or(Pause::Woken)?;
        if topics.any(|topic| access.topic(topic).is_none_or(|it| it.partitions != log.partitions))
        {
            return Err(Pause::Woken);
        }
        cx.task.set_place(first.tp.partition, log.partitions);
        Ok(())
    }

    /// Expects the keys of the partitioner in the replayed state, and reports those that were scattered.
    pub(super) fn restore(&mut self, cx: &mut Execution) {
        let partitioner = Partitioner::decode(cx.task.state().get(StoreId::TASK, PARTITIONER));
        cx.task.placement().partitioner = self.is_keyed.then_some(partitioner);
        if cx.task.state().get(StoreId::TASK, SCATTERED).is_some() {
            cx.task.placement().was_scattered = true;
            cx.pipeline.collect(&mut cx.task, Duration::ZERO);
        }
        self.catching_up = None;
    }

    /// Pauses the task until it is known whether a key of the current step has moved. The task must not read
    /// meanwhile. Returns `false` if one may have moved, so that the step must be dropped.
    pub(super) fn confirm(&mut self, cx: &mut Execution, waker: &Waker) -> Result<bool, Pause> {
        let placement = cx.task.placement();
        let Some(partitioner) = placement.partitioner.filter(|_| placement.has_stray_keys) else {
            return Ok(true);
        };
        let ticket = self.catching_up.get_or_insert_with(|| cx.pipeline.access().catch_up());
        let Poll::Ready(result) = ticket.poll(waker) else { return Err(Pause::Woken) };
        self.catching_up = None;
        if let Err(code) = result {
            tracing::debug!(pipeline = cx.pipeline.name(), ?code, "cannot get the newest metadata");
            return Err(Pause::Retry);
        }
        if self.check(cx).is_err() {
            return Ok(false);
        }
        cx.task.placement().has_stray_keys = false;
        cx.task.state().put(StoreId::TASK, PARTITIONER, Some(&[partitioner as u8]));
        Ok(true)
    }
}

/// Notes in the current step that keys are scattered, so that the warning outlasts the process.
pub(super) fn note_scattered(cx: &mut Execution) {
    if cx.task.placement().has_missed == [true; 2]
        && cx.task.state().get(StoreId::TASK, SCATTERED).is_none()
    {
        cx.task.state().put(StoreId::TASK, SCATTERED, Some(&[1]));
    }
}
