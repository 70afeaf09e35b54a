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
use ring::rand::{SecureRandom, SystemRandom};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use tokio_rustls::TlsConnector;
use vltava_protocol::properties;
use vltava_protocol::scram::{ScramMechanism, are_equal, xor};

/// The SCRAM iterations that a broker may request. With fewer, the password would be easy to guess;
/// more would take too long.
const ITERATIONS: RangeInclusive<u32> = 4_096..=100_000;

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
    pub(super) login: Option<ClientLogin>,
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
        let user = self.login.as_ref().map(|login| &login.user);
        let is_encrypted = self.tls.is_some();
        f.debug_struct("ClientSecurity")
            .field("is_encrypted", &is_encrypted)
            .field("user", &user)
            .finish_non_exhaustive()
    }
}

impl ClientSecurity {
    /// Reads the security settings of a properties file, and the certificates that they refer to.
    /// Other settings are ignored.
    pub fn from_properties(text: &str) -> Result<Self, SecurityError> {
        let refuse = |key, reason: String| SecurityError { key, reason };
        let settings = properties::parse(text).map_err(|reason| refuse("properties", reason))?;
        let get = |name: &str| {
            let found = settings.iter().rev().find(|(key, _)| key == name);
            found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
        };
        let (is_encrypted, needs_login) = match get("security.protocol").unwrap_or("PLAINTEXT") {
            "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            other => return Err(refuse("security.protocol", format!("unknown protocol {other}"))),
        };
        let login = if needs_login {
            let mechanism = match get("sasl.mechanism").unwrap_or("GSSAPI") {
                "PLAIN" => LoginMechanism::Plain,
                name => ScramMechanism::named(name)
                    .map(LoginMechanism::Scram)
                    .ok_or_else(|| refuse("sasl.mechanism", format!("{name} is not supported")))?,
            };
            let jaas = get("sasl.jaas.config").unwrap_or_default();
            let option = |name| {
                let missing = || refuse("sasl.jaas.config", format!("{name} is missing"));
                jaas_option(jaas, name).ok_or_else(missing)
            };
            Some(ClientLogin {
                mechanism,
                user: option("username")?,
                password: option("password")?,
            })
        } else {
            None
        };
        let tls = if is_encrypted {
            let is_name_checked = settings
                .iter()
                .rev()
                .find(|(key, _)| key == "ssl.endpoint.identification.algorithm")
                .is_none_or(|(_, value)| !value.is_empty());
            Some(connector(get("ssl.truststore.location"), is_name_checked)?)
        } else {
            None
        };
        Ok(Self { tls, login })
    }

    /// The user and the password, if there is a login.
    pub fn user(&self) -> Option<(&str, &str)> {
        self.login.as_ref().map(|login| (&*login.user, &*login.password))
    }

    /// The value of an `Authorization` header for HTTP, if there is a login.
    pub fn basic(&self) -> Option<String> {
        let ClientLogin { user, password, .. } = self.login.as_ref()?;
        Some(format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))))
    }
}

/// The value of `name="…"` in the options of a login module.
fn jaas_option(jaas: &str, name: &str) -> Option<String> {
    let start = jaas.find(&format!("{name}="))? + name.len() + 1;
    let rest = jaas[start..].strip_prefix(['"', '\''])?;
    let quote = jaas[start..].chars().next()?;
    let mut value = String::new();
    let mut characters = rest.chars();
    loop {
        match characters.next()? {
            '\\' => value.push(characters.next()?),
            end if end == quote => return Some(value),
            character => value.push(character),
        }
    }
}

/// Trusts the authorities in a PEM file or, without one, those that browsers trust.
fn connector(
    authorities: Option<&str>,
    is_name_checked: bool,
) -> Result<TlsConnector, SecurityError> {
    const KEY: &str = "ssl.truststore.location";
    let refuse = |reason: String| SecurityError { key: KEY, reason };
    let mut roots = RootCertStore::empty();
    if let Some(path) = authorities {
        let pem = std::fs::read(path).map_err(|error| refuse(format!("{path}: {error}")))?;
        let certificates = CertificateDer::pem_slice_iter(&pem).filter_map(Result::ok);
        let (added, _) = roots.add_parsable_certificates(certificates);
        if added == 0 {
            return Err(refuse(format!("{path} has no certificate in PEM")));
        }
    } else {
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    #[expect(deprecated, reason = "there is no other way to what else is in it")]
    let provider: Arc<CryptoProvider> = Arc::new(crypto::ring::default_provider());
    let fail = |error: &dyn fmt::Display| refuse(error.to_string());
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| fail(&error))?;
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build();
    let verifier = verifier.map_err(|error| fail(&error))?;
    let config = if is_name_checked {
        builder.with_webpki_verifier(verifier)
    } else {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyName(verifier)))
    };
    Ok(Arc::new(config.with_no_client_auth()).into())
}

/// Verifies the issuer of a certificate but not its name, for an empty
/// `ssl.endpoint.identification.algorithm`.
#[derive(Debug)]
struct AnyName(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for AnyName {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self.0.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// Random bytes from the system.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the system has randomness");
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

    /// Returns the last message, and the signature with which the server must answer it. Returns `None`
    /// if the server's message is invalid.
    pub(super) fn last(&self, answer: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
        let answer = std::str::from_utf8(answer).ok()?;
        let field = |name: &str| answer.split(',').find_map(|field| field.strip_prefix(name));
        let nonce = field("r=").filter(|nonce| nonce.starts_with(&self.nonce))?;
        let salt = STANDARD.decode(field("s=")?).ok()?;
        let iterations = field("i=")?.parse().ok().filter(|it| ITERATIONS.contains(it))?;
        let Self { mechanism, login, first_bare, .. } = self;
        let salted = mechanism.salted_password(&login.password, &salt, iterations);
        let without_proof = format!("c=biws,r={nonce}");
        let signed = format!("{first_bare},{answer},{without_proof}");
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
        let login = ClientSecurity::from_properties(text).unwrap().login.unwrap();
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
}
