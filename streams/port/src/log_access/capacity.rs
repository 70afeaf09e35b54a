//! The threads and the memory for which the tasks of different owners compete.

use std::pin::Pin;

/// A part of a node's capacity. Dropping it releases that part.
pub type Permit = Box<dyn Send>;
/// A place in the queue for a permit. It is polled on a stream thread.
pub type PermitRequest = Pin<Box<dyn Future<Output = Permit> + Send>>;

/// What a task needs for one turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    /// One of the threads on which its owner may process records.
    Thread,
    /// The memory to decompress one batch of the maximum size.
    Memory,
}

/// The capacity of a node, as the owner of a task may use it.
pub trait TaskCapacity: Send {
    /// Requests a permit for one turn.
    fn request(&self, need: Need) -> PermitRequest;

    /// Reserves bytes that a task keeps between its turns, if they are free. No request may wait for these.
    fn keep(&self, bytes: usize) -> Option<Permit>;
}
