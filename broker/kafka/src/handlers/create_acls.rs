//! `CreateAcls` (key 30), versions 1-3: adds ACL rules.
//!
//! All valid rules of a request take effect at once.
//!
//! Unlike in Kafka 4.4, a rule that could never match is `INVALID_REQUEST` with the reason, such as a host
//! that is a name, or a principal without `User:`. Kafka accepts such a rule, and a deny then denies nothing.
//!
//! A host may be a range in CIDR notation (KIP-1276). Before cluster version 6, such a rule is
//! `UNSUPPORTED_VERSION`.

use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::security::check_finalized;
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
    let version = cx.metadata().version().map_or_default(|it| it.0);
    let checked = |creation: &AclCreation| {
        let rule =
            read(creation).map_err(|it| ControlError::User(ErrorCode::InvalidRequest, it))?;
        check_finalized(&rule, version).map(|()| rule)
    };
    let read: Vec<Result<AclBinding, ControlError>> =
        request.creations.iter().map(checked).collect();
    let rules: Vec<_> = read.iter().flatten().cloned().collect();
    let created = match check_enabled(cx) {
        Ok(()) => to_its_end(cx.access.clone().create_acls(rules)).await,
        Err(code) => Some(Err(ControlError::User(code, DISABLED.to_owned()))),
    };
    let created = created.unwrap_or(Err(ControlError::Log(ErrorCode::NotController)));
    let result = |read: &Result<AclBinding, ControlError>| {
        let (code, message) = match (&created, read) {
            (Err(error), _) | (Ok(()), Err(error)) => (error.code(), Some(error.to_string())),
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
