//! Quotas for reading records, and for creating and deleting partitions. Other pages are charged but
//! not delayed, so a throttled user can see why.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use axum::body::HttpBody;
use axum::response::Response;
use vltava_base::limits::quotas::ClientQuota;
use vltava_metadata::quotas::QuotaKey;

use super::context::RequestContext;
use super::error::ApiError;
use crate::http::admission::Turn;
use crate::http::quota;

impl RequestContext {
    /// Waits until the user's quotas admit a request for records, unless that takes long. A user's reads run
    /// one at a time, so each is charged before the next one is admitted.
    pub(super) async fn admit_reading(&self) -> Result<Arc<ClientQuota>, ApiError> {
        if !self.is_reading.swap(true, Ordering::Relaxed) {
            self.usage.keep_turn(self.access(), Turn::Read).await.map_err(ApiError::OverQuota)?;
        }
        let quota = quota::of_request(self.access());
        for key in [QuotaKey::RequestPercentage, QuotaKey::ConsumerByteRate] {
            quota::admit(&quota, key).await.map_err(ApiError::OverQuota)?;
        }
        Ok(quota)
    }

    /// Waits until the user's quota admits the creation or deletion of partitions, and charges them.
    pub(super) async fn admit_mutation(&self, partitions: usize) -> Result<(), ApiError> {
        let quota = quota::of_request(self.access());
        let key = QuotaKey::ControllerMutationRate;
        quota::admit(&quota, key).await.map_err(ApiError::OverQuota)?;
        quota.charge(key, partitions as f64);
        Ok(())
    }
}

/// Charges the body of a response with records.
pub(super) fn charged(quota: &ClientQuota, response: Response) -> Response {
    quota.charge(QuotaKey::ConsumerByteRate, response.body().size_hint().lower() as f64);
    response
}

/// Charges the processing time of a search on all nodes when it is dropped, so also if its client leaves.
pub(super) struct SearchCharge<'a> {
    quota: &'a ClientQuota,
    started: Instant,
    nodes: u32,
    /// The sum of what the nodes have reported.
    took: Option<Duration>,
}

impl<'a> SearchCharge<'a> {
    pub(super) fn start(quota: &'a ClientQuota, nodes: usize) -> Self {
        Self { quota, started: Instant::now(), nodes: nodes as u32, took: None }
    }

    /// `took_us` is what each node has reported.
    pub(super) fn end(mut self, took_us: impl Iterator<Item = u64>) {
        self.took = Some(took_us.map(Duration::from_micros).sum());
    }
}

impl Drop for SearchCharge<'_> {
    fn drop(&mut self) {
        let took = self.took.unwrap_or_else(|| self.started.elapsed() * self.nodes);
        // A search sleeps as long as it works.
        self.quota.charge_time(took / 2);
    }
}
