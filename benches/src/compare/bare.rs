//! A baseline loop: what this machine itself needs for the bytes that a broker receives and sends.
//!
//! ```text
//! read ──whole frame──> Service::respond ──prepared response, correlation id patched──> writev
//! ```
//!
//! It has one thread, non-blocking sockets and one `poll` for all of them. The only code of ours in it is the
//! encoders. It validates nothing, stores nothing and guarantees nothing, so no broker can need much less.
//! The client is the same code that drives the brokers, and it runs at about the same time. So the broker's
//! time per gibibyte divided by this thread's time is the overhead of being a broker.

use std::io::{ErrorKind, IoSlice};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::panic::resume_unwind;
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use vltava_benches::runs::Clock;
use vltava_protocol::frame::FRAME_LENGTH_BYTES;

use super::target::Spent;
use crate::error::{BenchError, io_error};

mod services;

pub(crate) use services::{Echo, Response, Sink, SyncedEcho};

/// The timeout for a client that does nothing.
const TIMEOUT: Timespec = Timespec { tv_sec: 60, tv_nsec: 0 };
/// The longest accepted request: the clients here send batches of 64 KiB.
const FRAME_BYTES_MAX: usize = 2 << 20;

/// How a baseline loop responds to requests.
pub(crate) trait Service: Send {
    /// Responds to request number `turn` of a connection, counted from 0. `frame` is complete and includes
    /// its length.
    fn respond(&mut self, turn: usize, frame: &[u8]) -> Result<Response, BenchError>;
}

/// Connects `client` to `service` through this many connections. The client must open all of them at once and
/// close them at the end. Returns the client's result and the time spent: the CPU time is the loop's
/// only.
pub(crate) fn beside<T>(
    service: &mut impl Service,
    connections: usize,
    client: impl FnOnce(SocketAddr) -> Result<T, BenchError>,
) -> Result<(T, Spent), BenchError> {
    let failed = || io_error("cannot listen for a bare loop");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(failed())?;
    let address = listener.local_addr().map_err(failed())?;
    thread::scope(|scope| {
        let server = scope.spawn(move || serve(&listener, connections, service));
        let started = Instant::now();
        let done = client(address);
        let wall = started.elapsed();
        // If both failed, the loop knows the cause: the client only saw a closed connection.
        let cpu_time = server.join().unwrap_or_else(|panic| resume_unwind(panic))?;
        Ok((done?, Spent { wall, cpu_time }))
    })
}

/// Serves until all connections are closed. Returns the CPU time of this thread.
fn serve(
    listener: &TcpListener,
    connections: usize,
    service: &mut impl Service,
) -> Result<Duration, BenchError> {
    let mut open = Vec::with_capacity(connections);
    for _ in 0..connections {
        wait(&mut [PollFd::new(listener, PollFlags::IN)])?;
        let (socket, _) = listener.accept().map_err(io_error("cannot accept"))?;
        open.push(Connection::new(socket)?);
    }
    while !open.is_empty() {
        let mut polled: Vec<_> = open.iter().map(Connection::polled).collect();
        wait(&mut polled)?;
        let can_move: Vec<bool> = polled.iter().map(|fd| !fd.revents().is_empty()).collect();
        for (connection, can_move) in open.iter_mut().zip(can_move) {
            if can_move {
                connection.advance(service)?;
            }
        }
        open.retain(|connection| connection.is_open);
    }
    Ok(Clock::Thread.read())
}

fn wait(polled: &mut [PollFd<'_>]) -> Result<(), BenchError> {
    match poll(polled, Some(&TIMEOUT)) {
        Ok(0) => Err(BenchError::TooLong("the client of a bare loop")),
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(error) => Err(io_error("cannot wait for sockets")(error.into())),
    }
}

/// One client. Nothing is read from it while a response is being sent.
struct Connection {
    socket: TcpStream,
    is_open: bool,
    /// The number of requests that got a response.
    turn: usize,
    incoming: Vec<u8>,
    /// The number of bytes of `incoming` that have arrived.
    filled: usize,
    outgoing: Option<Response>,
    /// The number of bytes of `outgoing` that are sent.
    sent: usize,
}

impl Connection {
    fn new(socket: TcpStream) -> Result<Self, BenchError> {
        let failed = || io_error("cannot set up a connection");
        socket.set_nodelay(true).map_err(failed())?;
        socket.set_nonblocking(true).map_err(failed())?;
        let incoming = vec![0; FRAME_LENGTH_BYTES];
        let outgoing = None;
        let sent = 0;
        Ok(Self { socket, is_open: true, turn: 0, incoming, filled: 0, outgoing, sent })
    }

    fn polled(&self) -> PollFd<'_> {
        let flags = if self.outgoing.is_some() { PollFlags::OUT } else { PollFlags::IN };
        PollFd::new(&self.socket, flags)
    }

    /// Sends, reads and responds until the socket would block.
    fn advance(&mut self, service: &mut impl Service) -> Result<(), BenchError> {
        while self.is_open && self.send()? {
            let asked = self.reserve()?;
            let spare = &mut self.incoming[self.filled..self.filled + asked];
            let got = match rustix::io::read(&self.socket, spare) {
                Ok(0) | Err(Errno::CONNRESET) => {
                    self.is_open = false;
                    break;
                }
                Ok(got) => got,
                Err(Errno::AGAIN) => break,
                Err(Errno::INTR) => continue,
                Err(error) => return Err(io_error("cannot receive")(error.into())),
            };
            self.filled += got;
            if let Some(end) = self.frame_end()?.filter(|end| *end <= self.filled) {
                self.outgoing = Some(service.respond(self.turn, &self.incoming[..end])?);
                self.turn += 1;
                self.incoming.copy_within(end..self.filled, 0);
                self.filled -= end;
            }
            if got < asked {
                // The socket is drained, so there is no need to read again.
                self.send()?;
                break;
            }
        }
        Ok(())
    }

    /// Sends as much of the response as the socket takes. Returns whether all of it is sent.
    fn send(&mut self) -> Result<bool, BenchError> {
        while let Some(response) = &self.outgoing {
            let mut parts = response.parts().map(IoSlice::new);
            let mut rest = &mut parts[..];
            IoSlice::advance_slices(&mut rest, self.sent);
            match rustix::io::writev(&self.socket, rest) {
                Ok(taken) => self.sent += taken,
                Err(Errno::AGAIN) => return Ok(false),
                Err(Errno::INTR) => {}
                Err(Errno::CONNRESET | Errno::PIPE) => {
                    self.is_open = false;
                    return Ok(false);
                }
                Err(error) => return Err(io_error("cannot send")(error.into())),
            }
            if self.sent == response.bytes() {
                self.outgoing = None;
                self.sent = 0;
            }
        }
        Ok(true)
    }

    /// Reserves space for the rest of a frame and the length of the next one, so that a frame of a busy
    /// producer needs only one read and is not copied. Returns the size of that space.
    fn reserve(&mut self) -> Result<usize, BenchError> {
        let end = self.frame_end()?.map_or(FRAME_LENGTH_BYTES, |end| end + FRAME_LENGTH_BYTES);
        if self.incoming.len() < end {
            self.incoming.resize(end, 0);
        }
        Ok(end - self.filled)
    }

    /// The end of the first frame, if its length has arrived.
    fn frame_end(&self) -> Result<Option<usize>, BenchError> {
        let Some(length) = self.incoming[..self.filled].first_chunk() else { return Ok(None) };
        match usize::try_from(i32::from_be_bytes(*length)) {
            Ok(length) if length <= FRAME_BYTES_MAX => Ok(Some(FRAME_LENGTH_BYTES + length)),
            _ => Err(io_error("a request is too long")(ErrorKind::InvalidData.into())),
        }
    }
}
