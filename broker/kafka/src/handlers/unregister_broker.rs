//! `UnregisterBroker` (key 64), version 0: permanently removes a node from the cluster.
//!
//! Unlike in Kafka, this fails while partitions have replicas on the node, because those would count as
//! voters forever. It responds once the node has left the metadata quorum, too.

use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::NodeId;
use vltava_protocol::messages::{StrBytes, UnregisterBrokerRequest, UnregisterBrokerResponse};

use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::UnregisterBroker, 0..=0);

pub async fn handle(
    cx: &RequestContext,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let left = cx.access.clone().unregister(NodeId(request.broker_id.0)).await;
    let (code, text) = match left {
        Ok(()) => return UnregisterBrokerResponse::default().with_error_message(None),
        Err(error) => (error.code(), error.message()),
    };
    cx.count(code);
    UnregisterBrokerResponse::default()
        .with_error_code(code.code())
        .with_error_message(text.map(StrBytes::from_string))
}
