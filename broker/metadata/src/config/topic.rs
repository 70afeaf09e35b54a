//! A topic's configuration: the table of its keys, and the effective values.
//!
//! Names, types, defaults and bounds are those of Kafka 4.4 (`TopicConfig`, `LogConfig`). Only `durability`,
//! `backup.enable`, `placement.follows` and `vltava.*` are our own, and `confluent.*` are those of
//! Confluent's broker. The metadata contains the values that were set for a topic, as text. After each
//! change, the effective values are computed once and passed on as the plain fields of a [`TopicConfig`].

use vltava_protocol::record::batch::TimestampType;
use vltava_protocol::record::compression::{Codec, INFLATED_BYTES_MAX};
use vltava_protocol::record::validate::ValidationRules;
use vltava_storage::log::{Durability, LogConfig};

use super::key::{Bound, ConfigError, ConfigKey, Synonym, Unit, key, unset};
use super::layers::{Layers, Overrides};
use super::no_effect::{ALL_AT_ONCE, GROWS, NO_JITTER, NO_LAG, NO_THROTTLE, SYNCED, VOTES};
use super::settings::Settings;
use super::value::{CleanupPolicy, CompressionType, SchemaValidation, SubjectNameStrategy};
use crate::ClusterVersion;

/// Whether a topic accepts the dead letters of share groups (KIP-1191).
pub const DEAD_LETTERS_ENABLED: &str = "errors.deadletterqueue.group.enable";
/// The topic on whose nodes a topic keeps its partitions.
pub const PLACEMENT_FOLLOWS: &str = "placement.follows";
/// What the replicas of a topic index. Its only value is [`INDEX_KEY`].
pub const INDEX: &str = "vltava.index";
pub const INDEX_KEY: &str = "key";
/// The columns that make up the keys of a topic with an index, with commas between them.
pub const INDEX_COLUMNS: &str = "vltava.index.columns";
/// What the records of a topic mean to SQL. Its only value is [`ROWS_TABLE`].
pub const ROWS: &str = "vltava.rows";
pub const ROWS_TABLE: &str = "table";
/// The `CREATE TABLE` statement that declares a topic.
pub const TABLE: &str = "vltava.table";
/// Whether a topic keeps records in the object store.
pub const TIERED: &str = "remote.storage.enable";
/// The value of `local.retention.*` that stands for the total retention.
pub(crate) const LIKE_TOTAL: i64 = -2;

const CODECS: &[&str] = &["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"];
const VALIDATIONS: &[&str] = &["false", "true", "full"];
/// Confluent's classes, and their names without the package.
const STRATEGIES: &[&str] = &[
    "TopicNameStrategy",
    "RecordNameStrategy",
    "TopicRecordNameStrategy",
    "io.confluent.kafka.serializers.subject.TopicNameStrategy",
    "io.confluent.kafka.serializers.subject.RecordNameStrategy",
    "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy",
];

pub(super) const fn same(name: &'static str) -> Synonym {
    Synonym { name, unit: Unit::Same }
}

const RETENTION: &[Synonym] = &[
    same("log.retention.ms"),
    Synonym { name: "log.retention.minutes", unit: Unit::Minutes },
    Synonym { name: "log.retention.hours", unit: Unit::Hours },
];
const ROLL: &[Synonym] =
    &[same("log.roll.ms"), Synonym { name: "log.roll.hours", unit: Unit::Hours }];
const JITTER: &[Synonym] =
    &[same("log.roll.jitter.ms"), Synonym { name: "log.roll.jitter.hours", unit: Unit::Hours }];
const FLUSH: &[Synonym] = &[same("log.flush.interval.ms"), same("log.flush.scheduler.interval.ms")];

config_table! {
    /// The effective values for one topic, each under its own name.
    pub struct TopicConfig, table TOPIC_KEYS;

    plain {
        /// Whether the broker's `schema.registry` is `follow`, which opens `_schemas` to producers.
        follows_registry: bool,
    }

    /// Whether backups include the records of this topic. With false, the topic is restored empty. Internal
    /// topics are always included. Not a Kafka setting.
    backup_enable: bool = key("backup.enable", "true").since(ClusterVersion::V6);
    /// What happens to old segments: delete, compact, both, or nothing if empty.
    cleanup_policy: CleanupPolicy = key("cleanup.policy", "delete")
        .bound(Bound::Each(&["compact", "delete"]))
        .synonyms(&[same("log.cleanup.policy")]);
    /// The gzip compression level when compression.type is gzip; -1 is the codec's own default.
    compression_gzip_level: i32 = key("compression.gzip.level", "-1")
        .bound(Bound::GzipLevel)
        .synonyms(&[same("compression.gzip.level")]);
    /// The lz4 compression level when compression.type is lz4.
    compression_lz4_level: i32 = key("compression.lz4.level", "9")
        .between(1, 17)
        .synonyms(&[same("compression.lz4.level")]);
    /// How batches are stored: as the producer compressed them, or always with one codec.
    compression_type: CompressionType = key("compression.type", "producer")
        .bound(Bound::OneOf(CODECS))
        .later_words(&[("none", ClusterVersion::NEXT)])
        .synonyms(&[same("compression.type")]);
    /// The zstd compression level when compression.type is zstd.
    compression_zstd_level: i32 = key("compression.zstd.level", "3")
        .between(-131_072, 22)
        .synonyms(&[same("compression.zstd.level")]);
    /// Like confluent.value.schema.validation, for keys. Not a Kafka setting.
    confluent_key_schema_validation: SchemaValidation =
        key("confluent.key.schema.validation", "false").bound(Bound::OneOf(VALIDATIONS));
    /// Like confluent.value.subject.name.strategy, for keys. Not a Kafka setting.
    confluent_key_subject_name_strategy: SubjectNameStrategy =
        key("confluent.key.subject.name.strategy", "TopicNameStrategy")
            .bound(Bound::OneOf(STRATEGIES));
    /// With true, a value is rejected unless it names a schema that is registered under its subject. With
    /// full, it must also match that schema. Null is always accepted. Not a Kafka setting.
    confluent_value_schema_validation: SchemaValidation =
        key("confluent.value.schema.validation", "false").bound(Bound::OneOf(VALIDATIONS));
    /// The subject that validation expects: `TOPIC-value`, the name of the record's type, or `TOPIC-` and
    /// that name. Not a Kafka setting.
    confluent_value_subject_name_strategy: SubjectNameStrategy =
        key("confluent.value.subject.name.strategy", "TopicNameStrategy")
            .bound(Bound::OneOf(STRATEGIES));
    /// How long the cleaner keeps tombstones, after all replicas have compacted the records before them.
    delete_retention_ms: i64 = key("delete.retention.ms", "86400000")
        .at_least(0)
        .synonyms(&[same("log.cleaner.delete.retention.ms")]);
    /// When a record is acknowledged: once a majority of the replicas has it on disk (fsync) or in memory
    /// (page-cache). Not a Kafka setting.
    durability: Durability = key("durability", "fsync")
        .bound(Bound::OneOf(&["fsync", "page-cache"]))
        .synonyms(&[same("log.durability")]);
    /// Whether share groups may write dead letters to this topic.
    errors_deadletterqueue_group_enable: bool = key(DEAD_LETTERS_ENABLED, "false");
    /// How long files of deleted segments are kept.
    _: i64 = key("file.delete.delay.ms", "60000")
        .at_least(0)
        .synonyms(&[same("log.segment.delete.delay.ms")])
        .no_effect(ALL_AT_ONCE);
    /// The log is synced after this many records.
    _: i64 = key("flush.messages", "9223372036854775807")
        .at_least(1)
        .synonyms(&[same("log.flush.interval.messages")])
        .no_effect(SYNCED);
    /// The log is synced after this time.
    _: i64 = key("flush.ms", "9223372036854775807").at_least(0).synonyms(FLUSH).no_effect(SYNCED);
    /// Followers whose replication is throttled: partition:broker pairs, or * for all.
    _: Vec<String> = key("follower.replication.throttled.replicas", "")
        .bound(Bound::ThrottledReplicas)
        .no_effect(NO_THROTTLE);
    /// The distance between two index entries, in bytes of the log.
    index_interval_bytes: i32 = key("index.interval.bytes", "4096")
        .at_least(0)
        .synonyms(&[same("log.index.interval.bytes")]);
    /// Replaces max.message.bytes for producers. It exists so that tests can upgrade to a new key.
    internal_next_max_message_bytes: Option<i32> =
        unset("internal.next.max.message.bytes").at_least(0).internal().since(ClusterVersion::NEXT);
    /// The size at which a segment is closed, without the lower bound of segment.bytes. For tests.
    internal_segment_bytes: Option<i32> = unset("internal.segment.bytes").at_least(1).internal();
    /// Leaders whose replication is throttled: partition:broker pairs, or * for all.
    _: Vec<String> = key("leader.replication.throttled.replicas", "")
        .bound(Bound::ThrottledReplicas)
        .no_effect(NO_THROTTLE);
    /// The size of a tiered partition that stays on the local disks; -2 is the value of retention.bytes.
    local_retention_bytes: i64 = key("local.retention.bytes", "-2")
        .at_least(-2)
        .synonyms(&[same("log.local.retention.bytes")]);
    /// How long the records of a tiered topic stay on the local disks; -2 is the value of retention.ms.
    local_retention_ms: i64 =
        key("local.retention.ms", "-2").at_least(-2).synonyms(&[same("log.local.retention.ms")]);
    /// A record is compacted at the latest this long after its timestamp, even if nothing more is written.
    max_compaction_lag_ms: i64 = key("max.compaction.lag.ms", "9223372036854775807")
        .at_least(1)
        .synonyms(&[same("log.cleaner.max.compaction.lag.ms")]);
    /// The maximum size in bytes of one record in a compressed batch, decompressed. Only new records are
    /// checked.
    max_decompressed_message_bytes: i32 = key("max.decompressed.message.bytes", "2147483639")
        .between(1, 2_147_483_639)
        .synonyms(&[same("max.decompressed.message.bytes")]);
    /// The maximum size in bytes of a record batch, after compression.
    max_message_bytes: i32 = key("max.message.bytes", "1048588")
        .at_least(0)
        .synonyms(&[same("message.max.bytes")]);
    /// How far a record's timestamp may be ahead of the broker's clock.
    message_timestamp_after_max_ms: i64 = key("message.timestamp.after.max.ms", "3600000")
        .at_least(0)
        .synonyms(&[same("log.message.timestamp.after.max.ms")]);
    /// How far a record's timestamp may be behind the broker's clock.
    message_timestamp_before_max_ms: i64 =
        key("message.timestamp.before.max.ms", "9223372036854775807")
            .at_least(0)
            .synonyms(&[same("log.message.timestamp.before.max.ms")]);
    /// Whether the timestamp of a record is its creation time or its append time.
    message_timestamp_type: TimestampType = key("message.timestamp.type", "CreateTime")
        .bound(Bound::OneOf(&["CreateTime", "LogAppendTime"]))
        .synonyms(&[same("log.message.timestamp.type")]);
    /// The fraction of a log that must be dirty before it is compacted.
    min_cleanable_dirty_ratio: f64 = key("min.cleanable.dirty.ratio", "0.5")
        .bound(Bound::Fraction)
        .synonyms(&[same("log.cleaner.min.cleanable.ratio")]);
    /// A record is not compacted before this time has passed.
    min_compaction_lag_ms: i64 = key("min.compaction.lag.ms", "0")
        .at_least(0)
        .synonyms(&[same("log.cleaner.min.compaction.lag.ms")]);
    /// The minimum number of in-sync replicas for acks=all. A write waits for that many replicas, and at
    /// least for a majority.
    min_insync_replicas: i32 = key("min.insync.replicas", "1")
        .at_least(1)
        .synonyms(&[same("min.insync.replicas")]);
    /// Keeps each partition on the nodes of the partition with the same index of this other topic, so that a
    /// pipeline reads both locally. Setting it moves data, and requires ALTER on the cluster. Not a Kafka
    /// setting.
    _: Option<String> = unset(PLACEMENT_FOLLOWS).bound(Bound::TopicName);
    /// Whether segment files are preallocated.
    _: bool = key("preallocate", "false").synonyms(&[same("log.preallocate")]).no_effect(GROWS);
    /// The bytes that must follow a segment before it is copied to remote storage.
    _: i64 = key("remote.copy.lag.bytes", "-1")
        .at_least(-1)
        .synonyms(&[same("log.remote.copy.lag.bytes")])
        .no_effect(NO_LAG);
    /// The age at which a segment is copied to remote storage.
    _: i64 = key("remote.copy.lag.ms", "0")
        .at_least(-1)
        .synonyms(&[same("log.remote.copy.lag.ms")])
        .no_effect(NO_LAG);
    /// Stops the uploads of a tiered topic. Its remote records stay readable until they expire.
    remote_log_copy_disable: bool = key("remote.log.copy.disable", "false");
    /// Allows remote.storage.enable to become false, which deletes the records that are only in the store.
    remote_log_delete_on_disable: bool = key("remote.log.delete.on.disable", "false");
    /// Whether the topic is tiered: its records are uploaded to store.url, and old ones are kept only there.
    /// It is then never compacted, even if log.cleanup.policy changes.
    remote_storage_enable: bool = key(TIERED, "false").later_words(&[("true", ClusterVersion::V6)]);
    /// The size of a partition above which its oldest segments are deleted; -1 is no limit.
    retention_bytes: i64 = key("retention.bytes", "-1").synonyms(&[same("log.retention.bytes")]);
    /// How long records are retained; -1 is no limit.
    retention_ms: i64 = key("retention.ms", "604800000").at_least(-1).synonyms(RETENTION);
    /// The size at which a segment is closed.
    segment_bytes: i32 = key("segment.bytes", "1073741824")
        .at_least(1 << 20)
        .synonyms(&[same("log.segment.bytes")]);
    /// The maximum size in bytes of the index of one segment.
    _: i32 = key("segment.index.bytes", "10485760")
        .at_least(4)
        .synonyms(&[same("log.index.size.max.bytes")])
        .no_effect(GROWS);
    /// The maximum random jitter that is subtracted from segment.ms.
    _: i64 = key("segment.jitter.ms", "0").at_least(0).synonyms(JITTER).no_effect(NO_JITTER);
    /// The age at which a segment is closed.
    segment_ms: i64 = key("segment.ms", "604800000").at_least(1).synonyms(ROLL);
    /// Whether an out-of-sync replica may become leader.
    _: bool = key("unclean.leader.election.enable", "false")
        .synonyms(&[same("unclean.leader.election.enable")])
        .no_effect(VOTES);
    /// `key` if each replica keeps the last record of each key, so that SQL finds a row without a scan.
    /// `CREATE INDEX` sets it, and `DROP INDEX` removes it. Not a Kafka setting.
    _: Option<String> = unset(INDEX).bound(Bound::OneOf(&[INDEX_KEY])).since(ClusterVersion::V6);
    /// The columns that make up the key of each record, with commas between them. Without them, only
    /// conditions on `_key` use the index. `CREATE INDEX` checks and sets them. Not a Kafka setting.
    _: Option<String> = unset(INDEX_COLUMNS).since(ClusterVersion::V6);
    /// `table` if each record replaces the previous one with its key. SQL then reads the topic only as
    /// a table, or as `CHANGES(topic)`. A pipeline sets it when it creates its table. Not a Kafka setting.
    _: Option<String> = unset(ROWS).bound(Bound::OneOf(&[ROWS_TABLE]));
    /// The declaration with which SQL reads the topic. `CREATE TABLE` sets it, and `DROP TABLE` removes it.
    /// Not a Kafka setting.
    _: Option<String> = unset(TABLE).since(ClusterVersion::V6);
}

impl TopicConfig {
    /// The effective values for a topic with these overrides.
    pub fn effective(topic: &Overrides, layers: &Layers<'_>) -> Self {
        Self::read(layers.follows_registry(), |key| layers.topic_value(key, topic))
    }

    /// The configuration of group 0's log: always synced, never deleted or compacted.
    pub fn of_metadata() -> Self {
        let overrides = [("cleanup.policy", ""), ("durability", "fsync"), ("retention.ms", "-1")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        Self::effective(&overrides, &Layers::of_start(&Settings::default()))
    }

    /// Checks the values that a client sets for a topic, and converts them to the form in which they are
    /// stored (`LogConfig.validate`). Names are checked before values.
    pub fn normalize<'a>(
        entries: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
        layers: &Layers<'_>,
    ) -> Result<Overrides, ConfigError> {
        let (set, null): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|(_, value)| value.is_some());
        if !null.is_empty() {
            let names: Vec<&str> = null.into_iter().map(|(name, _)| name).collect();
            return Err(ConfigError::Null { scope: "topic", names: names.join(",") });
        }
        let find = |(name, value): (&'a str, Option<&'a str>)| {
            let key = topic_key(name).ok_or_else(|| ConfigError::Unknown {
                scope: "topic",
                name: name.escape_debug().to_string(),
            })?;
            Ok((key, value.unwrap_or_default()))
        };
        let known = set.into_iter().map(find).collect::<Result<Vec<_>, _>>()?;
        let normal = |(key, value): (&'static ConfigKey, &str)| {
            Ok((key.name.to_owned(), key.normalize(value)?))
        };
        let overrides = known.into_iter().map(normal).collect::<Result<Overrides, _>>()?;
        check(&overrides, layers)?;
        Ok(overrides)
    }

    /// The size at which a segment is closed: `internal.segment.bytes` if it is set.
    pub fn segment_size(&self) -> i32 {
        self.internal_segment_bytes.unwrap_or(self.segment_bytes)
    }

    /// Whether leaders upload records to the store.
    pub fn uploads_records(&self) -> bool {
        self.remote_storage_enable && !self.remote_log_copy_disable
    }

    /// The age in milliseconds and the size in bytes beyond which a replica deletes its copy of uploaded
    /// records. A negative value is no limit.
    pub fn local_retention(&self) -> (i64, i64) {
        if !self.uploads_records() {
            return (-1, -1);
        }
        let resolve = |local: i64, total: i64| if local == LIKE_TOTAL { total } else { local };
        (
            resolve(self.local_retention_ms, self.retention_ms),
            resolve(self.local_retention_bytes, self.retention_bytes),
        )
    }

    /// Whether a user has disabled tiering, and has agreed to delete the records that are only in the store.
    pub fn drops_remote_records(&self) -> bool {
        !self.remote_storage_enable && self.remote_log_delete_on_disable
    }

    /// How batches are recompressed; `None` keeps what the producer sent.
    pub fn recompression(&self) -> Option<(Codec, Option<i32>)> {
        let CompressionType::Fixed(codec) = self.compression_type else { return None };
        let level = match codec {
            Codec::Gzip if self.compression_gzip_level != -1 => Some(self.compression_gzip_level),
            Codec::Lz4 => Some(self.compression_lz4_level),
            Codec::Zstd => Some(self.compression_zstd_level),
            _ => None,
        };
        Some((codec, level))
    }

    /// The rules that batches of a Produce request of this version must pass.
    pub fn validation_rules(&self, produce_version: i16) -> ValidationRules {
        ValidationRules {
            max_message_bytes: self
                .internal_next_max_message_bytes
                .unwrap_or(self.max_message_bytes),
            max_decompressed_message_bytes: self.max_decompressed_message_bytes,
            segment_bytes: self.segment_size(),
            compression: self.recompression(),
            timestamp_type: self.message_timestamp_type,
            timestamp_before_max_ms: self.message_timestamp_before_max_ms,
            timestamp_after_max_ms: self.message_timestamp_after_max_ms,
            compacted: self.cleanup_policy.compact,
            produce_version,
            inflated_bytes_max: INFLATED_BYTES_MAX,
        }
    }

    /// The settings for the partition's log.
    pub fn log_config(&self, producer_expiration_ms: i64) -> LogConfig {
        // Only complete segments are compacted.
        let lag_ms =
            if self.cleanup_policy.compact { self.max_compaction_lag_ms } else { i64::MAX };
        // Local retention deletes whole segments, and a new replica copies them.
        let bytes_max = if self.uploads_records() { 128 << 20 } else { u64::MAX };
        LogConfig {
            segment_bytes: u64::from(self.segment_size().unsigned_abs()).min(bytes_max),
            segment_ms: self.segment_ms.min(lag_ms),
            index_interval_bytes: self.index_interval_bytes.unsigned_abs(),
            durability: self.durability,
            producer_expiration_ms,
            keeps_uploaded: self.drops_remote_records(),
        }
    }
}

/// Checks the relations between keys, like `LogConfig.validate`.
fn check(overrides: &Overrides, layers: &Layers<'_>) -> Result<(), ConfigError> {
    let [min, max] = ["min.compaction.lag.ms", "max.compaction.lag.ms"];
    let [value, other_value] = [min, max].map(|name| -> i64 {
        let text = topic_key(name).and_then(|key| layers.topic_value(key, overrides));
        text.expect("it has a row and a default").parse().expect("it is a number")
    });
    if value > other_value {
        let (value, other_value) = (value.to_string(), other_value.to_string());
        return Err(ConfigError::Conflict {
            scope: "topic",
            name: min,
            value,
            other: max,
            other_value,
        });
    }
    Ok(())
}

/// The row of a topic's key.
pub fn topic_key(name: &str) -> Option<&'static ConfigKey> {
    let at = TOPIC_KEYS.binary_search_by(|key| key.name.cmp(name)).ok()?;
    Some(&TOPIC_KEYS[at]).filter(|key| key.is_supported())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::broker::broker_key;

    fn overrides(pairs: &[(&str, &str)]) -> Overrides {
        pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    fn settings(sets: &[&str]) -> Settings {
        let sets: Vec<String> = sets.iter().map(|&set| set.to_owned()).collect();
        Settings::collect(None, [], &sets).unwrap().settings
    }

    #[test]
    fn table_is_sorted_and_matches_broker_defaults() {
        let nothing = Settings::default();
        let layers = Layers::of_start(&nothing);
        for pair in TOPIC_KEYS.windows(2) {
            assert!(pair[0].name < pair[1].name, "{} before {}", pair[0].name, pair[1].name);
        }
        for key in TOPIC_KEYS {
            assert!(key.doc.len() > 20 && key.doc.ends_with('.'), "{}", key.name);
            for synonym in key.synonyms {
                let behind = broker_key(synonym.name).expect(synonym.name);
                assert!(key.kind == behind.kind || synonym.unit != Unit::Same, "{}", key.name);
            }
            let effective = layers.topic_value(key, &Overrides::new());
            assert_eq!(effective.as_deref(), key.default, "{}", key.name);
        }
    }

    #[test]
    fn all_topic_keys_of_kafka_are_known() {
        let kafka = "cleanup.policy compression.gzip.level compression.lz4.level compression.type \
            compression.zstd.level delete.retention.ms file.delete.delay.ms flush.messages \
            flush.ms follower.replication.throttled.replicas index.interval.bytes \
            internal.segment.bytes leader.replication.throttled.replicas \
            local.retention.bytes local.retention.ms max.compaction.lag.ms max.message.bytes \
            message.timestamp.after.max.ms message.timestamp.before.max.ms \
            message.timestamp.type min.cleanable.dirty.ratio min.compaction.lag.ms \
            min.insync.replicas preallocate remote.log.copy.disable \
            remote.log.delete.on.disable remote.storage.enable retention.bytes retention.ms \
            segment.bytes segment.index.bytes segment.jitter.ms segment.ms \
            unclean.leader.election.enable errors.deadletterqueue.group.enable \
            max.decompressed.message.bytes remote.copy.lag.bytes remote.copy.lag.ms";
        for name in kafka.split_whitespace() {
            assert!(topic_key(name).is_some(), "{name}");
        }
    }

    #[test]
    fn most_specific_layer_wins() {
        let hours = settings(&["log.retention.hours=2"]);
        let cluster = overrides(&[("log.retention.ms", "5000")]);
        let topic = overrides(&[("retention.ms", "7")]);
        let mut layers = Layers::of_start(&hours);
        let none = Overrides::new();
        assert_eq!(TopicConfig::effective(&none, &layers).retention_ms, 7_200_000);
        layers.cluster = Some(&cluster);
        assert_eq!(TopicConfig::effective(&none, &layers).retention_ms, 5000);
        assert_eq!(TopicConfig::effective(&topic, &layers).retention_ms, 7);

        let given = layers.of_topic(topic_key("retention.ms").unwrap(), &topic);
        let shown: Vec<_> =
            given.iter().map(|g| (g.name, g.value.as_str(), g.source.name())).collect();
        assert_eq!(
            shown,
            [
                ("retention.ms", "7", "topic"),
                ("log.retention.ms", "5000", "cluster"),
                ("log.retention.hours", "2", "static"),
                ("log.retention.hours", "168", "default"),
            ]
        );
    }

    #[test]
    fn client_entries_are_validated() {
        fn check(entries: &[(&str, Option<&str>)], expected: Result<&[(&str, &str)], &str>) {
            let nothing = Settings::default();
            let got = TopicConfig::normalize(entries.iter().copied(), &Layers::of_start(&nothing));
            match (got, expected) {
                (Ok(got), Ok(expected)) => assert_eq!(got, overrides(expected)),
                (Err(error), Err(expected)) => {
                    assert!(error.to_string().contains(expected), "{error} lacks {expected}");
                }
                (got, _) => panic!("{entries:?} gave {got:?}"),
            }
        }
        check(&[("retention.ms", Some(" 5 "))], Ok(&[("retention.ms", "5")]));
        check(&[("segment.bytes", Some("1048576"))], Ok(&[("segment.bytes", "1048576")]));
        check(&[("segment.bytes", Some("1048575"))], Err("at least 1048576"));
        check(&[("internal.segment.bytes", Some("300"))], Ok(&[("internal.segment.bytes", "300")]));
        check(&[("message.format.version", Some("3.0"))], Err("message.format.version"));
        check(&[("no.such.key", Some("1"))], Err("Unknown topic config name: no.such.key"));
        check(
            &[("retention.ms", None)],
            Err("Null value not supported for topic configs: retention.ms"),
        );
        check(
            &[("min.compaction.lag.ms", Some("9")), ("max.compaction.lag.ms", Some("8"))],
            Err("min.compaction.lag.ms (9) > max.compaction.lag.ms (8)"),
        );
        check(&[("durability", Some("never"))], Err("fsync, page-cache"));
    }

    #[test]
    fn values_reach_the_log_and_the_validator() {
        let nothing = Settings::default();
        let topic = overrides(&[
            ("internal.segment.bytes", "4096"),
            ("compression.type", "zstd"),
            ("cleanup.policy", "compact"),
            ("durability", "page-cache"),
        ]);
        let config = TopicConfig::effective(&topic, &Layers::of_start(&nothing));
        let rules = config.validation_rules(9);
        assert_eq!((rules.segment_bytes, rules.compacted, rules.produce_version), (4096, true, 9));
        assert_eq!(rules.compression, Some((Codec::Zstd, Some(3))));
        let log = config.log_config(1000);
        assert_eq!((log.segment_bytes, log.durability), (4096, Durability::PageCache));
        assert_eq!(TopicConfig::of_metadata().cleanup_policy, CleanupPolicy::default());
    }
}
