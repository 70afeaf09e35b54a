//! Security settings of the client: its login, and the certificates that it trusts. They are
//! Kafka's client settings, from a properties file like the one that Kafka's own tools take
//! with `--command-config`.
//!
//! ```properties
//! security.protocol=SASL_SSL
//! sasl.mechanism=SCRAM-SHA-512
//! sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
//!   username="ada" password="…";
//! ssl.truststore.type=PEM
//! ssl.truststore.location=/etc/vltava/ca.pem
//! ```

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tokio_rustls::TlsConnector;
use vltava_protocol::scram::{ScramMechanism, are_equal, xor};

use properties::{Properties, jaas_options};
pub use tls::provider;
use token::TokenLogin;

pub mod certificate;
mod properties;
pub(crate) mod tls;
pub(crate) mod token;
mod verifier;

/// The SCRAM iterations that a broker may request. With fewer, the password would be easy to guess;
/// more would take too long.
const ITERATIONS: RangeInclusive<u32> = 4_096..=100_000;

/// The SASL mechanism for tokens.
pub(super) const OAUTHBEARER: &str = "OAUTHBEARER";

/// Why the settings cannot be used. The message is a single line.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{key}: {reason}")]
pub struct SecurityError {
    pub key: &'static str,
    pub reason: String,
}

/// The security settings of a client. By default there is neither TLS nor a login.
#[derive(Clone, Default)]
pub struct ClientSecurity {
    pub(super) tls: Option<TlsConnector>,
    pub(super) login: Option<Login>,
    ignored: Vec<String>,
}

/// How a client proves who it is, unless only by its certificate.
#[derive(Clone)]
pub(super) enum Login {
    Password(ClientLogin),
    Token(Arc<TokenLogin>),
}

/// A user, the password, and the mechanism for the login.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientLogin {
    pub(super) mechanism: LoginMechanism,
    pub(super) user: String,
    pub(super) password: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LoginMechanism {
    Plain,
    Scram(ScramMechanism),
}

impl LoginMechanism {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(mechanism) => mechanism.name(),
        }
    }
}

impl fmt::Debug for ClientSecurity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = self.user().map(|(user, _)| user);
        let is_encrypted = self.tls.is_some();
        f.debug_struct("ClientSecurity")
            .field("is_encrypted", &is_encrypted)
            .field("user", &user)
            .finish_non_exhaustive()
    }
}

impl ClientSecurity {
    /// Reads the security settings of a properties file, and the certificates that they refer to.
    pub fn from_properties(text: &str) -> Result<Self, SecurityError> {
        let reject = |key, reason: String| SecurityError { key, reason };
        let mut settings =
            Properties::parse(text).map_err(|reason| reject("properties", reason))?;
        let protocol = settings.take("security.protocol").map(|it| it.to_uppercase());
        let (is_encrypted, needs_login) = match protocol.as_deref().unwrap_or("PLAINTEXT") {
            "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            other => return Err(reject("security.protocol", format!("unknown protocol {other}"))),
        };
        let login = needs_login.then(|| Login::from_properties(&mut settings)).transpose()?;
        let tls = is_encrypted.then(|| tls::config(&mut settings)).transpose()?;
        let tls = tls.map(|config| Arc::new(config).into());
        Ok(Self { tls, login, ignored: settings.into_ignored() })
    }

    /// Reads the settings with which Confluent's clients reach a schema registry: `basic.auth.user.info`, and
    /// if `is_encrypted` the `ssl.*` keys. Each may have `schema.registry.` in front.
    pub fn for_registry(text: &str, is_encrypted: bool) -> Result<Self, SecurityError> {
        const LOGIN: &str = "basic.auth.user.info";
        let reject = |key, reason: String| SecurityError { key, reason };
        let mut settings =
            Properties::parse(text).map_err(|reason| reject("properties", reason))?;
        settings.strip_prefix("schema.registry.");
        let login = settings.take(LOGIN).map(|login| {
            let wrong = || reject(LOGIN, "expected USER:PASSWORD".to_owned());
            let (user, password) = login.split_once(':').ok_or_else(wrong)?;
            let (user, password) = (user.to_owned(), password.to_owned());
            Ok(Login::Password(ClientLogin { mechanism: LoginMechanism::Plain, user, password }))
        });
        let tls = is_encrypted.then(|| tls::config(&mut settings)).transpose()?;
        let tls = tls.map(|config| Arc::new(config).into());
        Ok(Self { tls, login: login.transpose()?, ignored: settings.into_ignored() })
    }

    /// The keys that begin with `security.`, `sasl.` or `ssl.` and have no effect.
    pub fn ignored(&self) -> &[String] {
        &self.ignored
    }

    /// The user and the password, if there is a login with a password.
    pub fn user(&self) -> Option<(&str, &str)> {
        match self.login.as_ref()? {
            Login::Password(login) => Some((&login.user, &login.password)),
            Login::Token(_) => None,
        }
    }
}

impl Login {
    fn from_properties(settings: &mut Properties) -> Result<Self, SecurityError> {
        let reject = |key, reason: String| SecurityError { key, reason };
        let mechanism = match settings.take("sasl.mechanism").as_deref().unwrap_or("GSSAPI") {
            OAUTHBEARER => return Ok(Self::Token(TokenLogin::from_properties(settings)?.into())),
            "PLAIN" => LoginMechanism::Plain,
            name => ScramMechanism::named(name).map(LoginMechanism::Scram).ok_or_else(|| {
                let name = if name == "GSSAPI" { "GSSAPI (Kerberos)" } else { name };
                let supported = "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER";
                reject("sasl.mechanism", format!("{name} is not supported: use {supported}"))
            })?,
        };
        let mut options = jaas_options(&settings.take("sasl.jaas.config").unwrap_or_default());
        if options.get("tokenauth").is_some_and(|it| it.eq_ignore_ascii_case("true")) {
            let reason = "delegation tokens (tokenauth) are not supported".to_owned();
            return Err(reject("sasl.jaas.config", reason));
        }
        let mut option = |name: &str| {
            let missing = || reject("sasl.jaas.config", format!("{name} is missing"));
            options.remove(name).ok_or_else(missing)
        };
        let (user, password) = (option("username")?, option("password")?);
        Ok(Self::Password(ClientLogin { mechanism, user, password }))
    }
}

/// Random bytes from the system. They come through the C library, where the simulator can replace them.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the system has randomness");
    bytes
}

/// The client's side of SCRAM.
pub(super) struct ScramClient<'a> {
    mechanism: ScramMechanism,
    login: &'a ClientLogin,
    first_bare: String,
    nonce: String,
}

impl<'a> ScramClient<'a> {
    pub(super) fn new(mechanism: ScramMechanism, login: &'a ClientLogin) -> Self {
        let nonce = STANDARD.encode(random::<24>());
        let user = login.user.replace('=', "=3D").replace(',', "=2C");
        Self { mechanism, login, first_bare: format!("n={user},r={nonce}"), nonce }
    }

    /// The first message.
    pub(super) fn first(&self) -> Vec<u8> {
        format!("n,,{}", self.first_bare).into_bytes()
    }

    /// Returns the last message, and the signature with which the server must respond to it. Returns `None`
    /// if the server's message is invalid.
    pub(super) fn last(&self, challenge: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
        let challenge = std::str::from_utf8(challenge).ok()?;
        let field = |name: &str| challenge.split(',').find_map(|field| field.strip_prefix(name));
        let nonce = field("r=").filter(|nonce| nonce.starts_with(&self.nonce))?;
        let salt = STANDARD.decode(field("s=")?).ok()?;
        let iterations = field("i=")?.parse().ok().filter(|it| ITERATIONS.contains(it))?;
        let Self { mechanism, login, first_bare, .. } = self;
        let salted = mechanism.salted_password(&login.password, &salt, iterations);
        let without_proof = format!("c=biws,r={nonce}");
        let signed = format!("{first_bare},{challenge},{without_proof}");
        let client_key = mechanism.client_key(&salted);
        let signature = mechanism.sign(&mechanism.hash(&client_key), signed.as_bytes());
        let proof = STANDARD.encode(xor(&client_key, &signature));
        let expected = mechanism.sign(&mechanism.server_key(&salted), signed.as_bytes());
        Some((format!("{without_proof},p={proof}").into_bytes(), expected))
    }

    /// Whether the server has proved that it knows the password, too.
    pub(super) fn is_proven(message: &[u8], expected: &[u8]) -> bool {
        let proof = message.strip_prefix(b"v=").and_then(|proof| STANDARD.decode(proof).ok());
        proof.is_some_and(|proof| are_equal(&proof, expected))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafka_properties_are_parsed() {
        let text = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-256\nretries=3\n\
                    sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\\n  \
                    username=\"ada\" password=\"a \\\\\"quoted\\\\\" one\";\n";
        let login = ClientSecurity::from_properties(text).unwrap().login;
        let Some(Login::Password(login)) = login else { panic!("there is no password") };
        assert_eq!((&*login.user, &*login.password), ("ada", "a \"quoted\" one"));
        assert_eq!(login.mechanism.name(), "SCRAM-SHA-256");
        let plain = ClientSecurity::from_properties("a=b").unwrap();
        assert!(plain.login.is_none() && plain.tls.is_none());
        for (text, key) in [
            ("security.protocol=SECURE", "security.protocol"),
            ("security.protocol=SASL_SSL", "sasl.mechanism"),
            ("security.protocol=SASL_SSL\nsasl.mechanism=PLAIN", "sasl.jaas.config"),
            ("security.protocol=SSL\nssl.truststore.location=/none", "ssl.truststore.location"),
        ] {
            assert_eq!(ClientSecurity::from_properties(text).unwrap_err().key, key, "{text}");
        }
    }

    #[test]
    fn login_of_a_registry_is_read_with_and_without_its_prefix() {
        for text in ["basic.auth.user.info=ada:a:b", "schema.registry.basic.auth.user.info=ada:a:b"]
        {
            let security = ClientSecurity::for_registry(text, true).unwrap();
            assert_eq!((security.user(), security.tls.is_some()), (Some(("ada", "a:b")), true));
        }
        assert!(ClientSecurity::for_registry("basic.auth.user.info=ada", false).is_err());
    }

    #[test]
    fn values_are_trimmed_and_unused_security_settings_are_named() {
        let text = "security.protocol=sasl_plaintext \nsasl.mechanism=PLAIN\t\nretries=3\n\
                    sasl.jaas.config=a.LoginModule required username=ada password=secret;\n\
                    ssl.truststore.location=/none\nsasl.kerberos.service.name=kafka\n";
        let security = ClientSecurity::from_properties(text).unwrap();
        assert_eq!(security.user(), Some(("ada", "secret")));
        assert_eq!(security.ignored(), ["sasl.kerberos.service.name", "ssl.truststore.location"]);
    }
}
