//! `SaslHandshake` (key 17), versions 0-1: negotiates the SASL mechanism.
//!
//! After version 0, tokens have no header (before KIP-152). A mechanism that the listener does not offer is
//! `UNSUPPORTED_SASL_MECHANISM` with those that it does, and the connection closes. A second handshake, or
//! one on a listener without login, is `ILLEGAL_SASL_STATE`.

use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::{SaslHandshakeRequest, SaslHandshakeResponse, StrBytes};

use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::SaslHandshake, 0..=1);

pub async fn handle(cx: &RequestContext, request: SaslHandshakeRequest) -> SaslHandshakeResponse {
    let refuse = |code: ErrorCode| {
        cx.count(code);
        SaslHandshakeResponse::default().with_error_code(code.code())
    };
    let Some(login) = &cx.login else { return refuse(ErrorCode::IllegalSaslState) };
    if !login.is_new() {
        // An authenticated client stays authenticated.
        if login.done().is_none() {
            login.fail();
        }
        return refuse(ErrorCode::IllegalSaslState);
    }
    let is_offered = login.agree(&request.mechanism, cx.api_version == 0);
    let response = if is_offered {
        SaslHandshakeResponse::default()
    } else {
        refuse(ErrorCode::UnsupportedSaslMechanism)
    };
    response.with_mechanisms(login.mechanisms().map(StrBytes::from_static_str).collect())
}
