//! The runs of a partition, by their first offset, in blocks of 256 offsets.
//!
//! With an order by key, each record is a run, and a poll finds its runs all over the backlog. So a block is
//! an array with a bitmap, which needs fewer cache misses and less memory than a tree.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use vltava_protocol::ids::Offset;

use super::run::Run;

/// The number of offsets in a block. The position of an offset in its block fits in a byte.
const BLOCK_OFFSETS: i64 = 256;
/// A block drops its empty slots when it has more than this many slots for each run.
const SLOTS_PER_RUN_MAX: usize = 4;

/// No run crosses the boundary of a block, and no block is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Blocks {
    by_number: BTreeMap<i64, Block>,
    len: usize,
}

#[derive(Clone, Debug, Default)]
struct Block {
    /// Where runs begin.
    starts: Positions,
    /// Where runs begin or have begun. Each has an entry in `slots`, so that a removal moves no other run.
    slotted: Positions,
    slots: Vec<Option<Run>>,
}

/// A set of positions in a block.
#[derive(Clone, Copy, Debug, Default)]
struct Positions([u128; 2]);

impl Blocks {
    /// The number of runs.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The numbers of the blocks, in order.
    pub(super) fn numbers(&self) -> impl Iterator<Item = i64> {
        self.by_number.keys().copied()
    }

    pub(super) fn get(&self, first: Offset) -> Option<&Run> {
        self.by_number.get(&block_number(first))?.get(position_of(first))
    }

    pub(super) fn get_mut(&mut self, first: Offset) -> Option<&mut Run> {
        self.by_number.get_mut(&block_number(first))?.slot_mut(position_of(first))?.as_mut()
    }

    /// The run that contains an offset, with its first offset.
    pub(super) fn containing(&self, offset: Offset) -> Option<(Offset, &Run)> {
        let block = self.by_number.get(&block_number(offset))?;
        let position = block.starts.up_to(position_of(offset)).last()?;
        let run = block.get(position).filter(|run| run.last >= offset)?;
        Some((offset_at(block_number(offset), position), run))
    }

    /// The runs that begin in a range, in order. The range must not be empty.
    pub(super) fn starting_in(
        &self,
        offsets: RangeInclusive<Offset>,
    ) -> impl Iterator<Item = (Offset, &Run)> {
        let (first, last) = offsets.into_inner();
        let blocks = self.by_number.range(block_number(first)..=block_number(last));
        let runs = blocks.flat_map(move |(&number, block)| {
            let from = if number == block_number(first) { position_of(first) } else { 0 };
            let positions = block.starts.ascending_from(from);
            positions.filter_map(move |at| Some((offset_at(number, at), block.get(at)?)))
        });
        runs.take_while(move |(from, _)| *from <= last)
    }

    /// Adds a run that overlaps no other one.
    pub(super) fn insert(&mut self, first: Offset, run: Run) {
        let block = self.by_number.entry(block_number(first)).or_default();
        let position = position_of(first);
        if let Some(slot) = block.slot_mut(position) {
            *slot = Some(run);
        } else {
            block.slots.insert(block.slotted.up_to(position).len(), Some(run));
            block.slotted.toggle(position);
        }
        block.starts.toggle(position);
        self.len += 1;
    }

    pub(super) fn remove(&mut self, first: Offset) -> Option<Run> {
        let block = self.by_number.get_mut(&block_number(first))?;
        let run = block.slot_mut(position_of(first))?.take()?;
        block.starts.toggle(position_of(first));
        self.len -= 1;
        if block.starts.len() == 0 {
            self.by_number.remove(&block_number(first));
        } else if block.slots.len() > block.starts.len() * SLOTS_PER_RUN_MAX {
            block.slots.retain(Option::is_some);
            block.slots.shrink_to_fit();
            block.slotted = block.starts;
        }
        Some(run)
    }
}

impl Block {
    fn get(&self, position: u8) -> Option<&Run> {
        self.slots[self.slotted.index_of(position)?].as_ref()
    }

    fn slot_mut(&mut self, position: u8) -> Option<&mut Option<Run>> {
        Some(&mut self.slots[self.slotted.index_of(position)?])
    }
}

impl Positions {
    fn len(self) -> usize {
        (self.0[0].count_ones() + self.0[1].count_ones()) as usize
    }

    fn toggle(&mut self, position: u8) {
        self.0[usize::from(position / 128)] ^= 1 << (position % 128);
    }

    /// Without the positions after this one.
    fn up_to(self, position: u8) -> Self {
        let ([low, high], mask) = (self.0, u128::MAX >> (127 - position % 128));
        Self(if position < 128 { [low & mask, 0] } else { [low, high & mask] })
    }

    fn last(self) -> Option<u8> {
        let [low, high] = self.0;
        high.checked_ilog2().map(|bit| bit + 128).or(low.checked_ilog2()).map(|bit| bit as u8)
    }

    /// The number of positions before this one, if the set has it.
    fn index_of(self, position: u8) -> Option<usize> {
        let contains = (self.0[usize::from(position / 128)] >> (position % 128)) & 1 == 1;
        contains.then(|| self.up_to(position).len() - 1)
    }

    fn ascending_from(self, from: u8) -> impl Iterator<Item = u8> {
        let first_from = move |from: u8| {
            let ([low, high], mask) = (self.0, u128::MAX << (from % 128));
            let [low, high] = if from < 128 { [low & mask, high] } else { [0, high & mask] };
            let bit = if low == 0 { 128 + high.trailing_zeros() } else { low.trailing_zeros() };
            u8::try_from(bit).ok()
        };
        std::iter::successors(first_from(from), move |before| first_from(before.checked_add(1)?))
    }
}

pub(super) fn block_number(offset: Offset) -> i64 {
    offset.0.div_euclid(BLOCK_OFFSETS)
}

/// The position of an offset in its block.
pub(super) fn position_of(offset: Offset) -> u8 {
    offset.0.rem_euclid(BLOCK_OFFSETS) as u8
}

/// The number must be that of an offset's block.
pub(super) fn offset_at(number: i64, position: u8) -> Offset {
    Offset(number * BLOCK_OFFSETS + i64::from(position))
}

/// The number must be that of an offset's block.
pub(super) fn offsets_of_block(number: i64) -> RangeInclusive<Offset> {
    offset_at(number, 0)..=offset_at(number, u8::MAX)
}

/// Whether offsets can be in the block with this number.
pub(super) fn is_block(number: i64) -> bool {
    (0..=block_number(Offset(i64::MAX))).contains(&number)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::group::share::run::RunState;

    #[test]
    fn random_changes_give_the_same_results_as_a_tree() {
        let mut rng = ChaCha8Rng::seed_from_u64(0);
        let mut blocks = Blocks::default();
        let mut tree = BTreeMap::<Offset, Run>::new();
        for step in 0..12_000 {
            let offset = Offset(rng.random_range(0..2 * BLOCK_OFFSETS));
            let containing =
                tree.range(..=offset).next_back().filter(|(_, run)| run.last >= offset);
            assert_eq!(blocks.containing(offset), containing.map(|(first, run)| (*first, run)));
            assert_eq!(blocks.get(offset), tree.get(&offset));
            // Blocks fill up and drain in turns.
            if step % 4_000 >= 1_000 {
                assert_eq!(blocks.remove(offset), tree.remove(&offset));
            } else if containing.is_none() {
                let is_short = position_of(offset) == u8::MAX || tree.contains_key(&offset.next());
                let run = Run::new(offset + i64::from(!is_short), Some(step), RunState::READY);
                blocks.insert(offset, run.clone());
                tree.insert(offset, run);
            }
            let range = offset..=offset + rng.random_range(0..20);
            let expected = tree.range(range.clone()).map(|(first, run)| (*first, run));
            assert!(blocks.starting_in(range).eq(expected));
            assert_eq!(blocks.len(), tree.len());
        }
    }
}
