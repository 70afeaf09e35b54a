//! TCP between simulated machines.
//!
//! As with TCP, the bytes of a connection arrive in order, or the connection breaks. A silent link loses
//! nothing: it holds its packets until it is healed, as retransmissions would.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use vltava_client::net::{self, Opening, SimulatedListener, SimulatedStream};

use crate::history::{self, Random};
use crate::system;

/// The most bytes of one direction of a connection that are sent and not read yet.
const WINDOW_BYTES: usize = 64 << 10;
const LATENCY_MICROS: Range<u64> = 50..500;
const EPHEMERAL_PORTS: Range<usize> = 32_768..61_000;

/// The fault of one direction between two machines.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LinkFault {
    /// Adds this latency.
    Slow(Duration),
    Silent,
}

#[derive(Debug)]
enum Packet {
    Open,
    Opened,
    Data(Vec<u8>),
    Close,
    Reset,
}

/// One end of a connection. The ends of a connection have the numbers `n` and `n ^ 1`.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "these states are independent")]
struct End {
    address: SocketAddr,
    /// The packets on their way to the other end, each with the earliest time of its arrival.
    sent: VecDeque<(Duration, Packet)>,
    unread: VecDeque<u8>,
    /// The bytes that the other end has not read yet.
    window_used: usize,
    is_open: bool,
    /// The other end sends no more.
    has_eof: bool,
    is_reset: bool,
    /// No process has this end any more.
    is_dropped: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl End {
    fn new(address: SocketAddr) -> Self {
        Self {
            address,
            sent: VecDeque::new(),
            unread: VecDeque::new(),
            window_used: 0,
            is_open: false,
            has_eof: false,
            is_reset: false,
            is_dropped: false,
            reader: None,
            writer: None,
        }
    }

    fn wake(&mut self) {
        [self.reader.take(), self.writer.take()].into_iter().flatten().for_each(Waker::wake);
    }
}

/// The connections that a listener has not accepted yet.
#[derive(Debug, Default)]
struct Backlog {
    ends: VecDeque<usize>,
    acceptor: Option<Waker>,
}

#[derive(Debug)]
struct State {
    random: Random,
    ends: Vec<End>,
    listeners: BTreeMap<SocketAddr, Backlog>,
    /// Each end with sent packets is either here, with the time of its first one, or in `held`.
    due: BTreeSet<(Duration, usize)>,
    held: Vec<usize>,
    faults: BTreeMap<(IpAddr, IpAddr), LinkFault>,
    without_power: BTreeSet<IpAddr>,
}

impl State {
    fn link(&self, from: usize) -> (IpAddr, IpAddr) {
        (self.ends[from].address.ip(), self.ends[from ^ 1].address.ip())
    }

    fn send(&mut self, from: usize, packet: Packet) {
        let mut arrival = system::now() + self.random.micros(LATENCY_MICROS);
        if let Some(LinkFault::Slow(latency)) = self.faults.get(&self.link(from)) {
            arrival += *latency;
        }
        if self.ends[from].sent.is_empty() {
            self.due.insert((arrival, from));
        }
        self.ends[from].sent.push_back((arrival, packet));
    }

    fn receive(&mut self, to: usize, packet: Packet) {
        let end = &mut self.ends[to];
        match packet {
            Packet::Open => {
                let Some(backlog) = self.listeners.get_mut(&end.address) else {
                    end.is_dropped = true;
                    return self.send(to, Packet::Reset);
                };
                end.is_open = true;
                backlog.ends.push_back(to);
                backlog.acceptor.take().into_iter().for_each(Waker::wake);
                self.send(to, Packet::Opened);
            }
            Packet::Opened | Packet::Data(_) if end.is_dropped => self.send(to, Packet::Reset),
            Packet::Opened => end.is_open = true,
            Packet::Data(bytes) => {
                history::note_bytes(&bytes);
                end.unread.extend(&bytes);
            }
            Packet::Close => end.has_eof = true,
            Packet::Reset => end.is_reset = true,
        }
        self.ends[to].wake();
    }

    fn close(&mut self, end: usize) {
        if !std::mem::replace(&mut self.ends[end].is_dropped, true) {
            let unread = std::mem::take(&mut self.ends[end].unread);
            self.send(end, if unread.is_empty() { Packet::Close } else { Packet::Reset });
        }
    }

    fn retransmit(&mut self) {
        for end in std::mem::take(&mut self.held) {
            self.due.insert((system::now() + self.random.millis(0..200), end));
        }
    }

    /// The ends that a process on this machine has, or can accept.
    fn ends_of(&self, machine: IpAddr) -> Vec<usize> {
        let is_owned = |number: &usize| {
            let end = &self.ends[*number];
            let has_dialed = number.is_multiple_of(2);
            end.address.ip() == machine && !end.is_dropped && (has_dialed || end.is_open)
        };
        (0..self.ends.len()).filter(is_owned).collect()
    }
}

/// All links and connections. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Network(Arc<Mutex<State>>);

impl Network {
    pub(crate) fn new(random: Random) -> Self {
        Self(Arc::new(Mutex::new(State {
            random,
            ends: Vec::new(),
            listeners: BTreeMap::new(),
            due: BTreeSet::new(),
            held: Vec::new(),
            faults: BTreeMap::new(),
            without_power: BTreeSet::new(),
        })))
    }

    /// Connects a new process on `machine`, which has power from now on.
    pub(crate) fn attach(&self, machine: IpAddr) -> Interface {
        let mut state = self.0.lock();
        state.without_power.remove(&machine);
        state.retransmit();
        Interface { network: self.clone(), machine }
    }

    /// Closes the sockets of a process that has ended, as its kernel would.
    pub(crate) fn detach(&self, machine: IpAddr) {
        let mut state = self.0.lock();
        state.listeners.retain(|address, _| address.ip() != machine);
        for end in state.ends_of(machine) {
            state.close(end);
        }
    }

    /// Makes a machine forget its sockets. Others learn of that only when they reach its next process.
    pub(crate) fn cut_power(&self, machine: IpAddr) {
        let state = &mut *self.0.lock();
        state.without_power.insert(machine);
        state.listeners.retain(|address, _| address.ip() != machine);
        for end in state.ends_of(machine) {
            state.ends[end].is_dropped = true;
        }
        let ends = &mut state.ends;
        state.due.retain(|(_, end)| ends[*end].address.ip() != machine);
        state.held.retain(|end| ends[*end].address.ip() != machine);
        ends.iter_mut().filter(|end| end.address.ip() == machine).for_each(|end| end.sent.clear());
    }

    /// Breaks all connections between two machines.
    pub(crate) fn reset(&self, one: IpAddr, other: IpAddr) {
        let mut state = self.0.lock();
        for end in state.ends_of(one) {
            if state.link(end).1 == other {
                state.receive(end, Packet::Reset);
                state.receive(end ^ 1, Packet::Reset);
            }
        }
    }

    /// Sets the fault of the direction from one machine to another, or ends it.
    pub(crate) fn set_fault(&self, from: IpAddr, to: IpAddr, fault: Option<LinkFault>) {
        let mut state = self.0.lock();
        match fault {
            Some(fault) => state.faults.insert((from, to), fault),
            None => state.faults.remove(&(from, to)),
        };
        state.retransmit();
    }

    /// When the next packet arrives.
    pub(crate) fn next_due(&self) -> Option<Duration> {
        self.0.lock().due.first().map(|(at, _)| *at)
    }

    /// Delivers the packets that are due, and passes the machine of each to `on_arrival`.
    pub(crate) fn deliver(&self, mut on_arrival: impl FnMut(IpAddr)) {
        let mut state = self.0.lock();
        while let Some((at, from)) = state.due.first().copied()
            && at <= system::now()
        {
            state.due.pop_first();
            let link = state.link(from);
            if state.faults.get(&link) == Some(&LinkFault::Silent)
                || state.without_power.contains(&link.1)
            {
                state.held.push(from);
                continue;
            }
            let (_, packet) = state.ends[from].sent.pop_front().expect("it was due");
            if let Some(next) = state.ends[from].sent.front().map(|(at, _)| *at) {
                state.due.insert((next, from));
            }
            state.receive(from ^ 1, packet);
            on_arrival(link.1);
        }
    }
}

/// The network as one machine sees it.
#[derive(Debug)]
pub(crate) struct Interface {
    network: Network,
    machine: IpAddr,
}

impl net::Network for Interface {
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn SimulatedListener>> {
        let mut state = self.network.0.lock();
        if state.listeners.contains_key(&address) {
            return Err(ErrorKind::AddrInUse.into());
        }
        state.listeners.insert(address, Backlog::default());
        Ok(Box::new(Listener { network: self.network.clone(), address }))
    }

    fn connect(&self, address: SocketAddr) -> Opening {
        let mut state = self.network.0.lock();
        let end = state.ends.len();
        let port = EPHEMERAL_PORTS.start + end % EPHEMERAL_PORTS.len();
        state.ends.extend([SocketAddr::new(self.machine, port as u16), address].map(End::new));
        state.send(end, Packet::Open);
        let stream = Stream { network: self.network.clone(), end };
        Box::pin(async move {
            poll_fn(|cx| stream.poll_open(cx)).await?;
            Ok(Box::new(stream) as Box<dyn SimulatedStream>)
        })
    }
}

#[derive(Debug)]
struct Listener {
    network: Network,
    address: SocketAddr,
}

impl SimulatedListener for Listener {
    fn local_addr(&self) -> SocketAddr {
        self.address
    }

    fn accept(&self) -> Opening {
        let network = self.network.clone();
        let address = self.address;
        Box::pin(poll_fn(move |cx| {
            let mut state = network.0.lock();
            let backlog = state.listeners.get_mut(&address).expect("the listener exists");
            let Some(end) = backlog.ends.pop_front() else {
                backlog.acceptor = Some(cx.waker().clone());
                return Poll::Pending;
            };
            let stream = Stream { network: network.clone(), end };
            Poll::Ready(Ok(Box::new(stream) as Box<dyn SimulatedStream>))
        }))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let mut state = self.network.0.lock();
        for end in state.listeners.remove(&self.address).unwrap_or_default().ends {
            state.close(end);
        }
    }
}

#[derive(Debug)]
struct Stream {
    network: Network,
    end: usize,
}

impl Stream {
    fn poll_open(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let end = &mut self.network.0.lock().ends[self.end];
        if end.is_open {
            Poll::Ready(Ok(()))
        } else if end.is_reset {
            Poll::Ready(Err(ErrorKind::ConnectionRefused.into()))
        } else {
            end.writer = Some(cx.waker().clone());
            Poll::Pending
        }
    }
}

impl SimulatedStream for Stream {
    fn local_addr(&self) -> SocketAddr {
        self.network.0.lock().ends[self.end].address
    }

    fn peer_addr(&self) -> SocketAddr {
        self.network.0.lock().ends[self.end ^ 1].address
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.network.0.lock();
        let end = &mut state.ends[self.end];
        if end.is_reset {
            return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
        }
        if end.unread.is_empty() && !end.has_eof {
            end.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let (first, _) = end.unread.as_slices();
        let count = first.len().min(buffer.remaining());
        buffer.put_slice(&first[..count]);
        end.unread.drain(..count);
        let sender = &mut state.ends[self.end ^ 1];
        sender.window_used -= count;
        sender.writer.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.network.0.lock();
        let end = &mut state.ends[self.end];
        if end.is_reset {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        let room = WINDOW_BYTES - end.window_used;
        if room == 0 {
            end.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let mut bytes = Vec::new();
        for slice in slices {
            bytes.extend_from_slice(&slice[..slice.len().min(room - bytes.len())]);
        }
        let count = bytes.len();
        end.window_used += count;
        state.send(self.end, Packet::Data(bytes));
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.network.0.lock().send(self.end, Packet::Close);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.network.0.lock().close(self.end);
    }
}
