//! Placement groups: topics whose partitions with the same index belong on the same nodes.
//!
//! A topic with `placement.follows` belongs to the group of the topic that it names. So a group is a tree,
//! whose root follows nothing. It is a tree of names: if the root is deleted, the others stay together, and a
//! new topic with its name belongs to the group again.

use std::collections::BTreeSet;
use std::sync::Arc;

use vltava_protocol::ids::{NodeId, PartitionIndex, TopicId, TopicName};

use super::{Contradiction, MetadataImage, PartitionImage, TopicImage, is_tiered};
use crate::config::layers::Overrides;
use crate::config::topic::{PLACEMENT_FOLLOWS, TABLE};

/// The topic that a configuration names in `placement.follows`.
pub(crate) fn followed_in(config: &Overrides) -> Option<&str> {
    config.get(PLACEMENT_FOLLOWS).map(String::as_str).filter(|name| !name.is_empty())
}

impl TopicImage {
    /// The topic whose placement this one follows. It may have been deleted.
    pub fn follows(&self) -> Option<&str> {
        followed_in(&self.config)
    }
}

impl PartitionImage {
    /// The nodes that have the partition after the current move, the preferred leader first.
    pub fn target_nodes(&self) -> Vec<NodeId> {
        self.target.iter().filter_map(|replica| self.node_of(*replica)).collect()
    }
}

impl MetadataImage {
    /// This name, the name that its topic follows, and so on up to the root of the group.
    pub fn placement_chain<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        // The controller rejects cycles, but a skipped record can leave one.
        let chain = std::iter::successors(Some(name), |name| self.topic(name)?.follows());
        chain.take(self.topic_count() + 1)
    }

    /// The existing topics of the group to which this name belongs: the root, then the others by their
    /// distance from it. The cost depends only on the size of the group.
    pub fn placement_group<'a>(&'a self, name: &'a str) -> Vec<&'a TopicImage> {
        let root = self.placement_chain(name).last().unwrap_or(name);
        let mut names = vec![root];
        let mut next = 0;
        while let Some(name) = names.get(next) {
            let followers = self.followers.get(*name).into_iter().flat_map(|it| it.iter());
            names.extend(followers.map(TopicName::as_str).filter(|it| *it != root));
            next += 1;
        }
        names.into_iter().filter_map(|name| self.topic(name).map(|it| &**it)).collect()
    }

    pub(super) fn set_topic_config(
        &mut self,
        id: TopicId,
        config: Overrides,
    ) -> Result<(), Contradiction> {
        let before = self.topic_by_id(id).cloned().ok_or(Contradiction::NoTopic(id))?;
        if !config.contains_key(TABLE) {
            self.forget_created_table(id);
        }
        if config.get(TABLE) != before.config.get(TABLE) {
            self.forget_orphaned_table(id);
        }
        let was_tiered = before.was_tiered || is_tiered(&config);
        self.tiered_topics += usize::from(was_tiered && !before.was_tiered);
        let topic =
            TopicImage { config, is_unconfirmed: false, was_tiered, ..TopicImage::clone(&before) };
        self.remove_follower(&before);
        self.add_follower(&topic);
        self.topics.insert(topic.name.clone(), Arc::new(topic));
        Ok(())
    }

    pub(super) fn set_apart(
        &mut self,
        id: TopicId,
        partitions: &BTreeSet<i32>,
    ) -> Result<(), Contradiction> {
        let mut topic = TopicImage::clone(self.topic_by_id(id).ok_or(Contradiction::NoTopic(id))?);
        let is_unknown = |index: &&i32| topic.partition(PartitionIndex(**index)).is_none();
        if let Some(unknown) = partitions.iter().find(is_unknown) {
            return Err(Contradiction::NoPartition(id, *unknown));
        }
        for (index, partition) in (0..).zip(&mut topic.partitions) {
            partition.is_apart = partitions.contains(&index);
        }
        self.topics.insert(topic.name.clone(), Arc::new(topic));
        Ok(())
    }

    pub(super) fn add_follower(&mut self, topic: &TopicImage) {
        let Some(followed) = topic.follows() else { return };
        let mut followers = self.followers.get(followed).cloned().unwrap_or_default();
        Arc::make_mut(&mut followers).insert(topic.name.clone());
        self.followers.insert(followed.into(), followers);
    }

    pub(super) fn remove_follower(&mut self, topic: &TopicImage) {
        let Some(followed) = topic.follows() else { return };
        let mut followers = self.followers.get(followed).cloned().unwrap_or_default();
        Arc::make_mut(&mut followers).remove(&topic.name);
        if followers.is_empty() {
            self.followers.remove(followed);
        } else {
            self.followers.insert(followed.into(), followers);
        }
    }
}
