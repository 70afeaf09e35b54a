//! The users of a cluster, with their SCRAM credentials (RFC 5802, RFC 7677).
//!
//! A credential does not contain the password, but allows offline guessing. So `Debug` and `vltava log
//! dump` hide its contents.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use vltava_protocol::scram::{ScramMechanism, are_equal};

/// The minimum and maximum number of iterations, and the default for new credentials
/// (`ScramMechanism`, `ScramFormatter`).
pub const ITERATIONS_MIN: u32 = 4_096;
pub const ITERATIONS_MAX: u32 = 16_384;
pub const ITERATIONS: u32 = 8_192;
/// The length of a random salt.
pub const SALT_BYTES: usize = 24;
/// The maximum length of a PLAIN password. Longer ones are rejected without a check.
pub const PASSWORD_BYTES_MAX: usize = 1_024;
/// The maximum length of a user's name. Kafka has no limit.
pub const NAME_BYTES_MAX: usize = 249;

/// Bytes that must not be logged. Encoded as base64 in JSON.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Secret(pub Vec<u8>);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        STANDARD.decode(text).map(Self).map_err(serde::de::Error::custom)
    }
}

/// The credential of a user for one mechanism.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScramCredential {
    pub iterations: u32,
    pub salt: Secret,
    pub stored_key: Secret,
    pub server_key: Secret,
}

impl ScramCredential {
    /// Derives a credential from the `SaltedPassword` for this salt and this number of iterations.
    pub fn new(
        mechanism: ScramMechanism,
        salted_password: &[u8],
        salt: Vec<u8>,
        iterations: u32,
    ) -> Self {
        let client_key = mechanism.client_key(salted_password);
        Self {
            iterations,
            salt: Secret(salt),
            stored_key: Secret(mechanism.hash(&client_key)),
            server_key: Secret(mechanism.server_key(salted_password)),
        }
    }

    /// Whether `password` is the right one.
    pub fn is_of(&self, mechanism: ScramMechanism, password: &str) -> bool {
        let salted = mechanism.salted_password(password, &self.salt.0, self.iterations);
        let tried = mechanism.hash(&mechanism.client_key(&salted));
        are_equal(&tried, &self.stored_key.0)
    }
}

/// A user who can log in.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct User {
    pub credentials: BTreeMap<ScramMechanism, ScramCredential>,
}

/// Why the name of a user is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NameError {
    #[error("the user name must not be empty")]
    Empty,
    #[error("the user name must not exceed {NAME_BYTES_MAX} bytes")]
    Long,
    #[error("the user name is reserved, or contains an invisible character")]
    Reserved,
}

/// Checks the name of a user. Rejects names that could be mistaken for others.
pub fn check_name(name: &str) -> Result<(), NameError> {
    if name.is_empty() {
        Err(NameError::Empty)
    } else if name.len() > NAME_BYTES_MAX {
        Err(NameError::Long)
    } else if ["*", "ANONYMOUS"].contains(&name)
        || name.trim() != name
        || name.chars().any(char::is_control)
    {
        Err(NameError::Reserved)
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credential_verifies_only_its_password() {
        for mechanism in ScramMechanism::ALL {
            let salted = mechanism.salted_password("pencil", b"salt", 4096);
            let credential = ScramCredential::new(mechanism, &salted, b"salt".to_vec(), 4096);
            assert!(
                credential.is_of(mechanism, "pencil") && !credential.is_of(mechanism, "Pencil")
            );
            let text = serde_json::to_string(&credential).unwrap();
            assert_eq!(serde_json::from_str::<ScramCredential>(&text).unwrap(), credential);
            assert!(!format!("{credential:?}").contains("115"), "{credential:?}");
        }
    }

    #[test]
    fn names_that_mislead_are_rejected() {
        for (name, is_good) in [
            ("ada", true),
            ("Ada Lovelace", true),
            ("", false),
            ("*", false),
            ("ANONYMOUS", false),
            (" ada", false),
            ("a\nb", false),
        ] {
            assert_eq!(check_name(name).is_ok(), is_good, "{name:?}");
        }
    }
}
