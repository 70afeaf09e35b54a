//! `DeleteAcls` (key 31), versions 1-3: removes the rules that match a filter, and returns them.

use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::security::AclFilter;
use vltava_metadata::security::acl::AclBinding;
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::delete_acls_request::DeleteAclsFilter;
use vltava_protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl,
};
use vltava_protocol::messages::{DeleteAclsRequest, DeleteAclsResponse};

use super::acls::{DISABLED, UnknownCode, WireFilter, check_enabled, text};
use super::control::to_its_end;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DeleteAcls, 1..=3);

pub async fn handle(cx: &RequestContext, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let filters: Vec<Result<AclFilter, UnknownCode>> = request.filters.iter().map(read).collect();
    let asked = filters.iter().flatten().cloned().collect();
    let deleted = match check_enabled(cx) {
        Ok(()) => to_its_end(cx.access.clone().delete_acls(asked)).await,
        Err(code) => Some(Err(ControlError::User(code, DISABLED.to_owned()))),
    };
    let deleted = deleted.unwrap_or(Err(ControlError::Log(ErrorCode::NotController)));
    let reject = |code: ErrorCode, message: &str| {
        cx.count(code);
        DeleteAclsFilterResult::default()
            .with_error_code(code.code())
            .with_error_message(Some(text(message)))
    };
    let results = match deleted {
        Err(error) => filters.iter().map(|_| reject(error.code(), &error.to_string())).collect(),
        Ok(matching) => {
            let mut matching = matching.into_iter();
            let result = |filter: &Result<AclFilter, UnknownCode>| match filter {
                Err(error) => reject(ErrorCode::InvalidRequest, &error.to_string()),
                Ok(_) => DeleteAclsFilterResult::default()
                    .with_error_message(None)
                    .with_matching_acls(matching.next().iter().flatten().map(encode).collect()),
            };
            filters.iter().map(result).collect()
        }
    };
    DeleteAclsResponse::default().with_filter_results(results)
}

fn read(filter: &DeleteAclsFilter) -> Result<AclFilter, UnknownCode> {
    let filter = WireFilter {
        resource_type: filter.resource_type_filter,
        pattern_type: filter.pattern_type_filter,
        name: filter.resource_name_filter.as_ref(),
        principal: filter.principal_filter.as_ref(),
        host: filter.host_filter.as_ref(),
        operation: filter.operation,
        permission: filter.permission_type,
    };
    filter.read()
}

fn encode(rule: &AclBinding) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(rule.resource as i8)
        .with_resource_name(text(&rule.name))
        .with_pattern_type(rule.pattern as i8)
        .with_principal(text(&rule.principal))
        .with_host(text(&rule.host))
        .with_operation(rule.operation as i8)
        .with_permission_type(rule.permission as i8)
}
