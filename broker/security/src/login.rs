//! SASL authentication of a connection: which requests a client may send before it is complete, and its
//! result. Works like Kafka's `SaslServerAuthenticator`, except as described here.
//!
//! ```text
//! ApiVersions, a few times ─> SaslHandshake ─> SaslAuthenticate, once or twice ─> everything
//!                                    ^                                               │
//!                                    └───────────── if the session expires ──────────┘
//! ```
//!
//! A request out of order closes the connection. All users have SCRAM credentials, and PLAIN passwords are
//! checked against them, too. No message reveals whether a user exists, or what is wrong with a token. A
//! re-authentication (KIP-368) must have the same mechanism and the same user.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use parking_lot::Mutex;
use tokio::time::Instant;
use vltava_client::security::random;
use vltava_metadata::MetadataImage;
use vltava_metadata::decide::security::CredentialChanges;
use vltava_metadata::security::credentials::{
    ITERATIONS, PASSWORD_BYTES_MAX, SALT_BYTES, ScramCredential, User,
};
use vltava_metadata::security::scram::{ClientFirst, ScramError, ScramExchange};
use vltava_protocol::api::ApiKey;
use vltava_protocol::scram::ScramMechanism;

pub use self::bearer::{Bearer, INVALID_TOKEN};
pub use super::logged_in::{BY_CERTIFICATE, LoggedIn, Proof};
use super::oauth::TokenError;

mod bearer;

/// How many ApiVersions requests a client may send before the login. It may repeat the request after an
/// error; one more is allowed to be safe.
const VERSIONS_MAX: u8 = 3;
/// The shortest time between two re-authentications of a connection. Kafka rejects an earlier one; here it
/// waits.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Requests before the login: tokens are the longest.
pub const TOKEN_BYTES_MAX: usize = 64 << 10;
pub const UNAUTHENTICATED_BYTES_MAX: usize = 4 << 10;

/// A SASL mechanism.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mechanism {
    Plain,
    Scram(ScramMechanism),
    OAuthBearer,
}

impl Mechanism {
    pub const ALL: [Self; 4] = [
        Self::Plain,
        Self::Scram(ScramMechanism::Sha256),
        Self::Scram(ScramMechanism::Sha512),
        Self::OAuthBearer,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(mechanism) => mechanism.name(),
            Self::OAuthBearer => "OAUTHBEARER",
        }
    }

    /// Looks up a mechanism by its name. Case-sensitive, as in Kafka.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.name() == name)
    }
}

/// Why a login fails.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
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
    #[error("delegation tokens are not supported")]
    DelegationToken,
    #[error("malformed OAUTHBEARER message")]
    Bearer,
    #[error("the authorization id does not match the token's user")]
    AnotherUser,
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The client has acknowledged the rejection of its token, which was reported before.
    #[error("the token was rejected")]
    Rejected,
    #[error("the connection of {0} cannot re-authenticate as another user")]
    UserChanged(Arc<str>),
}

impl LoginError {
    /// The user whose login has failed, if that name is verified.
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::Token(error) => error.user(),
            Self::UserChanged(user) => Some(user),
            _ => None,
        }
    }
}

/// Why a handshake is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HandshakeError {
    /// A login is in progress, or is complete and cannot be renewed.
    State,
    /// The listener does not offer the mechanism, or the first login had another one.
    Mechanism,
}

/// A complete login.
#[derive(Clone, Debug)]
pub struct Session {
    pub user: LoggedIn,
    /// From then on, the client may only re-authenticate.
    pub end: Option<Instant>,
}

/// The state of one connection's SASL authentication.
#[derive(Debug)]
pub struct Login {
    progress: Mutex<Progress>,
    has_failed: AtomicBool,
}

#[derive(Debug)]
struct Progress {
    state: State,
    /// The mechanisms that the listener offers; after a handshake, the one that was chosen.
    mechanisms: Vec<Mechanism>,
    /// The user that has re-authenticated last, and when that began.
    renewal: Option<(Arc<str>, Instant)>,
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
    /// The server checks a proof.
    Checking {
        is_raw: bool,
    },
    /// The server has rejected a token, and waits for the client to acknowledge that.
    Rejected {
        is_raw: bool,
    },
    Done(Session),
    Failed,
}

/// The result of processing a message. All but a challenge lead to [`Login::finish`] or [`Login::reject`].
#[derive(Debug)]
pub enum Step {
    /// The response, after which another message follows.
    Challenge(Vec<u8>),
    /// The client has proved to be this user. The response proves the server.
    Proved(LoggedIn, Vec<u8>),
    /// A password must be checked, which takes milliseconds.
    Check(PlainCheck),
    /// A token must be verified.
    Verify(Bearer),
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
        let progress = Progress { state: State::New { versions: 0 }, mechanisms, renewal: None };
        Self { progress: Mutex::new(progress), has_failed: AtomicBool::new(false) }
    }

    /// The session, unless a login is in progress or has failed.
    pub fn session(&self) -> Option<Session> {
        match &self.progress.lock().state {
            State::Done(session) => Some(session.clone()),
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
            self.progress.lock().state,
            State::Agreed { is_raw: true, .. }
                | State::Scram { is_raw: true, .. }
                | State::Rejected { is_raw: true }
        )
    }

    /// Whether the client may send this request in the current state.
    pub fn admits(&self, api_key: i16) -> bool {
        match &mut self.progress.lock().state {
            State::New { versions } if api_key == ApiKey::ApiVersions as i16 => {
                *versions += 1;
                *versions <= VERSIONS_MAX
            }
            State::New { .. } => api_key == ApiKey::SaslHandshake as i16,
            State::Agreed { .. } | State::Scram { .. } | State::Rejected { .. } => {
                [ApiKey::SaslAuthenticate as i16, ApiKey::SaslHandshake as i16].contains(&api_key)
            }
            State::Done(_) => true,
            State::Checking { .. } | State::Failed => false,
        }
    }

    /// The names of the mechanisms that the next handshake may select.
    pub fn mechanisms(&self) -> Vec<&'static str> {
        self.progress.lock().mechanisms.iter().map(|mechanism| mechanism.name()).collect()
    }

    /// The name of the mechanism, once a handshake has selected it.
    pub fn method(&self) -> &'static str {
        self.progress.lock().mechanisms.first().map_or("SASL", |mechanism| mechanism.name())
    }

    /// Starts a login or a re-authentication. Returns the earliest time for the response. An error fails the
    /// login, except that a session without an end continues.
    pub fn agree(&self, name: &str, is_raw: bool, now: Instant) -> Result<Instant, HandshakeError> {
        let progress = &mut *self.progress.lock();
        let mut start = now;
        match &progress.state {
            State::New { .. } => {}
            State::Done(Session { end: None, .. }) => return Err(HandshakeError::State),
            State::Done(Session { user, .. }) if !is_raw => {
                if let Some((_, last)) = &progress.renewal {
                    start = now.max(*last + RENEWAL_INTERVAL_MIN);
                }
                progress.renewal = Some((user.name.clone(), start));
            }
            _ => return Err(self.fail(progress, HandshakeError::State)),
        }
        let mechanism = Mechanism::named(name).filter(|it| progress.mechanisms.contains(it));
        let mechanism = mechanism.ok_or_else(|| self.fail(progress, HandshakeError::Mechanism))?;
        progress.mechanisms.retain(|offered| *offered == mechanism);
        progress.state = State::Agreed { mechanism, is_raw };
        Ok(start)
    }

    fn fail<E>(&self, progress: &mut Progress, error: E) -> E {
        progress.state = State::Failed;
        self.has_failed.store(true, Ordering::Relaxed);
        error
    }

    /// The name of the user, if this is a message that tries a password. The name is not verified.
    pub fn claimed_user(&self, message: &[u8]) -> Option<String> {
        match &self.progress.lock().state {
            State::Agreed { mechanism: Mechanism::Plain, .. } => {
                Some(std::str::from_utf8(message).ok()?.split('\0').nth(1)?.to_owned())
            }
            State::Scram { exchange, .. } => Some(exchange.user().to_owned()),
            _ => None,
        }
    }

    /// Processes a message from the client. An error fails the login, except that a session continues.
    pub fn take(&self, message: &[u8], image: &MetadataImage) -> Result<Step, LoginError> {
        let progress = &mut *self.progress.lock();
        if matches!(progress.state, State::Done(_)) {
            return Err(LoginError::State);
        }
        let state = std::mem::replace(&mut progress.state, State::Failed);
        let (state, step) = state.advance(message, image).map_err(|it| self.fail(progress, it))?;
        progress.state = state;
        Ok(step)
    }

    /// Fails if this is a re-authentication, and the connection belongs to another user.
    pub fn check_user(&self, user: &LoggedIn) -> Result<(), LoginError> {
        match &self.progress.lock().renewal {
            Some((name, _)) if *name != user.name => Err(LoginError::UserChanged(name.clone())),
            _ => Ok(()),
        }
    }

    /// Completes the login of a user who has a valid proof, and has passed [`Login::check_user`].
    pub fn finish(&self, session: Session) {
        assert_eq!(self.check_user(&session.user), Ok(()));
        let progress = &mut *self.progress.lock();
        assert!(matches!(progress.state, State::Checking { .. }), "a proof was taken");
        progress.state = State::Done(session);
    }

    /// Ends the login after an error, unless it is complete. An invalid token first gets the challenge that
    /// is returned, and the login fails with the client's next message (RFC 7628, section 3.2.3).
    pub fn reject(&self, error: LoginError) -> Result<Vec<u8>, LoginError> {
        let progress = &mut *self.progress.lock();
        let is_invalid_token =
            matches!(&error, LoginError::Token(error) if *error != TokenError::Unavailable);
        match progress.state {
            State::Done(_) => Err(error),
            State::Checking { is_raw } if is_invalid_token => {
                progress.state = State::Rejected { is_raw };
                Ok(INVALID_TOKEN.into())
            }
            _ => Err(self.fail(progress, error)),
        }
    }
}

impl State {
    fn advance(self, message: &[u8], image: &MetadataImage) -> Result<(Self, Step), LoginError> {
        match self {
            Self::Agreed { mechanism: Mechanism::Plain, is_raw } => {
                Ok((Self::Checking { is_raw }, Step::Check(plain_check(message, image)?)))
            }
            Self::Agreed { mechanism: Mechanism::OAuthBearer, is_raw } => {
                let bearer = Bearer::parse(message).ok_or(LoginError::Bearer)?;
                Ok((Self::Checking { is_raw }, Step::Verify(bearer)))
            }
            Self::Agreed { mechanism: Mechanism::Scram(mechanism), is_raw } => {
                let first = ClientFirst::parse(message)?;
                if first.is_token {
                    return Err(LoginError::DelegationToken);
                }
                let (challenge, exchange, user) = scram_challenge(first, mechanism, image);
                let state = Self::Scram { exchange: Box::new(exchange), user, is_raw };
                Ok((state, Step::Challenge(challenge.into_bytes())))
            }
            Self::Scram { exchange, user, is_raw } => {
                let (name, proof) = exchange.finish(message)?;
                let user = user.expect("only a known user proves a password");
                let user = LoggedIn::with_password(&name, user);
                Ok((Self::Checking { is_raw }, Step::Proved(user, proof.into_bytes())))
            }
            Self::Rejected { .. } => Err(LoginError::Rejected),
            Self::New { .. } | Self::Checking { .. } | Self::Done(_) | Self::Failed => {
                Err(LoginError::State)
            }
        }
    }
}

/// Starts a SCRAM exchange. Returns the server's first message, the exchange, and the user if that exists.
pub fn scram_challenge(
    first: ClientFirst,
    mechanism: ScramMechanism,
    image: &MetadataImage,
) -> (String, ScramExchange, Option<Arc<User>>) {
    let (credential, user) = credential_of(image, mechanism, &first.user);
    let (challenge, exchange) =
        first.respond(mechanism, credential, user.is_some(), &random_nonce());
    (challenge, exchange, user)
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

/// The credentials of a new password for all mechanisms, each with a random salt. Takes milliseconds.
pub fn credentials_of(password: &str) -> CredentialChanges {
    let credential = |mechanism: ScramMechanism| {
        let salt = random::<SALT_BYTES>().to_vec();
        let salted = mechanism.salted_password(password, &salt, ITERATIONS);
        (mechanism, Some(ScramCredential::new(mechanism, &salted, salt, ITERATIONS)))
    };
    ScramMechanism::ALL.map(credential).into()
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

    fn agreed(mechanism: &str) -> Login {
        let login = Login::new(Mechanism::ALL.to_vec());
        login.agree(mechanism, false, Instant::now()).unwrap();
        login
    }

    fn plain(token: &str) -> Option<LoggedIn> {
        match agreed("PLAIN").take(token.as_bytes(), &image()) {
            Ok(Step::Check(check)) => check.run(),
            _ => None,
        }
    }

    #[test]
    fn repeated_reauthentication_waits_for_a_second() {
        let login = agreed("PLAIN");
        let now = Instant::now();
        for seconds in 0..3 {
            let Ok(Step::Check(check)) = login.take(b"\0ada\0pencil", &image()) else { panic!() };
            login.finish(Session { user: check.run().unwrap(), end: Some(now) });
            assert_eq!(login.agree("PLAIN", false, now), Ok(now + Duration::from_secs(seconds)));
        }
    }

    #[test]
    fn delegation_token_is_rejected_as_unsupported() {
        let step = agreed("SCRAM-SHA-256").take(b"n,,n=ada,r=x,tokenauth=true", &image());
        assert_eq!(step.unwrap_err(), LoginError::DelegationToken);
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
        let challenge_for = |name: &str, mechanism: &str| {
            let login = agreed(mechanism);
            let first = format!("n,,n={name},r=x");
            let Ok(Step::Challenge(challenge)) = login.take(first.as_bytes(), &image()) else {
                panic!()
            };
            let challenge = String::from_utf8(challenge).unwrap();
            challenge.split_once(',').unwrap().1.to_owned()
        };
        assert_eq!(challenge_for("ada", "SCRAM-SHA-256"), "s=c2FsdA==,i=4096");
        let unknown = challenge_for("bob", "SCRAM-SHA-256");
        assert!(unknown.ends_with("==,i=4096") && unknown.len() == 17, "{unknown}");
        assert_eq!(unknown, challenge_for("bob", "SCRAM-SHA-256"), "the same each time");
        assert_ne!(unknown, challenge_for("eve", "SCRAM-SHA-256"));
        assert!(
            challenge_for("ada", "SCRAM-SHA-512").ends_with(",i=8192"),
            "she has no such credential"
        );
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
        assert!(login.admits(handshake) && login.agree("PLAIN", false, Instant::now()).is_ok());
        assert!(login.admits(authenticate) && !login.admits(versions) && !login.admits(metadata));
        assert!(login.take(b"\0\0", &image()).is_err());
        assert!(login.has_failed() && !login.admits(authenticate));
        let other = Login::new(vec![Mechanism::Plain]);
        assert!(other.agree("SCRAM-SHA-256", false, Instant::now()).is_err() && other.has_failed());
    }
}
