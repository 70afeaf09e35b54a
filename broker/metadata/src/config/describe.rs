//! The settings of a resource with their values and sources, as `DescribeConfigs` and the console show them
//! (`ConfigHelper.describeConfigs`).

use super::broker::BROKER_KEYS;
use super::key::{ConfigKey, Unit, Update};
use super::layers::{ConfigSource, Given, Layers, Overrides};
use super::resource::ResourceKind;
use super::topic::TOPIC_KEYS;

/// A known key with its value.
#[derive(Clone, PartialEq, Debug)]
pub struct Entry {
    /// The definition of the key.
    pub key: &'static ConfigKey,
    /// The effective value.
    pub value: Option<String>,
    /// The source of the value.
    pub source: ConfigSource,
    /// All sources that set the key.
    pub given: Vec<Given>,
    /// Whether a change needs a restart.
    pub read_only: bool,
}

/// All keys of a topic with these overrides. Those without a default are listed only if they are set.
pub fn topic_entries<'a>(
    topic: &'a Overrides,
    layers: &'a Layers<'a>,
) -> impl Iterator<Item = Entry> + 'a {
    let keys =
        TOPIC_KEYS.iter().filter(|key| key.default.is_some() || topic.contains_key(key.name));
    keys.map(|key| entry(key, layers.of_topic(key, topic)))
}

/// A dynamic key. `given` are the sources that set it, in order of precedence.
fn entry(key: &'static ConfigKey, mut given: Vec<Given>) -> Entry {
    let first = given.first();
    let value = match first {
        Some(first) => Some(first.unit.convert(&first.value)),
        None => key.default.map(str::to_owned),
    };
    let source = first.map_or(ConfigSource::Default, |first| first.source);
    // The default of a key in another unit is not a source of this value; the two only agree.
    let nearest = key.synonyms.first().map_or(key.name, |synonym| synonym.name);
    given.retain(|given| {
        given.source != ConfigSource::Default || given.name == nearest || given.name == key.name
    });
    Entry { key, value, source, given, read_only: false }
}

/// All keys of a broker. Only a key's own value is returned: if only a synonym is set, the key has no value
/// (`log.retention.ms` if `log.retention.hours` is set).
pub fn broker_entries(layers: &Layers<'_>) -> Vec<Entry> {
    let entry = |key: &'static ConfigKey| {
        let mut given = layers.of_broker(key);
        let own = given.iter().find(|given| given.name == key.name);
        let value = own.map(|own| own.value.clone());
        let source = given.first().map_or(ConfigSource::Default, |first| first.source);
        given.retain(|given| given.source != ConfigSource::Default || given.name == key.name);
        Entry { key, value, source, given, read_only: key.update == Update::ReadOnly }
    };
    BROKER_KEYS.iter().filter(|key| !key.internal).map(entry).collect()
}

/// Only the dynamic configuration of all brokers.
pub fn cluster_entries(layers: &Layers<'_>) -> Vec<Entry> {
    let mut entries = broker_entries(layers);
    for entry in &mut entries {
        entry.given.retain(|given| given.source == ConfigSource::Cluster);
        entry.value = entry.given.first().map(|given| given.value.clone());
        entry.source = ConfigSource::Cluster;
    }
    entries.retain(|entry| entry.value.is_some());
    entries
}

/// All keys of a group or of a subscription to client metrics.
pub fn resource_entries(
    kind: ResourceKind,
    own: Option<&Overrides>,
    layers: &Layers<'_>,
) -> Vec<Entry> {
    let nothing = Overrides::new();
    let own = own.unwrap_or(&nothing);
    let source = match kind {
        ResourceKind::Group => ConfigSource::Group,
        ResourceKind::ClientMetrics => ConfigSource::ClientMetrics,
    };
    let described = |key: &'static ConfigKey| {
        let mut given = layers.of_resource(key, own, source);
        // As in Kafka, a group's key that inherits nothing has its own default as a synonym.
        if kind == ResourceKind::Group && key.synonyms.is_empty() {
            given.extend(key.default.map(|value| Given {
                name: key.name,
                value: value.to_owned(),
                source: ConfigSource::Default,
                unit: Unit::Same,
            }));
        }
        entry(key, given)
    };
    kind.keys().iter().filter(|key| !key.internal).map(described).collect()
}
