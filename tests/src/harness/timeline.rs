//! The times of requests, which determine what a restore point must and may contain.
//!
//! All nodes and clients of a test use one clock. A request that overlaps the instant of the point, if only
//! in the same millisecond, may be in it or not.

use std::fmt::Debug;

use super::{Tested, now_ms};

/// The time in which a request has taken effect, if it has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    pub sent_ms: i64,
    pub acknowledged_ms: Option<i64>,
}

impl Span {
    /// A request that precedes all restore points.
    pub const PAST: Self = Self { sent_ms: 0, acknowledged_ms: Some(0) };

    /// A request that is sent now.
    pub fn begin() -> Self {
        Self { sent_ms: now_ms(), acknowledged_ms: None }
    }

    /// The same request, acknowledged now.
    #[must_use]
    pub fn end(self) -> Self {
        Self { acknowledged_ms: Some(now_ms()), ..self }
    }

    /// Whether a point at this instant must have the request's effect.
    pub fn is_before(self, instant_ms: i64) -> bool {
        self.acknowledged_ms.is_some_and(|at_ms| at_ms < instant_ms)
    }

    /// Whether a point at this instant must not have it.
    pub fn is_after(self, instant_ms: i64) -> bool {
        self.sent_ms > instant_ms
    }

    /// Checks both rules for the effect `what`.
    pub fn check(self, instant_ms: i64, is_restored: bool, what: &dyn Debug) -> Tested {
        if is_restored && self.is_after(instant_ms) {
            return Err(format!("{what:?} is restored, but was sent after the point").into());
        }
        if !is_restored && self.is_before(instant_ms) {
            return Err(format!("{what:?} is lost, but was acknowledged before the point").into());
        }
        Ok(())
    }
}

/// The values of something that one client changes, one request after the other.
#[derive(Debug)]
pub struct Timeline<T>(Vec<(Span, T)>);

impl<T: Clone + Debug> Timeline<T> {
    pub fn new(first: T) -> Self {
        Self(vec![(Span::PAST, first)])
    }

    pub fn push(&mut self, span: Span, value: T) {
        self.0.push((span, value));
    }

    pub fn last(&self) -> &T {
        &self.0.last().expect("a timeline has a first value").1
    }

    /// Returns to the newest value that is possible at an instant and `matches` what was `found` after the
    /// restore. Errors: there is none.
    pub fn rewind(
        &mut self,
        instant_ms: i64,
        found: &dyn Debug,
        matches: impl Fn(&T) -> bool,
    ) -> Tested<T> {
        let certain = self.0.iter().rposition(|(span, _)| span.is_before(instant_ms)).unwrap_or(0);
        let mut possible = self.0[certain..].to_vec();
        possible.retain(|(span, _)| !span.is_after(instant_ms));
        let Some((_, value)) = possible.iter().rfind(|(_, value)| matches(value)) else {
            return Err(format!("{found:?} is restored instead of one of {possible:?}").into());
        };
        *self = Self::new(value.clone());
        Ok(value.clone())
    }
}

impl<T: Clone + Debug + Default> Default for Timeline<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

/// A request for tests that is acknowledged after five milliseconds.
#[cfg(test)]
pub(crate) fn sent_at(sent_ms: i64) -> Span {
    Span { sent_ms, acknowledged_ms: Some(sent_ms + 5) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewind_accepts_only_the_values_at_the_instant() {
        let possible = |instant_ms: i64| {
            let passes = |found: &u8| {
                let mut timeline = Timeline::new(0_u8);
                timeline.push(sent_at(10), 1);
                timeline.push(sent_at(20), 2);
                timeline.rewind(instant_ms, found, |value| value == found).is_ok()
            };
            (0..4).filter(passes).collect::<Vec<u8>>()
        };
        assert_eq!([9, 16, 26].map(possible), [[0], [1], [2]]);
        assert_eq!([10, 15, 20].map(possible), [[0, 1], [0, 1], [1, 2]]);
    }
}
