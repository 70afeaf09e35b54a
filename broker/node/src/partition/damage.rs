//! Damaged records that a read has found in an open log.
//!
//! If all other replicas are available, this one is taken out of service, and they fill a new one in its
//! place. Otherwise it may have the last copy of the other records: it stays in service, and the damage is
//! reported.

use vltava_protocol::ids::{Offset, TopicId};

use super::Partition;

/// Damage in a replica that stays in service.
#[derive(Debug)]
pub(super) struct Damage {
    description: String,
    /// The end of the log when it was found. A damaged batch cannot be trusted to name its own offsets.
    before: Offset,
}

impl Partition {
    /// Handles damage that a read has found. The caller must not hold the lock of the replica.
    pub fn on_damaged_records(&self, description: &str) {
        let replicas = self.replica_count();
        let are_all_available = if self.topic_id() == TopicId::ZERO {
            self.nodes().into_iter().all(|it| self.peers.is_alive(it))
        } else {
            let leader = self.peers.leaders.get(self.topic_id(), self.tp().partition);
            leader.is_some_and(|leader| leader.in_sync.len() == replicas)
        };
        if replicas > 1 && are_all_available {
            self.on_damage(description);
        } else if self.damaged_records().is_none() {
            tracing::error!(partition = %self.tp(), damage = description, "found damaged records on disk");
            let damage =
                Damage { description: description.to_owned(), before: self.view().log_end_offset };
            *self.damage.lock() = Some(Box::new(damage));
        }
    }

    /// The first damage that was found since the node started, unless the log now starts after it.
    pub fn damaged_records(&self) -> Option<String> {
        let damage = self.damage.lock();
        let damage = damage.as_ref().filter(|it| self.view().log_start_offset < it.before)?;
        Some(damage.description.clone())
    }
}
