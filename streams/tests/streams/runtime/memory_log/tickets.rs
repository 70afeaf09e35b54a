//! The tickets that the log in memory returns.

use std::sync::Arc;
use std::task::{Poll, Waker};

use vltava_streams::log_access::{AppendError, Ticket};

use super::Partition;

/// A result that is known at once.
struct Known<T>(Option<T>);

impl<T: Send> Ticket<T> for Known<T> {
    fn poll(&mut self, _: &Waker) -> Poll<T> {
        Poll::Ready(self.0.take().expect("polled until it was ready, and not again"))
    }
}

pub(super) fn known<T: Send + 'static>(result: T) -> Box<dyn Ticket<T>> {
    Box::new(Known(Some(result)))
}

/// The end of an append. It waits while the commits of its partition are held.
pub(super) struct Commit {
    pub(super) partition: Arc<Partition>,
    pub(super) result: Result<(), AppendError>,
}

impl Ticket<Result<(), AppendError>> for Commit {
    fn poll(&mut self, waker: &Waker) -> Poll<Result<(), AppendError>> {
        match &mut self.partition.state.lock().held {
            Some(waiting) => {
                waiting.push(waker.clone());
                Poll::Pending
            }
            None => Poll::Ready(self.result.clone()),
        }
    }
}
