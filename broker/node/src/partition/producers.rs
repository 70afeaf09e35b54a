//! Charges the producer state of a partition to users, for `user.max.producers` and the limit of the node.
//!
//! The log does not name users. So a producer is charged when it first writes through this node, and again
//! after a restart or at a new leader. Lock order: the charges first, then the replica.
//!
//! Each batch of a producer needs both locks. So the work that looks up every producer, of which there may be
//! millions, releases them after each slice.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashSet};
use std::ops::Bound;
use std::sync::Arc;

use vltava_base::limits::producers::policy::{Census, Holder, IdleTimes};
use vltava_base::limits::producers::{CountedProducer, ProducerLimit};
use vltava_metadata::limits::{Charge, Exceeded, Limit, UserLimits};
use vltava_protocol::ids::{ProducerId, Timestamp};
use vltava_protocol::record::BatchHeader;
use vltava_storage::log::PartitionLog;

use super::Partition;

/// The most producers that are looked up or removed while a lock is held.
pub(super) const PRODUCERS_PER_LOCK: usize = 1024;

/// What one producer of a partition is charged to.
#[derive(Debug)]
pub(super) struct ProducerCharge {
    /// For `user.max.producers`, if the limits per user apply.
    _of_user: Option<Charge>,
    /// For the limit of the node, unless the producer is transactional.
    of_node: Option<CountedProducer>,
}

/// The user who writes a batch, and the limits on that user's producers.
pub struct ProducerOwner<'a> {
    pub user: &'a str,
    /// Whether the limits per user apply.
    pub is_limited: bool,
    pub limits: &'a Arc<UserLimits>,
    pub node_limit: &'a ProducerLimit,
}

impl Partition {
    /// Charges the producer of a batch to `owner`, unless it is charged already. Fails at a limit, but never
    /// for a producer that the log knows. `is_enforced` is only called for a new producer.
    pub fn charge_producer(
        &self,
        header: &BatchHeader,
        owner: &ProducerOwner<'_>,
        is_enforced: impl FnOnce() -> bool,
    ) -> Result<(), Exceeded> {
        let (producer, ProducerOwner { user, limits, node_limit, .. }) =
            (header.producer_id, owner);
        let mut charges = self.producer_charges.lock();
        let Entry::Vacant(entry) = charges.entry(producer) else { return Ok(()) };
        let mut of_user = owner.is_limited.then(|| limits.charge(Limit::Producers, user));
        // Rejecting a transactional batch would save nothing: the abort marker adds its producer.
        let of_node = (!header.attributes.is_transactional()).then(|| node_limit.count(user));
        let epoch = self.replica.lock().log().and_then(|log| log.producer_epoch(producer));
        if epoch.is_none() && is_enforced() {
            if let Some(charge) = &of_user {
                charge.check(1)?;
            }
            if let Some(counted) = &of_node {
                node_limit.check(counted).map_err(|exceeded| limits.reject(exceeded))?;
            }
        }
        if let Some(charge) = &mut of_user {
            charge.set(1);
        }
        entry.insert(ProducerCharge { _of_user: of_user, of_node });
        Ok(())
    }

    /// Removes expired producers, and releases their charges. Those of `tasks` do not expire.
    pub fn expire_producers(&self, now: Timestamp, tasks: &HashSet<ProducerId>) {
        self.with_log(|log| {
            log.expire_producers(now);
            log.expire_tasks(now, &|task| tasks.contains(&task));
        });
        self.release_charges();
    }

    /// Removes the producers that have been idle for the expiration of their holder, in ms.
    pub(crate) fn expire_producers_early(&self, now: Timestamp, expirations: &[(Holder, i64)]) {
        let mut of_users = BTreeMap::new();
        let mut of_topic = None;
        for (holder, expiration_ms) in expirations {
            match holder {
                Holder::User(user) => _ = of_users.insert(user, *expiration_ms),
                Holder::Topic(topic) if *topic == self.tp().topic => {
                    of_topic = Some(*expiration_ms);
                }
                Holder::Topic(_) => {}
            }
        }
        let mut due = Vec::new();
        self.visit_idle_producers(now, |producer, user, idle_ms| {
            let expiration_ms = user.map_or(of_topic, |user| of_users.get(user).copied());
            due.extend(expiration_ms.filter(|ms| idle_ms >= *ms).map(|ms| (producer, ms)));
        });
        for slice in due.chunks(PRODUCERS_PER_LOCK) {
            self.with_log(|log| log.expire_producers_early(now, slice));
        }
        if !due.is_empty() {
            self.release_charges();
        }
    }

    /// The number of producers, without requests with an idempotency key.
    pub(crate) fn producer_count(&self) -> usize {
        self.replica.lock().log().map_or(0, |log| log.producer_table().count_without_requests())
    }

    /// Adds the producers to `census`, and returns their number.
    pub(crate) fn add_producers_to(&self, census: &mut Census, now: Timestamp) -> usize {
        let mut by_user: BTreeMap<Option<Arc<str>>, IdleTimes> = BTreeMap::new();
        let count = self.visit_idle_producers(now, |_, user, idle_ms| {
            by_user.entry(user.cloned()).or_default().add(idle_ms);
        });
        census.protected += count - by_user.values().map(IdleTimes::count).sum::<usize>();
        for (user, times) in by_user {
            let topic = || Holder::Topic(self.tp().topic.clone());
            census.add(user.map_or_else(topic, Holder::User), &times);
        }
        count
    }

    /// See [`PartitionLog::save_expiry`].
    pub(crate) fn save_expiry(&self) -> bool {
        self.with_log(PartitionLog::save_expiry) == Some(true)
    }

    /// Calls `visit` for each producer that may expire early, with its user and its idle time in ms. Returns
    /// the number of all producers.
    fn visit_idle_producers(
        &self,
        now: Timestamp,
        mut visit: impl FnMut(ProducerId, Option<&Arc<str>>, i64),
    ) -> usize {
        let replica = self.replica.lock();
        let Some(table) = replica.log().map(PartitionLog::producer_table) else { return 0 };
        let count = table.count_without_requests();
        // Copying is much faster than the lookups, which need not block the replica.
        let idle_times: Vec<(ProducerId, i64)> = table.idle_times(now).collect();
        drop(replica);
        for slice in idle_times.chunks(PRODUCERS_PER_LOCK) {
            let charges = self.producer_charges.lock();
            for (producer, idle_ms) in slice {
                let counted = charges.get(producer).and_then(|charge| charge.of_node.as_ref());
                visit(*producer, counted.map(CountedProducer::user), *idle_ms);
            }
        }
        count
    }

    /// Releases the charges of the producers that the log no longer has.
    fn release_charges(&self) {
        let mut start = Bound::Unbounded;
        loop {
            let mut charges = self.producer_charges.lock();
            let rest = charges.range((start, Bound::Unbounded)).map(|(producer, _)| *producer);
            let mut slice: Vec<ProducerId> = rest.take(PRODUCERS_PER_LOCK).collect();
            let Some(last) = slice.last() else { return };
            start = Bound::Excluded(*last);
            let replica = self.replica.lock();
            let Some(log) = replica.log() else { return };
            slice.retain(|producer| log.producer_epoch(*producer).is_none());
            drop(replica);
            for producer in slice {
                charges.remove(&producer);
            }
        }
    }
}
