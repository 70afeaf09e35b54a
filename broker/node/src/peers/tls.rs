//! Mutual TLS between nodes, based on a secret that all nodes of a cluster share.
//!
//! The private key of a certificate authority is derived from each secret. A node signs its own certificate
//! with an intermediate key, and that key with each of its CAs. So two nodes can connect exactly if
//! they have a secret in common, and nobody else can: certificates of clients have another CA.
//!
//! The file with the secrets is read again when it changes. No resumed session outlasts that.
//!
//! A secret can be added to a running cluster without downtime. First, restart each node with the secret
//! and `cluster.tls.optional=true`: it then uses TLS with nodes that support it, and plain TCP with the
//! others. Then restart each node without that key.

use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use vltava_base::supervisor::{Supervisor, blocking};
use vltava_client::net::TcpStream;
use vltava_client::security::provider;
use vltava_client::stream::Stream;
use vltava_security::secrets::{self, ClusterSecret, SECRETS_MAX, SecretError};

use super::directory_key::{DirectoryKey, KnownKeys, Proof, Side};

/// How often to check whether the secrets have changed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Distinguishes the CA's key from other keys that are derived from a secret.
const AUTHORITY: &[u8] = b"vltava node authority 1";
/// The name in the certificate of every node. The certificate only proves that the peer is a node; its
/// [`DirectoryKey`] proves which one.
const NODE_NAME: &str = "node.vltava";
/// The PKCS #8 encoding of an Ed25519 key, up to its 32 bytes (RFC 8410).
const ED25519_PKCS8: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
/// The first byte of a TLS connection: the content type of a handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// Why TLS between nodes cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum NodeTlsError {
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error("cannot create a certificate for this node: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("cannot set up TLS between nodes: {0}")]
    Tls(#[from] rustls::Error),
}

/// The TLS settings for connections in both directions.
#[derive(Clone)]
pub struct NodeTls {
    file: Arc<SecretFile>,
    /// Whether to accept nodes that do not use TLS yet.
    is_optional: bool,
    key: Arc<DirectoryKey>,
    pub(super) known_keys: Arc<KnownKeys>,
}

/// `cluster.secret.file`, and what was made from it.
struct SecretFile {
    path: PathBuf,
    credentials: watch::Sender<Arc<Credentials>>,
    /// Why the credentials differ from the file.
    problem: Mutex<Option<String>>,
}

/// Everything that is derived from a list of secrets.
struct Credentials {
    /// The secrets of the file.
    listed: Vec<ClusterSecret>,
    /// Secrets that stay in use although the file has lost them: see [`SecretFile::reload`].
    kept: Vec<ClusterSecret>,
    connector: TlsConnector,
    acceptor: TlsAcceptor,
    verifier: Arc<dyn ClientCertVerifier>,
}

/// The certificates with which another node has connected.
pub(super) struct Presented {
    chain: Vec<CertificateDer<'static>>,
    credentials: watch::Receiver<Arc<Credentials>>,
}

impl fmt::Debug for NodeTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeTls").field("is_optional", &self.is_optional).finish_non_exhaustive()
    }
}

impl NodeTls {
    /// Reads the secrets in a file.
    pub fn open(path: PathBuf, is_optional: bool, key: DirectoryKey) -> Result<Self, NodeTlsError> {
        let credentials = watch::Sender::new(Credentials::new(secrets::read(&path)?, Vec::new())?);
        let file = Arc::new(SecretFile { path, credentials, problem: Mutex::default() });
        Ok(Self { file, is_optional, key: Arc::new(key), known_keys: Arc::default() })
    }

    /// Starts the service that checks the file for changes.
    pub(super) fn watch(&self, supervisor: &Supervisor) {
        supervisor.every("reload cluster.secret.file", POLL_INTERVAL, &self.file, |file| {
            blocking(move || file.refresh())
        });
    }

    /// The ids of the secrets in use, the newest last.
    pub(super) fn secret_ids(&self) -> Vec<String> {
        self.file.credentials.borrow().ids()
    }

    /// Why the secrets in use are not those of the file.
    pub(super) fn problem(&self) -> Option<String> {
        self.file.problem.lock().clone()
    }

    /// The public key of this node's data directory.
    pub fn public_key(&self) -> String {
        self.key.public()
    }

    /// Proves to the other side of a connection which node this is, if the connection uses TLS.
    pub(super) fn prove(&self, stream: &Stream, side: Side) -> Option<Proof> {
        self.key.prove(stream, side)
    }

    /// Whether this node may connect without TLS to nodes that do not support it yet.
    pub(super) fn is_optional(&self) -> bool {
        self.is_optional
    }

    /// Performs the TLS handshake with a node that this one has connected to. Both sides
    /// authenticate each other.
    pub(super) async fn connect(&self, stream: TcpStream) -> io::Result<Stream> {
        let name = ServerName::try_from(NODE_NAME).expect("it is a name");
        let connector = self.file.credentials.borrow().connector.clone();
        let stream = connector.connect(name, stream).await.map_err(|error| {
            let cause = error.get_ref().and_then(|it| it.downcast_ref::<rustls::Error>());
            match cause {
                Some(rustls::Error::InvalidCertificate(_)) => {
                    io::Error::other("that node has none of the secrets in cluster.secret.file")
                }
                _ => error,
            }
        })?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }
}

impl SecretFile {
    /// Reads the file again, and reports a new problem.
    fn refresh(&self) {
        let problem = self.reload().unwrap_or_else(|error| {
            Some(format!(
                "cannot use cluster.secret.file: {error}; the previous secrets stay in use"
            ))
        });
        let mut known = self.problem.lock();
        if let Some(problem) = problem.as_ref().filter(|_| problem != *known) {
            tracing::warn!(problem, "the secrets in use differ from cluster.secret.file");
        }
        *known = problem;
    }

    /// Returns a problem if secrets stay in use that the file does not have.
    ///
    /// A file that was replaced in one step would cut this node off from all that do not have it yet. So the
    /// previous secrets stay in use beside it, until it changes again or the node restarts.
    fn reload(&self) -> Result<Option<String>, NodeTlsError> {
        let listed = secrets::read(&self.path)?;
        let current = self.credentials.borrow().clone();
        let mut kept = current.kept.clone();
        if listed != current.listed {
            let before = [&current.kept[..], &current.listed].concat();
            let is_replaced = !listed.iter().any(|secret| before.contains(secret));
            kept = if is_replaced { before } else { Vec::new() };
            kept.truncate(SECRETS_MAX);
            let new = Credentials::new(listed, kept.clone())?;
            tracing::info!(ids = new.ids().join(", "), "reloaded the secrets of the cluster");
            self.credentials.send_replace(new);
        }
        Ok((!kept.is_empty()).then(|| {
            format!(
                "cluster.secret.file was replaced in one step, so this node still accepts the previous \
                 secret ({}): restart it once all nodes have the new file",
                secrets::ids(&kept).join(", ")
            )
        }))
    }
}

impl Credentials {
    fn new(
        listed: Vec<ClusterSecret>,
        kept: Vec<ClusterSecret>,
    ) -> Result<Arc<Self>, NodeTlsError> {
        let intermediate_key = KeyPair::generate()?;
        let intermediate = authority_params("Vltava node", 0);
        let tls_key = KeyPair::generate()?;
        let mut params = CertificateParams::new(vec![NODE_NAME.to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, NODE_NAME);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let issuer = Issuer::from_params(&intermediate, &intermediate_key);
        let mut chain = vec![params.signed_by(&tls_key, &issuer)?.der().clone()];
        let tls_key = || PrivatePkcs8KeyDer::from(tls_key.serialize_der()).into();

        let mut roots = RootCertStore::empty();
        for secret in kept.iter().chain(&listed) {
            let key = KeyPair::try_from([&ED25519_PKCS8[..], &secret.derive(AUTHORITY)].concat())?;
            let authority = authority_params(&format!("Vltava nodes {}", secret.id()), 1);
            roots.add(authority.self_signed(&key)?.der().clone())?;
            let issuer = Issuer::new(authority, key);
            chain.push(intermediate.signed_by(&intermediate_key, &issuer)?.der().clone());
        }
        let roots = Arc::new(roots);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
        let verifier =
            verifier.build().map_err(|error| rustls::Error::General(error.to_string()))?;
        let server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(chain.clone(), tls_key())?;
        let client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, tls_key())?;
        let (connector, acceptor) = (Arc::new(client).into(), Arc::new(server).into());
        Ok(Arc::new(Self { listed, kept, connector, acceptor, verifier }))
    }

    fn ids(&self) -> Vec<String> {
        self.kept.iter().chain(&self.listed).map(ClusterSecret::id).collect()
    }
}

fn authority_params(name: &str, levels_below: u8) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(levels_below));
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

impl Presented {
    /// Waits for a change of the secrets after which these certificates would be rejected.
    pub(super) async fn outdated(&mut self) {
        while self.credentials.changed().await.is_ok() {
            let verifier = self.credentials.borrow_and_update().verifier.clone();
            let Some((own, others)) = self.chain.split_first() else { return };
            if verifier.verify_client_cert(own, others, UnixTime::now()).is_err() {
                return;
            }
        }
        pending::<()>().await;
    }
}

/// Performs the TLS handshake on an accepted connection. Without a secret, the connection stays plain TCP.
pub(super) async fn accept(
    stream: TcpStream,
    tls: Option<&NodeTls>,
) -> io::Result<(Stream, Option<Presented>)> {
    let Some(tls) = tls else { return Ok((Stream::Plain(stream), None)) };
    let mut first = [0];
    if tls.is_optional && (stream.peek(&mut first).await? == 0 || first[0] != TLS_HANDSHAKE) {
        return Ok((Stream::Plain(stream), None));
    }
    // Before the handshake, so that no change is missed.
    let credentials = tls.file.credentials.subscribe();
    let acceptor = credentials.borrow().acceptor.clone();
    let stream = acceptor.accept(stream).await?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    Ok((Stream::Tls(Box::new(stream.into())), Some(Presented { chain, credentials })))
}

#[cfg(test)]
pub(super) mod tests;
