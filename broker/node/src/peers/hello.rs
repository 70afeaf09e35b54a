//! The handshake between two nodes. Both send their identity, and the listener may reject the other.
//!
//! ```text
//! dialer      "VLTV" | length u32 | Hello as JSON
//! listener    length u32 | HelloResponse as JSON
//! ```
//!
//! Only here are unknown fields ignored, because a dialer may not know the cluster's version yet. So a later
//! release may add a field to offer something, but must not depend on it.

use std::io;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use vltava_client::net::TcpStream;
use vltava_client::stream::{Stream, TLS_ALERT};
use vltava_protocol::ids::NodeId;
use vltava_replication::codec::FRAME_VERSION;

use super::directory_key::{Proof, Side, proven_key};
use super::disk_stall::DiskStall;
use super::identity::{NodeIdentity, is_directory_id};
use super::intake::Intake;
use super::outbox::Lane;
use super::tls::NodeTls;

/// The first bytes of a connection. No Kafka client starts like this.
const MAGIC: [u8; 4] = *b"VLTV";
/// The maximum size of a response: the largest possible batch, in base64.
const RESPONSE_BYTES_MAX: usize = 160 << 20;
const HELLO_BYTES_MAX: usize = 128 << 10;
/// The reason for rejecting frames while a cluster is being founded.
pub(super) const NO_CLUSTER_YET: &str = "one of the two nodes has not joined a cluster yet";
/// The reason for rejecting a second process with the same directory id. The id of the node follows.
pub(super) const ALREADY_RUNNING: &str = "another process is running as node";
/// How long the other side may take to accept a TCP connection.
pub(super) const CONNECT_MAX: Duration = Duration::from_secs(1);
/// How long a node may take to respond to a hello.
pub const HELLO_MAX: Duration = Duration::from_secs(3);

/// What a connection is for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Purpose {
    /// Frames of one lane, from the dialer to the listener.
    Frames(Lane),
    /// Requests, each with a response.
    Requests,
    /// Requests for records, which may wait until there are some.
    Reads,
    /// Batches for partitions that the listener leads.
    Appends,
    /// Reads of partitions that the listener leads: by pipelines and, from cluster version 6 on, by clients.
    PipelineReads,
    /// From cluster version 6 on: the requests of backups, which must not wait for those of clients.
    Backups,
}

/// The dialer's message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hello {
    pub from: NodeIdentity,
    /// The node that the dialer expects; missing if any will do. Another node only reports who it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<NodeId>,
    pub purpose: Purpose,
    /// The oldest and the newest frame version that the dialer can write.
    pub versions: (u8, u8),
    /// Missing on connections without TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proof: Option<Proof>,
}

/// The listener's reply.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum HelloResponse {
    Welcome {
        node: NodeIdentity,
        version: u8,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        proof: Option<Proof>,
    },
    #[serde(rename = "Refused")]
    Rejected(HandshakeRejection),
}

/// Why a node rejects a connection from another one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}")]
pub struct HandshakeRejection {
    pub reason: String,
    /// Whether the rejected node runs on an older copy of its data, and must not take part any more.
    pub is_old_copy: bool,
    /// From cluster version 7 on: the disk that blocks the listener. Nothing is wrong with the dialer then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_stall: Option<DiskStall>,
}

impl HandshakeRejection {
    pub(super) fn new(reason: String) -> Self {
        Self { reason, is_old_copy: false, disk_stall: None }
    }

    pub(super) fn of_old_copy(reason: String) -> Self {
        Self { is_old_copy: true, ..Self::new(reason) }
    }
}

impl Hello {
    pub fn new(from: NodeIdentity, purpose: Purpose) -> Self {
        Self { from, to: None, purpose, versions: (FRAME_VERSION, FRAME_VERSION), proof: None }
    }

    /// Checks a hello on the node `own`. The cluster's members are checked elsewhere.
    pub fn validate(&self, own: &NodeIdentity) -> HelloResponse {
        let NodeIdentity { cluster_id, node, directory_id, .. } = &self.from;
        let is_frames = matches!(self.purpose, Purpose::Frames(_));
        let lacks_cluster_id = cluster_id.is_empty() || own.cluster_id.is_empty();
        let rejected = if !lacks_cluster_id && *cluster_id != own.cluster_id {
            Some(format!(
                "node {node} belongs to cluster {cluster_id}, this one to {}",
                own.cluster_id
            ))
        } else if lacks_cluster_id && is_frames {
            Some(NO_CLUSTER_YET.to_owned())
        } else if *node == own.node && *directory_id != own.directory_id {
            Some(format!("two nodes have the id {node}: each needs a unique id"))
        } else if !is_directory_id(directory_id) {
            Some(format!("node {node} sent no directory id"))
        } else if !(self.versions.0..=self.versions.1).contains(&FRAME_VERSION) {
            Some(format!("node {node} uses an incompatible version of the peer protocol"))
        } else {
            None
        };
        match rejected {
            Some(reason) => HelloResponse::Rejected(HandshakeRejection::new(reason)),
            None => {
                HelloResponse::Welcome { node: own.clone(), version: FRAME_VERSION, proof: None }
            }
        }
    }
}

/// Connects to a node and performs the handshake. Returns the identity of the node. The error is `NotFound`
/// if the name does not resolve.
pub async fn dial(
    address: &str,
    hello: &Hello,
    tls: Option<&NodeTls>,
) -> io::Result<(Stream, NodeIdentity)> {
    let begun = async {
        let mut stream = open(address, tls).await?;
        stream.write_all(&MAGIC).await?;
        let proof = tls.and_then(|tls| tls.prove(&stream, Side::Dialer));
        write(&mut stream, &Hello { proof, ..hello.clone() }).await?;
        match read(&mut stream).await? {
            HelloResponse::Welcome { mut node, proof, .. } => {
                node.key = proven_key(&stream, Side::Listener, proof);
                Ok((stream, node))
            }
            HelloResponse::Rejected(rejection) => Err(io::Error::other(rejection)),
        }
    };
    let begun = tokio::time::timeout(HELLO_MAX, begun).await;
    begun.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Connects, with TLS if this node has a secret.
async fn open(address: &str, tls: Option<&NodeTls>) -> io::Result<Stream> {
    let Some(tls) = tls else { return connect(address).await.map(Stream::Plain) };
    match tls.connect(connect(address).await?).await {
        // The other node has no secret yet.
        Err(_) if tls.is_optional() => connect(address).await.map(Stream::Plain),
        connected => connected,
    }
}

/// Limits the time for each address, because TCP repeats a failed attempt to connect less and less often.
async fn connect(address: &str) -> io::Result<TcpStream> {
    let mut failure = io::ErrorKind::NotFound.into();
    let found = tokio::net::lookup_host(address).await;
    for address in found.map_err(|error| io::Error::new(io::ErrorKind::NotFound, error))? {
        match tokio::time::timeout(CONNECT_MAX, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Ok(Err(error)) => failure = error,
            Err(_) => failure = io::ErrorKind::TimedOut.into(),
        }
    }
    Err(failure)
}

/// Reads the hello of a dialer.
pub(super) async fn receive_hello(
    stream: &mut (impl AsyncRead + Unpin),
    intake: &mut Intake,
) -> io::Result<Hello> {
    let mut magic = [0; MAGIC.len()];
    stream.read_exact(&mut magic).await?;
    if magic != MAGIC {
        return Err(io::Error::other(
            "the peer is not a Vltava node, or it uses cluster.secret.file",
        ));
    }
    intake.text(stream, HELLO_BYTES_MAX).await
}

/// Writes a value as JSON, preceded by its length.
pub async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    value: &impl Serialize,
) -> io::Result<()> {
    write_bytes(stream, &serde_json::to_vec(value)?).await
}

/// Writes bytes, preceded by their length.
pub(super) async fn write_bytes(
    stream: &mut (impl AsyncWrite + Unpin),
    bytes: &[u8],
) -> io::Result<()> {
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), bytes].concat()).await?;
    stream.flush().await
}

/// Reads a response.
pub async fn read<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let length = stream.read_u32().await?;
    if length.to_be_bytes().starts_with(&TLS_ALERT) {
        return Err(io::Error::other("that node requires cluster.secret.file"));
    }
    let length = length as usize;
    if length > RESPONSE_BYTES_MAX {
        return Err(io::Error::other(format!("a response of {length} bytes is too large")));
    }
    // Memory use grows with the data that arrives, not with the announced length.
    let mut text = Vec::new();
    stream.take(length as u64).read_to_end(&mut text).await?;
    Ok(serde_json::from_slice(&text)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(cluster_id: &str, node: i32, directory_id: &str) -> NodeIdentity {
        NodeIdentity {
            cluster_id: cluster_id.to_owned(),
            node,
            directory_id: directory_id.to_owned(),
            broker_epoch: 1,
            directory_epoch: 1,
            address: "h:1".to_owned(),
            crashes: Vec::new(),
            key: None,
        }
    }

    #[test]
    fn foreign_and_duplicate_nodes_are_rejected() {
        let own = node("c", 1, "a");
        let frames = Purpose::Frames(Lane::Data);
        for (from, purpose, expected) in [
            (node("c", 2, "b"), frames, None),
            (node("c", 2, &"b".repeat(23)), frames, Some("no directory id")),
            (node("c", 2, ""), frames, Some("no directory id")),
            (node("d", 2, "b"), Purpose::Requests, Some("cluster d")),
            (node("", 2, "b"), Purpose::Requests, None),
            (node("", 2, "b"), frames, Some("not joined a cluster")),
            (node("c", 1, "b"), Purpose::Requests, Some("two nodes have the id 1")),
        ] {
            let hello = Hello::new(from, purpose);
            match (hello.validate(&own), expected) {
                (HelloResponse::Welcome { node, .. }, None) => assert_eq!(node, own),
                (HelloResponse::Rejected(HandshakeRejection { reason, .. }), Some(expected)) => {
                    assert!(reason.contains(expected), "{reason}");
                }
                (response, _) => panic!("{hello:?}: {response:?}"),
            }
        }
    }
}
