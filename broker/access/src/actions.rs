//! Describes requests for the audit log.
//!
//! **Invariant:** a description has no secret: no credential, no path of a URL, and no value of a setting
//! that the broker does not know, or that no request can change.

use std::fmt::Display;

use serde_json::{Map, Value, json};
use vltava_metadata::MetadataImage;
use vltava_metadata::config::broker::broker_key;
use vltava_metadata::config::key::Update;
use vltava_metadata::config::resource::ResourceKind;
use vltava_metadata::config::topic::topic_key;
use vltava_metadata::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget};
use vltava_metadata::decide::quotas::QuotaChange;
use vltava_metadata::decide::security::{AclFilter, CredentialChanges};
use vltava_metadata::decide::{MorePartitions, NewTopic, Reassignment, TopicRef};
use vltava_metadata::security::acl::AclBinding;
use vltava_metadata::security::rejections::shortened;
use vltava_metadata::workers::{Worker, WorkerUrl};
use vltava_node::audit::details;
use vltava_node::controller::unclean::PartitionKey;
use vltava_protocol::ids::{NodeId, TopicId};

/// Stands for a value that may be a secret.
const HIDDEN: &str = "(hidden)";
/// Parts of the names of settings whose values are hidden.
const SECRET_WORDS: [&str; 5] = ["password", "secret", "jaas", "credential", "keystore.key"];

/// What a change is about.
#[derive(Debug)]
pub struct Action {
    pub(super) name: &'static str,
    pub(super) resource: String,
    pub(super) details: Value,
    pub(super) is_routine: bool,
}

impl Action {
    /// An action such as `topic.create`, on the resource with this type and name.
    pub fn new(name: &'static str, kind: &str, resource: impl Display) -> Self {
        let resource = format!("{kind}:{}", shortened(&resource.to_string()));
        Self { resource, ..Self::of_cluster(name) }
    }

    pub fn of_cluster(name: &'static str) -> Self {
        Self { name, resource: "cluster".to_owned(), details: Value::Null, is_routine: false }
    }

    /// Sets the details, an object. Members that are null or empty are left out.
    #[must_use]
    pub fn with(self, details: Value) -> Self {
        Self { details, ..self }
    }

    /// Marks an action that some clients repeat all the time. Fewer are written one by one.
    #[must_use]
    pub fn routine(self) -> Self {
        Self { is_routine: true, ..self }
    }

    /// The same action with one more detail.
    #[must_use]
    pub fn and(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.details[key] = value.into();
        self
    }

    /// See [`details::list`].
    pub fn list(items: impl IntoIterator<Item = impl Into<Value>>) -> Value {
        details::list(items)
    }
}

pub(super) fn create_topic(topic: &NewTopic) -> Action {
    let configs = topic.configs.iter().map(|(key, value)| {
        (key.clone(), shown(key, value.as_deref().unwrap_or_default(), topic_key(key).is_some()))
    });
    let given = |number: i32| (number >= 0).then_some(number);
    let nodes: Vec<_> = topic.assignments.iter().map(|(_, nodes)| ids(nodes)).collect();
    Action::new("topic.create", "topic", &topic.name).with(json!({
        "partitions": given(topic.partitions),
        "replication_factor": given(topic.replication_factor),
        "nodes": nodes,
        "set": configs.collect::<Map<_, _>>(),
    }))
}

pub(super) fn delete_topic(image: &MetadataImage, topic: &TopicRef) -> Action {
    match topic {
        TopicRef::Name(name) => Action::new("topic.delete", "topic", name),
        TopicRef::Id(id) => Action::new("topic.delete", "topic", topic_name(image, *id)),
    }
}

/// The name of a topic, or its id if it does not exist.
fn topic_name(image: &MetadataImage, id: TopicId) -> String {
    image.topic_by_id(id).map_or_else(|| id.to_string(), |topic| topic.name.to_string())
}

pub(super) fn add_partitions(more: &MorePartitions) -> Action {
    Action::new("topic.add-partitions", "topic", &more.topic).and("partitions", more.count)
}

pub(super) fn reassign(wanted: &Reassignment) -> Action {
    let name = if wanted.nodes.is_some() { "partition.move" } else { "partition.cancel-move" };
    let nodes = wanted.nodes.as_deref().map(ids);
    Action::new(name, "topic", &wanted.topic)
        .with(json!({ "partition": wanted.partition.0, "nodes": nodes }))
}

pub(super) fn elect_unclean(image: &MetadataImage, partitions: &[PartitionKey]) -> Action {
    let names = partitions.iter().map(|(id, index)| format!("{}-{index}", topic_name(image, *id)));
    Action::of_cluster("partition.elect-unclean").and("partitions", Action::list(names))
}

pub(super) fn configure(change: &ConfigChange) -> Action {
    let action = match &change.target {
        ConfigTarget::Topic(name) => Action::new("topic.configure", "topic", name),
        ConfigTarget::Broker(Some(node)) => Action::new("node.configure", "node", node),
        ConfigTarget::Broker(None) => Action::of_cluster("cluster.configure"),
        ConfigTarget::Resource(ResourceKind::Group, name) => {
            Action::new("group.configure", "group", name)
        }
        ConfigTarget::Resource(ResourceKind::ClientMetrics, name) => {
            Action::new("client-metrics.configure", "client-metrics", name)
        }
    };
    let is_known = |key: &str| match &change.target {
        ConfigTarget::Topic(_) => topic_key(key).is_some(),
        ConfigTarget::Broker(_) => broker_key(key).is_some(),
        ConfigTarget::Resource(kind, _) => kind.key(key).is_some(),
    };
    let mut set = Map::new();
    let mut append = Map::new();
    let mut subtract = Map::new();
    let mut reset = Vec::new();
    let mut unknown = Vec::new();
    for (key, operation) in &change.operations {
        // There can be any number of these. Their member sorts last, so that they displace no other.
        if !is_known(key) {
            unknown.push(key);
            continue;
        }
        let (values, value) = match operation {
            ConfigOperation::Set(value) => (&mut set, value),
            ConfigOperation::Append(value) => (&mut append, value),
            ConfigOperation::Subtract(value) => (&mut subtract, value),
            ConfigOperation::Delete => {
                reset.push(key);
                continue;
            }
        };
        // Such a change is always rejected, and its value may be a URL with credentials.
        let is_read_only = matches!(change.target, ConfigTarget::Broker(_))
            && broker_key(key).is_some_and(|it| it.update == Update::ReadOnly);
        values.insert(key.clone(), shown(key, value, !is_read_only));
    }
    action.with(json!({
        "set": set,
        "append": append,
        "subtract": subtract,
        "reset": reset,
        "unknown": unknown,
        "resets_others": change.replaces.then_some(true),
    }))
}

pub(super) fn create_acls(rules: &[AclBinding]) -> Action {
    Action::of_cluster("acl.create")
        .and("acls", Action::list(rules.iter().map(AclBinding::to_string)))
}

pub(super) fn delete_acls(filters: &[AclFilter]) -> Action {
    let filter = |it: &AclFilter| {
        let filter = json!({
            "type": it.resource,
            "name": it.name,
            "principal": it.principal,
            "host": it.host,
            "operation": it.operation,
            "permission": it.permission,
        });
        Value::Object(details::members(filter))
    };
    Action::of_cluster("acl.delete").and("filters", Action::list(filters.iter().map(filter)))
}

pub(super) fn alter_user((name, changes): &(String, CredentialChanges)) -> Action {
    let is_set = changes.iter().any(|(_, credential)| credential.is_some());
    let mechanisms = changes.iter().filter(|(_, credential)| credential.is_some() == is_set);
    let mechanisms: Vec<_> = mechanisms.map(|(mechanism, _)| mechanism.name()).collect();
    let action = if is_set { "user.set-password" } else { "user.delete-password" };
    Action::new(action, "user", name).and("mechanisms", mechanisms)
}

pub(super) fn alter_quota(change: &QuotaChange) -> Action {
    let part = |(kind, name): &(String, Option<String>)| {
        format!("{kind}={}", name.as_deref().unwrap_or("<default>"))
    };
    let entity: Vec<_> = change.entity.iter().map(part).collect();
    let values = change.values.iter();
    let set = values.clone().filter_map(|(key, value)| Some((key.clone(), json!((*value)?))));
    let reset = values.filter(|(_, value)| value.is_none()).map(|(key, _)| key.as_str());
    Action::new("quota.configure", "quota", entity.join(","))
        .with(json!({ "set": set.collect::<Map<_, _>>(), "reset": reset.collect::<Value>() }))
}

pub(super) fn create_worker(name: &str, worker: &Worker) -> Action {
    let origin = worker.url.parse::<WorkerUrl>().ok().map(|url| url.origin());
    Action::new("worker.create", "worker", name)
        .with(json!({ "origin": origin, "users": worker.users }))
}

fn ids(nodes: &[NodeId]) -> Vec<i32> {
    nodes.iter().map(|node| node.0).collect()
}

/// The value of a setting, unless it may be a secret.
fn shown(key: &str, value: &str, is_known: bool) -> Value {
    let is_harmless = is_known && !SECRET_WORDS.iter().any(|word| key.contains(word));
    if is_harmless { value.into() } else { HIDDEN.into() }
}
