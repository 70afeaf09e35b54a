//! Changes to the cluster's metadata. Each checks the caller's permission, calls the controller, and is
//! audited.

use std::ops::Range;
use std::time::Duration;

use vltava_metadata::ClusterVersion;
use vltava_metadata::config::resource::{ISOLATION_LEVEL, ResourceKind};
use vltava_metadata::config::topic::TABLE;
use vltava_metadata::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget};
use vltava_metadata::decide::quotas::QuotaChange;
use vltava_metadata::decide::security::{AclFilter, CredentialChanges};
use vltava_metadata::decide::{
    ControlError, CreatedTopic, MorePartitions, NewTopic, Reassignment, TopicRef, workers,
};
use vltava_metadata::image::{AUDIT_TOPIC, SCHEMAS_TOPIC, TopicKind};
use vltava_metadata::recovery::Plan;
use vltava_metadata::security::acl::AclBinding;
use vltava_metadata::security::{Operation, Resource, TopicKey};
use vltava_metadata::workers::Worker;
use vltava_node::controller::Controller;
use vltava_node::controller::unclean::PartitionKey;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex, TopicId, TopicName};
use vltava_sql::Declaration;

use super::freshness::BoundInput;
use super::{Access, Action, actions};

impl Access {
    /// Creates topics, each on its own. With `validate_only`, returns the same
    /// results without creating anything.
    pub async fn create_topics(
        self,
        topics: Vec<NewTopic>,
        validate_only: bool,
    ) -> Vec<Result<CreatedTopic, ControlError>> {
        let may = Self::check_new_topic;
        let create = async |it: Controller, topics| {
            it.create_topics(self.limited(), topics, validate_only).await
        };
        self.change_each(topics, validate_only, actions::create_topic, may, create).await
    }

    /// Creates the topic of a table that `DROP TABLE` will delete. Only `CREATE TABLE` may call this.
    pub async fn create_table_topic(&self, topic: NewTopic) -> Result<(), ControlError> {
        self.wait_for_audit_quota().await;
        let change = self.begin(|| actions::create_topic(&topic).and("table", true));
        let mut change = change.allowed_by(|access| access.check_new_topic(&topic))?;
        change.commit(async |it| it.create_table(self.limited(), topic).await).await
    }

    fn check_new_topic(&self, topic: &NewTopic) -> Result<(), ErrorCode> {
        self.check_creation(&topic.name)?;
        for (key, value) in &topic.configs {
            if let (TABLE, Some(text)) = (key.as_str(), value) {
                self.check_table_name(&topic.name, text)?;
            }
        }
        self.check_placement(topic.follows_another())
    }

    /// Creates topics automatically. It is not an error if a topic already exists. Instead of waiting for the
    /// audit log, it fails with `THROTTLING_QUOTA_EXCEEDED`, because the connection also carries records.
    pub async fn auto_create_topics(&self, names: Vec<String>) -> Vec<Result<(), ControlError>> {
        let describe =
            |name: &String| Action::new("topic.create", "topic", name).and("automatic", true);
        let exceeded = self.exceeded_audit_limit();
        let may = |access: &Self, name: &String| {
            access.check_creation(name)?;
            let Some(exceeded) = &exceeded else { return Ok(()) };
            access.node.limits.reject(exceeded.clone());
            Err(ErrorCode::ThrottlingQuotaExceeded)
        };
        let create =
            async |it: Controller, names: Vec<String>| it.auto_create(self.limited(), &names).await;
        let admitted = Self { is_admitted: true, ..self.clone() };
        admitted.change_each(names, false, describe, may, create).await
    }

    /// Checks the permission to create this topic, or any topic of the cluster. Only a node may create the
    /// topics of pipelines, because a pipeline takes the existence of a changelog as evidence of state.
    fn check_creation(&self, topic: &str) -> Result<(), ErrorCode> {
        let key = TopicKey::Name(topic);
        let create = Operation::Create;
        self.metadata()
            .check_either((create, Resource::Cluster), (create, Resource::Topic(key)))?;
        // Another registry or a mirror creates `_schemas` like any topic.
        if topic == SCHEMAS_TOPIC {
            return Ok(());
        }
        self.check_if_internal(key)?;
        if TopicKind::of(topic).belongs_to_pipeline() && !self.caller.is_system() {
            let principal = &self.caller.principal;
            tracing::warn!(%principal, topic, "rejecting a topic whose name is reserved for pipelines");
            return Err(ErrorCode::PolicyViolation);
        }
        Ok(())
    }

    /// Checks the permission to change a topic in this way.
    fn check_change(&self, operation: Operation, topic: TopicKey<'_>) -> Result<(), ErrorCode> {
        self.check(operation, Resource::Topic(topic))?;
        self.check_if_internal(topic)
    }

    /// An internal topic holds the state of groups, transactions, pipelines or the schema registry, to which
    /// a rule for all topics grants no permission. So a change to one also needs `ALTER` on the cluster.
    /// Nobody may change the audit log.
    fn check_if_internal(&self, topic: TopicKey<'_>) -> Result<(), ErrorCode> {
        let kind = match topic {
            TopicKey::Name(name) => Some(TopicKind::of(name)),
            TopicKey::Id(id) => self.node.metadata.image().topic_by_id(id).map(|it| it.kind()),
        };
        if kind.is_some_and(|kind| kind != TopicKind::Data) {
            self.check(Operation::Alter, Resource::Cluster)?;
        }
        if kind == Some(TopicKind::Audit) {
            let principal = &self.caller.principal;
            let remedy = "audit.retention.ms sets its retention";
            tracing::warn!(
                %principal, remedy, "rejecting a change to {AUDIT_TOPIC}: clients may not modify it"
            );
            return Err(ErrorCode::PolicyViolation);
        }
        Ok(())
    }

    /// `placement.follows` moves partitions, so setting it needs the same permission as a reassignment.
    fn check_placement(&self, is_set: bool) -> Result<(), ErrorCode> {
        if is_set { self.check(Operation::Alter, Resource::Cluster) } else { Ok(()) }
    }

    /// Tables and topics share their names in SQL. So a declaration that gives its topic a new name needs the
    /// permission to configure the topic with that name, or to create it if it is missing.
    pub fn check_table_name(&self, topic: &str, declaration: &str) -> Result<(), ErrorCode> {
        let name = Declaration::name_in(declaration).unwrap_or(topic);
        let metadata = self.metadata();
        let resource = Resource::Topic(TopicKey::Name(name));
        let old = metadata.visible_topic(topic).and_then(|it| it.config.get(TABLE));
        let is_own = name == topic || old.and_then(|it| Declaration::name_in(it)) == Some(name);
        let may_create = metadata.may(Operation::Create, Resource::Cluster)
            || metadata.may(Operation::Create, resource);
        if is_own || may_create && self.node.metadata.image().topic(name).is_none() {
            return Ok(());
        }
        self.check(Operation::AlterConfigs, resource)
    }

    /// Creates `__consumer_offsets`, `__transaction_state`, `_schemas` or `__audit`, if it does not exist.
    pub async fn ensure_coordinators_topic(&self, name: &str) -> Result<(), ControlError> {
        if self.node.metadata.image().topic(name).is_some() {
            return Ok(());
        }
        let created = self.controller().auto_create(None, &[name.to_owned()]).await;
        created.into_iter().collect()
    }

    /// Waits until all partitions of a coordinators' topic have had a leader, if the topic exists. Another
    /// request may just have created it. It waits at most for `timeout`. Cancel-safe.
    pub async fn await_first_coordinators(&self, name: &str, timeout: Duration) {
        let image = self.node.metadata.image();
        let Some(topic) = image.topic(name) else { return };
        let peers = &self.node.peers;
        let begun = tokio::time::Instant::now();
        let had_leader = |index| peers.leaders.get(topic.id, PartitionIndex(index)).is_some();
        let had_leaders = || (0..topic.partitions.len() as i32).all(had_leader);
        // The image is published before the coordinators have applied it.
        let reached = tokio::time::timeout(timeout, self.node.metadata.reached(image.applied));
        if reached.await.is_ok_and(|reached| reached.is_ok()) {
            peers.await_leadership(timeout.saturating_sub(begun.elapsed()), had_leaders).await;
        }
    }

    pub async fn delete_topics(
        self,
        topics: Vec<TopicRef>,
    ) -> Vec<Result<(TopicName, TopicId), ControlError>> {
        let may = |access: &Self, topic: &TopicRef| {
            let key = match topic {
                TopicRef::Name(name) => TopicKey::Name(name),
                TopicRef::Id(id) => TopicKey::Id(*id),
            };
            access.check_change(Operation::Delete, key)?;
            // `DELETE` implies it, unless a rule denies it (`ControllerApis.deleteTopics`).
            access.check(Operation::Describe, Resource::Topic(key))
        };
        let describe = |topic: &TopicRef| actions::delete_topic(&self.node.metadata.image(), topic);
        let delete = async |it: Controller, topics| it.delete_topics(topics).await;
        self.change_each(topics, false, describe, may, delete).await
    }

    /// Adds partitions to topics, each on its own.
    pub async fn create_partitions(
        self,
        topics: Vec<MorePartitions>,
        validate_only: bool,
    ) -> Vec<Result<(), ControlError>> {
        let may = |access: &Self, topic: &MorePartitions| {
            access.check_change(Operation::Alter, TopicKey::Name(&topic.topic))
        };
        let add = async |it: Controller, topics| {
            it.create_partitions(self.limited(), topics, validate_only).await
        };
        self.change_each(topics, validate_only, actions::add_partitions, may, add).await
    }

    /// Starts to move partitions to other nodes, each on its own. Does not wait until they have moved.
    pub async fn reassign(self, wanted: Vec<Reassignment>) -> Vec<Result<(), ControlError>> {
        let may = |access: &Self, _: &Reassignment| access.check_cluster();
        let reassign = async |it: Controller, wanted| it.reassign(wanted).await;
        self.change_each(wanted, false, actions::reassign, may, reassign).await
    }

    /// Removes a node from the cluster. It must not have any replicas left.
    pub async fn unregister(self, node: NodeId) -> Result<(), ControlError> {
        let change = self.begin(|| Action::new("node.remove", "node", node));
        change.allowed_by(Self::check_cluster)?.commit(async |it| it.unregister(node).await).await
    }

    /// Raises the cluster version, after which no node can go back to a release without it.
    pub async fn finalize(
        self,
        version: ClusterVersion,
        validate_only: bool,
    ) -> Result<(), ControlError> {
        let describe = || Action::of_cluster("cluster.finalize").and("version", version.0);
        let mut change = self.begin_if(!validate_only, describe).allowed_by(Self::check_cluster)?;
        change.commit(async |it| it.finalize(version, validate_only).await).await
    }

    fn check_cluster(&self) -> Result<(), ErrorCode> {
        self.check(Operation::Alter, Resource::Cluster)
    }

    /// Changes the configuration of topics, brokers and other resources, each on its own.
    pub async fn alter_configs(
        self,
        changes: Vec<ConfigChange>,
        validate_only: bool,
    ) -> Vec<Result<(), ControlError>> {
        let may = Self::check_config_change;
        let owner = self.owner_setting();
        let alter = async |it: Controller, mut changes: Vec<ConfigChange>| {
            for change in &mut changes {
                change.set_dead_letter_owner(&owner);
            }
            if !validate_only {
                self.warn_of_ignored_isolation(&changes);
            }
            it.alter_configs(self.limited(), changes, validate_only).await
        };
        self.change_each(changes, validate_only, actions::configure, may, alter).await
    }

    /// Sets or removes the declaration of a topic, unless that would change the result of a view.
    pub async fn declare_table(
        &self,
        topic: &str,
        table: Option<&Declaration>,
    ) -> Result<(), ControlError> {
        let set = |table: &Declaration| ConfigOperation::Set(table.to_string());
        let config = ConfigChange {
            target: ConfigTarget::Topic(topic.to_owned()),
            replaces: false,
            operations: vec![(TABLE.to_owned(), table.map_or(ConfigOperation::Delete, set))],
        };
        let image = self.node.metadata.image();
        let current = image.topic(topic).and_then(|it| it.config.get(TABLE));
        let declared = current.and_then(|text| Declaration::parse(text).ok());
        let is_repair = image.statements.values().any(|it| {
            it.uses.is_view
                && it.uses.reads.contains_key(topic)
                && !BoundInput::new(&it.uses, topic).accepts(declared.as_ref())
        });
        let extends = |old: &str| {
            // Otherwise the older copy of a view could remove a column that a later view reads.
            if !is_repair && current.is_none_or(|current| current != old) {
                return false;
            }
            // A view also has copies of the declarations of its other inputs.
            table.zip(Declaration::parse(old).ok()).is_some_and(|(new, old)| {
                (new.name == old.name || new.topic == old.topic) && new.extends(&old)
            })
        };
        self.wait_for_audit_quota().await;
        let change = self.begin(|| actions::configure(&config));
        let mut change = change.allowed_by(|access| access.check_config_change(&config))?;
        change
            .commit(async |it| it.declare_table(self.limited(), (topic, &config), &extends).await)
            .await
    }

    fn check_config_change(&self, change: &ConfigChange) -> Result<(), ErrorCode> {
        match &change.target {
            ConfigTarget::Topic(name) => {
                self.check_change(Operation::AlterConfigs, TopicKey::Name(name))?;
                for (key, operation) in &change.operations {
                    if let (TABLE, ConfigOperation::Set(text)) = (key.as_str(), operation) {
                        self.check_table_name(name, text)?;
                    }
                }
                self.check_placement(change.sets_placement(&self.node.metadata.image()))
            }
            ConfigTarget::Resource(ResourceKind::Group, name) => {
                self.check(Operation::AlterConfigs, Resource::Group(name))?;
                self.check_dead_letter_topic(change)
            }
            ConfigTarget::Broker(_) | ConfigTarget::Resource(ResourceKind::ClientMetrics, _) => {
                self.check(Operation::AlterConfigs, Resource::Cluster)
            }
        }
    }

    /// Release 1.0 accepts `read_uncommitted` and ignores it, so it cannot be rejected before finalizing.
    fn warn_of_ignored_isolation(&self, changes: &[ConfigChange]) {
        let mut operations = changes.iter().flat_map(|change| &change.operations);
        let is_set = operations.any(|(key, operation)| {
            key == ISOLATION_LEVEL
                && matches!(operation, ConfigOperation::Set(level) if level == "read_uncommitted")
        });
        if is_set && self.node.metadata.image().version < ClusterVersion::V6 {
            tracing::warn!(
                "{ISOLATION_LEVEL}=read_uncommitted has no effect until `vltava cluster finalize`"
            );
        }
    }

    /// Checks that the caller may write to the dead letter topic that a change names. Each copy is checked
    /// again, together with its source, which is not known yet.
    fn check_dead_letter_topic(&self, change: &ConfigChange) -> Result<(), ErrorCode> {
        let Some(topic) = change.dead_letter_topic() else { return Ok(()) };
        self.check(Operation::Write, Resource::Topic(TopicKey::Name(topic)))
    }

    /// Checks the permission to change users, ACL rules and workers. A dry run, which allows everything else,
    /// does not allow this: the changes would outlast it.
    pub fn check_security(&self) -> Result<(), ErrorCode> {
        self.metadata().check_even_in_dry_run(Operation::Alter, Resource::Cluster)
    }

    /// Adds ACL rules.
    pub async fn create_acls(self, rules: Vec<AclBinding>) -> Result<(), ControlError> {
        let mut change =
            self.begin(|| actions::create_acls(&rules)).allowed_by(Self::check_security)?;
        change.commit(async |it| it.create_acls(rules).await).await
    }

    /// Removes the ACL rules that match any of the filters. Returns the removed rules of each filter.
    pub async fn delete_acls(
        self,
        filters: Vec<AclFilter>,
    ) -> Result<Vec<Vec<AclBinding>>, ControlError> {
        let mut change =
            self.begin(|| actions::delete_acls(&filters)).allowed_by(Self::check_security)?;
        change.commit(async |it| it.delete_acls(filters).await).await
    }

    /// Changes the credentials of users, each on its own.
    pub async fn alter_users(
        self,
        changes: Vec<(String, CredentialChanges)>,
    ) -> Vec<Result<(), ControlError>> {
        let may = |access: &Self, _: &(String, CredentialChanges)| access.check_security();
        let super_users = &self.node.policy.super_users;
        let alter = async |it: Controller, changes| it.alter_users(changes, super_users).await;
        self.change_each(changes, false, actions::alter_user, may, alter).await
    }

    /// Creates a user if `is_new`, and otherwise replaces its password. Unlike [`Self::alter_users`], it
    /// never does the one in place of the other.
    pub async fn set_password(
        self,
        user: (String, CredentialChanges),
        is_new: bool,
    ) -> Result<(), ControlError> {
        let mut change =
            self.begin(|| actions::alter_user(&user)).allowed_by(Self::check_security)?;
        change.commit(async move |it| it.set_password(user, is_new).await).await
    }

    /// Changes the quotas of users, client ids and addresses, each on its own.
    pub async fn alter_quotas(
        self,
        changes: Vec<QuotaChange>,
        validate_only: bool,
    ) -> Vec<Result<(), ControlError>> {
        let may = |access: &Self, _: &QuotaChange| {
            access.check(Operation::AlterConfigs, Resource::Cluster)
        };
        let alter = async |it: Controller, changes| it.alter_quotas(changes, validate_only).await;
        self.change_each(changes, validate_only, actions::alter_quota, may, alter).await
    }

    /// Creates a worker, or replaces one if `may_replace`. Returns whether one was replaced. The URL must be
    /// in this node's allow-list; every other node checks its own when it calls.
    pub async fn create_worker(
        &self,
        name: &str,
        worker: Worker,
        may_replace: bool,
    ) -> Result<bool, ControlError> {
        let change = self.begin(|| actions::create_worker(name, &worker));
        let mut change = change.allowed_by(Self::check_security)?;
        let create = async |it: Controller| {
            let url = workers::check(name, &worker)?;
            self.node
                .workers
                .check_url(&url)
                .await
                .map_err(workers::WorkerRejection::NotAllowed)?;
            it.create_worker(name, &worker, may_replace).await
        };
        change.commit(create).await
    }

    /// Deletes a worker. The pipelines that use it wait.
    pub async fn delete_worker(&self, name: &str) -> Result<(), ControlError> {
        let change = self.begin(|| Action::new("worker.delete", "worker", name));
        change
            .allowed_by(Self::check_security)?
            .commit(async |it| it.delete_worker(name).await)
            .await
    }

    /// Reserves a block of producer ids for this node.
    pub async fn allocate_producer_ids(&self) -> Result<Range<i64>, ControlError> {
        self.check_idempotent_write().map_err(ControlError::Denied)?;
        self.controller().allocate_producer_ids().await
    }

    /// Plans the recovery of partitions that have lost most of their replicas. Changes nothing.
    pub async fn plan_recovery(&self, partitions: &[PartitionKey]) -> Result<Plan, ControlError> {
        self.check_cluster().map_err(ControlError::Denied)?;
        self.controller().plan_recovery(partitions).await
    }

    /// Plans the recovery of the cluster's metadata from this node's copy. Changes nothing.
    pub async fn plan_metadata_recovery(&self) -> Result<Plan, ControlError> {
        self.check_cluster().map_err(ControlError::Denied)?;
        self.controller().plan_metadata_recovery().await
    }

    /// Elects leaders for partitions that have lost most of their replicas, by the plan with the id
    /// `accepted`, if there is one. Acknowledged records can be lost.
    pub async fn elect_unclean(
        &self,
        partitions: &[PartitionKey],
        accepted: Option<&str>,
    ) -> Result<Plan, ControlError> {
        let action = actions::elect_unclean(&self.node.metadata.image(), partitions);
        self.recover(action, self.controller().elect_unclean(partitions, accepted)).await
    }

    /// Recovers the cluster's metadata from this node's copy. What only other nodes had is lost.
    pub async fn recover_metadata(&self, accepted: Option<&str>) -> Result<Plan, ControlError> {
        let action = Action::of_cluster("metadata.recover");
        self.recover(action, self.controller().recover_metadata(accepted)).await
    }

    /// Plans to skip a metadata record that this node cannot apply. Changes nothing.
    pub fn plan_skip(&self, offset: Offset) -> Result<Plan, ControlError> {
        self.check_cluster().map_err(ControlError::Denied)?;
        self.controller().plan_skip(offset)
    }

    /// Makes all nodes skip a metadata record that they cannot apply.
    pub async fn skip_metadata(&self, offset: Offset) -> Result<(), ControlError> {
        let action = Action::of_cluster("metadata.skip").and("offset", offset.0);
        self.recover(action, self.controller().skip_record(offset)).await
    }

    /// Runs a recovery. That is not a single change of the metadata, so its event is not committed with it.
    async fn recover<T>(
        &self,
        action: Action,
        recovery: impl Future<Output = Result<T, ControlError>>,
    ) -> Result<T, ControlError> {
        let change = self.begin(|| action).allowed_by(Self::check_cluster)?;
        let result = recovery.await;
        change.finish_commit(&result, false);
        result
    }
}
