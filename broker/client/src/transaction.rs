//! Shows the transactions of a cluster, and aborts them (KIP-664).

use serde::Serialize;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{NodeId, ProducerEpoch, ProducerId, Timestamp};
use vltava_protocol::messages::describe_transactions_response::TransactionState;
use vltava_protocol::messages::{
    DescribeTransactionsRequest, InitProducerIdRequest, ListTransactionsRequest,
};

use super::connection::Versions;
use super::coordinator::CoordinatorKey;
use super::group::protocol::Partitions;
use super::{Client, ClientError, text};

/// The topic whose leaders coordinate transactions.
const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// The timeout that an aborted producer leaves behind, until it starts again and sets its own.
const TIMEOUT_MS: i32 = 60_000;
/// Transactional ids that one request describes.
const DESCRIBED_MAX: usize = 1_000;

/// An entry in a list of transactional ids.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct TransactionListing {
    #[serde(rename = "transactional_id")]
    pub id: String,
    /// `Ongoing`, `CompleteCommit` and so on.
    pub state: String,
    pub producer_id: ProducerId,
    pub coordinator: NodeId,
}

impl TransactionListing {
    /// Whether readers of committed records wait for it.
    pub fn is_open(&self) -> bool {
        is_open(&self.state)
    }
}

/// The latest transaction of a transactional id.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct TransactionDescription {
    #[serde(rename = "transactional_id")]
    pub id: String,
    /// `Ongoing`, `CompleteCommit` and so on.
    pub state: String,
    pub producer_id: ProducerId,
    pub producer_epoch: i16,
    pub timeout_ms: i32,
    /// `None` if it has ended.
    #[serde(rename = "started_ms")]
    pub started: Option<Timestamp>,
    /// Empty if it has ended.
    #[serde(skip)]
    pub partitions: Partitions,
}

impl TransactionDescription {
    /// Whether readers of committed records wait for it.
    pub fn is_open(&self) -> bool {
        is_open(&self.state)
    }

    fn of(state: &TransactionState) -> Self {
        let started = Some(Timestamp(state.transaction_start_time_ms));
        let partitions = state.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|&index| index.into()).collect();
            (topic.topic.to_string(), partitions)
        });
        Self {
            id: state.transactional_id.to_string(),
            state: state.transaction_state.to_string(),
            producer_id: state.producer_id.into(),
            producer_epoch: state.producer_epoch,
            timeout_ms: state.transaction_timeout_ms,
            started: started.filter(|it| it.0 >= 0 && is_open(&state.transaction_state)),
            partitions: partitions.collect(),
        }
    }
}

fn is_open(state: &str) -> bool {
    matches!(state, "Ongoing" | "PrepareCommit" | "PrepareAbort")
}

impl Client {
    /// Returns all transactional ids of the cluster. Waits while a coordinator is unavailable.
    pub async fn list_transactions(&mut self) -> Result<Vec<TransactionListing>, ClientError> {
        let versions = Versions::of(0, 1);
        let request = ListTransactionsRequest::default;
        let responses =
            self.list_from_coordinators(TRANSACTIONS_TOPIC, versions, request, |it| it.error_code);
        let mut listed = Vec::new();
        for (coordinator, response) in responses.await? {
            listed.extend(response.transaction_states.iter().map(|state| TransactionListing {
                id: state.transactional_id.to_string(),
                state: state.transaction_state.to_string(),
                producer_id: state.producer_id.into(),
                coordinator,
            }));
        }
        listed.sort_by(|a, b| a.id.cmp(&b.id));
        // A deposed coordinator lists its transactions until it notices.
        listed.dedup_by(|a, b| a.id == b.id);
        Ok(listed)
    }

    /// Describes transactional ids that one node coordinates. Those that are gone are omitted.
    pub async fn transactions_of(
        &mut self,
        coordinator: NodeId,
        ids: &[String],
    ) -> Result<Vec<TransactionDescription>, ClientError> {
        let mut described = Vec::new();
        for ids in ids.chunks(DESCRIBED_MAX) {
            let build = |_| describe_request(ids);
            let response = self.ask_node(coordinator, Versions::of(0, 0), build).await?;
            let states = response.transaction_states.iter().filter(|state| state.error_code == 0);
            described.extend(states.map(TransactionDescription::of));
        }
        Ok(described)
    }

    /// Describes a transactional id. Fails if it does not exist.
    pub async fn describe_transaction(
        &mut self,
        id: &str,
    ) -> Result<TransactionDescription, ClientError> {
        let key = CoordinatorKey::TransactionalId(id);
        let ids = [id.to_owned()];
        let response = self
            .ask_coordinator(
                key,
                Versions::of(0, 0),
                |_| describe_request(&ids),
                |response| response.transaction_states.first().map_or(0, |state| state.error_code),
            )
            .await?;
        let missing = || ClientError::Missing(format!("{key} does not exist"));
        let state = response.transaction_states.first().ok_or_else(missing)?;
        if state.error_code == ErrorCode::TransactionalIdNotFound.code() {
            return Err(missing());
        }
        ClientError::check(|| key.to_string(), state.error_code, None)?;
        Ok(TransactionDescription::of(state))
    }

    /// Returns a new producer id with its epoch. Batches with it are appended once, however often they are
    /// sent.
    pub async fn init_producer(&mut self) -> Result<(ProducerId, ProducerEpoch), ClientError> {
        let build = |_| {
            InitProducerIdRequest::default()
                .with_transactional_id(None)
                .with_transaction_timeout_ms(TIMEOUT_MS)
                .with_producer_id(ProducerId::NONE.into())
                .with_producer_epoch(-1)
        };
        let response = self.ask(Versions::of(0, 5), build).await?;
        ClientError::check(|| "a producer id".to_owned(), response.error_code, None)?;
        Ok((response.producer_id.into(), ProducerEpoch(response.producer_epoch)))
    }

    /// Aborts the open transaction of a transactional id, and fences its producer: that cannot write with the
    /// id until it is initialized again. Works as a new producer with the same id does.
    pub async fn abort_transaction(&mut self, id: &str) -> Result<(), ClientError> {
        let key = CoordinatorKey::TransactionalId(id);
        let build = |_| {
            InitProducerIdRequest::default()
                .with_transactional_id(Some(text(id).into()))
                .with_transaction_timeout_ms(TIMEOUT_MS)
                .with_producer_id(ProducerId::NONE.into())
                .with_producer_epoch(-1)
        };
        let response = self
            .ask_coordinator(key, Versions::of(0, 5), build, |response| response.error_code)
            .await?;
        ClientError::check(|| key.to_string(), response.error_code, None)
    }
}

fn describe_request(ids: &[String]) -> DescribeTransactionsRequest {
    let ids = ids.iter().map(|id| text(id).into()).collect();
    DescribeTransactionsRequest::default().with_transactional_ids(ids)
}
