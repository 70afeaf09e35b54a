//! The group settings of a broker's configuration.

use vltava_metadata::MetadataImage;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::resource::ResourceKind;

use super::assignor::Assignor;
use super::kind::Kind;

/// How long the JoinGroup of a new member may wait before the member is removed
/// (`GroupMetadataManager.CLASSIC_GROUP_NEW_MEMBER_JOIN_TIMEOUT_MS`). A disconnect goes unnoticed while a
/// request is parked, so a client that keeps retrying would fill the group with dead members.
pub const NEW_MEMBER_JOIN_TIMEOUT_MS: i64 = 5 * 60 * 1000;

/// The maximum number of pending members of one group: those that were given an id and have not joined with
/// it yet. Kafka has no such limit, so one client could fill the coordinator's memory.
pub const PENDING_MEMBERS_MAX: usize = 10_000;

/// Limits and timeouts of groups, under Kafka's names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// `group.min.session.timeout.ms`.
    pub min_session_timeout_ms: i32,
    /// `group.max.session.timeout.ms`.
    pub max_session_timeout_ms: i32,
    /// `group.initial.rebalance.delay.ms`.
    pub initial_rebalance_delay_ms: i32,
    /// `group.max.size`, in members.
    pub max_size: usize,
    /// `offset.metadata.max.bytes`.
    pub offset_metadata_bytes_max: usize,
    /// `offsets.retention.minutes`, in milliseconds.
    pub offsets_retention_ms: i64,
    /// `offsets.retention.check.interval.ms`.
    pub offsets_retention_check_interval_ms: i64,
    /// `group.consumer.max.size`, in members.
    pub consumer_max_size: usize,
    /// `group.consumer.assignors`. The first one is the default.
    pub assignors: Vec<Assignor>,
    /// `group.consumer.migration.policy`.
    pub migration: Migration,
    /// The settings of consumer groups that have none of their own.
    pub consumer: ModernSettings,
    /// `group.share.max.size`, in members.
    pub share_max_size: usize,
    /// The settings of share groups that have none of their own.
    pub share: ModernSettings,
    /// `group.streams.max.size`, in members.
    pub streams_max_size: usize,
    /// The settings of streams groups that have none of their own.
    pub streams: ModernSettings,
    pub tasks: TaskSettings,
}

/// Which way a group may change its protocol while it has members (`ConsumerGroupMigrationPolicy`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Migration {
    Disabled,
    Downgrade,
    Upgrade,
    Bidirectional,
}

impl Migration {
    fn by_name(name: &str) -> Self {
        match name {
            "disabled" => Self::Disabled,
            "downgrade" => Self::Downgrade,
            "upgrade" => Self::Upgrade,
            _ => Self::Bidirectional,
        }
    }
}

/// The settings of one modern group, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModernSettings {
    pub session_timeout_ms: i32,
    pub heartbeat_interval_ms: i32,
    /// The shortest time between two assignments.
    pub assignment_interval_ms: i32,
}

/// The settings that only a streams group has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskSettings {
    pub initial_rebalance_delay_ms: i32,
    pub standby_replicas: i32,
    pub offset_interval_ms: i32,
}

impl GroupConfig {
    /// The settings of a modern group: its own, or those of the broker.
    pub fn of_group(&self, metadata: &MetadataImage, group: &str, kind: Kind) -> ModernSettings {
        let defaults = match kind {
            Kind::Consumer => self.consumer,
            Kind::Share => self.share,
            Kind::Streams => self.streams,
        };
        let setting = settings_of(metadata, group, kind);
        ModernSettings {
            session_timeout_ms: setting("session.timeout.ms", defaults.session_timeout_ms),
            heartbeat_interval_ms: setting("heartbeat.interval.ms", defaults.heartbeat_interval_ms),
            assignment_interval_ms: setting(
                "assignment.interval.ms",
                defaults.assignment_interval_ms,
            ),
        }
    }

    /// The further settings of a streams group.
    pub(crate) fn tasks_of(&self, metadata: &MetadataImage, group: &str) -> TaskSettings {
        let setting = settings_of(metadata, group, Kind::Streams);
        let defaults = self.tasks;
        TaskSettings {
            initial_rebalance_delay_ms: setting(
                "initial.rebalance.delay.ms",
                defaults.initial_rebalance_delay_ms,
            ),
            standby_replicas: setting("num.standby.replicas", defaults.standby_replicas),
            offset_interval_ms: setting("task.offset.interval.ms", defaults.offset_interval_ms),
        }
    }
}

/// Returns a function that looks up a setting of the group, or else of the cluster, or else takes a default.
fn settings_of(metadata: &MetadataImage, group: &str, kind: Kind) -> impl Fn(&str, i32) -> i32 {
    let own = metadata.resource_configs.get(&(ResourceKind::Group, group.to_owned()));
    move |name: &str, default: i32| {
        if own.is_none() && metadata.cluster_config.is_empty() {
            return default;
        }
        let name = format!("{}.{name}", kind.name());
        let value = own.and_then(|own| own.get(&name));
        let value = value.or_else(|| metadata.cluster_config.get(&format!("group.{name}")));
        value.and_then(|value| value.parse().ok()).unwrap_or(default)
    }
}

impl From<&BrokerConfig> for GroupConfig {
    fn from(config: &BrokerConfig) -> Self {
        Self {
            min_session_timeout_ms: config.group_min_session_timeout_ms,
            max_session_timeout_ms: config.group_max_session_timeout_ms,
            initial_rebalance_delay_ms: config.group_initial_rebalance_delay_ms.max(0),
            max_size: config.group_max_size.unsigned_abs() as usize,
            offset_metadata_bytes_max: usize::try_from(config.offset_metadata_max_bytes)
                .unwrap_or(0),
            offsets_retention_ms: i64::from(config.offsets_retention_minutes) * 60_000,
            offsets_retention_check_interval_ms: config.offsets_retention_check_interval_ms,
            consumer_max_size: config.group_consumer_max_size.unsigned_abs() as usize,
            assignors: {
                let names = config.group_consumer_assignors.iter();
                let known: Vec<_> = names.filter_map(|name| Assignor::by_name(name)).collect();
                if known.is_empty() { Assignor::ALL.to_vec() } else { known }
            },
            migration: Migration::by_name(&config.group_consumer_migration_policy),
            consumer: ModernSettings {
                session_timeout_ms: config.group_consumer_session_timeout_ms,
                heartbeat_interval_ms: config.group_consumer_heartbeat_interval_ms,
                assignment_interval_ms: config.group_consumer_assignment_interval_ms,
            },
            share_max_size: config.group_share_max_size.unsigned_abs() as usize,
            share: ModernSettings {
                session_timeout_ms: config.group_share_session_timeout_ms,
                heartbeat_interval_ms: config.group_share_heartbeat_interval_ms,
                assignment_interval_ms: config.group_share_assignment_interval_ms,
            },
            streams_max_size: config.group_streams_max_size.unsigned_abs() as usize,
            streams: ModernSettings {
                session_timeout_ms: config.group_streams_session_timeout_ms,
                heartbeat_interval_ms: config.group_streams_heartbeat_interval_ms,
                assignment_interval_ms: config.group_streams_assignment_interval_ms,
            },
            tasks: TaskSettings {
                initial_rebalance_delay_ms: config.group_streams_initial_rebalance_delay_ms,
                standby_replicas: config.group_streams_num_standby_replicas,
                offset_interval_ms: config.group_streams_task_offset_interval_ms,
            },
        }
    }
}

impl Default for GroupConfig {
    /// Kafka's defaults.
    fn default() -> Self {
        let modern = ModernSettings {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 1_000,
        };
        Self {
            min_session_timeout_ms: 6_000,
            max_session_timeout_ms: 1_800_000,
            initial_rebalance_delay_ms: 3_000,
            max_size: i32::MAX as usize,
            offset_metadata_bytes_max: 4096,
            offsets_retention_ms: 7 * 24 * 60 * 60 * 1000,
            offsets_retention_check_interval_ms: 600_000,
            consumer_max_size: i32::MAX as usize,
            assignors: Assignor::ALL.to_vec(),
            migration: Migration::Bidirectional,
            consumer: modern,
            share_max_size: 200,
            share: modern,
            streams_max_size: i32::MAX as usize,
            streams: modern,
            tasks: TaskSettings {
                initial_rebalance_delay_ms: 3_000,
                standby_replicas: 0,
                offset_interval_ms: 60_000,
            },
        }
    }
}
