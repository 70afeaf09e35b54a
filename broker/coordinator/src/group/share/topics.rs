//! Decides where a group starts in a partition that it has never read.
//!
//! `share.auto.offset.reset` is about the records from before the group subscribed to a topic. A partition
//! that was created later has none of those, so it starts at its beginning. Otherwise `latest` would skip
//! what was written before the first fetch. Kafka does the same for added partitions (KAFKA-20742), but not
//! for a topic that is created, or created again, after the subscription.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use vltava_metadata::MetadataImage;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId, TopicName};

use super::ShareState;
use super::partition::SharePartition;
use super::request::PartitionRequest;
use crate::group::ids::TopicIdPartition;

/// The state of a partition that is newer than the subscription, until a member fetches from it.
static UNREAD: LazyLock<SharePartition> = LazyLock::new(SharePartition::default);

/// A topic to which members subscribe, or have subscribed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubscribedTopic {
    /// The id of the newest topic with this name; zero if there was none yet.
    pub id: TopicId,
    /// How many of its partitions existed when the group first subscribed to the name.
    pub older_partitions: i32,
}

impl ShareState {
    /// Applies a record. `None` is a tombstone.
    pub(in crate::group) fn set_topic(&mut self, name: &TopicName, topic: Option<SubscribedTopic>) {
        match topic {
            Some(topic) => self.topics.insert(name.clone(), topic),
            None => self.topics.remove(name),
        };
    }

    pub(in crate::group) fn topics(&self) -> impl Iterator<Item = (&TopicName, &SubscribedTopic)> {
        self.topics.iter()
    }

    /// The records that are needed if members subscribe to these topics now. A name is forgotten when it has
    /// neither a subscriber nor a topic.
    pub(in crate::group) fn topic_changes(
        &self,
        subscribed: &BTreeSet<&TopicName>,
        metadata: &MetadataImage,
    ) -> Vec<(TopicName, Option<SubscribedTopic>)> {
        let mut changes = Vec::new();
        for &name in subscribed.iter().filter(|name| TopicName::validate(name).is_ok()) {
            let topic = metadata.topic(name);
            let id = topic.map_or(TopicId::ZERO, |topic| topic.id);
            let older_partitions = match self.topics.get(name) {
                None => topic.map_or(0, |topic| topic.partitions.len() as i32),
                Some(known) if topic.is_some() && known.id != id => 0,
                Some(_) => continue,
            };
            changes.push((name.clone(), Some(SubscribedTopic { id, older_partitions })));
        }
        let is_unused =
            |name: &&TopicName| !subscribed.contains(name) && metadata.topic(name).is_none();
        changes.extend(self.topics.keys().filter(is_unused).map(|name| (name.clone(), None)));
        changes
    }

    /// The partitions that the group has read, and those that it will read from their beginning.
    pub fn partitions_in(
        &self,
        metadata: &MetadataImage,
    ) -> BTreeMap<TopicIdPartition, &SharePartition> {
        let mut partitions = BTreeMap::new();
        for (name, known) in &self.topics {
            let Some(topic) = metadata.topic(name) else { continue };
            let first = if topic.id == known.id { known.older_partitions } else { 0 };
            let newer = (first..topic.partitions.len() as i32).map(PartitionIndex);
            partitions.extend(newer.map(|index| ((topic.id, index), &*UNREAD)));
        }
        partitions.extend(self.partitions.iter().map(|(id, partition)| (*id, partition)));
        partitions
    }

    /// Where the group starts in a partition, if the request has the offsets for that.
    pub(super) fn initial_offset(&self, request: &PartitionRequest) -> Option<Offset> {
        let (id, index) = request.id;
        let by_setting = request.initial_offset?;
        match self.topics.values().find(|topic| topic.id == id) {
            Some(topic) if index.0 < topic.older_partitions => Some(by_setting),
            // Not the log start: the records before it are a loss.
            Some(_) => Some(Offset::ZERO),
            None => request.log_start,
        }
    }
}
