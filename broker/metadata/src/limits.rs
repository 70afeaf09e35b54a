//! What each user holds on this node, and the rejections of what would exceed a [`Limit`].
//!
//! Whatever a user holds, such as a connection or a group, owns a [`Charge`], which is released when it is
//! dropped. So no path can forget to release it, and nothing here is persistent: a coordinator that takes
//! over makes new charges from its records.
//!
//! Only growth is rejected. A user can be above a limit after it was lowered, or after a failover, and keeps
//! what it has.
//!
//! While the node is short of memory, most limits are lower. That differs between nodes and over time, so
//! only new requests may be checked, and never records that are replayed.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};
use vltava_protocol::ids::Timestamp;

use crate::config::maxima::producers_without_early_expiry;
pub use crate::config::maxima::{
    FULL_MEMORY_BYTES, Limit, Maxima, OVERRIDES, PRODUCER_MEMORY_BYTES, USER_PREFIX, scaled,
    with_producer_margin,
};
use crate::live_config::LiveConfig;

/// The time between two log lines about the same user and limit.
const LOG_INTERVAL_MS: i64 = 60_000;
/// How long rejections are reported after the last one.
const RECENT_MS: i64 = 120_000;
/// The most pairs of a user and a limit whose rejections are remembered and logged. All are counted.
const REJECTED_MAX: usize = 1_000;
/// While the node is short of memory, a user may have this part of a limit.
const SHORTAGE_DIVISOR: usize = 16;
/// A user may also exceed its usage at the start of the shortage by this part of the limit, so that the
/// clients of a larger user can reconnect and rebalance.
const MARGIN_DIVISOR: usize = 64;
/// The limits that a shortage lowers. The partitions of transactions and share sessions are left out, because
/// running clients add them all the time.
const LOWERED: [Limit; 11] = [
    Limit::ConfigBytes,
    Limit::Connections,
    Limit::GroupBytes,
    Limit::Groups,
    Limit::Partitions,
    Limit::PipelineBytes,
    Limit::Pipelines,
    Limit::Producers,
    Limit::SchemaBytes,
    Limit::ShareSessions,
    Limit::TransactionalIds,
];

type Key = (Limit, Arc<str>);

/// The limits of a node, and the usage of each user.
#[derive(Debug)]
pub struct UserLimits {
    maxima: RwLock<Maxima>,
    memory_bytes: AtomicUsize,
    is_short: AtomicBool,
    /// The usage at the start of the last shortage. It outlives the charges.
    used_before: RwLock<BTreeMap<Key, usize>>,
    usages: Mutex<BTreeMap<Key, Weak<UserUsage>>>,
    rejections: Mutex<Rejections>,
    clock: SteadyClock,
}

/// The steady time of the node. It only dates the reports of rejections, and affects no decision.
struct SteadyClock(Box<dyn Fn() -> Timestamp + Send + Sync>);

/// The sum of the charges of one user for one limit. It exists as long as any of them does.
struct UserUsage {
    limits: Arc<UserLimits>,
    key: Key,
    used: AtomicUsize,
}

/// A part of a user's usage.
pub struct Charge {
    usage: Arc<UserUsage>,
    amount: usize,
}

/// Why a request is rejected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Exceeded {
    pub limit: Limit,
    pub user: String,
    /// The usage with the request.
    pub wanted: usize,
    pub max: usize,
    /// Whether `max` is lower than usual, because the node is short of memory.
    pub is_lowered: bool,
}

/// How much of a limit a user has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Usage {
    pub limit: Limit,
    pub user: Arc<str>,
    pub used: usize,
}

#[derive(Debug, Default)]
struct Rejections {
    totals: BTreeMap<Limit, u64>,
    recent: BTreeMap<(Limit, String), RecentRejection>,
}

#[derive(Debug)]
struct RecentRejection {
    last: Exceeded,
    times: u64,
    at: Timestamp,
    logged_at: Option<Timestamp>,
}

impl fmt::Display for Exceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { limit, user, wanted, max, is_lowered } = self;
        let unit = limit.unit();
        let setting = limit.setting();
        if setting.starts_with(USER_PREFIX) || *limit == Limit::FetchSessions {
            write!(f, "user {user} would have {wanted} {unit}, and ")?;
        } else {
            write!(f, "user {user} would make it {wanted} {unit}, and ")?;
        }
        match limit {
            // The setting does not raise the node's own limit on producers.
            Limit::Producers if *is_lowered => {
                let advice = "reuse producers, or raise memory.bytes";
                return write!(f, "the node's memory leaves {max} for it; {advice}");
            }
            Limit::FetchSessions => write!(f, "its portion of {setting}={max} is used up"),
            Limit::ListenerConnections => {
                write!(f, "{setting} and `ulimit -Hn` leave {max} for it")
            }
            Limit::AuditRate | Limit::AuditBacklog => {
                write!(f, "{setting} allows {max}, so its changes are delayed")
            }
            Limit::RequestBacklog => write!(f, "{setting} delays its requests above {max}"),
            _ => write!(f, "{setting} allows {max}"),
        }?;
        if *is_lowered {
            f.write_str(" while the node is short of memory (memory.bytes)")?;
        }
        Ok(())
    }
}

impl std::error::Error for Exceeded {}

impl Default for UserLimits {
    /// Counts, but rejects nothing.
    fn default() -> Self {
        Self::new(Maxima::unlimited())
    }
}

impl UserLimits {
    /// Fixed limits, whose time stands still.
    pub fn new(maxima: Maxima) -> Self {
        Self {
            maxima: RwLock::new(maxima),
            memory_bytes: AtomicUsize::new(usize::MAX),
            is_short: AtomicBool::new(false),
            used_before: RwLock::default(),
            usages: Mutex::default(),
            rejections: Mutex::default(),
            clock: SteadyClock(Box::new(|| Timestamp(0))),
        }
    }

    /// Limits that change with the configuration. `memory_bytes` is the effective value of `memory.bytes`.
    /// `steady` returns the steady time of the node.
    pub fn following(
        config: &LiveConfig,
        memory_bytes: usize,
        steady: impl Fn() -> Timestamp + Send + Sync + 'static,
    ) -> Arc<Self> {
        let limits = Arc::new(Self { clock: SteadyClock(Box::new(steady)), ..Self::default() });
        let changed = Arc::clone(&limits);
        let is_scaled = Arc::clone(&config.has_scaled_limits);
        let has_early_expiry = Arc::clone(&config.has_early_expiry);
        config.subscribe(move |config| {
            let least = if is_scaled.load(Ordering::Relaxed) { 0 } else { FULL_MEMORY_BYTES };
            let memory_bytes = memory_bytes.max(least);
            changed.memory_bytes.store(memory_bytes, Ordering::Relaxed);
            let maxima = Maxima::of(config, memory_bytes);
            let mut maxima = maxima.expect("it was checked with the other keys");
            if config.user_max_producers.is_none() && !has_early_expiry.load(Ordering::Relaxed) {
                maxima =
                    maxima.with(Limit::Producers, producers_without_early_expiry(memory_bytes));
            }
            changed.configure(maxima);
        });
        limits
    }

    /// The memory from which default limits are derived. In a cluster that release 1.0 has founded, every
    /// node counts as large, so that an upgrade rejects nothing that worked before.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes.load(Ordering::Relaxed)
    }

    pub fn configure(&self, maxima: Maxima) {
        *self.maxima.write() = maxima;
    }

    /// Whether the node is short of memory.
    pub fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Acquire)
    }

    /// Begins a shortage of memory. `usage` is what the users have now.
    pub fn begin_shortage(&self, usage: Vec<Usage>) {
        *self.used_before.write() =
            usage.into_iter().map(|it| ((it.limit, it.user), it.used)).collect();
        self.is_short.store(true, Ordering::Release);
    }

    /// Restores the usual limits.
    pub fn end_shortage(&self) {
        self.is_short.store(false, Ordering::Release);
    }

    /// The value of a limit for a user, regardless of a shortage.
    pub fn max(&self, limit: Limit, user: &str) -> usize {
        self.maxima.read().get(limit, user)
    }

    /// The value of a limit for a user, which a shortage may have lowered.
    fn current_max(&self, limit: Limit, user: &str) -> usize {
        let max = self.max(limit, user);
        if !self.is_short() || !LOWERED.contains(&limit) {
            return max;
        }
        let key: Key = (limit, Arc::from(user));
        let before = self.used_before.read().get(&key).copied().unwrap_or(0);
        before.saturating_add(max / MARGIN_DIVISOR).clamp(max.div_ceil(SHORTAGE_DIVISOR), max)
    }

    /// Checks a usage that the caller has counted itself. A rejection is [noted](Self::reject).
    pub fn check(&self, limit: Limit, user: &str, wanted: usize) -> Result<(), Exceeded> {
        let current = self.current_max(limit, user);
        if wanted <= current {
            return Ok(());
        }
        let usual = self.max(limit, user);
        let is_lowered = wanted <= usual;
        let max = if is_lowered { current } else { usual };
        Err(self.reject(Exceeded { limit, user: user.to_owned(), wanted, max, is_lowered }))
    }

    /// A new charge of 0.
    pub fn charge(self: &Arc<Self>, limit: Limit, user: &str) -> Charge {
        let key = (limit, Arc::from(user));
        let mut usages = self.usages.lock();
        let usage = usages.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let limits = Arc::clone(self);
            let used = AtomicUsize::new(0);
            let usage = Arc::new(UserUsage { limits, key: key.clone(), used });
            usages.insert(key, Arc::downgrade(&usage));
            usage
        });
        Charge { usage, amount: 0 }
    }

    /// Counts a rejection and remembers it for the findings. Logs one a minute for each user and limit.
    pub fn reject(&self, exceeded: Exceeded) -> Exceeded {
        let now = self.clock.0();
        let key = (exceeded.limit, exceeded.user.clone());
        let mut rejections = self.rejections.lock();
        *rejections.totals.entry(exceeded.limit).or_default() += 1;
        if rejections.recent.get(&key).is_none_or(|known| now.0 - known.at.0 >= RECENT_MS) {
            rejections.recent.retain(|_, rejected| now.0 - rejected.at.0 < RECENT_MS);
            if rejections.recent.len() >= REJECTED_MAX {
                return exceeded;
            }
        }
        let new = || RecentRejection { last: exceeded.clone(), times: 0, at: now, logged_at: None };
        let rejected = rejections.recent.entry(key).or_insert_with(new);
        rejected.last.wanted = exceeded.wanted;
        rejected.last.max = exceeded.max;
        rejected.last.is_lowered = exceeded.is_lowered;
        rejected.times += 1;
        rejected.at = now;
        if rejected.logged_at.is_none_or(|logged_at| now.0 - logged_at.0 >= LOG_INTERVAL_MS) {
            rejected.logged_at = Some(now);
            // Not a warning: the log limits those by call site, so one user could hide the others.
            tracing::info!(times = rejected.times, reason = %exceeded, "limit reached");
        }
        exceeded
    }

    /// The usage of all users that have charges, by limit and user.
    pub fn usage(&self) -> Vec<Usage> {
        // A `UserUsage` takes the lock when it is dropped.
        let usages: Vec<_> = self.usages.lock().values().filter_map(Weak::upgrade).collect();
        let usage = usages.iter().map(|usage| Usage {
            limit: usage.key.0,
            user: usage.key.1.clone(),
            used: usage.used.load(Ordering::Relaxed),
        });
        usage.filter(|usage| usage.used > 0).collect()
    }

    /// The last rejection of each user and limit within two minutes, and how many there were in a row.
    pub fn recent_rejections(&self) -> Vec<(Exceeded, u64)> {
        let now = self.clock.0();
        let rejections = self.rejections.lock();
        let recent =
            rejections.recent.values().filter(|rejected| now.0 - rejected.at.0 < RECENT_MS);
        recent.map(|rejected| (rejected.last.clone(), rejected.times)).collect()
    }

    /// The number of rejections since the start.
    pub fn rejection_count(&self, limit: Limit) -> u64 {
        self.rejections.lock().totals.get(&limit).copied().unwrap_or(0)
    }
}

impl Charge {
    /// How much more the user may have.
    pub fn room(&self) -> usize {
        let UserUsage { limits, key: (limit, user), used } = &*self.usage;
        limits.current_max(*limit, user).saturating_sub(used.load(Ordering::Relaxed))
    }

    pub fn user(&self) -> &str {
        &self.usage.key.1
    }

    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Checks that the user may have `more`, without charging it. Requests on other threads can pass the
    /// check at the same time, so the usage may exceed the limit by one request per thread.
    pub fn check(&self, more: usize) -> Result<(), Exceeded> {
        if more == 0 {
            return Ok(());
        }
        let UserUsage { limits, key: (limit, user), used } = &*self.usage;
        limits.check(*limit, user, used.load(Ordering::Relaxed).saturating_add(more))
    }

    /// Like [`Self::check`], but allows twice the limit, even during a shortage.
    pub fn check_doubled(&self, more: usize) -> Result<(), Exceeded> {
        let UserUsage { limits, key: (limit, user), used } = &*self.usage;
        let wanted = used.load(Ordering::Relaxed).saturating_add(more);
        if wanted.div_ceil(2) <= limits.max(*limit, user) { Ok(()) } else { self.check(more) }
    }

    /// Changes the amount, whatever the limit is.
    pub fn set(&mut self, amount: usize) {
        if amount != self.amount {
            // Wraps around for a smaller amount.
            self.usage.used.fetch_add(amount.wrapping_sub(self.amount), Ordering::Relaxed);
            self.amount = amount;
        }
    }

    /// Changes the amount, unless it grows beyond the limit.
    pub fn try_set(&mut self, amount: usize) -> Result<(), Exceeded> {
        self.check(amount.saturating_sub(self.amount))?;
        self.set(amount);
        Ok(())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Drop for UserUsage {
    fn drop(&mut self) {
        let mut usages = self.limits.usages.lock();
        // A new entry may have replaced this one already.
        if usages.get(&self.key).is_some_and(|usage| usage.strong_count() == 0) {
            usages.remove(&self.key);
        }
    }
}

impl fmt::Debug for SteadyClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SteadyClock")
    }
}

impl fmt::Debug for Charge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Charge").field(&self.usage.key).field(&self.amount).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charges_of_a_user_add_up_and_are_released_when_dropped() {
        let limits = Arc::new(UserLimits::new(Maxima::unlimited().with(Limit::Groups, 5)));
        let charge = |user| limits.charge(Limit::Groups, user);
        let (mut first, mut second, mut other) = (charge("a"), charge("a"), charge("b"));
        first.try_set(3).unwrap();
        other.try_set(5).unwrap();
        let rejected = second.try_set(3).unwrap_err();
        let text = "user a would have 6 groups, and user.max.groups allows 5";
        assert_eq!(rejected.to_string(), text);
        assert_eq!(limits.recent_rejections(), [(rejected, 1)]);
        second.try_set(2).unwrap();

        limits.configure(Maxima::unlimited().with(Limit::Groups, 1));
        first.try_set(2).expect("only growth is rejected");
        drop((first, other));
        assert_eq!(limits.usage(), [Usage { limit: Limit::Groups, user: "a".into(), used: 2 }]);
        drop(second);
        assert!(limits.usages.lock().is_empty());
    }

    #[test]
    fn rejection_of_a_producer_names_the_setting_that_helps() {
        for (is_lowered, end) in [
            (false, "user.max.producers allows 2"),
            (true, "the node's memory leaves 2 for it; reuse producers, or raise memory.bytes"),
        ] {
            let user = "a".to_owned();
            let text = Exceeded { limit: Limit::Producers, user, wanted: 3, max: 2, is_lowered }
                .to_string();
            assert_eq!(text, format!("user a would have 3 producers in partitions, and {end}"));
        }
    }

    #[test]
    fn rejection_is_reported_for_two_minutes_of_the_given_clock() {
        let mut limits = UserLimits::new(Maxima::unlimited().with(Limit::Groups, 0));
        limits.check(Limit::Groups, "a", 1).unwrap_err();
        for (now_ms, reported) in [(RECENT_MS - 1, 1), (RECENT_MS, 0)] {
            limits.clock = SteadyClock(Box::new(move || Timestamp(now_ms)));
            assert_eq!(limits.recent_rejections().len(), reported);
        }
    }

    #[test]
    fn rejections_of_many_users_are_all_counted_but_not_all_kept() {
        let limits = UserLimits::new(Maxima::unlimited().with(Limit::Groups, 0));
        for user in 0..2 * REJECTED_MAX {
            limits.check(Limit::Groups, &user.to_string(), 1).unwrap_err();
        }
        assert_eq!(limits.recent_rejections().len(), REJECTED_MAX);
        assert_eq!(limits.rejection_count(Limit::Groups), 2 * REJECTED_MAX as u64);
    }

    #[test]
    fn shortage_stops_the_growth_of_large_users_only() {
        let maxima = Maxima::unlimited().with(Limit::Groups, 640).with(Limit::NameBytes, 640);
        let limits = Arc::new(UserLimits::new(maxima));
        let [mut large, mut small] = ["a", "b"].map(|user| limits.charge(Limit::Groups, user));
        large.try_set(300).unwrap();
        limits.begin_shortage(limits.usage());
        drop(large);
        let mut large = limits.charge(Limit::Groups, "a");
        assert_eq!(large.room(), 310);
        large.try_set(310).expect("it may replace what it had");
        let text = large.try_set(311).unwrap_err().to_string();
        assert!(text.ends_with("allows 310 while the node is short of memory (memory.bytes)"));
        small.try_set(40).unwrap();
        assert!(small.try_set(41).unwrap_err().is_lowered);
        assert!(!small.try_set(641).unwrap_err().is_lowered);
        limits.check(Limit::NameBytes, "a", 640).unwrap();
        limits.end_shortage();
        large.try_set(640).unwrap();
    }
}
