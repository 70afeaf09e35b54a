//! The settings of a topic, a group or a node, as `DescribeConfigs` reports them.

use serde::{Deserialize, Serialize};
use vltava_metadata::config::describe::{Entry, broker_entries, resource_entries, topic_entries};
use vltava_metadata::config::layers::ConfigSource;
use vltava_metadata::config::resource::ResourceKind;
use vltava_metadata::security::{Operation, Resource};
use vltava_node::peer_request;

use super::{Cancellation, ClusterQuery, Collector, QUERY_TIMEOUT};

/// The type of resource that has the settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Topic,
    Group,
    Node,
}

/// The settings of a resource, as the node that runs the query applies them. The response is `None` if the
/// resource does not exist, or if the caller may not see its settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SettingsQuery {
    pub kind: Kind,
    pub name: String,
}

/// One setting, and the sources of its value.
#[derive(Debug, Serialize, Deserialize)]
pub struct Setting {
    pub key: String,
    /// The effective value.
    value: Option<String>,
    source: String,
    /// The values that are set for this key itself or that it inherits, in order of precedence. The last one
    /// is its default, if it has one.
    pub values: Vec<(String, String)>,
    description: String,
    allowed: String,
    /// Whether a change needs a restart.
    is_read_only: bool,
}

peer_request!(18, SettingsQuery -> Option<Vec<Setting>>, QUERY_TIMEOUT);

impl ClusterQuery for SettingsQuery {
    fn run(&self, collector: &Collector, _: &Cancellation) -> Option<Vec<Setting>> {
        let access = collector.access();
        let metadata = collector.access().metadata();
        let image = metadata.image(Operation::DescribeConfigs, self.resource()).ok()?;
        let layers = image.layers(access.node_id(), &access.config().settings);
        let mut entries: Vec<Entry> = match self.kind {
            Kind::Topic => topic_entries(&image.topic(&self.name)?.config, &layers).collect(),
            Kind::Group => {
                let own = image.resource_configs.get(&(ResourceKind::Group, self.name.clone()));
                resource_entries(ResourceKind::Group, own, &layers)
            }
            Kind::Node => broker_entries(&layers),
        };
        for entry in &mut entries {
            access.resolve_default(entry);
        }
        Some(entries.into_iter().map(Setting::new).collect())
    }
}

impl SettingsQuery {
    /// The resource whose permissions apply.
    pub fn resource(&self) -> Resource<'_> {
        match self.kind {
            Kind::Topic => Resource::Topic(self.name.as_str().into()),
            Kind::Group => Resource::Group(&self.name),
            Kind::Node => Resource::Cluster,
        }
    }
}

impl Setting {
    fn new(Entry { key, value, source, given, read_only }: Entry) -> Self {
        let given = given.iter().map(|it| (it.source, it.unit.convert(&it.value)));
        let default = key.default.map(|value| (ConfigSource::Default, value.to_owned()));
        let values: Vec<_> =
            given.chain(default).map(|(source, value)| (source.name().to_owned(), value)).collect();
        Self {
            key: key.name.to_owned(),
            value: value.or_else(|| Some(values.first()?.1.clone())),
            source: source.name().to_owned(),
            values,
            description: key.text(),
            allowed: key.allowed(),
            is_read_only: read_only,
        }
    }
}
