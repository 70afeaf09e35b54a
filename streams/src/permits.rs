//! The part of a node's threads and memory that a task holds.
//!
//! **Invariant:** a task never blocks its thread for them. It ends its turn, and is woken with a permit. It
//! releases that permit in its next turn, even if it cannot use it. It keeps the permit for a thread only
//! while it waits for memory or for the local disk. No task waits while it holds the permit for memory.

use std::task::{Context, Poll, Waker};

use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::compression::CompressionError;
use vltava_protocol::record::memory::Payload;

use crate::log_access::capacity::{Need, Permit, PermitRequest, TaskCapacity};

/// The permits of one task.
pub(crate) struct Permits {
    /// `None` if the task has no limits.
    capacity: Option<Box<dyn TaskCapacity>>,
    waker: Waker,
    request: Option<(Need, PermitRequest)>,
    thread: Option<Permit>,
    memory: Option<Permit>,
    kept: Option<Permit>,
    /// Whether it has received memory in this turn.
    has_received_memory: bool,
}

impl Permits {
    pub(crate) fn new(capacity: Option<Box<dyn TaskCapacity>>) -> Self {
        let waker = Waker::noop().clone();
        Self {
            capacity,
            waker,
            request: None,
            thread: None,
            memory: None,
            kept: None,
            has_received_memory: false,
        }
    }

    pub(crate) fn begin_turn(&mut self, waker: &Waker) {
        self.waker.clone_from(waker);
        self.has_received_memory = false;
        self.poll();
    }

    /// Releases the permits of this turn. Returns whether the task may keep `bytes` until its next one.
    pub(crate) fn end_turn(&mut self, bytes: usize) -> bool {
        // Otherwise it might never get both permits at once.
        if !matches!(self.request, Some((Need::Memory, _))) {
            self.thread = None;
        }
        (self.memory, self.kept) = (None, None);
        self.kept = self.keep(bytes);
        self.kept.is_some()
    }

    /// Reserves bytes beyond this turn, if they are free.
    pub(crate) fn keep(&self, bytes: usize) -> Option<Permit> {
        match &self.capacity {
            Some(capacity) if bytes > 0 => capacity.keep(bytes),
            _ => Some(Box::new(())),
        }
    }

    /// Reserves bytes that the task cannot drop. If they are not free, returns the permit for its thread
    /// instead, so that only a few tasks of an owner get into this state.
    pub(crate) fn keep_or_take_thread(&mut self, bytes: usize) -> Option<Permit> {
        self.keep(bytes).or_else(|| self.thread.take())
    }

    /// Whether the memory of the task is limited.
    pub(crate) fn is_limited(&self) -> bool {
        self.capacity.is_some()
    }

    /// Whether the task must not process records until it is woken.
    pub(crate) fn is_waiting(&self) -> bool {
        self.request.is_some()
    }

    /// Whether it waits for a thread, and not for memory.
    pub(crate) fn is_waiting_for_thread(&self) -> bool {
        matches!(self.request, Some((Need::Thread, _)))
    }

    /// Whether it waits for a thread, or for its first large batch of this turn.
    pub(crate) fn is_waiting_to_start(&self) -> bool {
        self.is_waiting() && !self.has_received_memory
    }

    /// Returns whether the task may process records in this turn.
    pub(crate) fn admit(&mut self) -> bool {
        if self.thread.is_none() {
            self.ask(Need::Thread);
        }
        !self.is_waiting()
    }

    /// The uncompressed records of a batch. If it fails and the task [waits](Self::is_waiting), try again.
    pub(crate) fn payload<'a>(
        &mut self,
        header: &BatchHeader,
        batch: &'a [u8],
        buffer: &'a mut Vec<u8>,
    ) -> Result<Payload<'a>, CompressionError> {
        if self.capacity.is_none() {
            return header.payload(batch, buffer).map(Payload::unreserved);
        }
        Payload::read(header, batch, buffer, || {
            if self.memory.is_none() {
                self.ask(Need::Memory);
            }
            self.memory.take()
        })
    }

    fn ask(&mut self, need: Need) {
        if self.request.is_none() {
            self.request = self.capacity.as_ref().map(|capacity| (need, capacity.request(need)));
            self.poll();
        }
    }

    fn poll(&mut self) {
        let Some((need, request)) = &mut self.request else { return };
        let polled = request.as_mut().poll(&mut Context::from_waker(&self.waker));
        let Poll::Ready(permit) = polled else { return };
        self.has_received_memory |= *need == Need::Memory;
        match need {
            Need::Thread => self.thread = Some(permit),
            Need::Memory => self.memory = Some(permit),
        }
        self.request = None;
    }
}
