//! The output topics of a task: looks up their number of partitions, and creates missing topics.

use std::task::{Poll, Waker};

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::TopicName;

use crate::log_access::Pending;
use crate::runtime::Pause;
use crate::runtime::shared::Shared;
use crate::task::StreamTask;

/// How many topics that cannot be created a task remembers.
const IMPOSSIBLE_MAX: usize = 1_000;

/// Looks up and creates the output topics of a task.
#[derive(Default)]
pub(crate) struct OutputTopics {
    /// The topic that is being created.
    creating: Option<(TopicName, Pending<ErrorCode>)>,
    /// The last change of the node's topics that was processed.
    changes: u64,
}

impl OutputTopics {
    /// Looks up the topics that the task writes to for the first time, and creates missing ones. Returns
    /// false if a record is too large for its topic, or has chosen one that cannot exist. Then the task must
    /// repeat the step, so that only that record fails.
    pub(crate) fn find(
        &mut self,
        pipeline: &Shared,
        task: &mut StreamTask,
        waker: &Waker,
    ) -> Result<bool, Pause> {
        let access = pipeline.access();
        if let Some((topic, ticket)) = &mut self.creating {
            match ticket.poll(waker) {
                Poll::Pending => return Err(Pause::Woken),
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(ErrorCode::InvalidTopicException))
                    if !pipeline.state.lock().named_outputs.contains(topic) =>
                {
                    let impossible = task.impossible_topics();
                    if impossible.len() >= IMPOSSIBLE_MAX {
                        impossible.remove(0);
                    }
                    impossible.push(topic.clone());
                    self.creating = None;
                    return Ok(false);
                }
                Poll::Ready(Err(code)) => {
                    let pipeline = pipeline.name();
                    tracing::warn!(pipeline, %topic, ?code, "cannot create a topic");
                }
            }
            self.creating = None;
            if task.unknown_topics().all(|topic| access.topic(topic).is_none()) {
                return Err(Pause::Retry);
            }
        }
        loop {
            let Some(name) = task.unknown_topics().next().cloned() else { return Ok(true) };
            let mut topic = access.topic(&name);
            if topic.is_none() {
                let partitions = pipeline.program().partitions_of(&name);
                let mut ticket = access.create_topic(&name, partitions, None);
                if ticket.poll(waker).is_pending() {
                    self.creating = Some((name, ticket));
                    return Err(Pause::Woken);
                }
                topic = access.topic(&name);
            }
            let Some(topic) = topic else { return Err(Pause::Retry) };
            if !task.set_topic(&name, topic.partitions, topic.batch_bytes_max) {
                return Ok(false);
            }
            pipeline.state.lock().outputs.insert(name);
        }
    }

    /// Looks up the known topics again if the node's topics have changed.
    pub(crate) fn refresh(&mut self, pipeline: &Shared, task: &mut StreamTask) {
        let changes = pipeline.changes();
        if changes == self.changes {
            return;
        }
        self.changes = changes;
        let known: Vec<_> = task.known_topics().cloned().collect();
        for name in known {
            let Some(topic) = pipeline.access().topic(&name) else {
                let pipeline_name = pipeline.name();
                tracing::warn!(pipeline = pipeline_name, topic = %name, "an output topic was deleted: it is created again");
                // With as many partitions as before: there may be outputs for each of them.
                drop(pipeline.access().create_topic(&name, task.partitions_of(&name), None));
                continue;
            };
            task.set_topic(&name, topic.partitions, topic.batch_bytes_max);
        }
    }

    /// Passes what is known of the topics from the previous task to a new one.
    pub(crate) fn copy_known(pipeline: &Shared, former: &mut StreamTask, task: &mut StreamTask) {
        *task.impossible_topics() = std::mem::take(former.impossible_topics());
        for name in former.known_topics() {
            if let Some(topic) = pipeline.access().topic(name) {
                task.know_topic(name, topic.partitions, topic.batch_bytes_max);
            }
        }
    }
}
