//! Automatic cleanup: expired offsets, groups that have no offsets left, and the offsets of deleted topics.
//!
//! The retention period starts when a group becomes empty. In a stable group of consumers, it starts at the
//! commit of the offset, but only for topics that no member reads. For clients outside any group, it also
//! starts at the commit. An OffsetCommit of an old version may set an expiration time instead
//! (`ClassicGroup.offsetExpirationCondition`, `OffsetExpirationConditionImpl`, KIP-211).
//!
//! Only a classic group stores when it became empty. In other groups, a new coordinator counts from the
//! commit, as Kafka always does.
//!
//! A period that had ended before this coordinator took over may have its start from a wrong clock, or this
//! coordinator's clock may be wrong. Nothing is deleted then: the record that holds the start, that of the
//! empty group or that of the offset, is stored again with the current time.

use std::collections::BTreeMap;
use std::ops::Bound;

use vltava_protocol::ids::{Timestamp, TopicId, TopicName};

use super::classic::state::State;
use super::ids::GroupId;
use super::records::{CommittedOffset, GroupRecord, OffsetKey, PendingKey};
use super::timers::Timer;
use super::{Effect, Group, GroupShard};

/// The approximate number of offsets checked at a time, which limits how long the shard's lock is held.
const LOOK_AT: usize = 10_000;

/// When the retention period of a group's offsets starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Since {
    /// When the group became empty.
    Emptied(Timestamp),
    /// When the offset was committed.
    Committed,
    /// Offsets do not expire, since members or a pipeline may still need them.
    Never,
}

impl Since {
    fn of(group: &Group) -> Self {
        // What the members of a modern group read is always known.
        let Group::Classic(group) = group else { return Self::Committed };
        match group.state() {
            _ if group.protocol_type.is_none() => Self::Committed,
            State::Empty if group.state_since() == Timestamp::NONE => Self::Committed,
            State::Empty => Self::Emptied(group.state_since()),
            State::Stable if group.is_of_consumers() && group.knows_topics() => Self::Committed,
            _ => Self::Never,
        }
    }

    fn is_over(self, offset: &CommittedOffset, now: Timestamp, retention_ms: i64) -> bool {
        let since = match self {
            Self::Never => return false,
            _ if offset.expire_timestamp != Timestamp::NONE => {
                return now >= offset.expire_timestamp;
            }
            Self::Emptied(since) => since,
            Self::Committed => offset.commit_timestamp,
        };
        now.0.saturating_sub(since.0) >= retention_ms
    }
}

/// The same offset, with a retention period that starts now.
fn renewed(offset: &CommittedOffset, now: Timestamp) -> CommittedOffset {
    let mut renewed = CommittedOffset { commit_timestamp: now, ..offset.clone() };
    if offset.expire_timestamp != Timestamp::NONE {
        let retention_ms = offset.expire_timestamp.0.saturating_sub(offset.commit_timestamp.0);
        renewed.expire_timestamp = Timestamp(now.0.saturating_add(retention_ms.max(0)));
    }
    renewed
}

impl GroupShard {
    /// Schedules the next check for expired offsets.
    pub(crate) fn schedule_expiry(&mut self, now: Timestamp) {
        let interval = self.config.offsets_retention_check_interval_ms.max(1);
        self.timers.set(Timer::Expiry, Timestamp(now.0.saturating_add(interval)));
    }

    /// Checks the next groups for expired offsets.
    pub(crate) fn expire_offsets(&mut self, now: Timestamp, out: &mut Vec<Effect>) {
        let from = match self.expiry_cursor.take() {
            Some(last) => Bound::Excluded(last),
            None => Bound::Unbounded,
        };
        let mut records = Vec::new();
        let mut gone = Vec::new();
        let mut overdue = Vec::new();
        let mut looked = 0;
        let groups = self.groups.range::<GroupId, _>((from, Bound::Unbounded));
        for (group_id, group) in groups {
            if self.store.pending_of(group_id).next().is_some() {
                continue; // A transaction may still commit offsets of the group.
            }
            let before = records.len();
            let is_overdue = self.is_overdue(group);
            let since = if self.is_protected(group_id) {
                Since::Never
            } else if is_overdue || self.has_recently_emptied(group, now) {
                Since::Emptied(now)
            } else {
                Since::of(group)
            };
            let offsets = self.expired(group, since, now, &mut records);
            let is_tombstone = |it: &&GroupRecord| matches!(it, GroupRecord::Offset(_, None));
            let expired = records[before..].iter().filter(is_tombstone).count();
            looked += 1 + offsets;
            self.counters.offsets_expired += expired as u64;
            if group.is_idle() && group.expires() && offsets == expired {
                tracing::info!(group = %group_id, offsets, "the group has expired");
                records.extend(self.store.needed(group.tombstones()));
                gone.push(group_id.clone());
            } else if is_overdue {
                overdue.push(group_id.clone());
            }
            if looked >= LOOK_AT {
                self.expiry_cursor = Some(group_id.clone());
                break;
            }
        }
        for group_id in overdue {
            if let Some(Group::Classic(group)) = self.groups.get_mut(&group_id) {
                group.restart_retention(now);
                records.push(GroupRecord::Group(group_id, Some(group.store_assigned())));
            }
        }
        self.store.append_in_batches(records, out);
        for group_id in gone {
            self.forget_group(&group_id);
        }
        match self.expiry_cursor {
            Some(_) => self.timers.set(Timer::Expiry, now),
            None => self.schedule_expiry(now),
        }
    }

    /// Whether a group had been empty for the whole retention period when this coordinator took over.
    fn is_overdue(&self, group: &Group) -> bool {
        let Since::Emptied(since) = Since::of(group) else { return false };
        self.elected_at.0.saturating_sub(since.0) >= self.config.offsets_retention_ms
    }

    /// Whether this coordinator has seen the last member of a roster leave within the retention period.
    /// Clients do not repeat the commit of a quiet partition, so a restart would otherwise lose its offset.
    fn has_recently_emptied(&self, group: &Group, now: Timestamp) -> bool {
        let since = group.state_since();
        !matches!(group, Group::Classic(_))
            && group.is_idle()
            && since > self.elected_at
            && now.0.saturating_sub(since.0) < self.config.offsets_retention_ms
    }

    /// Adds the records that delete or renew the expired offsets of a group. Returns how many offsets the
    /// group has.
    fn expired(
        &self,
        group: &Group,
        since: Since,
        now: Timestamp,
        records: &mut Vec<GroupRecord>,
    ) -> usize {
        let retention_ms = self.config.offsets_retention_ms;
        let mut count = 0;
        for (key, offset) in self.store.offsets_of(group.id()) {
            count += 1;
            if since.is_over(offset, now, retention_ms) && !group.reads(&key.tp.topic) {
                let was_over = since.is_over(offset, self.elected_at, retention_ms);
                let value = was_over.then(|| renewed(offset, now));
                records.push(GroupRecord::Offset(key.clone(), value));
            }
        }
        count
    }

    /// Removes the offsets of deleted topics (`OffsetMetadataManager.onPartitionsDeleted`), so that a new
    /// topic of the same name starts without any. Groups remain, even without offsets.
    pub(crate) fn delete_offsets_of(
        &mut self,
        topics: &BTreeMap<TopicName, TopicId>,
        out: &mut Vec<Effect>,
    ) {
        let first = OffsetKey::first_of(&GroupId::default());
        let offsets = self.store.offsets.range(&first);
        let keys = offsets.map(|(key, _)| key).filter(|key| topics.contains_key(&key.tp.topic));
        let mut records: Vec<_> = keys.map(|key| GroupRecord::Offset(key.clone(), None)).collect();
        self.counters.offset_deletions += records.len() as u64;
        let pending = self.store.pending.range(&PendingKey::first());
        let keys = pending.map(|(key, _)| key).filter(|key| topics.contains_key(&key.tp.topic));
        records.extend(keys.map(|key| GroupRecord::Pending(key.clone(), None)));
        self.store.append_in_batches(records, out);
    }
}
