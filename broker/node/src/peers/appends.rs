//! Appends to partitions that other nodes lead: the outputs of this node's pipelines, and records
//! that arrived over HTTP.
//!
//! ```text
//! append   length u32 | id u64 | session u64 | topic u128 | partition i32 | epoch i32, -1 for any | batch
//! response id u64 | code u8, 0 if it is committed | value i64, the offset of its first record then
//!          | length u16 | reason, in UTF-8
//! ```
//!
//! From cluster version 6 on, a batch of a transaction has the start of that transaction in place of its
//! session, with the highest bit set.
//!
//! There is one connection to each node, opened on demand. All integers are big-endian. While
//! appends are pending, the leader's node also sends a response with a reserved id every second, to
//! show that it is alive.
//!
//! **No append waits for a node that is silent, or that is no longer the leader.** Its
//! outcome is then unknown.
//!
//! **Invariant:** the batches of an [`AppendSession`] are in the log in the order of the
//! calls. Once a batch was rejected or its outcome is unknown, no later one is appended.
//! Records from HTTP need no session.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;
use uuid::Uuid;
use vltava_base::resources::{Pool, Reservation, Use};
use vltava_base::tasks;
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, Timestamp, TopicId};
use vltava_replication::codec::FRAME_BYTES_MAX;
use vltava_replication::leaders::{LeaderTable, NOBODY};

use super::hello::Purpose;
use super::intake::Intake;
use super::{Expected, Peers};

/// The size of an append's header, without the length.
const HEAD_BYTES: usize = 8 + 8 + 16 + 4 + 4;
/// The size of a response without its reason.
const RESPONSE_BYTES: usize = 8 + 1 + 8 + 2;
/// The code of a committed append. All others are defined by the callers.
const COMMITTED: u8 = 0;
/// Takes the place of a session id for batches whose order does not matter.
const ALONE: u64 = 0;
/// Marks the start of a transaction in the place of a session id.
const IN_TRANSACTION: u64 = 1 << 63;
/// The id of a response that only shows that the node is alive.
const PING: u64 = u64::MAX;
/// Each append takes at least this much of the memory, which also bounds their number.
const APPEND_BYTES_MIN: usize = 4 << 10;
/// Each node has a quarter of the shared pool's size in addition, so that slow nodes cannot stop the others.
/// This is the maximum of that.
const OWN_BYTES_MAX: usize = 32 << 20;
/// The maximum number of appends per connection that wait to be committed. Beyond it, no more are read.
const COMMITS_MAX: usize = 1 << 16;
/// The receiver remembers each ended session of a connection. With this many, it closes the connection.
const ENDED_MAX: usize = 1 << 16;
/// How often to check whether the node is still alive, and still the leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const PING_EVERY: Duration = Duration::from_secs(1);
/// After this much silence while appends are pending, a node is not expected to respond any more.
const SILENT_MAX: Duration = Duration::from_secs(10);
// A few lost pings do not end a connection.
const _: () = assert!(3 * PING_EVERY.as_millis() < SILENT_MAX.as_millis());
/// Rejects a batch because an earlier one of the session was rejected, or because the queue is full.
const BEHIND: BatchRejection = BatchRejection::new(u8::MAX, 0);

/// Why a batch was not appended. The two callers define the codes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchRejection {
    /// Never 0.
    pub code: u8,
    pub value: i64,
    /// What is wrong with the batch. Empty if the code says it all.
    pub reason: String,
}

impl BatchRejection {
    /// A rejection without a reason.
    pub const fn new(code: u8, value: i64) -> Self {
        Self { code, value, reason: String::new() }
    }
}

/// A batch for a partition that the receiving node leads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Append {
    pub topic: TopicId,
    pub partition: PartitionIndex,
    /// If set, append only in this leader epoch.
    pub epoch: Option<LeaderEpoch>,
    pub batch: Bytes,
    /// Whether it belongs to no [`AppendSession`].
    pub is_alone: bool,
    /// The start of its transaction. Such a batch has no session.
    pub transaction: Option<Timestamp>,
}

/// Resolves once the batch is committed or has failed. Returns the offset of its first record.
pub type Appending = Pin<Box<dyn Future<Output = Result<Offset, BatchRejection>> + Send>>;

/// A sequence of batches from one writer to one partition, through the node that leads it.
#[derive(Clone, Debug)]
pub struct AppendSession {
    node: NodeId,
    topic: TopicId,
    partition: PartitionIndex,
    id: u64,
    is_ended: Arc<AtomicBool>,
}

type Responder = oneshot::Sender<Result<Offset, BatchRejection>>;

struct Outgoing {
    session: AppendSession,
    append: Append,
    responder: Responder,
    /// Reserves capacity for its bytes until it has its response.
    capacity: Reservation,
}

/// The connections for appends to other nodes.
#[derive(Debug, Default)]
pub(super) struct Appends {
    sessions: AtomicU64,
    to: Mutex<HashMap<NodeId, Sender>>,
}

#[derive(Debug)]
struct Sender {
    /// Never full, because it has room for as many appends as `capacity`.
    appends: mpsc::Sender<Outgoing>,
    capacity: Capacity,
}

/// The memory for the appends to one node that are queued or pending. Further ones are rejected.
#[derive(Debug)]
struct Capacity {
    shared: Pool,
    own: Pool,
}

impl Capacity {
    fn new(pool: &Pool, node: NodeId) -> Self {
        let own = Pool::new((pool.total() / 4).min(OWN_BYTES_MAX));
        Self { shared: pool.of(Some(&node.to_string())), own }
    }

    fn appends_max(&self) -> usize {
        (self.shared.total() + self.own.total()) / APPEND_BYTES_MIN
    }

    fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        self.shared.try_reserve(bytes).or_else(|_| self.own.try_reserve(bytes)).ok()
    }
}

impl Peers {
    /// Starts a session of appends to a partition that `node` leads.
    pub fn begin_appends(
        &self,
        node: NodeId,
        topic: TopicId,
        partition: PartitionIndex,
    ) -> AppendSession {
        let id = ALONE + 1 + self.appends.sessions.fetch_add(1, Ordering::Relaxed);
        AppendSession { node, topic, partition, id, is_ended: Arc::default() }
    }

    /// Appends a batch without a session. An error of the receiver means that the outcome is unknown.
    pub fn append_alone(
        self: &Arc<Self>,
        node: NodeId,
        (topic, partition): (TopicId, PartitionIndex),
        transaction: Option<Timestamp>,
        batch: Bytes,
    ) -> oneshot::Receiver<Result<Offset, BatchRejection>> {
        let alone = AppendSession { node, topic, partition, id: ALONE, is_ended: Arc::default() };
        self.enqueue_append(
            &alone,
            Append { topic, partition, epoch: None, batch, is_alone: true, transaction },
        )
    }

    /// Appends a batch. An error of the receiver means that the outcome is unknown, and that
    /// the session has ended.
    pub fn append(
        self: &Arc<Self>,
        session: &AppendSession,
        epoch: Option<LeaderEpoch>,
        batch: Bytes,
    ) -> oneshot::Receiver<Result<Offset, BatchRejection>> {
        let (topic, partition) = (session.topic, session.partition);
        let append = Append { topic, partition, epoch, batch, is_alone: false, transaction: None };
        self.enqueue_append(session, append)
    }

    fn enqueue_append(
        self: &Arc<Self>,
        session: &AppendSession,
        append: Append,
    ) -> oneshot::Receiver<Result<Offset, BatchRejection>> {
        let (responder, response) = oneshot::channel();
        let mut to = self.appends.to.lock();
        let sender = to.entry(session.node).or_insert_with(|| {
            let capacity =
                Capacity::new(self.resources.read().pool(Use::PeerAppends), session.node);
            let (sender, appends) = mpsc::channel(capacity.appends_max());
            tasks::spawn_on(&self.runtime, send(Arc::downgrade(self), session.node, appends));
            Sender { appends: sender, capacity }
        });
        let bytes = (HEAD_BYTES + append.batch.len()).max(APPEND_BYTES_MIN);
        let Some(capacity) = sender.capacity.try_reserve(bytes) else {
            session.end();
            let _ = responder.send(Err(BEHIND));
            return response;
        };
        // The task that receives it lives as long as this node.
        let _ = sender.appends.try_send(Outgoing {
            session: session.clone(),
            append,
            responder,
            capacity,
        });
        response
    }
}

/// Sends the appends for one node, until this node stops.
async fn send(peers: Weak<Peers>, node: NodeId, mut appends: mpsc::Receiver<Outgoing>) {
    let Some(watchdog) = peers.upgrade().map(|it| it.watchdog("append on other nodes")) else {
        return;
    };
    while let Some(first) = appends.recv().await {
        let waiting = Mutex::new(Waiting::new());
        let Some(first) = waiting.lock().add(first) else { continue };
        let failure = tokio::select! {
            failure = watchdog.catch(carry(&peers, node, first, &mut appends, &waiting)) => failure,
            failure = watchdog.catch(watch(&peers, node, &waiting)) => failure,
        };
        let failure = failure.unwrap_or_else(|| io::ErrorKind::ConnectionAborted.into());
        tracing::debug!(%node, %failure, "the append connection closed");
        // End the sessions before their responders are dropped, so that no caller continues
        // with an ended session.
        for (session, ..) in waiting.lock().responders.values() {
            session.end();
        }
    }
}

/// The pending appends of one connection.
struct Waiting {
    responders: HashMap<u64, (AppendSession, Responder, Reservation)>,
    next_id: u64,
    /// When the last response arrived, or the first append began to wait.
    heard: Instant,
}

impl Waiting {
    fn new() -> Self {
        Self { responders: HashMap::new(), next_id: 0, heard: Instant::now() }
    }

    /// Registers an append and encodes it. Returns `None` if its session has ended.
    fn add(&mut self, outgoing: Outgoing) -> Option<[Bytes; 2]> {
        let Outgoing { session, append, responder, capacity } = outgoing;
        if session.is_ended.load(Ordering::Acquire) {
            return None;
        }
        if self.responders.is_empty() {
            self.heard = Instant::now();
        }
        let mut head = BytesMut::with_capacity(size_of::<u32>() + HEAD_BYTES);
        put_append(&mut head, self.next_id, session.id, &append);
        self.responders.insert(self.next_id, (session, responder, capacity));
        self.next_id += 1;
        Some([head.freeze(), append.batch])
    }

    /// Passes responses that have arrived on to the callers.
    fn hear(&mut self, responses: &mut BytesMut) {
        self.heard = Instant::now();
        while let Some((id, result)) = take_response(responses) {
            let Some((session, responder, _)) = self.responders.remove(&id) else { continue };
            if result.is_err() {
                session.end();
            }
            // The caller may have been dropped.
            let _ = responder.send(result);
        }
    }

    /// Drops appends to partitions that another node leads by now.
    fn fail_pending(&mut self, leaders: &LeaderTable) {
        self.responders.retain(|_, (session, ..)| {
            let leader = leaders.get(session.topic, session.partition).map(|leader| leader.node);
            let is_led_there = leader.is_none_or(|it| it == session.node || it == NOBODY);
            if !is_led_there {
                session.end();
            }
            is_led_there
        });
    }
}

/// Returns once the node does not respond any more.
async fn watch(peers: &Weak<Peers>, node: NodeId, waiting: &Mutex<Waiting>) -> io::Error {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(peers) = peers.upgrade() else { return io::ErrorKind::NotConnected.into() };
        let mut waiting = waiting.lock();
        waiting.fail_pending(&peers.leaders);
        let is_silent = !peers.is_alive(node) || waiting.heard.elapsed() > SILENT_MAX;
        if is_silent && !waiting.responders.is_empty() {
            return io::ErrorKind::TimedOut.into();
        }
    }
}

async fn carry(
    peers: &Weak<Peers>,
    node: NodeId,
    first: [Bytes; 2],
    appends: &mut mpsc::Receiver<Outgoing>,
    waiting: &Mutex<Waiting>,
) -> io::Error {
    let connected = async {
        let peers = peers.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        peers.dial(&peers.address_of(node)?, Expected::Node(node), Purpose::Appends).await
    };
    let (mut reader, mut writer) = match connected.await {
        Ok(stream) => tokio::io::split(stream),
        Err(error) => return error,
    };
    let writing = async {
        let mut next = Some(first);
        loop {
            for part in next.iter().flatten() {
                writer.write_all(part).await?;
            }
            writer.flush().await?;
            let outgoing = appends.recv().await.ok_or(io::ErrorKind::NotConnected)?;
            next = waiting.lock().add(outgoing);
        }
    };
    let hearing = async {
        let mut responses = BytesMut::new();
        while reader.read_buf(&mut responses).await? > 0 {
            waiting.lock().hear(&mut responses);
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    };
    let ended: io::Result<Infallible> = tokio::select! {
        ended = writing => ended,
        ended = hearing => ended,
    };
    let Err(error) = ended;
    error
}

fn put_append(head: &mut BytesMut, id: u64, session: u64, append: &Append) {
    let Append { topic, partition, epoch, batch, .. } = append;
    head.put_u32((HEAD_BYTES + batch.len()) as u32);
    head.put_u64(id);
    head.put_u64(append.transaction.map_or(session, |start| IN_TRANSACTION | start.0 as u64));
    head.put_slice(topic.0.as_bytes());
    head.put_i32(partition.0);
    head.put_i32(epoch.unwrap_or(LeaderEpoch::NONE).0);
}

impl AppendSession {
    fn end(&self) {
        self.is_ended.store(true, Ordering::Release);
    }
}

/// Appends the batches that arrive from another node, until its connection ends.
pub(super) async fn receive(
    stream: impl AsyncRead + AsyncWrite,
    mut intake: Intake,
    append: impl Fn(Append) -> Result<Appending, BatchRejection>,
) -> io::Result<()> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let mut ended = HashSet::new();
    // Aborted when the connection ends.
    let mut commits: JoinSet<(u64, u64, Result<Offset, BatchRejection>)> = JoinSet::new();
    let mut responses = BytesMut::new();
    let mut ping = tokio::time::interval(PING_EVERY);
    ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            read = intake.read(&mut reader), if commits.len() < COMMITS_MAX => {
                if read? == 0 {
                    return Ok(());
                }
            }
            Some(committed) = commits.join_next() => {
                let (id, session, result) = committed.map_err(io::Error::other)?;
                if result.is_err() && session != ALONE {
                    ended.insert(session);
                }
                put_response(&mut responses, id, result);
            }
            _ = ping.tick(), if !commits.is_empty() || !intake.buffer.is_empty() => {
                put_response(&mut responses, PING, Ok(Offset::ZERO));
            }
        }
        while commits.len() < COMMITS_MAX
            && let Some((id, session, one)) = take_append(&mut intake.buffer)?
        {
            let begun = if ended.contains(&session) { Err(BEHIND) } else { append(one) };
            match begun {
                Ok(appending) => {
                    commits.spawn(async move { (id, session, appending.await) });
                }
                Err(rejected) => {
                    if session != ALONE {
                        ended.insert(session);
                    }
                    put_response(&mut responses, id, Err(rejected));
                }
            }
        }
        writer.write_all_buf(&mut responses).await?;
        writer.flush().await?;
        if ended.len() >= ENDED_MAX {
            return Err(io::Error::other("too many sessions have ended on this connection"));
        }
    }
}

fn put_response(responses: &mut BytesMut, id: u64, result: Result<Offset, BatchRejection>) {
    let committed = |offset: Offset| BatchRejection::new(COMMITTED, offset.0);
    let BatchRejection { code, value, reason } = result.map_or_else(|rejected| rejected, committed);
    responses.put_u64(id);
    responses.put_u8(code);
    responses.put_i64(value);
    let reason = &reason[..reason.floor_char_boundary(u16::MAX.into())];
    responses.put_u16(reason.len() as u16);
    responses.put_slice(reason.as_bytes());
}

/// Takes the next complete response from `responses`. Returns the id of its append, and the result.
fn take_response(responses: &mut BytesMut) -> Option<(u64, Result<Offset, BatchRejection>)> {
    let length = usize::from(u16::from_be_bytes(*responses.get(..RESPONSE_BYTES)?.last_chunk()?));
    let reason = String::from_utf8_lossy(responses[RESPONSE_BYTES..].get(..length)?).into_owned();
    let id = responses.get_u64();
    let code = responses.get_u8();
    let value = responses.get_i64();
    responses.advance(size_of::<u16>() + length);
    let rejected = BatchRejection { code, value, reason };
    Some((id, if code == COMMITTED { Ok(Offset(value)) } else { Err(rejected) }))
}

/// Takes the next complete append from `buffer`. Returns its id, its session and the append.
fn take_append(buffer: &mut BytesMut) -> io::Result<Option<(u64, u64, Append)>> {
    let Some(length) = buffer.first_chunk().map(|length| u32::from_be_bytes(*length) as usize)
    else {
        return Ok(None);
    };
    if !(HEAD_BYTES..=FRAME_BYTES_MAX).contains(&length) {
        return Err(io::Error::other(format!("an append of {length} bytes is out of bounds")));
    }
    if buffer.len() < size_of::<u32>() + length {
        return Ok(None);
    }
    buffer.advance(size_of::<u32>());
    let mut frame = buffer.split_to(length).freeze();
    let (id, session) = (frame.get_u64(), frame.get_u64());
    let topic = TopicId(Uuid::from_u128(frame.get_u128()));
    let partition = PartitionIndex(frame.get_i32());
    let epoch = Some(LeaderEpoch(frame.get_i32())).filter(|epoch| *epoch != LeaderEpoch::NONE);
    let transaction = session.checked_sub(IN_TRANSACTION).map(|start| Timestamp(start as i64));
    let session = if transaction.is_some() { ALONE } else { session };
    let is_alone = session == ALONE;
    Ok(Some((id, session, Append { topic, partition, epoch, batch: frame, is_alone, transaction })))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;
    use vltava_base::limits::request_memory::RequestMemory;

    use super::*;
    use crate::peers::hello;
    use crate::peers::identity::NodeIdentity;

    fn append(epoch: Option<i32>, batch: &'static [u8]) -> Append {
        let (topic, partition) = (TopicId(Uuid::from_u128(7)), PartitionIndex(3));
        let epoch = epoch.map(LeaderEpoch);
        let batch = Bytes::from_static(batch);
        Append { topic, partition, epoch, batch, is_alone: false, transaction: None }
    }

    #[test]
    fn slow_nodes_leave_memory_for_another_node() {
        let pool = Pool::with_limits(Use::PeerAppends.limits(4 << 20));
        let held = [1, 2, 3].map(|node| {
            let capacity = Capacity::new(&pool, NodeId(node));
            std::iter::from_fn(|| capacity.try_reserve(1 << 20)).collect::<Vec<_>>()
        });
        assert_eq!(held.each_ref().map(Vec::len), [3, 3, 1]);
    }

    #[test]
    fn appends_arrive_as_they_were_sent() {
        let mut buffer = BytesMut::new();
        for (id, one) in [(1, append(None, b"a")), (2, append(Some(5), b"bc"))] {
            put_append(&mut buffer, id, 9, &one);
            buffer.put_slice(&one.batch);
        }
        let mut part = buffer.split_to(buffer.len() - 1);
        assert_eq!(take_append(&mut part).unwrap(), Some((1, 9, append(None, b"a"))));
        assert_eq!(take_append(&mut part).unwrap(), None, "the last byte is missing");
        part.unsplit(buffer);
        assert_eq!(take_append(&mut part).unwrap(), Some((2, 9, append(Some(5), b"bc"))));
        assert_eq!(take_append(&mut part).unwrap(), None);
        let alone = Append { is_alone: true, transaction: Some(Timestamp(8)), ..append(None, b"") };
        put_append(&mut part, 3, ALONE, &alone);
        assert_eq!(take_append(&mut part).unwrap(), Some((3, ALONE, alone)));
        let mut hostile = BytesMut::from(&u32::MAX.to_be_bytes()[..]);
        assert!(take_append(&mut hostile).is_err());
    }

    #[test]
    fn responses_arrive_as_they_were_sent() {
        let rejected =
            BatchRejection { reason: "no schéma".to_owned(), ..BatchRejection::new(5, 87) };
        let mut buffer = BytesMut::new();
        put_response(&mut buffer, 1, Ok(Offset(7)));
        put_response(&mut buffer, 2, Err(rejected.clone()));
        let mut part = buffer.split_to(buffer.len() - 1);
        assert_eq!(take_response(&mut part), Some((1, Ok(Offset(7)))));
        assert_eq!(take_response(&mut part), None, "the last byte is missing");
        part.unsplit(buffer);
        assert_eq!(take_response(&mut part), Some((2, Err(rejected))));
        assert!(part.is_empty());
    }

    /// The node accepts the connection, and then stalls.
    #[tokio::test]
    async fn no_append_waits_for_a_silent_node() {
        let identity = |node, address| NodeIdentity {
            cluster_id: "c".to_owned(),
            node,
            directory_id: "i".to_owned(),
            broker_epoch: 1,
            directory_epoch: 1,
            address,
            crashes: Vec::new(),
            key: None,
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let silent = identity(2, address.clone());
        let standing = tokio::spawn(async move {
            let mut connections = Vec::new();
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut intake = Intake::new(RequestMemory::new(None));
                hello::receive_hello(&mut stream, &mut intake).await.unwrap();
                let welcome =
                    hello::HelloResponse::Welcome { node: silent.clone(), version: 1, proof: None };
                hello::write(&mut stream, &welcome).await.unwrap();
                connections.push(stream);
            }
        });
        let peers = Peers::new(identity(1, String::new()), Arc::default(), Arc::default(), None);
        peers.set_addresses(&[(NodeId(2), address)].into());
        peers.heard(NodeId(2), 1);
        let (topic, partition) = (TopicId(Uuid::from_u128(7)), PartitionIndex(3));
        let session = peers.begin_appends(NodeId(2), topic, partition);
        let appends = [b"one", b"two"].map(|batch| peers.append(&session, None, batch[..].into()));
        for append in appends {
            assert!(append.await.is_err(), "its outcome is unknown");
        }
        standing.abort();
    }

    #[tokio::test]
    async fn no_append_overtakes_a_rejected_one() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        let intake = Intake::new(RequestMemory::new(None));
        let serving = tokio::spawn(receive(server, intake, |append| match &append.batch[..] {
            b"bad" => Err(BatchRejection::new(4, 2)),
            _ => Ok(Box::pin(async { Ok(Offset(5)) })),
        }));
        let mut sent = BytesMut::new();
        for (id, session, batch) in
            [(1, 1, &b"good"[..]), (2, 1, b"bad"), (3, 1, b"good"), (4, 0, b"bad"), (5, 0, b"good")]
        {
            let one = append(None, batch);
            put_append(&mut sent, id, session, &one);
            sent.put_slice(&one.batch);
        }
        client.write_all(&sent).await.unwrap();
        let mut responses = HashMap::new();
        for _ in 0..5 {
            let id = client.read_u64().await.unwrap();
            responses
                .insert(id, (client.read_u8().await.unwrap(), client.read_i64().await.unwrap()));
            assert_eq!(client.read_u16().await.unwrap(), 0);
        }
        assert_eq!(
            responses,
            [(1, (0, 5)), (2, (4, 2)), (3, (u8::MAX, 0)), (4, (4, 2)), (5, (0, 5))].into()
        );
        drop(client);
        serving.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn connection_with_too_many_ended_sessions_is_closed() {
        let mut sent = BytesMut::new();
        let one = append(None, b"bad");
        for session in 1..=ENDED_MAX as u64 {
            put_append(&mut sent, session, session, &one);
            sent.put_slice(&one.batch);
        }
        let stream = tokio::io::join(&sent[..], tokio::io::sink());
        let intake = Intake::new(RequestMemory::new(None));
        let error = receive(stream, intake, |_| Err(BatchRejection::new(4, 2))).await.unwrap_err();
        assert!(error.to_string().contains("too many sessions"), "{error}");
    }

    #[test]
    fn appends_and_responses_match_their_samples() {
        let mut samples = vltava_samples::Samples::new("peer-appends");
        for one in [append(None, b"a"), append(Some(5), b"a")] {
            let mut bytes = BytesMut::new();
            put_append(&mut bytes, 1, 2, &one);
            bytes.put_slice(&one.batch);
            samples.bytes("append", &bytes);
        }
        let rejected = BatchRejection { reason: "why".to_owned(), ..BatchRejection::new(5, 6) };
        for (id, result) in
            [(1, Ok(Offset(7))), (2, Err(rejected)), (3, Err(BEHIND)), (PING, Ok(Offset(0)))]
        {
            let mut bytes = BytesMut::new();
            put_response(&mut bytes, id, result);
            samples.bytes("answer", &bytes);
        }
        samples.check();
    }
}
