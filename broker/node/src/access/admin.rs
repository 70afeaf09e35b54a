//! Changes to the cluster's metadata. Each checks the caller's right, and then calls the controller.

use std::ops::Range;

use vltava_client::security::random;
use vltava_metadata::config::resource::ResourceKind;
use vltava_metadata::decide::configs::{ConfigChange, ConfigTarget};
use vltava_metadata::decide::quotas::QuotaChange;
use vltava_metadata::decide::security::{AclFilter, CredentialChanges};
use vltava_metadata::decide::{
    ControlError, CreatedTopic, MorePartitions, NewTopic, Reassignment, TopicRef, workers,
};
use vltava_metadata::image::{SCHEMAS_TOPIC, TopicKind};
use vltava_metadata::security::acl::AclBinding;
use vltava_metadata::security::credentials::Secret;
use vltava_metadata::security::{Operation, Resource, TopicKey};
use vltava_metadata::workers::Worker;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{NodeId, Offset, TopicId, TopicName};

use super::Access;
use crate::controller::unclean::PartitionKey;

impl Access {
    /// Creates topics, each on its own. With `validate_only`, returns the same
    /// results without creating anything.
    pub async fn create_topics(
        self,
        topics: Vec<NewTopic>,
        validate_only: bool,
    ) -> Vec<Result<CreatedTopic, ControlError>> {
        let may = |topic: &NewTopic| {
            self.check_creation(&topic.name)?;
            self.check_placement(topic.follows_another())
        };
        let create =
            |topics| self.controller().create_topics(self.limited(), topics, validate_only);
        change_each(topics, may, create).await
    }

    /// Creates topics automatically. It is not an error if a topic already exists.
    pub async fn auto_create_topics(&self, names: Vec<String>) -> Vec<Result<(), ControlError>> {
        change_each(
            names,
            |name| self.check_creation(name),
            async |names: Vec<String>| self.controller().auto_create(self.limited(), &names).await,
        )
        .await
    }

    /// Checks the right to create this topic, or any topic of the cluster.
    fn check_creation(&self, topic: &str) -> Result<(), ErrorCode> {
        let key = TopicKey::Name(topic);
        if !self.metadata().may(Operation::Create, Resource::Cluster) {
            self.check(Operation::Create, Resource::Topic(key))?;
        }
        // Another registry or a mirror creates `_schemas` like any topic.
        if topic == SCHEMAS_TOPIC { Ok(()) } else { self.check_if_internal(key) }
    }

    /// Checks the right to change a topic in this way.
    fn check_change(&self, operation: Operation, topic: TopicKey<'_>) -> Result<(), ErrorCode> {
        self.check(operation, Resource::Topic(topic))?;
        self.check_if_internal(topic)
    }

    /// An internal topic holds the state of groups, transactions, pipelines or the schema registry, to which
    /// a rule for all topics gives no right. So a change to one also needs `ALTER` on the cluster.
    fn check_if_internal(&self, topic: TopicKey<'_>) -> Result<(), ErrorCode> {
        let kind = match topic {
            TopicKey::Name(name) => Some(TopicKind::of(name)),
            TopicKey::Id(id) => self.node.follower.image().topic_by_id(id).map(|it| it.kind()),
        };
        if kind.is_some_and(|kind| kind != TopicKind::Data) {
            self.check(Operation::Alter, Resource::Cluster)?;
        }
        Ok(())
    }

    /// `placement.follows` moves partitions, so setting it needs the same right as a reassignment.
    fn check_placement(&self, is_set: bool) -> Result<(), ErrorCode> {
        if is_set { self.check(Operation::Alter, Resource::Cluster) } else { Ok(()) }
    }

    /// Creates `__consumer_offsets`, `__transaction_state` or `_schemas`, if it does not exist.
    pub async fn ensure_coordinators_topic(&self, name: &str) -> Result<(), ControlError> {
        if self.node.follower.image().topic(name).is_some() {
            return Ok(());
        }
        let created = self.controller().auto_create(None, &[name.to_owned()]).await;
        created.into_iter().collect()
    }

    pub async fn delete_topics(
        self,
        topics: Vec<TopicRef>,
    ) -> Vec<Result<(TopicName, TopicId), ControlError>> {
        let may = |topic: &TopicRef| {
            let key = match topic {
                TopicRef::Name(name) => TopicKey::Name(name),
                TopicRef::Id(id) => TopicKey::Id(*id),
            };
            self.check_change(Operation::Delete, key)?;
            // `DELETE` implies it, unless a rule denies it (`ControllerApis.deleteTopics`).
            self.check(Operation::Describe, Resource::Topic(key))
        };
        change_each(topics, may, |topics| self.controller().delete_topics(topics)).await
    }

    /// Adds partitions to topics, each on its own.
    pub async fn create_partitions(
        self,
        topics: Vec<MorePartitions>,
        validate_only: bool,
    ) -> Vec<Result<(), ControlError>> {
        let may = |topic: &MorePartitions| {
            self.check_change(Operation::Alter, TopicKey::Name(&topic.topic))
        };
        let create =
            |topics| self.controller().create_partitions(self.limited(), topics, validate_only);
        change_each(topics, may, create).await
    }

    /// Starts to move partitions to other nodes, each on its own. Does not wait until they have moved.
    pub async fn reassign(self, wanted: Vec<Reassignment>) -> Vec<Result<(), ControlError>> {
        let may = |_: &Reassignment| self.check(Operation::Alter, Resource::Cluster);
        change_each(wanted, may, |wanted| self.controller().reassign(wanted)).await
    }

    /// Removes a node from the cluster. It must not have any replicas left.
    pub async fn unregister(self, node: NodeId) -> Result<(), ControlError> {
        self.check(Operation::Alter, Resource::Cluster).map_err(ControlError::Denied)?;
        self.controller().unregister(node).await
    }

    /// Changes the configuration of topics, brokers and other resources, each on its own.
    pub async fn alter_configs(
        self,
        changes: Vec<ConfigChange>,
        validate_only: bool,
    ) -> Vec<Result<(), ControlError>> {
        let may = |change: &ConfigChange| match &change.target {
            ConfigTarget::Topic(name) => {
                self.check_change(Operation::AlterConfigs, TopicKey::Name(name))?;
                self.check_placement(change.sets_placement(&self.node.follower.image()))
            }
            ConfigTarget::Resource(ResourceKind::Group, name) => {
                self.check(Operation::AlterConfigs, Resource::Group(name))?;
                self.check_dead_letter_topic(change)
            }
            ConfigTarget::Broker(_) | ConfigTarget::Resource(ResourceKind::ClientMetrics, _) => {
                self.check(Operation::AlterConfigs, Resource::Cluster)
            }
        };
        let alter = |mut changes: Vec<ConfigChange>| {
            for change in &mut changes {
                change.set_dead_letter_owner(&self.caller);
            }
            self.controller().alter_configs(self.limited(), changes, validate_only)
        };
        change_each(changes, may, alter).await
    }

    /// Checks that the caller may write to the dead letter topic that a change names. Each copy is checked
    /// again, together with its source, which is not known yet.
    fn check_dead_letter_topic(&self, change: &ConfigChange) -> Result<(), ErrorCode> {
        let Some(topic) = change.dead_letter_topic() else { return Ok(()) };
        self.check(Operation::Write, Resource::Topic(TopicKey::Name(topic)))
    }

    /// Checks the right to change users, ACL rules and workers. A dry run, which allows everything else,
    /// does not allow this: the changes would outlast it.
    fn check_security(&self) -> Result<(), ErrorCode> {
        if !self.node.policy.is_enforced {
            return Ok(());
        }
        self.metadata().check_even_in_dry_run(Operation::Alter, Resource::Cluster)
    }

    /// Adds ACL rules.
    pub async fn create_acls(self, rules: Vec<AclBinding>) -> Result<(), ControlError> {
        self.check_security().map_err(ControlError::Denied)?;
        self.controller().create_acls(rules).await
    }

    /// Removes the ACL rules that match any of the filters. Returns the removed rules of each filter.
    pub async fn delete_acls(
        self,
        filters: Vec<AclFilter>,
    ) -> Result<Vec<Vec<AclBinding>>, ControlError> {
        self.check_security().map_err(ControlError::Denied)?;
        self.controller().delete_acls(filters).await
    }

    /// Changes the credentials of users, each on its own.
    pub async fn alter_users(
        self,
        changes: Vec<(String, CredentialChanges)>,
    ) -> Vec<Result<(), ControlError>> {
        let may = |_: &(String, CredentialChanges)| self.check_security();
        let (secret, super_users) =
            (Secret(random::<32>().to_vec()), &self.node.policy.super_users);
        let alter = |changes| self.controller().alter_users(changes, secret, super_users);
        change_each(changes, may, alter).await
    }

    /// Changes the quotas of users, client ids and addresses, each on its own.
    pub async fn alter_quotas(
        self,
        changes: Vec<QuotaChange>,
        validate_only: bool,
    ) -> Vec<Result<(), ControlError>> {
        let may = |_: &QuotaChange| self.check(Operation::AlterConfigs, Resource::Cluster);
        let alter = |changes| self.controller().alter_quotas(changes, validate_only);
        change_each(changes, may, alter).await
    }

    /// Creates a worker, or replaces one if `may_replace`. Returns whether one was replaced. The URL must be
    /// in this node's allow-list; every other node checks its own when it calls.
    pub async fn create_worker(
        &self,
        name: &str,
        worker: Worker,
        may_replace: bool,
    ) -> Result<bool, ControlError> {
        self.check_security().map_err(ControlError::Denied)?;
        let url = workers::check(name, &worker)?;
        self.node.workers.check_url(&url).await.map_err(workers::Refusal::NotAllowed)?;
        self.controller().create_worker(name, &worker, may_replace).await
    }

    /// Deletes a worker. The pipelines that use it wait.
    pub async fn delete_worker(&self, name: &str) -> Result<(), ControlError> {
        self.check_security().map_err(ControlError::Denied)?;
        self.controller().delete_worker(name).await
    }

    /// Reserves a block of producer ids for this node.
    pub async fn allocate_producer_ids(&self) -> Result<Range<i64>, ControlError> {
        self.check_idempotent_write().map_err(ControlError::Denied)?;
        self.controller().allocate_producer_ids().await
    }

    /// Elects leaders for partitions that have lost most of their replicas.
    /// Acknowledged records can be lost.
    pub async fn elect_unclean(&self, partitions: &[PartitionKey]) -> Result<(), ControlError> {
        self.check(Operation::Alter, Resource::Cluster).map_err(ControlError::Denied)?;
        self.controller().elect_unclean(partitions).await
    }

    /// Recovers the cluster's metadata from this node's copy. What only other nodes had is lost.
    pub async fn recover_metadata(&self) -> Result<(), ControlError> {
        self.check(Operation::Alter, Resource::Cluster).map_err(ControlError::Denied)?;
        self.controller().recover_metadata().await
    }

    /// Makes all nodes skip a metadata record that they cannot apply.
    pub async fn skip_metadata(&self, offset: Offset) -> Result<(), ControlError> {
        self.check(Operation::Alter, Resource::Cluster).map_err(ControlError::Denied)?;
        self.controller().skip_record(offset).await
    }
}

/// Makes the changes that `may` allows. The results are in the order of
/// `items`; the other changes get an error.
async fn change_each<T, R>(
    items: Vec<T>,
    may: impl Fn(&T) -> Result<(), ErrorCode>,
    change: impl AsyncFnOnce(Vec<T>) -> Vec<Result<R, ControlError>>,
) -> Vec<Result<R, ControlError>> {
    let verdicts: Vec<_> = items.iter().map(may).collect();
    let allowed = items.into_iter().zip(&verdicts).filter(|(_, verdict)| verdict.is_ok());
    let mut results = change(allowed.map(|(item, _)| item).collect()).await.into_iter();
    let result = |verdict: Result<(), ErrorCode>| match verdict {
        Ok(()) => results.next().expect("each change has a result"),
        Err(code) => Err(ControlError::Denied(code)),
    };
    verdicts.into_iter().map(result).collect()
}
