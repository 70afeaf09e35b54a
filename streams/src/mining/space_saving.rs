//! The most frequent items of a stream, with few counters: Space-Saving (Metwally, Agrawal and El Abbadi,
//! "Efficient Computation of Frequent and Top-k Elements in Data Streams", 2005).
//!
//! An item without a counter occurred at most `floor` times. So a new counter starts between 0 and `floor`,
//! and the true count is always between the counter's two bounds. When there are twice as many counters as
//! wanted, the smaller half is dropped, and `floor` becomes the largest of these (Agarwal et al., "Mergeable
//! Summaries", 2012). With `n` items counted and `m` counters wanted, `floor` is at most `n / (m + 1)`.
//!
//! The counters of several tasks are added up. Each task sends its bounds, the upper one without the task's
//! floor, and the floors of all tasks are added at the end.
//!
//! ```text
//! row   key: prefix | t          value: total u64 | floor u64 | missed u64 | counters u64
//!       key: prefix | i | item   value: at least u64 | at most u64
//! ```

use crate::state::store::{StateStore, StoreId};

const TALLY: u8 = b't';
const ITEM: u8 = b'i';

/// Bounds for a true count.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Count {
    pub(crate) at_least: u64,
    pub(crate) at_most: u64,
}

/// Totals of all items.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Tally {
    /// The number of items counted.
    pub(crate) total: u64,
    /// The most occurrences of an item without a counter, among those counted here.
    pub(crate) floor: u64,
    /// The sum of the floors of merged summaries.
    pub(crate) missed: u64,
    counters: u64,
}

/// Approximate counts of the most frequent items, in a bounded number of counters.
pub(crate) struct SpaceSaving<'r> {
    rows: &'r mut StateStore,
    store: StoreId,
    /// The prefix of its rows.
    prefix: &'r [u8],
    /// The wanted number of counters.
    size: usize,
}

impl<'r> SpaceSaving<'r> {
    pub(crate) fn new(
        rows: &'r mut StateStore,
        store: StoreId,
        prefix: &'r [u8],
        size: usize,
    ) -> Self {
        Self { rows, store, prefix, size }
    }

    fn key(&self, kind: u8, item: &[u8]) -> Vec<u8> {
        [self.prefix, &[kind], item].concat()
    }

    pub(crate) fn tally(&self) -> Tally {
        let row = self.rows.get(self.store, &self.key(TALLY, b"")).unwrap_or_default();
        let [total, floor, missed, counters] = numbers(row);
        Tally { total, floor, missed, counters }
    }

    fn set_tally(&mut self, tally: Tally) {
        let Tally { total, floor, missed, counters } = tally;
        let row = [total, floor, missed, counters].map(u64::to_be_bytes).concat();
        self.rows.put(self.store, &self.key(TALLY, b""), Some(&row));
    }

    /// Counts an item that occurs `times` times.
    pub(crate) fn count(&mut self, item: &[u8], times: u64) {
        self.add_total(times, 0);
        self.add(item, Count { at_least: times, at_most: times });
    }

    /// Adds the totals of another summary: its number of items, and its floor.
    pub(crate) fn add_total(&mut self, total: u64, missed: u64) {
        let tally = self.tally();
        let total = tally.total.saturating_add(total);
        self.set_tally(Tally { total, missed: tally.missed.saturating_add(missed), ..tally });
    }

    /// Adds to an item's counter, but not to the [totals](Self::add_total).
    pub(crate) fn add(&mut self, item: &[u8], count: Count) {
        let key = self.key(ITEM, item);
        let known = self.rows.get(self.store, &key).map(numbers);
        let [at_least, at_most] = known.unwrap_or_else(|| [0, self.tally().floor]);
        let at_least = at_least.saturating_add(count.at_least);
        let at_most = at_most.saturating_add(count.at_most);
        let row = [at_least, at_most].map(u64::to_be_bytes).concat();
        self.rows.put(self.store, &key, Some(&row));
        if known.is_none() {
            let tally = self.tally();
            self.set_tally(Tally { counters: tally.counters + 1, ..tally });
            if tally.counters as usize >= 2 * self.size {
                self.shrink();
            }
        }
    }

    fn shrink(&mut self) {
        let mut counts = self.all();
        counts.sort_unstable_by_key(|(_, count)| std::cmp::Reverse(count.at_most));
        let gone = counts.split_off(self.size.min(counts.len()));
        for (item, _) in &gone {
            self.rows.put(self.store, &self.key(ITEM, item), None);
        }
        let tally = self.tally();
        let floor = gone.first().map_or(tally.floor, |(_, count)| count.at_most);
        self.set_tally(Tally { floor, counters: counts.len() as u64, ..tally });
    }

    /// All items with a counter.
    pub(crate) fn all(&self) -> Vec<(Vec<u8>, Count)> {
        let rows = self.rows.at(self.store, &self.key(ITEM, b"")).map(|(item, row)| {
            let [at_least, at_most] = numbers(row);
            (item.to_vec(), Count { at_least, at_most })
        });
        rows.collect()
    }
}

/// The numbers in a row; 0 where they are missing.
fn numbers<const N: usize>(row: &[u8]) -> [u64; N] {
    let (all, _) = row.as_chunks();
    std::array::from_fn(|at| all.get(at).map_or(0, |number| u64::from_be_bytes(*number)))
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;
    use crate::mining::random::Random;

    const ITEMS: u64 = 20_000;
    const SIZE: usize = 50;

    /// Draws item `n` with a probability proportional to `1 / n`.
    fn zipf(random: &mut Random) -> u64 {
        let harmonic = (ITEMS as f64).ln();
        (random.unit() * harmonic).exp() as u64
    }

    /// How often each item occurs in a task.
    type Truth = HashMap<u64, u64>;

    fn count(rows: &mut StateStore, random: &mut Random, records: u64) -> Truth {
        let mut truth = Truth::new();
        for _ in 0..records {
            let item = zipf(random);
            *truth.entry(item).or_default() += 1;
            SpaceSaving::new(rows, StoreId::TASK, b"p", SIZE).count(&item.to_be_bytes(), 1);
        }
        truth
    }

    fn check(counters: &SpaceSaving<'_>, truth: &Truth) {
        let tally = counters.tally();
        let total = truth.values().sum::<u64>();
        let missed = tally.floor + tally.missed;
        assert_eq!(tally.total, total);
        assert!(missed <= total / (SIZE as u64 + 1), "{missed} of {total}");
        let all: HashMap<_, _> = counters.all().into_iter().collect();
        assert!(all.len() <= 2 * SIZE);
        for (item, &truth) in truth {
            match all.get(&item.to_be_bytes()[..]) {
                Some(count) => {
                    assert!(count.at_least <= truth, "{item}: {count:?}, not {truth}");
                    assert!(
                        truth <= count.at_most + tally.missed,
                        "{item}: {count:?}, not {truth}"
                    );
                }
                None => assert!(truth <= missed, "{item}: at most {missed}, not {truth}"),
            }
        }
    }

    #[test]
    fn true_count_is_within_the_bounds() {
        for seed in 0..6 {
            let mut rows = StateStore::default();
            let truth = count(&mut rows, &mut Random::new(seed), 30_000);
            check(&SpaceSaving::new(&mut rows, StoreId::TASK, b"p", SIZE), &truth);
        }
    }

    #[test]
    fn true_count_is_within_the_merged_bounds() {
        for seed in 0..4 {
            let mut random = Random::new(seed);
            let mut whole = StateStore::default();
            let mut truth = Truth::new();
            for task in 1..=5 {
                let mut rows = StateStore::default();
                for (item, times) in count(&mut rows, &mut random, task * 3000) {
                    *truth.entry(item).or_default() += times;
                }
                let part = SpaceSaving::new(&mut rows, StoreId::TASK, b"p", SIZE);
                let Tally { total, floor, .. } = part.tally();
                let mut all = SpaceSaving::new(&mut whole, StoreId::TASK, b"p", SIZE);
                all.add_total(total, floor);
                for (item, Count { at_least, at_most }) in part.all() {
                    all.add(&item, Count { at_least, at_most: at_most - floor });
                }
            }
            check(&SpaceSaving::new(&mut whole, StoreId::TASK, b"p", SIZE), &truth);
        }
    }
}
