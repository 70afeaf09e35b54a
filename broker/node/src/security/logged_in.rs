//! The result of a login on any port: who the client is, and how it has proved that.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use vltava_metadata::MetadataImage;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::security::credentials::{NameError, User, check_name};
use vltava_protocol::ids::Timestamp;

/// The longest session of a Kafka client with a token, however long the token is valid.
const TOKEN_SESSION_MS_MAX: i64 = 3_600_000;

/// An authenticated user.
#[derive(Clone, Debug)]
pub struct LoggedIn {
    pub name: Arc<str>,
    pub proof: Proof,
}

/// How a client has proved its name.
#[derive(Clone, Debug)]
pub enum Proof {
    /// The user at the time of the login. If the metadata has another value by now, the password was changed.
    Password(Arc<User>),
    /// A token of the identity provider. The flag is set when the provider withdraws the token's key.
    Token { expires: Timestamp, is_withdrawn: Arc<AtomicBool> },
}

impl LoggedIn {
    /// A user of the metadata, whose name was checked at its creation.
    pub fn with_password(name: &str, user: Arc<User>) -> Self {
        Self { name: name.into(), proof: Proof::Password(user) }
    }

    /// A user whose name comes from a token or a certificate. It is the same principal as a user of that name
    /// with a password, so the same rules apply to the name. It is never trimmed.
    pub fn external(name: &str, proof: Proof) -> Result<Self, NameError> {
        check_name(name)?;
        Ok(Self { name: name.into(), proof })
    }

    /// The kind of proof, for logs and the audit.
    pub fn method(&self) -> &'static str {
        match self.proof {
            Proof::Password(_) => "password",
            Proof::Token { .. } => "token",
        }
    }

    /// How long a SASL session lasts that starts at the wall clock time `now` (KIP-368); `None` is forever.
    pub fn session_lifetime(&self, config: &BrokerConfig, now: Timestamp) -> Option<Duration> {
        let configured = Some(config.connections_max_reauth_ms).filter(|ms| *ms > 0);
        let of_token = self.token_expiry().map(|expires| {
            let min_ms = config.sasl_oauthbearer_session_min_ms.into();
            expires.0.saturating_sub(now.0).clamp(min_ms, TOKEN_SESSION_MS_MAX)
        });
        let ms = configured.into_iter().chain(of_token).min()?;
        Some(Duration::from_millis(ms.unsigned_abs()))
    }

    /// When the token expires, if the proof is one.
    pub(super) fn token_expiry(&self) -> Option<Timestamp> {
        if let Proof::Token { expires, .. } = self.proof { Some(expires) } else { None }
    }

    pub(super) fn is_key_withdrawn(&self) -> bool {
        matches!(&self.proof, Proof::Token { is_withdrawn, .. } if is_withdrawn.load(Ordering::Relaxed))
    }

    /// Whether the proof was not revoked since the login.
    pub fn is_valid(&self, image: &MetadataImage) -> bool {
        match &self.proof {
            Proof::Password(user) => {
                let known = image.users.get(&*self.name);
                known.is_some_and(|known| Arc::ptr_eq(known, user) || known == user)
            }
            Proof::Token { .. } => !self.is_key_withdrawn(),
        }
    }
}
