//! Decides whether a key of a share group keeps failing. A few retries of a record are normal.

use vltava_protocol::ids::TopicPartition;

use super::observation::{BlockedKey, Observation};
use crate::stats::{FailingKey, RecordPosition};

/// A key that fails for so long is a problem, if one record is the cause or its backlog grows.
const FAILING_MS: i64 = 60_000;
const DELIVERIES_MIN: u16 = 3;
const GROWTH_MIN: u64 = 5;
/// The failures have ended if none was observed for so long. The first delivery of the next record may take
/// a lock time to fail.
const QUIET_MS: i64 = 120_000;

/// The blocked key of one partition at a time.
#[derive(Debug, Default)]
pub(super) struct KeyWatch {
    watched: Option<Watched>,
    began_at: Option<i64>,
    is_fine: bool,
}

#[derive(Debug)]
struct Watched {
    tp: TopicPartition,
    since: i64,
    first: BlockedKey,
    last: BlockedKey,
    /// The most records that have waited.
    peak: u64,
    failed_at: i64,
    /// The observations with a failed record, less those without.
    balance: i64,
    is_reported: bool,
}

impl KeyWatch {
    /// Discards the measurements, but not what they have shown.
    pub(super) fn restart(&mut self) {
        self.watched.take_if(|watched| !watched.is_reported);
    }

    pub(super) fn update(&mut self, group: &Observation, now: i64) {
        let blocked = || group.partitions.iter().filter_map(|it| Some((&it.tp, it.blocked_key?)));
        let failed = blocked().filter(|(_, key)| key.has_failed);
        let worst = failed.max_by_key(|(_, key)| key.waiting_records);
        if let Some(watched) = &mut self.watched {
            let key = blocked().find(|(tp, _)| **tp == watched.tp).map(|(_, key)| key);
            let lasts = key.is_some_and(|key| watched.update(key, now));
            // A short backlog must not hide a long one.
            let is_minor = worst.is_some_and(|(tp, key)| {
                *tp != watched.tp && key.waiting_records > 2 * watched.peak
            });
            if !lasts || is_minor && !watched.is_reported {
                self.watched = None;
            }
        }
        if let (None, Some((tp, key))) = (&self.watched, worst) {
            self.watched = Some(Watched {
                tp: tp.clone(),
                since: now,
                first: key,
                last: key,
                peak: key.waiting_records,
                failed_at: now,
                balance: 1,
                is_reported: false,
            });
        }
        let is_quiet = now - *self.began_at.get_or_insert(now) >= QUIET_MS;
        self.is_fine |= blocked().next().is_none() || is_quiet && self.watched.is_none();
    }

    pub(super) fn problem(&self, now: i64) -> Option<FailingKey> {
        let Watched { tp, last, since, .. } = self.watched.as_ref().filter(|it| it.is_reported)?;
        let (topic, partition) = (tp.topic.to_string(), tp.partition.0);
        Some(FailingKey {
            position: Some(RecordPosition { topic, partition, offset: last.offset }),
            deliveries: last.deliveries,
            waiting_records: last.waiting_records,
            failing_ms: now - since,
        })
    }

    /// Whether a time without a failing key was observed.
    pub(super) fn is_fine(&self) -> bool {
        self.is_fine
    }
}

impl Watched {
    /// Returns whether the key may still be failing.
    fn update(&mut self, key: BlockedKey, now: i64) -> bool {
        self.last = key;
        self.peak = self.peak.max(key.waiting_records);
        if key.has_failed {
            self.failed_at = now;
        }
        self.balance += if key.has_failed { 1 } else { -1 };
        let is_same_record = key.offset == self.first.offset && key.deliveries >= DELIVERIES_MIN;
        let has_grown = key.waiting_records >= self.first.waiting_records + GROWTH_MIN;
        let is_mostly_failing = now - self.since >= FAILING_MS && self.balance > 0;
        self.is_reported |= is_mostly_failing && key.has_failed && (is_same_record || has_grown);
        key.waiting_records > self.peak / 2 && now - self.failed_at < QUIET_MS
    }
}
