//! Lets another thread end connections whose tasks cannot run.
//!
//! **Invariant:** a listed descriptor is open. A [`SystemStream`] leaves the list before it closes.
#![allow(unsafe_code, reason = "duplicates of the descriptors would halve the number of clients")]

use std::collections::BTreeSet;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::net::{Shutdown, shutdown};

use super::TcpStream;

/// A set of open connections. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct OpenSockets(Arc<Mutex<BTreeSet<RawFd>>>);

/// A socket of the system, which can be listed in [`OpenSockets`].
#[derive(Debug)]
pub struct SystemStream {
    /// Must be dropped before the socket, and is therefore declared first.
    listing: Option<Listing>,
    socket: tokio::net::TcpStream,
}

/// The entry of one connection in [`OpenSockets`], which is removed when this is dropped.
#[derive(Debug)]
struct Listing {
    sockets: OpenSockets,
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

impl OpenSockets {
    /// Lists `stream` until it is dropped. A simulated stream is not listed.
    pub fn add(&self, stream: &mut TcpStream) {
        if let TcpStream::System(SystemStream { listing: listing @ None, socket }) = stream {
            let descriptor = socket.as_raw_fd();
            self.0.lock().insert(descriptor);
            *listing = Some(Listing { sockets: self.clone(), descriptor });
        }
    }

    /// Shuts down all listed connections, and returns their number. Both ends then read end of file.
    pub fn shut_down(&self) -> usize {
        let mut descriptors = self.0.lock();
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
        self.sockets.0.lock().remove(&self.descriptor);
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_listed_connections_are_shut_down() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connect = async || {
            let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            (client, TcpStream::from(listener.accept().await.unwrap().0))
        };
        let sockets = OpenSockets::default();
        let (mut listed_client, mut listed) = connect().await;
        sockets.add(&mut listed);
        let mut dropped = connect().await;
        sockets.add(&mut dropped.1);
        drop(dropped);
        // This connection usually gets the descriptors of the dropped one.
        let (mut other_client, mut other) = connect().await;

        assert_eq!(sockets.shut_down(), 1);

        assert_eq!(listed_client.read(&mut [0]).await.unwrap(), 0);
        other.write_u8(7).await.unwrap();
        assert_eq!(other_client.read_u8().await.unwrap(), 7);
    }
}
