//! `SaslAuthenticate` (key 36), versions 0-2: a token of the login (KIP-152).
//!
//! A failed login is `SASL_AUTHENTICATION_FAILED`, and the connection closes. That takes a moment, so that
//! nobody guesses passwords quickly. The log has the reason, the client only the fact. Sessions have no end,
//! so their lifetime is 0.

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

/// How long a client waits for the news that its login has failed
/// (`connection.failed.authentication.delay.ms`).
const FAILURE_DELAY: Duration = Duration::from_millis(200);

pub async fn handle(
    cx: &RequestContext,
    request: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    match authenticate(cx, &request.auth_bytes).await {
        Ok(answer) => SaslAuthenticateResponse::default().with_auth_bytes(answer.into()),
        Err(LoginError::State) => {
            refuse(cx, ErrorCode::IllegalSaslState, "SaslHandshake comes first, and only one login")
        }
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

/// Takes a token without a header, as after `SaslHandshake` 0. A failure closes without a word.
pub async fn raw(cx: RequestContext, token: Bytes) -> Stage {
    Stage::Done(match authenticate(&cx, &token).await {
        Ok(answer) => Reply::Frame(ResponseFrame::of_token(&answer).into_frame_of()),
        Err(error) => Reply::Close(CloseCause::Login(error.to_string())),
    })
}

async fn authenticate(cx: &RequestContext, token: &[u8]) -> Result<Vec<u8>, LoginError> {
    let login = cx.login.as_ref().ok_or(LoginError::State)?;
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
        tracing::warn!(peer = %cx.peer, %error, "a login has failed");
        tokio::time::sleep(FAILURE_DELAY).await;
    }
    done
}
