//! The socket of an HTTP connection, with two guards against slow clients.
//!
//! * A client that does not read its response is disconnected after [`HttpConfig::write_timeout`], or within
//!   seconds if other requests wait for the memory of that response.
//! * A connection that closes while the client still sends reads and discards some of it. Otherwise the
//!   kernel would reset the connection, and the client might never see the response.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use vltava_client::stream::Stream;

use super::{HttpConfig, ResponseMemory, Slot};

/// How often a blocked write checks whether others need its memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long, and how much, to read and discard after the last response.
const LINGER_TIME_MAX: Duration = Duration::from_secs(1);
const LINGER_BYTES_MAX: usize = 64 << 20;
const DISCARD_BUFFER_BYTES: usize = 16 << 10;

/// See the module.
#[derive(Debug)]
pub(super) struct Socket {
    stream: Stream,
    slot: Arc<Slot<super::Client>>,
    write_timeout: Duration,
    responses: ResponseMemory,
    /// When to check a blocked write next, and since when it has been blocked.
    blocked: Option<(Pin<Box<Sleep>>, Instant)>,
    /// After our side is closed: until when to read on, and how many bytes more.
    lingering: Option<(Pin<Box<Sleep>>, usize)>,
}

impl Socket {
    pub(super) fn new(stream: Stream, slot: Arc<Slot<super::Client>>, config: &HttpConfig) -> Self {
        let (write_timeout, responses) = (config.write_timeout, config.responses.clone());
        Self { stream, slot, write_timeout, responses, blocked: None, lingering: None }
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
        let Self { stream, lingering, .. } = &mut *self;
        let (deadline, left) = match lingering {
            Some(lingering) => lingering,
            none => {
                ready!(Pin::new(&mut *stream).poll_shutdown(cx))?;
                none.insert((Box::pin(sleep(LINGER_TIME_MAX)), LINGER_BYTES_MAX))
            }
        };
        let mut discarded = [0; DISCARD_BUFFER_BYTES];
        while *left > 0 && deadline.as_mut().poll(cx).is_pending() {
            let mut buffer = ReadBuf::new(&mut discarded);
            let read = ready!(Pin::new(&mut *stream).poll_read(cx, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                break;
            }
            *left = left.saturating_sub(buffer.filled().len());
        }
        Poll::Ready(Ok(()))
    }
}
