//! Replays the committed records of a partition. All state that this node derives from a log comes from
//! here: the metadata image from group 0's log, a coordinator's state from its partition's.
//!
//! ```text
//! replay::visit(&view, image.applied, |offset, replayed| match replayed {
//!     Replayed::Record { value, .. } => apply(&mut image, offset, value),
//!     Replayed::Marker { .. } | Replayed::Loss => Ok(()),
//! })?;
//! ```
//!
//! Replay holds no lock. A visitor that needs one locks it for each record, so that requests never wait
//! for a file to be read.

use bytes::Bytes;
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{Offset, ProducerEpoch, ProducerId};
use vltava_protocol::record::batch::{BatchError, BatchHeader};
use vltava_protocol::record::compression::CompressionError;
use vltava_protocol::record::control::{ControlError, EndTxnMarker, TransactionResult};
use vltava_protocol::record::record::RecordError;
use vltava_storage::log::{OFFSETS_SKIPPED, ReadError};
use vltava_storage::read_view::ReadView;
use vltava_storage::scan::PageCache;

/// How many bytes of a log are read at a time.
const READ_BYTES: usize = 1 << 20;

/// A committed record, the end of a producer's transaction, or the place of lost records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replayed<'a> {
    /// A record. If it belongs to a transaction, it takes effect only with the producer's commit marker.
    Record {
        /// [`ProducerId::NONE`] unless the producer is idempotent or transactional.
        producer: ProducerId,
        /// Records of the metadata log have none.
        key: Option<&'a [u8]>,
        /// None is a tombstone.
        value: Option<&'a [u8]>,
    },
    /// The producer's transaction ended.
    Marker {
        /// The id of the producer whose transaction ended.
        producer: ProducerId,
        /// The producer's epoch.
        epoch: ProducerEpoch,
        /// Committed or aborted.
        result: TransactionResult,
    },
    /// The log skips offsets here, because it was recovered or restored, and may have had more records.
    Loss,
}

/// Why a log cannot be replayed.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// The log cannot serve the read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A batch has no readable header.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// A batch cannot be decompressed.
    #[error("batch at offset {0}: {1}")]
    Inflate(Offset, CompressionError),
    /// A record is damaged.
    #[error("batch at offset {0}: {1}")]
    Record(Offset, RecordError),
    /// A record is intact, but has unknown content.
    #[error(transparent)]
    Newer(#[from] Newer),
    /// A control batch is not a transaction marker.
    #[error("batch at offset {0}: {1}")]
    Marker(Offset, ControlError),
}

impl ReplayError {
    /// Whether the bytes on the disk differ from those that were written.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Read(ReadError::Damaged { .. }) | Self::Batch(_))
    }
}

/// Visits all committed records and markers from `from` on, in the order of the log. Stops at the first
/// error of the visitor. Reads files, so it must run on a thread that may block.
pub fn visit<E: From<ReplayError>>(
    view: &ReadView,
    from: Offset,
    mut visitor: impl FnMut(Offset, Replayed<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let range = from.max(view.log_start_offset)..view.high_watermark;
    let mut inflated = Vec::new();
    for batch in view.scan(range, READ_BYTES, PageCache::Fill) {
        let batch = batch.map_err(ReplayError::Read)?;
        visit_batch(&batch.header, &batch.bytes, from, &mut inflated, &mut visitor)?;
    }
    Ok(())
}

/// Visits the records of a batch from `from` on. The batch may begin earlier, because a log is
/// read by whole batches.
fn visit_batch<E: From<ReplayError>>(
    header: &BatchHeader,
    batch: &Bytes,
    from: Offset,
    inflated: &mut Vec<u8>,
    visitor: &mut impl FnMut(Offset, Replayed<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let BatchHeader { base_offset, producer_id: producer, producer_epoch: epoch, .. } = *header;
    if header.attributes.is_control() {
        let marker =
            EndTxnMarker::parse(batch).map_err(|error| ReplayError::Marker(base_offset, error))?;
        return visitor(base_offset, Replayed::Marker { producer, epoch, result: marker.result });
    }
    let records = header
        .records(batch, inflated)
        .map_err(|error| ReplayError::Inflate(base_offset, error))?;
    for record in records {
        let record = record.map_err(|error| ReplayError::Record(base_offset, error))?;
        let offset = header.offset_of(record.offset_delta);
        if offset >= from {
            visitor(offset, Replayed::Record { producer, key: record.key, value: record.value })?;
        }
    }
    // After a compaction, the skipped offsets are the end of a batch with records.
    if header.end_offset() - base_offset >= OFFSETS_SKIPPED {
        visitor(header.last_offset(), Replayed::Loss)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::{LeaderEpoch, Timestamp};
    use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
    use vltava_protocol::record::compression::Codec;

    use super::*;

    const PRODUCER: ProducerId = ProducerId(7);
    const EPOCH: ProducerEpoch = ProducerEpoch(2);

    /// What a visit from `from` on sees of a batch, a line each.
    fn visited(batch: &Bytes, from: i64) -> Vec<String> {
        let mut seen = Vec::new();
        let header = BatchHeader::parse(batch).unwrap();
        let mut visitor = |offset: Offset, replayed: Replayed<'_>| {
            let text =
                |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or(b"-")).into_owned();
            seen.push(match replayed {
                Replayed::Record { producer, key, value } => {
                    format!("{offset} {}={} by {producer}", text(key), text(value))
                }
                Replayed::Marker { producer, epoch, result } => {
                    format!("{offset} {result:?} by {producer}/{epoch}")
                }
                Replayed::Loss => format!("{offset} loss"),
            });
            Ok::<_, ReplayError>(())
        };
        visit_batch(&header, batch, Offset(from), &mut Vec::new(), &mut visitor).unwrap();
        seen
    }

    #[test]
    fn replay_yields_offset_and_producer_of_each_record() {
        for codec in [Codec::None, Codec::Lz4] {
            let mut builder = BatchBuilder::new(codec, None);
            builder.append(Timestamp(0), Some(b"a"), Some(b"1"), &[]);
            builder.append(Timestamp(0), Some(b"b"), None, &[]);
            builder.append(Timestamp(0), None, Some(b"3"), &[]);
            let fields = BatchFields { producer_id: PRODUCER, ..BatchFields::default() };
            let batch = builder.build(&fields).unwrap();
            assert_eq!(visited(&batch, 0), ["0 a=1 by 7", "1 b=- by 7", "2 -=3 by 7"]);
            assert_eq!(visited(&batch, 2), ["2 -=3 by 7"], "begins within the batch");
        }
    }

    #[test]
    fn markers_end_transactions() {
        let marker = EndTxnMarker {
            result: TransactionResult::Abort,
            coordinator_epoch: 1,
            transaction: None,
        };
        let batch = marker.build(Offset(9), LeaderEpoch(1), PRODUCER, EPOCH, Timestamp(0));
        assert_eq!(visited(&batch, 9), ["9 Abort by 7/2"]);
    }
}
