//! Receives request bodies, within limits of size and time, and of memory for all of them together. Memory
//! counts from the arrival of bytes, not from the announced length.
//!
//! So several bodies may each hold a part of the memory and wait for more. As for Kafka's requests, one of
//! them gets the listener's *express* permit, and is read to its end without being counted.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, header};
use bytes::{Bytes, BytesMut};
use tokio::time::{Instant, timeout_at};
use vltava_base::resources::{Pool, Reservation};

use super::error::RestError;

/// The longest body of one request, and the longest object of a stream.
pub(super) const BODY_BYTES_MAX: usize = 16 << 20;
/// How long a body may take to arrive.
pub(super) const BODY_TIME_MAX: Duration = Duration::from_mins(1);

/// A body, and the memory that its bytes hold.
#[derive(Debug)]
pub(super) struct Incoming {
    body: Body,
    /// The bytes that have arrived and are still needed.
    bytes: usize,
    held: Reservation,
    express: Pool,
    express_permit: Option<Reservation>,
}

/// The length from the headers of a request.
pub(super) fn announced(headers: &HeaderMap) -> Option<usize> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

impl Incoming {
    pub(super) fn new(body: Body, memory: &Pool, express: Pool) -> Self {
        Self { body, bytes: 0, held: memory.nothing(), express, express_permit: None }
    }

    /// The next bytes; none at the end. Waits for memory, which slows the client down.
    pub(super) async fn next(&mut self, deadline: Instant) -> Result<Option<Bytes>, RestError> {
        loop {
            let frame = poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx));
            let frame = timeout_at(deadline, frame).await.map_err(|_| RestError::timed_out())?;
            let Some(frame) = frame else { return Ok(None) };
            let frame = frame.map_err(RestError::malformed)?;
            // Trailers are ignored.
            let Ok(bytes) = frame.into_data() else { continue };
            self.bytes += bytes.len();
            if self.express_permit.is_none() {
                self.express_permit = tokio::select! {
                    biased;
                    grown = self.held.grow_to(self.bytes, deadline) => {
                        grown.map_err(|_| RestError::busy())?;
                        None
                    }
                    permit = self.express.acquire(1) => Some(permit),
                };
            }
            return Ok(Some(bytes));
        }
    }

    /// Releases the memory of all but `bytes`.
    pub(super) fn keep(&mut self, bytes: usize) {
        self.bytes = self.bytes.min(bytes);
        self.held.shrink_to(self.bytes);
        if self.held.amount() == self.bytes {
            self.express_permit = None;
        }
    }

    /// The whole body.
    pub(super) async fn whole(&mut self) -> Result<Bytes, RestError> {
        // Reject it at once if the length is known.
        if self.body.size_hint().lower() > BODY_BYTES_MAX as u64 {
            return Err(RestError::too_large(BODY_BYTES_MAX));
        }
        let deadline = Instant::now() + BODY_TIME_MAX;
        let mut whole = BytesMut::new();
        while let Some(bytes) = self.next(deadline).await? {
            if whole.len() + bytes.len() > BODY_BYTES_MAX {
                return Err(RestError::too_large(BODY_BYTES_MAX));
            }
            whole.extend_from_slice(&bytes);
        }
        Ok(whole.freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_body_at_a_time_completes_when_memory_is_exhausted() {
        let (memory, express) = (Pool::new(10), Pool::new(1));
        let incoming = || Incoming::new(Body::from("8 bytes."), &memory, express.clone());
        let (mut counted, mut uncounted) = (incoming(), incoming());
        assert!(counted.whole().await.is_ok());
        assert!(uncounted.whole().await.is_ok());
        uncounted.keep(1);
        assert!(incoming().whole().await.is_err());
        uncounted.keep(0);
        assert!(incoming().whole().await.is_ok());
        assert_eq!(memory.used(), 8);
    }
}
