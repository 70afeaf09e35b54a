//! Counts the records that an operator processes after a newer record of their key.
//!
//! The count is a lower bound: only recent keys are remembered, and only in memory. No result depends on it.

use std::hash::{DefaultHasher, Hasher};

use vltava_protocol::ids::Timestamp;

use crate::record::RawRecord;
use crate::task::processor::Meter;

/// The most keys that are remembered.
const SLOTS: usize = 4096;

/// The newest timestamps of recent keys, by their hashes.
#[derive(Clone, Default, Debug)]
pub(super) struct Disorder {
    /// Empty before the first record, because most tasks are standbys.
    slots: Vec<(u64, Timestamp)>,
}

impl Disorder {
    /// Call this with each record, in the order in which they are processed.
    pub(super) fn observe(&mut self, record: &RawRecord<'_>, meter: &mut Meter) {
        self.slots.resize(SLOTS, (0, Timestamp(i64::MIN)));
        let mut hasher = DefaultHasher::new();
        hasher.write(record.key.unwrap_or_default());
        let hash = hasher.finish();
        let slot = &mut self.slots[hash as usize % SLOTS];
        if slot.0 == hash && slot.1 > record.timestamp {
            meter.out_of_order += 1;
        } else {
            *slot = (hash, record.timestamp);
        }
    }
}
