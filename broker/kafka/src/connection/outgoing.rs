//! Responses on their way to the client, in the order of their requests.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::Bytes;
use prometheus_client::metrics::gauge::Gauge;
use vltava_protocol::messages::{ResponseFrame, ResponsePart};
use vltava_storage::slice::LogSlice;

use super::{Boxed, Reply};

/// While this many response bytes are unsent, no request starts or completes. A single response may exceed
/// it, up to the Fetch limits.
pub const OUTGOING_BYTES_MAX: usize = 4 << 20;

/// A started request that waits for its turn to get a response.
pub(super) enum Waiting {
    /// The request is complete.
    Ready(Reply),
    /// The rest of the request must still be polled.
    Rest(Boxed<Reply>),
}

/// A piece of a response.
#[derive(Clone, Debug)]
pub enum Part {
    /// Bytes in memory.
    Memory(Bytes),
    /// Batches in a mapped file. They do not count as the node's memory.
    Mapped(Bytes),
    /// Batches to send directly from their file.
    File(LogSlice),
}

impl Part {
    fn heap_bytes(&self) -> usize {
        size_of::<Self>() + if let Self::Memory(bytes) = self { bytes.len() } else { 0 }
    }
}

impl From<Bytes> for Part {
    fn from(bytes: Bytes) -> Self {
        Self::Memory(bytes)
    }
}

impl ResponsePart for Part {
    fn bytes(&self) -> usize {
        match self {
            Self::Memory(bytes) | Self::Mapped(bytes) => bytes.len(),
            Self::File(slice) => slice.len(),
        }
    }

    fn in_memory(&self) -> Option<&Bytes> {
        match self {
            Self::Memory(bytes) | Self::Mapped(bytes) => Some(bytes),
            Self::File(_) => None,
        }
    }
}

/// What to send next.
pub(super) enum Next<'a> {
    /// The number of slices in memory, and whether batches from a file follow.
    Memory(usize, bool),
    /// Batches from a file, and how many bytes of them are already sent.
    File(&'a LogSlice, usize),
}

/// Parts of responses that the socket has not accepted yet.
pub(super) struct Outgoing {
    parts: VecDeque<Part>,
    /// How many bytes of the first part the socket has accepted.
    sent: usize,
    pub(super) bytes: usize,
    /// The memory that the parts take.
    pub(super) heap_bytes: usize,
    /// The metric of all connections.
    unread_bytes: Gauge,
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        self.clear();
    }
}

impl Outgoing {
    pub(super) fn new(unread_bytes: Gauge) -> Self {
        Self { parts: VecDeque::new(), sent: 0, bytes: 0, heap_bytes: 0, unread_bytes }
    }

    /// Discards everything that is not sent yet.
    pub(super) fn clear(&mut self) {
        self.parts.clear();
        self.sent = 0;
        self.unread_bytes.dec_by(self.bytes as i64);
        self.bytes = 0;
        self.heap_bytes = 0;
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= OUTGOING_BYTES_MAX
    }

    pub(super) fn push(&mut self, frame: ResponseFrame<Part>) {
        self.unread_bytes.inc_by(frame.bytes() as i64);
        for part in frame.into_parts() {
            if part.bytes() > 0 {
                self.bytes += part.bytes();
                self.heap_bytes += part.heap_bytes();
                self.parts.push_back(part);
            }
        }
    }

    /// Returns what to send next. Fills `slices` if that is in memory.
    pub(super) fn next<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> Next<'a> {
        let mut skipped = self.sent;
        let mut count = 0;
        for (slice, part) in slices.iter_mut().zip(&self.parts) {
            match part {
                Part::Memory(bytes) | Part::Mapped(bytes) => {
                    *slice = IoSlice::new(&bytes[skipped..]);
                }
                Part::File(batches) if count == 0 => return Next::File(batches, skipped),
                Part::File(_) => return Next::Memory(count, true),
            }
            skipped = 0;
            count += 1;
        }
        Next::Memory(count, false)
    }

    /// Drops `written` bytes from the front.
    pub(super) fn advance(&mut self, mut written: usize) {
        assert!(written <= self.bytes, "the socket accepts the bytes it was given");
        self.bytes -= written;
        self.unread_bytes.dec_by(written as i64);
        while written > 0 {
            let head = self.parts.front().expect("bytes counts the parts");
            let left = head.bytes() - self.sent;
            if left > written {
                self.sent += written;
                return;
            }
            written -= left;
            self.heap_bytes -= head.heap_bytes();
            self.sent = 0;
            self.parts.pop_front();
        }
    }
}

impl Waiting {
    /// The memory that the response takes, if it is complete.
    pub(super) fn heap_bytes(&self) -> usize {
        let Self::Ready(Reply::Frame(frame)) = self else { return 0 };
        frame.parts().iter().map(Part::heap_bytes).sum()
    }

    /// The size of the response, if it is complete.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Ready(Reply::Frame(frame) | Reply::Last(frame, _)) => frame.bytes(),
            Self::Ready(_) | Self::Rest(_) => 0,
        }
    }
}
