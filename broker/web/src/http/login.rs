//! Authentication over HTTP, for the same users as that of Kafka clients: with a password in each request
//! (`Authorization: Basic`), or with a token (`Bearer`), which the console gets in exchange for a password.
//! There are no cookies, because browsers would send them with requests from other sites, too.
//!
//! A token contains its user and its expiry time. All nodes can check it, and a new password or a new login
//! secret invalidates it. A token of the identity provider is accepted in its place.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode, header};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use ring::hmac;
use tokio::time::{Instant, timeout};
use vltava_access::Access;
use vltava_base::resources::{FixedPool, Pool};
use vltava_base::tasks::spawn_blocking;
use vltava_client::security::random;
use vltava_metadata::MetadataImage;
use vltava_metadata::security::credentials::User;
use vltava_metadata::security::{Caller, Principal};
use vltava_protocol::ids::Timestamp;
use vltava_protocol::scram::are_equal;
use vltava_security::login::{LoggedIn, LoginError, Proof, check_of};
use vltava_security::oauth::TokenError;

use super::requester::{Login, Requester};

/// A token that is valid for longer is rejected.
const TOKEN_LIFETIME_MAX: Duration = Duration::from_hours(12);
/// How long a new token is valid. It is less, so that a node whose clock is behind accepts the token too.
const TOKEN_LIFETIME: Duration = TOKEN_LIFETIME_MAX.saturating_sub(Duration::from_mins(30));
/// How long a correct password is cached: a check takes milliseconds, and some clients send the
/// password with each request.
const CACHE_LIFETIME: Duration = Duration::from_mins(1);
const CACHED_MAX: usize = 10_000;
/// How long a password check waits for the first user of a new cluster.
const FIRST_USER_WAIT: Duration = Duration::from_secs(10);
/// How long an urgent request waits for its login.
const URGENT_WAIT: Duration = Duration::from_secs(2);

/// Why the sender of a request is not logged in.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum LoginFailure {
    /// The credentials are malformed, wrong or expired.
    #[error(
        "the login has failed: the user or the password is wrong, or the token is invalid or has expired"
    )]
    Invalid,
    /// The credentials may be valid. If they were rejected, the client would give up or discard its token.
    #[error("the login cannot be checked now: try again later")]
    Unavailable,
}

impl LoginFailure {
    pub(crate) fn status(self) -> StatusCode {
        match self {
            Self::Invalid => StatusCode::UNAUTHORIZED,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// Authenticates requests, and issues tokens. Clones share the cache of passwords.
#[derive(Clone, Debug)]
pub(crate) struct HttpLogin(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Digests of correct passwords, and when they were checked.
    cache: Mutex<HashMap<Vec<u8>, Instant>>,
    /// The key for these digests. It is random, so that nobody else can compute them.
    key: hmac::Key,
    /// Held while a password is checked. Addresses take turns, because the user is not known yet.
    checks: Pool,
    /// Held by the only urgent request that may wait for a password check.
    urgent: Pool,
}

impl Default for HttpLogin {
    fn default() -> Self {
        Self(Arc::new(Shared {
            cache: Mutex::default(),
            key: hmac::Key::new(hmac::HMAC_SHA256, &random::<32>()),
            checks: FixedPool::HttpPasswordChecks.create(),
            urgent: FixedPool::HttpUrgentLogins.create(),
        }))
    }
}

impl HttpLogin {
    /// Returns the caller of a request with these headers. Without credentials, it is the user of the
    /// connection's certificate, or `User:ANONYMOUS`. From now on, the request ends with its login.
    pub(crate) async fn caller(
        &self,
        access: &Access,
        headers: &HeaderMap,
        from: &Requester,
    ) -> Result<Caller, LoginFailure> {
        let login = self.login(access, headers, from).await?.or_else(|| {
            let user = from.certified()?;
            Some(Login { access: access.clone(), user, expires: None, signed_with: None })
        });
        let Some(login) = login else { return Ok(Caller::anonymous(from.ip())) };
        let principal = Principal::User(login.user.name.clone());
        from.bind_to(login);
        Ok(Caller { principal, host: from.ip() })
    }

    /// Like [`HttpLogin::caller`], for an urgent request, which must not wait behind others of its kind. If
    /// it would have to, or if the login is invalid, the caller is `User:ANONYMOUS`.
    pub(crate) async fn caller_without_waiting(
        &self,
        access: &Access,
        headers: &HeaderMap,
        from: &Requester,
    ) -> Caller {
        let awaits_first_user = access.config().cluster_first_user_file.is_some()
            && access.login_metadata().users.is_empty();
        let known = match self.0.urgent.try_reserve(1) {
            Ok(_permit) if !awaits_first_user => {
                timeout(URGENT_WAIT, self.caller(access, headers, from))
                    .await
                    .ok()
                    .and_then(Result::ok)
            }
            _ => None,
        };
        known.unwrap_or_else(|| Caller::anonymous(from.ip()))
    }

    /// Checks the credentials in the headers, if there are any.
    async fn login(
        &self,
        access: &Access,
        headers: &HeaderMap,
        from: &Requester,
    ) -> Result<Option<Login>, LoginFailure> {
        let Some(credentials) = headers.get(header::AUTHORIZATION) else { return Ok(None) };
        let malformed = || {
            access.report_login(from.ip(), "unknown", None, Err(&"the credentials are malformed"));
            LoginFailure::Invalid
        };
        let credentials = credentials.to_str().map_err(|_| malformed())?;
        let mut signed_with = None;
        let (user, expires) = match credentials.split_once(' ').ok_or_else(malformed)? {
            (scheme, basic) if scheme.eq_ignore_ascii_case("basic") => {
                let decoded = STANDARD.decode(basic.trim()).map_err(|_| malformed())?;
                let text = String::from_utf8(decoded).map_err(|_| malformed())?;
                let (name, password) = text.split_once(':').ok_or_else(malformed)?;
                let user = self.check(access, from.ip(), "basic", name, password).await?;
                (LoggedIn::with_password(name, user), None)
            }
            // The console's tokens have two parts.
            (scheme, token)
                if scheme.eq_ignore_ascii_case("bearer") && token.split('.').count() > 2 =>
            {
                let (user, left) = verify_token(access, token.trim(), from).await?;
                (user, Some(Instant::now() + left))
            }
            (scheme, token) if scheme.eq_ignore_ascii_case("bearer") => {
                let image = access.login_metadata();
                let read = read_token(token.trim(), &image, access.clock().now());
                let Some((user, left)) = read else {
                    let reason = "the token is invalid or has expired";
                    access.report_login(from.ip(), "console", None, Err(&reason));
                    return Err(LoginFailure::Invalid);
                };
                access.report_login(from.ip(), "console", Some(&user.name), Ok(()));
                signed_with = Some(image.login_secret.clone());
                (user, Some(Instant::now() + left))
            }
            _ => return Err(malformed()),
        };
        Ok(Some(Login { access: access.clone(), user, expires, signed_with }))
    }

    /// Checks a password, and reports the result. The response to a wrong one is delayed.
    async fn check(
        &self,
        access: &Access,
        address: IpAddr,
        method: &'static str,
        name: &str,
        password: &str,
    ) -> Result<Arc<User>, LoginFailure> {
        timeout(FIRST_USER_WAIT, access.await_first_user())
            .await
            .map_err(|_| LoginFailure::Unavailable)?;
        // Before the cache: a fast response would reveal a right guess.
        let turn = access.password_turn(address, name).await;
        let Some(user) = self.user_with(&access.login_metadata(), address, name, password).await
        else {
            turn.finish(method, Err(&LoginError::Password));
            access.delay_failed_login().await;
            return Err(LoginFailure::Invalid);
        };
        turn.finish(method, Ok(()));
        Ok(user)
    }

    /// The user with this name and this password.
    async fn user_with(
        &self,
        image: &MetadataImage,
        address: IpAddr,
        name: &str,
        password: &str,
    ) -> Option<Arc<User>> {
        let digest = image.users.get(name).map(|user| self.digest(name, password, user));
        if let Some(digest) = &digest {
            let checked = self.0.cache.lock().get(digest).copied();
            if checked.is_some_and(|at| at.elapsed() < CACHE_LIFETIME) {
                return image.users.get(name).cloned();
            }
        }
        let permit = self.0.checks.of(Some(address.to_string().as_str())).acquire(1).await;
        let check = check_of(name, password, image);
        let work = move || {
            let checked = check.run();
            // The work holds the permit, not its caller, because the work continues if
            // the caller is dropped.
            drop(permit);
            checked
        };
        let checked = spawn_blocking(work).await.ok().flatten();
        let Some(LoggedIn { proof: Proof::Password(user), .. }) = checked else { return None };
        let mut cache = self.0.cache.lock();
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }
        cache.extend(digest.map(|digest| (digest, Instant::now())));
        Some(user)
    }

    /// The digest covers the user's credentials, so that a new password invalidates the cached one.
    fn digest(&self, name: &str, password: &str, user: &User) -> Vec<u8> {
        let text = [name.as_bytes(), password.as_bytes(), &keys_of(user)].join(&0);
        hmac::sign(&self.0.key, &text).as_ref().to_vec()
    }

    /// Exchanges a password for a token.
    pub(crate) async fn token(
        &self,
        access: &Access,
        address: IpAddr,
        name: &str,
        password: &str,
    ) -> Result<String, LoginFailure> {
        let user = self.check(access, address, "console", name, password).await?;
        let end = Timestamp(access.clock().now().0 + TOKEN_LIFETIME.as_millis() as i64);
        write_token(&access.login_metadata(), name, &user, end).ok_or(LoginFailure::Unavailable)
    }
}

/// The user of a valid token of the identity provider, and the time until the token expires.
async fn verify_token(
    access: &Access,
    token: &str,
    from: &Requester,
) -> Result<(LoggedIn, Duration), LoginFailure> {
    match access.verify_token(token).await {
        Ok(user) => {
            access.report_login(from.ip(), "bearer", Some(&user.name), Ok(()));
            let provider = access.identity_provider().expect("it has verified the token");
            let left = provider.time_left(&user, access.clock().now());
            Ok((user, left))
        }
        Err(error) => {
            access.report_login(from.ip(), "bearer", error.user(), Err(&error));
            access.delay_failed_login().await;
            Err(match error {
                TokenError::Unavailable => LoginFailure::Unavailable,
                _ => LoginFailure::Invalid,
            })
        }
    }
}

fn keys_of(user: &User) -> Vec<u8> {
    user.credentials.values().flat_map(|credential| credential.stored_key.0.clone()).collect()
}

/// `None` if the cluster has no login secret, because anybody could compute that signature.
fn sign(image: &MetadataImage, payload: &str, user: &User) -> Option<hmac::Tag> {
    let secret = Some(&image.login_secret.0).filter(|secret| !secret.is_empty())?;
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    Some(hmac::sign(&key, &[b"token", payload.as_bytes(), &keys_of(user)].join(&0)))
}

/// A token that expires at `end`.
fn write_token(image: &MetadataImage, name: &str, user: &User, end: Timestamp) -> Option<String> {
    let payload = format!("{} {name}", end.0);
    let signature = sign(image, &payload, user)?;
    Some([payload.as_bytes(), signature.as_ref()].map(|it| URL_SAFE_NO_PAD.encode(it)).join("."))
}

/// The user of a valid token, and the time until the token expires.
fn read_token(token: &str, image: &MetadataImage, now: Timestamp) -> Option<(LoggedIn, Duration)> {
    let (payload, signature) = token.split_once('.')?;
    let payload = String::from_utf8(URL_SAFE_NO_PAD.decode(payload).ok()?).ok()?;
    let (end, name) = payload.split_once(' ')?;
    let user = image.users.get(name)?;
    let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
    if !are_equal(sign(image, &payload, user)?.as_ref(), &signature) {
        return None;
    }
    let left_ms = end.parse::<i64>().ok()?.saturating_sub(now.0);
    let left = Duration::from_millis(left_ms.unsigned_abs());
    let is_valid = left_ms > 0 && left <= TOKEN_LIFETIME_MAX;
    is_valid.then(|| (LoggedIn::with_password(name, user.clone()), left))
}

#[cfg(test)]
mod tests {
    use vltava_metadata::security::credentials::Secret;

    use super::*;

    const NOW: Timestamp = Timestamp(1_000);

    fn image(secret: &[u8]) -> MetadataImage {
        let mut image = MetadataImage::default();
        Arc::make_mut(&mut image.users).insert("ada".to_owned(), Arc::default());
        image.login_secret = Secret(secret.to_vec());
        image
    }

    #[test]
    fn token_lasts_at_most_twelve_hours() {
        let image = image(b"secret");
        let hours = 12 * 3_600_000;
        for (left_ms, is_valid) in [(-1, false), (0, false), (hours, true), (hours + 1, false)] {
            let end = Timestamp(NOW.0 + left_ms);
            let token = write_token(&image, "ada", &User::default(), end).unwrap();
            assert_eq!(read_token(&token, &image, NOW).is_some(), is_valid, "{left_ms}");
        }
    }

    #[test]
    fn empty_secret_signs_and_accepts_no_token() {
        // HMAC pads its key with zeros, so these two secrets give the same signatures.
        let (empty, zero) = (image(&[]), image(&[0]));
        let end = Timestamp(NOW.0 + 1);
        assert_eq!(write_token(&empty, "ada", &User::default(), end), None);
        let forged = write_token(&zero, "ada", &User::default(), end).unwrap();
        assert!(read_token(&forged, &zero, NOW).is_some());
        assert!(read_token(&forged, &empty, NOW).is_none());
    }
}
