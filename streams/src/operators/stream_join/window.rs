//! The interval of a join of two streams.

use std::time::Duration;

use super::chunks::Chunks;
use crate::operators::sides::LEFT;
use crate::record::trailing_micros;
use crate::windows::millis;

/// How far apart two records may be. A [`Duration`] converts to a window without grace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JoinWindow {
    /// How much older and how much newer a record of the other stream may be, in milliseconds.
    pub(super) before: i64,
    pub(super) after: i64,
    pub(super) grace: i64,
    pub(super) matches_max: u32,
    pub(super) chunks: Option<Chunks>,
    /// See [`Self::in_micros`].
    pub(super) micros: Option<[i64; 2]>,
}

/// The most matches of one record. Their places must fit into one entry of the changelog.
const MATCHES_MAX: u32 = 1_000_000;

/// Joins records that are at most `time` apart, in either direction.
pub fn within(time: Duration) -> JoinWindow {
    let time = millis(time);
    JoinWindow {
        before: time,
        after: time,
        grace: 0,
        matches_max: MATCHES_MAX,
        chunks: None,
        micros: None,
    }
}

impl JoinWindow {
    /// How much older a record of the other stream may be, if that differs from how much newer it may be.
    #[must_use]
    pub fn before(self, time: Duration) -> Self {
        Self { before: millis(time), ..self }
    }

    /// How much newer a record of the other stream may be, if that differs from how much older it may be.
    #[must_use]
    pub fn after(self, time: Duration) -> Self {
        Self { after: millis(time), ..self }
    }

    /// How much longer a record is kept for late ones.
    #[must_use]
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace: millis(grace), ..self }
    }

    /// The most records of the other stream that one record may match when it arrives: up to 1,000,000,
    /// which is the default. A record with more fails, and is not kept: see
    /// [`on_fault`](crate::Topology::on_fault). This limits what a hot key costs, such as that of all guests.
    #[must_use]
    pub fn most(self, matches: u32) -> Self {
        Self { matches_max: matches.min(MATCHES_MAX), ..self }
    }

    /// Narrows the window: the right time less the left one must be within these microseconds, inclusive.
    /// Each value must end with the microseconds that its timestamp lacks, as a big-endian `u16`.
    #[doc(hidden)]
    #[must_use]
    pub fn in_micros(self, least: i64, most: i64) -> Self {
        Self { micros: Some([least, most]), ..self }
    }

    /// Whether two records in the window, each a timestamp and a value, match in microseconds too.
    #[inline]
    pub(super) fn admits(&self, side: u8, own: (i64, &[u8]), other: (i64, &[u8])) -> bool {
        self.micros.is_none_or(|[least, most]| {
            let micros = |(at, value)| i128::from(at) * 1000 + i128::from(trailing_micros(value));
            let (left, right) = if side == LEFT { (own, other) } else { (other, own) };
            (i128::from(least)..=i128::from(most)).contains(&(micros(right) - micros(left)))
        })
    }

    /// How much older and how much newer the matches of a record on this side may be.
    pub(super) fn reach(&self, side: u8) -> (i64, i64) {
        if side == LEFT { (self.before, self.after) } else { (self.after, self.before) }
    }

    /// When a record of this side, with the timestamp `at`, need not be kept any longer.
    pub(super) fn ends(&self, side: u8, at: i64) -> i64 {
        let (_, newer) = self.reach(side);
        at.saturating_add(newer).saturating_add(self.grace).saturating_add(1)
    }
}

impl From<Duration> for JoinWindow {
    fn from(time: Duration) -> Self {
        within(time)
    }
}
