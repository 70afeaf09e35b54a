//! The key of a data directory. All nodes have the cluster's secret, so TLS only proves that the other side
//! is a node. This key proves which one.
//!
//! Each side of a connection signs a value that only the two ends of this TLS session can compute, so the
//! signature is worthless on any other connection. The public key is in the metadata, next to the directory
//! id. A copy of the secret therefore allows joining as a new node, but not impersonating an existing one.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fmt, io};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::RwLock;
use ring::rand::SystemRandom;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use tokio_rustls::TlsStream;
use vltava_client::stream::Stream;
use vltava_security::setup::write_file;
use vltava_storage::node::MetadataReplica;

use super::identity::NodeIdentity;

/// In the data directory: a private key in PKCS #8.
const NAME: &str = "node.key";
/// The label of the signed value (RFC 8446, section 7.5).
const LABEL: &[u8] = b"EXPORTER-Vltava-node-1";

/// The side of a connection that signs. The listener's signature differs from the dialer's.
#[derive(Clone, Copy, Debug)]
pub(super) enum Side {
    Dialer,
    Listener,
}

/// What a node adds to its hello, or to its response.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Proof {
    /// The public key, in base64url.
    key: String,
    /// In base64url.
    signature: String,
}

/// The private key.
pub struct DirectoryKey(Ed25519KeyPair);

impl fmt::Debug for DirectoryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DirectoryKey").field(&self.public()).finish()
    }
}

impl DirectoryKey {
    /// Reads the key of a data directory. A directory without one gets a new key.
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(NAME);
        if !path.exists() {
            let key = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new());
            write_file(&path, 0o600, key.expect("the system has randomness").as_ref())?;
        }
        let key = Ed25519KeyPair::from_pkcs8(&std::fs::read(&path)?);
        key.map(Self).map_err(|error| {
            io::Error::other(format!(
                "{} is damaged ({error}). Do not delete it, because the other nodes would reject a new \
                 key. Restore that file from a backup of this directory. Without one, keep the \
                 directory, and see \"A damaged key\" in docs/operate/troubleshooting.md",
                path.display()
            ))
        })
    }

    /// The public key, as the metadata has it.
    pub fn public(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.0.public_key())
    }

    /// Proves that this node is at one side of a connection. Not possible without TLS.
    pub(super) fn prove(&self, stream: &Stream, side: Side) -> Option<Proof> {
        let signature = self.0.sign(&signed_value(stream, side)?);
        Some(Proof { key: self.public(), signature: URL_SAFE_NO_PAD.encode(signature) })
    }
}

/// The public key that the node on the other `side` of a connection has proven to own; empty if none.
/// Returns `None` if the connection does not use TLS.
pub(super) fn proven_key(stream: &Stream, side: Side, proof: Option<Proof>) -> Option<String> {
    let value = signed_value(stream, side)?;
    let is_valid = |proof: &Proof| {
        let decode = |text: &str| URL_SAFE_NO_PAD.decode(text).unwrap_or_default();
        let key = UnparsedPublicKey::new(&ED25519, decode(&proof.key));
        key.verify(&value, &decode(&proof.signature)).is_ok()
    };
    Some(proof.filter(is_valid).map_or_default(|proof| proof.key))
}

fn signed_value(stream: &Stream, side: Side) -> Option<[u8; 32]> {
    let Stream::Tls(stream) = stream else { return None };
    let context: &[u8] = match side {
        Side::Dialer => b"dialer",
        Side::Listener => b"listener",
    };
    let value = match &**stream {
        TlsStream::Client(it) => {
            it.get_ref().1.export_keying_material([0; 32], LABEL, Some(context))
        }
        TlsStream::Server(it) => {
            it.get_ref().1.export_keying_material([0; 32], LABEL, Some(context))
        }
    };
    Some(value.expect("the handshake is complete"))
}

/// The public keys of all members, by directory id. An empty one is not known yet.
#[derive(Debug, Default)]
pub(super) struct KnownKeys(RwLock<BTreeMap<String, String>>);

impl KnownKeys {
    /// Adds the keys in the metadata.
    pub(super) fn learn(&self, members: &[MetadataReplica]) {
        for member in members {
            self.insert(&member.directory_id, &member.key);
        }
    }

    /// Adds the key of a member that has connected. The metadata here may not have it yet.
    pub(super) fn add_member(&self, member: &NodeIdentity) {
        self.insert(&member.directory_id, member.key.as_deref().unwrap_or_default());
    }

    /// Directory ids are random, so no directory ever has the id of another one. The first key stays.
    fn insert(&self, directory_id: &str, key: &str) {
        let mut keys = self.0.write();
        let known = keys.entry(directory_id.to_owned()).or_default();
        if known.is_empty() {
            key.clone_into(known);
        }
    }

    /// Whether a node has the key of its data directory. `None` if the directory is unknown.
    pub(super) fn check(&self, node: &NodeIdentity) -> Option<bool> {
        self.0.read().get(&node.directory_id).map(|key| node.has_key(key))
    }
}
