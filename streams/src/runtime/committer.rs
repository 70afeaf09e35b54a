//! Regularly commits the committable offsets of all tasks of a pipeline in one request, and once more when
//! every task has ended.
//!
//! Committed offsets expire. Then the next start would read the whole log. So the offsets of idle tasks are
//! committed again after half of that time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use vltava_protocol::ErrorCode;

use crate::log_access::{Pending, Position};
use crate::runtime::shared::Shared;
use crate::runtime::task_status::TaskStatus;
use crate::runtime::{Job, Turn};

/// The time between two commits. Without a changelog, about this much is processed again after a crash.
const COMMIT_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a failed commit of a pipeline that stops, which does not wait for the next interval.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The job that commits a pipeline's offsets.
pub(crate) struct Committer {
    pipeline: Arc<Shared>,
    under_way: Option<Commit>,
    /// When it checks the offsets the next time. `None` before its first turn.
    due: Option<Instant>,
    /// When the pause after the last failed commit ends.
    retry_at: Option<Instant>,
    /// When all offsets were last committed, including unchanged ones.
    refreshed: Option<Instant>,
    /// When the runtime's threads were started.
    origin: Option<Instant>,
}

struct Commit {
    positions: Vec<(Arc<TaskStatus>, Position)>,
    ticket: Pending<ErrorCode>,
}

impl Committer {
    pub(crate) fn new(pipeline: Arc<Shared>, origin: Option<Instant>) -> Self {
        Self { pipeline, under_way: None, due: None, retry_at: None, refreshed: None, origin }
    }

    /// When to check again if there is nothing to commit. All idle pipelines of a runtime get the same time,
    /// so that a thread wakes once for them: waking costs much more than the check.
    fn next_check(&self, now: Instant) -> Instant {
        let elapsed = self.origin.map_or(0, |origin| (now - origin).as_nanos());
        let passed = Duration::from_nanos((elapsed % COMMIT_INTERVAL.as_nanos()) as u64);
        now + COMMIT_INTERVAL.saturating_sub(passed)
    }

    /// The tasks whose committable offset has moved since the last commit. Skips deleted topics, and tasks
    /// that run on another node, which commits their offsets.
    fn moved(&self) -> Vec<(Arc<TaskStatus>, Position)> {
        let tasks = self.pipeline.tasks().into_iter();
        let positions = tasks.map(|task| (task.committable(), task));
        let moved = positions.filter(|(at, task)| !task.is_standby() && *at != task.committed());
        let present = moved.filter(|(_, task)| self.pipeline.is_present(task));
        present.map(|(position, task)| (task, position)).collect()
    }
}

impl Job for Committer {
    fn recover(&mut self, _: Instant) -> bool {
        self.under_way = None;
        // A stop waits for this job, so it must not keep failing then.
        !self.pipeline.is_ending()
    }

    fn turn(&mut self, now: Instant, waker: &Waker) -> Turn {
        if self.pipeline.is_killed() {
            return Turn::Done;
        }
        if let Some(Commit { positions, ticket }) = &mut self.under_way {
            match ticket.poll(waker) {
                Poll::Pending => return Turn::Wait,
                Poll::Ready(Ok(())) => {
                    for (task, position) in positions.iter() {
                        task.set_committed(*position);
                    }
                    self.pipeline.state.lock().is_group_taken = false;
                }
                Poll::Ready(Err(code)) => {
                    self.retry_at = Some(now + RETRY_PAUSE);
                    let pipeline = self.pipeline.name();
                    let is_taken = code == ErrorCode::UnknownMemberId;
                    let known = &mut self.pipeline.state.lock().is_group_taken;
                    if is_taken && !std::mem::replace(known, is_taken) {
                        tracing::error!(
                            pipeline,
                            "consumers are members of the pipeline's group: its offsets are not committed"
                        );
                    } else if !is_taken {
                        tracing::warn!(pipeline, ?code, "cannot commit offsets");
                    }
                }
            }
            self.under_way = None;
            self.due = Some(now + COMMIT_INTERVAL);
        }
        let due = *self.due.get_or_insert(now + COMMIT_INTERVAL);
        let is_last = self.pipeline.is_ending() && self.pipeline.is_last();
        if !is_last && now < due {
            return Turn::WaitUntil(due);
        }
        if let Some(retry_at) = self.retry_at.filter(|at| now < *at) {
            return Turn::WaitUntil(retry_at);
        }
        let refreshed = *self.refreshed.get_or_insert(now);
        if now - refreshed >= self.pipeline.access().offset_retention() / 2 {
            self.refreshed = Some(now);
            for task in &self.pipeline.tasks() {
                task.set_committed(Position::NONE);
            }
        }
        let positions = self.moved();
        if positions.is_empty() {
            let due = *self.due.insert(self.next_check(now));
            return if is_last { Turn::Done } else { Turn::WaitUntil(due) };
        }
        let request: Vec<_> = positions.iter().map(|(task, at)| (task.partition(), *at)).collect();
        let ticket = self.pipeline.access().commit(self.pipeline.name(), &request);
        self.under_way = Some(Commit { positions, ticket });
        Turn::Again
    }
}

impl Drop for Committer {
    fn drop(&mut self) {
        self.pipeline.running.fetch_sub(1, Ordering::AcqRel);
        self.pipeline.ended();
    }
}
