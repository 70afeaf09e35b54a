//! The pages of transactions: the transactional ids, the latest transaction of one, and its abort.

use std::cmp::Ordering;

use axum::extract::{Path, Query};
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use vltava_access::transaction::AbortTransaction;
use vltava_coordinator::transaction::records::TransactionState;
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::time;
use vltava_monitor::collect::coordinated::{Gaps, Listing, TransactionEntry, Transactions};
use vltava_monitor::collect::log_bounds::Place;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};

use super::change::{self, Change, Effect, Preview};
use super::context::{ConsoleState, RequestContext};
use super::error::ApiError;
use super::list::{ListParams, Page};
use crate::http::routing::get;

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new()
        .route("/transactions", get(transactions))
        .route("/transactions/{name}", get(transaction))
        .route("/changes/abort-transaction", change::route::<Abort>())
}

/// `?open=true` leaves out the transactions that have ended.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Selection {
    open: bool,
}

#[derive(Serialize)]
struct TransactionList {
    #[serde(flatten)]
    page: Page<TransactionEntry>,
    #[serde(flatten)]
    gaps: Gaps,
}

#[derive(Serialize)]
struct TransactionPage {
    transaction: TransactionEntry,
    may_abort: bool,
    /// Its partitions.
    #[serde(flatten)]
    page: Page<PartitionRow>,
}

/// The offsets are unknown while the partition is unavailable.
#[derive(Serialize)]
struct PartitionRow {
    topic: String,
    partition: PartitionIndex,
    last_stable_offset: Option<Offset>,
    high_watermark: Option<Offset>,
}

/// `GET /transactions`. By default, the one that has been open longest is first.
async fn transactions(
    cx: RequestContext,
    Query(Selection { open }): Query<Selection>,
    Query(params): Query<ListParams>,
) -> Json<TransactionList> {
    let query = Transactions::Matching { filter: params.q.clone(), only_open: open };
    let Listing { rows, gaps, unanswered } = cx.collector.transactions(query).await;
    let page = params.page(rows, unanswered, &|a: &TransactionEntry, b: &TransactionEntry| {
        let order = match params.sort.as_str() {
            "id" => Ordering::Equal,
            "state" => a.state.cmp(&b.state),
            "open_ms" => a.open_ms.cmp(&b.open_ms),
            "timeout_ms" => a.timeout_ms.cmp(&b.timeout_ms),
            "updated_ms" => a.updated_ms.cmp(&b.updated_ms),
            "producer_id" => a.producer_id.cmp(&b.producer_id),
            "coordinator" => a.coordinator.cmp(&b.coordinator),
            _ => b.open_ms.cmp(&a.open_ms),
        };
        order.then_with(|| a.id.cmp(&b.id))
    });
    Json(TransactionList { page, gaps })
}

/// `GET /transactions/ID`, with the parameters of the list of its partitions.
async fn transaction(
    cx: RequestContext,
    Path(id): Path<String>,
    Query(params): Query<ListParams>,
) -> Result<Json<TransactionPage>, ApiError> {
    let (mut transaction, unanswered) = find(&cx, &id).await?;
    let mut places = std::mem::take(&mut transaction.partitions);
    let matches = params.filter();
    places.retain(|(topic, _)| matches(topic));
    let Page { rows, total, unanswered } = params.page(places, unanswered, &Place::cmp);
    let logs = cx.collector.log_bounds(rows.clone(), None).await;
    let rows = rows.into_iter().map(|place| {
        let log = logs.get(&place);
        PartitionRow {
            topic: place.0,
            partition: place.1,
            last_stable_offset: log.map(|log| log.last_stable_offset),
            high_watermark: log.map(|log| log.high_watermark),
        }
    });
    let may_abort = cx.may_change(Operation::Write, Resource::TransactionalId(&id));
    let page = Page { rows: rows.collect(), total, unanswered };
    Ok(Json(TransactionPage { transaction, may_abort, page }))
}

/// A transactional id that the user may describe, and the nodes that did not respond.
async fn find(cx: &RequestContext, id: &str) -> Result<(TransactionEntry, Vec<i32>), ApiError> {
    let query = Transactions::Named(id.to_owned());
    let Listing { mut rows, gaps, unanswered } = cx.collector.transactions(query).await;
    match rows.pop() {
        Some(transaction) => Ok((transaction, unanswered)),
        None if gaps.unavailable_coordinators == 0 => {
            cx.access()
                .metadata()
                .report_if_denied(Operation::Describe, Resource::TransactionalId(id));
            Err(ApiError::missing("transactional id", id))
        }
        None => Err(ApiError::of_coordinator(ErrorCode::CoordinatorNotAvailable)),
    }
}

/// Aborts an open transaction, and fences its producer.
#[derive(Deserialize)]
struct Abort {
    id: String,
    /// The start of the transaction that the user has seen. A later one of the same id is not aborted.
    started_ms: i64,
}

impl Change for Abort {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        cx.require(Operation::Write, Resource::TransactionalId(&self.id))?;
        let (transaction, _) = find(cx, &self.id).await?;
        let is_undecided = transaction.state == TransactionState::Ongoing.name();
        if !is_undecided || transaction.started_ms != Some(self.started_ms) {
            return Err(decided());
        }
        let open = format!("open since {}", time::show(Timestamp(self.started_ms)));
        let producer = format!("Producer {}", transaction.producer_id);
        let warning = "Consumers with read_committed never receive the records of this \
            transaction. The producer fails and must be restarted.";
        Ok(Preview {
            effects: vec![
                Effect::changed(format!("Transaction of {}", self.id), open, "aborted"),
                Effect::changed(producer, "may write", "fenced"),
            ],
            warnings: vec![warning.to_owned()],
            command: cx.commands().about("txn abort", &self.id),
            confirm_name: Some(self.id.clone()),
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        let abort = AbortTransaction { id: self.id.clone(), started: Timestamp(self.started_ms) };
        cx.access().abort_transaction(abort).await.map_err(|code| match code {
            ErrorCode::InvalidTxnState => decided(),
            code => ApiError::of_coordinator(code),
        })
    }
}

fn decided() -> ApiError {
    ApiError::Conflict("This transaction is already committed or aborted.".to_owned())
}
