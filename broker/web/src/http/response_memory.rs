//! Bounds the memory of large responses, for all connections together.
//!
//! Memory is reserved before a response is built, and released once the kernel has taken its last byte.
//! While a request waits for memory, clients that do not read their responses are disconnected (`socket`).

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use tokio::time::Instant;
use vltava_access::Access;
use vltava_base::resources::{FixedPool, Pool, Reservation, Use};

use super::socket::CHECK_INTERVAL;

/// How long to wait for memory. Clients that do not read are disconnected well before that.
const RESERVE_WAIT_MAX: Duration = Duration::from_secs(10);
const _: () = assert!(2 * CHECK_INTERVAL.as_millis() < RESERVE_WAIT_MAX.as_millis());

/// The memory for responses. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct ResponseMemory(Pool);

/// Memory for one response.
#[derive(Debug)]
pub(crate) struct ResponseReservation(Reservation);

impl Default for ResponseMemory {
    fn default() -> Self {
        Self(FixedPool::HttpResponseBytes.create())
    }
}

impl ResponseMemory {
    /// The node's memory for responses, as the caller may use it.
    pub(crate) fn of(access: &Access) -> Self {
        Self(access.memory(Use::HttpResponses))
    }

    /// Reserves `bytes`, at most the caller's limit; `None` if other responses hold the memory for too long.
    pub(crate) async fn reserve(&self, bytes: usize) -> Option<ResponseReservation> {
        ResponseReservation(self.0.nothing()).grow(bytes).await
    }

    /// Whether a request waits for memory.
    pub(super) fn is_contended(&self) -> bool {
        self.0.waiting() > 0
    }
}

impl ResponseReservation {
    /// Grows the reservation to `bytes` or more; `None` if other responses hold the memory for too long.
    pub(crate) async fn grow(mut self, bytes: usize) -> Option<Self> {
        if bytes > self.0.amount() {
            // Responses that each hold a part would wait for each other. `Turn::Decode` limits how many
            // of them wait here without being counted.
            self.0.shrink_to(0);
        }
        self.0.grow_to(bytes, Instant::now() + RESERVE_WAIT_MAX).await.ok()?;
        Some(self)
    }

    /// Bytes that hold their memory until they are sent. What was reserved beyond them is released.
    pub(crate) fn bytes(mut self, bytes: impl Into<Vec<u8>>) -> Bytes {
        let bytes = bytes.into();
        self.0.shrink_to(bytes.len());
        Bytes::from_owner(Unsent { bytes, _reservation: self })
    }

    /// The same as the body of a response.
    pub(crate) fn body(self, bytes: impl Into<Vec<u8>>) -> Body {
        Body::from(self.bytes(bytes))
    }
}

struct Unsent {
    bytes: Vec<u8>,
    _reservation: ResponseReservation,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESPONSES_BYTES_MAX: usize = FixedPool::HttpResponseBytes.limits(1).total;

    #[tokio::test(start_paused = true)]
    async fn growing_responses_do_not_wait_for_each_other() {
        let memory = ResponseMemory::default();
        let (first, second) = (memory.reserve(1).await.unwrap(), memory.reserve(1).await.unwrap());
        let send = async |small: ResponseReservation| small.grow(usize::MAX).await.is_some();
        assert_eq!(tokio::join!(send(first), send(second)), (true, true));
    }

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
