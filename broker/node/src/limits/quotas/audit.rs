//! The built-in quota on the audit events of each user's changes of the metadata.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::bucket::{Bucket, Shape, ThrottledName};

/// The bytes of events that a user may add in an interval, and also in a burst.
const BYTES_PER_INTERVAL: f64 = 4.0 * 1024.0 * 1024.0;

/// A token bucket for each user who has recently made changes on this node.
#[derive(Debug)]
pub(crate) struct AuditQuota {
    started: Instant,
    interval: Duration,
    buckets: Mutex<HashMap<String, Bucket>>,
}

impl AuditQuota {
    pub(crate) fn new(interval: Duration) -> Self {
        Self { started: Instant::now(), interval, buckets: Mutex::default() }
    }

    /// Charges bytes of events. A negative amount is a refund.
    pub(crate) fn charge(&self, user: &str, bytes: f64) {
        let (now, interval) = (self.started.elapsed(), self.interval);
        let shape = Shape { initial: interval, capacity: interval, debt_max: Duration::MAX };
        let full = || Bucket::new(BYTES_PER_INTERVAL / interval.as_secs_f64(), shape, now);
        self.buckets.lock().entry(user.to_owned()).or_insert_with(full).charge(bytes, now);
    }

    /// Whether the user has a debt. Logs the first delay after a minute without any.
    pub(crate) fn must_wait(&self, user: &str) -> bool {
        let (buckets, now) = (self.buckets.lock(), self.started.elapsed());
        let Some(bucket) = buckets.get(user) else { return false };
        let delay = bucket.debt(now);
        let name = || ThrottledName::Client { user: user.into(), client_id: "".into() };
        if !delay.is_zero() && bucket.note(delay, now, name).is_some() {
            tracing::info!(user, ?delay, "delaying the changes of a user for the audit log");
        }
        !delay.is_zero()
    }

    /// Drops the buckets that are full again.
    pub(crate) fn sweep(&self) {
        let now = self.started.elapsed();
        self.buckets.lock().retain(|_, bucket| bucket.is_needed(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_user_in_debt_waits_until_it_is_paid() {
        let quota = AuditQuota::new(Duration::from_secs(10));
        quota.charge("ada", 3.0 * BYTES_PER_INTERVAL);
        quota.charge("ada", -BYTES_PER_INTERVAL);
        quota.charge("bob", BYTES_PER_INTERVAL / 2.0);
        quota.sweep();
        assert!(!quota.must_wait("bob"));
        tokio::time::advance(Duration::from_secs(9)).await;
        assert!(quota.must_wait("ada"));
        tokio::time::advance(Duration::from_secs(2)).await;
        assert!(!quota.must_wait("ada"));
    }
}
