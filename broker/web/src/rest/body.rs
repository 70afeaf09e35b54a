//! Receives request bodies, within limits of size and time, and of memory for all of them together. Memory
//! counts from the arrival of bytes, not from the announced length.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, header};
use bytes::{Bytes, BytesMut};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::error::RestError;

/// The longest body of one request, and the longest object of a stream.
pub(super) const BODY_BYTES_MAX: usize = 16 << 20;
/// The memory of all bodies together.
pub(super) const BODIES_BYTES_MAX: usize = 128 << 20;
/// How long a body may take to arrive.
pub(super) const BODY_TIME_MAX: Duration = Duration::from_mins(1);
const _: () = assert!(BODY_BYTES_MAX * 4 < BODIES_BYTES_MAX);
const _: () = assert!(BODIES_BYTES_MAX < u32::MAX as usize);

/// The memory that all bodies share.
#[derive(Clone, Debug)]
pub(super) struct BodyMemory(Arc<Semaphore>);

/// A body, and the memory that its bytes hold.
#[derive(Debug)]
pub(super) struct Incoming {
    body: Body,
    memory: BodyMemory,
    held: Option<OwnedSemaphorePermit>,
}

impl Default for BodyMemory {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BODIES_BYTES_MAX)))
    }
}

impl BodyMemory {
    pub(super) fn has(&self, bytes: usize) -> bool {
        self.0.available_permits() >= bytes
    }
}

/// The length from the headers of a request.
pub(super) fn announced(headers: &HeaderMap) -> Option<usize> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

impl Incoming {
    pub(super) fn new(body: Body, memory: &BodyMemory) -> Self {
        Self { body, memory: memory.clone(), held: None }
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
            let permits = u32::try_from(bytes.len().min(BODIES_BYTES_MAX)).expect("it is bounded");
            let permit = Arc::clone(&self.memory.0).acquire_many_owned(permits);
            let permit = timeout_at(deadline, permit).await.map_err(|_| RestError::busy())?;
            let permit = permit.expect("it is never closed");
            match &mut self.held {
                Some(held) => held.merge(permit),
                none => *none = Some(permit),
            }
            return Ok(Some(bytes));
        }
    }

    /// Releases the memory of all but `bytes`.
    pub(super) fn keep(&mut self, bytes: usize) {
        if let Some(held) = &mut self.held {
            drop(held.split(held.num_permits().saturating_sub(bytes)));
        }
    }

    /// The whole body.
    pub(super) async fn whole(&mut self) -> Result<Bytes, RestError> {
        // Refuse it at once if the length is known.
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
