//! `SaslAuthenticate` (key 36), versions 0-2: a token of the login (KIP-152).
//!
//! A failed login is `SASL_AUTHENTICATION_FAILED`, and the connection closes after a delay that slows down
//! password guessing. The reason is logged, but not sent to the client. Sessions do not expire, so their
//! lifetime is 0.

use std::time::Duration;

use bytes::Bytes;
use vltava_node::security::login::{LoginError, Step};
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::{
    ResponseFrame, SaslAuthenticateRequest, SaslAuthenticateResponse, StrBytes,
};

use super::run_cpu_bound;
use crate::connection::{CloseCause, Reply, Stage};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::SaslAuthenticate, 0..=2);

/// The delay of the response to a failed login (`connection.failed.authentication.delay.ms`).
const FAILURE_DELAY: Duration = Duration::from_millis(200);

pub async fn handle(
    cx: &RequestContext,
    request: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    match authenticate(cx, &request.auth_bytes).await {
        Ok(answer) => SaslAuthenticateResponse::default().with_auth_bytes(answer.into()),
        Err(LoginError::State) => refuse(
            cx,
            ErrorCode::IllegalSaslState,
            "SaslAuthenticate must follow SaslHandshake, and a connection can authenticate \
                 only once",
        ),
        Err(_) => {
            let text = "Authentication failed: Invalid username or password";
            refuse(cx, ErrorCode::SaslAuthenticationFailed, text)
        }
    }
}

fn refuse(cx: &RequestContext, code: ErrorCode, text: &'static str) -> SaslAuthenticateResponse {
    cx.count(code);
    SaslAuthenticateResponse::default()
        .with_error_code(code.code())
        .with_error_message(Some(StrBytes::from_static_str(text)))
}

/// Processes a token without a header, as after `SaslHandshake` 0. A failure closes the connection without a
/// response.
pub async fn raw(cx: RequestContext, token: Bytes) -> Stage {
    Stage::Done(match authenticate(&cx, &token).await {
        Ok(answer) => Reply::Frame(ResponseFrame::of_token(&answer).into_frame_of()),
        Err(error) => Reply::Close(CloseCause::Login(error.to_string())),
    })
}

async fn authenticate(cx: &RequestContext, token: &[u8]) -> Result<Vec<u8>, LoginError> {
    let login = cx.login.as_ref().ok_or(LoginError::State)?;
    // The listener closes a connection that takes too long to log in.
    cx.await_first_user().await;
    let step = login.take(token, &cx.login_metadata());
    let done = match step {
        Ok(Step::Answer(answer)) => Ok(answer),
        Ok(Step::Check(check)) => {
            let checked = run_cpu_bound(&cx.shared.password_checks, move || check.run()).await;
            login.finish_plain(checked).map(|()| Vec::new())
        }
        Err(error) => Err(error),
    };
    if let Some(logged_in) = login.done().filter(|_| done.is_ok()) {
        cx.client.log_in();
        cx.shared.sessions.add(logged_in, &cx.client);
    }
    if let Err(error) = &done {
        tracing::warn!(peer = %cx.peer, %error, "authentication failed");
        tokio::time::sleep(FAILURE_DELAY).await;
    }
    done
}
