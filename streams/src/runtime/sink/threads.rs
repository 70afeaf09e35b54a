//! The tasks of a pipeline's sinks, each in its own thread. So a blocked sink neither delays other tasks nor
//! the end of the pipeline.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::{Duration, Instant};

use super::SinkNode;
use super::task::SinkTask;
use crate::log_access::TopicIdPartition;
use crate::runtime::shared::Shared;
use crate::runtime::sink_status::SinkStatus;
use crate::runtime::task_status::TaskStatus;
use crate::runtime::{Job, Spawner, Turn};

/// The pause before looking again for a partition that does not exist yet.
const RETRY: Duration = Duration::from_secs(1);

/// Starts a thread for each partition of the sinks' topics, and ends those of deleted topics.
pub(crate) struct SinkThreads {
    pipeline: Arc<Shared>,
    threads: Spawner,
}

impl SinkThreads {
    pub(crate) fn new(pipeline: Arc<Shared>, threads: Spawner) -> Self {
        Self { pipeline, threads }
    }

    fn retire_tasks(&self) {
        let tasks = &mut *self.pipeline.sinks.tasks.lock();
        tasks.retain(|task| {
            let is_present = self.pipeline.is_present(&task.task);
            if !is_present && task.task.retire() {
                let pipeline = self.pipeline.name();
                let source = &task.task.tp;
                tracing::error!(pipeline, sink = task.sink, %source, "the topic was deleted: its task ends");
                self.pipeline.wake();
            }
            is_present
        });
    }

    /// Returns whether every partition has its task.
    fn start_tasks(&self, sink: &SinkNode) -> bool {
        let (access, name) = (self.pipeline.access(), &sink.name(&self.pipeline));
        let Some(topic) = access.topic(&sink.topic) else { return false };
        let mut are_all_there = true;
        for partition in topic.partitions_from(&sink.topic, 0) {
            let tasks = self.pipeline.sinks.all();
            if tasks.iter().any(|task| task.sink == *name && task.task.partition() == partition) {
                continue;
            }
            are_all_there &= self.start_task(sink, name, &partition);
        }
        are_all_there
    }

    fn start_task(&self, sink: &SinkNode, name: &str, partition: &TopicIdPartition) -> bool {
        let access = self.pipeline.access().as_ref();
        let Some(status) = TaskStatus::open(access, partition, None) else { return false };
        let status = Arc::new(SinkStatus::new(name, status));
        let sinks = &self.pipeline.sinks;
        let task = SinkTask::new(&self.pipeline, sink, &status);
        sinks.running.fetch_add(1, Ordering::AcqRel);
        // If the thread cannot start, the task is dropped, which decrements the count.
        if let Err(error) = self.threads.spawn_thread(move || task.run()) {
            tracing::warn!(pipeline = self.pipeline.name(), %error, "cannot start a thread for a sink");
            return false;
        }
        sinks.tasks.lock().push(status);
        true
    }
}

impl Job for SinkThreads {
    fn recover(&mut self, _: Instant) -> bool {
        true
    }

    fn turn(&mut self, now: Instant, _: &Waker) -> Turn {
        if self.pipeline.is_killed() || self.pipeline.is_ending() {
            return Turn::Done;
        }
        self.retire_tasks();
        let sinks = self.pipeline.program().sinks.iter();
        let missing = sinks.filter(|sink| !self.start_tasks(sink)).count();
        if missing > 0 { Turn::WaitUntil(now + RETRY) } else { Turn::Wait }
    }
}

impl Drop for SinkThreads {
    fn drop(&mut self) {
        self.pipeline.running.fetch_sub(1, Ordering::AcqRel);
        self.pipeline.ended();
    }
}
