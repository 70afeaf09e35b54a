//! The bugs that a run can plant in the product, to prove that the checks find them.

use clap::ValueEnum;
use vltava_streams::weighted::{plant, planted};

/// Each bug names the scenario that detects it with any seed.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Bug {
    /// The router reports a rejection after an attempt with an unknown outcome (`lost-responses`).
    UnknownOutcomeForgotten,
    /// A node with a slow disk keeps its leaderships (`stalled-leader`).
    StalledLeaderKept,
    /// A leader reads for a follower without reserving memory (`backlog`).
    CatchUpNotReserved,
    /// A pass over moves and repairs is canceled after ten seconds (`slow-repair`).
    PassCanceled,
    /// A service is not started again after a panic (`panics`).
    ServiceNotRestarted,
    /// An invalid setting removes all valid ones, including the drained nodes (`contradiction`).
    InvalidSettingUndrains,
}

impl Bug {
    /// Errors: this build has no planted bugs.
    pub(crate) fn plant(self) -> Result<(), String> {
        let name = match self {
            Self::UnknownOutcomeForgotten => "an unknown outcome is forgotten",
            Self::StalledLeaderKept => "a stalled leader keeps leading",
            Self::CatchUpNotReserved => "catch-up reserves no memory",
            Self::PassCanceled => "a pass is canceled",
            Self::ServiceNotRestarted => "a service is not restarted",
            Self::InvalidSettingUndrains => "an invalid setting undrains a node",
        };
        plant(Some(name));
        if planted(name) { Ok(()) } else { Err("a release build has no planted bugs".to_owned()) }
    }
}
