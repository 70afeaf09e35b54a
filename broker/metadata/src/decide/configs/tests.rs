//! Tables of changes and their expected results.

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::TopicId;
use vltava_storage::log::next_after_loss;

use super::*;
use crate::ClusterVersion;
use crate::config::broker::{ClusterFlags, Flags};
use crate::config::settings::Settings;

fn config() -> BrokerConfig {
    let flags = Flags {
        node_id: NodeId(1),
        data_dir: "data".into(),
        listen: "127.0.0.1:0".parse().unwrap(),
        advertise: None,
        advertise_external: None,
        admin: None,
        http: None,
        registry: None,
        postgres: None,
        cluster: ClusterFlags::default(),
    };
    let config = BrokerConfig::new(flags, Settings::default()).unwrap();
    BrokerConfig { store_url: Some("/store".to_owned()), ..config }
}

fn overrides(pairs: &[(&str, &str)]) -> Overrides {
    pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn image() -> MetadataImage {
    let mut image = MetadataImage::default();
    let record = MetadataRecord::Topic {
        name: "t".into(),
        id: TopicId(uuid::Uuid::from_u128(1)),
        partitions: vec![vec![(1000, 1)]],
        config: overrides(&[("retention.ms", "5"), ("cleanup.policy", "delete")]),
    };
    image.apply(image.applied, record).unwrap();
    image
}

fn topic(name: &str) -> ConfigTarget {
    ConfigTarget::Topic(name.to_owned())
}

/// Applies a change. Returns the resulting configuration of the resource, or the error code and message.
fn decide(
    image: &mut MetadataImage,
    target: ConfigTarget,
    replaces: bool,
    operations: &[(&str, ConfigOperation)],
) -> Result<Overrides, (ErrorCode, String)> {
    let operations =
        operations.iter().map(|(name, operation)| ((*name).to_owned(), operation.clone()));
    let change = ConfigChange { target, replaces, operations: operations.collect() };
    let decision = alter(image, &change, &config());
    let (record, ()) = decision.map_err(|error| (error.code(), error.to_string()))?;
    if let Some(record) = record {
        image.apply(image.applied, record).unwrap();
    }
    Ok(current(image, &change.target))
}

fn set(value: &str) -> ConfigOperation {
    ConfigOperation::Set(value.to_owned())
}

#[test]
fn single_keys_change_and_the_others_stay() {
    use ConfigOperation::{Append, Delete, Subtract};
    let mut image = image();
    let mut now = |operations: &[(&str, ConfigOperation)]| {
        decide(&mut image, topic("t"), false, operations).unwrap()
    };
    let policy = |policy| overrides(&[("retention.ms", "7"), ("cleanup.policy", policy)]);
    assert_eq!(now(&[("retention.ms", set(" 07 "))]), policy("delete"));
    let appended = Append("compact,delete".to_owned());
    assert_eq!(now(&[("cleanup.policy", appended.clone())]), policy("delete,compact"));
    assert_eq!(now(&[("cleanup.policy", appended)]), policy("delete,compact"));
    assert_eq!(now(&[("cleanup.policy", Subtract("delete,x".to_owned()))]), policy("compact"));
    assert_eq!(now(&[("flush.ms", Delete), ("no.such", Delete)]), policy("compact"));
    assert_eq!(now(&[("cleanup.policy", Delete)]), overrides(&[("retention.ms", "7")]));
    // `Append` starts from the default value.
    let appended = now(&[("cleanup.policy", Append("compact".to_owned()))]);
    assert_eq!(appended, policy("delete,compact"));
}

#[test]
fn a_set_is_replaced_whole() {
    let mut image = image();
    let now = decide(&mut image, topic("t"), true, &[("segment.ms", set("9"))]).unwrap();
    assert_eq!(now, overrides(&[("segment.ms", "9")]));
    assert_eq!(decide(&mut image, topic("t"), true, &[]).unwrap(), Overrides::new());
}

#[test]
fn unchanged_config_writes_no_record() {
    let image = image();
    let operations = vec![("retention.ms".to_owned(), set("5"))];
    let change = ConfigChange { target: topic("t"), replaces: false, operations };
    assert_eq!(alter(&image, &change, &config()), Ok((None, ())));
}

#[test]
fn errors_match_kafka() {
    use ConfigOperation::{Append, Subtract};
    use ErrorCode::{
        InvalidConfig, InvalidRequest, InvalidTopicException, UnknownTopicOrPartition,
    };
    let node = || ConfigTarget::Broker(Some(NodeId(1)));
    let word = || "x".to_owned();
    let long = "x".repeat(CONFIG_BYTES_MAX);
    let group = |name: &str| ConfigTarget::Resource(ResourceKind::Group, name.to_owned());
    let metrics = |name: &str| ConfigTarget::Resource(ResourceKind::ClientMetrics, name.to_owned());
    for (target, key, operation, code, text) in [
        (topic("t"), "no.such", set("1"), InvalidConfig, "Unknown topic config name: no.such"),
        (topic("t"), "flush.ms", set("x"), InvalidConfig, "Not a number of type LONG"),
        (topic("t"), "flush.ms", Append(word()), InvalidConfig, "Can't APPEND to key flush.ms"),
        (topic("t"), "no.such", Subtract(word()), InvalidConfig, "Can't SUBTRACT to key no.such"),
        (topic("u"), "flush.ms", set("x"), InvalidConfig, "Not a number"),
        (topic("u"), "flush.ms", set("1"), UnknownTopicOrPartition, "The topic 'u' does not"),
        (topic("a b"), "flush.ms", set("1"), InvalidTopicException, "Topic name is invalid"),
        (topic(""), "flush.ms", set("1"), InvalidRequest, "Default topic resources"),
        (node(), "process.roles", set("x"), InvalidRequest, "dynamically: [process.roles]"),
        (node(), "num.partitions", set("3"), InvalidRequest, "dynamically: [num.partitions]"),
        (node(), "log.segment.bytes", set("x"), InvalidRequest, "Not a number of type INT"),
        (node(), "log.segment.bytes", set("1"), InvalidRequest, "at least 1048576"),
        (node(), "log.segment.bytes", Append(word()), InvalidConfig, "append is not allowed"),
        (node(), "no.such", Append(word()), InvalidConfig, "Unknown config name: no.such"),
        (node(), "no.such", set(&long), InvalidConfig, "1048576 bytes"),
        (group("g"), "no.such", set("1"), InvalidConfig, "Unknown group config name"),
        (group(""), "consumer.session.timeout.ms", set("50000"), InvalidRequest, "Default group"),
        (metrics("m"), "no.such", set("1"), InvalidRequest, "Unknown client metrics config"),
        (metrics("m"), "interval.ms", set("99"), InvalidRequest, "at least 100"),
        (metrics("m"), "interval.ms", set("x"), InvalidConfig, "Not a number of type INT"),
        (metrics(""), "interval.ms", set("1000"), InvalidRequest, "can't be empty"),
    ] {
        let rejected = decide(&mut image(), target, false, &[(key, operation)]).unwrap_err();
        assert_eq!(rejected.0, code, "{key}: {}", rejected.1);
        assert!(rejected.1.contains(text), "{key}: {} lacks {text}", rejected.1);
    }
}

#[test]
fn internal_topics_require_fsync() {
    let mut image = image();
    let record = MetadataRecord::Topic {
        name: "__consumer_offsets".into(),
        id: TopicId(uuid::Uuid::from_u128(2)),
        partitions: vec![vec![(1001, 1)]],
        config: Overrides::new(),
    };
    image.apply(image.applied, record).unwrap();
    let cache = [("durability", set("page-cache"))];
    assert!(decide(&mut image, topic("t"), false, &cache).is_ok());
    let rejected = decide(&mut image, topic("__consumer_offsets"), false, &cache).unwrap_err();
    assert_eq!(rejected.0, ErrorCode::InvalidConfig);
    let synced = [("durability", set("fsync"))];
    assert!(decide(&mut image, topic("__consumer_offsets"), false, &synced).is_ok());
}

#[test]
fn unknown_broker_keys_are_stored() {
    let mut image = image();
    let changes = [("log.segment.bytes", set("2000000")), ("a.plug.in", set(" as it is "))];
    let all = decide(&mut image, ConfigTarget::Broker(None), false, &changes).unwrap();
    assert_eq!(all, overrides(&[("log.segment.bytes", "2000000"), ("a.plug.in", " as it is ")]));
    // A read-only key that is only deleted was never set.
    let gone = [("num.partitions", ConfigOperation::Delete)];
    assert!(decide(&mut image, ConfigTarget::Broker(None), false, &gone).is_ok());
    // The configuration of a single broker is validated together with that of all brokers.
    let lag = [("log.cleaner.max.compaction.lag.ms", set("5"))];
    decide(&mut image, ConfigTarget::Broker(None), false, &lag).unwrap();
    let longer = [("log.cleaner.min.compaction.lag.ms", set("6"))];
    let node = ConfigTarget::Broker(Some(NodeId(1)));
    let rejected = decide(&mut image, node, false, &longer).unwrap_err();
    assert!(rejected.1.contains("log.cleaner.min.compaction.lag.ms (6) >"), "{}", rejected.1);
}

#[test]
fn other_resources_exist_as_long_as_something_is_set() {
    let mut image = image();
    let group = || ConfigTarget::Resource(ResourceKind::Group, "g".to_owned());
    let timeout = [("consumer.session.timeout.ms", set("50000"))];
    assert_eq!(decide(&mut image, group(), false, &timeout).unwrap().len(), 1);
    assert_eq!(image.resource_configs.len(), 1);
    decide(&mut image, group(), true, &[]).unwrap();
    assert!(image.resource_configs.is_empty());
}

/// Otherwise a user could have records copied with the permissions of one who has only chosen the topic.
#[test]
fn setting_the_content_of_dead_letters_changes_their_owner() {
    let caller = "User:ada 127.0.0.1";
    let set = |value: &str| ConfigOperation::Set(value.to_owned());
    for (key, operation, is_owner) in [
        (DEAD_LETTER_TOPIC, set("dlq.jobs"), true),
        (DEAD_LETTER_CONTENT, set("true"), true),
        (DEAD_LETTER_CONTENT, ConfigOperation::Delete, false),
        (DEAD_LETTER_OWNER, set("User:admin 127.0.0.1"), false),
        ("share.order", set("key"), false),
    ] {
        let mut change = ConfigChange {
            target: ConfigTarget::Resource(ResourceKind::Group, "jobs".to_owned()),
            replaces: false,
            operations: vec![(key.to_owned(), operation)],
        };
        change.set_dead_letter_owner(caller);
        let owner = change.operations.into_iter().find(|(key, _)| key == DEAD_LETTER_OWNER);
        assert_eq!(owner.map(|it| it.1), is_owner.then(|| set(caller)), "{key}");
    }
}

#[test]
fn loss_of_metadata_pauses_cleanup_until_the_settings_are_confirmed() {
    let limits = |image: &MetadataImage| {
        let topic = image.topic("t").unwrap();
        let settings = Settings::default();
        let effective = TopicConfig::effective(&topic.config, &image.layers(NodeId(1), &settings));
        let config = topic.config_in_force(effective);
        (config.retention_ms, config.min_compaction_lag_ms)
    };
    let running = (5, 0);
    let paused = (-1, i64::MAX);
    for (version, expected) in [(ClusterVersion::FIRST, running), (ClusterVersion::V6, paused)] {
        let mut image = image();
        image.version = version;
        for _ in 0..2 {
            image.reach(next_after_loss(image.applied));
            assert_eq!(limits(&image), expected);
            decide(&mut image, topic("t"), false, &[("retention.ms", set("5"))]).unwrap();
            assert_eq!(limits(&image), running);
        }
    }
}

#[test]
fn tiering_is_validated_and_remembered_until_the_topic_is_purged() {
    let mut image = image();
    let early = decide(&mut image, topic("t"), false, &[("remote.storage.enable", set("true"))]);
    assert!(early.unwrap_err().1.contains("requires cluster version 6"));
    image.version = ClusterVersion::V6;
    // The topic has retention.ms=5.
    for (name, value, rejection) in [
        ("local.retention.ms", "6", None),
        ("remote.storage.enable", "true", Some("more than retention.ms property value: 5")),
        ("local.retention.ms", "4", None),
        ("remote.storage.enable", "true", None),
        ("local.retention.ms", "-1", Some("not be -1 as retention.ms value is set as 5.")),
        ("remote.log.copy.disable", "true", Some("`retention.ms` must be set to the identical")),
        ("local.retention.ms", "-2", None),
        ("remote.log.copy.disable", "true", None),
        ("cleanup.policy", "compact,delete", Some("only supports topics with")),
        ("cleanup.policy", "", None),
        ("remote.storage.enable", "false", Some("without deleting remote data")),
        ("remote.log.delete.on.disable", "true", None),
        ("remote.storage.enable", "false", None),
        ("cleanup.policy", "compact", Some("was ever tiered")),
    ] {
        match (decide(&mut image, topic("t"), false, &[(name, set(value))]), rejection) {
            (Ok(_), None) => {}
            (Err((_, message)), Some(expected)) if message.contains(expected) => {}
            (result, _) => panic!("{name}={value}: {result:?}"),
        }
    }
    let id = image.topic("t").unwrap().id;
    image.apply(image.applied, MetadataRecord::TopicDeleted { id }).unwrap();
    assert!(image.purging.contains(&id));
    image.apply(image.applied, MetadataRecord::Purged { ids: vec![id] }).unwrap();
    assert!(!image.uses_tiering());
}

#[test]
fn dialect_changes_only_when_a_request_names_it() {
    let version = |version| MetadataRecord::Version { version };
    let broker = || MetadataRecord::Broker {
        node: 1,
        host: "one".into(),
        port: 1,
        rack: None,
        version: ClusterVersion::V7,
        listeners: std::collections::BTreeMap::new(),
        external: None,
    };
    let replay = |records: Vec<MetadataRecord>| {
        let mut image = MetadataImage::default();
        for record in records {
            image.apply(image.applied, record).unwrap();
        }
        image
    };
    let dialect = |image: &MetadataImage| {
        let dialect = image.sql_dialect(&config());
        assert_eq!(replay(image.snapshot().collect()).sql_dialect(&config()), dialect);
        dialect
    };
    assert_eq!(dialect(&replay(vec![version(ClusterVersion::V7), broker()])), 3);
    for first in [ClusterVersion::FIRST, ClusterVersion::V6] {
        assert_eq!(dialect(&replay(vec![version(first), broker()])), 2);
        let mut image = replay(vec![version(first), broker(), version(ClusterVersion::V7)]);
        for (node, replaces, operation, is_accepted, expected) in [
            (None, false, Some(ConfigOperation::Delete), false, 2),
            (None, true, None, true, 2),
            (Some(NodeId(1)), false, Some(set("3")), false, 2),
            (None, false, Some(set("3")), true, 3),
            (None, false, Some(ConfigOperation::Delete), false, 3),
            (None, true, Some(set("2")), true, 2),
        ] {
            let operations = Vec::from_iter(operation.map(|it| (SQL_DIALECT, it)));
            let result = decide(&mut image, ConfigTarget::Broker(node), replaces, &operations);
            assert_eq!(
                (result.is_ok(), dialect(&image)),
                (is_accepted, expected),
                "{operations:?}"
            );
        }
    }
}
