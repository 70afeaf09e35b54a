//! The versions of administrative messages that `kafka-protocol` does not have yet: `ApiVersions` 5
//! (KIP-1242), `DescribeLogDirs` 5 (KIP-1066) and `DeleteGroups` 3.

use bytes::BufMut;
use kafka_protocol::protocol::buf::ByteBuf;

use super::flexible::{Read, int, nullable_text, put_list, put_text, response_frame, tags, text};
use super::{
    ApiKey, ApiVersionsRequest, DeleteGroupsResponse, DescribeLogDirsResponse, EncodeError,
    RequestBody, ResponseFrame, StrBytes, encode_response,
};
use crate::ids::NodeId;

/// The first version of `ApiVersions` that names the cluster and the node.
const DESTINATION_FROM: i16 = 5;
/// The first version of `DescribeLogDirs` that reports cordoned directories.
const CORDONED_FROM: i16 = 5;
/// The first version of `DeleteGroups` with error messages.
const MESSAGES_FROM: i16 = 3;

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

/// Encodes the response to a `DescribeLogDirs` of any version. `is_cordoned` applies to all its directories.
pub fn encode_log_dirs(
    correlation_id: i32,
    version: i16,
    response: &DescribeLogDirsResponse,
    is_cordoned: bool,
) -> Result<ResponseFrame, EncodeError> {
    if version < CORDONED_FROM {
        return encode_response(correlation_id, ApiKey::DescribeLogDirs, version, response);
    }
    Ok(response_frame(correlation_id, |frame| {
        frame.put_i32(response.throttle_time_ms);
        frame.put_i16(response.error_code);
        put_list(frame, &response.results, |frame, dir| {
            frame.put_i16(dir.error_code);
            put_text(frame, Some(&dir.log_dir));
            put_list(frame, &dir.topics, |frame, topic| {
                put_text(frame, Some(&topic.name));
                put_list(frame, &topic.partitions, |frame, partition| {
                    frame.put_i32(partition.partition_index);
                    frame.put_i64(partition.partition_size);
                    frame.put_i64(partition.offset_lag);
                    frame.put_u8(partition.is_future_key.into());
                });
            });
            frame.put_i64(dir.total_bytes);
            frame.put_i64(dir.usable_bytes);
            frame.put_u8(is_cordoned.into());
        });
    }))
}

/// Encodes the response to a `DeleteGroups` of any version. All error messages are null, for which clients
/// show the usual text of the code.
pub fn encode_deleted_groups(
    correlation_id: i32,
    version: i16,
    response: &DeleteGroupsResponse,
) -> Result<ResponseFrame, EncodeError> {
    if version < MESSAGES_FROM {
        return encode_response(correlation_id, ApiKey::DeleteGroups, version, response);
    }
    Ok(response_frame(correlation_id, |frame| {
        frame.put_i32(response.throttle_time_ms);
        put_list(frame, &response.results, |frame, group| {
            put_text(frame, Some(&group.group_id));
            frame.put_i16(group.error_code);
            put_text(frame, None);
        });
    }))
}
