//! Deletes records from repartition topics and drained topics once the pipeline has committed their offsets.
//! Each node does this for the partitions that it leads.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use crate::log_access::{Committed, Role};
use crate::runtime::shared::Shared;
use crate::runtime::task_status::TaskStatus;
use crate::runtime::{Job, Turn};
use crate::weighted::{RETAINED_BYTES_MAX, is_weighted};

/// Like `repartition.purge.interval.ms` in Kafka Streams.
const INTERVAL: Duration = Duration::from_secs(30);
/// How often it checks whether a weighted partition is filling up, which would make its writers wait.
const WEIGHTED_INTERVAL: Duration = Duration::from_millis(500);

/// The job that deletes processed records from repartition topics and drained topics.
pub(crate) struct Purger {
    pipeline: Arc<Shared>,
    /// When it purges all partitions. `None` before its first turn.
    due: Option<Instant>,
    next_check: Option<Instant>,
    asked: Option<(Vec<Arc<TaskStatus>>, Committed)>,
}

impl Purger {
    pub(crate) fn new(pipeline: Arc<Shared>) -> Self {
        Self { pipeline, due: None, next_check: None, asked: None }
    }
}

impl Job for Purger {
    fn recover(&mut self, _: Instant) -> bool {
        self.asked = None;
        true
    }

    fn turn(&mut self, now: Instant, waker: &Waker) -> Turn {
        if self.pipeline.is_killed() || self.pipeline.is_ending() {
            return Turn::Done;
        }
        if let Some((tasks, committed)) = &mut self.asked {
            let Poll::Ready(committed) = committed.poll(waker) else { return Turn::Wait };
            // If the offsets are not available now, the next round has them.
            for (task, position) in tasks.iter().zip(committed.unwrap_or_default()) {
                let Some(position) = position else { continue };
                let log = task.access();
                let start = task.access().view().log_start_offset;
                // Otherwise it could delete unread records.
                if position.offset > start && position.is_in(log.as_ref()) {
                    log.delete_records(position.offset);
                }
            }
            self.asked = None;
        }
        let due = *self.due.get_or_insert(now + INTERVAL);
        if let Some(next) = self.next_check.filter(|next| now < *next) {
            return Turn::WaitUntil(next);
        }
        let is_due = now >= due;
        let program = self.pipeline.program();
        let mut tasks = self.pipeline.tasks();
        tasks.retain(|task| {
            let topic = &task.tp.topic;
            let log = task.access();
            let is_filling =
                || is_weighted(topic.as_str()) && log.retained_bytes() >= RETAINED_BYTES_MAX / 4;
            (is_due && program.is_purged(topic) || is_filling()) && log.view().role == Role::Leader
        });
        let due = if is_due { now + INTERVAL } else { due };
        let has_weights = program.topics().iter().any(|topic| is_weighted(topic.as_str()));
        let next = if has_weights { now + WEIGHTED_INTERVAL } else { due };
        self.due = Some(due);
        self.next_check = Some(next);
        if tasks.is_empty() {
            return Turn::WaitUntil(next);
        }
        let partitions: Vec<_> = tasks.iter().map(|task| task.partition()).collect();
        let committed = self.pipeline.access().committed(self.pipeline.name(), &partitions);
        self.asked = Some((tasks, committed));
        Turn::Again
    }
}

impl Drop for Purger {
    fn drop(&mut self) {
        self.pipeline.running.fetch_sub(1, Ordering::AcqRel);
        self.pipeline.ended();
    }
}
