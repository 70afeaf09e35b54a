//! Counts that show whether a join has ever found a match.

use serde::{Deserialize, Serialize};

/// What a join has seen.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct JoinCounts {
    /// The rows of the left and the right side, at least up to the first match. A lookup counts for both.
    pub rows: [u64; 2],
    /// Whether any of them has found its key on the other side.
    pub has_matched: bool,
}

impl JoinCounts {
    /// Whether both sides have had rows, and none of them has matched.
    pub fn has_never_matched(&self) -> bool {
        !self.has_matched && !self.rows.contains(&0)
    }

    #[inline]
    pub(crate) fn count(&mut self, side: usize, rows: u64, has_matched: bool) {
        self.rows[side] += rows;
        self.has_matched |= has_matched;
    }

    #[inline]
    pub(crate) fn add(&mut self, other: Self) {
        self.count(0, other.rows[0], other.has_matched);
        self.count(1, other.rows[1], false);
    }
}
