//! Which secrets and CAs the nodes have, and the end of connections whose secret was retired.

use std::future::pending;

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::NodeId;
use vltava_security::issued::IssuedCertificate;

use super::identity::NodeIdentity;
use super::messages::DescribeNode;
use super::request::PeerError;
use super::tls::{NodeTls, Presented};
use super::{Expected, Peers};

/// The ids of what a node authenticates with, the newest last. They reveal no key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyIds {
    /// The secrets of the cluster.
    pub secrets: Vec<String>,
    /// The generated CAs that vouch for its certificate.
    pub authorities: Vec<String>,
}

/// The members of a cluster, each with its last report, if there is one.
pub type MemberKeys = Vec<(i32, Option<KeyIds>)>;

impl Peers {
    /// What this node authenticates with.
    pub fn own_keys(&self, issued: Option<&IssuedCertificate>) -> KeyIds {
        KeyIds {
            secrets: self.tls.as_ref().map_or_default(NodeTls::secret_ids),
            authorities: issued.map_or_default(IssuedCertificate::authorities),
        }
    }

    /// Why the secrets in use are not those of `cluster.secret.file`.
    pub fn secret_problem(&self) -> Option<String> {
        self.tls.as_ref()?.problem()
    }

    /// Notes what another node has reported.
    pub fn note_keys(&self, node: NodeId, keys: KeyIds) {
        if let Some(peer) = self.nodes.read().get(&node) {
            *peer.keys.lock() = Some(keys);
        }
    }

    /// What another node has last reported to this process.
    pub fn keys_of(&self, node: NodeId) -> Option<KeyIds> {
        self.nodes.read().get(&node)?.keys.lock().clone()
    }

    /// Completes when the node that has connected has no secret in common with this one any more.
    ///
    /// A link is older than the secrets that its node has got since. Closing it would look like a failure of
    /// that node, and move its leaders. So a new handshake decides.
    pub(super) async fn revoked(&self, from: &NodeIdentity, presented: Option<Presented>) {
        let Some(mut presented) = presented else { return pending().await };
        let node = from.node_id();
        loop {
            presented.outdated().await;
            // Boxed, because every connection has this future, and almost none gets here.
            if !self.is_member(from) || Box::pin(self.handshake(node)).await.is_err() {
                tracing::warn!(%node, "closing a connection that was made with a retired secret");
                return;
            }
        }
    }

    /// Sends a request to a node on a new connection. An open one may have been made with a retired secret.
    async fn handshake(&self, node: NodeId) -> Result<(), PeerError> {
        self.ask_expected(&self.address_of(node)?, Expected::Node(node), &DescribeNode)
            .await
            .map(drop)
    }
}
