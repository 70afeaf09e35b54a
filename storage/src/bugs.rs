//! Named bugs that the simulator plants to prove that its checks find them.
//!
//! Without the feature `planted-bugs`, [`planted`] is a constant `false`, so the compiler removes all planted
//! bugs. With it, at most one bug is active in the whole process.

/// A bug that the simulator must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    /// The write-ahead files do not record that a segment was created.
    CreationMissingFromWal,
    /// Recovery replays old rounds that are still in a recycled write-ahead file.
    StaleRoundResurrected,
    /// After a truncation, recovery still uses the older segment's batches after the start of the newer one.
    CutRecoveredFromOlderSegment,
    /// A tail found by recovery counts as durable although it was never synced.
    RecoveredTailNotSynced,
    /// Data that is written again after a failed sync goes to pages that never reach the disk.
    LostPagesKept,
    /// After a failed write, another batch is written at the same position.
    AttemptedPositionReused,
    /// A reader gets an internal batch, which spans no offset.
    ZeroRecordBatchServed,
    /// The log start is not restored after a restart.
    LogStartForgotten,
    /// A produce request is acknowledged before its batch is durable.
    AckBeforePersist,
    /// A vote is sent before it is saved.
    VoteNotPersisted,
    /// A message of a Ready whose vote is not yet durable is sent at once.
    MessageBeforeVoteDurable,
    /// Held messages are sent when raft's `must_sync()` returns false.
    HeldReleasedByMustSync,
    /// A new leader advances the high watermark without an entry of its own term.
    HighWatermarkWithoutOwnTerm,
    /// A new leader reports the high watermark before its own entry is committed.
    HighWatermarkAnsweredEarly,
    /// A learner is started without the membership of its snapshot.
    LearnerWithoutConfState,
    /// A duplicate is acknowledged before its original is committed.
    DuplicateAckedBeforeOriginal,
    /// A replica that is added later starts as a voter, like the group's first replicas.
    FounderForgotten,
    /// A node deletes replicas that the metadata does not mention, although the metadata is older than them.
    DeletedByAbsence,
    /// A replica that lost its tail accepts a refill that it requested before a restart.
    RefillOfAnotherLife,
    /// A follower accepts the commit index of a leader whose log may differ from its own.
    StaleTailBelieved,
    /// A leader that transfers its leadership forgets which producers wait for a commit.
    WaiterForgotten,
    /// A new leader reports a gap to a producer before it knows what is committed.
    GapReportedEarly,
    /// A node accepts any leader announcement, even from an older epoch.
    StaleLeaderBelieved,
    /// A replica counts as in sync however far it is behind.
    InSyncTooLarge,
    /// Consumers see the end of a transaction before its marker is committed.
    StableBeforeCommit,
    /// A marker ends whatever transaction of its producer is open.
    MarkerWithoutName,
    /// In a page-cache log, a marker is committed before it and the records before it are durable.
    MarkerInMemoryOnly,
    /// Markers leave when the decision is appended, not when it is committed.
    MarkerBeforeDecisionCommits,
    /// An EndTxn from a connection that its producer has abandoned ends the next transaction.
    LateEndObeyed,
    /// A verified batch is appended although the marker of its transaction has overtaken it.
    VerificationNotCanceled,
    /// A producer expires although its transaction is open.
    OpenTransactionExpired,
    /// A coordinator that loads its log takes the offsets of open transactions for committed.
    PendingOffsetLoaded,
    /// A decision ends whatever offsets of its producer are pending.
    DecisionWithoutName,
    /// When the log is loaded, the tombstone of a classic group also removes the records of other kinds.
    TombstoneOfOtherKind,
    /// The companions of a replica are kept when a later replica replaces it.
    StateOutlivesReplica,
    /// The coordinators of a node keep the time that its machine had at the start, even if that was wrong.
    ClockNeverCorrected,
    /// Compaction removes a record because of a later one that was aborted.
    AbortedKeyCounts,
    /// A replica removes tombstones although another one still has the records that they delete.
    TombstoneRemovedAlone,
    /// The replica's row does not name the compacted part that replaces another one.
    CompactedPartUnnamed,
    /// No batch spans the offsets after the last record that compaction keeps.
    EndCompactedAway,
    /// After a loss, the log continues where it ends, and assigns offsets again that consumers have already
    /// read.
    OffsetsGivenTwice,
    /// After a loss, the metadata continues with the ids that it believes to be free.
    IdsGivenTwice,
    /// After a loss, the metadata skips no schema ids.
    SchemaIdsGivenTwice,
    /// A partition that is added after a loss of metadata or a restore begins at offset zero.
    FloorIgnored,
    /// After a loss, a transactional id continues with the next epoch of its producer id.
    ProducerEpochsGivenTwice,
    /// A restore skips no more offsets and epochs than a recovery that has followed its point.
    RestoreSkipsLikeRecovery,
    /// An unclean election ignores a running node that has not opened its replica.
    UnopenedReplicaIgnored,
    /// A replica that a recovery abandons is deleted instead of moved aside.
    AbandonedReplicaDeleted,
    /// A node with an empty directory is admitted although its old one may have the last copy of records.
    EmptyDirectoryAdmitted,
    /// An unclean election does not count the intact part of a damaged log.
    DamagedLogIgnored,
    /// After a loss, a log continues at the next multiple of a billion, however close that is.
    SkipEndsAtBillion,
    /// The metadata does not learn how many billions of offsets a partition has used.
    OffsetBoundNotRaised,
    /// A consumer may commit in any epoch.
    StaleEpochCommits,
    /// A member of a streams group gets an active task before another process has released it.
    TaskAssignedBeforeRelease,
    /// A member of a streams group gets a task that another thread of its process has in any role.
    TaskTwiceInProcess,
    /// A member of a streams group may commit the offsets of any task in an older epoch.
    StaleTaskCommits,
    /// A new coordinator does not know that a member has asked its application to shut down.
    ShutdownForgotten,
    /// A classic group that becomes a streams group keeps its record.
    MigrationWithoutTombstone,
    /// A worker of a share group gets records before it is committed that it has them.
    DeliveredBeforeCommit,
    /// A new coordinator of a share group does not watch the locks on records.
    LocksForgotten,
    /// A record that was given back is delivered again without regard to its key.
    KeyOvertaken,
    /// Two uploads with the same end offset and epoch get the same name.
    ObjectNameReused,
    /// The entry of an upload takes effect although it does not continue the remote index.
    UploadAcceptedAnywhere,
    /// A local segment is deleted before the applied remote index covers it.
    LocalDeletionBeforeIndex,
    /// Local segments are deleted although an object with their records is known to be bad.
    SuspectsIgnored,
    /// Local segments are deleted although the file of the remote index is not synced.
    RemoteIndexNotSynced,
    /// Retention by size counts the records twice that are both remote and local.
    RemoteBytesCountedTwice,
    /// A cluster writes and deletes backups although a copy of it uses the same store.
    OwnerNotChecked,
    /// The log start from before an unclean election deletes remote segments that the new leader needs.
    BoundWithoutEpoch,
    /// Remote segments are deleted although a restore point refers to them.
    DeletionIgnoresPoints,
    /// The commit indexes of a restore point are read while they still move.
    CutWithoutFreeze,
    /// A restore point has the commit index of a leader that another one has replaced.
    CutFromDeposedLeader,
    /// The manifest of a restore point is written before its packs are stored.
    ManifestBeforePacks,
    /// A backup continues after its last index although the log now has another entry there.
    EntriesContinuedAfterTruncation,
    /// A transaction that was open at a restore point can continue after the restore.
    OpenTransactionRestored,
    /// The restore of an older point assigns offsets that a newer point has.
    OffsetsSkippedFromOlderPoint,
    /// A remote segment has records of transactions that are still open.
    UploadAboveStableOffset,
    /// A read of an offset that is only remote begins with the first local segment.
    RemoteReadFallsThrough,
    /// A consumer that needs a missing object gets an error that its offset is out of range.
    MissingObjectOutOfRange,
    /// A reader with a key accepts a manifest without one.
    UnencryptedPointAccepted,
    /// An object is accepted although another cluster with the same key has encrypted it.
    ObjectOfOtherClusterAccepted,
}

#[cfg(feature = "planted-bugs")]
mod plant {
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::Bug;

    /// 0 for none, otherwise the bug's number plus one.
    static PLANTED: AtomicU8 = AtomicU8::new(0);

    /// Activates one bug, or none.
    pub fn plant(bug: Option<Bug>) {
        PLANTED.store(bug.map_or(0, |bug| bug as u8 + 1), Ordering::SeqCst);
    }

    /// Whether this bug is active.
    pub fn planted(bug: Bug) -> bool {
        PLANTED.load(Ordering::Relaxed) == bug as u8 + 1
    }
}

#[cfg(feature = "planted-bugs")]
pub use plant::{plant, planted};

/// Whether this bug is active. Never, without the feature `planted-bugs`.
#[cfg(not(feature = "planted-bugs"))]
#[inline]
pub const fn planted(_: Bug) -> bool {
    false
}
