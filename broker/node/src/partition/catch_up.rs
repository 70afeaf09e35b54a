//! Reads the log for a follower that is far behind, outside the partition's lock.
//!
//! **Invariant:** memory of the pool `catch_up` is reserved before each read. The batches own that
//! reservation, so it ends exactly when they are freed: after the socket has taken them, or wherever they are
//! dropped before that.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use vltava_base::resources::{Pool, Reservation};
use vltava_base::tasks;
use vltava_port::bugs::planted;
use vltava_protocol::ids::TopicId;
use vltava_replication::replica::raft_node::{Batches, ColdRead};

use super::Partition;

/// The size of a read, unless its first batch is larger.
const READ_BYTES: usize = 1 << 20;
/// The memory that a batch needs in addition to its bytes, as an entry of a queued message.
const BATCH_OVERHEAD_BYTES: usize = 192;
/// A read that has not returned counts as one failure per interval. A failed one is repeated sooner.
const FAILURE_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a failed read. Otherwise each response of the follower would repeat it.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The name of the work among the partition's failures.
const WORK: &str = "read records for a follower";

/// A read that has not happened, because its first batch is larger than its reservation.
struct Oversized {
    read: ColdRead,
    bytes: usize,
}

impl Partition {
    /// Starts a task for each read. The reads for one node take turns, in the order of their arrival.
    pub(super) fn read_cold(&self, reads: Vec<ColdRead>) {
        for read in reads {
            // Without a node, nothing could be sent. The replica asks again when the follower responds.
            let Some(node) = self.node_of(read.to) else { continue };
            let mut memory = self.peers.catch_up_memory(node);
            if self.topic_id() == TopicId::ZERO {
                // A node needs the metadata first, so that log does not wait for the turns of all partitions.
                memory = memory.of(None);
            }
            let task = catch_up(self.own.clone(), memory, read);
            drop(tasks::spawn_on(self.peers.runtime(), task));
        }
    }

    /// Whether the reads for a follower have been failing or hanging for minutes.
    pub fn keeps_failing_catch_up(&self) -> bool {
        !self.catch_up_failures.lasting(Instant::now()).is_empty()
    }

    /// Reads and sends up to `bytes`, for which `held` was reserved. Blocks on the disk.
    fn read_and_send(&self, read: ColdRead, held: Reservation, bytes: usize) -> Option<Oversized> {
        let follower = read.to;
        let started = self.replica.lock().start_read(read)?;
        let batches = match started.first_batch_bytes() {
            Ok(first) if first > bytes => {
                return Some(Oversized { read: started.postpone(), bytes: first });
            }
            Ok(_) => started.read(READ_BYTES as u64).map(|batches| owning(batches, held)),
            Err(error) => Err(error),
        };
        if let Err(error) = self.drive(|replica, output| replica.on_read(started, batches, output))
        {
            self.failed_reads.lock().insert(follower);
            self.note_failed_read(&error.to_string());
            self.on_read_error(&error);
        }
        None
    }

    fn note_failed_read(&self, error: &str) {
        tracing::warn!(partition = %self.tp(), error, "cannot read records for a follower");
        self.catch_up_failures.note(WORK, FAILURE_INTERVAL, Instant::now());
    }
}

/// Completes one read. It does not keep a deleted partition alive while it waits for memory.
async fn catch_up(own: Weak<Partition>, memory: Pool, mut read: ColdRead) {
    let follower = read.to;
    if own.upgrade().is_some_and(|partition| partition.failed_reads.lock().remove(&follower)) {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    let mut bytes = READ_BYTES;
    loop {
        let reserved = if planted("catch-up reserves no memory") { 0 } else { bytes };
        let held = memory.acquire(reserved).await;
        let Some(partition) = own.upgrade() else { return };
        let reader = partition.clone();
        let mut reading =
            pin!(tasks::spawn_blocking(move || reader.read_and_send(read, held, bytes)));
        let result = loop {
            match tokio::time::timeout(FAILURE_INTERVAL, &mut reading).await {
                Ok(result) => break result,
                Err(_) => partition.note_failed_read("the disk does not respond"),
            }
        };
        match result {
            // A reservation never grows, because two reads that did so could wait for each other.
            Ok(Some(oversized)) => (read, bytes) = (oversized.read, oversized.bytes),
            Err(error) if error.is_panic() => {
                partition.failed_reads.lock().insert(follower);
                return partition.note_failed_read(&error.to_string());
            }
            Ok(None) | Err(_) => return,
        }
    }
}

/// A batch that keeps the reservation of its read.
struct ReservedBatch {
    batch: Bytes,
    _reservation: Arc<Reservation>,
}

impl AsRef<[u8]> for ReservedBatch {
    fn as_ref(&self) -> &[u8] {
        &self.batch
    }
}

/// Makes the batches own as much of the reservation as they need, and releases the rest.
fn owning(batches: Batches, mut held: Reservation) -> Batches {
    held.shrink_to(batches.iter().map(|(.., batch)| batch.len() + BATCH_OVERHEAD_BYTES).sum());
    let held = Arc::new(held);
    let own = |batch| Bytes::from_owner(ReservedBatch { batch, _reservation: held.clone() });
    batches.into_iter().map(|(index, epoch, batch)| (index, epoch, own(batch))).collect()
}

#[cfg(test)]
mod tests;
