//! `DescribeConfigs` (key 32), versions 1-4: the configuration of topics, brokers and other resources.
//!
//! Each key is returned with its effective value and the source of that value. On request, the response
//! includes all sources that set the key, and its documentation (`ConfigHelper.describeConfigs`). The sources
//! are resolved by `Layers`, which the broker itself uses as well.
//!
//! An empty broker name stands for the dynamic configuration of all brokers. Unknown broker keys that were
//! set at run time are returned without their values, since these may be secrets, as in Kafka. Loggers are
//! returned with their levels (KIP-412). Groups and client metrics subscriptions without a configuration get
//! the defaults. A resource that is requested twice is returned once.
//!
//! Differences from Kafka 4.3: for a broker, only keys that have a meaning here are returned. As in Kafka,
//! the default of a key in another unit (`log.retention.hours`) is not a synonym, but a value that was set
//! there is.

use std::collections::{BTreeMap, HashSet};

use vltava_base::telemetry::logging::loggers;
use vltava_metadata::MetadataImage;
use vltava_metadata::config::broker::{BrokerConfig, broker_key};
use vltava_metadata::config::describe::{
    Entry, broker_entries, cluster_entries, resource_entries, topic_entries,
};
use vltava_metadata::config::layers::{ConfigSource, Given, Overrides};
use vltava_metadata::config::no_effect::UNKNOWN;
use vltava_metadata::config::resource::ResourceKind;
use vltava_metadata::decide::InvalidName;
use vltava_metadata::security::{Operation, Resource, TopicKey};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::{NodeId, TopicName};
use vltava_protocol::messages::describe_configs_request::DescribeConfigsResource;
use vltava_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use vltava_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse, StrBytes};
use vltava_protocol::{ErrorCode, no_effect};

use super::config_changes::{BROKER, CLIENT_METRICS, GROUP, LOGGERS, TOPIC};
use crate::connection::CloseCause;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DescribeConfigs, 1..=4);

/// The type of unknown keys (`ConfigType.UNKNOWN`).
const UNKNOWN_TYPE: i8 = 0;
/// Kafka's message for an unknown resource type (`Errors.INVALID_REQUEST`).
const UNKNOWN_KIND: &str = "This most likely occurs because of a request being malformed by the client library or the \
     message was sent to an incompatible broker. See the broker logs for more details.";

pub async fn handle(
    cx: &RequestContext,
    request: DescribeConfigsRequest,
) -> Result<DescribeConfigsResponse, CloseCause> {
    let metadata = cx.metadata();
    let encode = |mut described: Described| {
        if let Described::Key(entry) = &mut described {
            cx.resolve_default(entry);
        }
        on_the_wire(described, &request)
    };
    let response_to = |resource: &DescribeConfigsResource| {
        let response = DescribeConfigsResult::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone());
        let name = &*resource.resource_name;
        let target = match resource.resource_type {
            TOPIC => Resource::Topic(TopicKey::Name(name)),
            GROUP => Resource::Group(name),
            _ => Resource::Cluster,
        };
        let image = metadata.image(Operation::DescribeConfigs, target);
        let image = image.map_err(|code| (code, String::new()));
        match image.and_then(|image| entries(image, cx.config(), resource)) {
            Ok(entries) => response
                .with_error_message(Some(StrBytes::default()))
                .with_configs(entries.into_iter().map(encode).collect()),
            Err((code, message)) => {
                cx.count(code);
                response
                    .with_error_code(code.code())
                    .with_error_message(Some(StrBytes::from_string(message)))
            }
        }
    };
    let mut budget = cx.response_budget();
    let results = once_each(&request.resources).map(|resource| budget.take(response_to(resource)));
    Ok(DescribeConfigsResponse::default().with_results(results.collect::<Result<_, _>>()?))
}

/// Removes duplicate resources. A name takes a few bytes in a request, but a table in the response, so
/// duplicates could make the response arbitrarily large.
fn once_each(
    resources: &[DescribeConfigsResource],
) -> impl Iterator<Item = &DescribeConfigsResource> + use<'_> {
    let mut seen = HashSet::new();
    resources.iter().filter(move |resource| {
        // A broker id can be written in several ways.
        let number = resource.resource_name.parse().ok();
        let broker = number.filter(|_: &i32| resource.resource_type == BROKER);
        let name = if broker.is_none() { &*resource.resource_name } else { "" };
        seen.insert((resource.resource_type, broker, name))
    })
}

/// One entry of the response.
#[derive(Clone, PartialEq, Debug)]
enum Described {
    /// A known key.
    Key(Entry),
    /// An unknown broker key that was set.
    Foreign { name: String, source: ConfigSource },
    /// A logger and its level.
    Logger { name: &'static str, level: &'static str },
}

impl Described {
    fn name(&self) -> &str {
        match self {
            Self::Key(entry) => entry.key.name,
            Self::Foreign { name, .. } => name,
            Self::Logger { name, .. } => name,
        }
    }
}

/// The unknown keys that were set at run time.
fn foreign(set: Option<&Overrides>, source: ConfigSource) -> Vec<Described> {
    let names = set.into_iter().flat_map(BTreeMap::keys);
    let unknown = names.filter(|name| broker_key(name).is_none());
    unknown.map(|name| Described::Foreign { name: name.clone(), source }).collect()
}

fn entries(
    image: &MetadataImage,
    config: &BrokerConfig,
    resource: &DescribeConfigsResource,
) -> Result<Vec<Described>, (ErrorCode, String)> {
    let node = config.flags.node_id;
    let layers = image.layers(node, &config.settings);
    let name = &*resource.resource_name;
    let reject = |text: &str| Err((ErrorCode::InvalidRequest, text.to_owned()));
    let of_resource = |kind| {
        let own = image.resource_configs.get(&(kind, name.to_owned()));
        resource_entries(kind, own, &layers).into_iter().map(Described::Key).collect()
    };
    let mut entries: Vec<Described> = match resource.resource_type {
        TOPIC => {
            TopicName::validate(name).map_err(|error| {
                (ErrorCode::InvalidTopicException, InvalidName(name, &error).to_string())
            })?;
            let topic = image.topic(name);
            let topic = topic.ok_or((ErrorCode::UnknownTopicOrPartition, String::new()))?;
            topic_entries(&topic.config, &layers).map(Described::Key).collect()
        }
        BROKER if name.is_empty() => {
            let mut entries = foreign(layers.cluster, ConfigSource::Cluster);
            entries.extend(cluster_entries(&layers).into_iter().map(Described::Key));
            entries
        }
        BROKER => {
            own_id(name, node, "Unexpected broker id, expected {} or empty string, but received")?;
            let mut entries = foreign(layers.broker, ConfigSource::Broker);
            let is_own = |name: &str| layers.broker.is_some_and(|own| own.contains_key(name));
            let for_all = foreign(layers.cluster, ConfigSource::Cluster);
            entries.extend(for_all.into_iter().filter(|entry| !is_own(entry.name())));
            entries.extend(broker_entries(&layers).into_iter().map(Described::Key));
            entries
        }
        LOGGERS if name.is_empty() => return reject("Broker id must not be empty"),
        LOGGERS => {
            own_id(name, node, "Unexpected broker id, expected {} but received")?;
            let logger = |(name, level)| Described::Logger { name, level };
            loggers::describe().into_iter().map(logger).collect()
        }
        CLIENT_METRICS if name.is_empty() => {
            return reject("Client metrics subscription name must not be empty");
        }
        GROUP if name.is_empty() => return reject("Group name must not be empty"),
        CLIENT_METRICS => of_resource(ResourceKind::ClientMetrics),
        GROUP => of_resource(ResourceKind::Group),
        _ => return reject(UNKNOWN_KIND),
    };
    // Both null and an empty list mean all keys (`ConfigHelper.describeConfigs`).
    if let Some(names) = &resource.configuration_keys
        && !names.is_empty()
    {
        let names: HashSet<&str> = names.iter().map(StrBytes::as_str).collect();
        entries.retain(|entry| names.contains(entry.name()));
    }
    Ok(entries)
}

/// Checks that a broker name is this node's id. `unexpected` is the error message, with `{}` for the id of
/// this node.
fn own_id(name: &str, node: NodeId, unexpected: &str) -> Result<(), (ErrorCode, String)> {
    let text = match name.parse::<i32>() {
        Ok(id) if id == node.0 => return Ok(()),
        Ok(_) => format!("{} {name}", unexpected.replace("{}", &node.to_string())),
        Err(_) => format!("Broker id must be an integer, but it is: {name}"),
    };
    Err((ErrorCode::InvalidRequest, text))
}

fn on_the_wire(
    described: Described,
    request: &DescribeConfigsRequest,
) -> DescribeConfigsResourceResult {
    let entry = match described {
        Described::Key(entry) => entry,
        Described::Foreign { name, source } => return foreign_on_the_wire(name, source, request),
        Described::Logger { name, level } => {
            return DescribeConfigsResourceResult::default()
                .with_name(StrBytes::from_static_str(name))
                .with_value(Some(StrBytes::from_static_str(level)))
                .with_read_only(false)
                .with_config_source(ConfigSource::Logger.code())
                .with_is_sensitive(false)
                .with_config_type(UNKNOWN_TYPE)
                .with_documentation(None);
        }
    };
    let synonym = |given: Given| {
        DescribeConfigsSynonym::default()
            .with_name(StrBytes::from_static_str(given.name))
            .with_value(Some(StrBytes::from_string(given.value)))
            .with_source(given.source.code())
    };
    let synonyms = if request.include_synonyms { entry.given } else { Vec::new() };
    let documentation = request.include_documentation.then(|| entry.key.text());
    DescribeConfigsResourceResult::default()
        .with_name(StrBytes::from_static_str(entry.key.name))
        .with_value(entry.value.map(StrBytes::from_string))
        .with_read_only(entry.read_only)
        .with_config_source(entry.source.code())
        .with_is_sensitive(false)
        .with_synonyms(synonyms.into_iter().map(synonym).collect())
        .with_config_type(entry.key.kind.code())
        .with_documentation(documentation.map(StrBytes::from_string))
}

/// The value of an unknown key may be a secret, so it is not returned. The key is read-only, since a change
/// might have no effect.
fn foreign_on_the_wire(
    name: String,
    source: ConfigSource,
    request: &DescribeConfigsRequest,
) -> DescribeConfigsResourceResult {
    let name = StrBytes::from_string(name);
    let synonym = DescribeConfigsSynonym::default()
        .with_name(name.clone())
        .with_value(None)
        .with_source(source.code());
    let documentation = request.include_documentation.then(|| no_effect::sentence(UNKNOWN));
    DescribeConfigsResourceResult::default()
        .with_name(name)
        .with_value(None)
        .with_read_only(true)
        .with_config_source(source.code())
        .with_is_sensitive(true)
        .with_synonyms(if request.include_synonyms { vec![synonym] } else { Vec::new() })
        .with_config_type(UNKNOWN_TYPE)
        .with_documentation(documentation.map(StrBytes::from_string))
}

#[cfg(test)]
mod tests {
    use vltava_metadata::config::broker::{ClusterFlags, Flags};
    use vltava_metadata::config::settings::Settings;
    use vltava_metadata::records::MetadataRecord;
    use vltava_protocol::ids::TopicId;
    use vltava_protocol::messages::encode_response;

    use super::*;

    fn config(sets: &[&str]) -> BrokerConfig {
        let sets: Vec<String> = sets.iter().map(|&set| set.to_owned()).collect();
        let flags = Flags {
            node_id: NodeId(1),
            data_dir: "data".into(),
            listen: "127.0.0.1:9092".parse().unwrap(),
            advertise: None,
            advertise_external: None,
            admin: None,
            http: None,
            registry: None,
            postgres: None,
            cluster: ClusterFlags::default(),
        };
        let settings = Settings::collect(None, [], &sets).unwrap().settings;
        BrokerConfig::new(flags, settings).unwrap()
    }

    fn image() -> MetadataImage {
        let mut image = MetadataImage::default();
        let set = |name: &str, value: &str| [(name.to_owned(), value.to_owned())].into();
        for record in [
            MetadataRecord::Topic {
                name: "t".into(),
                id: TopicId(uuid::Uuid::from_u128(1)),
                partitions: vec![vec![(1000, 1)]],
                config: set("retention.ms", "5"),
            },
            MetadataRecord::BrokerConfig {
                node: None,
                config: set("log.segment.bytes", "2000000"),
            },
        ] {
            image.apply(image.applied, record).unwrap();
        }
        image
    }

    fn resource(kind: i8, name: &str) -> DescribeConfigsResource {
        DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(StrBytes::from_string(name.to_owned()))
            .with_configuration_keys(None)
    }

    fn find<'a>(entries: &'a [Described], name: &str) -> &'a Entry {
        let found = entries.iter().find(|described| described.name() == name);
        let Some(Described::Key(entry)) = found else { panic!("{name} is no key: {found:?}") };
        entry
    }

    fn value(entries: &[Described], name: &str) -> (Option<String>, ConfigSource) {
        let entry = find(entries, name);
        (entry.value.clone(), entry.source)
    }

    #[test]
    fn topic_keys_are_described_with_their_sources() {
        let config = config(&["log.retention.bytes=77"]);
        let entries = entries(&image(), &config, &resource(TOPIC, "t")).unwrap();
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(value(&entries, "retention.ms"), (some("5"), ConfigSource::Topic));
        assert_eq!(value(&entries, "segment.bytes"), (some("2000000"), ConfigSource::Cluster));
        assert_eq!(value(&entries, "retention.bytes"), (some("77"), ConfigSource::Static));
        assert_eq!(value(&entries, "segment.ms"), (some("604800000"), ConfigSource::Default));
        assert_eq!(value(&entries, "durability"), (some("fsync"), ConfigSource::Default));
        assert!(entries.iter().all(|entry| entry.name() != "internal.segment.bytes"));
    }

    #[test]
    fn internal_topic_key_is_described_once_it_is_set() {
        let config = config(&[]);
        let image = image();
        let layers = image.layers(config.flags.node_id, &config.settings);
        let set = [("internal.segment.bytes".to_owned(), "500".to_owned())].into();
        let entries: Vec<_> = topic_entries(&set, &layers).map(Described::Key).collect();
        let described = value(&entries, "internal.segment.bytes");
        assert_eq!(described, (Some("500".to_owned()), ConfigSource::Topic));
    }

    #[test]
    fn static_broker_keys_are_read_only() {
        let config = config(&[]);
        let of_node = entries(&image(), &config, &resource(BROKER, "1")).unwrap();
        assert_eq!(value(&of_node, "node.id"), (Some("1".into()), ConfigSource::Static));
        assert_eq!(value(&of_node, "log.retention.ms"), (None, ConfigSource::Default));
        assert_eq!(value(&of_node, "log.segment.bytes").1, ConfigSource::Cluster);
        let read_only = |name| find(&of_node, name).read_only;
        assert!(read_only("num.partitions") && !read_only("log.segment.bytes"));

        let of_all = entries(&image(), &config, &resource(BROKER, "")).unwrap();
        assert_eq!(of_all.len(), 1);
        let segment = (Some("2000000".into()), ConfigSource::Cluster);
        assert_eq!(value(&of_all, "log.segment.bytes"), segment);
    }

    #[test]
    fn unknown_resources_are_rejected() {
        let config = config(&[]);
        for (kind, name, expected) in [
            (TOPIC, "none", ErrorCode::UnknownTopicOrPartition),
            (TOPIC, "a b", ErrorCode::InvalidTopicException),
            (TOPIC, "", ErrorCode::InvalidTopicException),
            (BROKER, "2", ErrorCode::InvalidRequest),
            (BROKER, "one", ErrorCode::InvalidRequest),
            (LOGGERS, "", ErrorCode::InvalidRequest),
            (LOGGERS, "2", ErrorCode::InvalidRequest),
            (GROUP, "", ErrorCode::InvalidRequest),
            (CLIENT_METRICS, "", ErrorCode::InvalidRequest),
            (3, "1", ErrorCode::InvalidRequest),
            (0, "", ErrorCode::InvalidRequest),
        ] {
            let rejected = entries(&image(), &config, &resource(kind, name)).unwrap_err();
            assert_eq!(rejected.0, expected, "{kind} {name}");
        }
    }

    #[test]
    fn unconfigured_resource_has_default_values() {
        let config = config(&[]);
        let group = entries(&image(), &config, &resource(GROUP, "g")).unwrap();
        let session = (Some("45000".into()), ConfigSource::Default);
        assert_eq!(value(&group, "consumer.session.timeout.ms"), session);
        let metrics = entries(&image(), &config, &resource(CLIENT_METRICS, "m")).unwrap();
        assert_eq!(value(&metrics, "interval.ms").0.as_deref(), Some("300000"));

        let mut image = image();
        let set = MetadataRecord::ResourceConfig {
            kind: ResourceKind::Group,
            name: "g".into(),
            config: [("consumer.session.timeout.ms".to_owned(), "50000".to_owned())].into(),
        };
        image.apply(image.applied, set).unwrap();
        let group = entries(&image, &config, &resource(GROUP, "g")).unwrap();
        let session = (Some("50000".into()), ConfigSource::Group);
        assert_eq!(value(&group, "consumer.session.timeout.ms"), session);
        assert_eq!(find(&group, "consumer.session.timeout.ms").given.len(), 2);
    }

    #[test]
    fn values_of_unknown_keys_are_hidden() {
        let mut image = image();
        let set = |name: &str| [(name.to_owned(), "secret".to_owned())].into();
        for (node, name) in [(Some(1), "a.plug.in"), (None, "another")] {
            let record = MetadataRecord::BrokerConfig { node, config: set(name) };
            image.apply(image.applied, record).unwrap();
        }
        let config = config(&[]);
        let of_node = entries(&image, &config, &resource(BROKER, "1")).unwrap();
        let expected = [("a.plug.in", ConfigSource::Broker), ("another", ConfigSource::Cluster)]
            .map(|(name, source)| Described::Foreign { name: name.to_owned(), source });
        assert_eq!(of_node[..2], expected);
        let of_all = entries(&image, &config, &resource(BROKER, "")).unwrap();
        assert_eq!(of_all, expected[1..]);
        let request = DescribeConfigsRequest::default().with_include_synonyms(true);
        let sent = on_the_wire(of_all[0].clone(), &request);
        assert_eq!((sent.value, sent.is_sensitive, sent.config_source), (None, true, 3));
    }

    #[test]
    fn default_in_another_unit_is_not_a_synonym() {
        let all = entries(&image(), &config(&[]), &resource(TOPIC, "t")).unwrap();
        assert_eq!(find(&all, "segment.ms").given, []);
        assert_eq!(find(&all, "segment.ms").value.as_deref(), Some("604800000"));
        let hours = config(&["log.roll.hours=2"]);
        let all = entries(&image(), &hours, &resource(TOPIC, "t")).unwrap();
        assert_eq!(find(&all, "segment.ms").value.as_deref(), Some("7200000"));
        assert_eq!(find(&all, "segment.ms").source, ConfigSource::Static);
        assert_eq!(find(&all, "segment.ms").given.len(), 1);
    }

    #[test]
    fn a_resource_named_again_is_described_once() {
        let asked = [
            resource(TOPIC, "t"),
            resource(BROKER, "1"),
            resource(TOPIC, "1"),
            resource(BROKER, "+01"),
            resource(TOPIC, "01"),
            resource(BROKER, ""),
            resource(TOPIC, "t"),
            resource(BROKER, ""),
        ];
        let reported: Vec<(i8, &str)> = once_each(&asked)
            .map(|reported| (reported.resource_type, &*reported.resource_name))
            .collect();
        assert_eq!(
            reported,
            [(TOPIC, "t"), (BROKER, "1"), (TOPIC, "1"), (TOPIC, "01"), (BROKER, "")]
        );
    }

    #[test]
    fn response_has_only_the_requested_keys() {
        let asked = resource(TOPIC, "t").with_configuration_keys(Some(vec![
            StrBytes::from_static_str("retention.ms"),
            StrBytes::from_static_str("no.such.key"),
        ]));
        let few = entries(&image(), &config(&[]), &asked).unwrap();
        assert_eq!(few.len(), 1);
        let no_names = resource(TOPIC, "t").with_configuration_keys(Some(Vec::new()));
        let all = entries(&image(), &config(&[]), &resource(TOPIC, "t")).unwrap();
        assert_eq!(entries(&image(), &config(&[]), &no_names).unwrap(), all);
        for version in 1..=4 {
            for full in [false, true] {
                let request = DescribeConfigsRequest::default()
                    .with_include_synonyms(full)
                    .with_include_documentation(full && version >= 3);
                let sent = on_the_wire(few[0].clone(), &request);
                assert_eq!(sent.synonyms.len(), usize::from(full));
                assert_eq!(sent.documentation.is_some(), request.include_documentation);
                let result = DescribeConfigsResult::default().with_configs(vec![sent]);
                let response = DescribeConfigsResponse::default().with_results(vec![result]);
                encode_response(1, ApiKey::DescribeConfigs, version, &response).unwrap();
            }
        }
    }
}
