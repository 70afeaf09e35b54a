//! Quotas for requests over HTTP. They count at the node that the client has asked.

use std::sync::Arc;
use std::time::Duration;

use vltava_access::Access;
use vltava_base::limits::quotas::{ClientQuota, HTTP_CLIENT_ID};
use vltava_base::resources::Exhausted;
use vltava_metadata::limits::{Exceeded, Limit};
use vltava_metadata::quotas::QuotaKey;

/// A request waits at most this long for its quota. Waiting occupies one of few connections.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// A request is rejected with 429, because a quota is used up or a limit is reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{cause}: try again in {seconds} s")]
pub(crate) struct OverQuota {
    cause: Cause,
    /// For `Retry-After`.
    pub(crate) seconds: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
enum Cause {
    #[error("the quota {} is exceeded", key.name())]
    Quota { key: QuotaKey },
    #[error("{limit} {unit}")]
    Limit { limit: Exhausted, unit: &'static str },
}

impl OverQuota {
    /// Logs that a request of `user` is rejected. `unit` is what the limit counts, in the plural.
    pub(super) fn limit(user: &str, limit: Exhausted, unit: &'static str) -> Self {
        let cause = Cause::Limit { limit, unit };
        tracing::warn!(user, reason = %cause, "HTTP request rejected");
        Self { cause, seconds: 1 }
    }

    /// Counts a rejection by a limit for the metrics and the findings. Quotas have their own.
    pub(super) fn counted(self, access: &Access) -> Self {
        if let Cause::Limit { limit: Exhausted::User(max) | Exhausted::Node(max), .. } = self.cause
        {
            let limit = Limit::HttpRequests;
            let user = access.sender().user.to_owned();
            access.limits().reject(Exceeded {
                limit,
                user,
                wanted: max + 1,
                max,
                is_lowered: false,
            });
        }
        self
    }
}

/// The quotas of a request.
pub(crate) fn of_request(access: &Access) -> Arc<ClientQuota> {
    access.quota(HTTP_CLIENT_ID)
}

/// Waits until the quota of this key admits a request, unless that takes long.
pub(crate) async fn admit(quota: &ClientQuota, key: QuotaKey) -> Result<(), OverQuota> {
    let delay = quota.throttle(key);
    if delay > WAIT_MAX {
        return Err(OverQuota { cause: Cause::Quota { key }, seconds: delay.as_secs() + 1 });
    }
    quota.wait().await;
    Ok(())
}
