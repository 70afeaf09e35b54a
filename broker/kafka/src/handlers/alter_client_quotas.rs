//! `AlterClientQuotas` (key 49), versions 0-1: sets and removes quotas (KIP-546).
//!
//! Each entity succeeds or fails on its own. Unlike in Kafka, an address cannot be a host name, which would
//! be resolved once and then be outdated, and an entity that occurs twice is not changed at all.

use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::quotas::QuotaChange;
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::alter_client_quotas_response::{EntityData, EntryData};
use vltava_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, alter_client_quotas_request,
};

use super::control::{message, to_its_end};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::AlterClientQuotas, 0..=1);

pub async fn handle(
    cx: &RequestContext,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let changes = request.entries.iter().map(change).collect();
    let results = to_its_end(cx.access.clone().alter_quotas(changes, request.validate_only)).await;
    let stopped = || vec![Err(ControlError::Log(ErrorCode::NotController)); request.entries.len()];
    let entries =
        request.entries.iter().zip(results.unwrap_or_else(stopped)).map(|(entry, result)| {
            let entity = entry.entity.iter().map(|part| {
                let response = EntityData::default().with_entity_type(part.entity_type.clone());
                response.with_entity_name(part.entity_name.clone())
            });
            let error = result.err();
            let code = error.as_ref().map_or(ErrorCode::None, ControlError::code);
            cx.count(code);
            EntryData::default()
                .with_entity(entity.collect())
                .with_error_code(code.code())
                .with_error_message(error.as_ref().and_then(message))
        });
    AlterClientQuotasResponse::default().with_entries(entries.collect())
}

/// Converts an entry of the request for the controller. Everything is copied out of the frame.
fn change(entry: &alter_client_quotas_request::EntryData) -> QuotaChange {
    let entity = entry.entity.iter().map(|part| {
        (part.entity_type.to_string(), part.entity_name.as_ref().map(ToString::to_string))
    });
    let values = entry.ops.iter().map(|op| (op.key.to_string(), (!op.remove).then_some(op.value)));
    QuotaChange { entity: entity.collect(), values: values.collect() }
}
