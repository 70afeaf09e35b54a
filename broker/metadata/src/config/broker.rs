//! The broker's own configuration: the table of its keys, and their values in one run.
//!
//! The table contains the keys that are used here, and those that are accepted but have no effect. Types,
//! defaults and bounds are those of Kafka unless noted otherwise. Settings of the process (addresses,
//! directory, node id) come from flags of `vltava serve`. They are also listed under Kafka's names,
//! read-only, for tools that look for them.

use vltava_protocol::record::batch::TimestampType;
use vltava_storage::log::Durability;

pub use self::checks::broker_key;
use self::constants::{
    AUTHORIZERS, CLIENT_AUTH, CODECS, DURABILITIES, FLUSH, JITTER, LEVELS, MECHANISMS, MIGRATIONS,
    POLICIES, POSTGRES_LOGINS, PROTOCOL_MAP, PROTOCOLS, RETENTION, ROLL, TIMESTAMPS,
};
pub use self::flags::{ClusterFlags, Flags, HostPort, address, host_and_port};
use self::groups::group_keys;
use super::key::{Bound, key, unset};
use super::no_effect::{
    ALL_AT_ONCE, ALL_PROTOCOLS, BUFFERS, CLEANS, CORES, FIXED, GROWS, MAJORITY, NO_JITTER, NO_LAG,
    NO_TAGS, ON_CHANGE, ONLY_ACLS, PEERS, PEM_ONLY, SENT, STICKY, SYNCED, VERIFIED, VOTES,
    WITH_OFFSETS,
};
use super::settings::Settings;
use super::value::{CleanupPolicy, CompressionType, ConnectionsPerIp};
use crate::ClusterVersion;

mod checks;
mod constants;
mod flags;
mod groups;

config_table! {
    /// The values of one run: the flags, and each key of the table under its own name.
    pub struct BrokerConfig, table BROKER_KEYS;

    plain {
        /// The values of the flags.
        flags: Flags,
        /// The keys that were set by file, environment or `--set`, and those that flags set.
        settings: Settings,
    }

    /// The addresses that are advertised to clients, by listener, such as `SASL_SSL://broker.example:9093`. A
    /// listener without one advertises the address that the client connected to.
    advertised_listeners: Option<Vec<String>> = unset("advertised.listeners");
    /// Whether all users may access topics, groups and transactional ids that have no ACL. Operations on the
    /// cluster always require an ACL.
    allow_everyone_if_no_acl_found: bool = key("allow.everyone.if.no.acl.found", "false");
    /// Whether this node writes changes, logins and counts of data access to the topic `__audit`. By default,
    /// auditing is enabled if the node has an authorizer. Not a Kafka setting.
    audit_enable: Option<bool> = unset("audit.enable");
    /// The interval over which data access and repeated events are counted before the counts are written to
    /// the audit log. Not a Kafka setting.
    audit_interval_ms: i32 = key("audit.interval.ms", "60000").between(100, 3_600_000);
    /// How long the audit log keeps its events; -1 is no limit. Set the same value on all nodes: the value of
    /// the metadata leader applies. Not a Kafka setting.
    audit_retention_ms: i64 = key("audit.retention.ms", "7776000000").at_least(-1);
    /// The authorizer that enforces ACLs (`vltava acl`): Kafka's `StandardAuthorizer`, or empty for none.
    authorizer_class_name: String =
        key("authorizer.class.name", "").bound(Bound::OneOf(AUTHORIZERS));
    /// Whether requests that the ACLs would reject are only logged, and still allowed. Not a Kafka setting.
    authorizer_dry_run: bool = key("authorizer.dry.run", "false");
    /// Whether a missing topic is created when a client uses it.
    auto_create_topics_enable: bool = key("auto.create.topics.enable", "true");
    /// The number of threads for background work.
    _: i32 = key("background.threads", "10").cluster_wide().no_effect(CORES);
    /// The longest time for which a backup may delay commits on a node. Not a Kafka setting.
    backup_freeze_max_ms: i32 =
        key("backup.freeze.max.ms", "50").between(1, 10_000).cluster_wide().since(ClusterVersion::V6);
    /// The time between two restore points in store.url; 0 disables periodic backups. Not a Kafka setting.
    backup_interval_ms: i64 =
        key("backup.interval.ms", "0").at_least(0).cluster_wide().since(ClusterVersion::V6);
    /// The minimum time for which restore points are kept. A lower value applies only to new points. Set the
    /// same value on all nodes. Not a Kafka setting.
    backup_retention_ms: i64 =
        key("backup.retention.ms", "604800000").at_least(1).cluster_wide().since(ClusterVersion::V6);
    /// The id of this node. Set by --node-id.
    _: i32 = key("broker.id", "1").flag("--node-id");
    /// The failure domain of this node. Replicas of a partition are spread over racks.
    broker_rack: Option<String> = unset("broker.rack");
    /// Whether partitions move automatically from nodes with many partitions to nodes with few. Not a Kafka
    /// setting.
    cluster_balance_enable: bool = key("cluster.balance.enable", "true").cluster_wide();
    /// The ids of drained nodes: partitions move away from them. Not a Kafka setting.
    cluster_drain_nodes: Vec<String> = key("cluster.drain.nodes", "").cluster_wide();
    /// A file with client settings (`vltava --command-config`), from which a new cluster takes the name and
    /// password of its first user. Ignored once there is a user. Not a Kafka setting.
    cluster_first_user_file: Option<String> = unset("cluster.first.user.file");
    /// How long another node may be unresponsive before it is considered failed, and other nodes take over
    /// its partitions. Raise it if nodes or their network pause for longer. A node whose process ends is
    /// noticed at once. Not a Kafka setting.
    cluster_node_timeout_ms: i32 = key("cluster.node.timeout.ms", "1000").between(1000, 10_000);
    /// A file with the secrets of the cluster, one per line, each of at least 32 bytes. Nodes that have a
    /// secret in common authenticate each other and encrypt their traffic. The file is read again when it
    /// changes. Not a Kafka setting.
    cluster_secret_file: Option<String> = unset("cluster.secret.file");
    /// Whether a node with a secret also communicates with nodes that have none. Use it while you add the
    /// secret to a running cluster. Not a Kafka setting.
    cluster_tls_optional: bool = key("cluster.tls.optional", "false");
    /// The gzip compression level when compression.type is gzip; -1 is the codec's own default.
    _: i32 = key("compression.gzip.level", "-1").bound(Bound::GzipLevel).cluster_wide();
    /// The lz4 compression level when compression.type is lz4.
    _: i32 = key("compression.lz4.level", "9").between(1, 17).cluster_wide();
    /// How batches are stored: as the producer compressed them, or always with one codec.
    _: CompressionType =
        key("compression.type", "producer").bound(Bound::OneOf(CODECS)).cluster_wide();
    /// The zstd compression level when compression.type is zstd.
    _: i32 = key("compression.zstd.level", "3").between(-131_072, 22).cluster_wide();
    /// How long a Kafka client may take for the TLS handshake and the login. Not a Kafka setting.
    connection_authentication_timeout_ms: i32 =
        key("connection.authentication.timeout.ms", "10000").at_least(1);
    /// The delay of the response to a failed login, on all ports.
    connection_failed_authentication_delay_ms: i32 =
        key("connection.failed.authentication.delay.ms", "100").at_least(0);
    /// Limits password guessing: a node checks at most 10 wrong passwords from one address in this time, on
    /// all of its ports together. 0 disables the limit. Not a Kafka setting.
    connection_failed_authentication_window_ms: i32 =
        key("connection.failed.authentication.window.ms", "2000").between(0, 600_000);
    /// A connection that sends nothing for this long is closed.
    connections_max_idle_ms: i64 = key("connections.max.idle.ms", "600000");
    /// How long a SASL login lasts before the client must re-authenticate (KIP-368). With 0, a login with a
    /// password has no limit, and one with a token lasts until the token expires, but at most an hour.
    connections_max_reauth_ms: i64 = key("connections.max.reauth.ms", "0").at_least(0);
    /// Whether the console and the PostgreSQL port show records even if other machines can reach them and no
    /// login is required. Not a Kafka setting.
    console_records_public: bool = key("console.records.public", "false");
    /// The address at which browsers reach the console through a reverse proxy, such as
    /// `https://ops.example/vltava/`. Not a Kafka setting.
    console_url: String = key("console.url", "");
    /// The listeners of Kafka's controllers. They are not opened, because nodes have their own port.
    controller_listener_names: Option<Vec<String>> = unset("controller.listener.names");
    /// The addresses at which Kafka's controllers are found.
    _: Vec<String> = key("controller.quorum.bootstrap.servers", "").no_effect(PEERS);
    /// The ids and the addresses of Kafka's controllers.
    _: Vec<String> = key("controller.quorum.voters", "").no_effect(PEERS);
    /// How many windows of `controller_mutation_rate` a client may use at once.
    controller_quota_window_num: i32 = key("controller.quota.window.num", "11").at_least(1);
    /// The length of a window of `controller_mutation_rate`.
    controller_quota_window_size_seconds: i32 =
        key("controller.quota.window.size.seconds", "1").at_least(1);
    /// The replication factor of topics that are created without one. By default, a partition has one replica
    /// per node, up to 3.
    default_replication_factor: i32 = key("default.replication.factor", "1").at_least(1);
    /// Whether clients may delete topics.
    delete_topic_enable: bool = key("delete.topic.enable", "true");
    /// Whether the dead letter topic of a share group is created if it does not exist.
    errors_deadletterqueue_auto_create_topics_enable: bool =
        key("errors.deadletterqueue.auto.create.topics.enable", "false").cluster_wide();
    /// The required prefix of the names of share groups' dead letter topics; empty allows all names.
    errors_deadletterqueue_topic_name_prefix: String =
        key("errors.deadletterqueue.topic.name.prefix", "dlq.").cluster_wide();
    /// The maximum size of a Fetch response in bytes, regardless of what the client requests.
    fetch_max_bytes: i32 = key("fetch.max.bytes", "57671680").at_least(1024);
    /// The time between two checks of the cluster for findings. Not a Kafka setting.
    findings_check_interval_ms: i32 =
        key("findings.check.interval.ms", "5000").between(100, 60_000).cluster_wide();
    /// The findings that are muted, as `vltava alert mute` sets them. Not a Kafka setting.
    findings_mutes: Vec<String> = key("findings.mutes", "").bound(Bound::Mutes).cluster_wide();
    /// How long a node that was shut down cleanly may stay down before an alert is raised. Not a Kafka
    /// setting.
    findings_restart_grace_ms: i32 =
        key("findings.restart.grace.ms", "300000").at_least(0).cluster_wide();
    /// A file with the URL of a webhook that receives findings, for Slack, PagerDuty or Alertmanager. A
    /// second line has PagerDuty's routing key. Not a Kafka setting.
    findings_webhook_file: Option<String> = unset("findings.webhook.file");
    /// The lowest level of the findings that are sent to the webhook. Not a Kafka setting.
    findings_webhook_level: String =
        key("findings.webhook.level", "warning").bound(Bound::OneOf(LEVELS)).cluster_wide();
    ..group_keys!;
    /// Whether clients of the HTTPS ports log in with a certificate: `none`, `requested` or `required`. A
    /// request with an `Authorization` header acts as the user of that header. Not a Kafka setting.
    http_ssl_client_auth: String = key("http.ssl.client.auth", "none").bound(CLIENT_AUTH);
    /// Whether the admin listener and the REST API use TLS, with the certificate of `ssl.keystore.location`.
    /// Not a Kafka setting.
    http_ssl_enable: bool = key("http.ssl.enable", "false");
    /// The listener that Kafka's brokers use among themselves.
    _: Option<String> = unset("inter.broker.listener.name").no_effect(PEERS);
    /// The maximum number of bytes per second that are sent to each node with new replicas. Kafka has no
    /// limit by default.
    leader_replication_throttled_rate: i64 =
        key("leader.replication.throttled.rate", "104857600").at_least(1).cluster_wide();
    /// The protocol of each listener, by its name: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL.
    listener_security_protocol_map: Vec<String> =
        key("listener.security.protocol.map", PROTOCOL_MAP);
    /// The listeners for clients, such as `PLAINTEXT://127.0.0.1:9092,SASL_SSL://0.0.0.0:9093`. If it is set,
    /// --listen has no effect.
    listeners: Vec<String> = key("listeners", "PLAINTEXT://127.0.0.1:9092");
    /// How long the log cleaner waits before it looks for the next logs to compact.
    log_cleaner_backoff_ms: i64 = key("log.cleaner.backoff.ms", "15000").at_least(0);
    /// The memory for the keys of the log that is being compacted. If not set, memory.bytes may lower it.
    log_cleaner_dedupe_buffer_size: i64 =
        key("log.cleaner.dedupe.buffer.size", "134217728").at_least(1 << 20);
    /// How long the cleaner keeps tombstones, after all replicas have compacted the records before them.
    _: i64 = key("log.cleaner.delete.retention.ms", "86400000").at_least(0).cluster_wide();
    /// Whether the log cleaner compacts topics.
    _: bool = key("log.cleaner.enable", "true").no_effect(CLEANS);
    /// The maximum load factor of the log cleaner's deduplication buffer.
    _: f64 = key("log.cleaner.io.buffer.load.factor", "0.9").cluster_wide().no_effect(CLEANS);
    /// The size of the I/O buffers of the log cleaner.
    _: i32 = key("log.cleaner.io.buffer.size", "524288").cluster_wide().no_effect(CLEANS);
    /// The maximum number of bytes that the cleaner reads and writes in a second.
    log_cleaner_io_max_bytes_per_second: f64 =
        key("log.cleaner.io.max.bytes.per.second", "1.7976931348623157E308");
    /// A record is compacted at the latest this long after its timestamp, even if nothing more is written.
    _: i64 = key("log.cleaner.max.compaction.lag.ms", "9223372036854775807").at_least(1).cluster_wide();
    /// The fraction of a log that must be dirty before it is compacted.
    _: f64 = key("log.cleaner.min.cleanable.ratio", "0.5").bound(Bound::Fraction).cluster_wide();
    /// A record is not compacted before this time has passed.
    _: i64 = key("log.cleaner.min.compaction.lag.ms", "0").at_least(0).cluster_wide();
    /// The number of threads for compaction.
    _: i32 = key("log.cleaner.threads", "1").cluster_wide().no_effect(CLEANS);
    /// What happens to old segments: delete, compact, both, or nothing if empty.
    _: CleanupPolicy = key("log.cleanup.policy", "delete").bound(Bound::Each(POLICIES)).cluster_wide();
    /// The directory of all data. Set by --data-dir.
    _: Option<Vec<String>> = unset("log.dirs").flag("--data-dir");
    /// When a record is acknowledged: once a majority of the replicas has it on disk (fsync) or in memory
    /// (page-cache). Not a Kafka setting.
    _: Durability = key("log.durability", "fsync").bound(Bound::OneOf(DURABILITIES)).cluster_wide();
    /// A log is synced after this many records.
    _: i64 = key("log.flush.interval.messages", "9223372036854775807")
        .at_least(1)
        .cluster_wide()
        .no_effect(SYNCED);
    /// A log is synced after this time.
    _: Option<i64> =
        unset("log.flush.interval.ms").at_least(0).synonyms(FLUSH).cluster_wide().no_effect(SYNCED);
    /// How often to check for logs to sync.
    _: i64 =
        key("log.flush.scheduler.interval.ms", "9223372036854775807").at_least(0).no_effect(SYNCED);
    /// The distance between two index entries, in bytes of the log.
    _: i32 = key("log.index.interval.bytes", "4096").at_least(0).cluster_wide();
    /// The maximum size in bytes of the index of one segment.
    _: i32 =
        key("log.index.size.max.bytes", "10485760").at_least(4).cluster_wide().no_effect(GROWS);
    /// The size of a tiered partition that stays on the local disks; -2 is the whole retained log.
    _: i64 = key("log.local.retention.bytes", "-2").at_least(-2).cluster_wide();
    /// How long the records of a tiered topic stay on the local disks; -2 is as long as they are retained.
    _: i64 = key("log.local.retention.ms", "-2").at_least(-2).cluster_wide();
    /// How far a record's timestamp may be ahead of the broker's clock.
    _: i64 = key("log.message.timestamp.after.max.ms", "3600000").at_least(0).cluster_wide();
    /// How far a record's timestamp may be behind the broker's clock.
    _: i64 = key("log.message.timestamp.before.max.ms", "9223372036854775807").at_least(0).cluster_wide();
    /// Whether the timestamp of a record is its creation time or its append time.
    _: TimestampType = key("log.message.timestamp.type", "CreateTime")
        .bound(Bound::OneOf(TIMESTAMPS))
        .cluster_wide();
    /// Whether segment files are preallocated.
    _: bool = key("log.preallocate", "false").cluster_wide().no_effect(GROWS);
    /// The bytes that must follow a segment before it is copied to remote storage.
    _: i64 = key("log.remote.copy.lag.bytes", "-1").at_least(-1).cluster_wide().no_effect(NO_LAG);
    /// The age at which a segment is copied to remote storage.
    _: i64 = key("log.remote.copy.lag.ms", "0").at_least(-1).cluster_wide().no_effect(NO_LAG);
    /// The size of a partition above which its oldest segments are deleted; -1 is no limit.
    _: i64 = key("log.retention.bytes", "-1").at_least(-1).cluster_wide();
    /// How often to check for segments to delete. The object store is checked once in twelve intervals.
    log_retention_check_interval_ms: i64 =
        key("log.retention.check.interval.ms", "300000").at_least(1);
    /// How long records are retained, in hours.
    _: i32 = key("log.retention.hours", "168").at_least(-1);
    /// How long records are retained, in minutes.
    _: Option<i32> = unset("log.retention.minutes").at_least(-1);
    /// How long records are retained; -1 is no limit.
    _: Option<i64> = unset("log.retention.ms").at_least(-1).synonyms(RETENTION).cluster_wide();
    /// The age at which a segment is closed, in hours.
    _: i32 = key("log.roll.hours", "168").at_least(1);
    /// The maximum random jitter that is subtracted from log.roll.hours.
    _: i32 = key("log.roll.jitter.hours", "0").at_least(0).no_effect(NO_JITTER);
    /// The maximum random jitter that is subtracted from log.roll.ms.
    _: Option<i64> = unset("log.roll.jitter.ms")
        .at_least(0)
        .synonyms(JITTER)
        .cluster_wide()
        .no_effect(NO_JITTER);
    /// The age at which a segment is closed.
    _: Option<i64> = unset("log.roll.ms").at_least(1).synonyms(ROLL).cluster_wide();
    /// How often all records on the disk are read and checked. Not a Kafka setting.
    log_scrub_interval_ms: i64 = key("log.scrub.interval.ms", "604800000").at_least(1);
    /// The size at which a segment is closed.
    _: i32 = key("log.segment.bytes", "1073741824").at_least(1 << 20).cluster_wide();
    /// How long files of deleted segments are kept.
    _: i64 = key("log.segment.delete.delay.ms", "60000")
        .at_least(0)
        .cluster_wide()
        .no_effect(ALL_AT_ONCE);
    /// The maximum number of new connections of Kafka clients per second. Further ones wait.
    max_connection_creation_rate: i32 =
        key("max.connection.creation.rate", "2147483647").at_least(0).cluster_wide();
    /// The maximum number of connections. Further ones wait until others are closed.
    max_connections: i32 = key("max.connections", "2147483647").at_least(0).cluster_wide();
    /// The maximum number of connections from one address. Further ones are closed.
    max_connections_per_ip: i32 =
        key("max.connections.per.ip", "2147483647").at_least(0).cluster_wide();
    /// Overrides of `max.connections.per.ip` for some addresses, such as `127.0.0.1:200,[::1]:200`. Names are
    /// not resolved.
    max_connections_per_ip_overrides: ConnectionsPerIp =
        key("max.connections.per.ip.overrides", "").bound(Bound::ConnectionsPerIp).cluster_wide();
    /// The maximum size in bytes of one record in a compressed batch, decompressed.
    _: i32 = key("max.decompressed.message.bytes", "2147483639").between(1, 2_147_483_639).cluster_wide();
    /// The maximum number of Fetch sessions that are kept.
    max_incremental_fetch_session_cache_slots: i32 =
        key("max.incremental.fetch.session.cache.slots", "1000").at_least(0);
    /// With this many partitions in the cluster, only super users can create more. Not a Kafka setting.
    max_partitions: i64 = key("max.partitions", "100000").at_least(0).cluster_wide();
    /// The maximum number of partitions that one response of DescribeTopicPartitions lists.
    max_request_partition_size_limit: i32 =
        key("max.request.partition.size.limit", "2000").at_least(1);
    /// The memory that a node divides among its pools, caches, queries and state stores. By default, three
    /// quarters of the cgroup's limit or of the machine's memory. A value below 256 MiB counts as 256 MiB.
    /// Not a Kafka setting.
    memory_bytes: Option<i64> = unset("memory.bytes").at_least(1).since(ClusterVersion::V6);
    /// The maximum size in bytes of a record batch, after compression.
    _: i32 = key("message.max.bytes", "1048588").at_least(0).cluster_wide();
    /// The minimum number of in-sync replicas for acks=all. A write also needs a majority of the replicas.
    _: i32 = key("min.insync.replicas", "1").at_least(1).cluster_wide();
    /// The id of this node. Set by --node-id.
    _: i32 = unset("node.id").flag("--node-id");
    /// The number of threads for requests.
    _: i32 = key("num.io.threads", "8").cluster_wide().no_effect(CORES);
    /// The number of threads for connections.
    _: i32 = key("num.network.threads", "3").cluster_wide().no_effect(CORES);
    /// The default number of partitions of a new topic.
    num_partitions: i32 = key("num.partitions", "1").at_least(1);
    /// The number of threads that read logs at the start.
    _: i32 = key("num.recovery.threads.per.data.dir", "2").cluster_wide().no_effect(CORES);
    /// The number of threads that copy records from other nodes.
    _: i32 = key("num.replica.fetchers", "1").cluster_wide().no_effect(SENT);
    /// The maximum size in bytes of the metadata of a committed offset.
    offset_metadata_max_bytes: i32 = key("offset.metadata.max.bytes", "4096");
    /// How long a commit of offsets waits for replication.
    offsets_commit_timeout_ms: i32 = key("offsets.commit.timeout.ms", "5000").at_least(1);
    /// The batch size for loading committed offsets.
    _: i32 = key("offsets.load.buffer.size", "5242880").no_effect(BUFFERS);
    /// How often to check for expired offsets.
    offsets_retention_check_interval_ms: i64 =
        key("offsets.retention.check.interval.ms", "600000").at_least(1);
    /// How long the offsets of an empty group are kept.
    offsets_retention_minutes: i32 = key("offsets.retention.minutes", "10080").at_least(1);
    /// The number of partitions with which `__consumer_offsets` is created.
    offsets_topic_num_partitions: i32 = key("offsets.topic.num.partitions", "50").at_least(1);
    /// The replication factor with which `__consumer_offsets` is created, limited to the number of nodes.
    offsets_topic_replication_factor: i16 =
        key("offsets.topic.replication.factor", "3").at_least(1);
    /// The segment size of `__consumer_offsets`. The default is small, because only whole segments are
    /// deleted.
    offsets_topic_segment_bytes: i32 =
        key("offsets.topic.segment.bytes", "4194304").at_least(1);
    /// How PostgreSQL clients log in. `password` also accepts tokens; it and `cert` need TLS. By default,
    /// `scram-sha-256` if there is an authorizer, and no login otherwise. Not a Kafka setting.
    postgres_authentication: Option<String> =
        unset("postgres.authentication").bound(POSTGRES_LOGINS).since(ClusterVersion::V6);
    /// Whether PostgreSQL clients must use TLS. Not a Kafka setting.
    postgres_ssl_enable: bool = key("postgres.ssl.enable", "false").since(ClusterVersion::V6);
    /// Whether a node is a broker, a controller, or both.
    _: Vec<String> = key("process.roles", "broker,controller").no_effect(PEERS);
    /// How often to look for expired idempotent producers.
    producer_id_expiration_check_interval_ms: i32 =
        key("producer.id.expiration.check.interval.ms", "600000").at_least(1);
    /// The time without writes after which an idempotent producer's id expires.
    producer_id_expiration_ms: i32 =
        key("producer.id.expiration.ms", "86400000").at_least(1).cluster_wide();
    /// The memory for requests of all connections together. Each connection may use another 64 KiB. -1 is
    /// a sixteenth of memory.bytes, and at most 256 MiB.
    queued_max_request_bytes: i64 = key("queued.max.request.bytes", "-1");
    /// How many requests may wait for threads.
    _: i32 = key("queued.max.requests", "500").no_effect(BUFFERS);
    /// How many windows of an unused quota a client may accumulate, and use at once.
    quota_window_num: i32 = key("quota.window.num", "11").at_least(1);
    /// The length of a quota window. A new client starts with the quota of one window, and a Fetch response
    /// holds at most that much.
    quota_window_size_seconds: i32 = key("quota.window.size.seconds", "1").at_least(1);
    /// The maximum rate at which a node uploads the records of tiered topics.
    remote_log_manager_copy_max_bytes_per_second: i64 =
        key("remote.log.manager.copy.max.bytes.per.second", "9223372036854775807")
            .at_least(1)
            .cluster_wide()
            .since(ClusterVersion::V6);
    /// The maximum rate at which a node downloads the records of tiered topics.
    remote_log_manager_fetch_max_bytes_per_second: i64 =
        key("remote.log.manager.fetch.max.bytes.per.second", "9223372036854775807")
            .at_least(1)
            .cluster_wide()
            .since(ClusterVersion::V6);
    /// How much a replica fetches of a partition at once.
    _: i32 = key("replica.fetch.max.bytes", "1048576").no_effect(SENT);
    /// How long a replica waits for new records.
    _: i32 = key("replica.fetch.wait.max.ms", "500").no_effect(SENT);
    /// How long a replica may lag before it is considered out of sync.
    _: i64 = key("replica.lag.time.max.ms", "30000").no_effect(SENT);
    /// The timeout of requests between replicas.
    _: i32 = key("replica.socket.timeout.ms", "30000").no_effect(SENT);
    /// The SASL mechanisms of listeners that require a login. Unless this is set, PLAIN and OAUTHBEARER are
    /// offered only on encrypted listeners and on loopback listeners. OAUTHBEARER needs
    /// `sasl.oauthbearer.expected.issuer`.
    sasl_enabled_mechanisms: Vec<String> =
        key("sasl.enabled.mechanisms", "SCRAM-SHA-256,SCRAM-SHA-512,PLAIN,OAUTHBEARER")
            .bound(Bound::Each(MECHANISMS));
    /// How far the identity provider's clock may differ from this node's.
    sasl_oauthbearer_clock_skew_seconds: i32 =
        key("sasl.oauthbearer.clock.skew.seconds", "30").between(0, 3600);
    /// The audiences of this cluster. The claim `aud` of a token must have one of them.
    sasl_oauthbearer_expected_audience: Vec<String> = key("sasl.oauthbearer.expected.audience", "");
    /// The clients whose tokens are accepted without an audience, as in the claim `client_id`. A token that
    /// has an audience must have an expected one. Not a Kafka setting.
    sasl_oauthbearer_expected_client_ids: Vec<String> =
        key("sasl.oauthbearer.expected.client.ids", "");
    /// The identity provider, exactly as in the claim `iss` of its tokens. If this is set, clients can log in
    /// with tokens.
    sasl_oauthbearer_expected_issuer: Option<String> = unset("sasl.oauthbearer.expected.issuer");
    /// How often the identity provider's keys are fetched. A token with an unknown key also causes a fetch.
    sasl_oauthbearer_jwks_endpoint_refresh_ms: i64 =
        key("sasl.oauthbearer.jwks.endpoint.refresh.ms", "3600000").at_least(100);
    /// The maximum pause between attempts to fetch the keys.
    sasl_oauthbearer_jwks_endpoint_retry_backoff_max_ms: i64 =
        key("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", "10000").at_least(1);
    /// The pause after the first failed attempt to fetch the keys. It doubles with each further one.
    sasl_oauthbearer_jwks_endpoint_retry_backoff_ms: i64 =
        key("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms", "100").at_least(1);
    /// The identity provider's keys (JWKS): an `https:` or `file:` URL. By default, it is taken from the
    /// issuer's OpenID Connect discovery document.
    sasl_oauthbearer_jwks_endpoint_url: Option<String> = unset("sasl.oauthbearer.jwks.endpoint.url");
    /// The claim with the scopes of a token.
    _: String = key("sasl.oauthbearer.scope.claim.name", "scope").no_effect(ONLY_ACLS);
    /// A file with a token that the node sends when it fetches the identity provider's keys, as Kubernetes
    /// requires. It is sent only to the issuer's host and port. Not a Kafka setting.
    sasl_oauthbearer_server_bearer_token_location: Option<String> =
        unset("sasl.oauthbearer.server.bearer.token.location");
    /// The minimum session length of a Kafka client whose token is about to expire, so that it has time to
    /// get a new one. Not a Kafka setting.
    sasl_oauthbearer_session_min_ms: i32 =
        key("sasl.oauthbearer.session.min.ms", "60000").between(1000, 3_600_000);
    /// The claim with the name of the user.
    sasl_oauthbearer_sub_claim_name: String = key("sasl.oauthbearer.sub.claim.name", "sub");
    /// A PEM file with the certificate authorities of the identity provider; by default, those that browsers
    /// trust. Not a Kafka setting.
    sasl_oauthbearer_truststore_location: Option<String> =
        unset("sasl.oauthbearer.truststore.location");
    /// What happens to a new version of a schema that changes the unit of a time or the scale of a decimal:
    /// with warn it is accepted and reported, with strict it is rejected. Not a Kafka setting.
    schema_logical_types: String =
        key("schema.logical.types", "warn").bound(Bound::OneOf(&["warn", "strict"])).cluster_wide();
    /// The role of this cluster's schema registry. With lead, it is the only writer of the topic `_schemas`.
    /// With follow, a mirror or another registry writes the topic, and this registry is read-only. Not a
    /// Kafka setting.
    schema_registry: String =
        key("schema.registry", "lead").bound(Bound::OneOf(&["lead", "follow"])).cluster_wide();
    /// A directory with the secrets that SQL statements name, one file each: the address of a database, or
    /// keys for sealed fields. Every node needs the same files. Not a Kafka setting.
    secrets_dir: Option<String> = unset("secrets.dir");
    /// The minimum number of in-sync replicas to change the state of a share group.
    _: i16 = key("share.coordinator.state.topic.min.isr", "2").at_least(1).no_effect(WITH_OFFSETS);
    /// The replication factor of the topic with the state of share groups.
    _: i16 = key("share.coordinator.state.topic.replication.factor", "3").no_effect(WITH_OFFSETS);
    /// The maximum number of connections that wait to be accepted.
    _: i32 = key("socket.listen.backlog.size", "50").at_least(1).no_effect(FIXED);
    /// The receive buffer of connections.
    _: i32 = key("socket.receive.buffer.bytes", "102400").no_effect(BUFFERS);
    /// The maximum size in bytes of a request. If not set, memory.bytes may lower it.
    socket_request_max_bytes: i32 = key("socket.request.max.bytes", "104857600").at_least(1);
    /// How long a client may take to send a request before its connection is closed. Time in which the broker
    /// does not read does not count. -1 is no limit. Not a Kafka setting.
    socket_request_receive_timeout_ms: i64 =
        key("socket.request.receive.timeout.ms", "60000").at_least(-1);
    /// The maximum size in bytes of a response, except to requests that fetch records. A request that needs
    /// more closes its connection. If not set, memory.bytes may lower it. Not a Kafka setting.
    socket_response_max_bytes: i32 = key("socket.response.max.bytes", "67108864").at_least(1 << 20);
    /// The send buffer of connections.
    _: i32 = key("socket.send.buffer.bytes", "102400").no_effect(BUFFERS);
    /// The CPU time that the tasks of one SQL pipeline may use on a node, in percent of a core; by default,
    /// there is no limit. Not a Kafka setting.
    sql_cpu_percent: Option<i32> = unset("sql.cpu.percent").at_least(1);
    /// The dialect of SQL queries and of new statements. In dialect 3, typed values behave as in PostgreSQL,
    /// and there are views. A stored statement keeps its dialect until it is rebuilt. An upgraded cluster
    /// has 2 until you set 3. At run time, it can be set only for the whole cluster, and cannot be deleted.
    /// Not a Kafka setting.
    sql_dialect: i32 = key("sql.dialect", "3").between(2, 3).cluster_wide().since(ClusterVersion::V7);
    /// The disk space for the state of all SQL queries that exceed their memory. A query that needs more
    /// fails. Not a Kafka setting.
    sql_query_disk_bytes: i64 =
        key("sql.query.disk.bytes", "4294967296").at_least(0).since(ClusterVersion::V6);
    /// The maximum size of the state of one task of a SQL pipeline. At the limit, a record that would add to
    /// the state fails. Not a Kafka setting.
    sql_task_state_bytes: i64 = key("sql.task.state.bytes", "4294967296").at_least(1);
    /// A directory with the ca.pem and ca.key that --secure creates. Unless ssl.keystore.location is set, the
    /// node issues its certificate from that certificate authority, and renews it. Not a Kafka setting.
    ssl_authority_dir: Option<String> = unset("ssl.authority.dir");
    /// Whether clients of SSL listeners log in with a certificate: `none`, `requested` or `required`.
    /// `listener.name.NAME.ssl.client.auth` sets it for one listener; a `SASL_SSL` listener takes only that.
    ssl_client_auth: String = key("ssl.client.auth", "none").bound(CLIENT_AUTH);
    /// PEM files with the certificate chain of this broker and its private key, in one file or several. They
    /// are read again when they change.
    ssl_keystore_location: Option<Vec<String>> = unset("ssl.keystore.location");
    /// The format of the files in `ssl.keystore.location`.
    _: String = key("ssl.keystore.type", "PEM").no_effect(PEM_ONLY);
    /// How a client's certificate becomes a user name: `RULE:pattern/replacement/[LU]` or `DEFAULT` for its
    /// subject, or `SPIFFE:domain` for its SPIFFE ID, separated by commas. The first rule that matches
    /// applies. Can be set for one listener.
    ssl_principal_mapping_rules: String = key("ssl.principal.mapping.rules", "DEFAULT");
    /// A PEM file with the certificate authorities that issue client certificates. It is read again when it
    /// changes. Can be set for one listener.
    ssl_truststore_location: Option<String> = unset("ssl.truststore.location");
    /// The format of the file in `ssl.truststore.location`.
    _: String = key("ssl.truststore.type", "PEM").no_effect(PEM_ONLY);
    /// A PEM file with the store's certificate authorities, if browsers do not trust it. Not a Kafka setting.
    store_ca_file: Option<String> = unset("store.ca.file").since(ClusterVersion::V6);
    /// The disk space for the remote segments that this node has downloaded. Not a Kafka setting.
    store_cache_bytes: i64 = key("store.cache.bytes", "4294967296").at_least(0).since(ClusterVersion::V6);
    /// The store's server, such as `https://minio:9000`; by default, the provider's own. Not a Kafka setting.
    store_endpoint: Option<String> = unset("store.endpoint").since(ClusterVersion::V6);
    /// A file with the keys that encrypt the objects in the store, one per line, the newest last. Each has at
    /// least 32 random bytes. Losing a key loses its objects. Not a Kafka setting.
    store_key_file: Option<String> = unset("store.key.file").since(ClusterVersion::V7);
    /// The URLs under which this node may read backups to restore them. Not a Kafka setting.
    store_restore_urls: Vec<String> = key("store.restore.urls", "").since(ClusterVersion::V6);
    /// The object store: an `s3://`, `gs://` or `az://` URL, or a shared directory. Not a Kafka setting.
    store_url: Option<String> = unset("store.url").since(ClusterVersion::V6);
    /// The CPU time that each pipeline thread may use, in percent of a core, even if the core is otherwise
    /// idle. Not a Kafka setting.
    streams_cpu_percent: i32 = key("streams.cpu.percent", "100").between(1, 100);
    /// The niceness of pipeline threads. Higher values give the broker more priority. Not a Kafka setting.
    streams_niceness: i32 = key("streams.niceness", "5").between(0, 19);
    /// The memory for the state of all pipelines. Beyond that, the tasks with the most state move it to disk.
    /// If not set, memory.bytes may lower it. Not a Kafka setting.
    streams_state_memory_bytes: i64 =
        key("streams.state.memory.bytes", "1073741824").at_least(0);
    /// The maximum number of bytes that a pipeline task reads from the log at a time, but at least one batch.
    /// Not a Kafka setting.
    streams_task_pinned_bytes: i32 = key("streams.task.pinned.bytes", "1048576").at_least(1);
    /// The maximum number of uncommitted bytes of a pipeline task. Beyond that, it stops reading. Not a Kafka
    /// setting.
    streams_task_uncommitted_bytes: i32 =
        key("streams.task.uncommitted.bytes", "8388608").at_least(1);
    /// The number of threads that busy pipelines and SQL queries share; by default, one per core. Light
    /// pipelines have one more. Not a Kafka setting.
    streams_threads: Option<i32> = unset("streams.threads").between(1, 1024);
    /// Principals that have all permissions, separated by semicolons, such as `User:admin`.
    super_users: String = key("super.users", "");
    /// How often to check for hanging transactions, which no coordinator knows. Other transactions end at
    /// their timeout.
    transaction_abort_timed_out_transaction_cleanup_interval_ms: i32 =
        key("transaction.abort.timed.out.transaction.cleanup.interval.ms", "10000").at_least(1);
    /// The maximum timeout that a producer may set for its transactions.
    transaction_max_timeout_ms: i32 = key("transaction.max.timeout.ms", "900000").at_least(1);
    /// Whether records of a transaction are accepted only if their partition has been added to the
    /// transaction.
    _: bool = key("transaction.partition.verification.enable", "true").cluster_wide().no_effect(VERIFIED);
    /// How often to look for expired transactional ids.
    transaction_remove_expired_transaction_cleanup_interval_ms: i32 =
        key("transaction.remove.expired.transaction.cleanup.interval.ms", "3600000").at_least(1);
    /// The batch size for loading the state of transactions.
    _: i32 = key("transaction.state.log.load.buffer.size", "5242880").no_effect(BUFFERS);
    /// The minimum number of in-sync replicas to change the state of a transaction.
    _: i32 = key("transaction.state.log.min.isr", "2").at_least(1).no_effect(MAJORITY);
    /// The number of partitions with which `__transaction_state` is created.
    transaction_state_log_num_partitions: i32 =
        key("transaction.state.log.num.partitions", "50").at_least(1);
    /// The replication factor with which `__transaction_state` is created, limited to the number of nodes.
    transaction_state_log_replication_factor: i16 =
        key("transaction.state.log.replication.factor", "3").at_least(1);
    /// The segment size of `__transaction_state`. The default is small, because only whole segments are
    /// deleted.
    transaction_state_log_segment_bytes: i32 =
        key("transaction.state.log.segment.bytes", "4194304").at_least(1);
    /// The time without use after which a transactional id expires.
    transactional_id_expiration_ms: i32 =
        key("transactional.id.expiration.ms", "604800000").at_least(1);
    /// Whether an out-of-sync replica may become leader.
    _: bool = key("unclean.leader.election.enable", "false").cluster_wide().no_effect(VOTES);
    /// The maximum number of bytes that the settings of one user's topics and groups may take in the
    /// metadata. Not a Kafka setting.
    user_max_config_bytes: i64 = key("user.max.config.bytes", "4194304").at_least(0).cluster_wide();
    /// The maximum number of connections of one user to a node. Further ones are closed after their login.
    /// By default, it is 10,000, or less if memory.bytes is below 2 GiB. Not a Kafka setting.
    user_max_connections: Option<i64> = unset("user.max.connections").at_least(0).cluster_wide();
    /// The maximum memory that the groups of one user may take on the node that coordinates them, with their
    /// members and offsets. By default, 96 MiB, or less on a small node. Not a Kafka setting.
    user_max_group_bytes: Option<i64> = unset("user.max.group.bytes").at_least(0).cluster_wide();
    /// The maximum number of groups of one user that a node coordinates. Not a Kafka setting.
    user_max_groups: i64 = key("user.max.groups", "20000").at_least(0).cluster_wide();
    /// The maximum length of a name that a user may give to a new group, a member or a transactional id. Not
    /// a Kafka setting.
    user_max_name_bytes: i64 = key("user.max.name.bytes", "512").at_least(0).cluster_wide();
    /// Overrides of the `user.max.*` keys for some users, separated by semicolons, such as
    /// `shop:connections=20000;ci:partitions=100`. Not a Kafka setting.
    user_max_overrides: String = key("user.max.overrides", "").cluster_wide();
    /// The maximum number of partitions in the topics of one user. By default, 5,000, or less on a small
    /// node. Not a Kafka setting.
    user_max_partitions: Option<i64> = unset("user.max.partitions").at_least(0).cluster_wide();
    /// The maximum size of the texts and declarations of one user's SQL pipelines. By default, 2 MiB, or less
    /// on a small node. Not a Kafka setting.
    user_max_pipeline_bytes: Option<i64> =
        unset("user.max.pipeline.bytes").at_least(0).cluster_wide().since(ClusterVersion::V6);
    /// The maximum number of SQL pipelines of one user. By default, 500, or less on a small node. Not a Kafka
    /// setting.
    user_max_pipelines: Option<i64> =
        unset("user.max.pipelines").at_least(0).cluster_wide().since(ClusterVersion::V6);
    /// The maximum number of one user's producer ids, summed over a node's partitions. By default, 1,280 for
    /// each MiB of memory.bytes. Not a Kafka setting.
    user_max_producers: Option<i64> =
        unset("user.max.producers").at_least(0).cluster_wide().since(ClusterVersion::V6);
    /// The maximum memory that one user's entries in the schema registry may take. By default, 64 MiB, or
    /// less on a small node. Not a Kafka setting.
    user_max_schema_bytes: Option<i64> =
        unset("user.max.schema.bytes").at_least(0).cluster_wide().since(ClusterVersion::V6);
    /// The maximum number of partitions in all share sessions of one user with a node. By default, 200,000,
    /// or less on a small node. Not a Kafka setting.
    user_max_share_partitions: Option<i64> = unset("user.max.share.partitions").at_least(0).cluster_wide();
    /// The maximum number of share sessions of one user with a node. Not a Kafka setting.
    user_max_share_sessions: i64 =
        key("user.max.share.sessions", "1500").at_least(0).cluster_wide();
    /// The maximum number of partitions in the open transactions of one user that a node coordinates. By
    /// default, 200,000, or less on a small node. Not a Kafka setting.
    user_max_transaction_partitions: Option<i64> =
        unset("user.max.transaction.partitions").at_least(0).cluster_wide();
    /// The maximum number of transactional ids of one user that a node coordinates. By default, 100,000, or
    /// less on a small node. Not a Kafka setting.
    user_max_transactional_ids: Option<i64> = unset("user.max.transactional.ids").at_least(0).cluster_wide();
    /// The URLs at which this node may call workers, such as `https://*.workers.example:8443`, and the
    /// private ranges to which their names may resolve, such as `10.1.0.0/16`. Not a Kafka setting.
    workers_allow: Vec<String> = key("workers.allow", "");
    /// A directory with a file for each worker, which has the keys that sign its calls, and optionally a
    /// bearer token. Every node needs the same files. Not a Kafka setting.
    workers_secrets_dir: Option<String> = unset("workers.secrets.dir");
    /// A PEM file with the certificate authorities of workers; by default, those that browsers trust. Not a
    /// Kafka setting.
    workers_truststore_location: Option<String> = unset("workers.truststore.location");
}

#[cfg(test)]
pub(super) mod tests;
