//! Waits for a [`Ticket`] on a thread that may block.

use std::sync::Arc;
use std::task::{Poll, Wake, Waker};
use std::time::Instant;

use parking_lot::{Condvar, Mutex};

use crate::log_access::Ticket;

/// Blocks this thread until the result is known or the deadline has passed.
pub(crate) fn wait<T>(ticket: &mut dyn Ticket<T>, deadline: Instant) -> Option<T> {
    let signal = Arc::new(Signal::default());
    let waker = Waker::from(signal.clone());
    loop {
        if let Poll::Ready(result) = ticket.poll(&waker) {
            return Some(result);
        }
        if Instant::now() >= deadline {
            return None;
        }
        signal.wait(deadline);
    }
}

/// Wakes a blocked thread.
#[derive(Default)]
pub(crate) struct Signal {
    is_set: Mutex<bool>,
    changed: Condvar,
}

impl Signal {
    pub(crate) fn wait(&self, deadline: Instant) {
        let mut is_set = self.is_set.lock();
        while !*is_set && !self.changed.wait_until(&mut is_set, deadline).timed_out() {}
        *is_set = false;
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        *self.is_set.lock() = true;
        self.changed.notify_one();
    }
}
