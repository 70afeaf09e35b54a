//! The limits of one pipeline, so that it cannot take the whole node.

use std::ops::Range;
use std::sync::Arc;

use vltava_protocol::ids::{Offset, TopicPartition};

use crate::topology::Topology;

/// See [`Topology::stop_at_deleted`].
pub(crate) type OnDeleted =
    Arc<dyn Fn(&TopicPartition, Range<Offset>) -> Option<String> + Send + Sync>;

/// What a pipeline may use. By default, only the limits of the node apply.
#[derive(Clone, Copy, PartialEq, Default, Debug)]
pub struct Limits {
    /// The most bytes of state per task, in memory and on the disk together. At the limit, a record that
    /// would add to the state fails, with a reason that says so: see [`Topology::on_fault`]. Other records
    /// and timers are processed as usual, so windows close and keys expire, which makes room again.
    pub task_state_bytes: Option<usize>,
    /// How many cores its tasks on one node may keep busy together, at least 0.01. At the limit they are
    /// throttled in turns, and report that as [`WaitReason::CpuLimit`](crate::WaitReason::CpuLimit).
    pub cpu_share: Option<f64>,
}

impl Topology {
    /// Sets what the pipeline may use. Of several calls, the lowest limits count.
    #[must_use]
    pub fn limits(self, limits: Limits) -> Self {
        let both = [self.limits, limits];
        let limits = Limits {
            task_state_bytes: both.iter().filter_map(|it| it.task_state_bytes).min(),
            cpu_share: both.iter().filter_map(|it| it.cpu_share).reduce(f64::min),
        };
        Self { limits, ..self }
    }

    /// For SQL: `reason` gets the offsets of an input that were deleted before a task with a changelog read
    /// them. If it returns a text, the task stops with that, instead of skipping them.
    #[doc(hidden)]
    pub fn stop_at_deleted(
        &self,
        reason: impl Fn(&TopicPartition, Range<Offset>) -> Option<String> + Send + Sync + 'static,
    ) {
        self.plan.lock().on_deleted = Some(Arc::new(reason));
    }
}
