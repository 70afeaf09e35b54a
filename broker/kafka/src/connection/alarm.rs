//! A timer that costs nothing until a deadline expires.
//!
//! In tokio, a new timer that is due before all others wakes the worker that waits for the sockets, to
//! shorten its wait. A consumer at the end of a log would cause that for every batch. This timer therefore
//! keeps its old deadline, and is only moved when it fires or would fire too late.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

/// One timer for all deadlines of a task.
#[derive(Debug, Default)]
pub(super) struct Timer {
    /// Created on first use.
    sleep: Option<Pin<Box<Sleep>>>,
}

impl Timer {
    /// Returns `Ready` once `deadline` has passed. Otherwise the task is woken by then, perhaps earlier.
    pub(super) fn poll_until(&mut self, cx: &mut Context<'_>, deadline: Instant) -> Poll<()> {
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        loop {
            if sleep.as_mut().poll(cx).is_pending() && sleep.deadline() <= deadline {
                return Poll::Pending;
            }
            if Instant::now() >= deadline {
                return Poll::Ready(());
            }
            sleep.as_mut().reset(deadline);
        }
    }
}

/// The timer for a connection's requests, which all wait in the connection's task.
#[derive(Debug, Default)]
pub struct Alarm(Mutex<Timer>);

impl Alarm {
    /// Returns at `deadline`. Cancel-safe.
    pub async fn at(&self, deadline: Instant) {
        poll_fn(|cx| self.0.lock().poll_until(cx, deadline)).await;
    }

    /// Returns the result of `work`, or `None` if it takes until `deadline`. The timer is not used if
    /// `work` completes immediately.
    pub async fn before<T>(&self, deadline: Instant, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.at(deadline) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_wait_ends_at_its_own_time() {
        let alarm = Alarm::default();
        let start = Instant::now();
        let after = |ms| start + Duration::from_millis(ms);
        // The later deadline is polled first, and resets the timer once the earlier one has fired.
        let late = async {
            alarm.at(after(500)).await;
            start.elapsed().as_millis()
        };
        let early = async {
            alarm.at(after(20)).await;
            start.elapsed().as_millis()
        };
        let (late, early) = tokio::join!(late, early);
        assert!((500..510).contains(&late) && (20..30).contains(&early), "{late}, {early}");
    }

    #[tokio::test(start_paused = true)]
    async fn leftover_timer_does_not_affect_later_waits() {
        let alarm = Alarm::default();
        let start = Instant::now();
        let soon = start + Duration::from_millis(50);
        assert_eq!(alarm.before(soon, tokio::task::yield_now()).await, Some(()));
        let later = start + Duration::from_millis(300);
        assert_eq!(alarm.before(later, std::future::pending::<()>()).await, None);
        assert!(start.elapsed() >= Duration::from_millis(300));
        assert_eq!(alarm.before(start, std::future::ready(1)).await, Some(1), "done at once");
    }
}
