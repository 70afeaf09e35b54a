//! Decisions on configuration changes: applies a request to the current configuration, validates the result
//! and turns it into one record.
//!
//! The rules are Kafka's (`ConfigAdminManager` for brokers, `ConfigurationControlManager` and
//! `ControllerConfigurationValidator` for the rest), KIP-339 and KIP-226. A change of one resource is a
//! single record, so it is atomic.

use std::collections::HashSet;

use vltava_protocol::ids::{NodeId, TopicName};

use super::{ControlError, Decision, follow, internal, tiering, views};
use crate::config::key::{ConfigError, ConfigKey, Update};
use crate::config::layers::Overrides;
use crate::config::no_effect_log::NoEffectLog;
use crate::config::resource::{
    DEAD_LETTER_CONTENT, DEAD_LETTER_OWNER, DEAD_LETTER_TOPIC, ResourceKind,
};
use crate::config::topic::PLACEMENT_FOLLOWS;
use crate::config::value::ConfigType;
use crate::config::{BrokerConfig, TopicConfig, broker, topic, unsupported};
use crate::image::{MetadataImage, SQL_DIALECT};
use crate::records::MetadataRecord;

/// The maximum size of a resource's configuration, names and values together, in bytes. Kafka has no such
/// limit, but here each change writes the whole configuration.
pub const CONFIG_BYTES_MAX: usize = 1 << 20;

/// The resource whose configuration changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConfigTarget {
    Topic(String),
    /// A broker, or all brokers if there is no node.
    Broker(Option<NodeId>),
    Resource(ResourceKind, String),
}

/// A change of one key (`AlterConfigOp.OpType`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConfigOperation {
    /// Sets this value.
    Set(String),
    /// Resets the key to its inherited or default value.
    Delete,
    /// Adds these values to a list, unless they are already in it.
    Append(String),
    /// Removes these values from a list.
    Subtract(String),
}

/// A request's changes of one resource.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigChange {
    pub target: ConfigTarget,
    /// Whether keys that the request does not name are reset (`AlterConfigs`).
    pub replaces: bool,
    /// Each key at most once.
    pub operations: Vec<(String, ConfigOperation)>,
}

impl ConfigChange {
    /// The topic that this change makes the dead letter topic of a share group.
    pub fn dead_letter_topic(&self) -> Option<&str> {
        self.operations.iter().find_map(|(key, operation)| match operation {
            ConfigOperation::Set(topic) if key == DEAD_LETTER_TOPIC => {
                Some(topic.trim()).filter(|topic| !topic.is_empty())
            }
            _ => None,
        })
    }

    /// Whether this change makes a topic follow another one, or follow it again. A request that replaces the
    /// whole configuration, and only repeats the current value, does not.
    pub fn sets_placement(&self, image: &MetadataImage) -> bool {
        let ConfigTarget::Topic(name) = &self.target else { return false };
        let kept = image.topic(name).and_then(|it| it.follows()).filter(|_| self.replaces);
        self.operations.iter().any(|(key, operation)| {
            matches!(operation, ConfigOperation::Set(value)
                if key == PLACEMENT_FOLLOWS && Some(value.trim()) != kept)
        })
    }

    /// Sets the owner of a group's dead letter topic, if this change sets that topic or what is
    /// copied to it. Nothing else changes the owner.
    pub fn set_dead_letter_owner(&mut self, owner: &str) {
        if !matches!(self.target, ConfigTarget::Resource(ResourceKind::Group, _)) {
            return;
        }
        self.operations.retain(|(key, _)| key != DEAD_LETTER_OWNER);
        let sets_dead_letters = self.operations.iter().any(|(key, operation)| {
            matches!(operation, ConfigOperation::Set(_))
                && [DEAD_LETTER_TOPIC, DEAD_LETTER_CONTENT].contains(&key.as_str())
        });
        if sets_dead_letters {
            let owner = ConfigOperation::Set(owner.to_owned());
            self.operations.push((DEAD_LETTER_OWNER.to_owned(), owner));
        }
    }
}

/// Decides on the changes of a request, each on its own. Later ones see earlier ones.
///
/// The last decisions are those on `changes`. Those before them make partitions follow again that were apart.
pub fn alter_all(
    image: &MetadataImage,
    changes: &[ConfigChange],
    config: &BrokerConfig,
) -> Vec<Decision<()>> {
    let mut image = image.clone();
    let mut marks = Vec::new();
    let mut decisions = Vec::new();
    for change in changes {
        let decision = alter(&image, change, config);
        if let (ConfigTarget::Topic(name), Ok((record, ()))) = (&change.target, &decision) {
            let sets_placement = change.sets_placement(&image);
            if let Some(record) = record {
                image.apply(image.applied, record.clone()).expect("the topic exists");
            }
            let topic = image.topic(name).filter(|it| sets_placement || it.follows().is_none());
            marks.extend(topic.and_then(|topic| follow::unmark(topic)));
        }
        decisions.push(decision);
    }
    marks.into_iter().map(|record| Ok((Some(record), ()))).chain(decisions).collect()
}

/// Decides on the change of one resource.
pub(super) fn alter(
    image: &MetadataImage,
    change: &ConfigChange,
    config: &BrokerConfig,
) -> Decision<()> {
    let had = current(image, &change.target);
    let mut wanted = apply(&had, change)?;
    protect_dialect(&had, change, &mut wanted)?;
    let bytes: usize = wanted.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > CONFIG_BYTES_MAX {
        return Err(ControlError::ConfigTooLarge(CONFIG_BYTES_MAX));
    }
    let record = match &change.target {
        ConfigTarget::Topic(name) => {
            let config = check_topic(image, name, &wanted, config)?;
            let topic = image.topic(name);
            let topic = topic.ok_or_else(|| ControlError::NoTopicToConfigure(name.clone()))?;
            follow::check_setting(image, name, &config)?;
            views::check_topic(image, name, &config)?;
            MetadataRecord::TopicConfig { id: topic.id, config }
        }
        ConfigTarget::Broker(node) => {
            let asked = change.operations.iter().map(|(name, _)| name.as_str());
            let config = check_broker(image, *node, asked, wanted, config)?;
            MetadataRecord::BrokerConfig { node: node.map(|node| node.0), config }
        }
        ConfigTarget::Resource(kind, name) => {
            check_resource_name(*kind, name)?;
            let config = kind.normalize(&wanted, config).map_err(|error| match kind {
                ResourceKind::Group => ControlError::Config(error),
                ResourceKind::ClientMetrics => client_metrics_rejection(error),
            })?;
            MetadataRecord::ResourceConfig { kind: *kind, name: name.clone(), config }
        }
    };
    if let Some(settings) = record.settings() {
        settings.check_finalized(image.version)?;
    }
    // Even the same values confirm the settings of a topic.
    let confirms = matches!(&change.target, ConfigTarget::Topic(name)
        if image.topic(name).is_some_and(|topic| topic.is_unconfirmed));
    Ok(((confirms || set_by(&record) != Some(&had)).then_some(record), ()))
}

/// Logs the keys in a change that have no effect. `image` must include the change.
pub fn log_no_effect(log: &NoEffectLog, image: &MetadataImage, change: &ConfigChange) {
    let set = current(image, &change.target);
    for (name, _) in &change.operations {
        if let Some(value) = set.get(name) {
            log.on_set(name, row(&change.target, name), value);
        }
    }
}

/// The current configuration of a resource.
fn current(image: &MetadataImage, target: &ConfigTarget) -> Overrides {
    let set = match target {
        ConfigTarget::Topic(name) => image.topic(name).map(|topic| &topic.config),
        ConfigTarget::Broker(None) => Some(&*image.cluster_config),
        ConfigTarget::Broker(Some(node)) => image.broker_configs.get(node),
        ConfigTarget::Resource(kind, name) => image.resource_configs.get(&(*kind, name.clone())),
    };
    set.cloned().unwrap_or_default()
}

fn set_by(record: &MetadataRecord) -> Option<&Overrides> {
    match record {
        MetadataRecord::TopicConfig { config, .. }
        | MetadataRecord::BrokerConfig { config, .. }
        | MetadataRecord::ResourceConfig { config, .. } => Some(config),
        _ => None,
    }
}

/// The configuration after the change, not yet validated.
fn apply(had: &Overrides, change: &ConfigChange) -> Result<Overrides, ControlError> {
    let mut set = if change.replaces { Overrides::new() } else { had.clone() };
    for (name, operation) in &change.operations {
        let value = match operation {
            ConfigOperation::Delete => {
                if let ConfigTarget::Topic(topic) = &change.target {
                    internal::check_reset(topic, name)?;
                }
                set.remove(name);
                continue;
            }
            ConfigOperation::Set(value) => value.clone(),
            ConfigOperation::Append(words) => {
                let key = list_key(&change.target, name, "APPEND")?;
                let mut list = parts(had.get(name), key);
                let mut seen: HashSet<&str> = list.iter().copied().collect();
                list.extend(words.split(',').filter(|word| seen.insert(word)));
                list.join(",")
            }
            ConfigOperation::Subtract(words) => {
                let key = list_key(&change.target, name, "SUBTRACT")?;
                let mut list = parts(had.get(name), key);
                let gone: HashSet<&str> = words.split(',').collect();
                list.retain(|word| !gone.contains(word));
                list.join(",")
            }
        };
        set.insert(name.clone(), value);
    }
    Ok(set)
}

/// Ensures that queries change their dialect only on all nodes, and only if a request names the new one.
fn protect_dialect(
    had: &Overrides,
    change: &ConfigChange,
    wanted: &mut Overrides,
) -> Result<(), ControlError> {
    let is_wanted = wanted.contains_key(SQL_DIALECT);
    let reason = match (&change.target, had.get(SQL_DIALECT)) {
        (ConfigTarget::Broker(Some(_)), _) if is_wanted => "can be set only for the whole cluster",
        (ConfigTarget::Broker(None), Some(dialect)) if !is_wanted => {
            if change.replaces {
                wanted.insert(SQL_DIALECT.to_owned(), dialect.clone());
                return Ok(());
            }
            "cannot be deleted, because the results of queries could change: set it to 2 or 3"
        }
        _ => return Ok(()),
    };
    Err(ControlError::ConfigOperation(format!("{SQL_DIALECT} {reason}")))
}

/// The values of a list, or its default.
fn parts<'a>(set: Option<&'a String>, key: &ConfigKey) -> Vec<&'a str> {
    let text = set.map_or(key.default.unwrap_or_default(), String::as_str);
    text.split(',').filter(|word| !word.is_empty()).collect()
}

/// The definition of a resource's key.
fn row(target: &ConfigTarget, name: &str) -> Option<&'static ConfigKey> {
    match target {
        ConfigTarget::Topic(_) => topic::topic_key(name),
        ConfigTarget::Broker(_) => broker::broker_key(name),
        ConfigTarget::Resource(kind, _) => kind.key(name),
    }
}

/// The definition of a key whose type is a list.
fn list_key(
    target: &ConfigTarget,
    name: &str,
    operation: &str,
) -> Result<&'static ConfigKey, ControlError> {
    let key = row(target, name);
    if let Some(key) = key
        && key.kind == ConfigType::List
    {
        return Ok(key);
    }
    Err(ControlError::ConfigOperation(match target {
        ConfigTarget::Broker(_) if key.is_none() => format!("Unknown config name: {name}"),
        ConfigTarget::Broker(_) => {
            let operation = operation.to_ascii_lowercase();
            format!("Config value {operation} is not allowed for config key: {name}")
        }
        _ => format!("Can't {operation} to key {name} because its type is not LIST."),
    }))
}

fn check_topic(
    image: &MetadataImage,
    name: &str,
    wanted: &Overrides,
    config: &BrokerConfig,
) -> Result<Overrides, ControlError> {
    if name.is_empty() {
        let rejected = "Default topic resources are not allowed.";
        return Err(ControlError::Request(rejected.to_owned()));
    }
    TopicName::validate(name).map_err(|error| ControlError::name(name, error))?;
    let layers = image.layers(config.flags.node_id, &config.settings);
    let entries = wanted.iter().map(|(name, value)| (name.as_str(), Some(value.as_str())));
    let overrides = internal::with_fixed_config(name, TopicConfig::normalize(entries, &layers)?)?;
    tiering::check_settings(image, name, &overrides, config)?;
    Ok(overrides)
}

/// Validates the new configuration of one or all brokers. Unknown keys are kept as they are, as Kafka does
/// for those of plug-ins, except for those that Kafka knows and would reject.
fn check_broker<'a>(
    image: &MetadataImage,
    node: Option<NodeId>,
    asked: impl Iterator<Item = &'a str>,
    mut wanted: Overrides,
    config: &BrokerConfig,
) -> Result<Overrides, ControlError> {
    let is_read_only = |name: &&str| {
        wanted.contains_key(*name)
            && match broker::broker_key(name) {
                Some(key) => key.update == Update::ReadOnly,
                None => unsupported::is_read_only(name),
            }
    };
    let read_only: Vec<&str> = asked.filter(is_read_only).collect();
    if !read_only.is_empty() {
        return Err(ControlError::BrokerConfig(ConfigError::ReadOnly(read_only.join(", "))));
    }
    for (name, value) in &mut wanted {
        if let Some(key) = broker::broker_key(name) {
            *value = key.normalize(value).map_err(ControlError::BrokerConfig)?;
        }
    }
    let mut layers = image.layers(config.flags.node_id, &config.settings);
    match node {
        Some(_) => layers.broker = Some(&wanted),
        None => layers.cluster = Some(&wanted),
    }
    let effective = config.effective(&layers).map_err(ControlError::BrokerConfig)?;
    effective.check_reachable().map_err(ControlError::BrokerConfig)?;
    Ok(wanted)
}

fn check_resource_name(kind: ResourceKind, name: &str) -> Result<(), ControlError> {
    if !name.is_empty() {
        return Ok(());
    }
    let rejected = match kind {
        ResourceKind::Group => "Default group resources are not allowed.",
        ResourceKind::ClientMetrics => "Subscription name can't be empty",
    };
    Err(ControlError::Request(rejected.to_owned()))
}

/// As in Kafka, an unknown key and a number out of range are `INVALID_REQUEST` for client metrics. Only a
/// value that cannot be parsed is `INVALID_CONFIG`.
fn client_metrics_rejection(error: ConfigError) -> ControlError {
    match &error {
        ConfigError::Unknown { name, .. } => {
            ControlError::Request(format!("Unknown client metrics configuration: {name}"))
        }
        ConfigError::Value { value, .. } if value.trim().parse::<i32>().is_ok() => {
            ControlError::Request(error.to_string())
        }
        _ => ControlError::Config(error),
    }
}

#[cfg(test)]
mod tests;
