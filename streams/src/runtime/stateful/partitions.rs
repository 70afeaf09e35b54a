//! Keeps a task with state by key from processing keys that have moved, because a topic has got more
//! partitions.
//!
//! A producer may know the new partitions before this node does. But a key that has moved here is not where
//! its partitioner would put it with the old number. So a step with such a key is written only after the node
//! has caught up with the cluster's metadata. All other steps need no request.

use std::task::{Poll, Waker};
use std::time::Duration;

use super::StatefulExecutor;
use crate::runtime::Pause;
use crate::state::changelog::{PARTITIONER, SCATTERED};
use crate::state::store::StoreId;
use crate::task::placement::Partitioner;

impl StatefulExecutor {
    /// Pauses a task with state by key while one of its topics has another number of partitions than its
    /// changelog. The task manager reports that, or adapts the changelog.
    pub(super) fn check_partitions(&mut self) -> Result<(), Pause> {
        if !self.is_keyed {
            return Ok(());
        }
        let (access, first) = (self.pipeline.access(), self.inputs.first());
        // Also a repartition topic: a start creates it again with more partitions if it is still empty.
        let mut topics = self.inputs.statuses().map(|status| &status.tp.topic);
        let log = first.log().and_then(|(log, _)| access.topic(log)).ok_or(Pause::Woken)?;
        if topics.any(|topic| access.topic(topic).is_none_or(|it| it.partitions != log.partitions))
        {
            return Err(Pause::Woken);
        }
        self.task.set_place(first.tp.partition, log.partitions);
        Ok(())
    }

    /// Expects the keys of the partitioner in the replayed state, and reports those that were scattered.
    pub(super) fn restore_partitioner(&mut self) {
        let partitioner = Partitioner::decode(self.task.state().get(StoreId::TASK, PARTITIONER));
        self.task.placement().partitioner = self.is_keyed.then_some(partitioner);
        if self.task.state().get(StoreId::TASK, SCATTERED).is_some() {
            self.task.placement().was_scattered = true;
            self.pipeline.collect(&mut self.task, Duration::ZERO);
        }
        self.catching_up = None;
    }

    /// Notes in the current step that keys are scattered, so that the warning outlasts the process.
    pub(super) fn note_scattered(&mut self) {
        if self.task.placement().has_missed == [true; 2]
            && self.task.state().get(StoreId::TASK, SCATTERED).is_none()
        {
            self.task.state().put(StoreId::TASK, SCATTERED, Some(&[1]));
        }
    }

    /// Pauses the task until it is certain that no key of the current step has moved. Otherwise the step is
    /// dropped. The task must not read meanwhile.
    pub(super) fn confirm_partitions(&mut self, waker: &Waker) -> Result<(), Pause> {
        let placement = self.task.placement();
        let Some(partitioner) = placement.partitioner.filter(|_| placement.has_stray_keys) else {
            return Ok(());
        };
        let ticket = self.catching_up.get_or_insert_with(|| self.pipeline.access().catch_up());
        let Poll::Ready(result) = ticket.poll(waker) else { return Err(Pause::Woken) };
        self.catching_up = None;
        if let Err(code) = result {
            tracing::debug!(
                pipeline = self.pipeline.name(),
                ?code,
                "cannot get the newest metadata"
            );
            return Err(Pause::Retry);
        }
        if self.check_partitions().is_err() {
            self.resign();
            return Err(Pause::Retry);
        }
        self.task.placement().has_stray_keys = false;
        self.task.state().put(StoreId::TASK, PARTITIONER, Some(&[partitioner as u8]));
        Ok(())
    }
}
