//! Decides which records describe the open runs of a partition in the log.
//!
//! With an order by key, the records of one poll are far apart, so rewriting their blocks would cost a block
//! for each. Instead, a request writes its changes as a *delta*, and a block is rewritten only when the
//! oldest delta that it lacks is removed:
//!
//! ```text
//! a request writes:  new deltas ──▶ progress ──▶ blocks that lack the oldest delta ──▶ its tombstone
//! loading applies:   all blocks ──▶ all deltas, the oldest first
//! ```
//!
//! A change gives the new state of its offsets, and may be applied to a block that has it already.
//! So the log may end after any of these records.
//!
//! The deltas have a few changes for each run of the partition, up to a limit. So a change pays for rewriting
//! less than one run, or a few dozen if jobs are taken from all over a million runs.

use std::collections::{BTreeMap, VecDeque};

use super::blocks::block_number;
use super::open::Change;

/// The maximum number of changes in one delta.
pub(super) const CHANGES_MAX: usize = 1_024;
/// The weight of a delta is the number of its changes, plus this for its record.
const RECORD_WEIGHT: usize = 32;
/// The weight that the deltas may have for each run. A job has three changes.
const WEIGHT_PER_RUN: usize = 4;
/// The limits for the weight of all deltas. The maximum bounds the work of a rollback, which reads them all.
const WEIGHT_MIN: usize = 8 * RECORD_WEIGHT;
const WEIGHT_MAX: usize = 65_536;

/// The deltas of a partition that the log has.
#[derive(Clone, Debug, Default)]
pub(super) struct Journal {
    /// The oldest first.
    deltas: VecDeque<Delta>,
    weight: usize,
    /// The blocks whose record may be out of date, with the number of the oldest delta that it lacks.
    stale: BTreeMap<i64, i64>,
}

#[derive(Clone, Debug)]
pub(super) struct Delta {
    pub(super) number: i64,
    /// The blocks that it changes.
    pub(super) blocks: Vec<i64>,
    weight: usize,
}

impl Journal {
    pub(super) fn deltas(&self) -> impl Iterator<Item = &Delta> {
        self.deltas.iter()
    }

    pub(super) fn next_number(&self) -> i64 {
        self.deltas.back().map_or(0, |last| last.number + 1)
    }

    /// Adds a delta that is newer than the others.
    pub(super) fn push(&mut self, number: i64, changes: &[Change]) {
        let mut blocks: Vec<i64> = changes.iter().map(|it| block_number(it.first)).collect();
        blocks.dedup();
        blocks.sort_unstable();
        blocks.dedup();
        blocks.shrink_to_fit();
        for block in &blocks {
            self.stale.entry(*block).or_insert(number);
        }
        let weight = changes.len() + RECORD_WEIGHT;
        self.weight += weight;
        self.deltas.push_back(Delta { number, blocks, weight });
    }

    /// Removes the oldest delta if there are too many for this number of runs. Returns its number, and the
    /// blocks that must be written before its tombstone.
    pub(super) fn pop_excess(&mut self, runs: usize) -> Option<(i64, Vec<i64>)> {
        if self.weight <= (WEIGHT_MIN + runs * WEIGHT_PER_RUN).min(WEIGHT_MAX) {
            return None;
        }
        let Delta { number, mut blocks, weight } = self.deltas.pop_front()?;
        self.weight -= weight;
        blocks.retain(|block| {
            self.stale.get(block) == Some(&number) && self.stale.remove(block).is_some()
        });
        Some((number, blocks))
    }
}
