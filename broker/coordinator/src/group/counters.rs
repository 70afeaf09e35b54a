//! The event counters of a shard, for metrics.

/// Counts of events since the shard was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Offset commits that were accepted.
    pub offset_commits: u64,
    /// Offsets that OffsetDelete, DeleteGroups or the deletion of a topic removed.
    pub offset_deletions: u64,
    pub offsets_expired: u64,
    /// Rebalances that were started.
    pub rebalances: u64,
    /// Rebalances whose assignment was committed.
    pub rebalances_completed: u64,
}
