//! Counts the records that were deleted before a consumer group had committed them.
//!
//! A consumer whose position was deleted continues at the log start or the end, and its next commit hides the
//! gap. So each commit compares the previous offset with the log start offset. The count is a part of the
//! committed offset, and survives a failover.
//!
//! The count is an upper bound: a consumer may have fetched some of the records before they were deleted.
//! A gap of one offset is not counted. It is usually a transaction marker: many clients commit the offset
//! after the last record, which is that of the marker.

use vltava_protocol::ids::{Offset, Timestamp};

/// A count is kept for this long after it last grew.
const KEPT_MS: i64 = 86_400_000;

/// The records of one partition that a group has missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissedRecords {
    pub records: i64,
    /// When `records` last grew.
    pub counted_at: Timestamp,
    /// Records before this offset are counted already, or were deleted before the group moved there.
    pub counted_to: Offset,
}

impl MissedRecords {
    /// The count for a commit of `offset`. `previous` is the offset that it replaces, with its count.
    pub(crate) fn after_commit(
        previous: Option<(Offset, Option<Self>)>,
        offset: Offset,
        log_start_offset: Offset,
        now: Timestamp,
    ) -> Option<Self> {
        let none = Self { records: 0, counted_at: now, counted_to: Offset::ZERO };
        let known = previous.and_then(|(_, missed)| missed).unwrap_or(none);
        // Clients commit -1 for no position.
        let position = previous.map(|(offset, _)| offset).filter(|offset| *offset >= Offset::ZERO);
        let new = position.map_or(0, |position| known.uncounted(position, log_start_offset));
        let new = if new == 1 { 0 } else { new };
        let missed = Self {
            records: known.recent(now).saturating_add(new),
            counted_at: if new > 0 { now } else { known.counted_at },
            counted_to: known.counted_to.max(log_start_offset),
        };
        (missed.records > 0 || offset.max(Offset::ZERO) < missed.counted_to).then_some(missed)
    }

    /// The counted records, unless the last of them was counted over a day ago.
    pub fn recent(&self, now: Timestamp) -> i64 {
        if now.0.saturating_sub(self.counted_at.0) < KEPT_MS { self.records } else { 0 }
    }

    /// The deleted records from `position` on that no commit has counted yet.
    pub fn uncounted(&self, position: Offset, log_start_offset: Offset) -> i64 {
        log_start_offset.0.saturating_sub(position.max(self.counted_to).0).max(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The count after commits, each with its offset, the log start offset and its time.
    fn count(commits: &[(i64, i64, i64)]) -> Option<i64> {
        let mut previous = None;
        for &(offset, start, now) in commits {
            let missed = MissedRecords::after_commit(
                previous,
                Offset(offset),
                Offset(start),
                Timestamp(now),
            );
            previous = Some((Offset(offset), missed));
        }
        previous?.1.map(|missed| missed.records)
    }

    #[test]
    fn records_deleted_before_their_commit_are_counted_once_and_kept_for_a_day() {
        for (name, commits, expected) in [
            ("deleted after the commit", &[(10, 0, 0), (20, 10, 1)][..], None),
            ("only markers", &[(10, 0, 0), (20, 11, 1), (30, 21, 2)], None),
            ("first commit", &[(500, 400, 0)], None),
            ("no position", &[(-1, 0, 0), (500, 400, 1)], None),
            ("jump to the start", &[(10, 0, 0), (42, 40, 1), (90, 40, 2)], Some(30)),
            ("jump to the end", &[(10, 0, 0), (900, 40, 1)], Some(30)),
            ("commits below the start", &[(10, 0, 0), (12, 40, 1), (14, 50, 2)], Some(40)),
            ("twice", &[(10, 0, 0), (42, 40, 1), (70, 60, KEPT_MS)], Some(48)),
            ("rewound below the start", &[(90, 0, 0), (0, 40, 1), (45, 40, 2)], None),
            ("a day later", &[(10, 0, 0), (42, 40, 1), (50, 40, 2), (60, 40, KEPT_MS + 1)], None),
            ("extreme offsets", &[(i64::MAX, 0, 0), (i64::MIN, 40, 1), (45, 40, 2)], None),
        ] {
            assert_eq!(count(commits), expected, "{name}");
        }
    }
}
