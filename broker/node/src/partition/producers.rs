//! Charges the producer state of a partition to users, for `user.max.producers`.
//!
//! The log does not name users. So a producer is charged when it first writes through this node, and again
//! after a restart or at a new leader. Lock order: the charges first, then the replica.

use std::collections::HashSet;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use vltava_metadata::limits::{Exceeded, Limit, UserLimits};
use vltava_protocol::ids::{ProducerId, Timestamp};

use super::Partition;

impl Partition {
    /// Charges a producer to `user`, unless it is charged already. Fails at the user's limit, but never for a
    /// producer that the log knows. `is_enforced` is only called for a new producer.
    pub(crate) fn charge_producer(
        &self,
        producer: ProducerId,
        limits: &Arc<UserLimits>,
        user: &str,
        is_enforced: impl FnOnce() -> bool,
    ) -> Result<(), Exceeded> {
        let mut charges = self.producer_charges.lock();
        let Entry::Vacant(entry) = charges.entry(producer) else { return Ok(()) };
        let mut charge = limits.charge(Limit::Producers, user);
        let epoch = self.replica.lock().log().and_then(|log| log.producer_epoch(producer));
        if epoch.is_none() && is_enforced() {
            charge.check(1)?;
        }
        charge.set(1);
        entry.insert(charge);
        Ok(())
    }

    /// Removes expired producers, and releases their charges. Those of `tasks` do not expire.
    pub fn expire_producers(&self, now: Timestamp, tasks: &HashSet<ProducerId>) {
        let mut charges = self.producer_charges.lock();
        self.replica.lock().with_log(|log| {
            log.expire_producers(now);
            log.expire_tasks(now, &|task| tasks.contains(&task));
            charges.retain(|producer, _| log.producer_epoch(*producer).is_some());
        });
        charges.shrink_to_fit();
    }
}
