//! The rules of a reset of offsets, for the command line and the console. They do no I/O.
//!
//! They are those of Kafka's own tool (`ConsumerGroupCommand`): an offset outside the log is replaced by its
//! nearest end.

use vltava_protocol::ids::{Offset, Timestamp};

/// What a user must know before the reset of a share group.
pub const SHARE_GROUP_WARNING: &str = "a reset of a share group discards the records that were set aside in \
    these partitions, and delivers all records from the new offsets on, also those that are done";

/// Where a group is to continue in a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    Earliest,
    Latest,
    /// At the committed offset, or at the end if there is none.
    Current,
    Offset(i64),
    /// So many records after the committed offset, or before it if negative.
    Shift(i64),
    /// At the first record at or after this time.
    Time(Timestamp),
}

/// What a reset must know about the log of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogBounds {
    pub start: Offset,
    pub end: Offset,
    /// The first record at or after the time of a [`Target::Time`], if there is one.
    pub at_time: Option<Offset>,
}

impl Target {
    /// The new offset, and a note if it had to be adjusted. `None` for a shift without a committed offset.
    pub fn resolve(self, committed: Option<Offset>, log: LogBounds) -> Option<(Offset, String)> {
        let wanted = match (self, log.at_time) {
            (Self::Earliest, _) => log.start.0,
            (Self::Latest, _) => log.end.0,
            (Self::Current, _) => committed.unwrap_or(log.end).0,
            (Self::Offset(offset), _) => offset,
            (Self::Shift(records), _) => committed?.0.saturating_add(records),
            (Self::Time(_), Some(found)) => return Some((found, String::new())),
            (Self::Time(_), None) => {
                return Some((log.end, "no record at or after this time".to_owned()));
            }
        };
        Some(if wanted > log.end.0 {
            (log.end, format!("{wanted} is after the end"))
        } else if wanted < log.start.0 {
            (log.start, format!("{wanted} is before the start"))
        } else {
            (Offset(wanted), String::new())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_stay_inside_the_log() {
        let time = Target::Time(Timestamp(0));
        // The target, the committed offset and the record at the time; the new offset, and if it has a note.
        for (target, committed, at_time, expected) in [
            (Target::Offset(15), None, None, Some((15, false))),
            (Target::Offset(20), None, None, Some((20, false))),
            (Target::Offset(21), None, None, Some((20, true))),
            (Target::Offset(10), None, None, Some((10, false))),
            (Target::Offset(-3), None, None, Some((10, true))),
            (Target::Earliest, Some(12), None, Some((10, false))),
            (Target::Latest, Some(12), None, Some((20, false))),
            (Target::Current, Some(12), None, Some((12, false))),
            (Target::Current, None, None, Some((20, false))),
            (Target::Shift(-2), Some(15), None, Some((13, false))),
            (Target::Shift(i64::MAX), Some(15), None, Some((20, true))),
            (Target::Shift(1), None, None, None),
            (time, None, Some(17), Some((17, false))),
            (time, None, None, Some((20, true))),
        ] {
            let log =
                LogBounds { start: Offset(10), end: Offset(20), at_time: at_time.map(Offset) };
            let resolved = target.resolve(committed.map(Offset), log);
            let resolved = resolved.map(|(offset, note)| (offset.0, !note.is_empty()));
            assert_eq!(resolved, expected, "{target:?}");
        }
    }
}
