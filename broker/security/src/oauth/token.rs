//! Checks a signed JSON Web Token (RFC 7519, RFC 8725): `header.claims.signature`, each in base64url.
//!
//! The header only selects among the provider's keys. Keys that it brings or refers to (`jwk`, `jku`, `x5u`,
//! `x5c`) are ignored.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;
use vltava_metadata::security::credentials::NameError;
use vltava_protocol::ids::Timestamp;

use super::keys::{ALGORITHMS, Key};
use crate::logged_in::{LoggedIn, Proof};

/// The most keys that are tried for a token without a key id.
const KEYS_TRIED_MAX: usize = 8;

/// Why a token is rejected. It is for the log: the client is not told. Texts in it are the client's.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TokenError {
    #[error("tokens are not accepted: sasl.oauthbearer.expected.issuer is not set")]
    Disabled,
    #[error("the token is not a signed JSON Web Token")]
    Malformed,
    #[error("the token's algorithm {0} is not supported")]
    Algorithm(String),
    #[error("the token needs an extension that is not supported (crit)")]
    Critical,
    #[error("the token's issuer {0} is not sasl.oauthbearer.expected.issuer")]
    Issuer(String),
    #[error("the identity provider has no key with the token's algorithm and key id {0}")]
    UnknownKey(String),
    #[error("the token's signature is invalid")]
    Signature,
    #[error("the token's audience {0} is not in sasl.oauthbearer.expected.audience")]
    Audience(String),
    #[error(
        "the token has no audience, and its client_id {0} is not in \
         sasl.oauthbearer.expected.client.ids"
    )]
    Client(String),
    #[error("the token's claim {0} is missing, or has the wrong type")]
    Claim(String),
    #[error("the token of {user} expired {seconds} s ago")]
    Expired { user: String, seconds: i64 },
    #[error(
        "the token of {user} is valid only in {seconds} s (sasl.oauthbearer.clock.skew.seconds)"
    )]
    Early { user: String, seconds: i64 },
    #[error("the token's user is invalid: {0}")]
    Name(#[from] NameError),
    /// The token may be valid, so the client should try again.
    #[error("the token's key is unknown, and the identity provider's keys cannot be fetched")]
    Unavailable,
}

impl TokenError {
    /// The token's user, if the provider has signed that name for this cluster.
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::Expired { user, .. } | Self::Early { user, .. } => Some(user),
            _ => None,
        }
    }
}

/// What a token must say.
#[derive(Debug)]
pub(super) struct Expected {
    pub(super) issuer: String,
    pub(super) audiences: Vec<String>,
    /// The clients whose tokens need no audience.
    pub(super) client_ids: Vec<String>,
    /// The claim with the user's name.
    pub(super) name_claim: String,
    pub(super) skew_ms: i64,
}

/// A token that is valid, except perhaps for the time.
#[derive(Clone, Debug)]
pub(super) struct Verified {
    pub(super) user: LoggedIn,
    /// The later one of `iat` and `nbf`.
    starts: Timestamp,
    expires: Timestamp,
}

impl Expected {
    /// Checks everything but the time.
    pub(super) fn verify(&self, token: &str, keys: &[Key]) -> Result<Verified, TokenError> {
        let (signed, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(TokenError::Malformed)?;
        let header = object(header)?;
        let claims = object(claims)?;
        let signature = decode(signature)?;
        let algorithm = header["alg"].as_str().filter(|it| ALGORITHMS.contains(it));
        let algorithm =
            algorithm.ok_or_else(|| TokenError::Algorithm(header["alg"].to_string()))?;
        if header.get("crit").is_some() {
            return Err(TokenError::Critical);
        }
        // Before the key: a token of another provider must not cause a fetch.
        if claims["iss"] != self.issuer.as_str() {
            return Err(TokenError::Issuer(claims["iss"].to_string()));
        }
        let id = &header["kid"];
        let is_named = |key: &Key| id.is_null() || key.id.as_deref().is_some_and(|own| id == own);
        let candidates = keys.iter().filter(|key| is_named(key) && key.is_for(algorithm));
        let mut candidates = candidates.take(KEYS_TRIED_MAX).peekable();
        if candidates.peek().is_none() {
            return Err(TokenError::UnknownKey(id.to_string()));
        }
        let key = candidates.find(|key| key.verifies(algorithm, signed.as_bytes(), &signature));
        self.read(&claims, key.ok_or(TokenError::Signature)?)
    }

    /// Checks that a token is meant for this cluster. A client id never replaces an audience that is present.
    fn check_recipient(&self, claims: &Value) -> Result<(), TokenError> {
        let (audience, client) = (&claims["aud"], &claims["client_id"]);
        if audience.is_null() {
            let is_listed = self.client_ids.iter().any(|own| client == own.as_str());
            return if is_listed { Ok(()) } else { Err(TokenError::Client(client.to_string())) };
        }
        let audiences = audience.as_array().map_or(std::slice::from_ref(audience), Vec::as_slice);
        if !self.audiences.iter().any(|own| audiences.iter().any(|it| it == own.as_str())) {
            return Err(TokenError::Audience(audience.to_string()));
        }
        Ok(())
    }

    fn read(&self, claims: &Value, key: &Key) -> Result<Verified, TokenError> {
        self.check_recipient(claims)?;
        let missing = |name: &str| TokenError::Claim(name.to_owned());
        // Seconds, perhaps with a fraction. The conversion saturates.
        let time = |name: &str| {
            let seconds = claims[name].as_f64().ok_or_else(|| missing(name))?;
            Ok::<_, TokenError>(Timestamp((seconds * 1e3) as i64))
        };
        let (issued, expires) = (time("iat")?, time("exp")?);
        let starts = if claims["nbf"].is_null() { issued } else { issued.max(time("nbf")?) };
        let name = claims[&self.name_claim].as_str().ok_or_else(|| missing(&self.name_claim))?;
        let proof = Proof::Token { expires, is_withdrawn: key.is_withdrawn.clone() };
        Ok(Verified { user: LoggedIn::external(name, proof)?, starts, expires })
    }

    /// Returns the user of a token that is valid at this time.
    pub(super) fn admit(&self, token: Verified, now: Timestamp) -> Result<LoggedIn, TokenError> {
        let late_ms = now.0.saturating_sub(token.expires.0);
        let early_ms = token.starts.0.saturating_sub(now.0);
        let user = || token.user.name.to_string();
        if late_ms >= self.skew_ms {
            Err(TokenError::Expired { user: user(), seconds: late_ms / 1000 })
        } else if early_ms > self.skew_ms {
            Err(TokenError::Early { user: user(), seconds: early_ms / 1000 })
        } else {
            Ok(token.user)
        }
    }
}

fn decode(part: &str) -> Result<Vec<u8>, TokenError> {
    URL_SAFE_NO_PAD.decode(part).map_err(|_| TokenError::Malformed)
}

/// The parser limits the depth.
fn object(part: &str) -> Result<Value, TokenError> {
    let parsed = serde_json::from_slice(&decode(part)?).ok();
    parsed.filter(Value::is_object).ok_or(TokenError::Malformed)
}

#[cfg(test)]
mod tests;
