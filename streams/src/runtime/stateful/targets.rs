//! Holds the [targets](crate::runtime::targets) of an active task until it has reached them.
//!
//! ```text
//! reading ──> draining ──> committing ──> delivering ──> reply
//!    inputs are    no page, timer     the last step     its outputs are in
//!    read          or event is left   is committed      their partitions
//! ```
//!
//! **Invariant:** each phase waits only for work that is there when it begins, so steady input cannot delay
//! the reply. A position whose records have had no effect needs no entry: reading them again has none either.

use vltava_port::bugs::planted;
use vltava_protocol::ids::{Offset, Timestamp};

use super::deleted_topics::DeletedTopics;
use super::execution::Execution;
use super::outbox::Outbox;
use super::steps::Steps;
use crate::runtime::mailbox::Target;
use crate::weighted::lasting_failures;

#[derive(Clone, Copy)]
enum Phase {
    Reading,
    /// With the wall clock and the task's time when the inputs were read.
    Draining(Timestamp, Timestamp),
    /// With the number of the last step that counts.
    Committing(u64),
    /// With the end of that step's entry, or of a later one.
    Delivering(Offset),
}

struct Held {
    target: Target,
    phase: Phase,
    failing_rows: u64,
}

/// The requests that a task holds.
#[derive(Default)]
pub(super) struct Targets(Vec<Held>);

impl Targets {
    pub(super) fn hold(&mut self, new: Vec<Target>) {
        self.0.retain(|held| held.target.is_awaited());
        let held = |target| Held { target, phase: Phase::Reading, failing_rows: 0 };
        self.0.extend(new.into_iter().map(held));
    }

    /// Makes the callers ask again.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Whether the task must empty its backlogs before it reads on. New records could keep them from ever
    /// being empty.
    pub(super) fn must_drain(&self, cx: &Execution) -> bool {
        self.0.iter().any(|held| matches!(held.phase, Phase::Draining(..)))
            && cx.task.resources().paged.operators.iter().any(|it| it.has_backlog)
    }

    /// Call this when the steps up to `last_step` have all changes of the task.
    pub(super) fn on_written(
        &mut self,
        cx: &mut Execution,
        last_step: u64,
        deleted: &DeletedTopics,
    ) {
        for Held { target, phase, failing_rows } in &mut self.0 {
            let task = &mut cx.task;
            let mut ends = target.ends.iter().enumerate();
            if matches!(phase, Phase::Reading)
                && ends.all(|(at, end)| task.position(at) >= *end && !task.is_repairing(at))
            {
                *phase = Phase::Draining(task.resources().paged.now, task.time());
                // The tasks upstream have replied already, so their watermarks need not be awaited.
                task.resources_mut().paged.are_inputs_read = true;
            }
            if let Phase::Draining(wall_clock, time) = *phase
                && (is_drained(cx, &target.ends, wall_clock, time) && !deleted.is_unsure(cx)
                    || planted("a reply with a backlog"))
            {
                *failing_rows = lasting_failures(&cx.task);
                *phase = Phase::Committing(last_step);
            }
        }
    }

    /// Replies to the callers whose steps are delivered. A task that has halted drops all requests.
    pub(super) fn reply(&mut self, cx: &Execution, steps: &Steps, outbox: &Outbox) {
        if self.0.is_empty() || cx.is_halted() || cx.inputs.first().is_standby() {
            return self.clear();
        }
        let undelivered =
            outbox.delivery().oldest_entry().filter(|_| !planted("a reply before delivery"));
        self.0.retain_mut(|Held { target, phase, failing_rows }| {
            let is_committed =
                matches!(*phase, Phase::Committing(step) if step <= steps.committed());
            // Before its first step, a new leader has only the outputs that it has replayed.
            if let Some(end) = outbox.committed_end().filter(|_| is_committed) {
                *phase = Phase::Delivering(end);
            }
            let is_delivered = match *phase {
                Phase::Delivering(end) => undelivered.is_none_or(|entry| end <= entry),
                _ => is_committed && undelivered.is_none(),
            };
            if is_delivered {
                target.reply(Some(*failing_rows));
            }
            !is_delivered
        });
    }
}

/// Whether the records before `ends`, and the timers up to these times, have had all their effects.
fn is_drained(cx: &Execution, ends: &[Offset], wall_clock: Timestamp, time: Timestamp) -> bool {
    let resources = cx.task.resources();
    let mut events = cx.task.first_unfinished().into_iter().zip(ends);
    !resources.has_unfinished()
        && resources.paged.next_due().is_none_or(|due| due > wall_clock)
        && cx.task.next_due().is_none_or(|due| due > time)
        && events.all(|(first, end)| first.is_none_or(|first| first >= *end))
}
