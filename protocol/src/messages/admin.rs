//! Version 5 of `ApiVersions` (KIP-1242), which is decoded by hand. Unlike `kafka-protocol`, this rejects
//! strings of more than 32,767 bytes, as Kafka does.

use kafka_protocol::protocol::buf::ByteBuf;

use super::flexible::{Read, int, nullable_text, tags, text};
use super::{ApiVersionsRequest, RequestBody, StrBytes};
use crate::ids::NodeId;

/// The first version of `ApiVersions` that names the cluster and the node.
const DESTINATION_FROM: i16 = 5;

/// An `ApiVersions` of any version.
#[derive(Clone, Debug, PartialEq)]
pub struct AnyApiVersions {
    /// What it has in version 4.
    pub request: ApiVersionsRequest,
    /// The cluster that the client expects at this address, if it knows one.
    pub cluster_id: Option<StrBytes>,
    /// The node that it expects.
    pub node_id: Option<NodeId>,
}

impl RequestBody for AnyApiVersions {
    const NEWEST_VERSION: i16 = DESTINATION_FROM;

    fn read(body: &mut impl ByteBuf, version: i16) -> Read<Self> {
        if version != DESTINATION_FROM {
            let request = ApiVersionsRequest::read(body, version)?;
            return Ok(Self { request, cluster_id: None, node_id: None });
        }
        let request = ApiVersionsRequest::default()
            .with_client_software_name(text(body)?)
            .with_client_software_version(text(body)?);
        let cluster_id = nullable_text(body)?;
        let node_id = int(body)?;
        tags(body)?;
        Ok(Self { request, cluster_id, node_id: (node_id != -1).then_some(NodeId(node_id)) })
    }
}
