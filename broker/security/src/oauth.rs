//! Logins with the tokens of an identity provider (OAuth 2.0), on all ports.
//!
//! ```text
//! source ──fetch──> store ──keys──> token ──> LoggedIn
//! ```
//!
//! Tokens are verified here, with the provider's public keys. So a login needs the provider only if its
//! token has a key that this node does not know yet, and then waits for less than two seconds.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use ring::digest::{SHA256, digest};
use tokio::time::{Instant, timeout_at};
use vltava_base::supervisor::Supervisor;
use vltava_metadata::config::BrokerConfig;
use vltava_protocol::ids::Timestamp;

use self::source::Source;
pub use self::store::ProviderStatus;
use self::store::{KeyStore, Schedule};
pub use self::token::TokenError;
use self::token::{Expected, Verified};
use super::logged_in::LoggedIn;

mod keys;
mod source;
mod store;
mod token;

/// How long a login waits for the keys. With the delay of a failed login, it is less than two seconds.
const KEYS_WAIT: Duration = Duration::from_millis(1500);
/// The most tokens whose verification is cached.
const CACHED_MAX: usize = 10_000;
/// The copy of the keys, in the data directory.
const COPY_FILE: &str = "oauth-keys.json";

/// Verifies the tokens of the configured provider. Dropping it stops the fetches.
#[derive(Debug)]
pub struct IdentityProvider {
    expected: Expected,
    store: Arc<KeyStore>,
    /// By the SHA-256 of the token: HTTP clients send the same one with each request.
    cache: RwLock<HashMap<[u8; 32], Verified>>,
}

impl IdentityProvider {
    /// Starts to fetch the keys, without waiting for them. `None` if no provider is configured. An error
    /// names the setting that is wrong. To be called on a tokio runtime.
    pub fn start(config: &BrokerConfig, supervisor: &Supervisor) -> Result<Option<Self>, String> {
        let keys_url = config.sasl_oauthbearer_jwks_endpoint_url.as_deref();
        let audiences = config.sasl_oauthbearer_expected_audience.clone();
        let client_ids = config.sasl_oauthbearer_expected_client_ids.clone();
        let has_recipient = !audiences.is_empty() || !client_ids.is_empty();
        let listeners = config.listeners().expect("they were checked with the other keys");
        let mechanisms = listeners.iter().filter_map(|it| config.explicit_mechanisms(&it.name));
        let is_offered = mechanisms.flatten().any(|name| name == "OAUTHBEARER");
        let Some(issuer) = config.sasl_oauthbearer_expected_issuer.clone() else {
            if keys_url.is_some() || has_recipient || is_offered {
                return Err("sasl.oauthbearer.expected.issuer is not set".to_owned());
            }
            return Ok(None);
        };
        if issuer.is_empty() {
            return Err("sasl.oauthbearer.expected.issuer is empty".to_owned());
        }
        if !has_recipient {
            return Err("sasl.oauthbearer.expected.audience is not set: without it, tokens for \
                        any other service would be accepted. If the provider's tokens have no \
                        audience, set sasl.oauthbearer.expected.client.ids"
                .to_owned());
        }
        let truststore = config.sasl_oauthbearer_truststore_location.as_deref();
        let mut source = Source::new(&issuer, keys_url, truststore)?;
        if let Some(path) = &config.sasl_oauthbearer_server_bearer_token_location {
            source = source.with_token(&issuer, path)?;
        }
        let store = Arc::new(KeyStore::new(source, config.flags.data_dir.join(COPY_FILE)));
        let millis = |ms: i64| Duration::from_millis(ms.unsigned_abs());
        let schedule = Schedule {
            refresh: millis(config.sasl_oauthbearer_jwks_endpoint_refresh_ms),
            backoff: millis(config.sasl_oauthbearer_jwks_endpoint_retry_backoff_ms),
            backoff_max: millis(config.sasl_oauthbearer_jwks_endpoint_retry_backoff_max_ms),
        };
        let expected = Expected {
            issuer,
            audiences,
            client_ids,
            name_claim: config.sasl_oauthbearer_sub_claim_name.clone(),
            skew_ms: i64::from(config.sasl_oauthbearer_clock_skew_seconds) * 1000,
        };
        let work = "fetch the keys of the identity provider";
        supervisor.run(work, &store, move |store, _| store.run(schedule));
        Ok(Some(Self { expected, store, cache: RwLock::default() }))
    }

    /// Returns the user of a token that is valid at the wall clock time `now`. Cancel-safe.
    pub async fn verify(&self, token: &str, now: Timestamp) -> Result<LoggedIn, TokenError> {
        let hash = digest(&SHA256, token.as_bytes());
        let hash: [u8; 32] = hash.as_ref().try_into().expect("it is the length of SHA-256");
        let cached = self.cache.read().get(&hash).cloned();
        if let Some(verified) = cached.filter(|it| !it.user.is_key_withdrawn()) {
            return self.expected.admit(verified, now);
        }
        let verified = self.verify_signature(token).await?;
        let user = self.expected.admit(verified.clone(), now)?;
        let mut cache = self.cache.write();
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }
        cache.insert(hash, verified);
        Ok(user)
    }

    async fn verify_signature(&self, token: &str) -> Result<Verified, TokenError> {
        let deadline = Instant::now() + KEYS_WAIT;
        loop {
            let keys = self.store.keys();
            let error = match self.expected.verify(token, &keys) {
                // A provider may also replace a key, and keep its id.
                Err(error @ (TokenError::UnknownKey(_) | TokenError::Signature)) => error,
                result => return result,
            };
            let is_unavailable = match timeout_at(deadline, self.store.refresh()).await {
                Ok(true) => continue,
                Ok(false) if !Arc::ptr_eq(&keys, &self.store.keys()) => continue,
                Ok(false) => self.store.status().outage.is_some(),
                Err(_) => true,
            };
            let is_undecided = is_unavailable && error != TokenError::Signature;
            return Err(if is_undecided { TokenError::Unavailable } else { error });
        }
    }

    /// How long the token of this user is still accepted.
    pub fn time_left(&self, user: &LoggedIn, now: Timestamp) -> Duration {
        let Some(expires) = user.token_expiry() else { return Duration::ZERO };
        let left_ms = expires.0.saturating_add(self.expected.skew_ms).saturating_sub(now.0);
        Duration::from_millis(left_ms.max(0).unsigned_abs())
    }

    /// Calls `subscriber` whenever the provider has withdrawn a key, which ends the logins with it.
    pub fn subscribe(&self, subscriber: impl Fn() + Send + Sync + 'static) {
        self.store.subscribe(Box::new(subscriber));
    }

    /// Completes when the provider has withdrawn the key of this user's token. Cancel-safe.
    pub async fn withdrawn(&self, user: &LoggedIn) {
        self.store.until(|| user.is_key_withdrawn()).await;
    }

    pub fn status(&self) -> ProviderStatus {
        self.store.status()
    }
}
