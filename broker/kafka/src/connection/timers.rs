//! The timeouts of a connection: no data was transferred, or a request arrives too slowly.
//!
//! Both share one timer, which is not moved when data is transferred.

use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::Instant;

use super::alarm::Timer;

/// The timeout that has expired.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Expired {
    /// No data was transferred.
    Idle,
    /// A request arrived too slowly.
    Receiving,
}

pub(super) struct Timers {
    idle_max: Option<Duration>,
    receive_max: Option<Duration>,
    /// When data was last transferred.
    active: Instant,
    /// When the current request began to arrive.
    receiving: Option<Instant>,
    /// When to check the progress of the current request, and the interval of these checks.
    progress_check: Option<(Instant, Duration)>,
    timer: Timer,
}

impl Timers {
    pub(super) fn new(idle_max: Option<Duration>, receive_max: Option<Duration>) -> Self {
        let active = Instant::now();
        let timer = Timer::default();
        Self { idle_max, receive_max, active, receiving: None, progress_check: None, timer }
    }

    /// Notes that data was transferred.
    pub(super) fn touch(&mut self) {
        if self.idle_max.is_some() {
            self.active = Instant::now();
        }
    }

    /// Notes whether part of a request has arrived and the client must send the rest.
    pub(super) fn receiving(&mut self, is_receiving: bool) {
        if !is_receiving {
            (self.receiving, self.progress_check) = (None, None);
        } else if self.receiving.is_none() {
            self.receiving = Some(Instant::now());
        }
    }

    /// Checks the progress of the current request at this interval, since it uses shared memory.
    pub(super) fn watch(&mut self, every: Duration) {
        let is_new = self.progress_check.is_none_or(|(_, before)| before != every);
        if is_new && self.receiving.is_some() {
            self.progress_check = Some((Instant::now() + every, every));
        }
    }

    /// Returns `Ready` when a timeout has expired. A `busy` connection is not idle. `is_too_slow` is called
    /// for each progress check.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        busy: bool,
        mut is_too_slow: impl FnMut() -> bool,
    ) -> Poll<Expired> {
        loop {
            let Some(end) = self.end() else { return Poll::Pending };
            if self.timer.poll_until(cx, end).is_pending() {
                return Poll::Pending;
            }
            let now = Instant::now();
            if busy {
                self.active = now;
            }
            if let Some((progress_check, every)) = self.progress_check
                && progress_check <= now
            {
                if is_too_slow() {
                    return Poll::Ready(Expired::Receiving);
                }
                self.progress_check = Some((now + every, every));
            }
            match self.end() {
                Some(end) if end > now => {}
                None => return Poll::Pending,
                _ if self.receive_end().is_some_and(|end| end <= now) => {
                    return Poll::Ready(Expired::Receiving);
                }
                _ => return Poll::Ready(Expired::Idle),
            }
        }
    }

    fn receive_end(&self) -> Option<Instant> {
        Some(self.receiving? + self.receive_max?)
    }

    fn end(&self) -> Option<Instant> {
        let idle = self.idle_max.map(|max| self.active + max);
        [idle, self.receive_end(), self.progress_check.map(|(progress_check, _)| progress_check)]
            .into_iter()
            .flatten()
            .min()
    }
}
