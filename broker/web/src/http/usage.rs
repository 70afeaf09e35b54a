//! Charges a request to the quotas of its user, who is only known once the request has begun.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, OnceLock};

use axum::extract::{Request, State};
use axum::http::Extensions;
use axum::middleware::Next;
use axum::response::Response;
use vltava_access::Access;
use vltava_base::limits::quotas::ClientQuota;
use vltava_base::resources::Reservation;
use vltava_base::tasks::WorkTime;
use vltava_metadata::quotas::QuotaKey;

use super::ResponseMemory;
use super::admission::{Turn, Turns};
use super::quota::{self, OverQuota};

/// What a request uses. Its processing time is charged when its work ends, also if its client has left.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// Not set while the cluster has no quotas.
    quota: OnceLock<Arc<ClientQuota>>,
    work: WorkTime,
    turns: Turns,
    /// The memory for responses to the caller. It is set with the first turn.
    pub(crate) responses: OnceLock<ResponseMemory>,
}

/// Measures a request, and adds its [`Usage`] to it.
pub(crate) async fn measure(
    State(turns): State<Turns>,
    mut request: Request,
    next: Next,
) -> Response {
    let usage = Arc::new(Usage {
        quota: OnceLock::new(),
        work: WorkTime::default(),
        turns,
        responses: OnceLock::new(),
    });
    request.extensions_mut().insert(usage.clone());
    usage.metered(next.run(request)).await
}

impl Usage {
    /// The usage of the request with these extensions.
    pub(crate) fn of(extensions: &Extensions) -> &Arc<Self> {
        extensions.get().expect("the router adds it to every request")
    }

    /// The quotas of the caller, if the cluster has any. From now on, the request is charged to them.
    pub(crate) fn quota(&self, access: &Access) -> Option<&Arc<ClientQuota>> {
        let open = || {
            let quota = quota::of_request(access);
            let charged = Arc::clone(&quota);
            self.work.on_end(move |time| charged.charge_time(time));
            quota
        };
        access.has_quotas().then(|| self.quota.get_or_init(open))
    }

    /// Waits for a turn of the caller, unless that takes long.
    pub(crate) async fn turn(&self, access: &Access, turn: Turn) -> Result<Reservation, OverQuota> {
        self.quota(access);
        self.responses.get_or_init(|| ResponseMemory::of(access));
        self.turns.take(access, turn).await
    }

    /// Like [`Self::turn`], and keeps the turn until all work of the request has ended. So a client cannot
    /// get more threads by disconnecting.
    pub(crate) async fn keep_turn(&self, access: &Access, turn: Turn) -> Result<(), OverQuota> {
        let held = self.turn(access, turn).await?;
        self.work.on_end(move |_| drop(held));
        Ok(())
    }

    /// Waits until the caller's quota of this key admits the request, unless that takes long.
    pub(crate) async fn admit(&self, access: &Access, key: QuotaKey) -> Result<(), OverQuota> {
        let Some(quota) = self.quota(access) else { return Ok(()) };
        quota::admit(quota, key).await
    }

    /// Waits until a stream of records may continue, however long that takes. Cancel-safe.
    pub(crate) async fn pace(&self, access: &Access) {
        let Some(quota) = self.quota(access) else { return };
        quota.charge_time(self.work.take());
        quota.throttle(QuotaKey::RequestPercentage);
        quota.throttle(QuotaKey::ProducerByteRate);
        quota.wait().await;
    }

    /// Charges bytes of records.
    pub(crate) fn charge(&self, key: QuotaKey, bytes: usize) {
        if let Some(quota) = self.quota.get() {
            quota.charge(key, bytes as f64);
        }
    }

    /// Runs a part of the request, and measures its processing time.
    pub(crate) async fn metered<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|cx| self.work.measure(|| work.as_mut().poll(cx))).await
    }
}
