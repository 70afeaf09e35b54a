//! Finds a record that crashes its consumers, without counting the crashes against other records.
//!
//! Lost records are redelivered in ever smaller batches. A record whose batch size has reached one is a
//! *suspect*, and is delivered *alone*: its member holds no other record, from any node. A busy member would
//! never be idle for that. So a member that meets a suspect is *drained*: it gets no other records while that
//! partition has suspects.

use vltava_protocol::ids::Timestamp;

use super::partition::{Run, RunState};
use super::settings::ShareSettings;
use super::{Requester, ShareState};
use crate::group::ids::{MemberId, TopicIdPartition};

/// The maximum batch size for lost records, by the number of their deliveries so far.
const BATCH_SIZES_MAX: [u64; 5] = [512, 128, 32, 8, 2];
/// How long an idle member that requests records is reserved for a suspect. The limit is needed because the
/// member may be unable to reach the leader of the suspect's partition.
const DRAIN_MS: i64 = 1_000;

/// The reservation of a member for the suspects of a partition.
#[derive(Clone, Debug)]
pub(super) struct Draining {
    partition: TopicIdPartition,
    /// `None` until the member is idle, however long its current work takes.
    until: Option<Timestamp>,
}

/// What decides whether a member may acquire suspects, or other records, in one request.
#[derive(Clone, Copy)]
pub(super) struct Isolation {
    /// Whether the member holds no record from an earlier request, of any partition.
    is_idle: bool,
    /// Whether the member may only acquire a suspect.
    pub(super) is_draining: bool,
}

impl ShareState {
    /// Returns the isolation of a member, and how many of `records_max` records it may acquire: none while it
    /// holds a suspect. Ends its draining if that has expired or no suspect is due.
    pub(super) fn isolate(&mut self, by: Requester<'_>, records_max: u64) -> (Isolation, u64) {
        let (member_id, now) = (&by.holder.member_id, by.now);
        let held = self.runs().find(|run| run.is_held_by(member_id));
        let records_max = if held.is_some_and(Run::is_held_alone) { 0 } else { records_max };
        let is_idle = held.is_none() && !self.has_voided(member_id);

        let mut is_draining = false;
        if let Some(draining) = self.draining.get_mut(member_id) {
            if is_idle && records_max > 0 {
                draining.until.get_or_insert(Timestamp(now.0 + DRAIN_MS));
            }
            let partition = self.partitions.get(&draining.partition);
            let mut runs = partition.into_iter().flat_map(|partition| partition.open.values());
            is_draining = draining.until.is_none_or(|until| until > now)
                && runs.any(|run| run.is_due(now) && run.batch_size_max(by.settings) == 1);
            if !is_draining {
                self.draining.remove(member_id);
            }
        }
        (Isolation { is_idle, is_draining }, records_max)
    }

    /// Reserves a member for the suspects of a partition, from its next request on.
    pub(super) fn start_draining(&mut self, member_id: &MemberId, partition: TopicIdPartition) {
        self.draining.insert(member_id.clone(), Draining { partition, until: None });
    }
}

impl Isolation {
    /// Whether a member that has acquired `count` records in this request may add records with this limit.
    pub(super) fn admits(self, batch_size_max: u64, count: u64) -> bool {
        let is_suspect = batch_size_max == 1;
        count < batch_size_max && if is_suspect { self.is_idle } else { !self.is_draining }
    }
}

impl Run {
    /// The maximum size of a batch that contains these records. A record is alone by its last attempt, so it
    /// crashes no more consumers than it has attempts.
    pub(super) fn batch_size_max(&self, settings: &ShareSettings) -> u64 {
        match self.state {
            RunState::Ready { is_lost: true, .. } => {
                let size = BATCH_SIZES_MAX.get(usize::from(self.deliveries)).copied();
                size.filter(|_| self.deliveries + 1 < settings.deliveries_max).unwrap_or(1)
            }
            _ => u64::MAX,
        }
    }
}
