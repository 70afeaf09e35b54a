//! Skips offsets after a loss, so that none is assigned twice.

use std::io;

use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::control::InternalKind;
use vltava_protocol::record::{BatchHeader, Codec};

use super::PartitionLog;
use crate::bugs::{Bug, planted};
use crate::error::AppendError;
use crate::ids::{LogIndex, OFFSETS_SKIPPED};
use crate::state::Membership;

/// The next offset of a log that ends at `end` and may have lost more.
pub fn next_after_loss(end: Offset) -> Offset {
    if planted(Bug::SkipEndsAtBillion) {
        return Offset((end.0 / OFFSETS_SKIPPED + 1) * OFFSETS_SKIPPED);
    }
    end + OFFSETS_SKIPPED
}

/// Corrects an offset that was counted backward from a later one. If it is among the skipped offsets of
/// `batch`, returns the offset that the count reaches without them. That may be skipped too, or be before the
/// log start. After compaction, the skipped offsets are the end of a batch with records.
pub fn before_skipped(offset: Offset, batch: &BatchHeader) -> Option<Offset> {
    let end = batch.end_offset();
    let skipped = (end - batch.base_offset) / OFFSETS_SKIPPED * OFFSETS_SKIPPED;
    (1..=skipped).contains(&(end - offset)).then(|| Offset(offset.0 - skipped))
}

impl PartitionLog {
    /// Appends an empty batch up to [`next_after_loss`], like those that compaction leaves. So there is no
    /// gap, and consumers skip it. It has the last epoch, which therefore ends after it: no consumer finds
    /// its position truncated.
    pub fn skip_offsets(&mut self) -> Result<(), AppendError> {
        self.reach_remote_end()?;
        self.append_empty(next_after_loss(self.tail.offset), self.tail.epoch_before)
    }

    /// A log that was truncated at damage may end before its remote index does. The store still has those
    /// records, so this fills their offsets with empty batches, and deletes all segments up to there. It
    /// fails rather than leave such a batch readable. After an error or a crash, the next call completes it.
    fn reach_remote_end(&mut self) -> Result<(), AppendError> {
        let Some(end) = self.remote.index.end().filter(|end| self.has_lost_upload(*end)) else {
            return Ok(());
        };
        if self.tail.offset < end {
            // The entry of an earlier upload must not be in a segment that reaches `end`.
            self.start_segment(self.tail, 0)?;
            let epochs = self.remote.index.epochs().iter().map(|(epoch, _)| *epoch);
            let epoch = epochs.fold(self.tail.epoch_before, LeaderEpoch::max);
            while self.tail.offset < end {
                self.append_empty(end.min(self.tail.offset + OFFSETS_SKIPPED), epoch)?;
            }
        }
        self.roll("roll a segment that remote segments replace");
        self.remote.released = end;
        // Only applied entries can be deleted. No other replica can replace them, since offsets are skipped.
        self.apply_all()?;
        self.advance_floor();
        if self.has_lost_upload(end) {
            return Err(io::Error::other(
                "cannot delete the segments that would hide remote records",
            )
            .into());
        }
        Ok(())
    }

    /// Whether the log has a whole segment before the `end` of its last upload, but not the entry of that
    /// upload, which follows its records.
    fn has_lost_upload(&self, end: Offset) -> bool {
        let has_entry = self.segments.iter().any(|segment| {
            let sparse = segment.index.read();
            let entries = sparse.internal_between(0, u64::MAX);
            sparse.end().offset >= end && entries.iter().any(|it| it.kind == InternalKind::Uploaded)
        });
        let first = &self.segments[0];
        !has_entry && first.header.base_offset < end && first.index.read().end().offset <= end
    }

    /// Appends an empty batch that ends at `end`, which is at most [`OFFSETS_SKIPPED`] later.
    fn append_empty(&mut self, end: Offset, epoch: LeaderEpoch) -> Result<(), AppendError> {
        let index = self.tail.index;
        let fields = BatchFields {
            base_offset: self.tail.offset,
            leader_epoch: epoch,
            ..Default::default()
        };
        let spanned = end - self.tail.offset;
        let last_offset_delta = i32::try_from(spanned - 1).expect("OFFSETS_SKIPPED fits");
        let batch = BatchBuilder::new(Codec::None, None).build_spanning(&fields, last_offset_delta);
        self.append(index, epoch, &batch.expect("nothing is compressed"))?;
        self.sync_what_is_in_memory();
        Ok(())
    }

    /// [Skips offsets](Self::skip_offsets) until the log ends at `offset` or later.
    pub fn skip_offsets_to(&mut self, offset: Offset) -> Result<(), AppendError> {
        while self.tail.offset < offset {
            self.skip_offsets()?;
        }
        Ok(())
    }

    /// Skips the offsets of a tail that the only replica of a partition may have lost, and at least those
    /// before `bound`. Returns whether it has.
    ///
    /// Does nothing if the group has or is about to get another member: that one may have the lost batches,
    /// with the same indexes and epoch as the new ones. A former member may have them too. If it joins
    /// again, it cannot append the batch after the skipped offsets, and is then replaced.
    pub fn skip_lost_tail(&mut self, bound: Offset) -> Result<bool, AppendError> {
        let Some(lost) = &self.state.vote_suspended else { return Ok(false) };
        let alone = Membership::alone(self.replica);
        let is_change = |index| {
            let kind = self.internal_at(LogIndex(index));
            matches!(kind, Some(InternalKind::ConfChange | InternalKind::ConfChangeV2))
        };
        let mut unapplied = self.state.vote.commit.0 + 1..=self.last_index().0;
        if self.membership_at(LogIndex(u64::MAX)) != Some(&alone) || unapplied.any(is_change) {
            return Ok(false);
        }
        // The tail may have contained the last membership change. Changes before its index would be ignored.
        let last = self.last_index();
        for (since, _) in &mut self.state.memberships {
            *since = last.min(*since);
        }
        // The tail may contain earlier skips. An epoch has started after each of them.
        let newest_start = lost.epochs.starts().last().map(|start| start.first_offset);
        let known_end = self.tail.offset.max(newest_start.unwrap_or(Offset::ZERO));
        self.skip_offsets_to(next_after_loss(known_end).max(bound))?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::Timestamp;

    use super::*;
    use crate::log::model::{Harness, client_batch, small};

    #[test]
    fn skipped_offsets_are_not_counted_and_expire_only_with_later_records() {
        let mut builder = BatchBuilder::new(Codec::None, None);
        let skip = builder.build_spanning(&BatchFields::default(), 999_999_999).unwrap();
        let mut log = Harness::new(1, small());
        log.append(&[client_batch(3, 10, 100), skip.clone(), skip.clone(), skip]).unwrap();
        log.commit(log.last_index());
        assert_eq!(log.log.retention_start(Timestamp(1000), 10, -1), Some(Offset(3)));

        log.append(&[client_batch(2, 10, 200)]).unwrap();
        log.commit(log.last_index());
        let view = log.log.view().read();
        let end = Offset(3 * OFFSETS_SKIPPED + 5);
        assert_eq!((view.record_count(), view.records_between(Offset(3), end)), (5, 2));
        let starts = [0, 2, 3, 4, 9].map(|count| view.start_of_newest(count).0);
        assert_eq!(starts, [end.0, end.0 - 2, 2, 1, 0]);
        assert!(view.step_back(end, 1 << 20).unwrap().max_timestamp_before >= Timestamp(100));
        assert_eq!(log.log.retention_start(Timestamp(1000), 10, -1), Some(end));
    }

    #[test]
    fn count_continues_in_the_records_of_a_compacted_batch() {
        let mut builder = BatchBuilder::new(Codec::None, None);
        let batch = builder.build_spanning(&BatchFields::default(), 2_000_000_004).unwrap();
        let header = BatchHeader::parse(&batch).unwrap();
        let found = [2_000_000_005, 2_000_000_004, 4].map(|at| before_skipped(Offset(at), &header));
        assert_eq!(found, [None, Some(Offset(4)), None]);
    }

    #[test]
    fn read_can_avoid_skipped_offsets() {
        let mut builder = BatchBuilder::new(Codec::None, None);
        let skip = builder.build_spanning(&BatchFields::default(), 999_999_999).unwrap();
        let mut log = Harness::new(1, small());
        log.append(&[client_batch(3, 10, 100), skip.clone(), skip.clone(), skip]).unwrap();
        log.append(&[client_batch(2, 10, 200)]).unwrap();
        log.commit(log.last_index());
        let view = log.log.view().read();
        let next = 3 * OFFSETS_SKIPPED + 3;
        for (from, limit, expected) in [
            (1, next + 2, (1, 3)),
            (3, next + 2, (next, next + 2)),
            (70, next + 2, (next, next + 2)),
            (3, next, (next, next)),
            (next + 1, next + 2, (next + 1, next + 2)),
            (-1, next, (-1, next)),
        ] {
            let range = view.after_empty_batches(Offset(from)..Offset(limit)).unwrap();
            assert_eq!((range.start.0, range.end.0), expected, "from {from} to {limit}");
        }
        let ends = [-1, 1, 3, 70, next]
            .map(|from| view.end_of_skipped(Offset(from)..Offset(next + 2)).unwrap());
        assert_eq!(ends, [None, None, Some(Offset(next)), Some(Offset(next)), None]);
    }

    #[test]
    fn loss_skips_a_billion_offsets_and_passes_exactly_one_multiple_of_a_billion() {
        for end in [0, 1, 999_999_995, 1_000_000_000, 7_999_999_999] {
            let next = next_after_loss(Offset(end)).0;
            assert_eq!(next - end, 1_000_000_000);
            // Every release counts the losses of the metadata like this.
            assert_eq!(next / OFFSETS_SKIPPED - end / OFFSETS_SKIPPED, 1);
        }
    }
}
