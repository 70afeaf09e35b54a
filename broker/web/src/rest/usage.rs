//! Charges a request to the quotas of its user, who is only known once the request has begun.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, OnceLock};

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use vltava_metadata::quotas::QuotaKey;
use vltava_node::access::Access;
use vltava_node::limits::quotas::Account;
use vltava_node::tasks::WorkTime;

use crate::http::quota::{self, OverQuota};

/// What a request uses. Its processing time is charged when it ends, also if its client has left.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// Not set while the cluster has no quotas.
    account: OnceLock<Arc<Account>>,
    work: WorkTime,
}

/// Measures a request, and adds its [`Usage`] to it.
pub(super) async fn measure(mut request: Request, next: Next) -> Response {
    let usage = Arc::new(Usage::default());
    request.extensions_mut().insert(usage.clone());
    usage.metered(next.run(request)).await
}

impl Usage {
    /// The account of the caller, if the cluster has quotas.
    fn account(&self, access: &Access) -> Option<&Arc<Account>> {
        access.has_quotas().then(|| self.account.get_or_init(|| quota::account(access)))
    }

    /// Waits until the caller's quota of this key admits the request, unless that takes long.
    pub(super) async fn admit(&self, access: &Access, key: QuotaKey) -> Result<(), OverQuota> {
        let Some(account) = self.account(access) else { return Ok(()) };
        quota::admit(account, key).await
    }

    /// Waits until a stream of records may continue, however long that takes. Cancel-safe.
    pub(super) async fn pace(&self, access: &Access) {
        let Some(account) = self.account(access) else { return };
        account.charge_time(self.work.take());
        account.throttle(QuotaKey::RequestPercentage);
        account.throttle(QuotaKey::ProducerByteRate);
        account.wait().await;
    }

    /// Charges bytes of records.
    pub(super) fn charge(&self, key: QuotaKey, bytes: usize) {
        if let Some(account) = self.account.get() {
            account.charge(key, bytes as f64);
        }
    }

    /// Runs a part of the request, and measures its processing time.
    pub(super) async fn metered<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|cx| self.work.measure(|| work.as_mut().poll(cx))).await
    }
}

impl Drop for Usage {
    fn drop(&mut self) {
        if let Some(account) = self.account.get() {
            account.charge_time(self.work.take());
        }
    }
}
