//! Tests with silent nodes and with many unauthenticated connections.

use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use vltava_base::limits::request_memory::RequestMemory;
use vltava_base::tasks::Task;
use vltava_metadata::security::Caller;
use vltava_port::log_access::remote::ReadError;
use vltava_replication::codec::FRAME_VERSION;

use super::appends::{Append, Appending, BatchRejection};
use super::hello::{HelloResponse, receive_hello};
use super::intake::Intake;
use super::listener::{self, PeerService};
use super::messages::{DiscardMetadata, NodeDescription};
use super::reads::{Opened, Read};
use super::request::{PeerRejection, PeerRequest};
use super::tls::tests::TestTls;
use super::*;

/// Longer than any step takes on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(1);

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

async fn accept_hello(listener: &TcpListener) -> (TcpStream, Hello) {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut intake = Intake::new(RequestMemory::new(None));
    let hello = receive_hello(&mut stream, &mut intake).await.unwrap();
    (stream, hello)
}

async fn welcome(listener: &TcpListener) -> (TcpStream, Purpose) {
    let (mut stream, hello) = accept_hello(listener).await;
    let response =
        HelloResponse::Welcome { node: identity(2), version: FRAME_VERSION, proof: None };
    hello::write(&mut stream, &response).await.unwrap();
    (stream, hello.purpose)
}

/// The connections stay open, but no more data arrives.
#[tokio::test]
async fn silent_node_is_redialed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peers = Peers::new(identity(1), Arc::default(), Arc::default(), None);
    let address = listener.local_addr().unwrap().to_string();
    peers.set_addresses(&[(NodeId(2), address)].into());
    let mut lanes = Vec::new();
    for _ in 0..3 {
        lanes.push(welcome(&listener).await);
    }
    peers.heard(NodeId(2), 1);
    // Without these checks, the node counts as paused.
    tokio::spawn(async move {
        loop {
            peers.take_silent();
            tokio::time::sleep(link::PING_EVERY).await;
        }
    });
    for _ in 0..3 {
        let redialed = tokio::time::timeout(TIMEOUT, welcome(&listener)).await.unwrap();
        assert!(lanes.iter().any(|(_, purpose)| *purpose == redialed.1));
        lanes.push(redialed);
    }
}

/// A node that catches up applies every address that the other one has ever had.
#[tokio::test]
async fn outdated_metadata_does_not_replace_a_reported_address() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let peers = Peers::new(identity(1), Arc::default(), Arc::default(), None);
    let at = |address: &str| BTreeMap::from([(NodeId(2), address.to_owned())]);
    peers.configure_addresses(at("127.0.0.1:2"));
    peers.set_addresses(&at("127.0.0.1:1"));
    peers.add_member(&NodeIdentity { address: address.clone(), ..identity(2) });
    for stored in ["127.0.0.1:1", "127.0.0.1:2", &address] {
        peers.set_addresses(&at(stored));
        assert_eq!(peers.address_of(NodeId(2)).unwrap(), address, "after {stored}");
    }
}

#[tokio::test]
async fn all_addresses_of_a_node_are_tried_in_turn_also_after_rejections() {
    let bind = || async { TcpListener::bind("127.0.0.1:0").await.unwrap() };
    let listeners = [bind().await, bind().await, bind().await];
    let [configured, stored, reported] =
        listeners.each_ref().map(|it| it.local_addr().unwrap().to_string());
    let peers = Peers::new(identity(1), Arc::default(), Arc::default(), None);
    peers.configure_addresses([(NodeId(2), configured)].into());
    peers.set_addresses(&[(NodeId(2), stored)].into());
    peers.add_member(&NodeIdentity { address: reported, ..identity(2) });
    let (sender, mut dialed) = tokio::sync::mpsc::unbounded_channel();
    for (index, listener) in listeners.into_iter().enumerate() {
        let sender = sender.clone();
        tokio::spawn(async move {
            loop {
                let (mut stream, hello) = accept_hello(&listener).await;
                let rejection = HandshakeRejection::new("another cluster".to_owned());
                hello::write(&mut stream, &HelloResponse::Rejected(rejection)).await.unwrap();
                if hello.purpose == Purpose::Frames(Lane::Control) {
                    sender.send(index).unwrap();
                }
            }
        });
    }
    let mut order = Vec::new();
    while order.len() < 4 {
        order.push(tokio::time::timeout(TIMEOUT, dialed.recv()).await.unwrap().unwrap());
    }
    assert!(matches!(order[..], [2, 0, 1, 2] | [2, 1, 0, 2]), "{order:?}");
}

#[tokio::test]
async fn clone_with_the_same_epoch_is_rejected_until_it_has_replaced_the_original() {
    let peers = Peers::new(identity(1), Arc::default(), Arc::default(), None);
    peers.set_timeout_ms(TIMEOUT.as_millis() as u32);
    let at = |address: &str| NodeIdentity { address: address.to_owned(), ..identity(2) };
    let [original, clone] = ["127.0.0.1:1", "127.0.0.1:2"].map(at);
    for (connected, other) in [(&original, &clone), (&clone, &original)] {
        peers.add_member(connected);
        peers.heard(NodeId(2), connected.broker_epoch);
        assert!(peers.is_taken(other) && !peers.is_taken(connected));
    }
}

#[tokio::test]
async fn reported_address_does_not_replace_one_that_has_reached_the_same_process() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let peers = Peers::new(identity(1), Arc::default(), Arc::default(), None);
    peers.set_addresses(&[(NodeId(2), address.clone())].into());
    let mut lanes = [welcome(&listener).await, welcome(&listener).await, welcome(&listener).await];
    let control = lanes.iter_mut().find(|(_, purpose)| *purpose == Purpose::Frames(Lane::Control));
    tokio::time::timeout(TIMEOUT, control.unwrap().0.read_u8()).await.unwrap().expect("a ping");
    let wrong = NodeIdentity { address: "127.0.0.1:1".to_owned(), ..identity(2) };
    peers.add_member(&wrong);
    assert_eq!(peers.address_of(NodeId(2)).unwrap(), address);
    peers.add_member(&NodeIdentity { broker_epoch: 2, ..wrong.clone() });
    assert_eq!(peers.address_of(NodeId(2)).unwrap(), wrong.address, "it has restarted");
}

/// Node 2 dials node 3 at an outdated address, which now belongs to node 1.
#[tokio::test]
async fn connection_for_another_node_does_not_replace_a_link() {
    let service = Arc::default();
    let (_listener, peers, address) = listen(&service).await;
    peers.set_addresses(&[(NodeId(2), String::new())].into());
    let hello = Hello::new(identity(2), Purpose::Frames(Lane::Control));
    let _link = hello::dial(&address, &hello, None).await.unwrap();
    peers.heard(NodeId(2), 1);
    let misdirected = Hello { to: Some(NodeId(3)), ..hello };
    let (mut stream, found) = hello::dial(&address, &misdirected, None).await.unwrap();
    assert_eq!(found.node, 1);
    assert!(tokio::time::timeout(TIMEOUT, stream.read_u8()).await.unwrap().is_err());
    assert_eq!(service.gone.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn pause_before_the_first_check_is_detected() {
    let peers = Peers::new(identity(1), Arc::default(), Arc::default(), None);
    peers.set_addresses(&[(NodeId(2), String::new())].into());
    peers.heard(NodeId(2), 1);
    assert!(peers.pauses.lock().was_paused(Instant::now() + TIMEOUT, peers.timeout()));
}

/// The epoch has risen while the first hellos were in flight, and the other node has seen the new one.
#[tokio::test]
async fn delayed_hello_is_not_mistaken_for_an_outdated_copy() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peers = Peers::new(identity(1), Arc::default(), Arc::default(), None);
    let address = listener.local_addr().unwrap().to_string();
    peers.set_addresses(&[(NodeId(2), address)].into());
    // Once per lane, and then again.
    for epoch in [1, 1, 1, 2] {
        let handshake = tokio::time::timeout(TIMEOUT, accept_hello(&listener)).await;
        let (mut stream, hello) = handshake.expect("it reconnects");
        assert_eq!(hello.from.directory_epoch, epoch);
        peers.send_heartbeats(2, ReplicaId(1), KeyIds::default(), ClusterVersion::FIRST).await;
        let rejection = HandshakeRejection::of_old_copy(String::new());
        hello::write(&mut stream, &HelloResponse::Rejected(rejection)).await.unwrap();
    }
    assert!(tokio::time::timeout(TIMEOUT, peers.is_old_copy()).await.unwrap());
}

#[tokio::test]
async fn the_clock_of_a_node_that_is_gone_for_an_hour_does_not_count() {
    let peers = Peers::new(identity(1), Arc::default(), Arc::default(), None);
    peers.set_addresses(&[(NodeId(2), String::new())].into());
    peers.heard(NodeId(2), 1);
    peers.record_clock(NodeId(2), Timestamp(0));
    assert_eq!(peers.wrong_clocks(), [1, 2].map(NodeId));
    let at = Instant::now().checked_sub(Duration::from_hours(1)).unwrap();
    *peers.nodes.read()[&NodeId(2)].heard.lock() = Some(Heard::new(at, 1, Duration::ZERO));
    assert!(peers.wrong_clocks().is_empty());
}

#[tokio::test]
async fn node_with_a_wrong_clock_uses_the_time_of_the_majority() {
    const MONTH_MS: i64 = 30 * 86_400_000;
    for error_ms in [-MONTH_MS, MONTH_MS] {
        let correct = Clock::default();
        let clock = Arc::new(Clock::ahead_by(error_ms));
        let is_correct = |time: Timestamp| time.0.abs_diff(correct.now().0) < 60_000;
        let peers = Peers::new(identity(1), clock.clone(), Arc::default(), None);
        peers.set_addresses(&[2, 3].map(|id| (NodeId(id), String::new())).into());
        let hear = |id| {
            peers.heard(NodeId(id), 1);
            peers.record_clock(NodeId(id), correct.now());
            peers.check_clock();
        };
        hear(2);
        assert!(clock.is_doubted() && !is_correct(clock.now()), "one node is not a majority");
        hear(3);
        assert!(is_correct(clock.now()) && is_correct(clock.agreed()));
        assert!(clock.is_doubted() && peers.wrong_clocks() == [NodeId(1)]);

        let correction_ms = clock.correction_ms();
        clock.jump(-error_ms);
        peers.check_clock();
        assert!(!clock.is_doubted() && is_correct(clock.now()) && is_correct(clock.agreed()));
        clock.jump(error_ms);
        assert!(is_correct(clock.now()), "a jump has no effect even before the next check");
        peers.check_clock();
        assert_eq!(clock.correction_ms(), correction_ms);
        assert!(!is_correct(clock.steady()), "the steady clock never jumps");
    }
}

/// Counts how often a node was found to be gone, and does whatever it is asked.
#[derive(Default)]
struct Counting {
    gone: AtomicUsize,
    described: tokio::sync::Notify,
}

impl PeerService for Counting {
    fn on_messages(&self, _: NodeId, _: Vec<PeerMessage>) {}

    async fn wait_for_capacity(&self, _: usize) {}

    fn request_bytes_max(&self, _: u8) -> usize {
        1 << 10
    }

    async fn respond(&self, _: &NodeIdentity, api: u8, _: Bytes) -> Vec<u8> {
        if api == messages::DescribeNode::API {
            self.described.notify_one();
            return serde_json::to_vec(&Ok::<_, PeerRejection>(NodeDescription::default()))
                .unwrap();
        }
        serde_json::to_vec(&Ok::<(), PeerRejection>(())).unwrap()
    }

    fn append(&self, _: Append) -> Result<Appending, BatchRejection> {
        Err(BatchRejection::new(1, 0))
    }

    fn open(&self, _: &Read, _: Option<Caller>) -> Opened {
        Err(ReadError::NoLeader)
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
async fn listen(service: &Arc<Counting>) -> (Task, Arc<Peers>, String) {
    listen_with(service, None).await
}

async fn listen_with(service: &Arc<Counting>, tls: Option<NodeTls>) -> (Task, Arc<Peers>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let peers = Peers::new(identity(1), Arc::default(), Arc::default(), tls);
    (listener::start(listener, peers.clone(), service.clone(), Arc::default()), peers, address)
}

#[tokio::test]
async fn idle_unauthenticated_connections_do_not_block_nodes() {
    let (_listener, _, address) = listen(&Arc::default()).await;
    let mut unauthenticated = Vec::new();
    for _ in 0..100 {
        unauthenticated.push(TcpStream::connect(&address).await.unwrap());
    }
    let asked = Peers::new(identity(2), Arc::default(), Arc::default(), None)
        .ask_at(&address, &DiscardMetadata)
        .await;
    asked.unwrap();
}

/// TLS of a node with the cluster's secret and a new data directory.
fn new_tls() -> NodeTls {
    TestTls::new("a", false).tls
}

/// Another process has the secret, and knows the directory id of node 2.
#[tokio::test]
async fn secret_alone_cannot_impersonate_a_node() {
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
    for purpose in [
        Purpose::Requests,
        Purpose::Appends,
        Purpose::PipelineReads,
        Purpose::Backups,
        Purpose::Frames(Lane::Control),
    ] {
        let hello = Hello::new(identity(2), purpose);
        let (_, found) = hello::dial(&address, &hello, Some(&second)).await.unwrap();
        assert_eq!(found.key.as_ref(), Some(&members[0].key));
        let rejected = hello::dial(&address, &hello, Some(&thief)).await.unwrap_err().to_string();
        assert!(rejected.contains("does not have the key of its data directory"), "{rejected}");
    }
    // With a directory of its own it may ask to join.
    let joining = Hello::new(identity(3), Purpose::Requests);
    hello::dial(&address, &joining, Some(&thief)).await.unwrap();

    // It listens where node 1 was.
    let (_listener, _, address) = listen_with(&Arc::default(), Some(thief)).await;
    let asking = Peers::new(identity(2), Arc::default(), Arc::default(), Some(second));
    asking.learn_keys(&members);
    asking.set_addresses(&[(NodeId(1), address)].into());
    let rejected = asking.ask(NodeId(1), &DiscardMetadata).await.unwrap_err().to_string();
    assert!(rejected.contains("does not have the key of its data directory"), "{rejected}");
}

/// Node 1 retires the secret with which a member and another process have connected.
#[tokio::test]
async fn retired_secret_ends_connections_unless_their_node_has_a_current_one() {
    let [first, member, other] = [(); 3].map(|()| TestTls::new("a", false));
    let (_listener, peers, address) = listen_with(&Arc::default(), Some(first.tls.clone())).await;
    let service = Arc::<Counting>::default();
    let socket = TcpListener::bind("127.0.0.1:0").await;
    let socket = socket.unwrap();
    let tls = Some(member.tls.clone());
    peers.set_addresses(&[(NodeId(2), socket.local_addr().unwrap().to_string())].into());
    peers.add_member(&NodeIdentity { key: Some(member.tls.public_key()), ..identity(2) });
    let second = Peers::new(identity(2), Arc::default(), Arc::default(), tls);
    let _second = listener::start(socket, second, service.clone(), Arc::default());
    let dial = async |node, tls: &TestTls| {
        let hello = Hello::new(identity(node), Purpose::Requests);
        hello::dial(&address, &hello, Some(&tls.tls)).await.unwrap().0
    };
    let is_served = async |stream: &mut Stream| {
        hello::write_bytes(stream, b"anything").await.is_ok()
            && hello::read::<Result<(), PeerRejection>>(stream).await.is_ok()
    };
    let await_closed = async |stream: &mut Stream| while is_served(stream).await {};
    let (mut of_member, mut of_other) = (dial(2, &member).await, dial(3, &other).await);
    member.change("ab");
    first.change("ab");
    assert!(is_served(&mut of_other).await);
    first.change("b");
    tokio::time::timeout(TIMEOUT, await_closed(&mut of_other)).await.unwrap();
    tokio::time::timeout(TIMEOUT, service.described.notified()).await.unwrap();
    for _ in 0..10 {
        assert!(is_served(&mut of_member).await);
    }
    // This connection is kept for further requests, and must not count as a proof of the next secret.
    peers.heard(NodeId(2), 1);
    peers.ask(NodeId(2), &DiscardMetadata).await.unwrap();
    first.change("bc");
    first.change("c");
    tokio::time::timeout(TIMEOUT, await_closed(&mut of_member)).await.unwrap();
}

#[tokio::test]
async fn members_do_not_use_unauthenticated_slots() {
    let (_listener, peers, address) = listen(&Arc::default()).await;
    let nodes = 3..40;
    peers.set_addresses(&nodes.clone().map(|node| (NodeId(node), String::new())).collect());
    let asks = Hello::new(identity(2), Purpose::Requests);
    let (mut unauthenticated, _) = hello::dial(&address, &asks, None).await.unwrap();
    let mut members = Vec::new();
    for node in nodes {
        let speaks = Hello::new(identity(node), Purpose::Frames(Lane::Data));
        members.push(hello::dial(&address, &speaks, None).await.unwrap());
    }
    hello::write_bytes(&mut unauthenticated, b"anything").await.unwrap();
    hello::read::<Result<(), PeerRejection>>(&mut unauthenticated).await.unwrap().unwrap();
}

/// The metadata of this node is older than the other one's membership.
#[tokio::test]
async fn unknown_member_gets_responses_while_connected() {
    let (_listener, peers, address) = listen(&Arc::default()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let other = NodeIdentity { address: listener.local_addr().unwrap().to_string(), ..identity(2) };
    let hello = Hello::new(other, Purpose::Frames(Lane::Control));
    let (speaking, _) = hello::dial(&address, &hello, None).await.unwrap();
    tokio::time::timeout(TIMEOUT, welcome(&listener)).await.expect("it is dialed");
    let is_known = || peers.nodes.read().contains_key(&NodeId(2));
    let heard = Heard::new(Instant::now() + TIMEOUT, 1, TIMEOUT);
    *peers.nodes.read()[&NodeId(2)].heard.lock() = Some(heard);
    peers.set_addresses(&[(NodeId(3), String::new())].into());
    assert!(is_known(), "older metadata does not name it");
    drop(speaking);
    let forgotten = async {
        while is_known() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, forgotten).await.expect("it is gone");
}

/// The node has reconnected before the end of its previous connection is noticed here.
#[tokio::test]
async fn closing_an_older_connection_keeps_the_node_alive() {
    let service = Arc::default();
    let (_listener, peers, address) = listen(&service).await;
    peers.set_addresses(&[(NodeId(2), String::new())].into());
    let hello = Hello::new(identity(2), Purpose::Frames(Lane::Control));
    let (mut older, _) = hello::dial(&address, &hello, None).await.unwrap();
    peers.heard(NodeId(2), 1);
    let _newer = hello::dial(&address, &hello, None).await.unwrap();
    let ended = tokio::time::timeout(TIMEOUT, older.read_u8()).await.unwrap();
    assert!(ended.is_err(), "it was replaced");
    assert_eq!(service.gone.load(Ordering::Relaxed), 0);
}

/// Responds to one request on a connection, and returns the connection.
async fn respond_once(mut stream: TcpStream) -> TcpStream {
    let mut intake = Intake::new(RequestMemory::new(None));
    intake.frame(&mut stream, |_| usize::MAX).await.unwrap();
    hello::write(&mut stream, &Ok::<_, PeerRejection>(NodeDescription::default())).await.unwrap();
    stream
}

#[tokio::test]
async fn requests_reuse_a_connection_until_it_closes_or_one_of_its_ends_changes() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peers = Peers::new(identity(1), Arc::default(), Arc::default(), None);
    peers.set_addresses(&[(NodeId(2), listener.local_addr().unwrap().to_string())].into());
    peers.heard(NodeId(2), 1);
    let mut lanes = Vec::new();
    for _ in 0..3 {
        lanes.push(welcome(&listener).await);
    }
    let ask = || async { peers.ask(NodeId(2), &messages::DescribeNode).await.unwrap() };
    let accept = || async { respond_once(welcome(&listener).await.0).await };
    let (_, first) = tokio::join!(ask(), accept());
    let (_, mut first) = tokio::join!(ask(), respond_once(first));

    peers.listens_at("elsewhere:1");
    let (_, mut second) = tokio::join!(ask(), accept());
    assert!(first.read_u8().await.is_err());

    tokio::io::AsyncWriteExt::shutdown(&mut second).await.unwrap();
    // The runtime receives the end of the connection.
    tokio::task::yield_now().await;
    let (_, mut third) = tokio::join!(ask(), accept());
    assert!(second.read_u8().await.is_err());

    peers.add_member(&NodeIdentity { broker_epoch: 2, ..identity(2) });
    tokio::join!(ask(), accept());
    assert!(third.read_u8().await.is_err());
}

#[tokio::test]
async fn node_with_an_empty_directory_is_waiting_and_rejects_nobody() {
    let peers = Peers::new(identity(1), Arc::default(), Arc::default(), None);
    peers.set_addresses(&[(NodeId(2), "127.0.0.1:1".to_owned())].into());
    for (reason, expected) in [(NO_CLUSTER_YET, (1, 0)), ("another cluster", (0, 1))] {
        peers.on_response(NodeId(2), Some(&HandshakeRejection::new(reason.to_owned())));
        assert_eq!((peers.waiting_nodes().len(), peers.rejections().len()), expected, "{reason}");
    }
}
