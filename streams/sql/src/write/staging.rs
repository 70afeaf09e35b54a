//! What a statement needs to compute its records, besides its text.

use std::sync::Arc;

use sha2::{Digest, Sha256};
use vltava_streams::Timestamp;

use crate::error::SqlError;
use crate::value::Arena;

/// Reserves this many further bytes, or fails.
type Charge = Arc<dyn Fn(usize) -> Result<(), SqlError> + Send + Sync>;

/// The time, the randomness and the memory of a statement that writes.
#[derive(Clone)]
pub struct Staging {
    /// The value of `now()`.
    pub now: Timestamp,
    /// The memory of the transaction's records so far.
    pub(super) memory: usize,
    /// It is called for each new record.
    pub charge: Option<Charge>,
    seed: [u8; 16],
    uuids: u64,
}

impl Staging {
    /// Each execution needs its own random `seed`. `buffered` is the memory of the transaction's earlier
    /// records.
    pub fn new(now: Timestamp, seed: [u8; 16], buffered: usize) -> Self {
        Self { now, memory: buffered, charge: None, seed, uuids: 0 }
    }

    /// The digits of a new UUID of version 4.
    pub(super) fn next_uuid<'a>(&mut self, arena: &'a Arena) -> &'a str {
        self.uuids += 1;
        let hash = Sha256::new().chain_update(self.seed).chain_update(self.uuids.to_be_bytes());
        let random = hash.finalize().iter().fold(0_u128, |all, it| all << 8 | u128::from(*it));
        let version_and_variant = (0x4 << 76) | (0b10 << 62);
        let bits = (random & !((0xf << 76) | (0b11 << 62))) | version_and_variant;
        let mut digits = format!("{bits:032x}");
        for at in [20, 16, 12, 8] {
            digits.insert(at, '-');
        }
        arena.text(&digits)
    }
}
