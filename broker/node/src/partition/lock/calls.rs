//! Runs the calls that change a replica.
//!
//! **Invariant:** a call that panics fences the replica before the lock is released, and none of its
//! messages or acknowledgements is sent. The panic then continues in the caller.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use vltava_protocol::ids::Offset;
use vltava_replication::replica::{Output, Replica};
use vltava_storage::ids::LogIndex;
use vltava_storage::log::PartitionLog;

use super::ReplicaGuard;
use crate::partition::{Partition, Sender, position};
use crate::wakeups;

impl Partition {
    /// Runs a call without output under the lock. It does not count as activity of a quiescent group.
    pub fn with_replica<R>(&self, call: impl FnOnce(&mut Replica<Sender>) -> R) -> R {
        let mut guard = self.replica.lock();
        match catch_unwind(AssertUnwindSafe(|| call(&mut guard.locked.replica))) {
            Ok(result) => result,
            Err(panic) => self.fence_after(guard, panic),
        }
    }

    /// Runs [`Replica::with_log`] under the lock.
    pub(in crate::partition) fn with_log<R>(
        &self,
        change: impl FnOnce(&mut PartitionLog) -> R,
    ) -> Option<R> {
        self.with_replica(|replica| replica.with_log(change))
    }

    /// Runs a call under the lock, then sends the outcomes of appends and wakes waiters without it.
    pub(in crate::partition) fn drive<R>(
        &self,
        call: impl FnOnce(&mut Replica<Sender>, &mut Output<Sender>) -> R,
    ) -> R {
        self.drive_locked(self.replica.lock(), call)
    }

    pub(in crate::partition) fn drive_locked<R>(
        &self,
        mut guard: ReplicaGuard<'_>,
        call: impl FnOnce(&mut Replica<Sender>, &mut Output<Sender>) -> R,
    ) -> R {
        let mut output = Output::default();
        let before = position(&guard);
        match catch_unwind(AssertUnwindSafe(|| call(&mut guard.locked.replica, &mut output))) {
            Ok(result) => {
                self.complete(guard, before, &mut output);
                result
            }
            Err(panic) => self.fence_after(guard, panic),
        }
    }

    /// The log may have a batch that Raft does not know, or a producer without its batch.
    #[cold]
    fn fence_after(&self, mut guard: ReplicaGuard<'_>, panic: Box<dyn Any + Send>) -> ! {
        // The call may have queued items for the flusher.
        let mut output = Output { needs_flush: true, ..Output::default() };
        guard.locked.replica.fence("a change of the replica has panicked", &mut output);
        let unchanged = position(&guard);
        self.complete(guard, unchanged, &mut output);
        resume_unwind(panic)
    }

    /// Carries out the output of a call, and releases the lock. `before` is the position before the call.
    fn complete(
        &self,
        mut guard: ReplicaGuard<'_>,
        before: (LogIndex, Offset),
        output: &mut Output<Sender>,
    ) {
        let replica = &mut guard.locked.replica;
        let has_new_leadership = self.publish(replica);
        let after = position(replica);
        let has_moved = has_new_leadership || after != before;
        if after.1 != before.1 {
            self.announce_log_start(after.1);
        }
        if output.needs_flush {
            wakeups::wake(replica.flush_queue());
        }
        // Under the lock, so that messages are sent in the order of the calls.
        for peer in self.send(output) {
            replica.report_unreachable(peer, output);
            wakeups::wake(replica.flush_queue());
        }
        self.send(output);
        drop(guard);
        if !output.reads.is_empty() {
            self.read_cold(std::mem::take(&mut output.reads));
        }
        if output.has_failed_transfer {
            // The follower may have rejected damaged records.
            self.verdict();
        }
        for (sender, outcome) in output.outcomes.drain(..) {
            // The producer may be gone, but its batch remains in the log.
            let _ = sender.send(outcome);
        }
        if has_moved {
            self.wake();
        }
    }
}
