//! Nodes that fall silent, and strangers in numbers.

use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use vltava_replication::codec::FRAME_VERSION;

use super::appends::{Append, Appending, Refused};
use super::directory_key::DirectoryKey;
use super::hello::{Answer, greeted};
use super::intake::Intake;
use super::listener::{PeerListener, PeerService};
use super::request::DiscardMetadata;
use super::*;
use crate::limits::request_memory::RequestMemory;

/// More than a busy machine takes.
const PATIENCE: Duration = Duration::from_mins(1);

fn identity(node: i32) -> NodeIdentity {
    NodeIdentity {
        cluster_id: "c".to_owned(),
        node,
        directory_id: node.to_string(),
        broker_epoch: 1,
        directory_epoch: 1,
        address: String::new(),
        crashes: Vec::new(),
        key: None,
    }
}

async fn greet(listener: &TcpListener) -> (TcpStream, Hello) {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut intake = Intake::new(RequestMemory::new(None));
    let hello = greeted(&mut stream, &mut intake).await.unwrap();
    (stream, hello)
}

async fn welcome(listener: &TcpListener) -> (TcpStream, Purpose) {
    let (mut stream, hello) = greet(listener).await;
    let answer = Answer::Welcome { node: identity(2), version: FRAME_VERSION, proof: None };
    hello::write(&mut stream, &answer).await.unwrap();
    (stream, hello.purpose)
}

/// The connections stay as they are, and nothing comes through any more.
#[tokio::test]
async fn a_node_that_falls_silent_is_dialed_anew() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peers = Peers::new(identity(1), Arc::default(), Arc::default(), None);
    let address = listener.local_addr().unwrap().to_string();
    peers.set_addresses(&[(NodeId(2), address)].into());
    let mut lanes = Vec::new();
    for _ in 0..3 {
        lanes.push(welcome(&listener).await);
    }
    peers.heard(NodeId(2), 1);
    for _ in 0..3 {
        let anew = tokio::time::timeout(PATIENCE, welcome(&listener)).await.unwrap();
        assert!(lanes.iter().any(|(_, purpose)| *purpose == anew.1));
        lanes.push(anew);
    }
}

/// The epoch has risen while the first hellos were on their way, and the other node knows that.
#[tokio::test]
async fn a_late_hello_makes_no_older_copy() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peers = Peers::new(identity(1), Arc::default(), Arc::default(), None);
    let address = listener.local_addr().unwrap().to_string();
    peers.set_addresses(&[(NodeId(2), address)].into());
    // Once a lane, and then again.
    for epoch in [1, 1, 1, 2] {
        let greeted = tokio::time::timeout(PATIENCE, greet(&listener)).await;
        let (mut stream, hello) = greeted.expect("it dials anew");
        assert_eq!(hello.from.directory_epoch, epoch);
        peers.send_heartbeats(2, ReplicaId(1)).await;
        let refusal = Refusal { reason: String::new(), is_old_copy: true };
        hello::write(&mut stream, &Answer::Refused(refusal)).await.unwrap();
    }
    assert!(tokio::time::timeout(PATIENCE, peers.is_old_copy()).await.unwrap());
}

#[tokio::test]
async fn the_clock_of_a_node_that_is_gone_for_an_hour_does_not_count() {
    let peers = Peers::new(identity(1), Arc::default(), Arc::default(), None);
    peers.set_addresses(&[(NodeId(2), String::new())].into());
    peers.heard(NodeId(2), 1);
    peers.hear_clock(NodeId(2), Timestamp(0));
    assert_eq!(peers.wrong_clocks(), [1, 2].map(NodeId));
    let at = Instant::now().checked_sub(Duration::from_hours(1)).unwrap();
    *peers.nodes.read()[&NodeId(2)].heard.lock() =
        Some(Heard { at, broker_epoch: 1, is_gone: true });
    assert!(peers.wrong_clocks().is_empty());
}

/// Counts how often a node was found to be gone, and does whatever it is asked.
#[derive(Default)]
struct Counting {
    gone: AtomicUsize,
}

impl PeerService for Counting {
    fn on_messages(&self, _: NodeId, _: Vec<PeerMessage>) {}

    async fn room(&self, _: usize) {}

    fn request_bytes_max(&self, _: u8) -> usize {
        1 << 10
    }

    async fn respond(&self, _: &NodeIdentity, _: u8, _: Bytes) -> Vec<u8> {
        serde_json::to_vec(&Ok::<(), PeerRefusal>(())).unwrap()
    }

    fn append(&self, _: Append) -> Result<Appending, Refused> {
        Err(Refused { code: 1, value: 0 })
    }

    async fn is_member(&self, _: &NodeIdentity) -> bool {
        true
    }

    fn is_newest(&self, _: &NodeIdentity) -> bool {
        true
    }

    fn on_node_gone(&self, _: NodeId) {
        self.gone.fetch_add(1, Ordering::Relaxed);
    }

    fn on_node_back(&self, _: NodeId) {}
}

/// A listener of node 1.
async fn listen(service: &Arc<Counting>) -> (PeerListener, Arc<Peers>, String) {
    listen_with(service, None).await
}

async fn listen_with(
    service: &Arc<Counting>,
    tls: Option<NodeTls>,
) -> (PeerListener, Arc<Peers>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let peers = Peers::new(identity(1), Arc::default(), Arc::default(), tls);
    (PeerListener::start(listener, peers.clone(), service.clone()), peers, address)
}

#[tokio::test]
async fn silent_strangers_keep_no_node_out() {
    let (_listener, _, address) = listen(&Arc::default()).await;
    let mut strangers = Vec::new();
    for _ in 0..100 {
        strangers.push(TcpStream::connect(&address).await.unwrap());
    }
    let asked = Peers::new(identity(2), Arc::default(), Arc::default(), None)
        .ask_at(&address, &DiscardMetadata)
        .await;
    asked.unwrap();
}

/// TLS of a node with the cluster's secret and a new data directory.
fn new_tls() -> NodeTls {
    let directory = tempfile::tempdir().unwrap();
    NodeTls::new(&[7; 32], false, DirectoryKey::open(directory.path()).unwrap()).unwrap()
}

/// Another process has the secret, and knows the directory id of node 2.
#[tokio::test]
async fn the_secret_alone_makes_nobody_another_node() {
    let (first, second, thief) = (new_tls(), new_tls(), new_tls());
    let row = |node: i32, tls: &NodeTls| MetadataReplica {
        replica: ReplicaId(node as u64),
        node,
        directory_id: node.to_string(),
        address: String::new(),
        key: tls.public_key(),
        leaves: false,
    };
    let members = [row(1, &first), row(2, &second)];
    let (_listener, peers, address) = listen_with(&Arc::default(), Some(first)).await;
    peers.learn_keys(&members);
    for purpose in [Purpose::Requests, Purpose::Appends, Purpose::Frames(Lane::Control)] {
        let hello = Hello::new(identity(2), purpose);
        let (_, found) = hello::dial(&address, &hello, Some(&second)).await.unwrap();
        assert_eq!(found.key.as_ref(), Some(&members[0].key));
        let refused = hello::dial(&address, &hello, Some(&thief)).await.unwrap_err().to_string();
        assert!(refused.contains("does not have the key of its data directory"), "{refused}");
    }
    // With a directory of its own it may ask to join.
    let joining = Hello::new(identity(3), Purpose::Requests);
    hello::dial(&address, &joining, Some(&thief)).await.unwrap();

    // It listens where node 1 was.
    let (_listener, _, address) = listen_with(&Arc::default(), Some(thief)).await;
    let asking = Peers::new(identity(2), Arc::default(), Arc::default(), Some(second));
    asking.learn_keys(&members);
    asking.set_addresses(&[(NodeId(1), address)].into());
    let refused = asking.ask(NodeId(1), &DiscardMetadata).await.unwrap_err().to_string();
    assert!(refused.contains("does not have the key of its data directory"), "{refused}");
}

#[tokio::test]
async fn members_keep_no_places_of_strangers() {
    let (_listener, peers, address) = listen(&Arc::default()).await;
    let nodes = 3..40;
    peers.set_addresses(&nodes.clone().map(|node| (NodeId(node), String::new())).collect());
    let asks = Hello::new(identity(2), Purpose::Requests);
    let (mut stranger, _) = hello::dial(&address, &asks, None).await.unwrap();
    let mut members = Vec::new();
    for node in nodes {
        let speaks = Hello::new(identity(node), Purpose::Frames(Lane::Data));
        members.push(hello::dial(&address, &speaks, None).await.unwrap());
    }
    hello::write_bytes(&mut stranger, b"anything").await.unwrap();
    hello::read::<Result<(), PeerRefusal>>(&mut stranger).await.unwrap().unwrap();
}

/// The metadata of this node is older than the other one's membership.
#[tokio::test]
async fn a_member_that_is_unknown_here_is_answered_while_it_speaks() {
    let (_listener, peers, address) = listen(&Arc::default()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let other = NodeIdentity { address: listener.local_addr().unwrap().to_string(), ..identity(2) };
    let hello = Hello::new(other, Purpose::Frames(Lane::Control));
    let (speaking, _) = hello::dial(&address, &hello, None).await.unwrap();
    tokio::time::timeout(PATIENCE, welcome(&listener)).await.expect("it is dialed");
    let is_known = || peers.nodes.read().contains_key(&NodeId(2));
    let heard = Heard { at: Instant::now() + PATIENCE, broker_epoch: 1, is_gone: false };
    *peers.nodes.read()[&NodeId(2)].heard.lock() = Some(heard);
    peers.set_addresses(&[(NodeId(3), String::new())].into());
    assert!(is_known(), "older metadata does not name it");
    drop(speaking);
    let forgotten = async {
        while is_known() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, forgotten).await.expect("it is gone");
}

/// The node has dialed anew before the end of its last connection is seen here.
#[tokio::test]
async fn the_end_of_an_older_connection_says_nothing() {
    let service = Arc::default();
    let (_listener, peers, address) = listen(&service).await;
    peers.set_addresses(&[(NodeId(2), String::new())].into());
    let hello = Hello::new(identity(2), Purpose::Frames(Lane::Control));
    let (mut older, _) = hello::dial(&address, &hello, None).await.unwrap();
    peers.heard(NodeId(2), 1);
    let _newer = hello::dial(&address, &hello, None).await.unwrap();
    let ended = tokio::time::timeout(PATIENCE, older.read_u8()).await.unwrap();
    assert!(ended.is_err(), "it was replaced");
    assert_eq!(service.gone.load(Ordering::Relaxed), 0);
}
