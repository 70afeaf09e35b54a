//! What a task knows about the records that its output topics would reject. Such a record fails before it is
//! in a batch, because a rejected batch stops the task.

use vltava_protocol::ids::TopicName;

use crate::log_access::Topic;
use crate::task::resources::Resources;

impl Resources {
    /// Like [`Self::set_topic`], with all that is known about an existing topic. Opens it if necessary.
    pub(crate) fn describe(&mut self, name: &TopicName, found: Topic) -> bool {
        let Ok(id) = self.outputs.topic(name.as_str()) else { return true };
        let topic = &mut self.outputs.topics[id.0];
        topic.needs_keys = found.is_compacted;
        topic.is_rejected = false;
        self.set_topic(name, found.partitions, found.batch_bytes_max)
    }

    /// Fails the records for a topic that cannot be created, if records have chosen its name. Returns whether
    /// they have. Then a new task must process the inputs of those that waited for the topic.
    pub(crate) fn reject(&mut self, name: &TopicName) -> bool {
        let Ok(id) = self.outputs.topic(name.as_str()) else { return false };
        let topic = &mut self.outputs.topics[id.0];
        if !topic.is_fixed {
            topic.is_rejected = true;
            self.set_topic(name, 1, usize::MAX);
        }
        self.outputs.topics[id.0].is_rejected
    }

    pub(crate) fn rejected(&self) -> impl Iterator<Item = &TopicName> {
        self.outputs.topics.iter().filter(|topic| topic.is_rejected).map(|topic| &topic.name)
    }
}
