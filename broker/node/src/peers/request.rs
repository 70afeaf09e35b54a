//! Sends requests to other nodes, apart from replication. [`super::messages`] defines most of them, and
//! `peer_handlers` in the crate `vltava` has the table of handlers.
//!
//! ```text
//! request    length u32 | api u8 | Call as JSON
//! response   length u32 | Reply as JSON
//! ```
//!
//! An unknown API, variant or field is rejected, in requests and in responses: ignoring it could change the
//! meaning of the rest. Each request contains the original caller, so that all nodes authorize the same
//! principal.
//!
//! Only encoding and decoding are generic over the type of the request. Everything else works on raw JSON
//! and is compiled once.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tokio::io::BufReader;
use vltava_client::stream::Stream;
use vltava_metadata::decide::ControlError;
use vltava_metadata::security::Caller;
use vltava_protocol::ErrorCode;
use vltava_protocol::format::{Newer, from_json};
use vltava_protocol::ids::NodeId;

use self::pool::{Connection, Ends};
use super::hello::{self, HELLO_MAX, Purpose};
use super::{Expected, Peers};

pub(super) mod pool;
pub mod relay;

/// The caller of the requests that a node sends on its own behalf.
pub const THIS_NODE: Caller = Caller::system("node");

/// A request to another node. Defined by the module that needs the response.
pub trait PeerRequest: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Its number on the wire, which is also its position in the table of handlers.
    const API: u8;
    /// The connections that the request uses. Requests that wait for an event must not delay the others.
    const PURPOSE: Purpose = Purpose::Requests;
    type Response: Serialize + DeserializeOwned + Send + 'static;

    /// How long the caller waits for the response, including the wait for a free connection.
    fn timeout(&self) -> Duration;
}

/// Implements [`PeerRequest`] for a request with a fixed timeout.
#[macro_export]
macro_rules! peer_request {
    ($api:literal, $request:ident -> $response:ty, $timeout:expr) => {
        impl $crate::peers::request::PeerRequest for $request {
            const API: u8 = $api;
            type Response = $response;

            fn timeout(&self) -> std::time::Duration {
                $timeout
            }
        }
    };
}

/// The envelope of a request.
#[derive(Debug, Serialize, Deserialize)]
pub struct Call {
    /// The original caller.
    #[serde(with = "caller")]
    pub by: Caller,
    pub request: Box<RawValue>,
}

/// The envelope of a response.
pub type Reply = Result<Box<RawValue>, PeerRejection>;

/// Why another node rejects a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}")]
pub struct PeerRejection {
    /// Kafka's error code.
    code: i16,
    /// A readable description.
    pub reason: String,
}

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error(transparent)]
    Rejected(#[from] PeerRejection),
    /// The node could not be reached, or it is unknown whether it has executed the request.
    #[error(transparent)]
    NoResponse(#[from] io::Error),
}

impl PeerError {
    /// Whether the request may have reached the node, which has not responded.
    pub fn is_response_lost(&self) -> bool {
        matches!(self, Self::NoResponse(error) if error.kind() != io::ErrorKind::ConnectionRefused)
    }

    /// The code with which the node has rejected the request. Without a response, this logs the cause, and
    /// returns `no_response`.
    pub(crate) fn code_or(&self, no_response: ErrorCode, api: u8, node: NodeId) -> ErrorCode {
        match self {
            Self::Rejected(rejection) => rejection.code(),
            Self::NoResponse(error) => {
                tracing::debug!(api, %node, %error, "cannot forward request");
                no_response
            }
        }
    }
}

impl PeerRejection {
    pub fn new(code: ErrorCode, reason: impl Into<String>) -> Self {
        Self { code: code.code(), reason: reason.into() }
    }

    pub fn code(&self) -> ErrorCode {
        ErrorCode::from_code(self.code).unwrap_or(ErrorCode::UnknownServerError)
    }
}

impl From<ErrorCode> for PeerRejection {
    fn from(code: ErrorCode) -> Self {
        Self::new(code, code.name())
    }
}

impl From<ControlError> for PeerRejection {
    fn from(error: ControlError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

impl Peers {
    /// Sends a request to another node, on behalf of this one.
    pub async fn ask<R: PeerRequest>(
        &self,
        node: NodeId,
        request: &R,
    ) -> Result<R::Response, PeerError> {
        decode(self.send_request(Destination::Node(node), Encoded::new(THIS_NODE, request)?).await)
    }

    /// Sends a request to another node, which authorizes it for `by`. The number of connections to each
    /// node is limited; further requests wait.
    pub async fn ask_as<R: PeerRequest>(
        &self,
        by: Caller,
        node: NodeId,
        request: &R,
    ) -> Result<R::Response, PeerError> {
        decode(self.send_request(Destination::Node(node), Encoded::new(by, request)?).await)
    }

    /// Sends a request to whichever node listens at an address.
    pub async fn ask_at<R: PeerRequest>(
        &self,
        address: &str,
        request: &R,
    ) -> Result<R::Response, PeerError> {
        self.ask_expected(address, Expected::Anybody, request).await
    }

    /// Sends a request on a connection of its own.
    pub(super) async fn ask_expected<R: PeerRequest>(
        &self,
        address: &str,
        expected: Expected,
        request: &R,
    ) -> Result<R::Response, PeerError> {
        let to = Destination::Address(address, expected);
        decode(self.send_request(to, Encoded::new(THIS_NODE, request)?).await)
    }

    /// Calls `handle` if `node` is this node, and otherwise sends the request there on behalf of `by`.
    ///
    /// Errors: those of the handler, and `COORDINATOR_NOT_AVAILABLE` if the other node does not respond. In
    /// that case it may or may not have executed the request.
    pub async fn handle_or_forward<R, F>(
        &self,
        by: &Caller,
        node: NodeId,
        request: R,
        handle: impl FnOnce(R) -> F,
    ) -> Result<R::Response, ErrorCode>
    where
        R: PeerRequest,
        F: Future<Output = Result<R::Response, ErrorCode>>,
    {
        if node == self.own_id() {
            return handle(request).await;
        }
        let response = self.ask_as(by.clone(), node, &request).await;
        response.map_err(|error| error.code_or(ErrorCode::CoordinatorNotAvailable, R::API, node))
    }

    /// Returns a boxed future, because an `async fn` would be compiled into every crate that awaits it.
    fn send_request<'a>(&'a self, to: Destination<'a>, request: Encoded) -> Sending<'a> {
        Box::pin(async move {
            let reply = tokio::time::timeout(request.timeout, self.exchange(to, &request)).await;
            let reply = reply.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
            Ok(reply?)
        })
    }

    async fn exchange(&self, to: Destination<'_>, request: &Encoded) -> io::Result<Reply> {
        match to {
            Destination::Address(address, expected) => {
                request.send(&mut self.dial(address, expected, request.purpose).await?).await
            }
            Destination::Node(node) => self.exchange_with_node(node, request).await,
        }
    }

    async fn exchange_with_node(&self, node: NodeId, request: &Encoded) -> io::Result<Reply> {
        let pool = self.nodes.read().get(&node).map(|peer| match request.purpose {
            Purpose::Reads => peer.reads.clone(),
            Purpose::Backups => peer.backups.clone(),
            _ => peer.requests.clone(),
        });
        let pool = pool.ok_or_else(|| io::Error::other(format!("node {node} is unknown")))?;
        let _permit = pool.permit(&request.call.by.principal).await;
        // A handshake shows within seconds whether a node is reachable, and an old connection does not.
        if !self.is_alive(node) {
            pool.clear();
        }
        let process = self.nodes.read().get(&node).and_then(|peer| peer.process.lock().clone());
        let ends = Ends { own: self.own(), address: self.address_of(node)?, process };
        let (reply, connection) = if let Some(mut connection) = pool.take(&ends) {
            let reply = tokio::select! {
                reply = request.send(&mut connection.stream) => reply?,
                () = self.failure_of(node) => return Err(io::ErrorKind::TimedOut.into()),
            };
            (reply, connection)
        } else {
            let mut stream =
                self.dial(&ends.address, Expected::Node(node), request.purpose).await?;
            (request.send(&mut stream).await?, Connection::new(stream, ends))
        };
        pool.put(connection);
        Ok(reply)
    }

    /// Returns once a node is down, and a handshake with it would have timed out.
    async fn failure_of(&self, node: NodeId) {
        tokio::time::sleep(HELLO_MAX).await;
        while self.is_alive(node) {
            tokio::time::sleep(self.timeout()).await;
        }
    }
}

type Sending<'a> = Pin<Box<dyn Future<Output = Result<Box<RawValue>, PeerError>> + Send + 'a>>;

#[derive(Clone, Copy)]
enum Destination<'a> {
    Node(NodeId),
    Address(&'a str, Expected),
}

/// A request of any type, ready to be sent.
struct Encoded {
    api: u8,
    purpose: Purpose,
    timeout: Duration,
    call: Call,
}

impl Encoded {
    fn new<R: PeerRequest>(by: Caller, request: &R) -> io::Result<Self> {
        let call = Call { by, request: to_raw_value(request)? };
        Ok(Self { api: R::API, purpose: R::PURPOSE, timeout: request.timeout(), call })
    }

    async fn send(&self, stream: &mut Stream) -> io::Result<Reply> {
        let mut frame = vec![self.api];
        serde_json::to_writer(&mut frame, &self.call)?;
        hello::write_bytes(stream, &frame).await?;
        // A small response takes one system call. Nothing follows it, so the buffer ends up empty.
        hello::read(&mut BufReader::new(stream)).await
    }
}

fn decode<T: DeserializeOwned>(response: Result<Box<RawValue>, PeerError>) -> Result<T, PeerError> {
    Ok(from_json(response?.get().as_bytes())
        .map_err(|it| io::Error::from(newer("response", &it)))?)
}

/// Logs that a request or a response cannot be decoded. Many callers would only retry.
pub fn newer(what: &str, error: &serde_json::Error) -> Newer {
    let newer = Newer::new(format!("a {what} ({error})"));
    tracing::warn!(error = %newer, "cannot decode a message from a node");
    newer
}

/// The original caller of a request. A member of the cluster may send requests on behalf of anyone.
pub(super) mod caller {
    use std::net::IpAddr;

    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use vltava_metadata::security::{Caller, Principal};

    /// The parts of a node that release 1.0 accepts. Others are sent as `node`, with the same permissions.
    const PARTS: [&str; 3] = ["node", "pipelines", "console"];

    /// A caller, with its principal in Kafka's text format.
    #[derive(Serialize, Deserialize)]
    struct Serialized {
        principal: String,
        host: IpAddr,
    }

    pub(crate) fn serialize<S: Serializer>(by: &Caller, to: S) -> Result<S::Ok, S::Error> {
        let principal = match &by.principal {
            Principal::System(part) if !PARTS.contains(part) => {
                super::THIS_NODE.principal.to_string()
            }
            principal => principal.to_string(),
        };
        Serialized { principal, host: by.host }.serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Caller, D::Error> {
        let Serialized { principal: text, host } = Serialized::deserialize(from)?;
        let principal = if text == Principal::Anonymous.to_string() {
            Principal::Anonymous
        } else if let Some(name) = text.strip_prefix("User:") {
            Principal::User(name.into())
        } else {
            let mut parts = PARTS.into_iter().map(Principal::System);
            let part = parts.find(|part| part.to_string() == text);
            part.ok_or_else(|| D::Error::custom(format!("unknown principal {text:?}")))?
        };
        Ok(Caller { principal, host })
    }
}

#[cfg(test)]
mod tests {
    use vltava_metadata::ClusterVersion;
    use vltava_metadata::security::Principal;
    use vltava_protocol::format::Since;
    use vltava_storage::ids::ReplicaId;

    use super::*;
    use crate::peers::keys::KeyIds;
    use crate::peers::messages::Heartbeat;

    #[test]
    fn caller_survives_encoding_and_unknown_principal_is_rejected() {
        let host = "10.0.0.7".parse().unwrap();
        for by in [
            Caller::anonymous(host),
            Caller { principal: Principal::User("ada".into()), host },
            Caller::system("node"),
            Caller::system("pipelines"),
        ] {
            let call =
                serde_json::to_vec(&Call { by: by.clone(), request: to_raw_value(&()).unwrap() })
                    .unwrap();
            assert_eq!(serde_json::from_slice::<Call>(&call).unwrap().by, by);
        }
        let call = Call { by: Caller::system("validation"), request: to_raw_value(&()).unwrap() };
        let call = serde_json::to_vec(&call).unwrap();
        assert_eq!(serde_json::from_slice::<Call>(&call).unwrap().by, THIS_NODE);
        let forged = br#"{"by":{"principal":"System:x","host":"::1"},"request":null}"#;
        assert!(serde_json::from_slice::<Call>(forged).is_err());
    }

    #[test]
    fn envelopes_match_their_samples() {
        let mut samples = vltava_samples::Samples::new("peer-envelopes");
        let host = "10.0.0.7".parse().unwrap();
        let request = || to_raw_value(&()).unwrap();
        let user = Caller { principal: Principal::User("ada".into()), host };
        for by in [Caller::anonymous(host), user, THIS_NODE] {
            samples.text("call", serde_json::to_string(&Call { by, request: request() }).unwrap());
        }
        samples.json::<Reply>("reply");
        samples.json::<hello::Hello>("hello");
        samples.json::<hello::HelloResponse>("answer");
        samples.check();
    }

    #[test]
    fn response_with_an_unknown_field_is_newer() {
        let response = RawValue::from_string(r#"{"code":1,"reason":"","more":1}"#.into()).unwrap();
        let error = decode::<PeerRejection>(Ok(response)).unwrap_err().to_string();
        assert!(error.contains("`more`") && error.contains("newer version"), "{error}");
    }

    #[test]
    fn field_of_the_next_version_is_rejected() {
        let heartbeat = |version| Heartbeat {
            directory_id: "d".to_owned(),
            directory_epoch: 1,
            replica: ReplicaId(1),
            is_full: false,
            keys: KeyIds::default(),
            next_version: Since::new(version, true),
        };
        let is_read =
            |version| decode::<Heartbeat>(Ok(to_raw_value(&heartbeat(version)).unwrap())).is_ok();
        assert!(is_read(ClusterVersion::FIRST) && !is_read(ClusterVersion::NEXT));
    }
}
