//! A part of a partition's log, decompressed. Several transactions can take their records from it.

use bytes::Bytes;
use vltava_protocol::ids::{LeaderEpoch, Offset, TopicPartition};
use vltava_protocol::record::batch::{BatchHeader, split_batches};
use vltava_protocol::record::memory::{BatchMemory, UNRESERVED_BYTES_MAX};
use vltava_protocol::record::plain::is_lost;
use vltava_protocol::record::record::{RecordError, Records};

use super::SinkError;
use crate::log_access::{DOWNLOADING, PartitionAccess, Position};
use crate::record::RawRecord;
use crate::task::processor::InputBatch;

/// Consecutive batches of a partition, decompressed and copied out of the log.
pub(super) struct Chunk {
    /// The leader epoch when it was read. The log of another leader may have other records.
    leader_epoch: LeaderEpoch,
    /// Records before this offset may be left out.
    from: Offset,
    /// The batches, each with its decompressed records.
    batches: Vec<(BatchHeader, Bytes)>,
}

impl Chunk {
    pub(super) fn empty() -> Self {
        Self { leader_epoch: LeaderEpoch::NONE, from: Offset::ZERO, batches: Vec::new() }
    }

    /// Reads batches, starting with the one that contains `from`: about `bytes_max`, but at least one if
    /// there is any. Of a batch that needs a reservation of `memory`, it keeps only the next records.
    /// Returns `None` while they are being downloaded.
    pub(super) fn read(
        log: &dyn PartitionAccess,
        from: Offset,
        bytes_max: usize,
        memory: &BatchMemory,
    ) -> Result<Option<Self>, SinkError> {
        let unread = |code| SinkError::Transient(format!("cannot read the log: {code:?}"));
        let leader_epoch = log.view().leader_epoch;
        let mut batches = Vec::new();
        let mut copied_bytes = 0_usize;
        let mut scratch = Vec::new();
        let runs = match log.read(from, bytes_max) {
            Err(DOWNLOADING) => return Ok(None),
            read => read.map_err(unread)?,
        };
        for batch in runs.iter().flat_map(split_batches) {
            let broken = |reason: &str| SinkError::Stop(format!("cannot read a batch: {reason}"));
            let (header, bytes) = batch.map_err(|error| broken(&error.to_string()))?;
            let payload = memory
                .payload(&header, &bytes, &mut scratch)
                .map_err(|error| broken(&error.to_string()))?;
            if payload.is_reserved() {
                let part = next_records(&header, &payload, from);
                batches.push(part.map_err(|error| broken(&error.to_string()))?);
                break;
            }
            // Copy it: borrowed data keeps its log file, and the sink may be down for long.
            let copy = Bytes::copy_from_slice(&payload);
            copied_bytes += copy.len();
            batches.push((header, copy));
            // The size in the log does not bound the decompressed size.
            if copied_bytes >= bytes_max.max(UNRESERVED_BYTES_MAX) {
                break;
            }
        }
        Ok(Some(Self { leader_epoch, from, batches }))
    }

    /// The end of the records at its start that were lost in the object store, if there are any.
    pub(super) fn end_of_lost(&self) -> Option<Offset> {
        let (first, _) = self.batches.first()?;
        is_lost(first).then(|| first.end_offset())
    }

    /// The size of its decompressed records.
    pub(super) fn bytes(&self) -> usize {
        self.batches.iter().map(|(_, records)| records.len()).sum()
    }

    /// The size of its batches in the log.
    pub(super) fn log_bytes(&self) -> usize {
        self.batches.iter().map(|(header, _)| header.size()).sum()
    }

    /// The leader epoch of the batch with the first record at or after an offset.
    pub(super) fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let mut headers = self.batches.iter().map(|(header, _)| header);
        headers.find(|header| offset < header.end_offset()).map(|header| header.leader_epoch)
    }

    /// Whether the chunk contains a record, as the leader of this epoch has it.
    pub(super) fn holds(&self, offset: Offset, leader_epoch: LeaderEpoch) -> bool {
        let ends = self.batches.first().zip(self.batches.last());
        let ends = ends.filter(|_| leader_epoch == self.leader_epoch);
        ends.is_some_and(|((first, _), (last, _))| {
            first.base_offset.max(self.from) <= offset && offset < last.end_offset()
        })
    }

    /// Up to `count` records, starting at a position, and the position after them.
    pub(super) fn records<'a>(
        &'a self,
        source: &'a TopicPartition,
        from: Position,
        count: usize,
    ) -> Result<(Vec<RawRecord<'a>>, Position), SinkError> {
        let mut records = Vec::new();
        let mut next = from;
        for (header, payload) in &self.batches {
            let leader_epoch = header.leader_epoch;
            // A control batch marks the end of a transaction and contains no user records.
            if !header.attributes.is_control() {
                for record in (InputBatch { source, header, payload }).records() {
                    let broken = |error| SinkError::Stop(format!("cannot read a record: {error}"));
                    let record = record.map_err(broken)?;
                    if record.offset < from.offset {
                        continue;
                    }
                    if records.len() == count {
                        return Ok((records, next));
                    }
                    next = Position { offset: record.offset + 1, leader_epoch };
                    records.push(record);
                }
            }
            // Compaction may have left a gap at its end.
            if next.offset < header.end_offset() {
                next = Position { offset: header.end_offset(), leader_epoch };
            }
        }
        Ok((records, next))
    }
}

/// Copies about [`UNRESERVED_BYTES_MAX`] of the records from an offset on, with a header that ends with them.
fn next_records(
    header: &BatchHeader,
    payload: &[u8],
    from: Offset,
) -> Result<(BatchHeader, Bytes), RecordError> {
    let mut part = BatchHeader { record_count: 0, ..*header };
    let mut records = Records::new(payload, header.record_count);
    let (mut start, mut end) = (0_usize, 0_usize);
    while let Some(record) = records.next() {
        let offset_delta = record?.offset_delta;
        if end - start >= UNRESERVED_BYTES_MAX {
            part.last_offset_delta = offset_delta - 1;
            break;
        }
        end = payload.len() - records.rest().0.len();
        if header.offset_of(offset_delta) < from {
            start = end;
        } else {
            part.record_count += 1;
        }
    }
    Ok((part, Bytes::copy_from_slice(&payload[start..end])))
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::Timestamp;
    use vltava_protocol::record::{BatchBuilder, BatchFields, Codec};

    use super::*;

    #[test]
    fn parts_of_a_large_batch_have_each_record_once() {
        let (mut builder, value) = (BatchBuilder::new(Codec::None, None), vec![0_u8; 3 << 20]);
        for _ in 0..3 {
            builder.append(Timestamp(0), None, Some(value.as_slice()), &[]);
        }
        let batch = builder.build_spanning(&BatchFields::default(), 9).unwrap();
        let header = BatchHeader::parse(&batch).unwrap();
        let mut buffer = Vec::new();
        let payload = header.payload(&batch, &mut buffer).unwrap();
        for (from, expected, end) in [(0, vec![0_i32, 1], 2), (2, vec![2], 10), (3, vec![], 10)] {
            let (part, bytes) = next_records(&header, payload, Offset(from)).unwrap();
            let records = Records::new(&bytes, part.record_count);
            let found: Vec<i32> = records.map(|record| record.unwrap().offset_delta).collect();
            assert_eq!((found, part.end_offset()), (expected, Offset(end)));
        }
    }
}
