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

/// Like `repartition.purge.interval.ms` in Kafka Streams.
const INTERVAL: Duration = Duration::from_secs(30);

/// The job that deletes processed records from repartition topics and drained topics.
pub(crate) struct Purger {
    pipeline: Arc<Shared>,
    /// When it looks the next time. `None` before its first turn.
    due: Option<Instant>,
    asked: Option<(Vec<Arc<TaskStatus>>, Committed)>,
}

impl Purger {
    pub(crate) fn new(pipeline: Arc<Shared>) -> Self {
        Self { pipeline, due: None, asked: None }
    }
}

impl Job for Purger {
    fn turn(&mut self, now: Instant, waker: &Waker) -> Turn {
        if self.pipeline.is_killed() || self.pipeline.is_ending() {
            return Turn::Done;
        }
        if let Some((tasks, committed)) = &mut self.asked {
            let Poll::Ready(committed) = committed.poll(waker) else { return Turn::Wait };
            // If the offsets are not available now, the next round has them.
            for (task, position) in tasks.iter().zip(committed.unwrap_or_default()) {
                let Some(position) = position else { continue };
                let (log, start) = (task.access(), task.access().view().log_start_offset);
                // Otherwise it could delete unread records.
                if position.offset > start && position.is_in(log.as_ref()) {
                    log.delete_records(position.offset);
                }
            }
            (self.asked, self.due) = (None, Some(now + INTERVAL));
        }
        let due = *self.due.get_or_insert(now + INTERVAL);
        if now < due {
            return Turn::WaitUntil(due);
        }
        let (pipeline, mut tasks) = (&self.pipeline, self.pipeline.tasks());
        tasks.retain(|task| {
            pipeline.program().is_purged(&task.tp.topic)
                && task.access().view().role == Role::Leader
        });
        if tasks.is_empty() {
            self.due = Some(now + INTERVAL);
            return Turn::WaitUntil(now + INTERVAL);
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
