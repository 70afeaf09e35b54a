//! Common to the three ACL APIs: converts rules and filters from and to their wire format.

use vltava_metadata::decide::security::{AclFilter, PatternFilter};
use vltava_metadata::security::Operation;
use vltava_metadata::security::acl::{PatternType, Permission, ResourceType};
use vltava_protocol::ErrorCode;
use vltava_protocol::messages::StrBytes;

use crate::context::RequestContext;

/// Codes that mean any (`ResourceType.ANY`, `PatternType.ANY`, `AclOperation.ANY`, `AclPermissionType.ANY`).
const ANY: i8 = 1;
/// `PatternType.MATCH`.
const MATCH: i8 = 2;

/// Kafka's message if no authorizer is configured.
pub(super) const DISABLED: &str = "No Authorizer is configured.";

/// Checks that an authorizer is configured.
pub(super) fn check_enabled(cx: &RequestContext) -> Result<(), ErrorCode> {
    if cx.has_authorizer() { Ok(()) } else { Err(ErrorCode::SecurityDisabled) }
}

/// A filter has a code that Kafka does not define.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the filter has an unknown code")]
pub(super) struct UnknownCode;

/// A filter in its wire format.
pub(super) struct WireFilter<'a> {
    pub(super) resource_type: i8,
    pub(super) pattern_type: i8,
    pub(super) name: Option<&'a StrBytes>,
    pub(super) principal: Option<&'a StrBytes>,
    pub(super) host: Option<&'a StrBytes>,
    pub(super) operation: i8,
    pub(super) permission: i8,
}

impl WireFilter<'_> {
    /// Errors: a code is unknown.
    pub(super) fn read(&self) -> Result<AclFilter, UnknownCode> {
        let text = |text: Option<&StrBytes>| text.map(ToString::to_string);
        Ok(AclFilter {
            resource: any(self.resource_type, ResourceType::from_code)?,
            pattern: match self.pattern_type {
                ANY => PatternFilter::Any,
                MATCH => PatternFilter::Match,
                code => PatternFilter::Only(PatternType::from_code(code).ok_or(UnknownCode)?),
            },
            name: text(self.name),
            principal: text(self.principal),
            host: text(self.host),
            operation: any(self.operation, Operation::from_code)?,
            permission: any(self.permission, Permission::from_code)?,
        })
    }
}

fn any<T>(code: i8, read: impl FnOnce(i8) -> Option<T>) -> Result<Option<T>, UnknownCode> {
    if code == ANY { Ok(None) } else { read(code).ok_or(UnknownCode).map(Some) }
}

/// A copy for a response.
pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}
