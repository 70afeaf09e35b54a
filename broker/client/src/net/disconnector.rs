//! Lets another thread end connections whose tasks cannot run.
//!
//! **Invariant:** a listed descriptor is open. A [`SystemStream`] leaves the list before it closes.
#![allow(unsafe_code, reason = "duplicates of the descriptors would halve the number of clients")]

use std::collections::BTreeSet;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustix::net::{Shutdown, accept, shutdown};

use super::{TcpListener, TcpStream};

/// The most waiting connections that one call ends.
const WAITING_MAX: usize = 1024;

/// The connections of a listener. Clones share them.
#[derive(Clone, Debug)]
pub struct Disconnector {
    /// Weak, so that the port closes as soon as its server stops accepting.
    listener: Weak<TcpListener>,
    listed: Arc<Mutex<BTreeSet<RawFd>>>,
}

/// A socket of the system, which can be listed in a [`Disconnector`].
#[derive(Debug)]
pub struct SystemStream {
    /// Must be dropped before the socket, and is therefore declared first.
    listing: Option<Listing>,
    socket: tokio::net::TcpStream,
}

/// The entry of one connection in a [`Disconnector`], which is removed when this is dropped.
#[derive(Debug)]
struct Listing {
    listed: Arc<Mutex<BTreeSet<RawFd>>>,
    descriptor: RawFd,
}

impl SystemStream {
    pub(super) fn new(socket: tokio::net::TcpStream) -> Self {
        Self { listing: None, socket }
    }

    pub(super) fn socket(&self) -> &tokio::net::TcpStream {
        &self.socket
    }

    /// The socket, for reads and writes. The caller must not replace it.
    pub fn socket_mut(&mut self) -> &mut tokio::net::TcpStream {
        &mut self.socket
    }
}

impl Disconnector {
    pub fn new(listener: &Arc<TcpListener>) -> Self {
        Self { listener: Arc::downgrade(listener), listed: Arc::default() }
    }

    /// Lists `stream` until it is dropped. A simulated stream is not listed.
    pub fn add(&self, stream: &mut TcpStream) {
        if let TcpStream::System(SystemStream { listing: listing @ None, socket }) = stream {
            let descriptor = socket.as_raw_fd();
            self.listed.lock().insert(descriptor);
            *listing = Some(Listing { listed: self.listed.clone(), descriptor });
        }
    }

    /// Ends the listed connections and those that wait to be accepted, and returns their number.
    pub fn disconnect_all(&self) -> usize {
        let listed = self.shut_down_listed();
        let listener = self.listener.upgrade();
        let Some(TcpListener::System(listener)) = listener.as_deref() else { return listed };
        // The socket does not block, so accepting fails once no connection waits.
        listed + (0..WAITING_MAX).map_while(|_| accept(listener).ok()).count()
    }

    fn shut_down_listed(&self) -> usize {
        let mut descriptors = self.listed.lock();
        let count = descriptors.len();
        while let Some(descriptor) = descriptors.pop_first() {
            // SAFETY: The stream closes its descriptor only after it has dropped its listing, which needs
            // the lock that is held here.
            let socket = unsafe { BorrowedFd::borrow_raw(descriptor) };
            // This fails only if the connection has ended already.
            let _ = shutdown(socket, Shutdown::Both);
        }
        count
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        self.listed.lock().remove(&self.descriptor);
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn only_listed_and_waiting_connections_are_ended() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listener = Arc::new(TcpListener::from(listener));
        let address = listener.local_addr().unwrap();
        let connect = async || {
            let client = TcpStream::connect(address).await.unwrap();
            (client, listener.accept().await.unwrap().0)
        };
        let disconnector = Disconnector::new(&listener);
        let (mut listed_client, mut listed) = connect().await;
        disconnector.add(&mut listed);
        let mut dropped = connect().await;
        disconnector.add(&mut dropped.1);
        drop(dropped);
        // This connection usually gets the descriptors of the dropped one.
        let (mut other_client, mut other) = connect().await;
        let mut waiting = TcpStream::connect(address).await.unwrap();

        let mut ended = 0;
        // The server's side of a handshake may complete after the client's.
        while ended < 2 {
            ended += disconnector.disconnect_all();
        }

        assert_eq!(listed_client.read(&mut [0]).await.unwrap(), 0);
        assert_eq!(waiting.read(&mut [0]).await.unwrap(), 0);
        other.write_u8(7).await.unwrap();
        assert_eq!(other_client.read_u8().await.unwrap(), 7);
    }
}
