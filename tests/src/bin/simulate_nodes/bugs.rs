//! The bugs that a run can plant in the product, to prove that the checks find them.

use clap::ValueEnum;
use vltava_storage::bugs::Bug as CoreBug;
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
    /// A plan does not wait for a running node that has not reported its replica (`disasters`, case 3).
    UnopenedReplicaIgnored,
    /// A plan ignores the intact part of a damaged log (`disasters`, case 3).
    DamagedLogIgnored,
    /// A replica that a recovery has given up is deleted (`disasters`, case 0).
    AbandonedReplicaDeleted,
    /// No producer id is retired after a loss (`disasters`, case 0).
    ProducerEpochsGivenTwice,
    /// A partition that is added after a loss of metadata begins at zero (`disasters`, case 0).
    FloorIgnored,
    /// A loss of metadata skips no schema ids (`disasters`, case 1).
    SchemaIdsGivenTwice,
    /// A loss skips only to the next multiple of a billion (`disasters`, case 1).
    SkipEndsAtBillion,
    /// An empty directory replaces the last copy of a partition (`disasters`, case 2).
    EmptyDirectoryAdmitted,
    /// The bound of the offsets does not follow the log (`disasters`, case 2).
    OffsetBoundNotRaised,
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
            Self::UnopenedReplicaIgnored => return plant_in_core(CoreBug::UnopenedReplicaIgnored),
            Self::DamagedLogIgnored => return plant_in_core(CoreBug::DamagedLogIgnored),
            Self::AbandonedReplicaDeleted => {
                return plant_in_core(CoreBug::AbandonedReplicaDeleted);
            }
            Self::ProducerEpochsGivenTwice => {
                return plant_in_core(CoreBug::ProducerEpochsGivenTwice);
            }
            Self::FloorIgnored => return plant_in_core(CoreBug::FloorIgnored),
            Self::SchemaIdsGivenTwice => return plant_in_core(CoreBug::SchemaIdsGivenTwice),
            Self::SkipEndsAtBillion => return plant_in_core(CoreBug::SkipEndsAtBillion),
            Self::EmptyDirectoryAdmitted => return plant_in_core(CoreBug::EmptyDirectoryAdmitted),
            Self::OffsetBoundNotRaised => return plant_in_core(CoreBug::OffsetBoundNotRaised),
        };
        plant(Some(name));
        if planted(name) { Ok(()) } else { Err("a release build has no planted bugs".to_owned()) }
    }
}

/// The crates below the node have planted bugs only with a feature.
fn plant_in_core(bug: CoreBug) -> Result<(), String> {
    #[cfg(feature = "planted-bugs")]
    vltava_storage::bugs::plant(Some(bug));
    if vltava_storage::bugs::planted(bug) {
        Ok(())
    } else {
        Err("this bug needs a build with the feature planted-bugs".to_owned())
    }
}
