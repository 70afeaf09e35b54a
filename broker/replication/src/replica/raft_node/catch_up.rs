//! Sends entries that are not in memory to a follower that is far behind, one message at a time.
//!
//! ```text
//! raft asks for cold entries ─> ColdRead ─> the driver reserves memory ─> start_read ─> StartedRead
//!                                  ^                                                        │
//!                                  └── the follower needs more ── on_read <── the driver reads, unlocked
//! ```
//!
//! **Invariants**
//! - A follower has at most one pending read, and raft gets exactly the batches of that read.
//! - A read is pending for as long as its [`ColdRead`] exists. A driver may drop it, and raft then asks again
//!   at the follower's next response.
//! - The result of a read counts only if this replica has led in one term since the read started. The log
//!   cannot have been truncated then.

use std::sync::Arc;

use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::{BatchRange, ReadError};

use super::{RaftNode, Role};
use crate::replica::log_store::{Batches, PendingRead};

/// A follower needs entries that must be read outside the lock.
#[derive(Debug)]
pub struct ColdRead {
    /// The follower.
    pub to: ReplicaId,
    /// The log store has a weak reference to this.
    token: Arc<()>,
}

/// A [`ColdRead`] whose entries are chosen. That happens as late as possible, because the follower's progress
/// can change while the read waits for memory.
#[derive(Debug)]
pub struct StartedRead {
    read: ColdRead,
    term: u64,
    range: BatchRange,
    bytes_max: u64,
}

impl StartedRead {
    /// The size of the first batch in bytes. Blocks on the disk.
    pub fn first_batch_bytes(&self) -> Result<usize, ReadError> {
        self.range.first_batch_bytes()
    }

    /// Copies the batches of one message: at least one, then up to `bytes_max`. Blocks on the disk.
    pub fn read(&self, bytes_max: u64) -> Result<Batches, ReadError> {
        self.range.read(bytes_max.min(self.bytes_max))
    }

    /// Returns the read, so that it can be started again later.
    pub fn postpone(self) -> ColdRead {
        self.read
    }
}

impl RaftNode {
    /// Returns the reads that raft has asked for since the last call, without those that are pending.
    pub fn take_cold_reads(&mut self) -> Vec<ColdRead> {
        let requested = self.node.store().take_requested();
        if requested.is_empty() {
            return Vec::new();
        }
        // Raft does not tell the store which follower needs the entries.
        let next_indexes = self.peers().filter_map(|to| Some((to, self.next_to_send(to)?)));
        let mut needed: Vec<_> =
            next_indexes.filter(|(_, next)| requested.contains(next)).collect();
        needed.sort_unstable();
        let pending = &mut self.node.mut_store().pending;
        pending.retain(PendingRead::is_alive);
        needed.retain(|(to, _)| pending.iter().all(|read| read.to != *to));
        let begin = |(to, from)| {
            let read = ColdRead { to, token: Arc::new(()) };
            pending.push(PendingRead { to, from, token: Arc::downgrade(&read.token) });
            read
        };
        needed.into_iter().map(begin).collect()
    }

    /// Chooses the entries of a read. `None` if nothing can be sent to its follower now.
    pub fn start_read(&self, read: ColdRead) -> Option<StartedRead> {
        let range = self.log().batches_from(self.next_to_send(read.to)?)?;
        Some(StartedRead { read, term: self.term(), range, bytes_max: self.node.raft.max_msg_size })
    }

    /// Sends the batches of a read, and asks for the next read. Returns false if the read is outdated.
    ///
    /// Errors: the read has failed, and is not outdated. It is repeated at the follower's next response.
    pub fn on_read(
        &mut self,
        started: StartedRead,
        batches: Result<Batches, ReadError>,
    ) -> Result<bool, ReadError> {
        let to = started.read.to;
        let term = started.term;
        let indexes = started.range.indexes();
        drop(started);
        self.node.mut_store().pending.retain(PendingRead::is_alive);
        let Some(next) = self.next_to_send(to) else { return Ok(false) };
        if term != self.term() || next != indexes.start || next < self.log().first_index() {
            // While this read was pending, raft may have asked for other entries.
            self.node.raft.send_append(to.0);
            return Ok(false);
        }
        let batches = batches.inspect_err(|error| self.node.store().note_damage(error))?;
        self.node.store().set_read(batches);
        self.node.raft.send_append(to.0);
        self.node.store().set_read(Batches::new());
        // This also applies to entries that are in memory. Raft would send all of those at once, and the
        // messages that a link then drops would set the follower back to entries that it already has.
        if let Some(next) = self.next_to_send(to).filter(|next| indexes.contains(next)) {
            self.node.store().request(next);
        }
        Ok(true)
    }

    /// The next index that `follower` needs. `None` if this replica does not lead, has sent its whole log, or
    /// must wait for a response of the follower.
    fn next_to_send(&self, follower: ReplicaId) -> Option<LogIndex> {
        let progress = self.node.raft.prs().get(follower.0)?;
        let next = LogIndex(progress.next_idx);
        let may_send = self.role() == Role::Leader && !progress.is_paused();
        (may_send && next <= self.log().last_index()).then_some(next)
    }
}

#[cfg(test)]
mod tests;
