//! Limits the memory of all answers together.
//!
//! The first [`UNCOUNTED_BYTES`] of an answer are free, so small answers never wait. A larger one reserves
//! all that it may still need in one step, so that no two answers each hold a part and wait for more. One
//! worker gets only a share, so that a slow one does not stop the others.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The largest answer.
pub(super) const ANSWER_BYTES_MAX: usize = 16 << 20;
/// How much of an answer is not counted.
pub(super) const UNCOUNTED_BYTES: usize = 64 << 10;
const WORKER_BYTES_MAX: usize = 64 << 20;
const NODE_BYTES_MAX: usize = 256 << 20;

/// The memory of a node.
#[derive(Clone)]
pub(super) struct AnswerMemory(Arc<Semaphore>);

/// The part of it that one worker may use.
pub(super) struct Share {
    worker: Arc<Semaphore>,
    node: Arc<Semaphore>,
}

/// Reserved memory. Dropping this frees it.
pub(super) struct Held([OwnedSemaphorePermit; 2]);

impl Default for AnswerMemory {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(NODE_BYTES_MAX)))
    }
}

impl AnswerMemory {
    pub(super) fn share(&self) -> Share {
        Share { worker: Arc::new(Semaphore::new(WORKER_BYTES_MAX)), node: self.0.clone() }
    }
}

impl Share {
    /// Waits for up to [`ANSWER_BYTES_MAX`], first come, first served.
    pub(super) async fn reserve(&self, bytes: usize) -> Held {
        let acquire = async |of: &Arc<Semaphore>| {
            of.clone().acquire_many_owned(bytes as u32).await.expect("it is never closed")
        };
        Held([acquire(&self.worker).await, acquire(&self.node).await])
    }
}

impl Held {
    /// Frees all but `bytes`.
    pub(super) fn shrink_to(&mut self, bytes: usize) {
        for permit in &mut self.0 {
            drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    async fn take_all(share: &Share) -> Vec<Held> {
        let (mut held, wait) = (Vec::new(), Duration::from_secs(1));
        while let Ok(one) = tokio::time::timeout(wait, share.reserve(ANSWER_BYTES_MAX)).await {
            held.push(one);
        }
        held
    }

    #[tokio::test(start_paused = true)]
    async fn worker_and_node_are_limited() {
        let (memory, mut held) = (AnswerMemory::default(), Vec::new());
        for _ in 0..5 {
            held.push(take_all(&memory.share()).await);
        }
        assert_eq!(held.iter().map(Vec::len).collect::<Vec<_>>(), [4, 4, 4, 4, 0]);
        held[0].iter_mut().for_each(|one| one.shrink_to(ANSWER_BYTES_MAX / 4));
        assert_eq!(take_all(&memory.share()).await.len(), 3);
    }
}
