//! Queries a node through a third one, if the link to it is down. So every node can distinguish a cut link
//! from a failed node, and reports the same about the cluster.
//!
//! **Invariant:** only requests that change nothing are relayed, and only once. The receiver takes the
//! relaying node for the sender.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use vltava_metadata::security::Caller;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::NodeId;

use super::{Call, Destination, Encoded, PeerError, PeerRejection, PeerRequest, decode};
use crate::peers::Peers;
use crate::peers::hello::Purpose;

/// How many nodes are asked to relay a request.
const RELAYS_MAX: usize = 3;
/// The time for the additional hop.
const HOP: Duration = Duration::from_secs(1);

/// Asks the receiver to send a request to the node `to`, and to return the response.
#[derive(Debug, Serialize, Deserialize)]
pub struct Relay {
    to: NodeId,
    pub api: u8,
    timeout_ms: u16,
    request: Box<RawValue>,
}

impl PeerRequest for Relay {
    const API: u8 = 29;
    const PURPOSE: Purpose = Purpose::Reads;
    type Response = Box<RawValue>;

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.into()) + HOP
    }
}

impl Peers {
    /// Sends a query to `node` through other nodes, until one of them reaches it.
    pub async fn ask_indirectly<R: PeerRequest>(
        &self,
        by: Caller,
        node: NodeId,
        request: &R,
    ) -> Result<R::Response, PeerError> {
        decode(self.send_indirectly(node, Encoded::new(by, request)?).await)
    }

    async fn send_indirectly(
        &self,
        to: NodeId,
        Encoded { api, timeout, call, .. }: Encoded,
    ) -> Result<Box<RawValue>, PeerError> {
        let timeout_ms = u16::try_from(timeout.as_millis()).unwrap_or(u16::MAX);
        let relay = Relay { to, api, timeout_ms, request: call.request };
        let others: Vec<_> = self.nodes.read().keys().copied().filter(|it| *it != to).collect();
        let mut response = Err(io::Error::from(io::ErrorKind::HostUnreachable).into());
        for other in others.into_iter().filter(|it| self.is_alive(*it)).take(RELAYS_MAX) {
            response = self.ask_as(call.by.clone(), other, &relay).await;
            if response.is_ok() {
                break;
            }
        }
        response
    }

    /// Sends a query for another node. The caller has checked that it may be relayed.
    ///
    /// Errors: `BROKER_NOT_AVAILABLE` if this node does not reach the receiver either.
    pub async fn relay(&self, by: Caller, relay: Relay) -> Result<Box<RawValue>, PeerRejection> {
        let Relay { to, api, timeout_ms, request } = relay;
        if !self.is_alive(to) {
            return Err(ErrorCode::BrokerNotAvailable.into());
        }
        let timeout = Duration::from_millis(timeout_ms.into());
        let request = Encoded { api, purpose: Purpose::Reads, timeout, call: Call { by, request } };
        self.send_request(Destination::Node(to), request).await.map_err(|error| match error {
            PeerError::Rejected(rejection) => rejection,
            PeerError::NoResponse(_) => ErrorCode::BrokerNotAvailable.into(),
        })
    }
}
