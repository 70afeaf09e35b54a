//! The *request backlog* of a user with limits: the memory of its waiting requests and its unsent responses.
//!
//! The size of a response is known only once it is built, so it cannot be reserved in a pool. It is counted
//! afterwards, and while a backlog is above its limit, no further request of that user starts. Records that
//! a Fetch sends from the log are in the page cache, and do not count. Neither does a member's waiting
//! JoinGroup or SyncGroup, which would otherwise delay the requests that it waits for.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use vltava_access::Access;
use vltava_metadata::limits::{Exceeded, Limit, UserLimits};
use vltava_protocol::api::ApiKey;

/// One user's backlog may take this part of `memory.bytes`.
const MEMORY_DIVISOR: usize = 16;
/// A shortage of memory leaves this part of that. It must hold the waiting fetches of ordinary consumers, or
/// they would delay the user's producers.
const SHORTAGE_DIVISOR: usize = 4;
/// The APIs that keep a member in its group. Commits use the same connection, ahead of the heartbeats.
const EXEMPT_APIS: [ApiKey; 5] = [
    ApiKey::Heartbeat,
    ApiKey::ConsumerGroupHeartbeat,
    ApiKey::ShareGroupHeartbeat,
    ApiKey::StreamsGroupHeartbeat,
    ApiKey::OffsetCommit,
];
/// The maximum size of an exempt request.
const EXEMPT_BYTES_MAX: usize = 4 << 10;
/// How often a request checks whether its user's backlog is still full.
pub(crate) const BACKLOG_RETRY: Duration = Duration::from_millis(100);
/// A user builds one listing at a time for this many bytes of its limit, and at least two.
const LISTING_BYTES: usize = 8 << 20;

/// The backlogs of all connected users.
#[derive(Debug, Default)]
pub struct Backlogs(Mutex<BTreeMap<String, Weak<Backlog>>>);

/// The backlog of one user, on all connections to this node.
#[derive(Debug)]
pub struct Backlog {
    pub(crate) user: String,
    bytes: AtomicUsize,
    bytes_max: usize,
    limits: Arc<UserLimits>,
    listings: Arc<Semaphore>,
}

/// A part of a backlog. Dropping it removes that part.
#[derive(Debug)]
pub(crate) struct Charged {
    backlog: Arc<Backlog>,
    pub(crate) bytes: usize,
}

impl Backlogs {
    /// The caller's backlog, if the limits per user apply to it.
    pub(crate) fn of(&self, access: &Access) -> Option<Arc<Backlog>> {
        let sender = access.sender();
        if !sender.is_limited {
            return None;
        }
        let mut users = self.0.lock();
        if let Some(known) = users.get(sender.user).and_then(Weak::upgrade) {
            return Some(known);
        }
        users.retain(|_, backlog| backlog.strong_count() > 0);
        let bytes_max = access.resources().bytes() / MEMORY_DIVISOR;
        let backlog = Backlog::new(sender.user, bytes_max, Arc::clone(access.limits()));
        users.insert(sender.user.to_owned(), Arc::downgrade(&backlog));
        Some(backlog)
    }
}

impl Backlog {
    pub(crate) fn new(user: &str, bytes_max: usize, limits: Arc<UserLimits>) -> Arc<Self> {
        let listings = Arc::new(Semaphore::new((bytes_max / LISTING_BYTES).max(2)));
        Arc::new(Self {
            user: user.to_owned(),
            bytes: AtomicUsize::new(0),
            bytes_max,
            limits,
            listings,
        })
    }

    /// Adds `bytes`, even beyond the limit.
    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> Charged {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Charged { backlog: Arc::clone(self), bytes }
    }

    /// Whether the backlog is above its limit.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > self.current_max()
    }

    fn current_max(&self) -> usize {
        if self.limits.is_short() { self.bytes_max / SHORTAGE_DIVISOR } else { self.bytes_max }
    }

    /// Waits until the user may build another listing, and the backlog has room for it.
    pub(crate) async fn admit_listing(&self) -> OwnedSemaphorePermit {
        let permit = Arc::clone(&self.listings).acquire_owned().await.expect("it is never closed");
        if self.is_full() {
            self.count_delay();
        }
        while self.is_full() {
            tokio::time::sleep(BACKLOG_RETRY).await;
        }
        permit
    }

    /// Counts a delayed request for the log, the metrics and the findings.
    pub(crate) fn count_delay(&self) {
        let limit = Limit::RequestBacklog;
        let user = self.user.clone();
        let wanted = self.bytes.load(Ordering::Relaxed);
        let max = self.current_max();
        let is_lowered = self.limits.is_short();
        self.limits.reject(Exceeded { limit, user, wanted, max, is_lowered });
    }
}

impl Drop for Charged {
    fn drop(&mut self) {
        self.backlog.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Whether the request in `frame` may start on a quiet connection although the backlog is full.
pub(crate) fn is_exempt(frame: &[u8]) -> bool {
    let api_key = frame.first_chunk().map_or(-1, |key| i16::from_be_bytes(*key));
    frame.len() <= EXEMPT_BYTES_MAX && EXEMPT_APIS.into_iter().any(|api| api as i16 == api_key)
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn listing_waits_for_other_listings_and_for_a_full_backlog() {
        let backlog = Backlog::new("eve", 100, Arc::new(UserLimits::default()));
        let wait = Duration::from_secs(1);
        let permits = [backlog.admit_listing().await, backlog.admit_listing().await];
        assert!(timeout(wait, backlog.admit_listing()).await.is_err());
        let unsent = backlog.charge(101);
        drop(permits);
        assert!(timeout(wait, backlog.admit_listing()).await.is_err());
        drop(unsent);
        assert!(timeout(wait, backlog.admit_listing()).await.is_ok());
    }
}
