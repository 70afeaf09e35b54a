//! Logins with tokens. They require no right, because the client is not authenticated yet.

use super::Access;
use crate::security::login::LoggedIn;
use crate::security::oauth::{IdentityProvider, TokenError};

impl Access {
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
