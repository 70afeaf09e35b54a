//! Makes the dead letters of a sink idempotent. A sink has no changelog, so each letter is a producer of its
//! own, like a request with an idempotency key.

use bytes::Bytes;
use sha2::{Digest, Sha256};
use vltava_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use vltava_protocol::record::builder::Unsealed;

use crate::log_access::TopicIdPartition;

/// Gives the batch with a dead letter a producer that depends only on the sink and the record. The epoch
/// distinguishes the record from another one at its offset, after the log has lost its end.
pub(super) fn identified(
    (mut header, mut bytes): Unsealed,
    sink: &str,
    (source, offset, epoch): (TopicIdPartition, Offset, Option<LeaderEpoch>),
) -> Bytes {
    let (topic, partition) = (source.topic_id, source.tp.partition);
    let epoch = epoch.unwrap_or(LeaderEpoch::NONE).0;
    let hash = Sha256::digest(format!("sink\0{sink}\0{topic}\0{partition}\0{offset}\0{epoch}"));
    let number = i64::from_be_bytes(*hash.first_chunk().expect("a SHA-256 hash has 32 bytes"));
    let first = ProducerId::FIRST_OF_REQUESTS.0;
    header.producer_id =
        ProducerId(first + number.rem_euclid(ProducerId::FIRST_OF_TASKS.0 - first));
    header.producer_epoch = ProducerEpoch(0);
    header.base_sequence = Sequence(0);
    header.seal(&mut bytes);
    bytes.into()
}
