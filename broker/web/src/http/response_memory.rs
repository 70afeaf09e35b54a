//! Bounds the memory of large responses, for all connections of a listener together.
//!
//! Memory is reserved before a response is built, and released once the kernel has taken its last byte.
//! While a request waits for memory, clients that do not read their responses are disconnected (`socket`).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum memory of all responses together.
const RESPONSES_BYTES_MAX: usize = 64 << 20;
/// How long to wait for memory. Clients that do not read are disconnected well before that.
const RESERVE_WAIT_MAX: Duration = Duration::from_secs(10);
const _: () = assert!(RESPONSES_BYTES_MAX < u32::MAX as usize);

/// The memory budget of a listener's responses. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct ResponseMemory {
    free: Arc<Semaphore>,
    waiting: Arc<AtomicUsize>,
}

/// Memory for one response.
#[derive(Debug)]
pub(crate) struct Reservation {
    held: OwnedSemaphorePermit,
    memory: ResponseMemory,
}

impl Default for ResponseMemory {
    fn default() -> Self {
        Self { free: Arc::new(Semaphore::new(RESPONSES_BYTES_MAX)), waiting: Arc::default() }
    }
}

/// Counts a request that waits.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn begin(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ResponseMemory {
    /// Reserves `bytes`, at most the whole memory; `None` if other responses hold it for too long.
    pub(crate) async fn reserve(&self, bytes: usize) -> Option<Reservation> {
        let permits = u32::try_from(bytes.min(RESPONSES_BYTES_MAX)).expect("it is bounded");
        let _waiting = Waiting::begin(&self.waiting);
        let held = Arc::clone(&self.free).acquire_many_owned(permits);
        let held = tokio::time::timeout(RESERVE_WAIT_MAX, held).await.ok()?;
        Some(Reservation { held: held.expect("it is never closed"), memory: self.clone() })
    }

    /// Whether a request waits for memory.
    pub(super) fn is_contended(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }
}

impl Reservation {
    /// Grows the reservation to `bytes` or more; `None` if other responses hold the memory for too long.
    pub(crate) async fn grow(mut self, bytes: usize) -> Option<Self> {
        let missing = bytes.min(RESPONSES_BYTES_MAX).saturating_sub(self.held.num_permits());
        self.held.merge(self.memory.reserve(missing).await?.held);
        Some(self)
    }

    /// Bytes that hold their memory until they are sent. What was reserved beyond them is released.
    pub(crate) fn bytes(mut self, bytes: impl Into<Vec<u8>>) -> Bytes {
        let bytes = bytes.into();
        drop(self.held.split(self.held.num_permits().saturating_sub(bytes.len())));
        Bytes::from_owner(Held { bytes, _reservation: self })
    }

    /// The same as the body of a response.
    pub(crate) fn body(self, bytes: impl Into<Vec<u8>>) -> Body {
        Body::from(self.bytes(bytes))
    }
}

struct Held {
    bytes: Vec<u8>,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unsent_responses_hold_their_memory() {
        let memory = ResponseMemory::default();
        let response = memory.reserve(100).await.unwrap().bytes(*b"a response");
        let part = response.slice(2..);
        drop(response);
        let most = RESPONSES_BYTES_MAX - part.len() - 2;
        assert!(memory.reserve(most + 1).await.is_none());
        let small = memory.reserve(1).await.unwrap();
        assert!(small.grow(most + 1).await.is_none());
        let mut waiting = Box::pin(memory.reserve(usize::MAX));
        assert!(tokio::time::timeout(Duration::from_secs(1), &mut waiting).await.is_err());
        assert!(memory.is_contended());
        drop(part);
        assert!(waiting.await.is_some());
        assert!(!memory.is_contended());
    }
}
