//! Transactions in a partition: which batches the coordinator must verify, and the markers that it sends.

use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::BatchHeader;
use vltava_replication::replica::TransactionEnd;

use super::{AckFuture, Partition, wait};

impl Partition {
    /// Whether the log has records of the transaction that a batch belongs to. If not, the transaction must
    /// be verified before the batch can be appended.
    pub fn is_in_transaction(&self, header: &BatchHeader) -> bool {
        let replica = self.replica.lock();
        let open = replica.log().and_then(|log| log.open_transaction(header.producer_id));
        open.is_some_and(|(epoch, _)| epoch == header.producer_epoch)
    }

    /// Appends the marker that ends a producer's transaction, unless the log has it. The future resolves when
    /// it is committed. Errors: `NOT_LEADER_OR_FOLLOWER`, `KAFKA_STORAGE_ERROR`, and for markers that name no
    /// transaction `INVALID_PRODUCER_EPOCH` and `TRANSACTION_COORDINATOR_FENCED`.
    pub fn end_transaction(
        &self,
        end: &TransactionEnd,
        now: Timestamp,
    ) -> Result<AckFuture, ErrorCode> {
        self.drive(|replica, output| match replica.end_transaction(end, now, output) {
            Ok(info) => Ok(wait(replica, &info, 1)),
            Err(rejected) => Err(rejected.code()),
        })
    }
}
