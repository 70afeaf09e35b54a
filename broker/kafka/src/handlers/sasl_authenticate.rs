//! `SaslAuthenticate` (key 36), versions 0-2: a message of the login (KIP-152).
//!
//! A failed login is `SASL_AUTHENTICATION_FAILED`, and the connection closes after a delay that slows down
//! password guessing. The reason is logged, but not sent to the client. From version 1, the last response has
//! the lifetime of the session (KIP-368), which is 0 if it does not expire.
//!
//! Unlike in Kafka, a token that cannot be verified because the identity provider is down closes the
//! connection without a response: clients retry after that, but give up after an error.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use vltava_access::PasswordTurn;
use vltava_base::resources::run_holding;
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::{
    ResponseFrame, SaslAuthenticateRequest, SaslAuthenticateResponse, StrBytes,
};
use vltava_security::login::{Bearer, INVALID_TOKEN, LoggedIn, Login, LoginError, Session, Step};
use vltava_security::oauth::TokenError;

use crate::connection::{CloseCause, Reply, Stage};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::SaslAuthenticate, 0..=2);

/// First version with the lifetime of the session.
const LIFETIME_FROM: i16 = 1;

/// The server's message, and the lifetime of the session that it starts.
type Accepted = (Vec<u8>, Option<Duration>);

pub async fn handle(
    cx: &RequestContext,
    request: SaslAuthenticateRequest,
) -> Result<SaslAuthenticateResponse, CloseCause> {
    let failed = ErrorCode::SaslAuthenticationFailed;
    let (code, text) = match authenticate(cx, &request.auth_bytes).await {
        Ok((response, lifetime)) => {
            let lifetime = lifetime.filter(|_| cx.api_version >= LIFETIME_FROM);
            return Ok(SaslAuthenticateResponse::default()
                .with_auth_bytes(response.into())
                .with_session_lifetime_ms(lifetime.map_or(0, |it| it.as_millis() as i64)));
        }
        Err(error @ LoginError::Token(TokenError::Unavailable)) => {
            return Err(CloseCause::Login(error.to_string()));
        }
        Err(LoginError::State) => {
            (ErrorCode::IllegalSaslState, "SaslAuthenticate must follow SaslHandshake")
        }
        Err(LoginError::Rejected | LoginError::Token(_)) => (failed, INVALID_TOKEN),
        Err(LoginError::Bearer | LoginError::AnotherUser) => {
            (failed, "Authentication failed: Invalid OAUTHBEARER client first message")
        }
        Err(LoginError::DelegationToken) => {
            (failed, "Authentication failed: delegation tokens are not supported")
        }
        Err(LoginError::UserChanged(_)) => {
            (failed, "Cannot change principals during re-authentication")
        }
        Err(LoginError::Plain | LoginError::Password | LoginError::Scram(_)) => {
            (failed, "Authentication failed: Invalid username or password")
        }
    };
    cx.count(code);
    Ok(SaslAuthenticateResponse::default()
        .with_error_code(code.code())
        .with_error_message(Some(StrBytes::from_static_str(text))))
}

/// Processes a token without a header, as after `SaslHandshake` 0. A failure closes the connection without a
/// response.
pub async fn raw(cx: RequestContext, token: Bytes) -> Stage {
    Stage::Done(match authenticate(&cx, &token).await {
        Ok((response, _)) => Reply::Frame(ResponseFrame::of_token(&response).into_frame_of()),
        Err(error) => Reply::Close(CloseCause::Login(error.to_string())),
    })
}

async fn authenticate(cx: &RequestContext, message: &[u8]) -> Result<Accepted, LoginError> {
    let login = cx.login.as_ref().ok_or(LoginError::State)?;
    // The listener closes a connection that takes too long to log in.
    cx.await_first_user().await;
    let claimed = login.claimed_user(message);
    let turn = match &claimed {
        Some(user) => tokio::select! {
            biased;
            turn = cx.password_turn(cx.peer.ip(), user) => Some(turn),
            // A client that has left must not keep its place in the queue.
            () = cx.client.ended() => return Err(LoginError::State),
        },
        None => None,
    };
    let step = login.take(message, &cx.login_metadata());
    let proved = match step {
        Ok(Step::Challenge(challenge)) => return Ok((challenge, None)),
        Ok(Step::Proved(user, response)) => Ok((user, response)),
        Ok(Step::Check(check)) => {
            let permit = cx.shared.password_checks.acquire(1).await;
            let checked = run_holding(permit, move || check.run()).await;
            checked.map(|user| (user, Vec::new())).ok_or(LoginError::Password)
        }
        Ok(Step::Verify(bearer)) => verify(cx, &bearer).await.map(|user| (user, Vec::new())),
        // Neither is an attempt to log in.
        Err(error @ (LoginError::State | LoginError::Rejected)) => return Err(error),
        Err(error) => Err(error),
    };
    let proved =
        proved.and_then(|(user, response)| login.check_user(&user).map(|()| (user, response)));
    report(cx, login, turn, proved.as_ref().map(|(user, _)| &*user.name));
    match proved {
        Ok((user, response)) => {
            cx.client.count_for(cx, &user.name).await;
            Ok((response, start_session(cx, login, user)))
        }
        Err(error) => {
            cx.delay_failed_login().await;
            login.reject(error).map(|challenge| (challenge, None))
        }
    }
}

/// Reports the name of the user that has proved itself, or the error.
fn report(
    cx: &RequestContext,
    login: &Login,
    turn: Option<PasswordTurn<'_>>,
    result: Result<&str, &LoginError>,
) {
    let user = result.map_or_else(LoginError::user, Some);
    let result = result.map(drop).map_err(|error| error as &dyn Display);
    match turn {
        Some(turn) => turn.finish(login.method(), result),
        None => cx.report_login(cx.peer.ip(), login.method(), user, result),
    }
}

async fn verify(cx: &RequestContext, bearer: &Bearer) -> Result<LoggedIn, LoginError> {
    let user = cx.verify_token(&bearer.token).await?;
    if bearer.is_for(&user.name) { Ok(user) } else { Err(LoginError::AnotherUser) }
}

/// Completes the login, and returns the lifetime of its session.
fn start_session(cx: &RequestContext, login: &Login, user: LoggedIn) -> Option<Duration> {
    let lifetime = cx.session_lifetime(&user);
    login.finish(Session { user: user.clone(), end: lifetime.map(|it| Instant::now() + it) });
    if cx.session_end.is_some() {
        tracing::debug!(user = %user.name, peer = %cx.peer, "re-authenticated");
    }
    cx.client.log_in();
    cx.shared.sessions.add(user, &cx.client);
    lifetime
}
