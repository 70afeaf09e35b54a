//! Merges the records of partitions into one page, by their timestamps.
//!
//! A *cut* is a place between two records: the cut 7 is before the offset 7.
//!
//! ```text
//! from          marks              scanned            until
//!   ├────────●──────●───●─────────────┤· · · · · · · · ·┤       a lane, in either direction
//! ```
//!
//! Each node merges the partitions that it leads, and reads more as needed. The node that was asked merges
//! these results again, with the same function.
//!
//! **Invariant:** a page has exactly the matching records between the first and the last cut of each lane.
//! So paging never repeats or omits a record, whatever the timestamps are. If they grow with the offsets in
//! each partition, they are also in order across partitions and pages.

use std::collections::{BinaryHeap, VecDeque};

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Direction {
    Older,
    Newer,
}

/// A record that matches the filter.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) offset: i64,
    pub(super) time_ms: i64,
}

/// The part of a partition that a page may show.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Lane {
    pub(super) partition: i32,
    direction: Direction,
    /// The cut at which the page begins.
    pub(super) from: i64,
    /// The cut at which there is nothing more to read.
    pub(super) until: i64,
    /// The cut up to which the records were examined.
    pub(super) scanned: i64,
    /// The timestamp of the record that was examined last. It stands for those that follow.
    scanned_ms: Option<i64>,
    /// The matches that no page has taken, in the order of reading.
    pub(super) marks: VecDeque<Mark>,
}

/// Orders lanes: the greatest has the next record. One without a known time comes before all others.
type Rank = (bool, i128, i32);

impl Direction {
    /// The cuts before and after a record, in the order of reading.
    fn cuts(self, offset: i64) -> (i64, i64) {
        match self {
            Self::Older => (offset + 1, offset),
            Self::Newer => (offset, offset + 1),
        }
    }
}

impl Lane {
    pub(super) fn new(partition: i32, direction: Direction, from: i64, until: i64) -> Self {
        let scanned = from;
        let marks = VecDeque::new();
        Self { partition, direction, from, until, scanned, scanned_ms: None, marks }
    }

    /// Notes the next record.
    pub(super) fn examine(&mut self, record: Mark, is_match: bool) {
        self.scanned = self.direction.cuts(record.offset).1;
        self.scanned_ms = Some(record.time_ms);
        if is_match {
            self.marks.push_back(record);
        }
    }

    /// Notes that there is no further record up to a cut. Offsets have gaps: markers of transactions, and
    /// what compaction has removed.
    pub(super) fn pass(&mut self, cut: i64) {
        self.scanned = match self.direction {
            Direction::Older => cut.max(self.until).min(self.scanned),
            Direction::Newer => cut.min(self.until).max(self.scanned),
        };
    }

    /// The cut at which the next page begins.
    pub(super) fn cut(&self) -> i64 {
        self.marks.front().map_or(self.scanned, |mark| self.direction.cuts(mark.offset).0)
    }

    /// Forgets the matches that were not taken, and restores the `taken` ones, for another merge.
    pub(super) fn restore(&mut self, taken: VecDeque<Mark>) {
        (self.scanned, self.scanned_ms) = (self.cut(), self.next_ms());
        self.marks = taken;
    }

    fn next_ms(&self) -> Option<i64> {
        self.marks.front().map(|mark| mark.time_ms).or(self.scanned_ms)
    }

    /// `None` at its end.
    fn rank(&self) -> Option<Rank> {
        let next_ms = self.next_ms();
        let partition = self.partition;
        let ms = i128::from(next_ms.unwrap_or(0));
        (self.cut() != self.until).then_some(match self.direction {
            Direction::Older => (next_ms.is_none(), ms, partition),
            Direction::Newer => (next_ms.is_none(), -ms, -partition),
        })
    }
}

/// Takes at most `limit` marks from the lanes, and returns them with the indexes of their lanes.
///
/// `read` is called for a lane that is next in turn and has no marks. It must move the lane, or return false
/// if it cannot. The page then ends, unless nothing is known about the times of that lane.
pub(super) fn merge(
    lanes: &mut [Lane],
    limit: usize,
    read: &mut dyn FnMut(usize, &mut Lane) -> bool,
) -> Vec<(usize, Mark)> {
    let ranked = lanes.iter().enumerate().filter_map(|(index, lane)| Some((lane.rank()?, index)));
    let mut turns: BinaryHeap<_> = ranked.collect();
    let mut taken = Vec::new();
    while taken.len() < limit
        && let Some((_, index)) = turns.pop()
    {
        let lane = &mut lanes[index];
        if let Some(mark) = lane.marks.pop_front() {
            taken.push((index, mark));
        } else if !read(index, lane) {
            if lane.scanned_ms.is_some() {
                break;
            }
            continue;
        }
        turns.extend(lane.rank().map(|rank| (rank, index)));
    }
    taken
}

/// The marks of each of so many lanes.
pub(super) fn by_lane(taken: Vec<(usize, Mark)>, lanes: usize) -> Vec<VecDeque<Mark>> {
    let mut marks = vec![VecDeque::new(); lanes];
    for (index, mark) in taken {
        marks[index].push_back(mark);
    }
    marks
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    /// The records of a partition, each with whether it matches, and the cut at its end.
    struct Log {
        records: Vec<(Mark, bool)>,
        end: i64,
    }

    fn random_log(random: &mut ChaCha8Rng, is_ordered: bool) -> Log {
        let mut end = 0;
        let mut time_ms = 0;
        let mut records = Vec::new();
        let share = [0.0, 0.05, 0.5, 1.0][random.random_range(0..4)];
        for _ in 0..random.random_range(0..60) {
            time_ms += random.random_range(if is_ordered { 0..4 } else { -20..21 });
            if random.random_bool(0.8) {
                records.push((Mark { offset: end, time_ms }, random.random_bool(share)));
            }
            end += if random.random_bool(0.1) { 20 } else { 1 };
        }
        Log { records, end }
    }

    /// Examines the records among the next `offsets` of a lane.
    fn read(log: &Log, lane: &mut Lane, offsets: i64) {
        let at = lane.scanned;
        let is_older = lane.direction == Direction::Older;
        let range = if is_older { at - offsets..at } else { at..at + offsets };
        let mut records: Vec<_> =
            log.records.iter().filter(|(mark, _)| range.contains(&mark.offset)).collect();
        if is_older {
            records.reverse();
        }
        for (mark, is_match) in records {
            lane.examine(*mark, *is_match);
        }
        lane.pass(if is_older { range.start } else { range.end });
    }

    /// One page from `cuts` on, as three nodes make it, each within `steps` reads. Moves the cuts.
    fn page(
        logs: &[Log],
        cuts: &mut [i64],
        (direction, limit, steps): (Direction, usize, usize),
        random: &mut ChaCha8Rng,
    ) -> Vec<(i64, i32, i64)> {
        let mut all = Vec::new();
        for node in 0..3 {
            let lane = |index: usize| {
                let until = if direction == Direction::Older { 0 } else { logs[index].end };
                Lane::new(index as i32, direction, cuts[index], until)
            };
            let mut lanes: Vec<_> = (node..logs.len()).step_by(3).map(lane).collect();
            let mut left = steps;
            let taken = merge(&mut lanes, limit, &mut |_, lane| {
                let Some(rest) = left.checked_sub(1) else { return false };
                left = rest;
                read(&logs[lane.partition as usize], lane, random.random_range(1..12));
                true
            });
            let marks = by_lane(taken, lanes.len());
            for (lane, marks) in lanes.iter_mut().zip(marks) {
                lane.restore(marks);
            }
            all.extend(lanes);
        }
        let taken = merge(&mut all, limit, &mut |_, _| false);
        for lane in &all {
            cuts[lane.partition as usize] = lane.cut();
        }
        taken.iter().map(|(index, it)| (it.time_ms, all[*index].partition, it.offset)).collect()
    }

    /// The matching records between two cuts of each log, by time.
    fn between(logs: &[Log], a: &[i64], b: &[i64]) -> Vec<(i64, i32, i64)> {
        let mut found = Vec::new();
        for (index, log) in logs.iter().enumerate() {
            let range = a[index].min(b[index])..a[index].max(b[index]);
            let marks = log.records.iter().filter(|it| it.1 && range.contains(&it.0.offset));
            found.extend(marks.map(|(mark, _)| (mark.time_ms, index as i32, mark.offset)));
        }
        found.sort_unstable();
        found
    }

    #[test]
    fn pages_of_random_logs_have_each_record_once() {
        for seed in 0..2_000 {
            let random = &mut ChaCha8Rng::seed_from_u64(seed);
            let (is_ordered, is_hurried) = (random.random_bool(0.5), random.random_bool(0.5));
            let direction = [Direction::Older, Direction::Newer][random.random_range(0..2)];
            let logs: Vec<_> =
                (0..random.random_range(1..9)).map(|_| random_log(random, is_ordered)).collect();
            let first: Vec<_> = logs.iter().map(|it| random.random_range(0..=it.end)).collect();
            let end = |log: &Log| if direction == Direction::Older { 0 } else { log.end };
            let last: Vec<_> = logs.iter().map(end).collect();
            let mut cuts = first.clone();
            let mut all = Vec::new();
            while cuts != last {
                let steps = if is_hurried { random.random_range(1..6) } else { usize::MAX };
                let before = cuts.clone();
                let limit = random.random_range(1..15);
                let mut records = page(&logs, &mut cuts, (direction, limit, steps), random);
                assert_ne!(cuts, before, "seed {seed}: a page makes progress");
                assert!(records.len() <= limit, "seed {seed}");
                if is_ordered && !is_hurried {
                    assert!(records.len() == limit || cuts == last, "seed {seed}: a page is full");
                }
                all.extend(records.clone());
                records.sort_unstable();
                assert_eq!(records, between(&logs, &before, &cuts), "seed {seed}");
            }
            if direction == Direction::Older {
                all.reverse();
            }
            if !is_ordered || is_hurried {
                all.sort_unstable();
            }
            assert_eq!(all, between(&logs, &first, &last), "seed {seed}");
        }
    }
}
