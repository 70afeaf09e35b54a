//! Authenticates the user of a startup message. No response reveals whether that user exists.

use std::fmt::Display;

use bytes::BytesMut;
use pgwire::messages::startup::{Authentication, PasswordMessageFamily};
use vltava_access::{Access, PasswordTurn};
use vltava_base::resources::{Pool, run_holding};
use vltava_metadata::security::scram::{ClientFirst, ScramError};
use vltava_protocol::scram::ScramMechanism;
use vltava_security::login::{
    BY_CERTIFICATE, LoggedIn, LoginError, TOKEN_BYTES_MAX, UNAUTHENTICATED_BYTES_MAX, check_of,
    scram_challenge,
};
use vltava_security::oauth::TokenError;
use vltava_sql::SqlState;

use crate::connection::{Closed, Connection};
use crate::messages::{HEADER_BYTES, error, text, violation};

const SCRAM: ScramMechanism = ScramMechanism::Sha256;

/// One attempt to log in.
pub(crate) struct Login<'a> {
    pub(crate) connection: &'a mut Connection,
    /// It is anonymous, and has the client's address.
    pub(crate) access: &'a Access,
    /// The user that the client claims to be.
    pub(crate) name: &'a str,
    /// The user of the connection's certificate.
    pub(crate) certified: Option<LoggedIn>,
    /// The permits to hash a password.
    pub(crate) checks: &'a Pool,
}

impl<'a> Login<'a> {
    /// Returns the user, or `None` if the port has no logins.
    pub(crate) async fn run(mut self) -> Result<Option<LoggedIn>, Closed> {
        let access = self.access;
        access.await_first_user().await;
        let user = match access.config().postgres_authentication.as_deref() {
            None if !access.has_authorizer() => return Ok(None),
            Some("cert") => self.with_certificate().await,
            Some("password") => self.with_password().await,
            _ => self.with_scram().await,
        };
        user.map(Some)
    }

    async fn with_certificate(&mut self) -> Result<LoggedIn, Closed> {
        match self.certified.take() {
            // The handshake has reported this login.
            Some(user) if *user.name == *self.name => Ok(user),
            other => {
                let message = "the client's certificate belongs to another user";
                self.report(BY_CERTIFICATE, other.as_ref().map(|it| &*it.name), Some(&message));
                let help = "connect as the user that ssl.principal.mapping.rules derives from it";
                let error = error(SqlState::InvalidAuthorizationSpecification, message, help);
                Err(self.connection.fail(&error).await)
            }
        }
    }

    async fn with_scram(&mut self) -> Result<LoggedIn, Closed> {
        let offer = Authentication::SASL(vec![SCRAM.name().to_owned()]);
        let body = self.ask(&offer, UNAUTHENTICATED_BYTES_MAX).await?;
        let initial = PasswordMessageFamily::Raw(body).into_sasl_initial_response().ok();
        let message = initial.filter(|it| it.auth_method == SCRAM.name()).and_then(|it| it.data);
        let first = match ClientFirst::parse_for(self.name, &message.unwrap_or_default()) {
            Ok(first) => first,
            Err(error) => {
                self.report(SCRAM.name(), None, Some(&error));
                return Err(self.connection.fail(&violation(error)).await);
            }
        };
        let (challenge, exchange, user) =
            scram_challenge(first, SCRAM, &self.access.login_metadata());
        let challenge = Authentication::SASLContinue(challenge.into());
        let proof = self.ask(&challenge, UNAUTHENTICATED_BYTES_MAX).await?;
        let turn = self.turn().await?;
        match (exchange.finish(&proof), user) {
            (Ok((_, signature)), Some(user)) => {
                turn.finish(SCRAM.name(), Ok(()));
                self.connection.send(&Authentication::SASLFinal(signature.into()));
                Ok(LoggedIn::with_password(self.name, user))
            }
            (result, _) => {
                turn.finish(SCRAM.name(), Err(&result.err().unwrap_or(ScramError::Proof)));
                Err(self.reject().await)
            }
        }
    }

    async fn with_password(&mut self) -> Result<LoggedIn, Closed> {
        let body = self.ask(&Authentication::CleartextPassword, TOKEN_BYTES_MAX).await?;
        let password =
            body.strip_suffix(b"\0").ok_or_else(|| violation("the password is malformed"));
        let password = self.connection.or_fail(password.and_then(text)).await?;
        // A token has three parts, and begins with a JSON object in base64.
        let is_token = password.starts_with("ey") && password.split('.').count() == 3;
        if is_token && self.access.identity_provider().is_some() {
            return self.with_token(password).await;
        }
        let turn = self.turn().await?;
        // Addresses take turns, because the user is not known yet.
        let checks = self.checks.of(Some(self.access.caller().host.to_string().as_str()));
        let permit = checks.acquire(1).await;
        let check = check_of(self.name, password, &self.access.login_metadata());
        let Some(user) = run_holding(permit, move || check.run()).await else {
            turn.finish("password", Err(&LoginError::Password));
            return Err(self.reject().await);
        };
        turn.finish("password", Ok(()));
        Ok(user)
    }

    async fn with_token(&mut self, token: &str) -> Result<LoggedIn, Closed> {
        match self.access.verify_token(token).await {
            Ok(user) if *user.name == *self.name => {
                self.report("bearer", Some(self.name), None);
                return Ok(user);
            }
            Ok(user) => self.report("bearer", Some(&*user.name), Some(&LoginError::AnotherUser)),
            Err(reason) => {
                self.report("bearer", reason.user(), Some(&reason));
                if reason == TokenError::Unavailable {
                    let message = "the token cannot be checked now";
                    let error = error(SqlState::CannotConnectNow, message, "try again later");
                    return Err(self.connection.fail(&error).await);
                }
            }
        }
        Err(self.reject().await)
    }

    /// Sends a request, and returns the body of the client's response.
    async fn ask(
        &mut self,
        request: &Authentication,
        bytes_max: usize,
    ) -> Result<BytesMut, Closed> {
        self.connection.send(request);
        let mut frame = self.connection.read_frame(bytes_max).await?;
        if frame[0] != b'p' {
            return Err(self.connection.fail(&violation("the client must log in first")).await);
        }
        Ok(frame.split_off(HEADER_BYTES))
    }

    /// Waits until the password may be checked. A client that has left does not keep its place in the queue.
    async fn turn(&mut self) -> Result<PasswordTurn<'a>, Closed> {
        let access = self.access;
        let name = self.name;
        tokio::select! {
            biased;
            turn = access.password_turn(access.caller().host, name) => Ok(turn),
            _ = self.connection.interrupted() => Err(Closed),
        }
    }

    fn report(&self, method: &'static str, user: Option<&str>, failure: Option<&dyn Display>) {
        self.access.report_login(
            self.access.caller().host,
            method,
            user,
            failure.map_or(Ok(()), Err),
        );
    }

    async fn reject(&mut self) -> Closed {
        self.access.delay_failed_login().await;
        let message =
            "password authentication failed: the user, the password or the token is wrong";
        self.connection.fail(&error(SqlState::InvalidPassword, message, "")).await
    }
}
