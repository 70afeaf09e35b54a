//! `SaslHandshake` (key 17), versions 0-1: negotiates the SASL mechanism.
//!
//! After version 0, tokens have no header (before KIP-152). A mechanism that the listener does not offer is
//! `UNSUPPORTED_SASL_MECHANISM` with those that it does, and the connection closes. A handshake in a
//! session that expires starts a re-authentication (KIP-368). Any other second handshake, or one on a
//! listener without login, is `ILLEGAL_SASL_STATE`.

use tokio::time::{Instant, sleep_until};
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::{SaslHandshakeRequest, SaslHandshakeResponse, StrBytes};
use vltava_security::login::HandshakeError;

use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::SaslHandshake, 0..=1);

pub async fn handle(cx: &RequestContext, request: SaslHandshakeRequest) -> SaslHandshakeResponse {
    let reject = |code: ErrorCode| {
        cx.count(code);
        SaslHandshakeResponse::default().with_error_code(code.code())
    };
    let Some(login) = &cx.login else { return reject(ErrorCode::IllegalSaslState) };
    let offered = login.mechanisms();
    let now = Instant::now();
    let mechanism = request.mechanism.as_str();
    let response = match login.agree(mechanism, cx.api_version == 0, now) {
        Ok(start) => {
            if start > now {
                sleep_until(start).await;
            }
            SaslHandshakeResponse::default()
        }
        Err(HandshakeError::State) => return reject(ErrorCode::IllegalSaslState),
        Err(HandshakeError::Mechanism) => {
            let reason = match mechanism {
                "GSSAPI" => "Kerberos is not supported",
                "OAUTHBEARER" if cx.identity_provider().is_none() => {
                    "sasl.oauthbearer.expected.issuer is not set"
                }
                _ => "it is not offered (sasl.enabled.mechanisms)",
            };
            let offered = offered.join(",");
            tracing::warn!(peer = %cx.peer, mechanism, reason, offered, "cannot use a client's SASL mechanism");
            reject(ErrorCode::UnsupportedSaslMechanism)
        }
    };
    response.with_mechanisms(offered.into_iter().map(StrBytes::from_static_str).collect())
}
