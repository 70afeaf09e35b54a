//! Copies the fetched batches of a partition to the target.

use bytes::{Bytes, BytesMut};
use vltava_client::{Client, ClientError, EARLIEST, FetchedBatches};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, ProducerId, Timestamp};
use vltava_protocol::record::batch::{BatchError, BatchHeader, split_batches};
use vltava_protocol::record::legacy::upgraded;
use vltava_protocol::record::plain::{MIRROR, cut, empty, plain};
use vltava_protocol::record::record::Record;

use super::Clusters;
use super::topics::TopicCopy;
use crate::CommandError;

/// Copies what was fetched of a partition, and advances its position. Returns `false` if the copy ends
/// elsewhere now: another client has written to it.
pub(super) async fn copy(
    clusters: &Clusters,
    (source, target): &mut (Client, Client),
    copy: &mut TopicCopy,
    fetched: &FetchedBatches,
) -> Result<bool, CommandError> {
    let (partition, at) = (fetched.partition, copy.positions[&fetched.partition]);
    let is_deleted = fetched.error == ErrorCode::OffsetOutOfRange.code();
    let batches = if is_deleted {
        let end = start_after(source, copy, partition, at).await?;
        CommittedBatches { batches: Vec::new(), end }
    } else {
        ClientError::check(|| format!("{}-{partition}", copy.name), fetched.error, None)?;
        committed(fetched).map_err(|reason| unreadable(copy, partition, &reason))?
    };
    let end = batches.end.max(at);
    let is_appended = if let Some(tables) = &clusters.tables {
        tables.append(target, copy, partition, &batches).await?
    } else if end > at {
        let plain = plain_batches(batches, at);
        let plain = plain.map_err(|reason| unreadable(copy, partition, &reason))?;
        append(target, copy, partition, plain).await?
    } else {
        true
    };
    if is_appended {
        copy.positions.insert(partition, end);
    }
    if is_appended && is_deleted && at > Offset::ZERO {
        let (name, from, last) = (&copy.name, clusters.source_name(), end.0 - 1);
        eprintln!(
            "vltava: offsets {at} to {last} of {name}-{partition} were deleted in {from} before they \
             were copied"
        );
    } else if is_appended && is_deleted && !clusters.is_outbound() {
        // A new copy starts where the original does. If that is not allowed, it starts with empty batches.
        // Later deletions are not copied: emptying the old cluster must not empty the new one.
        let deleted = target.delete_records(&copy.target, &[(partition, end)].into()).await;
        if !matches!(deleted, Err(ClientError::Refused { .. })) {
            deleted?;
        }
    }
    Ok(is_appended)
}

/// Appends plain batches at their own offsets. Returns `false` if the copy does not end where they
/// begin: batches of an earlier attempt have arrived late, or another client has written to it.
async fn append(
    target: &mut Client,
    copy: &TopicCopy,
    partition: PartitionIndex,
    batches: Bytes,
) -> Result<bool, ClientError> {
    match target.produce_batches(&copy.target, partition, batches, Some(MIRROR)).await {
        Err(ClientError::Refused { code, .. }) if code == ErrorCode::OffsetOutOfRange.code() => {
            Ok(false)
        }
        done => done.map(|_| true),
    }
}

/// The start of the original, if it is after the end of the copy. Otherwise, they are not the same log.
async fn start_after(
    source: &mut Client,
    copy: &TopicCopy,
    partition: PartitionIndex,
    at: Offset,
) -> Result<Offset, CommandError> {
    let starts = source.list_offsets(&copy.source, &[partition], EARLIEST).await?;
    match starts.get(&partition) {
        Some(start) if *start > at => Ok(*start),
        _ => Err(CommandError::Failed(format!(
            "{}-{partition} ends before offset {at}, up to which it was copied: it was truncated, or is \
             another topic. To copy it again, delete the copy",
            copy.source.name
        ))),
    }
}

/// Empty batches for offsets without records.
fn gap(mut at: Offset, end: Offset) -> Bytes {
    let mut batches = BytesMut::new();
    while at < end {
        let batch = empty(at, LeaderEpoch(0), end);
        at = BatchHeader::parse(&batch).expect("just built").end_offset();
        batches.extend_from_slice(&batch);
    }
    batches.freeze()
}

/// Batches with records, without those of aborted transactions.
pub(super) struct CommittedBatches {
    pub(super) batches: Vec<(BatchHeader, Bytes)>,
    /// The offset after all that was fetched.
    pub(super) end: Offset,
}

/// Removes markers and aborted transactions.
pub(super) fn committed(fetched: &FetchedBatches) -> Result<CommittedBatches, String> {
    let mut committed = CommittedBatches { batches: Vec::new(), end: Offset::ZERO };
    let mut aborted = fetched.aborted.clone();
    for batch in split_batches(&upgraded(&fetched.batches).map_err(|error| error.to_string())?) {
        let (header, batch) = match batch {
            Ok(whole) => whole,
            // The last batch may be cut off.
            Err(BatchError::Truncated { .. }) => break,
            // The topic went back to an old format. The next fetch begins there, and is converted.
            Err(BatchError::Magic(0 | 1)) if committed.end > Offset::ZERO => break,
            Err(error) => return Err(error.to_string()),
        };
        let is_of = |(producer, first): &(ProducerId, Offset)| {
            *producer == header.producer_id && *first <= header.base_offset
        };
        let is_aborted = header.attributes.is_transactional() && aborted.iter().any(is_of);
        committed.end = header.end_offset();
        if header.attributes.is_control() {
            aborted.retain(|transaction| !is_of(transaction));
        } else if !is_aborted && header.record_count > 0 {
            committed.batches.push((header, batch));
        }
    }
    Ok(committed)
}

/// Calls `take` for each record from `from` on, with its offset and timestamp.
pub(super) fn records_from(
    (header, batch): &(BatchHeader, Bytes),
    from: Offset,
    mut take: impl FnMut(Offset, Timestamp, &Record<'_>),
) -> Result<(), String> {
    for record in header.records(batch, &mut Vec::new()).map_err(|error| error.to_string())? {
        let record = record.map_err(|error| error.to_string())?;
        let offset = header.offset_of(record.offset_delta);
        if offset >= from {
            take(offset, header.timestamp_of(record.timestamp_delta), &record);
        }
    }
    Ok(())
}

/// Converts batches to plain ones that begin at `from` and have no gaps.
fn plain_batches(fetched: CommittedBatches, from: Offset) -> Result<Bytes, String> {
    let mut plain = Plain { at: from, open: None, out: BytesMut::new() };
    for (header, batch) in fetched.batches {
        if header.end_offset() > from {
            plain.add(header, batch)?;
        }
    }
    plain.close(fetched.end);
    Ok(plain.out.freeze())
}

fn unreadable(copy: &TopicCopy, partition: PartitionIndex, reason: &str) -> CommandError {
    CommandError::Failed(format!("{}-{partition}: {reason}", copy.source.name))
}

/// Collects plain batches. Each spans the offsets up to the next one.
struct Plain {
    /// The end of the last batch before the open one.
    at: Offset,
    open: Option<(BatchHeader, Bytes)>,
    out: BytesMut,
}

impl Plain {
    fn add(&mut self, mut header: BatchHeader, mut batch: Bytes) -> Result<(), String> {
        if header.base_offset < self.at && self.open.is_none() {
            batch = cut(&header, &batch, self.at).map_err(|error| error.to_string())?;
            header = BatchHeader::parse(&batch).map_err(|error| error.to_string())?;
        }
        self.close(header.base_offset);
        self.open = Some((header, batch));
        Ok(())
    }

    /// Ends the open batch, and fills what it cannot span.
    fn close(&mut self, until: Offset) {
        if let Some((header, batch)) = self.open.take() {
            let batch = plain(&header, &batch, until);
            self.at = BatchHeader::parse(&batch).expect("just built").end_offset();
            self.out.extend_from_slice(&batch);
        }
        self.out.extend_from_slice(&gap(self.at, until));
        self.at = self.at.max(until);
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
    use vltava_protocol::record::compression::Codec;

    use super::*;

    #[test]
    fn legacy_format_after_a_batch_is_deferred_to_the_next_fetch() {
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(Timestamp(7), None, Some(b"v"), &[]);
        let batch = builder.build(&BatchFields::default()).unwrap();
        let fetched = |magic: u8| {
            // All formats have their number at this place.
            let mut entry = [0; 100];
            entry[16] = magic;
            committed(&FetchedBatches {
                partition: PartitionIndex(0),
                error: 0,
                batches: [&batch[..], &entry[..]].concat().into(),
                aborted: Vec::new(),
                end: Offset(2),
                stable: Offset(2),
            })
        };
        for magic in [0, 1] {
            let fetched = fetched(magic).unwrap();
            assert_eq!((fetched.batches.len(), fetched.end), (1, Offset(1)));
        }
        assert!(fetched(3).is_err());
    }
}
