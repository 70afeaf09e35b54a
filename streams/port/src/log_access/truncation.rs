//! Detects that a log has lost its end and grown again with other records at the same offsets. This can
//! happen after a power failure with `durability=page-cache`, or when an operator accepts a loss.
//!
//! The leader epoch of the last record read tells the old and the new records apart, as for Kafka's consumers
//! (KIP-320).

use bytes::Bytes;
use vltava_protocol::ids::{LeaderEpoch, OFFSETS_SKIPPED, Offset};
use vltava_protocol::record::batch::{BatchHeader, split_batches};

use crate::bugs::planted;
use crate::log_access::{PartitionAccess, Position, Role};

/// How a log continues at a position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Continuity {
    /// All records that were read are still there.
    Whole,
    /// The records that were read from this offset on are lost. The log continues there.
    LostFrom(Offset),
    /// This replica does not have all records that were read yet, or it is a leader that does not know that
    /// it was deposed.
    Behind,
    /// The log ends before the position, whose epoch is unknown.
    Beyond,
}

/// The leader epoch of the first record in a read.
pub fn epoch_of(batches: &[Bytes]) -> Option<LeaderEpoch> {
    Some(BatchHeader::parse(batches.first()?).ok()?.leader_epoch)
}

impl Position {
    /// Compares the records read so far with the local log. `next` is the epoch of the next record, if there
    /// is one.
    #[doc(hidden)]
    pub fn continuity(self, log: &dyn PartitionAccess, next: Option<LeaderEpoch>) -> Continuity {
        if next == Some(self.leader_epoch) || planted("a lost end is ignored") {
            return Continuity::Whole;
        }
        let view = log.view();
        let is_leader = view.role == Role::Leader;
        let is_beyond = next.is_none() && is_leader && self.offset > view.high_watermark;
        if self.leader_epoch == LeaderEpoch::NONE {
            return if is_beyond { Continuity::Beyond } else { Continuity::Whole };
        }
        // Only a later leader overwrites lost records.
        let is_later =
            view.leader_epoch > self.leader_epoch || planted("a deposed leader is believed");
        if next.is_none() && !is_later {
            return if is_beyond { Continuity::Behind } else { Continuity::Whole };
        }
        match log.end_offset_for_epoch(self.leader_epoch) {
            Some(end) if end < self.offset => Continuity::LostFrom(end),
            // A leader of a later epoch has everything that was committed before.
            None if is_beyond => Continuity::LostFrom(view.high_watermark),
            None if next.is_some_and(|next| next < self.leader_epoch) && !is_later => {
                Continuity::Behind
            }
            _ => Continuity::Whole,
        }
    }

    /// The batch that contains this position, if it shows that a recovery may have lost records that were
    /// read. It spans the skipped offsets, or it has an earlier epoch, because the log of a deposed leader
    /// was kept. The end of the position's epoch reveals neither: it is after the skipped offsets.
    #[doc(hidden)]
    pub fn batch_after_loss(self, batches: &[Bytes], log_start: Offset) -> Option<BatchHeader> {
        let headers = batches.iter().flat_map(|part| split_batches(part).map_while(Result::ok));
        let header = headers.map(|(header, _)| header).find(|it| it.end_offset() > self.offset)?;
        let is_skipping = header.end_offset() - header.base_offset >= OFFSETS_SKIPPED;
        let is_inside = header.base_offset.max(log_start) < self.offset;
        let is_lost = is_skipping && is_inside || header.leader_epoch < self.leader_epoch;
        (is_lost && !planted("skipped offsets are ignored")).then_some(header)
    }

    /// Whether the log still has all records that were read, as far as this replica knows.
    #[doc(hidden)]
    pub fn is_in(self, log: &dyn PartitionAccess) -> bool {
        self.leader_epoch == LeaderEpoch::NONE
            || log.end_offset_for_epoch(self.leader_epoch).is_none_or(|end| self.offset <= end)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Waker;

    use vltava_protocol::ErrorCode;
    use vltava_protocol::ids::{Timestamp, TopicId};

    use super::*;
    use crate::log_access::{AppendError, Pending, View, Watch};

    /// A replica: for each epoch, the start of its records.
    struct Replica {
        epochs: &'static [(i32, i64)],
        end: i64,
        role: Role,
    }

    impl PartitionAccess for Replica {
        fn topic_id(&self) -> TopicId {
            TopicId::ZERO
        }

        fn view(&self) -> View {
            View {
                high_watermark: Offset(self.end),
                leader_epoch: LeaderEpoch(self.epochs.last().unwrap().0),
                role: self.role,
                is_in_sync: true,
                ..View::NONE
            }
        }

        fn read(&self, _: Offset, _: usize) -> Result<Vec<Bytes>, ErrorCode> {
            unreachable!()
        }

        fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<Offset> {
            let later = self.epochs.iter().find(|(later, _)| *later > epoch.0);
            later.map(|(_, first)| Offset(*first)).filter(|first| first.0 < self.end)
        }

        fn waits_since(&self, _: Offset) -> Option<Timestamp> {
            None
        }

        fn append(
            &self,
            _: Option<LeaderEpoch>,
            _: &Bytes,
        ) -> Result<Pending<AppendError>, AppendError> {
            unreachable!()
        }

        fn delete_records(&self, _: Offset) {}

        fn watch(&self, _: Waker) -> Watch {
            Box::new(Arc::new(()))
        }
    }

    #[test]
    fn truncated_log_is_distinguished_from_a_lagging_one() {
        use Continuity::{Behind, Beyond, LostFrom, Whole};
        use Role::{Follower, Leader};
        let check = |epochs, end, role, (offset, epoch), next: Option<i32>, expected| {
            let position = Position { offset: Offset(offset), leader_epoch: LeaderEpoch(epoch) };
            let found = position.continuity(&Replica { epochs, end, role }, next.map(LeaderEpoch));
            assert_eq!(found, expected, "{epochs:?} up to {end}, {role:?}, read {position:?}");
        };
        for role in [Leader, Follower] {
            check(&[(3, 0)], 90, role, (80, 3), Some(3), Whole);
            check(&[(3, 0), (5, 80)], 90, role, (80, 3), Some(5), Whole);
            check(&[(3, 0), (5, 50)], 90, role, (80, 3), Some(5), LostFrom(Offset(50)));
            check(&[(3, 0), (5, 50)], 90, role, (80, -1), Some(5), Whole);
            // A recovery has left a gap, which is an empty batch, and the position is in it.
            check(&[(3, 0), (5, 1000)], 1090, role, (80, 3), Some(3), Whole);
            check(&[(2, 0), (5, 1000)], 1090, role, (80, 3), Some(2), Whole);
        }
        // The log ends before the position, and nothing has been written since.
        check(&[(3, 0), (5, 50)], 50, Leader, (80, 3), None, LostFrom(Offset(50)));
        check(&[(3, 0), (5, 50)], 50, Follower, (80, 3), None, Whole);
        // The log has grown, but not past the position.
        for end in [70, 80] {
            check(&[(3, 0), (5, 50)], end, Leader, (80, 3), None, LostFrom(Offset(50)));
            check(&[(3, 0), (5, 50)], end, Follower, (80, 3), None, LostFrom(Offset(50)));
        }
        check(&[(3, 0)], 50, Leader, (80, 3), None, Behind);
        check(&[(3, 0)], 50, Leader, (80, -1), None, Beyond);
        // Other records have replaced these, but the replica does not know it yet.
        check(&[(3, 0)], 90, Follower, (80, 5), Some(3), Behind);
        check(&[(3, 0)], 90, Leader, (80, 5), Some(3), Behind);
    }
}
