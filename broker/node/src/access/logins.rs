//! The one place where the result of a login is reported, whatever its port and its method.

use std::fmt::Display;
use std::net::IpAddr;

use super::Access;

impl Access {
    /// Logs, counts and audits a login from `address`. Cheap enough for each HTTP request.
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
        let listener = self.listener.as_deref();
        match result {
            Ok(()) => tracing::debug!(%address, listener, method, user, "authenticated"),
            Err(error) => {
                tracing::warn!(%address, listener, method, user, %error, "authentication failed");
            }
        }
    }
}
