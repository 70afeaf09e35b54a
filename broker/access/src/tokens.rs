//! Tokens and the lifetimes of sessions. They require no permission, because the client is not authenticated
//! yet.

use std::time::Duration;

use vltava_security::login::LoggedIn;
use vltava_security::oauth::{IdentityProvider, TokenError};

use super::Access;

/// The longest session of a Kafka client with a token, however long the token is valid.
const TOKEN_SESSION_MS_MAX: i64 = 3_600_000;

impl Access {
    /// How long a SASL session lasts that starts now (KIP-368); `None` is forever.
    pub fn session_lifetime(&self, user: &LoggedIn) -> Option<Duration> {
        let configured = self.config().session_ms_max(self.listener.as_deref().unwrap_or_default());
        let of_token = user.token_expiry().map(|expires| {
            let min_ms = self.config().sasl_oauthbearer_session_min_ms.into();
            expires.0.saturating_sub(self.clock().now().0).clamp(min_ms, TOKEN_SESSION_MS_MAX)
        });
        let ms = configured.into_iter().chain(of_token).min()?;
        Some(Duration::from_millis(ms.unsigned_abs()))
    }

    /// Completes when the user is deleted or gets another password, or when its token expires or the token's
    /// key is withdrawn. Cancel-safe.
    pub async fn login_ended(&self, user: &LoggedIn) {
        match self.identity_provider().filter(|_| user.token_expiry().is_some()) {
            Some(provider) => {
                let left = provider.time_left(user, self.clock().now());
                // Either way, the login has ended.
                let _ = tokio::time::timeout(left, provider.withdrawn(user)).await;
            }
            None => self.until(|| !user.is_valid(&self.login_metadata())).await,
        }
    }

    /// The provider whose tokens this node accepts.
    pub fn identity_provider(&self) -> Option<&IdentityProvider> {
        self.node.identity_provider.as_ref()
    }

    /// Returns the user of a valid token. Waits for less than two seconds. Cancel-safe.
    pub async fn verify_token(&self, token: &str) -> Result<LoggedIn, TokenError> {
        let provider = self.identity_provider().ok_or(TokenError::Disabled)?;
        provider.verify(token, self.clock().now()).await
    }
}
