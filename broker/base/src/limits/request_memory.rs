//! Limits the memory for large requests, for all connections of a listener together
//! (`queued.max.request.bytes`).
//!
//! ```text
//! first 64 KiB of a frame      in the connection's own buffer, not counted
//! the rest of the frame        counted step by step, each step right before it is read
//! until the order is fixed     the request holds what was counted; then its frame is freed
//! ```
//!
//! While the limit is reached, connections that need more memory are not read, and TCP flow control stops
//! their clients. Only data that a client really sends counts, not the length that it announces: otherwise,
//! a few clients that announce much and send nothing would block all others. So many requests may each hold
//! a part of the memory and wait for more. For them, there is one *express* permit: the request that has it
//! is read to its end without being counted. So one request always makes progress, even if it is larger
//! than the limit, and memory use stays below the limit plus one request. Requests of a single step never
//! hold a part: half of the memory is reserved for them, so that they do not wait for large ones.
//!
//! A user with limits gets half of each half, and all such users leave an eighth. Their requests reserve the
//! announced length at once, so they never need the express permit, which another user may hold. Only an
//! *oversized* request does, which exceeds the user's limit. Users take turns at it.
//!
//! While requests wait for memory, it is *contended*, and the connections of slow senders are closed. So a
//! client cannot hold memory without sending anything.
//!
//! Waiting is first come, first served, and cancel-safe: memory is released when its reservation is dropped.

use crate::resources::{self, Pool, PoolLimits, Use};

/// How much of a request each connection may hold without being counted.
pub const UNCOUNTED_BYTES: usize = 64 << 10;
/// The limit of [`RequestMemory::new`] if it is given none.
const LIMIT_BYTES_DEFAULT: usize = 256 << 20;
/// How many bytes are counted at a time.
const STEP_BYTES: usize = 256 << 10;

/// The memory that the connections of a listener share. Clones share it, too.
#[derive(Clone, Debug)]
pub struct RequestMemory {
    /// For requests of one step.
    small: Pool,
    /// For all others.
    large: Pool,
    express: Pool,
    /// What users with limits may take of `small`, and of `large`.
    small_allowance: Pool,
    large_allowance: Pool,
    /// For the large buffers that connections keep between their requests.
    kept: Pool,
    is_limited: bool,
}

/// The memory that a request holds.
#[derive(Debug, Default)]
pub struct RequestReservation {
    bytes: usize,
    /// Whether it covers a complete request of one step.
    is_small: bool,
    permit: Option<resources::Reservation>,
    express: Option<resources::Reservation>,
    allowance: Option<resources::Reservation>,
}

impl RequestMemory {
    /// Uses a pool of the node. Its two halves are the limits of two users of that pool.
    pub fn of(pool: &Pool) -> Self {
        let total = pool.total() / 2;
        let limits = PoolLimits { total, per_user: total / 2, reserve: total / 8 };
        Self {
            small: pool.of(Some("small")),
            large: pool.of(Some("large")),
            express: Pool::new(1),
            small_allowance: Pool::with_limits(limits),
            large_allowance: Pool::with_limits(limits),
            kept: Pool::new(total),
            is_limited: false,
        }
    }

    /// Applies the limits of `user` from now on. Only the first call has an effect.
    pub fn limit_to(&mut self, user: &str) {
        if !std::mem::replace(&mut self.is_limited, true) {
            for pool in [&mut self.express, &mut self.small_allowance, &mut self.large_allowance] {
                *pool = pool.of(Some(user));
            }
        }
    }

    /// Whether the limits of a user apply.
    pub fn is_limited(&self) -> bool {
        self.is_limited
    }

    /// Allows a connection to keep the buffer of a request of `bytes`, if there is memory for that. Users
    /// with limits keep none.
    pub fn keep(&self, bytes: usize) -> Option<resources::Reservation> {
        if self.is_limited || bytes > self.kept.total() {
            return None;
        }
        self.kept.try_reserve(bytes).ok()
    }

    /// Whether a request of `total` bytes exceeds the user's limit, and so needs the express permit.
    pub fn is_oversized(&self, total: usize) -> bool {
        self.is_limited && total > STEP_BYTES.max(self.large_allowance.total() / 2)
    }

    /// The user's allowance for a request of `total` bytes, and the half that it belongs to.
    fn pools_for(&self, total: usize) -> [&Pool; 2] {
        if total <= STEP_BYTES {
            [&self.small_allowance, &self.small]
        } else {
            [&self.large_allowance, &self.large]
        }
    }

    /// Uses a pool of its own, of `bytes`. `None` is the default.
    pub fn new(bytes: Option<usize>) -> Self {
        let limits = Use::KafkaRequests.limits(bytes.unwrap_or(LIMIT_BYTES_DEFAULT));
        Self::of(&Pool::with_limits(limits))
    }

    /// The number of bytes that are currently held in both halves, for metrics.
    pub fn held_bytes(&self) -> usize {
        self.small.used()
    }

    /// Whether other requests wait for the memory that `held` holds.
    pub fn is_contended(&self, held: &RequestReservation) -> bool {
        if held.allowance.is_some() {
            return self.pools_for(held.bytes).iter().any(|pool| !pool.has(1));
        }
        if held.is_small { !self.small.has(STEP_BYTES) } else { !self.express.has(1) }
    }

    /// Adds the next step towards the `total` bytes of a request. Waits until there is memory for it.
    pub async fn grow(self, mut held: RequestReservation, total: usize) -> RequestReservation {
        if held.express.is_some() {
            held.bytes = total;
            return held;
        }
        if self.is_oversized(total) {
            let express = Some(self.express.acquire(1).await);
            return RequestReservation { bytes: total, express, ..RequestReservation::default() };
        }
        if self.is_limited {
            let [allowance, half] = self.pools_for(total);
            let allowance = Some(allowance.acquire(total).await);
            let permit = Some(half.acquire(total).await);
            return RequestReservation {
                bytes: total,
                permit,
                allowance,
                ..RequestReservation::default()
            };
        }
        let step = (total - held.bytes.min(total)).min(STEP_BYTES);
        if total <= STEP_BYTES {
            let permit = self.small.acquire(step).await;
            return RequestReservation {
                bytes: total,
                is_small: true,
                permit: Some(permit),
                ..RequestReservation::default()
            };
        }
        tokio::select! {
            biased;
            permit = self.large.acquire(step) => {
                held.bytes += step;
                match &mut held.permit {
                    Some(before) => before.merge(permit),
                    none => *none = Some(permit),
                }
            }
            express = self.express.acquire(1) => {
                held.bytes = total;
                held.express = Some(express);
            }
        }
        held
    }
}

impl RequestReservation {
    /// How many bytes of the request may be in memory.
    pub fn bytes(&self) -> usize {
        self.bytes.max(UNCOUNTED_BYTES)
    }

    /// Whether the request has the express permit, so that other large ones wait for its end.
    pub fn is_express(&self) -> bool {
        self.express.is_some()
    }
}

#[cfg(test)]
mod tests {
    use futures_lite_poll::poll_once;

    use super::*;

    /// Polls a future once, without a runtime.
    mod futures_lite_poll {
        use std::pin::Pin;
        use std::task::{Context, Poll, Waker};

        pub(super) fn poll_once<T>(future: &mut Pin<Box<dyn Future<Output = T>>>) -> Option<T> {
            match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(value) => Some(value),
                Poll::Pending => None,
            }
        }
    }

    type Growing = std::pin::Pin<Box<dyn Future<Output = RequestReservation>>>;

    fn grow(memory: &RequestMemory, held: RequestReservation, total: usize) -> Growing {
        Box::pin(memory.clone().grow(held, total))
    }

    #[test]
    fn memory_is_granted_in_steps_and_released_on_drop() {
        let memory = RequestMemory::new(Some(8 * STEP_BYTES));
        let total = STEP_BYTES + 1;
        let held = poll_once(&mut grow(&memory, RequestReservation::default(), total)).unwrap();
        assert_eq!((held.bytes(), memory.held_bytes()), (STEP_BYTES, STEP_BYTES));
        let held = poll_once(&mut grow(&memory, held, total)).unwrap();
        assert_eq!((held.bytes(), memory.held_bytes()), (total, total));
        drop(held);
        assert_eq!(memory.held_bytes(), 0);
    }

    #[test]
    fn one_request_completes_when_memory_is_exhausted() {
        let memory = RequestMemory::new(Some(4 * STEP_BYTES));
        let total = 100 * STEP_BYTES;
        let parts: Vec<RequestReservation> = (0..2)
            .map(|_| poll_once(&mut grow(&memory, RequestReservation::default(), total)).unwrap())
            .collect();
        let mut parts = parts.into_iter();
        let first = poll_once(&mut grow(&memory, parts.next().unwrap(), total)).unwrap();
        assert_eq!(first.bytes(), total, "express, to the end");
        assert!(memory.is_contended(&first));
        // A small request is not affected.
        let small =
            poll_once(&mut grow(&memory, RequestReservation::default(), STEP_BYTES)).unwrap();
        assert!(!memory.is_contended(&small));
        drop(small);
        let mut second = grow(&memory, parts.next().unwrap(), total);
        assert!(poll_once(&mut second).is_none());
        let mut third = grow(&memory, RequestReservation::default(), total);
        assert!(poll_once(&mut third).is_none());
        drop(first);
        let second = poll_once(&mut second).unwrap();
        assert!(second.bytes() < total, "the room that the first had held");
        // A canceled request leaves its place to the next.
        drop(third);
        drop(second);
        assert_eq!(
            (memory.held_bytes(), memory.is_contended(&RequestReservation::default())),
            (0, false)
        );
        assert!(poll_once(&mut grow(&memory, RequestReservation::default(), total)).is_some());
    }

    #[test]
    fn request_larger_than_the_limit_is_admitted_alone() {
        let memory = RequestMemory::new(Some(1));
        let mut held = RequestReservation::default();
        while held.bytes() < 10 * STEP_BYTES {
            held = poll_once(&mut grow(&memory, held, 10 * STEP_BYTES)).unwrap();
        }
        assert!(
            poll_once(&mut grow(&memory, RequestReservation::default(), 10 * STEP_BYTES)).is_none()
        );
        drop(held);
        assert!(
            poll_once(&mut grow(&memory, RequestReservation::default(), 10 * STEP_BYTES)).is_some()
        );
    }

    #[test]
    fn users_leave_memory_for_each_other_and_for_super_users() {
        let memory = RequestMemory::new(Some(32 * STEP_BYTES));
        let fill = |user: &str, total: usize| -> Vec<RequestReservation> {
            let mut memory = memory.clone();
            memory.limit_to(user);
            std::iter::from_fn(|| {
                poll_once(&mut grow(&memory, RequestReservation::default(), total))
            })
            .collect()
        };
        let oversized = fill("eve", 100 * STEP_BYTES);
        assert_eq!((oversized.len(), memory.held_bytes()), (1, 0));
        for (total, expected) in [(STEP_BYTES, [8, 6, 0]), (2 * STEP_BYTES, [4, 3, 0])] {
            let held = ["eve", "ada", "bob"].map(|user| fill(user, total));
            assert_eq!(held.each_ref().map(Vec::len), expected);
            assert!(poll_once(&mut grow(&memory, RequestReservation::default(), total)).is_some());
        }
    }

    #[test]
    fn small_requests_wait_for_each_other_only() {
        let memory = RequestMemory::new(Some(4 * STEP_BYTES));
        let two: Vec<RequestReservation> = (0..2)
            .map(|_| {
                poll_once(&mut grow(&memory, RequestReservation::default(), STEP_BYTES)).unwrap()
            })
            .collect();
        assert!(memory.is_contended(&two[0]));
        let mut third = grow(&memory, RequestReservation::default(), STEP_BYTES);
        assert!(poll_once(&mut third).is_none());
        assert!(
            poll_once(&mut grow(&memory, RequestReservation::default(), STEP_BYTES + 1)).is_some()
        );
        drop(two);
        assert!(poll_once(&mut third).is_some());
    }
}
