//! How a node whose disk blocks its runtime reports that to the others, from cluster version 7 on.
//!
//! They count it as down, and their links keep connecting to it. A thread outside of the runtime accepts
//! these connections, and rejects each with a [`DiskStall`]. So a report lasts until the next attempt.
//!
//! **Invariant:** such a node sends no frame, so it does not count as alive.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;
use vltava_base::limits::request_memory::RequestMemory;
use vltava_client::net::TcpStream;
use vltava_protocol::ids::NodeId;

use super::hello::{self, HELLO_MAX, HandshakeRejection, HelloResponse, Purpose};
use super::intake::Intake;
use super::outbox::Lane;
use super::{Peers, tls};

/// The maximum number of concurrent handshakes. Further connections wait.
const HANDSHAKES_MAX: usize = 64;
/// The pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A disk that has stalled.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskStall {
    /// The data directory.
    pub path: String,
    /// For how long the oldest call has blocked.
    pub blocked_s: u64,
}

impl Peers {
    /// The nodes that have rejected the last connection because their disk blocks them.
    pub fn disk_stalls(&self) -> Vec<(NodeId, DiskStall)> {
        let nodes = self.nodes.read();
        let stalls = nodes.iter().map(|(node, peer)| (*node, peer.disk_stall.lock().clone()));
        stalls.filter_map(|(node, stall)| Some((node, stall?))).collect()
    }

    /// Accepts the connections of other nodes, and closes them. Their control links first get the result of
    /// `stall`, if there is one. It never returns, and needs nothing from the node's runtime.
    pub async fn report_disk_stall(
        self: Arc<Self>,
        listener: TcpListener,
        stall: impl Fn() -> Option<DiskStall>,
    ) {
        let mut handshakes = JoinSet::new();
        loop {
            while handshakes.len() >= HANDSHAKES_MAX {
                handshakes.join_next().await;
            }
            let Ok((stream, from)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let Some(stall) = stall() else { continue };
            let peers = Arc::clone(&self);
            handshakes.spawn(async move {
                if let Ok(Err(error)) = timeout(HELLO_MAX, peers.reject(stream.into(), stall)).await
                {
                    tracing::debug!(%from, %error, "cannot report the stall of the disk");
                }
            });
        }
    }

    async fn reject(&self, stream: TcpStream, stall: DiskStall) -> io::Result<()> {
        let (mut stream, _) = tls::accept(stream, self.tls.as_ref()).await?;
        // Blocked tasks may hold the node's memory, and the size of a hello is limited.
        let mut intake = Intake::new(RequestMemory::new(None));
        let hello = hello::receive_hello(&mut stream, &mut intake).await?;
        let is_own_link = hello.purpose == Purpose::Frames(Lane::Control)
            && hello.to == Some(self.own_id)
            && matches!(hello.validate(&self.own()), HelloResponse::Welcome { .. });
        if !is_own_link {
            return Ok(());
        }
        let reason = "its disk has stalled".to_owned();
        let rejection =
            HandshakeRejection { disk_stall: Some(stall), ..HandshakeRejection::new(reason) };
        hello::write(&mut stream, &HelloResponse::Rejected(rejection)).await
    }
}
