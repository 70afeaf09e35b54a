//! The states of a classic group.

use std::fmt;

/// The state of a group (`ClassicGroupState`).
///
/// ```text
/// Empty ──join──> PreparingRebalance ──all have joined──> CompletingRebalance ──sync──> Stable
///   ^                 │       ^                                  │                        │
///   └───nobody left───┘       └──── a member joins, leaves or changes metadata ───────────┘
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    /// No members; perhaps offsets.
    Empty,
    /// A rebalance is in progress; members must join again.
    PreparingRebalance,
    /// All members have joined; the leader's assignment is awaited.
    CompletingRebalance,
    /// The assignment is committed.
    Stable,
    /// The group does not exist.
    Dead,
}

impl State {
    /// All but [`State::Dead`], which no existing group is in.
    pub const EXISTING: [Self; 4] =
        [Self::Empty, Self::PreparingRebalance, Self::CompletingRebalance, Self::Stable];

    /// Kafka's name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
            Self::Dead => "Dead",
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
