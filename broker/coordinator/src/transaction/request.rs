//! Requests to a shard and their responses, independent of the wire format.

use std::collections::BTreeSet;

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{ProducerEpoch, ProducerId, Timestamp};
use vltava_protocol::record::TransactionResult;

use super::records::{TransactionPartition, TransactionalId};

/// A producer as it identifies itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Producer {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
}

/// A request to the coordinator of a transactional id. The id is passed separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionRequest {
    /// InitProducerId. Ends whatever transaction the id has open, and fences its earlier producers.
    Init(InitRequest),
    /// An operator's abort: like `Init`, but only for the transaction with this start, unless it commits.
    Abort {
        started: Timestamp,
    },
    /// The next step after a restore: aborts an open transaction, or else fences all producers of the id.
    /// Repeat it while the id is [unsettled](super::TransactionShard::unsettled).
    Settle,
    /// AddPartitionsToTxn and AddOffsetsToTxn, from clients of the old protocol.
    AddPartitions {
        producer: Producer,
        partitions: BTreeSet<TransactionPartition>,
        /// The number of the client's connection on this node.
        connection: u64,
    },
    /// The leader of a partition asks whether records that it received belong to an open transaction.
    Verify {
        producer: Producer,
        partitions: Vec<TransactionPartition>,
        /// Whether to add missing partitions: for clients of the new protocol (KIP-890).
        may_add: bool,
    },
    End(EndRequest),
    /// All markers of a transaction are written.
    Complete {
        /// The start of the transaction.
        started: Timestamp,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitRequest {
    pub timeout_ms: i32,
    /// The producer as it was before an error, after which it wants to continue (KIP-360).
    pub expected: Option<Producer>,
    /// A new producer id, in case one is needed.
    pub fresh: Option<ProducerId>,
}

/// EndTxn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndRequest {
    pub producer: Producer,
    pub result: TransactionResult,
    /// Whether the producer gets a new epoch for its next transaction (version 5, KIP-890).
    pub starts_epoch: bool,
    /// A new producer id, in case the epochs are exhausted.
    pub fresh: Option<ProducerId>,
    /// The number of the client's connection on this node.
    pub connection: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionResponse {
    Failed(ErrorCode),
    /// The request cannot be decided without a new producer id. Repeat it with one.
    NeedsProducerId,
    /// The producer from now on: the response to `Init` and `End`.
    Producer(Producer),
    /// The response to `AddPartitions`, `Complete` and `Settle`.
    Done,
    Verified {
        /// The start of the transaction.
        started: Timestamp,
        /// Whether each partition is part of it, in the order of the request.
        are_members: Vec<bool>,
    },
}

/// Write the markers of a transaction to its partitions, then send [`TransactionRequest::Complete`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkersToWrite {
    pub id: TransactionalId,
    /// The producer, with the epoch for the markers.
    pub producer: Producer,
    pub started: Timestamp,
    pub result: TransactionResult,
    pub partitions: Vec<TransactionPartition>,
}
