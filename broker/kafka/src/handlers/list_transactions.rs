//! `ListTransactions` (key 66), versions 0-2: the transactional ids that this node coordinates (KIP-664).
//!
//! Version 1 can leave out transactions that are younger than a duration (KIP-994), and version 2 has a
//! pattern for the ids (KIP-1152).

use std::collections::HashSet;

use vltava_coordinator::transaction::records;
use vltava_coordinator::transaction::records::TransactionMetadata;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::ProducerId;
use vltava_protocol::messages::list_transactions_response::TransactionState;
use vltava_protocol::messages::{ListTransactionsRequest, ListTransactionsResponse, StrBytes};

use super::groups::text;
use super::patterns;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::ListTransactions, 0..=2);

pub async fn handle(
    cx: &RequestContext,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    list(cx, &request).await.unwrap_or_else(|code| {
        cx.count(code);
        ListTransactionsResponse::default().with_error_code(code.code())
    })
}

async fn list(
    cx: &RequestContext,
    request: &ListTransactionsRequest,
) -> Result<ListTransactionsResponse, ErrorCode> {
    cx.admit_listing().await;
    let pattern = match request.transactional_id_pattern.as_deref() {
        None | Some("") => None,
        Some(pattern) => {
            let compiled = patterns::compile(cx, pattern).await;
            Some(compiled.map_err(|_| ErrorCode::InvalidRegularExpression)?)
        }
    };
    let now = cx.clock().agreed();
    let duration = request.duration_filter;
    let states: HashSet<&str> = request.state_filters.iter().map(StrBytes::as_str).collect();
    let producers: HashSet<ProducerId> =
        request.producer_id_filters.iter().map(|id| (*id).into()).collect();
    let is_wanted = |metadata: &TransactionMetadata| {
        let is_old = now.0.saturating_sub(metadata.started.0) > duration;
        (states.is_empty() || states.contains(metadata.state.name()))
            && (producers.is_empty() || producers.contains(&metadata.producer_id))
            && (duration < 0 || is_old && metadata.started.0 >= 0)
    };
    let mut listed = Vec::new();
    cx.visit_transactions(|id, metadata| {
        if is_wanted(metadata) {
            listed.push((text(id), (metadata.producer_id, metadata.state)));
        }
    })?;
    // Not while visiting, which holds the coordinator's lock.
    if let Some(pattern) = pattern {
        let matched = patterns::matching(cx, pattern, listed).await;
        listed = matched.map_err(|_| ErrorCode::InvalidRegularExpression)?;
    }
    let listed = listed.into_iter().map(|(id, (producer_id, state))| {
        TransactionState::default()
            .with_transactional_id(id.into())
            .with_producer_id(producer_id.into())
            .with_transaction_state(StrBytes::from_static_str(state.name()))
    });
    let is_unknown = |name: &&StrBytes| records::TransactionState::named(name).is_none();
    let unknown = request.state_filters.iter().filter(is_unknown).cloned();
    Ok(ListTransactionsResponse::default()
        .with_transaction_states(listed.collect())
        .with_unknown_state_filters(unknown.collect()))
}
