//! Writes the records of a request.
//!
//! ```text
//! choose partitions ─> build batches for each partition ─> append the batches of a partition in order
//! ```
//!
//! Keys are partitioned as by Kafka's default partitioner. Records without a key go to one partition per
//! request, in turn. Partitions are written in parallel.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::Instant;
use vltava_access::Access;
use vltava_access::append::{BATCH_BYTES_MAX, NotCommitted, RECORD_OVERHEAD_BYTES};
use vltava_metadata::image::TopicImage;
use vltava_metadata::quotas::QuotaKey;
use vltava_metadata::security::Operation;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId};
use vltava_protocol::record::Codec;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_protocol::record::record::Header;
use vltava_streams::Keys;

use super::error::RestError;
use super::idempotency::Identity;
use super::{Api, SEALED_BODY};

/// How long the records of a request may take to be committed.
const COMMIT_MAX: Duration = Duration::from_secs(30);
/// An upper bound for the framing of a header.
const HEADER_OVERHEAD_BYTES: usize = 10;

/// A record from a request.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Draft {
    pub(crate) partition: Option<i32>,
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) headers: Vec<(String, Option<Vec<u8>>)>,
    pub(crate) timestamp: Option<Timestamp>,
}

/// A record that is committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Stored {
    pub(crate) partition: PartitionIndex,
    pub(crate) offset: Offset,
}

pub(super) type Outcome = Result<Stored, RestError>;

/// The batches of a partition, each with the positions of its records in the request.
type Batches = Vec<(Vec<usize>, Bytes)>;

/// Writes records, and returns an outcome for each.
pub(super) async fn produce(
    api: &Api,
    topic: &TopicImage,
    drafts: Vec<Result<Draft, RestError>>,
    identity: Option<Identity>,
) -> Vec<Outcome> {
    let partitions = i32::try_from(topic.partitions.len()).expect("a partition's index is an i32");
    let without_key = if let Some(identity) = identity {
        identity.partition(partitions)
    } else {
        let next = api.round_robin.fetch_add(1, Ordering::Relaxed) % partitions.unsigned_abs();
        PartitionIndex(next.cast_signed())
    };
    let mut outcomes = Vec::with_capacity(drafts.len());
    let mut rows: BTreeMap<PartitionIndex, PartitionBatches> = BTreeMap::new();
    let now = api.access.clock().now();
    let bytes_max = batch_bytes_max(api, topic);
    let keys = api.sealed.get(topic.name.as_str());
    for (position, draft) in drafts.into_iter().enumerate() {
        // Replaced when the outcome is known.
        outcomes.push(Err(RestError::of_kafka(ErrorCode::RequestTimedOut, "the write timed out")));
        let partitioned = draft.and_then(|mut draft| {
            if let (Some(keys), Some(value)) = (keys, &mut draft.value) {
                *value = sealed(keys, value)?;
            }
            let partition = match (draft.partition, &draft.key) {
                (Some(index), _) if (0..partitions).contains(&index) => PartitionIndex(index),
                (Some(_), _) => return Err(RestError::partition_not_found()),
                (None, Some(key)) => partition_of_key(key, partitions),
                (None, None) => without_key,
            };
            Ok((partition, draft))
        });
        match partitioned {
            Ok((partition, draft)) => {
                let row = rows
                    .entry(partition)
                    .or_insert_with(|| PartitionBatches::new(identity, bytes_max));
                row.push(position, &draft, now);
            }
            Err(error) => outcomes[position] = Err(error),
        }
    }
    let rows: Vec<(PartitionIndex, Batches)> =
        rows.into_iter().map(|(partition, row)| (partition, row.finish())).collect();
    if identity.is_some()
        && let Err(wait) =
            api.access.charge_idempotency_keys(rows.iter().map(|it| it.1.len()).sum())
    {
        return vec![Err(RestError::too_many_keys(wait)); outcomes.len()];
    }
    // Aborted if the client disconnects.
    let mut writing = JoinSet::new();
    for (partition, batches) in rows {
        api.usage.charge(QuotaKey::ProducerByteRate, batches.iter().map(|it| it.1.len()).sum());
        writing.spawn(append(api.access.clone(), topic.id, partition, batches));
    }
    while let Some(written) = writing.join_next().await {
        for (position, outcome) in written.expect("appending does not panic") {
            outcomes[position] = outcome;
        }
    }
    outcomes
}

/// Encrypts a value before it is written to disk.
fn sealed(keys: &Keys, value: &[u8]) -> Result<Vec<u8>, RestError> {
    let text = std::str::from_utf8(value);
    let text = text.map_err(|_| {
        RestError::unprocessable("the values of this topic must be UTF-8 text".to_owned())
    })?;
    Ok(keys.seal(SEALED_BODY, text).into_bytes())
}

/// The longest batch for a topic.
fn batch_bytes_max(api: &Api, topic: &TopicImage) -> usize {
    let config = api.access.topic(Operation::Write, topic.id).and_then(|topic| topic.config());
    let most = config.ok().and_then(|config| usize::try_from(config.max_message_bytes).ok());
    most.unwrap_or(BATCH_BYTES_MAX).min(BATCH_BYTES_MAX)
}

/// Builds the batches of a partition.
struct PartitionBatches {
    identity: Option<Identity>,
    bytes_max: usize,
    done: Batches,
    builder: BatchBuilder,
    positions: Vec<usize>,
}

impl PartitionBatches {
    fn new(identity: Option<Identity>, bytes_max: usize) -> Self {
        let builder = BatchBuilder::new(Codec::None, None);
        Self { identity, bytes_max, done: Vec::new(), builder, positions: Vec::new() }
    }

    fn push(&mut self, position: usize, draft: &Draft, now: Timestamp) {
        let length = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
        let of_header = |(name, value): &(String, Option<Vec<u8>>)| {
            name.len() + length(value) + HEADER_OVERHEAD_BYTES
        };
        let headers = draft.headers.iter().map(of_header).sum::<usize>();
        let bytes = length(&draft.key) + length(&draft.value) + headers + RECORD_OVERHEAD_BYTES;
        if !self.builder.is_empty() && self.builder.bytes() + bytes > self.bytes_max {
            self.close();
        }
        let headers: Vec<Header<'_>> = draft
            .headers
            .iter()
            .map(|(name, value)| Header { key: name.as_bytes(), value: value.as_deref() })
            .collect();
        let timestamp = draft.timestamp.unwrap_or(now);
        self.builder.append(timestamp, draft.key.as_deref(), draft.value.as_deref(), &headers);
        self.positions.push(position);
    }

    fn close(&mut self) {
        let number = u32::try_from(self.done.len()).expect("a body has few batches");
        let fields = self.identity.map_or_else(BatchFields::default, |it| it.fields(number));
        let batch = self.builder.build(&fields).expect("nothing is compressed");
        self.done.push((std::mem::take(&mut self.positions), batch));
    }

    fn finish(mut self) -> Batches {
        self.close();
        self.done
    }
}

/// Appends the batches of a partition in order. After a batch that may still be committed later, it stops.
async fn append(
    access: Access,
    topic: TopicId,
    partition: PartitionIndex,
    batches: Batches,
) -> Vec<(usize, Outcome)> {
    let deadline = Instant::now() + COMMIT_MAX;
    let mut outcomes = Vec::new();
    let mut end: Option<NotCommitted> = None;
    for (positions, batch) in batches {
        let appended = match (end.clone(), access.topic(Operation::Write, topic)) {
            (Some(failed), _) => Err(failed),
            (None, Err(denied)) => Err(denied.into()),
            (None, Ok(topic)) => topic.append(partition, &batch, deadline).await,
        };
        if let Err(failed) = &appended
            && (failed.code.is_retriable() || failed.code == ErrorCode::OutOfOrderSequenceNumber)
        {
            end = Some(failed.clone());
        }
        for (position, offset) in positions.into_iter().zip(0..) {
            let stored = appended.as_ref().map(|base| Stored { partition, offset: *base + offset });
            outcomes.push((position, stored.map_err(RestError::of_batch)));
        }
    }
    outcomes
}

#[cfg(test)]
mod tests {
    use vltava_protocol::record::BatchHeader;

    use super::*;

    #[test]
    fn batches_have_a_maximum_size() {
        let mut row = PartitionBatches::new(None, 1000);
        for (position, bytes) in [(0, 400), (2, 400), (3, 400), (4, 5000), (7, 10)] {
            let draft = Draft { value: Some(vec![7; bytes]), ..Draft::default() };
            row.push(position, &draft, Timestamp(5));
        }
        let batches = row.finish();
        let positions: Vec<_> = batches.iter().map(|(positions, _)| positions.clone()).collect();
        assert_eq!(positions, [vec![0, 2], vec![3], vec![4], vec![7]]);
        for (positions, batch) in &batches {
            let header = BatchHeader::parse(batch).unwrap();
            assert_eq!(header.record_count as usize, positions.len());
            assert!(batch.len() <= 1000 || positions.len() == 1);
        }
    }
}
