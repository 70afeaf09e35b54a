//! Reads of partitions that other nodes lead, for this node's pipelines and clients.
//!
//! There is one connection to each node, opened on demand, and all reads share it. `frames` has the format,
//! and `server` the leader's side. While reads are in progress, the leader's node also sends pings.
//!
//! **No read waits for a node that is silent, or that is no longer the leader.** It fails, and the task
//! starts another one.
//!
//! Memory: the connection buffers one response at a time, and a task holds one per input.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use vltava_base::tasks;
use vltava_metadata::security::Caller;
use vltava_port::log_access::PartitionAccess;
use vltava_port::log_access::remote::{ReadError, ReadState, RemoteRead};
use vltava_protocol::ids::NodeId;

pub use self::frames::Read;
use self::frames::{Request, missing_bytes, take_response};
use super::hello::Purpose;
use super::intake::SILENT_TIMEOUTS;
use super::{Expected, Peers};

mod frames;
pub(super) mod server;
#[cfg(test)]
mod tests;

/// The maximum number of reads in progress on one connection. Further ones fail.
const READS_MAX: usize = 1 << 16;
/// The maximum size of the requests that wait to be sent. Beyond it, new reads fail.
const UNSENT_BYTES_MAX: usize = 8 << 20;
/// How much the buffer for responses grows at a time: with the bytes that arrive, not as announced.
const RESERVED_BYTES_MIN: usize = 16 << 10;
const RESERVED_BYTES_MAX: usize = 4 << 20;
/// How often to check whether the node is still alive, and still the leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The connections for reads from other nodes.
#[derive(Debug, Default)]
pub(super) struct Reads(Mutex<HashMap<NodeId, Connection>>);

/// Owns the task that connects to one node.
#[derive(Debug)]
struct Connection {
    link: Arc<Link>,
    task: JoinHandle<()>,
}

/// The reads from one node.
#[derive(Debug)]
struct Link {
    state: Mutex<State>,
    /// There are requests to send.
    has_unsent: Notify,
}

#[derive(Debug)]
struct State {
    /// Until their readers drop them.
    reads: HashMap<u64, Slot>,
    next_id: u64,
    unsent: BytesMut,
    /// When bytes last arrived, or no read was in progress.
    heard: Instant,
}

#[derive(Debug)]
struct Slot {
    read: Read,
    state: ReadState,
    waker: Option<Waker>,
}

/// The local replica for a read by another node, or the error for that node.
pub type Opened = Result<Arc<dyn PartitionAccess>, ReadError>;

/// A read in progress. Dropping it cancels the read.
struct Reading {
    link: Arc<Link>,
    id: u64,
}

impl Peers {
    /// Starts a read of a partition that `node` leads. That node checks the permission of `by`, which must
    /// be `None` before cluster version 6.
    pub fn read(
        self: &Arc<Self>,
        node: NodeId,
        read: Read,
        by: Option<Caller>,
    ) -> Box<dyn RemoteRead> {
        if !self.is_alive(node) {
            return Box::new(ReadError::Unreachable);
        }
        let mut connections = self.reads.0.lock();
        let connection = connections.entry(node).or_insert_with(|| {
            let link = Link::new();
            let task =
                tasks::spawn_on(&self.runtime, run(Arc::downgrade(self), node, link.clone()));
            Connection { link, task }
        });
        connection.link.begin(read, by)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
        self.link.close();
    }
}

impl Link {
    fn new() -> Arc<Self> {
        let (reads, unsent) = Default::default();
        let state = Mutex::new(State { reads, next_id: 0, unsent, heard: Instant::now() });
        Arc::new(Self { state, has_unsent: Notify::new() })
    }

    fn begin(self: &Arc<Self>, read: Read, by: Option<Caller>) -> Box<dyn RemoteRead> {
        let state = &mut *self.state.lock();
        if state.reads.len() >= READS_MAX || state.unsent.len() >= UNSENT_BYTES_MAX {
            return Box::new(ReadError::Unreachable);
        }
        let id = state.next_id;
        state.next_id += 1;
        state.reads.insert(id, Slot { read, state: ReadState::Pending, waker: None });
        Request::Read(id, read, by).put(&mut state.unsent);
        self.has_unsent.notify_one();
        Box::new(Reading { link: self.clone(), id })
    }

    /// Passes a response on to its reader, unless that has ended the read.
    fn deliver(&self, id: u64, response: ReadState) {
        let mut state = self.state.lock();
        let waker = state.reads.get_mut(&id).and_then(|slot| slot.set(response));
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Fails the reads whose partitions this node is not known to lead any more.
    fn fail_deposed(&self, is_deposed: impl Fn(&Read) -> bool) {
        let mut state = self.state.lock();
        let State { reads, unsent, .. } = &mut *state;
        let mut wakers = Vec::new();
        for (id, slot) in reads.iter_mut().filter(|(_, it)| it.is_open() && is_deposed(&it.read)) {
            wakers.extend(slot.set(ReadState::Done(Err(ReadError::NoLeader))));
            Request::Cancel(*id).put(unsent);
            self.has_unsent.notify_one();
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Fails all reads in progress, because the connection has ended.
    fn close(&self) {
        let mut state = self.state.lock();
        state.unsent.clear();
        let fail = |slot: &mut Slot| slot.set(ReadState::Done(Err(ReadError::Unreachable)));
        let wakers: Vec<_> = state.reads.values_mut().filter_map(fail).collect();
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// How long reads have been in progress without any bytes from the node.
    fn silence(&self) -> Option<Duration> {
        let mut state = self.state.lock();
        if state.reads.values().any(Slot::is_open) {
            return Some(state.heard.elapsed());
        }
        state.heard = Instant::now();
        None
    }

    /// Waits until there are requests to send. Cancel-safe.
    async fn wait_for_requests(&self) {
        while self.state.lock().unsent.is_empty() {
            self.has_unsent.notified().await;
        }
    }

    /// Sends requests and receives responses, until the connection fails.
    async fn exchange(&self, stream: impl AsyncRead + AsyncWrite) -> io::Result<Infallible> {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let sending = async {
            loop {
                self.wait_for_requests().await;
                let requests = self.state.lock().unsent.split();
                writer.write_all(&requests).await?;
                writer.flush().await?;
            }
        };
        let receiving = async {
            let mut buffer = BytesMut::new();
            loop {
                let missing = missing_bytes(&buffer).min(RESERVED_BYTES_MAX);
                if buffer.capacity() - buffer.len() < missing {
                    buffer.reserve(missing.max(RESERVED_BYTES_MIN));
                }
                if reader.read_buf(&mut buffer).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                self.state.lock().heard = Instant::now();
                while let Some((id, response)) = take_response(&mut buffer)? {
                    self.deliver(id, response);
                }
            }
        };
        tokio::select! {
            failure = sending => failure,
            failure = receiving => failure,
        }
    }
}

impl Slot {
    fn is_open(&self) -> bool {
        !matches!(self.state, ReadState::Done(_))
    }

    /// Returns the waker, to be called without the lock.
    fn set(&mut self, state: ReadState) -> Option<Waker> {
        if !self.is_open() {
            return None;
        }
        self.state = state;
        self.waker.take()
    }
}

impl RemoteRead for Reading {
    fn poll(&mut self, waker: &Waker) -> ReadState {
        let mut state = self.link.state.lock();
        let slot = state.reads.get_mut(&self.id).expect("it is removed when this is dropped");
        slot.waker = Some(waker.clone());
        slot.state.clone()
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        let mut state = self.link.state.lock();
        if state.reads.remove(&self.id).is_some_and(|slot| slot.is_open()) {
            Request::Cancel(self.id).put(&mut state.unsent);
            self.link.has_unsent.notify_one();
        }
    }
}

/// Connects to a node whenever there are requests for it.
async fn run(peers: Weak<Peers>, node: NodeId, link: Arc<Link>) {
    let Some(watchdog) = peers.upgrade().map(|it| it.watchdog("read from other nodes")) else {
        return;
    };
    loop {
        link.wait_for_requests().await;
        link.state.lock().heard = Instant::now();
        let exchange = async {
            let known = peers.upgrade().ok_or(io::ErrorKind::NotConnected)?;
            let address = known.address_of(node)?;
            let stream = known.dial(&address, Expected::Node(node), Purpose::PipelineReads).await?;
            drop(known);
            link.exchange(stream).await
        };
        let failure = tokio::select! {
            failure = watchdog.catch(exchange) => failure,
            failure = watchdog.catch(watch(&peers, node, &link)) => failure,
        };
        let Err(error) = failure.unwrap_or_else(|| Err(io::ErrorKind::ConnectionAborted.into()));
        if error.kind() == io::ErrorKind::InvalidData {
            tracing::warn!(%node, %error, "cannot decode the records from a node");
        } else {
            tracing::debug!(%node, %error, "the read connection closed");
        }
        link.close();
    }
}

/// Returns once the node does not respond any more.
async fn watch(peers: &Weak<Peers>, node: NodeId, link: &Link) -> io::Result<Infallible> {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let peers = peers.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        let leader_of = |read: &Read| peers.leaders.get(read.topic, read.partition);
        link.fail_deposed(|read| leader_of(read).is_none_or(|leader| leader.node != node));
        let is_silent = |silence| silence > SILENT_TIMEOUTS * peers.timeout();
        if link.silence().is_some_and(|silence| is_silent(silence) || !peers.is_alive(node)) {
            return Err(io::ErrorKind::TimedOut.into());
        }
    }
}
