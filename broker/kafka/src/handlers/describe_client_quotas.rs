//! `DescribeClientQuotas` (key 48), versions 0-1: none, because there are no quotas yet. `kafka-configs`
//! asks for them whenever it describes a user.

use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};

use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DescribeClientQuotas, 0..=1);

pub async fn handle(
    cx: &RequestContext,
    _request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let refuse = |code: ErrorCode| {
        cx.count(code);
        DescribeClientQuotasResponse::default().with_error_code(code.code()).with_entries(None)
    };
    match cx.metadata().check(Operation::DescribeConfigs, Resource::Cluster) {
        Ok(()) => DescribeClientQuotasResponse::default().with_entries(Some(Vec::new())),
        Err(code) => refuse(code),
    }
}
