//! The queue of messages to another node on one lane. Adding a message never blocks, and the
//! number of bytes is bounded.

use std::collections::VecDeque;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use vltava_replication::codec::message_bytes;
use vltava_replication::leaders::Leader;
use vltava_replication::replica::message::{PeerBody, PeerMessage};

/// The maximum number of queued bytes. An empty queue accepts a message of any size.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// Once a frame has this many bytes, no further message is added to it.
const FRAME_BYTES_FULL: usize = 1 << 20;
/// The maximum number of leader changes in one frame.
const FRAME_LEADERS_MAX: usize = 10_000;

/// The connection that a message takes. Votes and acknowledgements never wait behind data.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Lane {
    Control,
    Data,
    /// Complete logs for new replicas, which are throttled.
    Chunks,
}

impl Lane {
    /// The lane of a message.
    pub fn of(body: &PeerBody) -> Self {
        match body {
            PeerBody::Append { .. } | PeerBody::Snapshot { .. } => Self::Data,
            PeerBody::Chunk { .. } => Self::Chunks,
            _ => Self::Control,
        }
    }
}

/// A bounded, non-blocking queue of the messages to one node on one lane.
#[derive(Debug, Default)]
pub struct Outbox {
    waiting: Mutex<Waiting>,
    filled: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    /// Whether there is a connection.
    is_open: bool,
    messages: VecDeque<PeerMessage>,
    bytes: usize,
    leaders: Vec<Leader>,
}

impl Waiting {
    /// Drops an older chunk for the same replica. A replica requests one chunk at a time, and repeats the
    /// request if the chunk takes long, so only the last one is needed.
    fn drop_chunk(&mut self, newer: &PeerMessage) {
        let is_old =
            |old: &PeerMessage| old.to == newer.to && matches!(old.body, PeerBody::Chunk { .. });
        if let Some(old) = self.messages.iter().position(is_old) {
            let old = self.messages.remove(old).expect("it was just found");
            self.bytes -= message_bytes(&old);
        }
    }
}

impl Outbox {
    /// Adds a message. Returns false if there is no connection or the queue is full.
    pub fn push(&self, message: PeerMessage) -> bool {
        let mut waiting = self.waiting.lock();
        if let PeerBody::Chunk { .. } = message.body {
            waiting.drop_chunk(&message);
        }
        let bytes = message_bytes(&message);
        let has_capacity = waiting.bytes == 0 || waiting.bytes + bytes <= WAITING_BYTES_MAX;
        if !waiting.is_open || !has_capacity {
            return false;
        }
        waiting.bytes += bytes;
        waiting.messages.push_back(message);
        drop(waiting);
        self.filled.notify_one();
        true
    }

    /// Adds leader changes. Without a connection they are dropped, because the next connection
    /// begins with all leaders.
    pub fn announce(&self, leaders: impl IntoIterator<Item = Leader>) {
        let mut waiting = self.waiting.lock();
        if waiting.is_open {
            waiting.leaders.extend(leaders);
            drop(waiting);
            self.filled.notify_one();
        }
    }

    /// Starts empty with a new connection: messages for an earlier process of the other node are dropped.
    pub fn open(&self) {
        *self.waiting.lock() = Waiting { is_open: true, ..Waiting::default() };
    }

    pub fn close(&self) {
        *self.waiting.lock() = Waiting::default();
    }

    /// Waits until there may be something to take. Cancel-safe.
    pub async fn filled(&self) {
        let is_empty = {
            let waiting = self.waiting.lock();
            waiting.messages.is_empty() && waiting.leaders.is_empty()
        };
        if is_empty {
            self.filled.notified().await;
        }
    }

    /// Takes the contents of the next frame.
    pub fn take(&self) -> (Vec<PeerMessage>, Vec<Leader>) {
        let mut waiting = self.waiting.lock();
        let (mut messages, mut taken) = (Vec::new(), 0);
        while taken < FRAME_BYTES_FULL
            && let Some(message) = waiting.messages.pop_front()
        {
            taken += message_bytes(&message);
            messages.push(message);
        }
        waiting.bytes -= taken;
        let count = waiting.leaders.len().min(FRAME_LEADERS_MAX);
        (messages, waiting.leaders.drain(..count).collect())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use vltava_storage::ids::{LogIndex, ReplicaId};

    use super::*;

    fn chunk(to: u64, bytes: usize) -> PeerMessage {
        let data = Bytes::from(vec![0; bytes]);
        let (index, base_index, position) = (LogIndex(1), LogIndex(1), 0);
        let body = PeerBody::Chunk { index, base_index, position, data };
        PeerMessage { from: ReplicaId(1), to: ReplicaId(to), term: 1, body }
    }

    #[test]
    fn outbox_rejects_messages_when_closed_or_full() {
        let outbox = Outbox::default();
        assert!(!outbox.push(chunk(2, 1)));
        outbox.open();
        assert!(outbox.push(chunk(2, WAITING_BYTES_MAX)), "one is taken in any case");
        assert!(!outbox.push(chunk(3, 1)));
        assert_eq!(outbox.take().0.len(), 1);
        assert!(outbox.push(chunk(3, 1)));
        outbox.open();
        assert!(outbox.take().0.is_empty(), "that was for an earlier connection");
    }

    #[test]
    fn frame_size_is_bounded() {
        let outbox = Outbox::default();
        outbox.open();
        (0..5).for_each(|to| assert!(outbox.push(chunk(to, FRAME_BYTES_FULL / 2))));
        let taken: Vec<_> = (0..4).map(|_| outbox.take().0.len()).collect();
        assert_eq!(taken, [2, 2, 1, 0]);
    }

    #[test]
    fn chunk_requested_twice_is_sent_once() {
        let outbox = Outbox::default();
        outbox.open();
        for (to, bytes) in [(2, 7), (3, 7), (2, 9)] {
            assert!(outbox.push(chunk(to, bytes)));
        }
        assert_eq!(outbox.take().0, [chunk(3, 7), chunk(2, 9)]);
        assert!(outbox.push(chunk(2, WAITING_BYTES_MAX)), "nothing is left");
    }
}
