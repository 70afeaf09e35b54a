//! Which value of a key is effective, and where it comes from.
//!
//! The order: the value of the topic; then, for each broker key that it inherits from, the value that was set
//! at run time for this node, at run time for all nodes, or at the start of this node; then the default of
//! that key. The broker and DescribeConfigs use the same code (`ConfigHelper.createTopicConfigEntry`), so
//! clients see the effective values.

use std::collections::BTreeMap;

use super::broker::{BrokerConfig, broker_key};
use super::key::{ConfigError, ConfigKey, Unit};
use super::settings::Settings;

/// Where a value comes from (`DescribeConfigsResponse.ConfigSource`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConfigSource {
    /// Set for this topic.
    Topic,
    /// Set for this group.
    Group,
    /// Set for this subscription to client metrics.
    ClientMetrics,
    /// The level of a logger of this process.
    Logger,
    /// Set at run time for one broker.
    Broker,
    /// Set at run time for all brokers.
    Cluster,
    /// Set by file, environment or flag when the broker started.
    Static,
    /// Not set anywhere.
    Default,
}

impl ConfigSource {
    /// The code on the wire.
    pub fn code(self) -> i8 {
        match self {
            Self::Topic => 1,
            Self::Group => 8,
            Self::ClientMetrics => 7,
            Self::Logger => 6,
            Self::Broker => 2,
            Self::Cluster => 3,
            Self::Static => 4,
            Self::Default => 5,
        }
    }

    /// The name in tables and JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Group => "group",
            Self::ClientMetrics => "client-metrics",
            Self::Logger => "logger",
            Self::Broker => "broker",
            Self::Cluster => "cluster",
            Self::Static => "static",
            Self::Default => "default",
        }
    }
}

/// A value that a layer has for a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Given {
    /// The key in that layer, which may be a synonym.
    pub name: &'static str,
    /// The value in that layer, in the unit of that key.
    pub value: String,
    /// The kind of that layer.
    pub source: ConfigSource,
    /// How to convert the value to the unit of the requested key.
    pub unit: Unit,
}

/// Values that were set at run time, by key.
pub type Overrides = BTreeMap<String, String>;

/// All layers above the defaults, as of one moment.
#[derive(Clone, Copy, Debug)]
pub struct Layers<'a> {
    /// Set at run time for one broker.
    pub broker: Option<&'a Overrides>,
    /// Set at run time for all brokers.
    pub cluster: Option<&'a Overrides>,
    /// Set when the broker started.
    pub settings: &'a Settings,
}

impl<'a> Layers<'a> {
    /// Only what was set when the broker started.
    pub fn of_start(settings: &'a Settings) -> Self {
        Self { broker: None, cluster: None, settings }
    }

    /// Returns all values for a topic's key, the effective one first. If there is none, the default of the
    /// key is effective: the key is not set, and does not inherit from a broker key.
    pub fn of_topic(&self, key: &ConfigKey, topic: &Overrides) -> Vec<Given> {
        self.of_resource(key, topic, ConfigSource::Topic)
    }

    /// Like [`Layers::of_topic`], for any resource. `source` is that of its own values.
    pub fn of_resource(
        &self,
        key: &ConfigKey,
        own: &Overrides,
        source: ConfigSource,
    ) -> Vec<Given> {
        let mut given = Vec::new();
        if let Some(value) = own.get(key.name) {
            let value = value.clone();
            given.push(Given { name: key.name, value, source, unit: Unit::Same });
        }
        for synonym in key.synonyms {
            self.push(&mut given, synonym.name, synonym.unit);
        }
        given
    }

    /// Returns all values for a broker's key, the effective one first.
    pub fn of_broker(&self, key: &ConfigKey) -> Vec<Given> {
        let mut given = Vec::new();
        self.push(&mut given, key.name, Unit::Same);
        for synonym in key.synonyms {
            self.push(&mut given, synonym.name, synonym.unit);
        }
        given
    }

    /// The value of a topic's key that is effective, if it has one.
    pub fn topic_value(&self, key: &ConfigKey, topic: &Overrides) -> Option<String> {
        match self.of_topic(key, topic).first() {
            Some(given) => Some(given.unit.convert(&given.value)),
            None => key.default.map(str::to_owned),
        }
    }

    /// Whether `schema.registry` is `follow`.
    pub fn follows_registry(&self) -> bool {
        let mut given = Vec::new();
        self.push(&mut given, "schema.registry", Unit::Same);
        given.first().is_some_and(|given| given.value == "follow")
    }

    fn push(&self, given: &mut Vec<Given>, name: &str, unit: Unit) {
        let Some(key) = broker_key(name) else { return };
        let mut add = |value: Option<&str>, source| {
            if let Some(value) = value {
                given.push(Given { name: key.name, value: value.to_owned(), source, unit });
            }
        };
        let of = |overrides: Option<&'a Overrides>| overrides?.get(name).map(String::as_str);
        add(of(self.broker), ConfigSource::Broker);
        add(of(self.cluster), ConfigSource::Cluster);
        add(self.settings.get(name), ConfigSource::Static);
        add(key.default, ConfigSource::Default);
    }
}

impl BrokerConfig {
    /// Whether another schema registry writes to `_schemas`.
    pub fn follows_registry(&self) -> bool {
        self.schema_registry == "follow"
    }

    /// Returns the effective configuration, including values that were set at run time.
    pub fn effective(&self, layers: &Layers<'_>) -> Result<Self, ConfigError> {
        self.effective_without(layers, &[])
    }

    /// Like [`Self::effective`], but keys that contradict each other keep their values of the start.
    ///
    /// A change is checked only against the settings of the node that receives it, so it can contradict those
    /// of another node. All unrelated settings must still apply there.
    #[must_use]
    pub fn in_force(&self, layers: &Layers<'_>) -> Self {
        let mut ignored = Vec::new();
        loop {
            let invalid = match self.effective_without(layers, &ignored) {
                Ok(config) => return config,
                Err(ConfigError::Conflict { name, other, .. }) => vec![name, other],
                Err(ConfigError::Value { name, .. }) => vec![name],
                Err(_) => Vec::new(),
            };
            if invalid.iter().all(|name| ignored.contains(name)) {
                return self.clone();
            }
            ignored.extend(invalid);
        }
    }

    /// The `ignored` keys have their values of the start.
    fn effective_without(
        &self,
        layers: &Layers<'_>,
        ignored: &[&str],
    ) -> Result<Self, ConfigError> {
        let of_start = Layers::of_start(layers.settings);
        Self::checked(self.flags.clone(), self.settings.clone(), |key| {
            let layers = if ignored.contains(&key.name) { &of_start } else { layers };
            let own = |given: &Given| given.name == key.name;
            let value = layers.of_broker(key).into_iter().find(own).map(|given| given.value);
            // In a process that acts as an older build, no layer has the newer keys.
            value.or_else(|| key.default.map(str::to_owned))
        })
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::NodeId;

    use super::*;
    use crate::config::broker::tests::flags;

    #[test]
    fn values_set_at_run_time_override_those_of_the_start() {
        let sets = ["producer.id.expiration.ms=5".to_owned()];
        let settings = Settings::collect(None, [], &sets).unwrap().settings;
        let config = BrokerConfig::new(flags(), settings).unwrap();
        let overrides = |name: &str, value: &str| [(name.to_owned(), value.to_owned())].into();
        let cluster = overrides("producer.id.expiration.ms", "6");
        let node = overrides("producer.id.expiration.ms", "7");
        let mut layers = Layers::of_start(&config.settings);
        assert_eq!(config.effective(&layers).unwrap().producer_id_expiration_ms, 5);
        layers.cluster = Some(&cluster);
        assert_eq!(config.effective(&layers).unwrap().producer_id_expiration_ms, 6);
        layers.broker = Some(&node);
        assert_eq!(config.effective(&layers).unwrap().producer_id_expiration_ms, 7);
        let lag = overrides("log.cleaner.max.compaction.lag.ms", "1");
        let longer = overrides("log.cleaner.min.compaction.lag.ms", "2");
        let layers = Layers { broker: Some(&longer), cluster: Some(&lag), ..layers };
        assert!(config.effective(&layers).is_err());
    }

    #[test]
    fn contradiction_leaves_the_other_dynamic_settings_in_force() {
        let sets = ["log.cleaner.min.compaction.lag.ms=2".to_owned()];
        let settings = Settings::collect(None, [], &sets).unwrap().settings;
        let config = BrokerConfig::new(flags(), settings).unwrap();
        let cluster = [("log.cleaner.max.compaction.lag.ms", "1"), ("cluster.drain.nodes", "3")];
        let cluster = cluster.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let layers = Layers { cluster: Some(&cluster), ..Layers::of_start(&config.settings) };
        assert!(config.effective(&layers).is_err());
        let in_force = config.in_force(&layers);
        assert_eq!(in_force.drained_nodes(), [NodeId(3)].into());
    }
}
