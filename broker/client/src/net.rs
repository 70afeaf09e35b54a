//! The sockets of clients and nodes: those of the system, or those of a simulated [`Network`].
//!
//! The types have the names and the methods of Tokio's. Only the simulator sets a network.

use std::cell::RefCell;
use std::fmt;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{ToSocketAddrs, lookup_host};

pub use self::disconnector::{Disconnector, SystemStream};

mod disconnector;

thread_local! {
    static NETWORK: RefCell<Option<Rc<dyn Network>>> = const { RefCell::new(None) };
}

/// A connection that is being opened or accepted.
pub type Opening = Pin<Box<dyn Future<Output = io::Result<Box<dyn SimulatedStream>>> + Send>>;

/// A simulated network, as one machine sees it.
pub trait Network {
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn SimulatedListener>>;

    fn connect(&self, address: SocketAddr) -> Opening;
}

/// A listening socket of a [`Network`].
pub trait SimulatedListener: Send + Sync + fmt::Debug {
    fn local_addr(&self) -> SocketAddr;

    /// Waits for the next connection. Cancel-safe.
    fn accept(&self) -> Opening;
}

/// One end of a connection of a [`Network`].
pub trait SimulatedStream: AsyncRead + AsyncWrite + Unpin + Send + Sync + fmt::Debug {
    fn local_addr(&self) -> SocketAddr;

    fn peer_addr(&self) -> SocketAddr;
}

/// Makes all sockets that this thread opens from now on belong to `network`; `None` for the system's.
pub fn set_network(network: Option<Rc<dyn Network>>) {
    NETWORK.set(network);
}

/// A listening socket.
#[derive(Debug)]
pub enum TcpListener {
    System(tokio::net::TcpListener),
    Simulated(Box<dyn SimulatedListener>),
}

impl TcpListener {
    /// Listens on the simulated network if there is one, and otherwise with the result of `bind`.
    pub fn bind_with(
        address: SocketAddr,
        bind: fn(SocketAddr) -> io::Result<tokio::net::TcpListener>,
    ) -> io::Result<Self> {
        match NETWORK.with_borrow(Clone::clone) {
            Some(network) => network.bind(address).map(Self::Simulated),
            None => bind(address).map(Self::System),
        }
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::System(listener) => listener.local_addr(),
            Self::Simulated(listener) => Ok(listener.local_addr()),
        }
    }

    /// Waits for the next connection, and returns it with the address of its other end. Cancel-safe.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Self::System(listener) => {
                let (stream, from) = listener.accept().await?;
                Ok((stream.into(), from))
            }
            Self::Simulated(listener) => {
                let stream = listener.accept().await?;
                let from = stream.peer_addr();
                Ok((TcpStream::Simulated(stream), from))
            }
        }
    }
}

impl From<tokio::net::TcpListener> for TcpListener {
    fn from(listener: tokio::net::TcpListener) -> Self {
        Self::System(listener)
    }
}

/// One end of a connection.
#[derive(Debug)]
pub enum TcpStream {
    System(SystemStream),
    Simulated(Box<dyn SimulatedStream>),
}

impl TcpStream {
    /// Connects to an address. A simulated network has no host names.
    pub async fn connect(address: impl ToSocketAddrs) -> io::Result<Self> {
        if NETWORK.with_borrow(Option::is_none) {
            return tokio::net::TcpStream::connect(address).await.map(Self::from);
        }
        let address = lookup_host(address).await?.next().ok_or(io::ErrorKind::NotFound)?;
        let opening = NETWORK.with_borrow(|it| it.as_ref().map(|network| network.connect(address)));
        opening.ok_or(io::ErrorKind::NetworkDown)?.await.map(Self::Simulated)
    }

    /// The system's socket, for options and calls that a simulated one does not have.
    pub fn system(&self) -> Option<&tokio::net::TcpStream> {
        match self {
            Self::System(stream) => Some(stream.socket()),
            Self::Simulated(_) => None,
        }
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::System(stream) => stream.socket().local_addr(),
            Self::Simulated(stream) => Ok(stream.local_addr()),
        }
    }

    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::System(stream) => stream.socket().peer_addr(),
            Self::Simulated(stream) => Ok(stream.peer_addr()),
        }
    }

    /// Sets `TCP_NODELAY`. A simulated socket always sends at once.
    pub fn set_nodelay(&self, is_set: bool) -> io::Result<()> {
        self.system().map_or(Ok(()), |stream| stream.set_nodelay(is_set))
    }

    /// Reads without consuming. Errors: `Unsupported` for a simulated socket.
    pub async fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.system().ok_or(io::ErrorKind::Unsupported)?.peek(buffer).await
    }
}

impl From<tokio::net::TcpStream> for TcpStream {
    fn from(stream: tokio::net::TcpStream) -> Self {
        Self::System(SystemStream::new(stream))
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::System(stream) => Pin::new(stream.socket_mut()).poll_read(cx, buffer),
            Self::Simulated(stream) => Pin::new(stream).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::System(stream) => Pin::new(stream.socket_mut()).poll_write(cx, bytes),
            Self::Simulated(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::System(stream) => Pin::new(stream.socket_mut()).poll_write_vectored(cx, slices),
            Self::Simulated(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::System(stream) => Pin::new(stream.socket_mut()).poll_flush(cx),
            Self::Simulated(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::System(stream) => Pin::new(stream.socket_mut()).poll_shutdown(cx),
            Self::Simulated(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
