//! Creates a [`BrokerConfig`], and checks its values against each other.

use std::collections::BTreeSet;

use vltava_protocol::ids::NodeId;

use super::flags::add_flags;
use super::{BROKER_KEYS, BrokerConfig, Flags};
use crate::config::key::{ConfigError, ConfigKey};
use crate::config::maxima::Maxima;
use crate::config::mute::Mute;
use crate::config::settings::Settings;

/// Pairs of keys. The first value must not be greater than the second one (`KafkaConfig.validateValues`).
const ORDERED: [(&str, &str); 11] = [
    ("log.cleaner.min.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms"),
    ("group.min.session.timeout.ms", "group.max.session.timeout.ms"),
    ("group.consumer.min.session.timeout.ms", "group.consumer.session.timeout.ms"),
    ("group.consumer.session.timeout.ms", "group.consumer.max.session.timeout.ms"),
    ("group.consumer.min.heartbeat.interval.ms", "group.consumer.heartbeat.interval.ms"),
    ("group.consumer.heartbeat.interval.ms", "group.consumer.max.heartbeat.interval.ms"),
    ("group.streams.min.session.timeout.ms", "group.streams.session.timeout.ms"),
    ("group.streams.session.timeout.ms", "group.streams.max.session.timeout.ms"),
    ("group.streams.min.heartbeat.interval.ms", "group.streams.heartbeat.interval.ms"),
    ("group.streams.heartbeat.interval.ms", "group.streams.max.heartbeat.interval.ms"),
    ("group.streams.num.standby.replicas", "group.streams.max.standby.replicas"),
];

impl BrokerConfig {
    /// Creates the configuration at the start.
    pub fn new(flags: Flags, mut settings: Settings) -> Result<Self, ConfigError> {
        add_flags(&mut settings, &flags);
        let lookup_from = settings.clone();
        let config = Self::checked(flags, settings, |key| {
            lookup_from.get(key.name).or(key.default).map(str::to_owned)
        })?;
        config.listeners()?;
        config.http_client_auth()?;
        config.postgres_client_auth()?;
        config.proxied_console()?;
        config.store()?;
        config.super_user_names()?;
        config.worker_allow_list()?;
        Ok(config)
    }

    /// The nodes that must hold no partitions.
    pub fn drained_nodes(&self) -> BTreeSet<NodeId> {
        self.cluster_drain_nodes.iter().filter_map(|id| id.parse().ok()).map(NodeId).collect()
    }

    /// The entries of `findings.mutes`, including those that have ended.
    pub fn mutes(&self) -> Vec<Mute> {
        self.findings_mutes.iter().filter_map(|entry| entry.parse().ok()).collect()
    }

    /// Checks the values against each other.
    pub(in crate::config) fn checked(
        flags: Flags,
        settings: Settings,
        lookup: impl Fn(&'static ConfigKey) -> Option<String>,
    ) -> Result<Self, ConfigError> {
        let number = |name: &str| -> i64 {
            // Unlike `broker_key`, this also finds the keys of newer cluster versions.
            let key = BROKER_KEYS.iter().find(|key| key.name == name);
            let text = key.and_then(&lookup).expect("it has a row and a default");
            text.parse().expect("it is a number")
        };
        for (name, other) in ORDERED {
            let (value, other_value) = (number(name), number(other));
            if value > other_value {
                let (value, other_value) = (value.to_string(), other_value.to_string());
                return Err(ConfigError::Conflict {
                    scope: "broker",
                    name,
                    value,
                    other,
                    other_value,
                });
            }
        }
        let config = Self::read(flags, settings, lookup);
        // Only the overrides can be invalid, so the memory does not matter.
        Maxima::of(&config, 0)?;
        Ok(config)
    }

    /// Rejects limits that let nobody connect. As dynamic settings, nobody could change them again.
    pub(crate) fn check_reachable(&self) -> Result<(), ConfigError> {
        let name = if self.max_connections == 0 {
            "max.connections"
        } else if self.max_connections_per_ip == 0
            && !self.max_connections_per_ip_overrides.admits_any()
        {
            "max.connections.per.ip"
        } else {
            return Ok(());
        };
        let rule = "no client could connect, not even to change it again".to_owned();
        Err(ConfigError::Value { name, value: "0".to_owned(), rule })
    }

    /// The names in `super.users`, which are separated by semicolons.
    pub fn super_user_names(&self) -> Result<BTreeSet<String>, ConfigError> {
        let users = self.super_users.split(';').map(str::trim).filter(|user| !user.is_empty());
        let name = |user: &str| {
            let name = user.strip_prefix("User:").filter(|name| !name.is_empty());
            name.map(str::to_owned).ok_or_else(|| ConfigError::Value {
                name: "super.users",
                value: user.to_owned(),
                rule: "expected User:NAME".to_owned(),
            })
        };
        users.map(name).collect()
    }
}

/// The row of a broker's key.
pub fn broker_key(name: &str) -> Option<&'static ConfigKey> {
    let at = BROKER_KEYS.binary_search_by(|key| key.name.cmp(name)).ok()?;
    Some(&BROKER_KEYS[at]).filter(|key| key.is_supported())
}
