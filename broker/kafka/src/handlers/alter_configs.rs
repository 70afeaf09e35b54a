//! `AlterConfigs` (key 33), versions 0-2: replaces the whole configuration of a resource.
//!
//! This is the older of two APIs (KIP-133): keys that the request does not name are reset to their defaults.
//! It works for topics, brokers, groups and client metrics subscriptions. Loggers can only be changed by
//! `IncrementalAlterConfigs`. The checks are in [`super::config_changes`].
//!
//! Unlike in Kafka 4.3, which never responds to a request that names a resource twice, the result is
//! `INVALID_REQUEST`, as for `IncrementalAlterConfigs`.

use vltava_metadata::decide::configs::ConfigOperation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::alter_configs_request::AlterConfigsResource;
use vltava_protocol::messages::alter_configs_response::AlterConfigsResourceResponse;
use vltava_protocol::messages::{AlterConfigsRequest, AlterConfigsResponse};

use super::config_changes::{Outcome, RequestedChange, execute, resource_target};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::AlterConfigs, 0..=2);

pub async fn handle(cx: &RequestContext, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let asked = request.resources.iter().map(|resource| requested_change(cx, resource)).collect();
    let outcomes = execute(cx, asked, request.validate_only).await;
    let response_to = |(resource, outcome): (&AlterConfigsResource, Outcome)| {
        AlterConfigsResourceResponse::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone())
            .with_error_code(outcome.error_code)
            .with_error_message(outcome.error_message)
    };
    let responses = request.resources.iter().zip(outcomes).map(response_to).collect();
    AlterConfigsResponse::default().with_responses(responses)
}

fn requested_change(cx: &RequestContext, resource: &AlterConfigsResource) -> RequestedChange {
    let name = resource.resource_name.to_string();
    let operation = |value: &str| Ok(ConfigOperation::Set(value.to_owned()));
    RequestedChange {
        resource: (resource.resource_type, name.clone()),
        target: resource_target(cx, resource.resource_type, &name),
        replaces: true,
        operations: resource
            .configs
            .iter()
            .map(|config| (config.name.to_string(), config.value.as_deref().map(operation)))
            .collect(),
    }
}
