//! Tagged fields that only Vltava knows. Other brokers skip them, as the protocol demands.

/// In OffsetCommit and AlterShareGroupOffsets: the group may have members, and they resume from these
/// offsets.
pub const RESTART_MEMBERS_TAG: i32 = 10_000;

/// In AlterShareGroupOffsets: the records at these offsets, or all for -1, were set aside and are delivered
/// again.
pub const REDRIVE_TAG: i32 = 10_001;

/// In a partition of the response to DescribeShareGroupOffsets version 0: the lag that version 1 has.
pub const LAG_TAG: i32 = 10_002;

/// In DescribeCluster: a call to the schema registry, and in the response its result. Both are JSON.
pub const REGISTRY_TAG: i32 = 10_002;

/// In the response to `DescribeQuorum`: the ids of the secrets and CAs of each node, as JSON.
pub const KEYS_TAG: i32 = 10_003;

/// In `ElectLeaders`: a call of `vltava cluster recover`, as JSON. In the response: the plan as JSON, or the
/// message of the error.
pub const RECOVERY_TAG: i32 = 10_004;

/// In DescribeCluster: empty, and in the response the verdict on the cluster's health, as JSON.
pub const VERDICT_TAG: i32 = 10_005;

/// In DescribeCluster: empty, and in the response the admin listener of the broker, as `http://IP:PORT`,
/// `https://IP:PORT` or `off`.
pub const ADMIN_TAG: i32 = 10_006;
