//! Finds out when a task has processed the records that were there when it started.
//!
//! A stream waits until its tables have been read. If a table keeps getting records with old timestamps, its
//! tasks never become idle, and their time never reaches the present. So their watermarks say this too. It
//! involves no clock, because those of two nodes can differ. The groups of a view wait in the same way.

use vltava_protocol::ids::Offset;
use vltava_protocol::version::ClusterVersion;

use super::execution::Execution;
use crate::log_access::View;
use crate::repartition::is_repartition;

/// Whether a task has caught up since its activation.
#[derive(Default)]
pub(super) struct CaughtUp {
    /// See [`Progress::has_caught_up`](crate::repartition::Progress::has_caught_up).
    pub(super) is_reached: bool,
    /// The first ends that it has learned of its user partitions, by the indexes of their inputs.
    ends: Option<Vec<(usize, Offset)>>,
}

impl CaughtUp {
    /// Call this before the task writes its watermarks, when the step has all its outputs.
    pub(super) fn advance(&mut self, cx: &mut Execution) {
        if self.is_reached
            || cx.is_halted()
            || cx.pipeline.access().cluster_version() < ClusterVersion::V7
        {
            return;
        }
        if self.ends.is_none() {
            let inputs = cx.inputs.statuses().enumerate();
            let inputs = inputs.filter(|(_, status)| !is_repartition(&status.tp.topic));
            // A lookup needs the rows behind an open transaction too. A view adds them when it ends.
            let is_view = cx.pipeline.program().view.is_some();
            let end = |view: View| if is_view { view.high_watermark } else { view.end() };
            self.ends =
                inputs.map(|(at, _)| Some((at, end(cx.inputs.reported_view(at)?)))).collect();
        }
        let Some(ends) = &self.ends else { return };
        let resources = cx.task.resources();
        let is_busy = ends.iter().any(|(at, end)| cx.task.position(*at) < *end)
            || cx.task.next_due().is_some_and(|due| due <= cx.task.time())
            || resources.hold().is_some()
            || resources.paged.awaits_end();
        let (inputs, rows) = cx.task.repartition_inputs();
        self.is_reached = !is_busy
            && inputs.iter().all(|input| input.watermark(rows).is_some_and(|it| it.has_caught_up));
    }
}
