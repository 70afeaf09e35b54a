//! A uniform random sample of what several tasks have.
//!
//! Each item gets a random number, and the items with the smallest numbers form the sample (a *bottom-k
//! sketch*: Cohen and Kaplan, "Summarizing Data Using Bottom-k Sketches", 2007). So a task knows which of its
//! items will certainly not be in the sample, and need not send them.

use crate::state::store::{StateStore, StoreId};

/// How many more of a task's first items are sent than wanted.
const SPARE: f64 = 64.0;

/// Whether the `n`th item of a task, starting at 1, may be in a sample of `size`. On average, twice as many
/// as wanted pass, plus some spare, so there are practically never too few.
pub(crate) fn may_be_in(draw: u64, n: u64, size: usize) -> bool {
    let share = (2.0 * size as f64 + SPARE) / n as f64;
    draw as f64 <= share * u64::MAX as f64
}

/// Adds an item to the sample in the rows with this `prefix`. The sample keeps the `size` items with the
/// smallest draws. `kept` is its current size; returns the new one.
pub(crate) fn put(
    rows: &mut StateStore,
    (store, prefix): (StoreId, &[u8]),
    (draw, value): (u64, &[u8]),
    (kept, size): (usize, usize),
) -> usize {
    let row = |draw: u64| [prefix, &draw.to_be_bytes()].concat();
    if kept < size {
        rows.put(store, &row(draw), Some(value));
        return kept + 1;
    }
    let greatest =
        rows.between(store, &row(0), &row(u64::MAX)).next_back().map(|(key, _)| key.to_vec());
    let key = row(draw);
    if let Some(greatest) = greatest.filter(|greatest| key < *greatest) {
        rows.put(store, &greatest, None);
        rows.put(store, &key, Some(value));
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mining::random::Random;

    #[test]
    fn samples_of_tasks_merge_into_the_global_sample() {
        const SIZE: usize = 40;
        for seed in 0..50 {
            let mut random = Random::new(seed);
            let mut rows = StateStore::default();
            let mut kept = 0;
            let mut passed = 0;
            let mut all = Vec::new();
            for task in 0..4 {
                for n in 1..=(10_u64.pow(task) * 20) {
                    let draw = random.next();
                    all.push(draw);
                    if may_be_in(draw, n, SIZE) {
                        passed += 1;
                        kept = put(&mut rows, (StoreId::TASK, b"p"), (draw, b""), (kept, SIZE));
                    }
                }
            }
            all.sort_unstable();
            let sample = rows
                .scan_after(b"p")
                .map(|(key, _)| key.last_chunk().map_or_default(|draw| u64::from_be_bytes(*draw)));
            assert!(sample.eq(all[..SIZE].iter().copied()), "seed {seed}");
            assert!(kept == SIZE && passed < 2500, "{passed} of {}", all.len());
        }
    }
}
