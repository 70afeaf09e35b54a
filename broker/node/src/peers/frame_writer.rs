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
use vltava_replication::codec::{PeerFrame, encode};
use vltava_replication::leaders::Leader;
use vltava_replication::replica::message::PeerMessage;

use crate::clock::Clock;

/// How long a socket may accept no data.
const STALL_MAX: Duration = Duration::from_secs(10);
/// The maximum number of buffers per write.
const SLICES_MAX: usize = 64;

/// The contents of a frame.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) messages: Vec<PeerMessage>,
    pub(super) leaders: Vec<Leader>,
}

/// The sending half of a link's connection.
pub(super) struct FrameWriter {
    stream: Pin<Box<dyn AsyncWrite + Send>>,
    broker_epoch: u64,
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
        let (stream, unsent) = (Box::pin(stream), VecDeque::new());
        Self { stream, broker_epoch, clock, unsent, is_idle: true, failure: None }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Encodes a frame after those that are not complete. Returns its size in bytes.
    pub(super) fn start(&mut self, Contents { messages, leaders }: Contents) -> usize {
        let (broker_epoch, sent_at) = (self.broker_epoch, self.clock.machine());
        let pieces = encode(&PeerFrame { broker_epoch, sent_at, messages, leaders });
        let bytes = pieces.iter().map(Bytes::len).sum();
        self.unsent.extend(pieces.into_iter().filter(|piece| !piece.is_empty()));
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
