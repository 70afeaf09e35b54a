//! The cluster's metadata, as far as a principal may see it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use vltava_metadata::image::{AUDIT_TOPIC, BrokerInfo, TopicImage};
use vltava_metadata::security::acl::{
    Authorization, CLUSTER_NAME, ResourceType, SUBJECT_PREFIX, WILDCARD, command,
};
use vltava_metadata::security::rejections::{self, Report};
use vltava_metadata::security::{Caller, Operation, Policy, Principal, Resource, TopicKey};
use vltava_metadata::statements::{Statements, base_name, namespace_of};
use vltava_metadata::workers::{Worker, Workers};
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_node::audit::Audit;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{NodeId, Offset};

use super::changes::Trail;

mod audit;

/// One version of the metadata. Every access names an operation, except to what a client
/// needs to find the cluster's nodes.
#[derive(Debug)]
pub struct Metadata<'a> {
    image: Arc<MetadataImage>,
    caller: &'a Caller,
    policy: &'a Policy,
    /// Where checks are reported, if they are: to the trail of a change, or else as counts.
    audit: Option<(&'a Audit, Option<&'a Trail>)>,
}

impl<'a> Metadata<'a> {
    pub fn new(image: Arc<MetadataImage>, caller: &'a Caller, policy: &'a Policy) -> Self {
        Self { image, caller, policy, audit: None }
    }

    pub(super) fn audited(self, audit: &'a Audit, trail: Option<&'a Trail>) -> Self {
        let is_audited = audit.is_enabled() && !self.caller.is_system();
        Self { audit: is_audited.then_some((audit, trail)), ..self }
    }

    /// Checks a permission. A rejection is logged with the command that grants it.
    pub fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ErrorCode> {
        let checked = self.check_rules(operation, resource);
        let is_waived = checked.is_err() && self.is_waived(operation, resource);
        let checked = if is_waived { Ok(()) } else { checked };
        self.report(operation, resource, checked.is_ok());
        checked
    }

    /// Logs and audits a missing permission, for a request that names a resource and fails as if it did not
    /// exist. Otherwise, names could be tried without a trace.
    pub fn report_if_denied(&self, operation: Operation, resource: Resource<'_>) {
        if !self.may(operation, resource) {
            self.report_denial(operation, resource);
        }
    }

    /// Logs and audits a permission that the caller is known to lack.
    pub fn report_denial(&self, operation: Operation, resource: Resource<'_>) {
        if let Some((kind, name)) = self.name_of(resource) {
            self.log_rejection(operation, kind, &rejections::shortened(&name));
        }
        self.report(operation, resource, false);
    }

    /// Like [`Metadata::check`], but also rejects the request in a dry run.
    pub(super) fn check_even_in_dry_run(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), ErrorCode> {
        let checked = self.check_rules(operation, resource);
        self.report(operation, resource, checked.is_ok());
        checked
    }

    /// Checks the second permission, unless the rules give the caller the first.
    pub(super) fn check_either(
        &self,
        first: (Operation, Resource<'_>),
        second: (Operation, Resource<'_>),
    ) -> Result<(), ErrorCode> {
        let has_first = self.policy.is_unlimited(self.caller) || self.decide(first.0, first.1);
        let (operation, resource) = if has_first { first } else { second };
        self.check(operation, resource)
    }

    /// Whether a dry run allows what the rules do not. It never opens the audit log.
    fn is_waived(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let is_audit_log = |(kind, name)| kind == ResourceType::Topic && name == AUDIT_TOPIC;
        self.policy.is_dry_run
            && !(operation == Operation::Read && self.name_of(resource).is_some_and(is_audit_log))
    }

    fn check_rules(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ErrorCode> {
        if self.policy.is_unlimited(self.caller) || self.decide(operation, resource) {
            return Ok(());
        }
        let Some((kind, name)) = self.name_of(resource) else {
            return Err(ErrorCode::UnknownTopicId);
        };
        self.log_rejection(operation, kind, &rejections::shortened(&name));
        Err(resource.denied())
    }

    fn log_rejection(&self, operation: Operation, kind: ResourceType, name: &str) {
        let Caller { principal, host } = self.caller;
        let grant = || command::grant(&principal.to_string(), operation, kind, name);
        let verdict = if self.policy.is_dry_run { "would be denied" } else { "denied" };
        match self.policy.rejections.count(
            principal.name(),
            tokio::time::Instant::now().into_std(),
            grant,
        ) {
            Report::Nothing => {}
            Report::Rejection(_, times) if *principal == Principal::Anonymous => {
                let wants = command::permission(operation, kind, name);
                tracing::info!(%host, times, %wants, "{verdict}: the client has not logged in");
            }
            // In a command, this name would stand for all names with its prefix.
            Report::Rejection(_, times) if name.ends_with(WILDCARD) => {
                let text = "`vltava acl` cannot grant a permission for only this name";
                tracing::info!(%principal, %host, times, ?operation, ?kind, name, "{verdict}: {text}");
            }
            // With `Display`: `Debug` would quote the shell command a second time.
            Report::Rejection(grant, times) => {
                tracing::info!(%principal, %host, times, %grant, "{verdict}");
            }
            Report::LimitReached => {
                let text = "too many different requests; not logging further denials for this \
                    user for up to a minute";
                tracing::info!(%principal, %host, "{verdict}: {text}");
            }
        }
    }

    /// Like [`Metadata::check`], but logs nothing. For entries that are omitted from a list.
    pub fn may(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.policy.is_unlimited(self.caller)
            || self.is_waived(operation, resource)
            || self.decide(operation, resource)
    }

    /// Like [`Metadata::may`], for all topics whose names start with `prefix`, also future ones.
    pub(super) fn may_prefix(&self, operation: Operation, prefix: &str) -> bool {
        self.policy.is_unlimited(self.caller)
            || self.policy.is_dry_run
            || match self.image.acls.decide_prefix(
                self.caller,
                operation,
                ResourceType::Topic,
                prefix,
            ) {
                Authorization::Allowed(_) => true,
                Authorization::Denied(_) | Authorization::Unmatched => false,
                Authorization::NoRule => self.policy.allows_without_acl,
            }
    }

    /// Whether the caller's statements may name a secret. A dry run does not allow it: it is for the rules of
    /// clients that were working before, and a secret leads outside the cluster.
    pub fn may_use_secret(&self, secret: &str) -> bool {
        self.policy.is_unlimited(self.caller) || self.image.acls.allows_secret(self.caller, secret)
    }

    /// Whether the caller's statements may call a worker. As for a secret, a dry run does not allow it.
    pub(super) fn may_call(&self, worker: &Worker) -> bool {
        self.policy.is_unlimited(self.caller) || worker.has_user(&self.caller.principal)
    }

    pub(super) fn workers(&self) -> &Workers {
        &self.image.workers
    }

    pub fn caller(&self) -> &Caller {
        self.caller
    }

    pub(super) fn statements(&self) -> &Statements {
        &self.image.statements
    }

    fn decide(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let acls = &self.image.acls;
        if resource == Resource::AnyTopic {
            return acls.allows_any(self.caller, operation, ResourceType::Topic);
        }
        let Some((kind, name)) = self.name_of(resource) else { return false };
        if (operation, kind) == (Operation::Read, ResourceType::Topic) && self.needs_secret(&name) {
            return false;
        }
        match acls.decide(self.caller, operation, kind, &name) {
            Authorization::Allowed(_) => true,
            Authorization::Denied(_) | Authorization::Unmatched => false,
            Authorization::NoRule => {
                self.policy.allows_without_acl && kind != ResourceType::Cluster
            }
        }
    }

    /// Whether this is an internal topic of a statement with a secret that the caller may not use. It can
    /// have values that the statement has decrypted.
    fn needs_secret(&self, topic: &str) -> bool {
        // A statement keeps the topics of its rebuild.
        let mut names = namespace_of(topic).into_iter().flat_map(|it| [it, base_name(it)]);
        names.any(|name| self.missing_secret_of(name).is_some())
    }

    /// The type and the name of a resource. `None` if no topic has the id.
    fn name_of<'r>(&'r self, resource: Resource<'r>) -> Option<(ResourceType, Cow<'r, str>)> {
        let (kind, name) = match resource {
            Resource::Subject(name) => {
                return Some((ResourceType::Topic, format!("{SUBJECT_PREFIX}{name}").into()));
            }
            Resource::Cluster => (ResourceType::Cluster, CLUSTER_NAME),
            Resource::Topic(TopicKey::Name(name)) => (ResourceType::Topic, name),
            Resource::Topic(TopicKey::Id(id)) => {
                (ResourceType::Topic, self.image.topic_by_id(id)?.name.as_str())
            }
            Resource::AnyTopic => (ResourceType::Topic, ""),
            Resource::Group(name) => (ResourceType::Group, name),
            Resource::TransactionalId(name) => (ResourceType::TransactionalId, name),
        };
        Some((kind, name.into()))
    }

    /// The operations that the caller is permitted to perform, as a bit field by their codes (KIP-430).
    pub fn operations(&self, resource: Resource<'_>) -> i32 {
        let kind = self.name_of(resource).map_or(ResourceType::Topic, |(kind, _)| kind);
        let allowed = kind.operations().iter().filter(|it| self.may(**it, resource));
        allowed.map(|operation| 1 << *operation as i8).sum()
    }

    /// Looks up a topic. Without the permission, the error is the same whether the topic exists or not. Other
    /// errors: `UNKNOWN_TOPIC_OR_PARTITION`, `UNKNOWN_TOPIC_ID`.
    pub fn topic<'k>(
        &self,
        operation: Operation,
        topic: impl Into<TopicKey<'k>>,
    ) -> Result<&Arc<TopicImage>, ErrorCode> {
        let key = topic.into();
        self.check(operation, Resource::Topic(key))?;
        match key {
            TopicKey::Name(name) => {
                self.image.topic(name).ok_or(ErrorCode::UnknownTopicOrPartition)
            }
            TopicKey::Id(id) => self.image.topic_by_id(id).ok_or(ErrorCode::UnknownTopicId),
        }
    }

    /// A topic that the caller may describe. Nothing is logged.
    pub fn visible_topic(&self, name: &str) -> Option<&Arc<TopicImage>> {
        let may = self.may(Operation::Describe, Resource::Topic(name.into()));
        self.image.topic(name).filter(|_| may)
    }

    /// The materialized view whose rows or errors are in a topic that the caller may describe.
    pub fn view_owning<'t>(&self, topic: &'t str) -> Option<&'t str> {
        self.image.view_owning(topic).filter(|_| self.visible_topic(topic).is_some())
    }

    /// Whether a plain view has this name, and the caller may know that.
    pub fn is_plain_view(&self, name: &str) -> bool {
        self.image.views.named(name).is_some() && self.is_missing(name)
    }

    /// Whether there is no topic of this name, and the caller may know that.
    pub fn is_missing(&self, name: &str) -> bool {
        self.image.topic(name).is_none()
            && self.may(Operation::Describe, Resource::Topic(name.into()))
    }

    /// All topics on which the principal has the permission, in an order that depends on their names alone.
    pub fn topics(&self, operation: Operation) -> impl Iterator<Item = &Arc<TopicImage>> {
        let may = move |topic: &&Arc<TopicImage>| {
            self.may(operation, Resource::Topic(TopicKey::Name(&topic.name)))
        };
        self.image.topics().filter(may)
    }

    /// The whole image, for a response about this resource.
    pub fn image(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<&MetadataImage, ErrorCode> {
        self.check(operation, resource)?;
        Ok(&self.image)
    }

    /// The nodes of the cluster, and where clients reach them.
    pub fn brokers(&self) -> &BTreeMap<NodeId, BrokerInfo> {
        &self.image.brokers
    }

    /// The number of partitions of all topics.
    pub fn partition_count(&self) -> usize {
        self.image.partition_count()
    }

    /// Empty until there is a cluster.
    pub fn cluster_id(&self) -> &str {
        &self.image.cluster_id
    }

    /// The version of the cluster, and the offset up to which the metadata is applied.
    /// `None` until there is a cluster.
    pub fn version(&self) -> Option<(ClusterVersion, Offset)> {
        let MetadataImage { cluster_id, version, applied, .. } = &*self.image;
        (!cluster_id.is_empty()).then_some((*version, *applied))
    }

    /// Removes the nodes for which `is_there` is false.
    pub(super) fn with_nodes(mut self, is_there: impl Fn(NodeId) -> bool) -> Self {
        if !self.image.brokers.keys().all(|node| is_there(*node)) {
            let brokers = &mut Arc::make_mut(&mut self.image).brokers;
            Arc::make_mut(brokers).retain(|node, _| is_there(*node));
        }
        self
    }
}
