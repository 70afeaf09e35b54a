//! The conditions under which a share group writes to its dead letter topic (KIP-1191).
//!
//! A dead letter reveals a record to the readers of another topic. So it is written on behalf of the *owner*,
//! the user who has set that topic or what is copied to it, and only while that user may read the source and
//! write to the target. As in Kafka, the topic must also accept dead letters, and have the cluster's prefix.

use std::sync::Arc;

use vltava_metadata::MetadataImage;
use vltava_metadata::config::resource::{
    DEAD_LETTER_CONTENT, DEAD_LETTER_OWNER, DEAD_LETTER_TOPIC, ResourceKind,
};
use vltava_metadata::config::topic::DEAD_LETTERS_ENABLED;
use vltava_metadata::decide::{ControlError, NewTopic};
use vltava_metadata::security::{Operation, Principal, Resource};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::TopicId;

use super::{Access, Group, Metadata};

/// The permission to write one dead letter.
#[derive(Debug)]
pub struct DeadLetterPermit {
    /// Has the permissions of the owner.
    pub owner: Access,
    /// Whether the dead letter gets the key, the value and the headers of its record.
    pub has_content: bool,
}

/// Why a record must not be copied to a dead letter topic.
#[derive(Debug, thiserror::Error)]
pub enum CopyDenied {
    #[error("it is no longer the group's dead letter topic")]
    Changed,
    #[error("the user who has set {DEAD_LETTER_TOPIC} no longer exists: set it again")]
    NoOwner,
    #[error(
        "{0}, who has configured the dead letters, may not read the source or write to the \
         target ({1}): grant the permission, or set {DEAD_LETTER_TOPIC} again as another user"
    )]
    Unauthorized(Principal, ErrorCode),
    #[error("its name does not begin with {0:?} (errors.deadletterqueue.topic.name.prefix)")]
    Prefix(String),
    #[error("it does not exist: create it with {DEAD_LETTERS_ENABLED}=true")]
    Missing,
    #[error("cannot create it: {0}")]
    NotCreated(ControlError),
    #[error("it does not accept dead letters: set {DEAD_LETTERS_ENABLED}=true for it")]
    Disabled,
}

impl Access {
    /// The share groups whose owner may write to their dead letter topic now, but not with the users and ACLs
    /// of `after`. Empty unless the caller may describe the cluster.
    pub fn dead_letters_stopped_by(&self, after: &Arc<MetadataImage>) -> Vec<String> {
        if !self.metadata().may(Operation::Describe, Resource::Cluster) {
            return Vec::new();
        }
        let may_write = |image: &Arc<MetadataImage>, owner: &str, topic: &str| {
            self.acting_as_owner(image, owner).is_some_and(|owner| {
                let metadata = Metadata::new(image.clone(), &owner.caller, &self.node.policy);
                metadata.may(Operation::Write, Resource::Topic(topic.into()))
            })
        };
        let before = self.node.metadata.image();
        let mut stopped = Vec::new();
        for ((kind, group), config) in before.resource_configs.iter() {
            if *kind == ResourceKind::Group
                && let Some(owner) = config.get(DEAD_LETTER_OWNER)
                && let Some(topic) = config.get(DEAD_LETTER_TOPIC)
                && may_write(&before, owner, topic)
                && !may_write(after, owner, topic)
            {
                stopped.push(group.clone());
            }
        }
        stopped
    }
}

impl Group<'_> {
    /// Checks that one record of the topic `from` may be copied to the dead letter topic `to`. Creates that
    /// topic if it is missing and the cluster allows it.
    pub async fn permit_dead_letter(
        &self,
        from: TopicId,
        to: &str,
    ) -> Result<DeadLetterPermit, CopyDenied> {
        match self.check_dead_letter(from, to) {
            Err(CopyDenied::Missing)
                if self.access.live_config().errors_deadletterqueue_auto_create_topics_enable =>
            {
                let owner = self.configured_permit(to)?.owner;
                create_topic(owner, to).await.map_err(CopyDenied::NotCreated)?;
                self.check_dead_letter(from, to)
            }
            checked => checked,
        }
    }

    /// Like [`Self::permit_dead_letter`], but creates nothing.
    pub fn check_dead_letter(
        &self,
        from: TopicId,
        to: &str,
    ) -> Result<DeadLetterPermit, CopyDenied> {
        let permit = self.configured_permit(to)?;
        let owner = &permit.owner;
        let denied = |code| CopyDenied::Unauthorized(owner.caller.principal.clone(), code);
        owner.topic(Operation::Read, from).map_err(denied)?;
        let target = owner.topic(Operation::Write, to).map_err(denied)?;
        let config = owner.live_config();
        if !to.starts_with(&config.errors_deadletterqueue_topic_name_prefix) {
            return Err(CopyDenied::Prefix(
                config.errors_deadletterqueue_topic_name_prefix.clone(),
            ));
        }
        if !target.config().map_err(|_| CopyDenied::Missing)?.errors_deadletterqueue_group_enable {
            return Err(CopyDenied::Disabled);
        }
        Ok(permit)
    }

    /// What the settings of the group permit, before any permission is checked.
    fn configured_permit(&self, to: &str) -> Result<DeadLetterPermit, CopyDenied> {
        // One image for all keys: an owner must not authorize what another user has set.
        let image = self.metadata();
        let config = image.resource_configs.get(&(ResourceKind::Group, self.id.to_owned()));
        let setting = |key: &str| config?.get(key).map(String::as_str);
        if setting(DEAD_LETTER_TOPIC) != Some(to) {
            return Err(CopyDenied::Changed);
        }
        let owner =
            setting(DEAD_LETTER_OWNER).and_then(|it| self.access.acting_as_owner(&image, it));
        Ok(DeadLetterPermit {
            owner: owner.ok_or(CopyDenied::NoOwner)?,
            has_content: setting(DEAD_LETTER_CONTENT) == Some("true"),
        })
    }
}

/// Creates a topic that accepts dead letters. It is not an error if it exists.
async fn create_topic(owner: Access, name: &str) -> Result<(), ControlError> {
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: -1,
        replication_factor: -1,
        assignments: Vec::new(),
        configs: vec![(DEAD_LETTERS_ENABLED.to_owned(), Some("true".to_owned()))],
    };
    let node = owner.node.clone();
    match owner.create_topics(vec![topic], false).await.pop().expect("a result for each topic") {
        Ok(_) | Err(ControlError::Exists(_)) => Ok(()),
        // The outcome is unknown, but it does not matter who has created the topic.
        Err(ControlError::Log(_)) if node.metadata.image().topic(name).is_some() => Ok(()),
        Err(error) => Err(error),
    }
}
