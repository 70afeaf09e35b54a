//! Receives data from the client: the read buffer, its size, and the memory for large requests.
//!
//! The size of the buffer adapts to the client. Thousands of quiet connections cost only one page each,
//! while one system call can receive many requests of a client that pipelines. The buffer of a user with
//! limits is not kept for the next request, because no limit would count it. Other connections keep a large
//! buffer only if [`RequestMemory::keep`] allows it.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};
use vltava_base::limits::request_memory::{RequestMemory, RequestReservation, UNCOUNTED_BYTES};
use vltava_base::resources;
use vltava_protocol::frame::{FRAME_LENGTH_BYTES, FrameDecoder, FrameError};

/// The size of the read buffer of a new or quiet connection.
const BUFFER_BYTES_MIN: usize = 4 << 10;
/// The size of the read buffer of a connection that keeps filling it.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// The maximum memory to allocate in advance for a frame that may be as long as the previous one. Twice a
/// common batch size, so that batches of 64 KiB and their request headers are not copied while they arrive.
const FRAME_AT_ONCE_BYTES_MAX: usize = 128 << 10;
/// The factor by which a buffer grows or shrinks.
const BUFFER_FACTOR: usize = 4;
/// A buffer shrinks after more than this many small reads in a row.
const SMALL_READS_MAX: u32 = 32;

/// How often to check the progress of a large request that is being received.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The same for a request that all others wait for.
const CHECK_INTERVAL_EXPRESS: Duration = Duration::from_millis(500);
/// How much of a large request must arrive between two checks while others wait for memory.
const CONTENDED_BYTES_MIN: usize = 64 << 10;

const _: () = assert!(BUFFER_BYTES_MAX <= UNCOUNTED_BYTES);

/// A complete frame, and the memory reserved for it.
#[derive(Debug)]
pub(super) struct Frame {
    pub(super) bytes: Bytes,
    pub(super) held: RequestReservation,
}

/// The reading half of a connection.
pub(super) struct Incoming {
    decoder: FrameDecoder,
    memory: RequestMemory,
    buffer: BytesMut,
    /// The memory reserved for keeping a large buffer.
    kept: Option<resources::Reservation>,
    /// The size of the next buffer.
    buffer_bytes: usize,
    small_reads: u32,
    /// The length of the last frame, up to [`FRAME_AT_ONCE_BYTES_MAX`].
    frame_bytes: usize,
    /// The memory reserved for the frame that is being received.
    held: RequestReservation,
    /// How much of that frame had arrived at the last check.
    seen: usize,
    growing: Option<Pin<Box<dyn Future<Output = RequestReservation> + Send>>>,
}

/// The result of reading from the socket.
pub(super) enum Read {
    /// The client has closed its side.
    End,
    /// Data was received.
    Some,
}

impl Incoming {
    pub(super) fn new(frame_bytes_max: usize, memory: RequestMemory) -> Self {
        Self {
            decoder: FrameDecoder::new(frame_bytes_max),
            memory,
            buffer: BytesMut::new(),
            kept: None,
            buffer_bytes: BUFFER_BYTES_MIN,
            small_reads: 0,
            frame_bytes: 0,
            held: RequestReservation::default(),
            seen: 0,
            growing: None,
        }
    }

    /// The next frame, if it is complete. A frame that exceeds `bytes_max` for its API is rejected as soon
    /// as its length and API key have arrived.
    pub(super) fn next(
        &mut self,
        bytes_max: impl FnOnce(i16) -> usize,
    ) -> Result<Option<Frame>, FrameError> {
        self.decoder.check_api(&self.buffer, bytes_max)?;
        let frame = self.decoder.decode(&mut self.buffer)?;
        if let Some(frame) = &frame {
            self.seen = 0;
            self.frame_bytes = (FRAME_LENGTH_BYTES + frame.len()).min(FRAME_AT_ONCE_BYTES_MAX);
            if frame.len() > FRAME_AT_ONCE_BYTES_MAX {
                self.keep_or_free(frame.len());
            }
        }
        Ok(frame.map(|bytes| Frame { bytes, held: std::mem::take(&mut self.held) }))
    }

    /// The next frame without its length, if it is complete. It stays in the buffer.
    pub(super) fn peek(&self) -> Option<&[u8]> {
        let (length, rest) = self.buffer.split_first_chunk::<FRAME_LENGTH_BYTES>()?;
        rest.get(..u32::from_be_bytes(*length) as usize)
    }

    /// Whether [`Incoming::next`] would return a frame or an error.
    pub(super) fn is_ready(&self) -> bool {
        self.decoder.missing(&self.buffer) == 0
    }

    /// What has arrived of the next frame, unless it uses shared memory or waits for some. Such a frame is
    /// not held back, because other connections need that memory.
    pub(super) fn deferrable(&self) -> Option<&[u8]> {
        let is_shared = self.growing.is_some() || self.held.bytes() > UNCOUNTED_BYTES;
        (!is_shared && !self.buffer.is_empty()).then_some(&self.buffer)
    }

    /// Whether more can be read without reserving memory.
    pub(super) fn is_uncounted(&self) -> bool {
        self.buffer.len() < UNCOUNTED_BYTES
    }

    /// Charges large frames to a user with limits.
    pub(super) fn limit_to(&mut self, user: &str) {
        self.memory.limit_to(user);
    }

    /// Whether the current frame has or needs the permit that the oversized frames of all users wait for.
    pub(super) fn is_oversized(&self) -> bool {
        !self.is_uncounted()
            && self.memory.is_oversized(self.buffer.len() + self.decoder.missing(&self.buffer))
    }

    /// Whether part of a frame has arrived, and only the client keeps it from being completed.
    pub(super) fn awaits_client(&self) -> bool {
        !self.buffer.is_empty() && self.growing.is_none()
    }

    /// How often to check the progress of the current frame, if it uses shared memory.
    pub(super) fn check_interval(&self) -> Option<Duration> {
        let every = if self.held.is_express() { CHECK_INTERVAL_EXPRESS } else { CHECK_INTERVAL };
        (self.held.bytes() > UNCOUNTED_BYTES).then_some(every)
    }

    /// Whether the current frame arrives too slowly: others wait for its memory, and little of it has
    /// arrived since the last check.
    pub(super) fn is_too_slow(&mut self) -> bool {
        let came = self.buffer.len().saturating_sub(self.seen);
        self.seen = self.buffer.len();
        self.memory.is_contended(&self.held) && came < CONTENDED_BYTES_MIN
    }

    /// Reads the available data once, up to the reserved memory. Must only be called while the buffer
    /// contains no complete frame, or [is uncounted](Self::is_uncounted). Pending while there is no data or
    /// no memory.
    pub(super) fn poll_read<S: AsyncRead + Unpin>(
        &mut self,
        socket: &mut S,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Read>> {
        let missing = self.decoder.missing(&self.buffer);
        let total = self.buffer.len() + missing;
        if self.buffer.is_empty() && self.buffer.capacity() < self.frame_bytes {
            self.buffer.reserve(self.frame_bytes);
        }
        let limit = if self.is_uncounted() {
            // A longer frame has only been announced so far, so do not allocate all of it.
            self.reserve(missing.min(UNCOUNTED_BYTES - self.buffer.len()));
            UNCOUNTED_BYTES - self.buffer.len()
        } else {
            if self.growing.is_some() || self.buffer.len() == self.held.bytes() {
                ready!(self.poll_grow(total, cx));
            }
            assert!(
                self.buffer.len() < self.held.bytes(),
                "a read never exceeds the reserved memory"
            );
            self.reserve(missing);
            self.held.bytes() - self.buffer.len()
        };
        let capacity = limit.min(self.buffer.capacity() - self.buffer.len());
        let mut limited = (&mut self.buffer).limit(limit);
        let polled = pin!(socket.read_buf(&mut limited)).poll(cx);
        if polled.is_pending() && self.memory.is_limited() {
            self.release_buffer();
        }
        let read = ready!(polled)?;
        self.adapt(read, capacity);
        Poll::Ready(Ok(if read == 0 { Read::End } else { Read::Some }))
    }

    /// Frees the buffer after a frame of `bytes`, whose allocation it shares, unless it may be kept.
    fn keep_or_free(&mut self, bytes: usize) {
        self.kept = self
            .kept
            .take()
            .filter(|kept| kept.amount() >= bytes)
            .or_else(|| self.memory.keep(bytes));
        if self.kept.is_none() {
            self.release_buffer();
        }
    }

    /// Frees the buffer if it is empty.
    fn release_buffer(&mut self) {
        if self.buffer.is_empty() {
            self.buffer = BytesMut::new();
        }
    }

    fn poll_grow(&mut self, total: usize, cx: &mut Context<'_>) -> Poll<()> {
        let growing = self.growing.get_or_insert_with(|| {
            let held = std::mem::take(&mut self.held);
            Box::pin(self.memory.clone().grow(held, total))
        });
        self.held = ready!(growing.as_mut().poll(cx));
        self.growing = None;
        Poll::Ready(())
    }

    fn reserve(&mut self, missing: usize) {
        let least = missing.max(self.buffer_bytes / BUFFER_FACTOR);
        if self.buffer.capacity() - self.buffer.len() < least {
            self.buffer.reserve(missing.max(self.buffer_bytes));
        }
    }

    fn adapt(&mut self, read: usize, capacity: usize) {
        if read == capacity {
            self.small_reads = 0;
            self.buffer_bytes = (self.buffer_bytes * BUFFER_FACTOR).min(BUFFER_BYTES_MAX);
        } else if read > self.buffer_bytes / BUFFER_FACTOR {
            self.small_reads = 0;
        } else {
            self.small_reads += 1;
        }
        if self.small_reads > SMALL_READS_MAX && self.buffer_bytes > BUFFER_BYTES_MIN {
            self.small_reads = 0;
            self.buffer_bytes /= BUFFER_FACTOR;
            // Copy the data, so that the large buffer is freed.
            let small = BytesMut::with_capacity(self.buffer.len().max(self.buffer_bytes));
            let large = std::mem::replace(&mut self.buffer, small);
            self.buffer.extend_from_slice(&large);
            self.kept = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    /// Reads everything that `bytes` holds, and splits the frames off.
    fn receive(incoming: &mut Incoming, mut bytes: &[u8]) -> Vec<usize> {
        let mut frames = Vec::new();
        let mut cx = Context::from_waker(Waker::noop());
        while let Poll::Ready(Ok(Read::Some)) = incoming.poll_read(&mut bytes, &mut cx) {
            while let Ok(Some(frame)) = incoming.next(|_| usize::MAX) {
                frames.push(frame.bytes.len());
            }
        }
        frames
    }

    fn frame(length: usize) -> Vec<u8> {
        [&u32::try_from(length).unwrap().to_be_bytes()[..], &vec![7; length]].concat()
    }

    #[test]
    fn buffer_size_adapts_to_traffic() {
        let mut incoming = Incoming::new(1 << 30, RequestMemory::new(None));
        assert_eq!(receive(&mut incoming, &frame(100)), [100]);
        assert_eq!(incoming.buffer_bytes, BUFFER_BYTES_MIN);
        let pipelined: Vec<u8> = (0..2000).flat_map(|_| frame(100)).collect();
        assert_eq!(receive(&mut incoming, &pipelined).len(), 2000);
        assert_eq!(incoming.buffer_bytes, BUFFER_BYTES_MAX);
        for _ in 0..3 * SMALL_READS_MAX {
            receive(&mut incoming, &frame(100));
        }
        assert_eq!(incoming.buffer_bytes, BUFFER_BYTES_MIN);
        assert!(incoming.buffer.capacity() <= 2 * BUFFER_BYTES_MIN);
    }

    #[test]
    fn user_with_limits_keeps_no_buffer_between_requests() {
        let mut incoming = Incoming::new(1 << 30, RequestMemory::new(None));
        incoming.limit_to("eve");
        assert_eq!(receive(&mut incoming, &frame(1 << 20)), [1 << 20]);
        assert!(incoming.buffer.capacity() <= FRAME_AT_ONCE_BYTES_MAX);
        let (_client, mut idle) = tokio::io::duplex(1);
        let mut cx = Context::from_waker(Waker::noop());
        assert!(incoming.poll_read(&mut idle, &mut cx).is_pending());
        assert_eq!(incoming.buffer.capacity(), 0);
    }

    #[test]
    fn connections_keep_large_buffers_only_up_to_a_common_limit() {
        let memory = RequestMemory::new(Some(4 << 20));
        let mut connections = [(); 3].map(|()| Incoming::new(1 << 30, memory.clone()));
        let has_kept = connections.each_mut().map(|incoming| {
            receive(incoming, &frame(1 << 20));
            incoming.buffer.try_reclaim(1 << 20)
        });
        assert_eq!(has_kept, [true, true, false]);
    }

    #[test]
    fn announced_length_reserves_no_memory() {
        let memory = RequestMemory::new(None);
        let mut incoming = Incoming::new(1 << 30, memory.clone());
        let announced = frame(100 << 20);
        receive(&mut incoming, &announced[..5]);
        assert!(incoming.buffer.capacity() <= UNCOUNTED_BYTES);
        receive(&mut incoming, &announced[5..1 << 20]);
        let held = memory.held_bytes();
        assert!((1 << 20..2 << 20).contains(&held), "{held}");
        assert!(incoming.awaits_client());
        assert_eq!(receive(&mut incoming, &announced[1 << 20..]), [100 << 20]);
        assert_eq!(memory.held_bytes(), 0, "the frame was dropped");
    }

    #[test]
    fn frames_of_all_sizes_are_received() {
        let mut incoming = Incoming::new(1 << 30, RequestMemory::new(Some(1 << 20)));
        let sizes: Vec<usize> = (0..60).map(|at| (at * 7_919) % 300_000 + 1).collect();
        let bytes: Vec<u8> = sizes.iter().flat_map(|&length| frame(length)).collect();
        assert_eq!(receive(&mut incoming, &bytes), sizes);
    }

    #[test]
    fn reading_pauses_while_memory_is_exhausted() {
        let memory = RequestMemory::new(Some(0));
        let large = frame(1 << 20);
        let mut first = Incoming::new(1 << 30, memory.clone());
        receive(&mut first, &large[..1 << 19]);
        let mut second = Incoming::new(1 << 30, memory);
        receive(&mut second, &large);
        assert_eq!(second.buffer.len(), UNCOUNTED_BYTES);
        assert!(receive(&mut second, &large).is_empty());
        assert!(!second.awaits_client(), "it is us that it waits for");
        assert_eq!(receive(&mut first, &large[1 << 19..]), [1 << 20]);
        assert_eq!(receive(&mut second, &large[UNCOUNTED_BYTES..]), [1 << 20]);
    }
}
