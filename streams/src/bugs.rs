//! Bugs that the simulator plants to prove that its checks find them.
//!
//! Outside of this crate's own tests, [`planted`] is a constant `false`, so the compiler removes all planted
//! bugs. In the tests, at most one bug is active per thread.

/// A bug that the simulator must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Bug {
    /// What a timer emits is an effect of the record before it. This and the next two are found by the model
    /// of `TestDriver::why`.
    TimerOutputTraced,
    /// A record is explained although some of its effects were pushed out of the trace.
    PartialTraceBelieved,
    /// A record that has failed keeps the effects that were rolled back.
    RolledBackEffectsTraced,
    /// Outputs are sent when their entry is appended, not when it is committed.
    OutputBeforeCommit,
    /// A task keeps its state when it loses its leadership, though some of it may not be in the changelog.
    StateKeptAfterLoss,
    /// An entry is appended in the current leader epoch instead of the task's.
    EntryInLaterEpoch,
    /// An output counts as delivered when it is appended.
    DeliveredWhenAppended,
    /// The uncommitted end of a partition counts as delivered.
    UncommittedTailBelieved,
    /// The second batch for a partition is sent before the first is committed.
    FirstBatchNotAlone,
    /// The log start moves past undelivered outputs.
    UndeliveredRemoved,
    /// The log start moves before the compaction is committed.
    CompactionNotCommitted,
    /// A compaction skips sequences.
    SequencesNotCompacted,
    /// A compaction skips timers.
    TimersNotCompacted,
    /// A row that a step changes and then removes gets no tombstone, although an earlier entry has it.
    TombstoneOmitted,
    /// The mark of a checkpoint is written before its rows, not together with them.
    MarkBeforeRows,
    /// A checkpoint is used although the changelog has lost entries that it contains.
    DivergedCheckpointUsed,
    /// A replay from a checkpoint ignores the undelivered outputs of earlier entries.
    OutputsBeforeCheckpointLost,
    /// A store in memory drops its rows although the checkpoint lacks some of its entries.
    SpilledTooEarly,
    /// A row that is loaded from the checkpoint replaces a later change.
    ChangedRowLoaded,
    /// A leader deletes entries that its checkpoint lacks.
    StartPassesCheckpoint,
    /// A checkpoint continues at the log start after that has passed it.
    PassedCheckpointContinued,
    /// The first timer is not looked up in the checkpoint.
    TimersNotRestored,
    /// The size of a state does not include its checkpoint.
    SizeNotRestored,
    /// A checkpoint that cannot be read is opened again.
    DamagedCheckpointKept,
    /// A follower that is behind treats this as silence.
    SilenceOfFollower,
    /// A suspended node treats its suspension as silence.
    SilenceWhileStill,
    /// The length of a silence is measured by the wall clock.
    WallClock,
    /// Records count as read when their entry is appended.
    CommittableWhenAppended,
    /// A task stops because a deposed leader reports lost records.
    OldLeaderBelieved,
    /// After a failed read, the changelog is replayed again on top of the existing state.
    ReplayedTwice,
    /// A task with several inputs ignores one that has no contact with its leader.
    InputWithoutContactIgnored,
    /// After an input has lost its end and grown again, the task continues at the same offset.
    #[cfg(test)]
    LostEndIgnored,
    /// An input counts as empty while its leader on another node has not responded.
    PendingReadIsEmpty,
    /// An input counts as silent while its leader on another node cannot be reached.
    CutIsSilence,
    /// A read from another node does not check whether the log has lost its end.
    RemoteEpochUnchecked,
    /// A writer stays idle if its input has no replica in sync on this node. A scenario in the simulator's
    /// `waits` plants it, because random histories rarely reveal it.
    RemoteWriterNotSeen,
    /// An idle task does not report that it still has open windows.
    IdleThoughDue,
    /// A writer counts as idle though it has received records since it reported this.
    NewInputOfIdleWriterIgnored,
    /// A version of the program removes stores that only another version has.
    OthersForgotten,
    /// Timers that belong to another version of the program are dropped.
    OthersTimersDropped,
    /// A task continues with its tables although tombstones were removed before it read them.
    TableKeptOverDropped,
    /// A task notes in its state that it has read its global tables, but appends no entry for that.
    TablesReadNotWritten,
    /// A task without a changelog continues although another node has created one.
    BothExecutorsRun,
    /// A task without a position in its changelog starts at the offset from the start of its process.
    StaleStartOffset,
    /// A task reads on after a reset before it has replaced the operator's offsets by its own.
    ResetAppliedTwice,
    /// A task without input reports that its readers need not wait for its event time.
    IdleTaskReleasesEventTime,
    /// A new leader does not restore the newest event time that its task has read.
    ClocksNotRestored,
    /// The watermark of a step precedes the records that operators have deferred until its end.
    WatermarkBeforeFlush,
    /// A new leader assumes that its weighted operators have no backlog.
    BacklogNotRestored,
    /// After a table has lost its end, the offsets of its new generation are compared with the lost ones.
    TruncationNotCounted,
    /// A weighted table is not read again although tombstones were removed before they were read.
    MissedTombstonesIgnored,
    /// The restored reader of a table does not know how far its earlier generations have read.
    ReachedNotRestored,
    /// After a reset, the reader of a table checks the operator's position for a loss, and not its own.
    ResetHidesLoss,
    /// The reader of a table continues although a recovery has skipped the offsets that it has read.
    #[cfg(test)]
    SkippedOffsetsIgnored,
    /// The end of a turn writes the step. The results stay the same, so the simulator's `turns` counts the
    /// entries.
    TurnEndsStep,
    /// An event is sent to its worker before its entry is committed. This and the following ones are found by
    /// the simulator's `workers`.
    UncommittedEventSent,
    /// The next call of a key is made when the response to the last one is applied, not when it is committed.
    NextCallBeforeCommit,
    /// A task keeps its calls when it loses its leadership.
    LateResponseApplied,
    /// A timer that has fired is sent although an earlier event has cancelled it since.
    CancelledTimerSent,
    /// A task's watermark passes the events in its inboxes.
    WatermarkPassesInbox,
    /// A task reads on although an inbox is full.
    InboxUnbounded,
    /// An event fails because its worker is down.
    OutageFailsEvents,
    /// A failed call is repeated with the same size.
    CallNotHalved,
    /// An event fails although all other calls fail, too.
    BlamedWithoutSuccess,
}

#[cfg(test)]
impl Bug {
    /// The bugs that every test run plants.
    pub(crate) const QUICK: &[Self] = &[
        Self::OutputBeforeCommit,
        Self::StateKeptAfterLoss,
        Self::EntryInLaterEpoch,
        Self::DeliveredWhenAppended,
        Self::TablesReadNotWritten,
        Self::TombstoneOmitted,
        Self::BacklogNotRestored,
        Self::TruncationNotCounted,
        Self::MissedTombstonesIgnored,
        Self::ReachedNotRestored,
        Self::ResetHidesLoss,
        Self::SkippedOffsetsIgnored,
    ];

    pub(crate) const ALL: &[Self] = &[
        Self::OutputBeforeCommit,
        Self::StateKeptAfterLoss,
        Self::EntryInLaterEpoch,
        Self::DeliveredWhenAppended,
        Self::UncommittedTailBelieved,
        Self::FirstBatchNotAlone,
        Self::UndeliveredRemoved,
        Self::CompactionNotCommitted,
        Self::SequencesNotCompacted,
        Self::TimersNotCompacted,
        Self::MarkBeforeRows,
        Self::DivergedCheckpointUsed,
        Self::OutputsBeforeCheckpointLost,
        Self::SpilledTooEarly,
        Self::ChangedRowLoaded,
        Self::StartPassesCheckpoint,
        Self::PassedCheckpointContinued,
        Self::TimersNotRestored,
        Self::SizeNotRestored,
        Self::DamagedCheckpointKept,
        Self::SilenceOfFollower,
        Self::SilenceWhileStill,
        Self::WallClock,
        Self::CommittableWhenAppended,
        Self::OldLeaderBelieved,
        Self::ReplayedTwice,
        Self::InputWithoutContactIgnored,
        Self::LostEndIgnored,
        Self::PendingReadIsEmpty,
        Self::CutIsSilence,
        Self::RemoteEpochUnchecked,
        Self::IdleThoughDue,
        Self::NewInputOfIdleWriterIgnored,
        Self::OthersForgotten,
        Self::OthersTimersDropped,
        Self::TableKeptOverDropped,
        Self::BothExecutorsRun,
        Self::StaleStartOffset,
        Self::ResetAppliedTwice,
        Self::IdleTaskReleasesEventTime,
        Self::ClocksNotRestored,
        Self::WatermarkBeforeFlush,
        Self::TablesReadNotWritten,
        Self::TombstoneOmitted,
        Self::BacklogNotRestored,
        Self::TruncationNotCounted,
        Self::MissedTombstonesIgnored,
        Self::ReachedNotRestored,
        Self::ResetHidesLoss,
        Self::SkippedOffsetsIgnored,
    ];
}

#[cfg(test)]
pub(crate) use plant::{plant, planted};

/// Whether this bug is active. Never, outside of this crate's own tests.
#[cfg(not(test))]
#[inline]
pub(crate) const fn planted(_: Bug) -> bool {
    false
}

#[cfg(test)]
mod plant {
    use std::cell::Cell;

    use super::Bug;

    thread_local! {
        static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    /// Activates one bug in this thread, or none. Those in `vltava-port` need its debug assertions.
    pub(crate) fn plant(bug: Option<Bug>) {
        PLANTED.set(bug);
        vltava_port::bugs::plant(match bug {
            Some(Bug::LostEndIgnored) => Some("a lost end is ignored"),
            Some(Bug::OldLeaderBelieved) => Some("a deposed leader is believed"),
            Some(Bug::SkippedOffsetsIgnored) => Some("skipped offsets are ignored"),
            _ => None,
        });
    }

    /// Whether this bug is active.
    pub(crate) fn planted(bug: Bug) -> bool {
        PLANTED.get() == Some(bug)
    }
}
