//! A part of a partition's log, decompressed. Several transactions can take their records from it.

use bytes::Bytes;
use vltava_protocol::ids::{LeaderEpoch, Offset, TopicPartition};
use vltava_protocol::record::Codec;
use vltava_protocol::record::batch::{BatchHeader, split_batches};
use vltava_protocol::record::memory::UNRESERVED_BYTES_MAX;

use super::SinkError;
use crate::log_access::{PartitionAccess, Position};
use crate::record::RawRecord;
use crate::task::processor::InputBatch;

/// Consecutive batches of a partition, decompressed and copied out of the log.
pub(super) struct Chunk {
    /// The leader epoch when it was read. The log of another leader may have other records.
    leader_epoch: LeaderEpoch,
    /// The batches, each with its decompressed records.
    batches: Vec<(BatchHeader, Bytes)>,
}

impl Chunk {
    pub(super) fn empty() -> Self {
        Self { leader_epoch: LeaderEpoch::NONE, batches: Vec::new() }
    }

    /// Reads batches, starting with the one that contains `from`: about `bytes_max`, but at least one if
    /// there is any.
    pub(super) fn read(
        log: &dyn PartitionAccess,
        from: Offset,
        bytes_max: usize,
    ) -> Result<Self, SinkError> {
        let unread = |code| SinkError::Transient(format!("cannot read the log: {code:?}"));
        let leader_epoch = log.view().leader_epoch;
        let (mut batches, mut copied_bytes) = (Vec::new(), 0_usize);
        for batch in log.read(from, bytes_max).map_err(unread)?.iter().flat_map(split_batches) {
            let broken = |reason: &str| SinkError::Stop(format!("cannot read a batch: {reason}"));
            let (header, bytes) = batch.map_err(|error| broken(&error.to_string()))?;
            let mut scratch = Vec::new();
            let payload =
                header.payload(&bytes, &mut scratch).map_err(|error| broken(&error.to_string()))?;
            // Copy it: borrowed data keeps its log file, and the sink may be down for long.
            let is_borrowed = header.attributes.codec() == Some(Codec::None);
            let copy = if is_borrowed { Bytes::copy_from_slice(payload) } else { scratch.into() };
            copied_bytes += copy.len();
            batches.push((header, copy));
            // The size in the log does not bound the decompressed size.
            if copied_bytes >= bytes_max.max(UNRESERVED_BYTES_MAX) {
                break;
            }
        }
        Ok(Self { leader_epoch, batches })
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
            first.base_offset <= offset && offset < last.end_offset()
        })
    }

    /// Up to `count` records, starting at a position, and the position after them.
    pub(super) fn records<'a>(
        &'a self,
        source: &'a TopicPartition,
        from: Position,
        count: usize,
    ) -> Result<(Vec<RawRecord<'a>>, Position), SinkError> {
        let (mut records, mut next) = (Vec::new(), from);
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
