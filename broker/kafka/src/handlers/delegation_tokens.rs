//! The four APIs of delegation tokens (keys 38-41, KIP-48). Tokens are not supported, so each request gets
//! the error of a Kafka on which they are disabled.
//!
//! Before that error, Kafka also checks the renewers of a new token, and the permission to create it for
//! another user. We do not, because correcting either would not help the client.

use vltava_metadata::security::Principal;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::{ErrorCode, messages};

use crate::context::RequestContext;

/// Defines a module with the `API` and the handler of each row.
macro_rules! disabled {
    ($($module:ident: $key:ident, $versions:expr, $request:ident => $response:ident;)*) => {$(
        pub(super) mod $module {
            use super::{Api, ApiKey, RequestContext, messages, rejection};

            pub(crate) const API: Api = Api::new(ApiKey::$key, $versions);

            pub(crate) async fn handle(cx: &RequestContext, _: messages::$request) -> messages::$response {
                messages::$response::default().with_error_code(rejection(cx).code())
            }
        }
    )*};
}

disabled! {
    create_token: CreateDelegationToken, 1..=3,
        CreateDelegationTokenRequest => CreateDelegationTokenResponse;
    renew_token: RenewDelegationToken, 1..=2,
        RenewDelegationTokenRequest => RenewDelegationTokenResponse;
    expire_token: ExpireDelegationToken, 1..=2,
        ExpireDelegationTokenRequest => ExpireDelegationTokenResponse;
    describe_tokens: DescribeDelegationToken, 1..=3,
        DescribeDelegationTokenRequest => DescribeDelegationTokenResponse;
}

/// Kafka requires a login or a client certificate before it checks whether tokens are enabled.
fn rejection(cx: &RequestContext) -> ErrorCode {
    let code = if cx.caller().principal == Principal::Anonymous {
        ErrorCode::DelegationTokenRequestNotAllowed
    } else {
        ErrorCode::DelegationTokenAuthDisabled
    };
    cx.count(code);
    code
}
