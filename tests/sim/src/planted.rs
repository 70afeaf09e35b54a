//! Planted bugs: a check that does not find a known bug proves nothing.
//!
//! This needs the feature `planted-bugs`. A planted bug is active in the whole process, so plant one at a
//! time.

use vltava_storage::bugs::{Bug, plant};

use crate::plan::Plan;
use crate::simulate::run;
use crate::{expiry, groups, store, transactions};

/// The planted bugs, with their names. Those of recoveries are found by `simulate_nodes`.
pub const BUGS: [(&str, Bug); 68] = [
    ("creation-missing-from-wal", Bug::CreationMissingFromWal),
    ("stale-round-resurrected", Bug::StaleRoundResurrected),
    ("cut-recovered-from-older-segment", Bug::CutRecoveredFromOlderSegment),
    ("recovered-tail-not-synced", Bug::RecoveredTailNotSynced),
    ("lost-pages-kept", Bug::LostPagesKept),
    ("attempted-position-reused", Bug::AttemptedPositionReused),
    ("zero-record-batch-served", Bug::ZeroRecordBatchServed),
    ("log-start-forgotten", Bug::LogStartForgotten),
    ("ack-before-persist", Bug::AckBeforePersist),
    ("vote-not-persisted", Bug::VoteNotPersisted),
    ("message-before-vote-durable", Bug::MessageBeforeVoteDurable),
    ("held-released-by-must-sync", Bug::HeldReleasedByMustSync),
    ("high-watermark-without-own-term", Bug::HighWatermarkWithoutOwnTerm),
    ("high-watermark-answered-early", Bug::HighWatermarkAnsweredEarly),
    ("learner-without-conf-state", Bug::LearnerWithoutConfState),
    ("duplicate-acked-before-original", Bug::DuplicateAckedBeforeOriginal),
    ("founder-forgotten", Bug::FounderForgotten),
    ("deleted-by-absence", Bug::DeletedByAbsence),
    ("refill-of-another-life", Bug::RefillOfAnotherLife),
    ("stale-tail-believed", Bug::StaleTailBelieved),
    ("waiter-forgotten", Bug::WaiterForgotten),
    ("gap-reported-early", Bug::GapReportedEarly),
    ("stale-leader-believed", Bug::StaleLeaderBelieved),
    ("in-sync-too-large", Bug::InSyncTooLarge),
    ("stable-before-commit", Bug::StableBeforeCommit),
    ("marker-without-name", Bug::MarkerWithoutName),
    ("marker-in-memory-only", Bug::MarkerInMemoryOnly),
    ("marker-before-decision-commits", Bug::MarkerBeforeDecisionCommits),
    ("late-end-obeyed", Bug::LateEndObeyed),
    ("verification-not-canceled", Bug::VerificationNotCanceled),
    ("open-transaction-expired", Bug::OpenTransactionExpired),
    ("pending-offset-loaded", Bug::PendingOffsetLoaded),
    ("decision-without-name", Bug::DecisionWithoutName),
    ("tombstone-of-other-kind", Bug::TombstoneOfOtherKind),
    ("state-outlives-replica", Bug::StateOutlivesReplica),
    ("clock-never-corrected", Bug::ClockNeverCorrected),
    ("offsets-given-twice", Bug::OffsetsGivenTwice),
    ("ids-given-twice", Bug::IdsGivenTwice),
    ("restore-skips-like-recovery", Bug::RestoreSkipsLikeRecovery),
    ("stale-epoch-commits", Bug::StaleEpochCommits),
    ("delivered-before-commit", Bug::DeliveredBeforeCommit),
    ("locks-forgotten", Bug::LocksForgotten),
    ("key-overtaken", Bug::KeyOvertaken),
    ("task-assigned-before-release", Bug::TaskAssignedBeforeRelease),
    ("task-twice-in-process", Bug::TaskTwiceInProcess),
    ("stale-task-commits", Bug::StaleTaskCommits),
    ("shutdown-forgotten", Bug::ShutdownForgotten),
    ("migration-without-tombstone", Bug::MigrationWithoutTombstone),
    ("owner-not-checked", Bug::OwnerNotChecked),
    ("cut-without-freeze", Bug::CutWithoutFreeze),
    ("cut-from-deposed-leader", Bug::CutFromDeposedLeader),
    ("manifest-before-packs", Bug::ManifestBeforePacks),
    ("entries-continued-after-truncation", Bug::EntriesContinuedAfterTruncation),
    ("open-transaction-restored", Bug::OpenTransactionRestored),
    ("offsets-skipped-from-older-point", Bug::OffsetsSkippedFromOlderPoint),
    ("upload-above-stable-offset", Bug::UploadAboveStableOffset),
    ("object-name-reused", Bug::ObjectNameReused),
    ("upload-accepted-anywhere", Bug::UploadAcceptedAnywhere),
    ("local-deletion-before-index", Bug::LocalDeletionBeforeIndex),
    ("suspects-ignored", Bug::SuspectsIgnored),
    ("remote-index-not-synced", Bug::RemoteIndexNotSynced),
    ("remote-bytes-counted-twice", Bug::RemoteBytesCountedTwice),
    ("remote-read-falls-through", Bug::RemoteReadFallsThrough),
    ("missing-object-out-of-range", Bug::MissingObjectOutOfRange),
    ("bound-without-epoch", Bug::BoundWithoutEpoch),
    ("deletion-ignores-points", Bug::DeletionIgnoresPoints),
    ("unencrypted-point-accepted", Bug::UnencryptedPointAccepted),
    ("object-of-other-cluster-accepted", Bug::ObjectOfOtherClusterAccepted),
];

/// How a bug was found.
#[derive(Clone, Debug)]
pub struct Caught {
    /// The number of seeds that it took.
    pub seeds: u64,
    /// The violation that revealed it.
    pub violation: String,
}

/// Runs seeds from `first` on with an active bug, until one fails or `seeds_max` were run.
pub fn hunt(bug: Bug, first: u64, seeds_max: u64) -> Option<Caught> {
    plant(Some(bug));
    let caught = (0..seeds_max).find_map(|at| {
        let seed = first + at;
        let violation = match bug {
            Bug::ClockNeverCorrected => expiry::run(seed).violation,
            Bug::StateOutlivesReplica
            | Bug::StaleEpochCommits
            | Bug::DeliveredBeforeCommit
            | Bug::LocksForgotten
            | Bug::KeyOvertaken
            | Bug::PendingOffsetLoaded
            | Bug::DecisionWithoutName
            | Bug::TombstoneOfOtherKind => groups::run(seed).violation,
            Bug::TaskAssignedBeforeRelease
            | Bug::TaskTwiceInProcess
            | Bug::StaleTaskCommits
            | Bug::ShutdownForgotten
            | Bug::MigrationWithoutTombstone => groups::run_streams(seed).violation,
            Bug::StableBeforeCommit
            | Bug::MarkerWithoutName
            | Bug::MarkerInMemoryOnly
            | Bug::MarkerBeforeDecisionCommits
            | Bug::LateEndObeyed
            | Bug::VerificationNotCanceled
            | Bug::OpenTransactionExpired => transactions::run(seed).violation,
            Bug::OwnerNotChecked
            | Bug::CutWithoutFreeze
            | Bug::CutFromDeposedLeader
            | Bug::ManifestBeforePacks
            | Bug::EntriesContinuedAfterTruncation
            | Bug::OpenTransactionRestored
            | Bug::RestoreSkipsLikeRecovery
            | Bug::UnencryptedPointAccepted
            | Bug::OffsetsSkippedFromOlderPoint => store::run(seed).violation,
            Bug::UploadAboveStableOffset
            | Bug::ObjectNameReused
            | Bug::UploadAcceptedAnywhere
            | Bug::LocalDeletionBeforeIndex
            | Bug::SuspectsIgnored
            | Bug::RemoteIndexNotSynced
            | Bug::RemoteBytesCountedTwice
            | Bug::RemoteReadFallsThrough
            | Bug::MissingObjectOutOfRange
            | Bug::BoundWithoutEpoch
            | Bug::ObjectOfOtherClusterAccepted
            | Bug::DeletionIgnoresPoints => store::tiered::run(seed).violation,
            _ => run(&Plan::of_seed(seed), false).violation,
        };
        Some(Caught { seeds: at + 1, violation: violation?.0 })
    });
    plant(None);
    caught
}
