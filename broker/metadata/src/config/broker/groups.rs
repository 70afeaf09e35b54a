//! The rows of the broker's table whose keys begin with `group.`. They use the imports of that table.

macro_rules! group_keys {
    ([$($before:tt)*] [$($after:tt)*]) => {
        config_table! {
            $($before)*
            /// The minimum time between two assignments of a consumer group.
            group_consumer_assignment_interval_ms: i32 =
                key("group.consumer.assignment.interval.ms", "1000").at_least(0).cluster_wide();
            /// The assignors offered to consumer groups; the first is the default.
            group_consumer_assignors: Vec<String> = key("group.consumer.assignors", "uniform,range");
            /// The heartbeat interval of members of a consumer group. It is shorter while the group changes.
            group_consumer_heartbeat_interval_ms: i32 =
                key("group.consumer.heartbeat.interval.ms", "5000").at_least(1);
            /// The maximum heartbeat interval that a consumer group may ask for.
            group_consumer_max_heartbeat_interval_ms: i32 =
                key("group.consumer.max.heartbeat.interval.ms", "15000").at_least(1);
            /// The maximum session timeout that a consumer group may ask for.
            group_consumer_max_session_timeout_ms: i32 =
                key("group.consumer.max.session.timeout.ms", "60000").at_least(1);
            /// The maximum number of members of a consumer group.
            group_consumer_max_size: i32 = key("group.consumer.max.size", "2147483647").at_least(1);
            /// The directions in which a group may change between the classic and the consumer protocol while
            /// it has members.
            group_consumer_migration_policy: String =
                key("group.consumer.migration.policy", "bidirectional").bound(Bound::OneOf(MIGRATIONS));
            /// The minimum heartbeat interval that a consumer group may ask for.
            group_consumer_min_heartbeat_interval_ms: i32 =
                key("group.consumer.min.heartbeat.interval.ms", "5000").at_least(1);
            /// The minimum session timeout that a consumer group may ask for.
            group_consumer_min_session_timeout_ms: i32 =
                key("group.consumer.min.session.timeout.ms", "45000").at_least(1);
            /// How often subscriptions by pattern are matched against the topics again.
            _: i32 =
                key("group.consumer.regex.refresh.interval.ms", "600000")
                    .at_least(10_000).internal().no_effect(ON_CHANGE);
            /// The session timeout of members of a consumer group.
            group_consumer_session_timeout_ms: i32 =
                key("group.consumer.session.timeout.ms", "45000").at_least(1);
            /// The supported group protocols.
            _: Vec<String> =
                key("group.coordinator.rebalance.protocols", "classic,consumer,streams")
                    .bound(Bound::Each(PROTOCOLS)).no_effect(ALL_PROTOCOLS);
            /// How long a new classic group waits for more members before its first rebalance.
            group_initial_rebalance_delay_ms: i32 = key("group.initial.rebalance.delay.ms", "3000");
            /// The maximum memory that the members of one group may take with their subscriptions and
            /// metadata. Not a Kafka setting.
            group_max_bytes: i64 = key("group.max.bytes", "67108864").at_least(0).cluster_wide();
            /// The maximum session timeout that a member of a classic group may ask for.
            group_max_session_timeout_ms: i32 = key("group.max.session.timeout.ms", "1800000");
            /// The maximum number of members of a classic group.
            group_max_size: i32 = key("group.max.size", "2147483647").at_least(1);
            /// The maximum memory that one member of a group may take with its subscription and metadata. Not
            /// a Kafka setting.
            group_member_max_bytes: i64 = key("group.member.max.bytes", "4194304").at_least(0).cluster_wide();
            /// The maximum number of groups with metrics of their own; those of the others are summed up. Not
            /// a Kafka setting.
            group_metrics_max: i32 = key("group.metrics.max", "100").at_least(0);
            /// The minimum session timeout that a member of a classic group may ask for.
            group_min_session_timeout_ms: i32 = key("group.min.session.timeout.ms", "6000");
            /// The minimum time between two assignments of a share group.
            group_share_assignment_interval_ms: i32 =
                key("group.share.assignment.interval.ms", "1000").at_least(0).cluster_wide();
            /// The maximum number of delivery attempts before a share group sets a record aside.
            group_share_delivery_count_limit: i32 =
                key("group.share.delivery.count.limit", "5").between(1, 1000);
            /// The heartbeat interval of members of a share group.
            group_share_heartbeat_interval_ms: i32 =
                key("group.share.heartbeat.interval.ms", "5000").at_least(1);
            /// The maximum number of share sessions of a node. Each consumer has one with every node that it
            /// reads from.
            group_share_max_share_sessions: i32 =
                key("group.share.max.share.sessions", "2000").at_least(1).cluster_wide();
            /// The maximum number of members of a share group.
            group_share_max_size: i32 = key("group.share.max.size", "200").between(1, 1000);
            /// The maximum number of records that wait in a share group for their delivery time or for an
            /// earlier record with their key. Each takes about 200 bytes of memory. At the limit, partitions
            /// with at least 1 % of them deliver no new records. Not a Kafka setting.
            group_share_max_waiting_records: i32 =
                key("group.share.max.waiting.records", "2000000").at_least(100);
            /// The maximum number of records of a partition that the consumers of a share group hold at a
            /// time.
            group_share_partition_max_record_locks: i32 =
                key("group.share.partition.max.record.locks", "2000").between(1, 100_000);
            /// How long a consumer of a share group may hold a record.
            group_share_record_lock_duration_ms: i32 =
                key("group.share.record.lock.duration.ms", "30000").between(1000, 3_600_000);
            /// The session timeout of members of a share group.
            group_share_session_timeout_ms: i32 = key("group.share.session.timeout.ms", "45000").at_least(1);
            /// The minimum time between two assignments of a streams group.
            group_streams_assignment_interval_ms: i32 =
                key("group.streams.assignment.interval.ms", "1000")
                    .at_least(0).cluster_wide().since(ClusterVersion::V6);
            /// The assignors offered to streams groups.
            _: Vec<String> =
                key("group.streams.assignors", "sticky")
                    .bound(Bound::Each(&["sticky"])).no_effect(STICKY).since(ClusterVersion::V6);
            /// The heartbeat interval of the members of a streams group.
            group_streams_heartbeat_interval_ms: i32 =
                key("group.streams.heartbeat.interval.ms", "5000").at_least(1).since(ClusterVersion::V6);
            /// How long an empty streams group waits for more members before it assigns tasks.
            group_streams_initial_rebalance_delay_ms: i32 =
                key("group.streams.initial.rebalance.delay.ms", "3000").at_least(0).since(ClusterVersion::V6);
            /// The maximum heartbeat interval that a streams group may ask for.
            group_streams_max_heartbeat_interval_ms: i32 =
                key("group.streams.max.heartbeat.interval.ms", "15000").at_least(1).since(ClusterVersion::V6);
            /// The maximum session timeout that a streams group may ask for.
            group_streams_max_session_timeout_ms: i32 =
                key("group.streams.max.session.timeout.ms", "60000").at_least(1).since(ClusterVersion::V6);
            /// The maximum number of members of a streams group. Each stream thread is a member.
            group_streams_max_size: i32 =
                key("group.streams.max.size", "2147483647").at_least(1).since(ClusterVersion::V6);
            /// The maximum number of standbys that a streams group may ask for.
            group_streams_max_standby_replicas: i32 =
                key("group.streams.max.standby.replicas", "2").at_least(0).since(ClusterVersion::V6);
            /// The minimum heartbeat interval that a streams group may ask for.
            group_streams_min_heartbeat_interval_ms: i32 =
                key("group.streams.min.heartbeat.interval.ms", "5000").at_least(1).since(ClusterVersion::V6);
            /// The minimum session timeout that a streams group may ask for.
            group_streams_min_session_timeout_ms: i32 =
                key("group.streams.min.session.timeout.ms", "45000").at_least(1).since(ClusterVersion::V6);
            /// The number of standbys of each stateful task of a streams group.
            group_streams_num_standby_replicas: i32 =
                key("group.streams.num.standby.replicas", "0").at_least(0).since(ClusterVersion::V6);
            /// The client tags over which standbys are spread.
            _: Vec<String> =
                key("group.streams.rack.aware.assignment.tags", "")
                    .no_effect(NO_TAGS).since(ClusterVersion::V6);
            /// The session timeout of the members of a streams group.
            group_streams_session_timeout_ms: i32 =
                key("group.streams.session.timeout.ms", "45000").at_least(1).since(ClusterVersion::V6);
            /// How often the members of a streams group report the offsets of their local state.
            group_streams_task_offset_interval_ms: i32 =
                key("group.streams.task.offset.interval.ms", "60000")
                    .at_least(1).internal().since(ClusterVersion::V6);
            $($after)*
        }
    };
}

pub(super) use group_keys;
