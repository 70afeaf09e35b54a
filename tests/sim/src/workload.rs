//! Simulated clients: idempotent producers that retry like real ones, and the responses they got.
//!
//! A producer has at most [`WINDOW`] unacknowledged batches, and sends them in order. After an error, a
//! timeout or a change of the leader, it sends all of them again, in order. So whatever happens to the
//! cluster, an `acks=all` producer must never get a sequence error.

use std::collections::VecDeque;

use bytes::Bytes;
use vltava_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use vltava_protocol::record::batch::{Attributes, BatchHeader};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_storage::ids::ReplicaId;

use crate::cluster::GroupId;
use crate::network::Time;

/// The most batches of a producer in flight: as many as a broker recognizes as duplicates.
pub const WINDOW: usize = 5;
/// The number of different keys. Few, so that most records are replaced by later ones.
const KEYS: i32 = 11;
/// How long a producer waits for a response before it retries.
pub const RETRY_AFTER: Time = 30_000;

/// When a producer treats a batch as written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Acks {
    /// When the leader has written it.
    Leader,
    /// When it is committed.
    All,
}

/// A batch and its state.
#[derive(Clone, Debug)]
pub struct Outgoing {
    /// The first sequence.
    pub sequence: i32,
    /// The batch as the producer sends it.
    pub batch: Bytes,
    pub header: BatchHeader,
    /// The leader that accepted it, and when.
    pub sent: Option<(ReplicaId, LeaderEpoch, Time)>,
}

/// Identifies a batch that waits for its commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Token {
    pub producer: usize,
    /// The producer's id at that time. After a restart of the producer, the token is void.
    pub id: ProducerId,
    /// The batch's first sequence.
    pub sequence: i32,
    /// The offset in the leader's response.
    pub base_offset: Offset,
}

/// One producer of one partition.
#[derive(Debug)]
pub struct Producer {
    /// The partition that it writes to.
    pub group: GroupId,
    /// The required acknowledgement.
    pub acks: Acks,
    /// Its current producer id.
    pub id: ProducerId,
    next_sequence: i32,
    /// Unacknowledged batches, oldest first.
    pub waiting: VecDeque<Outgoing>,
    /// Acknowledged batches that a broker must still recognize, with their offsets.
    pub recent: VecDeque<(Outgoing, Offset)>,
}

impl Producer {
    /// A producer that has written nothing.
    pub fn new(group: GroupId, acks: Acks, id: ProducerId) -> Self {
        let waiting = VecDeque::new();
        let recent = VecDeque::new();
        Self { group, acks, id, next_sequence: 0, waiting, recent }
    }

    /// Creates a batch of `records` records with `value_bytes` each, if the window has room.
    pub fn produce(&mut self, records: i32, value_bytes: usize, now: Time) -> bool {
        if self.waiting.len() >= WINDOW {
            return false;
        }
        let sequence = self.next_sequence;
        self.next_sequence += records;
        self.waiting.push_back(outgoing(self.id, sequence, records, value_bytes, now));
        true
    }

    /// Restarts with another producer id, because its sequence was rejected, which can happen after a loss of
    /// data. All waiting batches get new sequences.
    pub fn begin_again(&mut self, id: ProducerId, now: Time) {
        self.id = id;
        self.next_sequence = 0;
        self.recent.clear();
        let sizes: Vec<_> = self
            .waiting
            .drain(..)
            .map(|old| {
                (old.header.record_count, old.batch.len() / old.header.record_count as usize)
            })
            .collect();
        for (records, bytes) in sizes {
            let sequence = self.next_sequence;
            self.next_sequence += records;
            self.waiting.push_back(outgoing(id, sequence, records, bytes.min(256), now));
        }
    }

    /// Whether a batch may be sent to this leader without sending the earlier ones first.
    pub fn follows(&self, at: usize, leader: (ReplicaId, LeaderEpoch)) -> bool {
        self.waiting.iter().take(at).all(|earlier| {
            earlier.sent.is_some_and(|(replica, epoch, _)| (replica, epoch) == leader)
        })
    }

    /// Whether the oldest batch has waited too long.
    pub fn is_overdue(&self, now: Time) -> bool {
        let oldest = self.waiting.front().and_then(|oldest| oldest.sent);
        oldest.is_some_and(|(_, _, at)| now >= at + RETRY_AFTER)
    }

    /// Marks all waiting batches to be sent again.
    pub fn resend_all(&mut self) {
        for outgoing in &mut self.waiting {
            outgoing.sent = None;
        }
    }

    /// Handles the acknowledgement of the batch with this `token`. Every batch has its own response, so this
    /// affects no other one. Returns the batch the first time.
    pub fn acknowledged(&mut self, token: Token) -> Option<Outgoing> {
        if token.id != self.id {
            return None;
        }
        let at = self.waiting.iter().position(|waits| waits.sequence == token.sequence)?;
        let outgoing = self.waiting.remove(at)?;
        self.recent.push_back((outgoing.clone(), token.base_offset));
        if self.recent.len() > WINDOW {
            self.recent.pop_front();
        }
        Some(outgoing)
    }
}

fn outgoing(
    id: ProducerId,
    sequence: i32,
    records: i32,
    value_bytes: usize,
    now: Time,
) -> Outgoing {
    let mut builder = BatchBuilder::new(Codec::None, None);
    let value: Vec<u8> =
        (0..value_bytes).map(|at| (at as u64 ^ id.0 as u64 ^ sequence as u64) as u8).collect();
    // Batches without values delete their keys.
    let value = (value_bytes > 0).then_some(&value[..]);
    for record in 0..records {
        let key = ((sequence + record) % KEYS).to_string();
        let timestamp = Timestamp((now / 1000) as i64);
        builder.append(timestamp, Some(key.as_bytes()), value, &[]);
    }
    let fields = BatchFields {
        attributes: Attributes::default(),
        producer_id: id,
        producer_epoch: ProducerEpoch(0),
        base_sequence: Sequence(sequence),
        ..BatchFields::default()
    };
    let batch = builder.build(&fields).expect("nothing is compressed");
    let header = BatchHeader::parse(&batch).expect("the builder makes whole batches");
    Outgoing { sequence, batch, header, sent: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_sent_in_order_to_one_leader_at_a_time() {
        let mut producer = Producer::new(0, Acks::All, ProducerId(1));
        for _ in 0..WINDOW {
            assert!(producer.produce(2, 10, 0));
        }
        assert!(!producer.produce(1, 10, 0));
        let sequences: Vec<_> = producer.waiting.iter().map(|waits| waits.sequence).collect();
        assert_eq!(sequences, [0, 2, 4, 6, 8]);
        let leader = (ReplicaId(1), LeaderEpoch(2));
        assert!(producer.follows(0, leader) && !producer.follows(1, leader));
        producer.waiting[0].sent = Some((leader.0, leader.1, 7));
        assert!(producer.follows(1, leader));
        assert!(!producer.follows(1, (ReplicaId(1), LeaderEpoch(3))));
        assert!(!producer.is_overdue(RETRY_AFTER) && producer.is_overdue(RETRY_AFTER + 7));
        let token = Token { producer: 0, id: ProducerId(1), sequence: 0, base_offset: Offset(4) };
        assert!(producer.acknowledged(token).is_some());
        assert!(producer.acknowledged(token).is_none());
        producer.begin_again(ProducerId(2), 0);
        let sequences: Vec<_> = producer.waiting.iter().map(|waits| waits.sequence).collect();
        assert_eq!(sequences, [0, 2, 4, 6]);
    }
}
