//! How far groups are behind in time: the age of the oldest record that each has not read.
//!
//! Finding it reads the log of each partition that is behind. So each sample measures a bounded number of
//! partitions, and begins with the groups that were measured longest ago.

use std::collections::HashMap;

use vltava_access::Node;
use vltava_coordinator::group::ids::GroupId;

use super::progress::{GroupProgress, PartitionProgress, measure};

/// Partitions measured in one sample. The last group may exceed it.
const PARTITIONS_MAX: usize = 2_000;

/// The latest measured time lag of each group.
#[derive(Default)]
pub(super) struct TimeLags(HashMap<GroupId, TimeLag>);

struct TimeLag {
    ms: i64,
    measured_at_ms: i64,
}

impl TimeLags {
    /// Measures some of the groups. Reads files.
    pub(super) fn update(&mut self, node: &Node, groups: &mut [GroupProgress], now_ms: i64) {
        groups.sort_unstable_by_key(|group| {
            self.0.get(&group.id).map_or(i64::MIN, |it| it.measured_at_ms)
        });
        let is_behind = |it: &&mut PartitionProgress| it.lag.is_some_and(|lag| lag.records > 0);
        let (mut partitions, mut measured) = (Vec::new(), 0);
        for group in &mut *groups {
            if partitions.len() >= PARTITIONS_MAX {
                break;
            }
            partitions.extend(group.partitions.iter_mut().filter(is_behind).take(PARTITIONS_MAX));
            measured += 1;
        }
        measure(node, partitions, true);
        let mut earlier = std::mem::take(&mut self.0);
        for (at, group) in groups.iter().enumerate() {
            let lag = if at < measured {
                Some(TimeLag { ms: group.lag_ms().unwrap_or(0), measured_at_ms: now_ms })
            } else {
                earlier.remove(&group.id)
            };
            self.0.extend(lag.map(|lag| (group.id.clone(), lag)));
        }
    }

    /// The last one measured; 0 before the first.
    pub(super) fn ms(&self, group: &GroupId) -> i64 {
        self.0.get(group).map_or(0, |lag| lag.ms)
    }
}
