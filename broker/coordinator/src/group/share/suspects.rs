//! Finds a record that makes its whole batch fail, so that the other records are not set aside with it.
//!
//! A batch fails if it crashes its consumer, or if the consumer treats it as one unit of work and releases
//! all of it. Its records are then redelivered in ever smaller batches. A record whose batch size has reached
//! one is a *suspect*, and is delivered *alone*: its member holds no other record, from any node. A busy
//! member would never be idle for that. So a member that meets a suspect is *drained*: it gets no other
//! records while that partition has suspects.

use vltava_protocol::ids::Timestamp;

use super::run::Run;
use super::settings::ShareSettings;
use super::{Requester, ShareState};
use crate::group::ids::{MemberId, TopicIdPartition};

/// The maximum batch size for lost records, by the number of their deliveries so far.
const BATCH_SIZES_MAX: [u16; 5] = [512, 128, 32, 8, 2];
/// Released records keep their batch size for at least this many attempts, as in Kafka.
const UNLIMITED_ATTEMPTS_MIN: u16 = 2;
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
    pub(super) is_idle: bool,
    /// Whether the member may only acquire a suspect.
    pub(super) is_draining: bool,
}

impl ShareState {
    /// Returns the isolation of a member, and how many of `records_max` records it may acquire: none while it
    /// holds a suspect. Ends its draining if that has expired or no suspect is due.
    pub(super) fn isolate(&mut self, by: Requester<'_>, records_max: u64) -> (Isolation, u64) {
        let member_id = &by.holder.member_id;
        let now = by.now;
        let held = self.partitions.values().find_map(|it| it.open.held_by(member_id).next());
        let records_max =
            if held.is_some_and(|(_, run)| run.is_suspect()) { 0 } else { records_max };
        let is_idle = held.is_none() && !self.has_voided(member_id);

        let mut is_draining = false;
        if let Some(draining) = self.draining.get_mut(member_id) {
            if is_idle && records_max > 0 {
                draining.until.get_or_insert(Timestamp(now.0 + DRAIN_MS));
            }
            let partition = self.partitions.get(&draining.partition);
            is_draining = draining.until.is_none_or(|until| until > now)
                && partition.is_some_and(|it| it.open.first_suspect().is_some());
            if !is_draining {
                self.draining.remove(member_id);
            }
        }
        (Isolation { is_idle, is_draining }, records_max)
    }

    /// Reserves a member for the suspects of a partition.
    pub(super) fn start_draining(&mut self, member_id: &MemberId, partition: TopicIdPartition) {
        self.draining.insert(member_id.clone(), Draining { partition, until: None });
    }
}

impl Run {
    /// Whether the records have used so many attempts that each release shrinks their batch.
    pub(super) fn is_throttled(&self, settings: &ShareSettings) -> bool {
        self.attempts() >= settings.deliveries_max.div_ceil(2).max(UNLIMITED_ATTEMPTS_MIN)
    }

    /// Limits the next batch of lost records. A record is alone by its last attempt, so it crashes no more
    /// consumers than it has attempts.
    pub(super) fn limit_batch_after_loss(&mut self, settings: &ShareSettings) {
        let size = BATCH_SIZES_MAX.get(usize::from(self.deliveries)).copied();
        let size = size.filter(|_| self.deliveries + 1 < settings.deliveries_max);
        self.batch_size_max = Some(size.unwrap_or(1));
    }

    /// Limits the next batch of records that were among `released` ones, with Kafka's rule: once half of the
    /// attempts are used, each one halves the batch, and a record is alone in its last attempt.
    pub(super) fn limit_batch_after_release(&mut self, released: u64, settings: &ShareSettings) {
        self.batch_size_max = if !self.is_throttled(settings) {
            None
        } else if self.attempts().saturating_add(1) < settings.deliveries_max {
            // Draining members is too expensive for earlier attempts.
            Some(u16::try_from(released / 2).unwrap_or(u16::MAX).max(2))
        } else {
            Some(1)
        };
    }
}
