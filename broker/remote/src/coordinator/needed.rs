//! The remote segments that restore points refer to, including the points that no listing has yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vltava_protocol::ids::Offset;

use crate::names::PointId;
use crate::pack::{PartitionKey, Position};

/// The lowest log start and the highest end offset of each partition in some points.
#[derive(Debug, Default)]
pub(super) struct Needed(BTreeMap<PartitionKey, (Offset, Offset)>);

impl Needed {
    pub(super) fn include(&mut self, key: PartitionKey, position: &Position) {
        let (start, end) = self.0.entry(key).or_insert((position.log_start, position.end_offset));
        *start = position.log_start.min(*start);
        *end = position.end_offset.max(*end);
    }

    /// Whether one of the points may refer to a segment that ends at `end_offset`.
    pub(super) fn has(&self, key: PartitionKey, end_offset: Offset) -> bool {
        self.0.get(&key).is_some_and(|(start, end)| *start < end_offset && end_offset <= *end)
    }
}

/// The points of one generation whose manifests were read. They expire together.
#[derive(Default)]
pub(super) struct Generation {
    pub(super) points: BTreeSet<PointId>,
    pub(super) needed: Needed,
}

/// The cuts of this coordinator whose points may be missing in a listing. A cut is in use while another
/// reference to it exists. Afterwards, it has the steady time at which that was first noticed.
#[derive(Default)]
pub(super) struct RecentCuts(Vec<(Arc<Needed>, Option<i64>)>);

impl RecentCuts {
    /// The caller must keep the result for as long as it may write a manifest of the cut.
    pub(super) fn add(&mut self, needed: Needed) -> Arc<Needed> {
        let needed = Arc::new(needed);
        if !needed.0.is_empty() {
            self.0.push((needed.clone(), None));
        }
        needed
    }

    /// Forgets the cuts whose manifests are listed by now, or never will be.
    pub(super) fn prune(&mut self, now_ms: i64, settle_ms: i64) {
        self.0.retain_mut(|(needed, unused_ms)| {
            Arc::strong_count(needed) > 1 || now_ms - *unused_ms.get_or_insert(now_ms) < settle_ms
        });
    }

    pub(super) fn all(&self) -> Vec<Arc<Needed>> {
        self.0.iter().map(|(needed, _)| needed.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_protects_its_segments_until_its_last_write_has_settled() {
        let key = PartitionKey::METADATA;
        let mut needed = Needed::default();
        let mut cuts = RecentCuts::default();
        needed.include(
            key,
            &Position { log_start: Offset(5), end_offset: Offset(9), ..Position::default() },
        );
        let in_use = cuts.add(needed);
        assert_eq!(
            [5, 6, 9, 10].map(|end| in_use.has(key, Offset(end))),
            [false, true, true, false]
        );
        let mut count_at = |now_ms| {
            cuts.prune(now_ms, 10);
            cuts.all().len()
        };
        assert_eq!([0, 100].map(&mut count_at), [1, 1]);
        drop(in_use);
        assert_eq!([200, 209, 210].map(count_at), [1, 1, 0]);
    }
}
