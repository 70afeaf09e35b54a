//! Reports the lag of a task with a changelog, and what it waits for.

use std::time::Instant;

use vltava_protocol::ids::TopicPartition;
use vltava_protocol::version::ClusterVersion;

use super::StatefulExecutor;
use crate::runtime::task_status::StoreSize;
use crate::runtime::waits::{Cause, WaitReason};

impl StatefulExecutor {
    /// Call this at the end of each turn. Returns when the task needs its next one at the latest.
    pub(super) fn report(&mut self) -> Option<Instant> {
        let is_active = !self.cx.inputs.first().is_standby();
        let due = if is_active {
            self.cx.inputs.observe()
        } else {
            // Only active tasks read from other nodes.
            self.time.writers.cancel();
            None
        };
        let postponed = self.wait_schedule.postpone(self.cx.now);
        if postponed.is_none() {
            self.list_causes(is_active);
            self.measure_stores();
            self.report_joins();
        }
        due.into_iter().chain(postponed).min()
    }

    pub(super) fn report_joins(&mut self) {
        let joins = self.cx.task.resources_mut().joins();
        *self.cx.inputs.first().joins.lock() = joins;
    }

    fn measure_stores(&self) {
        let state = self.cx.task.known();
        let mut all = self.cx.inputs.first().stores.lock();
        all.iter_mut().for_each(|size| (size.rows, size.bytes) = (0, 0));
        for (name, rows, bytes) in state.sizes_in_memory().filter(|it| !it.0.starts_with(b"\0")) {
            // The runtime's own stores start with a zero, and the second prefix of a store ends with one.
            let (name, rows) = name.strip_suffix(b"\0").map_or((name, rows), |name| (name, 0));
            let name = String::from_utf8_lossy(name);
            let at = all.iter().position(|size| size.name == name).unwrap_or_else(|| {
                all.push(StoreSize { name: name.into_owned(), ..StoreSize::default() });
                all.len() - 1
            });
            all[at].rows += rows as u64;
            all[at].bytes += bytes as u64;
            all[at].is_partial = !state.is_in_memory();
        }
    }

    fn list_causes(&mut self, is_active: bool) {
        let first = self.cx.inputs.first().clone();
        let is_restoring = !is_active && self.leadership.epoch().is_some();
        let is_reading = is_active && !self.cx.pipeline.is_paused() && !self.cx.is_stopped();
        let mut causes = Vec::new();
        if is_restoring && self.start.needs_coordinator {
            causes.push(Cause::new(WaitReason::Coordinator, &first.tp, 0));
        } else if is_restoring && !self.start.is_reset() {
            causes.push(Cause::new(WaitReason::Restore, &first.led(), 0));
        } else if is_active || is_restoring {
            self.list_writes(&first.led(), is_reading, &mut causes);
        }
        if self.cx.has_changes && self.cx.task.placement().has_stray_keys {
            causes.push(Cause::new(WaitReason::Metadata, &first.tp, self.steps.last() as i64));
        }
        if (is_reading || is_restoring) && self.log.checkpoints().must_wait() {
            let end = self.log.checkpoints().end().unwrap_or_default();
            causes.push(Cause::new(WaitReason::Checkpoint, &first.led(), end.0));
        }
        let mut workers = Vec::new();
        self.calls.report(&self.cx, is_active, &mut workers);
        if is_reading {
            causes.append(&mut workers);
            causes.extend(self.schemas.cause(&self.cx.task));
            causes.extend(
                self.throttled_until.map(|_| Cause::new(WaitReason::CpuLimit, &first.tp, 0)),
            );
            let access = self.cx.pipeline.access().as_ref();
            causes.extend(Cause::crash(&first.tp, &self.cx.notes, access));
            if self.quota.is_throttled() {
                causes.push(Cause::new(WaitReason::Quota, &first.tp, 0));
            }
            if self.cx.task.permits.is_waiting() {
                // Nodes of release 1.0 cannot decode the exact reason.
                let is_known = self.cx.pipeline.access().cluster_version() >= ClusterVersion::V6;
                let reason = if is_known { WaitReason::Capacity } else { WaitReason::Unreadable };
                causes.push(Cause::new(reason, &first.tp, 0));
            }
            causes.extend(self.time.slowest_writer(&mut self.cx));
        }
        // The first input stands for the task.
        for (at, status) in self.cx.inputs.statuses().enumerate() {
            causes.extend(self.cx.inputs.cause(at, &self.cx.task).filter(|_| is_reading));
            status.waits.set(causes.drain(..), self.cx.now);
        }
    }

    /// Lists what the task has written, and is not committed.
    fn list_writes(&self, log: &TopicPartition, is_reading: bool, causes: &mut Vec<Cause>) {
        if !self.steps.are_committed() {
            causes.push(Cause::new(WaitReason::Changelog, log, self.steps.committed() as i64));
        }
        if let Some(output) = self.outbox.delivery().oldest() {
            let reason = if self.outbox.is_output_removed(&self.cx) {
                WaitReason::RemovedOutput
            } else {
                WaitReason::Output
            };
            causes.push(Cause::new(reason, &output.tp, output.first));
        }
        // Topics are looked up before a read, and before an entry is written.
        let unknown =
            self.cx.task.unknown_topics().next().filter(|_| is_reading || self.cx.has_changes);
        causes.extend(unknown.map(Cause::missing_output));
    }
}
