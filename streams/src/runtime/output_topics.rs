//! The output topics of a task: looks up their number of partitions, and creates missing topics.

use std::task::{Poll, Waker};

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::TopicName;

use crate::log_access::Pending;
use crate::runtime::Pause;
use crate::runtime::shared::Shared;
use crate::task::StreamTask;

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
    /// false if a topic does not accept a record. Then the task must repeat the step, so that only that
    /// record fails.
    pub(crate) fn find(
        &mut self,
        pipeline: &Shared,
        task: &mut StreamTask,
        waker: &Waker,
    ) -> Result<bool, Pause> {
        let access = pipeline.access();
        if let Some((topic, ticket)) = &mut self.creating {
            let Poll::Ready(created) = ticket.poll(waker) else { return Err(Pause::Woken) };
            if let Err(code) = created {
                let pipeline = pipeline.name();
                tracing::warn!(pipeline, %topic, ?code, "cannot create a topic");
            }
            let is_rejected = reject(task, topic, created);
            self.creating = None;
            if is_rejected {
                return Ok(false);
            }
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
                let Poll::Ready(created) = ticket.poll(waker) else {
                    self.creating = Some((name, ticket));
                    return Err(Pause::Woken);
                };
                if reject(task, &name, created) {
                    return Ok(false);
                }
                topic = access.topic(&name);
            }
            let Some(topic) = topic else { return Err(Pause::Retry) };
            if !task.resources_mut().describe(&name, topic) {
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
            task.resources_mut().describe(&name, topic);
        }
        let rejected: Vec<_> = task.resources().rejected().cloned().collect();
        for name in rejected {
            if let Some(topic) = pipeline.access().topic(&name) {
                task.resources_mut().describe(&name, topic);
            }
        }
    }

    /// Copies the known topics from the previous task to a new one.
    pub(crate) fn copy_known(pipeline: &Shared, former: &StreamTask, task: &mut StreamTask) {
        for name in former.known_topics() {
            if let Some(topic) = pipeline.access().topic(name) {
                task.resources_mut().describe(name, topic);
            }
        }
        for name in former.resources().rejected() {
            task.resources_mut().reject(name);
        }
    }
}

/// Whether the records for a topic fail from now on, because the cluster rejects the name that they have
/// chosen. After other errors they wait.
fn reject(task: &mut StreamTask, topic: &TopicName, created: Result<(), ErrorCode>) -> bool {
    created == Err(ErrorCode::InvalidTopicException) && task.resources_mut().reject(topic)
}
