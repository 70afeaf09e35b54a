//! Copies records that a share group has set aside to its dead letter topic.
//!
//! Each copy is the batch of a producer of its own, whose id is a hash of where the record was and when it
//! was set aside. So a repeated copy is a duplicate, which the log drops. If a copy fails, the coordinator
//! asks for it again at the next request. A record that the topic will never take is left out, so that it
//! holds up no others.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sha2::{Digest, Sha256};
use tokio::time::Instant;
use vltava_coordinator::group::share::request::{SetAside, ShareRequest, SharedPartition};
use vltava_coordinator::replay::{ReplayError, payload};
use vltava_metadata::security::{Caller, Operation};
use vltava_node::access::Access;
use vltava_node::partition::Partition;
use vltava_node::partition::committed::read_committed;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence};
use vltava_protocol::record::batch::split_batches;
use vltava_protocol::record::{BatchBuilder, BatchFields, Codec, Header, Records};
use vltava_storage::read_view::ReadView;

use super::Served;
use super::share::Share;
use crate::handlers::blocking;

const PATIENCE: Duration = Duration::from_secs(10);

/// What the copies of a partition have in common.
struct Copies {
    access: Access,
    group: String,
    to: String,
    from: Arc<Partition>,
}

/// Begins to copy these records.
pub(super) fn copy(share: &Share<'_>, served: &Served, to_copy: Vec<SetAside>) {
    let (Some(to), Ok(partition)) = (share.settings.dead_letter_topic.clone(), &served.partition)
    else {
        return;
    };
    if to_copy.is_empty() {
        return;
    }
    let shared = Arc::clone(&share.cx.shared);
    let key = (share.key.0.clone(), served.topic, served.index);
    if !shared.share_sessions.begin_copy(key.clone()) {
        return;
    }
    let copies = Copies {
        access: share.cx.access.acting_as(Caller::system("node")),
        group: share.key.0.clone(),
        to,
        from: Arc::clone(partition),
    };
    let copies = Arc::new(copies);
    tokio::spawn(async move {
        if let Err(code) = copies.make_all(to_copy).await {
            let Copies { group, to, from, .. } = &*copies;
            tracing::warn!(%group, from = %from.tp(), %to, %code, "dead letters are not copied yet");
        }
        shared.share_sessions.end_copy(&key);
    });
}

/// Whether a topic refuses a record for a reason that a retry does not change.
fn is_lasting(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::MessageTooLarge
            | ErrorCode::RecordListTooLarge
            | ErrorCode::InvalidRecord
            | ErrorCode::InvalidTimestamp
            | ErrorCode::InvalidTopicException
    )
}

impl Copies {
    async fn make_all(self: &Arc<Self>, mut to_copy: Vec<SetAside>) -> Result<(), ErrorCode> {
        self.access.auto_create_topics(vec![self.to.clone()]).await;
        let topic = self.access.topic(Operation::Write, self.to.as_str())?;
        let count = topic.image()?.partitions.len() as i32;
        // The records of a partition stay together, in order.
        let index = PartitionIndex(self.from.tp().partition.0 % count.max(1));
        while !to_copy.is_empty() {
            let view = self.from.view();
            for aside in &to_copy {
                let (copies, view, record) = (Arc::clone(self), view.clone(), *aside);
                let read = blocking(move || copies.batch(&view, &record)).await.map_err(|error| {
                    tracing::warn!(%error, offset = aside.offset, "a dead letter cannot be read");
                    ErrorCode::KafkaStorageError
                })?;
                if let Some(batch) = read {
                    let deadline = Instant::now() + PATIENCE;
                    match topic.append(index, &batch, deadline).await.map_err(|it| it.code) {
                        Ok(_) => {}
                        Err(code) if is_lasting(code) => tracing::warn!(
                            group = %self.group, from = %self.from.tp(), offset = aside.offset,
                            to = %self.to, %code, "a record that was set aside cannot be copied"
                        ),
                        Err(code) => return Err(code),
                    }
                }
            }
            let copied = SharedPartition {
                topic: self.from.topic_id(),
                partition: self.from.tp().partition.0,
                copied: to_copy,
                ..SharedPartition::default()
            };
            let request = ShareRequest { partitions: vec![copied], ..ShareRequest::default() };
            let answer = self.access.group(Operation::Read, &self.group)?.share(request).await?;
            to_copy = answer.partitions.into_iter().flat_map(|it| it.to_copy).collect();
        }
        Ok(())
    }

    /// A batch with a copy of the record. `None` if it is not in the log any more, or is in the dead letter
    /// topic itself: a group that reads that topic would copy it for ever.
    fn batch(&self, view: &ReadView, aside: &SetAside) -> Result<Option<Bytes>, ReplayError> {
        if aside.offset < view.log_start_offset.0 || self.from.tp().topic.as_str() == self.to {
            return Ok(None);
        }
        let mut inflated = Vec::new();
        for slice in read_committed(view, Offset(aside.offset), 1)? {
            for batch in split_batches(&slice) {
                let (header, batch) = batch?;
                let records = payload(&header, &batch, &mut inflated)?;
                for record in Records::new(records, header.record_count).map_while(Result::ok) {
                    if header.base_offset.0 + i64::from(record.offset_delta) == aside.offset {
                        let timestamp = header.timestamp_of(record.timestamp_delta);
                        let codec = header.attributes.codec().unwrap_or(Codec::None);
                        let mut builder = BatchBuilder::new(codec, None);
                        let about = self.about(aside);
                        let about = about.iter().map(|(key, value)| Header {
                            key: key.as_bytes(),
                            value: Some(value.as_bytes()),
                        });
                        let headers: Vec<_> = record.headers.iter().chain(about).collect();
                        builder.append(timestamp, record.key, record.value, &headers);
                        return Ok(builder.build(&self.producer(aside)).ok());
                    }
                }
            }
        }
        Ok(None)
    }

    fn about(&self, aside: &SetAside) -> [(&'static str, String); 6] {
        [
            ("dead-letter-group", self.group.clone()),
            ("dead-letter-topic", self.from.tp().topic.to_string()),
            ("dead-letter-partition", self.from.tp().partition.0.to_string()),
            ("dead-letter-offset", aside.offset.to_string()),
            ("dead-letter-reason", aside.reason.name().to_owned()),
            ("dead-letter-deliveries", aside.deliveries.to_string()),
        ]
    }

    fn producer(&self, SetAside { offset, at_ms, .. }: &SetAside) -> BatchFields {
        let (topic, partition) = (self.from.topic_id(), self.from.tp().partition.0);
        let place = format!("{}\0{topic}\0{partition}\0{offset}\0{at_ms}", self.group);
        let hash = Sha256::digest(place);
        let number = u64::from_be_bytes(*hash.first_chunk().expect("a hash is longer"));
        let first = ProducerId::FIRST_OF_REQUESTS.0;
        let range = ProducerId::FIRST_OF_TASKS.0 - first;
        BatchFields {
            producer_id: ProducerId(first + (number % range as u64) as i64),
            producer_epoch: ProducerEpoch(0),
            base_sequence: Sequence(0),
            ..BatchFields::default()
        }
    }
}
