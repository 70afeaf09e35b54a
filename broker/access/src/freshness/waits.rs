//! Decides for the readers of one topic whether they may read, and when a wait starts.
//!
//! A wait that has ended proves that the topic has the results of everything before its *beginning*. At most
//! one wait runs. The readers for which it has begun too early ask again when it ends, and share the next.

use std::time::Duration;

use tokio::time::Instant;
use vltava_streams::weighted::planted;

/// A point in time on this node. The numbers order even those that the clock cannot tell apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Moment {
    pub(super) at: Instant,
    pub(super) number: u64,
}

/// When a wait must have begun to serve a read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Need {
    pub(super) arrival: Moment,
    /// At most this long before the arrival.
    pub(super) max_staleness: Duration,
    /// After the moment with this number, at which the reader's own commits were stable.
    pub(super) after: u64,
}

impl Need {
    fn age_of(&self, began: Moment) -> Duration {
        self.arrival.at.saturating_duration_since(began.at)
    }

    fn is_met_by(&self, began: Moment) -> bool {
        began.number > self.after
            && (began.number > self.arrival.number || self.age_of(began) < self.max_staleness)
    }
}

/// The waits for one topic. `T` is what a wait finds.
#[derive(Debug)]
pub(super) struct Waits<T> {
    /// The beginning of the last wait that has ended with an outcome.
    last: Option<(Moment, T)>,
    running: Option<Moment>,
    /// The moment of the last request.
    requested: Option<Moment>,
}

impl<T> Default for Waits<T> {
    fn default() -> Self {
        Self { last: None, running: None, requested: None }
    }
}

impl<T: Clone> Waits<T> {
    /// Returns the last wait if it meets the need. Otherwise the reader must ask again when a wait has ended.
    /// Also returns whether the caller must start a wait: at half its age, the last one is renewed, so that
    /// steady readers never wait.
    pub(super) fn request(&mut self, need: Need, now: Moment) -> (Option<(Moment, T)>, bool) {
        self.requested = Some(now);
        let joins_any = planted("joining a wait that began before the write");
        let need = Need { after: if joins_any { 0 } else { need.after }, ..need };
        let known = self.last.as_ref().filter(|(began, _)| need.is_met_by(*began));
        let is_due = known.is_none_or(|(began, _)| need.age_of(*began) > need.max_staleness / 2);
        let starts = is_due && self.running.is_none();
        if starts {
            self.running = Some(now);
        }
        (known.cloned(), starts)
    }

    /// Ends the running wait. One without an outcome proves nothing.
    pub(super) fn end(&mut self, outcome: Option<T>) {
        let began = self.running.take().expect("a wait ends once");
        let began = self.requested.filter(|_| planted("T noted at the end")).unwrap_or(began);
        if let Some(outcome) = outcome {
            self.last = Some((began, outcome));
        }
    }

    /// The beginning of the running wait.
    pub(super) fn running(&self) -> Option<Moment> {
        self.running
    }

    pub(super) fn last_outcome(&self) -> Option<T> {
        self.last.as_ref().map(|(_, outcome)| outcome.clone())
    }

    /// Whether a reader has asked since this time.
    pub(super) fn is_requested_since(&self, time: Instant) -> bool {
        self.requested.is_some_and(|it| it.at >= time)
    }
}
