//! `ListConfigResources` (key 74), versions 0-1: the resources that have a configuration (KIP-1142).
//!
//! Version 0 lists only client metrics subscriptions. From version 1, a request names resource types; none
//! means all. All topics, brokers and loggers are listed, but only those groups and subscriptions whose
//! configuration was set. An unknown type is `UNSUPPORTED_VERSION` (`KafkaApis`).

use vltava_metadata::MetadataImage;
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::list_config_resources_response::ConfigResource;
use vltava_protocol::messages::{
    ListConfigResourcesRequest, ListConfigResourcesResponse, StrBytes,
};

use super::config_changes::{BROKER, CLIENT_METRICS, GROUP, LOGGERS, TOPIC};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::ListConfigResources, 0..=1);

const ALL: [i8; 5] = [GROUP, CLIENT_METRICS, LOGGERS, BROKER, TOPIC];

pub async fn handle(
    cx: &RequestContext,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let wanted = match (cx.api_version, request.resource_types.as_slice()) {
        (0, _) => &[CLIENT_METRICS],
        (_, []) => &ALL[..],
        (_, named) => named,
    };
    if !wanted.iter().all(|kind| ALL.contains(kind)) {
        return reject(cx, ErrorCode::UnsupportedVersion);
    }
    let metadata = cx.metadata();
    let image = match metadata.image(Operation::DescribeConfigs, Resource::Cluster) {
        Ok(image) => image,
        Err(code) => return reject(cx, code),
    };
    let kinds = ALL.into_iter().filter(|kind| wanted.contains(kind));
    let resources = kinds.flat_map(|kind| {
        let on_the_wire = move |name: String| {
            ConfigResource::default()
                .with_resource_name(StrBytes::from_string(name))
                .with_resource_type(kind)
        };
        names(image, kind).into_iter().map(on_the_wire)
    });
    ListConfigResourcesResponse::default().with_config_resources(resources.collect())
}

fn reject(cx: &RequestContext, code: ErrorCode) -> ListConfigResourcesResponse {
    cx.count(code);
    ListConfigResourcesResponse::default().with_error_code(code.code())
}

fn names(image: &MetadataImage, kind: i8) -> Vec<String> {
    match kind {
        TOPIC => image.topics().map(|topic| topic.name.to_string()).collect(),
        BROKER | LOGGERS => image.brokers.keys().map(ToString::to_string).collect(),
        other => {
            let configured = image.resource_configs.keys();
            let named = configured.filter(|(kind, _)| kind.code() == other);
            named.map(|(_, name)| name.clone()).collect()
        }
    }
}
