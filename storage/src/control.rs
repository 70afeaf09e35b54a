//! What the log itself reads of control batches: internal ones, and the markers of transactions.

use bytes::Bytes;
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{Offset, ProducerEpoch, ProducerId};
use vltava_protocol::record::batch::{BatchHeader, verify_crc};
use vltava_protocol::record::control::{
    ControlError, EndTxnMarker, InternalBatch, InternalKind, TransactionResult,
};

use crate::error::AppendError;
use crate::ids::LogIndex;
use crate::producers::EndedTransaction;
use crate::remote_entry::RemoteSegment;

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
        Self::parse(header, batch).map_err(|reason| AppendError::Control { index, reason })
    }

    /// Like [`Control::of`], for a batch that is read from the disk; also `None` if it is damaged.
    pub(crate) fn stored(header: &BatchHeader, batch: &Bytes) -> Result<Option<Self>, Newer> {
        let place = || format!("offset {}", header.base_offset);
        match Self::parse(header, batch) {
            Ok(control) => Ok(control),
            Err(_) if !verify_crc(batch) => Ok(None),
            Err(ControlError::Newer(newer)) => Err(newer.at(place())),
            // This build would not have appended it.
            Err(_) => Err(Newer::new("a control batch").at(place())),
        }
    }

    fn parse(header: &BatchHeader, batch: &Bytes) -> Result<Option<Self>, ControlError> {
        if !header.attributes.is_control() {
            return Ok(None);
        }
        if !header.is_internal() {
            return Ok(Some(Self::Marker(header.producer_id, EndTxnMarker::parse(batch)?)));
        }
        let (kind, body) = InternalBatch::parse(batch)?;
        let control = match kind {
            InternalKind::Fence => InternalBatch::parse_fence(&body)
                .map(|(producer, epoch)| Self::Fence(producer, epoch)),
            InternalKind::LogStart | InternalKind::DropTombstones | InternalKind::RemoteClosed => {
                (body.len() == size_of::<Offset>()).then_some(Self::Internal(kind))
            }
            InternalKind::Uploaded | InternalKind::RemoteLost => RemoteSegment::decode(&body)
                .filter(|segment| segment.is_lost == (kind == InternalKind::RemoteLost))
                .map(|_| Self::Internal(kind)),
            InternalKind::Noop | InternalKind::Next => {
                body.is_empty().then_some(Self::Internal(kind))
            }
            InternalKind::ConfChange | InternalKind::ConfChangeV2 => Some(Self::Internal(kind)),
        };
        let newer = || Newer::new(format!("the body of an internal batch of kind {}", kind as u8));
        Ok(Some(control.ok_or_else(newer)?))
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
