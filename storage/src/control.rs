//! What the log itself reads of control batches: internal ones, and the markers of transactions.

use bytes::Bytes;
use vltava_protocol::ids::{Offset, ProducerEpoch, ProducerId};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::control::{
    EndTxnMarker, InternalBatch, InternalKind, TransactionResult,
};

use crate::error::AppendError;
use crate::ids::LogIndex;
use crate::producers::EndedTransaction;

/// The content of a control batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Control {
    Internal(InternalKind),
    /// An internal batch, too: older epochs of the producer are rejected.
    Fence(ProducerId, ProducerEpoch),
    /// The end of a transaction of this producer.
    Marker(ProducerId, EndTxnMarker),
}

impl Control {
    /// Decodes a control batch; `None` for a data batch.
    pub(crate) fn of(
        index: LogIndex,
        header: &BatchHeader,
        batch: &Bytes,
    ) -> Result<Option<Self>, AppendError> {
        if !header.attributes.is_control() {
            return Ok(None);
        }
        let malformed = |reason| AppendError::Control { index, reason };
        if !header.is_internal() {
            let marker = EndTxnMarker::parse(batch).map_err(malformed)?;
            return Ok(Some(Self::Marker(header.producer_id, marker)));
        }
        let (kind, body) = InternalBatch::parse(batch).map_err(malformed)?;
        let fence = match kind {
            InternalKind::Fence => InternalBatch::parse_fence(&body),
            _ => None,
        };
        let fence = fence.map(|(producer, epoch)| Self::Fence(producer, epoch));
        Ok(Some(fence.unwrap_or(Self::Internal(kind))))
    }

    /// The kind of an internal batch.
    pub(crate) fn internal(self) -> Option<InternalKind> {
        match self {
            Self::Internal(kind) => Some(kind),
            Self::Fence(..) => Some(InternalKind::Fence),
            Self::Marker(..) => None,
        }
    }

    /// The transaction that a marker has ended, and the offset of its first record in this partition, if it
    /// has any.
    pub(crate) fn ended(self) -> Option<(EndedTransaction, Option<Offset>)> {
        let Self::Marker(_, EndTxnMarker { coordinator_epoch, transaction, .. }) = self else {
            return None;
        };
        let transaction = transaction?;
        let ended = EndedTransaction { start: transaction.start, coordinator_epoch };
        Some((ended, Some(transaction.first_offset).filter(|first| *first != Offset::NONE)))
    }

    /// The producer and the first offset of an aborted transaction.
    pub(crate) fn aborted(self) -> Option<(ProducerId, Offset)> {
        match self {
            Self::Marker(producer, EndTxnMarker { result: TransactionResult::Abort, .. }) => {
                let (_, first_offset) = self.ended()?;
                Some((producer, first_offset?))
            }
            _ => None,
        }
    }

    /// Whether everything before the batch must be durable with it, whatever the durability of the topic.
    /// Replicas act on such a batch, so it must not be lost with a tail.
    pub(crate) fn is_barrier(self) -> bool {
        !matches!(self, Self::Internal(InternalKind::Noop))
    }
}
