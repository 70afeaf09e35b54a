//! The result of a login on any port: who the client is, and how it has proved that.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use vltava_metadata::MetadataImage;
use vltava_metadata::security::credentials::{NameError, User, check_name};
use vltava_protocol::ids::Timestamp;

/// The [method](LoggedIn::method) of a login with a certificate.
pub const BY_CERTIFICATE: &str = "certificate";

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
    /// The certificate of the connection. The listener closes the connection when that ends.
    Certificate,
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
            Proof::Certificate => BY_CERTIFICATE,
        }
    }

    /// When the token expires, if the proof is one.
    pub fn token_expiry(&self) -> Option<Timestamp> {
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
            Proof::Certificate => true,
        }
    }
}
