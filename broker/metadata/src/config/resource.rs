//! The configuration of groups (KIP-848, `GroupConfig`) and of subscriptions to client metrics (KIP-714,
//! `ClientMetricsConfigs`).
//!
//! As in Kafka, a resource without any configuration still exists, with the default values. The keys of a
//! group inherit from those of the broker, and have no effect on classic groups.

use super::broker::BrokerConfig;
use super::key::{Bound, ConfigError, ConfigKey, Synonym, Unit, key};
use super::layers::Overrides;
use super::no_effect::{INLINE, NO_TAGS, NO_WARMUP};
use super::topic::same;
use super::value::ConfigType;
use crate::ClusterVersion;

/// The kind of a resource.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, serde::Serialize, serde::Deserialize,
)]
pub enum ResourceKind {
    Group,
    /// A subscription to client metrics.
    ClientMetrics,
}

const V6: ClusterVersion = ClusterVersion::V6;

const fn row(row: ConfigKey, doc: &'static str) -> ConfigKey {
    row.typed(ConfigType::Int, doc)
}

/// Whether the pipeline with the group's name is paused. Not a Kafka setting.
pub const PAUSED: &str = "pipeline.paused";

/// Whether a share group gets the records of open and aborted transactions.
pub const ISOLATION_LEVEL: &str = "share.isolation.level";

/// The dead letter topic of a share group (KIP-1191).
pub const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
/// Whether a dead letter has the content of its record.
pub const DEAD_LETTER_CONTENT: &str = "errors.deadletterqueue.copy.record.enable";
/// The [`Caller`](crate::security::Caller) who was the last to set one of those two keys. Clients can neither
/// see nor set this key.
pub const DEAD_LETTER_OWNER: &str = "internal.dead.letter.owner";

/// The keys of a group.
pub static GROUP_KEYS: &[ConfigKey] = &[
    row(
        key("consumer.assignment.interval.ms", "1000")
            .at_least(0)
            .synonyms(&[Synonym {
                name: "group.consumer.assignment.interval.ms",
                unit: Unit::Same,
            }]),
        "The minimum time between two assignments of the group.",
    ),
    row(
        key("consumer.heartbeat.interval.ms", "5000")
            .at_least(1)
            .synonyms(&[Synonym { name: "group.consumer.heartbeat.interval.ms", unit: Unit::Same }]),
        "The heartbeat interval of the group's members.",
    ),
    row(
        key("consumer.session.timeout.ms", "45000")
            .at_least(1)
            .synonyms(&[Synonym { name: "group.consumer.session.timeout.ms", unit: Unit::Same }]),
        "The session timeout of the group's members.",
    ),
    key(DEAD_LETTER_CONTENT, "false").typed(
        ConfigType::Boolean,
        "Whether a dead letter has the key, the value and the headers of its record.",
    ),
    key(DEAD_LETTER_TOPIC, "").bound(Bound::TopicName).typed(
        ConfigType::String,
        "The topic that receives a dead letter for each record that a share group sets aside.",
    ),
    row(
        key("share.assignment.interval.ms", "1000")
            .at_least(0)
            .synonyms(&[Synonym { name: "group.share.assignment.interval.ms", unit: Unit::Same }]),
        "The minimum time between two assignments of a share group.",
    ),
    key("share.auto.offset.reset", "latest").bound(Bound::OffsetReset).typed(
        ConfigType::String,
        "Where a share group begins in the partitions that a topic had when the group subscribed to it.",
    ),
    key("share.deliver.at", "false").typed(
        ConfigType::Boolean,
        "Whether the header deliver-at (a date, or ms since 1970) delays a record. Not a Kafka \
         setting.",
    ),
    row(
        key("share.delivery.count.limit", "5")
            .between(1, 1000)
            .synonyms(&[Synonym { name: "group.share.delivery.count.limit", unit: Unit::Same }]),
        "The maximum number of delivery attempts before a record is set aside.",
    ),
    row(
        key("share.heartbeat.interval.ms", "5000")
            .at_least(1)
            .synonyms(&[Synonym { name: "group.share.heartbeat.interval.ms", unit: Unit::Same }]),
        "The heartbeat interval of the members of a share group.",
    ),
    key(ISOLATION_LEVEL, "read_committed")
        .bound(Bound::OneOf(&["read_committed", "read_uncommitted"]))
        .typed(
            ConfigType::String,
            "Whether records of open and aborted transactions are delivered. Kafka's default is \
             read_uncommitted.",
        ),
    key("share.order", "none").bound(Bound::OneOf(&["none", "key"])).typed(
        ConfigType::String,
        "Whether records with the same key are delivered one after the other. Not a Kafka setting.",
    ),
    row(
        key("share.partition.max.record.locks", "2000")
            .between(1, 100_000)
            .synonyms(&[Synonym {
                name: "group.share.partition.max.record.locks",
                unit: Unit::Same,
            }]),
        "The maximum number of records of a partition that consumers hold at a time.",
    ),
    row(
        key("share.record.lock.duration.ms", "30000")
            .between(1000, 3_600_000)
            .synonyms(&[Synonym { name: "group.share.record.lock.duration.ms", unit: Unit::Same }]),
        "How long a consumer may hold a record.",
    ),
    key("share.renew.acknowledge.enable", "true").typed(
        ConfigType::Boolean,
        "Whether a consumer may renew the lock of a record.",
    ),
    row(
        key("share.retry.delay.max.ms", "600000").at_least(0),
        "The maximum delay before a record is delivered again. Not a Kafka setting.",
    ),
    row(
        key("share.retry.delay.ms", "0").at_least(0),
        "The delay before a record is delivered again, doubled with each delivery. Not a Kafka \
         setting.",
    ),
    row(
        key("share.session.timeout.ms", "45000")
            .at_least(1)
            .synonyms(&[Synonym { name: "group.share.session.timeout.ms", unit: Unit::Same }]),
        "The session timeout of the members of a share group.",
    ),
    key("streams.acceptable.recovery.lag", "10000")
        .at_least(0)
        .internal()
        .no_effect(NO_WARMUP)
        .since(V6)
        .typed(ConfigType::Long, "The lag at which a warm-up task has caught up."),
    key("streams.assignment.interval.ms", "1000")
        .at_least(0)
        .since(V6)
        .synonyms(&[same("group.streams.assignment.interval.ms")])
        .typed(ConfigType::Int, "The minimum time between two assignments of a streams group."),
    key("streams.assignor.name", "sticky")
        .bound(Bound::OneOf(&["sticky"]))
        .since(V6)
        .typed(ConfigType::String, "The assignor of a streams group."),
    key("streams.assignor.offload.enable", "true")
        .internal()
        .no_effect(INLINE)
        .since(V6)
        .typed(ConfigType::Boolean, "Whether another thread computes the assignments of tasks."),
    key("streams.heartbeat.interval.ms", "5000")
        .at_least(1)
        .since(V6)
        .synonyms(&[same("group.streams.heartbeat.interval.ms")])
        .typed(ConfigType::Int, "The heartbeat interval of the members of a streams group."),
    key("streams.initial.rebalance.delay.ms", "3000")
        .at_least(0)
        .since(V6)
        .synonyms(&[same("group.streams.initial.rebalance.delay.ms")])
        .typed(
            ConfigType::Int,
            "How long an empty streams group waits for more members before it assigns tasks.",
        ),
    key("streams.num.standby.replicas", "0")
        .at_least(0)
        .since(V6)
        .synonyms(&[same("group.streams.num.standby.replicas")])
        .typed(ConfigType::Int, "The number of standbys of each stateful task of a streams group."),
    key("streams.num.warmup.replicas", "2")
        .at_least(0)
        .internal()
        .no_effect(NO_WARMUP)
        .since(V6)
        .typed(ConfigType::Int, "The maximum number of warm-up tasks of a streams group."),
    key("streams.rack.aware.assignment.tags", "")
        .no_effect(NO_TAGS)
        .since(V6)
        .synonyms(&[same("group.streams.rack.aware.assignment.tags")])
        .typed(ConfigType::List, "The client tags over which standbys are spread."),
    key("streams.session.timeout.ms", "45000")
        .at_least(1)
        .since(V6)
        .synonyms(&[same("group.streams.session.timeout.ms")])
        .typed(ConfigType::Int, "The session timeout of the members of a streams group."),
    key("streams.task.offset.interval.ms", "60000")
        .at_least(1)
        .internal()
        .since(V6)
        .synonyms(&[same("group.streams.task.offset.interval.ms")])
        .typed(
            ConfigType::Int,
            "How often the members of a streams group report the offsets of their local state.",
        ),
    key(PAUSED, "false").typed(
        ConfigType::Boolean,
        "Whether the pipeline with the group's name is paused, on all nodes.",
    ),
    key(DEAD_LETTER_OWNER, "").internal().typed(
        ConfigType::String,
        "The user with whose permissions records are copied to the dead letter topic.",
    ),
];

/// The keys of a subscription to client metrics.
pub static CLIENT_METRICS_KEYS: &[ConfigKey] = &[
    row(
        key("interval.ms", "300000").between(100, 3_600_000),
        "How often clients push their metrics.",
    ),
    key("match", "").typed(
        ConfigType::List,
        "The clients that push metrics: attribute=pattern, or empty for all.",
    ),
    key("metrics", "").typed(
        ConfigType::List,
        "The metrics to push: prefixes of their names, or empty for none.",
    ),
];

impl ResourceKind {
    /// The code on the wire (`ConfigResource.Type`).
    pub fn code(self) -> i8 {
        match self {
            Self::ClientMetrics => 16,
            Self::Group => 32,
        }
    }

    /// The table of its keys.
    pub fn keys(self) -> &'static [ConfigKey] {
        match self {
            Self::ClientMetrics => CLIENT_METRICS_KEYS,
            Self::Group => GROUP_KEYS,
        }
    }

    /// The row of one of its keys.
    pub fn key(self, name: &str) -> Option<&'static ConfigKey> {
        self.keys().iter().find(|key| key.name == name && key.is_supported())
    }

    /// Checks the configuration of a resource, and converts it to the form in which it is stored.
    pub fn normalize(
        self,
        entries: &Overrides,
        broker: &BrokerConfig,
    ) -> Result<Overrides, ConfigError> {
        let known = |name: &str| {
            let unknown = || ConfigError::Unknown { scope: self.scope(), name: name.to_owned() };
            self.key(name).ok_or_else(unknown)
        };
        for name in entries.keys() {
            known(name)?;
        }
        let mut normal = Overrides::new();
        for (name, value) in entries {
            normal.insert(name.clone(), known(name)?.normalize(value)?);
        }
        if self == Self::Group {
            check_group(&normal, broker)?;
            if normal.get(DEAD_LETTER_TOPIC).is_none_or(String::is_empty) {
                normal.remove(DEAD_LETTER_OWNER);
            }
        }
        Ok(normal)
    }

    fn scope(self) -> &'static str {
        match self {
            Self::ClientMetrics => "client metrics",
            Self::Group => "group",
        }
    }
}

/// Checks that a group stays within the limits of the broker (`GroupConfig.validateValues`).
fn check_group(group: &Overrides, broker: &BrokerConfig) -> Result<(), ConfigError> {
    if group.get(DEAD_LETTER_TOPIC).is_some_and(|topic| topic.starts_with("__")) {
        return Err(ConfigError::Unsupported {
            name: DEAD_LETTER_TOPIC,
            reason: "errors.deadletterqueue.topic.name: DLQ topic name must not start with '__'",
        });
    }
    let intervals = [
        broker.group_consumer_min_heartbeat_interval_ms,
        broker.group_consumer_max_heartbeat_interval_ms,
    ];
    let timeouts = [
        broker.group_consumer_min_session_timeout_ms,
        broker.group_consumer_max_session_timeout_ms,
    ];
    for (name, [min, max]) in [
        ("consumer.heartbeat.interval.ms", intervals),
        ("consumer.session.timeout.ms", timeouts),
        ("share.heartbeat.interval.ms", intervals),
        ("share.session.timeout.ms", timeouts),
        (
            "streams.heartbeat.interval.ms",
            [
                broker.group_streams_min_heartbeat_interval_ms,
                broker.group_streams_max_heartbeat_interval_ms,
            ],
        ),
        ("streams.num.standby.replicas", [0, broker.group_streams_max_standby_replicas]),
        (
            "streams.session.timeout.ms",
            [
                broker.group_streams_min_session_timeout_ms,
                broker.group_streams_max_session_timeout_ms,
            ],
        ),
    ] {
        let Some(value) = group.get(name) else { continue };
        let Ok(number) = value.parse::<i32>() else { continue };
        let rule = match number {
            low if low < min => format!("Value must be at least {min}"),
            high if high > max => format!("Value must be no more than {max}"),
            _ => continue,
        };
        return Err(ConfigError::Value { name, value: value.clone(), rule });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::NodeId;

    use super::*;
    use crate::config::broker::{ClusterFlags, Flags, broker_key};
    use crate::config::settings::Settings;

    fn broker() -> BrokerConfig {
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
        BrokerConfig::new(flags, Settings::default()).unwrap()
    }

    #[test]
    fn tables_are_documented_and_match_broker_defaults() {
        for kind in [ResourceKind::Group, ResourceKind::ClientMetrics] {
            for key in kind.keys() {
                assert!(key.doc.len() > 20 && key.doc.ends_with('.'), "{}", key.name);
                let default = key.default.unwrap();
                assert_eq!(key.normalize(default).as_deref(), Ok(default), "{}", key.name);
                for synonym in key.synonyms {
                    assert_eq!(broker_key(synonym.name).unwrap().default, key.default);
                }
            }
        }
    }

    #[test]
    fn values_are_checked_against_table_and_broker() {
        let check = |kind: ResourceKind, name: &str, value: &str| {
            let entries = [(name.to_owned(), value.to_owned())].into();
            kind.normalize(&entries, &broker()).map_err(|error| error.to_string())
        };
        let group = |name, value| check(ResourceKind::Group, name, value);
        assert!(group("consumer.session.timeout.ms", "50000").is_ok());
        assert!(group("consumer.session.timeout.ms", "1").unwrap_err().contains("at least 45000"));
        assert!(group("consumer.heartbeat.interval.ms", "60000").unwrap_err().contains("15000"));
        assert!(group("streams.num.standby.replicas", "3").unwrap_err().contains("no more than 2"));
        assert_eq!(group("x", "1").unwrap_err(), "Unknown group config name: x");
        assert!(group(DEAD_LETTER_TOPIC, "dlq.jobs").is_ok());
        assert!(group(DEAD_LETTER_TOPIC, "__x").unwrap_err().contains("must not start with '__'"));
        assert_eq!(group(DEAD_LETTER_OWNER, "User:a"), Ok(Overrides::new()), "there is no topic");
        let metrics = |name, value| check(ResourceKind::ClientMetrics, name, value);
        assert!(metrics("interval.ms", "99").unwrap_err().contains("at least 100"));
        assert!(metrics("metrics", "org.apache.").is_ok());
    }
}
