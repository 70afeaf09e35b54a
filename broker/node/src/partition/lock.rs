//! The lock of a replica, and what can be learned about the replica without it.
//!
//! The lock is held during writes to the log, so a disk that hangs can hold it forever.
//!
//! **Invariants**
//! - Every release of the lock publishes the replica's [`Status`].
//! - Only [`calls`] can change the replica, so a panic cannot leave a partial change in service.

use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RwLock};
use vltava_replication::replica::Replica;
use vltava_replication::replica::raft_node::RaftNode;
use vltava_storage::log::PartitionLog;

use super::Sender;

mod calls;

/// A lock is *stuck* if one holder keeps it during this many waits of this length. A single long wait would
/// also time out while the process is suspended.
const STUCK_WAITS: u32 = 5;
const STUCK_WAIT: Duration = Duration::from_millis(200);

/// The state of a replica at the last release of its lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Status {
    /// The Raft term, or 0 while the replica is out of service.
    pub term: u64,
    /// The replica is out of service.
    pub is_fenced: bool,
    /// The partition accepts no records until a new segment can be created.
    pub has_failed_write: bool,
    /// The replica keeps rejecting snapshots, other than for space.
    pub keeps_rejecting_snapshots: bool,
    /// The disk space in bytes that the replica needs to catch up, if it does not have it.
    pub snapshot_needs: Option<u64>,
}

impl Status {
    fn of(replica: &Replica<Sender>) -> Self {
        Self {
            term: replica.group().map_or(0, RaftNode::term),
            is_fenced: replica.fenced().is_some(),
            has_failed_write: replica.log().is_some_and(PartitionLog::has_failed_write),
            keeps_rejecting_snapshots: replica.keeps_rejecting_snapshots(),
            snapshot_needs: replica.snapshot_needs(),
        }
    }
}

/// A replica behind its lock.
pub(super) struct ReplicaLock {
    locked: Mutex<Locked>,
    status: RwLock<Status>,
    /// The number of the current holder, or of the next one. Only the holder changes it.
    holder: AtomicU64,
    /// The last holder that was found to be stuck, or 0.
    stuck_holder: AtomicU64,
}

struct Locked {
    replica: Replica<Sender>,
    /// A copy of the published status, so that a release without a change takes no second lock.
    published: Status,
}

impl ReplicaLock {
    pub(super) fn new(replica: Replica<Sender>) -> Self {
        let published = Status::of(&replica);
        Self {
            locked: Mutex::new(Locked { replica, published }),
            status: RwLock::new(published),
            holder: AtomicU64::new(1),
            stuck_holder: AtomicU64::new(0),
        }
    }

    pub(super) fn lock(&self) -> ReplicaGuard<'_> {
        ReplicaGuard { lock: self, locked: self.locked.lock() }
    }

    pub(super) fn try_lock(&self) -> Option<ReplicaGuard<'_>> {
        self.locked.try_lock().map(|locked| ReplicaGuard { lock: self, locked })
    }

    pub(super) fn try_lock_for(&self, timeout: Duration) -> Option<ReplicaGuard<'_>> {
        self.locked.try_lock_for(timeout).map(|locked| ReplicaGuard { lock: self, locked })
    }

    /// Waits for a busy lock, but not for a stuck one. It takes a second to detect that, and later calls
    /// return at once.
    pub(super) fn lock_unless_stuck(&self) -> Option<ReplicaGuard<'_>> {
        loop {
            let holder = self.holder.load(Ordering::Relaxed);
            if holder == self.stuck_holder.load(Ordering::Relaxed) {
                return self.try_lock();
            }
            if let Some(guard) = (0..STUCK_WAITS).find_map(|_| self.try_lock_for(STUCK_WAIT)) {
                return Some(guard);
            }
            self.stuck_holder.fetch_max(holder, Ordering::Relaxed);
        }
    }

    /// If the lock is taken, a number that changes at its next release.
    pub(super) fn holder(&self) -> Option<u64> {
        self.locked.is_locked().then(|| self.holder.load(Ordering::Relaxed))
    }

    pub(super) fn status(&self) -> Status {
        *self.status.read()
    }
}

/// A locked replica.
pub(super) struct ReplicaGuard<'a> {
    lock: &'a ReplicaLock,
    locked: MutexGuard<'a, Locked>,
}

impl Deref for ReplicaGuard<'_> {
    type Target = Replica<Sender>;

    fn deref(&self) -> &Self::Target {
        &self.locked.replica
    }
}

impl Drop for ReplicaGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        let status = Status::of(&self.locked.replica);
        if status != self.locked.published {
            self.locked.published = status;
            *self.lock.status.write() = status;
        }
        // The lock excludes other writers, so this needs no atomic addition.
        let holder = &self.lock.holder;
        holder.store(holder.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }
}
