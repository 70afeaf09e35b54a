//! `CreateAcls` (key 30), versions 1-3: adds ACL rules.
//!
//! All valid rules of a request take effect at once.
//!
//! Unlike in Kafka 4.3, a rule that could never match is `INVALID_REQUEST` with the reason, such as a host
//! that is a name or a range, or a principal without `User:`. Kafka accepts such a rule, and a deny then
//! denies nothing. Kafka 4.4 supports ranges in CIDR notation; here they are still refused.

use vltava_metadata::decide::ControlError;
use vltava_metadata::security::Operation;
use vltava_metadata::security::acl::{AclBinding, PatternType, Permission, ResourceType};
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::create_acls_request::AclCreation;
use vltava_protocol::messages::create_acls_response::AclCreationResult;
use vltava_protocol::messages::{CreateAclsRequest, CreateAclsResponse};

use super::acls::{DISABLED, check_enabled, text};
use super::control::to_its_end;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::CreateAcls, 1..=3);

pub async fn handle(cx: &RequestContext, request: CreateAclsRequest) -> CreateAclsResponse {
    let read: Vec<Result<AclBinding, String>> = request.creations.iter().map(read).collect();
    let rules: Vec<_> = read.iter().flatten().cloned().collect();
    let created = match check_enabled(cx) {
        Ok(()) => to_its_end(cx.access.clone().create_acls(rules)).await,
        Err(code) => Some(Err(ControlError::User(code, DISABLED.to_owned()))),
    };
    let created = created.unwrap_or(Err(ControlError::Log(ErrorCode::NotController)));
    let result = |read: &Result<AclBinding, String>| {
        let (code, message) = match (&created, read) {
            (Err(error), _) => (error.code(), Some(error.to_string())),
            (Ok(()), Err(reason)) => (ErrorCode::InvalidRequest, Some(reason.clone())),
            (Ok(()), Ok(_)) => (ErrorCode::None, None),
        };
        cx.count(code);
        AclCreationResult::default()
            .with_error_code(code.code())
            .with_error_message(message.as_deref().map(text))
    };
    CreateAclsResponse::default().with_results(read.iter().map(result).collect())
}

fn read(creation: &AclCreation) -> Result<AclBinding, String> {
    let unknown = |what: &str, code: i8| format!("unknown {what} {code}");
    let rule = AclBinding {
        resource: ResourceType::from_code(creation.resource_type)
            .ok_or_else(|| unknown("resource type", creation.resource_type))?,
        pattern: PatternType::from_code(creation.resource_pattern_type)
            .ok_or_else(|| unknown("pattern type", creation.resource_pattern_type))?,
        name: creation.resource_name.to_string(),
        principal: creation.principal.to_string(),
        host: creation.host.to_string(),
        operation: Operation::from_code(creation.operation)
            .ok_or_else(|| unknown("operation", creation.operation))?,
        permission: Permission::from_code(creation.permission_type)
            .ok_or_else(|| unknown("permission type", creation.permission_type))?,
    };
    rule.checked().map_err(|error| error.to_string())
}
