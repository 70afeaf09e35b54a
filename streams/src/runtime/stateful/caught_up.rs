//! Finds the time on the wall clock as of which a task has caught up.
//!
//! A stream waits until its tables have been read. If a table keeps getting records with old timestamps, its
//! tasks never become idle, and their time never reaches the present. So their watermarks have this time too.

use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::version::ClusterVersion;

use super::execution::Execution;
use crate::repartition::is_repartition;

/// How far a task has caught up since its activation.
#[derive(Default)]
pub(super) struct CaughtUp {
    /// See [`Progress::caught_up`](crate::repartition::Progress::caught_up).
    pub(super) time: Option<Timestamp>,
    /// A time, and the ends that its user partitions had then, by the indexes of their inputs.
    target: Option<(Timestamp, Vec<(usize, Offset)>)>,
}

impl CaughtUp {
    /// Call this before the task writes its watermarks, when the step has all its outputs.
    pub(super) fn advance(&mut self, cx: &mut Execution) {
        let access = cx.pipeline.access();
        if access.cluster_version() < ClusterVersion::V7 || cx.is_halted() {
            return;
        }
        let now = access.now();
        let Some(read) = self.read_as_of(cx, now) else { return };
        let resources = cx.task.resources();
        let has_timers = cx.task.next_due().is_some_and(|due| due <= cx.task.time());
        if has_timers || resources.hold().is_some() || resources.paged.awaits_end() {
            return;
        }
        let (inputs, rows) = cx.task.repartition_inputs();
        let writers = inputs.iter().map(|input| Some(input.watermark(rows)?.caught_up));
        let oldest = writers.fold(Some(read), Option::min);
        self.time = self.time.max(oldest);
    }

    /// The newest time whose ends the task has reached in its user partitions, if it has just reached some.
    fn read_as_of(&mut self, cx: &Execution, now: Timestamp) -> Option<Timestamp> {
        let is_reached = |(_, ends): &mut (Timestamp, Vec<(usize, Offset)>)| {
            ends.iter().all(|(input, end)| cx.task.position(*input) >= *end)
        };
        let earlier = self.target.take_if(is_reached);
        if self.target.is_none() {
            let inputs = cx.inputs.statuses().enumerate();
            let inputs = inputs.filter(|(_, status)| !is_repartition(&status.tp.topic));
            let ends = inputs.map(|(input, _)| Some((input, cx.inputs.current_end(input)?)));
            self.target = ends.collect::<Option<_>>().map(|ends| (now, ends));
        }
        self.target.take_if(is_reached).or(earlier).map(|(time, _)| time)
    }
}
