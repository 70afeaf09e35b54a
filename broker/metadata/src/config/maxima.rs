//! The limits that keep one user from taking a whole node, and their values in a configuration.

use std::collections::BTreeMap;

use super::{BrokerConfig, ConfigError};

/// The beginning of the keys that `user.max.overrides` can change.
pub const USER_PREFIX: &str = "user.max.";
/// The key with the values for single users.
pub const OVERRIDES: &str = "user.max.overrides";
/// From this `memory.bytes` on, the limits have their full defaults.
pub const FULL_MEMORY_BYTES: usize = 2 << 30;
/// A node keeps one producer for this many bytes of `memory.bytes`, before it expires some early. The
/// structures of a producer take 130 to 350 bytes.
pub const PRODUCER_MEMORY_BYTES: usize = 1 << 10;
/// On a small node, a user may send one idempotency key in ten minutes for this many bytes. A key takes 170
/// bytes. With the burst and the delay of their removal, a user can have three times that number.
const MEMORY_PER_KEY: usize = 2 << 10;

macro_rules! limits {
    ($config:ident, $memory:ident; $($name:ident: $setting:literal, $unit:literal, $value:expr;)*) => {
        /// Something that clients can have too much of. The table of broker keys describes each.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Limit {
            $($name,)*
        }

        impl Limit {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The key that sets it. The limits on requests and audit events have only a name.
            pub fn setting(self) -> &'static str {
                match self {
                    $(Self::$name => $setting,)*
                }
            }

            /// What it counts, in the plural.
            pub fn unit(self) -> &'static str {
                match self {
                    $(Self::$name => $unit,)*
                }
            }

            fn value_in(self, $config: &BrokerConfig, $memory: usize) -> i64 {
                match self {
                    $(Self::$name => $value.into(),)*
                }
            }
        }
    };
}

limits! {
    config, memory;
    ConfigBytes: "user.max.config.bytes", "bytes of settings", config.user_max_config_bytes;
    Connections: "user.max.connections", "connections",
        config.user_max_connections.unwrap_or(default_connections(memory));
    GroupBytes: "user.max.group.bytes", "bytes in groups",
        config.user_max_group_bytes.unwrap_or(scaled(96 << 20, memory));
    Groups: "user.max.groups", "groups", config.user_max_groups;
    NameBytes: "user.max.name.bytes", "bytes in a name", config.user_max_name_bytes;
    Partitions: "user.max.partitions", "partitions",
        config.user_max_partitions.unwrap_or(scaled(5_000, memory).max(1_250));
    PipelineBytes: "user.max.pipeline.bytes", "bytes of SQL pipelines",
        config.user_max_pipeline_bytes.unwrap_or(scaled(2 << 20, memory));
    Pipelines: "user.max.pipelines", "SQL pipelines",
        config.user_max_pipelines.unwrap_or(scaled(500, memory));
    Producers: "user.max.producers", "producers in partitions",
        config.user_max_producers.unwrap_or(default_producers(memory));
    SchemaBytes: "user.max.schema.bytes", "bytes in the schema registry",
        config.user_max_schema_bytes.unwrap_or(scaled(64 << 20, memory));
    SharePartitions: "user.max.share.partitions", "partitions in share sessions",
        config.user_max_share_partitions.unwrap_or(scaled(200_000, memory));
    ShareSessions: "user.max.share.sessions", "share sessions", config.user_max_share_sessions;
    TransactionPartitions: "user.max.transaction.partitions", "partitions in transactions",
        config.user_max_transaction_partitions.unwrap_or(scaled(200_000, memory));
    TransactionalIds: "user.max.transactional.ids", "transactional ids",
        config.user_max_transactional_ids.unwrap_or(scaled(100_000, memory));
    ClusterPartitions: "max.partitions", "partitions in the cluster", config.max_partitions;
    ListenerConnections: "max.connections", "connections to a listener", config.max_connections;
    BytesOfGroup: "group.max.bytes", "bytes in the members of a group", config.group_max_bytes;
    BytesOfMember: "group.member.max.bytes", "bytes in a member of a group",
        config.group_member_max_bytes;
    NodeShareSessions: "group.share.max.share.sessions", "share sessions on a node",
        config.group_share_max_share_sessions;
    FetchSessions: "max.incremental.fetch.session.cache.slots", "fetch sessions",
        config.max_incremental_fetch_session_cache_slots;
    HttpRequests: "http.requests", "concurrent HTTP requests of one kind", i64::MAX;
    IdempotencyKeys: "http.idempotency.keys", "batches with an idempotency key in ten minutes",
        idempotency_keys(memory);
    RequestBacklog: "request.backlog", "bytes of waiting requests and unsent responses", i64::MAX;
    AuditRate: "audit.rate", "bytes of audit events in an interval", i64::MAX;
    AuditBacklog: "audit.backlog", "bytes of unwritten audit events", i64::MAX;
}

/// The value of each limit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Maxima {
    /// In the order of [`Limit::ALL`].
    defaults: Vec<usize>,
    overrides: BTreeMap<String, BTreeMap<Limit, usize>>,
}

impl Maxima {
    /// `memory_bytes` is the effective value of `memory.bytes`. Errors: `user.max.overrides` is malformed.
    pub fn of(config: &BrokerConfig, memory_bytes: usize) -> Result<Self, ConfigError> {
        let value = |limit: &Limit| {
            usize::try_from(limit.value_in(config, memory_bytes)).unwrap_or(usize::MAX)
        };
        let overrides = parse_overrides(&config.user_max_overrides)?;
        Ok(Self { defaults: Limit::ALL.iter().map(value).collect(), overrides })
    }

    /// Values that nobody reaches.
    pub fn unlimited() -> Self {
        Self { defaults: vec![usize::MAX; Limit::ALL.len()], overrides: BTreeMap::new() }
    }

    /// The same values, but for one limit.
    #[must_use]
    pub fn with(mut self, limit: Limit, max: usize) -> Self {
        self.defaults[limit as usize] = max;
        self
    }

    /// The value of a limit for a user.
    pub fn get(&self, limit: Limit, user: &str) -> usize {
        let own = self.overrides.get(user).and_then(|own| own.get(&limit));
        own.copied().unwrap_or(self.defaults[limit as usize])
    }
}

/// The default of `user.max.connections`. Each connection can have an incomplete request and buffers of TLS.
fn default_connections(memory_bytes: usize) -> i64 {
    if memory_bytes >= FULL_MEMORY_BYTES { 10_000 } else { scaled(4_000, memory_bytes) }
}

/// The default of a limit on a node with this `memory.bytes`, if it is `full` on a large node.
pub fn scaled(full: i64, memory_bytes: usize) -> i64 {
    if memory_bytes >= FULL_MEMORY_BYTES {
        full
    } else if memory_bytes >= FULL_MEMORY_BYTES / 2 {
        full / 2
    } else {
        full / 8
    }
}

/// How many producers a node accepts, if it expires some early above `max`.
pub fn with_producer_margin(max: usize) -> usize {
    max + max / 4
}

/// All that the node accepts: a lower default would reject producers although idle ones could expire.
fn default_producers(memory_bytes: usize) -> i64 {
    with_producer_margin(memory_bytes / PRODUCER_MEMORY_BYTES) as i64
}

/// The default of `user.max.producers` before cluster version 7, which is that of release 1.1. No other limit
/// protects the nodes then, and a node that is rolled back must load all producers.
pub(crate) fn producers_without_early_expiry(memory_bytes: usize) -> usize {
    const MEMORY_PER_PRODUCER: usize = 4 << 10;
    let full = memory_bytes.max(FULL_MEMORY_BYTES) / MEMORY_PER_PRODUCER;
    scaled(full as i64, memory_bytes) as usize
}

/// No setting can raise this limit, so large nodes do not have it.
fn idempotency_keys(memory_bytes: usize) -> i64 {
    if memory_bytes >= FULL_MEMORY_BYTES {
        i64::MAX
    } else {
        (memory_bytes / MEMORY_PER_KEY) as i64
    }
}

/// Reads `USER:KEY=VALUE;…` from the right, since the name of a certificate has `=` and may have `:`.
fn parse_overrides(text: &str) -> Result<BTreeMap<String, BTreeMap<Limit, usize>>, ConfigError> {
    let short = |limit: &Limit| limit.setting().strip_prefix(USER_PREFIX);
    let mut overrides: BTreeMap<String, BTreeMap<Limit, usize>> = BTreeMap::new();
    for entry in text.split(';').map(str::trim).filter(|entry| !entry.is_empty()) {
        let parsed = entry.rsplit_once('=').and_then(|(rest, value)| {
            let (user, key) = rest.rsplit_once(':')?;
            let limit = Limit::ALL.iter().find(|limit| short(limit) == Some(key))?;
            let user = user.strip_prefix("User:").unwrap_or(user);
            (!user.is_empty()).then_some((user, *limit, value.parse().ok()?))
        });
        let Some((user, limit, value)) = parsed else {
            let keys: Vec<_> = Limit::ALL.iter().filter_map(short).collect();
            let rule = format!("expected USER:KEY=NUMBER with one of the keys {}", keys.join(", "));
            return Err(ConfigError::Value { name: OVERRIDES, value: entry.to_owned(), rule });
        };
        overrides.entry(user.to_owned()).or_default().insert(limit, value);
    }
    Ok(overrides)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use vltava_protocol::ids::Timestamp;

    use super::*;
    use crate::config::broker::broker_key;
    use crate::config::broker::tests::flags;
    use crate::config::settings::Settings;
    use crate::limits::UserLimits;
    use crate::live_config::LiveConfig;
    use crate::records::MetadataRecord;
    use crate::{ClusterVersion, MetadataImage};

    #[test]
    fn small_node_has_lower_defaults_only_in_a_cluster_founded_with_version_6() {
        for (version, expected) in [(ClusterVersion::FIRST, 10_000), (ClusterVersion::V6, 500)] {
            let settings = Settings::collect(None, [], &[]).unwrap().settings;
            let config = LiveConfig::new(Arc::new(BrokerConfig::new(flags(), settings).unwrap()));
            let limits = UserLimits::following(&config, 512 << 20, || Timestamp(0));
            let before = MetadataImage::default();
            let mut image = before.clone();
            image.apply(image.applied, MetadataRecord::Version { version }).unwrap();
            config.follow(&before, &image);
            assert_eq!(limits.max(Limit::Connections, "shop"), expected);
        }
    }

    #[test]
    fn default_of_producers_rises_only_with_cluster_version_7() {
        let set = ["user.max.producers=9".to_owned()];
        for (sets, expected) in [(&[][..], [65_536, 655_360]), (&set[..], [9, 9])] {
            let settings = Settings::collect(None, [], sets).unwrap().settings;
            let config = LiveConfig::new(Arc::new(BrokerConfig::new(flags(), settings).unwrap()));
            let limits = UserLimits::following(&config, 512 << 20, || Timestamp(0));
            let mut image = MetadataImage::default();
            let maxima = [ClusterVersion::V6, ClusterVersion::V7].map(|version| {
                let before = image.clone();
                image.apply(image.applied, MetadataRecord::Version { version }).unwrap();
                config.follow(&before, &image);
                limits.max(Limit::Producers, "shop")
            });
            assert_eq!(maxima, expected);
        }
    }

    #[test]
    fn small_node_lowers_only_the_limits_that_are_not_set() {
        let sets = ["user.max.transactional.ids=100000".to_owned()];
        let settings = Settings::collect(None, [], &sets).unwrap().settings;
        let config = BrokerConfig::new(flags(), settings).unwrap();
        let nodes =
            [512_usize, 1024, 2048, 8192].map(|mib| Maxima::of(&config, mib << 20).unwrap());
        let values = |limit| nodes.each_ref().map(|maxima| maxima.get(limit, "shop"));
        assert_eq!(values(Limit::Connections), [500, 2_000, 10_000, 10_000]);
        assert_eq!(values(Limit::GroupBytes), [12 << 20, 48 << 20, 96 << 20, 96 << 20]);
        assert_eq!(values(Limit::Partitions), [1_250, 2_500, 5_000, 5_000]);
        assert_eq!(values(Limit::Producers), [655_360, 1_310_720, 2_621_440, 10_485_760]);
        let unlimited = values(Limit::HttpRequests)[0];
        assert_eq!(values(Limit::IdempotencyKeys), [262_144, 524_288, unlimited, unlimited]);
        assert_eq!(values(Limit::TransactionalIds), [100_000; 4]);
    }

    #[test]
    fn every_limit_has_a_key() {
        let fixed = [
            Limit::HttpRequests,
            Limit::IdempotencyKeys,
            Limit::RequestBacklog,
            Limit::AuditRate,
            Limit::AuditBacklog,
        ];
        for limit in Limit::ALL.iter().filter(|it| !fixed.contains(it)) {
            assert!(broker_key(limit.setting()).is_some(), "{limit:?}");
        }
    }

    #[test]
    fn override_applies_to_its_user_and_limit_only() {
        let text = "shop:connections=7; User:CN=a:b,O=c:group.bytes=0;";
        let overrides = parse_overrides(text).unwrap();
        let maxima = Maxima { overrides, ..Maxima::unlimited().with(Limit::Connections, 3) };
        assert_eq!(maxima.get(Limit::Connections, "shop"), 7);
        assert_eq!(maxima.get(Limit::Connections, "CN=a:b,O=c"), 3);
        assert_eq!(maxima.get(Limit::GroupBytes, "CN=a:b,O=c"), 0);
        assert_eq!(maxima.get(Limit::GroupBytes, "shop"), usize::MAX);
        for bad in ["shop", "groups=1", ":groups=1", "a:groups=-1", "a:max.partitions=1"] {
            assert!(parse_overrides(bad).is_err(), "{bad}");
        }
    }
}
