//! Reads frames, `length u32 | bytes`, from the connection of another node.
//!
//! Memory use grows with the bytes that have arrived, not with the announced length. Beyond [`READ_BYTES`],
//! all connections of the listener share a limit, and a connection that holds some of it while others wait
//! must make progress. A connection that falls silent in the middle of a frame is closed.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::Instant;
use vltava_base::limits::request_memory::{RequestMemory, RequestReservation};

/// How many bytes are read at a time, and how many a connection may hold without taking
/// from the shared limit.
pub(super) const READ_BYTES: usize = 256 << 10;
/// What a connection must send between two checks while others wait for memory.
const CONTENDED_BYTES_MIN: usize = 64 << 10;
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// After this many node timeouts of silence, a link reconnects, and a listener closes a connection in the
/// middle of a frame.
pub(super) const SILENT_TIMEOUTS: u32 = 2;
const LENGTH_BYTES: usize = size_of::<u32>();

/// Reads length-prefixed frames from another node, within a shared memory limit.
pub(super) struct Intake {
    pub(super) buffer: BytesMut,
    memory: RequestMemory,
    held: RequestReservation,
    /// Waits for more memory. Kept when a read is canceled, so that the next one does not lose its place in
    /// the queue.
    growing: Option<Pin<Box<dyn Future<Output = RequestReservation> + Send>>>,
    /// When bytes last arrived.
    came: Instant,
    /// How long the connection may be silent in the middle of a frame.
    silent_max: Duration,
    /// When progress was last checked, and how many bytes the buffer had then.
    last_check: (Instant, usize),
}

impl Intake {
    pub(super) fn new(memory: RequestMemory) -> Self {
        let buffer = BytesMut::new();
        let held = RequestReservation::default();
        let now = Instant::now();
        let silent_max = SILENT_TIMEOUTS * Duration::from_millis(super::TIMEOUT_MS_DEFAULT.into());
        Self { buffer, memory, held, growing: None, came: now, silent_max, last_check: (now, 0) }
    }

    /// Uses this node timeout instead of the default one.
    pub(super) fn with_timeout(self, timeout: Duration) -> Self {
        Self { silent_max: SILENT_TIMEOUTS * timeout, ..self }
    }

    /// The size of the frame that has begun to arrive, including the length field. 0 if that is incomplete.
    fn total(&self) -> usize {
        let length = self.buffer.first_chunk().map(|length| u32::from_be_bytes(*length));
        length.map_or(0, |length| LENGTH_BYTES + length as usize)
    }

    /// Reads bytes into the buffer. Returns their number, or 0 at the end of the stream. To be called when
    /// the buffer has no complete frame. Cancel-safe.
    pub(super) async fn read(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<usize> {
        if self.buffer.len() < READ_BYTES {
            self.held = RequestReservation::default();
        }
        while self.growing.is_some() || self.buffer.len() >= self.capacity() {
            let total = self.total().max(self.buffer.len() + 1);
            let growing = self.growing.get_or_insert_with(|| {
                Box::pin(self.memory.clone().grow(std::mem::take(&mut self.held), total))
            });
            self.held = growing.await;
            self.growing = None;
        }
        let limit = (self.capacity() - self.buffer.len()).min(READ_BYTES);
        // While entries of earlier frames share the buffer, this allocates. So use up what is left first.
        if !self.buffer.try_reclaim(limit)
            && self.buffer.capacity() - self.buffer.len() <= limit / 4
        {
            self.buffer.reserve(limit);
        }
        let is_inside = !self.buffer.is_empty();
        let mut limited = (&mut self.buffer).limit(limit);
        let reading = stream.read_buf(&mut limited);
        if !is_inside {
            let read = reading.await;
            self.came = Instant::now();
            self.last_check = (self.came, 0);
            return read;
        }
        let read = tokio::time::timeout_at(self.came + self.silent_max, reading).await;
        let read = read.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
        self.came = Instant::now();
        let (last_check, seen) = self.last_check;
        if last_check.elapsed() > CHECK_INTERVAL {
            let is_awaited = self.capacity() > READ_BYTES && self.memory.is_contended(&self.held);
            if is_awaited && self.buffer.len() < seen + CONTENDED_BYTES_MIN {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.last_check = (Instant::now(), self.buffer.len());
        }
        Ok(read)
    }

    fn capacity(&self) -> usize {
        self.held.bytes().max(READ_BYTES)
    }

    /// Reads the next frame as JSON.
    pub(super) async fn text<T: DeserializeOwned>(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        bytes_max: usize,
    ) -> io::Result<T> {
        Ok(serde_json::from_slice(&self.frame(stream, |_| bytes_max).await?)?)
    }

    /// Reads the next frame. `bytes_max` returns the maximum size of a frame, given its first bytes.
    pub(super) async fn frame(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        bytes_max: impl Fn(&[u8]) -> usize,
    ) -> io::Result<Bytes> {
        loop {
            let total = self.total();
            if total > 0 && total - LENGTH_BYTES > bytes_max(&self.buffer[LENGTH_BYTES..]) {
                let length = total - LENGTH_BYTES;
                return Err(io::Error::other(format!("a message of {length} bytes is too large")));
            }
            if total > 0 && self.buffer.len() >= total {
                let mut frame = self.buffer.split_to(total).freeze();
                frame.advance(LENGTH_BYTES);
                return Ok(frame);
            }
            if self.read(stream).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    fn text(length: usize) -> Vec<u8> {
        let length_field = u32::try_from(length).unwrap().to_be_bytes();
        [&length_field[..], b"\"", &vec![b'x'; length - 2], b"\""].concat()
    }

    #[tokio::test(start_paused = true)]
    async fn frames_arrive_unchanged() {
        let mut intake = Intake::new(RequestMemory::new(Some(1 << 20)));
        let sizes = [2, 3 * READ_BYTES, 7, READ_BYTES, 3 << 20];
        let sent: Vec<u8> = sizes.into_iter().flat_map(text).collect();
        let mut sent = &sent[..];
        for size in sizes {
            let text: String = intake.text(&mut sent, 4 << 20).await.unwrap();
            assert_eq!(text.len(), size - 2);
        }
        let end = intake.text::<String>(&mut sent, 10).await.unwrap_err();
        assert_eq!(end.kind(), io::ErrorKind::UnexpectedEof);
        let mut long = &text(11)[..];
        let rejected = intake.text::<String>(&mut long, 10).await.unwrap_err();
        assert!(rejected.to_string().contains("too large"), "{rejected}");
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_for_memory_keeps_the_reservation() {
        let memory = RequestMemory::new(Some(1 << 20));
        let step = || memory.clone().grow(RequestReservation::default(), 1 << 20);
        let (first, second) = (step().await, step().await);
        let others = memory.clone().grow(second, 1 << 20).await;
        drop(first);
        let mut intake = Intake::new(memory.clone());
        let held = memory.held_bytes();
        let sent = text(1 << 20);
        let mut sent = &sent[..];
        assert_eq!(intake.read(&mut sent).await.unwrap(), READ_BYTES);
        tokio::select! {
            biased;
            _ = intake.read(&mut sent) => panic!("the memory for one step is taken"),
            () = std::future::ready(()) => {}
        }
        assert_eq!(memory.held_bytes(), held + READ_BYTES);
        drop(others);
        assert!(intake.read(&mut sent).await.unwrap() > 0);
    }

    #[tokio::test(start_paused = true)]
    async fn false_length_reserves_nothing_and_times_out() {
        let memory = RequestMemory::new(Some(1 << 20));
        let mut intake = Intake::new(memory.clone());
        let (mut liar, mut stream) = tokio::io::duplex(1 << 20);
        liar.write_all(&text(100 << 20)[..1 << 10]).await.unwrap();
        let gone = intake.text::<String>(&mut stream, usize::MAX).await.unwrap_err();
        assert_eq!(gone.kind(), io::ErrorKind::TimedOut);
        assert!(intake.buffer.capacity() <= 2 * READ_BYTES);
        assert_eq!(memory.held_bytes(), 0);
    }
}
