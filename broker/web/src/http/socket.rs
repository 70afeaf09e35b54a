//! The socket of an HTTP connection, with two guards against slow clients.
//!
//! * A client that does not read its response is disconnected after [`HttpConfig::write_timeout`], or within
//!   seconds if other requests wait for the memory of that response.
//! * A connection that closes while the client still sends reads and discards the rest ([`Linger`]).

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use vltava_client::stream::Stream;

use super::linger::Linger;
use super::{HttpConfig, ResponseMemory, Slot};

/// How often a blocked write checks whether others need its memory.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A connection as hyper sees it. Records its activity for the connection limit.
#[derive(Debug)]
pub(super) struct Socket {
    stream: Stream,
    slot: Arc<Slot<super::Client>>,
    write_timeout: Duration,
    linger_timeout: Duration,
    responses: ResponseMemory,
    /// When to check a blocked write next, and since when it has been blocked.
    blocked: Option<(Pin<Box<Sleep>>, Instant)>,
    /// Set once our side is closed.
    linger: Option<Linger>,
}

impl Socket {
    pub(super) fn new(stream: Stream, slot: Arc<Slot<super::Client>>, config: &HttpConfig) -> Self {
        Self {
            stream,
            slot,
            write_timeout: config.write_timeout,
            linger_timeout: config.linger_timeout,
            responses: config.responses.clone(),
            blocked: None,
            linger: None,
        }
    }

    /// Passes on the result of a write, and fails one that has been blocked for too long.
    fn check_write(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.blocked = None;
            self.slot.touch();
            return written;
        }
        let new = || (Box::pin(sleep(CHECK_INTERVAL.min(self.write_timeout))), Instant::now());
        let (next_check, since) = self.blocked.get_or_insert_with(new);
        loop {
            ready!(next_check.as_mut().poll(cx));
            if since.elapsed() >= self.write_timeout || self.responses.is_contended() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            next_check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if buffer.filled().len() > before {
            self.slot.touch();
        }
        read
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.check_write(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.check_write(cx, written)
    }

    /// Responses are not copied, so they hold their memory until they are sent.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, linger, linger_timeout, write_timeout, .. } = &mut *self;
        let linger = match linger {
            Some(linger) => linger,
            none => {
                ready!(Pin::new(&mut *stream).poll_shutdown(cx))?;
                none.insert(Linger::new(*linger_timeout, *write_timeout))
            }
        };
        linger.poll_discard(cx, stream).map(Ok)
    }
}
