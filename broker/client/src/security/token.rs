//! Logins with a bearer token: Kafka's client settings for OAUTHBEARER (KIP-768, KIP-1139), and when a token
//! is replaced. `http/token.rs` gets the tokens.
//!
//! A token and a client secret never appear in an error or in `Debug`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::properties::{Properties, jaas_options};
use super::{SecurityError, tls};

const URL: &str = "sasl.oauthbearer.token.endpoint.url";
const JAAS: &str = "sasl.jaas.config";
/// The longest token. It must fit into an HTTP header.
const TOKEN_BYTES_MAX: usize = 32 << 10;
/// The lifetime of a token that states none, and the longest one that is believed.
const LIFETIME_UNKNOWN: Duration = Duration::from_mins(1);
const LIFETIME_MAX: Duration = Duration::from_hours(24);
/// The share of its lifetime after which a token is replaced. It is below that of a session, so that a
/// connection that logs in again gets a new token.
const REFRESHED_AT: f64 = 0.7;
/// The longest wait for a new token while the old one is valid.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// The shortest time between two requests for a token while the old one is valid.
const REFRESH_BACKOFF: Duration = Duration::from_secs(1);

/// The settings of OAUTHBEARER.
pub(crate) struct TokenLogin {
    pub source: TokenSource,
    /// The SASL extensions (KIP-342), each as `name=value` and a separator.
    extensions: String,
}

pub(crate) enum TokenSource {
    /// Another program renews the file, so it is read at each login.
    File(PathBuf),
    Provider(Provider),
}

/// The token endpoint of an identity provider, for the grant `client_credentials` (RFC 6749, 4.4).
pub(crate) struct Provider {
    pub url: String,
    pub tls: TlsConnector,
    /// The value of the header `Authorization`.
    pub authorization: String,
    /// The body of the request.
    pub form: String,
    pub cache: Mutex<TokenCache>,
}

impl TokenLogin {
    pub(super) fn from_properties(settings: &mut Properties) -> Result<Self, SecurityError> {
        let reject = |key, reason: &str| SecurityError { key, reason: reason.to_owned() };
        // This is what the classes of Kafka do. Any other one is reported as ignored.
        for key in ["sasl.login.callback.handler.class", "sasl.oauthbearer.jwt.retriever.class"] {
            settings.take_if(key, |class| {
                class.starts_with("org.apache.kafka.") && !class.contains("JwtBearer")
            });
        }
        let options = jaas_options(&settings.take(JAAS).unwrap_or_default());
        let mut extensions = String::new();
        for (key, value) in &options {
            let Some(name) = key.strip_prefix("extension_") else { continue };
            let is_name = name != "auth" && name.bytes().all(|it| it.is_ascii_alphabetic());
            let is_value = value.bytes().all(|it| it.is_ascii_graphic() || it == b' ');
            if !is_name || !is_value || name.is_empty() || value.is_empty() {
                let rule =
                    "needs a name of letters other than auth, and a value of printable ASCII";
                return Err(reject(JAAS, &format!("{key} {rule}")));
            }
            extensions.extend([name, "=", value, "\x01"]);
        }
        let expected =
            "expected the https:// URL of a token endpoint, or file: and the path of a token";
        let url = settings.take(URL).ok_or_else(|| reject(URL, expected))?;
        let source = if let Some(path) = url.strip_prefix("file:") {
            let path = percent_decode_str(path.strip_prefix("//").unwrap_or(path));
            TokenSource::File(path.decode_utf8_lossy().into_owned().into())
        } else if url.starts_with("https://") || url.starts_with("http://") {
            TokenSource::Provider(Provider::new(url, settings, options.into())?)
        } else {
            return Err(reject(URL, expected));
        };
        Ok(Self { source, extensions })
    }

    /// The first message of the client (RFC 7628, 3.1).
    pub(crate) fn message(&self, token: &str) -> Vec<u8> {
        format!("n,,\x01auth=Bearer {token}\x01{}\x01", self.extensions).into_bytes()
    }

    /// Notes that a broker has rejected the token. It may be revoked, or have expired during a suspension.
    pub(crate) fn rejected(&self) {
        if let TokenSource::Provider(provider) = &self.source {
            provider.cache.lock().rejected();
        }
    }
}

impl Provider {
    /// As in Kafka, a key replaces its option of the JAAS line, and the `ssl.*` options there are for the
    /// provider.
    fn new(
        url: String,
        settings: &mut Properties,
        mut options: Properties,
    ) -> Result<Self, SecurityError> {
        let is_encoded = settings.take("sasl.oauthbearer.header.urlencode");
        let is_encoded = is_encoded.is_some_and(|it| it.eq_ignore_ascii_case("true"));
        let mut credential = |key, option| {
            let missing = || SecurityError {
                key,
                reason: format!("it is missing, and so is the option {option} in {JAAS}"),
            };
            let value = settings.take(key).or_else(|| options.take(option)).ok_or_else(missing)?;
            Ok(if is_encoded { form_encoded(&value) } else { value })
        };
        let id = credential("sasl.oauthbearer.client.credentials.client.id", "clientId")?;
        let secret =
            credential("sasl.oauthbearer.client.credentials.client.secret", "clientSecret")?;
        let mut form = "grant_type=client_credentials".to_owned();
        if let Some(scope) = settings.take("sasl.oauthbearer.scope").or(options.take("scope")) {
            form.extend(["&scope=", &form_encoded(&scope)]);
        }
        let tls = tls::config(&mut options)
            .map_err(|error| SecurityError { key: JAAS, reason: error.to_string() })?;
        let authorization = format!("Basic {}", STANDARD.encode(format!("{id}:{secret}")));
        Ok(Self { url, tls: Arc::new(tls).into(), authorization, form, cache: Mutex::default() })
    }
}

fn form_encoded(text: &str) -> String {
    const RESERVED: &percent_encoding::AsciiSet =
        &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    percent_encoding::utf8_percent_encode(text, RESERVED).to_string()
}

/// Rejects a text that could not be sent as a token (RFC 6750, 2.1).
pub(crate) fn checked(token: &str) -> Result<Arc<str>, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(&byte);
    match token.trim() {
        "" => Err("the token is empty".to_owned()),
        token if token.len() > TOKEN_BYTES_MAX => {
            Err(format!("the token has more than {TOKEN_BYTES_MAX} bytes"))
        }
        token if !token.bytes().all(is_allowed) => {
            Err("the token has characters that a bearer token cannot have".to_owned())
        }
        token => Ok(token.into()),
    }
}

/// The token in a provider's response, and its lifetime (RFC 6749, 5.1). It does not depend on the clock of
/// this machine, which may be wrong.
pub(crate) fn parse_response(body: &[u8]) -> Result<(Arc<str>, Duration), String> {
    let response: Value = serde_json::from_slice(body).unwrap_or_default();
    let token = response["access_token"].as_str();
    let token = checked(token.ok_or("the response is not JSON with an access_token")?)?;
    let claimed = || {
        let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
        let claims: Value = serde_json::from_slice(&claims).ok()?;
        Some(claims["exp"].as_f64()? - claims["iat"].as_f64()?)
    };
    // Some providers write the number as a string.
    let stated = &response["expires_in"];
    let stated = stated.as_f64().or_else(|| stated.as_str()?.parse().ok());
    let seconds = stated.into_iter().chain(claimed()).reduce(f64::min);
    let lifetime = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    Ok((token, lifetime.unwrap_or(LIFETIME_UNKNOWN).min(LIFETIME_MAX)))
}

/// The last token of a provider. All connections with the same settings share it.
#[derive(Default)]
pub(crate) struct TokenCache(Option<Cached>);

struct Cached {
    token: Arc<str>,
    /// When the provider was last asked.
    asked: Instant,
    due: Instant,
    expires: Instant,
}

/// What a login does to get its token.
pub(crate) enum Next {
    Use(Arc<str>),
    /// Asks the provider, for this long at most. If that fails, the old token is still valid.
    Refresh(Arc<str>, Duration),
    Fetch,
}

impl TokenCache {
    /// Only one login refreshes the token; the others use the old one meanwhile.
    pub(crate) fn next(&mut self, now: Instant) -> Next {
        let Some(cached) = self.0.as_mut().filter(|cached| now < cached.expires) else {
            return Next::Fetch;
        };
        if now < cached.due {
            return Next::Use(cached.token.clone());
        }
        let left = cached.expires - now;
        cached.asked = now;
        cached.due = now + (left / 4).max(REFRESH_BACKOFF);
        Next::Refresh(cached.token.clone(), (left / 2).min(REFRESH_TIMEOUT))
    }

    /// Stores a token that was requested at `asked`.
    pub(crate) fn store(&mut self, token: Arc<str>, lifetime: Duration, asked: Instant) {
        let due = asked + lifetime.mul_f64(REFRESHED_AT);
        let expires = asked + lifetime;
        self.0 = Some(Cached { token, asked, due, expires });
    }

    fn rejected(&mut self) {
        if let Some(cached) = &mut self.0 {
            cached.due = cached.due.min(cached.asked + REFRESH_BACKOFF);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(settings: &str) -> Result<TokenLogin, SecurityError> {
        TokenLogin::from_properties(&mut Properties::parse(settings).unwrap())
    }

    #[test]
    fn credentials_come_from_the_keys_or_from_the_jaas_line() {
        let jaas = format!(
            "{URL}=https://idp/token\n{JAAS}=a.Module required clientId=\"a b\" clientSecret=\"s+\" \
             scope=\"x y\" extension_pool=\"p-1\";\n"
        );
        let keys = "sasl.oauthbearer.client.credentials.client.id=id\nsasl.oauthbearer.scope=z\n";
        for (more, basic, scope) in [
            ("", "a b:s+", "x%20y"),
            ("sasl.oauthbearer.header.urlencode=true", "a%20b:s%2B", "x%20y"),
            (keys, "id:s+", "z"),
        ] {
            let login = login(&format!("{jaas}{more}")).unwrap();
            assert_eq!(login.message("t"), b"n,,\x01auth=Bearer t\x01pool=p-1\x01\x01");
            let TokenSource::Provider(provider) = login.source else { panic!("{more}") };
            assert_eq!(provider.authorization, format!("Basic {}", STANDARD.encode(basic)));
            assert_eq!(provider.form, format!("grant_type=client_credentials&scope={scope}"));
        }
        for url in ["file:/a%20b", "file:///a b"] {
            let source = login(&format!("{URL}={url}")).unwrap().source;
            assert!(matches!(source, TokenSource::File(path) if path.as_os_str() == "/a b"));
        }
    }

    #[test]
    fn unusable_settings_are_named() {
        for (settings, expected) in [
            (String::new(), URL),
            (format!("{URL}=idp/token"), URL),
            (format!("{URL}=https://idp\n{JAAS}=M required clientId=a;"), "option clientSecret"),
            (format!("{URL}=file:/t\n{JAAS}=M required extension_auth=a;"), "extension_auth needs"),
        ] {
            let error = login(&settings).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn lifetime_is_the_shorter_of_the_stated_and_the_claimed_one() {
        let jwt = format!("e30.{}.c2ln", URL_SAFE_NO_PAD.encode(r#"{"iat":100,"exp":130}"#));
        for (token, more, seconds) in [
            ("opaque", r#","expires_in":300"#, Some(300)),
            ("opaque", r#","expires_in":"300""#, Some(300)),
            ("opaque", r#","expires_in":1e15"#, Some(86_400)),
            ("opaque", r#","expires_in":-1"#, Some(60)),
            ("opaque", "", Some(60)),
            (&jwt, r#","expires_in":300"#, Some(30)),
            (r"a\r\nhost: b", "", None),
            ("", "", None),
        ] {
            let parsed =
                parse_response(format!(r#"{{"access_token":"{token}"{more}}}"#).as_bytes());
            assert_eq!(parsed.ok().map(|(_, lifetime)| lifetime.as_secs()), seconds, "{more}");
        }
    }

    /// A login every 100 ms, with tokens of 100 s, and with every outage whose ends are multiples of 10 s.
    #[test]
    fn outage_fails_a_login_only_after_the_last_token_has_expired() {
        let start = Instant::now();
        let lifetime = Duration::from_secs(100);
        for (from, to) in (1..30).flat_map(|from| (from..30).map(move |to| (from, to))) {
            let mut cache = TokenCache::default();
            let mut issued = start;
            let mut refreshes = 0;
            for step in 0..3_000 {
                let now = start + Duration::from_millis(100) * step;
                let next = cache.next(now);
                assert_eq!(matches!(next, Next::Fetch), step == 0 || now >= issued + lifetime);
                refreshes += usize::from(matches!(next, Next::Refresh(..)));
                if !matches!(next, Next::Use(_)) && !(from..to).contains(&(step / 100)) {
                    cache.store("t".into(), lifetime, now);
                    issued = now;
                }
            }
            assert!(if from == to { refreshes == 4 } else { refreshes < 20 }, "{refreshes}");
        }
    }

    #[test]
    fn rejected_token_is_replaced_but_not_at_every_login() {
        let start = Instant::now();
        let mut cache = TokenCache::default();
        cache.store("t".into(), Duration::from_hours(1), start);
        cache.rejected();
        assert!(matches!(cache.next(start), Next::Use(_)));
        assert!(matches!(cache.next(start + REFRESH_BACKOFF), Next::Refresh(..)));
    }
}
