//! The SASL exchange of a connection, and when it is repeated (KIP-368).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use vltava_protocol::ErrorCode;
use vltava_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};

use super::{Connection, Versions};
use crate::security::token::TokenLogin;
use crate::security::{
    ClientLogin, ClientSecurity, Login, LoginMechanism, OAUTHBEARER, ScramClient,
};
use crate::{ClientError, http, text};

/// The share of a session after which the client logs in again.
const RENEWED_AT: f64 = 0.8;
/// A longer session is renewed as if it had this length.
const SESSION_MAX: Duration = Duration::from_hours(24);

/// What one login sends.
pub(super) enum Proof {
    None,
    Password(ClientLogin),
    Token(Arc<TokenLogin>, Arc<str>),
}

impl Proof {
    pub(super) async fn of(
        security: &ClientSecurity,
        limit: Duration,
    ) -> Result<Self, ClientError> {
        Ok(match &security.login {
            None => Self::None,
            Some(Login::Password(login)) => Self::Password(login.clone()),
            Some(Login::Token(login)) => {
                Self::Token(login.clone(), http::token(login, limit).await?)
            }
        })
    }
}

/// For how long the login of a connection holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Session {
    Unlimited,
    RenewedAt(Instant),
    /// The login has failed, or its future was dropped. The connection cannot be used.
    Incomplete,
}

impl Session {
    /// The session of a login that began at `begun`. A broker sends 0 if there is no limit.
    fn new(begun: Instant, lifetime_ms: i64) -> Self {
        let Ok(ms @ 1..) = u64::try_from(lifetime_ms) else { return Self::Unlimited };
        Self::RenewedAt(begun + Duration::from_millis(ms).min(SESSION_MAX).mul_f64(RENEWED_AT))
    }

    pub(super) fn is_due(self, now: Instant) -> bool {
        match self {
            Self::Unlimited => false,
            Self::RenewedAt(at) => now >= at,
            Self::Incomplete => true,
        }
    }
}

impl Connection {
    pub(super) async fn log_in(
        &mut self,
        proof: &Proof,
        limit: Duration,
    ) -> Result<(), ClientError> {
        let begun = Instant::now();
        self.session = Session::Incomplete;
        let lifetime_ms = match proof {
            Proof::None => 0,
            Proof::Password(login) => self.send_password(login, limit).await?,
            Proof::Token(login, token) => self.send_token(login, token, limit).await?,
        };
        self.session = Session::new(begun, lifetime_ms);
        Ok(())
    }

    /// Returns the lifetime of the session in milliseconds.
    async fn send_password(
        &mut self,
        login: &ClientLogin,
        limit: Duration,
    ) -> Result<i64, ClientError> {
        self.agree_on(login.mechanism.name(), limit).await?;
        let what = format!("login as {}", login.user);
        let LoginMechanism::Scram(mechanism) = login.mechanism else {
            let message = format!("\0{}\0{}", login.user, login.password).into_bytes();
            return Ok(self.authenticate(&what, message, limit).await?.session_lifetime_ms);
        };
        let scram = ScramClient::new(mechanism, login);
        let address = self.address.clone();
        let response = self.authenticate(&what, scram.first(), limit).await?;
        let Some((last, expected)) = scram.last(&response.auth_bytes) else {
            return Err(ClientError::Untrusted { address });
        };
        let response = self.authenticate(&what, last, limit).await?;
        if !ScramClient::is_proven(&response.auth_bytes, &expected) {
            return Err(ClientError::Untrusted { address });
        }
        Ok(response.session_lifetime_ms)
    }

    /// Returns the lifetime of the session in milliseconds.
    async fn send_token(
        &mut self,
        login: &TokenLogin,
        token: &str,
        limit: Duration,
    ) -> Result<i64, ClientError> {
        let what = "login with a token";
        self.agree_on(OAUTHBEARER, limit).await?;
        let response = self.authenticate(what, login.message(token), limit).await?;
        if response.auth_bytes.is_empty() {
            return Ok(response.session_lifetime_ms);
        }
        login.rejected();
        // The server's message is an error, which the client must acknowledge (RFC 7628, 3.2.3). The response
        // to that only repeats it.
        self.authenticate(what, vec![1], limit).await.ok();
        let reason = format!("{} has rejected it; the broker's log has the reason", self.address);
        let code = ErrorCode::SaslAuthenticationFailed.code();
        Err(ClientError::Rejected { what: what.to_owned(), code, message: Some(reason) })
    }

    async fn agree_on(&mut self, mechanism: &str, limit: Duration) -> Result<(), ClientError> {
        let handshake = |_| SaslHandshakeRequest::default().with_mechanism(text(mechanism));
        let agreed = self.exchange(Versions::of(1, 1), limit, handshake).await?;
        let offered = agreed.mechanisms.iter().map(ToString::to_string).collect::<Vec<_>>();
        let offered = text(&format!("the broker offers {}", offered.join(", ")));
        ClientError::check(|| format!("login with {mechanism}"), agreed.error_code, Some(&offered))
    }

    async fn authenticate(
        &mut self,
        what: &str,
        message: Vec<u8>,
        limit: Duration,
    ) -> Result<SaslAuthenticateResponse, ClientError> {
        let request = |_| SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let response = self.exchange(Versions::of(0, 2), limit, request).await?;
        ClientError::check(
            || what.to_owned(),
            response.error_code,
            response.error_message.as_ref(),
        )?;
        Ok(response)
    }
}
