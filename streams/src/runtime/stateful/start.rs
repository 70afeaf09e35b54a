//! Where a task starts on a new leader: at the offsets that an operator has set, or else at the positions in
//! its changelog, or else at the committed offsets. The group's coordinator is asked only if there may be an
//! operator's offsets, or a position is missing. So a failover usually does not depend on it.
//!
//! ```text
//! reset    ask ──> entry with the new positions ──committed──> commit the offsets ──> read
//! ```
//!
//! **Invariant:** a reset is applied once. The task's own commit replaces the operator's offsets. Before that
//! it reads nothing, so applying them again after a crash changes nothing. After that, they are in the
//! changelog.
//!
//! **Invariant:** a task of a pipeline with repartition topics does not move back, unless it has only
//! weighted tables. The coordinator cannot ensure that, because the committed offsets may be behind the
//! changelog. A reset of the whole pipeline deletes the changelogs, so no task has a position to move from.

use std::task::{Poll, Waker};

use vltava_protocol::ErrorCode;

use super::execution::Execution;
use super::stores::are_all_weighted;
use crate::bugs::{Bug, planted};
use crate::crash_notes::TaskNotes;
use crate::log_access::{Committed, Pending, Position};
use crate::repartition::{is_repartition, is_weighted};
use crate::runtime::Pause;
use crate::state::changelog;
use crate::topology::timing;

/// How far the start of a task has come. It counts as a standby until the end, so that the pipeline does not
/// commit its offsets.
#[derive(Default)]
pub(super) struct Start {
    /// An operator may have set offsets that are not applied yet.
    may_be_reset: bool,
    /// It has asked the coordinator, and has no response yet.
    pub(super) needs_coordinator: bool,
    asked: Option<Committed>,
    /// The operator's offsets by input, from the coordinator's response until the start ends.
    reset: Option<Vec<Option<Position>>>,
    /// The operator's offsets are not applied, because the pipeline would count records twice.
    is_reset_ignored: bool,
    commit: Option<Pending<ErrorCode>>,
}

/// Where a task starts in one input.
#[derive(Clone, Copy)]
pub(super) struct StartPosition {
    pub(super) position: Position,
    /// It is before the position in the changelog.
    pub(super) is_back: bool,
    /// The position in the changelog.
    pub(super) known: Option<Position>,
}

impl Start {
    /// Drops the responses from an earlier leadership: another leader may have applied them since.
    pub(super) fn begin(&mut self) {
        *self = Self { may_be_reset: self.may_be_reset, ..Self::default() };
    }

    /// Whether the task is applying a reset.
    pub(super) fn is_reset(&self) -> bool {
        self.reset.iter().flatten().any(Option::is_some)
    }

    /// Returns whether the task must restart, because an operator may have changed its offsets.
    #[must_use]
    pub(super) fn take_moves(&mut self, cx: &mut Execution) -> bool {
        let is_moved = cx.inputs.statuses().any(|status| status.is_moving());
        if is_moved {
            for status in cx.inputs.statuses() {
                status.set_restarting(true);
                status.begin_again();
                // The position may be out of date by the time that the task is active.
                status.take_move();
            }
            cx.notes.iter_mut().for_each(TaskNotes::allow_retry);
        }
        let expecting = cx.inputs.statuses().filter(|status| status.take_expected_reset());
        let must_restart = expecting.count() > 0 || is_moved;
        self.may_be_reset |= must_restart;
        must_restart
    }

    /// The start positions by input, after the changelog was replayed.
    pub(super) fn positions(
        &mut self,
        cx: &mut Execution,
        waker: &Waker,
    ) -> Result<Vec<StartPosition>, Pause> {
        let rows = cx.task.state();
        let statuses = cx.inputs.statuses();
        let known = statuses.map(|it| changelog::position(rows, &it.tp, it.access().topic_id()));
        let known: Vec<_> = known.collect();
        let is_new = known.contains(&None);
        let none = vec![None; known.len()];
        // During a pause, an operator may have set offsets. This node's first commit would replace them.
        let may_be_reset = self.may_be_reset || cx.pipeline.is_paused();
        if self.reset.is_none() && (may_be_reset || is_new) {
            let reset = self.ask_offsets(cx, true, waker)?;
            self.is_reset_ignored = must_ignore(cx, &known, &reset);
            self.reset = Some(if self.is_reset_ignored { none.clone() } else { reset });
        }
        let committed = if is_new { self.ask_offsets(cx, false, waker)? } else { none.clone() };
        let reset = self.reset.as_ref().unwrap_or(&none);
        let mut positions = Vec::with_capacity(known.len());
        for (at, status) in cx.inputs.statuses().enumerate() {
            let stale = planted(Bug::StaleStartOffset).then(|| status.committable());
            // The changes of a table must be neither skipped nor repeated.
            let reset = reset[at].filter(|_| !is_weighted(status.tp.topic.as_str()));
            // If the changelog is named after another input, a restart commits the end of a recreated topic.
            let is_start_repeated = cx.pipeline.program().start() == timing::Start::End
                && changelog::is_recreated(cx.task.known(), &status.tp, status.access().topic_id());
            let committed = committed[at].filter(|_| !is_start_repeated);
            let position = reset.or(known[at]).or(stale).or(committed);
            let log_start = || Position::at(status.access().view().log_start_offset);
            let position = position.unwrap_or_else(log_start);
            let is_back = known[at].is_some_and(|known| position.offset < known.offset);
            if let Some(to) = reset.map(|reset| reset.offset) {
                let pipeline = cx.pipeline.name();
                let source = &status.tp;
                tracing::info!(pipeline, %source, %to, clears_state = is_back, "the offset was reset");
            }
            positions.push(StartPosition { position, is_back, known: known[at] });
        }
        rewind_tables(cx, &known, reset, &mut positions);
        Ok(positions)
    }

    /// Asks the group's coordinator for the offsets of the inputs: all, or those `of_operator`.
    fn ask_offsets(
        &mut self,
        cx: &Execution,
        of_operator: bool,
        waker: &Waker,
    ) -> Result<Vec<Option<Position>>, Pause> {
        let access = cx.pipeline.access();
        let pipeline = cx.pipeline.name();
        self.needs_coordinator = true;
        let asked = self.asked.get_or_insert_with(|| {
            let partitions: Vec<_> = cx.inputs.statuses().map(|it| it.partition()).collect();
            if of_operator {
                access.operator_offsets(pipeline, &partitions)
            } else {
                access.committed(pipeline, &partitions)
            }
        });
        let Poll::Ready(offsets) = asked.poll(waker) else { return Err(Pause::Woken) };
        (self.asked, self.needs_coordinator) = (None, offsets.is_err());
        offsets.map_err(|code| {
            tracing::debug!(pipeline, ?code, "cannot read the committed offsets");
            Pause::Retry
        })
    }

    /// Pauses the task until the operator's offsets are replaced. The reset must be in the changelog.
    pub(super) fn commit_reset(&mut self, cx: &Execution, waker: &Waker) -> Result<(), Pause> {
        let access = cx.pipeline.access();
        let pipeline = cx.pipeline.name();
        self.needs_coordinator = true;
        let commit = self.commit.get_or_insert_with(|| {
            let positions = cx.inputs.statuses().map(|it| (it.partition(), it.committable()));
            let is_skipped = planted(Bug::ResetAppliedTwice);
            access.commit(pipeline, &positions.filter(|_| !is_skipped).collect::<Vec<_>>())
        });
        let Poll::Ready(committed) = commit.poll(waker) else { return Err(Pause::Woken) };
        self.commit = None;
        if let Err(code) = committed {
            tracing::debug!(pipeline, ?code, "cannot commit the offsets of a reset");
            return Err(Pause::Retry);
        }
        cx.inputs.statuses().for_each(|status| status.set_committed(status.committable()));
        Ok(())
    }

    /// Ends the start. The pipeline's next commit replaces offsets that were ignored, but not during a pause:
    /// they may belong to a reset of the whole pipeline, which has yet to delete the changelog.
    pub(super) fn end(&mut self, cx: &Execution) {
        if self.is_reset_ignored {
            let is_paused = cx.pipeline.is_paused();
            for status in cx.inputs.statuses() {
                status.set_committed(if is_paused { status.committable() } else { Position::NONE });
            }
        }
        *self = Self::default();
    }
}

/// Whether an operator's offsets would make a task repeat records or clear its state, while the other tasks
/// of its pipeline keep theirs. If so, it logs a warning.
fn must_ignore(cx: &Execution, known: &[Option<Position>], reset: &[Option<Position>]) -> bool {
    if !cx.pipeline.program().topics().iter().any(is_repartition) {
        return false;
    }
    for (at, status) in cx.inputs.statuses().enumerate() {
        let (Some(known), Some(reset)) = (known[at], reset[at]) else { continue };
        let is_back = reset.offset < known.offset && !is_weighted(status.tp.topic.as_str());
        let is_harmless = cx.task.has_only_tables(at) && are_all_weighted(cx);
        if is_back && !is_harmless {
            let pipeline = cx.pipeline.name();
            let source = &status.tp;
            tracing::warn!(
                pipeline,
                %source,
                to = %reset.offset,
                position = %known.offset,
                "the task ignores its new offsets, because it would count records twice: use `vltava \
                 pipeline reset` to move back"
            );
            return true;
        }
    }
    false
}

/// Moves the tables that a task looks up to their first records if it clears its state. Only an offset that
/// an operator has set for a table, and for no stream, stays.
fn rewind_tables(
    cx: &Execution,
    known: &[Option<Position>],
    reset: &[Option<Position>],
    positions: &mut [StartPosition],
) {
    let (tables, streams): (Vec<_>, Vec<_>) = cx
        .inputs
        .statuses()
        .enumerate()
        .partition(|(_, status)| cx.pipeline.program().is_looked_up(&status.tp.topic));
    let is_cleared = positions.iter().any(|start| start.is_back);
    let is_stream_set = streams.iter().any(|(at, _)| reset[*at].is_some());
    for (at, status) in tables.into_iter().filter(|(_, status)| !is_repartition(&status.tp.topic)) {
        let first = status.access().view().log_start_offset;
        let is_rewound = if is_stream_set {
            // When the reset is applied again after a crash, nothing moves back, and the table is empty.
            is_cleared || known[at].is_none_or(|known| known.offset <= first)
        } else {
            is_cleared && reset[at].is_none()
        };
        if is_rewound {
            positions[at].position = Position::at(first);
        }
    }
}
