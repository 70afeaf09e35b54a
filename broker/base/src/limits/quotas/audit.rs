//! The built-in quota on the audit events of each user's changes of the metadata.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use vltava_metadata::audit::{OUTBOX_BYTES_MAX, Outbox};
use vltava_metadata::limits::{Exceeded, Limit};

use super::bucket::{Bucket, Shape};

/// The bytes of events that a user may add in an interval, and also in a burst.
const BYTES_PER_INTERVAL: f64 = 4.0 * 1024.0 * 1024.0;

/// A token bucket for each user who has recently made changes on this node.
#[derive(Debug)]
pub struct AuditQuota {
    started: Instant,
    interval: Duration,
    buckets: Mutex<HashMap<String, Bucket>>,
}

impl AuditQuota {
    pub fn new(interval: Duration) -> Self {
        Self { started: Instant::now(), interval, buckets: Mutex::default() }
    }

    /// Charges bytes of events. A negative amount is a refund.
    pub fn charge(&self, user: &str, bytes: f64) {
        let now = self.started.elapsed();
        let interval = self.interval;
        let shape = Shape { initial: interval, capacity: interval, debt_max: Duration::MAX };
        let full = || Bucket::new(BYTES_PER_INTERVAL / interval.as_secs_f64(), shape, now);
        self.buckets.lock().entry(user.to_owned()).or_insert_with(full).charge(bytes, now);
    }

    /// The limit for which the user's changes must wait, if the outbox is full or the user has a debt.
    pub fn exceeded(&self, user: &str, outbox: &Outbox) -> Option<Exceeded> {
        let exceeded = |limit, wanted, max| Exceeded {
            limit,
            user: user.to_owned(),
            wanted,
            max,
            is_lowered: false,
        };
        if outbox.is_full() {
            return Some(exceeded(Limit::AuditBacklog, outbox.bytes(), OUTBOX_BYTES_MAX));
        }
        let debt = self.buckets.lock().get(user)?.debt(self.started.elapsed());
        if debt.is_zero() {
            return None;
        }
        let bytes = BYTES_PER_INTERVAL * (1.0 + debt.div_duration_f64(self.interval));
        Some(exceeded(Limit::AuditRate, bytes as usize, BYTES_PER_INTERVAL as usize))
    }

    /// Drops the buckets that are full again.
    pub fn sweep(&self) {
        let now = self.started.elapsed();
        self.buckets.lock().retain(|_, bucket| bucket.is_needed(now));
    }
}

#[cfg(test)]
mod tests {
    use vltava_metadata::MetadataImage;
    use vltava_metadata::audit::Event;
    use vltava_metadata::records::MetadataRecord;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_user_in_debt_waits_until_it_is_paid() {
        let quota = AuditQuota::new(Duration::from_secs(10));
        quota.charge("ada", 3.0 * BYTES_PER_INTERVAL);
        quota.charge("ada", -BYTES_PER_INTERVAL);
        quota.charge("bob", BYTES_PER_INTERVAL / 2.0);
        quota.sweep();
        let limit = |user: &str| quota.exceeded(user, &Outbox::default()).map(|it| it.limit);
        assert_eq!(limit("bob"), None);
        tokio::time::advance(Duration::from_secs(9)).await;
        assert_eq!(limit("ada"), Some(Limit::AuditRate));
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(limit("ada"), None);
    }

    #[test]
    fn full_outbox_delays_a_user_without_debt_until_events_are_copied() {
        let quota = AuditQuota::new(Duration::from_secs(10));
        let mut image = MetadataImage::default();
        let mut limit_after = |record: MetadataRecord| {
            let offset = image.applied;
            image.apply(offset, record).unwrap();
            quota.exceeded("ada", &image.audit).map(|it| it.limit)
        };
        let half = |number| {
            let event = Event { resource: "x".repeat(OUTBOX_BYTES_MAX / 2), ..Event::default() };
            MetadataRecord::Audit { number, event: Box::new(event) }
        };
        assert_eq!(limit_after(half(0)), None);
        assert_eq!(limit_after(half(1)), Some(Limit::AuditBacklog));
        assert_eq!(limit_after(MetadataRecord::AuditCopied { through: 0 }), None);
    }
}
