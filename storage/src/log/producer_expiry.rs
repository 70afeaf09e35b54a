//! Removes idle producers, and saves that they are gone.
//!
//! The batches of an expired producer are still in the log. So a restart or a truncation, which reads the
//! newest snapshot and all later batches, brings back each producer that has expired since that snapshot. A
//! segment can have millions of them, so a log also saves a snapshot when many have expired.

use vltava_protocol::ids::{ProducerId, Timestamp};

use super::PartitionLog;
use crate::ids::LogIndex;
use crate::producers::ProducerTable;

/// Fewer expired producers are not worth a file.
const UNSAVED_MIN: usize = 64;
/// A log that is being written saves a snapshot when the remaining producers are at most this many
/// times the expired ones.
const WRITTEN_DIVISOR: usize = 2;
/// A snapshot is never replaced by one of the same batch. So a log without new batches has only one attempt,
/// and waits until the expired producers outnumber the others by this factor.
const IDLE_FACTOR: usize = 8;

/// The producers that have expired since the last snapshot.
#[derive(Debug, Default)]
pub(super) struct UnsavedExpiry {
    count: usize,
    /// The last batch of the log when the last of them expired.
    expired_at: Option<LogIndex>,
    /// The last batch in that snapshot, if this process has requested it.
    saved_at: Option<LogIndex>,
}

impl UnsavedExpiry {
    pub(super) fn after_snapshot(index: LogIndex) -> Self {
        Self { saved_at: Some(index), ..Self::default() }
    }
}

impl PartitionLog {
    /// Removes idle producers. Call this every few minutes.
    pub fn expire_producers(&mut self, now: Timestamp) {
        let expiration_ms = self.config.producer_expiration_ms;
        self.remove_producers(|table| table.expire(now, expiration_ms));
    }

    /// Removes the idle producers of tasks that no longer exist.
    pub fn expire_tasks(&mut self, now: Timestamp, exists: &dyn Fn(ProducerId) -> bool) {
        let expiration_ms = self.config.producer_expiration_ms;
        self.remove_producers(|table| table.expire_tasks(now, expiration_ms, exists));
    }

    /// See [`ProducerTable::expire_early`].
    pub fn expire_producers_early(&mut self, now: Timestamp, candidates: &[(ProducerId, i64)]) {
        self.remove_producers(|table| table.expire_early(now, candidates));
    }

    /// Requests a snapshot of the producers if many have expired since the last one, and returns whether it
    /// has. Call this every few seconds. Each expired producer causes the writing of at most two others.
    pub fn save_expiry(&mut self) -> bool {
        let UnsavedExpiry { count, expired_at, saved_at } = self.unsaved_expiry;
        let last = Some(self.last_index());
        let kept = self.producers.len();
        let count_min =
            if expired_at == last { kept * IDLE_FACTOR } else { kept.div_ceil(WRITTEN_DIVISOR) };
        let is_due = count >= count_min.max(UNSAVED_MIN) && saved_at != last;
        if is_due {
            self.write_producers();
            // The flusher removes older snapshots as if the applied index were in the row.
            self.save_applied();
        }
        is_due
    }

    fn remove_producers(&mut self, remove: impl FnOnce(&mut ProducerTable)) {
        let before = self.producers.len();
        remove(&mut self.producers);
        if self.producers.len() < before {
            self.unsaved_expiry.count += before - self.producers.len();
            self.unsaved_expiry.expired_at = Some(self.last_index());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::log::LogConfig;
    use crate::log::model::{Harness, Rng, idempotent_batch};

    /// Each step adds a producer. One expires when this many have followed it.
    const EXPIRATION_MS: i64 = 200;

    fn harness(seed: u64) -> Harness {
        let config = LogConfig { producer_expiration_ms: EXPIRATION_MS, ..LogConfig::default() };
        Harness::with_wal(seed, LogConfig { segment_bytes: 1 << 20, ..config })
    }

    fn leak(harness: &mut Harness, step: i64) {
        harness.append(&[idempotent_batch(step, 0, 0, 1)]).unwrap();
        harness.log.save_expiry();
        if step % 10 == 0 {
            harness.log.expire_producers(Timestamp(step));
        }
    }

    fn producers(harness: &Harness) -> BTreeSet<ProducerId> {
        harness.log.producers().map(|state| state.producer).collect()
    }

    /// The producers after a crash.
    fn recovered(harness: &mut Harness) -> BTreeSet<ProducerId> {
        harness.apply_all();
        harness.log.save_applied();
        harness.flush();
        let report = harness.reopen(harness.disk.crash());
        assert!(!report.lost_producers);
        producers(harness)
    }

    #[test]
    fn crash_brings_back_few_expired_producers_and_loses_no_other() {
        for seed in 0..4 {
            let mut harness = harness(seed);
            let mut rng = Rng::new(seed);
            for step in 0..1_000 + rng.below(200) as i64 {
                leak(&mut harness, step);
                if rng.below(50) == 0 {
                    harness.apply_all();
                    harness.log.save_applied();
                }
            }
            let (before, after) = (producers(&harness), recovered(&mut harness));
            assert!(after.is_superset(&before), "seed {seed}");
            assert!(after.len() <= before.len() * 3 / 2 + 20, "seed {seed}: {}", after.len());
        }
    }

    #[test]
    fn applied_index_is_saved_with_the_snapshot() {
        let mut harness = harness(1);
        for step in 0..EXPIRATION_MS {
            leak(&mut harness, step);
        }
        harness.apply_all();
        harness.log.expire_producers(Timestamp(2 * EXPIRATION_MS));
        assert!(harness.log.save_expiry());
        assert_eq!(harness.log.saved_commit, harness.log.last_index());
    }

    #[test]
    fn idle_log_saves_its_producers_when_most_have_expired() {
        let mut harness = harness(1);
        for step in 0..EXPIRATION_MS {
            leak(&mut harness, step);
        }
        for now in (EXPIRATION_MS..=2 * EXPIRATION_MS).step_by(10) {
            harness.log.expire_producers(Timestamp(now));
            harness.log.save_expiry();
        }
        assert!(producers(&harness).is_empty());
        assert_eq!(recovered(&mut harness).len(), 19);
    }
}
