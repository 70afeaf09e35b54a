//! Keeps the files of a snapshot while a follower fetches them, and the later batches until it has caught up.
//! A backup keeps them in the same way until it has read them.
//!
//! Retention and compaction continue meanwhile; only the deletion of these files waits. A hold never costs
//! the leader its own disk: all holds end when it gets [crowded](PartitionLog::is_crowded).

use super::PartitionLog;
use crate::ids::{Generation, ReplicaId};

/// For whom files are kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Holder {
    Follower(ReplicaId),
    /// A backup, by the number of its attempt.
    Backup(u64),
}

/// What is kept for one holder: the replicated log, and the compacted part that it was offered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hold {
    holder: Holder,
    pub(super) list: Option<Generation>,
}

impl PartitionLog {
    /// Keeps the files of the current [manifest](PartitionLog::manifest) for `holder`, until
    /// [`PartitionLog::release_for`], or until the disk runs out of space. The caller limits the time.
    pub fn hold_for(&mut self, holder: Holder) {
        self.holds.retain(|hold| hold.holder != holder);
        self.holds.push(Hold { holder, list: self.state.compacted });
    }

    /// Ends the hold for `holder`, if there is one, and deletes the replicated log that only it has kept.
    pub fn release_for(&mut self, holder: Holder) {
        self.holds.retain(|hold| hold.holder != holder);
        self.advance_floor();
    }

    /// Ends all holds if the disk needs their space.
    pub(super) fn limit_holds(&mut self) {
        if !self.holds.is_empty() && self.is_crowded() {
            tracing::warn!(replica = %self.replica, "cannot keep a snapshot: the disk is nearly full");
            self.holds.clear();
        }
    }

    /// Whether the disk is nearly full, and the files that are only kept for others take more than is free.
    pub(super) fn is_crowded(&self) -> bool {
        let free_bytes = || if self.disk.is_short() { 0 } else { self.disk.free_bytes() };
        self.disk.is_tight() && self.obsolete_bytes() > free_bytes()
    }
}
