//! Writes the frames of a link to its connection. One thread may start a frame, and another complete it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::AsyncWrite;
use vltava_base::clock::Clock;
use vltava_replication::codec::{Encoder, PeerFrame};

/// How long a socket may accept no data.
const STALL_MAX: Duration = Duration::from_secs(10);
/// The maximum number of buffers per write.
const SLICES_MAX: usize = 64;
/// The capacity that the list of messages keeps between frames.
const MESSAGES_KEPT: usize = 64;

/// The sending half of a link's connection.
pub(super) struct FrameWriter {
    stream: Pin<Box<dyn AsyncWrite + Send>>,
    /// The next frame. It is filled and [started](FrameWriter::start) under the same lock.
    pub(super) frame: PeerFrame,
    encoder: Encoder,
    clock: Arc<Clock>,
    /// The rest of the frames that were started.
    unsent: VecDeque<Bytes>,
    /// Whether all frames have reached the socket.
    is_idle: bool,
    /// The error of [`FrameWriter::try_complete`], until [`FrameWriter::complete`] reports it.
    failure: Option<io::Error>,
}

impl FrameWriter {
    pub(super) fn new(
        stream: impl AsyncWrite + Send + 'static,
        broker_epoch: u64,
        clock: Arc<Clock>,
    ) -> Self {
        let stream = Box::pin(stream);
        let unsent = VecDeque::new();
        let frame = PeerFrame { broker_epoch, ..PeerFrame::default() };
        let encoder = Encoder::default();
        Self { stream, frame, encoder, clock, unsent, is_idle: true, failure: None }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Encodes the next frame after those that are not complete, and empties it. Returns its size in bytes.
    pub(super) fn start(&mut self) -> usize {
        self.frame.sent_at = self.clock.machine();
        let bytes = self.encoder.encode(&self.frame, &mut self.unsent);
        self.frame.messages.clear();
        self.frame.messages.shrink_to(MESSAGES_KEPT);
        self.frame.leaders = Vec::new();
        self.is_idle = false;
        bytes
    }

    /// Writes as much as the socket accepts without waiting.
    pub(super) fn try_complete(&mut self) {
        while !self.is_idle {
            match self.poll_progress(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => return self.failure = Some(error),
                Poll::Pending => return,
            }
        }
    }

    /// Writes all frames that were started.
    pub(super) async fn complete(&mut self) -> io::Result<()> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        while !self.is_idle {
            let step = tokio::time::timeout(STALL_MAX, poll_fn(|cx| self.poll_progress(cx))).await;
            step.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
        }
        Ok(())
    }

    /// Makes one write, or flushes the stream after the last one.
    fn poll_progress(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.unsent.is_empty() {
            ready!(self.stream.as_mut().poll_flush(cx))?;
            self.is_idle = true;
            return Poll::Ready(Ok(()));
        }
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let count = self.unsent.len().min(SLICES_MAX);
        slices.iter_mut().zip(&self.unsent).for_each(|(slice, piece)| *slice = IoSlice::new(piece));
        let mut written = ready!(self.stream.as_mut().poll_write_vectored(cx, &slices[..count]))?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        while let Some(piece) = self.unsent.pop_front_if(|piece| piece.len() <= written) {
            written -= piece.len();
        }
        if let Some(piece) = self.unsent.front_mut() {
            piece.advance(written);
        }
        Poll::Ready(Ok(()))
    }
}
