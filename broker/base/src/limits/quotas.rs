//! Enforces [client quotas](vltava_metadata::quotas) on this node.
//!
//! ```text
//! connection, HTTP request or query ──▶ ClientQuota ──▶ Bucket: one for all clients that share a quota
//! ```
//!
//! Work is charged after it was admitted, and whoever leaves a bucket in debt waits until that debt is paid.
//! So the clients of a bucket take turns, and a request that is larger than the quota still succeeds. Nothing
//! here survives a restart.
//!
//! **Invariant:** buckets that no client uses are dropped once they are refilled, and a user cannot leave
//! many more than `IDLE_BUCKETS_MAX` of them behind by changing its client id.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::quotas::{NAME_BYTES_MAX, Name, Quota, QuotaEntity, QuotaKey, Quotas};

pub use self::audit::AuditQuota;
use self::bucket::{Bucket, Shape};
pub use self::bucket::{Throttled, ThrottledName};
pub use self::client::ClientQuota;
pub use self::pipelines::PipelineQuota;

mod audit;
mod bucket;
mod client;
mod idempotency;
mod pipelines;

/// The client id of all requests over HTTP.
pub const HTTP_CLIENT_ID: &str = "http";
/// The client id of all SQL pipelines, and of the tasks that fill indexes.
pub const PIPELINES_CLIENT_ID: &str = "pipelines";
/// If a user has so many buckets for client ids that have disconnected, its new client ids share one.
const IDLE_BUCKETS_MAX: usize = 1_000;
/// The client id of that bucket.
const OTHER_CLIENT_IDS: &str = "[other]";
/// The client id of the bucket for a user's downloads of remote segments.
const DOWNLOADS_CLIENT_ID: &str = "[downloads]";
/// Unused buckets are dropped after this time, or when the table has doubled.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// A new connection waits at most this long for the quota of its address, and is closed otherwise (KIP-612).
const CONNECTION_DELAY_MAX: Duration = Duration::from_secs(1);
/// The most debt of processing time. Requests are not held back for that long, so it could grow forever.
const REQUEST_DEBT_MAX: Duration = Duration::from_mins(1);

/// The quotas of all clients of this node.
#[derive(Debug)]
pub struct ClientQuotas {
    /// Buckets measure time from here.
    started: Instant,
    /// `quota.window.*` and `controller.quota.window.*`.
    windows: Windows,
    controller_windows: Windows,
    /// Whether any quota is set.
    is_on: AtomicBool,
    /// Rises with each change of the quotas, so that clients look for their buckets again.
    generation: AtomicU64,
    table: Mutex<Table>,
    /// `max.connection.creation.rate`, if it is set.
    all_connections: Mutex<Option<Bucket>>,
    /// The users whose SQL pipelines have tasks on this node.
    pipeline_owners: Mutex<HashMap<String, Weak<pipelines::Owner>>>,
    /// The users who have recently sent idempotency keys to this node.
    idempotency_keys: Mutex<HashMap<String, Bucket>>,
    /// By [`QuotaKey`].
    totals: [Totals; QuotaKey::ALL.len()],
}

#[derive(Clone, Copy, Debug)]
struct Windows {
    one: Duration,
    all: Duration,
}

/// How often clients were delayed or rejected since the start, and for how long.
#[derive(Debug, Default)]
struct Totals {
    times: AtomicU64,
    micros: AtomicU64,
}

#[derive(Debug, Default)]
struct Table {
    quotas: Arc<Quotas>,
    /// By the clients that share one: an entity without defaults.
    buckets: HashMap<(QuotaKey, QuotaEntity), Entry>,
    /// The users that had [`IDLE_BUCKETS_MAX`] at the last sweep.
    crowded: HashSet<String>,
    /// The time of that sweep, and the number of buckets after it.
    swept: (Duration, usize),
}

#[derive(Debug)]
struct Entry {
    bucket: Arc<Bucket>,
    set_for: QuotaEntity,
    /// The user that has created it, if it is for a default client id.
    creator: Option<String>,
}

impl Windows {
    fn new(count: i32, seconds: i32) -> Self {
        let one = Duration::from_secs(seconds.unsigned_abs().into());
        Self { one, all: one.saturating_mul(count.unsigned_abs()) }
    }
}

impl ClientQuotas {
    /// Without quotas, until [`Self::follow`] brings some.
    pub fn new(config: &BrokerConfig) -> Self {
        Self::with_windows(
            Windows::new(config.quota_window_num, config.quota_window_size_seconds),
            Windows::new(
                config.controller_quota_window_num,
                config.controller_quota_window_size_seconds,
            ),
        )
    }

    fn with_windows(windows: Windows, controller_windows: Windows) -> Self {
        Self {
            started: Instant::now(),
            windows,
            controller_windows,
            is_on: AtomicBool::new(false),
            generation: AtomicU64::new(1),
            table: Mutex::default(),
            all_connections: Mutex::default(),
            pipeline_owners: Mutex::default(),
            idempotency_keys: Mutex::default(),
            totals: Default::default(),
        }
    }

    /// Applies the quotas of the newest metadata. Deleting a quota also deletes its debts.
    pub fn follow(&self, quotas: &Arc<Quotas>) {
        let mut table = self.table.lock();
        if Arc::ptr_eq(&table.quotas, quotas) {
            return;
        }
        table.quotas = quotas.clone();
        table.buckets.retain(|(key, _), entry| {
            quotas.get(&entry.set_for).is_some_and(|values| values.contains_key(key))
        });
        self.is_on.store(!quotas.is_empty(), Ordering::Relaxed);
        self.generation.fetch_add(1, Ordering::Relaxed);
    }

    /// Applies `max.connection.creation.rate`. As in Kafka, 0 still accepts one connection per second.
    pub fn limit_connections(&self, per_second: i32) {
        let rate = f64::from(per_second.max(1));
        match &mut *self.all_connections.lock() {
            limit if per_second == i32::MAX => *limit = None,
            Some(bucket) => bucket.set_rate(rate, self.now()),
            none => {
                let shape = self.shape(QuotaKey::ConnectionCreationRate);
                *none = Some(Bucket::new(rate, shape, self.now()));
            }
        }
    }

    /// Whether any user, client id or address has a quota. If not, clients need no [`ClientQuota`].
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Charges a new connection to its address. Returns how long it must wait, or `None` if it is rejected.
    pub fn admit_address(&self, address: IpAddr) -> Option<Duration> {
        const KEY: QuotaKey = QuotaKey::ConnectionCreationRate;
        if !self.is_on() {
            return Some(Duration::ZERO);
        }
        // Locked throughout, so that no other listener sees a charge that is refunded.
        let (mut table, now) = (self.table.lock(), self.now());
        let Some(quota) = table.quotas.of_address(address) else { return Some(Duration::ZERO) };
        let address = address.to_canonical().to_string();
        let shared_by =
            QuotaEntity { ip: Some(Name::of(Some(&address))), ..QuotaEntity::default() };
        let bucket = table.bucket((KEY, shared_by), quota, None, self.shape(KEY), now);
        bucket.charge(1.0, now);
        let delay = bucket.debt(now);
        self.note(KEY, &bucket, delay, || ThrottledName::Address(address));
        if delay > CONNECTION_DELAY_MAX {
            bucket.charge(-1.0, now);
            return None;
        }
        Some(delay)
    }

    /// Charges a new connection to the node. Returns how long its listener must wait before the next one.
    pub fn admit_connection(&self) -> Duration {
        let Some(bucket) = &*self.all_connections.lock() else { return Duration::ZERO };
        let now = self.now();
        bucket.charge(1.0, now);
        let delay = bucket.debt(now);
        self.note(QuotaKey::ConnectionCreationRate, bucket, delay, || ThrottledName::Node);
        delay
    }

    /// Charges the download of a remote segment to a user. Returns whether another one may start.
    ///
    /// A read of one byte can cause it, so it is not enough to charge responses. Downloads have a bucket of
    /// their own, so that no byte counts twice, and the user's other consumers do not wait.
    pub fn charge_download(&self, user: &str, bytes: u32) -> bool {
        const KEY: QuotaKey = QuotaKey::ConsumerByteRate;
        let mut table = self.table.lock();
        let now = self.now();
        let Some(quota) = table.quotas.of_user(KEY, user) else { return true };
        let exact = |name: &str| Some(Name::of(Some(name)));
        let shared_by =
            QuotaEntity { user: exact(user), client_id: exact(DOWNLOADS_CLIENT_ID), ip: None };
        let bucket = table.bucket((KEY, shared_by), quota, None, self.shape(KEY), now);
        if bytes > 0 {
            bucket.charge(f64::from(bytes), now);
            self.note(KEY, &bucket, bucket.debt(now), || ThrottledName::Client {
                user: user.into(),
                client_id: DOWNLOADS_CLIENT_ID.into(),
            });
        }
        bucket.debt(now).is_zero()
    }

    /// The buckets that have throttled a client within the last minute, each with its key and the entity for
    /// which its quota is set. That entity is empty for `max.connection.creation.rate`.
    pub fn throttled(&self) -> Vec<(QuotaKey, QuotaEntity, Throttled)> {
        let now = self.now();
        let of_node = self.all_connections.lock().as_ref().and_then(|it| it.throttled(now));
        let of_node =
            of_node.map(|it| (QuotaKey::ConnectionCreationRate, QuotaEntity::default(), it));
        let table = self.table.lock();
        let of_clients = table.buckets.iter().filter_map(|((key, _), entry)| {
            let throttled = entry.bucket.throttled(now)?;
            let applies = table.applies(*key, &entry.set_for, &throttled);
            applies.then(|| (*key, entry.set_for.clone(), throttled))
        });
        of_clients.chain(of_node).collect()
    }

    /// How often quotas of this key have delayed or rejected clients, and the sum of the delays.
    pub fn totals(&self, key: QuotaKey) -> (u64, Duration) {
        let Totals { times, micros } = &self.totals[key as usize];
        (times.load(Ordering::Relaxed), Duration::from_micros(micros.load(Ordering::Relaxed)))
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Clients create topics and connections when they start, so those buckets start full (KIP-599). The
    /// others start with one window, so that a new client id gains little, and a short run keeps its rate.
    fn shape(&self, key: QuotaKey) -> Shape {
        let Windows { one, all } = self.windows;
        let (initial, capacity, debt_max) = match key {
            QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate => (one, all, Duration::MAX),
            QuotaKey::RequestPercentage => (one, all, REQUEST_DEBT_MAX),
            QuotaKey::ConnectionCreationRate => (all, all, Duration::MAX),
            QuotaKey::ControllerMutationRate => {
                (self.controller_windows.all, self.controller_windows.all, Duration::MAX)
            }
        };
        Shape { initial, capacity, debt_max }
    }

    /// The buckets that a client is charged to.
    fn buckets(&self, key: QuotaKey, user: &str, client_id: &str) -> Vec<Arc<Bucket>> {
        let mut table = self.table.lock();
        let now = self.now();
        let quotas = table.quotas.of_client(key, user, client_id);
        let exact = |name: &str| Name::of(Some(name));
        let bucket = |quota: Quota| {
            let creator = (quota.entity.client_id == Some(Name::Default)).then_some(user);
            // A user cannot replace these ids to get away from a quota that others exhaust.
            let is_fixed = matches!(client_id, HTTP_CLIENT_ID | PIPELINES_CLIENT_ID);
            let is_per_user = quota.entity.user.is_some() || creator.is_some() && is_fixed;
            let mut shared_by = QuotaEntity {
                user: is_per_user.then(|| exact(user)),
                client_id: quota.entity.client_id.as_ref().map(|_| exact(client_id)),
                ip: None,
            };
            table.sweep(now);
            if creator.is_some_and(|user| table.crowded.contains(user))
                && !table.buckets.contains_key(&(key, shared_by.clone()))
            {
                (shared_by.user, shared_by.client_id) =
                    (Some(exact(user)), Some(exact(OTHER_CLIENT_IDS)));
            }
            table.bucket((key, shared_by), quota, creator, self.shape(key), now)
        };
        quotas.into_iter().map(bucket).collect()
    }

    /// Counts a delay, and logs the first one after a minute without any.
    fn note(
        &self,
        key: QuotaKey,
        bucket: &Bucket,
        delay: Duration,
        name: impl FnOnce() -> ThrottledName,
    ) {
        if delay.is_zero() {
            return;
        }
        let totals = &self.totals[key as usize];
        totals.times.fetch_add(1, Ordering::Relaxed);
        totals.micros.fetch_add(delay.as_micros() as u64, Ordering::Relaxed);
        let quota = key.name();
        let rate = bucket.rate();
        match bucket.note(delay, self.now(), name) {
            None => {}
            Some(ThrottledName::Client { user, client_id }) => {
                tracing::warn!(
                    user = &*user,
                    client_id = &*client_id,
                    quota,
                    rate,
                    "client is throttled"
                );
            }
            Some(ThrottledName::Address(address)) => {
                tracing::warn!(address, quota, rate, "new connections are delayed or closed");
            }
            Some(ThrottledName::Node) => {
                tracing::warn!(rate, "max.connection.creation.rate reached; new connections wait");
            }
        }
    }
}

impl Table {
    /// Whether a client still has the quota that has throttled it. A bucket keeps its old one until it is
    /// used.
    fn applies(&self, key: QuotaKey, set_for: &QuotaEntity, throttled: &Throttled) -> bool {
        let is_same = |quota: &Quota| {
            quota.entity == *set_for && quota.rate.get().to_bits() == throttled.rate.to_bits()
        };
        match &throttled.name {
            ThrottledName::Client { user, client_id } => {
                self.quotas.of_client(key, user, client_id).iter().any(is_same)
            }
            ThrottledName::Address(address) => {
                address.parse().ok().and_then(|it| self.quotas.of_address(it)).iter().any(is_same)
            }
            ThrottledName::Node => true,
        }
    }

    /// Finds or creates a bucket, and gives it the rate of `quota`.
    fn bucket(
        &mut self,
        key: (QuotaKey, QuotaEntity),
        quota: Quota,
        creator: Option<&str>,
        shape: Shape,
        now: Duration,
    ) -> Arc<Bucket> {
        self.sweep(now);
        let entry = self.buckets.entry(key).or_insert_with(|| Entry {
            bucket: Arc::new(Bucket::new(quota.rate.get(), shape, now)),
            set_for: QuotaEntity::default(),
            creator: creator.map(str::to_owned),
        });
        entry.set_for = quota.entity;
        entry.bucket.set_rate(quota.rate.get(), now);
        entry.bucket.clone()
    }

    /// Drops the buckets that are no longer needed, if that is due.
    fn sweep(&mut self, now: Duration) {
        let (swept_at, kept) = self.swept;
        if now < swept_at + SWEEP_INTERVAL
            && self.buckets.len() < 2 * kept.max(IDLE_BUCKETS_MAX / 2)
        {
            return;
        }
        let is_used = |entry: &Entry| Arc::strong_count(&entry.bucket) > 1;
        self.buckets.retain(|_, entry| is_used(entry) || entry.bucket.is_needed(now));
        let mut idle: HashMap<&str, usize> = HashMap::new();
        for entry in self.buckets.values().filter(|entry| !is_used(entry)) {
            if let Some(user) = &entry.creator {
                *idle.entry(user).or_default() += 1;
            }
        }
        let crowded = idle.into_iter().filter(|(_, count)| *count >= IDLE_BUCKETS_MAX);
        self.crowded = crowded.map(|(user, _)| user.to_owned()).collect();
        self.swept = (now, self.buckets.len());
    }
}

/// Cuts a client id that is too long to have a quota of its own. It stays too long for that.
fn shortened(client_id: &str) -> &str {
    let end = (NAME_BYTES_MAX + 1..client_id.len()).find(|at| client_id.is_char_boundary(*at));
    &client_id[..end.unwrap_or(client_id.len())]
}

#[cfg(test)]
mod tests;
