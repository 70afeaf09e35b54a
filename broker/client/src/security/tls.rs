//! Turns Kafka's `ssl.*` settings into a TLS configuration, and explains failed handshakes.

use std::io;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{AlertDescription, CertificateError, ClientConfig, Error, SignatureScheme};

use super::SecurityError;
use super::certificate::Certificate;
use super::properties::Properties;
use super::verifier::{Rejected, Verifier};
use crate::waiting;

const KEYSTORE: &str = "ssl.keystore.location";
/// What the cryptography library implements.
const SUPPORTED_KEYS: &str = "keys must be RSA with at least 2048 bits, P-256, P-384 or Ed25519; P-521 and DSA are not supported";

/// The cryptography for the TLS connections of a node. Only X25519 and P-256 are offered for the key
/// exchange, because each further group makes the handshakes between nodes slower.
pub fn provider() -> Arc<CryptoProvider> {
    let kx_groups = vec![crypto::ring::kx_group::X25519, crypto::ring::kx_group::SECP256R1];
    #[expect(deprecated, reason = "there is no other way to what else is in it")]
    let provider = crypto::ring::default_provider();
    Arc::new(CryptoProvider { kx_groups, ..provider })
}

/// Without a truststore, the CAs are those that browsers trust.
pub(super) fn config(settings: &mut Properties) -> Result<ClientConfig, SecurityError> {
    #[expect(deprecated, reason = "there is no other way to what else is in it")]
    let provider: Arc<CryptoProvider> = Arc::new(crypto::ring::default_provider());
    let algorithm = settings.take_even_empty("ssl.endpoint.identification.algorithm");
    let is_name_checked = algorithm.is_none_or(|algorithm| !algorithm.is_empty());
    let algorithms = provider.signature_verification_algorithms;
    let verifier = Verifier::new(truststore(settings)?, is_name_checked, algorithms);
    let identity = Identity::of(settings, &provider)?;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let Some(identity) = identity else { return Ok(builder.with_no_client_auth()) };
    let mut config = builder.with_client_cert_resolver(Arc::new(identity));
    // A resumed session would keep the certificate with which it began.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// The certificate of the client. A mirror may run for longer than one is valid, so its file is read at each
/// handshake. While the file is unusable, as in the middle of its renewal, the last good one is sent.
#[derive(Debug)]
struct Identity {
    file: Option<String>,
    provider: Arc<CryptoProvider>,
    last: Mutex<Arc<CertifiedKey>>,
}

impl Identity {
    fn of(
        settings: &mut Properties,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Option<Self>, SecurityError> {
        const CHAIN: &str = "ssl.keystore.certificate.chain";
        settings.take("ssl.keystore.type");
        let (file, key) = if let Some(key) = Pem::of_value(settings, "ssl.keystore.key") {
            let chain = Pem::of_value(settings, CHAIN);
            let chain = chain.ok_or_else(|| key.error(format!("{CHAIN} is missing")))?;
            (None, certified_key(&chain, &key, provider)?)
        } else {
            let Some(file) = settings.take(KEYSTORE) else { return Ok(None) };
            let key = keystore(&file, provider)?;
            (Some(file), key)
        };
        Ok(Some(Self { file, provider: provider.clone(), last: Mutex::new(key.into()) }))
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        match self.file.as_ref().map(|file| keystore(file, &self.provider)) {
            Some(Ok(key)) => *self.last.lock() = key.into(),
            Some(Err(error)) => waiting::report(&format!("{error}; using the old certificate")),
            None => {}
        }
        Some(self.last.lock().clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn truststore(settings: &mut Properties) -> Result<Vec<CertificateDer<'static>>, SecurityError> {
    const KEY: &str = "ssl.truststore.location";
    // The content shows the type.
    settings.take("ssl.truststore.type");
    let conversion = "keytool -list -rfc -keystore FILE > truststore.pem";
    let pem = match Pem::of_value(settings, "ssl.truststore.certificates") {
        Some(pem) => Some(pem),
        None => settings.take(KEY).map(|path| Pem::of_file(KEY, &path, conversion)).transpose()?,
    };
    pem.map_or(Ok(Vec::new()), |pem| pem.certificates())
}

/// The certificate and the key in a file.
fn keystore(path: &str, provider: &CryptoProvider) -> Result<CertifiedKey, SecurityError> {
    let conversion = "keytool -importkeystore -srckeystore FILE -destkeystore client.p12 && \
                      openssl pkcs12 -in client.p12 -nodes -out client.pem";
    let file = Pem::of_file(KEYSTORE, path, conversion)?;
    certified_key(&file, &file, provider)
}

/// The certificates in `chain`, with the key in `pem`.
fn certified_key(
    chain: &Pem,
    pem: &Pem,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, SecurityError> {
    let chain = chain.certificates()?;
    let key = provider.key_provider.load_private_key(pem.private_key()?);
    let key =
        key.map_err(|_| pem.error(format!("cannot use the private key: {SUPPORTED_KEYS}")))?;
    // Unlike the check of rustls, this one accepts a certificate of version 1.
    let certified = Certificate::parse(&chain[0]).and_then(|certificate| certificate.key_info());
    if key.public_key().is_some_and(|public| Some(&*public) != certified.as_deref()) {
        return Err(pem.error("the private key does not belong to the first certificate"));
    }
    Ok(CertifiedKey::new(chain, key))
}

/// The PEM text of a setting. Its line breaks are optional: a properties file removes them from a value.
struct Pem {
    key: &'static str,
    text: String,
}

impl Pem {
    fn of_value(settings: &mut Properties, key: &'static str) -> Option<Self> {
        settings.take(key).map(|text| Self { key, text })
    }

    /// `conversion` is the command that converts a Java keystore.
    fn of_file(key: &'static str, path: &str, conversion: &str) -> Result<Self, SecurityError> {
        let reject = |reason| SecurityError { key, reason };
        let bytes = std::fs::read(path).map_err(|error| reject(format!("{path}: {error}")))?;
        let text = String::from_utf8_lossy(&bytes).into_owned();
        if !text.contains("-----BEGIN ") {
            return Err(reject(format!(
                "{path} is not a PEM file. To convert JKS or PKCS #12, run: {conversion}"
            )));
        }
        Ok(Self { key, text })
    }

    fn error(&self, reason: impl Into<String>) -> SecurityError {
        SecurityError { key: self.key, reason: reason.into() }
    }

    /// The labels and the contents of the sections.
    fn sections(&self) -> impl Iterator<Item = (&str, &str)> {
        self.text.split("-----BEGIN ").skip(1).filter_map(|section| {
            let (label, rest) = section.split_once("-----")?;
            Some((label, rest.split_once("-----END ")?.0))
        })
    }

    /// At least one.
    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, SecurityError> {
        let sections = self.sections().filter(|(label, _)| *label == "CERTIFICATE");
        let certificates: Option<Vec<_>> =
            sections.map(|(_, content)| decode(content).map(CertificateDer::from)).collect();
        match certificates {
            None => Err(self.error("a certificate is not valid base64")),
            Some(none) if none.is_empty() => Err(self.error("there is no certificate in PEM")),
            Some(certificates) => Ok(certificates),
        }
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>, SecurityError> {
        let section = self.sections().find(|(label, _)| label.ends_with("PRIVATE KEY"));
        let (label, content) =
            section.ok_or_else(|| self.error("there is no private key in PEM"))?;
        if label.starts_with("ENCRYPTED") || content.contains("Proc-Type:") {
            return Err(self.error(
                "the private key is encrypted. Replace it with the output of: openssl pkey -in FILE",
            ));
        }
        let key = decode(content).and_then(|der| PrivateKeyDer::try_from(der).ok());
        key.ok_or_else(|| self.error("the private key is malformed"))
    }
}

fn decode(base64: &str) -> Option<Vec<u8>> {
    STANDARD.decode(base64.split_whitespace().collect::<String>()).ok()
}

/// Adds the possible causes to the error of a handshake.
pub(crate) fn explain_handshake(error: io::Error) -> io::Error {
    use io::ErrorKind::{ConnectionReset, UnexpectedEof};
    if !matches!(error.kind(), ConnectionReset | UnexpectedEof) {
        return explain(error);
    }
    let text = format!(
        "the broker closed the connection during the TLS handshake: the port does not use TLS, or the \
         broker requires another client certificate, or has an unsupported key ({SUPPORTED_KEYS})"
    );
    io::Error::new(error.kind(), text)
}

/// Adds the cause to a TLS error. In TLS 1.3, a broker rejects a client only after the handshake.
pub(crate) fn explain(error: io::Error) -> io::Error {
    use AlertDescription as Alert;
    let Some(cause) = error.get_ref().and_then(|it| it.downcast_ref::<Error>()) else {
        return error;
    };
    let hint = match cause {
        Error::InvalidMessage(_) => "this port does not use TLS".to_owned(),
        Error::InvalidCertificate(CertificateError::Other(other)) if other.0.is::<Rejected>() => {
            return io::Error::new(error.kind(), other.0.to_string());
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "ssl.truststore.location lacks the certificate authority of this server".to_owned()
        }
        Error::AlertReceived(
            Alert::BadCertificate
            | Alert::CertificateRequired
            | Alert::CertificateUnknown
            | Alert::UnknownCA,
        ) => "the broker requires a client certificate that it trusts: see ssl.keystore.location"
            .to_owned(),
        Error::AlertReceived(Alert::CertificateExpired) => {
            "the client certificate has expired: see ssl.keystore.location".to_owned()
        }
        Error::AlertReceived(Alert::HandshakeFailure) => format!(
            "the broker requires a client certificate, or has no cipher suite with ECDHE, or has an \
             unsupported key: {SUPPORTED_KEYS}"
        ),
        Error::AlertReceived(Alert::ProtocolVersion) => {
            "the broker supports neither TLS 1.2 nor 1.3".to_owned()
        }
        _ => return error,
    };
    io::Error::new(error.kind(), format!("{hint} ({error})"))
}

#[cfg(test)]
mod tests;
