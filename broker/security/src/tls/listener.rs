//! The TLS handshake of a listener, and the login by certificate.
//!
//! A client gets the same alert for every certificate that is rejected; the reason is for the log. Sessions
//! of listeners that ask for certificates are never resumed, because a resumed session is not verified again.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, ServerConfig,
    SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use vltava_base::clock::Clock;
use vltava_client::security::certificate::{self, Certificate};
use vltava_protocol::ids::Timestamp;

use super::keystore::{Keystore, SUPPORTED_KEYS};
use super::mapping::MappingRules;
use super::provider;
use super::subject::distinguished_name;
use super::summary::{client_of, expiry};
use super::truststore::Truststore;
use super::watched::Watched;
use crate::logged_in::{LoggedIn, Proof};

/// How often a connection compares the time with the expiry of its certificate: the clock may jump.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// What a listener needs for its handshakes.
#[derive(Debug)]
pub struct ListenerTls {
    keystore: Arc<Watched<Keystore>>,
    clients: Option<Arc<Clients>>,
    /// The configuration, and the truststore that it has.
    config: Mutex<(Arc<ServerConfig>, Option<Arc<Truststore>>)>,
}

/// Which certificates a listener accepts.
#[derive(Debug)]
pub(super) struct Clients {
    pub(super) truststore: Arc<Watched<Truststore>>,
    pub(super) is_required: bool,
    /// None if a certificate does not name the user.
    pub(super) rules: Option<MappingRules>,
    pub(super) clock: Arc<Clock>,
}

/// The verified certificate of a connection.
#[derive(Debug)]
pub struct ClientCertificate {
    /// None on a listener with SASL.
    pub login: Option<LoggedIn>,
    /// Not empty.
    chain: Vec<CertificateDer<'static>>,
    clients: Arc<Clients>,
    /// With what it was verified, and a time before that.
    verified: (Arc<Truststore>, Timestamp),
}

#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The client's certificate is missing or not accepted. Contains the reason.
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    Failed(io::Error),
}

#[derive(Debug)]
struct Verifier {
    clients: Arc<Clients>,
    truststore: Arc<Truststore>,
}

impl ListenerTls {
    pub(super) fn new(keystore: Arc<Watched<Keystore>>, clients: Option<Clients>) -> Arc<Self> {
        let clients = clients.map(Arc::new);
        let config = Mutex::new(config(&keystore, clients.as_ref()));
        Arc::new(Self { keystore, clients, config })
    }

    /// Performs the handshake. The caller limits its time, and closes the connection when the certificate
    /// [has ended](certificate_ended).
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
    ) -> Result<(TlsStream<S>, Option<ClientCertificate>), HandshakeError> {
        let (config, truststore) = self.config();
        let start = self.clients.as_ref().map(|clients| (clients, clients.clock.now()));
        let stream = TlsAcceptor::from(config).accept(socket).await.map_err(classify)?;
        let (Some((clients, start)), Some(truststore), Some(chain @ [own, ..])) =
            (start, truststore, stream.get_ref().1.peer_certificates())
        else {
            return Ok((stream, None));
        };
        let login = clients.login(&Certificate::parse(own).expect("it was verified"));
        let certificate = ClientCertificate {
            login: login.map_err(HandshakeError::Rejected)?,
            chain: chain.to_vec(),
            clients: clients.clone(),
            verified: (truststore, start),
        };
        Ok((stream, Some(certificate)))
    }

    fn config(&self) -> (Arc<ServerConfig>, Option<Arc<Truststore>>) {
        let mut current = self.config.lock();
        if let (Some(clients), Some(used)) = (&self.clients, &current.1)
            && !Arc::ptr_eq(used, &clients.truststore.current())
        {
            *current = config(&self.keystore, Some(clients));
        }
        current.clone()
    }
}

impl Clients {
    fn login(&self, certificate: &Certificate<'_>) -> Result<Option<LoggedIn>, String> {
        let Some(rules) = &self.rules else { return Ok(None) };
        let subject = distinguished_name(certificate.subject());
        let subject = subject.ok_or("the subject of the client's certificate is malformed")?;
        let name = rules.apply(&subject, certificate.only_uri().as_deref());
        let client = client_of(certificate);
        let name =
            name.ok_or_else(|| format!("no rule of ssl.principal.mapping.rules matches {client}"))?;
        LoggedIn::external(&name, Proof::Certificate).map(Some).map_err(|error| {
            format!("the certificate of {client} names the user {name:?}: {error}")
        })
    }
}

impl ClientCertificate {
    async fn ended(&self) -> String {
        let Clients { truststore, clock, .. } = &*self.clients;
        let mut changes = truststore.subscribe();
        let mut used = self.verified.0.clone();
        let mut due = self.next_expiry(self.verified.1);
        loop {
            let (current, now) = (changes.borrow_and_update().clone(), clock.now());
            if now >= due || !Arc::ptr_eq(&current, &used) {
                if let Err(reason) = current.verify(&self.chain[0], &self.chain[1..], now) {
                    return reason;
                }
                (used, due) = (current, self.next_expiry(now));
            }
            let left = Duration::from_millis((due.0 - now.0).unsigned_abs());
            // Either way it is time to check. `self` keeps the sender alive.
            let _ = tokio::time::timeout(left.min(EXPIRY_CHECK_INTERVAL), changes.changed()).await;
        }
    }

    /// A certificate of the chain that had expired at `verified` was not needed.
    fn next_expiry(&self, verified: Timestamp) -> Timestamp {
        let all = self.chain.iter().filter_map(|it| Certificate::parse(it));
        let later = all.map(|it| expiry(it.validity())).filter(|expiry| *expiry > verified);
        later.min().unwrap_or(verified)
    }
}

/// Completes when the certificate of a connection would no longer be accepted: it or its chain has expired,
/// or its CA was removed. Returns the reason. Never completes without a certificate. Cancel-safe.
pub async fn certificate_ended(certificate: Option<&ClientCertificate>) -> String {
    match certificate {
        Some(certificate) => certificate.ended().await,
        None => std::future::pending().await,
    }
}

fn config(
    keystore: &Arc<Watched<Keystore>>,
    clients: Option<&Arc<Clients>>,
) -> (Arc<ServerConfig>, Option<Arc<Truststore>>) {
    let mut provider = CryptoProvider::clone(&provider());
    // Some clients may use nothing else. It costs the others nothing.
    provider.kx_groups.push(ring::kx_group::SECP384R1);
    let builder = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions");
    let Some(clients) = clients else {
        return (
            Arc::new(builder.with_no_client_auth().with_cert_resolver(keystore.clone())),
            None,
        );
    };
    let truststore = clients.truststore.current();
    let verifier = Arc::new(Verifier { clients: clients.clone(), truststore: truststore.clone() });
    let mut config =
        builder.with_client_cert_verifier(verifier).with_cert_resolver(keystore.clone());
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    (Arc::new(config), Some(truststore))
}

fn classify(error: io::Error) -> HandshakeError {
    match error.get_ref().and_then(|it| it.downcast_ref::<Error>()) {
        Some(Error::NoCertificatesPresented) => HandshakeError::Rejected(
            "the client has sent no certificate, and the listener requires one (ssl.client.auth). A client \
             may hold one back if its issuer is not in ssl.truststore.location"
                .to_owned(),
        ),
        Some(Error::InvalidCertificate(CertificateError::Other(reason))) => {
            HandshakeError::Rejected(reason.to_string())
        }
        _ => HandshakeError::Failed(error),
    }
}

fn rejection(reason: String) -> Error {
    CertificateError::Other(OtherError(Arc::new(HandshakeError::Rejected(reason)))).into()
}

/// The rejection of a client whose signature of the handshake is not valid.
fn unproven(der: &CertificateDer<'_>) -> Error {
    let subject = Certificate::parse(der).map_or_default(|it| client_of(&it));
    rejection(format!(
        "the client does not have the key of the certificate of {subject}, or that key is not \
         {SUPPORTED_KEYS}"
    ))
}

impl ResolvesServerCert for Watched<Keystore> {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current().certified.clone())
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.clients.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.truststore.hints
    }

    fn verify_client_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.truststore.verify(der, intermediates, self.clients.clock.now());
        // A name that is rejected now ends the handshake with an alert, which clients report.
        verified.and_then(|certificate| self.clients.login(&certificate)).map_err(rejection)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        certificate::verify_tls12_signature(message, der, signature, &self.truststore.algorithms)
            .map_err(|_| unproven(der))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        certificate::verify_tls13_signature(message, der, signature, &self.truststore.algorithms)
            .map_err(|_| unproven(der))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.truststore.algorithms.supported_schemes()
    }
}
