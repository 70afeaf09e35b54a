//! Mutual TLS between nodes, based on a secret that all nodes of a cluster share.
//!
//! The private key of a certificate authority is derived from the secret. At each start, a node uses it to
//! sign a new certificate for itself. So only nodes with the secret can connect: certificates of clients
//! have another authority.
//!
//! A secret can be added to a running cluster without downtime. First, restart each node with the secret
//! and `cluster.tls.optional=true`: it then uses TLS with nodes that support it, and plain TCP with the
//! others. Then restart each node without that key.

use std::fmt;
use std::io;
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};
use ring::hkdf;
use rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use vltava_client::stream::Stream;

use super::directory_key::{DirectoryKey, KnownKeys, Proof, Side};
use crate::security::tls::provider;

/// The minimum length of the secret.
pub const SECRET_BYTES_MIN: usize = 32;
/// Distinguishes the authority's key from other keys that may be derived from the secret in the future.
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
    #[error(
        "the secret is too short: its length is {0}, and must be at least {SECRET_BYTES_MIN} bytes"
    )]
    Short(usize),
    #[error("cannot create a certificate for this node: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("cannot set up TLS between nodes: {0}")]
    Tls(#[from] rustls::Error),
}

/// The TLS settings for connections in both directions.
#[derive(Clone)]
pub struct NodeTls {
    connector: TlsConnector,
    acceptor: TlsAcceptor,
    /// Whether to accept nodes that do not use TLS yet.
    is_optional: bool,
    key: Arc<DirectoryKey>,
    pub(super) known_keys: Arc<KnownKeys>,
}

impl fmt::Debug for NodeTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeTls").field("is_optional", &self.is_optional).finish_non_exhaustive()
    }
}

impl NodeTls {
    pub fn new(secret: &[u8], is_optional: bool, key: DirectoryKey) -> Result<Self, NodeTlsError> {
        if secret.len() < SECRET_BYTES_MIN {
            return Err(NodeTlsError::Short(secret.len()));
        }
        let authority_key = authority_key(secret)?;
        let mut params = CertificateParams::new(Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.distinguished_name.push(DnType::CommonName, "Vltava nodes");
        let authority = params.self_signed(&authority_key)?;
        let issuer = Issuer::new(params, authority_key);

        let tls_key = KeyPair::generate()?;
        let mut params = CertificateParams::new(vec![NODE_NAME.to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, NODE_NAME);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let chain = vec![params.signed_by(&tls_key, &issuer)?.der().clone()];
        let tls_key = || PrivatePkcs8KeyDer::from(tls_key.serialize_der()).into();

        let mut roots = RootCertStore::empty();
        roots.add(authority.der().clone())?;
        let roots = Arc::new(roots);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
        let verifier =
            verifier.build().map_err(|error| rustls::Error::General(error.to_string()))?;
        let server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), tls_key())?;
        let client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, tls_key())?;
        Ok(Self {
            connector: Arc::new(client).into(),
            acceptor: Arc::new(server).into(),
            is_optional,
            key: Arc::new(key),
            known_keys: Arc::default(),
        })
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
        let stream = self.connector.connect(name, stream).await.map_err(|error| {
            let cause = error.get_ref().and_then(|it| it.downcast_ref::<rustls::Error>());
            match cause {
                Some(rustls::Error::InvalidCertificate(_)) => {
                    io::Error::other("that node has a different cluster.secret.file")
                }
                _ => error,
            }
        })?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }
}

/// Performs the TLS handshake on an accepted connection. Without a secret, the connection stays plain TCP.
pub(super) async fn accept(stream: TcpStream, tls: Option<&NodeTls>) -> io::Result<Stream> {
    let Some(tls) = tls else { return Ok(Stream::Plain(stream)) };
    let mut first = [0];
    if tls.is_optional && (stream.peek(&mut first).await? == 0 || first[0] != TLS_HANDSHAKE) {
        return Ok(Stream::Plain(stream));
    }
    let stream = tls.acceptor.accept(stream).await?;
    Ok(Stream::Tls(Box::new(stream.into())))
}

/// The private key of the certificate authority, which is the same on all nodes.
fn authority_key(secret: &[u8]) -> Result<KeyPair, rcgen::Error> {
    let key = hkdf::Salt::new(hkdf::HKDF_SHA256, &[]).extract(secret);
    let mut seed = [0; 32];
    let expanded = key.expand(&[AUTHORITY], hkdf::HKDF_SHA256);
    expanded.and_then(|key| key.fill(&mut seed)).expect("32 bytes are not too many");
    KeyPair::try_from([&ED25519_PKCS8[..], &seed].concat())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Whether data gets from a dialer to a listener with these secrets.
    async fn reaches(dialer: Option<NodeTls>, listener: Option<NodeTls>) -> bool {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let accepted = tokio::spawn(async move {
            let (stream, _) = socket.accept().await.unwrap();
            let mut word = [0; 4];
            let mut stream = accept(stream, listener.as_ref()).await?;
            stream.read_exact(&mut word).await?;
            stream.write_all(&word).await?;
            stream.flush().await
        });
        let dialed = async {
            let stream = TcpStream::connect(address).await?;
            let mut stream = match dialer {
                Some(tls) => tls.connect(stream).await?,
                None => Stream::Plain(stream),
            };
            stream.write_all(b"VLTV").await?;
            stream.flush().await?;
            stream.read_u32().await
        };
        let dialed = dialed.await;
        accepted.await.unwrap().is_ok() && dialed.is_ok()
    }

    #[tokio::test]
    async fn handshake_requires_the_same_secret() {
        let directory = tempfile::tempdir().unwrap();
        let key = || DirectoryKey::open(directory.path()).unwrap();
        let tls = |byte, is_optional| Some(NodeTls::new(&[byte; 32], is_optional, key()).unwrap());
        assert!(NodeTls::new(&[1; 31], false, key()).is_err());
        for (dialer, listener, expected) in [
            (None, None, true),
            (tls(1, false), tls(1, false), true),
            (tls(1, false), tls(1, true), true),
            (None, tls(1, true), true),
            (None, tls(1, false), false),
            (tls(2, false), tls(1, false), false),
            (tls(2, false), tls(1, true), false),
            (tls(1, false), None, false),
        ] {
            let shown = format!("{dialer:?} {listener:?}");
            let both = std::time::Duration::from_secs(10);
            let reached = tokio::time::timeout(both, reaches(dialer, listener)).await;
            assert_eq!(reached.unwrap_or(false), expected, "{shown}");
        }
    }
}
