//! The built-in quota on idempotency keys. A partition keeps each for a fixed time, so a limit on their rate
//! bounds their memory.

use std::time::Duration;

use vltava_metadata::limits::{Exceeded, Limit, UserLimits};
use vltava_storage::producers::requests::REQUEST_EXPIRATION_MS;

use super::ClientQuotas;
use super::bucket::{Bucket, Shape};

const INTERVAL: Duration = Duration::from_millis(REQUEST_EXPIRATION_MS.unsigned_abs());
const SHAPE: Shape = Shape { initial: INTERVAL, capacity: INTERVAL, debt_max: Duration::MAX };

impl ClientQuotas {
    /// Charges batches that have an idempotency key. If the user has a debt, it reports a rejection instead,
    /// and fails with the time until the debt is paid.
    pub fn charge_idempotency_keys(
        &self,
        limits: &UserLimits,
        user: &str,
        batches: usize,
    ) -> Result<(), Duration> {
        let limit = Limit::IdempotencyKeys;
        let max = limits.max(limit, user);
        let mut buckets = self.idempotency_keys.lock();
        let now = self.now();
        if !buckets.contains_key(user) {
            buckets.retain(|_, bucket| bucket.is_needed(now));
        }
        let full = || Bucket::new(max as f64 / INTERVAL.as_secs_f64(), SHAPE, now);
        let bucket = buckets.entry(user.to_owned()).or_insert_with(full);
        let debt = bucket.debt(now);
        if debt.is_zero() {
            bucket.charge(batches as f64, now);
            return Ok(());
        }
        let wanted = max + (debt.as_secs_f64() * bucket.rate()) as usize + batches;
        drop(buckets);
        limits.reject(Exceeded { limit, user: user.to_owned(), wanted, max, is_lowered: false });
        Err(debt)
    }
}

#[cfg(test)]
mod tests {
    use vltava_metadata::limits::Maxima;

    use super::*;
    use crate::limits::quotas::Windows;

    #[tokio::test(start_paused = true)]
    async fn only_the_user_with_too_many_keys_is_rejected_until_its_debt_is_paid() {
        let quotas = ClientQuotas::with_windows(Windows::new(1, 1), Windows::new(1, 1));
        let limits = UserLimits::new(Maxima::unlimited().with(Limit::IdempotencyKeys, 600));
        let charge = |user: &str, batches| quotas.charge_idempotency_keys(&limits, user, batches);
        assert_eq!(charge("ada", 605), Ok(()));
        assert_eq!(charge("bob", 1), Ok(()));
        assert_eq!(charge("ada", 100), Err(Duration::from_secs(5)));
        assert_eq!(limits.rejection_count(Limit::IdempotencyKeys), 1);
        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(charge("ada", 1), Ok(()), "a rejected request is not charged");
        assert_eq!(charge("ada", 1), Err(Duration::from_secs(1)));
    }
}
