//! `ListTransactions` (key 66), versions 0-2: the transactional ids that this node coordinates (KIP-664).
//!
//! Version 1 can leave out transactions that are younger than a duration (KIP-994), and version 2 has a
//! pattern for the ids (KIP-1152).

use vltava_coordinator::group::modern::pattern;
use vltava_coordinator::transaction::records;
use vltava_coordinator::transaction::records::TransactionMetadata;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::ProducerId;
use vltava_protocol::messages::list_transactions_response::TransactionState;
use vltava_protocol::messages::{ListTransactionsRequest, ListTransactionsResponse, StrBytes};

use super::groups::text;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::ListTransactions, 0..=2);

pub async fn handle(
    cx: &RequestContext,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let (now, duration) = (cx.clock().steady(), request.duration_filter);
    let pattern = request.transactional_id_pattern.as_ref().filter(|it| !it.is_empty());
    let Ok(pattern) = pattern.map(|pattern| pattern::compile(pattern)).transpose() else {
        let code = ErrorCode::InvalidRegularExpression;
        cx.count(code);
        return ListTransactionsResponse::default().with_error_code(code.code());
    };
    let is_known = |name: &&StrBytes| records::TransactionState::named(name).is_some();
    let (known, unknown): (Vec<_>, Vec<_>) = request.state_filters.iter().partition(is_known);
    let is_wanted = |metadata: &TransactionMetadata| {
        let producers = &request.producer_id_filters;
        let is_old = now.0.saturating_sub(metadata.started.0) > duration;
        (request.state_filters.is_empty()
            || known.iter().any(|name| name.as_str() == metadata.state.name()))
            && (producers.is_empty()
                || producers.iter().any(|id| ProducerId::from(*id) == metadata.producer_id))
            && (duration < 0 || is_old && metadata.started.0 >= 0)
    };
    let mut states = Vec::new();
    let visited = cx.visit_transactions(|id, metadata| {
        if is_wanted(metadata) && pattern.as_ref().is_none_or(|pattern| pattern.is_match(id)) {
            states.push(
                TransactionState::default()
                    .with_transactional_id(text(id).into())
                    .with_producer_id(metadata.producer_id.into())
                    .with_transaction_state(StrBytes::from_static_str(metadata.state.name())),
            );
        }
    });
    let response = ListTransactionsResponse::default();
    match visited {
        Ok(()) => response
            .with_transaction_states(states)
            .with_unknown_state_filters(unknown.into_iter().cloned().collect()),
        Err(code) => {
            cx.count(code);
            response.with_error_code(code.code())
        }
    }
}
