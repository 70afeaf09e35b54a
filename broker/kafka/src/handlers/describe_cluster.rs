//! `DescribeCluster` (key 60), versions 0-2: the brokers and the controller.
//!
//! This listener only describes brokers. A request for controllers is `MISMATCHED_ENDPOINT_TYPE`, as in
//! Kafka, and an unknown type is `UNSUPPORTED_ENDPOINT_TYPE`.
//!
//! Version 2 can include fenced brokers (KIP-1073). Here, these are the nodes that this one does not reach.
//!
//! With a tagged field of our own, it instead carries a call of the command line to the schema registry
//! ([`schema_calls`]), or requests the verdict on the cluster's health. Other brokers ignore these fields,
//! and the request has no effect there. A third field adds the address of this node's admin listener to the
//! response.

use vltava_access::{Endpoint, schema_calls};
use vltava_metadata::security::Resource;
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::NodeId;
use vltava_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use vltava_protocol::messages::extensions::{ADMIN_TAG, REGISTRY_TAG, VERDICT_TAG};
use vltava_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse, StrBytes};

use super::metadata::controller;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DescribeCluster, 0..=2);

/// The endpoint type of brokers.
const BROKERS: i8 = 1;
/// The endpoint type of controllers.
const CONTROLLERS: i8 = 2;

pub async fn handle(
    cx: &RequestContext,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    let reject = |code: ErrorCode, message| {
        cx.count(code);
        DescribeClusterResponse::default()
            .with_error_code(code.code())
            .with_error_message(Some(StrBytes::from_static_str(message)))
    };
    if let Some((code, message)) = rejection(request.endpoint_type) {
        return reject(code, message);
    }
    if let Some(call) = request.unknown_tagged_fields.get(&REGISTRY_TAG) {
        let Ok(json) = schema_calls::respond(&cx.schemas(), call).await else {
            return reject(ErrorCode::InvalidRequest, "this broker does not know the call");
        };
        return DescribeClusterResponse::default()
            .with_unknown_tagged_field(REGISTRY_TAG, json.into());
    }
    if request.unknown_tagged_fields.contains_key(&VERDICT_TAG) {
        return match cx.verdict().await {
            Ok(verdict) => DescribeClusterResponse::default()
                .with_unknown_tagged_field(VERDICT_TAG, verdict.into()),
            Err(code) => reject(code, code.name()),
        };
    }
    let metadata = if request.include_fenced_brokers { cx.metadata() } else { cx.live_metadata() };
    let broker = |&id: &NodeId| {
        let Endpoint { host, port, rack } = cx.endpoint(id)?;
        let broker = DescribeClusterBroker::default()
            .with_broker_id(id.0.into())
            .with_host(StrBytes::from_string(host))
            .with_port(port.into())
            .with_rack(rack.map(StrBytes::from_string))
            .with_is_fenced(request.include_fenced_brokers && !cx.is_alive(id));
        Some(broker)
    };
    let mut response = DescribeClusterResponse::default()
        .with_cluster_id(StrBytes::from_string(metadata.cluster_id().to_owned()))
        .with_controller_id(controller(cx).into())
        .with_brokers(metadata.brokers().keys().filter_map(broker).collect());
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = metadata.operations(Resource::Cluster);
    }
    if request.unknown_tagged_fields.contains_key(&ADMIN_TAG) {
        let config = cx.config();
        let scheme = if config.http_ssl_enable { "https" } else { "http" };
        let url =
            config.flags.admin.map_or_else(|| "off".to_owned(), |it| format!("{scheme}://{it}"));
        response.unknown_tagged_fields.insert(ADMIN_TAG, url.into());
    }
    response
}

fn rejection(endpoint_type: i8) -> Option<(ErrorCode, &'static str)> {
    match endpoint_type {
        BROKERS => None,
        CONTROLLERS => Some((
            ErrorCode::MismatchedEndpointType,
            "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of type CONTROLLER",
        )),
        _ => Some((ErrorCode::UnsupportedEndpointType, "unknown endpoint type")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controllers_are_not_described_here() {
        let code = |kind| rejection(kind).map(|(code, _)| code);
        assert_eq!(code(BROKERS), None);
        assert_eq!(code(CONTROLLERS), Some(ErrorCode::MismatchedEndpointType));
        assert_eq!(code(3), Some(ErrorCode::UnsupportedEndpointType));
    }
}
