//! The input of the tracker: a group as its coordinator sees it at one moment. Times are in milliseconds.

use vltava_protocol::format::Since;
use vltava_protocol::ids::TopicPartition;

use crate::stats::NotReady;

/// One group.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    pub consumers: Consumers,
    pub members: Vec<Member>,
    /// The members that have caused the latest rebalances, and when. They may have left since.
    pub rebalanced_by: Vec<(i64, Member)>,
    pub is_rebalancing: bool,
    /// When the group entered its state.
    pub changed_at: i64,
    /// The time of its latest commit, with or without progress.
    pub committed_at: Option<i64>,
    /// For so long, a member that has crashed may keep its partitions.
    pub session_timeout_ms: i64,
    /// The partitions in which it has a position.
    pub partitions: Vec<PartitionState>,
    /// The number of others that are assigned to a member, and have records.
    pub uncommitted: u64,
    /// Why a streams group cannot assign tasks. The tracker adds the duration.
    pub not_ready: Since<6, NotReady>,
}

/// Who reads for a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Consumers {
    /// Members with partitions of their own.
    #[default]
    Members,
    /// Consumers that choose their partitions themselves, and are not members.
    Unmanaged,
    /// The members of a share group.
    Queue,
}

/// One member.
#[derive(Clone, Debug, Default)]
pub struct Member {
    /// A hash of its member id.
    pub id: u64,
    pub client_id: String,
    pub has_partitions: bool,
    /// Whether the current rebalance waits for it.
    pub is_awaited: bool,
}

/// One partition of a group.
#[derive(Clone, Debug)]
pub struct PartitionState {
    pub tp: TopicPartition,
    /// The committed offset. In a share group, the number of offsets that are done.
    pub position: i64,
    /// The member that it is assigned to. Not for share groups.
    pub owner: Option<u64>,
    /// The offsets that could be delivered now: not those behind an open transaction, and not those that are
    /// not due. `None` if the partition is unavailable.
    pub unread: Option<i64>,
    /// Whether one of them is neither a marker nor aborted; `None` if that was not measured this time.
    pub has_record: Option<bool>,
    /// Whether an idle member of a share group has not fetched from it for
    /// [`UNFETCHED_MS`](super::UNFETCHED_MS).
    pub is_unfetched: bool,
    /// The key of a share group with the most waiting records.
    pub blocked_key: Option<BlockedKey>,
}

/// Records that wait for an earlier one with their key.
#[derive(Clone, Copy, Debug)]
pub struct BlockedKey {
    /// The earlier record, and how often it was delivered.
    pub offset: i64,
    pub deliveries: u16,
    /// Whether one of those deliveries has failed.
    pub has_failed: bool,
    pub waiting_records: u64,
}
