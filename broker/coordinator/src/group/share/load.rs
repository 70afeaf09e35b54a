//! Builds the partitions of a group from its records: all of them after a failover, and some blocks after
//! the log has rejected an append.
//!
//! A million waiting records take some tenths of a second. So they are loaded in steps, between which the
//! coordinator serves its other groups.

use std::collections::{BTreeMap, BTreeSet};

use super::ShareState;
use super::partition::SharePartition;
use super::records::{ShareKey, SharePart, ShareValue};
use crate::group::ids::TopicIdPartition;

impl ShareState {
    /// The next record to load, unless all are loaded.
    pub(in crate::group) fn unloaded(&self) -> Option<ShareKey> {
        self.unloaded
    }

    /// Applies records of about `bytes_max`. They must begin with the next one to load.
    pub(in crate::group) fn load<'a>(
        &mut self,
        records: impl Iterator<Item = (&'a ShareKey, &'a ShareValue)>,
        bytes_max: usize,
    ) {
        let mut bytes = 0;
        for (key, value) in records {
            if bytes >= bytes_max {
                self.unloaded = Some(*key);
                return;
            }
            bytes += value.bytes();
            self.partitions.entry(key.partition).or_default().load(key.part, value, |_| true);
        }
        self.unloaded = None;
        self.drop_incomplete_changes();
    }

    /// Undoes the changes in the records that the log has rejected. `records` are all that remain.
    pub(in crate::group) fn roll_back<'a>(
        &mut self,
        rejected: impl Iterator<Item = &'a ShareKey>,
        records: impl Iterator<Item = (&'a ShareKey, &'a ShareValue)>,
    ) {
        let mut parts: BTreeMap<TopicIdPartition, BTreeSet<SharePart>> = BTreeMap::new();
        for key in rejected {
            parts.entry(key.partition).or_default().insert(key.part);
        }
        // `None` for a partition that was deleted, and needs all its blocks.
        let unload = |(id, parts): (TopicIdPartition, BTreeSet<SharePart>)| {
            (id, self.partitions.get_mut(&id).map(|partition| partition.unload(&parts)))
        };
        let unloaded: BTreeMap<_, _> = parts.into_iter().map(unload).collect();
        for (key, value) in records {
            let Some(blocks) = unloaded.get(&key.partition) else { continue };
            let is_wanted = |block| blocks.as_ref().is_none_or(|it| it.contains(&block));
            self.partitions.entry(key.partition).or_default().load(key.part, value, is_wanted);
        }
        self.partitions.retain(|id, it| it.is_written() || !unloaded.contains_key(id));
        self.drop_incomplete_changes();
    }

    /// Takes the partitions and sessions from the state before the group was loaded again.
    pub(in crate::group) fn keep_deliveries_of(&mut self, before: Self) {
        let topics = std::mem::take(&mut self.topics);
        let settings = self.settings.clone();
        *self = Self { topics, settings, ..before };
    }

    /// The log may have only the first batches of the last request.
    fn drop_incomplete_changes(&mut self) {
        self.partitions.values_mut().for_each(SharePartition::drop_after_end);
    }
}
