//! The one place where the result of a login is reported, whatever its port and its method.

use std::fmt::Display;
use std::net::IpAddr;
use std::time::Duration;

use vltava_metadata::audit::{Event, Kind, Outcome};
use vltava_metadata::security::rejections::shortened;
use vltava_node::audit::Limits;
use vltava_security::guesses::Slot;

use super::Access;

/// The first login of each user from each address is written at once, and further ones are counted.
const LIMITS: Limits = Limits { individual_events: 1, keys: 10_000, per_user: usize::MAX };

/// The turn of a client to have one password checked.
#[derive(Debug)]
pub struct PasswordTurn<'a> {
    access: &'a Access,
    address: IpAddr,
    user: &'a str,
    slot: Slot,
}

impl Access {
    /// Logs, counts and audits a login from `address`. Cheap enough for each HTTP request. For a password,
    /// use [`Access::password_turn`].
    ///
    /// `method` is a SASL mechanism, or a word such as `certificate`. `user` is the name without `User:`. For
    /// a failed login, pass it only if it is verified or exists: any other may be a mistyped password. The
    /// error is the reason for the log, and must not contain a secret.
    pub fn report_login(
        &self,
        address: IpAddr,
        method: &'static str,
        user: Option<&str>,
        result: Result<(), &dyn Display>,
    ) {
        let address = address.to_canonical();
        let listener = self.listener.as_deref();
        let metrics = &self.node.metrics.logins;
        if let Err(error) = result {
            metrics.failed.inc();
            tracing::warn!(%address, listener, method, user, %error, "authentication failed");
        } else {
            metrics.succeeded.inc();
            tracing::debug!(%address, listener, method, user, "authenticated");
        }
        let audit = &self.node.audit;
        if !audit.is_enabled() {
            return;
        }
        let describe = || {
            Some(Event {
                user: user.map(|name| format!("User:{name}")),
                address: Some(address),
                result: if result.is_ok() { Outcome::Ok } else { Outcome::Failed },
                error: result.err().map(|error| shortened(&error.to_string()).into_owned()),
                ..audit.event(Kind::Login, "login", format!("method:{method}"))
            })
        };
        let category = (Kind::Login, user, result.is_ok());
        audit.report(&(category, address, method), &category, LIMITS, describe);
    }

    /// Waits until a password that `address` has sent for `user` may be checked: long, if that address has
    /// sent many wrong ones. The client must learn nothing about the password before that.
    pub async fn password_turn<'a>(&'a self, address: IpAddr, user: &'a str) -> PasswordTurn<'a> {
        let on_wait = || _ = self.node.metrics.logins.delayed.inc();
        let slot = self.node.guesses.slot(address, user, on_wait).await;
        PasswordTurn { access: self, address, user, slot }
    }

    /// Waits for `connection.failed.authentication.delay.ms`, before the response to a failed login.
    pub async fn delay_failed_login(&self) {
        let delay_ms = self.node.config.connection_failed_authentication_delay_ms;
        tokio::time::sleep(Duration::from_millis(delay_ms.unsigned_abs().into())).await;
    }
}

impl PasswordTurn<'_> {
    /// Reports the result of the check, as [`Access::report_login`] does.
    pub fn finish(self, method: &'static str, result: Result<(), &dyn Display>) {
        let Self { access, address, user, slot } = self;
        if result.is_ok() {
            access.node.guesses.free(slot);
        }
        let exists = result.is_ok() || access.login_metadata().users.contains_key(user);
        access.report_login(address, method, exists.then_some(user), result);
    }
}
