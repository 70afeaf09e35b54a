//! The topics and the settings of groups that count toward the limits of each user.
//!
//! Only who owns what is stored. The usage is counted from that when it is needed, so it cannot drift.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vltava_protocol::ids::TopicId;

use super::{Contradiction, MetadataImage};
use crate::config::layers::Overrides;
use crate::config::resource::ResourceKind;
use crate::limits::{Limit, Usage};
use crate::records::MetadataRecord;

/// The memory of a group's entry, without its name and its settings.
const GROUP_ENTRY_BYTES: usize = 1_024;
/// The most topics, and the most groups, in one record of a snapshot.
const PER_RECORD_MAX: usize = 500;

/// By user. A user that owns nothing has no entry.
pub(super) type Owners = Arc<BTreeMap<Arc<str>, Arc<Owned>>>;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Owned {
    topics: BTreeSet<TopicId>,
    groups: BTreeSet<String>,
}

impl MetadataImage {
    /// The user for whom a topic counts.
    pub fn topic_owner(&self, id: TopicId) -> Option<&Arc<str>> {
        self.owners.iter().find(|(_, owned)| owned.topics.contains(&id)).map(|(user, _)| user)
    }

    /// The user for whom the settings of a group count.
    pub(crate) fn group_owner(&self, name: &str) -> Option<&Arc<str>> {
        self.owners.iter().find(|(_, owned)| owned.groups.contains(name)).map(|(user, _)| user)
    }

    /// The partitions of a user, and the bytes of its settings.
    pub(crate) fn usage_of(&self, user: &str) -> (usize, usize) {
        let Some(owned) = self.owners.get(user) else { return (0, 0) };
        let (mut partitions, mut bytes) = (0, 0);
        for topic in owned.topics.iter().filter_map(|id| self.topic_by_id(*id)) {
            partitions += topic.partitions.len();
            bytes += Self::config_bytes(&topic.config);
        }
        (partitions, bytes + owned.groups.iter().map(|it| self.bytes_of_group(it)).sum::<usize>())
    }

    /// The usage of all users that own something.
    pub fn usage(&self) -> impl Iterator<Item = Usage> {
        self.owners.keys().flat_map(|user| {
            let (partitions, bytes) = self.usage_of(user);
            let usage = |limit, used| Usage { limit, user: user.clone(), used };
            [usage(Limit::Partitions, partitions), usage(Limit::ConfigBytes, bytes)]
        })
    }

    pub(crate) fn config_bytes(config: &Overrides) -> usize {
        config.iter().map(|(key, value)| key.len() + value.len()).sum()
    }

    /// The size of a group's entry with these settings. Without any, it has no entry.
    pub(crate) fn group_entry_bytes(name: &str, config: &Overrides) -> usize {
        if config.is_empty() {
            return 0;
        }
        GROUP_ENTRY_BYTES + name.len() + Self::config_bytes(config)
    }

    /// The size of a group's current entry.
    pub(crate) fn bytes_of_group(&self, name: &str) -> usize {
        let config = self.resource_configs.get(&(ResourceKind::Group, name.to_owned()));
        config.map_or(0, |config| Self::group_entry_bytes(name, config))
    }

    /// The records of a snapshot. They must follow those of the topics and the settings.
    pub(crate) fn owner_records(&self) -> Vec<MetadataRecord> {
        let records = self.owners.iter().flat_map(|(user, owned)| {
            let groups: Vec<_> = owned.groups.iter().cloned().collect();
            let topics: Vec<_> = owned.topics.iter().copied().collect();
            MetadataRecord::owned(user, &topics, &groups)
        });
        records.collect()
    }

    pub(super) fn own(&mut self, user: &str, topics: Vec<TopicId>, groups: Vec<String>) {
        let owned = Arc::make_mut(Arc::make_mut(&mut self.owners).entry(user.into()).or_default());
        owned.topics.extend(topics);
        owned.groups.extend(groups);
    }

    pub(super) fn delete_topic(&mut self, id: TopicId) -> Result<(), Contradiction> {
        if let Some(user) = self.topic_owner(id).cloned() {
            self.disown(&user, |owned| owned.topics.remove(&id));
        }
        if self.topic_by_id(id).is_some_and(|topic| topic.was_tiered) {
            Arc::make_mut(&mut self.purging).insert(id);
            Arc::make_mut(&mut self.restart_epochs).retain(|(topic, _), _| *topic != id);
            Arc::make_mut(&mut self.suspects).retain(|(topic, _), _| *topic != id);
        }
        if self.floor(id) > 0 {
            Arc::make_mut(&mut self.floors).remove(&id);
        }
        self.forget_created_table(id);
        self.forget_orphaned_table(id);
        self.remove_topic(id)
    }

    pub(super) fn set_resource_config(&mut self, key: (ResourceKind, String), config: Overrides) {
        if !config.is_empty() {
            Arc::make_mut(&mut self.resource_configs).insert(key, config);
            return;
        }
        if let Some(user) = self.group_owner(&key.1).filter(|_| key.0 == ResourceKind::Group) {
            self.disown(&user.clone(), |owned| owned.groups.remove(&key.1));
        }
        Arc::make_mut(&mut self.resource_configs).remove(&key);
    }

    fn disown(&mut self, user: &str, remove: impl FnOnce(&mut Owned) -> bool) {
        let owners = Arc::make_mut(&mut self.owners);
        let owned = Arc::make_mut(owners.get_mut(user).expect("it was found as an owner"));
        if remove(owned) && *owned == Owned::default() {
            owners.remove(user);
        }
    }
}

impl MetadataRecord {
    /// The records that give topics and groups to a user.
    pub(crate) fn owned(user: &str, topics: &[TopicId], groups: &[String]) -> Vec<Self> {
        let record = |topics: &[TopicId], groups: &[String]| Self::Owned {
            user: user.to_owned(),
            topics: topics.to_vec(),
            groups: groups.to_vec(),
        };
        let topics = topics.chunks(PER_RECORD_MAX).map(|topics| record(topics, &[]));
        topics.chain(groups.chunks(PER_RECORD_MAX).map(|groups| record(&[], groups))).collect()
    }
}
