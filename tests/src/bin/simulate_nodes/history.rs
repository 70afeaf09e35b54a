//! The hash of everything that happens in a run, and the random choices of the simulator.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::record::batch::crc32c;

use crate::system;

static HASH: AtomicU64 = AtomicU64::new(0);

/// Adds an event and its time to the hash.
pub(crate) fn note(event: u64) {
    let mix =
        |hash: u64, word: u64| (hash.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    HASH.store(mix(mix(hash(), system::now().as_nanos() as u64), event), Ordering::Relaxed);
}

/// Adds bytes on a link or a disk to the hash.
pub(crate) fn note_bytes(bytes: &[u8]) {
    note(crc32c(bytes).into());
}

pub(crate) fn hash() -> u64 {
    HASH.load(Ordering::Relaxed)
}

/// A source of choices. Each part of the simulator has its own, so that a change of the product does not
/// change the faults of a seed.
#[derive(Debug)]
pub(crate) struct Random(ChaCha8Rng);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(ChaCha8Rng::seed_from_u64(seed))
    }

    pub(crate) fn fork(&mut self) -> Self {
        Self::new(self.0.random())
    }

    pub(crate) fn within(&mut self, range: Range<u64>) -> u64 {
        self.0.random_range(range)
    }

    pub(crate) fn index(&mut self, count: usize) -> usize {
        self.0.random_range(0..count)
    }

    pub(crate) fn micros(&mut self, range: Range<u64>) -> Duration {
        Duration::from_micros(self.within(range))
    }

    pub(crate) fn millis(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.within(range))
    }
}
