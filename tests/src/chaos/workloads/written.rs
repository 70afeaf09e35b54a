//! The history of a topic whose only producer is idempotent, and waits for each record. So the number of a
//! record in its partition is its offset, minus the offsets that restores have skipped.

use std::collections::{BTreeMap, BTreeSet};

use crate::chaos::site::{OFFSETS_SKIPPED, Site, Topic};
use crate::harness::reader::Records;
use crate::harness::timeline::{Span, Timeline};
use crate::harness::{Tested, requests};

/// A count for each partition.
pub(super) type Counts = BTreeMap<i32, u64>;

#[derive(Default)]
pub(super) struct Written {
    counts: BTreeMap<i32, Timeline<u64>>,
    /// The partitions, and the offsets at which they have begun, or continued after restores.
    resumed: BTreeSet<(i32, i64)>,
}

impl Written {
    /// The number of acknowledged records in a partition.
    pub(super) fn count(&self, partition: i32) -> u64 {
        self.counts.get(&partition).map_or(0, |counts| *counts.last())
    }

    /// The same for all partitions that have records.
    pub(super) fn counts(&self) -> Counts {
        let all = self.counts.iter().map(|(partition, counts)| (*partition, *counts.last()));
        all.filter(|(_, count)| *count > 0).collect()
    }

    /// Counts an acknowledged record.
    pub(super) fn add(&mut self, partition: i32, span: Span) {
        let count = self.count(partition) + 1;
        self.counts.entry(partition).or_default().push(span, count);
    }

    /// Replaces the offset of each record with its number.
    pub(super) fn renumber(&mut self, records: &mut Records) {
        for (partition, records) in (0..).zip(records) {
            // A partition that is added after a restore begins at the floor of its topic.
            if let Some(first) = records.first()
                && self.resumed_before(partition, first.offset).is_none()
            {
                self.resumed.insert((partition, first.offset - first.offset % OFFSETS_SKIPPED));
            }
            for record in records {
                record.offset -= self.skipped_before(partition, record.offset);
            }
        }
    }

    fn resumed_before(&self, partition: i32, offset: i64) -> Option<i64> {
        let last = self.resumed.range((partition, 0)..=(partition, offset)).next_back();
        last.map(|(_, resumed)| *resumed)
    }

    fn skipped_before(&self, partition: i32, offset: i64) -> i64 {
        let resumed = self.resumed_before(partition, offset).unwrap_or(0);
        resumed - resumed % OFFSETS_SKIPPED
    }

    /// Checks where the restored partitions end, and continues from there. The last records cannot show
    /// that, because compaction removes tombstones.
    pub(super) fn rewind(&mut self, site: &Site, topic: &Topic, instant_ms: i64) -> Tested {
        let ends =
            (0..topic.partitions()).map(|index| site.offset(&topic.name, index, requests::LATEST));
        self.rewind_to(&ends.collect::<Tested<Vec<_>>>()?, instant_ms)
    }

    fn rewind_to(&mut self, ends: &[i64], instant_ms: i64) -> Tested {
        self.resumed.retain(|(partition, _)| (*partition as usize) < ends.len());
        for (partition, &end) in (0..).zip(ends) {
            let used = self.skipped_before(partition, i64::MAX) + self.count(partition) as i64;
            if end <= used {
                return Err(format!("[{partition}] continues at {end}, but was at {used}").into());
            }
            self.resumed.insert((partition, end));
        }
        for (partition, counts) in &mut self.counts {
            let count = ends.get(*partition as usize).map_or(0, |end| end % OFFSETS_SKIPPED) as u64;
            let found = format!("[{partition}] with {count} records");
            counts.rewind(instant_ms, &found, |it| *it == count)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::reader::Record;
    use crate::harness::timeline::sent_at;

    #[test]
    fn added_partition_begins_at_a_floor_and_skips_no_further_offsets() {
        let record = |offset| Record { offset, key: None, value: None };
        let floor = 20 * OFFSETS_SKIPPED;
        let mut records = vec![[floor + 1, floor + OFFSETS_SKIPPED].map(record).into()];
        Written::default().renumber(&mut records);
        assert_eq!([0, 1].map(|it| records[0][it].offset), [1, OFFSETS_SKIPPED]);
    }

    #[test]
    fn rewind_rejects_a_lost_record_a_later_one_and_reused_offsets() {
        let rewind = |ends: &[i64]| {
            let mut written = Written::default();
            written.add(0, sent_at(10));
            written.add(0, sent_at(30));
            written.rewind_to(ends, 20).ok().map(|()| written)
        };
        let skipped = 2 * OFFSETS_SKIPPED;
        let written = rewind(&[skipped + 1]).unwrap();
        assert_eq!(written.count(0), 1);
        assert_eq!([0, skipped + 1].map(|it| written.skipped_before(0, it)), [0, skipped]);
        assert!(rewind(&[skipped]).is_none() && rewind(&[]).is_none(), "lost");
        assert!(rewind(&[skipped + 2]).is_none(), "later");
        assert!(rewind(&[1]).is_none(), "reused");
    }
}
