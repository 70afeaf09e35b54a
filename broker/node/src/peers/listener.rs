//! Accepts the connections of other nodes, checks their identity, and passes requests and
//! messages to a [`PeerService`].

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use vltava_base::limits::connections::{ActiveRequest, ConnectionLimit, Slot, SlotGuard};
use vltava_base::limits::request_memory::RequestMemory;
use vltava_base::resources::{FixedPool, Use};
use vltava_base::tasks::{self, Task};
use vltava_base::telemetry::failures::Failures;
use vltava_client::net::{TcpListener, TcpStream};
use vltava_client::stream::Stream;
use vltava_metadata::security;
use vltava_protocol::ids::NodeId;
use vltava_replication::codec::{EpochFilter, FRAME_VERSION, PeerFrame, decode};
use vltava_replication::replica::message::PeerMessage;

use super::appends::{self, Append, Appending, BatchRejection};
use super::directory_key::{Side, proven_key};
use super::hello::{
    ALREADY_RUNNING, HELLO_MAX, HandshakeRejection, Hello, HelloResponse, NO_CLUSTER_YET, Purpose,
};
use super::identity::NodeIdentity;
use super::intake::{Intake, READ_BYTES};
use super::outbox::Lane;
use super::reads::{self, Opened, Read};
use super::{Peers, hello, tls};
use crate::wakeups;

/// The maximum number of connections that one member may use for requests, and again for backups. It has
/// one more for each lane, one for appends, and one for the reads of records.
pub(super) const REQUESTS_MAX: usize = FixedPool::PeerRequests.limits(1).total;
/// The same for requests that may wait for records, and must not hold up the others.
pub(super) const READS_MAX: usize = FixedPool::PeerReads.limits(1).total;
/// The maximum number of connections from all others, including those that have not identified themselves
/// yet. Half of them may come from one address.
const UNAUTHENTICATED_MAX: usize = 64;
/// How long it may take to receive a request, and to send the response. After that, the caller has timed out.
pub(super) const REQUEST_TIME_MAX: Duration = Duration::from_secs(20);
/// The pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Handles messages and requests from other nodes.
pub trait PeerService: Send + Sync + 'static {
    /// Handles messages for replicas on this node.
    fn on_messages(&self, from: NodeId, messages: Vec<PeerMessage>);

    /// Waits until the disk can accept this many more bytes.
    fn wait_for_capacity(&self, bytes: usize) -> impl Future<Output = ()> + Send;

    /// The maximum size of a request to an API, given by its number on the wire.
    fn request_bytes_max(&self, api: u8) -> usize;

    /// Handles a request. Returns the encoded response.
    fn respond(
        &self,
        from: &NodeIdentity,
        api: u8,
        call: Bytes,
    ) -> impl Future<Output = Vec<u8>> + Send;

    /// Appends a batch to a partition that this node leads.
    fn append(&self, append: Append) -> Result<Appending, BatchRejection>;

    /// The local replica that another node wants to read, for a pipeline or for the client `by`.
    fn open(&self, read: &Read, by: Option<security::Caller>) -> Opened;

    /// Whether the cluster has a member with exactly this identity.
    fn is_member(&self, node: &NodeIdentity) -> impl Future<Output = bool> + Send;

    /// Whether a node runs on the newest copy of its data, as far as its epochs show.
    fn is_newest(&self, node: &NodeIdentity) -> bool;

    fn on_node_gone(&self, node: NodeId);

    /// Called when a node is alive, for the first time or again.
    fn on_node_back(&self, node: NodeId);
}

/// The owner of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Caller {
    /// It has not identified itself, or is not a known member of the cluster.
    Unauthenticated(IpAddr),
    Member(NodeId, Purpose),
}

impl Caller {
    /// The maximum number of its connections.
    fn most(self) -> usize {
        match self {
            Self::Unauthenticated(_) => UNAUTHENTICATED_MAX / 2,
            Self::Member(_, Purpose::Requests | Purpose::Backups) => REQUESTS_MAX,
            Self::Member(_, Purpose::Reads) => READS_MAX,
            // If a node connects again, it has lost the previous connection.
            Self::Member(..) => 1,
        }
    }
}

/// State shared by all connections.
struct Shared<S> {
    connections: ConnectionLimit<Caller>,
    memory: RequestMemory,
    peers: Arc<Peers>,
    service: Arc<S>,
    heard: Mutex<EpochFilter<(NodeId, String)>>,
}

/// Serves the connections of other nodes until the task is dropped.
pub fn start(
    listener: impl Into<TcpListener>,
    peers: Arc<Peers>,
    service: Arc<impl PeerService>,
    failures: Arc<Failures>,
) -> Task {
    let listener = listener.into();
    let memory = RequestMemory::of(peers.resources.read().pool(Use::PeerRequests));
    let watchdog = peers.watchdog("serve other nodes");
    let shared = Arc::new(Shared {
        connections: ConnectionLimit::default(),
        memory,
        peers,
        service,
        heard: Mutex::default(),
    });
    let task = tasks::spawn(async move {
        // All connections end with this task.
        let mut connections = tokio::task::JoinSet::new();
        loop {
            while connections.try_join_next().is_some() {}
            match listener.accept().await {
                Ok((stream, from)) => {
                    let shared = shared.clone();
                    let watchdog = watchdog.clone();
                    connections.spawn(async move {
                        let served = watchdog.catch(serve(&shared, stream, from.ip())).await;
                        if let Some(Err(error)) = served {
                            log_end(from, &error);
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a node's connection");
                    failures.note("accept connections of nodes", ACCEPT_PAUSE, Instant::now());
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    });
    Task::new(task)
}

fn log_end(from: SocketAddr, error: &io::Error) {
    // The node has another version, or the data is damaged.
    if error.kind() == io::ErrorKind::Other {
        tracing::warn!(%from, %error, "cannot decode a message from a node");
    } else {
        tracing::debug!(%from, %error, "a node's connection closed");
    }
}

impl<S: PeerService> Shared<S> {
    /// Admits a connection, unless its kind has reached its limit and all of them are busy.
    fn admit(&self, caller: Caller) -> io::Result<SlotGuard<Caller>> {
        let is_same: &dyn Fn(&Caller) -> bool = &|other| *other == caller;
        let is_unauthenticated: &dyn Fn(&Caller) -> bool =
            &|other| matches!(other, Caller::Unauthenticated(_));
        let limits = [(is_same, caller.most()), (is_unauthenticated, UNAUTHENTICATED_MAX)];
        let count = if is_unauthenticated(&caller) { 2 } else { 1 };
        let admitted = self.connections.admit(caller, &limits[..count]);
        admitted.ok_or_else(|| io::ErrorKind::ResourceBusy.into())
    }

    /// Returns the reason why the node of a hello is rejected, if there is one.
    async fn reject(&self, hello: &Hello) -> Option<HandshakeRejection> {
        let node = hello.from.node;
        if self.peers.has_its_key(&hello.from) == Some(false) {
            let reason = format!("node {node} does not have the key of its data directory");
            return Some(HandshakeRejection::new(reason));
        }
        // Others may send requests, too: that is how they join.
        if hello.purpose != Purpose::Requests && !self.service.is_member(&hello.from).await {
            return Some(HandshakeRejection::new(format!(
                "node {node} is not a member of the cluster"
            )));
        }
        self.reject_copy(hello)
    }

    /// Returns the reason why a node must not send messages to replicas, if there is one. A node that was
    /// copied with its data is rejected: neither copy knows what the other one has promised.
    fn reject_copy(&self, hello: &Hello) -> Option<HandshakeRejection> {
        if !matches!(hello.purpose, Purpose::Frames(_)) {
            return None;
        }
        let NodeIdentity { node, directory_id, broker_epoch, .. } = &hello.from;
        let id = hello.from.node_id();
        if self.peers.is_taken(&hello.from) {
            return Some(HandshakeRejection::new(format!("{ALREADY_RUNNING} {node}")));
        }
        let is_past = self.heard.lock().is_past(&(id, directory_id.clone()), *broker_epoch);
        if !is_past && self.service.is_newest(&hello.from) {
            return None;
        }
        let reason = format!(
            "node {node} has reported a higher epoch before: unless this handshake was delayed, \
             it runs on an outdated copy of its data"
        );
        Some(HandshakeRejection::of_old_copy(reason))
    }
}

async fn serve(
    shared: &Shared<impl PeerService>,
    stream: TcpStream,
    from: IpAddr,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut intake = Intake::new(shared.memory.clone()).with_timeout(shared.peers.timeout());
    let guard = shared.admit(Caller::Unauthenticated(from))?;
    let handshake = async {
        let (mut stream, presented) = tls::accept(stream, shared.peers.tls.as_ref()).await?;
        let mut hello = hello::receive_hello(&mut stream, &mut intake).await?;
        hello.from.key = proven_key(&stream, Side::Dialer, hello.proof.take());
        io::Result::Ok((stream, presented, hello))
    };
    let handshake = tokio::select! {
        handshake = tokio::time::timeout(HELLO_MAX, handshake) => handshake,
        () = guard.slot().evicted() => return Err(io::ErrorKind::ResourceBusy.into()),
    };
    let (mut stream, presented, hello) =
        handshake.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
    // The dialer has an outdated address. This connection must not replace its link to this node.
    if hello.to.is_some_and(|to| to != shared.peers.own_id()) {
        let node = shared.peers.own();
        let response = HelloResponse::Welcome { node, version: FRAME_VERSION, proof: None };
        return hello::write(&mut stream, &response).await;
    }
    let mut response = hello.validate(&shared.peers.own());
    if let HelloResponse::Welcome { proof, .. } = &mut response {
        *proof = shared.peers.tls.as_ref().and_then(|tls| tls.prove(&stream, Side::Listener));
        response = shared.reject(&hello).await.map_or(response, HelloResponse::Rejected);
    }
    let node = hello.from.node_id();
    let is_welcome = matches!(response, HelloResponse::Welcome { .. });
    // Everything except requests requires a member.
    let is_member = hello.purpose != Purpose::Requests || shared.peers.is_member(&hello.from);
    let guard = if is_welcome && is_member {
        drop(guard);
        shared.admit(Caller::Member(node, hello.purpose))?
    } else {
        guard
    };
    let slot = guard.slot();
    let served = tokio::select! {
        served = serve_connection(shared, stream, intake, &hello, response, slot) => served,
        () = slot.evicted() => Err(io::ErrorKind::ResourceBusy.into()),
        () = shared.peers.revoked(&hello.from, presented) => {
            Err(io::ErrorKind::PermissionDenied.into())
        }
    };
    // If the connection was replaced or rejected, its end does not mean that the node is down.
    let is_last = is_welcome && !guard.is_evicted();
    if is_last && hello.purpose == Purpose::Frames(Lane::Control) && shared.peers.is_gone(node) {
        shared.service.on_node_gone(node);
    }
    served
}

async fn serve_connection(
    shared: &Shared<impl PeerService>,
    mut stream: Stream,
    mut intake: Intake,
    hello: &Hello,
    response: HelloResponse,
    slot: &Arc<Slot<Caller>>,
) -> io::Result<()> {
    hello::write(&mut stream, &response).await?;
    if let HelloResponse::Rejected(HandshakeRejection { reason, .. }) = response {
        if reason == NO_CLUSTER_YET {
            shared.peers.on_cluster_seen();
        } else {
            tracing::warn!(reason, "rejected a connection from a node");
        }
        return Ok(());
    }
    match hello.purpose {
        Purpose::Requests | Purpose::Reads | Purpose::Backups => loop {
            respond(shared, &mut stream, &mut intake, hello, slot).await?;
        },
        Purpose::Appends => {
            appends::receive(stream, intake, |append| shared.service.append(append)).await
        }
        Purpose::PipelineReads => {
            let open = |read: &Read, by| shared.service.open(read, by);
            reads::server::serve(stream, intake, shared.peers.timeout(), open).await
        }
        Purpose::Frames(lane) => {
            shared.peers.add_member(&hello.from);
            receive(shared, stream, intake, hello, lane, slot).await
        }
    }
}

/// Reads one request and responds to it.
async fn respond(
    shared: &Shared<impl PeerService>,
    stream: &mut Stream,
    intake: &mut Intake,
    hello: &Hello,
    slot: &Arc<Slot<Caller>>,
) -> io::Result<()> {
    // The first byte names the API. Until it has arrived, any size is possible.
    let most = |beginning: &[u8]| {
        beginning.first().map_or(usize::MAX, |api| shared.service.request_bytes_max(*api))
    };
    let request = tokio::time::timeout(REQUEST_TIME_MAX, intake.frame(stream, most)).await;
    let mut request = request.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
    if request.is_empty() {
        return Err(io::Error::other("a request without an API number"));
    }
    let api = request.split_to(1)[0];
    let _active = ActiveRequest::begin(slot);
    let response = tokio::select! {
        response = shared.service.respond(&hello.from, api, request) => response,
        // A client that waits for a response sends nothing more, so this is the end of the connection.
        _ = stream.read_u8(), if hello.purpose == Purpose::Reads => {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
    };
    let written = tokio::time::timeout(REQUEST_TIME_MAX, hello::write_bytes(stream, &response));
    written.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Receives the frames of one connection, and passes on their contents.
async fn receive(
    shared: &Shared<impl PeerService>,
    mut stream: Stream,
    mut intake: Intake,
    hello: &Hello,
    lane: Lane,
    slot: &Slot<Caller>,
) -> io::Result<()> {
    let from = (hello.from.node_id(), hello.from.directory_id.clone());
    loop {
        while let Some(frame) = decode(&mut intake.buffer).map_err(io::Error::other)? {
            let PeerFrame { broker_epoch, sent_at, messages, leaders } = frame;
            if broker_epoch != hello.from.broker_epoch
                || !shared.heard.lock().admits(from.clone(), broker_epoch)
            {
                return Err(io::Error::other("a frame from an earlier broker epoch"));
            }
            if shared.peers.heard(from.0, broker_epoch) {
                shared.service.on_node_back(from.0);
            }
            if lane == Lane::Control {
                shared.peers.record_clock(from.0, sent_at);
            }
            for leader in leaders {
                shared.peers.hear_leader_from(from.0, leader);
            }
            if !messages.is_empty() {
                wakeups::coalesce(|| shared.service.on_messages(from.0, messages));
            }
        }
        if lane != Lane::Control {
            // Backpressure: do not read more than the disk can keep up with.
            shared.service.wait_for_capacity(READ_BYTES).await;
        }
        if intake.read(&mut stream).await? == 0 {
            return Ok(());
        }
        slot.touch();
    }
}
