//! `DescribeAcls` (key 29), versions 1-3: the rules that match a filter, by their resources.

use std::collections::BTreeMap;

use vltava_metadata::security::acl::AclBinding;
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use vltava_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};

use super::acls::{WireFilter, check_enabled, text};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DescribeAcls, 1..=3);

pub async fn handle(cx: &RequestContext, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let reject = |code: ErrorCode, message: &str| {
        cx.count(code);
        DescribeAclsResponse::default()
            .with_error_code(code.code())
            .with_error_message(Some(text(message)))
    };
    if let Err(code) = check_enabled(cx) {
        return reject(code, "No Authorizer is configured on the broker");
    }
    let metadata = cx.metadata();
    let image = match metadata.image(Operation::Describe, Resource::Cluster) {
        Ok(image) => image,
        Err(code) => return reject(code, code.name()),
    };
    let filter = WireFilter {
        resource_type: request.resource_type_filter,
        pattern_type: request.pattern_type_filter,
        name: request.resource_name_filter.as_ref(),
        principal: request.principal_filter.as_ref(),
        host: request.host_filter.as_ref(),
        operation: request.operation,
        permission: request.permission_type,
    };
    let filter = match filter.read() {
        Ok(filter) => filter,
        Err(error) => return reject(ErrorCode::InvalidRequest, &error.to_string()),
    };
    let mut resources: BTreeMap<_, Vec<AclDescription>> = BTreeMap::new();
    for rule in image.acls.iter().filter(|rule| filter.matches(rule)) {
        let AclBinding { resource, pattern, name, .. } = rule;
        resources.entry((*resource, *pattern, name)).or_default().push(encode(rule));
    }
    let resources = resources.into_iter().map(|((resource, pattern, name), acls)| {
        DescribeAclsResource::default()
            .with_resource_type(resource as i8)
            .with_resource_name(text(name))
            .with_pattern_type(pattern as i8)
            .with_acls(acls)
    });
    DescribeAclsResponse::default().with_error_message(None).with_resources(resources.collect())
}

fn encode(rule: &AclBinding) -> AclDescription {
    AclDescription::default()
        .with_principal(text(&rule.principal))
        .with_host(text(&rule.host))
        .with_operation(rule.operation as i8)
        .with_permission_type(rule.permission as i8)
}
