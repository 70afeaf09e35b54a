//! SASL authentication of a connection: which requests a client may send before it is complete, and its
//! result. Works like Kafka's `SaslServerAuthenticator`, except as described here.
//!
//! ```text
//! ApiVersions, a few times ─> SaslHandshake ─> SaslAuthenticate, once or twice ─> everything
//! ```
//!
//! A request out of order closes the connection. All users have SCRAM credentials, and PLAIN passwords are
//! checked against them, too. No message reveals whether a user exists.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use parking_lot::Mutex;
use vltava_client::security::random;
use vltava_metadata::MetadataImage;
use vltava_metadata::security::credentials::{
    ITERATIONS, PASSWORD_BYTES_MAX, SALT_BYTES, ScramCredential, User,
};
use vltava_metadata::security::scram::{ClientFirst, ScramError, ScramExchange};
use vltava_protocol::api::ApiKey;
use vltava_protocol::scram::ScramMechanism;

pub use super::logged_in::{LoggedIn, Proof};

/// How many ApiVersions requests a client may send before the login. It may repeat the request after an
/// error; one more is allowed to be safe.
const VERSIONS_MAX: u8 = 3;
/// Requests before the login: tokens are the longest.
pub const TOKEN_BYTES_MAX: usize = 64 << 10;
pub const UNAUTHENTICATED_BYTES_MAX: usize = 4 << 10;

/// A SASL mechanism.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mechanism {
    Plain,
    Scram(ScramMechanism),
}

impl Mechanism {
    pub const ALL: [Self; 3] =
        [Self::Plain, Self::Scram(ScramMechanism::Sha256), Self::Scram(ScramMechanism::Sha512)];

    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(mechanism) => mechanism.name(),
        }
    }

    /// Looks up a mechanism by its name. Case-sensitive, as in Kafka.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.name() == name)
    }
}

/// Why a login fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LoginError {
    /// There was no handshake yet, or the login is already complete.
    #[error("unexpected SASL token")]
    State,
    #[error("malformed PLAIN message")]
    Plain,
    #[error("the password is wrong, or the user does not exist")]
    Password,
    #[error(transparent)]
    Scram(#[from] ScramError),
}

/// The state of one connection's SASL authentication.
#[derive(Debug)]
pub struct Login {
    /// The mechanisms that the listener offers.
    mechanisms: Vec<Mechanism>,
    state: Mutex<State>,
    has_failed: AtomicBool,
}

#[derive(Debug)]
enum State {
    New {
        versions: u8,
    },
    /// The handshake is complete. With `SaslHandshake` version 0, from before KIP-152, tokens
    /// have no request header.
    Agreed {
        mechanism: Mechanism,
        is_raw: bool,
    },
    /// The server waits for the client's second message.
    Scram {
        exchange: Box<ScramExchange>,
        user: Option<Arc<User>>,
        is_raw: bool,
    },
    Done(LoggedIn),
    Failed,
}

/// The result of processing a token.
#[derive(Debug)]
pub enum Step {
    /// The response. After it, another token follows, or the login is complete.
    Answer(Vec<u8>),
    /// A password must be checked, which takes milliseconds. Pass the result to [`Login::finish_plain`].
    Check(PlainCheck),
}

/// A pending check of a password.
pub struct PlainCheck {
    name: String,
    password: String,
    mechanism: ScramMechanism,
    credential: ScramCredential,
    user: Option<Arc<User>>,
}

impl std::fmt::Debug for PlainCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PlainCheck").field("name", &self.name).finish_non_exhaustive()
    }
}

impl PlainCheck {
    /// Checks the password, which takes some milliseconds. An unknown user takes as
    /// long as a wrong password.
    pub fn run(self) -> Option<LoggedIn> {
        let is_right = self.credential.is_of(self.mechanism, &self.password);
        let user = self.user.filter(|_| is_right)?;
        Some(LoggedIn::with_password(&self.name, user))
    }
}

impl Login {
    pub fn new(mechanisms: Vec<Mechanism>) -> Self {
        let state = Mutex::new(State::New { versions: 0 });
        Self { mechanisms, state, has_failed: AtomicBool::new(false) }
    }

    /// The authenticated user, once the login is complete.
    pub fn done(&self) -> Option<LoggedIn> {
        match &*self.state.lock() {
            State::Done(logged_in) => Some(logged_in.clone()),
            _ => None,
        }
    }

    /// Whether the login has failed, so that the connection must be closed after the response.
    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    /// Whether the next frame is a token without a header.
    pub fn awaits_raw_token(&self) -> bool {
        matches!(
            &*self.state.lock(),
            State::Agreed { is_raw: true, .. } | State::Scram { is_raw: true, .. }
        )
    }

    /// Whether the client may send this request in the current state.
    pub fn admits(&self, api_key: i16) -> bool {
        match &mut *self.state.lock() {
            State::New { versions } if api_key == ApiKey::ApiVersions as i16 => {
                *versions += 1;
                *versions <= VERSIONS_MAX
            }
            State::New { .. } => api_key == ApiKey::SaslHandshake as i16,
            State::Agreed { .. } | State::Scram { .. } => {
                [ApiKey::SaslAuthenticate as i16, ApiKey::SaslHandshake as i16].contains(&api_key)
            }
            State::Done(_) => true,
            State::Failed => false,
        }
    }

    /// The names of the mechanisms that the listener offers.
    pub fn mechanisms(&self) -> impl Iterator<Item = &'static str> {
        self.mechanisms.iter().map(|mechanism| mechanism.name())
    }

    /// Selects a mechanism. Returns false if the listener does not offer it, which fails the login.
    pub fn agree(&self, name: &str, is_raw: bool) -> bool {
        let mechanism = Mechanism::named(name).filter(|it| self.mechanisms.contains(it));
        match mechanism {
            Some(mechanism) => *self.state.lock() = State::Agreed { mechanism, is_raw },
            None => self.fail(),
        }
        mechanism.is_some()
    }

    /// Whether there was no handshake yet. A second one is out of order.
    pub fn is_new(&self) -> bool {
        matches!(&*self.state.lock(), State::New { .. })
    }

    pub fn fail(&self) {
        *self.state.lock() = State::Failed;
        self.has_failed.store(true, Ordering::Relaxed);
    }

    /// Processes a token from the client.
    pub fn take(&self, token: &[u8], image: &MetadataImage) -> Result<Step, LoginError> {
        let step = self.advance(token, image);
        // A client that is already authenticated stays so.
        if step.is_err() && self.done().is_none() {
            self.fail();
        }
        step
    }

    fn advance(&self, token: &[u8], image: &MetadataImage) -> Result<Step, LoginError> {
        let mut state = self.state.lock();
        match std::mem::replace(&mut *state, State::Failed) {
            State::Agreed { mechanism: Mechanism::Plain, is_raw } => {
                *state = State::Agreed { mechanism: Mechanism::Plain, is_raw };
                plain_check(token, image).map(Step::Check)
            }
            State::Agreed { mechanism: Mechanism::Scram(mechanism), is_raw } => {
                let first = ClientFirst::parse(token)?;
                let (credential, user) = credential_of(image, mechanism, &first.user);
                let is_known = user.is_some() && !first.is_token;
                let (answer, exchange) =
                    first.answer(mechanism, credential, is_known, &random_nonce());
                *state = State::Scram { exchange: Box::new(exchange), user, is_raw };
                Ok(Step::Answer(answer.into_bytes()))
            }
            State::Scram { exchange, user, .. } => {
                let (name, proof) = exchange.finish(token)?;
                let user = user.expect("only a known user proves a password");
                *state = State::Done(LoggedIn::with_password(&name, user));
                Ok(Step::Answer(proof.into_bytes()))
            }
            done @ State::Done(_) => {
                *state = done;
                Err(LoginError::State)
            }
            State::New { .. } | State::Failed => Err(LoginError::State),
        }
    }

    /// Completes a check that [`Login::take`] has started.
    pub fn finish_plain(&self, checked: Option<LoggedIn>) -> Result<(), LoginError> {
        let Some(logged_in) = checked else {
            self.fail();
            return Err(LoginError::Password);
        };
        *self.state.lock() = State::Done(logged_in);
        Ok(())
    }
}

/// Parses a PLAIN token: `[authorization id] NUL user NUL password` (RFC 4616). Some clients repeat the
/// user as the authorization id.
fn plain_check(token: &[u8], image: &MetadataImage) -> Result<PlainCheck, LoginError> {
    let text = std::str::from_utf8(token).map_err(|_| LoginError::Plain)?;
    let parts: Vec<&str> = text.split('\0').collect();
    let [authorization, name, password] = parts[..] else { return Err(LoginError::Plain) };
    let is_own = authorization.is_empty() || authorization == name;
    if !is_own || name.is_empty() || password.is_empty() || password.len() > PASSWORD_BYTES_MAX {
        return Err(LoginError::Plain);
    }
    Ok(check_of(name, password, image))
}

/// Prepares the check of a password, with the user's cheapest credential.
pub fn check_of(name: &str, password: &str, image: &MetadataImage) -> PlainCheck {
    let user = image.users.get(name).or_else(|| model_of(image, name));
    let known = user.and_then(|user| user.credentials.keys().next().copied());
    let mechanism = known.unwrap_or(ScramMechanism::Sha256);
    let (credential, user) = credential_of(image, mechanism, name);
    PlainCheck { name: name.to_owned(), password: password.to_owned(), mechanism, credential, user }
}

/// Returns the credential of a user, or a fake one that looks like it. A user without a credential for this
/// mechanism counts as unknown.
fn credential_of(
    image: &MetadataImage,
    mechanism: ScramMechanism,
    name: &str,
) -> (ScramCredential, Option<Arc<User>>) {
    let user = image.users.get(name);
    let known = user.and_then(|user| Some((user.credentials.get(&mechanism)?, user)));
    if let Some((credential, user)) = known {
        return (credential.clone(), Some(user.clone()));
    }
    let model = model_of(image, name).and_then(|user| user.credentials.get(&mechanism));
    let (iterations, like) = match model {
        Some(model) => (model.iterations, &model.salt.0[..]),
        None => (ITERATIONS, &[0; SALT_BYTES][..]),
    };
    let named = [mechanism.name(), name].join("\0");
    let random = mechanism.sign(&image.login_secret.0, named.as_bytes());
    // Kafka's tools make salts of letters and digits.
    let is_text = like.iter().all(u8::is_ascii_alphanumeric);
    let letter = |byte: &u8| {
        if is_text {
            b"0123456789abcdefghijklmnopqrstuvwxyz"[usize::from(byte % 36)]
        } else {
            *byte
        }
    };
    let salt = random.iter().cycle().take(like.len()).map(letter).collect();
    (ScramCredential::new(mechanism, b"", salt, iterations), None)
}

/// Returns the user that an unknown one should resemble. It is always the same for a name.
fn model_of<'a>(image: &'a MetadataImage, name: &str) -> Option<&'a Arc<User>> {
    let random = ScramMechanism::Sha256.sign(&image.login_secret.0, name.as_bytes());
    let place = usize::from(random[0]) << 8 | usize::from(random[1]);
    image.users.values().nth(place % image.users.len().max(1))
}

fn random_nonce() -> String {
    STANDARD_NO_PAD.encode(random::<24>())
}

#[cfg(test)]
mod tests {
    use vltava_metadata::records::MetadataRecord;

    use super::*;

    fn image() -> MetadataImage {
        let mut image = MetadataImage::default();
        let mechanism = ScramMechanism::Sha256;
        let salted = mechanism.salted_password("pencil", b"salt", 4096);
        let credential = ScramCredential::new(mechanism, &salted, b"salt".to_vec(), 4096);
        let credentials = [(mechanism, credential)].into();
        let user = MetadataRecord::User { name: "ada".into(), credentials };
        image.apply(image.applied, user).unwrap();
        image
    }

    fn plain(token: &str) -> Option<String> {
        let login = Login::new(Mechanism::ALL.to_vec());
        assert!(login.agree("PLAIN", false));
        let checked = match login.take(token.as_bytes(), &image()) {
            Ok(Step::Check(check)) => check.run(),
            _ => None,
        };
        let _ = login.finish_plain(checked);
        assert_eq!(login.has_failed(), login.done().is_none());
        login.done().map(|done| done.name.to_string())
    }

    #[test]
    fn plain_passwords_are_checked_against_the_same_users() {
        for (token, is_right) in [
            ("\0ada\0pencil", true),
            ("ada\0ada\0pencil", true),
            ("bob\0ada\0pencil", false),
            ("\0ada\0pen", false),
            ("\0bob\0pencil", false),
            ("\0ada\0", false),
            ("ada", false),
            ("\0ada\0pencil\0", false),
        ] {
            assert_eq!(plain(token).is_some(), is_right, "{token:?}");
        }
    }

    #[test]
    fn unknown_user_gets_a_normal_challenge() {
        let answer = |name: &str, mechanism: &str| {
            let login = Login::new(Mechanism::ALL.to_vec());
            assert!(login.agree(mechanism, false));
            let first = format!("n,,n={name},r=x");
            let Ok(Step::Answer(answer)) = login.take(first.as_bytes(), &image()) else { panic!() };
            let answer = String::from_utf8(answer).unwrap();
            answer.split_once(',').unwrap().1.to_owned()
        };
        assert_eq!(answer("ada", "SCRAM-SHA-256"), "s=c2FsdA==,i=4096");
        let unknown = answer("bob", "SCRAM-SHA-256");
        assert!(unknown.ends_with("==,i=4096") && unknown.len() == 17, "{unknown}");
        assert_eq!(unknown, answer("bob", "SCRAM-SHA-256"), "the same each time");
        assert_ne!(unknown, answer("eve", "SCRAM-SHA-256"));
        assert!(answer("ada", "SCRAM-SHA-512").ends_with(",i=8192"), "she has no such credential");
    }

    #[test]
    fn unauthenticated_clients_can_only_log_in() {
        let login = Login::new(vec![Mechanism::Plain]);
        let [versions, handshake, authenticate, metadata] = [
            ApiKey::ApiVersions,
            ApiKey::SaslHandshake,
            ApiKey::SaslAuthenticate,
            ApiKey::Metadata,
        ]
        .map(|key| key as i16);
        assert!(!login.admits(metadata) && !login.admits(authenticate));
        assert!((0..VERSIONS_MAX).all(|_| login.admits(versions)) && !login.admits(versions));
        assert!(login.admits(handshake) && login.agree("PLAIN", false));
        assert!(login.admits(authenticate) && !login.admits(versions) && !login.admits(metadata));
        assert!(login.take(b"\0\0", &image()).is_err());
        assert!(login.has_failed() && !login.admits(authenticate));
        let other = Login::new(vec![Mechanism::Plain]);
        assert!(!other.agree("SCRAM-SHA-256", false) && other.has_failed());
    }
}
