//! The timers of a shard.

use super::ids::{GroupId, MemberId};

/// The deadlines of a shard. A session's deadline moves with every heartbeat, so the exact value is kept in
/// the member. The entry here may be earlier
/// ([`no_later_than`](crate::timers::Timers::no_later_than)); its handler checks the member and
/// sets the timer again.
pub(crate) type Timers = crate::timers::Timers<Timer>;

/// The purpose of a timer. Each purpose has at most one deadline.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// The session of a member, or of a pending member (one that has an id and has not joined yet), may have
    /// expired.
    Session(GroupId, MemberId),
    /// The join phase of a rebalance ends.
    Join(GroupId),
    /// The sync phase of a rebalance ends.
    Sync(GroupId),
    /// A member of a modern group has not done in time what the next assignment requires of it.
    Rebalance(GroupId, MemberId),
    /// A member of a share group may hold an expired lock.
    Lock(GroupId),
    /// A share group continues to load its partitions.
    Load(GroupId),
    /// The next check for expired offsets is due.
    Expiry,
}
