//! A connection of the floor. Unlike a client's `Wire`, it copies data only if the socket is full.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use bytes::{Buf, BytesMut};
use rustix::event::epoll::{self, EventData, EventFlags};

/// The most bytes of one read, and the longest request.
const INCOMING_BYTES: usize = 1 << 20;

/// A non-blocking socket that is registered with `epoll`.
pub(super) struct Link {
    socket: TcpStream,
    epoll: Rc<OwnedFd>,
    token: EventData,
    /// The data that the socket has not taken yet. The client's timeout limits it.
    unsent: BytesMut,
}

impl Link {
    pub(super) fn new(socket: TcpStream, epoll: Rc<OwnedFd>, token: usize) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let token = EventData::new_u64(token as u64);
        epoll::add(&epoll, &socket, token, EventFlags::IN)?;
        Ok(Self { socket, epoll, token, unsent: BytesMut::new() })
    }

    /// Sends `bytes` with one system call, and keeps what the socket does not take.
    pub(super) fn send(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        if self.unsent.is_empty() {
            bytes.advance(moved(self.socket.write(bytes))?);
            if bytes.is_empty() {
                return Ok(());
            }
            epoll::modify(&self.epoll, &self.socket, self.token, EventFlags::IN | EventFlags::OUT)?;
        }
        self.unsent.extend_from_slice(bytes);
        Ok(())
    }

    /// Continues to send, after `epoll` has reported that the socket has space.
    pub(super) fn send_rest(&mut self) -> io::Result<()> {
        let sent = moved(self.socket.write(&self.unsent))?;
        self.unsent.advance(sent);
        if self.unsent.is_empty() {
            epoll::modify(&self.epoll, &self.socket, self.token, EventFlags::IN)?;
        }
        Ok(())
    }

    /// Reads once. If more has arrived, `epoll` reports the socket again.
    pub(super) fn receive(&mut self, incoming: &mut Incoming) -> io::Result<()> {
        incoming.filled += moved(self.socket.read(&mut incoming.buffer[incoming.filled..]))?;
        Ok(())
    }
}

/// The data that a link has received and that is not processed yet.
#[derive(Clone)]
pub(super) struct Incoming {
    buffer: Vec<u8>,
    filled: usize,
}

impl Incoming {
    pub(super) fn new() -> Self {
        Self { buffer: vec![0; INCOMING_BYTES], filled: 0 }
    }

    pub(super) fn bytes(&mut self) -> &mut [u8] {
        &mut self.buffer[..self.filled]
    }

    /// Removes the first `bytes`. The rest, which is usually empty, moves to the start.
    pub(super) fn consume(&mut self, bytes: usize) {
        self.buffer.copy_within(bytes..self.filled, 0);
        self.filled -= bytes;
    }
}

/// The number of bytes that a non-blocking read or write has moved. A closed connection is an error.
fn moved(result: io::Result<usize>) -> io::Result<usize> {
    match result {
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
        result => result,
    }
}
