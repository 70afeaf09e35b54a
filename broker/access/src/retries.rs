//! How the front ends wait for leaders, and repeat their requests. It needs no permission.

use std::time::Duration;

use tokio::time::Instant;
use vltava_node::router::{Attempts, Retry};

use super::Access;

impl Access {
    /// Waits until a change of [`Self::leadership`] makes `is_true` return true, at most for `timeout`.
    /// Returns whether it has. Cancel-safe.
    pub async fn await_leadership(&self, timeout: Duration, is_true: impl Fn() -> bool) -> bool {
        self.node.peers.await_leadership(timeout, is_true).await
    }

    /// Starts the attempts of a read: see [`Attempts`].
    pub fn read_attempts(&self, deadline: Instant) -> Attempts {
        self.node.router.read_attempts(deadline)
    }

    /// Starts the attempts of a write: see [`Attempts`].
    pub fn write_attempts<E>(&self, retry: Retry, deadline: Instant) -> Attempts<E> {
        self.node.router.write_attempts(retry, deadline)
    }
}
