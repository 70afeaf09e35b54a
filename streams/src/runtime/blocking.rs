//! Waits for a [`Ticket`], and repeats requests, on a thread that may block.

use std::sync::Arc;
use std::task::{Poll, Wake, Waker};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use vltava_protocol::ErrorCode;

use crate::log_access::Ticket;

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(20);

/// Repeats an attempt until it has a result. `None` if there is no time left for another one.
pub(crate) fn repeat<T>(deadline: Instant, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    loop {
        let result = attempt();
        if result.is_some() || Instant::now() + PAUSE >= deadline {
            return result;
        }
        std::thread::sleep(PAUSE);
    }
}

/// Repeats a request until it succeeds. After the deadline, returns the last error.
pub(crate) fn retry<T>(
    deadline: Instant,
    request: impl Fn() -> Box<dyn Ticket<Result<T, ErrorCode>>>,
) -> Result<T, ErrorCode> {
    let mut last = ErrorCode::RequestTimedOut;
    let result =
        repeat(deadline, || wait(request().as_mut(), deadline)?.map_err(|code| last = code).ok());
    result.ok_or(last)
}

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
