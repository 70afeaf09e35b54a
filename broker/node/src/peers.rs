//! The connections to the other nodes, for replication and for requests.
//!
//! ```text
//! Partition ─ message ─> Outbox ──> link ══ TCP ══> listener ──> PeerService ──> Partition::step
//! console, HTTP, … ─ Peers::ask ────────── TCP ══> listener ──> PeerService ──> peer_handlers
//! ```
//!
//! Each node connects to every other one, once per [`Lane`], and these links carry frames in one direction
//! only. So votes never wait behind data, and two nodes never have to agree on which of two connections to
//! keep. If its queue is full or there is no connection, a message is dropped: replication repeats it. With a
//! secret, all connections use mutual TLS ([`tls`]).
//!
//! **Invariant:** a message meant for one broker epoch of a node never reaches its next one. An outbox is
//! empty when its connection begins.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::watch;
use vltava_base::clock::Clock;
use vltava_base::resources::{Pool, Resources, Use};
use vltava_base::supervisor::{Supervisor, Watchdog};
use vltava_base::tasks::{self, Task};
use vltava_client::stream::Stream;
use vltava_metadata::ClusterVersion;
use vltava_port::crash_notes::CrashNotes;
use vltava_protocol::format::Since;
use vltava_protocol::ids::{NodeId, PartitionIndex, Timestamp, TopicId};
use vltava_replication::leaders::{Leader, LeaderTable, NOBODY};
use vltava_replication::replica::message::PeerMessage;
use vltava_storage::ids::ReplicaId;
use vltava_storage::node::MetadataReplica;

use self::addresses::AddressHistory;
use self::appends::Appends;
use self::disk_stall::DiskStall;
use self::events::Events;
use self::hello::{ALREADY_RUNNING, HandshakeRejection, Hello, NO_CLUSTER_YET, Purpose};
use self::identity::NodeIdentity;
use self::keys::KeyIds;
use self::liveness::{Heard, Pauses};
use self::messages::{Heartbeat, HeartbeatResponse};
use self::outbox::{Lane, Outbox, Urgency};
use self::reads::Reads;
use self::request::pool::ConnectionPool;
use self::tls::NodeTls;

mod addresses;
pub mod appends;
pub mod clocks;
pub mod directory_key;
pub mod disk_stall;
pub mod events;
mod frame_writer;
pub mod hello;
pub mod identity;
pub mod indirect;
mod intake;
pub mod keys;
mod link;
pub mod listener;
mod liveness;
pub mod membership;
pub mod messages;
pub mod outbox;
pub mod reads;
pub mod request;
pub mod tls;

/// The default of `cluster.node.timeout.ms`. A node sends something every `PING_EVERY`.
const TIMEOUT_MS_DEFAULT: u32 = 1_000;

/// Clients still get the address of a node for this long after its last message, as in Kafka until its
/// session ends (`broker.session.timeout.ms`): librdkafka takes a second longer to find the next leader if
/// the last one is missing from the list.
const LISTED_MAX: Duration = Duration::from_secs(9);

/// This node's connections to the other nodes, and their liveness.
#[derive(Debug)]
pub struct Peers {
    own_id: NodeId,
    own: RwLock<NodeIdentity>,
    nodes: RwLock<BTreeMap<NodeId, Peer>>,
    /// The addresses of `--peers`, which are tried before those in the metadata.
    configured: RwLock<BTreeMap<NodeId, String>>,
    /// The leaders of all partitions.
    pub leaders: LeaderTable,
    /// Records at which pipelines have crashed other nodes. Received before anything else from a node.
    pub crashes: Arc<CrashNotes>,
    events: Events,
    resources: RwLock<Arc<Resources>>,
    appends: Appends,
    reads: Reads,
    /// Nodes whose disks are full or slow, possibly including this one. They should not lead any partition.
    full: RwLock<BTreeSet<NodeId>>,
    /// The maximum rate at which logs are copied to one node with new replicas, in bytes per second.
    chunk_rate: AtomicU64,
    /// Whether this node runs on an older copy of its data, and must not take part any more.
    is_old_copy: watch::Sender<bool>,
    /// Mutual authentication between nodes, if the cluster has a secret.
    tls: Option<NodeTls>,
    clock: Arc<Clock>,
    /// Whether a wrong clock has been logged.
    is_clock_off: AtomicBool,
    /// How long another node may be silent before it counts as failed.
    timeout_ms: AtomicU32,
    pauses: Mutex<Pauses>,
    /// Whether the runtime has run a task since the last check for silence.
    has_run: Arc<AtomicBool>,
    runtime: Handle,
    supervisor: RwLock<Arc<Supervisor>>,
}

/// Another node.
#[derive(Debug)]
struct Peer {
    /// First, so that they are aborted before `address` is closed.
    _links: [Task; 3],
    /// Its address in this node's metadata, if that contains it. Otherwise, other nodes have
    /// confirmed that it is a member, and it stays as long as it is connected.
    named_at: Option<String>,
    /// The [address](addresses) in use.
    address: watch::Sender<String>,
    history: Mutex<AddressHistory>,
    /// Where a link has last reached it.
    reached_at: Mutex<Option<SocketAddr>>,
    /// By lane.
    outboxes: [Arc<Outbox>; 3],
    heard: Mutex<Option<Heard>>,
    /// When the last query through another node was sent, if it has responded.
    relayed_at: Mutex<Option<Instant>>,
    /// The directory id and the broker epoch of the node's last known process.
    process: Mutex<Option<(String, u64)>>,
    /// The reason why it rejects this node, if it does.
    rejection: Mutex<Option<String>>,
    /// Set instead of `rejection` if the reason is its own disk.
    disk_stall: Mutex<Option<DiskStall>>,
    /// How far its clock is ahead of this node's steady one.
    clock_ahead_ms: Mutex<Option<i64>>,
    /// Its last report of its secrets and CAs.
    keys: Mutex<Option<KeyIds>>,
    /// The connections that carry requests, reads, and the requests of backups.
    requests: Arc<ConnectionPool>,
    reads: Arc<ConnectionPool>,
    backups: Arc<ConnectionPool>,
}

/// The node that is expected at an address.
#[derive(Clone, Copy, Debug)]
enum Expected {
    Anybody,
    Node(NodeId),
}

impl Peers {
    /// Starts without any other nodes. To be called on a tokio runtime, where the links will run.
    pub fn new(
        own: NodeIdentity,
        clock: Arc<Clock>,
        crashes: Arc<CrashNotes>,
        tls: Option<NodeTls>,
    ) -> Arc<Self> {
        Arc::new(Self {
            own_id: own.node_id(),
            own: RwLock::new(own),
            nodes: RwLock::default(),
            configured: RwLock::default(),
            leaders: LeaderTable::default(),
            crashes,
            events: Events::default(),
            resources: RwLock::default(),
            appends: Appends::default(),
            reads: Reads::default(),
            full: RwLock::default(),
            chunk_rate: AtomicU64::new(u64::MAX),
            is_old_copy: watch::Sender::new(false),
            tls,
            clock,
            is_clock_off: AtomicBool::new(false),
            timeout_ms: AtomicU32::new(TIMEOUT_MS_DEFAULT),
            pauses: Mutex::default(),
            has_run: Arc::new(AtomicBool::new(true)),
            runtime: Handle::current(),
            supervisor: RwLock::default(),
        })
    }

    /// The identity that this node sends to others.
    pub fn own(&self) -> NodeIdentity {
        self.own.read().clone()
    }

    pub fn own_id(&self) -> NodeId {
        self.own_id
    }

    /// Makes the connections use the node's memory. To be called before any of them is opened.
    pub fn set_resources(&self, resources: Arc<Resources>) {
        *self.resources.write() = resources;
    }

    /// The memory for the records that are read from the disk for the followers on `node`.
    pub(crate) fn catch_up_memory(&self, node: NodeId) -> Pool {
        self.resources.read().pool(Use::CatchUp).of(Some(&node.to_string()))
    }

    /// Sets the node's supervisor, which from now on reloads the secrets. To be called once, before any
    /// connection or replica is opened.
    pub fn set_supervisor(&self, supervisor: Arc<Supervisor>) {
        if let Some(tls) = &self.tls {
            tls.watch(&supervisor);
        }
        *self.supervisor.write() = supervisor;
    }

    /// See [`Supervisor::watch`]. It is for the tasks on [`Self::runtime`].
    pub fn watchdog(&self, work: &'static str) -> Watchdog {
        self.supervisor.read().watch(work)
    }

    /// Sets `cluster.node.timeout.ms`. To be called before any connection or replica is opened.
    pub fn set_timeout_ms(&self, timeout_ms: u32) {
        self.timeout_ms.store(timeout_ms, Ordering::Relaxed);
    }

    /// How long another node may be silent before it counts as failed.
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.load(Ordering::Relaxed).into())
    }

    /// Sets the id of the cluster, once it is known.
    pub fn join_cluster(&self, cluster_id: &str) {
        cluster_id.clone_into(&mut self.own.write().cluster_id);
    }

    /// Sets the address at which others reach this node.
    pub fn listens_at(&self, address: &str) {
        address.clone_into(&mut self.own.write().address);
    }

    /// Handles the connection of a member. If it was restarted, it does not lead anything yet, and its
    /// address may be newer than the metadata. A member that is not in this node's metadata gets links,
    /// too: it may lead group 0, and be the only one that can send the newest metadata.
    fn add_member(self: &Arc<Self>, member: &NodeIdentity) {
        let node = member.node_id();
        if node != self.own_id && !self.nodes.read().contains_key(&node) {
            let mut nodes = self.nodes.write();
            if !*self.is_old_copy.borrow() {
                nodes.entry(node).or_insert_with(|| self.connect(node, &member.address));
            }
        }
        if let Some(tls) = &self.tls {
            tls.known_keys.add_member(member);
        }
        let nodes = self.nodes.read();
        let Some(peer) = nodes.get(&node) else { return };
        self.crashes.hear(node, &member.crashes);
        let mut process = peer.process.lock();
        let before = process.replace(member.process());
        let is_new = before != Some(member.process());
        // Under the lock, or another link of the new process could deliver its announcements first.
        if is_new && before.is_some() {
            self.leaders.depose(node);
        }
        drop(process);
        if is_new || peer.has_reported_other_address(member) {
            peer.on_reported(member);
        }
    }

    /// Limits the rate at which logs are copied to new replicas, per node.
    pub fn throttle_chunks(&self, bytes_per_second: u64) {
        self.chunk_rate.store(bytes_per_second.max(1), Ordering::Relaxed);
    }

    /// The pause after a chunk of this size.
    fn pause_after(&self, bytes: usize) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.chunk_rate.load(Ordering::Relaxed) as f64)
    }

    /// The time of the wall clock.
    pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// The runtime on which this node's tasks run.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Expects the members of the cluster to have these keys.
    pub fn learn_keys(&self, members: &[MetadataReplica]) {
        if let Some(tls) = &self.tls {
            tls.known_keys.learn(members);
        }
    }

    /// Whether a node has the key of its data directory. `None` if the directory is unknown here, or nodes
    /// prove nothing.
    fn has_its_key(&self, node: &NodeIdentity) -> Option<bool> {
        self.tls.as_ref()?.known_keys.check(node)
    }

    /// Checks the identity of the node that has responded.
    fn check(&self, found: &NodeIdentity, expected: Expected) -> io::Result<()> {
        let node = found.node;
        if matches!(expected, Expected::Node(expected) if expected != found.node_id()) {
            return Err(io::Error::other(format!("that address belongs to node {node}")));
        }
        match (expected, self.has_its_key(found)) {
            (_, Some(false)) => Err(io::Error::other(format!(
                "node {node} at that address does not have the key of its data directory"
            ))),
            (Expected::Node(_), None) if found.key.is_some() => Err(io::Error::other(format!(
                "node {node} at that address is not a member of the cluster"
            ))),
            _ => Ok(()),
        }
    }

    /// Connects to the `expected` node at an address. If that name no longer resolves, uses the address of
    /// the node's links: Kubernetes removes the names of an uninstalled release while its nodes still run.
    async fn dial(
        &self,
        address: &str,
        expected: Expected,
        purpose: Purpose,
    ) -> io::Result<Stream> {
        let to = if let Expected::Node(node) = expected { Some(node) } else { None };
        let hello = Hello { to, ..Hello::new(self.own(), purpose) };
        let mut dialed = hello::dial(address, &hello, self.tls.as_ref()).await;
        if dialed.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
            && let Some(reached_at) = self.reached_at(expected)
        {
            dialed = hello::dial(&reached_at.to_string(), &hello, self.tls.as_ref()).await;
        }
        let (stream, found) = dialed?;
        self.check(&found, expected).map(|()| stream)
    }

    fn reached_at(&self, expected: Expected) -> Option<SocketAddr> {
        let Expected::Node(node) = expected else { return None };
        *self.nodes.read().get(&node)?.reached_at.lock()
    }

    /// Sets the addresses of `--peers`. To be called before [`Peers::set_addresses`].
    pub fn configure_addresses(&self, addresses: BTreeMap<NodeId, String>) {
        *self.configured.write() = addresses;
    }

    /// Connects to the nodes at these addresses, and closes the links to all others, except to new members
    /// that are not in the metadata yet.
    ///
    /// A configured address is tried first, so that nodes find each other after all of them have moved. An
    /// address that is in use stays until it fails: a node that catches up also applies outdated ones.
    pub fn set_addresses(self: &Arc<Self>, addresses: &BTreeMap<NodeId, String>) {
        let mut nodes = self.nodes.write();
        if *self.is_old_copy.borrow() {
            return;
        }
        let is_new = |peer: &Peer| {
            peer.named_at.is_none() && peer.heard.lock().is_some_and(|heard| heard.is_alive())
        };
        nodes.retain(|node, peer| addresses.contains_key(node) || is_new(peer));
        let configured = self.configured.read();
        for (node, stored) in addresses.iter().filter(|(node, _)| **node != self.own_id) {
            let address = configured.get(node).unwrap_or(stored);
            let peer = nodes.entry(*node).or_insert_with(|| self.connect(*node, address));
            peer.named_at = Some(stored.clone());
        }
    }

    fn connect(self: &Arc<Self>, node: NodeId, address: &str) -> Peer {
        let sender = watch::Sender::new(address.to_owned());
        let outboxes: [Arc<Outbox>; 3] = std::array::from_fn(|_| Arc::default());
        let link = |lane: Lane| {
            let outbox = outboxes[lane as usize].clone();
            let peers = Arc::downgrade(self);
            tasks::spawn_on(&self.runtime, link::run(peers, node, lane, outbox, sender.subscribe()))
        };
        let links = [Lane::Control, Lane::Data, Lane::Chunks].map(link).map(Task::new);
        Peer {
            _links: links,
            named_at: None,
            history: Mutex::default(),
            address: sender,
            reached_at: Mutex::default(),
            outboxes,
            heard: Mutex::default(),
            relayed_at: Mutex::default(),
            process: Mutex::default(),
            rejection: Mutex::default(),
            disk_stall: Mutex::default(),
            clock_ahead_ms: Mutex::default(),
            keys: Mutex::default(),
            requests: Arc::new(ConnectionPool::new(listener::REQUESTS_MAX)),
            reads: Arc::new(ConnectionPool::new(listener::READS_MAX)),
            backups: Arc::new(ConnectionPool::new(listener::REQUESTS_MAX)),
        }
    }

    /// Handles the result of a handshake. If this node runs on an older copy of its data, it closes all its
    /// links, because nodes that do not know this might trust it.
    fn on_response(&self, node: NodeId, rejection: Option<&HandshakeRejection>) {
        if rejection.is_some_and(|rejection| rejection.is_old_copy) {
            let mut nodes = self.nodes.write();
            if !self.is_old_copy.send_replace(true) {
                tracing::error!(
                    by = %node,
                    "connection rejected: this node runs on an outdated copy of its data"
                );
            }
            nodes.clear();
        } else if let Some(peer) = self.nodes.read().get(&node) {
            *peer.disk_stall.lock() = rejection.and_then(|rejection| rejection.disk_stall.clone());
            let rejection = rejection.filter(|rejection| rejection.disk_stall.is_none());
            *peer.rejection.lock() = rejection.map(|rejection| rejection.reason.clone());
        }
    }

    /// Reports the epoch of this node's directory to the others, its keys, and whether its disk is full or
    /// slow. Returns whether the cluster has replaced this node's `replica` of the metadata.
    pub async fn send_heartbeats(
        &self,
        directory_epoch: u64,
        replica: ReplicaId,
        keys: KeyIds,
        version: ClusterVersion,
    ) -> bool {
        let directory_id = {
            let mut own = self.own.write();
            own.directory_epoch = directory_epoch;
            own.directory_id.clone()
        };
        let is_full = !self.has_space(self.own_id);
        let next_version = Since::new(version, true);
        let heartbeat =
            Heartbeat { directory_id, directory_epoch, replica, is_full, keys, next_version };
        let others: Vec<_> = self.nodes.read().keys().copied().collect();
        for node in others.into_iter().filter(|node| self.is_alive(*node)) {
            match self.ask(node, &heartbeat).await {
                Ok(HeartbeatResponse::OldCopy) => {
                    let reason = "an older copy of the node's data".to_owned();
                    self.on_response(node, Some(&HandshakeRejection::of_old_copy(reason)));
                }
                Ok(HeartbeatResponse::Replaced) => return true,
                _ => {}
            }
        }
        false
    }

    /// Notes whether a node's disk is full or slow.
    pub fn note_space(&self, node: NodeId, is_full: bool) {
        if self.has_space(node) == is_full {
            let mut full = self.full.write();
            let _ = if is_full { full.insert(node) } else { full.remove(&node) };
        }
    }

    /// Whether a node's disk can take records, being neither full nor slow, according to its last report.
    pub fn has_space(&self, node: NodeId) -> bool {
        !self.full.read().contains(&node)
    }

    /// Whether another node that is alive has reported a full or slow disk.
    pub fn is_any_other_full(&self) -> bool {
        let full = self.full.read().clone();
        full.into_iter().any(|node| node != self.own_id && self.is_alive(node))
    }

    /// Completes once this node is known to run on an older copy of its data.
    pub fn is_old_copy(&self) -> impl Future<Output = bool> + Send + use<> {
        let mut is_old_copy = self.is_old_copy.subscribe();
        async move { is_old_copy.wait_for(|is_old_copy| *is_old_copy).await.is_ok() }
    }

    /// Whether this node has left the cluster, because it runs on an older copy of its data.
    pub fn has_left(&self) -> bool {
        *self.is_old_copy.borrow()
    }

    /// Whether another node has rejected this process, because it is in contact with another one that runs as
    /// this node. After a power cut, that may be the previous process.
    pub fn is_duplicate(&self) -> bool {
        self.rejections().iter().any(|reason| reason.contains(ALREADY_RUNNING))
    }

    /// The reasons why other nodes reject this one.
    pub fn rejections(&self) -> Vec<String> {
        if self.has_left() {
            return vec![
                "this is an outdated copy of the node's data: move it aside, and keep it"
                    .to_owned(),
            ];
        }
        let nodes = self.nodes.read();
        let rejection = |(node, peer): (&NodeId, &Peer)| {
            let reason = peer.rejection.lock().clone().filter(|it| it != NO_CLUSTER_YET)?;
            Some(format!("node {node} rejected the connection: {reason}"))
        };
        nodes.iter().filter_map(rejection).collect()
    }

    /// The members at whose address a process with an empty data directory waits for admission.
    pub fn waiting_nodes(&self) -> Vec<NodeId> {
        let is_waiting = |peer: &Peer| peer.rejection.lock().as_deref() == Some(NO_CLUSTER_YET);
        let nodes = self.nodes.read();
        nodes.iter().filter(|(_, peer)| is_waiting(peer)).map(|(node, _)| *node).collect()
    }

    /// Sends a message to a replica on `to`, without waiting. Returns false if the queue is full or there is
    /// no connection.
    pub fn send(&self, to: NodeId, message: PeerMessage, urgency: Urgency) -> bool {
        let nodes = self.nodes.read();
        let Some(peer) = nodes.get(&to) else { return false };
        peer.outboxes[Lane::of(&message.body) as usize].push(message, urgency)
    }

    /// Announces to all nodes that this one leads a partition, or no longer does.
    pub fn announce(&self, leader: &Leader) {
        if self.hear_leader(leader.clone()) {
            for peer in self.nodes.read().values() {
                peer.outboxes[Lane::Control as usize].announce([leader.clone()]);
            }
        }
    }

    /// Announces that this node does not lead a partition any more, if it did. Called when
    /// the node asks for votes.
    pub fn resign(&self, topic: TopicId, partition: PartitionIndex) {
        if let Some(led) = self.leaders.get(topic, partition).filter(|it| it.node == self.own_id) {
            self.announce(&Leader { node: NOBODY, version: led.version + 1, ..led });
        }
    }

    /// Notes a sign of life of another node. Returns whether the node was not alive before.
    fn heard(&self, node: NodeId, broker_epoch: u64) -> bool {
        let now = Heard::new(Instant::now(), broker_epoch, self.timeout());
        self.pauses.lock().begin(now.at);
        let nodes = self.nodes.read();
        nodes.get(&node).is_some_and(|peer| {
            let before = peer.heard.lock().replace(now);
            // It may have restarted during a pause of this node.
            before.is_none_or(|before| !before.is_alive() || before.broker_epoch != broker_epoch)
        })
    }

    fn last_heard(&self, node: NodeId) -> Option<Heard> {
        *self.nodes.read().get(&node)?.heard.lock()
    }

    /// Whether another process is alive as the node of `process`. If both were started from copies of one
    /// directory, they have the same broker epoch, and only their addresses differ.
    fn is_taken(&self, process: &NodeIdentity) -> bool {
        let nodes = self.nodes.read();
        let Some(peer) = nodes.get(&process.node_id()) else { return false };
        let Some(heard) = *peer.heard.lock() else { return false };
        let is_another =
            heard.broker_epoch != process.broker_epoch || peer.has_reported_other_address(process);
        is_another && heard.is_alive() && heard.at.elapsed() < self.timeout()
    }

    /// Whether this node has just been paused for so long that others may have closed their links to it.
    fn was_paused(&self) -> bool {
        self.pauses.lock().was_paused(Instant::now(), self.timeout())
    }

    /// Handles the end of a node's connection. Returns whether the node has just failed: it then counts as
    /// down until it sends something again.
    fn is_gone(&self, node: NodeId) -> bool {
        let was_paused = self.was_paused();
        let mut nodes = self.nodes.write();
        let has_failed = nodes.get(&node).is_some_and(|peer| {
            let mut heard = peer.heard.lock();
            heard.as_mut().is_some_and(|heard| heard.disconnect(was_paused, self.timeout()))
        });
        nodes.retain(|other, peer| *other != node || peer.named_at.is_some());
        has_failed
    }

    /// A lower bound for how long a node has been down: only the time since this node's start counts.
    pub fn gone_for(&self, node: NodeId) -> Duration {
        self.last_heard(node).map_or_else(|| self.clock.uptime(), |heard| heard.at.elapsed())
    }

    /// Whether this node considers another one alive.
    pub fn is_alive(&self, node: NodeId) -> bool {
        node == self.own_id || self.last_heard(node).is_some_and(|heard| heard.is_alive())
    }

    /// Whether all other nodes are alive.
    pub fn are_all_alive(&self) -> bool {
        let is_there = |peer: &Peer| peer.heard.lock().is_some_and(|heard| heard.is_alive());
        self.nodes.read().values().all(is_there)
    }

    /// Whether clients get the address of a node. They still do for a while after it was last alive.
    pub fn is_listed(&self, node: NodeId) -> bool {
        let is_known = || self.last_heard(node).is_some_and(|it| it.at.elapsed() < LISTED_MAX);
        self.is_running(node) || is_known()
    }

    /// Returns the nodes that have fallen silent, each only once, and marks them as down. To be called ten
    /// times a second.
    pub fn take_silent(&self) -> Vec<NodeId> {
        if self.nodes.read().is_empty() {
            *self.pauses.lock() = Pauses::default();
            return Vec::new();
        }
        // The runtime reads the connections. While it is stalled, this node does not listen.
        if !self.has_run.swap(false, Ordering::Relaxed) {
            return Vec::new();
        }
        let has_run = self.has_run.clone();
        drop(tasks::spawn_on(&self.runtime, async move { has_run.store(true, Ordering::Relaxed) }));
        let now = Instant::now();
        let listened = self.pauses.lock().check(now, self.timeout());
        let nodes = self.nodes.read();
        let is_silent = |peer: &Peer| {
            peer.heard.lock().as_mut().is_some_and(|heard| heard.count_silence(listened, now))
        };
        nodes.iter().filter(|(_, peer)| is_silent(peer)).map(|(node, _)| *node).collect()
    }

    /// Whether the sender of a hello is a known member of this node's cluster.
    fn is_member(&self, other: &NodeIdentity) -> bool {
        self.nodes.read().contains_key(&other.node_id())
            && other.cluster_id == self.own.read().cluster_id
            && (other.key.is_none() || self.has_its_key(other) == Some(true))
    }

    /// The address of another node.
    fn address_of(&self, node: NodeId) -> io::Result<String> {
        let address = self.nodes.read().get(&node).map(|peer| peer.address.borrow().clone());
        address.ok_or_else(|| io::Error::other(format!("node {node} is unknown")))
    }
}

#[cfg(test)]
mod tests;
