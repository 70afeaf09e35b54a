//! The points of the last day, in three resolutions.
//!
//! A coarser point is computed from the next finer ones once its interval has ended. Until then, each query
//! computes it for its own series. With the limits of a [`Point`], the store has at most 42 MB.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::point::{Key, Point, Sample};

#[cfg(test)]
mod tests;

/// The interval of the finest points.
pub(super) const STEP_MS: i64 = 10_000;
/// A little more than 15 minutes, 3 hours and a day, so that those ranges fit as a whole.
pub(super) const TIERS: [Tier; 3] = [
    Tier { step_ms: STEP_MS, points: 96 },
    Tier { step_ms: 60_000, points: 186 },
    Tier { step_ms: 600_000, points: 150 },
];

/// One resolution.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tier {
    pub(super) step_ms: i64,
    pub(super) points: i64,
}

/// Consecutive points of one tier.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Span {
    /// The start of the first point, in milliseconds since the Unix epoch.
    pub start_ms: i64,
    pub step_ms: i64,
    pub points: usize,
}

/// A point with its place in the store.
#[derive(Clone, Debug)]
pub(super) struct Stored {
    /// An index of [`TIERS`].
    pub(super) tier: usize,
    /// The start of its interval.
    pub(super) at_ms: i64,
    pub(super) point: Arc<Point>,
}

/// The points of each tier by their start.
#[derive(Default)]
pub(super) struct Store([BTreeMap<i64, Arc<Point>>; TIERS.len()]);

impl Tier {
    /// The start of the point that contains a time.
    fn start_of(self, at_ms: i64) -> i64 {
        at_ms.div_euclid(self.step_ms) * self.step_ms
    }

    /// The start of the oldest point that is kept at a time.
    fn oldest(self, now_ms: i64) -> i64 {
        self.start_of(now_ms) - (self.points - 1) * self.step_ms
    }
}

impl Span {
    /// The finest points that cover a time, as far as it is kept. `time_ms` must not end after `now_ms`.
    pub fn covering(time_ms: &Range<i64>, now_ms: i64) -> Self {
        let [.., coarsest] = TIERS;
        let tier = TIERS.into_iter().find(|it| it.oldest(now_ms) <= time_ms.start);
        let tier = tier.unwrap_or(coarsest);
        let start_ms = tier.start_of(time_ms.start).max(tier.oldest(now_ms));
        let points = (tier.start_of(time_ms.end - 1) - start_ms) / tier.step_ms + 1;
        Self { start_ms, step_ms: tier.step_ms, points: points.max(0) as usize }
    }
}

impl Store {
    pub(super) fn restore(points: Vec<Stored>) -> Self {
        let mut store = Self::default();
        for Stored { tier, at_ms, point } in points {
            store.0[tier].insert(at_ms, point);
        }
        store
    }

    /// Adds a finest point, and returns it with the coarser ones that are complete now. If the clock was set
    /// back, the points after it are removed.
    pub(super) fn push(&mut self, at_ms: i64, point: Point) -> Vec<Stored> {
        let mut added = Vec::new();
        for (tier, size) in TIERS.into_iter().enumerate().skip(1) {
            let Some(start_ms) = self.open(tier).filter(|it| *it < size.start_of(at_ms)) else {
                continue;
            };
            let parts = self.0[tier - 1].range(start_ms..start_ms + size.step_ms);
            let parts: Vec<&Point> = parts.map(|(_, point)| &**point).collect();
            let point = Arc::new(Point::combine(&parts));
            self.0[tier].insert(start_ms, point.clone());
            added.push(Stored { tier, at_ms: start_ms, point });
        }
        for (points, size) in self.0.iter_mut().zip(TIERS) {
            points.retain(|start_ms, _| {
                (size.oldest(at_ms)..size.start_of(at_ms)).contains(start_ms)
            });
        }
        let point = Arc::new(point);
        self.0[0].insert(at_ms, point.clone());
        // The finest one is saved last: after a crash before that, the coarser ones are computed again.
        added.push(Stored { tier: 0, at_ms, point });
        added
    }

    /// The samples of a series; none if the span is not one of a tier.
    pub(super) fn read(&self, key: Key, span: Span) -> Vec<Sample> {
        let Some(tier) = TIERS.iter().position(|it| it.step_ms == span.step_ms) else {
            return Vec::new();
        };
        let starts =
            (0..TIERS[tier].points).map(|at| span.start_ms.saturating_add(at * span.step_ms));
        starts.take(span.points).map(|at_ms| self.sample(key, tier, at_ms)).collect()
    }

    fn sample(&self, key: Key, tier: usize, at_ms: i64) -> Sample {
        if tier > 0 && self.open(tier) == Some(at_ms) {
            let step_ms = TIERS[tier - 1].step_ms;
            let parts = (0..TIERS[tier].step_ms / step_ms).map(|at| at_ms + at * step_ms);
            return Sample::combine(parts.map(|at_ms| self.sample(key, tier - 1, at_ms)));
        }
        self.0[tier].get(&at_ms).map_or(Sample::UNKNOWN, |point| point.get(key))
    }

    /// The start of the point of a tier that contains the newest finest point.
    fn open(&self, tier: usize) -> Option<i64> {
        self.0[0].last_key_value().map(|(at_ms, _)| TIERS[tier].start_of(*at_ms))
    }
}
