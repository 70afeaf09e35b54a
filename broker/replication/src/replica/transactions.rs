//! Transactions in a partition: which batches may belong to one, and the markers that end them.

use vltava_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::{EndTxnMarker, MarkedTransaction, TransactionResult};
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::log::PartitionLog;
use vltava_storage::producers::{Admission, EndedTransaction, ProducerError};

use super::unclean_recovery::is_before_loss;
use super::{AppendInfo, AppendRejection, Conditions, Output, Replica};

/// How a producer's transaction ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransactionEnd {
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    pub result: TransactionResult,
    /// The start of the transaction, according to its coordinator. `None` if an operator ends whatever is
    /// open.
    pub started: Option<Timestamp>,
    /// The leader epoch of the coordinator.
    pub coordinator_epoch: i32,
    /// Ends the transaction only if its first offset in the partition is this one.
    pub first_offset: Option<Offset>,
}

impl<W> Replica<W> {
    /// Appends the marker that ends a transaction, unless it is in the log already. A marker is appended even
    /// if the transaction has no records here: later ones for the same or an earlier transaction are then
    /// recognized, and the producer's older epochs are rejected.
    pub fn end_transaction(
        &mut self,
        end: &TransactionEnd,
        now: Timestamp,
        output: &mut Output<W>,
    ) -> Result<AppendInfo, AppendRejection> {
        let epoch = self.check_append()?;
        let log = self.log_mut();
        let ended = log.ended_transaction(end.producer);
        let open = log.open_transaction(end.producer);
        let is_known = |ended: EndedTransaction| end.started.is_some_and(|it| it <= ended.start);
        let is_other = |first: Offset| open.is_none_or(|(_, first_offset)| first_offset != first);
        let is_ended = ended.is_some_and(is_known) && !planted(Bug::MarkerWithoutName)
            || end.first_offset.is_some_and(is_other);
        if !is_ended && end.started.is_none() {
            check_manual_abort(end, log.producer_epoch(end.producer), ended)?;
        }
        if is_ended {
            // The earlier marker may not be committed yet.
            let index = log.last_index();
            return Ok(AppendInfo {
                index,
                epoch: log.epoch_at(index).unwrap_or(epoch),
                base_offset: log.end_offset(),
                timestamp: Timestamp::NONE,
                is_duplicate: true,
            });
        }
        let last = ended.map_or(Timestamp::NONE, |ended| ended.start);
        let marker = EndTxnMarker {
            result: end.result,
            coordinator_epoch: end.coordinator_epoch,
            transaction: Some(MarkedTransaction {
                start: end.started.unwrap_or(last),
                first_offset: open.map_or(Offset::NONE, |(_, first_offset)| first_offset),
            }),
        };
        let batch = marker.build(Offset::ZERO, LeaderEpoch(0), end.producer, end.epoch, now);
        let header = BatchHeader::parse(&batch).expect("just encoded");
        let info = AppendInfo::next(log, epoch);
        let written = log.write_ahead(epoch, &batch, &header, now);
        self.propose(written, output)?;
        Ok(info)
    }
}

/// Checks a transactional batch beyond the rules for all producers. `admission` is what those say.
pub(super) fn check_batch(
    log: &PartitionLog,
    header: &BatchHeader,
    conditions: Conditions,
    admission: Result<Admission, ProducerError>,
) -> Result<Admission, AppendRejection> {
    let producer = header.producer_id;
    match admission {
        Ok(Admission::BeginTransaction) => {
            let got = header.base_sequence;
            let is_unknown = log.producer_epoch(producer).is_none();
            if conditions.has_epoch_per_transaction && is_unknown && got != Sequence(0) {
                let last = Sequence::NONE;
                return Err(ProducerError::OutOfOrderSequence { producer, got, last }.into());
            }
            // A marker may have come between the verification and this batch.
            let ended = log.ended_transaction(producer);
            let ended = ended.filter(|_| !planted(Bug::VerificationNotCanceled));
            let has_ended = |start| ended.is_some_and(|ended| start <= ended.start);
            if conditions.transaction.is_none_or(has_ended) {
                return Err(AppendRejection::NotInTransaction);
            }
        }
        Ok(Admission::Append) | Err(ProducerError::EarlierTransaction(_)) => {
            // Its marker may be among what was lost. Then this batch would join it to the next
            // transaction, and a commit would bring aborted records back.
            let open = log.open_transaction(producer);
            if open.is_some_and(|(_, first_offset)| is_before_loss(log, first_offset)) {
                return Err(AppendRejection::OpenAtLoss);
            }
        }
        Ok(Admission::Duplicate { .. }) | Err(_) => {}
    }
    Ok(admission?)
}

/// Kafka's checks for a marker that names no transaction (`ProducerAppendInfo.checkProducerEpoch`,
/// `checkCoordinatorEpoch`).
fn check_manual_abort(
    end: &TransactionEnd,
    epoch: Option<ProducerEpoch>,
    ended: Option<EndedTransaction>,
) -> Result<(), AppendRejection> {
    if epoch.is_some_and(|epoch| end.epoch < epoch) {
        return Err(AppendRejection::StaleMarker);
    }
    if ended.is_some_and(|ended| end.coordinator_epoch < ended.coordinator_epoch) {
        return Err(AppendRejection::StaleCoordinator);
    }
    Ok(())
}
