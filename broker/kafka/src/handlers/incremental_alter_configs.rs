//! `IncrementalAlterConfigs` (key 44), versions 0-1: sets or deletes single keys, and adds values to lists or
//! removes them (KIP-339).
//!
//! It works for topics, brokers (an empty name means all of them), groups, client metrics subscriptions and
//! the loggers of this process (KIP-412). Changes are in effect when the response is sent. The checks are in
//! [`super::config_changes`], the decisions in [`vltava_metadata::decide::configs`].
//!
//! Unlike in Kafka 4.3, an unknown operation is `INVALID_REQUEST` for every resource type, not only for
//! brokers.

use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::configs::ConfigOperation;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use vltava_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use vltava_protocol::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};

use super::config_changes::{LOGGERS, Outcome, RequestedChange, Target, execute, resource_target};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::IncrementalAlterConfigs, 0..=1);

pub async fn handle(
    cx: &RequestContext,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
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
    IncrementalAlterConfigsResponse::default().with_responses(responses)
}

fn requested_change(cx: &RequestContext, resource: &AlterConfigsResource) -> RequestedChange {
    let name = resource.resource_name.to_string();
    let target = match resource.resource_type {
        LOGGERS => Ok(Target::Loggers),
        kind => resource_target(cx, kind, &name),
    };
    RequestedChange {
        resource: (resource.resource_type, name),
        target,
        replaces: false,
        operations: resource
            .configs
            .iter()
            .map(|config| (config.name.to_string(), operation(config)))
            .collect(),
    }
}

/// The operation for a key; `None` if its value is missing.
fn operation(config: &AlterableConfig) -> Option<Result<ConfigOperation, ControlError>> {
    const DELETE: i8 = 1;
    let value = || config.value.as_ref().map(ToString::to_string);
    Some(Ok(match config.config_operation {
        DELETE => ConfigOperation::Delete,
        0 => ConfigOperation::Set(value()?),
        2 => ConfigOperation::Append(value()?),
        3 => ConfigOperation::Subtract(value()?),
        other => {
            value()?;
            let unknown = format!("Unknown operations type {other}");
            return Some(Err(ControlError::Request(unknown)));
        }
    }))
}
