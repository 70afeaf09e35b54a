//! Finds the record that a sink rejects, by halving the batch until one record is left.
//!
//! A batch always starts at the sink's position, so the records before the bad one are written on the way. No
//! state has to be stored: after a crash, the search starts again.

use vltava_protocol::ids::Offset;

/// The most records per transaction.
const RECORDS_MAX: usize = 1000;

/// A binary search for the record that a sink rejects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Narrowing {
    /// The sink's last known position.
    pub(super) position: Offset,
    /// The size of the next batch.
    pub(super) records_max: usize,
    /// From this offset on, batches have their full size again.
    until: Offset,
    /// The record at the position was rejected, and must be skipped.
    dead: Option<Offset>,
}

impl Narrowing {
    pub(super) fn new(position: Offset) -> Self {
        Self { position, records_max: RECORDS_MAX, until: position, dead: None }
    }

    /// The sink is at `position`. What is known about rejected records applies only at the position where
    /// they were found: another writer may have continued since, or a backup was restored. Returns the record
    /// to skip.
    pub(super) fn arrive(&mut self, position: Offset) -> Option<Offset> {
        if position != self.position {
            *self = Self::new(position);
        } else if position >= self.until {
            self.records_max = RECORDS_MAX;
        }
        self.dead
    }

    /// The sink has committed everything before `next`.
    pub(super) fn on_committed(&mut self, next: Offset) {
        self.position = next;
        self.dead = None;
    }

    /// The sink has rejected these records, because of the one at `culprit` if it is known. Returns the bad
    /// record once it is the first of the batch.
    pub(super) fn reject(&mut self, records: &[Offset], culprit: Option<Offset>) -> Option<Offset> {
        let (first, last) = (*records.first()?, *records.last()?);
        let known = culprit.and_then(|culprit| records.iter().position(|it| *it == culprit));
        let before = known.unwrap_or(records.len() / 2);
        if before == 0 {
            return Some(first);
        }
        self.records_max = before;
        self.until = known.map_or(last + 1, |at| records[at]);
        None
    }

    /// Skips the first record after the position.
    pub(super) fn skip(&mut self, offset: Offset) {
        self.dead = Some(offset);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offsets with gaps, as compaction leaves them.
    fn log() -> Vec<Offset> {
        (0..3000).map(|n| Offset(n * 2 + 1)).collect()
    }

    /// Runs against a sink that rejects these records. Returns the committed records, the skipped ones, and
    /// the number of transactions.
    fn run(bad: &[Offset], knows: bool) -> (Vec<Offset>, Vec<Offset>, usize) {
        let log = log();
        let mut position = Offset(0);
        let mut taken = Vec::new();
        let mut dead = Vec::new();
        let mut transactions = 0;
        let mut narrowing = Narrowing::new(position);
        while position <= *log.last().unwrap() {
            transactions += 1;
            if let Some(offset) = narrowing.arrive(position) {
                dead.push(offset);
                position = offset + 1;
                narrowing.on_committed(position);
                continue;
            }
            let behind = log.iter().copied().filter(|offset| *offset >= position);
            let batch: Vec<Offset> = behind.take(narrowing.records_max).collect();
            if let Some(culprit) = batch.iter().find(|offset| bad.contains(offset)) {
                if let Some(found) = narrowing.reject(&batch, knows.then_some(*culprit)) {
                    narrowing.skip(found);
                }
                continue;
            }
            position = *batch.last().unwrap() + 1;
            taken.extend(batch);
            narrowing.on_committed(position);
        }
        (taken, dead, transactions)
    }

    #[test]
    fn all_records_except_the_rejected_ones_are_written() {
        for bad in [vec![], vec![1], vec![1999], vec![2001, 2003, 2005, 4001], vec![5999]] {
            let bad: Vec<Offset> = bad.into_iter().map(Offset).collect();
            for (knows, most) in [(false, 20), (true, 4)] {
                let (taken, dead, transactions) = run(&bad, knows);
                assert_eq!(dead, bad);
                let good: Vec<_> = log().into_iter().filter(|it| !bad.contains(it)).collect();
                assert_eq!(taken, good);
                assert!(transactions <= 4 + most * bad.len(), "{transactions} for {bad:?}");
            }
        }
    }

    #[test]
    fn rejection_at_other_offsets_does_not_narrow_the_batch() {
        let mut narrowing = Narrowing::new(Offset(10));
        assert_eq!(narrowing.reject(&[Offset(10)], None), Some(Offset(10)));
        narrowing.skip(Offset(10));
        assert_eq!(narrowing.arrive(Offset(5)), None);
        assert_eq!(narrowing, Narrowing::new(Offset(5)));
    }
}
